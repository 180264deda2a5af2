"""Tests of complete replicas with real BFT cores: signed requests, equal answers from all nodes, and snapshots at checkpoints."""

import random
from dataclasses import replace
from pathlib import Path

import pytest
from bft_replicas import NAMES, TIMING, Cluster

from node.kv import append, get, put
from node.protocol import Answer, ChunkRequest, Consistency, Introduce, Outcome, Query
from node.storage import snapshot
from sim.check.audit.audit import ArchivedLog


@pytest.mark.medium
def test_all_nodes_report_the_same_outcomes_and_their_journals_contain_the_same_log() -> None:
    cluster = Cluster()
    ann = cluster.ring.signer("ann")
    session = cluster.open(ann)
    for seq in range(1, 31):
        cluster.ask(NAMES[seq % 4], ann.submit(session, seq - 1, [seq], [append(b"k", b"%04d;" % seq * 8)]))
        cluster.run(20)
    cluster.run(300)
    said = [cluster.answers(name, Outcome) for name in NAMES]
    assert {seq for outcome in said[0] for seq in outcome.seqs} == set(range(1, 31))
    assert said[0] == said[1] == said[2] == said[3]
    states = [cluster.replicas[name].state for name in NAMES]
    assert len({(state.applied_index, state.chain, state.digest()) for state in states}) == 1
    # All nodes took snapshots of the same states.
    assert len(cluster.roots) > 1
    assert all(len(roots) == 1 for roots in cluster.roots.values())
    assert len({cluster.replicas[name].snapshot_index for name in NAMES}) == 1
    log = ArchivedLog({name: Path(name) for name in NAMES}, cluster.source, members=4)
    assert log.report.passed
    assert log.report.chain == states[0].chain.hex()
    assert len(list(log)) == states[0].applied_index
    cluster.ask("n3", Query(9, Consistency.LINEARIZABLE, 0, 1_000_000, get(b"k")))
    cluster.run(200)
    (answer,) = cluster.answers("n3", Answer)
    assert answer.chain == states[0].chain


def test_a_request_that_is_submitted_to_every_node_takes_effect_once() -> None:
    cluster = Cluster()
    ann = cluster.ring.signer("ann")
    session = cluster.open(ann)
    for name in NAMES:
        # Add a different request at each node, so that the nodes create different batches.
        cluster.ask(name, ann.submit(session, 0, [1], [append(b"k", b"once;")]))
        cluster.ask(name, cluster.ring.signer(f"client of {name}").open(1))
    cluster.run(400)
    (first, *rest) = cluster.answers("n1", Outcome)
    assert len(rest) == 3
    assert all(outcome == first for outcome in rest)
    assert len(cluster.replicas["n1"].state.sessions) == 5
    assert cluster.replicas["n1"].state.machine.query(get(b"k")).count(b"once;") == 1
    assert cluster.replicas["n1"].state.commands_applied == 1


@pytest.mark.medium
def test_a_node_that_was_off_for_long_installs_a_certified_snapshot_and_then_has_the_same_state() -> None:
    cluster = Cluster()
    ann = cluster.ring.signer("ann")
    session = cluster.open(ann)
    cluster.run(100)
    del cluster.replicas["n4"]
    for seq in range(1, 41):
        cluster.ask(NAMES[seq % 3], ann.submit(session, seq - 1, [seq], [append(b"k", b"%04d;" % seq * 8)]))
        cluster.run(60)
    assert cluster.replicas["n1"].snapshot_index > 30
    cluster.boot("n4")
    for _ in range(100):
        cluster.run(20)
        if cluster.replicas["n4"].state.applied_index == cluster.replicas["n1"].state.applied_index:
            break
    states = [cluster.replicas[name].state for name in NAMES]
    assert len({(state.applied_index, state.chain, state.digest()) for state in states}) == 1
    assert cluster.replicas["n4"].snapshot_index > 30
    log = ArchivedLog({name: Path(name) for name in NAMES}, cluster.source, members=4)
    assert log.report.passed
    assert len(list(log)) == states[0].applied_index


@pytest.mark.medium
def test_a_node_catches_up_under_load_although_many_checkpoints_pass_while_it_fetches_the_state() -> None:
    # The queues of the node have no room for all commands of that time.
    cluster = Cluster(piece_ms=500, timing=replace(TIMING, snapshot_bytes=12_000, author_bytes=8000))
    ann = cluster.ring.signer("ann")
    session = cluster.open(ann)
    del cluster.replicas["n4"]
    seq = 0

    def write(milliseconds: int) -> None:
        nonlocal seq
        for _ in range(milliseconds // 40):
            seq += 1
            cluster.ask("n1", ann.submit(session, seq - 1, [seq], [append(b"k", b"%04d;" % seq * 8)]))
            cluster.run(40)

    write(2000)
    cluster.boot("n4")
    checkpoints = len(cluster.roots)
    write(3000)  # not long enough to fetch another state
    assert len(cluster.roots) > checkpoints + 4
    assert cluster.replicas["n4"].state.applied_index >= cluster.replicas["n1"].state.applied_index - 2


@pytest.mark.medium
def test_a_snapshot_that_a_peer_is_fetching_is_kept_unless_the_disk_may_soon_need_its_space() -> None:
    cluster = Cluster()
    ann = cluster.ring.signer("ann")
    session = cluster.open(ann)
    cluster.ask("n1", ann.submit(session, 0, [1], [put(b"long", bytes(60_000))]))
    cluster.run(200)
    index = cluster.replicas["n1"].snapshot_index
    cluster.disks["n2"].free = lambda: 100_000  # type: ignore[method-assign]
    for name in ("n1", "n2"):
        cluster.replicas[name].receive_peer("n4", ChunkRequest(index, 0), cluster.now)
    for seq in range(2, 12):
        cluster.ask("n1", ann.submit(session, seq - 1, [seq], [append(b"k", b"%04d;" % seq * 8)]))
        cluster.run(60)
    assert [name for name in NAMES if index in snapshot.snapshot_indexes(cluster.disks[name].names())] == ["n1"]


@pytest.mark.medium
def test_after_a_power_cut_of_all_nodes_repeated_requests_have_the_same_outcomes_and_no_second_effect() -> None:
    cluster = Cluster()
    ann = cluster.ring.signer("ann")
    session = cluster.open(ann)
    bundles = [ann.submit(session, 0, [seq], [append(b"k", b"<%d>" % seq * 30)]) for seq in range(1, 13)]
    for bundle in bundles:
        cluster.ask("n1", bundle)
        cluster.run(30)
    cluster.run(200)
    before = {name: cluster.answers(name, Outcome) for name in NAMES}
    for name in NAMES:
        cluster.disks[name].cut(random.Random(name))
        cluster.said[name] = []
        cluster.boot(name)
        cluster.ask(name, Introduce(ann.key))
    for _ in range(4):
        # A node cannot answer until it knows again what was committed. So ask several times.
        for bundle in bundles:
            for name in NAMES:
                cluster.ask(name, bundle)
        cluster.run(500)
    for name in NAMES:
        again = {tuple(outcome.seqs): outcome for outcome in cluster.answers(name, Outcome)}
        assert again == {tuple(outcome.seqs): outcome for outcome in before[name]}
    value = cluster.replicas["n2"].state.machine.query(get(b"k"))
    assert all(value.count(b"<%d>" % seq * 30) == 1 for seq in range(1, 13))


@pytest.mark.medium
def test_checkpoints_are_certified_if_many_follow_while_a_snapshot_is_written_and_no_two_nodes_are_equally_fast() -> None:
    cluster = Cluster(slow={"n1": 150, "n2": 165, "n3": 185, "n4": 205})
    ann = cluster.ring.signer("ann")
    session = cluster.open(ann)
    for seq in range(1, 121):
        cluster.ask("n1", ann.submit(session, seq - 1, [seq], [append(b"k", b"%04d;" % seq * 20)]))
        cluster.run(20)
    for replica in cluster.replicas.values():
        assert replica.core.observe().certified_snapshot > replica.state.applied_index // 2
