"""Tests of how HTTP requests are read from a connection, in whatever pieces the bytes arrive."""

import http.client
import json
import select
import socket
from collections.abc import Iterator
from contextlib import suppress

import pytest
import trio
from http_front import INFER, exchange, get, in_thread, serving
from http_world import FakeNode, ask_for
from structlog.testing import capture_logs

from node.io.config.config import Address
from node.io.http.api import Limits
from node.io.http.connection import LINES_AT_ONCE, MAX_FRAMING_BYTES, HttpConnection
from node.io.http.wire import Head, WireError
from node.io.monitoring.metrics import Metrics

CHUNKED = Head("POST", "/", "", {}, -1)
GET = b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n"


class Client:
    """The client's end of a connection."""

    def __init__(self) -> None:
        near, self.socket = socket.socketpair()
        near.setblocking(False)
        self.connection = HttpConnection(near)

    def send(self, data: bytes) -> HttpConnection:
        """Send `data` so that it arrives in one piece."""
        self.socket.sendall(data)
        assert self.connection.receive_now()
        return self.connection


@pytest.fixture
def client() -> Iterator[Client]:
    made = Client()
    yield made
    made.socket.close()
    made.connection.socket.close()


async def test_a_body_in_tiny_chunks_leaves_turns_to_other_connections(client: Client) -> None:
    count, turns = 10_000, 0
    connection = client.send(b"1\r\nx\r\n" * count + b"0\r\n\r\n")

    async def other() -> None:
        nonlocal turns
        while True:
            turns += 1
            await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(other)
        assert await connection.read_body(CHUNKED, 1 << 20) == b"x" * count
        nursery.cancel_scope.cancel()
    assert turns > count // LINES_AT_ONCE // 2, "the other task must run about once per LINES_AT_ONCE lines"
    assert not connection.has_more


@pytest.mark.parametrize(
    "body", [(b"1;" + b"e" * 900 + b"\r\nx\r\n") * 80, b"0\r\n" + (b"trailer: " + b"t" * 900 + b"\r\n") * 80]
)
async def test_chunk_sizes_and_trailers_have_a_limit_of_their_own(client: Client, body: bytes) -> None:
    with pytest.raises(WireError, match=f"more than {MAX_FRAMING_BYTES} bytes around its chunks") as caught:
        await client.send(body + b"0\r\n\r\n").read_body(CHUNKED, 1 << 20)
    assert caught.value.status == 413


@pytest.mark.parametrize("body", [b"1;a\nb\r\nx\r\n0\r\n\r\n", b"1;a\rb\r\nx\r\n0\r\n\r\n", b"0\r\na: b\nc: d\r\n\r\n"])
async def test_a_line_between_chunks_that_contains_a_bare_cr_or_lf_is_refused(client: Client, body: bytes) -> None:
    """A proxy that accepts a bare LF as the end of a line would see a different request in the rest."""
    with pytest.raises(WireError, match="must end with CR LF") as caught:
        await client.send(body).read_body(CHUNKED, 1 << 20)
    assert caught.value.status == 400


async def test_an_empty_line_before_a_request_is_skipped(client: Client) -> None:
    connection = client.send(b"\r\n" + GET + b"\r\n" + GET)
    assert (await connection.read_head()).path == "/livez"
    request = connection.next_request()
    assert request is not None
    assert (request[0].path, request[1]) == ("/livez", b"")
    connection.skip_request()
    assert not connection.has_more


# ---------------------------------------------------------------------------- through a server with real sockets


async def test_one_connection_can_be_used_for_many_requests_and_responses_to_head_have_no_body() -> None:
    def talk(address: Address) -> None:
        connection = http.client.HTTPConnection(address.host, address.port, timeout=5)
        try:
            for _ in range(3):
                status, body, _ = exchange(connection, "POST", INFER, ask_for(5, k=2))
                assert status == 200
                assert json.loads(body)["outputs"][0]["data"] == [30, 20]
            status, body, headers = exchange(connection, "HEAD", "/livez")
            assert (status, body) == (200, b"")
            assert int(headers["content-length"]) > 0
            status, body, headers = exchange(connection, "GET", "/metrics")
            assert (status, body) == (200, b"a_metric 1\n")
            assert headers["content-type"] == "text/plain; version=0.0.4; charset=utf-8"
        finally:
            connection.close()

    metrics = Metrics(process=False)
    async with serving(FakeNode(), metrics=metrics) as address:
        await in_thread(lambda: talk(address))
        counted = metrics.registry.get_sample_value(
            "ridethrough_http_requests_total", {"path": "/v2/models/{name}/infer", "status": "200"}
        )
        assert counted == 3


async def test_a_body_that_is_too_long_is_refused_and_the_reason_arrives() -> None:
    def talk(address: Address) -> None:
        connection = http.client.HTTPConnection(address.host, address.port, timeout=5)
        try:
            status, body, _ = exchange(connection, "POST", INFER, b"x" * (3 << 20))
            assert status == 413
            assert "longer than 1048576 bytes" in json.loads(body)["error"]
            assert exchange(connection, "GET", "/livez")[0] == 200
        finally:
            connection.close()

    async with serving(FakeNode()) as address:
        await in_thread(lambda: talk(address))


async def test_a_client_that_is_refused_while_it_is_still_sending_can_read_the_reason() -> None:
    def talk(address: Address) -> bytes:
        with socket.create_connection((address.host, address.port), timeout=5) as sock:
            sock.sendall(b"POST %s HTTP/1.1\r\nhost: a\r\ncontent-length: 2000000\r\n\r\n" % INFER.encode())
            assert select.select([sock], [], [], 5)[0], "the headers already lead to a refusal"
            for _ in range(20):
                sock.sendall(b"x" * 100_000)
            return sock.recv(10_000)

    async with serving(FakeNode()) as address:
        assert (await in_thread(lambda: talk(address))).startswith(b"HTTP/1.1 413 ")


async def test_a_connection_with_an_endless_body_is_closed_and_others_are_served() -> None:
    def flood(address: Address) -> bytes:
        with socket.create_connection((address.host, address.port), timeout=5) as sock:
            sock.sendall(b"POST /v2/models/feed/infer HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n")
            part = b"10000\r\n" + b"x" * 65536 + b"\r\n"
            try:
                for _ in range(4000):
                    sock.sendall(part)
            except ConnectionError:
                return b""
            raise AssertionError("256 MB were received")

    async with serving(FakeNode()) as address:
        await in_thread(lambda: flood(address))
        await in_thread(lambda: get(address, "/livez"))


@pytest.mark.parametrize(
    "noise",
    [
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03 this is TLS, not HTTP\r\n\r\n",
        b"GET /v2/\xc3\xa9 HTTP/1.1\r\nhost: a\r\n\r\n",
        b"GET /livez HTTP/1.1\r\nhost: a\r\ncontent-length: x\r\n\r\n",
        b"GET /livez HTTP/1.1\r\nhost: a\r\nupgrade: websocket\r\nconnection: upgrade\r\nsec-websocket-version: 13\r\n"
        b"sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n",
        b"GET /" + b"a" * 100_000 + b" HTTP/1.1\r\n\r\n",
        b"",
    ],
)
async def test_malformed_data_ends_only_its_own_connection(noise: bytes) -> None:
    def talk(address: Address) -> bytes:
        with socket.create_connection((address.host, address.port), timeout=5) as sock:
            try:
                sock.sendall(noise)
                with suppress(OSError):  # the server may already have closed the connection
                    sock.shutdown(socket.SHUT_WR)
                return sock.recv(100_000)
            except ConnectionError:
                return b""

    with capture_logs():
        async with serving(FakeNode()) as address:
            reply = await in_thread(lambda: talk(address))
            assert not reply or reply.startswith((b"HTTP/1.1 4", b"HTTP/1.1 5"))
            assert b"Traceback" not in reply
            await in_thread(lambda: get(address, "/livez"))


@pytest.mark.medium
async def test_a_request_whose_body_does_not_arrive_takes_no_slot_and_ends_with_an_error() -> None:
    def talk(address: Address) -> tuple[bytes, bytes]:
        with socket.create_connection((address.host, address.port), timeout=5) as slow:
            slow.sendall(b"POST %s HTTP/1.1\r\nhost: a\r\ncontent-length: 50\r\n\r\n{" % INFER.encode())
            other = http.client.HTTPConnection(address.host, address.port, timeout=5)
            try:
                assert exchange(other, "POST", INFER, ask_for(1))[0] == 200, "the only slot is free"
            finally:
                other.close()
            return slow.recv(10_000), slow.recv(1)

    limits = Limits(reads=1, body_s=0.5, drain_s=0.2)
    async with serving(FakeNode(), limits=limits) as address:
        reply, end = await in_thread(lambda: talk(address))
    assert reply.startswith(b"HTTP/1.1 408 ")
    assert end == b""


@pytest.mark.parametrize(
    ("framing", "status"),
    [
        (b"content-length: 1001", 413),
        (b"content-length: " + b"9" * 5000, 413),
        (b"content-length: -1", 400),
        (b"content-length: 5\r\ncontent-length: 6", 400),
        (b"content-length: 5\r\ntransfer-encoding: chunked", 400),
        (b"transfer-encoding: gzip, chunked", 400),
        (b"transfer-encoding: chunked\r\n\r\n3e9\r\n" + b"x" * 1001, 413),
        (b"transfer-encoding: chunked\r\n\r\nxyz", 400),
        (b"transfer-encoding: chunked\r\n\r\n2\r\nabcd", 400),
    ],
)
async def test_an_unclear_or_excessive_body_length_ends_the_connection(framing: bytes, status: int) -> None:
    def talk(address: Address) -> bytes:
        with socket.create_connection((address.host, address.port), timeout=5) as sock:
            after = b"\r\n\r\nGET /livez HTTP/1.1\r\nhost: a\r\n\r\n"
            sock.sendall(b"POST %s HTTP/1.1\r\nhost: a\r\n%s%s" % (INFER.encode(), framing, after))
            answers = b""
            while part := sock.recv(10_000):
                answers += part
            return answers

    node = FakeNode()
    async with serving(node, limits=Limits(body_bytes=1000, drain_s=0.2)) as address:
        answers = await in_thread(lambda: talk(address))
    assert answers.startswith(b"HTTP/1.1 %d " % status)
    assert answers.count(b"HTTP/1.1 ") == 1, "the bytes after it must not be read as another request"
    assert not node.asked


async def test_chunks_are_joined_and_expect_100_continue_is_answered() -> None:
    def talk(address: Address) -> bytes:
        body = json.dumps(ask_for(1)).encode()
        with socket.create_connection((address.host, address.port), timeout=5) as sock:
            head = b"POST %s HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\ntransfer-encoding: chunked\r\n\r\n"
            sock.sendall(head % INFER.encode())
            assert sock.recv(1000) == b"HTTP/1.1 100 Continue\r\n\r\n"
            sock.sendall(b"5;a=b\r\n%s\r\n%x\r\n%s\r\n" % (body[:5], len(body) - 5, body[5:]))
            sock.sendall(b"0\r\nx-trailer: 1\r\n\r\nGET /livez HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
            answers = b""
            while part := sock.recv(10_000):
                answers += part
            return answers

    node = FakeNode()
    async with serving(node) as address:
        answers = await in_thread(lambda: talk(address))
    assert answers.count(b"HTTP/1.1 200 ") == 2
    assert len(node.asked) == 1


@pytest.mark.parametrize(
    "opening",
    [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"GET /livez HTTP/1.1\r\nhost: a\r\nconnection: upgrade, http2-settings\r\nupgrade: h2c\r\n"
        b"http2-settings: AAMAAABkAAQCAAAAAAIAAAAA\r\n\r\n",
        b"GET /livez HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n"
        b"sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n",
    ],
)
async def test_every_response_is_http_1_1_even_if_the_client_asks_for_another_protocol(opening: bytes) -> None:
    def talk(address: Address) -> bytes:
        with socket.create_connection((address.host, address.port), timeout=5) as sock:
            sock.sendall(opening)
            return sock.recv(10_000)

    async with serving(FakeNode()) as address:
        reply = await in_thread(lambda: talk(address))
    assert reply.startswith((b"HTTP/1.1 200 ", b"HTTP/1.1 421 ", b"HTTP/1.1 505 "))
