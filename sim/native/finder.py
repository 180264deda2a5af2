"""Chooses the compiled modules for this process and for the nodes that it starts: those that came with the installation, or else
a build of the current sources. A process must choose before it imports any of them."""

import sys
from pathlib import Path
from typing import Final

from node.installation import COMPILED_FOLDER
from node.io import compiled_modules
from node.io.compiled_modules import INTERPRETED, NativeFinder, active, sources_changed
from sim import invocation
from sim.installation import IS_CHECKOUT, ROOT, module_command
from sim.native.modules import MODULES, home, key

NATIVE: Final = "native"
"""Returned by `use` if compiled modules are loaded. Any other result begins with `interpreted: ` and gives the reason."""
CHANGED: Final = "interpreted: this process runs changed sources"
"""Returned by `use` if a mutant is active. No build can be used then."""
INTERPRETED_NODE: Final = [*module_command("node.io"), INTERPRETED]
"""The beginning of the command that runs a node from the sources, even if there are compiled modules."""
_forgone = False


def forgo() -> None:
    """Let `node_program` start interpreted nodes from now on, even if there is a build."""
    global _forgone
    _forgone = True


def node_program(root: Path = ROOT) -> list[str]:
    """Returns the beginning of the command that runs a node, with compiled modules if there are any."""
    if _forgone:
        return INTERPRETED_NODE.copy()
    folder = _usable_folder(root)
    if folder is None or folder == COMPILED_FOLDER:  # a node finds that one by itself
        return module_command("node.io")
    return [*module_command("sim.native.node"), str(folder)]


def kind_of_nodes() -> str:
    """Returns whether `node_program` starts `compiled` or `interpreted` nodes."""
    return "interpreted" if _forgone or _usable_folder(ROOT) is None else "compiled"


def use(root: Path = ROOT) -> str:
    """Import compiled modules from now on, if there are any for the current sources. Does nothing if this process already uses
    them. Returns `native`, or `interpreted: ` and the reason."""
    if active():
        return NATIVE
    if sources_changed():
        return CHANGED
    already_imported = next((module for module in MODULES if module in sys.modules), None)
    if already_imported is not None:
        return f"interpreted: {already_imported} was imported before sim.native.use()"
    folder = _usable_folder(root)
    if folder is None:
        return f"interpreted: {_why_no_build(root)}"
    sys.meta_path.insert(0, NativeFinder(folder))
    return NATIVE


def _usable_folder(root: Path) -> Path | None:
    if root == ROOT and compiled_modules.is_packaged():
        return COMPILED_FOLDER
    folder = home(root) / key(root)
    is_complete = NativeFinder(folder).files.keys() >= set(MODULES)
    return folder if is_complete else None


def _why_no_build(root: Path) -> str:
    folder = home(root) / key(root)
    if folder.is_dir():
        return f"the native build in {folder} is incomplete; remove it, then `{_how_to_build()}`"
    if folder.parent.is_dir() and any(folder.parent.iterdir()):
        return f"sources are newer than the native build; `{_how_to_build()}` builds it again"
    lack = compiled_modules.why_unusable() or "there is no native build"
    return f"{lack}; `{_how_to_build()}` makes one"


def _how_to_build() -> str:
    return "make native" if IS_CHECKOUT else f"{invocation.python()} -m sim.native build"
