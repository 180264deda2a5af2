"""Tests of the exact limits by which blocks are computed. Members that differed in any of them would reject each other's
blocks."""

from __future__ import annotations

import pytest
from bft_chain import Growing, batch, committee_of

from consensus.bft.block import MOST_BATCHES
from consensus.bft.chain import BLOCK_WEIGHT, leader_of, why_invalid
from consensus.bft.timing import Timing
from consensus.core import EntryKind

FOUR = committee_of(4)


def test_a_block_may_have_exactly_the_maximum_number_of_batches() -> None:
    chain = Growing(FOUR, Timing())
    batches = [batch(str(number)) for number in range(MOST_BATCHES + 1)]
    assert len(chain.grow(batches[:-1]).payload) == MOST_BATCHES
    with pytest.raises(ValueError, match="a block has at most"):
        chain.grow(batches)


@pytest.mark.parametrize(("size", "reason"), [(900, ""), (901, "a batch of 901 bytes; at most 900 are allowed")])
def test_a_batch_may_have_exactly_the_maximum_size(size: int, reason: str) -> None:
    chain = Growing(FOUR, Timing(batch_bytes=900))
    block = chain.grow([batch("x", size)])
    assert why_invalid(block, chain.blocks[0], [size], FOUR, chain.timing) == reason


@pytest.mark.parametrize(("size", "mark"), [(4999, 0), (5000, EntryKind.CHECKPOINT)])
def test_a_checkpoint_follows_as_soon_as_the_batches_reach_the_snapshot_size(size: int, mark: int) -> None:
    assert Growing(FOUR, Timing(snapshot_bytes=5000)).grow([batch("x", size)]).mark == mark


@pytest.mark.parametrize(("weight", "mark"), [(4999, EntryKind.DIGEST), (5000, EntryKind.CHECKPOINT)])
def test_a_due_mark_is_a_checkpoint_if_blocks_and_batches_together_reach_the_snapshot_size(weight: int, mark: int) -> None:
    chain = Growing(FOUR, Timing(snapshot_bytes=5000, mark_heights=1))
    assert chain.grow([batch("x", weight - BLOCK_WEIGHT)]).mark == mark


def test_a_skipped_leader_is_missing_from_the_schedules_of_exactly_the_next_exile_blocks() -> None:
    chain = Growing(FOUR, Timing(turns=1, exile=3))
    skipped = leader_of(chain.top, 1, FOUR)
    chain.grow(mute=[skipped])
    assert skipped not in chain.schedule()
    for _ in range(chain.timing.exile):
        chain.grow()
        assert skipped not in chain.schedule()
    chain.grow()
    assert skipped in chain.schedule()
