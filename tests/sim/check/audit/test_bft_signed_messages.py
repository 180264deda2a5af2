"""Tests of the check for contradictions in what honest nodes have signed: two votes in a round, a vote after a timeout, forged
signatures, and messages that were never recorded."""

from typing import Any

import pytest
from bft_chain import Growing, committee_of

from consensus import wire
from consensus.bft.block import genesis_qc
from consensus.bft.certificates import Checkpoint, QuorumCertificate, TimeoutCertificate
from consensus.bft.messages import Timeout, Vote
from consensus.bft.rules import Safety
from consensus.bft.signing import checkpoint_statement, proposal_statement, timeout_statement, vote_statement
from consensus.bft.storage import records as bft
from consensus.bft.timing import Timing
from consensus.core import Record
from sim.check.audit.bft_promises import Signatures, check_evidence, check_rejoined, collect, judge
from sim.check.audit.folders import Deleted
from sim.check.verdict import Check
from sim.faults.byzantine.keys import Notary

COMMITTEE = committee_of(4)
EPOCH = COMMITTEE.epoch
NOTARY = Notary(COMMITTEE.members)
SIGNATURES = Signatures(COMMITTEE.cluster, EPOCH, NOTARY.verify)


def sign(node: str, data: bytes) -> bytes:
    return NOTARY.signer(node).sign(data)


def block(number: int) -> bytes:
    return bytes([number]) * 32


def vote(node: str, round: int, of: bytes) -> Vote:
    return Vote(EPOCH, round, of, sign(node, vote_statement(COMMITTEE, round, of)))


def timeout(node: str, round: int, high: int = 0) -> Timeout:
    certificate = qc(high, block(high)) if high else genesis_qc(COMMITTEE).encode()
    signature = sign(node, timeout_statement(COMMITTEE, round, high))
    return Timeout(EPOCH, round, certificate, b"", signature)


def qc(round: int, of: bytes, *signers: str) -> bytes:
    votes = tuple((who, vote(who, round, of).signature) for who in signers)
    return QuorumCertificate(round, of, votes).encode()


def said(given_up: int = 0, **messages: Any) -> Record:
    """Returns the journal record of what a node has signed last. `given_up`: the highest round in which it timed out."""
    return bft.LastSigned(EPOCH, Safety(timeout_round=given_up), **messages).record()


def judged(liars: tuple[str, ...] = (), damaged: tuple[str, ...] = (), **journals: list[Record]) -> dict[str, Check]:
    """Checks the journals of some nodes. Returns name -> result of each check."""
    found = collect({node: [("s", record) for record in records] for node, records in journals.items()})
    return {check.name: check for check in judge(found, SIGNATURES, liars, damaged)}


def failed(checks: dict[str, Check]) -> list[str]:
    return [name for name, check in checks.items() if not check.passed]


def test_messages_without_a_contradiction_pass_and_repeated_ones_are_counted_once() -> None:
    first, second = said(vote=vote("a", 1, block(1))), said(vote=vote("a", 2, block(2)))
    gone = said(vote=vote("a", 2, block(2)), timeout=timeout("a", 3))
    later = said(vote=vote("a", 4, block(4)), timeout=timeout("a", 3))
    heard = said(vote=vote("b", 1, block(1)), high_qc=qc(1, block(1), "a", "b"))
    checks = judged(a=[first, first, second, gone, gone, later], b=[heard])
    assert failed(checks) == []
    assert "4 votes, 1 timeouts" in checks["one_word_a_round"].detail
    assert checks["words_on_disk"].counted == 1


def test_two_votes_in_a_round_are_found_even_if_the_second_is_only_in_the_journal_of_another_node() -> None:
    one, other = said(vote=vote("a", 1, block(1))), said(vote=vote("a", 1, block(2)))
    checks = judged(a=[one, other])
    assert failed(checks) == ["one_word_a_round"]
    # As after a power cut that lost the record of a vote that had already been sent: the node's own journal contains only the
    # other vote.
    checks = judged(a=[one], b=[said(high_qc=qc(1, block(2), "a"))])
    assert failed(checks) == ["one_word_a_round", "words_on_disk"]
    assert "a votes twice in round 1" in checks["one_word_a_round"].detail


def test_a_vote_in_a_round_is_found_if_the_node_had_timed_out_in_it_or_later_but_not_if_it_voted_first() -> None:
    before = said(vote=vote("a", 5, block(5)))
    gone = said(vote=vote("a", 5, block(5)), timeout=timeout("a", 5))
    assert failed(judged(a=[before, gone])) == []
    behind = said(vote=vote("a", 5, block(5)), timeout=timeout("a", 5))
    checks = judged(a=[said(timeout=timeout("a", 5)), behind])
    assert failed(checks) == ["one_word_a_round"]
    assert "votes in round 5 after it timed out in round 5" in checks["one_word_a_round"].detail
    # Later records no longer contain the timeout itself, but still its round.
    assert failed(judged(a=[said(5), said(5, vote=vote("a", 4, block(4)))])) == ["one_word_a_round"]


def test_two_different_timeouts_or_proposals_in_a_round_are_found() -> None:
    assert failed(judged(a=[said(timeout=timeout("a", 5, 1)), said(timeout=timeout("a", 5, 2))])) == ["one_word_a_round"]
    made = [(3, block(n), b"", sign("a", proposal_statement(COMMITTEE, 3, block(n)))) for n in (1, 2)]
    assert failed(judged(a=[said(proposal=made[0]), said(proposal=made[0])])) == []
    assert failed(judged(a=[said(proposal=one) for one in made])) == ["one_word_a_round"]


def test_votes_and_timeouts_that_others_received_must_be_in_the_journal_of_their_signer() -> None:
    rows = (("a", 0, timeout("a", 7).signature),)
    high_tc = TimeoutCertificate(7, rows, genesis_qc(COMMITTEE).encode()).encode()
    checks = judged(a=[said(vote=vote("a", 1, block(1)))], b=[said(high_tc=high_tc)])
    assert failed(checks) == ["words_on_disk"]
    assert failed(judged(a=[said(timeout=timeout("a", 7))], b=[said(high_tc=high_tc)])) == []


@pytest.mark.parametrize(("round", "expected"), [(4, []), (6, ["words_on_disk"])])
def test_a_node_may_lack_only_the_votes_of_the_segments_that_it_has_deleted(round: int, expected: list[str]) -> None:
    first_kept = bft.LastSigned(EPOCH, Safety(voted_round=5), vote=vote("a", 5, block(5))).record()
    heard = said(high_qc=qc(round, block(round), "a"))

    found = collect({"a": [Deleted(9), ("s", first_kept)], "b": [("s", heard)]})

    assert failed({check.name: check for check in judge(found, SIGNATURES)}) == expected


def test_a_node_may_have_rejoined_in_segments_that_it_has_deleted() -> None:
    found = collect({"a": [("old", bft.forgotten()), Deleted(9), ("new", said(vote=vote("a", 5, block(5))))]})

    assert found.problems == []


def test_a_message_that_its_node_has_not_signed_is_found() -> None:
    stolen = Vote(EPOCH, 1, block(1), sign("b", vote_statement(COMMITTEE, 1, block(1))))
    assert failed(judged(a=[said(vote=stolen)])) == ["words_signed"]
    elsewhere = Vote(EPOCH, 1, block(1), sign("a", b"elsewhere" + vote_statement(COMMITTEE, 1, block(1))))
    assert failed(judged(a=[said(vote=elsewhere)])) == ["words_signed"]


def test_certificates_in_blocks_are_read_as_well() -> None:
    growing = Growing(COMMITTEE, Timing())
    first, second = growing.grow(), growing.grow()
    records: list[Record] = [(bft.BLOCK, first.encoded), (bft.BLOCK, second.encoded)]
    received = collect({"a": [("s", record) for record in records]}).received
    assert sorted(received) == ["b", "c", "d"]
    assert all(list(messages.votes) == [(EPOCH, first.round)] for messages in received.values())


def test_messages_of_byzantine_nodes_are_not_checked() -> None:
    heard = [said(high_qc=qc(1, block(n), "d")) for n in (1, 2)]
    own = said(vote=vote("a", 1, block(1)))
    assert failed(judged(("d",), a=[own, *heard])) == []


def test_an_invalid_record_is_reported_without_an_exception() -> None:
    checks = judged(a=[(bft.SAFETY, b"\x93\x01\x02\x03"), (bft.BLOCK, b"\xff")])
    assert "invalid record" in checks["one_word_a_round"].detail


def test_without_messages_the_checks_have_counted_nothing() -> None:
    assert all(check.counted == 0 and check.needs_count for check in judged(a=[]).values())


# ------------------------------------------------------------------------------------------------ evidence


def piece(kind: str = "vote", **changes: Any) -> dict[str, Any]:
    one, other = (vote("d", 3, block(n)) for n in (1, 2))
    halves = [(each.block + each.signature).hex() for each in (one, other)]
    return {"node": "d", "round": 3, "kind": kind, "first": halves[0], "second": halves[1], **changes}


def checkpoint(digest: bytes, round: int = 3) -> str:
    """Returns half of a piece of evidence: d signs that it has a state with this digest."""
    body = Checkpoint(2, round, block(1), 9, block(2), digest, block(3), 100).body()
    return (body + sign("d", checkpoint_statement(COMMITTEE, body))).hex()


def blame(*pieces: dict[str, Any], liars: dict[str, str] | None = None) -> Check:
    byzantine = {"d": "equivocate"} if liars is None else liars
    held = {"a": list(pieces), **{liar: [{"nonsense": 1}] for liar in byzantine}}
    return check_evidence(held, SIGNATURES, byzantine)


def test_evidence_of_two_signed_messages_against_a_byzantine_node_counts() -> None:
    highs = [b"%d/" % high + sign("d", timeout_statement(COMMITTEE, 3, high)) for high in (1, 2)]
    made = [block(n) + sign("d", proposal_statement(COMMITTEE, 3, block(n))) for n in (1, 2)]
    found = blame(
        piece(),
        piece("timeout", first=highs[0].hex(), second=highs[1].hex()),
        piece("proposal", first=made[0].hex(), second=made[1].hex()),
        piece("checkpoint", first=checkpoint(block(4)), second=checkpoint(block(5))),
    )
    assert found.passed, found.detail
    assert found.counted == 4


@pytest.mark.parametrize(
    ("pieces", "liars", "words"),
    [
        ([piece()], {}, "d is honest"),
        ([piece(second=piece()["first"])], None, "do not contradict"),
        ([piece(node="b")], {"b": "equivocate"}, "has not signed"),
        ([piece("proposal")], None, "has not signed"),
        ([piece(first="xyz")], None, "cannot be read"),
        ([piece("gossip")], None, "unknown kind"),
        ([piece("checkpoint", first=checkpoint(block(4)), second=checkpoint(block(5), 4))], None, "of another round"),
        ([piece("checkpoint", node="b", first=checkpoint(block(4)), second=checkpoint(block(5)))], {"b": ""}, "has not signed"),
    ],
)
def test_evidence_that_proves_nothing_fails(pieces: list[dict[str, Any]], liars: dict[str, str] | None, words: str) -> None:
    found = blame(*pieces, liars=liars)
    assert not found.passed
    assert words in found.detail


def test_a_run_with_an_equivocating_node_is_void_without_evidence_against_it() -> None:
    assert blame().needs_count
    assert not blame(liars={"d": "silent"}).needs_count
    assert not blame(liars={}).needs_count


def test_the_records_are_read_as_the_core_writes_them() -> None:
    spoken = bft.LastSigned(EPOCH, Safety(4, 3, 5, 1), vote("a", 4, block(4)), timeout("a", 5))
    found = collect({"a": [("s", spoken.record())]}).own["a"]
    assert wire.decode(wire.encode(vote("a", 4, block(4)))) == Vote(EPOCH, 4, block(4), found.votes[EPOCH, 4][block(4)])
    assert found.timeouts == {(EPOCH, 5): {0: timeout("a", 5).signature}}


def test_after_a_loss_only_messages_up_to_the_round_of_rejoining_may_be_missing_in_the_own_journal() -> None:
    anew = [bft.forgotten(), bft.rejoined(5), said(vote=vote("a", 7, block(7)))]
    assert failed(judged(damaged=("a",), a=anew, b=[said(high_qc=qc(5, block(5), "a"))])) == []
    # No fault has touched its disk, so it had sent that vote before it was durable.
    assert failed(judged(a=anew, b=[said(high_qc=qc(5, block(5), "a"))])) == ["words_on_disk"]
    # It has rejoined too early: it could vote in round 6 a second time.
    assert failed(judged(damaged=("a",), a=anew, b=[said(high_qc=qc(6, block(6), "a"))])) == ["words_on_disk"]


@pytest.mark.parametrize(
    ("journal", "problem"),
    [
        ([bft.forgotten(), said(vote=vote("a", 9, block(9)))], "a votes in round 9 before it has rejoined"),
        ([bft.forgotten(), bft.rejoined(5), said(timeout=timeout("a", 5))], "has rejoined only above round 5"),
        (
            [said(vote=vote("a", 8, block(8))), bft.forgotten(), bft.rejoined(5), said(vote=vote("a", 7, block(7)))],
            "after its vote in round 8",
        ),
    ],
)
def test_a_member_that_signs_too_early_after_a_loss_is_found(journal: list[Record], problem: str) -> None:
    checks = judged(a=journal)
    assert failed(checks) == ["one_word_a_round"]
    assert problem in checks["one_word_a_round"].detail


@pytest.mark.parametrize(
    ("journal", "passed", "detail"),
    [
        ([], False, "does not say that it has lost its disk"),
        ([bft.forgotten()], False, "a has not rejoined"),
        ([bft.forgotten(), bft.rejoined(7)], False, "no certificate has a later vote"),
        ([bft.forgotten(), bft.rejoined(6)], True, "0 earlier and 1 later votes"),
    ],
)
def test_a_member_has_rejoined_only_if_a_certificate_has_a_later_vote_of_it(
    journal: list[Record], passed: bool, detail: str
) -> None:
    found = collect({"a": [("s", record) for record in journal], "b": [("s", said(high_qc=qc(7, block(7), "a")))]})
    check = check_rejoined(found, ["a"])
    assert check.passed == passed
    assert detail in check.detail
