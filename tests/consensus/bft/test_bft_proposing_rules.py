"""Tests of when a leader proposes, and of what its block contains. n2 leads round 1, and n3 leads round 2."""

from __future__ import annotations

from bft_solo import BLOCK, Solo

from consensus.bft.block import decode_block
from consensus.bft.messages import Batch, Certificates, Proposal


def test_a_leader_does_not_propose_in_a_round_that_it_has_given_up() -> None:
    solo = Solo("n2")
    for name in ("n3", "n4"):
        solo.give(name, solo.timeout(name, 1, solo.genesis_qc))
    # Its own timeout is not durable yet, so the round goes on.
    assert (solo.core.round, solo.core.state.safety.timeout_round) == (1, 1)
    assert solo.propose(b"x") is None
    assert solo.said(Proposal) == []


def test_a_proposal_after_a_round_that_was_given_up_contains_the_timeout_certificate() -> None:
    solo = Solo("n3")
    solo.propose(b"x")
    tc = solo.tc(1, solo.genesis_qc).encode()
    solo.give("n1", Certificates(solo.committee.epoch, b"", tc, b""))
    assert [(decode_block(proposal.block).round, proposal.tc) for proposal in solo.said(Proposal)] == [(2, tc)]


def test_a_leader_with_a_full_disk_pauses_and_then_proposes_an_empty_block() -> None:
    solo = Solo("n2")
    solo.core.disk_space(1, solo.clock, solo.out)
    solo.give("n3", Batch("n3", BLOCK, b"x"))
    assert solo.core.payloads.waiting
    solo.pass_time(solo.timing.idle - 1)
    assert solo.said(Proposal) == []
    solo.pass_time(1)
    assert [decode_block(proposal.block).payload for proposal in solo.said(Proposal)] == [()]


def test_a_leader_with_a_full_disk_does_not_pause_while_entries_wait_to_be_committed() -> None:
    solo = Solo("n3")
    first = solo.block(solo.genesis, 1, [b"x"])
    solo.show(first, payloads=[b"x"])
    solo.core.disk_space(0, solo.clock, solo.out)
    for name in ("n1", "n2", "n4"):
        solo.give(name, solo.vote(name, first))
    assert [decode_block(proposal.block).round for proposal in solo.said(Proposal)] == [2]
