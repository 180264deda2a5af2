"""Tests of a client's queries to a BFT cluster: an answer counts when enough nodes give it."""

import dataclasses
from typing import Any

import pytest
import trio
from client_peer import CHAIN
from signed_peers import SignedWorld, client_of, first_of
from trio.testing import MockClock

from node.io.client.client import BadQuery, QueryFailed
from node.protocol import Answer, Code, Consistency, Query, QueryRefused, Refused, SignedSubmit


async def test_an_answer_counts_when_two_nodes_give_it(autojump_clock: MockClock, signed_world: SignedWorld) -> None:
    async with client_of(signed_world) as client:
        answer = await client.query(b"q", Consistency.LINEARIZABLE)
    assert (answer.index, answer.result, answer.age_us, answer.tier) == (7, b"the state", 1000, "fresh")
    asked = [peer.name for peer in signed_world.peers.values() if any(type(m) is Query for m in peer.heard)]
    assert len(asked) == 2


@pytest.mark.parametrize("liar", ["n1", "n2", "n3", "n4"])
@pytest.mark.parametrize("how", ["result", "index", "chain", "refusal", "silence"])
async def test_one_byzantine_node_of_four_cannot_make_the_client_accept_a_false_answer(
    autojump_clock: MockClock, signed_world: SignedWorld, liar: str, how: str
) -> None:
    def lie(peer: Any, message: Query) -> list[Any]:
        answer = Answer(message.request, 7, CHAIN, 1000, "fresh", b"the state")
        return {
            "result": [dataclasses.replace(answer, result=b"false")],
            "index": [dataclasses.replace(answer, index=10**9)],
            "chain": [dataclasses.replace(answer, chain=bytes(32))],
            "refusal": [QueryRefused(message.request, int(Code.BAD_QUERY), "no such query", None)],
            "silence": [],
        }[how]

    signed_world.peers[liar].scripts[Query] = lie
    async with client_of(signed_world) as client:
        for _ in range(6):
            answer = await client.query(b"q")
            assert (answer.index, answer.chain, answer.result) == (7, CHAIN, b"the state")
            assert answer.node != liar


async def test_a_liar_cannot_answer_in_the_name_of_another_node(autojump_clock: MockClock, signed_world: SignedWorld) -> None:
    liar = signed_world.peers["n1"]
    # The copies of a query have consecutive numbers, so a node that has received one can guess the others.
    liar.scripts[Query] = lambda peer, message: [
        Answer(message.request + step, 9, CHAIN, 1, "fresh", b"lie") for step in range(-3, 4)
    ]
    async with client_of(signed_world) as client:
        for _ in range(8):
            answer = await client.query(b"q")
            assert (answer.result, answer.index) == (b"the state", 7)


async def test_nodes_at_different_log_entries_are_asked_again_until_two_give_the_same_answer(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    ahead = dict.fromkeys(signed_world.peers, 0)

    def apart(peer: Any, message: Query) -> list[Any]:
        ahead[peer.name] += 1
        index = 10 * int(peer.name[1]) + ahead[peer.name]
        if ahead[peer.name] > 3:
            index = 50
        return [Answer(message.request, index, CHAIN, 1000, "fresh", b"state %d" % index)]

    for peer in signed_world.peers.values():
        peer.scripts[Query] = apart
    async with client_of(signed_world) as client:
        answer = await client.query(b"q", Consistency.LINEARIZABLE, hedge_ms=None)
    assert (answer.index, answer.result) == (50, b"state 50")


async def test_if_the_log_never_stops_growing_the_client_asks_for_the_state_after_one_entry(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    """Each query finds every node three entries further, each at a different index. Answers match only if the client asks for a
    certain entry."""
    at = {"n1": 11, "n2": 25, "n3": 32, "n4": 20}
    liar = "n4"

    def busy(peer: Any, message: Query) -> list[Any]:
        at[peer.name] = max(at[peer.name] + 3, message.entry)
        index = 10**15 if peer.name == liar else at[peer.name]
        return [Answer(message.request, index, CHAIN, 1000, "fresh", b"state %d" % index)]

    for peer in signed_world.peers.values():
        peer.scripts[Query] = busy
    async with client_of(signed_world) as client:
        answer = await client.query(b"q", Consistency.LINEARIZABLE)
        assert answer.index in at.values()
        assert answer.result == b"state %d" % answer.index
        asked = [m.entry for peer in signed_world.peers.values() for m in peer.heard if type(m) is Query]
        assert 0 < max(asked) < 200, "the client must not ask for the entry that the liar names"


async def test_a_silent_node_does_not_keep_the_client_from_asking_the_others_again(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    answers = 0

    def apart(peer: Any, message: Query) -> list[Any]:
        nonlocal answers
        answers += 1
        index = 50 if answers > 6 else answers
        return [Answer(message.request, index, CHAIN, 1000, "fresh", b"state %d" % index)]

    for peer in signed_world.peers.values():
        peer.scripts[Query] = apart
    signed_world.peers["n3"].scripts[Query] = lambda peer, message: []
    async with client_of(signed_world) as client:
        for _ in range(4):
            answers = 0
            answer = await client.query(b"q", patience_ms=500, hedge_ms=40)
            assert answer.result == b"state 50"


async def test_after_a_fallback_earlier_answers_count_and_the_result_names_the_weaker_consistency(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    """One node answers the linearizable query, and another one answers only after the fallback to consistency `any`."""

    def once(peer: Any, message: Query) -> list[Any]:
        quick = peer.name == "n1" and message.consistency == Consistency.LINEARIZABLE
        late = peer.name == "n4" and message.consistency == Consistency.ANY
        return [Answer(message.request, 7, CHAIN, 1000, "fresh", b"the state")] if quick or late else []

    for peer in signed_world.peers.values():
        peer.scripts[Query] = once
    async with client_of(signed_world) as client:
        answer = await client.query(
            b"q", Consistency.LINEARIZABLE, patience_ms=2000, hedge_ms=20, fallback=Consistency.ANY,
            fallback_after_ms=300,
        )  # fmt: skip
    assert (answer.result, answer.consistency) == (b"the state", Consistency.ANY)


async def test_if_the_nodes_never_agree_the_query_fails_with_a_reason_for_each_node(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    for peer in signed_world.peers.values():
        peer.scripts[Query] = lambda peer, message: [Answer(message.request, int(peer.name[1]), CHAIN, 1000, "fresh", b"")]
    async with client_of(signed_world) as client:
        with pytest.raises(QueryFailed, match=r"n3: too few nodes gave the same answer \(from entry 3\)"):
            await client.query(b"q", patience_ms=300)


async def test_the_result_has_the_higher_age_of_two_answers_and_neither_may_be_too_old(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    ages = {"n1": 5_000, "n2": 9_000, "n3": 400_000, "n4": None}

    def aged(peer: Any, message: Query) -> list[Any]:
        return [Answer(message.request, 7, CHAIN, ages[peer.name], "fresh", b"the state")]

    for peer in signed_world.peers.values():
        peer.scripts[Query] = aged
    async with client_of(signed_world) as client:
        for _ in range(5):
            answer = await client.query(b"q", Consistency.BOUNDED, max_age_ms=100)
            assert answer.age_us == 9_000


async def test_a_query_is_bad_when_two_nodes_say_so(autojump_clock: MockClock, signed_world: SignedWorld) -> None:
    for peer in signed_world.peers.values():
        peer.scripts[Query] = lambda peer, message: [QueryRefused(message.request, int(Code.BAD_QUERY), "no such query", None)]
    async with client_of(signed_world) as client:
        with pytest.raises(BadQuery, match="no such query"):
            await client.query(b"q")


async def test_a_silent_node_delays_a_query_only_a_little(autojump_clock: MockClock, signed_world: SignedWorld) -> None:
    async with client_of(signed_world) as client:
        signed_world.peers["n2"].silent = True
        for _ in range(8):
            began = trio.current_time()
            await client.query(b"q", hedge_ms=50)
            assert trio.current_time() - began < 0.3


async def test_no_query_fails_because_of_a_node_that_answers_heartbeats_but_no_queries(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    """The budget for hedges does not suffice for a hundred queries per second. When the client did not remember silent nodes, a
    fifth of the queries failed."""
    signed_world.peers["n3"].scripts[Query] = lambda peer, message: []
    took: list[float] = []
    async with client_of(signed_world) as client, trio.open_nursery() as nursery:

        async def ask() -> None:
            began = trio.current_time()
            answer = await client.query(b"q", patience_ms=500, hedge_ms=50)
            assert answer.node != "n3"
            took.append(trio.current_time() - began)

        for _ in range(600):
            nursery.start_soon(ask)
            await trio.sleep(0.01)
    took.sort()
    assert len(took) == 600
    assert took[300] < 0.01
    assert took[570] < 0.2


async def test_a_node_that_answered_no_queries_is_asked_again_after_some_time(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    mute = signed_world.peers["n3"]
    mute.scripts[Query] = lambda peer, message: []
    async with client_of(signed_world) as client:
        for _ in range(20):
            await client.query(b"q", Consistency.ANY, hedge_ms=20)
        del mute.scripts[Query]
        await trio.sleep(1.5)
        before = len(mute.heard)
        nodes = {(await client.query(b"q", Consistency.ANY, hedge_ms=20)).node for _ in range(20)}
        assert len(mute.heard) > before
        assert len(nodes) > 1


async def test_if_a_node_keeps_refusing_commands_the_client_prefers_another_one(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    """The node reports that it is busy, but answers every ping."""
    async with client_of(signed_world) as client:
        await client.submit(b"a")
        busy = first_of(client, signed_world)
        busy.scripts[SignedSubmit] = lambda peer, message: [
            Refused(0, message.session, message.seqs, int(Code.BUSY), "scripted", None)
        ]
        began = trio.current_time()
        for number in range(400):
            await client.submit(b"%d" % number)
        assert client.leader != busy.name
        assert trio.current_time() - began < 3


async def test_without_byzantine_nodes_one_answer_is_enough(autojump_clock: MockClock, signed_world: SignedWorld) -> None:
    async with client_of(signed_world, lie=0) as client:
        assert (await client.submit(b"a")).result == b"did a"
        await client.query(b"q")
    assert sum(any(type(m) is Query for m in peer.heard) for peer in signed_world.peers.values()) == 1
