"""Rounds in which nodes of a Raft cluster are slow, and nothing else is wrong (`Plan.sick_rounds`). Among other faults, nobody
could say from outside who should lead. Here that is clear, and `sim.virtual.oracles.raft_sickness` demands it.

Each round begins with a restart of all nodes, because a node that remembers earlier replacements may rightly delay the next one
for minutes.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from consensus.raft import Timing
from node.settings import Settings
from sim.faults.catalogue import plan_kinds
from sim.virtual.base_world import BaseWorld
from sim.virtual.faults.members import Operator
from sim.virtual.faults.sickness import LATE, SICKNESSES, SLOW_DISK, STEADY, Sickness
from sim.virtual.oracles.raft_quorums import Voters, can_work, voters_of
from sim.virtual.oracles.raft_sickness import SlowLeaders
from sim.virtual.phases.healing import Healing

JUDGED: Final = "sick rounds judged"
SKIPPED: Final = "sick rounds skipped"
"""Counters in `RunResult.notes`. A round is skipped if nothing can be demanded in it, mostly because the cluster cannot do
without the nodes that would be sick."""
DOWN_US: Final = 200_000
"""A restart takes this long, so that no pulse with the figures of the last round reaches a new process."""
WARM_UP_PULSES: Final = 10
"""The nodes measure their healthy links for this long. What is slow from the start counts as distance."""
UNSTEADY_REACTIONS: Final = 3
"""Narrow and lossy links also cause ordinary elections, which a sick node may win. So the rule gets this many times as long."""
BOUT_PULSES: Final = 7
BOUTS: Final = 8
"""A sickness that comes and goes lasts this many pulses, and must be noticed within this many bouts."""
LATENCY_MARGIN_US: Final = 20_000
"""After a replacement, writes may take twice as long as in the healthy cluster, or this much longer."""


class SickRounds:
    """Runs the rounds. Raises Violation or Stuck if the cluster fails in one. The method of a round returns False if it is
    skipped."""

    def __init__(self, world: BaseWorld) -> None:
        self._world = world
        self._healing = Healing(world)
        self._rng = world.streams.of("sick rounds")
        self._sickness = Sickness(world, self._rng)
        self._oracle = SlowLeaders(world)
        self._timing = Timing(**world.plan.timing)
        self._voters: Voters = voters_of(world.first_members)

    def run(self) -> None:
        """Run all rounds. Skips them if a node's state was ever wrong, because such a node may refuse to lead."""
        world = self._world
        if world.damage.harmed:
            world.notes[SKIPPED] += len(world.plan.sick_rounds)
            return
        rounds = {
            "leader": self._sick_leader,
            "domain": self._sick_domain,
            "everybody": self._everybody_is_slow,
            "full links": self._full_links,
            "distance": self._distant_leader,
            "battery": self._battery,
            "priority": self._priority,
            "every leader": self._every_leader_is_slow,
            "on and off": self._on_and_off,
            "restarts": self._restarts,
        }
        loads = [client.load for client in world.clients]
        settings = [host.settings for host in world.hosts.values()]
        self._prepare()

        for name in world.plan.sick_rounds:
            is_judged = rounds[name]()
            world.notes.update([JUDGED, f"{JUDGED}: {name}"] if is_judged else [SKIPPED])
            self._sickness.cure()
            self._healing.heal()

        for client, load in zip(world.clients, loads, strict=True):
            client.load = load
        for host, own in zip(world.hosts.values(), settings, strict=True):
            host.settings = own
        self._restart()

    def _prepare(self) -> None:
        """Repair everything, and let one client write all the time. A slow disk shows only while it is written to."""
        world, oracle = self._world, self._oracle
        self._healing.heal()
        self._healing.wait_for_lost_entries()
        # A pulse that an earlier fault has held back may still be under way, with a verdict from that time.
        for fault in world.plan.schedule:
            if fault.kind in plan_kinds("leaves late messages"):
                last_arrival = min(fault.until, world.plan.duration) + fault.params.get("high", 0)
                world.timeline.run(max(world.timeline.now, last_arrival))
        for host in world.hosts.values():
            # A snapshot needs several syncs in a row. On a slow disk, they take so long that even plain Raft changes its leader.
            host.settings = replace(host.settings, snapshot_bytes=Settings().snapshot_bytes)
        pause = (oracle.pulse_us, 2 * oracle.pulse_us)
        first, *others = world.clients
        for client in others:
            client.load = replace(client.load, beat=0, batch=1)  # a burst would block a narrow link for an election timeout
        first.load = replace(first.load, pause=pause, beat=0, batch=1, queries=0.0, wander=0.0, hang_ups=0.0, sleep=0.0)
        first.act_once()

        oracle.expect("everything is repaired", suspects=world.names)
        oracle.demand_reports([])
        view = world.hosts[oracle.demand_leader(world.names, world.plan.patience)].view
        assert view is not None
        self._voters = voters_of(view.membership)

    # ------------------------------------------------------------------------------------------------------- rounds

    def _sick_leader(self) -> bool:
        """A sick leader is replaced."""
        leader = self._begin()
        return self._replace(leader, [leader], SICKNESSES)

    def _sick_domain(self) -> bool:
        """If the leader's whole domain is sick, a node of another domain takes over."""
        leader, domains = self._begin(), self._world.plan.power_domains
        return self._replace(leader, [name for name in self._left() if domains[name] == domains[leader]], SICKNESSES)

    def _priority(self) -> bool:
        """The highest priority does not bring a replaced leader back, not even just after it has recovered."""
        oracle = self._oracle
        leader = self._begin(preferred=self._rng.choice(self._world.able_to_serve()))
        if not self._replace(leader, [leader], STEADY):
            return False

        self._sickness.cure()
        oracle.expect(f"{leader} has the highest priority, and has just recovered", suspects=[leader])
        oracle.demand_reports([])
        oracle.demand_rest(self._without([leader]) if self._timing.slow else [leader], oracle.reaction_us + self._timing.settle)
        return True

    def _battery(self) -> bool:
        """A sick follower changes nothing. But when it is the only node that is not on battery, it takes over, and stays."""
        world, oracle = self._world, self._oracle
        leader = self._begin()
        spare = [name for name in world.able_to_serve() if name != leader and self._can_spare([name])]
        if not spare:
            return False
        sick, kind = self._rng.choice(spare), self._rng.choice((LATE, SLOW_DISK))
        self._infect(kind, [sick])
        oracle.demand_reports([sick])
        oracle.demand_rest([leader], 0)

        for name in self._without([sick]):
            world.hosts[name].set_battery(True)
        oracle.expect(f"{sick}: {kind}; all others are on battery", suspects=[sick])
        oracle.demand_leader([sick], oracle.reaction_us)
        oracle.demand_rest([sick], oracle.reaction_us)
        return True

    def _on_and_off(self) -> bool:
        """A leader that is sick for a quarter of the time is reported, and replaced unless the rule is off."""
        leader, oracle, kind = self._begin(), self._oracle, self._rng.choice((LATE, SLOW_DISK))
        if not self._can_spare([leader]):
            return False
        oracle.expect(f"{leader}: {kind} for a quarter of the time", suspects=[leader])
        for _ in range(BOUTS):
            self._sickness.infect(kind, [leader])
            oracle.demand_rest(self._world.names, BOUT_PULSES * oracle.pulse_us)
            self._sickness.cure()
            oracle.demand_rest(self._world.names, 3 * BOUT_PULSES * oracle.pulse_us)
        oracle.demand_reports([leader])
        oracle.demand_leader(self._without([leader]) if self._timing.slow else [leader], 0)
        return True

    def _restarts(self) -> bool:
        """A node with late links is still reported when all nodes have been restarted, one after the other."""
        world, oracle, sick = self._world, self._oracle, self._begin()
        if not self._can_spare([sick]):
            return False
        self._infect(LATE, [sick])
        for name in self._left():
            world.hosts[name].kill()
            world.timeline.run(world.timeline.now + DOWN_US)
            world.hosts[name].boot()
            oracle.demand_rest(world.names, WARM_UP_PULSES * oracle.pulse_us)
        oracle.demand_rest(world.names, oracle.recovery_us)  # so that no verdict from before the restarts is left
        oracle.demand_reports([sick])
        return True

    def _everybody_is_slow(self) -> bool:
        """If all nodes are slow alike, nothing moves, and nobody is reported."""
        leader, kind = self._begin(), self._rng.choice(STEADY)
        self._sickness.infect(kind, self._left())
        self._oracle.expect(f"all nodes: {kind}", suspects=[])
        self._oracle.demand_rest([leader], self._oracle.reaction_us)
        return True

    def _full_links(self) -> bool:
        """The same holds if all links are equally narrow, although only those of the leader are full."""
        leader, oracle = self._begin(), self._oracle
        if not self._can_spare([leader]):
            return False
        bytes_per_s = self._sickness.measure_bytes_per_s(leader, oracle.reaction_us // 2)
        self._sickness.limit(self._left(), bytes_per_s)
        oracle.expect(f"each link carries {bytes_per_s} bytes a second", suspects=[])
        return oracle.demand_rest_while_heard(leader, oracle.reaction_us)

    def _distant_leader(self) -> bool:
        """A node that has always been far away is not slow. If an operator chooses it, it leads whatever the priorities."""
        able = self._world.able_to_serve()
        if len(able) < 2:
            return False
        distant, preferred = self._rng.sample(able, 2)
        self._sickness.infect(LATE, [distant])
        self._begin(preferred)

        self._oracle.expect(f"an operator chooses {distant}, which has always been far away", suspects=[])
        self._choose(distant)
        self._oracle.demand_rest([distant], self._oracle.reaction_us + self._timing.settle)
        return True

    def _every_leader_is_slow(self) -> bool:
        """If the sickness moves with the leadership, no replacement helps. The third leader stays twice as long as the second."""
        oracle, line = self._oracle, self._world.timeline
        if not self._timing.slow or not all(self._can_spare([name]) for name in self._world.able_to_serve()):
            return False
        leader, kind = self._begin(), self._rng.choice((LATE, SLOW_DISK))
        oracle.expect(f"whoever leads: {kind}", suspects=self._world.names)
        self._sickness.infect(kind, [leader])
        for _ in range(2):
            began = line.now
            leader = oracle.demand_leader(self._without([leader]), 2 * oracle.reaction_us)
            self._sickness.cure()
            self._sickness.infect(kind, [leader])
        oracle.demand_rest([leader], 2 * (line.now - began))
        return True

    # -------------------------------------------------------------------------------------------------------- steps

    def _replace(self, leader: str, sick: list[str], kinds: Sequence[str]) -> bool:
        """Make these nodes sick, and demand a healthy leader and quick writes. If the rule is off, demand only the reports."""
        oracle, healthy = self._oracle, self._without(sick)
        if not self._can_spare(sick):
            return False
        if not self._timing.slow:
            self._infect(self._rng.choice(STEADY), sick)
            oracle.demand_rest([leader], oracle.reaction_us)
            oracle.demand_reports(sick)
            return True

        kind, usual_us = self._rng.choice(kinds), oracle.demand_writes()
        self._infect(kind, sick)
        if kind in STEADY:
            oracle.demand_successor(leader, healthy)
            oracle.demand_reports(sick)
        else:
            oracle.demand_leader(healthy, UNSTEADY_REACTIONS * oracle.reaction_us)
        oracle.demand_rest(healthy, oracle.reaction_us // 4)  # meanwhile, the clients find the new leader
        oracle.demand_writes(max(2 * usual_us, usual_us + LATENCY_MARGIN_US))
        return True

    def _begin(self, preferred: str | None = None) -> str:
        """Restart all nodes, and return their leader. `preferred` gets a higher priority than all others."""
        world, oracle = self._world, self._oracle
        for host in world.hosts.values():
            host.settings = replace(host.settings, priority=2 if host.name == preferred else 1)
        self._restart()
        oracle.expect("all nodes have been restarted", suspects=[])
        oracle.demand_rest(world.names, WARM_UP_PULSES * oracle.pulse_us)
        return oracle.demand_leader([preferred] if preferred else world.names, world.plan.patience + self._timing.settle)

    def _restart(self) -> None:
        for host in self._world.hosts.values():
            host.kill()
        self._world.timeline.run(self._world.timeline.now + DOWN_US)
        self._healing.heal()

    def _choose(self, successor: str) -> None:
        """Ask for this leader until it leads, as the operator's command does."""
        world = self._world

        def ask() -> bool:
            leader = world.leader()
            if leader is not None and leader != successor:
                Operator(world.hosts[leader]).choose_leader(successor)
            return leader == successor

        self._oracle.demand(ask, f"{successor} does not lead", world.plan.patience)

    def _infect(self, kind: str, sick: list[str]) -> None:
        self._sickness.infect(kind, sick)
        self._oracle.expect(f"{', '.join(sick)}: {kind}", suspects=sick)

    def _can_spare(self, nodes: list[str]) -> bool:
        return can_work(self._voters, self._without(nodes), self._world.plan)

    def _without(self, nodes: list[str]) -> list[str]:
        return [name for name in self._left() if name not in nodes]

    def _left(self) -> list[str]:
        return [name for name, host in self._world.hosts.items() if not host.lost]
