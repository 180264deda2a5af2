"""Tests which votes, timeouts and proposals count, which signatures are verified, and the limits of the evidence."""

import pytest
from bft_solo import FOUR, Counting

from consensus.bft.certificates import QuorumCertificate
from consensus.bft.committee import Committee
from consensus.bft.signing import vote_statement
from consensus.bft.votes import MAX_EVIDENCE, WINDOW_ROUNDS, Evidence, Proposals, Timeouts, Votes
from sim.faults.byzantine.keys import Notary

A, B = b"a" * 32, b"b" * 32
FORGED = bytes(64)


class Box:
    """The votes of a committee of four. `keys` counts the verifications."""

    def __init__(self) -> None:
        self.committee = Committee.usual("votes", 1, FOUR)
        self.notary = Notary(FOUR)
        self.keys = Counting(self.notary.keyring("n1"))
        self.evidence = Evidence()
        self.votes = Votes(self.committee, self.keys, self.evidence)

    def vote(self, member: str, block: bytes = A, round: int = 1, verified: bool = False) -> QuorumCertificate | None:
        signature = self.notary.keyring(member).sign(vote_statement(self.committee, round, block))
        return self.votes.add(member, round, block, signature, verified)


def signers(qc: QuorumCertificate | None) -> list[str]:
    assert qc is not None
    return [signer for signer, _ in qc.votes]


def test_the_first_evidence_of_a_round_is_not_overwritten() -> None:
    evidence = Evidence()
    evidence.add("n2", 1, "vote", b"\x01", b"\x02")
    evidence.add("n2", 1, "vote", b"\x01", b"\x03")
    assert evidence.show() == [{"node": "n2", "round": 1, "kind": "vote", "first": "01", "second": "02"}]


def test_only_the_first_pieces_of_evidence_against_each_member_are_kept() -> None:
    evidence = Evidence()
    for member in ("n2", "n3"):
        for round in range(MAX_EVIDENCE + 1):
            evidence.add(member, round, "vote", A, B)
    kept = [(piece["node"], piece["round"]) for piece in evidence.show()]
    assert kept == [(member, round) for member in ("n2", "n3") for round in range(MAX_EVIDENCE)]


@pytest.mark.parametrize("verified", [False, True])
def test_a_vote_for_a_second_block_is_evidence_and_does_not_count(verified: bool) -> None:
    box = Box()
    box.vote("n2", A, verified=verified)
    assert [box.vote(member, B) for member in ("n1", "n3", "n2")] == [None] * 3
    assert [(piece["node"], piece["kind"]) for piece in box.evidence.show()] == [("n2", "vote")]


def test_a_repeated_vote_costs_no_verification() -> None:
    box = Box()
    box.vote("n2")
    box.vote("n2")
    # Once a member's vote is known to be valid, another signature for the same block cannot add anything.
    box.vote("n3", verified=True)
    assert box.votes.add("n3", 1, A, FORGED) is None
    assert box.keys.verified == 0


def test_two_valid_signatures_for_the_same_block_are_no_evidence() -> None:
    class AcceptingAll(Counting):
        """Stands for Ed25519, where the owner of a key can make many valid signatures of one statement."""

        def verify(self, node: str, data: bytes, signature: bytes) -> bool:
            return True

    box = Box()
    votes = Votes(box.committee, AcceptingAll(box.keys), box.evidence)
    votes.add("n2", 1, A, b"1" * 64)
    votes.add("n2", 1, A, b"2" * 64)
    assert box.evidence.show() == []


@pytest.mark.parametrize("block", [A, B], ids=["same block", "another block"])
def test_a_valid_vote_that_replaces_an_invalid_one_can_complete_a_certificate(block: bytes) -> None:
    box = Box()
    box.votes.add("n2", 1, B, FORGED)
    box.vote("n1", block)
    box.vote("n3", block)
    assert signers(box.vote("n2", block)) == ["n1", "n2", "n3"]
    assert box.evidence.show() == []


def test_a_round_gets_only_one_certificate() -> None:
    box = Box()
    assert [box.vote(member) is not None for member in FOUR] == [False, False, True, False]


def test_only_the_unverified_votes_that_a_certificate_needs_are_verified() -> None:
    box = Box()
    box.vote("n1", A, verified=True)
    box.vote("n2", B)
    assert box.vote("n3", A) is None
    assert box.keys.verified == 0
    assert signers(box.vote("n4", A)) == ["n1", "n3", "n4"]
    assert box.keys.verified == 2


def test_a_certificate_is_replaced_only_if_there_are_late_votes() -> None:
    box = Box()
    *_, qc = [box.vote(member) for member in ("n1", "n3", "n4")]
    assert qc is not None
    # The leader reuses the bytes of its certificate if it gets the same object back.
    assert box.votes.with_late_votes(qc) is qc
    box.vote("n2")
    assert signers(box.votes.with_late_votes(qc)) == list(FOUR)


@pytest.mark.parametrize(("round", "kept"), [(1, 0), (2, 1), (4, 1), (5, 0)])
def test_the_votes_of_the_lowest_and_the_highest_round_are_kept(round: int, kept: int) -> None:
    box = Box()
    box.vote("n2", round=round)
    box.votes.keep(2, 4)
    assert len(box.votes) == kept


@pytest.mark.parametrize(("high_round", "pieces"), [(1, 0), (2, 1)])
def test_a_second_timeout_does_not_count_and_is_evidence_only_if_it_states_another_round(high_round: int, pieces: int) -> None:
    box = Box()
    timeouts = Timeouts(box.committee, box.evidence, round=3)
    assert timeouts.add("n2", 1, b"first", b"qc")
    assert not timeouts.add("n2", high_round, b"second", b"qc")
    assert timeouts.has("n2", b"first")
    assert len(box.evidence.show()) == pieces


def test_only_the_first_block_that_an_author_proposes_in_a_round_is_accepted() -> None:
    proposals = Proposals(Evidence())
    accepted = [proposals.add("n2", 1, digest, b"signed") for digest in (b"one", b"other", b"one")]
    assert accepted == [True, False, True]


def test_proposals_are_remembered_for_the_rounds_of_the_window_and_no_longer() -> None:
    proposals, last = Proposals(Evidence()), 3 * WINDOW_ROUNDS
    for round in range(1, last + 1):
        proposals.add("n2", round, b"one", b"signed")
    proposals.enter(last)
    remembered = [round for round in range(1, last + 1) if not proposals.add("n2", round, b"other", b"signed")]
    assert remembered == list(range(last - WINDOW_ROUNDS, last + 1))
