"""Tests of the pages about real bugs: their runs fail as the pages show, and pass if no safeguard is removed."""

import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest
from click.testing import CliRunner
from documented_commands import ROOT, Step, is_shown, steps

from sim.cli.partition.exhaust import exhaust
from sim.cli.partition.lockstep import twins
from sim.cli.partition.single_run import replay_
from sim.selfcheck.mutants.import_hook import without_mutants

pytestmark = pytest.mark.process

PAGES: Final = [page for page in sorted((ROOT / "docs/bugs").glob("*.md")) if page.name != "README.md"]
DIAGRAM: Final = re.compile(r"^```mermaid\n(.*?)^```$", re.M | re.S)
FAILED: Final = (1, 3)
"""Exit codes: a safety property is violated, or the cluster makes no progress."""
PASSED: Final = (0, 4)
"""Exit codes: nothing failed. 4: in the time that this test gives it, `exhaust` has not visited all states."""
HINT: Final = "If a change of the simulator has moved the events of a plan, give it another seed with which it fails."
COMMANDS: Final = {"exhaust": exhaust, "replay": replay_, "twins": twins}
every_page = pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)


def words_of(step: Step) -> list[str]:
    """Returns the command of a step without `ridethrough partition`."""
    (command,) = step.commands
    program, tool, *words = shlex.split(command.replace("\\\n", " "))
    assert (program, tool) == ("ridethrough", "partition")
    return words


@pytest.mark.slow
@every_page
def test_a_bug_fails_as_its_page_shows(page: Path) -> None:
    printed = ""
    for step in steps(page):
        words = words_of(step)
        command = [sys.executable, "scripts/partition.py", *words, *["--trace"] * (words[0] == "replay")]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        printed = done.stdout
        assert done.returncode in FAILED, f"{printed}{done.stderr}\n{HINT}"
        assert is_shown(step.shown or "", printed), f"{step} should show a part of this:\n{printed}"
    (diagram,) = DIAGRAM.findall(page.read_text(encoding="utf-8"))
    lines = printed.splitlines()
    rest = iter([*lines, lines[0]])  # `exhaust` prints the violation first
    for event, pattern in patterns(diagram):
        assert any(re.search(pattern, line) for line in rest), f"{event!r} does not follow in this run:\n{printed}"


def patterns(diagram: str) -> list[tuple[str, str]]:
    """Returns (line, expression that is found in the matching line of the output) for each message and note of a diagram. The
    commands print messages in different forms."""
    names = {name: shown or name for name, shown in re.findall(r"participant (\w+)(?: as (\S+))?", diagram)}
    found = []
    for line in diagram.splitlines():
        if message := re.fullmatch(r" +(\w+)->>(\w+): (.+)", line):
            one, other = names[message[1]], names[message[2]]
            begin = rf"({other} receives from {one}: |{one}->{other} (?=\w+ arrives)|{one} -> {other}: )"
            found.append((line, begin + in_order(message[3].split())))
        elif note := re.fullmatch(r" +Note over ([\w,]+): (.+)", line):
            over = [names[name] for name in note[1].split(",")]
            found.append((line, rf"\b({'|'.join(over)})\b.*" * len(over) + in_order(note[2].split())))
    assert len(found) >= 5
    return found


def in_order(words: list[str]) -> str:
    """Returns an expression for a text that contains these words in this order, possibly with others in between."""
    return ".*".join(rf"(?<!\w){re.escape(word)}(?!\w)" for word in words)


@every_page
def test_the_same_run_passes_with_the_safeguard(page: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(ROOT)
    name, *words = without_mutants(words_of(next(steps(page))))
    done = CliRunner().invoke(COMMANDS[name], [*words, "--seconds", "1", "--jobs", "1"] if name == "exhaust" else words)
    assert done.exit_code in PASSED, done.output


def test_the_list_has_every_bug() -> None:
    index = (ROOT / "docs/bugs/README.md").read_text(encoding="utf-8")
    assert sorted(re.findall(r"^\| \[.*?\]\((.*?)\)", index, re.M)) == [page.name for page in PAGES]
