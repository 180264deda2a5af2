"""The source files on which the model's machine code depends."""

import hashlib
import importlib.util
from typing import Any, Final

LOOP_MODULES: Final = tuple(
    f"node.ranking.arithmetic.{name}"
    for name in ("blend_loops", "expiry_loops", "layout", "loops", "row_loops", "sketch_loops", "store_loops", "sweep_loops")
)
"""The loops, and what they import."""
_TOOLS: Final = tuple(f"node.ranking.compiling.{name}" for name in ("compiler", "groups", "object_code", "public_numba"))


def checksum() -> str:
    """Return a hash of the loops' sources, and of those that compile them."""
    digest = hashlib.sha256()
    for module in (*LOOP_MODULES, *_TOOLS):
        digest.update(as_imported(module))
    return digest.hexdigest()


def as_imported(module: str) -> bytes:
    """Return the source text of a module. An import hook may replace that of the file, as for a mutant. Such a process
    must neither load the code of the file's text, nor store its own code under that name."""
    spec: Any = importlib.util.find_spec(module)
    text: bytes = spec.loader.get_data(spec.origin)
    return text
