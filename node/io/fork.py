"""Keeps a process and its forked children apart, as gunicorn, Celery and multiprocessing make them.

A child has only the thread that forked, but a copy of everything else. A lock that another thread held stays locked for ever. A
descriptor keeps the parent's connection open, or its file locked. And the parent's clean-up runs a second time.
"""

import contextlib
import os
import socket
import threading
import time
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Final, Protocol

LONGEST_DELAY_S: Final = 1.0
"""A fork waits at most this long for other threads (`postponed`), because they may be waiting for the thread that forks."""
_POLL_S: Final = 0.0005

Process = tuple[int, int]


class Socket(Protocol):
    """A socket of trio or of the standard library."""

    def fileno(self) -> int: ...


class Inherited(Protocol):
    """An object whose copy in a child must learn of the fork."""

    def after_fork(self) -> None: ...


_generation = 0
"""Number of forks that led to this process."""
_gate = threading.RLock()
"""Held during a fork, so that no further thread begins to postpone it."""
_postponing: Final[dict[int, int]] = {}
"""Thread -> number of its calls of `postpone` that `allow` has not ended yet."""
_descriptors: Final[set[int]] = set()
_sockets: Final[weakref.WeakSet[Socket]] = weakref.WeakSet()
_inherited: Final[weakref.WeakSet[Inherited]] = weakref.WeakSet()


def this_process() -> Process:
    """Returns a value that differs from that of every ancestor. The pid alone may be that of one that has ended."""
    return os.getpid(), _generation


class ProcessLocks:
    """A lock for each process, so that a child never waits for a thread of its parent."""

    def __init__(self) -> None:
        self._locks: dict[Process, threading.Lock] = {}

    def own(self) -> threading.Lock:
        """Returns the lock of this process."""
        return self._locks.setdefault(this_process(), threading.Lock())


# ------------------------------------------------------------------------------------------ the moment of a fork


def postpone() -> None:
    """Make forks by other threads wait until this thread calls `allow`. Calls may be nested."""
    thread = threading.get_ident()
    if thread in _postponing:
        _postponing[thread] += 1
        return
    with _gate:
        _postponing[thread] = 1


def allow() -> None:
    """End a call of `postpone`."""
    thread = threading.get_ident()
    if _postponing[thread] == 1:
        del _postponing[thread]
    else:
        _postponing[thread] -= 1


@contextlib.contextmanager
def postponed() -> Iterator[None]:
    """Make forks by other threads wait for the end of the block. For short work that holds locks which a child cannot renew,
    such as those of OpenSSL and of a module that is being imported."""
    postpone()
    try:
        yield
    finally:
        allow()


# ------------------------------------------------------------------------------------- what a child does not get


def keep_from_children(sock: Socket) -> None:
    """Children get a socket without a connection in place of this one. Create it and call this within `postponed`."""
    _sockets.add(sock)


def tell_in_children(inherited: Inherited) -> None:
    """Call `inherited.after_fork` in every child, as long as the object exists."""
    _inherited.add(inherited)


@contextlib.contextmanager
def private_descriptor(path: Path, flags: int) -> Iterator[int]:
    """Open a file or folder for `flock`. Children do not get it, so the lock ends with the block or with this process."""
    with postponed():
        descriptor = os.open(path, flags)
        _descriptors.add(descriptor)
    try:
        yield descriptor
    finally:
        with postponed():
            _descriptors.discard(descriptor)
            os.close(descriptor)


# --------------------------------------------------------------------------------------------------------- hooks


def _before() -> None:
    _gate.acquire()
    own = int(threading.get_ident() in _postponing)
    give_up_at = time.monotonic() + LONGEST_DELAY_S
    while len(_postponing) > own and time.monotonic() < give_up_at:
        time.sleep(_POLL_S)


def _in_parent() -> None:
    _gate.release()


def _in_child() -> None:
    global _gate, _generation
    _gate = threading.RLock()
    _generation += 1
    for thread in _postponing.keys() - {threading.get_ident()}:
        del _postponing[thread]
    _disconnect([*_descriptors, *(sock.fileno() for sock in _sockets)])
    _descriptors.clear()
    _sockets.clear()
    told = list(_inherited)
    _inherited.clear()
    for inherited in told:
        inherited.after_fork()


def _disconnect(descriptors: list[int]) -> None:
    """Let descriptors lead nowhere. They are not closed, because their owners would later close a file that got the number."""
    for descriptor in descriptors:
        if descriptor >= 0:
            with socket.socket() as nowhere:
                os.dup2(nowhere.fileno(), descriptor, inheritable=False)


if hasattr(os, "register_at_fork"):  # clients also run on systems without fork
    os.register_at_fork(before=_before, after_in_parent=_in_parent, after_in_child=_in_child)
