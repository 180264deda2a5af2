"""Tests of the votes and proposals of a single BFT node: which blocks it votes for, which it must not vote for, and which it
proposes. The tests play the other members."""

import dataclasses

import pytest
from bft_solo import BLOCK, FOUR, NO_MARKS, Solo

from consensus.bft.block import batch_digest, make_block
from consensus.bft.certificates import QuorumCertificate
from consensus.bft.committee import Committee
from consensus.bft.messages import Batch, BatchRequest, Proposal, Timeout, Vote
from consensus.bft.pacemaker import Pacemaker
from consensus.bft.storage.ledger import Ledger
from consensus.bft.voter import Voter
from consensus.core import NEVER, Out


def rounds(votes: list[Vote]) -> list[int]:
    return [vote.round for vote in votes]


def test_a_node_sends_its_vote_to_all_members_when_the_vote_is_durable() -> None:
    solo = Solo("n1")
    solo.show(solo.block(solo.genesis, 1))
    assert [dest for dest, message in solo.wait if type(message) is Vote] == ["n2", "n3", "n4"]
    assert not [message for _, message in solo.now if type(message) is Vote]
    assert solo.records


def test_a_leader_with_two_blocks_in_a_round_gets_one_vote_and_leaves_evidence() -> None:
    solo = Solo("n1")
    first, second = solo.block(solo.genesis, 1), solo.block(solo.genesis, 1, [b"other"])
    solo.show(first)
    solo.show(second, payloads=[b"other"])
    assert {vote.block for vote in solo.said(Vote)} == {first.digest}
    (proof,) = solo.core.observe().facts["evidence"]
    assert (proof["node"], proof["round"], proof["kind"]) == (first.author, 1, "proposal")
    assert proof["first"] != proof["second"]


def test_after_a_repeated_proposal_a_node_resends_its_vote_without_signing_again() -> None:
    solo = Solo("n1")
    block = solo.block(solo.genesis, 1)
    solo.show(block)
    before = solo.keys.signed
    solo.show(block)
    votes = [message for _, message in solo.wait if type(message) is Vote]
    assert len(votes) == 4
    assert all(vote == votes[0] for vote in votes)
    assert solo.keys.signed == before


def test_a_proposal_that_its_author_did_not_sign_or_did_not_send_is_ignored() -> None:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1)
    two = solo.block(one, 2)
    good = solo.proposal(two)
    solo.give(two.author, Proposal(good.block, good.tc, bytes(64)))
    assert not solo.said(Vote)
    assert solo.core.high_qc.round == 0, "a certificate from a message with an invalid signature was used"
    solo.give("n4", good)
    assert not solo.said(Vote), "a proposal counts only if its author has sent it"
    assert sum(solo.core.rejected.values()) == 2


def test_a_block_whose_author_does_not_lead_the_round_gets_no_vote() -> None:
    solo = Solo("n1")
    right = solo.block(solo.genesis, 1).author
    wrong = next(name for name in FOUR[1:] if name != right)
    solo.show(solo.block(solo.genesis, 1, author=wrong))
    assert not solo.said(Vote)


def test_a_block_with_a_wrong_value_in_a_computed_field_gets_no_vote() -> None:
    solo = Solo("n1")
    good = solo.block(solo.genesis, 1)
    bad = make_block(good.epoch, 1, 1, good.author, good.justify, (), 7, good.weight, 0, (0, 0), good.standing, good.schedule)
    solo.show(bad)
    assert not solo.said(Vote)
    assert solo.core.observe().last_index == 0


@pytest.mark.parametrize("forged", ["empty", "too few", "doubled", "strangers", "other block"])
def test_a_block_whose_certificate_lacks_a_quorum_of_valid_votes_gets_no_vote(forged: str) -> None:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1)
    solo.show(one)
    votes = solo.qc(one).votes
    other = solo.block(solo.genesis, 1, [b"x"])
    bad = {
        "empty": (),
        "too few": votes[:2],
        "doubled": (votes[0], votes[1], votes[1]),
        "strangers": (*votes[:2], ("n9", votes[2][1])),
        "other block": solo.qc(other).votes,
    }[forged]
    block = solo.block(one, 2, justify=QuorumCertificate(1, one.digest, bad))
    solo.show(block)
    assert rounds(solo.said(Vote)) == [1]
    assert solo.core.high_qc.round == 0


def test_a_block_that_skips_a_round_needs_a_timeout_certificate_of_the_round_before() -> None:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1)
    solo.show(one)
    three = solo.block(one, 3)
    solo.show(three)
    assert rounds(solo.said(Vote)) == [1]
    solo.show(three, solo.tc(1, solo.genesis_qc))
    assert rounds(solo.said(Vote)) == [1]
    solo.show(three, solo.tc(2, solo.qc(one)))
    assert rounds(solo.said(Vote)) == [1, 3]


def test_a_block_gets_no_vote_if_a_member_that_gave_up_knows_a_higher_certificate() -> None:
    """The literature calls this a hidden lock: a member that has given up the previous round knows a higher certificate than that
    of the parent which the leader chose."""
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1)
    solo.show(one)
    solo.show(solo.block(solo.genesis, 3), solo.tc(2, solo.qc(one)))
    assert solo.core.round == 3
    assert rounds(solo.said(Vote)) == [1]
    solo.show(solo.block(one, 5), solo.tc(4, solo.qc(one)))
    assert rounds(solo.said(Vote)) == [1, 5]


def test_a_vote_for_a_block_that_is_never_certified_does_not_prevent_later_votes() -> None:
    """A vote must not lock the node: if nobody else votes for that block, the node must be able to vote for another one later.
    Tendermint needs a rule for unlocking to avoid this problem."""
    solo = Solo("n1")
    solo.show(solo.block(solo.genesis, 1))
    other = solo.block(solo.genesis, 2, [b"other"])
    solo.show(other, solo.tc(1, solo.genesis_qc), [b"other"])
    assert rounds(solo.said(Vote)) == [1, 2]


def test_a_node_does_not_vote_in_a_round_that_it_has_given_up() -> None:
    solo = Solo("n1")
    solo.pass_time(2_000_000)
    assert solo.said(Timeout)[0].round == 1
    solo.show(solo.block(solo.genesis, 1))
    assert not solo.said(Vote)


def test_votes_timeouts_and_proposals_of_another_epoch_or_cluster_are_ignored() -> None:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1)
    solo.show(one)
    solo.sync()
    for other in (Committee("solo", 2, FOUR, 1, 1), Committee("elsewhere", 1, FOUR, 1, 1)):
        there = Solo("n1", committee=other)
        foreign = there.block(there.genesis, 1)
        solo.give(foreign.author, there.proposal(foreign))
        for name in FOUR[1:]:
            vote = there.vote(name, one)
            solo.give(name, Vote(1, vote.round, vote.block, vote.signature))
            solo.give(name, vote)
            timeout = there.timeout(name, 1, there.genesis_qc)
            solo.give(name, Timeout(1, 1, solo.genesis_qc.encode(), b"", timeout.signature))
    assert (solo.core.high_qc.round, solo.core.round) == (0, 1)
    assert solo.core.timeouts.given == {}
    for name in ("n2", "n3"):  # valid votes still count
        solo.give(name, solo.vote(name, one))
    assert solo.core.high_qc.round == 1


def test_the_signature_of_a_timeout_is_invalid_for_a_vote_and_the_reverse() -> None:
    """A real system had a bug in which two phases signed the same bytes."""
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1)
    solo.show(one)
    solo.sync()
    for name in ("n2", "n3", "n4"):
        as_vote = solo.timeout(name, 1, solo.genesis_qc).signature
        solo.give(name, Vote(1, 1, one.digest, as_vote))
        solo.give(name, Timeout(1, 1, solo.genesis_qc.encode(), b"", solo.vote(name, one).signature))
    assert (solo.core.high_qc.round, solo.core.round, solo.core.timeouts.given) == (0, 1, {})


def test_a_node_votes_only_after_it_has_stored_all_batches_of_the_block() -> None:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1, [b"a", b"b"])
    solo.show(one)
    assert not solo.said(Vote)
    solo.pass_time(solo.timing.resend // 4)
    asked = [(dest, m) for dest, m in solo.now if type(m) is BatchRequest]
    assert asked[0] == (one.author, BatchRequest([batch_digest(BLOCK, b"a"), batch_digest(BLOCK, b"b")]))
    solo.give("n3", Batch("n2", BLOCK, b"b"))
    assert not solo.said(Vote)
    solo.give("n3", Batch("n2", BLOCK, b"a"))
    assert rounds(solo.said(Vote)) == [1]
    batches = [record for record in solo.journal + solo.records if record[0] == 1]
    assert len(batches) == 2, "both batches are recorded, with the vote"


def test_an_unrequested_batch_is_accepted_only_from_its_author() -> None:
    solo = Solo("n1")
    solo.give("n3", Batch("n2", BLOCK, b"a"))
    solo.give("n3", Batch("n3", 2, b"a mark"))  # marks (entries of kind 2 or 3) are never batches
    solo.give("n3", Batch("n3", 3, b"a mark"))
    assert not solo.core.ledger.payloads.waiting
    assert not solo.records
    solo.give("n2", Batch("n2", BLOCK, b"a"))
    assert solo.core.ledger.payloads.waiting


def test_a_batch_that_the_check_refuses_is_not_stored_and_its_block_gets_no_vote() -> None:
    solo = Solo("n1", check=lambda kind, payload: "bad" if payload == b"bad" else None)
    one = solo.block(solo.genesis, 1, [b"bad"])
    solo.show(one, payloads=[b"bad"])
    solo.pass_time(250_000)
    solo.give(one.author, Batch(one.author, BLOCK, b"bad"))
    assert not solo.said(Vote)
    assert not solo.core.ledger.payloads.known(batch_digest(BLOCK, b"bad"))


def test_a_leader_sends_new_batches_to_all_members_at_once_and_proposes_them() -> None:
    solo = Solo("n2")
    assert solo.propose(b"a", b"b") is None
    assert [m.payload for m in solo.said(Batch, "now")] == [b"a", b"b"]
    assert len(solo.said(Proposal)) == 1
    assert solo.said(Vote)[0].round == 1, "the leader votes for its own block"
    assert not solo.said(Proposal, "now")


def test_a_leader_without_batches_waits_before_it_proposes_an_empty_block() -> None:
    solo = Solo("n2")
    assert not solo.said(Proposal)
    solo.pass_time(solo.timing.idle - 1)
    assert not solo.said(Proposal)
    solo.pass_time(1)
    assert len(solo.said(Proposal)) == 1


def test_a_batch_is_refused_and_not_sent_if_too_many_bytes_wait_to_be_ordered() -> None:
    solo = Solo("n1", timing=dataclasses.replace(NO_MARKS, author_bytes=2_000))
    assert solo.propose(b"x" * 900) is None
    refusal = solo.propose(b"y" * 900)
    assert refusal is not None
    assert "wait to be ordered" in refusal.reason
    assert len(solo.said(Batch, "now")) == 1
    marks = solo.core.propose([(2, b"")], solo.clock, solo.out)
    assert marks is not None
    assert "clients cannot propose" in marks.reason


def test_a_member_that_has_resigned_proposes_nothing_but_still_votes() -> None:
    solo = Solo("n2")
    solo.core.resign(solo.clock, solo.out)
    solo.take()
    solo.propose(b"a")
    solo.pass_time(solo.timing.idle * 2)
    assert not solo.said(Proposal)
    one = solo.block(solo.genesis, 2)
    solo.show(one, solo.tc(1, solo.genesis_qc))
    assert rounds(solo.said(Vote)) == [2]


# ---------------------------------------------------------------------------------------------------- `Voter` alone


class Leader:
    """The `Voter` of the leader of round 1, with one peer. `block` is its block, which is in the tree. `solo` only makes blocks
    and certificates."""

    def __init__(self) -> None:
        self.solo = solo = Solo("n2")
        self.ledger = Ledger("n2", solo.committee, solo.keys, NO_MARKS)
        self.ledger.peers = ("n1",)
        self.state, self.tree = self.ledger.state, self.ledger.tree
        self.pacemaker = Pacemaker(self.ledger.waits)
        self.block = solo.block(solo.genesis, 1, author="n2")
        self.placed = self.tree.add(self.block, self.tree.root, (), 0)
        self.out = Out()
        self.restart(1)

    def restart(self, round: int) -> None:
        """Enter a round with a new `Voter`, which knows only the persistent state."""
        self.voter = Voter(self.ledger, self.solo.keys, self.pacemaker, self.solo.core.leader)
        self.pacemaker.enter(round, False, 0)

    def resent(self) -> list[type]:
        out = Out()
        self.voter.resend(out)
        return [type(message) for _, message in out.wait]


@pytest.mark.parametrize(("round", "votes"), [(1, 1), (2, 0)])
def test_a_node_votes_only_for_a_block_of_the_current_round(round: int, votes: int) -> None:
    leader = Leader()
    leader.pacemaker.enter(round, False, 0)
    leader.voter.vote_if_allowed(leader.placed, None, 0, leader.out)
    assert len(leader.out.wait) == votes


def test_a_node_does_not_vote_for_the_root_of_its_tree() -> None:
    leader = Leader()
    leader.voter.vote_if_allowed(leader.tree.restart(leader.block), None, 0, leader.out)
    assert not leader.out.wait


def test_giving_up_a_round_again_signs_nothing() -> None:
    leader = Leader()
    for _ in range(2):
        leader.voter.give_up(0, leader.out)
    assert (leader.solo.keys.signed, leader.out.ticket, len(leader.out.wait)) == (1, 1, 1)


def test_a_timeout_contains_the_timeout_certificate_that_ended_the_previous_round() -> None:
    # Without it, a member that is still in the previous round would have to reject the timeout.
    leader = Leader()
    tc = leader.solo.tc(1, leader.solo.genesis_qc)
    leader.state.see_tc(tc, tc.encode())
    leader.pacemaker.enter(2, False, 0)
    leader.voter.give_up(0, leader.out)
    assert leader.out.wait == [("n1", leader.solo.timeout("n2", 2, leader.solo.genesis_qc, tc))]


@pytest.mark.parametrize(("committed_round", "counted"), [(0, True), (1, False), (2, False)])
def test_after_a_restart_the_last_vote_counts_again_unless_its_round_is_committed(committed_round: int, counted: bool) -> None:
    leader = Leader()
    leader.voter.vote_if_allowed(leader.placed, None, 0, leader.out)
    leader.restart(4)
    leader.voter.restart(committed_round)
    assert leader.voter.next_durable() == (leader.solo.vote("n2", leader.block) if counted else None)


@pytest.mark.parametrize(("round", "given_up"), [(1, True), (2, False)])
def test_after_a_restart_the_last_timeout_gives_up_only_its_own_round(round: int, given_up: bool) -> None:
    leader = Leader()
    leader.voter.give_up(0, leader.out)
    leader.restart(round)
    leader.voter.restart(0)
    assert (leader.pacemaker.deadline == NEVER) == given_up
    assert (leader.voter.next_durable() is not None) == given_up


@pytest.mark.parametrize(("round", "resent"), [(1, [Proposal, Vote, Timeout]), (2, [Vote]), (3, [])])
def test_a_node_resends_its_messages_of_this_round_and_its_vote_of_the_previous_one(round: int, resent: list[type]) -> None:
    leader = Leader()
    leader.voter.propose(leader.block, 0, None, 0, leader.out)
    leader.voter.give_up(0, leader.out)
    leader.pacemaker.enter(round, False, 0)
    assert leader.resent() == resent


def test_a_proposal_is_not_resent_when_an_installed_state_has_replaced_its_block() -> None:
    leader = Leader()
    leader.voter.propose(leader.block, 0, None, 0, leader.out)
    leader.tree.restart(leader.solo.block(leader.block, 2))
    assert leader.resent() == [Vote]
