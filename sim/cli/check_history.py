"""Check whether a history of a register or of a key-value store is linearizable.

FILE is a log of Jepsen, a history in EDN (Jepsen, Knossos, Porcupine) or JSON lines, or this project's history.jsonl. `-`
reads standard input.

Exit codes: 0 linearizable, 1 not linearizable, 2 unreadable input or no client operation in it, 3 undecided within the limits of
time and memory, 4 an error in the checker itself.
"""

from __future__ import annotations

import json
import math
import os
import sys
import traceback
from pathlib import Path
from typing import Any

import click
from rich.text import Text

from node.admin.console import Console
from node.io.terminal import echo
from sim import invocation
from sim.check.formats import FORMATS, MODELS, FormatError, Loaded, load
from sim.check.general import CellVerdict, Op, Outcome, Verdict, check_history, describe
from sim.check.general.operations import printable, show
from sim.cli.command_line import HELP, Finite, show_error
from sim.report.linearizability import page, timeline, words

CODES = {Outcome.LINEARIZABLE: 0, Outcome.NOT: 1, Outcome.UNDECIDED: 3}
UNREADABLE = 2
CHECKER_FAILED = 4
INTERRUPTED = 130


def read_input(name: str) -> bytes:
    """Returns the contents of a file or of standard input. Raises FormatError."""
    if name == "-":
        return sys.stdin.buffer.read()
    try:
        return Path(name).read_bytes()
    except OSError as error:
        raise FormatError(f"{name}: {error.strerror or error}") from None


def operation_json(ops: list[Op], number: int) -> dict[str, Any]:
    """Returns an operation as JSON data. `number`: its index in `ops`."""
    op = ops[number]
    row = {
        "number": number,
        "line": op.line,
        "process": op.process,
        "f": op.name or op.kind,
        "key": op.key,
        "value": op.value,
        "invoke": op.invoke,
        "return": op.returned,
        "text": describe(op),
    }
    if op.kind == "cas":
        row["expected"] = op.expected
    return {name: _plain(value) for name, value in row.items()}


def _plain(value: Any) -> Any:
    if isinstance(value, float) and not math.isfinite(value):
        return str(value)  # JSON has no infinity or NaN
    if isinstance(value, (str, int, float)) or value is None:
        return value
    return value.decode("utf-8", "backslashreplace") if isinstance(value, bytes) else show(value)


def cell_json(ops: list[Op], cell: CellVerdict) -> dict[str, Any]:
    """Returns the verdict for one cell (the register, or one key of the store) as JSON data."""
    row: dict[str, Any] = {
        "key": _plain(cell.key),
        "verdict": cell.outcome.value,
        "method": cell.method,
        "operations": cell.operations,
        "configurations": cell.configurations,
        "seconds": round(cell.seconds, 6),
    }
    if cell.reason:
        row["reason"] = cell.reason
    if cell.failed is not None:
        row["failed"] = operation_json(ops, cell.failed)
        row["possible_values"] = [_plain(value) for value in cell.values]
        row["longest_partial_linearizations"] = cell.partials
    if cell.linearization is not None:
        row["linearization"] = cell.linearization
    return row


def verdict_json(loaded: Loaded, verdict: Verdict) -> dict[str, Any]:
    """Returns the complete verdict as JSON data. Operations are numbered from 0, in the order in which they were invoked."""
    failure = verdict.failure
    return {
        "verdict": verdict.outcome.value,
        "linearizable": {Outcome.LINEARIZABLE: True, Outcome.NOT: False}.get(verdict.outcome),
        "file": loaded.source,
        "format": loaded.format,
        "model": loaded.model,
        "operations": verdict.operations,
        "failed_operations": loaded.failed,
        "unanswered_operations": loaded.unanswered,
        "empty_appends": loaded.empty_appends,
        "passed_over_events": loaded.passed_over,
        "passed_over_lines": loaded.other_lines,
        "seconds": round(verdict.seconds, 6),
        "failed": operation_json(loaded.ops, failure.failed) if failure and failure.failed is not None else None,
        "cells": [cell_json(loaded.ops, cell) for cell in verdict.cells],
    }


def passed_over(loaded: Loaded) -> str:
    """Returns as text how many events and lines of the file were ignored. Empty if there were none."""
    counted = (
        (loaded.passed_over, "nemesis event", "nemesis events"),
        (loaded.other_lines, "log line without an event", "log lines without an event"),
        (loaded.empty_appends, "empty append", "empty appends"),
    )
    return ", ".join(f"{count:,} {one if count == 1 else many}" for count, one, many in counted if count)


def check(loaded: Loaded, budget: float) -> Verdict:
    """Check the history for at most `budget` seconds. Raises FormatError if it contains no operations, or values that the checker
    rejects."""
    if not (loaded.ops or loaded.failed or loaded.empty_appends):
        left_out = passed_over(loaded)
        raise FormatError(
            f"{loaded.source}: nothing to check: it has no client operation{f' (ignored: {left_out})' if left_out else ''}; "
            f"is this the right file, and is its format {loaded.format}?"
        )
    try:
        return check_history(loaded.ops, budget)
    except ValueError as error:
        raise FormatError(f"{loaded.source}: {error}") from None


def print_verdict(loaded: Loaded, verdict: Verdict) -> None:
    console = Console()
    colour = {Outcome.LINEARIZABLE: "green", Outcome.NOT: "red", Outcome.UNDECIDED: "yellow"}[verdict.outcome]
    heading = f"{printable(loaded.source)}: {verdict.outcome.value}"
    console.print(Text(heading, style=f"bold {colour}"), soft_wrap=True)
    counted = len(verdict.cells)
    console.print(
        f"{verdict.operations:,} operations on {counted:,} cell{'s' if counted != 1 else ''} ({loaded.unanswered:,} without an "
        f"answer; {loaded.failed:,} more failed and were ignored), model {loaded.model}, format {loaded.format}; "
        f"{verdict.seconds:.3f} s",
        soft_wrap=True,
    )
    if left_out := passed_over(loaded):
        console.print(f"ignored: {left_out}", soft_wrap=True)
    if not loaded.answered:
        console.print("Nothing was checked: no operation completed with :ok.", style="yellow")
    if verdict.failure is not None:
        cells = [verdict.failure]
    else:
        cells = [cell for cell in verdict.cells if cell.outcome is verdict.outcome][:1]
    for cell in cells:
        name = "the register" if cell.key is None else f"key {show(cell.key)}"
        for line in words(loaded.ops, cell):
            console.print(Text(f"{name}: {line}" if verdict.outcome is not Outcome.LINEARIZABLE else line), soft_wrap=True)
            name = " " * len(name)
        lines = timeline(loaded.ops, cell, max(console.width, 80)) if cell.outcome is not Outcome.UNDECIDED else []
        if lines:
            about = "up to the point of failure" if cell.failed is not None else "the first operations"
            console.print(
                f"\n{about}; ● operation takes effect, ▸ never returned; numbers: position in the linearization", style="dim"
            )
        for text, illegal in lines:
            console.print(Text(text, style="bold red" if illegal else ""), soft_wrap=True)


@click.command(help=__doc__)
@click.argument("file")
@click.option("--model", type=click.Choice(list(MODELS)), required=True, help="the data type that the clients used")
@click.option("--format", "form", type=click.Choice(FORMATS), help="format of FILE (default: detected)")
@click.option(
    "--budget",
    default=60.0,
    type=Finite(0, min_open=True),
    show_default=True,
    help="time limit in seconds, after which the result is undecided",
)
@click.option("--json", "as_json", is_flag=True, help="print one JSON object on standard output")
@click.option("--picture", type=click.Path(path_type=Path, dir_okay=False), help="also draw the history, to this HTML file")
def main(file: str, model: str, form: str | None, budget: float, as_json: bool, picture: Path | None) -> None:
    name = "<stdin>" if file == "-" else file
    try:
        loaded = load(read_input(file), model, name, form)
        verdict = check(loaded, budget)
        if picture is not None:
            try:
                title = f"{printable(name)}: {verdict.outcome.value}"
                picture.write_text(page(loaded.ops, verdict, title), encoding="utf-8")
            except OSError as error:
                raise FormatError(f"cannot write the picture {picture}: {error.strerror or error}") from None
    except FormatError as error:
        if as_json:
            echo(json.dumps({"error": str(error)}))
        echo(f"check_history: {printable(str(error))}", err=True)
        sys.exit(UNREADABLE)
    if as_json:
        echo(json.dumps(verdict_json(loaded, verdict), allow_nan=False))
    else:
        print_verdict(loaded, verdict)
        if picture is not None:
            echo(f"picture: {printable(str(picture))}")
    sys.exit(CODES[verdict.outcome])


def start() -> None:
    """Run `main` with exit codes that cannot be mistaken for a verdict. Without this, an interrupt and an exception would
    give exit code 1, which means "not linearizable"."""
    try:
        main(prog_name=invocation.name("check-history"), standalone_mode=False, **HELP)
    except click.ClickException as error:
        if "--json" in sys.argv[1:]:
            echo(json.dumps({"error": error.format_message()}))
        show_error(error)
        sys.exit(UNREADABLE)
    except (click.Abort, KeyboardInterrupt):
        echo("check_history: interrupted", err=True)
        sys.exit(INTERRUPTED)
    except BrokenPipeError:
        # The reader of our output has closed the pipe. Redirect stdout, so that the interpreter reports no error when it flushes.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.exit(CHECKER_FAILED)
    except Exception:
        traceback.print_exc()
        echo("check_history: this is an error in the checker, not a result", err=True)
        sys.exit(CHECKER_FAILED)
