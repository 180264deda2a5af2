"""File operations as data. With them a node tells the I/O code what to do in its data folder, a flat folder of append-only files.

Most of the node's code is pure and never opens a file for writing. It makes lists of operations; each list is a `Job`. The I/O
code (`node.io`, or the simulator) performs the jobs and reports each finished one. Jobs belong to one of two queues, called
lanes: `JOURNAL` and `SNAPSHOT`. The jobs of a lane are performed in order. `Append`, `Create`, `Rename`, `Remove` and `Truncate`
are not durable until a later `Sync` (for bytes and length) or `SyncDirectory` (for names) has returned. A power failure before
that may keep, undo or partly undo them, in any combination.

A full disk is a normal state, not a failure. An `Append`, `Create` or `Rename` that finds no space raises `NoSpace`, changes
nothing, and can be repeated later. For data that must not wait, such as votes, space is reserved in advance (`Create.reserve`,
`Reserve`)."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol


@dataclass(slots=True)
class Create:
    """Create an empty file. Raises an error if the name exists. `reserve`: bytes to reserve, or fewer if the disk has less space.
    Appends within the reserved space change no metadata. Reserved space reads as zeros. `spare`: a file made by `Reserve`. If it
    exists, it is renamed to this file and keeps its space."""

    name: str
    reserve: int = 0
    spare: str = ""


@dataclass(slots=True)
class Reserve:
    """Make a file occupy at least `size` bytes; create it if it is missing. If the disk has too little space, the file keeps its
    size (0 if it is new) and no error is raised. `Disk.size` then shows that the file is smaller."""

    name: str
    size: int


@dataclass(slots=True)
class Append:
    """Append bytes to the data written so far. They go into the reserved space if there is any."""

    name: str
    data: bytes


@dataclass(slots=True)
class Sync:
    """Make the bytes and the length of a file durable."""

    name: str


@dataclass(slots=True)
class SyncDirectory:
    """Make all changes of names in the folder durable: creations, renames, removals."""


@dataclass(slots=True)
class Rename:
    """Rename a file. An existing file of the new name is replaced."""

    old: str
    new: str


@dataclass(slots=True)
class Remove:
    """Remove a file. A missing file is not an error, because a removal may be repeated after a crash."""

    name: str


@dataclass(slots=True)
class Truncate:
    """Drop the bytes of a file after `size`; later appends continue there. With `reserve` (as for `Create`), the file keeps its
    space and reads as zeros after `size`. Without it, the file ends there and its space is freed."""

    name: str
    size: int
    reserve: int = 0


@dataclass(slots=True)
class Reload:
    """Let later reads of a file return what the disk has. What an earlier process has left unsynced is written first. What a
    failed fsync has lost disappears, although the kernel may have shown it until now."""

    name: str


Op = Create | Reserve | Append | Sync | SyncDirectory | Rename | Remove | Truncate | Reload

JOURNAL: Final = 0
"""Lane of journal writes: short jobs. Replies wait until they are done."""
SNAPSHOT: Final = 1
"""Lane of snapshot files: long jobs. No reply waits for them, and they must not delay the journal."""


class Job:
    """Operations to perform in order. When all of them are done, the I/O code reports `number` to the replica."""

    __slots__ = ("_ops", "lane", "number")

    def __init__(self, lane: int, number: int, ops: Sequence[Op] | Callable[[], Sequence[Op]]) -> None:
        """`ops`: the operations, or a function that returns them. The function is called by the thread that performs the job, so
        that slow preparation delays nothing else."""
        self.lane = lane
        self.number = number
        self._ops = ops

    @property
    def ops(self) -> Sequence[Op]:
        """The operations. Those of a snapshot may be made one by one when they are asked for (`node.chunks.Lazy`)."""
        ops = self._ops
        if callable(ops):
            ops = self._ops = ops()
        return ops


class UnusableData(Exception):
    """The disk works, but a file cannot be used. `advice` is meant for somebody who wants to start the node."""

    def __init__(self, problem: str, advice: str = "") -> None:
        super().__init__(f"{problem}. {advice}" if advice else problem)
        self.problem = problem
        """The message without the advice."""


class DiskError(Exception):
    """The disk failed (EIO, a failed fsync). Data may be lost after a failed fsync, so every later call raises the error again,
    and the node stops. Only after the subclass `NoSpace` can the disk still be used."""


class NoSpace(DiskError):
    """An operation found no disk space, and changed nothing. This operation and those after it can be repeated once there is
    space. `done`: number of operations in the list that were performed before."""

    def __init__(self, text: str, done: int = 0) -> None:
        super().__init__(text)
        self.done = done


class Disk(Protocol):
    """A flat folder. Names are plain file names, without a path."""

    def names(self) -> list[str]:
        """Return the names of all files, sorted."""

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        """Return `size` bytes of a file from `offset` on. If `size` is -1, return everything up to the end of the file. Reserved
        space reads as zeros. Raises FileNotFoundError, DiskError."""

    def perform(self, ops: Sequence[Op]) -> None:
        """Perform operations in order. Raises DiskError, including NoSpace."""

    def size(self, name: str) -> int:
        """Return the bytes that a file occupies, including reserved space. 0 if it does not exist."""

    def free(self) -> int:
        """Return the free bytes on the disk."""

    def close(self) -> None:
        """Close all open files without syncing them."""


_ZEROS: Final = (bytes(8 << 10), bytes(512))


def written_bytes(data: bytes) -> int:
    """Return the number of bytes up to the last non-zero one. The zeros after it count as reserved space."""
    end = len(data)
    # `rstrip` checks single bytes, which is slow: most of a new file is reserved space. So cut off whole blocks of zeros first.
    for zeros in _ZEROS:
        while end > 0 and data.endswith(zeros, 0, end):
            end -= len(zeros)
    return len(data[:end].rstrip(b"\0"))
