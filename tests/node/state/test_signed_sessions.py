"""Tests of sessions that a client opens with its signature (`node.state.sessions`)."""

from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from signers import Signer

from consensus.core import EntryKind, encode_entry
from node.kv import KvMachine, append, get
from node.limits import Limits
from node.protocol import Code, Outcome, Refused, SessionOpened
from node.state.blocks import PLACES, commands_group, encode_block
from node.state.sessions import Sessions
from node.state.state import ReplicatedState, SignedOutcome
from sim.check.run.replicated import NodeState


class StateWorld:
    """A replicated state, and the log that it has applied."""

    def __init__(self, most: int = 9) -> None:
        self.most = most
        self.state = ReplicatedState(KvMachine(), Limits(sessions=most))
        self.log: list[bytes] = []

    def commit(self, *groups: Any) -> list[Any]:
        """Commit an entry with these groups. Returns (public key of the receiver, message) for each reply."""
        self.log.append(encode_entry(len(self.log) + 1, 1, EntryKind.BLOCK, encode_block(groups)))
        said = self.state.apply(self.log[-1])
        assert all(type(item) is SignedOutcome for item in said)
        return [(item.key, item.message) for item in said]  # type: ignore[union-attr]

    def open(self, signer: Signer, nonce: int = 1) -> int:
        ((key, message),) = self.commit(signer.open_group(nonce))
        assert key == signer.key
        assert type(message) is SessionOpened
        return message.session

    def value(self) -> bytes:
        return self.state.machine.query(get(b"k"))


def word(text: bytes) -> bytes:
    return append(b"k", text)


def test_a_session_belongs_to_the_key_that_opened_it() -> None:
    world, ann, eve = StateWorld(), Signer("ann"), Signer("eve")
    session = world.open(ann)
    ((key, refused),) = world.commit(eve.group(session, 0, [1], [word(b"eve")]))
    assert (key, refused.code, refused.seqs) == (eve.key, Code.UNKNOWN_SESSION, [1])
    ((key, outcome),) = world.commit(ann.group(session, 0, [1], [word(b"ann")]))
    assert (key, outcome.session, outcome.seqs, outcome.index) == (ann.key, session, [1], 3)
    assert b"eve" not in world.value()
    assert b"ann" in world.value()


def test_every_command_and_every_opening_in_a_block_has_its_own_place() -> None:
    world, ann, bob = StateWorld(), Signer("ann"), Signer("bob")
    one, two = world.open(ann), world.open(bob)
    said = world.commit(
        ann.group(one, 0, [1, 2], [word(b"1"), word(b"2")]), bob.group(two, 0, [1], [word(b"3")]), ann.open_group(2)
    )
    (_, first), (_, second), (_, opened) = said
    assert (first.places, second.places) == ([0, 1], [2])
    assert opened.session == 3 * PLACES + 3


def test_unsigned_commands_cannot_use_a_session_that_belongs_to_a_key() -> None:
    world, ann = StateWorld(), Signer("ann")
    session = world.open(ann)
    entry = encode_entry(2, 1, EntryKind.BLOCK, encode_block([commands_group(session, 0, [1], [word(b"no")])]))
    (refused,) = world.state.apply(entry)
    assert isinstance(refused, Refused)
    assert refused.code == Code.UNKNOWN_SESSION
    assert b"no" not in world.value()


def test_a_repeated_request_to_open_a_session_gets_the_same_answer_and_opens_no_other_one() -> None:
    world, ann, bob = StateWorld(), Signer("ann"), Signer("bob")
    first = world.commit(ann.open_group(5), bob.open_group(5), ann.open_group(5))
    assert first[0] == first[2] != first[1]
    assert first[0][1].request == 5
    again = world.commit(ann.open_group(5))
    assert again == [first[0]]
    assert len(world.state.sessions) == 2


def test_a_key_can_open_another_session_only_with_a_higher_nonce() -> None:
    world, ann = StateWorld(), Signer("ann")
    old = world.open(ann, 5)
    ((_, refused),) = world.commit(ann.open_group(4))
    assert (refused.code, refused.request, refused.session) == (Code.FORGOTTEN, 4, 0)
    new = world.open(ann, 6)
    ((_, refused),) = world.commit(ann.open_group(5))
    assert refused.code == Code.FORGOTTEN
    assert len(world.state.sessions) == 2
    # Both sessions can be used.
    said = world.commit(ann.group(old, 0, [1], [word(b"o")]), ann.group(new, 0, [1], [word(b"n")]))
    assert [type(message) for _, message in said] == [Outcome, Outcome]


def test_a_session_that_the_table_has_forgotten_takes_no_commands_and_its_name_is_not_used_again() -> None:
    world = StateWorld(most=2)
    ann, bob, eve = Signer("ann"), Signer("bob"), Signer("eve")
    session = world.open(ann)
    bundle = ann.group(session, 0, [1], [word(b"once")])
    world.commit(bundle)
    world.open(bob)
    world.open(eve)
    assert world.open(ann) != session, "the same request opens a new session"
    ((_, refused),) = world.commit(bundle)
    assert refused.code == Code.UNKNOWN_SESSION
    assert world.value().count(b"once") == 1


def test_a_snapshot_restores_the_session_table_with_owners_and_nonces() -> None:
    world, ann, bob = StateWorld(most=3), Signer("ann"), Signer("bob")
    one, two = world.open(ann, 1), world.open(ann, 2)
    world.commit(ann.group(one, 0, [1], [word(b"1")]))
    copy = StateWorld(most=3)
    copy.state.restore(world.state.snapshot())
    assert copy.state.digest() == world.state.digest()
    assert copy.state.sessions.dump() == world.state.sessions.dump()
    copy.log = [*world.log]
    steps = [
        [ann.open_group(2)],
        [ann.open_group(1)],
        [bob.group(one, 0, [2], [word(b"b")])],
        [ann.group(one, 1, [1, 2], [word(b"1"), word(b"2")])],
        [bob.open_group(1)],
        [Signer("eve").open_group(1)],  # ann's newest session has been idle for the longest time and is removed
        [ann.open_group(2)],
        [ann.group(two, 0, [1], [word(b"t")])],
        [ann.open_group(3)],
    ]
    for groups in steps:
        assert copy.commit(*groups) == world.commit(*groups)
        assert copy.state.digest() == world.state.digest()


def test_sessions_without_signed_requests_are_stored_without_key_and_nonce() -> None:
    table = Sessions(Limits(sessions=9))
    table.open(1, 0, bytes(32), 5, "client/ann")
    assert msgpack.unpackb(table.dump()) == [[PLACES, 0, 0, 1, [], "client/ann"]]


_copy = st.tuples(st.integers(0, 2), st.sampled_from(["open", "first", "second", "third"]), st.booleans())


@pytest.mark.medium
@settings(max_examples=150, deadline=None, derandomize=True)
@given(st.lists(_copy, max_size=40))
def test_no_command_takes_effect_twice_however_often_and_in_whatever_order_requests_are_repeated(copies: list[Any]) -> None:
    """The session table is so small that it forgets sessions in between. `twin` applies the same log, and is sometimes restored
    from its own snapshot."""
    world = StateWorld(most=2)
    signers = [Signer(name) for name in ("a", "b", "c")]
    names = [world.open(signer) for signer in signers]
    twin = StateWorld(most=2)
    for entry in world.log:
        twin.state.apply(entry)
        twin.log.append(entry)
    for who, what, restored in copies:
        signer, name = signers[who], names[who]
        table = world.state.sessions
        if what == "open":
            groups = [signer.open_group(1)]
            opening = table.recall_opening(signer.key, 1)
            known, complete = [opening], opening is not None
        else:
            low = ["first", "second", "third"].index(what)
            seqs = [low + 1, low + 2]
            groups = [signer.group(name, low, seqs, [word(b"<%d:%d>" % (who, seq)) for seq in seqs])]
            known, complete = table.recall(name, seqs, signer.key, len(world.log))
        if restored:
            state = ReplicatedState(KvMachine(), Limits(sessions=2))
            state.restore(twin.state.snapshot())
            twin.state = state
        said = world.commit(*groups)
        assert twin.commit(*groups) == said
        # Answers that are given without the log match those that the log gives.
        assert not complete or known == [message for _, message in said]
    assert twin.state.digest() == world.state.digest()
    for who in range(3):
        for seq in range(1, 5):
            assert world.value().count(b"<%d:%d>" % (who, seq)) <= 1


def test_a_replay_of_the_log_returns_signed_commands_with_their_places() -> None:
    world, ann, bob = StateWorld(), Signer("ann"), Signer("bob")
    replay = NodeState(KvMachine(), Limits(sessions=9))
    session = world.open(ann)
    assert replay.apply(world.log[-1]) == []
    bundle = ann.group(session, 0, [1, 2], [word(b"1"), word(b"2")])
    world.commit(bob.open_group(1), bundle, bundle)
    effects = replay.apply(world.log[-1])
    assert [(e.session, e.seq, e.place, e.command) for e in effects] == [(session, 1, 1, word(b"1")), (session, 2, 2, word(b"2"))]
    assert replay.digest() == world.state.digest()


def test_the_newest_command_is_recalled_and_the_next_one_is_not() -> None:
    world, ann = StateWorld(), Signer("ann")
    session = world.open(ann)
    ((_, outcome),) = world.commit(ann.group(session, 0, [1], [word(b"1")]))
    recall, reached = world.state.sessions.recall, len(world.log)
    assert recall(session, [1], ann.key, reached) == ([outcome], True)
    assert recall(session, [2, 1], ann.key, reached) == ([outcome], False)
    assert recall(session, [2], ann.key, reached) == ([], False)
    assert recall(session, [], ann.key, reached) == ([], True)
