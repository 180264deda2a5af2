"""Carries out the power cuts of a scenario in a running world."""

import contextlib
import math
import random
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import trio

from sim.check.records import CutRecord
from sim.drill.failovers import Disturbance
from sim.drill.live import Live
from sim.drill.timetable import Timetable
from sim.drill.view import NodeView
from sim.drill.world import Batteries, DrillWorld, NetworkOutages, require
from sim.faults.effects import CutEffects
from sim.scenario import targets
from sim.scenario.scenario import ALL, PowerCut
from sim.scenario.targets import NoTarget

FIND_LEADER_S: Final = 0.02
"""Longest search for the current leader before a cut that does not wait for recovery (`PowerCut.after_recovery`)."""
LEADER_ATTEMPTS: Final = 200
"""Maximum number of attempts to find a leader whose domain has no Byzantine node."""


def honest_nodes(world: DrillWorld, live: Live) -> list[str]:
    """Return the nodes whose recovery a cut or fault may wait for."""
    return [node.id for node in world.nodes if not node.lies and not live.is_gone(node.id)]


class Outages:
    """Cuts and restores the power of domains as the scenario plans it. `records` contains what happened."""

    def __init__(
        self, world: DrillWorld, view: NodeView, live: Live, rng: random.Random, timetable: Timetable | None = None
    ) -> None:
        self.records: list[CutRecord] = []
        self._world = world
        self._domains = {node.id: node.domain for node in world.nodes}
        self._view = view
        self._live = live
        self._rng = rng
        self._timetable = timetable or Timetable()
        self._cut_domains: list[str] = []
        """Domains that were cut so far."""
        self._one_outage = trio.Lock()

    async def run(self, plan: PowerCut) -> None:
        """Execute one cut, `plan.at_s` seconds from now, or later if the nodes must first recover from another one. Raises
        ClusterError if the world cannot carry it out, and NoTarget if no domain fits its description."""
        with self._timetable.carrying_out(plan):
            await self._timetable.wait_until(plan.at_s - plan.battery_s)
            await self._carry_out(plan)

    async def _carry_out(self, plan: PowerCut) -> None:
        if plan.battery_s:
            if plan.domain == "leader":
                # A leader on battery hands over the leadership. So choose the domain before, and cut the same one later.
                plan = replace(plan, domain=(await self._choose(plan))[0])
            self._live.note(self._world.now(), f"on battery: {plan.domain}")
            await self._battery(plan, on=True)
        try:
            if plan.battery_s:
                await trio.sleep(plan.battery_s)
                await self._timetable.wait_for_earlier(plan.at_s)
            await self._cut_when_recovered(plan)
        except trio.Cancelled:
            with trio.CancelScope(shield=True):  # the nodes may go on running after the drill
                await self._battery(plan, on=False)
            raise

    async def _cut_when_recovered(self, plan: PowerCut) -> None:
        if plan.after_recovery:
            # One outage at a time: on a slow machine, two cuts may have become due while a domain was recovering.
            async with self._one_outage:
                with self._timetable.delaying(plan.at_s) if self._view.recovers_slowly else contextlib.nullcontext():
                    await self._view.wait_for_recovery(honest_nodes(self._world, self._live))
                await self._cut_and_restore(plan)
        else:
            await self._cut_and_restore(plan)

    @property
    def end_times(self) -> list[int]:
        """Times at which power was restored (us)."""
        return [cut["restored_at_us"] for cut in self.records if "restored_at_us" in cut]

    async def _battery(self, plan: PowerCut, on: bool) -> None:
        if plan.battery_s:
            await require(self._world, Batteries).battery(plan.domain, on)

    async def _cut_and_restore(self, plan: PowerCut) -> None:
        """With `plan.network`, only the network loses its power. The nodes keep running, on battery if the scenario says so."""
        domain, leader = await self._choose(plan)
        leading = None if leader is None else self._domains[leader]
        domains = list(dict.fromkeys(self._domains.values())) if domain == ALL else [domain]
        # Without the shield, the run could be cancelled after the cut and before the `try` below. The power would then never be
        # restored.
        with trio.CancelScope(shield=True), self._live.holding_notes():
            record = await self._cut(plan, domain, domains, leading)
            label = f"cut {len(self.records)}"
        try:
            if domain == ALL:
                leader = None  # nobody is left to take over, and nobody expects it
            cut = Disturbance(plan=plan, label=label, at_us=record["at_us"], leader=leader, down=record["nodes"])
            await self._timetable.hold(cut)
        finally:
            # Restore the power even if the drill is cancelled.
            with trio.CancelScope(shield=True), self._live.holding_notes():
                await self._restore(plan, domains, record)

    async def _cut(self, plan: PowerCut, domain: str, domains: Sequence[str], leading: str | None) -> CutRecord:
        """Cut the power, and return the cut's record. `domain` may be `ALL`; `domains` are the names that it stands for."""
        live, world = self._live, self._world
        nodes = {name: [node for node, at in self._domains.items() if at == name] for name in domains}
        self._cut_domains += domains
        for name in domains:
            live.dark[name] = ", ".join(nodes[name])
        seed = self._rng.getrandbits(32)
        if plan.network:
            network = require(world, NetworkOutages)
            cut = CutEffects(min([await network.silence(name) for name in domains]))
        else:
            cut = await world.cut(domain, plan.trap, seed)
            await self._battery(replace(plan, domain=domain), on=False)
        record: CutRecord = {
            "domain": domain,
            "at_us": cut.at_us,
            "battery_us": int(plan.battery_s * 1e6),
            "leader_domain": leading in domains,
            "between_write_and_fsync": cut.between_write_and_fsync,
            "unsynced_bytes_dropped": cut.unsynced_bytes_dropped,
            "torn": cut.torn,
            "nodes": [*nodes[name] for name in domains],
        }
        self.records.append(record)
        live.cuts += 1
        if plan.network:
            live.note(cut.at_us, f"the network of {', '.join(domains)} has no power")
        else:
            leader = " (the leader)" if leading in domains else ""
            trapped = ", between a write and its fsync" if cut.between_write_and_fsync else ""
            count = "the page cache's" if cut.unsynced_bytes_dropped is None else cut.unsynced_bytes_dropped
            live.note(cut.at_us, f"cut {domain}{leader}: {count} unsynced bytes dropped{trapped}")
        return record

    async def _restore(self, plan: PowerCut, domains: Sequence[str], record: CutRecord) -> None:
        live, world = self._live, self._world
        restore = require(world, NetworkOutages).unsilence if plan.network else world.restore
        for name in domains:
            record["restored_at_us"] = await restore(name)
            live.dark.pop(name, None)
        if plan.network:
            await self._battery(plan, on=False)
            live.note(record["restored_at_us"], f"the network of {', '.join(domains)} is back")
        else:
            live.note(record["restored_at_us"], f"restored {record['domain']}")

    async def _choose(self, plan: PowerCut) -> tuple[str, str | None]:
        """Return two things: the domain to cut, or `ALL`; and the leader, or None if none was found."""
        spared = {node.domain: None for node in self._world.nodes if node.lies}
        for _ in range(LEADER_ATTEMPTS):
            leader = None
            # A cut that does not wait for recovery must not wait for a leader either: there may be none while other domains
            # are down.
            with trio.move_on_after(math.inf if plan.after_recovery else FIND_LEADER_S):
                leader = await (self._view.find_leader() if plan.domain == "leader" else self._view.leader_for_record())
            leading = self._domains[leader] if leader is not None else None
            # The leader's domain is not cut if it has a Byzantine node. With BFT, the leader changes with every block, so look
            # again.
            if plan.domain != "leader" or leading not in spared:
                break
            await trio.sleep(0.01)
        else:
            raise NoTarget("all recent leaders were in domains with a Byzantine node, and these domains are not cut")
        if plan.domain == ALL:
            return ALL, leader
        names = list(dict.fromkeys(self._domains.values()))
        domain = targets.domain_to_cut(plan, names, leading, self._live.dark, self._cut_domains, spared)
        return domain, leader
