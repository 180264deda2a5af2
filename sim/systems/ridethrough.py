"""This project as a black box: real nodes with TLS, Raft and the machine `kv`, asked through the ordinary client.

The client repeats commands, but its session lets each take effect once. Run as a module, this file creates a node's empty
journal: `python -m sim.systems.ridethrough FOLDER NODE`.
"""

import secrets
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

import trio

from node import kv
from node.admin.folder import CONFIG, with_hash
from node.io import documents, fork
from node.io.client import file as client_file
from node.io.client.client import Client
from node.io.client.sync import SyncClient
from node.io.client.types import Declined, NotDone
from node.io.config.config import Storage
from node.io.disk.file_disk import FileDisk
from node.io.security import certificates
from node.storage.journal import Journal
from node.storage.segment import Identity
from node.version import VERSION
from sim.installation import module_command
from sim.native import INTERPRETED_NODE
from sim.systems.system import TIMEOUT_S, Command, Node, Refused, System

_CLUSTER: Final = "0" * 16
"""Always the same id, so that a kept disk image can be started again with new certificates."""
_READS_AT_ONCE: Final = 100
_configuring: Final = fork.ProcessLocks()


class SharedClient(SyncClient):
    """A client of the whole cluster that asks one node first. All who ask that node share it: with a thread and a TLS connection
    to every node for each of them, a small machine would do nothing but handshakes."""

    def __init__(self, node: Node) -> None:
        self.place, self.node, self.users = node, node.name, 0
        super().__init__(node.config)


_shared: Final[dict[Node, SharedClient]] = {}
_sharing: Final = fork.ProcessLocks()


class Ridethrough(System):
    nodes = 3
    settings = "defaults; Raft, TLS, linearizable reads"
    promise = "A write is acknowledged when a majority of the nodes have it on disk, and operations are linearizable."
    reads_own_copy = False
    """The client turns to another node when the preferred one is slow."""

    def version(self) -> str:
        return VERSION

    def install(self, node: Node, cluster: Sequence[Node]) -> Sequence[Command]:
        return [[*module_command("sim.systems.ridethrough"), node.data / "ridethrough", node.name]]

    def command(self, node: Node, cluster: Sequence[Node]) -> Command:
        with _configuring.own():
            _configure(node, cluster)
        return [*INTERPRETED_NODE, "--config", node.config / CONFIG]

    def connect(self, node: Node) -> SharedClient:
        socket.create_connection((node.host, node.port), TIMEOUT_S).close()  # the client itself would wait for the node
        with _sharing.own():
            if node not in _shared:
                _shared[node] = SharedClient(node)
            _shared[node].users += 1
            return _shared[node]

    def close(self, connection: SharedClient) -> None:
        with _sharing.own():
            connection.users -= 1
            if connection.users:
                return
            del _shared[connection.place]
        connection.close()

    def ready(self, connection: SharedClient) -> bool:
        async def ask(client: Client) -> bool:
            await client.status(connection.node, timeout_s=TIMEOUT_S)  # waits for the connection to this very node
            return (await _query(client, connection.node, "ready"))[0] == connection.node

        return connection.run(ask)

    def write(self, connection: SharedClient, key: str, value: str) -> None:
        _submit(connection, kv.put(key, value))

    def read(self, connection: SharedClient, key: str) -> str | None:
        return connection.run(lambda client: _query(client, connection.node, key))[1]

    def read_many(self, connection: SharedClient, keys: Sequence[str]) -> Mapping[str, str]:
        found = {}
        left = iter(keys)

        async def read(client: Client) -> None:
            for key in left:
                if (value := (await _query(client, connection.node, key))[1]) is not None:
                    found[key] = value

        async def read_all(client: Client) -> None:
            async with trio.open_nursery() as nursery:
                for _ in range(min(len(keys), _READS_AT_ONCE)):
                    nursery.start_soon(read, client)

        try:
            connection.run(read_all)
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        return found

    def compare_and_set(self, connection: SharedClient, key: str, expected: str, value: str) -> bool:
        return _submit(connection, kv.cas(key, expected, value))

    def leads(self, connection: SharedClient) -> bool:
        return connection.status(connection.node, timeout_s=TIMEOUT_S)["role"] == "leader"


def _configure(node: Node, cluster: Sequence[Node]) -> None:
    """Write the files of a node and of its clients. The first node's folder also has the certificate authority."""
    authority = cluster[0].config / "ca"
    if not authority.exists():
        certificates.create_authority(authority, _CLUSTER)
    if not (node.config / "node").exists():
        certificates.issue_node(authority, node.config / "node", _CLUSTER, node.name, [node.host])
        certificates.issue_client(authority, node.config / "client", _CLUSTER, "client")
        (node.config / "ca.pem").write_bytes((authority / "ca.pem").read_bytes())
    members = [{"id": one.name, "domain": f"d{one.number}", "address": f"{one.host}:{one.port}"} for one in cluster]
    own = {"node": node.name, "listen": f"{node.host}:{node.port}", "data": str(node.data / "ridethrough"), "machine": "kv"}
    for file, role, more in (CONFIG, "node", {**own, **with_hash({})}), (client_file.CLIENT_FILE, "client", {}):
        tls = {"ca": "ca.pem", "certificate": f"{role}/cert.pem", "key": f"{role}/key.pem"}
        fresh = node.config / f"{file}.new"  # a client may be reading the file
        fresh.write_text(documents.dump({"cluster": _CLUSTER, **more, "tls": tls, "members": members}), encoding="utf-8")
        fresh.replace(node.config / file)


async def _query(client: Client, node: str, key: str) -> tuple[str, str | None]:
    """Return the node that has answered, and the value."""
    query, timeout_ms = kv.get(key), round(TIMEOUT_S * 1000)
    answer = await client.query(query, patience_ms=timeout_ms, hedge_ms=None, prefer=node)
    value = kv.value_of(answer)
    return answer.node, None if value is None else value.decode(errors="replace")


def _submit(connection: SharedClient, command: bytes) -> bool:
    """Return whether a command has had its effect."""
    try:
        return connection.submit(command, deadline_s=TIMEOUT_S).succeeded
    except (NotDone, Declined) as error:
        raise Refused(str(error)) from None


def _create_journal(folder: str, node: str) -> None:
    with closing(FileDisk(Path(folder), None)) as disk:
        reserve = disk.journal_reserve(Storage().reserve_bytes)
        disk.perform(Journal.create_ops(Identity(_CLUSTER, node), reserve, secrets.randbits(32)))


if __name__ == "__main__":
    _create_journal(*sys.argv[1:])
