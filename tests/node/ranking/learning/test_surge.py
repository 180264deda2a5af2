"""Tests of the observation behind the alarm ItemsSurge."""

import random
from collections.abc import Sequence

import numpy as np
import pytest

from node.ranking import ModelSettings, RankingMachine, commands
from node.ranking.batches import observe_batches
from node.ranking.learning.surge import HOLD_US, WINDOW, Surge
from sim.workload.synthetic import synthetic, trending


def add(surge: Surge, items: list[int]) -> None:
    """The same few users come all the time, so they say nothing about an item."""
    surge.add([number % 300 for number in range(len(items))], items)


def attacked(items: list[int], promoted: int) -> list[int]:
    rng = random.Random(1)
    return [one for item in items for one in (item, 10**6 + rng.randrange(promoted), 10**6 + rng.randrange(promoted), item)]


@pytest.mark.parametrize("items", [synthetic(events=12_000).items, trending(12_000).items, [1, 2, 1, 3] * 3000])
def test_usual_traffic_is_no_surge_even_if_items_come_and_go_or_are_few(items: list[int]) -> None:
    surge = Surge()
    add(surge, items)
    assert surge.percent(0) < 10


@pytest.mark.parametrize("promoted", [1, 10, 50])
def test_an_attack_is_reported_for_a_while_although_it_becomes_usual(promoted: int) -> None:
    surge, items = Surge(), synthetic(events=16_000).items
    add(surge, items[:10_000])
    add(surge, attacked(items[10_000:], promoted))
    assert surge.percent(7) > 40
    add(surge, attacked(items[10_000:], promoted))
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


STORY = 9000
FAKE = 10**6
"""The first id of a fake account."""


def level_on_a_news_site(takers: list[int], *, earlier: Sequence[int] = (), readers: int = 30_000) -> int:
    """Return the level after `takers` have taken one new item, amid as much ordinary traffic. `earlier`: accounts that were
    active once, a few windows before."""
    rng = random.Random(1)

    def ordinary(count: int) -> list[tuple[int, int]]:
        return [(rng.randrange(readers), rng.randrange(50)) for _ in range(count)]

    rows = ordinary(12 * WINDOW) + [(user, rng.randrange(50)) for user in earlier] + ordinary(3 * WINDOW - len(earlier))
    for user in takers:
        rows += [(user, STORY), *ordinary(1)]
    machine = RankingMachine()
    machine.apply([commands.configure(ModelSettings(factors=1), rules=3), *observe_batches(rows)])
    return machine.surge_percent(0)


def test_a_story_that_the_usual_audience_reads_is_no_surge() -> None:
    assert level_on_a_news_site(random.Random(2).sample(range(30_000), 500)) < 15


@pytest.mark.parametrize(
    ("takers", "earlier"),
    [
        pytest.param(range(FAKE, FAKE + 500), (), id="new accounts"),
        pytest.param(range(FAKE, FAKE + 500), range(FAKE, FAKE + 500), id="prepared accounts"),
        pytest.param(range(FAKE, FAKE + 500), range(FAKE, FAKE + 250), id="new and prepared accounts"),
        pytest.param([*range(25)] * 20, (), id="a few real accounts"),
    ],
)
def test_accounts_that_differ_from_the_audience_are_a_surge(takers: Sequence[int], earlier: Sequence[int]) -> None:
    assert level_on_a_news_site(list(takers), earlier=earlier) > 40


def test_new_accounts_are_a_surge_on_a_site_where_nobody_returns() -> None:
    assert level_on_a_news_site(list(range(FAKE, FAKE + 500)), readers=10**12) > 40


def test_new_accounts_do_not_pass_for_the_users_whose_slots_they_get() -> None:
    surge, rng = Surge(), random.Random(1)
    readers = [rng.randrange(30_000) for _ in range(15_500)]
    surge.add(readers, [rng.randrange(50) for _ in readers])
    slots = rng.sample(range(30_000), 500)

    surge.forget_users(np.array(slots))
    surge.add(slots, [STORY] * 500)

    assert surge.percent(0) > 40
