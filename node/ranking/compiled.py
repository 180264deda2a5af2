"""Loads the model's loops (`node.ranking.loops`) as machine code that is cached on disk.

numba compiles the loops once, at set-up or after their source has changed. A starting node only loads the cached code, without
numba. Importing numba takes 0.4 s of processor time. That matters when all nodes on a machine start at the same time after a
power failure, while clients wait.

An array is passed to the machine code as the address of its numpy object, from which the code reads the address and shape of the
data. The layout of this object is checked when loading. If it is not the expected one, each call passes stand-ins that have the
expected layout. That is slower, but runs the same machine code. Long loops run without Python's global interpreter lock."""

from __future__ import annotations

import contextlib
import ctypes
import hashlib
import importlib.metadata
import os
import struct
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import llvmlite
import llvmlite.binding as llvm
import msgpack
import numpy as np
import numpy.typing as npt

Loop = Callable[..., int]
Code = list[tuple[str, str, list[bool], bytes, list[str]]]
"""For each loop: (name, symbol, which arguments are arrays, object file, external names that it refers to)."""

_SOURCES: Final = ("blend_loops.py", "compiled.py", "layout.py", "loops.py", "store_loops.py")
_SHORT: Final = ("initialise", "touch_row", "undo", "find_slots", "link_slots", "unlink_slot", "list_seen")
"""Loops that keep the interpreter lock. They are called for single rows, and while a snapshot is made, getting the lock back may
take half a millisecond each time."""
_MAX_FILES: Final = 8
"""Maximum number of cached files in a folder. Several are useful if the folder is shared by different machines or Python
versions."""
_CHECKSUM_BYTES: Final = 32
"""Bytes of the checksum at the beginning of a file."""
_WORD: Final = 8
"""Bytes of an address or a size."""
_DATA, _SIZES, _STEPS = (object.__basicsize__ + _WORD * place for place in (0, 2, 3))
"""The offsets at which the machine code expects the addresses of an array's data, shape and strides (`PyArrayObject_fields`).
They follow the header of every Python object, which is longer in free-threaded Python."""


def _cache_folders() -> Iterator[Path]:
    """Return the folders that may contain the cached code, the preferred one first."""
    yield Path(__file__).parent / "__pycache__"
    with contextlib.suppress(RuntimeError):  # there is no home folder
        yield Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "ridethrough"


def _cache_name() -> str:
    """Return the name of the cache file. It contains a hash of everything that the machine code depends on."""
    checksum = hashlib.sha256()
    for source in _SOURCES:
        checksum.update((Path(__file__).parent / source).read_bytes())
    versions = (sys.version, np.__version__, llvmlite.__version__, _numba_version())
    machine = (llvm.get_process_triple(), llvm.get_host_cpu_name(), llvm.get_host_cpu_features().flatten())
    options = sorted((name, value) for name, value in os.environ.items() if name.startswith("NUMBA_"))
    checksum.update(repr((versions, machine, options, _DATA, _SIZES, _STEPS)).encode())
    return f"machine-code.{checksum.hexdigest()[:24]}"


def _numba_version() -> str:
    """Return numba's version without importing numba, or an empty string if its installation does not record one."""
    try:
        return importlib.metadata.version("numba")
    except importlib.metadata.PackageNotFoundError:
        return ""


def _read_cache() -> Code | None:
    """Return the cached code for these sources and this machine, or None."""
    name = _cache_name()
    for folder in _cache_folders():
        with contextlib.suppress(OSError):
            data = (folder / name).read_bytes()
            # The file was written without a sync, so it may be incomplete after a power failure.
            if data[:_CHECKSUM_BYTES] == hashlib.sha256(data[_CHECKSUM_BYTES:]).digest():
                code: Code = msgpack.unpackb(data[_CHECKSUM_BYTES:])
                return code
    return None


def _write_cache(code: Code) -> None:
    """Store the code in the first folder that is writable."""
    data = msgpack.packb(code)
    for folder in _cache_folders():
        with contextlib.suppress(OSError):
            folder.mkdir(parents=True, exist_ok=True)
            with tempfile.NamedTemporaryFile(dir=folder, delete=False) as file:
                new = Path(file.name)
                try:
                    file.write(hashlib.sha256(data).digest() + data)
                    file.flush()
                    new.chmod(0o644)
                    new.replace(folder / _cache_name())
                except OSError:
                    new.unlink()
                    raise
            kept = sorted(folder.glob("machine-code.*"), key=lambda path: path.stat().st_mtime)
            for old in kept[:-_MAX_FILES]:
                old.unlink()
            return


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
            (data,), (sizes,), (steps,) = (_words_at(id(array) + offset, 1) for offset in (_DATA, _SIZES, _STEPS))
            found = data, _words_at(sizes, array.ndim), _words_at(steps, array.ndim)
            if found != (array.ctypes.data, array.shape, array.strides):
                return False
    except (OSError, BufferError, ValueError):  # what should be an address is none
        return False
    return True


def _stand_in(array: npt.NDArray[Any]) -> ctypes.Array[ctypes.c_int64]:
    """Return memory with the layout that the machine code expects of a numpy object. Uses only numpy's Python interface."""
    fields = max(_DATA, _SIZES, _STEPS) // _WORD + 1
    words = (ctypes.c_int64 * (fields + 2 * array.ndim))()
    words[fields:] = [*array.shape, *array.strides]
    words[_DATA // _WORD] = array.ctypes.data
    words[_SIZES // _WORD] = ctypes.addressof(words) + _WORD * fields
    words[_STEPS // _WORD] = ctypes.addressof(words) + _WORD * (fields + array.ndim)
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


def _compile() -> Code:
    """Compile all loops. Takes some seconds."""
    import numba

    from node.ranking.blend_loops import LOOPS

    pointer = numba.types.CPointer(numba.int64)  # type: ignore[no-untyped-call]
    code: Code = []
    for name, (text, function) in LOOPS.items():
        dispatcher = numba.njit(text, error_model="numpy")(function)
        (kinds,) = dispatcher.nopython_signatures
        plain = _by_address(name, dispatcher, kinds.args, returns=kinds.return_type != numba.types.void)
        whole = numba.cfunc(numba.int64(pointer))(plain)
        module = llvm.parse_assembly(whole.inspect_llvm())
        target = llvm.Target.from_triple(module.triple).create_target_machine(
            cpu=llvm.get_host_cpu_name(), features=llvm.get_host_cpu_features().flatten(), opt=3, jit=True
        )
        foreign = [one.name for one in (*module.functions, *module.global_variables) if one.is_declaration]
        arrays = [hasattr(kind, "ndim") for kind in kinds.args]
        code.append((name, whole.native_name, arrays, target.emit_object(module), foreign))
    return code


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
        data, sizes, steps = (load(address, place) for place in (_DATA, _SIZES, _STEPS))
        array = make_array(kind)(context, builder)  # type: ignore[no-untyped-call]
        populate_array(  # type: ignore[no-untyped-call]
            array,
            data=builder.inttoptr(data, ir.PointerType(context.get_value_type(kind.dtype))),
            shape=[load(sizes, _WORD * place) for place in range(kind.ndim)],
            strides=[load(steps, _WORD * place) for place in range(kind.ndim)],
            itemsize=word(kind.dtype.bitwidth // 8),
            meminfo=None,
        )
        return array._getvalue()

    @intrinsic
    def array_at(typing: Any, address: Any) -> Any:
        return kind(int64), generate

    return array_at


def _load() -> dict[str, Loop]:
    """Return all loops by name, from the cache if possible."""
    if os.environ.get("NUMBA_DISABLE_JIT", "0") != "0":  # for debugging the loops, or to find overflows
        from node.ranking.blend_loops import LOOPS

        return {name: function for name, (_, function) in LOOPS.items()}
    code = _read_cache()
    if code is None:
        code = _compile()
        _write_cache(code)
    return _link(code)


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
touch_row: Final = _loops["touch_row"]
undo: Final = _loops["undo"]
find_slots: Final = _loops["find_slots"]
link_slots: Final = _loops["link_slots"]
unlink_slot: Final = _loops["unlink_slot"]
list_seen: Final = _loops["list_seen"]
