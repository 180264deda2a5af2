"""A time-out that follows the world."""

from consensus.patience import MEMORY_US, Patience

MS, SECOND = 1000, 1_000_000


def grown_to(need, now=0, longest=20 * SECOND):
    patience = Patience(100 * MS, longest)
    for _ in range(20):
        patience.needed(need, now)
    return patience


def test_a_shorter_need_leaves_the_configured_value():
    assert grown_to(30 * MS).timeout == 100 * MS


def test_a_steady_need_is_covered_exactly():
    assert grown_to(1500 * MS).timeout == 1500 * MS


def test_one_long_pause_only_doubles_the_time_out():
    patience = Patience(100 * MS, 20 * SECOND)

    patience.needed(10 * SECOND, 0)

    assert patience.timeout == 200 * MS


def test_the_time_out_stops_at_its_limit():
    assert grown_to(60 * SECOND, longest=3 * SECOND).timeout == 3 * SECOND


def test_a_limit_of_zero_keeps_it_fixed():
    assert grown_to(SECOND, longest=0).timeout == 100 * MS


def test_a_need_is_remembered_for_one_period_even_if_it_came_at_the_end_of_another():
    patience = grown_to(SECOND, now=MEMORY_US - 1)

    patience.relax(2 * MEMORY_US - 1)

    assert patience.timeout == SECOND


def test_a_need_is_forgotten_after_two_periods_whether_or_not_anybody_has_looked_meanwhile():
    watched, idle = grown_to(SECOND), grown_to(SECOND)

    watched.relax(MEMORY_US)
    watched.relax(2 * MEMORY_US)
    idle.relax(2 * MEMORY_US)

    assert watched.timeout == 100 * MS
    assert idle.timeout == 100 * MS
