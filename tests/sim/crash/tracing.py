"""Runs a program in the sandbox under the tracer, without a recorded disk."""

import threading
from concurrent.futures import Future, ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path

import pytest

from node.system import forking_beside_threads
from sim.crash.record import ptrace
from sim.foreign import sandbox


class _Follower:
    def __init__(self, before_call: ptrace.BeforeCall) -> None:
        self._before_call = before_call

    def attach(self, pid: int) -> bytes:
        attached = Future()

        def follow() -> None:
            attached.set_result(ptrace.attach(pid))
            ptrace.follow(self._before_call)

        self.thread = threading.Thread(target=follow, daemon=True)
        self.thread.start()
        assert attached.result()
        return ptrace.call_filter()


def follow(command: list, folder: Path, log: Path, before_call: ptrace.BeforeCall) -> None:
    """Call this through `in_own_process`, because the tracer waits for all children of its process."""
    sandbox.give(folder)
    follower = _Follower(before_call)
    with sandbox.Program(command, log, cwd=folder, tracer=follower) as program:
        follower.thread.join(60)
        assert program.poll() == 0, program.tail()


def in_own_process(function, *arguments):
    if obstacle := ptrace.obstacle():
        pytest.skip(obstacle)
    with forking_beside_threads(), ProcessPoolExecutor(1, get_context("fork")) as pool:
        return pool.submit(function, *arguments).result()
