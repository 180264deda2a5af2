"""Takes each run of a crash test through the steps: record it, choose its cuts, try them, and explain the failures."""

import contextlib
import math
import shutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from node.formats import NewerFormat
from node.io import private_files
from sim.crash.choose.numbering import Chooser
from sim.crash.choose.priority import Favoured
from sim.crash.cut.job import TryCuts
from sim.crash.explain.inquiry import FindCauses, Suspicion, patience_s
from sim.crash.record.added_syncs import Additions, Proposal
from sim.crash.record.job import ProgramTraces, Record
from sim.crash.recording import recorded_run
from sim.crash.recording.hazards import find_hazards
from sim.crash.recording.recorded_run import WRITE_BACK, NumberedCut, RecordedRun
from sim.crash.recording.trace import CALLS, WRITTEN, Trace, load_trace
from sim.crash.report.verdict import MAX_HANGS, Evidence, TriedRun
from sim.crash.subjects.shell import ShellSubject
from sim.crash.subjects.subject import CrashTestError, Subject
from sim.crash.workers import Workers
from sim.foreign.recorded_disk.recording import Log


@dataclass(slots=True, kw_only=True)
class CrashTest:
    subject: Subject
    evidence: Evidence
    source: Path
    """The folder of the recording."""
    records: bool
    """Whether the recording must be made first."""
    size_mib: int
    seconds: float
    losses: Sequence[str]
    jobs: int
    workers: Workers
    progress: Callable[[str], None]
    not_traced: str = ""
    """Why the program's calls must not be traced."""
    proposal: Proposal | None = None
    """Syncs to add to the program. Such a trial ends at the first failure that a sync might mend, and makes no archives."""
    additions: list[Additions] = field(default_factory=list)
    favoured: Favoured = field(default_factory=Favoured)
    deadline: float = math.inf

    def try_cuts(self, most: int | None, only: int | None, write_back: bool) -> None:
        """Try at most so many cuts, or all states, or only the cut with one number. Odd cuts are of the first run, and even
        cuts of the one with write-back, if there is one."""
        has_two_runs = write_back and (self.records or (self.source / WRITE_BACK).exists())
        try:
            if only is not None:
                self.try_run(has_two_runs and only % 2 == 0, has_two_runs, most=1, only=only)
                return
            # All cuts of a run come before the next run, which may change files that --check reads outside the data folder.
            self.try_run(False, has_two_runs, most and (-(-most // 2) if has_two_runs else most), total=most)
            left = most and most - len(self.evidence.outcomes())
            if has_two_runs and left != 0 and not self.evidence.obstacle and self.evidence.hangs() < MAX_HANGS:
                self.try_run(True, has_two_runs, left)
        except KeyboardInterrupt:
            self.evidence.interrupted = True
        except CrashTestError as error:
            if not self.evidence.findings():
                raise
            self.evidence.obstacle = f"the test could not go on: {error}"

    def try_run(
        self, write_back: bool, has_two_runs: bool, most: int | None, total: int | None = None, only: int | None = None
    ) -> None:
        """`total`: the most cuts of the whole test, if another run may follow."""
        evidence = self.evidence
        folder = self.source / WRITE_BACK if write_back else self.source
        first_cut, cut_step = 1 + write_back, 1 + has_two_runs
        if self.records:
            recorded = self.record(folder, write_back, first_cut, cut_step)
            if not recorded.can_be_judged():
                self._discard(folder)
                evidence.runs.append(TriedRun(recorded, folder, write_back))
                evidence.obstacle = f"no write was acknowledged{' in the second run' * write_back}"
                return
            self.subject.learn(recorded)
        recorded, log, trace = load_recording(folder, self.subject)
        chooser = Chooser(
            folder=folder, run=recorded, log=log, trace=trace, seed=evidence.seed, losses=self.losses,
            first_cut=first_cut, cut_step=cut_step, favoured=self.favoured,
        )  # fmt: skip
        choice = chooser.first(most) if only is None else chooser.only(only)
        tried = TriedRun(recorded, folder, write_back, states=choice.states)
        for hazard in find_hazards(recorded, trace) if trace else ():
            tried.hazards.setdefault(hazard.place, hazard)
        evidence.runs.append(tried)
        evidence.planned_cuts = total if total and has_two_runs else len(evidence.outcomes()) + len(choice.cuts)
        if not choice.cuts:
            evidence.obstacle = f"the losses {','.join(self.losses)} leave no crash state of this run"
            return
        cuts = choice.cuts
        while cuts:
            self._cut(tried, cuts)
            self._find_causes(tried)
            if not self.proposal or evidence.speaks_against_syncs() or evidence.hangs() >= MAX_HANGS:
                return
            # The trial has paused at a failure that says nothing about its syncs.
            done = {outcome.cut.number for outcome in tried.outcomes}
            cuts = [cut for cut in cuts if cut.number not in done]

    def _cut(self, tried: TriedRun, cuts: Sequence[NumberedCut]) -> None:
        evidence = self.evidence
        jobs = min(self.jobs, len(cuts))
        shares = [TryCuts(self.subject, tried.folder.absolute(), cuts[start::jobs]) for start in range(jobs)]
        done, failed, hangs = len(evidence.outcomes()), evidence.findings(), evidence.hangs()
        with contextlib.closing(self.workers.run(shares, self.deadline)) as outcomes:
            for outcome in outcomes:
                tried.outcomes.append(outcome)
                done += 1
                if outcome.finding:
                    failed += not outcome.finding.undecided
                    hangs += outcome.finding.hung
                self.progress(f"{done:,} of {evidence.planned_cuts:,} power cuts, {failed:,} failed")
                if hangs >= MAX_HANGS:
                    break
                if self.proposal and outcome.finding and not evidence.needs_another_remedy(outcome):
                    break

    def _find_causes(self, tried: TriedRun) -> None:
        evidence = self.evidence
        failures = sorted((outcome for outcome in tried.outcomes if outcome.failed), key=lambda outcome: outcome.cut.number)
        if all(any(inquiry.applies_to(outcome) for inquiry in evidence.inquiries) for outcome in failures):
            return
        job = FindCauses(
            subject=self.subject,
            folder=tried.folder.absolute(),
            out=None if self.proposal else evidence.folder.absolute(),
            failures=failures,
            suspicion=Suspicion(evidence.outcomes()),
            patience_s=patience_s(evidence.outcomes()),
            earlier=list(evidence.inquiries),
            about=[f"{name}: {evidence.system[name]}" for name in ("name", "version", "settings") if evidence.system.get(name)],
        )
        self.progress(f"looking for the causes of {len(failures):,} failed cuts")
        with contextlib.closing(self.workers.run([job], self.deadline)) as inquiries:
            for inquiry in inquiries:
                evidence.inquiries.append(inquiry)
                self.progress(f"cut {inquiry.cut} was examined")

    def record(self, folder: Path, write_back: bool, first_cut: int, cut_step: int) -> RecordedRun:
        self.progress(f"recording {self.subject.name}{' again, with write-back' * write_back}")
        private_files.make_folder(folder)
        job = Record(
            subject=self.subject,
            folder=folder.absolute(),
            size=self.size_mib << 20,
            seconds=self.seconds,
            seed=self.evidence.seed,
            file_system=self.evidence.file_system,
            write_back=write_back,
            proposal=self.proposal,
            first_cut=first_cut,
            cut_step=cut_step,
            not_traced=self.not_traced,
        )
        try:
            (answer,) = self.workers.run([job], self.deadline)
        except ProgramTraces as reason:
            remove_recording(folder)
            self.not_traced = str(reason)
            return self.record(folder, write_back, first_cut, cut_step)
        except BaseException as error:
            self._discard(folder)
            if write_back and isinstance(error, CrashTestError):
                advice = "If the program can run only once, give --no-write-back and --advice-seconds 0"
                raise CrashTestError(f"in the second run, on a new disk: {error}\n{advice}") from None
            raise
        recorded: RecordedRun = answer[0]
        if additions := answer[1]:
            self.additions.append(additions)
        return recorded

    def _discard(self, folder: Path) -> None:
        """A useless second recording would keep the first from being cut again."""
        remove_recording(folder)
        if folder != self.source:
            folder.rmdir()


def load_recording(folder: Path, subject: Subject) -> tuple[RecordedRun, Log, Trace | None]:
    try:
        recorded, log = recorded_run.load(folder)
        trace = load_trace(folder)
    except NewerFormat as error:
        raise CrashTestError(f"{folder}: {error}") from None
    except (OSError, ValueError) as error:
        raise CrashTestError(
            f"{folder} has no usable recording; only a test that failed or was interrupted keeps one: {error}"
        ) from None
    if (recorded.subject == ShellSubject.name) != (subject.name == ShellSubject.name):
        raise CrashTestError(f"{folder} is a recording of {recorded.subject}, not of {subject.name}")
    if recorded.subject != subject.name:
        recorded.notes.append(f"this is a recording of {recorded.subject}, not of {subject.name}")
    return recorded, log, trace


def remove_recording(folder: Path) -> None:
    shutil.rmtree(folder / recorded_run.CONFIG, ignore_errors=True)
    for name in (recorded_run.RUN, recorded_run.OMISSIONS, recorded_run.BEFORE, recorded_run.LOG, CALLS, WRITTEN):
        (folder / name).unlink(missing_ok=True)
