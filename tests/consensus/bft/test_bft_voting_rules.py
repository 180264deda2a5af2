"""Tests when a node signs votes and timeouts, what the safety rules remember, and what the node sends and counts again."""

from __future__ import annotations

import pytest
from bft_solo import NO_MARKS, Solo

from consensus.bft import rules
from consensus.bft.messages import Proposal, Timeout, Vote
from consensus.bft.pacemaker import Pacemaker
from consensus.bft.persistent import PersistentState
from consensus.bft.recorder import Recorder
from consensus.bft.timing import SafetyViolation
from consensus.bft.tree import Tree
from consensus.bft.voting import Voting
from consensus.core import NEVER, Out


class Voter:
    """The `Voting` of the leader of round 1, with one peer. `block` is its block, which is in the tree. `solo` only makes blocks
    and certificates."""

    def __init__(self) -> None:
        self.solo = solo = Solo("n2")
        self.state = PersistentState(solo.committee)
        self.pacemaker = Pacemaker(NO_MARKS)
        self.tree = Tree(solo.genesis)
        self.block = solo.block(solo.genesis, 1, author="n2")
        self.placed = self.tree.add(self.block, self.tree.root, (), 0)
        self.out = Out()
        self.restart(1)

    def restart(self, round: int) -> None:
        """Enter a round with a new `Voting`, which knows only the persistent state."""
        solo = self.solo
        self.voting = Voting(
            solo.committee, ("n1",), solo.keys, self.state, self.pacemaker, self.tree, Recorder(self.tree), solo.core.leader, 0
        )
        self.pacemaker.enter(round, False, 0)

    def resent(self) -> list[type]:
        out = Out()
        self.voting.resend(out)
        return [type(message) for _, message in out.wait]


def test_a_lower_certificate_does_not_lower_the_preferred_round() -> None:
    safety = rules.Safety()
    rules.see(safety, 5)
    rules.see(safety, 4)
    assert safety.preferred_round == 5


def test_a_node_may_give_up_the_round_of_its_last_vote_but_no_earlier_one() -> None:
    safety = rules.Safety(voted_round=5)
    with pytest.raises(SafetyViolation, match="voted in a later one"):
        rules.give_up(safety, 4, 3)
    rules.give_up(safety, 5, 3)
    assert safety.timeout_round == 5


@pytest.mark.parametrize(("round", "votes"), [(1, 1), (2, 0)])
def test_a_node_votes_only_for_a_block_of_the_current_round(round: int, votes: int) -> None:
    voter = Voter()
    voter.pacemaker.enter(round, False, 0)
    voter.voting.vote_if_allowed(voter.placed, None, 0, voter.out)
    assert len(voter.out.wait) == votes


def test_a_node_does_not_vote_for_the_root_of_its_tree() -> None:
    voter = Voter()
    voter.voting.vote_if_allowed(voter.tree.restart(voter.block), None, 0, voter.out)
    assert not voter.out.wait


def test_giving_up_a_round_again_signs_nothing() -> None:
    voter = Voter()
    for _ in range(2):
        voter.voting.give_up(0, voter.out)
    assert (voter.solo.keys.signed, voter.out.ticket, len(voter.out.wait)) == (1, 1, 1)


def test_a_timeout_contains_the_timeout_certificate_that_ended_the_previous_round() -> None:
    # Without it, a member that is still in the previous round would have to reject the timeout.
    voter = Voter()
    tc = voter.solo.tc(1, voter.solo.genesis_qc)
    voter.state.see_tc(tc, tc.encode())
    voter.pacemaker.enter(2, False, 0)
    voter.voting.give_up(0, voter.out)
    assert voter.out.wait == [("n1", voter.solo.timeout("n2", 2, voter.solo.genesis_qc, tc))]


@pytest.mark.parametrize(("committed_round", "counted"), [(0, True), (1, False), (2, False)])
def test_after_a_restart_the_last_vote_counts_again_unless_its_round_is_committed(committed_round: int, counted: bool) -> None:
    voter = Voter()
    voter.voting.vote_if_allowed(voter.placed, None, 0, voter.out)
    voter.restart(4)
    voter.voting.restart(committed_round)
    assert voter.voting.next_durable() == (voter.solo.vote("n2", voter.block) if counted else None)


@pytest.mark.parametrize(("round", "given_up"), [(1, True), (2, False)])
def test_after_a_restart_the_last_timeout_gives_up_only_its_own_round(round: int, given_up: bool) -> None:
    voter = Voter()
    voter.voting.give_up(0, voter.out)
    voter.restart(round)
    voter.voting.restart(0)
    assert (voter.pacemaker.deadline == NEVER) == given_up
    assert (voter.voting.next_durable() is not None) == given_up


@pytest.mark.parametrize(("round", "resent"), [(1, [Proposal, Vote, Timeout]), (2, [Vote]), (3, [])])
def test_a_node_resends_its_messages_of_this_round_and_its_vote_of_the_previous_one(round: int, resent: list[type]) -> None:
    voter = Voter()
    voter.voting.propose(voter.block, 0, None, 0, voter.out)
    voter.voting.give_up(0, voter.out)
    voter.pacemaker.enter(round, False, 0)
    assert voter.resent() == resent


def test_a_proposal_is_not_resent_when_an_installed_state_has_replaced_its_block() -> None:
    voter = Voter()
    voter.voting.propose(voter.block, 0, None, 0, voter.out)
    voter.tree.restart(voter.solo.block(voter.block, 2))
    assert voter.resent() == [Vote]
