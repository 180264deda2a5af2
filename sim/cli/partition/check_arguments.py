"""Checks a command line of `ridethrough partition` without running the command. Exits with 0 if the command line is valid."""

import inspect
import sys
from collections.abc import Sequence

import click

from sim.cli.partition import command, options
from sim.explore.request import check


def check_arguments(words: Sequence[str]) -> None:
    """Check a command line: the name of a command that runs seeds, and its arguments. Raises the exceptions that the command
    itself would raise for them."""
    chosen = command.main.get_command(click.Context(command.main), words[0])
    assert chosen is not None
    context = chosen.make_context(words[0], list(words[1:]))
    names = inspect.signature(options.request).parameters
    check(options.request(**{name: context.params[name] for name in names}))


if __name__ == "__main__":
    check_arguments(sys.argv[1:])
