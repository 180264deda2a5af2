"""Loads an export, or tables of factors, into the live version of the ranking model. Every step can be repeated, so an
interrupted load is simply run again."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path
from typing import Any, Final

from node.admin.errors import FAILED, ClusterError
from node.admin.interactions.steps import Step
from node.admin.model import loaded_settings
from node.admin.model.export_folder import ITEMS, MODEL_FILE, RESCUED, USERS, Facts, files_in, read_facts
from node.admin.model.factors import CHUNK_ROWS, FactorFile, FactorRow, check_fit
from node.admin.model.importing import NoRoom, check_room, expires
from node.admin.progress import Watch
from node.admin.tables.source import UnreadableTable
from node.io.client.feed import Feed
from node.io.client.types import BadCommand
from node.ranking import commands, switching
from node.ranking.batches import batches
from node.ranking.commands import MAX_HIDDEN_IDS, MAX_ROWS
from node.ranking.ids import Id
from node.ranking.settings import ONE
from node.wording import counted

type Progress = Callable[[str, int], AbstractContextManager[Watch]]
"""Like `progress.shown`."""

_DEADLINE_S: Final = 30.0
"""As for the writes of a feed."""


class Loader:
    """Create it with `of_folder` or `of_tables`, which read and check all files. They raise UnreadableTable, and OSError if there
    is no room for temporary files. `facts`: those of the export, if all of it is to be loaded."""

    def __init__(self, files: list[FactorFile], facts: Facts | None) -> None:
        self.files = files
        self.statements = [note for file in files for note in file.warnings]
        """What the user should know about the result."""
        self._facts = facts
        self._index = 0
        """The latest log entry with a command that was not sent through the feed."""

        rescues = [file.facts for file in files if file.facts and file.facts.rescued]
        self.is_rescued = bool(rescues)
        if rescues:
            self.statements.append(RESCUED.format(index=rescues[0].last_index))
        if facts:
            for table, exported in ((USERS, facts.users), (ITEMS, facts.items)):
                if (found := len(self._ids(table))) != exported:
                    self.statements.append(f"the export had {exported:,} {table}, and its folder now has {found:,}")

    @classmethod
    def of_tables(cls, paths: Mapping[str, Path], stack: ExitStack, step: Step) -> Loader:
        """`paths`: table -> file."""
        return cls([FactorFile(table, path, stack, step) for table, path in paths.items()], None)

    @classmethod
    def of_folder(cls, folder: Path, stack: ExitStack, step: Step) -> Loader:
        facts, files = read_facts(folder), []
        for table, paths in files_in(folder).items():
            file, *others = (FactorFile(table, path, stack, step, with_counts=facts is not None) for path in paths)
            if others and others[0].digest() != file.digest():
                raise UnreadableTable(
                    f"{file.name} and {others[0].name} have different rows. Nothing was loaded",
                    "remove the files of the format that is out of date",
                )
            files.append(file)
        return cls(files, facts)

    def _ids(self, table: str) -> set[Id]:
        return next((file.ids for file in self.files if file.table == table), set())

    async def load(self, feed: Feed, progress: Progress) -> int:
        """Returns the index of the last log entry. Raises UnreadableTable and NoRoom before anything is changed. Raises
        ClusterError, and what the writes of a feed raise."""
        stats = await feed.stats()
        is_empty = not (stats["users"] or stats["items"] or stats["recorded"])
        changes = self._new_settings(stats) if is_empty else {}
        settings = stats["settings"] | changes
        check_fit(self.files, settings["factors"])
        if is_empty:
            self._check_limits(settings)
        else:
            self.statements += await check_room(feed.client, self._ids(USERS), self._ids(ITEMS))

        # The cluster may refuse this step, so it is the first that changes anything.
        has_counts = await self._inherit(feed, stats)
        if changes:
            await feed.configure(**changes)
            self.statements.append(f"settings from the export: {_assignments(changes)}")
        if self._facts and (own := loaded_settings.differing(self._facts, settings)):
            self.statements.append(f"settings that differ from the export's: {_assignments(own)}")
        if is_empty and self._facts and self._facts.frozen:
            await feed.freeze()
            self.statements.append("learning is frozen, as it was in the exported model")

        await self._hide_in_advance(feed, stats)
        for file in self.files:
            with progress(f"loading {file.table}", len(file.ids)) as watch:
                await _send_rows(feed, file, watch)
        if self._facts:
            await feed.hide(self._facts.hidden_ids)

        # A node converts recent popularity by the number of items, so all of them must exist first.
        for file in self.files if has_counts else ():
            with progress(f"loading the counts of {file.table}", len(file.ids)) as watch:
                await self._send_counts(feed, file, watch, settings)
        return max(self._index, feed.written)

    def _new_settings(self, stats: Mapping[str, Any]) -> dict[str, int]:
        if self._facts is None:
            return {}
        needed = {f"max_{file.table}": len(file.ids) for file in self.files}
        needed["factors"] = max(file.widest for file in self.files)
        try:
            return loaded_settings.for_new_model(self._facts, stats, needed)
        except ValueError as error:
            cause = f"the settings in {MODEL_FILE} do not fit this model: {error}. Nothing was loaded"
            raise UnreadableTable(cause, "correct the file, or configure the model") from None

    def _check_limits(self, settings: Mapping[str, int]) -> None:
        """Like `check_room`, for an empty model that is going to have these settings."""
        for file in self.files:
            name = f"max_{file.table}"
            if len(file.ids) <= settings[name]:
                continue
            cause = f"{file.name} has {len(file.ids):,} {file.table}, and {name} is {settings[name]:,}"
            if not settings.get("expire"):
                raise NoRoom(f"{cause}. Nothing was changed. Raise that limit with `ridethrough model configure`")
            self.statements.append(f"{cause}, so some of them expire")

    async def _inherit(self, feed: Feed, stats: Mapping[str, Any]) -> bool:
        """Let the model take over the export's number of interactions. Returns whether it is to get the other counts, too."""
        facts = self._facts
        if facts is None or not facts.interactions:
            return False
        if stats["recorded"]:
            # Counts of another time or place would replace what the model knows of its present users.
            self.statements.append("the model has recorded interactions, so it keeps its own popularity and counts")
            return False
        if stats["rules"] < 3:
            self.statements.append("popularity and counts are left out, because only a model with rules=3 can take them")
            return False
        try:
            await self._submit(feed, [commands.inherit(facts.interactions, facts.popularity_phase)])
        except BadCommand as error:
            # A leader of 0.8.0 does not know the command at all, and its advice is about another problem.
            why = str(error) if switching.is_for_upgraded(str(error)) else "a node runs an older release (upgrade it)"
            raise ClusterError(
                f"nothing was loaded, because the cluster cannot take popularity and counts yet: {why}. "
                "To load the tables without them, give --users and --items",
                FAILED,
            ) from None
        return True

    async def _hide_in_advance(self, feed: Feed, stats: Mapping[str, Any]) -> None:
        """Hide what the files hide, before any row can raise its rank. Nothing is ever unhidden, because the model may have a
        newer reason than the files."""
        hidden: list[Id] = [item for file in self.files for item in file.hidden]
        hidden += self._facts.hidden_ids if self._facts else []
        if not hidden:
            return
        # Only so many ids can be hidden while they are no items. Any others are hidden just before their rows are sent.
        room = max(MAX_HIDDEN_IDS - CHUNK_ROWS - stats["hidden"], 0)
        result = await feed.hide(hidden if stats["model"] < 3 else hidden[:room])
        if result.unknown and stats["model"] < 3:
            raise ClusterError(
                f"no rows were loaded: the files hide {counted(result.unknown, 'new id')}, and model 2 can hide an item only "
                "after it has begun to rank it; switch with `ridethrough model configure model=3`",
                FAILED,
            )
        self.statements.append(f"{counted(len(hidden), 'item')} hidden, as the files say")

    async def _send_counts(self, feed: Feed, file: FactorFile, watch: Watch, settings: Mapping[str, int]) -> None:
        votes_per_count = 0.0
        if file.table == ITEMS and self._facts and self._facts.model == 1:
            # Model 1 ranks by its plain counts. As in a switch to a later model, they become at most one half-life of votes.
            total = sum(row.total for chunk in file.chunks(CHUNK_ROWS) for row in chunk)
            votes_per_count = ONE * settings["half_life"] / max(total, settings["half_life"])

        done = 0
        for chunk in file.chunks(CHUNK_ROWS):
            await self._submit(feed, _count_commands(file.table, chunk, votes_per_count))
            done += len(chunk)
            watch(done, "")

    async def _submit(self, feed: Feed, batch: Sequence[bytes]) -> None:
        results = await feed.client.submit_many(batch, deadline_s=_DEADLINE_S)
        self._index = results[-1].index


async def _send_rows(feed: Feed, file: FactorFile, watch: Watch) -> None:
    """Replace the rows in the model. Factors that the file lacks become zero, because learned ones would not fit the others."""
    done = 0
    for chunk in file.chunks(_rows_at_once(file.table, await feed.stats())):
        if file.table == USERS:
            await feed.set_factors("user", {row.id: row.factors for row in chunk})
        else:
            await feed.hide([row.id for row in chunk if row.is_hidden])
            await feed.set_factors("item", {row.id: row.factors for row in chunk})
            await feed.set_factors("history", {row.id: row.history or [0] for row in chunk})
            await feed.set_factors("bias", {row.id: [row.bias] for row in chunk})
            await feed.set_titles({row.id: row.title for row in chunk if row.title})
        done += len(chunk)
        watch(done, "")


def _rows_at_once(table: str, stats: Mapping[str, Any]) -> int:
    """Return how many rows of a table to send together to the model with these statistics."""
    if not expires(stats):
        return CHUNK_ROWS
    # An item is written by up to four commands. If it expired between them, it would come back with random factors. So a chunk
    # is no larger than one command, and fits well into the fifth of the model that its regulars leave to new ids.
    room: int = stats["settings"][f"max_{table}"] - (stats["hidden"] if table == ITEMS else 0)
    return min(max(room // 8, 1), MAX_ROWS)


def _count_commands(table: str, rows: Sequence[FactorRow], votes_per_count: float) -> list[bytes]:
    """`votes_per_count`: the recent popularity in Q16 that an item without any gets for each unit of its popularity."""
    ids, totals = [row.id for row in rows], [row.total for row in rows]
    votes = [row.recent_votes or round(max(row.total, 0) * votes_per_count) for row in rows]

    def encode(start: int, stop: int) -> bytes:
        if table == USERS:
            return commands.user_counts(ids[start:stop], totals[start:stop])
        return commands.item_counts(ids[start:stop], totals[start:stop], votes[start:stop])

    return [command for _, command in batches(len(rows), encode)]


def _assignments(settings: Mapping[str, int]) -> str:
    return " ".join(f"{name}={value}" for name, value in settings.items())
