"""Tests of the benchmark of clusters that are slow as a whole."""

import json
import multiprocessing
import sys
from dataclasses import replace

import pytest
from click.testing import CliRunner

from sim.bench import slowness
from sim.bench.slowness import Case, Phase, Slowness
from sim.bench.systems.system import BenchError
from sim.cli.bench.slowness import slowness_

CASE = Case(protocol="raft", slowness=Slowness(300, 0, 0), is_virtual=True, seconds=2)
GOOD = Phase(acknowledged=1.0, median_ms=500, elections=0, seconds=30)
MEETING = None


def test_the_writes_fill_a_fifth_of_a_link_or_have_a_kilobyte() -> None:
    assert Slowness(0, 0, 2).write_bytes * slowness.WRITES_PER_S * 8 == 2_000_000 / 5
    assert Slowness(300, 0, 0).write_bytes == 1000


@pytest.mark.parametrize(
    ("change", "meets_target"),
    [
        ({"acknowledged": 0.99, "median_ms": 1000, "elections": 1}, True),
        ({"acknowledged": 0.98}, False),
        ({"median_ms": 1001}, False),
        ({"median_ms": None}, False),
        ({"elections": 2}, False),
    ],
)
def test_one_bad_phase_of_one_seed_misses_the_target(change, meets_target) -> None:
    runs = [[GOOD] * 3, [GOOD, replace(GOOD, **change), GOOD]]

    assert [row.meets_target for row in slowness.rows_of(CASE, GOOD, runs)] == [True, meets_target, True]


def baseline_of_slow_disks_only(case):
    if not case.slowness.sync_ms:
        raise BenchError("no baseline")
    return GOOD


def run_that_waits_for_another(case, by_hand, seed):
    MEETING.wait(timeout=30)
    return [GOOD] * 3


def test_cases_run_side_by_side_and_one_without_a_baseline_is_reported(monkeypatch) -> None:
    monkeypatch.setattr(sys.modules[__name__], "MEETING", multiprocessing.Barrier(2))  # forked workers inherit it
    monkeypatch.setattr(slowness, "measure_by_hand", baseline_of_slow_disks_only)
    monkeypatch.setattr(slowness, "measure", run_that_waits_for_another)
    worlds = ["--slow", "0", "50", "0", "--slow", "50", "0", "0"]

    result = CliRunner().invoke(slowness_, [*worlds, "--seeds", "1", "--jobs", "2", "--json"])

    assert result.exit_code == 3, result.exception
    assert [row["case"]["protocol"] for row in json.loads(result.stdout)["rows"]] == ["raft"] * 3 + ["bft"] * 3
    assert "raft, round trip 50 ms: not measured: no baseline" in result.stderr


@pytest.mark.slow
@pytest.mark.simulation
def test_the_command_measures_three_phases_in_which_the_disks_stay_slow(tmp_path, monkeypatch) -> None:
    for name in ("ADAPT_S", "RECOVER_S"):
        monkeypatch.setattr(slowness, name, 5.0)
    options = ["--slow", "50", "0", "0", "--protocol", "raft", "--seeds", "1", "--seconds", "2", "--jobs", "1"]

    result = CliRunner().invoke(slowness_, [*options, "--json", "--plot", str(tmp_path / "slow.svg")])

    rows = json.loads(result.stdout)["rows"]
    assert result.exit_code == 0, rows
    assert [row["phase"] for row in rows] == list(slowness.PHASES)
    assert all(row["median_ms"] > 50 for row in rows)
    assert "raft: sync 50 ms" in (tmp_path / "slow.svg").read_text()
