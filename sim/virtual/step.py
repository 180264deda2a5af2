"""One step of a walk (`sim.virtual.walks`), as a plan stores it."""

from dataclasses import dataclass
from typing import Annotated, Final

from consensus.core import NEVER
from node.io.schema import Whole, one_of

DELIVER: Final = "deliver"
TIMEOUT: Final = "timeout"
SYNC: Final = "sync"
RESTART: Final = "restart"
PROPOSE: Final = "propose"
READ: Final = "read"
SNAPSHOT: Final = "snapshot"
INSTALL: Final = "install"
RESIGN: Final = "resign"
MEMBERS: Final = "members"
MOVE: Final = "move"
CLOCK: Final = "clock"
CALM: Final = "calm"
"""All faults end, and the members must catch up (`sim.virtual.walks.ending`). Later steps of a plan are ignored."""
ACTIONS: Final = (DELIVER, TIMEOUT, SYNC, RESTART, PROPOSE, READ, SNAPSHOT, INSTALL, RESIGN, MEMBERS, MOVE, CLOCK, CALM)

EXACT: Final = 0
SLOW: Final = 1
FAST: Final = 2
"""With `clock`: how the node's clock runs from now on. It is off by `Plan.drift`."""


@dataclass(slots=True)
class Step:
    """Something that happens to one node. A message is lost if no step delivers it, and repeated if several do."""

    at: Annotated[int, Whole(0, NEVER)]
    """The earliest time of the step, in microseconds. It also identifies the step, so it stays when others are removed."""
    action: Annotated[str, one_of(*ACTIONS)]
    node: str
    number: Annotated[int, Whole(0, 100_000)] = 0
    """How many entries are proposed, or how many writes are synced. With `deliver`: which of the messages that the next three
    fields describe, counted from 0. With `clock`: see `SLOW`."""
    sender: str = ""
    message: str = ""
    """The name of the message's class."""
    sent: Annotated[int, Whole(0, NEVER)] = 0
    """The `at` of the step in which the message left its sender."""
    voters: tuple[str, ...] = ()
    """With `members`: the members that an operator asks for. With `move`: the one who is to lead."""
