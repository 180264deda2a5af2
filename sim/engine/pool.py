"""Workers on this machine: a pool of processes, or of threads that each wait for a process.

A spawned process (unlike a forked one) has not imported anything yet, and must select compiled modules before it imports the
simulator. So this module imports nothing of the simulator, and sends the caller's set-up as bytes.
"""

import contextlib
import multiprocessing
import os
import pickle
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Executor, Future, ProcessPoolExecutor, ThreadPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass
from typing import Any, Final
lazy from multiprocessing.synchronize import Event

from node.system import cores as cores
from node.system import forking_beside_threads
from sim import native
lazy from sim.values import can_be_imported_again

MAX_JOBS: Final = 1024
"""The most local worker processes that a caller may ask for."""
FORKS: Final = sys.platform == "linux"
"""Windows cannot fork, and the system's libraries of macOS may crash in a forked process."""
MAX_SPAWNED: Final = 61
"""Python refuses a larger pool on Windows."""


@dataclass(slots=True)
class Engine:
    """Workers that run tasks. If one dies, futures raise BrokenProcessPool; see `why_died`."""

    executor: Executor
    slots: int
    """How many tasks run at once."""
    code: str
    """The `fingerprint` that the workers' sources must have; empty if they cannot differ from the caller's."""
    stop: Callable[[], None]
    """Makes `stopping` true in the workers, if the engine can."""
    description: str
    """Describes the engine."""


class WorkerDied(BrokenProcessPool):
    """A task on a cluster got no result, because its processes, all workers or the scheduler are gone. The text says which."""


def why_died(error: BrokenProcessPool) -> str:
    """Returns what to tell the user."""
    return (
        str(error) if isinstance(error, WorkerDied) else "a worker process died (out of memory?); fewer --jobs need less memory"
    )


class _ThisProcess(Executor):
    """Runs each task when it is submitted."""

    def submit(self, task: Callable[..., Any], /, *arguments: Any, **named: Any) -> Future[Any]:
        future: Future[Any] = Future()
        try:
            future.set_result(task(*arguments, **named))
        except Exception as error:
            future.set_exception(error)
        return future


def nothing() -> None:
    """The set-up of workers that need none."""


@contextlib.contextmanager
def processes(
    jobs: int, begin: Callable[[], None] = nothing, method: str = "", graceful: bool = False, modules: Sequence[str] = ()
) -> Iterator[Engine]:
    """Start `jobs` processes that run the same code as this one: compiled or not, and with its mutants. Each calls `begin` first.

    They ignore Ctrl-C, which reaches the whole process group. The caller handles it: when the block ends, no other task begins.
    If it ends with an exception, the processes are killed. `graceful`: wait for them even then, because their tasks are short or
    ask `stopping`.

    `method`: by default, processes are forked, so that they need not import plugins again. That is only safe before threads are
    started; afterwards, give `spawn`.

    Without `FORKS`, processes are always spawned, and import the main script and the user's `modules` again. If they could not,
    as in a notebook, this process runs the tasks itself, and does not call `begin`."""
    hooks = []
    if FORKS:
        if not method or native.sources_changed():
            method = "fork"
    elif can_be_imported_again(modules):
        method, jobs = "spawn", min(jobs, MAX_SPAWNED)
        hooks = [finder for finder in sys.meta_path if getattr(finder, "changes_sources", False)]
    else:
        yield Engine(_ThisProcess(), 1, "", nothing, "1 process")
        return
    context: Any = multiprocessing.get_context(method)
    stop = context.Event()
    executor = ProcessPoolExecutor(jobs, context, _begin, (stop, native.active(), hooks, pickle.dumps(begin)))
    kill = not graceful
    try:
        with _interrupts_ignored(), forking_beside_threads():
            executor.submit(os.getpid).result()  # the first task makes the executor fork all processes
        yield Engine(executor, jobs, "", stop.set, f"{jobs} {'process' if jobs == 1 else 'processes'}")
        kill = False
    finally:
        stop.set()
        if kill:
            _kill_and_wait(executor)
        else:
            executor.shutdown(wait=True, cancel_futures=True)


def _kill_and_wait(executor: ProcessPoolExecutor) -> None:
    """`kill_workers` only sends the signals, and `shutdown` no longer waits after it. But the caller may now remove folders in
    which the workers have open files, so wait for the thread that collects the dead processes."""
    manager: Any = executor._executor_manager_thread  # the stubs give it a wrong type
    executor.kill_workers()
    if manager is not None:
        manager.join()


@contextlib.contextmanager
def threads(jobs: int) -> Iterator[Executor]:
    """Provide `jobs` threads, for tasks that each need a new process and start it themselves. When the block ends, for example at
    Ctrl-C, no other task begins."""
    executor = ThreadPoolExecutor(max(1, jobs))
    try:
        yield executor
    finally:
        executor.shutdown(cancel_futures=True)


@contextlib.contextmanager
def _interrupts_ignored() -> Iterator[None]:
    """Ignore SIGINT in this block, so that a process forked here is never interrupted, not even while it starts. Does nothing
    outside the main thread, because Python allows this only there."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)


# ---------------------------------------------------------------------------------------------------- in a worker process

_stop: Event | None = None


def _begin(stop: Event, compiled: bool, hooks: list[Any], begin: bytes) -> None:
    """`hooks`: the import hooks of the caller's mutants, unless this process has inherited them."""
    global _stop
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # instead of the main process's handler
    _stop = stop
    if not FORKS:
        threading.Thread(target=_end_with_parent, daemon=True).start()
    for hook in hooks:
        hook.install()
    if compiled:
        native.use()
    pickle.loads(begin)()


def _end_with_parent() -> None:
    """On Windows, a killed parent gets no chance to end its workers, and `os.getppid` does not show that it is gone."""
    parent = multiprocessing.parent_process()
    assert parent is not None
    parent.join()
    os._exit(1)


def stopping() -> bool:
    """Whether a task should return early with what it has (`Engine.stop`)."""
    return _stop is not None and _stop.is_set()
