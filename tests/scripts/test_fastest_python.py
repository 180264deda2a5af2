"""Tests of the choice of the Python for the virtual environment."""

import runpy
import sys
from pathlib import Path

import pytest

choose = runpy.run_path(str(Path(__file__).parents[2] / "scripts/fastest_python.py"))["choose"]
SAME = f"echo '{sys.version_info[:2]}'"


@pytest.mark.process
@pytest.mark.parametrize(
    ("configured_with", "system_does", "taken"),
    [
        ("'--enable-shared'", SAME, True),
        ("'--enable-optimizations'", SAME, False),
        ("", "echo '(3, 9)'", False),
        ("", "echo 'No module named ensurepip' >&2; exit 1", False),
        ("", None, False),
    ],
)
def test_the_python_of_the_system_replaces_only_an_unoptimised_one_of_its_version(
    tmp_path: Path, configured_with: str, system_does: str | None, taken: bool
) -> None:
    system = tmp_path / "python3"
    if system_does is not None:
        system.write_text(f"#!/bin/sh\n{system_does}\n", encoding="utf-8")
        system.chmod(0o755)
    assert choose(configured_with, str(system)) == (str(system) if taken else "python3")
