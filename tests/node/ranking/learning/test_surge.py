"""Tests of the observation behind the alarm ItemsSurge."""

from __future__ import annotations

import random

import pytest

from node.ranking import RankingMachine, commands
from node.ranking.batches import observe_batches
from node.ranking.learning.surge import HOLD_US, WINDOW, Surge
from sim.workload.synthetic import synthetic, trending


def attacked(items: list[int], promoted: int) -> list[int]:
    rng = random.Random(1)
    return [one for item in items for one in (item, 10**6 + rng.randrange(promoted), 10**6 + rng.randrange(promoted), item)]


@pytest.mark.parametrize("items", [synthetic(events=12_000).items, trending(12_000).items, [1, 2, 1, 3] * 3000])
def test_usual_traffic_is_no_surge_even_if_items_come_and_go_or_are_few(items: list[int]) -> None:
    surge = Surge()
    surge.add(items)
    assert surge.percent(0) < 10


@pytest.mark.parametrize("promoted", [1, 10, 50])
def test_an_attack_is_reported_for_a_while_although_it_becomes_usual(promoted: int) -> None:
    surge, items = Surge(), synthetic(events=16_000).items
    surge.add(items[:10_000])
    surge.add(attacked(items[10_000:], promoted))
    assert surge.percent(7) > 40
    surge.add(attacked(items[10_000:], promoted))
    assert surge.percent(HOLD_US) > 40
    assert surge.percent(HOLD_US + 7) < 10


def test_a_reset_clears_the_surge_and_a_plain_rollback_does_not() -> None:
    machine = RankingMachine()
    usual = [(number % 50, number % 499) for number in range(5 * WINDOW)]
    attack = [(100 + number, 1000) for number in range(WINDOW)]
    machine.apply([commands.configure(), *observe_batches(usual), commands.publish("good"), *observe_batches(attack)])
    machine.apply([commands.rollback("good")])
    assert machine.surge_percent(0) == 100
    machine.apply([commands.rollback("good", reset=True)])
    assert machine.surge_percent(1) == 0
