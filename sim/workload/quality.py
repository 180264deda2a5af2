"""Measures ranking quality by prequential evaluation: the model is asked which item a user takes next, and then learns it.

HR@10, the hit rate, is the share of questions whose item is among the first ten. NDCG@10 also counts its position. There are two
kinds of questions:

- `FullRanking`: all items that the model knows are ranked, except those that the user has taken before. This is what a user sees.
- `Questions`: the item is ranked among 99 sampled others. That is much easier, and can even reverse the order of two
  recommenders (Krichene and Rendle, KDD 2020). It serves to compare runs with each other and with published figures.

Both belong to pairs (user, item), not to positions. So two runs with one stream are asked the same questions, even if their
batches differ or one of them loses interactions.
"""

import math
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

import numba
import numpy as np
from numba import njit
from numpy.typing import NDArray

from node import cache
from node.machine import Machine
from node.ranking import ModelSettings, RankingMachine, commands, queries
from node.ranking.arithmetic.loops import mix
from node.ranking.ids import Id
from node.ranking.settings import MODEL
from sim.workload.stream import DEPTH, MIN_ITEMS, DataError, Stream

GAINS: Final = [*(1 / math.log2(place + 2) for place in range(DEPTH)), 0.0]
"""What an item adds at each place, from 0. The place `DEPTH` stands for all lower ones."""

FEW: Final = 2000
"""How many full rankings a drill asks for. They cost more than sampled ones."""

type Lesson = tuple[Sequence[tuple[Any, ...]], bytes]
"""A command, after the interactions in it: (user, item) or (user, item, value)."""


def compiled(signature: str) -> Callable[[Any], Any]:
    """Compile a loop for one signature, or load it from the cache folder. If none is writable, it is compiled at every import."""

    def compile_(function: Any) -> Any:
        folder = cache.writable_folder()
        if folder is None:
            return njit(signature, nogil=True)(function)
        # numba has only one setting for the whole process. Without it, numba writes beside the source.
        settings: Any = numba.config
        before, settings.CACHE_DIR = settings.CACHE_DIR, str(folder / "numba")
        try:
            return njit(signature, cache=True, nogil=True)(function)
        finally:
            settings.CACHE_DIR = before

    return compile_


def model(settings: ModelSettings | None, number: int = MODEL, rules: int | None = None) -> RankingMachine:
    """Return an empty machine that runs model `number` with these settings, or model 1 if there are none. `rules`: those
    of model 3, by default the newest."""
    machine = RankingMachine()
    if settings is not None:
        result = commands.decode_result(machine.apply([commands.configure(settings, model=number, rules=rules)])[0])
        if not result.ok:
            raise DataError(f"the model refused its settings: {result.text}")
    return machine


def ndcg(ranked: Sequence[Id], wanted: Collection[Id]) -> float:
    """Return the NDCG@10 of one ranking, from 0 to 1. It is 1 if the `wanted` items come first."""
    return sum(GAINS[place] for place, item in enumerate(ranked[:DEPTH]) if item in wanted) / sum(GAINS[: len(wanted)])


@dataclass(slots=True)
class Tally:
    """The results of questions, in their order."""

    places: list[int] = field(default_factory=list)
    """The place of each correct item, from 0; `DEPTH` if it is not among the first ten."""
    sources: dict[str, int] = field(default_factory=dict)
    """Number of answers from each source: `model`, `popularity` or `static` (`queries.Ranking.source`)."""

    def add(self, ranked: Sequence[Id], item: Id, source: str) -> None:
        """Count one answer. `ranked`: items, best first. `item`: the correct one."""
        self.sources[source] = self.sources.get(source, 0) + 1
        top = ranked[:DEPTH]
        self.places.append(top.index(item) if item in top else DEPTH)

    @property
    def events(self) -> int:
        """Number of questions."""
        return len(self.places)

    @property
    def hr_at_10(self) -> float:
        """Share of questions whose correct item is among the first ten; 0 without questions."""
        return sum(place < DEPTH for place in self.places) / max(1, self.events)

    @property
    def ndcg_at_10(self) -> float:
        """Mean gain of all questions; 0 without questions. The gain is 1 / log2(p + 1) if the correct item is at position p
        (1 to 10), and 0 if it is further down."""
        return sum(GAINS[place] for place in self.places) / max(1, self.events)


class Exam(Protocol):
    """A kind of questions."""

    def ask(self, machine: Machine, user: Any, item: Any) -> queries.Ranking | None:
        """Called for every interaction before it is learned. Returns the machine's answer, or None if there is no question."""


def predictable(users: NDArray[Any], items: NDArray[Any], first: int, limit: int, liked: NDArray[np.bool_]) -> NDArray[np.int64]:
    """Return the positions of at most `limit` interactions from position `first` on, evenly spread. They are `liked`, and
    their user has liked another item before, but has never met this one."""
    rows, columns = (np.unique(column, return_inverse=True)[1].astype(np.int64) for column in (users, items))
    eligible = np.zeros(len(users), bool)
    eligible[np.unique(rows * (columns.max(initial=0) + 1) + columns, return_index=True)[1]] = True
    eligible[np.flatnonzero(liked)[np.unique(rows[liked], return_index=True)[1]]] = False
    places = np.flatnonzero((eligible & liked)[first:]) + first
    return places if len(places) <= limit else places[np.arange(limit) * len(places) // limit]


class FullRanking:
    """Asks for the best of all items, when one of `pairs` (user, item) first occurs. Use it for one run only."""

    def __init__(self, pairs: Iterable[tuple[Id, Id]]) -> None:
        self._open = set(pairs)
        self._taken: dict[Id, dict[Id, None]] = {user: {} for user, _ in self._open}

    @classmethod
    def of(cls, stream: Stream, last: int) -> FullRanking:
        """Return at most `FEW` questions, for the newest interactions of a stream (`last`: how many)."""
        first = max(0, len(stream) - last)
        places = predictable(np.array(stream.users), np.array(stream.items), first, FEW, np.ones(len(stream), bool))
        return cls((stream.users[place], stream.items[place]) for place in places.tolist())

    def ask(self, machine: Machine, user: Id, item: Id) -> queries.Ranking | None:
        """Return the machine's answer to the question for an interaction, if there is one."""
        taken = self._taken.get(user)
        if taken is None:
            return None
        ranking = None
        if (user, item) in self._open:
            self._open.remove((user, item))
            ranking = _best_others(machine, user, taken)
        taken[item] = None
        return ranking


def _best_others(machine: Machine, user: Id, taken: dict[Id, None]) -> queries.Ranking:
    """Return a ranking without the items in `taken`. A query can exclude only so many; the others are removed from its answer."""
    latest = list(taken)[-queries.MAX_EXCLUDED :]
    k = min(DEPTH + len(taken) - len(latest), queries.MAX_K)
    ranking = queries.decode_ranking(machine.query(queries.rank(user, k, exclude=latest, version=commands.LIVE)))
    others = [place for place, item in enumerate(ranking.items) if item not in taken]
    ranking.items, ranking.scores = [ranking.items[at] for at in others], [ranking.scores[at] for at in others]
    return ranking


class Questions:
    """Sampled questions for the newest interactions of a stream (`last`: how many). Each is a list of items to rank: the item
    that the user really took, and others (`negatives`: how many) that the user never took, drawn uniformly from the catalogue.
    These depend only on user, item and seed."""

    def __init__(self, stream: Stream, *, last: int = 50_000, negatives: int | None = None, seed: int = 7) -> None:
        """Raises DataError if a user took so many items that fewer than `negatives` others are left. None: 99, or as many as
        every user has left."""
        first = max(0, len(stream) - last)
        catalogue = np.array([item for item, _ in stream.catalogue], np.int64)
        users = np.array(stream.users, np.int64)
        items = np.searchsorted(catalogue, np.array(stream.items, np.int64))
        names, rows = np.unique(users, return_inverse=True)
        # Sorted items of each user, as compressed rows: user row r took taken[bounds[r]:bounds[r + 1]].
        pairs = np.unique(rows.astype(np.int64) * len(catalogue) + items)
        taken = pairs % len(catalogue)
        bounds = np.searchsorted(pairs, np.arange(len(names) + 1, dtype=np.int64) * len(catalogue))
        most = int(np.diff(bounds).max(initial=0))
        if negatives is None:
            negatives = min(MIN_ITEMS - 1, len(catalogue) - most)
        if len(catalogue) - most < negatives:
            raise DataError(f"a user took {most} of {len(catalogue)} items: too few are left to draw {negatives} others from")
        self.events = len(stream) - first
        self._candidates = np.empty((self.events, negatives + 1), np.int64)
        _draw(
            users=users[first:],
            rows=rows[first:].astype(np.int64),
            items=items[first:].astype(np.int64),
            bounds=bounds.astype(np.int64),
            taken=taken,
            catalogue=catalogue,
            seed=seed,
            candidates=self._candidates,
        )
        self._row = {pair: row for row, pair in enumerate(zip(stream.users[first:], stream.items[first:], strict=True))}

    def candidates(self, user: int, item: int) -> list[int] | None:
        """Return the items to rank for an interaction (ids, the correct one first), or None if there is no question for it."""
        row = self._row.get((user, item))
        if row is None:
            return None
        candidates: list[int] = self._candidates[row].tolist()
        return candidates

    def ask(self, machine: Machine, user: int, item: int) -> queries.Ranking | None:
        """Return the machine's answer to the question for an interaction, if there is one."""
        candidates = self.candidates(user, item)
        if candidates is None:
            return None
        return queries.decode_ranking(machine.query(queries.rank(user, DEPTH, candidates, version=commands.LIVE)))


@compiled("void(int64[::1], int64[::1], int64[::1], int64[::1], int64[::1], int64[::1], int64, int64[:, ::1])")
def _draw(users: Any, rows: Any, items: Any, bounds: Any, taken: Any, catalogue: Any, seed: Any, candidates: Any) -> None:
    """Fill each row of `candidates` for one interaction: first its item, then different items that its user never took. `items`
    and `taken` are indexes into `catalogue`."""
    chosen = np.empty(candidates.shape[1], np.int64)
    for event in range(len(users)):
        low, high = bounds[rows[event]], bounds[rows[event] + 1]
        own = catalogue[items[event]]
        stream = mix(users[event], seed) >> 1
        chosen[0] = items[event]
        filled = 1
        counter = mix(own, stream) << 20
        while filled < candidates.shape[1]:
            place = (mix(counter, stream) * len(catalogue)) >> 32
            counter += 1
            fresh = True
            for other in range(filled):
                if chosen[other] == place:
                    fresh = False
            left, right = low, high
            while left < right:
                middle = (left + right) >> 1
                if taken[middle] < place:
                    left = middle + 1
                else:
                    right = middle
            if fresh and (left == high or taken[left] != place):
                chosen[filled] = place
                filled += 1
        for place in range(filled):
            candidates[event, place] = catalogue[chosen[place]]


def prequential(machine: Machine, lessons: Iterable[Lesson], *exams: Exam) -> list[Tally]:
    """Evaluate and train the machine: ask the questions for the interactions of a command, then apply it. Returns a tally for
    each exam. Raises DataError if the machine refuses interactions."""
    tallies = [(exam.ask, Tally()) for exam in exams]
    for interactions, command in lessons:
        for ask, tally in tallies:
            for row in interactions:
                if (ranking := ask(machine, row[0], row[1])) is not None:
                    tally.add(ranking.items, row[1], ranking.source)
        result = commands.decode_result(machine.apply([command])[0])
        if interactions and not result.ok:
            raise DataError(f"the model refused interactions: {result.text}")
    return [tally for _, tally in tallies]


def evaluate(machine: Machine, stream: Stream, *exams: Exam, batch: int = 1) -> list[Tally]:
    """Load the catalogue into a fresh machine and evaluate it on the whole stream, with `batch` interactions at a time."""
    machine.apply(stream.catalogue_commands())
    return prequential(machine, ((rows, commands.observe(rows)) for rows in stream.batches(batch)), *exams)


def sampled_popularity(stream: Stream, questions: Questions) -> Tally:
    """Answer sampled questions by how often each item was taken so far. Ties are ordered by item id."""
    tally = Tally()
    counts: dict[int, int] = {}
    for user, item in zip(stream.users, stream.items, strict=True):
        candidates = questions.candidates(user, item)
        if candidates is not None:
            ranked = sorted(candidates, key=lambda other: (-counts.get(other, 0), other))
            tally.add(ranked, item, queries.POPULARITY)
        counts[item] = counts.get(item, 0) + 1
    return tally
