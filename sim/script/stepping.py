"""Lets blocking code drive a simulated world, call by call.

The shipped client is a trio program, and trio's loop cannot be left and entered again. So the loop has a thread of its own. That
thread and the caller take turns, and never run at the same time: between two calls, the loop and virtual time stand still.
"""

import contextlib
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, wait
from dataclasses import dataclass, field
from queue import SimpleQueue
from typing import Any, Final, cast

import trio

from node.admin.errors import FAILED, NOT_RUNNING, ClusterError
from node.io import fork
from sim.exception_groups import first
from sim.script.guards import EndlessLoop, LoopGuard
from sim.virtual.context import RunFailed
from sim.virtual.determinism.trio_clock import TaskOrder, TimelineClock

__tracebackhide__ = True  # for pytest: these frames only pass a call on

CANCEL_SECONDS: Final = 5.0
"""How long Ctrl-C waits in real time for the interrupted call to end. A state machine in an endless loop never lets it end."""
POLL_SECONDS: Final = 0.05
"""How often a waiting caller looks for an endless loop. It also handles Ctrl-C then, which does not always wake it."""


class InvariantViolated(ClusterError):
    """An oracle of the simulator has found a violation, or a node's code has raised an exception, is in an endless loop or sends
    a storm of messages. The simulation has stopped at that moment. `status`, `view`, `verify` and `draw` still work."""

    def __init__(self, verdict: BaseException) -> None:
        self.oracle: str = getattr(verdict, "oracle", "stopped")
        super().__init__(f"{self.oracle}: {verdict}", FAILED)


@dataclass(slots=True)
class _Call:
    function: Callable[[], Awaitable[Any]] | None
    """None ends the loop."""
    outcome: Future[Any] = field(default_factory=Future)
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    failure: Exception | None = None


class Stepper:
    """A trio loop on virtual time that runs only during `call`. Calls from several threads run one after the other."""

    def __init__(self, clock: TimelineClock, seed: int, guard: LoopGuard | None) -> None:
        self._clock = clock
        self._guard = guard
        clock.verdicts += (EndlessLoop,)
        self._order = TaskOrder(seed)
        self._process = fork.this_process()
        self._calls: SimpleQueue[_Call] = SimpleQueue()
        self._current: _Call
        self._token: trio.lowlevel.TrioToken | None = None
        """Lets the caller's thread reach into the loop. None unless the loop runs."""
        self.closed = False
        self._ended = False
        """Whether the loop takes no more calls. A violation ends it, too, before anybody has called `close`."""
        self._failure: BaseException | None = None
        self._thread = threading.Thread(target=self._work, name="ridethrough-virtual-time", daemon=True)
        self._thread.start()
        if guard is not None:
            guard.watch(cast(int, self._thread.ident))

    @property
    def usable(self) -> bool:
        """Whether the loop can take calls."""
        return not self._ended and self._process == fork.this_process()

    def call[T](self, function: Callable[[], Awaitable[T]]) -> T:
        """Run the world until `function` has returned, and return its result. Raises its error, or InvariantViolated."""
        return cast("T", self._hand_over(_Call(function)))

    def look[T](self, function: Callable[[], T]) -> T:
        """Call a function that reads the world, while that stands still. This also works after the loop has ended."""
        if threading.current_thread() is self._thread:
            return function()
        with self._order.imposed_on(self._thread.ident):
            return function()

    def close(self) -> None:
        """End the loop and its tasks."""
        self.closed = True
        if self.usable:
            self._hand_over(_Call(None))
            self._thread.join()

    # In the caller's thread

    def _hand_over(self, call: _Call) -> Any:
        if threading.current_thread() is self._thread:
            raise ClusterError("a blocking method of a VirtualCluster cannot be called from inside the simulation")
        with self._order.imposed_on(self._thread.ident):
            if not self.usable:
                raise self._why_unusable()
            try:
                self._calls.put(call)
                self._wait_for(call)
                return call.outcome.result()
            finally:
                if not call.outcome.done() and not self._ended:
                    self._interrupt(call)

    def _wait_for(self, call: _Call) -> None:
        try:
            while not wait([call.outcome], POLL_SECONDS).done:
                if self._guard is not None:
                    self._guard.look()
        except EndlessLoop as loop:  # the core catches every exception, so its thread is given up
            self._clock.verdict, self._ended = loop, True
            raise InvariantViolated(loop) from None

    def _interrupt(self, call: _Call) -> None:
        """Cancel a call whose caller has stopped waiting, as after Ctrl-C."""
        self._ended = True  # unless the loop turns out to react
        if self._token is not None:
            with contextlib.suppress(trio.RunFinishedError):
                self._token.run_sync_soon(call.scope.cancel)
        call_has_ended = bool(wait([call.outcome], CANCEL_SECONDS).done)
        if call_has_ended and self._token is not None:
            self._ended = False

    def _why_unusable(self) -> ClusterError:
        error: ClusterError
        if (verdict := self._clock.verdict) is not None:
            error = InvariantViolated(verdict)
            error.__cause__ = verdict.__cause__  # the exception of a node, with its traceback
        elif self._failure is not None:
            error = ClusterError(f"the simulation has failed: {self._failure!r}", FAILED)
            error.__cause__ = self._failure
        elif self._process != fork.this_process():
            error = ClusterError("this VirtualCluster belongs to the parent process; make another one in the child", NOT_RUNNING)
        else:
            error = ClusterError("this VirtualCluster is closed", NOT_RUNNING)
        return error

    # In the loop's thread

    def fail_call(self, error: Exception) -> None:
        """End the present call with this error. The simulation can go on afterwards."""
        call = self._current
        call.failure = call.failure or error
        call.scope.cancel()
        self._clock.wake()

    def _work(self) -> None:
        self._current = self._calls.get()
        try:
            self._clock.run_in_imposed_order(self._serve)
        except trio.TrioInternalError as error:  # raised by an event of the world, which runs inside trio's clock
            self._failure = error.__cause__ or error
        except BaseException as error:
            self._failure = first(error)
        self._ended, self._token = True, None
        if self._current.function is None:
            self._current.outcome.set_result(None)
        else:
            self._current.outcome.set_exception(self._why_unusable())

    async def _serve(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        while (call := self._current).function is not None:
            result = None
            try:
                with call.scope:
                    result = await call.function()
            except RunFailed:
                raise
            except Exception as error:
                call.failure = call.failure or error
            # What the call has set in motion, such as a write, is on its way before the script's next fault.
            await self._clock.all_tasks_waiting()
            if call.failure is None:
                call.outcome.set_result(result)
            else:
                call.outcome.set_exception(call.failure)
            self._current = self._calls.get()  # this blocks the whole loop, so that no virtual time passes between calls
