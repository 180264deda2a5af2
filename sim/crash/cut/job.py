"""The job of trying cuts of a recording."""

import contextlib
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from sim.crash.cut import second_cut
from sim.crash.cut.differences import QUICK_LOOK, Comparison, Difference, one_of_each_kind
from sim.crash.cut.replay import Replay, Unmountable
from sim.crash.cut.second_cut import RecoveryRecorder
from sim.crash.recording.hazards import HazardPlace
from sim.crash.recording.recorded_run import NumberedCut
from sim.crash.recording.view import Moment
from sim.crash.subjects.subject import DATA, Finding, Kind, Subject
from sim.foreign.recorded_disk.recording import Cut


@dataclass(slots=True, frozen=True)
class Outcome:
    """What a cut has led to."""

    cut: NumberedCut
    finding: Finding | None
    unmountable: str = ""
    """Why the file system refused the disk. The subject is not judged then."""
    disk: bytes = b""
    """The `Log.fingerprint` of what the cut has left."""
    differences: tuple[Difference, ...] | None = None
    """Between the folder and what the program saw, one of each kind. None: they are not known."""
    reached: frozenset[HazardPlace] = frozenset()
    """The places at which the cut has kept a step, and lost the change before it."""
    seconds: float = 0.0
    """How long the subject took to judge it."""
    second_cuts: int = 0
    """How many cuts of the recovery from it were judged."""
    second_cut: Cut | None = None
    """The one among them that has led to the finding."""
    doubt: str = ""
    """Why a cut of the recovery was not made, or not judged."""
    moment: Moment | None = None

    @property
    def judged(self) -> bool:
        return not self.unmountable and not (self.finding and self.finding.undecided)

    @property
    def failed(self) -> bool:
        return self.judged and self.finding is not None


@dataclass(slots=True, frozen=True)
class TryCuts:
    """Yields an `Outcome` for each cut."""

    subject: Subject
    folder: Path
    cuts: Sequence[NumberedCut]

    def __call__(self) -> Iterator[object]:
        with Replay(self.folder) as replay, RecoveryRecorder(replay.run) as recorder:
            for cut in self.cuts:
                outcome = self._try(replay, cut)
                passed = outcome.judged and outcome.finding is None
                if passed and cut.number % second_cut.EVERY == 0 and self.subject.survives_restarts(replay.run):
                    outcome = self._cut_recovery(outcome, replay, recorder)
                yield outcome

    def _try(self, replay: Replay, cut: NumberedCut) -> Outcome:
        replay.build(cut)
        view, comparison = replay.view(cut), None
        try:
            with replay.mounted():
                with contextlib.suppress(OSError):  # a file that cannot be read is for the program to find
                    comparison = Comparison(view, DATA, QUICK_LOOK) if view else None
                began = time.monotonic()
                finding = replay.take(self.subject.judge, cut)
                seconds = time.monotonic() - began
        except Unmountable as error:
            return Outcome(cut, None, str(error))
        outcome = Outcome(cut, finding, disk=replay.log.fingerprint(cut.cut, cut.rng()), seconds=seconds)
        if comparison is None:
            return outcome
        differences = one_of_each_kind(comparison.differences)
        return replace(outcome, differences=differences, reached=comparison.reached(), moment=comparison.view.moment())

    def _cut_recovery(self, outcome: Outcome, replay: Replay, recorder: RecoveryRecorder) -> Outcome:
        """Returns the outcome of a cut that has passed, with that of some cuts of the recovery from it."""
        first = outcome.cut
        replay.build(first)
        recovery = second_cut.saved_recovery(self.folder, replay.run, first) or recorder.record(
            first, replay.image, lambda: replay.take(self.subject.recover, first)
        )
        if isinstance(recovery, Finding):
            if recovery.hung:  # the recorded disk is far slower, which is no fault of the program
                return replace(outcome, doubt=f"a recovery was too slow to be recorded and cut: {recovery.text}")
            return replace(outcome, finding=recovery.during("when the same disk was tried once more"))
        tried = 0
        for cut in recovery.cuts():
            replay.build(first)
            recovery.apply(cut, replay.image)
            try:
                with replay.mounted():
                    finding = replay.take(self.subject.recover, first)
            except Unmountable:
                continue
            if finding is None:
                tried += 1
                continue
            finding = finding.during(recovery.describe(cut))
            if finding.kind is Kind.CHECK_FAILED:
                # A check need not expect to be interrupted, and may trip over its own temporary files.
                outcome = replace(outcome, doubt=f"not counted: {finding.text}; only the exit codes 10 to 12 are failures there")
                continue
            if not finding.undecided:
                tried += 1
                with contextlib.suppress(OSError):  # the failure counts, even if an earlier test's folder is read-only
                    recovery.save(self.folder)
            return replace(outcome, finding=finding, second_cuts=tried, second_cut=cut)
        return replace(outcome, second_cuts=tried)
