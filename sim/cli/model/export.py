"""The command `export` of `ridethrough model`."""

from pathlib import Path
from typing import Any

import click
import trio

from node.admin import progress
from node.admin.errors import ClusterError
from node.admin.model import requests
from node.admin.tables.table_files import CSV, EXACT_HELP, FORMATS, TableError, check_formats
from node.io.terminal import echo
from node.ranking.commands import SERVING
from sim.cli import command_line
from sim.cli.cluster.options import common, say
from sim.local import access
lazy from node.admin.model.exporting import Exporter, NoVersion


@click.command()
@click.argument("to", type=click.Path(path_type=Path), metavar="DIR", help="The folder for the files.")
@click.option(
    "--version",
    default=SERVING,
    show_default=True,
    help="The version to export: a published one, `serving` (the one in use), or `live` (the one that learns).",
)
@click.option(
    "--format",
    "formats",
    type=command_line.Names(FORMATS),
    default=CSV,
    show_default=True,
    help=f"Format of the tables: {' or '.join(FORMATS)}. To get both, separate them with a comma.",
)
@click.option("--exact", is_flag=True, help=EXACT_HELP)
@common
def export(to: Path, version: str, formats: tuple[str, ...], exact: bool, folder: Path) -> dict[str, Any]:
    """Write the model's users and items, with their factors, to files in DIR."""
    cluster = requests.require_model(access.load(folder))

    async def write() -> dict[str, Any]:
        async with requests.connected_to_model(cluster) as client:
            exporter = await Exporter.find(client, version)
            with progress.shown("exporting", exporter.rows) as watch:
                facts = await exporter.write(to, formats, watch, exact=exact)
            if exporter.guarded:
                echo(
                    f"warning: {exporter.guarded:,} of the texts in the CSV files got a ' in front, so that no spreadsheet takes "
                    "them as formulas; --exact and --format parquet write them unchanged",
                    err=True,
                )
            return facts

    try:
        check_formats(formats)
        facts = trio.run(write)
    except (TableError, NoVersion) as error:
        raise ClusterError(str(error)) from None
    say(f"{to}: version {facts['version']}, {facts['users']:,} users, {facts['items']:,} items, at index {facts['last_index']}")
    return {"folder": str(to), **facts}
