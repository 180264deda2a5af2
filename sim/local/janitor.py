"""Temporary cluster folders that are removed even if their program is killed.

A small process, the janitor, waits for the end of that program. The supervisor cannot do this, because the folder also exists
while none runs. The janitor runs this file as a script, so it imports only the standard library.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

_POLL_SECONDS: Final = 0.1
_ATTEMPTS: Final = 20

_janitors: dict[Path, subprocess.Popen[bytes]] = {}


def make(lock: Path) -> Path:
    """Create a temporary folder that exists until `remove` is called or this process ends. `lock`: a file, relative to the
    folder; the folder is not removed while a process holds its lock."""
    folder = Path(tempfile.mkdtemp(prefix="ridethrough-")).resolve()
    try:
        _janitors[folder] = subprocess.Popen(
            [sys.executable, "-I", "-S", __file__, str(os.getpid()), str(folder), str(lock)],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True,
        )  # fmt: skip
    except BaseException:
        folder.rmdir()
        raise
    return folder


def remove(folder: Path) -> None:
    """Remove a folder that `make` has created, and end its janitor."""
    _delete(folder)
    janitor = _janitors.pop(folder)
    janitor.kill()
    janitor.wait()


def _delete(folder: Path) -> None:
    for _ in range(_ATTEMPTS):  # a process that is just ending may still create a file
        shutil.rmtree(folder, ignore_errors=True)
        if not folder.exists():
            return
        time.sleep(_POLL_SECONDS)


def _watch(parent: int, folder: Path, lock: Path) -> None:
    while os.getppid() == parent:
        time.sleep(_POLL_SECONDS)
    with contextlib.suppress(OSError), (folder / lock).open("rb") as held:
        fcntl.flock(held, fcntl.LOCK_EX)
    _delete(folder)


if __name__ == "__main__":
    _watch(int(sys.argv[1]), Path(sys.argv[2]), Path(sys.argv[3]))
