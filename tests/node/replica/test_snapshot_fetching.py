"""Tests of which snapshots a replica asks for, fetches, writes and sends, on a full member and on a witness."""

from typing import Any

import pytest
from replica_bench import MEMBERS, Bench

from consensus.core import NEVER, EntryKind, SnapshotMeta, encode_entry
from node.disk import SNAPSHOT, SyncDirectory
from node.effects import Effects
from node.kv import KvMachine, get
from node.protocol import Chunk, ChunkRequest, Code, Consistency, Query, StateOffer, StateWanted
from node.replica.replica import Settings
from node.replica.snapshots import PACE_US, WITNESS_STALL_TIMEOUT_US
from node.state.state import ReplicatedState, StateCopy
from node.storage import snapshot, transfer
from node.storage.compaction import Compaction
from node.storage.segment import Identity
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

ME = Identity("bench", "n1")


def state_at(index: int) -> ReplicatedState:
    state = ReplicatedState(KvMachine())
    for number in range(1, index + 1):
        state.apply(encode_entry(number, 1, EntryKind.DIGEST, b""))
    return state


def snapshot_at(index: int) -> tuple[SnapshotMeta, list[Chunk]]:
    """Returns the description and the pieces of a snapshot of a log that has only digest entries."""
    state = state_at(index)
    chunks = state.snapshot()
    manifest = snapshot.make_manifest(ME, index, 1, state.chain, MEMBERS, chunks)
    pieces = [manifest.encode(), *chunks]
    return manifest.meta, [Chunk(index, number, len(pieces), piece) for number, piece in enumerate(pieces)]


def offer_of(index: int) -> StateOffer:
    meta, _ = snapshot_at(index)
    return StateOffer(meta.index, meta.term, meta.chain, list(meta.members), meta.root, meta.size)


def fetched(index: int, disk: MemoryDisk) -> Compaction:
    """Returns a `Compaction` that has received every piece of a snapshot."""
    compaction = Compaction(identity=ME, disk=disk, newest=None, growth=0)
    meta, pieces = snapshot_at(index)
    compaction.offered("n2", meta, 0, Effects())
    for piece in pieces:
        compaction.receive("n2", piece, 0, Effects())
    return compaction


def hear(bench: Bench, sender: str, *messages: Any) -> Effects:
    for message in messages:
        bench.replica.receive_peer(sender, message, bench.now)
    return bench.turn()


def borrow(bench: Bench, lender: str) -> Effects:
    """Let the core ask for the snapshot of `lender`."""
    return bench.core_says(lambda out: setattr(out, "lender", lender))


def witness() -> Bench:
    """Returns a witness that follows n3, has applied three entries, and has just asked for a snapshot."""
    bench = Bench(Settings(barrier=NEVER, digest=NEVER, snapshot_bytes=60), witness=True)
    bench.follow("n3")
    for _ in range(3):
        assert bench.commit(kind=EntryKind.DIGEST).peers == []
    assert bench.record(1).peers + bench.turn().peers == [("n3", StateWanted(1))]
    bench.finish_all()
    return bench


def test_no_snapshot_is_fetched_while_one_is_being_written() -> None:
    compaction, effects = Compaction(identity=ME, disk=MemoryDisk(), newest=None, growth=0), Effects()
    compaction.take(state_at(1), MEMBERS, effects)
    compaction.offered("n2", snapshot_at(5)[0], 0, effects)
    assert effects.bulk == []


@pytest.mark.parametrize(("reached", "written"), [(4, True), (5, False)])
def test_a_fetched_snapshot_is_written_only_if_the_log_has_not_reached_it(reached: int, written: bool) -> None:
    compaction, effects = fetched(5, MemoryDisk()), Effects()
    compaction.install(reached, effects)
    assert (bool(effects.jobs), compaction.busy, compaction.fetched_pieces) == (written, written, 0)


@pytest.mark.parametrize(("checkpoint", "written"), [(5, False), (6, True)])
def test_a_waiting_checkpoint_is_written_only_if_it_is_newer_than_the_fetched_snapshot(checkpoint: int, written: bool) -> None:
    compaction, effects = fetched(5, MemoryDisk()), Effects()
    compaction.install(0, effects)
    compaction.take_at_checkpoint(StateCopy(state_at(checkpoint)), MEMBERS, effects)
    (job,) = effects.jobs
    done = compaction.done(job.number)
    assert done is not None
    compaction.settle(done.meta, 0, (), effects)
    assert compaction.busy is written


@pytest.mark.parametrize(("checkpoint", "written"), [(4, False), (5, False), (6, True)])
def test_a_checkpoint_that_was_hashed_during_a_fetch_is_written_only_if_it_is_newer(checkpoint: int, written: bool) -> None:
    compaction, effects = Compaction(identity=ME, disk=MemoryDisk(), newest=snapshot_at(5)[0], growth=0), Effects()
    compaction.take_at_checkpoint(StateCopy(state_at(checkpoint)), MEMBERS, effects)
    assert compaction.busy is written


def test_a_peer_that_has_reached_its_limit_gets_no_reply(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transfer, "SERVED_BYTES", 1)
    compaction, effects = Compaction(identity=ME, disk=MemoryDisk(), newest=None, growth=0, distrust=True), Effects()
    for _ in range(2):
        compaction.serve("n2", ChunkRequest(5, 0), 0, effects, distrusted=False)
    assert effects.bulk == [("n2", Chunk(5, 0, 0, b""))]


def test_no_disk_job_is_made_without_operations() -> None:
    compaction, effects = Compaction(identity=ME, disk=MemoryDisk(), newest=None, growth=0), Effects()
    compaction.perform([], effects)
    compaction.perform([SyncDirectory()], effects)
    assert [job.ops for job in effects.jobs] == [[SyncDirectory()]]


def test_a_snapshot_ahead_of_the_log_is_fetched_only_from_the_lender_that_was_asked() -> None:
    bench = Bench()
    bench.commit(kind=EntryKind.DIGEST)
    assert borrow(bench, "n2").peers == [("n2", StateWanted(2))]
    assert hear(bench, "n3", offer_of(5)).bulk == []
    assert hear(bench, "n2", offer_of(1)).bulk == [], "the log has that entry already"
    assert hear(bench, "n2", offer_of(5)).bulk == [("n2", ChunkRequest(5, 0))]


def test_no_other_lender_is_asked_while_the_snapshot_of_the_first_may_still_arrive() -> None:
    bench = Bench()
    borrow(bench, "n2")
    bench.now += PACE_US - 1
    assert borrow(bench, "n3").peers == []
    bench.now += 1
    assert borrow(bench, "n3").peers == [("n3", StateWanted(1))]


@pytest.mark.parametrize("stopping", [False, True])
def test_a_replica_takes_a_snapshot_for_a_peer_unless_it_is_shutting_down(stopping: bool) -> None:
    bench = Bench()
    bench.commit(kind=EntryKind.DIGEST)
    if stopping:
        bench.replica.leave(bench.now)
    assert [job.lane for job in hear(bench, "n2", StateWanted(1)).jobs] == ([] if stopping else [SNAPSHOT])


def test_a_witness_takes_no_snapshot_and_asks_for_one_again_after_a_pause() -> None:
    bench = witness()
    bench.now += PACE_US - 1
    assert not bench.replica._snapshots.is_due(bench.now, "")
    bench.now += 1
    assert bench.turn().peers == [("n2", StateWanted(1))]
    assert (bench.jobs, bench.replica.snapshot_index) == ([], 0)


def test_a_witness_fetches_no_snapshot_of_entries_that_it_does_not_know_to_be_committed() -> None:
    assert hear(witness(), "n3", offer_of(4)).bulk == []


def test_a_witness_stores_a_snapshot_of_entries_that_it_has_applied_and_asks_for_no_other_meanwhile() -> None:
    bench = witness()
    hear(bench, "n3", offer_of(2), *snapshot_at(2)[1])
    bench.now += WITNESS_STALL_TIMEOUT_US
    assert bench.turn().peers == []
    bench.finish_all()
    assert (bench.replica.snapshot_index, bench.state.applied_index) == (2, 3)


def test_a_witness_refuses_a_query_and_names_the_leader() -> None:
    bench = witness()
    bench.replica.receive_client("alice", Query(7, Consistency.ANY, 0, 500_000, get(b"k")), bench.now)
    ((_, refused),) = bench.turn().clients
    assert (refused.request, refused.code, refused.leader) == (7, Code.WITNESS, "n3")
