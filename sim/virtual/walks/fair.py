"""Chooses the steps of a walk while nothing goes wrong: each message, write and timer has its turn."""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from consensus.core import NEVER, entry_payload
from sim.virtual.step import INSTALL, PROPOSE, SYNC, TIMEOUT, Step
from sim.virtual.walks.walk import Letter, Walk, WalkHost

QUICK_US: Final = 10
"""The time between two steps. All nodes share it, so with a longer one a burst of messages would let time-outs expire."""
ASK_AGAIN_US: Final = 300_000
"""A proposal may be refused or lost, so the client repeats it after this time."""
MAX_STEPS: Final = 250
"""No more are taken at once. An election and a commit need about ten for each node."""

type Condition = Callable[[], bool]
type Work = tuple[str, WalkHost]
"""An action that a node has to take."""


def never() -> bool:
    return False


class FairRun:
    """The steps of `hosts`, in the order in which they become possible. The caller takes each before it asks for the next.

    `arrives`: whether a letter gets through; by default, all among these nodes do. The others are kept in `held`.
    `installs`: whether snapshots arrive."""

    def __init__(
        self, walk: Walk, hosts: Iterable[WalkHost], arrives: Callable[[Letter], bool] | None = None, *, installs: bool = True
    ) -> None:
        self._walk = walk
        self._installs = installs
        self._hosts = list(hosts)
        names = {host.name for host in self._hosts}
        self._arrives = arrives or (lambda letter: letter.sender in names and letter.receiver in names)
        self._queue: deque[Letter | Work] = deque()
        self._queued: set[Work] = set()
        self.held: list[Letter] = []

    def add(self, letters: Iterable[Letter]) -> None:
        """Let these letters arrive, wherever they come from."""
        self._queue.extend(letters)

    def take_steps(self, is_done: Condition = never, *, with_timers: bool = True, until: int = NEVER) -> None:
        """Take the next steps until the condition holds, nothing is left to do, or the time has come."""
        for _ in range(MAX_STEPS):
            step = None if is_done() else self.next_step(with_timers)
            if step is None or step.at > until:
                return
            self._walk.repeat(step)

    def next_step(self, with_timers: bool = True) -> Step | None:
        """Returns None if nothing is left to do."""
        walk = self._walk
        self._collect(with_timers)
        if not self._queue:
            return self._next_timer() if with_timers else None

        event = self._queue.popleft()
        if isinstance(event, Letter):
            return event.delivery(walk.now + QUICK_US)
        self._queued.remove(event)
        action, host = event
        if action == TIMEOUT and host.due > walk.now:  # a message has postponed the deadline meanwhile
            return self.next_step(with_timers)
        return Step(walk.now + QUICK_US, action, host.name, len(host.writes) if action == SYNC else 0)

    def _collect(self, with_timers: bool) -> None:
        walk = self._walk
        for letter in walk.posted:
            (self._queue if self._arrives(letter) else self.held).append(letter)
        walk.posted.clear()
        for host in self._hosts:
            if host.writes:
                self._enqueue((SYNC, host))
            if host.fetched is not None and self._installs:
                self._enqueue((INSTALL, host))
            if with_timers and host.due <= walk.now:
                self._enqueue((TIMEOUT, host))

    def _enqueue(self, work: Work) -> None:
        if work not in self._queued:
            self._queued.add(work)
            self._queue.append(work)

    def _next_timer(self) -> Step | None:
        host = min(self._hosts, key=lambda host: host.due)
        if not self._walk.has_timer(host):
            return None
        return Step(max(host.due, self._walk.now + QUICK_US), TIMEOUT, host.name)


class Writer:
    """A client that gives one write to each new leader among `hosts`, and more until one is committed. Without a write in its
    own term, a leader need not know what is committed (Raft paper, 5.4.2)."""

    def __init__(self, walk: Walk, hosts: Iterable[WalkHost]) -> None:
        self._walk = walk
        self._hosts = list(hosts)
        self._asked: set[tuple[str, int]] = set()
        self._attempts = 0
        self.again_at = 0
        """When it asks again, if nothing is committed by then."""
        self._payloads: set[bytes] = set()
        self._seen = len(walk.chronicle.commits)
        self.index = 0
        """Where the first of its writes was committed; 0 until then."""

    def next_step(self) -> Step | None:
        """Returns a proposal if one is due."""
        walk = self._walk
        self._look_for_commit()
        leaders = [one for one in self._hosts if one.view.role == "leader"]
        host = next((one for one in leaders if (one.name, one.view.term) not in self._asked), None)
        if host is None and not self.index and walk.now >= self.again_at:
            takers = [one for one in self._hosts if one.takes_writes]
            host = takers[self._attempts % len(takers)] if takers else None
        if host is None:
            return None

        self._asked.add((host.name, host.view.term))
        self._attempts += 1
        self.again_at = walk.now + ASK_AGAIN_US
        step = Step(walk.now + QUICK_US, PROPOSE, host.name, 1)
        self._payloads.update(payload for _, payload in walk.payloads_of(step))
        return step

    def _look_for_commit(self) -> None:
        commits = self._walk.chronicle.commits
        while not self.index and self._seen < len(commits):
            self._seen += 1
            if entry_payload(commits[self._seen - 1].entry) in self._payloads:
                self.index = self._seen
