"""One script changes the committee of a virtual and of a real BFT cluster, and gets the same members and domains."""

import pytest

from ridethrough import ClusterError, LocalCluster, VirtualCluster, kv

WORLDS = [
    pytest.param(VirtualCluster, id="virtual", marks=pytest.mark.medium),
    pytest.param(LocalCluster, id="real", marks=[pytest.mark.process, pytest.mark.slow]),
]
COMMANDS = [
    lambda cluster, **how: cluster.add(**how),
    lambda cluster, **how: cluster.replace("n1", new_key=True, **how),
    lambda cluster, **how: cluster.add(count=2, **how),
    lambda cluster, **how: cluster.remove("n2", "n3", **how),
]


class Interrupted(Exception):
    pass


def interrupt_at(words):
    def progress(line):
        if words in line:
            raise Interrupted

    return progress


def epoch_of(cluster):
    return max(node.reported["facts"]["epoch"] for node in cluster.status().nodes.values() if node.reported)


@pytest.mark.parametrize("kind", WORLDS)
@pytest.mark.parametrize("moment", [None, "starts in domain", "compare their snapshots", "members: "])
def test_each_command_makes_one_change_also_if_it_is_interrupted_and_repeated(kind, moment):
    with kind(protocol="bft", machine="kv") as cluster, cluster.client() as client:
        for number, command in enumerate(COMMANDS):
            if moment is not None and (number, moment) != (3, "starts in domain"):  # `remove` starts no node
                with pytest.raises(Interrupted):
                    command(cluster, progress=interrupt_at(moment))
            result = command(cluster)
            client.submit(kv.put(b"key", b"%d" % number))
        repeated = COMMANDS[-1](cluster)

        assert result.names == repeated.names == cluster.nodes == ["n4", "n5", "n6", "n7", "n8"]
        assert [cluster.domain_of(node) for node in cluster.nodes] == ["D", "E", "A", "B", "C"]
        assert epoch_of(cluster) == 5
        assert cluster.verify()


@pytest.mark.parametrize("kind", WORLDS)
def test_a_new_node_that_is_given_up_never_joins_and_the_epoch_stays(kind):
    with kind(protocol="bft", machine="kv") as cluster:
        with pytest.raises(Interrupted):
            cluster.add(progress=interrupt_at("starts in domain"))

        result = cluster.remove("n5")

        assert result.names == cluster.nodes == ["n1", "n2", "n3", "n4"]
        assert epoch_of(cluster) == 1
        assert cluster.add().node == "n6"


@pytest.mark.parametrize("kind", WORLDS)
def test_a_dark_domain_is_refused_before_a_node_is_made(kind):
    with kind(protocol="bft", machine="kv") as cluster:
        cluster.cut("A")

        with pytest.raises(ClusterError, match="domain A"):
            cluster.replace("n1", new_key=True)

        assert cluster.replace("n1", "E", new_key=True).node == "n5"
