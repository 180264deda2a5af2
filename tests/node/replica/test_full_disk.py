"""Tests of a replica with a full disk: it refuses writes until there is space again, and does everything else as usual."""

from random import Random

from replica_bench import Alone, Bench

from consensus.core import UNLIMITED_SPACE, Out
from node.disk import JOURNAL, SNAPSHOT
from node.effects import Effects
from node.kv import get, put
from node.protocol import Answer, Code, Consistency, Outcome, Query, Refused
from node.replica.replica import Settings
from node.storage.snapshot import snapshot_indexes
from node.storage.space import PACE_US
from sim.virtual.hosts.disk.faults import FullDisk

SETTINGS = Settings(snapshot_bytes=1 << 20, snapshot_growth=4096)


def write_until_refused(alone: Alone, session: int, first: int) -> int:
    """Write numbered values of 100 bytes. Returns the number of the first one that is refused because the disk is full."""
    for seq in range(first, first + 1000):
        alone.said.clear()
        alone.submit(session, seq, put(b"k", b"v" * 100))
        for _ in range(4):
            alone.turn()
            if any(type(message) is Outcome for message in alone.said):
                break
        refused = [message for message in alone.said if type(message) is Refused]
        if refused:
            assert {message.code for message in refused} == {Code.NO_SPACE}
            assert "no majority has disk space" in refused[0].reason
            return seq
    raise AssertionError("a full disk took 1000 writes")


def test_on_a_full_disk_writes_are_refused_until_there_is_space_and_queries_are_answered() -> None:
    alone = Alone(SETTINGS)
    session = alone.open_session()
    full = FullDisk(Random(1), FullDisk.used(alone.disk), greedy=True)
    alone.disk.lay(full)
    seq = write_until_refused(alone, session, 1)
    assert seq > 5, "writes still fit into the reserved space"
    assert alone.replica.status(alone.now)["writes_refused_for_space"]
    alone.said.clear()
    alone.replica.receive_client("client", Query(7, Consistency.LINEARIZABLE, 0, 500_000, get(b"k")), alone.now)
    for _ in range(5):
        alone.turn()
    assert [type(message) for message in alone.said] == [Answer]
    alone.disk.lift(full)
    alone.said.clear()
    began = alone.now
    while not any(type(message) is Outcome for message in alone.said):
        alone.submit(session, seq, put(b"k", b"again"))
        alone.turn()
        assert alone.now - began < 2 * PACE_US, "writes are accepted again soon after there is space"
    assert not alone.replica.status(alone.now)["disk_full"]


def test_a_node_with_a_full_disk_starts_again_after_a_power_cut_and_has_lost_nothing() -> None:
    for seed in range(20):
        alone = Alone(SETTINGS, seed)
        session = alone.open_session()
        alone.disk.lay(FullDisk(Random(1), FullDisk.used(alone.disk), greedy=True))
        write_until_refused(alone, session, 1)
        applied = alone.replica.state.applied_index
        for _ in range(3):
            alone.disk.cut(Random(seed))
            alone.boot()
            for _ in range(40):
                alone.turn()
            assert alone.replica.view.role == "leader", "its vote for itself was written"
            assert alone.replica.state.applied_index >= applied


def test_no_journal_segment_is_started_that_does_not_fit_on_the_disk() -> None:
    alone = Alone(SETTINGS)
    session = alone.open_session()
    full = FullDisk(Random(1), FullDisk.used(alone.disk), greedy=True)
    alone.disk.lay(full)
    write_until_refused(alone, session, 1)
    gate, effects = alone.replica._gate, Effects()
    gate.rotate([(1, bytes(1 << 20))], 0, effects)
    assert not effects.jobs, "votes would have to wait behind a write that waits for space"
    alone.disk.lift(full)
    gate.rotate([(1, b"a short state")], 0, effects)
    assert effects.jobs


def test_the_core_is_told_how_much_disk_space_there_is_only_while_it_is_scarce() -> None:
    bench = Bench()
    record = 0

    def write(times: int) -> None:
        nonlocal record
        for _ in range(times):
            record += 1
            bench.record(record)
            bench.finish_all()

    write(100)
    assert [heard for heard in bench.core.heard if heard[0] == "disk_space"] == []
    full = FullDisk(Random(1), FullDisk.used(bench.disk))
    bench.disk.lay(full)
    write(60)
    assert bench.core.heard[-2][0] == "disk_space" or ("disk_space", 0) in bench.core.heard
    assert bench.replica.space.full
    bench.disk.lift(full)
    bench.now += PACE_US
    bench.turn()
    assert [job.lane for job in bench.jobs] == [JOURNAL]
    bench.finish_all()
    assert bench.core.heard[-1] == ("disk_space", UNLIMITED_SPACE)


def test_a_disk_with_much_space_never_counts_as_full_while_space_is_being_reserved() -> None:
    bench, ticket = Bench(), 0

    def write(size: int) -> None:
        def fill(out: Out) -> None:
            out.records.append((1, bytes(size)))
            out.ticket = ticket

        nonlocal ticket
        ticket += 1
        bench.core_says(fill)

    bench.finish_all()
    for size in (2500, 3000, 100, 4000, 9000):
        write(size)
    while bench.jobs:
        bench.finish(bench.jobs[0])
        assert not bench.replica.space.full
    write(1)
    bench.finish_all()
    assert bench.replica._gate.reserved >= 4096, "space for votes is reserved again"


def killed_while_writing_a_snapshot(operations: int, greedy: bool) -> Alone:
    """Returns a node after a restart. Before that, its disk was full, and its process was killed after this many operations of a
    snapshot."""
    alone = Alone(Settings(snapshot_bytes=700, snapshot_growth=4096))
    session, compaction = alone.open_session(), alone.replica._compaction
    seq = 0
    while not compaction.busy or len(snapshot_indexes(alone.disk.names())) < 2:
        seq += 1
        assert seq < 100, "no snapshot is written"
        alone.submit(session, seq, put(b"k", b"v" * 100))
        alone.turn()
        while any(job.lane == SNAPSHOT for job in alone.jobs) and not compaction.busy:
            alone.turn()
    alone.disk.lay(FullDisk(Random(1), FullDisk.used(alone.disk), greedy=greedy))
    (job,) = [job for job in alone.jobs if job.lane == SNAPSHOT]
    alone.disk.perform(job.ops[:operations])
    alone.boot()
    return alone


def test_the_next_snapshot_uses_the_space_of_one_that_a_killed_process_left_unfinished() -> None:
    for operations in range(2, 6):
        alone = killed_while_writing_a_snapshot(operations, greedy=True)
        assert any(name.endswith(".partial") for name in alone.disk.names())
        before = alone.replica.snapshot_index
        for _ in range(10):
            alone.turn()
        assert alone.replica.snapshot_index > before, "without a new snapshot, the journal can never free space"


def test_old_snapshots_that_a_killed_process_did_not_remove_are_removed_after_the_next_start() -> None:
    alone = killed_while_writing_a_snapshot(100, greedy=False)
    kept = snapshot_indexes(alone.disk.names())
    assert len(kept) == 3
    for _ in range(10):
        alone.turn()
    assert snapshot_indexes(alone.disk.names())[:2] == kept[1:]
    assert not alone.replica.space.full


def test_disk_space_is_requested_again_even_if_a_snapshot_transfer_is_given_up_meanwhile() -> None:
    compaction = Alone(SETTINGS).replica._compaction
    compaction.retry_space_at(123)
    compaction.give_up()
    assert compaction.deadline == 123
