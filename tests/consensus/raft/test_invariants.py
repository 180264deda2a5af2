"""Tests of the checks with which a Raft server notices that it has broken one of its own invariants."""

import pytest
from raft_solo import Solo, entries

from consensus.raft import SafetyViolation


@pytest.mark.parametrize("term", [2, 3])
def test_entering_a_term_that_is_not_a_later_one_is_a_safety_violation(term: int) -> None:
    solo = Solo()
    solo.follow(3)
    with pytest.raises(SafetyViolation, match=f"term {term} does not come after 3"):
        solo.core.state.enter_term(term, None, solo.clock, solo.out)


def test_voting_for_a_second_candidate_in_a_term_is_a_safety_violation() -> None:
    solo = Solo()
    solo.follow(3)
    solo.core.state.vote("n2", solo.clock, solo.out)
    with pytest.raises(SafetyViolation, match="voted for n2 in term 3, not n3"):
        solo.core.state.vote("n3", solo.clock, solo.out)


@pytest.mark.parametrize(("delivered", "commit", "durable"), [(2, 1, 2), (2, 2, 1), (2, 3, 2), (2, 2, 3)])
def test_delivering_too_much_or_an_index_beyond_the_log_is_a_safety_violation(delivered: int, commit: int, durable: int) -> None:
    solo = Solo()
    solo.follow(1, entries(1, 1), commit=2)
    state = solo.core.state
    state.delivered_index, state.commit_index, state.durable_index = delivered, commit, durable
    with pytest.raises(SafetyViolation, match=f"delivered {delivered}, commit {commit}, durable {durable}, last 2"):
        state.check()


def test_a_match_index_that_is_not_below_the_next_index_is_a_safety_violation() -> None:
    solo = Solo()
    solo.lead()
    leading = solo.core.leading
    assert leading is not None
    leading.progress["n3"].match_index = leading.progress["n3"].next_index
    with pytest.raises(SafetyViolation, match="match_index of n3 is not below its next_index"):
        leading.check()
