"""Tests of *marks* in the log of a BFT cluster: entries at which all replicas compare digests of their states (DIGEST), or also
take a snapshot of exactly the same state (CHECKPOINT)."""

from dataclasses import replace

import pytest
from replica_bench import MEMBERS, Bench
from signers import Ring

from consensus.core import NEVER, EntryKind, SnapshotMeta, encode_entry, entry_position
from node.disk import JOURNAL, SNAPSHOT, Create
from node.kv import KvMachine, append, get, put
from node.protocol import Chunk, ChunkRequest, DigestReport
from node.replica.backlog import BUSY_COMMANDS, MAX_SKIPPED, QUIET_ROUNDS, Backlog
from node.replica.digests import KEPT, ByzantineDigestWatch, DigestWatch
from node.replica.repair import FILE
from node.replica.replica import Settings
from node.state.blocks import PLACES
from node.state.signed_requests import RequestCheck
from node.state.state import ReplicatedState
from node.storage import snapshot
from node.storage.snapshot import SnapshotError

RING = Ring()
ANN = RING.signer("ann")
QUIET = Settings(barrier=NEVER, digest=NEVER, snapshot_bytes=500)


def opened() -> Bench:
    """Returns a replica that accepts only signed requests, with one open session."""
    bench = Bench(QUIET, requests=RequestCheck("bench", RING.verify, KvMachine().check))
    bench.commit(ANN.open_group(1))
    return bench


def write(bench: Bench, seq: int) -> None:
    bench.commit(ANN.group(PLACES, seq - 1, [seq], [append(b"k", b"%d;" % seq)]))


def mark(bench: Bench, kind: int = EntryKind.CHECKPOINT) -> None:
    bench.commit(kind=kind)


def signed(bench: Bench, index: int) -> None:
    """Let the core report that a quorum has signed the snapshot of entry `index`."""
    bench.core.view.certified_snapshot = index
    bench.core_says(lambda out: setattr(out, "certified", index))


def rotations(bench: Bench) -> int:
    """Returns how many unfinished disk jobs begin a new file of the journal."""
    return sum(type(op) is Create for job in bench.jobs if job.lane == JOURNAL for op in job.ops)


def writing(bench: Bench) -> list:
    """Returns the unfinished disk jobs that write snapshots, or the file that records a quarantine."""
    return [job for job in bench.jobs if job.lane == SNAPSHOT]


def taken(bench: Bench) -> list[int]:
    """Returns the log indexes of the durable snapshots that were reported to the core."""
    return [meta.index for meta in bench.core.snapshots]


def test_a_snapshot_contains_the_state_at_its_mark_even_if_later_entries_are_applied_in_the_same_turn() -> None:
    """One replica applies the entries one by one, one all at once, and one all at once while its disk is slow. At each mark, all
    three take the same snapshot."""
    log = [ANN.group(PLACES, seq - 1, [seq], [append(b"k", b"%d;" % seq)]) for seq in range(1, 9)]
    metas: list[SnapshotMeta] = []
    for how in ("one by one", "at once", "at once, with a slow disk"):
        bench = opened()
        entries = []
        for place, group in enumerate(log):
            entries.append(bench.entry(group))
            if place in (2, 5):
                entries.append(bench.entry(kind=EntryKind.CHECKPOINT))
        if how == "one by one":
            for entry in entries:
                bench.core_says(lambda out, entry=entry: out.committed.append(entry))
                bench.finish_all()
        else:
            bench.core_says(lambda out, entries=entries: out.committed.extend(entries))
            if how == "at once":
                bench.finish_all()
        assert bench.state.applied_index == 11
        bench.finish_all()
        assert taken(bench) == [5, 9]
        metas += bench.core.snapshots
    assert metas[0] == metas[2] == metas[4]
    assert metas[1] == metas[3] == metas[5]
    restored = ReplicatedState(KvMachine())
    found = snapshot.newest(bench.disk, bench.identity)
    assert found is not None
    restored.restore(found[1])
    assert (restored.applied_index, restored.chain) == (9, metas[1].chain)
    assert restored.machine.query(get(b"k")).endswith(b"5;6;")


def before_a_checkpoint(digest_parts: int) -> Bench:
    """Returns a replica that has written five keys in entry 2, and hashes `digest_parts` of them in a turn."""
    bench = Bench(replace(QUIET, digest_parts=digest_parts), requests=RequestCheck("bench", RING.verify, KvMachine().check))
    bench.commit(ANN.open_group(1))
    bench.commit(ANN.group(PLACES, 0, [1, 2, 3, 4, 5], [put(b"%d" % key, b"old") for key in range(5)]))
    return bench


def finish_digest(bench: Bench) -> list[DigestReport]:
    """Returns the digests that the replica reports to n2 until it has hashed everything."""
    sent = []
    while bench.state.digest_unfinished:
        bench.now = bench.replica.deadline
        sent += bench.turn().peers
    return [message for to, message in sent if to == "n2" and type(message) is DigestReport]


def test_writes_go_on_while_a_checkpoint_is_hashed_and_change_neither_its_digest_nor_its_snapshot() -> None:
    at_once, gradual = before_a_checkpoint(1000), before_a_checkpoint(1)
    mark(at_once)
    expected = DigestReport(3, at_once.state.digest(), at_once.state.chain)
    at_once.finish_all()
    mark(gradual)
    gradual.commit(ANN.group(PLACES, 5, [6, 7], [put(b"0", b"new"), put(b"9", b"new")]))
    assert (gradual.state.applied_index, gradual.state.digest_unfinished) == (4, True)
    assert not writing(gradual), "the core could not sign the snapshot without the digest"
    assert finish_digest(gradual) == [expected]
    gradual.finish_all()
    assert taken(gradual) == [3]
    assert gradual.core.snapshots == at_once.core.snapshots


def test_a_replica_keeps_no_entries_in_memory_that_the_snapshot_at_a_checkpoint_covers() -> None:
    bench = before_a_checkpoint(1)
    mark(bench)
    write(bench, 6)
    finish_digest(bench)
    assert [entry_position(entry)[0] for entry in bench.replica._backlog.since_checkpoint] == [4]


def test_a_checkpoint_that_is_still_being_hashed_at_the_next_one_gets_its_snapshot() -> None:
    bench = before_a_checkpoint(1)
    mark(bench)
    mark(bench)
    finish_digest(bench)
    for _ in range(3):
        bench.finish_all()
    assert taken(bench) == [3, 4]


@pytest.mark.parametrize("later", [0, 2])
def test_entries_that_were_applied_while_a_checkpoint_was_hashed_are_kept_for_a_repair(later: int) -> None:
    backlog = Backlog(ReplicatedState(KvMachine()), [], ByzantineDigestWatch("n1", MEMBERS), 0, bft=True)
    entries = [encode_entry(index, 1, EntryKind.NOOP, b"") for index in range(1, 4 + later)]
    for entry in entries:
        backlog.state.apply(entry, backlog.note_next(entry))
    backlog.forget_up_to(3, term=1)
    backlog.take_back()
    assert list(backlog.entries) == entries[3:]


def test_at_marks_of_both_kinds_the_core_and_all_peers_are_told_the_digest() -> None:
    bench = opened()
    mark(bench, EntryKind.DIGEST)
    assert not writing(bench)
    assert {to for to, message in bench.effects.peers if type(message) is DigestReport} == {"n2", "n3", "n4"}
    mark(bench)
    assert [heard for heard in bench.core.heard if heard[0] == "applied"] == [("applied", 2), ("applied", 3)]
    assert ("taken", 3) not in bench.core.heard, "not before it is durable"
    bench.finish_all()
    assert taken(bench) == [3]


def test_a_long_journal_causes_no_snapshot_because_only_marks_do() -> None:
    bench = opened()

    def fill(out) -> None:
        out.records.append((2, bytes(5000)))
        out.ticket += 1

    bench.core_says(fill)
    write(bench, 1)
    assert bench.replica.journal_bytes > QUIET.snapshot_bytes
    assert not writing(bench)
    mark(bench)
    bench.finish_all()
    assert taken(bench) == [3]
    signed(bench, 3)
    assert bench.replica.journal_bytes < QUIET.snapshot_bytes, "after the snapshot, the journal is short again"


def test_of_snapshots_that_wait_for_a_slow_disk_only_the_newest_is_written() -> None:
    bench = opened()
    for seq in range(1, 4):
        write(bench, seq)
        mark(bench)
    (job,) = writing(bench)
    assert bench.replica.busy
    bench.finish(job)
    (job,) = writing(bench)
    bench.finish(job)
    for _ in range(3):
        bench.finish_all()
    assert taken(bench) == [3, 7]
    kept = bench.core.snapshots[-1]
    found = snapshot.newest(bench.disk, bench.identity)
    assert found is not None
    assert found[0] == kept


def test_a_quarantined_replica_takes_no_snapshot_at_a_mark() -> None:
    bench = opened()
    mark(bench, EntryKind.DIGEST)
    for peer in ("n2", "n3", "n4"):
        bench.replica.receive_peer(peer, DigestReport(2, bytes(32), bench.state.chain), bench.now)
    assert bench.replica.quarantined
    mark(bench)
    made = [op.name for job in writing(bench) for op in job.ops if isinstance(op, Create)]
    assert made == [FILE], "only the file that records the quarantine"


@pytest.mark.parametrize("later", [0, 1])
def test_a_replica_that_finds_at_a_mark_that_it_has_diverged_applies_no_later_entry(later: int) -> None:
    bench = opened()
    write(bench, 1)
    for peer in ("n2", "n3", "n4"):
        bench.replica.receive_peer(peer, DigestReport(3, bytes(32), bytes(32)), bench.now)
    entries = [bench.entry(kind=EntryKind.DIGEST)]
    entries += [bench.entry(ANN.group(PLACES, 1, [2], [append(b"k", b"2;")])) for _ in range(later)]
    bench.core_says(lambda out: out.committed.extend(entries))
    assert bench.replica.quarantined
    assert bench.state.applied_index == 3


def test_entries_older_than_an_installed_snapshot_are_not_applied_again() -> None:
    newer = opened()
    backlog = Backlog(newer.state, [], ByzantineDigestWatch("n1", MEMBERS), 0)
    backlog.since_checkpoint.append(b"an entry that the snapshot covers")
    backlog.restore(1, newer.state.snapshot())
    backlog.take_back()
    assert not backlog.entries


# ------------------------------------------------------------------------------------------- peers that may be Byzantine


def ahead(entries: int) -> tuple[SnapshotMeta, list[bytes]]:
    """Returns a snapshot of the same log after `entries` writes: (meta, pieces)."""
    other = opened()
    for seq in range(1, entries + 1):
        write(other, seq)
    mark(other)
    other.finish_all()
    (meta,) = other.core.snapshots
    pieces = snapshot.pieces(other.disk, meta.index)
    return meta, [pieces[number] for number in range(len(pieces))]


def offer(bench: Bench, meta: SnapshotMeta, source: str) -> list:
    def fill(out) -> None:
        out.install = (source, meta)

    return bench.core_says(fill).bulk


def test_a_byzantine_peer_cannot_undo_the_progress_of_fetching_a_certified_snapshot() -> None:
    bench = opened()
    meta, pieces = ahead(9)
    assert offer(bench, meta, "n2") == [("n2", ChunkRequest(meta.index, 0))]
    bench.replica.receive_peer("n2", Chunk(meta.index, 0, len(pieces), pieces[0]), bench.now)
    bench.turn()
    assert offer(bench, meta, "n3") == [("n3", ChunkRequest(meta.index, 1))]
    with pytest.raises(SnapshotError):
        bench.replica.receive_peer("n3", Chunk(meta.index, 1, len(pieces), b"forged"), bench.now)
    bench.replica.receive_peer("n3", Chunk(meta.index, 1, 0, b""), bench.now)
    assert offer(bench, meta, "n4") == [("n4", ChunkRequest(meta.index, 1))], "pieces that have arrived are kept"
    for number in range(1, len(pieces)):
        bench.replica.receive_peer("n4", Chunk(meta.index, number, len(pieces), pieces[number]), bench.now)
    bench.turn()
    bench.finish_all()
    assert bench.state.applied_index == meta.index
    assert bench.state.chain == meta.chain
    assert ("installed", meta.index) in bench.core.heard


def report(index: int, value: int) -> DigestReport:
    return DigestReport(index, bytes([value]) * 32, bytes(32))


def test_a_members_reports_for_invented_marks_do_not_displace_the_reports_of_others() -> None:
    watch = ByzantineDigestWatch("n1", (*MEMBERS, "n4"))
    for index in range(4 * KEPT):
        assert watch.add("n4", report(10**9 + index, 1)) == []
    watch.add("n2", report(32, 2))
    watch.add("n3", report(32, 2))
    assert watch.agreed_index == 0
    assert watch.add("n1", report(32, 2)) == []
    assert watch.agreed_index == 32
    (finding,) = watch.add("n4", report(32, 3))
    assert (finding.node, finding.index) == ("n4", 32)
    assert watch.add("n2", report(32, 9)) == [], "only the first report of a member for a mark counts"
    assert len(watch._reports["n4"]) == KEPT
    assert watch.add("nobody", report(32, 3)) == []


def test_a_node_finds_that_it_has_diverged_even_if_all_others_have_reported_before() -> None:
    watch = ByzantineDigestWatch("n1", (*MEMBERS, "n4"))
    for peer in ("n2", "n3", "n4"):
        assert watch.add(peer, report(7, 2)) == []
    (finding,) = watch.add("n1", report(7, 3))
    assert finding.node == "n1"


def test_the_journal_is_rotated_at_once_if_a_quorum_has_signed_before_the_snapshot_is_written() -> None:
    bench = opened()
    mark(bench)
    signed(bench, 2)
    bench.finish(*writing(bench))
    assert rotations(bench) == 1


def test_the_journal_does_not_wait_for_the_signatures_of_two_snapshots_in_a_row() -> None:
    bench = opened()
    mark(bench)
    bench.finish_all()
    mark(bench)
    bench.finish(*writing(bench))
    assert rotations(bench) == 1


def test_the_next_snapshot_does_not_cancel_a_rotation_that_has_become_due_in_the_same_turn() -> None:
    bench = opened()
    mark(bench)
    bench.finish_all()
    mark(bench)
    bench.core.then(lambda out: setattr(out, "certified", 2))
    bench.replica.receive_peer("n2", object(), bench.now)
    bench.finish(*writing(bench))
    assert rotations(bench) == 1


def test_the_journal_is_rotated_when_a_quorum_has_signed_the_snapshot_because_the_new_file_begins_there() -> None:
    bench = opened()
    mark(bench)
    bench.finish(*writing(bench))
    signed(bench, 1)
    assert rotations(bench) == 0
    for _ in range(2):
        signed(bench, 2)
        assert rotations(bench) == 1
    assert [heard for heard in bench.core.heard if heard[0] == "taken"] == [("taken", 2)]


def hashed_marks(backlog: Backlog, marks: list[tuple[int, EntryKind]]) -> list[bool]:
    """Returns at which marks a digest is computed. `marks`: (commands since the previous mark, kind)."""
    found = []
    for commands, kind in marks:
        assert backlog.note_next(encode_entry(1, 1, EntryKind.BLOCK, b""))
        backlog.state.commands_applied += commands
        found.append(backlog.note_next(encode_entry(2, 1, kind, b"")))
    return found


def test_under_load_only_every_fourth_mark_is_hashed_counted_from_the_last_checkpoint_or_restored_snapshot() -> None:
    state = ReplicatedState(KvMachine())
    empty = state.snapshot()
    backlog = Backlog(state, empty, ByzantineDigestWatch("n1", MEMBERS), 0, bft=True)
    busy, calm = (BUSY_COMMANDS, EntryKind.DIGEST), (BUSY_COMMANDS - 1, EntryKind.DIGEST)
    cycle = [False] * MAX_SKIPPED + [True]
    assert hashed_marks(backlog, [calm, calm, busy, calm]) == [True, True, False, True]
    assert hashed_marks(backlog, [busy] * 2 * len(cycle)) == cycle * 2
    assert hashed_marks(backlog, [busy, (BUSY_COMMANDS, EntryKind.CHECKPOINT), *[busy] * len(cycle)]) == [False, True, *cycle]
    for replace_state in (backlog.reset, lambda: backlog.restore(0, empty)):
        hashed_marks(backlog, [busy])
        replace_state()
        assert hashed_marks(backlog, [busy] * len(cycle)) == cycle


@pytest.mark.parametrize(("round", "hashed"), [(QUIET_ROUNDS, False), (QUIET_ROUNDS + 1, True)])
def test_the_mark_after_the_end_of_a_load_is_hashed(round: int, hashed: bool) -> None:
    backlog = Backlog(ReplicatedState(KvMachine()), [], ByzantineDigestWatch("n1", MEMBERS), 0, bft=True)
    backlog.state.commands_applied += BUSY_COMMANDS
    assert backlog.note_next(encode_entry(1, round, EntryKind.DIGEST, b"")) is hashed


def test_a_replica_reports_no_digest_at_a_mark_that_it_skips() -> None:
    bench = opened()
    bench.state.commands_applied += BUSY_COMMANDS
    for _ in range(2):
        mark(bench, EntryKind.DIGEST)
    assert [heard for heard in bench.core.heard if heard[0] == "applied"] == [("applied", 3)]


def new_backlog() -> Backlog:
    return Backlog(ReplicatedState(KvMachine()), [], DigestWatch("n1", MEMBERS), 9)


@pytest.mark.parametrize("kind", list(EntryKind))
def test_only_a_digest_mark_can_be_skipped_for_a_later_one(kind: EntryKind) -> None:
    backlog = new_backlog()
    backlog.entries.append(encode_entry(2, 1, EntryKind.DIGEST, b""))
    assert backlog.can_skip_digest(encode_entry(1, 1, kind, b"")) is (kind is EntryKind.DIGEST)


@pytest.mark.parametrize("delivered", [1, 2, 3])
def test_a_snapshot_replaces_the_entries_that_it_covers_and_tells_whether_its_last_one_was_delivered(delivered: int) -> None:
    log = [encode_entry(index, 1, EntryKind.NOOP, b"") for index in (1, 2, 3)]
    peer, backlog = ReplicatedState(KvMachine()), new_backlog()
    for entry in log[:2]:
        peer.apply(entry)
    backlog.entries.extend(log[:delivered])
    backlog.last_index = delivered
    assert backlog.restore(2, peer.snapshot(), peer.chain) is (delivered >= 2)
    assert (list(backlog.entries), backlog.last_index) == (log[2:delivered], max(2, delivered))
