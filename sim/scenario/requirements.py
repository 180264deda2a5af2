"""What a run needs to be valid follows from its scenario's own cuts, faults and load, unless the table [require] says otherwise.
What no run could meet is refused before it starts."""

import math
from collections.abc import Iterator
from dataclasses import replace
from itertools import chain
from typing import Any, Final

from consensus.quorum import majority
from node.io.config import plugins
from sim.check.verdict import Requirements
from sim.scenario.tables import ALL, ANY_LOAD, PowerCut, Scenario, WriteLoad

_USUAL: Final = Requirements()
IDLE_CHANCE: Final = 1e-4
"""A load that draws its operations at random may happen to send only reads for a while. Limits on pauses allow for any such time
that is more likely than this."""
NEGLIGIBLE: Final = 0.25
"""A limit on pauses stays as it is if the load's own pauses are below this share of it."""
FAILOVER_ROUND_TRIPS: Final = 30
"""Between regions, limits on pauses grow by this many of the longest round trip. Time-outs grow with the round trip, and a
failover can need several elections."""
FAR_MS: Final = 80
"""With round trips of this length, a rank request that needs a quorum may miss its fixed limit of 500 ms without any fault."""
ANY_NUMBER: Final = 100_000_000


def writes_per_s(scenario: Scenario) -> float:
    """Returns how many writes the load sends in a second, as long as the cluster keeps up."""
    load = scenario.workload
    return scenario.writes.per_s if load.machine == "ranking" else load.per_s * (1 - load.read)


def idle_ms(scenario: Scenario) -> float:
    """Returns for how long the load itself may send no write."""
    load = scenario.workload
    if load.machine == "ranking":
        return 1000 / scenario.writes.per_s
    reads_in_a_row = math.log(IDLE_CHANCE) / math.log(load.read) if 0 < load.read < 1 else 0
    return (1 + reads_in_a_row) * 1000 / load.per_s


def with_own_requirements(scenario: Scenario) -> Scenario:
    """Returns the scenario with a fitting value for each key of [require] that its file does not state."""
    cuts, idle = scenario.cuts, idle_ms(scenario)
    trapped = any(cut.trap and not cut.network for cut in cuts)
    round_trip_ms = 2 * max(scenario.cluster.distances_ms.values(), default=0)
    distance_ms = math.ceil(FAILOVER_ROUND_TRIPS * round_trip_ms)
    own: dict[str, Any] = {
        "min_cuts": min(len(cuts), _USUAL.min_cuts),
        # A leader on battery has handed over when the power fails.
        "leader_cut": any(cut.domain == "leader" and not cut.battery_s for cut in cuts),
        "cut_between_write_and_fsync": trapped,
        "unsynced_bytes": trapped,
        "min_writes_per_s": _least_writes_per_s(scenario) if cuts else 0.0,
        "max_outage_ms": _allowing_for(idle, _USUAL.max_outage_ms) + distance_ms,
        "max_progress_ms": _allowing_for(idle, _USUAL.max_progress_ms) + distance_ms,
        "min_writes_in_time": 1.0 if "max_write_ms" in scenario.stated else 0.0,
    }
    if round_trip_ms >= FAR_MS and scenario.workload.machine == "ranking":
        own["rank_requests_may_fail"] = ANY_NUMBER
    unstated = {key: value for key, value in own.items() if key not in scenario.stated}
    return replace(scenario, require=replace(scenario.require, **unstated))


def _least_writes_per_s(scenario: Scenario) -> float:
    planned = writes_per_s(scenario)
    if scenario.workload.machine != "ranking":
        # These clients wait for each answer, so they send few writes while none is acknowledged.
        return min(ANY_LOAD, planned / 10, scenario.workload.clients / scenario.workload.deadline_s / 4)
    return _USUAL.min_writes_per_s if planned >= WriteLoad().per_s else planned / 2


def _allowing_for(idle: float, limit_ms: float) -> float:
    return limit_ms if idle < NEGLIGIBLE * limit_ms else limit_ms + math.ceil(idle)


def why_unsatisfiable(scenario: Scenario, load_s: float = math.inf, *, virtual: bool = False) -> str:
    """Returns why no run of the scenario can pass, with the key to change; an empty string if one can. `load_s`: when the
    training data runs out. `virtual`: whether it runs on virtual time."""
    return next(chain(_unmet_by_cuts(scenario, virtual), _unmet_by_load(scenario, load_s)), "")


def _unmet_by_cuts(scenario: Scenario, virtual: bool) -> Iterator[str]:
    cuts, required = scenario.cuts, scenario.require
    if not (cuts or scenario.faults or scenario.liars) and "min_cuts" not in scenario.stated:
        yield "it has no [[cuts]], [[faults]] or [[liars]]; add one, or set [require] min_cuts = 0 for a run without failures"
    if required.min_cuts > len(cuts):
        yield f"[require] min_cuts is {required.min_cuts}, but it has {len(cuts)} [[cuts]]; add cuts, or remove the key"
    if required.leader_cut and not cuts:
        yield "[require] leader_cut is true, but it has no [[cuts]]; add one, or remove the key"
    of_power = [cut for cut in cuts if not cut.network]
    if required.unsynced_bytes and not of_power:
        yield "[require] unsynced_bytes is true, but no node loses its power; add [[cuts]], or remove the key"
    # Only a simulation sees whether a cut fell there by chance.
    if required.cut_between_write_and_fsync and not any(cut.trap or virtual for cut in of_power):
        yield "[require] cut_between_write_and_fsync is true, but no power cut has trap = true; set that, or remove the key"
    if "max_outage_ms" not in scenario.stated or not required.min_writes_per_s:
        return
    for number, cut in enumerate(cuts, 1):
        if cut.dark_s * 1000 > required.max_outage_ms and (lack := _lack_of_quorum(scenario, cut)):
            yield (
                f"[require] max_outage_ms is {required.max_outage_ms:g}, but no write can be acknowledged for {cut.dark_s:g} s, "
                f"because [[cuts]] number {number} {lack}; raise the key, or remove it"
            )


def _lack_of_quorum(scenario: Scenario, cut: PowerCut) -> str:
    """Returns how a cut leaves no quorum, whichever domain it selects; empty if it may leave one."""
    shape = scenario.cluster
    if plugins.is_plugin(shape.protocol) or shape.founders or any(fault.members for fault in scenario.faults):
        return ""  # the quorum is known only during the run
    quorum = majority(shape.node_names) if shape.committee is None else shape.committee.quorum
    byzantine = {member.node for member in scenario.liars}
    honest = [domain for node, domain in shape.domain_of.items() if node not in byzantine]
    if cut.domain == ALL:
        left = 0
    elif cut.domain in shape.domain_of.values():
        left = len(honest) - honest.count(cut.domain)
    else:
        spared = {shape.domain_of[node] for node in byzantine}
        left = len(honest) - min((honest.count(domain) for domain in honest if domain not in spared), default=0)
    return f"leaves {left} honest nodes of {shape.nodes} with power, and a quorum is {quorum}" if left < quorum else ""


def _unmet_by_load(scenario: Scenario, load_s: float) -> Iterator[str]:
    required, planned = scenario.require, writes_per_s(scenario)
    if not planned:
        yield "[workload] read is 1, so nothing is written that could be lost; lower it"
        return
    if scenario.cuts and required.min_writes_per_s > planned:
        yield f"[require] min_writes_per_s is {required.min_writes_per_s:g}, but the load sends {planned:g}; lower the key"
    for key, applies in (("max_outage_ms", scenario.cuts and required.min_writes_per_s), ("max_progress_ms", scenario.faults)):
        if applies and getattr(required, key) < 1000 / planned:
            yield f"[require] {key} is {getattr(required, key):g}, but the load sends a write only every {1000 / planned:.0f} ms"
    needed = [(f"[[cuts]] number {number}", cut.at_s) for number, cut in enumerate(scenario.cuts[: required.min_cuts], 1)]
    needed += [(f"[[faults]] number {number}", fault.at_s) for number, fault in enumerate(scenario.faults, 1)]
    for name, at_s in needed:
        if at_s > load_s:
            yield (
                f"{name} has at_s = {at_s:g}, but the training data ends after {max(load_s, 0):.1f} s; "
                "begin it earlier, lower [writes] per_s, or replay more [writes] interactions"
            )
