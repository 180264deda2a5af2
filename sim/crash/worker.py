"""The processes that record a run and try its cuts: `python -m sim.crash`.

Each has mounts and a network of its own, so the caller keeps its namespaces, programs are reachable only on a private loopback,
and the kernel removes everything when the process ends."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import pickle
import shutil
import socket
import struct
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final

from sim.crash import recorded_run
from sim.crash.recorded_run import NumberedCut
from sim.crash.subject import CONFIG, DATA, MOUNT, OUTPUT, PLACE, CrashTestError, Finding, Session, Subject
from sim.crash.write_back import kernel_activity
from sim.local import sandbox
from sim.local import system_calls as calls
from sim.local.recorded_disk.device import Unsupported, device
from sim.local.recorded_disk.file_systems import FileSystem
from sim.local.recorded_disk.files import NameChanges, extents
from sim.local.recorded_disk.images import Images, copy_sparse

FLUSH_S: Final = 0.01
"""How long a flush takes while a run is recorded, as on a hard disk. A program that acknowledges while its sync is still under
way would mostly win that race on a fast disk."""
FIRST_WRITE_S: Final = 0.003
"""How long the first write of a sync takes while write-back is provoked, so that a write-back can get in before its flush."""
_RELEASE_S: Final = 30
_SET_FLAGS, _UP = 0x8914, 1


@dataclass(slots=True, frozen=True)
class Outcome:
    """What a cut has led to."""

    cut: NumberedCut
    finding: Finding | None
    unmountable: str = ""
    """Why the file system refused the disk. The subject was not asked then."""
    disk: bytes = b""
    """The `Log.fingerprint` of what the cut has left."""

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
        with calls.loop_device(f"/proc/self/fd/{image}") as loop:
            for cut in self.cuts:
                images.make(cut.cut, cut.rng(), image)
                loop.forget()
                try:
                    run.mounted_as().mount(loop.path, MOUNT)
                except OSError as error:
                    yield Outcome(cut, None, str(error.strerror))
                    continue
                shutil.rmtree(CONFIG, ignore_errors=True)
                _copy_config(self.folder / recorded_run.CONFIG, CONFIG)
                OUTPUT.unlink(missing_ok=True)
                if DATA.stat().st_uid != sandbox.user()[0]:  # another user has made the recording
                    sandbox.give(DATA)
                finding = self.subject.judge(run, cut.cut.position)
                calls.unmount(str(MOUNT), lazily=True)
                _wait_for_release(loop.path)
                yield Outcome(cut, finding, disk=log.fingerprint(cut.cut, cut.rng()))


def _copy_config(source: Path, target: Path) -> None:
    def special(folder: str, names: list[str]) -> list[str]:
        paths = [Path(folder, name) for name in names]
        return [path.name for path in paths if not (path.is_symlink() or path.is_file() or path.is_dir())]

    shutil.copytree(source, target, symlinks=True, ignore=special)


def _wait_for_release(disk: str) -> None:
    """Wait until the kernel has let go of an unmounted file system. Until then it may still write, into the next cut's image."""
    deadline = time.monotonic() + _RELEASE_S
    while True:
        try:
            return os.close(os.open(disk, os.O_RDONLY | os.O_EXCL))
        except OSError as error:
            if error.errno != errno.EBUSY or time.monotonic() > deadline:
                raise
        time.sleep(0.005)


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
