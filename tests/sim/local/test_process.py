"""The end of a process is noticed on every Python and kernel."""

import os
import signal
import subprocess

import pytest
import trio

from sim.local import process


@pytest.fixture(params=["python-lacks-pidfd", "kernel-lacks-pidfd"], autouse=True)
def without_pidfd(request, monkeypatch):
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    if request.param == "kernel-lacks-pidfd":
        monkeypatch.setattr(process, "_SYS_PIDFD_OPEN", 99_999)


@pytest.mark.process
def test_the_exit_code_of_a_node_is_returned(tmp_path):
    async def run():
        return await process.NodeProcess(["sh", "-c", "sleep 0.05; exit 7"], tmp_path / "log").wait()

    assert trio.run(run) == 7


@pytest.mark.process
def test_waiting_tells_a_running_process_from_one_that_has_ended():
    with subprocess.Popen(["sleep", "60"]) as child:
        running = not process.wait_gone(child.pid, 0.03)
        child.send_signal(signal.SIGKILL)
        assert running
        assert process.wait_gone(child.pid, 30)
    assert process.wait_gone(child.pid, 30)
