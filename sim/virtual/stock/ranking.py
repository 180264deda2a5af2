"""Lets simulated runs test the ranking state machine."""

from __future__ import annotations

from random import Random
from typing import Final

from node.ranking import RankingMachine, commands, queries
from sim.virtual.subjects import MachineSubject

# Few users and items, so that clients often change the same ones.
USERS: Final = 40
ITEMS: Final = 120


class RankingWorkload:
    """The random commands and queries that one client sends. Items with low numbers are drawn more often."""

    def __init__(self, client: str, rng: Random) -> None:
        self._rng = rng
        self._sizes = ""

    def command(self, session: int, seq: int) -> bytes:
        """Returns a command with one to four interactions (a user took an item). After `sizes("huge")` it has as many as fit
        into a command, and after `sizes("empty")` only one."""
        rng = self._rng
        count = {"huge": commands.MAX_ROWS, "empty": 1}.get(self._sizes) or rng.randint(1, 4)
        pairs = [(rng.randrange(USERS), min(rng.randrange(ITEMS), rng.randrange(ITEMS))) for _ in range(count)]
        return commands.observe(pairs)

    def query(self) -> bytes:
        """Returns a query for the ten best items for a random user."""
        return queries.rank(self._rng.randrange(USERS), 10)

    def sizes(self, variant: str) -> None:
        """Set the size of the following commands: `huge`, `empty`, or an empty string for normal ones."""
        self._sizes = variant


RANKING: Final = MachineSubject("ranking", RankingMachine, RankingWorkload, commands.configure())
