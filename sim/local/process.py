"""Processes on this machine: starts them so that they cannot outlive their parent, and detects their end."""

import contextlib
import ctypes
import json
import os
import select
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, TypedDict

import trio

from node import system
from node.io import private_files
from sim.json_lines import NewLines

_PR_SET_PDEATHSIG: Final = 1
_SYS_PIDFD_OPEN: Final = 434
"""The number of this system call on every architecture but Alpha and MIPS."""
_POLL_SECONDS: Final = 0.01
TAIL_LINES: Final = 5
MAX_LOG_BYTES: Final = 8 << 20
"""A node writes about this much in four days if one of its peers is down."""


def now_us() -> int:
    """Return the time in microseconds of CLOCK_MONOTONIC, which can be compared between processes of one machine."""
    return time.monotonic_ns() // 1000


def die_with(parent: int) -> None:
    """Make the kernel kill this process when its parent dies. Ends this process if `parent` is already gone.

    For the kernel, the parent is the thread that forked. So a child must be started from a thread that lives as long as
    the process: the main thread, never a worker of `trio.to_thread`.
    """
    if system.c_library().prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0) != 0 or os.getppid() != parent:
        os._exit(111)


def tie_to_this_process() -> Callable[[], None]:
    """Return a `preexec_fn` that makes the child end with the current process."""
    parent = os.getpid()
    return lambda: die_with(parent)


@contextlib.contextmanager
def _end_descriptor(pid: int) -> Iterator[int | None]:
    """Provide a file descriptor that becomes readable when a process ends. None: there is no such process, or the kernel (before
    Linux 5.3) or a container's filter refuses; the caller must then poll.

    `os.pidfd_open` is missing from a Python that was built with old kernel headers, as conda-forge's are.
    """
    descriptor = system.c_library().syscall(ctypes.c_long(_SYS_PIDFD_OPEN), ctypes.c_long(pid), ctypes.c_long(0))
    if descriptor < 0:
        yield None
        return
    try:
        yield descriptor
    finally:
        os.close(descriptor)


class NodeProcess:
    """A child process with its own session and process group. Its stdout and stderr are appended to `log`."""

    def __init__(self, command: Sequence[str], log: Path) -> None:
        """Start the process. Raises OSError if the program or the log cannot be opened."""
        with open(log, "ab", opener=private_files.opener) as output:
            self.log = log
            self.log_start = output.tell()  # the bytes before this are from earlier processes of the node
            self.started_at = now_us()
            self._child = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
                preexec_fn=tie_to_this_process(),
                # Allow bytecode caching even if this machine disables it. Otherwise every start would compile all modules
                # again.
                env={**os.environ, "PYTHONUNBUFFERED": "1", "PYTHONDONTWRITEBYTECODE": ""},
            )
        self.pid = self._child.pid
        self._new_lines = NewLines(log, self.log_start)

    async def wait(self) -> int:
        """Wait until the process ends. Returns its exit code, or minus the signal's number if it was killed."""
        if self._child.poll() is None:
            await gone(self.pid)
        return self._child.wait()

    @property
    def alive(self) -> bool:
        """Whether the child itself is still running."""
        return self._child.poll() is None

    def signal_group(self, number: int) -> None:
        """Send a signal to the child and all processes in its group."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.pid, number)

    async def kill_group(self, seconds: float = 5) -> bool:
        """Kill the whole process group and wait until it is gone. Returns False if a process is left after `seconds`."""
        with trio.move_on_after(seconds):
            while True:
                try:
                    os.killpg(self.pid, signal.SIGKILL)
                    os.waitpid(-self.pid, os.WNOHANG)  # orphans of the group become children of this process
                except ProcessLookupError:
                    return True
                except ChildProcessError:
                    pass
                await trio.sleep(_POLL_SECONDS)
        return False

    def kill_and_reap(self) -> None:
        """Kill the process group and block until the child has ended. Used when the supervisor ends."""
        self.signal_group(signal.SIGKILL)
        self._child.wait()

    def rotate_log(self) -> None:
        """If the log has reached `MAX_LOG_BYTES`, move its lines to `older_log`, in place of the ones there. Raises OSError.

        The process cannot open its standard output again, so the file is copied and emptied. A line that is written between
        these two steps is lost."""
        if self.log.stat().st_size < MAX_LOG_BYTES:
            return
        with self.log.open("r+b") as log, open(older_log(self.log), "wb", opener=private_files.opener) as older:
            shutil.copyfileobj(log, older)
            older.flush()  # on a full disk, the log stays
            log.truncate(0)
        self.log_start = self._new_lines.position = 0

    def new_lines(self) -> list[dict[str, Any]]:
        """Return the JSON objects that were added to the log since the last call."""
        return self._new_lines.read()

    def tail(self, lines: int = TAIL_LINES) -> list[str]:
        """Return the last lines that this process wrote; none if its log was renamed or deleted."""
        return tail(self.log, self.log_start, lines)


def older_log(log: Path) -> Path:
    """Return the file with the lines before those of `log`. It exists only after a rotation."""
    return log.with_name(f"{log.name}.1")


def tail(log: Path, start: int, lines: int) -> list[str]:
    """Return the last lines of a log, but nothing from before the offset `start`; none if it cannot be read."""
    text = ""
    with contextlib.suppress(OSError), log.open("rb") as file:
        end = file.seek(0, os.SEEK_END)
        file.seek(max(start, end - 16_384))
        text = file.read(16_384).decode("utf-8", "replace")
    return text.splitlines()[-lines:]


class Ending(TypedDict):
    """The exit code of a process, and the last lines of its log."""

    code: int
    tail: list[str]


def ended(exit_: Ending) -> str:
    """Describe how a node's process ended."""
    return f"ended with code {exit_['code']}: {_last_message(exit_['tail'])}"


def _last_message(lines: Sequence[str]) -> str:
    """Return the last line of plain text. If there is none, return the reason, error or event of the last JSON line."""
    from_json = ""
    for line in reversed(lines):
        try:
            event = json.loads(line)
        except ValueError, RecursionError:
            event = None
        if not isinstance(event, dict):
            if line.strip():
                return line.removeprefix("ridethrough: ").strip()
        elif not from_json:
            from_json = str(event.get("reason") or event.get("error") or event.get("event") or line)
    return from_json or "no output"


def stat_fields(pid: int) -> list[str]:
    """Return the fields of /proc/PID/stat, beginning with the third one, the process state. The list is empty if there is no such
    process."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return []
    return stat.rpartition(")")[2].split()


def is_alive(pid: int) -> bool:
    """Return whether a process exists and is not a zombie."""
    return stat_fields(pid)[:1] not in ([], ["Z"], ["X"])


def is_stopped(pid: int) -> bool:
    """Return whether a process is stopped by a signal."""
    return stat_fields(pid)[:1] == ["T"]


async def gone(pid: int) -> None:
    """Wait until a process has ended. It need not be a child."""
    with _end_descriptor(pid) as descriptor:
        if descriptor is not None:
            try:
                await trio.lowlevel.wait_readable(descriptor)
            finally:
                trio.lowlevel.notify_closing(descriptor)
            return
    while is_alive(pid):
        await trio.sleep(_POLL_SECONDS)


def wait_gone(pid: int, seconds: float) -> bool:
    """Wait, blocking, until a process is gone. It need not be a child. Returns False after `seconds`."""
    with _end_descriptor(pid) as descriptor:
        if descriptor is not None:
            poll = select.poll()
            poll.register(descriptor, select.POLLIN)
            return bool(poll.poll(int(seconds * 1000))) or not is_alive(pid)
    deadline = time.monotonic() + seconds
    while is_alive(pid) and time.monotonic() < deadline:
        time.sleep(_POLL_SECONDS)
    return not is_alive(pid)
