"""A test of another program does not wait for the ranking model, which is compiled and loaded with llvmlite at its first use."""

import subprocess
import sys

import pytest


@pytest.mark.process
def test_the_drill_and_the_crash_test_start_without_the_ranking_model() -> None:
    program = "import sys, sim.cli.drill.run, sim.crash.run; print({'numba', 'llvmlite'} & set(sys.modules))"
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout == "set()\n"
