"""Tests of the deadline of a round."""

import pytest

from consensus.bft.pacemaker import Pacemaker
from consensus.bft.policy.waits import Waits
from consensus.bft.timing import Timing
from consensus.core import NEVER

TIMING = Timing()


@pytest.mark.parametrize(("busy", "allowed"), [(True, TIMING.round), (False, TIMING.round + TIMING.idle)])
def test_a_leader_gets_the_idle_time_on_top_only_if_there_is_nothing_to_do(busy: bool, allowed: int) -> None:
    pacemaker = Pacemaker(Waits(TIMING))
    pacemaker.enter(2, busy, 1000)
    assert pacemaker.deadline == 1000 + allowed


def test_new_commands_bring_the_deadline_forward_unless_the_round_is_given_up() -> None:
    pacemaker = Pacemaker(Waits(TIMING))
    pacemaker.enter(2, False, 1000)
    pacemaker.hurry(2000)
    assert pacemaker.deadline == 2000 + TIMING.round
    pacemaker.gave_up()
    pacemaker.hurry(3000)
    assert pacemaker.deadline == NEVER
