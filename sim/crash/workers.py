"""The processes that record a run, try its cuts and look for causes. `sim.crash.forker` starts them.

Each has mounts and a network of its own, so the caller keeps its namespaces, programs are reachable only on a private loopback,
and the kernel removes everything when the process ends.

`sim.engine` cannot serve here. Its pools reuse a process for many tasks, but a worker enters namespaces that it cannot leave.
They return one result for a task, but a worker keeps its disk from cut to cut, and each outcome must arrive at once to survive
Ctrl-C. And their processes are either forked from the caller, who may have threads, or import the caller's script again."""

import contextlib
import os
import pickle
import sys
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from multiprocessing import Pipe
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any, Final

from sim import system_calls as calls
from sim.crash import machine, pickling
from sim.crash.forker import Forker
from sim.crash.subjects.subject import PLACE, CrashTestError, with_output
from sim.foreign.recorded_disk.device import Unsupported
from sim.local.process import tail

CLIENT_OUTPUT: Final = "client.log"


class OutOfTime(Exception):
    pass


class _Worker:
    def __init__(self, forker: Forker) -> None:
        self._forker = forker
        self._code: int | None = None
        self.connection, theirs = Pipe()
        with theirs:
            try:
                self._pid = forker.fork(theirs)
            except EOFError, OSError:
                self._code = forker.close()  # the connection ends at once, which is reported like the end of any worker

    def close(self) -> int:
        """End the worker. Returns its exit code."""
        if self._code is None:
            try:
                self._code = self._forker.end(self._pid)
            except EOFError, OSError:
                self._code = self._forker.close()
        self.connection.close()
        return self._code


class Workers:
    """`folder`: gets their output. `silence_s`: the time without a message after which they must be stuck."""

    def __init__(self, folder: Path, silence_s: float) -> None:
        self._log = folder / CLIENT_OUTPUT
        self._silence_s = silence_s
        self._forker: Forker | None = None

    def close(self) -> None:
        if self._forker:
            self._forker.close()

    def run(self, jobs: Sequence[Callable[[], Iterator[object]]], deadline: float) -> Generator[Any]:
        """Run each job in a worker, and yield what they yield. Raises OutOfTime at the `deadline` of the monotonic clock."""
        try:
            pickles = [pickling.dumps(job) for job in jobs]
        except Exception as error:
            raise CrashTestError(f"the system cannot be copied to another process: {error}; keep connections out of it") from None
        self._forker = self._forker or Forker(self._log)
        with contextlib.ExitStack() as stack:
            workers: dict[Any, _Worker] = {}
            for _ in jobs:
                worker = _Worker(self._forker)
                stack.callback(worker.close)
                workers[worker.connection] = worker
            for connection, job in zip(workers, pickles, strict=True):
                with contextlib.suppress(ConnectionError):  # reported below
                    connection.send((sys.path, job))
            while workers:
                ready = wait(list(workers), min(self._silence_s, deadline - time.monotonic()))
                if time.monotonic() >= deadline:
                    raise OutOfTime
                if not ready:
                    raise CrashTestError(f"nothing has happened for {self._silence_s:g} s; does install() or command() hang?")
                for connection in ready:
                    if (message := self._receive(workers[connection])) is None:
                        del workers[connection]
                    else:
                        yield message

    def _receive(self, worker: _Worker) -> object:
        try:
            message = worker.connection.recv()
        except EOFError, ConnectionError:
            text = f"a worker process ended with code {worker.close()}"
            raise CrashTestError(with_output(text, tail(self._log, 0, 10))) from None
        if isinstance(message, CrashTestError):
            raise message
        return message


def _make_place() -> None:
    # The user's own folders stay, since the current folder or that for the results may be one of them.
    shared = PLACE.parent
    calls.cover(str(shared), [path.name for path in shared.iterdir() if path.is_dir() and path != PLACE], 0o1777)
    os.umask(0o022)
    PLACE.mkdir()


def work(caller: Connection) -> None:
    """Receive the caller's module path and a job. Send what the job yields, and then None or a CrashTestError."""
    sys.path[:], job = caller.recv()
    try:
        machine.isolate()
        _make_place()
        for result in pickle.loads(job)():
            caller.send(result)
    except CrashTestError as error:
        caller.send(error)
    except (Unsupported, OSError) as error:
        caller.send(CrashTestError(error.strerror if isinstance(error, OSError) and not error.filename else str(error)))
    else:
        caller.send(None)
