"""Tests of the key-value machine: its commands, refusals, digests and snapshots."""

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node.kv import KvMachine, append, cas, get, put
from node.kv.machine import (
    BAD,
    FULL,
    LONG_MISMATCH,
    MAX_KEY_BYTES,
    MAX_RETURNED_BYTES,
    MAX_VALUE_BYTES,
    MISMATCH,
    OK,
    PUT,
    _value_at,
)
from node.kv.snapshots import CHUNK_BYTES
from node.machine import QueryError

_key = st.sampled_from([b"", b"a", b"b", b"\x00\xff"])
_value = st.binary(max_size=5)
_operation = st.one_of(
    st.tuples(st.just("put"), _key, _value),
    st.tuples(st.just("append"), _key, _value),
    st.tuples(st.just("cas"), _key, st.none() | _value, _value),
)


@pytest.mark.medium
@settings(max_examples=150, deadline=None)
@given(st.lists(_operation, max_size=40))
def test_the_machine_behaves_like_a_dictionary(operations: list) -> None:
    machine, model = KvMachine(), {}
    for operation in operations:
        kind, key = operation[:2]
        if kind == "put":
            command, expected = put(key, operation[2]), [OK]
            model[key] = operation[2]
        elif kind == "append":
            command = append(key, operation[2])
            model[key] = model.get(key, b"") + operation[2]
            expected = [OK, len(model[key])]
        else:
            _, _, wanted, value = operation
            command = cas(key, wanted, value)
            if model.get(key) == wanted:
                model[key] = value
                expected = [OK]
            else:
                expected = [MISMATCH, model.get(key)]
        (result,) = machine.apply([command])
        assert msgpack.unpackb(result) == expected
    for key in (b"", b"a", b"b", b"\x00\xff", b"never"):
        assert msgpack.unpackb(machine.query(get(key))) == [model.get(key)]


def test_a_missing_key_differs_from_an_empty_value() -> None:
    machine = KvMachine()
    assert msgpack.unpackb(machine.apply([cas(b"a", b"", b"x")])[0]) == [MISMATCH, None]
    machine.apply([put(b"a", b"")])
    assert msgpack.unpackb(machine.query(get(b"a"))) == [b""]
    assert msgpack.unpackb(machine.apply([cas(b"a", None, b"x")])[0]) == [MISMATCH, b""]
    empty = KvMachine()
    assert empty.digest() != machine.digest()


def test_an_append_that_would_make_a_value_too_long_changes_nothing() -> None:
    machine = KvMachine()
    machine.apply([put(b"a", bytes(MAX_VALUE_BYTES - 1)), append(b"a", b"x")])
    before = machine.digest()
    code, reason = msgpack.unpackb(machine.apply([append(b"a", b"y")])[0])
    assert (code, machine.digest()) == (FULL, before)
    assert str(MAX_VALUE_BYTES) in reason


@pytest.mark.parametrize(
    ("command", "word"),
    [
        (b"", "array"),
        (b"\xc1", "array"),
        (msgpack.packb([]), "array"),
        (msgpack.packb([True, b"a", b"b"]), "array"),
        (msgpack.packb([9, b"a", b"b"]), "unknown command kind 9"),
        (msgpack.packb([1, b"a"]), "2 arguments, got 1"),
        (msgpack.packb([1, "a", b"b"]), "key"),
        (msgpack.packb([1, b"a", 7]), "value"),
        (msgpack.packb([3, b"a", 7, b"b"]), "expected value"),
        (put(bytes(MAX_KEY_BYTES + 1), b""), "at most 1024"),
        (put(b"a", bytes(MAX_VALUE_BYTES + 1)), "at most 1048576"),
        (b"\x91" * 5000, "array"),
    ],
)
def test_check_and_apply_refuse_an_invalid_command_with_the_same_reason(command: bytes, word: str) -> None:
    machine = KvMachine()
    problem = machine.check(command)
    assert problem is not None
    assert word in problem
    before = machine.digest()
    assert msgpack.unpackb(machine.apply([command])[0]) == [BAD, problem]
    assert machine.digest() == before


@pytest.mark.parametrize("query", [b"", b"\xc1", msgpack.packb([4]), msgpack.packb([4, "a"]), put(b"a", b"b")])
def test_an_invalid_query_is_refused(query: bytes) -> None:
    with pytest.raises(QueryError, match="a query is"):
        KvMachine().query(query)


@pytest.mark.medium
@settings(max_examples=60, deadline=None)
@given(st.lists(st.tuples(st.binary(max_size=3), st.binary(max_size=9)), max_size=30), st.randoms())
def test_equal_contents_have_equal_digests_whatever_was_written_before(rows: list, rng) -> None:
    final = dict(rows)
    direct, indirect = KvMachine(), KvMachine()
    direct.apply([put(key, value) for key, value in final.items()])
    rng.shuffle(rows)
    indirect.apply([put(key, value) for key, value in rows])
    indirect.digest()
    indirect.apply([put(key, value) for key, value in final.items()])
    assert direct.digest() == indirect.digest()
    assert direct.snapshot() == indirect.snapshot()
    indirect.apply([put(b"another key", b"")])
    assert direct.digest() != indirect.digest()


def test_an_append_to_a_long_value_counts_for_more_than_its_length_also_after_a_restore() -> None:
    machine, restored = KvMachine(), KvMachine()
    machine.apply([put(b"long", bytes(MAX_VALUE_BYTES - 100)), put(b"short", b"")])
    restored.restore(machine.snapshot())
    for one in (machine, restored):
        assert 4 <= one.block_bytes // one.extra_bytes([append(b"long", b"x")]) <= 16
        assert one.extra_bytes([append(b"short", b"x"), append(b"new", b"x"), put(b"long", b""), b"\xc1", b"\x91\x02"]) == 0


def test_a_snapshot_with_long_values_has_chunks_of_limited_size() -> None:
    machine = KvMachine()
    machine.apply([put(b"%d" % n + bytes(MAX_KEY_BYTES - 1), bytes([n]) * MAX_VALUE_BYTES) for n in range(3)])
    machine.apply([put(b"s%d" % n, b"") for n in range(3000)])
    chunks = machine.snapshot()
    assert len(chunks) > 3
    assert max(map(len, chunks)) <= CHUNK_BYTES
    other = KvMachine()
    other.restore(chunks)
    assert other.digest() == machine.digest()
    assert other.snapshot() == chunks


@pytest.mark.parametrize("chunk", [b"", b"\xc1", b"\x01", msgpack.packb([[b"a"]]), msgpack.packb([[b"a", "b"]])])
def test_an_invalid_snapshot_is_refused_and_the_old_state_stays(chunk: bytes) -> None:
    machine = KvMachine()
    machine.apply([put(b"a", b"1")])
    before = machine.snapshot()
    with pytest.raises(ValueError, match="not a snapshot"):
        machine.restore([chunk])
    assert machine.snapshot() == before


def test_a_failed_compare_and_set_returns_the_value_or_only_its_length_if_it_is_long() -> None:
    machine = KvMachine()
    for length, result in (
        (MAX_RETURNED_BYTES, [MISMATCH, bytes(MAX_RETURNED_BYTES)]),
        (MAX_RETURNED_BYTES + 1, [LONG_MISMATCH, MAX_RETURNED_BYTES + 1]),
    ):
        machine.apply([put(b"k", bytes(length))])
        assert msgpack.unpackb(machine.apply([cas(b"k", None, b"x")])[0]) == result


_sized = st.sampled_from([0, 1, 254, 255, 256, 257, 1024]).map(lambda size: b"\xc4" * size)


@pytest.mark.medium
@settings(max_examples=300, deadline=None)
@given(_sized, _sized | st.just(bytes(65_535)) | st.just(bytes(65_536)), st.data())
def test_the_shortcut_for_puts_reads_what_msgpack_reads(key: bytes, value: bytes, data: st.DataObject) -> None:
    command = put(key, value)
    assert bool(_value_at(command)) == (len(key) < 256 and len(value) < 65_536)
    at = data.draw(st.sampled_from([0, 1, 2, 3, 4 + len(key), 5 + len(key), 6 + len(key), len(command)]))
    changed = command[:at] + data.draw(st.binary(max_size=2)) + command[at + data.draw(st.sampled_from([0, 1, 2, 1 << 20])) :]
    for one in (command, changed):
        if begin := _value_at(one):
            assert msgpack.unpackb(one) == [PUT, one[4 : 4 + one[3]], one[begin:]]
