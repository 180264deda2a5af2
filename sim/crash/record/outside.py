"""Notes the files that a program changes outside the test's disk. No cut can damage them, so a pass must name them."""

import os
import re
import stat
from typing import Final

from sim.crash.record import requests, tracee
from sim.crash.record.ptrace import AfterCall
from sim.crash.recording.trace import Op

MAX_FILES: Final = 10_000
_NOISE: Final = re.compile(
    r"""
    ^/(proc|sys)/ | \ \(deleted\)$                            # the kernel's settings, and files without a name
    | /__pycache__/ | \.pyc(\.\d+)?$ | /\.pytest_cache/       # Python
    | /hsperfdata_[^/]*/                                      # Java
    | /(node|v8)-compile-cache[^/]*/ | /\.npm/_logs/          # Node
    | /go-build\d*/ | /go/telemetry/                          # Go
    | \.pid$ | /\.s\.PGSQL\.\d+\.lock$                        # these mean nothing once their process has ended
    """,
    re.VERBOSE,
)
_PROBABLY_NO_DATA: Final = re.compile(r"(?i)[./_-](logs?|out|err|lock|cache)([./]|$)")
"""Such files are named last. They are not left out, because a write-ahead log has such a name, too."""


class OutsideFiles:
    """`folder`: the data folder. All paths are real ones, so it does not matter through which links the program has come."""

    def __init__(self, folder: str) -> None:
        self._inside = f"{folder}/"
        self._changed: set[str] = set()
        self._synced: set[str] = set()
        self._removed: set[str] = set()
        """Only files that the run has not written, and that were therefore no temporary ones."""

    def paths(self) -> list[str]:
        """Returns the result when the program has ended, with the likeliest data first. A file that is gone again counts only
        if it was synced, as a journal is. The program's shared memory is gone, too, because it ends with the sandbox."""
        paths = {*filter(_can_hold_data, self._changed), *self._synced, *self._removed}
        return sorted(paths, key=lambda path: (path not in self._synced, bool(_PROBABLY_NO_DATA.search(path)), path))

    def follow(self, request: requests.Request | None) -> AfterCall | None:
        """Returns what to do if the call succeeds. Raises OSError."""
        match request:
            case requests.Write() | requests.Rewrite() | requests.Resize():
                return self._change_open_file(request.descriptor)
            # `mprotect` can make such a mapping writable later, even if it is not yet.
            case requests.Map(descriptor) if tracee.cursor_and_flags(descriptor)[1] & os.O_RDWR:
                return self._change_open_file(descriptor)
            case requests.Sync(Op.SYNC, str(descriptor)):
                path = os.readlink(descriptor)
                if path in self._changed and _can_hold_data(path):
                    return self._adding(self._synced, path)
            case requests.Open(path, flags) if flags & os.O_TRUNC or not os.path.lexists(path):
                return self._adding(self._changed, path)
            case requests.ChangeByPath(Op.REMOVE, path):
                if path in self._changed:
                    return lambda _: self._changed.discard(path)
                if _can_hold_data(path):
                    return self._adding(self._removed, path)
            case requests.ChangeByPath(Op.RENAME, path, source) if self._is_outside(path):
                return lambda _: self._rename(source, path)
            case requests.ChangeByPath(_, path):
                return self._adding(self._changed, path)
        return None

    def _is_outside(self, path: str) -> bool:
        return not path.startswith(self._inside) and not _NOISE.search(path)

    def _change_open_file(self, descriptor: str) -> AfterCall | None:
        path = os.readlink(descriptor)
        # A pipe or a socket has a name such as `pipe:[12]`.
        return self._adding(self._changed, path) if path.startswith("/") else None

    def _adding(self, paths: set[str], path: str) -> AfterCall | None:
        if path in paths or len(self._changed) >= MAX_FILES or len(paths) >= MAX_FILES or not self._is_outside(path):
            return None
        return lambda _: paths.add(path)

    def _rename(self, source: str, target: str) -> None:
        self._changed.add(source)
        for paths in (self._changed, self._synced):
            moved = paths & {source}
            if os.path.isdir(target):
                moved |= {path for path in paths if path.startswith(f"{source}/")}
            paths -= moved
            paths |= {target + path.removeprefix(source) for path in moved}


def _can_hold_data(path: str) -> bool:
    try:
        return stat.S_IFMT(os.lstat(path).st_mode) in (stat.S_IFREG, stat.S_IFLNK, stat.S_IFBLK)
    except OSError:
        return False
