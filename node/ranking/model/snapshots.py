"""Encodes and decodes snapshots of the ranking machine, a chunk at a time.

A snapshot is a list of chunks. Chunk 0 is the manifest, a msgpack map. It contains the format version, the settings, all values
that are not arrays, the state's digest, and the name, type and shape of each array. The other chunks are the concatenated
little-endian bytes of these arrays, split every CHUNK_BYTES bytes. Texts, such as the titles of all items, are stored as one
array of UTF-8 bytes and one of lengths.

The name of a versioned column begins with the number of the version, as in `0.users`. Version 0 is the live one. The format
version is the number of the model. With the rules 2 and 3 it is 4 and 5, once `forgetting` has been 1 it is 6, and once it has
been 2 it is 7. So a node that lacks these rules refuses the snapshot.

In format 1, the manifest has the keys `format`, `settings`, `frozen`, `serving`, `versions`, `imports`, `digest` and `arrays`,
and its settings must equal the machine's. Each later format adds to the one before:

- Format 2 has more columns, the code -1 for a removed id, and the keys `extra` and `pool`. Its settings come from the log.
- Format 3 adds lists of texts, each stored as the arrays `NAME_sizes` and `NAME_bytes`. `deleted_id` has the ids of deleted
  items, and `hidden_id` those that were hidden before their first use. `import_source` names each import by `#` and 32
  hexadecimal digits of the SHA-256 of its name. `0.import_count`, and one such list for each published version, says how many
  rows of each import are recorded. Where that is empty, the count in `imports` applies.
- Format 4 adds keys to the live version's `extra`. They are `rules`, the `latest` interactions and the `pace` that follows from
  them, the `kept_settings` of each version, and the counts `votes` and `faded_votes`.
- Format 5 adds the columns of the rules 3, of which `deleted_keys` replaces the list `deleted_id`, and their keys of `extra`. It
  leaves out free rows. Its first arrays, `stored_users` and `stored_items`, have a bit for each row, the highest bit of a byte
  first. Of the columns of users and items, and of `title_sizes`, only the rows whose bit is set follow. The shapes in the
  manifest include the others, which are zero, except that their ids are -1 and `hidden` is 2.
- Format 6 adds the setting `forgetting`, its columns, and its keys of `extra`. A version that was published earlier lacks
  them.
- Format 7 adds the keys of `extra` that limit the drift (`node.ranking.model.forgetting`).

Format 8 is any of these, whose number is under the key `model_format`, with the list `import_record`
(`node.ranking.model.import_records`)."""

import reprlib
from bisect import bisect_right
from collections.abc import Sequence
from functools import partial
from itertools import accumulate
from math import prod
from typing import Any, Final

import msgpack
import numpy as np

from consensus.marks import sometimes
from node.chunks import Lazy, rest
from node.formats import check_version
from node.ranking.arithmetic import layout
from node.ranking.arithmetic.layout import PAGE_ITEMS, SLOT, Int64s
from node.ranking.commands import LIVE
from node.ranking.ids import FIRST_TEXT
from node.ranking.model import deletions, forgetting, import_records
from node.ranking.model.columns import (
    BIRTHS,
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
    can_forget,
    kind_of,
)
from node.ranking.model.digests import Gradual
from node.ranking.model.import_counts import ImportCounts
from node.ranking.model.import_records import ImportRecords
from node.ranking.model.state import FIRST_UNKNOWN, MODEL_KEY, NEXT_DELETED, Image, State
from node.ranking.model.versions import PublishedVersion, Version
from node.ranking.settings import MODEL, RULES, ModelSettings, RankingSettings
from node.ranking.tables.lists import IdList, TextList
from node.ranking.tables.slots import Slots, Texts, Titles
from node.ranking.tables.store import Array, FrozenColumn, Values, as_bytes, row_bytes, with_room, zeros

FORMAT: Final = 8
CHUNK_BYTES: Final = 1 << 20
"""Maximum bytes of a chunk."""

_WITH_RECORDS: Final = 8
"""The format of a state that has records of imports, whatever its model."""
_PARTS_AT_ONCE: Final = 512
"""How much of a digest is hashed between two calls of `rest`."""
_ROWS_AT_ONCE: Final = 4096
"""Histories are checked in portions of this many rows, because the check makes copies of them."""
_KINDS: Final = {"<i8", "<i4", "|u1", *(np.dtype(column.kind).str for column in COLUMNS)}


def write(image: Image) -> Sequence[bytes]:
    """Return the chunks of a snapshot. Each is made when it is asked for."""
    live = {**table.columns for table in image.tables.values()}
    if any(column.is_overtaken for column in live.values()):
        sometimes("a snapshot of the model is overtaken by writes")
    versioned = [column.name for column in COLUMNS if column.name in live and column.is_versioned(image.model)]
    arrays = {name: column for name, column in live.items() if name not in versioned}
    arrays["counters"] = _constant(image.counters)
    arrays |= {f"0.{name}": live[name] for name in versioned}
    for place, version in enumerate(image.versions.values(), 1):
        arrays |= {f"{place}.{name}": column for name, column in version.columns.items()}
    for name, texts, table in (
        ("title", image.titles, ITEMS),
        ("user_text", image.user_texts, USERS),
        ("item_text", image.item_texts, ITEMS),
    ):
        if texts or name == "title":
            sizes, joined = texts.to_arrays(image.tables[table].rows)
            arrays[f"{name}_sizes"] = _constant(sizes if name == "title" else sizes[sizes > 0])
            arrays[f"{name}_bytes"] = _constant(joined)
    for name, frozen in image.lists.items():
        sizes, joined = frozen.texts.to_arrays(frozen.rows)
        arrays |= {f"{name}_sizes": _constant(sizes), f"{name}_bytes": _constant(joined)}
    stored_slots: dict[str, Int64s] = {}  # for users and items, if some of their rows are left out
    if image.rules >= 3:
        are_stored = {kind: _whole(live[BIRTHS[kind]]) != layout.FREE for kind in TABLES_OF}
        # The bits come first, because a reader needs them to know how long the other arrays are.
        arrays = {f"stored_{kind}": _constant(np.packbits(bits)) for kind, bits in are_stored.items()} | arrays
        stored_slots = {kind: np.flatnonzero(bits) for kind, bits in are_stored.items() if not bits.all()}
    head: dict[str, Any] = {
        "format": _format(image.model, image.rules, image.settings, image.extra),
        "settings": image.settings.stored_table(),
        "frozen": image.frozen,
        "serving": image.serving,
        "versions": [(LIVE, int(image.counters[layout.LEARNED])), *((name, one.learned) for name, one in image.versions.items())],
        "imports": image.imports,
        "digest": _finish(Gradual(image.digest())),
        "arrays": [(name, array.dtype.newbyteorder("<").str, list(array.shape)) for name, array in arrays.items()],
    }
    if image.model > 1:
        extras = [image.extra, *(version.extra for version in image.versions.values())]
        head |= {"extra": [None if extra is None else dict(sorted(extra.items())) for extra in extras], "pool": image.pool}
    if import_records.NAME in image.lists:
        head |= {"format": _WITH_RECORDS, "model_format": head["format"]}
    manifest: bytes = msgpack.packb(head)
    body: list[FrozenColumn | _SomeRows] = []
    for name, array in arrays.items():
        slots = stored_slots.get(_kind(name))
        body.append(array if slots is None else _SomeRows(array, slots))
    starts = [0, *accumulate(array.rows * array.row_bytes for array in body)]

    def chunk(number: int) -> bytes:
        if not number:
            return manifest
        start, stop = (number - 1) * CHUNK_BYTES, min(number * CHUNK_BYTES, starts[-1])
        pieces = []
        while start < stop:
            place = bisect_right(starts, start) - 1
            end = min(stop, starts[place + 1])
            pieces.append(body[place].read(start - starts[place], end - starts[place]).data)
            start = end
        return b"".join(pieces)

    return Lazy(1 + -(-starts[-1] // CHUNK_BYTES), chunk)


def _format(model: int, rules: int, settings: RankingSettings | ModelSettings, extra: dict[str, Any]) -> int:
    """Models 1 to 3 have the formats 1 to 3. The later rules of model 3 continue that count, and then comes `forgetting`."""
    return model + rules - 1 + can_forget(settings) + forgetting.has_speeds(extra)


def _kind(name: str) -> str:
    """Return USERS if the array with this name has a row for each user, ITEMS if it has one for each item, else another text."""
    if name == "title_sizes":
        return ITEMS
    column = BY_NAME.get(name.rpartition(".")[2])  # without the number of a version
    return kind_of(column.table) if column else ""


def _whole(column: FrozenColumn) -> Array:
    """Return a copy of a column. Other threads get their turn between its portions."""
    whole = np.empty(column.shape, column.dtype)
    for start in range(0, column.rows, column.portion):
        whole[start : start + column.portion] = column.take(np.arange(start, min(start + column.portion, column.rows)))
        rest()
    return whole


class _SomeRows:
    """Reads like a frozen column that has only the rows `slots` of `column`. They ascend, and any beyond its end are ignored."""

    def __init__(self, column: FrozenColumn, slots: Int64s) -> None:
        self._column = column
        self._slots = slots
        self.rows = int(np.searchsorted(slots, column.rows))
        self.row_bytes = column.row_bytes

    def read(self, start: int, stop: int) -> Array:
        first, skipped = divmod(start, self.row_bytes)
        slots = self._slots[first : -(-stop // self.row_bytes)]
        return as_bytes(self._column.take(slots))[skipped : skipped + stop - start]


def _finish(steps: Gradual) -> bytes:
    while (digest := steps.advance(_PARTS_AT_ONCE)) is None:
        rest()
    return digest


def _constant(array: Array) -> FrozenColumn:
    return FrozenColumn(Values(array), len(array))


def read(chunks: Sequence[bytes], settings: RankingSettings) -> State:
    """Return the state in a snapshot. `settings`: those with which this machine runs model 1. Raises ValueError if the snapshot
    is malformed, or is of model 1 with other settings."""
    if not chunks:
        raise ValueError("a ranking snapshot has at least a manifest; there are no chunks")
    first = chunks[0]
    try:
        manifest = msgpack.unpackb(first)
    except Exception as error:  # msgpack raises many types of exceptions
        raise ValueError("the manifest of the ranking snapshot is not msgpack") from error
    if not isinstance(manifest, dict):
        raise ValueError(f"the manifest of the ranking snapshot is not a map, but {reprlib.repr(manifest)}")
    check_version("the ranking snapshot", manifest.get("format"), FORMAT)
    try:
        return _read(manifest, chunks, settings)
    except (KeyError, TypeError, IndexError, AttributeError, OverflowError) as error:
        raise ValueError(f"the manifest of the ranking snapshot is malformed ({error!r})") from error


def _read(manifest: dict[str, Any], chunks: Sequence[bytes], settings: RankingSettings) -> State:
    has_records = manifest["format"] == _WITH_RECORDS
    model_format = manifest["model_format" if has_records else "format"]
    if model_format not in range(1, _WITH_RECORDS):
        raise ValueError(f"the ranking snapshot has the model_format {reprlib.repr(model_format)}")
    if model_format == 1:
        for name, value in settings.to_table().items():
            found = manifest["settings"].get(name)
            if found != value:
                raise ValueError(f"the ranking snapshot was made with {name} = {reprlib.repr(found)}; this machine has {value!r}")
    model = min(model_format, MODEL)
    rules = min(model_format - model + 1, RULES)  # the reverse of `_format`
    state = State(settings if model == 1 else ModelSettings(**manifest["settings"]), model, rules)
    arrays, rooms = _arrays(manifest["arrays"], chunks)
    if not manifest["versions"] or manifest["versions"][0][0] != LIVE:
        raise ValueError("the ranking snapshot does not begin with its live tables")
    rows = {USERS: len(arrays["user_ids"]), ITEMS: len(arrays["item_ids"]), PAGES: len(arrays.get("pages", ()))}
    rows |= {NEIGHBOURS: rows[ITEMS], LIVING: len(arrays.get("living", ())), DELETIONS: len(arrays.get("deleted_keys", ()))}
    if state.rules >= 3:
        _mark_free_rows(arrays)
    for column in state.columns():
        name = f"0.{column.name}" if column.is_versioned(state.model) else column.name
        _check_column(arrays, name, column, rows[column.table], rows, state)
        state.adopt(column.name, Values(rooms[name]))
    for name, table in state.tables.items():
        table.rows = rows[name]
        table.reserve(table.rows)
        table.touch_all()
    _expect(arrays, "counters", np.int64, state.counters.shape)
    state.counters[:] = arrays["counters"]
    state.user_slots = _slots(arrays, "user", state)
    state.item_slots = _slots(arrays, "item", state)
    state.titles = Titles.from_arrays(*_text_arrays(arrays, "title", np.arange(rows[ITEMS]), rows[ITEMS]))
    for source, count in manifest.get("imports", []):
        state.count_early_import(source, count)
    extras: list[Any] = manifest["extra"] if state.model > 1 else [None] * len(manifest["versions"])
    if state.model > 1:
        state.extra = dict(extras[0])
        state.pool[: layout.MAX_PAGE] = manifest["pool"]
    for place, (name, learned) in enumerate(manifest["versions"][1:], 1):
        state.versions[name] = _version(arrays, place, learned, extras[place], rows, state)
    if state.model > 2:
        state.deleted_ids, state.hidden_ids = IdList(_list(arrays, "deleted_id")), IdList(_list(arrays, "hidden_id"))
        state.import_counts = ImportCounts.restored(partial(_list, arrays), state.versions)
    if has_records:
        state.import_records = ImportRecords(_list(arrays, import_records.NAME))
    if model_format != _format(model, state.rules, state.settings, state.extra):
        found = f"the rules {reprlib.repr(state.rules)} and {'the' if state.can_forget else 'no'} setting forgetting"
        raise ValueError(f"the ranking snapshot has the format {model_format}, but {found}")
    state.keep_settings()
    if state.rules >= 3:
        _check_turnover(state)
        state.keep_counts()
    state.frozen = bool(manifest["frozen"])
    state.serving = manifest["serving"]
    _check(state, rows[PAGES])
    if _finish(state.begin_digest()[1]) != manifest["digest"]:
        raise ValueError("the content of the ranking snapshot does not match the digest in its manifest")
    return state


def _check(state: State, pages: int) -> None:
    """Raise ValueError unless the parts of a state fit together. The compiled loops do not check bounds: with a wrong slot or
    page, they would read memory outside the tables."""
    if state.serving != LIVE and state.serving not in state.versions:
        raise ValueError(f"the ranking snapshot names {state.serving!r} as the serving version, but does not contain it")
    _expect_range("counters", state.counters, 0, 1 << 62)
    # Model 2 may have more, because its limits can be lowered.
    if state.model == 1 and (state.user_count > state.settings.max_users or state.item_count > state.settings.max_items):
        raise ValueError("the ranking snapshot holds more users or items than the settings allow")
    known = state.counters[layout.KNOWN]
    if known > state.drawable_items or (state.model == 1 and known < state.item_count):
        raise ValueError("the counter of items in the ranking snapshot is wrong")
    if not state.item_count and state.total.any() and state.rules < 3:
        raise ValueError("the ranking snapshot has histories but no items")
    if state.model > 1:
        last, free = state.pool[: layout.MAX_PAGE].tolist()
        if not 0 <= free <= last or pages != (last + 1 if last else 0):
            raise ValueError("the counters of pages in the ranking snapshot are wrong")
        _expect_range("links of pages", state.pages[:pages, 0], 0, last)
        seen = state.pages[:pages, 1 : 1 + PAGE_ITEMS]
        _expect_entries("seen items", seen, max(state.item_count - 1, 0), state, lowest=SLOT * layout.GONE)


def _mark_free_rows(arrays: dict[str, Array]) -> None:
    """The free rows, which a snapshot leaves out, were read as zeros. Mark them as having no user or item."""
    arrays["user_ids"][arrays["user_births"] == layout.FREE] = -1
    are_free = arrays["item_births"] == layout.FREE
    arrays["item_ids"][are_free], arrays["hidden"][are_free] = -1, layout.DELETED


def _check_turnover(state: State) -> None:
    """Like `_check`, for what the rules 3 add."""
    for kind, codes in ((USERS, state.user_ids), (ITEMS, state.item_ids)):
        rows = state.tables[kind].rows
        exists = state.births(kind)[:rows] > 0
        if not np.array_equal(exists, codes[:rows] >= 0) or np.count_nonzero(exists) != state.alive(kind):
            raise ValueError(f"the births of the {kind} in the ranking snapshot do not fit their ids")
    living = state.living[: state.tables[LIVING].rows]
    is_complete = len(living) == state.alive(ITEMS) and (state.item_births[living] > 0).all()
    if not is_complete or not np.array_equal(state.living_rows[living], np.arange(len(living))):
        raise ValueError("the list of items in the ranking snapshot is wrong")
    if not 0 <= state.extra[NEXT_DELETED] <= state.tables[DELETIONS].rows <= deletions.CAPACITY:
        raise ValueError("the deletions in the ranking snapshot are wrong")


def _arrays(listing: list[Any], chunks: Sequence[bytes]) -> tuple[dict[str, Array], dict[str, Array]]:
    """Decode the arrays that follow the manifest. `listing`: (name, type, shape) of each. Returns them by name, and the same
    arrays with the room that live columns have for more rows."""
    arrays: dict[str, Array] = {}
    rooms: dict[str, Array] = {}
    body = _Body(chunks)
    for name, kind, shape in listing:
        if kind not in _KINDS or not shape or any(type(side) is not int or side < 0 for side in shape):
            raise ValueError(
                f"an array of the ranking snapshot has a wrong name, type or shape: {reprlib.repr([name, kind, shape])}"
            )
        dtype, slots = np.dtype(kind), _stored_slots(arrays, name, shape[0])
        stored_rows = shape[0] if slots is None else len(slots)
        # This comes before the array is made, so that a damaged manifest cannot take any amount of memory.
        if dtype.itemsize * stored_rows * prod(shape[1:]) > body.most_bytes or prod(shape[1:]) > CHUNK_BYTES:
            raise ValueError(f"the ranking snapshot ends inside array {name!r}")
        grows = name.removeprefix("0.") in BY_NAME
        rooms[name] = (with_room if grows else zeros)(tuple(shape), dtype.newbyteorder("="))
        array = arrays[name] = rooms[name][: shape[0]]
        if slots is None:
            body.fill(name, array, dtype)
            continue
        # The stored rows are spread to their slots in portions, so that no second copy of the array is needed.
        at_once = CHUNK_BYTES // max(row_bytes(array), 1) + 1
        for start in range(0, len(slots), at_once):
            some_slots = slots[start : start + at_once]
            portion = np.empty((len(some_slots), *shape[1:]), array.dtype)
            body.fill(name, portion, dtype)
            array[some_slots] = portion
    if excess := body.bytes_left():
        raise ValueError(f"the ranking snapshot has {excess} bytes after its last array")
    return arrays, rooms


def _stored_slots(arrays: dict[str, Array], name: str, rows: int) -> Int64s | None:
    """Return which of the `rows` rows of an array are stored, or None if all are. `arrays`: those before it."""
    bits = arrays.get(f"stored_{_kind(name)}")
    if bits is None:
        return None
    if rows > 8 * bits.size:
        raise ValueError(f"array {name!r} of the ranking snapshot has more rows than its table")
    slots = np.flatnonzero(np.unpackbits(bits, count=rows))
    return None if len(slots) == rows else slots


class _Body:
    """Reads the bytes that follow the manifest."""

    def __init__(self, chunks: Sequence[bytes]) -> None:
        self._chunks = chunks
        self._following = 1
        self._rest = memoryview(b"")

    @property
    def most_bytes(self) -> int:
        """An upper bound on the bytes that are left. Unlike `bytes_left`, this reads no chunk."""
        return len(self._rest) + (len(self._chunks) - self._following) * CHUNK_BYTES

    def bytes_left(self) -> int:
        return len(self._rest) + sum(map(len, self._chunks[self._following :]))

    def fill(self, name: str, array: Array, stored: np.dtype[Any]) -> None:
        """Read the elements of an array, which have the type `stored` in the snapshot."""
        empty = array.reshape(-1).view(np.uint8)
        while len(empty):
            if not self._rest:
                if self._following == len(self._chunks):
                    raise ValueError(f"the ranking snapshot ends inside array {name!r}")
                self._rest = memoryview(self._chunks[self._following])
                self._following += 1
            size = min(len(empty), len(self._rest))
            empty[:size] = np.frombuffer(self._rest[:size], np.uint8)
            empty, self._rest = empty[size:], self._rest[size:]
        if not stored.isnative:
            array.byteswap(inplace=True)


def _check_column(arrays: dict[str, Array], name: str, column: Column, count: int, rows: dict[str, int], state: State) -> None:
    """Raise ValueError unless array `name` is such a column with `count` rows. `rows`: the number of rows of each table."""
    _expect(arrays, name, np.dtype(column.kind).newbyteorder("="), column.shape(count, state.settings))
    if column.bounds is not None:
        low, high = column.bounds
        high = max(rows[high] - 1, 0) if isinstance(high, str) else high
        if column.flags:
            _expect_entries(f"the values of {name}", arrays[name], high, state, lowest=layout.GONE)
        else:
            _expect_range(f"the values of {name}", arrays[name], low, high)


def _version(
    arrays: dict[str, Array], place: int, learned: int, extra: Any, rows: dict[str, int], state: State
) -> PublishedVersion:
    """Return version number `place`, after checking its columns. `learned`, `extra`: as in `Version`."""
    version = Version({}, len(arrays[f"{place}.users"]), len(arrays[f"{place}.items"]), learned, extra)
    if version.user_count > rows[USERS] or version.item_count > rows[ITEMS] or type(learned) is not int:
        raise ValueError("a version in the ranking snapshot has more rows than users or items exist, or `learned` is no integer")
    for column in state.columns():
        if column.forgetting and f"{place}.{column.name}" not in arrays:
            continue  # the version is older than the setting
        if column.is_versioned(1 if extra is None else extra.get(MODEL_KEY, 2)):
            _check_column(arrays, f"{place}.{column.name}", column, version.rows(column.name), rows, state)
            version.columns[column.name] = Values(arrays[f"{place}.{column.name}"])
    published = PublishedVersion(version.columns, version.user_count, version.item_count, learned, extra)
    state.complete(published)
    return published


def _slots(arrays: dict[str, Array], what: str, state: State) -> Slots:
    """Return the map from ids to slots. `what`: "user" or "item"."""
    codes = arrays[f"{what}_ids"]
    # With the rules 3, the code of a text id may also contain a birth (`node.ranking.ids`).
    highest = FIRST_TEXT + len(codes) - 1 if state.rules < 3 else FIRST_UNKNOWN - 1
    _expect_range(f"{what} ids", codes, 0 if state.model == 1 else -1, highest)
    with_text = np.flatnonzero(codes >= FIRST_TEXT)
    texts = _texts(arrays, f"{what}_text", with_text, len(codes)) if len(with_text) else Texts()
    if len(with_text):
        _expect_range(f"{what}_text sizes", arrays[f"{what}_text_sizes"], 1, texts.size)
    try:
        return Slots.of(codes, texts)
    except ValueError as error:
        raise ValueError(f"the ranking snapshot {error}") from None


def _list(arrays: dict[str, Array], name: str) -> TextList:
    rows = len(arrays[f"{name}_sizes"])
    return TextList(_texts(arrays, name, np.arange(rows), rows), rows)


def _texts(arrays: dict[str, Array], name: str, slots: Int64s, rows: int) -> Texts:
    """Return the texts in the arrays `{name}_sizes` and `{name}_bytes`, which are those of `slots` in a table of `rows` rows."""
    return Texts.from_arrays(*_text_arrays(arrays, name, slots, rows))


def _text_arrays(arrays: dict[str, Array], name: str, slots: Int64s, rows: int) -> tuple[Int64s, Array]:
    """Like `_texts`, but return the checked arguments of `Texts.from_arrays`."""
    joined = arrays[f"{name}_bytes"]
    _expect(arrays, f"{name}_bytes", np.uint8, (len(joined),))
    _expect(arrays, f"{name}_sizes", np.int64, (len(slots),))
    _expect_range(f"{name} sizes", arrays[f"{name}_sizes"], 0, len(joined))
    sizes = np.zeros(rows, np.int64)
    sizes[slots] = arrays[f"{name}_sizes"]
    if int(sizes.sum()) != len(joined):
        raise ValueError(f"array {name}_bytes of the ranking snapshot has another length than {name}_sizes says")
    if not joined.all():
        raise ValueError(f"array {name}_bytes of the ranking snapshot holds a NUL")
    return sizes, joined


def _expect(arrays: dict[str, Array], name: str, dtype: Any, shape: tuple[int, ...]) -> None:
    array = arrays[name]
    if array.dtype != dtype or array.shape != shape:
        raise ValueError(f"array {name!r} of the ranking snapshot is {array.dtype}{array.shape}, not {np.dtype(dtype)}{shape}")


def _expect_range(what: str, array: Array, low: int, high: int) -> None:
    """Raise ValueError unless all elements are in a range."""
    if array.size and (int(array.min()) < low or int(array.max()) > high):
        raise ValueError(f"{what} in the ranking snapshot are not all in {low} .. {high}")


def _expect_entries(what: str, entries: Array, last_slot: int, state: State, *, lowest: int) -> None:
    """Raise ValueError unless all are entries of a history. `lowest`: the bound on negative entries (`layout.GONE`)."""
    flags = layout.ENTRY_FLAGS if state.model > 1 else 0
    for start in range(0, len(entries), _ROWS_AT_ONCE):
        part = entries[start : start + _ROWS_AT_ONCE]
        if state.rules >= 3:
            _expect_range(what, np.minimum(part, 0), lowest, 0)
            part = np.maximum(part, 0)
        _expect_range(what, part & ~flags, 0, last_slot)
