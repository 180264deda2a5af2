"""Tests of how HTTP requests are read from a connection, in whatever pieces the bytes arrive."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest
import trio

from node.io.http.connection import LINES_AT_ONCE, MOST_FRAMING, Connection
from node.io.http.wire import Head, WireError

CHUNKED = Head("POST", "/", "", {}, -1)
GET = b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n"


class Client:
    """The client's end of a connection."""

    def __init__(self) -> None:
        near, self.socket = socket.socketpair()
        near.setblocking(False)
        self.connection = Connection(near)

    def send(self, data: bytes) -> Connection:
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
    with pytest.raises(WireError, match=f"more than {MOST_FRAMING} bytes around its chunks") as caught:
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
