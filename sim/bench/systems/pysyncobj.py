"""Benchmarks of PySyncObj, a Python library for Raft, for comparison.

The library replicates objects within the programs that use it. So there is no separate client: the load runs inside the leader's
process. The library never syncs its journal, a memory-mapped file. Here it is synced before a node sends anything, so that an
acknowledged update is on the disks of a majority. The library's reads are not linearizable; here they go through the log. Log
compaction is off, because it removes entries whose snapshot is only in memory.

The library sends many log entries in one message, but each call is an entry of its own. A batch is one call of `ReplDict.update`.

Run as a module, this file is one node: `python -m sim.bench.systems.pysyncobj SOCKET JOURNAL OWN_ADDRESS OTHER_ADDRESS...`.
"""

import os
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from importlib import import_module, metadata
from importlib.util import find_spec
from multiprocessing.connection import Client, Connection, Listener
from pathlib import Path
from typing import Any, Final

from node.io.security.accounts import Accounts
from sim.bench.loads import READ, Load, LoadRecorder
from sim.bench.systems.system import (
    DRAIN_S,
    READ_KEYS,
    START_S,
    BenchError,
    LoadResults,
    Meter,
    Missing,
    Servers,
    batches_of_keys,
    fill,
    key,
    keys_for,
)
from sim.installation import module_command
from sim.local.folder.ports import HOST, find_row
from sim.local.process import NodeProcess

_TICK_S: Final = 0.002
"""How long a node waits for messages before it looks at its other tasks."""
_BATCH_S: Final = 0.005
"""How long the leader collects entries for one message. With the library's default of 0.1 s, every update takes that long."""
_MESSAGE_BYTES_WITH_BATCHES: Final = 64 << 20
"""More than any batch has. The library splits an entry that exceeds this setting, by default 64 KiB, and version 0.3.17 can take
a part in the middle for the last one, which crashes the followers."""
_EXPECT_BATCHES: Final = "expect batches"
"""Tells a node to use that setting. All nodes need it, because any may become the leader during a load."""
_SETTLE_S: Final = 1.0
"""A leader must have led for this long before the load begins. A new cluster sometimes replaces its first leader almost
immediately, and then loses commands."""


class PySyncObj:
    """A running cluster of PySyncObj."""

    cores_per_server = 1

    def __init__(self, servers: Servers, controls: Sequence[Connection], size: int) -> None:
        self.servers = servers
        self._controls = controls
        self._size = size
        self._filled = False
        self.version = metadata.version("pysyncobj")

    def _leader(self) -> Connection:
        """Returns the control connection of a node that has been the leader for `_SETTLE_S`. Raises BenchError if there is none
        within `START_S`."""
        began = time.monotonic()
        while time.monotonic() < began + START_S:
            for control in self._controls:
                since = time.monotonic()
                while _ask(control, None, START_S):
                    if time.monotonic() > since + _SETTLE_S:
                        return control
                    time.sleep(0.05)
        raise BenchError(f"pysyncobj did not start within {START_S:g} s")

    def measure(self, load: Load, warm_up: float, seconds: float) -> LoadResults:
        """Have the leader put a load on the cluster, and return the measurements. For the arguments see
        `RunningCluster.measure`. Raises BenchError."""
        if load.failover:
            raise BenchError("the load runs inside the leader, so the leader cannot be killed")
        if load.batch > 1:
            for control in self._controls:
                _ask(control, _EXPECT_BATCHES, START_S)
        leader = self._leader()
        if load.operation == READ and not self._filled:
            _ask(leader, (fill(min(READ_KEYS, keys_for(self._size))), self._size), START_S)
            self._filled = True
        meter = Meter(os.getpid(), self.servers.pids)
        recorder = LoadRecorder(load, time.perf_counter(), warm_up, seconds)
        recorder = _ask(leader, (recorder, self._size), warm_up + seconds + 2 * DRAIN_S)
        del recorder.late[:]  # these delays would be blamed on a slow client, but here a server causes them
        return LoadResults(recorder, meter.read())

    def first_write(self) -> None:
        """Always raises BenchError: only a node can write, so no client can try to write while the nodes are starting."""
        raise BenchError("recovery of pysyncobj is not measured")


def _ask(control: Connection, question: Any, timeout_s: float) -> Any:
    """Send a question to a node and return its answer. Raises BenchError if there is none in time."""
    try:
        control.send(question)
        if control.poll(timeout_s):
            return control.recv()
    except (OSError, EOFError) as error:
        raise BenchError(f"a node of pysyncobj has ended: {error!r}") from error
    raise BenchError(f"a node of pysyncobj did not answer within {timeout_s:g} s")


@contextmanager
def running(folder: Path, nodes: int, size: int) -> Iterator[PySyncObj]:
    """Run a cluster during `with`. `size`: bytes of a value. Raises Missing, and BenchError if a node does not start."""
    if find_spec("pysyncobj") is None:
        raise Missing("pysyncobj is not installed; PyPI's package pysyncobj provides it")
    base = find_row(nodes)
    addresses = [f"{HOST}:{port}" for port in range(base, base + nodes)]
    commands = {
        f"n{number}": [
            *module_command("sim.bench.systems.pysyncobj"), str(folder / f"n{number}.sock"), str(folder / f"n{number}.journal"),
            address, *(other for other in addresses if other != address),
        ]
        for number, address in enumerate(addresses, 1)
    }  # fmt: skip
    with Servers(folder, commands) as servers, ExitStack() as stack:
        controls = [
            stack.enter_context(_connect(folder / f"{name}.sock", process)) for name, process in servers.processes.items()
        ]
        yield PySyncObj(servers, controls, size)


def _connect(path: Path, process: NodeProcess) -> Connection:
    """Connect to a node's control socket as soon as it exists. Raises BenchError."""
    deadline = time.monotonic() + START_S
    while process.alive and time.monotonic() < deadline:
        try:
            return Client(str(path), "AF_UNIX")
        except OSError:
            time.sleep(0.02)
    raise BenchError(f"a node of pysyncobj did not start: {' '.join(process.tail())}")


# ------------------------------------------------------------------------------------------------------- a node's process


def serve(socket: str, journal: str, address: str, *others: str) -> None:
    """Run a node until the benchmark closes the control connection."""
    with Listener(socket, "AF_UNIX") as listener, listener.accept() as control:
        node, store = _open_node(journal, address, others)
        while True:
            node.doTick(_TICK_S)
            if control.poll():
                try:
                    question = control.recv()
                except EOFError:
                    return
                if question is None:
                    control.send(node._isLeader() and node.isReady())
                elif question == _EXPECT_BATCHES:
                    node.conf.appendEntriesBatchSizeBytes = _MESSAGE_BYTES_WITH_BATCHES
                    control.send(None)
                else:
                    recorder, size = question
                    drive(node.doTick, store, recorder, size)
                    control.send(recorder)


def _open_node(journal: str, address: str, others: tuple[str, ...]) -> tuple[Any, Any]:
    """Returns a node and its replicated dictionary. The node syncs its journal before it sends a message."""
    library = import_module("pysyncobj")
    transport = import_module("pysyncobj.transport")
    store = import_module("pysyncobj.batteries").ReplDict()
    settings = library.SyncObjConf(
        autoTick=False, journalFile=journal, appendEntriesPeriod=_BATCH_S, logCompactionMinEntries=1 << 40,
        logCompactionMinTime=1 << 40,
    )  # fmt: skip

    accounts = Accounts()

    class PrivateTransport(transport.TCPTransport):  # type: ignore[name-defined, misc]
        """The library unpickles whatever arrives at its port. So another account could run code as this one."""

        def _onNewIncomingConnection(self, connection: Any) -> None:
            accepted = connection._TcpConnection__socket
            with suppress(OSError):
                if accounts.admit(accepted, accepted.getpeername()):
                    super()._onNewIncomingConnection(connection)
                    return
            connection.disconnect()

    def durable(node: Any, *rest: Any) -> Any:
        made = PrivateTransport(node, *rest)
        log, send, synced = node._SyncObj__raftLog, made.send, 0

        def sync_and_send(*message: Any) -> Any:
            nonlocal synced
            if len(log) != synced:
                log.flush()
                synced = len(log)
            return send(*message)

        made.send = sync_and_send
        return made

    return library.SyncObj(address, others, settings, consumers=[store], transportClass=durable), store


def drive(tick: Callable[[float], None], store: Any, recorder: LoadRecorder, size: int) -> None:
    """Run a load on the replicated dictionary, from the thread that runs the node. `tick(s)` lets the node wait for messages for
    at most `s` seconds, and handle them. `size`: bytes of a value."""
    clock = time.perf_counter
    value, number = os.urandom(size), 0
    reads = recorder.load.operation == READ
    known = min(READ_KEYS, keys_for(size)) if reads else keys_for(size)
    batch = recorder.load.batch
    # Each key gets a copy of the value, because pickle would store a repeated object only once.
    batches = [{key(one): bytes(bytearray(value)) for one in keys} for keys in batches_of_keys(known, batch)] if batch > 1 else []

    def begin(intended: float) -> None:
        nonlocal number
        number += 1
        if batches:
            store.update(batches[number % len(batches)], callback=partial(settled, intended))
            return
        # There is no replicated `get`. `setdefault` returns the value of a key that exists.
        change = store.setdefault if reads else store.set
        change(key(number % known), b"" if reads else value, callback=partial(settled, intended))

    def settled(intended: float, result: Any, reason: int) -> None:
        now = clock()
        if recorder.finish(intended, now, f"failed with reason {reason}" if reason else ""):
            begin(now)

    for at in recorder.due(clock()):
        begin(at)
    while recorder.open or recorder.next_at < recorder.end:
        now = clock()
        if now > recorder.end + DRAIN_S:
            break
        tick(min(_TICK_S, max(0.0, recorder.next_at - now)))
        if recorder.load.rate:
            for at in recorder.due(clock()):
                begin(at)
    recorder.give_up()


if __name__ == "__main__":
    serve(*sys.argv[1:])
