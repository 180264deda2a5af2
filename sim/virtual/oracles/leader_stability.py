"""Oracle (a check that watches a simulated run) for leader stability: partitioned nodes must not depose a healthy Raft leader."""

from __future__ import annotations

from typing import Final

from consensus.core import Core, CoreView
from sim.virtual.base_world import BaseWorld
from sim.virtual.host import Host
from sim.virtual.oracles.oracle import Oracle
from sim.virtual.oracles.raft_quorums import can_commit, voters_of

SETTLED: Final = 1_000_000
"""Microseconds. An election counts as a violation only if the old leader has led for at least this long, and a partition was the
only fault in this time."""


class LeaderStability(Oracle):
    """No other node becomes leader while the only fault is one partition that does not change, and the leader and a majority can
    reach each other. A node that cannot reach the leader gets no votes (Raft thesis, 4.2.3 and 9.6). The majority must be in
    enough power domains, and no node may have a higher priority than the leader; otherwise the leader hands over."""

    name = "leader stability"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._leader: tuple[str, int, int, int] | None = None
        """The newest leader: (name, term, number of its process, virtual time in microseconds when it became leader)."""

    def changed(self, host: Host, view: CoreView) -> None:
        before = self._leader
        if view.role != "leader" or (before is not None and view.term <= before[1]):
            return
        now = self.world.timeline.now
        self._leader = (host.name, view.term, host.life, now)
        if before is None or now - before[3] < SETTLED or not self._only_a_partition(now):
            return
        name, term, life, since = before
        if any(other.settings.priority > self.world.hosts[name].settings.priority for other in self.world.hosts.values()):
            return
        reachable = [other for other in self.world.names if other == name or self._can_reach(name, other)]
        core = self.world.core(name)
        if self.world.hosts[name].life == life and core is not None and self._is_quorum(core, reachable):
            self.violated(
                f"{host.name} becomes leader of term {view.term}, although {name} has led term {term} for "
                f"{(now - since) / 1e6:.1f} s, it can reach a majority ({', '.join(reachable)}), and there is only a partition",
                host.name,
                name,
            )

    def _only_a_partition(self, now: int) -> bool:
        world = self.world
        if world.phase != "faults" or world.plan.weather.loss:
            return False
        near = [running.fault for running in world.running if running.fault.at <= now and running.fault.until >= now - SETTLED]
        return len(near) == 1 and near[0].kind == "partition" and not near[0].params.get("again") and near[0].until >= now

    def _is_quorum(self, core: Core, nodes: list[str]) -> bool:
        return can_commit(voters_of(core.observe().membership), nodes, self.world.plan)

    def _can_reach(self, one: str, other: str) -> bool:
        links = self.world.network.links
        return self.world.hosts[other].running and not links[one, other].cuts and not links[other, one].cuts
