"""What the manual promises about the ranking machine, as a reference that learns nothing: it only knows which users, items,
versions and imports exist. It decodes commands, results and answers itself, and shares no code with `node.ranking`."""

from collections import Counter
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from typing import Any, Final

import msgpack

from sim.virtual.oracles.ranking_expiry import ExpiryOrder

Id = int | str
type Rows = dict[Id, tuple[bytes, ...]]
"""Id -> the learned values of a user or an item."""

OBSERVE, DELTA, PUBLISH, ROLLBACK, FREEZE, UNFREEZE, UPSERT, IMPORT = range(1, 9)
CONFIGURE, OBSERVE_SIGNED, IMPORT_SIGNED, HIDE, DELETE, FORGET, SET, RESET = range(9, 17)
NOTE_IMPORT, RETITLE, INHERIT, COUNTS = range(17, 21)
RANK, STATS, IMPORTED, ROWS, SIMILAR, IMPORT_RECORDS, IMPORT_COUNTS, HIDDEN_IDS, PHASE = range(1, 10)
OK, FULL, FAILED = 0, 5, 6
UNKNOWN_SCORE: Final = -(1 << 62)
REACH: Final = 8
"""Two items can become neighbours if a user takes them within so many interactions."""
LIKE_ITSELF: Final = 1.01 * (1 << 32)
"""In an answer to SIMILAR, only a neighbour has a higher score than this. Rounding may add a little to a cosine of 1."""
SEEN: Final = 4
"""In every simulated model, `exclude_seen` covers at least this many of a user's latest interactions."""

LEFT_OUT: Final = "items left out"
USERS: Final = "forgotten users"
VERSIONS: Final = "published versions"
IMPORTS: Final = "imports"
CONTENTS: Final = "contents"
SNAPSHOTS: Final = "snapshots"
INHERITANCE: Final = "new ids"
EXPIRY: Final = "expiry"
RESERVED: Final = "reserved places"
"""The promises, by the names under which they are counted and reported."""


class BrokenPromise(Exception):
    """The machine does not behave as its manual says."""

    def __init__(self, promise: str, text: str) -> None:
        super().__init__(text)
        self.promise = promise


@dataclass(slots=True, kw_only=True)
class RankQuery:
    """A query RANK or SIMILAR."""

    k: int
    candidates: list[Id] | None
    version: str
    exclude: list[Id]
    session: list[Id]
    user: Id | None = None
    similar_to: Id | None = None
    exclude_seen: bool = False
    strict: bool = False
    new_items: int = 0
    newest: int = 0
    new_with_title: bool = False


def _rank_query(fields: list[Any]) -> RankQuery:
    if fields[0] == SIMILAR:
        _, item, k, candidates, exclude, version = fields
        return RankQuery(k=k, candidates=candidates, version=version, exclude=exclude or [], session=[], similar_to=item)
    _, user, k, candidates, exclude_seen, version, strict = fields[:7]
    exclude, session = fields[8:10] or (None, None)
    new_items, newest = fields[10:12] or (0, 0)
    return RankQuery(
        k=k, candidates=candidates, version=version, exclude=exclude or [], session=session or [], user=user,
        exclude_seen=exclude_seen, strict=strict, new_items=new_items, newest=newest, new_with_title=any(fields[12:]),
    )  # fmt: skip


def _key_of(source: str) -> str:
    return "#" + sha256(source.encode()).hexdigest()[:32]


def source_of(answer: bytes) -> str:
    """Returns `popularity` or `static` for a ranking with that source, and `model` for every other answer."""
    for source in ("popularity", "static"):
        if answer[1:].startswith(msgpack.packb(source)):
            return source
    return "model"


def rows_of(answer: list[Any]) -> Rows:
    """Returns the factors and biases in a decoded answer to ROWS."""
    ids = answer[1]
    columns = [column for column in (answer[2], answer[5], answer[6]) if column]
    sizes = [len(column) // len(ids) for column in columns]
    return {
        identity: tuple([column[place * size : (place + 1) * size] for column, size in zip(columns, sizes, strict=True)])
        for place, identity in enumerate(ids)
    }


class Reference:
    """Follows the commands of a log, and judges answers. Its methods raise BrokenPromise. `checked`: counts by promise how much
    was compared."""

    def __init__(self, checked: Counter[str]) -> None:
        self.checked = checked
        self.model = 1
        self.rules = 1
        self.max_versions = 4
        self.expires = False
        """A run with this setting must begin with the rules 3, with limits below 16. Interactions then make room singly."""
        self.forgetting: int | None = None
        """The setting of that name, or None if it has never been 1 or 2."""
        self.limits = {"users": 0, "items": 0}
        self.orders = {"users": ExpiryOrder(), "items": ExpiryOrder()}
        self.expired = {"users": 0, "items": 0}
        self.linked: dict[Id, set[Id]] = {}
        """Item -> those that may be its neighbours."""
        self.users: dict[Id, list[Id | None]] = {}
        """User -> the items of all interactions, the latest last. None stands for a deleted item."""
        self.titles: dict[Id, str] = {}
        """Item -> its title, for every item that exists, in the order of their creation."""
        self.hidden: set[Id] = set()
        self.deleted: set[Id] = set()
        """The ids that model 3 has deleted. Some may be items again. No run deletes more than the machine remembers."""
        self.forgotten: set[Id] = set()
        """The ids of forgotten users. Some may be users again."""
        self.dislikes: dict[Id, dict[Id, int]] = {}
        """User -> item -> the number of the interaction that has disliked it, unless the user has liked it since."""
        self.imports: dict[str, int] = {}
        """File -> how many of its rows are recorded."""
        self.imports_after_reset: dict[str, dict[str, int]] = {}
        """Version -> the counts to which a reset of model 3 goes back: those at the PUBLISH, but at least those at the switch."""
        self.import_records: list[list[Any]] = []
        """The key of its source, and the bytes, of each record. No run has more than one answer holds."""
        self.recorded = 0
        self.inherited: int | None = None
        self.learned = 0
        """The interactions that were neither recorded while frozen nor undone. `import --again` relies on this number."""
        self.learned_at_publish: dict[str, int] = {}
        self.frozen = False
        self.serving = "live"
        self.versions: dict[str, dict[str, Rows]] = {}
        """Name -> table -> its rows, as the live version had them at the PUBLISH, without those that were removed since."""

    def expect(self, promise: str, what: str, found: object, expected: object) -> None:
        self.checked[promise] += 1
        if found != expected:
            raise BrokenPromise(promise, f"{what}: {found!r}, but the log demands {expected!r}")

    # ----------------------------------------------------------------------------------------------------- commands

    def apply(self, command: list[Any], result: list[Any], live: dict[str, Rows]) -> None:
        """Follow a decoded command with its result. `live`: for PUBLISH, the live tables just before it."""
        if result[0] == FAILED:
            raise BrokenPromise(CONTENTS, f"a command of kind {command[0]} has failed: {result[1]}")
        kind = command[0]
        if result[0] == FULL and self.expires and kind in (OBSERVE, OBSERVE_SIGNED):
            staying = self.hidden.intersection([*self.titles, *command[2]])
            self.expect(EXPIRY, "interactions are refused although ids can expire", len(staying) < self.limits["items"], False)
        if result[0] != OK:
            return
        if kind in (OBSERVE, OBSERVE_SIGNED):
            self._record(*command[1:4])
        elif kind in (IMPORT, IMPORT_SIGNED):
            self._import(command, result)
        elif kind == NOTE_IMPORT:
            self._note_import(*command[1:4])
        elif kind == RETITLE:
            self._retitle(*command[1:4])
        elif kind == PUBLISH:
            self._publish(command[1], result[2], live)
        elif kind in (ROLLBACK, RESET):
            self.serving = command[1]
            if kind == RESET:
                self._reset(command[1])
        elif kind in (FREEZE, UNFREEZE):
            self.frozen = kind == FREEZE
        elif kind == UPSERT:
            self._create("items", [item for item, _, _ in command[1]])
            self.titles |= {item: title for item, _, title in command[1] if title is not None}
        elif kind == CONFIGURE:
            self._configure(command[1], dict(zip(command[2], command[3], strict=True)))
        elif kind == HIDE:
            self._hide(command[1], command[2])
        elif kind == DELETE:
            self._delete(command[1])
        elif kind == FORGET:
            self._remove_users(command[1])
        elif kind == SET:
            self._create("users" if command[1] == "user" else "items", command[2])
        elif kind == INHERIT:
            self.inherited = command[1]
        elif kind == COUNTS:
            self._set_counts(command[1], command[2], of_users=command[3] is None)

    def _set_counts(self, ids: list[Id], counts: list[int], *, of_users: bool) -> None:
        for identity, count in zip(ids, counts, strict=True):
            if not of_users and identity in self.titles:
                self.orders["items"].set_interactions(identity, abs(count))
            elif of_users and identity in self.users and not (self.recorded and self.users[identity]):
                self.orders["users"].set_interactions(identity, count)
                self.users[identity] = [None] * count

    def _reset(self, version: str) -> None:
        self.learned = self.learned_at_publish[version]
        if self.model >= 3:
            self.imports = dict(self.imports_after_reset[version])

    def _configure(self, model: int | None, settings: dict[str, int]) -> None:
        before = self.model
        if self.model < 3:
            self.imports_after_reset = {name: dict(self.imports) for name in self.versions}
        if model is not None:
            self.model = max(self.model, model)
        elif self.model == 1:
            self.model = 3
        if before < 3 <= self.model:
            self.rules = settings.get("first_rules", 1)
            self.forgetting = settings.get("first_forgetting")
        if self.forgetting is not None or settings.get("forgetting"):
            self.forgetting = settings.get("forgetting", self.forgetting)
        self.rules = max(self.rules, settings.get("rules", 1))
        self.max_versions = settings["max_versions"]
        self.expires = bool(settings.get("expire"))
        self.limits = {"users": settings["max_users"], "items": settings["max_items"]}

    def _create(self, table: str, ids: list[Id], *, is_interaction: bool = False) -> None:
        """Note a use of some ids, and create those that are new."""
        existing = self.users if table == "users" else self.titles
        new = {identity for identity in ids if identity not in existing}
        if self.expires and new:
            excess = len(existing) + len(new) - self.limits[table]
            going = self.orders[table].next_to_go(excess, self.hidden if table == "items" else (), ids, len(new))
            self.expired[table] += len(going)
            (self._remove_users if table == "users" else self._remove_items)(going)
        for identity in ids:
            self.orders[table].use(identity, is_interaction=is_interaction)
            if table == "users":
                self.users.setdefault(identity, [])
            else:
                self.titles.setdefault(identity, "")

    def _record(self, users: list[Id], items: list[Id], values: list[int] | None) -> None:
        for user, item, value in zip(users, items, values or [1] * len(users), strict=True):
            self._create("users", [user], is_interaction=True)
            self._create("items", [item], is_interaction=True)
            history = self.users[user]
            for earlier in history[-REACH:]:
                if earlier is not None:
                    self.linked.setdefault(item, set()).add(earlier)
                    self.linked.setdefault(earlier, set()).add(item)
            if value < 0:
                self.dislikes.setdefault(user, {})[item] = len(history)
            else:
                self.dislikes.get(user, {}).pop(item, None)
            history.append(item)
        self.recorded += len(users)
        if not self.frozen:
            self.learned += len(users)

    def _import(self, command: list[Any], result: list[Any]) -> None:
        source, first, users, items, values = command[1:6]
        reached = self.imports.get(source, 0)
        new = len(users) if first == reached else 0
        self.expect(IMPORTS, f"new and all rows of {source} after those from {first} on", result[1:3], [new, reached + new])
        if new:
            self._record(users, items, values)
            self.imports[source] = reached + new

    def _note_import(self, source: str, record: bytes, expected: int) -> None:
        self.expect(IMPORTS, "records before one that is accepted", expected, len(self.import_records))
        self.import_records.append([_key_of(source), record])
        self.imports.setdefault(source, 0)

    def _retitle(self, items: list[Id], titles: list[str], replaces: bool) -> None:
        named = [(item, title) for item, title in zip(items, titles, strict=True) if self.titles.get(item, title) != title]
        changed = [(item, title) for item, title in named if replaces or not self.titles[item]]
        self._create("items", [item for item, _ in changed])
        self.titles.update(changed)

    def _publish(self, name: str, dropped: str | None, live: dict[str, Rows]) -> None:
        self.expect(VERSIONS, f"{name} is published again while it exists", name in self.versions, False)
        self.expect(VERSIONS, f"the serving version {self.serving} is dropped", dropped == self.serving, False)
        if dropped is not None:
            # The result names only the oldest one. After the limit was lowered, the next ones go as well.
            spare = [other for other in self.versions if other != self.serving]
            for other in spare[: len(self.versions) + 1 - self.max_versions]:
                del self.versions[other]
        self.versions[name] = live
        self.imports_after_reset[name] = dict(self.imports)
        self.learned_at_publish[name] = self.learned
        self.serving = name

    def _hide(self, items: list[Id], hidden: bool) -> None:
        for item in dict.fromkeys(items):
            if item in self.titles and (item in self.hidden) != hidden:
                self.orders["items"].use(item, is_interaction=False)
        if hidden:
            self.hidden.update(item for item in items if item in self.titles or self.model >= 3)
        else:
            self.hidden.difference_update(items)

    def _delete(self, items: list[Id]) -> None:
        if self.rules < 2:
            self.hidden.difference_update(items)
        if self.model >= 3:
            self.deleted.update(items)
        self._remove_items([item for item in dict.fromkeys(items) if item in self.titles])

    def _remove_items(self, gone: list[Id]) -> None:
        for item in gone:
            del self.titles[item]
            self.orders["items"].remove(item)
            for other in self.linked.pop(item, set()) - {item}:
                self.linked[other].discard(item)
            for tables in self.versions.values():
                tables["items"].pop(item, None)
            for history in self.users.values():
                if item in history:
                    history[:] = [None if other == item else other for other in history]

    def _remove_users(self, users: list[Id]) -> None:
        for user in users:
            self.users.pop(user, None)
            self.dislikes.pop(user, None)
            self.orders["users"].remove(user)
            self.forgotten.add(user)
            for tables in self.versions.values():
                tables["users"].pop(user, None)

    # ------------------------------------------------------------------------------------------------------ answers

    def judge(self, query: list[Any], answer: Any) -> None:
        """Judge the decoded answer to a decoded query."""
        kind = query[0]
        if kind == STATS:
            self._judge_stats(answer)
        elif kind == IMPORTED:
            self.expect(IMPORTS, f"recorded rows of {query[1]}", answer, self.imports.get(query[1], 0))
        elif kind == IMPORT_RECORDS:
            self.expect(IMPORTS, "records of imports", answer, [len(self.import_records), self.import_records])
        elif kind == IMPORT_COUNTS:
            counts = {key: count for key, count in answer[1] if count is not None}
            self.expect(IMPORTS, "counts of imports", counts, {_key_of(source): rows for source, rows in self.imports.items()})
        elif kind == HIDDEN_IDS:
            without_item = sorted(str(item) for item in self.hidden if item not in self.titles)
            self.expect(LEFT_OUT, "hidden ids that are no items", sorted(answer[0]), without_item)
        elif kind == PHASE:
            self.expect(CONTENTS, f"the phase {answer} is a fraction in Q16", 0 <= answer < 1 << 16, True)
        elif kind == ROWS:
            self._judge_rows(query, answer)
        else:
            self._judge_ranking(_rank_query(query), answer)

    def judge_fallback(self, query: list[Any], answer: list[Any]) -> None:
        """Judge what only the answer of an overloaded node must keep: it has no item that the user dislikes."""
        user = _rank_query(query).user
        if user in self.users:
            latest = len(self.users[user]) - SEEN
            dislikes = self.dislikes.get(user, {})
            # An item that was deleted and created again is another one.
            disliked = [item for item, number in dislikes.items() if number >= latest and self.users[user][number] == item]
            self.expect(LEFT_OUT, "disliked items in the fallback", [item for item in answer[2] if item in disliked], [])

    def judge_snapshot(self, snapshot: bytes) -> None:
        """Judge the bytes of a snapshot: they have no text id of a forgotten user."""
        texts = sorted(user for user in self.forgotten if isinstance(user, str) and user not in self.users)
        self.expect(USERS, "forgotten users in a snapshot", [user for user in texts if user.encode() in snapshot], [])

    def _resolved(self, version: str) -> str:
        return self.serving if version == "serving" else version

    def _judge_stats(self, stats: dict[str, Any]) -> None:
        self.expect(USERS, "number of users", stats["users"], len(self.users))
        self.expect(IMPORTS, "number of recorded interactions", stats["recorded"], self.recorded)
        self.expect(IMPORTS, "number of learned interactions", stats["learned"], self.learned)
        self.expect(IMPORTS, "number of inherited interactions", stats.get("inherited"), self.inherited)
        self.expect(CONTENTS, "rules", stats.get("later_rules", stats.get("rules", 1)), self.rules)
        self.expect(CONTENTS, "the setting forgetting", stats.get("later_forgetting", stats.get("forgetting")), self.forgetting)
        if self.expires:
            self.expect(EXPIRY, "expired ids", {table: stats[f"expired_{table}"] for table in self.expired}, self.expired)
        self.expect(VERSIONS, "versions", (stats["serving"], stats["versions"]), (self.serving, list(self.versions)))
        self.expect(LEFT_OUT, "number of hidden ids", stats["hidden"], len(self.hidden))
        found = stats["model"], stats["items"], stats["frozen"]
        self.expect(CONTENTS, "model, number of items, frozen", found, (self.model, len(self.titles), self.frozen))

    def _judge_rows(self, query: list[Any], answer: list[Any]) -> None:
        table, version, first = query[1], self._resolved(query[2]), query[3]
        ids = answer[1]
        existing = list(self.users if table == "users" else self.titles)
        if version != "live":
            published = self.versions[version][table]
            existing = list(published)
            changed = [identity for identity, row in rows_of(answer).items() if published.get(identity) != row]
            self.expect(VERSIONS, f"{table} that are new or have changed in {version}", changed, [])
        elif self.expires:
            self.expect(EXPIRY, f"{table} that should have gone", [identity for identity in ids if identity not in existing], [])
        promise = USERS if table == "users" else LEFT_OUT
        self.expect(promise, f"removed {table} in {version}", [identity for identity in ids if identity not in existing], [])
        reached = answer[7] if len(answer) > 7 else len(ids)
        if first == 0 and reached == answer[0]:
            in_order = list if self.rules < 3 else partial(sorted, key=repr)  # a new id may take the place of a removed one
            self.expect(CONTENTS, f"{table} of {version}", in_order(ids), in_order(existing))
        if table == "items":
            self.expect(CONTENTS, "titles", answer[4], [self.titles[item] for item in ids])
        else:
            counts = [int.from_bytes(answer[3][start : start + 8], "little") for start in range(0, len(answer[3]), 8)]
            self.expect(IMPORTS, f"interactions of the users {ids}", counts, [len(self.users[user]) for user in ids])

    def _judge_ranking(self, query: RankQuery, answer: list[Any]) -> None:
        source, version, items, scores = answer[:4]
        self.expect(VERSIONS, "the version that answers", version, self._resolved(query.version))
        self.expect(CONTENTS, "scores, best first", scores, sorted(scores, reverse=True))
        if query.user is not None and query.user not in self.users:
            self.expect(USERS, f"a strict query for the unknown user {query.user} is answered", query.strict, False)
            if not query.session:
                self.expect(USERS, f"the model ranks for the unknown user {query.user}", source == "model", False)
        banned = self._banned(query)
        offered = self.titles if query.candidates is None else query.candidates
        allowed = {item for item in offered if item not in banned}
        wrong = [f"{item} ({banned.get(item, 'deleted, or not offered')})" for item in items if item not in allowed]
        self.expect(LEFT_OUT, f"items that this ranking by {source} must not have", wrong, [])
        may_lack_dislikes = source != "model" and query.user in self.dislikes
        if not (query.exclude_seen or may_lack_dislikes):  # these may leave out more than the reference knows
            self.expect(CONTENTS, "number of different items in a ranking", len(set(items)), min(query.k, len(allowed)))
        if query.new_items and source == "model":  # an overloaded node reserves no places
            self._judge_reserved_places(query, items, answer[4] if len(answer) > 4 else [])
        if source == "model" and self.rules >= 3:
            self._judge_inheritance(query, version, dict(zip(items, scores, strict=True)), allowed)

    def _judge_reserved_places(self, query: RankQuery, items: list[Id], new: list[Id]) -> None:
        """Judge the items `new`, which the answer marks as drawn for the reserved places."""
        offered = [item for item in self.titles if query.candidates is None or item in query.candidates]
        if query.new_with_title:
            offered = [item for item in offered if self.titles[item]]
        pool = [item for item in offered if item not in self.hidden][-query.newest :]
        history = [] if query.user is None else self.users.get(query.user, [])
        ordinary = items[: len(items) - len(new)]
        self.expect(RESERVED, "the items in the last places", items[len(ordinary) :], new)
        eligible = set(pool).difference(query.exclude, query.session, history[-SEEN:])
        self.expect(RESERVED, "drawn items that are old, seen or excluded", [item for item in new if item not in eligible], [])
        if len(new) != query.new_items:
            left = sorted(eligible.difference(history, items), key=repr)
            self.expect(RESERVED, f"new items that were left out, although {len(new)} were drawn", left, [])

    def _judge_inheritance(self, query: RankQuery, version: str, scores: dict[Id, int], allowed: set[Id]) -> None:
        """Judge whether an item has something of its row's former owner."""
        if version != "live":
            known = [item for item, score in scores.items() if score > UNKNOWN_SCORE]
            strangers = [item for item in known if item not in self.versions[version]["items"]]
            self.expect(INHERITANCE, f"items that are newer than {version}, but have a score in it", strangers, [])
        if query.similar_to is not None:
            linked = self.linked.get(query.similar_to, set())
            strangers = [item for item, score in scores.items() if score > LIKE_ITSELF and item not in linked]
            self.expect(INHERITANCE, f"neighbours of {query.similar_to} that nobody has taken near it", strangers, [])
        elif query.exclude_seen and len(scores) < query.k:
            history = [] if query.user is None else self.users.get(query.user, [])
            lacking = sorted(allowed.difference(scores, history), key=repr)
            self.expect(INHERITANCE, f"items that count as seen by {query.user}, who has never taken them", lacking, [])

    def _banned(self, query: RankQuery) -> dict[Id | None, str]:
        """Returns item -> why the answer must not have it."""
        banned: dict[Id | None, str] = {}
        if query.exclude_seen:
            history = [] if query.user is None else self.users.get(query.user, [])
            banned |= dict.fromkeys((*history[-SEEN:], *query.session), "seen")
        banned |= dict.fromkeys(query.exclude, "excluded")
        if self.model < 3:  # these models return every candidate that is no item
            banned = {item: reason for item, reason in banned.items() if item in self.titles}
        banned |= {item: "deleted" for item in self.deleted if item not in self.titles}
        banned |= dict.fromkeys(self.hidden, "hidden")
        banned[query.similar_to] = "the item itself"
        return banned
