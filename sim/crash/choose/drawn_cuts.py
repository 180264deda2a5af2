"""The cuts of a recording of format 1 or 2. They are drawn at random, and each number must keep the cut that it has had."""

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from sim.crash.recording.recorded_run import NumberedCut, RecordedRun
from sim.foreign.recorded_disk.recording import Cut, Log

_WEIGHTS: Final = {"everything": 4, "sectors": 2, "blocks": 2, "writes": 1, "nothing": 1}
"""How often each loss is drawn. To lose everything is the surest way to find a missing sync."""
_WRITE_BACK_WEIGHTS: Final = {"everything": 0.01, "sectors": 1, "blocks": 2, "writes": 4, "nothing": 2}
"""The same after a write-back, which can do harm only if some of it survives."""
_RENAME: Final = "rename"
"""In these formats, the text of a rename in `RecordedRun.name_changes` begins with this."""
_IDLE: Final = "some seconds after the run had ended"
_FIRST_IDLE_CUT: Final = 3
"""This cut comes after the first commit that follows the run, so that even a test with few cuts has one there."""


def draw_cuts(run: RecordedRun, log: Log, seed: int, numbers: Sequence[int], losses: Sequence[str]) -> list[NumberedCut]:
    """Returns the cuts with these numbers, in the order of time."""
    entries = log.entries
    later = range(log.count(run.first), len(entries))
    changes = [(position, text) for position, text in run.name_changes if position >= run.first]
    renames = [position for position, text in changes if text.startswith(_RENAME)]
    other_changes = [position for position, text in changes if not text.startswith(_RENAME)]
    aims = [
        ("right after an acknowledgement", 10, run.acknowledgements()),
        ("just before a flush", 4, [entries[place].end - 1 for place in later if entries[place].is_flush]),
        ("just after a flush", 1, [entries[place].end for place in later if entries[place].is_flush]),
        ("soon after a rename", 3, _soon_after(renames, log)),
        ("soon after a file was created or removed", 1, _soon_after(other_changes, log)),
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
