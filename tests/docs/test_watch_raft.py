"""The tutorial "Watch Raft" prints exactly what it shows, and its picture is that of its cluster."""

import os
import shlex
import subprocess
import sys

import pytest
from raft_tutorial import CELLS, PAGE, RUNS, is_as_shown, save_files


@pytest.mark.process
@pytest.mark.parametrize("arguments", RUNS)
def test_a_program_prints_what_the_page_shows(arguments, tmp_path):
    save_files(tmp_path)

    environment = {**os.environ, "PYTHONPATH": str(PAGE.parents[2])}
    command = [sys.executable, *shlex.split(arguments)]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)

    assert (done.returncode, done.stderr) == (0, "")
    assert is_as_shown(done.stdout, RUNS[arguments]), done.stdout


def test_the_picture_shows_the_cluster_before_the_repair():
    names = {}
    exec("\n".join(CELLS[:-1]), names)
    with names["cluster"] as cluster:
        assert (PAGE.parents[1] / "images/raft-logs.svg").read_text(encoding="utf-8") == cluster.view().svg() + "\n"
