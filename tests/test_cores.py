"""Tests that a test which asks to be alone is alone, with real workers."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).parent

TESTS = """
import time
import pytest

def work(kind):
    began = time.monotonic()
    time.sleep(0.03)
    with open("spans", "a") as spans:
        spans.write(f"{kind} {began} {time.monotonic()}\\n")

@pytest.mark.parametrize("number", range(24))
def test_it(number, cores):
    work("shared")
    if number % 4 == 0:
        with cores.alone():
            work("alone")
        work("shared")
"""


@pytest.mark.process
def test_no_other_worker_runs_a_test_while_one_is_alone(tmp_path: Path) -> None:
    shutil.copy(HERE / "conftest.py", tmp_path)
    (tmp_path / "test_it.py").write_text(TESTS, encoding="utf-8")
    command = [sys.executable, "-m", "pytest", "-n", "3", "-p", "no:schemathesis", "--basetemp", tmp_path / "temporary"]
    environment = os.environ | {"PYTHONPATH": str(HERE / "support")}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout
    lines = map(str.split, (tmp_path / "spans").read_text(encoding="utf-8").splitlines())
    spans = [(kind, float(began), float(ended)) for kind, began, ended in lines]
    overlapping = [sum(b < ended and began < e for _, b, e in spans) - 1 for kind, began, ended in spans if kind == "alone"]
    assert overlapping == [0] * 6
