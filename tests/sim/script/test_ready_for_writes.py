"""What the status of whole clusters says about writes, on virtual time. `/readyz/write` gives the same answer."""

import pytest

from node.kv import put
from ridethrough import VirtualCluster

pytestmark = pytest.mark.simulation


def refusing(cluster: VirtualCluster) -> list[str]:
    return [name for name, node in cluster.status().nodes.items() if node.status.fields["write_obstacle"]]


@pytest.mark.parametrize(
    ("protocol", "nodes", "hung"),
    [("raft", 1, ["n1"]), ("raft", 3, ["n2", "n3"]), ("raft", 3, ["n1", "n2"]), ("bft", 4, ["n3", "n4"])],
)
def test_every_node_refuses_while_the_disks_of_a_quorum_hang_and_not_for_long_afterwards(protocol, nodes, hung) -> None:
    with (
        VirtualCluster(protocol=protocol, nodes=nodes, machine="kv", seed=1, record=False) as cluster,
        cluster.client() as client,
    ):
        if protocol == "raft":
            cluster.move_leader("n1")
        client.submit(put(b"key", b"first"))

        # The second hang follows so soon that the time-outs are still stretched by the first.
        for _ in range(2):
            cluster.hang(hung)
            client.begin(put(b"key", b"later"))
            cluster.sleep(5)
            assert refusing(cluster) == list(cluster.nodes)

            cluster.heal()
            cluster.sleep(2)
            assert refusing(cluster) == []


def test_no_node_refuses_during_a_failover() -> None:
    with VirtualCluster(nodes=3, machine="kv", seed=1, record=False) as cluster:
        cluster.move_leader("n1")
        cluster.sleep(0.5)

        cluster.kill("n1")
        for _ in range(20):
            cluster.sleep(0.05)
            nodes = cluster.status().nodes
            assert [nodes[name].status.fields["write_obstacle"] for name in ("n2", "n3")] == [None, None]


def test_no_node_refuses_when_links_suddenly_become_so_late_that_the_leader_steps_down_for_a_moment() -> None:
    with VirtualCluster(nodes=3, machine="kv", seed=1, record=False) as cluster, cluster.client() as client:
        client.submit(put(b"key", b"first"))
        cluster.sleep(1)

        cluster.delay(delay_ms=800)
        for _ in range(60):
            client.begin(put(b"key", b"later"))
            cluster.sleep(0.05)
            assert refusing(cluster) == []


@pytest.mark.parametrize("node", ["n1", "n2"], ids=["the leader", "a follower"])
def test_slow_disks_do_not_excuse_a_node_that_is_cut_off(node) -> None:
    with VirtualCluster(nodes=3, machine="kv", seed=1, record=False) as cluster, cluster.client() as client:
        cluster.move_leader("n1")
        cluster.slow_disk("all", delay_ms=1000)
        for _ in range(5):
            client.submit(put(b"key", b"slow"))
        assert refusing(cluster) == []

        cluster.disconnect(node)
        cluster.sleep(2.5)

        assert node in refusing(cluster)
