"""Tests of the comparison of the model with the baselines."""

import math
import random
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from node.admin.interactions.rows import Interaction
from node.io.client import SyncClient
from node.protocol import Consistency
from sim.script import LocalCluster
from sim.workload import movielens
from sim.workload.baselines import LAST, SHRINK, baselines, recently_popular, windows
from sim.workload.evaluation import ITEM_KNN, POPULARITY, RECENTLY_POPULAR, Estimate, Evaluation, Trial, Verdict, estimates
from sim.workload.quality import DEPTH, predictable, prequential
from sim.workload.stream import DataError

pytestmark = pytest.mark.simulation


def plainly(rows: list[tuple[int, int, bool]], at: int) -> tuple[int, int]:
    """The places of the item at a position by popularity and by item-kNN, from the definitions."""
    first: dict[tuple[int, int], bool] = {}
    for user, item, liked in rows[:at]:
        first.setdefault((user, item), liked)
    likes = [pair for pair, liked in first.items() if liked]
    user, wanted, _ = rows[at]
    counts = Counter(item for _, item in likes)
    fans = {item: {fan for fan, other in likes if other == item} for item in counts}
    last = [item for fan, item in likes if fan == user][-LAST:]

    def similarity(item: int) -> float:
        cosines = (len(fans[item] & fans[own]) / math.sqrt((counts[item] + SHRINK) * (counts[own] + SHRINK)) for own in last)
        return round(sum(cosines), 12)

    popular = sorted((item for item in counts if (user, item) not in first), key=lambda item: (-counts[item], item))
    similar = sorted(popular, key=lambda item: -similarity(item))
    by_count, by_score = ([*ranking[:DEPTH], wanted].index(wanted) for ranking in (popular, similar))
    return (by_count, by_score) if wanted in counts else (DEPTH, DEPTH)


@pytest.mark.medium
def test_the_baselines_follow_their_definitions_also_with_repetitions_and_dislikes() -> None:
    rng = random.Random(3)
    rows = [(rng.randrange(60), min(rng.randrange(90), rng.randrange(90)), rng.random() > 0.15) for _ in range(900)]
    users, items, liked = (np.array(column) for column in zip(*rows, strict=True))
    asked = predictable(users, items, 100, 250, liked)
    popular, similar = baselines(users, items, liked, asked, lambda share: None)
    assert list(zip(popular.places, similar.places, strict=True)) == [plainly(rows, at) for at in asked]
    assert len(asked) == 250
    assert min(popular.hr_at_10, similar.hr_at_10) > 0.1


def recent_place(rows: list[tuple[int, int, bool]], at: int, window: int) -> int:
    """The place of the item at a position among the recently popular ones, from the definition."""
    met: set[tuple[int, int]] = set()
    counts: Counter[int] = Counter()
    last_liked = {}
    for position, (user, item, liked) in enumerate(rows[:at]):
        if liked and (user, item) not in met:
            counts[item] += position >= at - window
            last_liked[item] = position
        met.add((user, item))
    user, wanted, _ = rows[at]
    others = [item for item in last_liked if (user, item) not in met]
    top = sorted(others, key=lambda item: (counts[item], last_liked[item]), reverse=True)[:DEPTH]
    return top.index(wanted) if wanted in top else DEPTH


# With 12 questions, whole windows pass between two of them. With 12 users, a short window has few items that a user lacks.
@pytest.mark.parametrize(("questions", "user_count"), [(150, 60), (12, 60), (150, 12)])
def test_recently_popular_follows_its_definition_also_with_repetitions_and_dislikes(questions: int, user_count: int) -> None:
    rng = random.Random(3)
    rows = [(rng.randrange(user_count), at // 30 + int(rng.expovariate(0.1)), rng.random() > 0.15) for at in range(600)]
    users, items, liked = (np.array(column) for column in zip(*rows, strict=True))
    asked = predictable(users, items, 10, questions, liked)

    tallies = recently_popular(users, items, liked, asked, lambda share: None)

    assert list(tallies) == [30, 100, 300, 600]
    for window, tally in tallies.items():
        assert tally.places == [recent_place(rows, at, window) for at in asked]
        assert tally.hr_at_10 > 0.1


def test_the_windows_end_with_all_interactions() -> None:
    assert windows(5) == [5]
    assert windows(3000) == [30, 100, 300, 1000, 3000]


@pytest.fixture(scope="module")
def on_news() -> Evaluation:
    """The baselines' scores for clicks of 200 users on stories that are each read for about 100 clicks."""
    rng = random.Random(1)
    return Trial((rng.randrange(200), at // 20 + rng.randrange(5), 1) for at in range(1000)).compare({})


def test_recently_popular_gets_the_window_that_suits_the_data(on_news: Evaluation) -> None:
    rng = random.Random(1)
    steady = [(rng.randrange(500), int(rng.expovariate(0.03)), 1) for _ in range(2000)]

    assert on_news.recent_window == 30
    assert Trial(steady).compare({}).recent_window >= 1000


def test_each_score_has_its_difference_from_the_best_baseline(on_news: Evaluation) -> None:
    best = on_news.scores[-1]

    assert on_news.best_baseline == best.name == RECENTLY_POPULAR
    assert best.ndcg_minus_best_baseline == Estimate(0, 0, 0)
    for score in on_news.scores:
        assert score.ndcg_minus_best_baseline.value == pytest.approx(score.ndcg_at_10.value - best.ndcg_at_10.value)


@pytest.mark.parametrize(
    ("difference", "users", "verdict"),
    [
        (Estimate(0.02, 0.01, 0.03), 30, Verdict.MODEL_WINS),
        (Estimate(-0.02, -0.03, -0.01), 30, Verdict.BASELINE_WINS),
        (Estimate(0.01, -0.01, 0.03), 30, Verdict.UNDECIDED),
        (Estimate(-0.01, -0.03, 0.01), 30, Verdict.UNDECIDED),
        (Estimate(0, 0, 0), 30, Verdict.UNDECIDED),
        (Estimate(0.02, 0.01, 0.03), 29, Verdict.TOO_FEW_USERS),
    ],
)
def test_the_verdict_follows_the_paired_interval(on_news: Evaluation, difference: Estimate, users: int, verdict: Verdict) -> None:
    result = replace(on_news, users_asked=users)

    assert result.verdict(replace(result.scores[0], ndcg_minus_best_baseline=difference)) == verdict


def test_only_likes_of_a_new_item_by_a_user_who_has_liked_another_are_predicted() -> None:
    rows = [(1, 1, True), (2, 1, False), (1, 1, True), (2, 2, True), (1, 2, False), (1, 2, True), (1, 3, True), (2, 3, True)]
    users, items, liked = (np.array(column) for column in zip(*rows, strict=True))
    assert predictable(users, items, 0, 99, liked).tolist() == [6, 7]
    with pytest.raises(DataError, match="nothing to predict"):
        Trial((user, 1, 1) for user in range(50))


def test_an_interval_counts_users_and_not_questions() -> None:
    values = np.array([0.0, 1.0] * 50)
    [single] = estimates([values], np.arange(100))
    [repeated] = estimates([np.repeat(values, 25)], np.repeat(np.arange(100), 25))
    assert single == repeated
    assert (single.low, single.value, single.high) == pytest.approx((0.402, 0.5, 0.598), abs=0.015)


def test_no_recommender_sees_an_item_before_it_is_asked_for_it() -> None:
    result = Trial((f"user {number % 7}", f"item {number}", 1) for number in range(200)).compare({"model": None})
    assert (result.questions, result.new_items) == (100, 100)
    assert {score.hr_at_10.high for score in result.scores} == {0.0}


@pytest.mark.medium
def test_a_large_catalogue_needs_no_matrix_of_items() -> None:
    rows = [(number // 3, number % 150_000, 1) for number in range(300_000)]  # each three items are taken together twice
    users, items, _ = (np.array(column) for column in zip(*rows, strict=True))
    liked = np.ones(len(rows), bool)
    popular, similar = baselines(users, items, liked, predictable(users, items, 150_000, 200, liked), lambda share: None)
    assert (similar.hr_at_10, popular.hr_at_10 < 0.05) == (1.0, True)


class Remote:
    """A running cluster in the place of a machine."""

    def __init__(self, client: SyncClient) -> None:
        self._client = client

    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        return [self._client.submit(command).result for command in commands]

    def query(self, query: bytes) -> bytes:
        return self._client.query(query, Consistency.LINEARIZABLE).result


@pytest.mark.slow
@pytest.mark.skipif(not movielens.installed(), reason="the MovieLens ratings are not installed: pip install -e .[data]")
@pytest.mark.filterwarnings("default")
def test_on_movielens_a_real_cluster_is_as_good_as_item_knn_and_twice_as_good_as_popularity(tmp_path: Path) -> None:
    stream, rng = movielens.load(), random.Random(1)
    order = sorted(range(len(stream)), key=lambda at: (stream.timestamps[at], rng.random()))  # ties are in the order of items
    rows: list[Interaction] = [(stream.users[at], stream.items[at], 1) for at in order]
    trial = Trial(rows, questions=4000)
    simple = {score.name: score.ndcg_at_10.value for score in trial.compare({}).scores}
    with LocalCluster(tmp_path / "cluster", nodes=3) as cluster, cluster.client() as client:
        [tally] = prequential(Remote(client), trial.lessons(), trial.exam())
    assert tally.sources == {"model": 4000}
    assert simple[ITEM_KNN] > 0.045
    assert tally.ndcg_at_10 >= max(simple[ITEM_KNN], 2 * simple[POPULARITY])
