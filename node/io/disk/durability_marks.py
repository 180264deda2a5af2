"""Durability marks: a record of which data in a folder is durable. With it, a power cut can be simulated.

When a process is killed, the kernel still writes everything that the process passed to it. A power cut, in contrast, loses data
that was not synced. The marks say for each file how many bytes an fsync has covered. They also list the name operations
(creations, renames, removals) that no fsync of the folder has covered yet. After the process was killed, `sim.local.power_loss`
reads the marks and removes unsynced data.

The marks are lines in a file in a second folder, the marks folder. They need no fsync, because the kernel keeps them when the
process is killed. An incomplete last line counts as not written. The first line is `= JSON`, with the whole state and the
`version` of the marks. `MarkState.play` lists the forms of the other lines.

Order: a name operation is announced before it is done, and only one at a time. Whether the latest one was done can be seen in the
data folder. A sync is recorded after fsync has returned, and before the caller is told. So the marks call data durable only if it
is, and they include everything that the caller was told is durable.

Disk space: space for marks is reserved in advance, so that files can still be synced on a full disk. The file of marks has zeros
after its last line, and a second file is ready to replace the first one when that has become long.

The marks folder also keeps what is needed to undo an operation (files `kept-*`), until the operation is durable: a removed or
replaced file, or the bytes that a truncation has removed.
"""

import contextlib
import errno
import json
import mmap
import os
import re
import threading
import time
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

from node.formats import NewerFormat, check_version
from node.io import private_files
from node.io.file_lookup import exists, glob, is_file

VERSION: Final = 1
"""Version of the marks, in their first line. A line without it has version 1."""
MARKS: Final = "marks"
"""Name of the file with the marks."""
TRAP: Final = "trap"
"""Name of a file whose first byte is one of the four values below. With it, a simulated power cut can kill a process exactly
between a write and its fsync, or a simulated disk can hang (`Marks.wait_in_trap`)."""
TRAP_OFF: Final = ord("0")
TRAP_ARMED: Final = ord("1")
"""The process must wait before its next fsync of new data."""
TRAP_HOLDING: Final = ord("2")
"""The process is waiting, and can be killed now."""
TRAP_HANGING: Final = ord("3")
"""The process must wait before each fsync of new data until this value changes."""
SYNC_DELAY: Final = slice(4, 8)
"""These bytes of the trap's file simulate a slow disk: the microseconds that each sync takes longer, little-endian. A process of
a version without slow disks shortens the file to its first byte."""

NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,200}")
"""File names that the marks can record; `FileDisk` accepts no others."""

TRAP_TIMEOUT_MS: Final = 2000
"""If a waiting process is not killed within this time, it continues."""

COMPACT_AT_BYTES: Final = 1 << 17
"""After this many bytes of marks, the file is replaced by one that has only the resulting state."""


@dataclass(slots=True)
class Cut:
    """A truncation to `size` bytes that is not synced yet. The file `kept` in the marks folder has the removed bytes. `synced`
    and `durable`: the values in the file's `Extent` before the truncation."""

    size: int
    kept: str
    synced: int
    durable: int


@dataclass(slots=True)
class Extent:
    """What a power cut cannot remove from a file: the bytes below offset `synced`, and a length of at least `durable` bytes.
    `cuts`: truncations that a power cut could undo."""

    synced: int = 0
    durable: int = 0
    cuts: list[Cut] = field(default_factory=list)


@dataclass(slots=True)
class UnsyncedNameOp:
    """A name operation that no fsync of the folder has covered yet.

    `kind`: `c` (create), `r` (rename to `new`) or `u` (remove). `kept`: name under which the removed or replaced file is kept in
    the marks folder; `-` if there is none."""

    number: int
    kind: str
    name: str
    new: str
    kept: str

    @property
    def names(self) -> set[str]:
        """The names that the operation changes."""
        return {self.name, self.new} if self.kind == "r" else {self.name}


@dataclass(slots=True)
class MarkState:
    """What the marks say together: the result of `play` for each line, in order."""

    files: dict[str, Extent] = field(default_factory=dict)
    kept: dict[str, Extent] = field(default_factory=dict)
    """The removed and replaced files that are kept in the marks folder."""
    pending: list[UnsyncedNameOp] = field(default_factory=list)
    number: int = 0
    """Number of the latest name operation or truncation."""

    def play(self, line: str) -> list[str]:
        """Apply one mark. Returns the names of kept files that are no longer needed. Raises ValueError, KeyError or IndexError if
        the line is invalid.

        A line has one of these forms:

        - `c|r|u NUMBER NAME NEW KEPT`: a name operation will be done now (see `UnsyncedNameOp`).
        - `x`: the latest name operation was not done, for lack of space.
        - `t NUMBER NAME SIZE KEPT DURABLE`: a file will be truncated now (see `Cut`). After a power cut, the
          file is still at least DURABLE bytes long. Without DURABLE, as in the oldest stored marks: SIZE bytes.
        - `s NAME SYNCED DURABLE`: a file was synced (see `Extent`).
        - `d NUMBER`: the folder was synced. This covered all operations up to NUMBER."""
        kind, *words = line.split(" ")
        if kind == "x":
            self.take_back(self.pending[-1])
            return []
        if kind == "s":
            name, synced, durable = words
            old = self.files.get(name)
            self.files[name] = Extent(int(synced), int(durable))
            return [cut.kept for cut in old.cuts] if old else []
        if kind == "d":
            return self._directory_synced(int(words[0]))
        if kind == "t":
            number, name, size, kept, durable = [*words, words[2]] if len(words) == 4 else words
            self.number = max(self.number, int(number))
            extent = self.files[name]
            extent.cuts.append(Cut(int(size), kept, extent.synced, extent.durable))
            extent.synced, extent.durable = min(extent.synced, int(size)), min(extent.durable, int(durable))
            return []
        op = UnsyncedNameOp(int(words[0]), kind, words[1], words[2], words[3])
        self.number = max(self.number, op.number)
        if kind == "c":
            self.files[op.name] = Extent()
        elif kind == "r":
            if op.kept != "-":
                self.kept[op.kept] = self.files.pop(op.new)
            self.files[op.new] = self.files.pop(op.name)
        elif kind == "u":
            self.kept[op.kept] = self.files.pop(op.name)
        else:
            raise ValueError(f"unknown kind of mark: {kind!r}")
        self.pending.append(op)
        return []

    def _directory_synced(self, upto: int) -> list[str]:
        done = [op for op in self.pending if op.number <= upto]
        self.pending = [op for op in self.pending if op.number > upto]
        unneeded = []
        for op in done:
            if op.kept != "-":
                unneeded.append(op.kept)
                unneeded.extend(cut.kept for cut in self.kept.pop(op.kept, Extent()).cuts)
        return unneeded

    def take_back(self, op: UnsyncedNameOp) -> None:
        """Change this state as if a name operation had never happened. No later operation may have changed the same names."""
        self.pending.remove(op)
        if op.kind == "c":
            self.files.pop(op.name, None)
        elif op.kind == "r":
            self.files[op.name] = self.files.pop(op.new)
            if op.kept != "-":
                self.files[op.new] = self.kept.pop(op.kept)
        else:
            self.files[op.name] = self.kept.pop(op.kept)

    def dump(self) -> str:
        """Returns this state as a single line, with which a new file of marks begins."""
        return "= " + json.dumps({"version": VERSION, **asdict(self)}, separators=(",", ":"))

    @classmethod
    def load(cls, text: str) -> MarkState:
        """Returns the state from a line of `dump`. `text`: the line without the `= ` at its beginning."""
        fields = json.loads(text)
        check_version("the file of marks", dict(fields).get("version", 1), VERSION)
        return cls(
            {name: _extent(extent) for name, extent in fields["files"].items()},
            {name: _extent(extent) for name, extent in fields["kept"].items()},
            [UnsyncedNameOp(**op) for op in fields["pending"]],
            fields["number"],
        )


def _extent(fields: dict[str, Any]) -> Extent:
    return Extent(fields["synced"], fields["durable"], [Cut(**cut) for cut in fields["cuts"]])


def read_marks(folder: Path, marks_folder: Path) -> MarkState:
    """Read the marks of the data `folder`, and return the state. Raises ValueError if a line is invalid or of a later version.

    The latest name operation was announced, but perhaps not done; this is checked in the folder. Files without marks are older
    than the marks, and count as durable."""
    path = marks_folder / MARKS
    text = path.read_bytes().replace(b"\0", b"").decode("ascii", "replace") if exists(path) else ""
    lines = text.split("\n")[:-1]  # an incomplete last line counts as not written
    state = MarkState()
    for place, line in enumerate(lines, 1):
        try:
            if line.startswith("= "):
                state = MarkState.load(line[2:])
            else:
                state.play(line)
        except NewerFormat as error:
            raise NewerFormat(f"{path}: {error}") from None
        except (ValueError, KeyError, IndexError, TypeError) as error:
            raise ValueError(f"{path}, line {place}: {line[:80]!r} is no mark ({error!r})") from None
    if state.pending and state.pending[-1].number == state.number:
        last = state.pending[-1]
        happened = {
            "c": lambda: exists(folder / last.name),
            "r": lambda: not exists(folder / last.name),
            "u": lambda: exists(marks_folder / last.kept),
        }
        if not happened[last.kind]():
            state.take_back(last)
    for entry in sorted(folder.iterdir()):
        if NAME.fullmatch(entry.name) and is_file(entry) and entry.name not in state.files:
            size = entry.stat().st_size
            state.files[entry.name] = Extent(size, size)
    return state


def write_marks(marks_folder: Path, state: MarkState) -> int:
    """Replace the file of marks by a new one that begins with `state` and has room for COMPACT_AT_BYTES more bytes. Returns the
    offset for the next mark. If this raises OSError or the process is killed, the old marks are unchanged."""
    aside = marks_folder / (MARKS + ".new")
    line = state.dump().encode() + b"\n"
    overwrite(aside, line.ljust(len(line) + COMPACT_AT_BYTES, b"\0"))
    os.replace(aside, marks_folder / MARKS)
    with contextlib.suppress(OSError):  # on a full disk, the next call creates this file
        overwrite(aside, bytes(len(line) + 2 * COMPACT_AT_BYTES))
    return len(line)


def set_trap(marks_folder: Path, state: int) -> None:
    """Set the state of the trap: TRAP_OFF, TRAP_ARMED, TRAP_HOLDING or TRAP_HANGING. A slow disk becomes fast again."""
    overwrite(marks_folder / TRAP, bytes([state]).ljust(SYNC_DELAY.stop, b"\0"))


def overwrite(path: Path, data: bytes) -> None:
    """Overwrite a file in place, so that it keeps its disk space."""
    with open(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, private_files.FILE_MODE), "r+b", buffering=0) as file:
        rest = memoryview(data)
        while rest:
            rest = rest[file.write(rest) or 0 :]
        file.truncate()


def remove_unneeded(marks_folder: Path, state: MarkState) -> None:
    """Remove `kept-*` files that no operation in `state` needs. An earlier process that was killed may have left some."""
    needed = {op.kept for op in state.pending}
    for extent in (*state.files.values(), *state.kept.values()):
        needed.update(cut.kept for cut in extent.cuts)
    for entry in glob(marks_folder, "kept-*"):
        if entry.name not in needed:
            entry.unlink()


class Marks:
    """Writes the marks for `FileDisk`. Several threads may call its methods. They raise OSError if a mark cannot be written."""

    def __init__(self, folder: Path, marks_folder: Path) -> None:
        """Continue the marks of an earlier process, if there are any. Raises ValueError if they are invalid."""
        marks_folder.mkdir(private_files.FOLDER_MODE, parents=True, exist_ok=True)
        self.marks_folder = marks_folder
        self.state = read_marks(folder, marks_folder)
        remove_unneeded(marks_folder, self.state)
        self._lock = threading.Lock()
        self._file = -1
        self._size = self._room = 0
        self._compact()
        set_trap(marks_folder, TRAP_OFF)  # the trap may still be armed from an earlier process
        with open(marks_folder / TRAP, "r+b") as file:
            self._trap = mmap.mmap(file.fileno(), SYNC_DELAY.stop)

    def _compact(self) -> None:
        """Replace the file of marks by a short one with the same state."""
        begin = write_marks(self.marks_folder, self.state)
        if self._file >= 0:
            os.close(self._file)
        self._file = os.open(self.marks_folder / MARKS, os.O_WRONLY | os.O_CLOEXEC)
        self._size = begin
        self._room = begin + COMPACT_AT_BYTES

    def _write(self, line: str) -> list[str]:
        """Write a mark and apply it. Returns the names of kept files that are no longer needed. Raises OSError; if the disk
        is full, nothing has changed."""
        data = line.encode() + b"\n"
        if self._size + len(data) > self._room:
            self._compact()
        if os.pwrite(self._file, data, self._size) != len(data):
            raise OSError(errno.EIO, "a mark was written in part")
        self._size += len(data)
        return self.state.play(line)

    def _drop(self, kept: list[str]) -> None:
        for name in kept:
            (self.marks_folder / name).unlink(missing_ok=True)

    def synced(self, name: str, synced: int, durable: int) -> None:
        """Record that a file was synced: its first `synced` bytes, and a length of `durable` bytes."""
        with self._lock:
            unneeded = self._write(f"s {name} {synced} {durable}")
            if unneeded:
                self._drop(unneeded)

    def announce(self, kind: str, name: str, new: str = "-", replaces: bool = False) -> Path | None:
        """Announce a name operation (see `UnsyncedNameOp`). `replaces`: the operation removes or replaces a file. Returns the
        path at which the caller must keep that file, or None if there is none."""
        with self._lock:
            number = self.state.number + 1
            kept = f"kept-{number}" if replaces else "-"
            self._write(f"{kind} {number} {name} {new} {kept}")
            return self.marks_folder / kept if replaces else None

    def cancel(self) -> None:
        """Record that the latest announced name operation was not done, because there was no space for it."""
        with self._lock:
            kept = self.state.pending[-1].kept
            self._write("x")
            if kept != "-":
                self._drop([kept])

    def announce_cut(self, name: str, size: int, tail: bytes, durable: int) -> None:
        """Announce a truncation to `size` bytes that removes the bytes `tail` and zeros after them. After a power cut, the file
        is still at least `durable` bytes long. If this raises OSError because the disk is full, nothing has changed."""
        with self._lock:
            number = self.state.number + 1
            kept = f"kept-{number}"
            try:
                private_files.write_bytes(self.marks_folder / kept, tail)
                self._write(f"t {number} {name} {size} {kept} {durable}")
            except OSError:
                (self.marks_folder / kept).unlink(missing_ok=True)
                raise

    def directory_synced(self, upto: int) -> None:
        """Record that the folder was synced. This covered the name operations up to number `upto`."""
        with self._lock:
            self._drop(self._write(f"d {upto}"))

    def wait_if_slow(self) -> None:
        """Called before each fsync. Waits for as long as a simulated slow disk takes, or until that fault ends."""
        began = time.monotonic()
        while self._trap[0] != TRAP_ARMED:  # a power cut is waiting for this very moment
            left_s = began + int.from_bytes(self._trap[SYNC_DELAY], "little") / 1e6 - time.monotonic()
            if left_s <= 0:
                return
            time.sleep(min(left_s, 0.01))

    def wait_in_trap(self) -> None:
        """Called between a write and its fsync. If the trap is armed, waits here, so that a simulated power cut can kill the
        process between the two. If the trap simulates a hanging disk, waits until that is over."""
        while self._trap[0] == TRAP_HANGING:
            time.sleep(0.001)
        if self._trap[0] != TRAP_ARMED:
            return
        with self._lock:
            if self._trap[0] != TRAP_ARMED:
                return
            self._trap[0] = TRAP_HOLDING
        for _ in range(TRAP_TIMEOUT_MS):
            if self._trap[0] != TRAP_HOLDING:
                return
            time.sleep(0.001)
        self._trap[0] = TRAP_OFF

    def close(self) -> None:
        with self._lock:
            if self._file >= 0:
                os.close(self._file)
                self._file = -1
                self._trap.close()
