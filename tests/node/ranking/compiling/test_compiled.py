"""Tests of the model's compiled loops: loaded without a compiler, cached on disk, and called with the array types they were
compiled for."""

import importlib.metadata
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numba
import numpy as np
import pytest
import structlog
from click.testing import CliRunner
from every_loop import use_every_loop
from structlog.testing import capture_logs

from node import cache
from node.io.server import recovery
from node.io.server.command import main as node_command
from node.ranking import RankingMachine, warm
from node.ranking.arithmetic import loops
from node.ranking.compiling import compiled, compiler, groups, object_code, packaged, sources, workers
from node.ranking.compiling.groups import Group, group_of


@pytest.mark.process
def test_a_node_loads_its_model_without_the_compiler() -> None:
    code = "import sys, node.ranking.machine; print('numba' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout == "False\n"


def test_the_name_of_the_cache_changes_with_whatever_changes_the_machine_code(monkeypatch: pytest.MonkeyPatch) -> None:
    changes = [
        lambda: monkeypatch.setattr(sys, "version", "another Python"),
        lambda: monkeypatch.setattr(np, "__version__", "0"),
        lambda: monkeypatch.setattr(compiler.llvmlite, "__version__", "0"),
        lambda: monkeypatch.setattr(importlib.metadata, "version", lambda name: "0"),
        lambda: monkeypatch.setattr(compiler.llvm, "get_process_triple", lambda: "another system"),
        lambda: monkeypatch.setattr(compiler.llvm, "get_host_cpu_name", lambda: "another processor"),
        lambda: monkeypatch.setenv("NUMBA_BOUNDSCHECK", "1"),
        lambda: monkeypatch.setattr(object_code, "OFFSETS", ()),
    ]
    names = {compiler._cache_name()}
    for change in changes:
        change()
        names.add(compiler._cache_name())
    assert len(names) == 1 + len(changes)


def test_the_cache_depends_on_every_source_file_that_the_loops_import() -> None:
    lines = [line for source in sources.LOOP_MODULES for line in sources.as_imported(source).decode().splitlines()]
    imported = {line.split()[1] for line in lines if line.startswith("from node")}
    assert imported == set(sources.LOOP_MODULES) - {"node.ranking.arithmetic.expiry_loops"}


@pytest.fixture
def compilations(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[Group]:
    """Empties the cache. Each compilation takes the code that this process has, and adds its group to the list."""
    warm()
    code, calls = {group: compiler._object_files(print, group) for group in Group}, []
    monkeypatch.setattr(compiler, "_packed", {})
    monkeypatch.setattr(compiler, "_loaded", {})
    monkeypatch.setattr(workers, "make", lambda group, processor: calls.append(group) or code[group])
    monkeypatch.setattr(cache, "folders", lambda: iter([tmp_path / "cache"]))
    return calls


def test_compiling_is_announced_on_standard_error_and_happens_once(compilations: list[Group], capsys: Any) -> None:
    warm()
    printed = capsys.readouterr()
    assert (printed.out, printed.err.split()[0]) == ("", "compiling")
    compiler._packed.clear()  # as in the next process
    compiler._loaded.clear()
    warm()
    assert capsys.readouterr() == ("", "")
    assert compilations == list(Group)


def test_a_node_says_in_its_log_that_it_compiles(compilations: list[Group], monkeypatch: pytest.MonkeyPatch) -> None:
    with capture_logs() as logs:
        monkeypatch.setattr(recovery, "log", structlog.get_logger())  # the module's own may be bound to another test's log
        recovery.make_machine("ranking")
    assert [(line["event"], line["note"].split()[0]) for line in logs[:2]] == [
        ("compiling", "compiling"),
        ("compiling", "compiled"),
    ]
    assert compilations == [Group.BASIC, Group.OCCASIONAL]


def test_a_node_compiles_nothing_more_if_a_drill_has_compiled_what_it_needs(compilations):
    warm(groups=[Group.BASIC])
    compiler._packed.clear()  # as in the node's process
    compiler._loaded.clear()

    recovery.make_machine("ranking")

    assert compilations == [Group.BASIC]


def test_a_loop_that_was_left_out_is_compiled_at_its_first_use(compilations, monkeypatch):
    warm(groups=[Group.BASIC])
    monkeypatch.delattr(compiled, "observe")

    assert callable(compiled.observe)
    assert compilations == [Group.BASIC, Group.FIRST_MODEL]


def test_a_snapshot_of_the_first_model_gets_its_loops_before_it_is_installed(compilations):
    machine = RankingMachine()

    machine.prepare_restore(machine.snapshot())

    assert compilations == [Group.BASIC, Group.FIRST_MODEL]


def test_the_groups_name_only_loops_that_exist():
    assert {*groups._FIRST_MODEL, *groups._OCCASIONAL} < loops.LOOPS.keys() == compiled.__annotations__.keys()


@pytest.fixture
def package(compilations, monkeypatch, tmp_path):
    """An installation that has brought the model's code."""
    monkeypatch.setattr(packaged.platform, "machine", lambda: "x86_64")
    monkeypatch.setattr(packaged, "COMPILED_FOLDER", tmp_path)
    packaged.write(tmp_path)
    compilations.clear()


def with_features(monkeypatch, features):
    monkeypatch.setattr(packaged, "llvm", SimpleNamespace(get_host_cpu_features=lambda: dict.fromkeys(features, True)))


def test_packaged_code_spares_the_compiler_and_the_cache(package, compilations, monkeypatch, tmp_path):
    with_features(monkeypatch, packaged.FEATURES)

    warm()

    assert compilations == []
    assert not (tmp_path / "cache").exists()


def test_packaged_code_is_not_used_on_a_processor_that_lacks_any_of_its_features(package, monkeypatch):
    for lacking in packaged.FEATURES:
        with_features(monkeypatch, set(packaged.FEATURES) - {lacking})
        assert packaged.read(Group.BASIC) is None


def test_packaged_code_is_not_used_for_other_sources(package, monkeypatch):
    with_features(monkeypatch, packaged.FEATURES)
    monkeypatch.setattr(sources, "checksum", lambda: "of a mutant")

    assert packaged.read(Group.BASIC) is None


@pytest.mark.process
def test_workers_compile_each_loop_of_a_group_once():
    files = workers.make(Group.FIRST_MODEL, object_code.THIS_PROCESSOR)

    assert [file.name for file in files] == sorted(name for name in loops.LOOPS if group_of(name) == Group.FIRST_MODEL)


@pytest.mark.process
@pytest.mark.parametrize(
    ("owner", "name", "value"), [(sources, "checksum", lambda: "of a mutant"), (sys, "executable", "/no/such/python")]
)
def test_workers_that_cannot_make_the_right_code_leave_it_to_their_caller(owner, name, value, monkeypatch):
    monkeypatch.setattr(owner, name, value)

    assert workers.make(Group.FIRST_MODEL, object_code.THIS_PROCESSOR) is None


def test_the_node_command_fills_the_first_cache_folder_even_if_another_has_the_code(
    compilations: list[Group], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    warm()
    compiler._packed.clear()
    monkeypatch.setattr(cache, "folders", lambda: iter([tmp_path / "service", tmp_path / "cache"]))
    assert CliRunner().invoke(node_command, ["--compile"]).exit_code == 0
    assert {path.name for path in (tmp_path / "service").iterdir()} == {compiler._file_name(group) for group in Group}
    assert compilations == list(Group)

    monkeypatch.setattr(cache, "folders", lambda: iter([Path("/dev/null/cache")]))
    refused = CliRunner().invoke(node_command, ["--compile"])
    assert refused.exit_code == 2
    assert "/dev/null/cache: cannot store" in refused.stderr


@pytest.mark.slow
def test_every_loop_is_given_arrays_of_the_kind_that_it_was_compiled_for(monkeypatch: pytest.MonkeyPatch) -> None:
    # Compiled code does not check the addresses that it is given. With the wrong array type it would write to wrong memory.
    seen = set()

    def checked(name: str) -> Any:
        kinds, _ = numba.core.sigutils.normalize_signature(loops.LOOPS[name][0])
        loop = getattr(compiled, name)

        def call(*arguments: Any) -> int:
            seen.add(name)
            for argument, kind in zip(arguments, kinds, strict=True):
                if isinstance(kind, numba.types.Array):
                    assert isinstance(argument, np.ndarray)
                    assert numba.typeof(argument).dtype == kind.dtype
                    assert argument.ndim == kind.ndim
                    assert argument.flags.c_contiguous
                    assert argument.flags.aligned
                else:
                    assert type(argument) is int
            done: int = loop(*arguments)
            return done

        return call

    for name in loops.LOOPS:
        monkeypatch.setattr(compiled, name, checked(name))
    use_every_loop()
    assert seen == loops.LOOPS.keys()
