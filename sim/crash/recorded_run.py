"""A recorded run, the folder that keeps it, and where to cut it."""

from __future__ import annotations

import json
import mmap
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from random import Random
from typing import Final

from sim.local.recorded_disk.files import Extent
from sim.local.recorded_disk.recording import Cut, Log

RUN, BEFORE, LOG, CONFIG = "run.json", "before.img", "disk.log", "config"
"""The files of a recording: the `RecordedRun`, the disk at its beginning, the disk's log, and the node's configuration."""
FORMAT: Final = 1

_WEIGHTS: Final = {"everything": 4, "sectors": 2, "blocks": 2, "writes": 1, "nothing": 1}
"""How often each loss is drawn. To lose everything is the surest way to find a missing sync."""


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

    def acknowledgements(self) -> list[int]:
        return [write.acknowledged for write in self.writes if write.acknowledged is not None]

    def save(self, folder: Path) -> None:
        (folder / RUN).write_text(json.dumps({"format": FORMAT, **asdict(self)}))


def load(folder: Path) -> tuple[RecordedRun, Log]:
    """Read a recording. Raises OSError or ValueError."""
    try:
        fields = json.loads((folder / RUN).read_bytes())
        if fields.pop("format") != FORMAT:
            raise ValueError("a later release has made it")
        run = RecordedRun(**fields)
        run.writes = [Write(**write) for write in fields["writes"]]
        run.extents = [Extent(*extent) for extent in fields["extents"]]
        run.name_changes = [(position, text) for position, text in fields["name_changes"]]
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"{RUN} is damaged ({error})") from None
    if (folder / LOG).stat().st_size != run.end or not (folder / BEFORE).stat().st_size or not run.acknowledgements():
        raise ValueError("it is incomplete")
    with open(folder / LOG, "rb") as file:
        return run, Log(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) if run.end else b"")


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
    allowed = [loss for loss in _WEIGHTS if loss in losses]
    cuts = []
    for number in numbers:
        rng = Random(f"{seed} {number}")
        ((aim, _, positions),) = rng.choices(aims, [weight for _, weight, _ in aims])
        (loss,) = rng.choices(allowed, [_WEIGHTS[loss] for loss in allowed])
        cuts.append(NumberedCut(number, seed, Cut(min(max(rng.choice(positions), run.first), run.end), loss), aim))
    return sorted(cuts, key=lambda one: (one.cut.position, one.number))


def _soon_after(positions: Sequence[int], log: Log) -> list[int]:
    """A new name reaches the disk with the next commit of ext4's journal, which takes a few writes and two flushes."""
    ends = {entry.end for position in positions for entry in log.entries[log.count(position) : log.count(position) + 8]}
    return sorted({*positions, *ends})
