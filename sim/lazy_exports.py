"""Lets a package export names without importing their modules before they are used.

Packages cannot import them at once: a process must choose compiled modules or mutants before it imports the simulator, and every
supervisor would take a second longer to start.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Mapping


def export_lazily(package: str, modules: Mapping[str, str]) -> None:
    """Give a package these names. `modules`: module -> its exported names, separated by spaces.

    A package also imports them under `TYPE_CHECKING`, and lists them in `__all__`."""
    where = {name: module for module, names in modules.items() for name in names.split()}
    namespace = vars(sys.modules[package])

    def find(name: str) -> object:
        if name not in where:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        return getattr(importlib.import_module(where[name]), name)

    namespace.update(__getattr__=find, __dir__=lambda: sorted({*namespace, *where}))
