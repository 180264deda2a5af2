"""Sums of points of the curve of Ed25519, as machine code. `node.io.security.frequent_keys` verifies signatures with them.

The code is generated with LLVM, which has integers of any width. So there are no hand-written carries, the usual source of bugs
in such code. Its running time depends on its arguments: it must never get a secret.

A number is 256 bits wide, and stands for its remainder modulo P. A point is four numbers (X, Y, Z, T), with x = X/Z, y = Y/Z and
xy = T/Z. The formulas are those of RFC 8032, section 5.1."""

from __future__ import annotations

import ctypes
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import llvmlite.binding as llvm
from llvmlite import ir

P: Final = 2**255 - 19
D: Final = -121665 * pow(121666, -1, P) % P
POINT_BYTES: Final = 128
TABLE_BYTES: Final = 32 * 256 * POINT_BYTES
"""The table of a point Q has a row for each byte of a 32-byte factor. Entry `value` of row `place` is value * 256^place * Q."""

_NUMBER: Final[Any] = ir.IntType(256)
_WIDE: Final[Any] = ir.IntType(320)
_PRODUCT: Final[Any] = ir.IntType(512)
_INDEX: Final[Any] = ir.IntType(64)
_BYTE: Final[Any] = ir.IntType(8)
_POINTER: Final[Any] = ir.PointerType()
_Result: Final = ctypes.c_char * 64

Table = Any
"""TABLE_BYTES bytes that machine code can read."""


def _point(x: int, y: int) -> bytes:
    return b"".join((number % P).to_bytes(32, "little") for number in (x, y, 1, x * y))


def decode_point(data: bytes) -> tuple[int, int]:
    """Returns (x, y) of an encoded point, such as a public key. Raises ValueError if the bytes are not a point of the curve."""
    odd, y = divmod(int.from_bytes(data, "little"), 1 << 255)
    square = (y * y - 1) * pow(D * y * y + 1, -1, P) % P
    x = pow(square, (P + 3) // 8, P)
    if x * x % P != square:
        x = x * pow(2, (P - 1) // 4, P) % P
    if len(data) != 32 or y >= P or x * x % P != square or (odd and not x):
        raise ValueError("the bytes are not a point of the curve")
    return (x if x % 2 == odd else P - x), y


class _Function:
    """Generates the code of one function. Each method adds instructions, and returns the value that they compute."""

    def __init__(self, module: Any, name: str, result: Any, *arguments: Any) -> None:
        self.module = module
        function = ir.Function(module, ir.FunctionType(result, arguments), name)
        self.arguments: Any = function.args
        self.code: Any = ir.IRBuilder(function.append_basic_block())

    def call(self, name: str, *arguments: Any) -> Any:
        return self.code.call(self.module.get_global(name), arguments)

    def wide(self, number: Any) -> Any:
        return self.code.zext(number, _WIDE)

    def fold(self, wide: Any) -> Any:
        """Shorten a value below 2^300 to a number below 2^255 + 2^50 with the same remainder. 2^255 has the remainder 19."""
        code = self.code
        high = code.mul(code.trunc(code.lshr(wide, _WIDE(255)), _INDEX), _INDEX(19))
        return code.add(code.and_(code.trunc(wide, _NUMBER), _NUMBER(2**255 - 1)), code.zext(high, _NUMBER))

    def plus(self, a: Any, b: Any) -> Any:
        return self.fold(self.code.add(self.wide(a), self.wide(b)))

    def minus(self, a: Any, b: Any) -> Any:
        return self.fold(self.code.sub(self.code.add(self.wide(a), _WIDE(4 * P)), self.wide(b)))

    def times(self, a: Any, b: Any) -> Any:
        return self.call("times", a, b)

    def square(self, a: Any) -> Any:
        return self.product(a, a)  # LLVM leaves out the partial products that occur twice

    def product(self, a: Any, b: Any) -> Any:
        """The instructions of `times`. LLVM needs long to translate them, so most callers share one copy."""
        code = self.code
        whole = code.mul(code.zext(a, _PRODUCT), code.zext(b, _PRODUCT))
        low, high = (self.wide(code.trunc(half, _NUMBER)) for half in (whole, code.lshr(whole, _PRODUCT(256))))
        return self.fold(code.add(low, code.mul(high, _WIDE(38))))  # 2^256 has the remainder 38

    def at(self, pointer: Any, offset: Any) -> Any:
        return self.code.gep(pointer, [_INDEX(offset) if isinstance(offset, int) else offset], source_etype=_BYTE)

    def load(self, point: Any) -> list[Any]:
        return [self.code.load(self.at(point, 32 * place), typ=_NUMBER, align=1) for place in range(4)]

    def store(self, point: Any, numbers: list[Any]) -> None:
        for place, number in enumerate(numbers):
            self.code.store(number, self.at(point, 32 * place), align=1)

    def repeat(self, count: Any, body: Callable[[Any], object]) -> None:
        """A loop that runs `body(0)` to `body(count - 1)`. `count` must be at least 1."""
        code = self.code
        before, inside, after = code.block, code.append_basic_block(), code.append_basic_block()
        code.branch(inside)
        code.position_at_end(inside)
        done = code.phi(_INDEX)
        done.add_incoming(_INDEX(0), before)
        body(done)
        more = code.add(done, _INDEX(1))
        done.add_incoming(more, code.block)
        code.cbranch(code.icmp_unsigned("<", more, count), inside, after)
        code.position_at_end(after)


def _define_times(module: Any) -> None:
    f = _Function(module, "times", _NUMBER, _NUMBER, _NUMBER)
    f.code.ret(f.product(*f.arguments))


def _define_inverse(module: Any) -> None:
    """inverse(z) = z^(P - 2). P - 2 is 250 one bits, followed by 01011."""
    f = _Function(module, "shift", _NUMBER, _NUMBER, _INDEX)  # shift(z, n) = z^(2^n)
    value = f.code.alloca(_NUMBER)
    f.code.store(f.arguments[0], value)
    f.repeat(f.arguments[1], lambda _: f.code.store(f.square(f.code.load(value)), value))
    f.code.ret(f.code.load(value))

    g = _Function(module, "inverse", _NUMBER, _NUMBER)
    ones = {1: g.arguments[0]}  # n -> z to the power of n one bits

    def append(power: Any, bits: int, last_ones: int) -> Any:
        return g.times(g.call("shift", power, _INDEX(bits)), ones[last_ones])

    for a, b in ((1, 1), (2, 2), (4, 1), (5, 5), (10, 10), (20, 5), (25, 25), (50, 50), (100, 25), (125, 125)):
        ones[a + b] = append(ones[a], b, b)
    g.code.ret(append(append(ones[250], 2, 1), 3, 2))


def _define_add(module: Any) -> None:
    """add(sum, p, q), for any points, also equal ones. `sum` may be the same place as `p` or `q`."""
    f = _Function(module, "add", ir.VoidType(), _POINTER, _POINTER, _POINTER)
    (x1, y1, z1, t1), (x2, y2, z2, t2) = map(f.load, f.arguments[1:])
    a = f.times(f.minus(y1, x1), f.minus(y2, x2))
    b = f.times(f.plus(y1, x1), f.plus(y2, x2))
    c = f.times(f.times(t1, t2), _NUMBER(2 * D % P))
    d = f.times(f.plus(z1, z1), z2)
    e, ff, g, h = f.minus(b, a), f.minus(d, c), f.plus(d, c), f.plus(b, a)
    f.store(f.arguments[0], [f.times(e, ff), f.times(g, h), f.times(ff, g), f.times(e, h)])
    f.code.ret_void()


def _define_row(module: Any) -> None:
    """row(entries, q): fill the 256 entries with 0 * q to 255 * q, and replace q by 256 * q."""
    f = _Function(module, "row", ir.VoidType(), _POINTER, _POINTER)
    entries, q = f.arguments
    f.store(entries, [_NUMBER(number) for number in (0, 1, 1, 0)])

    def next_entry(done: Any) -> None:
        last = f.at(entries, f.code.mul(done, _INDEX(POINT_BYTES)))
        f.call("add", f.at(last, POINT_BYTES), last, q)

    f.repeat(_INDEX(255), next_entry)
    f.call("add", q, q, f.at(entries, 255 * POINT_BYTES))
    f.code.ret_void()


def _define_combine(module: Any) -> None:
    """combine(result, table of p, a, table of q, b): store x and y of a * p + b * q."""
    f = _Function(module, "combine", ir.VoidType(), *[_POINTER] * 5)
    code = f.code
    result, of_p, a, of_q, b = f.arguments
    picked = code.alloca(_NUMBER, 4 * 64)

    def pick(table: Any, factor: Any, first: int, place: Any) -> None:
        value = code.zext(code.load(f.at(factor, place), typ=_BYTE), _INDEX)
        entry = code.add(code.mul(place, _INDEX(256)), value)
        slot = f.at(picked, code.mul(code.add(place, _INDEX(first)), _INDEX(POINT_BYTES)))
        f.store(slot, f.load(f.at(table, code.mul(entry, _INDEX(POINT_BYTES)))))

    # The entries are rarely in the processor's cache. If they are copied first, it fetches many of them at the same time.
    f.repeat(_INDEX(32), partial(pick, of_p, a, 0))
    f.repeat(_INDEX(32), partial(pick, of_q, b, 32))
    total, others = f.at(picked, 0), f.at(picked, POINT_BYTES)
    f.repeat(_INDEX(63), lambda done: f.call("add", total, total, f.at(others, code.mul(done, _INDEX(POINT_BYTES)))))
    x, y, z, _ = f.load(total)
    inverse = f.call("inverse", z)
    f.store(result, [f.times(x, inverse), f.times(y, inverse)])
    code.ret_void()


class Curve:
    """The machine code. Any thread may use it."""

    def __init__(self) -> None:
        """Generate the code. Raises OSError if this system does not allow that."""
        if sys.byteorder != "little":
            raise OSError("the code is written for little-endian processors")
        llvm.check_jit_execution()
        module = ir.Module()
        for define in (_define_times, _define_inverse, _define_add, _define_row, _define_combine):
            define(module)
        llvm.initialize_native_target()
        llvm.initialize_native_asmprinter()
        processor = llvm.Target.from_default_triple().create_target_machine(
            cpu=llvm.get_host_cpu_name(), features=llvm.get_host_cpu_features().flatten(), jit=True
        )
        self._engine = engine = llvm.create_mcjit_compiler(llvm.parse_assembly(str(module)), processor)
        engine.finalize_object()
        # PYFUNCTYPE keeps Python's global lock. To get it back from another thread could take longer than the call.
        self._row = ctypes.PYFUNCTYPE(None, *[ctypes.c_void_p] * 2)(engine.get_function_address("row"))
        self._combine = ctypes.PYFUNCTYPE(None, *[ctypes.c_char_p] * 5)(engine.get_function_address("combine"))

    def table(self, x: int, y: int) -> Table:
        """Returns the table of the point (x, y)."""
        table, point = ctypes.create_string_buffer(TABLE_BYTES), ctypes.create_string_buffer(_point(x, y))
        for start in range(0, TABLE_BYTES, 256 * POINT_BYTES):
            self._row(ctypes.byref(table, start), point)
        return table

    def combine(self, a: int, of_p: Table, b: int, of_q: Table) -> bytes:
        """Returns the encoded point a * p + b * q. `of_p`, `of_q`: the tables of the points. The factors are below 2^256."""
        result = _Result()
        self._combine(result, of_p, a.to_bytes(32, "little"), of_q, b.to_bytes(32, "little"))
        y, x = divmod(int.from_bytes(result.raw, "little"), 1 << 256)
        return (y % P | (x % P & 1) << 255).to_bytes(32, "little")
