"""Runs trio programs on virtual time: whenever all tasks wait, the simulated world continues."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final, cast

import trio
from trio._core import _run as scheduler

from sim.exception_groups import first
from sim.virtual.timeline import Timeline

MAX_STEP_US: Final = 1_000_000
"""Maximum virtual microseconds until trio gets control again, so that it can check for signals."""
SWITCH: Final = "_ALLOW_DETERMINISTIC_SCHEDULING"
"""Name of an internal variable of trio. If it is true, the order of tasks depends only on the seed of trio's random numbers."""


class WorldClock(trio.abc.Clock):
    """A clock for trio. When no task can run, trio asks its clock how long to sleep until the next deadline. This clock then runs
    the simulation up to that deadline, or until an event calls `wake`, and answers 0."""

    def __init__(self, timeline: Timeline, verdicts: tuple[type[Exception], ...]) -> None:
        """`verdicts`: the exceptions that end a run with a failure (`World.verdicts`)."""
        self.verdict: Exception | None = None
        """The exception that ended the run early, if there was one."""
        self.nursery: trio.Nursery
        """For background tasks. They are cancelled when the program ends. Set by `run`."""
        self._timeline = timeline
        self._verdicts = verdicts
        self._seconds = timeline.now / 1e6
        self._woken = False
        self._stopped = trio.Event()

    def wake(self) -> None:
        """Stop virtual time until trio has run its tasks. Every event of the timeline that sets a `trio.Event` must call this."""
        self._woken = True

    def stop(self, verdict: Exception) -> None:
        """End the run early. `verdict`: the reason. If there are several, the first one counts."""
        self.verdict = self.verdict or verdict
        self._stopped.set()

    def run(self, program: Callable[[], Awaitable[None]], seed: int) -> None:
        """Run a program until it returns or `stop` is called. The same seed gives the same order of tasks."""

        async def whole() -> None:
            async with trio.open_nursery() as nursery:
                self.nursery = nursery
                nursery.start_soon(self._stop, nursery.cancel_scope)
                await program()
                nursery.cancel_scope.cancel()

        with _repeatable_task_order(seed):
            try:
                trio.run(whole, clock=self)
            except* self._verdicts as found:  # raised by a check of the run in one of the program's tasks
                self.stop(cast("Exception", first(found)))

    async def _stop(self, scope: trio.CancelScope) -> None:
        await self._stopped.wait()
        scope.cancel()

    # ------------------------------------------------------------------------------ interface of trio.abc.Clock

    def start_clock(self) -> None:
        """Does nothing: the timeline has its own time."""

    def current_time(self) -> float:
        """Returns the virtual time in seconds."""
        return self._seconds

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Called by trio when every task waits. Runs the simulation. `deadline`: the earliest time at which a task continues by
        itself, in seconds. Always returns 0, so that trio does not sleep."""
        timeline = self._timeline
        end = timeline.now + MAX_STEP_US
        if deadline < math.inf:
            end = min(end, max(timeline.now, round(deadline * 1e6)))
        if self.verdict is None:
            self._woken = False
            try:
                timeline.run_until(end, self._is_woken)
            except self._verdicts as verdict:
                self.stop(verdict)
        else:
            # No more events run, but tasks that are being cancelled may still wait for a moment.
            timeline.now = end
        now = timeline.now / 1e6
        # A deadline may lie between two microseconds.
        self._seconds = max(self._seconds, now, deadline if timeline.now >= round(min(deadline, 1e12) * 1e6) else 0)
        return 0

    def _is_woken(self) -> bool:
        return self._woken


@contextmanager
def _repeatable_task_order(seed: int) -> Iterator[None]:
    """Make the order in which trio runs its tasks depend only on `seed`. The variable that does this (`SWITCH`) is meant for
    property tests and is not part of trio's public interface. `test_virtual_drill` fails if trio removes it."""
    before = getattr(scheduler, SWITCH)
    state = scheduler._r.getstate()
    setattr(scheduler, SWITCH, True)
    scheduler._r.seed(seed)
    try:
        yield
    finally:
        setattr(scheduler, SWITCH, before)
        scheduler._r.setstate(state)
