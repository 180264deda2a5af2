"""Functions with which all commands of `ridethrough bench` print tables and errors."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NoReturn

from node.admin.console import Console
from node.formats import NewerFormat, check_version
from node.io.documents import read_json
from node.io.terminal import echo
from sim.bench import page
from sim.cli import command_line, tables

console: Final = Console()
WIDE: Final = 200
"""Width of tables in characters if the output is not a terminal."""


def fail(code: int, text: str, as_json: bool) -> NoReturn:
    """Print an error on standard error, with `as_json` also as a JSON object on standard output, and exit with `code`."""
    command_line.fail("bench", code, text, as_json)


def check_output(path: Path, as_json: bool) -> None:
    """Check, before a long measurement, that a file can be written after it. Exits with 2 if not."""
    folder = path.absolute().parent
    if not folder.is_dir():
        fail(2, f"the folder of {path} does not exist", as_json)
    if path.is_dir() or not os.access(path if path.exists() else folder, os.W_OK):
        fail(2, f"{path} cannot be written", as_json)


def check_page(path: Path, section: str, as_json: bool) -> None:
    """Check, before a long measurement, that a Markdown page can take this section after it. Exits with 2 if not."""
    check_output(path, as_json)
    try:
        page.with_section(path, section, "")
    except (OSError, ValueError) as error:
        fail(2, f"{path} cannot take the results: {error}", as_json)


def read_result(path: Path, as_json: bool, version: int = 1) -> dict[str, Any]:
    """Returns the JSON object that a benchmark has written. Exits with 2 if there is none, or its format is after `version`."""
    try:
        result = read_json(path, pipe=True)
        if not isinstance(result, dict):
            raise ValueError("it is no JSON object")
        check_version(str(path), result.get("format", 1), version)
    except NewerFormat as error:
        fail(2, str(error), as_json)
    except ValueError as error:
        fail(2, f"{path} is not a result of this benchmark: {error}", as_json)
    return result


def show_environment(environment: Mapping[str, object]) -> None:
    """Print the environment of the measurements (machine, versions) in one line."""
    message = ", ".join(f"{name} {value}" for name, value in environment.items())
    console.print(message, style="dim", soft_wrap=True)


def show_machines(machines: Mapping[str, Mapping[str, object]]) -> None:
    """Print one line for each machine. `machines`: its name -> its environment."""
    for name, environment in machines.items():
        show_environment({"machine": name, **environment})


def say(message: str) -> None:
    """Print a progress message on standard error."""
    echo(message, err=True)


def show_table(columns: Sequence[str], rows: Sequence[Sequence[str]], spare: tuple[str, ...] = ()) -> None:
    """Print a table. The `spare` columns are omitted if the terminal is too narrow."""
    grid = tables.Grid("", columns, rows, right=frozenset(columns), spare=spare, framed=False)
    tables.show(grid, console if console.is_terminal else Console(width=WIDE))
