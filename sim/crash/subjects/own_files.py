"""Finds the user's files that a check needs, so that an archive can take them along."""

from __future__ import annotations

import ast
import contextlib
import shutil
from pathlib import Path
from typing import Final

_MAX_BYTES: Final = 20 << 20
_INSTALLED: Final = ("/usr/", "/bin/", "/sbin/", "/lib", "/etc/", "/dev/", "/proc/", "/sys/")


def is_own(path: Path) -> bool:
    """Whether a path names a file of the user's test, and not a program or a library that is installed."""
    with contextlib.suppress(OSError):
        is_installed = str(path).startswith(_INSTALLED) and not str(path).startswith("/dev/shm/")
        return not is_installed and not is_program(path) and path.is_file() and path.stat().st_size <= _MAX_BYTES
    return False


def is_program(path: Path) -> bool:
    return path.parent.name in ("bin", "sbin") and path.is_file()


def copy_with_imports(file: Path, folder: Path) -> None:
    """Copy a file into a folder, and if it is Python, also the modules beside it that it imports. Raises OSError."""
    folder.mkdir(parents=True, exist_ok=True)
    if (folder / file.name).exists():
        return
    shutil.copy(file, folder)
    for name in _imported_names(file):
        if (module := file.with_name(f"{name}.py")).is_file():
            copy_with_imports(module, folder)


def _imported_names(file: Path) -> list[str]:
    """Returns the last part of the name of each module that a file imports."""
    try:
        nodes = list(ast.walk(ast.parse(file.read_bytes()))) if file.suffix == ".py" else []
    except (SyntaxError, ValueError):
        return []
    names = [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    names += [node.module for node in nodes if isinstance(node, ast.ImportFrom) and node.module]
    return [name.rpartition(".")[2] for name in names]
