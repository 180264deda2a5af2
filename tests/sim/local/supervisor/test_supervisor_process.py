"""Tests of the supervisor as a process of its own: start, requests, and that nothing is left behind."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio
from standin_cluster import STANDIN, make

from node.admin.errors import NOT_RUNNING, ClusterError
from sim.local.folder import layout
from sim.local.folder.layout import LocalClusterFolder
from sim.local.folder.ports import HOST
from sim.local.process import is_alive
from sim.local.supervisor import control
from sim.local.supervisor.control import Control
from sim.local.supervisor.daemon import folder_lock

pytestmark = pytest.mark.process


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalClusterFolder]:
    made = make(tmp_path / "c")
    yield made
    with contextlib.suppress(ClusterError):
        Control(made.folder).down()


def wait_serving(client: Control) -> dict[str, int]:
    """Wait until every node serves. Returns their process ids."""
    deadline = time.monotonic() + 10
    while time.monotonic() < deadline:
        nodes = client.call("status")["nodes"]
        if all(node["phase"] == "serving" for node in nodes.values()):
            return {name: node["pid"] for name, node in nodes.items()}
        time.sleep(0.01)
    raise AssertionError(f"not all nodes serve: {nodes}")


def wait_dead(pids: list[int]) -> None:
    deadline = time.monotonic() + 10
    while any(map(is_alive, pids)):
        assert time.monotonic() < deadline, f"left behind: {[pid for pid in pids if is_alive(pid)]}"
        time.sleep(0.005)


def test_up_and_down_leave_no_process_no_socket_and_no_port_behind(cluster: LocalClusterFolder) -> None:
    client = Control(cluster.folder)
    pid = control.start(cluster.folder, node_command=STANDIN)
    assert client.pid == pid
    pids = wait_serving(client)
    result = client.down()
    assert result.killed == []
    assert result.exit_codes == {"n1": 0, "n2": 0, "n3": 0}
    assert not any(map(is_alive, [pid, *pids.values()]))
    assert not (cluster.folder / "control.sock").exists()
    layout.check_ports(cluster)
    with pytest.raises(ClusterError, match="no cluster is running") as refusal:
        client.call("status")
    assert refusal.value.code == NOT_RUNNING


def test_nothing_outlives_a_supervisor_that_was_killed_and_the_folder_can_be_used_again(cluster: LocalClusterFolder) -> None:
    pid = control.start(cluster.folder, node_command=STANDIN)
    client = Control(cluster.folder)
    pids = wait_serving(client)
    os.kill(pid, signal.SIGKILL)
    wait_dead([pid, *pids.values()])
    assert not client.running
    control.start(cluster.folder, node_command=STANDIN)
    wait_serving(client)


def test_a_program_whose_supervisor_was_killed_ends_without_a_warning(cluster: LocalClusterFolder) -> None:
    program = (
        "import os, signal; from pathlib import Path; from sim.local.supervisor import control;"
        f"pid = control.start(Path({str(cluster.folder)!r}), node_command={STANDIN!r});"
        "os.kill(pid, signal.SIGKILL); os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)"
    )
    done = subprocess.run([sys.executable, "-W", "error", "-c", program], capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_the_file_of_a_dead_supervisor_counts_for_nothing_even_if_another_process_has_its_pid(
    cluster: LocalClusterFolder,
) -> None:
    state = {"version": 1, "pid": os.getpid(), "control": str(cluster.folder / "control.sock"), "cluster": cluster.cluster}
    (cluster.folder / "supervisor.json").write_text(json.dumps(state))
    (cluster.folder / "supervisor.lock").touch()
    assert not Control(cluster.folder).running
    with folder_lock(cluster.folder):
        assert Control(cluster.folder).running
    (cluster.folder / "supervisor.json").unlink()


def test_with_die_with_parent_all_processes_end_with_the_program_that_started_them(cluster: LocalClusterFolder) -> None:
    program = (
        "import sys, time; from pathlib import Path; from sim.local.supervisor import control;"
        f"control.start(Path({str(cluster.folder)!r}), die_with_parent=True, node_command={STANDIN!r});"
        "print('up', flush=True); time.sleep(60)"
    )
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE) as parent:
        assert parent.stdout is not None
        assert parent.stdout.readline() == b"up\n"
        client = Control(cluster.folder)
        pids = [client.pid, *wait_serving(client).values()]
        parent.kill()
    wait_dead(pids)


def test_a_second_supervisor_is_refused_with_the_pid_of_the_first(cluster: LocalClusterFolder) -> None:
    pid = control.start(cluster.folder, node_command=STANDIN)
    with pytest.raises(ClusterError, match=rf"already running \(supervisor's pid: {pid}\)"):
        control.start(cluster.folder, node_command=STANDIN)
    assert len(wait_serving(Control(cluster.folder))) == 3


def test_a_port_in_use_prevents_the_start_and_is_named(cluster: LocalClusterFolder) -> None:
    port = cluster.links[3][2]
    with socket.create_server((HOST, port)), pytest.raises(ClusterError, match=f"port {port} is in use"):
        control.start(cluster.folder, node_command=STANDIN)
    control.start(cluster.folder, node_command=STANDIN)


def test_a_folder_with_a_long_path_gets_a_socket_elsewhere(tmp_path: Path) -> None:
    made = make(tmp_path / ("long" * 30), nodes=1, domains=1)
    control.start(made.folder, node_command=STANDIN)
    client = Control(made.folder)
    wait_serving(client)
    path = Path(json.loads((made.folder / "supervisor.json").read_text())["control"])
    assert not path.is_relative_to(made.folder)
    assert path.stat().st_mode & 0o077 == 0
    client.down()
    assert not path.parent.exists()


def test_bad_requests_get_an_error_and_the_cluster_continues(cluster: LocalClusterFolder) -> None:
    control.start(cluster.folder, node_command=STANDIN)
    client = Control(cluster.folder)
    for op, args, text in (
        ("explode", {}, "unknown operation 'explode'; there are: status, start"),
        ("cut", {}, "bad request for 'cut'.*'domain'"),
        ("cut", {"domain": "A", "colour": "red"}, "bad request for 'cut'.*'colour'"),
        ("cut", {"domain": ["A"]}, "no domain"),
        ("cut", {"domain": "Q"}, "no domain 'Q'; there are: A, B"),
    ):
        with pytest.raises(ClusterError, match=text):
            client.call(op, **args)
    with socket.socket(socket.AF_UNIX) as end:
        end.connect(str(cluster.folder / "control.sock"))
        end.sendall(b"\xff{]\n[]\n")
        with end.makefile("rb") as answers:
            assert all(json.loads(answers.readline())["ok"] is False for _ in range(2))
    wait_serving(client)


async def test_a_trio_client_can_cut_and_restore_power_and_receives_the_events(cluster: LocalClusterFolder) -> None:
    control.start(cluster.folder, node_command=STANDIN)
    client = Control(cluster.folder)
    wait_serving(client)
    async with client.watching() as events:
        cut = await client.acall("cut", domain="B", seed=5)
        restored = await client.acall("restore", domain="B", wait=10.0)
        with trio.fail_after(10):
            received = [(await events.receive())["event"] for _ in range(5)]
    assert received == ["exit", "cut", "restore", "spawn", "ready"]
    assert cut["cut_at"] < restored["restored_at"]
    kept = [json.loads(line)["event"] for line in (cluster.folder / "events.jsonl").read_text().splitlines()]
    assert kept[-5:] == received


def test_sigterm_to_the_supervisor_stops_all_nodes_normally(cluster: LocalClusterFolder) -> None:
    pid = control.start(cluster.folder, node_command=STANDIN)
    pids = wait_serving(Control(cluster.folder))
    os.kill(pid, signal.SIGTERM)
    control._children.pop(pid).wait(10)
    assert not any(map(is_alive, pids.values()))
    kept = [json.loads(line) for line in (cluster.folder / "events.jsonl").read_text().splitlines()]
    assert [event["code"] for event in kept if event["event"] == "exit"] == [0, 0, 0]


@pytest.mark.parametrize("name", ["renamed", "long" * 40])
def test_a_renamed_cluster_can_be_stopped_and_leaves_a_new_one_at_its_old_path_alone(
    cluster: LocalClusterFolder, name: str
) -> None:
    pid = control.start(cluster.folder, node_command=STANDIN)
    pids = wait_serving(Control(cluster.folder))
    renamed = Control(cluster.folder.rename(cluster.folder.with_name(name)))
    try:
        os.kill(pids["n3"], signal.SIGKILL)  # the supervisor then looks for its log
        make(cluster.folder, 1, 1)
        control.start(cluster.folder, node_command=STANDIN)
        with pytest.raises(ClusterError, match=r"was started as .*; run `down`, then `up`"):
            renamed.call("cut", domain="A")
        assert renamed.down().killed == []
    finally:
        if is_alive(pid):
            os.kill(pid, signal.SIGKILL)
    assert not any(map(is_alive, [pid, *pids.values()]))
    assert not renamed.end_reason()
    assert list(wait_serving(Control(cluster.folder))) == ["n1"]
