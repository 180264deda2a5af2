"""Tests of what the tutorial on protocols says about its code. `test_commands.py` runs its commands."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from documented_commands import ROOT, Edit, steps

PAGE = ROOT / "docs/tutorial/write-a-protocol.md"
TEXT = PAGE.read_text(encoding="utf-8")
EDITS = [step.edit for step in steps(PAGE) if step.edit is not None]


@pytest.fixture
def mini(tmp_path: Path) -> Path:
    """Returns the file that a reader has at the end."""
    for edit in EDITS:
        edit.apply(tmp_path)
    return tmp_path / "mini.py"


def test_every_block_of_code_goes_into_a_file() -> None:
    assert {edit.file for edit in EDITS} == {"mini.py", "test_mini.py"}
    assert len(EDITS) == len(re.findall(r"^```(?:python|diff)$", TEXT, re.M))


def test_the_pages_give_the_true_numbers_of_lines(mini: Path) -> None:
    written = sum(bool(line) for line in mini.read_text(encoding="utf-8").splitlines())
    assert f"{written} lines that are not blank" in TEXT
    fixed, paxos = (
        (ROOT / f"sim/examples/{name}.py").read_text(encoding="utf-8").count("\n") for name in ("fixed_leader", "paxos")
    )
    other = (ROOT / "docs/explanation/when-to-use-something-else.md").read_text(encoding="utf-8")
    assert re.search(rf"has {fixed} lines, .* {written} without blank ones, .* {paxos}\.", other)


@pytest.mark.process
def test_the_conformance_suite_finds_a_leader_that_reads_without_asking_a_majority(mini: Path) -> None:
    removal = "-        self.propose([NOOP], now, out)  # a leader that has been replaced cannot commit this\n"
    Edit(mini.name, removal, is_diff=True).apply(mini.parent)
    command = [sys.executable, ROOT / "scripts/partition.py", "conform", "--protocol", "mini:Failover", "--", "-k", "cut_off"]
    done = subprocess.run(command, cwd=mini.parent, capture_output=True, text=True, check=False)
    assert done.returncode == 1, done.stdout + done.stderr
    assert "entries were committed before its request" in done.stdout
