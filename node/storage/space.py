"""Keeps track of a replica's disk space: how many bytes of log entries still fit, and what to do when the disk is full. Space for
votes, terms, the journal's next file (segment) and the next snapshot is reserved in advance. When nothing more can be reserved,
the disk counts as full: the node accepts no more entries, but still votes, and can still take a snapshot, which makes the journal
shorter.

When half of one of these reserves is missing and the disk has no more space, the core is told (`Core.disk_space`). The node then
takes a snapshot early and begins a new segment, because removing old log entries may free enough space. Four times a second it
asks the disk again. It accepts entries again as soon as there is space.
"""

from collections.abc import Sequence
from typing import Final

from consensus.core import NEVER, UNLIMITED_SPACE, Record
from consensus.marks import sometimes
from node.disk import Disk
from node.effects import Effects
from node.storage.compaction import Compaction
from node.storage.durability_gate import Gate

PACE_US: Final = 250_000
"""Interval in microseconds at which a node with a full disk tries to reserve space again."""


class Space:
    """The disk space for the journal and for snapshots."""

    def __init__(self, disk: Disk, gate: Gate, compaction: Compaction, snapshot_bytes: int) -> None:
        """`snapshot_bytes`: the value of `snapshot_at` while the disk is not full."""
        self.full = False
        """Whether the disk has no space for log entries."""
        self.snapshot_at = snapshot_bytes
        """A snapshot is taken when the journal has this many bytes. While the disk is full, this is less than the setting."""
        self._snapshot_bytes = snapshot_bytes
        self._room = UNLIMITED_SPACE  # the value that was last reported to the core
        self._disk = disk
        self._gate = gate
        self._compaction = compaction

    @property
    def free_bytes(self) -> int:
        """Bytes that are free on the disk."""
        return self._disk.free()

    @property
    def scarce(self) -> bool:
        """Whether the disk is almost full."""
        return self._gate.scarce

    @property
    def reserved_bytes(self) -> int:
        """Bytes reserved for votes, the next journal segment and the next snapshot."""
        return self._gate.reserved + self._compaction.reserved_bytes

    def ask(self, now: int, effects: Effects) -> None:
        """Try to reserve space again, because the disk was full."""
        if self._compaction.full and self._gate.journal_bytes >= self._gate.reserve_size // 4:
            # There is no space for a new snapshot. But the last one that was taken may cover much of the journal, if the node
            # stopped before it could start a new journal file. So start a new journal file now.
            self._compaction.rotate = True
        if not self._gate.reserving:
            self._gate.reserve(effects)
        self._compaction.reserve(effects)
        self._compaction.retry_space_at(now + PACE_US)

    def look(self, unwritten: Sequence[Record], now: int, effects: Effects) -> int | None:
        """Return how many bytes of entries still fit on the disk, or None if the core need not be told. `unwritten`: records that
        have not been written to the journal yet."""
        gate, most = self._gate, self._snapshot_bytes
        if gate.reserving:
            return None  # a reservation is in progress; wait for its result
        gate.space_changed = False
        # On a full disk, take a snapshot earlier: the journal can then be rotated, which may free enough space.
        self.snapshot_at = min(most, gate.reserve_size // 4) if gate.full else most
        room = 0 if self._compaction.full else gate.room
        if room == self._room and room in (0, UNLIMITED_SPACE):
            return None  # the core knows it; any other value is reported again, because the core subtracts what it uses
        if room < UNLIMITED_SPACE:
            room = max(0, room - sum([len(data) for _, data in unwritten]))
        if UNLIMITED_SPACE in (room, self._room):
            self._compaction.retry_space_at(now + PACE_US if room < UNLIMITED_SPACE else NEVER)
        self._room = room
        if (room == 0) is not self.full:
            self._note_full(room == 0, effects)
        return room

    def _note_full(self, full: bool, effects: Effects) -> None:
        if full:
            sometimes("a node finds that its disk is full")
        else:
            sometimes("a full disk has space again")
        self.full = full
        effects.events.append(("disk_full" if full else "disk_space", {"free_bytes": self.free_bytes}))
