"""Kills a function at each of its steps in the file system, to show that it is all or nothing.

    for folder in killed_at_each_step(lambda folder: write(folder / "out"), tmp_path):
        assert not (folder / "out").exists() or is_complete(folder / "out")

The function runs in a forked child, which ends as after SIGKILL: no `finally` runs and no buffer is flushed. A step is a call
from Python that changes a name, or opens or syncs a file to write it. This does not lose unsynced data; `sim.crash` does that.
"""

import fcntl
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
_WRITING = os.O_WRONLY | os.O_RDWR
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
            assert step > 1, "the action changed no file"
            return


def kill_at(step: int, action: Callable[[], object]) -> bool:
    """Run `action` in a child process, and kill it after this number of steps. Returns False if it finished before."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # about idle threads of other tests
        child = os.fork()
    if child == 0:
        code = 1
        try:
            count_step = _arm(step)
            action()
            count_step()  # everything is done, but nothing was reported
            code = 0
        except BaseException:
            os.write(2, traceback.format_exc().encode())
        finally:
            os._exit(code)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert code in (0, _KILLED), f"the action failed before step {step}; see the captured stderr"
    return code == _KILLED


def _arm(step: int) -> Callable[[], None]:
    """Make this process end before the step with this number. Returns a function that counts as a step."""
    steps = itertools.count()
    sys.dont_write_bytecode = True  # or an import would count

    def count_step() -> None:
        if next(steps) == step:
            os._exit(_KILLED)

    def watch(event: str, arguments: tuple[Any, ...]) -> None:
        if event in _CHANGES and not _changes_nothing(event, arguments):
            count_step()
        if event == "open" and not isinstance(arguments[0], int) and arguments[2] & _WRITING:
            count_step()
            # A file that was opened for writing is empty at first, and that is a step of its own.
            if arguments[2] & os.O_TRUNC and next(steps) == step:
                try:
                    os.close(os.open(arguments[0], arguments[2], 0o666))
                finally:
                    os._exit(_KILLED)

    def sync(descriptor: Any) -> None:
        # What a kill leaves does not depend on syncs, so they need not take time. But they follow writes, which are not seen.
        if fcntl.fcntl(descriptor, fcntl.F_GETFL) & _WRITING:
            count_step()

    os.fsync = os.fdatasync = sync
    sys.addaudithook(watch)
    return count_step


def _changes_nothing(event: str, arguments: tuple[Any, ...]) -> bool:
    """Return whether a call will fail, so that a kill before it would only repeat the next one."""
    if arguments[-1] != -1:  # the path is relative to a descriptor
        return False
    if event == "os.remove":
        return not os.path.lexists(arguments[0])
    return event == "os.mkdir" and os.path.lexists(arguments[0])
