"""Threads that perform a node's disk operations, so that its main loop can send heartbeats during an fsync or a long snapshot.

Each thread has a queue of jobs, called a *lane*: one for the journal, one for snapshots.

A small fsync takes tenths of a millisecond, but tens of milliseconds while a snapshot is being written to the same disk. In the
main loop, each slow fsync would delay a heartbeat, and a node whose disk hangs could neither step down nor report the reason.
That can happen to an idle node, too, so the thread is always used. Handing a job to the thread and back costs only tens of
microseconds.

If a job fails, the thread performs no later job, and the main loop stops before its next turn. So a write that failed is never
acknowledged.
"""

import contextlib
import functools
import queue
import threading
import time
from collections.abc import Callable, Sequence
from typing import Final

import structlog
import trio

from node.chunks import REST
from node.disk import JOURNAL, SNAPSHOT, Disk, Job, NoSpace, Op
from node.storage.journal import is_unsynced, merge

SPACE_RETRY_S: Final = 0.25
"""Time between two attempts of an operation for which the disk has no space."""
UNPACED_S: Final = 0.1
REST_FACTOR: Final = 2
"""When a snapshot job has used `UNPACED_S` of CPU time, its thread rests this many times as long as it works. Otherwise it would
compete with the main loop for seconds, for the processors and for the interpreter lock, which a turn needs dozens of times."""


class Pacer:
    """Lets a thread rest in proportion to its work. `cpu_time()`: the thread's, in seconds. `sleep(seconds)` waits. It does
    not rest for work after which `is_awaited()` is true."""

    def __init__(self, cpu_time: Callable[[], float], sleep: Callable[[float], object], is_awaited: Callable[[], bool]) -> None:
        self._cpu_time, self._sleep, self._is_awaited = cpu_time, sleep, is_awaited
        self._paid = cpu_time() + UNPACED_S

    def rest(self) -> None:
        now = self._cpu_time()
        if now > self._paid:
            if not self._is_awaited():
                self._sleep(REST_FACTOR * (now - self._paid))
            self._paid = now


class Lane:
    """Performs the jobs of one lane in order, in a thread. If several jobs of the journal wait, their consecutive appends to a
    file become one write with one fsync.

    If the disk is full, the lane waits until there is space. After any other failure, the thread ends and performs no more jobs.
    A job is reported as done only if it was performed."""

    def __init__(
        self,
        *,
        name: str,
        lane: int,
        disk: Disk,
        done: Callable[[int, int, float], None],
        failed: Callable[[Exception], None],
        waits: Callable[[str, bool], None] = lambda reason, over: None,
        call_soon: Callable[[Callable[[], object]], None] | None = None,
        is_awaited: Callable[[], bool] = lambda: False,
    ) -> None:
        """`name`: name of the thread. `lane`: number of the lane, `JOURNAL` or `SNAPSHOT`.

        The lane reports through three callbacks. `done(lane, number, seconds)`: all jobs up to this number are done; `seconds` is
        the time that the last operations took, or 0 if the journal was not synced. `failed(error)`: the disk has failed.
        `waits(reason, over)`: the lane begins to wait for disk space (`over` is False), or continues (True). They are called
        through `call_soon(function)`, which must call the function in the replica's thread. Without it, they are called in the
        trio loop in which the lane was created.

        `is_awaited()`: whether writes wait for the snapshot, so that it should not rest. It is called in the lane's thread."""
        self.ended = trio.Event()
        """Set when the thread has ended and no longer uses the disk."""
        self.idle = True
        """Whether all jobs have been done and reported."""
        self._lane = lane
        self._disk = disk
        self._done = done
        self._failed = failed
        self._waits = waits
        self._is_awaited = is_awaited
        self._stopping = threading.Event()
        self._last = 0
        self._awaited: threading.Event | None = None
        self._queue: queue.SimpleQueue[Job | None] = queue.SimpleQueue()
        self._token = trio.lowlevel.current_trio_token()
        self._call_soon = call_soon or self._token.run_sync_soon
        self._worker = threading.Thread(target=self._work, name=name, daemon=True)
        self._worker.start()

    def put(self, job: Job) -> None:
        self.idle = False
        self._last = job.number
        self._queue.put(job)

    def put_and_wait(self, job: Job, seconds: float) -> None:
        """Like `put`, but block for up to `seconds` until the job is performed. The lane must be idle."""
        self._awaited = performed = threading.Event()
        self.put(job)
        performed.wait(seconds)
        self._awaited = None

    def stop(self) -> None:
        """Tell the thread to end after the queued jobs; it gives up those for which the disk has no space. Does not wait: see
        `ended`."""
        self._stopping.set()
        self._queue.put(None)

    def _work(self) -> None:
        try:
            while self._work_once():
                pass
        finally:
            with contextlib.suppress(trio.RunFinishedError):
                self._token.run_sync_soon(self.ended.set)

    def _work_once(self) -> bool:
        """Wait for jobs and perform them. Returns False if the thread must end."""
        jobs, stop = self._collect()
        if not jobs:
            return not stop
        began = time.perf_counter()
        if self._lane == SNAPSHOT:
            REST.set(Pacer(time.thread_time, self._stopping.wait, self._is_awaited).rest)
        try:
            ops = jobs[0].ops if len(jobs) == 1 else merge([job.ops for job in jobs])
            if not self._perform(ops):
                return False
        except Exception as error:  # report every error, because the node would otherwise wait for this job forever
            self._report(self._failed, error)
            return False
        took = 0.0 if self._lane == JOURNAL and is_unsynced(ops) else time.perf_counter() - began
        if (awaited := self._awaited) is not None:
            awaited.set()
        self._report(self._job_done, jobs[-1].number, took)  # the last number covers all earlier ones
        return not stop

    def _perform(self, ops: Sequence[Op]) -> bool:
        """Perform operations. Repeats them while the disk has no space. Returns False if the lane was stopped while it waited for
        space, and one more attempt failed."""
        waiting, last_attempt = "", False
        while True:
            try:
                self._disk.perform(ops)
            except NoSpace as error:
                if not waiting:
                    waiting = str(error)
                    self._report(self._waits, waiting, False)
                ops = ops[error.done :]
                if last_attempt:
                    return False
                last_attempt = self._stopping.wait(SPACE_RETRY_S)
                continue
            if waiting:
                self._report(self._waits, waiting, True)
            return True

    def _collect(self) -> tuple[list[Job], bool]:
        """Wait for a job. Returns (the jobs to perform together, whether `stop` was called after them)."""
        jobs: list[Job] = []
        job = self._queue.get()
        while job is not None:
            jobs.append(job)
            # Snapshot jobs stay apart: the replica expects a report for each, and joining would hold a whole file in memory.
            if self._lane == SNAPSHOT or self._queue.empty():
                return jobs, False
            job = self._queue.get()
        return jobs, True

    def _job_done(self, number: int, took: float) -> None:
        self.idle = number == self._last
        self._done(self._lane, number, took)

    def _report(self, function: Callable[..., None], *args: object) -> None:
        try:
            self._call_soon(functools.partial(function, *args))
        except trio.RunFinishedError:
            return  # nobody waits for the report any more


def log_wait(reason: str, over: bool) -> None:
    """Log that a lane waits for disk space, or (`over`) that it continues."""
    log = structlog.get_logger()
    if over:
        log.info("write_done", waited_for=reason)
    else:
        log.warning("write_waits", reason=reason)
