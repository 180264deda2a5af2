"""Provokes what the kernel may do at any time, but hardly ever does within the few seconds of a recording: to write dirty pages
back, and to commit the file system's journal. It also notes which files have dirty pages.

Both can harm a program, and both can hide a missing sync. So one run is recorded with them and one without."""

from __future__ import annotations

import contextlib
import errno
import os
import signal
import time
import traceback
from collections.abc import Callable, Iterator
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from random import Random
from typing import Final

from sim.crash.recorded_run import DirtyFiles, KernelActivity
from sim.crash.subject import DATA, CrashTestError
from sim.local.process import die_with
from sim.local.recorded_disk import page_cache
from sim.local.recorded_disk.device import Device

_STEP_S, _QUIET_STEP_S = 0.001, 0.004
_PHASES: Final = ((1.0, 0.025), (0.0, 0.05), (1.0, 0.0), (0.2, 0.025))
"""The chances of a write-back and of a commit in each step. They take turns, because an eager write-back leaves no file whose
name is committed before its data."""
_STEPS_PER_PHASE: Final = 30
_IDLE_WRITE_BACKS: Final = 8
_NAMED_FILES: Final = 5


class _Kernel:
    """Acts on `DATA`. `root`: a descriptor of the disk's top folder."""

    def __init__(self, disk: Device, root: int, seed: int) -> None:
        self._disk = disk
        self._root = root
        self._rng = Random(f"{seed} write-back")
        self.activity = KernelActivity(shows_dirty_pages=page_cache.shows_dirty_pages(root))

    def during_run(self, provoke: bool, stop: Connection) -> None:
        step, pause_s = 0, 0.0
        while not stop.poll(pause_s):
            began = time.process_time()
            dirty = self._look()
            # With many files, looking must not take the CPU from the program.
            pause_s = max(_STEP_S if provoke else _QUIET_STEP_S, 3 * (time.process_time() - began))
            if provoke:
                write_back_chance, commit_chance = _PHASES[step // _STEPS_PER_PHASE % len(_PHASES)]
                if self._rng.random() < write_back_chance:
                    self.activity.write_backs += self._write_back(dirty)
                if self._rng.random() < commit_chance:
                    self.activity.commits += self._commit()
            step += 1

    def after_run(self) -> None:
        """The journal's timer is the shorter one, so names and sizes reach the disk before the data."""
        self._look()
        self.activity.idle += self._commit()
        written = [position for _ in range(_IDLE_WRITE_BACKS) for position in self._write_back(self._look())]
        if written:
            self._look()
            self.activity.idle += written + self._commit()

    def _look(self) -> list[str]:
        """Note the dirty files, and return their names."""
        dirty = page_cache.dirty_files(DATA)
        if self.activity.shows_dirty_pages:
            largest = sorted(dirty.items(), key=lambda item: (-item[1], item[0]))[:_NAMED_FILES]
            sample = DirtyFiles(self._disk.position(), len(dirty), dict(largest))
            samples = self.activity.dirty
            if samples and samples[-1].position == sample.position:
                samples.pop()  # a cut there has all the acknowledgements of that position, so it stands for the latest moment
            if not samples or (samples[-1].total, samples[-1].sizes) != (sample.total, sample.sizes):
                samples.append(sample)
        return sorted(dirty)

    def _write_back(self, dirty: list[str]) -> list[int]:
        """Returns the position after it, unless nothing was written."""
        before = self._disk.position()
        if dirty and page_cache.write_back(DATA / self._rng.choice(dirty), self._rng) and self._disk.position() > before:
            return [self._disk.position()]
        return []

    def _commit(self) -> list[int]:
        """Returns the position after it, unless the program has filled the disk."""
        try:
            self._disk.file_system.commit(self._root)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            return []
        return [self._disk.position()]


@contextlib.contextmanager
def kernel_activity(disk: Device, seed: int, provoke: bool) -> Iterator[Callable[[], KernelActivity]]:
    """Watch the mounted disk, and with `provoke` also write back and commit. Provides a function to call when the program has
    ended, which does both in any case, and returns what was done.

    A child process does the work, because to wait for the disk here would delay the noting of acknowledgements."""
    ours, theirs = Pipe()
    parent = os.getpid()
    child = os.fork()
    if child == 0:
        try:
            die_with(parent)
            kernel = _Kernel(disk, os.open(disk.folder, os.O_RDONLY | os.O_DIRECTORY), seed)
            theirs.send(None)
            kernel.during_run(provoke, theirs)
            kernel.after_run()
            theirs.send(kernel.activity)
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(0)
    theirs.close()

    def finish() -> KernelActivity:
        with _child_must_answer():
            ours.send(None)
            activity: KernelActivity = ours.recv()
        return activity

    try:
        with _child_must_answer():
            ours.recv()  # a short program must not end before the child is at work
        yield finish
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
        ours.close()


@contextlib.contextmanager
def _child_must_answer() -> Iterator[None]:
    try:
        yield
    except (EOFError, ConnectionError):
        raise CrashTestError("the kernel's write-back could not be provoked; client.log in the results says why") from None
