"""The import hook that loads compiled modules instead of their Python sources, and the choice whether a node uses it.

`sim.native` makes these modules, and a wheel from `make wheel` brings them along. They do not lie beside their sources, where
Python would always take them, because a plugin cannot inherit from a compiled class. A process must install the hook before it
imports any of them, so this module imports none."""

import ctypes
import importlib.abc
import importlib.machinery
import importlib.util
import itertools
import sys
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from node.installation import COMPILED_FOLDER
from node.io.documents import read_toml

INTERPRETED: Final = "--interpreted"
"""The option of a node that keeps it from using compiled modules."""
_SUFFIX: Final = importlib.machinery.EXTENSION_SUFFIXES[0]
"""Names the version of Python, the processor and the C library, so the files for other ones are not found."""


class NativeFinder(importlib.abc.MetaPathFinder):
    """Finds the compiled modules in one folder."""

    def __init__(self, folder: Path) -> None:
        self.files = {
            path.relative_to(folder).as_posix().removesuffix(_SUFFIX).replace("/", "."): str(path)
            for path in folder.rglob(f"*{_SUFFIX}")
        }
        """Module -> its file."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        found = self.files.get(fullname)
        if found is None:
            return None
        loader: Any = importlib.machinery.ExtensionFileLoader(fullname, found)
        return importlib.util.spec_from_file_location(fullname, found, loader=loader)


def active() -> bool:
    """Whether this process uses compiled modules."""
    return any(isinstance(finder, NativeFinder) for finder in sys.meta_path)


def sources_changed() -> bool:
    """Whether this process runs a mutant, whose change compiled modules would hide."""
    return any(getattr(finder, "changes_sources", False) for finder in sys.meta_path)


def is_packaged() -> bool:
    """Whether this installation has compiled modules that this process can load."""
    return COMPILED_FOLDER.is_dir() and not why_unusable()


@cache
def why_unusable() -> str:
    """Return why this installation's compiled modules do not fit here, as after a deployment to a host with another system.
    Returns an empty string if they fit, or if there are none."""
    if not COMPILED_FOLDER.is_dir():
        return ""
    # All their code is in one library. The files of the modules only lead there.
    library = next(COMPILED_FOLDER.glob(f"*__mypyc{_SUFFIX}"), None)
    if library is None:
        return "the compiled modules of this installation were made for another version of Python, or another processor"
    try:
        ctypes.CDLL(str(library))
    except OSError as error:
        return f"the compiled modules of this installation cannot be loaded ({error})"
    return ""


def choose_for_node(arguments: Sequence[str]) -> None:
    """Let a node with this command line use the installation's compiled modules, if it can."""
    if active() or sources_changed() or INTERPRETED in arguments or not is_packaged() or _may_have_plugins(arguments):
        return
    finder = NativeFinder(COMPILED_FOLDER)
    # A program that runs the node in its own process may have imported some modules, and changed them.
    if not any(module in sys.modules for module in finder.files):
        sys.meta_path.insert(0, finder)


def _may_have_plugins(arguments: Sequence[str]) -> bool:
    """Whether the node's configuration names a user's protocol or state machine, or cannot be read in advance, like a pipe."""
    options = dict(itertools.pairwise(arguments))
    options.update(word.partition("=")[::2] for word in arguments if "=" in word)
    try:
        values = read_toml(Path(options.get("--config", "")))
    except ValueError:
        return True
    return any(":" in str(values.get(key)) for key in ("protocol", "machine"))
