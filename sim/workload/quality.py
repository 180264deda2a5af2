"""Measures ranking quality by prequential evaluation: for each interaction (a user took an item), the model first ranks the item
among others, and then learns from the interaction.

Only the last interactions of a stream are ranked (`Questions`). Each item is ranked among 99 others that its user never took in
the whole stream, drawn uniformly from the catalogue. HR@10 is the share of items ranked in the first ten. NDCG@10 also
takes the position into account. (Krichene and Rendle, KDD 2020, explain what sampled measures can and cannot compare.)
For a given stream, the 99 items depend only on user, item and seed. So two runs with this stream are asked the same questions,
even if their batches differ or one of them loses part of the interactions.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import numpy as np
from numba import njit

from node.machine import Machine
from node.ranking import commands, queries
from node.ranking.ids import Id
from node.ranking.loops import mix
from sim.workload.stream import MIN_ITEMS, DataError, Pair, Stream

DEPTH: Final = 10
"""The number 10 in HR@10 and NDCG@10."""
_GAINS: Final = [1 / math.log2(place + 2) for place in range(DEPTH)]


def _compiled(signature: str) -> Callable[[Any], Any]:
    """Compile a loop for one signature, or load it from numba's cache. Without a writable cache folder, it is compiled at
    every import."""

    def compile_(function: Any) -> Any:
        try:
            return njit(signature, cache=True, nogil=True)(function)
        except RuntimeError as error:
            if "cache" not in str(error):
                raise
            return njit(signature, nogil=True)(function)

    return compile_


@dataclass(slots=True)
class Tally:
    """Sums up the results of all questions. A question asks the model to rank some items for a user who took one of them."""

    events: int = 0
    """Number of questions."""
    hits: int = 0
    """Number of questions whose correct item was among the first ten."""
    gain: float = 0.0
    """Sum of the gains, see `ndcg_at_10`."""
    sources: dict[str, int] = field(default_factory=dict)
    """Number of answers from each source: `model`, `popularity` or `static` (`queries.Ranking.source`)."""

    def add(self, ranked: Sequence[Id], item: int, source: str) -> None:
        """Count one answer. `ranked`: items, best first. `item`: the correct one."""
        self.events += 1
        self.sources[source] = self.sources.get(source, 0) + 1
        top = ranked[:DEPTH]
        if item in top:
            self.hits += 1
            self.gain += _GAINS[top.index(item)]

    @property
    def hr_at_10(self) -> float:
        """Share of questions whose correct item is among the first ten; 0 without questions."""
        return self.hits / self.events if self.events else 0.0

    @property
    def ndcg_at_10(self) -> float:
        """Mean gain of all questions; 0 without questions. The gain is 1 / log2(p + 1) if the correct item is at position p
        (1 to 10), and 0 if it is further down."""
        return self.gain / self.events if self.events else 0.0


class Questions:
    """The questions for the newest interactions of a stream (`last`: how many). Each question is a list of items to rank: the
    item that the user really took, and others (`negatives`: how many)."""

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
            users[first:],
            rows[first:].astype(np.int64),
            items[first:].astype(np.int64),
            bounds.astype(np.int64),
            taken,
            catalogue,
            seed,
            self._candidates,
        )
        self._row = {pair: row for row, pair in enumerate(zip(stream.users[first:], stream.items[first:], strict=True))}

    def candidates(self, user: int, item: int) -> list[int] | None:
        """Return the items to rank for an interaction (ids, the correct one first), or None if there is no question for it."""
        row = self._row.get((user, item))
        if row is None:
            return None
        candidates: list[int] = self._candidates[row].tolist()
        return candidates


@_compiled("void(int64[::1], int64[::1], int64[::1], int64[::1], int64[::1], int64[::1], int64, int64[:, ::1])")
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


def prequential(machine: Machine, batches: Iterable[list[Pair]], questions: Questions) -> Tally:
    """Evaluate and train the machine, batch by batch.

    First asks the questions for the interactions of a batch; the model answers with its state before the batch. Then applies the
    batch as one OBSERVE command, from which the model learns. A batch has 1 to 256 pairs. Raises DataError if the machine refuses
    a batch.
    """
    tally = Tally()
    for batch in batches:
        for user, item in batch:
            candidates = questions.candidates(user, item)
            if candidates is not None:
                asked = queries.rank(user, DEPTH, candidates, version=commands.LIVE)
                ranking = queries.decode_ranking(machine.query(asked))
                tally.add(ranking.items, item, ranking.source)
        result = commands.decode_result(machine.apply([commands.observe(batch)])[0])
        if not result.ok:
            raise DataError(f"the machine refused a batch: {result.text}")
    return tally


def evaluate(machine: Machine, stream: Stream, questions: Questions, *, batch: int = 1) -> Tally:
    """Load the catalogue into a fresh machine and evaluate it on the whole stream, with `batch` interactions at a time."""
    machine.apply(stream.catalogue_commands())
    return prequential(machine, stream.batches(batch), questions)


def popularity(stream: Stream, questions: Questions) -> Tally:
    """Evaluate the baseline: rank items by how often they were taken so far. Ties are ordered by item id."""
    tally = Tally()
    counts: dict[int, int] = {}
    for user, item in zip(stream.users, stream.items, strict=True):
        candidates = questions.candidates(user, item)
        if candidates is not None:
            ranked = sorted(candidates, key=lambda other: (-counts.get(other, 0), other))
            tally.add(ranked, item, queries.POPULARITY)
        counts[item] = counts.get(item, 0) + 1
    return tally
