"""The rule against floods must not cost quality on sites of any shape. With `-s`, pytest prints the figures of the benchmarks."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from random import Random

import pytest

from node.admin.interactions.reader import Interaction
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
def test_the_default_model_is_about_as_good_as_the_better_of_its_predecessors(name: str) -> None:
    trial = Trial(SITES[name].rows(), 2000)
    machines = [model(ModelSettings()), model(ModelSettings(), 2), model(ModelSettings(), 3, rules=1)]
    new, *earlier = (prequential(machine, trial.lessons(), trial.exam())[0].ndcg_at_10 for machine in machines)
    faded, votes = machines[0].faded_votes()
    print(f"\n| {name} | {new:.3f} | {earlier[0]:.3f} | {earlier[1]:.3f} | {faded / votes:.0%} |")
    assert new >= 0.95 * max(earlier)
