"""Tests that the tables of a cluster have complete rows in a terminal of any width."""

from __future__ import annotations

import io
from typing import Any

import pytest

from node.admin.console import Console
from sim.cli import tables
from sim.cli.cluster.status import status_table, tolerance, unanswered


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


def test_each_view_of_the_failed_members_gets_a_line_so_that_no_node_can_hide_one() -> None:
    honest = {"failed": ["n7"], "spare": 1, "critical_domains": ["A", "B"]}
    views = {
        "n1": honest,
        "n2": {"failed": [], "slow": ["n3"], "spare": 2, "critical_domains": []},
        "n3": honest,
        "n4": {"failed": ["n1", "n2", "n3"], "spare": -1, "critical_domains": ["A", "B", "C"]},
        "n5": {"failed": None, "spare": None, "critical_domains": None},
        "n6": {"spare": 1},
        "n7": None,
    }
    assert tolerance({"nodes": {name: {"status": view} for name, view in views.items()}}) == [
        "as seen by n1, n3: n7 failed; spare members (that may still fail): 1; "
        "writes would stop with the loss of any one of the domains A, B",
        "as seen by n2: no member has failed; n3 is slow; spare members (that may still fail): 2; "
        "writes would survive the loss of any one domain",
        "as seen by n4: n1, n2, n3 failed; no quorum is left, so nothing can be written",
    ]


def test_the_reason_why_a_node_has_not_answered_names_it_once() -> None:
    errors = {
        "n1": "n1 is not connected: n1 at 10.0.0.1:7101: cannot connect: connection refused",
        "n2": "n2 did not answer",
        "n3": "n3 did not answer",
        "n4": None,
    }
    assert unanswered({"nodes": {name: {"error": error} for name, error in errors.items()}}) == [
        "n1 at 10.0.0.1:7101: cannot connect: connection refused",
        "n2, n3: did not answer",
    ]


@pytest.mark.parametrize(("width", "row"), [(20, "3.3 ± 0.5  549 ± 155"), (19, "3.3 ± 0.5 549 ± 155")])
def test_columns_without_a_frame_are_two_spaces_apart_if_there_is_room(width: int, row: str) -> None:
    grid = tables.Grid("", ["median", "p99"], [["3.3 ± 0.5", "549 ± 155"]], spare=["p99"], framed=False)
    assert shown(grid, width)[-1] == row
