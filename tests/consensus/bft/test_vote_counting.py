"""Tests how a single BFT core turns votes into certificates, and which certificates commit a block. The tests play the other
members."""

import dataclasses

from bft_solo import BLOCK, FOUR, NO_MARKS, Solo

from consensus.bft.block import decode_block
from consensus.bft.certificates import decode_qc
from consensus.bft.messages import Batch, Blocks, Certificates, Proposal, Vote
from consensus.bft.votes import WINDOW_ROUNDS
from consensus.core import entry_payload


def test_a_node_counts_its_own_vote_only_when_the_vote_is_durable() -> None:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1)
    solo.show(one)
    for name in ("n2", "n3"):
        solo.give(name, solo.vote(name, one))
    assert solo.core.high_qc.round == 0
    solo.sync()
    assert solo.core.high_qc.round == 1
    assert solo.core.round == 2


def test_a_node_does_not_count_its_own_vote_when_only_an_earlier_write_is_durable() -> None:
    solo = Solo("n1")
    solo.give("n2", Batch("n2", BLOCK, b"a"))
    first = solo.out.ticket
    one = solo.block(solo.genesis, 1)
    solo.show(one)
    assert solo.out.ticket > first
    for name in ("n2", "n3"):
        solo.give(name, solo.vote(name, one))
    solo.core.persisted(first, solo.clock, solo.out)
    assert solo.core.high_qc.round == 0
    solo.core.persisted(solo.out.ticket, solo.clock, solo.out)
    assert solo.core.high_qc.round == 1


def test_a_vote_that_arrives_twice_counts_once() -> None:
    """In one system a duplicate vote prevented a certificate, and in another it stopped the node."""
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1)
    solo.show(one)
    for _ in range(3):
        solo.give("n2", solo.vote("n2", one))
    solo.sync()
    assert solo.core.high_qc.round == 0
    solo.give("n3", solo.vote("n3", one))
    assert solo.core.high_qc.round == 1
    solo.give("n4", solo.vote("n4", one))
    solo.give("n2", solo.vote("n2", one))
    assert solo.core.high_qc.round == 1


def test_a_second_vote_for_another_block_does_not_replace_the_first_and_is_evidence() -> None:
    solo = Solo("n1")
    one, other = solo.block(solo.genesis, 1), solo.block(solo.genesis, 1, [b"x"])
    solo.show(one)
    solo.sync()
    solo.give("n2", solo.vote("n2", one))
    solo.give("n2", solo.vote("n2", other))
    solo.give("n3", solo.vote("n3", one))
    assert decode_qc(solo.core.state.last_signed.high_qc).block == one.digest
    (proof,) = solo.core.observe().facts["evidence"]
    assert (proof["node"], proof["kind"]) == ("n2", "vote")


def test_a_vote_with_an_invalid_signature_does_not_block_a_valid_one_of_its_sender() -> None:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1)
    solo.show(one)
    solo.sync()
    good = solo.vote("n2", one)
    solo.give("n2", Vote(good.epoch, 1, one.digest, bytes(64)))
    solo.give("n3", solo.vote("n3", one))
    assert solo.core.high_qc.round == 0
    solo.give("n2", good)
    assert solo.core.high_qc.round == 1
    assert solo.core.observe().facts["evidence"] == []


def test_votes_are_kept_only_for_rounds_near_the_current_one() -> None:
    solo = Solo("n1")
    block = solo.block(solo.genesis, 1)
    for round in range(1, 2_000):
        for name in FOUR[1:]:
            solo.give(name, Vote(1, round, block.digest, bytes([round % 256]) * 64))
            solo.give(name, Vote(1, round, bytes(32), bytes(64)))
    assert len(solo.core.votes) <= 3 * (2 * WINDOW_ROUNDS + 1)


def test_votes_of_rounds_that_are_over_are_forgotten() -> None:
    solo = Solo("n1")
    parent = solo.genesis
    for round in range(1, 60):
        block = solo.block(parent, round)
        if block.author != "n1":
            solo.show(block)
        for name in FOUR[1:]:
            solo.give(name, solo.vote(name, block))
        if block.author == "n1":
            solo.give("n2", Certificates(1, solo.qc(block).encode(), b"", b""))
            solo.give("n2", Blocks([block.encoded]))
        solo.sync()
        parent = block
    assert solo.core.round == 60
    assert len(solo.core.votes) <= 4 * (WINDOW_ROUNDS + 2)


def test_no_signature_is_verified_twice() -> None:
    solo = Solo("n1")
    blocks = solo.chain(1, 2)
    before = solo.keys.verified
    for name in ("n2", "n3", "n4"):
        solo.give(name, solo.vote(name, blocks[1]))
    solo.sync()
    assert solo.core.high_qc.round == 2
    grown = solo.keys.verified - before
    assert grown <= 3
    # The next block contains a certificate with the same votes in a different encoding.
    before = solo.keys.verified
    qc = solo.qc(blocks[1], ["n2", "n3", "n4"])
    solo.show(solo.block(blocks[1], 3, justify=qc))
    assert solo.keys.verified - before <= 2, "one for the proposal, one for a vote that was not needed before"
    assert solo.core.round == 3


def test_a_leader_puts_late_votes_into_the_certificate_that_it_extends() -> None:
    solo = Solo("n3", timing=dataclasses.replace(NO_MARKS, idle=50_000))
    one = solo.block(solo.genesis, 1)
    assert solo.core.leader(one, 2) == "n3"
    solo.show(one)
    solo.sync()
    for name in ("n1", "n2", "n4"):
        solo.give(name, solo.vote(name, one))
    solo.pass_time(60_000)
    (proposal,) = solo.said(Proposal)
    assert [name for name, _ in decode_block(proposal.block).parent.votes] == ["n1", "n2", "n3", "n4"]


def test_a_vote_for_the_first_block_does_not_spoil_the_certificate_of_the_next_proposal() -> None:
    leader = next(name for name in FOUR if Solo(name).core.leader(Solo(name).genesis, 1) == name)
    solo = Solo(leader, timing=dataclasses.replace(NO_MARKS, idle=50_000))
    other = next(name for name in FOUR if name != leader)
    solo.give(other, solo.vote(other, solo.genesis))
    solo.pass_time(60_000)
    (proposal,) = solo.said(Proposal)
    assert decode_block(proposal.block).parent.votes == (), "the others would refuse any votes of round 0"


def test_a_certified_child_commits_its_parent_only_if_it_is_of_the_next_round() -> None:
    solo = Solo("n1")
    solo.give("n2", Batch("n2", BLOCK, b"a"))
    one = solo.block(solo.genesis, 1, [b"a"])
    solo.show(one)
    solo.sync()
    three = solo.block(one, 3)
    solo.show(three, solo.tc(2, solo.qc(one)))
    solo.sync()
    for name in FOUR[1:]:
        solo.give(name, solo.vote(name, three))
    solo.sync()
    assert solo.core.high_qc.round == 3
    assert solo.committed == [], "both are certified, but a round lies between them"
    four = solo.block(three, 4)
    if four.author != "n1":
        solo.show(four)
    solo.sync()
    for name in FOUR[1:]:
        solo.give(name, solo.vote(name, four))
    solo.sync()
    assert [entry_payload(entry) for entry in solo.committed] == [b"a"], (
        "the block `three` is committed together with its ancestors"
    )


def test_entries_are_delivered_only_when_they_are_durable_on_this_node() -> None:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1, [b"a"])
    solo.show(one, payloads=[b"a"])
    two = solo.block(one, 2)
    solo.show(two)
    for name in FOUR[1:]:
        solo.give(name, solo.vote(name, two))
    assert solo.core.observe().commit_index == 1
    assert solo.committed == []
    solo.sync()
    assert [entry_payload(entry) for entry in solo.committed] == [b"a"]
