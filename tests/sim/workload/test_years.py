"""A feed with the same traffic every day must be as good, small and quick after three years as when it first became steady.
With `-s`, pytest prints the figures of the benchmarks."""

import time
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from statistics import median

import numpy as np
import pytest

from node.ranking import ModelSettings, RankingMachine, commands, queries
from node.ranking.batches import observe_batches

MONTH, TOPICS, PARTS_OF_A_DAY = 30, 8, 5


@dataclass(kw_only=True)
class Site:
    """A visit is a few clicks. Most go to the favourite topic of the user, and some to the usual successor of the last item."""

    new_items: int
    """A day, like all numbers here."""
    item_days: int
    """An item is offered for this long."""
    interest_half_life: float
    hit_days: int = 1
    """The items of so many days have one hit among them, and a long tail."""
    visits: int
    regulars: int
    regular_days: int
    """After about so many days, a regular stays away, and a new one comes."""
    visitors: float
    """The share of the visits by users who never return."""
    deletes: bool = True
    """Whether the site deletes the items that it no longer offers, and forgets users a month after they have left."""
    settings: ModelSettings = field(default_factory=ModelSettings)
    steady_month: int = 3
    """The first month, counted from 1, in which as many users and items go as come."""


SITES = {
    "news": Site(new_items=200, item_days=7, interest_half_life=1, visits=800, regulars=3000, regular_days=400, visitors=0.2),
    "shop": Site(
        new_items=20, item_days=300, interest_half_life=300, hit_days=30, visits=800, regulars=4000, regular_days=150,
        visitors=0.3, steady_month=11,
    ),
    "videos": Site(
        new_items=100, item_days=120, interest_half_life=5, visits=800, regulars=2000, regular_days=100, visitors=0.3,
        deletes=False, settings=ModelSettings(max_users=10_000, max_items=4000, expire=1),
    ),
}  # fmt: skip


class Traffic:
    """The ids are consecutive numbers, and the topic of a user or an item is its number modulo TOPICS."""

    def __init__(self, site: Site, days: int) -> None:
        self.site = site
        self.rng = np.random.default_rng(1)
        # The same appeals recur in another order. Otherwise one month would be easier than another by chance.
        appeals = 1 / np.arange(3, site.new_items * site.hit_days + 3)
        self.appeal = np.concatenate([self.rng.permutation(appeals) for _ in range((days + site.item_days) // site.hit_days + 1)])
        self.regulars = np.arange(site.regulars)
        self.next_user = site.regulars
        self.left: deque[list[int]] = deque()
        """For each of the last days, the users who will not return."""

    def new_users(self, count: int) -> np.ndarray:
        self.next_user += count
        return np.arange(self.next_user - count, self.next_user)

    def offered(self, day: float) -> np.ndarray:
        return np.arange(int(day * self.site.new_items), int((day + self.site.item_days) * self.site.new_items))

    def visits(self, day: float) -> list[tuple[int, list[int]]]:
        site, rng, offered = self.site, self.rng, self.offered(day)
        chance = self.appeal[offered] * 0.5 ** ((offered[-1] - offered) / site.new_items / site.interest_half_life)
        count = site.visits // PARTS_OF_A_DAY
        visitors = self.new_users(int(count * site.visitors))
        self.left[-1] += visitors.tolist()
        users = np.concatenate([visitors, rng.choice(self.regulars, count - len(visitors), replace=False)])
        clicks = np.zeros((count, 5), np.int64)
        for topic in range(TOPICS):
            liked, fans = chance * np.where(offered % TOPICS == topic, 20, 1), users % TOPICS == topic
            clicks[fans] = rng.choice(offered, (fans.sum(), 5), p=liked / liked.sum())
        for place in range(1, 5):
            follows = (rng.random(count) < 0.25) & (clicks[:, place - 1] - TOPICS >= offered[0])
            clicks[follows, place] = clicks[follows, place - 1] - TOPICS
        lengths = rng.integers(1, 6, count).tolist()
        return [(user, items[:length]) for user, items, length in zip(users.tolist(), clicks.tolist(), lengths, strict=True)]

    def begin_day(self) -> None:
        leaving = self.rng.random(len(self.regulars)) < 1 / self.site.regular_days
        self.left.append(self.regulars[leaving].tolist())
        self.regulars[leaving] = self.new_users(leaving.sum())

    def removals(self, day: int) -> Iterator[bytes]:
        users = self.left.popleft() if len(self.left) > MONTH else []
        items = np.setdiff1d(self.offered(day), self.offered(day + 1)).tolist()
        for remove, ids in ((commands.forget_users, users), (commands.delete_items, items)):
            for start in range(0, len(ids) if self.site.deletes else 0, commands.MAX_ROWS):
                yield remove(ids[start : start + commands.MAX_ROWS])


@dataclass
class Month:
    hits: dict[str, list[bool]]
    """By the source of the ranking: whether a click was among the ten items that the user had just been offered."""
    machine: RankingMachine = field(default_factory=RankingMachine)
    """A copy from the month's end."""
    users: list[int] = field(default_factory=list)

    def figures(self) -> dict[str, float]:
        sizes = {"bytes": queries.decode_stats(self.machine.query(queries.stats()))["bytes"]}
        sizes["snapshot"] = sum(map(len, self.machine.snapshot()))
        return {source: float(np.mean(hits)) for source, hits in self.hits.items()} | sizes

    def seconds_a_ranking(self) -> float:
        asked, began = [queries.rank(user, 10) for user in self.users], time.process_time()
        for query in asked:
            self.machine.query(query)
        return (time.process_time() - began) / len(asked)


def apply(machine: RankingMachine, batch: list[bytes]) -> None:
    assert [result.text for result in map(commands.decode_result, machine.apply(batch)) if not result.ok] == []


def live(site: Site, months: int, rules: int | None = None) -> tuple[Month, Month]:
    """Returns the first steady month and the last one."""
    machine, traffic = RankingMachine(), Traffic(site, months * MONTH)
    apply(machine, [commands.configure(site.settings, rules=rules)])
    measured = {number: Month({"model": [], "popularity": []}) for number in (site.steady_month, months)}
    for day in range(months * MONTH):
        month = measured.get(day // MONTH + 1)
        traffic.begin_day()
        for part in range(PARTS_OF_A_DAY):
            visits = traffic.visits(day + part / PARTS_OF_A_DAY)
            for place in range(5):
                clicks = [(user, items[place]) for user, items in visits if place < len(items)]
                for user, item in clicks if month else ():
                    ranking = queries.decode_ranking(machine.query(queries.rank(user, 10)))
                    month.hits[ranking.source].append(item in ranking.items)
                apply(machine, observe_batches(clicks))
        apply(machine, list(traffic.removals(day)))
        if month and (day + 1) % MONTH == 0:
            month.machine.restore(machine.snapshot())
            month.users = traffic.regulars[:500].tolist()
    return measured[site.steady_month], measured[months]


@pytest.mark.slow
@pytest.mark.parametrize("name", SITES)
def test_a_feed_is_as_good_and_as_small_after_three_years(name: str) -> None:
    first, last = live(SITES[name], 36)

    before, after = first.figures(), last.figures()
    slowdown = median(last.seconds_a_ranking() / first.seconds_a_ranking() for _ in range(9))
    print(f"\n{name}: {before}, then {after}; a ranking takes {slowdown:.2f} times as long")
    for source in ("model", "popularity"):
        assert after[source] > 0.9 * before[source]
    for size in ("bytes", "snapshot"):
        assert after[size] < 1.5 * before[size]


@pytest.mark.slow
@pytest.mark.parametrize("name", SITES)
def test_forgetting_costs_a_feed_little(name: str) -> None:
    site, hit_rates = SITES[name], []

    for forgetting in (2, 1, 0):
        _, last = live(replace(site, settings=replace(site.settings, forgetting=forgetting)), 36)
        hit_rates.append(last.figures()["model"])

    print(f"\n{name}: {hit_rates[0]:.3f} with forgetting=2, {hit_rates[1]:.3f} with 1, and {hit_rates[2]:.3f} with 0")
    assert hit_rates[0] >= 0.95 * max(hit_rates)
