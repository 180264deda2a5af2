"""The oracle for Raft's rule against slow leaders. It knows which nodes `sim.virtual.phases.sick_rounds` has made sick, and sees
what an operator sees: who leads, what each node's status says, and how long writes take. It uses neither the rule's state nor its
constants.

Each `demand` method lets the cluster run, and raises Violation if it does not behave as demanded.
"""

from collections.abc import Callable, Sequence
from statistics import median_low
from typing import Final, NoReturn

from consensus.core import CoreView
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import Violation

REACTION_PULSES: Final = 35
"""The rule notices a steady sickness within this many pulses. On a real node, that is about five seconds."""
RECOVERY_PULSES: Final = 100
"""It notices the end of a sickness within this many. That takes longer, because the sickness may only pause."""
ELECTION_US: Final = 500_000
"""The time for the election that follows, which does not depend on the pulses."""
FULL_RATE_PEERS: Final = 8
"""With more peers, a node sends its pulses less often."""
WRITES: Final = 15
"""The latency is the median of this many writes."""


class SlowLeaders:
    """In rounds in which slowness is the only fault, a sick leader is soon replaced by a healthy node, no other leader is, and no
    healthy node is reported as slow."""

    name = "slow leaders"

    def __init__(self, world: BaseWorld) -> None:
        self._world = world
        self.pulse_us = world.plan.timing["pulse"] * max(len(world.names) - 1, FULL_RATE_PEERS) // FULL_RATE_PEERS
        self.reaction_us = REACTION_PULSES * self.pulse_us + ELECTION_US
        self.recovery_us = RECOVERY_PULSES * self.pulse_us + ELECTION_US
        self._suspects: Sequence[str] = world.names
        self._situation = ""

    def expect(self, situation: str, suspects: Sequence[str]) -> None:
        """Note that the faults have changed. `situation` describes them. From now on, only `suspects` may be reported as slow."""
        self._situation, self._suspects = situation, suspects
        self._world.enter_phase("quorum", situation)

    def demand(self, done: Callable[[], bool], otherwise: str, limit_us: int) -> None:
        """`done` must become true in time."""
        if not self._watch(done, limit_us):
            self._violated(f"{otherwise} after {limit_us / 1e6:g} s")

    def demand_leader(self, among: Sequence[str], limit_us: int) -> str:
        """One of these nodes must become the leader in time. Returns it."""
        self.demand(lambda: self._world.leader() in among, f"the leader is not {' or '.join(among)}", limit_us)
        return self._world.leader() or ""

    def demand_successor(self, leader: str, among: Sequence[str]) -> None:
        """The leader must be replaced in time, and by one of these nodes at the first attempt."""
        successor = self.demand_leader([name for name in self._world.names if name != leader], self.reaction_us)
        if successor not in among:
            self._violated(f"{successor} replaces {leader}, although {' or '.join(among)} could", successor)

    def demand_rest(self, among: Sequence[str], duration_us: int) -> None:
        """No other node than these may lead during this time."""
        world = self._world
        if self._watch(lambda: world.leader() not in (None, *among), duration_us):
            self._violated(f"{world.leader()} has taken the leadership, which should stay with {' or '.join(among)}")

    def demand_rest_while_heard(self, leader: str, duration_us: int) -> bool:
        """Like `demand_rest`, but returns False if a node's election timeout passes. The leader may then change in plain Raft,
        too. A planned change cannot pass for that, because it skips the pre-votes."""
        world, timed_out = self._world, False

        def changed(host: Host, view: CoreView) -> None:
            nonlocal timed_out
            if view.role == "precandidate":
                timed_out, self._suspects = True, world.names

        world.observers.changed.append(changed)
        self._watch(lambda: timed_out or world.leader() not in (None, leader), duration_us)
        world.observers.changed.remove(changed)
        if not timed_out:
            self.demand_rest([leader], 0)
        return not timed_out

    def demand_reports(self, nodes: Sequence[str]) -> None:
        """Exactly these nodes must soon be reported as slow."""
        otherwise = f"{', '.join(nodes)}: not reported as slow" if nodes else "a node is still reported as slow"
        limit_us = self.reaction_us if nodes else self.recovery_us
        self.demand(lambda: self._reported() == sorted(nodes), otherwise, limit_us)

    def demand_writes(self, median_us: int | None = None) -> int:
        """New writes must be acknowledged, and at most with this median latency. Returns their median latency."""
        history = self._world.history
        first = len(history)

        def latencies() -> list[int]:
            writes = [write for write in history[first:] if write.op == "write" and write.outcome == "ok"]
            return [write.returned - write.invoke for write in writes if write.returned is not None]

        self.demand(lambda: len(latencies()) >= WRITES, "too few writes are acknowledged", self._world.plan.patience)
        median = median_low(latencies())
        if median_us is not None and median > median_us:
            self._violated(f"writes still take {median} us, and should take at most {median_us} us")
        return median

    def _watch(self, done: Callable[[], bool], limit_us: int) -> bool:
        """Run until `done()` is true. Returns False if the time is up before that."""
        line = self._world.timeline
        end = line.now + limit_us
        while not done():
            if line.now >= end:
                return False
            line.run(line.now + 2 * self.pulse_us)
            for name in self._reported():
                if name not in self._suspects:
                    self._violated(f"{name} is reported as slow, although it is no slower than the others", name)
        return True

    def _reported(self) -> list[str]:
        found: set[str] = set()
        for host in self._world.hosts.values():
            if host.replica is not None:
                found.update(host.replica.status(host.clock.read(self._world.timeline.now))["slow"])
        return sorted(found)

    def _violated(self, text: str, *nodes: str) -> NoReturn:
        raise Violation(self.name, f"{text} ({self._situation})", nodes)
