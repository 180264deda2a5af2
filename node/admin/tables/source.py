"""The bytes of a table: from a file, a pipe or standard input; compressed, or in an archive."""

import importlib
import shutil
import sys
import tarfile
import tempfile
import zipfile
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path, PurePosixPath
from types import ModuleType
from typing import IO, Any, ClassVar, Final

STANDARD_INPUT: Final = Path("-")
MAX_LAYERS: Final = 4
"""How many compressions and archives may be nested."""


def _optional(name: str) -> ModuleType | None:
    """Return a module of the standard library, or None if Python was built without the C library that the module needs."""
    with suppress(ImportError):
        return importlib.import_module(name)
    return None


_LZMA: Final = _optional("lzma")
_ZSTD: Final = _optional("compression.zstd")
_COMPRESSIONS: Final[dict[tuple[bytes, ...], tuple[str, ModuleType | None, str]]] = {
    (b"\x1f\x8b",): ("gzip", _optional("gzip"), "zlib1g-dev"),
    tuple(b"BZh%d1AY" % level for level in range(1, 10)): ("bzip2", _optional("bz2"), "libbz2-dev"),
    (b"\xfd7zXZ\0",): ("xz", _LZMA, "liblzma-dev"),
    (b"\x28\xb5\x2f\xfd",): ("zstd", _ZSTD, "libzstd-dev"),
}
"""First bytes -> the compression's name, its module, and the package that a build of Python needs for that module."""
_DAMAGE: Final[tuple[type[Exception], ...]] = (
    EOFError, OSError, zlib.error, zipfile.BadZipFile, tarfile.TarError,
    *([_LZMA.LZMAError] if _LZMA else []),
    *([_ZSTD.ZstdError] if _ZSTD else []),
)  # fmt: skip
_UNREADABLE_ZIP: Final[tuple[type[Exception], ...]] = (*_DAMAGE, RuntimeError, UnicodeDecodeError)
"""RuntimeError: a password, or a compression that this Python does not have."""
UNSUPPORTED_ARCHIVES: Final = {b"7z\xbc\xaf": "a 7z archive; unpack it first", b"Rar!\x1a": "a RAR archive; unpack it first"}
_UNSUPPORTED: Final = {
    **UNSUPPORTED_ARCHIVES,
    b"\xd0\xcf\x11\xe0": "an Excel workbook in the old format .xls, or one with a password; save it as .xlsx or CSV",
    b"SQLite format 3": "an SQLite database; export the table as CSV",
    b"ARROW1": "an Arrow (Feather) file; save it as Parquet",
    b"%PDF-": "a PDF document, not a table",
}
_USUAL_MEMBERS: Final = ("ratings.csv", "ratings.dat", "u.data", "bx-book-ratings.csv", "events.csv", "user_artists.dat")
"""The files with the interactions in the archives of well-known data sets."""


class UnreadableTable(ValueError):
    """A file cannot be read as a table. `cause` says where and why; `flag` which option of `import` settles it, if any."""

    def __init__(self, cause: str, flag: str = "") -> None:
        separator = "" if cause.endswith("?") else ";"
        super().__init__(f"{cause}{separator} {flag}" if flag else cause)
        self.cause = cause
        self.flag = flag


class EmptyFile(UnreadableTable):
    """A file has no bytes, or only white space."""


class Source:
    """The unpacked bytes of a file, which can be read several times. Temporary copies are closed by `stack`."""

    unsupported: ClassVar[dict[bytes, str]] = _UNSUPPORTED
    """First bytes of files that are refused, and what such a file is."""

    def __init__(self, path: Path, member: str | None, stack: ExitStack) -> None:
        """`member`: the file to take from an archive. Raises UnreadableTable."""
        self.name = "standard input" if path == STANDARD_INPUT else str(path)
        self.is_workbook = False
        self.member: str | None = None
        """The file that was taken from an archive."""
        self._stack = stack
        self._layers: list[tuple[str, Callable[[IO[bytes]], Any]]] = []
        try:
            self._file = self._seekable(path)
        except FileNotFoundError:
            raise UnreadableTable(f"{path}: no such file") from None
        except IsADirectoryError:
            raise UnreadableTable(f"{path}: this is a folder; name the file in it that has the interactions") from None
        except OSError as error:
            raise UnreadableTable(f"{self.name}: {error.strerror or error}") from None
        self._size = max(1, self._file.seek(0, 2))
        self.head = b""
        """The first bytes."""
        while self._unwrap(member):
            if len(self._layers) > MAX_LAYERS:
                raise UnreadableTable(f"{self.name}: packed more than {MAX_LAYERS} times; unpack it first")
        for magic, what in self.unsupported.items():
            if self.head.startswith(magic):
                raise UnreadableTable(f"{self.name}: this is {what}")

    @property
    def share_read(self) -> float:
        """How far the latest reading has come, from 0 to 1."""
        return min(1.0, self._file.tell() / self._size)

    @contextmanager
    def opened(self) -> Iterator[IO[bytes]]:
        """Yield the bytes from the beginning. An earlier reading cannot be continued afterwards. Raises UnreadableTable."""
        self._file.seek(0)
        try:
            with ExitStack() as stack:
                stream = self._file
                for _, unpack in self._layers:
                    stream = stack.enter_context(unpack(stream))
                yield stream
        except _DAMAGE as error:
            what = f"damaged or incomplete {self._layers[-1][0]} data" if self._layers else "cannot be read"
            raise UnreadableTable(f"{self.name}: {what}: {error}") from None

    def unpacked(self) -> IO[bytes]:
        """Return the bytes as a file in which seeking is cheap."""
        if self._layers:
            with self.opened() as stream:
                self._file = self._copy(stream)
            self._layers, self._size = [], max(1, self._file.tell())
        self._file.seek(0)
        return self._file

    def _seekable(self, path: Path) -> IO[bytes]:
        if path == STANDARD_INPUT:
            if sys.stdin is None or sys.stdin.isatty():
                raise UnreadableTable("standard input is no file and no pipe")
            return self._copy(sys.stdin.buffer)
        file = self._stack.enter_context(path.open("rb"))
        return file if file.seekable() else self._copy(file)

    def _copy(self, stream: IO[bytes]) -> IO[bytes]:
        copy = self._stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
        shutil.copyfileobj(stream, copy)
        return copy

    def _unwrap(self, member: str | None) -> bool:
        """Add a layer if the bytes are still packed."""
        with self.opened() as stream:
            self.head = stream.read(4096)
        for magic, (name, module, library) in _COMPRESSIONS.items():
            if not self.head.startswith(magic):
                continue
            if module is None:
                raise UnreadableTable(
                    f"{self.name}: compressed with {name}, but this Python ({sys.executable}) was built without support for "
                    f"that; unpack the file with `{name} -d`, or install {library} (its name on Debian) and build Python again"
                )
            self._layers.append((name, module.open))
            return True
        if self.head.startswith((b"PK\x03\x04", b"PK\x05\x06")):
            return self._unwrap_zip(member)
        if self.head[257:262] == b"ustar":
            with self.opened() as stream, tarfile.open(fileobj=stream, mode="r:") as archive:
                found = {info.name: info for info in archive if info.isfile()}
            info = found[self.choose_member(list(found), member)]
            self._layers.append(("tar", lambda stream: tarfile.TarFile(fileobj=stream).extractfile(info)))
            return True
        return False

    def _unwrap_zip(self, member: str | None) -> bool:
        try:
            archive = self._stack.enter_context(zipfile.ZipFile(self.unpacked()))
            # `ZipInfo.is_dir` fails on an empty name, which a damaged archive may have.
            names = [name for name in archive.namelist() if not name.endswith("/")]
            if "xl/workbook.xml" in names:
                self.is_workbook = True
                return False
            if "xl/workbook.bin" in names or {"mimetype", "content.xml"} <= set(names):
                raise UnreadableTable(f"{self.name}: this is a spreadsheet as .ods or .xlsb; save it as .xlsx or CSV")
            name = self.choose_member(names, member)
            archive.open(name).close()
        except _UNREADABLE_ZIP as error:
            raise UnreadableTable(f"{self.name}: this zip archive or workbook cannot be read: {error}") from None
        self._layers.append(("zip", lambda _: archive.open(name)))
        return True

    def choose_member(self, names: Sequence[str], wanted: str | None) -> str:
        """Return the file of an archive that is to be read."""
        # macOS adds hidden files to archives.
        files = {name: PurePosixPath(name).name for name in names if not PurePosixPath(name).name.startswith(".")}
        if wanted is not None and self.member is None:
            found = [wanted] if wanted in files else [name for name, base in files.items() if base == wanted]
        else:
            usual = [name for name, base in files.items() if base.lower() in _USUAL_MEMBERS or base.endswith(".inter")]
            found = usual or [name for name, base in files.items() if not base.lower().startswith(("readme", "licen"))]
        if len(found) != 1:
            raise UnreadableTable(
                f"{self.name}: which file of the archive has the interactions? It has {listed(list(files))}",
                "name one with --member; if they are parts of one table, unpack them and name their folder",
            )
        self.member = found[0]
        self.name = f"{self.name} ({self.member})"
        return self.member


def listed(names: Sequence[object], limit: int = 30) -> str:
    """Return names or cells for a message, cut off where they are many or long."""
    return (", ".join(str(name)[:60] for name in names[:limit]) or "(none)") + (", ..." if len(names) > limit else "")
