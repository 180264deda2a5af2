"""Trials for those promises of the ranking machine that the log of a run cannot show: they need thousands of commands, or items
about which nobody else has said anything.

A trial continues a copy of the state that a run has reached, with users and items of its own. It uses only what a node uses of
the machine, and its bounds are those of the manual, so it knows nothing of how the model computes."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random
from typing import Any, Final

import msgpack

from node.ranking import ModelSettings, RankingMachine, commands, queries
from node.ranking.answering.rows import decode_rows
from sim.virtual.oracles.ranking_reference import LIKE_ITSELF, OK, UNKNOWN_SCORE, BrokenPromise, Id, Reference

FLOODS: Final = "floods"
RELEARNING: Final = "learning after a reset"
UNTRAINED: Final = "untrained items"
DISLIKES: Final = "dislikes"
WITHDRAWALS: Final = "lists of popular items"
FACTORS: Final = "added factors"
KEPT_SETTINGS: Final = "settings of versions"
KEPT_HIDDEN: Final = "hiding and deleting"
IMPORTS_AGAIN: Final = "imports that are repeated"
REGULARS: Final = "regulars"
TURNOVER: Final = "rows that are used again"
BURST: Final = "a burst of visitors"
HIDDEN_STAYS: Final = "hidden items in a full model"
FORGETTING: Final = "neighbours that fade"
MANY_IMPORTS: Final = "many imports"
MANY_RESETS: Final = "many resets"
"""The promises, by the names under which they are counted and reported."""

LONG_SHARE: Final = 0.25
"""Share of the runs after which each of the long trials is made."""
ALLOWANCE: Final = 4
FLOOD_ITEMS: Final = 80
REGULAR_ROWS: Final = 160
"""For each of ten regulars. The model needs some hundred interactions to notice them."""
IMPORTS: Final = 1100
"""More files than models 1 and 2 can count."""
GENERATIONS: Final = 12
"""So many times, new items replace the last ones."""
FANS: Final = 40
"""So many users make one item a strong neighbour of another."""
STORIES: Final = 8
"""So many items, of which each is a hit for a short time, leave almost nothing of earlier neighbours."""
FRAMES: Final = 40
"""The resets get only so much of Python's stack, about twice what they need."""
RESETS: Final = FRAMES + 1
"""So many exhaust that stack if each copy refers to the one before."""
_ONE: Final = 1 << 16


def _free_frames() -> int:
    """Returns how many calls can still be nested."""
    try:
        return _free_frames() + 1
    except RecursionError:
        return 0


def _call_nested(depth: int, work: Callable[[], object]) -> None:
    """Call `work` within `depth` other calls. Lowering the limit of recursion instead would affect all threads."""
    if depth > 0:
        _call_nested(depth - 1, work)
    else:
        work()


class Trials:
    """The trials on one copy of a state. They raise BrokenPromise. `reference` counts their comparisons."""

    def __init__(self, snapshot: Sequence[bytes], reference: Reference, rng: Random) -> None:
        self._machine = RankingMachine()
        self._machine.restore(snapshot)
        self._reference = reference
        self._rng = rng
        self._promise = ""
        self._names = 0
        present = ModelSettings(**self._stats()["settings"]) if reference.model > 1 else ModelSettings()
        # With this half-life, no vote fades measurably during a trial.
        self._settings = replace(present, max_versions=4, max_seen=100, half_life=1 << 20, allowance=256)
        self._settings = replace(self._settings, max_users=10_000, max_items=10_000, expire=0)

    def run(self) -> None:
        """Make the short trials, and perhaps long ones."""
        trials: dict[str, Callable[[], None]] = {
            DISLIKES: self._dislike,
            RELEARNING: self._relearn,
            UNTRAINED: self._rank_untrained,
            WITHDRAWALS: self._withdraw,
            FACTORS: self._add_factors,
            IMPORTS_AGAIN: self._import_again,
            FLOODS: self._flood,
            # Those above keep the rules that the run has left. This one switches to the rules 2, which the next two need as well.
            KEPT_SETTINGS: self._configure_after_publishing,
            KEPT_HIDDEN: self._delete_hidden,
        }
        if self._rng.random() < LONG_SHARE:
            trials[REGULARS] = self._serve_regulars
        if self._rng.random() < LONG_SHARE:
            trials[MANY_IMPORTS] = self._import_many_files
        if self._rng.random() < LONG_SHARE:
            trials[MANY_RESETS] = self._reset_many_times
        # These come last, because they switch to the rules 3.
        if self._rng.random() < LONG_SHARE:
            trials[TURNOVER] = self._replace_items
        if self._rng.random() < LONG_SHARE:
            trials[BURST] = self._survive_visitors
            trials[HIDDEN_STAYS] = self._keep_hidden
        if self._rng.random() < LONG_SHARE:
            trials[FORGETTING] = self._forget_neighbours
        for self._promise, trial in trials.items():
            try:
                self._apply(commands.configure(self._settings, model=3), commands.unfreeze())
                trial()
            except BrokenPromise:
                raise
            except Exception as error:
                raise BrokenPromise(self._promise, f"the machine raises {type(error).__name__}: {error}") from error

    def _expect(self, what: str, found: object, expected: object) -> None:
        self._reference.expect(self._promise, what, found, expected)

    def _expect_between(self, what: str, found: float, least: float, most: float) -> None:
        self._reference.checked[self._promise] += 1
        if not least <= found <= most:
            raise BrokenPromise(self._promise, f"{what}: {found:.2f}, but it must be between {least:.2f} and {most:.2f}")

    def _new(self, count: int) -> list[str]:
        """Returns names that nothing has had yet, for users, items, versions or files."""
        self._names += count
        return [f"trial-{number}" for number in range(self._names - count, self._names)]

    def _apply(self, *batch: bytes) -> None:
        """Apply commands that must succeed."""
        for command, result in zip(batch, self._machine.apply(batch), strict=True):
            status, *fields = msgpack.unpackb(result)
            if status != OK:
                raise BrokenPromise(self._promise, f"a valid command of kind {msgpack.unpackb(command)[0]} ends with {fields}")

    def _stats(self) -> dict[str, Any]:
        stats: dict[str, Any] = msgpack.unpackb(self._machine.query(queries.stats()))
        return stats

    def _live(self, column: str, items: Sequence[Id]) -> list[Any]:
        """Returns the values of some items in a field of `TableRows`."""
        found: dict[Id, Any] = {}
        first = 0
        while True:
            rows = decode_rows(self._machine.query(queries.rows("items", commands.LIVE, first, details=True)))
            found |= zip(rows.ids, getattr(rows, column).tolist(), strict=True)
            assert rows.next is not None
            first = rows.next
            if first == rows.total:
                return [found[item] for item in items]

    def _votes(self, items: Sequence[Id]) -> float:
        return float(sum(self._live("recent", items)) / _ONE)

    # ------------------------------------------------------------------------------------------------------- trials

    def _dislike(self) -> None:
        user, item = self._new(2)
        self._apply(commands.observe([(user, item)]))
        self._expect_between("the votes of one like", self._votes([item]), 0.95, 1.05)
        self._apply(commands.observe([(user, item, -1)]))
        self._expect_between("the votes of a like and then a dislike", self._votes([item]), 0, 0.05)

    def _relearn(self) -> None:
        user, version, *items = self._new(5)
        likes = commands.observe([(user, item) for item in items])
        self._apply(commands.publish(version), *[likes] * self._rng.choice((1, 8)), commands.rollback(version, reset=True))
        self._expect_between("the votes that are left after a reset", self._votes(items), 0, 0)
        biases = self._live("biases", items)
        self._apply(likes)
        self._expect_between("the votes of 3 likes that are sent again after a reset", self._votes(items), 2.85, 3.15)
        self._expect("these likes train the biases", self._live("biases", items) != biases, True)

    def _rank_untrained(self) -> None:
        fan, visitor, version, trained, listed, unlearned, other = self._new(7)
        self._apply(
            commands.observe([(fan, trained), (visitor, other)]),
            commands.set_factors("bias", [trained], [[-100 * _ONE]]),  # far below the score that a new item would get by chance
            commands.publish(version),
            commands.observe([(fan, unlearned)]),
            commands.rollback(version, reset=True),
            commands.upsert_item(listed, title="New"),
        )
        answer = self._machine.query(queries.rank(visitor, 1, [listed, unlearned, trained], version=commands.LIVE))
        self._expect("the best of two untrained items and a trained one", queries.decode_ranking(answer).items, [trained])

    def _withdraw(self) -> None:
        """The simulator has no HTTP server. This asks the machine what `node.io.http.overload` asks it about an earlier list."""
        user, hidden, deleted, kept = self._new(4)
        self._apply(commands.observe([(user, item) for item in (hidden, deleted, kept)]))
        fallback = self._machine.fallback
        for what, command in (("hiding", commands.hide([hidden])), ("deleting", commands.delete_items([deleted]))):
            revision = fallback.revision
            self._apply(command)
            self._expect(f"{what} an item outdates the list", fallback.revision is not revision, True)
        withdrawn = fallback.withdrawn([hidden, deleted, kept])
        self._expect("the items to drop from the list", sorted(withdrawn, key=str), sorted([hidden, deleted]))

    def _add_factors(self) -> None:
        (item,) = self._new(1)
        steps = list(range(1, self._settings.factors + 1))
        self._apply(commands.set_factors("item", [item], [steps]), commands.delta("item", [item], [steps]))
        self._expect("the factors after a DELTA", self._live("vectors", [item]), [[2 * step for step in steps]])

    def _flood(self) -> None:
        users, items = self._new(self._rng.choice((1, 2, 3))), self._new(FLOOD_ITEMS)
        self._apply(
            commands.configure(replace(self._settings, allowance=ALLOWANCE)),
            commands.observe([(user, item) for item in items for user in users]),
        )
        # Alone, an account counts twice the allowance. The others' interactions give it a little more room.
        what = f"the votes of each of {len(users)} accounts with {FLOOD_ITEMS} likes in turn, and an allowance of {ALLOWANCE}"
        self._expect_between(what, self._votes(items) / len(users), ALLOWANCE, 5 * ALLOWANCE)

    def _import_again(self) -> None:
        """`import --again` sends the rows under another name, because the count of the first name may never fall."""
        user, version, frozen, again, third, *items = self._new(8)
        users = [user] * len(items)
        self._apply(commands.publish(version), commands.freeze(), commands.import_rows(frozen, 0, users, items))
        biases = self._live("biases", items)
        # One row at first, because later ones can draw its item as a negative sample, and so take its step back exactly.
        self._apply(commands.unfreeze(), commands.import_rows(again, 0, users[:1], items[:1]))
        self._expect(
            "rows that a frozen model has recorded train it the second time", self._live("biases", items) != biases, True
        )
        self._apply(commands.import_rows(again, 1, users[1:], items[1:]))
        self._apply(commands.rollback(version, reset=True), commands.import_rows(third, 0, users, items))
        self._expect_between("the votes of 3 rows that are imported again after a reset", self._votes(items), 2.85, 3.15)

    def _configure_after_publishing(self) -> None:
        user, other, before_switch, after_switch, *items = self._new(10)
        self._apply(commands.observe([(one, item) for item in items for one in (user, other)]))
        for version in (before_switch, after_switch):
            self._apply(commands.configure(self._settings, rules=1), commands.publish(version))
            asked = [queries.rank(one, 10, version=version) for one in (user, None)]
            asked.append(queries.similar(items[0], 10, version=version))
            before = [self._machine.query(query) for query in asked]
            changed = replace(self._settings, window=1, neighbour_weight=1, recent_weight=4096, half_life=100)
            self._apply(commands.configure(changed, rules=2))
            differ = [self._machine.query(query) != answer for query, answer in zip(asked, before, strict=True)]
            self._expect("a version's answers to a user, a stranger and SIMILAR change with the settings", differ, [False] * 3)

    def _delete_hidden(self) -> None:
        user, item = self._new(2)
        like, delete = commands.observe([(user, item)]), commands.delete_items([item])
        self._apply(like, delete, commands.hide([item]))
        question = queries.rank(None, 1, [item], version=commands.LIVE)
        for what in ("an id that is no item", "an item"):
            self._apply(delete, like)
            found = queries.decode_ranking(self._machine.query(question)).items
            self._expect(f"a ranking of {what} that was hidden, deleted and used again", found, [])

    def _serve_regulars(self) -> None:
        version, item, *users = self._new(2 + 10 + commands.MAX_ROWS)
        regulars, visitors, items = users[:10], users[10:], self._new(REGULAR_ROWS)
        # The reset lets the model forget the users of the run and of other trials.
        self._apply(commands.configure(replace(self._settings, allowance=64)), commands.publish(version))
        self._apply(commands.rollback(version, reset=True), commands.observe([(visitor, item) for visitor in visitors]))
        self._apply(*[commands.observe([(user, one) for user in regulars]) for one in items])
        what = f"the votes of each of 10 regulars with {REGULAR_ROWS} likes, after {len(visitors)} visitors"
        self._expect_between(what, self._votes(items) / len(regulars), 0.95 * REGULAR_ROWS, 1.05 * REGULAR_ROWS)

    def _import_many_files(self) -> None:
        user, item, *sources = self._new(2 + IMPORTS)
        imports = [commands.import_rows(source, 0, [user], [item]) for source in sources]
        expected = self._stats()["recorded"] + IMPORTS
        self._apply(*imports)
        self._machine.apply(imports)  # the machine may refuse a repetition, but must not record it
        self._expect(f"interactions after {IMPORTS} files of one row were imported twice", self._stats()["recorded"], expected)

    def _reset_many_times(self) -> None:
        user, item = self._new(2)
        self._apply(commands.observe([(user, item)]))
        before = self._live("vectors", [item])
        batch = []
        for version in self._new(RESETS):
            # A column that has not changed since the last reset needs no new copy.
            change = commands.delta("user", [user], [[1] * self._settings.factors])
            batch += [commands.publish(version), commands.rollback(version, reset=True), change]
        depth = _free_frames() - FRAMES
        _call_nested(depth, lambda: self._apply(*batch))
        _call_nested(depth, self._machine.digest)
        self._expect(f"an item's factors after {RESETS} resets to the present", self._live("vectors", [item]), before)

    def _replace_items(self) -> None:
        user, version, kept = self._new(3)
        items = self._new(64)
        self._apply(commands.configure(self._settings, rules=3), commands.observe([(user, item) for item in [*items, kept]]))
        self._apply(commands.publish(version), commands.delete_items(items))
        asked = [queries.rank(one, 1, [kept], version=version) for one in (user, None)]
        before, rows = [self._machine.query(query) for query in asked], self._item_rows()
        for _ in range(GENERATIONS):
            items = self._new(len(items))
            self._apply(commands.upsert_items([(item, 1, None) for item in items]))
            unseen = queries.rank(user, len(items), items, exclude_seen=True, version=commands.LIVE)
            self._expect(
                "new items that the user has not seen", len(queries.decode_ranking(self._machine.query(unseen)).items), len(items)
            )
            similar = queries.decode_ranking(self._machine.query(queries.similar(kept, 1, items, version=version)))
            self._expect("the score of a new item in an older version", similar.scores, [UNKNOWN_SCORE])
            similar = queries.decode_ranking(self._machine.query(queries.similar(kept, 1, items, version=commands.LIVE)))
            self._expect("a new item is a neighbour", similar.scores[0] > LIKE_ITSELF, False)
            self._apply(commands.delete_items(items))
        self._expect(
            "a version's answers change when rows are used again", [self._machine.query(one) for one in asked] != before, False
        )
        what = f"rows of items after {GENERATIONS} times {len(items)} have come and gone"
        self._expect_between(what, self._item_rows(), 0, rows + GENERATIONS // 2 * len(items))

    def _item_rows(self) -> int:
        return decode_rows(self._machine.query(queries.rows("items", commands.LIVE, details=True))).total

    def _survive_visitors(self) -> None:
        regulars, items, visitors = self._new(10), self._new(16), commands.MAX_ROWS // 2
        self._apply(commands.observe([(user, item) for user in regulars for item in items]))
        room = 2 * self._stats()["users"]
        self._apply(commands.configure(replace(self._settings, max_users=room, expire=1), rules=3))
        for _ in range(2 + room // visitors):
            self._apply(commands.observe([(user, item) for user in self._new(visitors) for item in items[:2]]))
        self._expect_between("users of a full model", self._stats()["users"], 0.9 * room, room)
        sources = {
            queries.decode_ranking(self._machine.query(queries.rank(user, 1, version=commands.LIVE))).source for user in regulars
        }
        self._expect("the sources of the regulars' rankings", sources, {queries.MODEL})

    def _keep_hidden(self) -> None:
        (hidden,) = self._new(1)
        room = self._stats()["hidden"] + 16
        self._apply(commands.configure(replace(self._settings, max_items=room, expire=1), rules=3))
        self._apply(commands.upsert_item(hidden, title="Seasonal"), commands.hide([hidden]))
        self._apply(*[commands.upsert_items([(item, None, None) for item in self._new(8)]) for _ in range(2 + room // 8)])
        self._expect(
            "the title of a hidden item after a full model has replaced its items", self._machine.title(hidden), "Seasonal"
        )

    def _forget_neighbours(self) -> None:
        first, follower, later_follower, version = self._new(4)
        # Popularity is to move quickly, and to count for nothing in a score.
        settings = replace(self._settings, half_life=100, recent_weight=0)
        self._apply(commands.configure(replace(settings, forgetting=1), rules=3))
        self._link(first, follower)
        self._apply(commands.publish(version))
        learned = self._closeness(first, follower)
        self._apply(commands.configure(replace(settings, forgetting=0)))
        self._pass_stories(self._new(2))
        self._apply(commands.configure(replace(settings, forgetting=1)), commands.freeze())
        self._pass_stories(self._new(2))
        self._expect_closeness("after stories with forgetting=0, and while frozen", first, follower, learned, (0.9, 1.1))

        self._apply(commands.unfreeze(), commands.configure(settings))  # this command does not name the setting
        self._pass_stories(self._new(STORIES))
        self._expect_closeness("after many stories", first, follower, learned, (-0.2, 0.2))
        self._expect("a published version forgets", self._closeness(first, follower, version), learned)
        self._link(first, later_follower)
        self._expect_closeness("if it was learned after the stories", first, later_follower, learned, (0.5, 2))
        self._expect_closeness("after the item has got another one", first, follower, learned, (-0.2, 0.2))

        self._apply(commands.rollback(version, reset=True))
        self._expect("the closeness of a neighbour after a reset", self._closeness(first, follower), learned)

        self._apply(commands.configure(replace(settings, forgetting=2)))
        self._pass_stories(self._new(STORIES))
        self._expect_closeness("after a burst, with forgetting=2", first, follower, learned, (0.9, 1.1))

    def _link(self, first: Id, follower: Id) -> None:
        self._apply(commands.observe([(fan, item) for fan in self._new(FANS) for item in (first, follower)]))

    def _pass_stories(self, stories: Sequence[Id]) -> None:
        for story in stories:
            self._apply(commands.observe([(reader, story) for reader in self._new(commands.MAX_ROWS // 2)]))

    def _closeness(self, first: Id, follower: Id, version: str = commands.LIVE) -> list[int]:
        """Returns the score of `follower` as an item that is similar to `first`, and for a visitor who has taken `first`."""
        asked = [
            queries.similar(first, 1, [follower], version=version),
            queries.rank(None, 1, [follower], session=[first], version=version),
        ]
        return [queries.decode_ranking(self._machine.query(query)).scores[0] for query in asked]

    def _expect_closeness(self, when: str, first: Id, follower: Id, learned: list[int], bounds: tuple[float, float]) -> None:
        for now, before in zip(self._closeness(first, follower), learned, strict=True):
            self._expect_between(f"the share that is left of a neighbour's score {when}", now / before, *bounds)
