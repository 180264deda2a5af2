"""Answers the queries RANK and SIMILAR (`node.ranking.queries`) from the state of any model."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice, repeat
from math import isqrt
from typing import Any, Final
from weakref import WeakKeyDictionary

import numpy as np

from node.machine import QueryError
from node.ranking.answering.sketch import Sketch
from node.ranking.arithmetic.layout import (
    BLOCK,
    RECORDED,
    SHRINK,
    SKIP,
    SLOT,
    UNKNOWN_SCORE,
    UNTRAINED_SCORE,
    Bytes,
    Int32s,
    Int64s,
)
from node.ranking.commands import show
from node.ranking.compiling import compiled
from node.ranking.ids import Id
from node.ranking.model import forgetting, recent
from node.ranking.model.columns import ITEMS, NEIGHBOUR_COLUMNS
from node.ranking.model.state import NEWEST, State
from node.ranking.model.versions import PublishedVersion, Version
from node.ranking.queries import INHERITED_KEY, MODEL, POPULARITY, STATIC, Rank, Ranking
from node.ranking.settings import ModelSettings
from node.ranking.tables.store import Table, grown, zeros

History = tuple[int, Int32s, Int64s]
"""(row, rings, totals): a row of arrays like `State.ring` and `State.total`."""
type Blending = tuple[Int64s, tuple[Any, ...]]
"""An array for scores, and the arguments after the first with which `node.ranking.arithmetic.blend_loops.blend` fills it."""
_NO_EPOCHS: Final = np.zeros(0, np.int32)
_FACTOR_COLUMNS: Final = ("items", "history", "biases")
_BLENDED: Final = ("users", *_FACTOR_COLUMNS, *NEIGHBOUR_COLUMNS)
_SKETCHED: Final = ("items", "biases", "recent")
SKETCHED_ITEMS: Final = 30_000
"""With fewer items, it is quicker to score them all than to use a sketch."""
SKETCHED_SHARE: Final = 1 / 4
"""If less than this share of the rows has items, it is quicker to score these than to read a sketch of all rows."""
SPARE_BLOCKS: Final = 4
"""A ranking of k items begins with the k blocks that have the highest bounds, and this many more."""
MOST_LISTED: Final = 1 / 8
"""If more than this share of the blocks needs exact scores, all items get them: in their order, that is quicker."""
MOST_TOGETHER: Final = 16
PRODUCTS_TOGETHER: Final = 80_000_000
"""So many users share a pass over a sketch, unless that has more products of factors. Nothing is applied for these 6 ms."""


class Ranker:
    """Ranks the items of a state. It must be replaced when the state's settings change. `static`: as in `RankingSettings`."""

    def __init__(self, state: State, static: tuple[Id, ...]) -> None:
        self._state = state
        self._static = list(static)
        self._blend = state.settings if isinstance(state.settings, ModelSettings) else None
        # Buffers for the compiled loops, which cannot allocate memory themselves.
        self._context: Int64s = np.zeros(state.settings.factors, np.int64)
        self._narrow: Int32s = np.zeros(state.settings.factors, np.int32)
        self._places: Int32s = np.zeros(0, np.int32)
        self._none_untrained: Bytes = np.zeros(0, np.uint8)
        self._listed: Int64s = np.zeros(0, np.int64)
        self._sketches: WeakKeyDictionary[Table, Sketch] = WeakKeyDictionary()
        """By the table of items of their version, with which they end."""
        self._sketch_has_served = False
        """Whether the last ranking that tried a sketch was spared the scoring of every item. If not, the next ones probably are
        not either, and a group of them would hold up the replica for too long."""

    def rank(self, wanted: Rank, users: Iterable[Id | None], name: str, version: Version) -> Iterator[Ranking]:
        """Yield the answer to a query for each of `users`, who count instead of `wanted.user`. `name`: that of the version. The
        state must not change meanwhile. Takes up to `users_together` of the users at a time. Raises QueryError."""
        state = self._state
        is_sketched = self.users_together(wanted, version) > 0
        if wanted.candidates is None and not is_sketched and state.is_sparse():
            identities, slots = state.living_items()
        else:
            identities, slots = state.candidates(wanted.candidates, wanted.has_text_candidates)
        if self._blend and len(self._places) < state.item_count:
            self._places = grown(self._places, state.item_count)
            self._none_untrained = zeros((len(self._places),), np.uint8)
            self._listed = zeros((len(self._places),), np.int64)
        session, excluded = self._known(wanted.session), self._known(wanted.exclude)
        if wanted.exclude_seen:
            excluded += session
        if wanted.similar_to is not None:
            excluded += self._known([wanted.similar_to])
        withheld = self._withheld_candidates(wanted, slots)
        size = min(wanted.k, len(identities))
        top_scores, top_items = np.empty(size, np.int64), np.empty(size, np.int64)
        has_texts = bool(state.item_texts) or wanted.has_text_candidates
        shared = self._shared_arguments(wanted, session, slots, version)
        for identity, bounds in self._with_bounds(users, wanted, session, version) if is_sketched else zip(users, repeat(None)):
            user = None if identity is None else state.user_slots.get(identity)
            if user is None and wanted.strict:
                raise QueryError(f"user {show(identity)} is unknown: nothing was observed of that user")
            if bounds is not None:
                found = self._from_shortlist(bounds, wanted, user, session, excluded, version)
                self._sketch_has_served = found is not None
                if found is not None:
                    codes, best = found
                    yield Ranking(MODEL, name, [state.item_id(code, None) for code in codes] if has_texts else codes, best)
                    continue
            if user is not None and shared is not None:
                source, (scores, arguments) = MODEL, shared
                compiled.blend(user, *arguments)
            else:
                source, scores = self._scores(wanted, user, session, slots, name, version)
            if user is not None:
                self._apply_history(user, wanted.exclude_seen, slots, scores)
            if excluded:
                _leave_out(excluded, slots, scores)
            if withheld:
                scores[withheld] = SKIP
            filled = compiled.best(scores, identities, top_scores, top_items, size) if size else 0
            codes = top_items.tolist()[:filled]
            items: list[Any] = [state.item_id(code, wanted.candidates) for code in codes] if has_texts else codes
            yield Ranking(source, name, items, top_scores.tolist()[:filled])

    def follow_changes(self) -> None:
        """Bring the sketch of the live version up to date, if there is one. Call this after commands, while the rows that they
        have changed are still in the processor's cache."""
        state = self._state
        sketch = self._sketches.get(state.tables[ITEMS]) if state.item_count >= SKETCHED_ITEMS else None
        if sketch is not None and not state.is_copying(_SKETCHED):
            live = state.live()
            sketch.follow(live, state.membership(live))

    def users_together(self, wanted: Rank, version: Version) -> int:
        """Return how many users of such a query share a pass over the sketch. Returns 0 if scoring every item is quicker, or the
        only way."""
        items = version.item_count
        if version.members(ITEMS) < max(SKETCHED_ITEMS, SKETCHED_SHARE * items):
            return 0
        if not 0 < wanted.k <= MOST_LISTED * items / BLOCK - SPARE_BLOCKS:
            return 0
        if self._blend is None or wanted.candidates is not None or wanted.similar_to is not None:
            return 0
        if not version.learned or version.is_copying(_BLENDED):
            return 0
        fitting = PRODUCTS_TOGETHER // (items * max(self._blend.factors, 16))
        return min(max(fitting, 1), MOST_TOGETHER) if self._sketch_has_served and not wanted.session else 1

    def unseen(self, identity: Id | None, slots: Int64s) -> Int64s:
        """Return those of `slots` whose items a user has neither taken nor disliked. Call this after `rank`, which makes the
        buffers large enough."""
        user = None if identity is None else self._state.user_slots.get(identity)
        if user is None or not len(slots):  # an empty array would mean all items
            return slots
        scores = np.zeros(len(slots), np.int64)
        self._apply_history(user, exclude_seen=True, slots=slots, scores=scores)
        unseen: Int64s = slots[scores != SKIP]
        return unseen

    def _with_bounds(
        self, users: Iterable[Id | None], wanted: Rank, session: list[int], version: Version
    ) -> Iterator[tuple[Id | None, Int64s | None]]:
        """Yield each user with `Sketch.bounds`, or with None if the user is unknown or the sketch is not complete yet."""
        state, blend, waiting = self._state, self._state.settings_of(version), iter(users)
        table = (version if isinstance(version, PublishedVersion) else state).tables[ITEMS]
        if table not in self._sketches:
            self._sketches[table] = Sketch(table, blend.factors)
        sketch, membership = self._sketches[table], state.membership(version)
        for first in waiting:
            if not sketch.renew(version, membership):
                self._sketch_has_served = False
                yield first, None
            elif session:
                user = None if first is None else state.user_slots.get(first)
                history = self._history(user, session)
                assert history is not None
                row, ring, total = history
                factors = self._factors_of(user, history, version)
                yield first, sketch.bounds([row], ring, total, factors, version, blend, membership)[0]
            else:
                group = [first, *islice(waiting, self.users_together(wanted, version) - 1)]
                slots = [None if identity is None else state.user_slots.get(identity) for identity in group]
                known = [slot for slot in slots if slot is not None]
                bounds = iter(sketch.bounds(known, state.ring, state.total, version.users, version, blend, membership))
                for identity, slot in zip(group, slots, strict=True):
                    yield identity, None if slot is None else next(bounds)

    def _from_shortlist(
        self, bounds: Int64s, wanted: Rank, user: int | None, session: list[int], excluded: list[int], version: Version
    ) -> tuple[list[Any], list[int]] | None:
        """Return the codes and scores of a user's best items, or None if too many could be among them."""
        count = wanted.k + SPARE_BLOCKS
        promising = bounds.argpartition(-count)[-count:]
        codes, scores = self._best_of(promising, wanted, user, session, excluded, version)
        # Items that the version does not know are in no block. They matter only if the others do not suffice.
        if len(scores) < wanted.k or scores[-1] <= UNKNOWN_SCORE:
            return None
        # At least k items have this score, so each of the best k does, whichever way a tie is decided.
        bounds[promising] = SKIP
        (rivals,) = (bounds >= scores[-1]).nonzero()
        if not len(rivals):
            return codes, scores
        if len(rivals) > MOST_LISTED * len(bounds):
            return None
        return self._best_of(np.concatenate([promising, rivals]), wanted, user, session, excluded, version)

    def _best_of(
        self, blocks: Int64s, wanted: Rank, user: int | None, session: list[int], excluded: list[int], version: Version
    ) -> tuple[list[Any], list[int]]:
        """Rank the items of some blocks, and the user's neighbours, by their exact scores."""
        state, history = self._state, self._history(user, session)
        assert history is not None
        neighbours = version.neighbours, version.strengths, version.strength_sums
        count = compiled.shortlist(*history, self._window(version), *neighbours, blocks, self._places, self._listed)
        slots = self._listed[:count]
        scores = self._model_scores(user, history, slots, version)
        if user is not None:
            self._apply_history(user, wanted.exclude_seen, slots, scores)
        if excluded:
            _leave_out(excluded, slots, scores)
        top_scores, top_items = np.empty(wanted.k, np.int64), np.empty(wanted.k, np.int64)
        filled = compiled.best(scores, state.item_ids[slots], top_scores, top_items, wanted.k)
        return top_items[:filled].tolist(), top_scores[:filled].tolist()

    def _withheld_candidates(self, wanted: Rank, slots: Int64s) -> list[int]:
        """Return the places of those candidates that are no items, and must not be returned: excluded, deleted or hidden ids."""
        state = self._state
        if wanted.candidates is None or state.model < 3:
            return []
        unknown = (slots < 0).nonzero()[0].tolist()
        if not unknown:
            return []
        excluded = set(wanted.exclude or ())
        if wanted.exclude_seen:
            excluded.update(wanted.session or ())
        ids = wanted.candidates
        withheld = state.withheld([ids[place] for place in unknown])
        return [place for place, is_withheld in zip(unknown, withheld, strict=True) if is_withheld or ids[place] in excluded]

    def _shared_arguments(self, wanted: Rank, session: list[int], slots: Int64s, version: Version) -> Blending | None:
        """Return what `_blending` does if that is the same for all known users, as it usually is. Gathering it takes as long as
        scoring some thousand items."""
        state = self._state
        if self._blend is None or session or wanted.similar_to is not None or not version.learned or version.is_copying(_BLENDED):
            return None
        tables = version.users, version.items, version.history, version.biases
        neighbours = version.neighbours, version.strengths, version.strength_sums
        return self._blending(
            ring=state.ring, total=state.total, tables=tables, neighbours=neighbours, slots=slots, version=version
        )

    def _scores(
        self, wanted: Rank, user: int | None, session: list[int], slots: Int64s, name: str, version: Version
    ) -> tuple[str, Int64s]:
        """Return the best source that there is for this user, and its scores."""
        if wanted.similar_to is not None:
            slot = self._slot_in(version, name, wanted.similar_to)
            if self._can_compare(version, slot):
                return MODEL, self._similarities(slot, slots, version)
        history = self._history(user, session)
        if history is not None and self._knows(version, user, history):
            return MODEL, self._model_scores(user, history, slots, version)
        if self._state.counters[RECORDED] or self._state.extra.get(INHERITED_KEY):
            return POPULARITY, self._popularity_scores(slots, version)
        scores = self._static_scores(wanted.candidates)
        if wanted.candidates is None and len(slots):  # `slots` are those of `State.living_items`, but all rows have scores
            scores = scores[slots]
        return STATIC, self._leave_out_hidden(self._state.live(), self._none_untrained, slots, scores)

    def _window(self, version: Version) -> int:
        return (version.settings or self._state.settings).window

    def _known(self, items: list[Id] | None) -> list[int]:
        """Return the slots of those items that exist."""
        return [slot for slot in self._state.item_slots.find(items) if slot >= 0] if items else []

    def _history(self, user: int | None, session: list[int]) -> History | None:
        """Return the history of a user, followed by a session. Returns None if there is neither."""
        state = self._state
        if not session:
            return None if user is None else (user, state.ring, state.total)
        width = state.settings.history
        earlier = [] if user is None else _latest((user, state.ring, state.total), width).tolist()
        entries = (earlier + session)[-width:]
        return 0, np.array([entries], np.int32), np.array([len(entries)], np.int64)

    def _knows(self, version: Version, user: int | None, history: History) -> bool:
        """Return whether a version can rank for a user: it has learned from interactions, or DELTA or SET commands have given
        factors to the user, or to one of the last items of the history."""
        if version.learned:
            return True
        latest = _latest(history, self._window(version)) & SLOT
        own = user is not None and version.some("users", [user])[user : user + 1].any()
        return bool(own or version.history[latest[latest < version.item_count]].any())

    def _model_scores(self, user: int | None, history: History, slots: Int64s, version: Version) -> Int64s:
        window = self._window(version)
        row, ring, total = history
        users = self._factors_of(user, history, version)
        if version.is_copying(_FACTOR_COLUMNS):
            tables = users, *_factors_for(history, window, slots, version)
        else:
            tables = users, version.items, version.history, version.biases
        if self._blend is None:
            scores: Int64s = np.empty(len(slots) or self._state.item_count, np.int64)
            compiled.score(row, slots, version.item_count, window, *tables, ring, total, scores, self._context, self._narrow)
            return scores
        if version.is_copying(NEIGHBOUR_COLUMNS):
            neighbours = _neighbours_of(history, window, version)
        else:
            neighbours = [version.neighbours, version.strengths, version.strength_sums]
        scores, arguments = self._blending(
            ring=ring, total=total, tables=tables, neighbours=neighbours, slots=slots, version=version
        )
        compiled.blend(row, *arguments)
        return scores

    def _factors_of(self, user: int | None, history: History, version: Version) -> Int32s:
        """Return a table in which the user's factors, if there are any, have the same row as the history."""
        users: Int32s = version.some("users", [] if user is None else [user])
        if history[1] is self._state.ring:
            return users
        return users[:0] if user is None else users[user : user + 1]

    def _blending(
        self, ring: Int32s, total: Int64s, tables: Sequence[Any], neighbours: Sequence[Any], slots: Int64s, version: Version
    ) -> Blending:
        blend = self._state.settings_of(version)
        scores: Int64s = np.empty(len(slots) or self._state.item_count, np.int64)
        return scores, (
            ring, total, blend.window, *tables, blend.neighbour_weight, *neighbours, version.recent, recent.clock(version),
            blend.recent_weight, self._state.hidden, slots, scores, self._places, self._context, self._narrow,
            self._untrained(version), self._state.model, *self._state.membership(version), *_fading(version),
        )  # fmt: skip

    def _untrained(self, version: Version) -> Bytes:
        """Return the column `untrained` of a version, or zeros before model 3."""
        return version.untrained if self._state.model >= 3 else self._none_untrained

    def _leave_out_hidden(self, version: Version, untrained: Bytes, slots: Int64s, scores: Int64s) -> Int64s:
        """Leave out hidden items, and put `untrained` ones behind the others."""
        if self._blend:
            hidden, membership = self._state.hidden, self._state.membership(version)
            compiled.add_recent(
                version.recent, 0, 0, hidden, untrained, UNTRAINED_SCORE, UNKNOWN_SCORE, *membership, slots, scores
            )
        return scores

    def _apply_history(self, user: int, exclude_seen: bool, slots: Int64s, scores: Int64s) -> None:
        """Leave out the items that a user has seen, or else put the disliked ones last."""
        state = self._state
        if self._blend and (exclude_seen or state.dislikes[user]):
            compiled.apply_history(
                user, int(exclude_seen), state.ring, state.total, state.seen_last, state.seen_count, state.pages, slots, scores,
                self._places,
            )  # fmt: skip
        elif exclude_seen:
            _leave_out(state.ring[user, : min(int(state.total[user]), state.settings.history)], slots, scores)

    def _slot_in(self, version: Version, name: str, item: Id) -> int:
        """Return the slot of an item. Raises QueryError if the version with this name does not have it."""
        slot = self._state.item_slots.get(item)
        if slot is None or slot >= version.item_count or not self._state.belong_to(version, ITEMS, slot, slot + 1)[0]:
            raise QueryError(f"item {show(item)} is unknown" + ("" if slot is None else f" to version {name!r}, which is older"))
        return slot

    def _can_compare(self, version: Version, slot: int) -> bool:
        """Return whether a version knows more of an item than random factors."""
        if self._untrained(version)[slot : slot + 1].any():
            return False
        # Models 1 and 2 lack that mark, and a bias is enough to clear it. So the item's rows are looked at, too. This misses an
        # item that was drawn as a negative sample, because nothing tells its factors from those that a command has given.
        has_neighbours = self._blend is not None and version.some("strength_sums", [slot])[slot] > 0
        return has_neighbours or not self._state.has_first_factors(version, slot)

    def _similarities(self, slot: int, slots: Int64s, version: Version) -> Int64s:
        """Return how much each item is like that in `slot`: by the angle between their factors, and from model 2 on as
        neighbours."""
        factors = version.items[slot].tolist()
        length = isqrt(sum(factor * factor for factor in factors)) + 1
        scores: Int64s = np.empty(len(slots) or self._state.item_count, np.int64)
        compiled.cosines(np.array([(factor << 12) // length for factor in factors], np.int64), version.items, slots, scores)
        if self._blend:
            others, strengths = (version.some(column, [slot])[slot].tolist() for column in ("neighbours", "strengths"))
            sums = version.some("strength_sums", [slot, *others])
            epochs, epoch = _fading(version)
            ages = {row: epoch - int(epochs[row]) if epoch else 0 for row in (slot, *others) if row < version.item_count}
            weight = self._state.settings_of(version).neighbour_weight
            for other, strength in zip(others, strengths, strict=True):
                if strength and other < version.item_count:
                    # Divided by the sums of both, so that a popular item is not like every other.
                    mean = isqrt(((int(sums[slot]) >> ages[slot]) + SHRINK) * ((int(sums[other]) >> ages[other]) + SHRINK))
                    scores[slots == other if len(slots) else other] += (weight * strength << 32 >> ages[slot]) // mean
        return self._leave_out_hidden(version, self._untrained(version), slots, scores)

    def _popularity_scores(self, slots: Int64s, version: Version) -> Int64s:
        if self._blend:
            if not recent.clock(version):  # a version of model 1, or from before the first interaction
                version = self._state.live()
            scores: Int64s = np.zeros(len(slots) or self._state.item_count, np.int64)
            epoch, scale = recent.in_votes(version, self._state.settings_of(version))
            # A trained item whose votes have all faded still comes before an untrained one without votes.
            least = 1 if self._state.model >= 3 else 0
            untrained, membership = self._untrained(version), self._state.membership(version)
            compiled.add_recent(version.recent, epoch, scale, self._state.hidden, untrained, 0, least, *membership, slots, scores)
            return scores
        counts: Int64s = self._state.popularity[: self._state.item_count]
        if not len(slots):
            return counts.copy()
        return np.where(slots < 0, UNKNOWN_SCORE, counts[slots])

    def _static_scores(self, candidates: list[Id] | None) -> Int64s:
        # Compare ids, not their codes: a text id has no code before its item exists.
        state, static = self._state, self._static
        if not static:  # the order of creation
            slots = np.arange(state.item_count) if candidates is None else np.array(state.item_slots.find(candidates), np.int64)
            if state.rules < 3:
                ranks = state.item_count - slots
            else:
                births = state.item_births[slots]  # rows are used again, so only these tell that order
                ranks = state.extra[NEWEST[ITEMS]] + 1 - births
            return np.where(slots < 0, UNKNOWN_SCORE, ranks)
        if candidates is not None:
            places = {item: len(static) - place for place, item in enumerate(static)}
            return np.array([places.get(item, UNKNOWN_SCORE) for item in candidates], np.int64)
        scores = np.full(state.item_count + 1, UNKNOWN_SCORE, np.int64)  # the last one is for unknown items
        scores[state.item_slots.find(static)] = np.arange(len(static), 0, -1)
        return scores[:-1]


def _fading(version: Version) -> tuple[Int32s, int]:
    """Return the arguments `epochs` and `epoch` of the compiled loop. A version that has never forgotten may lack that column."""
    epoch = forgetting.epoch(version)
    return version.strength_epochs if epoch else _NO_EPOCHS, epoch


def _latest(history: History, count: int) -> Int32s:
    """Return the last `count` entries of a history, oldest first."""
    row, ring, totals = history
    total = int(totals[row])
    entries: Int32s = ring[row, np.arange(max(0, total - count), total) % ring.shape[1]]
    return entries


def _factors_for(history: History, window: int, slots: Int64s, version: Version) -> tuple[Any, Any, Any]:
    """Return `_FACTOR_COLUMNS`, with at least those rows that a ranking of `slots` for this history reads."""
    latest = version.some("history", _latest(history, window) & SLOT)
    if not len(slots):
        return version.items, latest, version.biases
    known = slots[slots >= 0]
    return version.some("items", known), latest, version.some("biases", known)


def _neighbours_of(history: History, window: int, version: Version) -> list[Any]:
    """Return the columns of neighbours, with at least those rows that a ranking for this history reads."""
    rows = _latest(history, window) & SLOT
    last = rows[-2:][rows[-2:] < version.item_count]
    rows = np.concatenate([rows, version.some("neighbours", last)[last].reshape(-1)])
    return [version.some(column, rows) for column in NEIGHBOUR_COLUMNS]


def _leave_out(items: list[int] | Int32s, slots: Int64s, scores: Int64s) -> None:
    """Keep the items with these slots from being returned. `scores`: those of `slots`, or of all items if that is empty."""
    scores[np.isin(slots, items) if len(slots) else items] = SKIP
