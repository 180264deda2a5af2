"""Scenarios: descriptions of experiments, read from TOML files (`sim/scenarios/`).

A scenario names the cluster, its load, the faults and power cuts, and the requirements that the run is checked against. Start
reading at `Scenario` and `load`.

The protocol is Raft or BFT (Byzantine fault tolerance). A BFT cluster also works if some nodes are Byzantine, which means that
they may send false messages.
"""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from consensus.bft.committee import Committee, CommitteeError
from node.formats import take_version
from node.io.config import plugins
from sim.check.verdict import Requirements
from sim.faults.byzantine import naming
from sim.faults.byzantine.naming import LiarsError
from sim.scenario.bounds import TABLES, TOP, check_cuts, check_shape, check_words, name_of
from sim.scenario.planned_faults import FaultPlan, check_fault, check_faults
from sim.scenario.plugins import check_machine, check_protocol
from sim.scenario.targets import committee_counts, deal
from sim.typed_table import ScenarioError as ScenarioError
from sim.typed_table import parse_toml, read_table, read_text, shown, suggest

FOLDER: Final = Path(__file__).parents[1] / "scenarios"
FORMAT: Final = 1
"""Version of scenario files, under the optional key `format`."""


@dataclass(slots=True, frozen=True)
class ClusterShape:
    """Table [cluster]. The nodes are divided into power domains. The nodes of a domain lose their power together."""

    nodes: int = 5
    founders: int = 0
    """Raft only: how many of the nodes are members at first. Faults of kind `members` can add the others. If this is 0, all nodes
    are members at first."""
    witnesses: int = 0
    """Raft only: number of witnesses. These are the last of the nodes. They vote and store the log, but do not apply it."""
    domains: int = 3
    protocol: str = "raft"
    """`raft`, `bft`, or a plugin (`node.io.config.plugins`)."""
    stop: int | None = None
    """BFT only: how many nodes may fail in total. None: (nodes - 1) / 3, rounded down."""
    lie: int | None = None
    """BFT only: how many of those may be Byzantine. None: all of them, but at most (nodes - 1) / 3."""
    timing: dict[str, int] = field(default_factory=dict)
    """Values that replace those of [timing] in each node's configuration."""
    storage: dict[str, int] = field(default_factory=dict)
    """Values that replace those of [storage] in each node's configuration."""
    rank_per_s: float = 0.0
    """Rank requests per second that one node can answer. 0: no limit."""
    cold_s: float = 0.0
    """For this many seconds after its start, a node answers only a quarter of `rank_per_s`."""

    @property
    def node_names(self) -> list[str]:
        """The names of the nodes: n1, n2 and so on."""
        return [f"n{number}" for number in range(1, self.nodes + 1)]

    @property
    def domain_of(self) -> dict[str, str]:
        """Node -> power domain."""
        return deal(self.nodes, self.domains)

    @property
    def committee(self) -> Committee | None:
        """The members of a BFT cluster, and how many faults they tolerate. None with another protocol. Raises CommitteeError."""
        if self.protocol != "bft":
            return None
        stop, lie = committee_counts(self.nodes, self.stop, self.lie)
        return Committee("", 1, tuple(self.node_names), stop, lie)


@dataclass(slots=True, frozen=True)
class ByzantineNode:
    """Table [[liars]]: a node that is Byzantine for the whole run. Only with `protocol = "bft"`."""

    node: str
    strategy: str
    """How it misbehaves: a name in `sim.faults.byzantine.client_lies.STRATEGIES`. Hyphens may replace spaces."""


@dataclass(slots=True, frozen=True)
class Writing:
    """Table [writes]: training data for the ranking model. Each command contains interactions (user, item) from a recorded
    stream. The commands are sent at a fixed rate, whether or not earlier ones were answered."""

    per_s: float = 220.0
    """Commands per second."""
    batch: int = 4
    """Interactions per command."""
    interactions: int = 0
    """How many interactions of the stream are replayed. 0: all."""
    before: int = 0
    """How many of those are written at full speed before the load begins."""
    deadline_s: float = 30.0
    """A client gives up a write after this time; its outcome may stay unknown."""


@dataclass(slots=True, frozen=True)
class Ranking:
    """Table [rank]: requests for a ranking of items, sent at a fixed rate, for users whose updates have been acknowledged."""

    per_s: float = 40.0
    k: int = 10
    """Number of items in a ranking."""
    any: float = 0.5
    bounded: float = 0.3
    linearizable: float = 0.2
    """Shares of the three consistency levels among the requests. They must add up to 1. `any`: any node answers from its own
    state, however old that is."""
    max_age_ms: int = 1000
    """Largest age of the state that answers a `bounded` request."""
    patience_ms: int = 500
    """Users wait this long for an answer."""
    popular: bool = True
    """Users get popular items if their own ranking takes too long."""
    retries: int = 0
    """How often a user repeats a request that was not answered within `patience_ms`."""
    hedge_ms: int = 40
    """Without an answer within this time, the client also asks a node in another domain."""
    fallback_after_ms: int = 300
    """Without an answer within this time, consistency `any` is accepted instead. The reply and the results of the run record
    this."""


@dataclass(slots=True, frozen=True)
class Served:
    """Tables [steady] and [stop]: a threshold for the share of requests answered in time. `Scenario.steady` and
    `Scenario.stop` say what happens below it."""

    in_time: float = 0.0
    """Lowest acceptable share of rank requests (or of key-value reads) answered in time. 0: not checked."""
    seconds: float = 3.0
    """Length of the time window over which the share is measured."""


@dataclass(slots=True, frozen=True)
class Protections:
    """Table [protections]: measures that keep an overload from sustaining itself. A scenario may switch off each of them to show
    its effect."""

    refuse_late: bool = True
    """Nodes refuse requests whose user has already given up."""
    cheaper: bool = True
    """Nodes answer with popular items when time is short."""
    retry_budget: bool = True
    """Clients limit retries to a tenth of all requests."""


@dataclass(slots=True, frozen=True)
class PowerCut:
    """Table [[cuts]]: one power cut, of one domain or of all."""

    at_s: float
    """When the power fails, in seconds after the load began."""
    dark_s: float
    """How long it is off, in seconds."""
    domain: str
    """A domain's name, or one of: `leader`, the leader's domain; `untouched`, a domain that has not been cut yet; `all`, every
    domain at once. `untouched` avoids the leader's domain if another one is left. If all have been cut, it selects any domain
    with power. `leader` and `untouched` never select a domain with Byzantine nodes."""
    trap: bool = False
    """Let the power fail exactly when a node has written to its disk and not yet called fsync."""
    battery_s: float = 0.0
    """For this many seconds before the cut, the domain runs on battery, and its nodes are informed."""
    network: bool = False
    """Only the domain's network loses power. Its nodes keep running but cannot be reached."""
    after_recovery: bool = True
    """First wait (up to 20 s) until every honest node answers and has caught up. This keeps two outages from merging into one."""


@dataclass(slots=True, frozen=True)
class Workload:
    """Table [workload]: the state machine that the nodes run, and the load on it. The load on a ranking machine is described by
    [writes] and [rank] instead."""

    machine: str = "ranking"
    """`ranking`, `kv` (a key-value store), or a plugin."""
    clients: int = 6
    """Each client runs one operation at a time."""
    per_s: float = 120.0
    """Operations started per second by all clients together, as long as the cluster keeps up."""
    keys: int = 4
    """Half of the keys, rounded up, are registers (put, compare-and-set). The others are lists (append)."""
    read: float = 0.45
    """Share of reads."""
    cas: float = 0.5
    """Share of compare-and-set operations among the writes to registers."""
    linearizable: float = 0.7
    bounded: float = 0.15
    any: float = 0.15
    """Shares of the three consistency levels among the reads. They must add up to 1."""
    max_age_ms: int = 1000
    """Largest age of the state that answers a `bounded` read."""
    deadline_s: float = 2.0
    """A client gives up a write after this time; its outcome stays unknown."""
    patience_ms: int = 1000
    """A read that gets no answer within this time has failed."""


@dataclass(slots=True, frozen=True)
class Scenario:
    """One experiment: everything that a scenario file contains."""

    name: str
    title: str
    cluster: ClusterShape
    writes: Writing
    rank: Ranking
    cuts: tuple[PowerCut, ...]
    faults: tuple[FaultPlan, ...]
    workload: Workload
    require: Requirements
    protections: Protections = Protections()
    hypothesis: str = ""
    """What the experiment should confirm or refute, as text for people."""
    steady: Served = Served()
    """Checked just before the first cut or fault. If the share is below this threshold, no fault is injected and the run is void
    (it proves nothing)."""
    stop: Served = Served()
    """If the share falls below this threshold, all power is restored immediately and the run ends."""
    evaluate_last: int = 50_000
    """How many interactions at the end of the replayed stream are used to measure ranking quality."""
    liars: tuple[ByzantineNode, ...] = ()
    """The Byzantine nodes."""
    compare_with_reference: bool = False
    """Compare the ranking quality with published figures. Only valid for the complete MovieLens data set."""
    seconds: float = 0.0
    """The load ends after this many seconds, but not before every cut and fault is over. If this is 0, the load on a ranking
    model ends with the recorded stream, and any other load with the last cut or fault."""

    @property
    def patience_us(self) -> int:
        """How long a user of this scenario's workload waits for an answer, in microseconds."""
        table = self.rank if self.workload.machine == "ranking" else self.workload
        return table.patience_ms * 1000


def serving_of(scenario: Scenario) -> dict[str, int | bool]:
    """Returns the table [serving] for every node's configuration: its capacity for rank requests, and the protections."""
    shape, protections = scenario.cluster, scenario.protections
    return {
        "model_us": round(1e6 / shape.rank_per_s) if shape.rank_per_s else 0,
        "cold_ms": round(shape.cold_s * 1000),
        "refuse_late": protections.refuse_late,
        "cheaper": protections.cheaper,
    }


def names() -> list[str]:
    """Returns the names of the scenarios that ship with the project."""
    return sorted(path.stem for path in FOLDER.glob("*.toml"))


def load(name_or_path: str) -> Scenario:
    """Load a shipped scenario by name, or a scenario file by path. Raises ScenarioError."""
    path, text = _path(name_or_path), source(name_or_path)
    try:
        values = parse_toml(text)
        take_version("the scenario", values, FORMAT)
    except ValueError as error:
        raise ScenarioError(f"{path}: {error}") from None
    return _scenario(values, str(path), path.stem)


def source(name_or_path: str) -> str:
    """Returns the text of a scenario file. Raises ScenarioError."""
    path = _path(name_or_path)
    try:
        return read_text(path)
    except FileNotFoundError:
        raise ScenarioError(f"{path}: cannot be read: no such file or directory") from None
    except ValueError as error:
        raise ScenarioError(f"{path}: {error}") from None


def _path(name_or_path: str) -> Path:
    path = Path(name_or_path)
    if path.suffix == ".toml" or "/" in name_or_path:
        return path
    if name_or_path not in names():
        hint = suggest(name_or_path, names())
        raise ScenarioError(f"no scenario {shown(name_or_path)}, and not the path of a .toml file; {hint}")
    return FOLDER / f"{name_or_path}.toml"


def _scenario(values: dict[str, Any], where: str, stem: str) -> Scenario:
    cuts, faults, liars = values.pop("cuts", []), values.pop("faults", []), values.pop("liars", [])
    for name, tables in (("cuts", cuts), ("faults", faults), ("liars", liars)):
        if not isinstance(tables, list):
            raise ScenarioError(f"{where}: {name} must be tables written as [[{name}]]")
    required = values.pop("require", {})
    if (faults or liars) and not cuts and isinstance(required, dict):
        required = {**_NO_CUTS, **required}

    def read_one(kind: type[Any], name: str, table: Any) -> Any:
        return read_table(kind, table, f"{where}: [{name}]", TABLES[name])

    def read_each(kind: type[Any], name: str, tables: list[Any]) -> tuple[Any, ...]:
        return tuple(
            read_table(kind, table, f"{where}: [[{name}]] number {place}", TABLES[name]) for place, table in enumerate(tables, 1)
        )

    parts = {
        "cluster": read_one(ClusterShape, "cluster", values.pop("cluster", {})),
        "writes": read_one(Writing, "writes", values.pop("writes", {})),
        "rank": read_one(Ranking, "rank", values.pop("rank", {})),
        "workload": read_one(Workload, "workload", values.pop("workload", {})),
        "protections": read_one(Protections, "protections", values.pop("protections", {})),
        "steady": read_one(Served, "steady", values.pop("steady", {})),
        "stop": read_one(Served, "stop", values.pop("stop", {})),
        "require": read_one(Requirements, "require", required),
        "cuts": read_each(PowerCut, "cuts", cuts),
        "faults": read_each(FaultPlan, "faults", faults),
        "liars": read_each(ByzantineNode, "liars", liars),
    }
    values.setdefault("name", name_of(stem))
    values.setdefault("title", name_of(stem))
    scenario: Scenario = read_table(Scenario, {**values, **parts}, where, TOP)
    check_words(scenario.name, scenario.title, scenario.hypothesis, where)
    check_shape(scenario.cluster, where)
    check_cuts(scenario.cuts, scenario.cluster, where)
    for name, mixture in (("rank", scenario.rank), ("workload", scenario.workload)):
        shares = mixture.any + mixture.bounded + mixture.linearizable
        if not 0.999 < shares < 1.001:
            raise ScenarioError(f"{where}: [{name}] any + bounded + linearizable must add up to 1, not {shares:g}")
    _check_committee(scenario.cluster, where)
    _check_liars(scenario, where)
    _check_workload(scenario, where)
    check_faults(scenario, where)
    return scenario


_NO_CUTS: Final = {
    "min_cuts": 0,
    "leader_cut": False,
    "cut_between_write_and_fsync": False,
    "unsynced_bytes": False,
    "min_writes_per_s": 0,
}
"""Default requirements for scenarios that have faults or Byzantine nodes, but no power cuts."""


def _check_committee(shape: ClusterShape, where: str) -> None:
    check_protocol(shape, where)
    if shape.protocol != "bft":
        if (shape.stop, shape.lie) != (None, None):
            raise ScenarioError(f'{where}: [cluster] stop and lie need protocol = "bft"')
        return
    try:
        _ = shape.committee
    except CommitteeError as error:
        raise ScenarioError(f"{where}: [cluster] {error}") from None


def _check_liars(scenario: Scenario, where: str) -> None:
    committee = scenario.cluster.committee
    strategies = {liar.node: liar.strategy for liar in scenario.liars}
    try:
        if len(strategies) < len(scenario.liars):
            raise LiarsError("a node can have only one strategy; `whimsical` alternates between several")
        naming.check(strategies, scenario.cluster.node_names, None if committee is None else committee.lie)
    except LiarsError as error:
        raise ScenarioError(f"{where}: [[liars]] {error}") from None
    spared = {scenario.cluster.domain_of[node] for node in strategies}
    if any(cut.domain == "untouched" for cut in scenario.cuts) and len(spared) == scenario.cluster.domains:
        raise ScenarioError(f"{where}: a cut of `untouched` spares domains with Byzantine nodes, and here every domain has one")


def _check_workload(scenario: Scenario, where: str) -> None:
    load = scenario.workload
    check_machine(load.machine, where)
    if load.machine != "ranking" and not (scenario.seconds or scenario.faults or scenario.cuts):
        raise ScenarioError(f"{where}: a load by [workload] needs an end; give `seconds`, [[faults]] or [[cuts]]")


def with_protocol(scenario: Scenario, protocol: str) -> Scenario:
    """Returns the scenario with another protocol. Raises ScenarioError if the scenario is not possible with it."""
    if protocol == scenario.cluster.protocol:
        return scenario
    shape = dataclasses.replace(scenario.cluster, protocol=protocol, stop=None, lie=None)
    _check_committee(shape, scenario.name)
    changed = dataclasses.replace(scenario, cluster=shape)
    _check_liars(changed, scenario.name)
    check_faults(changed, scenario.name)
    return changed


def on_cluster(scenario: Scenario, nodes: int, domains: int, protocol: str, machine: str) -> Scenario:
    """Returns the scenario, changed for a cluster that is already running and has these properties. Raises ScenarioError if the
    cluster cannot run it."""
    name = scenario.name
    if scenario.workload.machine != machine:
        raise ScenarioError(f"{name} needs a cluster with the state machine {scenario.workload.machine}; this one has {machine}")
    if scenario.liars:
        raise ScenarioError(f"{name} has [[liars]]; nodes of a running cluster cannot be made Byzantine")
    shape = dataclasses.replace(ClusterShape(), nodes=nodes, domains=domains, protocol=protocol)
    check_cuts(scenario.cuts, shape, name)
    changed = dataclasses.replace(scenario, cluster=shape)
    for place, fault in enumerate(scenario.faults, 1):
        check_fault(fault, changed, f"{name}: [[faults]] number {place}")
    return changed


def why_unsatisfiable(scenario: Scenario) -> str:
    """Returns why the scenario's power cuts contradict its requirements, or an empty string. There is a contradiction if a cut
    may leave fewer honest nodes than a quorum, and lasts longer than writes may stop (max_outage_ms). Scenarios that require no
    writes are not checked. Nor are plugin protocols: their writes may stop during such a cut."""
    if plugins.is_plugin(scenario.cluster.protocol):
        return ""
    members, domains = scenario.cluster.node_names, scenario.cluster.domain_of
    committee = scenario.cluster.committee
    quorum = len(members) // 2 + 1 if committee is None else committee.quorum
    liars = [liar.node for liar in scenario.liars]
    bound = scenario.require.max_outage_ms
    for cut in scenario.cuts:
        if cut.dark_s * 1000 <= bound or not scenario.require.min_writes_per_s:
            continue
        # Which domain `leader` or `untouched` will select is not known yet. Assume the largest one.
        of = {domain: [n for n in members if domains[n] == domain] for domain in sorted(set(domains.values()))}
        if cut.domain in of:
            dark = of[cut.domain]
        elif cut.domain == "all":
            dark = members
        else:
            spared = {domains[name] for name in liars}
            dark = max((of[domain] for domain in of if domain not in spared), key=len, default=[])
        left = [name for name in members if name not in dark and name not in liars]
        if len(left) < quorum:
            return (
                f"a cut of {cut.domain!r} may leave {len(left)} honest nodes of {len(members)} with power, and a quorum is "
                f"{quorum}: no write can be acknowledged for {cut.dark_s:g} s, and [require] max_outage_ms is {bound:g}"
            )
    return ""


def without_reference(scenario: Scenario) -> Scenario:
    """Returns the scenario without the comparison with published figures, for other data sets."""
    return dataclasses.replace(scenario, compare_with_reference=False)
