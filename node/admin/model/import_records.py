"""What a cluster knows about earlier imports, and how an importer reads it and adds to it.

Before its first row, an import stores a *record* in the replicated state (`node.ranking.model.import_records`). The record has an
*extent* for each file with new rows. An extent describes the whole file as it was, and says which of its rows this import
records. Earlier imports have recorded all its other rows, because an importer finishes those before it stores its record. That
stays true after a reset, which can undo an earlier import only together with the later ones.

A record has no id, no file name, and no hash that is long enough to tell the ids of one row among many."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import astuple, dataclass
from functools import partial
from itertools import count
from typing import Any, Final

import msgpack
import trio

from node.admin.model.importing import PAUSE_S, TOO_MANY_SOURCES, ImportStopped, retried
from node.admin.model.row_hashes import ANCHOR_BITS
from node.io.client.client import Client
from node.io.client.types import BadCommand, BadQuery, ClientError, Declined, Result
from node.protocol import Consistency
from node.ranking import commands, queries, switching
from node.ranking.commands import MAX_RECORD_BYTES, Status
from node.ranking.queries import source_key

_FIRST, _LAST = 1, 2
"""A long record takes several commands. The first byte of each part has these bits if it is the first part, or the last."""
_PATIENCE_MS: Final = 10_000
_CONNECTING_S: Final = 3.0


@dataclass(frozen=True, slots=True)
class Extent:
    """One file, as an import has seen it. The terms are those of `node.admin.model.row_hashes`. The fields are stored in this
    order, and a later release may only add some at the end."""

    length: int
    digest: int
    anchor_offset: int
    anchor: int
    first_s: int
    """The date of the first row. The dates are 0 if the file has none."""
    earliest_s: int
    latest_s: int
    sample_bits: int
    sample: tuple[int, ...]
    """The smallest keys of the rows in `recorded`, cut to their highest `sample_bits` bits. They cover the dates, if any."""
    sample_counts: tuple[int, ...]
    """How many of those rows have each of these."""
    runs: tuple[int, ...]
    """The hashes of the first run, the last run, and some others."""
    recorded: tuple[int, ...]
    """The start and the stop of each range of rows that this import records."""

    def own_rows(self, start: int) -> list[range]:
        """Return the positions of the rows that this import records, if the file's first row is at `start`."""
        bounds = [start + offset for offset in self.recorded]
        return list(map(range, bounds[::2], bounds[1::2], strict=True))


@dataclass(frozen=True, slots=True)
class Record:
    """One import. It is stored like `Extent`."""

    rows: int
    """The number of rows that its source has."""
    name_hash: int
    """A hash of the name of the file or the folder, without its path. 0 for a pipe."""
    beginning: int
    """A hash of the first cells of the table, whatever their roles."""
    unlearned: int
    """How many interactions the model had recorded without learning them, or had lost by a reset, when the import began."""
    is_again: bool
    options: str
    extents: tuple[Extent, ...]


@dataclass(frozen=True, slots=True)
class EarlierImport:
    """An import that no reset has undone."""

    key: str
    """Of its source (`queries.source_key`)."""
    recorded: int
    record: Record

    @property
    def is_complete(self) -> bool:
        return self.recorded >= self.record.rows


class History:
    """The imports of a cluster. `parts`, `counts`: all answers to the queries IMPORT_RECORDS and IMPORT_COUNTS. `index`: that
    of a log entry after which the state has had these."""

    def __init__(self, parts: list[tuple[str, bytes]], counts: list[tuple[str, int | None]], index: int = 0) -> None:
        self.index = index
        self.parts = len(parts)
        self._numbers = {key: number for number, (key, _) in enumerate(counts)}
        self._counts = {key: rows for key, rows in counts if rows is not None}
        self._noted = {key for key, _ in parts}
        self.imports = [EarlierImport(key, self._counts[key], one) for key, one in _records(parts) if key in self._counts]
        """The oldest first."""

    def without_records(self, after: str | None = None) -> dict[str, int]:
        """Return key -> recorded rows, for the sources of 0.8.0 and of other programs. `after`: only those that began after the
        source with this key."""
        first = -1 if after is None else self._numbers[after]
        counted = {key: rows for key, rows in self._counts.items() if rows and key not in self._noted}
        return {key: rows for key, rows in counted.items() if self._numbers[key] > first}

    def names_for(self, source: str) -> tuple[dict[str, str], str]:
        """Return key -> name for the sources that have had the rows with this hash, and a name for the next one."""
        used: dict[str, str] = {}
        for number in count(1):
            name = source if number == 1 else f"{source}/{number}"
            if source_key(name) not in self._numbers:
                break
            used[source_key(name)] = name
        return used, name


def encode(record: Record) -> list[bytes]:
    """Return the parts in which a record is stored."""
    data, size = msgpack.packb(astuple(record)), MAX_RECORD_BYTES - 1
    parts = []
    for start in range(0, len(data), size):
        flags = _FIRST * (start == 0) | _LAST * (start + size >= len(data))
        parts.append(bytes([flags]) + data[start : start + size])
    return parts


def _records(parts: list[tuple[str, bytes]]) -> list[tuple[str, Record]]:
    """The reverse of `encode`. Leaves out what an importer has not stored completely, and what other programs have stored."""
    records = []
    pieces: list[bytes] = []
    for key, part in parts:
        if part[0] & _FIRST:
            pieces = []
        pieces.append(part[1:])
        if part[0] & _LAST:
            with suppress(ValueError, TypeError):
                records.append((key, _record(msgpack.unpackb(b"".join(pieces), use_list=False))))
            pieces = []
    return records


def _record(fields: Any) -> Record:
    rows, name_hash, beginning, unlearned, is_again, options, extents = fields[:7]
    if not _are_natural((rows, name_hash, beginning, unlearned)) or type(options) is not str or not options.isprintable():
        raise ValueError
    return Record(rows, name_hash, beginning, unlearned, bool(is_again), options, tuple(map(_extent, extents)))


def _extent(fields: Any) -> Extent:
    extent = Extent(*fields[:12])
    bounds = extent.recorded
    if not _are_natural((*fields[:8], *extent.sample, *extent.sample_counts, *extent.runs, *bounds)):
        raise ValueError
    if not bounds or len(bounds) % 2 or list(bounds) != sorted(set(bounds)):
        raise ValueError
    if not max(extent.anchor_offset + 1, bounds[-1]) <= extent.length <= commands.MAX_ROW_NUMBER or extent.anchor >> ANCHOR_BITS:
        raise ValueError
    if len(extent.sample) != len(extent.sample_counts) or not max(extent.sample).bit_length() <= extent.sample_bits <= 32:
        raise ValueError
    return extent


def _are_natural(values: tuple[Any, ...]) -> bool:
    return set(map(type, values)) == {int} and min(values) >= 0


class NotAllUpgraded(Exception):
    """The cluster cannot keep records of imports yet."""


async def read_history(client: Client) -> History:
    """Raises NotAllUpgraded and ImportStopped."""
    try:
        # The records come first, so that each of them has its count.
        parts, _ = await _listed(client, queries.import_records)
        counts, index = await _listed(client, queries.import_counts)
        return History(parts, counts, index)
    except BadQuery:
        await client.query(queries.imported(""))  # every release has this query, so its refusal says that rights are lacking
        raise NotAllUpgraded("a node runs an older release (upgrade it)") from None


async def _listed(client: Client, query: Callable[[int], bytes]) -> tuple[list[Any], int]:
    """Return the entries of all pages, and the index of the last answer."""
    entries: list[Any] = []
    while True:
        ask = partial(client.query, query(len(entries)), Consistency.LINEARIZABLE, patience_ms=_PATIENCE_MS)
        answer = await retried(ask)
        total, page = msgpack.unpackb(answer.result, use_list=False)
        entries += page
        if len(entries) >= total or not page:
            return entries, answer.index


async def store(client: Client, history: History, source: str, record: Record, switched: Callable[[], None]) -> bool:
    """Add a record to the history. Returns False if the history may have changed since it was read; it must then be read again.
    Calls `switched` if the cluster has used an older format of commands until now. Raises NotAllUpgraded and ImportStopped."""
    for number, part in enumerate(encode(record), history.parts):
        try:
            outcome = await _submit(client, commands.note_import(source, part, number))
        except BadCommand as error:
            if switching.is_for_upgraded(str(error)):
                raise NotAllUpgraded(str(error).partition(": ")[2]) from None
            raise ImportStopped(f"a node refused to begin the import: {error}") from None
        except Declined as error:
            if commands.decode_result(error.result.result).status == Status.CONFLICT:
                return False
            advice = TOO_MANY_SOURCES if error.result.result == commands.TOO_MANY_IMPORTS else ""
            raise ImportStopped(f"the model refused to begin the import: {error}{advice}") from None
        except ClientError:  # the command may have been applied
            return False
        if commands.decode_result(outcome.result).fields[1]:
            switched()
    return True


async def _submit(client: Client, command: bytes) -> Result:
    """Submit a command that may need every member. A node serves before all the others have connected to it."""
    give_up_at = trio.current_time() + _CONNECTING_S
    while True:
        try:
            return await client.submit(command)
        except BadCommand as error:
            if not switching.is_for_upgraded(str(error)) or trio.current_time() > give_up_at:
                raise
        await trio.sleep(PAUSE_S)
