"""Watches during a drill (a run with planned power cuts and faults) whether enough requests are answered in time, and ends the
drill if not. The tables [steady] and [stop] of the scenario, the file that describes the drill, say how many are enough."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

import trio

from sim.check.history import Operation
from sim.scenario.scenario import Scenario, Served

CHECK_S: Final = 0.1
"""Interval of the checks."""
MIN_ANSWERS: Final = 5
"""If fewer requests than this ended within a time window, the threshold counts as missed."""


class Guard:
    """Ends a drill if too few requests are answered in time. [steady] is checked once, just before the first cut or fault. [stop]
    is checked all the time after that, or from the start if there is no [steady]."""

    def __init__(self, scenario: Scenario, now: Callable[[], int], end: Callable[[], None]) -> None:
        """`now` returns the time in microseconds. `end` is called when the drill must end."""
        self.unsteady = ""
        """Why the drill ended before its first fault; empty if it did not."""
        self.stopped = ""
        """Why [stop] ended the drill; empty if it did not."""
        self._steady, self._stop = scenario.steady, scenario.stop
        self._patience_us = scenario.patience_us
        begins = [cut.at_s - cut.battery_s for cut in scenario.cuts] + [fault.at_s for fault in scenario.faults]
        self._first_s = min(begins, default=0.0)
        self._longest_us = int(max(self._steady.seconds, self._stop.seconds) * 1e6)
        self._now = now
        self._end = end
        self._seen: deque[tuple[int, bool]] = deque()
        """(time, whether it was answered in time) of the latest queries."""
        self._first_us: int | None = None
        """When the first query ended."""

    def add(self, operation: Operation) -> None:
        """Take a finished operation into account. Only queries count."""
        if operation.op != "query" or operation.returned is None:
            return
        if self._first_us is None:
            self._first_us = operation.returned
        took = operation.returned - operation.invoke
        self._seen.append((operation.returned, operation.outcome == "ok" and took <= self._patience_us))
        while self._seen[0][0] < operation.returned - self._longest_us:
            self._seen.popleft()

    async def run(self) -> None:
        """Watch from the start of the load. Returns when the drill must end, or when there is nothing more to check."""
        if self._steady.in_time and self._first_s:
            await trio.sleep(max(0.0, self._first_s - CHECK_S))
            self.unsteady = self._shortfall(self._steady)
            if self.unsteady:
                self._end()
                return
        while self._stop.in_time:
            await trio.sleep(CHECK_S)
            # Wait for one full time window. Otherwise the first few answers would decide. A load may begin with writes only.
            if self._first_us is not None and self._now() - self._first_us > self._stop.seconds * 1e6:
                self.stopped = self._shortfall(self._stop)
                if self.stopped:
                    self._end()
                    return

    def _shortfall(self, wanted: Served) -> str:
        """Return why the last `wanted.seconds` do not meet the threshold, or an empty string."""
        since = self._now() - wanted.seconds * 1e6
        answers = [in_time for at, in_time in self._seen if at >= since]
        if len(answers) < MIN_ANSWERS:
            return f"only {len(answers)} requests ended within {wanted.seconds:g} s"
        share = sum(answers) / len(answers)
        if share >= wanted.in_time:
            return ""
        return f"{share:.1%} of requests were answered in time in {wanted.seconds:g} s, {wanted.in_time:.1%} are required"
