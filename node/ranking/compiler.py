"""Compiles the model's loops (`node.ranking.loops`) to machine code, once for each machine, and keeps that in the cache folder.

A starting node only reads the cached code, without numba. Importing numba takes 0.4 s of processor time. That matters when all
nodes on a machine start at the same time after a power failure, while clients wait."""

from __future__ import annotations

import contextlib
import hashlib
import importlib.metadata
import importlib.util
import os
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import llvmlite
import llvmlite.binding as llvm
import msgpack
import numpy as np

from node import cache

Code = list[tuple[str, str, list[bool], bytes, list[str]]]
"""For each loop: (name, symbol, which arguments are arrays, object file, external names that it refers to)."""

WORD_BYTES: Final = 8
"""Bytes of an address or a size."""
DATA_OFFSET, SHAPE_OFFSET, STRIDES_OFFSET = (object.__basicsize__ + WORD_BYTES * place for place in (0, 2, 3))
"""The offsets at which the machine code expects the addresses of an array's data, shape and strides (`PyArrayObject_fields`).
They follow the header of every Python object, which is longer in free-threaded Python."""

_SOURCES: Final = ("blend_loops.py", "compiler.py", "layout.py", "loops.py", "sketch_loops.py", "store_loops.py")

_MOST_INLINED: Final = 30
"""Python passes more arguments than these as a tuple, and numba cannot inline such a call."""

_packed: Final[dict[str, bytes]] = {}
"""Name of a cache file -> its contents. Without a writable cache folder, this process still compiles only once."""


def is_disabled() -> bool:
    """Whether the loops run as plain Python, for debugging them or to find overflows."""
    return os.environ.get("NUMBA_DISABLE_JIT", "0") != "0"


def print_message(message: str) -> None:
    """Tell the user on standard error, which leaves the output of `--json` alone."""
    if sys.stderr is not None:
        with contextlib.suppress(OSError, ValueError):  # nobody reads it
            print(message, file=sys.stderr, flush=True)


def machine_code(say: Callable[[str], None] = print_message) -> Code:
    """Return the code of all loops, from the cache if possible. Otherwise `say` is told what takes so long."""

    def make() -> bytes:
        say("compiling the ranking model (once on each machine, about half a minute)")
        packed: bytes = msgpack.packb(_compile())
        say("compiled the ranking model")
        return packed

    def waiting() -> None:
        say("waiting for another process that is compiling the ranking model")

    def not_kept(reason: str) -> None:
        say(f"the compiled model cannot be kept ({reason}), so every start compiles it; set {cache.VARIABLE} to another folder")

    name = _cache_name()
    if name not in _packed:
        _packed[name] = cache.read_or_make(name, make, waiting, not_kept)
    code: Code = msgpack.unpackb(_packed[name])
    return code


def store(folder: Path) -> None:
    """Put the code into this cache folder, also if another one has it. Raises OSError.

    It is not run, so root can do this in a folder that belongs to a service."""
    cache.write(folder, _cache_name(), msgpack.packb(machine_code()))


def _cache_name() -> str:
    """Return the name of the cache file. It contains a hash of everything that the machine code depends on."""
    checksum = hashlib.sha256()
    for source in _SOURCES:
        checksum.update(_as_imported(source))
    versions = (sys.version, np.__version__, llvmlite.__version__, _numba_version())
    machine = (llvm.get_process_triple(), llvm.get_host_cpu_name(), llvm.get_host_cpu_features().flatten())
    options = sorted((name, value) for name, value in os.environ.items() if name.startswith("NUMBA_"))
    checksum.update(repr((versions, machine, options, DATA_OFFSET, SHAPE_OFFSET, STRIDES_OFFSET)).encode())
    return f"machine-code.{checksum.hexdigest()[:24]}"


def _as_imported(source: str) -> bytes:
    """Return the text of one of `_SOURCES`. An import hook may replace that of the file, as for a mutant. Such a process must
    neither load the code of the file's text, nor store its own code under that name."""
    spec: Any = importlib.util.find_spec(f"node.ranking.{source.removesuffix('.py')}")
    text: bytes = spec.loader.get_data(spec.origin)
    return text


def _numba_version() -> str:
    """Return numba's version without importing numba, or an empty string if its installation does not record one."""
    try:
        return importlib.metadata.version("numba")
    except importlib.metadata.PackageNotFoundError:
        return ""


def _compile() -> Code:
    """Compile all loops. Takes over 20 s."""
    import numba
    from numba.core.sigutils import normalize_signature

    from node.ranking.sketch_loops import LOOPS

    pointer = numba.types.CPointer(numba.int64)  # type: ignore[no-untyped-call]
    # Only `whole` calls a loop. The entries for other callers would take long to compile.
    options: dict[str, Any] = {"error_model": "numpy", "no_cpython_wrapper": True, "no_cfunc_wrapper": True}
    code: Code = []
    for name, (text, function) in LOOPS.items():
        kinds, result = normalize_signature(text)  # type: ignore[no-untyped-call]
        # As a function of its own, the loop would be optimised and turned into machine code once more, for nothing.
        loop = numba.njit(inline="always" if len(kinds) <= _MOST_INLINED else "never", **options)(function)
        plain = _by_address(name, loop, kinds, returns=result != numba.types.void)
        whole = numba.cfunc(numba.int64(pointer), error_model="numpy")(plain)
        module = llvm.parse_assembly(whole.inspect_llvm())
        target = llvm.Target.from_triple(module.triple).create_target_machine(
            cpu=llvm.get_host_cpu_name(), features=llvm.get_host_cpu_features().flatten(), opt=3, jit=True
        )
        foreign = [one.name for one in (*module.functions, *module.global_variables) if one.is_declaration]
        arrays = [hasattr(kind, "ndim") for kind in kinds]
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
