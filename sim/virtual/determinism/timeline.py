"""Virtual time in integer microseconds: the queue of events, and the clocks by which nodes read it."""

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any, Final

from sim.virtual.determinism.interrupts import interruptible

type Action = Callable[[Any], None]

# Module-level aliases: compiled code looks up an imported name at every use.
_push: Final = heappush
_pop: Final = heappop

SIGNAL_INTERVAL: Final = 4096
"""Number of events between two checks for signals. Compiled code does not check by itself: without these checks, Ctrl-C could
not stop an endless loop."""
MILLION: Final = 1_000_000


class Timeline:
    """Runs events in the order of their time. Events with the same time run in the order in which they were added."""

    __slots__ = ("_at", "_times", "now")

    def __init__(self) -> None:
        self.now = 0
        # The heap holds only the times, without duplicates, because comparing tuples is several times as slow.
        self._times: list[Any] = []
        self._at: dict[Any, Any] = {}
        """Time -> its events as action, argument, action, argument... A tuple if there is one event, which is the usual case,
        else a list."""

    def at(self, when: int, action: Action, argument: Any = None) -> None:
        """Call `action(argument)` at time `when`, which must not be in the past."""
        # `Any`, here and below, because compiled code otherwise creates a new integer object at every use.
        time: Any = when
        events = self._at.get(time)
        if events is None:
            self._at[time] = (action, argument)
            _push(self._times, time)
        elif type(events) is tuple:
            self._at[time] = [*events, action, argument]
        else:
            events.append(action)
            events.append(argument)

    def after(self, delay: int, action: Action, argument: Any = None) -> None:
        """Call `action(argument)` in `delay` microseconds."""
        self.at(self.now + delay, action, argument)

    def run(self, end: int) -> None:
        """Run all events up to and including time `end`."""
        self._run(end, None)

    def run_until(self, end: int, done: Callable[[], bool]) -> bool:
        """Run events like `run`, but stop as soon as `done()` is true. It is checked after every event. Returns the last result
        of `done()`."""
        return self._run(end, done) or done()

    def _run(self, end: int, done: Callable[[], bool] | None) -> bool:
        times, at = self._times, self._at
        last: Any = end
        happened = 0
        while times and times[0] <= last:
            now = _pop(times)
            self.now = now
            events = at.pop(now)  # events added for the same time start a new list, which runs next
            if type(events) is tuple and done is None:  # the usual case: one event
                events[0](events[1])
                happened += 1
                if not happened % SIGNAL_INTERVAL:
                    interruptible()
                continue
            place = 0
            try:
                while place < len(events):
                    action, argument = events[place], events[place + 1]
                    place += 2
                    action(argument)
                    happened += 1
                    if not happened % SIGNAL_INTERVAL:
                        interruptible()
                    if done is not None and done():
                        self._put_back(now, [*events[place:]])
                        return True
            except BaseException:
                self._put_back(now, [*events[place:]])
                raise
        self.now = end
        return False

    def _put_back(self, now: Any, events: list[Any]) -> None:
        """Keep the remaining events of the current time after a stop or an exception."""
        if not events:
            return
        if now in self._at:
            self._at[now] = [*events, *self._at[now]]
        else:
            self._at[now] = events
            _push(self._times, now)


class Clock:
    """A node's clock. It starts at any offset, runs slightly fast or slow, and may jump ahead, but never goes back.

    `offset`: the node's time at virtual time 0.
    `drift`: by how many parts per million the clock runs too fast; negative if it is too slow."""

    __slots__ = ("_base", "_since", "drift", "slowest")

    def __init__(self, offset: int = 0, drift: int = 0) -> None:
        self._base = offset
        self._since = 0
        self.drift = drift
        self.slowest = min(drift, 0)
        """The lowest drift that the clock ever had, in parts per million. At most 0."""

    @property
    def skew(self) -> int | None:
        """The node's time minus virtual time. None if the clock has a drift, because the difference then changes all the time."""
        return None if self.drift else self._base - self._since

    def read(self, now: int) -> int:
        """Returns the node's time at virtual time `now`."""
        elapsed = now - self._since
        if self.drift:
            elapsed += elapsed * self.drift // MILLION
        return self._base + elapsed

    def when(self, local: int) -> int:
        """Returns the earliest virtual time at which the node's clock shows `local` or later."""
        ahead = local - self._base
        if not self.drift:
            return self._since + ahead
        rate = MILLION + self.drift
        return self._since + -(-ahead * MILLION // rate)

    def set_drift(self, drift: int, now: int) -> None:
        """Change the drift to `drift` parts per million from virtual time `now` on."""
        self._base, self._since, self.drift = self.read(now), now, drift
        self.slowest = min(drift, self.slowest)

    def jump(self, ahead: int, now: int) -> None:
        """Advance the clock by `ahead` >= 0 microseconds at virtual time `now`, as after the suspension of a machine."""
        self._base, self._since = self.read(now) + ahead, now
