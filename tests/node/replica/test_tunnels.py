"""Tests of writes through a follower, at the follower and at the leader."""

from typing import Any

import pytest
from replica_bench import Bench

from consensus import wire
from node.kv import put
from node.protocol import Code, FromClient, Goodbye, MoveLeadership, Outcome, Ping, Pong, Submit, ToClient, ToLeader
from node.replica import tunnels
from node.state.blocks import PLACES, decode_block, open_group

SESSION = PLACES
"""The session that the first entry opens."""


@pytest.fixture
def bench() -> Bench:
    """The Raft leader n1, with a session of ann."""
    made = Bench()
    made.replica.abilities.member_changes = made.core
    made.lead()
    made.commit(open_group("n2", 1, "ann"))
    return made


def replies(bench: Bench) -> list[Any]:
    return [wire.decode(message.body) for _, message in bench.effects.bulk]


def arrive(bench: Bench, number: int, request: Any, owner: str = "ann", follower: str = "n2", connection: int = 1) -> list[Any]:
    bench.replica.receive_peer(follower, FromClient(connection, owner, owner, 0, 1, number, wire.encode(request)), bench.now)
    bench.turn()
    return replies(bench)


def write(seq: int) -> Submit:
    return Submit(SESSION, 0, [seq], [put(b"key", b"value")])


def test_a_write_does_not_overtake_a_lost_one(bench: Bench) -> None:
    arrive(bench, 0, write(1))

    (reply,) = arrive(bench, 2, write(3))

    assert (type(reply), len(bench.core.proposed)) == (Goodbye, 1)


def test_a_write_in_the_session_of_another_client_is_refused_and_counts_as_a_mistake(bench: Bench) -> None:
    (reply,) = arrive(bench, 0, write(1), owner="bob")

    assert reply.code == Code.UNKNOWN_SESSION
    assert bench.effects.bulk[0][1].mistake


def test_a_tunnel_carries_no_request_of_the_operator(bench: Bench) -> None:
    (reply,) = arrive(bench, 0, MoveLeadership(1, "n2"), owner=bench.replica.settings.operator)

    assert type(reply) is Goodbye


def test_only_a_member_may_forward(bench: Bench) -> None:
    arrive(bench, 0, write(1), follower="n9")

    assert not bench.core.proposed


def test_other_protocols_than_raft_have_no_tunnels() -> None:
    assert arrive(Bench(), 0, Ping(1)) == []


def test_a_client_with_many_tunnels_displaces_only_its_own(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tunnels, "MAX_TUNNELS", 4)
    arrive(bench, 0, Ping(1))

    for connection in range(2, 20):
        arrive(bench, 0, Ping(1), owner="bob", connection=connection)

    assert len(bench.replica.tunnel_ends.open) == 4
    assert arrive(bench, 1, Ping(2)) == [Pong(2)]


def test_an_idle_tunnel_is_forgotten(bench: Bench) -> None:
    arrive(bench, 0, Ping(1))

    bench.now += tunnels.IDLE_US + 1
    bench.commit()

    assert not bench.replica.tunnel_ends.open


def test_too_many_results_in_one_turn_end_the_tunnel(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tunnels, "REPLY_BYTES_A_TURN", 1)
    for number in range(3):
        arrive(bench, number, write(number + 1))

    bench.commit(*[group for _, block in bench.core.proposed for group in decode_block(block)])

    assert [type(reply) for reply in replies(bench)] == [Outcome, Goodbye]


def test_a_follower_forwards_only_to_its_leader(bench: Bench) -> None:
    bench.follow("n2")

    for name in ("n1", "n2", "n3", "n9"):
        bench.replica.receive_client("connection", ToLeader(name, 1, 0, b""), bench.now, "ann")

    assert [(peer, message.owner) for peer, message in bench.turn().bulk] == [("n2", "ann")]


@pytest.mark.parametrize(("owner", "is_gone", "receivers"), [("ann", False, ["hers"]), ("bob", False, []), ("ann", True, [])])
def test_a_reply_goes_only_to_the_client_that_has_asked(bench: Bench, owner: str, is_gone: bool, receivers: list[str]) -> None:
    bench.follow("n2")
    bench.replica.receive_client("his", ToLeader("n2", 1, 0, b""), bench.now, "bob")
    bench.replica.receive_client("hers", ToLeader("n2", 1, 0, b""), bench.now, "ann")
    _, passed = bench.turn().bulk[1]
    if is_gone:
        bench.replica.client_gone("hers")

    bench.replica.receive_peer("n2", ToClient(passed.connection, owner, 1, 0, b"", False), bench.now)

    assert [connection for connection, _ in bench.turn().clients] == receivers
