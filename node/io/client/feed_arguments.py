"""Reads the arguments of a `Feed`: ids, interactions, titles and factors.

Python iterates over almost anything: over the letters of a text, the keys of a dict, the column names of a table. All of these
are valid ids, so a node cannot tell that they were not meant. A node also sees only one command at a time, and a long write has
many. So the whole argument is checked here, before the first command is sent.
"""

import operator
import re
from collections.abc import Iterable, Mapping, Sequence, Set, Sized
from typing import Any, Final

from node.io.client.arguments import Refusal, WrongQueryArgument, WrongWriteArgument, shown
from node.ranking import commands
from node.ranking.batches import batches, factor_batches
from node.ranking.commands import MAX_TITLE_BYTES, MAX_VALUE, TABLE_NAMES, CommandError
from node.ranking.ids import EXPECTED, MAX_ID_BYTES, Id, stored

_BYTES: Final = (bytes, bytearray, memoryview)
_USER_NAME: Final = re.compile(r"(user|customer|visitor)s?_?(ids?)?|uid", re.IGNORECASE)
_ITEM_NAME: Final = re.compile(r"(item|product|movie|article)s?_?(ids?)?|iid|sku", re.IGNORECASE)
"""Names of columns. They are only used to refuse an argument, never to choose a column."""

_ROWS_CALL: Final = "observe_many([(user, item), (user, item, value), ...])"
_TABLE_CALL: Final = 'observe_many(zip(table["user"], table["item"]))'
_FACTORS_CALL: Final = 'set_factors("item", {item: [0.1, -0.3], ...})'


# ------------------------------------------------------------------------------------------------------------ ids


def listed(given: Any, name: str, refusal: Refusal) -> list[Any]:
    """Return one id, or any number of them, as a list. A text is one id, not a sequence of letters. The ids themselves are not
    checked. `name`: that of the argument."""
    if type(given) is list:
        return given
    if isinstance(given, _BYTES):  # each byte would be taken as an id
        raise refusal(f"{name}: ids are integers or texts, not bytes; decode them first")
    if isinstance(given, str) or not _is_iterable(given) or getattr(given, "ndim", None) == 0:
        return [given]
    if _is_table(given):
        raise refusal(f'{name} must be one id or a list of ids, not a table; pass one of its columns, as in table["id"]')
    return list(given)


def write_ids(given: Any, name: str) -> list[Id]:
    """Return the ids that a write is about."""
    ids = listed(given, name, WrongWriteArgument)
    check_ids(ids, name + "[{}]", WrongWriteArgument)
    return ids


def stored_id(checked: Any) -> Id:
    """Return an id in the form in which a node stores and returns it."""
    found = stored(checked)
    if found is None:
        found = stored(_plain(checked))
    assert found is not None
    return found


def check_ids(ids: list[Any], where: str, refusal: Refusal) -> None:
    """Refuse a list with anything but ids. `where` names an element; `{}` in it stands for the position."""
    kinds = set(map(type, ids))
    if kinds == {str}:
        # A character has at most four bytes.
        if all(ids) and max(map(len, ids)) <= MAX_ID_BYTES // 4 and _is_storable("".join(ids)):
            return
    elif _are_integers(kinds) and min(ids, default=0) >= 0 and int(max(ids, default=0)) < 10**MAX_ID_BYTES:
        return
    for place, value in enumerate(ids):
        if stored(value) is None and stored(_plain(value)) is None:
            raise refusal(f"{where.format(place)} must be {EXPECTED}, not {shown(value)}{_advice_for_id(value)}")


def _advice_for_id(value: Any) -> str:
    if value is None or (isinstance(value, float) and value != value):
        return "; leave out ids that are missing"
    if isinstance(value, float):
        return '; convert it with int(), or a whole column with astype("int64")'
    if isinstance(value, _BYTES):
        return "; decode it first"
    if isinstance(value, int | str):
        return ""
    return "; pass a single id here" if isinstance(value, Iterable) else "; convert it with int() or str()"


def _are_integers(kinds: set[type]) -> bool:
    """Return whether these are all types of integers, of Python or of numpy."""
    return all(kind is int or (kind.__module__ == "numpy" and kind.__name__.startswith(("int", "uint"))) for kind in kinds)


def _plain(value: Any) -> Any:
    """Return the text or integer that a value is encoded as, such as a member of an enum. None if there is none."""
    if isinstance(value, str):
        return str.__str__(value)
    try:
        return None if isinstance(value, bool) else int(operator.index(value))
    except TypeError:
        return None


def _is_storable(text: str) -> bool:
    try:
        return b"\0" not in text.encode()
    except UnicodeEncodeError:
        return False


def _is_iterable(given: Any) -> bool:
    return isinstance(given, Iterable) or hasattr(given, "__getitem__")


def _is_table(given: Any) -> bool:
    """Return whether this is a table of pandas, polars or Arrow, or a dict of named columns."""
    if isinstance(given, Mapping):
        return any(
            isinstance(key, str) and _is_column_name(key) and isinstance(column, Iterable) and not isinstance(column, str)
            for key, column in given.items()
        )
    return hasattr(given, "columns") and hasattr(given, "shape")


def _is_column_name(name: str) -> bool:
    return name in ("id", "ids") or bool(_USER_NAME.fullmatch(name) or _ITEM_NAME.fullmatch(name))


# --------------------------------------------------------------------------------------------------- interactions


def observe_command(user: Any, item: Any, value: Any) -> bytes:
    """Return the command for `Feed.observe`."""
    for name, given in (("user", user), ("item", item)):
        if stored(given) is None:
            if isinstance(given, Iterable) and not isinstance(given, (str, *_BYTES)) and _plain(given) is None:
                raise WrongWriteArgument(f"observe takes one {name}, not {shown(given)}; for several, call {_ROWS_CALL}")
            check_ids([given], name, WrongWriteArgument)
    if type(value) is not int or not 0 < value <= MAX_VALUE:
        _check_values([value], "value")
    return commands.observe_columns([user], [item], [value])


def observe_commands(interactions: Any) -> tuple[list[bytes], list[Any]]:
    """Return the commands for `Feed.observe_many`, and the user of each row."""
    rows = _rows(interactions)
    lengths = _row_lengths(rows)
    try:
        users, items = [row[0] for row in rows], [row[1] for row in rows]
        values = [row[2] if len(row) == 3 else 1 for row in rows] if 3 in lengths else None
    except LookupError, TypeError:
        raise WrongWriteArgument(f"the fields of a row must be found by their position; write {_ROWS_CALL}") from None
    check_ids(users, "the user of row {}", WrongWriteArgument)
    check_ids(items, "the item of row {}", WrongWriteArgument)
    if values is not None:
        _check_values(values, "the value of row {}")

    def encode(start: int, stop: int) -> bytes:
        return commands.observe_columns(users[start:stop], items[start:stop], values and values[start:stop])

    return [command for _, command in batches(len(rows), encode)], users


def _rows(given: Any) -> list[Any]:
    if _is_table(given):
        raise WrongWriteArgument(f"observe_many takes rows, not a table of columns; write {_TABLE_CALL}")
    # The keys of a dict may be the rows, as after `dict.fromkeys`, as long as its values say nothing more.
    if isinstance(given, Mapping) and not all(value is None or _plain(value) == 1 or value is True for value in given.values()):
        raise WrongWriteArgument(f"observe_many takes rows, and would ignore the values of a dict; write {_ROWS_CALL}")
    if isinstance(given, (str, *_BYTES)) or not _is_iterable(given):
        raise WrongWriteArgument(f"observe_many takes rows, not {shown(given)}; write {_ROWS_CALL}")
    if getattr(given, "ndim", None) == 2 and len(given) and _is_plain_array(given):
        return list(given.tolist())  # much faster than an array for each row
    return list(given)


def _is_plain_array(given: Any) -> bool:
    """Return whether `tolist` keeps the meaning of the elements. It would turn times into integers."""
    return getattr(getattr(given, "dtype", None), "kind", None) in ("i", "u", "U", "O") and hasattr(given, "tolist")


def _row_lengths(rows: list[Any]) -> set[int]:
    """Return the lengths that the rows have. Refuses anything but pairs and triples."""
    kinds = set(map(type, rows))
    for kind in kinds - {tuple, list}:
        place, row = next((place, row) for place, row in enumerate(rows) if type(row) is kind)
        if isinstance(row, Mapping):
            raise WrongWriteArgument(f'row {place} is a dict; write observe_many((row["user"], row["item"]) for row in rows)')
        if isinstance(row, (str, Set, *_BYTES)) or not isinstance(row, Sized):
            raise WrongWriteArgument(
                f"row {place} is {shown(row)}, not a pair or a triple; write {_ROWS_CALL}, or observe(user, item) for one"
            )
        _check_field_names(row, rows)
    lengths = set(map(len, rows))
    if not lengths <= {2, 3}:
        place, row = next((place, row) for place, row in enumerate(rows) if len(row) not in (2, 3))
        raise WrongWriteArgument(
            f"row {place} must have 2 or 3 fields, not {len(row)}: {shown(row)}; write {_ROWS_CALL}, without a time or other"
            " fields, or observe_many(zip(users, items)) for columns"
        )
    return lengths


def _check_field_names(row: Any, rows: list[Any]) -> None:
    """Refuse a named tuple or a record whose names show that its fields are not user, item and value, in this order."""
    names = getattr(row, "_fields", None) or getattr(getattr(row, "dtype", None), "names", None) or ()
    if len(names) not in (2, 3):
        return
    first, second, third = [*map(str, names), ""][:3]
    wrong = bool(_USER_NAME.fullmatch(third) or _ITEM_NAME.fullmatch(third))
    if _USER_NAME.fullmatch(second):
        wrong = wrong or first == "Index" or bool(_ITEM_NAME.fullmatch(first))
    # `DataFrame.itertuples` puts the index first. That is the user only if somebody has made it so.
    numbered = first == "Index" and third and not _ITEM_NAME.fullmatch(second) and _are_numbered(rows)
    if wrong or numbered:
        raise WrongWriteArgument(
            f"the rows have the fields ({', '.join(map(str, names))}), but are read by position as (user, item, value); write"
            ' observe_many((row.user, row.item) for row in rows), or for pandas table[["user", "item"]].itertuples(index=False)'
        )


def _are_numbered(rows: list[Any]) -> bool:
    return all(getattr(row, "Index", None) == place for place, row in enumerate(rows))


def _check_values(values: list[Any], where: str) -> None:
    if _are_integers(set(map(type, values))) and min(values) >= -MAX_VALUE and max(values) <= MAX_VALUE and all(values):
        return
    for place, value in enumerate(values):
        number = _plain(value)
        if type(number) is not int or not 0 < abs(number) <= MAX_VALUE:
            raise WrongWriteArgument(
                f"{where.format(place)} must be an integer from 1 to {MAX_VALUE:,}, or a negative one for a dislike, not"
                f" {shown(value)}; it is a weight, as in (user, item, 2) or (user, item, -1)"
            )


# --------------------------------------------------------------------------------------------- titles and factors


def title_commands(titles: Any) -> list[bytes]:
    """Return the commands for `Feed.set_titles`."""
    pairs = _pairs(titles, "set_titles({item: title, ...})")
    check_ids([item for item, _ in pairs], "the item of title {}", WrongWriteArgument)
    for item, title in pairs:
        if title is not None and not (isinstance(title, str) and _is_storable(title) and len(title.encode()) <= MAX_TITLE_BYTES):
            raise WrongWriteArgument(
                f"the title of {shown(item)} must be a text of at most {MAX_TITLE_BYTES} bytes without NUL, not {shown(title)};"
                " write set_titles({item: title, ...})"
            )
    rows = [(item, None, title) for item, title in pairs]
    return [command for _, command in batches(len(rows), lambda start, stop: commands.upsert_items(rows[start:stop]))]


def check_table(table: Any) -> None:
    """Refuse anything but the name of a table of the model."""
    if not isinstance(table, str) or table not in TABLE_NAMES:
        raise WrongWriteArgument(f"table must be one of {', '.join(TABLE_NAMES)}, not {shown(table)}; write {_FACTORS_CALL}")


def factor_commands(table: Any, rows: Any) -> list[bytes]:
    """Return the commands for `Feed.set_factors`. A DataFrame must have gone through `feed_frames.factors_by_id`."""
    check_table(table)
    pairs = _pairs(rows, _FACTORS_CALL)
    check_ids([identity for identity, _ in pairs], "the id of row {}", WrongWriteArgument)
    for identity, row in pairs:
        if type(row) is not list and (isinstance(row, (str, Mapping, Set, *_BYTES)) or not isinstance(row, Sized)):
            raise WrongWriteArgument(
                f"the factors of {shown(identity)} must be a list of numbers, not {shown(row)}; write {_FACTORS_CALL}"
            )
    try:
        return factor_batches(table, dict(pairs))
    except CommandError as error:
        raise WrongWriteArgument(str(error)) from None


def _pairs(given: Any, call: str) -> Sequence[tuple[Any, Any]]:
    """Return the keys and values of a dict or a Series. Of a table, nobody knows whether its rows or its columns are meant."""
    if not hasattr(given, "items") or (not isinstance(given, Mapping) and _is_table(given)):
        raise WrongWriteArgument(
            f"expected a dict whose keys are ids, not {shown(given)}; write {call}, for example with dict(zip(ids, values))"
        )
    return list(given.items())


# -------------------------------------------------------------------------------------------------- other values


def flag(value: Any, name: str, refusal: Refusal) -> bool:
    """Return an argument as True or False. A text is refused, because `"false"` would count as true."""
    if value is None or (not isinstance(value, Sized) and value in (0, 1)):
        return bool(value)
    raise refusal(f"{name} must be True or False, as in {name}=True, not {shown(value)}")


def check_ranking(subject: Any, k: Any, name: str, call: str) -> None:
    """Check the first two arguments of `Feed.rank` or `Feed.similar`. `name`: `user` or `item`. The node checks the ranges."""
    if type(k) is not int and type(_plain(k)) is not int:
        raise WrongQueryArgument(f"k is the number of items to return, and must be an integer, not {shown(k)}; write {call}")
    if stored(subject) is None and (subject is not None or name == "item"):
        check_ids([subject], name, WrongQueryArgument)


def count(value: Any, name: str) -> int:
    """Return an argument of a query as an integer. The node checks its range."""
    number = _plain(value)
    if type(number) is not int:
        raise WrongQueryArgument(f"{name} is a number of items, and must be an integer, not {shown(value)}")
    return number


def settings(changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return settings with integers of numpy as those of Python. `ModelSettings` checks them."""
    return {name: int(value) if _are_integers({type(value)}) else value for name, value in changes.items()}
