"""The commands that analyse a design instead of running one drill: `map` and `placement`."""

import dataclasses
import json
import sys
from pathlib import Path

import click
lazy from rich.progress import Progress

from node.io.terminal import echo
from node.system import cores
from sim.cli.drill.output import console, fail
from sim.scenario import scenario as scenarios
lazy from sim.incidents import confirm
lazy from sim.incidents.overload import sweep
lazy from sim.incidents.power import site as sites
lazy from sim.incidents.power.placement import advice, search, study


@click.command("map")
@click.option("--jobs", type=click.IntRange(1, 64), help="Number of simulations to run at once.  [default: one per core]")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def map_(jobs: int | None, as_json: bool) -> None:
    """Show the loads at which a cluster does not recover by itself.

    The command simulates three nodes under various loads, and cuts the power of one of them for various times."""
    with Progress(console=console, transient=True) as progress:
        task = progress.add_task("simulating", total=None)
        points = sweep.sweep(jobs or cores(), lambda done, of: progress.update(task, completed=done, total=of))
    if as_json:
        echo(json.dumps([dataclasses.asdict(point) for point in points]))
        return
    echo(
        f"Each number is the share of simulated requests that are answered in time, {sweep.AFTER_S} s after the power is back.\n"
        "The columns give the load in percent of the capacity."
    )
    for protected in (False, True):
        echo(f"\n{'with protections' if protected else 'without protections (common defaults)'}")
        echo("\n".join(sweep.table(points, protected)))
    echo("\nwithout protections, if all nodes become slower instead of one losing power:")
    echo("\n".join(sweep.pattern()))
    echo(
        f"\nexpected without protections: collapse above {100 * (sweep.NODES - 1) // sweep.NODES} % (two of three nodes), "
        f"never below {sweep.stable_below():g} % (where the capacity is enough for each request and its three retries)"
    )


@click.command()
@click.argument("site", type=click.Path(path_type=Path), help="A TOML file that describes the power supply and the nodes.")
@click.option("--trials/--no-trials", default=True, help="Also check the analysis by simulation.  [default: yes]")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def placement(site: Path, trials: bool, as_json: bool) -> None:
    """Analyse the power supply of a site, described in the TOML file SITE.

    The command prints which failures stop writes or rankings, which parts of the supply several power domains depend on, and a
    better placement of the nodes. The exit code is 1 if a single failure stops writes."""
    try:
        grid, nodes = sites.load(site)
    except scenarios.ScenarioError as error:
        fail(2, str(error), as_json)
    found, searched = study(grid, nodes), search(grid, nodes)
    wrong: list[str] | None = None
    if trials:
        with Progress(console=console, transient=True) as progress:
            task = progress.add_task("cutting", total=None)
            wrong = confirm.refuted(grid, nodes, found, cores(), lambda done, of: progress.update(task, completed=done, total=of))
    if as_json:
        better = {**dataclasses.asdict(searched), "before": searched.before._asdict(), "after": searched.after._asdict()}
        echo(json.dumps({**dataclasses.asdict(found), "search": better, "refuted": wrong}))
    else:
        echo("\n".join(advice(found, searched)))
        if wrong == []:
            echo("confirmed by simulation: each set of failures has the effect described above, and no smaller set has it")
        for message in wrong or ():
            echo(f"REFUTED by simulation: {message}")
    sys.exit(int(found.survives == 0))
