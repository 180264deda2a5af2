"""Tests of real clusters and their clients in a forked child."""

import contextlib
import os
import subprocess
import sys
from functools import partial
from pathlib import Path

import msgpack
import pytest
from forking import WITH_THREADS, child, in_child

from node import kv
from node.protocol import Consistency
from sim.script import LocalCluster

pytestmark = [pytest.mark.process, WITH_THREADS]

ENVIRONMENT = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[3])}


@pytest.mark.parametrize(("protocol", "nodes"), [("raft", 1), ("bft", 4)])
def test_each_write_of_a_parent_its_children_and_a_grandchild_is_applied_once(protocol, nodes):
    def write(who):
        for number in range(5):
            client.submit(kv.append(b"log", f"{who}{number} ".encode()))

    def write_and_fork(who):
        write(who)
        in_child(partial(write, who * 2))

    with LocalCluster(nodes=nodes, protocol=protocol, machine="kv") as cluster, contextlib.ExitStack() as children:
        client = cluster.client()
        write("before")
        results = [children.enter_context(child(partial(write_and_fork, who))) for who in "ab"]
        write("during")
        for result in results:
            result()
        write("after")
        (log,) = msgpack.unpackb(client.query(kv.get(b"log"), Consistency.LINEARIZABLE, patience_ms=10_000).result)
    writers = ("before", "during", "after", "a", "b", "aa", "bb")
    assert sorted(log.decode().split()) == sorted(f"{who}{number}" for who in writers for number in range(5))


LEAVING = """
import gc, os, signal, sys, warnings
from ridethrough import LocalCluster

warnings.filterwarnings("ignore", ".*use of fork")

def forked():
    pid = os.fork()
    if pid == 0:
        signal.alarm(60)
        return True
    assert os.waitpid(pid, 0)[1] == 0
    return False

cluster = LocalCluster(nodes=1)
cluster.up()
feed = cluster.feed()
written = feed.observe("Anna", "Brazil")
if forked():  # uses both, and leaves their blocks
    with cluster, feed:
        assert feed.rank("Anna", patience_ms=30_000).index >= written
        feed.observe("Ben", "Alien")
        assert cluster.leader() == "n1"
    sys.exit()
if forked():  # abandons them
    sys.exit()
if forked():
    del cluster, feed
    gc.collect()
    sys.exit()
feed.observe("Cleo", "Casablanca")
print(feed.stats()["users"], cluster.running)
folder = cluster.folder
cluster.close()
print(folder.exists())
"""


def test_however_a_child_ends_the_parents_cluster_and_feed_go_on():
    command = [sys.executable, "-W", "error", "-c", LEAVING]
    done = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=180)
    assert (done.stdout, done.stderr) == ("3 True\nFalse\n", "")


FORKING_TEST = """
import os, pytest

@pytest.mark.local_cluster(nodes=1, machine="kv")
def test_forks(local_cluster):
    if pid := os.fork():
        os.waitpid(pid, 0)
        assert local_cluster.leader() == "n1"
"""


def test_a_child_that_reaches_the_teardown_of_a_fixture_leaves_its_cluster_alone(tmp_path):
    (tmp_path / "test_user.py").write_text(FORKING_TEST)
    command = [sys.executable, "-m", "pytest", "-p", "ridethrough.pytest_plugin", "--basetemp=base"]
    environment = {**ENVIRONMENT, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr
