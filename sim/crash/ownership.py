"""Under sudo, gives what a test has made to the user who called it."""

import contextlib
import os
import stat
from pathlib import Path

from sim.crash.recording.recorded_run import WRITE_BACK
from sim.foreign import sandbox


class Handover:
    """Make it before the folder of the results. Whatever exists at that time keeps its owner. `out`: that folder, or the one in
    which it will be made. `recording`: a folder to which the test may add files."""

    def __init__(self, out: str | Path, recording: str | Path | None) -> None:
        self._out = Path(out)
        self._real_out = Path(os.path.realpath(out))
        self._new_folders = [path for path in (self._real_out, *self._real_out.parents) if not os.path.lexists(path)]
        recordings = [] if recording is None else [Path(os.path.realpath(recording), part) for part in (".", WRITE_BACK)]
        self._earlier_names = {folder: _names(folder) for folder in recordings}

    def finish(self, results: Path) -> None:
        """Call it when nothing more is written. A file system that has no owners is no error."""
        if os.geteuid() != 0 or os.environ.get("SUDO_UID") != str(sandbox.user()[0]):
            return
        if results == self._out:
            new = [self._real_out / name for name in _names(self._real_out)]
        else:
            new = [self._real_out / results.name]
        new += [folder / name for folder, earlier in self._earlier_names.items() for name in _names(folder) - earlier]
        for path in [*new, *self._new_folders]:
            with contextlib.suppress(OSError), contextlib.ExitStack() as opened:
                parent = None
                for name in path.parent.parts:  # one at a time, because none of them may have become a link
                    parent = os.open(name, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
                    opened.callback(os.close, parent)
                _give(path.name, parent, with_content=path in new)


def _names(folder: Path) -> set[str]:
    try:
        return set(os.listdir(folder))
    except OSError:
        return set()


def _give(name: str, parent: int | None, with_content: bool) -> None:
    """A folder comes after its content, so that its new owner cannot change what is still to be given."""
    found = os.lstat(name, dir_fd=parent)
    is_folder = stat.S_ISDIR(found.st_mode)
    if is_folder and with_content:
        folder = os.open(name, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
        try:
            for entry in os.listdir(folder):
                with contextlib.suppress(OSError):
                    _give(entry, folder, with_content)
        finally:
            os.close(folder)
    if is_folder or found.st_nlink == 1:  # a file with a second name is not one of ours
        os.chown(name, *sandbox.user(), dir_fd=parent, follow_symlinks=False)
