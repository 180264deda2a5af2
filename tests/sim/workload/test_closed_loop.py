"""A site on which users can click only what they are shown. With `-s`, pytest prints the figures of the benchmarks."""

from dataclasses import dataclass, field

import numpy as np
import pytest
from ranking_calls import do, in_commands, listing, model, observe, ranking

from node.ranking import commands
from sim.bench.statistics import mean_interval

DAYS, LAST_DAYS, FIRST_DAYS = 16, 7, 5
"""The site begins with the items of `FIRST_DAYS` days."""
NEW_ITEMS, VISITS = 40, 1500
"""A day."""
RATE_HALF_LIFE = 2000
"""In clicks."""
USERS, TOPICS, PLACES, SEEDS = 600, 8, 10, 5


@dataclass(kw_only=True)
class Site:
    """Each user likes two topics ten times as much as the others. The place of an item on the page does not matter."""

    half_life_days: int
    """Of an item's appeal."""
    item_days: int
    """Then the item is deleted."""


@dataclass(kw_only=True)
class Policy:
    settings: dict[str, int] = field(default_factory=lambda: {"forgetting": 2})
    new_items: int = 3
    is_personal: bool = True
    """If not, the page has the recently popular items that the user has not taken."""
    counts_impressions: bool = False
    """If so, the page has the items with the best click rates, which the model cannot know."""


SITES = {"news": Site(half_life_days=2, item_days=7), "videos": Site(half_life_days=10, item_days=99)}
POLICIES = {
    "neither": Policy(settings={"forgetting": 0}, new_items=0),
    "only forgetting": Policy(new_items=0),
    "only reserved places": Policy(settings={"forgetting": 0}),
    "both": Policy(),
    "both, with forgetting=1": Policy(settings={"forgetting": 1}),
    "the guide's settings": Policy(settings={"forgetting": 2, "half_life": 100, "neighbour_weight": 0}),
    "popular items and reserved places": Policy(is_personal=False),
    "click rates": Policy(counts_impressions=True),
}


def clicks_a_page(site: Site, policy: Policy, seed: int) -> float:
    """Returns the mean of the last days."""
    world, dice = np.random.default_rng(seed), np.random.default_rng([seed, 1])
    items = np.arange((FIRST_DAYS + DAYS) * NEW_ITEMS)
    born = items // NEW_ITEMS - (FIRST_DAYS - 1)
    topics = world.integers(TOPICS, size=len(items))
    quality = np.minimum(world.lognormal(-1.5, 0.7, len(items)), 0.9)
    tastes = np.where(world.random((USERS, TOPICS)).argsort(axis=1) < 2, 1, 0.1)
    machine = model(**policy.settings)
    taken: list[list[int]] = [[] for _ in range(USERS)]
    clicks = np.zeros(DAYS + 1)
    hits, impressions = np.zeros(len(items)), np.zeros(len(items))
    for day in range(DAYS + 1):
        announced = items[born == day] if day else items[born <= 0]
        do(machine, *listing(announced.tolist()))
        do(machine, *in_commands(commands.delete_items, items[born == day - site.item_days].tolist()))
        appeal = quality * 0.5 ** ((day - born) / site.half_life_days)
        for user in dice.integers(USERS, size=VISITS).tolist():
            if day == 0:  # random pages give the model a start
                page = dice.choice(np.setdiff1d(announced, taken[user]), PLACES, replace=False).tolist()
            elif policy.counts_impressions:
                offered = np.setdiff1d(items[(born <= day) & (born > day - site.item_days)], taken[user])
                rates = (hits[offered] + 1) / (impressions[offered] + 4)  # an item that was never shown looks good
                page = offered[np.argsort(-rates, kind="stable")[:PLACES]].tolist()
            else:
                # An id that the model does not know gets popular items, and a draw of its own.
                asker = user if policy.is_personal else f"stranger {user}"
                page = ranking(machine, asker, PLACES, exclude=taken[user], new_items=policy.new_items, newest=NEW_ITEMS).items
            chances = tastes[user, topics[page]] * appeal[page]
            clicked = np.array(page)[dice.random(len(page)) < chances].tolist()
            observe(machine, [(user, item) for item in clicked])
            taken[user] += clicked
            clicks[day] += len(clicked)
            hits[clicked] += 1
            impressions[page] += 1
            for counts in (hits, impressions):
                counts *= 0.5 ** (len(clicked) / RATE_HALF_LIFE)
    return clicks[-LAST_DAYS:].mean() / VISITS


@pytest.mark.slow
@pytest.mark.parametrize("name", SITES)
def test_a_feed_with_reserved_places_keeps_its_clicks(name: str) -> None:
    found = {}
    for label, policy in POLICIES.items():
        found[label] = np.array([clicks_a_page(SITES[name], policy, seed) for seed in range(SEEDS)])
        print(f"\n{name}, {label}: {mean_interval(found[label].tolist())}", end="")

    lead = mean_interval((found["both"] - found["popular items and reserved places"]).tolist())
    print(f"\n{name}, lead over popular items: {lead}")
    assert found["both"].mean() >= 3 * found["neither"].mean()
    assert lead.high >= 0
    assert found["the guide's settings"].mean() >= found["both, with forgetting=1"].mean()
