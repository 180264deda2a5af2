"""The rules that concern several keys of a scenario. Each function raises ScenarioError; `where` is the beginning of its text."""

import dataclasses
from collections.abc import Sequence

from consensus.bft.committee import CommitteeError
from consensus.quorum import max_witnesses
from node.io.config import plugins
from node.io.config.abilities import NEEDS_BYZANTINE, abilities_of
from node.io.config.plugins import PluginError
from node.io.schema import shown, suggest
from sim.faults import catalogue, shapes
from sim.faults.byzantine import naming
from sim.faults.byzantine.naming import ByzantineSetupError
from sim.faults.fault_keys import TRUNCATE
from sim.scenario.regions import ROUND_TRIPS_MS
from sim.scenario.tables import (
    ALL,
    LEADER_DOMAIN,
    MEMBERS,
    OTHERS,
    OUTSIDE,
    POISON,
    ClusterShape,
    PowerCut,
    Scenario,
    ScenarioError,
    ScenarioFault,
    check_placement,
)


def check_scenario(scenario: Scenario, where: str) -> None:
    check_shape(scenario.cluster, where)
    check_cuts(scenario.cuts, scenario.cluster, where)
    for name, mixture in (("rank", scenario.rank), ("workload", scenario.workload)):
        shares = mixture.any + mixture.bounded + mixture.linearizable
        if not 0.999 < shares < 1.001:
            raise ScenarioError(f"{where}: [{name}] any + bounded + linearizable must add up to 1, not {shares:g}")
    check_committee(scenario.cluster, where)
    check_byzantine(scenario, where)
    _check_workload(scenario, where)
    check_faults(scenario, where)


def check_shape(shape: ClusterShape, where: str) -> None:
    """Check that the numbers in [cluster] fit together."""
    try:
        check_placement(shape.placement, shape.nodes, shape.domains)
    except ValueError as error:
        raise ScenarioError(f"{where}: [cluster] {error}") from None
    if shape.founders > shape.nodes or (shape.founders and shape.protocol != "raft"):
        raise ScenarioError(f"{where}: [cluster] founders must be at most the number of nodes, and needs the protocol raft")
    most = max_witnesses(shape.nodes)
    if shape.witnesses > most or (shape.witnesses and shape.protocol != "raft"):
        raise ScenarioError(
            f"{where}: [cluster] witnesses: at most {most} of {shape.nodes} nodes, and only with the protocol raft"
        )
    if shape.domains > shape.nodes:
        raise ScenarioError(
            f"{where}: [cluster] domains must be from 1 to the number of nodes, {shape.nodes}, not {shape.domains}"
        )
    _check_regions(shape, where)


def _check_regions(shape: ClusterShape, where: str) -> None:
    for region in (*shape.regions, *([shape.client_region] if shape.client_region else [])):
        if region not in ROUND_TRIPS_MS:
            raise ScenarioError(f"{where}: [cluster] there is no region {shown(region)}; there are {', '.join(ROUND_TRIPS_MS)}")
    if shape.regions and len(shape.regions) != shape.domains:
        raise ScenarioError(
            f"{where}: [cluster] regions names {len(shape.regions)}, but there are {shape.domains} domains; "
            "name one for each domain, which may be the same for several"
        )
    if shape.client_region and not shape.regions:
        raise ScenarioError(f"{where}: [cluster] client_region needs `regions`, which says where the domains are")


def check_cuts(cuts: Sequence[PowerCut], shape: ClusterShape, where: str) -> None:
    """Check that each power cut names an existing domain, and that no domain is cut again while it has no power. Which domain
    `leader` and `untouched` select is only known during the run, so their overlaps with named domains are not found."""
    times = [cut.at_s for cut in cuts]
    if times != sorted(times):
        raise ScenarioError(f"{where}: [[cuts]] must be sorted by at_s")
    domains = list(dict.fromkeys(shape.domain_of.values()))
    known = ["leader", "untouched", ALL, *domains]
    until: dict[str, tuple[float, int]] = {}
    for place, cut in enumerate(cuts, 1):
        if cut.domain not in known:
            raise ScenarioError(
                f"{where}: [[cuts]] number {place}: domain must be one of {', '.join(known)}, not {shown(cut.domain)}"
            )
        if cut.battery_s and (cut.domain not in (ALL, "leader", *domains) or cut.battery_s > cut.at_s):
            raise ScenarioError(
                f"{where}: [[cuts]] number {place}: battery_s needs a domain's name, 'leader' or {ALL!r}, and is at most at_s"
            )
        if cut.wait_for_failover_s and cut.domain == ALL:
            raise ScenarioError(
                f"{where}: [[cuts]] number {place}: a cut of {ALL!r} leaves no node to take over; remove wait_for_failover_s"
            )
        named = [ALL, cut.domain] if cut.domain in domains else [ALL]
        rivals = list(until) if cut.domain == ALL else named
        for rival in rivals:
            end, earlier = until.get(rival, (0.0, 0))
            if cut.at_s < end:
                raise ScenarioError(
                    f"{where}: [[cuts]] number {place} of {cut.domain!r} begins at {cut.at_s:g} s, before number {earlier} of "
                    f"{rival!r} ends at {end:g} s; a domain without power cannot be cut again"
                )
        until[cut.domain] = max(until.get(cut.domain, (0.0, 0)), (cut.at_s + cut.dark_s, place))


def check_committee(shape: ClusterShape, where: str) -> None:
    try:
        if plugins.is_plugin(shape.protocol):
            plugins.check_protocol(shape.protocol, shape.node_names)
    except PluginError as error:
        raise ScenarioError(f"{where}: [cluster] {error}") from None
    if not abilities_of(shape.protocol).byzantine:
        if (shape.stop, shape.lie) != (None, None):
            raise ScenarioError(f'{where}: [cluster] stop and lie need protocol = "bft", {NEEDS_BYZANTINE}')
        return
    try:
        _ = shape.committee
    except CommitteeError as error:
        raise ScenarioError(f"{where}: [cluster] {error}") from None


def check_byzantine(scenario: Scenario, where: str) -> None:
    committee = scenario.cluster.committee
    strategies = {member.node: member.strategy for member in scenario.liars}
    try:
        if len(strategies) < len(scenario.liars):
            raise ByzantineSetupError("a node can have only one strategy; `whimsical` alternates between several")
        lie = None if committee is None else committee.lie
        naming.check(strategies, scenario.cluster.node_names, lie, scenario.cluster.protocol)
    except (ByzantineSetupError, PluginError) as error:
        raise ScenarioError(f"{where}: [[liars]] {error}") from None
    spared = {scenario.cluster.domain_of[node] for node in strategies}
    if any(cut.domain == "untouched" for cut in scenario.cuts) and len(spared) == scenario.cluster.domains:
        raise ScenarioError(f"{where}: a cut of `untouched` spares domains with Byzantine nodes, and here every domain has one")


def _check_workload(scenario: Scenario, where: str) -> None:
    load = scenario.workload
    check_plugin_machine(load.machine, where)
    if load.machine != "ranking" and not (scenario.seconds or scenario.faults or scenario.cuts):
        raise ScenarioError(f"{where}: a load by [workload] needs an end; give `seconds`, [[faults]] or [[cuts]]")


def check_plugin_machine(machine: str, where: str) -> None:
    """If the name of the state machine is that of a plugin, load the plugin."""
    try:
        if plugins.is_plugin(machine):
            plugins.check_machine(machine)
            plugins.workload(machine)
    except PluginError as error:
        raise ScenarioError(f"{where}: [workload] {error}") from None


def check_faults(scenario: Scenario, where: str) -> None:
    """Check all faults of a scenario. Raises ScenarioError."""
    for place, fault in enumerate(scenario.faults, 1):
        check_fault(fault, scenario, f"{where}: [[faults]] number {place}")
        _check_length(fault, scenario, f"{where}: [[faults]] number {place}")
    _check_order(scenario, where)


def check_fault(fault: ScenarioFault, scenario: Scenario, where: str) -> None:
    """Check that the keys of a fault fit together, and that it names only nodes of the scenario. Raises ScenarioError."""
    if fault.kind not in catalogue.IN_SCENARIOS:
        raise ScenarioError(f"{where}: unknown kind {shown(fault.kind)}; {suggest(fault.kind, catalogue.IN_SCENARIOS)}")
    _check_keys(fault, where)
    _check_place_in_scenario(fault, scenario, where)
    if fault.entry.hits_nodes:
        _check_node(fault, scenario, where)
    if fault.entry.hits_links:
        _check_links(fault, scenario, where)
    if fault.entry.destroys and not abilities_of(scenario.cluster.protocol).repairs_damage:
        raise ScenarioError(
            f"{where}: {fault.kind} needs the protocol raft or bft; with others, a node that has lost data cannot start "
            "again, so leave this fault out"
        )


def _check_keys(fault: ScenarioFault, where: str) -> None:
    for key in dataclasses.fields(fault):
        kinds, value = catalogue.scenario_kinds_with(key.name), getattr(fault, key.name)
        if kinds and value and value != key.default and fault.kind not in kinds:
            raise ScenarioError(f"{where}: {key.name} is only for {', '.join(kinds)}, not for {fault.kind}")
    for need in catalogue.IN_SCENARIOS[fault.kind].needs:
        if not need.is_met(fault):
            raise ScenarioError(f"{where}: {need.message}")


def _check_place_in_scenario(fault: ScenarioFault, scenario: Scenario, where: str) -> None:
    """Check the few kinds that depend on the scenario's cluster, load or other faults, which the catalogue cannot see."""
    if fault.kind == POISON:
        count = sum(other.kind == POISON for other in scenario.faults)
        if scenario.workload.machine != "ranking" or count > 1:
            raise ScenarioError(f"{where}: poison needs the ranking model, and a scenario can have it only once")
    if fault.kind == MEMBERS:
        names = scenario.cluster.node_names
        if (
            not abilities_of(scenario.cluster.protocol).changes_members
            or not fault.members
            or not set(fault.members) <= set(names)
        ):
            raise ScenarioError(f"{where}: members must name some of {', '.join(names)}, and needs the protocol raft")
    if fault.kind == "busy" and not any(other.kind == "hostile" for other in scenario.faults[: scenario.faults.index(fault)]):
        raise ScenarioError(
            f"{where}: busy must come after a fault of kind hostile, because it uses as much CPU time as that one"
        )


def _check_links(fault: ScenarioFault, scenario: Scenario, where: str) -> None:
    if fault.shape and fault.pairs:
        raise ScenarioError(f"{where}: give shape or pairs, not both")
    if fault.entry.harm == "cuts" and not (fault.shape or fault.pairs):
        raise ScenarioError(f"{where}: a {fault.kind} needs a shape ({', '.join(shapes.names())}) or pairs")
    if fault.shape:
        try:
            shapes.parse(fault.shape)
        except shapes.ShapeError as error:
            raise ScenarioError(f"{where}: {error}") from None
    for pair in fault.pairs:
        ends = pair.split(">")
        domain_of = scenario.cluster.domain_of
        known = [*domain_of, "leader", OUTSIDE, *dict.fromkeys(domain_of.values()), LEADER_DOMAIN, OTHERS]
        if len(ends) != 2 or ends[0] == ends[1] or any(end not in known for end in ends):
            raise ScenarioError(
                f"{where}: {shown(pair)} is not a direction; write sender>receiver, with two of {', '.join(known)}"
            )


def _check_node(fault: ScenarioFault, scenario: Scenario, where: str) -> None:
    shape = scenario.cluster
    names = [*shape.node_names, *dict.fromkeys(shape.domain_of.values())]
    chosen = ["leader", *(["follower", "minority"] if shape.nodes > 1 else []), "any", "majority", ALL, LEADER_DOMAIN]
    if fault.node == "byzantine":
        if not scenario.liars:
            raise ScenarioError(f"{where}: node is 'byzantine', but the scenario has no [[liars]]")
    elif fault.node not in chosen and any(word.strip() not in names for word in fault.node.split(",")):
        raise ScenarioError(
            f"{where}: node must be one of {', '.join(chosen)}, or some of {', '.join(names)}, not {shown(fault.node)}"
        )


def _check_length(fault: ScenarioFault, scenario: Scenario, where: str) -> None:
    if "max_progress_ms" not in scenario.stated:
        return  # progress is then not checked during a short fault
    if fault.progress and fault.leaves_quorum(scenario) and fault.for_s * 1000 <= scenario.require.max_progress_ms:
        raise ScenarioError(
            f"{where}: for_s must be longer than [require] max_progress_ms ({scenario.require.max_progress_ms:g} ms) to "
            "check progress during the fault; make it longer, or set progress = false"
        )


def _check_order(scenario: Scenario, where: str) -> None:
    times = [fault.at_s for fault in scenario.faults]
    if times != sorted(times):
        raise ScenarioError(f"{where}: [[faults]] must be sorted by at_s")
    for place, fault in enumerate(scenario.faults, 1):
        for earlier_place, earlier in enumerate(scenario.faults[: place - 1], 1):
            if fault.at_s < earlier.end_s and (conflict := why_not_together(earlier, fault, scenario)):
                raise ScenarioError(
                    f"{where}: [[faults]] number {place} begins at {fault.at_s:g} s, before number {earlier_place} ends at "
                    f"{earlier.end_s:g} s; {conflict}"
                )


def why_not_together(earlier: ScenarioFault, later: ScenarioFault, scenario: Scenario) -> str:
    """Returns why the later fault must not begin during the earlier one; empty if it may."""
    if earlier.entry.target == later.entry.target == "clients":
        return "only one program at a time can run beside the nodes"
    if earlier.kind == later.kind and later.entry.never_overlaps:
        return later.entry.never_overlaps
    if earlier.entry.hits_nodes and later.entry.hits_nodes and not later.can_join(earlier):
        taken = set(earlier.named_nodes(scenario))
        if set(later.named_nodes(scenario) or scenario.cluster.node_names) <= taken:
            return "a node can have only one fault of its process or disk at a time, so none is left for it"
    return ""


def check_own_nodes(scenario: Scenario, where: str) -> None:
    """Check that Ridethrough's own nodes, unlike another program's, can take the faults."""
    shape = scenario.cluster
    tolerated = (shape.nodes - 1) // 2 if shape.committee is None else shape.committee.stop - len(scenario.liars)
    destroying = [fault for fault in scenario.faults if fault.entry.destroys]
    for place, fault in enumerate(scenario.faults, 1):
        here = f"{where}: [[faults]] number {place}"
        if fault.variant == TRUNCATE or fault.files:
            raise ScenarioError(f"{here}: `files` and truncation need --system, which may be `ridethrough`")
        at_once = sum(other.node_count(scenario) for other in destroying if other.at_s <= fault.at_s < other.end_s)
        if fault in destroying and at_once > max(1, tolerated):
            raise ScenarioError(
                f"{here}: {at_once} nodes would lose data at once, and the cluster tolerates {tolerated}. Beyond that, its logs "
                "cannot be checked; name fewer in `node`, or use --system ridethrough"
            )
