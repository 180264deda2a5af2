"""Simulation needs neither Linux nor a compiler, and real processes say that they need Linux."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
import without_linux
import os, sys

sys.modules["numba"] = None  # an attempt to compile fails at once

from ridethrough import *
import ridethrough.kv, ridethrough.ranking
import sim.local.results, sim.local.folder.layout, sim.local.operate, sim.local.members
import sim.conformance.machine, sim.conformance.protocol
assert set(os.listdir()) <= {".hypothesis"}, os.listdir()

calm = {"seconds": 1, "cluster": {"nodes": 3}, "workload": {"machine": "kv"}, "require": {"min_cuts": 0}}
grid = run_grid(calm, {"seconds": [1]}, seeds=1)
assert grid, grid
assert check_history(read_history(grid.runs[0].folder / "history.jsonl"))
os.mkdir("tables")  # of a folder that exists, the mount is looked up
export_run(grid.runs[0].folder, "tables", "csv")
assert not run_campaign(1, machine="kv", nodes=3).failures

with VirtualCluster(nodes=3, machine="kv") as cluster:
    cluster.client().submit(ridethrough.kv.put(b"key", b"value"))
    assert cluster.verify()

from click.testing import CliRunner
from sim.cli.groups import entries
from sim.cli.launch import ridethrough as main

def call(line, code, word):
    result = CliRunner().invoke(main, line, catch_exceptions=False)
    assert result.exit_code == code and word in result.output, (line, result.output)

for tool in entries(main.sections):
    for command in ["", *entries(getattr(main.get_command(None, tool), "sections", {}))]:
        call(f"{tool} {command} --help", 0, "Usage")
call("partition replay 1 --machine kv --nodes 3", 0, "PASSED")
for line in ("cluster up", "drill run quick", "crash-test --system sqlite", "bench throughput"):
    call(line, 2, "needs Linux")
assert not os.path.exists("cache")
assert "node.ranking.compiling.linked" not in sys.modules
"""


@pytest.mark.process
def test_simulations_of_the_key_value_store_need_neither_linux_nor_a_compiler(tmp_path: Path) -> None:
    environment = os.environ | {
        "PYTHONPATH": str(Path(__file__).parent / "support"),
        "RIDETHROUGH_CACHE": str(tmp_path / "cache"),
        "XDG_CACHE_HOME": str(tmp_path / "cache"),
    }

    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=600, check=False
    )

    assert done.returncode == 0, done.stderr


IMPORTS = """
import builtins, importlib, sys

def importing(name, known=None, *more, real=builtins.__import__, **named):
    importer = (known or {}).get("__name__", "")
    if name in ("fcntl", "grp", "pwd", "resource", "termios", "tty") and importer.startswith(("node.", "sim.")):
        assert importer == "node.system", f"{importer} imports {name}"
    return real(name, known, *more, **named)

builtins.__import__ = importing

import ridethrough, ridethrough.pytest_plugin, sim.conformance.disk
from sim.cli import groups
from sim.cli.launch import SECTIONS, ridethrough as main

for name in set(ridethrough.__all__) - {"CrashResult", "LocalCluster", "run_crash_test"}:  # Windows has stand-ins for these
    getattr(ridethrough, name)
for tool in groups.entries(SECTIONS).values():
    if tool.module.endswith(".command") or not tool.module.startswith(groups.POSIX_MODULES):
        for command in groups.entries(getattr(main.get_command(None, tool.name), "sections", {})).values():
            if not command.module.startswith(groups.POSIX_MODULES):
                importlib.import_module(command.module)
"""


@pytest.mark.process
def test_commands_and_public_names_for_virtual_time_import_no_module_that_windows_lacks() -> None:
    done = subprocess.run([sys.executable, "-c", IMPORTS], capture_output=True, text=True, timeout=120, check=False)

    assert done.returncode == 0, done.stderr
