"""Carries out the faults of a scenario in a running world: on links, on processes and disks, and by additional clients."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial
from typing import Any, Final

import trio

from consensus.raft.membership import read_texts
from node.admin.errors import ClusterError
from node.io.client.client import Client
from node.io.client.types import ClientError, NodeUnavailable
from node.io.config.plugins import ProtocolDescription
from sim.drill.live import Live
from sim.drill.outages import leader_of
from sim.drill.poison import Poisoner
from sim.drill.systems.observer import Observer
from sim.drill.world import Attacks, DiskDamage, HangingDisks, SlowDisks, SlowLinks, Upgrades, World, require
from sim.faults.shapes import Pair, reach
from sim.report.svg import duration
from sim.scenario import targets
from sim.scenario.scenario import BY_CLIENTS, MEMBERS, ON_LINKS, POISON, ScenarioError, ScenarioFault
from sim.scenario.targets import stopped_by_partition
from sim.workload.hostile import idle_ways

THROTTLE_S: Final = 0.04
"""A throttled process is stopped for a part of each period of this length. The period is much shorter than an election
timeout."""
LEAVE_S: Final = 2.0
"""How long the process of a removed node may take to end."""

_Operation = Callable[[str], Awaitable[int]]
"""An operation of a world on a node."""


class Faults:
    """Starts and ends faults as the scenario plans them. `records` contains what happened.

    Each fault has its own random number generator. It depends on the fault's place in the scenario, not on what the others draw.
    """

    def __init__(
        self,
        *,
        world: World,
        client: Client | Observer,
        live: Live,
        seed: int,
        quorum: Callable[[ScenarioFault], bool] | None = None,
        protocol: ProtocolDescription | None = None,
        poisoner: Poisoner | None = None,
    ) -> None:
        """`client`: is asked for the leader. `live`: the progress display, which shows the active faults. `quorum(plan)` returns
        whether a fault leaves a quorum, whatever targets are chosen. If `quorum` is None, a majority counts as a quorum.
        `protocol`: the plugin protocol, if the nodes run one. It tells which faults stop it. `poisoner`: None if the load
        does not train a ranking model."""
        self.records: list[dict[str, Any]] = []
        self._world = world
        self._domains = {node.id: node.domain for node in world.nodes}
        self._client = client
        self._live = live
        self._seed = seed
        self._quorum = quorum
        self._protocol = protocol
        self._poisoner = poisoner
        self.removed: set[str] = set()
        """Nodes that an operator has removed, or is removing. Their processes end."""
        self._busy = 0.0
        """Share of a CPU core that the last hostile client used. A fault of kind `busy` uses the same, for comparison."""

    @property
    def _own_client(self) -> Client:
        if isinstance(self._client, Observer):
            raise ScenarioError("this fault needs nodes that run Ridethrough")
        return self._client

    @property
    def end_times(self) -> list[int]:
        """Times at which faults ended (us)."""
        return [record["until_us"] for record in self.records if record["until_us"] is not None]

    async def run(self, number: int, plan: ScenarioFault) -> None:
        """Execute fault `number` of the scenario (`plan`), beginning `plan.at_s` seconds from now. Raises ClusterError if the
        world cannot carry it out, and Undrawable if no node or link fits its description."""
        await trio.sleep(plan.at_s)
        leader = await leader_of(self._client)
        rng = targets.stream(self._seed, number)
        record = targets.new_record(number, plan, leader, self._quorum(plan) if self._quorum else None)
        label = record["label"]
        message = f"{plan.kind} {plan.what}"
        self._live.faults[label] = message
        self.records.append(record)
        try:
            if plan.kind in ON_LINKS:
                await self._on_links(plan, record, rng)
            elif plan.kind in BY_CLIENTS:
                await self._by_clients(plan, record)
            elif plan.kind == POISON:
                if self._poisoner is None:
                    raise ScenarioError("poison needs the ranking model")
                await self._poisoner.run(plan, record, rng)
            elif plan.kind == MEMBERS:
                await self._change_members(plan, record)
            else:
                await self._on_node(plan, record, rng)
        finally:
            self._live.faults.pop(label, None)
        self._note(f"healed {message}: {self._describe_counts(record)}")

    def _note(self, text: str) -> None:
        """A fault is noted before it begins, so that it stands before the alarms that it causes."""
        self._live.note(self._world.now(), text)

    async def collect(self) -> None:
        """Read again how much data each fault on links has dropped and delayed. Connections that a fault broke may lose further
        bytes after its end."""
        for record in self.records:
            if record["kind"] in ON_LINKS:
                await self._count_effects(record)

    def _describe_counts(self, record: dict[str, Any]) -> str:
        counts = []
        for name, count in record["counts"].items():
            amount = duration(count) if name.endswith("_us") else f"{count:,}"
            counts.append(f"{name.removesuffix('_us').replace('_', ' ')} {amount}")
        return ", ".join(counts) or "no data was dropped or delayed"

    async def _count_effects(self, record: dict[str, Any]) -> None:
        """Copy the counted effects of a fault on links to its record, and set the field `bit`: whether the fault had an
        effect."""
        found = await self._world.effects(record["label"])
        record["counts"], record["by_direction"] = found.counts, found.by_direction
        lost = ("dropped_bytes", "dropped_packets", "dropped_messages") if record["kind"] == "partition" else ()
        wanted = lost or ("delayed_bytes", "delayed_messages", "dropped_packets")
        # A connection opened during a one-way partition is dead in both directions. Count only the requested direction.
        record["bit"] = any(
            row.get(name)
            for row in record["by_direction"]
            if f"{row['sender']}>{row['receiver']}" in record["pairs"]
            for name in wanted
        )

    def _may_stop(self, record: dict[str, Any], reason: str) -> None:
        """Note why the protocol makes no progress during a fault. Does nothing if `reason` is empty."""
        if reason:
            record["progress"], record["stops"] = False, reason

    def _leaves_majority(self, lost: str = "", cut: Collection[Pair] = ()) -> bool:
        """Return whether a node can communicate with a majority of the members, if the node `lost` does not run and the directed
        pairs in `cut` cannot communicate."""
        left = [name for name in self._domains if name != lost and not self._live.is_gone(name)]
        return 2 * reach(left, cut) > len(self._domains) - len(self._live.outside)

    # Faults on links

    async def _on_links(self, plan: ScenarioFault, record: dict[str, Any], rng: random.Random) -> None:
        pairs = targets.directions(plan, self._domains, record["leader"], rng)
        record["pairs"] = [f"{a}>{b}" for a, b in pairs]
        record["progress"] = record["progress"] and self._leaves_majority(cut=pairs if plan.kind == "partition" else ())
        if self._protocol is not None and plan.kind == "partition":
            self._may_stop(record, stopped_by_partition(self._protocol, list(self._domains), pairs))
        label = record["label"]
        self._note(f"{plan.kind} {plan.what}: {_list_pairs(record['pairs'])}")
        # Without the shield, the run could be cancelled after the fault begins and before the `try` below. The fault would then
        # never end.
        with trio.CancelScope(shield=True):
            record["at_us"] = await self._begin_on_links(plan, label, pairs)
        try:
            await trio.sleep(plan.for_s)
        finally:
            with trio.CancelScope(shield=True):
                record["until_us"] = await self._world.heal(label)
        await self._count_effects(record)

    async def _begin_on_links(self, plan: ScenarioFault, label: str, pairs: Sequence[Pair]) -> int:
        if plan.kind == "partition":
            return await self._world.partition(label, pairs)
        links = require(self._world, SlowLinks)
        if plan.kind == "delay":
            return await links.delay(label, pairs, int(plan.delay_ms * 1000), int(plan.jitter_ms * 1000), self._seed)
        return await links.rate(label, pairs, max(1, int(plan.kbytes_per_s * 1000)))

    # Faults by clients

    async def _by_clients(self, plan: ScenarioFault, record: dict[str, Any]) -> None:
        world, attacks = self._world, require(self._world, Attacks)
        before, memory = await self._term(), attacks.memory()
        self._note(f"{plan.kind} {plan.what}")
        record["at_us"] = world.now()
        with trio.CancelScope(shield=True):
            if plan.kind == "hostile":
                await attacks.attack(self._seed)
            else:
                await attacks.burn(self._busy)
        try:
            await trio.sleep(plan.for_s)
        finally:
            with trio.CancelScope(shield=True):
                done = await attacks.end_attack()
                record["until_us"] = world.now()
        record["elections"] = await self._term() - before
        record["counts"] = done.counts
        record["cpu_s"] = done.cpu_s
        record["bit"] = plan.kind == "busy" or not idle_ways(done.counts)
        if plan.kind == "hostile":
            self._busy = done.cpu_s / plan.for_s
            record["memory"] = {
                node: {"more": use.peak - memory[node].now, "budget": use.budget}
                for node, use in attacks.memory().items()
                if node in memory  # a node without power at the start has nothing to compare with
            }

    async def _term(self) -> int:
        """Return the highest term that any node knows."""
        terms = [0]
        for node in self._own_client.connected:
            with contextlib.suppress(NodeUnavailable):
                terms.append((await self._own_client.status(node, timeout_s=0.5))["term"])
        return max(terms)

    # Changes of the members

    async def _change_members(self, plan: ScenarioFault, record: dict[str, Any]) -> None:
        """Change the members of the cluster. Gives up after `plan.for_s`. If the change is committed earlier, waits for the rest
        of this time."""
        world, names = self._world, plan.members
        self._note(f"the members change to {', '.join(names)}")
        for name in names:
            if name in self.removed:
                await self._start_again(name)
                self.removed.discard(name)
        record["at_us"] = world.now()
        with trio.move_on_after(plan.for_s) as scope:
            await change_members(self._own_client, names, self.removed)
            record["bit"], self._live.outside = True, set(self._domains) - set(names)
            record["counts"] = {"members": len(names), "change_us": world.now() - record["at_us"]}
            await trio.sleep_until(scope.deadline)  # so that the checks see whether writes continue after the change
        record["until_us"] = world.now()

    async def _start_again(self, name: str) -> None:
        """Start a node that was removed. Its process may still be ending. If its domain lost power meanwhile, it runs already, or
        starts when the power returns."""
        with trio.move_on_after(LEAVE_S):
            while True:
                with contextlib.suppress(ClusterError):
                    await self._world.start(name)
                    return
                await trio.sleep(0.1)

    # Faults on processes

    async def _on_node(self, plan: ScenarioFault, record: dict[str, Any], rng: random.Random) -> None:
        running = [name for name, at in self._domains.items() if not self._live.is_gone(name) and at not in self._live.dark]
        record["node"] = node = targets.victim(plan, running, record["leader"], rng)
        record["progress"] = record["progress"] and self._leaves_majority(lost=node)
        if self._protocol is not None and plan.kind != "throttle":
            self._may_stop(record, self._protocol.stopped_without(list(self._domains), [node]))
        if plan.kind == "throttle":
            await self._throttle(node, plan, record)
            return
        begin, end, count = self._operations(plan)
        cuts = self._live.cuts
        self._note(f"{plan.kind} {node}")
        with trio.CancelScope(shield=True):
            began = self._world.now()
            begun = await self._unless_cut(cuts, begin, node)
            if begun is None:
                record["at_us"] = record["until_us"] = began
                return
            record["at_us"] = began if plan.kind == "upgrade" else begun
            if plan.kind in ("damage", "erase"):
                self._live.damaged[node] = plan.kind
                disks = require(self._world, DiskDamage)
                await (disks.damage(node, self._seed) if plan.kind == "damage" else disks.erase(node))
        try:
            await trio.sleep(plan.for_s)
        finally:
            with trio.CancelScope(shield=True):
                ended = await self._unless_cut(cuts, end, node) if end else None
                record["until_us"] = self._world.now() if ended is None else ended
        record["bit"] = True
        record["counts"] = {count: record["until_us"] - record["at_us"]}

    def _operations(self, plan: ScenarioFault) -> tuple[_Operation, _Operation | None, str]:
        """Return the operation that begins a fault on a node, the one that ends it, and the name under which its duration is
        counted. A disk is damaged or erased after its node was killed."""
        world, kind = self._world, plan.kind
        if kind == "hang" and plan.delay_ms:
            slow = require(world, SlowDisks)
            return partial(slow.slow, delay_us=int(plan.delay_ms * 1000)), slow.unhang, "slow_us"
        if kind == "pause":
            return world.pause, world.resume, "paused_us"
        if kind == "hang":
            disks = require(world, HangingDisks)
            return disks.hang, disks.unhang, "hung_us"
        if kind == "upgrade":
            return require(world, Upgrades).upgrade, None, "started_us"
        return world.kill, None if kind == "erase" else world.start, "killed_us"

    async def _unless_cut(self, cuts: int, operation: _Operation, node: str) -> int | None:
        """Execute an operation on a node. Returns None if it fails and the power was cut: a node without power has no process,
        and when the power is back, it has a new one, without the fault. `cuts`: number of cuts before the fault."""
        try:
            return await operation(node)
        except ClusterError:
            if self._live.cuts == cuts and self._domains[node] not in self._live.dark:
                raise
            return None

    async def _throttle(self, node: str, plan: ScenarioFault, record: dict[str, Any]) -> None:
        """Stop a process periodically, so that it gets only part of its CPU time."""
        world = self._world
        began = record["at_us"] = world.now()
        self._note(f"throttle {node}: {plan.share:.0%} of its CPU time is taken away")
        taken, cuts = 0, self._live.cuts
        try:
            while world.now() < began + plan.for_s * 1e6:
                with trio.CancelScope(shield=True):
                    begun = await self._unless_cut(cuts, partial(world.pause, quiet=True), node)
                    await trio.sleep(plan.share * THROTTLE_S)
                    ended = await self._unless_cut(cuts, partial(world.resume, quiet=True), node) if begun is not None else None
                if begun is not None and ended is not None:
                    taken += ended - begun
                await trio.sleep((1 - plan.share) * THROTTLE_S)
        finally:
            record["until_us"] = world.now()
        record["bit"] = taken > 0
        record["counts"] = {"paused_us": taken}


async def change_members(client: Client, names: Sequence[str], removed: set[str]) -> None:
    """Make these nodes the only members, and wait until the change is committed. Repeats the request until it is accepted.
    Adds the removed members to `removed` before the request, because their processes may end before it is answered."""
    while True:
        await trio.sleep(0.01)
        with contextlib.suppress(ClientError):
            status = await client.status(client.leader or "")
            if status["role"] != "leader" or not status["members_settled"]:
                continue
            present = set(read_texts(status["members"]).names)
            if present == set(names):
                return
            removed |= present - set(names)
            await client.change_members(names, status["members"])


def _list_pairs(pairs: Sequence[str], most: int = 8) -> str:
    more = f" and {len(pairs) - most} more" if len(pairs) > most else ""
    return ", ".join(pairs[:most]) + more
