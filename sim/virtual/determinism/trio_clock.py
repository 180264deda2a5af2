"""Runs trio programs on virtual time: whenever all tasks wait, the simulated world continues."""

import math
import threading
from collections.abc import Awaitable, Callable, Iterator, MutableSequence
from contextlib import contextmanager
from random import Random
from typing import Any, Final

import trio
from trio._core import _run as scheduler

from node.io import fork
from sim.exception_groups import first
from sim.virtual.determinism.timeline import Timeline

MAX_STEP_US: Final = 1_000_000
"""Maximum virtual microseconds until trio gets control again, so that it can check for signals."""
SWITCH: Final = "_ALLOW_DETERMINISTIC_SCHEDULING"
"""Name of an internal variable of trio. If it is true, the order of tasks depends only on the seed of trio's random numbers."""
_ONE_AT_A_TIME: Final = fork.ProcessLocks()
"""Simulations in several threads take turns, because `SWITCH` and trio's random numbers belong to the whole process."""


class TimelineClock(trio.abc.Clock):
    """A clock for trio. When no task can run, trio asks its clock how long to sleep until the next deadline. This clock then runs
    the simulation up to that deadline, or until an event calls `wake`, and answers 0."""

    def __init__(self, timeline: Timeline, verdicts: tuple[type[BaseException], ...]) -> None:
        """`verdicts`: the exceptions that end a run with a failure (`World.verdicts`)."""
        self.verdict: BaseException | None = None
        """The exception that ended the run early, if there was one."""
        self.stopped_at: int | None = None
        """The virtual time of `stop`. The timeline goes on afterwards, while the tasks end."""
        self.nursery: trio.Nursery
        """For background tasks. They are cancelled when the program ends. Set by `run`."""
        self._timeline = timeline
        self.verdicts = verdicts
        self._seconds = timeline.now / 1e6
        self._woken = False
        self._stopped = trio.Event()

    def wake(self) -> None:
        """Stop virtual time until trio has run its tasks. Every event of the timeline that sets a `trio.Event` must call this."""
        self._woken = True

    def stop(self, verdict: BaseException) -> None:
        """End the run early. `verdict`: the reason. If there are several, the first one counts."""
        if self.verdict is None:
            self.verdict, self.stopped_at = verdict, self._timeline.now
        self._stopped.set()

    def run(self, program: Callable[[], Awaitable[None]], seed: int) -> None:
        """Run a program until it returns or `stop` is called. The same seed gives the same order of tasks."""
        with TaskOrder(seed).imposed_on(threading.get_ident()):
            self.run_in_imposed_order(program)

    def run_in_imposed_order(self, program: Callable[[], Awaitable[None]]) -> None:
        """Like `run`, for a caller that uses a `TaskOrder` itself."""

        async def whole() -> None:
            async with trio.open_nursery() as nursery:
                self.nursery = nursery
                nursery.start_soon(self._stop, nursery.cancel_scope)
                await program()
                nursery.cancel_scope.cancel()

        try:
            trio.run(whole, clock=self)
        except* self.verdicts as found:  # raised by a check of the run in one of the program's tasks
            self.stop(first(found))

    async def all_tasks_waiting(self) -> None:
        """Return when the other tasks have done what they can do now. No virtual time passes."""
        waiting = trio.Event()

        def note(_: None) -> None:
            waiting.set()
            self.wake()

        self._timeline.after(0, note)
        await waiting.wait()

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
            except self.verdicts as verdict:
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


class TaskOrder(Random):
    """Takes the place of trio's random numbers, so that the order of the tasks in one thread depends only on a seed. trio has one
    generator for the whole process, and loops in other threads, such as those of blocking clients, draw from it too."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self._seeded = Random(seed)
        self._thread: int | None = None

    def shuffle(self, x: MutableSequence[Any]) -> None:
        if threading.get_ident() == self._thread:
            self._seeded.shuffle(x)
        else:
            super().shuffle(x)

    @contextmanager
    def imposed_on(self, thread: int | None) -> Iterator[None]:
        """Decide the order for this thread inside the `with` block. The variable that allows it (`SWITCH`) is meant for property
        tests and is not part of trio's public interface. `test_virtual_drill` fails if trio removes it."""
        with _ONE_AT_A_TIME.own():
            switch, generator = getattr(scheduler, SWITCH), scheduler._r
            self._thread = thread
            setattr(scheduler, SWITCH, True)
            scheduler._r = self
            try:
                yield
            finally:
                setattr(scheduler, SWITCH, switch)
                scheduler._r = generator
