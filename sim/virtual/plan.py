"""The plan of a simulated run: its seed, faults and settings. Together with the code it determines everything that happens. It is
plain data that can be saved as JSON, edited, and reduced to the faults that matter.
"""

import dataclasses
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import cycle
from pathlib import Path
from typing import Annotated, Any, Final

from consensus.bft.timing import Timing as BftTiming
from consensus.hashing import BLOCK_KINDS
from consensus.quorum import max_witnesses
from consensus.raft import Timing as RaftTiming
from consensus.raft.membership import MAX_VOTES
from node.formats import newer
from node.io.documents import parse_json, read_json
from node.io.schema import Check, Keys, Reader, Share, Whole, Word, flag, must_be, one_of, pair, shown, texts, word
from node.pickles import loads_old_pickles
from node.plain import make_fields_plain
from node.settings import Settings
from sim.faults import fault
from sim.faults.catalogue import plan_kinds
from sim.faults.fault import MAX_US, Fault, ScheduleError
from sim.faults.rules import MIN_PACE_US
from sim.values import plugin_name
from sim.virtual.step import Step

FORMAT: Final = 1
MAX_NODES: Final = 31
MAX_CLIENTS: Final = 64
MAX_SEED: Final = (1 << 64) - 1
MAX_BYTES: Final = 1 << 40
SICK_ROUNDS: Final = (
    "leader", "domain", "everybody", "full links", "distance", "battery", "priority", "every leader", "on and off", "restarts",
)  # fmt: skip
"""The kinds of rounds in `sim.virtual.phases.sick_rounds`."""
UNSUITED: Final = plan_kinds("simulated clients only")
"""Kinds of faults that a run with the project's client cannot have."""

_TIME: Final = Whole(0, MAX_US)
_SPAN: Final = Whole(1, MAX_US)
_COUNT: Final = Whole(1, 1_000_000)
_SIZE: Final = Whole(0, MAX_BYTES)
_ROOM: Final = Whole(1, MAX_BYTES)
"""Checks of times in microseconds, counts, and sizes in bytes. `_SPAN` and `_ROOM` are times and sizes that must not be 0."""

# These three tables are for compiled classes of the node and the protocols, which cannot carry bounds in their fields.
SETTINGS: Final[Mapping[str, Check]] = {
    "barrier": _SPAN,
    "fresh": _TIME,
    "election": _TIME,
    "round": _TIME,
    "digest": _SPAN,
    "digest_parts": _COUNT,
    "session_ttl": _SPAN,
    "max_command_bytes": _ROOM,
    "max_sessions": _COUNT,
    "max_result_bytes": _ROOM,
    "max_state_bytes": _ROOM,
    "limits_revision": _COUNT,
    "hash": one_of(*BLOCK_KINDS),
    "priority": Whole(1, 100),
    "witness": flag,
    "operator": word,
    "queries_in_queue": _COUNT,
    "snapshot_bytes": _ROOM,
    "snapshot_commands": _COUNT,
    "snapshot_rest": _TIME,
    "snapshot_bytes_at_most": _SIZE,
    "snapshot_growth": _SIZE,
    "model": _TIME,
    "cold": _TIME,
    "refuse_late": flag,
    "cheaper": flag,
}
"""Fields of `node.settings.Settings`."""
RAFT: Final[Mapping[str, Check]] = {
    "heartbeat": _SPAN,
    "election": _SPAN,
    "stall": _SPAN,
    "settle": _TIME,
    "retain_bytes": _SIZE,
    "uncommitted_bytes": _ROOM,
    "commit_domains": _COUNT,
    "pulse": _TIME,
    "slow": _TIME,
    "longest": _TIME,
}
BFT: Final[Mapping[str, Check]] = {
    "round": _SPAN,
    "idle": _SPAN,
    "backoff_most": _SPAN,
    "resend": _SPAN,
    "linger": _TIME,
    "deferred_bytes": _SIZE,
    "stall": _SPAN,
    "mark_heights": _COUNT,
    "snapshot_bytes": _ROOM,
    "idle_heights": _COUNT,
    "block_bytes": _ROOM,
    "batch_bytes": _ROOM,
    "turns": _COUNT,
    "exile": _COUNT,
    "switch_height": _COUNT,
    "probation_height": _COUNT,
    "probation_from_start": Whole(0, 1),
    "on_demand_height": _COUNT,
    "rest": _TIME,
    "served_bytes": _ROOM,
    "author_bytes": _ROOM,
    "pause": _TIME,
    "probe": _TIME,
    "longest": _TIME,
    "slow": _TIME,
}
TIMINGS: Final[Mapping[str, tuple[type[Any], Mapping[str, Check]]]] = {"raft": (RaftTiming, RAFT), "bft": (BftTiming, BFT)}
"""Protocol -> (its timing class, the checks of its fields). Other protocols accept any integer."""


def _domains(value: Any) -> str:
    if texts(value) or not value or any("" in path.split("/") for path in value):
        return must_be("a list of at least one path such as site/A/1", value)
    return ""


def _committee(value: Any) -> str:
    good = isinstance(value, list | tuple) and len(value) == 2
    if good and not any(map(Whole(0, MAX_NODES), value)) and value[1] <= value[0]:
        return ""
    return must_be("null or [how many nodes may fail, how many of these may be Byzantine]", value)


@dataclass(slots=True, frozen=True)
class LinkProperties:
    """Properties of links without faults. Times are in microseconds. Delays are uniform in [low, low + spread). `tail`: share of
    messages that take ten times as long. `loss`: share of lost messages."""

    low: Annotated[int, _TIME] = 150
    spread: Annotated[int, _TIME] = 900
    tail: Share = 0.01
    loss: Share = 0.0
    ordered: bool = True
    """Messages of one direction arrive in the order in which they were sent, as on a TCP connection."""
    bulk: Annotated[int, _TIME] = 10
    """Additional microseconds for each KiB of a snapshot. Snapshots have their own connection."""

    def __post_init__(self) -> None:
        make_fields_plain(self)


@loads_old_pickles
@dataclass(slots=True, frozen=True)
class Load:
    """How clients behave. Times are in microseconds."""

    pause: Annotated[tuple[int, int], pair(MIN_PACE_US, MAX_US)] = (300_000, 900_000)
    """Shortest and longest time between two actions of a client."""
    beat: Annotated[int, _TIME] = 0
    """If above 0, clients act only at multiples of this time, so that many of them send requests at once."""
    batch: Annotated[int, Whole(1, 10_000)] = 5
    """Maximum number of commands in one request."""
    window: Annotated[int, Whole(1, 100_000)] = 8
    """Maximum number of unanswered commands of one client."""
    patience: Annotated[tuple[int, int], pair(MIN_PACE_US, MAX_US)] = (60_000, 120_000)
    """Shortest and longest time without an answer after which a write or a request for a session is repeated. For a write, the
    time doubles with every attempt, up to `patience_most`."""
    patience_most: Annotated[int, Whole(MIN_PACE_US, MAX_US)] = 250_000
    queries: Share = 0.8
    """Share of a client's actions that are followed by a query."""
    wander: Share = 0.15
    """Share of writes that are sent to a random node instead of the supposed leader."""
    hang_ups: Share = 0.02
    """Share of a client's actions after which it closes one of its connections."""
    sleep: Share = 0.0
    """Share of pauses that are so long that the client's session expires."""
    steady_bytes: Annotated[int, Whole(0, 4 << 20)] = 0
    """If above 0, a client writes one value of this size after each pause, even if earlier writes are not answered (an open
    loop). Its queries are all linearizable. This needs the project's client and the key-value store."""

    def __post_init__(self) -> None:
        make_fields_plain(self)


@loads_old_pickles
@dataclass(slots=True, frozen=True)
class Plan:
    """The plan of one run. Times are in microseconds. A class may be given in place of `module:Class`, and becomes that name."""

    seed: Annotated[int, Whole(0, MAX_SEED)]
    """Determines all random choices that are not part of the plan."""
    protocol: Word = "raft"
    """`raft`, `bft`, or one given by the user. See `sim.virtual.subjects.protocol`."""
    machine: Word = "kv"
    """The replicated state machine: `kv`, `ranking` or a variant of it, or one given by the user. See
    `sim.virtual.subjects.machine`."""
    nodes: Annotated[int, Whole(1, MAX_NODES)] = 5
    clients: Annotated[int, Whole(1, MAX_CLIENTS)] = 5
    domains: Annotated[tuple[str, ...], _domains] = ("site/A/1", "site/A/2", "site/B/1", "site/B/2", "site/C/1")
    """Place of each node in the power supply, as a path in a tree (`sim.virtual.power`). If there are more nodes than paths, the
    paths are used again from the first one."""
    schedule: tuple[Fault, ...] = ()
    """The faults, with the times at which they begin and end."""
    duration: Annotated[int, _TIME] = 10_000_000
    """Length of the first part of the run, in which the faults happen. Faults that are still active at its end are ended."""
    quorum: Annotated[int, _TIME] = 1_500_000
    """Minimum length of the second part, in which only a random quorum is healthy. 0 skips this part."""
    patience: Annotated[int, _SPAN] = 6_000_000
    """Time limit for a healthy majority to make progress, and for all nodes to reach the same state after everything is repaired
    in the last part of the run."""
    operations: Annotated[int, Whole(0, 1_000_000)] = 200
    """Minimum number of client operations. The last part of the run, in which everything is repaired, lasts until clients have
    started that many."""
    timing: dict[str, int] = field(default_factory=dict)
    """Values that replace the protocol's default timing and limits. The keys are the fields of its timing class, such as
    `consensus.raft.Timing`."""
    settings: Annotated[dict[str, Any], Keys(SETTINGS)] = field(default_factory=dict)
    """Overrides of the nodes' settings (`node.settings.Settings`)."""
    weather: LinkProperties = field(default_factory=LinkProperties)
    """Delays and losses on links without faults."""
    load: Load = field(default_factory=Load)
    drift: Annotated[int, Whole(0, 500_000)] = 0
    """Maximum drift of the nodes' clocks in parts per million. Each clock draws its own."""
    coded: bool = False
    """Whether every message is encoded and decoded, as on a real connection. This takes longer."""
    committee: Annotated[tuple[int, int], _committee] | None = None
    """For BFT: (how many nodes may fail, how many of these may be Byzantine). If None, both numbers are as high
    as the number of nodes allows."""
    founders: Annotated[int, Whole(0, MAX_NODES)] = 0
    """How many of the nodes are members at first; 0 means all. The others join the cluster during the run. Only for the built-in
    protocols. A BFT committee can change only if this is above 0, and `committee` then applies to the founders."""
    witnesses: Annotated[int, Whole(0, MAX_NODES)] = 0
    """Number of witnesses (Raft only, `node.settings.Settings.witness`). These are the last of the nodes."""
    votes: Annotated[int, Whole(1, MAX_VOTES)] = 1
    """How many votes the first node has (Raft only). All others have one."""
    over_budget: bool = False
    """Whether faults may damage the disks of more nodes than the protocol tolerates. From then on, no progress is required, and
    an acknowledged write is a violation, unless the nodes that are left are a majority of the members."""
    oracles: tuple[Word, ...] = ()
    """Additional oracles, as `module:Class`."""
    priorities: tuple[Annotated[int, Whole(1, 100)], ...] = ()
    """The priorities of the first nodes as leaders (Raft only, `node.settings.Settings.priority`)."""
    rounds: Annotated[int, Whole(0, 1_000)] = 0
    """Number of further rounds with lasting faults after the second part (Raft only, `sim.virtual.phases.lasting_rounds`)."""
    sick_rounds: tuple[Annotated[str, one_of(*SICK_ROUNDS)], ...] = ()
    """The rounds with slow nodes that follow (Raft only, `sim.virtual.phases.sick_rounds`). They need a `pulse` in `timing`."""
    project_client: bool = False
    """Whether the clients are the project's own instead of simulated ones (`sim.virtual.phases.project_clients`). Such a run has
    no second part and no further rounds. It needs ordered links without loss, and no fault of `UNSUITED`."""
    walk: tuple[Step, ...] | None = None
    """If there is one, the run consists of these steps of bare cores (`sim.virtual.walks`). Of the other fields, it uses only
    those that determine the cores, such as `seed`, `protocol`, `nodes` and `timing`."""
    failovers: Annotated[int, Whole(0, 1_000)] = 0
    """Number of rounds after the first part in which a domain loses power soon after other troubles (only for the built-in
    protocols, `sim.virtual.phases.failover_rounds`)."""
    readiness_rounds: Annotated[int, Whole(0, 1_000)] = 0
    """Number of rounds after those in which writes stop or are slow, and the nodes must say whether they succeed (only for the
    built-in protocols and simulated clients, `sim.virtual.phases.readiness_rounds`)."""
    idle_rounds: Annotated[int, Whole(0, 1_000)] = 0
    """Number of rounds after those in which a member of an idle cluster fails (only for the BFT log with an `on_demand_height` in
    `timing`, and simulated clients, `sim.virtual.phases.idle_rounds`). The clients then also pause during the first part."""

    def __post_init__(self) -> None:
        make_fields_plain(self)
        for what in ("protocol", "machine"):
            object.__setattr__(self, what, plugin_name(getattr(self, what), what, other_processes=False))
        object.__setattr__(self, "oracles", tuple(plugin_name(one, "oracle", other_processes=False) for one in self.oracles))

    @property
    def node_names(self) -> list[str]:
        return [f"n{number}" for number in range(1, self.nodes + 1)]

    @property
    def changes_committee(self) -> bool:
        """Whether this is a plan of the BFT log whose committee can change."""
        return self.protocol == "bft" and self.founders > 0

    @property
    def witness_names(self) -> list[str]:
        return [f"n{number}" for number in range(self.nodes - self.witnesses + 1, self.nodes + 1)]

    @property
    def power_paths(self) -> dict[str, str]:
        """Node -> its place in the power supply."""
        return dict(zip(self.node_names, cycle(self.domains)))

    @property
    def power_domains(self) -> dict[str, str]:
        """Node -> its power domain, which is the place above it in the power supply, such as `site/A`."""
        return {name: path.rpartition("/")[0] for name, path in self.power_paths.items()}

    def without(self, numbers: set[int]) -> Plan:
        """Returns a copy without the faults that have these numbers."""
        return dataclasses.replace(self, schedule=tuple(f for f in self.schedule if f.number not in numbers))


def with_project_client(plan: Plan) -> Plan:
    """Returns a copy of the plan with the project's client, and with links that are ordered and lose nothing, like TCP."""
    weather = dataclasses.replace(plan.weather, ordered=True, loss=0.0)
    return dataclasses.replace(plan, project_client=True, weather=weather)


def unusual(values: LinkProperties | Load) -> dict[str, Any]:
    """Returns the fields that differ from their defaults, by name."""
    usual = type(values)()
    return {name: value for name, value in dataclasses.asdict(values).items() if value != getattr(usual, name)}


def dumps(plan: Plan) -> str:
    """Convert a plan to JSON."""
    values = dataclasses.asdict(plan)
    steps = values.pop("walk")
    if steps is not None:
        values["walk"] = [{key: value for key, value in step.items() if value or key == "at"} for step in steps]
    return json.dumps({"format": FORMAT, **values}, indent=1)


def read(path: Path) -> Plan:
    """Read a plan from a file, as `loads` does from a text."""
    try:
        values = read_json(path)
    except ValueError as error:
        raise ScheduleError(f"{path}: {error}") from error
    return _plan(values, str(path))


def loads(text: str, where: str = "plan") -> Plan:
    """Read a plan from JSON text that `dumps` has written and that may have been edited by hand. `where`: the beginning of error
    texts. Raises ScheduleError with the position of the mistake. The parameters of faults are only checked when a `World` is
    created from the plan."""
    try:
        values = parse_json(text)
    except ValueError as error:
        raise ScheduleError(f"{where}: {error}") from None
    return _plan(values, where)


def _plan(values: Any, where: str) -> Plan:
    given = values.pop("format", None) if isinstance(values, dict) else None
    if type(given) is int and given > FORMAT:
        raise ScheduleError(newer(f"{where}: the plan", given, FORMAT))
    if type(given) is not int or given != FORMAT:
        cause = "" if given is None else f" (format {must_be(f'the integer {FORMAT}', given)})"
        advice = "`ridethrough partition replay SEED --save FILE` writes one"
        raise ScheduleError(f"{where}: not a plan of format {FORMAT}{cause}; {advice}")
    reader = Reader(json=True)
    schedule = fault.read_schedule(values.get("schedule", []), reader)
    plan = reader.read(Plan, values, given={"schedule": schedule}, apart=["schedule"])
    if not reader.problems:
        _check(plan, reader)
    if reader.problems:
        raise ScheduleError(f"{where}: {reader.summary()}")
    return plan


def _check(plan: Plan, reader: Reader) -> None:
    """Record the problems that depend on several keys."""
    nodes, raft = plan.nodes, plan.protocol == "raft"
    if plan.committee is not None and plan.committee[0] >= nodes:
        reader.problem("committee", f"{list(plan.committee)}: at most {nodes - 1} of {nodes} nodes may fail")
    if plan.founders > nodes or (plan.founders and not raft and not plan.changes_committee):
        reader.problem("founders", f"{plan.founders}: at most {nodes}, and only with the protocols raft and bft")
    most = max_witnesses(nodes)
    if plan.witnesses > most or (plan.witnesses and not raft):
        reader.problem("witnesses", f"{plan.witnesses}: at most {most} of {nodes} nodes, and only with the protocol raft")
    for name, value, usual in (("votes", plan.votes, 1), ("priorities", list(plan.priorities), []), ("rounds", plan.rounds, 0)):
        if value != usual and not raft:
            reader.problem(name, f"{shown(value)}: only with the protocol raft")
    if plan.failovers and plan.protocol not in TIMINGS:
        reader.problem("failovers", f"{plan.failovers}: only with the protocols raft and bft")
    if plan.readiness_rounds and (plan.protocol not in TIMINGS or plan.project_client):
        reader.problem("readiness_rounds", "only with the protocols raft and bft, and without project_client")
    if plan.idle_rounds and (plan.protocol != "bft" or not plan.timing.get("on_demand_height") or plan.project_client):
        reader.problem("idle_rounds", "only with the protocol bft and a timing.on_demand_height, and without project_client")
    if plan.sick_rounds and not (raft and plan.timing.get("pulse")):
        reader.problem("sick_rounds", "only with the protocol raft, and with a timing.pulse above 0, such as 50000")
    for place, one in enumerate(plan.schedule):
        reader.check(_TIME, one.until, f"schedule[{place}].until")
    for place, step in enumerate(plan.walk or ()):
        reader.check(one_of(*plan.node_names), step.node, f"walk[{place}].node")
        for name in step.voters:
            reader.check(one_of(*plan.node_names), name, f"walk[{place}].voters")
    timing, checks = TIMINGS.get(plan.protocol, (dict, dict.fromkeys(plan.timing, Whole(-MAX_BYTES, MAX_BYTES))))
    reader.value(Annotated[dict[str, int], Keys(checks)], plan.timing, "timing")
    # These classes may reject combinations of values.
    for name, kind in (("settings", Settings), ("timing", timing)):
        try:
            if not reader.problems:
                kind(**getattr(plan, name))
        except (TypeError, ValueError) as error:
            reader.problem(name, str(error))
