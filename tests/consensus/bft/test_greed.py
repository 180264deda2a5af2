"""Tests how much work one Byzantine member can cause for the others: little before it is detected, and none for some time
after."""

import dataclasses
import itertools
from typing import Any

import pytest
from bft_chain import committee_of
from bft_solo import BLOCK, FOUR, NO_MARKS, Solo

from consensus.bft.block import MAX_ENCODED_BYTES, BlockError, batch_digest, decode_block, genesis
from consensus.bft.certificates import QuorumCertificate
from consensus.bft.committee import MAX_MEMBERS
from consensus.bft.core import INVALID_AT_ONCE, INVALID_EVERY_US
from consensus.bft.messages import Batch, BatchRequest, Certificates, Proposal, Timeout, Vote
from consensus.bft.storage import records
from consensus.core import EntryKind, RefusalCode

TIMING = dataclasses.replace(NO_MARKS, block_bytes=1000, batch_bytes=600)


class Judge:
    """Rejects batches that begin with "bad", and counts how often it is called."""

    def __init__(self) -> None:
        self.asked = 0

    def __call__(self, kind: int, payload: bytes) -> str | None:
        self.asked += 1
        return "bad" if payload.startswith(b"bad") else None


def asked_for(solo: Solo) -> set[bytes]:
    return {digest for _, m in solo.now if type(m) is BatchRequest for digest in m.digests}


def test_after_an_invalid_batch_a_members_unrequested_batches_are_ignored_for_some_time() -> None:
    judge = Judge()
    solo = Solo("n1", timing=TIMING, check=judge)
    solo.give("n2", Batch("n2", BLOCK, b"bad 0"))
    for number in range(50):
        solo.give("n2", Batch("n2", BLOCK, b"bad %d" % number))
        solo.give("n2", Batch("n2", BLOCK, b"good %d" % number))
    assert judge.asked == 1
    solo.give("n3", Batch("n3", BLOCK, b"good of another"))
    assert judge.asked == 2
    solo.clock += 10_000_001
    solo.give("n2", Batch("n2", BLOCK, b"good again"))
    assert solo.core.ledger.payloads.known(batch_digest(BLOCK, b"good again"))


def test_a_batch_that_a_block_needs_is_accepted_even_from_a_member_that_sent_an_invalid_one() -> None:
    """Otherwise one bad batch of a member would prevent its next valid block."""
    solo = Solo("n1", timing=TIMING, check=Judge())
    block = solo.block(solo.genesis, 1, [b"good"])
    solo.give(block.author, Batch(block.author, BLOCK, b"bad"))
    solo.show(block)
    solo.give(block.author, Batch(block.author, BLOCK, b"good"))
    assert solo.core.tree.get(block.digest) is not None


def test_a_block_with_an_invalid_batch_is_dropped_and_its_batches_are_no_longer_requested() -> None:
    judge = Judge()
    solo = Solo("n1", timing=TIMING, check=judge)
    block = solo.block(solo.genesis, 1, [b"bad", b"good"])
    solo.show(block)
    bad = batch_digest(BLOCK, b"bad")
    assert solo.core.sync.wants_batch(bad)
    solo.give(block.author, Batch(block.author, BLOCK, b"bad"))
    assert not solo.core.sync.wants_batch(bad)
    assert not solo.core.sync.wants_batch(batch_digest(BLOCK, b"good"))
    for _ in range(20):
        solo.give("n3", Batch("n3", BLOCK, b"bad"))
    assert judge.asked == 2, "n3's unrequested batch is checked once, and the next ones are ignored"


def test_a_requested_batch_is_recorded_under_its_sender_whatever_author_it_names() -> None:
    solo = Solo("n1", timing=TIMING)
    block = solo.block(solo.genesis, 1, [b"x"])
    solo.show(block)
    sender, named = (name for name in ("n2", "n3", "n4") if name != block.author)
    solo.give(sender, Batch(named, BLOCK, b"x"))
    assert solo.core.tree.get(block.digest) is not None
    recorded = records.batch(sender, BLOCK, b"x")
    assert recorded in solo.records
    assert recorded in solo.core.state_records(), "also in a new segment of the journal"


def test_a_proposal_that_is_refused_as_busy_uses_up_no_disk_space() -> None:
    solo = Solo("n1", timing=TIMING)
    solo.core.disk_space(700, solo.clock, solo.out)
    for _ in range(3):
        refusal = solo.core.propose([(int(EntryKind.NOOP), bytes(500))], solo.clock, solo.out)
        assert refusal is not None
        assert refusal.code == RefusalCode.BUSY
    assert solo.core.propose([(BLOCK, bytes(600))], solo.clock, solo.out) is None


def test_batches_of_a_block_are_not_requested_if_its_author_does_not_lead_the_round() -> None:
    solo = Solo("n1", timing=TIMING)
    right = solo.block(solo.genesis, 1).author
    other = next(name for name in ("n2", "n3", "n4") if name != right)
    solo.show(solo.block(solo.genesis, 1, [b"%d" % n for n in range(9)], author=other))
    solo.pass_time(2 * TIMING.resend)
    assert asked_for(solo) == set()
    assert solo.core.rejected["a block whose author does not lead its round"] == 1


def test_a_block_whose_batches_have_too_many_bytes_is_dropped() -> None:
    solo = Solo("n1", timing=TIMING)
    payloads = [b"%02d" % number + bytes(500) for number in range(20)]
    block = solo.block(solo.genesis, 1, payloads)
    solo.show(block)
    before = len(solo.records)
    for payload in payloads:
        solo.give(block.author, Batch(block.author, BLOCK, payload))
    taken = sum(len(data) for _, data in solo.records[before:])
    assert not solo.core.sync.pending
    assert not any(solo.core.sync.wants_batch(batch_digest(BLOCK, payload)) for payload in payloads)
    assert solo.core.rejected["a block whose batches have too many bytes"] == 1
    assert solo.core.tree.get(block.digest) is None
    # The batches themselves are valid. They wait in their author's queue and count against its limit.
    refused = [payload for payload in payloads if not solo.core.ledger.payloads.known(batch_digest(BLOCK, payload))]
    assert taken <= TIMING.author_bytes + TIMING.block_bytes
    assert refused == []


def test_a_block_with_a_single_batch_is_limited_only_by_the_batch_size() -> None:
    solo = Solo("n1", timing=dataclasses.replace(TIMING, block_bytes=100))
    block = solo.block(solo.genesis, 1, [bytes(500)])
    solo.show(block, payloads=[bytes(500)])
    assert solo.core.tree.get(block.digest) is not None


@pytest.mark.parametrize("size", [4, MAX_MEMBERS])
def test_data_that_is_too_long_for_a_block_is_refused_without_decoding_it(size: int) -> None:
    block = genesis(committee_of(size))
    assert len(block.encoded) < MAX_ENCODED_BYTES / 4
    with pytest.raises(BlockError, match=r"a block of 70,?000 bytes"):
        decode_block(bytes(70_000))
    solo = Solo("n1", timing=TIMING)
    names = itertools.cycle(("n2", "n3"))
    for _ in range(4):
        solo.give(next(names), Proposal(bytes(70_000), b"", bytes(64)))
    assert solo.core.rejected["malformed block"] == 4


@pytest.mark.parametrize("kind", ["vote", "timeout", "proposal", "certificate"])
def test_only_a_limited_number_of_invalid_signatures_per_second_is_verified(kind: str) -> None:
    """2,000 messages in a second, each with a different signature, so that a cache of results does not help."""
    solo = Solo("n1", timing=TIMING)
    one = solo.block(solo.genesis, 1)
    liar = one.author
    honest = [name for name in solo.committee.members if name not in (liar, "n1")]
    before = solo.keys.verified
    for number in range(2000):
        signature = number.to_bytes(64, "big")
        message: Any = {
            "vote": Vote(1, 1, one.digest, signature),
            "timeout": Timeout(1, 1, solo.genesis_qc.encode(), b"", signature),
            "proposal": Proposal(one.encoded, b"", signature),
            "certificate": Certificates(
                1, QuorumCertificate(1, one.digest, tuple((name, signature) for name in FOUR[:3])).encode(), b"", b""
            ),
        }[kind]
        solo.give(liar, message)
        solo.clock += 500
    assert 0 < solo.keys.verified - before <= 2 * (INVALID_AT_ONCE + 1_000_000 // INVALID_EVERY_US + 1)
    solo.give(honest[0], solo.timeout(honest[0], 1, solo.genesis_qc))
    assert honest[0] in solo.core.timeouts.given, "the other members are not ignored"
    solo.clock += INVALID_EVERY_US
    solo.give(liar, solo.timeout(liar, 1, solo.genesis_qc))
    assert liar in solo.core.timeouts.given, "after some time, a valid message of the liar counts again"
