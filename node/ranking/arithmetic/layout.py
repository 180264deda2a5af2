"""Array layouts and constants that the model's compiled loops (`loops.py`) share with their callers."""

from typing import Final

import numpy as np
import numpy.typing as npt

Int32s = npt.NDArray[np.int32]
Int64s = npt.NDArray[np.int64]
type Bytes = npt.NDArray[np.uint8]

ONE: Final = 1 << 16
"""1.0 in Q16, the fixed-point format of the model: a value is stored as the integer value * 2**16."""
LIMIT: Final = 1 << 24
"""Maximum absolute value of a stored parameter (256.0 in Q16)."""
MAX_WINDOW: Final = 256
"""Maximum of the setting `window`."""
BLOCK_SHIFT: Final = 6
"""The hash of the state is computed from hashes of blocks of 2**BLOCK_SHIFT rows."""
BLOCK: Final = 1 << BLOCK_SHIFT
UNKNOWN_SCORE: Final = -(1 << 62)
"""Score of a candidate that the model version does not know. Lower than that of every known item."""
SKIP: Final = -(1 << 62) - 1
"""Score of an item that must not be returned."""
PENALTY: Final = 1 << 61
"""What an item loses for a user who dislikes it. That is more than any two scores differ."""
UNTRAINED_SCORE: Final = -(3 << 58)
"""From model 3 on, what an untrained item has in place of its factors and neighbours. Lower than the score of every trained item,
but not so low that it looks like a PENALTY."""

# An entry of a user's history is the slot of an item. Model 2 adds flags.
SLOT: Final = (1 << 24) - 1
DISLIKED: Final = 1 << 24
REPEATED: Final = 1 << 25
"""The user had interacted with the item before."""
UNLEARNED: Final = 1 << 26
"""Model 3: a reset has undone what the interaction taught. It still counts in rankings, but no longer in learning."""
ENTRY_FLAGS: Final = DISLIKED | REPEATED | UNLEARNED
GONE: Final = -1
"""With the rules 3, a sweep puts this in place of the entry of a removed item. In a list of seen items, n * GONE stands for n
consecutive ones. These negative entries have all flags set, so code that skips dislikes skips them, too. Their bits SLOT must
not be used as a slot."""

# With the rules 3, the columns `user_births` and `item_births` number the owners of rows from 1, in the order of their creation.
# A negative number marks a row whose item was removed, and that waits for a sweep (`node.ranking.removal.sweep`).
FREE: Final = 0
"""The row has no owner, and nothing refers to it."""
EVERY_BIRTH: Final = 1 << 62
"""A published version has only the ids up to some birth. The live version has all, and uses this value as that bound."""

# An element of the columns `user_uses` and `item_uses` is (time of the last use) * 2**USES_BITS + number of interactions.
USES_BITS: Final = 5
MAX_USES: Final = 16
"""The count of an id's interactions stops at this number."""
GROUPS: Final = MAX_USES + 2
"""Ids that can expire are in the group 1 + their number of interactions. The other rows are in group 0."""
FAN_SHIFT: Final = 6
"""A node in the index of idle ids covers 2**FAN_SHIFT rows, or as many nodes (`expiry_loops.py`)."""
LEAVES: Final = (SLOT + 1) >> FAN_SHIFT
"""The number of nodes in the lowest level of that index, which is enough for every possible slot."""
ROOT: Final = LEAVES + (LEAVES >> FAN_SHIFT) + (LEAVES >> 2 * FAN_SHIFT)
"""The levels of that index follow each other in one array, the leaves first. The root is its last element."""

SEGMENT: Final = 4096
"""The keys of deleted ids are sorted in segments of this length, a power of two (`node.ranking.model.deletions`)."""

# Values in the column `hidden`, other than 0.
HIDDEN: Final = 1
DELETED: Final = 2

REACH: Final = 8
"""An item becomes a neighbour of this many earlier items of the user."""
MAX_STRENGTH: Final = 1 << 22
"""When the strengths that an item's neighbours have received exceed this, all are halved. One vote gives up to 256."""
SHRINK: Final = 40 << 8
"""Added to that sum before a strength is divided by it, so that a few interactions are not taken for a rule."""
MAX_LOAD: Final = 1 << 16
EPOCH_SHIFT: Final = 30
MAX_CLOCK: Final = 1 << 60

# Indexes in the array `rule`: settings of the learning rule (`RankingSettings`).
RATE: Final = 0
HISTORY_RATE: Final = 1
BIAS_RATE: Final = 2
DECAY: Final = 3
NEGATIVES: Final = 4
SEED: Final = 5
WINDOW: Final = 6
MAX_WEIGHT: Final = 7
"""This and the following ones are those of model 2 (`ModelSettings`)."""
ALLOWANCE: Final = 8
HALF_LIFE: Final = 9
SEEN_LIMIT: Final = 10
"""How many of a user's items are kept beyond the ring."""
CLOCK: Final = 11
"""No setting, but the clock of recent popularity, which the loop advances."""
MODEL_NUMBER: Final = 12
TRAFFIC: Final = 13
"""No setting either, but the clock by which the loads of model 3 fall."""
KNOWN_USERS: Final = 14
"""Nor is this: 1 + the highest slot of a user whose load model 3 has charged."""
PACE: Final = 15
"""The least that an interaction advances TRAFFIC, in Q16 (`node.ranking.model.regulars`). 0 before the rules 2."""
VOTES: Final = 16
"""The loop adds the votes of its interactions to this, in Q16, as they are before the rule against floods."""
FADED_VOTES: Final = 17
"""It adds to this what the rule has taken away."""
FORGETTING: Final = 18
"""1 if the setting of that name is not 0."""
DRIFT: Final = 19
"""The clock by which neighbours fade, which the loop advances."""
ALL_LIFETIME_VOTES: Final = 20
"""Like an element of the column `lifetime_votes`, for all items together."""
DRIFT_LIMIT: Final = 21
"""The loop does not advance DRIFT beyond this (`node.ranking.model.forgetting`)."""
UNLIMITED_ADVANCE: Final = 22
"""The loop adds to this how far DRIFT would advance without that limit."""
RULE_SIZE: Final = 23

# Indexes in the array `counters`, which is part of the state.
DRAWS: Final = 0
"""Number of random draws so far."""
LEARNED: Final = 1
"""Number of interactions that the model has learned from."""
RECORDED: Final = 2
"""Number of all interactions, including those while learning was frozen."""
KNOWN: Final = 3
"""Number of items that can be drawn as negative samples. They are in the first rows of the item tables, or with the rules 3 in
the first rows of the column `living`."""
COUNTERS_SIZE: Final = 4

# Indexes in a table's `guard`, the array through which a loop announces a write (`store_loops.touch`).
MARKS: Final = 0
"""Address of the table's change marks: one byte for every 2**MARK_SHIFT rows."""
UNDO_COUNT: Final = 1
UNDO_LOGS: Final = 2
"""Address of UNDO_COUNT addresses, each that of the header of an undo log."""
CHANGE_LOG: Final = 3
"""Address of CHANGE_LOG_ROWS int32, or 0 if the table has no change log (`node.ranking.tables.change_log`)."""
LOGGED: Final = 4
"""Number of all rows that were ever written to the change log."""
GUARD_SIZE: Final = 5
MARK_SHIFT: Final = 3
CHANGE_LOG_ROWS: Final = 1 << 16
"""A power of two. An interaction logs about 17 rows, so this is enough for the commands of a turn."""

TILE_BLOCKS: Final = 16
TILE: Final = TILE_BLOCKS * BLOCK
"""The number of items whose rounded factors lie together in a sketch (`node.ranking.answering.sketch`)."""
# Indexes in a sketch's notes on a block. `sketch_loops.py` has the formula.
STEP_SHIFT: Final = 0
MIDDLE: Final = 1
WIDEST: Final = 2
"""At least the sum of each item's rounded factors, without their signs."""
PEAK: Final = 3
"""Like an element of `recent`, and at least that of each item."""
PATCHES: Final = 4
"""How many single rows were written since the whole block was."""
NOTES_SIZE: Final = 5

# Indexes in the header of an undo log.
FROZEN_ROWS: Final = 0
USED: Final = 1
"""Number of rows that have been saved."""
PLACES: Final = 2
"""Address of an int32 for each frozen row: 0, or 1 + its position among the saved rows."""
SAVED: Final = 3
"""Address of the saved rows."""
ROW_BYTES: Final = 4
FIRST_COLUMN: Final = 5
"""From here on, for each column: its address, and the bytes of one of its rows. An address of 0 ends the list."""

PAGE_ITEMS: Final = 31
"""Number of items in a page of a user's list of seen items. They follow the number of the list's next page."""
# Indexes in the array `pool`, which manages the pages. Page 0 stands for no page.
LAST_PAGE: Final = 0
FREE_PAGE: Final = 1
"""The first page of the list of those that were given back."""
MAX_PAGE: Final = 2
"""Follows from the limit on the state's size, so it is not stored."""
POOL_SIZE: Final = 3
