"""What learning does to one row of factors. The rules of `loops.py` apply.

Each function is a plain loop over the factors. With the default of 16 factors, the compiler's checks before such a loop take
longer than its arithmetic, so that width also has a form in vector instructions. Both give the same bits."""

from typing import Any, Final

import numpy as np
from llvmlite import ir
from numba import config

from node.ranking.arithmetic.layout import LIMIT, ONE
from node.ranking.arithmetic.store_loops import inlined, operation

LANES: Final = 16
VECTOR_WIDTH: Final = 0 if config.DISABLE_JIT else LANES  # type: ignore[attr-defined]
"""The number of factors for which vector instructions are used. Plain Python has none."""


@inlined
def clamp(value: Any) -> Any:
    """Limit a value to the range of stored parameters."""
    return min(max(value, -LIMIT), LIMIT)


@inlined
def gather(table: Any, row: Any, sums: Any) -> None:
    """Add a row to `sums`."""
    if table.shape[1] == VECTOR_WIDTH:
        _add_multiple(_start(table, row), _start(sums, 0), 1)
        return
    for f in range(table.shape[1]):
        sums[f] += np.int64(table[row, f])


@inlined
def product(table: Any, row: Any, context: Any) -> Any:
    """Return the scalar product of a row and a context, in Q32."""
    if table.shape[1] == VECTOR_WIDTH:
        return _product(_start(table, row), _start(context, 0), 0)
    total = np.int64(0)
    for f in range(table.shape[1]):
        total += np.int64(table[row, f]) * context[f]
    return total


@inlined
def step(table: Any, row: Any, context: Any, gradient: Any, error: Any, rate: Any, decay: Any) -> None:
    """Add `error` times a row to `gradient`. Then move the row by `rate` times `error` along the context, and let it decay."""
    length = rate * error
    # Below half of 1.0, the rate keeps `length` within 32 bits.
    if table.shape[1] == VECTOR_WIDTH and decay == 0 and rate < ONE // 2:
        _add_multiple(_start(table, row), _start(gradient, 0), error)
        _move_along(_start(table, row), _start(context, 0), length)
        return
    for f in range(table.shape[1]):
        old = np.int64(table[row, f])
        gradient[f] += error * old
        table[row, f] = clamp(old + ((length * context[f] - decay * old + (1 << 31)) >> 32))


@inlined
def move(table: Any, row: Any, changes: Any) -> None:
    """Add `changes` to a row."""
    if table.shape[1] == VECTOR_WIDTH:
        _move(_start(table, row), _start(changes, 0), 0)
        return
    for f in range(table.shape[1]):
        table[row, f] = clamp(np.int64(table[row, f]) + changes[f])


# ------------------------------------------------------------------------------------------------ vector instructions
#
# These take the addresses of a row of int32 and of an array of int64, and a number. A context has less than 2**29 in each
# element, and a change of a row less than 2**30.1. So each product has two operands of 32 bits, and is one instruction.

_NARROW: Final = ir.VectorType(ir.IntType(32), LANES)
_WIDE: Final = ir.VectorType(ir.IntType(64), LANES)


@inlined
def _start(array: Any, row: Any) -> Any:
    return np.int64(array.ctypes.data) + np.int64(row) * array.strides[0]


def _load(builder: Any, address: Any, kind: Any) -> Any:
    return builder.load(builder.inttoptr(address, ir.PointerType(kind)), align=4)


def _store(builder: Any, address: Any, vector: Any) -> None:
    builder.store(vector, builder.inttoptr(address, ir.PointerType(vector.type)), align=4)


def _in_all_lanes(builder: Any, number: Any) -> Any:
    first = builder.insert_element(_WIDE(None), number, ir.IntType(32)(0))
    return builder.shuffle_vector(first, _WIDE(None), _NARROW(None))


def _times(builder: Any, one: Any, other: Any) -> Any:
    """Return the products of two vectors, in 64 bits. Cutting the operands to 32 bits tells the compiler that they fit."""
    return builder.mul(*(builder.sext(builder.trunc(vector, _NARROW), _WIDE) for vector in (one, other)))


def _add_clamped(builder: Any, row: Any, changes: Any) -> None:
    values = builder.add(_load(builder, row, _NARROW), builder.trunc(changes, _NARROW))
    for beyond, limit in ((">", LIMIT), ("<", -LIMIT)):
        limits = _NARROW([limit] * LANES)
        values = builder.select(builder.icmp_signed(beyond, values, limits), limits, values)
    _store(builder, row, values)


@operation
def _product(builder: Any, row: Any, context: Any, _: Any) -> Any:
    kind = ir.FunctionType(ir.IntType(64), [_WIDE])
    add_up = builder.module.declare_intrinsic(f"llvm.vector.reduce.add.v{LANES}i64", fnty=kind)
    return builder.call(add_up, [_times(builder, _load(builder, row, _NARROW), _load(builder, context, _WIDE))])


@operation
def _add_multiple(builder: Any, row: Any, sums: Any, multiple: Any) -> None:
    added = _times(builder, _load(builder, row, _NARROW), _in_all_lanes(builder, multiple))
    _store(builder, sums, builder.add(_load(builder, sums, _WIDE), added))


@operation
def _move_along(builder: Any, row: Any, context: Any, length: Any) -> None:
    changes = _times(builder, _load(builder, context, _WIDE), _in_all_lanes(builder, length))
    rounded = builder.lshr(builder.add(changes, _WIDE([1 << 31] * LANES)), _WIDE([32] * LANES))
    _add_clamped(builder, row, rounded)


@operation
def _move(builder: Any, row: Any, changes: Any, _: Any) -> None:
    _add_clamped(builder, row, _load(builder, changes, _WIDE))
