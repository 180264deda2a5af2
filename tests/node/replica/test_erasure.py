"""A forgotten user leaves the disks of whole clusters on virtual time, whatever happens meanwhile."""

import pytest

from node.protocol import ErasureDue
from node.replica.erasure import DELAY_US, REST_US
from node.storage import snapshot
from ridethrough import Declined, VirtualCluster
from sim.virtual.hosts.disk.rot import overwrite

pytestmark = [pytest.mark.simulation, pytest.mark.medium]

ANNA, BEN = "anna@example.org", "ben@example.org"
SOON_S = 5
"""An erasure that follows no other one is done after this time."""
REST_S = REST_US / 1e6
SMALL_JOURNAL = {"storage": {"snapshot_bytes": 1 << 16}}

both_protocols = pytest.mark.parametrize(("protocol", "nodes"), [("raft", 3), ("bft", 4)])


def host(cluster, node):
    return cluster._world.simulation.hosts[node]


def holders(cluster, user):
    """Return node/file for each file that has the user's id."""
    disks = {node: host(cluster, node).disk for node in cluster.nodes}
    return [f"{node}/{name}" for node, disk in disks.items() for name in disk.listing() if user.encode() in disk.contents(name)]


def erasure(cluster, node):
    return cluster.status().nodes[node].status.fields.get("erasure")


def wait_until_done(cluster, timeout=SOON_S):
    """Wait until all nodes that run say that they have erased everything."""

    def is_done(status):
        found = [node.status.fields.get("erasure") for node in status.nodes.values() if node.status is not None]
        return all(one is not None and one["done_index"] == one["due_index"] for one in found)

    cluster.wait_for(is_done, timeout=timeout)


def snapshots_taken(cluster):
    return cluster._world.simulation.notes["snapshot"]


def write_much(feed):
    """Fill several segments of a `SMALL_JOURNAL`, so that there are older snapshots and archives."""
    for step in range(5):
        feed.set_titles({item: f"{step} ".ljust(500, "x") for item in range(120)})


@both_protocols
def test_an_idle_cluster_erases_a_forgotten_user_and_keeps_the_others(protocol, nodes):
    with VirtualCluster(nodes=nodes, protocol=protocol, settings=SMALL_JOURNAL) as cluster, cluster.feed() as feed:
        feed.observe_many([(ANNA, "tent"), (BEN, "tent")])
        feed.publish("monday")
        write_much(feed)
        cluster.wait_for(lambda _: any("archive" in name for name in holders(cluster, ANNA)))
        assert any("snapshot" in name for name in holders(cluster, ANNA))

        index = feed.forget_users(ANNA).index
        wait_until_done(cluster)

        assert not holders(cluster, ANNA)
        for node in cluster.nodes:
            assert erasure(cluster, node) == {"due_index": index, "done_index": index, "obstacle": None, "files": []}
        cluster.cut("all")
        cluster.restore("all")
        assert feed.forget_users(BEN).changed == 1


def test_the_status_names_the_files_until_they_are_erased():
    with VirtualCluster(nodes=1) as cluster, cluster.feed() as feed:
        feed.observe(ANNA, "tent")
        assert erasure(cluster, "n1") is None

        index = feed.forget_users(ANNA).index

        (holder,) = holders(cluster, ANNA)
        assert erasure(cluster, "n1") == {"due_index": index, "done_index": 0, "obstacle": None, "files": [holder[3:]]}


def test_an_id_that_the_model_never_had_is_erased_too_because_the_command_names_it():
    with VirtualCluster(nodes=1) as cluster, cluster.feed() as feed:
        assert feed.forget_users(ANNA).unknown == 1

        wait_until_done(cluster)

        assert not holders(cluster, ANNA)


def test_a_command_that_model_1_declines_deletes_nothing():
    with VirtualCluster(nodes=1, settings={"ranking": {"model": 1}}) as cluster, cluster.feed() as feed:
        with pytest.raises(Declined):
            feed.forget_users(7)

        assert erasure(cluster, "n1") is None


@both_protocols
def test_many_calls_cause_few_snapshots(protocol, nodes):
    users = [f"user-{number}@example.org" for number in range(40)]
    with VirtualCluster(nodes=nodes, protocol=protocol) as cluster, cluster.feed() as feed:
        feed.observe_many([(user, "tent") for user in users])

        for user in users:
            feed.forget_users(user)
            cluster.sleep(0.25)
        wait_until_done(cluster, REST_S)

        assert not holders(cluster, "@example.org")
        assert snapshots_taken(cluster) == 2 * nodes


@both_protocols
@pytest.mark.parametrize("by_snapshot", [False, True])
def test_a_node_that_was_dark_erases_when_it_returns(protocol, nodes, by_snapshot):
    with VirtualCluster(nodes=nodes, domains=nodes, protocol=protocol, settings=SMALL_JOURNAL) as cluster, cluster.feed() as feed:
        feed.observe(ANNA, "tent")
        write_much(feed)
        cluster.wait_caught_up()
        cluster.cut(cluster.domain_of("n3"))
        feed.forget_users(ANNA)
        wait_until_done(cluster)
        assert {name.partition("/")[0] for name in holders(cluster, ANNA)} == {"n3"}
        if by_snapshot:
            # After a restart, the others have no entry from before their snapshots, so n3 never sees the command.
            write_much(feed)
            cluster.down()
            cluster.up()
        else:
            cluster.restore(cluster.domain_of("n3"))

        wait_until_done(cluster, 2 * SOON_S)

        assert (host(cluster, "n3").replica.state.erasing_index == 0) == by_snapshot
        assert not holders(cluster, ANNA)


def test_a_witness_erases_although_it_applies_no_command():
    with VirtualCluster(nodes=3, witnesses=1) as cluster, cluster.feed() as feed:
        feed.observe(ANNA, "tent")
        cluster.wait_caught_up()
        assert {name.partition("/")[0] for name in holders(cluster, ANNA)} == set(cluster.nodes)

        feed.forget_users(ANNA)
        wait_until_done(cluster)

        assert not holders(cluster, ANNA)


@pytest.mark.parametrize("delay_s", [0, 0.004, 0.01, 0.25])
def test_a_blackout_after_the_checkpoint_only_delays_the_erasure(delay_s):
    with VirtualCluster(nodes=4, protocol="bft") as cluster, cluster.feed() as feed:
        feed.observe(ANNA, "tent")
        feed.forget_users(ANNA)
        while not cluster._world.simulation.notes["snapshot"]:
            cluster.sleep(0.002)
        cluster.sleep(delay_s)

        cluster.cut("all", at_once=True)
        cluster.restore("all")
        wait_until_done(cluster, 2 * SOON_S)

        assert not holders(cluster, ANNA)


def test_a_restart_does_not_repeat_a_finished_erasure():
    with VirtualCluster(nodes=3) as cluster, cluster.feed() as feed:
        feed.forget_users(ANNA)
        wait_until_done(cluster)

        cluster.down()
        cluster.up()
        cluster.sleep(2 * DELAY_US / 1e6)

        assert cluster._world.simulation.notes["erased"] == 3


def test_a_node_erases_again_if_its_snapshot_rots_and_the_leader_sends_the_old_entries():
    with VirtualCluster(nodes=3) as cluster, cluster.feed() as feed:
        feed.observe(ANNA, "tent")
        feed.forget_users(ANNA)
        wait_until_done(cluster)
        follower = next(node for node in cluster.nodes if node != cluster.leader())
        cluster.stop(follower)
        disk = host(cluster, follower).disk
        (index,) = snapshot.snapshot_indexes(disk.listing())
        overwrite(disk, snapshot.snapshot_name(index), 0, b"rotten", "rot")

        cluster.start(follower)
        wait_until_done(cluster, 2 * SOON_S)

        assert not holders(cluster, ANNA)
        assert cluster._world.simulation.notes["erased"] == 4


def test_one_byzantine_member_cannot_make_the_others_erase():
    with VirtualCluster(nodes=4, protocol="bft") as cluster:
        replica = host(cluster, "n1").replica

        replica.receive_peer("n2", ErasureDue(1 << 40), 0)
        assert erasure(cluster, "n1") is None
        replica.receive_peer("n3", ErasureDue(1), 0)

        assert erasure(cluster, "n1")["due_index"] == 1
