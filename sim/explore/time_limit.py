"""A limit on the time that a run may take."""

import contextlib
import signal
import threading
from collections.abc import Callable, Iterator
from typing import Any, Final

HANGS: Final = "hangs"
"""Used in place of a check's name (`RunResult.oracle`) if a run was abandoned."""
AGAIN_S: Final = 1.0
"""Seconds between two alarm signals. Each raises an exception, but a single one can be lost: in a callback of the garbage
collector or in `__del__`, the interpreter prints exceptions and goes on. The interval is long enough to handle one exception
before the next."""
WAITING: Final = 10
"""The limit on real time, as a multiple of the limit on CPU time. It is higher because a run on a busy machine also waits for the
CPU. A run that waits for something that never happens uses no CPU time at all, so only the limit on real time ends it."""


class Hung(BaseException):
    """A run has taken too long. Not an Exception, so that code in the run does not catch it by accident. Its text is
    the limit."""

    cause = ""
    """A sentence about the likely cause, if one is known."""


@contextlib.contextmanager
def limited(seconds: float, has_advanced: Callable[[], bool] = lambda: False) -> Iterator[None]:
    """Raise Hung in the block after this many seconds of CPU time, or after `WAITING` times as many of real time. Has no
    effect outside the main thread. If `has_advanced` returns True when the time is over, the block gets as much again."""
    if threading.current_thread() is not threading.main_thread() or not hasattr(signal, "setitimer"):
        yield
        return

    def ring(number: int, _frame: Any) -> None:
        if has_advanced():
            start()
            return
        limit, kind = (seconds, "CPU") if number == signal.SIGPROF else (seconds * WAITING, "real")
        raise Hung(f"{limit:.1f} s of {kind} time")

    timers = ((signal.SIGPROF, signal.ITIMER_PROF, seconds), (signal.SIGALRM, signal.ITIMER_REAL, seconds * WAITING))
    before = {number: signal.signal(number, ring) for number, _, _ in timers}

    def start() -> None:
        for _, timer, limit in timers:
            signal.setitimer(timer, limit, AGAIN_S)

    def stop() -> None:
        for _, timer, _ in timers:
            signal.setitimer(timer, 0)

    try:
        start()
        yield
    finally:
        try:
            stop()
        finally:  # an alarm may interrupt the line above
            stop()
            for number, handler in before.items():
                signal.signal(number, handler)
