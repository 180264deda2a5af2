"""Tests that a ranking with the sketch of a catalogue is the plain one, bit for bit, and that its bounds hold."""

import math
from dataclasses import replace

import numpy as np
import pytest

from node.ranking import commands, queries
from node.ranking.answering import ranker, sketch
from node.ranking.answering.sketch import Sketch
from node.ranking.arithmetic.layout import BLOCK, LIMIT, ONE
from node.ranking.commands import LIVE, MAX_ROWS, SERVING, Status
from node.ranking.compiling import compiled
from node.ranking.machine import RankingMachine
from node.ranking.queries import Rank
from node.ranking.settings import ModelSettings

ITEMS, USERS = 2100, 12
"""More than two tiles, and a last block that is not full."""


class Model:
    def __init__(self, seed, monkeypatch, model=3, **settings):
        self.rng, self.patch, self.items = np.random.default_rng(seed), monkeypatch, ITEMS
        self.settings = ModelSettings(neighbours=8, **settings)
        self.machine = RankingMachine()
        self.apply(commands.configure(self.settings, model=model))
        self.add_items(range(ITEMS))
        self.shortcuts = 0
        shortlisted = ranker.Ranker._from_shortlist

        def counted(*arguments):
            found = shortlisted(*arguments)
            self.shortcuts += found is not None
            return found

        monkeypatch.setattr(ranker.Ranker, "_from_shortlist", counted)
        monkeypatch.setattr(ranker, "MOST_LISTED", 1)
        monkeypatch.setattr(ranker, "MOST_TOGETHER", 7)
        monkeypatch.setattr(ranker, "SPARE_BLOCKS", 0)  # so that the first blocks often do not suffice

    def apply(self, *made):
        for result in self.machine.apply(list(made)):
            assert commands.decode_result(result).status == Status.OK

    def add_items(self, ids):
        shuffled = self.rng.permutation(list(ids)).tolist()  # ties go by ids, which are not in the order of the slots
        for start in range(0, len(shuffled), MAX_ROWS):
            self.apply(commands.upsert_items([(item, None, None) for item in shuffled[start : start + MAX_ROWS]]))

    def some(self, count):
        return self.rng.choice(self.items, count, replace=False).tolist()

    def learn(self, rows):
        for _ in range(-(-rows // MAX_ROWS)):
            count = min(rows, MAX_ROWS)
            items = (self.items * self.rng.random(count) ** 2).astype(int)
            values = self.rng.choice([1, 1, 1, 5, -1], count)
            self.apply(commands.observe_columns((items % USERS).tolist(), items.tolist(), values.tolist()))

    def set(self, table, rows, choices):
        width = 1 if table == "bias" else self.settings.factors
        for start in range(0, len(rows), 16):
            part = rows[start : start + 16]
            self.apply(commands.set_factors(table, part, self.rng.choice(choices, (len(part), width)).tolist()))

    def rankings(self, wanted, sketched_items):
        self.patch.setattr(ranker, "SKETCHED_ITEMS", sketched_items)
        return list(self.machine.rank_each(wanted, [*range(3), "a stranger", *range(3, USERS), None, 0]))

    def compare(self, version=SERVING):
        wanted = Rank(None, 1, None, False, version, False)
        self.rankings(wanted, 0)  # then the sketch is complete
        best = [ranking.items[0] for ranking in self.rankings(wanted, math.inf)]
        for k, seen, exclude in ((1, False, None), (3, True, best), (10, False, best), (30, True, None), (900, False, None)):
            asked = replace(wanted, k=k, exclude_seen=seen, exclude=exclude)
            assert self.rankings(asked, 0) == self.rankings(asked, math.inf)
        asked = replace(wanted, k=5, exclude_seen=True, session=[best[0], *self.some(2)])
        assert self.rankings(asked, 0) == self.rankings(asked, math.inf)
        self.patch.setattr(ranker, "SKETCHED_ITEMS", 0)  # so that the sketch follows the next commands

    def check_bounds(self):
        """Without neighbours, no item's score may exceed the bound of its block."""
        state, (made,) = self.machine._state, self.machine._ranker._sketches.values()
        slots = {item: slot for slot, item in enumerate(state.item_ids[: state.item_count].tolist())}
        rows, live = state.user_slots.find(list(range(USERS))), state.live()
        for user, bounds in enumerate(
            made.bounds(rows, state.ring, state.total, live.users, live, state.settings, state.membership(live))
        ):
            for first in range(0, ITEMS, 700):
                asked = queries.rank(user, 700, candidates=list(range(first, first + 700)))
                exact = queries.decode_ranking(self.machine.query(asked))
                assert all(score <= bounds[slots[item] // BLOCK] for item, score in zip(exact.items, exact.scores, strict=True))


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("model", [2, 3])
def test_the_ranking_of_a_model_that_keeps_changing_is_the_plain_one(seed, model, monkeypatch):
    made = Model(seed, monkeypatch, model, half_life=200)
    made.learn(8000)
    made.compare()

    def grow():
        made.add_items(range(made.items, made.items + 1000))
        made.items += 1000

    def favour():
        made.set("bias", made.some(2), [LIMIT >> 4])

    changes = [
        lambda: made.learn(1),
        favour,
        lambda: made.apply(commands.hide(made.some(200))),
        lambda: made.apply(commands.publish("one")),
        grow,
        lambda: made.learn(2000),
        lambda: made.apply(commands.delete_items(made.some(100))),
        lambda: made.apply(commands.rollback("one", reset=True)),
        lambda: made.learn(300),
    ]
    for change in changes:
        change()
        made.machine.digest()  # it reads the same marks of changes
        made.compare()
        made.compare(LIVE)
    assert made.shortcuts > 1000


@pytest.mark.medium
@pytest.mark.parametrize("factors", [1, 6, 16, 128])
@pytest.mark.parametrize(
    "choices",
    [[0], [-ONE, ONE], [-LIMIT, LIMIT], [LIMIT], [-LIMIT, -1, 0, 1, 127, 128, ONE, LIMIT], list(range(-3 * ONE, 3 * ONE, 997))],
    ids=["zero", "ties", "limits", "all at the limit", "mixed", "dense"],
)
def test_the_bounds_hold_and_ties_are_decided_alike_in_extreme_models(factors, choices, monkeypatch):
    made = Model(factors, monkeypatch, factors=factors, neighbour_weight=0, recent_weight=4096 * (len(choices) > 2))
    made.learn(600)
    for table, rows in (("item", ITEMS), ("bias", ITEMS), ("history", 300), ("user", USERS)):
        made.set(table, list(range(rows)), choices)
    made.compare()
    made.check_bounds()
    assert made.shortcuts


def test_the_bound_allows_for_factors_that_are_all_rounded_down_to_zero(monkeypatch):
    made = Model(1, monkeypatch, neighbour_weight=0, recent_weight=0)
    made.learn(600)
    made.set("item", list(range(ITEMS)), [(1 << 17) - 1])  # just below half of the step that the outliers force
    made.set("bias", list(range(ITEMS)), [0])
    made.set("user", list(range(USERS)), [100 * ONE])
    outliers = made.machine._state.item_ids[:ITEMS:BLOCK].tolist()
    made.apply(commands.set_factors("item", outliers, [[-LIMIT] + [0] * 15] * len(outliers)))
    made.compare()
    made.check_bounds()


def test_an_item_is_found_that_is_only_the_neighbour_of_a_neighbour(monkeypatch):
    made = Model(1, monkeypatch, recent_weight=0)
    favoured = made.machine._state.item_ids[:BLOCK].tolist()
    last, between, far = made.machine._state.item_ids[1000:1600:200].tolist()
    made.set("bias", favoured, [ONE // 2])
    for user in range(100, 200, 2):
        made.apply(commands.observe([(user, last), (user, between), (user + 1, between), (user + 1, far)]))
    made.apply(commands.observe([(0, last)]))
    made.set("bias", [last, between, far], [-ONE])
    made.set("item", [last, between, far], [0])
    monkeypatch.setattr(ranker, "SKETCHED_ITEMS", 0)
    for _ in range(20):
        (ranking,) = made.machine.rank_each(Rank(None, 1, None, True, SERVING, False, exclude=[between]), [0])
        assert ranking.items == [far]
    assert made.shortcuts


@pytest.fixture
def sketched(monkeypatch):
    """A model whose sketch is complete, and the number of users in each later pass over it."""
    made, passes = Model(1, monkeypatch), []
    made.learn(3000)
    made.rankings(Rank(None, 3, None, False, SERVING, False), 0)
    bounds = Sketch.bounds
    monkeypatch.setattr(Sketch, "bounds", lambda self, rows, *rest: passes.append(len(rows)) or bounds(self, rows, *rest))
    return made, passes


def test_users_that_are_asked_together_share_passes_of_limited_work(sketched, monkeypatch):
    made, passes = sketched
    wanted = Rank(None, 3, None, False, SERVING, False)
    list(made.machine.rank_each(wanted, range(USERS)))
    monkeypatch.setattr(ranker, "PRODUCTS_TOGETHER", 4 * ITEMS * 16)
    list(made.machine.rank_each(wanted, range(USERS)))
    assert passes == [7, 5, 4, 4, 4]


def test_a_long_series_of_rankings_takes_up_a_sketch_that_was_incomplete_at_its_start(sketched):
    made, passes = sketched
    made.machine._state.tables["items"].touch_all()
    list(made.machine.rank_each(Rank(None, 3, None, False, SERVING, False), [0] * 30))
    assert 20 < sum(passes) < 30


@pytest.fixture
def written(sketched, monkeypatch):
    """The names of the loops that have written to the sketch, each with the number of its blocks or rows."""
    calls = []
    for name in ("sketch_blocks", "sketch_rows"):

        def noted(which, *rest, name=name, loop=getattr(compiled, name)):  # noqa: B008
            calls.append((name, len(which)))
            return loop(which, *rest)

        monkeypatch.setattr(compiled, name, noted)
    return calls


def test_learning_keeps_the_sketch_complete_so_that_a_ranking_writes_nothing(sketched, written):
    made, passes = sketched
    made.learn(100)
    assert "sketch_rows" in dict(written)
    written.clear()

    made.machine.query(queries.rank(0, 3))

    assert written == []
    assert passes == [1]


def test_learning_leaves_the_sketch_alone_when_rankings_have_ceased(sketched, written):
    made, _ = sketched
    made.learn(sketch.MOST_UNUSED_CHANGES * ITEMS // 10)  # most interactions change 17 rows
    written.clear()

    made.learn(100)

    assert written == []
    made.compare()


@pytest.mark.parametrize("seed", range(3))
def test_the_bounds_hold_after_single_rows_were_written(seed, monkeypatch):
    made = Model(seed, monkeypatch, neighbour_weight=0, recent_weight=4096, half_life=100)
    made.learn(3000)
    made.compare()
    changes = [
        lambda: made.learn(5),
        lambda: made.set("item", made.some(3), [-ONE // 64, ONE // 64]),  # fits the steps of most blocks
        lambda: made.set("item", made.some(3), [-LIMIT, LIMIT]),  # fits none
        lambda: made.set("bias", made.some(3), [8 * ONE]),
        lambda: made.apply(commands.observe([(user, made.some(1)[0], 5) for user in range(USERS)])),
        lambda: made.apply(commands.observe([(user, 7) for user in range(100, 300)])),  # a hit, over several half-lives
    ]
    for change in changes:
        change()
        made.machine.query(queries.rank(0, 1))
        made.check_bounds()


def test_a_block_allows_for_a_row_that_has_become_wider_than_all_others(monkeypatch):
    made = Model(1, monkeypatch, neighbour_weight=0, recent_weight=0)
    made.learn(600)
    made.set("bias", list(range(ITEMS)), [0])
    made.set("item", list(range(ITEMS)), [0])
    outliers = made.machine._state.item_ids[:ITEMS:BLOCK].tolist()
    made.apply(commands.set_factors("item", outliers, [[-LIMIT] + [0] * 15] * len(outliers)))
    # The first factor sets the step of the context, and the others are just rounded down to zero.
    made.set("history", list(range(ITEMS)), [0])
    made.apply(commands.set_factors("user", list(range(USERS)), [[LIMIT] + [ONE // 2] * 15] * USERS))
    made.compare()

    wide = int(made.machine._state.item_ids[1])
    made.apply(commands.set_factors("item", [wide], [[LIMIT // 2] + [LIMIT] * 15]))

    made.check_bounds()


def test_users_are_ranked_one_by_one_while_the_sketch_is_of_no_use(sketched, monkeypatch):
    made, passes = sketched
    wanted = Rank(None, 3, None, False, SERVING, False)
    with monkeypatch.context() as patch:
        patch.setattr(ranker.Ranker, "_from_shortlist", lambda *_: None)
        list(made.machine.rank_each(wanted, range(10)))
    list(made.machine.rank_each(wanted, range(4)))
    assert passes == [7, 1, 1, 1, 1, 3]


def test_a_session_without_a_known_user_is_ranked_from_the_sketch(sketched):
    made, passes = sketched
    before = made.shortcuts
    made.machine.query(queries.rank(None, 3, session=made.some(3)))
    assert (passes, made.shortcuts - before) == ([1], 1)


@pytest.mark.parametrize(
    ("asked", "answered", "left"),
    [
        ([queries.rank(user, 3) for user in range(9)], 7, 2),
        ([queries.rank(1, 3), queries.rank("a stranger", 3), queries.rank(2, 4), queries.rank(3, 3)], 2, 1),
        ([queries.rank(1, 3), queries.rank(2, 3, exclude=[5]), queries.rank(3, 3)], 1, 1),
        ([queries.rank(1, 3), queries.stats(), queries.rank(3, 3)], 1, 1),
        ([queries.rank(1, 3, candidates=[1, 2]), queries.rank(2, 3)], 0, 1),
        ([queries.stats(), queries.rank(2, 3)], 0, 1),
    ],
)
def test_queries_are_answered_together_while_they_differ_only_in_their_users(sketched, asked, answered, left):
    made, passes = sketched
    waiting = iter(asked)
    results = made.machine.query_together(waiting)
    assert len(passes) == min(answered, 1)
    assert results == [made.machine.query(query) for query in asked[:answered]]
    assert len(list(waiting)) == left


def test_a_small_catalogue_takes_no_queries_together(monkeypatch):
    waiting = iter([queries.rank(1, 3)] * 2)
    assert Model(1, monkeypatch).machine.query_together(waiting) == []
    assert len(list(waiting)) == 2
