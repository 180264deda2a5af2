"""Tests of the model's compiled loops: loaded without a compiler, cached on disk, and called with the array types they were
compiled for."""

from __future__ import annotations

import importlib.metadata
import subprocess
import sys
from pathlib import Path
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
from node.ranking import warm
from node.ranking.arithmetic import loops
from node.ranking.compiling import compiled, compiler, object_code


@pytest.mark.medium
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
        lambda: monkeypatch.setattr(object_code, "DATA_OFFSET", 0),
    ]
    names = {compiler._cache_name()}
    for change in changes:
        change()
        names.add(compiler._cache_name())
    assert len(names) == 1 + len(changes)


def test_the_cache_depends_on_every_source_file_that_the_loops_import() -> None:
    lines = [line for source in compiler._SOURCES for line in compiler._as_imported(source).decode().splitlines()]
    imported = {line.split()[1] for line in lines if line.startswith("from node")}
    assert imported == set(compiler._SOURCES) - {"node.ranking.arithmetic.expiry_loops"}


@pytest.fixture
def compilations(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[None]:
    """Empties the cache. Each compilation takes the code that this process has, and adds an element to the list."""
    code, calls = compiler._object_files(print), []
    monkeypatch.setattr(compiler, "_packed", {})
    monkeypatch.setattr(compiler, "_loaded", {})
    monkeypatch.setattr(object_code, "make", lambda: calls.append(None) or code)
    monkeypatch.setattr(cache, "folders", lambda: iter([tmp_path / "cache"]))
    return calls


def test_compiling_is_announced_on_standard_error_and_happens_once(compilations: list[None], capsys: Any) -> None:
    warm()
    printed = capsys.readouterr()
    assert (printed.out, printed.err.split()[0]) == ("", "compiling")
    compiler._packed.clear()  # as in the next process
    compiler._loaded.clear()
    warm()
    assert capsys.readouterr() == ("", "")
    assert len(compilations) == 1


def test_a_node_says_in_its_log_that_it_compiles(compilations: list[None], monkeypatch: pytest.MonkeyPatch) -> None:
    with capture_logs() as logs:
        monkeypatch.setattr(recovery, "log", structlog.get_logger())  # the module's own may be bound to another test's log
        recovery.make_machine("ranking")
    assert [(line["event"], line["note"].split()[0]) for line in logs] == [("compiling", "compiling"), ("compiling", "compiled")]


def test_the_node_command_fills_the_first_cache_folder_even_if_another_has_the_code(
    compilations: list[None], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    warm()
    compiler._packed.clear()
    monkeypatch.setattr(cache, "folders", lambda: iter([tmp_path / "service", tmp_path / "cache"]))
    assert CliRunner().invoke(node_command, ["--compile"]).exit_code == 0
    assert [path.name for path in (tmp_path / "service").iterdir()] == [compiler._cache_name()]
    assert len(compilations) == 1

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
