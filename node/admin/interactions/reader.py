"""Reads interactions from a table, for `import` and for the training data of drills."""

import hashlib
import operator
import shlex
import tempfile
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgpack

from node.admin.interactions import columns
from node.admin.interactions.columns import Chosen, find_columns, joined_columns, knows_header, missing
from node.admin.interactions.events import EventType, Weigher, Weights, is_empty
from node.admin.interactions.joined_cells import joined_id, joined_time
from node.admin.interactions.rivals import FEW_IDS, Judge
from node.admin.interactions.time_order import Sorter, Ties, TimedRows, with_shuffled_ties
from node.admin.tables.batch import Batch, selected
from node.admin.tables.cells import BadCell, Ids, Numbers, Times
from node.admin.tables.column_reader import REMEMBERED_CELLS, REMEMBERED_NAMES, ColumnReader
from node.admin.tables.dates import ORDERS, are_recent
from node.admin.tables.readers import SAMPLE, Format, open_table
from node.admin.tables.source import UnreadableTable, listed
from node.ranking.commands import MAX_TITLE_BYTES, MAX_VALUE
from node.ranking.ids import Id
from node.wording import counted, plural

type Interaction = tuple[Id, Id, int]
"""User, item, value."""
Watch = Callable[[float], None]
"""Called from time to time with the share of a step that is done, from 0 to 1."""
Step = Callable[[str], AbstractContextManager[Watch]]
"""Shows the progress of the step with this name."""

CHUNK: Final = 4096
"""Maximum number of interactions in a chunk."""
MAX_IDS: Final = 1 << 24
"""The highest limit on users or items that a model can have."""
EXAMPLES: Final = 3
"""How many line numbers are shown for each reason to skip rows."""
MANY_ROWS: Final = 100
"""From this number of rows on, it is suspicious if no item occurs twice, or if there are very few users or items."""


def unwatched(what: str) -> AbstractContextManager[Watch]:
    return nullcontext(lambda share: None)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadOptions:
    """How the user wants a file to be read."""

    columns: Chosen = field(default_factory=dict)
    form: Format = field(default_factory=Format)
    scale: int = 1
    """Values are multiplied by this."""
    least: float | None = None
    """Rows with a lower value in the file are left out."""
    min_rating: float | None = None
    weights: Weights = field(default_factory=dict)
    time_format: str | None = None
    decimal: str | None = None
    exact_ids: bool = False
    negative: bool = False
    """Whether the model takes negative values."""
    max_users: int = MAX_IDS
    max_items: int = MAX_IDS
    for_prediction: bool = False
    """The order must not give away what comes next. So a column of times is used even if it was only recognised, and rows with
    the same time are shuffled if the file has them in the order of their items."""


@dataclass(slots=True)
class Reason:
    """Why rows are skipped."""

    text: str
    row: str
    """The first such row."""
    count: int = 0
    first: list[int] = field(default_factory=list)
    """Numbers of the first such rows."""


class _Skip(NamedTuple):
    """An invalid row. The fields after the first are the arguments of `InteractionFile._skip`."""

    position: int
    """How many well-formed rows of its batch come before it."""
    number: int
    why: str
    example: str
    row: str


class InteractionFile:
    """A table with one interaction in each row. All methods raise UnreadableTable."""

    def __init__(
        self,
        path: Path,
        reading: ReadOptions,
        stack: ExitStack,
        watch: Watch = lambda share: None,
        fallback: Chosen | None = None,
    ) -> None:
        """`stack` closes the file. `fallback`: see `find_columns`."""
        self.reading = reading
        self.table = open_table(path, reading.form, partial(knows_header, reading.columns), stack, watch)
        self.places = find_columns(self.table, reading.columns, fallback)
        """Role -> position, of the columns that were chosen or recognised."""
        self.joined = joined_columns(self.table, reading.columns)
        """Role -> positions, if several columns have the role together."""
        self.skipped: dict[str, Reason] = {}
        self._ids: list[Ids] = []

    def column(self, role: str) -> str:
        """Return the name of a column for messages."""
        return "+".join(map(self._name, self.parts(role)))

    def _name(self, place: int) -> str:
        name = self.table.columns[place]
        return name if name and self.table.has_header is not False else f"column {place + 1}"

    def parts(self, role: str) -> tuple[int, ...]:
        """Return the positions of the columns that have a role."""
        return self.joined.get(role) or (self.places[role],)

    def sample(self, role: str) -> list[Any]:
        """Return the first cells of a column."""
        return self._sample(self.places[role])

    def _sample(self, place: int) -> list[Any]:
        return [row[1] for row in self.table.sample((self.places["user"], place))]

    def fingerprint(self) -> str:
        """Return a hash of the first rows, which does not depend on the roles of the columns."""
        try:
            rows = self.table.sample(range(len(self.table.columns)))
        except UnreadableTable:  # a column that is not used
            rows = self.table.sample((self.places["user"], self.places["item"]))
        texts = [["" if cell is None else str(cell) for cell in row] for row in rows]
        return hashlib.sha256(ascii(texts).encode()).hexdigest()

    def reader(self, role: str) -> Callable[[Any], Any]:
        """Return the function that understands the cells of a column. It raises BadCell."""
        if role not in self.places:
            raise missing(self.table, role)
        if role in self.joined:
            return self._joined_reader(role)
        return self.reader_at(role, self.places[role])

    def reader_at(self, role: str, place: int) -> Callable[[Any], Any]:
        """Like `reader`, for the column at this position."""
        where, sample = f"{self.table.name}, {self._name(place)}", self._sample(place)
        if role in ("user", "item"):
            self._ids.append(Ids(self._name(place), sample, self.reading.exact_ids))
            return self._ids[-1]
        if role == "time":
            cells = (row[1] for _, row in self.table.rows((self.places["user"], place)) if not isinstance(row, str))
            return Times(where, sample, self.reading.time_format, lambda: cells, notes=self.table.notes)
        if role == "title":
            return title_of
        numbers = Numbers(where, sample, self.table.separator, self.reading.decimal)
        if role == "value" and place in self.table.late_columns:
            self.table.notes.append(f"only a part of the table has {self._name(place)}; in rows without it, it counts as 1")
            return lambda cell: 1.0 if cell is None else numbers(cell)
        return numbers

    def _joined_reader(self, role: str) -> Callable[[Any], Any]:
        if role != "time":
            return partial(joined_id, [self.reader_at(role, place) for place in self.joined[role]])

        def texts() -> Iterator[str | None]:
            return (joined_time(cells) for _, cells in self.table.rows(self.joined[role]) if not isinstance(cells, str))

        where, sample = f"{self.table.name}, {self.column(role)}", list(islice(texts(), SAMPLE))
        times = Times(where, sample, self.reading.time_format, texts, notes=self.table.notes)
        return lambda cells: times(joined_time(cells))

    def guess_time(self, watch: Watch = lambda share: None, *, is_used: bool) -> None:
        """Give the role `time` to a column such as `click_timestamp`, if its cells confirm that. `is_used`: the rows will be
        sorted by it. Then all cells are checked, because a guess must not make a row invalid, and a note tells the outcome."""
        judge = Judge(self.table, self.places, self.reading.columns, watch, weights={})
        try:
            candidates = judge.possible_times()
        except UnreadableTable:  # a column of Parquet may have values that Python lacks, which matters only if it is used
            return
        if not candidates:
            return
        known_notes = len(self.table.notes)
        is_found = any(self._try_time(parts, watch, all_rows=is_used) for parts in candidates)
        del self.table.notes[known_notes:]  # they are about all candidates; reading the chosen one brings its own again
        if not is_used:
            return
        if is_found:
            note = f"the times are taken from {self.column('time')}, which is only a guess; --time confirms or changes that"
        else:
            name = self._name(candidates[0][-1])
            note = f"{name} is not used, because not every row has a clear time in it; {shlex.join(['--time', name])} uses it"
        self.table.notes.append(note)

    def _try_time(self, parts: tuple[int, ...], watch: Watch, *, all_rows: bool) -> bool:
        """Give the role `time` to a column, or to a day and a time of day, if the cells are times. Returns whether they are."""
        self.places["time"] = parts[-1]
        if len(parts) > 1:
            self.joined["time"] = parts
        with suppress(UnreadableTable):
            read = ColumnReader(self.reader("time"))
            for batch in islice(self.table.batches([self.places["user"], *parts]), None if all_rows else 1):
                watch(self.table.share_read)
                times = read(batch.columns[1] if len(parts) == 1 else list(zip(*batch.columns[1:], strict=True)))
                if times.refused or times.failure or not are_recent(times.values):
                    break
            else:
                return True
        del self.places["time"]
        self.joined.pop("time", None)
        return False

    def rows(self, readers: dict[str, Callable[[Any], Any]], step: Step = unwatched) -> Iterator[Sequence[Any]]:
        """Yield what `readers` (role -> function) make of each row. Rows that they refuse go to `skipped`."""
        for batch in self.batches(readers, step):
            yield from zip(*batch.values(), strict=True)

    def batches(
        self, readers: dict[str, Callable[[Any], Any]], step: Step = unwatched, weigher: Weigher | None = None
    ) -> Generator[dict[str, Sequence[Any]]]:
        """Like `rows`, but yield role -> column for many rows at once. The functions must suit a `ColumnReader`. `weigher` sees a
        row first, so that one which is left out needs no ids; its results are the column `types`."""
        column_readers = {
            role: ColumnReader(read, REMEMBERED_NAMES if role in ("user", "item", "title") else REMEMBERED_CELLS)
            for role, read in readers.items()
        }
        roles = [*readers, *(role for role in ("event", "label", "order") if weigher and role in self.places)]
        parts = [self.parts(role) for role in roles]
        with step("reading") as watch:
            for batch in self.table.batches([*places for places in parts]):
                watch(self.table.share_read)
                rest = iter(batch.columns)
                # The cell of joined columns is a tuple.
                batch.columns = [
                    next(rest) if len(places) == 1 else list(zip(*islice(rest, len(places)), strict=True)) for places in parts
                ]
                values, failure = self._understood(batch, column_readers, weigher)
                yield values
                if failure is not None:
                    raise failure

    def _understood(
        self, batch: Batch, readers: dict[str, ColumnReader], weigher: Weigher | None
    ) -> tuple[dict[str, Sequence[Any]], UnreadableTable | None]:
        """Return the values of the valid rows before the first error, and that error, if any.

        A column is read only in the rows that the columns before it have left. So each reader sees the same cells as if the table
        were read row by row, and the last error that is found is the first in the file."""
        skips = [_Skip(at, number, self.table.malformed, repr(text[:60]), text) for at, number, text in batch.malformed]
        positions: Sequence[int] = range(len(batch.numbers))
        cells, failure = batch.columns[: len(readers)], None
        values: dict[str, Sequence[Any]] = {}
        if weigher is not None:
            items = [joined[-1] for joined in cells[1]] if "item" in self.joined else cells[1]
            read = weigher(items, batch.columns[len(readers) :])
            positions, values["types"], *cells = selected([positions, read.values, *cells], read.values)
            failure = read.failure
        for place, (role, reader) in enumerate(readers.items()):
            read = reader(cells[place])
            if read.refused or read.failure:
                skips += [self._refusal(batch, positions[at], place, role, why) for at, why in read.refused.items()]
                accepted, failure = read.accepted, read.failure or failure
                positions, *cells = selected([positions, *cells], accepted)
                values = _only(values, accepted)
            values[role] = read.values
        for skip in sorted(skips, key=lambda skip: skip.position):
            self._skip(*skip[1:])
        return values, failure

    def _refusal(self, batch: Batch, position: int, place: int, role: str, why: str) -> _Skip:
        """Describe the row at `position`, whose cell in the column at `place` was refused."""
        cells = [column[position] for column in batch.columns]
        cell, number, whole = cells[place], batch.numbers[position], ",".join(map(str, cells))
        if cell is None or cell == "":
            return _Skip(position, number, f"{self.column(role)} is empty", "", whole)
        return _Skip(position, number, f"{self.column(role)} {why}", repr(cell)[:40], whole)

    def _skip(self, number: int, why: str, example: str, row: str) -> None:
        """`why`: what is wrong, and after a semicolon what to do. The example stands between the two."""
        if why not in self.skipped:
            problem, semicolon, advice = why.partition("; ")
            self.skipped[why] = Reason(f"{problem} (such as {example}){semicolon}{advice}" if example else why, row[:80])
        reason = self.skipped[why]
        reason.count += 1
        if len(reason.first) < EXAMPLES:
            reason.first.append(number)

    @property
    def skipped_rows(self) -> int:
        return sum(reason.count for reason in self.skipped.values())

    def reasons(self) -> list[str]:
        """Return a text for each reason why rows are invalid."""
        lines = []
        for reason in self.skipped.values():
            more = ", ..." if reason.count > len(reason.first) else ""
            where = f"{plural(self.table.row_name, reason.count)} {', '.join(map(self.table.locate, reason.first))}{more}"
            lines.append(f"{counted(reason.count, 'invalid row')}, {where}: {reason.text}")
        return lines

    def notes(self) -> list[str]:
        """Return what was assumed or corrected in the rows that were read."""
        doubtful = columns.named(self.table, columns.DOUBTFUL)
        doubtful += columns.prefixed_ids(self.table, "user") + columns.prefixed_ids(self.table, "item")
        guesses = [
            f"the {role}s are taken from {self.column(role)}, which is only a guess; --{role} confirms or changes that"
            for role in ("user", "item")
            if self.places[role] in doubtful and self.reading.columns.get(role) is None
        ]
        return [*self.table.notes, *(note for ids in self._ids for note in ids.notes.values()), *guesses]


def _only(batch: dict[str, Sequence[Any]], wanted: Sequence[object]) -> dict[str, Sequence[Any]]:
    """Return role -> column, with only the rows for which `wanted` is true."""
    return dict(zip(batch, selected(batch.values(), wanted), strict=True))


def title_of(cell: Any) -> str:
    """Return a title that a command accepts: a text, cut off at the maximum length."""
    if isinstance(cell, float):
        if cell != cell:  # NaN
            cell = None
        elif cell.is_integer():
            cell = int(cell)
    if cell is None:
        text = ""
    elif isinstance(cell, bytes):
        text = cell.decode(errors="replace")
    else:
        text = str(cell)
    if text in ("NULL", "\\N", "NA", "NaN"):
        return ""
    return text.replace("\0", "").strip().encode(errors="replace")[:MAX_TITLE_BYTES].decode(errors="ignore")


class Rows:
    """The interactions of an import, in a temporary file. So what is sent is what was checked, even if the user's file changes.

    `source` is their hash. An import continues only with the same rows, whatever the file is called and how it is saved."""

    def __init__(self, rows: Iterable[Sequence[Any]], stack: ExitStack) -> None:
        self._file = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
        self.count = 0
        self._digest = hashlib.sha256()
        rest = iter(rows)
        while chunk := list(islice(rest, CHUNK)):
            self.add(chunk)

    @property
    def source(self) -> str:
        return f"rows/{self._digest.hexdigest()}"

    def add(self, rows: Sequence[Sequence[Any]]) -> None:
        """Append rows. All must be added before the first is read."""
        packer = msgpack.Packer()
        # Behind its header, an array consists of its packed elements.
        self.add_packed(packer.pack(rows)[len(packer.pack_array_header(len(rows))) :], len(rows))

    def add_packed(self, packed: bytes, count: int) -> None:
        """Like `add`, for `count` rows that were packed with msgpack one by one."""
        self.count += count
        self._digest.update(packed)
        self._file.write(packed)

    def chunks(self) -> Iterator[list[Interaction]]:
        """Yield the interactions in order."""
        self._file.seek(0)
        rows = msgpack.Unpacker(self._file, use_list=False, read_size=16 << 10)
        while chunk := list(islice(rows, CHUNK)):
            yield chunk


def _two_spellings_of_an_address(ids: Iterable[Id]) -> str:
    """Return two email addresses that differ only in case, or an empty text. In other ids, case often has a meaning."""
    seen: dict[str, str] = {}
    for address in sorted(one for one in ids if isinstance(one, str) and "@" in one):
        other = seen.setdefault(address.lower(), address)
        if other != address:
            return f"{other[:40]!r} and {address[:40]!r}"
    return ""


def _weighed(value: int, types: Sequence[EventType]) -> int:
    """Return the value times the weight of the row's type."""
    weight = types[0].weight or 0
    size = min(abs(value * weight), MAX_VALUE)
    return -size if value < 0 or weight < 0 else size  # a refund of -1 pieces is no like


class Survey:
    """What a file would add to the model. Reads the whole file. Raises UnreadableTable, and OSError if there is no room for
    temporary files."""

    def __init__(self, file: InteractionFile, stack: ExitStack, step: Step = unwatched) -> None:
        self.file = file
        self.users: set[Id] = set()
        self.items: set[Id] = set()
        self.titles: dict[Id, str] = {}
        self.below_least = 0
        self.below_rating = 0
        self.dislikes = 0
        """Number of negative values."""
        self.warnings: list[str] = []
        wanted = file.reading
        needed = {
            "user": True,
            "item": True,
            "value": "value" in file.places or wanted.scale != 1 or wanted.least is not None,
            "rating": wanted.min_rating is not None,
            "time": (wanted.columns.get("time") is not None and "time" in file.places)
            or wanted.time_format is not None
            or (wanted.for_prediction and "time" in file.places),
            "title": "title" in file.places,
        }
        if wanted.min_rating is not None and "rating" not in file.places and wanted.columns.get("value"):
            file.places["rating"] = file.places["value"]
        self.roles = [role for role, used in needed.items() if used]
        """The roles whose columns are used."""
        with step("comparing columns") as watch:
            self._judge_columns(watch)
        readers = {role: file.reader(role) for role in self.roles}
        self.weigher = self._weigher()
        """None: the file has no event types and no labels."""
        self._advise()
        self._same_titles = self._other_titles = 0
        self.rows = Rows((), stack)
        self._read(readers, step)
        self.warnings[:0] = file.notes()
        self._check_rows()

    def _judge_columns(self, watch: Watch) -> None:
        file = self.file
        wanted = file.reading
        judge = Judge(file.table, file.places, wanted.columns, watch, weights=wanted.weights)
        judge.check_ids("user")
        judge.check_ids("item")
        if "title" in file.places and "title" not in self.roles:  # the column was taken for the items at first
            self.roles.append("title")
        if "value" in self.roles and wanted.columns.get("value") is None and wanted.scale == 1 and wanted.least is None:
            judge.pass_over_prices(partial(file.reader_at, "rating"))
            if "value" not in file.places:
                self.roles.remove("value")
        for role in ("value", "rating"):
            if role in self.roles:
                judge.check_numbers(role)
        if "time" in file.places and "time" not in file.joined:
            self._judge_time(judge)
        judge.find_label()
        judge.find_event()
        judge.warn_of_nameless_labels()
        judge.warn_of_statuses()
        judge.warn_of_objections()
        # This comes last, so that a guessed time takes no column from another role, and an import keeps the rows that it had.
        if "time" not in file.places and wanted.columns.get("time") is None:
            is_used = wanted.for_prediction or "time" in self.roles
            file.guess_time(watch, is_used=is_used)
            if "time" in file.places and wanted.for_prediction and "time" not in self.roles:
                self.roles.append("time")
        self.warnings += judge.warnings

    def _judge_time(self, judge: Judge) -> None:
        file = self.file
        is_chosen = file.reading.columns.get("time") is not None
        parts = columns.date_and_clock(file.table, file.places["time"])
        if parts is None:
            if "time" in self.roles and not is_chosen:
                known_notes = len(file.table.notes)
                judge.choose_time(partial(file.reader_at, "time"))
                del file.table.notes[known_notes:]  # they are about all candidates; reading the chosen one brings its own again
        elif is_chosen:
            option = shlex.join(["--time", "+".join(file.table.columns[place] for place in parts)])
            if file.places["time"] == parts[1] and file.reading.time_format is None:
                raise UnreadableTable(f"{file.table.name}: {file.column('time')} has only the time of day", f"give {option}")
            self.warnings.append(f"{file.column('time')} has only a part of the time; {option} uses the day and the time of day")
        elif file.reading.time_format in (None, *ORDERS):  # a pattern is for one column
            file.joined["time"] = parts

    def _weigher(self) -> Weigher | None:
        file = self.file
        names: dict[str, str] = {role: file.column(role) for role in ("event", "label") if role in file.places}
        if not names:
            if file.reading.weights:
                raise missing(file.table, "event")
            return None
        self.roles += names
        if "event" in names and (order := columns.order_of(file.table, file.places["event"])) is not None:
            file.places["order"] = order
        return Weigher(names, file.table.name, file.reading.weights)

    def _check_rows(self) -> None:
        """Check what only all rows can show."""
        file = self.file
        if self.weigher is not None:
            self.weigher.check()
            self.warnings += [*column.warnings() for column in self.weigher.columns]
        if file.reading.columns.get("item") is None and len(self.items) == self.rows.count >= MANY_ROWS:
            self.warnings.append(f"no {file.column('item')} occurs twice; if it numbers the rows, name the items with --item")
        if spellings := _two_spellings_of_an_address(self.users):
            self.warnings.append(
                f"{file.column('user')} has addresses that differ only in case, such as {spellings}. They count as different "
                "users, so write them all in lower case if they are the same person"
            )
        for role, ids in (("user", self.users), ("item", self.items)):
            if file.reading.columns.get(role) is None and len(ids) <= FEW_IDS and self.rows.count >= MANY_ROWS:
                advice = f"if another column has the {role}s, name it with --{role}"
                self.warnings.append(f"{file.column(role)} has only {listed(sorted(map(str, ids)))}; {advice}")

    @property
    def ignored(self) -> list[str]:
        """The names of the columns that are not used."""
        used = {*self.file.parts(role) for role in self.roles}
        return [name or f"{place + 1} (no name)" for place, name in enumerate(self.file.table.columns) if place not in used]

    def _advise(self) -> None:
        """Warn of columns that say more than is learned from them."""
        file = self.file
        if "event" in self.roles and "value" in self.roles and file.reading.columns.get("value") is None:
            self.warnings.append(f"the weight of each event is multiplied by its {file.column('value')}; --value none omits that")
        is_rated = "rating" in file.places and file.places["rating"] != file.places.get("event")
        if is_rated and "rating" not in self.roles and file.reading.least is None:
            self.warnings.append(
                f"every row is learned as a like, even if the column {file.column('rating')} has a low rating; "
                "to leave out low ratings on a scale up to 5, give --min-rating 3.5"
            )
        if "time" in file.places and "time" not in self.roles:
            name = "+".join(file.table.columns[place] for place in file.parts("time"))
            option = shlex.join(["--time", name])
            self.warnings.append(f"rows are learned in the order of the file, not of their times; {option} sorts them")

    def _read(self, readers: dict[str, Callable[[Any], Any]], step: Step) -> None:
        """Fill `rows`."""
        if "value" in readers:
            readers["value"] = partial(self._value_of_event if "event" in self.roles else self._value, readers["value"])
        with ExitStack() as stack:
            sorter, ties, pack = Sorter(stack), Ties(), msgpack.Packer().pack
            # If a limit stops the reading, the progress display must end before the error is shown.
            for batch in stack.enter_context(closing(self.file.batches(readers, step, self.weigher))):
                batch = self._without_low_rows(batch)
                users, items = batch["user"], batch["item"]
                self._add_ids(users, items)
                if "title" in batch:
                    self._add_titles(items, batch["title"])
                rows = zip(users, items, self._weights(batch), strict=True)
                if "time" not in batch:
                    self.rows.add(list(rows))
                    continue
                sorter.add(TimedRows(list(batch["time"]), list(map(pack, rows))))
                if self.file.reading.for_prediction:
                    ties.add(batch["time"], users, items)
            self._check_titles()
            if "time" in readers:
                self._add_sorted(sorter, ties, step)

    def _add_sorted(self, sorter: Sorter, ties: Ties, step: Step) -> None:
        with step("sorting") as watch:
            in_order = sorter.merged(watch)
            for some in with_shuffled_ties(in_order) if ties.by_item else in_order:
                self.rows.add_packed(b"".join(some.rows), len(some.rows))
        if ties.by_item:
            self.warnings.append("rows with the same time are sorted by item, which gives the next item away; they are shuffled")

    def _without_low_rows(self, batch: dict[str, Sequence[Any]]) -> dict[str, Sequence[Any]]:
        """Leave out the rows whose value or rating is below the minimum, and count them."""
        if "value" in batch and None in batch["value"]:
            self.below_least += batch["value"].count(None)
            batch = _only(batch, [value is not None for value in batch["value"]])
        if "rating" in batch:
            min_rating = self.file.reading.min_rating
            wanted = [not rating < min_rating for rating in batch["rating"]]
            self.below_rating += wanted.count(False)
            batch = _only(batch, wanted)
        return batch

    def _add_ids(self, users: Sequence[Id], items: Sequence[Id]) -> None:
        """Raises UnreadableTable if the model cannot take so many."""
        file, limits = self.file, self.file.reading
        if len(self.users) + len(users) <= limits.max_users and len(self.items) + len(items) <= limits.max_items:
            self.users.update(users)
            self.items.update(items)
            return
        for user, item in zip(users, items, strict=True):  # the message names the limit that is passed first
            self.users.add(user)
            self.items.add(item)
            if len(self.users) > limits.max_users or len(self.items) > limits.max_items:
                role, limit = ("user", limits.max_users) if len(self.users) > limits.max_users else ("item", limits.max_items)
                raise UnreadableTable(
                    f"{file.table.name}: {file.column(role)} has more than {limit:,} different {role}s, the model's limit. "
                    f"Nothing was imported. Check --{role}, or raise max_{role}s with `ridethrough model configure`"
                )

    def _add_titles(self, items: Sequence[Id], titles: Sequence[str]) -> None:
        """Give each item the first of its titles, and count how many later ones agree with it."""
        items, titles = selected([items, titles], titles)
        known = len(self.titles)
        first_titles = map(self.titles.setdefault, items, titles, strict=True)
        agreeing = sum(map(operator.eq, first_titles, titles, strict=True))
        self._same_titles += agreeing - (len(self.titles) - known)
        self._other_titles += len(titles) - agreeing

    def _check_titles(self) -> None:
        file = self.file
        if self._other_titles > self._same_titles + 2 and file.reading.columns.get("title") is None:
            self.warnings.append(f"{file.column('title')} differs among the rows of an item, so it is not used; --title uses it")
            self.roles.remove("title")
            self.titles.clear()
        elif self._other_titles:
            self.warnings.append(f"{file.column('title')} differs among the rows of some items; each gets its first one")

    def _weights(self, batch: dict[str, Sequence[Any]]) -> Sequence[int]:
        """Return what the model learns from each row, and count the rows as used."""
        weights = batch["value"] if "value" in batch else [1] * len(batch["user"])
        if "types" in batch:
            cases, weighed = list(zip(weights, batch["types"], strict=True)), {}
            for (value, types), rows in Counter(cases).items():
                weighed[value, types] = _weighed(value, types)
                for one in types:
                    one.used += rows
            weights = list(map(weighed.__getitem__, cases))
        if min(set(weights), default=0) < 0:
            self.dislikes += sum(weight < 0 for weight in weights)
        return weights

    def _value_of_event(self, number: Callable[[Any], float], cell: Any) -> int | None:
        if is_empty(cell):
            return 1  # a purchase has a quantity, but a view has none
        try:
            return self._value(number, cell)
        except BadCell as error:
            raise BadCell(f"{error}; --value none leaves the column out") from None

    def _value(self, number: Callable[[Any], float], cell: Any) -> int | None:
        """Return the value as an integer, or None if it is below the minimum."""
        scale, least = self.file.reading.scale, self.file.reading.least
        value = number(cell)
        if least is not None and value < least:
            return None
        scaled = min(max(value * scale, -MAX_VALUE - 1.0), MAX_VALUE + 1.0)
        whole, times = round(scaled), f"times {scale} " if scale != 1 else ""
        if abs(scaled - whole) > 1e-6:
            raise BadCell(
                f"{times}is not an integer; --scale 2 is for steps of 0.5, and --scale 10 for one decimal place. "
                "If 1.000 means a thousand, give --decimal comma"
            )
        if not 1 <= abs(whole) <= MAX_VALUE:
            raise BadCell(f"{times}is not from 1 to {MAX_VALUE:,}{' or its negative' if self.file.reading.negative else ''}")
        if whole < 0 and not self.file.reading.negative:
            raise BadCell(f"{times}is not from 1 to {MAX_VALUE:,}; only model 2 takes negative values")
        return whole

    def describe(self) -> list[str]:
        """Return lines that say which rows and columns are imported."""
        file = self.file
        used = [f"{role}: {file.column(role)}" for role in self.roles]
        if "value" not in self.roles and self.weigher is None:
            used.append("value: 1 for each row")
        lines = [f"{file.table.name}: {self.rows.count:,} rows; {', '.join(used)}"]
        if self.ignored:
            lines.append(f"columns that are not used: {listed(self.ignored)}")
        if self.weigher is not None:
            lines += [column.describe() for column in self.weigher.columns]
        for count, role, limit in (
            (self.below_least, "value", file.reading.least),
            (self.below_rating, "rating", file.reading.min_rating),
        ):
            if count:
                lines.append(f"{count:,} other rows are left out, because their {role} is below {limit:g}")
        if self.dislikes:
            lines.append(f"{self.dislikes:,} rows have a negative value, and are learned as dislikes")
        return lines + file.reasons()
