"""The command `import` of `ridethrough model`."""

import gc
import hashlib
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import click
import msgpack
import trio

from node.admin import progress
from node.admin.access import Access
from node.admin.errors import FAILED, ClusterError
from node.admin.interactions.options import ReadOptions
from node.admin.interactions.reader import Survey
from node.admin.interactions.rows import CHUNK, Rows
from node.admin.model import requests
from node.admin.model.import_notes import ImportNote, Notebook
from node.admin.model.importing import (
    Importer,
    ImportStopped,
    NoRoom,
    check_room,
    expires,
    model_stats,
    source_of_round,
    titles_to_set,
    unlearned,
)
from node.admin.tables.source import UnreadableTable
from node.io.client.client import Client
from node.io.client.raft_writes import RaftWrites
from node.io.net.reactor import run_hosted
from node.io.terminal import echo
from node.ranking.settings import ModelSettings
from node.ranking.switching import NEEDS_MODEL_2
from sim.cli import command_line
from sim.cli.cluster.options import common, say, wants_json
from sim.cli.model import expiry, floods
from sim.cli.model.reading import given_options, read, reading_of, reading_options
from sim.local import access

SHOWN_ROWS: Final = 10
_TICK_S: Final = 0.05
"""How often an import looks for commands to send again. Its commands are in flight all the time, so the usual interval would wake
the process more often than the answers do. The client of a BFT cluster keeps that interval, because its ticks also pace it."""
_AGAIN: Final = "give --again to record these rows in addition"


@click.command("import")
@click.argument(
    "file",
    type=click.Path(path_type=Path, allow_dash=True),
    help="A file with the table, a folder with its parts, or `-` for standard input.",
)
@click.option(
    "--dry-run", is_flag=True, help="Only check the file, and show how its first rows are understood. This needs no cluster."
)
@click.option("--skip-invalid", is_flag=True, help="Skip invalid rows instead of refusing the whole file.")
@click.option(
    "--again",
    is_flag=True,
    help="Record the rows of a file although it was imported before. The model then learns from them a second time, unless it "
    "was frozen during the first import or has been reset since.",
)
@reading_options
@common
def import_file(file: Path, folder: Path, dry_run: bool, skip_invalid: bool, again: bool, **options: Any) -> dict[str, Any]:
    """Train the model with a table in which each row says that a user likes an item. The table can be CSV or similar text,
    JSON Lines, Parquet or xlsx, and may be compressed or in an archive.

    The format is recognised by the content, and the columns by usual names such as userId and item. Use --dry-run first to
    see how the table is understood.

    If the import is interrupted, run the same command again. Each row is recorded exactly once."""
    reading = reading_of(options)
    cluster = None if dry_run else requests.require_model(access.load(folder))
    try:
        with ExitStack() as stack:
            _collect_less_garbage(stack)
            job = _Import(file, _for_model(reading, cluster), skip_invalid, stack)
            # The importer sends from callbacks, so in this loop neither an answer nor a timer of the client wakes a task.
            run = run_hosted if sys.platform == "linux" else trio.run
            return job.show() if cluster is None else run(job.run, cluster, again)
    except (UnreadableTable, NoRoom) as error:
        raise click.UsageError(str(error)) from None  # no ClusterError, because backquotes in it are the file's
    except ImportStopped as error:
        raise ClusterError(f"{error}; the same command continues where this one stopped", FAILED) from None
    except BaseException as error:
        if command_line.interrupted(error):
            echo("interrupted; the same command continues where this one stopped", err=True)
        raise


def _collect_less_garbage(stack: ExitStack) -> None:
    """Spare the garbage collector work that finds nothing. `stack` restores its thresholds."""
    # Each full collection, also those at the exit, would visit all that the modules have created.
    gc.freeze()
    # The rows of a chunk have no cycles and are freed together, so they should not start a collection.
    stack.callback(gc.set_threshold, *gc.get_threshold())
    gc.set_threshold(5 * CHUNK)


def _for_model(reading: ReadOptions, cluster: Access | None) -> ReadOptions:
    """Add what the cluster's model takes, so that a file with more is refused early. If the cluster does not answer now, the file
    is compared with it later."""

    async def ask(cluster: Access) -> ReadOptions | None:
        with suppress(ClusterError), trio.move_on_after(3):
            async with requests.connected_to_model(cluster) as client:
                stats = await model_stats(client)
                binding = () if expires(stats) else ("max_users", "max_items")
                limits = {name: stats["settings"][name] for name in binding}
                return replace(reading, negative=stats["model"] > 1, **limits)
        return None

    return (cluster and trio.run(ask, cluster)) or replace(reading, negative=True)


class _Import:
    """Reads a file, and shows or records its rows. Raises UnreadableTable if the file is no table of interactions."""

    def __init__(self, file: Path, reading: ReadOptions, skip_invalid: bool, stack: ExitStack) -> None:
        self._file, self._reading, self._skip_invalid = file, reading, skip_invalid
        self._options = given_options()
        self._survey = read(file, reading, stack)

    def _refusal(self) -> UnreadableTable | None:
        """Return why the rows cannot be imported, or None if they can."""
        survey, source = self._survey, self._survey
        if source.skipped_rows and not self._skip_invalid:
            cause = f"{source.table.name}: {'; '.join(source.reasons())}. Nothing was imported"
            return UnreadableTable(f"{cause}. With --skip-invalid, the other rows are imported")
        if not survey.rows.count:
            return UnreadableTable("; ".join([*survey.describe(), "there is no row to import"]))
        return None

    def show(self) -> dict[str, Any]:
        """For --dry-run."""
        survey = self._survey
        facts = self._describe(survey, say)
        first = [
            {"user": user, "item": item, "value": value, "title": survey.rows.titles.get(item)}
            for user, item, value in survey.rows.first(SHOWN_ROWS)
        ]
        for row in first:
            say("  " + ", ".join(f"{role} {cell!r}" for role, cell in row.items() if cell is not None))
        if (refusal := self._refusal()) is not None:
            raise refusal
        say(f"{survey.rows.user_count:,} users, {survey.rows.item_count:,} items; nothing was imported (--dry-run)")
        usual = ModelSettings()
        for table, count, limit in (
            ("users", survey.rows.user_count, usual.max_users),
            ("items", survey.rows.item_count, usual.max_items),
        ):
            if count > limit:
                say(f"that needs a cluster whose setting max_{table} is above its default of {limit:,}, or one with expire=1")
        return {**facts, "first_rows": first}

    async def run(self, cluster: Access, again: bool) -> dict[str, Any]:
        """`again`: see --again."""
        if (refusal := self._refusal()) is not None:
            for warning in self._survey.notes:  # they may say why rows are invalid
                echo(f"warning: {warning}", err=True)
            raise refusal

        began = time.monotonic()
        notes = Notebook(cluster.folder, None if cluster.local else cluster.address.cluster)
        async with requests.connected_to_model(cluster) as client:
            if isinstance(client.writes, RaftWrites):
                client.writes.tick_s = _TICK_S
            return await self._record(client, self._survey, notes, again=again, began=began)

    async def _record(self, client: Client, survey: Survey, notes: Notebook, *, again: bool, began: float) -> dict[str, Any]:
        files = self._hashed_files(survey)
        note = self._note(survey, files)
        before = await Importer(client, note.source).begin()
        stats = await model_stats(client)
        if not before and not again and stats["recorded"]:
            await self._check_notes(client, notes, note, files, survey)
        if before == survey.rows.count:
            note = replace(note, source=await _next_round(client, survey, _related(notes, note), stats, again=again))
        importer = Importer(client, note.source)
        if await importer.begin() < survey.rows.count:
            survey.notes += await check_room(client, survey.rows.users, survey.rows.items)
            if stats["frozen"]:
                survey.notes.append("the model is frozen, so it does not learn these rows; --again repeats them afterwards")
        if survey.rows.dislikes and stats["model"] == 1:
            raise ClusterError(f"the file has negative values: {NEEDS_MODEL_2}")
        facts = self._describe(survey, _announce)
        _announce(f"{survey.rows.user_count:,} users, {survey.rows.item_count:,} items")
        _keep_note(notes, note if importer.recorded else replace(note, unlearned=unlearned(stats)), survey)
        # A title creates its item. Where ids expire, that item could be dropped, with its title, before its first row arrives.
        titles_come_last = expires(stats)
        if survey.rows.titles and not titles_come_last:
            if before:  # setting them again would bring back items that were deleted since
                say("titles are left as they are, because these rows were imported before")
            else:
                await importer.set_titles(survey.rows.titles)
        async with floods.watched(client, survey.notes), expiry.reported(client):
            facts |= await _send(importer, survey.rows, began)
            if survey.rows.titles and titles_come_last:
                # Even a complete import sets missing titles, because it may have been interrupted after its last row.
                await importer.set_titles(await titles_to_set(client, survey.rows.titles, overwrite=before < survey.rows.count))
        return facts

    def _note(self, survey: Survey, files: dict[str, str]) -> ImportNote:
        return ImportNote(
            table=survey.fingerprint(),
            parts=list(files),
            source=_source(survey.rows),
            file=str(self._file),
            options=self._options,
        )

    def _hashed_files(self, survey: Survey) -> dict[str, str]:
        """Return hash -> name, for the files of the table."""
        return {}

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
            name = shared[0] if shared else survey.table.name
            if len(shared) > 1:
                name += f" and {len(shared) - 1:,} more"
            how = f"with {other.options}" if other.options else "without options"
            raise UnreadableTable(
                f"{name}: imported before, when {recorded:,} rows were recorded from {other.file} {how}. Nothing was imported "
                "now. If the earlier import was interrupted, repeat it with the same options. Otherwise name only new files, or "
                f"{_AGAIN}"
            )
        if changed is not None:
            survey.notes.append(f"the table begins like {changed}, which was imported before; rows that both have count twice")

    def _describe(self, survey: Survey, show: Callable[[str], None]) -> dict[str, Any]:
        for line in survey.describe():
            show(line)
        for note in survey.notes:
            show(note)
        return self._facts(survey)

    def _facts(self, survey: Survey) -> dict[str, Any]:
        return {"file": str(self._file), **survey.facts()}


def _source(rows: Rows) -> str:
    digest = hashlib.sha256()
    for chunk in rows.chunks():
        digest.update(b"".join(map(msgpack.packb, chunk)))
    return f"rows/{digest.hexdigest()}"


def _announce(line: str) -> None:
    """Print what is about to be recorded. The JSON result comes only afterwards, so with --json this goes to standard error."""
    echo(line, err=wants_json())


def _related(notes: Notebook, note: ImportNote) -> list[ImportNote]:
    with suppress(OSError):
        return notes.related(note)
    return []


async def _next_round(client: Client, survey: Survey, notes: list[ImportNote], stats: dict[str, Any], *, again: bool) -> str:
    """Return the source under which to record rows that the cluster has counted completely.

    The count includes rows that a frozen model has not learned, and before model 3 also those that a reset has undone. So --again
    records them under a new name. It does so only if the model has lost that many interactions since, because repeating a command
    that has finished must do no harm."""
    rows, number = survey.rows, 1
    while recorded := await Importer(client, source_of_round(_source(rows), number + 1)).begin():
        number += 1
        if recorded < rows.count and again:
            return source_of_round(_source(rows), number)
    last = source_of_round(_source(rows), number)
    unlearned_then = max([(number - 1) * rows.count, *(note.unlearned for note in notes if note.source == last)])
    may_be_lost = unlearned(stats) - unlearned_then >= rows.count
    if may_be_lost and again and not stats["frozen"]:
        return source_of_round(_source(rows), number + 1)
    if may_be_lost:
        when = "once the model is no longer frozen, " if stats["frozen"] else ""
        survey.notes.append(
            f"these rows were imported before, but the model may lack them after a freeze or a reset; {when}--again repeats them"
        )
    elif again:
        survey.notes.append("--again records nothing, because the model has learned these rows, or a part of them, already")
    return _source(rows)


def _keep_note(notes: Notebook, note: ImportNote, survey: Survey) -> None:
    try:
        notes.add(note)
    except OSError as error:
        warning = f"this import cannot be noted ({error}), so one of the same file with other options will not be refused"
        survey.notes.append(warning)
        echo(f"warning: {warning}", err=True)


async def _send(importer: Importer, rows: Rows, began: float) -> dict[str, Any]:
    before = importer.recorded
    with progress.shown("importing", rows.count, before) as importer.watch:
        await importer.add(rows.chunks())
    imported, seconds = importer.recorded - before, time.monotonic() - began
    earlier = f"; {before:,} had been imported before" if before else ""
    say(f"{imported:,} rows imported in {seconds:.1f} s{earlier}; durable at index {importer.index}")
    return {"before": before, "imported": imported, "index": importer.index, "seconds": round(seconds, 3)}
