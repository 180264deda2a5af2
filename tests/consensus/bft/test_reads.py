"""Tests of read barriers in the protocol core of one BFT node. Before the node answers a read, it asks a quorum for the highest
certificate that each member knows, and commits the log up to the highest of these. The tests play the other members."""

from bft_solo import BLOCK, FOUR, Solo, bare_core

from consensus.bft.certificates import QuorumCertificate
from consensus.bft.committee import Committee
from consensus.bft.messages import Batch, Blocks, Certificates, ReadReply, ReadRequest
from consensus.bft.storage.reads import Reads
from consensus.bft.timing import Timing
from consensus.core import NEVER, Out, RefusalCode


def ask(solo: Solo, token: int) -> None:
    solo.core.read(token, solo.clock, solo.out)
    solo.take()


def nonces(solo: Solo) -> list[int]:
    return [question.nonce for question in solo.said(ReadRequest, "now")]


def test_a_read_is_answered_only_after_a_quorum_has_replied() -> None:
    solo = Solo("n1")
    ask(solo, 1)
    (nonce,) = nonces(solo)
    for _ in range(3):
        solo.give("n2", ReadReply(nonce, solo.genesis_qc.encode()))
    assert solo.reads == []
    solo.give("n3", ReadReply(nonce, solo.genesis_qc.encode()))
    assert solo.reads == [(1, 0)]
    solo.give("n4", ReadReply(nonce, solo.genesis_qc.encode()))
    assert solo.reads == [(1, 0)]


def test_a_read_waits_until_this_node_has_committed_up_to_the_highest_certificate() -> None:
    """Another node may already have committed these entries and reported the results to a client."""
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1, [b"a"])
    two = solo.block(one, 2)
    ask(solo, 1)
    (nonce,) = nonces(solo)
    solo.give("n2", ReadReply(nonce, solo.qc(one).encode()))
    solo.give("n3", ReadReply(nonce, solo.genesis_qc.encode()))
    assert solo.reads == []
    solo.show(one, payloads=[b"a"])
    assert solo.reads == []
    solo.show(two)
    for name in FOUR[1:]:
        solo.give(name, solo.vote(name, two))
    assert solo.reads == [(1, 1)]


def test_a_reply_omits_the_certificate_only_if_the_asker_has_named_its_block() -> None:
    solo = Solo("n1")
    solo.chain(1, 2, 3)
    own = solo.core.state.last_signed.high_qc

    solo.give("n2", ReadRequest(1, solo.core.high_qc.block))
    solo.give("n2", ReadRequest(2, solo.genesis.digest))
    solo.give("n2", ReadRequest(3))  # as a member of 0.7.0 asks

    assert solo.said(ReadReply, "now") == [ReadReply(1, b""), ReadReply(2, own), ReadReply(3, own)]


def test_a_request_names_the_highest_certified_block_and_replies_without_a_certificate_count() -> None:
    solo = Solo("n1")
    solo.chain(1, 2, 3)
    solo.sync()
    ask(solo, 1)
    (request,) = solo.said(ReadRequest, "now")

    solo.give("n2", ReadReply(request.nonce, b""))
    solo.give("n3", ReadReply(request.nonce, b""))

    assert request.known_block == solo.core.high_qc.block
    assert solo.reads == [(1, 0)]


def test_a_read_does_not_wait_for_certified_blocks_without_entries() -> None:
    solo = Solo("n1")
    solo.chain(1, 2, 3)
    solo.sync()
    assert solo.core.observe().commit_index == 0
    ask(solo, 1)
    for name in FOUR[1:]:
        solo.give(name, ReadReply(nonces(solo)[0], solo.core.state.last_signed.high_qc))
    assert solo.reads == [(1, 0)]


def test_a_reply_with_an_invalid_certificate_does_not_count() -> None:
    solo = Solo("n1")
    ask(solo, 1)
    (nonce,) = nonces(solo)
    good = solo.qc(solo.block(solo.genesis, 1), ["n1", "n2", "n3"])
    forged = type(good)(good.round, good.block, good.votes[:2])
    for name in FOUR[1:]:
        solo.give(name, ReadReply(nonce, forged.encode()))
        solo.give(name, ReadReply(nonce, b"garbage"))
    assert solo.reads == []
    assert solo.core.high_qc.round == 0


def test_late_replies_to_an_earlier_request_do_not_count_for_a_later_read() -> None:
    solo = Solo("n1")
    ask(solo, 1)
    first = nonces(solo)[0]
    solo.pass_time(3_000_000)
    assert [(token, refusal.code) for token, refusal in solo.refused] == [(1, RefusalCode.NO_QUORUM)]
    ask(solo, 2)
    for name in FOUR[1:]:
        solo.give(name, ReadReply(first, solo.genesis_qc.encode()))
    assert solo.reads == []
    for name in FOUR[1:]:
        solo.give(name, ReadReply(nonces(solo)[-1], solo.genesis_qc.encode()))
    assert [token for token, _ in solo.reads] == [2]


def test_reads_that_arrive_during_a_request_share_the_next_request() -> None:
    solo = Solo("n1")
    for token in range(1, 6):
        ask(solo, token)
    assert len(nonces(solo)) == 1
    for name in ("n2", "n3"):
        solo.give(name, ReadReply(nonces(solo)[0], solo.genesis_qc.encode()))
    assert [token for token, _ in solo.reads] == [1]
    assert len(nonces(solo)) == 2
    for name in ("n2", "n3"):
        solo.give(name, ReadReply(nonces(solo)[1], solo.genesis_qc.encode()))
    assert [token for token, _ in solo.reads] == [1, 2, 3, 4, 5]


def test_members_that_have_not_replied_are_asked_again() -> None:
    solo = Solo("n1")
    ask(solo, 1)
    solo.give("n2", ReadReply(nonces(solo)[0], solo.genesis_qc.encode()))
    solo.pass_time(solo.timing.resend)
    again = [dest for dest, message in solo.now if type(message) is ReadRequest]
    assert again == ["n2", "n3", "n4", "n3", "n4"]
    solo.give("n4", Batch("n4", BLOCK, b"x"))
    solo.give("n4", ReadReply(nonces(solo)[0], solo.genesis_qc.encode()))
    assert [token for token, _ in solo.reads] == [1]


# --------------------------------------------------------------------- which answers count, and when a barrier ends

RESEND, TIME_LIMIT = 100, 450


def asking() -> Reads:
    """Returns the barriers of n1, after barrier 1 was requested at time 0."""
    timing = Timing(resend=RESEND, round=TIME_LIMIT - 4 * RESEND)
    reads = Reads(bare_core(Committee.usual("solo", 1, FOUR), timing, "n1").ledger, 0)
    assert request_barrier(reads, 1, 0)
    return reads


def request_barrier(reads: Reads, token: int, now: int) -> bool:
    """Request a barrier. Returns whether requests are sent."""
    reads.read(token, now, out := Out())
    return bool(out.now)


def expire(reads: Reads, now: int) -> tuple[list[int], bool]:
    """Returns the barriers that are refused, and whether requests are sent."""
    reads.timeout(now, out := Out())
    return [token for token, _ in out.refused_reads], bool(out.now)


def quorum_answers(reads: Reads, now: int) -> None:
    """Let a quorum answer, while the block of the highest certificate is missing."""
    qc = QuorumCertificate(1, bytes(32), ())
    reads._state.see_qc(qc, qc.encode())
    for name in ("n2", "n3"):
        reads.answered(name)
    reads.answer(now, Out())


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


def test_a_request_is_repeated_after_longer_and_longer_waits_until_the_barrier_is_refused() -> None:
    reads = asking()
    for now, result in [*((turn * RESEND, ([], True)) for turn in (1, 3)), (TIME_LIMIT, ([1], False))]:
        assert reads.deadline == now
        assert expire(reads, now) == result
    assert reads.deadline == NEVER


def test_the_next_exchange_begins_at_once_when_one_is_given_up() -> None:
    reads = asking()
    expire(reads, 4 * RESEND)
    assert not request_barrier(reads, 2, 4 * RESEND)
    assert expire(reads, TIME_LIMIT) == ([1], True)


def test_each_barrier_that_waits_for_a_block_is_refused_at_its_own_time() -> None:
    reads = asking()
    quorum_answers(reads, 10)
    request_barrier(reads, 2, 20)
    quorum_answers(reads, 30)
    for now, token in [(TIME_LIMIT, 1), (TIME_LIMIT + 20, 2)]:
        assert reads.deadline == now
        assert expire(reads, now) == ([token], False)


def test_refusing_an_earlier_barrier_does_not_postpone_the_repetition_of_a_request() -> None:
    reads = asking()
    quorum_answers(reads, 10)
    request_barrier(reads, 2, TIME_LIMIT - 1)
    assert expire(reads, TIME_LIMIT) == ([1], False)
    assert reads.deadline == TIME_LIMIT - 1 + RESEND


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
