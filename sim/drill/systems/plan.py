"""Fits a scenario to a system, or refuses it."""

from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from typing import Final

from node.wording import counted
from sim.faults.catalogue import IN_SCENARIOS
from sim.scenario import scenario as scenarios
from sim.scenario.scenario import ALL, MAX_NODES, Scenario, ScenarioError, ScenarioFault
from sim.systems.system import System, offers

TIME_LIMITS: Final = ("max_outage_ms", "max_progress_ms")
"""Keys of [require] whose defaults, and whose values in shipped scenarios, are promises of Ridethrough."""


@dataclass(slots=True, frozen=True)
class Subject:
    """The system under test, and how it is tested."""

    name: str
    system: System
    no_loss: str = ""
    """Why cuts drop no unsynced data; empty if they do."""
    no_disks: str = ""
    """Why this machine cannot give each node a disk that hangs; empty if it can."""
    no_network: str = ""
    """Why it cannot give each node a network of its own; empty if it can."""
    time_limits: Collection[str] = ()
    """Those of `TIME_LIMITS` that are checked."""
    allow_stale_reads: bool = False


def fit(scenario: Scenario, subject: Subject) -> tuple[Scenario, list[str]]:
    """Return the scenario for the system's nodes and a key-value load, and sentences that say what was changed. Raises
    ScenarioError if a cut or a fault is not possible."""
    nodes = subject.system.nodes
    if nodes > MAX_NODES:
        raise ScenarioError(f"{subject.name}: `nodes` must be from 1 to {MAX_NODES}, not {nodes!r}")
    domains = min(scenario.cluster.domains, nodes)
    if obstacle := next(_obstacles(scenario, subject, domains), ""):
        raise ScenarioError(f"{scenario.name} cannot run with {subject.name}: {obstacle}")
    changes = []
    if scenario.workload.machine != "kv":
        changes.append(f"a key-value load replaces the scenario's ({scenario.workload.machine})")
    if scenario.cluster.nodes != nodes:
        changes.append(f"{subject.name} runs on {counted(nodes, 'node')}, not on the scenario's {scenario.cluster.nodes}")
    fitted = scenarios.on_cluster(
        scenarios.with_machine(scenario, "kv"), nodes, domains, "raft", "kv", scenario.cluster.placement
    )
    required = replace(
        fitted.require,
        leader_cut=fitted.require.leader_cut and knows_leader(subject.system),
        cut_between_write_and_fsync=False,
        unsynced_bytes=False,
        min_writes_per_s=0,
    )
    stated = tuple(key for key in fitted.stated if key not in TIME_LIMITS or key in subject.time_limits)
    return replace(fitted, require=required, stated=stated), changes


def knows_leader(system: System) -> bool:
    return system.nodes == 1 or offers(system, "leads")


def _obstacles(scenario: Scenario, subject: Subject, domains: int) -> Iterator[str]:
    shape = scenario.cluster
    no_leader = "" if knows_leader(subject.system) else "needs to know who leads; add the method `leads`, or name the target"
    if scenario.liars or shape.witnesses or shape.founders or shape.protocol != "raft":
        yield "its protocol, witnesses, founders or Byzantine nodes are Ridethrough's own; `durability` fits every system"
    if shape.placement and shape.nodes != subject.system.nodes:
        yield f"[cluster] placement has {shape.nodes} nodes, and the system has {subject.system.nodes}"
    if shape.regions:
        yield "the links of another program cannot be delayed; remove [cluster] regions"
    for number, cut in enumerate(scenario.cuts, 1):
        where = f"[[cuts]] number {number}"
        dark = sum(other.at_s + other.dark_s > cut.at_s for other in scenario.cuts[: number - 1])
        if cut.battery_s:
            yield f"{where}: another program cannot be told that it runs on battery"
        if cut.network and subject.no_network:
            yield f"{where} needs network namespaces: {subject.no_network}"
        if cut.domain == "leader" and no_leader:
            yield f"{where} {no_leader}"
        if cut.domain != ALL and not cut.after_recovery and dark >= domains:
            yield f"{where} needs more power domains than {domains}"
    for number, fault in enumerate(scenario.faults, 1):
        if obstacle := _fault_obstacle(fault, subject, no_leader):
            yield f"[[faults]] number {number} ({fault.kind}) {obstacle}"


def _fault_obstacle(fault: ScenarioFault, subject: Subject, no_leader: str) -> str:
    if not fault.entry.any_program:
        possible = [name for name, kind in IN_SCENARIOS.items() if kind.any_program]
        return f"is not possible with another program; possible are {', '.join(possible)}"
    if fault.entry.hits_links and subject.system.nodes == 1 and not fault.pairs:
        return "needs links between nodes, and this system has one node"
    if fault.entry.hits_links and subject.no_network:
        return f"needs network namespaces: {subject.no_network}"
    if fault.entry.holds_up_syncs and subject.no_disks:
        return f"needs a disk for each node: {subject.no_disks}"
    return no_leader if fault.aims_at else ""
