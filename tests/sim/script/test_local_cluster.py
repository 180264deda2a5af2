"""Tests of `LocalCluster` and its pytest fixtures. tests/docs/test_from_python.py runs more uses, and the tests of the `cluster`
commands go through it, too."""

import asyncio
import gc
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
import tomllib
import urllib.request
import weakref
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from standin_cluster import SMALL, STANDIN

from node import kv
from node.admin import blocking
from sim.local import ClusterError
from sim.local.conclusions import leader_in
from sim.local.drill_world import attached
from sim.local.folder import layout
from sim.local.folder.ports import HOST
from sim.local.process import is_alive, wait_gone
from sim.local.results import LinkFault
from sim.local.supervisor.control import Control
from sim.script import LocalCluster, WaitTimeout

ROOT = Path(__file__).parents[3]
ENVIRONMENT = {**os.environ, "PYTHONPATH": str(ROOT)}


def standin(folder=None, **options):
    """Start a cluster of substitute processes, which start faster than nodes."""
    cluster = LocalCluster(folder, nodes=3, settings=SMALL, **options)
    cluster.up(wait=0, node_command=STANDIN)
    return cluster


def processes(folder):
    supervisor = Control(folder)
    return [supervisor.pid, *(node["pid"] for node in supervisor.call("status")["nodes"].values())]


# Without processes


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"folder": 3}, "folder=3: give a path"),
        ({"nodes": "3"}, "nodes='3': give an integer"),
        ({"nodes": True}, "nodes=True"),
        ({"nodes": 0}, "0 nodes: a local cluster has 1 to"),
        ({"nodes": 10**12}, "a local cluster has 1 to"),
        ({"nodes": 3, "domains": 4}, "4 domains for 3 nodes"),
        ({"protocol": "paxos"}, "unknown protocol 'paxos'; there are: raft, bft"),
        ({"machine": ""}, "unknown machine ''"),
        ({"machine": 7}, "give a class"),
        ({"machine": "__main__:Mine"}, "move it to a module"),
        ({"machine": "no_such_module:Mine"}, "cannot import no_such_module"),
        ({"lie": 1}, "need --protocol bft"),
        ({"byzantine": {"n2": "equivocate"}}, "Raft does not tolerate"),
        ({"protocol": "bft", "byzantine": {"n9": "equivocate"}}, "there is no node 'n9'"),
        ({"nodes": 3, "witnesses": 2}, "at most 1 of 3"),
        ({"settings": {"colour": {}}}, "the tables are: timing"),
    ],
)
def test_a_bad_argument_is_refused_before_anything_is_written(options, text, tmp_path):
    with pytest.raises(ClusterError, match=text):
        LocalCluster(**{"folder": tmp_path / "c", **options})
    assert not list(tmp_path.iterdir())


def test_arguments_must_fit_the_cluster_that_is_in_the_folder(tmp_path):
    LocalCluster(tmp_path, nodes=3, machine="kv", settings=SMALL).init()
    assert LocalCluster(tmp_path, nodes=3, machine="kv", settings=SMALL).domains == {"A": ["n1"], "B": ["n2"], "C": ["n3"]}
    for options, text in (
        ({"nodes": 5}, "has nodes=3, not 5"),
        ({"protocol": "bft"}, "has the protocol raft"),
        ({"settings": {"storage": {"reserve_bytes": 1}}}, "has storage.reserve_bytes=0, not 1"),
    ):
        with pytest.raises(ClusterError, match=text):
            LocalCluster(tmp_path, **options)
    with pytest.raises(ClusterError, match="no cluster is running"):
        LocalCluster.attach(tmp_path)


def test_a_leader_counts_only_with_a_quorum_that_it_reaches():
    def leader(views, blocked=(), protocol="raft"):
        def own(name, term, leads):
            role = "leader" if leads == name else "follower"
            return {"role": role, "term": term, "leader": leads, "members": ["n1", "n2", "n3"], "facts": {"leader": leads}}

        nodes = {name: SimpleNamespace(reported=view and own(name, *view), lies=None) for name, view in views.items()}
        status = SimpleNamespace(nodes=nodes, faults={"p": LinkFault("partition", blocked)})
        return leader_in(status, protocol, 1, in_turn=protocol == "bft")

    agreed = dict.fromkeys(("n1", "n2", "n3"), (1, "n1"))
    for protocol in ("raft", "bft"):
        assert leader(agreed, [["n1", "n2"]], protocol) == "n1"
        assert leader(agreed, [["n1", "n2"], ["n3", "n1"]], protocol) is None
        assert leader(agreed | {"n1": None}, (), protocol) is None
        assert leader(agreed | {"n2": None, "n3": None}, (), protocol) is None
        assert leader(agreed | {"n2": (2, "n2"), "n3": (2, "n2")}, (), protocol) == "n2"


def test_a_blocking_call_works_inside_trio_and_asyncio_and_raises_the_error_itself():
    async def inverse(number):
        await trio.sleep(0)
        return 1 / number

    async def caller():
        with pytest.raises(ZeroDivisionError):
            blocking.run(inverse, 0)
        return blocking.run(inverse, 2)

    async def with_signal_handler():  # trio warns if it takes this away
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, print)
        return await caller()

    assert trio.run(caller) == asyncio.run(with_signal_handler()) == 0.5


def test_an_interrupt_in_a_notebook_cancels_the_blocking_call():
    cleaned = []

    async def endless():
        try:
            await trio.sleep(0.2)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            await trio.sleep_forever()
        finally:
            cleaned.append(True)

    async def cell():
        signal.signal(signal.SIGINT, signal.default_int_handler)  # as a notebook's kernel does while a cell runs
        with pytest.raises(KeyboardInterrupt):
            blocking.run(endless)

    asyncio.run(cell())
    assert cleaned


# With processes


@pytest.mark.process
def test_the_pytest_plugin_imports_nothing_but_the_front_door():
    plugin = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"]["pytest11"]["ridethrough"]
    program = f"import sys, pytest; before = set(sys.modules); import {plugin}; print(*sorted(set(sys.modules) - before))"
    done = subprocess.run([sys.executable, "-c", program], env=ENVIRONMENT, capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["ridethrough", "ridethrough.pytest_plugin"]


@pytest.mark.process
def test_two_clusters_outlive_the_threads_that_started_them_and_close_leaves_nothing():
    with ThreadPoolExecutor(2) as threads:
        one, other = threads.map(lambda _: standin(), range(2))
    with one, other:
        folders = [one.folder, other.folder]
        pids = [pid for folder in folders for pid in processes(folder)]
        assert list(one.cut("A", seed=1).losses) == ["n1"]
        assert other.kill("n1").pid in pids
        assert other.start("n1").ready_at is not None
        assert other.stop("n2").exit.expected
    assert not any(map(is_alive, pids))
    assert not any(folder.parent.exists() for folder in folders)
    one.close()
    with pytest.raises(ClusterError, match="exists only inside its `with` block"):
        one.verify()


@pytest.mark.process
def test_a_cluster_forgets_the_clients_that_are_closed_and_closes_the_others():
    with standin() as cluster:
        left_open, closed = cluster.client(), weakref.WeakSet()
        for _ in range(10):
            with cluster.client() as client:
                closed.add(client)
        gc.collect()
        assert list(closed) == [client]
    assert left_open.closed


@pytest.mark.process
def test_partitions_take_nodes_and_domains_and_an_attached_cluster_is_left_running(tmp_path):
    with standin(tmp_path, domains=2) as owner:
        with pytest.raises(ClusterError, match="already running"), LocalCluster(tmp_path):
            pass
        with LocalCluster.attach(tmp_path) as cluster:
            first = cluster.partition("A", one_way=True)
            assert first.pairs == [("n1", "n3"), ("n2", "n3")]
            second = cluster.partition(["n1"], "n2", "B")
            assert len(second.pairs) == 6
            assert [one.label for one in cluster.heal(first)] == [first.label]
            assert [one.label for one in cluster.heal()] == [second.label]
            assert cluster.heal() == []
            for groups, text in (((), "two or more"), ((["A", "B"],), "two or more"), (("A", "n1"), "twice: n1"), ((7,), "7")):
                with pytest.raises(ClusterError, match=text):
                    cluster.partition(*groups)
        assert owner.running
    assert (owner.running, owner.exists) == (False, True)


@pytest.mark.process
def test_a_new_cluster_moves_if_another_program_takes_one_of_its_ports(monkeypatch):
    create = layout.create
    with socket.socket() as taker:

        def create_and_take(*arguments, **options):
            made = create(*arguments, **options)
            taker.bind((HOST, made.base_port))
            taker.listen()
            return made

        monkeypatch.setattr(layout, "create", create_and_take)
        with standin() as cluster:
            assert cluster.running
            assert layout.load(cluster.folder).base_port != taker.getsockname()[1]


@pytest.mark.process
def test_a_cluster_with_a_plugin_starts_again_with_its_data_and_works_inside_trio(tmp_path, monkeypatch):
    (tmp_path / "beside_the_test.py").write_text("from node.kv import KvMachine as Mine\n")
    monkeypatch.syspath_prepend(tmp_path)
    cluster = LocalCluster(tmp_path / "c", nodes=1, machine="beside_the_test:Mine")
    with cluster:
        index = cluster.client().submit(kv.put(b"key", b"kept")).index
        with pytest.raises(ClusterError, match="a feed needs the machine 'ranking'"):
            cluster.feed()

    async def again():
        with cluster:
            assert cluster.wait_caught_up().nodes["n1"].applied_index >= index
            async with cluster.open_client() as client:
                assert b"kept" in (await client.query(kv.get(b"key"), patience_ms=10_000)).result
            with pytest.raises(ClusterError, match=r"async with cluster\.open_client"):
                cluster.client()
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{cluster.http_url('n1')}/status") as answer:
                assert json.load(answer)["node"] == "n1"
            members = cluster.members()
            assert (members.names, members.spare) == (["n1"], 0)
            cluster.cut("all")
            with pytest.raises(
                WaitTimeout, match=r"waited 0.1 s for a leader; last seen:\n.*\nn1 \(domain A\): no power"
            ) as late:
                cluster.leader(timeout=0.1)
            assert late.value.last.nodes["n1"].power == "dark"

    trio.run(again)


@pytest.mark.process
@pytest.mark.parametrize("then", ["pass", "cluster.down()"])
def test_nothing_is_left_of_a_temporary_cluster_whose_program_is_killed(then):
    program = (
        f"import sys; from sim.script import LocalCluster; cluster = LocalCluster(nodes=2, settings={SMALL});"
        f"cluster.up(wait=0, node_command={STANDIN}); print(cluster.folder, flush=True); "
        f"input(); {then}; print(flush=True); input()"
    )
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", program], env=ENVIRONMENT, start_new_session=True, **pipes) as caller:
        folder = Path(caller.stdout.readline().strip())
        pids = processes(folder)
        print(file=caller.stdin, flush=True)
        caller.stdout.readline()
        os.killpg(caller.pid, signal.SIGKILL)
    assert all(wait_gone(pid, 30) for pid in pids)
    deadline = time.monotonic() + 30
    while folder.parent.exists() and time.monotonic() < deadline:
        time.sleep(0.02)
    assert not folder.parent.exists()


@pytest.mark.process
def test_die_with_parent_follows_the_process_that_called_up(tmp_path):
    up = [sys.executable, "scripts/cluster.py", "up", tmp_path, "--nodes=1", "--wait=0", "--die-with-parent", "--json"]
    shell = ["sh", "-c", '"$@"; echo done; read never', "sh", *up, "--node-command", json.dumps(STANDIN)]
    with subprocess.Popen(shell, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as caller:
        assert json.loads(caller.stdout.readline())["made"]
        assert caller.stdout.readline() == "done\n"
        LocalCluster(tmp_path).cut("A")  # takes long enough for a cluster that follows `up` to have ended
        LocalCluster(tmp_path).restore("A")
        pids = processes(tmp_path)
        caller.kill()
    assert all(wait_gone(pid, 30) for pid in pids)
    with pytest.raises(ClusterError, match=rf"the program that started the cluster \(pid {caller.pid}\) has ended"):
        LocalCluster(tmp_path).status()


def supervisor_with(code, tmp_path, monkeypatch):
    """Let supervisors run this code before anything else."""
    (tmp_path / "sitecustomize.py").write_text(code)
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(tmp_path), str(ROOT)]))


@pytest.mark.process
def test_the_reason_of_a_supervisor_that_cannot_start_is_shown(tmp_path, monkeypatch):
    supervisor_with("import sys; sys.modules['trio'] = None", tmp_path, monkeypatch)
    with pytest.raises(ClusterError, match=r"at its start: it exited with code 1; its last message: ModuleNotFoundError.*trio"):
        standin(tmp_path / "c")


@pytest.mark.process
def test_the_reason_of_a_supervisor_that_fails_later_is_shown_by_calls_and_at_the_end(tmp_path, monkeypatch):
    broken = "from sim.local.process import NodeProcess\n"
    broken += "async def fail(_): raise LookupError('a bug')\nNodeProcess.kill_group = fail"
    supervisor_with(broken, tmp_path, monkeypatch)
    cluster = standin(tmp_path / "c")
    for call in (lambda: cluster.kill("n1"), cluster.status, cluster.members, cluster.feed, cluster.close):
        with pytest.raises(ClusterError, match="failed with LookupError: a bug"):
            call()
    monkeypatch.undo()
    cluster.up(wait=0, node_command=STANDIN)
    cluster.down()
    with pytest.raises(ClusterError, match=r"no cluster is running in \S+; start one"):
        cluster.status()


@pytest.mark.process
def test_a_drill_ends_at_once_and_says_why_if_its_supervisor_is_killed(tmp_path):
    cluster = standin(tmp_path / "c")

    async def program():
        os.kill(Control(cluster.folder).pid, signal.SIGKILL)
        await trio.sleep(60)

    with attached(cluster.folder, tmp_path) as drilled, pytest.raises(ExceptionGroup) as raised:
        drilled.run(program)
    assert raised.group_contains(ClusterError, match="its supervisor has ended: it was killed by signal 9")


USER_TESTS = """
import pytest

pytestmark = pytest.mark.local_cluster(nodes=2, machine="kv")

@pytest.mark.local_cluster(nodes=1)
def test_fails(local_cluster):
    assert local_cluster.nodes == "never"

def test_bad(make_local_cluster):
    make_local_cluster(nodes=0)
"""


@pytest.mark.process
def test_the_fixture_stops_the_cluster_of_a_failed_test_keeps_its_logs_and_says_where(tmp_path):
    (tmp_path / "test_user.py").write_text(USER_TESTS)
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-p",
        "ridethrough.pytest_plugin",
        "--strict-markers",
        "--basetemp=base",
        "--tb=line",
    ]
    environment = {**ENVIRONMENT, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120)
    assert "2 failed in" in done.stdout, done.stdout + done.stderr
    assert "0 nodes: a local cluster has" in done.stdout
    (line,) = [line for line in done.stdout.splitlines() if line.startswith("test_user.py::") and "logs kept in" in line]
    kept = LocalCluster(line.removeprefix("test_user.py::test_fails: logs kept in "), nodes=1, machine="kv")
    assert any('"serving"' in line for line in kept.logs("n1", 1000))
    assert Control(kept.folder).end_reason() == ""
    assert not kept.running
