"""The command `reproduce` of `ridethrough bench`."""

import json
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import click

from node.io.terminal import echo
from sim.bench.reproduce import elections, geography, partitions, regions
from sim.bench.reproduce.comparison import Reproduction
from sim.cli.bench.output import console, fail, show_table
from sim.report import simulated

EXPERIMENTS: Final = (elections.NAME, partitions.NAME, regions.NAME)
UNITS: Final = {elections.NAME: "ms without a leader", partitions.NAME: "s without a commit", regions.NAME: "ms until finality"}


@click.command()
@click.argument("experiments", nargs=-1, type=click.Choice(EXPERIMENTS), help="The experiments to run.  [default: all]")
@click.option(
    "--seed", default=1, type=click.IntRange(0), show_default=True, help="Seed for all random choices of the simulations."
)
@click.option(
    "--plot",
    "picture",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Plot the times of the experiment `elections` in this .svg file.",
)
@click.option(
    "--latencies",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="JSON file with measured round trips for the experiment `regions`.  [default: computed from cable routes]",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def reproduce(experiments: Sequence[str], seed: int, picture: Path | None, latencies: Path | None, as_json: bool) -> None:
    """Repeat the experiments of three papers in the simulator, and compare the results with the published ones.

    `elections` is from the paper on Raft, `partitions` from Omni-Paxos, and `regions` is about HotStuff. The exit code is 1 if a
    result is outside its tolerance and the difference has no explanation."""
    chosen = [name for name in EXPERIMENTS if name in (experiments or EXPERIMENTS)]
    if picture is not None and elections.NAME not in chosen:
        fail(2, "--plot draws the elections, and they were not asked for", as_json)
    try:
        latency = geography.measured(latencies, regions.REGIONS) if latencies else geography.computed()
        rows = run(chosen, seed, latency, picture)
    except (OSError, geography.LatencyError) as error:
        fail(2, str(error), as_json)
    if as_json:
        echo(json.dumps({"seed": seed, "units": UNITS, "results": [row.as_json() for row in rows]}, indent=2))
    else:
        show(rows)
        echo(simulated.NOTE)
    sys.exit(0 if all(row.accounted_for for row in rows) else 1)


def run(chosen: Sequence[str], seed: int, latency: geography.Latency, picture: Path | None) -> list[Reproduction]:
    """Carry out the chosen experiments. Raises OSError if the picture cannot be written."""

    def run_elections() -> list[Reproduction]:
        rows, times = elections.reproduce(seed)
        if picture is not None:
            picture.write_text(elections.draw(times, elections.LIMIT_US / 1000), encoding="utf-8")
        return rows

    steps: dict[str, Callable[[], list[Reproduction]]] = {
        elections.NAME: run_elections,
        partitions.NAME: lambda: partitions.reproduce(seed),
        regions.NAME: lambda: regions.reproduce(seed, latency),
    }
    return [*steps[name]() for name in chosen]


def show(rows: Sequence[Reproduction]) -> None:
    """Print a table for each experiment, and below it the explanations of results outside their tolerance."""
    for name in dict.fromkeys(row.experiment for row in rows):
        shown = [row for row in rows if row.experiment == name]
        console.print(f"\n{name}: {UNITS[name]}", style="bold")
        table = [
            (
                row.setting,
                row.variant,
                row.published,
                f"{row.ours:,.{2 if row.ours < 10 else 0}f}",
                str(row.tolerance),
                row.verdict,
            )
            for row in shown
        ]
        show_table(("setting", "variant", "published", "ours", "tolerance", "within"), table)
        for row in shown:
            if not row.within:
                reason = row.reason or "outside the tolerance, and no explanation was confirmed"
                console.print(f"{row.setting}, {row.variant}: {reason}", soft_wrap=True)
