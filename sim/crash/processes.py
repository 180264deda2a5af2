"""Starts the workers of `worker.py`, and passes on what they find.

`sim.engine` cannot serve here. Its pools reuse a process for many tasks, but a worker enters namespaces that it cannot leave.
They return one result for a task, but a worker keeps its disk from cut to cut, and each outcome must arrive at once to survive
Ctrl-C. And their processes are either forked from the caller, who may have threads, or import the caller's script again."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Callable, Generator, Iterator, Sequence
from multiprocessing import Pipe
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any, Final

import cloudpickle

from sim.crash.subject import CrashTestError, with_output
from sim.installation import module_command
from sim.local.process import tail

CLIENT_OUTPUT: Final = "client.log"


def in_workers(jobs: Sequence[Callable[[], Iterator[object]]], folder: Path, silence: float) -> Generator[Any, None, None]:
    """Run each job in a worker, and yield what they yield. `silence`: seconds after which they must be stuck."""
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
            ready = wait(list(workers), silence)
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
