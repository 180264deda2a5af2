"""Tests of clusters whose nodes and clients are far apart, or whose disks are all slow, on virtual time."""

import pytest

from node.kv import get, put
from ridethrough import Consistency, VirtualCluster
from sim.cli.cluster.status import alarms

pytestmark = [pytest.mark.simulation, pytest.mark.medium, pytest.mark.parametrize("protocol", ["raft", "bft"])]


def new_cluster(protocol: str, **timing: int) -> VirtualCluster:
    nodes = 3 if protocol == "raft" else 4
    return VirtualCluster(nodes=nodes, domains=nodes, protocol=protocol, machine="kv", seed=1, settings={"timing": timing})


def spread_out(cluster: VirtualCluster, round_trip_ms: int) -> None:
    cluster.delay(delay_ms=round_trip_ms / 2)
    cluster.delay(list(cluster.nodes), "outside", delay_ms=round_trip_ms / 2)
    cluster.sleep(10)  # long enough for advice


def assert_works(cluster: VirtualCluster, patience_ms: int) -> None:
    client = cluster.client()
    client.wait_connected()
    for node in cluster.nodes:
        written = client.submit(put(b"key", node.encode()))
        assert client.query(get(b"key"), Consistency.LINEARIZABLE, prefer=node, patience_ms=patience_ms).index >= written.index
        assert client.query(get(b"key"), prefer=node, patience_ms=patience_ms).tier == "fresh"
        assert cluster.status().alarms == {}


def test_the_defaults_suit_a_round_trip_of_100_ms(protocol):
    with new_cluster(protocol) as cluster:
        spread_out(cluster, 100)

        assert_works(cluster, patience_ms=500)


def test_at_300_ms_every_node_names_settings_with_which_the_cluster_works(protocol):
    with new_cluster(protocol) as cluster:
        spread_out(cluster, 300)
        status = cluster.status()
    advice = status.nodes["n1"].status.fields["timing_advice"]

    assert status.alarms["TimeoutsTooShort"] == list(status.nodes)
    assert status.alarms["AllLinksSlow"] == list(status.nodes)
    assert list(advice) == ["fresh_ms"]  # the time-outs have grown by themselves
    with new_cluster(protocol, **advice) as cluster:
        spread_out(cluster, 300)
        assert_works(cluster, patience_ms=3500)


def write_for(cluster: VirtualCluster, client, seconds: int) -> set[str]:
    """Write twice a second. Returns the alarms that were raised meanwhile."""
    raised = set()
    for _ in range(2 * seconds):
        client.begin(put(b"key", b"value"))
        cluster.sleep(0.5)
        raised.update(cluster.status().alarms)
    return raised


def test_the_status_names_slow_disks_and_the_time_out_while_they_last(protocol):
    with new_cluster(protocol) as cluster, cluster.client() as client:
        cluster.slow_disk("all", delay_ms=300)
        write_for(cluster, client, 8)
        raised = write_for(cluster, client, 2)
        status = cluster.status().as_json()
        cluster.heal()
        write_for(cluster, client, 3)

        assert "AllDisksSlow" not in cluster.status().alarms
    [line] = [line for line in alarms(status) if "AllDisksSlow" in line]
    sync_ms = status["nodes"]["n1"]["status"]["sync_us"] // 1000
    assert 300 <= sync_ms <= 600  # a write may wait for the one before it
    assert f"a write to disk takes {sync_ms} ms" in line
    assert f"{status['nodes']['n1']['status']['timeout_us'] // 1000} ms" in line
    assert not raised & {"AllLinksSlow", "TimeoutsTooShort", "MemberSilent", "DiskHangs"}


def test_one_far_leader_with_a_slow_disk_does_not_make_the_cluster_slow(protocol):
    with new_cluster(protocol, slow_ms=0) as cluster, cluster.client() as client:
        leader = cluster.leader()
        cluster.delay(leader, delay_ms=100)
        cluster.slow_disk(leader, delay_ms=200)

        assert not write_for(cluster, client, 10) & {"AllDisksSlow", "AllLinksSlow"}
