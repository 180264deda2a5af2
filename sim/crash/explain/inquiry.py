"""The job of finding the causes of failed cuts, by experiment.

A failed cut has many differences, and most of them are harmless. So its disk is built again, one kind of difference is repaired,
and the check runs once more. A cause is a smallest repair after which the check passes."""

import math
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from node.wording import counted
from sim.crash.cut.differences import Comparison, Damage, Difference, Key, one_of_each_kind
from sim.crash.cut.job import Outcome
from sim.crash.cut.replay import Replay, Unmountable
from sim.crash.explain import archive
from sim.crash.explain.diagnosis import IN_RECOVERY, Diagnosis, diagnose, share_a_mistake, without_any_loss
from sim.crash.explain.repair import repair
from sim.crash.recording.hazards import ADDING, HazardPlace, Occurrence, occurrences
from sim.crash.recording.view import Moment, View
from sim.crash.subjects.shell import ShellSubject
from sim.crash.subjects.subject import DATA, Finding, Kind, Subject

MAX_INQUIRIES: Final = 8
"""Of the failed cuts of one run, at most so many are examined. Those that a kill explains do not count, or they could
crowd out the others."""
_SECONDS: Final = 60.0
"""After this time, no further experiment begins."""
_SINGLE_REPAIRS: Final = 3
_LATER_LINES: Final = 3
"""A check that may be too strict is given the lines of up to so many later moments, since a program may write ahead."""


def patience_s(outcomes: Iterable[Outcome]) -> float:
    """Returns how long an experiment waits for the program. A repair that does not help often leaves it hanging."""
    ended = [outcome.seconds for outcome in outcomes if outcome.judged and not (outcome.finding and outcome.finding.hung)]
    return 2 + 2 * max(ended, default=math.inf)


class Suspicion:
    """How many of the failed cuts have each kind of difference, and how many of those that passed."""

    def __init__(self, outcomes: Iterable[Outcome]) -> None:
        self.failed = self.passed = 0
        self.in_failed: Counter[Key] = Counter()
        self.in_passed: Counter[Key] = Counter()
        self._reached: Counter[tuple[HazardPlace, bool]] = Counter()
        for outcome in outcomes:
            self._reached.update((place, outcome.failed and outcome.second_cut is None) for place in outcome.reached)
            if outcome.failed and outcome.differences is not None and outcome.second_cut is None:
                self.failed += 1
                self.in_failed.update(_keys(outcome))
            elif outcome.judged and outcome.differences is not None:
                self.passed += 1
                self.in_passed.update(_keys(outcome))

    def ranked(self, differences: Iterable[Difference]) -> list[Difference]:
        """Returns first what is rare in passed cuts and common in failed ones."""

        def rank(difference: Difference) -> tuple[float, bool, int]:
            failed, passed = self.in_failed[difference.key], self.in_passed[difference.key]
            return (failed + 1) / (failed + passed + 2), difference.key.is_acknowledged, difference.call

        return sorted(differences, key=rank, reverse=True)

    def danger(self, place: HazardPlace) -> tuple[float, int]:
        """Returns the share of failures among the cuts that have reached a place, and their number. The cut at hand counts once
        more, because the quick look after a cut may have overlooked the place."""
        failed = self._reached[place, True] + 1
        return failed / (failed + self._reached[place, False]), failed

    def in_words(self, key: Key) -> str:
        failed = f"in {self.in_failed[key]:,} of {counted(self.failed, 'failed cut')}"
        return f"{failed}, and in {self.in_passed[key]:,} of {self.passed:,} that passed" if self.passed else failed


@dataclass(slots=True, frozen=True, kw_only=True)
class Inquiry:
    """What the experiments on one failed cut have shown."""

    cut: int
    kind: Kind
    keys: frozenset[Key]
    """The kinds of differences that are at fault, or if that is not clear, all that the cut has."""
    diagnoses: tuple[Diagnosis, ...] = ()
    """Together they are the cause. Without any, the cause is not clear."""
    occurrences: dict[int, Occurrence] = field(default_factory=dict)
    """Of the calls at fault, by their time."""
    evidence: str = ""
    """What the experiments were, and how they ended."""
    archive: Path | None = None
    archive_doubt: str = ""
    """Why there is no archive, or why it may not show the failure."""
    kill_at: Moment | None = None
    """The moment of the cut, if a kill there would fail, too."""
    check_may_be_too_strict: bool = False

    @property
    def needs_another_remedy(self) -> bool:
        """Whether the cause, or a part of it, points to no sync."""
        return self.check_may_be_too_strict or any(one.place is None for one in self.diagnoses)

    def has_same_cause(self, other: Inquiry) -> bool:
        if self.check_may_be_too_strict != other.check_may_be_too_strict:
            return False
        if not self.diagnoses and not other.diagnoses:
            return self.kind is other.kind
        return share_a_mistake(self.diagnoses, other.diagnoses)

    def applies_to(self, outcome: Outcome) -> bool:
        """Whether a failed cut is so much like the examined one that it needs no experiments of its own."""
        if outcome.cut.number == self.cut:
            return True
        if outcome.finding is None or outcome.finding.kind is not self.kind:
            return False
        if outcome.second_cut is not None or IN_RECOVERY in self.diagnoses:
            return outcome.second_cut is not None and IN_RECOVERY in self.diagnoses
        if self.diagnoses and outcome.differences is None:
            return False
        if self.kill_at is not None:
            # The moment was at fault, and not the damage. At another moment, the same damage may show a missing sync.
            has_lost_more = any(key.is_acknowledged for key in _keys(outcome) - self.keys)
            return outcome.moment == self.kill_at and not has_lost_more
        return self.keys <= _keys(outcome) if self.diagnoses and self.keys else self.keys == _keys(outcome)


def inquiry_for(outcome: Outcome, inquiries: Sequence[Inquiry]) -> Inquiry | None:
    """A cut's own experiments count most, and then a clear cause."""
    fitting = [inquiry for inquiry in inquiries if inquiry.applies_to(outcome)]
    return max(fitting, key=lambda inquiry: (inquiry.cut == outcome.cut.number, bool(inquiry.diagnoses)), default=None)


def _keys(outcome: Outcome) -> frozenset[Key]:
    return frozenset(difference.key for difference in outcome.differences or ())


@dataclass(slots=True, frozen=True, kw_only=True)
class FindCauses:
    """Yields an `Inquiry` for each of the failed cuts to which no earlier one applies."""

    subject: Subject
    folder: Path
    """Of the recording."""
    out: Path | None
    """Where the archives go, if any are wanted."""
    failures: Sequence[Outcome]
    suspicion: Suspicion
    patience_s: float
    earlier: Sequence[Inquiry]
    about: Sequence[str]
    """Lines about the program, for the archives."""

    def __call__(self) -> Iterator[object]:
        inquiries, deadline = list(self.earlier), time.monotonic() + _SECONDS
        with Replay(self.folder) as replay:
            for outcome in self.failures:
                examined = sum(inquiry.kill_at is None for inquiry in inquiries[len(self.earlier) :])
                if examined >= MAX_INQUIRIES or time.monotonic() > deadline:
                    break
                if any(inquiry.applies_to(outcome) for inquiry in inquiries):
                    continue
                inquiry = _Experiments(self, replay, outcome, deadline).inquiry()
                if self.out and not any(inquiry.has_same_cause(other) for other in inquiries):
                    inquiry = self._with_archive(inquiry, replay, outcome, self.out / f"cut-{inquiry.cut}.tar.gz")
                inquiries.append(inquiry)
                yield inquiry

    def _with_archive(self, inquiry: Inquiry, replay: Replay, outcome: Outcome, target: Path) -> Inquiry:
        view = replay.view(outcome.cut)
        differences = self.suspicion.ranked(outcome.differences or ()) if outcome.second_cut is None else []
        doubt = archive.write(
            target,
            self.subject,
            replay,
            outcome,
            cause=[one.text for one in inquiry.diagnoses],
            guilty_calls=[view.history.number_of(call) for one in inquiry.diagnoses for call in one.calls] if view else [],
            differences=differences,
            about=self.about,
            seconds=min(self.patience_s, 2 * self.subject.timeout) + 3,
        )
        return replace(inquiry, archive=target if target.exists() else None, archive_doubt=doubt)


def _with_occurrences(inquiry: Inquiry, view: View) -> Inquiry:
    guilty = {call.time_us for one in inquiry.diagnoses for call in one.calls}
    found = {call.time_us: one for call, one in occurrences(view.history.trace) if call.time_us in guilty}
    return replace(inquiry, occurrences=found)


def _has_only_added(view: View) -> bool:
    """Whether the program has created or appended something since its latest acknowledgement, and has changed nothing else."""
    history = view.history
    acts = {
        occurrence.step.act
        for call, occurrence in occurrences(history.trace)
        if call.position <= view.position and history.acknowledgement_after(history.number_of(call), view.position) is None
    }
    return bool(acts) and acts <= ADDING


class _OutOfTime(Exception):
    pass


class _Experiments:
    """On one failed cut."""

    def __init__(self, job: FindCauses, replay: Replay, outcome: Outcome, deadline: float) -> None:
        assert outcome.finding is not None
        self._job = job
        self._replay = replay
        self._outcome = outcome
        self._finding: Finding = outcome.finding
        self._deadline = deadline
        self._subject = job.subject.with_timeout(job.patience_s)
        self._last: Finding | None = None
        """What the latest experiment has found."""

    def inquiry(self) -> Inquiry:
        unclear = Inquiry(cut=self._outcome.cut.number, kind=self._finding.kind, keys=_keys(self._outcome))
        if self._outcome.second_cut is not None:
            return replace(unclear, diagnoses=(IN_RECOVERY,))
        view = self._replay.view(self._outcome.cut)
        if view is None:
            return replace(unclear, evidence="The recording does not have the program's calls up to this cut.")
        try:
            return _with_occurrences(self._examine(view, unclear), view)
        except _OutOfTime:
            return replace(unclear, evidence=f"The experiments were not over after {_SECONDS:g} s.")
        except (Unmountable, OSError) as error:
            return replace(unclear, evidence=f"The experiments could not be made: {error}")

    def _examine(self, view: View, unclear: Inquiry) -> Inquiry:
        self._replay.build(self._outcome.cut)
        with self._replay.mounted():
            comparison = Comparison(view, DATA, limit=None)
        # A check that fails only now and then would pass after any repair.
        if self._passes(view, []):
            return replace(unclear, evidence=f"The disk of cut {unclear.cut} passed when it was tried again.")
        known = [one for one in comparison.differences if one.key.damage is not Damage.UNSEEN]
        suspects = self._job.suspicion.ranked(one_of_each_kind(known))
        guilty = self._smallest_repair(view, known, [one.key for one in suspects])
        if guilty is None:
            if self._last and self._last.hung:
                return replace(
                    unclear, evidence=f"After all repairs, the program did not answer in {self._subject.timeout:.0f} s."
                )
            too_strict = self._fails_on_unacknowledged_data(view, [one.name for one in known])
            unclear = replace(unclear, check_may_be_too_strict=too_strict)
            if known == comparison.differences and view.knows_everything() and self._is_whole_after_repair(view, known):
                evidence = f"Cut {unclear.cut} also fails when its folder is made what the program saw."
                diagnosis = without_any_loss(view, unclear.kind)
                return replace(unclear, diagnoses=(diagnosis,), evidence=evidence, kill_at=view.moment())
            return replace(unclear, evidence="No repair helped. Some changes cannot be repaired, such as those through mmap.")
        diagnoses: dict[object, Diagnosis] = {}
        for key in guilty:
            example = self._needed_file(view, [one for one in known if one.key in guilty], key)
            for diagnosis in diagnose(example, comparison, self._finding.kind, self._job.suspicion.danger):
                diagnoses.setdefault(diagnosis.place or diagnosis.subject, diagnosis)
        if not any(key.is_acknowledged for key in guilty) and not any(one.place for one in diagnoses.values()):
            unclear = replace(unclear, check_may_be_too_strict=self._fails_on_unacknowledged_data(view, []))
        return replace(
            unclear,
            diagnoses=tuple(diagnoses.values()),
            keys=frozenset(guilty),
            evidence=f"Cut {unclear.cut} passed when the test repaired only this damage.",
        )

    def _fails_on_unacknowledged_data(self, view: View, repaired: Sequence[str]) -> bool:
        """Whether the user's check objects only to what the program wrote after its latest line."""
        run = self._replay.run
        if run.subject != ShellSubject.name or not run.writes:
            return False
        later = sorted({position for position in run.acknowledgements() if position > view.position})
        # Further lines can only ask more of a tolerant check.
        if any(self._passes(view, repaired, lines_until=position) for position in later[:_LATER_LINES]):
            return True
        # No line excuses half a record or a temporary file. But if the program itself refuses to start, the fault is its own.
        if self._finding.kind is Kind.NO_START or not view.knows_everything() or not _has_only_added(view):
            return False
        # If it helps to take the latest lines back, they were printed before their data was written.
        earlier = [position for position in run.acknowledgements() if position <= view.position]
        return not earlier or not self._passes(view, repaired, lines_until=max(earlier) - 1)

    def _smallest_repair(self, view: View, differences: Sequence[Difference], keys: Sequence[Key]) -> list[Key] | None:
        """`keys`: the most suspicious is first. Returns None if not even all repairs together help."""

        def helps(repaired: Collection[Key]) -> bool:
            return self._passes(view, [one.name for one in differences if one.key in repaired])

        for key in keys[:_SINGLE_REPAIRS]:
            if helps([key]):
                return [key]
        if len(keys) < 2 or not helps(keys):
            return None
        needed = list(keys)
        for key in reversed(keys):
            if len(needed) > 1 and helps(fewer := [other for other in needed if other != key]):
                needed = fewer
        return needed

    def _needed_file(self, view: View, repaired: Sequence[Difference], key: Key) -> Difference:
        """Several files may have a difference of one kind, and the latest is often harmless. This returns one that is not."""
        alike = sorted((one for one in repaired if one.key == key), key=lambda one: one.call)
        others = [one.name for one in repaired if one.key != key]

        def helps_up_to(last: int) -> bool:
            return self._passes(view, [*others, *(one.name for one in alike[: last + 1])])

        return alike[bisect_left(range(len(alike) - 1), True, key=helps_up_to)]

    def _is_whole_after_repair(self, view: View, differences: Sequence[Difference]) -> bool:
        """Whether the repairs really give the folder that the program saw. They do not if a file was lost that has no trace."""
        self._replay.build(self._outcome.cut)
        with self._replay.mounted():
            repair(view, DATA, [one.name for one in differences])
            return {str(path.relative_to(DATA)) for path in DATA.rglob("*")} == set(view.names)

    def _passes(self, view: View, repaired_names: Sequence[str], lines_until: int | None = None) -> bool:
        """`lines_until`: the check gets the acknowledgements up to this position, instead of those before the cut."""
        position = view.position if lines_until is None else lines_until
        if time.monotonic() > self._deadline:
            raise _OutOfTime
        self._replay.build(self._outcome.cut)
        with self._replay.mounted():
            repair(view, DATA, repaired_names)
            self._last = self._replay.take(lambda run, _: self._subject.judge(run, position), self._outcome.cut)
        return self._last is None
