"""The verdict of a crash test, and its report."""

from __future__ import annotations

import json
import shlex
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

from sim.crash import second_cut, validity
from sim.crash.recorded_run import RecordedRun
from sim.crash.subject import Finding, Kind
from sim.crash.worker import Outcome
from sim.local.recorded_disk.file_systems import DEFAULT, FileSystem

RESULT: Final = "result.json"
INTERRUPTED: Final = 130
"""The exit code after Ctrl-C."""
MAX_HANGS: Final = 2
"""The test ends when so many cuts have taken the whole timeout."""

KINDS: Final = {
    Kind.LOST: "lost an acknowledged write",
    Kind.NO_START: "did not start again",
    Kind.WRONG: "had wrong data",
    Kind.CHECK_FAILED: "failed the check",
}
_TOOK: Final = {
    "nothing": "kept all unflushed writes",
    "everything": "took all unflushed writes",
    "writes": "took some unflushed writes",
    "blocks": "took some unflushed 4 KiB blocks",
    "sectors": "took some unflushed 512-byte sectors",
}


@dataclass(slots=True, frozen=True, kw_only=True)
class CrashFailure:
    """A cut after which something was wrong."""

    cut: int
    kind: str
    """`lost`, `no-start`, `wrong` or `check-failed`."""
    text: str
    details: tuple[str, ...]
    """Some of the keys concerned, or the last lines of the program's output."""
    aim: str
    loss: str
    command: str
    """The shell command that repeats exactly this cut."""
    write_back: bool = False
    """Whether the cut is of the run during which write-back was provoked."""
    unsynced: tuple[str, ...] = ()
    """The files that had data which was not durable at the cut, a line for each."""
    surroundings: tuple[str, ...] = ()
    """What happened before and after the cut. Only the first failure of each kind has this, and an image."""
    image: Path | None = None
    """The disk as the cut has left it."""

    def lines(self) -> Iterator[str]:
        yield f"cut {self.cut}, {self.aim}, {_TOOK[self.loss]}: {self.text}"
        yield from (f"  | {line}" for line in self.details)
        if self.unsynced:
            yield "  not synced at the cut:"
            yield from (f"    {line}" for line in self.unsynced)
        yield "  around the cut, in the run with write-back:" if self.write_back else "  around the cut:"
        yield from (f"    {line}" for line in self.surroundings)
        if self.image is not None:
            yield f"  see the disk:   mount -o loop {shlex.quote(str(self.image))} /mnt  # the files are in /mnt/data"
        yield f"  repeat the cut: {self.command}"


@dataclass(slots=True, frozen=True, repr=False)
class CrashResult:
    """A finished crash test."""

    passed: bool
    """No cut failed, and the test is not void."""
    summary: str
    """The verdict in a sentence."""
    cuts: int
    """How many were judged."""
    acknowledged_writes: int
    failures: tuple[CrashFailure, ...]
    void_reasons: tuple[str, ...]
    """Why the test proves nothing."""
    notes: tuple[str, ...]
    seed: int
    folder: Path
    """Has `result.json`, and after a failure the recording and the images."""
    system: dict[str, Any] = field(default_factory=dict)
    """Its name, version, settings and promise."""
    file_system: str = DEFAULT.name
    mount_options: str = ""
    distinct_disks: int = 0
    """How many different disks the judged cuts have left."""
    unmountable_cuts: int = 0
    """How many cuts were not judged, because the file system itself did not survive them."""
    cuts_with_write_back: int = 0
    """How many of the judged cuts were of the run during which write-back was provoked."""
    interrupted: bool = False
    acknowledged_bytes: int = 0
    """The size of the values that a system has acknowledged."""
    cuts_of_recoveries: int = 0
    """How many further cuts, made while the program recovered from one of `cuts`, were judged."""

    def __bool__(self) -> bool:
        """`passed`, so that `assert run_crash_test(...)` means what it says."""
        return self.passed

    def __repr__(self) -> str:
        return f"<CrashResult {self.summary}; see {self.folder}>"

    def __str__(self) -> str:
        """The report for people."""
        lines = [f"{name}: {self.system[name]}" for name in ("version", "settings", "promise") if self.system.get(name)]
        for failure in self.failures:
            if failure.surroundings:
                lines += ["", *failure.lines()]
        if self.failures:
            numbers = ", ".join(str(failure.cut) for failure in self.failures[:20])
            lines += ["", f"failed cuts: {numbers}{', ...' if len(self.failures) > 20 else ''}; see {self.folder / RESULT}"]
        return "\n".join([*lines, *(f"note: {note}" for note in self.notes), self.summary]).lstrip("\n")

    @property
    def exit_code(self) -> int:
        if self.interrupted:
            return INTERRUPTED
        if self.failures:
            return 1
        if self.void_reasons:
            return 2
        return 0

    def as_json(self) -> str:
        kinds = Counter(failure.kind for failure in self.failures)
        more = {"failed": {kind.value: kinds[kind] for kind in Kind}, "exit_code": self.exit_code}
        if self.interrupted:
            more["error"] = "interrupted"
        return json.dumps({**asdict(self), **more}, default=str)


class CrashTestInterrupted(KeyboardInterrupt):
    """Ctrl-C during a crash test. `result`: what was found until then."""

    def __init__(self, result: CrashResult) -> None:
        super().__init__(result.summary)
        self.result = result


@dataclass(slots=True)
class TriedRun:
    """A recorded run, and what its cuts have led to so far."""

    recorded: RecordedRun
    folder: Path
    write_back: bool
    """Whether that was provoked while the subject ran."""
    outcomes: list[Outcome] = field(default_factory=list)


@dataclass(slots=True, kw_only=True)
class Evidence:
    """All that a verdict is made of. It grows while the test runs."""

    planned_cuts: int
    file_system: FileSystem
    seed: int
    folder: Path
    system: dict[str, Any]
    runs: list[TriedRun] = field(default_factory=list)
    obstacle: str = ""
    """Why the test could not go on."""
    interrupted: bool = False

    def outcomes(self) -> list[Outcome]:
        return [outcome for run in self.runs for outcome in run.outcomes]

    def judged(self) -> list[Outcome]:
        return [outcome for outcome in self.outcomes() if outcome.judged]

    def undecided(self) -> list[Finding]:
        return [outcome.finding for outcome in self.outcomes() if outcome.finding and outcome.finding.undecided]

    def findings(self) -> int:
        return sum(outcome.finding is not None for outcome in self.judged())

    def hangs(self) -> int:
        return sum(outcome.finding is not None and outcome.finding.hung for outcome in self.outcomes())


def verdict(evidence: Evidence, failures: Sequence[CrashFailure]) -> CrashResult:
    """`failures`: those among the evidence's outcomes."""
    judged, void = len(evidence.judged()), _void_reasons(evidence)
    acknowledged = sum(len(run.recorded.acknowledgements()) for run in evidence.runs)
    disks = sum(len({outcome.disk for outcome in run.outcomes if outcome.judged}) for run in evidence.runs)
    runs = "a run" if len(evidence.runs) == 1 else f"{len(evidence.runs)} runs"
    tried = (
        f"{_count(judged, 'power cut')} of {runs} with {_count(acknowledged, 'acknowledged write')} "
        f"({evidence.file_system}, {_count(disks, 'distinct disk')})"
    )
    if failures:
        kinds = Counter(failure.kind for failure in failures)
        counts = ", ".join(f"{kinds[kind]:,} {text}" for kind, text in KINDS.items() if kinds[kind])
        summary = f"FAILED: {len(failures):,} of {tried}: {counts}"
        if not evidence.system.get("durable", True) and kinds[Kind.LOST]:
            summary += "; with these settings, a loss is a documented trade-off"
    elif void:
        summary = f"VOID: {void[0]}, so the test proves nothing"
    else:
        summary = f"PASSED: nothing was wrong after {tried}"
    passed = not failures and not void
    notes = list(dict.fromkeys(_notes(evidence, failures)))  # the two runs may have the same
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
    )


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'s' * (number != 1)}"


def _void_reasons(evidence: Evidence) -> tuple[str, ...]:
    reasons = []
    if evidence.interrupted:
        reasons.append(f"it was interrupted after {len(evidence.outcomes()):,} of {_count(evidence.planned_cuts, 'cut')}")
    if evidence.obstacle:
        reasons.append(evidence.obstacle)
    # Each run must count, because one cannot stand in for the other.
    for run in evidence.runs:
        refused = sum(bool(outcome.unmountable) for outcome in run.outcomes)
        if refused and 2 * refused >= len(run.outcomes):
            reasons.append(f"{evidence.file_system} refused {refused:,} of the {_count(len(run.outcomes), 'disk')} of a run")
    cuts = [(run.recorded, outcome.cut.cut.position) for run in evidence.runs for outcome in run.outcomes if outcome.judged]
    return (*reasons, *validity.void_reasons(cuts, evidence.undecided()))


def _notes(evidence: Evidence, failures: Sequence[CrashFailure]) -> Iterator[str]:
    for run in evidence.runs:
        yield from run.recorded.notes
    yield from validity.notes([run.recorded for run in evidence.runs if run.outcomes], evidence.undecided())
    doubts = [outcome.doubt for outcome in evidence.outcomes() if outcome.doubt]
    yield from doubts[:1]
    if second_cuts := sum(outcome.second_cuts for outcome in evidence.outcomes()):
        yield f"{_count(second_cuts, 'more cut')} came while the program recovered"
    elif evidence.judged() and not failures and not doubts:
        yield f"no recovery was cut; that is tried after every {second_cut.EVERY}th cut, if the recovery writes anything"
    if refused := [outcome.unmountable for outcome in evidence.outcomes() if outcome.unmountable]:
        yield f"not counted: {_count(len(refused), 'cut')} after which {evidence.file_system} refused the disk ({refused[0]})"
    if untried := evidence.planned_cuts - len(evidence.outcomes()):
        if evidence.interrupted:
            yield f"{untried:,} cuts were not tried, because the test was interrupted"
        elif evidence.hangs() >= MAX_HANGS:
            yield f"{untried:,} cuts were not tried, because {MAX_HANGS} had taken the whole --timeout"
        elif failures:
            yield f"{untried:,} cuts were not tried, because {evidence.obstacle}"
    elif not failures and not any(run.write_back for run in evidence.runs):
        yield "no cut was of a run during which write-back was provoked"
    buffered = next((run.recorded for run in evidence.runs if run.recorded.bursts), None)
    if buffered and not failures:
        how = "all at once" if buffered.bursts == 1 else f"in only {buffered.bursts:,} bursts"
        yield (
            f"the {len(buffered.acknowledgements()):,} lines of --run arrived {how}. If it buffers its output, this test misses "
            "lost writes: flush after each line"
        )
    if failures and all(failure.loss == "sectors" for failure in failures) and len(evidence.judged()) > 1:
        yield "only torn 4 KiB blocks failed; for a disk that writes those atomically, leave `sectors` out of --losses"
