"""Tests of how a replica answers queries: from which state, how many in a turn, and which it refuses. A *pinned* query must be
answered from the state right after the log entry that it names."""

from dataclasses import replace
from itertools import islice
from types import SimpleNamespace
from typing import Any

import pytest
from replica_bench import Bench
from replica_requests import SESSION, ask, commit_proposed, leading, said, submit

from consensus.core import NEVER
from node.kv import append, get
from node.protocol import Answer, Code, Consistency, Query, QueryRefused
from node.replica.replica import Settings
from node.requests.pinned_queries import HOLD_US
from node.requests.queries import MAX_BLOCKING, MAX_QUERY_BYTES, OWN, QUERIES_A_TURN
from node.state.blocks import commands_group


def test_a_pinned_query_is_answered_before_the_entry_after_its_own_is_applied() -> None:
    bench = leading()
    ask(bench, submit(1))
    commit_proposed(bench)
    at = bench.state.applied_index
    for request, entry in ((1, at + 2), (2, at), (3, at + 4), (4, at + 2), (5, at + 1)):
        bench.replica.receive_client("alice", Query(request, Consistency.ANY, 0, 100_000, get(b"k"), entry), bench.now)
    assert [answer.request for answer in said(bench)] == [2]
    entries = [bench.entry(commands_group(SESSION, 0, [seq], [append(b"k", b"%d;" % seq)])) for seq in range(2, 8)]
    heard: dict[int, tuple[int, bytes]] = {}
    effects = bench.core_says(lambda out: out.committed.extend(entries))
    while True:
        heard |= {m.request: (m.index, m.result) for _, m in effects.clients if type(m) is Answer}
        if not effects.again:
            break
        effects = bench.turn()
    assert {request: index for request, (index, _) in heard.items()} == {5: at + 1, 1: at + 2, 4: at + 2, 3: at + 4}
    assert b"1;2;3;" in heard[1][1]
    assert b"4;" not in heard[1][1]
    assert bench.state.applied_index == at + 6


def test_a_limited_number_of_queries_pinned_to_one_entry_is_answered_before_the_next_entry_is_applied() -> None:
    bench = leading()
    at = bench.state.applied_index
    for request in range(1, MAX_BLOCKING + 41):
        bench.replica.receive_client("alice", Query(request, Consistency.ANY, 0, 100_000, get(b"k"), at + 1), bench.now)
    while bench.turn().again:
        pass
    assert len(bench.replica.queries.pinned) == MAX_BLOCKING + 40
    entries = [bench.entry(commands_group(SESSION, 0, [seq], [append(b"k", b"x")])) for seq in range(1, 4)]
    heard: list[int] = []
    effects = bench.core_says(lambda out: out.committed.extend(entries))
    while True:
        heard += [m.index for _, m in effects.clients if type(m) is Answer]
        if not effects.again:
            break
        effects = bench.turn()
    assert len(heard) == MAX_BLOCKING + 40
    assert heard[:MAX_BLOCKING] == [at + 1] * MAX_BLOCKING
    assert bench.state.applied_index == at + 3


def test_a_pinned_query_whose_entry_does_not_come_in_time_is_answered_from_the_newest_state() -> None:
    bench = leading()
    at = bench.state.applied_index
    assert ask(bench, Query(1, Consistency.ANY, 0, 10_000_000, get(b"k"), at + 3)) == []
    assert bench.replica.deadline == bench.now + HOLD_US
    bench.commit(commands_group(SESSION, 0, [2], [append(b"k", b"2;")]))
    bench.now += HOLD_US - 1
    assert said(bench) == []
    bench.now += 1
    (answer,) = said(bench)
    assert (answer.request, answer.index) == (1, at + 1)


def test_many_queries_are_all_answered_but_only_a_limited_number_in_each_turn() -> None:
    bench = leading()
    for request in range(40):
        bench.replica.receive_client("alice", Query(request, Consistency.ANY, 0, 1000, get(b"k")), bench.now)
    heard = said(bench)
    assert len(heard) == QUERIES_A_TURN
    assert bench.effects.again
    while bench.effects.again:
        heard += said(bench)
    assert [message.request for message in heard] == list(range(40))
    assert all(type(m) is Answer and (m.index, m.chain) == (1, bench.state.chain) for m in heard)


def test_an_invalid_query_is_refused_with_the_reason() -> None:
    (refused,) = ask(leading(), Query(1, Consistency.ANY, 0, 1000, b"nonsense"))
    assert refused.code == Code.BAD_QUERY
    assert "GET" in refused.reason or "key" in refused.reason


def test_a_query_that_triggers_a_bug_in_the_machine_is_refused_and_the_replica_goes_on(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = leading()

    def broken(query: bytes) -> bytes:
        raise ZeroDivisionError

    monkeypatch.setattr(bench.state.machine, "query", broken)
    bench.replica.receive_client("a", Query(7, Consistency.ANY, 0, 1000, get(b"x")), bench.now)
    effects = bench.turn()
    refused = next(message for _, message in effects.clients if isinstance(message, QueryRefused))
    assert refused.code == Code.BAD_QUERY
    assert "ZeroDivisionError" in refused.reason
    assert [name for name, _ in effects.events] == ["query_failed"]


def test_queries_that_any_node_can_answer_are_answered_while_linearizable_ones_wait_for_a_quorum() -> None:
    """In a power cut of the majority, 512 waiting linearizable reads once filled the queue, and reads that any node can answer
    were refused."""
    bench = Bench()
    room = Settings().queries_in_queue
    for number in range(room + 9):
        reply = ask(bench, Query(number, Consistency.LINEARIZABLE, 0, 10_000_000, get(b"k")))
        refused = number >= room
        assert [m.code for m in reply if type(m) is QueryRefused] == ([Code.BUSY] if refused else [])
    (answer,) = ask(bench, Query(1000, Consistency.ANY, 0, 10_000, get(b"k")))
    assert type(answer) is Answer


def test_a_query_that_is_too_long_is_refused() -> None:
    bench = Bench()
    (refused,) = ask(bench, Query(1, Consistency.ANY, 0, 10_000, bytes(MAX_QUERY_BYTES + 1)))
    assert (type(refused), refused.code) == (QueryRefused, Code.BAD_QUERY)


def test_the_status_counts_the_answers_to_clients_but_not_those_to_the_node_itself() -> None:
    bench = leading()
    for request, (query, owner) in enumerate([(get(b"k"), "client/a"), (get(b"k"), ""), (get(b"k"), OWN), (b"no query", "")], 1):
        bench.replica.receive_client("alice", Query(request, Consistency.ANY, 0, 100_000, query), bench.now, owner)
    assert [type(answer) for answer in said(bench)].count(Answer) == 3
    assert bench.replica.status(bench.now)["queries_answered"] == 2


def test_a_query_that_has_waited_half_of_its_time_limit_gets_the_result_of_a_cheaper_one(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench(Settings(barrier=NEVER, digest=NEVER, model=1_000_000))
    monkeypatch.setattr(bench.state, "cheaper", lambda query: b"cheap")
    monkeypatch.setattr(bench.state, "query", lambda query: query + b" result")
    for request in (1, 2):
        bench.replica.receive_client("alice", Query(request, Consistency.ANY, 0, 100_000, b"full"), bench.now)
    assert [(answer.request, answer.result) for answer in said(bench)] == [(1, b"full result")]
    bench.now += 50_000
    assert [(answer.request, answer.result) for answer in said(bench)] == [(2, b"cheap result")]


def test_a_query_outside_a_turn_gets_the_same_answer_or_none() -> None:
    bench = leading()
    ask(bench, submit(1))
    commit_proposed(bench)
    replica, query = bench.replica, get(b"k")
    replica.receive_client("alice", Query(0, Consistency.ANY, 0, 100_000, query), bench.now)

    def read_now(*queries: bytes) -> Any:
        return replica.read_now(lambda machine: [machine.query(one) for one in queries], bench.now)

    assert read_now(query) is None, "it must not overtake a waiting query"
    (expected,) = said(bench)
    assert read_now(query, query) == (replace(expected, result=b""), [expected.result] * 2)
    assert replica.queries.answered == 3
    assert read_now(query, b"no query") is None
    replica.leave(bench.now)
    assert read_now(query) is None


def test_no_query_gets_around_the_capacity_of_a_simulated_model(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench(Settings(barrier=NEVER, digest=NEVER, model=1_000_000))
    monkeypatch.setattr(bench.state, "query_together", lambda queries: [b"shared" for _ in queries])
    assert bench.replica.read_now(lambda machine: [b"at once"], bench.now) is None
    for request in (1, 2, 3):
        bench.replica.receive_client("alice", Query(request, Consistency.ANY, 0, 10_000_000, get(b"k")), bench.now)
    assert len(said(bench)) == 1


@pytest.mark.parametrize(("offered", "answered"), [(0, 1), (3, 3), (1000, QUERIES_A_TURN)])
def test_a_machine_with_costly_queries_gets_fewer_in_a_turn(offered: int, answered: int) -> None:
    bench = leading()
    bench.state.abilities.costly_queries = SimpleNamespace(queries_a_turn=lambda: offered)
    for request in range(40):
        bench.replica.receive_client("alice", Query(request, Consistency.ANY, 0, 1000, get(b"k")), bench.now)
    assert len(said(bench)) == answered
    assert bench.effects.again


@pytest.mark.parametrize(
    ("waiting", "takes", "answers", "replies"),
    [
        (40, 0, 0, "aaa"),
        (40, 1, 0, "aaa"),
        (40, 2, 2, "tta"),
        (40, 6, 5, "ttttta"),
        (40, 4, None, "aaaa"),
        (40, 99, 99, "t" * QUERIES_A_TURN),
        (2, 99, 99, "tt"),
        (1, 99, 99, "a"),
    ],
)
def test_each_query_that_a_machine_takes_together_gets_one_answer(waiting, takes, answers, replies) -> None:
    """`replies`: t for one that was answered together, a for one answered alone. `answers`: None if the machine fails."""

    def query_together(queries):
        taken = list(islice(queries, takes))
        if answers is None:
            raise ValueError
        return [b"together" + query for query in taken[:answers]]

    bench = leading()
    bench.state.abilities.costly_queries = SimpleNamespace(queries_a_turn=lambda: 3)
    bench.state.abilities.shared_queries = SimpleNamespace(query_together=query_together)
    asked = [get(b"%d" % request) for request in range(waiting)]
    for request, query in enumerate(asked):
        bench.replica.receive_client("alice", Query(request, Consistency.ANY, 0, 1000, query), bench.now)
    expected = [
        b"together" + query if how == "t" else bench.state.query(query) for how, query in zip(replies, asked, strict=False)
    ]
    assert [(reply.request, reply.result) for reply in said(bench)] == list(enumerate(expected))


def test_a_turn_computes_each_cheaper_answer_once(monkeypatch: pytest.MonkeyPatch) -> None:
    bench, computed = leading(), []
    bench.state.abilities.cheaper_queries = SimpleNamespace(cheaper=lambda query: get(b"cheap" + query[-1:]))
    monkeypatch.setattr(bench.state.machine, "query", lambda query: computed.append(query) or query)
    keys = [b"k"] * QUERIES_A_TURN + [b"a", b"b"] * 5
    for request, key in enumerate(keys):
        bench.replica.receive_client("alice", Query(request, Consistency.ANY, 0, 1000, get(key)), bench.now)
    bench.now += 600
    heard = {answer.request: answer.result for answer in said(bench)}
    assert heard == {request: get(key if key == b"k" else b"cheap" + key) for request, key in enumerate(keys)}
    assert (len(computed), bench.replica.queries.answered) == (QUERIES_A_TURN + 2, len(keys))
