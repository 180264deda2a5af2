"""Runs the programs of the tutorial "Clusters from Python". They check their own results."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PROGRAMS = re.findall(r"^```python\n(.*?)^```$", (ROOT / "docs/tutorial/from-python.md").read_text(), re.M | re.S)


@pytest.mark.process
@pytest.mark.parametrize("program", PROGRAMS, ids=["partition", "in flight", "real", "machine", "pytest", "drill", "trio"])
def test_a_program_of_the_tutorial_runs_and_leaves_no_temporary_folder(program, tmp_path):
    assert "assert " in program
    (tmp_path / "example.py").write_text(program)
    temporary = tmp_path / "tmp"
    temporary.mkdir()
    runner = ["-m", "pytest", "-p", "ridethrough.pytest_plugin"] if "def test_" in program else []
    done = subprocess.run(
        [sys.executable, "-W", "error::ResourceWarning", *runner, "example.py"], cwd=tmp_path, capture_output=True, text=True,
        env={**os.environ, "TMPDIR": str(temporary), "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}, timeout=180,
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (0, ""), done.stdout + done.stderr
    assert not [*temporary.glob("ridethrough-*"), *temporary.rglob("cluster.toml")]
