"""The commands `import` and `export` of `ridethrough model`."""

from __future__ import annotations

import time
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import Any, Final

import click
import trio

from node.admin import progress
from node.admin.errors import FAILED, ClusterError
from node.admin.interactions.columns import ROLES
from node.admin.interactions.earlier_imports import earlier_readings, plainer_options
from node.admin.interactions.reader import ReadOptions, Rows, Survey
from node.admin.model.import_notes import ImportNote, Notebook, hash_of
from node.admin.model.importing import Importer, ImportStopped, NoRoom, check_room, model_stats
from node.admin.tables.parts import Parts
from node.admin.tables.source import UnreadableTable
from node.admin.tables.table_files import CSV, EXACT_HELP, FORMATS, TableError, check_formats
from node.io.client.client import Client
from node.io.client.types import ClientError
from node.io.terminal import echo
from node.ranking.commands import SERVING
from node.ranking.settings import ModelSettings
from node.ranking.switching import NEEDS_MODEL_2
from sim.cli import command_line
from sim.cli.cluster.options import common, say
from sim.cli.model.reading import given_options, no_room, read, reading_of, reading_options, rereadable, step
from sim.local import operate
from sim.local.folder.access import Access

SHOWN_ROWS: Final = 10
_AGAIN: Final = "give --again to record these rows in addition"


@click.command("import")
@click.argument(
    "file", type=click.Path(path_type=Path, allow_dash=True), help="A table, or a folder of its parts; `-` reads standard input."
)
@click.option("--dry-run", is_flag=True, help="Check the file and show its first rows as understood; needs no cluster.")
@click.option("--skip-invalid", is_flag=True, help="Import the other rows if some cannot be imported.")
@click.option("--again", is_flag=True, help="Record the rows even if the table was imported before in another way.")
@reading_options
@common
def import_file(file: Path, folder: Path, dry_run: bool, skip_invalid: bool, again: bool, **options: Any) -> dict[str, Any]:
    """Import interactions of users with items from a table: CSV and similar text, JSON Lines, Parquet or xlsx, also compressed or
    in an archive. FILE may be - for standard input.

    Each row is recorded exactly once, whatever happens meanwhile. If the import is interrupted, run the same command again.
    The format is recognised by the content, and columns by usual names such as userId and item."""
    reading = reading_of(options)
    cluster = None if dry_run else operate.load_ranking(folder)
    try:
        with ExitStack() as stack:
            job = _Import(file, _for_model(reading, cluster), skip_invalid, stack)
            return job.show() if cluster is None else trio.run(job.run, cluster, again)
    except (UnreadableTable, NoRoom) as error:
        raise click.UsageError(str(error)) from None  # no ClusterError, because backquotes in it are the file's
    except ImportStopped as error:
        raise ClusterError(f"{error}; the same command continues where this one stopped", FAILED) from None
    except BaseException as error:
        if command_line.interrupted(error):
            echo("interrupted; the same command continues where this one stopped", err=True)
        raise


def _for_model(reading: ReadOptions, cluster: Access | None) -> ReadOptions:
    """Add what the cluster's model takes, so that a file with more is refused early. If the cluster does not answer now, the file
    is compared with it later."""

    async def ask(cluster: Access) -> ReadOptions | None:
        with suppress(ClusterError), trio.move_on_after(3):
            async with operate.connected_to_model(cluster) as client:
                stats = await model_stats(client)
                limits = {name: stats["settings"][name] for name in ("max_users", "max_items")}
                return replace(reading, negative=stats["model"] > 1, **limits)
        return None

    return (cluster and trio.run(ask, cluster)) or replace(reading, negative=True)


class _Import:
    """Reads a file. If it is refused, that is said only after it is clear that no earlier release has begun to import it."""

    def __init__(self, file: Path, reading: ReadOptions, skip_invalid: bool, stack: ExitStack) -> None:
        self._file, self._reading, self._stack = file, reading, stack
        self._survey: Survey | None = None
        self._refusal: UnreadableTable | None = None
        self._options = given_options()
        self._copy = rereadable(file, stack)
        try:
            self._survey = read(file, reading, stack, self._copy)
        except UnreadableTable as error:
            self._refusal = error
            return
        source = self._survey.file
        if source.skipped and not skip_invalid:
            cause = f"{source.table.name}: {'; '.join(source.reasons())}. Nothing was imported"
            self._refusal = UnreadableTable(f"{cause}. With --skip-invalid, the other rows are imported")
        elif not self._survey.rows.count:
            self._refusal = UnreadableTable("; ".join([*self._survey.describe(), "there is no row to import"]))

    def show(self) -> dict[str, Any]:
        """For --dry-run."""
        survey = self._survey
        if survey is None:
            raise self._refusal or AssertionError
        facts = self._describe(survey)
        first = [
            {"user": user, "item": item, "value": value, "title": survey.titles.get(item)}
            for user, item, value in next(survey.rows.chunks(), [])[:SHOWN_ROWS]
        ]
        for row in first:
            say("  " + ", ".join(f"{role} {cell!r}" for role, cell in row.items() if cell is not None))
        if self._refusal is not None:
            raise self._refusal
        say(f"{len(survey.users):,} users, {len(survey.items):,} items; nothing was imported (--dry-run)")
        usual = ModelSettings()
        for table, count, limit in (("users", len(survey.users), usual.max_users), ("items", len(survey.items), usual.max_items)):
            if count > limit:
                say(f"that needs a cluster whose setting max_{table} is above its default of {limit:,}")
        return {**facts, "first_rows": first}

    async def run(self, cluster: Access, again: bool) -> dict[str, Any]:
        """`again`: see --again."""
        survey, began = self._survey, time.monotonic()
        if survey is None or self._refusal is not None:
            if not again and await _has_interactions(cluster):
                async with operate.connected_to_model(cluster) as client:
                    if rows := await self._begun_earlier(client, self._copy, self._reading, self._stack):
                        return await self._finish_earlier(client, rows, began)
            raise self._refusal or AssertionError
        facts = self._describe(survey)
        files = self._hashed_files(survey)
        note = ImportNote(
            table=survey.file.fingerprint(),
            parts=list(files),
            source=survey.rows.source,
            file=str(self._file),
            options=self._options,
        )
        notes = Notebook(cluster.folder, None if cluster.local else cluster.address.cluster)
        async with operate.connected_to_model(cluster) as client:
            importer = Importer(client, survey.rows.source)
            before = await importer.begin()
            if not before and not again and (await model_stats(client))["recorded"]:
                if rows := await self._begun_earlier(client, self._copy, self._reading, self._stack):
                    return await self._finish_earlier(client, rows, began)
                await self._check_notes(client, notes, note, files, survey)
                await self._check_plainer_options(client, survey)
            if before < survey.rows.count:
                await check_room(client, survey.users, survey.items)
            if survey.dislikes and (await model_stats(client))["model"] == 1:
                raise ClusterError(f"the file has negative values: {NEEDS_MODEL_2}")
            _keep_note(notes, note, survey)
            # Titles are set before the first row. Setting them again would bring back items that were deleted since.
            if survey.titles and before:
                say("titles are left as they are, because these rows were imported before")
            elif survey.titles:
                await importer.set_titles(survey.titles)
            return facts | await _send(importer, survey.rows, began)

    def _hashed_files(self, survey: Survey) -> dict[str, str]:
        """Return hash -> name, for the files of the table."""
        table = survey.file.table
        files = {file: str(file) for file in table.files} if isinstance(table, Parts) else {self._copy: table.name}
        try:
            return {hash_of(file, self._reading.form): name for file, name in files.items() if file.is_file()}
        except OSError as error:
            raise UnreadableTable(f"{error.filename}: {error.strerror}") from None

    async def _begun_earlier(self, client: Client, path: Path, reading: ReadOptions, stack: ExitStack) -> Rows | None:
        """Return the rows of a file as an earlier release read them with these options, if the cluster has some of them."""
        readings = earlier_readings(path, reading, stack, lambda what: step(f"{what} as earlier releases did"))
        try:
            # In another thread, so that the client's connections stay served meanwhile.
            while rows := await trio.to_thread.run_sync(next, readings, None, abandon_on_cancel=True):
                if await Importer(client, rows.source).begin():
                    return rows
        except OSError as error:
            raise no_room(self._file, error) from None
        return None

    async def _check_notes(
        self, client: Client, notes: Notebook, note: ImportNote, files: dict[str, str], survey: Survey
    ) -> None:
        """Refuse a file that was imported with other options or other files, and warn of one that has changed since."""
        try:
            others = notes.related(note)
        except OSError as error:
            raise ClusterError(f"cannot tell whether {self._file} was imported before ({error}); {_AGAIN}") from None
        changed = None
        for other in reversed(others):
            recorded = await Importer(client, other.source).begin()
            if not recorded:
                continue
            shared = [files[part] for part in other.parts if part in files]
            if other.options == note.options and not shared:
                changed = other.file
                continue
            name = shared[0] if shared else survey.file.table.name
            if len(shared) > 1:
                name += f" and {len(shared) - 1:,} more"
            how = f"with {other.options}" if other.options else "without options"
            raise UnreadableTable(
                f"{name}: imported before, among {recorded:,} rows of {other.file} {how}. "
                f"Nothing was imported now. That command finishes its import; name only new files, or {_AGAIN}"
            )
        if changed is not None:
            _warn(survey, f"the table begins like {changed}, which was imported before; rows that both have count twice")

    async def _check_plainer_options(self, client: Client, survey: Survey) -> None:
        """Refuse a table that an earlier release imported with other options, or file by file. Those releases left no notes."""
        table = survey.file.table
        of_one_file = replace(self._reading, form=replace(self._reading.form, more_files=()))
        readings = plainer_options(of_one_file)
        files, how = {self._copy: table.name}, "with fewer options"
        if isinstance(table, Parts) and table.files != [self._copy]:
            files, how = {file: str(file) for file in table.files}, "from this file alone"
            readings.insert(0, of_one_file)
        for file, reading in product(files, readings):
            with ExitStack() as stack:
                rows = await self._begun_earlier(client, file, reading, stack)
            if rows is not None:
                recorded = await Importer(client, rows.source).begin()
                raise UnreadableTable(
                    f"{files[file]}: {recorded:,} of {rows.count:,} rows were imported before, {how}. "
                    f"Nothing was imported now. The command of that time finishes its import; or {_AGAIN}"
                )

    async def _finish_earlier(self, client: Client, rows: Rows, began: float) -> dict[str, Any]:
        warning = "an earlier release has begun this import, so its rows are taken as that release understood them"
        echo(f"warning: {warning}", err=True)
        importer = Importer(client, rows.source)
        await importer.begin()
        return self._facts(rows) | {"warnings": [warning], "types": {}} | await _send(importer, rows, began)

    def _describe(self, survey: Survey) -> dict[str, Any]:
        for line in survey.describe():
            say(line)
        for warning in survey.warnings:  # also with --json, because programs' logs are read by people
            echo(f"warning: {warning}", err=True)
        return self._facts(survey.rows)

    def _facts(self, rows: Rows) -> dict[str, Any]:
        facts: dict[str, Any] = {"file": str(self._file), "source": rows.source, "rows": rows.count}
        survey = self._survey
        if survey is None:
            return facts | {"columns": self._reading.columns, "below_least": 0, "skipped": 0, "reasons": []}
        file = survey.file
        names = {role: "+".join(file.table.columns[place] for place in file.parts(role)) for role in survey.roles}
        return facts | {
            "columns": {role: names.get(role) for role in ROLES},
            "types": survey.weigher.counts() if survey.weigher else {},
            "ignored_columns": survey.ignored,
            "users": len(survey.users),
            "items": len(survey.items),
            "below_least": survey.below_least,
            "below_min_rating": survey.below_rating,
            "skipped": file.skipped_rows,
            "reasons": file.reasons(),
            "warnings": survey.warnings,
        }


async def _has_interactions(cluster: Access) -> bool:
    """False also if the cluster does not answer soon."""
    with suppress(ClusterError, ClientError), trio.move_on_after(10):
        async with operate.connected_to_model(cluster) as client:
            return bool((await model_stats(client))["recorded"])
    return False


def _keep_note(notes: Notebook, note: ImportNote, survey: Survey) -> None:
    try:
        notes.add(note)
    except OSError as error:
        _warn(survey, f"this import cannot be noted ({error}), so one of the same file with other options will not be refused")


def _warn(survey: Survey, warning: str) -> None:
    survey.warnings.append(warning)
    echo(f"warning: {warning}", err=True)


async def _send(importer: Importer, rows: Rows, began: float) -> dict[str, Any]:
    before = importer.recorded
    with progress.shown("importing", rows.count, before) as importer.watch:
        await importer.add(rows.chunks())
    imported, seconds = importer.recorded - before, time.monotonic() - began
    earlier = f"; {before:,} had been imported before" if before else ""
    say(f"{imported:,} rows imported in {seconds:.1f} s{earlier}; durable at index {importer.index}")
    return {"before": before, "imported": imported, "index": importer.index, "seconds": round(seconds, 3)}


@click.command()
@click.argument("to", type=click.Path(path_type=Path), metavar="DIR", help="The folder for the files.")
@click.option(
    "--version",
    default=SERVING,
    show_default=True,
    help="A published version, `serving` (the one in use), or `live` (the newest state).",
)
@click.option(
    "--format",
    "formats",
    type=command_line.Names(FORMATS),
    default=CSV,
    show_default=True,
    help=f"Formats of the tables, with commas: {', '.join(FORMATS)}.",
)
@click.option("--exact", is_flag=True, help=EXACT_HELP)
@common
def export(to: Path, version: str, formats: tuple[str, ...], exact: bool, folder: Path) -> dict[str, Any]:
    """Write the users and items of a version of the model to files in DIR, with the factors of the model."""
    from node.admin.model.exporting import Exporter, NoVersion  # imports numpy, which the other commands do not need

    cluster = operate.load_ranking(folder)

    async def write() -> dict[str, Any]:
        async with operate.connected_to_model(cluster) as client:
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
