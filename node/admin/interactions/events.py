"""Decides what a row of an event log teaches the model: its type or its label gives it a weight, or leaves it out."""

import re
import shlex
from dataclasses import dataclass
from typing import Any, Final

lazy import numpy as np

from node.admin.interactions.options import OTHERS, Weights
from node.admin.tables.cells import TooManyValues, dictionary, require_decoded
from node.admin.tables.placeholders import MISSING
from node.admin.tables.source import UnreadableTable, listed
from node.admin.tables.table import Cell, Table

_SHOWN_TYPES: Final = 30
EMPTY: Final = "(empty)"
"""The type of a row whose cell has no value."""
MAX_TYPES: Final = 1000

_LIKES: Final = frozenset({
    "view", "viewed", "views", "pv", "detail", "detailview", "detailpageview", "viewcontent", "click", "clicked", "clicks",
    "clickout", "select", "cart", "carts", "addtocart", "addedtocart", "addcart", "cartadd", "added", "addtobasket", "addtobag",
    "basket", "wishlist", "addtowishlist", "addedtowishlist", "fav", "favorite", "favourite", "addtofavorites", "collect",
    "bookmark", "save", "saved", "like", "liked", "love", "upvote", "thumbsup", "follow", "share", "shared", "checkout",
    "begincheckout", "checkoutstarted", "initiatecheckout", "addpaymentinfo", "addshippinginfo", "buy", "bought", "purchase",
    "purchased", "order", "orders", "ordered", "ordercompleted", "transaction", "sale", "payment", "conversion", "play", "played",
    "listen", "watch", "watched", "read", "download", "install",
})  # fmt: skip
_AGAINST: Final = frozenset({
    "removefromcart", "removedfromcart", "removecart", "cartremove", "remove", "removed", "removefrombasket",
    "removefromwishlist", "removedfromwishlist", "delete", "dislike", "disliked", "unlike", "unfav", "unfavorite", "unfollow",
    "downvote", "thumbsdown", "hate", "hide", "notinterested", "skip", "skipped", "refund", "refunded", "orderrefunded",
    "return", "returned", "cancel", "canceled", "cancelled", "ordercancelled", "voided", "uninstall", "impression",
    "impressions", "noclick", "notclicked",
})  # fmt: skip
"""The user has turned the item down, or has only been shown it."""
_NO_CHOICE: Final = frozenset({
    "viewlist", "listviewed", "viewpromotion", "promotionviewed", "viewcart", "cartviewed", "search", "searched",
    "viewsearchresults", "sessionstart", "firstvisit", "firstopen", "userengagement", "scroll", "login", "logout", "signup",
    "identify", "failed", "expired",
})  # fmt: skip
_PAGES: Final = frozenset({"page", "pageview", "pageviewed", "screen", "screenview"})
"""Likes if the page is that of an item."""
_GOOD_ORDERS: Final = frozenset({
    "paid", "partiallypaid", "authorized", "pending", "processing", "complete", "completed", "fulfilled", "shipped", "delivered",
})  # fmt: skip
_TRUTHS: Final = {
    **dict.fromkeys(("true", "t", "yes", "y", "positive", "pos", "up", "good"), 1),
    **dict.fromkeys(("false", "f", "no", "n", "negative", "neg", "down", "bad"), 0),
}
_WHOLE: Final = re.compile(r"([-+]?\d{1,18})([.,]0*)?", re.ASCII)


def type_of(cell: Cell) -> str:
    """Return a cell as the name of a type. `1.0` is `1`."""
    text = (cell or "").strip()
    if not text or text in MISSING:
        return EMPTY
    if whole := _WHOLE.fullmatch(text):
        return str(int(whole[1]))
    return text[:100]


def key_of(name: str) -> str:
    """Return what matters in the name of a type: `Add to Cart` is `add_to_cart`."""
    name = type_of(name)
    if name == EMPTY or name.lstrip("-")[:1].isdigit():
        return name
    return re.sub(r"[\W_]", "", name.casefold()) or name


def _word(name: str) -> str:
    """`Product Viewed` and `view_item` say no more than `viewed` and `view`."""
    return re.sub(r"products?|items?", "", key_of(name))


def event_weight(name: str) -> int | None:
    """Return the weight of a type that the user has not named, or None if the type is unknown."""
    word = _word(name)
    if word in _LIKES or word in _GOOD_ORDERS or word in _PAGES:
        return 1
    if word in _AGAINST or word in _NO_CHOICE:
        return 0
    return None


def label_weight(name: str) -> int | None:
    """Like `event_weight`, for a label."""
    if _WHOLE.fullmatch(name):
        return int(int(name) > 0)
    return _TRUTHS.get(name.casefold())


def is_whole(name: str) -> bool:
    return _WHOLE.fullmatch(name) is not None


def is_action(name: str) -> bool:
    """Whether this word shows a column of events, whatever the column is called."""
    return _word(name) in _LIKES or is_against(name)


def is_against(name: str) -> bool:
    return _word(name) in _AGAINST


def is_empty(cell: Cell) -> bool:
    return type_of(cell) in (EMPTY, "(not set)")


@dataclass(slots=True, eq=False)
class EventType:
    """The rows of one type, or with one label."""

    name: str
    weight: int | None
    """None: the type is unknown."""
    needs_item: bool
    """Whether a row without an item is invalid. Otherwise it is left out."""
    rows: int = 0
    used: int = 0
    is_in_the_way: bool = False
    """Whether it is unknown, and nothing else leaves out all of its rows."""


class EventColumn:
    """Weighs and counts the cells of a column of event types or of labels."""

    def __init__(self, table: Table, role: str, place: int, weights: Weights | None) -> None:
        """`role`: `event` or `label`. `weights` is None if they are for another column. Raises UnreadableTable."""
        self.role = role
        self._column = table.column_name(place)
        self._where = f"{table.name}: {self._column}"
        self._takes_weights = weights is not None
        self._weights = {key_of(name): weight for name, weight in (weights or {}).items()}
        self._types: dict[str, EventType] = {}
        try:
            self.dictionary = dictionary(table, table.cell(place), 100 * MAX_TYPES)  # a count of clicks has many values
        except TooManyValues:
            raise self._too_many() from None

        require_decoded(self._where, self.dictionary.cells)

        # The type is named by its most frequent spelling.
        cells, counts = self.dictionary.cells, self.dictionary.counts
        by_rows = sorted(range(len(cells)), key=lambda code: (-counts[code], cells[code] or ""))
        types = {code: self._type(type_of(cells[code])) for code in by_rows}
        self._by_code = [types[code] for code in range(len(cells))]
        for one, rows in zip(self._by_code, counts, strict=True):
            one.rows += rows
        if len(self._types) > MAX_TYPES:
            raise self._too_many()

        self.weights = np.array([one.weight or 0 for one in self._by_code], np.int32)
        self.is_left_out = np.array([one.weight == 0 for one in self._by_code])
        self.needs_item = np.array([one.needs_item for one in self._by_code])
        """These three are by the code of a cell."""

    def _too_many(self) -> UnreadableTable:
        return UnreadableTable(
            f"{self._where} has more than {MAX_TYPES:,} different values, so it does not hold {self.role}s",
            f"name another column with --{self.role}, or give --{self.role} none",
        )

    def _type(self, name: str) -> EventType:
        key, usual = key_of(name), event_weight(name) if self.role == "event" else label_weight(name)
        if self.role == "label" and name.isdecimal() and name not in ("0", "1") and key not in self._weights:
            key = name = "above 1"
        if key not in self._types:
            weight = self._weights.get(key, self._weights.get(OTHERS, usual))
            needs_item = self.role == "label" or key in self._weights or (usual == 1 and _word(name) not in _PAGES)
            self._types[key] = EventType(name, weight, needs_item)
        return self._types[key]

    @property
    def keys(self) -> set[str]:
        """Those of the types that rows have."""
        return {key for key, one in self._types.items() if one.rows}

    @property
    def types(self) -> list[EventType]:
        """The most frequent first."""
        return sorted((one for one in self._types.values() if one.rows), key=lambda one: (-one.rows, one.name))

    def note_unknown(self, codes: Any) -> None:
        """`codes`: an array for rows that nothing leaves out."""
        for code in np.flatnonzero(np.bincount(codes)).tolist():
            self._by_code[code].is_in_the_way = self._by_code[code].weight is None

    def count(self, codes: Any, is_used: Any) -> None:
        for code, rows in enumerate(np.bincount(codes[is_used]).tolist()):
            self._by_code[code].used += rows

    def check(self) -> None:
        """Raise UnreadableTable if rows have types that need a weight."""
        types = [one for one in self.types if one.is_in_the_way]
        if not types:
            return
        values = listed([f"{one.name[:40]} ({one.rows:,})" for one in types])
        cause = f"{self._where} has values that may or may not be likes: {values}"
        if not self._takes_weights:
            raise UnreadableTable(cause, "give --label none, or --event none and then --weights or --ignore for the labels")
        weights, ignore = (shlex.quote(text) for text in (f"{types[0].name}=1", types[0].name))
        raise UnreadableTable(
            cause,
            f"give each a weight (--weights {weights}) or leave it out (--ignore {ignore}). In both options, '{OTHERS}' stands "
            f"for all other values. To ignore the whole column, give --{self.role} none",
        )

    def describe(self) -> str:
        """Return a line that says how many rows of each type are used."""
        parts = []
        for one in self.types:
            used, unused = f"{one.used:,} with weight {one.weight}", one.rows - one.used
            if one.used and unused:
                used += f" (and {unused:,} left out because of another column)"
            parts.append(f"{one.name[:40]}: {used if one.used else f'{unused:,} left out'}")
        return f"rows by {self._column}: {', '.join(parts[:_SHOWN_TYPES]) or '(none)'}{', ...' * (len(parts) > _SHOWN_TYPES)}"

    def counts(self) -> dict[str, dict[str, int | None]]:
        """Return type -> its weight, and its numbers of rows."""
        return {one.name: {"weight": one.weight, "used": one.used, "left_out": one.rows - one.used} for one in self.types}
