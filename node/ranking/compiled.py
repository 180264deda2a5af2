"""Loads the machine code of the model's loops (`node.ranking.compiler`), and makes functions of it that Python can call.

An array is passed to the machine code as the address of its numpy object, from which the code reads the address and shape of the
data. The layout of this object is checked when loading. If it is not the expected one, each call passes stand-ins that have the
expected layout. That is slower, but runs the same machine code. Long loops run without Python's global interpreter lock."""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Callable
from typing import Any, Final

import llvmlite.binding as llvm
import numpy as np
import numpy.typing as npt

from node.ranking import compiler
from node.ranking.compiler import DATA_OFFSET, SHAPE_OFFSET, STRIDES_OFFSET, WORD_BYTES, Code

Loop = Callable[..., int]

_SHORT: Final = ("initialise", "touch_row", "undo", "find_slots", "link_slots", "unlink_slot", "list_seen")
"""Loops that keep the interpreter lock. They are called for single rows, and while a snapshot is made, getting the lock back may
take half a millisecond each time."""


def _words_at(address: int, count: int) -> tuple[int, ...]:
    """Return `count` words of this process's memory. Raises OSError if the address is not valid.

    The kernel copies them through a pipe, because reading a wrong address directly would end the process."""
    reader, writer = os.pipe()
    with open(reader, "rb") as source:
        with open(writer, "wb", buffering=0) as sink:
            sink.write((ctypes.c_int64 * count).from_address(address))
        return tuple(memoryview(source.read()).cast("q"))


def _layout_is_as_expected() -> bool:
    """Whether the machine code finds the data, shape and strides of an array in its numpy object."""
    table = np.zeros((7, 5), np.int32)
    try:
        for array in (table, table[2:], np.zeros(3, np.int64)):
            (data,), (sizes,), (steps,) = (
                _words_at(id(array) + offset, 1) for offset in (DATA_OFFSET, SHAPE_OFFSET, STRIDES_OFFSET)
            )
            found = data, _words_at(sizes, array.ndim), _words_at(steps, array.ndim)
            if found != (array.ctypes.data, array.shape, array.strides):
                return False
    except (OSError, BufferError, ValueError):  # what should be an address is none
        return False
    return True


def _stand_in(array: npt.NDArray[Any]) -> ctypes.Array[ctypes.c_int64]:
    """Return memory with the layout that the machine code expects of a numpy object. Uses only numpy's Python interface."""
    fields = max(DATA_OFFSET, SHAPE_OFFSET, STRIDES_OFFSET) // WORD_BYTES + 1
    words = (ctypes.c_int64 * (fields + 2 * array.ndim))()
    words[fields:] = [*array.shape, *array.strides]
    words[DATA_OFFSET // WORD_BYTES] = array.ctypes.data
    words[SHAPE_OFFSET // WORD_BYTES] = ctypes.addressof(words) + WORD_BYTES * fields
    words[STRIDES_OFFSET // WORD_BYTES] = ctypes.addressof(words) + WORD_BYTES * (fields + array.ndim)
    return words


def _link(code: Code) -> dict[str, Loop]:
    """Turn machine code into functions that Python can call."""
    llvm.initialize_native_target()
    llvm.initialize_native_asmprinter()
    target = llvm.Target.from_default_triple().create_target_machine(jit=True)
    engine = llvm.create_mcjit_compiler(llvm.parse_assembly(""), target)
    process = ctypes.CDLL(None)
    # The code refers to numba's helper functions for exceptions and memory, but never calls them. They do not exist in this
    # process, so bind their names to `abort`.
    never = ctypes.cast(process.abort, ctypes.c_void_p).value
    for name in {name for *_, names in code for name in names}:
        if not hasattr(process, name):
            llvm.add_symbol(name, never)
    for _, _, _, data, _ in code:
        engine.add_object_file(llvm.ObjectFileRef.from_data(data))
    engine.finalize_object()
    _engines.append(engine)
    made = {}
    wrap = _packing_arguments if _layout_is_as_expected() else _packing_stand_ins
    for loop, symbol, arrays, _, _ in code:
        kind = (ctypes.PYFUNCTYPE if loop in _SHORT else ctypes.CFUNCTYPE)(ctypes.c_int64, ctypes.c_char_p)
        made[loop] = wrap(kind(engine.get_function_address(symbol)), arrays)
    return made


def _packing_arguments(loop: Callable[[bytes], int], arrays: list[bool]) -> Loop:
    """Return a Python function that takes the loop's arguments and passes them to the machine code as one array of numbers.
    Passing each argument separately would be much slower with ctypes. `arrays`: which arguments are arrays."""
    names = [f"v{place}" for place in range(len(arrays))]
    values = [f"id({name})" if array else name for name, array in zip(names, arrays, strict=True)]
    known = {"loop": loop, "pack": struct.Struct(f"{len(arrays)}q").pack}
    made: Loop = eval(f"lambda {', '.join(names)}: loop(pack({', '.join(values)}))", known)
    return made


def _packing_stand_ins(loop: Callable[[bytes], int], arrays: list[bool]) -> Loop:
    """Like `_packing_arguments`, but the function passes a stand-in for each array."""
    pack = struct.Struct(f"{len(arrays)}q").pack

    def call(*arguments: Any) -> int:
        # This list keeps the stand-ins in memory during the call.
        held: list[Any] = [_stand_in(value) if array else value for value, array in zip(arguments, arrays, strict=True)]
        return loop(pack(*(ctypes.addressof(value) if array else value for value, array in zip(held, arrays, strict=True))))

    return call


_engines: Final[list[Any]] = []
"""References that keep the machine code in memory."""


def _load() -> dict[str, Loop]:
    """Return all loops by name, from the cache if possible."""
    if compiler.is_disabled():
        from node.ranking.sketch_loops import LOOPS

        return {name: function for name, (_, function) in LOOPS.items()}
    return _link(compiler.machine_code())


_loops: Final = _load()
initialise: Final = _loops["initialise"]
observe: Final = _loops["observe"]
score: Final = _loops["score"]
best: Final = _loops["best"]
learn: Final = _loops["learn"]
blend: Final = _loops["blend"]
add_recent: Final = _loops["add_recent"]
apply_history: Final = _loops["apply_history"]
cosines: Final = _loops["cosines"]
sketch_blocks: Final = _loops["sketch_blocks"]
bound_blocks: Final = _loops["bound_blocks"]
shortlist: Final = _loops["shortlist"]
touch_row: Final = _loops["touch_row"]
undo: Final = _loops["undo"]
find_slots: Final = _loops["find_slots"]
link_slots: Final = _loops["link_slots"]
unlink_slot: Final = _loops["unlink_slot"]
list_seen: Final = _loops["list_seen"]
