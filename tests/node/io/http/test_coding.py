"""Tests of compressed requests and responses."""

from __future__ import annotations

import gzip
import json
import tracemalloc
import zlib

import pytest
from http_world import FakeNode, ask_for, request

from node.io.http.api import App, Limits
from node.io.http.coding import unpack_body

INFER = "/v2/models/feed/infer"
BODY = json.dumps(ask_for(1, k=200)).encode()


@pytest.mark.parametrize(
    ("coding", "body"), [("gzip", gzip.compress(BODY, mtime=0)), ("deflate", zlib.compress(BODY)), ("identity", BODY)]
)
async def test_a_request_may_be_compressed(coding: str, body: bytes) -> None:
    reply = await request(App(FakeNode()), "POST", INFER, body, {"content-encoding": coding})
    assert reply.status == 200


@pytest.mark.parametrize(
    ("coding", "body", "status", "says"),
    [
        ("br", BODY, 415, "send the body as gzip, deflate or uncompressed"),
        ("gzip, gzip", gzip.compress(BODY, mtime=0), 415, "is not supported"),
        ("gzip", BODY, 400, "not valid gzip"),
        ("gzip", gzip.compress(BODY, mtime=0)[:-9], 400, "ends too early"),
        ("gzip", gzip.compress(BODY, mtime=0) + b"x", 400, "has more data after its end"),
        ("gzip", gzip.compress(BODY + b" " * 1000, mtime=0), 413, "the unpacked body is longer than 1000 bytes"),
    ],
)
async def test_a_body_that_cannot_be_unpacked_is_refused(coding: str, body: bytes, status: int, says: str) -> None:
    app = App(FakeNode(), limits=Limits(body_bytes=1000))
    reply = await request(app, "POST", INFER, body, {"content-encoding": coding})
    assert (reply.status, says in reply.json["error"]) == (status, True)


async def test_unpacking_stops_at_the_limit() -> None:
    """A body of 100 KiB can expand to 100 MiB."""
    bomb = gzip.compress(bytes(100 << 20), 1, mtime=0)
    tracemalloc.start()
    try:
        with pytest.raises(Exception, match="longer than 1048576 bytes"):
            unpack_body({"content-encoding": "gzip"}, bomb, 1 << 20)
        assert tracemalloc.get_traced_memory()[1] < 8 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("accepted", "coding"),
    [
        ("gzip", "gzip"),
        ("deflate", "deflate"),
        ("br;q=1.0, deflate;q=0.5, GZIP ; q=0.1", "gzip"),
        ("gzip;q=0, deflate;q=0.0", None),
        ("br", None),
        (None, None),
    ],
)
async def test_a_long_ranking_is_compressed_as_the_client_accepts(accepted: str | None, coding: str | None) -> None:
    headers = {} if accepted is None else {"accept-encoding": accepted}
    reply = await request(App(FakeNode()), "POST", INFER, BODY, headers)
    assert reply.headers.get("content-encoding") == coding
    unpack = {"gzip": gzip.decompress, "deflate": zlib.decompress, None: bytes}[coding]
    assert json.loads(unpack(reply.body))["model_name"] == "feed"


async def test_short_responses_errors_and_other_pages_are_not_compressed() -> None:
    """Standard clients send `Accept-Encoding` with every request, but do not unpack errors or metadata."""
    app, headers = App(FakeNode()), {"accept-encoding": "gzip"}
    replies = [
        await request(app, "POST", INFER, {**ask_for(1, k=2), "outputs": [{"name": "items"}]}, headers),
        await request(app, "POST", INFER, {"x" * 2000: 1}, headers),
        await request(app, "GET", "/openapi.json", None, headers),
    ]
    assert all("content-encoding" not in reply.headers for reply in replies)
    assert len(replies[2].body) > 10_000
