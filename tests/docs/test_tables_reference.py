"""Tests that the reference page of the tables lists exactly the columns that are written, in their order and with their types."""

import re
from pathlib import Path
from typing import Any

import pytest

from node.admin.tables.table_files import columns
from sim.bench.results import Run
from sim.bench.wan.results import WanRun
from sim.explore.seed_table import SeedRow
from sim.grid.results import Mean, ResultRow
from sim.report.run_tables import TABLES
from sim.selfcheck.mutants.findings import MutantRow

PAGE = (Path(__file__).parents[2] / "docs/reference/tables.md").read_text(encoding="utf-8")
SECTIONS = dict(re.findall(r"^## (.*?)\n(.*?)(?=^## |\Z)", PAGE, re.M | re.S))
ROWS: dict[str, type[Any]] = {
    **{name: row for name, (row, _) in TABLES.items()},
    "results": ResultRow,
    "summary": Mean,
    "seeds": SeedRow,
    "mutants": MutantRow,
    "Benchmarks": Run,
    "Benchmarks between regions": WanRun,
}
TYPES = {"integer": int, "number": float, "text": str, "JSON": str, "true or false": bool}


def test_every_table_has_a_section_and_there_is_no_other() -> None:
    assert list(SECTIONS) == list(ROWS)


@pytest.mark.parametrize("name", ROWS)
def test_a_section_lists_the_columns_of_its_table(name: str) -> None:
    listed = {column: TYPES[kind] for column, kind in re.findall(r"^\| `(\w+)` \| ([^|]+) \|", SECTIONS[name], re.M)}
    assert list(listed.items()) == [(column, kind) for column, (kind, _) in columns(ROWS[name]).items()]
