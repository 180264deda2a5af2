"""Tests of read barriers in a BFT node: which answers count, when a request is repeated, and when a barrier ends."""

from __future__ import annotations

from bft_solo import FOUR, Solo

from consensus.bft.committee import Committee
from consensus.bft.messages import Blocks, Certificates, ReadReply, ReadRequest
from consensus.bft.reads import Reads
from consensus.core import NEVER

RESEND, PATIENCE = 100, 250


def asking() -> Reads:
    """Returns the barriers of n1, after barrier 1 was requested at time 0."""
    reads = Reads(Committee.usual("solo", 1, FOUR), "n1", RESEND, PATIENCE)
    assert reads.ask(1, 0)
    return reads


def quorum_answers(reads: Reads, now: int) -> None:
    for name in ("n2", "n3"):
        reads.answered(name)
    reads.settle(1, b"block", now)


def read_with_replies(solo: Solo, high_qc: bytes) -> None:
    """Request barrier 1, and let a quorum reply with that certificate."""
    solo.core.read(1, solo.clock, solo.out)
    solo.take()
    (request,) = solo.said(ReadRequest, "now")
    for name in ("n2", "n3"):
        solo.give(name, ReadReply(request.nonce, high_qc))


def test_only_the_first_answer_of_a_member_is_wanted() -> None:
    reads = asking()
    assert reads.wants("n2", reads.nonce)
    reads.answered("n2")
    assert not reads.wants("n2", reads.nonce)


def test_no_answer_is_wanted_after_the_exchange_has_ended() -> None:
    reads = asking()
    quorum_answers(reads, 10)
    assert not reads.wants("n4", reads.nonce)


def test_a_request_is_repeated_at_each_resend_time_until_the_barrier_is_refused() -> None:
    reads = asking()
    for now, result in [(RESEND, ([], True)), (2 * RESEND, ([], True)), (PATIENCE, ([1], False))]:
        assert reads.deadline == now
        assert reads.timeout(now) == result
    assert reads.deadline == NEVER


def test_the_next_exchange_begins_at_once_when_one_is_given_up() -> None:
    reads = asking()
    reads.timeout(2 * RESEND)
    assert not reads.ask(2, 2 * RESEND)
    assert reads.timeout(PATIENCE) == ([1], True)


def test_each_barrier_that_waits_for_a_block_is_refused_at_its_own_time() -> None:
    reads = asking()
    quorum_answers(reads, 10)
    reads.ask(2, 20)
    quorum_answers(reads, 30)
    for now, token in [(PATIENCE, 1), (PATIENCE + 20, 2)]:
        assert reads.deadline == now
        assert reads.timeout(now) == ([token], False)


def test_refusing_an_earlier_barrier_does_not_postpone_the_repetition_of_a_request() -> None:
    reads = asking()
    quorum_answers(reads, 10)
    reads.ask(2, PATIENCE - 1)
    assert reads.timeout(PATIENCE) == ([1], False)
    assert reads.deadline == PATIENCE - 1 + RESEND


def test_a_read_stops_waiting_for_a_certified_block_when_another_branch_is_committed() -> None:
    solo = Solo("n1")
    abandoned = solo.block(solo.genesis, 1, [b"a"])
    solo.show(abandoned, payloads=[b"a"])
    read_with_replies(solo, solo.qc(abandoned).encode())
    assert solo.reads == []
    other = solo.block(solo.genesis, 3)
    child = solo.block(other, 4)
    solo.give("n2", Certificates(solo.committee.epoch, solo.qc(child).encode(), b"", b""))
    solo.give("n2", Blocks([child.encoded, other.encoded]))
    assert solo.reads == [(1, 0)]


def test_a_reply_with_this_nodes_own_highest_certificate_needs_no_signature_checks() -> None:
    before = Solo("n1")
    before.chain(1, 2)
    before.sync()
    solo = before.again()  # after a restart, no signature is cached
    assert solo.core.high_qc.round == 1
    verified = solo.keys.verified
    read_with_replies(solo, solo.core.high_qc.encode())
    assert solo.reads == [(1, 0)]
    assert solo.keys.verified == verified
