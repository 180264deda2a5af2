"""Gives a run mounts and network namespaces that only it can see. The kernel removes them when the run ends, however it ends."""

import contextlib
import functools
import os
import pickle
import shutil
import signal
import sys
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from typing import NoReturn

from node.system import forking_beside_threads
from sim import system_calls as calls
from sim.foreign.recorded_disk.device import Unsupported, mke2fs
from sim.foreign.sandbox import SBIN
from sim.linux import require_linux
from sim.local.network import namespaces
from sim.local.network.links import LinksError
from sim.local.process import die_with


@dataclass(slots=True, frozen=True)
class Isolation:
    """What this machine cannot do for this user. Each text gives the reason, and is empty if it can."""

    no_network: str
    """`NamespaceLinks`."""
    no_disks: str
    """`CutDisk`."""


@functools.cache
def isolate() -> Isolation:
    """Move this process to namespaces of its own, for good. Threads and processes that it starts later share them.

    Without root, the process must have a single thread, and afterwards reaches no network but its own loopback and its nodes."""
    require_linux("testing another program")
    if any(shutil.which(command) is None for command in namespaces.COMMANDS):
        os.environ["PATH"] = f"{os.environ.get('PATH', os.defpath)}:{SBIN}"
    root = os.geteuid() == 0
    try:
        refused = _as_root() if root else _as_user()
    except OSError as error:
        refused = f"the kernel refuses namespaces ({error.strerror})"
    return Isolation(refused or _no_network(), (refused or _no_disks()) if root else "only root can mount a disk; use sudo")


def in_isolation[T](work: Callable[[Isolation], T]) -> T:
    """Call `work` in an isolated fork of this process, which itself stays as it is: for a caller that has threads or more to do,
    such as a test. Returns or raises what `work` does, which must be fit for pickle. Ctrl-C is passed on, and the fork's end is
    awaited. Raises ChildProcessError if the fork was killed."""
    require_linux("testing another program")
    for stream in (sys.stdout, sys.stderr):
        stream.flush()
    parent, outcome = os.getpid(), calls.memory_file("outcome")
    with open(outcome, "rb") as file:
        with forking_beside_threads():
            child = os.fork()
        if child == 0:
            _work_in_fork(work, parent, outcome)
        try:
            os.waitpid(child, 0)
        except BaseException:
            os.kill(child, signal.SIGINT)
            os.waitpid(child, 0)
            raise
        file.seek(0)
        data = file.read()
    if not data:
        raise ChildProcessError("the process of the run was killed")
    result: T
    result, error = pickle.loads(data)
    if error is not None:
        raise error
    return result


def _work_in_fork(work: Callable[[Isolation], object], parent: int, outcome: int) -> NoReturn:
    try:
        die_with(parent)
        os.setsid()  # or it would get Ctrl-C twice
        signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            data = pickle.dumps((work(isolate()), None))
        except BaseException as error:
            text = traceback.format_exc()
            error.add_note(text)
            try:
                data = pickle.dumps((None, error))
                pickle.loads(data)
            except Exception:
                data = pickle.dumps((None, RuntimeError(text)))
        with open(outcome, "wb") as file:
            file.write(data)
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(OSError, ValueError):
                stream.flush()
    finally:
        os._exit(0)


def _as_root() -> str:
    try:
        calls.private_mounts()
    except PermissionError:
        return "root may not make namespaces here; a container needs the capability CAP_SYS_ADMIN"
    return ""


def _as_user() -> str:
    if missing := namespaces.missing_tools():
        return missing
    with forking_beside_threads():
        is_allowed = calls.user_namespaces_work()  # its fork also ends the threads of numpy's BLAS, which restart when needed
    if not is_allowed:
        return "this machine allows an ordinary user no namespaces; use sudo"
    if len(os.listdir("/proc/self/task")) > 1:
        return "without root, a process that has several threads cannot make namespaces"
    calls.own_user_namespace(calls.NEW_MOUNTS | calls.NEW_NETWORK)
    calls.private_mounts()
    try:
        namespaces.start_loopback()
    except LinksError as error:
        return str(error)
    return ""


def _no_network() -> str:
    if missing := namespaces.missing_tools():
        return missing
    folder = namespaces.FOLDER
    try:
        if not folder.is_dir():
            calls.cover(str(folder.parent), os.listdir(folder.parent), 0o755)
            folder.mkdir()
        calls.cover(str(folder), (), 0o755)
        namespaces.probe()
    except LinksError as error:
        return error.problem
    except OSError as error:
        return str(error)
    return ""


def _no_disks() -> str:
    try:
        mke2fs(fuse=False)
    except Unsupported as error:
        return str(error)
    return ""
