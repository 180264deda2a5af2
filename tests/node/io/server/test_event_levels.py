"""Tests of the log levels of a replica's events."""

from types import SimpleNamespace
from typing import Any

from structlog.testing import capture_logs

from node.io.server.server import Node


def test_a_diverged_state_is_logged_as_an_error_and_a_full_disk_or_a_bad_snapshot_as_a_warning() -> None:
    names = ("snapshot", "disk_full", "bad_snapshot", "diverged", "rolled_back", "log_conflict")
    node: Any = SimpleNamespace(metrics=None)
    with capture_logs() as logs:
        Node._report(node, [(name, {"index": 3}) for name in names])
    assert [line["log_level"] for line in logs] == ["info", "warning", "warning", "error", "error", "error"]
