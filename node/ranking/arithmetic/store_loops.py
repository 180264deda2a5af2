"""The compiled loops of the model's storage: undo logs (`node.ranking.tables.store`), the index of ids
(`node.ranking.tables.slots`), and lists of seen items. The rules of `loops.py` apply.

A table may have any columns, so these loops reach them by address."""

import ctypes
from collections.abc import Callable
from typing import Any, Final

import numpy as np
from llvmlite import ir
from numba import config, njit, types
from numba.extending import intrinsic

from node.ranking.arithmetic.layout import (
    CHANGE_LOG,
    CHANGE_LOG_ROWS,
    FIRST_COLUMN,
    FREE_PAGE,
    FROZEN_ROWS,
    LAST_PAGE,
    LOGGED,
    MARK_SHIFT,
    MARKS,
    MAX_PAGE,
    PAGE_ITEMS,
    PLACES,
    ROW_BYTES,
    SAVED,
    UNDO_COUNT,
    UNDO_LOGS,
    USED,
)

LOOPS: Final[dict[str, tuple[str, Callable[..., Any]]]] = {}
"""Name -> (signature, function) of every loop that Python calls."""


def loop(signature: str) -> Callable[[Any], Any]:
    """Register a loop that Python calls. `signature`: its types, in the notation of numba."""

    def enter(function: Any) -> Any:
        LOOPS[function.__name__] = signature, function
        return function

    return enter


def _if_accepted(**options: Any) -> dict[str, Any]:
    """Return these undocumented options of numba, or none if it refuses them. The loops are right without them, only slower."""
    try:
        njit("void()", **options)(lambda: None)
    except Exception:  # how numba refuses is undocumented, too
        return {}
    return options


_NO_ENTRY_FOR_C: Final = _if_accepted(no_cfunc_wrapper=True)
"""An entry for C code would only take time to compile."""
_NO_REFERENCE_COUNTS: Final = _if_accepted(_nrt=False)
"""No loop keeps an array, so counting the references to its arguments would only take time."""


def part(function: Any) -> Any:
    """Mark a function that only the loops call. It is compiled into them."""
    return njit(function, **_NO_ENTRY_FOR_C, **_NO_REFERENCE_COUNTS)


def inlined(function: Any) -> Any:
    """Like `part`, for a function that does less work than passing its arrays to it would take."""
    options: dict[str, Any] = {"forceinline": True, **_NO_ENTRY_FOR_C, **_NO_REFERENCE_COUNTS}
    return njit(function, **options)


# ------------------------------------------------------------------------------------------------ memory by address


def operation(generate: Callable[..., Any]) -> Any:
    """Return a function of three integers for use in compiled loops. `generate(builder, a, b, c)` emits its machine code and
    returns its result, if any."""

    def emit(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        result = generate(builder, *arguments)
        return ir.IntType(64)(0) if result is None else result

    @intrinsic
    def typed(typing: Any, a: Any, b: Any, c: Any) -> Any:
        return types.int64(types.int64, types.int64, types.int64), emit

    return typed


def _operation(plain: Callable[..., Any], generate: Callable[..., Any]) -> Any:
    """Like `operation`, with a function `plain` that is used if the loops are not compiled."""
    if config.DISABLE_JIT:  # type: ignore[attr-defined]
        # An int64, as in the machine code. numpy would convert a Python int to the type of the other operand, and an address does
        # not fit the int32 of a row's number.
        return lambda a, b, c: np.int64(plain(int(a), int(b), int(c)) or 0)
    return operation(generate)


def _pointer(builder: Any, address: Any, bits: int) -> Any:
    return builder.inttoptr(address, ir.PointerType(ir.IntType(bits)))


def _accessors(kind: Any) -> tuple[Any, Any]:
    """Return `load(address, index, 0)` and `store(address, index, value)` for an array of integers of the ctypes type `kind`."""
    size = ctypes.sizeof(kind)

    def element(builder: Any, address: Any, index: Any) -> Any:
        return builder.gep(_pointer(builder, address, 8 * size), [index])

    def load(builder: Any, address: Any, index: Any, _: Any) -> Any:
        return builder.sext(builder.load(element(builder, address, index)), ir.IntType(64))

    def store(builder: Any, address: Any, index: Any, value: Any) -> None:
        builder.store(builder.trunc(value, ir.IntType(8 * size)), element(builder, address, index))

    return (
        _operation(lambda address, index, _: kind.from_address(address + size * index).value, load),
        _operation(lambda address, index, value: setattr(kind.from_address(address + size * index), "value", value), store),
    )


def _emit_copy(builder: Any, target: Any, source: Any, size: Any) -> None:
    arguments = [_pointer(builder, target, 8), _pointer(builder, source, 8), size]
    copy = builder.module.declare_intrinsic("llvm.memcpy", [argument.type for argument in arguments])
    builder.call(copy, [*arguments, ir.IntType(1)(0)])  # not volatile


def _emit_fence(builder: Any, *_: Any) -> None:
    builder.fence("acq_rel")


DOT_WIDTH: Final = 16


def _plain_dot(address: int, index: int, other: int) -> int:
    row = ctypes.c_int32 * DOT_WIDTH
    return sum(a * b for a, b in zip(row.from_address(address + 4 * index), row.from_address(other), strict=True))


def _emit_dot(builder: Any, address: Any, index: Any, other: Any) -> Any:
    """Treat two int32 as the halves of an int64, so that vector instructions multiply them without moving them between lanes."""
    lanes = DOT_WIDTH // 2
    pairs = ir.VectorType(ir.IntType(64), lanes)
    half = ir.Constant(pairs, [32] * lanes)
    starts = builder.gep(_pointer(builder, address, 32), [index]), _pointer(builder, other, 32)
    both = [builder.load(builder.bitcast(start, ir.PointerType(pairs)), align=4) for start in starts]
    low = builder.mul(*(builder.ashr(builder.shl(one, half), half) for one in both))
    high = builder.mul(*(builder.ashr(one, half) for one in both))
    kind = ir.FunctionType(ir.IntType(64), [pairs])
    total = builder.module.declare_intrinsic(f"llvm.vector.reduce.add.v{lanes}i64", fnty=kind)
    return builder.call(total, [builder.add(low, high)])


def _emit_prefetch(builder: Any, address: Any, index: Any, _: Any) -> None:
    word = ir.IntType(32)
    place = _pointer(builder, builder.add(address, builder.shl(index, index.type(2))), 8)
    kind = ir.FunctionType(ir.VoidType(), [place.type, word, word, word])
    hint = builder.module.declare_intrinsic("llvm.prefetch.p0", fnty=kind)
    builder.call(hint, [place, word(0), word(3), word(1)])  # for reading, into all caches, as data


prefetch: Final = _operation(lambda *_: None, _emit_prefetch)
"""`prefetch(address, index, 0)`: a hint that this element of an array of int32 will be read soon. Any address is allowed."""
dot: Final = _operation(_plain_dot, _emit_dot)
"""`dot(address, index, other)`: the scalar product of DOT_WIDTH int32 from `index` on, and the first ones at `other`."""
_, _store8 = _accessors(ctypes.c_int8)
_load32, _store32 = _accessors(ctypes.c_int32)
_load64, _store64 = _accessors(ctypes.c_int64)
_copy: Final = _operation(ctypes.memmove, _emit_copy)
_fence: Final = _operation(lambda *_: None, _emit_fence)


@inlined
def prefetch_start(column: Any, row: Any) -> None:
    """Begin to load the first cache line of a row, which need not exist."""
    prefetch(np.int64(column.ctypes.data) + np.int64(row) * column.strides[0], 0, 0)


# -------------------------------------------------------------------------------------------------------- undo logs


@part
def _save(logs: Any, count: Any, row: Any) -> None:
    """Copy a row to each undo log that does not have it yet."""
    for number in range(count):
        log = _load64(logs, number, 0)
        places = _load64(log, PLACES, 0)
        if row >= _load64(log, FROZEN_ROWS, 0) or _load32(places, row, 0):
            continue
        used = _load64(log, USED, 0)
        target = _load64(log, SAVED, 0) + used * _load64(log, ROW_BYTES, 0)
        column = FIRST_COLUMN
        while _load64(log, column, 0):
            size = _load64(log, column + 1, 0)
            _copy(target, _load64(log, column, 0) + row * size, size)
            target += size
            column += 2
        _store64(log, USED, used + 1)
        # Another thread may be in `undo`. It must see the saved row before its place, and the place before the row changes.
        _fence(0, 0, 0)
        _store32(places, row, used + 1)
        _fence(0, 0, 0)


@inlined
def touch(guard: Any, row: Any) -> None:
    """Announce that a row of a table is about to change. Must be called before the write. `guard`: `Table.guard`."""
    touch_unlogged(guard, row)
    if guard[CHANGE_LOG]:
        _store32(guard[CHANGE_LOG], guard[LOGGED] & (CHANGE_LOG_ROWS - 1), row)
        guard[LOGGED] += 1


@inlined
def touch_unlogged(guard: Any, row: Any) -> None:
    """Like `touch`, for a change that does not concern the reader of the table's change log."""
    _store8(guard[MARKS], row >> MARK_SHIFT, 1)
    if guard[UNDO_COUNT]:
        _save(guard[UNDO_LOGS], guard[UNDO_COUNT], np.int64(row))


@loop("void(int64[::1], int64)")
def touch_row(guard: Any, row: Any) -> None:
    """`touch`, for Python."""
    touch(guard, row)


@loop("void(int64[::1], int64, int64, int64[::1], int64)")
def undo(log: Any, offset: Any, size: Any, rows: Any, copies: Any) -> None:
    """Undo the changes in copies of some rows of one column. `copies`: their address. The column has `size` bytes a row, which
    begin at `offset` in a saved row.

    This needs no lock, if the copies were made before the call: a row that changed before or while it was copied has been saved
    by then."""
    _fence(0, 0, 0)
    for number in range(rows.shape[0]):
        place = _load32(log[PLACES], rows[number], 0)
        if place:
            _fence(0, 0, 0)
            _copy(copies + number * size, log[SAVED] + (place - 1) * log[ROW_BYTES] + offset, size)


# ----------------------------------------------------------------------------------------------------- index of ids
#
# A hash table with chains that grows by one bucket for each key (linear hashing; Litwin, VLDB 1980). `keys[slot]` is the key of a
# slot, `heads[bucket]` the first slot of a chain, and `links[slot]` the next one. Slot 0 ends a chain. `shape` holds the number
# of buckets, the bit mask that covers them, and two random numbers below 2**31.


@part
def _bucket(key: Any, shape: Any) -> Any:
    x = ((key & 0x7FFFFFFF) * shape[2] + (key >> 31) * shape[3]) % 0x7FFFFFFF
    x = ((x ^ (x >> 15)) * 0x7FEB352D) >> 16
    bucket = x & shape[1]
    return bucket if bucket < shape[0] else bucket & (shape[1] >> 1)


@inlined
def _slot_of(key: Any, keys: Any, heads: Any, links: Any, shape: Any) -> Any:
    slot = heads[_bucket(key, shape)]
    while slot and keys[slot] != key:
        slot = links[slot]
    return slot


@part
def _prepend(slot: Any, keys: Any, heads: Any, links: Any, shape: Any) -> None:
    bucket = _bucket(keys[slot], shape)
    links[slot] = heads[bucket]
    heads[bucket] = slot


@inlined
def _add_bucket(keys: Any, heads: Any, links: Any, shape: Any) -> None:
    """Divide the chain of one bucket between that bucket and a new one."""
    if shape[0] > shape[1]:
        shape[1] = 2 * shape[1] + 1
    divided = shape[0] & (shape[1] >> 1)
    shape[0] += 1
    moved = heads[divided]
    heads[divided] = 0
    while moved:
        following = links[moved]
        _prepend(moved, keys, heads, links, shape)
        moved = following


@loop("void(int64[::1], int64[::1], int32[::1], int32[::1], int64[::1])")
def find_slots(wanted: Any, keys: Any, heads: Any, links: Any, shape: Any) -> None:
    """Replace each key in `wanted` by its slot, or by -1."""
    # Each step of a search waits for memory. Two passes prefetch the first steps of all searches, so that these waits overlap.
    for place in range(wanted.shape[0]):
        prefetch_start(heads, _bucket(wanted[place], shape))
    for place in range(wanted.shape[0]):
        first = heads[_bucket(wanted[place], shape)]
        prefetch_start(keys, first)
        prefetch_start(links, first)
    for place in range(wanted.shape[0]):
        slot = _slot_of(wanted[place], keys, heads, links, shape)
        wanted[place] = slot if slot else -1


@loop("int64(int64, int64, int64[::1], int32[::1], int32[::1], int64[::1])")
def link_slots(start: Any, stop: Any, keys: Any, heads: Any, links: Any, shape: Any) -> Any:
    """Enter the slots from `start` up to `stop` - 1, except those with a negative key. Stops at a slot whose key is taken, and
    returns it. Else returns `stop`."""
    for slot in range(start, stop):
        if keys[slot] < 0:
            continue
        if _slot_of(keys[slot], keys, heads, links, shape):
            return slot
        if shape[0] < slot:  # slots that are used again and again must not add buckets without end
            _add_bucket(keys, heads, links, shape)
        _prepend(slot, keys, heads, links, shape)
    return stop


@loop("void(int64, int64[::1], int32[::1], int32[::1], int64[::1])")
def unlink_slot(slot: Any, keys: Any, heads: Any, links: Any, shape: Any) -> None:
    """Remove a slot that was entered."""
    bucket = _bucket(keys[slot], shape)
    before = heads[bucket]
    if before == slot:
        heads[bucket] = links[slot]
    else:
        while links[before] != slot:
            before = links[before]
        links[before] = links[slot]
    keys[slot] = -1


# ---------------------------------------------------------------------------------------------- lists of seen items
#
# The pages of a list form a circle, from older to newer. `last[user]` is the newest page, and `counts[user]` the number of items.


@part
def push(user: Any, item: Any, limit: Any, last: Any, counts: Any, pages: Any, guard: Any, pool: Any) -> None:
    """Append an item to the list of a user, whose row must have been touched. The list keeps at least the latest `limit` items,
    as long as `pool` has pages. `guard`: that of the pages."""
    page, count = last[user], counts[user]
    if count % PAGE_ITEMS == 0:
        added = 0
        if count == 0 or count - PAGE_ITEMS + 1 < limit:
            added = pool[FREE_PAGE]
            if added:
                pool[FREE_PAGE] = pages[added, 0]
            elif pool[LAST_PAGE] < pool[MAX_PAGE]:
                pool[LAST_PAGE] += 1
                added = pool[LAST_PAGE]
        if added:
            touch(guard, added)
            pages[added, 0] = added
            if count:
                touch(guard, page)
                pages[added, 0] = pages[page, 0]
                pages[page, 0] = added
            last[user] = added
        elif count:
            last[user] = pages[page, 0]
            count -= PAGE_ITEMS
        else:
            return
    touch(guard, last[user])
    pages[last[user], 1 + count % PAGE_ITEMS] = item
    counts[user] = count + 1


@loop("void(int64, int32[:, ::1], int32[::1])")
def list_seen(page: Any, pages: Any, items: Any) -> None:
    """Write the list whose newest page is `page` to `items`, oldest first. `items` has the length of the list."""
    for place in range(items.shape[0]):
        if place % PAGE_ITEMS == 0:
            page = pages[page, 0]
        items[place] = pages[page, 1 + place % PAGE_ITEMS]
