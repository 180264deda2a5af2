"""Tests what a single BFT core does with certificates: which round it enters, how long it waits there, and what it requests."""

from __future__ import annotations

from dataclasses import replace

import pytest
from bft_solo import BLOCK, NO_MARKS, Solo

from consensus.bft.certificates import QuorumCertificate, TimeoutCertificate
from consensus.bft.messages import Batch, BlockRequest, Certificates
from consensus.bft.votes import WINDOW

ROUND, IDLE = NO_MARKS.round, NO_MARKS.idle


def tell(solo: Solo, qc: QuorumCertificate | None = None, tc: TimeoutCertificate | None = None) -> None:
    solo.give("n2", Certificates(solo.committee.epoch, qc.encode() if qc else b"", tc.encode() if tc else b"", b""))


def time_left(solo: Solo) -> int:
    """Returns the time until the node gives up its round."""
    return solo.core.rounds.pacemaker.deadline - solo.clock


@pytest.mark.parametrize("known", [False, True])
def test_a_certified_block_is_requested_only_if_it_is_missing(known: bool) -> None:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1)
    if known:
        solo.show(one)
    tell(solo, solo.qc(one))
    solo.pass_time(NO_MARKS.resend)
    assert any(type(message) is BlockRequest for _, message in solo.now) == (not known)


@pytest.mark.parametrize(("gave_up", "duration"), [(False, ROUND), (True, 2 * ROUND)])
def test_a_node_waits_longer_after_it_gave_up_a_round_whose_block_was_certified(gave_up: bool, duration: int) -> None:
    solo = Solo("n1")
    if gave_up:
        solo.pass_time(ROUND + IDLE)
    tell(solo, solo.qc(solo.block(solo.genesis, 1)))
    assert (solo.core.round, time_left(solo)) == (2, duration + IDLE)


@pytest.mark.parametrize("old", [1, 2])
def test_a_timeout_certificate_of_a_past_round_changes_neither_the_round_nor_its_deadline(old: int) -> None:
    solo = Solo("n1")
    tell(solo, tc=solo.tc(2, solo.genesis_qc))
    left = time_left(solo)
    tell(solo, tc=solo.tc(old, solo.genesis_qc))
    assert (solo.core.round, time_left(solo), solo.core.rounds.view_changes) == (3, left, 1)


@pytest.mark.parametrize(("waiting", "left"), [(False, ROUND + IDLE), (True, ROUND)])
def test_the_next_leader_gets_no_idle_time_while_a_batch_waits(waiting: bool, left: int) -> None:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1)
    solo.show(one)
    if waiting:
        solo.give("n2", Batch("n2", BLOCK, b"a"))
    tell(solo, solo.qc(one))
    assert (solo.core.round, time_left(solo)) == (2, left)


def test_the_next_leader_gets_no_idle_time_while_a_certified_mark_is_not_committed() -> None:
    # A mark is an entry without a batch, so no waiting batch can be the reason for the hurry.
    solo = Solo("n1", timing=replace(NO_MARKS, idle_heights=1))
    (one,) = solo.chain(1)
    assert (one.index, one.payload) == (1, ())
    tell(solo, solo.qc(one))
    assert (solo.core.round, time_left(solo)) == (2, ROUND)


@pytest.mark.parametrize(("rounds_later", "kept"), [(WINDOW, 1), (WINDOW + 1, 0)])
def test_an_own_vote_that_becomes_durable_late_counts_only_within_the_window(rounds_later: int, kept: int) -> None:
    solo = Solo("n1")
    solo.chain(1)
    tell(solo, tc=solo.tc(rounds_later, solo.genesis_qc))
    assert solo.core.round == 1 + rounds_later
    solo.sync()
    assert len(solo.core.rounds.votes) == kept
