"""Ratios between the figures of one run, such as ours divided by those of a competitor."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from sim.bench.batches import BATCHED
from sim.bench.results import Group, Run, figures
from sim.bench.statistics import Interval, paired_ratio

COMPETITORS: Final = tuple(name + ending for name in ("etcd", "nats", "pysyncobj") for ending in ("", BATCHED))
"""Their names in results."""


def valid_runs(runs: Sequence[Run], group: Group) -> dict[int, Run]:
    """Returns the valid runs of a group, by the number of their repetition."""
    return {run.repetition: run for run in runs if run.group == group and not run.void}


def ratio_of(runs: Sequence[Run], field: str, own: Group, other: Group) -> Interval | None:
    """Returns a field of `Run` in `own` divided by that in `other`, taken within each repetition. None if none has both."""
    above, below = valid_runs(runs, own), valid_runs(runs, other)
    both = [number for number in above if number in below]
    if not both:
        return None
    return paired_ratio([getattr(above[number], field) for number in both], [getattr(below[number], field) for number in both])


def ratio_text(found: Interval | None) -> str:
    """Returns a ratio with its confidence interval, such as `7.7 (7.12 to 8.32)`."""
    if found is None:
        return "-"
    return _number(found.middle) + (f" ({_number(found.low)} to {_number(found.high)})" if found.repetitions > 1 else "")


def _number(value: float) -> str:
    """Returns a number as text: with three significant digits, or without decimals from 1,000 on."""
    return f"{value:,.0f}" if abs(value) >= 999.5 else f"{value:.3g}"


@dataclass(frozen=True, slots=True)
class LoadRatios:
    """The figures of one load divided by those of another system."""

    own: Group
    other: Group
    per_s: Interval
    p50_ms: Interval
    p99_ms: Interval
    batch_sizes: tuple[int, ...]
    """Updates in a batch of the other system; empty if it got none. Workers of `--engine` may have chosen different sizes."""


def load_ratios(runs: Sequence[Run], own: Group, other: Group) -> LoadRatios | None:
    """Returns the figures of `own` divided by those of `other`. None if no repetition has both."""
    per_s, p50_ms, p99_ms = (ratio_of(runs, field, own, other) for field in ("per_s", "p50_ms", "p99_ms"))
    batched = valid_runs(runs, other).values() if other[0].endswith(BATCHED) else ()
    sizes = tuple(sorted({round(run.updates_per_entry) for run in batched}))
    return LoadRatios(own, other, per_s, p50_ms, p99_ms, sizes) if per_s and p50_ms and p99_ms else None


def beside_competitors(runs: Sequence[Run]) -> Iterator[LoadRatios]:
    """Compare each of our figures with every competitor that had the same nodes, values and load."""
    for own in (figure.runs[0].group for figure in figures(runs)):
        for competitor in () if own[0] in COMPETITORS else COMPETITORS:
            if found := load_ratios(runs, own, (competitor, *own[1:])):
                yield found
