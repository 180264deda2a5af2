"""A fake node, and requests without a network, for tests of the HTTP interface of nodes."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

import msgpack
import trio

from node.io.client.types import Result
from node.io.http.api import App
from node.io.http.calls import Request
from node.io.http.wire import Head
from node.protocol import Answer, Consistency, QueryRefused, Rights
from node.ranking import queries
from node.ranking.commands import Status, encode_result
from node.replica.finality import NoProof, Proof


@dataclass
class Reply:
    """An HTTP response."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


async def request(
    app: App,
    method: str,
    path: str,
    body: Any = None,
    headers: dict[str, str] | None = None,
    *,
    caller: str = "",
    waited: float = 0.0,
    left: Callable[[], bool] = lambda: False,
) -> Reply:
    """Send one request to the application, without a connection. `body`: bytes, or a value that is sent as JSON."""
    data = body if isinstance(body, bytes) else _written(body)
    path, _, query = path.partition("?")
    head = Head(method, path, query, {"host": "127.0.0.1", **(headers or {})}, len(data))
    response = await app.answer(Request(head, data, caller, waited, left, Rights.OPERATOR))
    lines = response.render(keep_alive=True).partition(b"\r\n\r\n")[0].decode().split("\r\n")[1:]
    return Reply(response.status, dict(line.split(": ", 1) for line in lines), response.body)


def _written(body: Any) -> bytes:
    return b"" if body is None else json.dumps(body).encode()


def _packed(value: Any) -> bytes:
    data: bytes = msgpack.packb(value)
    return data


class FakeNode:
    """Implements `Backend`. The test sets its answers, and can look up the requests that it received."""

    def __init__(self) -> None:
        self.node, self.cluster, self.domain, self.machine = "n1", "c0ffee01", "east", "ranking"
        self.protocol = "raft"
        self.fresh_us = 1_000_000
        self._machine_without_restrictions = SimpleNamespace(fallback=SimpleNamespace(revision=object(), has_dislikes=False))
        self.proofs: dict[int, Proof] = {}
        self.asked: list[tuple[queries.Rank | None, Consistency, int, int]] = []
        """All queries: (query, consistency, maximum age, patience), with times in microseconds."""
        self.submitted: list[tuple[bytes, float]] = []
        self.callers: list[str] = []
        self.trials = 0
        """How many requests for the status have asked for a trial write."""
        self.refusal: QueryRefused | None = None
        self.failure: Exception | None = None
        """Raised for every command."""
        self.result = encode_result(Status.OK, 1, 1, 0, 1)
        self.index = 7
        self.age: int | None = 12_345
        self.tier = "fresh"
        self.source = "model"
        self.known = [30, 20, 10]
        self.hold: trio.Event | None = None
        """If it is set, requests wait for this event."""
        self.state: dict[str, Any] = {
            "node": "n1",
            "role": "leader",
            "term": 3,
            "leader": "n1",
            "commit_index": 8,
            "applied_index": 7,
            "age_us": 12_345,
            "tier": "fresh",
            "quarantined": None,
        }

    async def query(
        self, query: bytes, consistency: Consistency, max_age_us: int, timeout_us: int, caller: str, min_index: int = 0
    ) -> Answer | QueryRefused:
        wanted = queries.decode_query(query)
        if isinstance(wanted, queries.Rank) and wanted.user is None:
            return self.refusal or self._popular(wanted.k)
        self.asked.append((wanted, consistency, max_age_us, timeout_us))
        self.callers.append(caller)
        if self.hold is not None and not min_index:
            await self.hold.wait()
        if self.refusal is not None and wanted is not None:
            return self.refusal
        self.index += 1
        return Answer(1, self.index, bytes([self.index % 256]) * 32, self.age, self.tier, self._answer(wanted))

    def read_now(self, read: Any) -> Any:
        return None

    def between_turns(self, look: Callable[[], Any]) -> Any:
        return look()

    def current_machine(self) -> object:
        return self._machine_without_restrictions

    def _popular(self, k: int) -> Answer:
        """Returns the popular items, which the HTTP interface requests by itself every second."""
        counts = [9 - place for place in range(len(self.known))]
        result = _packed(("popularity", "v1", self.known[:k], counts[:k]))
        return Answer(1, self.index, bytes(32), self.age, self.tier, result)

    def _answer(self, wanted: queries.Rank | None) -> bytes:
        if wanted is None:
            table = {"users": 1, "items": 3, "recorded": 5, "learned": 5, "frozen": False}
            return _packed({**table, "serving": "v1", "versions": ["v1"]})
        items = [item for item in self.known if wanted.candidates is None or item in wanted.candidates][: wanted.k]
        version = "v1" if wanted.version == "serving" else wanted.version
        scores = [(item - (wanted.user or 0)) << 32 for item in items]
        return _packed((self.source, version, items, scores))

    async def submit(self, command: bytes, deadline_s: float, caller: str) -> Result:
        self.submitted.append((command, deadline_s))
        self.callers.append(caller)
        if self.hold is not None:
            await self.hold.wait()
        if self.failure is not None:
            raise self.failure
        return Result(41, 2, b"\xab" * 32, self.result, 1)

    async def status(self, *, tries_write: bool = False) -> dict[str, Any]:
        self.trials += tries_write
        if self.hold is not None:
            await self.hold.wait()
        return dict(self.state)

    async def proof(self, index: int) -> Proof:
        if index not in self.proofs:
            raise NoProof(f"entry {index} is not committed here yet")
        return self.proofs[index]

    def render_metrics(self) -> bytes:
        return b"a_metric 1\n"


def ask_for(*users: int, candidates: list[int] | None = None, **parameters: Any) -> dict[str, Any]:
    """Returns the body of an inference request."""
    inputs = [{"name": "user", "shape": [len(users)], "datatype": "INT64", "data": list(users)}]
    if candidates is not None:
        inputs.append({"name": "candidates", "shape": [len(candidates)], "datatype": "INT64", "data": candidates})
    return {"inputs": inputs, "parameters": parameters}
