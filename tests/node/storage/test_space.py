"""Tests of how a replica reserves disk space (`node.storage.space`, `node.storage.durability_gate`)."""

import pytest

from consensus.core import NEVER, UNLIMITED_SPACE
from node.disk import JOURNAL, Reserve, Truncate
from node.effects import Effects
from node.storage.compaction import Compaction
from node.storage.durability_gate import SCARCE, Gate
from node.storage.journal import SPARE, Journal, read_segments, segment_name
from node.storage.segment import BATCH_HEADER_SIZE, Identity
from node.storage.space import PACE_US, Space
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

ME = Identity("feed", "n1")
RESERVE = 4096
HALF, QUARTER = RESERVE // 2, RESERVE // 4
PLENTY = SCARCE * RESERVE
SNAPSHOT_BYTES = 1 << 20


def parts(reserve: int = 4096) -> tuple[Space, Gate, Compaction]:
    disk = MemoryDisk()
    disk.perform(Journal.create_ops(ME, reserve))
    journal, _ = Journal.open(disk, ME, reserve=reserve)
    gate, compaction = Gate(journal, disk), Compaction(identity=ME, disk=disk, newest=None, growth=0)
    return Space(disk, gate, compaction, 1 << 20), gate, compaction


@pytest.mark.parametrize(("full", "written", "rotates"), [(True, 1024, True), (True, 10, False), (False, 1024, False)])
def test_a_long_journal_is_rotated_if_there_is_no_space_for_a_snapshot(full: bool, written: int, rotates: bool) -> None:
    space, gate, compaction = parts()
    gate.write([(7, bytes(written))], 1, Effects())
    compaction.full = full
    space.ask(0, Effects())
    assert compaction.rotate is rotates


def test_space_for_the_journal_is_not_requested_again_while_a_request_is_in_progress() -> None:
    space, _, _ = parts()
    effects = Effects()
    space.ask(0, effects)
    space.ask(0, effects)
    assert [job.lane for job in effects.jobs] == [JOURNAL]


def test_the_core_is_told_nothing_about_space_until_a_reservation_is_finished() -> None:
    space, gate, compaction = parts()
    effects = Effects()
    compaction.full = True
    gate.reserve(effects)
    assert space.look([], 0, effects) is None
    gate.done(effects.jobs[0].number, effects)
    assert space.look([], 0, effects) == 0


def test_a_journal_without_a_reserve_is_written_and_rotated_without_jobs_that_reserve_space() -> None:
    _, gate, _ = parts(reserve=0)
    effects = Effects()
    gate.reserve(effects)
    assert effects.jobs == []
    gate.write([(7, b"entry")], 1, effects)
    gate.rotate([(7, b"state")], 1, effects)
    assert len(effects.jobs) == 2
    assert not gate.reserving


class GaugedDisk(MemoryDisk):
    """Reports `left` as its free space."""

    left = PLENTY

    def free(self) -> int:
        return self.left


class Parts:
    """A disk with `free` bytes, `spare` bytes for the next segment and `room` bytes after the journal's end, and its users."""

    def __init__(self, free: int = PLENTY, spare: int = RESERVE, room: int = RESERVE, snapshot_at: int = SNAPSHOT_BYTES) -> None:
        self.disk = disk = GaugedDisk()
        disk.perform(Journal.create_ops(ME, RESERVE))
        journal, _ = Journal.open(disk, ME, reserve=RESERVE)
        name = segment_name(1)
        end = disk.size(name) - journal.room(disk)[0]
        disk.perform([Truncate(name, end), Reserve(name, end + room), Truncate(SPARE, spare)])
        disk.left = free
        self.gate, self.compaction = Gate(journal, disk), Compaction(identity=ME, disk=disk, newest=None, growth=0)
        self.space = Space(disk, self.gate, self.compaction, snapshot_at)
        self.effects = Effects()

    def finish_jobs(self) -> None:
        for job in self.effects.jobs:
            self.disk.perform(job.ops)
            self.gate.done(job.number, self.effects)
        self.effects.jobs.clear()

    def look(self, unwritten: int = 0, now: int = 0) -> int | None:
        return self.space.look([(7, bytes(unwritten))], now, self.effects)


def test_the_gate_is_busy_until_its_write_is_done() -> None:
    parts = Parts()
    parts.gate.write([(7, b"entry")], 1, parts.effects)
    assert parts.gate.busy
    parts.finish_jobs()
    assert not parts.gate.busy


def test_a_batch_says_that_the_writes_that_were_done_before_it_are_synced() -> None:
    parts = Parts()
    for ticket in (1, 2):
        parts.gate.write([(7, b"entry")], ticket, parts.effects)
        parts.finish_jobs()
    *_, first, second = next(read_segments(parts.disk)).batches
    assert second.synced_upto == first.end


def test_only_the_end_of_the_job_that_reserves_space_counts_as_a_change_of_space() -> None:
    parts = Parts()
    gate, effects = parts.gate, parts.effects
    parts.look()
    gate.write([(7, b"entry")], 1, effects)
    parts.finish_jobs()
    assert not gate.space_changed
    gate.write([(7, b"entry")], 2, effects)
    gate.reserve(effects)
    write, reservation = effects.jobs
    gate.done(write.number, effects)
    assert (gate.reserving, gate.space_changed) == (True, False)
    gate.done(reservation.number, effects)
    assert (gate.reserving, gate.space_changed) == (False, True)


@pytest.mark.parametrize(("free", "scarce", "room"), [(PLENTY, False, UNLIMITED_SPACE), (PLENTY - 1, True, RESERVE - QUARTER)])
def test_if_space_is_scarce_entries_must_leave_a_quarter_of_the_reserve(free: int, scarce: bool, room: int) -> None:
    parts = Parts(free)
    assert (parts.space.scarce, parts.gate.room) == (scarce, room)


@pytest.mark.parametrize(
    ("free", "spare", "room", "full"),
    [
        (0, HALF, HALF, False),
        (0, HALF, HALF - 1, True),
        (0, HALF - 1, HALF, True),
        (PLENTY, HALF - 1, HALF, True),
        (PLENTY, HALF, HALF - 1, False),
    ],
)
def test_half_of_each_reserve_is_enough_to_continue(free: int, spare: int, room: int, full: bool) -> None:
    assert Parts(free, spare, room).gate.full is full


def test_a_write_to_a_full_disk_does_not_try_to_reserve_space() -> None:
    parts = Parts(free=0, room=QUARTER)
    parts.gate.write([(7, b"vote")], 1, parts.effects)
    assert len(parts.effects.jobs) == 1


@pytest.mark.parametrize(("excess", "jobs"), [(0, 1), (1, 0)])
def test_a_new_segment_is_started_only_if_a_quarter_of_the_reserve_fits_after_its_state(excess: int, jobs: int) -> None:
    parts = Parts(free=100)
    parts.gate.rotate([(7, bytes(RESERVE + 100 - QUARTER + excess))], 1, parts.effects)
    assert len(parts.effects.jobs) == jobs


@pytest.mark.parametrize(("size", "rotates"), [(QUARTER - 1, False), (QUARTER, True)])
def test_without_space_for_a_snapshot_the_journal_is_rotated_from_a_quarter_of_the_reserve_on(size: int, rotates: bool) -> None:
    parts = Parts()
    overhead = 2 * BATCH_HEADER_SIZE + 5  # the batch of the node's start, this one's header, and the record's kind and length
    parts.gate.write([(7, bytes(size - overhead))], 1, parts.effects)
    assert parts.gate.journal_bytes == size
    parts.compaction.full = True
    parts.space.ask(0, parts.effects)
    assert parts.compaction.rotate is rotates


@pytest.mark.parametrize(
    ("spare", "setting", "due"), [(RESERVE, SNAPSHOT_BYTES, SNAPSHOT_BYTES), (0, SNAPSHOT_BYTES, QUARTER), (0, 100, 100)]
)
def test_on_a_full_disk_a_snapshot_is_due_after_at_most_a_quarter_of_the_reserve(spare: int, setting: int, due: int) -> None:
    parts = Parts(spare=spare, snapshot_at=setting)
    parts.look()
    assert parts.space.snapshot_at == due


def test_the_core_and_the_operator_are_told_once_that_the_disk_is_full_and_once_that_it_has_space_again() -> None:
    parts = Parts()
    assert parts.look() is None
    parts.compaction.full = True
    assert [parts.look(), parts.look()] == [0, None]
    parts.compaction.full = False
    assert [parts.look(unwritten=10), parts.look()] == [UNLIMITED_SPACE, None]
    assert parts.effects.events == [("disk_full", {"free_bytes": PLENTY}), ("disk_space", {"free_bytes": PLENTY})]


def test_limited_room_is_reported_every_time_less_the_unwritten_records_and_without_an_event() -> None:
    parts = Parts(free=0)
    room = parts.gate.room
    assert [parts.look(), parts.look(), parts.look(unwritten=10)] == [room, room, room - 10]
    assert parts.effects.events == []


def test_space_is_requested_again_one_pace_after_it_became_limited_unless_it_has_returned() -> None:
    parts = Parts(free=0)
    parts.look(now=5)
    parts.look(now=100)
    assert parts.compaction.deadline == 5 + PACE_US
    parts.disk.left = PLENTY
    parts.gate.reserve(parts.effects)
    parts.finish_jobs()
    parts.look(now=200)
    assert parts.compaction.deadline == NEVER


def test_no_segment_is_begun_with_a_state_that_is_larger_than_all_free_space_even_if_that_is_plenty() -> None:
    parts = Parts()
    parts.gate.rotate([(7, bytes(2 * PLENTY))], 1, parts.effects)
    assert parts.effects.jobs == []
