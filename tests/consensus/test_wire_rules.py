"""Tests of the wire format's rules: which values each type of field accepts, and the limits for untrusted senders."""

from __future__ import annotations

import dataclasses
from typing import Any

import msgpack
import pytest

from consensus import wire
from consensus.wire import LONGEST_LIST, MAX_INT, SHORT, SMALL, WireError, decode, encode

KIND = 18


@pytest.fixture(autouse=True)
def own_tables(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the message classes of these tests out of the real table."""
    for table in ("_by_kind", "_kind_of", "_fields_of", "_lists_of", "_added"):
        monkeypatch.setattr(wire, table, dict(getattr(wire, table)))


def registered(**fields: Any) -> Any:
    """Returns a new message class of kind `KIND`, with fields of these types."""
    return wire.register(KIND)(dataclasses.make_dataclass("Sample", list(fields.items()), slots=True))


@pytest.mark.parametrize(
    ("hint", "good", "bad"),
    [
        (int, [0, MAX_INT], [-1, MAX_INT + 1, True, None]),
        (bytes, [b""], [""]),
        (float, [0.5], [1]),
        (list[int], [[], [0, MAX_INT]], [[-1], [MAX_INT + 1], [True], [b""], b"\x01", {}, 1]),
        (list[bytes], [[], [b""]], [[1], b""]),
        (list[str], [[], ["a", "b"]], [["a", b"b"], "ab"]),
        (dict[str, Any], [{}, {"a": [1]}], [[]]),
        (int | None, [None, 0, MAX_INT], [-1, MAX_INT + 1, ""]),
        (None | str, [None, ""], [0]),
    ],
)
def test_a_field_accepts_exactly_the_values_of_its_type(hint: Any, good: list[Any], bad: list[Any]) -> None:
    sample = registered(value=hint)
    for value in good:
        assert decode(encode(sample(value))) == sample(value)
    for value in bad:
        with pytest.raises(WireError, match=r"Sample\.value: bad value"):
            decode(encode(sample(value)))


@pytest.mark.parametrize("hint", [int | str, int | str | None])
def test_a_field_cannot_have_a_choice_of_types_other_than_one_type_or_none(hint: Any) -> None:
    with pytest.raises(TypeError, match="no wire check"):
        registered(value=hint)


def test_a_field_that_was_added_later_is_not_sent_to_an_older_node_and_not_expected_from_it() -> None:
    sample = dataclasses.make_dataclass("Sample", [("old", int), ("new", int, 7)], slots=True)
    wire.register(KIND, added={"new": wire.OLDEST + 1})(sample)
    older = wire.encode_for(sample(1, 2), wire.OLDEST)
    assert msgpack.unpackb(older) == [KIND, 1]
    assert decode(older) == sample(1, 7)


@pytest.mark.parametrize("size", [1, SHORT])
def test_an_untrusted_sender_may_send_only_the_accepted_kinds(size: int) -> None:
    message = registered(data=bytes)(bytes(size))
    assert decode(encode(message), {KIND}) == message
    with pytest.raises(WireError, match="Sample is not accepted from this sender"):
        decode(encode(message), {KIND + 1})


def test_an_untrusted_message_with_a_map_may_be_short_and_no_longer() -> None:
    sample = registered(facts=dict[str, Any])
    longest, too_long = sample({"a": bytes(SHORT - 7)}), sample({"a": bytes(SHORT - 6)})
    assert len(encode(longest)) == SHORT
    assert decode(encode(longest), {KIND}) == longest
    with pytest.raises(WireError, match=f"may have at most {SHORT} bytes, got {SHORT + 1}"):
        decode(encode(too_long), {KIND})


def test_a_list_in_an_untrusted_message_may_have_the_maximum_length_and_no_more() -> None:
    sample = registered(name=str, numbers=list[int])
    longest = sample("a", [0] * LONGEST_LIST)
    assert decode(encode(longest), {KIND}) == longest
    with pytest.raises(WireError, match=f"a list of {LONGEST_LIST + 1} elements"):
        decode(encode(sample("a", [0] * (LONGEST_LIST + 1))), {KIND})


def test_a_long_untrusted_message_must_end_exactly_where_its_body_ends() -> None:
    body = encode(registered(numbers=list[int])([0] * SHORT))
    with pytest.raises(WireError, match="the body ends within a list"):
        decode(body[:-1], {KIND})
    with pytest.raises(WireError, match="extra bytes after the message"):
        decode(body + b"\x00", {KIND})


def test_only_small_data_may_contain_more_arrays_than_the_limit() -> None:
    small = [[], bytes(SMALL - 5)]
    assert len(msgpack.packb(small)) == SMALL
    assert wire.unpack_arrays(msgpack.packb(small), 1) == small
    with pytest.raises(ValueError, match="more than 1 arrays"):
        wire.unpack_arrays(msgpack.packb([[], bytes(SMALL - 4)]), 1)
