"""Tests of when a replica takes a snapshot, when it asks its peers for one, and what it does with one during a repair."""

from __future__ import annotations

import pytest

from consensus.core import EntryKind, encode_entry
from node.disk import Create
from node.effects import Effects
from node.kv import KvMachine
from node.protocol import Chunk, StateWanted
from node.replica.backlog import Backlog
from node.replica.digests import DigestWatch
from node.replica.repair import FILE, Repair
from node.replica.snapshots import PACE, STALL_TIMEOUT, SnapshotSchedule, SnapshotSearch
from node.settings import Settings
from node.state.state import ReplicatedState
from node.storage.compaction import Compaction
from node.storage.durability_gate import Gate
from node.storage.journal import Journal
from node.storage.segment import Identity
from node.storage.snapshot import make_manifest
from node.storage.space import Space
from sim.virtual.disk.memory_disk import MemoryDisk

ME = Identity("c", "me")
BYTES, COMMANDS, REST = 1000, 10, 500
SETTINGS = Settings(snapshot_bytes=BYTES, snapshot_commands=COMMANDS, snapshot_rest=REST)


class Parts:
    """The parts of a replica that deal with snapshots. `marked`: the disk has the file that records a quarantine."""

    def __init__(
        self, members: tuple[str, ...] = ("me", "you"), witness: bool = False, bft: bool = False, marked: bool = False
    ) -> None:
        self.disk = disk = MemoryDisk()
        disk.perform(Journal.create_ops(ME, 4096, 77))
        self.gate = Gate(Journal.open(disk, ME, reserve=4096)[0], disk)
        if marked:
            disk.perform([Create(FILE)])
        self.effects = Effects()
        self.state = ReplicatedState(KvMachine(), witness=witness)
        digests = DigestWatch("me", members)
        self.backlog = backlog = Backlog(self.state, self.state.snapshot(), digests, 0)
        self.compaction = compaction = Compaction(ME, disk, None, 0, bft, COMMANDS)
        self.search = SnapshotSearch(digests, backlog, compaction)
        self.repair = Repair(disk, digests, backlog, compaction, self.search)
        space = Space(disk, self.gate, compaction, BYTES)
        self.schedule = SnapshotSchedule(SETTINGS, lambda index: members, backlog, self.gate, space, compaction, self.search, bft)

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
    parts.state.commands_applied = commands
    assert parts.schedule.is_due(now, "") is due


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
    assert [tick for tick in range(46) if parts.asks(tick * PACE)] == [0, 1, 3, 5, 9, 13, 21, 29, 37, 45]


def test_the_wait_for_a_first_piece_stays_short_while_the_node_gets_further() -> None:
    parts = Parts()
    assert all(parts.asks(tick * PACE, above=tick) for tick in range(6))


def test_the_wait_for_the_next_piece_begins_when_a_piece_is_seen_to_have_arrived() -> None:
    parts = Parts()
    parts.asks(0)
    parts.fetch_manifest(1)
    assert [parts.asks(PACE + later) for later in (0, STALL_TIMEOUT - 1, STALL_TIMEOUT)] == [False, False, True]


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
