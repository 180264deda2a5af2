"""Tests that the project works at both ends of what pyproject.toml allows: with the lowest version of each package, and with
the newest. It also works without the GIL. Each test installs it into a new environment."""

import json
import shutil
from pathlib import Path

import pytest
from cores import Cores
from installing import PROJECT, ROOT, attempt, copy_sources, find_python, install, run
from real_drills import assert_passed_or_machine_busy

from sim.check.verdict import PASSED, VOID

pytestmark = pytest.mark.slow

EXTRAS = ("data", "cluster", "systems", "tables")
"""The extras that the installed code can use."""
PYTHON = PROJECT["requires-python"].removeprefix(">=")
FREE_THREADED = f"{PYTHON}t"
ONE_CUT = ROOT / "tests/support/one-cut.toml"

IMPORT_ALL = """
import importlib, pkgutil
for top in ("consensus", "node", "ridethrough", "sim"):
    for module in pkgutil.walk_packages(importlib.import_module(top).__path__, top + "."):
        try:
            if not module.name.endswith(".__main__"):
                importlib.import_module(module.name)
                print(module.name)
        except ModuleNotFoundError as error:
            is_for_developers = error.name in ("pytest", "hypothesis", "mypyc")
            is_another_program = error.name in ("chromadb", "orbax", "tantivy", "transaction")
            tests_another_program = module.name.startswith("sim.examples.crash.") and is_another_program
            if not (is_for_developers or tests_another_program):
                raise
"""


def lowest_packages() -> list[str]:
    """Returns the project's requirements, each fixed at its lower bound."""
    required = PROJECT["dependencies"] + [line for extra in EXTRAS for line in PROJECT["optional-dependencies"][extra]]
    fixed = [line.replace(">=", "==") for line in required]
    assert [line for line in fixed if "==" not in line] == [], "these have no lower bound"
    return fixed


@pytest.mark.parametrize(("version", "packages"), [(PYTHON, "lowest"), (PYTHON, "newest"), (FREE_THREADED, "newest")])
def test_every_module_is_imported_and_a_drill_passes(version: str, packages: str, tmp_path: Path, cores: Cores) -> None:
    python, sources = find_python(version), copy_sources(tmp_path / "sources")
    options = lowest_packages() if packages == "lowest" else []
    programs = install(python, tmp_path, f"{sources}[{','.join(EXTRAS)}]", *options)
    shutil.rmtree(sources)
    assert "node.ranking.compiling.compiled" in run(tmp_path, programs / "python", "-c", IMPORT_ALL).split()
    # Before the drill, so that the other tests do not wait for the compiler.
    run(tmp_path, programs / "python", "-c", "import ridethrough.ranking; ridethrough.ranking.warm()")
    with cores.alone():
        done = attempt(tmp_path, programs / "ridethrough", "drill", "run", ONE_CUT, "--out", "run", "--json")
    assert done.returncode in (PASSED, VOID), done.stderr
    assert_passed_or_machine_busy(json.loads(done.stdout))
    assert (tmp_path / "run" / "report.html").is_file()
