"""From the outcomes of the cuts to the verdict of a crash test."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from node.wording import counted
from sim.crash.cut import second_cut
from sim.crash.cut.job import Outcome
from sim.crash.explain.advice import Advice
from sim.crash.explain.inquiry import Inquiry, inquiry_for
from sim.crash.recording.hazards import ADDING, Hazard, HazardPlace, Part
from sim.crash.recording.recorded_run import RecordedRun
from sim.crash.report import validity
from sim.crash.report.result import RESULT, CrashCause, CrashFailure, CrashResult
from sim.crash.subjects.subject import Finding, Kind
from sim.crash.wording import NOT_CHECKED, call_in_words, step_in_words
from sim.foreign.recorded_disk.file_systems import FileSystem

MAX_HANGS: Final = 2
"""The test ends when so many cuts have taken the whole timeout."""
_LISTED_PLACES: Final = 5
_KINDS: Final = {
    Kind.LOST: "an acknowledged write was lost",
    Kind.NO_START: "the program did not start again",
    Kind.WRONG: "the data was wrong",
    Kind.CHECK_FAILED: "the check failed",
}


@dataclass(slots=True)
class TriedRun:
    """A recorded run, and what its cuts have led to so far."""

    recorded: RecordedRun
    folder: Path
    write_back: bool
    """Whether that was provoked while the subject ran."""
    outcomes: list[Outcome] = field(default_factory=list)
    states: int | None = None
    """How many crash states it has, unless its cuts are drawn at random."""
    hazards: dict[HazardPlace, Hazard] = field(default_factory=dict)
    """One for each place."""


@dataclass(slots=True, kw_only=True)
class Evidence:
    """All that a verdict is made of. It grows while the test runs."""

    planned_cuts: int
    file_system: FileSystem
    seed: int
    folder: Path
    system: dict[str, Any]
    runs: list[TriedRun] = field(default_factory=list)
    inquiries: list[Inquiry] = field(default_factory=list)
    advice: Advice = field(default_factory=lambda: Advice("the test ended before it could try any"))
    obstacle: str = ""
    """Why the test could not go on."""
    interrupted: bool = False

    def outcomes(self) -> list[Outcome]:
        return [*run.outcomes for run in self.runs]

    def judged(self) -> list[Outcome]:
        return [outcome for outcome in self.outcomes() if outcome.judged]

    def undecided(self) -> list[Finding]:
        return [outcome.finding for outcome in self.outcomes() if outcome.finding and outcome.finding.undecided]

    def findings(self) -> int:
        return sum(outcome.finding is not None for outcome in self.judged())

    def needs_another_remedy(self, outcome: Outcome) -> bool:
        """Whether a cut has failed for a known cause that no sync removes."""
        inquiry = inquiry_for(outcome, self.inquiries)
        return outcome.failed and inquiry is not None and inquiry.needs_another_remedy

    def speaks_against_syncs(self) -> bool:
        """Whether a cut of a trial has gone wrong in a way that the right syncs might have prevented."""
        return any(outcome.finding and not self.needs_another_remedy(outcome) for outcome in self.outcomes())

    def states(self) -> int | None:
        counts = [run.states for run in self.runs if run.states is not None]
        return sum(counts) if counts else None

    def hangs(self) -> int:
        return sum(outcome.finding is not None and outcome.finding.hung for outcome in self.outcomes())


def verdict(evidence: Evidence, failures: Sequence[CrashFailure], causes: Sequence[CrashCause] = ()) -> CrashResult:
    """`failures`: those among the evidence's outcomes."""
    judged, void = len(evidence.judged()), _void_reasons(evidence)
    acknowledged = sum(len(run.recorded.acknowledgements()) for run in evidence.runs)
    disks = sum(len({outcome.disk for outcome in run.outcomes if outcome.judged}) for run in evidence.runs)
    if failures:
        summary = _failure_summary(evidence, failures)
    elif void:
        summary = f"VOID: {void[0]}, so the test proves nothing"
    else:
        summary = f"PASSED: nothing was wrong; {_coverage(evidence)}"
    passed = not failures and not void
    notes = list(dict.fromkeys(_notes(evidence, failures)))  # the two runs may have the same
    unreached = _unreached(evidence) if passed else []
    if unreached:
        notes.append(_unreached_note(unreached))
    omissions = [run.recorded.omissions for run in evidence.runs]
    outside_files = tuple(dict.fromkeys(path for one in omissions for path in one.outside_files))
    ended_processes = tuple(dict.fromkeys(name for one in omissions for name in one.ended_processes))
    notes += validity.omission_notes(outside_files, ended_processes)
    missing_tool = "" if any(cause.source_lines for cause in causes) else evidence.advice.missing_tool
    if missing_tool:
        notes.append(f"to see the lines of source code at fault, install {missing_tool}")
    if passed:
        notes.append(evidence.file_system.hides())
    return CrashResult(
        passed=passed,
        summary=summary,
        cuts=judged,
        acknowledged_writes=acknowledged,
        failures=tuple(failures),
        void_reasons=void,
        notes=tuple(notes),
        seed=evidence.seed,
        folder=evidence.folder,
        system=evidence.system,
        file_system=evidence.file_system.name,
        mount_options=evidence.file_system.options,
        distinct_disks=disks,
        unmountable_cuts=sum(bool(outcome.unmountable) for outcome in evidence.outcomes()),
        cuts_with_write_back=sum(outcome.judged for run in evidence.runs if run.write_back for outcome in run.outcomes),
        interrupted=evidence.interrupted,
        cuts_of_recoveries=sum(outcome.second_cuts for outcome in evidence.outcomes()),
        acknowledged_bytes=sum(sum(validity.value_sizes(run.recorded)) for run in evidence.runs),
        states=evidence.states(),
        causes=tuple(causes),
        unreached=tuple(unreached),
        outside_files=outside_files,
        ended_processes=ended_processes,
        stopped_by=next((one.stopped_by for one in omissions if one.stopped_by), ""),
        stopped_in_first_save=any(one.stopped_in_first_save for one in omissions),
        missing_tool=missing_tool,
    )


def _unreached(evidence: Evidence) -> list[str]:
    """Unsynced data comes first. Appends and creations are left out as steps, because nearly all programs take them."""
    reached = {*outcome.reached for outcome in evidence.judged()}
    hazards = {**run.hazards for run in evidence.runs}
    left = [hazard for place, hazard in hazards.items() if place not in reached and place.step.act not in ADDING]
    left.sort(key=lambda hazard: hazard.place.part is Part.NAME)
    return [f"{call_in_words(hazard.change)} was not synced before {step_in_words(hazard)}" for hazard in left]


def _unreached_note(unreached: Sequence[str]) -> str:
    lines = [f"  {place}" for place in unreached[:_LISTED_PLACES]]
    if len(unreached) > _LISTED_PLACES:
        lines.append(f"  and {len(unreached) - _LISTED_PLACES:,} more, which {RESULT} lists")
    text = (
        f"{counted(len(unreached), 'place')} that no cut reached. Each is a fault only if the later step depends on the earlier:"
    )
    return "\n".join([NOT_CHECKED + text, *lines])


def _failure_summary(evidence: Evidence, failures: Sequence[CrashFailure]) -> str:
    kinds = Counter(failure.kind for failure in failures)
    parts = [f"{text} in {kinds[kind]:,}" for kind, text in _KINDS.items() if kinds[kind]]
    parts[0] += f" of {counted(len(evidence.judged()), 'power cut')}"
    summary = f"FAILED: {', and '.join(parts)}"
    if not evidence.system.get("durable", True) and kinds[Kind.LOST]:
        summary += "; with these settings, a loss is a documented trade-off"
    return summary


def _coverage(evidence: Evidence) -> str:
    judged, states = len(evidence.judged()), evidence.states()
    verb = "was" if judged == 1 else "were"
    if states is None:
        return f"{counted(judged, 'power cut')} {verb} drawn at random on {evidence.file_system}"
    return f"{judged:,} of {counted(states, 'crash state')} {verb} tried on {evidence.file_system}"


def _void_reasons(evidence: Evidence) -> tuple[str, ...]:
    reasons = []
    if evidence.interrupted:
        reasons.append(f"it was interrupted after {len(evidence.outcomes()):,} of {counted(evidence.planned_cuts, 'cut')}")
    if evidence.obstacle:
        reasons.append(evidence.obstacle)
    # Each run must count, because one cannot stand in for the other.
    for run in evidence.runs:
        refused = sum(bool(outcome.unmountable) for outcome in run.outcomes)
        if refused and 2 * refused >= len(run.outcomes):
            reasons.append(f"{evidence.file_system} refused {refused:,} of the {counted(len(run.outcomes), 'disk')} of a run")
    cuts = [(run.recorded, outcome.cut.cut.position) for run in evidence.runs for outcome in run.outcomes if outcome.judged]
    return (*reasons, *validity.void_reasons(cuts, evidence.undecided()))


def _notes(evidence: Evidence, failures: Sequence[CrashFailure]) -> Iterator[str]:
    for run in evidence.runs:
        yield from run.recorded.notes
    yield from validity.notes([run.recorded for run in evidence.runs if run.outcomes], evidence.undecided())
    doubts = [outcome.doubt for outcome in evidence.outcomes() if outcome.doubt]
    yield from doubts[:1]
    if second_cuts := sum(outcome.second_cuts for outcome in evidence.outcomes()):
        yield f"the power was also cut {counted(second_cuts, 'time')} while the program recovered"
    elif evidence.judged() and not failures and not doubts:
        yield (
            f"{NOT_CHECKED}a cut during a recovery. The test cuts every {second_cut.EVERY}th recovery, but none of those wrote "
            "anything"
        )
    if refused := [outcome.unmountable for outcome in evidence.outcomes() if outcome.unmountable]:
        yield f"not counted: {counted(len(refused), 'cut')} after which {evidence.file_system} refused the disk ({refused[0]})"
    if untried := evidence.planned_cuts - len(evidence.outcomes()):
        if evidence.interrupted:
            yield f"{untried:,} cuts were not tried, because the test was interrupted"
        elif evidence.hangs() >= MAX_HANGS:
            yield f"{untried:,} cuts were not tried, because {MAX_HANGS} had taken the whole --timeout"
        elif failures:
            yield f"{untried:,} cuts were not tried, because {evidence.obstacle}"
    elif not failures and not any(run.write_back for run in evidence.runs):
        yield f"{NOT_CHECKED}early write-back by the kernel, because no run provoked it"
    buffered = next((run.recorded for run in evidence.runs if run.recorded.bursts), None)
    if buffered and not failures:
        how = "all at once" if buffered.bursts == 1 else f"in only {buffered.bursts:,} bursts"
        yield (
            f"the {len(buffered.acknowledgements()):,} lines of --run arrived {how}. If it buffers its output, this test misses "
            "lost writes: flush after each line"
        )
    if failures and all(failure.loss == "sectors" for failure in failures) and len(evidence.judged()) > 1:
        yield "only torn 4 KiB blocks failed; for a disk that writes those atomically, leave `sectors` out of --losses"
    rest = "to try every crash state, give --cuts all" if len(evidence.outcomes()) != evidence.states() else ""
    if failures:
        yield "; ".join(filter(None, [_coverage(evidence), rest]))
    elif rest and evidence.judged():
        yield rest
