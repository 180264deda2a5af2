"""Finds out what a trace has missed, by comparing the folder after the run with what the trace predicts."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from sim.crash.recording.trace import NAMING, FileType, Op
from sim.crash.recording.view import File, History, Piece, View
from sim.foreign.recorded_disk.images import data_ranges
from sim.system_calls import file_identity

_CHUNK_BYTES: Final = 1 << 20


def mismatches(history: History, folder: Path) -> dict[str, list[str]]:
    """Returns the value for `Trace.mismatches`. A trace that was full predicts nothing."""
    trace = history.trace
    if trace.complete_until is not None:
        return {}
    view = View(history)
    view.advance(sys.maxsize)
    found = dict(_identities(folder))
    # A call in which the program was killed may have had all of its effect, a part of it, or none.
    naming = [call for call in trace.interrupted if call.op in NAMING]
    uncertain_names = tuple(f"{name}/" for call in naming for name in (call.name, call.source))
    uncertain_files = {call.file for call in trace.interrupted if call.op not in NAMING}
    wrong = {}
    for name in sorted(found.keys() | view.names.keys()):
        file = view.names.get(name)
        predicted = file.identity if file else None
        if found.get(name) != predicted:
            if not f"{name}/".startswith(uncertain_names):  # a folder takes along what is in it
                wrong[name] = [identity for identity in (predicted, found.get(name)) if identity]
        elif file and predicted not in uncertain_files and not _is_as_predicted(history, file, folder / name):
            wrong[name] = [file.identity]
    return wrong


def _identities(folder: Path) -> Iterator[tuple[str, str]]:
    for parent, folders, files in os.walk(folder):
        for path in (os.path.join(parent, entry) for entry in folders + files):
            try:
                identity = file_identity(path)
            except OSError:  # its path is too long, for example
                identity = ""
            yield path.removeprefix(f"{folder}/"), identity


def _is_as_predicted(history: History, file: File, path: Path) -> bool:
    if file.type != FileType.FILE or file.is_declared_unseen:
        return True
    try:
        status = path.stat()
        if status.st_size != file.size:
            return False
        if file.size and file.identity in history.trace.untouched:
            return status.st_mtime_ns == history.trace.untouched[file.identity]
        with open(os.open(path, os.O_RDONLY | os.O_NOATIME), "rb", 0) as opened:
            return _has_content(history, file, opened.fileno())
    except OSError:
        return False


def _has_content(history: History, file: File, descriptor: int) -> bool:
    """Whether the file has what the run has written, and zeros in the gaps between. Holes need not be read, and data from before
    the run cannot be compared, because it is not known."""
    pieces, old_bytes = _layout(history, file)
    gap_starts = [0, *(piece.end for piece in pieces)]
    gap_ends = [*(piece.start for piece in pieces), file.size]
    gaps = zip(gap_starts, gap_ends, strict=True)
    # Find all holes first: an allocated range counts as data as soon as the kernel has read ahead into it.
    zeros = [*data_ranges(descriptor, max(start, old_bytes), end) for start, end in gaps]
    for start, end in (chunk for found in zeros for chunk in _chunks(*found)):
        if os.pread(descriptor, end - start, start) != bytes(end - start):
            return False
    chunks = [Piece(start, end, piece.call) for piece in pieces for start, end in _chunks(piece.start, piece.end)]
    written = zip(chunks, history.data(chunks), strict=True)
    return all(os.pread(descriptor, len(data), chunk.start) == data for chunk, data in written)


def _layout(history: History, file: File) -> tuple[list[Piece], int]:
    """Returns all pieces of a file, synced or not, and up to where it may still have data from before the run."""
    whole, old_bytes = File(file.identity, file.type), file.initial_size
    for number in file.changes:
        call = history.calls[number]
        if call.op == Op.WRITE:
            whole.write(Piece(call.offset, call.offset + call.length, number))
        else:
            whole.cut_out(call.size, sys.maxsize)
            old_bytes = min(old_bytes, call.size)
    return whole.pieces, old_bytes


def _chunks(start: int, end: int) -> Iterator[tuple[int, int]]:
    return ((first, min(first + _CHUNK_BYTES, end)) for first in range(start, end, _CHUNK_BYTES))
