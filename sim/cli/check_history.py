"""Check whether a history of a register or of a key-value store is linearizable.

\b
Exit codes:
  0  The history is linearizable.
  1  It is not linearizable.
  2  The input is unreadable or ambiguous, or has no client operation.
  3  The checker ran out of time or memory before it could decide.
  4  The checker itself failed.
"""

import contextlib
import json
import math
import sys
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
from rich.text import Text

from node.admin.console import Console
from node.admin.tables.source import listed
from node.io import private_files
from node.io.terminal import echo
from node.wording import counted, plural
from sim import invocation
from sim.check.formats import FORMATS, MODELS, ORDERS, FormatError, LoadedHistory, load
from sim.check.formats.edn import EdnError, Symbol, read_all
from sim.check.formats.files import read_file
from sim.check.formats.times import outcome_by_time
from sim.check.general import READ, CellVerdict, Op, Outcome, Verdict, check_history, describe
from sim.check.general.operations import printable, show
from sim.cli import command_line
from sim.cli.command_line import Finite, exit_with_error
from sim.report.linearizability import describe_cell, page, timeline

TOOL = "check-history"
CODES = {Outcome.LINEARIZABLE: 0, Outcome.NOT: 1, Outcome.UNDECIDED: 3}
UNREADABLE = 2
CHECKER_FAILED = 4
NOTHING_CHECKED = "Nothing was checked: no operation completed with :ok."


def read(file: str, model: str, form: str | None, order: str | None) -> LoadedHistory:
    """Raises FormatError."""
    try:
        data, name = read_file(Path(file))
        return load(data, model, name, form, order=order)
    except MemoryError:
        pass  # the message is built when the traceback has let go of the data
    raise FormatError(f"{file}: there is not enough memory to read it; check the history of each key by itself")


def initial_value(written: str | None, loaded: LoadedHistory) -> Any:
    """Convert the text of --initial to a value as the history has them. Raises FormatError."""
    if written is None:
        return None
    if loaded.model == "mutex":
        raise FormatError("--initial is for the models cas-register and kv; a mutex is free at first")
    if any(type(op.key) is bytes for op in loaded.ops):
        return written.encode("utf-8", "surrogateescape")  # this project's own history has only bytes
    try:
        (value,) = [value for _, value in read_all(written)] if written else [""]
        hash(value)
    except EdnError, ValueError, TypeError:
        raise FormatError(
            f"""--initial {written!r:.60}: expected one value, such as 0, nil, '"some text"' or '[1 2]'"""
        ) from None
    if type(value) is Symbol and not any(type(op.value) is Symbol for op in loaded.ops):
        value = None if written.strip() == "null" else str(value)
    return None if loaded.model == "kv" and value == "" else value


@contextlib.contextmanager
def working(text: str) -> Iterator[None]:
    """Show on a terminal what takes time."""
    console = Console(stderr=True)
    with console.status(Text(printable(text))) if sys.stderr.isatty() else contextlib.nullcontext():
        yield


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


def verdict_json(loaded: LoadedHistory, verdict: Verdict, notes: list[str]) -> dict[str, Any]:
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
        "passed_over_fields": loaded.other_fields,
        "notes": notes if loaded.answered else [*notes, NOTHING_CHECKED],
        "seconds": round(verdict.seconds, 6),
        "failed": operation_json(loaded.ops, failure.failed) if failure is not None and failure.failed is not None else None,
        "cells": [cell_json(loaded.ops, cell) for cell in verdict.cells],
    }


def passed_over(loaded: LoadedHistory) -> str:
    """Returns as text how many events and lines of the file were ignored. Empty if there were none."""
    counted = (
        (loaded.passed_over, "nemesis event", "nemesis events"),
        (loaded.other_lines, "log line without an event", "log lines without an event"),
        (loaded.empty_appends, "empty append", "empty appends"),
    )
    parts = [f"{count:,} {one if count == 1 else many}" for count, one, many in counted if count]
    if names := loaded.other_fields:
        parts.append(f"the {plural('field', len(names))} {printable(listed(names))}")
    return ", ".join(parts)


def check(loaded: LoadedHistory, budget: float, initial: Any) -> tuple[Verdict, list[str]]:
    """Check the history for at most `budget` seconds. Returns the verdict and notes on it. Raises FormatError if the history has
    no operations or values that the checker rejects, or if it is linearizable only against its own times."""
    if not (loaded.ops or loaded.failed or loaded.empty_appends):
        left_out = passed_over(loaded)
        raise FormatError(
            f"{loaded.source}: nothing to check: it has no client operation{f' (ignored: {left_out})' if left_out else ''}; "
            f"is this the right file, and is its format {loaded.format}?"
        )
    try:
        verdict = check_history(loaded.ops, budget, initial=initial)
    except ValueError as error:
        raise FormatError(f"{loaded.source}: {error}") from None
    notes = []
    failure = verdict.failure
    if failure is not None and failure.failed is not None and initial is None and None in failure.values:
        op = loaded.ops[failure.failed]
        needed = op.value if op.kind == READ else op.expected
        if loaded.model != "mutex" and not any(other.kind != READ and other.value == needed for other in loaded.ops):
            notes.append(f"nobody wrote {show(needed)}; if that is the value at the beginning, give it with --initial")
    if loaded.by_time is None or loaded.step_back is None or verdict.outcome is Outcome.UNDECIDED:
        return verdict, notes
    other = outcome_by_time(loaded.by_time, verdict, max(budget - verdict.seconds, 0), initial)
    if other is verdict.outcome:
        return verdict, notes
    conflict = (
        f"the times contradict the order of the lines (the time goes back from line {loaded.step_back[0]} to line "
        f"{loaded.step_back[1]}): by its lines the history is {verdict.outcome.value}, by its times it is {other.value}; "
        "say which is the order of events, with --order lines or --order time"
    )
    if verdict.outcome is Outcome.LINEARIZABLE:
        if other is Outcome.NOT:
            raise FormatError(f"{loaded.source}: {conflict}")
        verdict.outcome = Outcome.UNDECIDED
    return verdict, [*notes, conflict]


def print_verdict(loaded: LoadedHistory, verdict: Verdict, notes: list[str]) -> None:
    console = Console()
    colour = {Outcome.LINEARIZABLE: "green", Outcome.NOT: "red", Outcome.UNDECIDED: "yellow"}[verdict.outcome]
    heading = f"{printable(loaded.source)}: {verdict.outcome.value}"
    console.print(Text(heading, style=f"bold {colour}"), soft_wrap=True)
    keys = sum(cell.key is not None for cell in verdict.cells)
    on_keys = f" on {counted(keys, 'key')}" if keys else ""
    console.print(
        f"Checked {verdict.operations:,} operations{on_keys} in {verdict.seconds:.3f} s, {loaded.unanswered:,} of them without "
        f"an answer (model {loaded.model}, format {loaded.format}).",
        soft_wrap=True,
    )
    if loaded.failed:
        console.print(f"{loaded.failed:,} more failed, and were left out.", soft_wrap=True)
    if left_out := passed_over(loaded):
        console.print(Text(f"ignored: {left_out}"), soft_wrap=True)
    for note in notes:
        console.print(Text(note, style="yellow"), soft_wrap=True)
    if not loaded.answered:
        console.print(NOTHING_CHECKED, style="yellow")
    if verdict.failure is not None:
        cells = [verdict.failure]
    else:
        cells = [cell for cell in verdict.cells if cell.outcome is verdict.outcome][:1]
    for cell in cells:
        name = "the register" if cell.key is None else f"key {show(cell.key)}"
        for line in describe_cell(loaded.ops, cell):
            console.print(Text(f"{name}: {line}" if verdict.outcome is not Outcome.LINEARIZABLE else line), soft_wrap=True)
            name = " " * len(name)
        lines = timeline(loaded.ops, cell, max(console.width, 80)) if cell.outcome is not Outcome.UNDECIDED else []
        if lines:
            about = "The operations up to the failure" if cell.failed is not None else "The first operations"
            console.print(
                f"\n{about}, numbered in the order in which they take effect (●). ▸ marks one that never returned.",
                style="dim",
                soft_wrap=True,
            )
        for text, illegal in lines:
            console.print(Text(text, style="bold red" if illegal else ""), soft_wrap=True)


@click.command(TOOL, help=__doc__)
@click.argument(
    "file",
    help="The history. This can be EDN (from Jepsen, Maelstrom, Knossos or Porcupine), JSON lines, Jepsen's history.txt or log, "
    "this project's history.jsonl, or the folder of a test. The file may be compressed, and `-` reads standard input.",
)
@click.option("--model", type=click.Choice(list(MODELS)), required=True, help="The data type that the clients used.")
@click.option("--format", "form", type=click.Choice(FORMATS), help="Format of FILE.  [default: detected]")
@click.option(
    "--initial", metavar="VALUE", help="Value of the register or of every key at the start, in EDN or JSON.  [default: nil]"
)
@click.option(
    "--order",
    type=click.Choice(ORDERS),
    help="Order the events by their lines or by their times.  [default: by lines, if both give the same verdict]",
)
@click.option(
    "--budget",
    default=60.0,
    type=Finite(0, min_open=True),
    show_default=True,
    help="Give up after this many seconds, with the result `undecided`.",
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object on standard output.")
@click.option("--picture", type=click.Path(path_type=Path, dir_okay=False), help="Also draw the history in this HTML file.")
def main(
    file: str,
    model: str,
    form: str | None,
    initial: str | None,
    order: str | None,
    budget: float,
    as_json: bool,
    picture: Path | None,
) -> None:
    try:
        with working(f"reading {file}") if file != "-" else contextlib.nullcontext():
            loaded = read(file, model, form, order)
        with working(f"checking {len(loaded.ops):,} operations, for at most {budget:g} s"):
            verdict, notes = check(loaded, budget, initial_value(initial, loaded))
        if picture is not None:
            try:
                title = f"{printable(loaded.source)}: {verdict.outcome.value}"
                private_files.write_text(picture, page(loaded.ops, verdict, title))
            except OSError as error:
                raise FormatError(f"cannot write the picture {picture}: {error.strerror or error}") from None
    except FormatError as error:
        exit_with_error(TOOL, UNREADABLE, printable(str(error)), as_json)
    if as_json:
        echo(json.dumps(verdict_json(loaded, verdict, notes), allow_nan=False))
    else:
        print_verdict(loaded, verdict, notes)
        if picture is not None:
            echo(f"picture: {printable(str(picture))}")
    sys.exit(CODES[verdict.outcome])


def start() -> None:
    """Run `main` with exit codes that cannot be mistaken for a verdict. Without this, an interrupt and an exception would
    give exit code 1, which means "not linearizable"."""
    try:
        command_line.start(main, invocation.name(TOOL))
    except Exception:
        traceback.print_exc()
        exit_with_error(TOOL, CHECKER_FAILED, "this is an error in the checker, not a result", command_line.json_requested())
