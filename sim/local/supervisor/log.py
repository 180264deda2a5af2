"""The file `supervisor.log`, which has the supervisor's output. It tells other processes why a supervisor has ended."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import sys
from pathlib import Path
from typing import Final

LOG_FILE: Final = "supervisor.log"
_STARTED: Final = re.compile(r"^supervisor (\d{1,9}) has started\n", re.MULTILINE)
_REASON: Final = "supervisor ends: "
_TAIL_BYTES: Final = 1 << 18


def note_start() -> None:
    """Record that this process is the folder's supervisor. Earlier lines are from other ones."""
    _write(f"supervisor {os.getpid()} has started")


def note_end(reason: str) -> None:
    """Record why this supervisor ends, unless it was asked to by `down`."""
    _write(_REASON + " ".join(reason.split()))


def _write(line: str) -> None:
    with contextlib.suppress(OSError):  # a cluster also runs on a full disk
        os.write(sys.stderr.fileno(), f"{line}\n".encode(errors="replace"))


def read(folder: Path, start: int = 0) -> str:
    """Return the end of the log, from the byte `start` on at the earliest."""
    try:
        with (folder / LOG_FILE).open("rb") as log:
            log.seek(max(start, log.seek(0, os.SEEK_END) - _TAIL_BYTES))
            return log.read().decode(errors="replace")
    except OSError:
        return ""


def last_run(folder: Path) -> tuple[int | None, str]:
    """Return the process id of the latest supervisor, and its output. (None, "") if the log shows none."""
    parts = _STARTED.split(read(folder))
    return (int(parts[-2]), parts[-1]) if len(parts) > 1 else (None, "")


def noted_reason(output: str) -> str:
    """Return what a supervisor with this output has given to `note_end`, or an empty text."""
    return next((line.removeprefix(_REASON) for line in reversed(output.splitlines()) if line.startswith(_REASON)), "")


def sudden_end(output: str, code: int | None) -> str:
    """Describe the end of a supervisor that could not note a reason. `code`: as in `Popen.returncode`; None if unknown."""
    if code is None:
        how = "it was killed or crashed, or the machine was restarted"
    elif code < 0:
        how = f"it was killed by signal {-code} ({signal.strsignal(-code)})"
    else:
        how = f"it exited with code {code}"
    lines = [line.strip() for line in output.splitlines() if line.strip()]
    return f"{how}; its last message: {lines[-1]}" if lines else how
