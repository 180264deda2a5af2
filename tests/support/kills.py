"""Kills a function at each of its steps in the file system, to show that it is all or nothing.

    for folder in killed_at_each_step(lambda folder: write(folder / "out"), tmp_path):
        assert not (folder / "out").exists() or is_complete(folder / "out")

The function runs in a forked child, which ends as after SIGKILL: no `finally` runs and no buffer is flushed. A step is a call
from Python that changes or syncs a file or a name. This does not lose unsynced data; `sim.crash` does that.
"""

from __future__ import annotations

import itertools
import os
import shutil
import sys
import traceback
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

_KILLED = 77
_CHANGES = {"os.rename", "os.mkdir", "os.remove", "os.rmdir", "os.link", "os.symlink", "os.truncate", "os.chmod", "os.chown"}


def killed_at_each_step(action: Callable[[Path], object], scratch: Path, start: Path | None = None) -> Iterator[Path]:
    """Call `action` with a new folder in `scratch` again and again, and kill it one step later each time. Yields the folder after
    each kill. It begins empty, or as a copy of `start`. Fails if `action` raises, or has no step."""
    folder = scratch / "killed"
    for step in itertools.count():
        if start is None:
            folder.mkdir()
        else:
            shutil.copytree(start, folder, symlinks=True)
        killed = kill_at(step, lambda: action(folder))
        if killed:
            yield folder
        shutil.rmtree(folder)
        if not killed:
            assert step > 0, "the action changed no file"
            return


def kill_at(step: int, action: Callable[[], object]) -> bool:
    """Run `action` in a child process, and kill it after this number of steps. Returns False if it finished before."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # about idle threads of other tests
        child = os.fork()
    if child == 0:
        code = 1
        try:
            _arm(step)
            action()
            code = 0
        except BaseException:
            os.write(2, traceback.format_exc().encode())
        finally:
            os._exit(code)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert code in (0, _KILLED), f"the action failed before step {step}; see the captured stderr"
    return code == _KILLED


def _arm(step: int) -> None:
    steps = itertools.count()
    sys.dont_write_bytecode = True  # or an import would count

    def watch(event: str, arguments: tuple[Any, ...]) -> None:
        opens = event == "open" and not isinstance(arguments[0], int) and arguments[2] & (os.O_WRONLY | os.O_RDWR)
        if (opens or event in _CHANGES) and next(steps) == step:
            os._exit(_KILLED)
        # A file that was opened for writing is empty at first, and that is a step of its own.
        if opens and arguments[2] & os.O_TRUNC and next(steps) == step:
            try:
                os.close(os.open(arguments[0], arguments[2], 0o666))
            finally:
                os._exit(_KILLED)

    def sync(_descriptor: Any) -> None:
        # What a kill leaves does not depend on syncs, so they need not take time.
        if next(steps) == step:
            os._exit(_KILLED)

    os.fsync = os.fdatasync = sync  # type: ignore[assignment]
    sys.addaudithook(watch)
