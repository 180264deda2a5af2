"""Reads an incident, which is a simplified model of a real outage, from a file (`load`). Turns it into a scenario, which a drill
can run, for each of four configurations (`scenario_of`).

A configuration combines a layout with a choice about protections against overload. Layouts: all nodes on one power feed, or each
node on a feed of its own. Protections: all of them, or none.

A node is *dark* while it has no power or no network. The drill cuts its power in both cases.
"""

import dataclasses
import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Final

from node.io.schema import Number, shown, suggest
from sim.check.verdict import Requirements
from sim.incidents.power.grid import FOREVER, Failure, Grid, GridError, Part, darkness
from sim.incidents.power.site import Site
from sim.scenario.scenario import (
    ClusterShape,
    PowerCut,
    Protections,
    Ranking,
    Scenario,
    ScenarioError,
    ScenarioName,
    Workload,
    WriteLoad,
    name_of,
    read_as,
    read_file,
)

FOLDER: Final = Path(__file__).parent / "library"
SITE: Final = "site"

ONE_FEED: Final = "one feed"
SEPARATE: Final = "separate feeds"
NODES: Final = {"n1": "A", "n2": "B", "n3": "C"}
"""Node -> its power domain in the drill (nodes whose power is cut together). Each node has a domain of its own, because even
nodes on the same feed can be dark at different times."""
LAYOUTS: Final[Mapping[str, Mapping[str, str]]] = {ONE_FEED: dict.fromkeys(NODES, "A"), SEPARATE: NODES}
"""Layout -> node -> letter of its feed. Feed A consists of the parts `UPS A` and `network A` of the site
(`library/site.toml`)."""

# These values were fixed before the first comparison was run. They are the same for all incidents and configurations.
BEFORE_S: Final = 6.0
"""Seconds of load before the first node goes dark."""
AFTER_S: Final = 30.0
"""Seconds of load after the last restore."""
RANK_PER_S: Final = 60.0
"""Rank requests per second that all users together send, not counting retries."""
NODE_RANK_PER_S: Final = 30.0
"""Rank requests per second that one node can answer. The load uses two thirds of the total capacity, as is usual for three
domains."""
USER_TIMEOUT_MS: Final = 300
"""How long a user waits for an answer."""
RETRIES: Final = 3
"""How often a user repeats a request that was not answered."""
IN_TIME: Final = (0.999, 0.999, 0.995, 0.0)
"""Share of requests that must be answered in time with separate feeds and all protections. The index is the largest number of
nodes that are dark at once. If two of three are dark, the third still answers new requests in time, many of them with popular
items instead of a ranking. But it has no spare capacity for the requests that the second node was processing when it went dark.
If all nodes are dark, no request is answered."""
LONGEST_S: Final = 30.0
"""Longest power cut in seconds. Longer cuts are shortened, because they show nothing new. This does not apply to nodes that never
got their power back: their cut lasts until the end of the drill."""
LONGEST_DRILL_S: Final = 1800.0
"""Longest load in seconds. There is not enough training data for a longer one."""

ALWAYS_ASSUMED: Final = (
    "The drill is a model of the incident, not a replay of its causes: nodes, power grid, load and retries are this project's, "
    "and the results say nothing about the operator's systems."
)


@dataclass(slots=True, frozen=True)
class Event:
    """Table [[failures]] of an incident's file: one failure of a node or of a part of the site."""

    part: str
    at_min: Annotated[float, Number(0, 1e6)]
    """When it fails, in minutes since the incident began."""
    lasts_min: Annotated[float, Number(0.001, 1e6)] = FOREVER
    """For how many minutes it failed."""
    note: str = ""
    """What the failure stands for, as text for people."""
    only: str = ""
    """The only layout in which this failure happens. Empty: it happens in all layouts."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Incident:
    """One incident: everything that its file contains, together with the parts of the site."""

    name: ScenarioName
    title: str
    happened: str
    """A summary of what was published about the real outage. What the model adds belongs in `assumed`."""
    lesson: str
    """What can be learned from the incident, in one sentence for people."""
    minute_s: Annotated[float, Number(1e-6, 60)]
    """Seconds of the drill for each minute of the incident."""
    cold_s: Annotated[float, Number(0, 60)] = 3.0
    """For this many seconds after its start, a node answers only a quarter of its usual requests."""
    parts: tuple[Part, ...] = ()
    failures: tuple[Event, ...] = field(default=())
    asked: str = field(default="", compare=False)
    """The name or path with which it was loaded."""
    assumed: str = ""
    """What the model assumes or leaves out, beyond the load and the site that all incidents share."""
    sources: tuple[str, ...] = ()
    """Where `happened` comes from."""

    def account(self) -> list[str]:
        """Returns the paragraphs that tell a reader what is known about the outage and what is only the model's."""
        return [
            f"What was reported (a summary): {self.happened}",
            *([f"Sources: {', '.join(self.sources)}"] if self.sources else []),
            f"What the model assumes: {self.assumed} {ALWAYS_ASSUMED}" if self.assumed else ALWAYS_ASSUMED,
        ]

    def grid(self, layout: str) -> Grid:
        """Returns the power grid of the site, including the nodes. Raises GridError."""
        nodes = [Part(node, (f"UPS {feed}",)) for node, feed in LAYOUTS[layout].items()]
        return Grid([*self.parts, *nodes])

    def events(self, layout: str) -> list[Event]:
        """Returns the failures that happen in a layout, in order of time."""
        return sorted((one for one in self.failures if one.only in ("", layout)), key=lambda one: one.at_min)

    def ends(self, layout: str) -> bool:
        """Returns whether all nodes get their power back. Raises GridError."""
        return all(until < FOREVER for spans in self.dark(layout).values() for _, until in spans)

    def first_min(self, layout: str) -> float:
        """Returns the minute of the incident at which the first node goes dark. Raises GridError."""
        spans = [*spans for spans in self.dark(layout).values()]
        return min((at for at, _ in spans), default=0.0) / self.minute_s

    def battery_s(self, layout: str, node: str, at_s: float) -> float:
        """Returns for how many seconds a node ran on battery before it went dark. `at_s`: when it went dark, as returned by
        `dark`. Raises GridError."""
        grid = self.grid(layout)
        failures = [Failure(one.part, one.at_min, one.lasts_min, one.note) for one in self.events(layout)]
        supply = f"UPS {LAYOUTS[layout][node]}"
        return grid.on_battery(supply, grid.outages(failures), at_s / self.minute_s) * self.minute_s

    def dark(self, layout: str) -> dict[str, list[tuple[float, float]]]:
        """Returns for each node the intervals in which it is dark, in seconds of the drill since minute 0 of the incident. Raises
        GridError."""
        failures = [Failure(one.part, one.at_min, one.lasts_min, one.note) for one in self.events(layout)]
        outages = self.grid(layout).outages(failures)
        return {
            node: [(at * self.minute_s, until * self.minute_s) for at, until in darkness(outages, (node, f"network {feed}"))]
            for node, feed in LAYOUTS[layout].items()
        }


def names() -> list[str]:
    """The incidents that ship with the project."""
    return sorted(path.stem for path in FOLDER.glob("*.toml") if path.stem != SITE)


def load(name_or_path: str) -> Incident:
    """Load a shipped incident by name, or an incident file by path. Raises ScenarioError."""
    path = Path(name_or_path)
    if path.suffix.lower() != ".toml" and (name_or_path in names() or not os.path.isfile(path)):
        if name_or_path not in names():
            raise ScenarioError(f"no incident {shown(name_or_path)}; {suggest(name_or_path, names())}")
        path = FOLDER / f"{name_or_path}.toml"
    where, site = str(path), FOLDER / f"{SITE}.toml"
    incident = read_as(Incident, {"name": name_of(path.stem), **read_file(path)}, path, asked=name_or_path)
    parts = {part.name: part for part in (*read_as(Site, read_file(site), site).parts, *incident.parts)}
    incident = dataclasses.replace(incident, parts=tuple(parts.values()))
    for event in incident.failures:
        if event.only not in ("", *LAYOUTS):
            raise ScenarioError(f"{where}: only: {event.only!r} is not a layout; known: {', '.join(LAYOUTS)}")
    try:
        if not any(spans for layout in LAYOUTS for spans in incident.dark(layout).values()):
            raise ScenarioError(f"{where}: no node ever loses its power, so there is nothing to run")
        seconds = longest_scenario(incident).seconds
    except GridError as error:
        raise ScenarioError(f"{where}: {error}") from None
    if seconds > LONGEST_DRILL_S:
        raise ScenarioError(
            f"{where}: the drill would take {seconds:,.0f} s, and at most {LONGEST_DRILL_S:,.0f} s are possible; reduce minute_s"
        )
    return incident


@dataclass(slots=True, frozen=True)
class Configuration:
    """One of the four configurations: a layout, with or without protections against overload."""

    layout: str
    protected: bool

    @property
    def name(self) -> str:
        return f"{self.layout}, {'protected' if self.protected else 'unprotected'}"

    @property
    def judged(self) -> bool:
        """Whether this is the configuration that must pass: separate feeds, with all protections."""
        return self.protected and self.layout == SEPARATE


CONFIGURATIONS: Final = tuple(Configuration(layout, protected) for protected in (False, True) for layout in LAYOUTS)


def scenario_of(
    incident: Incident, configuration: Configuration, after_s: float = AFTER_S, off: tuple[str, ...] = ()
) -> Scenario:
    """Returns the scenario for an incident in one configuration. `off`: protections to switch off in a protected configuration.
    Raises GridError."""
    dark = incident.dark(configuration.layout)
    first = min((at for spans in dark.values() for at, _ in spans), default=0.0)
    ends = [min(until, at + LONGEST_S) if until < FOREVER else at for spans in dark.values() for at, until in spans]
    last = max(ends, default=first)
    seconds = BEFORE_S + last - first + after_s
    cuts = [
        # Nodes whose failure has no end get their power back at the very end of the drill, so that their logs can be
        # checked.
        PowerCut(
            round(BEFORE_S + at - first, 3),
            round(min(until - at, LONGEST_S) if until < FOREVER else seconds - BEFORE_S - at + first, 3),
            NODES[node],
            battery_s=round(min(incident.battery_s(configuration.layout, node, at), BEFORE_S / 2), 3),
            after_recovery=False,
        )
        for node, spans in dark.items()
        for at, until in spans
    ]
    switches = dict.fromkeys((item.name for item in dataclasses.fields(Protections)), configuration.protected)
    judged = configuration.judged and not off
    most = _most_at_once(dark)
    returns = incident.ends(configuration.layout)
    return Scenario(
        name=incident.name,
        title=f"{incident.title}: {configuration.name}",
        cluster=ClusterShape(
            nodes=len(NODES), domains=len(NODES), rank_per_s=NODE_RANK_PER_S, cold_s=incident.cold_s
        ),
        writes=WriteLoad(per_s=10.0, batch=4, before=8_000),
        rank=Ranking(
            per_s=RANK_PER_S, any=1.0, bounded=0.0, linearizable=0.0, patience_ms=USER_TIMEOUT_MS, retries=RETRIES,
            hedge_ms=60,
        ),
        cuts=tuple(sorted(cuts, key=lambda cut: (cut.at_s, cut.domain))),
        faults=(),
        workload=Workload(),
        require=Requirements(
            min_cuts=0, leader_cut=False, cut_between_write_and_fsync=False, unsynced_bytes=False, min_writes_per_s=0,
            rank_requests_may_fail=100_000_000, max_quality_change=1.0,
            min_in_time=IN_TIME[most] if judged else 0.0,
            max_recovery_s=max(5.0, incident.cold_s + 2.0) if judged and returns else 0.0,
        ),
        protections=Protections(**{**switches, **dict.fromkeys(off, False)}),
        evaluate_last=1_000,
        seconds=round(seconds, 3),
    )  # fmt: skip


def longest_scenario(incident: Incident, after_s: float = AFTER_S) -> Scenario:
    """Returns the scenario of the configuration whose load lasts longest. Raises GridError."""
    return max((scenario_of(incident, one, after_s) for one in CONFIGURATIONS), key=lambda scenario: scenario.seconds)


def _most_at_once(dark: Mapping[str, list[tuple[float, float]]]) -> int:
    """Return the largest number of nodes that are dark at the same time. `dark`: node -> intervals."""
    begins = [at for spans in dark.values() for at, _ in spans]
    return max((sum(any(a <= at < b for a, b in spans) for spans in dark.values()) for at in begins), default=0)
