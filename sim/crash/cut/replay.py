"""Builds and mounts the disks that the cuts of a recording leave. It runs in a worker."""

import contextlib
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

from sim import system_calls as calls
from sim.crash import machine
from sim.crash.cut import second_cut
from sim.crash.recording import recorded_run
from sim.crash.recording.recorded_run import NumberedCut, RecordedRun, copy_config
from sim.crash.recording.trace import load_trace
from sim.crash.recording.view import History, View
from sim.crash.subjects.subject import CONFIG, DATA, MOUNT, OUTPUT, PLACE, Finding
from sim.foreign import sandbox
from sim.foreign.recorded_disk.device import wait_for_release
from sim.foreign.recorded_disk.file_systems import has_given_up
from sim.foreign.recorded_disk.images import Images, copy_sparse
from sim.foreign.recorded_disk.recording import Cut

Step = Callable[[RecordedRun, int], Finding | None]
"""What a subject does with the folder of a cut at a position."""


class Unmountable(Exception):
    """The file system itself has not survived a cut. What the program makes of that is not its fault."""


class Replay(contextlib.ExitStack):
    """`image`: the file that holds the disk. Cuts are built fastest in the order of time. The methods raise OSError."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        self.run, self.log = recorded_run.load(folder)
        trace = load_trace(folder)
        self._history = History(folder, self.run, trace) if trace else None
        self._view: View | None = None
        self._durable, self.image = calls.memory_file("durable"), calls.memory_file("image")
        self._images = self._rewind()
        os.ftruncate(self.image, os.fstat(self._durable).st_size)
        MOUNT.mkdir()
        machine.assume(self.run.machine, PLACE)
        self._loop = self.enter_context(calls.loop_device(f"/proc/self/fd/{self.image}"))

    def _rewind(self) -> Images:
        with open(self.folder / recorded_run.BEFORE, "rb") as before:
            copy_sparse(before.fileno(), self._durable)
        return Images(self.log, self._durable)

    def build(self, cut: NumberedCut, during_recovery: Cut | None = None) -> None:
        """`during_recovery`: a second cut, of a recovery that the recording has."""
        if not self._images.can_make(cut.cut):
            self._images = self._rewind()
        self._images.make(cut.cut, cut.rng(), self.image)
        if during_recovery and (recovery := second_cut.saved_recovery(self.folder, self.run, cut)):
            recovery.apply(during_recovery, self.image)

    def view(self, cut: NumberedCut) -> View | None:
        """Returns what the program saw at a cut, if its calls were traced until then."""
        if self._history is None or not self._history.trace.covers(cut.cut.position):
            return None
        if self._view is None or cut.cut.position < self._view.position:
            self._view = View(self._history)
        self._view.advance(cut.cut.position)
        return self._view

    @contextlib.contextmanager
    def mounted(self) -> Iterator[None]:
        """Mount the disk that was built last. Raises Unmountable, also afterwards, because damage may show only when it is
        read."""
        self._loop.forget()
        try:
            self.run.mounted_as().mount(self._loop.path, MOUNT)
        except OSError as error:
            raise Unmountable(error.strerror) from None
        try:
            if has_given_up(MOUNT):
                raise Unmountable
            yield
        finally:
            given_up = has_given_up(MOUNT)
            calls.unmount(str(MOUNT), lazily=True)
            wait_for_release(self._loop.path)
            if given_up:
                raise Unmountable("it was mounted, but then found itself damaged")

    def take(self, step: Step, cut: NumberedCut) -> Finding | None:
        """Let the subject take a step on the mounted disk."""
        shutil.rmtree(CONFIG, ignore_errors=True)
        copy_config(self.folder / recorded_run.CONFIG, CONFIG)
        OUTPUT.unlink(missing_ok=True)
        if DATA.stat().st_uid != sandbox.user()[0]:  # another user has made the recording
            sandbox.give(DATA)
        return step(self.run, cut.cut.position)
