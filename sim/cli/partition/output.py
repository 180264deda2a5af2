"""Output shared by the commands of `ridethrough partition`. With --json, standard output carries only one JSON object."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NoReturn

import click

from sim import command_line
from sim.explore.summary import EXIT_BAD_INPUT


def fail(text: str, as_json: bool, code: int = EXIT_BAD_INPUT) -> NoReturn:
    """Print an error on standard error, with `as_json` also as a JSON object on standard output, and exit with `code`."""
    command_line.fail("partition", code, text, as_json)


def say(lines: Iterable[str], as_json: bool) -> None:
    """Print lines for people. With --json they go to standard error."""
    for line in lines:
        click.echo(line, err=as_json)
