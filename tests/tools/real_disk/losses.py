"""Compares the files that are left after a power cut with those that were written, and names each kind of loss.

`ExpectedFiles` knows what had been written, synced and renamed before the cut. It names the losses on a real file system and on
the simulated disk in the same way. So the two can be compared: whatever happens to real files must also be possible in the
simulation.
"""

from collections.abc import Callable, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Final

from node.disk import Append, Create, Disk, NoSpace, Op, Remove, Rename, Reserve, Sync, SyncDirectory
from sim.virtual.hosts.disk.memory_disk import File, MemoryDisk
from sim.virtual.hosts.disk.unsynced_bytes import PAGE, SECTOR

# ------------------------------------------------------------------------------------------------- what a power cut interrupted


@dataclass(slots=True)
class DiskOperation:
    """An operation. `begun`, `done`: positions in the recording of the disk's writes (`recording.py`) when the operation began
    and ended; `done` is None if it did not end. `size`: length of its file afterwards, with reserved space. If the disk was
    nearly full, less may be reserved than the operation asked for."""

    op: Op
    begun: int
    done: int | None = None
    size: int = 0


class ObservedDisk:
    """A `node.disk.Disk` that passes everything on to another one, and lists the operations in `steps`."""

    def __init__(self, disk: Disk, position: Callable[[], int], without: tuple[type, ...] = ()) -> None:
        """`position`: returns the current position in the recording. `without`: operations that are not performed."""
        self.steps: list[DiskOperation] = []
        self.refused = 0
        """How many operations found no space."""
        self._disk = disk
        self._position = position
        self._without = without
        self.names = disk.names
        self.read = disk.read
        self.size = disk.size
        self.free = disk.free
        self.close = disk.close

    def perform(self, ops: Sequence[Op]) -> None:
        """As `Disk.perform`. An operation that finds no space changes nothing, so it is not listed."""
        for place, op in enumerate(ops):
            if isinstance(op, self._without):
                continue
            step = DiskOperation(op, self._position())
            self.steps.append(step)
            try:
                self._disk.perform([op])
            except NoSpace as error:
                error.done = place
                self.steps.pop()
                self.refused += 1
                raise
            step.done = self._position()
            name = getattr(op, "new", "") or getattr(op, "name", "")
            step.size = self._disk.size(name) if name else 0


# ----------------------------------------------------------------------------------------------------------------------- losses

Files = Mapping[str, bytes]
"""The files of a folder: name -> content."""


class Loss(StrEnum):
    """What a power cut can do to data that was not synced."""

    CREATION_UNDONE = "a new file is gone"
    RENAMING_UNDONE = "a renamed file has its old name again"
    REPLACEMENT_UNDONE = "a file that was replaced by a renamed one is back"
    REMOVAL_UNDONE = "a removed file is back"
    GONE = "unsynced bytes are gone, and the file is shorter"
    ZEROS = "the file has its new length, but zeros instead of unsynced bytes"
    RESERVED = "reserved space has zeros instead of unsynced bytes"
    END_GONE = "only the first unsynced sectors are there"
    END_GONE_IN_SECTOR = "the unsynced bytes end within a sector, because later appends are lost"
    PAGE_MISSING = "a later page is there, an earlier one is not"
    SECTOR_MISSING = "a later sector is there, an earlier one of the same page is not"
    REPLACED_BY_INCOMPLETE = "a complete file was replaced by a renamed one that lacks bytes"
    OLD_BYTES = "bytes that were cut off or overwritten are back"
    OLD_SECTORS = "bytes that were cut off are back in some sectors"
    OLD_BETWEEN_NEW = "bytes that were cut off or overwritten are back between newer ones"
    RESERVE_GONE = "reserved space is gone"
    GARBAGE = "a file contains bytes that were never written to it"


class SyncedDataLost(Exception):
    """The files differ from what was written in a way that the rules of `node.disk` do not allow."""


@dataclass(slots=True)
class _FileHistory:
    """The past of a file. `versions`: its content when it was last synced, and after each change since then. After a power cut,
    each sector may have any of these versions. `replaced`: it was renamed over another file before it was synced."""

    file: File
    versions: list[bytes]
    replaced: bool = False


class ExpectedFiles:
    """The files of a folder at the moment of a power cut. `disk`: the same files on a simulated disk."""

    def __init__(self, before: Files, steps: Sequence[DiskOperation], position: int) -> None:
        """`before`: the durable files at the beginning. `steps`: the operations since then. `position`: when the power is cut, as
        a position in the recording of the disk's writes."""
        self.disk = MemoryDisk()
        for name, data in before.items():
            self.disk.perform([Create(name), Append(name, data), Sync(name)])
        self.disk.perform([SyncDirectory()])
        self.disk.restart()
        self._names: list[tuple[Loss | None, dict[str, File]]] = [(None, self._files())]
        """(loss, files by name) after the last sync of the folder, and after each creation, renaming or removal since then.
        `loss` says what a power cut does if it undoes this operation. It is None for the sync."""
        self._past: dict[int, _FileHistory] = {}
        """id of a file -> its past."""
        for file in self._names[0][1].values():
            self._of(file).versions = [bytes(file.data)]
        for step in steps:
            if step.begun < position:
                self._note(step, step.done is not None and step.done <= position)

    def _files(self) -> dict[str, File]:
        return {name: self.disk.file(name) for name in self.disk.listing()}

    def _of(self, file: File) -> _FileHistory:
        if id(file) not in self._past:
            self._past[id(file)] = _FileHistory(file, [b""])
        return self._past[id(file)]

    def _note(self, step: DiskOperation, done: bool) -> None:
        """Repeat an operation on the simulated disk. `done`: whether it had ended when the power was cut."""
        op = step.op
        if not done and isinstance(op, Sync | SyncDirectory):
            return
        undone = self._undone(op)
        self.disk.perform([op])
        if isinstance(op, SyncDirectory):
            self._names = [(None, self._files())]
            return
        if undone:
            self._names.append((undone, self._files()))
        if isinstance(op, Rename):
            file = self.disk.file(op.new)
            self._of(file).replaced |= undone is Loss.REPLACEMENT_UNDONE and len(file.data) > file.synced
        elif not isinstance(op, Remove):
            file = self.disk.file(op.name)
            if done:
                file.size = min(file.size, step.size)  # the real disk was full and reserved less
            past = self._of(file)
            if isinstance(op, Sync):
                past.versions, past.replaced = [], False
            past.versions.append(bytes(file.data))

    def _undone(self, op: Op) -> Loss | None:
        """Returns what is lost if a power cut undoes this operation. Returns None if the operation does not create, rename or
        remove a file."""
        names = self.disk.listing()
        if isinstance(op, Create) and op.spare in names:
            return Loss.RENAMING_UNDONE
        if isinstance(op, Create | Reserve) and op.name not in names:
            return Loss.CREATION_UNDONE
        if isinstance(op, Rename) and op.old != op.new:
            return Loss.REPLACEMENT_UNDONE if op.new in names else Loss.RENAMING_UNDONE
        return Loss.REMOVAL_UNDONE if isinstance(op, Remove) and op.name in names else None

    def losses(self, found: Files) -> list[Loss]:
        """Returns the losses that explain the files `found` after the power cut. If there are several explanations, prefers those
        without `GARBAGE`, and of these the one with the fewest losses. Raises SyncedDataLost if there is none."""
        explained: list[list[Loss]] = []
        undone: list[Loss] = []
        for operation, files in reversed(self._names):
            if files.keys() == found.keys():
                losses = [self._file_losses(files[name], found[name]) for name in found]
                if None not in losses:
                    explained.append(undone + [loss for one in losses for loss in one or ()])
            if operation:
                undone = [operation, *undone]
        if not explained:
            raise SyncedDataLost(self._difference(found))
        return min(explained, key=lambda losses: (Loss.GARBAGE in losses, len(losses)))

    def simulate(self, rng: Random) -> list[Loss]:
        """Cut the power of the simulated disk at this moment. Returns what was lost. Returns an empty list if changes of names
        were undone in a combination that cannot happen on ext4, which writes them in order."""
        disk = deepcopy(self.disk)
        disk.cut(rng)
        try:
            return self.losses({name: disk.contents(name) for name in disk.listing()})
        except SyncedDataLost:
            return []

    def _difference(self, found: Files) -> str:
        """Returns in words how `found` differs from the newest state."""
        expected = self._names[-1][1]
        if expected.keys() != found.keys():
            return f"the folder contains {', '.join(sorted(found)) or 'nothing'}, and not {', '.join(sorted(expected))}"
        wrong = [name for name in found if self._file_losses(expected[name], found[name]) is None]
        return f"synced bytes of {', '.join(wrong)} are missing"

    def _file_losses(self, file: File, found: bytes) -> list[Loss] | None:
        """Returns the losses that explain why a file now has the content `found`. Returns None if a power cut may not cause this:
        synced bytes are missing, or the file is shorter than its synced length."""
        if len(found) < file.durable or found[: file.promised] != file.data[: file.promised]:
            return None
        loss = self._data_loss(file, found)
        losses = [loss] if loss else []
        if loss in _INCOMPLETE and self._of(file).replaced:
            losses.append(Loss.REPLACED_BY_INCOMPLETE)
        if len(file.data) <= len(found) < file.size:
            losses.append(Loss.RESERVE_GONE)
        return losses

    def _data_loss(self, file: File, found: bytes) -> Loss | None:
        """Returns what happened to the unsynced bytes of a file. None if they are all there."""
        start, stop = file.promised, max(len(file.data), len(found))
        if found[start:].rstrip(b"\0") == file.data[start:].rstrip(b"\0"):
            return None
        boundaries = [start, *range((start // SECTOR + 1) * SECTOR, stop, SECTOR)] if start < stop else []
        parts = [(at, part) for at in boundaries if (part := self._sector(file, found, at))]
        states = {part for _, part in parts}
        if "other" in states:
            return Loss.GARBAGE
        if "old" in states:
            if states & {"kept", "part"}:
                return Loss.OLD_BETWEEN_NEW
            return Loss.OLD_SECTORS if "cleared" in states else Loss.OLD_BYTES
        parts = [part for part in parts if part[1] != "cleared"]
        lost = next((place for place, (_, part) in enumerate(parts) if part != "kept"), None)
        if lost is None:
            return None
        later = next((at for at, part in parts[lost + 1 :] if part in ("kept", "part")), None)
        if later is not None:
            return Loss.SECTOR_MISSING if later // PAGE == parts[lost][0] // PAGE else Loss.PAGE_MISSING
        if parts[lost][1] == "part":
            return Loss.END_GONE_IN_SECTOR
        if lost:
            return Loss.END_GONE
        if "zeros" not in states:
            return Loss.GONE
        if file.durable >= len(file.data):
            return Loss.RESERVED
        return Loss.ZEROS

    def _sector(self, file: File, found: bytes, start: int) -> str:
        """Returns a word for what the file contains from `start` to the end of this sector:

        - `kept`: what was written last
        - `cleared`: what was written last, which is only zeros, although an earlier version had other bytes here
        - `part`: only the beginning of what was written last, then zeros or the end of the file
        - `zeros`: zeros instead of what was written last
        - `gone`: nothing, because the file ends before `start`
        - `old`: an earlier version
        - `other`: anything else

        Returns an empty string if the file and all of its earlier versions have only zeros here.
        """
        stop = (start // SECTOR + 1) * SECTOR

        def sector(data: bytes | bytearray) -> bytes:
            return bytes(data[start:stop]).rstrip(b"\0")

        new, got = sector(file.data), sector(found)
        if got == new:
            if new:
                return "kept"
            if any(map(sector, self._of(file).versions)):
                return "cleared"
            return ""
        if not got:
            return "zeros" if start < len(found) else "gone"
        if new.startswith(got):
            return "part"
        return "old" if got in map(sector, self._of(file).versions) else "other"


_INCOMPLETE: Final = (
    Loss.GONE, Loss.ZEROS, Loss.RESERVED, Loss.END_GONE, Loss.END_GONE_IN_SECTOR, Loss.PAGE_MISSING, Loss.SECTOR_MISSING
)  # fmt: skip
