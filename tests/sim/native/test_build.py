"""Tests of the native build without a compiler: its key (a hash of its sources), the import hook, progress and interruption."""

import ast
import os
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from work import lines_executed

from node.io.compiled_modules import NativeFinder
from sim.installation import ROOT
from sim.local.process import is_alive, wait_gone
from sim.native import build as building
from sim.native import finder as finders
from sim.native.finder import use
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


@pytest.mark.medium
def test_the_key_changes_with_the_sources_and_is_computed_quickly(checkout: Path) -> None:
    assert key(checkout) == key(ROOT)
    before = key(checkout)
    assert lines_executed(key, checkout) < 300_000  # about 60,000; importing the compiler would be far more
    for module in (MODULES[0], MODULES[-1], "node.protocol", "sim.native.recipe"):
        path = checkout / source(module)
        path.write_text(path.read_text(encoding="utf-8") + "# edited\n", encoding="utf-8")
        assert key(checkout) != before, module
        before = key(checkout)


@pytest.mark.medium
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
        for kind in (*STANDARD, CommittedLog, *subjects.protocol(protocol).oracles, *subjects.machine("ranking/narrow").oracles):
            if kind.__module__ not in MODULES:
                interpreted.append(f"{kind.__module__}.{kind.__name__}")
    for kind in Client.__subclasses__():
        if kind.__module__.startswith("sim.virtual."):
            assert kind.__module__ in MODULES
    assert interpreted == []  # interpreted classes cannot inherit from compiled ones


def test_the_final_checks_of_a_run_are_never_compiled() -> None:
    assert "sim.virtual.phases.final_checks" not in MODULES
    assert not [name for name in MODULES if name.startswith("sim.check.general")]
    assert "sim.virtual.determinism.interrupts" not in MODULES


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


@pytest.mark.medium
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
