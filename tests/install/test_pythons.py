"""Tests that the project works at both ends of what pyproject.toml allows: on the oldest Python with the lowest version of each
package, and on the newest Python with the newest packages. Each test installs it into a new environment."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
EXTRAS = ("data", "cluster", "tables")
"""The extras that the installed code can use."""
OLDEST, NEWEST = PROJECT["requires-python"].removeprefix(">="), "3.14"

DESCRIBE = """
import ensurepip, sys, sysconfig
print("%d.%d%s" % (*sys.version_info[:2], "t" if sysconfig.get_config_var("Py_GIL_DISABLED") else ""))
"""
"""A program that prints a version like 3.14, or 3.14t if it is free-threaded. It fails in a Python without venv."""

IMPORT_ALL = """
import importlib, pkgutil
for top in ("consensus", "node", "sim"):
    for module in pkgutil.walk_packages(importlib.import_module(top).__path__, top + "."):
        try:
            if not module.name.endswith(".__main__"):
                importlib.import_module(module.name)
                print(module.name)
        except ModuleNotFoundError as error:
            if error.name not in ("pytest", "hypothesis", "mypyc"):  # the tools of developers, for which those modules are made
                raise
"""


def find_python(version: str) -> str:
    """Returns the path of a Python on PATH. A name proves nothing: pyenv has programs for versions that it refuses to run, and a
    free-threaded Python is also installed without the t."""
    for folder in os.get_exec_path():
        if (python := shutil.which(f"python{version}", path=folder)) is not None:
            done = subprocess.run([python, "-I", "-c", DESCRIBE], capture_output=True, text=True, timeout=60, check=False)
            if done.stdout.strip() == version:
                return python
    pytest.skip(f"this machine has no python{version} with venv on PATH")


def lowest_packages() -> list[str]:
    """Returns the project's requirements, each fixed at its lower bound."""
    required = PROJECT["dependencies"] + [line for extra in EXTRAS for line in PROJECT["optional-dependencies"][extra]]
    fixed = [line.replace(">=", "==") for line in required]
    assert [line for line in fixed if "==" not in line] == [], "these have no lower bound"
    return fixed


def run(folder: Path, *command: str | Path) -> str:
    """Run a command that must succeed, out of reach of the checkout. Returns its output."""
    env = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    done = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, timeout=900, check=False)
    assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
    return done.stdout


def install(python: str, folder: Path, packages: list[str]) -> Path:
    """Install the project and `packages` into a new environment. Returns the folder of its programs."""
    source = folder / "source"  # a copy, because a build writes into the sources and reuses what an earlier one has left
    for name in ("consensus", "node", "sim"):
        shutil.copytree(ROOT / name, source / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", PROJECT["readme"], *PROJECT["license-files"]):
        shutil.copy(ROOT / name, source)
    programs = folder / "environment" / "bin"
    run(folder, python, "-m", "venv", programs.parent)
    run(folder, programs / "pip", "install", "--quiet", "--no-compile", f"{source}[{','.join(EXTRAS)}]", *packages)
    shutil.rmtree(source)
    return programs


@pytest.mark.parametrize(("version", "packages"), [(OLDEST, "lowest"), (NEWEST, "newest"), (f"{NEWEST}t", "newest")])
def test_every_module_is_imported_and_the_quick_drill_passes(version: str, packages: str, tmp_path: Path) -> None:
    programs = install(find_python(version), tmp_path, lowest_packages() if packages == "lowest" else [])
    assert "node.ranking.compiled" in run(tmp_path, programs / "python", "-c", IMPORT_ALL).split()
    # A node only logs that this fails, and goes on with slower signatures.
    run(tmp_path, programs / "python", "-c", "from node.io.curve import Curve; Curve()")
    verdict = json.loads(run(tmp_path, programs / "ridethrough", "drill", "run", "quick", "--out", "run", "--json"))
    assert verdict["passed"] is True
    assert (tmp_path / "run" / "report.html").is_file()
