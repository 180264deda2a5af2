"""Watches the kernel's side of a recorded run: the program's calls, and which files have dirty pages.

The write-backs and commits of `provoker.py` can harm a program, but they can also hide a missing sync. So one run is recorded
with them and one without.

A child process does this work, because to wait for the disk in the worker would delay the noting of acknowledgements."""

import contextlib
import mmap
import os
import signal
import threading
import time
import traceback
from collections.abc import Iterator, Sequence
from ctypes import c_double
from dataclasses import dataclass
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, Final

from node.io import private_files
from sim.crash.record import ptrace
from sim.crash.record.added_syncs import Additions, Proposal, SyncAdder
from sim.crash.record.plan import Plan
from sim.crash.record.provoker import Kernel, Provoker
from sim.crash.record.tracer import Tracer
from sim.crash.recording.recorded_run import DirtyFiles, KernelActivity
from sim.crash.recording.trace import CHANGING, Call, Printed, Trace
from sim.crash.subjects.subject import DATA, CrashTestError
from sim.foreign.recorded_disk import page_cache
from sim.foreign.recorded_disk.device import Device
from sim.local.process import die_with

_PROVOKING_PAUSE_S: Final = 0.001
_WATCHING_PAUSE_S: Final = 0.004
"""The least time between two looks at the dirty files. In a run with provocations, each look is also a chance to provoke."""
_PAUSE_PER_CPU_TIME: Final = 3
"""With many files, looking must not take the CPU from the program. This factor limits it to a quarter of a core."""
_IDLE_WRITE_BACKS: Final = 8
"""After the run, at most this many random ranges of dirty pages are written back, one by one."""
_NAMED_FILES: Final = 5
"""A sample of the dirty files names this many of the largest."""


@dataclass(slots=True, frozen=True)
class Observations:
    activity: KernelActivity
    trace: Trace | None
    printed: list[Printed]
    program_traces: bool
    """The program has tried to trace its own processes, which it cannot while it is traced itself."""
    additions: Additions | None = None
    outside_files: Sequence[str] = ()


@dataclass(slots=True, frozen=True)
class Interventions:
    """What is done to a run, besides watching it."""

    plan: Plan | None
    """For provoking the kernel."""
    proposal: Proposal | None


class _Child:
    """The side of the child process. `written`: the file for the data of the program's writes."""

    def __init__(self, disk: Device, seed: int, interventions: Interventions, written: Path, paused_s: c_double) -> None:
        self._disk = disk
        self._proposal = interventions.proposal
        self._written = written
        root = os.open(disk.folder, os.O_RDONLY | os.O_DIRECTORY)
        self._activity = KernelActivity(shows_dirty_pages=page_cache.shows_dirty_pages(root))
        self._kernel = Kernel(disk, root, seed)
        self._provoker = Provoker(self._kernel, interventions.plan, self._activity, paused_s) if interventions.plan else None
        self._adder: SyncAdder | None = None
        self._tracer: Tracer | None = None

    def serve(self, worker: Connection) -> None:
        """The worker may send the id of a process to trace. It sends None when the program has ended."""
        tracing = None
        worker.send(None)  # `observed` waits for this sign that we are ready
        while (pid := self._watch_until_message(worker)) is not None:
            tracing = threading.Thread(target=self._trace, args=(pid, worker))
            tracing.start()
        if tracing:
            tracing.join()
        self._after_run()
        if self._tracer is None:
            worker.send(Observations(self._activity, None, [], program_traces=False))
        else:
            tracer = self._tracer
            additions = self._adder.additions if self._adder else None
            outside = tracer.outside.paths()
            worker.send(Observations(self._activity, tracer.trace(), tracer.printed, tracer.program_traces, additions, outside))

    def _trace(self, pid: int, worker: Connection) -> None:
        with _ends_process_on_error():
            if not ptrace.attach(pid):
                worker.send(False)
                return
            with open(self._written, "wb", opener=private_files.opener) as written:
                tracer = Tracer(DATA, self._disk.position, written, listener=self)
                if self._provoker:
                    self._provoker.start(tracer.existing())
                if self._proposal:
                    self._adder = SyncAdder(self._proposal, tracer.existing(), tracer.sync)
                    tracer.after_attributes = self._adder.after_attributes
                if self._provoker or self._adder:
                    tracer.interceptor = self._before
                self._tracer = tracer
                worker.send(True)
                ptrace.follow(tracer.before_call)

    # To the provoker, an added sync must look like the program's own, so the adder is first before a call and last after it.

    def _before(self, thread: int, call: Call | None) -> None:
        if self._adder:
            self._adder.before(thread, call)
        if self._provoker and call and call.op in CHANGING:
            self._provoker.before(call)

    def before_sync(self, call: Call) -> None:
        if self._provoker:
            self._provoker.before_sync(call)

    def after(self, call: Call) -> None:
        if self._provoker:
            self._provoker.after(call)
        if self._adder:
            self._adder.after(call)

    def _watch_until_message(self, worker: Connection) -> int | None:
        least_pause_s = _PROVOKING_PAUSE_S if self._provoker else _WATCHING_PAUSE_S
        pause_s = 0.0
        while not worker.poll(pause_s):
            began = time.thread_time()
            dirty = self._look()
            pause_s = max(least_pause_s, _PAUSE_PER_CPU_TIME * (time.thread_time() - began))
            if self._provoker:
                self._provoker.random_step(dirty, is_traced=self._tracer is not None and not self._tracer.is_full())
        message: int | None = worker.recv()
        return message

    def _after_run(self) -> None:
        """Do what the kernel would do in the next half minute. Its timer for the journal is shorter than that for dirty pages, so
        names and sizes reach the disk before the data."""
        self._look()
        self._activity.idle += self._kernel.commit()
        if self._provoker:
            self._provoker.after_run()
        written = [*self._kernel.write_back_some(self._look()) for _ in range(_IDLE_WRITE_BACKS)]
        if written:
            self._look()
            self._activity.idle += written + self._kernel.commit()

    def _look(self) -> list[str]:
        """Note the dirty files, and return their names."""
        dirty = page_cache.dirty_files(DATA)
        if self._activity.shows_dirty_pages:
            largest = sorted(dirty.items(), key=lambda item: (-item[1], item[0]))[:_NAMED_FILES]
            sample = DirtyFiles(self._disk.position(), len(dirty), dict(largest))
            samples = self._activity.dirty
            if samples and samples[-1].position == sample.position:
                samples.pop()  # a cut there has all the acknowledgements of that position, so it stands for the latest moment
            if not samples or (samples[-1].total, samples[-1].sizes) != (sample.total, sample.sizes):
                samples.append(sample)
        return sorted(dirty)


@contextlib.contextmanager
def _ends_process_on_error() -> Iterator[None]:
    try:
        yield
    except BaseException:
        traceback.print_exc()
        os._exit(1)


class Observer:
    """The worker's side. `not_traced`: why the program's calls are not traced, or an empty text."""

    def __init__(self, child: Connection, paused_s: c_double, not_traced: str) -> None:
        self._child = child
        self._paused_s = paused_s
        self._observations: Observations | None = None
        self.not_traced = not_traced

    def attach(self, pid: int) -> bytes:
        """Begin to trace a process. Returns the seccomp filter that it must install, which is empty if it is not traced."""
        if not self.not_traced and not self._ask(pid):
            self.not_traced = "the kernel does not allow it here"
        return b"" if self.not_traced else ptrace.call_filter()

    def program_time(self) -> float:
        return time.monotonic() - self._paused_s.value

    def printed(self) -> list[Printed]:
        return self.finish().printed

    def finish(self) -> Observations:
        """Call this when the program has ended. The kernel then commits and writes back, as it would some seconds later."""
        if self._observations is None:
            self._observations = self._ask(None)
        return self._observations

    def _ask(self, message: int | None) -> Any:
        with _child_must_answer():
            self._child.send(message)
            return self._child.recv()


@contextlib.contextmanager
def observed(disk: Device, *, seed: int, interventions: Interventions, written: Path, not_traced: str) -> Iterator[Observer]:
    """Watch the mounted disk."""
    ours, theirs = Pipe()
    paused_s = c_double.from_buffer(mmap.mmap(-1, 8))  # both processes see it
    parent = os.getpid()
    child = os.fork()
    if child == 0:
        with _ends_process_on_error():
            die_with(parent)
            _Child(disk, seed, interventions, written, paused_s).serve(theirs)
        os._exit(0)
    theirs.close()
    try:
        with _child_must_answer():
            ours.recv()  # a short program must not end before the child is at work
        yield Observer(ours, paused_s, not_traced or ptrace.obstacle())
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
        ours.close()


@contextlib.contextmanager
def _child_must_answer() -> Iterator[None]:
    try:
        yield
    except EOFError, ConnectionError:
        raise CrashTestError("the process that watches the run has failed; client.log in the results says why") from None
