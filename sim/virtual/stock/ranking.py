"""Lets simulated runs test the ranking state machine."""

from random import Random
from typing import Final

from node.ranking import ModelSettings, RankingMachine, commands, queries, warm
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
        """Returns a command with one to four interactions (a user took an item), or sometimes one that manages the model. After
        `sizes("huge")` it has as many interactions as fit into a command, and after `sizes("empty")` only one."""
        rng = self._rng
        # Number 0 is the sample of a hostile client, which must not change what a drill measures.
        if seq and not self._sizes and rng.randrange(6) == 0:
            return self._management()
        count = {"huge": commands.MAX_ROWS, "empty": 1}.get(self._sizes) or rng.randint(1, 4)
        values = (1, 1, 5, -1) if seq and rng.randrange(4) == 0 else (1,)
        return commands.observe([(rng.randrange(USERS), self._item(), rng.choice(values)) for _ in range(count)])

    def _management(self) -> bytes:
        rng = self._rng
        version = f"v{rng.randrange(6)}"
        return rng.choice(
            (
                commands.configure(ModelSettings(max_seen=rng.choice((64, 100)), half_life=rng.choice((100, 1000))), model=2),
                commands.publish(version),
                commands.rollback(version, reset=rng.random() < 0.5),
                commands.hide([self._item()]),
                commands.unhide([self._item() for _ in range(8)]),
                commands.delete_items([self._item()]),
                commands.forget_users([rng.randrange(USERS)]),
                commands.set_factors("item", [self._item()], [[rng.randrange(-9999, 9999)] * 4]),
            )
        )

    def _item(self) -> int:
        return min(self._rng.randrange(ITEMS), self._rng.randrange(ITEMS))

    def query(self) -> bytes:
        """Returns a query for the ten best items for a random user, sometimes with further options."""
        rng = self._rng
        if rng.randrange(4):
            return queries.rank(rng.randrange(USERS), 10)
        return queries.rank(rng.randrange(USERS), 10, exclude_seen=True, exclude=[self._item()], session=[self._item()])

    def sizes(self, variant: str) -> None:
        """Set the size of the following commands: `huge`, `empty`, or an empty string for normal ones."""
        self._sizes = variant


RANKING: Final = MachineSubject("ranking", RankingMachine, RankingWorkload, commands.configure(model=2))
SWITCHING: Final = MachineSubject("ranking", RankingMachine, RankingWorkload)
"""A cluster that begins with model 1, until a client switches it: `--machine sim.virtual.stock.ranking:SWITCHING`."""

warm()  # only runs of the model import this module, and compiling must not count against their time limits
