"""Decides what a row of an event log teaches the model: its type or its label gives it a weight, or leaves it out."""

import re
import shlex
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from node.admin.tables.cells import MISSING
from node.admin.tables.column_reader import ColumnReader, ReadCells
from node.admin.tables.source import UnreadableTable, listed

Weights = Mapping[str, int]
"""Type, as the user has written it -> weight of its rows. 0 leaves them out."""

_SHOWN_TYPES: Final = 30
OTHERS: Final = "*"
"""Stands for all types that the user has not named."""
EMPTY: Final = "(empty)"
"""The type of a row whose cell has no value."""
MAX_TYPES: Final = 1000

_LIKES: Final = frozenset({
    "view", "viewed", "views", "pv", "detail", "detailview", "detailpageview", "viewcontent", "click", "clicked", "clicks",
    "clickout", "select", "cart", "carts", "addtocart", "addedtocart", "addcart", "cartadd", "added", "addtobasket", "addtobag",
    "basket", "wishlist", "addtowishlist", "addedtowishlist", "fav", "favorite", "favourite", "addtofavorites", "collect",
    "bookmark", "save", "saved", "like", "liked", "love", "upvote", "thumbsup", "follow", "share", "shared", "checkout",
    "begincheckout", "checkoutstarted", "initiatecheckout", "addpaymentinfo", "addshippinginfo", "buy", "bought", "purchase",
    "purchased", "order", "orders", "ordered", "ordercompleted", "transaction", "sale", "conversion", "play", "played", "listen",
    "watch", "watched", "read", "download", "install",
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


def type_of(cell: Any) -> str:
    """Return a cell as the name of a type. `1.0` is `1`."""
    if isinstance(cell, bytes):
        cell = cell.decode(errors="replace")
    text = "" if cell is None else str(cell).strip()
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


def is_action(name: str) -> bool:
    """Whether this word shows a column of events, whatever the column is called."""
    return _word(name) in _LIKES or is_against(name)


def is_against(name: str) -> bool:
    return _word(name) in _AGAINST


def is_empty(cell: Any) -> bool:
    return type_of(cell) in (EMPTY, "(not set)")


@dataclass(slots=True, eq=False)
class EventType:
    """The rows of one type, or with one label."""

    name: str
    weight: int | None
    """None: the type is unknown."""
    is_named: bool
    """Whether the weight is the user's."""
    needs_item: bool
    """Whether a row without an item is invalid. Otherwise it is left out."""
    rows: int = 0
    used: int = 0


class EventColumn:
    """Weighs and counts the cells of a column of event types or of labels."""

    def __init__(self, role: str, column: str, file: str, weights: Weights | None) -> None:
        """`role`: `event` or `label`. `column` and `file`: names for messages. `weights` is None if they are for another
        column."""
        self.role = role
        self._column = column
        self._where = f"{file}: {column}"
        self._takes_weights = weights is not None
        self._given = weights or {}
        self._weights = {key_of(name): weight for name, weight in self._given.items()}
        self._usual_weight = event_weight if role == "event" else label_weight
        self._types: dict[str, EventType] = {}
        self._reader = ColumnReader(self.type_of)

    def type_of(self, cell: Any) -> EventType:
        """Return the type of a row, without counting the row. Raises UnreadableTable."""
        return self._type(type_of(cell))

    def counted(self, cells: Sequence[Any]) -> ReadCells:
        """Count rows, and return their types."""
        types = self._reader(cells)
        for one, rows in Counter(types.values).items():
            one.rows += rows
        return types

    def _type(self, name: str) -> EventType:
        key, usual = key_of(name), self._usual_weight(name)
        if self.role == "label" and name.isdecimal() and name not in ("0", "1") and key not in self._weights:
            key = name = "above 1"  # a count of clicks has many values
        if key not in self._types:
            if len(self._types) == MAX_TYPES:
                raise UnreadableTable(
                    f"{self._where} has more than {MAX_TYPES:,} different values, so it does not hold {self.role}s",
                    f"name another column with --{self.role}, or give --{self.role} none",
                )
            given = self._weights.get(key, self._weights.get(OTHERS))
            weight = usual if given is None else given
            needs_item = self.role == "label" or key in self._weights or (usual == 1 and _word(name) not in _PAGES)
            self._types[key] = EventType(name, weight, is_named=given is not None, needs_item=needs_item)
        return self._types[key]

    @property
    def types(self) -> list[EventType]:
        """The most frequent first."""
        return sorted(self._types.values(), key=lambda one: -one.rows)

    def refuse(self, unknown: Iterable[str]) -> UnreadableTable:
        """Return the error for types that need a weight."""
        names = set(unknown)
        types = [one for one in self.types if one.name in names]
        weights, ignore = (shlex.quote(text) for text in (f"{types[0].name}=1", types[0].name))
        cause = f"{self._where} has values that may or may not be likes: {_counted(types)}"
        if not self._takes_weights:
            return UnreadableTable(cause, "give --label none, or --event none and then --weights or --ignore for the labels")
        return UnreadableTable(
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

    def warnings(self) -> list[str]:
        """Return what was decided without the user."""
        found = []
        if absent := [name for name in self._given if name != OTHERS and key_of(name) not in self._types]:
            found.append(f"--weights or --ignore names {listed(absent)}, but no row has that in {self._column}")
        usual = [one for one in self.types if not one.is_named]
        if left_out := [one for one in usual if one.weight == 0]:
            example = shlex.quote(f"{left_out[0].name}=-1")
            advice = f"to end this warning, name them in --ignore, or learn them as dislikes with --weights {example}"
            if not self._takes_weights:
                advice = "--label none keeps them"
            found.append(
                f"rows whose {self._column} is {_counted(left_out)} are left out, because they do not look like likes; {advice}"
            )
        likes = [one.name for one in usual if one.used]
        if self.role == "label" and "above 1" in likes:
            found.append(f"every {self._column} from 1 up is learned as one like; --weights, --ignore or --value change that")
        elif len(likes) > 1 and not any(self._given.values()):
            example = shlex.quote(f"{likes[0]}=1,{likes[-1]}=5")
            found.append(
                f"the values {listed(likes)} of {self._column} all have the weight 1; "
                f"if some should count more, give weights such as --weights {example}"
            )
        return found


def _counted(types: list[EventType]) -> str:
    return listed([f"{one.name[:40]} ({one.rows:,})" for one in types])


class Weigher:
    """Weighs the rows of a table that has event types, labels or both. With both, the user's weights are for the types."""

    def __init__(self, names: Mapping[str, str], file: str, weights: Weights) -> None:
        """`names`: role -> name of its column, `event` before `label`."""
        self.columns = [
            EventColumn(role, name, file, None if number else weights) for number, (role, name) in enumerate(names.items())
        ]
        self._unknown: dict[str, set[str]] = {}
        self._order: Any = None
        self._state_of_order: Any = None
        self._empty_items = ColumnReader(is_empty)

    def __call__(self, items: Sequence[Any], cells: Sequence[Sequence[Any]]) -> ReadCells:
        """Return for each row a tuple with its types, or None if it is left out. `cells`: a column for each of `columns`, and
        perhaps one with the rows' orders."""
        if len(cells) > len(self.columns):
            cells = [list(map(self._state_of, cells[0], cells[-1], strict=True)), *cells[1:-1]]
        types: list[Sequence[EventType]] = []
        failure, count = None, len(items)
        for column, own in zip(self.columns, cells, strict=True):
            read = column.counted(own[:count])
            types.append(read.values)
            failure, count = read.failure or failure, len(read.values)
        lacking: Sequence[bool] = [False] * count
        if any(one.weight != 0 and not one.needs_item for one in set(types[0])):
            lacking = self._empty_items(items).values
        cases = list(zip(lacking, *types, strict=False))
        outcomes = {case: case[1:] if self.is_used(case[1:], lacks_item=case[0]) else None for case in dict.fromkeys(cases)}
        return ReadCells(list(map(outcomes.__getitem__, cases)), failure=failure)

    def is_used(self, types: Sequence[EventType], *, lacks_item: bool) -> bool:
        """Whether a row with these types is learned. Unknown types are noted for `check`."""
        if any(one.weight == 0 for one in types):
            return False
        if lacks_item and not types[0].needs_item:
            return False  # such as the start of a session
        is_known = True
        for column, one in zip(self.columns, types, strict=True):
            if one.weight is None:
                self._unknown.setdefault(column.role, set()).add(one.name)
                is_known = False
        return is_known

    def _state_of(self, state: Any, order: Any) -> Any:
        """Shopify writes whether an order was paid or refunded only in its first line."""
        if order != self._order or not is_empty(state):
            self._order, self._state_of_order = order, state
        return self._state_of_order

    def check(self) -> None:
        """Raise UnreadableTable if rows had types that need a weight."""
        for column in self.columns:
            if column.role in self._unknown:
                raise column.refuse(self._unknown[column.role])

    def counts(self) -> dict[str, dict[str, dict[str, int | None]]]:
        """Return role -> type -> its weight, and its numbers of rows."""
        return {
            column.role: {
                one.name: {"weight": one.weight, "used": one.used, "left_out": one.rows - one.used} for one in column.types
            }
            for column in self.columns
        }
