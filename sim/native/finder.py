"""The import hook that loads compiled modules instead of the Python source. A process must install it before it imports any of
them."""

from __future__ import annotations

import importlib.abc
import importlib.machinery
import importlib.util
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from consensus.moved import add_old_names
from sim import invocation
from sim.installation import IS_CHECKOUT, ROOT, module_command
from sim.native.modules import MODULES, home, key

NATIVE: Final = "native"
"""Returned by `use` if compiled modules are loaded. Any other result begins with `interpreted: ` and gives the reason."""
CHANGED: Final = "interpreted: this process runs changed sources"
"""Returned by `use` if a mutant is active. No build can be used then."""
_forgone = False


class _Loader(importlib.machinery.ExtensionFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        add_old_names()


class NativeFinder(importlib.abc.MetaPathFinder):
    """Finds the compiled modules in one folder."""

    def __init__(self, folder: Path) -> None:
        suffix = str(sysconfig.get_config_var("EXT_SUFFIX"))
        self._files = {
            path.relative_to(folder).as_posix().removesuffix(suffix).replace("/", "."): str(path)
            for path in folder.rglob(f"*{suffix}")
        }

    @property
    def complete(self) -> bool:
        """Whether the folder contains every module that should be compiled."""
        return all(module in self._files for module in MODULES)

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        found = self._files.get(fullname)
        if found is None:
            return None
        loader: Any = _Loader(fullname, found)
        return importlib.util.spec_from_file_location(fullname, found, loader=loader)


def active() -> bool:
    """Whether this process uses compiled modules."""
    return any(isinstance(finder, NativeFinder) for finder in sys.meta_path)


def sources_changed() -> bool:
    """Whether this process runs a mutant, whose change compiled modules would hide."""
    return any(getattr(finder, "changes_sources", False) for finder in sys.meta_path)


def forgo() -> None:
    """Let `node_program` start interpreted nodes from now on, even if there is a build."""
    global _forgone
    _forgone = True


def node_program(root: Path = ROOT) -> list[str]:
    """Returns the beginning of the command that runs a node. The node uses compiled modules if a build of the current sources
    exists. It then handles about half as many updates again (docs/reference/benchmarks.md)."""
    folder = home(root) / key(root)
    if not _forgone and folder.is_dir() and NativeFinder(folder).complete:
        return [*module_command("sim.native.node"), str(folder)]
    return module_command("node.io")


def use(root: Path = ROOT) -> str:
    """Import compiled modules from now on, if a build of the current sources exists. Does nothing if this process already uses
    them. Returns `native`, or `interpreted: ` and the reason."""
    if active():
        return NATIVE
    if sources_changed():
        return CHANGED
    already_imported = next((module for module in MODULES if module in sys.modules), None)
    if already_imported is not None:
        return f"interpreted: {already_imported} was imported before sim.native.use()"
    folder = home(root) / key(root)
    if not folder.is_dir():
        if folder.parent.is_dir() and any(folder.parent.iterdir()):
            return f"interpreted: sources are newer than the native build; `{_how_to_build()}` builds it again"
        return f"interpreted: there is no native build; `{_how_to_build()}` makes one"
    finder = NativeFinder(folder)
    if not finder.complete:
        return f"interpreted: the native build in {folder} is incomplete; remove it, then `{_how_to_build()}`"
    sys.meta_path.insert(0, finder)
    return NATIVE


def _how_to_build() -> str:
    return "make native" if IS_CHECKOUT else f"{invocation.python()} -m sim.native build"
