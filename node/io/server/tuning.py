"""Adapts the kernel's scheduler and the C library's memory allocator to the work of a node. This only affects speed, so a
node also runs on systems that refuse it."""

import ctypes
import os
import platform
import struct
from typing import Final

SLICE_NS: Final = 100_000
"""The time slice to ask for: the shortest that Linux allows. A node works for a short time and then waits again. The kernel lets
a process with short slices run earlier, but for a shorter time. All processes keep the same share of the processors."""
_SET_ATTRIBUTES: Final = {"x86_64": 314, "aarch64": 274, "riscv64": 274}
"""Machine -> number of the system call `sched_setattr`, which Python's `os` and many versions of libc lack."""
_ATTRIBUTES: Final = struct.Struct("=IIQiIQQQ")
"""struct sched_attr: its size, policy, flags, nice value, priority, time slice (ns), and two values for other policies."""
KEPT_BYTES: Final = 8 << 20
"""How much free memory the allocator may keep at the end of its heap. Blocks of half this size or more are never kept."""
_TRIM_THRESHOLD: Final = -1  # numbers of the settings of `mallopt`
_MMAP_THRESHOLD: Final = -3


def keep_free_memory() -> bool:
    """Ask the allocator to keep freed memory for the next allocation. Returns whether it accepted. Under load, a node allocates
    and frees buffers of some hundred KiB for every log entry. By default they are returned to the kernel, which must then provide
    and clear each page again."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    return mallopt is not None and bool(mallopt(_MMAP_THRESHOLD, KEPT_BYTES // 2) and mallopt(_TRIM_THRESHOLD, KEPT_BYTES))


def return_free_memory() -> None:
    """Ask the allocator to give all free memory back, such as that of the snapshot from which the node has started."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None:
        trim(0)


def ask_for_short_slices() -> bool:
    """Ask for short time slices for this thread, and for all threads and processes that it starts later. Returns whether the
    kernel accepted. Kernels before Linux 6.12 accept this, but do not change anything."""
    number = _SET_ATTRIBUTES.get(platform.machine())
    if number is None or os.sched_getscheduler(0) != os.SCHED_OTHER:
        return False
    nice = os.getpriority(os.PRIO_PROCESS, 0)
    attributes = _ATTRIBUTES.pack(_ATTRIBUTES.size, os.SCHED_OTHER, 0, nice, 0, SLICE_NS, 0, 0)
    return bool(ctypes.CDLL(None).syscall(number, 0, attributes, 0) == 0)
