"""The model's machine code that comes with a compiled wheel, so that its users need not wait for the compiler.

It is made for a level of x86-64, not for one processor. On any other processor, and if the sources have changed, there is no file
that fits, and the loops are compiled as usual."""

import hashlib
import platform
import sys
from pathlib import Path
from typing import Final

import llvmlite.binding as llvm
import msgpack

from node.installation import COMPILED_FOLDER
from node.ranking.compiling import object_code, sources, workers
from node.ranking.compiling.groups import Group
from node.ranking.compiling.object_code import ObjectFile

LEVEL: Final = "x86-64-v3"
"""LLVM's name for the processors with AVX2. Code for the next level, with AVX-512, is no faster."""
FEATURES: Final = (
    "avx", "avx2", "bmi", "bmi2", "cx16", "f16c", "fma", "lzcnt", "movbe", "popcnt", "sahf", "sse3", "sse4.1", "sse4.2", "ssse3",
    "xsave",
)  # fmt: skip
"""What a processor needs for that level, according to the System V ABI."""


def read(group: Group) -> list[ObjectFile] | None:
    """Return the packaged code of some loops, or None if there is none that this processor can run."""
    if not COMPILED_FOLDER.is_dir():
        return None
    path, present = COMPILED_FOLDER / _name(group), llvm.get_host_cpu_features()
    if not path.is_file() or not all(present.get(feature) for feature in FEATURES):
        return None
    return [ObjectFile(*file) for file in msgpack.unpackb(path.read_bytes())]


def write(folder: Path) -> None:
    """Compile all loops, and put them into the folder that will be a wheel's `COMPILED_FOLDER`. Does nothing on other processors
    than x86-64. Raises BrokenAssumption and OSError."""
    if platform.machine() != "x86_64":
        return
    for group in Group:
        files = workers.make(group, LEVEL) or object_code.make(group, LEVEL)
        (folder / _name(group)).write_bytes(msgpack.packb(files))


def _name(group: Group) -> str:
    """The code calls neither numba nor numpy, so their versions do not matter. Only the layout of arrays does."""
    depends_on = (sources.checksum(), sys.platform, platform.machine(), object_code.OFFSETS)
    return f"model.{group}.{hashlib.sha256(repr(depends_on).encode()).hexdigest()[:24]}"
