"""Tests of the model's compiled loops: loaded without a compiler, cached on disk, and called with the array types they were
compiled for."""

from __future__ import annotations

import ctypes
import importlib.metadata
import itertools
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import numba
import numpy as np
import pytest

from node.ranking import RankingMachine, RankingSettings, blend_loops, commands, compiled, loops, queries
from node.ranking.settings import ModelSettings
from node.ranking.slots import IN_DICTIONARY
from node.ranking.state import State


@pytest.mark.process
def test_a_node_loads_its_model_without_the_compiler() -> None:
    code = "import sys, node.ranking.machine; print('numba' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout == "False\n"


def test_cached_code_is_read_again_and_a_damaged_file_is_not_used(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    occupied = tmp_path / "no folder"
    occupied.write_text("")  # a file, so this folder cannot be created, and the next one is used
    monkeypatch.setattr(compiled, "_cache_folders", lambda: iter([occupied, tmp_path / "cache"]))
    assert compiled._read_cache() is None
    code = [["loop", "symbol", [True], b"machine code", ["malloc"]]]
    compiled._write_cache(code)  # type: ignore[arg-type]
    assert compiled._read_cache() == code
    (file,) = (tmp_path / "cache").iterdir()
    data = file.read_bytes()
    for damaged in (b"", data[:40], data[:-1] + b"\0", bytes(len(data))):
        file.write_bytes(damaged)
        assert compiled._read_cache() is None


def test_the_name_of_the_cache_changes_with_whatever_changes_the_machine_code(monkeypatch: pytest.MonkeyPatch) -> None:
    changes = [
        lambda: monkeypatch.setattr(sys, "version", "another Python"),
        lambda: monkeypatch.setattr(np, "__version__", "0"),
        lambda: monkeypatch.setattr(compiled.llvmlite, "__version__", "0"),
        lambda: monkeypatch.setattr(importlib.metadata, "version", lambda name: "0"),
        lambda: monkeypatch.setattr(compiled.llvm, "get_process_triple", lambda: "another system"),
        lambda: monkeypatch.setattr(compiled.llvm, "get_host_cpu_name", lambda: "another processor"),
        lambda: monkeypatch.setenv("NUMBA_BOUNDSCHECK", "1"),
        lambda: monkeypatch.setattr(compiled, "_DATA", 0),
    ]
    names = {compiled._cache_name()}
    for change in changes:
        change()
        names.add(compiled._cache_name())
    assert len(names) == 1 + len(changes)


def test_the_cache_depends_on_every_source_file_that_the_loops_import() -> None:
    imported = {line.split()[1] for line in Path(blend_loops.__file__).read_text().splitlines() if line.startswith("from node")}
    assert {f"{name.removeprefix('node.ranking.')}.py" for name in imported} == set(compiled._SOURCES) - {
        "compiled.py",
        "blend_loops.py",
    }


@pytest.mark.slow
def test_a_package_that_cannot_be_written_to_caches_its_code_in_the_users_folder(tmp_path: Path) -> None:
    shutil.copytree(Path(compiled.__file__).parents[1], tmp_path / "node", ignore=shutil.ignore_patterns("__pycache__"))
    (tmp_path / "node/ranking/__pycache__").write_text("")  # unlike permissions, a file in the folder's place also stops root
    code = "import sys, node.ranking.compiled as c; print(c.__file__, 'numba' in sys.modules)"

    def start(cache: Path) -> list[str]:
        env = {**os.environ, "XDG_CACHE_HOME": str(cache)}
        return subprocess.check_output([sys.executable, "-c", code], cwd=tmp_path, env=env, text=True, timeout=300).split()

    copy = str(tmp_path / "node/ranking/compiled.py")
    assert start(tmp_path / "cache") == [copy, "True"]
    assert start(tmp_path / "cache") == [copy, "False"]
    assert start(tmp_path / "node/ranking/__pycache__") == [copy, "True"]  # no folder at all: it compiles, and works


def test_arrays_of_this_python_have_the_expected_layout() -> None:
    assert compiled._layout_is_as_expected()


def test_every_other_layout_is_noticed_without_a_crash(monkeypatch: pytest.MonkeyPatch) -> None:
    # Most of these offsets hold counts, flags or zero, which are then followed as addresses.
    right = (compiled._DATA, compiled._SIZES, compiled._STEPS)
    accepted = []
    for offsets in itertools.product(range(0, right[-1] + 32, 8), repeat=3):
        for name, offset in zip(("_DATA", "_SIZES", "_STEPS"), offsets, strict=True):
            monkeypatch.setattr(compiled, name, offset)
        if compiled._layout_is_as_expected():
            accepted.append(offsets)
    assert accepted == [right]


@pytest.mark.parametrize("address", [1, 4096, -8, 1 << 62])
def test_reading_an_invalid_address_raises_an_error(address: int) -> None:
    with pytest.raises(OSError, match="Bad address"):
        compiled._words_at(address, 1)
    words = (ctypes.c_int64 * 2)(7, -1)
    assert compiled._words_at(ctypes.addressof(words), 2) == (7, -1)


def use_every_loop() -> list[bytes]:
    """Returns the answers and digests of a model that learns, ranks and is restored."""
    found = []
    machine = RankingMachine(RankingSettings(factors=4))
    for _ in range(2):
        machine.apply([commands.observe([(user, item) for user in range(9) for item in range(9)])])
        machine.apply([commands.publish("one"), commands.observe([(1, 2)]), commands.publish("two")])
        for query in (
            queries.rank(1, 5), queries.rank(1, 5, [3, 4, 99]), queries.rank(1, 5, version="one"),
            queries.rank(None, 5), queries.rank(1, 5, exclude_seen=True),
        ):  # fmt: skip
            found.append(machine.query(query))
        found.append(machine.digest())
        chunks = machine.snapshot()
        machine = RankingMachine(RankingSettings(factors=4))
        machine.restore(chunks)
    state = State(ModelSettings())
    for user in range(IN_DICTIONARY + 2):
        state.add_users([user])
    state.seen_count[0] = 1
    found.append(bytes([state.remove_user(IN_DICTIONARY) % 256, *state.seen(0)]))
    machine.apply([commands.upsert_item(1, title="touched")])
    machine.apply([commands.configure(ModelSettings(factors=4)), commands.observe([(1, 20), (1, 21), (2, 20)])])
    for query in (
        queries.rank(1, 5, exclude_seen=True, version="live"), queries.rank(None, 5, version="live"),
        queries.rank(None, 5, [3, 4, 99], session=[20], version="live"), queries.similar(20, 5, version="live"),
    ):  # fmt: skip
        found.append(machine.query(query))
    return found


def test_with_another_layout_of_arrays_the_model_gives_the_same_bits(monkeypatch: pytest.MonkeyPatch) -> None:
    expected = use_every_loop()
    # Seen from the address that `id` returns, every field now lies one word earlier than the machine code expects.
    monkeypatch.setattr(compiled, "id", lambda array: id(array) + 8, raising=False)
    monkeypatch.delattr(compiled, "_packing_arguments")
    for name, loop in compiled._load().items():
        monkeypatch.setattr(compiled, name, loop)
    assert use_every_loop() == expected


@pytest.mark.slow
def test_every_loop_is_given_arrays_of_the_kind_that_it_was_compiled_for(monkeypatch: pytest.MonkeyPatch) -> None:
    # Compiled code does not check the addresses that it is given. With the wrong array type it would write to wrong memory.
    seen = set()

    def checked(name: str) -> Any:
        (kinds,) = numba.njit(loops.LOOPS[name][0])(loops.LOOPS[name][1]).nopython_signatures
        loop = getattr(compiled, name)

        def call(*arguments: Any) -> int:
            seen.add(name)
            for argument, kind in zip(arguments, kinds.args, strict=True):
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
