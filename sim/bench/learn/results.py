"""The figures of `bench learn`, and their table, plot and section of a page."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean
from typing import Any, Final

from node.wording import counted
from sim.bench import page, sections
from sim.bench.sections import Conditions
from sim.bench.statistics import Interval, mean_interval
from sim.report import plots

COLUMNS: Final = (
    "items", "users", "nodes", "interactions in a command", "interactions/s", "seconds", "snapshots", "digests", "elections",
    "client CPU", "nodes CPU",
)  # fmt: skip
LEGEND: Final = (
    "An interaction counts when it is acknowledged, and the clock stops only when all three nodes have learned from it and have "
    "it on disk. The figure is the mean of all repetitions, ± half of its 95 % confidence interval.",
    "Seconds is the mean length of a repetition. Snapshots and digests are the fewest that any node finished in any repetition, "
    "and elections are those of all repetitions. CPU is the share of one core.",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """One repetition of one load."""

    users: int
    items: int
    state_bytes: int
    """This field and the two before are what the model reported when the timed span began."""
    batch: int
    """Interactions in a command."""
    repetition: int
    compiled: bool
    """Whether a node reported that its modules are compiled (`make native`)."""
    seconds: float
    learned: int
    """Interactions that were acknowledged as learned."""
    per_s: float
    snapshots: int
    digests: int
    """This field and the one before are the fewest that a node finished."""
    elections: int
    """By how much the highest term has grown."""
    failed: int
    """Interactions that were not acknowledged, or were declined."""
    error: str
    """The most frequent reason for that; empty if there was none."""
    client_cores: float
    server_cores: float
    other_cores: float
    """Cores that other programs of this machine used."""
    void: str
    """Why the figure is not valid; empty if it is."""


def _loads(runs: Sequence[Run]) -> list[list[Run]]:
    """Returns the valid repetitions of each load."""
    valid = [run for run in runs if not run.void]
    return [[run for run in valid if run.batch == batch] for batch in dict.fromkeys(run.batch for run in valid)]


def _speed(repetitions: Sequence[Run]) -> Interval:
    return mean_interval([run.per_s for run in repetitions])


def summary(runs: Sequence[Run]) -> list[dict[str, Any]]:
    """Returns the mean of each load with its confidence interval, for JSON."""
    return [{"batch": load[0].batch, "repetitions": len(load), "per_s": _speed(load).as_json()} for load in _loads(runs)]


def rows(runs: Sequence[Run]) -> list[tuple[str, ...]]:
    """Returns one row of `COLUMNS` for each load."""
    return [
        (
            f"{load[0].items:,}",
            f"{load[0].users:,}",
            "compiled" if any(run.compiled for run in load) else "interpreted",
            str(load[0].batch),
            page.shown(_speed(load)),
            f"{fmean(run.seconds for run in load):.0f}",
            str(min(run.snapshots for run in load)),
            str(min(run.digests for run in load)),
            str(sum(run.elections for run in load)),
            f"{fmean(run.client_cores for run in load):.0%}",
            f"{fmean(run.server_cores for run in load):.0%}",
        )
        for load in _loads(runs)
    ]


def warnings(runs: Sequence[Run]) -> list[str]:
    """Returns the void runs, the failed interactions, and whether other programs disturbed the measurement."""
    found = [f"void: {_name(run)}: {run.void}" for run in runs if run.void]
    found += [f"{_name(run)}: {run.failed:,} interactions failed: {run.error}" for run in runs if run.failed]
    return found + page.noise([run.other_cores for run in runs])


def _name(run: Run) -> str:
    return f"commands of {run.batch}, repetition {run.repetition}"


def plot(runs: Sequence[Run], path: Path, caption: str) -> None:
    """Draw a bar for each load, with its confidence interval. Raises OSError."""
    loads = _loads(runs)
    with plots.plotting(path, 5.5, 1.4 + 0.3 * len(loads), caption) as canvas:
        axes = canvas.subplots()
        for place, speed in enumerate(map(_speed, loads)):
            plots.bar(axes, place, speed.middle, speed.high, height=0.7, color=plots.colour(0))
        axes.set_yticks(range(len(loads)), [f"commands of {load[0].batch}" for load in loads])
        axes.set(xlabel="interactions a second", xlim=(0, None))


def render(runs: Sequence[Run], conditions: Conditions, notes: Sequence[str]) -> str:
    """Returns the section of a Markdown page. At least one run must be valid."""
    valid = [run for run in runs if not run.void]
    body = [(f"commands of {counted(load[0].batch, 'interaction')}", sections.mean(_speed(load))) for load in _loads(runs)]
    return sections.joined(
        "## Learning",
        "`ridethrough bench learn --page FILE` [measures this](bench-command.md#learn) and writes this section. "
        f"{conditions.paragraph()}",
        f"Three Raft nodes have a model of {valid[0].items:,} items and {valid[0].users:,} users. The clock stops only when all "
        f"of them have learned every acknowledged interaction and have it on disk. {conditions.legend()}",
        sections.figure_table(("load", "interactions a second"), body, labels=1),
        f"In every run, each node finished at least {counted(min(run.snapshots for run in valid), 'snapshot')}. The nodes kept "
        f"{fmean(run.server_cores for run in valid):.1f} cores busy, and held "
        f"{counted(sum(run.elections for run in valid), 'election')} in all runs together.",
        sections.bullets(*notes),
    )
