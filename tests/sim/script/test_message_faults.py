"""A script loses, repeats, reorders and holds single messages."""

import itertools

import pytest

from ridethrough import ClusterError, VirtualCluster, kv
from sim.examples.fixed_leader import Append, FixedLeader
from sim.script import message_faults


@pytest.fixture
def heard():
    """The messages that n2 has received."""
    return []


@pytest.fixture
def cluster(heard):
    class Listener(FixedLeader):
        def receive(self, sender, message, now, out):
            if self.node == "n2":
                heard.append(message)
            super().receive(sender, message, now, out)

    with VirtualCluster(nodes=3, machine="kv", protocol=Listener) as cluster:
        heard.clear()
        yield cluster


def identities(messages):
    return [id(message) for message in messages]  # heartbeats are all equal


def test_drop_takes_what_a_function_chooses_also_behind_a_rate_limit(cluster, heard):
    cluster.rate(kbytes_per_s=100)
    fault = cluster.drop(when=lambda sender, receiver, message: receiver == "n2")

    cluster.client().submit(kv.put(b"key", b"value"))

    assert not heard
    assert cluster.heal(fault)[0].counts["dropped_messages"]
    cluster.wait_caught_up()


def test_duplicate_delivers_a_copy(cluster, heard):
    cluster.duplicate("n1", "n2", when=Append, one_way=True, delay_ms=0)

    cluster.sleep(0.2)

    assert len(set(identities(heard))) == 2 * cluster.heal()[0].counts["duplicated_messages"]


def test_reorder_lets_messages_overtake_and_loses_none(cluster, heard):
    hold = cluster.hold("n1", "n2", when=Append, one_way=True)
    cluster.reorder()
    cluster.sleep(0.3)

    sent = identities(one.message for one in cluster.release(hold))
    cluster.sleep(0.1)

    assert identities(heard) != sent
    assert sorted(identities(heard)) == sorted(sent)


def test_release_delivers_the_chosen_messages_in_order_even_after_a_restart(cluster, heard):
    hold = cluster.hold(when=Append)
    cluster.sleep(0.2)
    cluster.kill("n2")
    cluster.start("n2")

    released = cluster.release(hold, when=lambda sender, receiver, message: receiver == "n2")
    assert {one.receiver for one in cluster.held(hold)} == {"n3"}
    cluster.sleep(0.1)

    assert identities(heard) == identities(one.message for one in released)


def test_healing_all_faults_loses_no_held_message(cluster, heard):
    hold = cluster.hold("n1", "n2", when=Append, one_way=True)
    cluster.sleep(0.2)
    cluster.drop()
    cluster.partition("n2")
    held = [one.message for one in cluster.held(hold)]

    cluster.heal()
    cluster.sleep(0.001)

    assert identities(heard[: len(held)]) == identities(held) != []


def test_a_mistake_in_the_function_ends_the_call_but_not_the_cluster(cluster):
    cluster.drop(when=lambda sender, receiver, message: message.term)

    with pytest.raises(AttributeError, match="term"):
        cluster.sleep(1000)

    cluster.heal()
    assert cluster.client().submit(kv.put(b"key", b"value")).index


def test_one_of_two_equal_messages_is_released_and_the_other_is_dropped(cluster):
    cluster.sleep(0.5)
    cluster.duplicate(delay_ms=0)
    hold = cluster.hold("n1", "n2", when="Append", one_way=True)
    cluster.wait_for(lambda _: len(cluster.held()) >= 3)
    oldest, second, *rest = cluster.held()
    assert oldest == second

    assert cluster.release(second) == [second]
    assert cluster.held()[0] is oldest
    assert cluster.drop(oldest) == [oldest]

    assert cluster.held(hold) == rest
    assert cluster.heal(hold)[0].counts["dropped_messages"] == 1


def test_no_message_of_a_list_is_released_if_one_is_no_longer_held(cluster):
    hold = cluster.hold(when=Append)
    cluster.wait_for(lambda _: len(cluster.held()) >= 2)
    gone, *rest = cluster.held()
    cluster.release(hold, when=gone)

    with pytest.raises(ClusterError, match="is not held"):
        cluster.release([*rest, gone])

    assert cluster.held() == rest


def test_messages_arrive_in_the_order_in_which_they_are_released():
    with VirtualCluster(nodes=3, machine="kv") as cluster, cluster.client() as client:
        leader = cluster.leader()
        follower = next(node for node in cluster.nodes if node != leader)
        client.submit(kv.put(b"key", b"0"))
        cluster.wait_caught_up()
        cluster.hold(leader, follower, when=["AppendEntries", "AppendEntriesReply"])
        client.submit(kv.put(b"key", b"1"))
        client.submit(kv.put(b"key", b"2"))
        first, second = [held for held in cluster.held() if getattr(held.message, "entries", None)]

        cluster.release([second, first])
        cluster.sleep(0.01)

        assert [held.message.success for held in cluster.held(when="AppendEntriesReply")] == [False, True]


def test_probes_are_held_like_any_message_but_printed_only_if_they_were_asked_for():
    with VirtualCluster(nodes=3, machine="kv") as cluster:
        cluster.hold()
        cluster.wait_for(lambda _: cluster.held(when="Pulse") and cluster.held(when="AppendEntries"))
        held, probes = cluster.held(), cluster.held(when="Pulse")

    assert set(map(id, probes)) < set(map(id, held))
    assert f"{len(probes)} Pulse" in str(held)
    assert str(probes[0]) not in str(held)
    assert str(probes).splitlines() == [str(one) for one in probes]
    heartbeat = next(one for one in held if type(one.message).__name__ == "AppendEntries")
    assert f"{heartbeat.sender}->{heartbeat.receiver} AppendEntries term=1 prev_index=" in str(held)


def test_a_bft_proposal_is_printed_with_its_round():
    with VirtualCluster(protocol="bft", machine="kv") as cluster:
        cluster.hold(when="Proposal")
        cluster.wait_for(lambda _: cluster.held())

        assert f"Proposal round={max(node.term for node in cluster.view().nodes.values())} " in str(cluster.held()[0])


def test_the_name_of_a_message_of_the_other_protocol_is_refused():
    with VirtualCluster(protocol="bft", machine="kv") as bft, VirtualCluster(nodes=3, machine="kv") as raft:
        bft.hold(when="Vote")
        with pytest.raises(ClusterError, match="no such message"):
            raft.hold(when="Vote")


@pytest.mark.parametrize(("fault", "keys"), [("delay", {"delay_ms": 5}), ("loss", {"share": 0.1}), ("rate", {"kbytes_per_s": 9})])
def test_all_means_all_links(cluster, fault, keys):
    assert sorted(getattr(cluster, fault)("all", **keys).pairs) == sorted(itertools.permutations(cluster.nodes, 2))


def test_a_hold_has_a_limit(cluster, monkeypatch):
    monkeypatch.setattr(message_faults, "MAX_HELD", 3)
    cluster.hold()

    with pytest.raises(ClusterError, match="release"):
        cluster.sleep(1)


@pytest.mark.parametrize(
    ("use", "words"),
    [
        (lambda one: one.drop(share=20), "share"),
        (lambda one: one.reorder(delay_ms=-1), "delay_ms"),
        (lambda one: one.drop("clients"), "between nodes"),
        (lambda one: one.drop(Append), "when="),
        (lambda one: one.drop(when="Apend"), "did you mean 'Append'"),
        (lambda one: one.drop(when=[]), "when="),
        (lambda one: one.drop(when=FixedLeader), "when="),
        (lambda one: one.hold(when=lambda message: True), "sender, receiver, message"),
        (lambda one: one.release(one.drop()), "no active hold"),
        (lambda one: one.set_guards(messages="many"), "messages"),
    ],
)
def test_a_wrong_argument_is_refused(cluster, use, words):
    with pytest.raises(ClusterError, match=words):
        use(cluster)


def test_raft_survives_a_bad_network_and_the_run_repeats(tmp_path):
    def run():
        with VirtualCluster(tmp_path, nodes=3, machine="kv") as cluster, cluster.client() as client:
            for begin in (cluster.drop, cluster.duplicate, cluster.reorder):
                begin(share=0.2)
            for _ in range(10):
                client.submit(kv.append(b"key", b"x"))
            assert all(fault.counts for fault in cluster.heal())
            assert cluster.verify()
            return cluster.trace_hash

    assert run() == run()
