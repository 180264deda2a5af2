"""Tests that the page on Raft's features names tests and mutants that exist."""

import re
from pathlib import Path

from sim.selfcheck.mutants.catalogue import load

ROOT = Path(__file__).parents[2]
ROWS = [
    [cell.strip() for cell in line.strip("|").split("|")]
    for line in (ROOT / "docs/reference/raft-features.md").read_text().splitlines()
    if line.startswith("| ") and ".py](" in line
]


def test_every_feature_names_a_test_and_a_mutant_that_exist() -> None:
    tests = "\n".join(path.read_text() for path in (ROOT / "tests").rglob("test_*.py"))
    mutants = load("raft")
    assert len(ROWS) > 15
    for feature, _, test, mutant in ROWS:
        for name in re.findall(r"`(\w+)`", test):
            assert f"def {name}(" in tests, feature
        for name in re.findall(r"`([\w-]+)`", mutant):
            assert name in mutants, feature
