"""From a system or two commands to the verdict of a crash test."""

from __future__ import annotations

import contextlib
import math
import shutil
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from node.io.durable_file import is_vacant
from sim import invocation
from sim.crash import recorded_run, second_cut
from sim.crash.processes import CLIENT_OUTPUT, in_workers
from sim.crash.recorded_run import WRITE_BACK, NumberedCut, RecordedRun, choose
from sim.crash.result import MAX_HANGS, RESULT, CrashFailure, CrashResult, CrashTestInterrupted, Evidence, TriedRun, verdict
from sim.crash.shell_subject import ShellSubject
from sim.crash.subject import CrashTestError, Subject
from sim.crash.surroundings import surroundings, unsynced_files
from sim.crash.system_subject import INSTALL_S, SystemSubject
from sim.crash.worker import Record, TryCuts
from sim.engine import cores
from sim.local.recorded_disk.device import Unsupported, mkfs
from sim.local.recorded_disk.file_systems import DEFAULT, FILE_SYSTEMS, FileSystem
from sim.local.recorded_disk.images import Images, copy_sparse
from sim.local.recorded_disk.recording import LOSSES, Log
from sim.local.system_calls import memory_file
from sim.systems import lookup
from sim.systems.system import System, SystemUnavailable

CUTS: Final = 200
SECONDS: Final = 5.0
TIMEOUT_S: Final = 30.0
SIZE_MIB: Final = 2048
LIMITS: Final = {
    "cuts": (1, 100_000), "cut": (1, 100_000), "jobs": (1, 64), "seconds": (0.1, 600), "timeout": (0.1, 3600),
    "size": (16, 65_536), "seed": (0, math.inf),
}  # fmt: skip


def run_crash_test(
    system: str | System | type[System] | None = None,
    *,
    run: str | None = None,
    check: str | None = None,
    cuts: int = CUTS,
    seed: int = 0,
    jobs: int | None = None,
    seconds: float = SECONDS,
    timeout: float = TIMEOUT_S,
    losses: Sequence[str] = tuple(LOSSES),
    size: int = SIZE_MIB,
    out: str | Path | None = None,
    recording: str | Path | None = None,
    cut: int | None = None,
    progress: Callable[[str], None] = lambda message: None,
    file_system: str | None = None,
    mount_options: str | None = None,
    write_back: bool = True,
) -> CrashResult:
    """Record two runs of a system, or of the shell command `run`, and try power cuts of them. During the second run, the kernel's
    write-back is provoked. The arguments are the options of `ridethrough crash-test`. Needs root. All work is done in other
    processes. Raises CrashTestError. After Ctrl-C, the KeyboardInterrupt has what was found so far as its `result`."""
    _check_input(losses, cuts=cuts, cut=cut, jobs=jobs, seconds=seconds, timeout=timeout, size=size, seed=seed)
    if cut is not None and recording is None:
        raise CrashTestError("--cut repeats a cut of an earlier test; give its folder with --recording")
    subject, words, about = _subject(system, run, check, timeout)
    if recording is None:
        mounted_as = _new_file_system(file_system, mount_options, size)
    else:
        mounted_as = _recorded_file_system(file_system, mount_options, _load(Path(recording), subject)[0])
    try:
        mkfs(mounted_as if recording is None else DEFAULT)
    except Unsupported as error:
        raise CrashTestError(str(error)) from None
    folder = _make_folder(out, f"crash-{'run' if system is None else subject.name.rpartition(':')[2]}-{seed}")
    source = folder if recording is None else Path(recording)
    words += ["--recording", source, "--seed", seed]
    words += [] if timeout == TIMEOUT_S else ["--timeout", f"{timeout:g}"]
    words += [] if set(losses) == set(LOSSES) else ["--losses", ",".join(losses)]
    words += [] if write_back else ["--no-write-back"]
    if not mounted_as.mounts_copies():
        jobs = 1
    elif jobs is None:
        # Commands may share files outside the data folder, so they run side by side only if the user says so.
        jobs = 1 if system is None else min(cores(), 8)
    numbers = range(1, cuts + 1) if cut is None else [cut]
    test = _CrashTest(
        subject=subject,
        evidence=Evidence(planned_cuts=len(numbers), file_system=mounted_as, seed=seed, folder=folder, system=about),
        source=source,
        records=recording is None,
        size_mib=size,
        seconds=seconds,
        losses=losses,
        jobs=jobs,
        silence_s=3 * INSTALL_S + 20 * subject.timeout + 20 * seconds,
        progress=progress,
    )
    result = None
    try:
        test.try_cuts(numbers, write_back)
        result = verdict(test.evidence, _failures(test.evidence, words))
    except OSError as error:
        raise CrashTestError(f"{folder} cannot hold the results: {error}; give another --out") from None
    finally:
        _tidy(folder, result, keep_recording=test.evidence.interrupted or test.evidence.findings() > 0)
    if result.interrupted:
        raise CrashTestInterrupted(result)
    return result


@dataclass(slots=True, kw_only=True)
class _CrashTest:
    """Gathers the evidence."""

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
    silence_s: float
    progress: Callable[[str], None]

    def try_cuts(self, numbers: Sequence[int], write_back: bool) -> None:
        """Odd cuts are of the first run, and even cuts of the one with write-back, if there is one."""
        if write_back and (self.records or (self.source / WRITE_BACK).exists()):
            shares = [[number for number in numbers if number % 2 == rest] for rest in (1, 0)]
        else:
            shares = [list(numbers), []]
        try:
            # All cuts of a run come before the next run, which may change files that --check reads outside the data folder.
            for provoked, share in zip((False, True), shares, strict=True):
                if share and not self.evidence.obstacle and self.evidence.hangs() < MAX_HANGS:
                    self._try_run(share, provoked)
        except KeyboardInterrupt:
            self.evidence.interrupted = True
        except CrashTestError as error:
            if not self.evidence.findings():
                raise
            self.evidence.obstacle = f"the test could not go on: {error}"

    def _try_run(self, numbers: Sequence[int], write_back: bool) -> None:
        evidence = self.evidence
        folder = self.source / WRITE_BACK if write_back else self.source
        if self.records:
            recorded = self._record(folder, write_back)
            if not recorded.acknowledgements():
                self._discard(folder)
                evidence.runs.append(TriedRun(recorded, folder, write_back))
                evidence.obstacle = f"no write was acknowledged{' in the second run' * write_back}"
                return
            self.subject.learn(recorded)
        recorded, log = _load(folder, self.subject)
        tried = TriedRun(recorded, folder, write_back)
        evidence.runs.append(tried)
        chosen = choose(recorded, log, evidence.seed, numbers, self.losses)
        jobs = min(self.jobs, len(chosen))
        shares = [TryCuts(self.subject, folder.absolute(), chosen[start::jobs]) for start in range(jobs)]
        done, failed, hangs = len(evidence.outcomes()), evidence.findings(), evidence.hangs()
        with contextlib.closing(in_workers(shares, evidence.folder, self.silence_s)) as outcomes:
            for outcome in outcomes:
                tried.outcomes.append(outcome)
                done += 1
                if outcome.finding:
                    failed += not outcome.finding.undecided
                    hangs += outcome.finding.hung
                self.progress(f"{done:,} of {evidence.planned_cuts:,} power cuts, {failed:,} failed")
                if hangs >= MAX_HANGS:
                    break

    def _record(self, folder: Path, write_back: bool) -> RecordedRun:
        self.progress(f"recording {self.subject.name}{' again, with write-back' * write_back}")
        folder.mkdir(exist_ok=True)
        job = Record(
            subject=self.subject,
            folder=folder.absolute(),
            size=self.size_mib << 20,
            seconds=self.seconds,
            seed=self.evidence.seed,
            file_system=self.evidence.file_system,
            write_back=write_back,
        )
        recorded: RecordedRun
        try:
            (recorded,) = in_workers([job], self.evidence.folder, self.silence_s)
        except BaseException as error:
            self._discard(folder)
            if write_back and isinstance(error, CrashTestError):
                advice = "If the program can run only once, give --no-write-back"
                raise CrashTestError(f"in the second run, on a new disk: {error}\n{advice}") from None
            raise
        return recorded

    def _discard(self, folder: Path) -> None:
        """A useless second recording would keep the first from being cut again."""
        _remove_recording(folder)
        if folder != self.source:
            folder.rmdir()


def _new_file_system(name: str | None, options: str | None, size_mib: int) -> FileSystem:
    kind = FILE_SYSTEMS.get(DEFAULT.name if name is None else name)
    if kind is None:
        raise CrashTestError(f"--file-system must be one of {', '.join(FILE_SYSTEMS)}, not {name!r}")
    if size_mib < kind.min_size_mib:
        raise CrashTestError(f"--size must be at least {kind.min_size_mib} for {kind.name}, not {size_mib}")
    if not isinstance(options, str | None):
        raise CrashTestError(f"--mount-options must be one text, such as 'noatime,data=writeback', not {options!r}")
    return kind(options or "")


def _recorded_file_system(name: str | None, options: str | None, recorded: RecordedRun) -> FileSystem:
    if name not in (None, recorded.file_system) or options not in (None, recorded.mount_options):
        raise CrashTestError(f"the recording is of {recorded.mounted_as()}; for another file system, leave out --recording")
    return recorded.mounted_as()


def _check_input(losses: Sequence[str], **numbers: float | None) -> None:
    for name, value in numbers.items():
        least, most = LIMITS[name]
        if value is not None and not least <= value <= most:
            raise CrashTestError(f"--{name} must be from {least} to {most:,}, not {value}")
    if not losses or not set(losses) <= set(LOSSES):
        raise CrashTestError(f"--losses must be some of {', '.join(LOSSES)}")


def _subject(
    system: str | System | type[System] | None, run: str | None, check: str | None, timeout: float
) -> tuple[Subject, list[object], dict[str, Any]]:
    """Returns the subject, the options that name it, and what a report says about it."""
    if system is None and run and check:
        return ShellSubject(run, check, timeout), ["--run", run, "--check", check], {}
    if system is None or run is not None or check is not None:
        raise CrashTestError("give either --system, or both --run and --check")
    try:
        if isinstance(system, str):
            name, system = system, lookup.find(system)
        else:
            system = system() if isinstance(system, type) else system
            if not isinstance(system, System):
                raise SystemUnavailable(f"{system!r} is no ridethrough.System")
            module = type(system).__module__
            name = f"{Path(sys.argv[0]).stem if module == '__main__' else module}:{type(system).__name__}"
            system.check()
    except SystemUnavailable as error:
        raise CrashTestError(str(error)) from None
    try:
        version = str(system.version())
    except Exception as error:
        version = f"unknown ({type(error).__name__}: {error})"
    about = {"name": name, "version": version, "settings": system.settings, "promise": system.promise, "durable": system.durable}
    return SystemSubject(name, system, timeout), ["--system", name], about


def _load(folder: Path, subject: Subject) -> tuple[RecordedRun, Log]:
    try:
        recorded, log = recorded_run.load(folder)
    except (OSError, ValueError) as error:
        raise CrashTestError(
            f"{folder} has no usable recording; only a test that failed or was interrupted keeps one: {error}"
        ) from None
    if (recorded.subject == ShellSubject.name) != (subject.name == ShellSubject.name):
        raise CrashTestError(f"{folder} is a recording of {recorded.subject}, not of {subject.name}")
    if recorded.subject != subject.name:
        recorded.notes.append(f"this is a recording of {recorded.subject}, not of {subject.name}")
    return recorded, log


def _make_folder(out: str | Path | None, label: str) -> Path:
    folder = first = Path(out or f"runs/{time.strftime('%Y%m%d-%H%M%S')}-{label}")
    try:
        if out:
            folder.mkdir(parents=True, exist_ok=True)
            if not is_vacant(folder):
                raise CrashTestError(f"{folder} is not empty; give another --out")
            return folder
        for number in range(2, 1000):
            with contextlib.suppress(FileExistsError):
                folder.mkdir(parents=True)
                return folder
            folder = first.with_name(f"{first.name}-{number}")
        raise FileExistsError(first)
    except OSError as error:
        raise CrashTestError(f"{folder} cannot hold the results: {error}; give another --out") from None


def _tidy(folder: Path, result: CrashResult | None, keep_recording: bool) -> None:
    with contextlib.suppress(OSError):
        if not keep_recording:
            shutil.rmtree(folder / WRITE_BACK, ignore_errors=True)
            _remove_recording(folder)
        if result is not None:
            (folder / RESULT).write_text(result.as_json() + "\n")
        if not (folder / CLIENT_OUTPUT).stat().st_size:
            (folder / CLIENT_OUTPUT).unlink()
        folder.rmdir()  # if it is empty


def _remove_recording(folder: Path) -> None:
    shutil.rmtree(folder / recorded_run.CONFIG, ignore_errors=True)
    for name in (recorded_run.RUN, recorded_run.BEFORE, recorded_run.LOG):
        (folder / name).unlink(missing_ok=True)


def _failures(evidence: Evidence, words: Sequence[object]) -> list[CrashFailure]:
    """`words`: the options that repeat the test."""
    logs = {run.folder: recorded_run.load(run.folder)[1] for run in evidence.runs if run.outcomes}
    outcomes = [(outcome, run) for run in evidence.runs for outcome in run.outcomes]
    failures, explained = [], set()
    for outcome, run in sorted(outcomes, key=lambda pair: pair[0].cut.number):
        if (finding := outcome.finding) is None or finding.undecided:
            continue
        cut, log = outcome.cut, logs[run.folder]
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
        )
        if finding.kind not in explained:
            explained.add(finding.kind)
            image = evidence.folder / f"cut-{cut.number}.img"
            _save_image(run.folder, log, cut, image)
            if outcome.second_cut and (recovery := second_cut.saved_recovery(run.folder, run.recorded, cut)):
                with open(image, "r+b") as file:
                    recovery.apply(outcome.second_cut, file.fileno())
            failure = replace(failure, surroundings=tuple(surroundings(run.recorded, log, cut)), image=image)
        failures.append(failure)
    return failures


def _save_image(recording: Path, log: Log, cut: NumberedCut, image: Path) -> None:
    with (
        open(recording / recorded_run.BEFORE, "rb") as before,
        open(memory_file("durable"), "r+b") as durable,
        open(image, "wb") as target,
    ):
        copy_sparse(before.fileno(), durable.fileno())
        Images(log, durable.fileno()).make(cut.cut, cut.rng(), target.fileno())
