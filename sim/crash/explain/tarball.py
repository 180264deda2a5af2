"""Writes a `.tar.gz` in which holes take no room, and whose README can be extended without packing the rest again.

`tarfile` reads sparse files but cannot write them, so they are written here, in GNU tar's format 1.0. A gzip file may consist of
several streams, and the README has the first one to itself."""

import contextlib
import gzip
import io
import os
import shutil
import tarfile
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final

from node.io import private_files
from sim.foreign.recorded_disk.images import data_ranges

README: Final = "README.txt"
_CHUNK_BYTES: Final = 1 << 20


def pack(folder: Path, target: Path) -> None:
    """The folder must have a README. In the archive, it is named like the target. Raises OSError."""
    top = Path(target.name.removesuffix(".tar.gz"))
    with tarfile.open(fileobj=io.BytesIO(), mode="w") as describer, _replacing(target) as file:

        def describe(path: Path) -> tarfile.TarInfo:
            member = describer.gettarinfo(path, str(top / path.relative_to(folder)))
            member.uid = member.gid = 0
            member.uname = member.gname = ""
            return member

        file.write(_own_stream(describe(folder / README), (folder / README).read_bytes()))
        with gzip.GzipFile("", "wb", compresslevel=3, fileobj=file) as stream:
            for path in sorted({folder, *folder.rglob("*")} - {folder / README}):
                member = describe(path)
                stream.writelines(_file_blocks(member, path) if member.isreg() else [member.tobuf()])
            stream.write(bytes(tarfile.RECORDSIZE))


def extend_readme(target: Path, text: bytes, before: bytes) -> None:
    """Insert a text into the README of an archive that `pack` has made, before the first place where it has another one. Raises
    OSError."""
    with open(target, "rb") as old, _replacing(target) as new:
        first, unpacked = zlib.decompressobj(wbits=16 + zlib.MAX_WBITS), b""
        try:
            while not first.eof and (chunk := old.read(_CHUNK_BYTES)):
                unpacked += first.decompress(chunk)
            with tarfile.open(fileobj=io.BytesIO(unpacked)) as archive:
                (member,) = archive.getmembers()
        except (zlib.error, tarfile.TarError, ValueError) as error:
            raise OSError(f"{target} is damaged: {error}") from None
        head, mark, rest = unpacked[member.offset_data :][: member.size].partition(before)
        new.write(_own_stream(member, head + text + mark + rest) + first.unused_data)
        shutil.copyfileobj(old, new)


@contextlib.contextmanager
def _replacing(target: Path) -> Iterator[BinaryIO]:
    unfinished = target.with_name(f"{target.name}.unfinished")
    try:
        with open(unfinished, "xb", opener=private_files.opener) as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        unfinished.replace(target)
    finally:
        unfinished.unlink(missing_ok=True)


def _own_stream(member: tarfile.TarInfo, content: bytes) -> bytes:
    member.size = len(content)
    return gzip.compress(member.tobuf() + content + _padding(len(content)))


def _file_blocks(member: tarfile.TarInfo, path: Path) -> Iterator[bytes]:
    with open(path, "rb", 0) as file:
        ranges = list(data_ranges(file.fileno()))
        stored, table = sum(end - start for start, end in ranges), b""
        if stored < member.size:
            # The last, empty range gives the file its size.
            rows = [f"{start}\n{end - start}\n" for start, end in [*ranges, (member.size, member.size)]]
            table = f"{len(rows)}\n{''.join(rows)}".encode()
            table += _padding(len(table))
            sparse = {"major": "1", "minor": "0", "name": member.name, "realsize": str(member.size)}
            member.pax_headers = {f"GNU.sparse.{key}": value for key, value in sparse.items()}
            # A tar that does not know the format must not pass the table off as the file's content.
            member.name, member.size = "GNUSparseFile.0/needs-gnu-tar", len(table) + stored
        yield member.tobuf() + table
        for start, end in ranges:
            for offset in range(start, end, _CHUNK_BYTES):
                yield os.pread(file.fileno(), min(_CHUNK_BYTES, end - offset), offset)
        yield _padding(stored)


def _padding(size: int) -> bytes:
    return bytes(-size % tarfile.BLOCKSIZE)
