"""Finds the commands in the documentation, gives them to their own parsers, runs them, and compares what they print with what the
page shows."""

from __future__ import annotations

import argparse
import importlib
import os
import re
import runpy
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, Never
from unittest.mock import patch

import click
from script_inside import run_inside

from sim.cli.launch import TOOLS
from sim.command_line import HELP
from sim.local.control import Control
from sim.local.folder import load

ROOT: Final = Path(__file__).parents[2]
PAGES: Final = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
SHELL: Final = ("shell", "sh", "bash")
OUTPUT: Final = ("", "text", "json")
SECONDS: Final = 60
"""How long a command may take."""
_INSIDE: Final = re.compile(r"(?:\.venv/bin/)?python scripts/(cluster\.py|drill\.py)((?: [^|&;<>()$`*?~]*)?)", re.S)
"""Commands that need no shell, and run in the test's own process. tests/scripts starts these scripts in new processes."""

_FENCE: Final = re.compile(r"^```(\w*)\n(.*?)^```$", re.M | re.S)
_SAVED: Final = re.compile(r"[Ss]ave [^`]*`([\w.-]+)`[^`]*:\s+```\w*\n(.*?)^```$", re.M | re.S)
_PORT: Final = re.compile(r"(?<=http://127\.0\.0\.1:)\d+")
_USES_CLUSTER: Final = re.compile(r"scripts/cluster\.py|clusters/default|http://127\.0\.0\.1:")


@dataclass(frozen=True, slots=True)
class Step:
    """Commands that a page shows together, and what it says that they print."""

    page: str
    line: int
    commands: tuple[str, ...]
    shown: str | None

    def __str__(self) -> str:
        return f"{self.page}:{self.line}"


def steps(page: Path) -> Iterator[Step]:
    """Yields the commands of a page.

    In a block with prompts, each prompt is a step. A shell block is one step, and a block that directly follows it is its output.
    A complete Python program is a step, too, if its output follows."""
    text = page.read_text(encoding="utf-8")
    name = page.relative_to(ROOT).as_posix()
    for block, after in pairwise([*_FENCE.finditer(text), None]):
        assert block is not None
        line = text.count("\n", 0, block.start()) + 2
        kind, body = block.groups()
        follows = after is not None and after[1] in OUTPUT and not text[block.end() : after.start()].strip()
        shown = after[2] if after is not None and follows else None
        if kind in SHELL:
            yield Step(name, line, tuple(_split(body)), shown)
        elif kind == "python" and body.startswith(("from ", "import ")) and shown is not None:
            yield Step(name, line, (f"python -c {shlex.quote(body)}",), shown)
        elif kind in ("", "console") and re.search(r"^\$ ", body, re.M):
            yield from _session(name, line, body)


def _session(page: str, line: int, body: str) -> Iterator[Step]:
    before, *parts = re.split(r"^\$ ", body, flags=re.M)
    line += before.count("\n")
    for part in parts:
        typed = re.match(r"(?:.*\\\n)*.*\n", part)
        assert typed is not None
        yield Step(page, line, (typed[0].strip(),), part[typed.end() :] or None)
        line += part.count("\n")


def _split(body: str) -> Iterator[str]:
    """Yields the commands of a shell block. bash tells where a quoted text or a loop ends."""
    command = ""
    for line in body.splitlines(keepends=True):
        command += line
        if line.endswith("\\\n") or subprocess.run(["bash", "-n"], input=command, text=True, capture_output=True).returncode:
            continue
        yield command.strip()
        command = ""
    assert not command, f"bash does not understand {command!r}"


def saved_files(page: Path) -> dict[str, str]:
    """Returns the files that a page tells its reader to save, by name."""
    return dict(_SAVED.findall(page.read_text(encoding="utf-8")))


# Parsing


def parse(command: str) -> bool:
    """Give each part of a command line to the parser of its program. Raises an exception if one refuses the arguments.

    Returns False if a program has no parser that can be asked."""
    words = shlex.shlex(command.replace("\\\n", " "), posix=True, punctuation_chars=True)
    words.whitespace_split = True
    parts: list[list[str]] = [[]]
    for word in words:
        if set(word) <= set("();<>|&"):
            parts.append([])
        else:
            parts[-1].append(word)
    return all(_parse_one(part) for part in parts if part)


def _parse_one(words: Sequence[str]) -> bool:
    program, *arguments = words
    match Path(program).name, arguments:
        case "echo", _:
            pass
        case "make", _:
            done = subprocess.run(["make", "--dry-run", *arguments], cwd=ROOT, capture_output=True, text=True)
            assert done.returncode == 0, done.stderr
        case "pytest", _:
            collect = [sys.executable, "-m", "pytest", "--collect-only", *arguments]
            done = subprocess.run(collect, cwd=ROOT, capture_output=True, text=True)
            assert done.returncode == 0, done.stdout + done.stderr
        case "python", ["-m", module, *rest]:
            _parse_module(module, rest)
        case "python", [script, *rest] if script.startswith("scripts/"):
            assert rest, f"{script} alone does nothing"
            _parse_click(_command_of(script), script, rest)
        case _:
            return False
    return True


def _parse_click(command: click.Command, name: str, arguments: Sequence[str], parent: click.Context | None = None) -> None:
    # With the settings of the scripts: click remembers the help option of a command from its first context, also for later tests.
    if not (isinstance(command, click.Group) and arguments):
        command.make_context(name, list(arguments), parent=parent, **HELP).close()
        return
    context = click.Context(command, parent, name, **HELP)
    inner = command.get_command(context, arguments[0])
    assert inner is not None, f"{name} has no command {arguments[0]}; it has {command.list_commands(context)}"
    _parse_click(inner, arguments[0], arguments[1:], context)


@cache
def _command_of(script: str) -> click.Command:
    command = importlib.import_module(TOOLS[Path(script).stem.replace("_", "-")].module).main
    assert isinstance(command, click.Command)
    return command


class _Accepted(Exception):
    """Raised instead of running a module whose parser has accepted the arguments."""


def _parse_module(module: str, arguments: Sequence[str]) -> None:
    """Start a module that uses argparse, and stop it when its arguments have been parsed."""
    original = argparse.ArgumentParser.parse_args

    def parse_args(self: argparse.ArgumentParser, *args: Any) -> Never:
        original(self, *args)
        raise _Accepted

    with patch.object(argparse.ArgumentParser, "parse_args", parse_args), patch.object(sys, "argv", [module, *arguments]):
        try:
            runpy.run_module(module, run_name="__main__")
        except _Accepted:
            return
    raise AssertionError(f"python -m {module} does not parse its arguments with argparse")


# Running


class Sandbox:
    """A folder in which commands run as in a checkout. Clusters, runs and other files that they make stay in it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.cluster = folder / "clusters" / "default"
        for name in ("consensus", "docs", "node", "pyproject.toml", "scripts", "sim", "tests"):
            (folder / name).symlink_to(ROOT / name)
        (folder / ".venv").symlink_to(sys.prefix)
        path = f"{folder / '.venv' / 'bin'}{os.pathsep}{os.environ['PATH']}"
        self.environment = {**os.environ, "PATH": path, "COLUMNS": "160"}

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        """Run a command line with bash. Its errors are part of its output, as in a terminal."""
        if simple := _INSIDE.fullmatch(command.replace("\\\n", " ")):
            python = str(self.folder / ".venv/bin/python")
            with patch.dict(os.environ, self.environment), patch.object(sys, "executable", python):
                return run_inside(simple[1], *shlex.split(simple[2]), folder=self.folder, together=True)
        return subprocess.run(
            ["bash", "-c", command],
            cwd=self.folder,
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=SECONDS,
            check=False,
        )

    def prepare(self, page: Path, commands: Sequence[str]) -> None:
        """Save the files of a page. If its commands start a cluster, remove the old one. If they only use one, make sure that one
        runs."""
        for name, text in saved_files(page).items():
            (self.folder / name).write_text(text, encoding="utf-8")
        if any("cluster.py up" in command for command in commands):
            self.remove_cluster()
        elif any(_USES_CLUSTER.search(command) for command in commands) and not Control(self.cluster).running:
            done = self.run("python scripts/cluster.py up --nodes 5 --domains 3")
            assert done.returncode == 0, done.stdout

    def with_ports(self, command: str, page: Path) -> str:
        """Returns the command with the ports of the cluster that runs. The first port on a page is that of the first node."""
        first = _PORT.search(page.read_text(encoding="utf-8"))
        if first is None or not _PORT.search(command):
            return command
        offset = load(self.cluster).nodes[0].http_port - int(first[0])
        return _PORT.sub(lambda port: str(int(port[0]) + offset), command)

    def remove_cluster(self) -> None:
        """Stop the cluster if it runs, and delete its folder if there is one."""
        if Control(self.cluster).running:
            Control(self.cluster).down()
        shutil.rmtree(self.cluster, ignore_errors=True)


# Comparing

_VARIES: Final = re.compile(
    r"\b(?=[a-f]*\d)(?=\d*[a-f])[0-9a-f]{8,}\b"  # a hash
    r"|(?:-?\d[\d,.]*)+"
    r"|(?<=│ )(?:leader|follower|fresh|stale)\b"  # in a table of nodes
    r"|(?<=hedged: )\w+"
)
"""Text that may differ from one run to the next."""
_LINES: Final = re.compile(r"[┏┳┓┡╇┩└┴┘━─\s]+")
"""Spaces, and the lines of tables."""


def is_shown(shown: str, printed: str) -> bool:
    """Returns whether a page shows a part of what was printed. `...` stands for anything. Numbers, hashes and the state of a node
    may differ, and so may spaces and the lines of tables."""
    parts = [re.escape(_form(part)) for part in re.split(r"[0-9a-f]*\.\.\.", shown)]  # also the beginning of a hash
    return re.search(".*".join(parts), _form(printed)) is not None


def _form(text: str) -> str:
    return _LINES.sub("", _VARIES.sub("#", text.replace("┃", "│")))
