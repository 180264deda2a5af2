"""Reads the handovers in a BFT journal, for the audit. A handover is the certified checkpoint with which one committee ends its
*epoch* and names the next committee (`consensus.bft.epochs.lineage`). Rounds and heights begin again after it, and log indexes
go on.

To be independent of the code under test, this module decodes the records itself."""

from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import msgpack

HANDOVER_RECORD: Final = 10
"""The kind of a handover's journal record."""
FIRST_EPOCH: Final = 1
_ENDING_VERSION: Final = 4
"""A block of this version has a roster and consents, and after them the fields of an ordinary block."""
_ON_DEMAND_VERSION: Final = 5
"""A block of this version also has two fields of its own before those of an ordinary block."""


class Round(NamedTuple):
    """A round of an epoch. All rounds of an epoch are below those of the next one."""

    epoch: int
    number: int

    def __str__(self) -> str:
        return str(self.number) if self.epoch == FIRST_EPOCH else f"{self.number} of epoch {self.epoch}"


@dataclass(slots=True, frozen=True)
class Handover:
    """What a handover says. Those of two nodes are equal even if different quorums have signed them."""

    epoch: int
    """The epoch that it ends."""
    index: int
    """The last log entry of that epoch."""
    chain: bytes
    """The chain value of that entry."""
    checkpoint: bytes
    """The bytes that the members have signed. They cover the state and the next committee."""
    members: tuple[str, ...]
    """The next committee, in its order."""
    stop: int
    """How many of these members may fail."""


def block_fields(data: bytes) -> list[Any]:
    """Return the fields that every block has, its version first. Raises ValueError, TypeError or IndexError."""
    fields: list[Any] = msgpack.unpackb(data, raw=False)
    return fields[3:] if fields[0] in (_ENDING_VERSION, _ON_DEMAND_VERSION) else fields


def read_handover(data: bytes) -> Handover:
    """Decode the record of a handover. Raises ValueError, TypeError or IndexError if it is malformed."""
    checkpoint, block, _ = msgpack.unpackb(data, raw=False)
    index, chain = msgpack.unpackb(checkpoint, raw=False)[3:5]
    version, roster = msgpack.unpackb(block, raw=False)[:2]
    if version != _ENDING_VERSION or not roster:
        raise ValueError(f"the block of the handover at entry {index} names no next committee")
    _, rows, stop, _ = msgpack.unpackb(roster, raw=False)
    return Handover(block_fields(block)[1], index, chain, checkpoint, tuple(row[0] for row in rows), stop)
