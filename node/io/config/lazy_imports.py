"""Carries out the lazy imports of a plugin when it is loaded.

Python runs `lazy from messages import Append` when the name is first used. For a node, that is too late: a follower must decode
an `Append` before its own code has used the name, and only the import registers the class. An import in the middle of a turn
would also hold up the node's heartbeats, and one that fails in a command would fail on some replicas only.

The imports are resolved after the module has run, and are not made eager, because `lazy` also lets two modules import each other.
Only the user's modules are concerned. The lazy imports within this project, Python and installed libraries stay lazy.
"""

import contextlib
import importlib
import re
import sys
from types import FunctionType, LazyImportType, ModuleType
from typing import Any, Final

from consensus.message_owners import objects_used_by

_NOT_THE_USERS: Final = sys.stdlib_module_names | {"consensus", "node", "ridethrough", "sim"}
_LIBRARY_FOLDER: Final = re.compile(r"[/\\](site|dist)-packages[/\\]")

_failed: set[LazyImportType] = set()
"""The lazy imports that raised ImportError. Such a module may be optional, or meant for another system."""
_checked: dict[int, object] = {}
"""The plugins that use none of them, by their `id`. A campaign loads a plugin for each seed, and reading its code is slow."""


def import_whole(name: str) -> ModuleType:
    """Import a module, and resolve the lazy imports in it and in the user's modules that it uses. Raises what an import raises,
    but a lazy import that raises ImportError stays as it is; see `require_used_by`."""
    imported = set(sys.modules)
    root = importlib.import_module(name)
    package = name.partition(".")[0]

    seen: set[str] = set()
    waiting = {name}
    while waiting := (waiting | (set(sys.modules) - imported)) - seen:
        seen |= waiting
        for candidate in sorted(waiting):  # every node imports in the same order
            module = sys.modules.get(candidate)
            if isinstance(module, ModuleType) and _is_users(candidate, module, package):
                _resolve_in(module)
                waiting |= _modules_used_by(module)
    return root


def _resolve_in(module: ModuleType) -> None:
    """Replace the lazy imports of one module by what they import, except those that raise ImportError."""
    for name, value in list(_globals(module).items()):
        if type(value) is LazyImportType:
            try:
                getattr(module, name)
            except ImportError:
                _failed.add(value)

    # `lazy import package.messages` binds the package, which imports the submodule when that attribute is first read.
    if "__path__" in _globals(module):
        for parent, _, child in sorted(name.rpartition(".") for name in list(sys.lazy_modules)):
            if parent == module.__name__:
                with contextlib.suppress(ImportError):
                    getattr(module, child, None)


def require_used_by(plugin: object) -> None:
    """Raises ImportError if the code of a class or function uses a name whose lazy import fails."""
    if not _failed or id(plugin) in _checked:
        return
    for found in objects_used_by(plugin):
        if type(found) is LazyImportType and found in _failed:
            found.resolve()
    _checked[id(plugin)] = plugin


def _is_users(name: str, module: ModuleType, package: str) -> bool:
    """`package`: that of the plugin. It is the user's even if it is installed."""
    top = name.partition(".")[0]
    if top in _NOT_THE_USERS:
        return False
    place = _globals(module).get("__file__") or _globals(module).get("__path__")  # a namespace package has no file
    return top == package or _LIBRARY_FOLDER.search(str(place)) is None


def _globals(module: ModuleType) -> dict[str, Any]:
    """Like `vars`, which would run a module that a library has postponed with `importlib.util.LazyLoader`."""
    found: dict[str, Any] = object.__getattribute__(module, "__dict__")
    return found


def _modules_used_by(module: ModuleType) -> set[str]:
    """Returns the names of the modules from which the module's global variables come. They may have been imported long ago."""
    names: set[object] = set()
    for value in list(_globals(module).values()):
        kind = type(value)
        if issubclass(kind, ModuleType):
            names.add(_globals(value).get("__name__"))
        elif issubclass(kind, type | FunctionType):
            names.add(value.__module__)
        else:
            names.add(kind.__module__)
    return {name for name in names if isinstance(name, str)}
