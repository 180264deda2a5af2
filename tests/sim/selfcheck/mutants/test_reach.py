"""Tests that the table of mutants claims only what its runs have shown: whether the changed code ran, and after Ctrl-C."""

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from sim.cli.partition.mutants import mutants
from sim.installation import ROOT
from sim.selfcheck.mutants import reach, runner
from sim.selfcheck.mutants.catalogue import PROTOCOLS, MutantError, load, mutate
from sim.selfcheck.mutants.findings import Finding, Terms

SOURCE = """\
from __future__ import annotations
LIMIT = 5
def f(x):
    if x == 1:
        x += 10
        return x
    elif x == 2:
        return 0
    try:
        return 6 // x
    except ZeroDivisionError:
        return None
"""


@pytest.mark.parametrize(
    ("old", "new", "reached_by"),
    [
        ("x += 10", "x += 11", [1]),
        ("        x += 10\n", "", [1]),
        ("x == 2", "False", [0, 2, 3]),
        ("return None", "return 1", [0]),
        ("LIMIT = 5", "LIMIT = 6", [0, 1, 2, 3]),
        ("def f(x):\n    if x == 1:\n        x += 10", "import os\ndef g(): pass\ndef f(x):\n    if x == 1:\n        g()", [1]),
    ],
)
def test_a_marker_runs_exactly_if_a_changed_statement_is_reached(old: str, new: str, reached_by: list[int]) -> None:
    code = compile(reach.marked("a.py", SOURCE, SOURCE.replace(old, new)), "a.py", "exec")

    def reaches(x: int) -> bool:
        names: dict[str, Any] = {reach.FLAG: [False]}
        exec(code, names)
        names["f"](x)
        return bool(names[reach.FLAG][0])

    assert list(filter(reaches, range(4))) == reached_by


@pytest.mark.slow
@pytest.mark.parametrize("table", PROTOCOLS)
def test_every_mutant_compiles_with_its_markers(table: str) -> None:
    for mutant in load(table).values():
        for file, text in mutate([mutant]).items():
            compile(reach.marked(file, (ROOT / file).read_text(), text), file, "exec")


def own(folder: Path, file: str, old: str, new: str) -> str:
    path = folder / "mine.toml"
    path.write_text(f"[[mutant]]\nname = 'a'\nremoves = 'nothing'\nfile = '{file}'\nold = '{old}'\nnew = '{new}'\n")
    return str(path)


@pytest.mark.process
@pytest.mark.parametrize(
    ("file", "old", "verdict", "code"),
    [
        ("consensus/quorum.py", "votes >= majority(members)", "not caught", 1),
        ("consensus/bft/committee.py", "self.count(nodes) >= self.quorum", "never ran", 4),
    ],
)
def test_a_mutant_is_only_missed_if_its_code_ran(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, file: str, old: str, verdict: str, code: int
) -> None:
    monkeypatch.setattr(runner, "failing_test", lambda *_: "")
    done = CliRunner().invoke(mutants, ["--only", own(tmp_path, file, old, f"({old}) or False"), "--seeds", "1", "--json"])
    (row,) = json.loads(done.stdout)["mutants"]
    assert (row["verdict"], row["ran"], done.exit_code) == (verdict, code == 1, code)
    assert ("NOT CAUGHT" in done.stderr) is (code == 1)


def test_a_mutant_that_is_no_python_is_refused(tmp_path: Path) -> None:
    done = CliRunner().invoke(mutants, ["--only", own(tmp_path, "consensus/quorum.py", "votes >= majority(members)", "votes >=")])
    assert done.exit_code == 2
    assert "consensus/quorum.py is not valid Python" in done.stderr


@pytest.mark.parametrize(
    ("end", "caught", "code"),
    [
        (KeyboardInterrupt(), False, 1),
        (KeyboardInterrupt(), True, 130),
        (MutantError("no"), False, 1),
        (MutantError("no"), True, 2),
    ],
)
def test_the_results_before_ctrl_c_or_an_error_are_kept(
    monkeypatch: pytest.MonkeyPatch, end: BaseException, caught: bool, code: int
) -> None:
    def run(finding: Finding, _terms: Terms) -> None:
        if finding.mutant.name != "votes-twice":
            raise end
        finding.judged, finding.caught = True, caught

    monkeypatch.setitem(runner.WAYS, "core", (run,))
    monkeypatch.setattr(runner, "as_completed", iter)
    done = CliRunner().invoke(mutants, ["--only", "votes-twice", "--only", "votes-for-any-log", "--jobs", "1"])
    assert done.exit_code == code
    assert ("1 of 1 mutants caught" if caught else "NOT CAUGHT: votes-twice") in done.stdout
    assert done.stdout.splitlines()[-1].startswith("Interrupted" if caught else "FAILED")
    assert "1 of the mutants have no result" in done.stdout
