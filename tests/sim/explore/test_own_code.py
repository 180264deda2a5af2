"""Researchers test changes, checks and faults of their own: mutants in a file, and modules in a folder."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from sim.cli.partition.command import main
from sim.explore.own_folder import read_folder
from sim.installation import ROOT
from sim.selfcheck.mutants import runner
from sim.selfcheck.mutants.catalogue import Mutant, MutantError, pick
from sim.selfcheck.mutants.findings import CRASHES, Finding, Table, Terms, rows, summary
from sim.selfcheck.mutants.runner import by_seeds, pursue
from sim.selfcheck.mutants.worker import HANGS
from sim.virtual.faults import catalogue

pytestmark = pytest.mark.process

MUTANT = """
[[mutant]]
name = "{name}"
removes = "voters compare logs"
bug = "an example"
file = "consensus/raft/election.py"
old = "return (last_term, last_index) >= self._state.position"
new = "return {new}"
"""
CODE = """
from random import Random
from sim.faults.fault import Topology
from sim.virtual.faults.kind import Kind
from sim.virtual.oracles.oracle import Oracle
from sim.faults.themes import Theme

class FirstTermOnly(Oracle):
    name = "first term only"

    def changed(self, host, view):
        if view.term > 1:
            self.violated(f"{host.name} is in term {view.term}")

def lonely_leaders(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    theme = Theme()
    for begin in begins:
        theme.add("partition", begin, 1_000_000, shape="leader")
    return theme

def helper() -> int:
    return 1

NAP = Kind("nap", "nothing happens", lambda world, running: iter(()), lambda rng, topology: {})
"""


@pytest.fixture(autouse=True)
def forget_own_faults() -> Iterator[None]:
    """Loading a folder adds its kinds of faults to those of this process. Other tests would then draw other plans."""
    before = dict(catalogue.KINDS)
    yield
    catalogue.KINDS.clear()
    catalogue.KINDS.update(before)


def own_mutant(folder: Path, new: str) -> Mutant:
    path = folder / "mine.toml"
    path.write_text(MUTANT.format(name="any-log", new=new))
    (mutant,) = pick([str(path)])
    return mutant


# -------------------------------------------------------------------------------------------------------------- mutants


def test_a_file_can_have_several_mutants_and_one_can_be_chosen_by_its_name(tmp_path: Path) -> None:
    path = tmp_path / "mine.toml"
    path.write_text(MUTANT.format(name="a", new="True") + MUTANT.format(name="b", new="False"))
    assert [mutant.name for mutant in pick([str(path)])] == [f"{path}:a", f"{path}:b"]
    assert [mutant.edits[0].new for mutant in pick([f"{path}:b"])] == ["return False"]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "expected tables"),
        ("[[mutant", "not TOML"),
        ("mutant = 1", "expected tables"),
        ('[[mutant]]\nname = "a"', "removes is missing"),
        (MUTANT.format(name="any-log", new="1") + 'protocol = "paxos"', "protocol is raft or bft"),
        (MUTANT.format(name="any-log", new="1") + 'focus = "leader"', "did you mean 'leaders'"),
        (MUTANT.format(name="any-log", new="1") + 'protocol = "bft"', "is a mutant of bft, not of raft"),
        (MUTANT.format(name="any-lock", new="1"), "did you mean 'any-lock'"),
    ],
)
def test_an_invalid_file_is_explained(tmp_path: Path, text: str, words: str) -> None:
    path = tmp_path / "mine.toml"
    path.write_text(text)
    with pytest.raises(MutantError, match=words):
        pick([f"{path}:any-log"], "raft")


def test_a_crash_is_a_finding_although_no_check_has_failed(tmp_path: Path) -> None:
    finding = pursue(Finding(mutant=own_mutant(tmp_path, "1 // 0")), [by_seeds], Terms(seeds=2))
    assert (finding.verdict, finding.caught, finding.crashes) == (CRASHES, False, 2)
    table = Table(Terms(), [finding], [], 1.0)
    assert table.green
    assert any("a node crashes" in line for line in summary(table))


def test_a_mutant_that_hangs_is_stopped_after_few_seeds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "TIMEOUT_S", 0.5)
    mutant = own_mutant(tmp_path, "next(number for number in iter(int, 1) if number)")

    finding = pursue(Finding(mutant=mutant), [by_seeds], Terms(seeds=100))

    assert not finding.odd
    assert finding.verdict == HANGS
    assert finding.hangs == 2
    assert finding.seeds == 2
    assert not finding.truncated
    (row,) = rows(Table(Terms(), [finding], [], 1.0))
    assert row.verdict == HANGS
    assert row.detected_share == 0.0
    assert row.until_caught is None


@pytest.mark.slow
def test_explore_runs_the_changed_code_and_prints_a_command_that_fails_again(tmp_path: Path) -> None:
    (known,) = pick(["vote-does-not-wait"])  # the first seed shows it
    (edit,) = known.edits
    texts = {"name": "hasty", "removes": known.removes, "bug": known.bug, "file": edit.file, "old": edit.old, "new": edit.new}
    (tmp_path / "mine.toml").write_text("[[mutant]]\n" + "".join(f"{key} = {json.dumps(text)}\n" for key, text in texts.items()))

    def partition(*words: str) -> tuple[int, dict[str, Any]]:
        command = [sys.executable, "scripts/partition.py", *words, "--json"]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        return done.returncode, json.loads(done.stdout)

    options = ["--seeds", "5", "--jobs", "1", "--stop-after", "1", "--out", str(tmp_path / "out")]
    code, found = partition("explore", "--mutant", str(tmp_path / "mine.toml"), *options)
    (failure,) = found["violations"]
    assert code == 1
    assert found["failing"]["low"] < found["failing"]["share"] <= found["failing"]["high"]
    code, again = partition(*failure["replay"].split()[2:])
    assert (code, again["text"], again["replay"]) == (1, failure["text"], failure["replay"])


# --------------------------------------------------------------------------------------------------------------- folders


@pytest.fixture
def own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A folder with a module of its own, in the current folder."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    folder = tmp_path / "my_research"
    folder.mkdir()
    (folder / "ideas.py").write_text(CODE)
    yield folder
    for name in [name for name in sys.modules if name.startswith(folder.name)]:
        del sys.modules[name]


def test_a_folder_provides_its_oracles_faults_and_themes(own: Path) -> None:
    found = read_folder(own)
    assert found.oracles == ("my_research.ideas:FirstTermOnly",)
    assert found.faults == ("my_research.ideas:NAP",)
    assert found.themes == ("my_research.ideas:lonely_leaders",)


@pytest.mark.parametrize("first", ["", "from __future__ import annotations\n"])
def test_a_theme_is_found_however_its_type_is_written(own: Path, first: str) -> None:
    code = "from sim.faults import themes\n\ndef calm(*_) -> themes.Theme:\n    return themes.Theme()\n"
    (own / "ideas.py").write_text(first + code)
    assert read_folder(own).themes == ("my_research.ideas:calm",)


def test_annotations_may_use_names_that_only_a_type_checker_knows(own: Path) -> None:
    code = "def calm(rng: Random) -> themes.Theme: ...\n\ndef helper(rng: Random) -> Random: ...\n"
    (own / "ideas.py").write_text(code)
    assert read_folder(own).themes == ("my_research.ideas:calm",)


def test_a_campaign_with_a_folder_uses_everything_in_it(own: Path) -> None:
    done = CliRunner().invoke(main, ["explore", "--own", own.name, "--seeds", "1", "--jobs", "1", "--out", "out", "--json"])
    (failure,) = json.loads(done.stdout)["violations"]
    assert failure["oracle"] == "first term only"
    assert "--theme my_research.ideas:lonely_leaders" in failure["replay"]
    schedule = json.loads(Path("out", f"seed-{failure['seed']}", "plan.json").read_text())["schedule"]
    assert [fault["params"]["shape"] for fault in schedule] == ["leader"] * 3


def test_a_folder_that_cannot_be_used_is_explained(own: Path) -> None:
    (own / "ideas.py").write_text("import missing_module")
    (own.parent / "empty").mkdir()
    for folder, words in (
        ("my_research", "missing_module"),
        ("empty", "has no module with"),
        ("/", "in the current folder"),
        ("no", "not a folder"),
    ):
        done = CliRunner().invoke(main, ["explore", "--own", folder])
        assert done.exit_code == 2
        assert words in " ".join(done.stderr.split())


def test_a_theme_that_fails_is_explained(own: Path) -> None:
    (own / "broken.py").write_text("def theme(*_):\n    return 1 // 0\n\ndef number(*_):\n    return 1\n")
    for name, words in (("theme", "it raised ZeroDivisionError"), ("number", "it must return a Theme, not a int")):
        done = CliRunner().invoke(main, ["explore", "--theme", f"my_research.broken:{name}", "--seeds", "1"])
        assert done.exit_code == 2
        assert words in done.stderr
