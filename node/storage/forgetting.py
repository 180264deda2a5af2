"""Lets a BFT member give up a disk that is damaged, lost, or restored from a copy. Such a disk no longer tells what the member
has signed. The member begins a new journal, which forbids it to sign until it has rejoined (docs/explanation/bft.md).

The steps are:

1. `declare_lost` creates the empty file `lost-N`, the *marker*. N counts the losses of this folder. No journal is opened while
   a marker exists.
2. `start_anew` renames the old files to `aside-N-...`. The node never reads them, and only an erasure removes them.
3. It writes the first segment of the new journal into the marker, and renames the marker to that segment.

So one rename both ends the declaration and begins the journal that forbids signing. After a power cut, there is either the
marker, and steps 2 and 3 are repeated, or that journal."""

import re
from collections.abc import Iterable, Sequence
from typing import Final

from consensus.core import Record
from consensus.marks import sometimes
from node.disk import Append, Create, Disk, Remove, Rename, Sync, SyncDirectory, Truncate
from node.storage import journal, snapshot
from node.storage.segment import Identity

_MARKER: Final = re.compile(r"lost-([1-9]\d{0,8})")
_ASIDE: Final = re.compile(r"aside-([1-9]\d{0,8})-.+")
_SPARES: Final = (journal.SPARE, snapshot.SPARE)


def aside_prefix(loss: int) -> str:
    """Return how the names of the files begin that were set aside at the loss with this number."""
    return f"aside-{loss}-"


def generations(names: Iterable[str]) -> list[int]:
    """Return the numbers of the losses of which files were set aside, ascending."""
    return _numbers(_ASIDE, names)


def set_aside(names: Iterable[str]) -> list[str]:
    """Return the files among `names` that were set aside at any loss."""
    return [name for name in names if _ASIDE.fullmatch(name)]


def is_declared(names: Iterable[str]) -> bool:
    """Return whether a folder with these files is declared lost, and has no new journal yet."""
    return bool(_numbers(_MARKER, names))


def _numbers(pattern: re.Pattern[str], names: Iterable[str]) -> list[int]:
    matches = (pattern.fullmatch(name) for name in names)
    return sorted({int(match[1]) for match in matches if match})


def _marker_name(loss: int) -> str:
    return f"lost-{loss}"


def declare_lost(disk: Disk) -> None:
    """Note durably that the node must not rely on the files of this folder. Reads and changes none of them. The node must not
    be running. Raises DiskError."""
    names = disk.names()
    if not is_declared(names):
        loss = max(generations(names), default=0) + 1
        disk.perform([Create(_marker_name(loss))])
    # Also if the marker was there: the process that made it may have ended before this sync.
    disk.perform([SyncDirectory()])


def start_anew(disk: Disk, identity: Identity, records: Sequence[Record], salt: int) -> str:
    """Set the files of a folder aside that is declared lost, and begin a new journal with `records`. `salt`: see
    `Journal.create_ops`. Returns a sentence for the log. Raises DiskError."""
    names = disk.names()
    *stale, loss = _numbers(_MARKER, names)
    marker = _marker_name(loss)
    old = [name for name in names if not (name in _SPARES or _MARKER.fullmatch(name) or _ASIDE.fullmatch(name))]
    if any(aside_prefix(loss) + name in names for name in old):
        sometimes("recovery: files are set aside under a new number, because their names are taken")
        loss = max(generations(names)) + 1
    prefix = aside_prefix(loss)
    # The marker must be durable before the first file moves. The reserved space is freed, because the disk may be full.
    disk.perform([SyncDirectory(), *(Remove(name) for name in _SPARES), *(Remove(_marker_name(one)) for one in stale)])
    disk.perform([*(Rename(name, prefix + name) for name in old), SyncDirectory()])
    segment = journal.first_segment(identity, salt, records)
    disk.perform([Truncate(marker, 0), Append(marker, segment), Sync(marker)])
    disk.perform([Rename(marker, journal.segment_name(1)), SyncDirectory()])
    note = "this member has forgotten what it signed, and signs nothing until it has rejoined"
    if loss in generations(disk.names()):
        return f"{note}. Its old files are kept as {prefix}*; delete them when you no longer need them"
    return note
