"""A simulated run that stops between two events, where its state can be examined.

`World.run` cannot be left in the middle: several of its functions wait for virtual time to pass. So the run has a thread of its
own. Of this thread and the debugger's, only one runs at a time.
"""

import ctypes
import threading
from collections.abc import Callable
from typing import Any

from sim.explore.request import Request, create_world, harness_failed
from sim.explore.time_limit import HANGS
from sim.virtual.determinism.timeline import Action, Timeline
from sim.virtual.plan import Plan
from sim.virtual.records.result import CRASH, RunResult
from sim.virtual.records.trace import Moment, Trace


class Abandoned(BaseException):
    """Ends the thread of a run that nobody needs any more. Not a subclass of Exception, so that no `except Exception` in the run
    catches it."""


class SteppedTimeline(Timeline):
    """A timeline that calls `between` before and after each action, and lists the actions that are still to come."""

    __slots__ = ("_added", "_between", "pending")

    def __init__(self, between: Callable[[], None]) -> None:
        super().__init__()
        self._between = between
        self._added = 0
        self.pending: dict[int, tuple[int, Action, Any]] = {}
        """Number of an action that is still to come -> (its time, action, argument)."""

    def at(self, when: int, action: Action, argument: Any = None) -> None:
        self._added += 1
        self.pending[self._added] = when, action, argument
        super().at(when, self._perform, self._added)

    def _perform(self, number: int) -> None:
        self._between()  # something may have happened outside of any action, such as the start of all nodes
        _, action, argument = self.pending.pop(number)
        action(argument)
        self._between()


class PausedRun:
    """The run of a plan. It is stopped before its first event until `advance` is called.

    An *event* is something that the trace shows, such as a message that arrives, together with its immediate effects. Events are
    numbered from 1. The same plan always has the same events."""

    def __init__(self, request: Request, plan: Plan) -> None:
        """Raises PluginError or FaultError if the plan cannot be run."""
        self.trace = Trace()
        self.timeline = SteppedTimeline(self._between_events)
        self.world = create_world(request, plan, self.trace, self.timeline)
        self.sent: dict[int, dict[str, Any]] = {}
        """Number of a message -> the data that the trace recorded when it was sent."""
        self.result: RunResult | None = None
        """The result, once the run has ended."""
        self._ends = [0]
        """Length of the trace before the first event, and after each event."""
        self._must_stop: Callable[[], bool] = lambda: True
        self._abandoned = False
        self.interrupted = False
        """Whether the user has pressed Ctrl-C since the last call of `advance`."""
        self._working, self._stopped = threading.Event(), threading.Event()
        self._thread = threading.Thread(target=self._work, name="simulated run", daemon=True)
        self._thread.start()

    @property
    def position(self) -> int:
        """Number of the latest event; 0 before the first."""
        return len(self._ends) - 1

    def moments(self, event: int) -> list[Moment]:
        """Returns what the trace shows of an event. Event 0 is the beginning, which shows nothing."""
        return self.trace.moments[self._ends[event - 1] : self._ends[event]] if event else []

    def advance(self, must_stop: Callable[[], bool]) -> None:
        """Continue until `must_stop()` is true after an event, or until the run ends. Raises KeyboardInterrupt after Ctrl-C, when
        the current event has ended. A second Ctrl-C ends the run in the middle of an event, which may never end otherwise."""
        if self.result is not None:
            return
        self._must_stop, self.interrupted = must_stop, False
        try:
            self._resume()
            self._wait_for_stop()
        except KeyboardInterrupt:
            self.interrupted = True
            try:
                self._wait_for_stop()
            except KeyboardInterrupt:
                thread = ctypes.c_ulong(self._thread.ident or 0)
                ctypes.pythonapi.PyThreadState_SetAsyncExc(thread, ctypes.py_object(Abandoned))
                self._thread.join()
            raise

    def close(self) -> None:
        """End the thread of the run."""
        self._abandoned = True
        if self._thread.is_alive():
            self._resume()
            self._thread.join()

    def _wait_for_stop(self) -> None:
        # Python handles signals between two calls. If one arrives just before a wait without a time limit, it is not handled
        # until the wait ends.
        while not self._stopped.wait(0.1):
            pass

    def _resume(self) -> None:
        self._stopped.clear()
        self._working.set()

    # ------------------------------------------------------------------------------------- in the thread of the run

    def _work(self) -> None:
        try:
            self._wait()
            try:
                result = self.world.run()
            except Exception as error:
                result = harness_failed(self.world.plan, error, self.world)
            self._take_event()
            self.result = result
        except Abandoned:
            self.result = RunResult(self.world.plan, CRASH, HANGS, "interrupted in the middle of an event", at=self.timeline.now)
        finally:
            self._stopped.set()

    def _between_events(self) -> None:
        if (self._take_event() and self._must_stop()) or self.interrupted:
            self._working.clear()
            self._stopped.set()
            self._wait()

    def _wait(self) -> None:
        self._working.wait()
        if self._abandoned:
            raise Abandoned

    def _take_event(self) -> bool:
        """Count another event if the trace shows something new. Returns whether it does."""
        moments, traced = self.trace.moments, self._ends[-1]
        if len(moments) == traced:
            return False
        self.sent |= {moment.data["id"]: moment.data for moment in moments[traced:] if moment.kind == "send"}
        self._ends.append(len(moments))
        return True
