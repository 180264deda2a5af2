"""Tells the honest busy users of a site from a flood, by the rules 2 of model 3.

The rule against floods lowers a user's load with the interactions of others (`node.ranking.arithmetic.blend_loops`). How fast it
must do that depends on the site: where ten regulars make all the traffic, each has a share that would be a flood elsewhere. So
loads fall at a *pace* that follows the busiest users of the latest interactions. The number of visitors has no say in it.

The constants here are part of the meaning of old logs, and must never change."""

from typing import Any, Final

import numpy as np

from node.ranking.arithmetic.layout import DELETED, ONE, SLOT, Bytes, Int64s

LATEST: Final = "latest"
"""The key of `State.extra` with the latest interactions, oldest first. Each is the user's slot * 2**24 + the item's slot."""
PACE: Final = "pace"
"""The key of `State.extra` with the pace: by how much an interaction lowers the loads of the other users, in Q16."""
WINDOW: Final = 8192
"""So many interactions are compared. That is enough for ten regulars who come one after the other, in long sessions."""
STEP: Final = 512
"""The pace is set anew whenever the number of all interactions is a multiple of this, however they are grouped into commands."""
MULTIPLES: Final = {3: 5, 8: 12}
"""Place among the busiest users -> the pace is at most this multiple of that user's share. So two accounts cannot raise it at
all, and seven only as far as an eighth user is busy, too. The multiples leave room for regulars of whom the n-th has 1/n of the
first one's traffic."""
MAX_PACE: Final = ONE // 2
"""At a pace of one, two accounts in turn would cancel each other's loads."""
LEAST_SHARED_MOVES: Final = 16
"""Fewer moves that a heavy user shares with others may be chance."""
_ROW: Final = np.dtype("<i8")
_SLOT_BITS: Final = SLOT.bit_length()


def note(extra: dict[str, Any], users: Int64s, items: Int64s, recorded: int) -> None:
    """Note interactions that were just recorded. `recorded`: the number of all interactions, including these, of which only the
    last may complete a STEP."""
    latest = extra.get(LATEST, b"")
    if not isinstance(latest, bytearray):  # which need not be copied for each command, and is stored like bytes
        latest = extra[LATEST] = bytearray(latest)
    latest += (users << _SLOT_BITS | items).astype(_ROW, copy=False).tobytes()
    del latest[: -WINDOW * _ROW.itemsize]
    if recorded % STEP == 0:
        extra[PACE] = _pace(np.frombuffer(bytes(latest), _ROW))


def latest_step(extra: dict[str, Any]) -> tuple[Int64s, Int64s]:
    """Return the slots of the users and of the items of the latest STEP interactions."""
    rows = np.frombuffer(extra[LATEST][-STEP * _ROW.itemsize :], _ROW)
    return rows >> _SLOT_BITS, rows & SLOT


def forget(extra: dict[str, Any], users: Int64s) -> None:
    """Remove the interactions of the users with these slots."""
    if LATEST in extra and len(users):
        rows = np.frombuffer(extra[LATEST], _ROW)
        owners = rows >> _SLOT_BITS
        # A small model that is full drops one user at a time, for which `isin` is slow.
        are_kept = owners != users[0] if len(users) == 1 else ~np.isin(owners, users)
        extra[LATEST] = rows[are_kept].tobytes()


def drop_items(extra: dict[str, Any], hidden: Bytes) -> None:
    """Replace the slots of removed items by SLOT, which no item has, so that they are not taken for the new items that get their
    rows. `hidden`: that column of the state."""
    if LATEST in extra:
        rows = np.frombuffer(extra[LATEST], _ROW)
        are_removed = hidden.take(rows & SLOT, mode="clip") == DELETED  # a slot that is SLOT already is beyond the column
        extra[LATEST] = np.where(are_removed, rows | SLOT, rows).astype(_ROW, copy=False).tobytes()


def clear(extra: dict[str, Any]) -> None:
    """Forget all interactions, because a reset has undone them."""
    extra.pop(LATEST, None)
    extra.pop(PACE, None)


def _pace(rows: Any) -> int:
    # Sorting takes most of the time here, and half as long with 32 bits.
    users, counts = np.unique((rows >> _SLOT_BITS).astype(np.int32), return_counts=True)
    if len(users) < max(MULTIPLES):
        return 0
    ordered = np.sort(counts.astype(np.int32))
    usual = min(multiple * int(ordered[-place]) for place, multiple in MULTIPLES.items())
    # By its share alone, one heavy buyer cannot be told from a flood. Such a user may have as many votes as all others together.
    # The test begins below the limit, because the user's load falls only with the share that the others have.
    if ordered[-2] <= usual < ordered[-1] * 3 // 2 and _moves_like_others(users[counts.argmax()], rows):
        return ONE
    return min(usual * ONE // max(len(rows), STEP), MAX_PACE)


def _moves_like_others(user: int, rows: Any) -> bool:
    """A *move* is two different items that a user takes one after the other. Return whether the moves of this user are also made
    by others, at least half as often as the others share moves among themselves."""
    # With each row's position in place of its item, an ordinary sort keeps the order of a user's rows. A stable one is slower.
    positions = np.sort((rows & ~SLOT) | np.arange(len(rows))) & SLOT
    rows = rows[positions]
    users, items = rows >> _SLOT_BITS, rows & SLOT
    moves = items[:-1] << _SLOT_BITS | items[1:]
    is_move = (users[:-1] == users[1:]) & (items[:-1] != items[1:])
    is_own = users[1:] == user
    own, _ = np.unique(moves[is_move & is_own], return_counts=True)  # without counts, numpy takes a slower way
    others, repeats = np.unique(moves[is_move & ~is_own], return_counts=True)
    shared = len(np.intersect1d(own, others, assume_unique=True))
    return shared >= LEAST_SHARED_MOVES and 2 * shared * int(repeats.sum()) >= int(repeats[repeats > 1].sum()) * len(own)
