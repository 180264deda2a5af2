"""Tests of the steps by which a replica recovers from a damaged journal or a wrong state, and installs a peer's snapshot."""

from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from replica_bench import MEMBERS, Bench

from consensus.core import EntryKind, Out
from node.effects import Effects
from node.protocol import Chunk, ChunkRequest, DigestReport, StateOffer, StateWanted
from node.replica import repair
from node.replica.snapshots import PACE_US
from node.state.blocks import open_group
from node.storage import journal
from node.storage.journal import segment_numbers
from node.storage.segment import VERSION, Header
from node.storage.snapshot import Manifest, make_manifest, snapshot_indexes
from node.storage.transfer import PIECE_TIMEOUT_US


def damaged() -> Bench:
    """Returns a replica whose journal has lost the entries up to index 5."""
    bench = Bench()
    bench.replica._damaged, bench.core.view.lost_up_to = True, 5
    return bench


def segments(bench: Bench) -> list[int]:
    bench.finish_all()
    return segment_numbers(bench.disk.names(), "journal")


def replaced() -> tuple[Bench, DigestReport]:
    """Returns a replica in quarantine whose state a snapshot of entry 1 has replaced, and the digest of that state."""
    bench = Bench()
    _, report = bench.commit(kind=EntryKind.DIGEST).peers[0]
    bench.replica._repair.begin("diverged", bench.now, bench.replica._effects)
    bench.replica._repair.restore(1, bench.state.snapshot(), bench.state.chain)
    bench.turn()
    return bench, report


def test_a_damaged_segment_is_replaced_once_when_the_lost_entries_are_back() -> None:
    bench = damaged()
    assert bench.record(1).events == []
    assert segments(bench) == [1]
    bench.core.view.lost_up_to = 0
    assert bench.record(2).events == [("healed", {"index": 0})]
    assert segments(bench) == [2]
    assert bench.record(3).events == []
    assert segments(bench) == [2]


@pytest.mark.parametrize(("version", "left"), [(VERSION - 1, [2]), (VERSION, [1])])
def test_a_segment_that_older_programs_can_read_is_replaced_at_the_start(
    version: int, left: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(journal, "Header", partial(Header, version=version))
    assert segments(Bench()) == left


def test_a_damaged_segment_stays_after_a_snapshot_while_entries_are_missing() -> None:
    bench = damaged()
    bench.commit(kind=EntryKind.DIGEST)
    bench.replica.receive_peer("n2", StateWanted(1), bench.now)
    bench.turn()
    assert segments(bench) == [1]
    assert bench.replica.snapshot_index == 1


def test_a_replica_with_a_new_state_asks_the_leader_for_a_comparison_if_it_knows_one() -> None:
    bench, _ = replaced()
    bench.now += PACE_US
    assert bench.turn().peers == []
    bench.follow("n3")
    bench.now += PACE_US
    assert bench.turn().peers == [("n3", StateWanted(0))]


def test_a_replica_in_quarantine_takes_no_snapshot_for_a_peer() -> None:
    bench, _ = replaced()
    bench.finish_all()
    bench.replica.receive_peer("n2", StateWanted(1), bench.now)
    assert bench.turn().jobs == []


def test_late_reports_about_a_state_that_has_been_replaced_cause_no_new_quarantine() -> None:
    bench, report = replaced()
    for peer in ("n2", "n3"):
        bench.replica.receive_peer(peer, DigestReport(report.index, bytes(32), report.chain), bench.now)
    assert "n1" not in [fields["node"] for name, fields in bench.turn().events if name == "diverged"]
    assert bench.replica.quarantined == "diverged"


@pytest.mark.parametrize("stopping", [False, True])
def test_a_repaired_replica_stands_for_election_again_unless_it_is_shutting_down(stopping: bool) -> None:
    bench, report = replaced()
    if stopping:
        bench.replica.leave(bench.now)
    bench.replica.receive_peer("n2", report, bench.now)
    assert not bench.replica.quarantined
    assert (("rejoin",) in bench.core.heard) is not stopping


def hear(bench: Bench, sender: str, *messages: Any) -> Effects:
    for message in messages:
        bench.replica.receive_peer(sender, message, bench.now)
    return bench.turn()


def mark(bench: Bench) -> DigestReport:
    """Commit a digest entry. Returns the replica's report."""
    return bench.commit(kind=EntryKind.DIGEST).peers[0][1]


def other(report: DigestReport) -> DigestReport:
    return DigestReport(report.index, bytes(32), report.chain)


def diverge(bench: Bench, report: DigestReport) -> str:
    """Let the majority contradict the report. Returns the peer that the replica then asks for a snapshot."""
    hear(bench, "n2", other(report))
    ((source, wanted),) = hear(bench, "n3", other(report)).peers
    assert type(wanted) is StateWanted
    return source


def snapshot_of(marks: int) -> tuple[Manifest, list[Chunk]]:
    """Returns a peer's snapshot of a log that consists of digest entries, and its pieces."""
    peer = Bench()
    for _ in range(marks):
        mark(peer)
    chunks = peer.state.snapshot()
    manifest = make_manifest(peer.identity, marks, 1, peer.state.chain, MEMBERS, chunks)
    pieces = [manifest.encode(), *chunks]
    return manifest, [Chunk(marks, number, len(pieces), piece) for number, piece in enumerate(pieces)]


def offer_of(manifest: Manifest) -> StateOffer:
    meta = manifest.meta
    return StateOffer(meta.index, meta.term, meta.chain, [*meta.members], meta.root, meta.size)


def leader_offers(bench: Bench, manifest: Manifest) -> None:
    bench.core_says(lambda out: setattr(out, "install", ("n2", manifest.meta)))


def begin_snapshot(bench: Bench) -> None:
    bench.replica.set_battery(True)
    bench.replica.set_battery(False)
    bench.turn()


def finish_jobs(bench: Bench) -> list[str]:
    """Finish all disk jobs. Returns the names of the events that result."""
    names = []
    while bench.jobs:
        names += [name for name, _ in bench.finish(bench.jobs[0]).events]
    return names


@pytest.mark.parametrize(("committed", "told"), [(1, "installed"), (2, "taken")])
def test_a_fetched_snapshot_replaces_the_state_unless_the_log_reaches_it_while_it_is_written(committed: int, told: str) -> None:
    bench, (manifest, pieces) = Bench(), snapshot_of(2)
    leader_offers(bench, manifest)
    hear(bench, "n2", *pieces)
    for _ in range(committed):
        mark(bench)
    assert ("installed" in finish_jobs(bench)) is (told == "installed")
    assert (told, 2) in bench.core.heard
    assert bench.state.applied_index == 2


def test_a_lost_piece_is_requested_again_without_a_search_for_disk_space() -> None:
    bench, (manifest, _) = Bench(), snapshot_of(1)
    leader_offers(bench, manifest)
    bench.now += PIECE_TIMEOUT_US
    effects = bench.turn()
    assert (effects.bulk, effects.jobs) == ([("n2", ChunkRequest(1, 0))], [])
    assert bench.replica.deadline == bench.now + 2 * PIECE_TIMEOUT_US


def test_a_stray_piece_starts_no_repair_of_a_correct_state() -> None:
    bench = Bench()
    bench.follow("n2")
    deadline = bench.replica.deadline
    assert hear(bench, "n2", Chunk(1, 0, 0, b"")).peers == []
    assert bench.replica.deadline == deadline


def test_a_diverged_replica_asks_again_at_once_if_the_peers_snapshot_is_gone_but_not_while_pieces_arrive() -> None:
    bench, (manifest, pieces) = Bench(), snapshot_of(1)
    source = diverge(bench, mark(bench))
    hear(bench, source, offer_of(manifest))
    for _ in range(2):  # a piece that was requested twice arrives twice
        assert hear(bench, source, pieces[0]).peers == []
    assert [message for _, message in hear(bench, source, Chunk(1, 1, 0, b"")).peers] == [StateWanted(1)]


def test_entries_that_wait_for_a_repair_cause_no_turns() -> None:
    bench = Bench()
    diverge(bench, mark(bench))
    entry = bench.entry(open_group("elsewhere", 1))
    bench.core_says(lambda out: out.committed.append(entry))
    assert not bench.record(1).again
    assert bench.replica.idle_until(bench.now) > bench.now


def test_a_diverged_replica_still_logs_that_another_one_differed_at_an_earlier_mark() -> None:
    bench = Bench()
    earlier = mark(bench)
    diverge(bench, mark(bench))
    hear(bench, "n2", earlier)
    assert hear(bench, "n3", other(earlier)).events == [("diverged", {"node": "n3", "index": 1, "forked": False})]


def test_the_own_snapshot_of_a_diverged_replica_repairs_nothing_and_removes_no_earlier_one() -> None:
    bench = Bench()
    mark(bench)
    begin_snapshot(bench)
    bench.finish_all()
    report = mark(bench)
    begin_snapshot(bench)
    diverge(bench, report)
    assert finish_jobs(bench) == ["snapshot"]
    assert bench.replica.quarantined
    assert snapshot_indexes(bench.disk.names()) == [1, 2]


def test_a_snapshot_that_repairs_the_state_removes_the_earlier_one_and_does_not_move_the_cores_log() -> None:
    bench, (manifest, pieces) = Bench(), snapshot_of(2)
    mark(bench)
    begin_snapshot(bench)
    bench.finish_all()
    hear(bench, diverge(bench, mark(bench)), offer_of(manifest), *pieces)
    assert "installed" in finish_jobs(bench)
    assert snapshot_indexes(bench.disk.names()) == [2]
    assert [heard for heard in bench.core.heard if heard[0] in ("taken", "installed")] == [("taken", 1), ("taken", 2)]


def find_conflict(bench: Bench) -> Effects:
    """Let the core report that the others have lost a committed entry."""

    def fill(out: Out) -> None:
        bench.core.view.conflict_index, out.changed = 1, True

    return bench.core_says(fill)


def test_after_a_conflict_of_logs_no_digest_starts_a_repair_and_no_peer_gets_the_state() -> None:
    bench = Bench()
    report = mark(bench)
    begin_snapshot(bench)
    bench.finish_all()
    assert [name for name, _ in find_conflict(bench).events] == ["log_conflict"]
    for peer in ("n2", "n3"):
        effects = hear(bench, peer, DigestReport(1, bytes(32), bytes(32)), StateWanted(report.index), ChunkRequest(1, 0))
        assert (effects.peers, effects.bulk, effects.jobs) == ([], [(peer, Chunk(1, 0, 0, b""))], [])
    assert not bench.replica.quarantined


def test_after_a_conflict_of_logs_no_snapshot_is_taken_and_the_journal_stays() -> None:
    bench = Bench()
    mark(bench)
    begin_snapshot(bench)
    find_conflict(bench)
    assert segments(bench) == [1]
    assert bench.commit(kind=EntryKind.DIGEST).peers == []
    begin_snapshot(bench)
    bench.finish_all()
    assert snapshot_indexes(bench.disk.names()) == [1]


@pytest.mark.parametrize("arrived", [0, 1, 99], ids=["offered", "being fetched", "being written"])
def test_a_conflict_of_logs_ends_a_repair_that_the_other_history_has_caused(arrived: int) -> None:
    bench, (manifest, pieces) = Bench(), snapshot_of(1)
    mark(bench)
    hear(bench, "n2", DigestReport(1, bytes(32), bytes(32)))
    ((source, _),) = hear(bench, "n3", DigestReport(1, bytes(32), bytes(32))).peers
    hear(bench, source, offer_of(manifest), *pieces[:arrived])
    find_conflict(bench)
    hear(bench, source, offer_of(manifest), *pieces)
    bench.now += 10 * PACE_US
    assert bench.turn().peers == []
    assert "installed" not in finish_jobs(bench)
    assert snapshot_indexes(bench.disk.names()) == []
    assert repair.FILE not in bench.disk.names()  # with it, `recover` would refuse this disk


def test_the_core_sees_an_offer_for_a_repair_before_anything_is_fetched() -> None:
    bench, (manifest, _) = Bench(), snapshot_of(1)
    source = diverge(bench, mark(bench))

    def contradict(index: int, term: int, now: int, out: Out) -> None:
        bench.core.view.conflict_index, out.changed = index, True

    bench.replica.abilities.offers = SimpleNamespace(snapshot_offered=contradict)
    assert hear(bench, source, offer_of(manifest)).bulk == []
    assert bench.replica.view.conflict_index == 1
