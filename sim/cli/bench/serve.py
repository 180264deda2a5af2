"""`ridethrough bench serve`."""

import json
import sys
from dataclasses import asdict
from importlib import metadata
from pathlib import Path
from typing import Any, Final

import click

from node.io.terminal import echo
from sim.bench import page, workers
from sim.bench.loads import LATENCY
from sim.bench.machine import describe_machine
from sim.bench.sections import Conditions
from sim.bench.serve import results
from sim.bench.serve.results import Run, ServingResults
from sim.bench.systems.system import BenchError
from sim.cli.bench.measurement import check_files, folder_option, from_option, json_option, out_option, write_files
from sim.cli.bench.output import check_output, check_page, console, fail, read_result, say, show_environment, show_table
from sim.cli.command_line import Finite
from sim.local.folder.ports import NoPorts
lazy from node.io.client.types import ClientError
lazy from sim.bench.serve.baseline import PACKAGES
lazy from sim.bench.serve.measure import Plan, measure

SECTION: Final = "ridethrough bench serve"
"""The name in the markers around the part of a page that the command writes."""
IMAGE: Final = "images/benchmarks-serve.svg"


@click.command()
@click.option(
    "--items", "sizes", multiple=True, default=(10_000, 200_000), type=click.IntRange(100, 1_000_000), show_default=True,
    help="Number of items in the model. May be repeated.",
)  # fmt: skip
@click.option(
    "--rate", "rates", multiple=True, type=Finite(10, 100_000),
    help="Send this many requests a second. May be repeated.  [default: five rates, up to what one core can score]",
)  # fmt: skip
@click.option("--seconds", default=2.0, type=Finite(0.1, 60), show_default=True, help="How long each load runs.")
@click.option(
    "--repeat",
    default=3,
    type=click.IntRange(1, 100),
    show_default=True,
    help="How often to repeat the loads without a fixed rate.",
)
@click.option(
    "--page",
    "to",
    type=click.Path(path_type=Path),
    help="Write the results into a marked section of this Markdown page, and the plot into ../images.",
)
@folder_option
@out_option
@from_option
@json_option
def serve(
    sizes: tuple[int, ...], rates: tuple[float, ...], seconds: float, repeat: int, to: Path | None, folder: Path | None,
    files: tuple[Path, ...], source: Path | None, as_json: bool,
) -> None:  # fmt: skip
    """Measure rank requests over HTTP while the model learns.

    For comparison, the command also measures a uvicorn server, and the scoring code without any server. It takes about eight
    minutes. The exit code is 1 if a system gave no answer from the model, or if the cluster did not learn."""
    check_files(files, as_json)
    if to is not None:
        check_page(to, SECTION, as_json)
        check_output(_image_of(to), as_json)
    result = read_result(source, as_json) if source else _measure(sizes, rates, seconds, repeat, folder, as_json)
    text = json.dumps(result, indent=2)
    try:
        serving, conditions = ServingResults.read(result), _conditions(result)
        caption = f"{conditions.caption()} The loads of this plot ran only once. {LATENCY}"
        section = results.render(serving, conditions, f"../{IMAGE}")
        closed, opened, problems = serving.closed_rows(), serving.open_rows(), serving.problems()
    except (KeyError, TypeError, ValueError, AttributeError, ArithmeticError) as error:
        if source is None:
            raise
        fail(2, f"{source} is not a result of `bench serve`: {error!r}", as_json)
    plots_last = sorted(files, key=lambda path: path.suffix != ".json")
    write_files(plots_last, text, Run, serving.runs, lambda path: results.plot(serving, path, caption))
    if to is not None:
        results.plot(serving, _image_of(to), caption)
        to.write_text(page.with_section(to, SECTION, section), encoding="utf-8")
    if as_json:
        echo(text)
    else:
        show_environment(result["environment"])
        console.print(f"{page.settings_text(result['settings'])}. {LATENCY}", soft_wrap=True)
        show_table(results.CLOSED_COLUMNS, closed, spare=("generator CPU", "p99 ms"))
        show_table(results.OPEN_COLUMNS, opened, spare=("servers' CPU", "learned/s", "generator CPU"))
        for line in (*results.LEGEND, *serving.notes()):
            console.print(line, soft_wrap=True)
    sys.exit(1 if problems else 0)


def _image_of(page: Path) -> Path:
    return page.absolute().parent.parent / IMAGE


def _measure(
    sizes: tuple[int, ...], rates: tuple[float, ...], seconds: float, repeat: int, folder: Path | None, as_json: bool
) -> dict[str, Any]:
    """Returns the result as it is printed in JSON. Exits with 1 if the measurement is not possible."""
    try:
        with workers.machine_reserved(workers.LOCK, say):
            machine = describe_machine(folder)
            serving = measure(sorted(set(sizes)), Plan(seconds, repeat, sorted(set(rates)), folder), say)
    except (BenchError, ClientError, NoPorts, OSError) as error:
        fail(1, str(error), as_json)
    except KeyboardInterrupt:
        fail(130, "interrupted", as_json)
    versions = {} if serving.missing else {name: metadata.version(name) for name in PACKAGES}
    return {
        "latency": LATENCY,
        "environment": machine,
        "settings": {"seconds": seconds, "repetitions": repeat, "network": "loopback, plain HTTP", **versions},
        **asdict(serving),
        "problems": serving.problems(),
    }


def _conditions(result: dict[str, Any]) -> Conditions:
    settings = result["settings"]
    return Conditions(
        machine=result["environment"],
        repetitions=settings["repetitions"],
        length=f"{settings['seconds']:g} s",
        competitors={"uvicorn": settings["uvicorn"]} if "uvicorn" in settings else {},
    )
