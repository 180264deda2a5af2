"""Tests of what clients are told, of subscriptions to signed outcomes, and of the form and limits of signed requests."""

from __future__ import annotations

from typing import Any

import pytest
from replica_bench import Bench
from replica_requests import ask
from signers import Ring

from node.kv import KvMachine, append
from node.protocol import Code, Introduce, Pong, SessionOpened
from node.requests.signed import CONNECTIONS_A_KEY, SignedWrites
from node.requests.writes import WriteBatcher
from node.state import signed_requests
from node.state.blocks import PLACES, SIGNED_COMMANDS, SIGNED_OPEN
from node.state.signed_requests import KEY_BYTES, SIGNATURE_BYTES, RequestCheck
from node.state.state import ReplicatedState, SignedOutcome

RING = Ring()
ANN = RING.signer("ann")
COMMAND = append(b"k", b"v")


def new_check() -> RequestCheck:
    return RequestCheck("bench", RING.verify, KvMachine().check)


def new_desk(check: RequestCheck | None) -> SignedWrites:
    state = ReplicatedState(KvMachine())
    return SignedWrites(check, WriteBatcher("n1", state, 100, 0), state)


def listeners(desk: SignedWrites, key: bytes) -> list[Any]:
    """Returns the connections that get the outcomes of `key`."""
    return [connection for connection, _ in desk.replies(SignedOutcome(key, SessionOpened(1, PLACES, 1, b"")))]


def test_a_closed_connection_loses_its_unsent_replies_and_the_others_keep_theirs() -> None:
    bench = Bench()
    bench.replica.client_connected("a")
    bench.replica.client_connected("b")
    bench.replica.client_gone("a")
    assert [connection for connection, _ in bench.turn().clients] == ["b"]


def test_a_refusal_names_the_leader_only_if_that_is_another_node() -> None:
    bench = Bench()
    bench.follow("n2")
    assert [reply.leader for reply in ask(bench, ANN.open(1))] == ["n2"]
    bench.lead()
    assert [reply.leader for reply in ask(bench, ANN.open(1))] == [None]


def test_a_cluster_without_signed_requests_says_so_when_it_refuses_one() -> None:
    assert [reply.reason for reply in ask(Bench(), ANN.open(1))] == ["this cluster takes no signed requests"]


def test_a_message_that_is_no_request_is_ignored() -> None:
    assert ask(Bench(requests=new_check()), Pong(1)) == []


def test_a_desk_that_cannot_check_signatures_accepts_no_requests_and_no_subscriptions() -> None:
    desk = new_desk(None)
    assert [reply.code for _, reply in desk.open("a", ANN.open(1))] == [Code.BAD_COMMAND]
    desk.introduce("a", Introduce(ANN.key))
    assert listeners(desk, ANN.key) == []


@pytest.mark.parametrize(("length", "expected"), [(KEY_BYTES - 1, []), (KEY_BYTES, ["a"]), (KEY_BYTES + 1, [])])
def test_only_a_key_of_the_right_length_can_be_subscribed_to(length: int, expected: list[str]) -> None:
    desk = new_desk(new_check())
    desk.introduce("a", Introduce(bytes(length)))
    assert listeners(desk, bytes(length)) == expected


def test_a_repeated_subscription_displaces_no_other_connection() -> None:
    desk = new_desk(new_check())
    connections = list(range(CONNECTIONS_A_KEY))
    for connection in [*connections, connections[-1]]:
        desk.introduce(connection, Introduce(ANN.key))
    assert listeners(desk, ANN.key) == connections


@pytest.mark.parametrize(
    ("group", "problem"),
    [
        ([float(SIGNED_OPEN), *ANN.open_group(1)[1:]], "a group of kind float;"),
        ([99], "a group of kind 99;"),
        ([SIGNED_COMMANDS, PLACES, 0, [1], 7, ANN.key, bytes(SIGNATURE_BYTES)], "there must be one sequence number"),
        ([SIGNED_OPEN, ANN.key, 1, "s" * SIGNATURE_BYTES], "a signature that is not"),
    ],
)
def test_the_refusal_of_a_malformed_group_says_what_is_wrong(group: list[Any], problem: str) -> None:
    assert (new_check().check_group(group) or "").startswith(problem)


def test_a_bundle_may_fill_the_window_exactly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signed_requests, "WINDOW", 4)

    def problem(*seqs: int) -> str:
        return new_check().check_group(ANN.group(PLACES, 10, seqs, [COMMAND] * len(seqs))) or ""

    assert problem(11, 12, 13, 14) == ""
    assert "5 commands at once" in problem(10, 11, 12, 13, 14)
    assert "between 1 and 14" in problem(15)
