"""Tests of what `status` prints: tables with complete rows in a terminal of any width, and the notes below them."""

import io
from typing import Any

import pytest

from node.admin.console import Console
from node.admin.results import ModelUsage
from node.io.monitoring.alarms import raised_by
from sim.cli import tables
from sim.cli.cluster.status import alarms, model, status_table, tolerance, unanswered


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
        "n2": {"failed": [], "slow": ["n3"], "behind": ["n3", "n5"], "spare": 2, "critical_domains": []},
        "n3": honest,
        "n4": {"failed": ["n1", "n2", "n3"], "spare": -1, "critical_domains": ["A", "B", "C"]},
        "n5": {"failed": None, "spare": None, "critical_domains": None},
        "n6": {"spare": 1},
        "n7": None,
    }
    assert tolerance({"nodes": {name: {"status": view} for name, view in views.items()}}) == [
        "as seen by n1, n3: n7 failed; spare members (that may still fail): 1; "
        "writes would stop with the loss of any one of the domains A, B",
        "as seen by n2: no member has failed; n3 is slow; n3, n5 are behind; spare members (that may still fail): 2; "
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


# The model's limits

HEALTHY = {"leader": "n1", "tier": "fresh", "quarantined": None, "applied_index": 5}


def with_users(users: int, *, makes_room: bool = False, expired: int = 0, **fields: Any) -> dict[str, Any]:
    """Return the status of a node whose model may have 1,000 users."""
    usage = {
        "users": {"used": users, "limit": 1000, "makes_room": makes_room, "expired": expired},
        "items": {"used": 50, "limit": 200, "makes_room": makes_room, "expired": 0},
        "bytes": {"used": 3 << 19, "limit": 2 << 30, "makes_room": makes_room, "expired": 0},
    }
    return {**HEALTHY, "usage": usage, **fields}


def result_of(**statuses: Any) -> dict[str, Any]:
    found = ModelUsage.newest(statuses)
    nodes = {name: {"status": one} for name, one in statuses.items()}
    return {"nodes": nodes, "alarms": raised_by(statuses), "model": found and found.as_json()}


def test_one_line_shows_users_items_and_bytes_against_their_limits() -> None:
    result = result_of(n1=with_users(10), n2=with_users(10))

    assert model(result) == ["model on n1: 10 of 1,000 users, 50 of 200 items, 1.5 of 2,048.0 MiB"]


def test_the_line_names_only_the_limit_that_is_near() -> None:
    [line] = model(result_of(n1=with_users(850)))

    assert "85 % of max_users" in line
    assert "max_items" not in line


def test_a_full_model_that_makes_room_shows_its_expired_ids_and_no_warning() -> None:
    result = result_of(n1=with_users(1000, makes_room=True, expired=1234))

    [line] = model(result)

    assert "1,234 expired" in line
    assert (result["model"]["near_limits"], alarms(result)) == ([], [])


def test_the_usage_comes_from_the_newest_sound_state() -> None:
    result = result_of(
        behind=with_users(1, applied_index=4),
        newest=with_users(2),
        diverged=with_users(3, applied_index=6, quarantined="digest differs"),
        earlier_release={**HEALTHY, "applied_index": 7},
        down=None,
    )

    assert result["model"]["node"] == "newest"


def test_there_is_no_line_if_no_node_reports_its_usage() -> None:
    assert model(result_of(n1=HEALTHY, n2=None)) == []


@pytest.mark.parametrize(("users", "alarm"), [(800, "ModelNearlyFull"), (1000, "ModelFull")])
def test_one_alarm_names_the_limit_and_the_ways_out(users: int, alarm: str) -> None:
    [line] = alarms(result_of(n1=with_users(users), n2=with_users(users)))

    assert line.startswith(f"alarm {alarm} seen by n1, n2 (max_users):")
    assert all(way in line for way in ("configure max_users=", "limits.revision", "model forget", "model delete", "expire=1"))
