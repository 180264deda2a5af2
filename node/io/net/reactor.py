"""The main loop of a node's process. It waits for data on sockets, for results of other threads, and for deadlines. Then it calls
the functions that handle them.

Waking a trio task when a socket has data takes longer than handling most messages. So this loop watches the sockets of
established connections itself, and calls the replica as soon as it has read their messages. Rare operations stay in trio
tasks: connecting, handshakes, time-outs, shutdown.

In a node's process, trio runs as a guest of this loop (`Reactor.host`). Tests run several nodes in one trio loop; there, a trio
task per node runs the loop (`Reactor.drive`).
"""

import contextlib
import os
import select
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Final

import trio

from node.io.net.load import SHORTEST_BREAK_S, LoadMeter
from node.io.net.outbox import Outbox

NEVER: Final = float("inf")

IDLE_S: Final = 60.0
"""Longest wait while there is no deadline."""
EVENTS: Final = 256
"""Maximum number of sockets that are read between two turns. The kernel reports the others first the next time."""
HOST: Final[trio.lowlevel.RunVar[Any]] = trio.lowlevel.RunVar("host", None)
"""The reactor that runs the current trio loop (`Reactor.host`). None after an ordinary `trio.run`."""


class _Timer:
    """A generator that waits until the time `at`. `error`: what it has raised."""

    def __init__(self, steps: Iterator[float], at: float) -> None:
        self.steps = steps
        self.at = at
        self.ended = trio.Event()
        self.error: BaseException | None = None


class Timers:
    """Runs generators that yield the times at which they want to continue. All times are in seconds, by trio's clock.

    They are for work that is due many times a second, such as pings. While trio is a guest of the main loop, it waits for its own
    timers in another thread. Waking a task then takes several times as long as sending a ping."""

    def __init__(self) -> None:
        self.due = NEVER
        """When `advance` must be called next."""
        self._waiting: list[_Timer] = []

    async def run(self, steps: Iterator[float]) -> None:
        """Wait until the generator has ended, and raise what it raises. After a cancellation, the generator may take one
        more step, if that is due before trio runs the task."""
        timer = _Timer(steps, 0.0)
        self._waiting.append(timer)
        self.due = 0.0
        try:
            await timer.ended.wait()
        finally:
            self._waiting.remove(timer)
        if timer.error is not None:
            raise timer.error

    def advance(self, now: float) -> None:
        """Let each generator whose time has come continue until its next `yield`."""
        due = NEVER
        for timer in self._waiting:
            if timer.at <= now:
                try:
                    timer.at = next(timer.steps, NEVER)
                except BaseException as error:  # `run` raises it in its task; other timers continue
                    timer.at, timer.error = NEVER, error
                if timer.at == NEVER:
                    timer.ended.set()
            if timer.at < due:
                due = timer.at
        self.due = due


class Reactor:
    """The main loop. A *turn* is one call of the function that is passed to `run`. All methods except `call_soon` must be called
    in the reactor's thread."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._poll = self._epoll.poll
        self._handlers: dict[int, Callable[[], None]] = {}
        self._soon: deque[Callable[[], object]] = deque()
        """Functions that `call_soon` has received."""
        self._wake_fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        """Writing to it ends the wait for sockets, also from another thread. Each write is reported once (EPOLLET), so it need
        not be read."""
        self._epoll.register(self._wake_fd, select.EPOLLIN | select.EPOLLET)
        self._wake_sent = False
        """Whether `_wake_fd` has been written to since the loop was last woken by it."""
        self._to_flush: list[Outbox] = []
        self._drive_waits = False  # whether `drive` waits for sockets; always False in a loop run by `host`
        self._hosting = False
        self._turn: Callable[[], float | None] | None = None
        self._failure: BaseException | None = None
        self._over = trio.Event()
        self._clock: Callable[[], float] = lambda: 0.0
        self.timers = Timers()
        """Advanced only while `host` runs the loop. See `run_timer`."""
        self.load = LoadMeter()
        """Told of the waits only while `host` runs the loop."""
        self.now = 0.0
        """When the last wait for sockets has ended, by trio's clock."""

    def watch(self, fd: int, ready: Callable[[], None]) -> None:
        """Call `ready` whenever the socket `fd` has data or its connection has ended. `ready` must not raise."""
        self._use_trio_clock()
        self._handlers[fd] = ready
        self._epoll.register(fd, select.EPOLLIN)

    def _use_trio_clock(self) -> None:
        """A reactor is created before trio runs, so it learns of trio's clock later."""
        self._clock = trio.lowlevel.current_clock().current_time

    def forget(self, fd: int, ready: Callable[[], None]) -> None:
        """Stop watching a socket. `ready`: as in `watch`. Does nothing if the socket was closed and another one has got the same
        `fd`."""
        if self._handlers.get(fd) == ready:
            del self._handlers[fd]
            with contextlib.suppress(OSError):
                self._epoll.unregister(fd)

    def wake(self) -> None:
        """Start the next turn without waiting for sockets or deadlines. Has no effect during a turn."""
        if self._drive_waits:
            self._end_wait()

    def call_soon(self, action: Callable[[], object]) -> None:
        """Call `action` in the reactor's thread, then start the next turn. Any thread may call this method."""
        self._soon.append(action)
        self._end_wait()

    def _end_wait(self) -> None:
        if not self._wake_sent:
            self._wake_sent = True
            try:
                os.eventfd_write(self._wake_fd, 1)
            except OSError:
                return  # the reactor is closed

    def flush_soon(self, outbox: Outbox) -> None:
        """Send the messages in `outbox` at the end of this turn, or of the next one if none is in progress."""
        self._to_flush.append(outbox)
        self.wake()

    def flush(self) -> None:
        """Send the messages of all outboxes that were passed to `flush_soon`."""
        for outbox in self._to_flush:
            outbox.flush()
        self._to_flush.clear()

    async def run(self, turn: Callable[[], float | None]) -> None:
        """Call `turn` whenever something has been received, until it returns None. Otherwise `turn` returns a number of seconds:
        it is called again after this time even if nothing arrives. `host` or `drive` must run at the same time. Raises what
        `turn` raises."""
        self._use_trio_clock()
        self._turn = turn
        self.call_soon(lambda: None)
        await self._over.wait()
        if self._failure is not None:
            raise self._failure

    async def drive(self) -> None:
        """Run the loop in a trio task until cancelled. Returns at once if `host` runs the loop."""
        while not self._hosting:
            seconds = self._take_turn()
            self._drive_waits = True
            with trio.move_on_after(seconds):
                await trio.lowlevel.wait_readable(self._epoll.fileno())
            self._drive_waits = False
            self._serve(0)

    def host(self, main: Callable[..., Awaitable[Any]], *args: object) -> Any:
        """Run this loop, with trio as its guest (`trio.lowlevel.start_guest_run`). Call this instead of `trio.run(main, *args)`.
        Returns or raises what `main` does."""
        outcomes: list[Any] = []
        self._hosting = True
        trio.lowlevel.start_guest_run(
            main, *args, run_sync_soon_threadsafe=self.call_soon, run_sync_soon_not_threadsafe=self._soon.append,
            done_callback=outcomes.append,
        )  # fmt: skip
        HOST.set(self)
        self._use_trio_clock()
        timers = self.timers
        while not outcomes:
            seconds = self._take_turn()
            done_at = self._clock()
            seconds = 0.0 if self._soon else min(seconds, timers.due - done_at)
            self._serve(seconds if seconds > 0 else 0.0)
            if seconds > 0 and self.now - done_at > SHORTEST_BREAK_S:
                self.load.waited(done_at, self.now)
            # Timers come after the sockets, so that one that looks for silence has seen what has arrived.
            if timers.due <= self.now and not outcomes:
                timers.advance(self.now)
        self._hosting = False
        return outcomes[0].unwrap()

    def _take_turn(self) -> float:
        """Run a turn. Returns the number of seconds until the next one is due."""
        seconds = None
        if self._turn is not None:
            try:
                seconds = self._turn()
            except BaseException as error:
                self._failure = error
            if seconds is None:
                self._turn = None
                self._over.set()
        self.flush()
        return IDLE_S if seconds is None else seconds

    def close(self) -> None:
        """Release the descriptors. Call this when no task uses the reactor any more, and no thread can call `call_soon`.
        Otherwise `call_soon` could write to another file that has got the same descriptor. Does nothing while `host` runs the
        loop."""
        if self._hosting:
            return
        self._wake_sent = True  # so that `_end_wait` does not write to the closed descriptor
        self._epoll.close()
        os.close(self._wake_fd)

    def _serve(self, seconds: float) -> None:
        """Wait for at most `seconds`, then call the handlers of all ready sockets and the functions that `call_soon` has
        received."""
        handlers = self._handlers
        ready: list[tuple[int, int]] = self._poll(seconds, EVENTS)
        self.now = self._clock()
        for fd, _ in ready:
            handler = handlers.get(fd)
            if handler is not None:
                handler()
            elif fd == self._wake_fd:
                self._wake_sent = False  # before `_soon` is emptied: no signal would be sent for a function added in between
        soon = self._soon
        for _ in range(len(soon)):
            soon.popleft()()


async def run_timer(steps: Iterator[float]) -> None:
    """Run a generator to its end. It yields the times, by trio's clock, at which it wants to continue. If a reactor hosts this
    trio loop, no task is woken in between (`node.io.net.reactor`)."""
    reactor: Reactor | None = HOST.get()
    if reactor is not None:
        await reactor.timers.run(steps)
    else:
        for at in steps:
            await trio.sleep_until(at)


def run_hosted(main: Callable[..., Awaitable[Any]], *args: object) -> Any:
    """Like `trio.run(main, *args)`, but clients (`node.io.client`) read their connections without waking a task. This is faster
    for a program that starts commands from callbacks (`Client.begin`), and slower for one that awaits each result. Linux only."""
    reactor = Reactor()
    try:
        return reactor.host(main, *args)
    finally:
        reactor.close()
