"""`verify` of a cluster whose nodes have deleted the beginning of the log: after a `forget`, or because they keep no archive."""

from dataclasses import replace

import pytest

from ridethrough import LocalCluster, VirtualCluster, kv
from sim.check.history import Operation

SMALL_SEGMENTS = {"snapshot_bytes": 1 << 16, "reserve_bytes": 1 << 16}


def forget_and_wait(cluster, feed, dark=()) -> None:
    def is_erased(status) -> bool:
        answers = [node.status for name, node in status.nodes.items() if name not in dark]
        erasures = [answer and answer.fields.get("erasure") for answer in answers]
        return all(erasure and erasure["done_index"] == erasure["due_index"] for erasure in erasures)

    feed.observe("anna", "tent")
    feed.rank("anna")
    feed.forget_users(["anna"])
    cluster.wait_for(is_erased, timeout=30)


@pytest.mark.simulation
@pytest.mark.parametrize(("protocol", "nodes"), [("raft", 1), ("raft", 3), ("bft", 4), ("sim.examples.paxos:Paxos", 3)])
def test_a_script_passes_if_it_writes_nothing_after_a_forget(protocol, nodes):
    with VirtualCluster(nodes=nodes, domains=nodes, protocol=protocol) as cluster, cluster.feed() as feed:
        forget_and_wait(cluster, feed)

        result = cluster.verify()

    assert result
    assert result.checks["real_time_order"].counted >= 2


@pytest.fixture
def forgetful():
    """A cluster that has forgotten a user while a follower was dark, and has had a write and a query since."""
    with VirtualCluster(nodes=3, domains=3) as cluster, cluster.feed() as feed:
        dark = next(name for name in ("n1", "n2") if name != cluster.leader())
        cluster.kill(dark)
        forget_and_wait(cluster, feed, [dark])
        feed.observe("ben", "stove")
        feed.rank("ben")
        yield cluster


@pytest.mark.simulation
def test_the_result_says_what_came_before_the_first_checked_entry(forgetful):
    result = forgetful.verify()

    assert result
    assert result.checks["writes_in_log"].counted == 1
    assert result.not_checked["writes_in_log"].startswith("2 ")
    assert f"from entry {result.first_index} on" in repr(result)


@pytest.mark.simulation
@pytest.mark.parametrize(("op", "check"), [("write", "results_match"), ("query", "answers_match")])
def test_a_wrong_result_after_a_forget_is_found(forgetful, monkeypatch, op, check):
    history: list[Operation] = list(forgetful.history)
    last = max(place for place, operation in enumerate(history) if operation.op == op)
    history[last] = replace(history[last], result=b"\x92\x00\xa5wrong")
    monkeypatch.setattr(VirtualCluster, "history", history)

    assert [failed.name for failed in forgetful.verify().failed] == [check]


@pytest.mark.process
@pytest.mark.parametrize(
    ("protocol", "nodes", "storage"),
    [
        ("raft", 3, {"archive": False}),
        pytest.param("bft", 4, {"archive": False}, marks=pytest.mark.slow),
        pytest.param("raft", 3, {"archive_bytes": 1 << 17}, marks=pytest.mark.slow),
        pytest.param("sim.examples.paxos:Paxos", 3, {"archive_bytes": 1 << 17}, marks=pytest.mark.slow),
    ],
)
def test_real_nodes_are_verified_while_they_delete_segments_and_afterwards(tmp_path, protocol, nodes, storage):
    settings = {"storage": SMALL_SEGMENTS | storage}
    with LocalCluster(tmp_path / "c", nodes=nodes, domains=nodes, machine="kv", protocol=protocol, settings=settings) as cluster:
        client = cluster.client()
        for _ in range(60):
            client.submit_many([kv.put(b"%d" % key, bytes(1000)) for key in range(40)])
            running = cluster.verify()
            assert not running.failed
            if running.first_index > 1:
                break
        client.submit(kv.put(b"last", b"write"))
        cluster.wait_caught_up()

    stopped = cluster.verify()

    assert stopped
    assert stopped.first_index > 1
    assert "writes_in_log" in stopped.not_checked
