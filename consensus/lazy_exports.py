"""Lets a package export its public names without importing their modules before they are used.

Packages cannot import them at once: a process must choose compiled modules or mutants before it imports the code that they
replace, and every supervisor would take a second longer to start. Like `moved.py`, this is here because all three top-level
packages need it.
"""

import sys
from importlib import import_module


def export_lazily(package: str) -> None:
    """Give a package the names in its `__all__`. Their modules are those from which it imports them under `TYPE_CHECKING`, so
    that programs get what type checkers and editors see."""
    namespace = vars(sys.modules[package])

    def find(name: str) -> object:
        if name not in namespace["__all__"]:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        module, original = imports_of(namespace["__file__"])[name]
        namespace[name] = getattr(import_module(module), original)
        return namespace[name]

    namespace.update(__getattr__=find, __dir__=lambda: sorted({*namespace, *namespace["__all__"]}))


def imports_of(file: str) -> dict[str, tuple[str, str]]:
    """Returns name -> (module, its name there) for the `from` imports of a source file."""
    import ast  # nodes use no exported name, and do not pay for this import

    with open(file, "rb") as source:
        statements = [one for one in ast.walk(ast.parse(source.read())) if isinstance(one, ast.ImportFrom)]
    return {alias.asname or alias.name: (one.module or "", alias.name) for one in statements for alias in one.names}
