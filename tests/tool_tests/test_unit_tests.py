"""Tests of the command `sweep`, which tries every change of a condition with the unit tests."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from sim.selfcheck.mutants.catalogue import ROOT
from tests.tools.random_mutants import conditions, equivalent
from tests.tools.random_mutants.sweep import EQUIVALENT, NOTICED, REFUTED, SURVIVED, result_of, sweep
from tests.tools.random_mutants.unit_tests import Verdict, _compile

pytestmark = pytest.mark.process

QUORUM = "consensus/quorum.py"
ENOUGH = "votes >= majority(members)"


def swept(folder: Path, tests: str, *arguments: str) -> tuple[int, dict[str, Any]]:
    """Sweep `QUORUM` with these tests, in a new process. Returns the exit code and the output."""
    file = folder / "test_few.py"
    file.write_text(f"from consensus.quorum import has_majority\n\n{tests}\n")
    command = [sys.executable, "-m", "tests.tools", "sweep", QUORUM, "--tests", str(file), "--json", *arguments]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    return done.returncode, json.loads(done.stdout)


def test_a_change_survives_until_a_test_fails_or_hangs_because_of_it(tmp_path: Path) -> None:
    code, first = swept(tmp_path, "def test_all():\n    assert has_majority('abc', {'a', 'b', 'c'})")
    rows = {row["after"]: row for row in first["changes"] if row["before"] == ENOUGH}
    assert code == 1
    assert (rows[f"not ({ENOUGH})"]["result"], rows[f"not ({ENOUGH})"]["test"].rpartition("::")[2]) == (NOTICED, "test_all")
    assert (rows["votes > majority(members)"]["result"], rows["votes > majority(members)"]["tried"]) == (SURVIVED, 1)
    assert any(row["result"] == SURVIVED and not row["reaching"] for row in first["changes"])

    (tmp_path / "first.json").write_text(json.dumps(first))
    hangs = "def test_two():\n    while not has_majority('abc', {'a', 'b'}):\n        pass"
    _, second = swept(tmp_path, hangs, "--again", str(tmp_path / "first.json"))
    assert len(second["changes"]) == first["counts"][SURVIVED]
    assert [row["result"] for row in second["changes"] if row["before"] == ENOUGH] == [NOTICED]


def test_code_that_is_imported_through_a_link_is_changed_too(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "link").symlink_to(ROOT)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "link"))
    _, found = swept(tmp_path, "def test_all():\n    assert has_majority('abc', {'a', 'b', 'c'})")
    assert found["counts"][NOTICED] > 0


def test_code_is_changed_for_the_projects_own_tests_too() -> None:
    # Unlike a file in another folder, they load tests/conftest.py, which hides objects from the garbage collector.
    arguments = ["sweep", QUORUM, "--tests", "tests/consensus/test_quorum.py", "--json"]
    done = subprocess.run([sys.executable, "-m", "tests.tools", *arguments], cwd=ROOT, capture_output=True, check=False)
    assert json.loads(done.stdout)["counts"][NOTICED] > 0


def test_functions_and_classes_with_type_parameters_are_changed_too() -> None:
    text = "def first[T](items: list[T]): ...\nclass Queue[T]:\n    def take[U](self): return lambda: 0\n"

    assert {name for name, _ in _compile(QUORUM, text)} >= {"first", "Queue.take"}


def test_a_thread_that_an_import_has_started_does_not_end_the_sweep(tmp_path: Path) -> None:
    # pyarrow starts one. Python then warns of each fork, and the project's settings for pytest make warnings errors.
    (tmp_path / "pytest.ini").write_text("[pytest]\nfilterwarnings = error\n")
    idle_thread = "import threading\nthreading.Thread(target=threading.Event().wait, daemon=True).start()\n"

    _, found = swept(tmp_path, idle_thread + "def test_all():\n    assert has_majority('abc', {'a', 'b', 'c'})")

    assert found["counts"][NOTICED] > 0


def test_a_test_that_fails_without_any_change_is_an_error_and_not_a_detection(tmp_path: Path) -> None:
    code, found = swept(tmp_path, "def test_wrong():\n    assert has_majority('abc', {'a'})")
    assert code == 2
    assert found["error"].endswith("::test_wrong fails although nothing is changed")


def test_a_test_that_passes_only_after_another_one_is_an_error_and_not_a_detection(tmp_path: Path) -> None:
    tests = "ran = []\ndef test_a():\n    ran.append(1)\ndef test_b():\n    assert has_majority('a', {'a'}) and ran"
    code, found = swept(tmp_path, tests, "--jobs", "1")
    assert code == 2
    assert "::test_b fails or hangs when it runs alone" in found["error"]


def test_a_failing_test_refutes_the_argument_that_a_change_is_no_bug() -> None:
    change = next(change for change in conditions.changes(ROOT, "raft") if equivalent.reason(change))
    assert [result_of(Verdict(change, test, 1, 1)) for test in ("", "test_it")] == [EQUIVALENT, REFUTED]


def test_wrong_arguments_are_explained(tmp_path: Path) -> None:
    for arguments, text in (
        (["node/io/server/server.py"], "has no conditions that are changed; these have: consensus/*.py"),
        (["--again", str(tmp_path / "missing.json")], "is not the output of `sweep --json`"),
    ):
        done = CliRunner().invoke(sweep, arguments)
        assert (done.exit_code, text in done.output) == (2, True)
