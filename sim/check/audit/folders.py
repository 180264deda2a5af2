"""Reads the data folder of a stopped node without changing it. The newest segment of its journal is live; older ones may be kept
as archives."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from consensus.core import Record
from node.disk import Disk
from node.io.disk.read_only_disk import ReadOnlyDisk
from node.storage import forgetting
from node.storage.journal import read_segments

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


Item = tuple[str, Record] | Damage
type Source = Callable[[Path], Iterator[Item]]
"""Reads a node's folder. Yields the journal's records as (name of the segment, record), oldest first, and any damage."""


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
    """Yield the journal records of a folder, oldest first, and any damage.

    Archived segments come before the live one. Only one segment is in memory at a time. Raises OSError or
    node.storage.journal.JournalVersion.
    """
    yield from read_disk(ReadOnlyDisk(folder), folder)


def read_disk(disk: Disk, folder: Path) -> Iterator[Item]:
    """Like `read_folder`, for a disk that shows the files of `folder`."""
    empty = True
    for view in read_segments(disk):
        empty = False
        for batch in view.batches:
            for record in batch.records:
                yield view.name, record
        if view.end != "clean":
            yield Damage(view.name, view.end, view.message)
    if empty:
        yield Damage(str(folder.name), "corrupt", "there is no journal segment in the folder")
