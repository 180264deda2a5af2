"""Decides how many users and items a full model drops, if the setting `expire` is on. `idleness.py` says which ones.

The constants here are part of the meaning of old logs, and must never change."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from node.ranking.arithmetic.layout import SLOT
from node.ranking.ids import FIRST_TEXT, Id
from node.ranking.model.columns import ITEMS, TABLES_OF, USERS
from node.ranking.removal.turnover import Turnover

EXPIRED: Final = {USERS: "expired_users", ITEMS: "expired_items"}
"""The keys of `State.extra` with the numbers of ids that have expired."""
_OTHER: Final = {USERS: ITEMS, ITEMS: USERS}
_CATCHING_UP: Final = 256
"""A model that is above a limit, because that was lowered, drops up to this many ids more than it gets."""
_AHEAD_SHARE: Final = 128
_MOST_AHEAD: Final = 256
"""Dropping some ids takes hardly longer than dropping one. So one id in _AHEAD_SHARE goes early, but no more than these."""
_PORTION_SHARE: Final = 8
"""New ids come in portions of at most this part of the model. Then the visitors of one command push out each other, and not the
regulars, who make up four fifths at most."""
_SPARE_BYTES_SHARE: Final = 64
"""This part of the limit on bytes stays free, for hidden ids and the counts of imports."""
_LEAST_BYTES_SHARE: Final = 4
"""At the limit on bytes, users make room for users and items for items, unless they have less than this part of the bytes."""


@dataclass(slots=True, frozen=True)
class Need:
    """The room that a command needs."""

    new: Mapping[str, int]
    """The numbers of new users and items."""
    text_bytes: int
    """The bytes of their ids and titles."""


class Expiry:
    """Makes room in the state of `turnover`. It must be replaced when the settings change."""

    def __init__(self, turnover: Turnover) -> None:
        state = self._state = turnover.state
        self._idleness = turnover.idleness
        self._limits = {USERS: state.settings.max_users, ITEMS: state.settings.max_items}
        self._live_bytes = {USERS: state.user_bytes, ITEMS: state.item_bytes}
        self._version_bytes = state.live().bytes_of_rows()

    def can_free_bytes(self, wanted: int) -> bool:
        """Return whether the ids that can expire take at least so many bytes."""
        return sum(self._idleness[kind].expirable * self._live_bytes[kind] for kind in TABLES_OF) >= wanted

    def staying(self, kind: str) -> int:
        """Return the number of users or items that cannot expire."""
        return self._state.alive(kind) - self._idleness[kind].expirable

    def portion(self, need: Need, most_bytes: int) -> int | None:
        """Return for how many interactions at a time room must be made, or None if there is room for all."""
        kinds = [kind for kind, count in self._excess(need, most_bytes).items() if count]
        if not kinds:
            return None
        return max(min(self._idleness[kind].expirable for kind in kinds) // _PORTION_SHARE, 1)

    def is_short(self, need: Need, most_bytes: int) -> bool:
        """Return whether `choose` would name some ids."""
        return any(self._excess(need, most_bytes).values())

    def choose(self, need: Need, most_bytes: int, spared: Mapping[str, list[int]]) -> dict[str, list[Id]]:
        """Return the users and the items that expire, which the caller must remove. All collected interactions must have been
        learned. `spared`: the slots that the command uses."""
        state = self._state
        going: dict[str, list[Id]] = {USERS: [], ITEMS: []}
        for kind, count in self._excess(need, most_bytes).items():
            if count:
                ahead = min(state.alive(kind) // _AHEAD_SHARE, _MOST_AHEAD)
                slots = self._idleness[kind].take_idlest(count + ahead, spared[kind], max(need.new[kind] - count, 0))
                codes, texts = (state.user_ids, state.user_texts) if kind == USERS else (state.item_ids, state.item_texts)
                going[kind] = [code if code < FIRST_TEXT else texts[code & SLOT] for code in codes[slots].tolist()]
                state.extra[EXPIRED[kind]] = state.extra.get(EXPIRED[kind], 0) + len(slots)
        return going

    def _excess(self, need: Need, most_bytes: int) -> dict[str, int]:
        """Return how many users and items must go."""
        state = self._state
        # A PUBLISH could not drop enough ids in its turn. So each id is charged for all versions that there can be.
        versions = max(state.settings.max_versions, len(state.versions))
        each = {kind: self._live_bytes[kind] + versions * self._version_bytes[kind] for kind in TABLES_OF}
        alive = {kind: state.alive(kind) for kind in TABLES_OF}
        excess = {
            kind: min(max(alive[kind] + new - self._limits[kind], 0), new + _CATCHING_UP) if new else 0
            for kind, new in need.new.items()
        }
        held = {kind: (alive[kind] - excess[kind]) * each[kind] for kind in TABLES_OF}
        added = {kind: new * each[kind] for kind, new in need.new.items()}
        added[ITEMS if need.new[ITEMS] or not need.new[USERS] else USERS] += need.text_bytes
        lacking = (
            sum(held.values()) + sum(added.values()) + state.size_of_texts() - (most_bytes - most_bytes // _SPARE_BYTES_SHARE)
        )
        if lacking <= 0:
            return excess
        for kind, size in added.items():
            if size > 0:
                payer = self._payer(kind, held)
                share = -(-lacking * size // sum(max(one, 0) for one in added.values()))
                excess[payer] += min(-(-share // each[payer]), -(-size // each[payer]) + _CATCHING_UP)
        return excess

    def _payer(self, kind: str, held: Mapping[str, int]) -> str:
        """Return whether users or items make room for the bytes of new ones of this kind."""
        other = _OTHER[kind]
        has_its_share = self._idleness[kind].expirable and _LEAST_BYTES_SHARE * held[kind] >= sum(held.values())
        return other if self._idleness[other].expirable and not has_its_share else kind
