"""The plan of a simulated run: its seed, faults and settings. Together with the code it determines everything that happens. It is
plain data that can be saved as JSON, edited, and reduced to the faults that matter.
"""

from __future__ import annotations

import dataclasses
import json
from dataclasses import dataclass, field
from typing import Any, Final

from node.formats import newer
from sim import json_checks
from sim.faults import fault
from sim.faults.fault import MOST_NUMBER, Fault, ScheduleError
from sim.faults.rules import MOST_US
from sim.json_checks import shown, whole
from sim.virtual.plan_rules import objection

FORMAT: Final = 1


@dataclass(slots=True, frozen=True)
class LinkProperties:
    """Properties of links without faults. Times are in microseconds. Delays are uniform in [low, low + spread). `tail`: share of
    messages that take ten times as long. `loss`: share of lost messages."""

    low: int = 150
    spread: int = 900
    tail: float = 0.01
    loss: float = 0.0
    ordered: bool = True
    """Messages of one direction arrive in the order in which they were sent, as on a TCP connection."""
    bulk: int = 10
    """Additional microseconds for each KiB of a snapshot. Snapshots have their own connection."""


@dataclass(slots=True, frozen=True)
class Load:
    """How clients behave. Times are in microseconds."""

    pause: tuple[int, int] = (300_000, 900_000)
    """Shortest and longest time between two actions of a client."""
    beat: int = 0
    """If above 0, clients act only at multiples of this time, so that many of them send requests at once."""
    batch: int = 5
    """Maximum number of commands in one request."""
    window: int = 8
    """Maximum number of unanswered commands of one client."""
    patience: tuple[int, int] = (60_000, 120_000)
    """Shortest and longest time without an answer after which a write or a request for a session is repeated. For a write, the
    time doubles with every attempt, up to `patience_most`."""
    patience_most: int = 250_000
    queries: float = 0.8
    """Share of a client's actions that are followed by a query."""
    wander: float = 0.15
    """Share of writes that are sent to a random node instead of the supposed leader."""
    hang_ups: float = 0.02
    """Share of a client's actions after which it closes one of its connections."""
    sleep: float = 0.0
    """Share of pauses that are so long that the client's session expires."""


@dataclass(slots=True, frozen=True)
class Plan:
    """The plan of one run. Times are in microseconds."""

    seed: int
    """Determines all random choices that are not part of the plan."""
    protocol: str = "raft"
    """`raft`, `bft`, or one given by the user. See `sim.virtual.subjects.protocol`."""
    machine: str = "kv"
    """The replicated state machine: `kv`, `ranking`, or one given by the user. See `sim.virtual.subjects.machine`."""
    nodes: int = 5
    clients: int = 5
    domains: tuple[str, ...] = ("site/A/1", "site/A/2", "site/B/1", "site/B/2", "site/C/1")
    """Place of each node in the power supply, as a path in a tree (`sim.virtual.power`). If there are more nodes than paths, the
    paths are used again from the first one."""
    schedule: tuple[Fault, ...] = ()
    """The faults, with the times at which they begin and end."""
    duration: int = 10_000_000
    """Length of the first part of the run, in which the faults happen. Faults that are still active at its end are ended."""
    quorum: int = 1_500_000
    """Minimum length of the second part, in which only a random quorum is healthy. 0 skips this part."""
    patience: int = 6_000_000
    """Time limit for a healthy majority to make progress, and for all nodes to reach the same state after everything is repaired
    in the last part of the run."""
    operations: int = 200
    """Minimum number of client operations. The last part of the run, in which everything is repaired, lasts until clients have
    started that many."""
    timing: dict[str, int] = field(default_factory=dict)
    """Values that replace the protocol's default timing and limits. The keys are the fields of its timing class, such as
    `consensus.raft.Timing`."""
    settings: dict[str, Any] = field(default_factory=dict)
    """Overrides of the nodes' settings (`node.settings.Settings`)."""
    weather: LinkProperties = field(default_factory=LinkProperties)
    """Delays and losses on links without faults."""
    load: Load = field(default_factory=Load)
    drift: int = 0
    """Maximum drift of the nodes' clocks in parts per million. Each clock draws its own."""
    coded: bool = False
    """Whether every message is encoded and decoded, as on a real connection. This takes longer."""
    committee: tuple[int, int] | None = None
    """For BFT: (how many nodes may fail, how many of these may be Byzantine). If None, both numbers are as high
    as the number of nodes allows."""
    founders: int = 0
    """How many of the nodes are members at first (Raft only); 0 means all. The others join the cluster during the run."""
    witnesses: int = 0
    """Number of witnesses (Raft only, `node.settings.Settings.witness`). These are the last of the nodes."""
    votes: int = 1
    """How many votes the first node has (Raft only). All others have one."""
    over_budget: bool = False
    """Whether faults may damage the disks of more nodes than the protocol tolerates. From then on, no progress is required, and
    an acknowledged write is a violation, unless the nodes that are left are a majority of the members."""
    oracles: tuple[str, ...] = ()
    """Additional oracles, as `module:Class`."""
    priorities: tuple[int, ...] = ()
    """The priorities of the first nodes as leaders (Raft only, `node.settings.Settings.priority`)."""
    rounds: int = 0
    """Number of further rounds with lasting faults after the second part (Raft only, `sim.virtual.lasting_rounds`)."""

    @property
    def witness_names(self) -> list[str]:
        return [f"n{number}" for number in range(self.nodes - self.witnesses + 1, self.nodes + 1)]

    def without(self, numbers: set[int]) -> Plan:
        """Returns a copy without the faults that have these numbers."""
        return dataclasses.replace(self, schedule=tuple(f for f in self.schedule if f.number not in numbers))


def dumps(plan: Plan) -> str:
    """Convert a plan to JSON."""
    values: dict[str, Any] = {"format": FORMAT, **dataclasses.asdict(plan)}
    values["schedule"] = fault.encode(plan.schedule)
    return json.dumps(values, indent=1)


def loads(text: str, where: str = "plan") -> Plan:
    """Read a plan from JSON text that `dumps` has written and that may have been edited by hand. `where`: the beginning of error
    texts. Raises ScheduleError with the position of the mistake. The parameters of faults are only checked when a `World` is
    created from the plan."""
    try:
        values = json_checks.read_json(text)
    except ValueError as error:
        raise ScheduleError(f"{where}: the JSON cannot be read: {error}") from None
    given = values.pop("format", None) if isinstance(values, dict) else None
    if type(given) is int and given > FORMAT:
        raise ScheduleError(newer(f"{where}: the plan", given, FORMAT))
    if type(given) is not int or given != FORMAT:
        raise ScheduleError(f"{where}: not a plan of format {FORMAT}; `ridethrough partition replay SEED --save FILE` writes one")
    known = {item.name for item in dataclasses.fields(Plan)}
    unknown = sorted(set(values) - known)
    if unknown:
        raise ScheduleError(f"{where}: unknown key {shown(unknown[0])}; known: {', '.join(sorted(known))}")
    if "seed" not in values:
        raise ScheduleError(f"{where}: the key 'seed' is missing")
    wrong = objection(values)
    if wrong:
        raise ScheduleError(f"{where}: {wrong}")
    values["schedule"] = tuple(fault.decode(values.get("schedule", []), f"{where}: schedule"))
    for place, one in enumerate(values["schedule"]):
        wrong = whole(0, MOST_US)(one.until) or whole(-MOST_NUMBER, MOST_NUMBER)(one.number)
        if wrong:
            raise ScheduleError(f"{where}: schedule[{place}]: {wrong}")
    for name, kind in (("weather", LinkProperties), ("load", Load)):
        if name in values:
            parts = {key: tuple(v) if isinstance(v, list) else v for key, v in values[name].items()}
            values[name] = kind(**parts)  # type: ignore[arg-type]
    for name in ("domains", "oracles", "committee", "priorities"):
        if values.get(name) is not None:
            values[name] = tuple(values[name])
    return Plan(**values)
