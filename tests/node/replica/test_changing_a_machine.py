"""After an orderly shutdown, the code of a user's machine can change, and the state stays."""

import pytest
from changed_machines import Hall, HallWithQueue, OverbookedHall, ShoutingHall, SmallerHall, Tape, UnreadableTape
from restarted_replicas import Cluster

from node.machine import MachineMistake
from node.storage import saved_state
from ridethrough import decode_result

GUESTS = ["anna", "ben", "cleo"]
SHAPES = pytest.mark.parametrize(("nodes", "protocol"), [(1, "raft"), (3, "raft"), (4, "bft")])


def full_hall(nodes: int, protocol: str) -> Cluster:
    cluster = Cluster(Hall, nodes, protocol)
    for who in (*GUESTS, "dora"):
        cluster.call("book", who)
    cluster.run(200)
    return cluster


def change_one_by_one(cluster: Cluster, changed: type) -> None:
    for name in cluster.names:
        cluster.stop(name)
        cluster.start(changed, name)
        cluster.run(1500)


@SHAPES
@pytest.mark.parametrize("changed", [SmallerHall, ShoutingHall, OverbookedHall, HallWithQueue])
def test_the_state_stays_and_no_node_is_quarantined(nodes, protocol, changed):
    cluster = full_hall(nodes, protocol)

    change_one_by_one(cluster, changed)

    assert [vars(cluster.instance(name)) for name in cluster.names] == [{"seats": 3, "guests": GUESTS}] * nodes
    assert not {"diverged", "replay_differs"} & {event for name in cluster.names for event in cluster.events[name]}


@SHAPES
def test_a_changed_command_holds_for_new_calls_also_after_a_kill(nodes, protocol):
    cluster = full_hall(nodes, protocol)
    change_one_by_one(cluster, OverbookedHall)
    cluster.call("book", "emil")

    cluster.kill()
    cluster.start(OverbookedHall)
    cluster.run(1500)

    assert cluster.quarantined == []
    assert [cluster.instance(name).guests for name in cluster.names] == [[*GUESTS, "emil"]] * nodes


@SHAPES
def test_a_new_attribute_begins_with_its_starting_value(nodes, protocol):
    cluster = full_hall(nodes, protocol)

    change_one_by_one(cluster, HallWithQueue)

    assert [decode_result(cluster.call("wait", who)) for who in ("dora", "emil")] == [1, 2]


def test_a_bft_member_removes_its_saved_state_after_the_next_checkpoint():
    cluster = full_hall(4, "bft")
    cluster.stop()
    assert saved_state.FILE in cluster.disks["n1"].names()

    cluster.start(OverbookedHall)
    cluster.run(12_000)

    assert cluster.replicas["n1"].core.observe().certified_snapshot
    assert saved_state.FILE not in cluster.disks["n1"].names()


def test_a_new_starting_value_holds_for_a_cluster_that_has_had_no_command():
    cluster = Cluster(Hall, 1)
    cluster.stop()

    cluster.start(SmallerHall)
    cluster.run(1000)

    assert cluster.instance("n1").seats == 1


def test_a_machine_that_cannot_read_the_saved_state_is_blamed_and_not_the_disk():
    cluster = Cluster(Tape, 1)
    cluster.submit(b"abc")
    cluster.stop()

    with pytest.raises(MachineMistake, match="earlier code"):
        cluster.start(UnreadableTape)
