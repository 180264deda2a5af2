"""Turns the values that a caller has, such as numpy's numbers or a class, into those that the rest of the project works with."""

import ast
import functools
import hashlib
import importlib.util
import inspect
import itertools
import os
import re
import sys
import traceback
from collections.abc import Iterable
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Final

from node.io import durable_file
from node.io.config.plugins import MachineDescription, PluginError, ProtocolDescription, import_module, is_plugin, load
from node.io.schema import shown
from node.plain import plain as plain
from sim.installation import cache_folder

THIS_PROCESS: Final = "__this_process__"
"""The module in the name of a plugin that cannot be imported. Only this process and its later forks know such a plugin."""
_BUILT_IN: Final = {"node.kv.machine:KvMachine": "kv", "node.ranking.machine:RankingMachine": "ranking"}
_RENAMED: Final = "_script_"
"""Begins the module name of a file that cannot be imported by its own name, such as `my-locks.py` or `queue.py`."""


def whole_number(value: object, name: str, least: int, most: int, error: type[Exception]) -> int:
    """Returns the argument `name` as Python's integer. Raises `error` unless it is a whole number within these bounds."""
    number = plain(value)
    if not isinstance(number, int | float) or number % 1 != 0:
        raise error(f"{name} must be a whole number, not {shown(number)}")
    if not least <= number <= most:
        raise error(f"{name} must be {f'at least {least}' if number < least else f'at most {most:,}'}, not {shown(number)}")
    return int(number)


def listed_seeds(seeds: Iterable[object], most: int, highest: int, error: type[Exception]) -> tuple[int, ...]:
    """Returns the seeds of a range, list or array in rising order. Raises `error` unless there are 1 to `most` different ones."""
    found = sorted(whole_number(seed, "a seed", 0, highest, error) for seed in itertools.islice(seeds, most + 1))
    if not 1 <= len(found) <= most or len(set(found)) < len(found):
        raise error(f"seeds must be a count, or from 1 to {most:,} different seeds, not {shown(seeds)}")
    return tuple(found)


def plugin_name(value: object, what: str, *, other_processes: bool) -> str:
    """Returns the name by which `node.io.config.plugins` loads a class or function. A text is returned as it is.

    `what`: the name of the argument, such as `machine`. `other_processes`: processes that are no forks of this one must load it
    too. It must then stand at the top level of a file, which they import from the `plugin_folders`. Raises PluginError."""
    if isinstance(value, str) and other_processes and value.startswith(f"{THIS_PROCESS}:"):
        value = load(value, what)  # so that the error says why they cannot have it
    if isinstance(value, str):
        return str(value)
    if not (inspect.isroutine(value) or isinstance(value, type | functools.partial | MachineDescription | ProtocolDescription)):
        kind = type(value)
        if kind.__module__.partition(".")[0] in ("builtins", "numpy", "pathlib"):
            raise PluginError(f"{what}={value!r:.80}: give a class, or a name such as 'module:Class'")
        raise PluginError(f"{what}: give the class {kind.__name__} itself, without parentheses, and not an instance of it")
    try:
        name = _importable_name(value)
    except PluginError as error:
        if not other_processes:
            return name_in_this_process(value)
        raise PluginError(f"{what} {_title(value)} is loaded by other processes, but {error}") from None
    return _BUILT_IN.get(name, name)


def name_in_this_process(value: object) -> str:
    """Returns a name by which this process loads any object as a plugin. Objects with the same title get different names."""
    known = vars(sys.modules.setdefault(THIS_PROCESS, importlib.util.module_from_spec(ModuleSpec(THIS_PROCESS, None))))
    title = _title(value)
    names = itertools.chain([title], (f"{title}_{number}" for number in itertools.count(2)))
    return next(f"{THIS_PROCESS}:{name}" for name in names if known.setdefault(name, value) is value)


def plugin_folders(names: Iterable[str]) -> list[str]:
    """Returns the folders in which other processes find these plugins, which this one has loaded, and what they import. Built-in
    names are ignored. Raises OSError."""
    folders = []
    for name in filter(is_plugin, names):
        module = name.partition(":")[0]
        if file := getattr(sys.modules.get(module), "__file__", None):
            path = Path(file).absolute()
            folders.append(
                str(_write_loader(module, path) if module.startswith(_RENAMED) else _root(module, path) or path.parent)
            )
    if folders:
        pythons_own = (os.path.join(sys.prefix, "lib"), os.path.join(sys.base_prefix, "lib"))
        folders += [path for path in map(os.path.abspath, sys.path) if os.path.isdir(path) and not path.startswith(pythons_own)]
    return list(dict.fromkeys(folders))


def can_be_imported_again(modules: Iterable[str]) -> bool:
    """Whether a spawned process gets the user's code as this one has it. Such a process imports the main script and `modules`."""
    if any(module == THIS_PROCESS or module.startswith(_RENAMED) for module in modules):
        return False
    main = sys.modules["__main__"]
    if main.__spec__ is not None and main.__spec__.name.rpartition(".")[2] == "__main__":
        return True  # a tool, such as ours or pytest
    path = Path(getattr(main, "__file__", ""))
    try:
        _check_import_is_safe(main, path, title="")
    except PluginError:  # also in a notebook, which has no file
        return False
    return True


def refuse_during_import(error: type[Exception]) -> None:
    """Raise `error` while a plugin is imported. If that started a cluster, every node would start one more."""
    if any(frame.f_code is import_module.__code__ for frame, _ in traceback.walk_stack(sys._getframe())):
        raise error('the file starts a cluster whenever it is imported; put that under `if __name__ == "__main__":`')


def _title(value: object) -> str:
    name = getattr(value, "__name__", None) or getattr(value, "name", None) or type(value).__name__
    return re.sub(r"\W", "_", str(name))


def _importable_name(value: object) -> str:
    """Returns the name by which any process can import a class or function. Raises PluginError, whose text follows a "but"."""
    module, title = sys.modules.get(getattr(value, "__module__", "")), _title(value)
    file = getattr(module, "__file__", None)
    if module is None or file is None or not os.path.isfile(file):
        raise PluginError("it is defined in a notebook or at a prompt; move it to a file, and import it from there")
    if getattr(module, title, None) is not value:
        raise PluginError("it is not at the top level of a module; define it there, outside any function or class")
    path = Path(file).absolute()
    if path.suffix in (".so", ".pyd"):
        return f"{module.__name__}:{title}"
    _check_import_is_safe(module, path, title)
    if module.__name__ != "__main__" and _root(module.__name__, path) is not None and not _is_hidden(module.__name__, path):
        return f"{module.__name__}:{title}"
    alias = _alias(module, path)
    if vars(alias).setdefault(title, value) is not value:
        raise PluginError(f"{path.name} has defined it twice; give each class a name of its own")
    return f"{alias.__name__}:{title}"


def _root(module: str, path: Path) -> Path | None:
    """Returns the folder from which a file is imported under this name, if there is one."""
    parts = tuple(module.split("."))
    place = path.parent if path.stem == "__init__" else path.with_suffix("")
    fits = path.suffix in (".py", ".pyc") and place.parts[-len(parts) :] == parts and all(map(str.isidentifier, parts))
    return place.parents[len(parts) - 1] if fits else None


def _is_hidden(module: str, path: Path) -> bool:
    """Whether a new process would find another package under the module's first name. pytest imports `tests.test_locks` by its
    path, also if a library has installed a package `tests`."""
    found = PathFinder.find_spec(module.partition(".")[0])
    places = found.submodule_search_locations if found is not None and found.origin else None
    return places is not None and not any(path.resolve().is_relative_to(Path(place).resolve()) for place in places)


def _check_import_is_safe(module: ModuleType, path: Path, title: str) -> None:
    """Raise PluginError if a process that imports the file would repeat the present call, or would not get the class `title`."""
    running = [
        line
        for innermost in sys._current_frames().values()
        for frame, line in traceback.walk_stack(innermost)
        if frame.f_globals is vars(module) and frame.f_code.co_name == "<module>" and os.path.isfile(frame.f_code.co_filename)
    ]
    if not running and module.__name__ != "__main__":
        return
    try:
        tree = ast.parse(path.read_bytes())
    except (OSError, SyntaxError, ValueError) as error:
        raise PluginError(f"{path} cannot be read: {error}") from None
    guarded = [*node.body for node in ast.walk(tree) if isinstance(node, ast.If) and _is_guard(node.test)]
    if not running or not all(any(node.lineno <= line <= (node.end_lineno or 0) for node in guarded) for line in running):
        raise PluginError(
            f"each of them would import {path.name} and run the whole experiment again; put the experiment under "
            '`if __name__ == "__main__":`, and leave the class above that line'
        )
    inside = (node for statement in guarded for node in ast.walk(statement))
    if any(isinstance(node, ast.ClassDef | ast.FunctionDef) and node.name == title for node in inside):
        raise PluginError('they skip what stands under `if __name__ == "__main__":`; define it above that line')


def _is_guard(test: ast.expr) -> bool:
    if isinstance(test, ast.BoolOp) and isinstance(test.op, ast.And):
        return any(map(_is_guard, test.values))
    return re.fullmatch(r"__name__ (== '__main__'|in .*'__main__'.*)|'__main__' == __name__", ast.unparse(test)) is not None


@functools.cache
def _alias(module: ModuleType, path: Path) -> ModuleType:
    """Returns a stand-in for a script, under the name by which other processes import it. So this one does not run it twice."""
    name = module.__spec__.name if module.__spec__ else path.stem
    if _root(name, path) is None or _is_taken(name, path):
        name = _RENAMED + re.sub(r"\W", "_", path.stem)
        while name in sys.modules:
            name += "_"
    spec = ModuleSpec(name, SourceFileLoader(name, str(path)), origin=str(path))
    spec.has_location = True
    alias = sys.modules[name] = importlib.util.module_from_spec(spec)
    vars(alias)["__getattr__"] = functools.partial(getattr, module)
    return alias


def _is_taken(name: str, path: Path) -> bool:
    """Whether the name means another module, in this process or in one that searches the script's folder last."""
    if name in sys.modules or name in sys.stdlib_module_names or name == "test":  # Python does not list its package `test`
        return True
    others = [folder for folder in sys.path if Path(folder).resolve() != path.parent.resolve()]
    found = None if "." in name else PathFinder.find_spec(name, others)
    return found is not None and found.origin is not None


def _write_loader(module: str, path: Path) -> Path:
    """Returns a folder with a module of this name, which runs the file."""
    folder = cache_folder() / "scripts" / hashlib.sha256(os.fsencode(path)).hexdigest()[:12]
    folder.mkdir(parents=True, exist_ok=True)
    source = f"__file__ = {str(path)!a}\nwith open(__file__, 'rb') as _file:\n    exec(compile(_file.read(), __file__, 'exec'))\n"
    with durable_file.exclusive(folder):
        durable_file.replace(folder / f"{module}.py", source.encode())
    return folder
