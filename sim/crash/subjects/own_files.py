"""Finds the user's files that a check needs, so that an archive can take them along.

It reads the sources, so it can miss a file. The trial of the archive finds that out. Only code is followed, because a data file
that a script mentions may be private."""

import ast
import contextlib
import json
import os
import re
import shlex
import shutil
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path
from typing import Final

FILES: Final = "files"
"""The folder of an archive that has the user's files."""
SYSTEM_FOLDERS: Final = ("bin", "dev", "etc", "gnu", "lib", "lib32", "lib64", "nix", "proc", "sbin", "snap", "sys", "usr", "var")
USERS_FOLDERS: Final = ("/dev/shm", "/usr/local/src", "/usr/src", "/var/home", "/var/tmp", "/var/www")
"""These lie within `SYSTEM_FOLDERS`, but nothing is installed in them."""
_MAX_BYTES: Final = 20 << 20
"""For a file that a command names, and for all that are found from there."""
_MAX_FILES: Final = 2000
_MAX_READ_BYTES: Final = 1 << 20
"""Only so much source code is searched for further files."""
_SCRIPTS: Final = (".py", ".sh", ".bash", ".js", ".mjs", ".cjs", ".rb", ".pl", ".lua", ".awk")
_INTERPRETER: Final = re.compile(r"(python|pypy|node|deno|bun|ruby|perl|php|lua|java|bash)[\d.]*t?")
_WORD: Final = re.compile(r"[\w@.+/-]+")
_NODE_IMPORT: Final = re.compile(r"""\b(?:require|import|from)[\s(]*["']((?:@[\w.-]+/)?\w[\w.-]*)""")
_OUR_PACKAGES: Final = ("ridethrough", "sim")


def is_installed(path: Path) -> bool:
    """Whether an absolute path belongs to the operating system."""
    return any(path.is_relative_to(f"/{name}") for name in SYSTEM_FOLDERS) and not any(map(path.is_relative_to, USERS_FOLDERS))


def is_own(path: Path) -> bool:
    """Whether a path names a file of the user's test, and not a program or a library that is installed."""
    if not os.path.isfile(path) or is_program(path) or path.stat().st_size > _MAX_BYTES:
        return False
    return not is_installed(path) or path.is_relative_to("/var")  # build servers have their projects there


def is_program(path: Path) -> bool:
    """Whether a file is an installed program, which would not work as a copy."""
    if path.parent.name not in ("bin", "sbin", "shims") or not os.path.isfile(path):
        return False
    in_environment = any(os.path.exists(path.parent.with_name(mark)) for mark in ("pyvenv.cfg", "conda-meta"))
    return in_environment or is_installed(path) or is_interpreter(path) or path.parent.parent != Path.cwd()


def is_interpreter(path: Path) -> bool:
    return bool(_INTERPRETER.fullmatch(path.name))


def words_in(text: str) -> list[str]:
    """Returns what may be paths or the names of programs."""
    return list(dict.fromkeys(_WORD.findall(text)))


class OwnFiles:
    """The files that a check names, and the code that they load. `imported`: a folder, and a Python module that is imported
    from there. The methods raise OSError."""

    def __init__(self, named: Iterable[Path], imported: tuple[Path, str] | None = None) -> None:
        self.files = dict.fromkeys(map(_normal, named))
        self.sources: dict[Path, str] = {}
        """The text of the scripts among the files."""
        searched = [Path(entry) for entry in os.environ.get("PYTHONPATH", "").split(":") if entry.startswith("/")]
        self._module_folders = list(map(_normal, [imported[0], *searched] if imported else searched))
        self._script_folders = dict.fromkeys(file.parent for file in self.files)
        self._bytes_left, self._read_bytes_left = _MAX_BYTES, _MAX_READ_BYTES
        if imported:
            self._take(_python_files(imported[0] / imported[1].partition(".")[0]))
        waiting = list(self.files)
        for file in waiting:
            for group in self._loaded_by(file):
                waiting += self._take(group)
        self._module_folders = [one for one in self._module_folders if any(file.is_relative_to(one) for file in self.files)]
        self._top = os.path.commonpath([*self._module_folders, *(file.parent for file in self.files)] or [Path("/")])

    def place(self, path: Path) -> Path:
        """Returns where a path is in the archive. The files keep their places relative to each other."""
        return FILES / _normal(path).relative_to(self._top)

    def copy_to(self, archive: Path) -> str:
        """Returns the line of a shell script that lets Python find the copied modules, if one is needed."""
        for file in self.files:
            (archive / self.place(file)).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, archive / self.place(file))
        folders = ":".join(f'"$work"/{shlex.quote(str(self.place(folder)))}' for folder in self._module_folders)
        return f"PYTHONPATH={folders}${{PYTHONPATH:+:$PYTHONPATH}}; export PYTHONPATH\n" if folders else ""

    def _take(self, group: Iterable[Path]) -> list[Path]:
        """Take all files of a package or none, because a part of it would hide an installed copy. Returns the new ones."""
        new = [file for file in map(_normal, group) if file not in self.files and os.path.isfile(file)]
        size = sum(file.stat().st_size for file in new)
        if size > self._bytes_left or len(self.files) + len(new) > _MAX_FILES:
            return []
        self._bytes_left -= size
        self.files.update(dict.fromkeys(new))
        return new

    def _loaded_by(self, file: Path) -> Iterator[list[Path]]:
        if "node_modules" in file.parts:
            yield from (_node_package(name, file) for name in _node_dependencies(file))
            return
        text = self._read(file)
        if file.suffix == ".py" or "python" in text.partition("\n")[0]:
            yield from (self._python_package(name, file) for name in _python_imports(text))
        if file.suffix in (".js", ".mjs", ".cjs"):
            yield [file.with_name("package.json")]  # it says which kind of module the file is
            yield from (_node_package(name, file) for name in _NODE_IMPORT.findall(text))
        for word in words_in(text):
            endings = ("", file.suffix, "/index.js") if "/" in word else ("",)
            # A slash at the beginning is what remains of "$(dirname "$0")/lib.sh", and a first part may be a variable.
            for name in (word.lstrip("/"), word.partition("/")[2].lstrip("/")):
                paths = [file.parent / f"./{name}{ending}" for ending in endings if f"{name}{ending}".endswith(_SCRIPTS)]
                yield from ([path] for path in paths if is_own(_normal(path)))

    def _read(self, file: Path) -> str:
        with open(file, "rb") as source:
            is_script = file.suffix in _SCRIPTS or source.read(2) == b"#!"
        if not is_script or file.stat().st_size > self._read_bytes_left:
            return ""
        self._read_bytes_left -= file.stat().st_size
        self.sources[file] = file.read_text("utf-8-sig", "replace")
        return self.sources[file]

    def _python_package(self, name: str, importer: Path) -> list[Path]:
        in_package = importer.with_name("__init__.py").exists()
        for folder in (*([] if in_package else [importer.parent]), *self._script_folders, *self._module_folders):
            if folder / name / "__init__.py" in self.files:
                return []
            if is_own(folder / f"{name}.py"):
                return [folder / f"{name}.py"]
            if package := _python_files(folder / name):
                return package
        return []


def _normal(path: Path) -> Path:
    return Path("/", os.path.abspath(path).lstrip("/"))


def _files_below(folder: Path) -> list[Path]:
    """Returns nothing for a folder that is too large to be taken along."""
    found = list(islice(folder.rglob("[!.]*"), 3 * _MAX_FILES))
    return found if len(found) < 3 * _MAX_FILES else []


def _python_files(folder: Path) -> list[Path]:
    return [file for file in _files_below(folder) if file.suffix in (".py", ".so")]


def _python_imports(text: str) -> list[str]:
    """Returns the first part of the name of each module that a source imports."""
    try:
        nodes = list(ast.walk(ast.parse(text)))
    except SyntaxError, ValueError, RecursionError:
        return []
    names = [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    names += [node.module for node in nodes if isinstance(node, ast.ImportFrom) and node.module]
    return sorted({name.partition(".")[0] for name in names} - set(_OUR_PACKAGES))


def _node_package(name: str, importer: Path) -> list[Path]:
    for folder in importer.parents:
        if os.path.isdir(package := folder / "node_modules" / name):
            return _files_below(package)
    return []


def _node_dependencies(file: Path) -> list[str]:
    if file.name == "package.json":
        with contextlib.suppress(ValueError, KeyError, TypeError):
            return [
                name for name in json.loads(file.read_bytes())["dependencies"] if re.fullmatch(r"(@[\w.-]+/)?\w[\w.-]*", name)
            ]
    return []
