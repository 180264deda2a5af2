"""A change of the members in the line after a failure, before any node has noticed that failure."""

import pytest

from ridethrough import ClusterError, LocalCluster, VirtualCluster, kv

pytestmark = [pytest.mark.simulation, pytest.mark.medium]

FAILURES = {
    "stop": lambda cluster, node: cluster.stop(node),
    "kill": lambda cluster, node: cluster.kill(node),
    "power cut": lambda cluster, node: cluster.cut(cluster.domain_of(node)),
    "pause": lambda cluster, node: cluster.pause(node),
    "cut off from the other members": lambda cluster, node: cluster.disconnect(node, sorted(set(cluster.nodes) - {node})),
}


def roles(cluster):
    """Return the leader, and then the followers."""
    cluster.wait_caught_up()
    leader = cluster.leader()
    return leader, *(node for node in cluster.nodes if node != leader)


def assert_writes(cluster):
    with cluster.client() as client:
        client.submit(kv.put(b"colour", b"green"), deadline_s=30)


@pytest.mark.parametrize("failure", FAILURES)
def test_a_healthy_node_is_not_removed_right_after_another_has_failed(failure):
    with VirtualCluster(nodes=3, machine="kv", seed=1) as cluster:
        _, failed, healthy = roles(cluster)
        FAILURES[failure](cluster, failed)

        with pytest.raises(
            ClusterError, match=f"unchanged: only 1 of the 2 voters would be up, because {failed} does not answer"
        ):
            cluster.remove(healthy)

        assert cluster.members().members == ["n1", "n2", "n3"]
        assert_writes(cluster)


@pytest.mark.process
def test_a_healthy_real_node_is_not_removed_right_after_another_was_killed(tmp_path):
    with LocalCluster(tmp_path / "c", nodes=3, machine="kv") as cluster:
        _, failed, healthy = roles(cluster)
        cluster.kill(failed)

        with pytest.raises(ClusterError, match="the members are unchanged"):
            cluster.remove(healthy)

        assert_writes(cluster)


@pytest.mark.parametrize("removed", [1, 2])
def test_a_new_leader_does_not_count_on_the_one_that_has_just_failed(removed):
    with VirtualCluster(nodes=3, machine="kv", seed=1) as cluster:
        nodes = roles(cluster)
        cluster.kill(nodes[0])

        with pytest.raises(ClusterError, match=f"unchanged.*{nodes[0]} does not answer"):
            cluster.remove(nodes[removed])

        assert_writes(cluster)


def test_a_change_that_the_present_members_could_not_commit_is_not_begun():
    with VirtualCluster(nodes=2, machine="kv", seed=1) as cluster:
        _, failed = roles(cluster)
        cluster.kill(failed)

        with pytest.raises(ClusterError, match="the members are unchanged"):
            cluster.remove(failed, wait=5)

        cluster.start(failed)
        assert_writes(cluster)
        assert cluster.members().members == ["n1", "n2"]


def test_a_node_is_not_removed_if_the_working_ones_would_be_in_too_few_domains():
    settings = {"storage": {"commit_domains": 2}}
    with VirtualCluster(nodes=5, placement="3+1+1", machine="kv", seed=1, settings=settings) as cluster:
        cluster.move_leader("n1")
        cluster.kill("n5")

        with pytest.raises(ClusterError, match=r"unchanged.*commit_domains.*n5 does not answer"):
            cluster.remove("n4")

        assert_writes(cluster)


@pytest.fixture
def with_n3_behind():
    """A cluster whose node n3 lacks 2 MB, which its link carries in 20 s."""
    with VirtualCluster(nodes=3, machine="kv", seed=1, record=False) as cluster, cluster.client() as client:
        cluster.move_leader("n1")
        cluster.rate("n3", kbytes_per_s=100)
        for _ in range(50):
            client.submit(kv.put(b"large", bytes(40_000)))
        cluster.wait_for(lambda status: "MemberBehind" in status.alarms)
        yield cluster


def test_a_node_is_not_removed_if_writes_would_wait_for_a_member_that_stays_behind(with_n3_behind):
    with pytest.raises(ClusterError, match=r"unchanged.*n3 is behind"):
        with_n3_behind.remove("n2", wait=2)


def test_a_removal_waits_for_a_member_that_catches_up_in_time(with_n3_behind):
    assert with_n3_behind.remove("n2").members == ["n1", "n3"]


def test_writes_go_on_if_a_removal_needs_a_disk_that_has_just_begun_to_hang():
    with VirtualCluster(nodes=3, machine="kv", seed=1) as cluster:
        _, hanging, healthy = roles(cluster)
        cluster.slow_disk(hanging, delay_ms=60_000)  # nothing is written, so nobody can know it yet

        with pytest.raises(ClusterError, match="not finished"):
            cluster.remove(healthy, wait=2)

        assert_writes(cluster)


def test_a_bft_member_is_not_removed_right_after_two_others_have_failed():
    with VirtualCluster(nodes=5, protocol="bft", machine="kv", seed=1) as cluster:
        cluster.wait_caught_up()
        cluster.kill("n1")
        cluster.kill("n2")

        with pytest.raises(ClusterError, match="the members are unchanged"):
            cluster.remove("n3")


@pytest.mark.parametrize(
    "change",
    [
        lambda cluster, failed, healthy: cluster.remove(failed),
        lambda cluster, failed, healthy: cluster.replace(failed),
        lambda cluster, failed, healthy: cluster.replace(healthy),
        lambda cluster, failed, healthy: cluster.add(),
    ],
    ids=["remove the failed", "replace the failed", "replace a healthy one", "add"],
)
def test_a_change_that_the_working_members_can_commit_succeeds_right_after_a_failure(change):
    with VirtualCluster(nodes=3, machine="kv", seed=1) as cluster:
        _, failed, healthy = roles(cluster)
        cluster.kill(failed)

        change(cluster, failed, healthy)

        assert_writes(cluster)


@pytest.mark.parametrize("delay_ms", [0, 400])
def test_a_node_is_removed_from_a_healthy_cluster_however_far_apart_its_members_are(delay_ms):
    with VirtualCluster(nodes=3, machine="kv", seed=1) as cluster:
        if delay_ms:
            cluster.delay(cluster.nodes, delay_ms=delay_ms)
            cluster.sleep(30)
        *_, follower = roles(cluster)

        assert follower not in cluster.remove(follower).members
