"""Tests of local worker processes: how they end, and that Ctrl-C is left to the caller."""

import os
import signal
import time
from concurrent.futures import Future, ThreadPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from multiprocessing import active_children, get_context

import pytest

from sim.engine import processes, stopping, why_died

pytestmark = pytest.mark.process


def until_stopped() -> str:
    while not stopping():
        time.sleep(0.01)
    return "stopped"


def begun(task: Future[str]) -> Future[str]:
    while not task.running():
        time.sleep(0.01)
    return task


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_workers_ignore_ctrl_c_and_are_killed_when_it_interrupts_the_caller(method: str) -> None:
    others = set(active_children())
    with pytest.raises(KeyboardInterrupt), processes(1, method=method) as engine:  # noqa: PT012
        assert engine.executor.submit(signal.getsignal, signal.SIGINT).result() == signal.SIG_IGN
        (worker,) = set(active_children()) - others
        engine.executor.submit(time.sleep, 60)
        raise KeyboardInterrupt
    assert worker.exitcode == -signal.SIGKILL


def test_an_interruption_kills_no_other_process_of_the_caller() -> None:
    other = get_context("spawn").Process(target=time.sleep, args=(600,))

    with pytest.raises(KeyboardInterrupt), processes(1):  # noqa: PT012
        other.start()
        raise KeyboardInterrupt
    other.terminate()
    other.join()

    assert other.exitcode == -signal.SIGTERM


def test_graceful_workers_finish_their_task_after_an_interruption() -> None:
    with pytest.raises(KeyboardInterrupt), processes(1, graceful=True) as engine:  # noqa: PT012
        task = begun(engine.executor.submit(until_stopped))
        raise KeyboardInterrupt
    assert task.result() == "stopped"


@pytest.mark.filterwarnings("error")
def test_workers_start_beside_an_idle_thread_if_warnings_are_errors() -> None:
    with ThreadPoolExecutor(1) as idle:
        idle.submit(int).result()
        with processes(1) as engine:
            assert engine.executor.submit(os.getppid).result() == os.getpid()


def test_a_dead_worker_is_explained() -> None:
    with processes(1) as engine, pytest.raises(BrokenProcessPool) as raised:
        engine.executor.submit(signal.raise_signal, signal.SIGKILL).result()
    assert "fewer --jobs need less memory" in why_died(raised.value)
