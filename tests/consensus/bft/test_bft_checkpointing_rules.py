"""Rules of `Checkpointing`: what a node records and sends at a checkpoint, and which batches it requests while it fetches a
state."""

from __future__ import annotations

import pytest
from bft_checkpoints import CHAIN, FOUR, ONE, STATE, THREE, TWO, certificate_of, meta_of, vote_of

from consensus.bft import records
from consensus.bft.block import Block
from consensus.bft.checkpointing import Checkpointing
from consensus.bft.payload import Payloads
from consensus.bft.persistent import PersistentState
from consensus.bft.recorder import Recorder
from consensus.bft.serving import Serving
from consensus.bft.state_transfer import StateTransfer
from consensus.bft.sync import PendingBlock, Sync
from consensus.bft.tree import Tree
from consensus.core import EntryKind, Out
from sim.faults.byzantine.keys import Notary

PEERS = ("b", "c", "d")
RESEND = 1000
QUEUE_BYTES = 500


class Member:
    """The checkpointing of member a, and the parts that it uses. The time is always 0."""

    def __init__(self) -> None:
        self.tree = tree = Tree(CHAIN.blocks[0])
        self.payloads = payloads = Payloads(FOUR, "a", QUEUE_BYTES)
        self.sync = sync = Sync("a", FOUR.members, RESEND, 1 << 20)
        self.transfer = transfer = StateTransfer("a", FOUR, Notary(FOUR.members).keyring("a"), RESEND)
        self.recorder = Recorder(tree)
        serving = Serving(FOUR, PersistentState(FOUR), tree, payloads, sync, transfer)
        self.checkpointing = Checkpointing(PEERS, tree, payloads, sync, transfer, self.recorder, serving)

    def snapshot(self, block: Block) -> Out:
        """Commit and apply the next block, and take a snapshot after it."""
        self.tree.commit(self.tree.add(block, self.tree.committed, (), 0))
        self.transfer.delivered(block)
        self.transfer.applied(block.index, STATE)
        self.checkpointing.snapshot_taken(meta_of(block), 0, out := Out())
        return out

    def vote(self, sender: str, block: Block) -> Out:
        self.checkpointing.on_vote(sender, vote_of(sender, block), 0, out := Out())
        return out

    def offer(self, block: Block) -> Out:
        self.checkpointing.offer("b", certificate_of(block), 0, out := Out())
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
    assert member.transfer.anchor_block(member.tree).block == CHAIN.blocks[0]
    out = member.vote("c", ONE)
    assert member.transfer.anchor_block(member.tree).block == ONE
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
    member.recorder.set_room(disk_room)
    member.payloads.add("b", EntryKind.BLOCK, bytes(len(FOUR.members) * QUEUE_BYTES - memory_room), 0, fetched=True)
    member.fall_behind(TWO)
    member.offer(ONE)
    assert member.requested() == requested
