"""How the user has called this program, so that hints and replay lines can be copied and run.

The ways are `ridethrough drill`, `python -m ridethrough drill` and `python scripts/drill.py`. They are told apart by
`sys.argv[0]`, which worker processes and the processes of mutants inherit. Programs that use the Python API get the first.
"""

import os
import re
import shlex
import shutil
import sys
from collections.abc import Container, Iterable, Sequence
from pathlib import Path
from typing import Final

PROGRAM: Final = "ridethrough"
SCRIPTS: Final = {
    "cluster": "cluster.py",
    "drill": "drill.py",
    "partition": "partition.py",
    "bench": "bench.py",
    "check-history": "check_history.py",
}
"""Tool -> its launcher in `scripts/`. Not every tool has one: a `model.py` there could hide a user's plugin."""
TOOLS: Final = (*SCRIPTS, "model", "crash-test")
"""A *tool* is the first word after `ridethrough`."""

_VALUE: Final = r"""(?<!\w)'(?:[^'\\\n]|\\.)*+'(?!\w)|(?<!\w)"(?:[^"\\\n]|\\.)*+"(?!\w)"""
"""A user's value in a message, as `repr` writes it."""
_QUOTED: Final = re.compile(rf"{_VALUE}|`(?:{PROGRAM} ({'|'.join(TOOLS)}) )?([a-z]+)((?: [^`]*)?)`")
_HIDDEN: Final = "\udbff"
"""Stands for a user's backquote while a message is searched. No valid text has this character."""


def by_script() -> bool:
    """Whether this process was started through `scripts/`. A user's own `bench.py` does not count."""
    path = Path(sys.argv[0])
    return path.name in SCRIPTS.values() and all(path.with_name(name).is_file() for name in SCRIPTS.values())


def name(tool: str) -> str:
    """Returns the short name of a tool, for `Usage:` lines."""
    return SCRIPTS[tool] if tool in SCRIPTS and by_script() else f"{PROGRAM} {tool}"


def command(tool: str) -> str:
    """Returns the beginning of a shell command that runs a tool."""
    called = Path(sys.argv[0])
    if tool in SCRIPTS and by_script():
        return f"{python()} {quote(_relative(called.with_name(SCRIPTS[tool])))}"
    if by_script() or called.parts[-2:] == (PROGRAM, "__main__.py"):
        return f"{python()} -m {PROGRAM} {tool}"
    return f"{_program(called) if called.name == PROGRAM else PROGRAM} {tool}"


def line(tool: str, *words: object) -> str:
    """Returns a shell command that runs a tool with these arguments."""
    return f"{command(tool)} {join(map(str, words))}"


def quote(word: str) -> str:
    """Returns a word as the user's shell needs it. The shells of Windows agree only on double quotes."""
    if os.name == "nt":
        return word if re.fullmatch(r"[\w+=:./\\~-]+", word) else '"' + word.replace('"', '\\"') + '"'
    return shlex.quote(word)


def join(words: Iterable[str]) -> str:
    """Returns these words as a part of a shell command."""
    return " ".join(map(quote, words))


def python() -> str:
    """Returns the shell word that starts this Python."""
    return _program(Path(sys.executable))


def runnable(
    text: str, cluster_commands: Container[str] = (), options: Sequence[str] = (), *, model_commands: Container[str] = ()
) -> str:
    """Returns a message in which each command in backquotes, such as `ridethrough drill list`, begins as `command` says.

    `cluster_commands`: commands of the tool `cluster` that may also stand alone, such as `status`. They get `options` at their
    end, unless they have the first of these already. `model_commands`: the same for the tool `model`.

    Backquotes in quoted values, in the arguments of this process and in `options` are the user's, and stay as they are."""
    for given in (*sys.argv[1:], *options):
        for part in re.split("[/=]", given):  # a message may have a path in another form
            if "`" in part:
                text = text.replace(part, part.replace("`", _HIDDEN))

    def completed(found: re.Match[str]) -> str:
        tool, word, rest = found.groups()
        if word is None:  # a quoted value
            return found[0]
        more = f" {join(options)}" if options and options[0] not in rest.split() else ""
        if tool in (None, "cluster") and word in cluster_commands:
            return f"`{command('cluster')} {word}{rest}{more}`"
        if tool in (None, "model") and word in model_commands:
            return f"`{command('model')} {word}{rest}{more}`"
        return found[0] if tool is None else f"`{command(tool)} {word}{rest}`"

    return _QUOTED.sub(completed, text).replace(_HIDDEN, "`")


def _program(path: Path) -> str:
    # Links are not followed: the Python of a virtual environment is a link to one that lacks its packages.
    on_path = shutil.which(path.name)
    if on_path is not None and os.path.abspath(on_path) == os.path.abspath(path):
        return quote(path.name)
    shown = _relative(path)
    return quote(shown if os.sep in shown else os.path.join(os.curdir, shown))


def _relative(path: Path) -> str:
    whole = Path(os.path.abspath(path))
    try:
        return str(whole.relative_to(Path.cwd()))
    except ValueError, FileNotFoundError:  # it is elsewhere, or the current folder was removed
        return str(whole)
