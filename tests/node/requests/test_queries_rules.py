"""Tests of the limits and times of `QueryScheduler`: which queries it accepts, what they wait for, and when it needs a turn."""

from __future__ import annotations

from dataclasses import replace

import pytest
from query_desk import ANY, BOUNDED, FRESH, LINEARIZABLE, PACE, desk, query, ready

from consensus.core import Refusal, RefusalCode
from node.protocol import Code
from node.requests.queries import LONGEST_QUERY, MAX_RETURNED, QUERIES_A_TURN, QueryScheduler, Refusals, no_barrier
from node.settings import COLD, Settings

NO_QUORUM = Refusal(RefusalCode.NO_QUORUM, "nobody answers")
MODEL = 100


def ask(one: QueryScheduler, now: int) -> int:
    """Returns the token of the barrier that must be due now."""
    token = one.wants_barrier(now)
    assert token is not None
    return token


def confirm(one: QueryScheduler, now: int) -> QueryScheduler:
    """Let a barrier succeed without delay."""
    one.passed(ask(one, now), 0)
    one.caught_up(0, now)
    return one


def modelled(capacity: int = 8, *, cheaper: bool = True, refuse_late: bool = True) -> QueryScheduler:
    """Returns a desk with a simulated model. It watches the time limit of every answerable query."""
    return QueryScheduler(capacity, PACE, FRESH, 0, Settings(model=MODEL, cheaper=cheaper, refuse_late=refuse_late))


def overdue(one: QueryScheduler, now: int) -> tuple[list[int], list[int]]:
    """Returns the requests that get a cheaper answer now, and those that are refused."""
    refused: Refusals = []
    cheaper = [item.query.request for item, _ in one.take_overdue(now, lambda _: b"cheap", refused)]
    return cheaper, [message.request for _, message in refused]


# ---------------------------------------------------------------------------------------------------- accepting


def test_a_query_of_exactly_the_maximum_length_is_accepted_and_a_longer_one_is_not() -> None:
    one = desk()
    assert one.add("a", replace(query(1, ANY), query=bytes(LONGEST_QUERY)), 0) is None
    reply = one.add("a", replace(query(2, ANY), query=bytes(LONGEST_QUERY + 1)), 0)
    assert reply is not None
    assert (reply[1].request, reply[1].code) == (2, Code.BAD_QUERY)
    assert ready(one, 0) == [1]


def test_the_state_is_fresh_up_to_exactly_the_configured_age() -> None:
    one = confirm(desk(), 0)
    assert [one.tier(now) for now in (0, FRESH, FRESH + 1)] == ["fresh", "fresh", "stale"]


def test_a_linearizable_query_needs_its_own_barrier_whatever_age_it_allows() -> None:
    one = confirm(desk(), 0)
    one.add("a", query(1, LINEARIZABLE, max_age=FRESH), 1)
    assert ready(one, 1) == []


def test_a_closed_connection_loses_its_unpinned_queries_and_the_others_keep_theirs() -> None:
    one = desk()
    one.add("a", query(1, ANY, entry=5), 0)
    one.add("b", query(2, ANY, entry=5), 0)
    assert ready(one, 0) == []
    one.release(5, 1)
    one.forget(lambda connection: connection == "a")
    assert ready(one, 1, applied=5) == [2]


# ----------------------------------------------------------------------------------------------------- barriers


def test_a_lazy_barrier_in_progress_is_not_replaced_by_another_lazy_one() -> None:
    one = desk()
    assert not one.lazy
    ask(one, 0)
    assert one.lazy
    assert one.wants_barrier(2 * PACE) is None


def test_a_query_that_waits_for_an_entry_causes_one_barrier_at_once() -> None:
    one = confirm(desk(), 0)
    one.add("a", query(1, ANY, min_index=5), 1)
    assert ready(one, 1) == []
    confirm(one, 1)
    assert one.wants_barrier(2) is None


def test_a_refusal_of_a_barrier_that_has_succeeded_is_ignored() -> None:
    one = desk()
    token = ask(one, 0)
    one.passed(token, 0)
    one.refused(token, NO_QUORUM, 1)
    one.add("a", query(1, LINEARIZABLE), 1)
    assert one.wants_barrier(1) is not None


def test_returned_barriers_without_queries_are_forgotten_only_beyond_the_limit() -> None:
    one = desk()
    for number in range(MAX_RETURNED):
        one.passed(ask(one, number * PACE), number + 1)
    assert len(one.returned) == MAX_RETURNED
    one.passed(ask(one, MAX_RETURNED * PACE), MAX_RETURNED + 1)
    assert [barrier.index for barrier in one.returned] == [1]


@pytest.mark.parametrize(("took", "answerable"), [(100, 1), (101, 0)])
def test_a_bounded_query_needs_another_barrier_if_its_own_took_longer_than_the_age_it_allows(took: int, answerable: int) -> None:
    one = desk()
    one.add("a", query(1, BOUNDED, max_age=100), 0)
    one.passed(ask(one, 0), 0)
    one.caught_up(0, took)
    assert one.answerable == answerable
    assert (one.wants_barrier(took) is None) == bool(answerable)


def test_bounded_and_linearizable_queries_of_one_barrier_are_answered_in_order_of_arrival() -> None:
    one = desk()
    one.add("a", query(1, BOUNDED, max_age=100), 0)
    one.add("a", query(2, LINEARIZABLE), 0)
    assert ready(confirm(one, 0), 0) == [1, 2]


def test_an_earlier_barrier_frees_only_the_bounded_queries_for_which_it_is_recent_enough() -> None:
    one = desk()
    token = ask(one, 0)
    one.add("a", query(1, BOUNDED, max_age=100), 1)
    one.add("a", query(2, BOUNDED, max_age=99), 1)
    one.add("a", query(3, LINEARIZABLE, max_age=100), 1)
    one.passed(token, 0)
    one.caught_up(0, 100)
    assert one.answerable == 1
    assert ready(one, 100) == [1]
    assert ready(confirm(one, 100), 100) == [2, 3]


def test_a_bounded_query_that_grows_too_old_in_line_waits_for_a_barrier_if_there_is_room() -> None:
    one = confirm(desk(), 0)
    one.add("a", query(1, BOUNDED, max_age=100), 100)
    assert ready(one, 101) == []
    assert ready(confirm(one, 101), 101) == [1]


# -------------------------------------------------------------------------------------------------- time limits


def test_a_query_that_is_given_up_leaves_the_more_patient_ones_waiting() -> None:
    one = desk()
    one.add("a", query(1, LINEARIZABLE, patience=100), 0)
    one.add("a", query(2, LINEARIZABLE, patience=101), 0)
    assert [refusal.request for _, refusal in one.give_up(100)] == [1]
    assert ready(confirm(one, 100), 100) == [2]


def test_without_a_barrier_only_a_bounded_query_is_told_that_the_state_is_too_old() -> None:
    assert no_barrier(query(1, BOUNDED), 5000, NO_QUORUM).code == Code.TOO_OLD
    assert no_barrier(query(1, LINEARIZABLE), 5000, NO_QUORUM).code == Code.NO_QUORUM


def test_while_a_barrier_is_in_progress_only_the_time_limits_of_queries_are_due() -> None:
    one = desk()
    one.add("a", query(1, LINEARIZABLE, patience=3 * PACE), 0)
    ask(one, 0)
    assert one.deadline() == 3 * PACE
    one.add("a", query(2, LINEARIZABLE, patience=2 * PACE), 0)
    assert one.deadline() == 2 * PACE


def test_the_time_limit_of_a_query_that_waits_for_an_entry_is_a_deadline() -> None:
    one = desk()
    one.add("a", query(1, ANY, patience=100, min_index=5), 0)
    assert ready(one, 0) == []
    assert confirm(one, 0).deadline() == 100


def test_the_time_limit_of_a_query_whose_barrier_is_ahead_of_the_state_is_a_deadline() -> None:
    one = desk()
    one.add("a", query(1, LINEARIZABLE, patience=100), 0)
    one.passed(ask(one, 0), 5)
    assert one.deadline() == 100


# ----------------------------------------------------------------------------------------------------- overload


def test_only_queries_that_the_next_turn_cannot_answer_get_a_cheaper_answer() -> None:
    one = desk(capacity=2 * QUERIES_A_TURN)
    for request in range(1, QUERIES_A_TURN + 2):
        one.add("a", query(request, ANY, patience=1000), 0)
    assert overdue(one, 500) == ([QUERIES_A_TURN + 1], [])


@pytest.mark.parametrize(("consistency", "cheaper"), [(BOUNDED, True), (ANY, False)])
def test_a_query_that_may_not_get_a_cheaper_answer_stays_until_its_time_limit(consistency: int, cheaper: bool) -> None:
    one = confirm(modelled(cheaper=cheaper), 0)
    one.add("a", query(1, consistency, max_age=FRESH, patience=1000), 0)
    assert one.deadline() == 1001
    assert overdue(one, 1000) == ([], [])
    assert overdue(one, 1001) == ([], [1])


def test_with_refusals_switched_off_a_late_bounded_query_still_gets_its_full_answer() -> None:
    one = confirm(modelled(refuse_late=False), 0)
    one.add("a", query(1, BOUNDED, max_age=FRESH, patience=1000), 0)
    assert overdue(one, 2000) == ([], [])
    assert ready(one, 2000) == [1]


def test_the_time_limits_of_answered_queries_do_not_pile_up() -> None:
    one = modelled(capacity=2, cheaper=False)
    for request in range(6):  # barriers can make more queries answerable than twice the capacity
        one.add("a", query(request, LINEARIZABLE, patience=1000), 0)
        confirm(one, 0)
    assert len(ready(one, 0)) == 6
    one.add("a", query(6, ANY, patience=2000), 0)
    assert ready(one, 0) == [6]
    assert one.deadline() > 1001


def test_the_time_limit_of_a_waiting_query_holds_however_many_others_come_and_go() -> None:
    one = modelled(capacity=2, cheaper=False)
    one.add("a", query(1, ANY, patience=1000), 0, "ann")
    for request in range(2, 12):
        one.add(request, query(request, ANY), 500, "bob")
        one.forget(lambda connection: connection != "a")
    assert overdue(one, 1001) == ([], [1])


@pytest.mark.parametrize(("now", "busy"), [(999, COLD * MODEL), (1000, MODEL)])
def test_the_simulated_model_is_busy_after_a_query_and_for_longer_until_it_is_warm(now: int, busy: int) -> None:
    one = confirm(modelled(), 0)
    one.warm_at = 1000
    one.add("a", query(1, ANY), now)
    assert ready(one, now) == [1]
    assert not one.can_answer(now + busy)
    assert one.deadline() == PACE, "no query waits for the model"
    one.add("a", query(2, ANY), now)
    assert one.deadline() == now + busy
    assert not one.can_answer(now + busy - 1)
    assert one.can_answer(now + busy)


def test_without_a_simulated_model_answering_a_query_sets_no_deadline() -> None:
    one = confirm(desk(), 0)
    one.add("a", query(1, ANY), 5)
    assert ready(one, 5) == [1]
    one.add("a", query(2, ANY), 6)
    assert one.deadline() == PACE


def test_the_desk_does_not_wait_for_the_simulated_model_after_it_has_refused_the_last_query() -> None:
    one = QueryScheduler(1, PACE, FRESH, 0, Settings(model=100))
    one.add("a", query(1, LINEARIZABLE), 0)
    one.wants_barrier(0)
    one.add("a", query(2, ANY), 0)
    ready(one, 0)
    one.add("a", query(3, ANY, min_index=5), 0)
    assert one.deadline() == 100
    assert ready(one, 100) == []
    assert one.deadline() > 100
