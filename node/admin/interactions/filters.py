"""Columns that may mark a row as cancelled or negative, such as `status` and `returned`.

Each value of such a column keeps its rows, leaves them out, or is unknown. Every shop has its own words for an order that came to
nothing, so a file with an unknown value is refused. Once the user has named the values of a column to leave out, its other
unknown ones keep their rows.
"""

import shlex
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Final

from node.admin.interactions import columns, events, statuses
from node.admin.interactions.options import OTHERS, ReadOptions
from node.admin.interactions.rivals import Judge
from node.admin.tables.cells import Dictionary, TooManyValues, dictionary, require_decoded
from node.admin.tables.source import UnreadableTable
from node.admin.tables.table import Table

SHOWN_VALUES: Final = 12
_SHOWN_CHARACTERS: Final = 40
_DATE: Final = "(a date)"
_POSITIVE: Final = "(above 0)"
_NEGATIVE: Final = "(below 0)"

type Rule = Callable[[str], bool | None]
"""Says whether a value keeps its rows. None: it is unknown."""


@dataclass(slots=True, eq=False)
class Filter:
    """One such column."""

    place: int
    name: str
    """For messages."""
    option_name: str
    """For options: its name if that can be typed and is its alone, or else its number."""
    dictionary: Dictionary
    values: list[str]
    keeps: list[bool | None]
    """These two are by the code of a cell."""
    left_out: Counter[str] = field(default_factory=Counter)
    unknown: Counter[str] = field(default_factory=Counter)
    """Value -> number of the rows that would otherwise be learned."""

    def describe(self) -> str:
        return f"{self.left_out.total():,} other rows are left out, because their {self.name} is {_counted(self.left_out)}"

    def refusal(self, file: str) -> UnreadableTable:
        """Return the error for the unknown values."""
        against = sorted({*self.left_out, *filter(statuses.has_word_against, self.unknown)})[:SHOWN_VALUES]
        examples = against or [min(sorted(self.unknown), key=self.unknown.__getitem__)]
        values = ",".join(f"{self.option_name}={_typable(value)}" for value in examples)
        ignore, keep = shlex.join(["--ignore", values]), shlex.join(["--keep", self.option_name])
        understood = f" Those with {_counted(self.left_out)} are no likes." if self.left_out else ""
        return UnreadableTable(
            f"{file}: {self.name} may mark rows that are no likes, and has values that are not known: {_counted(self.unknown)}."
            f"{understood} Which values are to be left out?",
            f"List them as in {ignore}, with commas between several. To keep all rows, give {keep}",
        )


class Wishes:
    """What the user has said about such columns, in --keep and as --ignore COLUMN=VALUE."""

    def __init__(self, table: Table, reading: ReadOptions) -> None:
        """Raises UnreadableTable."""
        self.keeps_all = OTHERS in reading.keep
        self.kept = {columns.position(table, name) for name in reading.keep if name != OTHERS}
        self.ignored: dict[int, set[str]] = {}
        """Position -> the keys of its values that leave rows out."""
        self.weights: dict[str, int] = {}
        """The rest of --weights and --ignore."""

        for name, weight in reading.weights.items():
            column, equals, value = name.partition("=")
            if weight == 0 and equals and columns.has_column(table, column):
                place = columns.position(table, column)
                self.ignored.setdefault(place, set()).add(events.key_of(value))
            else:
                self.weights[name] = weight


def find_filters(table: Table, reading: ReadOptions, wishes: Wishes, judge: Judge, loose: Collection[str]) -> list[Filter]:
    """Return the columns that leave out rows, or that may have to. `loose`: the keys of the values in --ignore that no column of
    types or labels has. Raises UnreadableTable."""
    finder = _Finder(table, wishes, loose)
    objections = columns.matching(table, columns.OBJECTION)
    if not wishes.keeps_all:
        # Only a status tells the refund of a whole order from that of its postage.
        amounts = columns.matching(table, ".*(amount|total).*") if any(columns.of_statuses(table).values()) else []
        for place in judge.free([place for place in objections if place not in amounts]):
            finder.add(place, _objection_rule(table, place), cell=_by_kind(table.cell(place)))
        for place in judge.free(columns.matching(table, columns.MONEY)):
            finder.add(place, lambda value: value != _NEGATIVE, cell=_by_sign(table.cell(place)))
        if reading.columns.get("event") != columns.NONE:
            for place, is_certain in columns.of_statuses(table).items():
                if judge.free([place]):
                    finder.add(place, statuses.stands, may_be_other=not is_certain)
        for place in judge.free(judge.doubtful_types):
            finder.add(place, statuses.stands if place in columns.named(table, columns.STATES) else _knows_only_likes)
        for place in judge.free(judge.doubtful_labels):
            finder.add(place, _knows_only_yes)

    for place in wishes.ignored:
        cell = _by_kind(table.cell(place)) if place in objections else None
        rule = statuses.stands if place in columns.of_statuses(table) else lambda value: None
        finder.add(place, _objection_rule(table, place) if cell else rule, cell=cell)
    return [one for one in finder.found.values() if one is not None]


class _Finder:
    def __init__(self, table: Table, wishes: Wishes, loose: Collection[str]) -> None:
        self.found: dict[int, Filter | None] = {}
        self._table = table
        self._wishes = wishes
        self._loose = loose

    def add(self, place: int, rule: Rule, *, cell: str | None = None, may_be_other: bool = False) -> None:
        """Judge a column, unless it was judged before. `cell`: SQL for its values, if these are not its cells. `may_be_other`:
        its name may also mean a region or a measurement."""
        if place in self.found:
            return
        self.found[place] = None
        table, option_name = self._table, self._option_name(place)
        try:
            cells = dictionary(table, cell or table.cell(place), events.MAX_TYPES)
        except TooManyValues:
            if may_be_other:
                return
            cause = f"{table.name}: {table.column_name(place)} may mark rows that are no likes, but has too many values to tell"
            raise UnreadableTable(cause, f"remove such rows, and give {shlex.join(['--keep', option_name])}") from None

        values = list(map(events.type_of, cells.cells))
        present = {value for value, rows in zip(values, cells.counts, strict=True) if rows}
        ignored = self._wishes.ignored.get(place, set()) | {key for key in map(events.key_of, present) if key in self._loose}
        has_addresses = bool(columns.matching(table, columns.ADDRESS))
        if may_be_other and statuses.are_something_else(present - {events.EMPTY}, has_addresses=has_addresses):
            return
        require_decoded(f"{table.name}: {table.column_name(place)}", cells.cells)

        keeps = [False if _is_ignored(value, ignored) else rule(value) for value in values]
        if ignored or len(present) == 1:  # a column with one value tells no rows apart
            keeps = [keep is not False for keep in keeps]
        if not all(keeps):
            self.found[place] = Filter(place, _short(table.column_name(place)), option_name, cells, values, keeps)

    def _option_name(self, place: int) -> str:
        name = self._table.columns[place]
        can_be_typed = name.isprintable() and not {",", "="} & set(name)
        return name if name and can_be_typed and self._table.columns.count(name) == 1 else str(place + 1)


def _typable(value: str) -> str:
    """A comma would end the value, and a terminal does not show control characters. Neither matters in a value's name."""
    return "".join(one if one.isprintable() and one != "," else " " for one in value).strip()


def _is_ignored(value: str, ignored: Collection[str]) -> bool:
    return events.key_of(value) in ignored or (OTHERS in ignored and value != events.EMPTY)


def _objection_rule(table: Table, place: int) -> Rule:
    # A book is returned on a date, too, and so is a rented film.
    date_is_clear = place not in columns.matching(table, ".*return.*")

    def keeps(value: str) -> bool | None:
        if value == _DATE:
            return False if date_is_clear else None
        if value in (_POSITIVE, _NEGATIVE):
            return False
        objection = statuses.is_objection(value)
        return None if objection is None else not objection

    return keeps


def _knows_only_likes(value: str) -> bool | None:
    """In a column such as `fare`, even `return` may mean anything."""
    return None if value != events.EMPTY and events.event_weight(value) != 1 else True


def _knows_only_yes(value: str) -> bool | None:
    return True if events.label_weight(value) == 1 else None


def _by_kind(cell: str) -> str:
    """Return SQL that makes one value of all dates, and one of all amounts."""
    number = f"try_cast(replace({cell}, ',', '.') AS DOUBLE)"
    is_date = f"regexp_matches({cell}, '\\d+[-/.]\\d+[-/.]\\d|\\d:\\d\\d') AND NOT starts_with({cell}, '0000')"
    return (
        f"CASE WHEN {number} IN (0, 1) THEN {number}::INT::VARCHAR WHEN {number} > 0 THEN '{_POSITIVE}'"
        f" WHEN {number} < 0 THEN '{_NEGATIVE}' WHEN {is_date} THEN '{_DATE}'"
        f" WHEN NOT starts_with({cell}, '0000') THEN {cell} END"
    )


def _by_sign(cell: str) -> str:
    return (
        f"CASE WHEN contains({cell}, '-') AND regexp_matches({cell}, '^\\D{{0,4}}-\\D{{0,4}}[0.,]*[1-9]') THEN '{_NEGATIVE}' END"
    )


def _counted(rows: Counter[str]) -> str:
    by_rows = sorted(rows.items(), key=lambda one: (-one[1], one[0]))
    shown = ", ".join(f"{_short(value)} ({count:,})" for value, count in by_rows[:SHOWN_VALUES])
    return f"{shown} and {len(rows) - SHOWN_VALUES:,} more" if len(rows) > SHOWN_VALUES else shown


def _short(text: str) -> str:
    """Return a text for a message of one line. Whoever prints the message spells out other control characters."""
    line = " ".join(text.split())
    return line if len(line) <= _SHOWN_CHARACTERS else line[:_SHOWN_CHARACTERS] + "..."
