"""The file systems that a recorded disk can have: how each is made, mounted and made to commit, and what it hides."""

import errno
import fcntl
import os
import re
import struct
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, Final

from sim.system_calls import mount

_MOUNT_FLAGS: Final = {
    "defaults": 0, "nosuid": 1 << 1, "nodev": 1 << 2, "noexec": 1 << 3, "sync": 1 << 4, "dirsync": 1 << 7, "noatime": 1 << 10,
    "nodiratime": 1 << 11, "relatime": 1 << 21, "strictatime": 1 << 24, "lazytime": 1 << 25,
}  # fmt: skip
"""Options that mount(8) passes to the kernel as flags, and not as text."""


@dataclass(slots=True, frozen=True)
class FileSystem:
    """A kind of file system, with the user's mount options as for `mount -o`."""

    options: str = ""

    name: ClassVar[str]
    program: ClassVar[str]
    """Makes the file system."""
    package: ClassVar[str]
    """Debian's package of `program`."""
    arguments: ClassVar[tuple[str, ...]]
    own_options: ClassVar[str]
    """Mount options that the harness needs. They do not change what is durable."""
    min_size_mib: ClassVar[int]
    superblocks: ClassVar[tuple[int, ...]] = ()
    """Offsets of the superblocks that are not in the disk's first block."""
    copies_on_write: ClassVar[bool] = False
    """Its metadata goes to unused places, and counts only when the superblock points to it."""

    def __str__(self) -> str:
        return f"{self.name} with {self.options}" if self.options else self.name

    def hides(self) -> str:
        """Returns a sentence about the mistakes of a program that do no harm here, but on other file systems."""
        raise NotImplementedError

    def mount(self, device: str, folder: Path) -> None:
        """Raises OSError."""
        flags, texts = 0, [self.own_options]
        for option in filter(None, self.options.split(",")):
            if option in _MOUNT_FLAGS:
                flags |= _MOUNT_FLAGS[option]
            else:
                texts.append(option)
        mount(device, str(folder), self.name, flags, ",".join(texts))

    def mounts_copies(self) -> bool:
        """Whether several copies of one disk can be mounted at the same time."""
        return True

    def commit(self, root: int) -> None:
        """Make all changes of metadata durable, as the kernel's timer does, without writing dirty pages back. `root`: a
        descriptor of the top folder. Raises OSError."""
        os.utime(root)  # the journal is sequential, so to sync the newest change commits all earlier ones
        os.fsync(root)

    def journal(self, image: int) -> list[tuple[int, int]]:
        """Returns offset and size of each piece of the journal. `image`: the content of the disk."""
        return []

    def address_map(self, root: int) -> Callable[[int], int | None]:
        """Returns a function from an address that FIEMAP reports to the offset on the disk."""
        return lambda address: address


class Ext4(FileSystem):
    name, program, package = "ext4", "mke2fs", "e2fsprogs"
    # Without blocks that are reserved for root (-m 0), the disk can be filled completely.
    arguments = ("-q", "-F", "-t", "ext4", "-b", "4096", "-m", "0")
    own_options = "noinit_itable"  # else a large disk is zeroed in the background
    min_size_mib = 16

    _BLOCK: Final = 4096
    _JOURNAL_EXTENTS: Final = 1024 + 0x10C
    """Where the superblock has a copy of the extents of the journal."""

    def hides(self) -> str:
        folder = "a missing sync of a folder (try --file-system btrfs)"
        if {"noauto_da_alloc", "auto_da_alloc=0"} & set(self.options.split(",")):
            return f"ext4 can hide {folder}"
        file = "a missing sync of a file that replaces another (try --file-system xfs)"
        return f"ext4 can hide {file}, and {folder}"

    def journal(self, image: int) -> list[tuple[int, int]]:
        tree = os.pread(image, 60, self._JOURNAL_EXTENTS)
        _, count, _, depth = struct.unpack_from("<HHHH", tree)
        pieces = []
        for number in range(0 if depth else min(count, 4)):
            _, blocks, high, low = struct.unpack_from("<IHHI", tree, 12 + 12 * number)
            pieces.append(((high << 32 | low) * self._BLOCK, blocks * self._BLOCK))
        return pieces


class Xfs(FileSystem):
    name, program, package = "xfs", "mkfs.xfs", "xfsprogs"
    arguments = ("-q", "-f", "-K")
    own_options = "nouuid"  # workers mount copies of one disk
    min_size_mib = 300

    _SUPERBLOCK: Final = struct.Struct(">4xI40xQ28xI8xI24xB")

    def hides(self) -> str:
        return "xfs can hide a missing sync of a folder (try --file-system btrfs)"

    def journal(self, image: int) -> list[tuple[int, int]]:
        block, start, group_blocks, blocks, group_bits = self._SUPERBLOCK.unpack(os.pread(image, self._SUPERBLOCK.size, 0))
        group, in_group = divmod(start, 1 << group_bits)
        return [((group * group_blocks + in_group) * block, blocks * block)]


class Btrfs(FileSystem):
    name, program, package = "btrfs", "mkfs.btrfs", "btrfs-progs"
    arguments = ("-q", "-f", "-K")
    own_options = "nodiscard"  # the recorder knows only writes and flushes
    min_size_mib = 128
    superblocks = (64 << 10, 64 << 20)
    copies_on_write = True

    _START_SYNC, _WAIT_SYNC, _TREE_SEARCH = 0x80089418, 0x40089416, 0xD0009411
    _CHUNK_TREE, _CHUNK_OBJECT, _CHUNK_ITEM = 3, 256, 228
    _SEARCH: Final = struct.Struct("=7Q4I32x")
    _FOUND: Final = struct.Struct("=16xQ4xI")
    """The head of an item: its address and the size of the rest."""
    _CHUNK: Final = struct.Struct("<Q48xQ")
    """Its size, and the offset of its first copy on the disk."""

    def hides(self) -> str:
        return "btrfs hides torn overwrites, because it never writes in place (try --file-system xfs)"

    def mounts_copies(self) -> bool:
        """Before Linux 6.7, the kernel takes disks with the same UUID for one file system."""
        return [int(number) for number in re.findall(r"\d+", os.uname().release)[:2]] >= [6, 7]

    def commit(self, root: int) -> None:
        # An fsync would log only its own file.
        transaction = fcntl.ioctl(root, self._START_SYNC, bytes(8))
        fcntl.ioctl(root, self._WAIT_SYNC, transaction)

    def address_map(self, root: int) -> Callable[[int], int | None]:
        """FIEMAP reports logical addresses, which the chunk tree maps to the disk."""
        objects, kinds, everything = (self._CHUNK_OBJECT,) * 2, (self._CHUNK_ITEM,) * 2, (0, (1 << 64) - 1)
        search = self._SEARCH.pack(self._CHUNK_TREE, *objects, *everything, *everything, *kinds, 4096, 0)
        answer = bytearray(search.ljust(4096, b"\0"))
        fcntl.ioctl(root, self._TREE_SEARCH, answer)
        chunks: list[tuple[int, int, int]] = []
        at = self._SEARCH.size
        for _ in range(self._SEARCH.unpack_from(answer)[9]):
            start, item_size = self._FOUND.unpack_from(answer, at)
            size, offset = self._CHUNK.unpack_from(answer, at + self._FOUND.size)
            chunks.append((start, size, offset))
            at += self._FOUND.size + item_size

        def on_disk(address: int) -> int | None:
            return next((offset + address - start for start, size, offset in chunks if start <= address < start + size), None)

        return on_disk


FILE_SYSTEMS: Final[dict[str, type[FileSystem]]] = {kind.name: kind for kind in (Ext4, Xfs, Btrfs)}
DEFAULT: Final = Ext4()


def has_given_up(folder: Path) -> bool:
    """Whether a mounted file system has met damage of its own. ext4 and btrfs then turn read-only, and xfs shuts down."""
    try:
        os.listdir(folder)
        return bool(os.statvfs(folder).f_flag & os.ST_RDONLY)
    except OSError as error:
        return error.errno in (errno.EIO, errno.EUCLEAN, errno.EBADMSG)


def why_refused(file_system: FileSystem, error: OSError) -> str:
    """Returns what to tell the user if a new, undamaged file system cannot be mounted."""
    if error.errno == errno.ENODEV:
        return f"this kernel has no {file_system.name}; try `modprobe {file_system.name}`, or another --file-system"
    if file_system.options:
        return f"{file_system.name} refuses --mount-options {file_system.options} ({error.strerror}); `dmesg` says why"
    return str(error.strerror)
