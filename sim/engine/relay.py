"""Runs in a thread of a Dask worker, and passes tasks to child processes.

Workers get this file as text, so it imports nothing of the project, which they may lack or have in another version. A child
serves one caller, and is kept between tasks, because its imports take about as long as a batch of seeds.
"""

from __future__ import annotations

import socket
import subprocess
import sys
import threading
from multiprocessing import Pipe
from typing import Final

IDLE_S: Final = 10.0
"""A child ends after this long without a task. Callers do not announce their end, because they may be killed."""

_PROGRAM: Final = """
import platform, sys
from multiprocessing.connection import Connection

connection = Connection(int(sys.argv[1]))
sys.path[:] = sys.argv[3:]
try:
    from sim.engine import LOADED
except Exception as error:
    connection.send(f"cannot import ridethrough ({error}); install this version of it for {sys.executable}, or stop that worker")
    sys.exit()
if LOADED != sys.argv[2]:
    connection.send(
        "runs other code than the main process; bring it to the same commit or release, with the same Python version (it has "
        f"{platform.python_version()} at {sys.executable}), or stop that worker"
    )
    sys.exit()
connection.send("")
from sim.engine.process import serve

serve(connection)
"""


class _Child:
    def __init__(self, sources: str) -> None:
        self.connection, theirs = Pipe()
        with theirs:
            self.process = subprocess.Popen(
                [sys.executable, "-P", "-c", _PROGRAM, str(theirs.fileno()), sources, *sys.path],
                stdin=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
            )

    def prepare(self, setup: bytes) -> str:
        """Returns why the child cannot work, or an empty string."""
        refusal: str = self.connection.recv()
        return refusal or self.ask(setup).decode()

    def ask(self, message: bytes) -> bytes:
        self.connection.send_bytes(message)
        return self.connection.recv_bytes()

    def end(self) -> int:
        """Returns the exit code. A child exits as soon as its connection is closed."""
        self.connection.close()
        return self.process.wait()


_lock: Final = threading.Lock()
_idle: Final[dict[_Child, tuple[str, threading.Timer]]] = {}
"""Child -> its caller, and the timer that will end it."""


def run(caller: str, sources: str, setup: bytes, task: bytes) -> bytes | str:
    """Returns a child's answer to `task`, or a text that says why this worker cannot be used. `caller`: a random name. `sources`:
    the caller's `LOADED`. `setup`: the first message for a new child. Raises RuntimeError if the child dies, so that Dask tries
    again."""
    kept = _take(caller)
    child = kept or _Child(sources)
    try:
        if not kept and (refusal := child.prepare(setup)):
            child.end()
            return f"{_name()} {refusal}"
        answer = child.ask(task)
    except (EOFError, OSError):
        raise RuntimeError(f"a process of {_name()} ended with exit code {child.end()} (out of memory?)") from None
    timer = threading.Timer(IDLE_S, _expire, [child])
    timer.daemon = True
    with _lock:
        _idle[child] = caller, timer
        timer.start()
    return answer


def _take(caller: str) -> _Child | None:
    with _lock:
        child = next((child for child, (served, _) in _idle.items() if served == caller), None)
        if child is not None:
            _idle.pop(child)[1].cancel()
        return child


def _expire(child: _Child) -> None:
    with _lock:
        if _idle.pop(child, None) is None:
            return
    child.end()


def _name() -> str:
    from distributed import get_worker

    return f"the worker {get_worker().address} on {socket.gethostname()}"
