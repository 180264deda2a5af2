"""The tables of the ranking machine's state, and their columns."""

from dataclasses import KW_ONLY, dataclass
from math import prod
from typing import Final

import numpy as np

from node.ranking.arithmetic import layout
from node.ranking.arithmetic.layout import LIMIT, PAGE_ITEMS
from node.ranking.settings import MODEL, RULES, ModelSettings, RankingSettings

USERS: Final = "users"
ITEMS: Final = "items"
NEIGHBOURS: Final = "neighbours"
"""Has a row for each item, like ITEMS. Negative samples change nearly every block of ITEMS, but not of this table."""
PAGES: Final = "pages"
"""The pages of the users' lists of seen items (`node.ranking.arithmetic.store_loops.push`)."""
LIVING: Final = "living"
"""With the rules 3, a list of the items that exist, without gaps."""
DELETIONS: Final = "deletions"
"""With the rules 3, the latest deletions (`deletions.py`)."""
BLOCK_ROWS: Final = {USERS: 8, ITEMS: 64, NEIGHBOURS: 8, PAGES: 32, LIVING: 64, DELETIONS: 64}
"""Table -> how many of its rows model 2 hashes together."""


@dataclass(slots=True, frozen=True)
class Column:
    """The description of a column, which is the attribute `name` of the state."""

    name: str
    table: str
    kind: str
    """The type of its elements, in numpy's notation."""
    _: KW_ONLY
    width: str | int | None = None
    """Elements in a row: a number, or the name of a setting. None: one, and the array has one dimension."""
    versioned: int = 0
    """The first model in which it is part of a published version. 0: in none."""
    bounds: tuple[int, int | str] | None = None
    """(minimum, maximum) of the elements, which are checked in a snapshot. The name of a table stands for its last row. The
    compiled loops do not check bounds, so a column of slots must have this."""
    model: int = 1
    """The first model that has it."""
    rules: int = 1
    """The first rules of model 3 that have it."""
    forgetting: bool = False
    """Whether only a model that `can_forget` has it."""
    flags: int = 0
    """Bits that model 2 may set in addition to a value within `bounds`."""

    def exists(self, model: int, rules: int, can_forget: bool) -> bool:
        return self.model <= model and self.rules <= rules and (can_forget or not self.forgetting)

    def is_versioned(self, model: int) -> bool:
        return 0 < self.versioned <= model and self.model <= model

    def shape(self, rows: int, settings: RankingSettings | ModelSettings) -> tuple[int, ...]:
        if self.width is None:
            return (rows,)
        return rows, getattr(settings, self.width) if isinstance(self.width, str) else self.width


_PARAMETER: Final = (-LIMIT, LIMIT)
_COUNT: Final = (0, 1 << 62)
COLUMNS: Final = (
    # The code of each id, or -1 if it was removed.
    Column("user_ids", USERS, "<i8"),
    Column("item_ids", ITEMS, "<i8"),
    # The factors of users; those of items as candidates and as part of a user's history; the biases of items.
    Column("users", USERS, "<i4", width="factors", versioned=1, bounds=_PARAMETER),
    Column("items", ITEMS, "<i4", width="factors", versioned=1, bounds=_PARAMETER),
    Column("history", ITEMS, "<i4", width="factors", versioned=1, bounds=_PARAMETER),
    Column("biases", ITEMS, "<i4", versioned=1, bounds=_PARAMETER),
    # A ring buffer with the slots of a user's latest items, and how many have ever been written to it.
    Column("ring", USERS, "<i4", width="history", bounds=(0, ITEMS), flags=layout.ENTRY_FLAGS),
    Column("total", USERS, "<i8", bounds=_COUNT),
    # The sum of the values of an item's interactions.
    Column("popularity", ITEMS, "<i8", versioned=2, bounds=(-(1 << 62), 1 << 62)),
    # A user's list of seen items: its newest page, and its length.
    Column("seen_last", USERS, "<i4", bounds=(0, PAGES), model=2),
    Column("seen_count", USERS, "<i4", bounds=(0, 1 << 20), model=2),
    Column("pages", PAGES, "<i4", width=1 + PAGE_ITEMS, model=2),
    # How busy a user has been lately, and the number of all interactions at the user's last one. Model 3 keeps both in `stamps`
    # (`node.ranking.arithmetic.blend_loops`).
    Column("loads", USERS, "<i4", bounds=(0, layout.MAX_LOAD), model=2),
    Column("stamps", USERS, "<i8", bounds=_COUNT, model=2),
    # 1 if a user has ever disliked an item. The others' histories need not be searched for that.
    Column("dislikes", USERS, "|u1", bounds=(0, 1), model=2),
    Column("recent", ITEMS, "<i8", versioned=2, bounds=(0, (1 << 63) - 1), model=2),
    Column("hidden", ITEMS, "|u1", bounds=(0, layout.DELETED), model=2),
    # The slots of an item's neighbours, their strengths, and the sum of all strengths that the item has given out.
    Column("neighbours", NEIGHBOURS, "<i4", width="neighbours", versioned=2, bounds=(0, ITEMS), model=2),
    Column("strengths", NEIGHBOURS, "<i4", width="neighbours", versioned=2, bounds=(0, layout.MAX_STRENGTH), model=2),
    Column("strength_sums", NEIGHBOURS, "<i4", versioned=2, bounds=(0, layout.MAX_STRENGTH), model=2),
    # What `total` was when the tables last learned from the user. It is lower than `total` if a reset has undone interactions.
    Column("taught", USERS, "<i8", versioned=3, bounds=_COUNT, model=3),
    # 1 until a like of the item is learned, or it is given factors or a bias.
    Column("untrained", ITEMS, "|u1", versioned=3, bounds=(0, 1), model=3),
    # The serial number of the row's user or item, and when and how often that id was used (`node.ranking.arithmetic.layout`).
    Column("user_births", USERS, "<i8", bounds=_COUNT, model=3, rules=3),
    Column("item_births", NEIGHBOURS, "<i8", bounds=(-(1 << 62), 1 << 62), model=3, rules=3),
    Column("user_uses", USERS, "<i8", bounds=_COUNT, model=3, rules=3),
    Column("item_uses", NEIGHBOURS, "<i8", bounds=_COUNT, model=3, rules=3),
    # The slot of each item that exists, and for each slot its row in that list.
    Column("living", LIVING, "<i8", bounds=(0, ITEMS), model=3, rules=3),
    Column("living_rows", NEIGHBOURS, "<i4", bounds=(0, LIVING), model=3, rules=3),
    Column("deleted_keys", DELETIONS, "<i8", model=3, rules=3),
    # The epoch of the drift up to which an item's strengths have been halved, and the item's votes of all time
    # (`node.ranking.arithmetic.blend_loops`).
    Column("strength_epochs", NEIGHBOURS, "<i4", versioned=3, bounds=(0, 1 << 30), model=3, rules=3, forgetting=True),
    Column("lifetime_votes", NEIGHBOURS, "<i8", versioned=3, bounds=_COUNT, model=3, rules=3, forgetting=True),
)
"""All columns. Their order is part of the digest."""
BY_NAME: Final = {column.name: column for column in COLUMNS}
NEIGHBOUR_COLUMNS: Final = ("neighbours", "strengths", "strength_sums")
TABLES_OF: Final = {USERS: (USERS,), ITEMS: (ITEMS, NEIGHBOURS)}
"""The tables that have a row for each user, and those that have one for each item."""
BIRTHS: Final = {USERS: "user_births", ITEMS: "item_births"}
USES: Final = {USERS: "user_uses", ITEMS: "item_uses"}
ROW_COST: Final = {1: 200, 2: 24}
"""Model -> approximate bytes that a row needs in addition to its columns. Model 1 counts ids and counts as part of this."""


def can_forget(settings: RankingSettings | ModelSettings) -> bool:
    """Return whether a model with these settings has, or has had, `forgetting` 1 or 2. It keeps the columns for that for good."""
    return isinstance(settings, ModelSettings) and settings.forgetting is not None


def bytes_of_rows(settings: RankingSettings | ModelSettings, model: int = MODEL, rules: int = RULES) -> tuple[int, int]:
    """Return the approximate bytes of memory for each user, and for each item without its title."""
    if isinstance(settings, RankingSettings):
        return 4 * (settings.factors + settings.history) + ROW_COST[1], 8 * settings.factors + ROW_COST[1]
    sizes = dict.fromkeys(BLOCK_ROWS, 0)
    for column in COLUMNS:
        if column.exists(model, rules, can_forget(settings)):
            sizes[column.table] += np.dtype(column.kind).itemsize * prod(column.shape(1, settings))
    return ROW_COST[2] + sizes[USERS], ROW_COST[2] + sizes[ITEMS] + sizes[NEIGHBOURS] + sizes[LIVING]


def kind_of(table: str) -> str:
    """Return USERS if a table has a row for each user, ITEMS if it has one for each item, and otherwise the table's name."""
    return ITEMS if table == NEIGHBOURS else table
