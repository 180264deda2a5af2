"""The oracle for a cluster that is slow as a whole. It sees what users and operators see: when operations are answered, how far
each node has applied the log, how often leaders fail, and the present time-out. Its bounds follow from the plan's slowness and
load, and use no constant of the protocols.

A *stretch* is the time from one change of the world to the next: the slowness or an outage begins or ends.
"""

from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from sim.check.history import Operation
from sim.faults.fault import Fault
from sim.faults.slowdown import SLOWDOWN, Slowness
from sim.virtual.base_world import BaseWorld
from sim.virtual.determinism.timeline import MILLION
from sim.virtual.oracles.oracle import Oracle
from sim.virtual.plan import Plan

SLOW_WORLDS: Final = "slow worlds"
STRETCHES_JUDGED: Final = "slow stretches judged"
OPERATIONS_JUDGED: Final = "slow operations judged"
SHRINKING_JUDGED: Final = "time-outs judged after a slowdown"
"""Counters in `RunResult.notes`."""

STEPS: Final = {"raft": (4, 2), "bft": (10, 8)}
"""Protocol -> how many messages and how many syncs a write waits for, one after the other. With Raft, these are the ways to the
leader, to its followers and back, and the followers' sync, which may have to wait for the one before. The BFT log spreads a batch
and then needs up to four rounds, in each of which the leader and the voters sync."""
QUICK_STEP_US: Final = 5_000
"""No message and no sync of a quick cluster takes longer."""
CONFIGURED_WAITS_US: Final = 4_000_000
"""Even a quick cluster may need this long after an outage: a client's waits to dial, to connect again and for an answer take up
to a second each, and an election or a few rounds take another."""
ADAPTING_COMMITS: Final = 10
"""A cluster may take as long as this many commits to adapt."""
ANSWER_COMMITS: Final = 3
"""After that, an operation may take this many times as long as a commit needs."""
JUDGED_COMMITS: Final = 4
JUDGED_PAUSES: Final = 5
"""A stretch is long enough to be judged if that many commits, and that many writes of a client, fit into it after adapting."""
FULLEST: Final = 0.25
"""Nothing is demanded if the load needs more than this share of a link."""
MINUTE_US: Final = 60 * MILLION
SHRINKING_US: Final = 10 * MILLION
"""The manual promises that the time-outs are as configured again this long after a slowness has ended."""
TRIAL_US: Final = 10 * MILLION
"""The members of the BFT log may need this long to notice that narrow links have recovered."""


class Bounds:
    """What a cluster needs in a slow world, in microseconds."""

    def __init__(self, plan: Plan, slowness: Slowness) -> None:
        load = plan.load
        copies = plan.nodes - 1 if slowness.uplink else 1
        transfer_us = copies * load.steady_bytes * MILLION // slowness.bytes_per_s if slowness.bytes_per_s else 0
        messages, syncs = STEPS[plan.protocol]
        # An input may wait for a whole turn, also the news of a sync. Only two of the messages carry the command.
        self.commit_us = messages * slowness.delay + syncs * slowness.sync + 2 * transfer_us
        self.commit_us += (messages + syncs) * (slowness.turn + QUICK_STEP_US)
        self.answer_us = ANSWER_COMMITS * self.commit_us
        self.judged_us = max(JUDGED_COMMITS * self.commit_us, JUDGED_PAUSES * load.pause[1])
        self.shrinking_us = SHRINKING_US + (TRIAL_US if plan.protocol == "bft" and slowness.bytes_per_s else 0)
        self.fullness = plan.clients * transfer_us * 2 / sum(load.pause)
        """The share of a link that the load needs."""

    def adapting_us(self, outage_us: int) -> int:
        """How long after a change the cluster may be worse than steady. `outage_us`: for how long it has collected a backlog."""
        waiting_us = CONFIGURED_WAITS_US + ADAPTING_COMMITS * self.commit_us
        # The backlog gets what the load leaves of the links, and may have to be sent twice.
        return waiting_us + int(2 * (outage_us + waiting_us) * self.fullness / (1 - self.fullness))

    def stretch_us(self, outage_us: int) -> int:
        """The length of the shortest stretch that is judged."""
        return self.adapting_us(outage_us) + self.judged_us + self.answer_us


@dataclass(slots=True)
class _Stretch:
    adapted_at: int
    failed_before: int = 0
    """How many leaders had failed at `adapted_at`."""


class SlowProgress(Oracle):
    """A cluster whose disks, links or CPUs are all slow adapts to that, also after an outage. It then has no backlog, answers
    every operation in the time that its slowness explains, and has at most one election or failed round a minute. Its clients
    do not keep repeating their writes. When the slowness has ended, its time-outs become as short as configured.

    Judges only the built-in protocols with the timing of real nodes, under a steady load (`Load.steady_bytes`), and if the plan
    has one `slowdown` and otherwise only outages."""

    name = "slow progress"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        plan = world.plan
        slowdown = _sole_slowdown(plan)
        if slowdown is None:
            return
        world.count(SLOW_WORLDS)
        self._slowness = slowdown.params
        self._bounds = bounds = Bounds(plan, Slowness(**slowdown.params))
        if bounds.fullness > FULLEST:
            return
        slow_until = min(slowdown.until, plan.duration)
        changes = {time for fault in plan.schedule for time in (fault.at, fault.until) if slowdown.at < time < slow_until}
        for begin, end in pairwise([slowdown.at, *sorted(changes), slow_until]):
            outages = [fault for fault in plan.schedule if fault is not slowdown and fault.at < begin]
            outage_us = max([begin - fault.at for fault in outages if fault.until == begin], default=0)
            if end - begin >= bounds.stretch_us(outage_us):
                stretch = _Stretch(begin + bounds.adapting_us(outage_us))
                world.timeline.at(stretch.adapted_at, self._begin_to_judge, stretch)
                world.timeline.at(end - 1, self._judge, stretch)
        if self._needs_no_election(slowdown):
            first_change = min(changes, default=slow_until)
            world.timeline.at(slowdown.at, self._forbid_elections, first_change)
        quick_since = max(fault.until for fault in plan.schedule)
        if quick_since + bounds.shrinking_us <= plan.duration:
            world.timeline.at(quick_since + bounds.shrinking_us, self._check_shrinking)

    def _needs_no_election(self, slowdown: Fault) -> bool:
        """Whether the leader must survive even the beginning of the slowness. Signs of life wait neither for disks nor for long
        messages. Late links and slow CPUs delay them, though, and the first long sync may look like a stalled disk."""
        plan, slowness = self.world.plan, Slowness(**slowdown.params)
        has_had_outage = any(fault.at <= slowdown.at for fault in plan.schedule if fault is not slowdown)
        if plan.protocol != "raft" or slowness.delay or slowness.turn or has_had_outage:
            return False
        return slowness.sync < plan.timing.get("stall", 0)

    def _forbid_elections(self, until: int) -> None:
        if self.world.leader() is not None:
            self.world.timeline.at(max(until - 1, self.world.timeline.now), self._check_same_leader, self._failed_leaders())

    def _check_same_leader(self, failed_before: int) -> None:
        if self._failed_leaders() > failed_before:
            self._fail("a leader was deposed, although nothing has delayed the signs of life")

    def _begin_to_judge(self, stretch: _Stretch) -> None:
        stretch.failed_before = self._failed_leaders()

    def _judge(self, stretch: _Stretch) -> None:
        world = self.world
        if sum(world.power.powered(name) for name in world.names) < world.quorum:
            return
        due_before = world.timeline.now - self._bounds.answer_us
        # Reads have a deadline, so they may fail while the cluster adapts. Writes wait, and are the backlog.
        due = [one for one in world.history if one.op == "write" or one.invoke >= stretch.adapted_at]
        due = [one for one in due if one.invoke <= due_before]
        self._check_failed_leaders(stretch)
        for operation in due:
            self._check_answer(operation, stretch.adapted_at)
        answered = [one for one in due if one.returned is not None and one.returned <= due_before]
        self._check_lag(max([one.index or 0 for one in answered], default=0))
        new = [one for one in due if one.invoke >= stretch.adapted_at]
        if self._failed_leaders() == stretch.failed_before:
            self._check_repetitions([one for one in new if one.op == "write"])
        world.notes[STRETCHES_JUDGED] += 1
        world.notes[OPERATIONS_JUDGED] += len(new)

    def _check_failed_leaders(self, stretch: _Stretch) -> None:
        failed, judged_us = self._failed_leaders() - stretch.failed_before, self.world.timeline.now - stretch.adapted_at
        if failed > 1 + judged_us // MINUTE_US:
            what = "failed rounds" if self.world.protocol.byzantine else "elections"
            self._fail(f"{failed} {what} in {judged_us / 1e6:.1f} s, after the cluster had time to adapt")

    def _check_answer(self, operation: Operation, adapted_at: int) -> None:
        limit = max(operation.invoke, adapted_at) + self._bounds.answer_us
        if operation.outcome == "ok" and operation.returned is not None and operation.returned <= limit:
            return
        what = f"a {operation.op} of {operation.invoke / 1e6:.3f} s"
        if operation.invoke < adapted_at:
            what = f"the backlog has not drained: {what}"
        if operation.outcome == "ok" and operation.returned is not None:
            outcome = f"was answered at {operation.returned / 1e6:.3f} s"
        else:
            outcome = f"has failed: {operation.error}" if operation.error else "is not answered"
        self._fail(f"{what} was due at {limit / 1e6:.3f} s, and {outcome}")

    def _check_lag(self, index: int) -> None:
        for host in self.world.hosts.values():
            if self.world.power.powered(host.name) and host.name not in self.world.witnesses and host.applied < index:
                self._fail(f"the backlog has not drained: {host.name} has applied {host.applied} of {index} entries", host.name)

    def _check_repetitions(self, writes: list[Operation]) -> None:
        """No connection loses anything, so copies only add to the load. An election explains them, though."""
        repeated = sum(write.attempts > 1 for write in writes)
        if 2 * repeated > len(writes):
            self._fail(f"{repeated} of {len(writes)} writes were sent more than once, although no leader has failed")

    def _check_shrinking(self, _: None) -> None:
        timing = self.world.plan.timing
        configured = timing.get("election") or timing.get("round")
        for host in self.world.hosts.values():
            if host.replica is None or configured is None:
                continue
            timeout = host.replica.core.observe().timeout
            if timeout > configured:
                since = f"{self._bounds.shrinking_us / 1e6:g} s after the slowness has ended"
                self._fail(f"{host.name} still has a time-out of {timeout} us instead of {configured} us, {since}", host.name)
            self.world.count(SHRINKING_JUDGED)

    def _failed_leaders(self) -> int:
        """Returns a number that grows by one with each election or failed round, as long as no node restarts."""
        views = [host.replica.core.observe() for host in self.world.hosts.values() if host.replica is not None]
        if self.world.protocol.byzantine:
            return max([view.facts["view_changes"] for view in views], default=0)
        return max([view.term for view in views], default=0)

    def _fail(self, text: str, *nodes: str) -> None:
        slowness = ", ".join([f"{name} {value}" for name, value in self._slowness.items()])
        self.violated(f"{text} (slowdown: {slowness}; a commit needs about {self._bounds.commit_us / 1e6:.2f} s)", *nodes)


def _sole_slowdown(plan: Plan) -> Fault | None:
    """Returns the plan's slowdown, or None if progress is not promised in this plan."""
    measures_itself = plan.timing.get("pulse") or plan.timing.get("probe")
    if plan.protocol not in STEPS or not measures_itself or not plan.load.steady_bytes:
        return None
    if any(fault.until <= fault.at for fault in plan.schedule):
        return None  # such a fault has no planned end, so the stretches are unknown
    others = [fault for fault in plan.schedule if fault.kind != "outage"]
    return others[0] if [fault.kind for fault in others] == [SLOWDOWN] else None
