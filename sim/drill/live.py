"""The current state of a drill, for progress displays."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Protocol


class LoadCounts(Protocol):
    """What a progress display needs from a load."""

    def progress_text(self) -> str:
        """Return the numbers of operations so far, in one line."""


@dataclass(slots=True, frozen=True)
class Note:
    """An event, in words."""

    seconds: float
    """When it happened, since the cluster was started."""
    text: str

    def __str__(self) -> str:
        return f"{self.seconds:6.1f} s  {self.text}"


@dataclass(slots=True, kw_only=True)
class Live:
    """The current state of a run."""

    begin_us: int = 0
    """When the cluster was started, on the clock of its world."""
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
    """Node whose disk was damaged on purpose -> the kind of fault: `damage` or `erase`. `rejoin` for a BFT member."""
    outside: set[str] = field(default_factory=set)
    """Nodes that are not members of the cluster now."""
    cuts: int = 0
    """Number of power cuts so far."""
    load: LoadCounts | None = None
    notes: list[Note] = field(default_factory=list)
    """The events so far, in order. Displays print them as they appear."""
    _held: list[Note] = field(default_factory=list)
    _holders: int = 0

    def note(self, at_us: int, text: str) -> None:
        """Add an event that happened at this time."""
        self._held.append(Note((at_us - self.begin_us) / 1e6, text))
        self._release()

    @contextmanager
    def holding_notes(self) -> Iterator[None]:
        """Keep new notes back until the block ends, and then add them in the order of their times.

        A power cut can be described only when its losses have been counted. By then it has caused alarms."""
        self._holders += 1
        try:
            yield
        finally:
            self._holders -= 1
            self._release()

    def _release(self) -> None:
        if not self._holders:
            self.notes += sorted(self._held, key=lambda note: note.seconds)
            self._held.clear()

    def is_gone(self, node: str) -> bool:
        """Return whether a node takes no part now: it is not a member, or all its files were deleted."""
        return node in self.outside or self.damaged.get(node) == "erase"


Watcher = Callable[[Live], None]
"""Called several times per second with the current state."""
