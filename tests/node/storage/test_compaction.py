"""Tests of which snapshots a node writes, offers and keeps, and of the space that it reserves for the next one."""

from collections.abc import Iterable

import pytest

from consensus.core import SnapshotMeta
from node.disk import Reserve
from node.effects import Effects
from node.kv import KvMachine
from node.protocol import ChunkRequest, StateOffer
from node.settings import SNAPSHOT_BYTES_A_COMMAND
from node.state.state import ReplicatedState, StateCopy
from node.storage.compaction import MAX_UNSIGNED, PLENTY, UNSIGNED, Compaction
from node.storage.segment import Identity
from node.storage.snapshot import SPARE, make_manifest, snapshot_indexes, snapshot_name, write_ops
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

ME = Identity("c", "me")
GROWTH = 1000
CHUNKS = [bytes(3 * SNAPSHOT_BYTES_A_COMMAND)]


class Disk(MemoryDisk):
    """A disk that reports `left` free bytes."""

    left = 1 << 40

    def free(self) -> int:
        return self.left


def state_at(index: int, chain: int = 0) -> ReplicatedState:
    state = ReplicatedState(KvMachine())
    state.applied_index, state.chain = index, bytes([chain]) * 32
    return state


class Node:
    """A `Compaction` on a disk with snapshots of these entries."""

    def __init__(self, indexes: Iterable[int] = (5,), bft: bool = False) -> None:
        self.disk, self.effects = Disk(), Effects()
        metas = [self.write(index) for index in indexes]
        self.compaction = Compaction(identity=ME, disk=self.disk, newest=metas[-1], growth=GROWTH, distrust=bft, commands=100)
        size = self.disk.size(snapshot_name(metas[-1].index))
        self.needed = size + size // 4 + GROWTH
        self.least = self.needed - GROWTH // 2

    def write(self, index: int) -> SnapshotMeta:
        manifest = make_manifest(ME, index, 1, bytes(32), ["me"], CHUNKS)
        self.disk.perform(write_ops(manifest, CHUNKS))
        return manifest.meta

    def settle(self, index: int, certified: int = 0, distrusted: bool = False) -> list[int]:
        """Add a snapshot. Returns the snapshots that are kept."""
        self.compaction.settle(
            self.write(index), certified, self.compaction.fetched_by_peers(0), self.effects, distrusted=distrusted
        )
        while self.effects.jobs:
            job = self.effects.jobs.pop(0)
            self.disk.perform(job.ops)
            self.compaction.reserved(job.number)
        return snapshot_indexes(self.disk.names())

    def reserve(self) -> list[int]:
        """Returns the sizes that the node tries to reserve. The job is not performed."""
        before = len(self.effects.jobs)
        self.compaction.reserve(self.effects)
        return [op.size for job in self.effects.jobs[before:] for op in job.ops if isinstance(op, Reserve)]

    def has_reserved(self, size: int) -> None:
        self.disk.perform([Reserve(SPARE, size)])


def test_a_raft_node_keeps_only_the_new_snapshot_and_the_previous_one() -> None:
    assert Node([1, 2, 3]).settle(4) == [3, 4]


@pytest.mark.parametrize(("missing", "kept"), [(0, MAX_UNSIGNED), (1, UNSIGNED)])
def test_a_bft_node_keeps_many_unsigned_snapshots_only_with_plenty_of_space(missing: int, kept: int) -> None:
    node = Node(range(1, 70), bft=True)
    node.disk.left = PLENTY * node.needed - missing
    assert node.settle(70, certified=2) == [2, *range(71 - kept, 71)]


@pytest.mark.parametrize(("missing", "kept"), [(0, [1, 3, 4]), (1, [3, 4])])
@pytest.mark.parametrize("bft", [False, True])
def test_a_snapshot_that_a_peer_fetches_is_kept_if_two_more_would_fit(missing: int, kept: list[int], bft: bool) -> None:
    node = Node([1, 2, 3], bft=bft)
    node.compaction.serve("peer", ChunkRequest(1, 0), 0, node.effects, distrusted=False)
    node.disk.left = 2 * node.needed - missing
    assert node.settle(4, certified=3) == kept


def test_after_a_repair_the_snapshots_that_may_hold_the_diverged_state_are_removed() -> None:
    assert Node([1, 2, 3], bft=True).settle(4, certified=1, distrusted=True) == [1, 4]


@pytest.mark.parametrize(("missing", "waits"), [(0, True), (1, False)])
def test_the_journal_is_rotated_once_and_waits_for_signatures_only_with_plenty_of_space(missing: int, waits: bool) -> None:
    node = Node(bft=True)
    node.disk.left = PLENTY * node.needed - missing
    node.settle(6)
    at_once, node.compaction.rotate = node.compaction.rotate, False
    node.compaction.signed(6)
    assert (at_once, node.compaction.rotate) == (not waits, waits)


@pytest.mark.parametrize("missing", [0, 1])
def test_space_is_requested_only_if_too_little_is_reserved(missing: int) -> None:
    node = Node()
    node.has_reserved(node.needed - missing)
    assert node.reserve() == ([node.least, node.needed] if missing else [])


def test_space_is_not_requested_again_while_a_request_is_in_progress() -> None:
    node = Node()
    assert node.reserve()
    assert not node.reserve()


def test_space_is_requested_behind_a_snapshot_that_will_use_up_the_reserve() -> None:
    node = Node()
    node.has_reserved(node.needed)
    node.compaction.take(state_at(6), ["me"], node.effects)
    assert node.reserve()


@pytest.mark.parametrize("missing", [0, 1])
def test_the_whole_growth_is_reserved_only_if_half_as_much_is_left_for_the_journal(missing: int) -> None:
    node = Node()
    node.has_reserved(100)
    node.disk.left = node.needed - 100 + GROWTH // 2 - missing
    assert node.reserve() == ([node.least] if missing else [node.least, node.needed])


def test_after_a_failed_reservation_no_snapshot_is_taken_until_another_one_succeeds() -> None:
    node = Node()
    compaction = node.compaction
    node.reserve()
    node.has_reserved(node.least - 1)
    assert compaction.reserved(node.effects.jobs.pop().number)
    compaction.take(state_at(6), ["me"], node.effects)
    assert (compaction.full, compaction.busy) == (True, False)
    node.has_reserved(node.needed)
    assert node.reserve(), "only the end of such a job shows that the disk has space again"
    assert compaction.reserved(node.effects.jobs.pop().number)
    compaction.take(state_at(6), ["me"], node.effects)
    assert (compaction.full, compaction.busy) == (False, True)


def test_a_missing_reserve_does_not_mean_a_full_disk_while_a_snapshot_may_be_using_it() -> None:
    node = Node()
    node.reserve()
    node.compaction.take(state_at(6), ["me"], node.effects)
    assert node.compaction.reserved(node.effects.jobs[0].number)
    assert not node.compaction.full


def test_of_the_checkpoints_that_pass_during_a_write_the_one_with_the_highest_chain_value_is_written_next() -> None:
    node = Node(bft=True)
    for index, chain in [(6, 9), (7, 1), (8, 3), (9, 2)]:
        node.compaction.take_at_checkpoint(StateCopy(state_at(index, chain)), ["me"], node.effects)
    for job in node.effects.jobs:  # the list grows meanwhile
        node.disk.perform(job.ops)
        if (written := node.compaction.done(job.number)) is not None:
            node.compaction.settle(written.meta, 0, (), node.effects)
    assert snapshot_indexes(node.disk.names()) == [5, 6, 8]


def test_a_large_snapshot_postpones_the_next_one() -> None:
    assert Node().compaction.due_at_commands == 100 + 3


def test_no_piece_counts_as_fetched_before_the_manifest_has_arrived() -> None:
    node = Node()
    node.compaction.offered("peer", Node().write(9), 0, node.effects)
    assert node.effects.bulk == [("peer", ChunkRequest(9, 0))]
    assert node.compaction.fetched_pieces == 0


@pytest.mark.parametrize(("wanted", "satisfied", "offers"), [(0, True, 0), (4, True, 1), (5, True, 1), (6, False, 0)])
def test_a_snapshot_is_offered_if_one_is_wanted_and_it_is_new_enough(wanted: int, satisfied: bool, offers: int) -> None:
    node = Node()
    assert node.compaction.offer("peer", wanted, node.effects) is satisfied
    assert [(peer, type(offer), offer.index) for peer, offer in node.effects.peers] == [("peer", StateOffer, 5)] * offers
