"""What the write paths for Raft and BFT clusters share: a command in progress, the queue of commands, their deadlines, and
closing.

The write paths do no I/O: they put messages into the queues of connections, and take the time from the `Sender`."""

import random
from collections import deque
from collections.abc import Callable, Iterator
from copy import copy
from typing import Any, Final

import trio

from consensus import wire
from consensus.patience import LONGEST_US, Patience
from node.io.client.effects import judge
from node.io.client.link import Channel, Links, Sender
from node.io.client.types import (
    BadCommand,
    Budget,
    ClientError,
    EventHook,
    NotDone,
    OutcomeUnknown,
    Overloaded,
    Result,
    Settings,
    backoff,
)
from node.machine import NO_RESULT

LONGEST_COMMAND: Final = wire.MAX_FRAME_BYTES // 2
"""Maximum length of a command in bytes. With a longer one, a node closes the connection, so all other commands would wait."""
NEVER: Final = float("inf")
TICK_S: Final = 0.01
"""While commands are unsettled (have no outcome yet), their deadlines and retries are checked this often."""
COPY_BYTES: Final = 64 << 10
"""A client copies only about this many bytes at a time on the mere suspicion that they are needed. A link of 2 Mbit/s takes a
quarter of a second for them."""
LONGEST_ANSWER_US: Final = 3 * LONGEST_US
"""The limit of the wait for an outcome. A write can take several time-outs of the nodes, such as three rounds of the BFT log."""
_WRITE_ROUND_TRIPS: Final = 4
"""A write takes about this many round trips, which do not count towards `Settings.answer_ms`."""


class PendingCommand:
    """A command in progress. It is settled when `done` becomes true. Then either `error` is set, or all of these: the
    `index` of its log entry, its `place` in the entry, a hash of the log up to there (`chain`), and its `result`.

    The class is kept small, because clients create tens of thousands of these per second."""

    __slots__ = (
        "_event", "attempts", "awaited_since", "awaiting", "callback", "chain", "command", "deadline", "done", "error", "index",
        "last_problem", "maybe_applied", "place", "reports", "result", "sent_at", "seq", "session",
    )  # fmt: skip

    sent_at: float
    """When the latest copy was sent."""
    awaited_since: float
    """When the first of the copies was sent that `awaiting` has not answered."""
    index: int
    place: int
    chain: bytes
    result: bytes

    def __init__(self, command: bytes, deadline: float, callback: Callable[[PendingCommand], None] | None) -> None:
        self.command = command
        self.deadline = deadline
        self.callback = callback
        self.done = False
        self.error: ClientError | None = None
        self.attempts = 0
        """How many copies were sent."""
        self.seq = 0
        """Its sequence number in the session; 0 before the command is sent."""
        self.session: int | None = None
        """The session that `seq` belongs to; None before the command is sent."""
        self.awaiting: Channel | None = None
        """In a Raft cluster: the connection over which the latest copy was sent, while its answer can still arrive."""
        self.maybe_applied = False
        """In a Raft cluster: whether a copy may have been applied, not counting the one that `awaiting` stands for."""
        self.last_problem = ""
        """The latest refusal or connection error, for error messages."""
        self.reports: dict[str, Any] | None = None
        """In a BFT cluster: what each node has reported about this command."""
        self._event: trio.Event | None = None

    @property
    def succeeded(self) -> bool:
        """Whether the cluster has carried the command out by now."""
        try:
            return self.done and self.outcome().succeeded
        except ClientError:
            return False

    def outcome(self) -> Result:
        """Returns the result of a command that is `done`. Raises `error` if it failed, Declined if the state machine has turned
        it down, and OutcomeUnknown if the machine has given it no valid result."""
        if self.error is not None:
            # The error itself would get a traceback that leads back here. Only a full garbage collection frees such a cycle, with
            # all of the caller's frames, and during an outage a service has one for each request.
            raise copy(self.error)
        if self.result.startswith(NO_RESULT):
            mistake = self.result[len(NO_RESULT) :].decode(errors="replace")
            raise OutcomeUnknown(f"the command is in log entry {self.index}, but has no result: {mistake}")
        result = Result(self.index, self.place, self.chain, self.result, self.attempts)
        judge(self.command, result)
        return result

    async def wait(self) -> Result:
        """Wait until the command is settled, and return its result. Raises the errors of `Client.submit`. Cancelling the
        wait does not cancel the command."""
        if not self.done:
            if self._event is None:
                self._event = trio.Event()
            await self._event.wait()
        return self.outcome()

    def settle(self) -> None:
        """Mark the command as done, wake the waiting tasks, and call the callback."""
        self.done = True
        self.awaiting = None
        if self._event is not None:
            self._event.set()
        if self.callback is not None:
            self.callback(self)

    def fail(self, error: ClientError) -> None:
        """Settle with an error, unless `Commands.disown` has set one."""
        if self.error is None:
            self.error = error
        self.settle()


class AnswerTimeout:
    """How long a client waits for an outcome before it sends a request again. That is at least twice as long as requests have
    lately taken (`consensus.patience`). Times are in seconds.

    In a slow cluster, outcomes are seconds apart, and the time between them shows nothing. So the time-out shrinks only with
    quicker outcomes, or when the client has had nothing to wait for."""

    def __init__(self, answer_ms: int) -> None:
        self.quick_s = answer_ms / 2000
        """A request that takes no longer than this stretches nothing."""
        self._patience = Patience(answer_ms * 1000, LONGEST_ANSWER_US)
        self._grows_at = 0.0
        self._used_at = 0.0

    def note(self, took_s: float, now: float) -> None:
        """Note how long a request took."""
        patience = self._patience
        before_us = patience.timeout
        needed_us, now_us = int(2e6 * took_s), int(now * 1e6)
        # After a single stall, many late outcomes arrive together. They count as one, and so at most double the time-out.
        if now < self._grows_at:
            needed_us = min(needed_us, before_us)
        patience.needed(needed_us, now_us)
        if before_us > patience.configured:
            # The slowness lasts. Outcomes are then seconds apart, and one doubling for each would take too long.
            patience.needed(needed_us, now_us)
        if patience.timeout > before_us:
            self._grows_at = now + before_us / 2e6

    def seconds(self, round_trip_s: float, now: float) -> float:
        """Returns the time-out for the first copy of a request. A client asks for it regularly while it waits."""
        patience = self._patience
        if now - self._used_at > LONGEST_US / 1e6:
            patience.relax(int(now * 1e6))
        self._used_at = now
        distance_s = min(_WRITE_ROUND_TRIPS * round_trip_s, LONGEST_ANSWER_US / 1e6)
        return max(patience.timeout / 1e6, patience.configured / 1e6 + distance_s)

    def stretch(self, now: float) -> float:
        """Returns how many times longer than configured the time-out is. The client's other waits grow by the same factor."""
        return self.seconds(0.0, now) / (2 * self.quick_s) if self.quick_s else 1.0


def doubled(timeout_s: float, times: int) -> float:
    """Returns a time-out after it was doubled so many times, up to its limit."""
    return max(timeout_s, min(timeout_s * (1 << min(max(0, times), 5)), LONGEST_ANSWER_US / 1e6))


class Commands:
    """The unsettled commands of a client. Each is in one of two places: in `_unsent` until it is sent in the current session,
    then in `_in_flight` until it has an outcome.

    A subclass sends them as its protocol demands. The connections (`Link`) call its methods named `on_...`, and tasks of the
    client call `flush` and `tick`."""

    def __init__(
        self, settings: Settings, rng: random.Random, sender: Sender, links: Links, wake: Callable[[], None], events: EventHook
    ) -> None:
        """`wake` lets new commands be sent soon, together with others that are started until then."""
        self.leader: str | None = None
        """The node that commands are sent to first. In a Raft cluster, the leader."""
        self.session: int | None = None
        """The open session; None if there is none."""
        self._settings = settings
        self._max_unsent = settings.queue
        self._rng = rng
        self._sender = sender
        self._links = links
        self._wake = wake
        self._events = events
        self._flush_threshold = NEVER
        """When this many new commands wait, they are sent at once."""
        self._unsent: deque[PendingCommand] = deque()
        self._in_flight: dict[int, PendingCommand] = {}
        """Sequence number -> command, in ascending order."""
        self._next_seq = 1
        self._last_begun = 0.0
        """When the latest command was begun."""
        self._earliest = NEVER
        """No unsettled command has an earlier deadline."""
        self._next_check_at = 0.0
        """When to look for commands without an answer again."""
        self._closed: str | None = None
        """Why the client was closed; None if it was not."""
        self._answer_timeout = AnswerTimeout(settings.answer_ms)
        self.budget = Budget(settings.retry_ratio, settings.retry_floor_per_s, cap=max(64.0, settings.window * 0.25))
        self.budget.start(sender.now())

    def begin(
        self, command: bytes, deadline_s: float = 30.0, callback: Callable[[PendingCommand], None] | None = None
    ) -> PendingCommand:
        """See `Client.begin`."""
        fresh = self._unsent
        if self._closed is not None:
            raise NotDone(self._closed)
        if len(fresh) >= self._max_unsent:
            raise Overloaded(f"{len(fresh)} commands wait to be sent already; wait for some of them, or raise Settings.queue")
        if len(command) > LONGEST_COMMAND:
            raise BadCommand(f"the command has {len(command)} bytes; limits.max_command_bytes is {LONGEST_COMMAND} at most")
        self._last_begun = self._sender.now()
        deadline = self._last_begun + deadline_s
        pending = PendingCommand(command, deadline, callback)
        if deadline < self._earliest:
            self._earliest = deadline
        fresh.append(pending)
        if len(fresh) == self._flush_threshold:
            self._sender.flush()
        elif len(fresh) == 1:  # later ones are sent together with the first
            self._wake()
        return pending

    @property
    def busy(self) -> bool:
        """Whether any command is unsettled."""
        return bool(self._in_flight or self._unsent)

    def ticks(self) -> Iterator[float]:
        """Call `tick` regularly, until no command is unsettled. Yields when to continue (`node.io.net.reactor.run_timer`)."""
        while True:
            yield self._next_tick(self._sender.now())
            self.tick()
            if not self.busy:
                return

    def _next_tick(self, now: float) -> float:
        return now + TICK_S

    def tick(self) -> None:
        """Handle deadlines and retries."""
        raise NotImplementedError

    def close(self, reason: str) -> None:
        """Fail all unsettled commands, and accept no more."""
        self._closed = reason
        waiting = [*self._in_flight.values(), *self._unsent]
        self._in_flight.clear()
        self._unsent.clear()
        for pending in waiting:
            self._give_up(pending, reason)

    def _fail_unsent(self, reason: str) -> None:
        """Fail the commands that wait for a session, because this client may not open one."""
        waiting, self._unsent = self._unsent, deque()
        for pending in waiting:
            pending.fail(BadCommand(reason))

    def disown(self, reason: str) -> None:
        """In a forked child: accept no more commands. The unsettled ones are the parent's, which goes on sending them and calls
        their callbacks. No task is woken, because their loop may not exist here."""
        self._closed = reason
        for pending in [*self._in_flight.values(), *self._unsent]:
            pending.callback = None
            pending.error = OutcomeUnknown("the command was begun before a fork; only the parent process learns its outcome")
            pending.done = True

    def _barred_nodes(self) -> str:
        """Returns the nodes that are barred (`Link.is_barred`), with the reasons, as the continuation of an error message."""
        nodes: dict[str, list[str]] = {}
        for link in self._links.all:
            if link.is_barred:
                nodes.setdefault(link.last_error, []).append(link.member.id)
        return "".join([f"; not connected to {', '.join(names)}: {reason}" for reason, names in nodes.items()])

    def _resend_wait(self, attempts: int) -> float:
        """Returns after how many seconds something that was refused is sent again."""
        wait_s = backoff(self._rng, self._settings.resend_min_ms, self._settings.resend_max_ms, attempts)
        return wait_s * self._answer_timeout.stretch(self._sender.now())

    def _expire(self, now: float) -> None:
        """Fail the commands whose deadline has passed."""
        earliest = NEVER
        late: list[PendingCommand] = []
        for pending in self._in_flight.values():
            if pending.deadline <= now:
                late.append(pending)
            elif pending.deadline < earliest:
                earliest = pending.deadline
        for pending in late:
            del self._in_flight[pending.seq]
        if any(pending.deadline <= now for pending in self._unsent):
            late += [pending for pending in self._unsent if pending.deadline <= now]
            self._unsent = deque(pending for pending in self._unsent if pending.deadline > now)
        self._earliest = min(earliest, min((pending.deadline for pending in self._unsent), default=NEVER))
        for pending in late:
            self._give_up(pending, "the deadline has passed")
        if late:
            self._wake()

    def _give_up(self, pending: PendingCommand, why: str) -> None:
        """Fail a command that has no outcome, with the error that fits its state."""
        raise NotImplementedError
