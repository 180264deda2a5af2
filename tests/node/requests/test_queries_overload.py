"""Tests of `QueryScheduler` when more queries arrive than can be answered."""

from typing import Any

import pytest
from query_scheduler import ANY, BOUNDED, FRESH, LINEARIZABLE, PACE, confirm, query, ready, scheduler

from node.protocol import Code
from node.requests.queries import QUERIES_A_TURN, QueryScheduler, Refusals
from node.settings import COLD, Settings

MODEL = 100


def test_queries_that_wait_take_no_place_from_those_that_can_be_answered() -> None:
    one = scheduler(capacity=4)
    for request in range(4):
        assert one.add("a", query(request, LINEARIZABLE), 0) is None
    refused = one.add("a", query(4, LINEARIZABLE), 0)
    assert refused is not None
    assert (refused[0], refused[1].request, refused[1].code) == ("a", 4, Code.BUSY)
    for request in range(5, 9):
        assert one.add("a", query(request, ANY), 0) is None
    refused = one.add("a", query(9, ANY), 0)
    assert refused is not None
    assert refused[1].request == 9
    assert ready(one, 0) == [5, 6, 7, 8]
    assert one.add("a", query(10, ANY), 0) is None


@pytest.mark.parametrize("consistency", [ANY, LINEARIZABLE])
def test_when_the_queue_is_full_the_client_with_the_most_queries_loses_one(consistency: int) -> None:
    one = scheduler(capacity=6)
    for request in range(6):
        assert one.add("greedy", query(request, consistency), 0, "client/greedy") is None
    for request, gave_way in ((10, 5), (11, 4), (12, 3)):
        refused = one.add("modest", query(request, consistency), 0, "client/modest")
        assert refused is not None
        assert (refused[0], refused[1].request, refused[1].code) == ("greedy", gave_way, Code.BUSY)
    for owner in ("greedy", "modest"):
        refused = one.add(owner, query(20, consistency), 0, f"client/{owner}")
        assert refused is not None
        assert (refused[0], refused[1].request) == (owner, 20)
    assert len(one) == 6


def test_a_client_with_one_query_is_answered_before_the_second_of_a_greedy_one() -> None:
    one = scheduler()
    for request in range(5):
        one.add("greedy", query(request, ANY), 0, "client/greedy")
    one.add("modest", query(10, ANY), 0, "client/modest")
    assert ready(one, 0) == [0, 10, 1, 2, 3, 4]


def test_a_query_whose_time_limit_has_passed_in_the_queue_is_refused_and_not_answered() -> None:
    one = scheduler()
    one.add("a", query(1, ANY, timeout_us=2_000), 0)
    one.add("a", query(2, ANY, timeout_us=3_000), 0)
    refused: list[Any] = []
    item = one.take(0, 2_001, refused)
    assert item is not None
    assert item.query.request == 2
    assert [(who, m.request, m.code) for who, m in refused] == [("a", 1, Code.BUSY)]
    assert "not answered within 2 ms" in refused[0][1].reason
    assert len(one) == 0


def test_when_the_queue_is_full_a_query_is_answered_at_once_instead_of_being_pinned() -> None:
    one = scheduler(capacity=2)
    for request in range(2):
        one.add("a", query(request, ANY, entry=9), 0)
    assert ready(one, 0) == []
    one.add("a", query(2, ANY, entry=9), 0)
    assert ready(one, 0) == [2], "answered from the current state"
    assert len(one.pinned) == 2


def with_busy_model() -> QueryScheduler:
    """Returns a scheduler with a simulated ranking model that needs 100 microseconds for each query."""
    return QueryScheduler(64, PACE, FRESH, 0, Settings(model=100))


def test_a_busy_model_answers_one_query_at_a_time() -> None:
    one = with_busy_model()
    for request in (1, 2, 3):
        one.add("a", query(request, ANY, timeout_us=10_000), 1_000)
    assert taken(one, 1_000) == 1
    assert not one.can_answer(1_050)
    assert one.deadline() <= 1_100
    assert taken(one, 1_100) == 2
    # A late turn does not reduce the capacity.
    assert taken(one, 1_200) == 3


def test_after_half_of_its_time_limit_a_query_may_get_a_cheaper_answer() -> None:
    one = with_busy_model()
    for request in (1, 2, 3):
        one.add("a", query(request, ANY, timeout_us=10_000), 1_000)
    assert taken(one, 1_000) == 1
    assert list(one.take_overdue(5_999, lambda query: b"cheap", [])) == []
    found = [(item.query.request, instead) for item, instead in one.take_overdue(6_000, lambda query: b"cheap", [])]
    assert found == [(2, b"cheap"), (3, b"cheap")]
    assert one.answerable == 0


def test_a_turn_that_comes_too_late_refuses_instead_of_giving_a_cheaper_answer() -> None:
    one = with_busy_model()
    for request in (1, 2):
        one.add("a", query(request, ANY, timeout_us=300), 1_000)
    assert taken(one, 1_000) == 1
    refused: list = []
    assert list(one.take_overdue(1_301, lambda query: b"cheap", refused)) == []
    ((_, message),) = refused
    assert (message.request, message.code) == (2, Code.BUSY)
    assert one.answerable == 0


def test_without_a_cheaper_answer_a_query_is_refused_after_its_time_limit_even_if_the_model_is_busy() -> None:
    one = with_busy_model()
    for request in (1, 2):
        one.add("a", query(request, ANY, timeout_us=300), 1_000)
    assert taken(one, 1_000) == 1
    refused: list = []
    assert list(one.take_overdue(1_300, lambda query: None, refused)) == []
    assert not refused
    assert list(one.take_overdue(1_301, lambda query: None, refused)) == []
    assert [message.request for _, message in refused] == [2]


def test_a_query_for_which_there_is_no_cheaper_one_stays_in_the_queue() -> None:
    one = with_busy_model()
    for request in (1, 2):
        one.add("a", query(request, ANY, timeout_us=10_000), 1_000)
    assert taken(one, 1_000) == 1
    assert list(one.take_overdue(6_000, lambda query: None, [])) == []
    assert taken(one, 6_000) == 2


def taken(scheduler: QueryScheduler, now: int) -> int:
    """Take the next query to answer. Returns its request number."""
    item = scheduler.take(0, now, [])
    assert item is not None
    return item.query.request


def test_answered_queries_do_not_stay_in_memory_until_half_of_their_time_limit() -> None:
    one = with_busy_model()
    for request in range(1, 1_000):
        one.add("a", query(request, ANY, timeout_us=60_000_000), request * 100)
        assert taken(one, request * 100) == request
    assert len(one._check_times) <= 2 * one.capacity + 1


def test_a_client_that_gives_way_loses_its_own_query_and_not_a_newer_one_of_another_client() -> None:
    one = scheduler(capacity=4)
    for request, owner in enumerate(["greedy", "greedy", "greedy", "modest"]):
        one.add(owner, query(request, LINEARIZABLE), 0, owner)
    refused = one.add("late", query(4, LINEARIZABLE), 0, "late")
    assert refused is not None
    assert (refused[0], refused[1].request) == ("greedy", 2)


@pytest.mark.parametrize("refuse_late", [False, True])
def test_a_query_without_a_cheaper_one_is_refused_after_its_time_limit_unless_that_is_switched_off(refuse_late: bool) -> None:
    one = QueryScheduler(8, PACE, FRESH, 0, Settings(refuse_late=refuse_late, model=1))
    one.add("a", query(1, ANY, timeout_us=2_000), 0)
    refused: list[Any] = []
    assert list(one.take_overdue(1_500, lambda _: None, refused)) == refused == []
    assert len(one._check_times) == refuse_late
    assert list(one.take_overdue(2_001, lambda _: None, refused)) == []
    assert len(refused) == refuse_late
    assert ready(one, 2_001) == ([] if refuse_late else [1])


def test_a_new_query_is_refused_if_all_queries_of_the_client_with_the_most_are_pinned() -> None:
    one = scheduler(capacity=3)
    for request in range(3):
        one.add("greedy", query(request, ANY, entry=9), 0, "greedy")
    assert ready(one, 0) == []
    refused = one.add("modest", query(3, LINEARIZABLE), 0, "modest")
    assert refused is not None
    assert (refused[0], refused[1].code, len(one.pinned)) == ("modest", Code.BUSY, 3)


def modelled(capacity: int = 8, *, cheaper: bool = True, refuse_late: bool = True) -> QueryScheduler:
    """Returns a scheduler with a simulated model. It watches the time limit of every answerable query."""
    return QueryScheduler(capacity, PACE, FRESH, 0, Settings(model=MODEL, cheaper=cheaper, refuse_late=refuse_late))


def overdue(one: QueryScheduler, now: int) -> tuple[list[int], list[int]]:
    """Returns the requests that get a cheaper answer now, and those that are refused."""
    refused: Refusals = []
    cheaper = [item.query.request for item, _ in one.take_overdue(now, lambda _: b"cheap", refused)]
    return cheaper, [message.request for _, message in refused]


def test_only_queries_that_the_next_turn_cannot_answer_get_a_cheaper_answer() -> None:
    one = scheduler(capacity=2 * QUERIES_A_TURN)
    for request in range(1, QUERIES_A_TURN + 2):
        one.add("a", query(request, ANY, timeout_us=1000), 0)
    assert overdue(one, 500) == ([QUERIES_A_TURN + 1], [])


@pytest.mark.parametrize(("consistency", "cheaper"), [(BOUNDED, True), (ANY, False)])
def test_a_query_that_may_not_get_a_cheaper_answer_stays_until_its_time_limit(consistency: int, cheaper: bool) -> None:
    one = confirm(modelled(cheaper=cheaper), 0)
    one.add("a", query(1, consistency, max_age=FRESH, timeout_us=1000), 0)
    assert one.deadline() == 1001
    assert overdue(one, 1000) == ([], [])
    assert overdue(one, 1001) == ([], [1])


def test_with_refusals_switched_off_a_late_bounded_query_still_gets_its_full_answer() -> None:
    one = confirm(modelled(refuse_late=False), 0)
    one.add("a", query(1, BOUNDED, max_age=FRESH, timeout_us=1000), 0)
    assert overdue(one, 2000) == ([], [])
    assert ready(one, 2000) == [1]


def test_the_time_limits_of_answered_queries_do_not_pile_up() -> None:
    one = modelled(capacity=2, cheaper=False)
    for request in range(6):  # barriers can make more queries answerable than twice the capacity
        one.add("a", query(request, LINEARIZABLE, timeout_us=1000), 0)
        confirm(one, 0)
    assert len(ready(one, 0)) == 6
    one.add("a", query(6, ANY, timeout_us=2000), 0)
    assert ready(one, 0) == [6]
    assert one.deadline() > 1001


def test_the_time_limit_of_a_waiting_query_holds_however_many_others_come_and_go() -> None:
    one = modelled(capacity=2, cheaper=False)
    one.add("a", query(1, ANY, timeout_us=1000), 0, "ann")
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
    one = confirm(scheduler(), 0)
    one.add("a", query(1, ANY), 5)
    assert ready(one, 5) == [1]
    one.add("a", query(2, ANY), 6)
    assert one.deadline() == PACE


def test_the_scheduler_does_not_wait_for_the_simulated_model_after_it_has_refused_the_last_query() -> None:
    one = QueryScheduler(1, PACE, FRESH, 0, Settings(model=100))
    one.add("a", query(1, LINEARIZABLE), 0)
    one.wants_barrier(0)
    one.add("a", query(2, ANY), 0)
    ready(one, 0)
    one.add("a", query(3, ANY, min_index=5), 0)
    assert one.deadline() == 100
    assert ready(one, 100) == []
    assert one.deadline() > 100
