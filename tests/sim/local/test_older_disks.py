"""Real nodes that are started on older copies of their data folders."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from node.admin.errors import ClusterError
from node.io.client.types import ClientError
from node.kv import get, put
from node.protocol import Consistency
from node.storage.journal import first_segment, segment_name
from node.storage.segment import Identity
from sim.cli.cluster.status import alarms
from sim.script import LocalCluster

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


def install_anew(cluster: LocalCluster, node: str) -> None:
    """Give the node the empty first journal that `deploy` writes."""
    data = cluster.folder / "nodes" / node / "data"
    shutil.rmtree(data)
    data.mkdir()
    (data / segment_name(1)).write_bytes(first_segment(Identity(cluster.status().cluster, node), 1, []))


def wait_for_alarm(cluster: LocalCluster, alarm: str, node: str) -> str:
    """Returns the line that `cluster status` prints for it."""

    def lines(status) -> list[str]:
        return [line for line in alarms(status.as_json()) if line.startswith(f"alarm {alarm} on {node}:")]

    return lines(cluster.wait_for(lines, what=alarm))[0]


def wait_until_remembered(cluster: LocalCluster) -> None:
    """Let the nodes store what they know of each other. An idle one does so with its next probe or two."""
    cluster.wait_caught_up()
    cluster.sleep(3)


@pytest.mark.parametrize("shape", [{"nodes": 3}, {"nodes": 3, "witnesses": 1}, {"nodes": 4, "protocol": "bft"}], ids=str)
@pytest.mark.parametrize("disk", ["older", "fresh"])
def test_writes_wait_for_the_intact_node_and_none_is_lost(tmp_path: Path, shape: dict, disk: str) -> None:
    with LocalCluster(tmp_path / "c", machine="kv", record=False, **shape) as cluster, cluster.client() as client:
        restored, intact, *_, behind = cluster.nodes
        client.submit(put(b"first", b"value"))
        copy(cluster, restored)
        wait_until_remembered(cluster)
        cluster.stop(behind)
        client.submit(put(b"key", b"precious"))
        cluster.kill(intact)
        cluster.kill(restored)
        if disk == "older":
            restore(cluster, restored)
        else:
            install_anew(cluster, restored)

        cluster.start(restored)
        cluster.start(behind)
        assert "older copy of its disk" in wait_for_alarm(cluster, "DiskRolledBack", restored)
        with pytest.raises(ClientError):
            client.submit(put(b"early", b"value"), deadline_s=2)
        status = cluster.wait_for(lambda status: f"writes wait for {intact}" in str(status), what="the reason")
        assert "recover" in str(status)

        cluster.start(intact)
        cluster.wait_caught_up()
        assert b"precious" in client.query(get(b"key"), Consistency.LINEARIZABLE).result
        cluster.kill(intact)  # the restored node has rejoined, so it can stand in
        client.submit(put(b"later", b"value"))


@pytest.mark.parametrize("shape", [{"nodes": 3}, {"nodes": 4, "protocol": "bft"}], ids=str)
def test_a_copy_of_a_running_cluster_says_at_once_why_it_cannot_start(tmp_path: Path, shape: dict) -> None:
    with LocalCluster(tmp_path / "c", machine="kv", record=False, **shape) as cluster, cluster.client() as client:
        for node in cluster.nodes:
            client.submit(put(node.encode(), b"value"))
            wait_until_remembered(cluster)
            shutil.copytree(cluster.folder / "nodes" / node, tmp_path / "copies" / node)
    shutil.rmtree(tmp_path / "c" / "nodes")
    shutil.copytree(tmp_path / "copies", tmp_path / "c" / "nodes")

    with pytest.raises(ClusterError, match=r"set back.* n1, n2.*`ridethrough cluster recover`"):
        cluster.up()


def test_folders_that_were_moved_to_another_disk_vote_at_once(cluster: LocalCluster) -> None:
    cluster.client().submit(put(b"key", b"value"))
    wait_until_remembered(cluster)
    for node in cluster.nodes:
        cluster.kill(node)
    *moved, _ = cluster.nodes

    for node in moved:
        shutil.copytree(cluster.folder / "nodes" / node, cluster.folder / "copy")
        restore(cluster, node)
        shutil.rmtree(cluster.folder / "copy")
        cluster.start(node)

    cluster.client().submit(put(b"later", b"value"))
    assert "DiskRolledBack" not in cluster.status().alarms


def test_a_node_that_returns_with_a_write_which_an_older_disk_has_cost_the_others_names_the_cause(cluster: LocalCluster) -> None:
    keeper = cluster.leader()
    restored, behind = (node for node in cluster.nodes if node != keeper)
    cluster.stop(behind)  # before the copy, so that it knows nothing against it
    copy(cluster, restored)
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
