"""Tests of the limits on a plugin's messages whose sender may be Byzantine."""

import dataclasses
import tracemalloc
from pathlib import Path
from typing import Any

import msgpack
import pytest

from consensus import wire
from consensus.nesting import LONGEST_FLAT_LIST, MAX_DEPTH, MAX_NESTED_VALUES
from consensus.sendable import Unsendable, check_message

KIND = 991


@pytest.fixture(autouse=True)
def own_tables(monkeypatch):
    for table in ("_by_kind", "_kind_of", "_fields_of", "_lists_of", "_types_of", "_since"):
        monkeypatch.setattr(wire, table, dict(getattr(wire, table)))


def class_with(hint):
    return wire.register(KIND)(dataclasses.make_dataclass("Sample", [("value", hint)], slots=True))


def nested(depth, innermost=None):
    return [nested(depth - 1, innermost)] if depth else innermost


@pytest.mark.medium
@pytest.mark.parametrize(
    ("hint", "make", "limit"),
    [
        (Any, nested, MAX_DEPTH),  # a short message, which takes another path
        (Any, lambda depth: nested(depth, bytes(1000)), MAX_DEPTH),
        (list[Any], nested, MAX_DEPTH + 1),
        (list[bytes] | None, lambda count: [b""] * count, LONGEST_FLAT_LIST),
        (list[list[bytes]], lambda count: [[b""] * 1000, [b""] * (count - 1002)], MAX_NESTED_VALUES),
        (dict[str, Any], lambda count: {"key": [None] * (count - 2)}, MAX_NESTED_VALUES),
    ],
)
def test_the_sender_and_the_receiver_have_the_same_limit(hint, make, limit):
    cls = class_with(hint)
    largest, too_large = cls(make(limit)), cls(make(limit + 1))

    check_message(largest, untrusted=True)
    assert wire.decode(wire.encode(largest), {KIND}) == largest

    with pytest.raises(Unsendable):
        check_message(too_large, untrusted=True)
    with pytest.raises(wire.WireError):
        wire.decode(wire.encode(too_large), {KIND})


def test_a_protocol_that_trusts_its_members_may_send_longer_lists():
    message = class_with(list[bytes])([b""] * (LONGEST_FLAT_LIST + 1))

    check_message(message)
    assert wire.decode(wire.encode(message)) == message


@pytest.mark.parametrize("value", [msgpack.ExtType(1, b""), msgpack.Timestamp(1), {1: bytes(1000)}])
def test_a_field_of_any_type_holds_only_plain_data(value):
    message = class_with(Any)(value)

    with pytest.raises(wire.WireError):
        wire.decode(wire.encode(message), {KIND})


@pytest.mark.parametrize("hint", [int, list[int], list[list[int]], Any])
def test_a_million_empty_lists_are_refused_before_they_are_made(hint):
    body = wire.encode(class_with(hint)([[]] * 1_000_000))

    tracemalloc.start()
    try:
        with pytest.raises(wire.WireError):
            wire.decode(body, {KIND})
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak_bytes < 3 * len(body)


def test_the_manual_has_the_limits_of_the_code():
    page = (Path(__file__).parents[2] / "docs/reference/plugins.md").read_text(encoding="utf-8")

    assert f"{LONGEST_FLAT_LIST:,}" in page
    assert f"{MAX_NESTED_VALUES:,}" in page
