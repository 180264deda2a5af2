"""The fast way to run the model's loops: as object files, which a node links and calls without importing numba.

An array is passed to such code as the address of its numpy object, from which the code reads where the data are and what shape
they have. So this way depends on internals of numba and numpy, which any release of theirs may change. `make` checks each of
its assumptions. If one fails, `compiler.py` takes the way of `public_numba.py`."""

import ctypes
import os
import struct
from collections.abc import Callable, Collection, Sequence
from functools import cache
from typing import Any, Final, NamedTuple

import llvmlite.binding as llvm
import numpy as np

from node import system
from node.ranking.compiling.groups import Group, group_of

type Loop = Callable[..., int]

WORD_BYTES: Final = 8
"""Bytes of an address or a size."""
DATA_OFFSET, SHAPE_OFFSET, STRIDES_OFFSET = (object.__basicsize__ + WORD_BYTES * place for place in (0, 2, 3))
"""The offsets at which the machine code expects the addresses of an array's data, shape and strides (`PyArrayObject_fields`).
They follow the header of every Python object, which is longer in free-threaded Python."""
OFFSETS: Final = (DATA_OFFSET, SHAPE_OFFSET, STRIDES_OFFSET)

THIS_PROCESSOR: Final = "host"
"""In place of LLVM's name of a processor: the one on which the code is compiled, with all its features."""

_NEVER_CALLED: Final = frozenset((
    "NRT_Free", "NRT_MemInfo_call_dtor", "numba_do_raise", "numba_gil_ensure", "numba_gil_release",
    "numba_runtime_build_excinfo_struct", "numba_unpickle",
))  # fmt: skip
"""numba's helpers for exceptions and for the memory that it owns. The code refers to them, but the loops need neither."""

_engines: Final[list[Any]] = []
"""References that keep the machine code in memory."""


class BrokenAssumption(Exception):
    """numba or numpy does not behave as this module expects. The text says how."""


class ObjectFile(NamedTuple):
    """The machine code of one loop."""

    name: str
    symbol: str
    arrays: list[bool]
    """Which of the arguments are arrays."""
    data: bytes


def make(group: Group, processor: str) -> list[ObjectFile]:
    """Compile some loops in this process. `processor`: LLVM's name for it, or THIS_PROCESSOR. Raises BrokenAssumption, or
    whatever a numba with other internals raises."""
    check()
    return [make_one(name, processor) for name in loops_of(group)]


def make_one(name: str, processor: str) -> ObjectFile:
    """Like `make`, for one loop. Call `check` first."""
    from node.ranking.arithmetic.expiry_loops import LOOPS

    return _compile(name, *LOOPS[name], processor)


def loops_of(group: Group) -> list[str]:
    """Return the names of a group's loops. Those with the most arguments come first, because they take longest to compile."""
    from node.ranking.arithmetic.expiry_loops import LOOPS

    names = [name for name in LOOPS if group_of(name) == group]
    return sorted(names, key=lambda name: -LOOPS[name][1].__code__.co_argcount)


# ----------------------------------------------------------------------------------------------------------- checks


def check() -> None:
    """Raise BrokenAssumption unless this numba and numpy give code that can be called as `link` does."""
    check_layout()
    _check_passing_of_arrays()


def check_layout() -> None:
    """Raise BrokenAssumption unless a numpy object has the data, shape and strides where the machine code looks for them."""
    table = np.zeros((7, 5), np.int32)
    for array in (table, table[2:], np.zeros(3, np.int64)):
        if _read_at_offsets(array) != (array.ctypes.data, array.shape, array.strides):
            raise BrokenAssumption("numpy's arrays have an unknown layout")


def _read_at_offsets(array: Any) -> tuple[int, tuple[int, ...], tuple[int, ...]] | None:
    """Return what the machine code would take for the data's address, the shape and the strides. None if it would crash."""
    try:
        (data,), (sizes,), (steps,) = (_words_at(id(array) + offset, 1) for offset in (DATA_OFFSET, SHAPE_OFFSET, STRIDES_OFFSET))
        return data, _words_at(sizes, array.ndim), _words_at(steps, array.ndim)
    except OSError, BufferError, ValueError:  # what should be an address is none
        return None


def _words_at(address: int, count: int) -> tuple[int, ...]:
    """Return `count` words of this process's memory. Raises OSError if the address is not valid.

    The kernel copies them through a pipe, because reading a wrong address directly would end the process."""
    reader, writer = os.pipe()
    with open(reader, "rb") as source:
        with open(writer, "wb", buffering=0) as sink:
            sink.write((ctypes.c_int64 * count).from_address(address))
        return tuple(memoryview(source.read()).cast("q"))


def _describe(array: Any, question: Any) -> Any:
    """Return one fact about a table. Only the last question reads its data."""
    if question == 0:
        return np.int64(array.ctypes.data)
    if question <= 2:
        return array.shape[question - 1]
    if question <= 4:
        return array.strides[question - 3]
    if question == 5:
        return array.itemsize
    if question == 6:
        return array.size
    return np.int64(array[2, 3])


_QUESTIONS: Final = ("address", "rows", "columns", "row stride", "column stride", "item size", "size", "element")


def _check_passing_of_arrays() -> None:
    """Raise BrokenAssumption unless code that is compiled and linked like the loops sees an array as numpy does."""
    describe = link([_compile("describe", "int64(int32[:, ::1], int64)", _describe, THIS_PROCESSOR)])["describe"]
    table = np.arange(63, dtype=np.int32).reshape(9, 7)[4:]
    # The first wrong answer ends the check, so that no wrong address is followed.
    for question, subject in enumerate(_QUESTIONS):
        if describe(table, question) != _describe(table, question):
            raise BrokenAssumption(f"compiled code gets the {subject} of an array wrong")


def _check_external_names(module: Any) -> None:
    """Raise BrokenAssumption if the code needs something that only a process with numba has."""
    libraries = (system.c_library(), ctypes.pythonapi)
    for declared in (*module.functions, *module.global_variables):
        name = declared.name
        is_provided = name.startswith("llvm.") or name in _NEVER_CALLED or any(hasattr(library, name) for library in libraries)
        if declared.is_declaration and not is_provided:
            raise BrokenAssumption(f"compiled code needs numba's function {name}")


# -------------------------------------------------------------------------------------------------------- compiling


def _compile(name: str, signature: str, function: Callable[..., Any], processor: str) -> ObjectFile:
    """`signature`: the types of the function, in the notation of numba."""
    import numba

    types = eval(signature, dict(vars(numba.types)))
    # Only `entry` calls the loop. The entries for other callers would take long to compile.
    options: dict[str, Any] = {"error_model": "numpy", "no_cpython_wrapper": True, "no_cfunc_wrapper": True}
    loop = numba.njit(**options)(function)
    plain = _by_address(name, loop, types.args, returns=types.return_type != numba.types.void)
    pointer = numba.types.CPointer(numba.int64)  # type: ignore[no-untyped-call]
    entry = numba.cfunc(numba.int64(pointer), error_model="numpy")(plain)
    module = llvm.parse_assembly(entry.inspect_llvm())
    target = _target(module.triple, processor)
    _optimise(module, entry.native_name, target)
    _check_external_names(module)
    return ObjectFile(name, entry.native_name, [hasattr(kind, "ndim") for kind in types.args], target.emit_object(module))


def _target(triple: str, processor: str) -> Any:
    features = ""
    if processor == THIS_PROCESSOR:
        processor, features = llvm.get_host_cpu_name(), llvm.get_host_cpu_features().flatten()
    return llvm.Target.from_triple(triple).create_target_machine(cpu=processor, features=features, opt=3, jit=True)


def _optimise(module: Any, entry: str, target: Any) -> None:
    """Optimise a loop as a whole. Only `entry` is called from outside, so LLVM may merge all other functions into that one."""
    for value in (*module.functions, *module.global_variables):
        if not value.is_declaration and value.name != entry:
            value.linkage = "internal"
    passes = llvm.create_pass_builder(target, llvm.create_pipeline_tuning_options(speed_level=3))
    passes.getModulePassManager().run(module, passes)


def _by_address(name: str, loop: Any, kinds: Sequence[Any], returns: bool) -> Any:
    """Return a function for numba to compile, which calls `loop`. It takes one array of numbers: the loop's arguments, where an
    array is represented by the address of its numpy object. `kinds`: numba's types of the arguments. `returns`: whether the loop
    returns a value; if not, the function returns 0."""
    known: dict[str, Any] = {"loop": loop}
    values = []
    for place, kind in enumerate(kinds):
        if hasattr(kind, "ndim"):
            known[f"array_{place}"] = _reader(kind)
            values.append(f"array_{place}(row[{place}])")
        else:
            values.append(f"row[{place}]")
    call = f"loop({', '.join(values)})"
    exec(f"def {name}(row): {f'return {call}' if returns else f'{call}; return 0'}", known)
    return known[name]


@cache
def _reader(kind: Any) -> Any:
    """Return a function for use in compiled code. It returns the array of numba type `kind` whose numpy object is at a given
    address."""
    from llvmlite import ir
    from numba import int64
    from numba.extending import intrinsic
    from numba.np.arrayobj import make_array, populate_array

    word = ir.IntType(64)

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        def load(address: Any, place: int) -> Any:
            at = builder.add(address, word(place))
            return builder.load(builder.inttoptr(at, ir.PointerType(word)))

        (address,) = arguments
        data, sizes, steps = (load(address, place) for place in (DATA_OFFSET, SHAPE_OFFSET, STRIDES_OFFSET))
        array = make_array(kind)(context, builder)  # type: ignore[no-untyped-call]
        populate_array(  # type: ignore[no-untyped-call]
            array,
            data=builder.inttoptr(data, ir.PointerType(context.get_value_type(kind.dtype))),
            shape=[load(sizes, WORD_BYTES * place) for place in range(kind.ndim)],
            strides=[load(steps, WORD_BYTES * place) for place in range(kind.ndim)],
            itemsize=word(kind.dtype.bitwidth // 8),
            meminfo=None,
        )
        return array._getvalue()

    @intrinsic
    def array_at(typing: Any, address: Any) -> Any:
        return kind(int64), generate

    return array_at


# ---------------------------------------------------------------------------------------------------------- linking


def link(files: Sequence[ObjectFile], keep_lock: Collection[str] = ()) -> dict[str, Loop]:
    """Turn machine code into functions that Python can call. Those named in `keep_lock` keep the global interpreter lock."""
    llvm.initialize_native_target()
    llvm.initialize_native_asmprinter()
    target = llvm.Target.from_default_triple().create_target_machine(jit=True)
    engine = llvm.create_mcjit_compiler(llvm.parse_assembly(""), target)
    abort = ctypes.cast(system.c_library().abort, ctypes.c_void_p).value
    for name in _NEVER_CALLED:
        if llvm.address_of_symbol(name) is None:  # a process with numba has the real one, and other code may need it
            llvm.add_symbol(name, abort)
    for file in files:
        engine.add_object_file(llvm.ObjectFileRef.from_data(file.data))
    engine.finalize_object()
    _engines.append(engine)
    loops = {}
    for file in files:
        address = engine.get_function_address(file.symbol)
        if not address:
            raise BrokenAssumption(f"the compiled code lacks its entry {file.symbol}")
        kind = (ctypes.PYFUNCTYPE if file.name in keep_lock else ctypes.CFUNCTYPE)(ctypes.c_int64, ctypes.c_char_p)
        loops[file.name] = _packing_arguments(kind(address), file.arrays)
    return loops


def _packing_arguments(loop: Callable[[bytes], int], arrays: list[bool]) -> Loop:
    """Return a Python function that takes the loop's arguments and passes them to the machine code as one array of numbers.
    Passing each argument separately would be much slower with ctypes. `arrays`: which arguments are arrays."""
    names = [f"v{place}" for place in range(len(arrays))]
    values = [f"id({name})" if array else name for name, array in zip(names, arrays, strict=True)]
    known = {"loop": loop, "pack": struct.Struct(f"{len(arrays)}q").pack}
    made: Loop = eval(f"lambda {', '.join(names)}: loop(pack({', '.join(values)}))", known)
    return made
