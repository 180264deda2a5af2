"""The world of a drill on virtual time. The replicas, the bytes of their journals and the clients are the same as in a real
cluster. Disks, network, power and time are simulated.

Everything except the real duration of a run depends only on the scenario and the seed.
"""

from __future__ import annotations

import dataclasses
import json
import math
import time
from collections import Counter
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Any, Final, cast

import trio

from consensus import marks
from consensus.core import NEVER, CoreView
from node.admin.errors import ClusterError
from node.io.client.client import Client
from node.io.client.types import ClientError, EventHook
from node.io.config import plugins
from node.io.server.applied_log import AppliedLog
from node.storage import forgetting
from sim.check.audit.bft_promises import Signatures
from sim.check.history import Operation
from sim.check.records import WorldRecord
from sim.exception_groups import first
from sim.faults.byzantine.committee import CLUSTER, EPOCH, committee, notary
from sim.faults.byzantine.lie_counts import LIES_FILE
from sim.faults.byzantine.naming import strategy_name
from sim.faults.effects import AttackEffects, CutEffects, LinkEffects, MemoryUse
from sim.faults.fault import Fault
from sim.faults.journal_damage import place_to_damage
from sim.faults.node_faults import NoProcess, in_order, require_active, require_inactive
from sim.faults.shapes import Pair
from sim.faults.shaping import Loss, Rise, Shaper
from sim.faults.throttle import PERIOD_US, Throttle
from sim.scenario.scenario import ALL, OUTSIDE, Scenario, ScenarioError
from sim.scenario.targets import NoTarget
from sim.virtual.clients.dialling import Dialler
from sim.virtual.context import ActiveFault
from sim.virtual.determinism.streams import between
from sim.virtual.determinism.trio_clock import TimelineClock
from sim.virtual.drills.scenario_plan import plan_of, seconds_of
from sim.virtual.hosts.disk.faults import overwrite
from sim.virtual.hosts.disk.unsynced_bytes import FATES, LOST, PowerLoss
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.raft_features import LeaderStability
from sim.virtual.plan import Plan
from sim.virtual.records.trace import Trace
from sim.virtual.subjects import SubjectError
from sim.virtual.world import World, oracles_of
from sim.workload.hostile import KV_COMMAND, Attacker

SHORT_S: Final = 40.0
"""Events and messages are only recorded in runs of at most this many seconds. Reports cannot show more."""
ATTACK: Final = "attack"
"""Key in `VirtualDrillWorld._under_way` for an attack: a hostile client, or a program that only uses CPU time."""
SHUTDOWN_S: Final = 0.1
"""Time that an orderly shutdown takes."""
UNSYNCED_WAIT_US: Final = 2_000_000
"""Maximum microseconds to wait until a node has unsynced bytes."""
UNSYNCED_POLL_US: Final = 50
"""Microseconds between two checks for unsynced bytes. Shorter than any sync."""


def silence_label(domain: str) -> str:
    """Returns the label of the partition that silences a domain."""
    return f"network {domain}"


class PairFault(ActiveFault):
    """Counts the effects of a link fault on the messages from node `pair[0]` to node `pair[1]`."""

    def __init__(self, world: World, fault: Fault, pair: Pair) -> None:
        super().__init__(world, fault)
        self.pair = pair

    def counts(self) -> dict[str, int]:
        """Returns the numbers of `dropped_messages` and `delayed_messages`, without those that are 0."""
        found = {"dropped_messages": self.effects["dropped"], "delayed_messages": self.effects["delayed"]}
        return {name: count for name, count in found.items() if count}


@dataclasses.dataclass(slots=True, frozen=True)
class VirtualNode:
    """A node as drills see it. `lies`: the strategy of a Byzantine node, empty for an honest one."""

    id: str
    domain: str
    lies: str = ""


class VirtualDrillWorld:
    """Implements `sim.drill.world.RidethroughWorld` and `Oracles`. Records all faults for reports. Use it in a `with` block."""

    links = "virtual"
    begin_us = 0

    def __init__(self, scenario: Scenario, seed: int, folder: Path, trace_messages: bool, plan: Plan | None = None) -> None:
        """`folder`: the folder of the run; the disks of the nodes are written there at the end. `trace_messages`: record every
        message for reports, if the run is short. `plan`: replaces the one that follows from the scenario. Raises
        ScenarioError if the scenario cannot run on virtual time."""
        self._seed, self._folder = seed, folder
        shape = scenario.cluster
        domains = self._domains = shape.domain_of
        byzantine = {member.node: strategy_name(member.strategy, shape.protocol) for member in scenario.liars}
        self.nodes = [VirtualNode(name, domain, byzantine.get(name, "")) for name, domain in domains.items()]
        self.trace = Trace() if trace_messages and seconds_of(scenario) <= SHORT_S else None
        try:
            plan = plan or plan_of(scenario, seed, domains)
            world = self.simulation = World(plan, oracles_of(plan), self.trace, on_crash="go_on", make_client=Dialler)
        except (SubjectError, ValueError) as error:
            raise ScenarioError(f"[cluster]: {error}") from None
        self._applied: list[tuple[str, bytes]] = []
        """(node, encoded entry) for each entry that a node has applied. Only recorded if the protocol is a plugin. Real nodes
        write this record themselves (`node.io.server.applied_log`)."""
        if plugins.is_plugin(plan.protocol):
            world.observers.entered.append(lambda host, entry: self._applied.append((host.name, entry)))
        self.clock = TimelineClock(world.timeline, world.verdicts)
        self._diallers = {dialler.name: dialler for dialler in cast("list[Dialler]", world.clients)}
        for dialler in self._diallers.values():
            dialler.clock = self.clock
        self._shapes = {f"fault {number}": fault.what for number, fault in enumerate(scenario.faults, 1)}
        """Label of a link fault -> the affected links in words, for reports."""
        self.schedule: list[Fault] = []
        """All faults so far, in order."""
        self.by_number: dict[int, int] = {}
        """Number in `schedule` -> how often the fault had an effect."""
        self._note: Callable[..., None] = lambda event, **fields: None
        """Called with the name and fields of each operation that `watching` reports."""
        self._attacker: Attacker | None = None
        self._attack_scope = trio.CancelScope()
        self._link_faults: dict[str, tuple[Fault, dict[Pair, PairFault]]] = {}
        """By label, also those that have ended."""
        self._active_labels: list[str] = []
        self._shapers: dict[Pair, Shaper] = {}
        self._under_way: dict[str, Fault] = {}
        """Power cuts, kills and attacks that have not ended, by domain, node or `ATTACK`."""
        self._node_faults: dict[str, dict[str, tuple[Fault, Callable[[], None]]]] = {node: {} for node in domains}
        """Node -> kind of an active fault of its process or disk -> its record, and what undoes it."""
        self._throttles: dict[str, Throttle] = {}
        """The latest one of each node."""
        self._changes_members = any(fault.members for fault in scenario.faults)
        world.observers.went_down.append(self._end_node_faults)
        self._lying: list[ActiveFault] = []
        self._real_s = 0.0
        self.losses: dict[str, PowerLoss] = {}
        """Node -> what its disk has lost in its latest power cut."""

    @property
    def violation(self) -> str:
        """The violation that ended the run, with the name of the oracle first. Empty if there was none."""
        verdict = self.clock.verdict
        return "" if verdict is None else f"{getattr(verdict, 'oracle', 'stopped')}: {verdict}"

    @property
    def signatures(self) -> Signatures | None:
        """An object that checks the signatures of the nodes' messages. None if the protocol does not sign messages."""
        if self.simulation.protocol.requests is None:
            return None
        keys = notary(tuple(self.simulation.names), self.simulation.plan.clients)
        tolerated = committee(self.simulation.names, self.simulation.plan.committee)
        return Signatures(CLUSTER, EPOCH, keys.verify, tolerated.members, tolerated.stop)

    def __enter__(self) -> VirtualDrillWorld:
        self.begin()
        return self

    def begin(self) -> None:
        """Start the nodes."""
        marks.clear()
        world = self.simulation
        for node in self.nodes:
            if node.lies:
                self._make_byzantine(node)
        world.begin()

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        """Nothing to clean up."""

    def _make_byzantine(self, node: VirtualNode) -> None:
        world = self.simulation
        if world.protocol.liar is None:
            raise ScenarioError(f"[[liars]]: the protocol {world.protocol.name} does not tolerate Byzantine nodes")
        strategy = world.protocol.liar(world, node.id, node.lies, world.streams.of(f"liar/{node.id}"))
        running = ActiveFault(world, self._begin("byzantine", {"node": node.id, "variant": node.lies}))
        self._lying.append(running)
        world.hosts[node.id].lie(strategy, running)

    # Time, clients and events

    def now(self) -> int:
        """Returns the virtual time in microseconds."""
        return self.simulation.timeline.now

    def run(self, program: Callable[[], Awaitable[None]]) -> None:
        """Run a trio program on virtual time. If an oracle finds a violation, the program ends early, without an error."""
        began = time.perf_counter()
        world = self.simulation
        try:
            self.clock.run(program, self._seed)
        except* (ClientError, ClusterError, NoTarget) as errors:
            if not world.core_error:
                raise
            # Such a run gets no verdict, which would name the exception.
            raise ClusterError(f"a process ended by itself: {world.core_error}; {first(errors)}") from None
        if self.clock.verdict is None:
            try:
                for hook in world.observers.finished:
                    hook()
            except world.verdicts as late:
                self.clock.verdict = late
        if (verdict := self.clock.verdict) is not None and self.trace is not None:
            name, nodes = getattr(verdict, "oracle", "stopped"), getattr(verdict, "nodes", [])
            self.trace.tell(self.now(), "violation", oracle=name, text=self.violation, nodes=nodes)
        self._real_s = time.perf_counter() - began

    def open_client(self, name: str, seed: int, events: EventHook) -> AbstractAsyncContextManager[Client]:
        """Open a client that can connect to all nodes. `seed`: for its random choices. `events`: called when something happens to
        the client, such as a lost connection."""
        # A client that the scenario does not mention, such as the drill's own, uses the last endpoint.
        dialler = self._diallers.get(name) or [*self._diallers.values()][-1]
        return dialler.open_client(name, seed, events)

    @asynccontextmanager
    async def watching(self) -> AsyncIterator[AsyncIterable[dict[str, Any]]]:
        """Provide a channel of the events from now on: what the drill does to the cluster, such as a power cut, and changes of a
        node's role or term."""
        send, receive = trio.open_memory_channel[dict[str, Any]](math.inf)

        def note(event: str, **fields: Any) -> None:
            send.send_nowait({"t": self.now(), "event": event, **fields})

        def changed(host: Host, view: CoreView) -> None:
            domain = self.simulation.power.paths[host.name].split("/")[1]
            note("role", node=host.name, domain=domain, role=view.role, term=view.term)

        self._note = note
        self.simulation.observers.changed.append(changed)
        try:
            yield receive
        finally:
            self.simulation.observers.changed.remove(changed)

    # Records for reports

    def _begin(self, kind: str, params: dict[str, Any]) -> Fault:
        """Record that a fault begins now. Returns the record, which `_end` needs."""
        now = self.now()
        fault = Fault(len(self.schedule) + 1, kind, now, NEVER, params)
        self.schedule.append(fault)
        self.simulation.unplanned_faults[fault.number] = kind
        if self.simulation.trace is not None:
            text = " ".join(f"{key}={value}" for key, value in params.items())
            self.simulation.trace.tell(now, "fault", number=fault.number, name=kind, text=f"{kind} {text}")
        return fault

    def _end(self, fault: Fault, effects: int) -> None:
        """Record that a fault ends now. `effects`: how often it had an effect."""
        now = self.now()
        self.schedule[fault.number - 1] = dataclasses.replace(fault, until=now)
        self.by_number[fault.number] = effects
        self.simulation.unplanned_faults.pop(fault.number, None)
        if self.simulation.trace is not None:
            self.simulation.trace.tell(now, "calm", number=fault.number)

    # Power

    async def cut(self, domain: str, trap: bool, seed: int) -> CutEffects:
        """Cut the power of a domain, or of all with `ALL`. `trap`: first wait until a node has unsynced bytes, but at most
        `UNSYNCED_WAIT_US`. `seed` is ignored; the seed of the run decides what happens to unsynced bytes. Raises NoTarget if a
        domain already has no power."""
        domains = list(dict.fromkeys(self._domains.values())) if domain == ALL else [domain]
        for name in domains:
            if name in self._under_way:
                raise NoTarget(f"domain {name} has no power already, so it cannot be cut")
        hosts = [self.simulation.hosts[node] for node, at in self._domains.items() if at in domains]
        if trap:
            await self._wait_for_unsynced_bytes(hosts)
        now = self.now()
        fault = self._begin("outage", {"place": domain})
        with_unsynced = [host.name for host in hosts if host.running and host.disk.unsynced_bytes]
        for name in domains:
            self._under_way[name] = fault
            self.simulation.power.cut(f"site/{name}")
        for host in hosts:
            # With `trap` the power fails right after the first node with unsynced bytes has passed them to the kernel. The kernel
            # has not started to write them to the disk, so they cannot be torn. Bytes of the other nodes may survive, be lost or
            # be torn.
            host.disk.fates = LOST if trap and with_unsynced[:1] == [host.name] else FATES
            self.losses[host.name] = host.cut_power()
            host.disk.fates = FATES
        for name in domains:
            self._note("cut", domain=name)
        losses = [self.losses[host.name] for host in hosts]
        torn = sum(bool(loss.torn_bytes) for loss in losses)
        return CutEffects(now, bool(with_unsynced), sum(loss.dropped_bytes for loss in losses), torn)

    async def _wait_for_unsynced_bytes(self, hosts: Sequence[Host]) -> None:
        """Wait until one of the nodes has unsynced bytes, but at most `UNSYNCED_WAIT_US` microseconds."""
        found, until = trio.Event(), self.now() + UNSYNCED_WAIT_US

        def look(_: Any) -> None:
            if self.now() >= until or any(host.running and host.disk.unsynced_bytes for host in hosts):
                found.set()
                self.clock.wake()
            else:
                self.simulation.timeline.after(UNSYNCED_POLL_US, look)

        self.simulation.timeline.after(0, look)
        await found.wait()

    async def restore(self, domain: str) -> int:
        """Restore the power of a domain and start its nodes."""
        if domain not in self._under_way:
            raise ClusterError(f"domain {domain} has power; nothing to restore")
        fault = self._under_way.pop(domain)
        for node in self.simulation.power.restore(f"site/{domain}"):
            self.simulation.hosts[node].boot()
            if node in self._under_way:  # it was killed before the cut
                self._end(self._under_way.pop(node), 1)
        self._note("restore", domain=domain)
        if fault not in self._under_way.values():
            self._end(fault, 1)
        return self.now()

    async def battery(self, domain: str, on: bool) -> None:
        """Tell the nodes of a domain (or of `ALL`) whether they run on battery power."""
        for node, at in self._domains.items():
            if domain in (ALL, at):
                self.simulation.hosts[node].set_battery(on)
        self._note("battery", domain=domain, on=on)

    async def silence(self, domain: str) -> int:
        """Disconnect the nodes of a domain from each other, all other nodes and all clients. They keep running."""
        nodes = [node for node, at in self._domains.items() if at == domain]
        others = [OUTSIDE, *self._domains]
        pairs = [(a, b) for node in nodes for other in others if other != node for a, b in ((node, other), (other, node))]
        return await self.partition(silence_label(domain), pairs)

    async def unsilence(self, domain: str) -> int:
        """Reconnect a domain."""
        return await self.heal(silence_label(domain))

    # Processes

    async def pause(self, node: str) -> int:
        """Pause a node's process."""
        host = self._host(node)

        def undo() -> None:
            host.resume()
            if self.trace is not None:  # otherwise, the picture of the run would show a pause without an end
                self.trace.tell(self.now(), "pause", node, until=self.now())

        self._begin_on_node(node, "pause", undo=undo)
        host.pause(NEVER)
        return self._note_of(node, "pause")

    async def resume(self, node: str) -> int:
        """Resume a paused process."""
        self._end_on_node(node, "pause")
        return self._note_of(node, "resume")

    async def throttle(self, node: str, share: float) -> int:
        """Take this share of its CPU time from a node's process, until `unthrottle`."""
        host, throttle = self._host(node), Throttle(share)

        def begin_period(_: Any) -> None:
            if not throttle.ended:
                if "pause" not in self._node_faults[node]:
                    host.pause(self.now() + throttle.stop_us)
                self.simulation.timeline.after(throttle.stop_us, count)
                self.simulation.timeline.after(PERIOD_US, begin_period)

        def count(_: Any) -> None:
            if not throttle.ended:
                throttle.taken_us += throttle.stop_us

        def undo() -> None:
            throttle.ended = True
            if "pause" not in self._node_faults[node]:
                host.resume()

        self._begin_on_node(node, "throttle", undo=undo)
        self._throttles[node] = throttle
        begin_period(None)
        return self._note_of(node, "throttle", share=share)

    async def unthrottle(self, node: str) -> int:
        """End `throttle`."""
        self._end_on_node(node, "throttle")
        return self._note_of(node, "unthrottle")

    async def throttled_us(self, node: str) -> int:
        """Returns for how long the latest `throttle` has stopped a node."""
        return self._throttles[node].taken_us if node in self._throttles else 0

    async def kill(self, node: str) -> int:
        """Kill a node's process. Its machine still runs: it keeps the written data and resets the client connections."""
        self._end_process(self._running_host(node))
        self._under_way[node] = self._begin("kill", {"node": node})
        return self._note_of(node, "kill")

    async def stop(self, node: str) -> int:
        """Shut down a node in an orderly way."""
        host = self._running_host(node)
        self._end_node_faults(host)  # they would keep it from shutting down in time
        host.leave()
        await trio.sleep(SHUTDOWN_S)
        self._end_process(host)
        return self.now()

    async def upgrade(self, node: str) -> int:
        """Shut down a node in an orderly way, and start it again. On virtual time there is only one version of the program."""
        await self.stop(node)
        self.simulation.hosts[node].boot()
        fault = self._begin("restart", {"node": node})
        self._end(fault, 1)
        return self.now()

    async def start(self, node: str) -> int:
        """Start a node that does not run."""
        host = self._powered_host(node)
        # A drill starts a removed node before it adds it again, but only a real one has ended meanwhile.
        if host.running and not self._changes_members:
            raise ClusterError(f"node {node} is already running")
        host.boot()
        if node not in self._under_way:
            return self.now()
        self._end(self._under_way.pop(node), 1)
        return self._note_of(node, "start")

    def _end_process(self, host: Host) -> None:
        host.kill()
        for dialler in self._diallers.values():
            dialler.reset(host.name)

    # Disks

    async def hang(self, node: str) -> int:
        """Let a node's disk hang: no sync returns until `unhang`."""
        host = self._host(node)
        host.stall = ActiveFault(self.simulation, self._begin_on_node(node, "hang", undo=host.unstall))
        return self._note_of(node, "hang")

    async def unhang(self, node: str) -> int:
        """End `hang`."""
        self._end_on_node(node, "hang")
        return self._note_of(node, "unhang")

    async def slow(self, node: str, delay_us: int) -> int:
        """Let each sync of a node take this much longer, until `unslow`."""
        host = self._host(node)
        self._begin_on_node(node, "slow_disk", undo=host.lanes.end_delay)
        host.sync_delay_us = delay_us
        return self._note_of(node, "hang", delay_us=delay_us)

    async def unslow(self, node: str) -> int:
        """End `slow`."""
        self._end_on_node(node, "slow_disk")
        return self._note_of(node, "unhang")

    async def damage(self, node: str, seed: int) -> None:
        """Change a bit in the journal of a node that does not run. `seed` decides which bit."""
        disk, rng = self.simulation.hosts[node].disk, Random(f"{seed}/{node}")
        place = place_to_damage(disk.listing(), disk.contents, rng)
        if place is None:
            raise NoTarget(f"the journal of {node} is too short to be damaged")
        name, offset = place
        self.simulation.damage.excused[node] = "its journal was damaged"
        overwrite(disk, name, offset, bytes([disk.contents(name)[offset] ^ 1 << rng.randrange(8)]), "damage")

    async def erase(self, node: str) -> None:
        """Delete all files of a node that does not run."""
        self.simulation.damage.excused[node] = "its disk was erased"
        self.simulation.hosts[node].wipe()

    async def declare_lost(self, node: str) -> None:
        """Tell a BFT member that does not run that its disk was lost."""
        host = self.simulation.hosts[node]
        self.simulation.damage.excused.setdefault(node, "its disk was declared lost")
        host.disk.restart()
        forgetting.declare_lost(host.disk)
        host.lost = ""

    # The faults of a running node (`sim.faults.node_faults`)

    def node_faults(self, node: str) -> list[str]:
        """Returns the node's active faults, among `pause`, `throttle`, `hang` and `slow_disk`."""
        return in_order(self._node_faults[self._host(node).name])

    def _host(self, node: str) -> Host:
        if node not in self._domains:
            raise ClusterError(f"no node {node!r}; there are: {', '.join(self._domains)}")
        return self.simulation.hosts[node]

    def _powered_host(self, node: str) -> Host:
        host = self._host(node)
        if not self.simulation.power.powered(node):
            raise NoProcess(f"node {node} is not running: domain {self._domains[node]} has no power")
        return host

    def _running_host(self, node: str) -> Host:
        host = self._powered_host(node)
        if not host.running:
            raise NoProcess(f"node {node} is not running")
        return host

    def _begin_on_node(self, node: str, kind: str, undo: Callable[[], None]) -> Fault:
        self._running_host(node)
        require_inactive(node, kind, self._node_faults[node])
        fault = self._begin(kind, {"node": node})
        self._node_faults[node][kind] = fault, undo
        return fault

    def _end_on_node(self, node: str, kind: str) -> None:
        require_active(node, kind, self.node_faults(node), running=self._host(node).running)
        self._undo(node, kind)

    def _end_node_faults(self, host: Host) -> None:
        for kind in self.node_faults(host.name):
            self._undo(host.name, kind)

    def _undo(self, node: str, kind: str) -> None:
        fault, undo = self._node_faults[node].pop(kind)
        undo()
        self._end(fault, 1)

    def _note_of(self, node: str, event: str, **fields: Any) -> int:
        self._note(event, node=node, domain=self._domains[node], **fields)
        return self.now()

    # Clients

    async def attack(self, seed: int) -> None:
        """Start a hostile client."""
        world = self.simulation
        name = f"x{len(self.schedule) + 1}"
        world.connect(name)
        dialler = Dialler(world, world.hosts, name)
        dialler.clock = self.clock
        workload = world.machine.workload(name, world.streams.of(f"client/{name}"))
        query, command = workload.query(), KV_COMMAND if world.plan.machine == "kv" else workload.command(0, 0)
        attacker = self._attacker = Attacker(dialler.members(), dialler.dial, CLUSTER, query, command, Random(seed))
        self._under_way[ATTACK] = self._begin("hostile client", {"client": name})
        self._note("attack", client=name)

        async def attack() -> None:
            with self._attack_scope:
                await attacker.run()

        self._attack_scope = trio.CancelScope()
        self.clock.nursery.start_soon(attack)

    async def burn(self, share: float) -> None:
        """Record a busy program, which has no effect: on virtual time it takes no CPU time from the nodes."""
        self._attacker = None
        self._under_way[ATTACK] = self._begin("busy program", {})

    async def end_attack(self) -> AttackEffects:
        """End the attack or the busy program. Returns how often each kind of attack reached a node."""
        self._attack_scope.cancel()
        counts = dict(self._attacker.counts) if self._attacker is not None else {}
        self._end(self._under_way.pop(ATTACK), sum(counts.values()))
        return AttackEffects(counts, 0.0)

    def memory(self) -> Mapping[str, MemoryUse]:
        """Always empty: all nodes share one process, so their memory use cannot be measured."""
        return {}

    # Links

    async def partition(self, label: str, pairs: Sequence[Pair]) -> int:
        """Cut links. `pairs`: (sender, receiver). `label`: the name under which `heal` ends the fault."""
        for pair_fault in self._lay("partition", label, pairs):
            for link in self.simulation.network.between(*pair_fault.pair):
                link.cut(pair_fault)
        return self.now()

    async def delay(self, label: str, pairs: Sequence[Pair], delay_us: int, jitter_us: int, seed: int, rise_us: int = 0) -> int:
        """Delay every message from the sender to the receiver of a pair by `delay_us` plus at most `jitter_us`. `seed` is
        ignored; the seed of the run decides how long."""
        rise = Rise(self.now(), rise_us)
        for pair_fault in self._lay("delay", label, pairs):
            self._shaper(pair_fault.pair).delay(label, delay_us, partial(between, pair_fault.rng, (0, jitter_us)), rise)
            self._shape_links(pair_fault.pair)
        return self.now()

    async def rate(self, label: str, pairs: Sequence[Pair], bytes_per_s: int) -> int:
        """Limit the bandwidth from the sender to the receiver of each pair. Messages that exceed it wait. `OUTSIDE` in a pair
        stands for all clients; they share the limit."""
        for pair_fault in self._lay("rate", label, pairs):
            self._shaper(pair_fault.pair).limit(label, bytes_per_s)
            self._shape_links(pair_fault.pair)
        return self.now()

    async def loss(self, label: str, pairs: Sequence[Pair], share: float, seed: int) -> int:
        """Stall links as TCP does if this share of the packets is lost. `seed` is ignored, as for `delay`."""
        for pair_fault in self._lay("loss", label, pairs):
            self._shaper(pair_fault.pair).lose(label, Loss(share, pair_fault.rng))
            self._shape_links(pair_fault.pair)
        return self.now()

    def _lay(self, kind: str, label: str, pairs: Sequence[Pair]) -> list[PairFault]:
        """Record that a fault on links begins. Returns what counts its effects in each direction. Raises ClusterError."""
        if label in self._active_labels:
            raise ClusterError(f"fault {label!r} is already active; `heal` it first")
        ends = [*self._domains, OUTSIDE]
        for sender, receiver in pairs:
            if sender == receiver or sender not in ends or receiver not in ends:
                raise ClusterError(f"no link joins {sender} to {receiver}; endpoints are: {', '.join(ends)}")
        fault = self._begin(kind, {"links": self._shapes.get(label, label)})
        pair_faults = {(a, b): PairFault(self.simulation, fault, (a, b)) for a, b in pairs}
        self._link_faults[label] = fault, pair_faults
        self._active_labels.append(label)
        self._note(kind, label=label, pairs=[list(pair) for pair in pairs])
        return list(pair_faults.values())

    def _shaper(self, pair: Pair) -> Shaper:
        if pair not in self._shapers:
            self._shapers[pair] = Shaper(lambda label, _: self._link_faults[label][1][pair].took_effect("delayed"))
        return self._shapers[pair]

    def _shape_links(self, pair: Pair, plan_again: bool = False) -> None:
        sender, receiver = pair
        for link in self.simulation.network.between(sender, receiver):
            link.shape(self._shaper(pair), self._shaper((receiver, sender)), plan_again)

    async def heal(self, label: str) -> int:
        """End the link fault with this label."""
        if label not in self._active_labels:
            raise ClusterError(f"no fault {label!r} is active; active faults: {', '.join(self._active_labels) or 'none'}")
        self._active_labels.remove(label)
        fault, pair_faults = self._link_faults[label]
        for pair, pair_fault in pair_faults.items():
            if fault.kind == "partition":
                for link in self.simulation.network.between(*pair):
                    link.mend(pair_fault)
            else:
                self._shape_links(pair, plan_again=self._shaper(pair).lift(label))
        self._end(fault, sum(sum(pair_fault.effects.values()) for pair_fault in pair_faults.values()))
        self._note("heal", label=label, **dataclasses.asdict(await self.effects(label)))
        return self.now()

    async def effects(self, label: str) -> LinkEffects:
        """Returns the numbers of messages that a link fault has dropped and delayed."""
        total: Counter[str] = Counter()
        rows: list[dict[str, str | int]] = []
        for pair_fault in self._link_faults[label][1].values() if label in self._link_faults else ():
            found = pair_fault.counts()
            if found:
                rows.append({"sender": pair_fault.pair[0], "receiver": pair_fault.pair[1], **found})
            total.update(found)
        return LinkEffects(dict(total), rows)

    # Oracles

    def asked(self, operation: Operation) -> None:
        """Tell the oracles that a client has started an operation."""
        self.simulation.asked(operation)

    def answered(self, operation: Operation) -> None:
        """Tell the oracles that an operation has its outcome."""
        self.simulation.answered(operation)

    # Files of the run

    def nodes_can_lag(self) -> bool:
        """Simulated nodes start together, and apply entries in no time."""
        return False

    def data_folders(self) -> Mapping[str, str]:
        """Returns for each node where its files are, as a path below the folder of the run."""
        return {node.id: f"cluster/nodes/{node.id}/data" for node in self.nodes}

    def write_disk(self, node: str, data: Path) -> None:
        """Write the files of a node to a folder, which then looks like the data folder of a real node."""
        disk = self.simulation.hosts[node].disk
        data.mkdir(parents=True, exist_ok=True)
        for file in disk.listing():
            (data / file).write_bytes(disk.contents(file))
        if plugins.is_plugin(self.simulation.plan.protocol):
            log = AppliedLog(data)
            for host, entry in self._applied:
                if host == node:
                    log.add(entry)
            log.close()

    def facts(self) -> WorldRecord:
        """Returns what only a simulated cluster can report about the run, such as the violation. Also writes the nodes' disks to
        the folder of the run."""
        world = self.simulation
        for name, place in self.data_folders().items():
            self.write_disk(name, self._folder / place)
        for node in self.nodes:
            lies = world.hosts[node.id].lies
            if node.lies and lies is not None:
                counts = {"strategy": node.lies, "seed": self._seed, "lies": dict(sorted(lies.counts.items()))}
                path = self._folder / "cluster" / "nodes" / node.id / LIES_FILE
                path.write_text(json.dumps(counts) + "\n", encoding="utf-8")
        for running in self._lying:
            self._end(running.fault, sum(running.effects.values()))
        return {
            "real_s": round(self._real_s, 2),
            "surprises": [f"a process ended by itself: {world.core_error}"] if world.core_error else [],
            "oracles": {
                # LeaderStability checks nothing here: it needs the faults in `World.running`, where those of a drill are missing.
                "names": [oracle.name for oracle in world.observers.oracles if not isinstance(oracle, LeaderStability)],
                "violation": self.violation,
            },
            "messages": len(world.ledger) + world.dropped,
            "dropped": world.dropped,
        }
