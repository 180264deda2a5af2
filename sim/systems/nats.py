"""NATS JetStream: one stream with a replica on every node, and a subject for each key. The client never repeats a request."""

import asyncio
import json
from collections.abc import Awaitable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from nats.aio.client import Client
from nats.js.errors import NoStreamResponseError, NotFoundError

from sim.systems.system import TIMEOUT_S, Command, Node, Refused, System, SystemUnavailable, locate, version_of

_STREAM: Final = "kv"
_NO_MESSAGE: Final = 10037
"""The code of JetStream's error "no message found"."""
_READS_AT_ONCE: Final = 100


class NatsClient:
    """The library's client, with an event loop that runs during calls."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self._loop = asyncio.new_event_loop()
        self._client = Client()
        self.jetstream = self._client.jetstream(timeout=TIMEOUT_S)

        async def ignore(error: Exception) -> None:
            """The library would log what the call raises anyway."""

        try:
            # The library also repeats its first attempt, by default 60 times with pauses of two seconds.
            url = f"nats://{node.host}:{node.port}"
            self.run(self._client.connect(url, ignore, allow_reconnect=False, max_reconnect_attempts=1, reconnect_time_wait=0))
        except BaseException:
            self.close()
            raise

    def run[T](self, call: Awaitable[T]) -> T:
        return self._loop.run_until_complete(asyncio.wait_for(call, TIMEOUT_S))

    def close(self) -> None:
        with suppress(Exception):
            self.run(self._client.close())
        if tasks := asyncio.all_tasks(self._loop):
            for task in tasks:
                task.cancel()
            self._loop.run_until_complete(asyncio.gather(*tasks, return_exceptions=True))
        self._loop.close()


class Nats(System):
    """https://docs.nats.io/nats-concepts/jetstream, "Syncing data to disk". There is no compare-and-set, because JetStream
    compares sequence numbers, not values."""

    programs: Mapping[str, str] = {"nats-server": "nats-server"}
    nodes = 3
    settings = "sync_interval: always; file storage, a replica on every node; reads from the stream's leader"
    promise = "Servers sync each message before it is acknowledged. Writes are linearizable; reads are not promised to be."
    linearizable = False
    reads_own_copy = False
    """Every server passes a read on to the stream's leader."""
    sync_interval = "always"
    """Empty: the server's default."""

    def check(self) -> None:
        super().check()
        if self.sync_interval and [int(part) for part in self.version().split(".")[:2]] < [2, 10]:
            raise SystemUnavailable(
                f"nats-server {self.version()} cannot sync before it acknowledges: `sync_interval` needs 2.10 or later "
                "(Debian 13 has it). Install that; a drill can also test nats-default-sync"
            )

    def version(self) -> str:
        return version_of("nats-server")

    def command(self, node: Node, cluster: Sequence[Node]) -> Command:
        sync = {"sync_interval": self.sync_interval} if self.sync_interval else {}
        values = {
            "server_name": node.name,
            "listen": f"{node.host}:{node.port}",
            "jetstream": {"store_dir": str(node.data), **sync},
        }
        if len(cluster) > 1:
            routes = [f"nats://{one.host}:{one.ports[1]}" for one in cluster]
            values["cluster"] = {"name": "drill", "listen": f"{node.host}:{node.ports[1]}", "routes": routes}
        file = node.config / "nats.conf"
        file.write_text(json.dumps(values, indent=2, ensure_ascii=False) + "\n", encoding="utf-8")
        return [locate("nats-server") or "nats-server", "--config", file]

    def connect(self, node: Node) -> NatsClient:
        return NatsClient(node)

    def create(self, connection: NatsClient, cluster: Sequence[Node]) -> None:
        replicas = min(len(cluster), 5)  # the most that JetStream allows
        connection.run(connection.jetstream.add_stream(name=_STREAM, subjects=[f"{_STREAM}.*"], num_replicas=replicas))

    def ready(self, connection: NatsClient) -> bool:
        self.read_many(connection, ["ready"])
        return True

    def write(self, connection: NatsClient, key: str, value: str) -> None:
        try:
            connection.run(connection.jetstream.publish(f"{_STREAM}.{key}", value.encode()))
        except NoStreamResponseError:
            raise Refused("no leader of the stream listens") from None

    def read(self, connection: NatsClient, key: str) -> str | None:
        return connection.run(_last(connection, key))

    def read_many(self, connection: NatsClient, keys: Sequence[str]) -> Mapping[str, str]:
        """Writes first. A new leader may answer reads before it has applied its log, which would look like lost writes."""
        self.write(connection, "_barrier", "1")

        async def read(part: Sequence[str]) -> list[str | None]:
            return await asyncio.gather(*(_last(connection, key) for key in part))

        parts = (keys[start : start + _READS_AT_ONCE] for start in range(0, len(keys), _READS_AT_ONCE))
        values = [*connection.run(read(part)) for part in parts]
        return {key: value for key, value in zip(keys, values, strict=True) if value is not None}

    def leads(self, connection: NatsClient) -> bool:
        cluster = connection.run(connection.jetstream.stream_info(_STREAM)).cluster
        return cluster is None or cluster.leader == connection.node.name


class NatsDefaultSync(Nats):
    settings = "default sync_interval (2 minutes); file storage, a replica on every node; reads from the stream's leader"
    promise = "If several servers lose power at once, recently acknowledged messages may be lost."
    durable = False
    sync_interval = ""


async def _last(connection: NatsClient, key: str) -> str | None:
    """Not a "direct get", which any replica may answer."""
    try:
        message = await connection.jetstream.get_last_msg(_STREAM, f"{_STREAM}.{key}")
    except NotFoundError as error:
        if error.err_code != _NO_MESSAGE:
            raise
        return None
    return (message.data or b"").decode(errors="replace")
