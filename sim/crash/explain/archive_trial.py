"""Tries an archive as its recipient would, and finds out what it lacks.

The recipient has an operating system and the interpreters, but none of the user's files, virtual environments or variables. If
the script does not work there, the trial gives these back step by step."""

import os
import re
import shutil
import sys
import time
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path
from typing import Final

from node.wording import plural
from sim.crash.subjects import archived_check
from sim.crash.subjects.own_files import SYSTEM_FOLDERS, USERS_FOLDERS, is_installed, is_interpreter, words_in
from sim.crash.subjects.subject import OUTPUT, PLACE, TAIL_LINES, Finding, Kind, PackedCheck
from sim.crash.wording import listed
from sim.foreign import sandbox

SCRIPT: Final = "check.sh"
_SYSTEM_PATH: Final = "/usr/local/bin:/usr/bin:/bin:/usr/local/sbin:/usr/sbin:/sbin"
_EVERYBODY_HAS: Final = frozenset({"HOME", "USER", "LOGNAME", "PWD", "OLDPWD", "TERM", "NO_COLOR", "_"})
_SEARCH_S: Final = 5.0
"""After this time, no further trial begins that would only narrow the variables down."""
_MISSING: Final = re.compile(r"no such file|no module named|not found|can(?:not|'t) (?:find|open|load|locate|import)", re.I)
_LINE_LENGTH: Final = 200
_SIGNAL_CODE: Final = 128
"""A shell adds this to the number of the signal that has ended a command."""


def mentioned_variables(check: PackedCheck) -> list[str]:
    """Returns the names of the variables that are set here, and that the commands or the check's scripts seem to read."""
    text = "\n".join([*check.commands.values(), *check.sources.values()])
    names = re.findall(r"""(?:\$\{?|\benv\.|(?:environ|env|ENV)(?:\.get|\.fetch)?[\[({]["']?)(\w+)""", text)
    return sorted((set(names) & set(os.environ)) - _EVERYBODY_HAS - {"PATH"})


class Trial:
    """`damaged`: the archive's folder. `intact`: the same for a disk that has lost nothing, if there is one. `intact_passes`:
    asks the real check about that disk. The methods raise OSError."""

    def __init__(
        self,
        check: PackedCheck,
        finding: Finding,
        *,
        damaged: Path,
        intact: Path | None,
        intact_passes: Callable[[], bool],
        seconds: float,
    ) -> None:
        self._check = check
        self._finding = finding
        self._damaged = damaged
        self._intact = intact
        self._intact_passes = cache(intact_passes)
        self._seconds = seconds
        self._text = "\n".join([check.command, *check.sources.values()])
        self._interpreters = _interpreters(self._text)
        self._output: list[str] = []
        """The last lines of the latest script that has run."""
        self.variables: list[str] = []
        """Those that `doubt` has found to be needed."""

    def doubt(self) -> str:
        """Returns why the archive does not show the failure elsewhere, or an empty text."""
        problem = self._problem(with_files=False)
        if not problem:
            return ""
        said, files = self._telling_line(), self._left_behind()
        all_variables = sorted(set(os.environ) - _EVERYBODY_HAS)
        some_files = f"files of yours, probably {listed(files)}" if files else "files of yours"
        if not self._problem(with_files=True):
            reason = f"it lacks {some_files}"
        elif not self._problem(with_files=True, variables=all_variables):
            reason = f"it needs {self._needed_variables(all_variables)}"
            if self._problem(with_files=False, variables=self.variables or all_variables):
                reason += f", and lacks {some_files}"
        elif files:
            reason = f"it may lack {listed(files)}"
        else:
            reason = "it may lack a file, or the failure needs the folder's original path or more than one start"
        return f"on another machine its {SCRIPT} {problem}: {reason}" + (f"; it says: {said}" if said else "")

    def _problem(self, *, with_files: bool, variables: Sequence[str] = ()) -> str:
        """Returns what the script does instead of showing the failure, or an empty text."""
        code, expected = self._run(self._damaged, with_files, variables), _exit_code(self._finding)
        if code == 0:
            return "passes"
        if code is None and not self._finding.hung:
            return f"does not end within {self._seconds:.0f} s"
        if code not in (None, expected):
            return f"ends with exit code {code} instead of {expected}"
        if self._finding.kind is Kind.CHECK_FAILED and _complaints(self._output) - _complaints(self._finding.details):
            return "fails for another reason"
        # Even the right code proves little: `cmp file ~/expected || exit 10` also gives it where ~/expected is missing.
        if self._intact and self._run(self._intact, with_files, variables) != 0 and self._intact_passes():
            return "fails even on an undamaged folder"
        return ""

    def _run(self, folder: Path, with_files: bool, variables: Sequence[str]) -> int | None:
        programs = [str(program.parent) for program in self._interpreters if not is_installed(program)]
        env = {"PATH": ":".join([*programs, _SYSTEM_PATH]), "LANG": "C.UTF-8"}
        env |= {name: os.environ[name] for name in variables}
        reach = [path for one in self._interpreters for path in (one, one.with_name("python3"), one.parent.parent / "lib")]
        if with_files:
            named = [Path(word) for word in words_in(self._check.command) if word.startswith("/") and os.path.exists(word)]
            reach += [Path.cwd(), *named, *(file.parent for file in self._check.sources)]
        else:
            env["HOME"] = "/tmp"  # which is empty there
        hidden = [] if with_files else _users_folders()
        with sandbox.Program(
            [folder / SCRIPT], OUTPUT, cwd=folder, env=env, inherit_env=False, reach=reach, hidden=hidden
        ) as run:
            code = run.wait(self._seconds)
        self._output = run.tail(10 * TAIL_LINES)
        return code

    def _needed_variables(self, candidates: list[str]) -> str:
        deadline = time.monotonic() + _SEARCH_S

        def suffice(names: list[str]) -> bool:
            if time.monotonic() > deadline:
                raise TimeoutError
            return not self._problem(with_files=True, variables=names)

        def needed(names: list[str], given: list[str]) -> list[str]:
            """`given` do not suffice, but do together with `names`."""
            if len(names) <= 1:
                return names
            first, second = names[: len(names) // 2], names[len(names) // 2 :]
            if suffice(given + first):
                return needed(first, given)
            second = needed(second, given + first)
            return second if suffice(given + second) else needed(first, given + second) + second

        mentioned = mentioned_variables(self._check)
        likely = mentioned or [name for name in candidates if name.endswith("PATH")]
        try:
            self.variables = needed(likely if suffice(likely) else candidates, [])
        except TimeoutError:
            return "variables of your environment" + (f", probably {listed(likely)}" if likely else "")
        return f"the {plural('variable', len(self.variables))} {listed(self.variables, len(self.variables))}"

    def _telling_line(self) -> str:
        lines = [line for line in self._output if line not in self._finding.details]
        telling = [line for line in lines if _MISSING.search(line)] or [line for line in lines if "error" in line.lower()]
        return telling[-1].strip()[:_LINE_LENGTH] if telling else ""

    def _left_behind(self) -> list[str]:
        """Returns the user's files and virtual environments that the check or its error mentions, and that the archive lacks."""
        bases = [Path("/"), sandbox.home(), *dict.fromkeys(file.parent for file in self._check.sources)]
        environments: list[Path] = []
        files: list[Path] = []
        for word in words_in(f"{self._telling_line()}\n{self._text}"):
            program = Path(shutil.which(word) or word) if is_interpreter(Path(word)) else Path(word)
            if program.is_absolute() and os.path.exists(program.parent.parent / "pyvenv.cfg"):
                environments.append(program.parent.parent)
                continue
            paths = [os.path.join(base, word.removeprefix("HOME/").lstrip("/")) for base in bases]
            files += [Path(os.path.normpath(path)) for path in paths if os.path.isfile(path)]
        files = [file for file in files if file not in self._check.files and not file.is_relative_to(PLACE)]
        names = [str(file) for file in files if not is_installed(file) and not is_interpreter(file)]
        missed = set(words_in(self._telling_line()))
        needed = [f"what is installed in {folder}" for folder in environments if missed & _installed_in(folder)]
        return list(dict.fromkeys(needed or names))


def _installed_in(environment: Path) -> set[str]:
    """Returns the names of the modules and programs of a virtual environment."""
    paths = [*environment.glob("lib/*/site-packages/*"), *environment.glob("bin/*")]
    return {path.name.partition(".")[0] for path in paths}


def _exit_code(finding: Finding) -> int:
    if finding.exit_code is None:
        return archived_check.NO_START if finding.kind is Kind.NO_START else archived_check.LOST
    return finding.exit_code if finding.exit_code > 0 else _SIGNAL_CODE - finding.exit_code


def _complaints(output: Sequence[str]) -> set[str]:
    """Returns the phrases with which a program's last lines say that something is missing."""
    return set(_MISSING.findall("\n".join(output[-TAIL_LINES:])))


def _interpreters(text: str) -> list[Path]:
    """Returns the interpreters that a text names, without their virtual environments."""
    found = [shutil.which(word) for word in words_in(text) if is_interpreter(Path(word))]
    programs = [Path(program).resolve() for program in found if program]
    usable = [one for one in programs if one.parent.name == "bin" and not (one.parent.parent / "pyvenv.cfg").exists()]
    if usable != programs:  # a version manager's shim, or a copy in a virtual environment, does not tell where the real one is
        usable.append(Path(sys.executable).resolve())
    return usable


def _users_folders() -> list[Path]:
    folders = [*(path for path in Path("/").iterdir() if path.name not in SYSTEM_FOLDERS), *map(Path, USERS_FOLDERS)]
    folders += [path for path in (Path.cwd(), sandbox.home()) if Path("/var/lib") in path.parents]  # as on build servers
    return [path for path in folders if os.path.isdir(path) and not path.is_symlink()]
