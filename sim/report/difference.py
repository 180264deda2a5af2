"""Compares drills (runs with planned power cuts and faults): their figures, checks and settings, and whether the runs can be
compared at all."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from sim.check.run.decision import decision_of
from sim.check.verdict import RunVerdict, sentence, title_of
from sim.report import simulated
from sim.report.figures import RunFigures, figures_of
from sim.report.run_folder import VERDICT, RunFolderError, read_facts, read_verdict

_FAILED_CHECKS: Final = "checks that failed"
_LOST_WRITES: Final = "acknowledged writes lost"


@dataclass(slots=True, frozen=True)
class Row:
    """One figure of all compared runs."""

    name: str
    values: tuple[float | None, ...]
    """The value in each run; None if the run does not have it."""
    better: int
    """1 if higher is better, -1 if lower is better, 0 if neither."""

    @property
    def is_worse(self) -> bool:
        """Whether the second of two runs has failed in a way in which the first has not. That is all that two runs can show:
        between seeds of one scenario, an outage or a 99th percentile easily differs by half."""
        return (
            self.name in (_FAILED_CHECKS, _LOST_WRITES) and len(self.values) == 2 and self.values[0] == 0 and bool(self.values[1])
        )


@dataclass(slots=True, frozen=True)
class Difference:
    """A setting or a check that is not the same in all compared runs, with its value in each."""

    name: str
    values: tuple[str, ...]


@dataclass(slots=True, frozen=True)
class RunComparison:
    """What `compare` has found."""

    runs: tuple[str, ...]
    """The folders."""
    results: tuple[str, ...]
    """The result of each run, in a sentence."""
    obstacles: tuple[str, ...]
    """Why the figures cannot be compared; empty if they can."""
    settings: tuple[Difference, ...]
    """Settings of the scenario that differ."""
    checks: tuple[Difference, ...]
    """Checks with different results."""
    figures: tuple[Row, ...]
    simulated: tuple[str, ...] = ()
    """Those of `runs` that ran on virtual time."""


# Each row: field of RunFigures, name for people, the factor that converts the field to the unit in this name, and `Row.better`.
_FIGURES: Final[tuple[tuple[str, str, int, int], ...]] = (
    ("failed_checks", _FAILED_CHECKS, 1, -1),
    ("acked_updates_lost", _LOST_WRITES, 1, -1),
    ("write_availability", "time in which writes were served, %", 100, 1),
    ("read_availability", "time in which reads were served, %", 100, 1),
    ("acked_updates", "acknowledged writes", 1, 0),
    ("writes_per_s", "acknowledged writes a second under load", 1, 0),
    ("write_p50_ms", "latency of writes, median, ms", 1, -1),
    ("write_p99_ms", "latency of writes, 99th percentile, ms", 1, -1),
    ("longest_write_outage_ms", "longest write outage, ms", 1, -1),
    ("requests", "requests", 1, 0),
    ("requests_failed_share", "requests that failed, %", 100, -1),
    ("in_time_share", "requests answered in time, %", 100, 1),
    ("fresh_share", "requests answered from fresh state, %", 100, 1),
    ("stale_share", "requests answered from stale state, %", 100, 0),
    ("fallback_share", "requests answered by a fallback, %", 100, -1),
    ("request_p50_ms", "latency of answers, median, ms", 1, -1),
    ("request_p99_ms", "latency of answers, 99th percentile, ms", 1, -1),
    ("age_p50_ms", "age of the state in answers, median, ms", 1, -1),
    ("age_max_ms", "age of the state in answers, highest, ms", 1, -1),
    ("fresh_again_s", "fresh again after the last restore, s", 1, -1),
    ("full_ndcg_at_10", "NDCG@10 among all items", 1, 1),
    ("ndcg_at_10", "NDCG@10", 1, 1),
    ("alarms_missed", "disturbances without an alarm", 1, -1),
    ("alarms_false", "false alarms", 1, -1),
)
_LOAD: Final = ("workload", "writes", "rank")
"""The tables of a scenario that describe its load."""
_DESCRIPTIONS: Final = ("name", "title", "hypothesis")
"""Keys of a scenario that have no effect on a run."""


def compare_figures(verdicts: Sequence[RunVerdict]) -> list[Row]:
    """Returns a row for each figure that at least one of the runs has."""
    runs = [figures_of(verdict) for verdict in verdicts]
    rows = [Row(name, tuple(_value(run, field, factor) for run in runs), better) for field, name, factor, better in _FIGURES]
    return [row for row in rows if any(value is not None for value in row.values)]


def _value(run: RunFigures, field: str, factor: int) -> float | None:
    value: float | None = getattr(run, field)
    return None if value is None else round(value * factor, 4)


def compare(folders: Sequence[Path]) -> RunComparison:
    """Compare the runs in these folders. Raises RunFolderError if one of them is not that of a finished run, or is damaged."""
    verdicts = [read_verdict(folder) for folder in folders]
    facts = [read_facts(folder) for folder in folders]
    names = tuple(str(folder) for folder in folders)
    known = all("settings" in fact for fact in facts)
    settings = _different([_system(fact) | _settings(fact["settings"]) for fact in facts]) if known else []
    return RunComparison(
        runs=names,
        results=tuple(map(sentence, verdicts)),
        obstacles=tuple(_obstacles(names, verdicts, facts, settings)),
        settings=tuple(settings),
        checks=tuple(_different([_results(verdict) for verdict in verdicts])),
        figures=tuple(compare_figures(verdicts)),
        simulated=tuple(name for name, fact in zip(names, facts, strict=True) if simulated.is_simulated(fact)),
    )


def _results(verdict: RunVerdict) -> dict[str, str]:
    made = {check["name"]: "holds" if check["passed"] else "FAILED" for check in verdict["checks"]}
    return made | {check.name: "not made" for check in decision_of(verdict).not_made}


def _system(facts: Mapping[str, Any]) -> dict[str, str]:
    if "system" not in facts:
        return {}
    return {"system": title_of(facts["system"]), "unsynced data": "kept" if facts["system"]["no_loss"] else "dropped"}


def _different(runs: Sequence[Mapping[str, str]]) -> list[Difference]:
    """Returns the entries that are not equal in all runs, in the order of their first appearance. A missing entry is `-`."""
    names = dict.fromkeys(name for run in runs for name in run)
    rows = [Difference(name, tuple(run.get(name, "-") for run in runs)) for name in names]
    return [row for row in rows if len(set(row.values)) > 1]


def _settings(scenario: Mapping[str, Any], prefix: str = "") -> dict[str, str]:
    """Returns all settings by name, nearly as in a scenario's file: `[writes] per_s`, `[cluster] timing.election_ms`, `[[cuts]] 1
    dark_s`."""
    found: dict[str, str] = {}
    for name, value in scenario.items():
        if isinstance(value, dict):
            found |= _settings(value, f"{prefix}{name}." if prefix else f"[{name}] ")
        elif isinstance(value, list) and value and not isinstance(value[0], dict):
            found[prefix + name] = ", ".join(map(str, value))
        elif isinstance(value, list):
            for number, row in enumerate(value, 1):
                found |= _settings(row, f"[[{name}]] {number} ")
        elif not value and (name == "wait_for_failover_s" or (name == "after_recovery" and "kind" in scenario)):
            continue  # runs from before these keys would differ from all others
        elif prefix or name not in _DESCRIPTIONS:
            found[prefix + name] = _text(value)
    return found


def _text(value: Any) -> str:
    if value is None:
        return "default"
    if isinstance(value, bool):
        return str(value).lower()
    return f"{value:g}" if isinstance(value, float) else str(value)


def _obstacles(
    names: Sequence[str], verdicts: Sequence[RunVerdict], facts: Sequence[Mapping[str, Any]], settings: Sequence[Difference]
) -> list[str]:
    """Returns the reasons why the figures of these runs cannot be compared."""
    found = []

    def differ(values: Sequence[str], message: str) -> None:
        if len(set(values)) > 1:
            found.append(f"{message}: {', '.join(dict.fromkeys(values))}")

    worlds = ["virtual time" if simulated.is_simulated(fact) else "real processes" for fact in facts]
    differ(worlds, "they ran in different worlds")
    if not any(map(simulated.is_simulated, facts)):
        machines = [", ".join(f"{key} {value}" for key, value in verdict.get("machine", {}).items()) for verdict in verdicts]
        differ(machines, "they ran on different machines")
    load = [row.name for row in settings if row.name.startswith(tuple(f"[{table}]" for table in _LOAD))]
    differ(["--system" if "system" in fact else "Ridethrough's own" for fact in facts], "they had different clients")
    if load:
        found.append(f"they had different loads: {', '.join(load)}")
    # The description of generated data ends with its seed, which is the seed of the run. Data with another seed are of the same
    # kind.
    differ([re.sub(r", seed \d+$", "", str(fact.get("data", ""))) for fact in facts], "the model learned from different data")
    older = [name for name, fact in zip(names, facts, strict=True) if "settings" not in fact]
    found += [f"the load of {name} is not known, because it was made by an older version" for name in older]
    return found


def earlier_run(folder: Path, verdict: RunVerdict) -> Path | None:
    """Find a run to compare with: the latest one beside `folder` that had the same scenario, system and kind of network links as
    `verdict`. Return its folder, or None if there is none."""
    found = []
    for place in folder.parent.glob("*/" + VERDICT):
        if place.parent == folder or not place.is_file():
            continue
        try:
            other = read_verdict(place.parent)
        except RunFolderError:
            continue
        if all(other.get(key) == verdict.get(key) for key in ("scenario", "links", "system")):
            found.append((place.stat().st_mtime, place.parent))
    return max(found, default=(0.0, None))[1]
