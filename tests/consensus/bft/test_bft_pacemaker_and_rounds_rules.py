"""Tests of the deadline of a round, and of the proposals that a node remembers."""

from __future__ import annotations

import pytest
from bft_solo import Solo

from consensus.bft.pacemaker import Pacemaker
from consensus.bft.timing import Timing
from consensus.bft.votes import WINDOW
from consensus.core import NEVER

TIMING = Timing()


@pytest.mark.parametrize(("busy", "allowed"), [(True, TIMING.round), (False, TIMING.round + TIMING.idle)])
def test_a_leader_gets_the_idle_time_on_top_only_if_there_is_nothing_to_do(busy: bool, allowed: int) -> None:
    pacemaker = Pacemaker(TIMING)
    pacemaker.enter(2, busy, 1000)
    assert pacemaker.deadline == 1000 + allowed


def test_new_commands_bring_the_deadline_forward_unless_the_round_is_given_up() -> None:
    pacemaker = Pacemaker(TIMING)
    pacemaker.enter(2, False, 1000)
    pacemaker.hurry(2000)
    assert pacemaker.deadline == 2000 + TIMING.round
    pacemaker.gave_up()
    pacemaker.hurry(3000)
    assert pacemaker.deadline == NEVER


def test_only_the_first_block_that_an_author_proposes_in_a_round_is_accepted() -> None:
    rounds = Solo().core.rounds
    accepted = [rounds.add_proposal("n2", 1, digest, b"signed") for digest in (b"one", b"other", b"one")]
    assert accepted == [True, False, True]


def test_proposals_are_remembered_for_the_rounds_of_the_window_and_no_longer() -> None:
    rounds, last = Solo().core.rounds, 3 * WINDOW
    for round in range(1, last + 1):
        rounds.add_proposal("n2", round, b"one", b"signed")
    rounds.enter(last, 0, False, 0)
    remembered = [round for round in range(1, last + 1) if not rounds.add_proposal("n2", round, b"other", b"signed")]
    assert remembered == list(range(last - WINDOW, last + 1))
