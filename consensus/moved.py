"""Keeps the module paths and names of earlier releases working: the table of what has moved, and the import hook that reads it.

An old path gives the very module that has the new one, so classes, pickles and patches are shared. `python -m` accepts old paths,
too. All three packages install the hook. It is here because they may all import `consensus`. The table is only text: nothing that
it names is imported before someone asks for it.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import cache
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType, ModuleType
from typing import Any, Final

MOVED: Final = {
    # 13f445f9
    "consensus.bft.states": "consensus.bft.state_transfer",
    "consensus.bft.states:States": "consensus.bft.state_transfer:StateTransfer",
    "consensus.raft.electing": "consensus.raft.election",
    "consensus.raft.electing:Electing": "consensus.raft.election:Election",
    "consensus.raft.following": "consensus.raft.follower",
    "consensus.raft.leading": "consensus.raft.leader",
    "consensus.raft.leading:Leading": "consensus.raft.leader:LeaderState",
    "node.held": "node.pinned_queries",
    "node.held:Held": "node.pinned_queries:PinnedQueries",
    "node.held:Meeting": "node.pinned_queries:TargetEntry",
    "node.io.certificates:check_files": "node.io.tls_files:check_files",
    "node.io.config:dump": "node.io.toml_table:dump",
    "node.io.config:load": "node.io.config_file:load",
    "sim.faults.themes": "sim.virtual.faults.themes",
    "sim.local.platter": "sim.local.power_loss",
    "sim.virtual.judge": "sim.virtual.final_checks",
    "sim.virtual.judge:judge": "sim.virtual.final_checks:check_run",
    "sim.virtual.loss": "sim.virtual.unsynced_bytes",
    "sim.virtual.subjects:majority_of": "node.io.plugins:majority_of",
    "sim.virtual.subjects:minority_of": "node.io.plugins:minority_of",
}
"""Old -> new, as `module` or `module:name`. The line of a package covers the modules in it that have no line of their own. If
something moves again, add a line and keep the earlier one. A path that still exists, perhaps as a package now, cannot have a line
of its own: list the names that have left it."""


def current(module: str) -> str:
    """Returns the path that a module has now."""
    if module in MOVED:
        return current(MOVED[module])
    package = module
    while package := package.rpartition(".")[0]:
        if package in MOVED:  # one move at a time: the module may have left the package between two of them
            return current(MOVED[package] + module.removeprefix(package))
    return module


@cache
def _old_names() -> dict[str, dict[str, str]]:
    """Returns module -> attribute that it has no longer -> where that is now."""
    found: dict[str, dict[str, str]] = {}
    for old, new in MOVED.items():
        module, _, name = old.partition(":")
        if not name:
            module, _, name = old.rpartition(".")
            if current(module) == module:
                continue
            # `from old_package import name` would only look in the new package.
        found.setdefault(current(module), {})[name] = new
    return found


class _OldNames:
    """The `__getattr__` of a module that names have left."""

    def __init__(self, module: ModuleType) -> None:
        self._module = module.__name__
        self._own = vars(module).get("__getattr__")

    def __call__(self, name: str) -> Any:
        if new := _old_names().get(self._module, {}).get(name):
            module, _, attribute = new.partition(":")
            return getattr(import_module(module), attribute) if attribute else import_module(module)
        if self._own is not None:
            return self._own(name)
        raise AttributeError(f"module {self._module!r} has no attribute {name!r}")


def add_old_names() -> None:
    """Give the imported modules their old names. Other import hooks call this after they have loaded one of our modules. It looks
    at all of them, because compiled modules can import each other without any hook."""
    for name in _old_names():
        module = sys.modules.get(name)
        if module is not None and not isinstance(vars(module).get("__getattr__"), _OldNames):
            vars(module)["__getattr__"] = _OldNames(module)


class SourceLoader(SourceFileLoader):
    """Loads a module as usual, and adds its old names."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        add_old_names()


class _Alias:
    """Loads an old path."""

    def __init__(self, new: ModuleSpec) -> None:
        self._new = new

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        # `import` returns what is in sys.modules afterwards. Had `create_module` returned the real module, Python would have
        # overwritten its `__spec__`.
        sys.modules[module.__name__] = import_module(self._new.name)

    def get_code(self, fullname: str) -> CodeType | None:
        """For `python -m`."""
        loader: Any = self._new.loader
        code: CodeType | None = loader.get_code(self._new.name)
        return code


class _Finder:
    def find_spec(self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if not fullname.startswith(("consensus.", "node.", "sim.")):
            return None
        if (new := current(fullname)) != fullname:
            from importlib.util import find_spec  # only programs that use an old path pay for this import

            if (real := find_spec(new)) is None:
                return None
            loader: Any = _Alias(real)
            alias = ModuleSpec(fullname, loader, origin=real.origin, is_package=real.submodule_search_locations is not None)
            alias.has_location = real.has_location
            return alias
        spec = PathFinder.find_spec(fullname, path) if fullname in _old_names() else None
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = SourceLoader(fullname, spec.loader.path)
        return spec


def install() -> None:
    """Called at the end of each top-level package."""
    if not any(isinstance(finder, _Finder) for finder in sys.meta_path):
        # Before Python's own finder, which would load a module of a moved package a second time, under its old path.
        sys.meta_path.insert(0, _Finder())
    add_old_names()
