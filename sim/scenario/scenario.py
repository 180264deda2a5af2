"""Scenarios: descriptions of experiments, read from TOML files (`sim/scenarios/`).

A scenario names the cluster, its load, the faults and power cuts, and the requirements that the run is checked against. Start
reading at `load`, and at `Scenario` in `sim.scenario.tables`.
"""

import copy
import dataclasses
import os
import re
from pathlib import Path
from typing import Any, Final

from node.formats import take_version
from node.io.documents import read_text, read_toml
from node.io.schema import Reader, shown, suggest
from sim.scenario.from_python import AnyScenario, StatedKeys, tables_of
from sim.scenario.requirements import why_unsatisfiable, with_own_requirements
from sim.scenario.rules import (
    check_byzantine,
    check_committee,
    check_cuts,
    check_fault,
    check_faults,
    check_plugin_machine,
    check_scenario,
    check_shape,
)
from sim.scenario.tables import (
    ALL,
    ANY_LOAD,
    HOUR_S,
    MAX_NODES,
    MEMBERS,
    OUTSIDE,
    POISON,
    ByzantineNode,
    ClusterShape,
    PowerCut,
    Protections,
    Ranking,
    Scenario,
    ScenarioError,
    ScenarioFault,
    ScenarioName,
    ServiceThreshold,
    Workload,
    WriteLoad,
    deal,
    plugin_of,
    read_placement,
    serving_of,
)

__all__ = [
    "ALL", "ANY_LOAD", "FOLDER", "FORMAT", "HOUR_S", "MAX_NODES", "MEMBERS", "OUTSIDE", "POISON",
    "ByzantineNode", "ClusterShape", "PowerCut", "Protections", "Ranking", "Scenario", "ScenarioError", "ScenarioFault",
    "ScenarioName", "ServiceThreshold", "Workload", "WriteLoad", "deal", "from_values", "load", "name_of",
    "names", "on_cluster", "path_of", "plugin_of", "read_as", "read_file", "serving_of", "source", "why_unsatisfiable",
    "with_machine", "with_protocol", "without_reference",
]  # fmt: skip

FOLDER: Final = Path(__file__).parents[1] / "scenarios"
FORMAT: Final = 1
"""Version of scenario files, under the optional key `format`."""
UNNAMED: Final = "scenario"
"""Stands for the file of a scenario that has none."""


def names() -> list[str]:
    """Returns the names of the scenarios that ship with the project."""
    return sorted(path.stem for path in FOLDER.glob("*.toml"))


def load(name_or_path: AnyScenario) -> Scenario:
    """Load a shipped scenario by name, or a scenario file by path. A dict with the keys and tables of such a file, or a
    `Scenario`, is checked in the same way; its protocol and machine may be classes. Raises ScenarioError."""
    if not isinstance(name_or_path, str | os.PathLike):
        return from_values(tables_of(name_or_path), Path(UNNAMED))
    path = path_of(os.fspath(name_or_path))
    return from_values(read_file(path), path)


def name_or_tables(given: AnyScenario, *, other_processes: bool) -> str | dict[str, Any]:
    """Returns the name or path of a scenario that has a file, and else its checked tables. `other_processes`: see
    `sim.values.plugin_name`. Raises ScenarioError."""
    if isinstance(given, str | os.PathLike):
        return os.fspath(given)
    tables = tables_of(given, other_processes=other_processes)
    scenario = load(tables)
    # Grids and drills of other programs do not take the limits of a shipped scenario as the user's demands.
    is_shipped = scenario.name in names() and scenario == load(scenario.name)
    return scenario.name if is_shipped else tables


def from_values(values: dict[str, Any], path: Path) -> Scenario:
    """Returns the scenario that a file with these keys and tables describes. Raises ScenarioError."""
    values = copy.deepcopy(values)
    try:
        take_version("the scenario", values, FORMAT)
    except ValueError as error:
        raise ScenarioError(f"{path}: {error}") from None
    name = name_of(path.stem)
    tables: dict[str, Any] = {"cluster": {}, "writes": {}, "rank": {}, "workload": {}, "require": {}, "cuts": [], "faults": []}
    values = {"name": name, "title": name, **tables, **values}
    stated = StatedKeys(sorted(values["require"]) if isinstance(values["require"], dict) else ())
    _join_node_lists(values["faults"])
    _expand_placement(values["cluster"], str(path))
    _count_regions(values["cluster"])
    scenario = read_as(Scenario, values, path, stated=stated)
    check_shape(scenario.cluster, str(path))  # the requirements depend on it
    scenario = with_own_requirements(scenario)
    stated.loaded = scenario.require
    check_scenario(scenario, str(path))
    return scenario


def _expand_placement(cluster: object, where: str) -> None:
    """Turn a placement into a list, and derive the numbers of nodes and domains that the table does not state."""
    if not isinstance(cluster, dict) or "placement" not in cluster:
        return
    try:
        sizes = cluster["placement"] = list(read_placement(cluster["placement"]))
    except ValueError as error:
        raise ScenarioError(f"{where}: [cluster] {error}") from None
    if sizes:
        cluster.setdefault("nodes", sum(sizes))
        cluster.setdefault("domains", len(sizes))


def _count_regions(cluster: object) -> None:
    """The number of domains follows from the regions, unless the table states it."""
    if isinstance(cluster, dict) and isinstance(regions := cluster.get("regions"), list) and regions:
        cluster.setdefault("domains", len(regions))


def _join_node_lists(faults: object) -> None:
    """`node = ["n4", "n5"]` means the same as `node = "n4, n5"`."""
    for fault in faults if isinstance(faults, list) else ():
        if isinstance(fault, dict) and isinstance(fault.get("node"), list):
            fault["node"] = ", ".join(map(str, fault["node"]))


def read_file(path: Path) -> dict[str, Any]:
    """Returns the content of a TOML file. Raises ScenarioError."""
    try:
        return read_toml(path)
    except ValueError as error:
        raise ScenarioError(f"{path}: {error}") from None


def read_as[T](kind: type[T], values: dict[str, Any], where: Path | str, **given: Any) -> T:
    """Returns a table as the dataclass `kind`. `where`: the beginning of error texts. `given`: the fields that are no keys of
    the table. Raises ScenarioError."""
    reader = Reader()
    found = reader.read(kind, values, given=given)
    if reader.problems:
        raise ScenarioError(f"{where}: {reader.summary()}")
    return found


def source(name_or_path: str) -> str:
    """Returns the text of a scenario file. Raises ScenarioError."""
    path = path_of(name_or_path)
    try:
        return read_text(path)
    except ValueError as error:
        raise ScenarioError(f"{path}: {error}") from None


def path_of(name_or_path: str) -> Path:
    """Returns the file of a scenario. Raises ScenarioError."""
    path = Path(name_or_path)
    if path.suffix.lower() == ".toml" or "/" in name_or_path or (name_or_path not in names() and os.path.isfile(path)):
        return path
    if name_or_path not in names():
        hint = suggest(name_or_path, names())
        raise ScenarioError(f"no scenario {shown(name_or_path)}, and not the path of a .toml file; {hint}")
    return FOLDER / f"{name_or_path}.toml"


def name_of(stem: str) -> str:
    """Returns a valid scenario name, derived from the name of its file."""
    return re.sub(r"[^A-Za-z0-9_.-]", "-", stem).lstrip(".")[:80] or "scenario"


# -------------------------------------------------------------------------------------------------------------- variations


def with_protocol(scenario: Scenario, protocol: str) -> Scenario:
    """Returns the scenario with another protocol. Raises ScenarioError if the scenario is not possible with it."""
    if protocol == scenario.cluster.protocol:
        return scenario
    read_as(ClusterShape, {"protocol": protocol}, scenario.name)
    shape = dataclasses.replace(scenario.cluster, protocol=protocol, stop=None, lie=None)
    check_committee(shape, scenario.name)
    changed = dataclasses.replace(scenario, cluster=shape)
    check_byzantine(changed, scenario.name)
    check_faults(changed, scenario.name)
    return changed


def with_machine(scenario: Scenario, machine: str) -> Scenario:
    """Returns the scenario with another state machine. The rest of its table [workload] stays as it is, but at most `ANY_LOAD`
    writes per second are required. Raises ScenarioError if the scenario cannot run with this machine."""
    if machine == scenario.workload.machine:
        return scenario
    if machine == "ranking":
        raise ScenarioError(f"{scenario.name} has a load for another state machine; choose a scenario with a ranking model")
    read_as(Workload, {"machine": machine}, scenario.name)
    check_plugin_machine(machine, scenario.name)
    if any(fault.kind == POISON for fault in scenario.faults):
        raise ScenarioError(f"{scenario.name} poisons the ranking model, so it cannot run with another state machine")
    if not (scenario.seconds or scenario.faults or scenario.cuts):
        raise ScenarioError(f"{scenario.name} ends with its training data, which only a ranking model uses; give it `seconds`")
    required = scenario.require
    changed = dataclasses.replace(
        scenario,
        workload=dataclasses.replace(scenario.workload, machine=machine),
        require=dataclasses.replace(required, min_writes_per_s=min(required.min_writes_per_s, ANY_LOAD)),
    )
    return with_own_requirements(changed)


def on_cluster(
    scenario: Scenario, nodes: int, domains: int, protocol: str, machine: str, placement: tuple[int, ...] = ()
) -> Scenario:
    """Returns the scenario, changed for a cluster that is already running and has these properties. Raises ScenarioError if the
    cluster cannot run it."""
    name = scenario.name
    if scenario.workload.machine != machine:
        raise ScenarioError(f"{name} needs a cluster with the state machine {scenario.workload.machine}; this one has {machine}")
    if scenario.liars:
        raise ScenarioError(f"{name} has [[liars]]; nodes of a running cluster cannot be made Byzantine")
    if any(fault.kind == POISON for fault in scenario.faults):
        raise ScenarioError(f"{name} poisons and resets the model, so it needs a cluster of its own; leave out --against")
    shape = dataclasses.replace(ClusterShape(), nodes=nodes, domains=domains, protocol=protocol, placement=placement)
    check_cuts(scenario.cuts, shape, name)
    changed = dataclasses.replace(scenario, cluster=shape)
    for place, fault in enumerate(scenario.faults, 1):
        check_fault(fault, changed, f"{name}: [[faults]] number {place}")
    return changed


def without_reference(scenario: Scenario) -> Scenario:
    """Returns the scenario without the comparison with published figures, for other data sets."""
    return dataclasses.replace(scenario, compare_with_reference=False)
