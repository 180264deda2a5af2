"""Which id a full ranking model drops, according to the manual. Part of `sim.virtual.oracles.ranking_reference`, and like it
without code of `node.ranking`. It looks at all ids each time, so it suits only small models."""

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

Id = int | str

COUNTED: Final = 16
"""Interactions are counted up to here. An id that has as many is busy."""
REGULARS_SHARE: Final = 0.8
PATIENCE: Final = 128
"""A regular stays one while busy ids have so many interactions for each id."""
BUSY_USE: Final = 4096
"""For that, an interaction of a busy id counts like so many other uses."""


@dataclass(slots=True)
class _Uses:
    interactions: int = 0
    last: int = 0


class ExpiryOrder:
    """The uses of the users, or of the items."""

    def __init__(self) -> None:
        self._uses: dict[Id, _Uses] = {}
        self._now = 0

    def use(self, identity: Id, *, is_interaction: bool) -> None:
        uses = self._uses.setdefault(identity, _Uses())
        uses.interactions = min(uses.interactions + is_interaction, COUNTED)
        self._now += BUSY_USE if is_interaction and uses.interactions == COUNTED else 1
        uses.last = self._now

    def set_interactions(self, identity: Id, count: int) -> None:
        self._uses[identity].interactions = min(count, COUNTED)

    def remove(self, identity: Id) -> None:
        self._uses.pop(identity, None)

    def next_to_go(self, count: int, hidden: Collection[Id], named: Collection[Id], new: int = 0) -> list[Id]:
        """Returns up to `count` ids. `named`: those that the command needs, of which `new` do not exist yet."""
        candidates = {identity: uses for identity, uses in self._uses.items() if identity not in hidden}
        ids, going = len(candidates) + max(new - count, 0), list[Id]()
        candidates = {identity: uses for identity, uses in candidates.items() if identity not in named}
        while candidates and len(going) < count:
            counts = Counter(uses.interactions for uses in candidates.values())
            others = [identity for identity, uses in candidates.items() if not self._is_regular(uses, counts, ids)]
            fewest = min(counts)
            others = others or [identity for identity, uses in candidates.items() if uses.interactions == fewest]
            going.append(min(others, key=lambda identity: candidates[identity].last))
            del candidates[going[-1]]
        return going

    def _is_regular(self, uses: _Uses, counts: Counter[int], ids: int) -> bool:
        """`counts`: number of interactions -> how many ids have it."""
        at_least_as_active = sum(count for interactions, count in counts.items() if interactions >= uses.interactions)
        return at_least_as_active <= REGULARS_SHARE * ids and self._now - uses.last <= PATIENCE * BUSY_USE * ids
