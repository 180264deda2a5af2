"""The state of the ranking machine: the tables of the model, and published versions of them.

A *slot* is the position of a user or an item in the tables. Slots are assigned in log order, so they are the same on every
replica. With the rules 3, they are used again (`node.ranking.removal.turnover`). A *code* is an integer that stands for an id
(`node.ranking.ids`). The tables have room for more rows than are in use; this capacity is not part of the state.

A row must be *touched* before it is changed (`node.ranking.tables.store`)."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

import numpy as np

from node.ranking.arithmetic import layout
from node.ranking.arithmetic.layout import BLOCK, LAST_PAGE, PAGE_ITEMS, SLOT, Int32s, Int64s
from node.ranking.commands import LIVE, RULES_KEY
from node.ranking.compiling import compiled
from node.ranking.ids import FIRST_TEXT, Id
from node.ranking.model import deletions, digests, import_records, regulars
from node.ranking.model.columns import (
    BIRTHS,
    BLOCK_ROWS,
    BY_NAME,
    COLUMNS,
    DELETIONS,
    ITEMS,
    LIVING,
    NEIGHBOURS,
    PAGES,
    TABLES_OF,
    USERS,
    Column,
    bytes_of_rows,
    can_forget,
)
from node.ranking.model.digests import BlockHashes, FrozenTable, Gradual, Steps
from node.ranking.model.import_counts import ImportCounts
from node.ranking.model.import_records import ImportRecords
from node.ranking.model.versions import FrozenVersion, PublishedVersion, Version
from node.ranking.settings import OF_A_VERSION, ModelSettings, RankingSettings
from node.ranking.tables.lists import FrozenList, IdList
from node.ranking.tables.slots import Slots, Texts, Titles
from node.ranking.tables.store import PORTION_BYTES, Array, FrozenColumn, Table, Values, with_room, zeros

MODEL_KEY: Final = "model"
"""From model 3 on, `State.extra` has the number of the model under this key. So a version tells which model published it."""
_KEPT_SETTINGS: Final = "kept_settings"
"""With the rules 2, the key of `State.extra` with version -> its values of the settings OF_A_VERSION. They are not in the
version's own `extra`, because a version of model 1 has none."""
_KEPT_COUNTS: Final = "kept_counts"
"""With the rules 3, the key of `State.extra` with version -> [latest birth of a user, of an item, its `catalogue_size`]."""
VACANT: Final = {USERS: "forgotten", ITEMS: "deleted"}
"""From model 2 on, the keys of `State.extra` with the number of rows whose user or item was removed."""
NEWEST: Final = {USERS: "newest_user", ITEMS: "newest_item"}
"""With the rules 3, the keys of `State.extra` with the latest births."""
NEXT_DELETED: Final = "next_deleted"
"""The key of `State.extra` with the row that the next deleted id takes."""
MAX_DELETED_IDS: Final = 100_000
"""Model 3 remembers the ids of so many of the latest deletions. This is part of the log's meaning."""
_ONLY_LIVE: Final = (_KEPT_SETTINGS, _KEPT_COUNTS, regulars.LATEST)
"""The keys of `State.extra` whose values are large, and of no use to a published version."""

PAGES_SHARE: Final = 4
"""The lists of seen items may take the limit on the state's size divided by this, in addition to that limit. A page is taken
when an interaction is learned, which is too late to refuse the command."""
ALL_ITEMS: Int64s = np.zeros(0, np.int64)
"""An empty array, which is used instead of a list of slots to mean all items."""
_NO_BIRTHS: Final = np.zeros(0, np.int64)
"""An empty array in place of the births tells a compiled loop that it need not check them."""
FIRST_UNKNOWN: Final = 1 << 60
"""Codes from here on stand for unknown items with text ids: FIRST_UNKNOWN + the item's place among the candidates of a query."""
_RANKED_WHOLE: Final = ("recent", "untrained", "strength_epochs", "biases", "items")
"""The columns of which a ranking may read all rows. A new version copies them first."""
_COPY_COST: Final = 4
"""Copying takes up to this many times as long as hashing, because the kernel has to provide each page."""
_ITEM_STREAM: Final = 1
"""Added to the seed for the initial values of items, so that they use other random numbers than the negative samples."""


class Image:
    """A state as it is now, which any thread can read later. If it is not `whole`, it serves only for a digest."""

    def __init__(self, state: State, whole: bool = True) -> None:
        self.model = state.model
        self.rules = state.rules
        self.settings = state.settings
        self.counters: Int64s = state.counters.copy()
        self.frozen = state.frozen
        self.serving = state.serving
        self.imports = list(state.imports.items())
        self.extra = _copy_of(state.extra)
        self.lists: dict[str, FrozenList] = {}
        """By their names in a snapshot."""
        if self.model > 2:
            self.lists = {"deleted_id": state.deleted_ids.freeze(), "hidden_id": state.hidden_ids.freeze()}
            self.lists |= state.import_counts.freeze(state.versions)
        if state.import_records is not None:
            self.lists[import_records.NAME] = state.import_records.freeze()
        self.pool: list[int] = state.pool[: layout.MAX_PAGE].tolist()
        self.versions = {name: FrozenVersion(version, whole) for name, version in state.versions.items()}
        self.titles = state.titles.copy()
        self.user_texts = state.user_texts.copy()
        self.item_texts = state.item_texts.copy()
        texts = {USERS: [self.user_texts] if self.user_texts else [], ITEMS: [self.titles]}
        texts[ITEMS] += [self.item_texts] if self.item_texts or self.model > 1 else []
        if self.model > 1:
            texts[USERS] = [self.user_texts]
        state.count_pages()
        self.tables = {
            name: FrozenTable(table.rows, BLOCK if self.model == 1 else BLOCK_ROWS[name], table.freeze(), texts.get(name, []))
            for name, table in state.tables.items()
            if table.columns
        }

    def digest(self) -> Steps:
        """Return the digest."""
        tables = yield from digests.hash_tables(self.model, self.tables.values())
        versions = []
        for name, version in self.versions.items():
            versions.append((name, (yield from version.digest(self.model))))
        settings = self.settings.stored_table()
        small: list[object] = [
            list(settings.values()) if self.model == 1 else sorted(settings.items()),
            self.tables[USERS].rows,
            self.tables[ITEMS].rows,
            self.counters.tolist(),
            self.frozen,
            self.serving,
            versions,
        ]
        if self.model > 1:
            small += [self.imports, sorted(self.extra.items()), self.pool]
        elif self.imports:  # left out if there are none, so that the digests in older snapshots stay valid
            small.append(self.imports)
        small += [(one.rows, one.digest) for one in self.lists.values()]
        return digests.combine(self.model, small, tables)


class State:
    """Everything that commands change. Each of `COLUMNS` is an attribute. Only its first `user_count` or `item_count` rows are in
    use; the others are zero. The array is replaced when it grows, and by `assign` and `reset`."""

    def __init__(self, settings: RankingSettings | ModelSettings, model: int = 1, rules: int = 1) -> None:
        self.settings = settings
        self.tables = {name: Table() for name in BLOCK_ROWS}
        self.user_guard, self.item_guard, self.neighbour_guard, self.page_guard = (
            self.tables[name].guard for name in (USERS, ITEMS, NEIGHBOURS, PAGES)
        )
        self.user_slots = Slots()
        self.item_slots = Slots()
        self.titles = Titles()
        self.deleted_ids = IdList()
        """A ring buffer with the ids of the latest deletions. Some may have become items again. Empty with the rules 3."""
        self.hidden_ids = IdList()
        """Ids that are hidden, and are no items yet."""
        self.imports: dict[str, int] = {}
        """Source of an import -> how many of its rows models 1 and 2 have recorded."""
        self.import_counts = ImportCounts()
        """The counts that model 3 has changed since."""
        self.import_records: ImportRecords | None = None
        """None until the state uses the format of commands that has them."""
        self.import_bytes = 0
        """Bytes of the names of imports in UTF-8."""
        self.counters: Int64s = np.zeros(layout.COUNTERS_SIZE, np.int64)
        self.extra: dict[str, Any] = {}
        """Further small values of model 2, which msgpack can encode."""
        self.pool: Int64s = np.zeros(layout.POOL_SIZE, np.int64)
        self.frozen = False
        self.serving = LIVE
        self.versions: dict[str, PublishedVersion] = {}
        self.user_bytes = self.item_bytes = 0
        """Approximate bytes of memory for each user, and for each item without its title."""
        self.model = 0
        self.can_forget = False
        self._versioned: list[Column] = []
        """The columns that a version gets if it is published now."""
        self._hashes: dict[str, BlockHashes] = {}
        self._digest: Gradual | None = None
        self._copying: list[Values] = []
        """Columns that have not taken all rows of their source yet."""
        self._live: Version | None = None
        """Kept between queries, because making its views takes a tenth of the time of a ranking."""
        self.limit(1 << 62)
        self.switch(settings, model, rules)

    def __getattr__(self, name: str) -> Any:
        """Return a column. Just after `reset`, this has to copy it: if a few rows are enough, use `some`."""
        if name not in BY_NAME or not BY_NAME[name].exists(self.model, self.rules, self.can_forget):
            raise AttributeError(name)
        column = self.__dict__[name] = self._values(name).whole()
        return column

    def some(self, name: str, rows: Sequence[int] | Array) -> Any:
        """Return a column, of which only `rows` may be read or changed."""
        return self._values(name).some(rows)

    def is_copying(self, names: Sequence[str]) -> bool:
        """Return whether using these columns as a whole would have to copy rows."""
        return bool(self._copying) and any(self._values(name).source is not None for name in names)

    def _values(self, name: str) -> Values:
        return self.tables[BY_NAME[name].table].columns[name]

    def switch(self, settings: RankingSettings | ModelSettings, model: int, rules: int = 1) -> None:
        """Use other settings, and perhaps a later model or later rules, whose new columns are zero. The width of a column can
        change only while there are no rows."""
        self.settings = settings
        self.can_forget = can_forget(settings)
        if rules > self.rules:
            self.extra[RULES_KEY] = rules
        if model > 2:
            self.extra[MODEL_KEY] = model
        if model != self.model:
            self.model = model
            self._hashes = {name: BlockHashes(model) for name in self.tables}
            self._digest = self._live = None
            for table in self.tables.values():
                table.touch_all()
            for version in self.versions.values():
                version.forget_hashes()
        self._versioned = [column for column in self.columns() if column.is_versioned(model)]
        for column in self.columns():
            present = self.tables[column.table].columns.get(column.name)
            if present is None or present.raw.shape[1:] != column.shape(0, settings)[1:]:
                self.assign(column.name, None)
                for version in self.versions.values() if present is not None else ():
                    if column.name in version.columns:
                        version.put(column.name, Values(zeros(column.shape(0, settings), column.kind)))
        for version in self.versions.values():
            self.complete(version)
        self.user_bytes, self.item_bytes = bytes_of_rows(settings, model, self.rules)

    @property
    def rules(self) -> int:
        """The number of the rules that model 3 follows (`node.ranking.settings.RULES`). 1 in earlier models."""
        rules: int = self.extra.get(RULES_KEY, 1)
        return rules

    def settings_of(self, version: Version) -> ModelSettings:
        """Return the settings with which a version ranks. Needs model 2."""
        settings = version.settings or self.settings
        assert isinstance(settings, ModelSettings)
        return settings

    def keep_settings(self, earlier: RankingSettings | ModelSettings | None = None) -> None:
        """With the rules 2, let each published version rank with its own settings. One that has none yet gets the `earlier` ones,
        as far as they exist, or else the present ones. To be called when the versions have changed, and with `earlier` when the
        settings have."""
        present = self.settings
        if self.rules < 2 or not isinstance(present, ModelSettings):
            return
        first = [getattr(earlier, name, getattr(present, name)) for name in OF_A_VERSION]
        kept = self.extra.get(_KEPT_SETTINGS, {})
        kept = self.extra[_KEPT_SETTINGS] = {name: kept.get(name, first.copy()) for name in self.versions}
        for name, version in self.versions.items():
            if earlier is None and version.settings is not None:
                continue  # only the versions have changed
            own = dict(zip(OF_A_VERSION, kept[name], strict=True))
            own["window"] = min(own["window"], present.history)  # a model without rows can get shorter histories
            version.settings = replace(present, **own)

    def keep_counts(self) -> None:
        """With the rules 3, tell each published version which rows are its own. This reads all births, so it is called only after
        the switch to these rules and after a restore."""
        kept = self.extra.setdefault(_KEPT_COUNTS, {})
        for name, version in self.versions.items():
            # The switch gives each id its slot + 1 as its birth. So an older version has the births up to its number of rows.
            counts = kept.setdefault(name, [version.user_count, version.item_count, version.item_count])
            version.newest[USERS], version.newest[ITEMS], version.items_at_publish = counts
            for kind, rows in ((USERS, version.user_count), (ITEMS, version.item_count)):
                version.vacant[kind] = rows - int(np.count_nonzero(self.belong_to(version, kind, 0, rows)))

    def belong_to(self, version: Version, kind: str, start: int, stop: int) -> Array:
        """Return for each row from `start` up to `stop` - 1 whether the version has the user, or the item, that owns it now."""
        found: Array
        if self.rules < 3:
            found = (self.user_ids if kind == USERS else self.item_ids)[start:stop] >= 0
        else:
            births = self.births(kind)[start:stop]
            found = (births > 0) & (births <= version.newest[kind])
        return found

    def births(self, kind: str) -> Int64s:
        """Return the column of births of the users or of the items. Needs the rules 3."""
        births: Int64s = getattr(self, BIRTHS[kind])
        return births

    def membership(self, version: Version) -> tuple[Int64s, int]:
        """Return the arguments `births` and `newest`, by which a compiled loop tells which rows hold items of this version
        (`loops.has_item`). `births` is empty if all rows do."""
        births = self.item_births if version.vacant[ITEMS] else _NO_BIRTHS
        return births, version.newest[ITEMS]

    def columns(self) -> list[Column]:
        """Return the columns of the present model."""
        return [column for column in COLUMNS if column.exists(self.model, self.rules, self.can_forget)]

    def complete(self, version: Version) -> None:
        """Let the columns that a version lacks read as zeros."""
        for column in self._versioned:
            if column.name not in version.columns:
                version.absent[column.name] = Values(zeros(column.shape(version.rows(column.name), self.settings), column.kind))
                version.__dict__.pop(column.name, None)

    @property
    def user_count(self) -> int:
        """Number of rows in use in the user tables, including those of removed users."""
        return self.tables[USERS].rows

    @property
    def item_count(self) -> int:
        """Number of rows in use in the item tables, including those of removed items."""
        return self.tables[ITEMS].rows

    def slots_of(self, kind: str) -> Slots:
        """Return the map from ids to slots of the users or of the items."""
        return self.user_slots if kind == USERS else self.item_slots

    def ids_at(self, kind: str, slots: Int64s) -> list[Id]:
        """Return the ids of the users, or of the items, that have these slots."""
        codes = (self.user_ids if kind == USERS else self.item_ids)[slots].tolist()
        texts = self.slots_of(kind).texts
        return [code if code < FIRST_TEXT else texts[code & SLOT] for code in codes]

    def alive(self, kind: str) -> int:
        """Return the number of users or of items, without removed ones."""
        vacant: int = self.extra.get(VACANT[kind], 0)
        return self.tables[kind].rows - vacant

    @property
    def drawable_items(self) -> int:
        """Number of items from which negative samples are drawn. Before the rules 3, that includes removed ones."""
        return self.tables[ITEMS if self.rules < 3 else LIVING].rows

    @property
    def user_texts(self) -> Texts:
        """Slot -> id, for users with text ids. `item_texts`: the same for items."""
        return self.user_slots.texts

    @property
    def item_texts(self) -> Texts:
        return self.item_slots.texts

    def size(self) -> int:
        """Return the approximate size of the state in bytes, without the lists of seen items. Unused capacity of the tables does
        not count, so the result is the same on every replica. With the rules 3, neither do rows without an owner."""
        users, items = self.tables[USERS].rows, self.tables[ITEMS].rows
        if self.rules >= 3:
            users, items = users - self.extra[VACANT[USERS]], items - self.extra[VACANT[ITEMS]]
        rows = users * self.user_bytes + items * self.item_bytes
        return rows + self.size_of_texts() + sum([version.size() for version in self.versions.values()])

    def size_of_texts(self) -> int:
        """Return the part of `size` that is not in rows or versions: titles, ids, and the counts and records of imports."""
        texts = self.titles.size + self.user_texts.size + self.item_texts.size + self.import_bytes
        lists = self.deleted_ids.size() + self.hidden_ids.size() + self.import_counts.size() if self.model > 2 else 0
        if self.import_records is not None:
            lists += self.import_records.size()
        return texts + lists + self.tables[DELETIONS].rows * deletions.KEY_BYTES

    def limit(self, most: int) -> None:
        """Note that the size of the state is limited to `most` bytes. That also limits the lists of seen items."""
        self.most_bytes = most
        self.pool[layout.MAX_PAGE] = min(most // PAGES_SHARE // (4 + 4 * PAGE_ITEMS), (1 << 31) - 2)

    def publishing_takes(self) -> int:
        """Return by how many bytes a PUBLISH command would increase the size: that of the new version, less that of the versions
        that it drops."""
        return self.live().size() - sum(self.versions[name].size() for name in self._dropped_by_publishing())

    def work(self) -> None:
        """Do a portion of the work that was put off. To be called before commands are applied."""
        if self._copying:
            self._copying[0].copy_portion(share=16)  # little, because a turn may apply dozens of commands one by one
            self._copying = [values for values in self._copying if values.source is not None]
        for tables in (self.tables, *[version.tables for version in self.versions.values()]):
            for table in tables.values():
                if table.has_logs:
                    table.tidy()

    # -------------------------------------------------------------------------------------------------- rows

    def touch(self, table: str, slot: int) -> None:
        """Announce that a row is about to change."""
        self.tables[table].touch(slot)

    def add_users(self, users: Sequence[Id], free: Sequence[int] = ()) -> list[int]:
        """Create rows for new users, who must differ, and return their slots. `free`: free slots, which are used first."""
        return self._add(USERS, users, free)

    def add_items(self, items: Sequence[Id], free: Sequence[int] = ()) -> list[int]:
        """Like `add_users`, for items. The random initial values depend on the slot and the seed only."""
        if free:  # these rows are still marked as DELETED
            self.tables[ITEMS].erase(np.array(free, np.int64))
        slots = self._add(ITEMS, items, free)
        self.initialise(np.array(slots, np.int64))
        if self.hidden_ids:
            for slot, item in zip(slots, items, strict=True):
                if item in self.hidden_ids:
                    self.hidden_ids.remove(item)
                    self.hidden[slot] = layout.HIDDEN
        return slots

    def _add(self, kind: str, ids: Sequence[Id], free: Sequence[int]) -> list[int]:
        """Give the `free` slots to the first ids, and append rows for the remaining ones. Returns the slots of all."""
        column = "user_ids" if kind == USERS else "item_ids"
        slots, remaining = self.slots_of(kind), ids[len(free) :]
        if free:
            reused = np.array(free, np.int64)
            for table in TABLES_OF[kind]:
                self.tables[table].touch_each(reused)
            getattr(self, column)[reused] = slots.reuse(ids[: len(free)], free)
            self.extra[VACANT[kind]] -= len(free)
        if not remaining:
            return list(free)
        for table in TABLES_OF[kind]:
            appended = self.append(table, len(remaining))
        getattr(self, column)[appended.start : appended.stop] = self._codes(remaining, slots, kind)
        return [*free, *appended]

    def initialise(self, slots: Int64s) -> None:
        """Give items their first factors. Their rows must be new, or copied and touched."""
        compiled.initialise(self._values("items").raw, slots, self.settings.spread, self.settings.seed + _ITEM_STREAM)
        if self.model > 2:
            self._values("untrained").raw[slots] = 1

    def has_first_factors(self, version: Version, slot: int) -> bool:
        """Return whether an item's factors in a version are those that `initialise` gives it."""
        first = zeros((slot + 1, self.settings.factors), np.int32)  # it takes memory only for the row that is written
        compiled.initialise(first, np.array([slot], np.int64), self.settings.spread, self.settings.seed + _ITEM_STREAM)
        return np.array_equal(version.some("items", [slot])[slot], first[slot])

    def mark_trained(self, slots: Sequence[int]) -> None:
        """Note that these items were given factors or a bias. Their rows must have been touched."""
        if self.model > 2:
            self.some("untrained", slots)[list(slots)] = 0

    def append(self, name: str, count: int) -> range:
        """Add rows of zeros to a table, and return their numbers."""
        table = self.tables[name]
        if table.rows + count > table.capacity:
            self._reserve(name, table.rows + count)
        table.append(count)
        return range(table.rows - count, table.rows)

    def _reserve(self, name: str, rows: int) -> None:
        self.tables[name].reserve(rows)
        self._forget_arrays(name)

    def _forget_arrays(self, name: str) -> None:
        """Drop all references to the arrays of a table, because they may have been replaced."""
        self._live = None
        for column in self.tables[name].columns:
            self.__dict__.pop(column, None)

    def _codes(self, ids: Sequence[Id], slots: Slots, table: str) -> list[int]:
        """Enter new ids, and return their codes."""
        if self.model == 1 and not slots.texts and str in map(type, ids):
            self.tables[table].touch_all()  # the hashes of all blocks contain text ids as soon as there is one
        return slots.extend(ids)

    def remove_users(self, users: Sequence[Id]) -> Int64s:
        """Erase the ids, lists of seen items and rows of known users, who must differ, also in published versions. Returns their
        slots."""
        slots = np.array([self.user_slots.remove(user) for user in users], np.int64)
        self._free_pages(slots)
        regulars.forget(self.extra, slots)
        self._erase(USERS, slots)
        self.user_ids[slots] = -1
        self.extra[VACANT[USERS]] = self.extra.get(VACANT[USERS], 0) + len(slots)
        return slots

    def remove_items(self, items: Sequence[Id]) -> Int64s:
        """Like `remove_users`, for the ids, titles and rows of items."""
        slots = np.array([self.item_slots.remove(item) for item in items], np.int64)
        self.erase_items(slots)
        for slot in slots.tolist():
            self.titles[slot] = ""
        self.extra[VACANT[ITEMS]] += len(slots)
        return slots

    def erase_items(self, slots: Int64s) -> None:
        """Set these rows to zero, also in published versions, and mark them as having no item."""
        self._erase(ITEMS, slots)
        self._erase(NEIGHBOURS, slots)
        self.item_ids[slots] = -1
        self.hidden[slots] = layout.DELETED

    def _erase(self, table: str, slots: Int64s) -> None:
        self.tables[table].erase(slots)
        for version in self.versions.values():
            version.erase(table, slots)

    def shrink(self, kind: str, rows: int) -> None:
        """Drop the rows of users or of items from `rows` on, also in published versions. They must be free."""
        self.extra[VACANT[kind]] -= self.tables[kind].rows - rows
        for table in TABLES_OF[kind]:
            self.tables[table].shrink(rows)
        for version in self.versions.values():
            version.shrink(kind, rows)
        self.slots_of(kind).shrink(rows)

    def is_sparse(self) -> bool:
        """Return whether so many rows of items are vacant that a ranking is quicker with `living_items` than with all rows."""
        return self.rules >= 3 and 2 * self.tables[LIVING].rows < self.item_count

    def living_items(self) -> tuple[Int64s, Int64s]:
        """Like `candidates`, for the items that exist. Needs the rules 3."""
        # An empty array would mean ALL_ITEMS. So a model without items gives slot 0, which is DELETED and never ranked.
        slots = self.living[: max(self.tables[LIVING].rows, 1)]
        return self.item_ids[slots], slots

    def candidates(self, ids: list[Id] | None, has_texts: bool) -> tuple[Int64s, Int64s]:
        """Return (codes, slots) of some items. `ids`: their ids, or None for all items; `slots` is then ALL_ITEMS. An unknown
        item has slot -1. `has_texts`: whether some of the ids are texts."""
        if ids is None:
            return self.item_ids[: self.item_count], ALL_ITEMS
        slots = self.item_slots.find(ids)
        codes: list[Any] = ids
        if has_texts:
            codes = []
            for place, (item, slot) in enumerate(zip(ids, slots, strict=True)):
                if type(item) is int:
                    codes.append(item)
                elif slot >= 0:
                    codes.append(self.item_ids.item(slot))
                else:
                    codes.append(FIRST_UNKNOWN + place)
        return np.array(codes, np.int64), np.array(slots, np.int64)

    def withheld(self, items: list[Id]) -> list[bool]:
        """Return for some ids that are no items whether they must be left out of rankings: they were deleted, or are hidden."""
        return [is_deleted or item in self.hidden_ids for item, is_deleted in zip(items, self.were_deleted(items), strict=True)]

    def were_deleted(self, items: list[Id]) -> list[bool]:
        """Return for each id whether it is among the latest deletions."""
        if self.rules < 3:
            return [item in self.deleted_ids for item in items]
        return deletions.find(self.tables[DELETIONS], self.extra[NEXT_DELETED], items)

    def remember_deleted(self, items: Sequence[Id]) -> None:
        """Keep these ids out of rankings until they are used again. A deletion must never fail for lack of room, so each takes
        the place of the oldest one if need be."""
        if self.rules >= 3:
            self.extra[NEXT_DELETED] = deletions.remember(self.tables[DELETIONS], self.extra[NEXT_DELETED], items)
            return
        for item in items:
            row = self.extra.get(NEXT_DELETED, 0)
            self.deleted_ids.put(row, item)
            self.extra[NEXT_DELETED] = (row + 1) % MAX_DELETED_IDS

    def convert_deleted(self) -> None:
        """Store the latest deletions as the rules 3 do. To be called once, at the switch."""
        texts, following = self.deleted_ids.texts(), self.extra.get(NEXT_DELETED, 0)
        self.deleted_ids, self.extra[NEXT_DELETED] = IdList(), 0
        oldest_first = texts[following:] + texts[:following]
        self.remember_deleted([text for text in oldest_first if text])

    def item_id(self, code: int, candidates: list[Id] | None) -> Id:
        """Return the id of an item. `code`: the item's code in the result of the method `candidates`. `candidates`: the ids that
        were passed to that method."""
        if code >= FIRST_UNKNOWN and candidates is not None:
            return candidates[code - FIRST_UNKNOWN]
        return code if code < FIRST_TEXT else self.item_texts[code & SLOT]

    def set_title(self, slot: int, title: str) -> None:
        self.touch(ITEMS, slot)
        self.titles[slot] = title

    def imported(self, source: str) -> int:
        """Return how many rows of a source are recorded."""
        return self.import_counts.get(source) or self.imports.get(source, 0)

    def use_records(self) -> ImportRecords:
        """Put the format of commands to use that has records of imports, and return these."""
        if self.import_records is None:
            self.import_records = ImportRecords()
        return self.import_records

    def count_import(self, source: str, rows: int) -> None:
        """Note that `rows` rows of a source have been recorded in total."""
        if self.model > 2:
            self.import_counts.put(source, rows)
        else:
            self.count_early_import(source, rows)

    def count_early_import(self, source: str, rows: int) -> None:
        """Like `count_import`, as models 1 and 2 do it."""
        if source not in self.imports:
            self.import_bytes += len(source.encode())
        self.imports[source] = rows

    # ----------------------------------------------------------------------------------- lists of seen items

    def count_pages(self) -> None:
        """Let the table of pages cover those that the loops have taken."""
        last = int(self.pool[LAST_PAGE])
        self.tables[PAGES].rows = last + 1 if last else 0

    def reserve_pages(self, items: int) -> None:
        """Make room for this many calls of `push`."""
        rows = int(self.pool[LAST_PAGE]) + 1 + items
        if rows > self.tables[PAGES].capacity:
            self._reserve(PAGES, rows)

    def seen(self, user: int) -> Int32s:
        """Return the list of a user, oldest first."""
        items = np.empty(self.seen_count[user], np.int32)
        if len(items):
            compiled.list_seen(int(self.seen_last[user]), self.pages, items)
        return items

    def _free_pages(self, users: Int64s) -> None:
        """Erase the pages of these users' lists, and put them one by one in front of the list of free pages. Their order there is
        part of the state."""
        links, found = self.pages[:, 0], []
        for page, count in zip(self.seen_last[users].tolist(), self.seen_count[users].tolist(), strict=True):
            for _ in range(0, count, PAGE_ITEMS):
                found.append(page)
                page = links.item(page)
        if not found:
            return
        freed = np.array(found, np.int64)
        self.tables[PAGES].erase(freed)
        links[freed[0]] = self.pool[layout.FREE_PAGE]
        links[freed[1:]] = freed[:-1]
        self.pool[layout.FREE_PAGE] = freed[-1]

    # ------------------------------------------------------------------------------ whole columns and versions

    def assign(self, name: str, content: Array | FrozenColumn | None) -> None:
        """Replace a column. Rows that `content` lacks are zero. A frozen column is copied later, in portions."""
        column = BY_NAME[name]
        raw = with_room(column.shape(self.tables[column.table].rows, self.settings), column.kind)
        if isinstance(content, np.ndarray):
            raw[: len(content)] = content
        self.adopt(name, Values(raw, content if isinstance(content, FrozenColumn) else None))

    def adopt(self, name: str, values: Values) -> None:
        """Replace a column by `values`, without copying them."""
        table = self.tables[BY_NAME[name].table]
        if (replaced := table.columns.get(name)) in self._copying:
            self._copying.remove(replaced)
        table.put(name, values)
        self._forget_arrays(BY_NAME[name].table)
        if values.source is not None:
            self._copying.append(values)

    def live(self) -> Version:
        """Return the live tables as a version. Its arrays are views, so they change with the tables."""
        live = self._live
        if live is None or live.item_count != self.item_count:
            columns = {column.name: self._values(column.name) for column in self._versioned}
            live = self._live = Version(columns, self.user_count, self.item_count, 0, self.extra if self.model > 1 else None)
        if live.user_count != self.user_count:
            live.user_count = self.user_count
            live.__dict__.pop("users", None)
        if self.rules >= 3:
            live.vacant[USERS], live.vacant[ITEMS] = self.extra[VACANT[USERS]], self.extra[VACANT[ITEMS]]
        live.learned = int(self.counters[layout.LEARNED])
        return live

    def publish(self, name: str) -> str | None:
        """Copy the live tables to version `name`, and let it serve: answer the queries that name no version. If there are too
        many versions, the oldest ones that were not serving are dropped. Returns the name of the oldest dropped one, or None."""
        dropped = self._dropped_by_publishing()
        for old in dropped:
            gone = self.versions.pop(old).columns.values()
            self._copying = [values for values in self._copying if values not in gone]
        live = self.live()
        frozen: dict[str, FrozenColumn] = {}
        for table in self.tables.values():
            frozen |= table.freeze_as_sources([column for column in table.columns if column in live.columns])
        columns = {column: Values(zeros(frozen[column].shape, frozen[column].dtype), frozen[column]) for column in live.columns}
        self._copying += [columns[column] for column in dict.fromkeys([*_RANKED_WHOLE, *columns]) if column in columns]
        extra = live.extra and {key: _copy_of(value) for key, value in live.extra.items() if key not in _ONLY_LIVE}
        self.versions[name] = PublishedVersion(columns, live.user_count, live.item_count, live.learned, extra)
        self.keep_settings()
        if self.rules >= 3:
            self._keep_counts_of(name, live, dropped)
        if self.model > 2:
            self.import_counts.publish(name, dropped)
        self.serving = name
        return dropped[0] if dropped else None

    def _keep_counts_of(self, name: str, live: Version, dropped: list[str]) -> None:
        """Like `keep_counts`, for a version that has just been copied from `live`."""
        kept, version = self.extra[_KEPT_COUNTS], self.versions[name]
        for old in dropped:
            del kept[old]
        kept[name] = [self.extra[NEWEST[USERS]], self.extra[NEWEST[ITEMS]], live.catalogue_size]
        version.newest[USERS], version.newest[ITEMS], version.items_at_publish = kept[name]
        version.vacant = live.vacant.copy()

    def _dropped_by_publishing(self) -> list[str]:
        excess = max(0, len(self.versions) + 1 - self.settings.max_versions)
        return [other for other in self.versions if other != self.serving][:excess]

    def reset(self, version: PublishedVersion) -> None:
        """Set the versioned columns to those of a published version. Rows that it lacks become like new ones, and columns
        that it lacks become zero."""
        frozen: dict[str, FrozenColumn] = {}
        for table in version.tables.values():
            frozen |= table.freeze_as_sources(list(table.columns))
        for column in self._versioned:
            self.assign(column.name, frozen.get(column.name))
        if self.rules < 3:
            later = np.arange(version.item_count, self.item_count)
        else:
            later = np.flatnonzero(self.item_births[: self.item_count] > version.newest[ITEMS])
            if len(later):
                # Newer items may have rows that the version has, too. Erasing marks these as copied, so that the copy from the
                # version does not overwrite what `initialise` writes.
                self._values("items").erase(later)
                self._values("untrained").erase(later)
        self.initialise(later)

    # ------------------------------------------------------------------------------------------------ digest

    def begin_digest(self) -> tuple[int, Gradual]:
        """Begin the digest of the state as it is now. Returns about how many parts have to be hashed, and the computation."""
        if self._digest is not None:
            self._digest.finish()  # this one continues from its hashes
        image = Image(self, whole=False)
        size = sum(table.continue_from(self._hashes[name], self.tables[name]) for name, table in image.tables.items())
        for name, version in self.versions.items():
            for table, frozen in image.versions[name].tables.items():
                size += frozen.continue_from(version.hashes[table], version.tables[table])
        size += sum(values.source.rows * values.source.row_bytes for values in self._copying if values.source is not None)
        self._digest = Gradual(_copy_and_hash(self._copying.copy(), image.digest()))
        return size // digests.PART_BYTES, self._digest

    def digest(self) -> bytes:
        """Return a 32-byte hash of the state."""
        return self.begin_digest()[1].finish()


def _copy_of(value: Any) -> Any:
    """Return a deep copy of `State.extra`, or of one of its values. `copy.deepcopy` takes several times as long."""
    # Most elements are integers, for which the test spares a call.
    if type(value) is dict:
        return {key: inner if type(inner) is int else _copy_of(inner) for key, inner in value.items()}
    if type(value) is list:
        return [inner if type(inner) is int else _copy_of(inner) for inner in value]
    return value.copy() if type(value) is bytearray else value


def _copy_and_hash(copying: list[Values], digest: Steps) -> Steps:
    """Complete the columns in `copying` before a digest. A node computes one soon after each write, also if no command follows
    that would call `State.work`."""
    for values in copying:
        while values.source is not None:
            size = min(PORTION_BYTES, _COPY_COST * values.source.rows * values.source.row_bytes)
            values.copy_portion(share=_COPY_COST)
            yield size // digests.PART_BYTES + 1
    return (yield from digest)
