"""A simulated cluster for drills, which are rehearsals of power cuts and other failures. The replicas, the bytes of their
journals and the clients are the same as in a real cluster. Disks, network, power and time are simulated.

Everything except the real duration of a run depends only on the scenario (the description of the drill) and the seed. *Oracles*
check invariants at every step.
"""

from __future__ import annotations

import json
import math
import time
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any, Final, cast

import trio

from consensus import marks
from consensus.core import CoreView
from node.io.client.client import Client
from node.io.client.types import EventHook
from node.io.config import plugins
from node.io.server.applied_log import AppliedLog
from sim.check.audit.signatures import Signatures
from sim.check.history import Operation
from sim.faults.byzantine.committee import CLUSTER, EPOCH, notary
from sim.faults.byzantine.lie_counts import LIES_FILE
from sim.faults.byzantine.naming import strategy_name
from sim.scenario import targets
from sim.scenario.scenario import Scenario, ScenarioError
from sim.virtual.clients.dialling import Dialler
from sim.virtual.cluster_control import ClusterControl
from sim.virtual.faults.running import Running
from sim.virtual.host import Host
from sim.virtual.observed import oracles_of
from sim.virtual.oracles.leader_stability import LeaderStability
from sim.virtual.scenario_plan import plan_of, seconds_of
from sim.virtual.subjects import SubjectError
from sim.virtual.trace import Trace
from sim.virtual.trio_clock import WorldClock
from sim.virtual.world import World

SHORT_S: Final = 40.0
"""Events and messages are only recorded in runs of at most this many seconds. Reports cannot show more."""


@dataclass(slots=True, frozen=True)
class Machine:
    """A node as drills see it. `domain`: its power domain (the nodes with a common power supply). `lies`: the strategy of a
    Byzantine node, empty for an honest one."""

    id: str
    domain: str
    lies: str = ""


class DrillWorld(World):
    """A simulated cluster whose clients are the project's own (`node.io.client`)."""

    def make_client(self, name: str) -> Any:
        """Returns the network endpoint for one of these clients."""
        return Dialler(self, name)


class VirtualCluster:
    """Implements `sim.drill.cluster.Cluster`, the interface that drills use. Use it in a `with` block."""

    links = "virtual"
    begin_us = 0

    def __init__(self, scenario: Scenario, seed: int, folder: Path, trace_messages: bool) -> None:
        """`folder`: the folder of the run; the disks of the nodes are written there at the end. `trace_messages`: record every
        message for reports, if the run is short. Raises ScenarioError if the scenario cannot run on virtual time."""
        self._seed, self._folder = seed, folder
        shape = scenario.cluster
        domains = targets.deal(shape.nodes, shape.domains)
        liars = {liar.node: strategy_name(liar.strategy) for liar in scenario.liars}
        self.nodes = [Machine(name, domain, liars.get(name, "")) for name, domain in domains.items()]
        self.trace = Trace() if trace_messages and seconds_of(scenario) <= SHORT_S else None
        try:
            plan = plan_of(scenario, seed, domains)
            world = self.world = DrillWorld(plan, oracles_of(plan), self.trace, on_crash="go_on")
        except (SubjectError, ValueError) as error:
            raise ScenarioError(f"[cluster]: {error}") from None
        self._applied: list[tuple[str, bytes]] = []
        """(node, encoded entry) for each entry that a node has applied. Only recorded if the protocol is a plugin. Real nodes
        write this record themselves (`node.io.server.applied_log`)."""
        if plugins.is_plugin(plan.protocol):
            world.observers.entered.append(lambda host, entry: self._applied.append((host.name, entry)))
        self._clock = WorldClock(world.timeline, world.verdicts)
        self._diallers = {dialler.name: dialler for dialler in cast("list[Dialler]", world.clients)}
        for dialler in self._diallers.values():
            dialler.clock = self._clock
        shapes = {f"fault {number}": fault.what for number, fault in enumerate(scenario.faults, 1)}
        self.control = ClusterControl(world, self._clock, domains, shapes, list(self._diallers.values()))
        self.act = self.control.act
        self._lying: list[Running] = []
        self._real_s = 0.0
        self.violation = ""
        """The violation that ended the run, with the name of the oracle first."""

    @property
    def signatures(self) -> Signatures | None:
        """An object that checks the signatures of the nodes' messages. None if the protocol does not sign messages."""
        if self.world.protocol.requests is None:
            return None
        keys = notary(tuple(self.world.names), self.world.plan.clients)
        return Signatures(CLUSTER, EPOCH, keys.verify)

    def __enter__(self) -> VirtualCluster:
        marks.clear()
        world = self.world
        for node in self.nodes:
            if node.lies:
                self._make_byzantine(node)
        world.begin()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        """Nothing to clean up."""

    def _make_byzantine(self, node: Machine) -> None:
        world = self.world
        if world.protocol.liar is None:
            raise ScenarioError(f"[[liars]]: the protocol {world.protocol.name} does not tolerate Byzantine nodes")
        strategy = world.protocol.liar(world, node.id, node.lies, world.streams.of(f"liar/{node.id}"))
        running = Running(world, self.control.begin("byzantine", {"node": node.id, "variant": node.lies}))
        self._lying.append(running)
        world.hosts[node.id].lie(strategy, running)

    # ------------------------------------------------------------------------------------------------ used by drills

    def now(self) -> int:
        """Returns the virtual time in microseconds."""
        return self.world.timeline.now

    def run(self, program: Callable[[], Awaitable[None]]) -> None:
        """Run a trio program on virtual time. If an oracle finds a violation, the program ends early, without an error."""
        began = time.perf_counter()
        world = self.world
        self._clock.run(program, self._seed)
        verdict = self._clock.verdict
        if verdict is None:
            try:
                for hook in world.observers.finished:
                    hook()
            except world.verdicts as late:
                verdict = late
        if verdict is not None:
            name, text = getattr(verdict, "oracle", "stopped"), getattr(verdict, "text", str(verdict))
            self.violation = f"{name}: {text}"
            if self.trace is not None:
                nodes = getattr(verdict, "nodes", [])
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
            domain = self.world.power.paths[host.name].split("/")[1]
            note("role", node=host.name, domain=domain, role=view.role, term=view.term)

        self.control.note = note
        self.world.observers.changed.append(changed)
        try:
            yield receive
        finally:
            self.world.observers.changed.remove(changed)

    def memory(self) -> Mapping[str, tuple[int, int, int]]:
        """Always empty: all nodes share one process, so their memory use cannot be measured."""
        return {}

    def asked(self, operation: Operation) -> None:
        """Tell the oracles that a client has started an operation."""
        self.world.asked(operation)

    def answered(self, operation: Operation) -> None:
        """Tell the oracles that an operation has its outcome."""
        self.world.answered(operation)

    # --------------------------------------------------------------------------------------------- files of the run

    def data_folders(self) -> Mapping[str, str]:
        """Returns for each node where its files are, as a path below the folder of the run."""
        return {node.id: f"cluster/nodes/{node.id}/data" for node in self.nodes}

    def facts(self) -> dict[str, Any]:
        """Returns what only a simulated cluster can report about the run, such as the violation. Also writes the nodes' disks to
        the folder of the run."""
        world = self.world
        for name, place in self.data_folders().items():
            disk, data = world.hosts[name].disk, self._folder / place
            data.mkdir(parents=True, exist_ok=True)
            for file in disk.listing():
                (data / file).write_bytes(disk.contents(file))
            if self._applied:
                log = AppliedLog(data)
                for host, entry in self._applied:
                    if host == name:
                        log.add(entry)
                log.close()
        for node in self.nodes:
            lies = world.hosts[node.id].lies
            if node.lies and lies is not None:
                counts = {"strategy": node.lies, "seed": self._seed, "lies": dict(sorted(lies.counts.items()))}
                path = self._folder / "cluster" / "nodes" / node.id / LIES_FILE
                path.write_text(json.dumps(counts) + "\n", encoding="utf-8")
        for running in self._lying:
            self.control.end(running.fault, sum(running.effects.values()))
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
