"""Recognises the imports of release 0.8.0, which stored no records.

All that the cluster has of such an import is the number of its recorded rows, under the hash of all its rows as they were sent.
So a table is read in each way in which that release may have read it, and as many rows are hashed as these numbers suggest."""

import hashlib
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import msgpack
lazy import numpy as np

from node.admin.model.row_hashes import Positions
from node.ranking.queries import source_key

type Chunks = Iterable[Sequence[Sequence[Any]]]
type Reading = Callable[[], Chunks]
"""Yields chunks of (position, user, item, value)."""

_PREFIX: Final = "rows/"
_LEAST_ROWS: Final = 3
"""Another file may begin or end with the rows of a shorter one by chance."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UnrecordedImport:
    """An import without a record, whose rows the table has."""

    source: str
    recorded: int
    positions: Positions
    """Of all rows of the source."""
    others: Positions
    """Of the other rows that the same reading has."""
    chunks: Callable[[], Iterator[list[Any]]]
    """Yields the rows of the source."""


def source_of(chunks: Chunks) -> str:
    """Return the name of the source with these rows of (user, item, value). It is the same in every release."""
    digest = hashlib.sha256()
    for chunk in chunks:
        digest.update(_packed(chunk))
    return _PREFIX + digest.hexdigest()


def _packed(rows: Sequence[Sequence[Any]]) -> bytes:
    """Return the rows in msgpack, one after the other. That is what an array consists of behind its header."""
    packer = msgpack.Packer()
    packed: bytes = packer.pack(rows)[len(packer.pack_array_header(len(rows))) :]
    return packed


def of_table(reading: Reading, counts: Mapping[str, int], *, is_sorted: bool) -> UnrecordedImport | None:
    """Return the longest import of the table, which may have grown at one end since. `counts`: key of a source -> its recorded
    rows."""
    lengths = {rows for rows in counts.values() if rows >= _LEAST_ROWS}
    positions, beginnings = _beginnings(reading, lengths)
    total = len(positions)
    spans = {range(length): source for length, source in beginnings.items()}
    if not is_sorted and source_key(beginnings[total]) not in counts:  # sorted rows grow only at their end
        ends = _ends(reading, {total - length for length in lengths if length < total})
        spans |= {range(start, total): source for start, source in ends.items()}

    for span in sorted(spans, key=len, reverse=True):
        if recorded := counts.get(source_key(spans[span])):
            return UnrecordedImport(
                source=spans[span],
                recorded=recorded,
                positions=positions[span.start : span.stop],
                others=np.concatenate([positions[: span.start], positions[span.stop :]]),
                chunks=partial(_rows_in, reading, span),
            )
    return None


def of_files(reading: Reading, counts: Mapping[str, int], files: Sequence[range]) -> list[UnrecordedImport]:
    """Return the imports that have had exactly one of these files, which are in order."""
    starts = [file.start for file in files]
    digests = {file: hashlib.sha256() for file in files}
    positions: dict[range, list[Positions]] = {file: [] for file in files}
    for chunk in reading():
        by_file: dict[range, list[Sequence[Any]]] = {}
        for row in chunk:
            if row[0] in (file := files[bisect_right(starts, row[0]) - 1]):
                by_file.setdefault(file, []).append(row)
        for file, rows in by_file.items():
            digests[file].update(_packed([row[1:] for row in rows]))
            positions[file].append(np.array([row[0] for row in rows], np.intp))

    sources = {file: _PREFIX + digest.hexdigest() for file, digest in digests.items()}
    return [
        UnrecordedImport(
            source=source,
            recorded=counts[source_key(source)],
            positions=np.concatenate(positions[file]),
            others=np.zeros(0, np.intp),
            chunks=partial(_rows_of_file, reading, file),
        )
        for file, source in sources.items()
        if source_key(source) in counts
    ]


def _rows_of_file(reading: Reading, file: range) -> Iterator[list[Any]]:
    for chunk in reading():
        yield [row[1:] for row in chunk if row[0] in file]


def _pieces(reading: Reading, cuts: set[int]) -> Iterator[tuple[int, Sequence[Sequence[Any]]]]:
    """Yield the rows in pieces, each with the number of rows before it. A piece begins at each of the `cuts`."""
    pending, first = sorted(cuts, reverse=True), 0
    for chunk in reading():
        start = 0
        while start < len(chunk):
            while pending and pending[-1] <= first + start:
                pending.pop()
            stop = min(len(chunk), pending[-1] - first) if pending else len(chunk)
            yield first + start, chunk[start:stop]
            start = stop
        first += len(chunk)


def _beginnings(reading: Reading, lengths: set[int]) -> tuple[Positions, dict[int, str]]:
    """Return the positions of all rows, and length -> source for the first so many rows and for all."""
    digest, sources, total = hashlib.sha256(), {}, 0
    positions = [np.zeros(0, np.intp)]
    for first, rows in _pieces(reading, lengths):
        if first in lengths:
            sources[first] = _PREFIX + digest.hexdigest()
        digest.update(_packed([row[1:] for row in rows]))
        positions.append(np.array([row[0] for row in rows], np.intp))
        total += len(rows)
    return np.concatenate(positions), sources | {total: _PREFIX + digest.hexdigest()}


def _ends(reading: Reading, starts: set[int]) -> dict[int, str]:
    """Return start -> source for the rows from there on."""
    digests = {}
    for first, rows in _pieces(reading, starts) if starts else ():
        if first in starts:
            digests[first] = hashlib.sha256()
        packed = _packed([row[1:] for row in rows]) if digests else b""
        for digest in digests.values():
            digest.update(packed)
    return {start: _PREFIX + digest.hexdigest() for start, digest in digests.items()}


def _rows_in(reading: Reading, span: range) -> Iterator[list[Any]]:
    for first, rows in _pieces(reading, {span.start, span.stop}):
        if first in span:
            yield [row[1:] for row in rows]
