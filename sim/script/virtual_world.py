"""The world of virtual drills as a script needs it: it is made from a script's arguments, can describe its nodes as a supervisor
does, can get new nodes, and may run for any length of time."""

import dataclasses
import json
from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from consensus.core import CoreView, Record
from node.admin.errors import ClusterError
from node.admin.folder import with_hash, with_model
from node.admin.joining import Joining
from node.io.client.client import Client
from node.io.client.types import Settings
from node.io.config import config
from node.io.config.plugins import PluginError, is_plugin
from node.io.server import applied_log
from node.ranking import switching
from node.state.state import ReplicatedState
from sim.check.audit.audit import ArchivedLog
from sim.check.audit.folders import Item, read_disk
from sim.check.audit.sources import source_of
from sim.check.verdict import Requirements
from sim.faults.effects import CutEffects
from sim.faults.fault_keys import FaultKeys
from sim.faults.node_faults import in_order
from sim.local.conclusions import with_conclusions
from sim.local.results import ClusterStatus, DomainStatus, LinkFault, NodeStatus, Phase, ProcessExit, ReplicaStatus
from sim.report.logs.watch import LogWatch
from sim.scenario.scenario import read_as
from sim.scenario.tables import ALL, ByzantineNode, ClusterShape, Ranking, Scenario, ScenarioError, Workload, WriteLoad
from sim.script.message_faults import MessageFaults
from sim.script.options import ClusterOptions
from sim.virtual.clients.dialling import ADDRESS, Dialler
from sim.virtual.context import ActiveFault
from sim.virtual.drills.drill_world import VirtualDrillWorld, VirtualNode, silence_label
from sim.virtual.drills.scenario_plan import NodeTables, plan_with
from sim.virtual.hosts.host import CLUSTER, Host
from sim.virtual.net.network import Link
from sim.virtual.plan import MAX_NODES, Plan

ENDPOINTS: Final = 8
"""The first eight clients each have their own links, and their own lane in the picture. Later clients share these."""
FIRST_PID: Final = 1 << 30
"""Simulated processes have ids that no real one can have, in case a script sends them a signal."""
LOG_LINES: Final = 1000
"""Lines that are kept of each node's log."""
KEPT_MOMENTS: Final = 100_000
"""The trace keeps at least this many of its latest moments, which is more than a picture can show."""
_TRIM_EVERY_US: Final = 1_000_000
_NOT_ADDED: Final = "it is not a node of the cluster"


@dataclass(frozen=True, slots=True)
class Blueprint:
    """A script's arguments in the terms of the simulator."""

    scenario: Scenario
    tables: NodeTables
    plan: Plan
    first_command: bytes | None
    """What gives a ranking cluster its model. None for other machines."""

    @classmethod
    def of(cls, options: ClusterOptions, seed: int) -> Blueprint:
        """Raises ClusterError if there can be no such cluster."""
        options.check_new()
        nodes, domains, machine, protocol = options.with_defaults()
        shape = ClusterShape(
            nodes=nodes,
            domains=domains,
            placement=options.placement,
            protocol=protocol,
            stop=options.stop,
            lie=options.lie,
            witnesses=options.witnesses or 0,
        )
        scenario = Scenario(
            name="script",
            title="script",
            cluster=shape,
            writes=WriteLoad(),
            rank=Ranking(),
            cuts=(),
            faults=(),
            workload=Workload(machine=machine),
            require=Requirements(),
            liars=tuple(ByzantineNode(*liar) for liar in options.strategies(shape.node_names, protocol).items()),
        )
        settings = with_model(with_hash(options.settings or {}), machine, protocol)
        model = settings.pop("ranking", None)
        settings.pop("log", None)  # it only says where real nodes write
        try:
            tables = read_as(NodeTables, {name: dict(table) for name, table in settings.items()}, "settings")
        except ScenarioError as error:
            raise ClusterError(str(error)) from None
        first_command = None
        if machine == "ranking":
            first_command = switching.first_command(model) if model else b""  # the first model needs no command
        return cls(scenario, tables, _plan(options, scenario, tables, seed), first_command)


def _plan(options: ClusterOptions, scenario: Scenario, tables: NodeTables, seed: int) -> Plan:
    shape = scenario.cluster
    plan = plan_with(tables, scenario, seed, clients=ENDPOINTS + 1)  # the last one is the operator, who changes the members
    if options.leaders == config.BY_NAMES:
        del plan.timing["switch_height"]
    # These paths begin with the domain, so that a node's status has the same name for it as on real processes.
    power_paths = [f"{domain}/{node}" for node, domain in shape.domain_of.items()]
    if is_plugin(shape.protocol):
        return replace(plan, domains=tuple(power_paths))
    # Links and oracles must know all hosts from the start. So those that `add` may need exist already, but do not run.
    power_paths += [f"unused/n{number}" for number in range(shape.nodes + 1, MAX_NODES + 1)]
    return replace(plan, nodes=MAX_NODES, founders=shape.nodes, witnesses=0, domains=tuple(power_paths))


class VirtualScriptWorld(VirtualDrillWorld):
    """The world of a `VirtualCluster`. Its nodes start with `begin`."""

    def __init__(self, blueprint: Blueprint, folder: Path) -> None:
        """Raises ClusterError."""
        self.shape = blueprint.scenario.cluster
        try:
            super().__init__(blueprint.scenario, blueprint.plan.seed, folder, trace_messages=True, plan=blueprint.plan)
        except (ScenarioError, PluginError) as error:
            raise ClusterError(str(error)) from None
        world = self.simulation
        world.on_crash = "stop"  # the script then gets the exception, instead of a time-out
        world.power.paths = {node: f"site/{domain}/{node}" for node, domain in self._domains.items()}
        world.witnesses = self.shape.node_names[self.shape.nodes - self.shape.witnesses :]
        self.unused = world.names[self.shape.nodes :]
        """The names that new nodes get, in this order."""
        self.unfinished: Sequence[Joining] = ()
        """The nodes that commands have begun to add to a BFT committee."""
        self._dropped: list[VirtualNode] = []
        if world.lineage is None and self.unused and (planned := world.protocol.planned) is not None:
            # A core knows only the founders' domains. It learns those of later members from the log, as on a real node.
            founders = replace(world.plan, nodes=self.shape.nodes)
            world.protocol = replace(world.protocol, planned=lambda node, members, rng, _: planned(node, members, rng, founders))
        if blueprint.first_command is not None:
            world.machine = replace(world.machine, first_command=blueprint.first_command)
            world.settings = replace(world.settings, first_command=blueprint.first_command)
        for name, host in world.hosts.items():
            host.lost = _NOT_ADDED if name in self.unused else ""  # a host that is lost does not boot
            host.settings = replace(world.settings, witness=name in world.witnesses)

        self.message_faults = MessageFaults(world, self.fault_log)
        self.log_watch = LogWatch(world)
        self.endpoints: dict[str, str] = {}
        """Name of a client -> the endpoint that it uses."""
        self._dark_links: dict[str, ActiveFault] = {}
        """Domain -> what has cut off its clients in its latest power cut."""
        for node in self._domains:
            self._add_endpoint_beside(node)
        self.logs: defaultdict[str, deque[str]] = defaultdict(lambda: deque(maxlen=LOG_LINES))
        self.exits: dict[str, ProcessExit] = {}
        self.cuts: Counter[str] = Counter()
        self._processes: dict[str, tuple[int, int]] = {}
        """Node -> (id of its latest process, when that started)."""
        self._next_pid = FIRST_PID
        world.observers.recovered.append(self._started)
        world.observers.went_down.append(self._ended)
        world.observers.changed.append(self._changed)
        world.observers.event.append(self._log)
        world.timeline.after(_TRIM_EVERY_US, self._trim_trace)

    # Clients

    def open_script_client(self, name: str, settings: Settings | None, at: str | None) -> AbstractAsyncContextManager[Client]:
        """Open a client, perhaps beside a node. No other may have had its name, because with BFT its key follows from that."""
        endpoint = f"c{len(self.endpoints) % ENDPOINTS + 1}" if at is None else self.simulation.network.beside[at]
        self.endpoints[name] = endpoint
        return self._diallers[endpoint].open_client(name, self._seed, settings=settings)

    def _add_endpoint_beside(self, node: str) -> None:
        """Add the endpoint for clients that use a node's links. It is made before any client needs it, because it would miss the
        faults that began before it."""
        endpoint = self.simulation.network.beside[node] = f"at {node}"
        self.simulation.connect(endpoint)
        self._diallers[endpoint] = Dialler(self.simulation, self.simulation.hosts, endpoint)
        self._diallers[endpoint].clock = self.clock

    def _links_of_clients_in(self, domain: str) -> list[Link]:
        network = self.simulation.network
        endpoints = [network.beside[node] for node in self.domains[domain]]
        return [network.links[pair] for one in endpoints for node in network.nodes for pair in ((one, node), (node, one))]

    async def cut(self, domain: str, trap: bool, seed: int) -> CutEffects:
        """Also cut off the clients that stand beside the domain's nodes."""
        effects = await super().cut(domain, trap, seed)
        for name in self.domains if domain == ALL else [domain]:
            self.cuts.update(self.domains[name])
            self._dark_links[name] = ActiveFault(self.simulation, self._under_way[name])
            for link in self._links_of_clients_in(name):
                link.cut(self._dark_links[name])
        return effects

    async def restore(self, domain: str) -> int:
        for link in self._links_of_clients_in(domain):
            link.mend(self._dark_links[domain])
        return await super().restore(domain)

    def open_operator(self) -> AbstractAsyncContextManager[Client]:
        """Open a client that may change the members."""
        return self._diallers[self.simulation.settings.operator].open_client("operator", self._seed)

    # Nodes that come and go

    def require_room(self, further: int) -> None:
        """Raises ClusterError unless so many nodes can be added."""
        if further > len(self.unused):
            raise ClusterError(f"a VirtualCluster can have {MAX_NODES} nodes, including those that were removed")

    def add_node(self, domain: str, witness: bool) -> str:
        """Start a new node, which is not a member yet, and return its name. Raises ClusterError."""
        self.require_room(1)
        try:  # a new domain must have a name that a real node's configuration would accept
            read_as(config.Member, {"id": "new", "domain": domain}, "the new node", address=ADDRESS)
        except ScenarioError as error:
            raise ClusterError(str(error)) from None
        world, name = self.simulation, self.unused.pop(0)
        power_paths = world.plan.power_paths | {name: f"{domain}/{name}"}
        world.plan = replace(world.plan, domains=tuple(power_paths.values()))
        world.power.paths[name] = f"site/{domain}/{name}"
        self._domains[name] = domain
        self._add_endpoint_beside(name)
        self.nodes.append(VirtualNode(name, domain))
        if witness:
            world.witnesses.append(name)
        for other, state in self.state().domains.items():
            if state.silenced:
                pairs = [pair for node in state.nodes for pair in ((node, name), (name, node))]
                self.link_faults.extend(silence_label(other), pairs, FaultKeys())
        host = world.hosts[name]
        host.lost, host.settings = "", replace(host.settings, witness=witness)
        host.boot()
        return name

    async def drop_node(self, name: str) -> None:
        """End a node that is not a member, for good."""
        host = self.simulation.hosts[name]
        self._end_process(host)
        host.lost = _NOT_ADDED
        domain = self._domains[name]
        if self.domains[domain] == [name]:  # a later domain of this name begins without faults
            state = self._domain_state(domain)
            if state.power == "dark":
                await self.restore(domain)
            if state.silenced:
                await self.unsilence(domain)
        del self._domains[name], self.simulation.power.paths[name]
        self._dropped += [node for node in self.nodes if node.id == name]
        self.nodes = [node for node in self.nodes if node.id != name]

    # What the cluster looks like now

    @property
    def domains(self) -> dict[str, list[str]]:
        """Power domain -> its nodes."""
        found: dict[str, list[str]] = {}
        for node in self.nodes:
            found.setdefault(node.domain, []).append(node.id)
        return found

    def has_model(self) -> bool:
        """Return whether all honest nodes that run have applied the command with which the log begins, if there is one."""
        hosts = [host for host in self.simulation.hosts.values() if not host.lied and not host.settings.witness]
        return not any(host.replica.writes.formats.founding for host in hosts if host.replica is not None)

    def archived_log(self) -> ArchivedLog:
        """Return the log on which the honest nodes agree. It reads their disks in memory, so use it before time passes."""

        def read_journal(folder: Path) -> Iterator[Item]:
            return read_disk(self.simulation.hosts[folder.name].disk.without_faults(), folder)

        def read_applied(folder: Path) -> list[tuple[str, bytes]]:
            return [(applied_log.FOLDER, entry) for node, entry in self._applied if node == folder.name]

        # The first entries of a BFT log may be only on the disks of those who have left.
        nodes = self.nodes if self.simulation.lineage is None else [*self.nodes, *self._dropped]
        folders = {node.id: Path(node.id) for node in nodes if not node.lies}
        return ArchivedLog(folders, source_of(self.shape.protocol, read_journal, read_applied), len(self.nodes))

    def digests(self) -> dict[str, tuple[int, bytes]]:
        """Return honest node -> (applied index, digest of its state). A copy is hashed, because a node remembers what it has
        hashed, and its later turns would change."""
        found = {}
        for name, host in self.simulation.hosts.items():
            if host.replica is not None and not host.lied and not host.settings.witness:
                copy = ReplicatedState(self.simulation.machine.make(), self.simulation.first_limits)
                copy.restore(host.replica.state.snapshot())
                found[name] = host.replica.state.applied_index, copy.digest()
        return found

    def pids(self, nodes: Sequence[str]) -> dict[str, int]:
        """Return node -> the id of its process, for those of the nodes that run."""
        return {node: self._processes[node][0] for node in nodes if self.simulation.hosts[node].running}

    def state(self) -> ClusterStatus:
        """Return what `Supervisor.status` does for real processes."""
        silences = [silence_label(domain) for domain in self.domains]
        on_links = {label: fault for label, fault in self.link_faults.active.items() if label not in silences}
        faults = {label: LinkFault(fault.record.kind, list(fault.directions)) for label, fault in on_links.items()}
        # `heal()` goes by this order. Holds come last, so that no fault that is about to end takes what they release.
        for label, fault in sorted(self.message_faults.active.items(), key=lambda item: item[1].kind == "hold"):
            faults[label] = LinkFault(fault.kind, fault.pairs)
        return ClusterStatus(
            cluster=CLUSTER,
            machine=self.simulation.plan.machine,
            started_at=self.begin_us,
            now=self.now(),
            domains={domain: self._domain_state(domain) for domain in self.domains},
            nodes={node.id: self._process_state(node) for node in self.nodes},
            faults=faults,
        )

    def _domain_state(self, domain: str) -> DomainStatus:
        outage = self._under_way.get(domain)
        return DomainStatus(
            power="lit" if outage is None else "dark",
            since=None if outage is None else outage.at,
            silenced=silence_label(domain) in self.link_faults.active,
            nodes=self.domains[domain],
        )

    def _process_state(self, node: VirtualNode) -> NodeStatus:
        host, faults = self.simulation.hosts[node.id], in_order(self.node_faults[node.id].active)
        pid, started_at = self._processes[node.id] if host.running else (None, None)
        last_exit = self.exits.get(node.id)
        if node.domain in self._under_way:
            phase = Phase.DARK
        elif host.running:
            phase = Phase.PAUSED if "pause" in faults else Phase.SERVING
        elif why := host.lost or host.crashed:
            phase = Phase.EXITED
            at_us = last_exit.at_us if last_exit else 0
            last_exit = ProcessExit(code=1, tail=[why], at_us=at_us, expected=False, all_gone=True)
        else:
            phase = Phase.STOPPED
        return NodeStatus(
            domain=node.domain,
            power="dark" if phase is Phase.DARK else "lit",
            phase=phase,
            pid=pid,
            started_at=started_at,
            ready_at=started_at,
            cuts=self.cuts[node.id],
            last_exit=last_exit,
            faults=faults,
        )

    def status(self) -> ClusterStatus:
        """Return what `sim.local.operate.status` does for real processes. It takes no virtual time, and changes nothing."""
        state = self.state()
        state = dataclasses.replace(
            state, nodes={node.id: self._node_report(node, state) for node in self.nodes}, folder=self._folder
        )
        return with_conclusions(state, self.shape.protocol, self.simulation.budget, in_turn=self.simulation.protocol.byzantine)

    def _node_report(self, node: VirtualNode, state: ClusterStatus) -> NodeStatus:
        host, process = self.simulation.hosts[node.id], state.nodes[node.id]
        # A real node could not answer in these cases.
        is_mute = process.phase == Phase.PAUSED or state.domains[node.domain].silenced
        answer = None
        if host.replica is not None and not is_mute:
            answer = ReplicaStatus.read(host.replica.status(host.clock.read(self.now())))
        return dataclasses.replace(
            process,
            status=answer,
            error=f"{node.id} does not answer" if host.running and is_mute else None,
            lies=node.lies or None,
            lies_told=None if host.lies is None else dict(host.lies.counts),
        )

    # Records

    def _started(self, host: Host, records: Sequence[Record]) -> None:
        self._next_pid += 1
        self._processes[host.name] = self._next_pid, self.now()
        self._log(host, "started", {})

    def _ended(self, host: Host) -> None:
        # A real process that is killed has the code -9, for SIGKILL.
        self.exits[host.name] = ProcessExit(code=-9, tail=[], at_us=self.now(), expected=True, all_gone=True)

    def _changed(self, host: Host, view: CoreView) -> None:
        self._log(host, "role", {"role": view.role, "term": view.term, "leader": view.leader})

    def _log(self, host: Host, event: str, fields: dict[str, Any]) -> None:
        self.logs[host.name].append(json.dumps({"event": event, "at_us": self.now(), **fields}, default=str))

    def _trim_trace(self, _: None) -> None:
        """Forget old messages and disk work, but not the faults, nor the roles that the nodes have where the rest begins."""
        assert self.trace is not None
        moments = self.trace.moments
        if len(moments) > 2 * KEPT_MOMENTS:  # trimming copies the list, so it is done seldom
            old = moments[:-KEPT_MOMENTS]
            last_roles = {moment.node: moment for moment in old if moment.kind == "role"}
            lasting = ("fault", "calm", "boot", "down")
            moments[:-KEPT_MOMENTS] = [one for one in old if one.kind in lasting or one is last_roles.get(one.node)]
        self.simulation.timeline.after(_TRIM_EVERY_US, self._trim_trace)
