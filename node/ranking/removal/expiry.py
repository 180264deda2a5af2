"""Decides how many users and items a full model drops, if the setting `expire` is on. `idleness.py` says which ones.

The constants here are part of the meaning of old logs, and must never change."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from node.ranking.ids import Id
from node.ranking.model.columns import ITEMS, TABLES_OF, USERS
from node.ranking.removal.turnover import Turnover

EXPIRED: Final = {USERS: "expired_users", ITEMS: "expired_items"}
"""The keys of `State.extra` with the numbers of ids that have expired."""
_OTHER: Final = {USERS: ITEMS, ITEMS: USERS}
_MAX_CATCH_UP: Final = 256
"""After a limit was lowered, the model drops up to this many ids more than it gets, so that it shrinks gradually."""
_EARLY_DIVISOR: Final = 128
_MAX_EARLY: Final = 256
"""Dropping many ids takes hardly longer than dropping one. So whenever some must go, a further 1/_EARLY_DIVISOR of all ids is
dropped early, but no more than _MAX_EARLY."""
_PORTION_DIVISOR: Final = 8
"""New ids are admitted in portions of at most an eighth of the model. Then the visitors of one command push out each other, and
not the regulars, who make up four fifths at most."""
_SPARE_BYTES_DIVISOR: Final = 64
"""1/64 of the limit on bytes stays free, for hidden ids and the counts of imports."""
_LEAST_BYTES_DIVISOR: Final = 4
"""At the limit on bytes, users make room for users and items for items. But if the users or the items take less than a quarter
of the bytes, the other kind makes room for them."""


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
        """Return whether the ids that can expire take at least `wanted` bytes."""
        return sum(self._idleness[kind].expirable * self._live_bytes[kind] for kind in TABLES_OF) >= wanted

    def staying(self, kind: str) -> int:
        """Return the number of users or items that cannot expire."""
        return self._state.alive(kind) - self._idleness[kind].expirable

    def portion(self, need: Need, most_bytes: int) -> int | None:
        """Return how many of a command's interactions may be admitted at a time, or None if no id has to expire for them."""
        kinds = [kind for kind, count in self._excess(need, most_bytes).items() if count]
        if not kinds:
            return None
        return max(min(self._idleness[kind].expirable for kind in kinds) // _PORTION_DIVISOR, 1)

    def lacks_room(self, need: Need, most_bytes: int) -> bool:
        """Return whether ids must expire to make this room."""
        return any(self._excess(need, most_bytes).values())

    def choose(self, need: Need, most_bytes: int, needed: Mapping[str, list[int]]) -> dict[str, list[Id]]:
        """Return the users and the items that expire, which the caller must remove. All collected interactions must have been
        learned. `needed`: the slots that the command uses, which must stay."""
        state = self._state
        going: dict[str, list[Id]] = {USERS: [], ITEMS: []}
        for kind, count in self._excess(need, most_bytes).items():
            if count:
                early = min(state.alive(kind) // _EARLY_DIVISOR, _MAX_EARLY)
                growth = max(need.new[kind] - count, 0)
                slots = self._idleness[kind].take_idlest(count + early, needed[kind], growth)
                going[kind] = state.ids_at(kind, slots)
                state.extra[EXPIRED[kind]] = state.extra.get(EXPIRED[kind], 0) + len(slots)
        return going

    def _excess(self, need: Need, most_bytes: int) -> dict[str, int]:
        """Return how many users and how many items must go, because of the limits on their numbers and on bytes."""
        state = self._state
        alive = {kind: state.alive(kind) for kind in TABLES_OF}
        excess = dict.fromkeys(need.new, 0)
        for kind, new in need.new.items():
            if new:  # a model that is above a limit shrinks only when it gets new ids of that kind
                above_limit = max(alive[kind] + new - self._limits[kind], 0)
                excess[kind] = min(above_limit, new + _MAX_CATCH_UP)

        # A PUBLISH could not drop enough ids in its turn. So each id is charged for all versions that there can be.
        versions = max(state.settings.max_versions, len(state.versions))
        bytes_per_id = {kind: self._live_bytes[kind] + versions * self._version_bytes[kind] for kind in TABLES_OF}
        kept_bytes = {kind: (alive[kind] - excess[kind]) * bytes_per_id[kind] for kind in TABLES_OF}
        added_bytes = {kind: new * bytes_per_id[kind] for kind, new in need.new.items()}
        has_only_users = need.new[USERS] and not need.new[ITEMS]
        added_bytes[USERS if has_only_users else ITEMS] += need.text_bytes
        usable_bytes = most_bytes - most_bytes // _SPARE_BYTES_DIVISOR
        lacking_bytes = sum(kept_bytes.values()) + sum(added_bytes.values()) + state.size_of_texts() - usable_bytes
        if lacking_bytes <= 0:
            return excess

        # The lacking bytes are divided between new users and new items in proportion to what each adds. Shorter titles can
        # make that negative.
        growing = {kind: size for kind, size in added_bytes.items() if size > 0}
        for kind, size in growing.items():
            payer = self._payer(kind, kept_bytes)
            share = _divide_up(lacking_bytes * size, sum(growing.values()))
            most = _divide_up(size, bytes_per_id[payer]) + _MAX_CATCH_UP
            excess[payer] += min(_divide_up(share, bytes_per_id[payer]), most)
        return excess

    def _payer(self, kind: str, kept_bytes: Mapping[str, int]) -> str:
        """Return whether users or items make room for the bytes of new ones of this kind."""
        other = _OTHER[kind]
        has_its_share = self._idleness[kind].expirable and _LEAST_BYTES_DIVISOR * kept_bytes[kind] >= sum(kept_bytes.values())
        return other if self._idleness[other].expirable and not has_its_share else kind


def _divide_up(amount: int, divisor: int) -> int:
    return -(-amount // divisor)
