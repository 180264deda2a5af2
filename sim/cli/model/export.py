"""The command `export` of `ridethrough model`."""

from pathlib import Path
from typing import Any

import click
import trio

from node.admin import progress
from node.admin.errors import FAILED, NOT_RUNNING, ClusterError
from node.admin.model import requests
from node.admin.tables.table_files import CSV, EXACT_HELP, FORMATS, TableError, check_formats
from node.io.file_lookup import is_file
from node.ranking.commands import SERVING
from node.wording import counted
from sim.cli import command_line
from sim.cli.cluster.options import common, say
from sim.local import access
lazy from node.admin.model.current_queries import NoMajority
lazy from node.admin.model.export_folder import RESCUED
lazy from node.admin.model.exporting import Exporter, Incomplete, NoVersion
lazy from node.ranking.answering.rows import TABLES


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
@click.option(
    "--rescue",
    is_flag=True,
    help="If the cluster has no majority, export what the remaining nodes have. The files are then marked as rescued.",
)
@common
def export(to: Path, version: str, formats: tuple[str, ...], exact: bool, rescue: bool, folder: Path) -> dict[str, Any]:
    """Write the model's users and items, with their factors, to files in DIR. The files include every write that was
    acknowledged before the command began. `load` reads them back."""
    cluster = requests.require_model(access.load(folder))

    async def write() -> tuple[Exporter, dict[str, Any]]:
        async with requests.connected_to_model(cluster) as client:
            exporter = await Exporter.find(client, version, rescue=rescue)
            with progress.shown("exporting", exporter.rows) as watch:
                return exporter, await exporter.write(to, formats, watch, exact=exact)

    try:
        check_formats(formats)
        exporter, facts = trio.run(write)
    except (TableError, NoVersion) as error:
        raise ClusterError(str(error)) from None
    except Incomplete as error:
        raise ClusterError(f"nothing was exported: {error}", FAILED) from None
    except NoMajority as error:
        raise ClusterError(
            f"nothing was exported, because no majority of the nodes confirms that the model is current: {error}. "
            "Start the missing nodes, or give --rescue to export what the remaining ones have",
            NOT_RUNNING,
        ) from None

    statements = []
    if facts["rescued"]:
        statements.append(RESCUED.format(index=facts["last_index"]))
    if exporter.guarded:
        statements.append(f"in CSV, a ' keeps spreadsheets from taking {counted(exporter.guarded, 'text')} for formulas")
    others = [to / f"{table}.{ending}" for ending in FORMATS if ending not in formats for table in TABLES]
    if left := [path.name for path in others if is_file(path)]:
        statements.append(f"`load` will pass over {' and '.join(left)}, which this export has not written")
    say(f"{to}: version {facts['version']}, {facts['users']:,} users, {facts['items']:,} items, at index {facts['last_index']}")
    for statement in statements:
        say(statement)
    return {"folder": str(to), **facts, "warnings": statements}
