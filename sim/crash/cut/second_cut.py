"""Cuts the power again while the program recovers from a cut.

The recovery is recorded like a run, and a few moments of it are tried. No two recoveries write quite the same, so the log of one
that has led to a failure joins the recording, and is used when that cut is repeated."""

import contextlib
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import Final

from node.io import private_files
from sim.crash.recording.recorded_run import NumberedCut, RecordedRun
from sim.crash.subjects.subject import MOUNT, PLACE, Finding
from sim.foreign.recorded_disk.device import Device, device
from sim.foreign.recorded_disk.images import Images, copy_sparse
from sim.foreign.recorded_disk.recording import Cut, Log
from sim.system_calls import memory_file

EVERY: Final = 5
"""The recovery is cut if the number of the first cut is a multiple of this."""
MOMENTS: Final = 3
"""The most second cuts of one recovery."""
_POSITION_BYTES: Final = 8


@dataclass(slots=True, frozen=True)
class Recovery:
    """What was written while a program recovered from the cut `first`."""

    first: NumberedCut
    log: Log
    began: int
    """The position at which the file system had replayed its own journal, and the program was started."""

    def cuts(self) -> list[Cut]:
        """Returns second cuts that leave different disks. They take what the first has taken."""
        entries = self.log.entries[self.log.count(self.began) :]
        if all(entry.is_flush for entry in entries):
            return []
        positions = [*(entry.end - 1 for entry in entries if entry.is_flush), entries[-1].end]
        Random(f"{self.first.seed} {self.first.number} recovery").shuffle(positions)
        # The disk of the first cut has been judged already.
        seen = {self.log.fingerprint(Cut(self.began, self.first.cut.loss), self.first.rng())}
        cuts: list[Cut] = []
        for position in positions:
            cut = Cut(position, self.first.cut.loss)
            if len(cuts) < MOMENTS and (disk := self.log.fingerprint(cut, self.first.rng())) not in seen:
                seen.add(disk)
                cuts.append(cut)
        return cuts

    def apply(self, cut: Cut, image: int) -> None:
        """Turn the image of the first cut into that of a second one. Raises OSError."""
        with open(memory_file("durable"), "r+b") as durable:
            copy_sparse(image, durable.fileno())
            Images(self.log, durable.fileno()).make(cut, self.first.rng(), image)

    def describe(self, cut: Cut) -> str:
        flushes = [entry.end for entry in self.log.entries if entry.is_flush and entry.end > self.began]
        done = sum(end <= cut.position for end in flushes)
        return f"when the power was cut again, after {done:,} of the {len(flushes):,} flushes of its recovery"

    def save(self, folder: Path) -> None:
        private_files.write_bytes(_file(folder, self.first), self.began.to_bytes(_POSITION_BYTES) + bytes(self.log.log))


def _file(folder: Path, first: NumberedCut) -> Path:
    return folder / f"recovery-{first.seed}-{first.number}-{first.cut.position}-{first.cut.loss}.log"


def saved_recovery(folder: Path, run: RecordedRun, first: NumberedCut) -> Recovery | None:
    """Returns the recovery from a cut, if the recording in this folder has it. Raises OSError."""
    try:
        content = _file(folder, first).read_bytes()
    except FileNotFoundError:
        return None
    log = Log(content[_POSITION_BYTES:], run.mounted_as().superblocks)
    return Recovery(first, log, int.from_bytes(content[:_POSITION_BYTES]))


class RecoveryRecorder(contextlib.ExitStack):
    """A recorded disk for recoveries. It is made when it is first needed."""

    def __init__(self, run: RecordedRun) -> None:
        super().__init__()
        self._file_system = run.mounted_as()
        self._disk: Device | None = None

    def record(self, first: NumberedCut, image: int, recover: Callable[[], Finding | None]) -> Recovery | Finding:
        """Mount a copy of a cut's image, and record what `recover` writes. Returns its finding instead, if it has one."""
        with self._mounted(first, image) as disk:
            began = disk.position()
            if finding := recover():
                return finding
            # Before the unmount, which syncs everything.
            return Recovery(first, Log(disk.log(disk.position()), self._file_system.superblocks), began)

    @contextlib.contextmanager
    def _mounted(self, first: NumberedCut, image: int) -> Iterator[Device]:
        if self._disk is None:
            folder = PLACE / "recovery"
            folder.mkdir()
            self._disk = self.enter_context(device(folder, os.fstat(image).st_size, file_system=self._file_system))
            self._disk.folder = MOUNT
        # The kernel may write at any time, but would not within a short recovery. With `sync`, each step of the program reaches
        # the disk by itself. That hides a missing sync, so every other recovery gets `dirsync`, which only hurries the names.
        hurry = "sync" if first.number // EVERY % 2 else "dirsync"
        self._disk.file_system = replace(self._file_system, options=f"{self._file_system.options},{hurry}")
        copy_sparse(image, self._disk.image)
        with self._disk.mounted(record=True):
            yield self._disk
        self._disk.wait_for_release()
