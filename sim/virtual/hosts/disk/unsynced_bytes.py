"""What a power cut does to unsynced bytes and file names. `sim.virtual.hosts.disk.memory_disk` applies these rules in memory,
`sim.local.power_loss` to real folders.

A disk writes sectors of 512 bytes atomically, and the kernel writes pages of 4 KiB in any order. So after a power cut unsynced
bytes may all be there, be missing, be there up to some offset, or be torn: some sectors as written, some zero, some garbage. The
new length may also be durable while the blocks still contain old data of other files. Synced bytes never change, even if they end
within a sector.

Unsynced operations on names (creations, renames, removals) may be undone in any consistent combination: an operation can only be
undone if every later one on the same names is undone, too. Bytes and names are independent, so a new name may be durable before
the bytes of its file.

Source: the persistence properties of real file systems in Pillai et al., "All File Systems Are Not Created Equal" (ALICE), OSDI
2014, section 3.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

SECTOR: Final = 512
PAGE: Final = 4096

FATES: Final = ("keep", "drop", "prefix", "tear", "stale")
"""What may happen to unsynced bytes: all kept, all lost, kept up to some offset, torn, or only the length kept."""
LOST: Final = ("drop", "prefix")
"""The outcomes in which the last unsynced bytes are certainly lost, and none are torn. This is usual if the power fails shortly
after a write."""


@dataclass(slots=True, kw_only=True)
class PowerLoss:
    """What a power cut destroyed, summed over the files of a folder."""

    unsynced_bytes: int = 0
    """Bytes written but not synced."""
    dropped_bytes: int = 0
    """Unsynced bytes at the end of the data that are gone: all of them, or all from some offset on."""
    torn_bytes: int = 0
    """Unsynced bytes that were replaced by zeros or garbage."""
    garbage_bytes: int = 0
    """Bytes with random content instead of what was written, and old data behind the end of the written bytes."""
    mixed_bytes: int = 0
    """Bytes written after a truncation that are now in the old, longer file, because only the truncation was undone."""
    entries_undone: int = 0
    """Creations, renames, removals and truncations that were undone."""
    in_trap: bool = False
    """The power was cut exactly between a write and its fsync (real disks only)."""

    def add(self, other: PowerLoss) -> None:
        """Add another folder's loss to this one."""
        self.unsynced_bytes += other.unsynced_bytes
        self.dropped_bytes += other.dropped_bytes
        self.torn_bytes += other.torn_bytes
        self.garbage_bytes += other.garbage_bytes
        self.mixed_bytes += other.mixed_bytes
        self.entries_undone += other.entries_undone
        self.in_trap = self.in_trap or other.in_trap


def undone(rng: Random, operations: Sequence[set[str]]) -> list[int]:
    """Choose which unsynced operations on names a power cut undoes. `operations`: the names that each one changes, oldest first.
    Returns indexes in `operations`, latest first."""
    kept: set[str] = set()  # names changed by operations that are not undone
    chosen = []
    for place in range(len(operations) - 1, -1, -1):
        if kept.isdisjoint(operations[place]) and rng.random() < 0.5:
            chosen.append(place)
        else:
            kept |= operations[place]
    return chosen


def overlay(rng: Random, start: int, old: bytes, new: bytes, size: int, loss: PowerLoss) -> bytes:
    """Returns what a file contains from offset `start` on, if a power cut has undone its truncation to `start`. `old`: the bytes
    that the truncation had removed. `new`: the bytes written after it. `size`: length of the file before the power cut. Some
    sectors of `new` may have replaced parts of `old`; `loss` counts them. The result is as long as `old`."""
    # Take exactly one number from `rng`, whatever `new` is. For the same run a simulated disk and a real folder must draw the
    # same numbers, but `new` may differ: in a real folder written zeros look like reserved space.
    own = Random(rng.getrandbits(64))
    if size >= start + len(old):
        new = new.ljust(len(old), b"\0")  # the file kept its length, with zeros in place of the old bytes
    if not new or own.random() < 0.5:
        return old
    found = bytearray(old)
    stop = start + min(len(old), len(new))
    at = start
    while at < stop:
        end = min((at // SECTOR + 1) * SECTOR, stop)
        if own.random() < 0.5:
            found[at - start : end - start] = new[at - start : end - start]
            loss.mixed_bytes += end - at
        at = end
    return bytes(found)


def lose(
    rng: Random, data: bytes, synced: int, durable: int, size: int, loss: PowerLoss, fates: Sequence[str] = FATES
) -> tuple[bytes, int]:
    """Returns (data, size) of a file after a power cut, and adds what was destroyed to `loss`.

    `data`: the bytes written. `synced`: how many of them survive a power cut. `size`: length of the file, at least `len(data)`;
    reserved space behind the data reads as zeros. `durable`: how much of `size` survives, synced <= durable <= size. `fates`: the
    possible outcomes for unsynced bytes; one is drawn."""
    shorter = max(durable, synced)
    unsynced = len(data) - synced
    if unsynced <= 0:
        return data, max(len(data), rng.choice((size, shorter)))
    loss.unsynced_bytes += unsynced
    fate = rng.choice(fates)
    if fate == "keep":
        return data, size
    if fate == "tear":
        return _tear(rng, data, synced, durable, size, loss)
    if fate == "stale":
        return _stale(rng, data, synced, durable, size, loss)
    end = _prefix(rng, synced, len(data)) if fate == "prefix" else synced
    loss.dropped_bytes += len(data) - end
    return data[:end], max(shorter, end, rng.choice((size, 0)))


def _prefix(rng: Random, synced: int, written: int) -> int:
    """Returns the offset up to which unsynced bytes are kept. It may be the end of a sector, or any other offset: the kernel may
    have written the last page to the disk before later appends changed it. Then the data ends where an earlier append ended."""
    first = synced // SECTOR
    sector = rng.randint(first, (written - 1) // SECTOR)  # from here on, something is lost
    if sector > first and rng.random() < 0.5:
        return sector * SECTOR
    return rng.randrange(max(synced, sector * SECTOR), min((sector + 1) * SECTOR, written))


def _tear(rng: Random, data: bytes, synced: int, durable: int, size: int, loss: PowerLoss) -> tuple[bytes, int]:
    """Like `lose`, if the unsynced bytes are torn: each of their sectors is kept, zero or garbage."""
    parts = [data[:synced]]
    end = synced  # end of the last sector that may contain anything but zeros
    start = synced
    page, fate = -1, ""
    while start < len(data):
        stop = min((start // SECTOR + 1) * SECTOR, len(data))
        if start // PAGE != page:
            page = start // PAGE
            fate = rng.choice(("kept", "zero", "mixed", "mixed"))
        sector = fate if fate != "mixed" else rng.choice(("kept", "zero", "garbage"))
        if sector == "kept":
            parts.append(data[start:stop])
        elif sector == "zero":
            parts.append(bytes(stop - start))
        else:
            parts.append(rng.randbytes(stop - start))
            loss.garbage_bytes += stop - start
        if sector != "kept":
            loss.torn_bytes += stop - start
        if sector != "zero":
            end = stop
        start = stop
    return b"".join(parts)[:end], max(durable, end, rng.choice((size, 0)))


def _stale(rng: Random, data: bytes, synced: int, durable: int, size: int, loss: PowerLoss) -> tuple[bytes, int]:
    """Like `lose`, if only the new length became durable, not the data. The unsynced blocks contain garbage, up to a page behind
    the written bytes. Reserved space that was synced still reads as zeros."""
    end = max(len(data), min(size, len(data) + PAGE) if durable <= len(data) else 0)
    loss.torn_bytes += len(data) - synced
    loss.garbage_bytes += end - synced
    return data[:synced] + rng.randbytes(end - synced), size
