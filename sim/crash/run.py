"""From a system or two commands to the verdict of a crash test."""

from __future__ import annotations

import contextlib
import json
import math
import os
import shlex
import shutil
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import asdict, dataclass, field, replace
from multiprocessing import Pipe
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any, Final

import cloudpickle

from sim import invocation
from sim.crash import recorded_run
from sim.crash.recorded_run import RecordedRun, choose
from sim.crash.shell_subject import ShellSubject
from sim.crash.subject import CrashTestError, Kind, Subject, with_output
from sim.crash.surroundings import surroundings
from sim.crash.system_subject import INSTALL_S, SystemSubject
from sim.crash.worker import Outcome, Record, TryCuts
from sim.engine import cores
from sim.installation import module_command
from sim.local.process import tail
from sim.local.recorded_disk.device import Unsupported, mke2fs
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
MAX_HANGS: Final = 2
"""The test ends when so many cuts have taken the whole timeout."""
RESULT, CLIENT_OUTPUT = "result.json", "client.log"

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
    surroundings: tuple[str, ...] = ()
    """What happened before and after the cut. Only the first failure of each kind has this, and an image."""
    image: Path | None = None
    """The disk as the cut has left it."""

    def lines(self) -> Iterator[str]:
        yield f"cut {self.cut}, {self.aim}, {_TOOK[self.loss]}: {self.text}"
        yield from (f"  | {line}" for line in self.details)
        yield "  around the cut:"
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
        if self.failures:
            return 1
        if self.void_reasons:
            return 2
        return 0

    def as_json(self) -> str:
        kinds = Counter(failure.kind for failure in self.failures)
        more = {"failed": {kind.value: kinds[kind] for kind in Kind}, "exit_code": self.exit_code}
        return json.dumps({**asdict(self), **more}, default=str)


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
) -> CrashResult:
    """Record one run of a system, or of the shell command `run`, and try power cuts of it. The arguments are the options of
    `ridethrough crash-test`. Needs root. All work is done in other processes. Raises CrashTestError."""
    _check_input(losses, cuts=cuts, cut=cut, jobs=jobs, seconds=seconds, timeout=timeout, size=size, seed=seed)
    if cut is not None and recording is None:
        raise CrashTestError("--cut repeats a cut of an earlier test; give its folder with --recording")
    subject, words, about = _subject(system, run, check, timeout)
    try:
        mke2fs()
    except Unsupported as error:
        raise CrashTestError(str(error)) from None
    if recording is not None:
        _load(Path(recording), subject)
    folder = _make_folder(out, f"crash-{'run' if system is None else subject.name.rpartition(':')[2]}-{seed}")
    source = folder if recording is None else Path(recording)
    words += ["--recording", source, "--seed", seed]
    words += [] if timeout == TIMEOUT_S else ["--timeout", f"{timeout:g}"]
    words += [] if set(losses) == set(LOSSES) else ["--losses", ",".join(losses)]
    silence = 3 * INSTALL_S + 4 * timeout + 20 * seconds
    result = None
    try:
        if recording is None:
            progress(f"recording {subject.name}")
            (recorded,) = _work([Record(subject, folder.absolute(), size << 20, seconds, seed)], folder, silence)
            if not recorded.acknowledgements():
                summary = "VOID: no write was acknowledged, so the test proves nothing"
                void = ("no write was acknowledged",)
                return (
                    result := CrashResult(
                        passed=False,
                        summary=summary,
                        cuts=0,
                        acknowledged_writes=0,
                        failures=(),
                        void_reasons=void,
                        notes=tuple(recorded.notes),
                        seed=seed,
                        folder=folder,
                        system=about,
                    )
                )
        recorded, log = _load(source, subject)
        chosen = choose(recorded, log, seed, range(1, cuts + 1) if cut is None else [cut], losses)
        # Commands may share files outside the data folder, so they run side by side only if the user says so.
        jobs = min(jobs or (1 if system is None else min(cores(), 8)), len(chosen))
        shares = [TryCuts(subject, source.absolute(), chosen[start::jobs]) for start in range(jobs)]
        outcomes = _collect(_work(shares, folder, silence), len(chosen), progress)
        failures = _failures(outcomes, recorded, log, source, folder, words)
        return (
            result := _verdict(
                outcomes=outcomes,
                planned=len(chosen),
                failures=failures,
                recorded=recorded,
                seed=seed,
                folder=folder,
                about=about,
            )
        )
    except OSError as error:
        raise CrashTestError(f"{folder} cannot hold the results: {error}; give another --out") from None
    finally:
        _tidy(folder, result)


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
        raise CrashTestError(f"{folder} has no usable recording; only a test that failed keeps one: {error}") from None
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
            if any(folder.iterdir()):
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


def _tidy(folder: Path, result: CrashResult | None) -> None:
    """Only a failure is worth its recording."""
    with contextlib.suppress(OSError):
        if result is None or not result.failures:
            shutil.rmtree(folder / recorded_run.CONFIG, ignore_errors=True)
            for name in (recorded_run.RUN, recorded_run.BEFORE, recorded_run.LOG):
                (folder / name).unlink(missing_ok=True)
        if result is not None:
            (folder / RESULT).write_text(result.as_json() + "\n")
        if not (folder / CLIENT_OUTPUT).stat().st_size:
            (folder / CLIENT_OUTPUT).unlink()
        folder.rmdir()  # if it is empty


def _work(jobs: Sequence[Record | TryCuts], folder: Path, silence: float) -> Generator[Any, None, None]:
    """Run each job in a worker, and yield what they yield. `silence`: seconds after which they must be stuck."""
    try:
        pickles = [cloudpickle.dumps(job) for job in jobs]  # also takes a class that a test function or a script has defined
    except Exception as error:
        raise CrashTestError(f"the system cannot be copied to another process: {error}; keep connections out of it") from None
    with contextlib.ExitStack() as stack:
        output = stack.enter_context(open(folder / CLIENT_OUTPUT, "ab"))
        workers: dict[Any, subprocess.Popen[bytes]] = {}
        for _ in jobs:
            ours, theirs = Pipe()
            stack.enter_context(ours)
            with theirs:
                command = [*module_command("sim.crash"), str(theirs.fileno()), str(os.getpid())]
                workers[ours] = worker = subprocess.Popen(
                    command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, pass_fds=[theirs.fileno()],
                    start_new_session=True,
                )  # fmt: skip
            stack.callback(worker.wait)
            stack.callback(worker.kill)
        for ours, job in zip(workers, pickles, strict=True):
            with contextlib.suppress(ConnectionError):  # reported below
                ours.send((sys.path, job))
        while workers:
            ready = wait(list(workers), silence)
            if not ready:
                raise CrashTestError(f"nothing has happened for {silence:g} s; does install() or command() hang?")
            for connection in ready:
                assert isinstance(connection, Connection)
                try:
                    message = connection.recv()
                except (EOFError, ConnectionError):
                    text = f"a worker process ended with code {workers[connection].wait()}"
                    raise CrashTestError(with_output(text, tail(folder / CLIENT_OUTPUT, 0, 10))) from None
                if isinstance(message, CrashTestError):
                    raise message
                if message is None:
                    del workers[connection]
                else:
                    yield message


def _collect(coming: Generator[Outcome, None, None], total: int, progress: Callable[[str], None]) -> list[Outcome]:
    outcomes, failed, hangs = [], 0, 0
    with contextlib.closing(coming):
        for outcome in coming:
            outcomes.append(outcome)
            if outcome.finding:
                failed += 1
                hangs += outcome.finding.hung
            progress(f"{len(outcomes):,} of {total:,} power cuts, {failed:,} failed")
            if hangs >= MAX_HANGS:
                break
    return sorted(outcomes, key=lambda outcome: outcome.cut.number)


def _failures(
    outcomes: Sequence[Outcome], recorded: RecordedRun, log: Log, source: Path, folder: Path, words: Sequence[object]
) -> list[CrashFailure]:
    failures, explained = [], set()
    for outcome in outcomes:
        if (finding := outcome.finding) is None:
            continue
        cut = outcome.cut
        command = invocation.line("crash-test", *words, "--cut", cut.number)
        failure = CrashFailure(
            cut=cut.number,
            kind=finding.kind.value,
            text=finding.text,
            details=finding.details,
            aim=cut.aim,
            loss=cut.cut.loss,
            command=command,
        )
        if finding.kind not in explained:
            explained.add(finding.kind)
            image = folder / f"cut-{cut.number}.img"
            with (
                open(source / recorded_run.BEFORE, "rb") as before,
                open(memory_file("durable"), "r+b") as durable,
                open(image, "wb") as target,
            ):
                copy_sparse(before.fileno(), durable.fileno())
                Images(log, durable.fileno()).make(cut.cut, cut.rng(), target.fileno())
            failure = replace(failure, surroundings=tuple(surroundings(recorded, log, cut)), image=image)
        failures.append(failure)
    return failures


def _verdict(
    outcomes: Sequence[Outcome],
    planned: int,
    failures: Sequence[CrashFailure],
    recorded: RecordedRun,
    seed: int,
    folder: Path,
    about: dict[str, Any],
) -> CrashResult:
    notes, acknowledged = list(recorded.notes), len(recorded.acknowledgements())
    unmountable = [outcome for outcome in outcomes if outcome.unmountable]
    judged = len(outcomes) - len(unmountable)
    void: tuple[str, ...] = ()
    if unmountable:
        notes.append(f"{len(unmountable):,} cuts were not judged, because ext4 refused the disk: {unmountable[0].unmountable}")
        void = () if 2 * judged > len(outcomes) else ("ext4 refused most of the disks",)
    if len(outcomes) < planned:
        notes.append(f"{planned - len(outcomes):,} cuts were not tried, because {MAX_HANGS} had taken the whole --timeout")
    if recorded.bursts and not failures:
        how = "all at once" if recorded.bursts == 1 else f"in only {recorded.bursts:,} bursts"
        notes.append(
            f"the {acknowledged:,} lines of --run arrived {how}. If it buffers its output, this test misses lost writes: "
            "flush after each line"
        )
    if failures and all(failure.loss == "sectors" for failure in failures) and judged > 1:
        notes.append("only torn 4 KiB blocks failed; for a disk that writes those atomically, leave `sectors` out of --losses")
    of = f"{judged:,} power cut{'s' * (judged != 1)} of a run with {acknowledged:,} acknowledged write{'s' * (acknowledged != 1)}"
    if failures:
        kinds = Counter(failure.kind for failure in failures)
        counts = ", ".join(f"{kinds[kind]:,} {text}" for kind, text in KINDS.items() if kinds[kind])
        summary = f"FAILED: {len(failures):,} of {of}: {counts}"
        if not about.get("durable", True) and kinds[Kind.LOST]:
            summary += "; with these settings, a loss is a documented trade-off"
    else:
        summary = f"VOID: {void[0]}, so the test proves nothing" if void else f"PASSED: nothing was wrong after {of}"
    passed = not failures and not void
    return CrashResult(
        passed=passed,
        summary=summary,
        cuts=judged,
        acknowledged_writes=acknowledged,
        failures=tuple(failures),
        void_reasons=void,
        notes=tuple(notes),
        seed=seed,
        folder=folder,
        system=about,
    )
