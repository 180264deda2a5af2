"""Tests of complete replicas with real BFT cores: signed requests, equal answers from all nodes, and snapshots at checkpoints."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from signers import Ring, Signer

from consensus import wire
from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.timing import Timing
from node.disk import SNAPSHOT, Job
from node.kv import KvMachine, append, get, put
from node.protocol import Answer, Chunk, ChunkRequest, Consistency, Introduce, Outcome, Query, SessionOpened
from node.replica.replica import Replica, Settings
from node.state.signed_requests import RequestCheck
from node.state.state import ReplicatedState
from node.storage import snapshot
from node.storage.journal import Journal, read_segments
from node.storage.segment import Identity
from sim.check.audit.audit import ArchivedLog
from sim.check.audit.bft_log import translate
from sim.check.audit.folders import Item
from sim.faults.byzantine.keys import Notary
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

NAMES = ("n1", "n2", "n3", "n4")
COMMITTEE = Committee.usual("bench", 1, NAMES)
TIMING = Timing(idle=20_000, round=100_000, resend=50_000, mark_heights=3, snapshot_bytes=600)
SETTINGS = Settings(barrier=100_000)
STEP = 5_000


class Cluster:
    """The replicas, a network that delivers messages at once, and fast disks. `slow`: node -> milliseconds that each of its jobs
    for snapshots takes. `piece_ms`: milliseconds that each piece of a snapshot is on its way."""

    def __init__(self, slow: dict[str, int] | None = None, piece_ms: int = 0, timing: Timing = TIMING) -> None:
        self.now = 0
        self.timing = timing
        self.piece_ms = piece_ms
        self.pieces: deque[tuple[int, tuple[str, str, Any]]] = deque()  # (when it arrives, message as in `mail`)
        self.slow = slow or {}
        self.jobs: dict[str, deque[tuple[int, Job]]] = {name: deque() for name in self.slow}  # (when it is done, job)
        self.notary = Notary(NAMES)
        self.ring = Ring()
        self.disks = {name: MemoryDisk() for name in NAMES}
        for name in NAMES:
            self.disks[name].perform(Journal.create_ops(Identity("bench", name), 4096))
        self.replicas: dict[str, Replica] = {}
        self.said: dict[str, list[Any]] = {name: [] for name in NAMES}  # node -> its messages to clients
        self.roots: dict[int, set[bytes]] = {}  # index of a snapshot -> the different hashes of it that nodes computed
        self.mail: deque[tuple[str, str, Any]] = deque()  # (sender, receiver, message)
        for name in NAMES:
            self.boot(name)

    def boot(self, name: str) -> None:
        disk, identity = self.disks[name], Identity("bench", name)
        disk.restart()
        journal, recovered = Journal.open(disk, identity, archive=True, reserve=4096)
        machine = KvMachine()
        check = RequestCheck("bench", self.ring.verify, machine.check)
        core = BftCore(name, COMMITTEE, self.notary.keyring(name), random.Random(name), self.timing, check.check)
        self.replicas[name] = replica = Replica(
            node=name,
            identity=identity,
            core=core,
            journal=journal,
            recovered=recovered,
            state=ReplicatedState(machine),
            disk=disk,
            newest=snapshot.newest(disk, identity),
            settings=SETTINGS,
            requests=check,
        )
        replica.start(self.now)

    def ask(self, name: str, message: Any) -> None:
        self.replicas[name].receive_client("client", message, self.now)

    def run(self, milliseconds: int) -> None:
        until = self.now + milliseconds * 1000
        while self.now < until:
            for name in list(self.replicas):
                self._turn(name)
            while self.pieces and self.pieces[0][0] <= self.now:
                self.mail.append(self.pieces.popleft()[1])
            while self.mail:
                source, dest, message = self.mail.popleft()
                if dest in self.replicas:
                    self.replicas[dest].receive_peer(source, message, self.now)
                    self._turn(dest)
            self.now += STEP

    def _turn(self, name: str) -> None:
        replica = self.replicas[name]
        jobs = self.jobs.get(name)
        while jobs and jobs[0][0] <= self.now:
            self._perform(name, jobs.popleft()[1])
        again = True
        while again:
            effects = replica.turn(self.now)
            again = effects.again
            for dest, message in [*effects.peers, *effects.bulk]:
                copy = wire.decode(wire.encode(message))
                if type(message) is Chunk and self.piece_ms:
                    self.pieces.append((self.now + self.piece_ms * 1000, (name, dest, copy)))
                else:
                    self.mail.append((name, dest, copy))
            self.said[name] += [message for _, message in effects.clients]
            for kind, fields in effects.events:
                if kind == "snapshot":
                    found = snapshot.pieces(self.disks[name], fields["index"])
                    self.roots.setdefault(found.meta.index, set()).add(found.meta.root)
            for job in effects.jobs:
                if job.lane == SNAPSHOT and jobs is not None:
                    jobs.append((max(self.now, jobs[-1][0] if jobs else 0) + self.slow[name] * 1000, job))
                else:
                    self._perform(name, job)
                    again = True

    def _perform(self, name: str, job: Job) -> None:
        self.disks[name].perform(job.ops)
        self.replicas[name].job_done(job.lane, job.number, self.now)

    def answers(self, name: str, kind: type) -> list[Any]:
        return [message for message in self.said[name] if type(message) is kind]

    def open(self, signer: Signer) -> int:
        """Open a session for a client at all nodes. Returns its number."""
        for name in NAMES:
            self.ask(name, Introduce(signer.key))
        self.ask("n2", signer.open(1))
        self.run(200)
        opened = [self.answers(name, SessionOpened) for name in NAMES]
        assert opened[0]
        assert all(said == opened[0] for said in opened)
        return opened[0][0].session

    def source(self, folder: Path) -> Iterator[Item]:
        """Reads the journal of the node that `folder` names, for `ArchivedLog`."""
        views = read_segments(self.disks[folder.name])
        records = [(view.name, record) for view in views for batch in view.batches for record in batch.records]
        return translate(iter(records))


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
