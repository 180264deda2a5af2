"""Tests of the table of a campaign's seeds."""

import csv
from pathlib import Path

import pytest

from node.admin.tables.table_files import CSV, TableError, TableWriter
from sim.explore.seed_table import seed_table
from sim.faults.fault import Fault
from sim.virtual.plan import Plan
from sim.virtual.records.result import OK, RunResult


def result(seed: int) -> RunResult:
    plan = Plan(seed, schedule=(Fault(0, "kill", 0, 1), Fault(1, "partition", 0, 1, {"shape": "bridge:out"})))
    bites = {"partition bridge:out": 2, "partition bridge:in": 1, "kill": 0}
    return RunResult(plan, OK, bites=bites, by_number={0: 0, 1: 3}, recovery_us=seed)


def test_a_row_names_the_faults_that_had_an_effect_and_has_no_recovery_time_if_none_was_measured(tmp_path: Path) -> None:
    with seed_table(tmp_path, [CSV], pytest.fail) as record:
        for seed in (0, 1):
            record(result(seed))
    with (tmp_path / "seeds.csv").open(newline="") as file:
        rows = list(csv.DictReader(file))
    assert [row["recovery_us"] for row in rows] == ["", "1"]
    assert {(row["faults"], row["faults_scheduled"], row["faults_effective"]) for row in rows} == {("partition bridge", "2", "1")}


def test_a_full_disk_ends_the_table_but_not_the_campaign(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def refuse(*_: object) -> None:
        raise OSError(28, "No space left on device")

    warnings: list[str] = []
    with seed_table(tmp_path, [CSV], warnings.append) as record:
        record(result(0))
        monkeypatch.setattr(TableWriter, "add", refuse)
        record(result(1))
        record(result(2))
    assert warnings == ["the table of seeds is incomplete: [Errno 28] No space left on device"]


def test_without_a_folder_nothing_is_written_and_without_a_format_an_error_is_raised(tmp_path: Path) -> None:
    with seed_table(None, [CSV], pytest.fail) as record:
        record(result(0))
    with pytest.raises(TableError, match="choose csv or parquet"), seed_table(tmp_path, [], pytest.fail):
        pass
    assert list(tmp_path.iterdir()) == []
