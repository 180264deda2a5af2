"""Queries of the ranking machine and their answers, as msgpack arrays [kind, *fields].

RANK   [1, user | nil, k, candidates | nil, exclude seen, version, strict] -> [source, version, items, scores]
       With an optional eighth field `false`, an overloaded node must not answer with popular items instead.
       With ten fields, the last two are `exclude | nil` and `session | nil`.
       With twelve, `new items` and `newest` follow. An answer with items in reserved places lists them in a fifth field.
       With a thirteenth field `true`, only items with a title get such places.
STATS  [2]                                                                 -> a map of counts
IMPORTED  [3, source]                                                      -> how many rows of an import are recorded
ROWS  [4, table, version, first row]                                       -> rows of the model (`node.ranking.answering.rows`)
       With an optional fifth field `true`, the answer has more columns.
SIMILAR  [5, item, k, candidates | nil, exclude | nil, version]            -> like RANK
IMPORT_RECORDS  [6, first]  -> [number of all records, [[key of the source, record], ...]]
IMPORT_COUNTS   [7, first]  -> [number of all counts, [[key of the source, recorded rows | nil], ...]]
HIDDEN_IDS  [8, stop | nil]  -> [some hidden ids that are no items, as texts; the `stop` of the next query, or 0]
PHASE  [9, version]          -> the phase of recent popularity
"""

import operator
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from hashlib import sha256
from typing import Any, Final

import msgpack

from consensus.wire import unpack_arrays
from node.encoded import RankingQuery
from node.machine import QueryError
from node.ranking.commands import RULES_KEY, SERVING, show
from node.ranking.ids import EXPECTED, Id, are_small_integers, large_as_text, stored
from node.ranking.settings import EXPIRE_KEY, FORGETTING_KEY

MAX_K: Final = 1000
SPARE_ITEMS: Final = 100
"""An overloaded node looks up so many more popular items than requested, to replace those that it must leave out."""
MAX_CANDIDATES: Final = 10_000
MAX_EXCLUDED: Final = 10_000
MAX_SESSION: Final = 1000
DEFAULT_NEWEST: Final = 40
MAX_NEWEST: Final = 1000
"""The items for reserved places are drawn from at most so many of the newest items."""
LATER_RULES_KEY: Final = "later_rules"
"""The answer to STATS has rules above 2 under this key, and 2 under `rules`. That is so on the wire of 0.8.0, and the members of
a BFT cluster must give equal answers during an upgrade."""
LATER_FORGETTING_KEY: Final = "later_forgetting"
"""The answer to STATS has `forgetting=2` under this key, for the same reason."""
INHERITED_KEY: Final = "inherited"
"""After an INHERIT command, the answer to STATS and `State.extra` have its number of interactions under this key."""

MODEL: Final = "model"
"""The answer comes from the learned tables and the user's history."""
POPULARITY: Final = "popularity"
"""The answer contains the most popular items, because the user is unknown (or none was given), this version of the model has
learned nothing and DELTA commands have trained nothing for this user, the item of SIMILAR is untrained, or the node is
overloaded."""
STATIC: Final = "static"
"""No interaction has been recorded or inherited yet. So the items are in the order of the setting `static` or, if that is empty,
in the order of their creation."""


class QueryKind(IntEnum):
    RANK = 1
    STATS = 2
    IMPORTED = 3
    ROWS = 4
    SIMILAR = 5
    IMPORT_RECORDS = 6
    IMPORT_COUNTS = 7
    HIDDEN_IDS = 8
    PHASE = 9


_LISTINGS: Final = frozenset({QueryKind.IMPORT_RECORDS, QueryKind.IMPORT_COUNTS})


@dataclass(slots=True)
class Rank:
    """A decoded RANK query. See `rank` for the fields."""

    user: Id | None
    k: int
    candidates: list[Id] | None
    exclude_seen: bool
    version: str
    strict: bool
    fallback: bool = True
    has_text_candidates: bool = False
    """Whether some of the candidates have text ids."""
    exclude: list[Id] | None = None
    session: list[Id] | None = None
    similar_to: Id | None = None
    """The item of a SIMILAR query, which is decoded as a RANK query without a user."""
    new_items: int = 0
    newest: int = DEFAULT_NEWEST
    new_with_title: bool = False


@dataclass(slots=True)
class ImportProgress:
    """A decoded IMPORTED query."""

    source: str


@dataclass(slots=True)
class ImportListing:
    """A decoded IMPORT_RECORDS or IMPORT_COUNTS query."""

    kind: QueryKind
    first: int


@dataclass(slots=True)
class Rows:
    """A decoded ROWS query. See `rows` for the fields."""

    table: str
    version: str
    first: int
    details: bool = False


@dataclass(slots=True)
class HiddenIds:
    """A decoded HIDDEN_IDS query."""

    stop: int | None


@dataclass(slots=True)
class Phase:
    """A decoded PHASE query."""

    version: str


@dataclass(slots=True)
class Ranking:
    """The answer to RANK, the best items first.

    `source` is `model`, `popularity` or `static`. `version` is the name of the version that answered. Scores are integers. Their
    meaning depends on the source: `model`: the score in Q32 (value x 2**32); `popularity`: in model 1 the sum of the
    values of all interactions with the item, from model 2 on its recent popularity in Q16; `static`: the position, counted from
    the end of the list. A candidate that the version does not know has the score -2**62 and comes last. From model 3 on, an item
    without training has about -3 * 2**58 in the source `model`."""

    source: str
    version: str
    items: list[Id]
    scores: list[int]
    new: list[Id] = field(default_factory=list)
    """The items that hold reserved places. They are the last ones of `items`, and have the score -2**62 with every source."""


def rank(
    user: Id | None,
    k: int = 10,
    candidates: Sequence[Id] | None = None,
    *,
    exclude_seen: bool = False,
    version: str = SERVING,
    strict: bool = False,
    fallback: bool = True,
    exclude: Sequence[Id] | None = None,
    session: Sequence[Id] | None = None,
    new_items: int = 0,
    newest: int = DEFAULT_NEWEST,
    new_with_title: bool = False,
) -> bytes:
    """Return a RANK query: which `k` items (1 .. 1000) fit a user best? `candidates`: the items to choose from; None: all items.
    If `user` is None, the answer contains the most popular items. Raises QueryError if a number is too low to be encoded.

    `exclude_seen` leaves out the items of the user's history, as far back as the settings keep it. `version` is `serving` (the
    version that serves at the moment), `live`, or a published name. `strict`: an unknown user is an error; otherwise such a user
    gets popular items. `fallback`: an overloaded node may answer with popular items.

    `exclude`: up to 10,000 items that must not be returned. `session`: up to 1,000 items that the visitor has just taken, the
    latest last. They count as the end of the user's history, or as the whole history if `user` is None or unknown, also for
    `exclude_seen`. Nothing is recorded. Unknown items in a session do not change any score.

    `new_items`: reserve the last so many of the `k` places for items that are drawn from the `newest` (`new_items` .. 1000) most
    recently created ones that are not hidden. Excluded items, those of the session and those that the user has seen are never
    drawn. If too few are left, ordinary items fill the places. An overloaded node's popular items have no reserved places.
    `new_with_title`: only items with a title count among the newest, so that a click on an unknown id cannot take a place."""
    fields = (int(QueryKind.RANK), large_as_text(user), k, _listed(candidates), exclude_seen, version, strict)
    more = _listed(exclude) or None, _listed(session) or None
    if new_items and new_with_title:
        return _pack((*fields, fallback, *more, new_items, newest, True))
    if new_items:
        return _pack((*fields, fallback, *more, new_items, newest))
    if any(more):
        return _pack((*fields, fallback, *more))
    return _pack(fields if fallback else (*fields, False))


def similar(
    item: Id, k: int = 10, candidates: Sequence[Id] | None = None, *, exclude: Sequence[Id] | None = None, version: str = SERVING
) -> bytes:
    """Return a SIMILAR query: which `k` other items are most like `item`, judged by who takes them? An unknown item is an error.
    For an item that the version has not learned about, the answer has popular items, and says so in its source. The other
    arguments and the answer are as for `rank`."""
    return _pack((int(QueryKind.SIMILAR), large_as_text(item), k, _listed(candidates), _listed(exclude) or None, version))


def _listed(ids: Sequence[Id] | None) -> Any:
    return None if ids is None else large_as_text([ids] if isinstance(ids, str) else list(ids))


def _pack(fields: tuple[Any, ...]) -> bytes:
    try:
        # Ids are often numpy integers, so convert them.
        data: bytes = msgpack.packb(fields, default=operator.index)
    except OverflowError:
        raise QueryError("an id or k is below -2**63") from None
    return RankingQuery(data)


def stats() -> bytes:
    """Return a STATS query: for the numbers of users, items and interactions, the versions, the serving version, and whether
    learning is frozen. Also `model` (1 to 3), `settings` (name -> value, with the limits `max_users` and `max_items`), `revision`
    (how often CONFIGURE has set them), `hidden` (the number of hidden items), and `bytes` (the size that counts for
    `max_state_bytes`). With the rules 2, there are also `rules`, `votes` (of all
    interactions since the switch), and `faded_votes` (how many of these the rule against floods has taken away). With the
    rules 3, `expired_users` and `expired_items` say how many the setting `expire` has dropped. `settings` has
    `forgetting` only if that has ever been 1 or 2."""
    return _pack((int(QueryKind.STATS),))


def imported(source: str) -> bytes:
    """Return an IMPORTED query: how many rows have been recorded by IMPORT commands with this `source` (the name of the imported
    data)? The answer is an integer in msgpack."""
    return _pack((int(QueryKind.IMPORTED), source))


def import_records(first: int = 0) -> bytes:
    """Return an IMPORT_RECORDS query: what NOTE_IMPORT commands have stored, from record number `first` on. An answer has as many
    records as fit; ask again for the others. Each names its source by `source_key`."""
    return _pack((int(QueryKind.IMPORT_RECORDS), first))


def import_counts(first: int = 0) -> bytes:
    """Return an IMPORT_COUNTS query: how many rows are recorded of each source, the oldest source first. It is answered in parts,
    like `import_records`. A count is None if a reset has undone the whole import. A source that model 3 has continued after an
    earlier model is listed twice, and its last count that is not None applies."""
    return _pack((int(QueryKind.IMPORT_COUNTS), first))


def source_key(source: str) -> str:
    """Return the short text id by which the state knows a source, whose name may be long, or no valid id."""
    return "#" + sha256(source.encode()).hexdigest()[:32]


def rows(table: str, version: str = SERVING, first: int = 0, *, details: bool = False) -> bytes:
    """Return a ROWS query: the rows of the table `users` or `items` in a version of the model, from row number `first` on. An
    answer has as many rows as fit; ask again for the others. `node.ranking.answering.rows.decode_rows` decodes it.

    `details` adds the columns `recent` and `hidden`, and `next`, which is the `first` of the following query."""
    return _pack((int(QueryKind.ROWS), table, version, first, *([True] if details else [])))


def hidden_ids(stop: int | None = None) -> bytes:
    """Return a HIDDEN_IDS query: which ids are hidden although they are no items? An answer has as many as fit, and the `stop`
    with which to ask for more. An id may occur in several answers."""
    return _pack((int(QueryKind.HIDDEN_IDS), stop))


def decode_hidden_ids(answer: bytes) -> tuple[list[str], int]:
    """Decode the answer to HIDDEN_IDS: the ids, and the `stop` of the next query. That is 0 in the last answer."""
    ids, stop = msgpack.unpackb(answer)
    return ids, stop


def phase(version: str = SERVING) -> bytes:
    """Return a PHASE query: how much of the present half-life of recent popularity has passed in a version, in Q16?"""
    return _pack((int(QueryKind.PHASE), version))


def decode_phase(answer: bytes) -> int:
    """Decode the answer to PHASE."""
    return int(msgpack.unpackb(answer))


def encode_ranking(ranking: Ranking) -> bytes:
    """Return the answer to RANK."""
    fields = ranking.source, ranking.version, ranking.items, ranking.scores
    answer: bytes = msgpack.packb((*fields, ranking.new) if ranking.new else fields)  # most answers need only four fields
    return answer


def decode_ranking(answer: bytes) -> Ranking:
    """Decode the answer to RANK."""
    return Ranking(*msgpack.unpackb(answer))


def decode_stats(answer: bytes) -> dict[str, Any]:
    """Decode the answer to STATS."""
    table: dict[str, Any] = msgpack.unpackb(answer)
    if LATER_RULES_KEY in table:
        table[RULES_KEY] = table.pop(LATER_RULES_KEY)
    if table.get("model", 1) > 1 and "settings" in table:
        table["settings"].setdefault(EXPIRE_KEY, 0)  # a node leaves it out while it is 0
    # A node has this setting beside the others (see `LATER_FORGETTING_KEY`).
    for key in (FORGETTING_KEY, LATER_FORGETTING_KEY):
        if key in table:
            table["settings"][FORGETTING_KEY] = table.pop(key)
    return table


def decode_query(query: bytes) -> Rank | ImportProgress | ImportListing | Rows | HiddenIds | Phase | None:
    """Return a decoded query, or None for STATS. Raises QueryError if the query is malformed."""
    try:
        fields = unpack_arrays(query, 4)
    except Exception as error:  # msgpack raises many types of exceptions
        raise QueryError("a ranking query must be one msgpack value; these bytes are not") from error
    if type(fields) is not list or not fields or type(fields[0]) is not int:
        raise QueryError("a ranking query is [kind, ...] with kind from 1 (RANK) to 9 (PHASE)")
    if fields == [QueryKind.STATS]:
        return None
    if fields[0] == QueryKind.IMPORTED and len(fields) == 2 and type(fields[1]) is str:
        return ImportProgress(fields[1])
    if fields[0] in _LISTINGS and len(fields) == 2 and type(fields[1]) is int and fields[1] >= 0:
        return ImportListing(QueryKind(fields[0]), fields[1])
    if fields[0] == QueryKind.ROWS and list(map(type, fields[1:])) in ([str, str, int], [str, str, int, bool]):
        return Rows(*fields[1:])
    if fields == [QueryKind.HIDDEN_IDS, None]:
        return HiddenIds(None)
    if fields[0] == QueryKind.HIDDEN_IDS and len(fields) == 2 and type(fields[1]) is int and fields[1] >= 0:
        return HiddenIds(fields[1])
    if fields[0] == QueryKind.PHASE and len(fields) == 2 and type(fields[1]) is str:
        return Phase(fields[1])
    similar_to = None
    if fields[0] == QueryKind.SIMILAR and len(fields) == 6:
        _, item, k, candidates, exclude, version = fields
        similar_to = stored(item)
        if similar_to is None:
            raise QueryError(f"item must be {EXPECTED}, not {show(item)}")
        fields = [QueryKind.RANK, None, k, candidates, False, version, False, False, exclude, None]
    if fields[0] != QueryKind.RANK or len(fields) not in (7, 8, 10, 12, 13):
        raise QueryError(
            "a ranking query is [1, user, k, candidates, exclude seen, version, strict], [2],"
            " [3, source], [4, table, version, first row], [5, item, k, candidates, exclude, version], [6, first], [7, first],"
            " [8, stop] or [9, version]"
        )
    _, user, k, candidates, exclude_seen, version, strict = fields[:7]
    fallback = fields[7] if len(fields) > 7 else True
    if user is not None:
        given, user = user, stored(user)
        if user is None:
            raise QueryError(f"user must be {EXPECTED}, or nil; not {show(given)}")
    if type(k) is not int or not 1 <= k <= MAX_K:
        raise QueryError(f"k must be an integer from 1 to {MAX_K}, not {show(k)}")
    has_texts = False
    if candidates is not None:
        candidates = _stored_candidates(candidates)
        has_texts = str in set(map(type, candidates))
    if type(version) is not str:
        raise QueryError(f"version must be a text, not {show(version)}")
    if type(exclude_seen) is not bool or type(strict) is not bool or type(fallback) is not bool:
        raise QueryError("exclude seen, strict and the eighth field must be true or false")
    wanted = Rank(user, k, candidates, exclude_seen, version, strict, fallback, has_texts, similar_to=similar_to)
    if len(fields) >= 10:
        wanted.exclude = _optional_ids(fields[8], "exclude", MAX_EXCLUDED)
        wanted.session = _optional_ids(fields[9], "session", MAX_SESSION)
    if len(fields) >= 12:
        wanted.new_items, wanted.newest = fields[10:12]
        check_reserved_places(k, wanted.new_items, wanted.newest)
    if len(fields) == 13:
        wanted.new_with_title = fields[12]
        if type(wanted.new_with_title) is not bool:
            raise QueryError(f"new_with_title must be true or false, not {show(wanted.new_with_title)}")
    return wanted


def check_reserved_places(k: int, new_items: Any, newest: Any) -> None:
    """Raises QueryError if the arguments `new_items` and `newest` of `rank` do not fit each other, or `k`."""
    if type(new_items) is not int or not 0 <= new_items <= k:
        raise QueryError(f"new_items must be an integer from 0 to k = {k}, not {show(new_items)}")
    least = max(new_items, 1)
    if type(newest) is not int or not least <= newest <= MAX_NEWEST:
        raise QueryError(
            f"with new_items = {new_items}, newest must be an integer from {least} to {MAX_NEWEST}, not {show(newest)}"
        )


def _optional_ids(items: Any, name: str, most: int) -> list[Id] | None:
    if items is not None and (type(items) is not list or len(items) > most):
        raise QueryError(f"{name} must be a list of at most {most} item ids, or nil")
    return _stored_ids(items, f"{name}: item") if items else None


def _stored_ids(items: list[Any], what: str) -> list[Id]:
    """Return items in the form in which ids are stored (`node.ranking.ids`). Raises QueryError if one is not an id."""
    if are_small_integers(items):
        return items
    ids = []
    for place, item in enumerate(items):
        identity = stored(item)
        if identity is None:
            raise QueryError(f"{what} {place} must be {EXPECTED}, not {show(item)}")
        ids.append(identity)
    return ids


def _stored_candidates(candidates: Any) -> list[Id]:
    if type(candidates) is not list or not 1 <= len(candidates) <= MAX_CANDIDATES:
        raise QueryError(f"candidates must be a list of 1 to {MAX_CANDIDATES} item ids, or nil for all items")
    ids = _stored_ids(candidates, "candidate")
    if len(set(ids)) != len(ids):
        raise QueryError("the candidates contain an item twice; name each item once")
    return ids
