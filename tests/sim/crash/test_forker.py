"""The workers of a crash test end with the process that has forked them, and their exit codes are known."""

import signal
from multiprocessing import Pipe

import pytest

from sim.crash.forker import Forker

pytestmark = pytest.mark.process
HANG_S = 120


@pytest.fixture
def forker(tmp_path):
    forker = Forker(tmp_path / "log")
    yield forker
    forker.close()


def new_worker(forker):
    connection, theirs = Pipe()
    with theirs:
        return connection, forker.fork(theirs)


def assert_ends(connection):
    assert connection.poll(HANG_S)
    with pytest.raises(EOFError):
        connection.recv()


def test_a_worker_that_fails_has_its_own_exit_code_and_leaves_the_others_alone(forker, tmp_path):
    failing, failing_pid = new_worker(forker)
    waiting, waiting_pid = new_worker(forker)

    failing.send(None)  # which is no job

    assert_ends(failing)
    assert forker.end(failing_pid) == 1
    assert "TypeError" in (tmp_path / "log").read_text()
    assert not waiting.poll()
    assert forker.end(waiting_pid) == -signal.SIGKILL


def test_no_worker_outlives_the_forker(forker):
    connection, _ = new_worker(forker)

    forker.close()

    assert_ends(connection)
