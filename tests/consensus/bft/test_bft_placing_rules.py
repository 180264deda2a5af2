"""Tests of `Placing`: which blocks and batches are requested and when, and which blocks get into the tree."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

import pytest
from bft_chain import committee_of, seal

from consensus.bft import records
from consensus.bft.block import Block, batch_digest, genesis, make_block
from consensus.bft.certificates import QuorumCertificate
from consensus.bft.chain import extend, leader_of
from consensus.bft.committing import Committing
from consensus.bft.messages import BatchRequest, BlockRequest, Blocks, Rejected, Vote
from consensus.bft.payload import Payloads
from consensus.bft.persistent import PersistentState
from consensus.bft.placing import Placing
from consensus.bft.recorder import Recorder
from consensus.bft.rounds import Rounds
from consensus.bft.state_transfer import StateTransfer
from consensus.bft.sync import MOST_AHEAD, PendingBlock, Sync
from consensus.bft.timing import SafetyViolation, Timing
from consensus.bft.tree import Tree
from consensus.bft.votes import CachingKeyring, CertificateVerifier
from consensus.bft.voting import Voting
from consensus.core import EntryKind, Out
from sim.faults.byzantine.keys import Notary

FOUR = committee_of(4)
GENESIS = genesis(FOUR)
TIMING = Timing(block_bytes=100)
KIND = int(EntryKind.BLOCK)
MOST_PENDING = 256
"""A node with a full disk fetches no more blocks when it has this many pending ones."""


def qc(block: Block) -> QuorumCertificate:
    return seal(FOUR, block, "bcd")


def child(parent: Block, round: int, *payloads: bytes) -> Block:
    """Returns the block that the leader of the round makes of these batches."""
    batches = [(batch_digest(KIND, payload), len(payload)) for payload in payloads]
    return extend(parent, qc(parent).encode(), round, leader_of(parent, round, FOUR), batches, FOUR, TIMING)


def chain(length: int, batches: bool = False) -> list[Block]:
    """Returns a block for each of the first rounds, either empty or with one batch each."""
    blocks = [GENESIS]
    for round in range(1, length + 1):
        blocks.append(child(blocks[-1], round, *([b"%d" % round] if batches else [])))
    return blocks[1:]


def altered(block: Block, epoch: int, round: int) -> Block:
    return make_block(
        epoch, round, block.height, block.author, block.justify, block.payload, block.index, block.weight, block.mark,
        block.marked, block.standing, block.schedule,
    )  # fmt: skip


class Bench:
    """The `Placing` of member "a" in round 1, and the parts that it works on."""

    def __init__(self) -> None:
        keys = CachingKeyring(Notary(FOUR.members).keyring("a"), "a")
        self.out = Out()
        self.rejected: Counter[str] = Counter()
        self.state = state = PersistentState(FOUR)
        self.tree = tree = Tree(GENESIS)
        self.payloads = payloads = Payloads(FOUR, "a", TIMING.author_bytes)
        self.sync = sync = Sync("a", FOUR.members, TIMING.resend, TIMING.served_bytes)
        self.recorder = recorder = Recorder(tree)
        rounds = Rounds(FOUR, keys, TIMING)
        rounds.enter(1, 0, False, 0)
        transfer = StateTransfer("a", FOUR, keys, TIMING.resend)
        self.placing = Placing(
            FOUR, TIMING, lambda parent, round: leader_of(parent, round, FOUR), CertificateVerifier(FOUR, keys, GENESIS.digest),
            state, tree, payloads, sync, recorder,
            Committing("a", TIMING.resend, tree, payloads, sync, transfer, recorder, rounds),
            Voting(FOUR, ("b", "c", "d"), keys, state, rounds.pacemaker, tree, recorder, lambda *_: "a", 0), self.rejected,
        )  # fmt: skip

    def offer(self, block: Block, proposed: bool = False, certified: bool = False) -> None:
        """Make a block pending, and try to move it into the tree."""
        self.sync.add_pending(PendingBlock(block, block.parent, block.author, proposed, certified=certified))
        self.placing.place(block.digest, 0, self.out)

    def fetch(self, blocks: Sequence[Block]) -> None:
        """Request the last block of a chain, and get the whole chain in reply."""
        self.placing.request(qc(blocks[-1]), (), 0)
        self.placing.on_blocks("b", Blocks([block.encoded for block in reversed(blocks)]), 0, self.out)

    def fill(self, count: int) -> None:
        """Add that many pending blocks, which have nothing to do with any others."""
        model = chain(2)[-1]
        for name in range(count):
            self.sync.add_pending(PendingBlock(replace(model, digest=name.to_bytes(32)), model.parent, "b", False))

    def see(self, block: Block) -> None:
        """Learn that the block is certified."""
        self.state.see_qc(qc(block), qc(block).encode())

    def asked_blocks(self) -> list[bytes]:
        return [message.block for _, message in self.sync.requests(0, 0) if isinstance(message, BlockRequest)]

    def asked_batches(self, now: int = 0) -> set[bytes]:
        requests = self.sync.requests(0, now)
        return {digest for _, message in requests if isinstance(message, BatchRequest) for digest in message.digests}


# ---------------------------------------------------------------------------------------------- requests for blocks


@pytest.mark.parametrize(("round", "requested"), [(1, False), (2, False), (3, True)])
def test_only_blocks_after_the_last_committed_round_are_requested(round: int, requested: bool) -> None:
    bench, blocks = Bench(), chain(3)
    bench.tree.restart(blocks[1])
    wanted = blocks[round - 1]
    bench.placing.request(qc(wanted), (), 0)
    assert bench.asked_blocks() == ([wanted.digest] if requested else [])


@pytest.mark.parametrize("present", [False, True])
def test_the_block_of_the_highest_certificate_is_requested_only_if_it_is_missing(present: bool) -> None:
    bench, block = Bench(), child(GENESIS, 1)
    if present:
        bench.offer(block)
    bench.see(block)
    bench.placing.request_highest(0)
    assert bench.asked_blocks() == ([] if present else [block.digest])


@pytest.mark.parametrize(
    ("room", "pending", "requested"), [(1, MOST_PENDING, True), (0, MOST_PENDING - 1, True), (0, MOST_PENDING, False)]
)
def test_a_node_stops_requesting_blocks_only_with_a_full_disk_and_many_pending_blocks(
    room: int, pending: int, requested: bool
) -> None:
    bench, block = Bench(), child(GENESIS, 5)
    bench.recorder.set_room(room)
    bench.fill(pending)
    bench.placing.request(qc(block), (), 0)
    assert bench.asked_blocks() == ([block.digest] if requested else [])


# ---------------------------------------------------------------------------------------------------------- replies


def test_a_node_that_is_left_behind_ignores_replies_to_its_earlier_requests() -> None:
    bench, block = Bench(), child(GENESIS, 5, b"missing")
    bench.placing.request(qc(block), (), 0)
    bench.recorder.set_room(0)
    bench.fill(MOST_PENDING)
    bench.placing.on_blocks("b", Blocks([block.encoded]), 0, bench.out)
    assert block.digest not in bench.sync.pending


def test_blocks_of_a_reply_that_are_in_the_tree_are_neither_recorded_nor_requested_again() -> None:
    bench, blocks = Bench(), chain(2)
    bench.offer(blocks[0])
    bench.fetch(blocks)
    assert [data for kind, data in bench.out.records if kind == records.BLOCK] == [block.encoded for block in blocks]
    assert bench.asked_blocks() == []


def test_all_blocks_of_a_reply_count_as_certified_and_the_parent_of_the_oldest_is_requested() -> None:
    bench, blocks = Bench(), chain(4)
    bench.fetch(blocks[1:])
    assert [pending.certified for pending in bench.sync.pending.values()] == [True, True, True]
    assert bench.asked_blocks() == [blocks[0].digest]


def test_a_block_of_another_epoch_in_a_reply_is_ignored() -> None:
    bench = Bench()
    bench.fetch([altered(chain(2)[-1], FOUR.epoch + 1, round=2)])
    assert not bench.sync.pending


@pytest.mark.parametrize("round", [1, 2])
def test_a_reply_with_a_block_whose_round_is_not_above_its_parents_is_rejected(round: int) -> None:
    bench = Bench()
    with pytest.raises(Rejected, match="not above its parent's"):
        bench.fetch([altered(chain(3)[-1], FOUR.epoch, round)])
    assert not bench.sync.pending


# ---------------------------------------------------------------------------------------------------- into the tree


def test_resuming_places_each_pending_block_once_although_a_parent_takes_its_children_along() -> None:
    bench, blocks = Bench(), chain(2)
    for block in blocks:
        bench.sync.add_pending(PendingBlock(block, block.parent, "b", False))
    bench.placing.resume(0, bench.out)
    assert [data for kind, data in bench.out.records if kind == records.BLOCK] == [block.encoded for block in blocks]


def test_a_block_that_branches_off_below_the_last_committed_one_is_dropped() -> None:
    bench, rival = Bench(), child(GENESIS, 4)
    bench.fetch(chain(3))
    assert bench.tree.committed.block.round == 1
    bench.offer(rival)
    assert bench.tree.get(rival.digest) is None
    assert not bench.sync.pending


@pytest.mark.parametrize(("excess", "rejected"), [(0, {}), (1, {"a block whose batches have too many bytes": 1})])
def test_the_batches_of_a_block_may_have_exactly_the_maximum_size(excess: int, rejected: dict[str, int]) -> None:
    bench, payloads = Bench(), (b"x", bytes(TIMING.block_bytes - 1 + excess))
    for payload in payloads:
        bench.payloads.add("b", KIND, payload, 0)
    block = child(GENESIS, 1, *payloads)
    bench.offer(block)
    assert bench.rejected == rejected
    assert (bench.tree.get(block.digest) is None) == bool(rejected)


@pytest.mark.parametrize(("certified", "committed"), [(1, 0), (2, 1)])
def test_a_block_that_comes_after_its_certificate_commits_its_parent_at_once(certified: int, committed: int) -> None:
    bench, blocks = Bench(), chain(2)
    bench.see(blocks[certified - 1])
    for block in blocks:
        bench.offer(block)
    assert bench.tree.committed.block.round == committed


@pytest.mark.parametrize("proposed", [False, True])
def test_a_block_gets_a_vote_only_if_it_came_as_a_proposal(proposed: bool) -> None:
    bench, block = Bench(), child(GENESIS, 1)
    bench.offer(block, proposed)
    assert bench.tree.get(block.digest) is not None
    assert any(isinstance(message, Vote) for _, message in bench.out.wait) == proposed


def test_a_block_cannot_be_added_without_its_batches() -> None:
    bench = Bench()
    with pytest.raises(SafetyViolation, match="is not stored"):
        bench.placing.add(child(GENESIS, 1, b"missing"), bench.tree.root, 0, bench.out)
    assert bench.out.records == []


# --------------------------------------------------------------------------------------------- requests for batches


def test_batches_are_requested_only_when_the_disk_has_space_for_them() -> None:
    bench, block = Bench(), child(GENESIS, 1, b"missing")
    bench.recorder.set_room(0)
    bench.offer(block)
    assert bench.asked_batches() == set()
    bench.recorder.set_room(1000)
    bench.placing.resume(0, bench.out)
    assert bench.asked_batches() == set(block.payload)


@pytest.mark.parametrize(
    ("proposed", "certified", "delay"), [(True, False, TIMING.resend // 8), (True, True, 0), (False, True, 0), (False, False, 0)]
)
def test_only_the_batches_of_a_fresh_proposal_get_time_to_arrive_unrequested(proposed: bool, certified: bool, delay: int) -> None:
    bench, block = Bench(), child(GENESIS, 1, b"missing")
    bench.offer(block, proposed, certified)
    assert bench.sync.deadline == delay
    assert bench.asked_batches(delay) == set(block.payload)


def test_the_batches_of_a_limited_number_of_descendants_are_requested_in_advance() -> None:
    bench, blocks = Bench(), chain(MOST_AHEAD + 2, batches=True)
    bench.fetch(blocks)
    assert bench.asked_batches() == {block.payload[0] for block in blocks[: 1 + MOST_AHEAD]}


def test_the_batches_of_a_descendant_without_a_certificate_are_not_requested_in_advance() -> None:
    """Whether its author leads the round is known only when its parent is in the tree."""
    bench, (first, second) = Bench(), chain(2, batches=True)
    bench.sync.add_pending(PendingBlock(second, qc(first), "d", True))
    bench.fetch([first])
    assert bench.asked_batches() == {first.payload[0]}
