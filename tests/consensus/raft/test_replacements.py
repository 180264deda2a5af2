"""Tests how often slow leaders may be replaced over a long time."""

import pytest

from consensus.raft.extensions.slow_leader.replacements import Replacements

PULSES_A_MINUTE = 400


def replacements_in_ten_minutes(healthy_s):
    """Each leader becomes slow when it has led for `healthy_s`, and is replaced as soon as that is allowed."""
    record, term, led_for = Replacements(), 1, 0
    for _ in range(10 * PULSES_A_MINUTE):
        record.tick()
        led_for += 1
        if led_for >= healthy_s * PULSES_A_MINUTE // 60 and record.allows_offer(term):
            record.offered(term, "ABC"[term % 3])
            term, led_for = term + 1, 0
    return term - 1


@pytest.mark.parametrize("healthy_s", [3, 20, 50])
def test_a_slowness_that_wanders_costs_less_than_one_election_a_minute(healthy_s):
    assert replacements_in_ten_minutes(healthy_s) < 10


def test_rare_replacements_do_not_delay_each_other():
    assert replacements_in_ten_minutes(healthy_s=75) == 8
