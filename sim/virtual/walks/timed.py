"""Takes the steps of a walk as the events of a timeline, so that a `World` can run its plan, and the debugger can stop it."""

from collections.abc import Callable

from consensus.core import NEVER
from sim.virtual.determinism.timeline import Timeline
from sim.virtual.records.result import RunResult
from sim.virtual.step import Step
from sim.virtual.walks.ending import steps_of
from sim.virtual.walks.run import result_of
from sim.virtual.walks.walk import Walk


class TimedWalk:
    """`after_step` is called whenever the cores may have changed."""

    def __init__(self, walk: Walk, timeline: Timeline, after_step: Callable[[], None]) -> None:
        self._walk = walk
        self._timeline = timeline
        self._after_step = after_step
        self._steps = filter(walk.is_possible, steps_of(walk))
        self._has_ended = False

    def begin(self) -> None:
        """Start the cores, and schedule the first step. This and each step may raise Broken, or any exception of a core."""
        self._walk.begin()
        self._after_step()
        self._schedule()

    def run(self) -> RunResult:
        """Take all steps, or those up to a failure."""
        try:
            self.begin()
            self._timeline.run_until(0 if self._has_ended else NEVER, lambda: self._has_ended)
        except Exception as error:
            return result_of(self._walk, error)
        return result_of(self._walk, None)

    def _schedule(self) -> None:
        step = next(self._steps, None)
        if step is None:
            self._has_ended = True
        else:
            self._timeline.at(self._walk.time_of(step), self._take, step)

    def _take(self, step: Step) -> None:
        try:
            self._walk.repeat(step)
        finally:
            self._after_step()
        self._schedule()
