"""Describes the failed cuts of a crash test, and saves the disks of some."""

from collections.abc import Sequence
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Final

from node.io import private_files
from sim import invocation
from sim.crash.cut import second_cut
from sim.crash.cut.job import Outcome
from sim.crash.explain.inquiry import Inquiry, Suspicion, inquiry_for
from sim.crash.explain.timeline import timeline, unsynced_files
from sim.crash.recording import recorded_run
from sim.crash.recording.trace import load_trace
from sim.crash.report.causes import causes_of
from sim.crash.report.result import CrashCause, CrashFailure
from sim.crash.report.verdict import Evidence, TriedRun
from sim.foreign.recorded_disk.images import Images, copy_sparse
from sim.foreign.recorded_disk.recording import Log
from sim.system_calls import memory_file

_DIFFERENCES: Final = 6


def failures_and_causes(evidence: Evidence, words: Sequence[object]) -> tuple[list[CrashFailure], list[CrashCause]]:
    """`words`: the options that repeat the test. Raises OSError."""
    failed = [(outcome, run) for run in evidence.runs for outcome in run.outcomes if outcome.failed]
    failed.sort(key=lambda pair: pair[0].cut.number)
    causes = causes_of([outcome for outcome, _ in failed], evidence)
    examples = {cause.example for cause in causes}
    suspicion = Suspicion(evidence.outcomes())
    log_of, trace_of = cache(lambda folder: recorded_run.load(folder)[1]), cache(load_trace)
    failures, kinds = [], set()
    for outcome, run in failed:
        assert outcome.finding is not None
        cut, finding, log = outcome.cut, outcome.finding, log_of(run.folder)
        failure = CrashFailure(
            cut=cut.number,
            kind=finding.kind.value,
            text=finding.text,
            details=finding.details,
            aim=cut.aim,
            loss=cut.cut.loss,
            command=invocation.line("crash-test", *words, "--cut", cut.number),
            write_back=run.write_back,
            unsynced=tuple(unsynced_files(run.recorded, log, cut.cut.position)),
            differences=_differences(outcome, evidence.inquiries, suspicion),
        )
        if finding.kind not in kinds or cut.number in examples:
            kinds.add(finding.kind)
            image = evidence.folder / f"cut-{cut.number}.img"
            if not image.exists():
                _save_image(run, log, outcome, image)
            around = timeline(run.recorded, log, cut, trace_of(run.folder))
            failure = replace(failure, surroundings=tuple(around), image=image)
        failures.append(failure)
    return failures, causes


def _differences(outcome: Outcome, inquiries: Sequence[Inquiry], suspicion: Suspicion) -> tuple[str, ...] | None:
    if outcome.differences is None or outcome.second_cut is not None:
        return None
    inquiry = inquiry_for(outcome, inquiries)
    guilty = inquiry.keys if inquiry and inquiry.diagnoses else frozenset()
    ranked = sorted(suspicion.ranked(outcome.differences), key=lambda difference: difference.key not in guilty)
    lines = [f"{one} [{suspicion.in_words(one.key)}]" for one in ranked[:_DIFFERENCES]]
    if len(ranked) > _DIFFERENCES:
        lines.append(f"and {len(ranked) - _DIFFERENCES:,} more kinds of differences")
    return tuple(lines)


def _save_image(run: TriedRun, log: Log, outcome: Outcome, image: Path) -> None:
    cut = outcome.cut
    with (
        open(run.folder / recorded_run.BEFORE, "rb") as before,
        open(memory_file("durable"), "r+b") as durable,
        open(image, "w+b", opener=private_files.opener) as target,
    ):
        copy_sparse(before.fileno(), durable.fileno())
        Images(log, durable.fileno()).make(cut.cut, cut.rng(), target.fileno())
        if outcome.second_cut and (recovery := second_cut.saved_recovery(run.folder, run.recorded, cut)):
            recovery.apply(outcome.second_cut, target.fileno())
