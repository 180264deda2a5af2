"""Tests of `check_without_log`, which checks from the clients' operations alone whether a key-value history is linearizable."""

import msgpack

from node.kv import cas, get, put
from sim.check.history import Operation
from sim.drill.judge import check_without_log


def write(seq: int, invoke: int, returned: int | None, command: bytes, result: list[object]) -> Operation:
    outcome = "ok" if returned is not None else "unknown"
    return Operation("write", "c1", invoke, returned, outcome, 1, seq, seq, 0, command=command, result=msgpack.packb(result))


def read(invoke: int, returned: int, value: bytes | None, consistency: str = "linearizable") -> Operation:
    return Operation(
        "query", "c2", invoke, returned, "ok", index=1, query=get(b"k1"), result=msgpack.packb([value]),
        consistency=consistency, source="model", tier="fresh",
    )  # fmt: skip


HISTORY = [
    write(1, 10, 20, put(b"k1", b"one"), [0]),
    write(2, 30, 40, cas(b"k1", b"one", b"two"), [0]),
    write(3, 50, None, put(b"k1", b"lost"), [0]),
]


def test_a_linearizable_history_passes_and_its_operations_are_counted() -> None:
    check = check_without_log([*HISTORY, read(60, 70, b"lost"), read(80, 90, b"lost")])
    assert (check.passed, check.counted) == (True, 5)


def test_a_stale_read_fails_the_check_and_its_key_is_named() -> None:
    check = check_without_log([*HISTORY, read(60, 70, b"one")])
    assert not check.passed
    assert "key k1 is not linearizable: no order explains read" in check.detail


def test_a_read_with_consistency_any_is_not_checked() -> None:
    check = check_without_log([*HISTORY, read(60, 70, b"one", "any")])
    assert (check.passed, check.counted) == (True, 3)


def test_the_check_of_an_empty_history_counts_nothing() -> None:
    check = check_without_log([])
    assert (check.passed, check.counted, check.needs_count) == (True, 0, True)
