"""A recorded run, and the folder that keeps it."""

import json
import mmap
import shutil
from bisect import bisect_right
from collections.abc import Hashable
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

from node.formats import check_version
from node.io import private_files
from sim.crash.machine import Identity
from sim.foreign.recorded_disk.file_systems import DEFAULT, FILE_SYSTEMS, FileSystem
from sim.foreign.recorded_disk.files import Extent, journal_name
from sim.foreign.recorded_disk.recording import Cut, Entry, Log

RUN, BEFORE, LOG, CONFIG = "run.json", "before.img", "disk.log", "config"
"""The files of a recording: the `RecordedRun`, the disk at its beginning, the disk's log, and the node's configuration."""
OMISSIONS: Final = "omissions.json"
"""Older recordings lack this file."""
WRITE_BACK: Final = "write-back"
"""A folder within a recording, with a second recording: that of the run during which write-back was provoked."""
FORMAT: Final = 4
"""Format 1 is always of ext4, and has no `KernelActivity`. Formats 1 and 2 have no trace, and their cuts are drawn at random. The
order of the cuts of format 3 does not consider hazards."""


@dataclass(slots=True)
class Write:
    """A client's write. A line of `--run` is one without a key."""

    key: str
    value: str
    began: int
    """A position that was read before the write was sent."""
    acknowledged: int | None = None
    """A position that was read after the acknowledgement had arrived. So a cut there or later must not take the write."""
    refused: bool = False
    acknowledged_us: int = 0
    """The time of the acknowledgement, by the clock of the trace."""

    def promised(self, position: int) -> bool:
        """Whether it was acknowledged before a cut."""
        return self.acknowledged is not None and self.acknowledged <= position


class DirtyFiles(NamedTuple):
    """The files that had dirty pages, from a position on."""

    position: int
    total: int
    """How many files."""
    sizes: dict[str, int]
    """The dirty bytes of those with the most."""


class Provocation(StrEnum):
    """What the kernel was made to do at one of the program's calls."""

    COMMIT = "commit"
    """To commit its journal right after the call."""
    SIZE_FIRST = "size first"
    """To commit while the data of an append is on its way to the disk."""
    OVERTAKE = "overtake"
    """To make the call durable while the data of an earlier one is only in memory."""
    START_FIRST = "start first"
    """To write the first page of an append, and to commit before the other pages."""
    END_FIRST = "end first"
    """To write the last page of an append, and to commit before the other pages."""


class Provoked(NamedTuple):
    position: int
    """After the commit."""
    kind: str
    time_us: int
    """Of the call."""


@dataclass(slots=True, kw_only=True)
class KernelActivity:
    """What `record/observer.py` has provoked and seen. The lists are in the order of time."""

    write_backs: list[int] = field(default_factory=list)
    """The position after each write-back during the run."""
    commits: list[int] = field(default_factory=list)
    """The position after each commit of the journal during the run."""
    provoked: list[Provoked] = field(default_factory=list)
    """The commits that were aimed at a call."""
    idle: list[int] = field(default_factory=list)
    """The positions after both, when the run had ended."""
    shows_dirty_pages: bool = False
    dirty: list[DirtyFiles] = field(default_factory=list)


@dataclass(slots=True, kw_only=True)
class Omissions:
    """The work of a program that no cut of its run can test. `CrashResult` describes the fields."""

    outside_files: list[str] = field(default_factory=list)
    ended_processes: list[str] = field(default_factory=list)
    stopped_by: str = ""
    stopped_in_first_save: bool = False


@dataclass(slots=True, kw_only=True)
class RecordedRun:
    """What the subject did while its disk was recorded."""

    format: int = FORMAT
    subject: str
    first: int = 0
    """No cut is earlier than this position."""
    first_us: int = 0
    """The time of that moment, by the clock of the trace."""
    from_start: bool = False
    """`--setup` has prepared the folder, so the cuts cover the whole run, and it needs no acknowledgement."""
    end: int = 0
    """No cut is later."""
    writes: list[Write] = field(default_factory=list)
    """Those of one key are in the order of time, and do not overlap."""
    name_changes: list[tuple[int, str]] = field(default_factory=list)
    """Only in the formats that have no trace."""
    extents: list[Extent] = field(default_factory=list)
    """As they were at the end."""
    notes: list[str] = field(default_factory=list)
    """What the user must know to judge the verdict."""
    read_s: float = 0.0
    """How long it took to read all keys."""
    bursts: int = 0
    """If the lines of `--run` arrived as if through a buffer: at how many moments."""
    check_is_blind: bool = False
    """`--check` accepts an empty folder, and files that hold noise."""
    check_repeats: bool = False
    """`--check` accepts a folder that it has judged before."""
    max_value_bytes: int = 0
    max_large_bytes: int = 0
    """The limits of a system's load: for one value, and for all large ones together."""
    file_system: str = DEFAULT.name
    mount_options: str = ""
    kernel: KernelActivity = field(default_factory=KernelActivity)
    changed_nothing: bool = False
    """The program changed no file after `first`."""
    first_cut: int = 1
    cut_step: int = 1
    """The numbers of its cuts. If a test has two runs, one has the odd numbers and the other the even ones."""
    machine: Identity = field(default_factory=Identity)
    omissions: Omissions = field(default_factory=Omissions)

    def mounted_as(self) -> FileSystem:
        return FILE_SYSTEMS[self.file_system](self.mount_options)

    def acknowledgements(self) -> list[int]:
        return [write.acknowledged for write in self.writes if write.acknowledged is not None]

    def file_of(self, write: Entry) -> tuple[str, int | None]:
        """Returns the file that has the place of a write to the disk at the end of the run, and the offset in it. The file
        system's journal has no offset, and an unknown place has no name either."""
        place = bisect_right(self.extents, write.offset, key=lambda extent: extent.offset)
        if place and write.offset < (extent := self.extents[place - 1]).offset + extent.size:
            if extent.name == journal_name(self.file_system):
                return extent.name, None
            return extent.name, extent.offset_in_file + write.offset - extent.offset
        return "", None

    def can_be_judged(self) -> bool:
        """Whether there is anything that a cut must not take."""
        return self.from_start or bool(self.acknowledgements())

    def save(self, folder: Path) -> None:
        fields = asdict(self)
        private_files.write_text(folder / OMISSIONS, json.dumps(fields.pop("omissions")))
        private_files.write_text(folder / RUN, json.dumps(fields))


def load(folder: Path) -> tuple[RecordedRun, Log]:
    """Read a recording. Raises OSError or ValueError."""
    try:
        fields = json.loads((folder / RUN).read_bytes())
        check_version("the recording", fields["format"], FORMAT)
        run = RecordedRun(**fields)
        run.writes = [Write(**write) for write in fields["writes"]]
        run.extents = [Extent(*extent) for extent in fields["extents"]]
        run.name_changes = [(position, text) for position, text in fields["name_changes"]]
        run.kernel = KernelActivity(**fields.get("kernel", {}))
        run.kernel.dirty = [DirtyFiles(*sample) for sample in run.kernel.dirty]
        run.kernel.provoked = [Provoked(*one) for one in run.kernel.provoked]
        run.machine = Identity(**fields.get("machine", {}))
        if (folder / OMISSIONS).exists():
            run.omissions = Omissions(**json.loads((folder / OMISSIONS).read_bytes()))
        superblocks = run.mounted_as().superblocks
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"{RUN} is damaged ({error})") from None
    if (folder / LOG).stat().st_size != run.end or not (folder / BEFORE).stat().st_size or not run.can_be_judged():
        raise ValueError("it is incomplete")
    with open(folder / LOG, "rb") as file:
        return run, Log(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) if run.end else b"", superblocks)


@dataclass(slots=True, frozen=True)
class NumberedCut:
    """A cut that the recording, the seed, the losses and its number determine, down to the last sector."""

    number: int
    seed: int
    cut: Cut
    aim: str
    features: frozenset[Hashable] = frozenset()
    """What it has in common with cuts at the same place of another run."""

    def rng(self) -> Random:
        """Returns the random numbers that decide which parts survive."""
        return Random(f"{self.seed} {self.number} parts")


def copy_config(source: Path, target: Path) -> None:
    target.mkdir(private_files.FOLDER_MODE, parents=True)  # `copytree` sets its mode only after it has filled it
    shutil.copytree(source, target, symlinks=True, ignore=special_files, dirs_exist_ok=True)


def special_files(folder: str, names: list[str]) -> list[str]:
    """Returns the names of sockets and pipes, which cannot be copied."""
    paths = [Path(folder, name) for name in names]
    return [path.name for path in paths if not (path.is_symlink() or path.is_file() or path.is_dir())]
