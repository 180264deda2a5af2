"""Tests of how the HTTP server stops listening under overload, and starts again."""

from __future__ import annotations

import socket

import pytest
import trio
import trio.testing

from node.io.http import accept
from node.io.http.accept import Acceptor


async def test_after_stop_listening_new_connections_are_refused_and_waiting_ones_are_reset() -> None:
    async with (await trio.open_tcp_listeners(0, host="127.0.0.1"))[0] as listener:
        place = listener.socket.getsockname()[:2]
        with Acceptor(listener.socket) as acceptor, socket.create_connection(place, timeout=5) as early:
            acceptor.stop_listening()
            acceptor.stop_listening()
            with pytest.raises(ConnectionResetError):
                early.recv(1)
            for _ in range(3):
                with pytest.raises(ConnectionRefusedError):
                    socket.create_connection(place, timeout=5)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_connect_later, place)
                with trio.fail_after(5):
                    (taken,) = await acceptor.accept()
                taken.close()


async def _connect_later(place: tuple[str, int]) -> None:
    await trio.testing.wait_all_tasks_blocked()
    socket.create_connection(place, timeout=5).close()


async def test_connections_that_waited_since_before_the_server_started_are_no_sign_of_overload(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    monkeypatch.setattr(accept, "waited", lambda _: 60.0)
    async with (await trio.open_tcp_listeners(0, host="127.0.0.1"))[0] as listener:
        place = listener.socket.getsockname()[:2]
        with Acceptor(listener.socket) as acceptor:
            for is_late in (False, True):
                socket.create_connection(place, timeout=5).close()
                for taken in await acceptor.accept():
                    taken.close()
                if is_late:
                    with pytest.raises(ConnectionRefusedError):
                        socket.create_connection(place, timeout=5)
                await trio.sleep(1)


async def test_a_burst_that_was_used_up_grows_back_to_its_size_and_no_further(autojump_clock: trio.testing.MockClock) -> None:
    burst = accept.Burst(100)
    assert [burst.take(60), burst.take(60), burst.take(40), burst.take(1)] == [True, False, True, False]
    await trio.sleep(accept.REFILL_S / 2)
    assert [burst.take(51), burst.take(50)] == [False, True]
    await trio.sleep(10 * accept.REFILL_S)
    assert [burst.take(101), burst.take(100)] == [False, True]
