"""The same scripts on virtual time and on real processes, with three protocols.

This file uses only public names, because tests/install also runs it against an installed package. Real time has only lower
bounds here, so that a busy machine cannot fail a test."""

import numpy as np
import pytest

from ridethrough import ClientError, ClusterError, Consistency, LocalCluster, StateMachine, VirtualCluster, command, kv, query
from sim.examples.simplex import Simplex

PROTOCOLS = {"raft": ("raft", 3), "bft": ("bft", 4), "simplex": (Simplex, 4)}
WORLDS = [pytest.param(VirtualCluster, id="virtual"), pytest.param(LocalCluster, id="real", marks=pytest.mark.process)]


@pytest.fixture(scope="module", params=WORLDS)
def kind(request):
    return request.param


@pytest.fixture(scope="module", params=PROTOCOLS)
def shared(kind, request):
    protocol, nodes = PROTOCOLS[request.param]
    with kind(nodes=nodes, protocol=protocol, machine="kv") as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    yield shared
    shared.heal()
    shared.wait_caught_up()
    assert shared.verify()


@pytest.fixture
def client(cluster):
    with cluster.client() as client:
        client.submit(kv.put(b"key", b"first"))
        yield client


def read(client):
    return kv.value_of(client.query(kv.get(b"key"), Consistency.LINEARIZABLE, patience_ms=20_000).result)


def seconds_for_a_write(cluster, client, size=1):
    began = cluster.now()
    client.submit(kv.put(b"key", bytes(size)))
    return cluster.now() - began


def test_an_isolated_leader_misses_a_write_and_gets_it_after_the_heal(cluster, client):
    old = cluster.leader()
    cluster.partition(old)
    written = client.submit(kv.put(b"key", b"green"))
    assert cluster.status().nodes[old].applied_index < written.index

    [healed] = cluster.heal()

    assert healed.counts
    assert cluster.wait_caught_up().nodes[old].applied_index >= written.index
    assert read(client) == b"green"
    assert {"writes_in_log", "answers_match", "real_time_order", "general_linearizable"} <= set(cluster.verify().checks)


def test_clients_on_the_side_of_a_minority_cannot_write(cluster, client):
    cluster.partition([cluster.leader(), "clients"])

    with pytest.raises(ClientError):
        client.submit(kv.put(b"other", b"late"), deadline_s=0.5)  # it may still take effect after the heal

    assert cluster.history[-1].outcome != "ok"
    cluster.wait_for(lambda status: all(node.status for node in status.nodes.values()), what="the status of unreachable nodes")


def test_of_two_placed_clients_only_the_one_beside_the_majority_can_write(cluster):
    cluster.partition("n1")

    with cluster.client(at="n1") as cut_off, cluster.client(at="B") as connected:
        waiting = cut_off.begin(kv.put(b"other", b"late"), deadline_s=60)
        first = connected.submit(kv.put(b"key", b"green"))
        cluster.sleep(0.3)
        assert not waiting.done

        cluster.heal()
        assert waiting.wait().index > first.index


def test_a_placed_client_shares_the_power_cut_of_its_node(cluster):
    with cluster.client(at="n1") as client:
        cluster.cut("A", at_once=True)
        write = client.begin(kv.put(b"key", b"green"), deadline_s=60)
        cluster.sleep(1)
        assert not write.done

        cluster.restore("A")
        assert write.wait().index


def test_a_sweep_may_begin_with_no_fault(cluster, client):
    cluster.delay(delay_ms=0)
    cluster.loss(share=0)
    cluster.throttle("n1", share=0)
    cluster.slow_disk("n1", delay_ms=0)

    assert read(client) == b"first"


def test_a_write_that_a_blackout_hits_takes_effect_once(cluster, client):
    cluster.hang("all")
    write = client.begin(kv.append(b"key", b"!"), deadline_s=60)
    cluster.sleep(0.1)
    assert not write.done

    cluster.cut("A")
    assert len(cluster.cut("all").losses) == len(cluster.nodes) - len(cluster.domains["A"])
    cluster.restore("all")
    write.wait()

    assert write.acknowledged
    assert read(client) == b"first!"


@pytest.mark.parametrize(
    ("fault", "at_least_s"),
    [
        (lambda cluster: cluster.delay(delay_ms=np.float32(25)), 0.05),  # a round trip
        (lambda cluster: cluster.delay("clients", delay_ms=60, one_way=True), 0.06),
        (lambda cluster: cluster.rate("clients", kbytes_per_s=100), 0.1),
        (lambda cluster: cluster.slow_disk("all", delay_ms=50), 0.05),
    ],
    ids=["delay", "delay of clients", "rate", "slow disk"],
)
def test_a_slow_part_holds_up_a_write(cluster, client, fault, at_least_s):
    fault(cluster)

    assert seconds_for_a_write(cluster, client, size=10_000) >= at_least_s


def test_writes_go_on_beside_a_node_with_several_faults(cluster, client):
    lossy = cluster.loss("n1", share=0.9)
    cluster.throttle("n1", share=0.5)
    cluster.sleep(0.5)
    cluster.pause("n1")

    client.submit(kv.put(b"key", b"green"))

    assert cluster.status().nodes["n1"].faults == ["pause", "throttle"]
    assert cluster.heal(lossy)[0].counts


def test_healing_one_fault_leaves_the_others(cluster):
    far, slow = cluster.delay("A", "B", delay_ms=1), cluster.slow_disk("n2", delay_ms=1)
    cluster.slow_disk("n3", delay_ms=1)
    assert cluster.disconnect("n1", "n3", one_way=True).pairs == [("n1", "n3")]

    cluster.heal_partitions()
    cluster.heal(slow)

    status = cluster.status()
    assert list(status.faults) == [far.label]
    assert [name for name, node in status.nodes.items() if node.faults] == ["n3"]


def test_a_fault_that_one_node_refuses_begins_on_none(cluster):
    cluster.kill("n3")

    with pytest.raises(ClusterError, match="n3"):
        cluster.pause("all")

    assert cluster.heal() == []
    cluster.start("n3")


def test_a_mistake_is_named_and_changes_nothing(cluster):
    mistakes = {
        "n9": lambda: cluster.delay("n9", delay_ms=1),
        "'Z'": lambda: cluster.cut("Z"),
        "has power": lambda: cluster.restore("A"),
        "already running": lambda: cluster.start("n1"),
        "not paused": lambda: cluster.resume("n1"),
        "clients": lambda: cluster.pause("clients"),
        "no link": lambda: cluster.disconnect("n1", "n1"),
        "list of lists": lambda: cluster.partition([["n1"], ["n2"]]),
        "share": lambda: cluster.loss(share=5),
        "delay_ms": lambda: cluster.delay(delay_ms=-1),
        "kbytes_per_s": lambda: cluster.rate(kbytes_per_s=0),
        "seconds": lambda: cluster.sleep(float("nan")),
    }

    for named, mistake in mistakes.items():
        with pytest.raises(ClusterError, match=named):
            mistake()

    assert cluster.heal() == []


class Counter(StateMachine):
    def __init__(self):
        self.total = 0

    @command
    def add(self, amount):
        self.total += amount
        return self.total

    @query
    def value(self):
        return self.total


def test_a_class_of_ones_own_survives_a_replacement_and_a_restart(kind):
    with kind(placement=np.array([2, 1]), machine=Counter) as cluster:
        cluster.client().call("add", 2)

        assert cluster.replace("n1").node == "n4"
        cluster.down()
        cluster.up()

        assert cluster.domains == {"A": ["n2", "n4"], "B": ["n3"]}
        assert cluster.client().call("add", 3) == 5
        assert cluster.verify().checks["writes_in_log"].counted == 2


def test_a_script_chooses_the_leader_of_a_raft_cluster_and_of_no_other(cluster, client):
    leader = cluster.leader()  # asked only once, because a BFT leader changes with every block
    follower = next(node for node in cluster.nodes if node != leader)

    if len(cluster.nodes) == PROTOCOLS["raft"][1]:
        # A fault of an earlier test may not be forgotten yet.
        before = cluster.wait_for(lambda status: "MemberSlow" not in status.alarms)
        moved = cluster.move_leader(follower)
        assert moved.leader == follower
        assert moved.term > before.nodes[follower].term or before.leader == follower
    else:
        with pytest.raises(ClusterError, match=r"Raft|no method `move_leadership`"):
            cluster.move_leader(follower)
