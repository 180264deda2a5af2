"""What all command lines share: the option `-h`, types of options, exit codes, and errors as JSON."""

from __future__ import annotations

import importlib
import io
import json
import math
import os
import stat
import sys
from collections.abc import Mapping, Sequence
from typing import Any, Final, NoReturn

import click

from node.io.terminal import echo
from sim import invocation

INTERRUPTED: Final = 130
"""Exit code after Ctrl-C, as in a shell: 128 + SIGINT."""
HELP: Final[dict[str, Any]] = {"help_option_names": ["-h", "--help"], "max_content_width": 110}
"""Settings for the `main` group of a click command. Its subcommands inherit them."""


class Names(click.ParamType[tuple[str, ...]]):
    """One or more names, separated by commas."""

    name = "names"

    def __init__(self, choices: Sequence[str]) -> None:
        self.choices = choices

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> tuple[str, ...]:
        """Returns the names, each once."""
        if isinstance(value, tuple):
            return value
        names = tuple(dict.fromkeys(name for name in value.split(",") if name))
        for name in names:
            if name not in self.choices:
                self.fail(f"{name!r} is not one of {', '.join(self.choices)}", param, ctx)
        return names


class LazyGroup(click.Group):
    """A group whose commands are in several modules. A module is imported when one of its commands is used."""

    def __init__(self, *args: Any, modules: Mapping[str, str], **more: Any) -> None:
        """`modules`: module -> names of its commands, separated by spaces."""
        super().__init__(*args, **more)
        self._modules = {name: module for module, names in modules.items() for name in names.split()}
        # For a misspelt command, click suggests one of these names.
        self.commands = dict.fromkeys(self._modules)  # type: ignore[assignment]

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self._modules)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self._modules:
            return None
        found = vars(importlib.import_module(self._modules[cmd_name])).values()
        return next(one for one in found if isinstance(one, click.Command) and one.name == cmd_name)


class _Pipe(io.FileIO):
    """A pipe that drops what is written to it after its reader has gone."""

    def write(self, data: Any, /) -> int:
        try:
            return super().write(data)
        except (BrokenPipeError, ConnectionResetError):
            return len(data)


def outlive_closed_pipes() -> None:
    """Let the command go on to its verdict if the reader of its output leaves, as `head` does. Otherwise click and rich would
    exit with 1, which means that a check has failed."""
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is None or stream is not getattr(sys, f"__{name}__"):
            continue
        mode = os.fstat(stream.fileno()).st_mode
        if stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode):
            stream.flush()
            pipe = io.BufferedWriter(_Pipe(stream.fileno(), "w", closefd=False))
            by_line = stream.line_buffering or stream.write_through
            setattr(sys, name, io.TextIOWrapper(pipe, stream.encoding, stream.errors, line_buffering=by_line))


def start(main: click.Command, program: str) -> NoReturn:
    """Run a script's `main` and exit with the code that it returns. With the option `--json`, a wrong option is also reported as
    a JSON object on standard output."""
    outlive_closed_pipes()
    try:
        code = main.main(prog_name=program, standalone_mode=False, **HELP)
    except click.ClickException as error:
        if "--json" in sys.argv[1:]:
            echo(json.dumps({"error": " ".join(error.format_message().split())}))
        show_error(error)
        sys.exit(error.exit_code)
    except BaseException as error:
        if not interrupted(error):
            raise
        echo(f"{program}: interrupted", err=True)
        sys.exit(INTERRUPTED)
    sys.exit(code if isinstance(code, int) else 0)


def show_error(error: click.ClickException) -> None:
    """Print an error of click, which may quote the arguments."""
    text = io.StringIO()
    error.show(text)
    echo(text.getvalue().removesuffix("\n"), err=True)


def fail(program: str, code: int, text: str, as_json: bool) -> NoReturn:
    """Print an error on standard error, with `as_json` also as a JSON object on standard output, and exit with `code`."""
    text = invocation.runnable(text)
    if as_json:
        echo(json.dumps({"error": text, "exit_code": code}))
    echo(f"{program}: {text}", err=True)
    sys.exit(code)


def interrupted(error: BaseException) -> bool:
    """Whether an exception was caused by Ctrl-C. From trio's tasks it arrives in an exception group, possibly with other
    exceptions."""
    if isinstance(error, BaseExceptionGroup):
        return error.subgroup(KeyboardInterrupt) is not None
    return isinstance(error, (KeyboardInterrupt, click.Abort))


class Finite(click.FloatRange):
    """A `click.FloatRange` that rejects `nan` and `inf`, which `float` accepts and range checks may let pass."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        number = super().convert(value, param, ctx)
        if not math.isfinite(number):
            self.fail(f"{value!r} is not a finite number", param, ctx)
        return number
