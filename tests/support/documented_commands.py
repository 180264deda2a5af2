"""Finds the commands in the documentation, gives them to their own parsers, runs them, and compares what they print with what the
page shows."""

import argparse
import contextlib
import http.client
import importlib
import os
import re
import runpy
import select
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, Never
from unittest.mock import patch

import click

from sim.cli.command_line import HELP
from sim.cli.launch import TOOLS, ridethrough
from sim.local.folder.layout import load
from sim.local.supervisor.control import Control
from tests.tools.__main__ import tools

ROOT: Final = Path(__file__).parents[2]
PAGES: Final = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
SHELL: Final = ("shell", "sh", "bash")
OUTPUT: Final = ("", "text", "json")
SECONDS: Final = 900
"""After this time, a command is taken to hang."""

_FENCE: Final = re.compile(r"^```(\w*)\n(.*?)^```$", re.M | re.S)
_SAVED: Final = re.compile(r"[Ss]ave [^`]*`([\w.-]+)`[^`]*:\s+```\w*\n(.*?)^```$", re.M | re.S)
_EDITED: Final = re.compile(r"\b(?:Add|Change)\s[^`]*`(\w+\.py)`:\s+\Z")
_PORT: Final = re.compile(r"(?<=http://127\.0\.0\.1:)\d+")
_USES_CLUSTER: Final = re.compile(r"ridethrough (cluster|model (?!evaluate))|clusters/default|http://127\.0\.0\.1:")
_ENDLESS: Final = re.compile(r"ridethrough cluster dashboard\b")


@dataclass(frozen=True, slots=True)
class Edit:
    """Code that a page tells its reader to add to the end of a file, or a diff whose parts are separated by lines with `@@`."""

    file: str
    text: str
    is_diff: bool

    def apply(self, folder: Path) -> None:
        path = folder / self.file
        source = path.read_text(encoding="utf-8") if path.exists() else ""
        path.write_text(self._patched(source) if self.is_diff else f"{source}\n{self.text}", encoding="utf-8")

    def _patched(self, source: str) -> str:
        for part in self.text.split("@@\n"):
            lines = part.splitlines(keepends=True)
            old = "".join(line[1:] for line in lines if not line.startswith("+"))
            new = "".join(line[1:] for line in lines if not line.startswith("-"))
            assert source.count(old) == 1, f"{self.file} must have this exactly once:\n{old}"
            source = source.replace(old, new)
        return source


@dataclass(frozen=True, slots=True)
class Step:
    """Commands that a page shows together, and what it says that they print. Or, without commands, an edit of a file."""

    page: str
    line: int
    commands: tuple[str, ...]
    shown: str | None
    edit: Edit | None = None

    def __str__(self) -> str:
        return f"{self.page}:{self.line}"


def steps(page: Path, root: Path = ROOT) -> Iterator[Step]:
    """Yields the commands of a page.

    In a block with prompts, each prompt is a step. A shell block is one step, and a block that directly follows it is its output.
    A complete Python program is a step, too, if its output follows. So is a block after "Add ... `FILE`:" or "Change `FILE`:"."""
    text = page.read_text(encoding="utf-8")
    name = page.relative_to(root).as_posix()
    for block, after in pairwise([*_FENCE.finditer(text), None]):
        assert block is not None
        line = text.count("\n", 0, block.start()) + 2
        kind, body = block.groups()
        follows = after is not None and after[1] in OUTPUT and not text[block.end() : after.start()].strip()
        shown = after[2] if after is not None and follows else None
        if kind in ("python", "diff") and (edited := _EDITED.search(text, 0, block.start())):
            yield Step(name, line, (), None, Edit(edited[1], body, is_diff=kind == "diff"))
        elif kind in SHELL:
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
        case "python", ["-m", "tests.tools", *rest]:
            _parse_click(tools, "tests.tools", rest)
        case "python", ["-m", module, *rest] if module != "pytest":  # that is for the reader's own tests
            _parse_module(module, rest)
        case "ridethrough", [tool, *rest] if tool in TOOLS:
            assert rest, f"ridethrough {tool} alone does nothing"
            if rest[-1] != "--help":
                _parse_click(importlib.import_module(TOOLS[tool].module).main, tool, rest)
        case "ridethrough", [first, *_]:
            assert first in ("--version", "--help", *ridethrough.commands), f"ridethrough has no tool {first}"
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
            # Not `run_module`: pytest loads the modules of packages that bring a plugin, and its loader cannot run one.
            path = ROOT / module.replace(".", "/")
            runpy.run_path(str(path / "__main__.py" if path.is_dir() else path.with_suffix(".py")), run_name="__main__")
        except _Accepted:
            return
    raise AssertionError(f"python -m {module} does not parse its arguments with argparse")


# Running


class Sandbox:
    """A folder that looks like a checkout, and a shell in it with the virtual environment activated. Variables and background
    jobs last from one command to the next. Clusters, runs and other files that the commands make stay in the folder."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.folder = home / "checkout"
        self.folder.mkdir()
        packages = ("consensus", "node", "ridethrough", "sim")
        for name in (*packages, "Makefile", "constraints.txt", "pyproject.toml", "scripts", "tests"):
            (self.folder / name).symlink_to(ROOT / name)
        shutil.copytree(ROOT / "docs", self.folder / "docs")  # `--own` takes no folder outside the current one
        (self.folder / ".venv").symlink_to(sys.prefix)
        environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "MAKE", "RIDETHROUGH_"))},
            "PATH": f"{self.folder / '.venv' / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "COLUMNS": "160",
            # A native build takes minutes, and tests/sim/native has its tests.
            "CC": "no-compiler",
        }
        self._shell = subprocess.Popen(
            ["bash"], cwd=self.folder, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
            start_new_session=True,
        )  # fmt: skip
        self._output = home / "output"
        self.times: list[tuple[str, float]] = []
        """(command, seconds) of all that have run."""

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        """Run a command line. Its errors are part of its output, as in a terminal. The exit code is that of the last part that
        has failed, also inside a loop. A dashboard gets Ctrl-C once it has served its page."""
        assert self._shell.stdin is not None
        assert self._shell.stdout is not None
        self._output.write_bytes(b"")
        # The trap for SIGINT keeps the shell alive. Its commands still get the signal.
        traps = "code=0; trap 'code=$?' ERR; trap : INT"
        self._shell.stdin.write(f"{traps}; eval {shlex.quote(command)} </dev/null >>'{self._output}' 2>&1; echo $code\n")
        self._shell.stdin.flush()
        endless = bool(_ENDLESS.match(command))
        began = time.monotonic()
        while not select.select([self._shell.stdout], [], [], 0.1)[0]:
            assert time.monotonic() < began + SECONDS, f"{command} does not end:\n{self._printed()}"
            if endless and (address := re.search(r"http://127\.0\.0\.1:(\d+)\s", self._printed())):
                with contextlib.closing(http.client.HTTPConnection("127.0.0.1", int(address[1]), timeout=60)) as connection:
                    connection.request("GET", "/")
                    assert b"<html" in connection.getresponse().read()
                os.killpg(self._shell.pid, signal.SIGINT)
                endless = False
        self.times.append((command, time.monotonic() - began))
        return subprocess.CompletedProcess(command, int(self._shell.stdout.readline()), self._printed())

    def _printed(self) -> str:
        return self._output.read_text(encoding="utf-8", errors="replace")

    def must_run(self, command: str) -> None:
        done = self.run(command)
        assert done.returncode == 0, f"{command}\n{done.stdout}"

    def prepare(self, page: Path, commands: Sequence[str]) -> None:
        """Save the files of a page. If its commands use a cluster and start none, start one."""
        for name, text in saved_files(page).items():
            (self.folder / name).write_text(text, encoding="utf-8")
        if not any("ridethrough cluster up" in command for command in commands) and any(map(_USES_CLUSTER.search, commands)):
            self.must_run("ridethrough cluster up --nodes 5 --domains 3")

    def with_ports(self, command: str, page: Path) -> str:
        """Returns the command with the ports of the cluster that was started last. The first port on a page is that of the first
        node, and the next ones follow it. Any other port also stands for the first node."""
        if not _PORT.search(command):
            return command
        first = int(_PORT.findall(page.read_text(encoding="utf-8"))[0])
        ports = [str(node.http_port) for node in load(self._clusters()[-1]).nodes]
        return _PORT.sub(lambda port: dict(enumerate(ports, first)).get(int(port[0]), ports[0]), command)

    def _clusters(self) -> list[Path]:
        """Returns the folders of the clusters that run, in the order of their starts."""
        states = [Path(folder) / "supervisor.json" for folder, _, files in os.walk(self.home) if "supervisor.json" in files]
        return [state.parent for state in sorted(states, key=os.path.getmtime) if Control(state.parent).running]

    def close(self) -> None:
        """End the shell, its commands and all clusters, and unmount what was mounted."""
        with self._shell, contextlib.suppress(ProcessLookupError):
            os.killpg(self._shell.pid, signal.SIGKILL)
        for cluster in self._clusters():
            Control(cluster).down()
        for folder, _, _ in os.walk(self.home):
            if os.path.ismount(folder):
                subprocess.run(["umount", "--lazy", folder], check=True)


# Comparing

_VARIES: Final = re.compile(
    r"\b(?=[a-f]*\d)(?=\d*[a-f])[0-9a-f]{8,}\b"  # a hash
    r"|(?:-?\d[\d,.]*)+(?: ± \d[\d,.]*)?"  # a benchmark with one repetition has no intervals
    r"|(?<=│ )(?:leader|follower|fresh|stale)\b"  # in a table of nodes
    r"|(?<= s  cut )[A-Z]\b|(?<= s  restored )[A-Z]\b"  # the domain that a drill cuts depends on who leads
    r"|(?<=hedged: )\w+"
    r"|(?<=\d )times?\b"  # a shortened drill may have only one cut
)
"""Text that may differ from one run to the next."""
_PROGRESS: Final = re.compile(r"^(importing|exporting): .*\n", re.M)
"""Lines that are printed only if a command takes long enough."""
_LINES: Final = re.compile(r"[┏┳┓┡╇┩└┴┘━─\s]+")
"""Spaces, and the lines of tables."""


def is_shown(shown: str, printed: str) -> bool:
    """Returns whether a page shows a part of what was printed. `...` stands for anything. Numbers, hashes and the state of a node
    may differ, and so may spaces and the lines of tables."""
    rest = _form(_PROGRESS.sub("", printed))
    # One regular expression for all parts would backtrack for minutes if a long output does not match.
    for part in map(_form, re.split(r"[0-9a-f]*\.\.\.", shown)):  # also the beginning of a hash
        if part not in rest:
            return False
        rest = rest[rest.index(part) + len(part) :]
    return True


def _form(text: str) -> str:
    return _LINES.sub("", _VARIES.sub("#", text.replace("┃", "│")))
