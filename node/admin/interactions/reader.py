"""Reads a table of interactions, and says how it was understood."""

import hashlib
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from node.admin.interactions import columns, events, lookups
from node.admin.interactions.columns import ROLES
from node.admin.interactions.events import EventColumn
from node.admin.interactions.filters import Wishes, find_filters
from node.admin.interactions.lookups import IdColumn, Lookup, RatingColumn
from node.admin.interactions.options import OTHERS, Chosen, ReadOptions
from node.admin.interactions.order_lines import complete_orders
from node.admin.interactions.rivals import FEW_IDS, Judge
from node.admin.interactions.rows import Rows
from node.admin.interactions.sifting import Meaning, Sieve
from node.admin.interactions.steps import Step, unwatched
from node.admin.interactions.time_column import find_time
from node.admin.tables.database import QueryError
from node.admin.tables.readers import open_table
from node.admin.tables.source import UnreadableTable, listed
from node.admin.tables.table import EXAMPLES, InvalidRows, Watch
from node.ranking.ids import Id
from node.wording import counted, plural

MANY_ROWS: Final = 1000
"""From this number of rows on, it is suspicious if no item occurs twice."""


class Survey:
    """What a table would add to the model."""

    def __init__(
        self, path: Path, reading: ReadOptions, stack: ExitStack, step: Step = unwatched, fallback: Chosen | None = None
    ) -> None:
        """Read a whole table. `stack` removes its rows. `fallback`: see `find_columns`. Raises UnreadableTable, and OSError if
        there is no room for temporary files."""
        self.reading = reading
        self.notes: list[str] = []
        """What was assumed or corrected. None of it needs an action."""
        with step("reading") as watch:
            self.table = open_table(path, reading.form, columns.wanted_names(reading.columns), stack, watch)
        try:
            with step("checking") as watch:
                self._meaning = self._understand(fallback)
                self._sieve = Sieve(self.table, self._meaning, for_prediction=reading.for_prediction)
                self.rows = self._sift(watch)
        except QueryError as error:
            raise UnreadableTable(f"{self.table.name}: cannot be read: {error}") from None
        self._check()
        self._add_notes()

    # ------------------------------------------------------------------------------------------------------- columns

    def _understand(self, fallback: Chosen | None) -> Meaning:
        table, reading = self.table, self.reading
        places = self._places = columns.find_columns(table, reading.columns, fallback)
        """Role -> position of its column. Of joined columns, it is the last."""
        self._joined = columns.joined_columns(table, reading.columns)
        self._fingerprint = hashlib.sha256(ascii(table.sample(range(len(table.columns)))).encode()).hexdigest()
        table.spread([*self._parts(role) for role in places])
        complete_orders(table)

        wishes = Wishes(table, reading)
        judge = Judge(table, places, replace(reading, weights=wishes.weights), wishes.kept | wishes.ignored.keys())
        judge.check_ids("user")
        judge.check_ids("item")
        if reading.columns.get("value") is None and reading.scale == 1 and reading.least is None:
            judge.check_value()
        judge.find_label()
        judge.find_event()

        time = find_time(table, places, self._joined.get("time", ()), reading, judge)
        places.pop("time", None)
        if time is not None:
            places["time"], self._joined["time"] = time.places[-1], time.places
            self.notes += time.times.notes
        elif reading.time_format is not None:
            raise columns.missing(table, "time")

        types = self._types(wishes.weights)
        loose = {events.key_of(name) for name, weight in wishes.weights.items() if weight == 0}
        filters = find_filters(table, reading, wishes, judge, loose.difference(*(column.keys for column in types)))
        self._check_weights(wishes.weights, types, {*map(events.key_of, column.values) for column in filters})
        self.notes += judge.notes

        users, items = (IdColumn(table, role, self._parts(role), exact=reading.exact_ids) for role in ("user", "item"))
        is_matrix = min(len(users.ids), len(items.ids)) > FEW_IDS and len(users.ids) * len(items.ids) == sum(
            users.lookup.dictionary.counts
        )
        values, rating = self._values(), self._rating(judge, wishes, is_matrix=is_matrix)
        return Meaning(users=users, items=items, types=types, filters=filters, values=values, rating=rating, time=time)

    def _parts(self, role: str) -> Sequence[int]:
        return self._joined.get(role) or (self._places[role],)

    def column(self, role: str) -> str:
        """Return the name of the column with a role, for messages."""
        return "+".join(map(self.table.column_name, self._parts(role)))

    @property
    def roles(self) -> list[str]:
        """The roles whose columns are used."""
        return [role for role in ROLES if role in self._places]

    def _types(self, weights: dict[str, int]) -> list[EventColumn]:
        """With both event types and labels, the user's weights are for the types."""
        roles = [role for role in ("event", "label") if role in self._places]
        return [EventColumn(self.table, role, self._places[role], weights if role == roles[0] else None) for role in roles]

    def _check_weights(self, weights: dict[str, int], types: Sequence[EventColumn], filtered: set[str]) -> None:
        """`filtered`: the keys of the values in columns such as `status`."""
        known = filtered.union(types[0].keys if types else ())
        absent = [name for name in weights if events.key_of(name) not in known and (name != OTHERS or not types)]
        if not types and (any(weights.values()) or (absent and not filtered)):
            raise columns.missing(self.table, "event")
        if absent:  # a nightly file need not have every type
            self.notes.append(f"no row has {listed(absent)}, which --weights or --ignore names")

    def _values(self) -> Lookup | None:
        table, reading = self.table, self.reading
        if "value" not in self._places:
            if reading.scale != 1 or reading.least is not None:
                raise columns.missing(table, "value")
            return None

        place = self._places["value"]
        # A purchase has a quantity, but a view has none.
        may_be_empty = "event" in self._places or place in table.optional_columns
        values = lookups.values(table, place, reading, may_be_empty=may_be_empty)
        if "event" not in self._places and may_be_empty and values.dictionary.counts[0]:
            self.notes.append(f"only a part of the table has {values.name}; in rows without it, it counts as 1")
        return values

    def _rating(self, judge: Judge, wishes: Wishes, *, is_matrix: bool) -> RatingColumn | None:
        places, reading = self._places, self.reading
        if reading.min_rating is not None and "rating" not in places:
            if not reading.columns.get("value") or "value" not in places:
                raise columns.missing(self.table, "rating")
            places["rating"] = places["value"]
        if "rating" not in places:
            return None

        place, is_asked_for = places["rating"], reading.min_rating is not None or reading.columns.get("rating") is not None
        rating = RatingColumn(self.table, place, reading, is_matrix=is_matrix)
        # The average rating of an item, or its age rating, says nothing about a row.
        is_no_verdict = not rating.rows or any(one * 2 % 1 for one in rating.rows)
        is_something_else = is_no_verdict and (judge.describes("item", place) or len(rating.lookup.results) == 1)
        if not is_asked_for and (is_something_else or place == places.get("event") or place in wishes.kept):
            del places["rating"]
            return None

        if rating.unrated and rating.top is not None:
            outcome = "are left out, because every user has a row for every item" if is_matrix else "count as likes"
            self.notes.append(f"{self.column('rating')} is empty in {counted(rating.unrated, 'row')}; such rows {outcome}")
        return rating

    # ---------------------------------------------------------------------------------------------------------- rows

    def _sift(self, watch: Watch) -> Rows:
        log = self._sieve.run(watch)
        if "title" in self._places:
            is_chosen = self.reading.columns.get("title") is not None
            titles, note = lookups.titles(self.table, self._places["title"], self._meaning.items, is_chosen=is_chosen)
            self.notes += filter(None, [note])
            log.titles = titles or {}
            if titles is None:
                del self._places["title"]
        self.table.database.run("DROP TABLE cells")  # this leaves the memory to the sorting
        return Rows(log)

    def _check(self) -> None:
        """Check what only all rows can show."""
        name, rows, reading = self.table.name, self.rows, self.reading
        for types in self._meaning.types:
            types.check()
        for column in self._meaning.filters:
            if column.unknown:
                raise column.refusal(name)

        for role, count, limit in (("user", rows.user_count, reading.max_users), ("item", rows.item_count, reading.max_items)):
            if count > limit:
                raise UnreadableTable(
                    f"{name}: {self.column(role)} has more than {limit:,} different {role}s, the model's limit. "
                    f"Nothing was imported. Check --{role}, or raise max_{role}s with `ridethrough model configure`"
                )
        if reading.columns.get("item") is None and self.ignored and rows.item_count == rows.count >= MANY_ROWS:
            cause = f"{name}: no {self.column('item')} occurs twice, so it may only number the rows"
            raise UnreadableTable(cause, "name the column of the items with --item")

    def _add_notes(self) -> None:
        meaning, sieve = self._meaning, self._sieve
        self.notes[:0] = [*self.table.notes, *meaning.users.notes, *meaning.items.notes]
        if meaning.time is not None and sieve.without_time:
            self.notes.append(f"{meaning.time.name} is empty in {counted(sieve.without_time, 'row')}; such rows come first")
        if sieve.ties_follow_items:
            self.notes.append("rows with the same time are shuffled, because their order by item would give the next item away")
        if spellings := _two_spellings_of_an_address(meaning.users.ids):
            self.notes.append(f"addresses that differ in case, such as {spellings}, are different users, as they are in requests")

    # -------------------------------------------------------------------------------------------------------- report

    def fingerprint(self) -> str:
        """Return a hash of the first rows, which does not depend on the roles of the columns."""
        return self._fingerprint

    @property
    def ignored(self) -> list[str]:
        """The names of the columns that are not used."""
        used = {*self._parts(role) for role in self.roles} | {column.place for column in self._meaning.filters}
        return [name or f"{place + 1} (no name)" for place, name in enumerate(self.table.columns) if place not in used]

    @property
    def invalid(self) -> list[InvalidRows]:
        """One entry for each reason."""
        found: dict[str, InvalidRows] = {}
        for one in (*self.table.malformed, *self._sieve.invalid.values()):
            before = found.get(one.why, InvalidRows(one.why, one.example))
            found[one.why] = replace(before, count=before.count + one.count, first=[*before.first, *one.first][:EXAMPLES])
        return sorted(found.values(), key=lambda one: (one.first[0].file, one.first[0].number))

    @property
    def skipped_rows(self) -> int:
        return sum(one.count for one in self.invalid)

    def reasons(self) -> list[str]:
        """Return a text for each reason why rows are invalid."""
        lines = []
        for one in self.invalid:
            more = ", ..." if one.count > len(one.first) else ""
            where = f"{plural(self.table.row_name, one.count)} {', '.join(map(str, one.first))}{more}"
            problem, semicolon, advice = one.why.partition("; ")
            example = f" (such as {one.example[:60]!r})" if one.example else ""
            lines.append(f"{counted(one.count, 'invalid row')}, {where}: {problem}{example}{semicolon}{advice}")
        return lines

    @property
    def likes(self) -> str | None:
        """Says which ratings are likes, if that follows from their scale."""
        rating = self._meaning.rating
        return f"ratings from {rating.least:g} of {rating.top} are likes" if rating and rating.top else None

    def describe(self) -> list[str]:
        """Return lines that say which rows and columns are imported."""
        meaning, sieve = self._meaning, self._sieve
        used = [f"{role}: {self.column(role)}" for role in self.roles]
        if meaning.values is None and not meaning.types:
            used.append("value: 1 for each row")
        lines = [f"{self.table.name}: {self.rows.count:,} rows; {', '.join(used)}"]
        if self.ignored:
            lines.append(f"columns that are not used: {listed(self.ignored)}")
        if meaning.time is not None:
            lines.append(f"the rows are sorted by {meaning.time.name}{'; the file has the newest first' * sieve.is_newest_first}")

        lines += [column.describe() for column in meaning.types]
        if meaning.types and meaning.values is not None:
            lines.append(f"each weight is multiplied by the row's {meaning.values.name}")
        lines += [column.describe() for column in meaning.filters if column.left_out]
        if sieve.below_least:
            lines.append(f"{sieve.below_least:,} other rows are left out, because their value is below {self.reading.least:g}")
        if meaning.rating is not None and sieve.below_rating:
            limit = f"{meaning.rating.least:g}" + (f" of {meaning.rating.top}" if meaning.rating.top else "")
            lines.append(f"{sieve.below_rating:,} other rows are left out, because their rating is below {limit}")
        if self.rows.dislikes:
            lines.append(f"{self.rows.dislikes:,} rows have a negative value, and are learned as dislikes")
        return lines + self.reasons()

    def facts(self) -> dict[str, Any]:
        """Return the same for programs."""
        names = {role: "+".join(self.table.columns[place] for place in self._parts(role)) for role in self.roles}
        filters = self._meaning.filters
        return {
            "rows": self.rows.count,
            "columns": {role: names.get(role) for role in ROLES},
            "types": {column.role: column.counts() for column in self._meaning.types},
            "left_out": {self.table.columns[one.place]: dict(one.left_out) for one in filters if one.left_out},
            "ignored_columns": self.ignored,
            "users": self.rows.user_count,
            "items": self.rows.item_count,
            "below_least": self._sieve.below_least,
            "below_min_rating": self._sieve.below_rating,
            "skipped": self.skipped_rows,
            "reasons": self.reasons(),
            "warnings": self.notes,
        }


def _two_spellings_of_an_address(ids: Iterable[Id]) -> str:
    """Return two email addresses that differ only in case, or an empty text. In other ids, case often has a meaning."""
    addresses = {one for one in ids if isinstance(one, str) and "@" in one}
    mixed = min((one for one in addresses if not one.islower() and one.lower() != one and one.lower() in addresses), default="")
    return mixed and f"{mixed[:40]!r} and {mixed.lower()[:40]!r}"
