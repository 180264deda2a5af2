"""The current state of a drill, for progress displays."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol


class Counting(Protocol):
    """What a progress display needs from a load."""

    def words(self) -> str:
        """Return the numbers of operations so far, in one line."""


@dataclass(slots=True)
class Live:
    """The current state of a run."""

    phase: str = "starting"
    seconds: float = 0.0
    """Time since the cluster was started."""
    load_s: float = 0.0
    """Planned duration of the load; 0 if unknown."""
    leader: str | None = None
    """Name of the leader; None if no leader is known."""
    dark: dict[str, str] = field(default_factory=dict)
    """Each power domain that has no power now, or whose network has no power -> its nodes."""
    faults: dict[str, str] = field(default_factory=dict)
    """Label of each active fault -> its description."""
    damaged: dict[str, str] = field(default_factory=dict)
    """Node whose disk was damaged on purpose -> the kind of fault: `damage` or `erase`."""
    outside: set[str] = field(default_factory=set)
    """Nodes that are not members of the cluster now."""
    cuts: int = 0
    """Number of power cuts so far."""
    load: Counting | None = None
    notes: list[str] = field(default_factory=list)
    """Descriptions of the events so far, in order. Displays print them as they appear."""

    def is_gone(self, node: str) -> bool:
        """Return whether a node takes no part now: it is not a member, or all its files were deleted."""
        return node in self.outside or self.damaged.get(node) == "erase"


Watcher = Callable[[Live], None]
"""Called several times per second with the current state."""
