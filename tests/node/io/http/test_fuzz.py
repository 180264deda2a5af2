"""Damaged requests, from the bytes of a connection to a real state machine, get a response or a clear refusal."""

import gzip
import json
import struct
import zlib
from collections import Counter
from random import Random
from typing import Any

import pytest
from fuzzing import VALUES, damage_bytes, damage_value, pieces, seeded
from http_world import FakeNode, ask_for

from node.io.client.types import BadCommand, Result
from node.io.http.api import App
from node.io.http.calls import Request
from node.io.http.connection import Disconnected, HttpConnection
from node.io.http.parameters import SCHEMAS
from node.io.http.tensors import FLOATS, HEADER_LENGTH, INTEGERS
from node.io.http.wire import JSON, Head, WireError
from node.kv.machine import KvMachine
from node.machine import QueryError
from node.protocol import Answer, Code, QueryRefused, Rights
from node.ranking import RankingMachine, RankingSettings

FEED = "/v2/models/feed"
OTHERS = [
    *VALUES,
    *INTEGERS,
    *FLOATS,
    *SCHEMAS,
    "BYTES",
    "\ud800",
    "live",
    "serving",
    "bounded(5)",
    10**300,
    "data",
    "parameters",
]
WORDS = [
    *(bytes([sign]) for sign in b'\r\n\0\xff\t :;,%/?#@[]{}"\\-09'), b"\r\n", b"\r\n\r\n", b"%ff", b"%00", b"%2f", b"e999",
    b"\\ud800", b"[" * 2000, b"http://", b"\r\ntransfer-encoding: chunked", b"\r\ncontent-length: 1", b"\r\norigin: null",
    b"\r\nexpect: 100-continue", b"\r\nconnection: close", b"\xb2", b"9" * 5000,
]  # fmt: skip


def _binary(name: str, datatype: str, data: bytes) -> tuple[str, Any, bytes]:
    tensor = {"name": name, "datatype": datatype, "shape": [2], "parameters": {"binary_data_size": len(data)}}
    outputs = [{"name": "items", "parameters": {"binary_data": True}}]
    return f"POST {FEED}/infer", {"inputs": [tensor], "outputs": outputs}, data


_SIMPLE = [{"name": name, "datatype": "INT32", "shape": [1, 16], "data": [[1] * 16]} for name in ("INPUT0", "INPUT1")]
REQUESTS: dict[str, list[tuple[str, Any, bytes]]] = {
    "ranking": [
        (f"POST {FEED}/infer", {"id": "a", "model_name": "feed", **ask_for(1, 2, k=2, binary_data_output=True)}, b""),
        (f"POST {FEED}/infer", ask_for(1, **{name: schema["default"] for name, schema in SCHEMAS.items()}), b""),
        (f"POST http://localhost:1{FEED}/versions/live/infer", ask_for(1, candidates=[7, 8], k=200), b""),
        _binary("user", "INT64", struct.pack("<2q", 1, 2)),
        _binary("user", "FP32", struct.pack("<2f", 1, 2)),
        _binary("user", "BYTES", b"\1\0\0\0a\1\0\0\0b"),
        ("POST /v2/models/simple/infer", {"inputs": _SIMPLE, "parameters": {"binary_data_output": True}}, b""),
        (f"POST {FEED}/observe", {"interactions": [{"user": 1, "item": 7, "value": 2}], "deadline_ms": 9000}, b""),
        (f"POST {FEED}/items", {"items": [{"item": "a", "title": "A", "bias": 1}]}, b""),
        (f"POST {FEED}/publish", {"version": "v1", "expected": "live"}, b""),
        (f"POST {FEED}/rollback", {"version": "live"}, b""),
        (f"GET {FEED}/versions/live/stats", {}, b""),
    ],
    "kv": [("PUT /v1/kv/a%20b?deadline_ms=9000", {}, b""), ("GET /v1/kv/a%20b?consistency=bounded:5&min_index=1", {}, b"")],
}
"""Machine -> (method and target, JSON object, binary data) of valid requests."""


class NodeWithMachine(FakeNode):
    def __init__(self, machine: str) -> None:
        super().__init__()
        self.machine = machine
        self._machine = KvMachine() if machine == "kv" else RankingMachine(RankingSettings(max_users=50, max_items=50))

    async def query(self, query: bytes, *how: Any) -> Answer | QueryRefused:
        try:
            return Answer(1, 5, bytes(32), 0, "fresh", self._machine.query(query))
        except QueryError as error:
            return QueryRefused(1, Code.BAD_QUERY, str(error), None)

    async def submit(self, command: bytes, deadline_s: float, caller: str) -> Result:
        if problem := self._machine.check(command):
            raise BadCommand(problem)
        return Result(5, 0, bytes(32), self._machine.apply([command])[0], 1)


class Stream:
    """Stands for the TLS stream of a connection."""

    def __init__(self, parts: list[bytes]) -> None:
        self._parts = iter(parts)

    async def receive_some(self) -> bytes:
        return next(self._parts, b"")

    async def send_all(self, data: bytes) -> None:
        assert data.startswith(b"HTTP/1.1 100 ")


def damaged_request(rng: Random, machine: str) -> bytes:
    """Returns a request that is damaged in one of its layers."""
    layer = rng.choice(("value", "value", "value", "json", "tensors", "coding", "http", "http"))

    def maybe(here: str, data: bytes) -> bytes:
        return damage_bytes(rng, data, WORDS) if layer == here else data

    line, table, tensors = rng.choice(REQUESTS[machine])
    for _ in range(rng.randint(1, 2) if layer == "value" else 0):
        table = damage_value(rng, table, OTHERS)
    body = maybe("json", json.dumps(table).encode())
    head = f"{line} HTTP/1.1\r\nhost: localhost\r\naccept-encoding: gzip;q=0.5\r\n"
    if tensors:
        head += f"{HEADER_LENGTH}: {len(body)}\r\n"
        body += maybe("tensors", tensors)
    if layer == "coding" or rng.random() < 0.1:
        coding, body = rng.choice((("gzip", gzip.compress(body, mtime=0)), ("deflate", zlib.compress(body))))
        head, body = f"{head}content-encoding: {coding}\r\n", maybe("coding", body)
    if rng.random() < 0.7:
        return maybe("http", b"%bcontent-length: %d\r\n\r\n%b" % (head.encode(), len(body), body))
    chunks = b"".join(b"%x;a=b\r\n%b\r\n" % (len(part), part) for part in pieces(rng, body))
    return maybe("http", b"%btransfer-encoding: chunked\r\n\r\n%b0\r\na: b\r\n\r\n" % (head.encode(), chunks))


async def read(parts: list[bytes]) -> tuple[Head, bytes] | str:
    """Returns the first request in the data, or why there is none."""
    connection = HttpConnection(None)
    connection.tls = Stream(parts)
    try:
        head = await connection.read_head()
        return head, await connection.read_body(head, 1 << 20)
    except WireError as error:
        return error.response().render(keep_alive=False)[:12].decode()
    except Disconnected:
        return "incomplete"


@pytest.mark.parametrize(("machine", "count"), [("ranking", 1500), ("kv", 300)])
async def test_no_request_causes_an_internal_error_or_depends_on_how_it_arrives(machine: str, count: int) -> None:
    app, seen = App(NodeWithMachine(machine)), Counter[int | str]()
    if app.overload.popular is not None:
        await app.overload.popular.fetch()
    for rng in seeded(count):
        data = damaged_request(rng, machine)
        request = await read([data])
        assert await read(pieces(rng, data)) == request, data
        if isinstance(request, str):
            seen[request] += 1
            continue
        popular = app.overload.popular_items(*request)
        response = await app.answer(Request(*request, "", 0.0, lambda: False, Rights.OPERATOR))
        assert response.status != 500, data
        assert popular is None or response.status in (200, 403, 405, 421, 503), data
        assert response.render(keep_alive=True).partition(b"\r\n\r\n")[2] == response.body
        if response.status != 200:
            assert response.media_type == JSON
            assert 0 < len(json.loads(response.body)["error"]) < 1000, data
        seen[response.status] += 1
    assert min(seen[outcome] for outcome in (200, 400, "HTTP/1.1 400", "incomplete")) > count // 200, seen
