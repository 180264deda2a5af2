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


def test_a_measurement_is_followed_at_once_up_to_the_limit():
    patience = Patience(100 * MS, 20 * SECOND)

    patience.measured(10 * SECOND, 0)
    assert patience.timeout == 10 * SECOND

    patience.measured(60 * SECOND, 0)
    assert patience.timeout == 20 * SECOND


def test_what_a_time_out_remembers_at_most_doubles_what_is_measured():
    patience = grown_to(8 * SECOND)

    patience.measured(SECOND, 0)
    assert patience.timeout == 2 * SECOND

    patience.measured(MS, 0)
    assert patience.timeout == 200 * MS


def test_the_time_out_stops_at_its_limit():
    assert grown_to(60 * SECOND, longest=3 * SECOND).timeout == 3 * SECOND


def test_a_limit_of_zero_keeps_it_fixed():
    assert grown_to(SECOND, longest=0).timeout == 100 * MS


def test_a_time_out_halves_with_each_second_in_which_it_is_not_needed():
    patience = grown_to(8 * SECOND)

    seen = []
    for second in range(4):
        patience.relax(second * SECOND + SECOND // 2)
        seen.append(patience.timeout)

    assert seen == [8 * SECOND, 4 * SECOND, 2 * SECOND, SECOND]


def test_a_shorter_need_that_lasts_stops_the_fall():
    patience = grown_to(8 * SECOND)

    for now in range(0, 30 * SECOND, 150 * MS):
        patience.needed(1500 * MS, now)

    assert patience.timeout == 1500 * MS


def test_twice_the_configured_value_is_kept_for_the_next_lost_packet():
    patience = grown_to(300 * MS)

    patience.relax(MEMORY_US - 1)

    assert patience.timeout == 200 * MS


def test_even_the_longest_need_is_forgotten_within_eight_seconds_whether_or_not_anybody_has_looked_meanwhile():
    watched, idle = grown_to(20 * SECOND), grown_to(20 * SECOND)

    for now in range(0, 8 * SECOND, 150 * MS):
        watched.relax(now)
    idle.relax(8 * SECOND)

    assert watched.timeout == 100 * MS
    assert idle.timeout == 100 * MS


def test_a_trouble_that_is_over_does_not_return_when_the_probes_go_unanswered():
    patience = Patience(100 * MS, 20 * SECOND)
    patience.measured(10 * SECOND, 0)
    patience.measured(1 * MS, 100 * MS)

    patience.measured(1 * MS, 200 * MS, is_exact=False)

    assert patience.timeout == 200 * MS
