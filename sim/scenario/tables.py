"""The keys of a scenario file, with their defaults and bounds. A test compares docs/reference/scenario-format.md with them."""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import permutations
from numbers import Integral
from typing import Annotated, Any, Final

from consensus.bft.committee import Committee, committee_counts
from consensus.quorum import majority
from node import escape
from node.io.config import config, plugins
from node.io.config.abilities import abilities_of
from node.io.config.config import MachineName, ProtocolName
from node.io.config.plugins import ProtocolDescription
from node.io.schema import Keys, Number, ParsedText, Share, Whole, bounds, shown, text_of_form
from sim.check.verdict import REQUIRE_KEYS, Requirements
from sim.faults import catalogue, shapes
from sim.faults.entry import InScenarios
from sim.faults.fault_keys import FaultKeys
from sim.faults.shapes import Role, Setting
from sim.scenario.regions import ROUND_TRIPS_MS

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
_LEAST_RANK_PER_S: Final = 1e-9
"""One answer in 32 years. A lower capacity has the same effect on a run, but its time for an answer could overflow."""

MEMBERS: Final = "members"
"""Not a fault: an operator changes the members of the cluster."""
POISON: Final = "poison"
LEADER_DOMAIN: Final = "leader-domain"
"""As a fault's `node`, or in a direction: all nodes in the domain of the node that leads when the fault begins."""
OTHERS: Final = "others"
"""In a direction such as `A>others`: all nodes that the opposite end does not name."""
GROUPS: Final = ("minority", "majority", ALL, "byzantine", LEADER_DOMAIN)
"""Values of a fault's `node` that may mean several nodes, as a domain's name does."""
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


class ScenarioError(ValueError):
    """A scenario, an incident or a site is invalid. The text names the file, the key, and what would be valid."""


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
    placement: tuple[int, ...] = ()
    """The number of nodes in the domains A, B and so on. It must agree with `nodes` and `domains`, which a file may then leave
    out. If this is empty, the nodes are spread evenly."""
    regions: tuple[str, ...] = ()
    """The region of each domain, from `ROUND_TRIPS_MS`. If this is empty, all stand side by side."""
    client_region: str = ""
    """Where all clients stand. If this is empty, it is the first of `regions`."""

    @property
    def node_names(self) -> list[str]:
        """The names of the nodes: n1, n2 and so on."""
        return [f"n{number}" for number in range(1, self.nodes + 1)]

    @property
    def domain_of(self) -> dict[str, str]:
        """Node -> power domain."""
        return deal(self.nodes, self.domains, self.placement)

    @property
    def region_of(self) -> dict[str, str]:
        """Power domain -> region; empty without `regions`."""
        return dict(zip(dict.fromkeys(self.domain_of.values()), self.regions, strict=False))

    @property
    def region_of_clients(self) -> str:
        return self.client_region or next(iter(self.regions), "")

    @property
    def distances_ms(self) -> dict[tuple[str, str], float]:
        """(sender, receiver) -> how long a message travels, for all nodes and `OUTSIDE`; empty without `regions`."""
        if not self.regions:
            return {}
        where = {node: self.region_of[domain] for node, domain in self.domain_of.items()}
        where[OUTSIDE] = self.region_of_clients
        return {(one, other): ROUND_TRIPS_MS[where[one]][where[other]] / 2 for one, other in permutations(where, 2)}

    @property
    def committee(self) -> Committee | None:
        """The members of a BFT cluster, and how many faults they tolerate. None with another protocol. Raises CommitteeError."""
        if not tolerates_byzantine(self.protocol):
            return None
        stop, lie = committee_counts(self.nodes, self.stop, self.lie)
        return Committee("", 1, tuple(self.node_names), stop, lie)


@dataclass(slots=True, frozen=True)
class ByzantineNode:
    """Table [[liars]]: a node that is Byzantine for the whole run. Only with a protocol that tolerates that."""

    node: str
    strategy: str
    """How it misbehaves: a name from `sim.faults.byzantine.naming.strategies_of`. Hyphens may replace spaces."""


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
class ScenarioFault(FaultKeys):
    """Table [[faults]]: one fault of links, a process or a disk. It can also be additional load, or a change of the members. The
    power stays on. These are its times and its target; `FaultKeys` has the keys that belong to single kinds."""

    at_s: Annotated[float, Number(0, DAY)]
    """When the fault begins, in seconds after the load began."""
    for_s: Annotated[float, Number(0.01, HOUR_S)]
    """How long it lasts, in seconds."""
    kind: Annotated[str, ParsedText(catalogue.scenario_kind)]
    """A name in `sim.faults.catalogue.IN_SCENARIOS`, which says what each kind does and which keys it has."""
    shape: str = ""
    """Faults of links only: a rule that selects links, such as `bridge`, optionally with a direction, as in `bridge:out`.
    `sim.faults.shapes` has all rules. Without `shape` and `pairs`, the fault affects all links between nodes; a partition needs
    one of the two."""
    pairs: tuple[str, ...] = ()
    """Affected directions (sender>receiver), given instead of a shape, for example `n1>n2`, `A>others` or `leader>outside`."""
    node: str = ""
    """Faults of a process or a disk only: `leader`, `any` (a member that has power and its files), `follower` (the same, but
    not the leader), one of `GROUPS`, or names of nodes and domains with commas between them."""
    progress: bool = True
    """Whether the run fails if writes stop during the fault. `sim.drill.quorum` says when that is checked."""
    wait_for_failover_s: Annotated[float, Number(0, HOUR_S)] = 0.0
    """Partitions, kills and pauses only: if it takes the leader away, it goes on after `for_s` until another node has
    acknowledged writes, but at most this much longer."""
    after_recovery: bool = False
    """First wait, as a cut does, until the nodes have recovered. Whatever was planned later keeps its distance."""

    @property
    def end_s(self) -> float:
        """When it is planned to end, in seconds after the load began."""
        return self.at_s + self.for_s

    @property
    def entry(self) -> InScenarios:
        """What the catalogue says about it. A slow disk can also be written as `hang` with `delay_ms`."""
        is_slow_disk = self.kind == "hang" and self.delay_ms > 0
        return catalogue.IN_SCENARIOS["slow_disk" if is_slow_disk else self.kind]

    @property
    def aims_at(self) -> Role:
        """The role by which it names its target. A drill must know the leader to carry out such a fault."""
        if self.shape:
            return shapes.parse(self.shape)[0].aims_at
        ends = {*pair.split(">") for pair in self.pairs}
        if {self.node, *ends} & {"leader", LEADER_DOMAIN}:
            return "leader"
        return "follower" if self.node == "follower" else ""

    def can_join(self, earlier: ScenarioFault) -> bool:
        """Whether it may hit nodes that have the earlier fault. Only a slow CPU and a slow disk go together, and a fault that can
        choose another node, or wait for another leader, does that instead."""
        if self.node in ("leader", "follower", "any", "minority", "majority"):
            return False
        return self.entry.slows_nodes and earlier.entry.slows_nodes and self.entry.target != earlier.entry.target

    def named_nodes(self, scenario: Scenario) -> list[str]:
        """The nodes that `node` means, if they are known before the run; else none."""
        if self.node == "byzantine":
            return [member.node for member in scenario.liars]
        return nodes_named(self.node, scenario.cluster.domain_of)

    def node_count(self, scenario: Scenario) -> int:
        """How many nodes a fault of a process or a disk takes at most."""
        if self.node == LEADER_DOMAIN:
            return max(Counter(scenario.cluster.domain_of.values()).values())
        return len(self.named_nodes(scenario)) or group_size(self.node, scenario.cluster.nodes)

    @property
    def what(self) -> str:
        """A short description of the affected links or process. It is only for people to read."""
        if self.kind == POISON:
            return f"by {self.users:,} users"
        if self.entry.target == "clients":
            return "client" if self.kind == "hostile" else "program"
        return self.shape or ", ".join(self.pairs) or ", ".join(self.members) or self.node or "all links"

    @property
    def quorum(self) -> bool:
        """Whether a connected majority remains in a cluster with an odd number of nodes, at least 3, whichever nodes or links are
        chosen at random. False for `pairs` and for links with less capacity, whose effect is not computed."""
        entry = self.entry
        if self.pairs or (entry.hits_links and entry.slows and entry.slows.limits_capacity):
            return False
        if self.node in ("majority", ALL) and not entry.slows:
            return False
        return entry.harm != "cuts" or shapes.parse(self.shape)[0].quorum

    def leaves_quorum(self, scenario: Scenario) -> bool:
        """Whether a connected quorum remains in the cluster of `scenario`. For Raft, one node must be able to communicate with a
        majority. With BFT, the quorum must consist of honest nodes that receive each other's
        messages."""
        if not self.quorum or self.entry.harm == "none":
            return self.quorum
        nodes, committee = scenario.cluster.node_names, scenario.cluster.committee
        changes = [fault.members for fault in scenario.faults if fault.kind == MEMBERS and fault.at_s < self.at_s]
        members = changes[-1] if changes else nodes[: scenario.cluster.founders or None]
        quorum = majority(members) if committee is None else committee.quorum
        byzantine = [member.node for member in scenario.liars]
        honest = [name for name in members if name not in byzantine]
        if self.node == LEADER_DOMAIN:
            return len(honest) - self.node_count(scenario) >= quorum
        if self.entry.hits_nodes:
            named = self.named_nodes(scenario)
            lost = len(set(named) - set(byzantine)) if named else group_size(self.node, len(members))
            return len(honest) - lost >= quorum
        cut = self.shape if self.entry.harm == "cuts" else ""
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
    stated: tuple[str, ...] = REQUIRE_KEYS
    """No key of the file: those keys of [require] that the file has. The others follow from the cuts, faults and load."""

    @property
    def answer_timeout_us(self) -> int:
        """How long a user of this scenario's workload waits for an answer, in microseconds."""
        table = self.rank if self.workload.machine == "ranking" else self.workload
        return table.patience_ms * 1000


def read_placement(value: object) -> tuple[int, ...]:
    """Returns the number of nodes in each domain, from a list such as `[3, 1, 1]` or a text such as `3+1+1`. A single number
    means one domain, and an empty list means no placement. Raises ValueError."""
    sizes: list[Any] = [value]
    if isinstance(value, str):
        sizes = [int(part) if re.fullmatch(r"\s*[0-9]{1,9}\s*", part) else part for part in value.split("+")]
    elif isinstance(value, Iterable) and not isinstance(value, Mapping | set | frozenset | bytes):
        sizes = list(value)
    if any(isinstance(size, bool) or not isinstance(size, Integral) or size < 1 for size in sizes):
        raise ValueError(
            f'placement must give the number of nodes in each domain, at least 1, as in [3, 1, 1] or "3+1+1", not {shown(value)}'
        )
    placement = tuple(map(int, sizes))
    if sum(placement) > MAX_NODES:
        raise ValueError(f"placement has {shown(sum(placement))} nodes, and a cluster can have at most {MAX_NODES}")
    return placement


def placement_text(placement: Sequence[int]) -> str:
    """Returns a placement in the form `3+1+1`."""
    return "+".join(map(str, placement))


def check_placement(placement: Sequence[int], nodes: int, domains: int) -> None:
    """Raises ValueError if a placement is invalid, or has other numbers of nodes and domains than these."""
    sizes = read_placement(placement)
    for key, stated, placed in (("nodes", nodes, sum(sizes)), ("domains", domains, len(sizes))):
        if sizes and stated != placed:
            raise ValueError(f"placement {placement_text(sizes)} means {key} = {placed}, not {stated}; leave out one of the two")


def placement_of(domain_of: Mapping[str, str]) -> tuple[int, ...]:
    """Returns the placement that puts the nodes into these domains. It is empty if none does, as after a change of members."""
    sizes = tuple(Counter(domain_of.values()).values())
    return sizes if deal(len(domain_of), len(sizes), sizes) == domain_of else ()


def deal(nodes: int, domains: int, placement: Sequence[int] = ()) -> dict[str, str]:
    """Returns node -> domain. Deals the nodes n1, n2... to the domains A, B... in order: of 5 nodes in 3 domains, n1 and n2 are
    in A, n3 and n4 in B, and n5 in C. `placement`: how many each domain gets instead."""
    share, extra = divmod(nodes, domains)
    sizes = placement or [share + (1 if place < extra else 0) for place in range(domains)]
    names = [chr(ord("A") + place) for place, size in enumerate(sizes) for _ in range(size)]
    return {f"n{number}": name for number, name in enumerate(names, 1)}


def nodes_named(text: str, domain_of: Mapping[str, str]) -> list[str]:
    """Returns the nodes that a text such as `n4, n5`, `B` or `all` names."""
    words = {word.strip() for word in text.split(",")}
    return [node for node, domain in domain_of.items() if words & {node, domain, ALL}]


def group_size(text: str, members: int) -> int:
    """Returns how many nodes a target takes that is chosen during the run: the largest minority, the smallest majority, or 1."""
    return {"minority": max(1, (members - 1) // 2), "majority": members // 2 + 1}.get(text, 1)


def serving_of(scenario: Scenario) -> dict[str, int | bool]:
    """Returns the table [serving] for every node's configuration: its capacity for rank requests, and the protections."""
    shape, protections = scenario.cluster, scenario.protections
    return {
        "model_us": round(1e6 / max(shape.rank_per_s, _LEAST_RANK_PER_S)) if shape.rank_per_s else 0,
        "cold_ms": round(shape.cold_s * 1000),
        "refuse_late": protections.refuse_late,
        "cheaper": protections.cheaper,
    }


def tolerates_byzantine(protocol: str) -> bool:
    """Raises ScenarioError if the protocol is a plugin that cannot be loaded."""
    try:
        return abilities_of(protocol).byzantine
    except plugins.PluginError as error:
        raise ScenarioError(str(error)) from None


def plugin_of(shape: ClusterShape) -> ProtocolDescription | None:
    """Returns the description of a plugin protocol that says itself which nodes it needs. None for a built-in protocol, and if
    the cluster's committee decides that."""
    return plugins.protocol(shape.protocol) if plugins.is_plugin(shape.protocol) and shape.committee is None else None
