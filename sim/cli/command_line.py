"""What all command lines share: the option `-h`, types of options, exit codes, and errors as JSON."""

import errno
import io
import itertools
import json
import math
import os
import re
import signal
import stat
import sys
from collections.abc import Sequence
from typing import Any, Final, NoReturn

import click

from node.io.terminal import echo
from sim import invocation

INTERRUPTED: Final = 130
"""Exit code after Ctrl-C, as in a shell: 128 + SIGINT."""
HELP: Final[dict[str, Any]] = {"help_option_names": ["-h", "--help"], "max_content_width": 110}
"""Settings for the `main` group of a click command. Its subcommands inherit them."""
_OVERLONG_NUMBER: Final = re.compile(r"\d{300}")
"""A float overflows at 309 digits, or earlier if it is converted to microseconds. `int` refuses a text of over 4,300 digits."""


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


class _Pipe(io.FileIO):
    """A pipe that drops what is written to it after its reader has gone."""

    def write(self, data: Any, /) -> int:
        try:
            return super().write(data)
        except OSError as error:
            if error.errno not in (errno.EPIPE, errno.ECONNRESET, errno.EINVAL):  # the last is how Windows says it
                raise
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
    """Like `run`, for a command that goes on if the reader of its output leaves."""
    outlive_closed_pipes()
    run(main, program)


def run(main: click.Command, program: str) -> NoReturn:
    """Run a tool's `main` and exit with the code that it returns. With the option `--json`, a wrong option or Ctrl-C is also
    reported as a JSON object on standard output."""
    try:
        code = invoke(main, program)
    except click.ClickException as error:
        if json_requested():
            print_json_error(" ".join(error.format_message().split()), error.exit_code)
        show_error(error)
        sys.exit(error.exit_code)
    except BaseException as error:
        if not interrupted(error):
            raise
        exit_with_error(program, INTERRUPTED, "interrupted", json_requested())
    sys.exit(code if isinstance(code, int) else 0)


class _TooLarge(click.ClickException):
    exit_code = 2


def invoke(main: click.Command, program: str) -> object:
    """Return what a tool's `main` returns. Raises ClickException for a wrong option, and also for a size that passes the bounds
    of its option but is too much for this machine or for Python."""
    try:
        return main.main(prog_name=program, standalone_mode=False, **HELP)
    except Exception as error:
        reason = _exceeded_limit(error)
        if reason is None:
            raise
    # Outside the handler, the traceback no longer holds the data that has filled the memory.
    raise _TooLarge(reason)


def _exceeded_limit(error: Exception) -> str | None:
    """Return which limit has caused an error and what to do about it, or None if the error has another cause."""
    if isinstance(error, ExceptionGroup):
        return next(filter(None, map(_exceeded_limit, error.exceptions)), None)
    if isinstance(error, MemoryError):
        return "the command ran out of memory; choose a smaller size, rate or duration, or give it more memory"
    if isinstance(error, OSError) and error.errno == errno.EMFILE:
        return "the command has too many open files; choose fewer jobs or nodes, or raise the limit with `ulimit -n`"
    if isinstance(error, ValueError | OverflowError):
        # Such arguments are not refused beforehand, because the digits may be a valid seed or a part of a text.
        for word in filter(_OVERLONG_NUMBER.search, sys.argv[1:]):
            return f"the argument that begins with {word[:40]!r} has a number with too many digits; give a smaller number"
    return None


def json_requested() -> bool:
    """Whether the command line has the option `--json`. For errors that come before, or from outside of, the command."""
    return "--json" in itertools.takewhile(lambda word: word != "--", sys.argv[1:])


def show_error(error: click.ClickException) -> None:
    """Print an error of click, which may quote the arguments."""
    text = io.StringIO()
    error.show(text)
    echo(text.getvalue().removesuffix("\n"), err=True)


def print_json_error(text: str, exit_code: int, **more: object) -> None:
    """Print the object with which every command reports an error under `--json`. `more`: further keys."""
    echo(json.dumps({"error": text, "exit_code": exit_code, **more}))


def exit_with_error(prefix: str, exit_code: int, text: str, as_json: bool) -> NoReturn:
    """Print an error on standard error, with `as_json` also as a JSON object on standard output, and exit."""
    if as_json:
        print_json_error(text, exit_code)
    echo(f"{prefix}: {text}", err=True)
    sys.exit(exit_code)


def fail(program: str, code: int, text: str, as_json: bool) -> NoReturn:
    """Like `exit_with_error`. Commands in backquotes are completed so that they can be run as they are."""
    exit_with_error(program, code, invocation.runnable(text), as_json)


def interrupt_on_sigterm() -> None:
    """Treat SIGTERM like Ctrl-C: worker processes end, and the results so far are printed."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)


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

    def _describe_range(self) -> str:
        """Without bounds, click's help would show `x<=None`."""
        return "" if self.min is None and self.max is None else super()._describe_range()


class TimeLimit(Finite):
    """The most seconds to wait for something. A huge number means "as long as it takes", and counts as `LONGEST_S`."""

    LONGEST_S: Final = 2_000_000.0
    """23 days. The timeouts of sockets and processes overflow a little above this."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return min(super().convert(value, param, ctx), self.LONGEST_S)
