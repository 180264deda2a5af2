"""`ridethrough bench sickness`."""

import contextlib
import json
import sys
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Final

import click

from node.io.terminal import echo
from sim.bench import page
from sim.bench.machine import describe_machine
from sim.bench.sections import Conditions
from sim.bench.sickness import table
from sim.bench.sickness.cases import DOMAIN_SIZES, ETCD, SICKNESSES, SYSTEMS, Case
from sim.cli.bench.output import check_page, console, fail, say, show_environment, show_table
from sim.cli.command_line import Finite
from sim.drill.run import LOCAL, WORLDS, make_folder
from sim.report import simulated
from sim.scenario.scenario import ScenarioError
from sim.systems import lookup
from sim.systems.system import SystemUnavailable

SECTION: Final = "ridethrough bench sickness"
"""The name in the markers around the part of a page that the command writes."""


@click.command("sickness")
@click.option(
    "--row", "rows", multiple=True, type=click.Choice(list(SICKNESSES)), metavar="NAME",
    help=f"Measure only this sickness, and a dead domain: {', '.join(SICKNESSES)}. May be repeated.",
)  # fmt: skip
@click.option("--system", "systems", multiple=True, type=click.Choice(SYSTEMS), help="Measure only this system. May be repeated.")
@click.option("--domain-size", "size", type=click.IntRange(1, 2), help="The number of nodes in the sick domain.  [default: both]")
@click.option("--world", default=LOCAL, type=click.Choice(WORLDS), show_default=True, help="Real processes, or virtual time.")
@click.option("--seeds", default=1, type=click.IntRange(1, 1000), show_default=True, help="How many runs each figure gets.")
@click.option("--seconds", default=9.0, type=Finite(9, 600), show_default=True, help="How long a sickness lasts.")
@click.option("--out", type=click.Path(path_type=Path), help="Folder for the drills.  [default: runs/<time>-sickness]")
@click.option(
    "--page", "to", type=click.Path(path_type=Path), help="Write the table into a marked section of this Markdown page."
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def sickness_(
    *,
    rows: tuple[str, ...],
    systems: tuple[str, ...],
    size: int | None,
    world: str,
    seeds: int,
    seconds: float,
    out: Path | None,
    to: Path | None,
    as_json: bool,
) -> None:
    """Make the leader's power domain slow or badly connected, and compare the writes with those beside a dead domain.

    The exit code is 1 if Raft or BFT has missed its target, 3 if a drill could not run, and 130 after an interruption."""
    if to is not None:
        check_page(to, SECTION, as_json)
    competitors = {}
    chosen = list(dict.fromkeys(systems or SYSTEMS))
    if ETCD in chosen:
        try:
            competitors[ETCD] = _etcd_version(world)
        except SystemUnavailable as error:
            if systems:
                fail(2, str(error), as_json)
            say(f"{error}. The run goes on without it.")
            chosen.remove(ETCD)
    try:
        folder = make_folder(out, "sickness", {})
    except ScenarioError as error:
        fail(2, str(error), as_json)
    machine = describe_machine(folder)
    conditions = {"world": world, "seeds": seeds, "seconds": seconds, **competitors, **machine}

    cases = table.cases_of(chosen, rows or list(SICKNESSES), [size] if size else DOMAIN_SIZES, seconds)
    runs = _measure_all(cases, world, seeds, folder)
    interrupted = len(runs) < seeds * len(cases)

    if as_json:
        echo(json.dumps({"environment": conditions, "runs": [asdict(run) for run in runs], "interrupted": interrupted}, indent=2))
    else:
        show_environment(conditions)
        show_table(*table.table(runs, narrow=True))
        for line in ("", table.legend(runs), *table.notes(runs)):
            console.print(line, soft_wrap=True)
        if world != LOCAL:
            echo(simulated.NOTE)
    if interrupted:
        say(f"Interrupted: the table has only the drills that had ended{f'; {to} was not changed' if to else ''}.")
        sys.exit(130)
    if to is not None and not all(run.problem for run in runs):
        if world == LOCAL:
            text = Conditions(machine=machine, repetitions=seeds, length=f"{seconds:g} s", competitors=competitors).paragraph()
        else:
            text = (
                f"Each sickness lasted {seconds:g} s of virtual time, with release {machine['ridethrough']}. {simulated.NOTE} "
                "So the figures are the same on every machine and with every installation."
            )
        to.write_text(page.with_section(to, SECTION, table.render(runs, text)), encoding="utf-8")
    if any(run.misses_target for run in runs):
        sys.exit(1)
    if any(run.problem for run in runs):
        sys.exit(3)


def _etcd_version(world: str) -> str:
    """Raises SystemUnavailable if etcd cannot take part."""
    if world != LOCAL:
        raise SystemUnavailable(f"etcd runs only with --world {LOCAL}")
    return lookup.find(ETCD).version()


def _measure_all(cases: Sequence[Case], world: str, seeds: int, folder: Path) -> list[table.Run]:
    """Returns the runs that have ended, also after Ctrl-C."""
    runs: list[table.Run] = []
    total = seeds * len(cases)
    say(f"{total} drills go to {folder}")
    with contextlib.suppress(KeyboardInterrupt):
        for seed in range(1, seeds + 1):
            for run in table.measure(cases, world, seed, folder):
                runs.append(run)
                result = run.problem or ", ".join(table.cells(run.case.system, [run]))
                say(f"{len(runs)} of {total}: {table.title(run.case)}: {result}")
                if run.misses_target:
                    say(f"  missed the target; for a report, run: {run.command}")
    return runs
