"""Tests that malformed messages never make `receive` raise an exception, and that the core stores only a limited amount of
them."""

import dataclasses
import typing
from typing import Any, get_type_hints

import msgpack
import pytest
from bft_solo import BLOCK, FOUR, NO_MARKS, Solo
from handovers import handover_of, lineage_of, roster_of
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus.bft import messages
from consensus.bft.block import decode_block
from consensus.bft.committee import Committee
from consensus.bft.messages import (
    Batch,
    BatchRequest,
    BlockRequest,
    Blocks,
    Certificates,
    ChangeConsent,
    CheckpointVote,
    Consent,
    Handover,
    Needs,
    NewsRequest,
    Presence,
    Probe,
    ProbeReply,
    Proposal,
    ReadReply,
    ReadRequest,
    RollCall,
    Timeout,
    Vote,
)
from consensus.core import NEVER

KINDS = [
    Proposal, Vote, Timeout, Batch, BatchRequest, BlockRequest, Blocks, Certificates, ReadRequest, ReadReply, CheckpointVote,
    Consent, Probe, ProbeReply, RollCall, Presence, ChangeConsent, NewsRequest, Handover, Needs,
]  # fmt: skip

WANTED = roster_of(2, "n1 n2 n3 n9")

JUNK = st.binary(max_size=80) | st.recursive(
    st.none() | st.integers(-(1 << 63), (1 << 64) - 1) | st.binary(max_size=70) | st.text(max_size=4) | st.floats(),
    lambda inner: st.lists(inner, max_size=6),
    max_leaves=12,
).map(lambda value: bytes(msgpack.packb(value)))

NUMBERS = st.integers(0, 4) | st.integers(0, (1 << 63) - 1)


def real() -> list[Any]:
    """Returns messages of every kind, all valid except the last five. The tests combine parts of them."""
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1, [b"a"])
    two = solo.block(one, 2)
    tc = solo.tc(2, solo.qc(one))
    three = solo.block(one, 3)
    return [
        solo.proposal(one),
        solo.proposal(two),
        solo.proposal(three, tc),
        solo.vote("n2", one),
        solo.vote("n3", two),
        solo.timeout("n2", 2, solo.qc(one)),
        solo.timeout("n3", 3, solo.qc(one), tc),
        Batch("n2", BLOCK, b"a"),
        BatchRequest(list(one.payload)),
        BlockRequest(two.digest, 5, 0),
        Blocks([two.encoded, one.encoded]),
        Certificates(1, solo.qc(two).encode(), tc.encode(), b""),
        ReadRequest(5),
        ReadReply(5, solo.qc(one).encode()),
        Probe(1, bytes([2])),
        ProbeReply(1, 500),
        RollCall(1, WANTED.digest()),
        NewsRequest(1, 0),
        Needs(1, 2, 0, True, True, 0),
        Presence(WANTED.digest(), 0, bytes(64), b""),
        ChangeConsent(1, WANTED.digest(), 9, 9, bytes(64)),
        Handover(1, handover_of("solo", roster_of(1, " ".join(FOUR)), WANTED)),
        CheckpointVote(1, b"", bytes(64)),
        Consent(bytes(range(4)), bytes(64)),
    ]


REAL = real()
PARTS = {
    kind: [getattr(m, f.name) for m in REAL for f in dataclasses.fields(m) if type(getattr(m, f.name)) is kind]
    for kind in (bytes, int, str)
}


def field(hint: Any) -> st.SearchStrategy[Any]:
    if hint is int:
        return NUMBERS | st.sampled_from(PARTS[int])
    if hint is bytes:
        part = st.sampled_from(PARTS[bytes])
        flipped = st.tuples(part, st.integers(0, 4000)).map(lambda pair: _flip(*pair))
        return part | flipped | JUNK
    if hint is bool:
        return st.booleans()
    if hint is str:
        return st.sampled_from([*FOUR, "", "n9"])
    return st.lists(field(bytes), max_size=4)


def _flip(data: bytes, place: int) -> bytes:
    if not data:
        return data
    place %= len(data)
    return data[:place] + bytes([data[place] ^ 1]) + data[place + 1 :]


def message() -> st.SearchStrategy[Any]:
    made = []
    for kind in KINDS:
        hints = get_type_hints(kind)
        made.append(st.builds(kind, *(field(hints[f.name]) for f in dataclasses.fields(kind))))
    return st.one_of(*made) | st.sampled_from(REAL)


@pytest.mark.medium
@pytest.mark.simulation
@settings(max_examples=100, derandomize=True, deadline=None)
@given(st.lists(st.tuples(st.sampled_from([*FOUR, "n9"]), message()), max_size=16), st.sampled_from([*FOUR, "n9"]))
def test_no_messages_make_a_core_raise_an_exception_or_vote_twice(heard: list[tuple[str, Any]], node: str) -> None:
    timing, lineage = dataclasses.replace(NO_MARKS, on_demand_height=1), lineage_of("solo", " ".join(FOUR))
    solo = Solo(node, (*FOUR, "n9"), timing, committee=Committee.usual("solo", 1, FOUR), lineage=lineage)
    if node in FOUR:
        solo.core.change_committee(WANTED, NEVER, solo.clock, solo.out)
    for sender, what in heard:
        solo.give(sender, what)
        solo.clock += 10_000
        solo.core.timeout(solo.clock, solo.out)
        solo.take()
        solo.sync()
    votes: dict[int, bytes] = {}
    for vote in solo.said(Vote):
        assert votes.setdefault(vote.round, vote.block) == vote.block
    for proposal in solo.said(Proposal):
        assert decode_block(proposal.block).author == node
    assert len(solo.core.rejected) <= 24
    restarted = Solo(node, (*FOUR, "n9"), journal=solo.journal, committee=solo.committee, lineage=solo.core.lineage)
    back, state = restarted.core.state.safety, solo.core.state.safety
    assert (back.voted_round, back.timeout_round) == (state.voted_round, state.timeout_round)


def test_kinds_lists_every_class_of_messages() -> None:
    registered = {value for value in vars(messages).values() if dataclasses.is_dataclass(value)}
    assert registered == set(KINDS)


@pytest.mark.parametrize("kind", KINDS)
def test_no_message_has_nested_lists_which_a_node_refuses_once_they_are_long(kind) -> None:
    flat = (int, bool, str, bytes, bytes | None, list[int], list[str], list[bytes])
    assert [hint for hint in typing.get_type_hints(kind).values() if hint not in flat] == []


@pytest.mark.parametrize("count", [400])
def test_a_member_that_keeps_sending_cannot_fill_the_memory(count: int) -> None:
    solo = Solo("n1", timing=dataclasses.replace(NO_MARKS, author_bytes=20_000))
    for number in range(count):
        block = solo.block(solo.genesis, 1, [b"%d" % number])
        solo.give("n2", solo.proposal(block))
        solo.give("n2", Batch("n2", BLOCK, b"waiting %d" % number + bytes(500)))
        solo.give("n2", Blocks([block.encoded]))
        solo.give("n2", CheckpointVote(1, b"%d" % number, bytes(64)))
    core = solo.core
    assert len(core.sync.pending) <= 1
    assert len(core.tree) <= 2
    assert core.ledger.payloads.charged("n2") <= 20_000
    assert len(core.evidence.show()) <= 8
    assert solo.propose(b"somebody else's") is None


def test_a_peer_that_keeps_asking_gets_a_limited_number_of_bytes() -> None:
    solo = Solo("n1")
    big = bytes(1 << 20)
    one = solo.block(solo.genesis, 1, [big])
    solo.show(one, payloads=[big])
    for _ in range(100):
        solo.give("n4", BatchRequest([one.payload[0]] * 50))
        solo.give("n4", BlockRequest(one.digest, 1 << 60, 0))
    sent = sum(len(m.payload) for dest, m in solo.now if dest == "n4" and type(m) is Batch)
    assert 0 < sent <= 8 << 20
    solo.clock += solo.timing.resend
    before = len(solo.now)
    solo.give("n4", BatchRequest([one.payload[0]]))
    assert len(solo.now) == before + 1, "later, the peer is answered again"


def test_valid_blocks_in_a_reply_that_ends_in_garbage_are_requested_again() -> None:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1, author="n2")
    two = solo.block(one, 2)
    three = solo.block(two, 3)
    solo.give("n2", Certificates(1, solo.qc(three).encode(), b"", b""))
    for rest in (b"garbage", solo.block(solo.genesis, 1, [b"not its parent"]).encoded[:-1]):
        solo.give("n2", Blocks([three.encoded, two.encoded, rest]))
        assert not solo.core.sync.pending
    solo.now.clear()
    solo.pass_time(solo.core.timing.resend)
    asked = [message for _, message in solo.now if type(message) is BlockRequest]
    assert three.digest in [message.block for message in asked]
    solo.give("n3", Blocks([three.encoded, two.encoded, one.encoded]))
    assert [solo.core.tree.get(block.digest) is not None for block in (one, two, three)] == [True] * 3


def test_a_proposal_from_a_node_that_lacks_the_newest_certificate_does_not_count_as_invalid() -> None:
    """n2 knows only a timeout certificate for round 2, so its own block for round 3 is allowed. This core knows that round 2 was
    certified. It does not vote for the block, does not treat it as an error, and sends n2 its certificates."""
    solo = Solo("n1")
    one, *_ = solo.chain(1, 2, 3)
    assert solo.core.tree.committed.block.digest == one.digest
    solo.now.clear()
    beside = solo.block(solo.genesis, 3, author="n2")
    solo.give("n2", solo.proposal(beside, solo.tc(2, solo.genesis_qc)))
    assert not solo.core.rejected
    assert not [vote for vote in solo.said(Vote) if vote.block == beside.digest]
    assert [dest for dest, message in solo.now if type(message) is Certificates] == ["n2"]
