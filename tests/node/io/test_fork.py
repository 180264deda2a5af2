"""Tests of what a forked child does not inherit."""

import fcntl
import os
import threading

import pytest
from forking import HANG_S, WITH_THREADS, child, in_child

from node.io import fork

pytestmark = [pytest.mark.process, WITH_THREADS]


def test_a_lock_that_is_held_at_the_fork_is_free_in_the_child():
    locks = fork.ProcessLocks()
    with locks.own():
        assert in_child(lambda: locks.own().acquire(blocking=False))
        assert locks.own().locked()


def test_a_fork_waits_for_a_thread_that_postpones_it(monkeypatch):
    began, waited_for, steps = threading.Event(), threading.Event(), []

    def work():
        with fork.postponed():
            began.set()
            waited_for.wait(HANG_S)
            with fork.postponed():  # must not wait for the fork
                steps.append("finished")

    monkeypatch.setattr(fork, "LONGEST_DELAY_S", HANG_S)
    monkeypatch.setattr(fork.time, "sleep", lambda _: waited_for.set())
    thread = threading.Thread(target=work)
    thread.start()
    began.wait(HANG_S)
    seen = in_child(lambda: steps)
    waited_for.set()
    thread.join()
    assert seen == ["finished"]


def test_a_fork_does_not_wait_for_ever(monkeypatch):
    began, forked = threading.Event(), threading.Event()

    def work():
        with fork.postponed():
            began.set()
            forked.wait(HANG_S)

    monkeypatch.setattr(fork, "LONGEST_DELAY_S", 0.01)
    thread = threading.Thread(target=work)
    thread.start()
    began.wait(HANG_S)
    assert in_child(lambda: len(fork._postponing)) == 0, "the child's own forks have nothing to wait for"
    assert thread.is_alive()
    forked.set()
    thread.join()


def test_a_child_does_not_keep_a_file_locked(tmp_path):
    held = fork.private_descriptor(tmp_path, os.O_RDONLY)
    fcntl.flock(held.__enter__(), fcntl.LOCK_EX)
    with child(lambda: None) as started, fork.private_descriptor(tmp_path, os.O_RDONLY) as other:
        started()
        with pytest.raises(BlockingIOError):
            fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
        held.__exit__(None, None, None)
        fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
