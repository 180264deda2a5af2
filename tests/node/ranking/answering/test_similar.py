"""Tests that answers to SIMILAR do not come from the random factors with which items are created."""

import pytest
from ranking_calls import do, listing, model, observe, ranking

from node.ranking import ModelSettings, RankingMachine, commands, queries
from node.ranking.arithmetic.layout import ONE

CLICKS = [(user, (user + step) % 20) for user in range(20) for step in range(5)] * 3
MODELS = {
    "model 1": RankingMachine,
    "model 2": lambda: do(RankingMachine(), commands.configure(ModelSettings(), model=2)),
    "model 3": model,
}


@pytest.fixture(params=MODELS)
def site(request: pytest.FixtureRequest) -> RankingMachine:
    machine = MODELS[request.param]()
    observe(machine, CLICKS)
    return machine


def similar(machine: RankingMachine, item, k: int = 10, candidates=None, **options) -> queries.Ranking:
    return queries.decode_ranking(machine.query(queries.similar(item, k, candidates, **options)))


@pytest.mark.parametrize("bias", [None, ONE])
def test_an_item_without_a_click_gets_the_other_popular_items(site: RankingMachine, bias: int | None) -> None:
    do(site, commands.upsert_item("new", bias=bias, title="New"))

    answer = similar(site, "new", 100)

    assert answer.source == "popularity"
    assert answer == ranking(site, None, 100, exclude=["new"])


@pytest.mark.parametrize("candidates", [None, [*range(120, 0, -1)]])
def test_untrained_items_come_last_in_the_order_of_their_ids(candidates) -> None:
    site = do(model(), *listing(range(100, 120)))
    observe(site, CLICKS)

    answer = similar(site, 0, 39, candidates)

    assert answer.source == "model"
    assert answer.items[19:] == list(range(100, 120))


def test_an_item_that_was_given_factors_is_compared_by_them(site: RankingMachine) -> None:
    do(site, *listing(["new", "twin"]), commands.delta("item", ["new", "twin"], [[ONE] * 16] * 2))

    answer = similar(site, "new", 1)

    assert (answer.source, answer.items) == ("model", ["twin"])


def test_negative_samples_do_not_train_an_item() -> None:
    machine = do(model(), *listing(["new"]))

    observe(machine, CLICKS)

    assert similar(machine, "new").source == "popularity"


def test_an_item_stays_untrained_in_a_version_from_before_its_first_click() -> None:
    machine = do(model(), *listing(["new"]), commands.publish("before"))

    observe(machine, [*CLICKS, (3, "new")])

    assert similar(machine, "new", version="before").source == "popularity"
    assert similar(machine, "new", version="live").source == "model"


def test_before_the_first_interaction_the_answer_is_static() -> None:
    answer = similar(do(model(), *listing([1, 2, 3])), 2)

    assert (answer.source, answer.items) == ("static", [1, 3])
