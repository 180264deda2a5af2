"""The commands `import` and `export` of `ridethrough cluster`."""

from __future__ import annotations

import dataclasses
import time
from pathlib import Path
from typing import Any

import click
import trio

from node.admin import progress
from node.admin.errors import FAILED, ClusterError
from node.admin.importing import Importer, ImportStopped
from node.admin.interactions import InteractionFile, Survey
from node.admin.table_files import CSV, FORMATS, TableError, check_formats
from node.admin.table_reader import UnreadableTable
from node.ranking.commands import SERVING
from sim.cli import command_line
from sim.cli.cluster.options import common, say
from sim.cli.command_line import Finite
from sim.local import operate
from sim.local.folder.layout import Cluster


@click.command("import")
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--user", metavar="COLUMN", help="Column with the ids of users.")
@click.option("--item", metavar="COLUMN", help="Column with the ids of items.")
@click.option("--value", metavar="COLUMN", help="Column with integers, which are added to the popularity of items.")
@click.option("--title", metavar="COLUMN", help="Column with the titles of items.")
@click.option("--scale", type=click.IntRange(1, 1000), default=1, show_default=True, help="Multiply values by this.")
@click.option("--least", type=Finite(0), help="Leave out rows with a lower value (before --scale).")
@click.option("--skip-invalid", is_flag=True, help="Import the other rows if some cannot be imported.")
@common
def import_file(
    file: Path, folder: Path, scale: int, least: float | None, skip_invalid: bool, **columns: str | None
) -> dict[str, Any]:  # fmt: skip
    """Import interactions of users with items from a CSV or Parquet file.

    Each row is recorded exactly once, whatever happens meanwhile. If the import is interrupted, run the same command again.
    Columns are recognised by usual names such as userId and item."""
    cluster = operate.load_ranking(folder)
    try:
        source = InteractionFile(file, columns, scale, least)
        with progress.shown("reading", 100, unit="%") as watch:
            found = source.survey(lambda share: watch(round(100 * share), ""))
        notes = source.explain(found)
        if notes and not skip_invalid:
            problems = "; ".join(notes)
            raise ClusterError(f"{file}: {problems}. Nothing was imported. With --skip-invalid, the other rows are imported")
        _describe(file, found, notes, least)
        if not found.rows:
            raise ClusterError(f"{file}: there is no row to import")
        began = time.monotonic()
        result = trio.run(_import, cluster, source, found)
    except UnreadableTable as error:
        raise ClusterError(str(error)) from None
    except ImportStopped as error:
        raise ClusterError(f"{error}; the same command continues where this one stopped", FAILED) from None
    except BaseException as error:
        if command_line.interrupted(error):
            click.echo("interrupted; the same command continues where this one stopped", err=True)
        raise
    seconds = time.monotonic() - began
    before = f"; {result['before']:,} had been imported before" if result["before"] else ""
    say(f"{result['imported']:,} rows imported in {seconds:.1f} s{before}; durable at index {result['index']}")
    return {
        "file": str(file),
        "source": found.source,
        "columns": dataclasses.asdict(found.columns),
        "rows": found.rows,
        **result,
        "seconds": round(seconds, 3),
        "below_least": found.low,
        "skipped": found.skipped_rows,
        "reasons": notes,
    }


def _describe(file: Path, found: Survey, notes: list[str], least: float | None) -> None:
    """Say which rows and columns are imported."""
    columns = found.columns
    value = f"value: {columns.value}" if columns.value else "no value, so each row counts 1"
    title = f", title: {columns.title}" if columns.title else ""
    say(f"{file}: {found.rows:,} rows; user: {columns.user}, item: {columns.item}, {value}{title}")
    if found.low:
        say(f"{found.low:,} other rows are left out, because their value is below {least:g}")
    for note in notes:
        say(note)


async def _import(cluster: Cluster, source: InteractionFile, found: Survey) -> dict[str, int]:
    async with operate.connected(cluster) as client:
        importer = Importer(client, found.source)
        before = await importer.begin()
        with progress.shown("importing", found.rows, before) as importer.watch:
            if found.titles:
                await importer.set_titles(found.titles)
            await importer.add(source.chunks())
    return {"before": before, "imported": importer.recorded - before, "index": importer.index}


@click.command()
@click.argument("to", type=click.Path(path_type=Path), metavar="DIR")
@click.option(
    "--version",
    default=SERVING,
    show_default=True,
    help="a published version, `serving` (the one in use), or `live` (the newest state)",
)
@click.option("--format", "formats", type=command_line.Names(FORMATS), default=CSV, show_default=True, help=",".join(FORMATS))
@common
def export(to: Path, version: str, formats: tuple[str, ...], folder: Path) -> dict[str, Any]:
    """Write the users and items of a version of the model to files in DIR, with the factors of the model."""
    from node.admin.exporting import Exporter, NoVersion  # imports numpy, which the other commands do not need

    cluster = operate.load_ranking(folder)

    async def write() -> dict[str, Any]:
        async with operate.connected(cluster) as client:
            exporter = await Exporter.find(client, version)
            with progress.shown("exporting", exporter.rows) as watch:
                return await exporter.write(to, formats, watch)

    try:
        check_formats(formats)
        facts = trio.run(write)
    except (TableError, NoVersion) as error:
        raise ClusterError(str(error)) from None
    say(f"{to}: version {facts['version']}, {facts['users']:,} users, {facts['items']:,} items, at index {facts['last_index']}")
    return {"folder": str(to), **facts}
