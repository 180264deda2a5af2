"""Cut the power and the network of a cluster under load, and check that no acknowledged write was lost.

The exit code is 0 if every check passed, 1 if a check failed, 2 for bad input, and 3 if the run was not possible. It is 4 if the
run is void, which means that it proves nothing, for example because a fault had no effect."""

from typing import Final

import click

from sim.cli.groups import Entry, TaskGroup

SECTIONS: Final = {
    "Run a drill": (
        Entry("run", "sim.cli.drill.run", "Run a scenario on our nodes or another program, and check it."),
        Entry("incidents", "sim.cli.drill.run", "Run models of real outages."),
        Entry("list", "sim.cli.drill.run", "List the scenarios and incidents that ship with the project."),
    ),
    "Run many drills": (
        Entry("explore", "sim.cli.drill.explore", "Run drills with random faults, and shrink those that fail."),
        Entry("grid", "sim.cli.drill.grid", "Vary the settings of a scenario, and plot the results."),
    ),
    "Use the results": (
        Entry("compare", "sim.cli.drill.results", "Compare the settings, checks and figures of runs."),
        Entry("export", "sim.cli.drill.results", "Write the data of a run as tables."),
    ),
    "Plan a site": (
        Entry("placement", "sim.cli.drill.analyse", "Find the power failures that stop a site's cluster."),
        Entry("map", "sim.cli.drill.analyse", "Show the loads at which a cluster does not recover by itself."),
    ),
}


@click.group("drill", cls=TaskGroup, sections=SECTIONS, help=__doc__)
def main() -> None:
    pass
