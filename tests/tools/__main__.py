"""Run the tools that test and measure Ridethrough itself. tests/tools/README.md explains them."""

import sys
from typing import Final

import click

from node.io.terminal import echo, tolerate_any_text
from sim import native
from sim.cli import command_line
from sim.cli.groups import Entry, TaskGroup
from tests.tools.output import PROGRAM

BENCHMARKS: Final = (
    Entry("targets", "tests.tools.benchmarks.targets_command", "Say which performance targets are met."),
    Entry("apply", "tests.tools.benchmarks.apply_command", "Measure how fast the model learns on one core."),
    Entry("check", "tests.tools.benchmarks.check_command", "Measure the linearizability checkers."),
)
SECTIONS: Final = {
    "Test the checks and the unit tests": (
        Entry("random-mutants", "tests.tools.random_mutants.command", "Change random conditions, and see what notices."),
        Entry("sweep", "tests.tools.random_mutants.sweep", "List the changes that no unit test notices."),
    ),
    "Test what the simulator cannot run": (
        Entry("probe", "tests.tools.probes.command", "Test one safeguard of real nodes from outside."),
        Entry("probe-mutants", "tests.tools.probes.command", "See whether the probes notice their mutants."),
        Entry("real-disk", "tests.tools.real_disk.command", "Test our storage and simulated disk against ext4."),
    ),
    "Measure": BENCHMARKS,
}


@click.group(cls=TaskGroup, sections=SECTIONS, help=__doc__)
def tools() -> None:
    pass


def main() -> None:
    tolerate_any_text()
    # Compiled modules must be chosen before any of them is imported. They would hide the changes that mutants make.
    if any(sys.argv[1:2] == [entry.name] for entry in BENCHMARKS):
        modules = native.use()
        if modules != native.NATIVE:
            echo(modules, err=True)
    else:
        command_line.interrupt_on_sigterm()
    command_line.start(tools, PROGRAM)


if __name__ == "__main__":
    main()
