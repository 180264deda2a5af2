"""Tests when compiled modules are used: the key of a build (a hash of its sources), the import hook, and the choice by command
line."""

from __future__ import annotations

import ast
import os
import shutil
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from sim.cli.partition import native_choice
from sim.installation import ROOT
from sim.local.process import is_alive, wait_gone
from sim.native import build as building
from sim.native import finder as finders
from sim.native.build import CannotCompile
from sim.native.finder import NativeFinder, use
from sim.native.modules import MODULES, WATCHED, home, key, source
from sim.selfcheck.mutants.import_hook import Finder
from sim.virtual import subjects
from sim.virtual.clients.client import Client
from sim.virtual.oracles.standard import STANDARD, CommittedLog


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A copy of the folders whose modules determine the key."""
    for folder in WATCHED:
        shutil.copytree(ROOT / folder, tmp_path / folder, dirs_exist_ok=True)
    return tmp_path


@pytest.fixture
def fresh(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate a process that has not imported any of the compiled modules."""
    monkeypatch.setattr(sys, "modules", {name: it for name, it in sys.modules.items() if name not in MODULES})
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))


def test_the_key_changes_with_the_sources_and_is_computed_quickly(checkout: Path) -> None:
    assert key(checkout) == key(ROOT)
    began = time.perf_counter()
    before = key(checkout)
    assert time.perf_counter() - began < 0.5  # about 3 ms; the limit allows for a busy machine
    for module in (MODULES[0], MODULES[-1], "node.protocol", "sim.native.recipe"):
        path = checkout / source(module)
        path.write_text(path.read_text(encoding="utf-8") + "# edited\n", encoding="utf-8")
        assert key(checkout) != before, module
        before = key(checkout)


def test_the_key_covers_every_module_that_a_compiled_module_imports() -> None:
    outside = []
    for module in MODULES:
        for node in ast.walk(ast.parse((ROOT / source(module)).read_text(encoding="utf-8"))):
            if isinstance(node, ast.ImportFrom) and node.module:
                named = [node.module, *(f"{node.module}.{alias.name}" for alias in node.names)]
                for name in named:
                    path = ROOT / source(name)
                    if path.is_file() and not source(name).startswith(WATCHED):
                        outside.append(f"{module} imports {name}")
    assert outside == []
    assert all((ROOT / source(module)).is_file() for module in MODULES)


def test_subclasses_of_compiled_classes_are_compiled_too() -> None:
    interpreted = []
    for protocol in ("raft", "bft"):
        for kind in (*STANDARD, CommittedLog, *subjects.protocol(protocol).oracles):
            if kind.__module__ not in MODULES:
                interpreted.append(f"{kind.__module__}.{kind.__name__}")
    for kind in Client.__subclasses__():
        if kind.__module__.startswith("sim.virtual.bft"):
            assert kind.__module__ in MODULES
    assert interpreted == []  # interpreted classes cannot inherit from compiled ones


def test_the_final_checks_of_a_run_are_never_compiled() -> None:
    assert "sim.virtual.final_checks" not in MODULES
    assert not [name for name in MODULES if name.startswith("sim.check.general")]
    assert "sim.virtual.interrupts" not in MODULES


@pytest.mark.usefixtures("fresh")
def test_without_a_build_or_with_an_old_one_the_message_says_what_to_do(checkout: Path) -> None:
    assert use(checkout) == "interpreted: there is no native build; `make native` makes one"
    (home(checkout) / "ffff").mkdir(parents=True)
    words = "interpreted: sources are newer than the native build; `make native` builds it again"
    assert use(checkout) == words
    (home(checkout) / key(checkout)).mkdir()
    assert "incomplete" in use(checkout)
    assert not any(isinstance(finder, NativeFinder) for finder in sys.meta_path)


@pytest.mark.usefixtures("fresh")
def test_a_mutant_is_never_compiled() -> None:
    sys.meta_path.insert(0, Finder([]))
    assert use() == "interpreted: this process runs changed sources"


def test_after_an_import_the_build_is_not_used_and_the_message_says_why() -> None:
    import sim.virtual.world  # noqa: F401

    assert finders.active() is False
    assert use().startswith("interpreted: consensus.")
    assert use().endswith("was imported before sim.native.use()")
    assert finders.active() is False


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


def test_the_progress_of_the_compiler_is_shown(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    def build(watch: Callable[[int, int], None]) -> Path:
        watch(0, 0)
        watch(110, 220)
        return Path("made")

    monkeypatch.setattr(building, "build", build)
    monkeypatch.setattr(building, "QUIET_S", 0.0)
    assert building.make("instead") == Path("made")
    told = capsys.readouterr()
    assert told.out == ""
    for words in ("(instead)", "translating to C", "110 of 220 C files compiled", "compiled in 0 s"):
        assert words in told.err


@pytest.mark.process
def test_an_interruption_ends_the_compiler_and_its_child_processes(tmp_path: Path) -> None:
    pids = tmp_path / "pids"
    program = (
        "import os, pathlib, subprocess, sys, time\n"
        "child = subprocess.Popen([sys.executable, '-c', 'import time; time.sleep(60)'])\n"
        "pathlib.Path('new').write_text(f'{os.getpid()} {child.pid}')\n"
        "os.rename('new', 'pids')\n"
        "time.sleep(60)"
    )

    def interrupt() -> None:
        if pids.exists():
            raise KeyboardInterrupt

    with (tmp_path / "words").open("wb") as output, pytest.raises(KeyboardInterrupt):
        building._run([sys.executable, "-c", program], tmp_path, dict(os.environ), output, interrupt)
    compiler, child = map(int, pids.read_text().split())
    assert not is_alive(compiler)
    assert wait_gone(child, 10)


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


def test_no_compiled_function_gives_one_name_to_two_kinds_of_exceptions() -> None:
    """mypyc uses the type of the first exception for all uses of the name, and raises TypeError for others."""
    found = []
    for module in MODULES:
        for function in ast.walk(ast.parse((ROOT / source(module)).read_text(encoding="utf-8"))):
            if isinstance(function, ast.FunctionDef):
                kinds: dict[str, set[str]] = {}
                for handler in ast.walk(function):
                    if isinstance(handler, ast.ExceptHandler) and handler.name and handler.type is not None:
                        kinds.setdefault(handler.name, set()).add(ast.unparse(handler.type))
                found += [f"{module}.{function.name}: {name}" for name, of in kinds.items() if len(of) > 1]
    assert found == []
