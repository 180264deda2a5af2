"""Simulates a power loss on a real folder: removes data that was not covered by an fsync.

Runs after the processes that wrote the folder have ended. A node records in its marks folder which data is synced; these
records are called marks (`node.io.disk.durability_marks`). `sim.virtual.hosts.disk.unsynced_bytes` defines what can happen to
unsynced data. The trap makes a node wait between a write and its fsync, so that the power can be cut exactly there.
"""

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import BinaryIO, Final, Protocol

from node.io.disk.durability_marks import (
    MARKS,
    NAME,
    SYNC_DELAY,
    TRAP,
    TRAP_ARMED,
    TRAP_HANGING,
    TRAP_HOLDING,
    TRAP_OFF,
    Extent,
    MarkState,
    UnsyncedNameOp,
    read_marks,
    remove_unneeded,
    set_trap,
    write_marks,
)
from node.io.disk.file_disk import FileDisk
from node.io.file_lookup import exists, is_file
from node.storage import forgetting
from sim.faults.journal_damage import place_to_damage
from sim.virtual.hosts.disk.unsynced_bytes import FATES, LOST, PowerLoss, lose, overlay, undone

_ZEROS: Final = bytes(1 << 18)

__all__ = [
    "FATES",
    "LOST",
    "Disks",
    "PowerLoss",
    "arm_trap",
    "cut_power",
    "damage_journal",
    "declare_disk_lost",
    "erase_disk",
    "hang",
    "slow",
    "trap_state",
]


class Disks(Protocol):
    """The effects of a power cut on the nodes' disks. `marks_folder` is the folder in which a node records which of its data is
    durable."""

    def arm_trap(self, marks_folder: Path) -> None:
        """Make the node wait between its next write and the following fsync. Has no effect on later processes of the node."""

    def hang(self, marks_folder: Path, on: bool) -> None:
        """With `on`, make every fsync of the node hang. Without, let them return again."""

    def slow(self, marks_folder: Path, delay_us: int) -> None:
        """Make every fsync of the node take this much longer."""

    def is_held(self, marks_folder: Path) -> bool:
        """Return whether the node is waiting between a write and its fsync, or was when it died."""

    def cut_power(self, data: Path, marks_folder: Path, rng: Random, sure: bool) -> PowerLoss:
        """Drop or corrupt what is not durable in the folder `data`. With `sure`, some of it is certainly lost. Returns counts of
        what was lost."""


def cut_power(data: Path, marks_folder: Path, rng: Random, fates: Sequence[str] = FATES) -> PowerLoss:
    """Change the folder `data` to what the disk would contain if power had been lost when the process died.

    Returns what was lost. `marks_folder` has the durability marks. The same marks, bytes and `rng` give the same loss.
    `fates`: what can happen to unsynced bytes. Afterwards, the marks say that all remaining data is durable. No process may have
    the folder open. Raises OSError, or ValueError if the marks are invalid.
    """
    loss = PowerLoss(in_trap=trap_state(marks_folder) == "holding")
    state = read_marks(data, marks_folder)
    seed = rng.getrandbits(64)
    pending = list(state.pending)
    for place in undone(Random(f"{seed}/"), [op.names for op in pending]):
        _undo(data, marks_folder, pending[place])
        state.take_back(pending[place])
        loss.entries_undone += 1
    for name in sorted(state.files):
        path = data / name
        if exists(path):
            _lose_bytes(path, marks_folder, state.files[name], Random(f"{seed}/{name}"), loss, fates)
    durable_state = MarkState(number=state.number)
    for entry in sorted(data.iterdir()):
        if NAME.fullmatch(entry.name) and is_file(entry):
            size = entry.stat().st_size
            durable_state.files[entry.name] = Extent(size, size)
    write_marks(marks_folder, durable_state)
    remove_unneeded(marks_folder, durable_state)
    set_trap(marks_folder, TRAP_OFF)
    return loss


def _undo(data: Path, marks_folder: Path, op: UnsyncedNameOp) -> None:
    """Undo the creation (`c`), renaming (`r`) or removal (`u`) of a file."""
    if op.kind == "c":
        (data / op.name).unlink()
        return
    if op.kind == "r":
        os.rename(data / op.new, data / op.name)
    if op.kept != "-":
        os.rename(marks_folder / op.kept, data / (op.new if op.kind == "r" else op.name))


def _lose_bytes(path: Path, marks_folder: Path, extent: Extent, rng: Random, loss: PowerLoss, fates: Sequence[str]) -> None:
    with open(path, "r+b") as file:
        length = size = file.seek(0, os.SEEK_END)
        # Nothing can be lost after the last non-zero byte: this is reserved space, or zeros that look the same.
        end = _last_written(file, extent.synced, size)
        file.seek(0)
        whole = file.read(end)
        synced, durable, written = extent.synced, extent.durable, whole
        # Undo unsynced truncations, the latest first, each with probability 1/2. The first that is kept ends the loop, because
        # all earlier ones are then kept, too.
        for cut in reversed(extent.cuts):
            if rng.random() >= 0.5:
                break
            tail = overlay(rng, cut.size, (marks_folder / cut.kept).read_bytes(), written[cut.size :], size, loss)
            written = written[: cut.size].ljust(cut.size, b"\0") + tail
            synced, durable = cut.synced, cut.durable
            size = max(durable, len(written))
            loss.entries_undone += 1
        written = written.ljust(synced, b"\0")
        after, size = lose(rng=rng, data=written, synced=synced, durable=durable, size=size, loss=loss, fates=fates)
        if after != whole or size != length:
            file.seek(0)
            # Write in place: on a full disk, freed space may be taken by others.
            file.write(after.ljust(min(size, end), b"\0"))
            file.truncate(size)


def _last_written(file: BinaryIO, synced: int, size: int) -> int:
    """Return where the zeros at the end of a file begin, but at least `synced`.

    (A node reserves space for its journal in advance, which reads as zeros.) Searches in small pieces. The supervisor process,
    which runs this code, also forwards all bytes between nodes, and a single long search would delay them.
    """
    end = size
    while end > synced:
        start = max(synced, end - len(_ZEROS))
        file.seek(start)
        piece = file.read(end - start)
        if piece != _ZEROS[: end - start]:
            return start + len(piece.rstrip(b"\0"))
        end = start
    return end


def arm_trap(marks_folder: Path) -> None:
    """Make the next sync of unsynced bytes stop between the write and the fsync.

    The node continues after two seconds if the power is not cut. Raises FileNotFoundError if no node has ever used this
    marks folder.
    """
    with open(marks_folder / TRAP, "r+b") as file:
        file.write(bytes([TRAP_ARMED]))


def hang(marks_folder: Path, on: bool) -> None:
    """With `on`, make every sync of unsynced bytes hang. Without, let them return again. Raises FileNotFoundError if no node has
    ever used this marks folder."""
    with open(marks_folder / TRAP, "r+b") as file:
        if on or file.read(1) == bytes([TRAP_HANGING]):  # a power cut may have taken over the trap
            file.seek(0)
            file.write(bytes([TRAP_HANGING if on else TRAP_OFF]))


def slow(marks_folder: Path, delay_us: int) -> None:
    """Make every fsync of the running process take this much longer."""
    with open(marks_folder / TRAP, "r+b") as file:
        file.seek(SYNC_DELAY.start)
        file.write(delay_us.to_bytes(SYNC_DELAY.stop - SYNC_DELAY.start, "little"))


def damage_journal(data: Path, rng: Random) -> tuple[str, int]:
    """Change one bit in the journal of a stopped node. Returns (file, offset). Raises ValueError if the journal is too short."""
    place = place_to_damage((path.name for path in data.iterdir()), lambda name: (data / name).read_bytes(), rng)
    if place is None:
        raise ValueError(f"{data}: the journal is too short to be damaged in such a way that the node can repair it")
    name, offset = place
    with open(data / name, "r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 1 << rng.randrange(8)]))
    return place


def erase_disk(data: Path, marks_folder: Path) -> None:
    """Delete all files in the folder `data` of a stopped node, and what the marks folder records about them."""
    for path in (*data.iterdir(), *marks_folder.iterdir()):
        if is_file(path) and path != marks_folder / TRAP:  # `arm_trap` needs this file
            path.unlink()


def declare_disk_lost(data: Path, marks_folder: Path) -> None:
    """Declare the folder `data` of a stopped BFT member lost (`node.storage.forgetting`). Raises DiskError."""
    # The operator may have deleted or exchanged files, so the marks no longer describe the folder.
    (marks_folder / MARKS).unlink(missing_ok=True)
    with contextlib.closing(FileDisk(data, marks_folder)) as disk:
        forgetting.declare_lost(disk)


def trap_state(marks_folder: Path) -> str:
    """Return `off`, `armed` or `holding`. `holding`: the process is, or was when it died, between a write and its fsync. While
    `hang` is in effect, the result is `off`."""
    try:
        state = (marks_folder / TRAP).read_bytes()[:1]
    except FileNotFoundError:
        return "off"
    return {bytes([TRAP_ARMED]): "armed", bytes([TRAP_HOLDING]): "holding"}.get(state, "off")
