"""Tests of `Sync`: which blocks stay pending, what is requested from whom and when, and how much a peer gets."""

from __future__ import annotations

from dataclasses import replace

import pytest
from bft_solo import FOUR

from consensus.bft.block import make_block
from consensus.bft.certificates import QuorumCertificate, TimeoutCertificate
from consensus.bft.messages import BatchRequest, BlockRequest
from consensus.bft.sync import MOST_BLOCKS, PendingBlock, Sync

RESEND = 1000
SERVED = 10_000
PARENT, BLOCK, BATCH = b"p" * 32, b"k" * 32, b"b" * 32


def new_sync(members: tuple[str, ...] = FOUR) -> Sync:
    return Sync("n1", members, RESEND, SERVED)


def pending(round: int, proposed: bool = False) -> PendingBlock:
    """Returns a block with one batch, made and sent by n2."""
    justify = QuorumCertificate(round - 1, PARENT, ())
    block = make_block(1, round, round, "n2", justify.encode(), (BATCH,), round, 0, 0, (0, 0), (), ())
    return PendingBlock(block, justify, "n2", proposed)


def holding(*blocks: PendingBlock) -> Sync:
    sync = new_sync()
    for block in blocks:
        sync.add_pending(block)
    return sync


def rounds(sync: Sync) -> list[int]:
    return [held.block.round for held in sync.pending.values()]


# ------------------------------------------------------------------------------------------------ pending blocks


@pytest.mark.parametrize("first_proposed", [False, True])
@pytest.mark.parametrize("second_proposed", [False, True])
def test_a_block_that_comes_twice_is_kept_once_with_the_timeout_certificate_of_its_first_proposal(
    first_proposed: bool, second_proposed: bool
) -> None:
    first, second = pending(5, first_proposed), pending(5, second_proposed)
    first.tc = TimeoutCertificate(4, (), b"first") if first_proposed else None
    second.tc = TimeoutCertificate(4, (), b"second") if second_proposed else None
    expected = (first_proposed or second_proposed, first.tc or second.tc)
    sync = holding(first, second)
    (kept,) = sync.pending.values()
    assert (kept.proposed, kept.tc) == expected
    assert sync.children(PARENT) == [first.block.digest]


@pytest.mark.parametrize(
    ("first_proposed", "second_proposed", "left"),
    [(True, True, [6]), (True, False, [5, 6]), (False, True, [5, 6]), (False, False, [5, 6])],
)
def test_only_a_proposal_displaces_a_block_and_only_its_senders_earlier_proposal(
    first_proposed: bool, second_proposed: bool, left: list[int]
) -> None:
    assert rounds(holding(pending(5, first_proposed), pending(6, second_proposed))) == left


def test_a_certified_proposal_stays_pending_when_its_sender_proposes_again() -> None:
    first = pending(5, proposed=True)
    sync = holding(first)
    assert sync.certify(first.block.digest)
    sync.add_pending(pending(6, proposed=True))
    assert rounds(sync) == [5, 6]


def test_a_block_that_was_requested_counts_as_certified_and_is_not_requested_any_more() -> None:
    sync, block = new_sync(), pending(5)
    sync.request_block(block.block.digest, 5, (), 0)
    sync.add_pending(block)
    assert block.certified
    assert sync.requests(0, 0) == []


def test_dropping_a_block_leaves_its_siblings_and_dropping_it_again_does_nothing() -> None:
    one, other = pending(5), pending(6)
    sync = holding(one, other)
    for _ in range(2):
        sync.drop(one.block.digest)
        assert sync.children(PARENT) == [other.block.digest]


def test_a_dropped_block_leaves_nothing_in_memory() -> None:
    block = pending(5, proposed=True)
    sync = holding(block)
    sync.drop(block.block.digest)
    assert sync == new_sync()


def test_a_batch_is_wanted_until_the_last_block_for_which_it_was_requested_is_dropped() -> None:
    bystander, one, other = pending(4), pending(5), pending(6)
    sync = holding(bystander, one, other)
    for block in (one, other):
        sync.request_batches([BATCH], block, 0, 0)
    for block in (bystander, one, other):
        assert sync.wants_batch(BATCH)
        sync.drop(block.block.digest)
    assert not sync.wants_batch(BATCH)


@pytest.mark.parametrize(("round", "kept"), [(4, False), (5, False), (6, True)])
def test_pending_blocks_and_requests_are_forgotten_up_to_the_committed_round(round: int, kept: bool) -> None:
    sync = holding(pending(round))
    sync.request_block(BLOCK, round, (), 0)
    sync.forget(5)
    assert bool(sync.pending) is kept
    assert sync.wants_block(BLOCK) is kept


# ------------------------------------------------------------------------------------------------------ requests


def test_a_pending_block_is_marked_as_certified_instead_of_being_requested() -> None:
    block = pending(5, proposed=True)
    sync = holding(block)
    sync.request_block(block.block.digest, 5, (), 0)
    assert block.certified
    assert sync.requests(0, 0) == []


def test_a_block_is_requested_from_its_sources_first_then_from_the_others_and_never_from_this_node() -> None:
    sync = new_sync()
    sync.request_block(BLOCK, 5, ("n1", "n3"), 0)
    for turn, peer in enumerate(["n3", "n2", "n4", "n3"]):
        assert sync.requests(2, turn * RESEND) == [(peer, BlockRequest(BLOCK, MOST_BLOCKS, 2))]


def test_needing_a_block_or_batch_again_does_not_repeat_its_request_early() -> None:
    sync = new_sync()
    for now, expected in [(0, ["n2", "n2"]), (RESEND - 1, []), (RESEND, ["n3", "n3"])]:
        sync.request_block(BLOCK, 5, (), now)
        sync.request_batches([BATCH], pending(6), 0, now)
        assert [peer for peer, _ in sync.requests(0, now)] == expected


def test_each_request_is_sent_at_its_own_time() -> None:
    sync = new_sync()
    sync.request_block(BLOCK, 5, (), 0)
    sync.request_batches([BATCH], pending(6), 10, 0)
    assert sync.requests(0, 0) == [("n2", BlockRequest(BLOCK, MOST_BLOCKS, 0))]
    assert sync.deadline == 10
    assert sync.requests(0, 10) == [("n2", BatchRequest([BATCH]))]
    assert sync.deadline == RESEND


def test_a_node_is_behind_once_it_has_asked_every_peer_for_a_batch() -> None:
    sync = new_sync()
    sync.request_batches([BATCH], pending(5), 0, 0)
    for turn in range(3):
        assert not sync.behind
        sync.requests(0, turn * RESEND)
    assert sync.behind


def test_the_block_of_a_batch_is_requested_too_after_every_peer_was_asked_in_vain() -> None:
    """A peer that has deleted the block and the batch answers that request with its newest checkpoint."""
    sync, block = new_sync(), pending(5)
    sync.request_batches([BATCH], block, 0, 0)
    for turn, peer in enumerate(FOUR[1:]):
        assert sync.requests(2, turn * RESEND) == [(peer, BatchRequest([BATCH]))]
    assert sync.requests(2, 3 * RESEND) == [("n2", BatchRequest([BATCH])), ("n2", BlockRequest(block.block.digest, 1, 2))]


def test_a_node_without_peers_requests_nothing() -> None:
    sync, block = new_sync(("n1",)), pending(5)
    sync.request_block(BLOCK, 4, (), 0)
    sync.request_batches([BATCH], PendingBlock(replace(block.block, author="n1"), block.justify, "n1", True), 0, 0)
    assert sync.requests(0, 0) == []
    assert sync.deadline == RESEND


# -------------------------------------------------------------------------------------------- limits for replies


@pytest.mark.parametrize(("short_by", "gets_more"), [(1, True), (0, False)])
def test_a_peer_that_was_sent_exactly_the_limit_gets_no_more_until_the_interval_ends(short_by: int, gets_more: bool) -> None:
    sync, overhead = new_sync(), 200  # each reply counts as this much larger than its content
    assert sync.may_serve("n2", SERVED - overhead - short_by, RESEND)
    assert sync.may_serve("n2", 1, 2 * RESEND - 1) is gets_more
    assert sync.may_serve("n2", 1, 2 * RESEND)


def test_a_peer_is_helped_again_after_exactly_a_quarter_of_the_resend_time() -> None:
    sync = new_sync()
    assert sync.may_help("n2", 7)
    assert not sync.may_help("n2", 7 + RESEND // 4 - 1)
    assert sync.may_help("n2", 7 + RESEND // 4)
