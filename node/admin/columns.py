"""Finds out which columns of a table hold the user, the item and the other parts of an interaction."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from node.admin.tables.readers import Table
from node.admin.tables.source import UnreadableTable, listed

NAMES: Final[dict[str, tuple[str, ...]]] = {
    "user": ("user", "userid", "username", "customer", "customerid", "visitorid", "uid", "reviewerid", "memberid", "accountid"),
    "item": (
        "item", "itemid", "movieid", "filmid", "trackid", "bookid", "productid", "product", "articleid", "isbn", "asin",
        "parentasin", "songid", "videoid", "businessid", "sku", "title", "movie", "film", "book", "song", "track", "trackname",
        "artistid", "artist", "artistname",
    ),
    "value": ("value", "count", "plays", "quantity"),
    "rating": ("rating", "bookrating", "overall", "stars", "starrating", "score"),
    "time": (
        "timestamp", "unixreviewtime", "time", "datetime", "date", "eventtime", "createdat", "ts", "reviewdate", "reviewtime",
        "ratedat",
    ),
    "title": ("title", "name", "itemname", "itemtitle", "producttitle", "movietitle", "booktitle"),
}  # fmt: skip
"""Role -> names by which its column is recognised, the best first. A rating is no value: a low one means dislike, not few
interactions."""
_OF_REVIEWS: Final = frozenset({"text", "review", "reviewtext", "reviewbody", "helpfulvote", "verifiedpurchase"})
"""Beside one of these columns, `title` is that of a review."""
_ASIN: Final = r"B[0-9A-Z]{9}|\d{9}[\dX]"
_REVIEWER: Final = r"A[0-9A-Z]{9,}"
_RATING: Final = r"(\d|10)([.,]\d+)?"
_TIME: Final = r"\d{9,}(\.\d*)?|\d{1,4}[-/.]\d\d?[-/.]\d.*"
_LAYOUTS: Final = (
    (("item", _ASIN), ("user", _REVIEWER), ("rating", _RATING), ("time", _TIME)),  # Amazon 2018
    (("user", ".+"), ("item", ".+"), ("rating", _RATING), ("time", _TIME)),  # MovieLens 100k, 1M and 10M; Amazon 2014
    (("user", "[0-9a-f]{40}"), ("", "[-0-9a-f]{36}|"), ("item", ".+"), ("value", r"\d+")),  # Last.fm 360K
    (("user", r"user_\d+"), ("time", _TIME), ("", ".*"), ("item", ".+"), ("", ".*"), ("", ".*")),  # Last.fm 1K, by artist
    (("user", ".+"), ("item", ".+")),
)
"""Tables without a header: the role of each column, and what its cells look like."""

Chosen = Mapping[str, str | None]
"""Role -> the name or number of its column, as the user has given it."""


def _plain(name: str) -> str:
    """Case, spaces and signs do not matter in a name, nor the type that RecBole appends."""
    return re.sub(r":(token|float)(_seq)?$|[\W_]", "", name.casefold())


def knows_header(chosen: Chosen, cells: Sequence[str]) -> bool:
    """Whether these cells name a column for users and one for items."""
    names = {_plain(cell) for cell in cells if len(cell) < 200}
    wanted = {role: _plain(name) for role, name in chosen.items() if name and not name.isdigit()}
    return all(wanted.get(role) in names or not names.isdisjoint(NAMES[role]) for role in ("user", "item"))


def find_columns(table: Table, chosen: Chosen, fallback: Chosen | None = None) -> dict[str, int]:
    """Return role -> position of its column, for the roles that have one. `fallback`: the choice for a table without a header
    whose layout is unknown. Raises UnreadableTable."""
    found = {role: _position(table, name) for role, name in chosen.items() if name is not None}
    if table.has_header is False:
        layout = _layout(table) or {role: _position(table, name) for role, name in (fallback or {}).items() if name}
        if all(layout.get(role, place) == place for role, place in found.items() if role in ("user", "item")):
            found = {role: place for role, place in layout.items() if place not in found.values()} | found
    else:
        plain = [_plain(name) for name in table.columns]
        for role, names in NAMES.items():
            for name in names:
                places = [place for place, one in enumerate(plain) if one == name and place not in found.values()]
                if role in found or not places or (name == "title" and not _OF_REVIEWS.isdisjoint(plain)):
                    continue
                if len(places) > 1 and role in ("user", "item", "value"):
                    raise UnreadableTable(
                        f"{table.name}: columns {places[0] + 1} and {places[1] + 1} are both called {table.columns[places[0]]!r}",
                        f"give the number of the right one with --{role}",
                    )
                found[role] = places[0]
    for role in ("user", "item"):
        if role not in found:
            raise missing(table, role)
    if found["user"] == found["item"]:
        raise UnreadableTable(f"{table.name}: users and items cannot be the same column", "check --user and --item")
    return found


def missing(table: Table, role: str) -> UnreadableTable:
    """Return the error for a role that needs a column."""
    how = f"give its number with --{role}" if table.has_header is False else f"name it with --{role}"
    if table.has_header is None:
        how += f"; if the first {table.row_name} is no header, give --no-header and numbers of columns"
    return UnreadableTable(f"{table.name}: which column holds the {role}s? {_described(table)}", how)


def _position(table: Table, wanted: str) -> int:
    if wanted in table.columns:
        return table.columns.index(wanted)
    if wanted.isdecimal() and len(wanted) < 9 and 1 <= int(wanted) <= len(table.columns):
        if table.has_header is None:
            cause = f"{table.name}: is the first {table.row_name} a header? It has {listed(table.columns)}"
            raise UnreadableTable(cause, "say it with --header or --no-header")
        return int(wanted) - 1
    alike = [place for place, name in enumerate(table.columns) if _plain(name) == _plain(wanted)]
    if len(alike) != 1:
        raise UnreadableTable(f"{table.name}: there is no column {wanted!r}; {_described(table)}")
    return alike[0]


def _layout(table: Table) -> dict[str, int]:
    fitting = [layout for layout in _LAYOUTS if len(layout) == len(table.columns)]
    rows = table.sample(range(len(table.columns))) if fitting else []
    for layout in fitting:
        fits = [all(re.fullmatch(cell, str(row[place] or "").strip()) for place, (_, cell) in enumerate(layout)) for row in rows]
        if 2 * sum(fits) > len(fits):
            return {role: place for place, (role, _) in enumerate(layout) if role}
    return {}


def _described(table: Table) -> str:
    if table.has_header is not False:
        return f"the columns are {listed(table.columns)}"
    first = next(iter(table.sample(range(len(table.columns)))), ())
    return f"there is no header, so the columns are 1 to {len(table.columns)}; the first {table.row_name} has {listed(first)}"
