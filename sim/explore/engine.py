"""Runs batches of seeds (one simulated run each) in local processes or on a dask.distributed cluster. Both of these engines
provide a `concurrent.futures.Executor`."""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import pickle
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Any

from sim import native
from sim.engine import EngineError as EngineError
from sim.engine import connected
from sim.explore import spawned, worker
from sim.explore.request import Request
from sim.explore.sources import fingerprint


@dataclass(slots=True)
class Engine:
    """Runs batches. `slots`: how many run at once. `code`: the expected fingerprint of the workers' sources; empty if they cannot
    differ. `stop`: ends batches after their current seed, if the engine supports this. `words`: describes the engine."""

    executor: Executor
    slots: int
    code: str
    stop: Callable[[], None]
    words: str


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


def cores() -> int:
    """Returns how many processor cores this process may use."""
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


@contextlib.contextmanager
def processes(jobs: int, request: Request, method: str = "") -> Iterator[Engine]:
    """Start local worker processes. At the end of the `with` block, they finish their current seed and end. `method`: `fork` or
    `spawn`; empty: `fork` if the system supports it."""
    # Forked processes need not import the plugins again. Forking is safe here, because no thread has been started yet.
    usual = "fork" if "fork" in multiprocessing.get_all_start_methods() else "spawn"
    context: Any = multiprocessing.get_context(method or usual)
    stop = context.Event()
    executor = ProcessPoolExecutor(jobs, context, spawned.begin, (stop, native.active(), pickle.dumps(request)))
    try:
        with _interrupts_ignored():
            executor.submit(os.getpid).result()  # the first job makes the executor fork all processes
        yield Engine(executor, jobs, "", stop.set, f"{jobs} {'process' if jobs == 1 else 'processes'}")
    finally:
        stop.set()
        executor.shutdown(wait=True, cancel_futures=True)


@contextlib.contextmanager
def cluster(address: str, request: Request) -> Iterator[Engine]:
    """Connect to a dask.distributed cluster. `address`: that of its scheduler. The workers get the request's own modules.
    Raises EngineError."""
    with connected(address, modules=request.modules(), begin=partial(worker.begin_remote, request)) as (executor, threads):
        yield Engine(executor, threads, fingerprint(request.modules()), lambda: None, f"{threads} workers at {address}")


def start(request: Request, seeds: int, jobs: int | None, address: str | None) -> contextlib.AbstractContextManager[Engine]:
    """Returns the `cluster` at `address`, or else `jobs` local `processes` (default: one per core), at most one per seed."""
    return cluster(address, request) if address else processes(min(jobs or cores(), seeds), request)
