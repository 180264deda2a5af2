"""Removes the steps of a failing walk that its failure does not need."""

from collections.abc import Callable, Iterator
from dataclasses import replace

from sim.explore.failure_kinds import signature
from sim.virtual.records.result import RunResult
from sim.virtual.step import ACTIONS, CALM, DELIVER, PROPOSE, Step
from sim.virtual.walks.run import follow, result_of
from sim.virtual.walks.walk import Walk

type Steps = tuple[Step, ...]


class WalkShrinker:
    """`best` is the shortest walk so far that fails in the same way as the first one."""

    def __init__(self, failure: RunResult) -> None:
        self.best = failure
        self.tried = 0
        self.work = 0
        """The number of steps in all attempts."""

    def shrink(self, is_spent: Callable[[], bool]) -> Iterator[RunResult]:
        """Yields each shorter walk, until no candidate fails any more, or `is_spent` returns True."""
        before = None
        while self.best is not before:
            before = self.best
            for steps in self._candidates():
                if is_spent():
                    return
                if steps != self._steps and self._try(steps):
                    yield self.best

    @property
    def _steps(self) -> Steps:
        return self.best.plan.walk or ()

    def _try(self, steps: Steps) -> bool:
        walk = Walk(replace(self.best.plan, walk=steps))
        error = follow(walk)
        self.tried += 1
        self.work += max(len(steps), len(walk.steps))
        if error is None:
            return False
        result = result_of(walk, error)
        if signature(result) != signature(self.best):
            return False
        self.best = result
        return True

    def _candidates(self) -> Iterator[Steps]:
        """Yields simpler variants of whichever walk is the best at that moment, the boldest first."""
        yield _causes_of_the_end(self._steps)
        for action in ACTIONS:
            yield tuple(step for step in self._steps if step.action != action)
        for node in self.best.plan.node_names:
            yield tuple(step for step in self._steps if step.node != node or step.action == CALM)
        yield tuple(replace(step, number=1) if step.action == PROPOSE else step for step in self._steps)
        size = len(self._steps)
        while size > 1:
            size = max(size // 3, 1)
            # From the end, because a step seldom is of no use before those that follow from it are gone.
            for start in reversed(range(0, len(self._steps), size)):
                yield self._steps[:start] + self._steps[start + size :]


def _causes_of_the_end(steps: Steps) -> Steps:
    """Returns the steps that have happened before the last one, in Lamport's sense."""
    needed_until = {step.node: step.at for step in steps[-1:]}
    causes = []
    for step in reversed(steps):
        if step.at <= needed_until.get(step.node, -1):
            causes.append(step)
            if step.action == DELIVER:
                needed_until[step.sender] = max(step.sent, needed_until.get(step.sender, -1))
    return tuple(reversed(causes))
