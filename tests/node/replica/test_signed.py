"""Tests of a replica in a cluster with signed requests: which requests it accepts, and which clients learn the results."""

from __future__ import annotations

from typing import Any

import pytest
from replica_bench import Bench
from signers import Ring, Signer

from consensus.core import EntryKind, Refusal, RefusalCode
from node.kv import KvMachine, append
from node.protocol import (
    Code,
    DigestReport,
    Introduce,
    OpenSession,
    Outcome,
    Refused,
    SessionOpened,
    SignedOpen,
    SignedSubmit,
    StatusRequest,
    Submit,
)
from node.requests import signed
from node.requests.signed import CONNECTIONS_A_KEY, SignedWrites
from node.requests.writes import WriteBatcher
from node.state.blocks import PLACES, decode_block
from node.state.signed_requests import KEY_BYTES, RequestCheck
from node.state.state import ReplicatedState, SignedOutcome

RING = Ring()
ANN, BOB = RING.signer("ann"), RING.signer("bob")
COMMAND = append(b"k", b"v")
LATER = 1000 * PLACES
"""A session that this node's log does not contain yet."""


def bench() -> Bench:
    return Bench(requests=RequestCheck("bench", RING.verify, KvMachine().check))


def ask(bench: Bench, connection: str, *messages: Any) -> list[tuple[Any, Any]]:
    """Send requests to the replica. Returns the replies of the same turn."""
    for message in messages:
        bench.replica.receive_client(connection, message, bench.now)
    return bench.turn().clients


def opened(bench: Bench, signer: Signer = ANN) -> int:
    """Open a session through another node."""
    bench.commit(signer.open_group(1))
    return len(bench.log) * PLACES


def test_signed_requests_are_proposed_unchanged_with_their_signatures() -> None:
    one = bench()
    assert ask(one, "c", ANN.open(3), ANN.submit(LATER, 1, [2, 3], [COMMAND, COMMAND])) == []
    ((kind, payload),) = one.core.proposed
    assert kind == EntryKind.BLOCK
    groups = [ANN.open_group(3), ANN.group(LATER, 1, [2, 3], [COMMAND, COMMAND])]
    assert decode_block(payload) == [list(group) for group in groups]
    assert RequestCheck("bench", RING.verify, KvMachine().check).check(kind, payload) is None


def test_unsigned_requests_are_refused_in_a_cluster_with_signed_requests() -> None:
    one = bench()
    said = ask(one, "c", Submit(77, 0, [1], [COMMAND]), OpenSession(9))
    assert [(message.request, message.seqs, message.code) for _, message in said] == [
        (0, [1], Code.BAD_COMMAND),
        (9, [], Code.BAD_COMMAND),
    ]
    assert "signed requests only" in said[0][1].reason
    assert one.core.proposed == []


def test_signed_requests_are_refused_in_a_cluster_without_them() -> None:
    raft = Bench()
    said = ask(raft, "c", ANN.submit(LATER, 0, [1], [COMMAND]), ANN.open(9), Introduce(ANN.key))
    assert [(message.request, message.seqs, message.code) for _, message in said] == [
        (0, [1], Code.BAD_COMMAND),
        (9, [], Code.BAD_COMMAND),
    ]
    assert raft.core.proposed == []


def test_a_forged_or_malformed_request_is_refused_at_once_and_as_a_whole() -> None:
    one = bench()
    good = ANN.submit(LATER, 0, [1, 2], [COMMAND, COMMAND])
    forged = SignedSubmit(78, 0, good.seqs, good.commands, ANN.key, good.signature)
    stolen = SignedOpen(BOB.key, 1, ANN.open(1).signature)
    said = ask(one, "c", forged) + ask(one, "d", stolen)
    said += ask(one, "e", ANN.submit(LATER, 0, [3, 4], [COMMAND, b"nonsense"]))
    assert [(message.session, message.request, message.seqs, message.code) for _, message in said] == [
        (78, 0, [1, 2], Code.BAD_COMMAND),
        (0, 1, [], Code.BAD_COMMAND),
        (LATER, 0, [3, 4], Code.BAD_COMMAND),
    ]
    assert one.core.proposed == []


def test_a_repeated_request_is_answered_from_the_state_with_the_original_outcome() -> None:
    one = bench()
    session = opened(one)
    bundle = ANN.submit(session, 0, [1, 2, 4], [COMMAND] * 3)
    assert ask(one, "c", bundle) == []
    ((_, first),) = one.commit(ANN.group(session, 0, [1, 2, 4], [COMMAND] * 3)).clients
    one.core.proposed.clear()
    assert ask(one, "d", bundle) == [("d", first)]
    assert one.core.proposed == [], "the log would not accept the same bytes again"
    # If the request is committed again, the outcome is the same.
    ((_, again), _) = one.commit(ANN.group(session, 0, [1, 2, 4], [COMMAND] * 3)).clients
    assert again == first
    ((_, half),) = ask(one, "d", ANN.submit(session, 2, [3, 4], [COMMAND] * 2))
    assert (half.seqs, half.index) == ([4], first.index)
    assert len(one.core.proposed) == 1, "command 3 has not been applied yet"
    one.commit(ANN.group(session, 2, [3, 4], [COMMAND] * 2))
    said = [message for _, message in ask(one, "d", ANN.submit(session, 2, [3, 4], [COMMAND] * 2))]
    assert [(outcome.seqs, outcome.index - first.index) for outcome in said] == [([3], 2), ([4], 0)]
    ((_, kept), (_, refused)) = ask(one, "d", bundle)
    assert (kept.seqs, kept.places) == ([4], [2])
    assert (refused.code, refused.seqs) == (Code.FORGOTTEN, [1, 2])


def test_a_request_for_an_unknown_session_is_refused_unless_a_later_entry_may_open_the_session() -> None:
    one = bench()
    session = opened(one)
    ((_, refused),) = ask(one, "c", ANN.submit(session + 1, 0, [1], [COMMAND]))
    assert refused.code == Code.UNKNOWN_SESSION
    ((_, refused),) = ask(one, "c", BOB.submit(session, 0, [1], [COMMAND]))
    assert refused.code == Code.UNKNOWN_SESSION
    assert one.core.proposed == []
    assert ask(one, "c", ANN.submit(session + PLACES, 0, [1], [COMMAND])) == []
    assert len(one.core.proposed) == 1


def test_a_repeated_request_to_open_a_session_is_answered_from_the_state() -> None:
    one = bench()
    ask(one, "c", ANN.open(5))
    ((_, first),) = one.commit(ANN.open_group(5)).clients
    one.core.proposed.clear()
    assert ask(one, "d", ANN.open(5)) == [("d", first)]
    ((_, refused),) = ask(one, "d", ANN.open(4))
    assert (refused.code, refused.request) == (Code.FORGOTTEN, 4)
    assert one.core.proposed == []
    assert ask(one, "d", ANN.open(6)) == []
    assert len(one.core.proposed) == 1


def test_a_refusal_of_the_core_is_sent_to_the_connection_that_sent_the_request() -> None:
    one = bench()
    one.core.refusal = Refusal(RefusalCode.BUSY, "too much is waiting", None)
    said = ask(one, "c", ANN.submit(LATER, 0, [1], [COMMAND]), ANN.open(5))
    assert [(to, message.session, message.seqs, message.request) for to, message in said] == [
        ("c", LATER, [1], 0),
        ("c", 0, [], 5),
    ]


def test_an_outcome_goes_to_the_connections_that_were_introduced_with_the_key_and_to_no_others() -> None:
    one = bench()
    ask(one, "first", Introduce(ANN.key))
    ask(one, "second", Introduce(ANN.key), Introduce(ANN.key))
    ask(one, "stranger", Introduce(BOB.key))
    ask(one, "garbled", Introduce(ANN.key[1:]))
    ((a, opened), (b, same)) = one.commit(ANN.open_group(1)).clients
    assert (a, b) == ("first", "second")
    assert type(opened) is SessionOpened
    assert same is opened
    assert opened.request == 1
    said = one.commit(ANN.group(opened.session, 0, [1], [COMMAND])).clients
    assert [(to, type(message)) for to, message in said] == [("first", Outcome), ("second", Outcome)]


def test_a_node_that_did_not_receive_the_request_sends_the_same_answer() -> None:
    here, there = bench(), bench()
    ask(here, "c", ANN.open(1))
    ask(there, "d", Introduce(ANN.key))
    (_, payload) = here.core.proposed[0]
    groups = [[tuple(group) for group in decode_block(payload)], [ANN.group(PLACES, 0, [1], [COMMAND])]]
    for block in groups:
        said = [one.commit(*block).clients for one in (here, there)]
        assert [to for ((to, _),) in said] == ["c", "d"]
        assert said[0][0][1] == said[1][0][1]


def test_a_connection_that_sends_a_valid_request_receives_its_outcome_without_an_introduction() -> None:
    one = bench()
    session = opened(one)
    ask(one, "c", ANN.submit(session, 0, [1], [COMMAND]))
    assert [to for to, _ in one.commit(ANN.group(session, 0, [1], [COMMAND])).clients] == ["c"]
    forged = SignedSubmit(session, 0, [2], [COMMAND], BOB.key, ANN.open(1).signature)
    ask(one, "listener", forged)
    assert one.commit(BOB.group(session, 0, [2], [COMMAND])).clients == []


def test_a_request_for_the_session_of_another_key_is_refused_and_the_owner_is_told_nothing() -> None:
    one = bench()
    session = opened(one)
    ask(one, "ann", Introduce(ANN.key))
    ask(one, "bob", Introduce(BOB.key))
    ((to, refused),) = one.commit(BOB.group(session, 0, [1], [COMMAND])).clients
    assert to == "bob"
    assert isinstance(refused, Refused)
    assert refused.code == Code.UNKNOWN_SESSION


def test_nothing_is_sent_to_a_closed_connection_and_it_is_forgotten() -> None:
    one = bench()
    ask(one, "c", Introduce(ANN.key), Introduce(BOB.key))
    ask(one, "d", Introduce(ANN.key))
    one.replica.client_gone("c")
    assert [to for to, _ in one.commit(ANN.open_group(1), BOB.open_group(1)).clients] == ["d"]
    one.replica.client_gone("d")
    assert not one.replica.signed._listening
    assert not one.replica.signed._keys


def test_the_connections_of_a_key_and_the_keys_of_a_connection_are_limited() -> None:
    one = bench()
    most = signed.CONNECTIONS_A_KEY
    for number in range(most + 2):
        ask(one, f"c{number}", Introduce(ANN.key))
    assert [to for to, _ in one.commit(ANN.open_group(1)).clients] == [f"c{n}" for n in range(2, most + 2)]
    keys = [number.to_bytes(32, "big") for number in range(signed.KEYS_A_CONNECTION + 3)]
    ask(one, "many", *map(Introduce, keys))
    assert len(one.replica.signed._keys["many"]) == signed.KEYS_A_CONNECTION
    assert keys[0] not in one.replica.signed._listening
    assert keys[-1] in one.replica.signed._listening


def test_a_quarantined_replica_refuses_requests_and_reports_no_outcomes() -> None:
    one = bench()
    ask(one, "c", Introduce(ANN.key))
    one.commit(kind=EntryKind.DIGEST)
    for peer in ("n2", "n3", "n4"):
        one.replica.receive_peer(peer, DigestReport(1, bytes(32), one.state.chain), one.now)
    assert one.replica.quarantined
    assert ask(one, "d", Introduce(ANN.key)) == []
    ((_, refused),) = ask(one, "e", ANN.open(1))
    assert refused.code == Code.QUARANTINED
    assert one.commit(ANN.open_group(1)).clients == []


def test_the_status_contains_the_facts_that_the_protocol_reports() -> None:
    one = bench()
    one.core.view.facts = {"round": 7}
    ((_, said),) = ask(one, "c", StatusRequest(1))
    assert said.status["facts"] == {"round": 7}
    assert "facts" not in Bench().replica.status(0)


def test_a_connection_that_sends_an_invalid_signature_is_dropped_after_one_verification() -> None:
    one = bench()
    forged = SignedOpen(BOB.key, 1, ANN.open(1).signature)
    before = RING.verified
    for _ in range(2000):
        one.replica.receive_client("liar", forged, one.now)
    one.replica.receive_client("bob", BOB.open(1), one.now)
    effects = one.turn()
    assert RING.verified == before + 2
    assert [(who, type(message)) for who, message in effects.clients] == [("liar", Refused)]
    assert [who for who, _ in effects.dropped] == ["liar"]
    assert len(one.core.proposed) == 1
    # Another connection may later have the same name.
    one.replica.client_gone("liar")
    assert ask(one, "liar", BOB.open(2)) == []
    assert len(one.core.proposed) == 2


def test_a_dropped_connection_gets_no_status() -> None:
    one = bench()
    ask(one, "liar", SignedOpen(BOB.key, 1, ANN.open(1).signature))
    assert ask(one, "liar", StatusRequest(1)) == []
    assert len(ask(one, "bob", StatusRequest(1))) == 1


def test_no_connection_is_dropped_for_a_command_that_the_machine_refuses() -> None:
    one = bench()
    one.replica.receive_client("ann", ANN.submit(LATER, 0, [1], [b"nonsense"]), one.now)
    effects = one.turn()
    assert [message.code for _, message in effects.clients] == [Code.BAD_COMMAND]
    assert not effects.dropped


def new_check() -> RequestCheck:
    return RequestCheck("bench", RING.verify, KvMachine().check)


def new_signed_writes(check: RequestCheck | None) -> SignedWrites:
    state = ReplicatedState(KvMachine())
    return SignedWrites(check, WriteBatcher("n1", state, 100, 0), state)


def listeners(signed: SignedWrites, key: bytes) -> list[Any]:
    """Returns the connections that get the outcomes of `key`."""
    return [connection for connection, _ in signed.replies(SignedOutcome(key, SessionOpened(1, PLACES, 1, b"")))]


def test_a_node_that_cannot_check_signatures_accepts_no_requests_and_no_subscriptions() -> None:
    signed = new_signed_writes(None)
    assert [reply.code for _, reply in signed.open("a", ANN.open(1))] == [Code.BAD_COMMAND]
    signed.introduce("a", Introduce(ANN.key))
    assert listeners(signed, ANN.key) == []


@pytest.mark.parametrize(("length", "expected"), [(KEY_BYTES - 1, []), (KEY_BYTES, ["a"]), (KEY_BYTES + 1, [])])
def test_only_a_key_of_the_right_length_can_be_subscribed_to(length: int, expected: list[str]) -> None:
    signed = new_signed_writes(new_check())
    signed.introduce("a", Introduce(bytes(length)))
    assert listeners(signed, bytes(length)) == expected


def test_a_repeated_subscription_displaces_no_other_connection() -> None:
    signed = new_signed_writes(new_check())
    connections = list(range(CONNECTIONS_A_KEY))
    for connection in [*connections, connections[-1]]:
        signed.introduce(connection, Introduce(ANN.key))
    assert listeners(signed, ANN.key) == connections
