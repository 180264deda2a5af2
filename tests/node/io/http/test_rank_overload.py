"""Tests that slow, silent and too many HTTP clients do not keep the server from answering others."""

from __future__ import annotations

import http.client
import json
import socket
from contextlib import suppress
from functools import partial
from typing import Any

import pytest
import trio
from http_front import INFER, exchange, get, in_thread, serving
from http_world import FakeNode, ask_for

from node.io.config.config import Address
from node.io.http import listen
from node.io.http.api import Limits
from node.io.monitoring.metrics import Metrics


async def test_a_client_that_does_not_read_loses_its_connection() -> None:
    node = FakeNode()
    node.known = list(range(10_000))

    body = json.dumps(ask_for(*range(10), k=1000)).encode()
    ask = b"POST %s HTTP/1.1\r\nhost: a\r\ncontent-length: %d\r\n\r\n" % (INFER.encode(), len(body)) + body
    metrics = Metrics(process=False)

    def connections() -> float | None:
        return metrics.registry.get_sample_value("ridethrough_http_connections")

    with socket.socket() as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        async with serving(node, metrics=metrics) as address:
            await in_thread(lambda: sock.connect((address.host, address.port)))
            await in_thread(lambda: sock.sendall(ask * 150))
            with trio.fail_after(5):
                while connections() != 1:
                    await trio.sleep(0.005)
            with trio.fail_after(4):  # less than the idle limit
                while connections() != 0:
                    await trio.sleep(0.005)
    assert len(node.asked) < 1500, "the server must stop handling requests whose responses are not read"


async def test_the_connection_of_a_client_that_has_left_is_closed_at_once() -> None:
    metrics = Metrics(process=False)

    def connections() -> float | None:
        return metrics.registry.get_sample_value("ridethrough_http_connections")

    async with serving(FakeNode(), metrics=metrics) as address:
        for _ in range(20):
            await in_thread(lambda: get(address, "/livez"))
        with trio.fail_after(1):
            while connections() != 0:
                await trio.sleep(0.005)


async def test_at_the_limit_a_new_connection_replaces_the_one_that_was_silent_for_longest() -> None:
    def talk(address: Address) -> None:
        place = (address.host, address.port)
        with socket.create_connection(place, timeout=5) as first, socket.create_connection(place) as second:
            for sock in (first, second):
                sock.sendall(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n")
                assert sock.recv(10_000).startswith(b"HTTP/1.1 200")
            assert json.loads(get(address, "/livez"))["live"]
            assert first.recv(1) == b"", "closed to make room for the new connection"
            second.sendall(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n")
            assert second.recv(10_000).startswith(b"HTTP/1.1 200")

    async with serving(FakeNode(), limits=Limits(connections=2, silent_s=0, drain_s=0.2)) as address:
        await in_thread(lambda: talk(address))


async def test_if_too_many_connections_arrive_at_once_some_are_refused() -> None:
    def answer(sock: socket.socket) -> bytes:
        with sock, suppress(ConnectionError):
            return sock.recv(10_000)
        return b""

    async with serving(FakeNode(), limits=Limits(new_connections=2, burst=0, drain_s=0.3)) as address:
        # Open all connections at once. The server runs in this thread, so it cannot accept one in between.
        waiting = [socket.create_connection((address.host, address.port), timeout=5) for _ in range(3)]
        for sock in waiting:
            sock.sendall(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n")
        answers = [await in_thread(partial(answer, sock)) for sock in waiting]
        assert [said[:13] for said in answers] == [b"HTTP/1.1 200 "] * 2 + [b""]
        assert await in_thread(lambda: get(address, "/livez")), "new connections are accepted again"


async def test_clients_that_send_nothing_keep_others_out_only_for_a_moment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listen, "MOST_UNUSED", 2)

    def talk(address: Address) -> bytes:
        place = (address.host, address.port)
        silent = [socket.create_connection(place, timeout=5) for _ in range(3)]
        try:
            for _ in range(10_000):
                with suppress(ConnectionError):
                    return get(address, "/livez")
            return b"{}"
        finally:
            for sock in silent:
                sock.close()

    async with serving(FakeNode(), limits=Limits(burst=0, drain_s=0.3)) as address:
        with trio.fail_after(5):
            assert json.loads(await in_thread(lambda: talk(address)))["live"]


async def test_slow_senders_do_not_keep_others_from_sending() -> None:
    """Two requests whose bodies never arrive fill the memory for bodies. The older one is dropped."""
    opening = b"POST %s HTTP/1.1\r\nhost: a\r\ncontent-length: 1000\r\n\r\n" % INFER.encode()

    def talk(address: Address) -> tuple[bytes, bytes]:
        place = (address.host, address.port)
        with socket.create_connection(place, timeout=5) as older, socket.create_connection(place, 5) as newer:
            older.sendall(opening)
            get(address, "/livez")  # now the older request is being read
            newer.sendall(opening)
            get(address, "/livez")
            body = json.dumps(ask_for(5, k=2)).encode()
            with socket.create_connection(place, timeout=5) as honest:
                head = b"POST %s HTTP/1.1\r\nhost: a\r\ncontent-length: %d\r\n\r\n" % (INFER.encode(), len(body))
                honest.sendall(head)
                get(address, "/livez")
                honest.sendall(body)
                return honest.recv(10_000), older.recv(10_000)

    async with serving(FakeNode(), limits=Limits(arriving_bytes=2000, body_s=5, drain_s=0.3)) as address:
        answered, gave_way = await in_thread(lambda: talk(address))
    assert answered.startswith(b"HTTP/1.1 200 ")
    assert gave_way.startswith(b"HTTP/1.1 503 ")


def _send(address: Address, request: bytes) -> socket.socket:
    sock = socket.create_connection((address.host, address.port), timeout=5)
    sock.sendall(request)
    return sock


def _post(body: Any) -> bytes:
    data = json.dumps(body).encode()
    return b"POST %s HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n%s" % (INFER.encode(), len(data), data)


async def test_a_request_whose_client_disconnects_while_it_waits_is_not_handled() -> None:
    node = FakeNode()
    node.hold = trio.Event()
    async with serving(node, limits=Limits(reads=1, queue=8, queue_s=30, drain_s=0.2)) as address:
        first = await in_thread(lambda: _send(address, _post(ask_for(1))))
        with first, trio.fail_after(10):
            while not node.asked:
                await trio.sleep(0.005)
            patient = await in_thread(lambda: _send(address, _post(ask_for(2))))
            await trio.sleep(0.05)
            for _ in range(5):
                (await in_thread(lambda: _send(address, _post(ask_for(3))))).close()
            await trio.sleep(0.05)
            node.hold.set()
            with patient:
                assert (await in_thread(lambda: patient.recv(10_000))).startswith(b"HTTP/1.1 200 ")
    assert [wanted.user for wanted, *_ in node.asked if wanted] == [1, 2]


async def test_health_checks_metrics_and_writes_are_answered_while_rank_requests_use_all_slots() -> None:
    node = FakeNode()
    held = trio.Event()

    class Full(FakeNode):
        async def query(self, *asked: Any) -> Any:
            if asked[-1] != 41:  # with index 41, the server asks whether the write below has been applied
                await held.wait()
            return await super().query(*asked)

    node = Full()
    metrics = Metrics(process=False)
    async with serving(node, metrics=metrics, limits=Limits(reads=2, queue=2, queue_s=30, drain_s=0.2)) as address:
        waiting = [await in_thread(lambda: _send(address, _post(ask_for(1)))) for _ in range(4)]
        while metrics.registry.get_sample_value("ridethrough_http_requests_in_progress") != 4:
            await trio.sleep(0.005)
        for path in ("/livez", "/readyz/serve", "/metrics", "/status"):
            await in_thread(partial(get, address, path))
        written = http.client.HTTPConnection(address.host, address.port, timeout=5)
        observed = {"interactions": [{"user": 1, "item": 2}]}
        assert (await in_thread(lambda: exchange(written, "POST", "/v2/models/feed/observe", observed)))[0] == 200
        written.close()
        with await in_thread(lambda: _send(address, _post(ask_for(9)))) as late:
            refused = await in_thread(lambda: late.recv(10_000))
            assert refused.startswith(b"HTTP/1.1 503 ")
            assert b"\r\nretry-after: 1\r\n" in refused
        held.set()
        for sock in waiting:
            with sock:
                assert (await in_thread(partial(sock.recv, 10_000))).startswith(b"HTTP/1.1 200 ")
