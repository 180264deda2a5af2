"""Where the commands of `ridethrough drill` print progress and errors."""

from functools import partial

from node.admin.console import Console
from sim.cli import command_line

console = Console(stderr=True)
fail = partial(command_line.fail, "drill")
