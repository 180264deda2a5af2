"""Judges by the whole file between columns that could have the same role, or that have it only together.

A name is a weak sign: `item_id` is the product in one export, and the line of an order in the next. So where a column was only
recognised and has a rival, the cells decide. If they cannot, the user is asked.
"""

from __future__ import annotations

import shlex
import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final

from node.admin.interactions import columns, events
from node.admin.interactions.columns import Chosen
from node.admin.tables.cells import BadCell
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
_WATCHED_ROWS: Final = 4096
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


def _text(cell: Any) -> str | None:
    name = events.type_of(cell)
    return None if name == events.EMPTY else name


class Judge:
    """Completes and checks the recognised columns of a table. All methods raise UnreadableTable."""

    def __init__(self, table: Table, places: dict[str, int], chosen: Chosen, watch: Callable[[float], None]) -> None:
        """`places`: role -> position; it is changed where the cells show a better column."""
        self.warnings: list[str] = []
        self._table = table
        self._places = places
        self._chosen = chosen
        self._watch = watch

    def _rows(self, places: Sequence[int]) -> Iterator[Sequence[Any]]:
        for count, (_, cells) in enumerate(self._table.rows([self._places["user"], *places])):
            if not count % _WATCHED_ROWS:
                self._watch(self._table.share_read)
            if not isinstance(cells, str):
                yield cells[1:]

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
        place = self._places[role]
        rivals = columns.rivals(self._table, role, place)
        # A view may have its product beside the user, and an order its products in a list.
        in_lists = [rival for rival in rivals if role == "item" and _list_of(self._name(rival))]
        rivals = self._free(rivals) + ([] if _list_of(self._name(place)) else in_lists[:1])
        scopes = self._free(columns.named(self._table, columns.SCOPES[role]))
        others = rivals + scopes
        if not others:
            return
        title = self._places.get("title", place) if role == "item" else place
        pairs = {other: _Pair() for other in others}
        titles = {other: _Pair() for other in (place, *scopes)} if scopes and title != place else {}
        for cells in self._rows([place, title, *others]):
            texts = dict(zip((place, title, *others), map(_text, cells), strict=True))
            for other, pair in pairs.items():
                pair.add(texts[place], texts[other])
            for other, pair in titles.items():
                pair.add((texts[place], texts[other]), texts[title])
        for rival in rivals:
            self._compare_ids(role, rival, pairs[rival])
        for scope in scopes:
            if pairs[scope].first_decides:
                continue
            cause = f"the same {self._name(place)} occurs with several values of {self._name(scope)}"
            advice = f"{self._flag(role, scope, place)} keeps those apart, and {self._flag(role, place)} takes them as one {role}"
            if titles and titles[scope].first_decides and not titles[place].first_decides:
                raise UnreadableTable(f"{self._table.name}: {cause}, and has another {self._name(title)} with each", advice)
            self.warnings.append(f"{cause}; {advice}")

    def _compare_ids(self, role: str, rival: int, pair: _Pair) -> None:
        place = self._places[role]
        name, other = self._name(place), self._name(rival)
        if pair.only_second:
            why = f"{pair.only_second:,} rows have no {name}, but have {other}"
            raise self._question(role, (place, rival), why)
        if pair.first_decides and pair.second_decides:
            return
        counts = f"{name} has {pair.first.count:,} different values in {pair.rows:,} rows, and {other} has {pair.second.count:,}"
        if pair.first.count >= pair.rows * (1 - NOISE):
            raise self._question(role, (rival, place), f"{counts}, so {name} may only number the rows")
        if pair.second.count >= pair.rows * (1 - NOISE) and pair.rows >= SAMPLE:
            return  # the rival numbers the rows
        # A product has variants, and a user has devices: both readings make sense.
        if not (pair.first_decides or pair.second_decides or columns.is_device(other)):
            raise self._question(role, (place, rival), counts)
        self.warnings.append(f"{counts}; the {role}s are taken from {name}, unless you give {self._flag(role, rival)}")

    def check_numbers(self, role: str) -> None:
        """Compare the column of values or ratings with its rivals."""
        if self._chosen.get(role) is not None or role not in self._places:
            return
        place = self._places[role]
        for rival in self._free(columns.rivals(self._table, role, place)):
            if any(_text(one) != _text(other) for one, other in self._rows([place, rival])):
                raise self._question(role, (place, rival), f"{self._name(place)} and {self._name(rival)} differ")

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
                except (BadCell, UnreadableTable):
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
                raise self._question("time", fitting, why)
        finest = max(owners[one][0].second.count for one in fitting)
        best = next(one for one in fitting if owners[one][0].second.count >= finest * (1 - NOISE))
        self._places["time"] = best

    def find_event(self) -> None:
        """Find the column of event types, by its name or by its words."""
        if self._chosen.get("event") is not None:
            return
        table = self._table
        named = self._free(columns.named(table, columns.EVENTS))
        vague = self._free(columns.named(table, columns.STATES))
        # A column such as `rating` may hold `like` and `dislike`.
        taken = [place for role, place in self._places.items() if role != "rating"] + named + vague
        samples = self._samples(taken)
        if not named:  # a column may be empty until the first dislike
            samples |= self._types([place for place, names in samples.items() if not names])
        named += [place for place, names in samples.items() if _has_actions(names)]
        if len(named) == 1 and not vague:
            self._places["event"] = named[0]
            return
        types = self._types(named + vague)
        coded = [place for place in vague if 1 < len(types[place]) <= MAX_CODES and all(map(_is_number, types[place]))]
        vague = [place for place in vague if len(types[place]) <= MAX_STATES and any(map(events.is_action, types[place]))]
        found = [place for place in named if len(types[place]) <= events.MAX_TYPES] + vague
        # An `event` beside an `event_type` may be a number or a text, and a column of likes alone says nothing against a row.
        found = [place for place in found if any(events.event_weight(name) is not None for name in types[place])] or found
        found = [place for place in found if any(events.event_weight(name) != 1 for name in types[place])] or found[:1]
        if len(found) > 1:
            why = "; ".join(f"{self._name(place)} has {listed(types[place][:5])}" for place in found)
            raise self._question("event", found, why)
        if found:
            self._places["event"] = found[0]
            return
        for place in coded:
            advice = f"if they are types of events, give {self._flag('event', place)} with --weights or --ignore"
            self.warnings.append(f"{self._name(place)} has {listed(sorted(types[place]))}, which is not used; {advice}")

    def find_label(self) -> None:
        """Find the column that says whether the user took the item."""
        if self._chosen.get("label") is not None:
            return
        table = self._table
        # The `label` of a record or of a button is a text.
        found = [place for place in self._free(columns.labels(table)) if _mostly(self._first_values(place), _is_number)]
        if len(found) > 1:
            types = self._types(found)
            found = [place for place in found if any(events.label_weight(name) != 1 for name in types[place])]
            found = [place for place in found if place in columns.named(table, ("label",))] or found
        if len(found) > 1:
            raise self._question("label", found, f"{listed([self._name(place) for place in found])} all look like labels")
        if found:
            self._places["label"] = found[0]

    def warn_of_nameless_labels(self) -> None:
        """Warn of columns of zeros and ones in a table without a header."""
        is_settled = any(role in self._places or self._chosen.get(role) for role in ("event", "label"))
        if self._table.has_header is False and not is_settled:
            for place, names in self._samples(list(self._places.values())).items():
                if set(names) in ({"0", "1"}, {"-1", "1"}, {"0"}):
                    flag = self._flag("label", place)
                    self.warnings.append(f"every row is learned as a like; if column {place + 1} has labels, give {flag}")

    def warn_of_objections(self) -> None:
        """Warn of columns such as `returned`."""
        for place in self._free(columns.objections(self._table)):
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
            return {place: names for one in places for place, names in self._sample_of([one]).items()}
        return {place: [name for row in rows if (name := _text(row[at])) is not None] for at, place in enumerate(places)}

    def _first_values(self, place: int) -> list[str]:
        return list(islice((name for (cell,) in self._rows([place]) if (name := _text(cell)) is not None), SAMPLE))

    def _types(self, places: Sequence[int]) -> dict[int, list[str]]:
        """Return the different values of columns, up to one more than a column of events may have."""
        found: dict[int, dict[str, None]] = {place: {} for place in places}
        for cells in self._rows(places) if places else ():
            for names, cell in zip(found.values(), cells, strict=True):
                if len(names) <= events.MAX_TYPES and not (type(cell) is str and cell in names):
                    names[events.type_of(cell)] = None
        return {place: [name for name in names if name != events.EMPTY] for place, names in found.items()}


def _list_of(name: str) -> str | None:
    """Return `items` for `items[].sku`."""
    path, brackets, _ = name.partition("[].")
    return path if brackets else None


def _is_attribute(pair: _Pair) -> bool:
    """Whether users or items occur again, and always with the same time."""
    return pair.first_decides and 2 * pair.first.count <= pair.rows


def _has_actions(names: Sequence[str]) -> bool:
    """Whether these values show a column of events. One title may be `Skip`, so a single word counts only among few."""
    different = set(names)
    return _mostly(names, events.is_action) or (len(different) <= MAX_CODES and any(map(events.is_against, different)))


def _is_number(name: str) -> bool:
    return events.label_weight(name) is not None or name.replace(".", "", 1).lstrip("-").isdecimal()


def _mostly(names: Sequence[str], test: Callable[[str], bool]) -> bool:
    return 2 * sum(map(test, names)) > len(names)
