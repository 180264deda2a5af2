"""What a program can set on a file besides its content. All functions that take a path may raise OSError."""

import os
import stat
from pathlib import Path
from typing import NamedTuple


class Attributes(NamedTuple):
    """Those of a file right after a call that has set any of them. `position` and `time_us` are as in a `Call`."""

    position: int
    time_us: int
    file: str
    mode: int
    extended: dict[str, str]
    modified_ns: int | None
    """The time of the last modification, if the program has set it."""
    is_partial: bool
    """The program has also set something that a repair does not keep: the owner, a set-id bit, or a flag of `chattr`."""

    def lost_at(self, path: Path) -> list[str]:
        """Returns, in words, those that are different at a path."""
        status = path.lstat()
        differs = {
            "mode": status.st_mode != self.mode,
            "extended attributes": extended_attributes(path) != self.extended,
            "modification time": self.modified_ns not in (None, status.st_mtime_ns),
        }
        return [words for words in differs if differs[words]]

    def restore(self, path: Path) -> None:
        for key in extended_attributes(path).keys() - self.extended.keys():
            os.removexattr(path, key, follow_symlinks=False)
        for key, value in self.extended.items():
            os.setxattr(path, key, bytes.fromhex(value), follow_symlinks=False)
        if not path.is_symlink():
            path.chmod(stat.S_IMODE(self.mode))
        if self.modified_ns is not None:
            os.utime(path, ns=(self.modified_ns, self.modified_ns), follow_symlinks=False)


def extended_attributes(path: str | Path, follow: bool = False) -> dict[str, str]:
    """Returns those that a program without privileges can set, with their values in hexadecimal."""
    keys = [key for key in os.listxattr(path, follow_symlinks=follow) if key.startswith(("user.", "system.posix_acl"))]
    return {key: os.getxattr(path, key, follow_symlinks=follow).hex() for key in keys}
