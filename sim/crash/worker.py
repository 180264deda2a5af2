"""The processes that record a run, try its cuts and look for causes: `python -m sim.crash`.

Each has mounts and a network of its own, so the caller keeps its namespaces, programs are reachable only on a private loopback,
and the kernel removes everything when the process ends."""

from __future__ import annotations

import os
import pickle
import sys
from multiprocessing.connection import Connection

from sim.crash import machine
from sim.crash.subject import PLACE, CrashTestError
from sim.local import system_calls as calls
from sim.local.recorded_disk.device import Unsupported


def _make_place() -> None:
    # The user's own folders stay, since the current folder or that for the results may be one of them.
    shared = PLACE.parent
    calls.cover(str(shared), [path.name for path in shared.iterdir() if path.is_dir() and path != PLACE], 0o1777)
    os.umask(0o022)
    PLACE.mkdir()


def main(caller: Connection, parent: int) -> None:
    """Receive the caller's module path and a job. Send what the job yields, and then None or a CrashTestError."""
    calls.end_with_parent()
    if os.getppid() != parent:
        return
    sys.path[:], job = caller.recv()
    try:
        machine.isolate()
        _make_place()
        for result in pickle.loads(job)():
            caller.send(result)
    except CrashTestError as error:
        caller.send(error)
    except (Unsupported, OSError) as error:
        caller.send(CrashTestError(error.strerror if isinstance(error, OSError) and not error.filename else str(error)))
    else:
        caller.send(None)
