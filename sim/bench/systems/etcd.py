"""etcd as a competitor, with its default settings, except for room for more data and for larger transactions."""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from sim.bench.loads import READ, Load
from sim.bench.systems.grpc import Calls, field, parse
from sim.bench.systems.peer import Requests, RunningPeer, call, installed, started
from sim.bench.systems.system import READ_KEYS, BenchError, Servers, batches_of_keys, fill, key, keys_for
from sim.local.folder.ports import HOST
from sim.systems.etcd import Etcd
from sim.systems.system import Node, System

PUT: Final = "/etcdserverpb.KV/Put"
TXN: Final = "/etcdserverpb.KV/Txn"
RANGE: Final = "/etcdserverpb.KV/Range"
STATUS: Final = "/etcdserverpb.Maintenance/Status"
FLAGS: Final = (
    *("--quota-backend-bytes", str(8 << 30)),  # two minutes of large values would fill the default of 2 GiB
    # One transaction may have all updates in flight, so that the defaults of 128 operations and 1.5 MiB rule out no size.
    *("--max-txn-ops", "4096"),
    *("--max-request-bytes", str(20 << 20)),
)


def put(number: int, value: bytes) -> bytes:
    """Returns an encoded PutRequest for key `number`."""
    return field(1, key(number)) + field(2, value)


def transaction(puts: Sequence[bytes]) -> bytes:
    """Returns an encoded TxnRequest without conditions. `puts`: encoded PutRequests for different keys."""
    success, request_put = 2, 2  # the numbers of these fields in TxnRequest and RequestOp
    return b"".join(field(success, field(request_put, one)) for one in puts)


def linearizable_range(number: int) -> bytes:
    """Returns an encoded RangeRequest for key `number`. Reads are linearizable unless the request says otherwise."""
    return field(1, key(number))


def _calls(path: str, port: int) -> Calls:
    return Calls(f"{HOST}:{port}", path)


class RunningEtcd(RunningPeer):
    """A running cluster of etcd."""

    connections = 8

    def __init__(self, system: System, nodes: Sequence[Node], servers: Servers, size: int) -> None:
        value = os.urandom(size)
        puts = [put(number, value) for number in range(keys_for(size))]
        super().__init__(system, nodes, servers, Requests(partial(_calls, PUT), puts))
        self._filled = False

    def leads(self, node: Node) -> bool:
        calls = _calls(STATUS, node.port)
        call(node.port, calls, b"")
        status = parse(calls.last_message)
        header = status[1]
        assert isinstance(header, bytes)
        return status.get(4) == parse(header)[2]  # the leader's id, and the id of the node that answers

    def prepare(self, load: Load, leader: Node) -> Requests:
        if load.batch > 1:
            puts = self.writes.bodies
            batches = batches_of_keys(len(puts), load.batch)
            return Requests(partial(_calls, TXN), [transaction([puts[number] for number in batch]) for batch in batches])
        if load.operation != READ:
            return self.writes
        keys = min(READ_KEYS, len(self.writes.bodies))
        if not self._filled:
            filling = fill(keys)
            self.run([leader], self.writes, filling)
            if filling.errors:
                raise BenchError(f"the keys to read could not be written: {dict(filling.errors)}")
            self._filled = True
        return Requests(partial(_calls, RANGE), [linearizable_range(number) for number in range(keys)])


@contextmanager
def running(folder: Path, nodes: int, size: int) -> Iterator[RunningEtcd]:
    """Run a cluster during `with`. `size`: bytes of a value. Raises Missing if etcd is not installed."""
    system = installed("etcd")
    assert isinstance(system, Etcd)
    system.flags_when_alone = ()  # also a single node is measured with the default settings
    system.flags = FLAGS
    with started(system, folder, nodes) as (cluster, servers):
        yield RunningEtcd(system, cluster, servers, size)
