"""What the main loop's meter makes of waits and CPU time."""

import pytest

from node.io.net.load import LoadMeter


def measured(*, work_s, cpu_s, fixed_work_s=10e-6):
    """Returns (busy, pace) of a loop that is at work for `work_s` in every 100 ms, and uses `cpu_s` of CPU time for that."""
    cpu_used = 0.0
    meter = LoadMeter(lambda: cpu_used, lambda: fixed_work_s)
    for period in range(20):
        cpu_used += cpu_s
        if work_s < 0.1:
            meter.waited(period / 10 + work_s, (period + 1) / 10)
        found = meter.sample((period + 1) / 10)
    return found


@pytest.mark.parametrize("work_s", [0.001, 0.06, 0.1])
def test_more_work_makes_a_node_busier_but_leaves_its_pace_alone(work_s):
    assert measured(work_s=work_s, cpu_s=work_s) == (round(work_s * 1e6), 10_000)


def test_waiting_for_a_processor_slows_the_pace():
    assert measured(work_s=0.06, cpu_s=0.012) == (60_000, 50_000)


def test_a_lower_clock_rate_slows_the_pace():
    assert measured(work_s=0.06, cpu_s=0.06, fixed_work_s=50e-6) == (60_000, 50_000)
