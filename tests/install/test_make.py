"""Tests that `make` notices an environment in which the project is not linked to the checkout, and repairs it."""

import shutil
import subprocess
import sys

import pytest
from installing import ROOT, environment

pytestmark = pytest.mark.process

LINK = "__editable__.ridethrough-0.5.0.pth"
PIP = f"#!/bin/sh\ntouch installed .venv/lib/python3.15/site-packages/{LINK}\n"
"""Stands in for pip. The real one runs when `.ci/run` follows the README."""


@pytest.fixture
def site(tmp_path):
    """The site-packages of a checkout that is set up."""
    for name in ("Makefile", "pyproject.toml", "constraints.txt"):
        shutil.copy(ROOT / name, tmp_path)
    packages = tmp_path / ".venv/lib/python3.15/site-packages"
    packages.mkdir(parents=True)
    (tmp_path / ".venv/bin").mkdir()
    for name, text in {"pip": PIP, "python": "#!/bin/sh\n"}.items():
        (tmp_path / ".venv/bin" / name).write_text(text)
        (tmp_path / ".venv/bin" / name).chmod(0o755)
    assert make_installs(tmp_path)
    assert not make_installs(tmp_path)
    return packages


def make_installs(checkout):
    (checkout / "installed").unlink(missing_ok=True)
    variables = {name: value for name, value in environment().items() if not name.startswith("MAKE")}
    subprocess.run(["make", ".venv/.ready", f"PYTHON={sys.executable}"], cwd=checkout, env=variables, check=True, timeout=120)
    return (checkout / "installed").exists()


@pytest.mark.parametrize("remains", ["node/ranking", "sim/workload", "ridethrough"])
def test_the_remains_of_an_installation_are_removed(site, tmp_path, remains):
    (site / remains / "__pycache__").mkdir(parents=True)
    assert make_installs(tmp_path)
    assert not (site / remains).exists()
    assert not make_installs(tmp_path)


def test_the_project_is_installed_again_after_pip_has_removed_it(site, tmp_path):
    (site / LINK).unlink()
    assert make_installs(tmp_path)
