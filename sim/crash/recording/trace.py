"""What a program did to its files during a recorded run."""

import json
import posixpath
import re
import time
from bisect import insort
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, fields
from enum import StrEnum
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from node.io import private_files
from sim.crash.recording.attributes import Attributes

CALLS, WRITTEN = "calls.json", "written.bin"
"""The files of a recording that hold the `Trace`, and the data of its writes."""
TOP: Final = "."
"""The name of the data folder itself."""
_MAX_PATTERNS: Final = 16
"""A folder with more patterns than this holds the user's keys, or random names."""


class Op(StrEnum):
    CREATE = "create"
    """A file, a folder or a symbolic link, or a further name of a file."""
    RENAME = "rename"
    EXCHANGE = "exchange"
    REMOVE = "remove"
    WRITE = "write"
    """Also a range that was cloned, zeroed or shifted."""
    RESIZE = "resize"
    SYNC = "sync"
    SYNC_ALL = "sync all"
    UNSEEN = "unseen"
    """From now on, the file can change without a call that we see, for example through `mmap`. Without a file: all files can."""


NAMING: Final = frozenset({Op.CREATE, Op.RENAME, Op.EXCHANGE, Op.REMOVE})
CHANGING: Final = NAMING | {Op.WRITE, Op.RESIZE}


class FileType(StrEnum):
    FILE = "file"
    FOLDER = "folder"
    LINK = "link"
    OTHER = "other"


@dataclass(slots=True)
class Call:
    """A system call that has succeeded, or a sync that has begun and has not failed."""

    op: str
    position: int
    time_us: int
    """Both are of the moment before the kernel carried it out."""
    name: str = ""
    """Relative to the data folder."""
    file: str = ""
    """The identity of the file, which stays when it is renamed."""
    type: str = FileType.FILE
    source: str = ""
    """The old name of a rename, or the target of a symbolic link."""
    replaces: bool = False
    """The new name of a rename had a file before."""
    offset: int = 0
    length: int = 0
    data: int | None = None
    """Where the bytes of a write begin in `WRITTEN`."""
    size: int = 0
    """The size of the file afterwards."""
    ended: int | None = None
    """The position at which a sync has returned."""
    ended_us: int = 0
    mode: int = 0
    """The `st_mode` that a file was created with, or 0 if that is not known."""

    @property
    def folder(self) -> str:
        return folder_of(self.name)

    def __str__(self) -> str:
        """Returns a line for the report."""
        if self.op == Op.RENAME:
            return f"rename {self.source} to {self.name}"
        if self.op == Op.EXCHANGE:
            return f"exchange {self.source} and {self.name}"
        if self.op == Op.WRITE:
            return f"write to {self.name}"
        if self.op == Op.RESIZE:
            return f"resize {self.name} to {self.size:,} bytes"
        if self.op == Op.SYNC and self.type == FileType.FOLDER:
            return f"sync {in_words(self.name)}"
        return f"{self.op} {self.name}".strip()


class Printed(NamedTuple):
    """A write to a terminal."""

    terminal: int
    length: int
    position: int
    time_us: int


@dataclass(slots=True)
class Trace:
    """`before`: a creation for each name that was there when the run began. `calls`: in the order in which they began."""

    before: list[Call] = field(default_factory=list)
    calls: list[Call] = field(default_factory=list)
    complete_until: int | None = None
    """The position at which the trace was full."""
    attributes: list[Attributes] = field(default_factory=list)
    """The results of `chmod` and the like, in the order of time."""
    mismatches: dict[str, list[str]] = field(default_factory=dict)
    """The names that were not as the calls predict when the run had ended, each with the identities of the files concerned."""
    interrupted: list[Call] = field(default_factory=list)
    """The changes in which the program was killed. They are not in `calls`, and are not saved."""
    untouched: dict[str, int] = field(default_factory=dict)
    """For each file from before the run that no call has modified, its `st_mtime_ns` at the start. They are not saved."""

    def covers(self, position: int) -> bool:
        return self.complete_until is None or position < self.complete_until

    def syncs(self) -> list[Call | None]:
        """Returns for each call the first sync that covers it. A name needs a sync of its folder, and data one of its file."""
        covering: list[Call | None] = [None] * len(self.calls)
        waiting: defaultdict[tuple[str, str], list[int]] = defaultdict(list)
        for number, call in enumerate(self.calls):
            if call.op in NAMING:
                waiting[FileType.FOLDER, call.folder].append(number)
            elif call.op in CHANGING:
                waiting[FileType.FILE, call.file].append(number)
            elif call.op in (Op.SYNC, Op.SYNC_ALL):
                own = (call.type, call.name if call.type == FileType.FOLDER else call.file)
                for key in list(waiting) if call.op == Op.SYNC_ALL else [own]:
                    for earlier in waiting.pop(key, ()):
                        covering[earlier] = call
        return covering

    def add_sync(self, position: int, time_us: int) -> None:
        """Note that the harness has synced the whole disk."""
        sync = Call(Op.SYNC_ALL, position, time_us, ended=position, ended_us=time_us)
        insort(self.calls, sync, key=lambda call: call.time_us)

    def save(self, folder: Path) -> None:
        content = {
            "before": list(_rows(self.before)),
            "calls": list(_rows(self.calls)),
            "complete_until": self.complete_until,
            "attributes": self.attributes,
            "mismatches": self.mismatches,
        }
        private_files.write_text(folder / CALLS, json.dumps(content))


def _rows(calls: Iterable[Call]) -> Iterator[list[object]]:
    names = [one.name for one in fields(Call)]
    return ([getattr(call, name) for name in names] for call in calls)


def load_trace(folder: Path) -> Trace | None:
    """Returns the trace of a recording, if it has one. Raises OSError or ValueError."""
    try:
        content = json.loads((folder / CALLS).read_bytes())
        before, calls = ([Call(*row) for row in content[key]] for key in ("before", "calls"))
        attributes = [Attributes(*row) for row in content.get("attributes", ())]
        return Trace(before, calls, content["complete_until"], attributes, dict(content.get("mismatches", {})))
    except FileNotFoundError:
        return None
    except (KeyError, TypeError) as error:
        raise ValueError(f"{CALLS} is damaged ({error})") from None


def now_us() -> int:
    """The clock that orders calls and acknowledgements. Many of them have the same position."""
    return time.monotonic_ns() // 1000


def folder_of(name: str) -> str:
    return posixpath.dirname(name) or TOP


def in_words(folder: str) -> str:
    return "the data folder" if folder == TOP else f"the folder {folder}"


@lru_cache(maxsize=4096)
def pattern(name: str) -> str:
    """Returns what the names of files with the same purpose have in common: `wal/000012.log` becomes `wal/*.log`."""
    without_random = re.sub(r"(?i)(te?mp)[\w-]{4,}", r"\1*", name)
    return re.sub(r"[A-Za-z0-9]+", lambda word: "*" if re.search(r"\d", word[0]) else word[0], without_random)


class Patterns:
    """Like `pattern`, but it knows all names of a run, and so it can tell where even the letters vary."""

    def __init__(self, names: Iterable[str]) -> None:
        by_folder: defaultdict[str, set[str]] = defaultdict(set)
        for name in set(names):
            by_folder[folder_of(pattern(name))].add(pattern(name))
        self._crowded = {folder for folder, patterns in by_folder.items() if len(patterns) > _MAX_PATTERNS}

    def of(self, name: str) -> str:
        parts = pattern(name).split("/")
        crowded = [("/".join(parts[:depth]) or TOP) in self._crowded for depth in range(len(parts))]
        return "/".join(f"*{posixpath.splitext(part)[1]}" if vague else part for part, vague in zip(parts, crowded, strict=True))
