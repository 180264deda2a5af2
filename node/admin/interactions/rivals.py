"""Judges by the cells whether a recognised column has the role that its name suggests.

A name is a weak sign: `app_id` is the game in one export, and `web` or `ios` in the next. The user is asked if the users, the
items or the weights are uncertain, or if two clear columns of types or labels disagree.
"""

import shlex
from collections.abc import Callable, Collection, Sequence
from typing import Final

from node.admin.interactions import columns, events, statuses
from node.admin.interactions.options import OTHERS, ReadOptions
from node.admin.interactions.statistics import NOISE, Pair, Values, compare, first_values, values_of
from node.admin.tables.source import UnreadableTable, listed
from node.admin.tables.table import SAMPLE, Table, list_of

MAX_STATES: Final = 100
"""A column with more different values is no column of types."""
MAX_CODES: Final = 12
"""The same for a column whose name says nothing, or whose values are numbers."""
FEW_IDS: Final = 5
"""A column with no more different values than this looks like a category."""


class Judge:
    """Completes and checks the recognised columns of a table. All methods raise UnreadableTable."""

    def __init__(self, table: Table, places: dict[str, int], reading: ReadOptions, reserved: Collection[int]) -> None:
        """`places`: role -> position; it is changed where the cells show a better column. `reserved`: the columns of which the
        user has said which rows they leave out."""
        self.notes: list[str] = []
        self.doubtful_types: list[int] = []
        self.doubtful_labels: list[int] = []
        """Columns without a role that may still mark rows which are no likes (`filters.py`)."""
        self._table = table
        self._places = places
        self._chosen = reading.columns
        self._reserved = reserved
        self._weighed = {events.key_of(name) for name in reading.weights}
        self._list = next(filter(None, (list_of(table.columns[place]) for place in places.values())), None)

    def free(self, places: Sequence[int]) -> list[int]:
        """Return those that have no role, and can be read in the same rows as the items."""
        taken = {*self._places.values(), *self._reserved}
        return [place for place in places if place not in taken and list_of(self._table.columns[place]) in (None, self._list)]

    def describes(self, role: str, place: int) -> bool:
        """Whether each user, or each item, always has the same value in a column."""
        return compare(self._table, self._places[role], place).is_attribute

    def _name(self, place: int) -> str:
        return self._table.columns[place] or str(place + 1)

    def _flag(self, role: str, *places: int) -> str:
        return shlex.join([f"--{role}", "+".join(map(self._name, places))])

    def _question(self, role: str, flags: Sequence[str], why: str) -> UnreadableTable:
        return UnreadableTable(f"{self._table.name}: which column holds the {role}s? {why}", f"say it with {' or '.join(flags)}")

    def _choice(self, role: str, places: Sequence[int], why: str) -> UnreadableTable:
        return self._question(role, [self._flag(role, place) for place in places], why)

    def _values(self, places: Sequence[int]) -> dict[int, Values]:
        return {place: values_of(self._table, place, self._places["item"]) for place in dict.fromkeys(places)}

    # ----------------------------------------------------------------------------------------------- users and items

    def check_ids(self, role: str) -> None:
        """Compare the column of users or items with its rivals, and with columns such as `shop`."""
        if self._chosen.get(role) is not None:
            return
        if role == "item":
            self._replace_title()
        self._replace_misfit(role)

        place = self._places[role]
        for rival in self.free(columns.rivals(self._table, role, place)):
            self._compare_ids(role, rival, compare(self._table, place, rival))
        for scope in self.free(columns.named(self._table, columns.SCOPES[role])):
            if not compare(self._table, place, scope).first_decides:
                self._check_scope(role, scope)

    def _replace_title(self) -> None:
        """If the items would be taken from a column such as `title`, prefer the only one such as `click_article_id`."""
        place = self._places["item"]
        ids = self.free(columns.prefixed_ids(self._table, "item"))
        if place not in columns.describing_items(self._table) or len(ids) != 1:
            return
        pair = compare(self._table, ids[0], place)
        # `order_item_id` numbers the lines of all orders, or those of each order, and `purchased_product_id` is mostly empty.
        # The bounds leave room for items that share a title, and for headlines that were edited.
        numbers_rows = pair.first >= pair.rows * (1 - NOISE) and pair.first > 2 * pair.second
        if numbers_rows or pair.both > 2 * pair.first or pair.only_second > pair.rows * NOISE:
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
        rivals = self.free(columns.rivals(self._table, role, place))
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
        pair = compare(self._table, self._places["user" if role == "item" else "item"], place)
        has_digits = any(map(str.isdigit, "".join(first_values(self._table, [place])[place])))
        repeats = 2 * pair.both <= pair.rows
        if pair.rows >= 10 * pair.second and ((pair.second <= FEW_IDS and not has_digits) or (pair.second <= 2 and repeats)):
            return f"{self._name(place)} has only {pair.second} different values in {pair.rows:,} rows"
        if role == "item" and pair.rows >= SAMPLE and pair.is_attribute:
            return f"each user always has the same {self._name(place)}"
        return None

    def _compare_ids(self, role: str, rival: int, pair: Pair) -> None:
        place = self._places[role]
        name, other = self._name(place), self._name(rival)
        doubtful = columns.named(self._table, columns.DOUBTFUL)
        if pair.only_second > pair.rows * NOISE and pair.only_second > compare(self._table, rival, place).only_second:
            raise self._choice(role, (rival, place), f"{name} is empty in many rows that have {other}")
        if pair.only_second:
            self.notes.append(f"some rows have no {name}, but have {other}; {self._flag(role, rival)} would take that column")
        if role == "item" and self._has_names(place) and not self._has_names(rival) and pair.second_decides:
            raise self._choice(role, (rival, place), f"{name} seems to have their names, and {other} their ids")
        if pair.first_decides and pair.second_decides:
            return

        counts = f"{name} has {pair.first:,} different values in {pair.rows:,} rows, and {other} has {pair.second:,}"
        if pair.first >= pair.rows * (1 - NOISE) and rival not in doubtful and not columns.is_device(other):
            raise self._choice(role, (rival, place), f"{counts}, so {name} may only number the rows")
        numbers_rows = pair.second >= pair.rows * (1 - NOISE) and pair.rows >= SAMPLE
        if numbers_rows or pair.second <= FEW_IDS < pair.first:
            return
        # A product has variants, and a user has devices: both readings make sense, and the one with the better name is taken.
        is_related = pair.first_decides or pair.second_decides or columns.is_device(other)
        may_be_better = place in doubtful or (columns.is_main_name(other, role) and pair.second > pair.first)
        if may_be_better and not is_related:
            raise self._choice(role, (place, rival), counts)

    def _has_names(self, place: int) -> bool:
        return _mostly(first_values(self._table, [place])[place], lambda value: " " in value)

    def _check_scope(self, role: str, scope: int) -> None:
        """The same id occurs in several shops. The shops of a chain share their products and customers. Tenants do not, and nor
        do shops in which the same id has different titles."""
        place = self._places[role]
        are_separate = scope in columns.named(self._table, columns.SEPARATE_SCOPES)
        if role == "item" and "title" in self._places:
            are_separate |= not compare(self._table, place, self._places["title"]).first_decides

        found = f"the same {self._name(place)} occurs with several values of {self._name(scope)}"
        if are_separate:
            raise self._question(role, [self._flag(role, scope, place), self._flag(role, place)], found)
        self.notes.append(f"{found}, and counts as one {role}")

    # -------------------------------------------------------------------------------------------------------- values

    def check_value(self) -> None:
        """Among other columns, a recognised `value` may be a price or a text."""
        place = self._places.get("value")
        if place is None or place not in columns.named(self._table, ["value"]):
            return
        rivals = self.free(columns.rivals(self._table, "value", place))
        names = first_values(self._table, [place])[place]
        if len(self._table.columns) > 3 and names and not _mostly(names, events.is_whole):
            self.notes.append(f"{self._name(place)} has mostly no integers, so it is not taken for weights")
            del self._places["value"]
            return
        for rival in rivals:
            if self._table.database.value(f"SELECT bool_or({self._table.cell(place)} != {self._table.cell(rival)}) FROM cells"):
                flags = [self._flag("value", place), self._flag("value", rival), "--value none"]
                raise self._question("value", flags, f"{self._name(place)} and {self._name(rival)} differ")

    # --------------------------------------------------------------------------------------------------- event types

    def find_event(self) -> None:
        """Find the column of event types, by its name or by its words."""
        if self._chosen.get("event") is not None:
            return
        table = self._table
        named = self.free(columns.named(table, columns.EVENTS))
        vague = self.free(columns.named(table, columns.STATES))
        by_words = self._with_actions(named + vague, look_further=not named)

        values = self._values(named + by_words + vague)
        weights = {place: set(map(events.event_weight, one.names)) for place, one in values.items()}
        possible = [place for place in named + by_words if len(values[place].names) <= events.MAX_TYPES]
        possible += [at for at in vague if len(values[at].names) <= MAX_STATES and any(map(events.is_action, values[at].names))]
        found = [place for place in possible if self._has_events(place, values[place])]
        # An `event` beside an `event_type` may be a number or a text, and a column of likes alone says nothing against a row.
        found = [place for place in found if weights[place] - {None}] or found
        found = [place for place in found if weights[place] - {1}] or found[:1]
        if len(disagreeing := [place for place in found if place in named]) > 1:
            why = "; ".join(f"{self._name(place)} has {listed(values[place].names[:5])}" for place in disagreeing)
            raise self._choice("event", disagreeing, why)
        if found:
            self._places["event"] = found[0]

        for place in self.free(list(values)):
            names = values[place].names
            is_coded = place in vague and 1 < len(names) <= MAX_CODES and all(map(_is_number, names))
            is_unknown = is_coded or (place in possible and None in weights[place] and 1 < len(names) <= MAX_STATES)
            if any(map(events.is_against, values[place].beside_items)):
                self.doubtful_types.append(place)
                continue
            has_denials = len(names) <= MAX_STATES and any(map(statuses.has_word_against, values[place].beside_items))
            if (has_denials or (is_unknown and not found)) and not self.describes("item", place):  # as a genre or a title does
                self.doubtful_types.append(place)

    def _with_actions(self, known: Collection[int], *, look_further: bool) -> list[int]:
        """Return the other columns whose words show events. `look_further`: a column may be empty until the first dislike."""
        passed_over = {*known, *columns.matching(self._table, columns.STATUS_OF_SOMEBODY)}
        places = [place for place in self.free(range(len(self._table.columns))) if place not in passed_over]
        if "rating" in self._places:
            places.append(self._places["rating"])  # it may hold `like` and `dislike`
        samples = first_values(self._table, places)
        if look_further:
            samples |= {place: one.names for place, one in self._values([at for at in samples if not samples[at]]).items()}
        return [place for place, names in samples.items() if _has_actions(names)]

    def _has_events(self, place: int, values: Values) -> bool:
        """Whether a column that may have event types leaves no doubt."""
        table = self._table
        if self._is_weighed([*values.beside_items, OTHERS]):
            return True
        if place in columns.named(table, columns.CLEAR_EVENTS):
            return bool(values.names)
        if place in columns.named(table, [name for name in columns.EVENTS if name != "reaction"]):
            return any(events.event_weight(name) is not None for name in values.names)
        weights = set(map(events.event_weight, values.beside_items))
        if 1 not in weights or events.EMPTY in values.beside_items:
            return False
        if any(map(events.is_against, values.beside_items)):
            return None not in weights or _mostly(values.beside_items, events.is_action)
        # `search` and `cart` may also say from which page the user came.
        return None not in weights and (0 not in weights or place in columns.named(table, columns.STATES))

    # -------------------------------------------------------------------------------------------------------- labels

    def find_label(self) -> None:
        """Find the column that says whether the user took the item."""
        if self._chosen.get("label") is not None:
            return
        table = self._table
        values = self._values(self.free(columns.matching(table, f"{columns.DEED}|{columns.OPINION}")))
        # The `label` of a record or of a button is a text.
        values = {place: one for place, one in values.items() if _mostly(one.names, _is_number)}
        clear = found = [place for place in values if self._has_labels(place, values[place])]
        if len(found) > 1:
            found = [place for place in found if any(events.label_weight(name) != 1 for name in values[place].names)]
            found = [place for place in found if place in columns.named(table, ("label",))] or found
        if len(found) > 1:
            raise self._choice("label", found, f"{listed([self._name(place) for place in found])} all look like labels")
        if found:
            self._places["label"] = found[0]

        answers = [place for place, one in values.items() if place not in clear and self._may_have_answers(place, one)]
        self.doubtful_labels += answers + self.free(columns.matching(table, columns.SUCCESS))
        if table.has_header is False and not found and "event" not in self._places and not self._chosen.get("event"):
            samples = first_values(table, self.free(range(len(table.columns))))
            self.doubtful_labels += [at for at, names in samples.items() if set(names) in ({"0", "1"}, {"-1", "1"}, {"0"})]

    def _has_labels(self, place: int, values: Values) -> bool:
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

    def _may_have_answers(self, place: int, values: Values) -> bool:
        """Whether a column may say yes or no, with gaps or among other words. Larger numbers count something else."""
        is_counter = place in columns.matching(self._table, ".*s")
        return not is_counter and all(not events.is_whole(name) or abs(int(name)) <= 1 for name in values.names)

    def _counts_for_row(self, place: int) -> bool:
        """Whether a counter such as `purchases` is about its row, and is no total of the user or of the item."""
        if "rating" in self._places:
            return False  # a row with a rating has happened
        of_user, of_item = (compare(self._table, self._places[role], place) for role in ("user", "item"))
        return of_item.rows < SAMPLE or not (of_user.is_attribute or of_item.is_attribute)

    def _is_weighed(self, names: Collection[str]) -> bool:
        """Whether --weights or --ignore names one of these values, which shows that the user means their column."""
        return not self._weighed.isdisjoint(map(events.key_of, names))


def _has_actions(names: Sequence[str]) -> bool:
    """Whether these values show a column of events. One title may be `Skip`, so a single word counts only among few."""
    different = set(names)
    return _mostly(names, events.is_action) or (len(different) <= MAX_CODES and any(map(statuses.has_word_against, different)))


def _is_number(name: str) -> bool:
    return events.label_weight(name) is not None or name.replace(".", "", 1).lstrip("-").isdecimal()


def _mostly(names: Sequence[str], test: Callable[[str], bool]) -> bool:
    return 2 * sum(map(test, names)) > len(names)
