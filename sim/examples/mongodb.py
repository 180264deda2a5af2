"""A replica set of MongoDB, with its default timing: `--system sim.examples.mongodb:WriteOne` or `...:WriteMajority`.

A primary that is cut off steps down after 10 s. With `w: 1` it acknowledges writes until then, and rolls them back later.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

from pymongo import MongoClient
from pymongo.errors import NotPrimaryError, OperationFailure
from pymongo.read_concern import ReadConcern

from ridethrough import Refused, System, SystemNode
from ridethrough.systems import TIMEOUT_S, Command, version_of

REPLICA_SET: Final = "drill"
_ALREADY_INITIALIZED: Final = 23
_NOT_WRITABLE_PRIMARY: Final = 10107

_Client = MongoClient[dict[str, Any]]


class WriteOne(System):
    """https://www.mongodb.com/docs/manual/core/replica-set-rollbacks/"""

    programs: Mapping[str, str] = {"mongod": "mongodb (conda-forge)"}
    nodes = 3
    settings = "w: 1, read concern local"
    promise = "A write is rolled back if the primary steps down before a secondary has it."
    durable = False
    linearizable = False
    reads_own_copy = True
    write_concern: int | str = 1
    read_concern = "local"

    def version(self) -> str:
        return version_of("mongod")

    def command(self, node: SystemNode, cluster: Sequence[SystemNode]) -> Command:
        return [
            "mongod", "--replSet", REPLICA_SET, "--bind_ip", node.host, "--port", node.port, "--dbpath", node.data,
            "--nounixsocket", "--quiet", "--oplogSize", 64, "--wiredTigerCacheSizeGB", "0.25",
        ]  # fmt: skip

    def connect(self, node: SystemNode) -> _Client:
        # By default the library would look for the primary, and repeat requests. A drill's client must stay with its node.
        client: _Client = MongoClient(
            node.host, node.port, directConnection=True, retryWrites=False, retryReads=False, w=self.write_concern,
            socketTimeoutMS=TIMEOUT_S * 1000, connectTimeoutMS=TIMEOUT_S * 1000, serverSelectionTimeoutMS=TIMEOUT_S * 1000,
            serverMonitoringMode="poll",
        )  # fmt: skip
        try:
            client.admin.command("ping")  # the library connects only when it must
        except BaseException:
            client.close()
            raise
        return client

    def create(self, connection: _Client, cluster: Sequence[SystemNode]) -> None:
        members = [{"_id": node.number, "host": f"{node.host}:{node.port}"} for node in cluster]
        try:
            connection.admin.command("replSetInitiate", {"_id": REPLICA_SET, "members": members})
        except OperationFailure as error:
            if error.code != _ALREADY_INITIALIZED:
                raise

    def ready(self, connection: _Client) -> bool:
        hello = connection.admin.command("hello")
        return bool(hello["isWritablePrimary"] or (hello["secondary"] and "primary" in hello))

    def leads(self, connection: _Client) -> bool:
        return bool(connection.admin.command("hello")["isWritablePrimary"])

    def write(self, connection: _Client, key: str, value: str) -> None:
        with _refusals():
            connection.drill.kv.replace_one({"_id": key}, {"value": value}, upsert=True)

    def read(self, connection: _Client, key: str) -> str | None:
        with _refusals():
            found = connection.drill.kv.with_options(read_concern=ReadConcern(self.read_concern)).find_one({"_id": key})
        return None if found is None else str(found["value"])

    def read_many(self, connection: _Client, keys: Sequence[str]) -> Mapping[str, str]:
        return {found["_id"]: found["value"] for found in connection.drill.kv.find({"_id": {"$in": list(keys)}})}


class WriteMajority(WriteOne):
    settings = "w: majority, read concern linearizable"
    promise = "A write that a majority has acknowledged is not rolled back, and a linearizable read sees it."
    durable = True
    linearizable = True
    write_concern = "majority"
    read_concern = "linearizable"


@contextmanager
def _refusals() -> Iterator[None]:
    try:
        yield
    except NotPrimaryError as error:
        # The library also raises this if the primary stepped down after it had applied the write.
        answer = error.details
        if isinstance(answer, Mapping) and answer.get("ok") == 0 and answer.get("code") == _NOT_WRITABLE_PRIMARY:
            raise Refused("not the primary") from None
        raise
