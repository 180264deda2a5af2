"""Judges by the whole file whether a recognised column has the role that its name suggests.

A name is a weak sign: `app_id` is the game in one export, and `web` or `ios` in the next. A column with a doubtful name or with
values that do not fit never drops a row, and gets a warning. The user is asked only if the users or the items are uncertain, or
if two clear columns of types or labels disagree.
"""

import shlex
import zlib
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final

from node.admin.interactions import columns, events
from node.admin.interactions.columns import Chosen
from node.admin.interactions.statuses import StatusColumn
from node.admin.tables.cells import BadCell
from node.admin.tables.column_reader import ColumnReader
from node.admin.tables.readers import SAMPLE, Table
from node.admin.tables.source import UnreadableTable, listed

MAX_HASHES: Final = 1 << 16
"""Up to this number, different values are counted exactly."""
NOISE: Final = 0.03
"""The share of values that may break a rule, because users change their names, and counts are estimates."""
MAX_STATES: Final = 100
"""A column with more different values is no column of types."""
MAX_CODES: Final = 12
"""The same for a column whose name says nothing, or whose values are numbers."""
FEW_IDS: Final = 5
"""A column with no more different values than this looks like a category."""
_ROWS_FOR_GUESS: Final = 50_000
"""So many rows are enough for ids to occur again, and take less than a second to compare."""
_YEAR_1980_US: Final = 315_532_800_000_000


class _Distinct:
    """Counts different values in bounded memory, by keeping only those whose hash is below a threshold (adaptive sampling)."""

    def __init__(self) -> None:
        self._hashes: set[int] = set()
        self._shift = 0

    def add(self, *texts: object) -> None:
        mixed = zlib.crc32(repr(texts).encode()) * 0x9E3779B1 & 0xFFFF_FFFF
        if mixed << self._shift <= 0xFFFF_FFFF:
            self._hashes.add(mixed)
            if len(self._hashes) > MAX_HASHES:
                self._shift += 1
                self._hashes = {kept for kept in self._hashes if kept << self._shift <= 0xFFFF_FFFF}

    @property
    def count(self) -> int:
        return len(self._hashes) << self._shift


@dataclass(slots=True)
class _Pair:
    """How the values of two columns go together, in the rows that have both."""

    rows: int = 0
    only_second: int = 0
    first: _Distinct = field(default_factory=_Distinct)
    second: _Distinct = field(default_factory=_Distinct)
    both: _Distinct = field(default_factory=_Distinct)

    def add(self, first: object, second: object) -> None:
        if second is None:
            return
        if first is None:
            self.only_second += 1
            return
        self.rows += 1
        self.first.add(first)
        self.second.add(second)
        self.both.add(first, second)

    @property
    def first_decides(self) -> bool:
        """Whether a value of the first column always has the same value of the second beside it."""
        return self.both.count <= self.first.count * (1 + NOISE)

    @property
    def second_decides(self) -> bool:
        return self.both.count <= self.second.count * (1 + NOISE)


@dataclass(slots=True)
class _Order:
    """How often two columns of times go the same way from one row to the next."""

    alike: int = 0
    opposite: int = 0

    def add(self, first_step: int, second_step: int) -> None:
        self.alike += first_step * second_step > 0
        self.opposite += first_step * second_step < 0


@dataclass(slots=True)
class _Values:
    """The different values of a column, up to one more than a column of events may have."""

    names: list[str]
    """Without that of empty cells."""
    beside_items: list[str]
    """Those in rows that have an item, also that of empty cells."""


def _text(cell: Any) -> str | None:
    name = events.type_of(cell)
    return None if name == events.EMPTY else name


class Judge:
    """Completes and checks the recognised columns of a table. All methods raise UnreadableTable."""

    def __init__(
        self, table: Table, places: dict[str, int], chosen: Chosen, watch: Callable[[float], None], *, weights: events.Weights
    ) -> None:
        """`places`: role -> position; it is changed where the cells show a better column."""
        self.warnings: list[str] = []
        self._table = table
        self._places = places
        self._chosen = chosen
        self._watch = watch
        self._weighed = {events.key_of(name) for name in weights}

    def _rows(self, places: Sequence[int]) -> Iterator[Sequence[Any]]:
        for batch in self._batches(places):
            yield from zip(*batch, strict=True)

    def _batches(self, places: Sequence[int]) -> Iterator[list[Sequence[Any]]]:
        """Yield the well-formed rows by columns."""
        for batch in self._table.batches([self._places["user"], *places]):
            self._watch(self._table.share_read)
            yield batch.columns[1:]

    def _free(self, places: Sequence[int]) -> list[int]:
        return [place for place in self._readable(places) if place not in self._places.values()]

    def _readable(self, places: Sequence[int]) -> list[int]:
        """Return those that can be read in the same rows as the items."""
        names = self._table.columns
        lists = (None, _list_of(names[self._places["item"]]))
        return [place for place in places if _list_of(names[place]) in lists]

    def _name(self, place: int) -> str:
        return self._table.columns[place] or str(place + 1)

    def _flag(self, role: str, *places: int) -> str:
        return shlex.join([f"--{role}", "+".join(map(self._name, places))])

    def _question(self, role: str, places: Sequence[int], why: str) -> UnreadableTable:
        flags = " or ".join(self._flag(role, place) for place in places)
        return UnreadableTable(f"{self._table.name}: which column holds the {role}s? {why}", f"say it with {flags}")

    def check_ids(self, role: str) -> None:
        """Compare the column of users or items with its rivals, and with columns such as `shop`."""
        if self._chosen.get(role) is not None:
            return
        if role == "item":
            self._replace_title()
        self._replace_misfit(role)
        place = self._places[role]
        rivals = columns.rivals(self._table, role, place)
        # A view may have its product beside the user, and an order its products in a list.
        in_lists = [rival for rival in rivals if role == "item" and _list_of(self._name(rival))]
        rivals = self._free(rivals) + ([] if _list_of(self._name(place)) else in_lists[:1])
        scopes = self._free(columns.named(self._table, columns.SCOPES[role]))
        pairs = {other: _Pair() for other in rivals + scopes}
        for own, *cells in self._rows([place, *pairs]) if pairs else ():
            for pair, cell in zip(pairs.values(), cells, strict=True):
                pair.add(_text(own), _text(cell))
        for rival in rivals:
            self._compare_ids(role, rival, pairs[rival])
        for scope in scopes:
            if not pairs[scope].first_decides:
                self.warnings.append(
                    f"the same {self._name(place)} occurs with several values of {self._name(scope)}; "
                    f"{self._flag(role, scope, place)} keeps those apart, and {self._flag(role, place)} takes them as one {role}"
                )

    def _replace_title(self) -> None:
        """If the items would be taken from a column such as `title`, prefer the only one such as `click_article_id`."""
        place = self._places["item"]
        ids = self._free(columns.prefixed_ids(self._table, "item"))
        if place not in columns.describing_items(self._table) or len(ids) != 1:
            return
        pair = _Pair()
        for identity, title in self._rows([ids[0], place]):
            pair.add(_text(identity), _text(title))
        # `order_item_id` numbers the lines of all orders, or those of each order, and `purchased_product_id` is mostly empty.
        # The bounds leave room for items that share a title, and for headlines that were edited.
        numbers_rows = pair.first.count >= pair.rows * (1 - NOISE) and pair.first.count > 2 * pair.second.count
        if numbers_rows or pair.both.count > 2 * pair.first.count or pair.only_second > pair.rows * NOISE:
            return
        self._places["item"] = ids[0]
        if place in columns.named(self._table, ["title"]) and self._chosen.get("title") is None:
            self._places["title"] = place

    def _replace_misfit(self, role: str) -> None:
        """If a column such as `app_id` has no ids of users or items, take the next one with a usual name, or ask."""
        place = self._places[role]
        why = self._misfit(role, place)
        if why is None:
            return
        rivals = self._free(columns.rivals(self._table, role, place))
        better = next((rival for rival in rivals if self._misfit(role, rival) is None), None)
        if better is None:
            raise UnreadableTable(
                f"{self._table.name}: which column holds the {role}s? {why}; the columns are {listed(self._table.columns)}",
                f"name it with --{role}",
            )
        self._places[role] = better

    def _misfit(self, role: str, place: int) -> str | None:
        """Return why a column such as `app_id` cannot have the role, or None."""
        if place not in columns.named(self._table, columns.OF_SOFTWARE):
            return None
        pair, has_digits = _Pair(), False
        for other, cell in self._rows([self._places["user" if role == "item" else "item"], place]):
            pair.add(_text(other), text := _text(cell))
            has_digits = has_digits or any(map(str.isdigit, text or ""))
        count = pair.second.count
        repeats = 2 * pair.both.count <= pair.rows
        if pair.rows >= 10 * count and ((count <= FEW_IDS and not has_digits) or (count <= 2 and repeats)):
            return f"{self._name(place)} has only {count} different values in {pair.rows:,} rows"
        if role == "item" and pair.rows >= SAMPLE and _is_attribute(pair):
            return f"each user always has the same {self._name(place)}"
        return None

    def _compare_ids(self, role: str, rival: int, pair: _Pair) -> None:
        place = self._places[role]
        name, other = self._name(place), self._name(rival)
        advice = f"the {role}s are taken from {name}, unless you give {self._flag(role, rival)}"
        doubtful = columns.named(self._table, columns.DOUBTFUL)
        if pair.only_second:
            self.warnings.append(f"{pair.only_second:,} rows have no {name}, but have {other}; {advice}")
        if pair.first_decides and pair.second_decides:
            return
        counts = f"{name} has {pair.first.count:,} different values in {pair.rows:,} rows, and {other} has {pair.second.count:,}"
        if pair.first.count >= pair.rows * (1 - NOISE) and rival not in doubtful and not columns.is_device(other):
            raise self._question(role, (rival, place), f"{counts}, so {name} may only number the rows")
        numbers_rows = pair.second.count >= pair.rows * (1 - NOISE) and pair.rows >= SAMPLE
        if numbers_rows or pair.second.count <= FEW_IDS < pair.first.count:
            return
        # A product has variants, and a user has devices: both readings make sense.
        is_related = pair.first_decides or pair.second_decides or columns.is_device(other)
        may_be_better = place in doubtful or (columns.is_main_name(other, role) and pair.second.count > pair.first.count)
        if may_be_better and not is_related:
            raise self._question(role, (place, rival), counts)
        self.warnings.append(f"{counts}; {advice}")

    def check_numbers(self, role: str) -> None:
        """Warn if the column of values or ratings differs from a rival."""
        if self._chosen.get(role) is not None or role not in self._places:
            return
        place = self._places[role]
        for rival in self._free(columns.rivals(self._table, role, place)):
            if any(_text(one) != _text(other) for one, other in self._rows([place, rival])):
                advice = f"the {role}s are taken from {self._name(place)}, unless you give {self._flag(role, rival)}"
                self.warnings.append(f"{self._name(place)} and {self._name(rival)} differ; {advice}")

    def pass_over_prices(self, reader: Callable[[int], Callable[[Any], float]]) -> None:
        """Do not use a recognised `value` that has mostly no integers. Among other columns, it may be a price or a text."""
        place = self._places.get("value")
        if len(self._table.columns) <= 3 or place is None or place not in columns.named(self._table, ["value"]):
            return
        number = reader(place)

        def is_whole(name: str) -> bool:
            try:
                return number(name).is_integer()
            except BadCell:
                return False

        if (names := self._sample_of([place]).get(place)) and not _mostly(names, is_whole):
            del self._places["value"]
            advice = f"if it has weights, give {self._flag('value', place)} with --scale"
            self.warnings.append(f"{self._name(place)} has mostly no integers, so it is not used; {advice}")

    def choose_time(self, reader: Callable[[int], Callable[[Any], int]]) -> None:
        """Take the column that says best when a row happened. `reader` returns the function that reads a column's times."""
        place = self._places["time"]
        rivals = self._free(columns.rivals(self._table, "time", place))
        if not rivals:
            return
        readers = {place: reader(place)}
        for rival in rivals:
            try:
                readers[rival] = reader(rival)
            except UnreadableTable:
                continue
        owners = {one: (_Pair(), _Pair()) for one in readers}
        orders = {(one, other): _Order() for one in readers for other in readers if one < other}
        last: dict[int, int] = {}
        recent = dict.fromkeys(readers, 0)
        for user, item, *cells in self._rows([self._places["user"], self._places["item"], *readers]):
            times = {}
            for (one, read), cell in zip(readers.items(), cells, strict=True):
                try:
                    times[one] = read(cell)
                except BadCell, UnreadableTable:
                    continue
                recent[one] += times[one] > _YEAR_1980_US
                owners[one][0].add(user, times[one])
                owners[one][1].add(item, times[one])
            steps = {one: time - last[one] for one, time in times.items() if one in last}
            for (one, other), order in orders.items():
                order.add(steps.get(one, 0), steps.get(other, 0))
            last = times
        # A column with gaps (paid at), or with one time for each user or item (signed up, released), is not that of the rows.
        # Nor is a duration (watch time), if another column has dates.
        dated = [one for one in readers if 2 * recent[one] > owners[one][0].rows] or list(readers)
        filled = max(owners[one][0].rows for one in dated)
        complete = [one for one in dated if owners[one][0].rows >= filled * (1 - NOISE)]
        fitting = [one for one in complete if not any(map(_is_attribute, owners[one]))] or complete
        for (one, other), order in orders.items():
            if one in fitting and other in fitting and order.opposite > NOISE * (order.alike + order.opposite):
                why = f"{self._name(one)} and {self._name(other)} put the rows in different orders"
                self.warnings.append(f"{why}; they are sorted by {self._name(fitting[0])}, unless --time names another column")
                self._places["time"] = fitting[0]
                return
        finest = max(owners[one][0].second.count for one in fitting)
        best = next(one for one in fitting if owners[one][0].second.count >= finest * (1 - NOISE))
        self._places["time"] = best

    def possible_times(self) -> list[tuple[int, ...]]:
        """Return the columns that may say when a row happened, for a table without a usual name for that. The best comes first. A
        pair is a day and a time of day."""
        of_action = columns.possible_times(self._table)
        samples = self._sample_of(self._free(list(of_action)))
        fitting = [place for place in samples if of_action[place] or not self._describes_id(place)]
        # Among equally good names, the finer time is better: `click_timestamp` orders the rows within a `click_date`.
        fitting.sort(key=lambda place: (not of_action[place], -len(set(samples[place]))))
        found: list[tuple[int, ...]] = []
        for place in fitting:
            pair = columns.date_and_clock(self._table, place)
            if pair and self._free(pair) == list(pair):
                found.append(pair)
            found.append((place,))
        return found

    def _describes_id(self, place: int) -> bool:
        """Whether each user or each item always has the same value in a column, such as the day on which it was created."""
        of_user, of_item = _Pair(), _Pair()
        for user, item, cell in islice(self._rows([self._places["user"], self._places["item"], place]), _ROWS_FOR_GUESS):
            of_user.add(user, _text(cell))
            of_item.add(item, _text(cell))
        return _is_attribute(of_user) or _is_attribute(of_item)

    def find_event(self) -> None:
        """Find the column of event types, by its name or by its words."""
        if self._chosen.get("event") is not None:
            return
        table = self._table
        named = self._free(columns.named(table, columns.EVENTS))
        vague = self._free(columns.named(table, columns.STATES))
        # A column such as `rating` may hold `like` and `dislike`.
        samples = self._samples([place for role, place in self._places.items() if role != "rating"] + named + vague)
        if not named:  # a column may be empty until the first dislike
            samples |= {place: one.names for place, one in self._values([at for at in samples if not samples[at]]).items()}
        by_words = [place for place, names in samples.items() if _has_actions(names)]
        states = [place for place in columns.matching(table, ".*(status|result|outcome)") if place in samples]
        is_alone = len(named) == 1 and not (by_words or vague or states)
        if is_alone and named[0] in columns.named(table, columns.CLEAR_EVENTS) and self._first_values(named[0]):
            self._places["event"] = named[0]  # this spares a pass over the file
            return
        values = self._values(list(dict.fromkeys(named + by_words + vague)))
        weights = {place: set(map(events.event_weight, one.names)) for place, one in values.items()}
        possible = [place for place in named + by_words if len(values[place].names) <= events.MAX_TYPES]
        possible += [at for at in vague if len(values[at].names) <= MAX_STATES and any(map(events.is_action, values[at].names))]
        found = [place for place in possible if self._has_events(place, values[place])]
        # An `event` beside an `event_type` may be a number or a text, and a column of likes alone says nothing against a row.
        found = [place for place in found if weights[place] - {None}] or found
        found = [place for place in found if weights[place] - {1}] or found[:1]
        if len(disagreeing := [place for place in found if place in named]) > 1:
            why = "; ".join(f"{self._name(place)} has {listed(values[place].names[:5])}" for place in disagreeing)
            raise self._question("event", disagreeing, why)
        if found:
            self._places["event"] = found[0]
        for place in columns.of_statuses(table):  # see `warn_of_statuses`
            values.pop(place, None)
        for place, one in values.items():
            is_coded = place in vague and 1 < len(one.names) <= MAX_CODES and all(map(_is_number, one.names))
            is_unknown = is_coded or (place in possible and None in weights[place])
            denials = [name for name in one.beside_items if events.event_weight(name) == 0]
            if place not in found[:1] and (denials or (is_unknown and not found)):
                advice = f"if it has types of events, give {self._flag('event', place)} with --weights or --ignore"
                self.warnings.append(f"{self._name(place)} is not used, but has {listed((denials or one.names)[:5])}; {advice}")

    def _has_events(self, place: int, values: _Values) -> bool:
        """Whether a column that may have event types leaves no doubt."""
        table = self._table
        if self._is_weighed([*values.beside_items, events.OTHERS]):
            return True
        if place in columns.named(table, columns.CLEAR_EVENTS):
            return bool(values.names)
        if place in columns.named(table, [name for name in columns.EVENTS if name != "reaction"]):
            return any(events.event_weight(name) is not None for name in values.names)
        has_orders = columns.order_of(table, place) is not None  # their later lines are empty
        names = [name for name in values.beside_items if name != events.EMPTY or not has_orders]
        weights = set(map(events.event_weight, names))
        if 1 not in weights or events.EMPTY in names:
            return False
        if any(map(events.is_against, names)):
            return None not in weights or _mostly(names, events.is_action)
        # `search` and `cart` may also say from which page the user came.
        return None not in weights and (0 not in weights or place in columns.named(table, columns.STATES))

    def find_label(self) -> None:
        """Find the column that says whether the user took the item."""
        if self._chosen.get("label") is not None:
            return
        table = self._table
        named = self._free(columns.matching(table, f"{columns.DEED}|{columns.OPINION}"))
        # The `label` of a record or of a button is a text.
        values = self._values([place for place in named if _mostly(self._first_values(place), _is_number)])
        clear = found = [place for place in values if self._has_labels(place, values[place])]
        if len(found) > 1:
            found = [place for place in found if any(events.label_weight(name) != 1 for name in values[place].names)]
            found = [place for place in found if place in columns.named(table, ("label",))] or found
        if len(found) > 1:
            raise self._question("label", found, f"{listed([self._name(place) for place in found])} all look like labels")
        if found:
            self._places["label"] = found[0]
        for place in self._free(columns.matching(table, columns.SUCCESS)):
            values |= self._values([place])
        for place, one in values.items():
            denials = [name for name in one.beside_items if events.label_weight(name) == 0 or name == events.EMPTY]
            if place not in clear and denials and any(map(_is_number, one.names)):
                advice = f"if that means that the user did not take the item, give {self._flag('label', place)}"
                self.warnings.append(f"rows are used even if their {self._name(place)} is {listed(denials[:3])}; {advice}")

    def _has_labels(self, place: int, values: _Values) -> bool:
        """Whether a column that may have labels leaves no doubt."""
        table, names = self._table, values.beside_items
        if place in columns.matching(table, columns.LABEL) or self._is_weighed(names):
            return True
        if any(events.label_weight(name) is None for name in names):
            return False
        if place in columns.matching(table, columns.DEED):
            return place not in columns.matching(table, ".*s") or self._counts_for_row(place)
        answers = () if place in columns.matching(table, columns.COUNTER) else ("-1", "0", "1")
        return all(name.isalpha() or name in answers for name in names)

    def _counts_for_row(self, place: int) -> bool:
        """Whether a counter such as `purchases` is about its row, and is no total of the user or of the item."""
        if "rating" in self._places:
            return False  # a row with a rating has happened
        of_user, of_item = _Pair(), _Pair()
        for user, item, cell in self._rows([self._places["user"], self._places["item"], place]):
            of_user.add(user, _text(cell))
            of_item.add(item, _text(cell))
        return of_item.rows < SAMPLE or not (_is_attribute(of_user) or _is_attribute(of_item))

    def _is_weighed(self, names: Collection[str]) -> bool:
        """Whether --weights or --ignore names one of these values, which shows that the user means their column."""
        return not self._weighed.isdisjoint(map(events.key_of, names))

    def warn_of_nameless_labels(self) -> None:
        """Warn of columns of zeros and ones in a table without a header."""
        is_settled = any(role in self._places or self._chosen.get(role) for role in ("event", "label"))
        if self._table.has_header is False and not is_settled:
            for place, names in self._samples(list(self._places.values())).items():
                if set(names) in ({"0", "1"}, {"-1", "1"}, {"0"}):
                    flag = self._flag("label", place)
                    self.warnings.append(f"every row is learned as a like; if column {place + 1} has labels, give {flag}")

    def warn_of_statuses(self) -> None:
        """Show the values of every column of statuses that has no role."""
        named = columns.of_statuses(self._table)
        unused = {
            place: StatusColumn(self._name(place), self._typable_flag("event", place), is_certain=named[place])
            for place in self._sample_of(self._free(list(named)))
        }
        for item, *cells in self._rows([self._places["item"], *unused]) if unused else ():
            if not events.is_empty(item):
                for column, cell in zip(unused.values(), cells, strict=True):
                    column.add(cell)
        used = self._name(self._places["event"]) if "event" in self._places else None
        self.warnings += [warning for column in unused.values() if (warning := column.warning(used))]

    def _typable_flag(self, role: str, place: int) -> str:
        """Like `_flag`, but with the column's number if its name cannot be copied from a terminal, or is not its alone."""
        name = self._name(place)
        if name.isprintable() and self._table.columns.count(name) == 1:
            return self._flag(role, place)
        return f"--{role} {place + 1}"

    def warn_of_objections(self) -> None:
        """Warn of columns such as `returned`."""
        for place in self._free(columns.matching(self._table, columns.OBJECTION)):
            names = (name for (cell,) in self._rows([place]) if (name := _text(cell)) is not None)
            if marked := next((name for name in names if events.label_weight(name) == 1), None):
                flags = f"{self._flag('event', place)} --ignore {marked} --weights '{events.OTHERS}=1'"
                self.warnings.append(f"rows whose {self._name(place)} is {marked} are learned as likes; {flags} leaves them out")

    def _samples(self, taken: Sequence[int]) -> dict[int, list[str]]:
        """Return the values in the first rows, for each of the other columns."""
        return self._sample_of([place for place in self._readable(range(len(self._table.columns))) if place not in taken])

    def _sample_of(self, places: Sequence[int]) -> dict[int, list[str]]:
        try:
            rows = list(islice(self._rows(places), SAMPLE)) if places else []
        except UnreadableTable:  # a column of Parquet may have a type that Python lacks, which matters only if it is used
            if len(places) == 1:
                return {}
            return {**self._sample_of([one]) for one in places}
        return {place: [name for row in rows if (name := _text(row[at])) is not None] for at, place in enumerate(places)}

    def _first_values(self, place: int) -> list[str]:
        return list(islice((name for (cell,) in self._rows([place]) if (name := _text(cell)) is not None), SAMPLE))

    def _values(self, places: Sequence[int]) -> dict[int, _Values]:
        found: dict[int, dict[str, bool]] = {place: {} for place in places}  # value -> whether it occurs beside an item
        name_of, is_empty = ColumnReader(events.type_of), ColumnReader(events.is_empty)
        for items, *cells in self._batches([self._places["item"], *places]) if places else ():
            for names, column in zip(found.values(), cells, strict=True):
                if len(names) > events.MAX_TYPES + 1:
                    continue
                read = name_of(column).values
                if all(map(names.get, read)):
                    continue  # all were seen beside an item before
                for name, lacks_item in dict.fromkeys(zip(read, is_empty(items).values, strict=True)):
                    if len(names) <= events.MAX_TYPES + 1:
                        names[name] = names.get(name) or not lacks_item
        return {
            place: _Values([name for name in names if name != events.EMPTY], [name for name in names if names[name]])
            for place, names in found.items()
        }


def _list_of(name: str) -> str | None:
    """Return `items` for `items[].sku`."""
    path, brackets, _ = name.partition("[].")
    return path if brackets else None


def _is_attribute(pair: _Pair) -> bool:
    """Whether users or items occur again, and always with the same value in the second column."""
    return pair.first_decides and 2 * pair.first.count <= pair.rows


def _has_actions(names: Sequence[str]) -> bool:
    """Whether these values show a column of events. One title may be `Skip`, so a single word counts only among few."""
    different = set(names)
    return _mostly(names, events.is_action) or (len(different) <= MAX_CODES and any(map(events.is_against, different)))


def _is_number(name: str) -> bool:
    return events.label_weight(name) is not None or name.replace(".", "", 1).lstrip("-").isdecimal()


def _mostly(names: Sequence[str], test: Callable[[str], bool]) -> bool:
    return 2 * sum(map(test, names)) > len(names)
