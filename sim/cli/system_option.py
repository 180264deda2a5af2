"""The option `--system`, which the crash test and the drill share."""

from __future__ import annotations

import click

from sim.systems import lookup
from sim.systems.system import System, SystemUnavailable

system_option = click.option(
    "--system",
    metavar="NAME|MODULE:CLASS",
    help=f"The program to test as a black box: {', '.join(lookup.SHIPPED)}, or your own subclass of ridethrough.System.",
)
"""Gives the command the name as it was typed, or None."""


def chosen_system(spec: str) -> System:
    """Return the system that `--system` names. Raises click.UsageError if it is unknown or not installed."""
    try:
        return lookup.find(spec)
    except SystemUnavailable as error:
        raise click.UsageError(str(error)) from None
