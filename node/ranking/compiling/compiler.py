"""Compiles the model's loops (`node.ranking.arithmetic.loops`) to machine code, once for each machine, and keeps that in the
cache folder.

Usually the result is object code (`object_code.py`), which a starting node loads without numba. Importing numba takes 0.4 s of
processor time. That matters when all nodes on a machine start at the same time after a power failure, while clients wait. With a
numba or numpy whose internals differ from the known ones, `public_numba.py` takes over."""

from __future__ import annotations

import contextlib
import hashlib
import importlib.metadata
import importlib.util
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import llvmlite
import llvmlite.binding as llvm
import msgpack
import numpy as np

from node import cache
from node.ranking.compiling import object_code
from node.ranking.compiling.object_code import BrokenAssumption, Loop, ObjectFile

Say = Callable[[str], None]

_SOURCES: Final = (
    "node.ranking.arithmetic.blend_loops",
    "node.ranking.arithmetic.expiry_loops",
    "node.ranking.arithmetic.layout",
    "node.ranking.arithmetic.loops",
    "node.ranking.arithmetic.sketch_loops",
    "node.ranking.arithmetic.store_loops",
    "node.ranking.arithmetic.sweep_loops",
)
"""The loops, and what they import."""
_TOOLS: Final = ("node.ranking.compiling.compiler", "node.ranking.compiling.object_code", "node.ranking.compiling.public_numba")

_KEEP_LOCK: Final = (
    "initialise",
    "touch_row",
    "undo",
    "find_slots",
    "link_slots",
    "unlink_slot",
    "list_seen",
    "find_keys",
    "index_rows",
    "note_uses",
    "take_idlest",
)
"""Loops that keep Python's global interpreter lock; the others run without it. These are called for single rows, and while a
snapshot is made, getting the lock back may take half a millisecond each time."""

_packed: Final[dict[str, bytes]] = {}
"""Name of a cache file -> its contents. Without a writable cache folder, this process still compiles only once."""
_loaded: Final[dict[str, Loop]] = {}


def is_disabled() -> bool:
    """Whether the loops run as plain Python, for debugging them or to find overflows."""
    return os.environ.get("NUMBA_DISABLE_JIT", "0") != "0"


def print_message(message: str) -> None:
    """Tell the user on standard error, which leaves the output of `--json` alone."""
    if sys.stderr is not None:
        with contextlib.suppress(OSError, ValueError):  # nobody reads it
            print(message, file=sys.stderr, flush=True)


def load(say: Say = print_message) -> dict[str, Loop]:
    """Return all loops by name, from the cache if possible. `say` is told what takes long, and if the slower way is taken."""
    if not _loaded:
        _loaded.update(_load(say))
    return _loaded


def store(folder: Path) -> None:
    """Put the code into this cache folder, also if another one has it. Raises OSError.

    The loops are not run, so root can do this in a folder that belongs to a service."""
    if _object_files(print_message) is None:
        _numba_cache(print_message)
    for name, packed in _packed.items():
        cache.write(folder, name, packed)


def _load(say: Say) -> dict[str, Loop]:
    if is_disabled():
        from node.ranking.arithmetic.expiry_loops import LOOPS

        return {name: function for name, (_, function) in LOOPS.items()}
    if (files := _object_files(say)) is not None:
        return object_code.link(files, _KEEP_LOCK)
    from node.ranking.compiling import public_numba

    return public_numba.load(_numba_cache(say), _KEEP_LOCK)


def _object_files(say: Say) -> list[ObjectFile] | None:
    """Return the object code of all loops. If it cannot be used with this numba and numpy, say why, and return None."""
    try:
        object_code.check_layout()  # at each start, because another build of numpy may have the same version
        made = _cached(_cache_name(), _object_files_or_reason, say)
        if isinstance(made, str):
            raise BrokenAssumption(made)
    except BrokenAssumption as reason:
        say(
            f"numba {_numba_version()} with numpy {np.__version__} cannot make the fastest form of the ranking model ({reason}). "
            "The model uses numba's public interface instead. Its results are the same, but a node takes longer to start. "
            "To avoid that, install the versions in Ridethrough's constraints.txt."
        )
        return None
    return [ObjectFile(*file) for file in made]


def _object_files_or_reason() -> list[ObjectFile] | str:
    """Compile the loops, or return why that failed. The reason is cached, too, so that no later start tries in vain."""
    try:
        return object_code.make()
    except BrokenAssumption as reason:
        return str(reason)
    except (MemoryError, OSError):  # these say nothing about numba
        raise
    except Exception as error:  # changed internals can raise anything; a mistake in a loop is raised again by the other way
        first_line, _, _ = str(error).strip().partition("\n")
        return f"{type(error).__name__}: {first_line}"


def _numba_cache(say: Say) -> dict[str, bytes]:
    """Return the files in which numba keeps the compiled loops."""
    from node.ranking.compiling import public_numba

    name = f"{_cache_name()}.{public_numba.stamp()}"
    files: dict[str, bytes] = _cached(name, lambda: public_numba.make(_KEEP_LOCK), say)
    return files


def _cached(name: str, compile_: Callable[[], object], say: Say) -> Any:
    """Return the result of `compile_`, from the cache file with this name if possible."""

    def make() -> bytes:
        say("compiling the ranking model (once on each machine, about half a minute)")
        made = compile_()
        if not isinstance(made, str):
            say("compiled the ranking model")
        packed: bytes = msgpack.packb(made)
        return packed

    def waiting() -> None:
        say("waiting for another process that is compiling the ranking model")

    def not_kept(reason: str) -> None:
        say(f"the compiled model cannot be kept ({reason}), so every start compiles it; set {cache.VARIABLE} to another folder")

    if name not in _packed:
        _packed[name] = cache.read_or_make(name, make, waiting, not_kept)
    return msgpack.unpackb(_packed[name])


def _cache_name() -> str:
    """Return the name of the cache file. It contains a hash of everything that the machine code depends on."""
    checksum = hashlib.sha256()
    for module in (*_SOURCES, *_TOOLS):
        checksum.update(_as_imported(module))
    versions = (sys.version, np.__version__, llvmlite.__version__, _numba_version())
    machine = (llvm.get_process_triple(), llvm.get_host_cpu_name(), llvm.get_host_cpu_features().flatten())
    options = sorted((name, value) for name, value in os.environ.items() if name.startswith("NUMBA_"))
    offsets = (object_code.DATA_OFFSET, object_code.SHAPE_OFFSET, object_code.STRIDES_OFFSET)
    checksum.update(repr((versions, machine, options, offsets)).encode())
    return f"machine-code.{checksum.hexdigest()[:24]}"


def _as_imported(module: str) -> bytes:
    """Return the source text of a module. An import hook may replace that of the file, as for a mutant. Such a process
    must neither load the code of the file's text, nor store its own code under that name."""
    spec: Any = importlib.util.find_spec(module)
    text: bytes = spec.loader.get_data(spec.origin)
    return text


def _numba_version() -> str:
    """Return numba's version without importing numba, or an empty string if its installation does not record one."""
    try:
        return importlib.metadata.version("numba")
    except importlib.metadata.PackageNotFoundError:
        return ""
