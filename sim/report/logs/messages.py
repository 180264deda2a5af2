"""Messages between nodes in words."""

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

from consensus.bft.block import BlockError, decode_block
from consensus.bft.messages import Proposal
from sim.report.facts import clean
from sim.virtual.records.trace import note_of

PROBES: Final = (
    "Alive", "CanLead", "Confirmed", "DigestReport", "Echo", "Ping", "Pong", "Presence", "Probe", "ProbeReply", "Pulse",
    "ReadReply", "ReadRequest", "RollCall",
)  # fmt: skip
"""The messages with which our nodes keep measuring their links, their states, and how fresh these are. No paper has them, except
for the two of read barriers, which a node also sends several times a second without any client."""


def describe_message(sender: str, receiver: str, name: str, note: str) -> str:
    """Returns one line. `name`: that of the message's class. `note`: its fields, from `fields_of`."""
    return clean(f"{sender}->{receiver} {name} {note}".rstrip())


def line_of(sender: str, receiver: str, message: Any) -> str:
    return describe_message(sender, receiver, type(message).__name__, fields_of(message))


def fields_of(message: Any) -> str:
    """Like `note_of`, but this also opens the block of a BFT proposal, which would cost a trace too much time."""
    if isinstance(message, Proposal):
        with suppress(BlockError):  # a Byzantine member may send any bytes
            block = decode_block(message.block)
            return f"round={block.round} height={block.height} batches={len(block.payload)} last_index={block.index}"
    return note_of(message)


def is_probe(message: Any) -> bool:
    """Whether a message is one of `PROBES`. A user's class of the same name is none."""
    kind = type(message)
    return kind.__name__ in PROBES and kind.__module__.startswith(("consensus.", "node."))


def count_probes(probes: Iterable[Any]) -> str:
    """Returns the line that stands for these messages."""
    counts = Counter(type(message).__name__ for message in probes)
    return f"(probes: {', '.join(f'{count:,} {name}' for name, count in counts.items())})"
