"""Tests of the order of snapshots, journal rotation and snapshot installation, with power cuts at every moment."""

from __future__ import annotations

from random import Random

import pytest
from replica_bench import MEMBERS, Alone, Bench

from consensus.core import NEVER, SnapshotMeta, entry_position
from consensus.raft.records import ENTRY
from node.disk import JOURNAL, SNAPSHOT
from node.kv import KvMachine, append, get
from node.protocol import Chunk, ChunkRequest, Outcome
from node.replica.replica import Settings
from node.state.blocks import PLACES, commands_group, open_group
from node.state.state import ReplicatedState
from node.storage import snapshot
from node.storage.journal import read_segments
from node.storage.snapshot import SnapshotError, make_manifest

QUIET = Settings(barrier=NEVER, digest=NEVER, snapshot_bytes=500)
SESSION = PLACES  # opened by the first entry of the log


def opened(settings: Settings = QUIET) -> Bench:
    bench = Bench(settings)
    bench.commit(open_group("elsewhere", 1))
    return bench


def write(bench: Bench, seq: int) -> None:
    """Let the core write a record of 150 bytes, and commit an entry."""

    def fill(out) -> None:
        out.records.append((2, bytes(150)))
        out.ticket += 1

    bench.core_says(fill)
    bench.commit(commands_group(SESSION, seq - 1, [seq], [append(b"k", b"%d;" % seq)]))


def jobs_of(bench: Bench, lane: int) -> list:
    return [job for job in bench.jobs if job.lane == lane]


def newest(bench: Bench) -> int:
    """Returns the index of the newest snapshot on the disk."""
    return max(snapshot.snapshot_indexes(bench.disk.names()))


def ahead(entries: int) -> tuple[SnapshotMeta, list[bytes]]:
    """Returns a snapshot of the same log after its first `entries` entries: (meta, pieces)."""
    other = opened()
    for seq in range(1, entries):
        write(other, seq)
    state = other.state
    chunks = state.snapshot()
    manifest = make_manifest(other.identity, state.applied_index, 1, state.chain, sorted(MEMBERS), chunks)
    return manifest.meta, [manifest.encode(), *chunks]


def offer(bench: Bench, meta: SnapshotMeta, source: str = "n2") -> None:
    """Let the core ask the replica to fetch a snapshot from `source`."""

    def fill(out) -> None:
        out.install = (source, meta)

    bench.core_says(fill)


def feed(bench: Bench, meta: SnapshotMeta, pieces: list[bytes], source: str = "n2") -> None:
    for number, piece in enumerate(pieces):
        bench.replica.receive_peer(source, Chunk(meta.index, number, len(pieces), piece), bench.now)
    bench.turn()


def test_a_snapshot_is_taken_when_the_journal_is_long_and_no_other_before_the_journal_is_rotated() -> None:
    bench = opened()
    write(bench, 1)
    write(bench, 2)
    assert not jobs_of(bench, SNAPSHOT)
    write(bench, 3)
    write(bench, 4)
    (job,) = jobs_of(bench, SNAPSHOT)
    write(bench, 5)  # a second snapshot becomes due while the first is being written
    assert jobs_of(bench, SNAPSHOT) == [job]
    assert job.ops
    bench.replica.job_done(SNAPSHOT, job.number, bench.now)
    bench.jobs.remove(job)
    bench.disk.perform(job.ops)
    write(bench, 6)  # the journal still uses the old segment when this entry is applied
    assert not jobs_of(bench, SNAPSHOT), "a second snapshot, although the journal had just been rotated"
    assert bench.replica.status(bench.now)["journal_bytes"] < 500


def test_a_snapshot_is_taken_when_a_restart_would_have_to_apply_too_many_commands_again() -> None:
    bench = opened(Settings(barrier=NEVER, digest=NEVER, snapshot_commands=6, snapshot_rest=0))
    taken = []
    for seq in range(1, 30):
        write(bench, seq)
        taken.append(len(jobs_of(bench, SNAPSHOT)))
        bench.finish_all()
    assert [seq for seq, jobs in enumerate(taken, 1) if jobs] == [7, 14, 21, 28]
    # The journal keeps its segment. A new one would begin with a copy of the end of the log.
    assert bench.replica.status(bench.now)["journal_bytes"] > 29 * 150


def test_a_node_takes_one_snapshot_when_it_begins_to_run_on_battery_power() -> None:
    bench = opened()
    write(bench, 1)
    assert not jobs_of(bench, SNAPSHOT)
    for _ in range(3):
        bench.replica.set_battery(True)
        bench.turn()
    assert len(jobs_of(bench, SNAPSHOT)) == 1


def test_the_snapshot_for_battery_power_is_taken_after_one_that_is_being_written() -> None:
    bench = opened()
    for seq in range(1, 6):
        write(bench, seq)
    assert len(jobs_of(bench, SNAPSHOT)) == 1
    bench.replica.set_battery(True)
    bench.turn()
    bench.finish_all()
    assert newest(bench) == bench.state.applied_index


def test_a_new_snapshot_is_taken_if_a_peer_requests_the_newest_one_and_it_is_damaged() -> None:
    bench = opened(Settings(barrier=NEVER, digest=NEVER, snapshot_bytes=500, snapshot_rest=0))
    for seq in range(1, 6):
        write(bench, seq)
        bench.finish_all()
    index = newest(bench)
    assert 0 < index < bench.state.applied_index
    bench.replica.receive_peer("n2", ChunkRequest(index, 0), bench.now)
    bench.turn()
    assert not jobs_of(bench, SNAPSHOT)
    bench.replica.receive_peer("n2", ChunkRequest(index - 1, 0), bench.now)  # forget the open file
    bench.disk._files[snapshot.snapshot_name(index)].data[80] ^= 1
    bench.replica.receive_peer("n2", ChunkRequest(index, 0), bench.now)
    bench.turn()
    bench.finish_all()
    assert newest(bench) == bench.state.applied_index


def test_the_core_is_told_of_a_snapshot_when_it_is_durable_and_the_journal_is_rotated_after_that() -> None:
    bench = opened()
    for seq in range(1, 5):
        write(bench, seq)
    for job in jobs_of(bench, JOURNAL):
        bench.finish(job)
    assert not any(heard[0] == "taken" for heard in bench.core.heard)
    (job,) = bench.jobs
    bench.finish(job)
    assert ("taken", 4) in bench.core.heard
    rotation = jobs_of(bench, JOURNAL)[0]
    assert any(type(op).__name__ == "Create" for op in rotation.ops)


def test_the_two_newest_snapshots_are_kept_and_older_ones_are_removed() -> None:
    bench = opened()
    for seq in range(1, 20):
        write(bench, seq)
        bench.finish_all()
    kept = snapshot.snapshot_indexes(bench.disk.names())
    assert len(kept) == 2
    assert kept[1] == bench.replica.status(bench.now)["snapshot_index"]
    assert sum(1 for heard in bench.core.heard if heard[0] == "taken") > 3


def test_the_newest_certified_snapshot_is_kept_however_many_newer_ones_there_are() -> None:
    bench = opened()
    write(bench, 1)
    while bench.replica.status(bench.now)["snapshot_index"] == 0:
        write(bench, 2)
        bench.finish_all()
    certified = bench.core.view.certified_snapshot = bench.replica.status(bench.now)["snapshot_index"]
    for seq in range(3, 22):
        write(bench, seq)
        bench.finish_all()
    assert [certified, *snapshot.snapshot_indexes(bench.disk.names())[-2:]] == snapshot.snapshot_indexes(bench.disk.names())
    bench.core.view.certified_snapshot = bench.replica.status(bench.now)["snapshot_index"]
    for seq in range(22, 40):
        write(bench, seq)
        bench.finish_all()
    assert certified not in snapshot.snapshot_indexes(bench.disk.names())


def test_a_fetched_snapshot_is_restored_when_it_is_durable_and_queued_entries_that_it_covers_are_dropped() -> None:
    bench = opened()
    meta, pieces = ahead(9)
    offer(bench, meta)
    assert bench.effects.bulk == [("n2", ChunkRequest(meta.index, 0))]
    feed(bench, meta, pieces)
    (job,) = bench.jobs
    assert bench.state.applied_index == 1, "restored before it is durable"
    # Entries arrive while the snapshot is being written. The last of them is still in the queue when that is finished.
    write(bench, 1)
    entry = bench.entry(commands_group(SESSION, 1, [2], [append(b"k", b"2;")]))
    bench.core.then(lambda out: out.committed.append(entry))
    bench.replica.receive_peer("n2", "anything", bench.now)
    bench.disk.perform(job.ops)
    bench.replica.job_done(SNAPSHOT, job.number, bench.now)
    bench.jobs.remove(job)
    bench.turn()
    assert bench.state.applied_index == meta.index
    assert bench.state.chain == meta.chain
    assert ("installed", meta.index) in bench.core.heard
    bench.log = [b""] * meta.index
    bench.commit(commands_group(SESSION, 8, [9], [append(b"k", b"9;")]))
    assert bench.state.machine.query(get(b"k")).endswith(b"1;2;3;4;5;6;7;8;9;")
    offer(bench, ahead(10)[0])
    assert bench.effects.bulk == [], "the installed state is already at that index"


@pytest.mark.parametrize("bad", ["malformed", "another entry"])
def test_a_fetched_snapshot_with_other_content_than_announced_is_deleted_and_the_state_stays(bad: str) -> None:
    bench = opened()
    chunks = ahead(3)[1][1:] if bad == "another entry" else [b"nonsense"]
    manifest = make_manifest(bench.identity, 5, 1, bytes(32), sorted(MEMBERS), chunks)
    offer(bench, manifest.meta)
    feed(bench, manifest.meta, [manifest.encode(), *chunks])
    bench.finish_all()
    assert bench.state.applied_index == 1
    assert 5 not in snapshot.snapshot_indexes(bench.disk.names())
    offer(bench, ahead(5)[0])
    feed(bench, *ahead(5))
    bench.finish_all()
    assert bench.state.applied_index == 5, "a correct snapshot can still be fetched"


def test_a_fetched_snapshot_that_the_log_has_overtaken_is_not_restored() -> None:
    bench = opened()
    meta, pieces = ahead(3)
    offer(bench, meta)
    feed(bench, meta, pieces)
    (job,) = bench.jobs
    for seq in (1, 2, 3):
        write(bench, seq)
    bench.finish(job)
    assert bench.state.applied_index == 4
    assert not any(heard[0] == "installed" for heard in bench.core.heard)
    # The snapshot is durable and matches the log. Core and journal can use it like one that this node took itself.
    assert ("taken", meta.index) in bench.core.heard


def test_a_fetched_snapshot_is_written_after_one_of_this_node_that_is_being_written() -> None:
    bench = opened()
    meta, pieces = ahead(30)
    offer(bench, meta)
    for seq in range(1, 5):
        write(bench, seq)
    (own,) = jobs_of(bench, SNAPSHOT)
    feed(bench, meta, pieces)
    assert jobs_of(bench, SNAPSHOT) == [own]
    bench.finish(own)
    bench.finish_all()
    assert bench.state.applied_index == meta.index
    assert [heard for heard in bench.core.heard if heard[0] in ("taken", "installed")] == [
        ("taken", 4),
        ("installed", meta.index),
    ]


def test_no_snapshot_is_fetched_whose_entries_were_all_applied_already() -> None:
    bench = opened()
    write(bench, 1)
    write(bench, 2)
    meta, _ = ahead(2)
    offer(bench, meta)
    assert bench.effects.bulk == []


def test_a_forged_piece_is_refused_and_the_snapshot_can_be_fetched_again() -> None:
    bench = opened()
    meta, pieces = ahead(5)
    offer(bench, meta)
    with pytest.raises(SnapshotError):
        bench.replica.receive_peer("n2", Chunk(meta.index, 0, 9, b"forged"), bench.now)
    offer(bench, meta)
    feed(bench, meta, pieces)
    bench.finish_all()
    assert bench.state.applied_index == meta.index


def replayed(alone: Alone) -> ReplicatedState:
    """Returns the state that results from replaying the log in all segments."""
    entries: dict[int, bytes] = {}
    for view in read_segments(alone.disk):
        assert view.end != "corrupt", view.words
        for batch in view.batches:
            for kind, data in batch.records:
                if kind == ENTRY:
                    entries[entry_position(data)[0]] = data
    state = ReplicatedState(KvMachine())
    for index in range(1, alone.replica.state.applied_index + 1):
        state.apply(entries[index])
    return state


def live(alone: Alone, session: int, upto: int) -> bool:
    """Submit commands up to number `upto`, and repeat those without an answer. Returns False if the power failed."""
    for _ in range(400):
        answered = {seq for message in alone.said if type(message) is Outcome for seq in message.seqs}
        if upto in answered:
            return True
        seq = max(answered, default=0) + 1
        alone.submit(session, seq, append(b"k", b"%d;" % seq))
        if not alone.turn():
            return False
    raise AssertionError("no progress")


@pytest.mark.simulation
@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("due", [{"snapshot_bytes": 700}, {"snapshot_commands": 5, "snapshot_rest": 0, "snapshot_bytes": 1500}])
def test_whenever_the_power_fails_every_acknowledged_command_has_taken_effect_once_after_the_restart(
    seed: int, due: dict[str, int]
) -> None:
    settings = Settings(barrier=200_000, digest=150_000, **due)
    whole = Alone(settings)
    live(whole, whole.open_session(), 24)
    operations = whole.operations
    assert len(snapshot.snapshot_indexes(whole.disk.names())) >= 2
    lost = 0
    for dies_at in range(20, operations, 3 - seed % 2):
        alone = Alone(settings)
        session = alone.open_session()
        alone.dies_at = dies_at
        assert not live(alone, session, 24), "the power never failed"
        lost += alone.disk.cut(Random(seed * 1000 + dies_at)).unsynced_bytes
        alone.dies_at = None
        alone.boot()
        live(alone, session, 27)
        for _ in range(4):
            alone.turn()
        state = alone.replica.state
        expected = b"".join(b"%d;" % seq for seq in range(1, 28))
        assert state.machine.query(get(b"k")).endswith(expected), f"the power failed at operation {dies_at}"
        again = replayed(alone)
        assert (again.chain, again.digest()) == (state.chain, state.digest())
    assert lost > 0
