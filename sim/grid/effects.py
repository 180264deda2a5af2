"""Finds the varied keys that cannot change what a grid measures. They would give a flat line that looks like a finding."""

import random
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from node.io.config import plugins
from node.io.config.config import Storage, Timing
from sim.drill.run import VIRTUAL, PreparedDrill
from sim.scenario import targets
from sim.scenario.scenario import PowerCut, Scenario, ScenarioFault
from sim.systems.system import offers
from sim.virtual.drills.scenario_plan import plan_of

OF_VERDICT: Final = ("name", "title", "hypothesis", "evaluate_last", "compare_with_reference", "require", "steady")
"""Keys and tables that describe or judge a run, and do not change it."""
_CONSISTENCY: Final = ("linearizable", "bounded", "any", "max_age_ms")


def why_ignored(key: str, machines: set[str], of_system: bool) -> str:
    """Returns why no run with one of these state machines reads a key; empty if one does."""
    table = key.partition(".")[0]
    if of_system and table in ("cluster", "protections") and key not in ("cluster.domains", "cluster.placement"):
        return "another system has the nodes and settings of its class"
    if key == "workload.machine":
        return "another system always gets a key-value load" if of_system else ""
    if table in ("writes", "rank") and "ranking" not in machines:
        return f"[{table}] is the load on a ranking model, and these runs have that of [workload]"
    if table == "workload" and machines == {"ranking"}:
        return "these runs have a ranking model, whose load is in [writes] and [rank]"
    return ""


def why_without_effect(key: str, drill: PreparedDrill, event: PowerCut | ScenarioFault | None) -> str:
    """Returns why a key changes nothing in the figures of a drill; empty if it may. `event`: the cut or fault that has it."""
    scenario = drill.scenario
    table, name = key.partition(".")[0], key.rpartition(".")[2]
    if reason := why_ignored(key, {scenario.workload.machine}, drill.subject is not None):
        return reason
    if key == "require.max_write_ms":
        return ""  # it says which writes are in time
    if table in OF_VERDICT or name == "progress":
        return "it changes only how a run is named or judged"
    if key.startswith(("cluster.timing.", "cluster.storage.")):
        return _of_setting(key, drill)
    if event is not None:
        return _of_event(name, event, drill)
    return next((reason for keys, holds, reason in _dependencies(drill) if holds and key in keys), "")


def _of_setting(key: str, drill: PreparedDrill) -> str:
    _, table, name = key.split(".")
    protocol, byzantine = drill.scenario.cluster.protocol, drill.scenario.cluster.committee is not None
    if name == "reserve_bytes":
        return "no disk of a drill runs full"
    if name == "session_ttl_s" and byzantine:
        return f"sessions do not expire with the protocol {protocol}"
    if (
        plugins.is_plugin(protocol)
        and not byzantine
        and drill.options.world != VIRTUAL
        and name in ("heartbeat_ms", "election_ms")
    ):
        return ""  # a real node offers them to the plugin
    usual = getattr(Timing() if table == "timing" else Storage(), name)
    if _given_to_nodes(drill.scenario, table, {name: usual}) == _given_to_nodes(drill.scenario, table, {name: usual + 1}):
        return f"the protocol {protocol} does not use it"
    if name == "settle_s":
        return "all nodes of a drill have the same priority"
    return ""


def _given_to_nodes(scenario: Scenario, table: str, values: dict[str, int]) -> object:
    """A simulation derives these from a configuration as a real node does. A key that does not change them is not used."""
    shape = replace(scenario.cluster, timing=values if table == "timing" else {}, storage=values if table == "storage" else {})
    plan = plan_of(replace(scenario, cluster=shape), 1, shape.domain_of)
    return plan.timing, plan.settings


def _of_event(name: str, event: PowerCut | ScenarioFault, drill: PreparedDrill) -> str:
    shape = drill.scenario.cluster
    if name == "wait_for_failover_s" and shape.committee is not None:
        return f"with the protocol {shape.protocol}, the leader changes with every block, so nothing waits for a failover"
    if isinstance(event, PowerCut):
        if name == "trap" and event.network:
            return "only the network loses power in this cut"
        if name == "trap" and drill.subject is not None:
            return "a cut cannot wait for an fsync in another program"
    elif event.shape and not targets.directions(event, shape.domain_of, "n1", random.Random(0)):
        return f"the shape {event.shape} selects no link in this cluster"
    return ""


def _dependencies(drill: PreparedDrill) -> Iterator[tuple[list[str], bool, str]]:
    """Yield keys, whether the rest of the scenario makes them idle, and why it would."""
    scenario, subject = drill.scenario, drill.subject
    load, rank = scenario.workload, scenario.rank
    is_ranking = load.machine == "ranking"
    of_reads = [f"workload.{name}" for name in _CONSISTENCY]
    of_requests = [f"rank.{name}" for name in (*_CONSISTENCY, "k", "patience_ms", "popular", "retries", "hedge_ms")]
    of_serving = ["cluster.rank_per_s", "protections.refuse_late", "protections.cheaper", "protections.retry_budget"]
    if subject is not None:
        yield of_reads, True, "another system answers reads with the consistency that its class asks for"
        yield ["workload.deadline_s"], True, "the client of another system has its own timeout"
        yield ["workload.cas"], not offers(subject.system, "compare_and_set"), "the system has no method `compare_and_set`"
    elif is_ranking:
        yield [*of_requests, "rank.fallback_after_ms", *of_serving], not rank.per_s, "[rank] per_s is 0"
        yield ["rank.max_age_ms"], not rank.bounded, "[rank] bounded is 0"
        yield ["protections.retry_budget"], not rank.retries, "[rank] retries is 0"
    else:
        yield [*of_reads, "workload.patience_ms", *of_serving], not load.read, "[workload] read is 0"
        yield ["workload.max_age_ms"], not load.bounded, "[workload] bounded is 0"
        yield ["workload.keys", "workload.cas"], load.machine != "kv", "your state machine chooses its own operations"
        yield ["protections.cheaper", "protections.retry_budget"], True, "it is about rank requests"
    yield ["cluster.cold_s"], not scenario.cluster.rank_per_s, "[cluster] rank_per_s is 0, so nodes are not slower at first"
    yield ["stop.seconds"], not scenario.stop.in_time, "[stop] in_time is 0"
    last_end_s = max([*(cut.end_s for cut in scenario.cuts), *(fault.end_s for fault in scenario.faults)], default=0)
    yield ["seconds"], 0 < scenario.seconds < last_end_s, f"the load outlasts the cuts and faults, which end at {last_end_s:g} s"
