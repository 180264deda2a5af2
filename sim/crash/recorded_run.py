"""A recorded run, the folder that keeps it, and where to cut it."""

from __future__ import annotations

import json
import mmap
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

from sim.local.recorded_disk.file_systems import DEFAULT, FILE_SYSTEMS, FileSystem
from sim.local.recorded_disk.files import Extent
from sim.local.recorded_disk.recording import Cut, Log

RUN, BEFORE, LOG, CONFIG = "run.json", "before.img", "disk.log", "config"
"""The files of a recording: the `RecordedRun`, the disk at its beginning, the disk's log, and the node's configuration."""
WRITE_BACK: Final = "write-back"
"""A folder within a recording, with a second recording: that of the run during which write-back was provoked."""
FORMAT: Final = 2
"""Format 1 is always of ext4, and has no `KernelActivity`."""

_WEIGHTS: Final = {"everything": 4, "sectors": 2, "blocks": 2, "writes": 1, "nothing": 1}
"""How often each loss is drawn. To lose everything is the surest way to find a missing sync."""
_WRITE_BACK_WEIGHTS: Final = {"everything": 0.01, "sectors": 1, "blocks": 2, "writes": 4, "nothing": 2}
"""The same after a write-back, which can do harm only if some of it survives."""
_IDLE: Final = "some seconds after the run had ended"
_FIRST_IDLE_CUT: Final = 3
"""This cut comes after the first commit that follows the run, so that even a test with few cuts has one there."""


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


@dataclass(slots=True, kw_only=True)
class KernelActivity:
    """What `write_back.py` has provoked and seen. The lists are in the order of time."""

    write_backs: list[int] = field(default_factory=list)
    """The position after each write-back during the run."""
    commits: list[int] = field(default_factory=list)
    """The position after each commit of the journal during the run."""
    idle: list[int] = field(default_factory=list)
    """The positions after both, when the run had ended."""
    shows_dirty_pages: bool = False
    dirty: list[DirtyFiles] = field(default_factory=list)


@dataclass(slots=True, kw_only=True)
class RecordedRun:
    """What the subject did while its disk was recorded."""

    subject: str
    first: int = 0
    """No cut is earlier than this position."""
    end: int = 0
    """No cut is later."""
    writes: list[Write] = field(default_factory=list)
    """Those of one key are in the order of time, and do not overlap."""
    name_changes: list[tuple[int, str]] = field(default_factory=list)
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

    def mounted_as(self) -> FileSystem:
        return FILE_SYSTEMS[self.file_system](self.mount_options)

    def acknowledgements(self) -> list[int]:
        return [write.acknowledged for write in self.writes if write.acknowledged is not None]

    def save(self, folder: Path) -> None:
        (folder / RUN).write_text(json.dumps({"format": FORMAT, **asdict(self)}))


def load(folder: Path) -> tuple[RecordedRun, Log]:
    """Read a recording. Raises OSError or ValueError."""
    try:
        fields = json.loads((folder / RUN).read_bytes())
        if fields.pop("format") not in (1, FORMAT):
            raise ValueError("a later release has made it")
        run = RecordedRun(**fields)
        run.writes = [Write(**write) for write in fields["writes"]]
        run.extents = [Extent(*extent) for extent in fields["extents"]]
        run.name_changes = [(position, text) for position, text in fields["name_changes"]]
        run.kernel = KernelActivity(**fields.get("kernel", {}))
        run.kernel.dirty = [DirtyFiles(*sample) for sample in run.kernel.dirty]
        superblocks = run.mounted_as().superblocks
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"{RUN} is damaged ({error})") from None
    if (folder / LOG).stat().st_size != run.end or not (folder / BEFORE).stat().st_size or not run.acknowledgements():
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

    def rng(self) -> Random:
        """Returns the random numbers that decide which parts survive."""
        return Random(f"{self.seed} {self.number} parts")


def choose(run: RecordedRun, log: Log, seed: int, numbers: Sequence[int], losses: Sequence[str]) -> list[NumberedCut]:
    """Returns the cuts with these numbers, in the order of time."""
    entries = log.entries
    later = range(log.count(run.first), len(entries))
    changes = [(position, text) for position, text in run.name_changes if position >= run.first]
    renames = [position for position, text in changes if text.startswith("rename")]
    aims = [
        ("right after an acknowledgement", 10, run.acknowledgements()),
        ("just before a flush", 4, [entries[place].end - 1 for place in later if entries[place].is_flush]),
        ("just after a flush", 1, [entries[place].end for place in later if entries[place].is_flush]),
        ("soon after a rename", 3, _soon_after(renames, log)),
        ("soon after a file was created or removed", 1, _soon_after([at for at, text in changes if text[:6] != "rename"], log)),
        ("after a write", 2, [entries[place].end for place in later if not entries[place].is_flush]),
    ]
    aims = [aim for aim in aims if aim[2]]
    kernel_aims = _kernel_aims(run, log)
    cuts = []
    for number in numbers:
        rng = Random(f"{seed} {number}")
        ((aim, _, positions),) = rng.choices(aims, [weight for _, weight, _ in aims])
        weights: Mapping[str, float] = _WEIGHTS
        overtakes = False
        # These draws have a stream of their own, so that a recording of format 1 keeps its cuts.
        draw = Random(f"{seed} {number} kernel").random()
        if number == _FIRST_IDLE_CUT and run.kernel.idle:
            aim, positions = _IDLE, run.kernel.idle[:1]
        elif kernel_aim := next((one for one in kernel_aims if one.low <= draw < one.high), None):
            aim, positions, weights = kernel_aim.text, kernel_aim.positions, kernel_aim.weights
            overtakes = kernel_aim.overtakes and "writes" in losses
        allowed = [loss for loss in weights if loss in losses]
        (loss,) = rng.choices(allowed, [weights[loss] for loss in allowed])
        position = min(max(rng.choice(positions), run.first), run.end)
        cut = Cut(position, "writes", keeps_only_last=True) if overtakes else Cut(position, loss)
        cuts.append(NumberedCut(number, seed, cut, aim))
    return sorted(cuts, key=lambda one: (one.cut.position, one.number))


@dataclass(slots=True, frozen=True)
class _KernelAim:
    """Takes the cuts whose draw is from `low` to `high`."""

    text: str
    low: float
    high: float
    positions: list[int]
    weights: Mapping[str, float]
    overtakes: bool = False
    """The page that was written back reaches the disk, and no other unflushed write does. Random losses rarely hit that."""


def _kernel_aims(run: RecordedRun, log: Log) -> list[_KernelAim]:
    write_backs = [position for position in run.kernel.write_backs if position >= run.first]
    commits = [position for position in run.kernel.commits if position >= run.first]
    # Just before the next flush, the page that was written back competes with what the program is about to sync.
    flushes = [entry.end for entry in log.entries if entry.is_flush]
    next_flushes = {bisect_right(flushes, position) for position in write_backs}
    before_flushes = [flushes[place] - 1 for place in sorted(next_flushes) if place < len(flushes)]
    between = "between a write-back and the next flush"
    aims = [
        _KernelAim(_IDLE, 0, 0.08, run.kernel.idle, _WRITE_BACK_WEIGHTS),
        _KernelAim(between, 0.08, 0.33, write_backs, _WRITE_BACK_WEIGHTS, overtakes=True),
        _KernelAim(between, 0.33, 0.43, write_backs, _WRITE_BACK_WEIGHTS),
        _KernelAim(between, 0.43, 0.63, before_flushes, _WRITE_BACK_WEIGHTS),
        _KernelAim("after a commit of the file system's journal", 0.63, 0.78, commits, _WEIGHTS),
    ]
    return [aim for aim in aims if aim.positions]


def _soon_after(positions: Sequence[int], log: Log) -> list[int]:
    """A new name reaches the disk with the next commit of the journal, which takes a few writes and two flushes."""
    ends = {entry.end for position in positions for entry in log.entries[log.count(position) : log.count(position) + 8]}
    return sorted({*positions, *ends})
