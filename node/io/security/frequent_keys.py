"""Verifies Ed25519 signatures, and does so several times as fast for keys that sign often.

A signature (R, s) of the key A is valid if s * B - h * A = R, where B is a fixed point and h a hash of R, A and the data. A
library computes h * A anew each time, which takes most of its time. But a node sees the same few keys again and again. So it
keeps a table of the multiples of each such key, and only adds up entries (`node.io.security.curve`).

All nodes must accept the same signatures, with or without a table. Two rules ensure that:

F1  The tables accept a signature only under the conditions of libsodium: the equation holds, s is below the order of B, and R has
    no small order. libsodium's conditions for the key hold, because a key gets a table only after libsodium has accepted it.
F2  The tables reject nothing. libsodium decides on every signature that they do not accept.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable
from functools import cache
from hashlib import sha512
from typing import Any, Final

import structlog

from node.io.security import keys

FREQUENT: Final = 100
"""A key gets a table after this many valid signatures. Making it takes as long as verifying about 40."""
TABLE_COST: Final = 500
"""On average, at most one table is made for this many verifications. Otherwise an attacker could make hundreds of keys frequent
at the same moment, and so stop a node for seconds."""
AT_ONCE: Final = 4
"""Maximum number of tables that are made in quick succession."""
MOST_TABLES: Final = 16
"""Maximum number of tables, of 1 MiB each. A further one replaces the one that was unused for the longest time."""
MOST_COUNTED: Final = 1024
"""Maximum number of keys whose signatures are counted."""

ORDER: Final = 2**252 + 27742317777372353535851937790883648493
"""The order of the point B."""
BASE: Final = b"\x58" + b"\x66" * 31
"""The encoded point B."""
_P: Final = 2**255 - 19
_OF_ORDER_8: Final = 0x05FC536D880238B13933C6D305ACDFD5F098EFF289F4C345B027B2C28F95E826
_SMALL_ORDER: Final = frozenset((0, 1, _P - 1, _OF_ORDER_8, _P - _OF_ORDER_8))
"""The y of the eight points whose order divides 8."""

log = structlog.get_logger()


class Tables:
    """Makes tables, and checks signatures with them. It never changes, so threads may share it."""

    def __init__(self) -> None:
        """Takes about 0.2 s, and 70 MiB if LLVM is not loaded yet. Raises OSError if this system cannot run generated code."""
        from node.io.security import curve

        self._curve = curve.Curve()
        self._decode = curve.decode_point
        self._base = self._curve.table(*self._decode(BASE))

    def make(self, key: bytes) -> Any:
        """Returns the table of a public key that libsodium accepts."""
        x, y = self._decode(key)
        return self._curve.table(-x, y)

    def accept(self, table: Any, key: bytes, data: bytes, signature: bytes) -> bool:
        """Whether a signature is valid by rule F1. `table`: that of `key`."""
        point, s = signature[:32], int.from_bytes(signature[32:], "little")
        if len(signature) != keys.SIGNATURE_BYTES or s >= ORDER or int.from_bytes(point, "little") % 2**255 in _SMALL_ORDER:
            return False
        h = int.from_bytes(sha512(point + key + data).digest(), "little") % ORDER
        return self._curve.combine(s, self._base, h, table) == point


shared_tables: Final = cache(Tables)
_PREPARING: Final = threading.Lock()


def in_thread(work: Callable[[], None]) -> None:
    """Start `work` in another thread."""
    threading.Thread(target=work, name="signature tables").start()


class Verifier:
    """Verifies signatures. Only one thread may use it."""

    def __init__(self, start: Callable[[Callable[[], None]], None] = in_thread) -> None:
        """`start` gets a function that prepares the use of tables, when the first key has become frequent. The function takes too
        long for a node's main loop. Until it has ended, libsodium verifies everything."""
        self._start: Callable[[Callable[[], None]], None] | None = start
        self._tables: Tables | None = None
        self._frequent: OrderedDict[bytes, Any] = OrderedDict()
        """Key -> its table, the most recently used one last."""
        self._counts: dict[bytes, int] = {}
        """Key without a table -> number of its valid signatures."""
        self._credit = AT_ONCE * TABLE_COST

    def verify(self, key: bytes, data: bytes, signature: bytes) -> bool:
        """Returns the same as `node.io.security.keys.verify`."""
        self._credit = min(self._credit + 1, AT_ONCE * TABLE_COST)
        table = self._frequent.get(key)
        if table is not None and self._tables is not None and self._tables.accept(table, key, data, signature):
            self._frequent.move_to_end(key)
            return True
        if not keys.verify(key, data, signature):
            return False
        self._count(key)
        return True

    def _count(self, key: bytes) -> None:
        count = self._counts.pop(key, 0) + 1
        if count >= FREQUENT and self._tables is not None and self._credit >= TABLE_COST:
            self._credit -= TABLE_COST
            self._frequent[key] = self._tables.make(key)
            if len(self._frequent) > MOST_TABLES:
                self._frequent.popitem(last=False)
            return
        self._counts[key] = count
        if len(self._counts) > MOST_COUNTED:
            del self._counts[next(iter(self._counts))]
        if count >= FREQUENT and self._start is not None:
            start, self._start = self._start, None
            try:
                start(self._prepare)
            except RuntimeError as error:
                log.warning("slow_signatures", reason=f"no thread can be started: {error}")

    def _prepare(self) -> None:
        try:
            with _PREPARING:
                self._tables = shared_tables()
        except Exception as error:  # whatever the reason is, libsodium can do all the work
            log.warning("slow_signatures", reason=f"no machine code can be generated: {error}")
