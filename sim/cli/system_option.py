"""The option `--system`, which the crash test and the drill share."""

import click

from sim.systems import lookup

system_option = click.option(
    "--system",
    metavar="NAME|MODULE:CLASS",
    help=f"The program to test as a black box: {', '.join(lookup.SHIPPED)}, or your own subclass of ridethrough.System.",
)
"""Gives the command the name as it was typed, or None."""
