"""The bytes of a history: from a file, standard input, an archive, or the folder of a test; packed or not."""

from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path, PurePosixPath
from typing import ClassVar, Final

from node.admin.tables.source import STANDARD_INPUT, UNSUPPORTED_ARCHIVES, Source, UnreadableTable, listed
from node.io.file_lookup import explain, is_dir, is_file
from sim.check.formats.events import FormatError

MAX_FILE_BYTES: Final = 512 << 20
"""Maximum bytes of a history, unpacked."""
_NAMES: Final = ("history.edn", "history.jsonl", "history.txt", "jepsen.log")
"""The files of a test's folder that have its history, the most exact first."""


class _History(Source):
    unsupported: ClassVar[dict[bytes, str]] = UNSUPPORTED_ARCHIVES

    def choose_member(self, names: Sequence[str], wanted: str | None) -> str:
        files = {name: path for name in names if not (path := PurePosixPath(name)).name.startswith(".")}
        # The folder `independent` has a part of the history for each key.
        whole = {name: path.name for name, path in files.items() if "independent" not in path.parts}
        best = next((usual for usual in _NAMES if usual in whole.values()), None)
        found = [name for name, base in whole.items() if base == best] or list(files)
        if len(found) != 1:
            raise FormatError(
                f"{self.name}: which file of the archive is the history? Unpack it, and give one of {listed(found)}"
            )
        self.name = f"{self.name} ({found[0]})"
        return found[0]


def _history_at(path: Path) -> Path:
    """Return `path`, or the history in it if it is a folder. Raises FormatError, OSError."""
    if path == STANDARD_INPUT or not is_dir(path):
        return path
    inside = next((path / name for name in _NAMES if is_file(path / name)), None)
    if inside is None:
        raise FormatError(f"{path}: this is a folder, and it has none of {', '.join(_NAMES)}")
    return inside


def read_file(path: Path) -> tuple[bytes, str]:
    """Return the unpacked bytes, and a name for messages. `-` is standard input. Raises FormatError."""
    try:
        path = _history_at(path)
    except OSError as error:
        raise FormatError(explain(error)) from None
    try:
        with ExitStack() as stack:
            source = _History(path, None, stack)
            if source.is_workbook:
                raise FormatError(f"{source.name}: this is a workbook; write the events as JSON lines")
            data = bytearray()
            with source.opened() as stream:
                while len(data) <= MAX_FILE_BYTES and (block := stream.read(1 << 20)):
                    data += block
    except UnreadableTable as error:
        raise FormatError(error.cause) from None
    name = "<stdin>" if path == STANDARD_INPUT else source.name
    if len(data) > MAX_FILE_BYTES:
        raise FormatError(f"{name}: larger than {MAX_FILE_BYTES >> 20} MiB; check the history of each key by itself")
    return data.take_bytes(), name
