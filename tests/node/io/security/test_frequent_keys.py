"""Tests that signatures get the same verdict with tables as from libsodium, also those that an attacker has constructed."""

from __future__ import annotations

import random
from collections.abc import Callable
from hashlib import sha512

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from node.io.security import curve, frequent_keys, keys
from node.io.security.curve import D, P, decode_point
from node.io.security.frequent_keys import AT_ONCE, BASE, FREQUENT, ORDER, TABLE_COST, Verifier, shared_tables
from node.io.security.keys import SigningKey

Point = tuple[int, int]
NEUTRAL = (0, 1)
B = decode_point(BASE)
OF_ORDER_8 = decode_point(bytes.fromhex("c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a"))


def add(p: Point, q: Point) -> Point:
    """The definition of the sum, which shares no formula with the machine code."""
    (x1, y1), (x2, y2) = p, q
    mixed = D * x1 * x2 * y1 * y2
    return (x1 * y2 + x2 * y1) * pow(1 + mixed, -1, P) % P, (y1 * y2 + x1 * x2) * pow(1 - mixed, -1, P) % P


def times(factor: int, point: Point) -> Point:
    total = NEUTRAL
    for bit in f"{factor:b}":
        total = add(total, total)
        if bit == "1":
            total = add(total, point)
    return total


def encode(point: Point) -> bytes:
    return (point[1] | (point[0] & 1) << 255).to_bytes(32, "little")


def signature_with(point: bytes, nonce: int, secret: int, key: bytes, data: bytes) -> bytes:
    """Returns a signature whose first half is `point`. An honest signer takes nonce * B."""
    h = int.from_bytes(sha512(point + key + data).digest(), "little")
    return point + ((nonce + h * secret) % ORDER).to_bytes(32, "little")


def verdict(table: object, key: bytes, data: bytes, signature: bytes) -> bool:
    """Returns the verdict on a signature, after checking that the tables and libsodium agree on it."""
    accepted = shared_tables().accept(table, key, data, signature)
    assert accepted == keys.verify(key, data, signature)
    return accepted


@pytest.fixture(scope="module")
def code() -> tuple[curve.Curve, object, object]:
    made = curve.Curve()
    return made, made.table(*B), made.table(*add(times(7, B), OF_ORDER_8))


@settings(max_examples=15, derandomize=True)
@given(a=st.integers(0, 2**256 - 1), b=st.integers(0, 2**256 - 1))
@example(a=0, b=0)
@example(a=2**256 - 1, b=2**256 - 1)
@example(a=ORDER - 56, b=8)
@example(a=56, b=8)
def test_the_machine_code_computes_the_sum_of_two_multiples(code: tuple[curve.Curve, object, object], a: int, b: int) -> None:
    made, first, second = code
    assert made.combine(a, first, b, second) == encode(add(times(a + 7 * b, B), times(b % 8, OF_ORDER_8)))


@pytest.mark.parametrize("number", [2, P + 1, 1 | 1 << 255], ids=["not on the curve", "y too large", "zero with a sign"])
def test_bytes_that_are_no_point_are_refused(number: int) -> None:
    with pytest.raises(ValueError, match="not a point"):
        decode_point(number.to_bytes(32, "little"))


def test_the_tables_accept_all_honest_signatures_and_none_with_a_changed_bit() -> None:
    rng = random.Random(1)
    for _ in range(4):
        key = SigningKey()
        table = shared_tables().make(key.public)
        for bit in range(512):
            data = rng.randbytes(rng.randrange(200))
            signature = key.sign(data)
            changed = (int.from_bytes(signature, "little") ^ 1 << bit).to_bytes(64, "little")
            assert verdict(table, key.public, data, signature)
            assert not verdict(table, key.public, data, changed)
        assert not verdict(table, key.public, data + b"!", signature)
        assert not verdict(table, key.public, data, signature + b"\0")
        assert not verdict(table, key.public, data, signature[:32])


def test_a_signature_in_its_second_form_or_with_the_opposite_point_is_refused() -> None:
    key, point = encode(times(5, B)), times(9, B)
    table, good = shared_tables().make(key), signature_with(encode(point), 9, 5, key, b"")
    assert verdict(table, key, b"", good)
    assert not verdict(table, key, b"", good[:32] + (int.from_bytes(good[32:], "little") + ORDER).to_bytes(32, "little"))
    assert not verdict(table, key, b"", signature_with(encode((P - point[0], point[1])), 9, 5, key, b""))


@pytest.mark.parametrize("multiple", range(8))
def test_points_with_a_part_of_small_order_get_the_verdict_of_libsodium(multiple: int) -> None:
    """Libraries differ here. With such a key the equation holds for one in eight signatures."""
    key, small = encode(add(times(5, B), OF_ORDER_8)), times(multiple, OF_ORDER_8)
    table, texts = shared_tables().make(key), [b"%d" % number for number in range(80)]
    mixed = encode(add(times(9, B), small))
    assert {verdict(table, key, data, signature_with(mixed, 9, 5, key, data)) for data in texts} == {True, False}
    assert not any(verdict(table, key, data, signature_with(encode(small), 0, 5, key, data)) for data in texts)


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The keys of all signatures that libsodium has been asked about."""
    found: list[bytes] = []
    verify = keys.verify
    monkeypatch.setattr(keys, "verify", lambda key, *rest: found.append(key) or verify(key, *rest))
    return found


def use(verifier: Verifier, key: SigningKey, count: int) -> None:
    signature = key.sign(b"data")
    assert all(verifier.verify(key.public, b"data", signature) for _ in range(count))


def test_libsodium_verifies_until_a_key_is_frequent_and_the_tables_are_prepared(asked: list[bytes]) -> None:
    started: list[Callable[[], None]] = []
    verifier, key = Verifier(started.append), SigningKey()
    use(verifier, key, FREQUENT - 1)
    assert not started
    use(verifier, key, 5)
    (prepare,) = started
    prepare()
    use(verifier, key, 50)
    assert len(asked) == FREQUENT + 5
    assert not verifier.verify(key.public, b"other data", key.sign(b"data"))
    assert len(asked) == FREQUENT + 6, "only libsodium rejects"


def test_invalid_signatures_make_no_key_frequent() -> None:
    verifier = Verifier(lambda prepare: pytest.fail("tables are prepared"))
    assert not any(verifier.verify(bytes(32), b"", bytes(64)) for _ in range(2 * FREQUENT))


def test_the_key_that_was_unused_longest_loses_its_table(asked: list[bytes], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(frequent_keys, "MOST_TABLES", 2)
    monkeypatch.setattr(frequent_keys, "TABLE_COST", 1)
    verifier, (first, second, third) = Verifier(lambda prepare: prepare()), (SigningKey() for _ in range(3))
    for key in (first, second, first, third):
        use(verifier, key, FREQUENT + 1)
    asked.clear()
    for key in (first, second, third):
        use(verifier, key, FREQUENT + 1)
    assert asked == [second.public] * FREQUENT + [third.public] * FREQUENT


def test_many_keys_that_become_frequent_together_get_their_tables_one_after_the_other(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(frequent_keys, "FREQUENT", 2)
    made: list[bytes] = []
    make = shared_tables().make
    monkeypatch.setattr(shared_tables(), "make", lambda key: made.append(key) or make(key))
    verifier, regular, crowd = Verifier(lambda prepare: prepare()), SigningKey(), [SigningKey() for _ in range(50)]
    use(verifier, regular, 2 * AT_ONCE * TABLE_COST)
    made.clear()
    for key in 2 * crowd:
        use(verifier, key, 1)
    assert len(made) == AT_ONCE
    use(verifier, crowd[-1], TABLE_COST)
    assert len(made) == AT_ONCE + 1


def test_libsodium_verifies_everything_if_no_thread_can_be_started(asked: list[bytes]) -> None:
    def refuse(prepare: object) -> None:
        raise RuntimeError("can't start new thread")

    use(Verifier(refuse), SigningKey(), 2 * FREQUENT)
    assert len(asked) == 2 * FREQUENT


def test_only_a_limited_number_of_keys_is_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(frequent_keys, "MOST_COUNTED", 2)
    verifier, key = Verifier(lambda prepare: pytest.fail("the count was not forgotten")), SigningKey()
    for _ in range(2):
        use(verifier, key, FREQUENT - 1)
        use(verifier, SigningKey(), 1)
        use(verifier, SigningKey(), 1)


def test_libsodium_verifies_everything_if_no_machine_code_may_run(asked: list[bytes], monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse() -> None:
        raise PermissionError("cannot allocate executable memory")

    monkeypatch.setattr(curve.llvm, "check_jit_execution", refuse)
    monkeypatch.setattr(frequent_keys, "shared_tables", frequent_keys.Tables)
    use(Verifier(lambda prepare: prepare()), SigningKey(), 2 * FREQUENT)
    assert len(asked) == 2 * FREQUENT
