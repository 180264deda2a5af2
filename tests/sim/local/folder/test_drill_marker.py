"""Tests how other programs notice that a drill uses a cluster: by a file in the cluster's folder."""

from __future__ import annotations

import contextlib
import json
from pathlib import Path

import pytest

from sim.local.folder.layout import MARKER, marked, running_drill


def test_a_cluster_is_marked_while_the_drill_runs_and_even_if_it_fails(tmp_path: Path) -> None:
    assert running_drill(tmp_path) is None
    with contextlib.suppress(KeyboardInterrupt), marked(tmp_path, tmp_path / "run"):
        assert running_drill(tmp_path) == tmp_path / "run"
        raise KeyboardInterrupt
    assert running_drill(tmp_path) is None


@pytest.mark.parametrize("text", ["", "[]", '{"run": "x"}', json.dumps({"run": "x", "pid": 1 << 30})])
def test_the_marker_of_a_killed_drill_and_an_invalid_one_are_ignored(tmp_path: Path, text: str) -> None:
    (tmp_path / MARKER).write_text(text)
    assert running_drill(tmp_path) is None
