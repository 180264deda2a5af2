"""Carries out the faults of a scenario in a running world: on links, on processes and disks, and by additional clients."""

import contextlib
import random
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from consensus.raft.membership import read_texts
from node.admin.errors import ClusterError
from node.io.client.client import Client
from node.io.client.types import ClientError, NodeUnavailable
from node.io.config.plugins import ProtocolDescription
from node.replica.status import is_rejoining
from node.wording import duration
from sim.check.records import REJOIN, TOOK_EFFECT, FaultRecord, OpenFaultRecord, close_fault, nodes_of
from sim.drill.failovers import Disturbance
from sim.drill.live import Live
from sim.drill.outages import honest_nodes
from sim.drill.poison import Poisoner
from sim.drill.timetable import Timetable
from sim.drill.view import NodeView
from sim.drill.world import Attacks, DiskDamage, DrillWorld, FileDamage, Upgrades, require
from sim.faults.catalogue import IN_SCENARIOS, cuts_links
from sim.faults.fault_keys import TRUNCATE
from sim.faults.node_faults import NoProcess
from sim.faults.shapes import Pair
from sim.scenario import targets
from sim.scenario.tables import MEMBERS, POISON, ScenarioError, ScenarioFault
from sim.scenario.targets import NoTarget, stopped_by_partition
from sim.workload.hostile import idle_ways

LEAVE_S: Final = 2.0
"""How long the process of a removed node may take to end."""
REJOIN_S: Final = 30.0
"""How long a drill waits for a BFT member to rejoin."""
SUCCESSOR_S: Final = 5.0
"""How long a fault that aims at the leader waits for a new one, if another fault has taken the old one."""
FIND_LEADER_S: Final = 0.05
DAMAGE_RETRIES: Final = 5
GROW_S: Final = 0.3
"""How often, and for how long, a BFT member is started again if its journal is too short to be damaged."""

type NodeOperation = Callable[[str], Awaitable[int]]
"""Acts on a node, and returns the time at which that took effect. Raises ClusterError."""


@dataclass(slots=True, frozen=True)
class ActiveFault:
    """A fault that is due."""

    plan: ScenarioFault
    record: OpenFaultRecord
    rng: random.Random
    """Chooses its targets."""


class Faults:
    """Starts and ends faults as the scenario plans them. `records` contains what happened.

    Each fault has its own random number generator. It depends on the fault's place in the scenario, not on what the others draw.
    """

    def __init__(
        self,
        *,
        world: DrillWorld,
        view: NodeView,
        live: Live,
        seed: int,
        protocol: ProtocolDescription | None = None,
        poisoner: Poisoner | None = None,
        timetable: Timetable | None = None,
        rejoins: bool = False,
    ) -> None:
        """`view`: is asked for the leader. `live`: the progress display, which shows the active faults.
        `protocol`: the plugin protocol, if the nodes run one. It tells which faults stop it. `poisoner`: None if the load
        does not train a ranking model. `timetable`: the one that the power cuts follow too. `rejoins`: whether a node whose
        disk is damaged or erased rejoins under its own name (BFT)."""
        self._rejoins = rejoins
        self.records: list[OpenFaultRecord] = []
        self._world = world
        self._domains = {node.id: node.domain for node in world.nodes}
        self._view = view
        self._live = live
        self._seed = seed
        self._protocol = protocol
        self._poisoner = poisoner
        self._timetable = timetable or Timetable()
        self._on_nodes: dict[str, ActiveFault] = {}
        """The active faults of processes and disks, by label."""
        self.removed: set[str] = set()
        """Nodes that an operator has removed, or is removing. Their processes end."""
        self._busy = 0.0
        """Share of a CPU core that the last hostile client used. A fault of kind `busy` uses the same, for comparison."""
        self.handlers: dict[str, Callable[[ActiveFault], Awaitable[object]]] = {
            **{name: self._hold_links for name, kind in IN_SCENARIOS.items() if kind.hits_links},
            **{name: self._hold_running_node for name, kind in IN_SCENARIOS.items() if kind.hits_running_node},
            # These kinds have a course of their own.
            "kill": self._kill,
            "throttle": self._throttle,
            "upgrade": self._upgrade,
            "damage": self._damage,
            "erase": self._erase,
            "hostile": self._hostile,
            "busy": self._keep_busy,
            MEMBERS: self._change_members,
            POISON: self._poison,
        }
        """Kind of fault -> what begins it, waits, ends it and fills in its record."""

    @property
    def end_times(self) -> list[int]:
        """Times at which faults ended (us)."""
        return [record["until_us"] for record in self.records if record["until_us"] is not None]

    def final_records(self) -> list[FaultRecord]:
        """Return the records for run.json. If the run was stopped, active faults end now, and those not begun are left out."""
        closed = (close_fault(record, self._world.now()) for record in self.records)
        return sorted(filter(None, closed), key=lambda record: record["number"])

    async def run(self, number: int, plan: ScenarioFault) -> None:
        """Execute fault `number` of the scenario (`plan`), beginning `plan.at_s` seconds from now. Raises ClusterError if the
        world cannot carry it out. If no node or link fits its description, it has no effect, and its record says why."""
        with self._timetable.carrying_out(plan):
            await self._timetable.wait_until(plan.at_s)
            if plan.after_recovery:
                with self._timetable.delaying(plan.at_s):
                    await self._view.wait_for_recovery(honest_nodes(self._world, self._live))
            await self._carry_out(number, plan)

    async def _carry_out(self, number: int, plan: ScenarioFault) -> None:
        leader = await self._find_leader(plan)
        rng = targets.stream(self._seed, number)
        record = targets.new_record(number, plan, leader)
        label = record["label"]
        message = f"{plan.kind} {plan.what}"
        self._live.faults[label] = message
        self.records.append(record)
        try:
            await self.handlers[plan.kind](ActiveFault(plan, record, rng))
        except NoTarget as error:
            # The run goes on: what the earlier faults have broken must still be found.
            record["no_target"], record["until_us"] = str(error), self._world.now()
            record["at_us"] = record["at_us"] or record["until_us"]
            self._note(f"{message} has no effect: {error}")
        else:
            self._note(f"end of {message}{self._describe_counts(record)}")
        finally:
            self._live.faults.pop(label, None)
            self._on_nodes.pop(label, None)

    def _taken(self, plan: ScenarioFault) -> set[str]:
        """Return the nodes that this fault must not hit, because it would undo another fault of their process or disk."""
        return {*nodes_of(other.record) for other in self._on_nodes.values() if not plan.can_join(other.plan)}

    async def _find_leader(self, plan: ScenarioFault) -> str | None:
        if plan.aims_at == "leader":
            with trio.move_on_after(SUCCESSOR_S):
                while plan.entry.hits_nodes and await self._view.find_leader() in self._taken(plan):
                    await trio.sleep(0.05)
        elif self._live.faults or self._live.dark:
            # There may be no leader until the other cut or fault is over. To wait for one would undo the overlap.
            with trio.move_on_after(FIND_LEADER_S):
                return await self._view.find_leader()
            return self._view.leader
        elif plan.aims_at != "follower":
            return await self._view.leader_for_record()
        return await self._view.find_leader()

    async def _hold(self, fault: ActiveFault, at_us: int, down: Collection[str] = (), cut: Collection[Pair] = ()) -> None:
        """Wait until a fault that began at `at_us` is to end. `down`: the nodes that it has stopped. `cut`: the directions that
        it blocks."""
        label, leader = fault.record["label"], fault.record["leader"]
        if down or cut:
            await self._timetable.hold(Disturbance(plan=fault.plan, label=label, at_us=at_us, leader=leader, down=down, cut=cut))
        else:
            await trio.sleep(fault.plan.for_s)

    def _note(self, text: str) -> None:
        """A fault is noted before it begins, so that it stands before the alarms that it causes."""
        self._live.note(self._world.now(), text)

    async def collect(self) -> None:
        """Read again how much data each fault on links has dropped and delayed. Connections that a fault broke may lose further
        bytes after its end."""
        for record in self.records:
            if IN_SCENARIOS[record["kind"]].hits_links and "no_target" not in record:
                await self._count_effects(record)

    def _describe_counts(self, record: OpenFaultRecord) -> str:
        counts = []
        for name, count in record["counts"].items():
            amount = duration(count) if name.endswith("_us") else f"{count:,}"
            counts.append(f"{name.removesuffix('_us').replace('_', ' ')} {amount}")
        return f" ({', '.join(counts)})" if counts else ""

    async def _count_effects(self, record: OpenFaultRecord) -> None:
        """Copy the counted effects of a fault on links to its record, and set the field `bit`: whether the fault had an
        effect."""
        found = await self._world.effects(record["label"])
        record["counts"], record["by_direction"] = dict(found.counts), list(found.by_direction)
        lost = ("dropped_bytes", "dropped_packets", "dropped_messages") if cuts_links(record["kind"]) else ()
        wanted = lost or ("delayed_bytes", "delayed_messages", "dropped_packets")
        # A connection opened during a one-way partition is dead in both directions. Count only the requested direction.
        record[TOOK_EFFECT] = any(
            row.get(name)
            for row in record["by_direction"]
            if f"{row['sender']}>{row['receiver']}" in record["pairs"]
            for name in wanted
        )

    def _may_stop(self, record: OpenFaultRecord, reason: str) -> None:
        """Note why the protocol makes no progress during a fault. Does nothing if `reason` is empty."""
        if reason:
            record["stops"] = reason

    # Faults on links

    def _choose_links(self, fault: ActiveFault) -> list[Pair]:
        record = fault.record
        pairs = targets.directions(fault.plan, self._domains, record["leader"], fault.rng)
        record["pairs"] = [f"{a}>{b}" for a, b in pairs]
        return pairs

    async def _hold_links(self, fault: ActiveFault) -> None:
        """Begin a fault on links, and heal them when its time is over."""
        plan, record = fault.plan, fault.record
        pairs = self._choose_links(fault)
        cut = pairs if cuts_links(plan.kind) else []
        if cut and self._protocol is not None:
            self._may_stop(record, stopped_by_partition(self._protocol, list(self._domains), cut))
        self._note(f"{plan.kind} {plan.what}: {_list_pairs(record['pairs'])}")
        # Without the shield, the run could be cancelled after the fault begins and before the `try` below. The fault would then
        # never end.
        with trio.CancelScope(shield=True):
            record["at_us"] = at_us = await self._world.begin_on_links(record["label"], pairs, plan.kind, plan, self._seed)
        try:
            await self._hold(fault, at_us, cut=cut)
        finally:
            with trio.CancelScope(shield=True):
                record["until_us"] = await self._world.heal(record["label"])
        await self._count_effects(record)

    # Faults by clients

    async def _hostile(self, fault: ActiveFault) -> None:
        attacks, record = require(self._world, Attacks), fault.record
        before = attacks.memory()
        await self._run_beside_nodes(fault, attacks, partial(attacks.attack, self._seed))
        record[TOOK_EFFECT] = not idle_ways(record["counts"])
        self._busy = record["cpu_s"] / fault.plan.for_s
        record["memory"] = {
            node: {"more": use.peak - before[node].now, "budget": use.budget}
            for node, use in attacks.memory().items()
            if node in before  # a node without power at the start has nothing to compare with
        }

    async def _keep_busy(self, fault: ActiveFault) -> None:
        attacks = require(self._world, Attacks)
        await self._run_beside_nodes(fault, attacks, lambda: attacks.burn(self._busy))
        fault.record[TOOK_EFFECT] = True

    async def _run_beside_nodes(self, fault: ActiveFault, attacks: Attacks, start: Callable[[], Awaitable[None]]) -> None:
        """Let the program that `start` starts run for the fault's time, and record what it did."""
        plan, record = fault.plan, fault.record
        term_before = await self._term()
        self._note(f"{plan.kind} {plan.what}")
        record["at_us"] = self._world.now()
        with trio.CancelScope(shield=True):
            await start()
        try:
            await trio.sleep(plan.for_s)
        finally:
            with trio.CancelScope(shield=True):
                done = await attacks.end_attack()
                record["until_us"] = self._world.now()
        record["elections"] = await self._term() - term_before
        record["counts"] = done.counts
        record["cpu_s"] = done.cpu_s

    async def _poison(self, fault: ActiveFault) -> None:
        if self._poisoner is None:
            raise ScenarioError("poison needs the ranking model")
        await self._poisoner.run(fault.plan, fault.record, fault.rng)

    async def _term(self) -> int:
        """Return the highest term that any node knows."""
        terms = [0]
        for node in self._view.client.connected:
            with contextlib.suppress(NodeUnavailable):
                terms.append((await self._view.client.status(node, timeout_s=0.5))["term"])
        return max(terms)

    # Changes of the members

    async def _change_members(self, fault: ActiveFault) -> None:
        """Change the members of the cluster. Gives up after `plan.for_s`. If the change is committed earlier, waits for the rest
        of this time."""
        plan, record = fault.plan, fault.record
        world, names = self._world, plan.members
        self._note(f"the members change to {', '.join(names)}")
        for name in names:
            if name in self.removed:
                await self._start_again(name)
                self.removed.discard(name)
        began = record["at_us"] = world.now()
        with trio.move_on_after(plan.for_s) as scope:
            await change_members(self._view.client, names, self.removed)
            record[TOOK_EFFECT], self._live.outside = True, set(self._domains) - set(names)
            record["counts"] = {"members": len(names), "change_us": world.now() - began}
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

    # Faults on processes and disks

    async def _hold_running_node(self, fault: ActiveFault, detail: str = "") -> list[str]:
        kind = fault.plan.entry.name
        begin = partial(self._world.begin_on_node, kind=kind, keys=fault.plan)
        return await self._hold_node(fault, begin=begin, end=partial(self._world.end_on_node, kind=kind), detail=detail)

    async def _kill(self, fault: ActiveFault) -> None:
        await self._hold_node(fault, begin=self._world.kill, end=self._world.start)

    async def _throttle(self, fault: ActiveFault) -> None:
        """A throttle counts the time for which it has really stopped the process, instead of its length."""
        nodes = await self._hold_running_node(fault, f": {fault.plan.share:.0%} of its CPU time is taken away")
        taken_us = max([await self._world.throttled_us(node) for node in nodes], default=0)
        fault.record[TOOK_EFFECT], fault.record["counts"] = taken_us > 0, {"paused_us": taken_us}

    async def _upgrade(self, fault: ActiveFault) -> None:
        upgrades = require(self._world, Upgrades)

        async def upgrade(node: str) -> int:
            began = self._world.now()  # the node is missing from its stop on, not from its new start
            await upgrades.upgrade(node)
            return began

        await self._hold_node(fault, begin=upgrade)

    async def _damage(self, fault: ActiveFault) -> None:
        if isinstance(self._world, FileDamage):
            destroy = partial(self._damage_files, self._world, fault)
            await self._hold_node(fault, begin=self._world.kill, destroy=destroy, end=self._world.start)
            return
        damage = partial(self._damage_when_possible, partial(require(self._world, DiskDamage).damage, seed=self._seed))
        if self._rejoins:
            # Nothing is declared: the member must find the damage itself.
            await self._destroy_and_rejoin(fault, damage, declare=False)
        else:
            await self._hold_node(fault, begin=self._world.kill, destroy=damage, end=self._world.start)

    async def _damage_files(self, world: FileDamage, fault: ActiveFault, node: str) -> None:
        done = await world.damage_file(node, fault.plan.files, fault.plan.variant == TRUNCATE, fault.rng)
        fault.record.setdefault("damaged", []).append(f"{node}: {done}")
        self._note(f"{node}: {done}")

    async def _damage_when_possible(self, damage: Callable[[str], Awaitable[None]], node: str) -> None:
        """Damage the journal of a killed node. It may just have begun a new segment, and damage in the first few writes looks
        like a torn write. In that case, let the node write more, and kill it again."""
        for _ in range(DAMAGE_RETRIES):
            with contextlib.suppress(NoTarget, ClusterError):  # another cause is raised by the last attempt
                await damage(node)
                return
            await self._world.start(node)
            await trio.sleep(GROW_S)
            await self._world.kill(node)
        try:
            await damage(node)
        except ClusterError as error:
            raise NoTarget(str(error)) from None

    async def _erase(self, fault: ActiveFault) -> None:
        erase = require(self._world, DiskDamage).erase
        if self._rejoins:
            await self._destroy_and_rejoin(fault, erase, declare=True)
        else:
            await self._hold_node(fault, begin=self._world.kill, destroy=erase)

    async def _destroy_and_rejoin(self, fault: ActiveFault, destroy: Callable[[str], Awaitable[None]], *, declare: bool) -> None:
        """Kill a BFT member, `destroy` its files, and start it again. The fault lasts until the member has rejoined, because it
        counts as faulty until then. `declare`: whether an operator declares the disk lost."""
        world = self._world
        started_us = 0

        async def destroy_files(node: str) -> None:
            await destroy(node)
            if declare:
                await require(world, DiskDamage).declare_lost(node)
            self._live.damaged[node] = REJOIN

        async def start_and_wait(node: str) -> int:
            nonlocal started_us
            started_us = await world.start(node)
            with trio.move_on_after(REJOIN_S):  # if the time runs out, the checks report the member
                await self._until_signing(node)
                self._note(f"{node} has rejoined")
            return world.now()

        with self._timetable.holding_back(fault.plan):
            await self._hold_node(fault, begin=world.kill, destroy=destroy_files, end=start_and_wait)
        record = fault.record
        if started_us and record["at_us"] is not None and record["until_us"] is not None:
            record["counts"] = {"killed_us": started_us - record["at_us"], "rejoining_us": record["until_us"] - started_us}

    async def _until_signing(self, node: str) -> None:
        while True:
            with contextlib.suppress(NodeUnavailable):
                if not is_rejoining(await self._view.client.status(node, timeout_s=0.5)):
                    return
            await trio.sleep(0.05)

    def _choose_nodes(self, fault: ActiveFault) -> list[str]:
        record, live = fault.record, self._live
        candidates = targets.Candidates(
            domain_of=self._domains,
            members=len(self._domains) - len(live.outside),
            running=[name for name, at in self._domains.items() if not live.is_gone(name) and at not in live.dark],
            taken=self._taken(fault.plan),
            leader=record["leader"],
            byzantine=[node.id for node in self._world.nodes if node.lies],
        )
        nodes = targets.victims(fault.plan, candidates, fault.rng)
        self._on_nodes[record["label"]] = fault
        if len(nodes) == 1:
            record["node"] = nodes[0]
        else:
            record["nodes"] = nodes
        return nodes

    async def _hold_node(
        self,
        fault: ActiveFault,
        *,
        begin: NodeOperation,
        destroy: Callable[[str], Awaitable[None]] | None = None,
        end: NodeOperation | None = None,
        detail: str = "",
    ) -> list[str]:
        """Take the fault's nodes out of service for its time. `destroy`: what is done to each one's disk after `begin`.
        `detail`: the end of the note. Returns the nodes on which the fault began."""
        plan, record = fault.plan, fault.record
        nodes = self._choose_nodes(fault)
        if self._protocol is not None and not plan.entry.slows:
            self._may_stop(record, self._protocol.stopped_without(list(self._domains), nodes))
        cuts = self._live.cuts
        self._note(f"{plan.kind} {', '.join(nodes)}{detail}")
        with trio.CancelScope(shield=True):
            at_us = self._world.now()
            begun = await self._on_each(cuts, begin, nodes)
        record["at_us"] = at_us = min(begun.values(), default=at_us)
        if not begun:
            if not any(self._was_cut(cuts, node) for node in nodes):
                raise NoTarget(f"{', '.join(nodes)} had no process")
            record["until_us"] = at_us
            return []
        try:
            if destroy is not None:
                with trio.CancelScope(shield=True):
                    await self._destroy(cuts, plan.kind, destroy, list(begun))
            await self._hold(fault, at_us, down=list(begun) if plan.entry.can_force_failover else [])
        finally:
            with trio.CancelScope(shield=True):
                ended = await self._on_each(cuts, end, list(begun)) if end else {}
                record["until_us"] = until_us = max(ended.values(), default=self._world.now())
        record[TOOK_EFFECT] = True
        record["counts"] = {plan.entry.counted_as or f"{plan.kind}_us": until_us - at_us}
        return list(begun)

    async def _destroy(self, cuts: int, kind: str, destroy: Callable[[str], Awaitable[None]], nodes: Sequence[str]) -> None:
        for node in nodes:
            before = dict(self._live.damaged)
            self._live.damaged[node] = kind
            try:
                await destroy(node)
            except (NoTarget, ClusterError) as error:
                if node in before:
                    self._live.damaged[node] = before[node]
                else:
                    del self._live.damaged[node]
                if isinstance(error, ClusterError) and not self._was_cut(cuts, node):
                    raise
                raise NoTarget(str(error)) from None

    async def _on_each(self, cuts: int, operation: NodeOperation, nodes: Sequence[str]) -> dict[str, int]:
        """Execute an operation on all nodes at once. Returns when it took effect on those that had power."""
        times: dict[str, int] = {}

        async def execute(node: str) -> None:
            if (at_us := await self._unless_cut(cuts, operation, node)) is not None:
                times[node] = at_us

        if len(nodes) == 1:
            await execute(nodes[0])
        else:
            async with trio.open_nursery() as nursery:
                for node in nodes:
                    nursery.start_soon(execute, node)
        return {node: times[node] for node in nodes if node in times}

    def _was_cut(self, cuts: int, node: str) -> bool:
        return self._live.cuts != cuts or self._domains[node] in self._live.dark

    async def _unless_cut(self, cuts: int, operation: NodeOperation, node: str) -> int | None:
        """Execute an operation on a node. Returns None if it fails and the power was cut: a node without power has no process,
        and when the power is back, it has a new one, without the fault. `cuts`: number of cuts before the fault."""
        try:
            return await operation(node)
        except NoProcess:
            return None  # it has crashed or was erased, which the checks will judge
        except ClusterError:
            if not self._was_cut(cuts, node):
                raise
            return None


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
