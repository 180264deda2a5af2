"""The processes that record a run and try its cuts: `python -m sim.crash`.

Each has mounts and a network of its own, so the caller keeps its namespaces, programs are reachable only on a private loopback,
and the kernel removes everything when the process ends."""

from __future__ import annotations

import contextlib
import fcntl
import os
import pickle
import shutil
import socket
import struct
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final

from sim.crash import recorded_run, second_cut
from sim.crash.recorded_run import NumberedCut, RecordedRun
from sim.crash.second_cut import RecoveryRecorder
from sim.crash.subject import CONFIG, DATA, MOUNT, OUTPUT, PLACE, CrashTestError, Finding, Kind, Session, Subject
from sim.crash.write_back import kernel_activity
from sim.local import sandbox
from sim.local import system_calls as calls
from sim.local.recorded_disk.device import Unsupported, device, wait_for_release
from sim.local.recorded_disk.file_systems import FileSystem, has_given_up
from sim.local.recorded_disk.files import NameChanges, extents
from sim.local.recorded_disk.images import Images, copy_sparse
from sim.local.recorded_disk.recording import Cut

FLUSH_S: Final = 0.01
"""How long a flush takes while a run is recorded, as on a hard disk. A program that acknowledges while its sync is still under
way would mostly win that race on a fast disk."""
FIRST_WRITE_S: Final = 0.003
"""How long the first write of a sync takes while write-back is provoked, so that a write-back can get in before its flush."""
_SET_FLAGS, _UP = 0x8914, 1
_Step = Callable[[RecordedRun, int], Finding | None]


@dataclass(slots=True, frozen=True)
class Outcome:
    """What a cut has led to."""

    cut: NumberedCut
    finding: Finding | None
    unmountable: str = ""
    """Why the file system refused the disk. The subject is not judged then."""
    disk: bytes = b""
    """The `Log.fingerprint` of what the cut has left."""
    second_cuts: int = 0
    """How many cuts of the recovery from it were judged."""
    second_cut: Cut | None = None
    """The one among them that has led to the finding."""
    doubt: str = ""
    """Why a cut of the recovery was not made, or not judged."""

    @property
    def judged(self) -> bool:
        return not self.unmountable and not (self.finding and self.finding.undecided)


@dataclass(slots=True, frozen=True)
class Record:
    """The job of recording a run into a folder. Yields the `RecordedRun`."""

    subject: Subject
    folder: Path
    size: int
    seconds: float
    seed: int
    file_system: FileSystem
    write_back: bool
    """Whether to provoke it while the subject runs."""

    def __call__(self) -> Iterator[object]:
        CONFIG.mkdir()
        sandbox.give(CONFIG)
        first_write_s = FIRST_WRITE_S if self.write_back else 0
        with device(PLACE, self.size, FLUSH_S, file_system=self.file_system, first_write_s=first_write_s) as disk:
            with disk.mounted(record=False):
                DATA.mkdir(0o700)
                sandbox.give(DATA)
                self.subject.install()
            with open(self.folder / recorded_run.BEFORE, "wb") as before:
                copy_sparse(disk.image, before.fileno())
            with disk.mounted(record=True), contextlib.closing(NameChanges(DATA)) as watch:
                changes: list[tuple[int, str]] = []

                def tick() -> None:
                    changes.extend((disk.position(), text) for text in watch.read())

                with kernel_activity(disk, self.seed, provoke=self.write_back) as finish:
                    run = self.subject.record(Session(self.seconds, self.seed, disk.position, tick))
                    tick()
                    run.kernel = finish()
                run.file_system, run.mount_options = self.file_system.name, self.file_system.options
                run.end = disk.position()
                run.name_changes = [(position, text) for position, text in changes if position <= run.end]
                run.extents = extents(DATA, disk.image, self.file_system)
                (self.folder / recorded_run.LOG).write_bytes(disk.log(run.end))
                _copy_config(CONFIG, self.folder / recorded_run.CONFIG)
                if run.acknowledgements():
                    self.subject.control(run)
        run.save(self.folder)
        yield run


@dataclass(slots=True, frozen=True)
class TryCuts:
    """The job of trying cuts, which are in the order of time, of the recording in a folder. Yields an `Outcome` for each."""

    subject: Subject
    folder: Path
    cuts: Sequence[NumberedCut]

    def __call__(self) -> Iterator[object]:
        run, log = recorded_run.load(self.folder)
        durable, image = calls.memory_file("durable"), calls.memory_file("image")
        with open(self.folder / recorded_run.BEFORE, "rb") as before:
            copy_sparse(before.fileno(), durable)
        images = Images(log, durable)
        os.ftruncate(image, os.fstat(durable).st_size)
        MOUNT.mkdir()
        with calls.loop_device(f"/proc/self/fd/{image}") as loop, RecoveryRecorder(run) as recorder:
            for cut in self.cuts:
                images.make(cut.cut, cut.rng(), image)
                outcome = self._try(self.subject.judge, run, cut, loop)
                outcome = replace(outcome, disk=log.fingerprint(cut.cut, cut.rng()))
                passed = outcome.judged and outcome.finding is None
                if passed and cut.number % second_cut.EVERY == 0 and self.subject.survives_restarts(run):
                    outcome = self._cut_recovery(outcome, run, recorder, images, image, loop)
                yield outcome

    def _try(self, step: _Step, run: RecordedRun, cut: NumberedCut, loop: calls.Loop) -> Outcome:
        """Mount the disk, and let the subject take a step on it."""
        loop.forget()
        try:
            run.mounted_as().mount(loop.path, MOUNT)
        except OSError as error:
            return Outcome(cut, None, str(error.strerror))
        # Damage may show only when it is read. What the program makes of that is not its fault.
        finding = None if has_given_up(MOUNT) else self._take(step, run, cut)
        given_up = has_given_up(MOUNT)
        calls.unmount(str(MOUNT), lazily=True)
        wait_for_release(loop.path)
        if given_up:
            return Outcome(cut, None, "it was mounted, but then found itself damaged")
        return Outcome(cut, finding)

    def _take(self, step: _Step, run: RecordedRun, cut: NumberedCut) -> Finding | None:
        shutil.rmtree(CONFIG, ignore_errors=True)
        _copy_config(self.folder / recorded_run.CONFIG, CONFIG)
        OUTPUT.unlink(missing_ok=True)
        if DATA.stat().st_uid != sandbox.user()[0]:  # another user has made the recording
            sandbox.give(DATA)
        return step(run, cut.cut.position)

    def _cut_recovery(
        self, outcome: Outcome, run: RecordedRun, recorder: RecoveryRecorder, images: Images, image: int, loop: calls.Loop
    ) -> Outcome:
        """Returns the outcome of a cut that has passed, with that of some cuts of the recovery from it."""
        first = outcome.cut
        images.make(first.cut, first.rng(), image)
        recovery = second_cut.saved_recovery(self.folder, run, first) or recorder.record(
            first, image, lambda: self._take(self.subject.recover, run, first)
        )
        if isinstance(recovery, Finding):
            if recovery.hung:  # the recorded disk is far slower, which is no fault of the program
                return replace(outcome, doubt=f"a recovery was too slow to be recorded and cut: {recovery.text}")
            return replace(outcome, finding=recovery.during("when the same disk was tried once more"))
        tried = 0
        for cut in recovery.cuts():
            images.make(first.cut, first.rng(), image)
            recovery.apply(cut, image)
            second = self._try(self.subject.recover, run, first, loop)
            if second.finding and second.finding.kind is Kind.CHECK_FAILED:
                # A check need not expect to be interrupted, and may trip over its own temporary files.
                text = second.finding.during(recovery.describe(cut)).text
                outcome = replace(outcome, doubt=f"not counted: {text}; only the exit codes 10 to 12 are failures there")
                continue
            tried += second.judged
            if second.finding:
                if second.judged:
                    with contextlib.suppress(OSError):  # the failure counts, even if an earlier test's folder is read-only
                        recovery.save(self.folder)
                return replace(outcome, finding=second.finding.during(recovery.describe(cut)), second_cuts=tried, second_cut=cut)
        return replace(outcome, second_cuts=tried)


def _copy_config(source: Path, target: Path) -> None:
    def special(folder: str, names: list[str]) -> list[str]:
        paths = [Path(folder, name) for name in names]
        return [path.name for path in paths if not (path.is_symlink() or path.is_file() or path.is_dir())]

    shutil.copytree(source, target, symlinks=True, ignore=special)


def _isolate() -> None:
    try:
        calls.private_mounts()
        calls.unshare(calls.NEW_NETWORK)
        with socket.socket() as any_socket:
            fcntl.ioctl(any_socket, _SET_FLAGS, struct.pack("16sH22x", b"lo", _UP))
    except PermissionError:
        raise Unsupported(
            "root may not make namespaces here; a container needs the capabilities CAP_SYS_ADMIN and CAP_NET_ADMIN"
        ) from None
    # The user's own folders stay, since the current folder or that for the results may be one of them.
    shared = PLACE.parent
    calls.cover(str(shared), [path.name for path in shared.iterdir() if path.is_dir() and path != PLACE], 0o1777)
    os.umask(0o022)
    PLACE.mkdir()
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]  # no proxy can be reached


def main(caller: Connection, parent: int) -> None:
    """Receive the caller's module path and a job. Send what the job yields, and then None or a CrashTestError."""
    calls.end_with_parent()
    if os.getppid() != parent:
        return
    sys.path[:], job = caller.recv()
    try:
        _isolate()
        for result in pickle.loads(job)():
            caller.send(result)
    except (CrashTestError, Unsupported, OSError) as error:
        caller.send(CrashTestError(error.strerror if isinstance(error, OSError) and not error.filename else str(error)))
    else:
        caller.send(None)
