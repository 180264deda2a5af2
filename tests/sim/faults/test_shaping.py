"""Tests of the model of slow and lossy links that the relay and virtual drills share."""

from collections import Counter
from random import Random

import pytest

from sim.faults.shaping import SEGMENT_BYTES, Loss, Shaper, Stalls


def test_delays_add_up_and_only_the_lowest_rate_holds() -> None:
    counted: dict[str, int] = {}
    shaper = Shaper(counted.__setitem__)
    shaper.delay("near", 10, lambda: 0)
    shaper.delay("far", 40, lambda: 3)
    shaper.limit("wide", 2000)
    shaper.limit("narrow", 1000)

    assert shaper.due(500, 0, {}, None) == 500_053
    assert counted == {"near": 500, "far": 500, "narrow": 500}


def test_the_timeout_includes_a_round_trip_and_doubles_with_each_lost_retransmission() -> None:
    loss = Loss(0.5, Random(1))

    stalls_ms = Counter(loss.stall_us(100, round_trip_us=50_000) // 1000 for _ in range(4000))

    assert [stalls_ms[ms] for ms in (0, 250, 750, 1750)] == pytest.approx([2000, 1000, 500, 250], rel=0.15)


def test_each_packet_of_a_long_message_can_be_lost() -> None:
    loss = Loss(0.1, Random(1))

    unharmed = sum(not loss.stall_us(10 * SEGMENT_BYTES, 0) for _ in range(2000))

    assert unharmed / 2000 == pytest.approx(0.9**10, rel=0.1)


def test_what_is_written_during_a_stall_arrives_at_its_end() -> None:
    shaper, stalls = Shaper(lambda label, size: None), Stalls()
    shaper.lose("loss", Loss(0.9, Random(1)))

    assert len({shaper.due(100, now, stalls, None) for now in range(50)}) == 1
