"""Installs the project into new environments, as a user does."""

from __future__ import annotations

import os
import shutil
import subprocess
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]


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
    for name in ("consensus", "node", "ridethrough", "sim", "docs/examples"):
        shutil.copytree(ROOT / name, target / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", PROJECT["readme"], *PROJECT["license-files"]):
        shutil.copy(ROOT / name, target)
    return target


def install(python: str, folder: Path, *requirements: str | Path) -> Path:
    """Make an environment in `folder` with these packages. Returns the folder of its programs."""
    programs = folder / "environment" / "bin"
    run(folder, python, "-m", "venv", programs.parent)
    run(folder, programs / "pip", "install", "--quiet", "--no-compile", *requirements)
    return programs
