"""Tests of the HTTP parser, which accepts only requests that every other parser would read alike, and of compression."""

import gzip
import json
import tracemalloc
import zlib

import pytest
from http_world import FakeNode, ask_for, request

from node.io.http.api import App, Limits
from node.io.http.calls import Request
from node.io.http.wire import Response, WireError, parse_head, split_path, unpack_body
from node.protocol import Rights


def test_a_head_contains_path_headers_body_length_and_whether_the_connection_stays_open() -> None:
    head = parse_head(b"POST /v1/kv/a%2Fb?x=1 HTTP/1.1\r\nHost: a\r\nContent-Length: 12\r\nX-Two:  b \r\nx-two:c")
    assert (head.method, head.path, head.query, head.length, head.keep_alive) == ("POST", "/v1/kv/a%2Fb", "x=1", 12, True)
    assert head.headers["x-two"] == "b, c"
    assert split_path(head.path) == ["v1", "kv", "a/b"]
    assert parse_head(b"GET / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: Chunked").length == -1
    assert not parse_head(b"GET / HTTP/1.1\r\nhost: a\r\nconnection: Close").keep_alive
    assert not parse_head(b"GET / HTTP/1.0").keep_alive


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"PRI * HTTP/2.0", 505),
        (b"GET /livez HTTP/1.2\r\nhost: a", 400),
        (b"GET /livez", 400),
        (b"GET http://a/livez HTTP/1.1", 400),
        (b"GET http:///livez HTTP/1.1\r\nhost: a", 400),
        (b"GET http://a@b/livez HTTP/1.1\r\nhost: a", 400),
        (b"GET http://a:1@b/livez HTTP/1.1\r\nhost: a", 400),
        (b"GET http://a#b/livez HTTP/1.1\r\nhost: a", 400),
        (b"GET http://a\\b/livez HTTP/1.1\r\nhost: a", 400),
        (b"GET ftp://a/livez HTTP/1.1\r\nhost: a", 400),
        (b"GET a:80 HTTP/1.1\r\nhost: a", 400),
        (b"GET  /livez HTTP/1.1\r\nhost: a", 400),
        (b"GET /liv\xc3\xa9z HTTP/1.1\r\nhost: a", 400),
        (b"GET /livez HTTP/1.1", 400),
        (b"GET /livez HTTP/1.1\r\nhost : a", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\r\n b", 400),
        (b"GET /livez HTTP/1.1\nhost: a", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\nx: b", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\0", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\r\nhost: b", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\r\norigin: b\r\norigin: c", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\r\ncontent-length: +5", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\r\ncontent-length: 5, 5", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\r\ntransfer-encoding: identity", 400),
        (b"GET /livez HTTP/1.1\r\nhost: a\r\ncontent-length: 5\r\ntransfer-encoding: chunked", 400),
    ],
)
def test_a_request_that_two_parsers_could_read_differently_is_refused(data: bytes, status: int) -> None:
    with pytest.raises(WireError) as caught:
        parse_head(data)
    assert caught.value.status == status


@pytest.mark.parametrize(
    ("target", "host", "path", "query"),
    [(b"http://b:80/livez?x=1", "b:80", "/livez", "x=1"), (b"HTTPS://[::1]", "[::1]", "/", ""), (b"http://b?x", "b", "/", "x")],
)
def test_a_target_may_be_a_whole_url(target: bytes, host: str, path: str, query: str) -> None:
    head = parse_head(b"GET %b HTTP/1.1\r\nhost: a" % target)
    assert (head.headers["host"], head.path, head.query) == (host, path, query)


@pytest.mark.parametrize(
    ("host", "headers", "status"),
    [
        (b"localhost:1", b"host: other.example", 200),
        (b"localhost:1", b"host: localhost:1\r\norigin: http://localhost:1", 200),
        (b"other.example", b"host: localhost:1", 421),
        (b"localhost:1", b"host: other.example\r\norigin: http://other.example", 403),
    ],
)
async def test_the_host_of_a_whole_url_is_checked_in_place_of_the_header(host: bytes, headers: bytes, status: int) -> None:
    head = parse_head(b"GET http://%b/livez HTTP/1.1\r\n%b" % (host, headers))
    assert (await App(FakeNode()).answer(Request(head, b"", "", 0.0, lambda: False, Rights.OPERATOR))).status == status


def test_a_response_states_the_length_of_its_body_even_if_the_body_is_left_out() -> None:
    response = Response(b"abc", 404, {"x-a": "b"}, "text/plain")
    head = b"HTTP/1.1 404 Not Found\r\ncontent-type: text/plain\r\ncontent-length: 3\r\nx-a: b\r\n"
    assert response.render(keep_alive=True) == head + b"\r\nabc"
    assert response.render(keep_alive=False, with_body=False) == head + b"connection: close\r\n\r\n"


@pytest.mark.parametrize(("digits", "length"), [(b"0" * 20 + b"44", 44), (b"0", 0), (b"9" * 5000, 10**18)])
def test_a_content_length_may_have_leading_zeros_and_any_number_of_digits(digits: bytes, length: int) -> None:
    assert parse_head(b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: " + digits).length == length


# ----------------------------------------------------------------------------------------------- content codings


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
