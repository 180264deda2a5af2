"""What a view knows of one node and its log, and which entries of all logs it shows."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

DOWN: Final = "down"
"""The role of a node whose process does not run."""


@dataclass(slots=True, frozen=True)
class Entry:
    """An entry in the log of one node. `command`: its contents in words. `committed`: whether this node knows that."""

    index: int
    term: int
    command: str
    durable: bool
    committed: bool


@dataclass(slots=True, frozen=True, kw_only=True)
class NodeView:
    """One node. If it is down, the values are those of the last moment of its process."""

    name: str
    role: str
    term: int = 0
    vote: str | None = None
    leader: str | None = None
    first_index: int = 1
    """A snapshot has replaced the entries before this one."""
    last_index: int = 0
    durable_index: int = 0
    commit_index: int = 0
    entries: tuple[Entry, ...] = ()
    """The entries that are known, oldest first."""
    state: str = ""
    """What keeps the node from working normally, if anything does."""

    def entry(self, index: int) -> Entry | None:
        """Returns the entry at this index, or None if there is none, or it is not known."""
        return next((entry for entry in reversed(self.entries) if entry.index == index), None)

    def stand_in(self, index: int) -> str:
        """Returns what is shown for an index at which `entry` returns None."""
        if index > self.last_index:
            return ""
        return SNAPSHOT if index < self.first_index else UNKNOWN


SNAPSHOT: Final = "s"
UNKNOWN: Final = "?"
STAND_INS: Final = {SNAPSHOT: "in a snapshot", UNKNOWN: "not known"}


def columns(nodes: Collection[NodeView], most: int) -> list[int | None]:
    """Returns at most `most` indexes to show, in order, with None wherever some are left out.

    Logs differ where one of them ends, or where its committed part ends. So those places come first, and then the newest
    entries."""
    last = max((node.last_index for node in nodes), default=0)
    wanted = [node.last_index for node in nodes]
    wanted += [node.commit_index + 1 for node in nodes]
    wanted += [node.commit_index for node in nodes]
    wanted += range(last, max(last - most, 0), -1)
    chosen = [index for index in dict.fromkeys([last, *wanted]) if 1 <= index <= last][:most]

    found: list[int | None] = []
    previous = 0
    for index in sorted(chosen):
        if index > previous + 1:
            found.append(None)
        found.append(index)
        previous = index
    return found
