"""`ridethrough model`."""

import click

from sim import invocation
from sim.cli.cluster import errors
from sim.cli.groups import TaskGroup
from sim.cli.model_commands import SECTIONS


@click.group("model", cls=TaskGroup, sections=SECTIONS)
def main() -> None:
    """Train, query and manage the ranking model of a running cluster. The model learns which items users take, and recommends
    further items to them.

    With --folder, name the folder of a local or a deployed cluster, or a copy of a deployed cluster's clients/NAME.

    The exit code is 0 on success, 1 if an operation failed, 2 for bad input, and 3 if the cluster is not running or does not
    answer."""


def start() -> None:
    """Run the command line."""
    errors.run(main, invocation.name("model"))
