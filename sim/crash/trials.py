"""Repeats the steps of a failed crash test with added syncs, for `explain/advice.py`."""

import shutil
import time
from collections.abc import Sequence
from dataclasses import replace
from statistics import mean
from typing import Final

from node.io import private_files
from sim.crash.choose.priority import Favoured
from sim.crash.explain.advice import Trial, find_advice
from sim.crash.record.added_syncs import Proposal
from sim.crash.recording.hazards import HazardPlace, patterns_of
from sim.crash.recording.trace import Trace, load_trace
from sim.crash.report.verdict import MAX_HANGS, verdict
from sim.crash.steps import CrashTest
from sim.crash.subjects.shell import ShellSubject
from sim.crash.subjects.subject import CrashTestError
from sim.crash.workers import OutOfTime

_FOLDER: Final = "trial"
_MIN_CUTS: Final = 10
"""Each run of a trial gets at least so many cuts. It gets as many as in the test, if they fit into `_SHARE` of the time."""
_SHARE: Final = 0.15
_BUILD_S: Final = 0.05
"""About so long it takes to build and mount the disk of a cut."""


def try_advice(test: CrashTest, write_back: bool, seconds: float) -> None:
    """Fill the advice in the test's evidence, within about this time."""
    advice, deadline = test.evidence.advice, time.monotonic() + seconds
    try:
        find_advice(
            advice,
            test.evidence.inquiries,
            lambda places: _trial(test, places, write_back, deadline),
            prints=isinstance(test.subject, ShellSubject),
        )
    except OutOfTime:
        advice.doubt = f"the experiment with added syncs was not over after {seconds:.3g} s (--advice-seconds)"
    except (CrashTestError, OSError) as error:
        advice.doubt = f"the program could not be run again: {str(error).splitlines()[0]}"


def _trial(test: CrashTest, places: Sequence[HazardPlace], write_back: bool, deadline: float) -> Trial:
    earlier, folder = test.evidence, test.evidence.folder / _FOLDER
    guilty = frozenset(one for inquiry in earlier.inquiries for one in inquiry.occurrences.values())
    features = frozenset(feature for outcome in earlier.outcomes() if outcome.failed for feature in outcome.cut.features)
    evidence = replace(earlier, folder=folder, runs=[], inquiries=[], obstacle="")
    trial = replace(
        test,
        evidence=evidence,
        source=folder,
        progress=lambda message: test.progress(f"testing the advice: {message}"),
        proposal=Proposal(patterns_of(load_trace(test.source) or Trace()), tuple(places), guilty),
        additions=[],
        favoured=Favoured(features, frozenset(place.step for place in places)),
        deadline=deadline,
    )
    cuts = _cuts_per_run(test, deadline)
    private_files.make_folder(folder, exist_ok=False)
    try:
        if not places:
            trial.record(folder, write_back=False, first_cut=1, cut_step=1)
        else:
            trial.try_run(write_back=False, has_two_runs=write_back, most=cuts)
            if write_back and not (evidence.speaks_against_syncs() or evidence.obstacle):
                trial.try_run(write_back=True, has_two_runs=True, most=cuts)
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    other_failures = sum(map(evidence.needs_another_remedy, evidence.outcomes()))
    # Failures that hang end a trial early, and its other cuts are then not known to pass.
    was_cut_short = other_failures > 0 and evidence.hangs() >= MAX_HANGS
    return Trial(
        additions=trial.additions,
        passed_cuts=len(evidence.judged()) - evidence.findings(),
        failed=evidence.findings() > other_failures or was_cut_short,
        other_failures=other_failures,
        inquiries=evidence.inquiries,
        doubt=next(iter(verdict(evidence, failures=()).void_reasons), ""),
    )


def _cuts_per_run(test: CrashTest, deadline: float) -> int:
    judged = test.evidence.judged()
    passed = [outcome for outcome in judged if not outcome.failed]
    cut_s = _BUILD_S + mean(outcome.seconds for outcome in passed or judged)
    affordable = int(_SHARE * (deadline - time.monotonic()) * test.jobs / cut_s)
    return max(_MIN_CUTS, min(affordable, max(len(run.outcomes) for run in test.evidence.runs)))
