"""Tests that the sections of the page print only figures that are certain enough, and say what is needed to repeat them."""

from dataclasses import fields, replace
from typing import Any

import pytest
from bench_results import MACHINE, SETTINGS

from sim.bench import sections
from sim.bench.results import Run
from sim.bench.sections import DASH, Conditions
from sim.bench.statistics import Interval, mean_interval
from tests.tools.benchmarks import targets_section
from tests.tools.benchmarks.targets import ALONE, MANY_UPDATES


def around(middle: float, half: float) -> Interval:
    return Interval(middle, middle - half, middle + half, repetitions=4)


def runs_of(system: str, *speeds: float, load: object = MANY_UPDATES) -> list[Run]:
    values: dict[str, Any] = {field.name: "" if field.type is str else 0 for field in fields(Run)}
    values |= {"system": system, "version": "9.9", "load": str(load), "nodes": 3, "value_bytes": 256, "updates_per_entry": 50}
    return [
        replace(Run(**values), repetition=number, per_s=speed, p50_ms=1e6 / speed, p99_ms=2e6 / speed)
        for number, speed in enumerate(speeds, 1)
    ]


def section_of(runs: list[Run]) -> str:
    result: Any = {"environment": MACHINE, "settings": SETTINGS, "machines": {}, "missing": {}, "problems": []}
    return targets_section.render(result, runs, ())


def systems_in_table(runs: list[Run]) -> list[str]:
    rows = [line for line in section_of(runs).splitlines() if line.startswith("|")]
    return [row.split(" | ")[1] for row in rows[2:]]


@pytest.mark.parametrize(
    ("found", "cell"),
    [
        (around(127_731, 28_535), "128,000 ± 29,000"),
        (around(999.7, 12), "1,000 ± 10"),
        (around(0.97, 0.2341), "0.970 ± 0.234"),
        (around(149.9, 0.3), "150 ± 1"),
        (around(0, 0), "0"),
        (mean_interval([1232.542]), "1,230"),
    ],
)
def test_a_mean_has_three_significant_digits(found: Interval, cell: str) -> None:
    assert sections.mean(found) == cell


def test_a_mean_whose_interval_is_wider_than_half_its_value_is_a_dash() -> None:
    assert [sections.mean(around(100, half)) for half in (25, 26)] == ["100 ± 25", DASH]


def test_both_ends_of_a_ratios_interval_count() -> None:
    assert [sections.ratio(Interval(2, 1.6, high, 4)) for high in (2.5, 2.7)] == ["2 (1.6 to 2.5)", DASH]


def test_a_row_without_a_figure_is_left_out_and_named_if_it_was_measured() -> None:
    rows = [
        ("load", "noisy", DASH, sections.BASELINE),
        ("load", "absent", sections.NOT_MEASURED, sections.NOT_MEASURED),
        ("load", "steady", DASH, "5"),
        ("load", "next", "6", "7"),
    ]

    table, sentence = sections.figure_table(("a", "b", "c", "d"), rows, labels=2).split("\n\n")

    assert table.splitlines()[2:] == [r"| load | steady | \- | 5 |", "|  | next | 6 | 7 |"]
    assert "noisy" in sentence
    assert "absent" not in sentence


@pytest.mark.parametrize(("nodes", "words"), [("compiled", "The figures need"), ("interpreted", "pip install")])
def test_the_conditions_name_the_installation_and_the_versions_but_no_kernel(nodes: str, words: str) -> None:
    conditions = Conditions(machine={**MACHINE, "nodes": nodes}, repetitions=4, length="3 s", competitors={"nats": "2.10"})

    text = conditions.paragraph()

    for fact in (words, "#compiled-nodes", "2026-01-01", "0.1.0", "3.11.2", "2 cores", "216 µs", "4 times", "3 s", "NATS 2.10"):
        assert fact in text
    assert MACHINE["system"] not in text + conditions.caption()


def test_a_result_that_does_not_name_its_release_can_still_be_shown() -> None:
    machine = MACHINE.copy()
    del machine["ridethrough"]

    assert "release" not in Conditions(machine=machine, repetitions=1).paragraph()


def test_text_is_wrapped_and_tables_are_not() -> None:
    words = "word " * 40

    lines = sections.joined(words, "", sections.bullets(words), sections.table([words], [])).splitlines()

    assert [line[0] for line in lines if len(line) > sections.LINE_LENGTH] == ["|"]


def test_a_command_is_not_wrapped() -> None:
    assert "`pip install`" in sections.joined("x" * (sections.LINE_LENGTH - 6) + " `pip install`")


def test_failed_operations_are_mentioned_only_if_there_are_any() -> None:
    good, other = runs_of("raft", 9000, 9001)

    assert "failed" not in section_of([good, other])
    assert "7 operations failed" in section_of([good, replace(other, failed=7)])


def test_the_comparison_with_batches_comes_first() -> None:
    runs = [*runs_of("raft", 900, 901, load=ALONE), *runs_of("etcd", 800, 801, load=ALONE)]
    runs += [*runs_of("raft", 9000, 9001), *runs_of("etcd", 1000, 1001), *runs_of("etcd-batched", 8000, 8001)]

    systems = systems_in_table(runs)

    assert systems == ["our Raft", "etcd, transactions of 50", "etcd, one update in each request", "our Raft", "etcd"]


@pytest.mark.parametrize("batched", [(), (4000, 12_000)], ids=["not measured", "too uncertain"])
def test_a_competitor_without_batches_never_stands_alone(batched: tuple[float, ...]) -> None:
    runs = [*runs_of("raft", 9000, 9001), *runs_of("etcd", 1000, 1001), *runs_of("etcd-batched", *batched)]

    assert systems_in_table(runs) == ["our Raft"]
