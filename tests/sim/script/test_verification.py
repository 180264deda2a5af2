"""`verify` must fail for planted bugs, and say what it has not checked."""

import itertools
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from ridethrough import Consistency, InvariantViolated, KvMachine, LocalCluster, StateMachine, VirtualCluster, command, kv, query
from sim.script import recording

ROOT = Path(__file__).parents[3]
PUT = kv.put(b"key", b"value")
BLACKOUT = """
from ridethrough import VirtualCluster, kv

with VirtualCluster(nodes=3, machine="kv") as cluster, cluster.client() as client:
    client.submit(kv.put(b"colour", b"red"))
    cluster.partition(cluster.leader())
    client.submit(kv.put(b"colour", b"green"))
    cluster.cut("all")
    cluster.restore("all")
    cluster.sleep(1)
    cluster.heal()
    cluster.wait_caught_up()
    assert cluster.verify()
"""


@pytest.fixture
def cluster():
    with VirtualCluster(nodes=3, machine="kv") as cluster:
        yield cluster


def failed(cluster):
    return [check.name for check in cluster.verify().failed]


@pytest.mark.process
@pytest.mark.parametrize("mutant", ["append-not-synced", "majority-is-half"])
def test_a_script_finds_a_planted_bug_that_loses_writes(mutant, tmp_path):
    exec(BLACKOUT, {})  # without the bug, it passes
    (tmp_path / "script.py").write_text(BLACKOUT)
    words = [sys.executable, "-m", "sim.selfcheck.mutants.import_hook", mutant, tmp_path / "script.py"]

    done = subprocess.run(words, env={**os.environ, "PYTHONPATH": str(ROOT)}, capture_output=True, text=True, timeout=120)

    assert "InvariantViolated" in done.stderr
    assert "seed=1" in done.stderr


@pytest.mark.process
def test_a_write_is_missed_although_all_real_disks_agree(tmp_path):
    with LocalCluster(tmp_path / "cluster", nodes=3, machine="kv") as cluster:
        cluster.client().submit(PUT)
        cluster.down()
        shutil.copytree(cluster.folder / "nodes", tmp_path / "older")
        cluster.up()
        cluster.client().submit(PUT)
    assert cluster.verify()

    shutil.rmtree(cluster.folder / "nodes")
    shutil.copytree(tmp_path / "older", cluster.folder / "nodes")

    assert "writes_in_log" in failed(cluster)
    assert "folders_agree" not in failed(cluster)


def test_a_store_that_forgets_on_every_replica_alike_differs_from_its_model(cluster, monkeypatch):
    monkeypatch.setattr(KvMachine, "_set", lambda self, key, value: None)
    client = cluster.client()

    client.submit(PUT)
    client.query(kv.get(b"key"), Consistency.LINEARIZABLE)

    assert failed(cluster) == ["general_linearizable"]


TICKETS = itertools.count()


class Unrepeatable(StateMachine):
    @command
    def take(self):
        self.ticket = next(TICKETS)

    @query
    def peek(self):
        return next(TICKETS)


def test_an_answer_that_the_log_does_not_give_fails():
    with VirtualCluster(nodes=3, machine=Unrepeatable) as cluster:
        cluster.client().ask("peek")

        assert failed(cluster) == ["answers_match"]


def test_states_that_differ_fail_before_the_nodes_have_compared_them():
    with VirtualCluster(nodes=3, machine=Unrepeatable) as cluster:
        cluster.client().call("take")

        assert failed(cluster) == ["digests_equal"]


def test_a_violation_stops_the_run_and_can_be_examined(tmp_path):
    with VirtualCluster(nodes=3, machine=Unrepeatable) as cluster, cluster.client() as client:
        client.call("take")
        with pytest.raises(InvariantViolated) as violation:
            cluster.sleep(5)

        assert cluster.status().now < 5e6
        assert "oracles_silent" in failed(cluster)
        assert violation.value.oracle in cluster.draw(tmp_path / "lanes.html").read_text()


def test_it_says_what_the_script_has_not_tried(cluster):
    client = cluster.client()
    assert {"writes_in_log", "answers_match"} <= set(cluster.verify().not_checked)

    client.submit(PUT)
    client.query(kv.get(b"key"), Consistency.ANY)
    assert list(cluster.verify().not_checked) == ["linearizable_reads"]

    client.query(kv.get(b"key"))
    assert cluster.verify().not_checked == {}


@pytest.mark.parametrize(("limit", "value"), [("MAX_OPERATIONS", 3), ("MAX_BYTES", 3 * len(PUT))])
def test_operations_beyond_a_limit_work_and_are_named_as_unchecked(cluster, monkeypatch, limit, value):
    monkeypatch.setattr(recording, limit, value)

    assert len(cluster.client().submit_many([PUT] * 10)) == 10

    result = cluster.verify()
    assert result.checks["writes_in_log"].counted == 3
    assert result.not_checked["all_operations"].startswith("7 ")


def test_a_single_node_passes_only_with_a_write():
    with VirtualCluster(nodes=1, machine="kv") as cluster:
        assert cluster.verify().void_reasons

        cluster.client().submit(PUT)

        assert cluster.verify()


@pytest.mark.parametrize("protocol", ["raft", "bft", "sim.examples.paxos:Paxos"])
def test_a_virtual_cluster_is_verified_without_a_real_file(protocol, monkeypatch):
    with VirtualCluster(nodes=4, domains=4, machine="kv", protocol=protocol) as cluster, cluster.client() as client:
        client.submit(PUT)
        cluster.wait_caught_up()

        with monkeypatch.context() as patch:
            for function in ("io.open", "builtins.open", "os.open", "os.mkdir"):
                patch.setattr(function, None)
            result = cluster.verify()

    assert result
    assert result.checks["writes_in_log"].counted == 1


@pytest.mark.process
def test_without_the_module_of_the_machine_the_disks_are_compared_and_the_replay_is_left_out(tmp_path, monkeypatch):
    with LocalCluster(tmp_path / "cluster", nodes=2, domains=2, machine="sim.examples.locks:Locks") as cluster:
        cluster.client().call("acquire", "door", "ann")
        cluster.wait_caught_up()
        monkeypatch.setitem(sys.modules, "sim.examples.locks", None)  # importing it fails from now on

        result = cluster.verify()

    assert result
    assert result.compared
    assert "sim.examples.locks" in result.not_checked["writes_in_log"]
