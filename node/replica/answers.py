"""Answers queries from the replicated state. The `QueryDesk` (`node.requests.queries`) decides which queries may be answered now.

A *turn* is one pass of the replica's main loop (`node.replica.replica.Replica.turn`). Each turn answers only a limited number of
queries, so that heartbeats are not delayed. Queries that wait too long get a cheaper answer, if there is one."""

from __future__ import annotations

from consensus.core import NodeId
from consensus.marks import sometimes
from node.effects import Effects
from node.machine import QueryError
from node.protocol import Answer, Code, QueryRefused
from node.requests.queries import OWN, QUERIES_A_TURN, QueryDesk
from node.requests.waiting import Waiting
from node.state.state import ReplicatedState


def answer_queries(desk: QueryDesk, state: ReplicatedState, node: NodeId, now: int, effects: Effects) -> None:
    """Answer up to `QUERIES_A_TURN` queries, and refuse those whose time limit has passed. In addition, each query that has
    waited for half of its time limit gets the result of a cheaper query, if there is one. The replies are added to `effects`."""
    effects.clients += desk.give_up(now)
    if desk.answerable > QUERIES_A_TURN:
        sometimes("more queries are ready than one turn answers")
    for item, substitute in desk.take_overdue(now, state.cheaper, effects.clients):
        effects.clients.append((item.connection, _answer(item, substitute, state, desk, node, now, effects)))
    for _ in range(min(QUERIES_A_TURN, desk.answerable)):
        if now < desk.model_free_at:
            return
        chosen = desk.take(state.applied_index, now, effects.clients)
        if chosen is None:
            return
        effects.clients.append((chosen.connection, _answer(chosen, chosen.query.query, state, desk, node, now, effects)))


def _answer(
    item: Waiting, query: bytes, state: ReplicatedState, desk: QueryDesk, node: NodeId, now: int, effects: Effects
) -> Answer | QueryRefused:
    """Run `query` on the current state, and return the reply to the waiting request `item`. `query` is the client's own query or,
    if that has waited too long, a cheaper one in its place (`QueryDesk.take_overdue`)."""
    asked = item.query
    try:
        result = state.query(query)
    except QueryError as refusal:
        return QueryRefused(asked.request, Code.BAD_QUERY, str(refusal), None)
    except Exception as error:
        # An exception here is a bug of the state machine. A query changes nothing, so this replica can continue. If it stopped,
        # the client would retry at the other replicas and stop them, too.
        effects.events.append(("query_failed", {"error": repr(error)[:300], "query": query.hex()[:200]}))
        reason = f"the state machine failed on this query ({type(error).__name__}); see the log of {node}"
        return QueryRefused(asked.request, Code.BAD_QUERY, reason, None)
    desk.answered += item.owner != OWN
    return Answer(asked.request, state.applied_index, state.chain, desk.age(now), desk.tier(now), result)
