"""Tests of `Committing`: when entries are delivered, when unneeded blocks are deleted, and how a fetched state is installed."""

from __future__ import annotations

from dataclasses import replace

import pytest
from bft_chain import Growing, checkpoint_at, checkpoint_vote, committee_of

from consensus.bft.block import Block, batch_digest
from consensus.bft.certificates import CheckpointCertificate
from consensus.bft.committing import Committing
from consensus.bft.payload import Payloads
from consensus.bft.recorder import Recorder
from consensus.bft.rounds import Rounds
from consensus.bft.state_transfer import StateTransfer
from consensus.bft.sync import PendingBlock, Sync
from consensus.bft.timing import SafetyViolation, Timing
from consensus.bft.tree import Placed, Tree
from consensus.core import EntryKind, Out, SnapshotMeta, entry_position
from sim.faults.byzantine.keys import Notary

FOUR = committee_of(4)
TIMING = Timing(snapshot_bytes=100)
KIND = int(EntryKind.BLOCK)
FEW = 32
"""With up to this many pending blocks, unneeded ones are deleted after every commit."""


class Bench:
    """The `Committing` of member "a", and the parts that it works on."""

    def __init__(self) -> None:
        keys = Notary(FOUR.members).keyring("a")
        self.chain = Growing(FOUR, TIMING)
        self.tree = Tree(self.chain.top)
        self.top = self.tree.root
        self.out = Out()
        self.sync = Sync("a", FOUR.members, TIMING.resend, TIMING.served_bytes)
        self.transfer = StateTransfer("a", FOUR, keys, TIMING.resend)
        self.recorder = Recorder(self.tree)
        payloads, rounds = Payloads(FOUR, "a", TIMING.author_bytes), Rounds(FOUR, keys, TIMING)
        self.committing = Committing("a", TIMING.resend, self.tree, payloads, self.sync, self.transfer, self.recorder, rounds)

    def grow(self, checkpoint: bool = False) -> Placed:
        """Add a block with one batch to the tree. The number of its write to the journal is its height."""
        payload = b"%d" % self.top.block.height + bytes(TIMING.snapshot_bytes if checkpoint else 0)
        block = self.chain.grow([(batch_digest(KIND, payload), len(payload))])
        self.top = self.tree.add(block, self.top, [("b", KIND, payload)], block.height)
        return self.top

    def certify(self, placed: Placed, now: int = 0) -> None:
        self.committing.certify(placed, now, self.out)

    def deliver(self, durable: int) -> list[int]:
        """Make the writes up to `durable` durable. Returns the indices of all entries delivered so far."""
        self.recorder.persisted(durable)
        self.committing.deliver(0, self.out)
        return [entry_position(entry)[0] for entry in self.out.committed]

    def fetch(self, block: Block) -> SnapshotMeta:
        """Begin to fetch the state after `block`. Returns the description of its snapshot."""
        checkpoint = checkpoint_at(block)
        signatures = tuple((name, checkpoint_vote(FOUR, name, checkpoint).signature) for name in "bcd")
        self.transfer.checkpoints.offer(CheckpointCertificate(checkpoint, block.encoded, signatures).encode())
        assert self.transfer.add_target("b", 0)
        return checkpoint.meta(FOUR.members)

    def hold(self, name: int, round: int) -> bytes:
        """Add a pending block of that round. Returns its digest."""
        block = replace(self.top.block, round=round, digest=name.to_bytes(32))
        self.sync.add_pending(PendingBlock(block, block.parent, "b", False))
        return block.digest


@pytest.mark.parametrize(("checkpoint", "at_once", "later"), [(False, [1], [1]), (True, [], [1, 2])])
def test_only_a_block_with_a_mark_waits_until_its_child_is_durable(
    checkpoint: bool, at_once: list[int], later: list[int]
) -> None:
    bench = Bench()
    bench.grow(checkpoint)
    bench.certify(bench.grow())
    assert bench.deliver(durable=1) == at_once
    assert bench.deliver(durable=2) == later


def test_a_late_certificate_of_the_oldest_block_that_is_kept_commits_nothing() -> None:
    bench = Bench()
    first = bench.grow()
    # A snapshot commits its block, even if the block's certificate has not been seen.
    bench.tree.commit(first)
    bench.tree.prune(first)
    bench.certify(first)
    assert bench.tree.committed is first
    assert bench.deliver(durable=1) == []


@pytest.mark.parametrize(
    ("pending", "pause", "deleted"),
    [(FEW, 0, True), (FEW + 1, 0, False), (FEW + 1, TIMING.resend - 1, False), (FEW + 1, TIMING.resend, True)],
)
def test_a_commit_deletes_outdated_pending_blocks_but_with_many_of_them_only_after_a_pause(
    pending: int, pause: int, deleted: bool
) -> None:
    bench = Bench()
    bench.grow()
    bench.certify(bench.grow(), now=1000)
    outdated = bench.hold(0, round=2)
    needed = {bench.hold(name, round=10) for name in range(1, pending)}
    bench.certify(bench.grow(), now=1000 + pause)
    assert set(bench.sync.pending) == (needed if deleted else needed | {outdated})


def test_a_block_whose_entries_do_not_end_at_its_index_stops_the_node() -> None:
    bench = Bench()
    bench.grow().batches = ()
    bench.certify(bench.grow())
    with pytest.raises(SafetyViolation, match="ends at entry 0; expected 1"):
        bench.deliver(durable=2)


def test_a_block_that_ends_before_the_delivered_entries_stops_the_node() -> None:
    bench = Bench()
    bench.grow()
    bench.certify(bench.grow())
    bench.committing.delivered_index = 2
    with pytest.raises(SafetyViolation, match="ends at entry 1; expected 1, and at least 2"):
        bench.deliver(durable=2)


def test_installing_the_state_of_an_uncommitted_block_commits_it_and_keeps_its_children() -> None:
    bench = Bench()
    first, second = bench.grow(checkpoint=True), bench.grow()
    bench.committing.install(bench.fetch(first.block), 0, bench.out)
    assert bench.tree.committed is first
    assert list(bench.tree.open.values()) == [second]
    assert bench.deliver(durable=2) == []


@pytest.mark.parametrize(("later", "entries"), [(0, []), (2, [3, 4])])
def test_after_installing_the_state_of_a_committed_block_only_later_entries_are_delivered(later: int, entries: list[int]) -> None:
    bench = Bench()
    meta = bench.fetch(bench.grow(checkpoint=True).block)
    # The blocks are committed while the state is on its way, but the disk is slow.
    for _ in range(later + 1):
        bench.certify(bench.grow())
    bench.committing.install(meta, 0, bench.out)
    assert bench.tree.committed.block.round == 1 + later
    assert bench.deliver(durable=10) == entries
