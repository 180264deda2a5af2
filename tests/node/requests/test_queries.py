"""Tests of `QueryScheduler`, which decides when a query may be answered."""

from dataclasses import replace

import pytest
from query_scheduler import ANY, BOUNDED, FRESH, LINEARIZABLE, PACE, ask, confirm, query, ready, scheduler

from consensus.core import NEVER, Refusal, RefusalCode
from node.protocol import Code
from node.requests.pinned_queries import HOLD_US
from node.requests.queries import (
    BARRIER_STEPS,
    MAX_ASKED,
    MAX_QUERY_BYTES,
    MAX_RETURNED,
    MAX_TIMEOUT_US,
    OVERLAP_US,
    QUERIES_A_TURN,
    RETRY_US,
    PendingQuery,
    PinnedQueries,
    QueryScheduler,
    barrier_delay_us,
    no_barrier,
)

NO_QUORUM = Refusal(RefusalCode.NO_QUORUM, "nobody answers")


def test_a_query_with_consistency_any_is_answered_at_once_even_before_the_first_barrier() -> None:
    one = scheduler()
    assert one.add("a", query(1, ANY), 5) is None
    assert ready(one, 5) == [1]
    assert (one.age(5), one.tier(5)) == (None, "stale")


def test_a_linearizable_query_waits_for_a_barrier_that_was_requested_after_it_arrived() -> None:
    one = scheduler()
    one.add("a", query(1, LINEARIZABLE), 9)
    before = one.wants_barrier(10)
    assert before is not None
    assert not one.lazy
    one.add("a", query(2, LINEARIZABLE), 11)
    assert one.wants_barrier(12) is None, "one barrier at a time"
    one.passed(before, 3)
    one.caught_up(3, 13)
    assert ready(one, 13) == [1], "that barrier was requested before the second query arrived"
    after = one.wants_barrier(14)
    assert after is not None
    one.passed(after, 3)
    one.caught_up(3, 15)
    assert ready(one, 15) == [2]
    assert one.age(20) == 6, "counted from the request of the barrier"


def test_a_query_does_not_wait_for_a_lazy_barrier_because_its_own_is_requested_at_once() -> None:
    one = scheduler()
    lazy = one.wants_barrier(10)
    assert lazy is not None
    assert one.lazy
    assert one.wants_barrier(11) is None, "no query waits"
    one.add("a", query(1, LINEARIZABLE), 12)
    assert one.deadline() <= 12
    own = one.wants_barrier(12)
    assert own not in (None, lazy)
    assert not one.lazy
    assert own is not None
    one.passed(lazy, 3)
    one.caught_up(3, 13)
    assert (ready(one, 13), one.age(13)) == ([], 3), "it counts for the age, but is too early for the query"
    one.passed(own, 3)
    one.caught_up(3, 14)
    assert (ready(one, 14), one.age(14)) == ([1], 2)


def test_the_age_of_the_state_is_counted_from_the_request_of_a_lazy_barrier() -> None:
    one = scheduler()
    token = one.wants_barrier(10)
    assert token is not None
    one.passed(token, 0)
    one.caught_up(0, 50_000)
    assert one.age(50_000) == 49_990
    one.add("a", query(1, BOUNDED, max_age=60_000), 50_000)
    assert ready(one, 50_000) == [1]


def test_queries_of_a_barrier_wait_until_the_state_has_reached_its_index() -> None:
    one = scheduler()
    one.add("a", query(1, LINEARIZABLE), 0)
    token = one.wants_barrier(0)
    assert token is not None
    one.passed(token, 9)
    one.caught_up(8, 5)
    assert ready(one, 5) == []
    assert one.age(5) is None
    one.caught_up(9, 6)
    assert ready(one, 6) == [1]


def test_results_of_barriers_that_are_not_in_progress_are_ignored() -> None:
    one = scheduler(first=1 << 32)
    one.add("a", query(1, LINEARIZABLE), 0)
    token = one.wants_barrier(0)
    assert token == (1 << 32) + 1
    one.passed(1, 9)
    one.refused(token + 1, Refusal(RefusalCode.NOT_LEADER, "x"), 1)
    one.caught_up(9, 1)
    assert ready(one, 1) == []
    one.passed(token, 9)
    one.passed(token, 2)
    one.caught_up(9, 2)
    assert ready(one, 2) == [1]


def test_a_refused_barrier_is_requested_again_after_a_pause_and_its_queries_keep_their_order() -> None:
    one = scheduler()
    one.add("a", query(1, LINEARIZABLE), 0)
    token = one.wants_barrier(0)
    assert token is not None
    one.add("a", query(2, LINEARIZABLE), 1)
    one.refused(token, Refusal(RefusalCode.NO_QUORUM, "nobody answers"), 2)
    assert one.wants_barrier(3) is None
    assert one.deadline() == 2 + RETRY_US
    again = one.wants_barrier(2 + RETRY_US)
    assert again is not None
    one.passed(again, 0)
    one.caught_up(0, 2 + RETRY_US)
    assert ready(one, 2 + RETRY_US) == [1, 2]


def test_without_any_query_barriers_are_requested_at_regular_intervals() -> None:
    one = scheduler()
    token = one.wants_barrier(0)
    assert token is not None
    one.passed(token, 0)
    one.caught_up(0, 1)
    assert one.wants_barrier(PACE - 1) is None
    assert one.deadline() == PACE
    assert one.wants_barrier(PACE) is not None


def test_a_pinned_query_waits_for_its_entry_but_no_longer_than_the_limit() -> None:
    one = scheduler()
    for request, entry in ((1, 7), (2, 5), (3, 4), (4, 9)):
        one.add("a", query(request, ANY, entry=entry), 100)
    assert ready(one, 100, applied=4) == [3], "the state has already reached that entry"
    assert (one.pinned.entry, len(one), one.deadline()) == (5, 3, 0), "the first barrier is due at time 0"
    token = one.wants_barrier(100)
    assert token is not None
    assert one.deadline() == 100 + HOLD_US
    one.release(4, 99 + HOLD_US)
    assert ready(one, 99 + HOLD_US, applied=4) == []
    one.release(5, 99 + HOLD_US)
    assert ready(one, 99 + HOLD_US, applied=5) == [2]
    one.release(8, 99 + HOLD_US)
    assert ready(one, 99 + HOLD_US, applied=8) == [1], "the state has skipped the entry, as with a snapshot from another node"
    one.release(8, 100 + HOLD_US)
    assert ready(one, 100 + HOLD_US, applied=8) == [4], "the entry has not come in time"
    assert (one.pinned.entry, one.pinned.due, len(one)) == (NEVER, NEVER, 0)


def test_a_pinned_query_is_answered_and_not_refused_if_its_entry_does_not_come() -> None:
    one = scheduler()
    one.add("a", query(1, ANY, timeout_us=300, entry=7), 0)
    assert ready(one, 0) == []
    assert list(one.give_up(300)) == []
    one.release(0, 300)
    assert ready(one, 300) == [1]


def test_pinned_queries_are_dropped_with_their_connection_and_refused_with_all_others() -> None:
    one = scheduler()
    for request, who in ((1, "a"), (2, "b")):
        one.add(who, query(request, ANY, entry=6 + request), 0)
    assert ready(one, 0) == []
    one.forget(lambda connection: connection == "a")
    assert (len(one), one.pinned.entry) == (1, 8)
    assert [(who, refused.request) for who, refused in one.refuse_all(Code.STOPPING, "ends")] == [("b", 2)]
    assert (len(one), one.pinned.entry, one.pinned.due) == (0, NEVER, NEVER)


def test_a_bounded_query_needs_a_young_state_when_it_is_answered_and_not_when_it_arrives() -> None:
    one = scheduler()
    token = one.wants_barrier(1000)
    assert token is not None
    one.passed(token, 0)
    one.caught_up(0, 1500)
    one.add("a", query(1, BOUNDED, max_age=500), 1500)
    one.add("a", query(2, BOUNDED, max_age=499), 1500)
    assert len(one.ready) == 1
    assert ready(one, 1501) == [], "the state has become too old while the query was in the queue"
    assert one.wants_barrier(1501) is not None, "both wait for a newer barrier"


def test_a_query_that_has_waited_too_long_is_refused_with_the_reason_and_the_leader() -> None:
    one = scheduler()
    one.add("a", query(1, LINEARIZABLE, timeout_us=100), 0)
    one.add("b", query(2, BOUNDED, max_age=5, timeout_us=100), 0)
    token = one.wants_barrier(0)
    assert token is not None
    one.refused(token, Refusal(RefusalCode.NOT_LEADER, "n2 leads", "n2"), 1)
    assert list(one.give_up(99)) == []
    late = list(one.give_up(100))
    assert [(who, m.request, m.code, m.leader) for who, m in late] == [
        ("a", 1, Code.NO_QUORUM, "n2"),
        ("b", 2, Code.NO_QUORUM, "n2"),
    ]
    assert "n2 leads" in late[0][1].reason
    assert list(one.give_up(100)) == []
    assert len(one) == 0


def test_the_refusal_of_a_bounded_query_says_how_old_the_state_is() -> None:
    one = scheduler()
    token = one.wants_barrier(0)
    assert token is not None
    one.passed(token, 0)
    one.caught_up(0, 0)
    one.add("b", query(2, BOUNDED, max_age=5000, timeout_us=100), 90_000)
    ((_, refused),) = one.give_up(90_100)
    assert refused.code == Code.TOO_OLD
    assert "90 ms old; the query allows 5 ms" in refused.reason


def test_no_query_waits_longer_than_the_maximum() -> None:
    one = scheduler()
    one.add("a", query(1, LINEARIZABLE, timeout_us=1 << 62), 0)
    assert len(list(one.give_up(MAX_TIMEOUT_US))) == 1


def test_an_unknown_consistency_is_refused() -> None:
    refused = scheduler().add("a", query(1, 3), 0)
    assert refused is not None
    assert refused[1].code == Code.BAD_QUERY


def everywhere() -> QueryScheduler:
    """Returns a scheduler with two queries, from `a` and `b`, in each of the four places where a query can wait."""
    one = scheduler(capacity=20)
    number = 0

    def two(consistency: int) -> None:
        nonlocal number
        for who in "ab":
            number += 1
            one.add(who, query(number, consistency), 0)

    two(LINEARIZABLE)
    first = one.wants_barrier(0)
    assert first is not None
    one.passed(first, 99)
    two(LINEARIZABLE)
    assert one.wants_barrier(0) is not None
    two(LINEARIZABLE)
    two(ANY)
    assert len(one) == 8
    return one


def test_queries_of_a_closed_connection_are_dropped_wherever_they_wait() -> None:
    one = everywhere()
    one.forget(lambda who: who == "a")
    assert len(one) == 4
    assert {who for who, _ in one.refuse_all(Code.STOPPING, "x")} == {"b"}


def test_refuse_all_refuses_each_query_once_wherever_it_waits() -> None:
    one = everywhere()
    refused = list(one.refuse_all(Code.QUARANTINED, "odd"))
    assert sorted(m.request for _, m in refused) == list(range(1, 9))
    assert {(m.code, m.reason) for _, m in refused} == {(Code.QUARANTINED, "odd")}
    assert len(one) == 0


def test_the_deadline_is_the_first_time_limit_of_a_query_or_the_next_barrier() -> None:
    one = scheduler()
    one.add("a", query(1, LINEARIZABLE, timeout_us=700), 0)
    assert one.deadline() == 0, "a query waits, and no barrier is in progress"
    token = one.wants_barrier(0)
    assert token is not None
    assert one.deadline() == 700
    one.passed(token, 0)
    one.caught_up(0, 5)
    assert one.deadline() == PACE
    assert one.deadline() < NEVER


def test_a_query_waits_until_the_state_contains_the_entry_that_it_names() -> None:
    one = scheduler()
    one.add("a", query(1, ANY, min_index=7), 5)
    one.add("a", query(2, ANY, min_index=9), 5)
    one.add("a", query(3, ANY, min_index=6), 5)
    assert ready(one, 5, applied=6) == [3]
    assert one.early_index == 7
    one.reached(7)
    assert ready(one, 6, applied=7) == [1]
    one.reached(9)
    assert (ready(one, 7, applied=9), one.early_index, len(one)) == ([2], NEVER, 0)


def test_a_query_for_an_entry_that_does_not_come_is_refused_at_the_end_of_its_patience() -> None:
    one = scheduler()
    one.add("a", query(1, ANY, timeout_us=1000, min_index=7), 5)
    assert ready(one, 5, applied=6) == []
    assert one.deadline() <= 1005
    assert list(one.give_up(1004)) == []
    ((connection, refusal),) = one.give_up(1005)
    assert (connection, refusal.code, refusal.reason) == (
        "a",
        Code.TOO_OLD,
        "the state here has not reached log entry 7 within 1 ms",
    )
    assert len(one) == 0


def test_queries_for_later_entries_take_no_place_from_those_that_can_be_answered() -> None:
    one = scheduler(capacity=2)
    for number in (1, 2):
        one.add("a", query(number, ANY, min_index=7), 5)
    assert ready(one, 5, applied=6) == []
    one.add("b", query(3, ANY), 6)
    assert ready(one, 6, applied=6) == [3]
    refused: list[tuple[object, object]] = []
    one.add("a", query(4, ANY, min_index=7), 7)
    assert one.take(6, 7, refused) is None
    assert len(refused) == 1, "two queries wait already, which is the limit"


def test_a_query_that_names_a_minimum_entry_gets_no_cheaper_answer() -> None:
    one = scheduler(capacity=64)
    for number in range(QUERIES_A_TURN + 2):
        one.add("a", query(number, ANY, timeout_us=1000, min_index=7 * (number % 2)), 0)
    overdue = [item.query.min_index for item, _ in one.take_overdue(600, lambda query: query, [])]
    assert set(overdue) <= {0}


def test_a_bounded_query_is_answered_as_soon_as_the_state_is_young_enough_even_if_no_later_barrier_succeeds() -> None:
    one = scheduler()
    one.add("a", query(1, LINEARIZABLE), 0)
    first = one.wants_barrier(10)
    assert first is not None
    one.add("a", query(2, BOUNDED, max_age=5000), 20)
    one.add("a", query(3, LINEARIZABLE), 20)
    one.passed(first, 3)
    assert one.wants_barrier(30) is not None, "the quorum is lost, so this barrier does not return"
    one.caught_up(3, 40)
    assert ready(one, 40) == [1, 2]


def test_a_bounded_query_that_has_become_too_old_is_refused_if_there_is_no_place_to_wait() -> None:
    one = scheduler(capacity=1)
    token = one.wants_barrier(1000)
    assert token is not None
    one.passed(token, 0)
    one.caught_up(0, 1500)
    one.add("a", query(1, BOUNDED, max_age=500), 1500)
    one.add("b", query(2, LINEARIZABLE), 1500)
    refused: list[tuple[object, object]] = []
    assert one.take(0, 1501, refused) is None
    assert [who for who, _ in refused] == ["a"]


def test_barriers_that_wait_for_a_state_that_never_comes_are_forgotten_unless_a_query_waits_for_them() -> None:
    one = scheduler()
    for number in range(200):
        if number in (50, 150):
            one.add("a", query(number, LINEARIZABLE, timeout_us=60_000_000), number * PACE)
        token = one.wants_barrier(number * PACE)
        assert token is not None
        one.passed(token, 1_000 + number)
    assert len(one.returned) <= MAX_RETURNED
    one.caught_up(1_150, 200 * PACE)
    assert ready(one, 200 * PACE) == [50, 150]


def test_a_query_stays_pinned_when_one_for_an_earlier_entry_is_released() -> None:
    pinned = PinnedQueries()
    first, second = (PendingQuery("a", query(entry, ANY, entry=entry), 10 * HOLD_US, "", 0) for entry in (5, 6))
    assert pinned.pin(first, 4, 0)
    assert pinned.pin(second, 4, 0)
    assert pinned.release(5, 1) == [first]
    assert pinned.release(6, 2) == [second]


# ---------------------------------------------------------------------------------------------------- accepting


def test_a_query_of_exactly_the_maximum_length_is_accepted_and_a_longer_one_is_not() -> None:
    one = scheduler()
    assert one.add("a", replace(query(1, ANY), query=bytes(MAX_QUERY_BYTES)), 0) is None
    reply = one.add("a", replace(query(2, ANY), query=bytes(MAX_QUERY_BYTES + 1)), 0)
    assert reply is not None
    assert (reply[1].request, reply[1].code) == (2, Code.BAD_QUERY)
    assert ready(one, 0) == [1]


def test_the_state_is_fresh_up_to_exactly_the_configured_age() -> None:
    one = confirm(scheduler(), 0)
    assert [one.tier(now) for now in (0, FRESH, FRESH + 1)] == ["fresh", "fresh", "stale"]


def test_a_linearizable_query_needs_its_own_barrier_whatever_age_it_allows() -> None:
    one = confirm(scheduler(), 0)
    one.add("a", query(1, LINEARIZABLE, max_age=FRESH), 1)
    assert ready(one, 1) == []


def test_a_closed_connection_loses_its_unpinned_queries_and_the_others_keep_theirs() -> None:
    one = scheduler()
    one.add("a", query(1, ANY, entry=5), 0)
    one.add("b", query(2, ANY, entry=5), 0)
    assert ready(one, 0) == []
    one.release(5, 1)
    one.forget(lambda connection: connection == "a")
    assert ready(one, 1, applied=5) == [2]


# ----------------------------------------------------------------------------------------------------- barriers


def test_a_lazy_barrier_in_progress_is_not_replaced_by_another_lazy_one() -> None:
    one = scheduler()
    assert not one.lazy
    ask(one, 0)
    assert one.lazy
    assert one.wants_barrier(2 * PACE) is None


def test_a_query_that_waits_for_an_entry_causes_one_barrier_at_once() -> None:
    one = confirm(scheduler(), 0)
    one.add("a", query(1, ANY, min_index=5), 1)
    assert ready(one, 1) == []
    confirm(one, 1)
    assert one.wants_barrier(2) is None


def test_a_refusal_of_a_barrier_that_has_succeeded_is_ignored() -> None:
    one = scheduler()
    token = ask(one, 0)
    one.passed(token, 0)
    one.refused(token, NO_QUORUM, 1)
    one.add("a", query(1, LINEARIZABLE), 1)
    assert one.wants_barrier(1) is not None


def test_returned_barriers_without_queries_are_forgotten_only_beyond_the_limit() -> None:
    one = scheduler()
    for number in range(MAX_RETURNED):
        one.passed(ask(one, number * PACE), number + 1)
    assert len(one.returned) == MAX_RETURNED
    one.passed(ask(one, MAX_RETURNED * PACE), MAX_RETURNED + 1)
    assert [barrier.index for barrier in one.returned] == [1]


@pytest.mark.parametrize(("took", "answerable"), [(100, 1), (101, 0)])
def test_a_bounded_query_needs_another_barrier_if_its_own_took_longer_than_the_age_it_allows(took: int, answerable: int) -> None:
    one = scheduler()
    one.add("a", query(1, BOUNDED, max_age=100), 0)
    one.passed(ask(one, 0), 0)
    one.caught_up(0, took)
    assert one.answerable == answerable
    assert (one.wants_barrier(took) is None) == bool(answerable)


def test_bounded_and_linearizable_queries_of_one_barrier_are_answered_in_order_of_arrival() -> None:
    one = scheduler()
    one.add("a", query(1, BOUNDED, max_age=100), 0)
    one.add("a", query(2, LINEARIZABLE), 0)
    assert ready(confirm(one, 0), 0) == [1, 2]


def test_an_earlier_barrier_frees_only_the_bounded_queries_for_which_it_is_recent_enough() -> None:
    one = scheduler()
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
    one = confirm(scheduler(), 0)
    one.add("a", query(1, BOUNDED, max_age=100), 100)
    assert ready(one, 101) == []
    assert ready(confirm(one, 101), 101) == [1]


# -------------------------------------------------------------------------------------------------- time limits


def test_a_query_that_is_given_up_leaves_the_more_patient_ones_waiting() -> None:
    one = scheduler()
    one.add("a", query(1, LINEARIZABLE, timeout_us=100), 0)
    one.add("a", query(2, LINEARIZABLE, timeout_us=101), 0)
    assert [refusal.request for _, refusal in one.give_up(100)] == [1]
    assert ready(confirm(one, 100), 100) == [2]


def test_without_a_barrier_only_a_bounded_query_is_told_that_the_state_is_too_old() -> None:
    assert no_barrier(query(1, BOUNDED), 5000, NO_QUORUM).code == Code.TOO_OLD
    assert no_barrier(query(1, LINEARIZABLE), 5000, NO_QUORUM).code == Code.NO_QUORUM


def test_while_a_barrier_is_in_progress_only_the_time_limits_of_queries_are_due() -> None:
    one = scheduler()
    one.add("a", query(1, LINEARIZABLE, timeout_us=3 * PACE), 0)
    ask(one, 0)
    assert one.deadline() == 3 * PACE
    one.add("a", query(2, LINEARIZABLE, timeout_us=OVERLAP_US - 1), 0)
    assert one.deadline() == OVERLAP_US - 1


def overlapping(count: int) -> tuple[QueryScheduler, list[int]]:
    """Return a scheduler with barriers in progress, one for each of the queries 0, 1..., and their tokens."""
    one, tokens = QueryScheduler(2 * MAX_ASKED, PACE, FRESH, 0), []
    for number in range(count):
        one.add("a", query(number, LINEARIZABLE, timeout_us=MAX_TIMEOUT_US), number * OVERLAP_US)
        assert one.deadline() == number * OVERLAP_US
        tokens.append(ask(one, number * OVERLAP_US))
    return one, tokens


def test_a_barrier_serves_the_queries_of_earlier_barriers_but_not_of_later_ones() -> None:
    one, tokens = overlapping(3)

    one.passed(tokens[1], 3)
    one.caught_up(3, 3 * OVERLAP_US)

    assert ready(one, 3 * OVERLAP_US) == [0, 1]


def test_without_overlap_the_next_barrier_waits_for_the_end_of_the_one_in_progress() -> None:
    one, _ = overlapping(1)
    one.may_overlap = False

    one.add("a", query(1, LINEARIZABLE), OVERLAP_US)

    assert one.wants_barrier(OVERLAP_US) is None


def test_the_number_of_barriers_in_progress_is_limited() -> None:
    one, _ = overlapping(MAX_ASKED)

    one.add("a", query(99, LINEARIZABLE), MAX_ASKED * OVERLAP_US)

    assert one.wants_barrier(MAX_ASKED * OVERLAP_US) is None


def test_the_time_limit_of_a_query_that_waits_for_an_entry_is_a_deadline() -> None:
    one = scheduler()
    one.add("a", query(1, ANY, timeout_us=100, min_index=5), 0)
    assert ready(one, 0) == []
    assert confirm(one, 0).deadline() == 100


def test_the_time_limit_of_a_query_whose_barrier_is_ahead_of_the_state_is_a_deadline() -> None:
    one = scheduler()
    one.add("a", query(1, LINEARIZABLE, timeout_us=100), 0)
    one.passed(ask(one, 0), 5)
    assert one.deadline() == 100


@pytest.mark.parametrize(
    ("status", "step_us"),
    [({"round_trip_us": 300, "sync_us": 20}, 320), ({"round_trip_us": 300, "sync_us": None}, 300), ({}, 0)],
    ids=["both", "no recent write", "an older release"],
)
def test_barriers_are_delayed_by_the_links_and_disks_that_a_status_shows(status: dict[str, int | None], step_us: int) -> None:
    assert barrier_delay_us(status) == BARRIER_STEPS * step_us
