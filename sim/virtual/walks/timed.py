"""Takes the steps of a walk as the events of a timeline, so that a `World` can run its plan, and the debugger can stop it."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from consensus.core import NEVER
from sim.virtual.determinism.timeline import Timeline
from sim.virtual.records.result import RunResult
from sim.virtual.walks.run import result_of
from sim.virtual.walks.walk import Walk


class TimedWalk:
    """`after_step` is called whenever the cores may have changed."""

    def __init__(self, walk: Walk, timeline: Timeline, after_step: Callable[[], None]) -> None:
        self._walk = walk
        self._timeline = timeline
        self._after_step = after_step
        self._steps = deque(walk.plan.walk or ())

    def begin(self) -> None:
        """Start the cores, and schedule the first step. This and each step may raise Broken, or any exception of a core."""
        self._walk.begin()
        self._after_step()
        self._schedule()

    def run(self) -> RunResult:
        """Take all steps, or those up to a failure."""
        try:
            self.begin()
            self._timeline.run_until(NEVER if self._steps else 0, lambda: not self._steps)
        except Exception as error:
            return result_of(self._walk, error)
        return result_of(self._walk, None)

    def _schedule(self) -> None:
        while self._steps and not self._walk.is_possible(self._steps[0]):
            self._steps.popleft()
        if self._steps:
            self._timeline.at(self._walk.time_of(self._steps[0]), self._take)

    def _take(self, _: None) -> None:
        try:
            self._walk.repeat(self._steps.popleft())
        finally:
            self._after_step()
        self._schedule()
