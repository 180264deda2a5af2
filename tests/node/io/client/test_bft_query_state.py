"""The state machine of a query to a BFT cluster: which nodes it asks, how long it waits, and which answer it accepts."""

import random
from collections.abc import Collection
from dataclasses import replace
from typing import Any

import pytest

from node.io.client.query_state import Ask, BftQuery, Fail, QueryOptions, QueryStep, Wait
from node.io.client.types import BadQuery, Budget, Event, QueryResult
from node.protocol import Answer, Code, Consistency, QueryRefused
from node.requests.pinned_queries import Lead

NODES = ("n1", "n2", "n3", "n4")


class Caller:
    """Carries out the steps of one query, and asks the nodes in order. The query starts at time 0.

    `requests` contains (node, entry, consistency) of every request; a request's number is its position, from 1."""

    def __init__(self, need: int = 2, nodes: tuple[str, ...] = NODES, tokens: float = 10.0, **options: Any) -> None:
        self.nodes = nodes
        self.full: Collection[str] = ()
        self.requests: list[tuple[str, int, Consistency]] = []
        self.events: list[Event] = []
        self.budget = Budget(ratio=0.0, floor_per_s=0.0, cap=tokens, tokens=tokens)
        usual = QueryOptions(
            b"q", Consistency.LINEARIZABLE, max_age_ms=0, timeout_ms=500, hedge_ms=50, fallback=None,
            fallback_after_ms=200,
        )  # fmt: skip
        self.leads = {level: Lead() for level in Consistency}
        self.query = BftQuery(need, replace(usual, **options), 0.0, self.budget, random.Random(1), self.events.append, self.leads)

    def at(self, now: float, silent: Collection[str] = ()) -> Wait | Fail:
        """Tell the query the time, and carry out every `Ask`. Returns the first other step."""
        step: QueryStep = self.query.on_time(now, silent)
        while isinstance(step, Ask):
            node = next((node for node in self.nodes if node not in step.tried), None)
            if node is None:
                step = self.query.on_all_tried(now, silent)
            elif node in self.full:
                step = self.query.on_full(node, now)
            else:
                message = step.message
                self.requests.append((node, message.entry, Consistency(message.consistency)))
                step = self.query.on_sent(len(self.requests), node, now)
        return step

    def until(self, now: float) -> float:
        """Like `at`, but returns when the wait ends."""
        step = self.at(now)
        assert isinstance(step, Wait)
        return step.until

    def asked(self) -> list[str]:
        """The nodes that were asked, in order."""
        return [node for node, _, _ in self.requests]

    def answer(self, number: int, **parts: Any) -> QueryResult | None:
        """Answer a request. `parts` replaces parts of the usual answer."""
        answer = Answer(number, 7, b"chain", 0, "fresh", b"true")
        return self.query.on_answer(number, replace(answer, **parts))

    def refuse(self, number: int, code: Code) -> None:
        self.query.on_refusal(number, QueryRefused(number, int(code), "no", None))


# ------------------------------------------------------------------------------------------- accepting answers


def test_as_many_nodes_are_asked_as_must_agree() -> None:
    caller = Caller(need=3)
    assert caller.at(0.0) == Wait(0.05)
    assert caller.asked() == ["n1", "n2", "n3"]


def test_an_answer_is_accepted_once_enough_nodes_have_given_it() -> None:
    caller = Caller()
    caller.at(0.0)
    assert caller.answer(1) is None
    result = caller.answer(2)
    assert result is not None
    assert (result.result, result.index, result.node, result.hedged) == (b"true", 7, "n1", False)


@pytest.mark.parametrize("false", [{"result": b"false"}, {"chain": b"other"}], ids=["result", "chain"])
def test_a_different_answer_makes_the_query_ask_one_more_node(false: dict[str, Any]) -> None:
    caller = Caller()
    caller.at(0.0)
    assert caller.answer(1, **false) is None
    assert caller.answer(2) is None
    caller.at(0.01)
    assert caller.asked() == ["n1", "n2", "n3"]
    result = caller.answer(3)
    assert result is not None
    assert result.result == b"true"


def test_two_equal_answers_of_one_node_count_once() -> None:
    caller = Caller(nodes=("n1", "n2"))
    caller.at(0.0)
    assert caller.answer(1) is None
    caller.refuse(2, Code.BUSY)
    caller.at(caller.until(0.0))
    assert caller.asked() == ["n1", "n2", "n1"]
    assert caller.answer(3) is None


def test_the_result_has_the_highest_age_and_the_worst_tier_of_the_matching_answers() -> None:
    caller = Caller()
    caller.at(0.0)
    caller.answer(1, age=5, tier="stale")
    result = caller.answer(2, age=9)
    assert result is not None
    assert (result.age_us, result.tier) == (9, "stale")


def test_the_age_of_the_result_is_unknown_if_that_of_one_matching_answer_is() -> None:
    caller = Caller()
    caller.at(0.0)
    caller.answer(1, age=None)
    result = caller.answer(2, age=9)
    assert result is not None
    assert result.age_us is None


@pytest.mark.parametrize("age", [100_001, None])
def test_an_answer_that_is_too_old_does_not_count(age: int | None) -> None:
    caller = Caller(consistency=Consistency.BOUNDED, max_age_ms=100)
    caller.at(0.0)
    assert caller.answer(1, age=age) is None
    assert caller.answer(2, age=100_000) is None
    caller.at(0.01)
    assert caller.answer(3, age=100_000) is not None


# ----------------------------------------------------------------------------------------- refusals and losses


def test_a_refusal_makes_the_query_ask_another_node() -> None:
    caller = Caller()
    caller.at(0.0)
    caller.refuse(1, Code.BUSY)
    caller.at(0.01)
    assert caller.asked() == ["n1", "n2", "n3"]


def test_a_lost_connection_makes_the_query_ask_another_node() -> None:
    caller = Caller()
    caller.at(0.0)
    caller.query.on_lost(2, "closed")
    caller.at(0.01)
    assert caller.asked() == ["n1", "n2", "n3"]


def test_a_query_is_bad_only_if_enough_nodes_say_so() -> None:
    caller = Caller()
    caller.at(0.0)
    caller.refuse(1, Code.BAD_QUERY)
    with pytest.raises(BadQuery, match="no"):
        caller.refuse(2, Code.BAD_QUERY)


def test_one_node_cannot_make_a_query_bad_by_saying_so_twice() -> None:
    caller = Caller(nodes=("n1", "n2"))
    caller.at(0.0)
    caller.refuse(1, Code.BAD_QUERY)
    caller.at(caller.until(0.0))
    assert caller.asked() == ["n1", "n2", "n1"]
    caller.refuse(3, Code.BAD_QUERY)
    assert isinstance(caller.at(0.1), Wait)


def test_a_node_whose_connection_is_full_is_skipped() -> None:
    caller = Caller()
    caller.full = ("n1",)
    caller.at(0.0)
    assert caller.asked() == ["n2", "n3"]


def test_a_query_fails_at_its_deadline_with_the_latest_error_of_each_node() -> None:
    caller = Caller()
    caller.full = ("n1",)
    caller.at(0.0)
    caller.refuse(1, Code.BUSY)
    caller.query.on_lost(2, "closed")
    caller.at(0.01)
    caller.answer(3)
    assert isinstance(caller.at(0.499), Wait)
    assert caller.at(0.5) == Fail(
        {
            "n1": "too much is waiting to be sent to it",
            "n2": "BUSY: no",
            "n3": "closed",
            "n4": "too few nodes gave the same answer (from entry 7)",
        }
    )


# ------------------------------------------------------------------------------------------------ late answers


def test_each_late_answer_is_replaced_by_a_hedged_request() -> None:
    caller = Caller()
    caller.at(0.0)
    caller.at(0.049)
    assert caller.asked() == ["n1", "n2"]
    caller.at(0.05)
    assert caller.asked() == ["n1", "n2", "n3", "n4"]
    assert [(event.kind, event.node) for event in caller.events] == [("hedge", "n3"), ("hedge", "n4")]
    assert caller.budget.tokens == 8


def test_without_budget_a_late_answer_is_waited_for() -> None:
    caller = Caller(tokens=0.0)
    caller.at(0.0)
    assert caller.at(0.05) == Wait(0.1)
    assert caller.asked() == ["n1", "n2"]


def test_a_silent_node_is_replaced_at_once_and_without_budget() -> None:
    caller = Caller(tokens=0.0)
    caller.at(0.0)
    caller.at(0.01, silent=["n2"])
    assert caller.asked() == ["n1", "n2", "n3"]


def test_late_answers_are_replaced_even_if_hedging_is_off() -> None:
    caller = Caller(hedge_ms=None)
    assert caller.at(0.0) == Wait(0.25)
    caller.at(0.25)
    assert caller.asked() == ["n1", "n2", "n3", "n4"]


def test_without_a_delay_before_hedging_the_query_still_pauses_between_steps() -> None:
    caller = Caller(hedge_ms=0)
    assert caller.until(0.0) == 0.001
    assert caller.until(0.001) == 0.002


def test_a_late_answer_still_counts() -> None:
    caller = Caller()
    caller.at(0.0)
    caller.at(0.05)
    caller.answer(1)
    assert caller.answer(2) is not None


def test_a_result_from_a_node_that_was_not_asked_first_is_marked_as_hedged() -> None:
    caller = Caller()
    caller.at(0.0)
    caller.at(0.05)
    caller.answer(3)
    result = caller.answer(4)
    assert result is not None
    assert (result.node, result.hedged) == ("n3", True)


def test_a_result_is_marked_as_hedged_if_the_nodes_asked_first_refused() -> None:
    caller = Caller()
    caller.at(0.0)
    caller.refuse(1, Code.BUSY)
    caller.refuse(2, Code.BUSY)
    caller.at(0.01)
    caller.answer(3)
    result = caller.answer(4)
    assert result is not None
    assert (result.node, result.hedged) == ("n3", True)


def test_nodes_that_leave_a_request_unanswered_for_too_long_are_named() -> None:
    caller = Caller()
    caller.at(0.0)
    caller.answer(1)
    assert caller.query.unanswered(0.04) == []
    caller.at(0.05)
    assert caller.query.unanswered(0.05) == ["n2"]


# ------------------------------------------------------------------------------------------------------ rounds


def test_answers_from_different_entries_make_the_query_ask_all_nodes_for_one_entry_ahead_of_them() -> None:
    caller = Caller()
    caller.at(0.0)
    assert caller.answer(1, index=10) is None
    assert caller.answer(2, index=20) is None
    caller.at(0.01)
    assert caller.requests[2:] == [(node, 11, Consistency.LINEARIZABLE) for node in NODES]


def test_if_the_nodes_were_past_that_entry_they_are_asked_after_a_pause_for_one_further_ahead() -> None:
    caller = Caller()
    caller.at(0.0)
    caller.answer(1, index=10)
    caller.answer(2, index=20)
    caller.at(0.01)
    for number, index in enumerate((30, 31, 32, 33), 3):
        assert caller.answer(number, index=index) is None
    next_round = caller.until(0.01)
    assert 0.001 <= next_round - 0.01 <= 0.002
    assert len(caller.requests) == 6
    caller.at(next_round)
    # The second highest answer was 32, and two nodes were at least 19 entries past the target. That is added to the lead of 1.
    assert caller.requests[6:] == [(node, 52, Consistency.LINEARIZABLE) for node in NODES]


def test_after_the_fallback_nodes_of_a_growing_log_are_asked_for_one_entry() -> None:
    caller = Caller(fallback=Consistency.ANY)
    caller.at(0.0)
    caller.answer(1, index=10)
    caller.answer(2, index=20)
    caller.leads[Consistency.ANY].too_short(4)
    caller.at(0.2)
    assert caller.requests[2:] == [(node, 15, Consistency.ANY) for node in NODES]


def test_nodes_get_more_time_to_answer_from_one_entry() -> None:
    caller = Caller(nodes=("n1", "n2"))
    caller.at(0.0)
    caller.answer(1, index=10)
    caller.answer(2, index=20)
    began = 0.01
    caller.at(began)
    assert caller.requests[2:] == [(node, 11, Consistency.LINEARIZABLE) for node in ("n1", "n2")]
    caller.at(began + 0.099)
    assert caller.budget.tokens == 10
    assert caller.query.unanswered(began + 0.099) == []
    caller.at(began + 0.151)
    assert caller.budget.tokens == 8
    assert caller.query.unanswered(began + 0.151) == ["n1", "n2"]


def test_while_few_nodes_answer_the_pause_before_each_round_grows_up_to_a_limit() -> None:
    caller = Caller(need=1, nodes=("n1",))
    now = 0.0
    for number, longest_ms in enumerate((4, 8, 16, 20, 20), 1):
        caller.at(now)
        caller.refuse(number, Code.BUSY)
        next_round = caller.until(now)
        assert longest_ms / 2 <= (next_round - now) * 1000 <= longest_ms
        now = next_round


def test_a_node_with_a_request_in_flight_is_not_asked_again_in_the_next_round() -> None:
    caller = Caller(nodes=("n1", "n2"))
    caller.at(0.0)
    caller.refuse(2, Code.BUSY)
    caller.at(caller.until(0.0))
    assert caller.asked() == ["n1", "n2", "n2"]


# ---------------------------------------------------------------------------------------------------- fallback


def test_after_the_fallback_all_nodes_may_be_asked_again_for_the_weaker_consistency() -> None:
    caller = Caller(tokens=0.0, fallback=Consistency.ANY)
    caller.at(0.0)
    caller.at(0.2)
    strong, weak = Consistency.LINEARIZABLE, Consistency.ANY
    assert caller.requests == [("n1", 0, strong), ("n2", 0, strong), ("n1", 0, weak), ("n2", 0, weak)]
    assert [(event.kind, event.detail) for event in caller.events] == [("fallback", "LINEARIZABLE -> ANY")]


def test_an_answer_from_before_the_fallback_counts_but_the_result_names_the_weaker_consistency() -> None:
    caller = Caller(fallback=Consistency.ANY)
    caller.at(0.0)
    caller.answer(1)
    caller.at(0.2)
    caller.refuse(3, Code.BUSY)
    caller.at(0.2)
    assert caller.requests[3] == ("n2", 0, Consistency.ANY)
    result = caller.answer(4)
    assert result is not None
    assert result.consistency == Consistency.ANY


def test_a_weaker_answer_does_not_replace_a_stronger_one_of_the_same_node() -> None:
    caller = Caller(fallback=Consistency.ANY)
    caller.at(0.0)
    caller.answer(1)
    caller.at(0.2)
    assert caller.requests[2] == ("n1", 0, Consistency.ANY)
    assert caller.answer(3) is None
    result = caller.answer(2)
    assert result is not None
    assert result.consistency == Consistency.LINEARIZABLE


def test_the_query_waits_no_longer_than_until_the_fallback() -> None:
    assert Caller(fallback=Consistency.ANY, fallback_after_ms=20).at(0.0) == Wait(0.02)


def test_a_query_without_fallback_never_asks_for_less() -> None:
    caller = Caller()
    for tenth in range(5):
        caller.at(tenth / 10)
    assert {consistency for _, _, consistency in caller.requests} == {Consistency.LINEARIZABLE}
