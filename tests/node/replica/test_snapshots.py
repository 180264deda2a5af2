"""Tests of when a replica takes a snapshot or asks for one, and of the order of snapshots, journal rotation and snapshot
installation, with power cuts at every moment."""

from dataclasses import replace
from random import Random

import pytest
from replica_bench import MEMBERS, Alone, Bench

from consensus.core import NEVER, EntryKind, SnapshotMeta, encode_entry, entry_position
from consensus.raft.records import ENTRY
from node.disk import JOURNAL, SNAPSHOT, Create
from node.effects import Effects
from node.kv import KvMachine, append, get
from node.protocol import Chunk, ChunkRequest, Outcome, StateWanted
from node.replica.backlog import Backlog
from node.replica.digests import DigestWatch
from node.replica.distance import DistanceWatch
from node.replica.repair import FILE, Repair
from node.replica.replica import Settings
from node.replica.snapshots import JOURNAL_A_SNAPSHOT, PACE_US, STALL_TIMEOUT_US, SnapshotSchedule, SnapshotSearch
from node.state.blocks import PLACES, commands_group, open_group
from node.state.state import ReplicatedState
from node.storage import snapshot
from node.storage.compaction import Compaction
from node.storage.durability_gate import Gate
from node.storage.journal import Journal, read_segments
from node.storage.segment import Identity
from node.storage.snapshot import SnapshotError, make_manifest
from node.storage.space import Space
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

QUIET = Settings(barrier=NEVER, digest=NEVER, snapshot_bytes=500)
SESSION = PLACES  # opened by the first entry of the log
ME = Identity("c", "me")
BYTES, COMMANDS, REST = 1000, 10, 500
SETTINGS = Settings(snapshot_bytes=BYTES, snapshot_commands=COMMANDS, snapshot_rest=REST)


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
        assert view.end != "corrupt", view.message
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


@pytest.mark.medium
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


class Parts:
    """The parts of a replica that deal with snapshots. `marked`: the disk has the file that records a quarantine."""

    def __init__(
        self, members: tuple[str, ...] = ("me", "you"), witness: bool = False, bft: bool = False, marked: bool = False,
        settings: Settings = SETTINGS,
    ) -> None:  # fmt: skip
        self.disk = disk = MemoryDisk()
        disk.perform(Journal.create_ops(ME, 4096, 77))
        self.gate = Gate(Journal.open(disk, ME, reserve=4096)[0], disk)
        if marked:
            disk.perform([Create(FILE)])
        self.effects = Effects()
        self.state = ReplicatedState(KvMachine(), witness=witness)
        digests = DigestWatch("me", members)
        self.backlog = backlog = Backlog(self.state, self.state.snapshot(), digests, 0)
        self.compaction = compaction = Compaction(identity=ME, disk=disk, newest=None, growth=0, distrust=bft, commands=COMMANDS)
        self.distance = DistanceWatch(settings, None)
        self.search = SnapshotSearch(digests, backlog, compaction, self.distance)
        self.repair = Repair(disk, digests, backlog, compaction, self.search)
        self.space = space = Space(disk, self.gate, compaction, BYTES)
        self.schedule = SnapshotSchedule(
            settings=settings,
            members_at=lambda index: members,
            backlog=backlog,
            gate=self.gate,
            space=space,
            compaction=compaction,
            search=self.search,
            at_checkpoints=bft,
        )

    def commit(self) -> None:
        self.backlog.last_index += 1
        self.backlog.entries.append(encode_entry(self.backlog.last_index, 1, EntryKind.DIGEST, b""))

    def apply(self) -> None:
        self.commit()
        self.state.apply(self.backlog.entries.popleft())

    def take(self) -> None:
        """Apply an entry, and write a snapshot at time 0."""
        self.apply()
        self.schedule.take(0, None, self.effects)
        job = self.effects.jobs.pop()
        self.disk.perform(job.ops)
        written = self.compaction.done(job.number)
        assert written is not None
        self.compaction.settle(written.meta, 0, (), self.effects)

    def asks(self, now: int, above: int = 5) -> bool:
        effects = Effects()
        self.search.ask_in_turn(above, None, now, effects)
        return bool(effects.peers)

    def fetch_manifest(self, now: int) -> None:
        manifest = make_manifest(ME, 9, 1, bytes(32), ["me", "you"], [b"state"])
        self.compaction.offered("you", manifest.meta, now, self.effects)
        self.compaction.receive("you", Chunk(9, 0, 2, manifest.encode()), now, self.effects)


@pytest.mark.parametrize(("size", "full"), [(BYTES - 1, False), (BYTES, True)])
def test_at_its_full_size_the_journal_causes_a_snapshot_and_is_rotated(size: int, full: bool) -> None:
    parts = Parts()
    parts.gate.journal_bytes = size
    assert parts.schedule.is_due(0, "") is full
    parts.take()
    assert parts.compaction.rotate is full


@pytest.mark.parametrize(("size", "due"), [(BYTES - 1, False), (BYTES, True)])
def test_a_snapshot_waits_for_unapplied_entries_unless_the_journal_has_its_full_size(size: int, due: bool) -> None:
    parts = Parts()
    parts.commit()
    parts.schedule.request()
    parts.gate.journal_bytes = size
    assert parts.schedule.is_due(0, "") is due


@pytest.mark.parametrize(
    ("commands", "now", "due"), [(COMMANDS, REST, False), (COMMANDS + 1, REST - 1, False), (COMMANDS + 1, REST, True)]
)
def test_commands_cause_a_snapshot_if_they_exceed_the_limit_and_the_rest_is_over(commands: int, now: int, due: bool) -> None:
    parts = Parts()
    parts.take()
    parts.state.work = commands
    assert parts.schedule.is_due(now, "") is due


@pytest.mark.parametrize("leader", [None, "a"])
@pytest.mark.parametrize(("witness", "turns"), [(False, [(0, "a"), (5, "b"), (15, "a"), (35, "b")]), (True, [(0, "a")])])
def test_a_repair_leaves_a_peer_that_sends_slowly_and_gives_the_next_one_twice_the_time(
    leader: str | None, witness: bool, turns: list[tuple[int, str]]
) -> None:
    parts = Parts(("me", "a", "b"), witness=witness)
    manifest = make_manifest(ME, 9, 1, bytes(32), ["me", "a", "b"], [b"state"] * 100)
    asked: list[tuple[int, str]] = []
    for second in range(40):
        now, effects = second * 1_000_000, Effects()
        parts.search.ask_in_turn(5, leader, now, effects)
        asked += [(second, peer) for peer, _ in effects.peers]
        source, piece = asked[-1][1], parts.compaction.fetched_pieces
        parts.compaction.offered(source, manifest.meta, now, effects)
        parts.compaction.receive(source, Chunk(9, piece, 101, b"state" if piece else manifest.encode()), now, effects)
    assert asked == turns


def after_a_large_snapshot(at_most: int) -> Parts:
    parts = Parts(settings=replace(SETTINGS, snapshot_bytes_at_most=at_most))
    parts.state.machine.apply([append(b"k", bytes(BYTES))])
    parts.take()
    parts.gate.journal_bytes = BYTES
    return parts


@pytest.mark.parametrize("at_most", [2 * BYTES, 100 * BYTES])
def test_the_snapshot_of_a_large_state_waits_for_a_limited_time_and_journal(at_most: int) -> None:
    parts = after_a_large_snapshot(at_most)
    assert [parts.schedule.is_due(now, "") for now in (REST - 1, REST)] == [False, True]
    assert parts.compaction.newest is not None
    parts.gate.journal_bytes = min(at_most, JOURNAL_A_SNAPSHOT * parts.compaction.newest.size) - 1
    assert not parts.schedule.is_due(0, "")
    parts.gate.journal_bytes += 1
    assert parts.schedule.is_due(0, "")


@pytest.mark.parametrize("reason", ["switched off", "requested", "full", "scarce"])
def test_the_snapshot_of_a_large_state_does_not_wait_if_it_is_needed(reason: str) -> None:
    parts = after_a_large_snapshot(0 if reason == "switched off" else 2 * BYTES)
    parts.space.full = reason == "full"
    if reason == "requested":
        parts.schedule.request()
    if reason == "scarce":
        parts.gate._entries_end = 3 * BYTES
    assert parts.schedule.is_due(0, "")


def test_a_request_causes_only_one_snapshot() -> None:
    parts = Parts()
    parts.schedule.request()
    assert parts.schedule.is_due(0, "")
    parts.take()
    assert not parts.schedule.is_due(REST, "")


@pytest.mark.parametrize(("wanted", "taken"), [(1, False), (2, True)])
def test_a_snapshot_is_taken_for_a_peer_only_if_the_newest_is_too_old(wanted: int, taken: bool) -> None:
    parts = Parts()
    parts.take()
    parts.apply()
    parts.schedule.offer("you", wanted, parts.effects)
    assert parts.compaction.busy is taken


@pytest.mark.parametrize(("witness", "bft"), [(True, False), (False, True)])
def test_witnesses_and_bft_nodes_take_no_snapshot_for_a_peer(witness: bool, bft: bool) -> None:
    parts = Parts(witness=witness, bft=bft)
    parts.apply()
    parts.schedule.offer("you", 1, parts.effects)
    assert not parts.compaction.busy


def test_the_only_member_asks_nobody_for_a_snapshot() -> None:
    assert not Parts(members=("me",)).asks(0)


def test_the_wait_for_a_first_piece_doubles_after_each_fruitless_round_up_to_a_limit() -> None:
    parts = Parts()
    assert [tick for tick in range(46) if parts.asks(tick * PACE_US)] == [0, 1, 3, 5, 9, 13, 21, 29, 37, 45]


def test_the_wait_for_a_first_piece_covers_the_round_trips_of_a_slow_cluster() -> None:
    parts = Parts()
    parts.distance.round_trip_us = 3_000_000
    parts.asks(0)

    assert not parts.asks(6_500_000), "the offer and the first piece take a round trip each"
    assert parts.asks(10_000_000)


def test_the_wait_for_a_first_piece_stays_short_while_the_node_gets_further() -> None:
    parts = Parts()
    assert all(parts.asks(tick * PACE_US, above=tick) for tick in range(6))


def test_the_wait_for_the_next_piece_begins_when_a_piece_is_seen_to_have_arrived() -> None:
    parts = Parts()
    parts.asks(0)
    parts.fetch_manifest(1)
    assert [parts.asks(PACE_US + later) for later in (0, STALL_TIMEOUT_US - 1, STALL_TIMEOUT_US)] == [False, False, True]


def test_when_a_transfer_has_ended_the_next_request_does_not_wait() -> None:
    parts = Parts()
    parts.asks(0)
    parts.fetch_manifest(1)
    assert not parts.asks(2)
    parts.compaction.give_up()
    assert parts.asks(3)


@pytest.mark.parametrize("witness", [False, True])
def test_a_quarantine_outlasts_a_restart_unless_the_node_is_a_witness(witness: bool) -> None:
    repair = Parts(witness=witness, marked=True).repair
    assert (repair.halted, bool(repair.reason)) == (not witness, not witness)


@pytest.mark.parametrize(("wrong", "reached"), [(False, 3), (True, 1)])
def test_a_snapshot_of_a_committed_entry_is_useful_only_while_the_state_is_wrong(wrong: bool, reached: int) -> None:
    parts = Parts(marked=wrong)
    parts.apply()
    parts.apply()
    parts.commit()
    assert parts.repair.reached == reached


def test_the_state_is_rebuilt_from_the_whole_log_once_and_then_a_comparison_is_requested() -> None:
    parts = Parts(marked=True)
    parts.commit()
    for now in (0, 1):
        parts.repair.seek(now, "you", parts.effects)
    assert [name for name, _ in parts.effects.events] == ["installed"]
    assert parts.effects.peers == [("you", StateWanted(0))]


@pytest.mark.parametrize("wrong", [False, True])
def test_a_restored_state_must_be_confirmed_only_if_it_replaces_a_wrong_one(wrong: bool) -> None:
    ahead, parts = Parts(), Parts(marked=wrong)
    ahead.apply()
    parts.repair.restore(1, ahead.state.snapshot(), ahead.state.chain)
    assert (parts.repair.report is not None) is wrong
