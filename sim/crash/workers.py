"""The processes that record a run, try its cuts and look for causes: `python -m sim.crash`.

Each has mounts and a network of its own, so the caller keeps its namespaces, programs are reachable only on a private loopback,
and the kernel removes everything when the process ends.

`sim.engine` cannot serve here. Its pools reuse a process for many tasks, but a worker enters namespaces that it cannot leave.
They return one result for a task, but a worker keeps its disk from cut to cut, and each outcome must arrive at once to survive
Ctrl-C. And their processes are either forked from the caller, who may have threads, or import the caller's script again."""

from __future__ import annotations

import contextlib
import math
import os
import pickle
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from multiprocessing import Pipe
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any, Final

import cloudpickle

from sim.crash import machine
from sim.crash.subjects.subject import PLACE, CrashTestError, with_output
from sim.installation import module_command
from sim.local import system_calls as calls
from sim.local.process import tail
from sim.local.recorded_disk.device import Unsupported

CLIENT_OUTPUT: Final = "client.log"


class OutOfTime(Exception):
    pass


def in_workers(
    jobs: Sequence[Callable[[], Iterator[object]]], folder: Path, silence: float, deadline: float = math.inf
) -> Generator[Any, None, None]:
    """Run each job in a worker, and yield what they yield. `silence`: seconds after which they must be stuck. Raises
    OutOfTime at the `deadline`, which is a time of the monotonic clock."""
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
            ready = wait(list(workers), min(silence, deadline - time.monotonic()))
            if time.monotonic() >= deadline:
                raise OutOfTime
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


def _make_place() -> None:
    # The user's own folders stay, since the current folder or that for the results may be one of them.
    shared = PLACE.parent
    calls.cover(str(shared), [path.name for path in shared.iterdir() if path.is_dir() and path != PLACE], 0o1777)
    os.umask(0o022)
    PLACE.mkdir()


def main(caller: Connection, parent: int) -> None:
    """Receive the caller's module path and a job. Send what the job yields, and then None or a CrashTestError."""
    calls.end_with_parent()
    if os.getppid() != parent:
        return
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
