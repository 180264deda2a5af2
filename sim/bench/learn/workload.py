"""The interactions with which the model is trained, and those that the cluster learns while it is measured."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

import numpy as np

from node.ranking import commands
from node.ranking.commands import MAX_ROWS
from node.ranking.settings import ModelSettings

TRAINING_AN_ITEM: Final = 10
"""After each user and each item has occurred, the training goes on with so many interactions for each item."""
SKEW: Final = 3
"""An id is drawn as a uniform number to this power, so an eighth of the users and of the items have half of the interactions."""
_TRAINING: Final = 1 << 30
"""In place of the number of a repetition, so that no load repeats the training."""


@dataclass(frozen=True, slots=True)
class Site:
    """Users and items, whose ids begin at 0."""

    users: int
    items: int

    @property
    def settings(self) -> ModelSettings:
        """The default settings, with higher limits if the site needs them."""
        usual = ModelSettings()
        return ModelSettings(max_users=max(self.users, usual.max_users), max_items=max(self.items, usual.max_items))

    def training(self) -> Iterator[bytes]:
        """Yield commands that create every user and every item, and then give the active ones a history."""
        rows = np.random.default_rng(0).permutation(max(self.users, self.items))
        for start in range(0, len(rows), MAX_ROWS):
            part = rows[start : start + MAX_ROWS]
            yield commands.observe_columns((part % self.users).tolist(), (part % self.items).tolist())
        yield from islice(self.interactions(MAX_ROWS, _TRAINING), TRAINING_AN_ITEM * self.items // MAX_ROWS)

    def interactions(self, batch: int, repetition: int) -> Iterator[bytes]:
        """Yield commands with `batch` interactions each, without end. Each load and repetition has other ones."""
        rng = np.random.default_rng([batch, repetition])
        drawn = MAX_ROWS // batch * batch  # drawing many at once spares the client's CPU time
        while True:
            users, items = ((count * rng.random(drawn) ** SKEW).astype(np.int64).tolist() for count in (self.users, self.items))
            for start in range(0, drawn, batch):
                yield commands.observe_columns(users[start : start + batch], items[start : start + batch])
