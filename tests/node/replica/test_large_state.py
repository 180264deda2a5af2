"""Tests of a replica whose machine has lazy snapshots and a gradual digest, as the ranking machine has."""

from dataclasses import replace

import pytest
from replica_bench import MEMBERS, QUIET, Bench

from consensus.core import EntryKind, encode_entry
from node.chunks import Lazy
from node.disk import SNAPSHOT, Truncate
from node.protocol import Chunk, DigestReport
from node.ranking import RankingMachine, commands
from node.replica.digests import DigestSchedule
from node.replica.snapshots import BULK_RESTS
from node.state.state import ReplicatedState
from node.storage import snapshot
from node.storage.segment import Identity
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

ME = Identity("bench", "n1")


def taught() -> RankingMachine:
    machine = RankingMachine()
    machine.apply([commands.observe([(start + user, user) for user in range(250)]) for start in range(0, 5000, 250)])
    return machine


def fetching(spoil: bool = False) -> tuple[Bench, ReplicatedState]:
    """Returns a replica that has written a fetched snapshot but not prepared it, and the state in that snapshot."""
    state = ReplicatedState(taught())
    state.apply(encode_entry(1, 1, EntryKind.DIGEST, b""))
    chunks = state.snapshot()[: -1 if spoil else None]
    manifest = snapshot.make_manifest(ME, 1, 1, state.chain, MEMBERS, chunks)
    bench = Bench(machine=RankingMachine())
    bench.finish_all()
    bench.core_says(lambda out: setattr(out, "install", ("n2", manifest.meta)))
    for number, piece in enumerate([manifest.encode(), *chunks]):
        bench.replica.receive_peer("n2", Chunk(1, number, len(chunks) + 1, piece), bench.now)
    bench.turn()
    bench.finish(bench.jobs[0])
    assert snapshot.snapshot_indexes(bench.disk.names()) == [1]
    return bench, state


def test_a_fetched_snapshot_is_decoded_by_a_job_and_replaces_the_state_only_afterwards() -> None:
    bench, state = fetching()
    before = bench.state.digest()
    (job,) = bench.jobs
    assert (job.lane, job.ops) == (SNAPSHOT, [])
    assert bench.state.digest() == before
    assert ("installed", 1) not in bench.core.heard
    bench.disk.perform([Truncate(snapshot.snapshot_name(1), 0)])  # the turn must not need the file
    bench.finish(job)
    assert bench.state.digest() == state.digest()
    assert ("installed", 1) in bench.core.heard


@pytest.mark.parametrize("damaged", [False, True])
def test_a_fetched_snapshot_that_is_malformed_or_damaged_is_removed_and_the_state_stays(damaged: bool) -> None:
    bench, _ = fetching(spoil=not damaged)
    before = bench.state.digest()
    if damaged:
        bench.disk.perform([Truncate(snapshot.snapshot_name(1), 5000)])
    ((name, fields),) = bench.finish(bench.jobs[0]).events
    assert name == "bad_snapshot"
    assert fields["unreadable"] is damaged
    assert ("this disk" if damaged else "ends inside") in fields["reason"]
    bench.finish_all()
    assert (bench.state.digest(), snapshot.snapshot_indexes(bench.disk.names())) == (before, [])
    assert ("installed", 1) not in bench.core.heard


def test_a_mark_waits_until_the_digest_of_the_one_before_is_finished_in_portions() -> None:
    bench = Bench(replace(QUIET, digest_parts=8), taught())
    expected = bench.state.digest()
    bench.state.machine._state.tables["users"].touch_all()  # type: ignore[attr-defined]
    bench.commit(kind=EntryKind.DIGEST)
    assert bench.commit(kind=EntryKind.DIGEST).again
    assert bench.state.applied_index == 1
    sent = [message for _ in range(50) for peer, message in bench.turn().peers if peer == "n2"]
    assert [(report.index, report.digest) for report in sent if isinstance(report, DigestReport)] == [
        (1, expected),
        (2, expected),
    ]


def test_a_few_commands_with_many_rows_make_a_snapshot_due() -> None:
    bench = Bench(replace(QUIET, snapshot_commands=500), RankingMachine())
    for _ in range(2):
        assert not [job for job in bench.jobs if job.lane == SNAPSHOT]
        bench.state._apply_commands([commands.observe([(100_000 + user, 100_000) for user in range(250)])])
        bench.commit(kind=EntryKind.DIGEST)
    bench.finish_all()
    assert bench.replica.snapshot_index == 2


@pytest.mark.parametrize(("imported", "observed", "rests"), [(1, 0, BULK_RESTS), (2, 1, BULK_RESTS), (1, 2, 1), (0, 1, 1)])
def test_snapshots_are_rarer_while_most_of_the_work_is_an_import(imported: int, observed: int, rests: int) -> None:
    rest = 1_000_000
    bench = Bench(replace(QUIET, snapshot_commands=10, snapshot_rest=rest), RankingMachine())
    ids = list(range(100_000, 100_250))
    bench.state._apply_commands([commands.observe_columns(ids, ids)])
    bench.commit(kind=EntryKind.DIGEST)
    first_at = bench.now
    bench.finish_all()
    bench.state._apply_commands([commands.import_rows("file", 250 * number, ids, ids) for number in range(4 * imported)])
    bench.state._apply_commands([commands.observe_columns(ids, ids)] * 4 * observed)
    bench.commit(kind=EntryKind.DIGEST)

    newest = []
    for bench.now in (first_at + rests * rest - 1_000, first_at + rests * rest):
        bench.turn()
        bench.finish_all()
        newest.append(bench.replica.snapshot_index)

    assert newest == [1, 2]


@pytest.mark.parametrize("imported", [False, True])
def test_the_schedule_of_marks_is_told_of_an_import(monkeypatch: pytest.MonkeyPatch, imported: bool) -> None:
    bench, told = Bench(QUIET, RankingMachine()), []
    monkeypatch.setattr(DigestSchedule, "postpone", lambda marks, now, parts, is_loading: told.append(is_loading))
    bench.state._apply_commands([commands.import_rows("file", 0, [1], [2]) if imported else commands.observe([(1, 2)])])

    bench.commit(kind=EntryKind.DIGEST)

    assert told == [imported]


@pytest.mark.parametrize("fetched", [False, True])
def test_lazy_chunks_give_the_same_file_and_must_not_change(fetched: bool) -> None:
    chunks = [bytes([number]) * number for number in range(2 * snapshot.SYNC_CHUNKS + 1)]
    lazy, disk = Lazy(len(chunks), chunks.__getitem__), MemoryDisk()
    manifest = snapshot.make_manifest(ME, 1, 1, bytes(32), MEMBERS, lazy)
    ops = snapshot.write_ops(snapshot.decode_manifest(manifest.encode()) if fetched else manifest, lazy)
    disk.perform(ops)
    assert snapshot.read(disk, snapshot.snapshot_name(1)) == (manifest, chunks)
    chunks[3] = b"new"
    with pytest.raises(ValueError, match="chunk 3 of snapshot 1 has changed"):
        disk.perform(ops)
