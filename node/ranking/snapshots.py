"""Encodes and decodes snapshots of the ranking machine.

A snapshot is a list of chunks. Chunk 0 is the manifest, a msgpack map. It contains the format version, the settings, all values
that are not arrays, the state's digest, and the name, type and shape of each array. The other chunks are the concatenated
little-endian bytes of these arrays, split every CHUNK bytes. Texts, such as the titles of all items, are stored as one array of
UTF-8 bytes and one of lengths."""

from __future__ import annotations

import reprlib
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import msgpack
import numpy as np

from node.formats import check_version
from node.ranking import layout
from node.ranking.commands import LIVE
from node.ranking.ids import FIRST_TEXT, Id, stored
from node.ranking.layout import LIMIT, Int64s
from node.ranking.settings import RankingSettings
from node.ranking.state import State, Version

FORMAT: Final = 1
CHUNK: Final = 1 << 20
"""Maximum bytes of a chunk."""

_TABLES: Final = ("users", "items", "history", "biases")
"""Tables of each version of the model. In a snapshot, their names begin with the number of the version, as in `0.users`. Version
0 is the live one, which is still learning. The others were published and never change."""


def freeze(state: State) -> Callable[[], list[bytes]]:
    """Return a function that returns the chunks of a snapshot of the current state. The function may be called later, in another
    thread."""
    rows, items = state.user_count, state.item_count
    texts = {"title": state.titles.copy()}
    if state.user_texts:
        texts["user_text"] = list(state.user_texts.values())
    if state.item_texts:
        texts["item_text"] = list(state.item_texts.values())
    tables: list[tuple[str, Any]] = [
        ("user_ids", state.user_ids[:rows]),
        ("ring", state.ring[:rows]),
        ("total", state.total[:rows]),
        ("item_ids", state.item_ids[:items]),
        ("popularity", state.popularity[:items]),
        ("counters", state.counters),
    ]
    live = state.live()
    tables += [(f"0.{name}", getattr(live, name)) for name in _TABLES]
    arrays = {name: table.copy() for name, table in tables}
    versions = list(state.versions.items())
    for place, (_, version) in enumerate(versions, 1):  # published versions never change, so they need not be copied
        arrays |= {f"{place}.{name}": getattr(version, name) for name in _TABLES}
    head = {
        "format": FORMAT,
        "settings": state.settings.to_table(),
        "frozen": state.frozen,
        "serving": state.serving,
        "versions": [(LIVE, live.learned), *((name, version.learned) for name, version in versions)],
        "imports": list(state.imports.items()),
        "digest": state.digest(),
    }
    return partial(_write, head, arrays, texts)


def _write(head: dict[str, Any], arrays: dict[str, Any], texts: dict[str, list[str]]) -> list[bytes]:
    for name, column in texts.items():
        encoded = [text.encode() for text in column]
        arrays[f"{name}_sizes"] = np.array([len(text) for text in encoded], np.int64)
        arrays[f"{name}_bytes"] = np.frombuffer(b"".join(encoded), np.uint8)
    columns = [(name, _little(array)) for name, array in arrays.items()]
    head["arrays"] = [(name, array.dtype.str, list(array.shape)) for name, array in columns]
    return [msgpack.packb(head), *_cut([array for _, array in columns])]


def _cut(arrays: Sequence[Any]) -> list[bytes]:
    """Return the concatenated bytes of all arrays, in pieces of CHUNK bytes."""
    chunks: list[bytes] = []
    pending = bytearray()
    for array in arrays:
        raw = np.ascontiguousarray(array).reshape(-1).view(np.uint8)
        start = 0
        while start < len(raw):
            # Copy in small pieces: one long copy would block all other threads.
            stop = min(len(raw), start + CHUNK - len(pending))
            pending += raw[start:stop].data
            start = stop
            if len(pending) == CHUNK:
                chunks.append(bytes(pending))
                pending.clear()
    return [*chunks, bytes(pending)] if pending else chunks


def read(chunks: Sequence[bytes], settings: RankingSettings) -> State:
    """Return the state in a snapshot. `settings`: those of this machine. Raises ValueError if the snapshot is malformed, or was
    made with other settings."""
    if not chunks:
        raise ValueError("a ranking snapshot has at least a manifest; there are no chunks")
    try:
        manifest = msgpack.unpackb(chunks[0])
    except Exception as error:  # msgpack raises many types of exceptions
        raise ValueError("the manifest of the ranking snapshot is not msgpack") from error
    if not isinstance(manifest, dict):
        raise ValueError(f"the manifest of the ranking snapshot is not a map, but {reprlib.repr(manifest)}")
    check_version("the ranking snapshot", manifest.get("format"), FORMAT)
    try:
        return _read(manifest, b"".join(chunks[1:]), settings)
    except (KeyError, TypeError, IndexError, AttributeError, OverflowError) as error:
        raise ValueError(f"the manifest of the ranking snapshot is malformed ({error!r})") from error


def _check(manifest: dict[str, Any], arrays: dict[str, Any], settings: RankingSettings) -> None:
    """Raise ValueError unless the arrays have the shapes and values of a valid state. `_version` checks the model's tables."""
    user_ids, item_ids = arrays["user_ids"], arrays["item_ids"]
    rows, items = len(user_ids), len(item_ids)
    _expect(arrays, "user_ids", np.int64, (rows,))
    _expect(arrays, "ring", np.int32, (rows, settings.history))
    _expect(arrays, "total", np.int64, (rows,))
    _expect(arrays, "item_ids", np.int64, (items,))
    _expect(arrays, "popularity", np.int64, (items,))
    _expect(arrays, "counters", np.int64, (layout.COUNTERS_SIZE,))
    _expect_range("user ids", user_ids, 0, FIRST_TEXT + rows - 1)
    _expect_range("item ids", item_ids, 0, FIRST_TEXT + items - 1)
    _expect_range("history lengths", arrays["total"], 0, 1 << 62)
    _expect_range("popularity counts", arrays["popularity"], 0, 1 << 62)
    _expect_range("counters", arrays["counters"], 0, 1 << 62)
    if rows > settings.max_users or items > settings.max_items:
        raise ValueError("the ranking snapshot holds more users or items than the settings allow")
    if arrays["counters"][layout.KNOWN] != items:
        raise ValueError("the counter of items in the ranking snapshot is wrong")
    # Every element of a history must be the slot (row) of an item, or zero if it is unused. The compiled loops do not check
    # bounds: with another value, they would read memory outside the tables.
    _expect_range("histories", arrays["ring"], 0, max(items - 1, 0))
    if rows and not items and arrays["total"].any():
        raise ValueError("the ranking snapshot has histories but no items")
    if not manifest["versions"] or manifest["versions"][0][0] != LIVE:
        raise ValueError("the ranking snapshot does not begin with its live tables")


def _read(manifest: dict[str, Any], body: bytes, settings: RankingSettings) -> State:
    for name, value in settings.to_table().items():
        found = manifest["settings"].get(name)
        if found != value:
            raise ValueError(f"the ranking snapshot was made with {name} = {reprlib.repr(found)}; this machine has {value!r}")
    arrays = _arrays(manifest["arrays"], body)
    _check(manifest, arrays, settings)
    user_ids, item_ids = arrays["user_ids"], arrays["item_ids"]
    rows, items = len(user_ids), len(item_ids)
    state = State(settings)
    state.reserve(rows, items)
    state.user_slots, state.user_texts = _slots(user_ids, arrays, "user_text")
    state.item_slots, state.item_texts = _slots(item_ids, arrays, "item_text")
    if len(state.user_slots) != rows or len(state.item_slots) != items:
        raise ValueError("the ranking snapshot names a user or an item twice")
    state.user_ids[:rows] = user_ids
    state.ring[:rows] = arrays["ring"]
    state.total[:rows] = arrays["total"]
    state.item_ids[:items] = item_ids
    state.popularity[:items] = arrays["popularity"]
    state.counters[:] = arrays["counters"]
    state.titles = _texts(arrays, "title", items)
    state.imports = dict(manifest.get("imports", []))
    texts = (state.titles, state.user_texts.values(), state.item_texts.values(), state.imports)
    state.text_bytes = sum(len(text.encode()) for column in texts for text in column)
    for place, (name, learned) in enumerate(manifest["versions"]):
        version = _version(arrays, place, learned, settings)
        if place:
            state.versions[name] = version
            continue
        if len(version.users) != rows or len(version.items) != items:
            raise ValueError("the live tables of the ranking snapshot do not have one row for each id")
        state.users[:rows] = version.users
        state.items[:items] = version.items
        state.history[:items] = version.history
        state.biases[:items] = version.biases
    state.frozen = bool(manifest["frozen"])
    state.serving = manifest["serving"]
    if state.serving != LIVE and state.serving not in state.versions:
        raise ValueError(f"the ranking snapshot names {state.serving!r} as the serving version, but does not contain it")
    state.dirty_users[: -(-rows // layout.BLOCK)] = 1
    state.dirty_items[: -(-items // layout.BLOCK)] = 1
    if state.digest() != manifest["digest"]:
        raise ValueError("the content of the ranking snapshot does not match the digest in its manifest")
    return state


def _arrays(listing: list[Any], body: bytes) -> dict[str, Any]:
    """Decode the arrays in `body`. `listing`: (name, type, shape) of each, from the manifest."""
    arrays = {}
    offset = 0
    for name, kind, shape in listing:
        if kind not in ("<i8", "<i4", "|u1") or any(type(side) is not int or side < 0 for side in shape):
            raise ValueError(
                f"an array of the ranking snapshot has a wrong name, type or shape: {reprlib.repr([name, kind, shape])}"
            )
        dtype = np.dtype(kind)
        size = dtype.itemsize
        for side in shape:
            size *= side
        if offset + size > len(body):
            raise ValueError(f"the ranking snapshot ends inside array {name!r}")
        native = np.frombuffer(body, dtype, size // dtype.itemsize, offset).astype(dtype.newbyteorder("="))
        arrays[name] = native.reshape(shape)
        offset += size
    if offset != len(body):
        raise ValueError(f"the ranking snapshot has {len(body) - offset} bytes after its last array")
    return arrays


def _version(arrays: dict[str, Any], place: int, learned: int, settings: RankingSettings) -> Version:
    """Return version number `place`, after checking shapes and values of its tables. `learned`: number of interactions that it
    has learned from."""
    users, items, history, biases = (arrays[f"{place}.{name}"] for name in _TABLES)
    rows, count = len(users), len(items)
    for name, shape in zip(
        _TABLES, ((rows, settings.factors), (count, settings.factors), (count, settings.factors), (count,)), strict=True
    ):
        _expect(arrays, f"{place}.{name}", np.int32, shape)
        _expect_range(f"table {name}", arrays[f"{place}.{name}"], -LIMIT, LIMIT)
    if rows > len(arrays["user_ids"]) or count > len(arrays["item_ids"]) or type(learned) is not int:
        raise ValueError("a version in the ranking snapshot has more rows than users or items exist, or `learned` is no integer")
    return Version(users, items, history, biases, learned)


def _slots(codes: Int64s, arrays: dict[str, Any], name: str) -> tuple[dict[Id, int], dict[int, str]]:
    """Return two maps. The first one maps each id to its slot (row number). The second one maps slots to ids, and contains only
    ids that are texts. `codes`: for each slot, the integer that stands for its id (`node.ranking.ids`). `name`: the text ids are
    in the arrays `{name}_sizes` and `{name}_bytes`."""
    slots = np.flatnonzero(codes >= FIRST_TEXT).tolist()
    texts = dict(zip(slots, _texts(arrays, name, len(slots)) if slots else [], strict=True))
    if any(codes[slot] != FIRST_TEXT + slot or stored(text) != text for slot, text in texts.items()):
        raise ValueError(f"array {name}_bytes of the ranking snapshot holds an invalid id, or the id's integer code is wrong")
    return {texts.get(slot, code): slot for slot, code in enumerate(codes.tolist())}, texts


def _texts(arrays: dict[str, Any], name: str, count: int) -> list[str]:
    """Return the `count` texts in the arrays `{name}_sizes` and `{name}_bytes`."""
    sizes: Int64s = arrays[f"{name}_sizes"]
    text: bytes = arrays[f"{name}_bytes"].tobytes()
    _expect(arrays, f"{name}_sizes", np.int64, (count,))
    _expect_range(f"{name} sizes", sizes, 0, len(text))
    if int(sizes.sum()) != len(text):
        raise ValueError(f"array {name}_bytes of the ranking snapshot has another length than {name}_sizes says")
    if b"\0" in text:
        raise ValueError(f"array {name}_bytes of the ranking snapshot holds a NUL")
    texts = []
    start = 0
    for size in sizes.tolist():
        texts.append(text[start : start + size].decode())
        start += size
    return texts


def _expect(arrays: dict[str, Any], name: str, dtype: Any, shape: tuple[int, ...]) -> None:
    array = arrays[name]
    if array.dtype != dtype or array.shape != shape:
        raise ValueError(f"array {name!r} of the ranking snapshot is {array.dtype}{array.shape}, not {np.dtype(dtype)}{shape}")


def _expect_range(what: str, array: Any, low: int, high: int) -> None:
    if array.size and (int(array.min()) < low or int(array.max()) > high):
        raise ValueError(f"{what} in the ranking snapshot are not all in {low} .. {high}")


def _little(array: Any) -> Any:
    return array.astype(array.dtype.newbyteorder("<"), copy=False)
