"""Tests of the benchmark of clusters that are slow as a whole."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from click.testing import CliRunner

from sim.bench import slowness
from sim.bench.slowness import Case, Phase, Slowness
from sim.cli.bench.slowness import slowness_

CASE = Case(protocol="raft", slowness=Slowness(300, 0, 0), is_virtual=True, seconds=2)
GOOD = Phase(acknowledged=1.0, median_ms=500, elections=0, seconds=30)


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
