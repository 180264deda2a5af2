"""Tests of the tables of a run: they contain what the run's files contain, with the right types, and damage is reported."""

import csv
import json
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest
from pyarrow import parquet

from node.admin.tables import table_files
from node.admin.tables.table_files import CSV, FORMATS, PARQUET, TableError, TableWriter, check_formats
from sim.check.history import HistoryError, read_history
from sim.report.run_folder import RunFolderError
from sim.report.run_tables import TABLES, export

Invent = Callable[..., Path]
"""Type of the fixture `invented_run`, a function that creates the folder of an invented run."""


@pytest.fixture
def run(invented_run: Invent, tmp_path: Path) -> Path:
    """Returns a copy of a run's folder, which a test may damage."""
    return Path(shutil.copytree(invented_run(seconds=5), tmp_path / "run"))


def rows(path: Path) -> list[dict[str, str]]:
    with path.open(encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


@pytest.mark.medium
def test_both_formats_have_every_row_and_parquet_keeps_integers_beside_missing_values(run: Path, tmp_path: Path) -> None:
    counts = export(run, tmp_path / "tables", FORMATS)
    history = read_history(run / "history.jsonl")
    assert counts["operations"] == len(history)
    assert counts["cuts"] == 3
    for name in TABLES:
        found = rows(tmp_path / f"tables/{name}.csv")
        table = parquet.read_table(tmp_path / f"tables/{name}.parquet")
        assert len(found) == table.num_rows == counts[name]
        text = [{key: "" if value is None else str(value) for key, value in row.items()} for row in table.to_pylist()]
        assert text == found
    operations = parquet.read_table(tmp_path / "tables/operations.parquet")
    assert str(operations.schema.field("age_us").type) == "int64"
    assert operations.column("age_us").null_count == sum(one.age_us is None for one in history) > 0
    assert operations.column("latency_us").to_pylist() == [(one.returned or 0) - one.invoke for one in history]


def test_samples_and_events_together_are_all_rows_of_the_metrics(run: Path, tmp_path: Path) -> None:
    (run / "metrics.jsonl").write_text(
        '{"t": 1, "node": "n1", "role": "leader", "term": 3}\n{"t": 2, "event": "heal", "label": "f1", "counts": {"a": 1}}\n'
    )
    counts = export(run, tmp_path, [CSV])
    assert (counts["samples"], counts["events"]) == (1, 1)
    assert json.loads(rows(tmp_path / "events.csv")[0]["details"]) == {"counts": {"a": 1}}


def test_a_damaged_history_is_named_and_leaves_no_table_that_looks_complete(run: Path, tmp_path: Path) -> None:
    lines = (run / "history.jsonl").read_text().splitlines()
    (run / "history.jsonl").write_text("\n".join([*lines[:40], lines[40][:30]]))
    with pytest.raises(HistoryError, match=r"history.jsonl, line 41: .*the last line is cut short"):
        export(run, tmp_path, FORMATS)
    assert not (tmp_path / "cuts.csv").exists()
    assert not list(tmp_path.glob("operations.*"))


def test_a_folder_without_a_finished_run_is_refused_with_the_reason(run: Path, tmp_path: Path) -> None:
    def refused(folder: Path) -> str:
        with pytest.raises(RunFolderError) as error:
            export(folder, tmp_path / "tables", [CSV])
        assert not (tmp_path / "tables").exists()
        return str(error.value)

    assert "does not exist" in refused(tmp_path / "nowhere")
    assert "is not a folder" in refused(run / "verdict.json")
    assert f"contains such folders, for example {run}" in refused(tmp_path)
    (run / "verdict.json").write_text('{"passed": tr')
    assert "verdict.json is damaged" in refused(run)
    (run / "verdict.json").unlink()
    assert "was not finished" in refused(run)
    campaign = tmp_path / "campaign"
    campaign.mkdir()
    assert "is not the folder of a run" in refused(campaign)
    (campaign / "hashes.txt").touch()
    assert "campaign" in refused(campaign)


def test_parquet_without_its_package_is_refused_by_name_before_anything_is_written(
    monkeypatch: pytest.MonkeyPatch, run: Path, tmp_path: Path
) -> None:
    monkeypatch.setattr(table_files, "find_spec", lambda name: None)
    check_formats([CSV])
    with pytest.raises(TableError, match=r"needs the package pyarrow, the optional extra `tables`: pip install"):
        export(run, tmp_path / "tables", FORMATS)
    assert not (tmp_path / "tables").exists()


@dataclass(slots=True)
class Number:
    value: int
    other: int | None = None


def test_a_long_table_keeps_only_one_group_of_rows_in_memory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(table_files, "ROW_GROUP", 100)
    path = tmp_path / "long.parquet"
    with TableWriter(Number, [path]) as table:
        for value in range(1050):
            table.add(Number(value))
    file = parquet.ParquetFile(path)
    assert (file.metadata.num_rows, file.metadata.num_row_groups) == (1050, 11)
    file.close()


def test_a_value_of_another_type_is_reported_and_no_file_is_left(tmp_path: Path) -> None:
    paths = [tmp_path / f"bad.{kind}" for kind in (PARQUET, CSV)]
    with pytest.raises(TableError, match="wrong type"), TableWriter(Number, paths) as table:
        table.add(Number("one"))  # type: ignore[arg-type]
    assert list(tmp_path.iterdir()) == []
