"""Finds the user's own checks, faults and themes in a folder, for the option `--own`. A theme sets the faults and some settings
of a run.

Every module `NAME.py` of the folder is imported. Each `Oracle` that it defines is used as if it had been given with `--oracle`,
each `Kind` of fault as with `--plugin-fault`, and each function that returns a `Theme` as with `--theme`. The commands that are
printed for replaying a run contain these options instead of `--own`.
"""

import annotationlib
import inspect
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType

from node.io.config import plugins
from node.io.config.plugins import PluginError
from sim.faults.themes import Theme
from sim.virtual.faults.kind import Kind
from sim.virtual.oracles.oracle import Oracle


@dataclass(slots=True, frozen=True)
class OwnCode:
    """What the modules of a folder define, each as `module:name`."""

    oracles: tuple[str, ...] = ()
    faults: tuple[str, ...] = ()
    themes: tuple[str, ...] = ()


def read_folder(folder: Path) -> OwnCode:
    """Import the modules of a folder, and return what they define. Raises PluginError if the folder is not in the current one, if
    a module cannot be imported, or if the modules define no oracle, fault or theme."""
    here, path = Path.cwd(), folder.resolve()
    if not path.is_dir():
        raise PluginError(f"{folder} is not a folder")
    if not path.is_relative_to(here):
        raise PluginError(f"{folder} must be in the current folder ({here}), so that its modules can be imported by name")
    found: dict[type, list[str]] = {Oracle: [], Kind: [], Theme: []}
    for file in sorted(path.glob("*.py")):
        name = ".".join(file.relative_to(here).with_suffix("").parts)
        module = plugins.import_module(name.removesuffix(".__init__"), str(file.relative_to(here)))
        for key, kind in _definitions(module):
            found[kind].append(f"{module.__name__}:{key}")
    if not any(found.values()):
        raise PluginError(f"{folder} has no module with an Oracle, a Kind of fault, or a function that returns a Theme")
    return OwnCode(*(tuple(found[kind]) for kind in (Oracle, Kind, Theme)))


def _return_type(function: Callable[..., object]) -> object:
    """Returns what a function's annotation says that it returns: a type, the text in the source, or None."""
    # Annotations are evaluated only now, and may use names that were imported only for a type checker.
    returned = annotationlib.get_annotations(function, format=annotationlib.Format.FORWARDREF).get("return")
    return getattr(returned, "__forward_arg__", returned)


def _definitions(module: ModuleType) -> Iterator[tuple[str, type]]:
    """Yields (name, type) for each oracle, each kind of fault and each function that returns a theme. The type is `Oracle`,
    `Kind` or `Theme`. Left out are names that begin with an underscore, and classes and functions that the module imports."""
    for key, value in vars(module).items():
        if key.startswith("_") or getattr(value, "__module__", module.__name__) not in (module.__name__, Kind.__module__):
            continue
        if isinstance(value, Kind):
            yield key, Kind
        elif inspect.isclass(value) and issubclass(value, Oracle):
            yield key, Oracle
        elif inspect.isfunction(value):
            returned = _return_type(value)
            # With `from __future__ import annotations`, this is the text in the source, such as `themes.Theme`.
            if returned is Theme or str(returned).rpartition(".")[2] == Theme.__name__:
                yield key, Theme
