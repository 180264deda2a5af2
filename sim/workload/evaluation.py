"""Compares ranking models with each other and with the baselines on one sequence of interactions, by full ranking."""

from array import array
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import pairwise
from typing import Final

import numpy as np
from numpy.typing import NDArray

from node.admin.interactions.rows import Interaction
from node.admin.interactions.steps import Step, Watch, unwatched
from node.machine import Machine
from node.ranking import ModelSettings, commands
from node.ranking.ids import Id
from node.ranking.settings import MODEL
from sim.workload.baselines import Int64s, baselines, recently_popular
from sim.workload.quality import GAINS, FullRanking, Lesson, Tally, model, predictable, prequential
from sim.workload.stream import DEPTH, DataError

POPULARITY: Final = "popularity"
ITEM_KNN: Final = "item-kNN"
RECENTLY_POPULAR: Final = "recently popular"
BASELINES: Final = (ITEM_KNN, POPULARITY, RECENTLY_POPULAR)
"""In the order of `Evaluation.scores`. Programs may rely on the positions, so a new baseline comes last."""
QUESTIONS: Final = 10_000
RESAMPLES: Final = 1000
FEW_USERS: Final = 30
"""With fewer users, a bootstrap gives intervals that are too narrow."""


class Verdict(StrEnum):
    """How a model compares with the best baseline."""

    MODEL_WINS = "model_wins"
    BASELINE_WINS = "baseline_wins"
    UNDECIDED = "undecided"
    """The interval of their difference includes 0."""
    TOO_FEW_USERS = "too_few_users"
    """The interval cannot be trusted."""


@dataclass(slots=True, frozen=True)
class Estimate:
    """A figure with its 95 % interval, from a bootstrap over users, because the questions of one user are not independent."""

    value: float
    low: float
    high: float

    def text(self) -> str:
        return f"{self.value:.4f} ({self.low:.4f} to {self.high:.4f})"


@dataclass(slots=True, frozen=True)
class Score:
    """How well one recommender ranks."""

    name: str
    ndcg_at_10: Estimate
    hr_at_10: Estimate
    ndcg_minus_item_knn: Estimate
    """Both are measured on the same resampled users. So this interval can exclude 0 although their own intervals overlap."""
    ndcg_minus_best_baseline: Estimate
    """Paired in the same way."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Evaluation:
    """The result of `compare`."""

    interactions: int
    users: int
    items: int
    questions: int
    users_asked: int
    new_items: int
    """Questions about an item that nobody had taken before. Every recommender misses these."""
    scores: list[Score]
    """Of the models, then of the `BASELINES`."""
    faded_votes: dict[str, float] = field(default_factory=dict)
    """Name of a model -> the share of the votes that its rule against floods has taken away."""
    best_baseline: str
    """The name of the baseline with the highest NDCG@10."""
    recent_window: int
    """The number of interactions in the window with which "recently popular" does best. Its score is that of this window."""

    def verdict(self, score: Score) -> Verdict:
        """Judge a model by its paired difference from the best baseline."""
        if self.users_asked < FEW_USERS:
            return Verdict.TOO_FEW_USERS
        if score.ndcg_minus_best_baseline.low > 0:
            return Verdict.MODEL_WINS
        if score.ndcg_minus_best_baseline.high < 0:
            return Verdict.BASELINE_WINS
        return Verdict.UNDECIDED


class Trial:
    """A sequence of interactions in memory, and the questions about its second half. Raises DataError if there is none."""

    def __init__(self, interactions: Iterable[Interaction], questions: int = QUESTIONS) -> None:
        user_codes: dict[Id, int] = {}
        item_codes: dict[Id, int] = {}
        flat = array("q")
        for user, item, value in interactions:
            flat.extend((user_codes.setdefault(user, len(user_codes)), item_codes.setdefault(item, len(item_codes)), value))
        self._user_ids, self._item_ids = list(user_codes), list(item_codes)
        self._rows = np.array(flat, np.int64).reshape(-1, 3)
        self._users, self._items, self._liked = self._rows[:, 0], self._rows[:, 1], self._rows[:, 2] > 0
        self.asked = predictable(self._users, self._items, len(self._rows) // 2, questions, self._liked)
        """The positions of the interactions that are predicted."""
        if not len(self.asked):
            raise DataError(
                "there is nothing to predict: in the second half of the rows, no user who has been seen before takes a new item"
            )
        self._askers = np.unique(self._users[self.asked], return_inverse=True)[1]
        self._tallies: dict[str, Tally] = {}  # by the name of the recommender

    def interactions(self, start: int, stop: int) -> list[Interaction]:
        """Return a part of the sequence."""
        return [(self._user_ids[user], self._item_ids[item], value) for user, item, value in self._rows[start:stop].tolist()]

    def lessons(self, watch: Watch = lambda share: None) -> Iterator[Lesson]:
        """Yield the commands. Each question begins one, so that the model knows everything before it."""
        end = int(self.asked[-1]) + 1
        for start, stop in pairwise(sorted({*range(0, end, commands.MAX_ROWS), *self.asked.tolist(), end})):
            rows = self.interactions(start, stop)
            yield rows, commands.observe(rows)
            watch(stop / end)

    def exam(self) -> FullRanking:
        """Return the questions, for one run."""
        return FullRanking(self.interactions(at, at + 1)[0][:2] for at in self.asked.tolist())

    def compare(
        self, models: Mapping[str, ModelSettings | None], step: Step = unwatched, *, numbers: Mapping[str, int] = frozendict(),
        rules: Mapping[str, int] = frozendict(),
    ) -> Evaluation:  # fmt: skip
        """Evaluate the models (name -> settings; None: model 1), one after the other, and the baselines. `numbers`: name -> the
        model's number, if it is not the newest; `rules` likewise. Raises DataError if a model refuses interactions."""
        shares = {}
        for name, settings in models.items():
            machine = model(settings, numbers.get(name, MODEL), rules.get(name))
            self.run(name, machine, step)
            faded, votes = machine.faded_votes()
            shares[name] = faded / max(votes, 1)
        window = self._run_baselines(step)
        best = max(BASELINES, key=lambda name: self._tallies[name].ndcg_at_10)
        first_taken = np.unique(self._items, return_index=True)[1]
        return Evaluation(
            interactions=len(self._rows),
            users=len(self._user_ids),
            items=len(self._item_ids),
            questions=len(self.asked),
            users_asked=int(self._askers.max()) + 1,
            new_items=int(np.isin(self.asked, first_taken).sum()),
            scores=[self.score(name, best) for name in (*models, *BASELINES)],
            faded_votes=shares,
            best_baseline=best,
            recent_window=window,
        )

    def run(self, name: str, machine: Machine, step: Step = unwatched) -> None:
        """Let an empty machine learn the interactions and answer the questions, and keep its results under `name`."""
        with step(name) as watch:
            [self._tallies[name]] = prequential(machine, self.lessons(watch), self.exam())

    def score(self, name: str, best_baseline: str) -> Score:
        """Return the score of a recommender that has run. The baselines must have run, too."""
        gains = self._gains(name)
        hits = np.array(self._tallies[name].places) < DEPTH
        measures = [gains, hits, gains - self._gains(ITEM_KNN), gains - self._gains(best_baseline)]
        return Score(name, *estimates(measures, self._askers))

    def difference(self, name: str, other: str) -> Estimate:
        """Return the NDCG@10 of one recommender minus that of another, with the paired interval. Both must have run."""
        return estimates([self._gains(name) - self._gains(other)], self._askers)[0]

    def _gains(self, name: str) -> NDArray[np.float64]:
        return np.array(GAINS)[self._tallies[name].places]

    def _run_baselines(self, step: Step) -> int:
        """Return the window that suits "recently popular" best."""
        data = (self._users, self._items, self._liked, self.asked)
        with step(f"{ITEM_KNN} and {POPULARITY}") as watch:
            self._tallies[POPULARITY], self._tallies[ITEM_KNN] = baselines(*data, watch)
        with step(RECENTLY_POPULAR) as watch:
            by_window = recently_popular(*data, watch)
        # Choosing on the very questions that are scored favours the baseline a little, so a win of the model is a safe claim.
        window = max(by_window, key=lambda window: by_window[window].ndcg_at_10)
        self._tallies[RECENTLY_POPULAR] = by_window[window]
        return window


def estimates(measures: Sequence[NDArray[np.generic]], users: Int64s) -> list[Estimate]:
    """Return the mean of each measure. `measures`: a value for each question. `users`: the user of each question, from 0."""
    sums = np.array([np.bincount(users, measure.astype(float)) for measure in measures])
    counts, rng = np.bincount(users), np.random.default_rng(1)
    draws = (np.bincount(rng.integers(len(counts), size=len(counts)), minlength=len(counts)) for _ in range(RESAMPLES))
    lows, highs = np.percentile([(sums * times).sum(axis=1) / (counts @ times) for times in draws], [2.5, 97.5], axis=0)
    return [Estimate(*map(float, row)) for row in zip(sums.sum(axis=1) / len(users), lows, highs, strict=True)]
