"""The ranking machine: applies commands to the replicated ranking model, and answers queries from it. A *slot* is the row of a
user or an item in the model's tables. A published *version* is a copy of these tables that never changes. The *live* version is
the tables themselves."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import msgpack
import numpy as np

from node.machine import QueryError, apply_each
from node.ranking import compiled, layout, snapshots, switching
from node.ranking.commands import (
    FORMAT,
    LIVE,
    SERVING,
    UNKNOWN_KIND,
    CommandError,
    Kind,
    Status,
    Table,
    UnknownToModel1,
    decode,
    encode_result,
    show,
)
from node.ranking.ids import Id
from node.ranking.layout import LEARNED, LIMIT, RECORDED, UNKNOWN_SCORE, Int32s, Int64s
from node.ranking.queries import MODEL, POPULARITY, STATIC, Imported, Rank, Rows, decode_query, rank
from node.ranking.rows import encode_rows
from node.ranking.settings import RankingSettings
from node.ranking.state import ITEMS, USERS, Image, State, Version

MAX_IMPORTS: Final = 1024
"""Maximum number of sources from which rows can be imported. For each, the state contains the number of rows recorded so far."""


class RankingMachine:
    """The ranking model. Implements the protocols `Machine`, `LargeMachine` and `HasCheaperQueries` of `node.machine`. All
    arithmetic uses integers, so all replicas have the same state. The state does not depend on how interactions are grouped into
    commands, only on their order."""

    block_bytes = 16 << 10
    """Maximum bytes of commands in a log entry. That is about 6,000 interactions."""

    def __init__(self, settings: RankingSettings | None = None) -> None:
        self.settings = settings if settings is not None else RankingSettings()
        self._first_settings = self.settings
        self._state = State(self.settings)
        self._most = 1 << 62  # maximum bytes of the state
        self._rule: Int64s = np.zeros(layout.RULE_SIZE, np.int64)
        for place, value in (
            (layout.RATE, self.settings.rate),
            (layout.HISTORY_RATE, self.settings.history_rate),
            (layout.BIAS_RATE, self.settings.bias_rate),
            (layout.DECAY, self.settings.decay),
            (layout.NEGATIVES, self.settings.negatives),
            (layout.SEED, self.settings.seed),
            (layout.WINDOW, self.settings.window),
        ):
            self._rule[place] = value
        # Buffers for the compiled loops, which cannot allocate memory themselves.
        self._context: Int64s = np.zeros(self.settings.factors, np.int64)
        self._gradient: Int64s = np.zeros(self.settings.factors, np.int64)
        self._narrow_context: Int32s = np.zeros(self.settings.factors, np.int32)
        # Interactions from applied commands that are not in the state yet: slots of users, slots of items, and values. They are
        # collected, so that one call of the compiled loop handles many commands (`_flush`).
        self._users: list[int] = []
        self._items: list[int] = []
        self._values: list[int] = []
        self._handlers: dict[int, Callable[[list[Any]], bytes]] = {
            Kind.OBSERVE: self._observe,
            Kind.DELTA: self._delta,
            Kind.PUBLISH: self._publish,
            Kind.ROLLBACK: self._rollback,
            Kind.FREEZE: self._freeze,
            Kind.UNFREEZE: self._unfreeze,
            Kind.UPSERT: self._upsert,
            Kind.IMPORT: self._import,
        }

    # ---------------------------------------------------------------------------------------------- commands

    def check(self, command: bytes) -> str | None:
        """Return None if the command is well formed, else what is wrong, where, and how to correct it."""
        try:
            decode(command, self.settings)
        except CommandError as error:
            return str(error)
        return None

    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        """Apply commands in order and return one result for each (`commands.decode_result` reads it). A malformed command raises
        no error; its result says what is wrong."""
        self._state.work()
        results = apply_each(commands, self._apply_one, _failed)
        self._flush()
        return results

    def _apply_one(self, command: bytes) -> bytes:
        try:
            fields = decode(command, self.settings)
        except UnknownToModel1:
            return UNKNOWN_KIND
        except CommandError as error:
            return encode_result(Status.MALFORMED, str(error))
        if fields[0] not in self._handlers:
            return UNKNOWN_KIND
        if fields[0] not in (Kind.OBSERVE, Kind.IMPORT):
            self._flush()
        return self._handlers[fields[0]](fields)

    def limit(self, most: int) -> None:
        """Limit the state to about `most` bytes (`node.machine.LargeMachine`)."""
        self._most = most
        self._state.limit(most)

    def _flush(self) -> None:
        """Record the collected interactions in the state, and learn from them."""
        if not self._users:
            return
        state = self._state
        compiled.observe(
            np.array(self._users, np.int64),
            np.array(self._items, np.int64),
            np.array(self._values, np.int64),
            int(not state.frozen),
            state.some("users", self._users),
            state.items,
            state.history,
            state.biases,
            state.ring,
            state.total,
            state.popularity,
            state.user_guard,
            state.item_guard,
            self._rule,
            state.counters,
            self._context,
            self._gradient,
        )
        self._users.clear()
        self._items.clear()
        self._values.clear()

    def _observe(self, fields: list[Any]) -> bytes:
        _, users, items, values = fields
        full = self._collect(users, items, values)
        if full:
            return full
        state = self._state
        recorded = int(state.counters[RECORDED]) + len(self._users)
        return encode_result(Status.OK, len(users), 0 if state.frozen else len(users), int(state.frozen), recorded)

    def _import(self, fields: list[Any]) -> bytes:
        _, source, first, users, items, values = fields
        imports = self._state.imports
        reached = imports.get(source, 0)
        if first != reached:  # these rows are recorded already, or earlier ones are missing
            return encode_result(Status.OK, 0, reached)
        if source not in imports:
            if len(imports) >= MAX_IMPORTS:
                return encode_result(
                    Status.FULL, f"the state counts the rows of {MAX_IMPORTS} imports already; nothing was changed"
                )
            full = self._too_large(len(source.encode()))
            if full:
                return full
        full = self._collect(users, items, values)
        if full:
            return full
        self._state.count_import(source, reached + len(users))
        return encode_result(Status.OK, len(users), reached + len(users))

    def _collect(self, users: list[Id], items: list[Id], values: list[int] | None) -> bytes | None:
        """Add interactions to those that `_flush` will record. Create unknown users and items. If there is no room for them,
        return the result FULL and change nothing; else return None."""
        state = self._state
        user_slots = state.user_slots.find(users)
        item_slots = state.item_slots.find(items)
        if -1 in user_slots or -1 in item_slots:
            full = self._no_room(users, items)
            if full:
                return full
        if -1 in item_slots:
            item_slots = _with_new(items, item_slots, state.add_item)
        if -1 in user_slots:
            user_slots = _with_new(users, user_slots, state.add_user)
        self._users += user_slots
        self._items += item_slots
        self._values += values if values is not None else [1] * len(users)
        return None

    def _item_slot(self, item: Id) -> int:
        """Return the slot of an item, which is added if unknown."""
        slot = self._state.item_slots.get(item)
        return self._state.add_item(item) if slot is None else slot

    def _delta(self, fields: list[Any]) -> bytes:
        _, table, rows, deltas = fields
        state = self._state
        slots = state.user_slots if table == Table.USER else state.item_slots
        for place, row in enumerate(rows):
            if row not in slots:
                what = "user" if table == Table.USER else "item"
                return encode_result(Status.UNKNOWN, f"row {place}: there is no {what} {row}; nothing was changed")
        found = slots.find(rows)
        target = state.some(("users", "items", "history", "biases")[table], found)
        target = target.reshape(len(target), -1)
        steps = np.array(deltas, np.int64).reshape(len(rows), -1)
        for slot, step in zip(found, steps, strict=True):
            state.touch(USERS if table == Table.USER else ITEMS, slot)
            target[slot] = np.clip(target[slot] + step, -LIMIT, LIMIT)
        return encode_result(Status.OK, len(rows))

    def _publish(self, fields: list[Any]) -> bytes:
        _, version, expected = fields
        conflict = self._conflict(expected)
        if conflict:
            return conflict
        if version in self._state.versions:
            return encode_result(Status.EXISTS, f"version {version!r} exists and never changes; choose a new name")
        full = self._too_large(self._state.publishing_takes())
        if full:
            return full
        dropped = self._state.publish(version)
        return encode_result(Status.OK, version, dropped)

    def _rollback(self, fields: list[Any]) -> bytes:
        _, version, expected = fields
        conflict = self._conflict(expected)
        if conflict:
            return conflict
        if version != LIVE and version not in self._state.versions:
            return encode_result(Status.UNKNOWN, self._no_version(version))
        self._state.serving = version
        return encode_result(Status.OK, version)

    def _conflict(self, expected: str | None) -> bytes | None:
        """Return the result CONFLICT if another version than `expected` is serving, else None."""
        serving = self._state.serving
        if expected is None or expected == serving:
            return None
        return encode_result(Status.CONFLICT, f"version {serving!r} is serving, not {expected!r}; nothing was changed")

    def _no_version(self, version: str) -> str:
        names = ", ".join([LIVE, *self._state.versions])
        return f"there is no version {show(version)}; there are: {names}"

    def _freeze(self, fields: list[Any]) -> bytes:
        changed = not self._state.frozen
        self._state.frozen = True
        return encode_result(Status.OK, int(changed))

    def _unfreeze(self, fields: list[Any]) -> bytes:
        changed = self._state.frozen
        self._state.frozen = False
        return encode_result(Status.OK, int(changed))

    def _upsert(self, fields: list[Any]) -> bytes:
        state = self._state
        rows = fields[1]
        titles = {item: title for item, _, title in rows if title is not None}
        longer = sum(len(title.encode()) - len((self.title(item) or "").encode()) for item, title in titles.items())
        full = self._no_room([], [row[0] for row in rows], longer)
        if full:
            return full
        before = state.item_count
        for item, bias, title in rows:
            slot = self._item_slot(item)
            if bias is not None:
                state.touch(ITEMS, slot)
                state.biases[slot] = bias
            if title is not None:
                state.set_title(slot, title)
        # From now on, the new items can be drawn as negative samples, even before anybody has interacted with them.
        state.counters[layout.KNOWN] = state.item_count
        return encode_result(Status.OK, state.item_count - before)

    def _no_room(self, users: list[Id], items: list[Id], more: int = 0) -> bytes | None:
        """Return the result FULL if there is too little room to create those users and items that do not exist yet, and to store
        `more` bytes. Else return None."""
        state, settings = self._state, self.settings
        new_ids = [
            {user for user, slot in zip(users, state.user_slots.find(users), strict=True) if slot < 0},
            {item for item, slot in zip(items, state.item_slots.find(items), strict=True) if slot < 0},
        ]
        new_users, new_items = map(len, new_ids)
        more += sum(len(identity.encode()) for ids in new_ids for identity in ids if type(identity) is str)
        for what, new, held, bound in (
            ("users", new_users, state.user_count, settings.max_users),
            ("items", new_items, state.item_count, settings.max_items),
        ):
            if held + new > bound:
                return encode_result(
                    Status.FULL, f"{new} new {what} do not fit: {held} of at most {bound} exist; nothing was changed"
                )
        return self._too_large(new_users * state.user_bytes + new_items * state.item_bytes + more)

    def _too_large(self, more: int) -> bytes | None:
        """Return the result FULL if the state would exceed its limit with `more` bytes. Else return None."""
        size = self._state.size()
        if more <= 0 or size + more <= self._most:
            return None
        return encode_result(Status.FULL, f"the state is limited to {self._most} bytes and takes {size}; nothing was changed")

    # ----------------------------------------------------------------------------------------------- queries

    def query(self, query: bytes) -> bytes:
        """Answer a query (`node.ranking.queries`). Raises QueryError."""
        wanted = decode_query(query)
        if wanted is None:
            return self._stats()
        if isinstance(wanted, Imported):
            rows: bytes = msgpack.packb(self._state.imports.get(wanted.source, 0))
            return rows
        if isinstance(wanted, Rows):
            return encode_rows(self._state, self._version(wanted.version)[1], wanted.table, wanted.first, wanted.details)
        return self._rank(wanted)

    def cheaper(self, query: bytes) -> bytes | None:
        """Return a query for popular items, which an overloaded node may answer instead, because it costs less. Returns None if
        popular items are no acceptable answer to this query (`node.machine.HasCheaperQueries`)."""
        try:
            wanted = decode_query(query)
        except QueryError:
            return None
        if not isinstance(wanted, Rank) or wanted.user is None or wanted.candidates is not None:
            return None
        if wanted.strict or wanted.exclude_seen or wanted.exclude or not wanted.fallback:
            return None
        return rank(None, wanted.k, version=wanted.version)

    def title(self, item: Id) -> str | None:
        """Return the title of an item, or None if the item is unknown."""
        slot = self._state.item_slots.get(item)
        return None if slot is None else self._state.titles[slot]

    def _stats(self) -> bytes:
        state = self._state
        data: bytes = msgpack.packb(
            {
                "users": state.user_count,
                "items": state.item_count,
                "recorded": int(state.counters[RECORDED]),
                "learned": int(state.counters[LEARNED]),
                "frozen": state.frozen,
                "serving": state.serving,
                "versions": list(state.versions),
                "model": 1,
                "revision": 0,
                "settings": {name: value for name, value in self.settings.to_table().items() if name != "static"},
                "hidden": 0,
            }
        )
        return data

    def _version(self, name: str) -> tuple[str, Version]:
        """Return (name, tables) of a version. `name` may be `serving`: the version that answers queries now. Raises QueryError if
        there is no such version."""
        state = self._state
        if name == SERVING:
            name = state.serving
        if name != LIVE and name not in state.versions:
            raise QueryError(self._no_version(name))
        return name, state.live() if name == LIVE else state.versions[name]

    def _rank(self, wanted: Rank) -> bytes:
        state = self._state
        name, version = self._version(wanted.version)
        user = None if wanted.user is None else state.user_slots.get(wanted.user)
        if user is None and wanted.strict:
            raise QueryError(f"user {show(wanted.user)} is unknown: nothing was observed of that user")
        identities, slots = state.candidates(wanted.candidates, wanted.has_text_candidates)
        if not state.counters[RECORDED]:
            source, scores = STATIC, self._static_scores(wanted.candidates)
        elif user is None or not self._knows(version, user):
            source, scores = POPULARITY, self._popularity_scores(slots)
        else:
            source, scores = MODEL, self._model_scores(user, slots, version)
        if wanted.exclude_seen and user is not None:
            self._leave_out_seen(user, wanted.candidates, slots, scores)
        size = min(wanted.k, len(scores))
        top_scores = np.empty(size, np.int64)
        top_items = np.empty(size, np.int64)
        filled = compiled.best(scores, identities, top_scores, top_items, size) if size else 0
        items: list[Id] = top_items[:filled].tolist()
        if state.item_texts or wanted.has_text_candidates:
            items = [state.item_id(code, wanted.candidates) for code in top_items[:filled].tolist()]
        answer: bytes = msgpack.packb((source, name, items, top_scores[:filled].tolist()))
        return answer

    def _knows(self, version: Version, user: int) -> bool:
        """Return whether a version can rank for a user: it has learned from interactions, or DELTA commands have set factors of
        the user, or factors that one of the user's last items adds."""
        if version.learned:
            return True
        total = int(self._state.total[user])
        last = (total - 1 - np.arange(min(total, self.settings.window))) % self.settings.history
        seen = self._state.ring[user, last]
        return bool(
            version.some("users", [user])[user : user + 1].any() or version.history[seen[seen < len(version.history)]].any()
        )

    def _model_scores(self, user: int, slots: Int64s, version: Version) -> Int64s:
        state = self._state
        scores: Int64s = np.empty(len(slots) or state.item_count, np.int64)
        tables = (version.some("users", [user]), version.items, version.history, version.biases)
        compiled.score(
            user, slots, len(version.items), self.settings.window, *tables, state.ring, state.total, scores, self._context,
            self._narrow_context,
        )  # fmt: skip
        return scores

    def _popularity_scores(self, slots: Int64s) -> Int64s:
        counts = self._state.popularity[: self._state.item_count]
        if not len(slots):
            return counts.copy()
        return np.where(slots < 0, UNKNOWN_SCORE, counts[slots])

    def _static_scores(self, candidates: list[Id] | None) -> Int64s:
        # Compare ids, not their codes: a text id has no code before its item exists.
        state, static = self._state, list(self.settings.static)
        if not static:  # the order of creation
            slots = np.arange(state.item_count) if candidates is None else np.array(state.item_slots.find(candidates), np.int64)
            return np.where(slots < 0, UNKNOWN_SCORE, state.item_count - slots)
        if candidates is not None:
            places = {item: len(static) - place for place, item in enumerate(static)}
            return np.array([places.get(item, UNKNOWN_SCORE) for item in candidates], np.int64)
        scores = np.full(state.item_count + 1, UNKNOWN_SCORE, np.int64)  # the last one is for unknown items
        scores[state.item_slots.find(static)] = np.arange(len(static), 0, -1)
        return scores[:-1]

    def _leave_out_seen(self, user: int, candidates: list[Id] | None, slots: Int64s, scores: Int64s) -> None:
        """Set the score of the items in the user's history to SKIP, so that they are not returned. `candidates`: None if `scores`
        are those of all items."""
        seen = self._seen(user)
        if candidates is None:
            scores[seen] = layout.SKIP
        else:
            scores[np.isin(slots, seen)] = layout.SKIP

    def _seen(self, user: int) -> Int32s:
        """Return the slots of the items in the user's history, in no particular order."""
        return self._state.ring[user, : min(int(self._state.total[user]), self.settings.history)]

    # ------------------------------------------------------------------------------ `node.machine.HasFormats`

    newest_format = FORMAT

    @property
    def format_in_use(self) -> int:
        """The oldest format of commands whose machines can have this state."""
        return FORMAT if getattr(self._state, "model", 1) > 1 else switching.MODEL_1_FORMAT

    def format_of(self, command: bytes) -> int:
        """Return the oldest format that has this well-formed command."""
        return switching.format_of(command)

    def begins_with(self, command: bytes) -> bool:
        """Return whether the command belongs to a later model than this one, which has neither users nor items yet."""
        return self.format_in_use < self.format_of(command) and not (self._state.user_count or self._state.item_count)

    # ------------------------------------------------------------------------------------ digest and snapshot

    def digest(self) -> bytes:
        """Return a 32-byte hash of the state."""
        return self._state.digest()

    def begin_digest(self) -> tuple[int, Callable[[int], bytes | None]]:
        """Begin to compute `digest` in portions (`node.machine.HasGradualDigest`)."""
        parts, digest = self._state.begin_digest()
        return parts, digest.advance

    def snapshot(self) -> list[bytes]:
        """Return the state as chunks of at most 1 MiB (`node.ranking.snapshots`)."""
        return self.freeze()()

    def freeze(self) -> Callable[[], list[bytes]]:
        """Return a function that returns the chunks of a snapshot of the state as it is now (`node.machine.LargeMachine`)."""
        chunks = self.freeze_lazily()
        return lambda: list(chunks())

    def freeze_lazily(self) -> Callable[[], Sequence[bytes]]:
        """Like `freeze`, but each chunk is made when it is asked for (`node.machine.HasLazySnapshots`)."""
        return partial(snapshots.write, Image(self._state))

    def restore(self, chunks: Sequence[bytes]) -> None:
        """Replace the state by a snapshot. Raises ValueError if the chunks are malformed or come from a machine with other
        settings; the old state then stays."""
        self.prepare_restore(chunks)()

    def prepare_restore(self, chunks: Sequence[bytes]) -> Callable[[], None]:
        """Do the work of `restore`, and return a function that replaces the state (`node.machine.HasLazySnapshots`)."""
        return partial(self._install, snapshots.read(chunks, self._first_settings))

    def _install(self, state: State) -> None:
        state.limit(self._most)
        self._state = state


def _with_new(ids: list[Id], slots: list[int], add: Callable[[Id], int]) -> list[int]:
    """Return `slots` after adding those of `ids` whose slot is -1."""
    new = {identity: add(identity) for identity in dict.fromkeys(one for one, slot in zip(ids, slots, strict=True) if slot < 0)}
    return [new[identity] if slot < 0 else slot for identity, slot in zip(ids, slots, strict=True)]


def _failed(error: str) -> bytes:
    return encode_result(Status.FAILED, f"the machine trips over this command ({error}); nothing was changed")
