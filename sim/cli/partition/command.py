"""Test protocols in simulated clusters. One number, the seed, determines a whole run with all its faults.

Begin with `ridethrough partition explore`. To partition a running cluster of real nodes, use `ridethrough cluster partition`.

\b
Exit codes:
    0  All checks passed.
    1  A check failed.
    2  The input was invalid.
    3  The cluster made no progress.
    4  The runs prove nothing (void), as when no fault had an effect.
    5  The tested code or the simulator crashed.
  130  The command was interrupted.
  141  Standard output was closed.
"""

import contextlib
import os
import sys
from collections.abc import Iterator
from typing import Any, Final, NoReturn

import click

from node.io.config import plugins
from sim import invocation
from sim.cli import command_line
from sim.cli.groups import Entry, TaskGroup

EXIT_BAD_INPUT: Final = 2
EXIT_CLOSED: Final = 141
"""Two codes of `sim.explore.summary`. Importing that would make --help load the simulator."""

SECTIONS: Final = {
    "Find a bug": (
        Entry("explore", "sim.cli.partition.explore", "Simulate many runs with random faults, and check each."),
        Entry("exhaust", "sim.cli.partition.exhaust", "Visit every state that a small cluster can reach."),
        Entry("conform", "sim.cli.partition.conform", "Test your protocol, machine or disk against its contract."),
        Entry("list", "sim.cli.partition.listing", "List the known faults, oracles, scenarios and so on."),
    ),
    "Understand a failure": (
        Entry("replay", "sim.cli.partition.single_run", "Run one seed or a saved plan, and show it in detail."),
        Entry("shrink", "sim.cli.partition.single_run", "Find a smaller plan that fails in the same way."),
        Entry("debug", "sim.cli.partition.single_run", "Stop a run at any moment, inspect it, and step through it."),
    ),
    "Test with Byzantine nodes": (
        Entry("twins", "sim.cli.partition.lockstep", "Test BFT with nodes that run twice under the same key."),
        Entry("byzzfuzz", "sim.cli.partition.lockstep", "Test BFT with a node that sends changed messages."),
    ),
    "Test the checks": (
        Entry("mutants", "sim.cli.partition.mutants", "Add one bug at a time, and see whether the checks find it."),
    ),
}


class Interruptible(TaskGroup):
    """A command group that exits with the right code after Ctrl-C, or if its output cannot be written."""

    def make_context(self, *args: Any, **more: Any) -> click.Context:
        with _exit_on_write_error():
            return super().make_context(*args, **more)

    def invoke(self, ctx: click.Context) -> Any:
        try:
            with _exit_on_write_error():
                return super().invoke(ctx)
        except KeyboardInterrupt:
            _fail("interrupted", command_line.INTERRUPTED)


@contextlib.contextmanager
def _exit_on_write_error() -> Iterator[None]:
    """Exit quietly if standard output is closed, and with an error message after any other OSError."""
    try:
        yield
    except BrokenPipeError:
        _discard_output()
        sys.exit(EXIT_CLOSED)
    except OSError as error:
        if error.filename:
            _fail(str(error), EXIT_BAD_INPUT)
        _discard_output()
        _fail(f"cannot write: {error}", EXIT_BAD_INPUT)


def _fail(text: str, code: int) -> NoReturn:
    command_line.fail("partition", code, text, command_line.json_requested())


def _discard_output() -> None:
    """Redirect standard output to /dev/null. Otherwise Python would try to write its buffer again at exit, and fail again."""
    with contextlib.suppress(OSError, ValueError):
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


@click.group("partition", cls=Interruptible, sections=SECTIONS, help=__doc__)
def main() -> None:
    plugins.search_current_folder()
    command_line.interrupt_on_sigterm()


def start() -> None:
    """Run the command line. Unlike the other tools, it ends when the reader of its output leaves."""
    command_line.run(main, invocation.name("partition"))
