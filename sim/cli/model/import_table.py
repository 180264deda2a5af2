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
import trio

from node.admin.access import Access
from node.admin.errors import FAILED, ClusterError
from node.admin.interactions.options import ReadOptions
from node.admin.interactions.rows import CHUNK
from node.admin.model import requests
from node.admin.model.import_job import ImportJob
from node.admin.model.import_plan import ChangedTable, Planner
from node.admin.model.importing import ImportStopped, NoRoom, expires, model_stats
from node.admin.tables.source import UnreadableTable
from node.io.client.raft_writes import RaftWrites
from node.io.file_lookup import is_dir, is_file
from node.io.net.reactor import run_hosted
from node.io.terminal import echo
from node.ranking.settings import ModelSettings
from sim.cli import command_line
from sim.cli.cluster.options import common, say, wants_json
from sim.cli.model import expiry, floods
from sim.cli.model.reading import given_options, read, reading_of, reading_options
from sim.local import access

SHOWN_ROWS: Final = 10
_TICK_S: Final = 0.05
"""How often an import looks for commands to send again. Its commands are in flight all the time, so the usual interval would wake
the process more often than the answers do. The client of a BFT cluster keeps that interval, because its ticks also pace it."""
_AGAIN: Final = "--again records all its rows, so those count twice"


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
    help="Record all rows, although some or all of them were imported before. The model then learns from those a second time. "
    "Repeating this command records nothing more.",
)
@reading_options
@common
def import_file(file: Path, folder: Path, dry_run: bool, skip_invalid: bool, again: bool, **options: Any) -> dict[str, Any]:
    """Train the model with a table in which each row says that a user likes an item. The table can be CSV or similar text,
    JSON Lines, Parquet or xlsx, and may be compressed or in an archive.

    The format is recognised by the content, and the columns by usual names such as userId and item. Use --dry-run first to
    see how the table is understood.

    Each row is recorded exactly once. So run the same command again if the import is interrupted, or when the table has
    grown. A table that has changed in another way is refused."""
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
        self._file, self._skip_invalid = file, skip_invalid
        self._options = given_options()
        self._survey = read(file, reading, stack)

    def _refusal(self) -> UnreadableTable | None:
        """Return why the rows cannot be imported, or None if they can."""
        survey = self._survey
        if survey.skipped_rows and not self._skip_invalid:
            cause = f"{survey.table.name}: {'; '.join(survey.reasons())}. Nothing was imported"
            return UnreadableTable(f"{cause}. With --skip-invalid, the other rows are imported")
        if not survey.rows.count:
            return UnreadableTable("; ".join([*survey.describe(), "there is no row to import"]))
        return None

    def show(self) -> dict[str, Any]:
        """For --dry-run."""
        rows = self._survey.rows
        facts = self._describe(say)
        first = [
            {"user": user, "item": item, "value": value, "title": rows.titles.get(item)}
            for user, item, value in rows.first(SHOWN_ROWS)
        ]
        for row in first:
            say("  " + ", ".join(f"{role} {cell!r}" for role, cell in row.items() if cell is not None))
        if (refusal := self._refusal()) is not None:
            raise refusal
        say(f"{rows.user_count:,} users, {rows.item_count:,} items; nothing was imported (--dry-run)")
        usual = ModelSettings()
        for table, count, limit in (("users", rows.user_count, usual.max_users), ("items", rows.item_count, usual.max_items)):
            if count > limit:
                say(f"that needs a cluster whose setting max_{table} is above its default of {limit:,}, or one with expire=1")
        return {**facts, "first_rows": first}

    async def run(self, cluster: Access, again: bool) -> dict[str, Any]:
        """`again`: see --again."""
        if (refusal := self._refusal()) is not None:
            for note in self._survey.notes:  # they may say why rows are invalid
                echo(note, err=True)
            raise refusal

        began, survey = time.monotonic(), self._survey
        facts = self._describe(_announce)
        _announce(f"{survey.rows.user_count:,} users, {survey.rows.item_count:,} items")

        def tell(statement: str) -> None:
            facts["warnings"].append(statement)
            _announce(statement)

        planner = Planner(
            survey.rows, name_hash=self._name_hash(), beginning=_short_hash(survey.fingerprint()), options=self._options
        )
        async with requests.connected_to_model(cluster) as client:
            if isinstance(client.writes, RaftWrites):
                client.writes.tick_s = _TICK_S
            job = ImportJob(client, survey.rows, planner, tell, again=again)
            async with floods.watched(client, tell), expiry.reported(client):
                try:
                    await job.run()
                except ChangedTable as error:
                    raise UnreadableTable(f"{self._file}: {error}. Nothing was imported now; {_AGAIN}") from None
                return facts | _outcome(job, survey.rows.count, time.monotonic() - began)

    def _name_hash(self) -> int:
        """Return a hash that tells whether a later import has a file of the same name. The name itself may be that of a user."""
        return _short_hash(ascii(self._file.absolute().name)) if is_file(self._file) or is_dir(self._file) else 0

    def _describe(self, show: Callable[[str], None]) -> dict[str, Any]:
        survey = self._survey
        for line in (*survey.describe(), *survey.notes):
            show(line)
        return {"file": str(self._file), **survey.facts(), "warnings": list(survey.notes)}


def _short_hash(text: str) -> int:
    return int.from_bytes(hashlib.sha256(text.encode()).digest()[:8])


def _announce(line: str) -> None:
    """Print what is about to be recorded. The JSON result comes only afterwards, so with --json this goes to standard error."""
    echo(line, err=wants_json())


def _outcome(job: ImportJob, rows: int, seconds: float) -> dict[str, Any]:
    before = max(0, rows - job.imported)
    earlier = f"; {before:,} had been imported before" if before else ""
    say(f"{job.imported:,} rows imported in {seconds:.1f} s{earlier}; durable at index {job.index}")
    return {"source": job.source, "before": before, "imported": job.imported, "index": job.index, "seconds": round(seconds, 3)}
