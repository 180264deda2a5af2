"""`VirtualCluster.view` shows the logs as they are, in words, and does not change the run."""

from xml.etree import ElementTree

import pytest

from consensus.core import EntryKind, encode_entry
from node.ranking import commands
from node.state import blocks
from ridethrough import ClusterError, VirtualCluster, encode_call, kv
from sim.examples.fixed_leader import FixedLeader
from sim.examples.paxos import Paxos
from sim.examples.simplex import Simplex
from sim.report.logs.commands import entry_in_words
from sim.report.logs.nodes import NodeView, columns
from sim.report.logs.watch import KNOWN_ENTRIES

PROTOCOLS = {"raft": ("raft", 3), "bft": ("bft", 4), "paxos": (Paxos, 3), "fixed": (FixedLeader, 3), "simplex": (Simplex, 4)}


def stages_of_a_write(protocol, nodes):
    """Returns (durable, committed) of a write at the first node that has it, in the order in which they were seen."""
    with VirtualCluster(nodes=nodes, protocol=protocol, machine="kv") as cluster, cluster.client() as client:
        client.submit(kv.put(b"x", b"0"))
        cluster.slow_disk("all", delay_ms=5)
        cluster.delay("all", delay_ms=2)
        client.begin(kv.put(b"x", b"1"))
        seen = {}
        for _ in range(100):
            cluster.sleep(0.001)
            for node in cluster.view().nodes.values():
                for entry in node.entries:
                    if entry.command == "put x=1":
                        seen.setdefault(node.name, {})[entry.durable, entry.committed] = None
    return list(next(iter(seen.values())))


@pytest.mark.parametrize("name", ["raft", "paxos", "fixed"])
def test_an_entry_is_seen_in_memory_then_on_disk_and_then_committed(name):
    assert stages_of_a_write(*PROTOCOLS[name]) == [(False, False), (True, False), (True, True)]


def test_a_bft_entry_is_seen_before_it_is_committed():
    stages = stages_of_a_write(*PROTOCOLS["bft"])

    assert stages[0] == (False, False)
    assert stages[-1] == (True, True)


@pytest.mark.parametrize("name", PROTOCOLS)
def test_looking_does_not_change_the_run_and_agrees_with_the_status(name):
    protocol, nodes = PROTOCOLS[name]

    def run(looks):
        with VirtualCluster(nodes=nodes, protocol=protocol, machine="kv") as cluster, cluster.client() as client:
            for number in range(3):
                written = client.submit(kv.put(b"x", b"%d" % number))
                if looks:
                    assert f"{written.index}: put x={number}" in str(cluster.view())
                    status = cluster.status().nodes
                    for node in cluster.view().nodes.values():
                        assert (node.term, node.commit_index) == (status[node.name].term, status[node.name].commit_index)
                cluster.sleep(0.3)
            return cluster.trace_hash

    assert run(looks=True) == run(looks=False)


def test_a_node_without_power_shows_its_last_moment_and_restarts_without_what_was_not_on_disk():
    with VirtualCluster(nodes=1, machine="kv") as cluster, cluster.client() as client:
        client.submit(kv.put(b"x", b"0"))
        cluster.hang("n1")
        client.begin(kv.put(b"x", b"1"))
        cluster.sleep(0.01)
        client.close()

        cluster.cut("A")
        down = cluster.view().nodes["n1"]
        cluster.restore("A")

        assert (down.role, down.state) == ("down", "without power")
        assert (down.entries[-1].command, down.entries[-1].durable) == ("put x=1", False)
        assert cluster.view().nodes["n1"].entries[-1].command == "put x=0"


@pytest.mark.medium
def test_entries_that_a_node_got_in_a_snapshot_are_marked():
    settings = {"storage": {"snapshot_bytes": 1 << 16}}
    with VirtualCluster(nodes=3, machine="kv", settings=settings) as cluster, cluster.client() as client:
        behind = next(node for node in cluster.nodes if node != cluster.leader())
        cluster.kill(behind)
        for _ in range(KNOWN_ENTRIES + 100):  # more than the 16 MiB that a leader keeps in memory
            client.submit(kv.put(b"x", bytes(60_000)))
        cluster.start(behind)
        cluster.wait_caught_up()
        view = cluster.view(entries=30)

    assert view.nodes[behind].stand_in(view.nodes[behind].first_index - 1) == "s"
    assert "s in a snapshot" in str(view)
    assert max(len(node.entries) for node in view.nodes.values()) <= KNOWN_ENTRIES + 2


def test_the_ends_of_long_logs_and_of_their_committed_parts_are_shown():
    nodes = [
        NodeView(name="n1", role="leader", last_index=100, commit_index=100),
        NodeView(name="n2", role="follower", last_index=30, commit_index=20),
    ]

    assert columns(nodes, 6) == [None, 20, 21, None, 30, None, 98, 99, 100]
    assert columns(nodes, 0) == []


@pytest.mark.parametrize(
    ("machine", "command", "words"),
    [
        ("kv", kv.append(b"list", b"a"), "append list+=a"),
        ("kv", kv.cas(b"x", b"1", b"2"), "cas x=2 if it is 1"),
        ("kv", kv.put(b"x", b"\x00\xff"), "put x=<2 bytes>"),
        ("kv", b"\xc1", "<1 bytes>"),
        ("ranking", commands.observe([("Anna", "Brazil"), (7, 8)]), "observe Anna: Brazil, 7: 8"),
        ("ranking", commands.publish("v1"), "publish v1"),
        ("locks:Locks", encode_call("acquire", "door", who="Anna"), "acquire('door', who='Anna')"),
        ("bank:Bank", b"deposit 5", "deposit 5"),
    ],
)
def test_commands_appear_in_words(machine, command, words):
    block = blocks.encode_block([blocks.commands_group(1, 0, [1], [command])])

    assert entry_in_words(encode_entry(1, 1, EntryKind.BLOCK, block), machine) == words


@pytest.mark.parametrize("payload", [b"", b"\xc1", b"\x91\x91\x00", b"\x91\x91\x90", b"\x91\x96\x00\x01\x00\x90\x05\xa0"])
@pytest.mark.parametrize("kind", [EntryKind.BLOCK, EntryKind.MEMBERS, 99])
def test_a_malformed_entry_is_shown_all_the_same(kind, payload):
    assert entry_in_words(encode_entry(1, 1, kind, payload), "kv")


def test_a_users_text_stays_text_in_the_table_and_the_picture():
    with VirtualCluster(nodes=1, machine="kv") as cluster, cluster.client() as client:
        client.submit(kv.put(b"<script>&", b"\x1b[2J"))
        view = cluster.view()

    assert "\x1b" not in str(view)
    texts = [element.text for element in ElementTree.fromstring(view._repr_svg_()).iter()]
    assert any("put <script>&=<4 bytes>" in text for text in texts if text)


def test_a_cluster_that_has_never_run_has_no_view():
    with pytest.raises(ClusterError, match="not running"):
        VirtualCluster(machine="kv").view()
