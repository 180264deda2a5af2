"""The segments that a node keeps for checks after it has replaced them (`storage.archive`), and the limit on their size.

A check can replay a log only from a state that it knows. So the archive is divided into *generations*, each with a snapshot and
the segments that continue it, and is deleted a generation at a time. An empty file marks where a generation begins. A new one
begins when the present one has half of the limit, and the last two are kept.

Segments before the first generation were archived by a release that had no limit. They do not count towards it, and only an
erasure deletes them (`node.replica.erasure`)."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from consensus.marks import sometimes
from node.disk import Create, Disk, Op, Remove, SyncDirectory
from node.effects import Effects
from node.storage import journal
from node.storage.compaction import Compaction
from node.storage.durability_gate import Gate
from node.storage.index_files import IndexFiles

NO_LIMIT: Final = 1 << 62

_MARKER: Final = re.compile(r"archive-(\d{16})-after-(\d{16})")
_INHERITED: Final = IndexFiles("archive-inherited-")
"""Where the log ended when this node first started with the archive of an earlier release."""


@dataclass(slots=True, frozen=True, order=True)
class Generation:
    """The segments from the number `segment` on have all entries after `after_index`, except those that the node has fetched a
    snapshot for. The snapshot of `after_index` is kept, unless that is 0."""

    segment: int
    after_index: int

    @property
    def marker(self) -> str:
        return f"archive-{self.segment:016d}-after-{self.after_index:016d}"


def generations(names: Iterable[str]) -> list[Generation]:
    """Return the generations in a folder with these files, oldest first."""
    matches = map(_MARKER.fullmatch, names)
    return sorted(Generation(int(match[1]), int(match[2])) for match in matches if match)


class AppliedRecord(Protocol):
    """A second copy of the log, which is trimmed with the archive (`node.io.server.applied_log`)."""

    def drop_up_to(self, index: int) -> None:
        """Delete the entries up to `index`. It is called by the thread that writes snapshots. Raises DiskError."""


@dataclass(slots=True, frozen=True)
class ArchiveSettings:
    """`limit_bytes`: for all archived segments together."""

    is_on: bool = False
    limit_bytes: int = NO_LIMIT
    applied: AppliedRecord | None = None


class Archive:
    """Begins and deletes generations. Its jobs go to the lane of snapshots, so that they do not delay the journal."""

    def __init__(self, disk: Disk, compaction: Compaction, gate: Gate, settings: ArchiveSettings) -> None:
        self._disk = disk
        self._compaction = compaction
        self._gate = gate
        self._settings = settings
        self._measured_rotation = -1
        names = disk.names()
        self._keep(generations(names))
        self.inherited_index = _INHERITED.highest(names)
        """The entries up to here are older than the upgrade that has found an archive. 0 if there was no such upgrade."""

    def _keep(self, kept: list[Generation]) -> None:
        self._generations = kept
        self._compaction.archived = [generation.after_index for generation in kept]

    def start(self, last_index: int, effects: Effects) -> None:
        """Begin the first generation if there is none. `last_index`: where the log ends."""
        if self._generations and not self._settings.is_on:
            # The operator has switched the archive off. Its segments stay, but a marker would promise the later ones, too.
            self._replace([], (), effects)
            return
        if self._generations or self._settings.limit_bytes == NO_LIMIT:
            return
        ops: list[Op] = []
        has_archive = self._settings.is_on or journal.segment_numbers(self._disk.names(), "archive")
        if has_archive and last_index and not self.inherited_index:
            self.inherited_index = last_index
            ops += [Create(_INHERITED.name(last_index)), SyncDirectory()]
        if self._settings.is_on:
            first = self._beginning_now()
            self._keep([first])
            ops += [Create(first.marker), SyncDirectory()]
        self._compaction.perform(ops, effects)

    def _beginning_now(self) -> Generation:
        # While the journal is being rotated, it has two segments, and only the older one is sure to survive a power cut.
        live = journal.segment_numbers(self._disk.names(), "journal")[0]
        return Generation(live, self._compaction.index)

    def limit(self, effects: Effects) -> None:
        """Begin a new generation and delete an old one, if the limit calls for it. To be called several times a second."""
        if not self._generations:
            return
        if self._gate.is_rotating or self._gate.last_rotation == self._measured_rotation:
            return
        self._measured_rotation = self._gate.last_rotation
        present = self._generations[-1]
        numbers = journal.segment_numbers(self._disk.names(), "archive")
        size_bytes = sum(self._disk.size(journal.archive_name(number)) for number in numbers if number >= present.segment)
        if 2 * size_bytes < self._settings.limit_bytes:
            return

        sometimes("the archive begins a new generation")
        first_counted = self._generations[0].segment
        expired = [number for number in numbers if first_counted <= number < present.segment]
        self._replace([present, self._beginning_now()], expired, effects)

    def clear(self, effects: Effects) -> list[str]:
        """Delete all archived segments, and begin again with the newest snapshot. Returns the names of these segments."""
        beginning = self._beginning_now()
        names = self._disk.names()
        numbers = [number for number in journal.segment_numbers(names, "archive") if number < beginning.segment]
        self._replace([beginning] if self._settings.is_on else [], numbers, effects)
        return [journal.archive_name(number) for number in numbers]

    def _replace(self, kept: list[Generation], segments: Sequence[int], effects: Effects) -> None:
        """Keep only these generations, and delete the archived `segments`."""
        before = self._generations
        self._keep(kept)
        # The old markers go last. After a power cut, they still say which of the remaining segments count towards the limit.
        ops: list[Op] = [*(Create(new.marker) for new in kept if new not in before), SyncDirectory()]
        ops += [*(Remove(journal.archive_name(number)) for number in segments), SyncDirectory()]
        ops += [*(Remove(old.marker) for old in before if old not in kept), SyncDirectory()]
        self._compaction.perform(ops, effects)

        applied = self._settings.applied
        if applied is not None:
            self._compaction.compute(_Trimming(applied, kept[0].after_index).ops, effects)


@dataclass(slots=True)
class _Trimming:
    applied: AppliedRecord
    index: int

    def ops(self) -> Sequence[Op]:
        self.applied.drop_up_to(self.index)
        return []
