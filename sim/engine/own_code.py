"""Brings the user's own modules, such as a protocol or an oracle, to workers that do not have them."""

import ast
import contextlib
import importlib.abc
import importlib.util
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType
from typing import Any

from sim.engine.sources import PACKAGES, EngineError


@dataclass(slots=True, frozen=True)
class Module:
    path: str | None
    """The file on the caller's machine. None for a namespace package."""
    source: bytes
    is_package: bool


def collect(names: Sequence[str]) -> dict[str, Module]:
    """Returns these modules and, transitively, those that their `import` statements name. Left out are Python's modules, this
    project's, and installed libraries other than the packages of `names`. Raises EngineError."""
    if "__main__" in names:
        raise EngineError("--engine: workers cannot import __main__; move your classes to a module, and give its name")
    named = {name.partition(".")[0] for name in names}
    found: dict[str, Module] = {}
    seen: set[str] = set()
    waiting = list(names)
    while waiting:
        name = waiting.pop()
        top = name.partition(".")[0]
        if name in seen or top in PACKAGES or top in sys.stdlib_module_names or top in ("", "__main__"):
            continue
        seen.add(name)
        if top not in named and _is_library(top):
            continue
        spec = _find(name)
        if spec is None:
            continue
        if spec.origin is not None and not (spec.origin.endswith(".py") and os.path.isfile(spec.origin)):
            continue
        source = b"" if spec.origin is None else Path(spec.origin).read_bytes()
        found[name] = Module(spec.origin, source, spec.submodule_search_locations is not None)
        waiting += [name.rpartition(".")[0], *_imports(source, spec.parent)]
    return found


def _find(name: str) -> ModuleSpec | None:
    """Like `importlib.util.find_spec`, but runs no package that the user's code has not imported."""
    parent = name.rpartition(".")[0]
    try:
        if not parent or parent in sys.modules:
            return importlib.util.find_spec(name)
        package = _find(parent)
        folders = package.submodule_search_locations if package else None
        # Under its full name, a namespace package could only be found with its parent imported.
        spec = PathFinder.find_spec(name.rpartition(".")[2], list(folders)) if folders else None
    except ImportError, ValueError:
        return None
    if spec is not None:
        spec.name = name
    return spec


def _is_library(name: str) -> bool:
    spec = _find(name)
    if spec is None:
        return True
    places = [spec.origin] if spec.origin else list(spec.submodule_search_locations or ())
    return all({"site-packages", "dist-packages"} & set(Path(place).parts) for place in places)


def _imports(source: bytes, package: str | None) -> Iterator[str]:
    """Yields all names that the source imports, also in functions. Not all of them are modules."""
    with contextlib.suppress(SyntaxError):  # the import reports it, if it ever happens
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Import):
                yield from (alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                with contextlib.suppress(ImportError):  # a relative import outside a package
                    module = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
                    yield from (module, *(f"{module}.{alias.name}" for alias in node.names))


def install(modules: Mapping[str, Module]) -> None:
    """Let this process import the caller's modules. Nothing is written to disk."""
    sys.path.append(os.getcwd())
    sys.meta_path.insert(0, _Finder(modules))


class _Finder(importlib.abc.MetaPathFinder):
    def __init__(self, modules: Mapping[str, Module]) -> None:
        self._modules = modules

    def find_spec(self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        module = self._modules.get(fullname)
        if module is None:
            return None
        others = (finder.find_spec(fullname, path) for finder in sys.meta_path if finder is not self)
        local = next(filter(None, others), None)
        # An equal file on this machine is preferred, because data files may lie beside it.
        if local is not None and _is_same(local, module):
            return local
        if module.path is None:
            return ModuleSpec(fullname, None, is_package=True)
        loader: Any = _Loader(module)  # the stubs ask for `load_module`, which Python no longer has
        return importlib.util.spec_from_file_location(
            fullname, module.path, loader=loader, submodule_search_locations=[] if module.is_package else None
        )


def _is_same(spec: ModuleSpec, module: Module) -> bool:
    if spec.origin is None or module.path is None:
        return spec.origin == module.path
    return os.path.isfile(spec.origin) and Path(spec.origin).read_bytes() == module.source


class _Loader(importlib.abc.SourceLoader):
    def __init__(self, module: Module) -> None:
        self._module = module

    def get_filename(self, fullname: str) -> str:
        assert self._module.path is not None
        return self._module.path

    def get_data(self, path: str) -> bytes:
        if path != self._module.path:
            raise FileNotFoundError(path)
        return self._module.source
