"""Tests that the tables of a cluster have complete rows in a terminal of any width."""

from __future__ import annotations

import io
from typing import Any

import pytest

from node.admin.console import Console
from sim.cli import tables
from sim.cli.cluster.status import status_table


def status(nodes: int = 5, **said: Any) -> dict[str, Any]:
    answer = {
        "role": "precandidate", "quarantined": False, "term": 12, "commit_index": 1234567, "applied_index": 1234567,
        "digest": b"\x79\x20\x90\x7d\x00", "digest_index": 1234567, "tier": "fresh", "age_us": 123456, **said,
    }  # fmt: skip
    node = {"domain": "A", "power": "lit", "pid": 1234567, "phase": "serving", "lies": None, "lag": 0}
    return {
        "cluster": "605f3f3ee8263ffc",
        "domains": {"A": {"silenced": False}},
        "nodes": {f"n{number}": {**node, "status": answer} for number in range(1, nodes + 1)},
    }


def shown(grid: tables.Grid, width: int, terminal: bool = True) -> list[str]:
    file = io.StringIO()
    tables.show(grid, Console(file=file, width=width, force_terminal=terminal, color_system=None))
    return file.getvalue().splitlines()


@pytest.mark.parametrize("width", [60, 80, 100, 130])
def test_a_row_is_one_line_in_any_terminal_and_omitted_columns_are_named(width: int) -> None:
    lines = shown(status_table(status()), width)
    assert max(map(len, lines)) <= width
    rows = [line for line in lines if "precandidate" in line]
    assert len(rows) == 5
    assert all("123 ms" in row for row in rows)
    left_out = [name for name in ("pid", "digest") if not any(name in line.split() for line in lines[1:3])]
    assert all(name in " ".join(lines[-2:]) for name in left_out)
    assert bool(left_out) == (width < 100)


def test_output_to_a_file_has_every_column() -> None:
    lines = shown(status_table(status()), 80, terminal=False)
    assert sum("1234567 │ precandidate" in line and "7920907d@1234567" in line for line in lines) == 5


def test_a_node_without_a_digest_shows_none() -> None:
    lines = shown(status_table(status(1, digest=None, digest_index=None)), 130)
    assert "None" not in "".join(lines)
    assert " -  " in next(line for line in lines if "precandidate" in line)
