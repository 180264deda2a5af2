"""Reads interactions from a table, for `import` and for the training data of drills."""

from __future__ import annotations

import hashlib
import heapq
import operator
import shlex
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby, islice
from operator import itemgetter
from pathlib import Path
from random import Random
from typing import IO, Any, Final

import msgpack

from node.admin.interactions import columns
from node.admin.interactions.columns import Chosen, find_columns, joined_columns, knows_header, missing
from node.admin.interactions.events import EventType, Weigher, Weights, is_empty
from node.admin.interactions.joined_cells import joined_id, joined_time
from node.admin.interactions.rivals import FEW_IDS, Judge
from node.admin.tables.cells import BadCell, Ids, Numbers, Times
from node.admin.tables.dates import ORDERS
from node.admin.tables.readers import SAMPLE, Format, Row, open_table
from node.admin.tables.source import UnreadableTable, listed
from node.ranking.commands import MAX_TITLE_BYTES, MAX_VALUE
from node.ranking.ids import Id

Interaction = tuple[Id, Id, int]
"""User, item, value."""
Watch = Callable[[float], None]
"""Called from time to time with the share of a step that is done, from 0 to 1."""
Step = Callable[[str], AbstractContextManager[Watch]]
"""Shows the progress of the step with this name."""

CHUNK: Final = 4096
"""Maximum number of interactions in a chunk."""
SORTED_RUN: Final = 200_000
"""Number of rows that are sorted in memory."""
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
    trusting: bool = False
    """Use doubtful columns as release 0.4.0 did, so that an import that it began or finished has the same rows."""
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
        earlier = reading.form.earlier
        self.table = open_table(path, reading.form, partial(knows_header, reading.columns, earlier=earlier), stack, watch)
        self.places = find_columns(self.table, reading.columns, fallback, earlier)
        """Role -> position, of the columns that were chosen or recognised."""
        self.joined = {} if earlier else joined_columns(self.table, reading.columns)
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
        earlier = self.reading.form.earlier
        if role in ("user", "item"):
            self._ids.append(Ids(self._name(place), sample, self.reading.exact_ids, earlier=earlier))
            return self._ids[-1]
        if role == "time":
            cells = (row[1] for _, row in self.table.rows((self.places["user"], place)) if not isinstance(row, str))
            return Times(where, sample, self.reading.time_format, lambda: cells, earlier=earlier, notes=self.table.notes)
        if role == "title":
            return title_of
        numbers = Numbers(where, sample, self.table.separator, self.reading.decimal, earlier=earlier)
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

    def _cells(self, roles: Sequence[str]) -> Iterator[Row]:
        """Yield the rows with a cell for each role. That of joined columns is a tuple."""
        parts = [self.parts(role) for role in roles]
        rows = self.table.rows([place for places in parts for place in places])
        if all(len(places) == 1 for places in parts):
            return rows

        def grouped(cells: Iterator[Any]) -> list[Any]:
            return [next(cells) if len(places) == 1 else tuple(islice(cells, len(places))) for places in parts]

        return ((number, cells if isinstance(cells, str) else grouped(iter(cells))) for number, cells in rows)

    def rows(
        self, readers: dict[str, Callable[[Any], Any]], step: Step = unwatched, weigher: Weigher | None = None
    ) -> Iterator[list[Any]]:
        """Yield what `readers` (role -> function) make of each row. Rows that they refuse go to `skipped`. `weigher` sees a row
        first, so that one which is left out needs no ids; its result is the last element of the others."""
        with step("reading") as watch:
            yield from self._rows(readers, watch, weigher)

    def _rows(self, readers: dict[str, Callable[[Any], Any]], watch: Watch, weigher: Weigher | None) -> Iterator[list[Any]]:
        table, functions = self.table, list(readers.values())
        weighed = [role for role in ("event", "label", "order") if weigher and role in self.places]
        has_joined_items = "item" in self.joined
        for count, (number, cells) in enumerate(self._cells([*readers, *weighed])):
            if not count % CHUNK:
                watch(table.share_read)
            if isinstance(cells, str):
                self._skip(number, table.malformed, repr(cells[:60]), cells)
                continue
            if weigher is not None:
                types = weigher(cells[1][-1] if has_joined_items else cells[1], cells[len(functions) :])
                if types is None:
                    continue
            row = []
            try:
                for read, cell in zip(functions, cells):  # noqa: B905 - the check would cost a tenth of the time
                    row.append(read(cell))  # its length tells which cell was refused
            except BadCell as error:
                cell, column, whole = cells[len(row)], self.column(list(readers)[len(row)]), ",".join(map(str, cells))
                if cell is None or cell == "":
                    self._skip(number, f"{column} is empty", "", whole)
                else:
                    self._skip(number, f"{column} {error}", repr(cell)[:40], whole)
            else:
                if weigher is not None:
                    row.append(types)
                yield row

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
            plural = "s" if reason.count > 1 else ""
            where = f"{self.table.row_name}{plural} {', '.join(map(self.table.locate, reason.first))}{more}"
            lines.append(f"{reason.count:,} invalid row{plural}, {where}: {reason.text}")
        return lines

    def notes(self) -> list[str]:
        """Return what was assumed or corrected in the rows that were read."""
        doubtful = columns.named(self.table, columns.DOUBTFUL)
        guesses = [
            f"the {role}s are taken from {self.column(role)}, which is only a guess; --{role} confirms or changes that"
            for role in ("user", "item")
            if self.places[role] in doubtful and self.reading.columns.get(role) is None
        ]
        return [*self.table.notes, *(note for ids in self._ids for note in ids.notes.values()), *guesses]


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
        digest, pack, rest = hashlib.sha256(), msgpack.Packer().pack, iter(rows)
        while chunk := list(islice(rest, CHUNK)):
            self.count += len(chunk)
            digest.update(packed := b"".join(map(pack, chunk)))
            self._file.write(packed)
        self.source = f"rows/{digest.hexdigest()}"

    def chunks(self) -> Iterator[list[Interaction]]:
        """Yield the interactions in order."""
        rows = _unpacked(self._file)
        while chunk := list(islice(rows, CHUNK)):
            yield chunk


def _unpacked(file: IO[bytes]) -> Iterator[Any]:
    file.seek(0)
    return iter(msgpack.Unpacker(file, use_list=False, read_size=16 << 10))


def _by_time(rows: Iterator[tuple[int, Interaction]], step: Step) -> Iterator[tuple[int, Interaction]]:
    """Sort by merging runs on disk. Rows with the same time keep their order."""
    with ExitStack() as stack:
        runs, total, pack = [], 0, msgpack.Packer().pack
        while run := sorted(islice(rows, SORTED_RUN), key=itemgetter(0)):
            runs.append(stack.enter_context(tempfile.TemporaryFile()))
            runs[-1].writelines(map(pack, run))
            total += len(run)
        watch = stack.enter_context(step("sorting"))
        for count, row in enumerate(heapq.merge(*map(_unpacked, runs), key=itemgetter(0))):
            if not count % CHUNK:
                watch(count / total)
            yield row


class _Ties:
    """Rows of one user with the same time. Exports often sort them by item, which a model of sequences would learn."""

    def __init__(self) -> None:
        self._pairs = self._rising = 0

    def counted(self, rows: Iterator[tuple[int, Interaction]]) -> Iterator[tuple[int, Interaction]]:
        """Yield the rows of the file, and note the order of such rows."""
        last: tuple[Any, ...] = (None, None, None)
        for row in rows:
            time, (user, item, _) = row
            if time == last[0] and user == last[1] and item != last[2] and type(item) is type(last[2]):
                self._pairs += 1
                self._rising += operator.lt(last[2], item)
            last = time, user, item
            yield row

    @property
    def by_item(self) -> bool:
        return self._pairs >= 20 and not 0.05 < self._rising / self._pairs < 0.95

    def shuffled(self, rows: Iterator[tuple[int, Interaction]]) -> Iterator[tuple[int, Interaction]]:
        """Yield the sorted rows; those with the same time in a random order, if they are sorted by item."""
        rng = Random(1)
        for _, group in groupby(rows, itemgetter(0)):
            if self.by_item:
                yield from sorted(group, key=lambda row: rng.random())
            else:
                yield from group


def _two_spellings_of_an_address(ids: Iterable[Id]) -> str:
    """Return two email addresses that differ only in case, or an empty text. In other ids, case often has a meaning."""
    seen: dict[str, str] = {}
    for address in sorted(one for one in ids if isinstance(one, str) and "@" in one):
        other = seen.setdefault(address.lower(), address)
        if other != address:
            return f"{other[:40]!r} and {address[:40]!r}"
    return ""


def _weighed(value: int, types: Sequence[EventType]) -> int:
    """Return the value times the weight of the row's type, and count the row as used."""
    for one in types:
        one.used += 1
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
        self.has_passed_over = False
        """Whether a column was not used because it is doubtful."""
        wanted = file.reading
        needed = {
            "user": True,
            "item": True,
            "value": "value" in file.places or wanted.scale != 1 or wanted.least is not None,
            "rating": wanted.min_rating is not None,
            "time": wanted.columns.get("time") is not None
            or wanted.time_format is not None
            or (wanted.for_prediction and "time" in file.places),
            "title": "title" in file.places,
        }
        if wanted.min_rating is not None and "rating" not in file.places and wanted.columns.get("value"):
            file.places["rating"] = file.places["value"]
        self.roles = [role for role, used in needed.items() if used]
        """The roles whose columns are used."""
        if not wanted.form.earlier:
            with step("comparing columns") as watch:
                self._judge_columns(watch)
        readers = {role: file.reader(role) for role in self.roles}
        self.weigher = self._weigher()
        """None: the file has no event types and no labels."""
        self._advise()
        rows, ties = self._interactions(readers, step), _Ties()
        if needed["time"]:
            rows = ties.shuffled(_by_time(ties.counted(rows), step)) if wanted.for_prediction else _by_time(rows, step)
        self.rows = Rows(map(itemgetter(1), rows), stack)
        if ties.by_item:
            self.warnings.append("rows with the same time are sorted by item, which gives the next item away; they are shuffled")
        self.warnings[:0] = file.notes()
        self._check_rows()

    def _judge_columns(self, watch: Watch) -> None:
        file = self.file
        wanted = file.reading
        judge = Judge(file.table, file.places, wanted.columns, watch, weights=wanted.weights, trusting=wanted.trusting)
        judge.check_ids("user")
        judge.check_ids("item")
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
        self.warnings += judge.warnings
        self.has_passed_over = judge.has_passed_over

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
            self.warnings += [warning for column in self.weigher.columns for warning in column.warnings()]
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
        used = {place for role in self.roles for place in self.file.parts(role)}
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

    def _interactions(self, readers: dict[str, Callable[[Any], Any]], step: Step) -> Iterator[tuple[int, Interaction]]:
        file, users, items, titles = self.file, self.users, self.items, self.titles
        value, rating, time, title = (
            self.roles.index(role) if role in readers else 0 for role in ("value", "rating", "time", "title")
        )
        if value:
            readers["value"] = partial(self._value_of_event if "event" in self.roles else self._value, readers["value"])
        min_rating, limits = file.reading.min_rating, file.reading
        same_titles = other_titles = 0
        is_weighed = self.weigher is not None
        for row in file.rows(readers, step, self.weigher):
            user, item = row[0], row[1]
            if value and row[value] is None:
                self.below_least += 1
            elif rating and row[rating] < min_rating:
                self.below_rating += 1
            else:
                users.add(user)
                items.add(item)
                if len(users) > limits.max_users or len(items) > limits.max_items:
                    role, limit = ("user", limits.max_users) if len(users) > limits.max_users else ("item", limits.max_items)
                    raise UnreadableTable(
                        f"{file.table.name}: {file.column(role)} has more than {limit:,} different {role}s, the model's limit. "
                        f"Nothing was imported. Check --{role}, or raise max_{role}s with `ridethrough model configure`"
                    )
                if title and row[title]:
                    if item not in titles:
                        titles[item] = row[title]
                    elif titles[item] == row[title]:
                        same_titles += 1
                    else:
                        other_titles += 1
                timestamp = row[time] if time else 0
                weight = row[value] if value else 1
                if is_weighed:
                    weight = _weighed(weight, row[-1])
                self.dislikes += weight < 0
                yield timestamp, (user, item, weight)
        if other_titles > same_titles + 2 and file.reading.columns.get("title") is None:
            self.warnings.append(f"{file.column('title')} differs among the rows of an item, so it is not used; --title uses it")
            self.roles.remove("title")
            titles.clear()
        elif other_titles:
            self.warnings.append(f"{file.column('title')} differs among the rows of some items; each gets its first one")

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
