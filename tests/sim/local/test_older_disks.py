"""Real nodes that are started on older copies of their data folders."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from node.kv import get, put
from node.protocol import Consistency
from sim.cli.cluster.status import alarms
from sim.local import LocalCluster

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    # The tests need the first leader to stay. On a busy machine, the default timeout would cause elections.
    with LocalCluster(tmp_path / "c", nodes=3, machine="kv", settings={"timing": {"election_ms": 1500}}) as running:
        yield running


def copy(cluster: LocalCluster, node: str) -> None:
    cluster.stop(node)
    shutil.copytree(cluster.folder / "nodes" / node, cluster.folder / "copy")
    cluster.start(node)
    cluster.wait_caught_up()


def restore(cluster: LocalCluster, node: str) -> None:
    shutil.rmtree(cluster.folder / "nodes" / node)
    shutil.copytree(cluster.folder / "copy", cluster.folder / "nodes" / node)


def wait_for_alarm(cluster: LocalCluster, alarm: str, node: str) -> str:
    """Returns the line that `cluster status` prints for it."""

    def lines(status) -> list[str]:
        return [line for line in alarms(status.as_json()) if line.startswith(f"alarm {alarm} on {node}:")]

    return lines(cluster.wait_for(lines, what=alarm))[0]


def test_a_follower_on_an_older_disk_raises_an_alarm_catches_up_and_can_stand_in_for_another(cluster: LocalCluster) -> None:
    leader = cluster.leader()
    follower, other = (node for node in cluster.nodes if node != leader)
    copy(cluster, follower)
    cluster.kill(other)  # so that no election can succeed without the leader, and the follower must acknowledge the write
    client = cluster.client()
    client.submit(put(b"key", b"forgotten"))
    cluster.kill(follower)
    restore(cluster, follower)
    cluster.start(follower)
    assert "older copy of its disk" in wait_for_alarm(cluster, "DiskRolledBack", follower)
    client.submit(put(b"later", b"value"))
    cluster.wait_caught_up()
    assert b"forgotten" in client.query(get(b"key"), Consistency.LINEARIZABLE).result
    assert cluster.verify().passed


def test_a_node_that_returns_with_a_write_which_an_older_disk_has_cost_the_others_names_the_cause(cluster: LocalCluster) -> None:
    keeper = cluster.leader()
    restored, behind = (node for node in cluster.nodes if node != keeper)
    copy(cluster, restored)
    cluster.stop(behind)
    client = cluster.client()
    client.submit(put(b"key", b"precious"))
    cluster.kill(restored)
    cluster.stop(keeper)
    restore(cluster, restored)
    cluster.start(restored)
    cluster.start(behind)
    client.submit(put(b"later", b"value"))
    assert cluster.start(keeper).ready_at is not None
    assert "older copy of its disk" in wait_for_alarm(cluster, "CommittedEntriesLost", keeper)
    for node in cluster.nodes:
        cluster.stop(node)
    cluster.start(keeper)  # alone, so that only its disk can tell it
    assert "older copy of its disk" in wait_for_alarm(cluster, "CommittedEntriesLost", keeper)
    cluster.down()
    assert not cluster.verify().passed
    cluster.up()
    cluster.replace(keeper)
    cluster.wait_caught_up()
    assert keeper not in cluster.nodes
    journals = (cluster.folder / "nodes" / keeper / "data").glob("journal-*")
    assert any(b"precious" in journal.read_bytes() for journal in journals)
