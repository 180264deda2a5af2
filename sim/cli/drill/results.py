"""The commands that read the folders of finished drills: `compare` and `export`."""

import dataclasses
import json
import sys
from pathlib import Path

import click

from node.admin.console import Console
from node.admin.tables.table_files import CSV, EXACT_HELP, FORMATS
from node.io.terminal import echo
from node.wording import counted
from sim.cli import command_line
from sim.cli.drill.output import console, fail
from sim.cli.drill.progress import comparison
from sim.cli.tables import WIDTH
from sim.report import difference
from sim.report.run_tables import export as export_tables


@click.command()
@click.argument(
    "runs",
    nargs=-1,
    required=True,
    metavar="RUN RUN...",
    type=click.Path(path_type=Path),
    help="The folders of two or more runs.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def compare(runs: tuple[Path, ...], as_json: bool) -> None:
    """Compare the settings, checks and figures of two or more runs.

    The second of two runs is called worse only if it failed a check or lost a write and the first did not. Other figures also
    differ by chance. If the runs cannot be compared, for example because their loads differ, the command says why."""
    if len(runs) < 2:
        fail(2, f"a comparison needs at least two runs; only {runs[0]} was given", as_json)
    try:
        found = difference.compare(runs)
    except ValueError as error:
        fail(2, str(error), as_json)
    if as_json:
        echo(json.dumps({"comparable": not found.obstacles, **dataclasses.asdict(found)}))
    else:
        Console(width=None if sys.stdout.isatty() else WIDTH).print(comparison(found))


@click.command()
@click.argument("run", type=click.Path(path_type=Path), help="The folder of the run.")
@click.option(
    "--format",
    "formats",
    type=command_line.Names(FORMATS),
    default=CSV,
    show_default=True,
    help=f"Formats of the tables, separated by commas: {', '.join(FORMATS)}.",
)
@click.option("--out", type=click.Path(path_type=Path), help="Folder for the tables.  [default: RUN/tables]")
@click.option("--exact", is_flag=True, help=EXACT_HELP)
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def export(run: Path, formats: tuple[str, ...], out: Path | None, exact: bool, as_json: bool) -> None:
    """Write the data of a finished run as tables, for pandas, DuckDB, R or a spreadsheet."""
    to = out or run / "tables"
    try:
        with console.working("reading the run") as update:
            counts = export_tables(run, to, formats, lambda message: update(f"writing {message}"), exact=exact)
    except ValueError as error:
        fail(2, str(error), as_json)
    except OSError as error:
        fail(2, f"{error.filename or to}: {(error.strerror or str(error)).lower()}", as_json)
    if as_json:
        echo(json.dumps({"folder": str(to), "formats": formats, "rows": counts}))
    else:
        echo(f"Wrote {len(counts)} tables to {to}:")
        for name, count in counts.items():
            echo(f"  {name} ({counted(count, 'row')})")
