"""A member finds out from its own signatures that it runs on an older copy of its disk."""

from itertools import count

import pytest
from bft_solo import BLOCK, Solo

from consensus.bft.certificates import QuorumCertificate
from consensus.bft.messages import Batch, Blocks, Certificates, ReadReply, ReadRequest, Vote

SEVEN = tuple(f"n{number}" for number in range(1, 8))
"""n1 leads round 7 first, so the test can play the leaders of six rounds."""
WITH_N1, WITHOUT_N1 = SEVEN[:5], SEVEN[2:]
_numbers = count(1)


def draw() -> tuple[int, bytes]:
    return BLOCK, b"nonce %d" % next(_numbers)


def fresh() -> Solo:
    solo = Solo(members=SEVEN, nonces=draw)
    solo.sync()
    return solo


def test_a_member_does_not_vote_for_a_block_whose_certificate_has_a_forgotten_vote() -> None:
    solo = fresh()
    first = solo.block(solo.genesis, 1)

    solo.show(solo.block(first, 2, justify=solo.qc(first, WITH_N1)))
    solo.give("n3", Blocks([first.encoded]))
    solo.sync()

    assert solo.said(Vote) == []
    assert solo.core.observe().rolled_back_from == 1
    assert solo.again(nonces=draw).core.rejoining


def test_a_forgotten_vote_is_found_in_the_blocks_that_a_member_fetches() -> None:
    solo = fresh()
    first = solo.block(solo.genesis, 1)
    second = solo.block(first, 2, justify=solo.qc(first, WITH_N1))

    solo.show(solo.block(second, 3, justify=solo.qc(second, WITHOUT_N1)))
    assert not solo.core.rejoining
    solo.give("n3", Blocks([second.encoded, first.encoded]))
    solo.sync()

    assert solo.core.rejoining
    assert solo.said(Vote) == []


def test_a_forgotten_timeout_is_evidence_too() -> None:
    solo = fresh()

    solo.give("n3", Certificates(1, b"", solo.tc(1, solo.genesis_qc, WITH_N1).encode(), b""))

    assert solo.core.rejoining


def test_a_vote_that_the_journal_has_is_no_evidence_after_a_restart() -> None:
    solo = fresh()
    first = solo.block(solo.genesis, 1)
    solo.show(first)
    solo.sync()
    solo = solo.again(nonces=draw)

    solo.show(solo.block(first, 2, justify=solo.qc(first, WITH_N1)))

    assert not solo.core.rejoining


def test_a_liar_cannot_silence_a_member_with_a_signature_that_it_has_made_up() -> None:
    solo = fresh()
    honest = solo.qc(solo.block(solo.genesis, 1), WITHOUT_N1)
    forged = QuorumCertificate(honest.round, honest.block, (("n1", bytes(64)), *honest.votes))

    solo.give("n3", Certificates(1, forged.encode(), b"", b""))

    assert not solo.core.rejoining


def test_a_member_rejoins_by_itself_and_the_same_evidence_does_not_silence_it_again() -> None:
    solo = fresh()
    block = solo.block(solo.genesis, 1)
    evidence = Certificates(1, solo.qc(block, WITH_N1).encode(), b"", b"")
    solo.give("n3", evidence)
    solo.give("n3", Blocks([block.encoded]))

    for payloads in ([solo.said(Batch, "now")[-1].payload], [], []):
        block = solo.block(block, block.round + 1, payloads, justify=solo.qc(block, WITHOUT_N1))
        solo.show(block, payloads=payloads)
    solo.sync()
    solo.give("n3", evidence)

    assert not solo.core.rejoining


@pytest.mark.parametrize(("sender", "counts"), [("n7", False), ("n2", True)], ids=["has voted later", "is only behind"])
def test_an_answer_from_before_a_members_own_vote_passes_no_read_barrier(sender: str, counts: bool) -> None:
    solo = fresh()
    block = solo.genesis
    for round in (1, 2, 3):
        block = solo.block(block, round, justify=solo.qc(block, WITHOUT_N1))
        solo.show(block)
    solo.sync()
    solo.read(1)
    nonce = solo.said(ReadRequest, "now")[-1].nonce

    for name in ("n3", "n4", "n5"):
        solo.give(name, ReadReply(nonce, b""))
    solo.give(sender, ReadReply(nonce, solo.genesis_qc.encode()))

    assert bool(solo.reads) is counts
