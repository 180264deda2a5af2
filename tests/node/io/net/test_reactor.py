"""Tests of a node's main loop: what ends its waits, how it reads and sends without waiting, and how trio runs as
its guest."""

import os
import select
import ssl
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from consensus import wire
from node.io.net.frames import FrameError, FrameStream
from node.io.net.intake import Pace
from node.io.net.listen import listen
from node.io.net.outbox import LONG_FLUSH_BYTES, Outbox
from node.io.net.reactor import NEVER, Reactor, Timers, run_hosted, run_timer
from node.io.security import certificates
from node.io.security.direct import PORTION_BYTES
from node.io.security.tls import client_context, handshake, server_context
from node.protocol import Chunk, Ping

CLUSTER = "3f2a9c01"
Contexts = tuple[ssl.SSLContext, ssl.SSLContext]


@pytest.fixture(scope="module")
def contexts(tmp_path_factory: pytest.TempPathFactory) -> Contexts:
    folder: Path = tmp_path_factory.mktemp("tls")
    ca = folder / "ca" / "ca.pem"
    certificates.create_authority(folder / "ca", CLUSTER)
    node = certificates.issue_node(folder / "ca", folder / "n1", CLUSTER, "n1")
    client = certificates.issue_client(folder / "ca", folder / "c", CLUSTER, "c")
    return server_context(ca, node.certificate, node.key), client_context(ca, client.certificate, client.key)


@asynccontextmanager
async def pair(contexts: Contexts) -> AsyncIterator[tuple[FrameStream, FrameStream]]:
    """Two ends of a TLS connection over a socket."""
    near, far = (trio.SocketStream(end) for end in trio.socket.socketpair())
    ends: dict[str, FrameStream] = {}

    async def secure(name: str, stream: trio.SocketStream, context: ssl.SSLContext) -> None:
        ends[name] = FrameStream(await handshake(stream, context, server_side=name == "near"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(secure, "near", near, contexts[0])
        nursery.start_soon(secure, "far", far, contexts[1])
    try:
        yield ends["near"], ends["far"]
    finally:
        await ends["near"].aclose()
        await ends["far"].aclose()


def pings(numbers: Any) -> list[bytes]:
    return [wire.encode(Ping(number)) for number in numbers]


async def until(condition: Any) -> None:
    with trio.fail_after(5):
        while not condition():
            await trio.sleep(0.001)


# ------------------------------------------------------------------------------------------------ turns


async def run_in_trio(reactor: Reactor, main: Any) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reactor.drive)
        await main()
        nursery.cancel_scope.cancel()


def run_main(reactor: Reactor, hosted: bool, main: Any) -> None:
    """Run `main` and the reactor together: in trio as the reactor's guest (`hosted`), or both as tasks of trio."""
    if hosted:
        reactor.host(main)
    else:
        trio.run(run_in_trio, reactor, main)


@pytest.mark.parametrize("hosted", [False, True])
def test_a_call_from_another_thread_starts_a_turn_and_a_turn_that_returns_none_ends_the_run(hosted: bool) -> None:
    reactor = Reactor()
    got: list[int] = []

    def turn() -> float | None:
        return None if len(got) == 3 else 60

    def call_from_thread() -> None:
        for number in range(3):
            reactor.call_soon(lambda number=number: got.append(number))

    async def main() -> None:
        threading.Thread(target=call_from_thread).start()
        with trio.fail_after(5):
            await reactor.run(turn)

    run_main(reactor, hosted, main)
    assert got == [0, 1, 2]


def test_every_call_after_the_loop_was_woken_wakes_it_again_and_only_once() -> None:
    reactor = Reactor()

    def is_woken() -> bool:
        return bool(select.select([reactor._epoll], [], [], 0)[0])

    got: list[int] = []
    reactor.call_soon(lambda: reactor.call_soon(lambda: got.append(1)))
    reactor._serve(0)
    assert is_woken(), "by the call that was made while the first function ran"
    reactor._serve(0)
    assert got == [1]
    assert not is_woken(), "although the signal is never read"
    reactor.close()


@pytest.mark.parametrize("hosted", [False, True])
def test_run_raises_the_exception_of_a_turn(hosted: bool) -> None:
    reactor = Reactor()

    def turn() -> float | None:
        raise ValueError("a bug")

    async def main() -> None:
        with trio.fail_after(5), pytest.raises(ValueError, match="a bug"):
            await reactor.run(turn)

    run_main(reactor, hosted, main)


def test_host_returns_or_raises_what_the_trio_function_does() -> None:
    async def sleep_and(result: Any) -> Any:
        await trio.sleep(0.01)
        if isinstance(result, Exception):
            raise result
        return result

    assert Reactor().host(sleep_and, 7) == 7
    with pytest.raises(KeyError):
        Reactor().host(sleep_and, KeyError("x"))


# ------------------------------------------------------------------------------------------------ reading


async def test_messages_are_handled_in_order_however_they_arrive(contexts: Contexts) -> None:
    reactor, got = Reactor(), []  # type: ignore[var-annotated]
    async with pair(contexts) as (near, far), trio.open_nursery() as nursery:
        nursery.start_soon(reactor.drive)
        nursery.start_soon(listen, near, reactor, lambda messages: got.extend(messages), 60)
        for start in range(0, 3000, 100):
            await far.send(pings(range(start, start + 100)))
        await until(lambda: len(got) == 3000)
        nursery.cancel_scope.cancel()
    assert got == [Ping(number) for number in range(3000)]


async def test_listening_ends_after_silence_on_a_reason_from_the_handler_and_when_the_peer_disconnects(
    contexts: Contexts,
) -> None:
    reactor = Reactor()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reactor.drive)
        with trio.fail_after(5):
            async with pair(contexts) as (near, far):
                await far.send(pings([1]))
                assert await listen(near, reactor, lambda messages: None, 0.05) == "silent for 0.05 s"
                await far.send(pings([2]))
                assert await listen(near, reactor, lambda messages: f"got {messages}", 60) == f"got {[Ping(2)]}"
                nursery.start_soon(far.aclose)
                assert await listen(near, reactor, lambda messages: None, 60) == ""
                assert near.ended == "closed by the other side"
        nursery.cancel_scope.cancel()


async def test_an_invalid_frame_ends_the_listening_after_the_messages_before_it(contexts: Contexts) -> None:
    reactor, got = Reactor(), []  # type: ignore[var-annotated]
    async with pair(contexts) as (near, far), trio.open_nursery() as nursery:
        nursery.start_soon(reactor.drive)

        async def send() -> None:
            await trio.sleep(0.01)  # the reactor watches the socket by then
            await far.send([*pings([1, 2]), b"no message"])

        nursery.start_soon(send)
        with trio.fail_after(5), pytest.raises(FrameError, match="holds no message"):
            await listen(near, reactor, lambda messages: got.extend(messages), 60)
        nursery.cancel_scope.cancel()
    assert got == [Ping(1), Ping(2)]


async def test_an_error_in_a_handler_ends_its_own_connection_only(contexts: Contexts) -> None:
    reactor = Reactor()

    def fail(messages: list[Any]) -> str | None:
        raise ValueError("a bug")

    async with pair(contexts) as (near, far), trio.open_nursery() as nursery:
        nursery.start_soon(reactor.drive)
        nursery.start_soon(far.send, pings([1]))
        with trio.fail_after(5), pytest.raises(ValueError, match="a bug"):
            await listen(near, reactor, fail, 60)
        nursery.cancel_scope.cancel()


async def test_nothing_is_decoded_while_the_limit_for_this_turn_is_used_up(contexts: Contexts) -> None:
    reactor, got = Reactor(), []  # type: ignore[var-annotated]
    async with pair(contexts) as (near, far), trio.open_nursery() as nursery:
        near.pace = Pace(lambda: None)
        nursery.start_soon(reactor.drive)
        nursery.start_soon(listen, near, reactor, lambda messages: got.extend(messages), 60)
        await far.send(pings([1]))
        await until(lambda: got == [Ping(1)])
        near.pace.left = 0
        await far.send(pings([2]))
        await trio.sleep(0.02)
        assert got == [Ping(1)]
        near.pace.renew()
        await until(lambda: got == [Ping(1), Ping(2)])
        nursery.cancel_scope.cancel()


# ------------------------------------------------------------------------------------------------ sending


async def test_flushed_messages_are_sent_at_once_and_what_the_socket_cannot_take_follows_in_order(contexts: Contexts) -> None:
    flushed: list[Outbox] = []
    async with pair(contexts) as (near, far), trio.open_nursery() as nursery:
        outbox = Outbox(near, limit=64 << 20, flush_soon=flushed.append)
        nursery.start_soon(outbox.run)
        await trio.testing.wait_all_tasks_blocked()
        outbox.put(pings([0])[0])
        outbox.flush()
        assert (outbox.sent, outbox.queued) == (1, 0), "sent without waiting"
        number = 1
        while outbox.sent == number:  # until the socket's buffer is full
            for body in pings(range(number, number + 2000)):
                outbox.put(body)
            outbox.flush()
            number += 2000
        for body in pings(range(number, number + 10)):
            outbox.put(body)
            outbox.flush()
        assert outbox.queued > 0
        got: list[Any] = []
        with trio.fail_after(10):
            while len(got) < number + 10:
                got += await far.receive()
        assert got == [Ping(each) for each in range(number + 10)]
        await until(lambda: outbox.queued == 0)
        assert outbox.sent == number + 10
        nursery.cancel_scope.cancel()
    assert flushed


async def test_long_messages_are_flushed_in_portions_and_arrive_whole_although_the_socket_fills_up(contexts: Contexts) -> None:
    async with pair(contexts) as (near, far), trio.open_nursery() as nursery:
        outbox = Outbox(near, limit=64 << 20, flush_soon=lambda outbox: None, flush_bytes=LONG_FLUSH_BYTES)
        nursery.start_soon(outbox.run)
        await trio.testing.wait_all_tasks_blocked()
        sent: list[Chunk] = []
        while outbox.sent == len(sent):
            sent.append(Chunk(1, len(sent), 1, os.urandom(8 * PORTION_BYTES + 5)))
            outbox.put(wire.encode(sent[-1]))
            outbox.flush()
        assert near.direct is not None
        assert near.direct.unsent, "`flush` has met the full socket"
        sent.append(Chunk(1, len(sent), 1, b"last"))
        outbox.put(wire.encode(sent[-1]))
        outbox.flush()
        got: list[Any] = []
        with trio.fail_after(10):
            while len(got) < len(sent):
                got += await far.receive()
        assert got == sent
        nursery.cancel_scope.cancel()


async def test_forgetting_a_closed_socket_does_not_affect_another_one_with_the_same_number() -> None:
    reactor, heard = Reactor(), []

    def first() -> None:
        heard.append("first")

    def second() -> None:
        heard.append(os.read(reading, 10))

    old, other = os.pipe()
    reactor.watch(old, first)
    os.close(old)
    reading, writing = os.pipe()
    assert reading == old
    reactor.watch(reading, second)
    reactor.forget(old, first)
    os.write(writing, b"data")
    reactor._serve(0)
    assert heard == [b"data"]
    for fd in (other, reading, writing):
        os.close(fd)
    reactor.close()


# -------------------------------------------------------------------------------------------------------- timers


def noting(log: list[str], name: str, *times: float) -> Iterator[float]:
    for at in times:
        log.append(f"{name} waits for {at}")
        yield at


async def test_each_timer_continues_when_its_time_has_come_and_not_before(nursery: trio.Nursery) -> None:
    timers, log = Timers(), list[str]()
    for steps in (noting(log, "a", 5, 9), noting(log, "b", 7)):
        nursery.start_soon(timers.run, steps)
        await trio.testing.wait_all_tasks_blocked()
    assert timers.due <= 0, "a new timer begins at once"
    seen = []
    for now in (0, 4.9, 5, 8, 9):
        timers.advance(now)
        seen.append((len(log), timers.due))
    assert seen == [(2, 5), (2, 5), (3, 7), (3, 9), (3, NEVER)]
    await trio.testing.wait_all_tasks_blocked()
    assert not nursery.child_tasks


async def test_a_cancelled_timer_does_not_continue() -> None:
    timers, log = Timers(), list[str]()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(timers.run, noting(log, "a", 1, 2))
        await trio.testing.wait_all_tasks_blocked()
        timers.advance(0)
        nursery.cancel_scope.cancel()
    timers.advance(1)
    assert (log, timers.due) == (["a waits for 1"], NEVER)


@pytest.mark.parametrize("run", [trio.run, run_hosted])
def test_an_error_in_a_timer_is_raised_in_its_task_and_other_timers_continue(run: Callable[..., Any]) -> None:
    log: list[str] = []

    def failing() -> Iterator[float]:
        yield trio.current_time()
        raise KeyError

    def until_the_failure() -> Iterator[float]:
        while not log:
            yield trio.current_time()
        log.append("the other timer has ended")

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_timer, until_the_failure())
            with pytest.raises(KeyError):
                await run_timer(failing())
            log.append("failed")

    run(main)
    assert log == ["failed", "the other timer has ended"]


def test_the_main_loop_wakes_up_for_a_timer_and_runs_no_task_for_it() -> None:
    class Steps(trio.abc.Instrument):
        count = 0

        def before_task_step(self, task: trio.lowlevel.Task) -> None:
            self.count += 1

    def steps() -> Iterator[float]:
        for _ in range(50):
            yield trio.current_time() + 1e-4

    async def main() -> int:
        trio.lowlevel.add_instrument(counter := Steps())
        await run_timer(steps())
        return counter.count

    assert run_hosted(main) < 10
