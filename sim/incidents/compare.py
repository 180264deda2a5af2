"""Runs one incident in four configurations under the same load: one power feed or separate feeds, with or
without protections against overload. Measures what users got in each. `compare` runs all four, `run_one` only one."""

import dataclasses
import json
import math
from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import pairwise
from pathlib import Path
from statistics import fmean
from typing import Final

from node.io import private_files
from node.ranking import queries
from node.settings import COLD
from sim import invocation
from sim.check.assertable import Assertable
from sim.check.history import Operation, read_history
from sim.check.run.goodput import WELL
from sim.check.verdict import PASSED, AlarmsJson, GoodputJson, exit_code, sentence
from sim.drill import run as drills
from sim.drill.live import Live, Watcher
from sim.engine import processes
from sim.incidents.incident import AFTER_S, CONFIGURATIONS, SEPARATE, Configuration, Incident, longest_scenario, scenario_of
from sim.report.run_folder import read_facts
from sim.scenario.scenario import Scenario
from sim.workload.quality import GAINS, ndcg
from sim.workload.stream import Stream
from sim.workload.synthetic import trending

COMPARISON: Final = "comparison.json"
LEAST_EVENTS: Final = 14_000
"""Least number of interactions in the training data. Short incidents all have the same data."""
SPARE_S: Final = 60.0
"""How much longer than planned the load can last. It continues until the last power cut has ended."""
NEXT: Final = 3
"""A ranking is good if it has the items that its user takes next: this many."""
MIN_ANSWERS: Final = 30
"""A tier with fewer answers gets no figure of its own."""
OLD_S: Final = 10
HARM: Final = frozenset({"writes_in_log", "exactly_once", "results_match", "folders_agree", "replicas_complete"})
"""Checks that fail if an acknowledged write was lost or a reply was wrong."""


@dataclass(slots=True, frozen=True, kw_only=True, repr=False)
class Outcome(Assertable):
    """The results of one configuration."""

    layout: str
    """`one feed` if all nodes have the same power feed, or `separate feeds`."""
    protected: bool
    """Whether the protections against overload were on."""
    judged: bool
    """Whether this is the configuration that must pass."""
    exit_code: int
    failed: tuple[str, ...]
    """Names of the checks that failed."""
    acknowledged: int
    """Number of acknowledged writes."""
    lost: int
    """Number of acknowledged writes that are missing, plus the number of failed checks in `HARM`."""
    leader_changes: int
    ndcg: float
    """How good the rankings were that users received: mean NDCG@10, from 0 to 1. A request without an answer counts 0."""
    all_dark_s: float
    """For how many seconds all nodes were without power at the same time."""
    dark: tuple[tuple[str, float, float], ...]
    """(node, from, until) of each power cut, in seconds after the load began."""
    goodput: GoodputJson
    alarms: AlarmsJson
    begin_us: int
    """When the load began, on the same clock as the times in `alarms`."""
    folder: str
    """The folder with the files of the run."""
    ndcg_by_tier: dict[str, float] = dataclasses.field(default_factory=dict)
    """Tier (`fresh`, `stale`, `popularity`) -> `ndcg` of its answers that came in time. `old`: that of the fresh ones, had
    they been given `OLD_S` seconds later. `random`: that of random items."""
    summary: str = ""
    """The verdict in a sentence, which says why a run has failed or is void."""
    capacity: tuple[tuple[float, float], ...] = ()
    """(from, requests a second): how many personal rankings the nodes could compute, from each time on at which that changed."""
    restored_s: float | None = None
    """From when on all nodes had their power again, in seconds after the load began. None if some never had."""

    @property
    def name(self) -> str:
        return Configuration(self.layout, self.protected).name

    @property
    def share(self) -> float:
        """The share of all requests that were answered in time."""
        return self.goodput["share"]

    @property
    def is_down_at_end(self) -> bool:
        """Whether users were still not served well when the load ended."""
        asked, in_time, *_ = self.goodput["seconds"][-1]
        return in_time < WELL * asked

    @property
    def passed(self) -> bool:
        return self.exit_code == PASSED

    def _explain(self) -> str:
        return f"{self.name}: {self.summary}"


@lru_cache(maxsize=2)
def _stream(seed: int, events: int) -> Stream:
    return trending(events, seed=seed)


def training_data(incident: Incident, seed: int, after_s: float) -> Stream:
    """Returns the data that the model is trained with before and during the load. It is the same in all configurations. Without
    data the load would end, so there is enough for `SPARE_S` more than the longest configuration takes."""
    longest = longest_scenario(incident, after_s)
    writes = longest.writes
    needed = writes.before + math.ceil((longest.seconds + SPARE_S) * writes.per_s * writes.batch)
    return _stream(seed, max(LEAST_EVENTS, needed))


def run_one(
    incident: Incident,
    configuration: Configuration,
    seed: int,
    folder: Path,
    world: str,
    after_s: float = AFTER_S,
    watcher: Watcher = lambda live: None,
    off: tuple[str, ...] = (),
) -> Outcome:
    """Run an incident in one configuration. `world`: `local` (real processes) or `virtual` (simulated). `after_s`: seconds of
    load after the last return of power. `watcher` is called with the state of the run, several times a second. `off`: protections
    to switch off. All files of the run go to `folder`. Raises the exceptions of `sim.drill.run`."""
    scenario = scenario_of(incident, configuration, after_s, off)
    private_files.make_folder(folder)
    stream = training_data(incident, seed, after_s)
    command = f"{invocation.command('drill')} incidents {invocation.quote(incident.asked)} --seed {seed} --world {world}"
    verdict = drills.run(scenario, seed, folder, world=world, stream=stream, command=command, watcher=watcher)
    facts = read_facts(folder)
    begin = facts["load_begin_us"]
    operations = read_history(folder / "history.jsonl")
    failed = tuple(check["name"] for check in verdict["checks"] if not check["passed"])
    dark = tuple(
        (node, (cut["at_us"] - begin) / 1e6, (cut.get("restored_at_us", facts["load_end_us"]) - begin) / 1e6)
        for cut in facts["cuts"]
        for node in cut["nodes"]
    )
    overall, by_tier = served_ndcg(operations, stream, scenario, begin)
    return Outcome(
        layout=configuration.layout,
        protected=configuration.protected,
        judged=configuration.judged,
        exit_code=exit_code(verdict),
        failed=failed,
        summary=sentence(verdict),
        acknowledged=verdict["acked_updates"],
        lost=verdict["acked_updates_lost"] + len(HARM.intersection(failed)),
        leader_changes=_leader_changes(folder),
        ndcg=overall,
        all_dark_s=round(_all_dark(dark, len(facts["nodes"])), 2),
        dark=dark,
        goodput=verdict["goodput"],
        alarms=verdict["alarms"],
        begin_us=begin,
        folder=str(folder),
        ndcg_by_tier=by_tier,
        capacity=_capacity(dark, scenario),
        restored_s=max((until for _, _, until in dark), default=None) if incident.ends(configuration.layout) else None,
    )


def _capacity(dark: Sequence[tuple[str, float, float]], scenario: Scenario) -> tuple[tuple[float, float], ...]:
    shape = scenario.cluster

    def of_node(node: str, at_s: float) -> float:
        own = [(at, until) for name, at, until in dark if name == node]
        if any(at <= at_s < until for at, until in own):
            return 0.0
        is_cold = any(until <= at_s < until + shape.cold_s for _, until in own)
        return shape.rank_per_s / COLD if is_cold else shape.rank_per_s

    changes = sorted({0.0, *(edge for _, at, until in dark for edge in (at, until, until + shape.cold_s))})
    return tuple((round(at_s, 3), sum(of_node(node, at_s) for node in shape.node_names)) for at_s in changes)


def _leader_changes(folder: Path) -> int:
    rows = (json.loads(line) for line in (folder / "metrics.jsonl").read_text(encoding="utf-8").splitlines())
    terms = [row["term"] for row in rows if row.get("role") == "leader" and row.get("term") is not None]
    return max(0, len(set(terms)) - 1)


def _all_dark(dark: Sequence[tuple[str, float, float]], nodes: int) -> float:
    """Returns for how many seconds all nodes were without power at the same time."""
    edges = sorted({edge for _, at, until in dark for edge in (at, until)})
    total = 0.0
    for at, until in pairwise(edges):
        out = {node for node, begin, end in dark if begin <= at and until <= end}
        total += until - at if len(out) == nodes else 0.0
    return total


def compare(
    incident: Incident,
    seed: int,
    folder: Path,
    world: str,
    watcher: Callable[[Configuration, Live], None] = lambda configuration, live: None,
    after_s: float = AFTER_S,
) -> list[Outcome]:
    """Run the four configurations one after the other, and write `comparison.json`. Raises the exceptions of `run_one`."""
    private_files.make_folder(folder)
    outcomes = []
    for configuration in CONFIGURATIONS:

        def watch(live: Live, configuration: Configuration = configuration) -> None:
            watcher(configuration, live)

        place = folder / slug(configuration)
        outcomes.append(
            run_one(
                incident=incident,
                configuration=configuration,
                seed=seed,
                folder=place,
                world=world,
                after_s=after_s,
                watcher=watch,
            )
        )
    write(folder, incident, outcomes, seed, world)
    return outcomes


def slug(configuration: Configuration) -> str:
    """Returns the name of a configuration's folder."""
    return configuration.name.replace(", ", "-").replace(" ", "-")


def write(folder: Path, incident: Incident, outcomes: Sequence[Outcome], seed: int, world: str) -> Path:
    """Write the outcomes to `comparison.json`. Returns its path."""
    table = {
        "incident": incident.name,
        "title": incident.title,
        "seed": seed,
        "world": world,
        "configurations": [dataclasses.asdict(outcome) for outcome in outcomes],
    }
    path = folder / COMPARISON
    private_files.write_text(path, json.dumps(table, indent=1) + "\n")
    return path


type Task = tuple[Incident, Configuration, int, Path, float]


def _task(task: Task) -> Outcome:
    incident, configuration, seed, folder, after_s = task
    return run_one(incident, configuration, seed, folder, world=drills.VIRTUAL, after_s=after_s)


def compare_all(
    incidents: Sequence[Incident],
    seed: int,
    folder: Path,
    jobs: int,
    on_outcome: Callable[[str, Configuration, Outcome], None],
    after_s: float,
) -> dict[str, list[Outcome]]:
    """Simulate several incidents in `jobs` processes, and write a `comparison.json` for each. `on_outcome` is called after each
    run. Returns name of the incident -> outcomes, in the order of `CONFIGURATIONS`. They depend on the seed, not on the number
    of processes."""
    for incident in incidents:
        private_files.make_folder(folder / incident.name)
    tasks = [
        (incident, configuration, seed, folder / incident.name / slug(configuration), after_s)
        # Configurations without protections take longest, so they start first.
        for configuration in CONFIGURATIONS
        for incident in incidents
    ]
    found: dict[str, dict[str, Outcome]] = {incident.name: {} for incident in incidents}
    with processes(jobs, method="spawn") as engine:
        for task, outcome in zip(tasks, engine.executor.map(_task, tasks), strict=True):
            found[task[0].name][task[1].name] = outcome
            on_outcome(task[0].name, task[1], outcome)
    made = {name: [outcomes[one.name] for one in CONFIGURATIONS] for name, outcomes in found.items()}
    for incident in incidents:
        write(folder / incident.name, incident, made[incident.name], seed, drills.VIRTUAL)
    return made


def protected(outcomes: Sequence[Outcome]) -> Outcome:
    """Returns the outcome of the configuration that must pass: separate feeds, with protections."""
    return next(one for one in outcomes if one.protected and one.layout == SEPARATE)


def served_ndcg(
    operations: Sequence[Operation], stream: Stream, scenario: Scenario, begin_us: int
) -> tuple[float, dict[str, float]]:
    """Returns `Outcome.ndcg` and `Outcome.ndcg_by_tier`. NDCG@10 is high if the `NEXT` items that the user takes stand at the top
    of the ranking.

    `stream`: all interactions (user, item), in the order in which the model learns them. `begin_us`: when the load began. By
    then, the model had learned the first `scenario.writes.before` interactions."""
    places: dict[int, list[int]] = {}
    for place, user in enumerate(stream.users):
        places.setdefault(user, []).append(place)
    written = sorted(o.invoke for o in operations if o.op == "write" and o.invoke >= begin_us)
    timeout_us = scenario.answer_timeout_us

    def items_from(own: list[int], first: int) -> set[int]:
        return {stream.items[place] for place in own[first : first + NEXT]}

    asked = 0
    old: list[float] = []
    gains: dict[str, list[float]] = {}
    for operation in operations:
        if operation.op != "query" or operation.query is None or operation.invoke < begin_us:
            continue
        wanted = queries.decode_query(operation.query)
        if not isinstance(wanted, queries.Rank) or type(wanted.user) is not int:
            continue
        learned = scenario.writes.before + scenario.writes.batch * bisect_left(written, operation.invoke)
        own = places.get(wanted.user, [])
        following = bisect_left(own, learned)
        if following == len(own):
            continue  # this user took no item later, so there is nothing to compare with
        asked += 1
        in_time = operation.outcome == "ok" and (operation.returned or 0) - operation.invoke <= timeout_us
        if in_time and operation.result is not None:
            ranked = queries.decode_ranking(operation.result).items
            gains.setdefault(operation.tier or "", []).append(ndcg(ranked, items_from(own, following)))
            later = bisect_left(own, learned + OLD_S * scenario.writes.per_s * scenario.writes.batch)
            if operation.tier == "fresh" and later < len(own):
                old.append(ndcg(ranked, items_from(own, later)))
    by_tier = {
        tier: round(fmean(values), 4) for tier, values in sorted({**gains, "old": old}.items()) if len(values) >= MIN_ANSWERS
    }
    by_tier["random"] = round(sum(GAINS) * NEXT / len(stream.catalogue) / sum(GAINS[:NEXT]), 4)
    return round(sum(map(sum, gains.values())) / max(1, asked), 4), by_tier
