"""From a system or two commands to the verdict of a crash test."""

import contextlib
import math
import shutil
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final, Literal

from node.io import private_files
from node.io.durable_file import is_vacant
from node.plain import plain
from sim.crash.choose.numbering import MAX_DRAWN
from sim.crash.explain import archive
from sim.crash.ownership import Handover
from sim.crash.recording.recorded_run import WRITE_BACK, RecordedRun
from sim.crash.report.failures import failures_and_causes
from sim.crash.report.result import RESULT, CrashResult, CrashTestInterrupted
from sim.crash.report.verdict import Evidence, verdict
from sim.crash.steps import CrashTest, load_recording, remove_recording
from sim.crash.subjects.shell import ShellSubject
from sim.crash.subjects.subject import CrashTestError, Subject
from sim.crash.subjects.system import INSTALL_S, SystemSubject
from sim.crash.trials import try_advice
from sim.crash.workers import CLIENT_OUTPUT, Workers
from sim.engine import cores
from sim.foreign.recorded_disk.device import Unsupported, mkfs
from sim.foreign.recorded_disk.file_systems import DEFAULT, FILE_SYSTEMS, FileSystem
from sim.foreign.recorded_disk.recording import LOSSES
from sim.linux import require_linux
from sim.systems import lookup
from sim.systems.system import System, SystemUnavailable

CUTS: Final = 200
ALL: Final = "all"
SECONDS: Final = 5.0
TIMEOUT_S: Final = 30.0
ADVICE_S: Final = 120.0
ADVICE_FACTOR: Final = 3
"""By default, the advice may be tested for `ADVICE_S`, or for so many times as long as the test has taken."""
SIZE_MIB: Final = 2048
LIMITS: Final = {
    "cuts": (1, MAX_DRAWN), "cut": (1, 100 * MAX_DRAWN), "jobs": (1, 64), "seconds": (0.1, 600), "timeout": (0.1, 3600),
    "size": (16, 65_536), "seed": (0, math.inf), "advice_seconds": (0, 86_400),
}  # fmt: skip


class EarlyVerdict(str):
    """The message of progress that has the verdict, while the advice is still to be tested."""

    __slots__ = ()


def run_crash_test(
    system: str | System | type[System] | None = None,
    *,
    run: str | None = None,
    check: str | None = None,
    cuts: int | Literal["all"] = CUTS,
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
    setup: str | None = None,
    advice_seconds: float | None = None,
) -> CrashResult:
    """Record two runs of a system, or of the shell command `run`, and try power cuts of them. During the second run, the kernel's
    write-back is provoked. The arguments are the options of `ridethrough crash-test`. Needs root. All work is done in other
    processes. Raises CrashTestError. After Ctrl-C, the KeyboardInterrupt has what was found so far as its `result`."""
    require_linux("a crash test", CrashTestError)
    cuts, cut, seed, jobs, seconds, timeout, size = plain((cuts, cut, seed, jobs, seconds, timeout, size))
    advice_seconds = plain(advice_seconds)
    losses = [losses] if isinstance(losses, str) else plain(losses)
    if isinstance(cuts, str) and cuts != ALL:
        raise CrashTestError(f"--cuts must be a number or {ALL!r}, not {cuts!r}")
    most_cuts = None if isinstance(cuts, str) else cuts
    _check_input(
        losses,
        cuts=most_cuts,
        cut=cut,
        jobs=jobs,
        seconds=seconds,
        timeout=timeout,
        size=size,
        seed=seed,
        advice_seconds=advice_seconds,
    )
    if cut is not None and recording is None:
        raise CrashTestError("--cut repeats a cut of an earlier test; give its folder with --recording")
    subject, words, about = _subject(system, run, check, setup, timeout)
    if recording is None:
        mounted_as = _new_file_system(file_system, mount_options, size)
    else:
        mounted_as = _recorded_file_system(file_system, mount_options, load_recording(Path(recording), subject)[0])
    try:
        mkfs(mounted_as if recording is None else DEFAULT)
    except Unsupported as error:
        raise CrashTestError(str(error)) from None
    handover = Handover(out or "runs", recording)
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
    test = CrashTest(
        subject=subject,
        evidence=Evidence(
            planned_cuts=1 if cut else most_cuts or 0, file_system=mounted_as, seed=seed, folder=folder, system=about
        ),
        source=source,
        records=recording is None,
        size_mib=size,
        seconds=seconds,
        losses=losses,
        jobs=jobs,
        workers=Workers(folder, silence_s=3 * INSTALL_S + 20 * subject.timeout + 20 * seconds),
        progress=progress,
    )
    result, began = None, time.monotonic()
    try:
        test.try_cuts(most_cuts, cut, write_back)
        if advice_seconds is None:
            advice_seconds = max(ADVICE_S, ADVICE_FACTOR * (time.monotonic() - began))
        tests_advice = _can_test_advice(test, advice_seconds)
        result = verdict(test.evidence, *failures_and_causes(test.evidence, words))
        if tests_advice:
            result = _with_advice(result, test, words, write_back, advice_seconds)
    except OSError as error:
        raise CrashTestError(f"{folder} cannot hold the results: {error}; give another --out") from None
    finally:
        test.workers.close()
        _tidy(folder, result, keep_recording=test.evidence.interrupted or test.evidence.findings() > 0)
        handover.finish(folder)
    if result.interrupted:
        raise CrashTestInterrupted(result)
    return result


def _can_test_advice(test: CrashTest, seconds: float) -> bool:
    """If not, the evidence gets the reason."""
    evidence = test.evidence
    if not test.records:
        evidence.advice.doubt = "a replay of a recording does not run the program"
        return False
    if not seconds:
        evidence.advice.doubt = "--advice-seconds is 0"
        return False
    if not any(one.calls or one.place for inquiry in evidence.inquiries for one in inquiry.diagnoses):
        evidence.advice.doubt = "no call of the run is at fault"
        return False
    return not evidence.interrupted


def _with_advice(result: CrashResult, test: CrashTest, words: Sequence[object], write_back: bool, seconds: float) -> CrashResult:
    """The verdict is stored and told first, and nothing here changes it."""
    try:
        _save(result)
        test.progress(EarlyVerdict(f"{result.summary}. Now testing advice, for at most {seconds:.0f} s; Ctrl-C skips that"))
        try_advice(test, write_back, seconds)
        advised = verdict(test.evidence, *failures_and_causes(test.evidence, words))
    except KeyboardInterrupt:
        raise CrashTestInterrupted(result) from None
    for cause in advised.causes:
        if cause.archive and (cause.remedy or cause.source_lines):
            with contextlib.suppress(OSError):  # the archive is of use without this
                archive.add_advice(cause.archive, [*cause.remedy.splitlines(), *cause.source_lines, cause.evidence])
    return advised


def _save(result: CrashResult) -> None:
    private_files.write_text(result.folder / RESULT, result.as_json() + "\n")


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
            raise CrashTestError(f"--{name.replace('_', '-')} must be from {least} to {most:,}, not {value}")
    if not losses or not set(losses) <= set(LOSSES):
        raise CrashTestError(f"--losses must be some of {', '.join(LOSSES)}")


def _subject(
    system: str | System | type[System] | None, run: str | None, check: str | None, setup: str | None, timeout: float
) -> tuple[Subject, list[object], dict[str, Any]]:
    """Returns the subject, the options that name it, and what a report says about it."""
    if system is None and run and check:
        return ShellSubject(run, check, timeout, setup), ["--run", run, "--check", check], {}
    if setup is not None and system is not None:
        raise CrashTestError("--setup belongs to --run and --check; a system prepares its folder in install() and create()")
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


def _make_folder(out: str | Path | None, label: str) -> Path:
    folder = first = Path(out or f"runs/{time.strftime('%Y%m%d-%H%M%S')}-{label}")
    try:
        if out:
            private_files.make_folder(folder)
            if not is_vacant(folder):
                raise CrashTestError(f"{folder} is not empty; give another --out")
            return folder
        for number in range(2, 1000):
            with contextlib.suppress(FileExistsError):
                private_files.make_folder(folder, exist_ok=False)
                return folder
            folder = first.with_name(f"{first.name}-{number}")
        raise FileExistsError(first)
    except OSError as error:
        raise CrashTestError(f"{folder} cannot hold the results: {error}; give another --out") from None


def _tidy(folder: Path, result: CrashResult | None, keep_recording: bool) -> None:
    with contextlib.suppress(OSError):
        if not keep_recording:
            shutil.rmtree(folder / WRITE_BACK, ignore_errors=True)
            remove_recording(folder)
        if result is not None:
            _save(result)
            # Two causes may have turned out to be one.
            named = {*(cause.archive for cause in result.causes), *(failure.image for failure in result.failures)}
            for file in {*folder.glob("cut-*.tar.gz"), *folder.glob("cut-*.img")} - named:
                file.unlink()
        if not (folder / CLIENT_OUTPUT).stat().st_size:
            (folder / CLIENT_OUTPUT).unlink()
        folder.rmdir()  # if it is empty
