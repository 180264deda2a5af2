"""Importing this module takes from the process what only Linux has. That finds our own uses; it is no test on another system."""

import mmap
import os
import re
import resource
import select
import shutil
import signal
import socket
import sys
import sysconfig
import tempfile
import time
import types
from typing import Any

# These choose what their system has, and really run on Linux here.
import numpy  # noqa: F401
import trio

GONE = {
    os: r"pidfd_.*|sched_(?!yield).*|SCHED_.*|O_(DIRECT|PATH|NOATIME|TMPFILE)|fdatasync|posix_fa.*|POSIX_FADV.*|eventfd.*|EFD_.*|"
    r"memfd_create|pipe2|.*xattr|unshare|setns|CLONE_.*|splice|copy_file_range|getrandom|waitid|[gs]etres[ug]id",
    select: r"epoll|EPOLL.*|POLLRDHUP",
    time: r"CLOCK_(BOOTTIME|TAI)|pthread_getcpuclockid",
    signal: r"pidfd_.*|sigtimedwait|sigwaitinfo|SIGPWR|SIGRT.*",
    socket: r"TCP_(INFO|CORK|QUICKACK|KEEPIDLE|USER_TIMEOUT)|SO_PEERCRED|SOCK_(CLOEXEC|NONBLOCK)|AF_NETLINK|MSG_MORE",
    mmap: r"MADV_(REMOVE|.*HUGEPAGE|DONTFORK)|MAP_POPULATE",
    resource: r"prlimit|RUSAGE_THREAD",
}
C_NAMES = {
    "libc.so.6",
    "prctl",
    "memfd_create",
    "unshare",
    "setns",
    "syncfs",
    "timerfd_create",
    "mallopt",
    "malloc_trim",
    "umount2",
}


def _refuse(event: str, arguments: tuple[Any, ...]) -> None:
    if event in ("open", "os.listdir", "os.scandir") and re.match(r"/(proc|sys|dev/shm)\b", str(arguments[0])):
        raise FileNotFoundError(2, "No such file or directory", arguments[0])
    if event in ("ctypes.dlopen", "ctypes.dlsym") and arguments[-1] in C_NAMES:
        raise (OSError if event == "ctypes.dlopen" else AttributeError)(arguments[-1])


sysconfig.get_config_vars()  # their file is named after the platform
vars(sys.modules[f"{trio.__name__}._core._io_epoll"])["select"] = types.SimpleNamespace(**vars(select))
for module, pattern in GONE.items():
    for name in [name for name in vars(module) if re.fullmatch(pattern, name)]:
        delattr(module, name)
vars(tempfile)["_O_TMPFILE_WORKS"] = False  # it has looked already
vars(shutil)["_copyxattr"] = lambda *_, **__: None  # likewise
vars(os)["process_cpu_count"] = os.cpu_count  # as Python defines it without `sched_getaffinity`
sys.addaudithook(_refuse)
vars(sys)["platform"] = "other"
