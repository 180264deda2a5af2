"""The world of a drill on virtual time. The replicas, the bytes of their journals and the clients are the same as in a real
cluster. Disks, network, power and time are simulated.

Everything except the real duration of a run depends only on the scenario and the seed.
"""

import dataclasses
import json
import math
import time
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Any, Final, cast

import trio

from consensus import marks
from consensus.core import CoreView
from node.admin.errors import ClusterError
from node.io import private_files
from node.io.client.client import Client
from node.io.client.types import ClientError, EventHook
from node.io.config import plugins
from node.io.config.plugins import PluginError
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
from sim.faults.fault_keys import FaultKeys
from sim.faults.journal_damage import place_to_damage
from sim.faults.node_faults import NoProcess, first_event, last_event
from sim.faults.shapes import Pair
from sim.scenario.scenario import ALL, OUTSIDE, Scenario, ScenarioError
from sim.scenario.targets import NoTarget
from sim.virtual.clients.dialling import Dialler
from sim.virtual.context import ActiveFault
from sim.virtual.determinism.trio_clock import TimelineClock
from sim.virtual.drills.fault_log import FaultLog
from sim.virtual.drills.link_faults import LinkFaults
from sim.virtual.drills.node_faults import NodeFaults
from sim.virtual.drills.scenario_plan import plan_of, seconds_of
from sim.virtual.hosts.disk.faults import overwrite
from sim.virtual.hosts.disk.unsynced_bytes import FATES, LOST, PowerLoss
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.raft_features import LeaderStability
from sim.virtual.plan import Plan
from sim.virtual.records.trace import Trace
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
        except (PluginError, ValueError) as error:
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
        self.fault_log = FaultLog(world)
        self.link_faults = LinkFaults(world, self.fault_log)
        self.node_faults = {name: NodeFaults(world, host, self.fault_log) for name, host in world.hosts.items()}
        self._attacker: Attacker | None = None
        self._attack_scope = trio.CancelScope()
        self._under_way: dict[str, Fault] = {}
        """Power cuts, kills and attacks that have not ended, by domain, node or `ATTACK`."""
        self._changes_members = any(fault.members for fault in scenario.faults)
        world.observers.went_down.append(lambda host: self.node_faults[host.name].end_all())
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
        try:
            self.begin()
        except self.simulation.verdicts as verdict:
            # A node that leads from the start can break a rule in its first step.
            self.clock.stop(verdict)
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
        running = ActiveFault(world, self.fault_log.begin("byzantine", {"node": node.id, "variant": node.lies}))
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

        self.fault_log.note = note
        self.simulation.observers.changed.append(changed)
        try:
            yield receive
        finally:
            self.simulation.observers.changed.remove(changed)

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
        fault = self.fault_log.begin("outage", {"place": domain})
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
            self.fault_log.note("cut", domain=name)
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
                self.fault_log.end(self._under_way.pop(node), 1)
        self.fault_log.note("restore", domain=domain)
        if fault not in self._under_way.values():
            self.fault_log.end(fault, 1)
        return self.now()

    async def battery(self, domain: str, on: bool) -> None:
        """Tell the nodes of a domain (or of `ALL`) whether they run on battery power."""
        for node, at in self._domains.items():
            if domain in (ALL, at):
                self.simulation.hosts[node].set_battery(on)
        self.fault_log.note("battery", domain=domain, on=on)

    async def silence(self, domain: str) -> int:
        """Disconnect the nodes of a domain from each other, all other nodes and all clients. They keep running."""
        nodes = [node for node, at in self._domains.items() if at == domain]
        others = [OUTSIDE, *self._domains]
        pairs = [(a, b) for node in nodes for other in others if other != node for a, b in ((node, other), (other, node))]
        return await self.begin_on_links(silence_label(domain), pairs, "partition", FaultKeys(), self._seed)

    async def unsilence(self, domain: str) -> int:
        """Reconnect a domain."""
        return await self.heal(silence_label(domain))

    # Processes

    async def begin_on_node(self, node: str, kind: str, keys: FaultKeys) -> int:
        """Begin a fault of a running node."""
        self._running_host(node)
        self.node_faults[node].begin(kind, keys)
        event, fields = first_event(kind, keys)
        return self._note_of(node, event, **fields)

    async def end_on_node(self, node: str, kind: str) -> int:
        """End a fault of a running node."""
        self._host(node)
        self.node_faults[node].end(kind)
        return self._note_of(node, last_event(kind))

    async def throttled_us(self, node: str) -> int:
        """Returns for how long the latest `throttle` has stopped a node."""
        throttle = self.node_faults[node].throttle
        return 0 if throttle is None else throttle.taken_us

    async def kill(self, node: str) -> int:
        """Kill a node's process. Its machine still runs: it keeps the written data and resets the client connections."""
        self._end_process(self._running_host(node))
        self._under_way[node] = self.fault_log.begin("kill", {"node": node})
        return self._note_of(node, "kill")

    async def stop(self, node: str) -> int:
        """Shut down a node in an orderly way."""
        host = self._running_host(node)
        self.node_faults[node].end_all()  # they would keep it from shutting down in time
        host.leave()
        await trio.sleep(SHUTDOWN_S)
        self._end_process(host)
        return self.now()

    async def upgrade(self, node: str) -> int:
        """Shut down a node in an orderly way, and start it again. On virtual time there is only one version of the program."""
        await self.stop(node)
        self.simulation.hosts[node].boot()
        fault = self.fault_log.begin("restart", {"node": node})
        self.fault_log.end(fault, 1)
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
        self.fault_log.end(self._under_way.pop(node), 1)
        return self._note_of(node, "start")

    def _end_process(self, host: Host) -> None:
        host.kill()
        for dialler in self._diallers.values():
            dialler.reset(host.name)

    # Disks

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

    # Finding nodes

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

    def _note_of(self, node: str, event: str, **fields: Any) -> int:
        self.fault_log.note(event, node=node, domain=self._domains[node], **fields)
        return self.now()

    # Clients

    async def attack(self, seed: int) -> None:
        """Start a hostile client."""
        world = self.simulation
        name = f"x{len(self.fault_log.schedule) + 1}"
        world.connect(name)
        dialler = Dialler(world, world.hosts, name)
        dialler.clock = self.clock
        workload = world.machine.workload(name, world.streams.of(f"client/{name}"))
        query, command = workload.query(), KV_COMMAND if world.plan.machine == "kv" else workload.command(0, 0)
        attacker = self._attacker = Attacker(dialler.members(), dialler.dial, CLUSTER, query, command, Random(seed))
        self._under_way[ATTACK] = self.fault_log.begin("hostile client", {"client": name})
        self.fault_log.note("attack", client=name)

        async def attack() -> None:
            with self._attack_scope:
                await attacker.run()

        self._attack_scope = trio.CancelScope()
        self.clock.nursery.start_soon(attack)

    async def burn(self, share: float) -> None:
        """Record a busy program, which has no effect: on virtual time it takes no CPU time from the nodes."""
        self._attacker = None
        self._under_way[ATTACK] = self.fault_log.begin("busy program", {})

    async def end_attack(self) -> AttackEffects:
        """End the attack or the busy program. Returns how often each kind of attack reached a node."""
        self._attack_scope.cancel()
        counts = dict(self._attacker.counts) if self._attacker is not None else {}
        self.fault_log.end(self._under_way.pop(ATTACK), sum(counts.values()))
        return AttackEffects(counts, 0.0)

    def memory(self) -> Mapping[str, MemoryUse]:
        """Always empty: all nodes share one process, so their memory use cannot be measured."""
        return {}

    # Links

    async def begin_on_links(self, label: str, pairs: Sequence[Pair], kind: str, keys: FaultKeys, seed: int) -> int:
        """Begin a fault of links. `seed` is ignored; the seed of the run decides what the fault draws."""
        ends = [*self._domains, OUTSIDE]
        for sender, receiver in pairs:
            if sender == receiver or sender not in ends or receiver not in ends:
                raise ClusterError(f"no link joins {sender} to {receiver}; endpoints are: {', '.join(ends)}")
        self.link_faults.begin(label, pairs, kind, keys, what=self._shapes.get(label, label))
        return self.now()

    async def heal(self, label: str) -> int:
        """End the link fault with this label."""
        self.link_faults.heal(label)
        return self.now()

    async def effects(self, label: str) -> LinkEffects:
        """Returns the numbers of messages that a link fault has dropped and delayed."""
        return self.link_faults.effects(label)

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

    def _write_disk(self, node: str, data: Path) -> None:
        """Write the files of a node to a folder, which then looks like the data folder of a real node."""
        disk = self.simulation.hosts[node].disk
        private_files.make_folder(data)
        for file in disk.listing():
            written, size = disk.sparse_contents(file)
            with open(data / file, "wb", opener=private_files.opener) as copy:
                copy.write(written)
                copy.truncate(size)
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
        private_files.make_folder(self._folder / "cluster")
        for name, place in self.data_folders().items():
            self._write_disk(name, self._folder / place)
        for node in self.nodes:
            lies = world.hosts[node.id].lies
            if node.lies and lies is not None:
                counts = {"strategy": node.lies, "seed": self._seed, "lies": dict(sorted(lies.counts.items()))}
                path = self._folder / "cluster" / "nodes" / node.id / LIES_FILE
                private_files.write_text(path, json.dumps(counts) + "\n")
        for running in self._lying:
            self.fault_log.end(running.fault, sum(running.effects.values()))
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
