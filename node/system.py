"""What portable code needs of the operating system, and gets differently on Linux, macOS and Windows.

Simulations, checks and clients run on all three, so they come here for locks, syncs, memory and cores. Code that only real nodes
need calls Linux directly, and portable code does not import it.
"""

import contextlib
import ctypes
import errno
import hashlib
import mmap
import os
import sys
import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from functools import cache
from pathlib import Path
from typing import Final
lazy import msvcrt  # Windows only
lazy import pwd  # not on Windows

type Opener = Callable[[Path, int], AbstractContextManager[int]]
"""Takes a path and the flags of `os.open`, and provides a descriptor."""


def cores() -> int:
    """Return how many CPU cores this process may use."""
    return os.process_cpu_count() or 1


def user_id(name: str) -> int | None:
    """Return the number of an account, given its name or its number. None if this machine has no account of that name."""
    if name.isascii() and name.isdigit():
        return int(name)
    if sys.platform == "win32":
        return None
    try:
        return pwd.getpwnam(name).pw_uid
    except KeyError, ValueError:
        return None


def _sync(path: Path, flags: int) -> None:
    descriptor = os.open(path, flags)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


if sys.platform != "win32":
    import fcntl
    import resource

    _NO_RESERVE: Final = getattr(mmap, "MAP_NORESERVE", 0x4000 if sys.platform == "linux" else 0)

    @cache
    def c_library() -> ctypes.CDLL:
        """Return the functions of the C library."""
        return ctypes.CDLL(None, use_errno=True)

    def user_and_group() -> tuple[int, int] | None:
        """Return the ids that own the files which this process creates, or None if the system has no such ids."""
        return os.geteuid(), os.getegid()

    def sync_file(path: Path) -> None:
        """Make the content of a file durable. Raises OSError."""
        _sync(path, os.O_RDONLY)

    def sync_folder(folder: Path) -> None:
        """Make the names in a folder durable. Syncing a file does not include its name. Raises OSError."""
        _sync(folder, os.O_RDONLY)

    @contextlib.contextmanager
    def _opened(path: Path, flags: int) -> Iterator[int]:
        descriptor = os.open(path, flags)
        try:
            yield descriptor
        finally:
            with contextlib.suppress(OSError):
                fcntl.flock(descriptor, fcntl.LOCK_UN)  # closing is not enough if another thread has forked
            os.close(descriptor)

    @contextlib.contextmanager
    def locked(folder: Path, *, wait: bool = True, opener: Opener | None = None) -> Iterator[os.stat_result]:
        """Hold the lock of a folder against other processes and threads. The lock ends with its process, and leaves no file.

        Provides the status of the folder that was locked, which its last holder may have renamed. Raises BlockingIOError if
        another holds the lock and `wait` is false, or another OSError."""
        with (opener or _opened)(folder, os.O_RDONLY | os.O_DIRECTORY) as descriptor:
            fcntl.flock(descriptor, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)
            yield os.fstat(descriptor)

    def zeroed_memory(size: int, *, sparse: bool = False) -> mmap.mmap:
        """Return memory that goes back to the system when it is dropped. `sparse`: most of it may never be written."""
        return mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | (_NO_RESERVE if sparse else 0))

    def has_spare_addresses() -> bool:
        """Return whether sparse memory costs nothing until it is written."""
        return resource.getrlimit(resource.RLIMIT_AS)[0] == resource.RLIM_INFINITY

    def limit_memory(size: int) -> None:
        """Let this process get MemoryError beyond `size` bytes of addresses, if the system can do that."""
        with contextlib.suppress(ValueError):  # the user has set a lower limit, or macOS refuses
            resource.setrlimit(resource.RLIMIT_AS, (size, size))

    def resident_bytes() -> int:
        """Return the resident memory of this process. A system without /proc reports only the peak so far."""
        try:
            return int(Path("/proc/self/statm").read_bytes().split()[1]) * mmap.PAGESIZE
        except OSError, IndexError, ValueError:
            return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)

else:
    import tempfile

    _LOCK_POLL_S: Final = 0.05

    @cache
    def c_library() -> ctypes.CDLL:
        return ctypes.CDLL("ucrtbase", use_errno=True)

    def user_and_group() -> tuple[int, int] | None:
        return None

    def sync_file(path: Path) -> None:
        _sync(path, os.O_RDWR)  # Windows syncs only a file that is open for writing

    def sync_folder(folder: Path) -> None:
        """Python cannot open a folder here, so a power cut may undo the last changes of its names."""

    @contextlib.contextmanager
    def locked(folder: Path, *, wait: bool = True, opener: Opener | None = None) -> Iterator[os.stat_result]:
        # Only files can be locked here. One inside the folder would keep it from being renamed.
        digest = hashlib.sha256(os.fsencode(os.path.normcase(folder.resolve()))).hexdigest()[:24]
        path = Path(tempfile.gettempdir()) / f"ridethrough.lock.{digest}"
        with contextlib.ExitStack() as stack:
            while not _try_lock(path, stack):
                if not wait:
                    raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN), str(folder))
                time.sleep(_LOCK_POLL_S)
            yield folder.stat()

    def _try_lock(path: Path, stack: contextlib.ExitStack) -> bool:
        """Lock a file until `stack` ends. Returns False if another holds it."""
        try:
            with contextlib.ExitStack() as attempt:
                # Windows deletes such a file when the last process has closed it, and refuses to open it at that moment.
                descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TEMPORARY)
                attempt.callback(os.close, descriptor)
                msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
                attempt.callback(msvcrt.locking, descriptor, msvcrt.LK_UNLCK, 1)
                stack.push(attempt.pop_all())
        except PermissionError:
            return False
        return True

    def zeroed_memory(size: int, *, sparse: bool = False) -> mmap.mmap:
        return mmap.mmap(-1, size)

    def has_spare_addresses() -> bool:
        return False  # all of a mapping counts against the paging file at once

    def limit_memory(size: int) -> None:
        """Python offers no such limit here."""

    def resident_bytes() -> int:
        # PROCESS_MEMORY_COUNTERS in words of 64 bits: two small numbers, the peak of the working set, its size, and six more.
        counters = (ctypes.c_uint64 * 9)()
        this_process = ctypes.c_void_p(-1)
        ctypes.WinDLL("kernel32").K32GetProcessMemoryInfo(this_process, counters, ctypes.sizeof(counters))
        return int(counters[2])


@contextlib.contextmanager
def forking_beside_threads() -> Iterator[None]:
    """Hide the warning about a fork beside any thread, even an idle one of pyarrow or pytest-xdist. If the caller has made
    warnings errors, `os.fork` raises after the child exists, and nothing would ever end that child."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", r".*use of fork\(\) may lead to deadlocks", DeprecationWarning)
        yield
