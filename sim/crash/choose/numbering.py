"""Which cuts of a recorded run a test makes, and their numbers."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import Final

from sim.crash.choose.drawn_cuts import draw_cuts
from sim.crash.choose.priority import Favoured, in_order
from sim.crash.choose.states import crash_states
from sim.crash.recording.recorded_run import NumberedCut, RecordedRun
from sim.crash.recording.trace import Trace
from sim.crash.subjects.subject import CrashTestError
from sim.foreign.recorded_disk.recording import LOSSES, Log

MAX_DRAWN: Final = 100_000
"""In a recording of format 1 or 2, the numbers up to this one are of drawn cuts. Its crash states have the numbers above."""
_FIRST_LISTED_FORMAT: Final = 3


@dataclass(slots=True, frozen=True)
class Choice:
    cuts: list[NumberedCut]
    """In the order in which they are to be tried."""
    states: int | None
    """How many the run has. None: the cuts were drawn at random."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Chooser:
    """`first_cut` and `cut_step`: the numbers that the run's cuts get if the recording does not state them."""

    folder: Path
    run: RecordedRun
    log: Log
    trace: Trace | None
    seed: int
    losses: Sequence[str]
    first_cut: int
    cut_step: int
    favoured: Favoured = field(default_factory=Favoured)

    def first(self, count: int | None) -> Choice:
        """Choose the first cuts, or without a count all of them."""
        if count is not None and self.run.format < _FIRST_LISTED_FORMAT:
            return self._drawn(range(self.first_cut, self.first_cut + count * self.cut_step, self.cut_step))
        return self._listed(count)

    def only(self, number: int) -> Choice:
        """Raises CrashTestError if the run has no such cut."""
        if number <= MAX_DRAWN and self.run.format < _FIRST_LISTED_FORMAT:
            return self._drawn([number])
        first, step = self._numbering()
        listed = self._listed((number - first) // step + 1 if number >= first else 0)
        cuts = [cut for cut in listed.cuts if cut.number == number]
        if not cuts:
            raise CrashTestError(f"{self.folder} has no cut {number}; give the --seed and --losses of the test that has named it")
        return Choice(cuts, listed.states)

    def _drawn(self, numbers: Sequence[int]) -> Choice:
        return Choice(draw_cuts(self.run, self.log, self.seed, numbers, self.losses), None)

    def _numbering(self) -> tuple[int, int]:
        if self.run.format < _FIRST_LISTED_FORMAT:
            return MAX_DRAWN + self.first_cut, self.cut_step
        return self.run.first_cut, self.run.cut_step

    def _listed(self, count: int | None) -> Choice:
        states = crash_states(self.run, self.log, self.seed, [loss for loss in LOSSES if loss in self.losses])
        first, step = self._numbering()
        ranked = enumerate(islice(in_order(states, self.run, self.log, self.trace, self.seed, self.favoured), count))
        cuts = [(rank, NumberedCut(first + rank * step, self.seed, one.state.cut, one.aim, one.features)) for rank, one in ranked]
        # A disk is built fastest from an earlier one. So the cuts come in ever larger batches, each in the order of time.
        cuts.sort(key=lambda pair: (pair[0].bit_length(), pair[1].cut.position))
        return Choice([cut for _, cut in cuts], len(states))
