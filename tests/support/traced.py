"""Runs a Python program under the crash test's tracer, to see which calls on a folder reach the kernel. Needs no root, because
the tracer is the program's parent.

The tracer waits for all children of its process, so it gets a process of its own, which runs this file."""

import contextlib
import io
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from sim import system_calls
from sim.crash.record import ptrace, tracer
from sim.crash.recording.trace import Call, Trace, load_trace
from sim.installation import ROOT

SYNC_DELAY_S = 0.01
"""Each sync is held back for this long, so that an answer that does not wait for it arrives first, even on a fast disk."""
PATIENCE_S = 60
TRACING, REFUSED = b"tracing\n", b"refused\n"
"""The first line that the tracer prints."""


class CannotTrace(Exception):
    """This machine does not let a process trace its child."""


class TracedProgram:
    def __init__(self, process: subprocess.Popen[bytes], results: Path) -> None:
        self.process = process
        """The tracer. It passes SIGTERM on to the program, and ends when the program has ended."""
        self._results = results

    def wait(self) -> Trace:
        """Wait for the program's end, and return its calls."""
        self.process.communicate(timeout=PATIENCE_S)
        trace = load_trace(self._results)
        assert trace is not None, "the tracer has failed"
        return trace


@contextlib.contextmanager
def traced_python(folder: Path, *arguments: str | Path, ignored_call: str = "") -> Iterator[TracedProgram]:
    """Start Python with these arguments, and watch `folder`. The trace is stored beside that folder. Raises CannotTrace."""
    folder = folder.resolve()
    line = [sys.executable, "-P", __file__, folder, ignored_call, sys.executable, *arguments]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    with subprocess.Popen(line, cwd=ROOT, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
        try:
            if process.stdout.readline() == REFUSED:
                raise CannotTrace("needs ptrace and seccomp, on x86-64 or 64-bit Arm")
            yield TracedProgram(process, folder.parent)
        finally:
            process.kill()  # the kernel then kills the program, too


class _SlowSyncs:
    def before_sync(self, call: Call) -> None:
        time.sleep(SYNC_DELAY_S)

    def after(self, call: Call) -> None:
        pass


def _inode(path: str, follow: bool = False) -> str:
    return str(os.stat(path, follow_symlinks=follow).st_ino)


def _main(folder: Path, ignored_call: str, command: list[str]) -> None:
    system_calls.end_with_parent()
    tracer.file_identity = _inode  # the overlay file system of a container has no file handles
    watching = tracer.Tracer(folder, position=lambda: 0, written=io.BytesIO(), listener=_SlowSyncs())

    wait_end, start_end = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(start_end)
        if not os.read(wait_end, 1):
            os._exit(1)
        system_calls.drop_privileges()
        system_calls.filter_system_calls(ptrace.call_filter(ignored=[ignored_call]))
        os.execv(command[0], command)

    if ptrace.obstacle(own_child=True) or not ptrace.attach(child):
        os.write(sys.stdout.fileno(), REFUSED)
        return
    signal.signal(signal.SIGTERM, lambda number, _: os.kill(child, number))
    os.write(sys.stdout.fileno(), TRACING)
    os.write(start_end, b"1")
    ptrace.follow(watching.before_call)

    # Files outside the folder, such as the program's log, have no name in the trace.
    trace = watching.trace()
    trace.calls = [call for call in trace.calls if call.name]
    trace.save(folder.parent)


if __name__ == "__main__":
    _main(Path(sys.argv[1]), sys.argv[2], sys.argv[3:])
