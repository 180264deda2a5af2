"""Runs a case as a drill that only measures: it ends with its fault, and gets no verdict."""

import itertools
import shutil
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import trio

from node import kv, ranking
from node.admin.errors import ClusterError
from node.io.client.types import EventHook
from node.io.config.config import BFT, RAFT
from node.io.monitoring.alarms import BY_NAME
from sim.bench.sickness.cases import BFT_DOMAIN, DEAD, ETCD, WRITES_PER_S, Case
from sim.bench.sickness.figures import GRACE_S, Writes
from sim.check.history import WRITER, iterate_history
from sim.check.records import TOOK_EFFECT
from sim.drill.live import Live
from sim.drill.load import Load, OperationRecorder
from sim.drill.program import UNDER_LOAD, Drill, DrillOrder
from sim.drill.ridethrough_drill import RidethroughDrill
from sim.drill.run import VIRTUAL, DrillOptions, PreparedDrill, prepare, run_program
from sim.drill.system_drill import ObserverView, SystemDrill
from sim.drill.systems.connection import NodeConnection
from sim.drill.systems.load import SystemLoad
from sim.drill.systems.world import SystemDrillWorld
from sim.drill.world import DrillWorld, RidethroughWorld
from sim.foreign.isolation import Isolation, in_isolation
from sim.local.drill_world import started
from sim.local.folder.layout import NAMESPACES, RELAY
from sim.report.run_folder import iterate_metrics, read_facts
from sim.scenario.tables import nodes_named
from sim.systems.etcd import Etcd
from sim.virtual.drills.drill_world import VirtualDrillWorld

ATTEMPTS: Final = 10
SEED_STEP: Final = 10_000
"""If the leader's domain is too small for the case, the drill begins again with a seed that is this much higher."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Observation:
    """What happened during the fault of one drill."""

    writes: Writes
    sick: list[str]
    alarms: dict[str, list[str]]
    """Node -> the alarms that named it, from `GRACE_S` after the fault began."""
    links: str
    command: str
    """Runs the same scenario as a whole drill."""


class FiveEtcds(Etcd):
    nodes = 5


class _WrongLeader(Exception):
    """The leader is in a domain of another size than the case needs."""


class _MeasuringDrill[AnyWorld: DrillWorld](Drill[AnyWorld]):
    def _may_end(self, seconds: float) -> bool:
        assert self._outages is not None
        assert self._faults is not None
        return bool(self._outages.end_times or self._faults.end_times)

    async def _catch_up(self) -> list[str]:
        return ["a benchmark does not wait for the nodes"]


class _OwnDrill(_MeasuringDrill[RidethroughWorld], RidethroughDrill):
    """A drill of Raft or BFT."""


class _OpenLoop(SystemLoad):
    """Writes at a fixed rate through a member outside the leader's domain. That is the best choice that a client could make,
    because this member stays healthy, and passes the writes on to whoever leads."""

    async def run(self, enough: Callable[[float], bool]) -> None:
        domain_of = {member.id: member.domain for member in self._world.nodes}
        sick_domain = domain_of.get(self._observer.leader or "")
        node = next(place for place in self._world.places if domain_of[place.name] != sick_domain)
        idle: list[NodeConnection] = []

        async def write(key: str) -> None:
            connection = idle.pop() if idle else self._observer.connect(node)
            command = kv.put(key.encode(), key.encode())
            operation = await self._change(WRITER + node.name, node, command, connection.write(key, key))
            if operation.outcome == "ok":
                self._observer.acknowledged(operation.invoke)
            idle.append(connection)

        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            for number in itertools.count():
                await trio.sleep_until(began + number / WRITES_PER_S)
                if enough(number / WRITES_PER_S):
                    break
                nursery.start_soon(write, f"key-{number}")
        for connection in idle:
            connection.close()


class _EtcdDrill(_MeasuringDrill[SystemDrillWorld], SystemDrill):
    async def _new_load(self, recorder: OperationRecorder, events: EventHook) -> Load:
        await self._observer.prepare()
        if await ObserverView(self._observer).find_leader() is None:
            raise ClusterError("etcd has no leader")
        return _OpenLoop(self.scenario.workload, self._observer, recorder, self.seed)


def observe(case: Case, world: str, seed: int, folder: Path) -> Observation:
    """Run a case in a new folder within `folder`. Raises like `sim.drill.run.run_drill`, and ClusterError also if the drill shows
    nothing about the case."""
    options = DrillOptions(world=world, synthetic=case.system == RAFT)
    if case.system == ETCD:
        options = replace(options, system=ETCD if case.domain_size == 1 else FiveEtcds)
    if case.system == RAFT:
        ranking.warm()

    def with_processes(machine: Isolation) -> Observation:
        # Where possible, our nodes get the network that etcd has, in which real TCP meets the faults.
        links = RELAY if machine.no_network or case.is_delay else NAMESPACES
        return _observe(case, replace(options, links=links), seed, folder)

    return _observe(case, options, seed, folder) if world == VIRTUAL else in_isolation(with_processes)


def _observe(case: Case, options: DrillOptions, first_seed: int, folder: Path) -> Observation:
    for seed in range(first_seed, first_seed + ATTEMPTS * SEED_STEP, SEED_STEP):
        drill = prepare(case.tables(), options, seed, folder / f"{case.name}-{seed}")
        try:
            _run(case, drill)
            return _read(case, drill)
        except* _WrongLeader:
            shutil.rmtree(drill.folder)
    raise ClusterError(f"in {ATTEMPTS} attempts, the leader was never in a domain of {case.domain_size}")


def _run(case: Case, drill: PreparedDrill) -> None:
    scenario, folder = drill.scenario, drill.folder
    is_checked = False

    def check_first_leader(live: Live) -> None:
        nonlocal is_checked
        if live.phase == UNDER_LOAD and live.leader is not None and not is_checked:
            is_checked = True
            _sick_nodes(case, drill, scenario.cluster.domain_of[live.leader])

    order = DrillOrder(
        scenario=scenario, stream=drill.stream, folder=folder, seed=drill.seed, command=drill.command, watcher=check_first_leader
    )
    if drill.subject is not None:
        run_program(_EtcdDrill, SystemDrillWorld(drill.subject, scenario, folder), order)
    elif drill.options.world == VIRTUAL:
        run_program(_OwnDrill, VirtualDrillWorld(scenario, drill.seed, folder, trace_messages=False), order)
    else:
        run_program(_OwnDrill, started(scenario, folder, drill.options.links, None), order)
    shutil.rmtree(folder / "cluster", ignore_errors=True)  # nobody reads the disks, and there may be hundreds of runs


def _sick_nodes(case: Case, drill: PreparedDrill, leading_domain: str) -> list[str]:
    """Return the nodes that the fault hits. Raises _WrongLeader."""
    nodes = nodes_named(BFT_DOMAIN if case.system == BFT else leading_domain, drill.scenario.cluster.domain_of)
    if len(nodes) != case.domain_size:
        raise _WrongLeader
    return nodes


def _read(case: Case, drill: PreparedDrill) -> Observation:
    facts = read_facts(drill.folder)
    if facts["surprises"]:
        raise ClusterError("; ".join(facts["surprises"]))
    if "oracles" in facts and facts["oracles"]["violation"]:
        raise ClusterError(f"an oracle has found a violation; see it with: {drill.command}")
    if case.sickness == DEAD:
        begin_us, domain = facts["cuts"][0]["at_us"], facts["cuts"][0]["domain"]
    else:
        fault = facts["faults"][0]
        if not fault[TOOK_EFFECT]:
            raise ClusterError("the fault had no effect")
        begin_us, domain = fault["at_us"], drill.scenario.cluster.domain_of.get(fault["leader"] or "", "")
    end_us = begin_us + round((case.seconds + case.onset_s) * 1e6)

    writes = Writes.during(iterate_history(drill.folder / "history.jsonl"), begin_us, end_us)
    if case.sickness == DEAD and not writes.acknowledged_per_s(GRACE_S):
        raise ClusterError("no write was acknowledged beside the dead domain")
    alarms = _alarms(drill.folder, begin_us + round(GRACE_S * 1e6), end_us)
    sick = _sick_nodes(case, drill, domain)
    return Observation(writes=writes, sick=sick, alarms=alarms, links=facts["links"], command=drill.command)


def _alarms(folder: Path, begin_us: int, end_us: int) -> dict[str, list[str]]:
    """Return node -> the alarms that blamed it at some time in this span."""
    active: set[tuple[str, str]] = set()
    for row in iterate_metrics(folder):
        if row.get("event") != "alarm" or row["t"] >= end_us or BY_NAME[row["alarm"]].is_observation:
            continue
        if row["raised"]:
            active.add((row["node"], row["alarm"]))
        elif row["t"] < begin_us:
            active.discard((row["node"], row["alarm"]))
    alarms: dict[str, list[str]] = {}
    for node, name in sorted(active):
        alarms.setdefault(node, []).append(name)
    return alarms
