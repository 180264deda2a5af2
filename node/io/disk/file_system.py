"""Notices a data folder whose file system does not survive a power cut."""

import os
from pathlib import Path
from typing import Final

MOUNTS: Final = Path("/proc/self/mountinfo")
IN_MEMORY: Final = frozenset({"tmpfs", "ramfs", "devtmpfs", "rootfs"})


def kind_of(folder: Path) -> str:
    """Return the type of a folder's file system, such as `ext4`, or an empty string if it is not known."""
    try:
        device = folder.stat().st_dev
        mounts = MOUNTS.read_text(encoding="utf-8", errors="replace").splitlines()
    except OSError:
        return ""
    for line in mounts:  # see proc_pid_mountinfo(5)
        mount, _, source = line.partition(" - ")
        if mount.split(" ")[2:3] == [f"{os.major(device)}:{os.minor(device)}"]:
            return source.partition(" ")[0]
    return ""


def data_warnings(folder: Path) -> list[str]:
    """Return a warning if this data folder is kept in memory only."""
    kind = kind_of(folder)
    if kind not in IN_MEMORY:
        return []
    return [
        f"data: {folder} is on {kind}, which keeps files in memory only: a real power cut or a reboot erases the node's votes and"
        " acknowledged writes. Use a folder on a disk, unless this is an experiment"
    ]
