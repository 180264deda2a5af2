"""Tests of which proposals, votes, timeouts and certificates a node uses, and of the reasons that it gives for the others."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from bft_solo import NO_MARKS, Solo

from consensus.bft.block import Block, make_block
from consensus.bft.certificates import Checkpoint, CheckpointCertificate
from consensus.bft.messages import Blocks, Certificates, Timeout
from consensus.bft.signing import checkpoint_statement
from consensus.bft.votes import WINDOW


def altered(block: Block, epoch: int, round: int) -> Block:
    """Returns a block like `block`, with an epoch and a round that an honest leader may never choose."""
    return make_block(
        epoch, round, block.height, block.author, block.justify, block.payload,
        block.index, block.weight, block.mark, block.marked, block.standing, block.schedule,
    )  # fmt: skip


def in_round(round: int) -> Solo:
    """Returns a core that has entered `round` because the round before was given up. It has no blocks."""
    solo = Solo()
    solo.give("n2", Certificates(1, b"", solo.tc(round - 1, solo.genesis_qc).encode(), b""))
    assert solo.core.round == round
    return solo


def helped(solo: Solo) -> list[str]:
    """Returns the members to which the core has sent its certificates."""
    return [dest for dest, message in solo.now if type(message) is Certificates]


def assert_rejected(solo: Solo, sender: str, message: Any, reason: str) -> None:
    """Check that a message is rejected for this reason and has no other effect."""
    round = solo.core.round
    solo.give(sender, message)
    assert solo.core.rejected == {reason: 1}
    assert solo.core.round == round
    assert solo.now == solo.wait == solo.records == []


# ----------------------------------------------------------------------------------------------------------- proposals


def test_a_member_cannot_propose_a_block_in_the_name_of_the_leader() -> None:
    solo = Solo()
    block = solo.block(solo.genesis, 1)
    signed_by_n3 = solo.proposal(replace(block, author="n3"))  # the encoded block still names the leader
    assert_rejected(solo, "n3", signed_by_n3, "a proposal whose sender is not the block's author")


def test_a_proposal_of_another_epoch_is_rejected() -> None:
    solo = Solo()
    block = altered(solo.block(solo.genesis, 1), epoch=2, round=1)
    assert_rejected(solo, block.author, solo.proposal(block), "a proposal of another epoch")


@pytest.mark.parametrize("round", [1, 2])
def test_a_proposal_must_be_of_a_later_round_than_its_parent(round: int) -> None:
    solo = Solo()
    block = altered(solo.block(solo.block(solo.genesis, 2), 3, author="n4"), epoch=1, round=round)
    assert_rejected(solo, "n4", solo.proposal(block), "a proposal whose round is not above its parent's")


@pytest.mark.parametrize("given_up", [None, 1, 3])
def test_a_proposal_that_skips_rounds_needs_the_timeout_certificate_of_the_previous_round(given_up: int | None) -> None:
    solo = Solo()
    block = solo.block(solo.genesis, 3)
    tc = solo.tc(given_up, solo.genesis_qc) if given_up else None
    assert_rejected(solo, block.author, solo.proposal(block, tc), "a proposal without a certificate of the previous round")


@pytest.mark.parametrize(
    ("age", "kept", "helps"), [(0, True, False), (1, True, True), (WINDOW, True, True), (WINDOW + 1, False, True)]
)
def test_a_late_leader_is_sent_certificates_and_its_block_is_kept_only_within_the_window(
    age: int, kept: bool, helps: bool
) -> None:
    solo = in_round(2 + age)
    block = solo.block(solo.genesis, 2)
    solo.show(block, solo.tc(1, solo.genesis_qc))
    assert (solo.core.tree.get(block.digest) is not None) == kept
    assert helped(solo) == ([block.author] if helps else [])


def test_a_block_that_is_proposed_again_is_not_recorded_again() -> None:
    solo = in_round(2)  # too late to vote for the block
    block = solo.block(solo.genesis, 1)
    solo.show(block)
    assert solo.records
    solo.sync()
    solo.show(block)
    assert solo.records == []


@pytest.mark.parametrize(("room", "kept"), [(0, False), (1000, True)])
def test_a_node_with_many_pending_blocks_keeps_another_proposal_only_if_its_disk_has_room(room: int, kept: bool) -> None:
    solo = Solo()
    blocks = [solo.block(solo.genesis, 1, [b"this batch never arrives"])]
    for round in range(2, 257):
        blocks.append(solo.block(blocks[-1], round))
    solo.give("n2", Certificates(1, solo.qc(blocks[-1]).encode(), b"", b""))
    solo.give("n2", Blocks([block.encoded for block in reversed(blocks)]))
    solo.core.disk_space(room, solo.clock, solo.out)
    proposed = solo.block(blocks[-1], 257)
    solo.show(proposed)
    assert len(solo.core.sync.pending) == len(blocks) + kept


# --------------------------------------------------------------------------------------------------------------- votes


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"epoch": 2}, "a vote of another epoch"),
        ({"block": bytes(31)}, "a vote whose digest or signature has the wrong length"),
        ({"block": bytes(33)}, "a vote whose digest or signature has the wrong length"),
        ({"signature": bytes(63)}, "a vote whose digest or signature has the wrong length"),
        ({"signature": bytes(65)}, "a vote whose digest or signature has the wrong length"),
    ],
)
def test_a_vote_of_another_epoch_or_with_a_field_of_the_wrong_length_is_rejected(change: dict[str, Any], reason: str) -> None:
    solo = Solo()
    vote = solo.vote("n2", solo.block(solo.genesis, 1))
    assert_rejected(solo, "n2", replace(vote, **change), reason)


@pytest.mark.parametrize(("ahead", "counted"), [(WINDOW, True), (WINDOW + 1, False)])
def test_votes_for_later_rounds_count_up_to_the_end_of_the_window(ahead: int, counted: bool) -> None:
    solo = Solo()
    block = solo.block(solo.genesis, solo.core.round + ahead)
    for name in ("n2", "n3", "n4"):
        solo.give(name, solo.vote(name, block))
    assert (solo.core.high_qc.block == block.digest) == counted


# ------------------------------------------------------------------------------------------------------------ timeouts


def test_a_timeout_of_another_epoch_is_rejected() -> None:
    solo = Solo()
    assert_rejected(solo, "n2", replace(solo.timeout("n2", 1, solo.genesis_qc), epoch=2), "a timeout of another epoch")


@pytest.mark.parametrize("certified", [1, 2])
def test_the_quorum_certificate_in_a_timeout_must_be_of_an_earlier_round(certified: int) -> None:
    solo = Solo()
    timeout = solo.timeout("n2", 1, solo.qc(solo.block(solo.genesis, certified)))
    assert_rejected(solo, "n2", timeout, "a timeout whose quorum certificate is not of an earlier round")


def test_a_timeout_of_a_later_round_needs_a_certificate_of_the_round_before_it() -> None:
    solo = Solo()
    timeout = solo.timeout("n2", 2, solo.genesis_qc)
    assert_rejected(solo, "n2", timeout, "a timeout without a certificate of the previous round")


def test_timeouts_of_the_current_round_count_without_a_certificate_of_the_round_before() -> None:
    solo = in_round(2)
    for name in ("n2", "n3"):
        solo.give(name, solo.timeout(name, 2, solo.genesis_qc))
    assert [timeout.round for timeout in solo.said(Timeout)] == [2]


def test_the_certificate_in_a_timeout_that_is_counted_already_is_not_verified() -> None:
    solo = in_round(2)
    timeout = solo.timeout("n2", 2, solo.genesis_qc)
    solo.give("n2", timeout)
    verified = solo.keys.verified
    solo.give("n2", replace(timeout, high_qc=solo.qc(solo.block(solo.genesis, 1)).encode()))
    assert solo.keys.verified == verified
    assert not solo.core.rejected


def test_the_signature_of_a_counted_timeout_is_invalid_for_a_later_round() -> None:
    solo = Solo()
    timeout = solo.timeout("n2", 1, solo.genesis_qc)
    solo.give("n2", timeout)
    assert_rejected(solo, "n2", replace(timeout, round=2), "a timeout with an invalid signature")


# -------------------------------------------------------------------------------------------------------- certificates


def test_certificates_of_another_epoch_are_rejected() -> None:
    solo = Solo()
    message = Certificates(2, b"", solo.tc(1, solo.genesis_qc).encode(), b"")
    assert_rejected(solo, "n2", message, "certificates of another epoch")


def test_a_message_with_certificates_need_not_contain_a_checkpoint_even_if_this_node_has_one() -> None:
    solo = Solo(timing=replace(NO_MARKS, snapshot_bytes=200))
    block = solo.block(solo.genesis, 1, [bytes(300)])
    checkpoint = Checkpoint(block.height, block.round, block.digest, block.index, bytes(32), b"d" * 32, b"r" * 32, 50)
    statement = checkpoint_statement(solo.committee, checkpoint.body())
    signatures = tuple((name, solo.notary.keyring(name).sign(statement)) for name in ("n2", "n3", "n4"))
    solo.give("n2", Certificates(1, b"", b"", CheckpointCertificate(checkpoint, block.encoded, signatures).encode()))
    solo.give("n3", Certificates(1, solo.qc(block).encode(), b"", b""))
    assert (solo.core.round, solo.core.observe().certified_snapshot) == (2, block.index)
    assert not solo.core.rejected
