"""Compiles the model's loops (`node.ranking.arithmetic.loops`) to machine code, once for each machine, and keeps that in the
cache folder. A compiled wheel brings the code with it (`packaged.py`).

Usually the result is object code (`object_code.py`), which a starting node loads without numba. Importing numba takes 0.4 s of
processor time. That matters when all nodes on a machine start at the same time after a power failure, while clients wait. With a
numba or numpy whose internals differ from the known ones, `public_numba.py` takes over."""

import contextlib
import hashlib
import importlib.metadata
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
from node.ranking.compiling import object_code, packaged, sources, workers
from node.ranking.compiling.groups import Group, group_of
from node.ranking.compiling.object_code import THIS_PROCESSOR, BrokenAssumption, Loop, ObjectFile
lazy from node.ranking.arithmetic.expiry_loops import LOOPS
lazy from node.ranking.compiling import public_numba

type Say = Callable[[str], None]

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

_SUBJECTS: Final = {
    Group.BASIC: "the ranking model",
    Group.OCCASIONAL: "the model's parts for large catalogues and deletions",
    Group.FIRST_MODEL: "model 1, which only old clusters use",
}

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


def load(say: Say = print_message, group: Group = Group.BASIC) -> dict[str, Loop]:
    """Return the loops by name, at least the basic ones and those of `group`. They come from the cache if possible. `say` is told
    what takes long, and if the slower way is taken."""
    for needed in (Group.BASIC, group):
        if not _is_loaded(needed):  # the slower way loads all groups with the first
            _loaded.update(_load(say, needed))
    return _loaded


def is_at_hand(group: Group) -> bool:
    """Whether a group of loops can be loaded without compiling it."""
    return _is_loaded(group) or _packaged(group) is not None or cache.read(_file_name(group)) is not None


def _is_loaded(group: Group) -> bool:
    return any(group_of(name) == group for name in list(_loaded))


def store(folder: Path) -> bool:
    """Put the code into this cache folder, also if another one has it. Returns False if there is no need, because the code came
    with the installation. Raises OSError.

    The loops are not run, so root can do this in a folder that belongs to a service."""
    if any(_object_files(print_message, group) is None for group in Group):
        _numba_cache(print_message)
    for name, packed in _packed.items():
        cache.write(folder, name, packed)
    return bool(_packed)


def _load(say: Say, group: Group) -> dict[str, Loop]:
    if is_disabled():
        return {name: function for name, (_, function) in LOOPS.items()}
    if (files := _object_files(say, group)) is not None:
        return object_code.link(files, _KEEP_LOCK)
    return public_numba.load(_numba_cache(say), _KEEP_LOCK)


def _object_files(say: Say, group: Group) -> list[ObjectFile] | None:
    """Return the object code of some loops. If it cannot be used with this numba and numpy, say why, and return None."""
    try:
        object_code.check_layout()  # at each start, because another build of numpy may have the same version
        if files := _packaged(group):
            return files
        made = _cached(_file_name(group), lambda: _object_files_or_reason(group), say, _SUBJECTS[group])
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


def _packaged(group: Group) -> list[ObjectFile] | None:
    """Return the code that came with the installation, unless the user wants numba to make other code."""
    return None if _numba_options() else packaged.read(group)


def _object_files_or_reason(group: Group) -> list[ObjectFile] | str:
    """Compile the loops, or return why that failed. The reason is cached, too, so that no later start tries in vain."""
    try:
        return workers.make(group, THIS_PROCESSOR) or object_code.make(group, THIS_PROCESSOR)
    except BrokenAssumption as reason:
        return str(reason)
    except MemoryError, OSError:  # these say nothing about numba
        raise
    except Exception as error:  # changed internals can raise anything; a mistake in a loop is raised again by the other way
        first_line, _, _ = str(error).strip().partition("\n")
        return f"{type(error).__name__}: {first_line}"


def _numba_cache(say: Say) -> dict[str, bytes]:
    """Return the files in which numba keeps the compiled loops."""
    name = f"{_cache_name()}.{public_numba.stamp()}"
    files: dict[str, bytes] = _cached(name, lambda: public_numba.make(_KEEP_LOCK), say, _SUBJECTS[Group.BASIC])
    return files


def _cached(name: str, compile_: Callable[[], object], say: Say, subject: str) -> Any:
    """Return the result of `compile_`, from the cache file with this name if possible. `subject`: of the messages."""

    def make() -> bytes:
        say(f"compiling {subject} (once on each machine, in less than a minute)")
        made = compile_()
        if not isinstance(made, str):
            say(f"compiled {subject}")
        packed: bytes = msgpack.packb(made)
        return packed

    def waiting() -> None:
        say("waiting for another process that is compiling the ranking model")

    def not_kept(reason: str) -> None:
        say(f"the compiled model cannot be kept ({reason}), so every start compiles it; set {cache.VARIABLE} to another folder")

    if name not in _packed:
        _packed[name] = cache.read_or_make(name, make, waiting, not_kept)
    return msgpack.unpackb(_packed[name])


def _file_name(group: Group) -> str:
    return f"{_cache_name()}.{group}"


def _cache_name() -> str:
    """Return how the names of the cache files begin. That contains a hash of everything that the machine code depends on."""
    versions = (sys.version, np.__version__, llvmlite.__version__, _numba_version())
    machine = (llvm.get_process_triple(), llvm.get_host_cpu_name(), llvm.get_host_cpu_features().flatten())
    depends_on = (sources.checksum(), versions, machine, _numba_options(), object_code.OFFSETS)
    return f"machine-code.{hashlib.sha256(repr(depends_on).encode()).hexdigest()[:24]}"


def _numba_options() -> list[tuple[str, str]]:
    """Return the environment variables with which the user may have changed what numba makes."""
    return sorted((name, value) for name, value in os.environ.items() if name.startswith("NUMBA_"))


def _numba_version() -> str:
    """Return numba's version without importing numba, or an empty string if its installation does not record one."""
    try:
        return importlib.metadata.version("numba")
    except importlib.metadata.PackageNotFoundError:
        return ""
