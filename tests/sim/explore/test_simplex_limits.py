"""One member's messages cannot stop Simplex or fill its memory, and no limit refuses what an older release has committed."""

import tracemalloc
from dataclasses import astuple, replace
from random import Random
from unittest.mock import Mock

import msgpack
import pytest

from consensus import wire
from consensus.bft.committee import Committee
from consensus.bft.timing import MAX_PAYLOAD_BYTES
from consensus.core import EntryKind, Out, entry_payload
from consensus.seat import Seat, accept_any
from node.state.signed_requests import RequestCheck
from sim.examples import simplex
from sim.examples.simplex import FINALIZE, NOTARIZE, PROPOSE, SKIP, Block, CatchUp, Request, Simplex, Votes
from sim.faults.byzantine.keys import Notary

NAMES = ("n1", "n2", "n3", "n4")
KIND = int(EntryKind.BLOCK)
MIB = 1 << 20
TOO_LARGE = {
    "a long payload": lambda: [bytes(7 * MIB)],
    "many bytes": lambda: [bytes(MIB)] * 2,
    "many payloads": lambda: [b"x"] * (wire.LONGEST_LIST + 1),  # also more than a built-in message may hold
}


def seat_of(node, check=accept_any):
    return Seat(node, Committee.usual("shop", 1, NAMES), Notary(NAMES).keyring(node), check)


def started(node="n1", check=accept_any, records=()):
    core, out = Simplex(seat_of(node, check), Random(0)), Out()
    core.recover(records, None)
    core.start(0, out)
    return core, out


def give(core, out, *messages, sender="n2", now=0):
    for message in messages:
        core.receive(sender, wire.decode(wire.encode(message), {wire.kind_of(message)}), now, out)
    core.persisted(out.ticket, now, out)


def block_of(payloads, round=1, parent_round=0, parent=b""):
    block = Block(round, parent_round, parent, [KIND] * len(payloads), payloads, b"")
    return replace(block, signature=simplex.sign(seat_of(NAMES[round % 4]), PROPOSE, round, block.digest()))


def certificate(kind, round, digest=b""):
    return Votes(kind, round, digest, list(NAMES[1:]), [simplex.sign(seat_of(node), kind, round, digest) for node in NAMES[1:]])


def finalized(block):
    """Returns the messages from which a member that catches up learns of a final block."""
    return [*(certificate(kind, block.round, block.digest()) for kind in (NOTARIZE, FINALIZE)), block]


def peak_bytes(work):
    tracemalloc.start()
    try:
        work()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("payload", [b"\xdd\x00\x01\x00\x00" * 100, b"\xdc\xff\xff" + b"\xd4\x01\x00" * 0xFFFF], ids=len)
def test_a_payload_of_false_lengths_or_extension_types_is_refused_before_it_is_unpacked(payload):
    seat = seat_of("n1", RequestCheck("shop", Mock(), Mock()).check)
    payload += bytes(1 << 16)

    assert seat.check(KIND, payload) is not None
    assert peak_bytes(lambda: seat.check(KIND, payload)) < 2 * MIB


def test_a_seat_does_not_keep_long_statements():
    liar, seat = seat_of("n2"), seat_of("n1")

    def verify_many():
        for number in range(40):
            statement = bytes([number]) * 100_000
            assert seat.verify("n2", statement, liar.sign(number, statement))

    assert peak_bytes(verify_many) < MIB


def test_the_largest_block_of_a_correct_leader_can_be_sent_and_gets_votes():
    leader, out = started("n3")
    fitting = [bytes(simplex.BLOCK_BYTES - 1), bytes(MAX_PAYLOAD_BYTES)]
    give(leader, out, Request(KIND, bytes(MAX_PAYLOAD_BYTES + 1)), sender="n4")
    give(leader, out, *(Request(KIND, payload) for payload in (*fitting, b"next")), certificate(SKIP, 1))
    block = leader.proposals[2]

    voter, out = started()
    give(voter, out, certificate(SKIP, 1), block)

    assert list(map(len, block.payloads)) == list(map(len, fitting))
    assert len(wire.encode(block)) < wire.MAX_FRAME_BYTES
    assert (NOTARIZE, 2) in voter.own_votes


@pytest.mark.parametrize("size", TOO_LARGE)
def test_a_block_that_is_too_large_is_neither_stored_nor_voted_for(size):
    core, out = started()

    give(core, out, block_of(TOO_LARGE[size]()))

    assert len(out.records) == 0


@pytest.mark.medium
@pytest.mark.parametrize("size", TOO_LARGE)
def test_a_large_block_that_an_older_release_committed_is_recovered_and_reaches_a_peer(size):
    payloads = TOO_LARGE[size]()
    kinds = (2, 2, 1)  # as release 0.5.0 has stored two certificates and a block
    records = [(kind, msgpack.packb(astuple(item))) for kind, item in zip(kinds, finalized(block_of(payloads)), strict=True)]

    upgraded, sent = started(records=records)
    give(upgraded, sent, CatchUp(0), sender="n4")
    behind, out = started("n4")
    give(behind, out, *(message for peer, message in sent.wait if peer == "n4"), sender="n1")

    assert list(map(entry_payload, sent.committed)) == payloads
    assert out.committed == sent.committed


def test_long_digests_and_distant_rounds_are_not_kept():
    core, out = started()
    liar = seat_of("n2")

    give(core, out, block_of([], parent=bytes(33)), simplex.own_vote(liar, NOTARIZE, 1, bytes(33)))
    give(core, out, block_of([], round=wire.MAX_INT), simplex.own_vote(liar, SKIP, wire.MAX_INT, b""), CatchUp(wire.MAX_INT))

    assert not core.blocks
    assert not core.votes


def test_more_signers_than_members_are_not_verified():
    core, out = started()
    core.seat.verify = Mock()

    give(core, out, Votes(SKIP, 1, b"", ["n2"] * 5, [bytes(64)] * 5))

    assert not core.seat.verify.called


@pytest.mark.parametrize("make", [lambda payload: Request(KIND, payload), lambda payload: block_of([payload])])
def test_invalid_payloads_of_one_member_are_not_checked_again_and_again(make):
    check = Mock(return_value="forged")
    core, out = started(check=check)

    give(core, out, make(b"one"), make(b"two"))

    assert check.call_count == 1


@pytest.mark.parametrize(("size", "share"), [(2, simplex.PENDING_PAYLOADS), (MIB, simplex.PENDING_BYTES // MIB)])
def test_a_member_fills_only_its_own_share_of_the_pending_requests_until_a_commit(size, share):
    core, out = started()

    give(core, out, *(Request(KIND, number.to_bytes(size)) for number in range(share + 2)))
    assert len(list(core.pending)) == share
    assert core.propose([(KIND, b"of a client")], 0, out) is None

    give(core, out, *finalized(block_of([bytes(size)])))
    assert core.pending.has_room("n2")


def test_a_peer_fetches_the_chain_in_parts_and_at_a_limited_rate():
    core, out = started()
    first = block_of([bytes(simplex.REPLY_BYTES)])
    give(core, out, *finalized(first), *finalized(block_of([b"more"], round=2, parent_round=1, parent=first.digest())))
    out.clear()

    give(core, out, *[CatchUp(0)] * 10)
    give(core, out, CatchUp(0), sender="n3")
    give(core, out, CatchUp(1), now=50_000)

    assert [(peer, message.round) for peer, message in out.wait if isinstance(message, Block)] == [
        ("n2", 1),
        ("n3", 1),
        ("n2", 2),
    ]


def test_time_outs_grow_until_a_commit():
    core, out = started()

    for round in range(1, 13):
        now = core.timer
        core.timeout(now, out)
        give(core, out, certificate(SKIP, round), now=now)
    assert core.timer - now == 64 * core.round_timeout

    give(core, out, *finalized(block_of([], round=13)), certificate(SKIP, 14), now=now)
    assert core.timer - now == core.round_timeout
