"""Reads the data folders of running nodes, which may delete files meanwhile."""

import errno
from collections.abc import Callable, Collection
from contextlib import ExitStack, closing
from dataclasses import replace
from itertools import takewhile
from pathlib import Path
from typing import Final

from node.io.disk.frozen_disk import FrozenDisk
from node.io.disk.read_only_disk import ReadOnlyDisk
from node.storage.archive import generations
from node.storage.snapshot import SnapshotError
from sim.check.audit.folders import Snapshot, Source, read_disk

ATTEMPTS: Final = 5


def read_live[T](folders: Collection[Path], check: Callable[[Source], T]) -> T:
    """Return the result of `check`, which gets a function that reads these folders as they were at one moment. If a node deletes
    a file that is still needed, `check` is called again. Raises OSError."""
    for _ in range(ATTEMPTS):
        with ExitStack() as stack:
            disks = {folder: stack.enter_context(closing(FrozenDisk(folder))) for folder in folders}
            try:
                result = check(_reader_of(disks))
            except FileNotFoundError:
                if not any(disk.outdated for disk in disks.values()):
                    raise
                continue
            # A plugin's record of applied entries is read from the folder itself, and is shortened when a generation ends.
            if all(generations(disk.names()) == generations(ReadOnlyDisk(folder).names()) for folder, disk in disks.items()):
                return result
    raise OSError(errno.EBUSY, "The nodes delete their files faster than they can be read; stop the load or the cluster")


def _reader_of(disks: dict[Path, FrozenDisk]) -> Source:
    return lambda folder: read_disk(disks[folder], folder)


def copy_of_snapshot(folders: Collection[Path]) -> Snapshot | None:
    """Return the oldest of the nodes' newest snapshots, as a copy in memory. The log can be replayed from it after
    the nodes have deleted the file. None if there is no intact snapshot. Raises OSError."""

    def copy(read: Source) -> Snapshot | None:
        newest = []
        for folder in folders:
            before_records = takewhile(lambda item: not isinstance(item, tuple), read(folder))
            snapshots = [item for item in before_records if isinstance(item, Snapshot)]
            newest += snapshots[-1:]
        oldest = min(newest, key=lambda snapshot: snapshot.index, default=None)
        if oldest is None:
            return None
        try:
            chunks = oldest.read()
        except SnapshotError:
            return None
        return replace(oldest, read=lambda: chunks)

    return read_live(folders, copy)
