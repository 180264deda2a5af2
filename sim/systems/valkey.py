"""One node of Valkey, or of Redis where there is no Valkey, with an append-only file."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from redis import Redis
from redis.backoff import NoBackoff
from redis.exceptions import BusyLoadingError, ReadOnlyError
from redis.retry import Retry

from sim.systems.system import TIMEOUT_S, Command, Node, Refused, System, SystemUnavailable, locate, version_of

_COMPARE_AND_SET: Final = (
    "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end redis.call('SET', KEYS[1], ARGV[2]) return 1"
)


class Valkey(System):
    """https://valkey.io/topics/persistence/"""

    settings = "appendonly yes, appendfsync always"
    promise = "The append-only file is synced before a write is answered, and a power outage does not corrupt it."
    appendfsync = "always"

    def check(self) -> None:
        server_program()

    def version(self) -> str:
        return version_of(server_program()) + ("" if server_program().endswith("valkey-server") else " (Redis)")

    def command(self, node: Node, cluster: Sequence[Node]) -> Command:
        # Protected mode refuses every client that is not on loopback, also in a drill's own network.
        return [
            server_program(), "--bind", node.host, "--port", node.port, "--protected-mode", "no", "--dir", node.data,
            "--appendonly", "yes", "--appendfsync", self.appendfsync,
        ]  # fmt: skip

    def connect(self, node: Node) -> Redis:
        # By default the library repeats a command whose answer is missing, so that one write may take effect twice.
        return Redis(
            node.host, node.port, socket_timeout=TIMEOUT_S, socket_connect_timeout=TIMEOUT_S, retry=Retry(NoBackoff(), 0),
            single_connection_client=True, protocol=2, decode_responses=True, encoding_errors="replace",
        )  # fmt: skip

    def write(self, connection: Redis, key: str, value: str) -> None:
        _execute(connection, "SET", key, value)

    def read(self, connection: Redis, key: str) -> str | None:
        return self.read_many(connection, [key]).get(key)

    def read_many(self, connection: Redis, keys: Sequence[str]) -> Mapping[str, str]:
        values = _execute(connection, "MGET", *keys) if keys else []
        return {key: value for key, value in zip(keys, values, strict=True) if value is not None}

    def compare_and_set(self, connection: Redis, key: str, expected: str, value: str) -> bool:
        return bool(_execute(connection, "EVAL", _COMPARE_AND_SET, "1", key, expected, value))


class ValkeyEverysec(Valkey):
    settings = "appendonly yes, appendfsync everysec"
    promise = "About the last second of writes may be lost in a disaster."
    durable = False
    appendfsync = "everysec"


def server_program() -> str:
    """Return the path of the server. Raises SystemUnavailable."""
    if found := locate("valkey-server") or locate("redis-server"):
        return found
    raise SystemUnavailable(
        "neither valkey-server nor redis-server is on PATH; they come with the packages valkey-server and redis-server"
    )


def _execute(connection: Any, *words: str) -> Any:
    try:
        return connection.execute_command(*words)
    except (BusyLoadingError, ReadOnlyError) as error:
        raise Refused(str(error)) from None
