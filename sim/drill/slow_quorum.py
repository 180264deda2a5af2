"""What our protocols promise if a quorum is connected, but none is quick: writes may be late, but some are acknowledged.

How long a drill waits for that follows from the slowness of its faults. The unit is a *step*: a round trip and a sync.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from consensus.patience import LONGEST_US
from sim.check.catalogue import WHILE_SLOW
from sim.check.delay import Delay
from sim.check.history import Operation
from sim.check.reasons import because
from sim.check.run.availability import acknowledgements, gaps
from sim.check.verdict import Check, NotMade
from sim.scenario.tables import Scenario, ScenarioFault

RAFT_STEPS: Final = 5
BFT_STEPS: Final = 15
"""A write takes at most this many steps. It may have to open a session, and each of its syncs may wait for an earlier one."""
ADAPT_US: Final = 10_000_000
WRITES_TO_ADAPT: Final = 5
"""A pause may last for `ADAPT_US` and the time of this many writes. The time-outs must grow, and some elections may fail."""
LONGEST_STEP_US: Final = LONGEST_US // 4
"""A time-out covers several steps, so not even the longest is promised to cover slower ones."""


@dataclass(slots=True, frozen=True, kw_only=True)
class SlowTime:
    """A time in which the same faults slow down every quorum, or its links to the clients."""

    name: str
    begin_us: int
    end_us: int
    faults: Sequence[tuple[int, ScenarioFault]]
    """When each of these faults began, and its plan."""

    @property
    def step_us(self) -> int:
        """How long a step takes at most. The faults are added up, although they may hit different nodes."""
        return round(sum(_added_us(plan) for _, plan in self.faults))

    @property
    def limited_since_us(self) -> int | None:
        """Since when links or CPUs have had less capacity, which the load may exceed. None if the faults only add delay."""
        return min((at_us for at_us, plan in self.faults if _limits_capacity(plan)), default=None)


def only_slows(plan: ScenarioFault) -> bool:
    """Return whether a fault does nothing but slow down disks, links or CPUs."""
    return plan.entry.slows is not None and plan.entry.slows.is_bounded(plan)


def _limits_capacity(plan: ScenarioFault) -> bool:
    return plan.entry.slows is not None and plan.entry.slows.limits_capacity


def _added_us(plan: ScenarioFault) -> float:
    return 0 if plan.entry.slows is None else plan.entry.slows.added_us(plan)


def check_progress_while_slow(
    operations: Sequence[Operation], times: Sequence[SlowTime], scenario: Scenario
) -> Iterator[Check | NotMade]:
    """Yield the result of the check, unless no time was long enough to show that a cluster acknowledges nothing."""
    writes = [one for one in operations if one.op == "write"]
    steps = RAFT_STEPS if scenario.cluster.committee is None else BFT_STEPS
    deadline_s = (scenario.writes if scenario.workload.machine == "ranking" else scenario.workload).deadline_s
    delays, details, needed_deadlines_us = [], [], []
    for time in times:
        write_us = steps * time.step_us
        limit_us = ADAPT_US + WRITES_TO_ADAPT * write_us
        if time.step_us > LONGEST_STEP_US or time.end_us - time.begin_us <= limit_us:
            continue
        if write_us > deadline_s * 1e6:  # the clients would give up even on a cluster that does its best
            needed_deadlines_us.append(write_us)
            continue
        pauses = list(gaps(acknowledgements(writes), time.begin_us, time.end_us))
        if not _may_be_overloaded(writes, time):
            # A pause in which the clients have hardly written shows nothing.
            long = [(begin, end) for begin, end in pauses if end - begin > limit_us]
            delays += [Delay(begin, end, limit_us) for begin, end in long if _waited_us(writes, begin, end) > limit_us]
        longest_us = max(end - begin for begin, end in pauses)
        details.append(f"{time.name}: no write was acknowledged for {longest_us // 1000} ms, allowed {limit_us // 1000} ms")
    if details:
        yield Check.of_time(WHILE_SLOW, delays, "; ".join(details), len(details))
    elif needed_deadlines_us:
        yield NotMade(WHILE_SLOW, because("short_deadline", deadline_s=deadline_s, write_s=min(needed_deadlines_us) / 1e6))


def _may_be_overloaded(writes: Sequence[Operation], time: SlowTime) -> bool:
    """Return whether the cluster has shown that it works with less capacity. Behind a growing queue, all later writes may miss
    their deadline, and that is no failure."""
    since_us = time.limited_since_us
    return since_us is not None and any(
        one.outcome == "ok" and one.invoke >= since_us and (one.returned or 0) <= time.end_us for one in writes
    )


def _waited_us(writes: Sequence[Operation], begin_us: int, end_us: int) -> int:
    """Return how long all writes together have waited for their outcomes within this time."""
    return sum(max(0, min(one.returned or end_us, end_us) - max(one.invoke, begin_us)) for one in writes)
