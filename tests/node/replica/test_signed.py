"""Tests of a replica in a cluster with signed requests: which requests it accepts, and which clients learn the results."""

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
COMMAND = bytes(append(b"k", b"v"))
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
    replica = bench()

    assert ask(replica, "c", ANN.open(3), ANN.submit(LATER, 1, [2, 3], [COMMAND, COMMAND])) == []

    ((kind, payload),) = replica.core.proposed

    assert kind == EntryKind.BLOCK

    groups = [ANN.open_group(3), ANN.group(LATER, 1, [2, 3], [COMMAND, COMMAND])]

    assert decode_block(payload) == [list(group) for group in groups]
    assert RequestCheck("bench", RING.verify, KvMachine().check).check(kind, payload) is None


def test_unsigned_requests_are_refused_in_a_cluster_with_signed_requests() -> None:
    replica = bench()
    replies = ask(replica, "c", Submit(77, 0, [1], [COMMAND]), OpenSession(9))

    assert [(message.request, message.seqs, message.code) for _, message in replies] == [
        (0, [1], Code.BAD_COMMAND),
        (9, [], Code.BAD_COMMAND),
    ]
    assert "signed requests only" in replies[0][1].reason
    assert replica.core.proposed == []


def test_signed_requests_are_refused_in_a_cluster_without_them() -> None:
    raft = Bench()
    replies = ask(raft, "c", ANN.submit(LATER, 0, [1], [COMMAND]), ANN.open(9), Introduce(ANN.key))

    assert [(message.request, message.seqs, message.code) for _, message in replies] == [
        (0, [1], Code.BAD_COMMAND),
        (9, [], Code.BAD_COMMAND),
    ]
    assert raft.core.proposed == []


def test_a_forged_or_malformed_request_is_refused_at_once_and_as_a_whole() -> None:
    replica = bench()
    good = ANN.submit(LATER, 0, [1, 2], [COMMAND, COMMAND])
    forged = SignedSubmit(78, 0, good.seqs, good.commands, ANN.key, good.signature)
    stolen = SignedOpen(BOB.key, 1, ANN.open(1).signature)
    replies = ask(replica, "c", forged) + ask(replica, "d", stolen)
    replies += ask(replica, "e", ANN.submit(LATER, 0, [3, 4], [COMMAND, b"nonsense"]))

    assert [(message.session, message.request, message.seqs, message.code) for _, message in replies] == [
        (78, 0, [1, 2], Code.BAD_COMMAND),
        (0, 1, [], Code.BAD_COMMAND),
        (LATER, 0, [3, 4], Code.BAD_COMMAND),
    ]
    assert replica.core.proposed == []


def with_applied_commands() -> tuple[Bench, int, Outcome]:
    """Returns a replica that has applied the commands 1, 2 and 4 of a session, that session, and their outcome. Command 3 is left
    out, so that a later request can mix an applied command with a new one."""
    replica = bench()
    session = opened(replica)
    ask(replica, "c", ANN.submit(session, 0, [1, 2, 4], [COMMAND] * 3))
    ((_, outcome),) = replica.commit(ANN.group(session, 0, [1, 2, 4], [COMMAND] * 3)).clients
    replica.core.proposed.clear()
    return replica, session, outcome


def test_a_repeated_request_is_answered_from_the_state_with_the_original_outcome() -> None:
    replica, session, first = with_applied_commands()

    replies = ask(replica, "d", ANN.submit(session, 0, [1, 2, 4], [COMMAND] * 3))

    assert replies == [("d", first)]
    assert replica.core.proposed == [], "the log would not accept the same bytes again"


def test_a_request_that_is_committed_again_has_the_same_outcome() -> None:
    replica, session, first = with_applied_commands()

    ((_, again),) = replica.commit(ANN.group(session, 0, [1, 2, 4], [COMMAND] * 3)).clients

    assert again == first


def test_a_request_with_an_applied_and_a_new_command_is_answered_in_part_and_proposed() -> None:
    replica, session, first = with_applied_commands()

    ((_, half),) = ask(replica, "d", ANN.submit(session, 2, [3, 4], [COMMAND] * 2))

    assert (half.seqs, half.index) == ([4], first.index)
    assert len(replica.core.proposed) == 1


def test_each_repeated_command_is_answered_with_the_entry_in_which_it_was_applied() -> None:
    replica, session, first = with_applied_commands()
    replica.commit(ANN.group(session, 2, [3, 4], [COMMAND] * 2))

    replies = ask(replica, "d", ANN.submit(session, 2, [3, 4], [COMMAND] * 2))

    assert [(outcome.seqs, outcome.index) for _, outcome in replies] == [([3], first.index + 1), ([4], first.index)]


def test_repeated_commands_that_the_client_has_settled_are_refused() -> None:
    replica, session, _ = with_applied_commands()
    settled_up_to = 2
    replica.commit(ANN.group(session, settled_up_to, [3, 4], [COMMAND] * 2))

    ((_, kept), (_, refused)) = ask(replica, "d", ANN.submit(session, 0, [1, 2, 4], [COMMAND] * 3))

    assert (kept.seqs, kept.places) == ([4], [2])
    assert (refused.code, refused.seqs) == (Code.FORGOTTEN, [1, 2])


@pytest.mark.parametrize(("signer", "offset"), [(ANN, 1), (BOB, 0)], ids=["never opened", "of another key"])
def test_a_request_for_an_unknown_session_is_refused(signer: Signer, offset: int) -> None:
    replica = bench()
    session = opened(replica, ANN)

    ((_, refused),) = ask(replica, "c", signer.submit(session + offset, 0, [1], [COMMAND]))

    assert refused.code == Code.UNKNOWN_SESSION
    assert replica.core.proposed == []


def test_a_request_is_proposed_if_a_later_entry_may_open_its_session() -> None:
    replica = bench()
    session_of_next_entry = opened(replica) + PLACES

    replies = ask(replica, "c", ANN.submit(session_of_next_entry, 0, [1], [COMMAND]))

    assert replies == []
    assert len(replica.core.proposed) == 1


def with_session_opened_by(nonce: int) -> tuple[Bench, SessionOpened]:
    replica = bench()
    ask(replica, "c", ANN.open(nonce))
    ((_, reply),) = replica.commit(ANN.open_group(nonce)).clients
    replica.core.proposed.clear()
    return replica, reply


def test_a_repeated_request_to_open_a_session_is_answered_from_the_state() -> None:
    replica, first = with_session_opened_by(nonce=5)

    replies = ask(replica, "d", ANN.open(5))

    assert replies == [("d", first)]
    assert replica.core.proposed == []


def test_a_request_to_open_a_session_with_a_lower_nonce_is_refused() -> None:
    replica, _ = with_session_opened_by(nonce=5)

    ((_, refused),) = ask(replica, "d", ANN.open(4))

    assert (refused.code, refused.request) == (Code.FORGOTTEN, 4)
    assert replica.core.proposed == []


def test_a_request_to_open_a_session_with_a_higher_nonce_is_proposed() -> None:
    replica, _ = with_session_opened_by(nonce=5)

    replies = ask(replica, "d", ANN.open(6))

    assert replies == []
    assert len(replica.core.proposed) == 1


def test_a_refusal_of_the_core_is_sent_to_the_connection_that_sent_the_request() -> None:
    replica = bench()
    replica.core.refusal = Refusal(RefusalCode.BUSY, "too much is waiting", None)
    replies = ask(replica, "c", ANN.submit(LATER, 0, [1], [COMMAND]), ANN.open(5))

    assert [(to, message.session, message.seqs, message.request) for to, message in replies] == [
        ("c", LATER, [1], 0),
        ("c", 0, [], 5),
    ]


def test_an_outcome_goes_to_the_connections_that_were_introduced_with_the_key_and_to_no_others() -> None:
    replica = bench()
    ask(replica, "first", Introduce(ANN.key))
    ask(replica, "second", Introduce(ANN.key), Introduce(ANN.key))
    ask(replica, "stranger", Introduce(BOB.key))
    ask(replica, "garbled", Introduce(ANN.key[1:]))
    ((a, opened), (b, same)) = replica.commit(ANN.open_group(1)).clients

    assert (a, b) == ("first", "second")
    assert type(opened) is SessionOpened
    assert same is opened
    assert opened.request == 1

    replies = replica.commit(ANN.group(opened.session, 0, [1], [COMMAND])).clients

    assert [(to, type(message)) for to, message in replies] == [("first", Outcome), ("second", Outcome)]


def test_a_node_that_did_not_receive_the_request_sends_the_same_answer() -> None:
    here, there = bench(), bench()
    ask(here, "c", ANN.open(1))
    ask(there, "d", Introduce(ANN.key))
    (_, payload) = here.core.proposed[0]
    groups = [[tuple(group) for group in decode_block(payload)], [ANN.group(PLACES, 0, [1], [COMMAND])]]
    for block in groups:
        replies = [replica.commit(*block).clients for replica in (here, there)]
        assert [to for ((to, _),) in replies] == ["c", "d"]
        assert replies[0][0][1] == replies[1][0][1]


def test_a_connection_that_sends_a_valid_request_receives_its_outcome_without_an_introduction() -> None:
    replica = bench()
    session = opened(replica)
    ask(replica, "c", ANN.submit(session, 0, [1], [COMMAND]))

    assert [to for to, _ in replica.commit(ANN.group(session, 0, [1], [COMMAND])).clients] == ["c"]


def test_a_connection_that_sends_a_forged_request_receives_no_outcomes_of_that_key() -> None:
    replica = bench()
    session = opened(replica)
    forged = SignedSubmit(session, 0, [2], [COMMAND], BOB.key, ANN.open(1).signature)
    ask(replica, "listener", forged)

    assert replica.commit(BOB.group(session, 0, [2], [COMMAND])).clients == []


def test_a_request_for_the_session_of_another_key_is_refused_and_the_owner_is_told_nothing() -> None:
    replica = bench()
    session = opened(replica)
    ask(replica, "ann", Introduce(ANN.key))
    ask(replica, "bob", Introduce(BOB.key))
    ((to, refused),) = replica.commit(BOB.group(session, 0, [1], [COMMAND])).clients

    assert to == "bob"
    assert isinstance(refused, Refused)
    assert refused.code == Code.UNKNOWN_SESSION


def test_nothing_is_sent_to_a_closed_connection_and_it_is_forgotten() -> None:
    replica = bench()
    ask(replica, "c", Introduce(ANN.key), Introduce(BOB.key))
    ask(replica, "d", Introduce(ANN.key))
    replica.replica.client_gone("c")

    assert [to for to, _ in replica.commit(ANN.open_group(1), BOB.open_group(1)).clients] == ["d"]

    replica.replica.client_gone("d")

    assert not replica.replica.signed._listening
    assert not replica.replica.signed._keys


def test_the_connections_of_a_key_are_limited() -> None:
    replica = bench()
    most = signed.CONNECTIONS_A_KEY
    for number in range(most + 2):
        ask(replica, f"c{number}", Introduce(ANN.key))

    assert [to for to, _ in replica.commit(ANN.open_group(1)).clients] == [f"c{n}" for n in range(2, most + 2)]


def test_the_keys_of_a_connection_are_limited() -> None:
    replica = bench()
    keys = [number.to_bytes(32, "big") for number in range(signed.KEYS_A_CONNECTION + 3)]
    ask(replica, "many", *map(Introduce, keys))

    assert len(replica.replica.signed._keys["many"]) == signed.KEYS_A_CONNECTION
    assert keys[0] not in replica.replica.signed._listening
    assert keys[-1] in replica.replica.signed._listening


def test_a_quarantined_replica_refuses_requests_and_reports_no_outcomes() -> None:
    replica = bench()
    ask(replica, "c", Introduce(ANN.key))
    replica.commit(kind=EntryKind.DIGEST)
    for peer in ("n2", "n3", "n4"):
        replica.replica.receive_peer(peer, DigestReport(1, bytes(32), replica.state.chain), replica.now)

    assert replica.replica.quarantined
    assert ask(replica, "d", Introduce(ANN.key)) == []

    ((_, refused),) = ask(replica, "e", ANN.open(1))

    assert refused.code == Code.QUARANTINED
    assert replica.commit(ANN.open_group(1)).clients == []


def test_the_status_contains_the_facts_that_the_protocol_reports() -> None:
    replica = bench()
    replica.core.view.facts = {"round": 7}
    ((_, replies),) = ask(replica, "c", StatusRequest(1))

    assert replies.status["facts"] == {"round": 7}
    assert "facts" not in Bench().replica.status(0)


def test_a_connection_that_sends_an_invalid_signature_is_dropped_after_one_verification() -> None:
    replica = bench()
    forged = SignedOpen(BOB.key, 1, ANN.open(1).signature)
    before = RING.verified
    for _ in range(2000):
        replica.replica.receive_client("liar", forged, replica.now)
    replica.replica.receive_client("bob", BOB.open(1), replica.now)
    effects = replica.turn()

    assert RING.verified == before + 2
    assert [(who, type(message)) for who, message in effects.clients] == [("liar", Refused)]
    assert [who for who, _ in effects.dropped] == ["liar"]
    assert len(replica.core.proposed) == 1


def test_a_new_connection_with_the_name_of_a_dropped_one_is_served() -> None:
    replica = bench()
    ask(replica, "liar", SignedOpen(BOB.key, 1, ANN.open(1).signature))
    replica.replica.client_gone("liar")

    assert ask(replica, "liar", BOB.open(2)) == []
    assert len(replica.core.proposed) == 1


def test_a_dropped_connection_gets_no_status() -> None:
    replica = bench()
    ask(replica, "liar", SignedOpen(BOB.key, 1, ANN.open(1).signature))

    assert ask(replica, "liar", StatusRequest(1)) == []
    assert len(ask(replica, "bob", StatusRequest(1))) == 1


def test_no_connection_is_dropped_for_a_command_that_the_machine_refuses() -> None:
    replica = bench()
    replica.replica.receive_client("ann", ANN.submit(LATER, 0, [1], [b"nonsense"]), replica.now)
    effects = replica.turn()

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
