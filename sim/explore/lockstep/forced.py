"""BFT cores (protocol state machines) for tests that choose the leader of each round (one proposal and the votes on it).
Otherwise they are the project's normal cores."""

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from consensus.bft.block import Block
from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.signing import Keyring
from consensus.bft.timing import Timing
from consensus.core import NodeId


@dataclass(slots=True, frozen=True)
class Schedule:
    """The leader of each round. `leaders` lead the first rounds, starting with round 1; after that, all members take turns."""

    leaders: tuple[NodeId, ...]
    members: tuple[NodeId, ...]

    @classmethod
    def forced(cls, committee: Committee, leaders: Sequence[int]) -> Schedule:
        """Returns a schedule. `leaders`: who leads the first rounds, as positions in `committee.members`."""
        return cls(tuple(committee.members[number] for number in leaders), committee.members)

    def leader(self, round: int) -> NodeId:
        """Returns the leader of a round. Rounds start with 1."""
        if round <= len(self.leaders):
            return self.leaders[round - 1]
        return self.members[round % len(self.members)]


class LedCore(BftCore):
    """The normal core with a given schedule of leaders."""

    schedule: Schedule

    def leader(self, parent: Block, round: int) -> NodeId:
        """Returns the leader that the schedule names. The normal core derives it from the block `parent`."""
        return self.schedule.leader(round)


type Build = Callable[[NodeId, Committee, Keyring, random.Random, Timing, Schedule], BftCore]
"""A function that creates the core of one node, with its keys, random numbers and time limits, and with a schedule of leaders."""


def build_of(kind: type[LedCore]) -> Build:
    """Returns a function that creates cores of this class."""

    def make(
        node: NodeId, committee: Committee, keyring: Keyring, rng: random.Random, timing: Timing, schedule: Schedule
    ) -> BftCore:
        core = kind(node, committee, keyring, rng, timing)
        core.schedule = schedule
        return core

    return make


build: Final = build_of(LedCore)
"""Creates the normal core with a given schedule of leaders."""
