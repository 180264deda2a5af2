"""Tests of quarantine: a replica whose state differs from the log is detected. It stops answering and leading, and no other
replica is affected."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random
from typing import Any

import pytest
from busy_plans import DIGEST_US, busy_plan
from hypothesis import given
from hypothesis import strategies as st
from replica_bench import MEMBERS, Bench

from consensus.core import NEVER, CoreView, EntryKind
from node.disk import SNAPSHOT, Create
from node.effects import Effects
from node.kv import KvMachine, append, get, put
from node.protocol import (
    Chunk,
    ChunkRequest,
    Code,
    Consistency,
    DigestReport,
    OpenSession,
    Query,
    QueryRefused,
    StateOffer,
    StateWanted,
    Submit,
)
from node.replica.replica import Settings
from node.state.blocks import PLACES, commands_group, decode_block, open_group
from node.state.signed_requests import RequestCheck
from node.storage.snapshot import make_manifest, write_ops
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.disk.faults import FullDisk
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import Oracle
from sim.virtual.phases.final_checks import check_run
from sim.virtual.world import World, oracles_of


class Corrupting(KvMachine):
    """Applies `after` commands correctly. After each further call of `apply`, it removes the last byte of every value."""

    def __init__(self, after: int) -> None:
        super().__init__()
        self.left = after

    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        results = super().apply(commands)
        self.left -= len(commands)
        if self.left < 0:
            for key in [*self._values]:
                self._set(key, self._values[key][:-1])
        return results


def marked(*, lead: bool = False, settings: Settings | None = None) -> tuple[Bench, DigestReport]:
    """Returns a replica that has applied a DIGEST entry, and the digest that it reported."""
    bench = Bench(settings)
    bench.commit(open_group("elsewhere", 1))
    if lead:
        bench.lead()
    effects = bench.commit(kind=EntryKind.DIGEST)
    (_, report), (_, same) = effects.peers
    assert report == same
    return bench, report


def other(report: DigestReport) -> DigestReport:
    """Returns a report of another digest at the same mark."""
    return DigestReport(report.index, b"\x01" * 32, report.chain)


def hear(bench: Bench, *messages: tuple[str, Any]) -> None:
    for sender, message in messages:
        bench.replica.receive_peer(sender, message, bench.now)


def test_a_leader_resigns_as_soon_as_a_majority_reports_another_digest() -> None:
    bench, report = marked(lead=True)
    hear(bench, ("n2", other(report)))
    assert not bench.replica.quarantined
    hear(bench, ("n3", other(report)))
    assert "digest" in bench.replica.quarantined
    assert bench.core.heard[-1] == ("resign",)
    events = [fields for name, fields in bench.turn().events if name == "diverged"]
    assert events[-1]["node"] == "n1"


def test_a_follower_that_has_diverged_does_not_stand_for_election_either() -> None:
    bench, report = marked()
    hear(bench, ("n2", other(report)), ("n3", other(report)))
    assert bench.core.heard[-1] == ("resign",)


def indexes_reported(effects: Effects) -> list[int]:
    """Returns the marks at which the replica reports its digest to its peers."""
    return [message.index for to, message in effects.peers if type(message) is DigestReport and to == "n2"]


def marks(bench: Bench, count: int) -> list[bytes]:
    """Returns the opening of a session, followed by `count` DIGEST entries, each followed by another opening."""
    entries = [bench.entry(open_group("elsewhere", 1))]
    for nonce in range(count):
        entries += [bench.entry(kind=EntryKind.DIGEST), bench.entry(open_group("elsewhere", nonce + 2))]
    return entries


@given(rerun_to=st.integers(0, 13))
def test_a_started_node_reports_no_digests_at_marks_that_it_applies_again_except_the_last_one(rerun_to: int) -> None:
    bench = Bench(rerun_to=rerun_to)
    entries = marks(bench, 5)  # at 2, 4, 6, 8 and 10
    effects = bench.core_says(lambda out: out.committed.extend(entries))
    assert bench.state.applied_index == 11
    assert indexes_reported(effects) == [index for index in (2, 4, 6, 8) if index > rerun_to] + [10]
    assert indexes_reported(bench.commit(kind=EntryKind.DIGEST)) == [12]


def test_a_mark_for_which_another_member_has_reported_its_digest_is_never_skipped() -> None:
    bench = Bench(machine=Corrupting(0), rerun_to=20)
    entries = marks(bench, 3)
    theirs = DigestReport(4, b"\x01" * 32, bytes(32))
    hear(bench, ("n2", theirs), ("n3", theirs))
    effects = bench.core_says(lambda out: out.committed.extend(entries))
    assert indexes_reported(effects) == [4]
    assert "index 4" in bench.replica.quarantined
    assert bench.state.applied_index == 4, "no more entries are applied to a wrong state"


def test_a_digest_that_is_ready_after_the_state_was_found_wrong_does_not_end_the_quarantine() -> None:
    def apply_two_marks(bench: Bench) -> list[DigestReport]:
        """Apply marks at 3 and 5. The digest of the first is complete only at the second. Returns the reports to `n2`."""
        bench.commit(open_group("elsewhere", 1))
        sent = []
        for first in (1, 6):
            commands = [put(b"%d" % key, b"") for key in range(5)]
            sent += bench.commit(commands_group(PLACES, 0, list(range(first, first + 5)), commands)).peers
            sent += bench.commit(kind=EntryKind.DIGEST).peers
        while bench.state.digest_unfinished:
            bench.now = bench.replica.deadline
            sent += bench.turn().peers
        return [message for to, message in sent if to == "n2" and type(message) is DigestReport]

    settings = Settings(barrier=NEVER, digest=NEVER, digest_parts=1)
    first, second = apply_two_marks(Bench(settings))
    assert (first.index, second.index) == (3, 5)
    bench = Bench(settings)
    hear(bench, *((sender, report) for sender in ("n2", "n3") for report in (other(first), second)))
    assert apply_two_marks(bench) == [first]
    assert "index 3" in bench.replica.quarantined


def test_after_a_repair_it_is_not_known_how_old_the_new_state_is() -> None:
    def commit_mark() -> DigestReport:
        effects = bench.commit(kind=EntryKind.DIGEST)
        return next(message for _, message in effects.peers if type(message) is DigestReport)

    others = ("n2", "n3", "n4")
    bench = Bench(requests=RequestCheck("bench", lambda *_: True, KvMachine().check))
    wrong = other(commit_mark())
    hear(bench, *((name, wrong) for name in others))
    bench.turn()  # makes the state anew from the log
    bench.replica.queries.fresh_at = bench.now
    confirmed = commit_mark()
    assert bench.replica.quarantined
    hear(bench, *((name, confirmed) for name in others))
    assert not bench.replica.quarantined
    assert bench.replica.queries.age(bench.now) is None


def test_in_a_bft_cluster_no_mark_is_skipped() -> None:
    bench = Bench(requests=RequestCheck("bench", lambda *_: True, KvMachine().check), rerun_to=20)
    entries = [bench.entry(kind=EntryKind.DIGEST), bench.entry(kind=EntryKind.CHECKPOINT)]
    entries += [bench.entry(kind=EntryKind.DIGEST)]
    assert indexes_reported(bench.core_says(lambda out: out.committed.extend(entries))) == [1, 2, 3]


def test_a_replica_that_applies_a_mark_late_is_compared_with_the_reports_that_came_before() -> None:
    bench = Bench()
    bench.commit(open_group("elsewhere", 1))
    theirs = DigestReport(2, b"\x01" * 32, bytes(32))
    hear(bench, ("n2", theirs), ("n3", theirs))
    assert not bench.replica.quarantined
    bench.commit(kind=EntryKind.DIGEST)
    assert "history" in bench.replica.quarantined
    assert ("resign",) in bench.core.heard


def test_a_quarantined_replica_answers_no_client_and_neither_sends_nor_takes_snapshots() -> None:
    bench, report = marked(lead=True, settings=Settings(barrier=NEVER, digest=NEVER, snapshot_bytes=300))
    session = PLACES
    chunks = bench.state.snapshot()
    manifest = make_manifest(bench.identity, 2, 1, bench.state.chain, ["n1"], chunks)
    bench.disk.perform(write_ops(manifest, chunks))
    bench.replica.receive_peer("n2", ChunkRequest(2, 0), bench.now)
    ((_, piece),) = bench.turn().bulk
    assert piece.data == manifest.encode()
    bench.replica.receive_client("alice", Submit(session, 0, [1], [put(b"a", b"b")]), bench.now)
    bench.replica.receive_client("alice", OpenSession(1), bench.now)
    bench.turn()
    waits = Query(2, Consistency.LINEARIZABLE, 0, 10_000_000, get(b"a"))
    bench.replica.receive_client("alice", waits, bench.now)
    bench.turn()
    bench.replica.receive_client("alice", Submit(session, 0, [2], [put(b"a", b"c")]), bench.now)
    assert bench.replica.read_now(lambda machine: [], bench.now) is not None
    hear(bench, ("n2", other(report)), ("n3", other(report)))
    assert bench.replica.read_now(lambda machine: [], bench.now) is None
    assert [(m.code, bool(m.reason)) for _, m in bench.turn().clients] == [(Code.QUARANTINED, True)] * 2
    asked = (Query(3, Consistency.ANY, 0, 1000, get(b"a")), Submit(session, 0, [3], [put(b"a", b"d")]), OpenSession(4))
    for message in asked:
        bench.replica.receive_client("alice", message, bench.now)
    assert [m.code for _, m in bench.turn().clients] == [Code.QUARANTINED] * 3
    # Entries that it had proposed are still committed and applied, but it must not report its own results.
    for _, payload in bench.core.proposed:
        assert bench.commit(*decode_block(payload)).clients == []
    bench.replica.receive_peer("n2", ChunkRequest(2, 0), bench.now)
    ((_, piece),) = bench.turn().bulk
    assert piece.pieces == 0
    for ticket in range(1, 9):
        bench.record(ticket)
        bench.commit(commands_group(session, 0, [10 + ticket], [put(b"a", b"e")]))
    written = [op.name for job in bench.jobs if job.lane == SNAPSHOT for op in job.ops if isinstance(op, Create)]
    assert written == ["quarantine"]
    assert bench.replica.status(bench.now)["quarantined"]


def test_a_replica_can_record_its_quarantine_on_a_full_disk() -> None:
    bench, report = marked()
    bench.finish_all()
    bench.disk.lay(FullDisk(Random(1), FullDisk.used(bench.disk)))
    hear(bench, ("n2", other(report)), ("n3", other(report)))
    bench.turn()
    assert [job.lane for job in bench.jobs] == [SNAPSHOT]
    bench.finish_all()  # raises NoSpace if this job needs disk space
    assert "quarantine" in bench.disk.names()


def test_the_divergence_of_another_replica_is_logged_once_and_has_no_other_effect() -> None:
    bench, report = marked(lead=True)
    hear(bench, ("n2", report), ("n3", other(report)), ("n3", other(report)), ("n2", report))
    events = [fields for name, fields in bench.turn().events if name == "diverged"]
    assert events == [{"node": "n3", "index": report.index, "forked": False}]
    assert not bench.replica.quarantined
    assert ("resign",) not in bench.core.heard


def test_if_two_replicas_differ_and_there_is_no_majority_this_is_logged_and_neither_is_quarantined() -> None:
    bench, report = marked(lead=True)
    hear(bench, ("n2", other(report)))
    events = [fields for name, fields in bench.turn().events if name == "diverged"]
    assert events == [{"node": None, "index": report.index, "forked": False}]
    assert not bench.replica.quarantined


class BeyondRepair(Corrupting):
    """Also corrupts its values before it hashes them. Otherwise a snapshot taken exactly at a mark would be confirmed before the
    next command, and would rightly end the quarantine."""

    def digest(self) -> bytes:
        self.apply([])
        return super().digest()


class Recorder(Oracle):
    """Records what nodes do as (node, what). The history would not show the replies of a diverged node, because the simulator
    drops them."""

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self.seen: list[tuple[str, str]] = []

    def changed(self, host: Host, view: CoreView) -> None:
        if view.role != "follower":
            self.seen.append((host.name, "stands or leads"))

    def replied(self, host: Host, message: Any) -> None:
        self.seen.append((host.name, "replies"))

    def queried(self, host: Host, connection: Any, message: Any) -> None:
        if type(message) is QueryRefused and message.code == Code.QUARANTINED:
            self.seen.append((host.name, "refuses a query"))

    def event(self, host: Host, name: str, fields: dict[str, Any]) -> None:
        self.seen.append((fields["node"] if name == "diverged" else host.name, name))


def within(world: World, duration_us: int, condition: Callable[[], object]) -> bool:
    """Run until `condition()` holds, but at most for this time. Returns whether it holds."""
    return world.timeline.run_until(world.timeline.now + duration_us, lambda: bool(condition()))


def corrupted_cluster(seed: int, role: str, machine: type[Corrupting]) -> tuple[World, Host, list[tuple[str, str]]]:
    """Returns a busy cluster, a node with this role whose next command will corrupt its state, and `Recorder.seen`."""
    plan = busy_plan(seed)
    world = World(plan, [Recorder, *oracles_of(plan)])
    world.machine = replace(world.machine, make=lambda: machine(NEVER))
    world.begin()
    assert within(world, 2_000_000, lambda: all(client.done > 10 for client in world.clients))

    host = next(host for host in world.hosts.values() if host.view.role == role)
    host.replica.state.machine.left = 0
    world.damage.note_divergence(host.name, host.applied, "its machine corrupts values")
    return world, host, world.observers.oracles[0].seen


@pytest.mark.medium
@pytest.mark.parametrize("culprit", ["leader", "follower"])
def test_a_replica_that_corrupts_its_state_is_found_at_the_next_mark_while_the_others_go_on(
    culprit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, host, seen = corrupted_cluster(7, culprit, BeyondRepair)
    # The oracles would expect a correct state after the next snapshot, but this machine corrupts that one, too.
    monkeypatch.setattr(world.damage, "state_replaced", lambda node, index: None)

    assert within(world, 2 * DIGEST_US, lambda: host.replica.quarantined and (host.name, "diverged") in seen)

    seen.clear()
    before = {client: client.done for client in world.clients}
    applied = host.applied
    world.timeline.run(world.timeline.now + 2_500_000)

    assert host.replica.core.observe().commit_index > applied, "it still follows the log"
    assert host.view.role == "follower"
    assert (host.name, "stands or leads") not in seen
    assert (host.name, "replies") not in seen
    assert seen.count((host.name, "refuses a query")) > 5

    assert [each for each in world.hosts.values() if each.replica.quarantined] == [host]
    assert all(client.done > done + 15 for client, done in before.items())
    check_run(world)  # all answers of the other two replicas match the log


class CorruptingOnce(Corrupting):
    """Corrupts the values only once."""

    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        corrupts = self.left < len(commands)
        results = super().apply(commands)
        if corrupts:
            self.left = 1 << 40
        return results


@pytest.mark.medium
@pytest.mark.parametrize("restarts", [False, True])
def test_a_diverged_replica_fetches_the_majoritys_state_and_serves_again(restarts: bool) -> None:
    world, host, seen = corrupted_cluster(11, "follower", CorruptingOnce)
    assert within(world, 2 * DIGEST_US, lambda: host.replica.quarantined)
    if restarts:
        world.timeline.run(world.timeline.now + 50_000)  # until the quarantine is recorded on disk
        host.cut_power()
        host.boot()
        assert host.replica.quarantined, "a restart does not make the state right"

    assert within(world, 10_000_000, lambda: not host.replica.quarantined)
    assert within(world, 10_000, lambda: (host.name, "repaired") in seen)
    assert within(world, 50_000, lambda: "quarantine" not in host.disk.names())

    before = {client: client.done for client in world.clients}
    assert within(world, 2_000_000, lambda: all(client.done > done for client, done in before.items()))
    world.settle()
    assert len({each.replica.state.digest() for each in world.hosts.values()}) == 1
    queries = [world.clients[0].ask(name, Consistency.ANY, timeout_us=1000) for name in world.names]
    assert within(world, 50_000, lambda: all(query.outcome == "ok" for query in queries))


def test_if_a_peer_stops_sending_pieces_of_its_snapshot_another_one_is_asked_within_four_seconds() -> None:
    good, (bench, report) = Bench(), marked()
    good.commit(open_group("elsewhere", 1))
    good.commit(kind=EntryKind.DIGEST)
    manifest = make_manifest(good.identity, report.index, 1, good.state.chain, sorted(MEMBERS), good.state.snapshot())
    meta = manifest.meta
    hear(bench, ("n2", other(report)), ("n3", other(report)))
    asked: list[tuple[int, str]] = []
    while bench.now < 5_000_000:
        for peer, message in bench.turn().peers:
            if type(message) is StateWanted:
                asked.append((bench.now, peer))
                if len(asked) == 1:
                    offer = StateOffer(meta.index, meta.term, meta.chain, [*meta.members], meta.root, meta.size)
                    hear(bench, (peer, offer), (peer, Chunk(meta.index, 0, 2, manifest.encode())))
        bench.finish_all()
        bench.now += 100_000
    (first, silent), (second, _), *_ = asked
    assert 1_000_000 < second - first < 4_000_000, "the missing piece is first requested again from the same peer"
    assert {peer for _, peer in asked} > {silent}


def test_after_a_repair_a_peer_gets_the_correct_snapshot_although_it_had_begun_to_fetch_the_wrong_one() -> None:
    good, bench = Bench(), Bench(machine=Corrupting(0))
    for each in (good, bench):
        each.commit(open_group("elsewhere", 1))
        each.commit(commands_group(PLACES, 0, [1], [put(b"a", b"b")]))
    (_, report), _ = good.commit(kind=EntryKind.DIGEST).peers
    bench.commit(kind=EntryKind.DIGEST)
    bench.replica.set_battery(True)  # so that it takes a snapshot of the wrong state
    bench.turn()
    bench.finish_all()
    bench.replica.receive_peer("n3", ChunkRequest(3, 0), bench.now)
    ((_, wrong),) = bench.turn().bulk
    assert wrong.pieces > 0
    hear(bench, ("n2", report), ("n3", report))
    assert bench.replica.quarantined
    ((source, _),) = [(peer, message) for peer, message in bench.turn().peers if type(message) is StateWanted]
    chunks = good.state.snapshot()
    manifest = make_manifest(good.identity, 3, 1, good.state.chain, sorted(MEMBERS), chunks)
    meta = manifest.meta
    found = StateOffer(meta.index, meta.term, meta.chain, [*meta.members], meta.root, meta.size)
    pieces = [manifest.encode(), *chunks]
    hear(bench, (source, found), *[(source, Chunk(3, number, len(pieces), piece)) for number, piece in enumerate(pieces)])
    bench.turn()
    bench.finish_all()
    assert not bench.replica.quarantined
    bench.replica.receive_peer("n3", ChunkRequest(3, 0), bench.now)
    ((_, piece),) = bench.turn().bulk
    assert piece.data == manifest.encode() != wrong.data


def test_a_corrupting_machine_gives_wrong_results_and_digests() -> None:
    """Otherwise the tests above would prove nothing."""
    machine = Corrupting(0)
    honest = KvMachine()
    commands = [append(b"k", b"abc"), append(b"k", b"def")]
    assert machine.apply(commands[:1]) == honest.apply(commands[:1])
    assert machine.apply(commands[1:]) != honest.apply(commands[1:])
    assert machine.digest() != honest.digest()
