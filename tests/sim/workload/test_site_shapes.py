"""The rule against floods and forgetting must not cost quality on sites of any shape. With `-s`, pytest prints the figures of
the benchmarks."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import accumulate
from random import Random

import pytest

from node.admin.interactions.rows import Interaction
from node.ranking import ModelSettings
from sim.workload.evaluation import Trial
from sim.workload.quality import model, prequential

ROWS, SEASON, ITEMS = 40_000, 5000, 1000


@dataclass(kw_only=True)
class Site:
    """Each item has three usual successors, and the range of items changes every season. So the model must keep learning."""

    regulars: int
    skewed: bool = False
    """Regular n has 1/n of the first one's traffic."""
    session: int = 1
    visitors_before: int = 1000
    visitors: float = 0
    """The share of the rows that comes from one-time visitors."""
    heavy: float = 0
    """The share of the rows that comes from `heavy_accounts` further accounts."""
    heavy_accounts: int = 1
    heavy_is_random: bool = False

    def rows(self) -> Iterator[Interaction]:
        rng, last, regular = Random(1), dict[str, int](), 0
        weights = [1 / (number + 1) if self.skewed else 1 for number in range(self.regulars)]
        yield from ((f"early {number}", rng.randrange(300), 1) for number in range(self.visitors_before))
        for number in range(ROWS):
            if number % self.session == 0:
                (regular,) = rng.choices(range(self.regulars), weights)
            draw, first = rng.random(), number // SEASON * ITEMS
            is_heavy = draw < self.heavy
            user = f"visitor {number}" if 1 - draw < self.visitors else f"regular {regular}"
            if is_heavy:
                user = f"heavy {number % self.heavy_accounts}"
            follows = last.get(user, -1) >= first and rng.random() < 0.7 and not (is_heavy and self.heavy_is_random)
            before = last[user] - first if follows else rng.randrange(ITEMS)
            last[user] = (before * 7 + rng.choice([1, 2, 3])) % ITEMS + first
            yield user, last[user], 1


SITES = {
    "10 regulars": Site(regulars=10),
    "20 regulars": Site(regulars=20),
    "10 unequal regulars": Site(regulars=10, skewed=True),
    "10 regulars in sessions of 200": Site(regulars=10, session=200),
    "10 regulars among visitors": Site(regulars=10, visitors=0.5),
    "a buyer with 10 %": Site(regulars=200, heavy=0.1),
    "a buyer with 30 %": Site(regulars=200, heavy=0.3),
    "a buyer with 30 % among 20": Site(regulars=20, heavy=0.3),
    "a buyer with 60 %": Site(regulars=200, heavy=0.6),
    "a random buyer with 30 %": Site(regulars=200, heavy=0.3, heavy_is_random=True),
    "two random accounts with 60 %": Site(regulars=200, heavy=0.6, heavy_accounts=2, heavy_is_random=True),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SITES)
def test_the_default_model_is_about_as_good_as_the_best_of_its_predecessors(name: str) -> None:
    trial = Trial(SITES[name].rows(), 2000)
    machines = [
        model(ModelSettings()),
        model(ModelSettings(), 2),
        model(ModelSettings(), 3, rules=1),
        model(ModelSettings(forgetting=0)),
    ]
    new, *earlier = (prequential(machine, trial.lessons(), trial.exam())[0].ndcg_at_10 for machine in machines)
    faded, votes = machines[0].faded_votes()
    print(f"\n| {name} | {new:.3f} | {earlier[0]:.3f} | {earlier[1]:.3f} | {earlier[2]:.3f} | {faded / votes:.0%} |")
    assert new >= 0.95 * max(earlier)


def shop_with_hits(rows_between_hits: int, half_life: int, first_share: float) -> list[Interaction]:
    """Each product has three usual successors for good. A new hit takes `first_share` of the rows, and less and less later."""
    rng, products = Random(1), range(3000)
    chances = list(accumulate(1 / (product + 5) for product in products))
    successors = [rng.choices(products, k=3) for _ in products]
    rows: list[Interaction] = []
    while len(rows) < 150_000:
        user, (product,) = rng.randrange(20_000), rng.choices(products, cum_weights=chances)
        for _ in range(rng.randint(1, 6)):
            hit, age = divmod(len(rows), rows_between_hits)
            if rng.random() < first_share * 0.5 ** (age / half_life):
                rows.append((user, f"hit {hit}", 1))
                continue
            rows.append((user, product, 1))
            product = rng.choice(successors[product]) if rng.random() < 0.6 else rng.choices(products, cum_weights=chances)[0]
    return rows


def shop_with(event: list[Interaction]) -> list[Interaction]:
    """The shop has no hits. The event comes just before the rows that are predicted."""
    rows = shop_with_hits(1, 1, first_share=0)
    before = (len(rows) - len(event)) // 2
    return rows[:before] + event + rows[before:]


def campaign(products: list[int], clicks: int) -> list[Interaction]:
    return [(f"visitor {number}", products[number % len(products)], 1) for number in range(clicks)]


def old_orders(count: int) -> list[Interaction]:
    """Orders of former customers, sorted by product."""
    rows = [(f"former {user}", product, 1) for user, product, _ in shop_with_hits(1, 1, first_share=0)[:count]]
    return sorted(rows, key=lambda row: row[1])


SHOPS = {
    "a flash sale": lambda: shop_with(campaign([500], 1000)),
    "a newsletter": lambda: shop_with(campaign([500, 900, 1300, 2000, 2500], 5000)),
    "a sorted import": lambda: shop_with(old_orders(40_000)),
    "rare hits": lambda: shop_with_hits(15_000, 2000, 0.6),
    "frequent hits": lambda: shop_with_hits(1000, 1000, 0.4),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SHOPS)
def test_bursts_cost_a_shop_almost_nothing(name: str) -> None:
    trial = Trial(SHOPS[name](), 6000)
    machines = [model(ModelSettings(forgetting=value)) for value in (2, 1, 0)]

    default, unlimited, keeping = (prequential(machine, trial.lessons(), trial.exam())[0].ndcg_at_10 for machine in machines)

    print(f"\n| {name} | {default:.3f} | {unlimited:.3f} | {keeping:.3f} |")
    assert default >= 0.95 * keeping
