"""Reads the data folder of a stopped node without changing it. The newest segment of its journal is live; older ones may be kept
as archives (`node.storage.archive`)."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from consensus.core import Record
from node.disk import Disk
from node.io.disk.read_only_disk import ReadOnlyDisk
from node.storage import archive, forgetting, snapshot
from node.storage.journal import archive_name, read_segments

EPOCH_END: Final = 255
"""The kind of a record that no Raft journal has. A `Source` for BFT yields it with each handover (`bft_handovers`)."""


@dataclass(slots=True)
class Damage:
    """A part of the journal that is unreadable or missing. `detail` says what is wrong and where."""

    segment: str
    kind: str
    """`torn`: an incomplete tail after a power cut, never acknowledged. `corrupt`: data that had been durable is damaged or
    missing."""
    detail: str


@dataclass(slots=True, frozen=True)
class Snapshot:
    """A snapshot file whose manifest is intact. It has the state after the entry with this index, term and chain value."""

    name: str
    index: int
    term: int
    chain: bytes
    read: Callable[[], list[bytes]]
    """Returns the chunks of the state. Raises node.storage.snapshot.SnapshotError or OSError."""
    begins_generation: bool = False
    """Whether a generation of the node's archive begins with it."""


@dataclass(slots=True, frozen=True)
class Deleted:
    """Stands where the node has deleted segments on purpose. It promises to have only the entries after `up_to`."""

    up_to: int


Item = tuple[str, Record] | Damage | Snapshot | Deleted
type Source = Callable[[Path], Iterator[Item]]
"""Reads a node's folder. First yields its snapshots, oldest first. Then yields the journal's records as (name of the segment,
record), oldest first, and what is damaged or deleted between them."""


class _SetAside(ReadOnlyDisk):
    """The files that a BFT member has set aside at one loss, under their former names."""

    def __init__(self, folder: Path, loss: int) -> None:
        super().__init__(folder)
        self._prefix = forgetting.aside_prefix(loss)

    def names(self) -> list[str]:
        return [name.removeprefix(self._prefix) for name in super().names() if name.startswith(self._prefix)]

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        return super().read(self._prefix + name, offset, size)

    def size(self, name: str) -> int:
        return super().size(self._prefix + name)


def read_set_aside(folder: Path) -> Iterator[Item]:
    """Yield the records that can still be read in the journals that a BFT member has set aside, oldest first. Raises the same
    errors as `read_folder`."""
    for loss in forgetting.generations(ReadOnlyDisk(folder).names()):
        for view in read_segments(_SetAside(folder, loss)):
            name = forgetting.aside_prefix(loss) + view.name
            yield from ((name, record) for batch in view.batches for record in batch.records)


def read_folder(folder: Path) -> Iterator[Item]:
    """Yield the snapshots and journal records of a folder, as a `Source` does.

    Archived segments come before the live one. Only one segment is in memory at a time. Raises OSError or
    node.storage.journal.JournalVersion.
    """
    yield from read_disk(ReadOnlyDisk(folder), folder)


def read_disk(disk: Disk, folder: Path) -> Iterator[Item]:
    """Like `read_folder`, for a disk that shows the files of `folder`."""
    generations = archive.generations(disk.names())
    snapshots = list(_snapshots_on(disk, generations))
    yield from snapshots

    previous = 0
    for view in read_segments(disk):
        if view.number > previous + 1:
            yield from _explain_absence(range(previous + 1, view.number), generations, snapshots)
        previous = view.number
        for batch in view.batches:
            for record in batch.records:
                yield view.name, record
        if view.end != "clean":
            yield Damage(view.name, view.end, view.message)
    if not previous:
        yield Damage(str(folder.name), "corrupt", "there is no journal segment in the folder")


def _snapshots_on(disk: Disk, generations: Sequence[archive.Generation]) -> Iterator[Snapshot]:
    for index in snapshot.snapshot_indexes(disk.names()):
        try:
            manifest = snapshot.pieces(disk, index).manifest
        except snapshot.SnapshotError:
            continue  # the node passes it over, too, and another snapshot or another node may tell the same
        name = snapshot.snapshot_name(index)
        begins_generation = any(generation.after_index == index for generation in generations)
        yield Snapshot(name, index, manifest.term, manifest.chain, partial(_read_chunks, disk, name), begins_generation)


def _read_chunks(disk: Disk, name: str) -> list[bytes]:
    return snapshot.read(disk, name)[1]


def _explain_absence(
    segments: range, generations: Sequence[archive.Generation], snapshots: Sequence[Snapshot]
) -> Iterator[Damage | Deleted]:
    """Yield what it means that a folder lacks the segments with these numbers."""
    if not generations:
        # Without an archive, a node needs only its newest snapshot and the entries after it.
        yield Deleted(snapshots[-1].index if snapshots else 0)
        return

    # Only the newest generation is a promise. A node removes an older one's marker after its segments, and may lose power
    # between these steps.
    newest = generations[-1]
    if segments.start < newest.segment:
        following = next((one for one in generations if one.segment >= segments.stop), newest)
        yield Deleted(following.after_index)
    if lost := range(max(segments.start, newest.segment), segments.stop):
        which = "it is" if len(lost) == 1 else f"it and the next {len(lost) - 1} are"
        yield Damage(archive_name(lost.start), "corrupt", f"{which} missing, although {newest.marker} says that it is kept")
