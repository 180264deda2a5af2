"""Tests of the places that a ranking reserves for new items."""

import random
from collections import Counter

import msgpack
import pytest
from ranking_calls import do, listing, model, observe, ranking, restored

from node.machine import QueryError
from node.ranking import ModelSettings, RankingMachine, commands, queries
from node.ranking.answering import newcomers, ranker
from node.ranking.arithmetic.layout import UNKNOWN_SCORE

OLD = list(range(30))
NEW = [f"new {number}" for number in range(10)]
MODELS = {
    "model 1": RankingMachine,
    "model 2": lambda: do(RankingMachine(), commands.configure(ModelSettings(), model=2)),
    "rules 2": lambda: model(rules=2),
    "rules 3": model,
}


def site(machine: RankingMachine | None = None) -> RankingMachine:
    """Returns a model whose users 0 to 19 have taken old items, and that has ten new ones without a click."""
    machine = machine or model()
    observe(machine, [(user, OLD[(user + step) % len(OLD)]) for user in range(20) for step in range(12)] * 3)
    return do(machine, *listing(NEW))


def drawn(machine: RankingMachine, user, newest: int = len(NEW), candidates=None, **options) -> set:
    """Returns all items that can be drawn for a user, by reserving every place."""
    return set(ranking(machine, user, newest, candidates, new_items=newest, newest=newest, **options).new)


@pytest.mark.parametrize("user", [3, "a stranger"])
@pytest.mark.parametrize("name", MODELS)
def test_new_items_take_the_last_places(name: str, user) -> None:
    machine = site(MODELS[name]())
    usual = ranking(machine, user, 6)

    page = ranking(machine, user, 6, new_items=2, newest=10)

    assert len(set(page.new) & set(NEW)) == 2
    assert page.items == usual.items[:4] + page.new
    assert page.scores == usual.scores[:4] + [UNKNOWN_SCORE] * 2
    assert page.source == usual.source


def announce(machine: RankingMachine, items, title: str = "A title") -> RankingMachine:
    return do(machine, commands.upsert_items([(item, None, title) for item in items]))


@pytest.mark.parametrize("name", MODELS)
def test_clicks_on_unknown_ids_take_no_place_that_is_kept_for_titles(name: str) -> None:
    machine = announce(MODELS[name](), NEW)
    drawn(machine, 3, new_with_title=True)
    dead_links = [f"dead link {number}" for number in range(newcomers.INDEXED_ITEMS + 1)]

    observe(machine, [("crawler", link) for link in dead_links])

    assert drawn(machine, 3) == set(dead_links[-10:])
    assert drawn(machine, 3, new_with_title=True) == drawn(restored(machine), 3, new_with_title=True) == set(NEW)
    assert drawn(machine, 3, candidates=[*dead_links[-10:], NEW[0]], new_with_title=True) == {NEW[0]}


def test_the_pool_follows_titles_that_come_and_go() -> None:
    machine = announce(model(), NEW[:3])
    observe(machine, [("early bird", NEW[3])])
    do(machine, commands.hide([NEW[2]]))
    before = drawn(machine, 3, new_with_title=True)

    announce(announce(machine, [NEW[3]]), [NEW[0]], title="")
    do(machine, commands.unhide([NEW[2]]))

    assert before == set(NEW[:2])
    assert drawn(machine, 3, new_with_title=True) == set(NEW[1:4])


def test_places_are_reserved_before_the_first_interaction() -> None:
    page = ranking(do(model(), *listing(OLD)), 1, 3, new_items=1, newest=1)

    assert (page.source, page.items, page.new) == ("static", [0, 1, 29], [29])


def test_without_reserved_places_queries_and_answers_are_those_of_earlier_releases() -> None:
    query = queries.rank(3, 5, new_items=0, newest=7)

    assert msgpack.unpackb(query) == [1, 3, 5, None, False, "serving", False]
    assert len(msgpack.unpackb(site().query(query))) == 4


@pytest.mark.parametrize("name", MODELS)
def test_an_item_that_the_user_has_seen_is_drawn_only_for_others(name: str) -> None:
    machine = site(MODELS[name]())

    observe(machine, [(3, NEW[0])])

    assert drawn(machine, 3) == set(NEW[1:])
    assert drawn(machine, 4) == set(NEW)


def test_disliked_and_excluded_items_and_those_of_the_session_are_not_drawn() -> None:
    machine = do(site(), commands.observe([(3, NEW[0], -1)]))

    assert drawn(machine, 3, exclude=[NEW[1]], session=[NEW[2]]) == set(NEW[3:])


def test_ordinary_items_fill_the_places_for_which_the_pool_has_none() -> None:
    machine = site()
    observe(machine, [(user, NEW[-1]) for user in range(100, 200)])
    usual = ranking(machine, None, 5)
    assert usual.items[0] == NEW[-1]

    page = ranking(machine, None, 5, new_items=2, newest=2)

    assert page.new == [NEW[-2]]
    assert page.items == [*usual.items[:4], NEW[-2]]


def test_an_item_that_is_drawn_does_not_also_fill_up() -> None:
    machine = do(model(), *listing([1, 2, 3]))

    page = ranking(machine, 1, 3, new_items=3, newest=3, exclude=[2])

    assert sorted(page.items) == sorted(page.new) == [1, 3]


def test_with_candidates_the_pool_is_the_newest_of_them() -> None:
    machine = do(site(), commands.hide([NEW[5]]))

    assert drawn(machine, "a stranger", 2, [NEW[1], 7, "no item", NEW[5], NEW[0], 8]) == {NEW[0], NEW[1]}


def test_items_that_are_newer_than_the_serving_version_are_drawn() -> None:
    machine = do(site(), commands.publish("v1"), *listing(["later"]))

    page = ranking(machine, 3, new_items=1, newest=1)

    assert (page.version, page.new) == ("v1", ["later"])


def test_draws_are_uniform_over_users() -> None:
    machine = site()

    counts = Counter(item for user in range(1000) for item in ranking(machine, f"user {user}", new_items=2, newest=10).new)

    # Each item is expected 200 times, with a standard deviation of 13.
    assert set(counts) == set(NEW)
    assert min(counts.values()) > 150
    assert max(counts.values()) < 250


def test_draws_differ_between_anonymous_sessions() -> None:
    machine = site()

    pages = {tuple(ranking(machine, None, new_items=3, newest=10, session=[item]).new) for item in OLD}

    assert len(pages) > 20


def test_draws_change_when_interactions_are_recorded() -> None:
    machine, pages = site(), set()

    for _ in range(30):
        observe(machine, [(4, 4)])
        pages.add(tuple(ranking(machine, 3, new_items=3, newest=10).new))

    assert len(pages) > 20


def test_draws_are_the_same_in_every_process_and_after_a_restore() -> None:
    machine = site()

    pages = [ranking(replica, "Anna", new_items=3, newest=10).new for replica in (machine, restored(machine))]

    # These values are fixed, because replicas of different releases must draw alike.
    assert pages == [["new 0", "new 5", "new 3"]] * 2


def test_users_who_share_a_sketch_get_their_own_draws(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = site(do(model(), *listing(range(6000))))  # a sketch needs several blocks for each place
    asked = [queries.rank(user, 3, new_items=1, newest=10) for user in range(8)]
    alone = [machine.query(query) for query in asked]
    monkeypatch.setattr(ranker, "SKETCHED_ITEMS", 1)
    for query in asked * 2:  # each of these completes a part of the sketch
        machine.query(query)

    assert machine.query_together(iter(asked)) == alone


@pytest.mark.parametrize("name", ["model 2", "rules 3"])
def test_the_pool_follows_items_that_come_and_go(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(newcomers, "INDEXED_ITEMS", 8)  # so that the index overflows, and runs empty
    machine, rng = MODELS[name](), random.Random(1)
    items, hidden = [], set()

    for step in range(600):
        some = rng.sample(items[-12:], min(len(items), rng.randint(1, 6)))
        action = rng.choice(["create", "delete", "hide", "unhide"]) if some else "create"
        if action == "create":
            created = [100 * step + number for number in range(rng.randint(1, 10))]
            do(machine, *listing(created))
            items += created
        elif action == "delete":
            do(machine, commands.delete_items(some))
            items = [item for item in items if item not in some]
        else:
            do(machine, getattr(commands, action)(some))
            hidden = hidden.union(some) if action == "hide" else hidden.difference(some)
        if step % 100 == 99:
            machine = restored(machine)

        if rng.random() < 0.5:
            assert drawn(machine, None, 4) == set([item for item in items if item not in hidden][-4:])


def test_a_change_of_the_catalogue_costs_no_pass_over_it(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = do(model(), *listing(range(5000)))
    drawn(machine, None)
    monkeypatch.delattr(newcomers.NewestItems, "_read_all_rows")

    for item in range(5000, 5050):
        do(machine, *listing([item]), commands.delete_items([item - 1]))
        do(machine, commands.hide([item]), commands.unhide([item]))

        assert drawn(machine, None, 2) == {4998, item}


def test_an_overloaded_replica_answers_with_popular_items_and_marks_none() -> None:
    assert site().cheaper(queries.rank(3, new_items=3)) == queries.rank(None)


@pytest.mark.parametrize(
    ("new_items", "newest", "named"),
    [(11, 40, "new_items"), (-1, 40, "new_items"), (True, 40, "new_items"), (3, 2, "newest"), (3, 1001, "newest")],
)
def test_numbers_that_do_not_fit_are_refused(new_items: int, newest: int, named: str) -> None:
    with pytest.raises(QueryError, match=f"{named} must be"):
        model().query(queries.rank(3, 10, new_items=new_items, newest=newest))


@pytest.mark.parametrize(("new_items", "share_shown"), [(0, 0.0), (2, 1.0)])
def test_in_a_closed_loop_new_items_are_shown_only_with_reserved_places(new_items: int, share_shown: float) -> None:
    machine, rng = site(), random.Random(1)
    published, shown = set(), set()

    for day in range(5):
        today = [f"day {day}, item {number}" for number in range(5)]
        do(machine, *listing(today))
        published.update(today)
        for _ in range(40):
            user = rng.randrange(20)
            page = ranking(machine, user, 5, new_items=new_items, newest=5).items
            shown.update(page)
            observe(machine, [(user, rng.choice(page))])

    assert len(shown & published) / len(published) == share_shown
