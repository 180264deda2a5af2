"""Scenarios: descriptions of experiments, read from TOML files (`sim/scenarios/`).

A scenario names the cluster, its load, the faults and power cuts, and the requirements that the run is checked against. Start
reading at `Scenario` and `load`. The dataclasses define the keys of the file with their defaults and bounds; a test compares
docs/reference/scenario-format.md with them.
"""

from __future__ import annotations

import dataclasses
import os
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Any, Final, TypeVar

from consensus.bft.committee import Committee, CommitteeError
from consensus.quorum import majority, max_witnesses
from node import escape
from node.formats import take_version
from node.io.config import config, plugins
from node.io.config.config import MachineName, ProtocolName
from node.io.config.plugins import PluginError, ProtocolDescription
from node.io.documents import read_text, read_toml
from node.io.schema import Keys, Number, ParsedText, Reader, Share, Whole, bounds, shown, suggest, text_of_form
from sim.check.verdict import Requirements
from sim.faults import catalogue, shapes
from sim.faults.byzantine import naming
from sim.faults.byzantine.naming import ByzantineSetupError
from sim.faults.shapes import Setting

FOLDER: Final = Path(__file__).parents[1] / "scenarios"
FORMAT: Final = 1
"""Version of scenario files, under the optional key `format`."""
MAX_NODES: Final = 25
"""The largest number of nodes that a local cluster supports."""
DAY: Final = 86_400.0
HOUR_S: Final = 3_600.0
"""A day and an hour in seconds."""
HOUR_MS: Final = 3_600_000
ALL: Final = "all"
"""Used in place of a domain's name in a cut: all domains at once."""
ANY_LOAD: Final = 1.0
"""Writes per second that suffice to measure how long a power cut stops them."""

ON_LINKS: Final = catalogue.scenario_kinds("links")
ON_DISKS: Final = catalogue.scenario_kinds("disk")
ON_NODES: Final = catalogue.scenario_kinds("process", "disk")
BY_CLIENTS: Final = catalogue.scenario_kinds("clients")
"""Additional load from another program. The nodes and the network work as usual."""
MEMBERS: Final = "members"
"""Not a fault: an operator changes the members of the cluster."""
POISON: Final = "poison"
KINDS: Final = tuple(catalogue.IN_SCENARIOS)
OUTSIDE: Final = "outside"
"""In a direction such as `outside>n3`: every process that is not a node of the cluster, such as a client."""

ScenarioName = Annotated[
    str,
    text_of_form(
        re.compile(r"[A-Za-z0-9_-][A-Za-z0-9_.-]{0,79}").fullmatch,
        "at most 80 letters (a to z), digits, dots, dashes and underscores, not starting with a dot",
    ),
]
"""The name becomes part of a run's folder name, so it must not contain a path."""
_Line = Annotated[
    str, text_of_form(lambda text: escape.one_line(text) == text and len(text) <= 200, "one line of at most 200 characters")
]
_T = TypeVar("_T")


class ScenarioError(ValueError):
    """A scenario, an incident or a site is invalid. The text names the file, the key, and what would be valid."""


# ------------------------------------------------------------------------------------------------------------------ tables


@dataclass(slots=True, frozen=True)
class ClusterShape:
    """Table [cluster]. The nodes are divided into power domains. The nodes of a domain lose their power together."""

    nodes: Annotated[int, Whole(1, MAX_NODES)] = 5
    founders: Annotated[int, Whole(0, MAX_NODES)] = 0
    """Raft only: how many of the nodes are members at first. Faults of kind `members` can add the others. If this is 0, all nodes
    are members at first."""
    witnesses: Annotated[int, Whole(0, MAX_NODES)] = 0
    """Raft only: number of witnesses. These are the last of the nodes. They vote and store the log, but do not apply it."""
    domains: Annotated[int, Whole(1, MAX_NODES)] = 3
    protocol: ProtocolName = "raft"
    """`raft`, `bft`, or a plugin (`node.io.config.plugins`)."""
    stop: Annotated[int, Whole(0, MAX_NODES)] | None = None
    """BFT only: how many nodes may fail in total. None: (nodes - 1) / 3, rounded down."""
    lie: Annotated[int, Whole(0, MAX_NODES)] | None = None
    """BFT only: how many of those may be Byzantine. None: all of them, but at most (nodes - 1) / 3."""
    timing: Annotated[dict[str, int], Keys(bounds(config.Timing))] = field(default_factory=dict)
    """Values that replace those of [timing] in each node's configuration."""
    storage: Annotated[dict[str, int], Keys(bounds(config.Storage))] = field(default_factory=dict)
    """Values that replace those of [storage] in each node's configuration."""
    rank_per_s: Annotated[float, Number(0, 1_000_000)] = 0.0
    """Rank requests per second that one node can answer. 0: no limit."""
    cold_s: Annotated[float, Number(0, HOUR_S)] = 0.0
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
class WriteLoad:
    """Table [writes]: training data for the ranking model. Each command contains interactions (user, item) from a recorded
    stream. The commands are sent at a fixed rate, whether or not earlier ones were answered."""

    per_s: Annotated[float, Number(0.1, 10_000)] = 220.0
    """Commands per second."""
    batch: Annotated[int, Whole(1, 256)] = 4
    """Interactions per command."""
    interactions: Annotated[int, Whole(0, 100_000_000)] = 0
    """How many interactions of the stream are replayed. 0: all."""
    before: Annotated[int, Whole(0, 100_000_000)] = 0
    """How many of those are written at full speed before the load begins."""
    deadline_s: Annotated[float, Number(0.01, HOUR_S)] = 30.0
    """A client gives up a write after this time; its outcome may stay unknown."""


@dataclass(slots=True, frozen=True)
class Ranking:
    """Table [rank]: requests for a ranking of items, sent at a fixed rate, for users whose updates have been acknowledged."""

    per_s: Annotated[float, Number(0, 10_000)] = 40.0
    k: Annotated[int, Whole(1, 1000)] = 10
    """Number of items in a ranking."""
    any: Share = 0.5
    bounded: Share = 0.3
    linearizable: Share = 0.2
    """Shares of the three consistency levels among the requests. They must add up to 1. `any`: any node answers from its own
    state, however old that is."""
    max_age_ms: Annotated[int, Whole(0, HOUR_MS)] = 1000
    """Largest age of the state that answers a `bounded` request."""
    patience_ms: Annotated[int, Whole(1, HOUR_MS)] = 500
    """Users wait this long for an answer."""
    popular: bool = True
    """Users get popular items if their own ranking takes too long."""
    retries: Annotated[int, Whole(0, 100)] = 0
    """How often a user repeats a request that was not answered within `patience_ms`."""
    hedge_ms: Annotated[int, Whole(0, HOUR_MS)] = 40
    """Without an answer within this time, the client also asks a node in another domain."""
    fallback_after_ms: Annotated[int, Whole(0, HOUR_MS)] = 300
    """Without an answer within this time, consistency `any` is accepted instead. The reply and the results of the run record
    this."""


@dataclass(slots=True, frozen=True)
class ServiceThreshold:
    """Tables [steady] and [stop]: a threshold for the share of requests answered in time. `Scenario.steady` and
    `Scenario.stop` say what happens below it."""

    in_time: Share = 0.0
    """Lowest acceptable share of rank requests (or of key-value reads) answered in time. 0: not checked."""
    seconds: Annotated[float, Number(0.5, HOUR_S)] = 3.0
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

    at_s: Annotated[float, Number(0, DAY)]
    """When the power fails, in seconds after the load began."""
    dark_s: Annotated[float, Number(0.01, HOUR_S)]
    """How long it is off, in seconds."""
    domain: str
    """A domain's name, or one of: `leader`, the leader's domain; `untouched`, a domain that has not been cut yet; `all`, every
    domain at once. `untouched` avoids the leader's domain if another one is left. If all have been cut, it selects any domain
    with power. `leader` and `untouched` never select a domain with Byzantine nodes."""
    trap: bool = False
    """Let the power fail exactly when a node has written to its disk and not yet called fsync."""
    battery_s: Annotated[float, Number(0, HOUR_S)] = 0.0
    """For this many seconds before the cut, the domain runs on battery, and its nodes are informed."""
    network: bool = False
    """Only the domain's network loses power. Its nodes keep running but cannot be reached."""
    after_recovery: bool = True
    """First wait (up to 20 s) until every honest node answers and has caught up. This keeps two outages from merging into one."""
    wait_for_failover_s: Annotated[float, Number(0, HOUR_S)] = 0.0
    """If the leader is in the domain, the power stays off after `dark_s` until another node has acknowledged writes, but at most
    this much longer."""

    @property
    def end_s(self) -> float:
        """When it is planned to end, in seconds after the load began."""
        return self.at_s + self.dark_s


@dataclass(slots=True, frozen=True)
class ScenarioFault:
    """Table [[faults]]: one fault of links, a process or a disk. It can also be additional load, or a change of the members. The
    power stays on."""

    at_s: Annotated[float, Number(0, DAY)]
    """When the fault begins, in seconds after the load began."""
    for_s: Annotated[float, Number(0.01, HOUR_S)]
    """How long it lasts, in seconds."""
    kind: Annotated[str, ParsedText(catalogue.scenario_kind)]
    """A name in `sim.faults.catalogue.IN_SCENARIOS`, which says what each kind does and which of the keys below it has."""
    shape: str = ""
    """Faults of links only: a rule that selects links, such as `bridge`, optionally with a direction, as in `bridge:out`.
    `sim.faults.shapes` has all rules. Without `shape` and `pairs`, the fault affects all links between nodes; a partition needs
    one of the two."""
    pairs: tuple[str, ...] = ()
    """Affected directions (sender>receiver), given instead of a shape, for example `n1>n2`, `outside>n3` or `leader>outside`."""
    node: str = ""
    """Faults of a process or a disk only: a node's name, `leader`, `any` (a member that has power and its files) or `follower`
    (the same, but not the leader)."""
    delay_ms: Annotated[float, Number(0, 60_000)] = 0.0
    jitter_ms: Annotated[float, Number(0, 60_000)] = 0.0
    """Delays only: upper limit of a random additional delay, drawn for each piece of data."""
    kbytes_per_s: Annotated[float, Number(0, 1_000_000_000)] = 0.0
    """Rates only: thousands of bytes per second in each direction."""
    members: tuple[str, ...] = ()
    """Only with `members`: the nodes that will be the members of the cluster."""
    share: Annotated[float, Number(0, 0.95)] = 0.0
    """Throttling only: the share of CPU time that the process loses."""
    progress: bool = True
    """Whether the run fails if writes stop during the fault. Only checked for faults that leave a connected majority."""
    users: Annotated[int, Whole(0, 100_000)] = 0
    """Poison only: the number of fake users."""
    rollback: str = ""
    """Poison only: `reset` (the default) also resets the learning model and popularity; `plain` does not."""
    wait_for_failover_s: Annotated[float, Number(0, HOUR_S)] = 0.0
    """Partitions, kills and pauses only: if it takes the leader away, it goes on after `for_s` until another node has
    acknowledged writes, but at most this much longer."""

    @property
    def end_s(self) -> float:
        """When it is planned to end, in seconds after the load began."""
        return self.at_s + self.for_s

    @property
    def what(self) -> str:
        """A short description of the affected links or process."""
        if self.kind == POISON:
            return f"by {self.users:,} users"
        if self.kind in BY_CLIENTS:
            return "client" if self.kind == "hostile" else "program"
        return self.shape or ", ".join(self.pairs) or ", ".join(self.members) or self.node or "all links"

    @property
    def quorum(self) -> bool:
        """Whether a connected majority remains in a cluster with an odd number of nodes, at least 3, whichever nodes or links are
        chosen at random. False for `pairs` and for rates, whose effect is not computed."""
        if self.kind == "rate" or self.pairs:
            return False
        return self.kind != "partition" or shapes.parse(self.shape)[0].quorum

    def leaves_quorum(self, scenario: Scenario) -> bool:
        """Whether a connected quorum remains in the cluster of `scenario`. For Raft, one node must be able to communicate with a
        majority. With BFT, the quorum must consist of honest nodes that receive each other's
        messages."""
        if not self.quorum or self.kind in (*BY_CLIENTS, MEMBERS, POISON):
            return self.quorum
        nodes, committee = scenario.cluster.node_names, scenario.cluster.committee
        changes = [fault.members for fault in scenario.faults if fault.kind == MEMBERS and fault.at_s < self.at_s]
        members = changes[-1] if changes else nodes[: scenario.cluster.founders or None]
        quorum = majority(members) if committee is None else committee.quorum
        byzantine = [member.node for member in scenario.liars]
        honest = [name for name in members if name not in byzantine]
        if self.kind in ON_NODES:
            return len(honest) - 1 >= quorum
        cut = self.shape if self.kind == "partition" else ""
        setting = Setting(nodes, None, scenario.cluster.domain_of)  # a shape refers to all nodes, not only to the members
        if committee is None:
            return shapes.smallest_reach(cut, setting, members) >= quorum
        return shapes.smallest_connected_group(cut, setting, honest) >= quorum


@dataclass(slots=True, frozen=True)
class Workload:
    """Table [workload]: the state machine that the nodes run, and the load on it. The load on a ranking machine is described by
    [writes] and [rank] instead."""

    machine: MachineName = "ranking"
    """`ranking`, `kv` (a key-value store), or a plugin."""
    clients: Annotated[int, Whole(1, 256)] = 6
    """Each client runs one operation at a time."""
    per_s: Annotated[float, Number(0.1, 10_000)] = 120.0
    """Operations started per second by all clients together, as long as the cluster keeps up."""
    keys: Annotated[int, Whole(1, 10_000)] = 4
    """Half of the keys, rounded up, are registers (put, compare-and-set). The others are lists (append)."""
    read: Share = 0.45
    """Share of reads."""
    cas: Share = 0.5
    """Share of compare-and-set operations among the writes to registers."""
    linearizable: Share = 0.7
    bounded: Share = 0.15
    any: Share = 0.15
    """Shares of the three consistency levels among the reads. They must add up to 1."""
    max_age_ms: Annotated[int, Whole(0, HOUR_MS)] = 1000
    """Largest age of the state that answers a `bounded` read."""
    deadline_s: Annotated[float, Number(0.01, HOUR_S)] = 2.0
    """A client gives up a write after this time; its outcome stays unknown."""
    patience_ms: Annotated[int, Whole(1, HOUR_MS)] = 1000
    """A read that gets no answer within this time has failed."""


@dataclass(slots=True, frozen=True)
class Scenario:
    """One experiment: everything that a scenario file contains."""

    name: ScenarioName
    title: _Line
    cluster: ClusterShape
    writes: WriteLoad
    rank: Ranking
    cuts: tuple[PowerCut, ...]
    faults: tuple[ScenarioFault, ...]
    workload: Workload
    require: Requirements
    protections: Protections = Protections()
    hypothesis: _Line = ""
    """What the experiment should confirm or refute, as text for people."""
    steady: ServiceThreshold = ServiceThreshold()
    """Checked just before the first cut or fault. If the share is below this threshold, no fault is injected and the run is void
    (it proves nothing)."""
    stop: ServiceThreshold = ServiceThreshold()
    """If the share falls below this threshold, all power is restored immediately and the run ends."""
    evaluate_last: Annotated[int, Whole(1, 100_000_000)] = 50_000
    """How many interactions at the end of the replayed stream are used to measure ranking quality."""
    liars: tuple[ByzantineNode, ...] = ()
    """The Byzantine nodes."""
    compare_with_reference: bool = False
    """Compare the ranking quality with published figures. Only valid for the complete MovieLens data set."""
    seconds: Annotated[float, Number(0, DAY)] = 0.0
    """The load ends after this many seconds, but not before every cut and fault is over. If this is 0, the load on a ranking
    model ends with the recorded stream, and any other load with the last cut or fault."""

    @property
    def answer_timeout_us(self) -> int:
        """How long a user of this scenario's workload waits for an answer, in microseconds."""
        table = self.rank if self.workload.machine == "ranking" else self.workload
        return table.patience_ms * 1000


def deal(nodes: int, domains: int) -> dict[str, str]:
    """Returns node -> domain. Deals the nodes n1, n2... to the domains A, B... in order: of 5 nodes in 3 domains, n1 and n2 are
    in A, n3 and n4 in B, and n5 in C."""
    share, extra = divmod(nodes, domains)
    sizes = [share + (1 if place < extra else 0) for place in range(domains)]
    names = [chr(ord("A") + place) for place, size in enumerate(sizes) for _ in range(size)]
    return {f"n{number}": name for number, name in enumerate(names, 1)}


def committee_counts(nodes: int, stop: int | None, lie: int | None) -> tuple[int, int]:
    """Returns how many nodes of a BFT cluster may fail, and how many of those may be Byzantine. Without
    `stop`, (nodes - 1) / 3 may fail, rounded down. Without `lie`, all of those may be Byzantine, but at most (nodes - 1) / 3.
    Raises CommitteeError if no node would be left."""
    most = (nodes - 1) // 3
    stop = most if stop is None else stop
    if stop >= nodes:
        raise CommitteeError(
            f"{stop} of {nodes} nodes may stop: none would be left to order the log. Of {nodes}, {most} may fail if all "
            f"of those may be Byzantine, and {(nodes - 1) // 2} if none may"
        )
    return stop, min(most, stop) if lie is None else lie


def serving_of(scenario: Scenario) -> dict[str, int | bool]:
    """Returns the table [serving] for every node's configuration: its capacity for rank requests, and the protections."""
    shape, protections = scenario.cluster, scenario.protections
    return {
        "model_us": round(1e6 / shape.rank_per_s) if shape.rank_per_s else 0,
        "cold_ms": round(shape.cold_s * 1000),
        "refuse_late": protections.refuse_late,
        "cheaper": protections.cheaper,
    }


def plugin_of(shape: ClusterShape) -> ProtocolDescription | None:
    """Returns the description of a cluster's protocol if it is a plugin, else None."""
    return plugins.protocol(shape.protocol) if plugins.is_plugin(shape.protocol) else None


# ----------------------------------------------------------------------------------------------------------------- reading


def names() -> list[str]:
    """Returns the names of the scenarios that ship with the project."""
    return sorted(path.stem for path in FOLDER.glob("*.toml"))


def load(name_or_path: str) -> Scenario:
    """Load a shipped scenario by name, or a scenario file by path. Raises ScenarioError."""
    path = path_of(name_or_path)
    values = read_file(path)
    try:
        take_version("the scenario", values, FORMAT)
    except ValueError as error:
        raise ScenarioError(f"{path}: {error}") from None
    name = name_of(path.stem)
    tables: dict[str, Any] = {"cluster": {}, "writes": {}, "rank": {}, "workload": {}, "require": {}, "cuts": [], "faults": []}
    values = {"name": name, "title": name, **tables, **values}
    if (values["faults"] or values.get("liars")) and not values["cuts"] and isinstance(values["require"], dict):
        values["require"] = _NO_CUTS | values["require"]
    scenario = read_as(Scenario, values, path)
    _check(scenario, str(path))
    return scenario


_NO_CUTS: Final = {
    "min_cuts": 0,
    "leader_cut": False,
    "cut_between_write_and_fsync": False,
    "unsynced_bytes": False,
    "min_writes_per_s": 0,
}
"""Default requirements for scenarios that have faults or Byzantine nodes, but no power cuts."""


def read_file(path: Path) -> dict[str, Any]:
    """Returns the content of a TOML file. Raises ScenarioError."""
    try:
        return read_toml(path)
    except ValueError as error:
        raise ScenarioError(f"{path}: {error}") from None


def read_as(kind: type[_T], values: dict[str, Any], where: Path | str, **given: Any) -> _T:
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


# -------------------------------------------------------------------------------------------------- checks of several keys


def _check(scenario: Scenario, where: str) -> None:
    _check_shape(scenario.cluster, where)
    _check_cuts(scenario.cuts, scenario.cluster, where)
    for name, mixture in (("rank", scenario.rank), ("workload", scenario.workload)):
        shares = mixture.any + mixture.bounded + mixture.linearizable
        if not 0.999 < shares < 1.001:
            raise ScenarioError(f"{where}: [{name}] any + bounded + linearizable must add up to 1, not {shares:g}")
    _check_committee(scenario.cluster, where)
    _check_byzantine(scenario, where)
    _check_workload(scenario, where)
    _check_faults(scenario, where)


def _check_shape(shape: ClusterShape, where: str) -> None:
    """Check that the numbers in [cluster] fit together."""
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


def _check_cuts(cuts: Sequence[PowerCut], shape: ClusterShape, where: str) -> None:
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


def _check_committee(shape: ClusterShape, where: str) -> None:
    try:
        if plugins.is_plugin(shape.protocol):
            plugins.check_protocol(shape.protocol, shape.node_names)
    except PluginError as error:
        raise ScenarioError(f"{where}: [cluster] {error}") from None
    if shape.protocol != "bft":
        if (shape.stop, shape.lie) != (None, None):
            raise ScenarioError(f'{where}: [cluster] stop and lie need protocol = "bft"')
        return
    try:
        _ = shape.committee
    except CommitteeError as error:
        raise ScenarioError(f"{where}: [cluster] {error}") from None


def _check_byzantine(scenario: Scenario, where: str) -> None:
    committee = scenario.cluster.committee
    strategies = {member.node: member.strategy for member in scenario.liars}
    try:
        if len(strategies) < len(scenario.liars):
            raise ByzantineSetupError("a node can have only one strategy; `whimsical` alternates between several")
        naming.check(strategies, scenario.cluster.node_names, None if committee is None else committee.lie)
    except ByzantineSetupError as error:
        raise ScenarioError(f"{where}: [[liars]] {error}") from None
    spared = {scenario.cluster.domain_of[node] for node in strategies}
    if any(cut.domain == "untouched" for cut in scenario.cuts) and len(spared) == scenario.cluster.domains:
        raise ScenarioError(f"{where}: a cut of `untouched` spares domains with Byzantine nodes, and here every domain has one")


def _check_workload(scenario: Scenario, where: str) -> None:
    load = scenario.workload
    _check_plugin_machine(load.machine, where)
    if load.machine != "ranking" and not (scenario.seconds or scenario.faults or scenario.cuts):
        raise ScenarioError(f"{where}: a load by [workload] needs an end; give `seconds`, [[faults]] or [[cuts]]")


def _check_plugin_machine(machine: str, where: str) -> None:
    """If the name of the state machine is that of a plugin, load the plugin."""
    try:
        if plugins.is_plugin(machine):
            plugins.check_machine(machine)
            plugins.workload(machine)
    except PluginError as error:
        raise ScenarioError(f"{where}: [workload] {error}") from None


def _check_faults(scenario: Scenario, where: str) -> None:
    """Check all faults of a scenario. Raises ScenarioError."""
    for place, fault in enumerate(scenario.faults, 1):
        _check_fault(fault, scenario, f"{where}: [[faults]] number {place}")
        _check_length(fault, scenario, f"{where}: [[faults]] number {place}")
    _check_order(scenario.faults, where)


def _check_fault(fault: ScenarioFault, scenario: Scenario, where: str) -> None:
    """Check that the keys of a fault fit together, and that it names only nodes of the scenario. Raises ScenarioError."""
    if fault.kind not in KINDS:
        raise ScenarioError(f"{where}: unknown kind {shown(fault.kind)}; {suggest(fault.kind, KINDS)}")
    for key in (item.name for item in dataclasses.fields(fault)):
        kinds = catalogue.scenario_kinds_with(key)
        if kinds and getattr(fault, key) and fault.kind not in kinds:
            raise ScenarioError(f"{where}: {key} is only for {', '.join(kinds)}, not for {fault.kind}")
    if fault.kind == "throttle" and fault.share < 0.01:
        raise ScenarioError(f"{where}: throttle needs a share from 0.01 to 0.95")
    if fault.kind == POISON:
        if not fault.users or fault.rollback not in ("", "reset", "plain"):
            raise ScenarioError(f'{where}: poison needs a number of users, and its rollback is "reset" or "plain"')
        if scenario.workload.machine != "ranking" or [other.kind for other in scenario.faults].count(POISON) > 1:
            raise ScenarioError(f"{where}: poison needs the ranking model, and a scenario can have it only once")
    if fault.kind == MEMBERS:
        names = scenario.cluster.node_names
        if scenario.cluster.protocol != "raft" or not fault.members or not set(fault.members) <= set(names):
            raise ScenarioError(f"{where}: members must name some of {', '.join(names)}, and needs the protocol raft")
        return
    if fault.kind in ON_NODES:
        nodes = scenario.cluster.node_names
        known = ["leader", *(["follower"] if len(nodes) > 1 else []), "any", *nodes]
        if fault.node not in known:
            raise ScenarioError(f"{where}: node must be one of {', '.join(known)}, not {shown(fault.node)}")
        if catalogue.IN_SCENARIOS[fault.kind].damages and scenario.cluster.protocol not in ("raft", "bft"):
            raise ScenarioError(
                f"{where}: {fault.kind} needs the protocol raft or bft; with others, a node that has lost data cannot start again"
            )
        return
    if fault.kind == "busy" and not any(other.kind == "hostile" for other in scenario.faults[: scenario.faults.index(fault)]):
        raise ScenarioError(
            f"{where}: busy must come after a fault of kind hostile, because it uses as much CPU time as that one"
        )
    if fault.shape and fault.pairs:
        raise ScenarioError(f"{where}: give shape or pairs, not both")
    if fault.kind == "partition" and not (fault.shape or fault.pairs):
        raise ScenarioError(f"{where}: a partition needs a shape ({', '.join(shapes.names())}) or pairs")
    if fault.kind == "delay" and not fault.delay_ms + fault.jitter_ms:
        raise ScenarioError(f"{where}: a delay needs delay_ms or jitter_ms")
    if fault.kind == "rate" and fault.kbytes_per_s < 0.001:
        raise ScenarioError(f"{where}: a rate needs kbytes_per_s, at least 0.001")
    if fault.shape:
        try:
            shapes.parse(fault.shape)
        except shapes.ShapeError as error:
            raise ScenarioError(f"{where}: {error}") from None
    for pair in fault.pairs:
        ends = pair.split(">")
        known = [*scenario.cluster.node_names, "leader", OUTSIDE]
        if len(ends) != 2 or ends[0] == ends[1] or any(end not in known for end in ends):
            raise ScenarioError(
                f"{where}: {shown(pair)} is not a direction; write sender>receiver, with two of {', '.join(known)}"
            )


def _check_length(fault: ScenarioFault, scenario: Scenario, where: str) -> None:
    if fault.progress and fault.leaves_quorum(scenario) and fault.for_s * 1000 <= scenario.require.max_progress_ms:
        raise ScenarioError(
            f"{where}: for_s must be longer than [require] max_progress_ms ({scenario.require.max_progress_ms:g} ms) to "
            "check progress during the fault; make it longer, or set progress = false"
        )


def _check_order(faults: tuple[ScenarioFault, ...], where: str) -> None:
    times = [fault.at_s for fault in faults]
    if times != sorted(times):
        raise ScenarioError(f"{where}: [[faults]] must be sorted by at_s")
    until: dict[str, tuple[float, int]] = {}
    for place, fault in enumerate(faults, 1):
        # Groups are, for example, partitions or faults of processes. With two faults of one group at once, nobody could tell
        # which of them had an effect.
        if fault.kind in (*ON_LINKS, POISON):
            group = fault.kind
        elif fault.kind in BY_CLIENTS:
            group = "client"
        else:
            group = "process"
        end, earlier = until.get(group, (0.0, 0))
        if fault.at_s < end:
            raise ScenarioError(
                f"{where}: [[faults]] number {place} begins at {fault.at_s:g} s, before number {earlier} ends at {end:g} s; "
                "two partitions, delays, rates, or faults of processes must not overlap"
            )
        until[group] = (fault.at_s + fault.for_s, place)


def why_unsatisfiable(scenario: Scenario) -> str:
    """Returns why the scenario's power cuts contradict its requirements, or an empty string. There is a contradiction if a cut
    may leave fewer honest nodes than a quorum, and lasts longer than writes may stop (max_outage_ms). Scenarios that require no
    writes are not checked. Nor are plugin protocols: their writes may stop during such a cut."""
    if plugins.is_plugin(scenario.cluster.protocol):
        return ""
    members, domains = scenario.cluster.node_names, scenario.cluster.domain_of
    committee = scenario.cluster.committee
    quorum = len(members) // 2 + 1 if committee is None else committee.quorum
    byzantine = [member.node for member in scenario.liars]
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
            spared = {domains[name] for name in byzantine}
            dark = max((of[domain] for domain in of if domain not in spared), key=len, default=[])
        left = [name for name in members if name not in dark and name not in byzantine]
        if len(left) < quorum:
            return (
                f"a cut of {cut.domain!r} may leave {len(left)} honest nodes of {len(members)} with power, and a quorum is "
                f"{quorum}: no write can be acknowledged for {cut.dark_s:g} s, and [require] max_outage_ms is {bound:g}"
            )
    return ""


# -------------------------------------------------------------------------------------------------------------- variations


def with_protocol(scenario: Scenario, protocol: str) -> Scenario:
    """Returns the scenario with another protocol. Raises ScenarioError if the scenario is not possible with it."""
    if protocol == scenario.cluster.protocol:
        return scenario
    read_as(ClusterShape, {"protocol": protocol}, scenario.name)
    shape = dataclasses.replace(scenario.cluster, protocol=protocol, stop=None, lie=None)
    _check_committee(shape, scenario.name)
    changed = dataclasses.replace(scenario, cluster=shape)
    _check_byzantine(changed, scenario.name)
    _check_faults(changed, scenario.name)
    return changed


def with_machine(scenario: Scenario, machine: str) -> Scenario:
    """Returns the scenario with another state machine. The rest of its table [workload] stays as it is, but at most `ANY_LOAD`
    writes per second are required. Raises ScenarioError if the scenario cannot run with this machine."""
    if machine == scenario.workload.machine:
        return scenario
    if machine == "ranking":
        raise ScenarioError(f"{scenario.name} has a load for another state machine; choose a scenario with a ranking model")
    read_as(Workload, {"machine": machine}, scenario.name)
    _check_plugin_machine(machine, scenario.name)
    if any(fault.kind == POISON for fault in scenario.faults):
        raise ScenarioError(f"{scenario.name} poisons the ranking model, so it cannot run with another state machine")
    if not (scenario.seconds or scenario.faults or scenario.cuts):
        raise ScenarioError(f"{scenario.name} ends with its training data, which only a ranking model uses; give it `seconds`")
    required = scenario.require
    return dataclasses.replace(
        scenario,
        workload=dataclasses.replace(scenario.workload, machine=machine),
        require=dataclasses.replace(required, min_writes_per_s=min(required.min_writes_per_s, ANY_LOAD)),
    )


def on_cluster(scenario: Scenario, nodes: int, domains: int, protocol: str, machine: str) -> Scenario:
    """Returns the scenario, changed for a cluster that is already running and has these properties. Raises ScenarioError if the
    cluster cannot run it."""
    name = scenario.name
    if scenario.workload.machine != machine:
        raise ScenarioError(f"{name} needs a cluster with the state machine {scenario.workload.machine}; this one has {machine}")
    if scenario.liars:
        raise ScenarioError(f"{name} has [[liars]]; nodes of a running cluster cannot be made Byzantine")
    if any(fault.kind == POISON for fault in scenario.faults):
        raise ScenarioError(f"{name} poisons and resets the model, so it needs a cluster of its own; leave out --against")
    shape = dataclasses.replace(ClusterShape(), nodes=nodes, domains=domains, protocol=protocol)
    _check_cuts(scenario.cuts, shape, name)
    changed = dataclasses.replace(scenario, cluster=shape)
    for place, fault in enumerate(scenario.faults, 1):
        _check_fault(fault, changed, f"{name}: [[faults]] number {place}")
    return changed


def without_reference(scenario: Scenario) -> Scenario:
    """Returns the scenario without the comparison with published figures, for other data sets."""
    return dataclasses.replace(scenario, compare_with_reference=False)
