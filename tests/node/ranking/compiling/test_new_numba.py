"""Tests that a numba or numpy with other internals is noticed, and that the model then runs on numba's public interface."""

import ctypes
import itertools
import os
import subprocess
import sys
from pathlib import Path

import numba
import pytest
from every_loop import use_every_loop
from numba.np import arrayobj

from node import cache
from node.ranking.arithmetic import store_loops
from node.ranking.compiling import compiler, object_code, public_numba, workers
from node.ranking.compiling.groups import Group
from node.ranking.compiling.object_code import BrokenAssumption

ROOT = Path(__file__).parents[4]
OFFSETS = ("DATA_OFFSET", "SHAPE_OFFSET", "STRIDES_OFFSET")
NOTICE = "uses numba's public interface"


def test_the_tested_versions_give_the_fastest_form():
    said = []
    assert compiler._object_files(said.append, Group.BASIC) is not None, said
    assert store_loops._NO_ENTRY_FOR_C
    assert store_loops._NO_REFERENCE_COUNTS


def test_an_option_that_numba_refuses_is_left_out():
    assert store_loops._if_accepted(no_such_option=True) == {}


def test_every_other_layout_is_noticed_without_a_crash(monkeypatch):
    # Most of these offsets hold counts, flags or zero, which are then followed as addresses.
    right = tuple(getattr(object_code, name) for name in OFFSETS)
    for offsets in itertools.product(range(0, right[-1] + 32, 8), repeat=3):
        for name, offset in zip(OFFSETS, offsets, strict=True):
            monkeypatch.setattr(object_code, name, offset)
        if offsets == right:
            object_code.check_layout()
        else:
            with pytest.raises(BrokenAssumption, match="layout"):
                object_code.check_layout()


@pytest.mark.parametrize("address", [1, 4096, -8, 1 << 62])
def test_reading_an_invalid_address_raises_an_error(address):
    with pytest.raises(OSError, match="Bad address"):
        object_code._words_at(address, 1)
    words = (ctypes.c_int64 * 2)(7, -1)
    assert object_code._words_at(ctypes.addressof(words), 2) == (7, -1)


def move_the_data(monkeypatch):
    monkeypatch.setattr(object_code, "DATA_OFFSET", object_code.DATA_OFFSET + 8)


def remove_a_function(monkeypatch):
    monkeypatch.delattr(arrayobj, "populate_array")


def swap_shape_and_strides(monkeypatch):
    populate = arrayobj.populate_array

    def swapped(array, data, shape, strides, **more):
        return populate(array, data, strides, shape, **more)

    monkeypatch.setattr(arrayobj, "populate_array", swapped)


def need_a_new_helper(monkeypatch):
    monkeypatch.setattr(object_code, "_NEVER_CALLED", frozenset())
    monkeypatch.setattr(object_code, "_describe", lambda array, question: array[question, 0] // question + array.copy()[0, 0])


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (move_the_data, "numpy's arrays have an unknown layout"),
        (remove_a_function, "ImportError: cannot import name 'populate_array'"),
        (swap_shape_and_strides, "compiled code gets the rows of an array wrong"),
        (need_a_new_helper, "compiled code needs numba's function"),
    ],
)
def test_after_a_change_of_internals_every_start_takes_the_public_interface_and_says_why(change, reason, monkeypatch, tmp_path):
    change(monkeypatch)
    compilations = []
    monkeypatch.setattr(workers, "make", lambda group, processor: None)  # they would have this numba, too, and fail
    monkeypatch.setattr(cache, "folders", lambda: iter([tmp_path]))
    monkeypatch.setattr(public_numba, "make", lambda keep_lock: compilations.append(None) or {"file": b"code"})
    monkeypatch.setattr(public_numba, "load", lambda files, keep_lock: files)
    for _ in range(2):
        monkeypatch.setattr(compiler, "_packed", {})
        said = []
        assert compiler._load(said.append, Group.BASIC) == {"file": b"code"}
        (notice,) = [message for message in said if NOTICE in message]
        assert reason in notice
        assert numba.__version__ in notice
    assert (said, len(compilations)) == ([notice], 1)


NEW_NUMBA = """
import sys
import numba
from numba.np import arrayobj

# This numba takes the arguments of a function in another order, and refuses the options that it does not document.
populate, njit = arrayobj.populate_array, numba.njit

def changed_populate(array, *values, **named):
    if sys._getframe(1).f_globals["__name__"].startswith("node."):
        named["shape"], named["strides"] = named["strides"], named["shape"]
    return populate(array, *values, **named)

def strict_njit(*values, **options):
    if options.keys() & {"_nrt", "no_cfunc_wrapper"}:
        raise KeyError("unrecognized options")
    return njit(*values, **options)

arrayobj.populate_array, numba.njit = changed_populate, strict_njit
"""


@pytest.mark.slow
def test_with_such_a_numba_the_model_gives_the_same_bits_and_is_compiled_only_once(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(NEW_NUMBA)  # so that the compiler's workers have it, too

    def run(program):
        env = os.environ | {cache.VARIABLE: str(tmp_path), "XDG_CACHE_HOME": str(tmp_path)}
        env["PYTHONPATH"] = f"tests/support:{tmp_path}"
        done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, env=env, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done

    assert NOTICE in run("from node.io.server.command import compile_model; compile_model()").stderr
    done = run(
        "from every_loop import use_every_loop; print(use_every_loop());"
        "from node.ranking.compiling import compiler; assert all(loop.stats.cache_hits for loop in compiler.load().values())"
    )
    assert done.stdout == f"{use_every_loop()}\n"
    assert NOTICE in done.stderr
    assert "compiling" not in done.stderr
    # These restore snapshots, and so pass arrays of other origins. numba refuses those that differ from a loop's signature.
    names = ("test_machine", "test_model_2", "test_model_3", "answering/test_sketch", "model/test_snapshots", "tables/test_store")
    tests = [f"tests/node/ranking/{name}.py" for name in names]
    run(f"import sys, pytest; sys.exit(pytest.main({tests}))")
