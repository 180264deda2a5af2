"""etcd from 3.4, asked through its JSON gateway. The client never repeats a request."""

import json
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from http.client import HTTPConnection
from typing import Any, Final

from sim.systems.system import TIMEOUT_S, Command, Node, Refused, System, locate, version_of

_MAX_TXN_OPS: Final = 128
"""The default of `--max-txn-ops`."""
_NOT_PROPOSED: Final = ("etcdserver: too many requests", "raft proposal dropped")
"""Errors for a request that has not entered the log. After any other, such as a timeout or a change of leader, it may have."""


class Etcd(System):
    """https://etcd.io/docs/v3.5/learning/api_guarantees/"""

    programs: Mapping[str, str] = {"etcd": "etcd-server (Debian) or etcd (conda-forge)"}
    nodes = 3
    settings = "defaults"
    promise = "A completed operation is durable, and operations are linearizable."
    reads_own_copy = True
    """For a linearizable read, a member asks the leader only how far it must have applied the log."""
    flags: Sequence[str] = ()
    flags_when_alone: Sequence[str] = ("--heartbeat-interval", "10", "--election-timeout", "50")
    """A lone node has nobody to fail over to, and would only wait for its own election at each start."""
    serializable = False

    def version(self) -> str:
        return version_of("etcd")

    def command(self, node: Node, cluster: Sequence[Node]) -> Command:
        clients = f"http://{node.host}:{node.port}"
        peers = {one.name: f"http://{one.host}:{one.ports[1]}" for one in cluster}
        timing = self.flags_when_alone if len(cluster) == 1 else ()
        return [
            locate("etcd") or "etcd", "--name", node.name, "--data-dir", node.data / "etcd",
            "--logger", "zap", "--log-level", "warn",
            "--listen-client-urls", clients, "--advertise-client-urls", clients,
            "--listen-peer-urls", peers[node.name], "--initial-advertise-peer-urls", peers[node.name],
            "--initial-cluster", ",".join(f"{name}={url}" for name, url in peers.items()), *timing, *self.flags,
        ]  # fmt: skip

    def connect(self, node: Node) -> HTTPConnection:
        connection = HTTPConnection(node.host, node.port, timeout=TIMEOUT_S)
        connection.connect()
        return connection

    def ready(self, connection: HTTPConnection) -> bool:
        self.read_many(connection, ["ready"])
        return True

    def write(self, connection: HTTPConnection, key: str, value: str) -> None:
        _call(connection, "kv/put", _encoded(key=key, value=value))

    def read(self, connection: HTTPConnection, key: str) -> str | None:
        return _pairs(_call(connection, "kv/range", {**_encoded(key=key), "serializable": self.serializable})).get(key)

    def read_many(self, connection: HTTPConnection, keys: Sequence[str]) -> Mapping[str, str]:
        """Always linearizable, so that a node that lags is not taken for one that has lost writes."""
        found: dict[str, str] = {}
        for start in range(0, len(keys), _MAX_TXN_OPS):
            ranges = [{"request_range": _encoded(key=key)} for key in keys[start : start + _MAX_TXN_OPS]]
            for response in _call(connection, "kv/txn", {"success": ranges})["responses"]:
                found |= _pairs(response["response_range"])
        return found

    def compare_and_set(self, connection: HTTPConnection, key: str, expected: str, value: str) -> bool:
        compare = {"target": "VALUE", "result": "EQUAL", **_encoded(key=key, value=expected)}
        put = {"request_put": _encoded(key=key, value=value)}
        return bool(_call(connection, "kv/txn", {"compare": [compare], "success": [put]}).get("succeeded"))

    def leads(self, connection: HTTPConnection) -> bool:
        status = _call(connection, "maintenance/status", {})
        return bool(status.get("leader") == status["header"]["member_id"])


class EtcdNoFsync(Etcd):
    settings = "--unsafe-no-fsync"
    promise = "None: the flag's help calls it unsafe, and says that it will cause data loss."
    durable = False
    flags = ("--unsafe-no-fsync",)


class EtcdSerializable(Etcd):
    settings = "defaults; reads are serializable"
    promise = "A completed write is durable. A serializable read is answered by one member alone, and may be stale."
    linearizable = False
    serializable = True


def _encoded(**fields: str) -> dict[str, str]:
    return {name: b64encode(text.encode()).decode() for name, text in fields.items()}


def _pairs(response: Any) -> dict[str, str]:
    pairs = response.get("kvs", ())
    return {b64decode(pair["key"]).decode(): b64decode(pair.get("value", "")).decode(errors="replace") for pair in pairs}


def _call(connection: HTTPConnection, method: str, request: Mapping[str, object]) -> Any:
    connection.request("POST", f"/v3/{method}", json.dumps(request).encode())
    response = connection.getresponse()
    body = response.read()
    if response.status != 200:
        text = f"etcd answered {response.status}: {body.decode(errors='replace').strip()[:200]}"
        raise Refused(text) if any(error in text for error in _NOT_PROPOSED) else ConnectionError(text)
    return json.loads(body)
