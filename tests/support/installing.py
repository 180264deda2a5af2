"""Installs the project into new environments, as a user does."""

import os
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]

DESCRIBE = """
import ensurepip, sys, sysconfig
print("%d.%d%s" % (*sys.version_info[:2], "t" if sysconfig.get_config_var("Py_GIL_DISABLED") else ""))
"""
"""A program that prints a version like 3.14, or 3.14t if it is free-threaded. It fails in a Python without venv."""


def environment() -> dict[str, str]:
    """Returns the environment variables without those through which the checkout could be found."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "PYTEST"))}


def attempt(folder: Path, *command: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, cwd=folder, env=environment(), capture_output=True, text=True, timeout=900, check=False)


def run(folder: Path, *command: str | Path) -> str:
    """Run a command that must succeed. Returns its output."""
    done = attempt(folder, *command)
    assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
    return done.stdout


def copy_sources(target: Path) -> Path:
    """A build needs a copy, because it writes into the sources and reuses what an earlier one has left."""
    for name in ("consensus", "node", "ridethrough", "sim"):
        shutil.copytree(ROOT / name, target / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", PROJECT["readme"], *PROJECT["license-files"]):
        shutil.copy(ROOT / name, target)
    return target


def find_python(version: str) -> str:
    """Returns the path of a Python on PATH. A name proves nothing: pyenv has programs for versions that it refuses to run, and a
    free-threaded Python is also installed without the t."""
    for folder in os.get_exec_path():
        if (python := shutil.which(f"python{version}", path=folder)) is not None:
            done = subprocess.run([python, "-I", "-c", DESCRIBE], capture_output=True, text=True, timeout=60, check=False)
            if done.stdout.strip() == version:
                return python
    pytest.skip(f"this machine has no python{version} with venv on PATH")


def install(python: str, folder: Path, *requirements: str | Path) -> Path:
    """Make an environment in `folder` with these packages. Returns the folder of its programs."""
    programs = folder / "environment" / "bin"
    run(folder, python, "-m", "venv", programs.parent)
    run(folder, programs / "pip", "install", "--quiet", "--no-compile", *requirements)
    return programs
