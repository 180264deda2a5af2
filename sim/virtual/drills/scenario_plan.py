"""Converts a scenario to the plan of a simulated run."""

from dataclasses import dataclass, field, replace
from typing import Any

from consensus.hashing import BLAKE3
from node.io.config import config, plugins
from node.io.schema import bounds
from node.io.server.protocols import bft_times, raft_times
from sim.scenario.scenario import Scenario, ScenarioError, serving_of
from sim.virtual.plan import Plan


def seconds_of(scenario: Scenario) -> float:
    """Returns the minimum duration of a scenario's load in seconds: what the scenario says, or the end of the last cut or fault
    if that is later."""
    ends = [cut.at_s + cut.dark_s for cut in scenario.cuts]
    ends += [fault.at_s + fault.for_s for fault in scenario.faults]
    return max([scenario.seconds, *ends])


@dataclass(frozen=True, slots=True)
class NodeTables:
    """The tables of a node's config.toml that matter in a simulation."""

    timing: config.Timing = field(default_factory=config.Timing)
    limits: config.Limits = field(default_factory=config.Limits)
    storage: config.Storage = field(default_factory=config.Storage)
    serving: config.Serving = field(default_factory=config.Serving)


def plan_of(scenario: Scenario, seed: int, domains: dict[str, str]) -> Plan:
    """Returns the plan for a scenario, without its faults. `domains`: node -> its power domain. The default settings are those
    of a node's config.toml. Raises ScenarioError."""
    serving: dict[str, Any] = serving_of(scenario)
    tables = NodeTables(
        timing=config.Timing(**_known(scenario.cluster.timing, config.Timing(), "timing")),
        storage=config.Storage(**_known(scenario.cluster.storage, config.Storage(), "storage"), hash=BLAKE3),
        serving=config.Serving(**serving),
    )
    # The drill uses one more client to ask nodes for their status, and to change the members.
    clients = 1 + (scenario.workload.clients if scenario.workload.machine != "ranking" else 0)
    plan = plan_with(tables, scenario, seed, clients)
    return replace(plan, domains=tuple(f"site/{domain}/{name}" for name, domain in domains.items()))


def plan_with(tables: NodeTables, scenario: Scenario, seed: int, clients: int) -> Plan:
    """Returns a plan for the scenario's nodes with these settings, still without their power domains. The last of the clients may
    change the members."""
    timing, limits, serving, committee = tables.timing, tables.limits, tables.serving, scenario.cluster.committee
    timeout: dict[str, int] = {}
    if not plugins.is_plugin(scenario.cluster.protocol):
        timeout = {"election": timing.election_ms * 1000} if committee is None else {"round": timing.round_ms * 1000}
    return Plan(
        seed,
        protocol=scenario.cluster.protocol,
        machine=scenario.workload.machine,
        nodes=scenario.cluster.nodes,
        founders=scenario.cluster.founders,
        witnesses=scenario.cluster.witnesses,
        clients=clients,
        timing=_core_times(scenario, tables),
        committee=None if committee is None else (committee.stop, committee.lie),
        settings={
            "barrier": timing.barrier_ms * 1000,
            "fresh": timing.fresh_ms * 1000,
            **timeout,
            "digest": timing.digest_ms * 1000,
            "session_ttl": timing.session_ttl_s * 1_000_000,
            "max_command_bytes": limits.max_command_bytes,
            "max_sessions": limits.max_sessions,
            "max_result_bytes": limits.max_result_bytes,
            "max_state_bytes": limits.max_state_bytes,
            "hash": tables.storage.hash,
            "operator": f"c{clients}",
            "queries_in_queue": limits.queries_in_queue,
            "snapshot_bytes": tables.storage.snapshot_bytes,
            "model": serving.model_us,
            "cold": serving.cold_ms * 1000,
            "refuse_late": serving.refuse_late,
            "cheaper": serving.cheaper,
        },
    )


def _core_times(scenario: Scenario, tables: NodeTables) -> dict[str, int]:
    """Returns the time-outs and limits of the protocol, computed as `node.io.server.protocols` does for a real node. Of plugins,
    only those with a committee get any."""
    timing = tables.timing
    if plugins.is_plugin(scenario.cluster.protocol):
        return {} if scenario.cluster.committee is None else {"idle": timing.idle_ms * 1000, "round": timing.round_ms * 1000}
    if scenario.cluster.committee is None:
        return raft_times(timing, tables.limits, tables.storage)
    return {
        **bft_times(timing),
        "snapshot_bytes": tables.storage.snapshot_bytes,
        "author_bytes": tables.limits.max_inflight_bytes,
        "switch_height": 1,  # as in a new cluster, power domains take turns as leaders
        "probation_height": 1,
        "probation_from_start": 1,
    }


def _known(given: dict[str, int], defaults: Any, table: str) -> dict[str, Any]:
    """Returns the numbers in a table of config.toml: the values in `given`, and `defaults` for the others. Raises ScenarioError
    for a setting that is out of range or has no effect in a simulated run."""
    numbers = bounds(type(defaults))
    numbers.pop("reserve_bytes", None)
    for key, value in given.items():
        if key not in numbers:
            raise ScenarioError(
                f"[cluster] {table}: {key!r} is no setting of simulated runs; known settings: {', '.join(numbers)}"
            )
        if wrong := numbers[key](value):
            raise ScenarioError(f"[cluster] {table}: {key} {wrong}")
    return {name: given.get(name, getattr(defaults, name)) for name in numbers}
