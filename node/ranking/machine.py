"""The ranking machine: applies commands to the replicated ranking model, and answers queries from it. A *slot* is the row of a
user or an item in the model's tables. A published *version* is a copy of these tables that never changes. The *live* version is
the tables themselves."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any, Final

import msgpack
import numpy as np

from node.machine import LOCAL_ERRORS, QueryError, Usage, apply_each
from node.ranking import costs, switching
from node.ranking.answering import ranker
from node.ranking.answering.fallback import Fallback
from node.ranking.answering.imports import encode_listing
from node.ranking.answering.newcomers import Newcomers
from node.ranking.answering.rows import encode_hidden_ids, encode_rows
from node.ranking.arithmetic import layout
from node.ranking.arithmetic.layout import LEARNED, LIMIT, ONE, RECORDED
from node.ranking.commands import (
    FIRST_FORGETTING_KEY,
    FIRST_RULES_KEY,
    FORMAT,
    FORMAT_KEY,
    FORMAT_OF_RECORDS,
    LIVE,
    MAX_HIDDEN_IDS,
    MAX_IMPORTS,
    RULES_KEY,
    SERVING,
    TOO_MANY_IMPORTS,
    UNKNOWN_KIND,
    CommandError,
    Kind,
    Status,
    Table,
    UnknownToModel1,
    decode,
    decode_result,
    encode_result,
    show,
)
from node.ranking.compiling import compiled
from node.ranking.compiling.groups import Group
from node.ranking.ids import Id
from node.ranking.learning import inherited_counts, runs
from node.ranking.learning.admission import Admission, unknown
from node.ranking.learning.learner import FADED_VOTES, VOTES, Learner, VoteCount
from node.ranking.learning.surge import Surge
from node.ranking.model import forgetting, import_counts, import_records, recent, regulars, snapshots
from node.ranking.model.columns import ITEMS, USERS, bytes_of_rows
from node.ranking.model.state import VACANT, Image, State
from node.ranking.model.versions import Version
from node.ranking.queries import (
    INHERITED_KEY,
    LATER_FORGETTING_KEY,
    LATER_RULES_KEY,
    HiddenIds,
    ImportListing,
    ImportProgress,
    Phase,
    Rank,
    Ranking,
    Rows,
    decode_query,
    decode_ranking,
    encode_ranking,
    rank,
    source_key,
)
from node.ranking.removal import turnover
from node.ranking.removal.expiry import EXPIRED
from node.ranking.removal.turnover import Turnover
from node.ranking.settings import FIXED, FORGETTING_KEY, STEADY_FORGETTING, RankingSettings
from node.ranking.tables import lists

_ROW_BYTES: Final = 8
"""Bytes of an interaction with integer ids in a command."""
PRODUCTS_A_TURN: Final = 16_000_000
"""Scoring an item takes a product for each factor. With fewer than 16, its other parts take most of the time."""
KEPT_SHARE: Final = 16
KEPT_BYTES: Final = 8 << 20
"""An import slows down while the undo logs take more than the state's size divided by `KEPT_SHARE`, and more than `KEPT_BYTES`.
The bound is low because the logs go on growing after that, only more slowly."""


_NOT_OF_MODEL_1: Final = range(Kind.CONFIGURE + 1, Kind.RESET + 1)
_INTERACTIONS: Final = frozenset({Kind.OBSERVE, Kind.IMPORT, Kind.OBSERVE_SIGNED, Kind.IMPORT_SIGNED})
_MALFORMED: Final = encode_result(Status.MALFORMED, "this is no valid command of any kind that model 2 knows")
"""Results are part of the state. With this one, the wording of `check` may change."""
_NEEDS_RULES_3: Final = encode_result(Status.CONFLICT, "inherited counts need the rules 3 of model 3; nothing was changed")
_COLUMNS: Final = {Table.USER: "users", Table.ITEM: "items", Table.HISTORY: "history", Table.BIAS: "biases"}
# Keys of `State.extra`: how often the settings were set, and how many items are hidden.
_REVISION, _HIDDEN = "revision", "hidden"


class RankingMachine:
    """The ranking model. Implements the protocols `Machine`, `LargeMachine` and `HasCheaperQueries` of `node.machine`. All
    arithmetic uses integers, so all replicas have the same state. The state does not depend on how interactions are grouped into
    commands, only on their order, until the model is full."""

    block_bytes = 4 << 10
    """Maximum bytes of commands in a log entry. That is at most 2,000 interactions, and usually 500. Other commands count for
    more than their length (`node.ranking.costs`)."""

    def __init__(self, settings: RankingSettings | None = None) -> None:
        compiled.load()  # now, because no turn of a node may wait for the compiler
        self.settings = settings if settings is not None else RankingSettings()
        """The settings of model 1. Those of model 2 are part of the state."""
        self._surge = Surge()
        self._vote_count = VoteCount()
        self._use(State(self.settings))
        self._handlers: dict[int, Callable[[list[Any]], bytes]] = {
            Kind.OBSERVE: self._observe,
            Kind.DELTA: self._delta,
            Kind.PUBLISH: self._publish,
            Kind.ROLLBACK: self._rollback,
            Kind.FREEZE: self._freeze,
            Kind.UNFREEZE: self._unfreeze,
            Kind.UPSERT: self._upsert,
            Kind.IMPORT: self._import,
            Kind.CONFIGURE: self._configure,
            Kind.OBSERVE_SIGNED: self._observe,
            Kind.IMPORT_SIGNED: self._import,
            Kind.HIDE: self._hide,
            Kind.DELETE: self._delete,
            Kind.FORGET: self._forget,
            Kind.SET: self._set,
            Kind.RESET: self._rollback,
            Kind.NOTE_IMPORT: self._note_import,
            Kind.RETITLE: self._retitle,
            Kind.INHERIT: self._inherit,
            Kind.COUNTS: self._counts,
        }

    def _use(self, state: State, present: Turnover | None = None) -> None:
        """Use another state, or the same one with other settings. `present`: its `Turnover`, if it has one yet."""
        self._state = state
        self._turnover = turnover.of(state, present)
        """None before the rules 3."""
        self._learner = Learner(state, self._vote_count, self._turnover)
        self._ranker = ranker.Ranker(state, self.settings.static)
        self._newcomers = Newcomers(state, self._turnover.latest_items if self._turnover else (), self._ranker)
        self.fallback = Fallback(state, self._popular)
        self._admission = Admission(state, self._turnover, self._learner, self.fallback, self._surge)

    # ---------------------------------------------------------------------------------------------- commands

    def check(self, command: bytes) -> str | None:
        """Return None if the command is well formed, else what is wrong, where, and how to correct it."""
        try:
            decode(command)
        except CommandError as error:
            return str(error)
        return None

    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        """Apply commands in order and return one result for each (`commands.decode_result` reads it). A malformed command raises
        no error; its result says what is wrong."""
        self._state.work()
        self.fallback.state_changes()
        results: list[bytes] = []
        if len(commands) > 1 and self._admission.can_join():
            for run in runs.split(commands):
                joined = self._observe_run(run)
                remaining = run.commands[len(joined) :]
                results += joined + apply_each(remaining, self._apply_one, _failed)
        else:
            results = apply_each(commands, self._apply_one, _failed)
        self._learner.flush()
        self._ranker.follow_changes()
        return results

    def _observe_run(self, run: runs.Run) -> list[bytes]:
        """Apply a run of short OBSERVE commands as if it were one command. Returns the results of those at its beginning that
        were applied. The caller must apply the remaining ones one by one. For example, a run that does not fit as a whole has no
        effect here, though some of its commands may fit."""
        if not run.sizes or not self._admission.can_join():  # an earlier command may have changed the settings
            return []
        recorded, bug = self._recorded(), ""
        try:
            self._admission.collect(run.users, run.items, run.values)
        except LOCAL_ERRORS:
            raise
        except Exception as error:
            bug = type(error).__name__
        # A run may be collected in portions. Those before a bug are recorded, and must not be applied again.
        reached, results = self._recorded(), []
        for size in run.sizes:
            if recorded >= reached:
                break
            recorded += size
            if recorded <= reached:
                results.append(self._observed(size, recorded))
            else:  # the bug came in the middle of this command
                results.append(_failed(bug))
        return results

    def _apply_one(self, command: bytes) -> bytes:
        try:
            fields = decode(command)
        except UnknownToModel1:
            return UNKNOWN_KIND if self._state.model == 1 else _MALFORMED
        except CommandError as error:
            return encode_result(Status.MALFORMED, str(error))
        if self._state.model == 1 and fields[0] in _NOT_OF_MODEL_1:
            return UNKNOWN_KIND
        if fields[0] not in _INTERACTIONS:
            self._learner.flush()
        return self._handlers[fields[0]](fields)

    def cost(self, commands: Sequence[bytes]) -> int:
        """Return about how many interactions take as long as these commands (`node.machine.HasCostlyCommands`)."""
        return sum(len(command) // _ROW_BYTES or 1 for command in commands) + self.extra_bytes(commands) // _ROW_BYTES

    def is_bulk(self, commands: Sequence[bytes]) -> bool:
        """Return whether these commands are part of an import (`node.machine.HasBulkCommands`)."""
        return costs.are_imports(commands)

    def erases(self, commands: Sequence[bytes]) -> bool:
        """Return whether one of these commands forgets users (`node.machine.HasErasingCommands`). Model 1 cannot."""
        return self._state.model > 1 and costs.forget_anybody(commands)

    def keeps_too_much(self) -> bool:
        """Return whether the undo logs have outgrown their share of the memory (`node.machine.KeepsOldCopies`)."""
        kept = sum(table.kept_bytes() for table in self._state.tables.values())
        return kept > max(KEPT_BYTES, self._state.size() // KEPT_SHARE)

    def extra_bytes(self, commands: Sequence[bytes]) -> int:
        """Return for how many bytes these commands count in addition to their length (`node.machine.HasSlowCommands`)."""
        return costs.extra_bytes(commands, self._state, self.block_bytes)

    def limit(self, most: int) -> None:
        """Limit the state to about `most` bytes (`node.machine.LargeMachine`)."""
        self._state.limit(most)

    def _observe(self, fields: list[Any]) -> bytes:
        _, users, items, values = fields
        return self._admission.collect(users, items, values) or self._observed(len(users), self._recorded())

    def _recorded(self) -> int:
        """Return the number of all interactions, including those that are collected but not learned yet."""
        return int(self._state.counters[RECORDED]) + len(self._learner.users)

    def _observed(self, count: int, recorded: int) -> bytes:
        """Return the result of a command with `count` interactions, after which the model has `recorded` in all."""
        frozen = self._state.frozen
        return encode_result(Status.OK, count, 0 if frozen else count, int(frozen), recorded)

    def _import(self, fields: list[Any]) -> bytes:
        _, source, first, users, items, values = fields
        reached = self._state.imported(source)
        if first != reached:  # these rows are recorded already, or earlier ones are missing
            return encode_result(Status.OK, 0, reached)
        full = self._no_room_for_source(source) or self._admission.collect(users, items, values)
        if full:
            return full
        self._state.count_import(source, reached + len(users))
        return encode_result(Status.OK, len(users), reached + len(users))

    def _no_room_for_source(self, source: str) -> bytes | None:
        """Return the result FULL if the state cannot count the rows of a source. Else return None."""
        state = self._state
        if state.model > 2:
            more = 0 if source in state.import_counts else import_counts.SOURCE_BYTES
            return self._admission.too_large(more, can_expire=True)
        if source in state.imports:
            return None
        if len(state.imports) >= MAX_IMPORTS:
            return TOO_MANY_IMPORTS
        return self._admission.too_large(len(source.encode()))

    def _note_import(self, fields: list[Any]) -> bytes:
        _, source, record, expected = fields
        state, key = self._state, source_key(source)
        present = len(state.import_records or ())
        if expected != present:
            return encode_result(Status.CONFLICT, f"there are {present} records of imports, not {expected}; nothing was changed")
        more = import_records.bytes_of(key, record) + import_counts.SOURCE_BYTES
        full = self._no_room_for_source(source) or self._admission.make_room_for_bytes(more)
        if full:
            return full

        is_switch = state.import_records is None
        state.use_records().append(key, record)
        state.count_import(source, state.imported(source))  # a count of 0 tells an import that has begun from one that was reset
        return encode_result(Status.OK, present + 1, int(is_switch))

    def _retitle(self, fields: list[Any]) -> bytes:
        _, items, titles, replaces = fields
        rows = []
        for item, title in zip(items, titles, strict=True):
            present = self.title(item)
            if present is not None and present != title and (replaces or not present):
                rows.append([item, None, title])
        if rows and not decode_result(result := self._upsert([Kind.UPSERT, rows])).ok:
            return result
        self._state.use_records()
        return encode_result(Status.OK, len(rows))

    def _delta(self, fields: list[Any]) -> bytes:
        _, table, rows, deltas = fields
        state = self._state
        slots = state.user_slots if table == Table.USER else state.item_slots
        for place, row in enumerate(rows):
            if row not in slots:
                what = "user" if table == Table.USER else "item"
                return encode_result(Status.UNKNOWN, f"row {place}: there is no {what} {row}; nothing was changed")
        width = len(deltas) // len(rows)
        # Rows as long as those of model 1 have always been filled up with zeros. No log of format 3 has any others.
        if table != Table.BIAS and width != self.settings.factors:
            if width != state.settings.factors:
                return self._other_width(width)
            if state.model < 3:
                return encode_result(Status.CONFLICT, f"a DELTA with {width} factors needs model 3; nothing was changed")
        return self._too_wide(rows, deltas) or self._write(table, slots.find(rows), deltas, add=True)

    def _set(self, fields: list[Any]) -> bytes:
        _, table, rows, values, add = fields
        kind = USERS if table == Table.USER else ITEMS
        found = self._too_wide(rows, values) or self._admission.slots_to_write(kind, rows)
        if isinstance(found, bytes):
            return found
        slots, new = found
        self._write(table, slots, values, add=add)
        return encode_result(Status.OK, len(rows), new)

    def _inherit(self, fields: list[Any]) -> bytes:
        _, interactions, phase = fields
        if self._turnover is None:
            return _NEEDS_RULES_3
        self._state.use_records()
        inherited_counts.begin(self._state, interactions, phase)
        return encode_result(Status.OK)

    def _counts(self, fields: list[Any]) -> bytes:
        _, ids, counts, votes = fields
        if self._turnover is None:
            return _NEEDS_RULES_3
        self._state.use_records()
        if votes is None:
            return encode_result(Status.OK, inherited_counts.set_users(self._turnover, ids, counts))
        return encode_result(Status.OK, inherited_counts.set_items(self._turnover, ids, counts, votes))

    def _too_wide(self, rows: list[Id], values: list[int]) -> bytes | None:
        """Return the result CONFLICT if there are more values for each row than the model has factors, else None."""
        width = len(values) // len(rows)
        return None if width <= self._state.settings.factors else self._other_width(width)

    def _other_width(self, width: int) -> bytes:
        factors = self._state.settings.factors
        return encode_result(
            Status.CONFLICT, f"these rows have {width} factors, but the model has {factors}; nothing was changed"
        )

    def _write(self, table: Table, slots: list[int], values: list[int], *, add: bool) -> bytes:
        """Replace rows of the live version by `values`, or add these to them. Missing factors are zero. Returns the result OK."""
        target = self._state.some(_COLUMNS[table], slots)
        target = target.reshape(len(target), -1)
        given = np.zeros((len(slots), target.shape[1]), np.int64)
        given[:, : len(values) // len(slots)] = np.array(values, np.int64).reshape(len(slots), -1)
        for slot, row in zip(slots, given, strict=True):
            self._state.touch(USERS if table == Table.USER else ITEMS, slot)
            target[slot] = np.clip(target[slot] + row, -LIMIT, LIMIT) if add else row
        if table in (Table.ITEM, Table.BIAS):
            self._state.mark_trained(slots)
        return encode_result(Status.OK, len(slots))

    def _publish(self, fields: list[Any]) -> bytes:
        _, version, expected = fields
        conflict = self._conflict(expected)
        if conflict:
            return conflict
        if version in self._state.versions:
            return encode_result(Status.EXISTS, f"version {version!r} exists and never changes; choose a new name")
        full = self._admission.too_large(self._state.publishing_takes())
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
        if fields[0] == Kind.RESET:
            state, published = self._state, self._state.versions[version]
            state.reset(published)
            state.import_counts.reset(version)
            self._surge.clear()
            regulars.clear(state.extra)
            state.counters[LEARNED], state.extra[recent.CLOCK] = published.learned, recent.clock(published)
            if state.can_forget:
                forgetting.reset(state.extra, published)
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
        found = self._admission.slots_to_write(ITEMS, [row[0] for row in rows], longer)
        if isinstance(found, bytes):
            return found
        slots, new = found
        for slot, (_, bias, title) in zip(slots, rows, strict=True):
            if bias is not None:
                state.touch(ITEMS, slot)
                state.biases[slot] = bias
                state.mark_trained([slot])
            if title is not None:
                state.set_title(slot, title)
        if titles:
            self._newcomers.items_have_new_titles(slots)
        return encode_result(Status.OK, new)

    def _configure(self, fields: list[Any]) -> bytes:
        _, settings, expected, named, others = fields
        state = self._state
        model, revision = state.model, state.extra.get(_REVISION, 0)
        if expected is not None and expected != revision:
            return encode_result(Status.CONFLICT, f"the settings have revision {revision}, not {expected}; nothing was changed")
        for name in FIXED if state.user_count or state.item_count else ():
            value = getattr(state.settings, name, None)
            if value is not None and value != getattr(settings, name):
                text = f"{name} is {value}, and can be changed only while there are no users and no items; nothing was changed"
                return encode_result(Status.CONFLICT, text)
        if named is None:
            named = 3 if model == 1 else model
        new_model = max(model, named)
        if RULES_KEY in others and new_model < 3:
            return encode_result(Status.CONFLICT, f"later rules need model 3, not model {new_model}; nothing was changed")
        earlier, earlier_rules = state.settings, state.rules
        earlier_forgetting = self._forgetting_after(None)
        wanted_rules = 1
        if RULES_KEY in others:
            wanted_rules = others[RULES_KEY]
        elif model < 3 <= new_model:
            wanted_rules = others.get(FIRST_RULES_KEY, 1)
        rules = max(earlier_rules, wanted_rules)
        if settings.expire and rules < 3:
            return encode_result(Status.CONFLICT, f"expire needs the rules 3, not the rules {rules}; nothing was changed")
        wanted_forgetting = settings.forgetting
        if wanted_forgetting is None and model < 3 <= new_model:
            wanted_forgetting = others.get(FIRST_FORGETTING_KEY)
        if wanted_forgetting and rules < 3:
            return encode_result(Status.CONFLICT, f"forgetting needs the rules 3, not the rules {rules}; nothing was changed")
        settings = replace(settings, forgetting=self._forgetting_after(wanted_forgetting))
        # The few bytes that the rules 3 add to each row are never refused, because these rules are a way out of a full model.
        user_bytes, item_bytes = bytes_of_rows(settings, new_model, earlier_rules)
        full = self._admission.too_large(
            state.user_count * (user_bytes - state.user_bytes) + state.item_count * (item_bytes - state.item_bytes)
        )
        if full:
            return full
        state.switch(settings, new_model, rules)
        state.keep_settings(earlier)
        if model < 3 <= new_model:
            state.assign("taught", state.total[: state.user_count])
        if model == 1:
            state.extra[recent.CLOCK], first = recent.from_counts(state.popularity[: state.item_count], settings)
            state.assign("recent", first)
            state.extra |= dict.fromkeys((_HIDDEN, *VACANT.values()), 0)
        if earlier_rules < 3 <= rules:
            turnover.begin(state)
        if settings.forgetting == STEADY_FORGETTING and earlier_forgetting != STEADY_FORGETTING:
            forgetting.begin_measuring(state.extra)
        if FORMAT_KEY in others:
            state.use_records()
        state.extra[_REVISION] = revision + 1
        self._use(state, self._turnover)
        return encode_result(Status.OK, model, revision + 1)

    def _forgetting_after(self, wanted: int | None) -> int | None:
        """Return the setting `forgetting` after a command that gives it this value. None leaves it as it is."""
        state = self._state
        if not state.can_forget:
            return wanted or None  # with 0, the snapshot keeps its format and its digest
        return state.settings_of(state.live()).forgetting if wanted is None else wanted

    def _hide(self, fields: list[Any]) -> bytes:
        state = self._state
        items, wanted = list(dict.fromkeys(fields[1])), layout.HIDDEN if fields[2] else 0
        slots = state.item_slots.find(items)
        unused = []
        if state.model > 2:
            unused = [item for item in unknown(items, slots) if (item in state.hidden_ids) != bool(wanted)]
        full = self._no_room_to_hide(unused) if wanted else None
        if full:
            return full
        for item in unused:
            if wanted:
                state.hidden_ids.put(state.hidden_ids.rows, item)
            else:
                state.hidden_ids.remove(item)
        self.fallback.items_are_withdrawn()
        changing = [slot for slot in slots if slot >= 0 and state.hidden[slot] != wanted]
        for slot in changing:
            state.touch(ITEMS, slot)
            state.hidden[slot] = wanted
        if not wanted:
            self._newcomers.items_are_unhidden(changing)
        if self._turnover:
            idleness, rows = self._turnover.idleness[ITEMS], np.array(changing, np.int64)
            idleness.note_uses(rows, interactions=False)  # or an item that was hidden for long would expire at once
            idleness.let_expire(rows, can_expire=not wanted)
        changed = len(changing) + len(unused)
        state.extra[_HIDDEN] += changed if wanted else -changed
        return encode_result(Status.OK, changed, slots.count(-1))

    def _no_room_to_hide(self, unused: list[Id]) -> bytes | None:
        """Return the result FULL if these ids, which are no items, cannot be hidden. Else return None."""
        held = len(self._state.hidden_ids)
        if unused and held + len(unused) > MAX_HIDDEN_IDS:
            # Results are part of the state, so the words of the rules 1 must stay.
            advice = "before their first use; unhide or delete" if self._state.rules < 2 else "without being items; unhide"
            return encode_result(
                Status.FULL,
                f"{held} of at most {MAX_HIDDEN_IDS} ids are hidden {advice} some, or"
                " make items of them by giving them titles; nothing was changed",
            )
        return self._admission.too_large(lists.bytes_of(unused))

    def _delete(self, fields: list[Any]) -> bytes:
        state, items = self._state, list(dict.fromkeys(fields[1]))
        known = _known(items, state.item_slots.find(items))
        hidden = [item for item, slot in known.items() if state.hidden[slot] == layout.HIDDEN]
        self._admission.remove_items(list(known))
        if state.model > 2:
            # A job that sends the same deletions again and again must not push other ids out.
            remembered = zip(items, state.were_deleted(items), strict=True)
            state.remember_deleted([item for item, is_remembered in remembered if item in known or not is_remembered])
        if state.rules >= 2:  # only HIDE lets a hidden id in again
            for item in hidden:
                state.hidden_ids.put(state.hidden_ids.rows, item)
        else:
            state.extra[_HIDDEN] -= len(hidden)
            for item in items:
                if item in state.hidden_ids:
                    state.hidden_ids.remove(item)
                    state.extra[_HIDDEN] -= 1
        self._admission.sweep_for(items)
        return encode_result(Status.OK, len(known), len(items) - len(known))

    def _forget(self, fields: list[Any]) -> bytes:
        state, users = self._state, list(dict.fromkeys(fields[1]))
        known = _known(users, state.user_slots.find(users))
        self._admission.remove_users(list(known))
        self._admission.sweep_for(users)
        return encode_result(Status.OK, len(known), len(users) - len(known))

    # ----------------------------------------------------------------------------------------------- queries

    def query(self, query: bytes) -> bytes:
        """Answer a query (`node.ranking.queries`). Raises QueryError."""
        wanted = decode_query(query)
        if wanted is None:
            return self._stats()
        if isinstance(wanted, ImportProgress):
            rows: bytes = msgpack.packb(self._state.imported(wanted.source))
            return rows
        if isinstance(wanted, ImportListing):
            return encode_listing(self._state, wanted)
        if isinstance(wanted, Rows):
            return encode_rows(self._state, self._version(wanted.version)[1], wanted.table, wanted.first, wanted.details)
        if isinstance(wanted, HiddenIds):
            return encode_hidden_ids(self._state, wanted.stop)
        if isinstance(wanted, Phase):
            phase: bytes = msgpack.packb(recent.phase(self._version(wanted.version)[1]))
            return phase
        (ranking,) = self.rank_each(wanted, (wanted.user,))
        return encode_ranking(ranking)

    def query_together(self, queries: Iterator[bytes]) -> list[bytes]:
        """Answer queries that differ only in their users, with one pass over a large catalogue (`node.machine.SharesQueries`)."""
        if self._state.item_count < ranker.SKETCHED_ITEMS:
            return []
        wanted = decode_query(next(queries, b""))
        if not isinstance(wanted, Rank):
            return []
        together = self._ranker.users_together(wanted, self._version(wanted.version)[1])
        if together < 2:
            return []
        users = [wanted.user]
        for query in islice(queries, together - 1):
            other = decode_query(query)
            if not isinstance(other, Rank) or replace(other, user=wanted.user) != wanted:
                break
            users.append(other.user)
        return [encode_ranking(ranking) for ranking in self.rank_each(wanted, users)]

    def rank_each(self, wanted: Rank, users: Iterable[Id | None]) -> Iterator[Ranking]:
        """Yield the answer to a decoded query for each of `users`, who count instead of its own user. Their ids must have the
        stored form (`node.ranking.ids`). Nothing may be applied meanwhile. Several users may be taken before the first
        is answered. Raises QueryError."""
        answering = self._newcomers if wanted.new_items else self._ranker
        return answering.rank(wanted, users, *self._version(wanted.version))

    def cheaper(self, query: bytes) -> bytes | None:
        """Return a query for popular items, which an overloaded node may answer instead, because it costs less. Returns None if
        popular items are no acceptable answer to this query (`node.machine.HasCheaperQueries`)."""
        try:
            wanted = decode_query(query)
            return self.fallback.query_instead_of(wanted) if isinstance(wanted, Rank) else None
        except QueryError:
            return None

    def _popular(self, k: int, version: str) -> list[Id]:
        return decode_ranking(self.query(rank(None, k, version=version))).items

    def queries_a_turn(self) -> int:
        """Return how many rankings of all items fit into a turn (`node.machine.HasCostlyQueries`)."""
        state = self._state
        scored = state.alive(ITEMS) if state.is_sparse() else state.item_count
        return PRODUCTS_A_TURN // (max(scored, 1) * max(state.settings.factors, 16))

    def surge_percent(self, now: int) -> int:
        """Return the level of `node.ranking.learning.surge` (`node.machine.WatchesSurges`)."""
        return self._surge.percent(now)

    def faded_votes(self) -> tuple[int, int]:
        """Return the votes that the rule against floods has taken away in this process, and all votes before that rule
        (`node.machine.FadesVotes`)."""
        return self._vote_count.faded // ONE, self._vote_count.votes // ONE

    def usage_of_limits(self) -> dict[str, Usage]:
        """Return the users, items and bytes with their limits (`node.machine.ReportsUsage`)."""
        return self._admission.usage()

    def title(self, item: Id) -> str | None:
        """Return the title of an item, or None if the item is unknown."""
        slot = self._state.item_slots.get(item)
        return None if slot is None else self._state.titles[slot]

    def _stats(self) -> bytes:
        state = self._state
        later = {}
        if state.rules >= 2:
            # Later rules have a key of their own (`LATER_RULES_KEY`).
            later = {RULES_KEY: 2} | {key: state.extra.get(key, 0) // ONE for key in (VOTES, FADED_VOTES)}
        if state.rules >= 3:
            later |= {LATER_RULES_KEY: state.rules} | {key: state.extra.get(key, 0) for key in EXPIRED.values()}
        if INHERITED_KEY in state.extra:
            later[INHERITED_KEY] = state.extra[INHERITED_KEY]
        settings = {name: value for name, value in state.settings.stored_table().items() if name != "static"}
        if state.can_forget:
            value = settings.pop(FORGETTING_KEY)  # `queries.decode_stats` says why
            later[LATER_FORGETTING_KEY if value == STEADY_FORGETTING else FORGETTING_KEY] = value
        data: bytes = msgpack.packb(
            {
                "users": state.alive(USERS),
                "items": state.alive(ITEMS),
                "recorded": int(state.counters[RECORDED]),
                "learned": int(state.counters[LEARNED]),
                "frozen": state.frozen,
                "serving": state.serving,
                "versions": list(state.versions),
                "model": state.model,
                "revision": state.extra.get(_REVISION, 0),
                "settings": settings,
                "hidden": state.extra.get(_HIDDEN, 0),
                "bytes": state.size(),
                **later,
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

    # ------------------------------------------------------------------------------ `node.machine.HasFormats`

    newest_format = FORMAT

    @property
    def format_in_use(self) -> int:
        """The oldest format of commands whose machines can have this state."""
        return self.model_format if self._state.import_records is None else FORMAT_OF_RECORDS

    @property
    def model_format(self) -> int:
        """The oldest format of commands that has this model, its rules and its settings (`node.machine.HasModels`)."""
        if forgetting.has_speeds(self._state.extra):
            return switching.FORMAT_OF_STEADY_FORGETTING
        if self._state.can_forget:
            return switching.FORMAT_OF_FORGETTING
        return switching.FORMAT_OF_RULES.get(self._state.rules) or switching.FORMAT_OF_MODEL[self._state.model]

    def format_of(self, command: bytes) -> int:
        """Return the oldest format that has this well-formed command."""
        return switching.format_of(command, self.settings)

    def begins_with(self, command: bytes) -> bool:
        """Return whether the command belongs to a later model, and this machine still has model 1 and neither users nor items."""
        state = self._state
        return state.model == 1 and not (state.user_count or state.item_count) and self.format_in_use < self.format_of(command)

    # ------------------------------------------------------------------------------------ digest and snapshot

    def digest(self) -> bytes:
        """Return a 32-byte hash of the state."""
        return self._state.digest()

    def begin_digest(self) -> tuple[int, Callable[[int], bytes | None]]:
        """Begin to compute `digest` in portions (`node.machine.HasGradualDigest`)."""
        parts, digest = self._state.begin_digest()
        return parts, digest.advance

    def snapshot(self) -> list[bytes]:
        """Return the state as chunks of at most 1 MiB (`node.ranking.model.snapshots`)."""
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
        state = snapshots.read(chunks, self.settings)
        if state.model == 1:
            compiled.load(Group.FIRST_MODEL)
        return partial(self._install, state, turnover.of(state))

    def _install(self, state: State, prepared: Turnover | None) -> None:
        state.limit(self._state.most_bytes)
        self._use(state, prepared)


def _known(ids: list[Id], slots: list[int]) -> dict[Id, int]:
    """Return id -> slot for those of `ids` whose slot is not -1."""
    return {identity: slot for identity, slot in zip(ids, slots, strict=True) if slot >= 0}


def _failed(error: str) -> bytes:
    return encode_result(Status.FAILED, f"the machine trips over this command ({error}); nothing was changed")
