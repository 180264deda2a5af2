"""Tests of the ledger: when entries are delivered, how a fetched state is installed, and what a node records, sends and deletes
at a checkpoint. `test_recovery.py` tests how it is rebuilt."""

from dataclasses import replace

import pytest
from bft_chain import Growing, checkpoint_at, checkpoint_vote
from bft_checkpoints import CHAIN, FOUR, ONE, STATE, THREE, TWO, certificate_of, meta_of, vote_of
from bft_solo import bare_core

from consensus.bft.block import Block, batch_digest
from consensus.bft.certificates import CheckpointCertificate
from consensus.bft.messages import Certificates
from consensus.bft.storage import records
from consensus.bft.storage.ledger import Ledger
from consensus.bft.storage.sync import PendingBlock
from consensus.bft.storage.tree import TreeBlock
from consensus.bft.timing import SafetyViolation, Timing
from consensus.core import EntryKind, Out, SnapshotMeta, entry_position
from sim.faults.byzantine.keys import Notary

TIMING = Timing(snapshot_bytes=100)
KIND = int(EntryKind.BLOCK)
FEW = 32
"""With up to this many pending blocks, unneeded ones are deleted after every commit."""


class Bench:
    """Member "a", whose tree grows without votes."""

    def __init__(self) -> None:
        self.core = core = bare_core(FOUR, TIMING)
        self.ledger, self.tree, self.sync, self.transfer = core.ledger, core.tree, core.sync, core.ledger.transfer
        self.chain = Growing(FOUR, TIMING)
        self.top = self.tree.root
        self.out = Out()

    def grow(self, checkpoint: bool = False) -> TreeBlock:
        """Add a block with one batch to the tree. The number of its write to the journal is its height."""
        payload = b"%d" % self.top.block.height + bytes(TIMING.snapshot_bytes if checkpoint else 0)
        block = self.chain.grow([(batch_digest(KIND, payload), len(payload))])
        self.top = self.tree.add(block, self.top, [("b", KIND, payload)], block.height)
        return self.top

    def certify(self, placed: TreeBlock, now: int = 0) -> None:
        self.core._certify(placed, now, self.out)

    def deliver(self, durable: int) -> list[int]:
        """Make the writes up to `durable` durable. Returns the indices of all entries delivered so far."""
        self.ledger.journal.persisted(durable, 0)
        self.ledger.deliver(0, self.out)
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
    bench.ledger.delivered_index = 2
    with pytest.raises(SafetyViolation, match="ends at entry 1; expected 1, and at least 2"):
        bench.deliver(durable=2)


def test_installing_the_state_of_an_uncommitted_block_commits_it_and_keeps_its_children() -> None:
    bench = Bench()
    first, second = bench.grow(checkpoint=True), bench.grow()
    bench.ledger.install(bench.fetch(first.block), 0, bench.out)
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
    bench.ledger.install(meta, 0, bench.out)
    assert bench.tree.committed.block.round == 1 + later
    assert bench.deliver(durable=10) == entries


# ------------------------------------------------------------------------------------------------------ checkpoints

PEERS = ("b", "c", "d")
RESEND = 1000
QUEUE_BYTES = 500


class Member:
    """Member a, and the parts that deal with checkpoints. The time is always 0."""

    def __init__(self) -> None:
        self.core = core = bare_core(FOUR, Timing(resend=RESEND, author_bytes=QUEUE_BYTES))
        self.ledger, self.tree, self.sync, self.transfer = core.ledger, core.tree, core.sync, core.ledger.transfer

    def snapshot(self, block: Block) -> Out:
        """Commit and apply the next block, and take a snapshot after it."""
        self.tree.commit(self.tree.add(block, self.tree.committed, (), 0))
        self.transfer.delivered(block)
        self.transfer.applied(block.index, STATE)
        self.ledger.snapshot_taken(meta_of(block), 0, out := Out())
        return out

    def vote(self, sender: str, block: Block) -> Out:
        self.core._on_checkpoint_vote(sender, vote_of(sender, block), 0, out := Out())
        return out

    def offer(self, block: Block) -> Out:
        self.core._on_certificates("b", Certificates(FOUR.epoch, b"", b"", certificate_of(block)), 0, out := Out())
        return out

    def fall_behind(self, *pending: Block, certified: bool = True) -> None:
        """Let the member lack a block, and have these pending blocks without their batches."""
        self.sync.request_block(bytes(32), 9, (), 0)
        for block in pending:
            self.sync.add_pending(PendingBlock(block, block.parent, "b", not certified, certified=certified))

    def requested(self) -> list[Block]:
        """Returns the blocks whose batch is being requested."""
        return [block for block in (ONE, TWO, THREE) if self.sync.wants_batch(block.payload[0])]


def test_a_vote_for_a_checkpoint_is_recorded_and_then_sent_to_all_peers() -> None:
    out, vote = Member().snapshot(ONE), vote_of("a", ONE)
    assert records.own_checkpoint(vote) in out.records
    assert (out.now, out.wait) == ([], [(peer, vote) for peer in PEERS])


def test_a_member_also_sends_its_vote_if_that_completes_its_own_certificate() -> None:
    """The members that voted first have only two votes each. They must not have to ask for the third."""
    member = Member()
    member.vote("b", ONE)
    member.vote("c", ONE)
    out, vote = member.snapshot(ONE), vote_of("a", ONE)
    assert out.certified == ONE.index
    assert records.own_checkpoint(vote) in out.records
    assert (out.now, out.wait) == ([], [(peer, vote) for peer in PEERS])


def test_the_vote_that_completes_a_certificate_moves_the_anchor_and_reports_it() -> None:
    member = Member()
    assert not member.snapshot(ONE).certified
    assert not member.vote("b", ONE).certified
    assert member.ledger.anchor.block == CHAIN.blocks[0]
    out = member.vote("c", ONE)
    assert member.ledger.anchor.block == ONE
    assert out.certified == ONE.index, "otherwise the replica would not learn which snapshot is certified"
    assert (records.CHECKPOINT, certificate_of(ONE, "abc")) in out.records
    again = member.offer(ONE)
    assert (again.certified, again.records) == (0, [])


def test_a_vote_is_answered_with_the_certificate_only_if_that_covers_it() -> None:
    member = Member()
    member.offer(ONE)
    assert member.vote("b", TWO).now == []
    assert [(peer, message.checkpoint) for peer, message in member.vote("c", ONE).now] == [("c", certificate_of(ONE))]


def test_the_certificate_of_a_target_is_recorded_only_once() -> None:
    member = Member()
    member.fall_behind()
    assert (records.CHECKPOINT, certificate_of(ONE)) in member.offer(ONE).records
    assert member.offer(ONE).records == []


def test_while_a_state_is_fetched_only_the_batches_after_it_are_requested() -> None:
    member = Member()
    member.fall_behind(ONE, TWO, THREE)
    member.offer(TWO)
    assert member.requested() == [THREE]


def test_with_a_newer_target_the_batches_after_the_previous_one_are_requested() -> None:
    # The state of the previous target may still arrive. The node then continues from there.
    member = Member()
    member.fall_behind()
    member.offer(ONE)
    member.fall_behind(ONE, TWO, THREE)
    member.offer(THREE)
    assert member.requested() == [TWO, THREE]


def test_the_batches_of_an_uncertified_proposal_are_not_requested_in_advance() -> None:
    member = Member()
    member.fall_behind(TWO)
    member.fall_behind(THREE, certified=False)
    member.offer(ONE)
    assert member.requested() == [TWO]


@pytest.mark.parametrize(
    ("disk_room", "memory_room", "requested"), [(1, 1, [TWO]), (0, 1, []), (1, 0, [])], ids=["space", "disk full", "memory full"]
)
def test_batches_are_requested_in_advance_only_if_there_is_space(
    disk_room: int, memory_room: int, requested: list[Block]
) -> None:
    member = Member()
    member.ledger.journal.set_room(disk_room)
    member.ledger.payloads.add("b", EntryKind.BLOCK, bytes(len(FOUR.members) * QUEUE_BYTES - memory_room), 0, fetched=True)
    member.fall_behind(TWO)
    member.offer(ONE)
    assert member.requested() == requested


# ------------------------------------------------------------------------------------------------------- the anchor


@pytest.fixture
def ledger() -> Ledger:
    """A ledger in which the three blocks are committed."""
    ledger = Ledger("a", FOUR, Notary(FOUR.members).keyring("a"), Timing())
    for block in (ONE, TWO, THREE):
        ledger.tree.commit(ledger.tree.add(block, ledger.tree.committed, (), 0))
    return ledger


def test_the_journal_starts_at_the_root_until_there_is_an_anchor(ledger: Ledger) -> None:
    assert ledger.anchor is ledger.tree.root
    ledger._move_anchor(ledger.tree.committed)
    assert ledger.anchor is ledger.tree.committed


def test_blocks_are_kept_from_the_previous_anchor_if_there_is_one(ledger: Ledger) -> None:
    three, two, _ = ledger.tree.path_above(ledger.tree.root)
    assert ledger._move_anchor(two) is two
    assert ledger._move_anchor(three) is two
