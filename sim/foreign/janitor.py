"""Temporary folders that are removed even if their program is killed.

A small process, the janitor, waits for the end of that program. The supervisor cannot do this, because the folder also exists
while none runs. If the janitor is killed too, `clean` removes the folder. It knows the folder by a mark in it, and that it is
abandoned because nobody holds the mark's lock.
"""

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

from sim.system_calls import leave_private_mounts

_PREFIX: Final = "ridethrough-"
_MARK: Final = ".ridethrough-temporary"
"""A file that contains the argument `lock` of `make`."""
_POLL_SECONDS: Final = 0.1
_ATTEMPTS: Final = 20

_janitors: dict[Path, tuple[subprocess.Popen[bytes], int]] = {}
"""Folder -> its janitor, and the descriptor that holds the lock of its mark."""


def _forget_in_child() -> None:
    """The folders stay the parent's. A child neither removes them, nor keeps them from being removed."""
    for janitor, mark in _janitors.values():
        janitor.returncode = 0  # or Python would warn that it still runs
        os.close(mark)
    _janitors.clear()


os.register_at_fork(after_in_child=_forget_in_child)


def bare_python(module: str) -> list[str]:
    """Return the command line that calls `main` of one of our modules that needs only the standard library. It starts quickly."""
    code = ["import sys"]
    for name, folder in zip(("sim.foreign", "sim"), Path(__file__).parents, strict=False):  # without running their `__init__.py`
        code.append(f"package = sys.modules[{name!r}] = type(sys)({name!r}); package.__path__ = [{str(folder)!r}]")
    return [sys.executable, "-I", "-S", "-c", "; ".join([*code, f"from {module} import main; main()"])]


def make(lock: Path | None = None) -> Path:
    """Create a temporary folder that exists until `remove` is called or this process ends. `lock`: a file, relative to the
    folder; the folder is not removed while a process holds its lock."""
    folder = Path(tempfile.mkdtemp(prefix=_PREFIX)).resolve()
    with contextlib.ExitStack() as undo:
        undo.callback(_delete, folder)
        mark = os.open(folder / _MARK, os.O_WRONLY | os.O_CREAT, 0o600)
        undo.callback(os.close, mark)
        fcntl.flock(mark, fcntl.LOCK_EX)
        os.write(mark, os.fsencode(lock or "") + b"\n")
        janitor = subprocess.Popen(
            [*bare_python(__name__), str(os.getpid()), str(folder)],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True,
            preexec_fn=leave_private_mounts,
        )  # fmt: skip
        _janitors[folder] = janitor, mark
        undo.pop_all()
    return folder


def remove(folder: Path) -> None:
    """Remove a folder that `make` has created, and end its janitor. Does nothing in a forked child of its creator."""
    if folder not in _janitors:
        return
    _delete(folder)
    janitor, mark = _janitors.pop(folder)
    janitor.kill()
    janitor.wait()
    os.close(mark)


def clean() -> tuple[list[Path], list[Path]]:
    """Remove the folders that `make` has created for this user and that nothing uses any more. Returns those that are gone,
    and those that could not be removed."""
    removed: list[Path] = []
    stuck: list[Path] = []
    for folder in sorted(Path(tempfile.gettempdir()).glob(f"{_PREFIX}*")):
        with contextlib.suppress(OSError):  # it has no mark, or is in use
            if folder.is_symlink() or folder.stat().st_uid != os.geteuid():
                continue
            with (folder / _MARK).open("rb") as mark:
                fcntl.flock(mark, fcntl.LOCK_SH | fcntl.LOCK_NB)
                if not mark.read():
                    continue  # it is just being made
            _wait_for_lock(folder, fcntl.LOCK_NB)
            (removed if _delete(folder) else stuck).append(folder)
    return removed, stuck


def _wait_for_lock(folder: Path, flags: int = 0) -> None:
    with contextlib.suppress(FileNotFoundError):
        if lock := os.fsdecode((folder / _MARK).read_bytes().strip()):
            with (folder / lock).open("rb") as held:
                fcntl.flock(held, fcntl.LOCK_EX | flags)


def _delete(folder: Path) -> bool:
    for _ in range(_ATTEMPTS):  # a process that is just ending may still create a file
        for inner in folder.glob("*/"):  # first, so that the mark is still there if this is interrupted
            shutil.rmtree(inner, ignore_errors=True)
        shutil.rmtree(folder, ignore_errors=True)
        if not folder.exists():
            return True
        for parent, names, _files in os.walk(folder):  # a program may have left a folder read-only
            for inner in (Path(parent, name) for name in names):
                with contextlib.suppress(OSError):
                    if os.geteuid() != 0 and not inner.is_symlink():
                        inner.chmod(0o700)
        time.sleep(_POLL_SECONDS)
    return False


def main() -> None:
    """Be the janitor. Arguments: the id of the process to wait for, and the folder."""
    parent, folder = int(sys.argv[1]), Path(sys.argv[2])
    while os.getppid() == parent:
        time.sleep(_POLL_SECONDS)
    with contextlib.suppress(OSError):
        _wait_for_lock(folder)
    _delete(folder)
