"""A replica sends a snapshot to the operator."""

from typing import Any

import pytest
from replica_bench import Bench

from node.protocol import Chunk, ChunkRequest, Code, QueryRefused, StateOffer, StateWanted
from node.replica.backups import NOT_THE_OPERATOR
from node.state.blocks import open_group
from node.storage import snapshot

OPERATOR = "client/default"


def ask(bench: Bench, *requests: Any, owner: str = OPERATOR) -> list[Any]:
    """Return the answers to requests that arrive in one turn."""
    for request in requests:
        bench.replica.receive_client("connection", request, bench.now, owner)
    return [answer for _, answer in bench.turn().clients]


def with_snapshot() -> Bench:
    bench = Bench()
    bench.commit(open_group("elsewhere", 1))
    ask(bench, StateWanted(1))
    bench.finish_all()
    return bench


def test_one_snapshot_is_taken_however_often_the_operator_asks_meanwhile() -> None:
    bench = Bench()
    for number in (1, 2, 3):
        bench.commit(open_group("elsewhere", number))
        assert [answer.code for answer in ask(bench, StateWanted(1))] == [Code.BUSY]
    bench.finish_all()
    (offer,) = ask(bench, StateWanted(1))
    assert (type(offer), offer.index) == (StateOffer, 1)
    assert snapshot.snapshot_indexes(bench.disk.names()) == [1]


def test_an_older_snapshot_is_not_offered() -> None:
    bench = with_snapshot()
    bench.commit(open_group("elsewhere", 2))
    assert [answer.code for answer in ask(bench, StateWanted(2))] == [Code.BUSY]
    bench.finish_all()
    assert [offer.index for offer in ask(bench, StateWanted(2))] == [2]


def test_a_turn_sends_one_piece_however_many_are_requested() -> None:
    first, *others = ask(with_snapshot(), *[ChunkRequest(1, 1)] * 50)
    assert type(first) is Chunk
    assert first.data
    assert [answer.code for answer in others] == [Code.BUSY] * 49


def test_a_snapshot_stays_while_it_is_fetched() -> None:
    bench = with_snapshot()
    for index in (2, 3, 4):
        assert ask(bench, ChunkRequest(1, 0))[0].pieces
        bench.commit(open_group("elsewhere", index))
        ask(bench, StateWanted(index))
        bench.finish_all()
    assert snapshot.snapshot_indexes(bench.disk.names()) == [1, 3, 4]


@pytest.mark.parametrize("owner", ["client/shop", "node/n2", ""])
def test_nobody_else_gets_a_snapshot_or_has_one_taken(owner: str) -> None:
    bench = with_snapshot()
    bench.commit(open_group("elsewhere", 2))
    answers = ask(bench, StateWanted(1), StateWanted(2), ChunkRequest(1, 1), owner=owner)
    assert answers == [QueryRefused(0, Code.BAD_QUERY, NOT_THE_OPERATOR, None)] * 3
    assert not bench.jobs


def test_a_witness_refuses() -> None:
    assert [answer.code for answer in ask(Bench(witness=True), StateWanted(1))] == [Code.WITNESS]


def test_a_replica_in_quarantine_refuses() -> None:
    bench = with_snapshot()
    bench.replica._quarantine("quarantined: for this test", bench.now)
    assert [answer.code for answer in ask(bench, StateWanted(1), ChunkRequest(1, 1))] == [Code.QUARANTINED] * 2
