"""A restart with other code never gives a logged command another meaning."""

from random import Random

import pytest
from changed_machines import (
    BrokenTape,
    Hall,
    OtherError,
    OverbookedHall,
    PoliteHall,
    ShoutingHall,
    ShoutingTape,
    SmallerHall,
    Tape,
)
from restarted_replicas import Cluster

from node.disk import Create, Sync
from node.kv import KvMachine, put
from node.protocol import Checks
from node.replica import salvage
from node.replica.replay import ACCEPT_FILE, ReplayDiffers
from node.replica.replica import Settings
from node.storage.journal import read_segments
from node.storage.replay_checks import CheckTable
from node.storage.segment import OWN_PREFIX, Identity

GUESTS = ["anna", "ben", "cleo"]
SHAPES = pytest.mark.parametrize(("nodes", "protocol"), [(1, "raft"), (3, "raft"), (4, "bft")])


def sold_out(nodes: int, protocol: str = "raft", settings: Settings | None = None) -> Cluster:
    """Returns a cluster that has accepted three bookings and refused a fourth. All nodes have applied them."""
    cluster = Cluster(Hall, nodes, protocol, settings)
    for who in (*GUESTS, "dora"):
        cluster.call("book", who)
    cluster.run(200)
    return cluster


@SHAPES
@pytest.mark.parametrize("changed", [SmallerHall, ShoutingHall, OverbookedHall, OtherError])
def test_no_node_serves_if_all_replay_their_log_with_another_meaning(nodes, protocol, changed):
    cluster = sold_out(nodes, protocol)
    cluster.kill()

    cluster.start(changed)
    cluster.run(3000)

    assert cluster.quarantined == list(cluster.names)
    assert "code has changed" in cluster.problem("n1")


@SHAPES
@pytest.mark.parametrize("end", [Cluster.kill, Cluster.stop])
def test_the_earlier_code_works_again_after_a_refusal(nodes, protocol, end):
    cluster = sold_out(nodes, protocol)
    cluster.kill()
    cluster.start(ShoutingHall)
    cluster.run(3000)
    end(cluster)

    cluster.start(Hall)
    cluster.run(1000)

    assert cluster.quarantined == []
    assert [cluster.instance(name).guests for name in cluster.names] == [GUESTS] * nodes


def test_the_reason_names_both_versions_of_python():
    cluster = sold_out(1)
    cluster.kill()

    cluster.start(OverbookedHall, python=(3, 16))
    cluster.run(1000)

    assert "from 3.15 to 3.16" in cluster.problem("n1")


@pytest.mark.parametrize("changed", [ShoutingTape, BrokenTape])
def test_a_machine_on_bytes_is_checked_although_it_was_killed_right_after_its_reply(changed):
    cluster = Cluster(Tape, 1)
    cluster.submit(b"123")
    cluster.submit(b"abc")
    cluster.kill()

    cluster.start(changed)
    cluster.run(1000)

    assert cluster.quarantined == ["n1"]


def test_the_checks_survive_a_power_cut_after_a_quiet_second():
    cluster = sold_out(1)
    cluster.run(1100)
    cluster.kill()
    cluster.disks["n1"].cut(Random(1))

    cluster.start(OverbookedHall)
    cluster.run(1000)

    assert cluster.quarantined == ["n1"]


def test_entries_after_a_snapshot_are_checked_in_a_new_segment_too():
    cluster = sold_out(1)
    cluster.replicas["n1"]._compaction.rotate = True
    cluster.run(10)
    cluster.kill()

    cluster.start(OverbookedHall)
    cluster.run(1000)

    assert [view.number for view in read_segments(cluster.disks["n1"])] == [2]
    assert cluster.quarantined == ["n1"]


def test_no_snapshot_preserves_a_state_that_a_later_check_will_show_to_be_wrong():
    cluster = Cluster(Tape, 1)
    for _ in range(3):
        cluster.submit(b"a" * 40_000)  # a turn applies only one such entry
    cluster.run(1100)
    cluster.kill()
    cluster.settings = Settings(snapshot_bytes=100)

    cluster.start(ShoutingTape)
    cluster.replicas["n1"]._replay._hash_at = cluster.now + 1  # as if hashing had used up its share of the time
    cluster.run(1000)

    assert cluster.quarantined == ["n1"]
    assert cluster.replicas["n1"].snapshot_index == 0


@SHAPES
def test_other_wording_a_new_query_and_a_new_command_stop_nothing(nodes, protocol):
    cluster = sold_out(nodes, protocol)

    for name in cluster.names:
        cluster.kill(name)
        cluster.start(PoliteHall, name)
        cluster.run(1500)
        cluster.call("book", "emil")  # its session remembers the refusal, in the words of each node
        cluster.run(1500)

    assert not {"diverged", "replay_differs", "replay_waits"} & {
        event for name in cluster.names for event in cluster.events[name]
    }


@pytest.mark.parametrize("nodes", [3, 5])
def test_nodes_that_are_killed_and_changed_one_by_one_all_get_the_acknowledged_state(nodes):
    cluster = sold_out(nodes)

    for name in cluster.names:
        cluster.kill(name)
        cluster.start(OverbookedHall, name)
        cluster.run(3000)

    assert cluster.quarantined == []
    assert [cluster.instance(name).guests for name in cluster.names] == [GUESTS] * nodes
    assert cluster.problem("n1") == ""


def test_the_last_node_with_the_earlier_code_repairs_a_changed_majority():
    cluster = sold_out(3)
    cluster.kill("n2", "n3")

    cluster.start(OverbookedHall, "n2", "n3")
    cluster.run(4000)

    assert cluster.quarantined == []
    assert [cluster.instance(name).guests for name in cluster.names] == [GUESTS] * 3


def test_the_last_bft_member_with_the_earlier_code_is_not_outvoted():
    cluster = sold_out(4, "bft")
    cluster.kill("n2", "n3", "n4")

    cluster.start(OverbookedHall, "n2", "n3", "n4")
    cluster.run(10_000)

    assert cluster.quarantined == ["n2", "n3", "n4"]
    assert cluster.instance("n1").guests == GUESTS


def test_a_bft_member_repairs_itself_at_the_next_checkpoint():
    cluster = sold_out(4, "bft")
    cluster.kill("n1")

    cluster.start(OverbookedHall, "n1")
    cluster.run(60_000, until=lambda: "repaired" in cluster.events["n1"])

    assert cluster.quarantined == []
    assert cluster.instance("n1").guests == GUESTS


def stopped_before_followers_applied(end) -> tuple[Cluster, str, list[str]]:
    """Returns a stopped cluster in which only the leader knows that dora was refused, that leader, and the followers."""
    cluster = Cluster(Hall, 3)
    for who in (*GUESTS, "dora"):
        cluster.call("book", who)
    leader, followers = cluster.leader, cluster.followers
    assert all(cluster.replicas[name].state.applied_index < cluster.replicas[leader].state.applied_index for name in followers)
    end(cluster)
    return cluster, leader, followers


def test_followers_that_had_not_applied_the_last_command_do_not_outvote_the_leader_that_has_acknowledged_it():
    cluster, _, _ = stopped_before_followers_applied(Cluster.stop)

    cluster.start(OverbookedHall)
    cluster.run(4000)

    assert cluster.quarantined == []
    assert [cluster.instance(name).guests for name in cluster.names] == [GUESTS] * 3


def test_such_followers_stop_too_if_the_leader_was_killed():
    cluster, _, _ = stopped_before_followers_applied(Cluster.kill)

    cluster.start(OverbookedHall)
    cluster.run(4000)

    assert cluster.quarantined == list(cluster.names)


def test_a_follower_that_had_not_even_received_the_last_command_gives_it_no_new_meaning():
    cluster = Cluster(Hall, 3)
    for who in GUESTS:
        cluster.call("book", who)
    cluster.run(200)
    cluster.kill(cluster.followers[0])
    cluster.call("book", "dora")
    cluster.kill()
    cluster.delivers = lambda source, dest, message: type(message) is not Checks or cluster.now > answers_at

    answers_at = cluster.now + 2_000_000  # long after the follower has got the entry
    cluster.start(OverbookedHall)
    cluster.run(4000)

    assert cluster.quarantined == list(cluster.names)


def test_a_node_that_has_never_applied_a_command_gives_the_log_no_new_meaning():
    cluster = Cluster(Hall, 3, late="n3")
    for who in (*GUESTS, "dora"):
        cluster.call("book", who)
    cluster.kill()

    cluster.start(OverbookedHall)
    cluster.run(4000)

    serving = [name for name in cluster.names if name not in cluster.quarantined]
    assert [name for name in serving if "dora" in cluster.instance(name).guests] == []


def test_a_node_without_checks_goes_on_beside_a_release_that_sends_none():
    cluster = Cluster(Hall, 3, late="n3")
    cluster.call("book", "anna")
    cluster.delivers = lambda source, dest, message: type(message) is not Checks

    cluster.start(Hall, "n3")
    cluster.run(700)

    assert cluster.instance("n3").guests == ["anna"]


def test_such_followers_wait_for_the_leader_and_name_it():
    cluster, leader, followers = stopped_before_followers_applied(Cluster.stop)

    cluster.start(OverbookedHall, *followers)
    cluster.run(5000)

    assert cluster.instance(followers[0]).guests == GUESTS
    assert f"Start {leader}" in cluster.problem(followers[0])


def test_followers_with_unchanged_code_wait_for_nobody():
    cluster, _, followers = stopped_before_followers_applied(Cluster.kill)

    cluster.start(Hall, *followers)
    cluster.run(1000)

    assert cluster.call("book", "emil")


def test_a_harmless_change_does_not_wait_for_a_dead_member():
    cluster = sold_out(3)
    dead, changed = cluster.followers
    cluster.kill(dead)
    cluster.call("book", "emil")
    cluster.kill(changed)
    acknowledged_index = cluster.replicas[cluster.leader].state.applied_index

    cluster.start(PoliteHall, changed)
    cluster.run(1000)

    assert cluster.replicas[changed].state.applied_index >= acknowledged_index


def stopped_with_a_write_in_flight(nodes: int, protocol: str) -> tuple[Cluster, list[str]]:
    """Returns a stopped cluster whose logs end with a booking that nobody has applied, and its members without a dead one."""
    cluster = Cluster(Hall, nodes, protocol)
    cluster.call("book", "anna")
    cluster.run(200)
    cluster.kill("n4" if protocol == "bft" else cluster.followers[0])
    cluster.call("book", "ben")
    cluster.run(200)
    alive = list(cluster.replicas)

    log_end = max(replica.core.observe().last_index for replica in cluster.replicas.values())
    cluster.begin_call("book", "cleo")
    cluster.run(2000, until=lambda: all(replica.core.observe().last_index > log_end for replica in cluster.replicas.values()))
    assert [cluster.instance(name).guests for name in alive] == [GUESTS[:2]] * len(alive)
    cluster.stop()
    return cluster, alive


@pytest.mark.parametrize(("nodes", "protocol"), [(3, "raft"), (5, "raft"), (4, "bft")])
def test_a_change_under_load_does_not_wait_for_a_member_that_cannot_have_acknowledged_anything(nodes, protocol):
    cluster, alive = stopped_with_a_write_in_flight(nodes, protocol)

    cluster.start(PoliteHall, *alive)
    cluster.run(2500)

    assert [cluster.instance(name).guests for name in alive] == [GUESTS] * len(alive)


def test_the_leaders_outlast_a_new_segment_and_void_checks():
    known = CheckTable([])
    known.note_leader("n2", 7)
    known.void()

    for records in (known.take_records(), known.state_records(snapshot_index=100)):
        assert CheckTable(data.removeprefix(OWN_PREFIX) for _, data in records).leaders == {"n2": 7}


def test_one_liar_cannot_stop_a_bft_member_with_invented_checks():
    cluster = sold_out(4, "bft")
    cluster.kill("n1")
    cluster.call("book", "emil")

    def with_lies(source, dest, message):
        if type(message) is Checks and source == "n2":
            message.checks = [check[:16] + bytes(8) + check[24:] for check in message.checks]
        return type(message) is not Checks or source == "n2"

    cluster.run(200)
    cluster.delivers = with_lies
    cluster.start(PoliteHall, "n1")
    cluster.run(2000)

    assert "replay_differs" not in cluster.events["n1"]


@pytest.mark.parametrize("changed", [PoliteHall, OverbookedHall])
def test_bft_members_go_by_the_one_peer_that_has_applied_an_entry_while_another_is_silent(changed):
    cluster = sold_out(4, "bft")
    cluster.kill("n4")
    before = cluster.replicas["n1"].state.applied_index

    def behind():
        return [name for name, replica in cluster.replicas.items() if replica.state.applied_index == before]

    cluster.begin_call("book", "emil")
    cluster.run(2000, until=lambda: len(behind()) == 2)
    restarted = behind()
    cluster.stop(*restarted)

    cluster.start(changed, *restarted)
    cluster.run(3000)

    assert len(restarted) == 2
    if changed is OverbookedHall:
        assert cluster.quarantined == restarted
    else:
        assert (cluster.quarantined, behind()) == ([], [])


def test_what_a_leader_with_the_earlier_code_acknowledges_is_not_outvoted_by_changed_followers():
    cluster = sold_out(3)
    leader = cluster.leader
    for name in cluster.followers:
        cluster.stop(name)
        cluster.start(OverbookedHall, name)
        cluster.run(2000)

    cluster.call("book", "emil")
    cluster.run(5000)

    assert cluster.leader == leader
    assert cluster.quarantined == []
    assert [cluster.instance(name).guests for name in cluster.names] == [GUESTS] * 3


def test_a_node_without_checks_is_compared_with_the_others_although_nobody_writes():
    cluster = sold_out(3)
    cluster.run(2000)
    changed = cluster.followers[0]
    cluster.kill(changed)
    cluster.disks[changed].perform([Create(ACCEPT_FILE)])  # leaves it as a release without checks would

    cluster.start(OverbookedHall, changed)
    cluster.run(4000)

    assert "repaired" in cluster.events[changed]
    assert cluster.instance(changed).guests == GUESTS


def test_the_operator_can_accept_the_new_meaning_once():
    cluster = sold_out(1)
    cluster.kill()
    cluster.disks["n1"].perform([Create(ACCEPT_FILE)])

    cluster.start(SmallerHall)
    cluster.run(1000)

    assert cluster.quarantined == []
    assert ACCEPT_FILE not in cluster.disks["n1"].names()


def test_a_backup_from_a_disk_is_refused_if_the_machine_has_changed():
    cluster = Cluster(Tape, 1)
    cluster.submit(b"abc")
    remains = salvage.read(cluster.disks["n1"], Identity("bench", "n1"))

    with pytest.raises(ReplayDiffers):
        salvage.rebuild(remains, ShoutingTape())


def test_checks_cost_no_sync():
    own, built_in = Cluster(Tape, 1), Cluster(KvMachine, 1)

    for cluster in (own, built_in):
        for number in range(20):
            cluster.submit(put(b"k", b"%d" % number))
        cluster.run(3000)

    assert sum(type(op) is Sync for op in own.ops["n1"]) == sum(type(op) is Sync for op in built_in.ops["n1"])


def test_a_built_in_machine_has_no_checks():
    cluster = Cluster(KvMachine, 1)

    cluster.submit(put(b"k", b"v"))

    assert not any(batch.own for view in read_segments(cluster.disks["n1"]) for batch in view.batches)
