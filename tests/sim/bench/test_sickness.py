"""Tests that `bench sickness` counts the right writes, and that its table hides no bad run."""

import json
import math
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from sim.bench.sickness import figures, table
from sim.bench.sickness.cases import DOMAIN_SIZES, SICKNESSES, SYSTEMS, Case
from sim.bench.sickness.figures import Write, Writes
from sim.check.history import Operation
from sim.cli.bench.sickness import sickness_
from sim.scenario import scenario


def writes(took_ms: Callable[[float], float]) -> Writes:
    """Twelve seconds of writes, whose latency depends on the second at which they are sent."""
    return Writes([Write(number / 100, took_ms(number / 100)) for number in range(1200)], 12)


DEAD = writes(lambda _: 3)
GOOD = table.Run(
    case=Case(system="raft", sickness="late", domain_size=1, seconds=9),
    seed=1,
    latency=figures.latency(DEAD, DEAD),
    sick=["n1"],
    alarms={"n1": ["MemberSlow"]},
)


@pytest.mark.parametrize(("late_until_s", "meets_target"), [(6.9, True), (7.2, False)])
def test_writes_count_from_five_seconds_after_the_first_breach(late_until_s: float, meets_target: bool) -> None:
    found = figures.latency(writes(lambda at_s: 600 if 2 <= at_s <= late_until_s else 3), DEAD)

    assert found.meets_target == meets_target
    assert found.broken_for_s == pytest.approx(late_until_s - 2)


@pytest.mark.parametrize(("dead_ms", "sick_ms", "meets_target"), [(3, 23, True), (3, 24, False), (40, 80, True), (40, 81, False)])
def test_the_median_may_double_or_grow_by_20_ms(dead_ms: int, sick_ms: int, meets_target: bool) -> None:
    assert figures.latency(writes(lambda _: sick_ms), writes(lambda _: dead_ms)).meets_target == meets_target


def test_a_breach_just_before_the_end_is_not_excused() -> None:
    found = figures.latency(writes(lambda at_s: 600 if at_s > 11 else 3), DEAD)

    assert not found.meets_target
    assert found.broken_for_s is None


def test_an_answer_after_the_end_of_the_fault_does_not_count() -> None:
    released = Operation("write", "client", 8_000_000, 9_000_001, "ok")

    assert Writes.during([released], 0, 9_000_000).sent == [Write(8, math.inf)]


def test_throughput_counts_only_acknowledged_writes_after_five_seconds() -> None:
    found = figures.throughput(writes(lambda at_s: 3 if at_s < 8.5 else math.inf), DEAD, onset_s=0)

    assert (found.share_of_dead, found.meets_target) == (0.5, False)


def test_the_table_shows_the_worst_seed() -> None:
    bad = replace(GOOD, seed=2, latency=figures.latency(writes(lambda _: math.inf), DEAD), alarms={"n2": ["MemberSlow"]})

    assert table.cells("raft", [GOOD]) == ["100 %", "3.0 ms", "0.0 s", "the sick"]
    assert table.cells("raft", [GOOD, bad]) == ["0 %", "over 2 s", "to the end", "a healthy node"]


def test_the_last_column_names_who_missed_the_target_and_with_several_seeds_how_often() -> None:
    bad = replace(GOOD, seed=2, latency=figures.latency(writes(lambda _: math.inf), DEAD))

    marks = [table.table(runs)[1][0][-1] for runs in ([GOOD], [bad], [GOOD, bad])]

    assert marks == ["nobody", "Raft", "Raft in 1 of 2 runs"]


def test_every_case_is_a_valid_scenario() -> None:
    for case in table.cases_of(SYSTEMS, list(SICKNESSES), DOMAIN_SIZES, 9):
        assert scenario.load(case.tables()).name == case.name


def test_etcd_is_refused_on_virtual_time() -> None:
    result = CliRunner().invoke(sickness_, ["--system", "etcd", "--world", "virtual"])

    assert result.exit_code == 2
    assert "--world local" in result.output


@pytest.mark.medium
def test_a_late_domain_of_two_breaks_the_target_only_for_a_while(tmp_path: Path) -> None:
    choice = ["--world", "virtual", "--system", "raft", "--row", "late", "--domain-size", "2"]

    result = CliRunner().invoke(sickness_, [*choice, "--out", f"{tmp_path}/runs", "--page", f"{tmp_path}/page.md", "--json"])

    assert result.exit_code == 0, result.output
    _dead, late = json.loads(result.stdout)["runs"]
    assert 0 < late["latency"]["broken_for_s"] < 5
    assert len(late["sick"]) == 2
    assert list(late["alarms"]) == late["sick"]
    assert SICKNESSES["late"] in (tmp_path / "page.md").read_text()


@pytest.mark.slow
def test_a_bft_member_that_is_late_is_compared_with_a_dead_one(tmp_path: Path) -> None:
    dead, late = table.measure(table.cases_of(["bft"], ["late"], [1], 9), "virtual", 1, tmp_path)

    assert dead.sick == late.sick == ["n1"]
    assert late.throughput is not None
    assert late.throughput.writes_per_s > 0
