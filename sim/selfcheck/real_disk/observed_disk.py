"""Notes when each operation on a disk began and ended, so that one can tell later what a power cut interrupted."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from node.disk import Disk, NoSpace, Op


@dataclass(slots=True)
class Step:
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
        self.steps: list[Step] = []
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
            step = Step(op, self._position())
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
