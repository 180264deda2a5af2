"""Records the log entries that a node applies, so that the log can be checked after a test.

With Raft and BFT, the checks read the log from the nodes' journals. They cannot read the journal of a plugin protocol (one from
outside this repository), because only the protocol knows its format. So with a plugin protocol, nodes also keep this record, if
the setting `storage.archive` is on. The record belongs to the test, not to the node: a node never relies on it, and a simulated
power cut does not change it. It is trimmed with the archive (`node.storage.archive`).
"""

import errno
import os
import threading
from collections.abc import Iterator
from io import FileIO
from pathlib import Path
from typing import Final

import msgpack

from consensus.core import entry_position
from node.disk import DiskError
from node.formats import check_version
from node.io import durable_file, private_files
from node.io.file_lookup import glob

FORMAT: Final = 1
"""A file of version 1 is a sequence of msgpack byte strings. A later version begins with a map with the key `format`."""
FOLDER: Final = "applied"
"""Name of the folder with the record, in a node's data folder."""


class AppliedLog:
    """The record of one process. A restarted node writes a new file, so only the last entry of a file can be incomplete."""

    def __init__(self, data: Path) -> None:
        """`data`: the node's data folder. Raises DiskError."""
        self._folder = data / FOLDER
        self._lock = threading.Lock()
        try:
            private_files.make_folder(self._folder)
            self._file = self._new_file()
        except OSError as error:
            raise _failed(self._folder, error) from None

    def _new_file(self) -> FileIO:
        last = max((int(path.stem) for path in glob(self._folder, "[0-9]*.log")), default=0)
        # Unbuffered: what was written before the process is killed must stay.
        return open(self._folder / f"{last + 1:08}.log", "xb", buffering=0, opener=private_files.opener)

    def add(self, entry: bytes) -> None:
        """Record an encoded entry. Called before its results are sent to clients. Raises DiskError."""
        try:
            data = msgpack.packb(entry)
            with self._lock:
                if self._file.write(data) < len(data):
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        except OSError as error:
            raise _failed(Path(self._file.name), error) from None

    def drop_up_to(self, index: int) -> None:
        """Delete the entries up to `index`. Another thread may call `add` meanwhile. Raises DiskError."""
        try:
            finished = glob(self._folder, "*.log")
            with self._lock:
                self._file.close()
                self._file = self._new_file()
            for path in finished:
                _keep_after(path, index)
        except OSError as error:
            raise _failed(self._folder, error) from None

    def close(self) -> None:
        """Close the file. Nodes do not call this, because they record until their process ends."""
        self._file.close()


def _keep_after(path: Path, index: int) -> None:
    if all(entry_position(entry)[0] > index for entry in _entries(path)):
        return
    later = [msgpack.packb(entry) for entry in _entries(path) if entry_position(entry)[0] > index]
    if later:
        durable_file.replace(path, b"".join(later), private_files.FILE_MODE)
    else:
        durable_file.remove(path)


def _failed(path: Path, error: OSError) -> DiskError:
    return DiskError(f"{path}: the applied entries cannot be recorded: {error.strerror or error}")


def read(data: Path) -> Iterator[tuple[str, bytes]]:
    """Yield (name of the file, encoded entry) for everything that a node has recorded in its data folder, oldest first. After a
    restart, a node applies the entries since its newest snapshot again, so an entry can occur several times. Raises OSError,
    or NewerFormat."""
    for path in glob(data / FOLDER, "*.log"):
        for entry in _entries(path):
            yield path.name, entry


def _entries(path: Path) -> Iterator[bytes]:
    with path.open("rb") as file:
        # An entry that was being written when the process was killed is incomplete. The iteration ends before it.
        for entry in msgpack.Unpacker(file, max_buffer_size=0):
            if type(entry) is dict:
                check_version(str(path), entry.get("format"), FORMAT)
            yield entry
