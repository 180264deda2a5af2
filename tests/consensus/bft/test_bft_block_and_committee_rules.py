"""Tests of the limits of blocks and committees, on both sides of each limit."""

from __future__ import annotations

import pytest

from consensus.bft.block import MOST_BATCHES, MOST_ENCODED, Block, BlockError, decode_block, genesis_qc, make_block
from consensus.bft.committee import MOST_MEMBERS, Committee, CommitteeError

JUSTIFY = genesis_qc(Committee.usual("limits", 1, ["a"])).encode()


def block(author: str = "a", batches: int = 0, round: int = 1) -> Block:
    return make_block(1, round, 1, author, JUSTIFY, (bytes(32),) * batches, batches, 0, 0, (0, 0), ((0, 0),), (0,))


def test_a_block_of_the_maximum_length_is_decoded_and_a_longer_one_is_not() -> None:
    room = MOST_ENCODED - (len(block("a" * 1000).encoded) - 1000)
    longest = block("a" * room)
    assert len(longest.encoded) == MOST_ENCODED
    assert decode_block(longest.encoded) == longest
    with pytest.raises(BlockError, match=f"at most {MOST_ENCODED} are allowed"):
        decode_block(block("a" * (room + 1)).encoded)


def test_a_block_with_the_maximum_number_of_batches_is_decoded_and_one_with_more_is_not() -> None:
    assert len(decode_block(block(batches=MOST_BATCHES).encoded).payload) == MOST_BATCHES
    with pytest.raises(BlockError, match=f"at most {MOST_BATCHES} digests"):
        decode_block(block(batches=MOST_BATCHES + 1).encoded)


def test_the_numbers_of_a_block_must_fit_into_a_signed_64_bit_integer() -> None:
    assert decode_block(block(round=2**63 - 1).encoded).round == 2**63 - 1
    with pytest.raises(BlockError, match="out of range"):
        decode_block(block(round=2**63).encoded)


def test_a_committee_may_have_the_maximum_number_of_members_and_no_more() -> None:
    names = [f"n{number}" for number in range(MOST_MEMBERS)]
    assert len(Committee.usual("limits", 1, names).members) == MOST_MEMBERS
    with pytest.raises(CommitteeError, match=f"at most {MOST_MEMBERS} members, not {MOST_MEMBERS + 1}"):
        Committee.usual("limits", 1, [*names, "another"])
