"""The workload of campaigns with the ranking machine: a small shop that uses every command and every query.

`sim.virtual.stock.ranking` has the simpler workload of drills and of plans whose machine is plain `ranking`."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from random import Random
from typing import Final

from node.ranking import ModelSettings, RankingMachine, commands, queries, warm
from node.ranking.ids import Id
from sim.virtual.determinism.streams import below, pick
from sim.virtual.oracles.erasure import Erased
from sim.virtual.oracles.ranking import RankingPromises
from sim.virtual.oracles.ranking_reference import source_of
from sim.virtual.subjects import MachineSubject

# Few ids, so that the commands and queries of different clients often meet. Every third one is a text.
USERS: Final[tuple[Id, ...]] = tuple(number if number % 3 else f"usér-{number}" for number in range(14))
ITEMS: Final[tuple[Id, ...]] = tuple(number if number % 3 else f"sku-{number}" for number in range(72))
NEVER_USED: Final[tuple[Id, ...]] = (900, "sku-new")
"""Items that only queries name."""
VERSIONS: Final = ("v0", "v1", "v2", "v3", "v4")
SOURCES: Final = ("monday.csv", "tuesday.csv", "wednesday.csv")
SOURCE_ROWS: Final = 16
"""Rows of each file. Clients reach the end within a run, and then repeat the import."""
BURST_SHARE: Final = 0.06
"""Share of the choices of a kind of command after which that kind is repeated."""
_VALUES: Final = (1, 1, 1, 5, 1000, -1)
_SWITCHES: Final = ((None, None), (None, 2), (2, None), (2, None), (2, None), (3, None), (3, 1), (3, 1), (3, 2), (None, 3))
"""The model and the rules that a CONFIGURE command names."""
_TABLES: Final = ("user", "item", "history", "bias")


class ShopWorkload:
    """The random commands and queries of one client. `settings`: those of the model, which CONFIGURE commands vary."""

    def __init__(self, settings: ModelSettings, client: str, rng: Random) -> None:
        self._settings = settings
        self._rng = rng
        self._sizes = ""
        self._next_rows = dict.fromkeys(SOURCES, 0)
        """File -> the row that this client sends next. All clients import the same files."""
        self._version = pick(rng, VERSIONS)
        """The version that this client has published last."""
        self._resets_next = False
        self._kind: Callable[[], bytes] = self._observe
        self._repeats = 0
        self._kinds: list[Callable[[], bytes]] = [
            *[self._observe] * 8,
            *[self._import] * 4,
            *[self._hide, self._publish] * 2,
            self._flood,
            self._publish_or_reset,
            self._rollback,
            self._configure,
            self._freeze,
            self._upsert,
            self._delta,
            self._set,
            self._delete,
            self._forget,
            self._note_import,
            self._retitle,
            self._counts,
        ]

    def sizes(self, variant: str) -> None:
        """Set the size of the following commands: `huge`, `empty`, or an empty string for normal ones."""
        self._sizes = variant

    def _user(self) -> Id:
        return pick(self._rng, USERS)

    def _item(self) -> Id:
        """Returns an item. Early ones are drawn more often."""
        return ITEMS[min(below(self._rng, len(ITEMS)), below(self._rng, len(ITEMS)))]

    def _items(self, most: int) -> list[Id]:
        return [self._item() for _ in range(1 + below(self._rng, most))]

    # ----------------------------------------------------------------------------------------------------- commands

    def command(self, session: int, seq: int) -> bytes:
        """Returns the next command. Sometimes a burst of one kind begins."""
        rng = self._rng
        if self._sizes in ("huge", "empty"):
            count = commands.MAX_ROWS if self._sizes == "huge" else 1
            return commands.observe(self._interactions(count))
        if self._repeats:
            self._repeats -= 1
        elif rng.random() < BURST_SHARE:
            self._kind = self._publish_or_reset if rng.random() < 0.3 else pick(rng, self._kinds)
            self._repeats = 4 + below(rng, 10)
        else:
            self._kind = pick(rng, self._kinds)
        return self._kind()

    def _interactions(self, count: int) -> list[tuple[Id, Id]]:
        return [(self._user(), self._item()) for _ in range(count)]

    def _observe(self) -> bytes:
        rng = self._rng
        values = _VALUES if rng.random() < 0.4 else (1,)
        return commands.observe([(self._user(), item, pick(rng, values)) for item in self._items(6)])

    def _flood(self) -> bytes:
        """A few accounts take the same items in turn."""
        users = USERS[: pick(self._rng, (1, 2, 3))]
        return commands.observe([(user, item) for item in self._items(12) for user in users])

    def _import(self) -> bytes:
        rng = self._rng
        source = pick(rng, SOURCES)
        first = self._next_rows[source]
        if first == SOURCE_ROWS or rng.random() < 0.1:  # a new process, which does not know how far the import has come
            first = 0
        stop = self._next_rows[source] = min(first + pick(rng, (4, 4, 8)), SOURCE_ROWS)
        # A row depends only on its file and its number. Only the last file has dislikes, which model 1 refuses.
        file = SOURCES.index(source)
        rows = range(first, stop)
        users = [USERS[(row // 2 + 5 * file) % len(USERS)] for row in rows]
        items = [ITEMS[(5 * row + file) % 30] for row in rows]
        values = [_VALUES[row % len(_VALUES)] for row in rows] if source == SOURCES[-1] else None
        return commands.import_rows(source, first, users, items, values)

    def _note_import(self) -> bytes:
        """The clients guess the number of records, so most of these commands are refused."""
        return commands.note_import(pick(self._rng, SOURCES), b"\0 about a file", below(self._rng, 3))

    def _expected(self) -> str | None:
        return pick(self._rng, (None, None, None, None, commands.LIVE, self._version))

    def _publish(self) -> bytes:
        expected = self._expected()
        self._version = pick(self._rng, VERSIONS)
        return commands.publish(self._version, expected)

    def _publish_or_reset(self) -> bytes:
        """In a burst, each copy begins before the one that it is made from is complete."""
        self._resets_next = not self._resets_next
        return self._publish() if self._resets_next else commands.rollback(self._version, reset=True)

    def _rollback(self) -> bytes:
        version = pick(self._rng, (commands.LIVE, commands.LIVE, *VERSIONS))
        return commands.rollback(version, self._expected(), reset=version != commands.LIVE and self._rng.random() < 0.5)

    def _configure(self) -> bytes:
        rng = self._rng
        settings = replace(
            self._settings,
            max_versions=pick(rng, (2, 3, 4)),
            max_items=pick(rng, (40, 1000, 1000, 1000)),
            max_seen=pick(rng, (8, 100)),
            half_life=pick(rng, (100, 1000)),
            allowance=pick(rng, (2, 256)),
            forgetting=pick(rng, (None, None, None, 2, 0, 1)),
        )
        model, rules = pick(rng, _SWITCHES)
        return commands.configure(settings, pick(rng, (None, None, None, 1)), model=model, rules=rules)

    def _freeze(self) -> bytes:
        return commands.freeze() if self._rng.random() < 0.3 else commands.unfreeze()

    def _upsert(self) -> bytes:
        rng = self._rng
        titles = (None, "", "Tea", "Crème brûlée")
        return commands.upsert_items([(item, pick(rng, (None, -9999, 70_000)), pick(rng, titles)) for item in self._items(8)])

    def _retitle(self) -> bytes:
        items = self._items(8)
        titles = [pick(self._rng, ("", "Tea", "Scone")) for _ in items]
        return commands.retitle(items, titles, replace=self._rng.random() < 0.5)

    def _factors(self, width: int) -> tuple[str, list[Id], list[list[int]]]:
        """Returns a table, the id of one of its rows, and factors for that."""
        table = pick(self._rng, _TABLES)
        row = self._user() if table == "user" else self._item()
        return table, [row], [[below(self._rng, 20_000) - 10_000] * (1 if table == "bias" else width)]

    def _delta(self) -> bytes:
        return commands.delta(*self._factors(pick(self._rng, (self._settings.factors, _LIKE_MODEL_1.factors))))

    def _set(self) -> bytes:
        return commands.set_factors(*self._factors(pick(self._rng, (2, self._settings.factors))), add=self._rng.random() < 0.3)

    def _counts(self) -> bytes:
        """One of the commands with which `load` restores the counts of an export."""
        rng = self._rng
        draw = rng.random()
        if draw < 0.2:
            return commands.inherit(below(rng, 100), below(rng, commands.PHASES))
        if draw < 0.6:
            return commands.user_counts(USERS, [pick(rng, (0, 2, 70)) for _ in USERS])
        items = list(dict.fromkeys(self._items(8)))
        popularity = [pick(rng, (-3, 0, 20)) for _ in items]
        return commands.item_counts(items, popularity, [pick(rng, (0, 70_000, commands.MAX_COUNT)) for _ in items])

    def _hide(self) -> bytes:
        return commands.hide(self._items(3)) if self._rng.random() < 0.6 else commands.unhide(self._items(12))

    def _delete(self) -> bytes:
        return commands.delete_items(self._items(3))

    def _forget(self) -> bytes:
        return commands.forget_users([self._user()])

    # ------------------------------------------------------------------------------------------------------ queries

    def query(self) -> bytes:
        """Returns the next query. A few are refused, because their user, item or version does not exist."""
        rng = self._rng
        draw = rng.random()
        k = pick(rng, (3, 10, 100))
        if draw < 0.35:  # an overloaded node may answer these with popular items
            return queries.rank(self._user(), k)
        version = pick(rng, (commands.SERVING, commands.SERVING, commands.SERVING, commands.LIVE, self._version))
        if draw < 0.42:
            return queries.stats()
        if draw < 0.45:
            return queries.imported(pick(rng, SOURCES))
        if draw < 0.48:
            return pick(rng, (queries.import_records(), queries.import_counts()))
        if draw < 0.51:
            return pick(rng, (queries.hidden_ids(), queries.phase(version)))
        if draw < 0.57:
            return queries.rows(pick(rng, ("users", "items")), version, details=rng.random() < 0.5)
        candidates = list(dict.fromkeys([*self._items(20), pick(rng, NEVER_USED)])) if rng.random() < 0.5 else None
        exclude = [*self._items(8), pick(rng, NEVER_USED)] if rng.random() < 0.5 else None
        if draw < 0.67:
            return queries.similar(self._item(), k, candidates, exclude=exclude, version=version)
        return queries.rank(
            self._user() if rng.random() < 0.8 else None,
            k,
            candidates,
            exclude_seen=rng.random() < 0.4,
            version=version,
            strict=rng.random() < 0.15,
            fallback=rng.random() < 0.8,
            exclude=exclude,
            session=self._items(3) if rng.random() < 0.3 else None,
            new_items=pick(rng, (0, 0, 1, 3)),
            newest=pick(rng, (3, 10)),
            new_with_title=draw > 0.85,
        )


class ChurnWorkload(ShopWorkload):
    """The shop has far more users and items than the model has room for. So ids expire, and come back to rows that others had."""

    def _user(self) -> Id:
        """Returns a user. The first ones are regulars."""
        return USERS[min(below(self._rng, len(USERS)), below(self._rng, len(USERS)))]

    def _item(self) -> Id:
        return pick(self._rng, ITEMS[:8]) if self._rng.random() < 0.5 else super()._item()

    def _interactions(self, count: int) -> list[tuple[Id, Id]]:
        """A long command repeats one interaction. If each of 256 made an id expire, a run would take a minute."""
        return super()._interactions(1) * count

    def _hide(self) -> bytes:
        """Hidden items stay, so only a few may be hidden at a time."""
        return commands.hide([self._item()]) if self._rng.random() < 0.6 else commands.unhide(self._items(24))

    def _configure(self) -> bytes:
        rng = self._rng
        settings = replace(
            self._settings,
            max_users=pick(rng, (5, 8, 11)),
            max_items=pick(rng, (9, 12, 15)),
            max_versions=pick(rng, (2, 4)),
            max_seen=pick(rng, (8, 100)),
            expire=int(rng.random() < 0.8),
        )
        return commands.configure(settings)


def _subject(settings: ModelSettings, first_command: bytes, kind: type[ShopWorkload] = ShopWorkload) -> MachineSubject:
    workload = partial(kind, settings)
    return MachineSubject("ranking", RankingMachine, workload, first_command, oracles=(RankingPromises, Erased), source=source_of)


_NARROW: Final = ModelSettings(factors=4, history=4, window=3, neighbours=4, negatives=2)
_WIDE: Final = ModelSettings(factors=64, neighbours=256, negatives=2)
_SMALL: Final = replace(_NARROW, max_users=8, max_items=12, expire=1)
_LIKE_MODEL_1: Final = ModelSettings(neighbours=8, negatives=4)

NARROW: Final = _subject(_NARROW, commands.configure(_NARROW))
"""Histories and lists of neighbours overflow within a run."""
CHURN: Final = _subject(_SMALL, commands.configure(_SMALL), ChurnWorkload)
"""The model is full, and idle ids expire."""
WIDE: Final = _subject(_WIDE, commands.configure(_WIDE))
"""Rows are so long that a column is copied in several portions."""
FROM_MODEL_2: Final = _subject(_NARROW, commands.configure(_NARROW, model=2))
"""The cluster runs model 2 until a client switches it."""
FROM_MODEL_1: Final = _subject(_LIKE_MODEL_1, b"")
"""The cluster runs model 1 until a client switches it."""

warm()  # only runs of the model import this module, and compiling must not count against their time limits
