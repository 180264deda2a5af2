"""Decides when the cuts and faults of a drill begin and end."""

import contextlib
from collections.abc import Iterable, Iterator
from typing import Final

import trio

from sim.drill.failovers import POLL_S, Disturbance, Failovers
from sim.scenario.scenario import PowerCut, ScenarioFault

ROUNDING_S: Final = 1e-6


class Timetable:
    """Keeps to the times of a scenario, counted from now, unless a cut or fault waits for a failover or a recovery.

    Whatever was planned after the end of that one then waits too, and keeps its distance. So nothing overlaps by accident."""

    def __init__(self, plans: Iterable[PowerCut | ScenarioFault] = (), failovers: Failovers | None = None) -> None:
        """Without `failovers`, nothing is prolonged."""
        self._failovers = failovers
        self._open_ends_s = [plan.end_s for plan in plans if plan.wait_for_failover_s]
        """The planned ends of those that may be prolonged, and are not over yet."""
        self._prolonged_ends_s: set[float] = set()
        self._begin = trio.current_time() if failovers is not None else 0.0
        self._delay_s = 0.0
        """How much later than planned everything begins."""

    @contextlib.contextmanager
    def carrying_out(self, plan: PowerCut | ScenarioFault) -> Iterator[None]:
        """The block contains a cut or fault, from the wait for its turn to its end."""
        try:
            yield
        finally:
            if plan.wait_for_failover_s and plan.end_s in self._open_ends_s:
                self._open_ends_s.remove(plan.end_s)
                if plan.end_s in self._prolonged_ends_s:
                    self._postpone(plan.end_s)  # only now, because to heal a fault takes time too

    @contextlib.contextmanager
    def holding_back(self, plan: ScenarioFault) -> Iterator[None]:
        """Let whatever was planned after the end of this fault wait until the block has ended."""
        self._open_ends_s.append(plan.end_s)
        try:
            yield
        finally:
            self._open_ends_s.remove(plan.end_s)
            if self._failovers is not None:
                self._postpone(plan.end_s)

    @contextlib.contextmanager
    def delaying(self, at_s: float) -> Iterator[None]:
        """Let whatever was planned after this time wait until the block has ended."""
        self._open_ends_s.append(at_s + 2 * ROUNDING_S)
        try:
            yield
        finally:
            self._open_ends_s.remove(at_s + 2 * ROUNDING_S)
            if self._failovers is not None:
                self._postpone(at_s)

    async def wait_until(self, at_s: float) -> None:
        """Wait for a time of the scenario. Call it when the load begins."""
        await trio.sleep(at_s)
        waited_s = 0.0
        while self._is_blocked(at_s) or waited_s < self._delay_s:
            await self.wait_for_earlier(at_s)
            waited_s = self._delay_s
            await trio.sleep_until(self._begin + at_s + waited_s)

    async def wait_for_earlier(self, at_s: float) -> None:
        """Wait while a cut or fault that should be over at this time of the scenario may still go on."""
        while self._is_blocked(at_s):
            await trio.sleep(POLL_S)
            self._postpone(at_s)

    def _is_blocked(self, at_s: float) -> bool:
        if self._failovers is None:
            return False
        return self._failovers.operator_is_busy or any(end_s <= at_s + ROUNDING_S for end_s in self._open_ends_s)

    def _postpone(self, at_s: float) -> None:
        """Make the present moment this time of the scenario."""
        self._delay_s = max(self._delay_s, trio.current_time() - self._begin - at_s)

    async def hold(self, disturbance: Disturbance) -> None:
        """Wait until a cut or fault that has just begun is to end."""
        if self._failovers is None:
            await trio.sleep(disturbance.planned_s)
        elif await self._failovers.hold(disturbance):
            self._prolonged_ends_s.add(disturbance.plan.end_s)
