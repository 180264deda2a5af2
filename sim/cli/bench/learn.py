"""`ridethrough bench learn`."""

import json
import sys
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

import click

from node.io.terminal import echo
from sim.bench import page, workers
from sim.bench.learn import results
from sim.bench.learn.results import Run
from sim.bench.machine import describe_machine
from sim.bench.results import FORMAT
from sim.bench.sections import Conditions
from sim.bench.systems.system import BenchError
from sim.cli.bench.measurement import check_files, folder_option, from_option, json_option, out_option, write_files
from sim.cli.bench.output import check_page, console, fail, read_result, say, show_environment, show_table
from sim.cli.command_line import Finite
from sim.local.folder.ports import NoPorts
lazy from node.io.client.types import ClientError
lazy from sim.bench.learn.measure import IN_FLIGHT, NODES, Plan, measure
lazy from sim.bench.learn.workload import Site

SECTION: Final = "ridethrough bench learn"
"""The name in the markers around the part of a page that the command writes."""


@click.command()
@click.option("--items", default=200_000, type=click.IntRange(100, 1_000_000), show_default=True, help="Items in the model.")
@click.option("--users", default=1_000_000, type=click.IntRange(100, 2_000_000), show_default=True, help="Users in the model.")
@click.option(
    "--batch", "batches", multiple=True, default=(256, 1), type=click.IntRange(1, 256), show_default=True,
    help="Interactions in a command. May be repeated.",
)  # fmt: skip
@click.option(
    "--seconds", default=30.0, type=Finite(0.5, 3600), show_default=True,
    help="How long each load runs at least. It goes on until every node has finished its next snapshot.",
)  # fmt: skip
@click.option("--repeat", default=4, type=click.IntRange(1, 100), show_default=True, help="Number of repetitions.")
@click.option(
    "--page", "to", type=click.Path(path_type=Path), help="Write the results into a marked section of this Markdown page."
)
@folder_option
@out_option
@from_option
@json_option
def learn(
    items: int, users: int, batches: tuple[int, ...], seconds: float, repeat: int, to: Path | None, folder: Path | None,
    files: tuple[Path, ...], source: Path | None, as_json: bool,
) -> None:  # fmt: skip
    """Measure how many interactions a second three nodes learn and make durable.

    The command takes about a quarter of an hour, 4 GB of memory and 6 GB of disk space. The exit code is 1 if an interaction or a
    repetition failed, or if all repetitions are void."""
    check_files(files, as_json)
    if to is not None:
        check_page(to, SECTION, as_json)
    if source is None:
        result = _measure(users, items, batches, seconds, repeat, folder, as_json)
    else:
        result = read_result(source, as_json, FORMAT)
    try:
        runs = [Run(**run) for run in result["runs"]]
        conditions = _conditions(result, runs)
        caption = conditions.caption()
        rows, notes = results.rows(runs), [*result["problems"], *results.warnings(runs)]
        section = results.render(runs, conditions, notes) if rows else ""
    except (KeyError, TypeError, ValueError, AttributeError, ArithmeticError) as error:
        if source is None:
            raise
        fail(2, f"{source} is not a result of `bench learn`: {error!r}", as_json)
    text = json.dumps(result, indent=2)
    plots_last = sorted(files, key=lambda path: path.suffix != ".json")
    write_files(plots_last, text, Run, runs, (lambda path: results.plot(runs, path, caption)) if rows else None)
    if to is not None and rows:
        to.write_text(page.with_section(to, SECTION, section), encoding="utf-8")
    if as_json:
        echo(text)
    else:
        show_environment(result["environment"])
        show_table(results.COLUMNS, rows, spare=("client CPU", "nodes CPU", "elections", "digests", "users"))
        for line in (page.settings_text(result["settings"]), *results.LEGEND, *notes):
            console.print(line, soft_wrap=True)
    sys.exit(1 if result["problems"] or not rows or any(run.failed for run in runs) else 0)


def _measure(
    users: int, items: int, batches: tuple[int, ...], seconds: float, repeat: int, folder: Path | None, as_json: bool
) -> dict[str, Any]:
    """Returns the result as it is printed in JSON. Exits with 1 if the measurement is not possible."""
    plan = Plan(site=Site(users, items), batches=list(dict.fromkeys(batches)), seconds=seconds, repeat=repeat, folder=folder)
    try:
        with workers.machine_reserved(workers.LOCK, say):
            machine = describe_machine(folder)
            runs, problems = measure(plan, say)
    except (BenchError, ClientError, NoPorts, OSError) as error:
        fail(1, str(error), as_json)
    return {
        "format": FORMAT,
        "environment": machine,
        "settings": {
            "nodes": NODES, "interactions_in_flight": IN_FLIGHT, "least_seconds": seconds, "repetitions": repeat,
            "network": "loopback with mutual TLS",
        },
        "runs": [asdict(run) for run in runs],
        "figures": results.summary(runs),
        "problems": problems,
        "warnings": results.warnings(runs),
    }  # fmt: skip


def _conditions(result: dict[str, Any], runs: Sequence[Run]) -> Conditions:
    """The nodes themselves report whether they are compiled, so their word counts, and not that of the machine's description."""
    machine, settings = result["environment"].copy(), result["settings"]
    machine["nodes"] = "compiled" if any(run.compiled for run in runs) else "interpreted"
    return Conditions(machine=machine, repetitions=settings["repetitions"], length=f"at least {settings['least_seconds']:g} s")
