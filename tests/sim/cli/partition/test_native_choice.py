"""Tests of the choice by command line whether compiled modules are used, and whether they are compiled first."""

import sys
from pathlib import Path

import pytest

from sim.cli.partition import native_choice
from sim.native import build as building
from sim.native.build import CannotCompile
from sim.native.finder import use
from sim.selfcheck.mutants.import_hook import Finder


@pytest.mark.parametrize(
    ("words", "pays"),
    [
        ("explore", False),
        ("explore --seeds 1000", False),
        ("explore --seeds 10000", True),
        ("explore --first 10000 --seeds=10000 --json", True),
        ("explore --seeds 1000 --protocol bft", True),
        ("explore --seeds 100 --protocol=bft", False),
        ("explore --minutes 2", False),
        ("explore --minutes 30", True),
        ("explore --minutes 30 --seeds 20", False),
        ("explore --seeds many", False),
        ("replay 10000", False),
        ("shrink 10000", False),
        ("", False),
    ],
)
def test_only_for_a_long_campaign_is_compiling_worth_its_time(words: str, pays: bool) -> None:
    assert native_choice.worth_compiling(words.split()) is pays


class Compiler:
    """Replaces the compiler, and counts how often it is called."""

    def __init__(self, problem: BaseException | None = None) -> None:
        self.asked = 0
        self.problem = problem

    def __call__(self, advice: str) -> Path:
        self.asked += 1
        if self.problem is not None:
            raise self.problem
        return Path()


@pytest.fixture
def compiler(monkeypatch: pytest.MonkeyPatch) -> Compiler:
    found = Compiler()
    answers = iter(["interpreted: there is no native build", "native"])
    monkeypatch.setattr(native_choice.native, "use", lambda: next(answers))
    monkeypatch.setattr(building, "make", found)
    monkeypatch.setattr(native_choice, "_chosen", "")
    monkeypatch.setattr(native_choice.signal, "signal", lambda *rest: None)
    return found


@pytest.mark.process
def test_a_long_campaign_compiles_first_and_then_runs_compiled(compiler: Compiler) -> None:
    assert native_choice.choose(["explore", "--seeds", "10000"]) == "native"
    assert compiler.asked == 1


@pytest.mark.process
@pytest.mark.parametrize(
    "words", ["--seeds 20", "--seeds 10000 --interpreted", "--seeds 10000 --no-such", "--seeds 10000 --fault no-such"]
)
def test_a_short_interpreted_or_invalid_campaign_does_not_compile(compiler: Compiler, words: str) -> None:
    assert native_choice.choose(["explore", *words.split()]).startswith("interpreted: ")
    assert compiler.asked == 0


def test_a_campaign_with_changed_sources_does_not_compile(compiler: Compiler, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(native_choice, "_accepted", lambda words: True)
    monkeypatch.setattr(native_choice.native, "use", use)
    monkeypatch.setattr(sys, "meta_path", [Finder([], {}), *sys.meta_path])
    assert native_choice.choose(["explore", "--seeds", "10000"]) == "interpreted: this process runs changed sources"
    assert compiler.asked == 0


def test_a_campaign_runs_interpreted_where_nothing_can_be_compiled(
    compiler: Compiler, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(native_choice, "_accepted", lambda words: True)
    compiler.problem = CannotCompile("no C compiler 'cc'")
    assert native_choice.choose(["explore", "--seeds", "10000"]) == "interpreted: no C compiler 'cc'"
    assert capsys.readouterr().err == ""


def test_an_interruption_while_compiling_ends_the_campaign(
    compiler: Compiler, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(native_choice, "_accepted", lambda words: True)
    compiler.problem = KeyboardInterrupt()
    with pytest.raises(SystemExit) as end:
        native_choice.choose(["explore", "--seeds", "10000"])
    assert end.value.code == 130
    assert capsys.readouterr().err == "partition: interrupted\n"


@pytest.mark.parametrize(
    "words",
    [
        ["explore", "--seeds", "5"],
        ["explore", "--protocol", "raft", "--machine=kv"],
        ["replay", "7", "--fault", "partition", "--without", "rot"],
        ["shrink", "7", "--on-crash", "go-on"],
    ],
)
def test_commands_with_built_in_code_may_use_the_build(words: list[str]) -> None:
    assert native_choice.reason(words) == ""


@pytest.mark.parametrize(
    ("words", "why"),
    [
        ([], "this command does not use the native build"),
        (["list", "marks"], "this command does not use the native build"),
        (["mutants"], "this command does not use the native build"),
        (["explore", "--interpreted"], "--interpreted was given"),
        (["explore", "--protocol", "mine:Core"], "--protocol names plugin code"),
        (["explore", "--machine=mine:Bank"], "--machine names plugin code"),
        (["explore", "--protocol"], "--protocol names plugin code"),
        (["replay", "7", "--oracle", "mine:Oracle"], "--oracle was given"),
        (["replay", "7", "--plugin=mine"], "--plugin was given"),
        (["shrink", "7", "--plugin-fault", "mine:KIND"], "--plugin-fault was given"),
        (["replay", "7", "--mutant", "votes-twice"], "--mutant was given"),
        (["explore", "--engine", "tcp://127.0.0.1:1"], "--engine was given"),
    ],
)
def test_commands_with_plugin_code_and_some_others_run_interpreted(words: list[str], why: str) -> None:
    assert native_choice.reason(words) == why


def test_a_saved_plan_that_names_plugin_code_runs_interpreted(tmp_path: Path) -> None:
    path = tmp_path / "plan.json"
    for text, brings in (
        ('{"seed": 1}', False),
        ('{"seed": 1, "protocol": "raft", "machine": "kv", "oracles": []}', False),
        ('{"seed": 1, "protocol": "mine:Core"}', True),
        ('{"seed": 1, "machine": "mine:Bank"}', True),
        ('{"seed": 1, "oracles": ["mine:Oracle"]}', True),
        ("[]", True),
        ("{", True),
    ):
        path.write_text(text, encoding="utf-8")
        assert native_choice.reason(["replay", str(path)]) == (f"{path} names plugin code" if brings else ""), text
