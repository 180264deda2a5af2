"""Tests of the wire format: messages survive encoding and decoding, and bytes from untrusted senders are a valid message or a
WireError."""

import contextlib
import dataclasses
from typing import Any, get_args, get_origin, get_type_hints

import msgpack
import pytest
from built_in_messages import MESSAGES
from hypothesis import given, settings
from hypothesis import strategies as st
from work import lines_executed, peak_bytes

import node.protocol
from consensus import wire
from consensus.bft.messages import CheckpointVote, Timeout, Vote
from consensus.raft.messages import AppendEntriesReply
from consensus.wire import LONGEST_LIST, MAX_INT, SHORT_BYTES, SMALL, WireError, decode, encode
from node.protocol import TrialWanted

plain: Any = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.text(max_size=5) | st.binary(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=5,
)


def values(hint: Any) -> Any:
    if hint is int:
        return st.integers(0, wire.MAX_INT)
    if hint is Any:
        return plain
    if hint in (bytes, str, bool):
        return {bytes: st.binary(max_size=20), str: st.text(max_size=20), bool: st.booleans()}[hint]
    args = get_args(hint)
    if get_origin(hint) is list:
        return st.lists(values(args[0]), max_size=4)
    if get_origin(hint) is dict:
        return st.dictionaries(st.text(max_size=5), plain, max_size=3)
    if type(None) in args:
        return st.none() | values(args[0])
    if dataclasses.is_dataclass(hint):
        return messages(hint)
    raise TypeError(f"no strategy for {hint!r}")


def messages(cls: type) -> Any:
    hints = get_type_hints(cls)
    return st.builds(cls, **{field.name: values(hints[field.name]) for field in dataclasses.fields(cls)})


def test_every_message_class_is_in_the_table_once() -> None:
    ours = {kind: name for kind, name in wire.kinds().items() if kind < 100}
    assert sorted(ours.values()) == [cls.__name__ for cls in MESSAGES]
    assert len(MESSAGES) > 20


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize("cls", MESSAGES, ids=lambda cls: cls.__name__)
def test_a_decoded_message_equals_the_encoded_one(cls: type) -> None:
    @given(messages(cls))
    @settings(max_examples=15, deadline=None)
    def law(message: Any) -> None:
        assert decode(encode(message)) == message
        assert wire.kinds()[wire.kind_of(message)] == cls.__name__

    law()


@pytest.mark.medium
@pytest.mark.simulation
@given(st.data())
@settings(max_examples=200, deadline=None)
def test_the_compiled_decoder_accepts_exactly_what_the_checks_of_the_fields_accept(data: Any) -> None:
    cls, decoder, checks, names = data.draw(st.sampled_from([wire._by_kind[kind] for kind in sorted(wire.kinds()) if kind < 100]))
    hints = get_type_hints(cls)
    fields = [data.draw(values(hints[name]) | plain) for name in names]
    message = decoder([0, *fields])
    assert (message is not None) == all(check(field) for check, field in zip(checks, fields, strict=True))
    if message is not None:
        assert [getattr(message, name) for name in names] == fields


@given(st.binary(max_size=200))
@settings(max_examples=150)
def test_random_bytes_are_a_message_or_a_wire_error(body: bytes) -> None:
    with contextlib.suppress(WireError):
        assert type(decode(body)) in MESSAGES


@pytest.mark.medium
@pytest.mark.simulation
@given(st.lists(st.sampled_from(sorted(wire.kinds())) | plain, max_size=9))
@settings(max_examples=150, deadline=None)
def test_an_array_of_anything_is_a_message_or_a_wire_error(fields: list[Any]) -> None:
    with contextlib.suppress(WireError):
        message = decode(msgpack.packb(fields))
        assert decode(encode(message)) == message


@pytest.mark.simulation
@given(st.sampled_from(MESSAGES).flatmap(messages), st.data())
@settings(max_examples=100, deadline=None)
def test_a_damaged_message_is_another_message_or_a_wire_error(message: Any, data: Any) -> None:
    body = bytearray(encode(message))
    place = data.draw(st.integers(0, len(body) - 1))
    body[place] ^= data.draw(st.integers(1, 255))
    for damaged in (bytes(body), bytes(body[:place]), bytes(body) + b"\x00"):
        with contextlib.suppress(WireError):
            assert type(decode(damaged)) in MESSAGES


@pytest.mark.parametrize("depth", [10, 500, 900, 1000, 1023, 5000])
def test_deep_nesting_is_a_wire_error_and_not_a_crash(depth: int) -> None:
    with pytest.raises(WireError):
        decode(b"\x92\x3c" + b"\x91" * depth + b"\x00")
    with pytest.raises(WireError):
        decode(b"\x91" * depth + b"\x00")


EVERY_KIND = frozenset(wire.kinds())


@pytest.mark.simulation
@given(st.sampled_from(MESSAGES).flatmap(messages), st.data())
@settings(max_examples=200, deadline=None)
def test_messages_of_untrusted_senders_are_decoded_like_those_of_trusted_ones(message: Any, data: Any) -> None:
    """Long and short messages are decoded by different code. Both must give the same result."""
    body = bytearray(encode(message))
    if data.draw(st.booleans()):
        body[data.draw(st.integers(0, len(body) - 1))] ^= data.draw(st.integers(1, 255))
    if wire._lists_of[wire.kind_of(message)] is None:
        return  # this message may contain any value, and is accepted if it is short
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(wire, "SHORT_BYTES", -1)
        try:
            expected = decode(bytes(body))
        except WireError:
            with pytest.raises(WireError):
                decode(bytes(body), EVERY_KIND)
        else:
            if wire._lists_of[wire.kind_of(expected)] is not None:
                assert decode(bytes(body), EVERY_KIND) == expected


MIB = 1 << 20
SUBMIT = b"\x95\x3d\x01\x01"
HOSTILE = {
    "empty maps": SUBMIT + b"\xdd" + (4 * MIB).to_bytes(4, "big") + b"\x80" * 4 * MIB + b"\x90",
    "empty arrays": SUBMIT + b"\xdc\xff\xff" + b"\x90" * 0xFFFF + b"\x90",
    "nested arrays": SUBMIT + b"\xdd\x00\x10\x00\x00" * 1000 + bytes(MIB),
    "a map": SUBMIT + b"\x91\x81\x01" + bytes(MIB),
    "another kind": b"\x93\x4c\x01\xdf\x00\x10\x00\x00" + bytes(2 * MIB),
    "extra bytes after the message": encode(node.protocol.Submit(1, 0, [1], [b"x" * 300])) + b"\x01",
}


@pytest.mark.medium
@pytest.mark.parametrize("body", HOSTILE.values(), ids=HOSTILE.keys())
def test_refusing_a_malformed_message_takes_at_most_twice_the_work_of_decoding_a_valid_one(body: bytes) -> None:
    count = max(1, len(body) // 20)
    good = encode(node.protocol.Submit(1, 0, list(range(count))[:60_000], [bytes(12)] * min(count, 60_000)))

    def attempt(what: bytes) -> None:
        with contextlib.suppress(WireError):
            decode(what, {61})

    with pytest.raises(WireError):
        decode(body, {61})
    assert lines_executed(attempt, body) < 2 * lines_executed(attempt, good)
    # The time of msgpack goes into the objects that it makes. The constant allows for its `Unpacker`, which has 40 kB.
    assert peak_bytes(attempt, body) < 2 * peak_bytes(attempt, good) + 50_000


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (b"", "not msgpack"),
        (b"\x90", "not a message"),
        (b"\xc0", "not a message"),
        (b"\x91\x7f", "unknown message kind 127"),
        (b"\x91\xc3", "unknown message kind True"),
        (msgpack.packb(["x" * 100]), "unknown message kind 'xxx"),
        (msgpack.packb([1, 1, 2]), "PreVote has 4 fields, got 2"),
        (msgpack.packb([1, 1, -2, 3, 0]), "PreVote.last_index: bad value -2"),
        (msgpack.packb([1, 1, True, 3, 0]), "PreVote.last_index: bad value True"),
        (msgpack.packb([1, 1, 2**63, 3, 0]), "PreVote.last_index: bad value"),
        (msgpack.packb([4, 1, 1]), "RequestVoteReply.granted: bad value 1"),
        (msgpack.packb([5, 1, 1, 1, 1, 1, ["text"]]), "AppendEntries.entries: bad value a list"),
    ],
)
def test_a_wire_error_states_the_reason(body: bytes, reason: str) -> None:
    with pytest.raises(WireError, match=reason):
        decode(body)


def test_register_refuses_a_kind_that_is_taken_and_fields_of_unsupported_types() -> None:
    @dataclasses.dataclass(slots=True)
    class Another:
        field: int

    with pytest.raises(ValueError, match="kind 3 is taken by RequestVote"):
        wire.register(3)(Another)

    @dataclasses.dataclass(slots=True)
    class Odd:
        field: complex

    with pytest.raises(TypeError, match="no wire check"):
        wire.register(59)(Odd)
    with pytest.raises(KeyError):
        encode(Another(1))


def test_register_requires_the_types_of_all_fields_and_elements_of_lists_are_checked() -> None:
    @dataclasses.dataclass(slots=True)
    class Listed:
        place: int
        items: list[bytes]

    with pytest.raises(TypeError, match="Listed has the fields place, items, not items"):
        wire.register(59, {"items": list[bytes]})(Listed)
    with pytest.raises(WireError, match=r"AppendEntries\.entries: bad value"):
        decode(msgpack.packb([5, 1, 0, 0, 0, 0, ["text"]]))
    with pytest.raises(WireError, match=r"InstallSnapshot\.members: bad value"):
        decode(msgpack.packb([7, 1, 0, 9, 1, bytes(32), [b"n1"], bytes(32), 5]))


def test_register_can_be_told_the_element_type_of_a_list() -> None:
    compiled = dataclasses.make_dataclass("compiled", [("items", list)], slots=True)
    with pytest.raises(TypeError, match="no wire check"):
        wire.register(59)(compiled)
    wire.register(59, {"items": list[bytes]})(compiled)
    assert decode(encode(compiled([b"x"]))) == compiled([b"x"])
    with pytest.raises(WireError, match=r"compiled\.items: bad value"):
        decode(msgpack.packb([59, ["text"]]))


def test_a_message_of_a_later_version_is_unknown_to_an_older_receiver() -> None:
    assert [wire.is_known(TrialWanted(1), version) for version in (10, 11, 12)] == [False, True, True]
    assert wire.is_known(AppendEntriesReply(1, True, 0, 0, 0, 0), wire.OLDEST)


def test_an_older_receiver_gets_only_the_fields_that_it_knows_and_they_have_default_values_on_the_way_back() -> None:
    reply = AppendEntriesReply(3, False, 9, 7, 2, 1, True, 4, lost=True, nonce=5)
    older = wire.encode_for(reply, wire.OLDEST)
    assert len(msgpack.unpackb(older)) == len(msgpack.unpackb(wire.encode(reply))) - 1
    assert wire.decode(older) == dataclasses.replace(reply, nonce=0)
    assert wire.encode_for(reply, wire.VERSION) == wire.encode(reply)
    shorter = msgpack.packb(msgpack.unpackb(older)[:-1])
    with pytest.raises(wire.WireError, match="AppendEntriesReply has 10 fields, got 8"):
        wire.decode(shorter)


@pytest.mark.parametrize(
    ("stored", "message"),
    [
        ([21, 1, 7, b"block", b"signature"], Vote(1, 7, b"block", b"signature")),
        ([22, 1, 7, b"qc", b"tc", b"signature"], Timeout(1, 7, b"qc", b"tc", b"signature")),
        ([30, 1, b"checkpoint", b"signature"], CheckpointVote(1, b"checkpoint", b"signature")),
    ],
)
def test_the_messages_in_the_oldest_bft_journals_are_read_although_their_wire_version_is_not_spoken(
    stored: list[object], message: object
) -> None:
    assert decode(msgpack.packb(stored)) == message


def test_this_program_speaks_exactly_the_versions_from_the_oldest_to_its_own() -> None:
    spoken = [version for version in range(wire.VERSION + 3) if wire.speaks(version)]
    assert spoken == list(range(wire.OLDEST, wire.VERSION + 1))


def test_a_field_of_any_type_takes_every_value_but_no_long_one_from_an_untrusted_sender() -> None:
    free = dataclasses.make_dataclass("free", [("value", Any)], slots=True)
    wire.register(59)(free)
    for value in (None, -1, "text", [[b"x"]]):
        assert decode(encode(free(value)), {59}) == free(value)
    long = free(bytes(wire.SHORT_BYTES))
    assert decode(encode(long)) == long
    with pytest.raises(WireError, match=f"kind 59 may have at most {wire.SHORT_BYTES} bytes"):
        decode(encode(long), {59})


def test_a_long_message_of_a_plugin_may_nest_even_if_its_sender_is_not_trusted() -> None:
    nested = dataclasses.make_dataclass("nested", [("proofs", list[list[bytes]])], slots=True)
    wire.register(9_999)(nested)
    long = nested([[bytes(64)] * 100] * 100)
    assert decode(encode(long), {9_999}) == long
    with pytest.raises(WireError, match="not accepted from this sender"):
        decode(encode(long), {5})


def test_a_long_body_that_begins_with_an_empty_array_is_not_a_message() -> None:
    with pytest.raises(WireError, match="not a message: expected an array"):
        decode(msgpack.packb([]) + bytes(wire.SHORT_BYTES), {5})


# ------------------------------------------------------------------------- values of each type of field, and limits

KIND = 59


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


@pytest.mark.parametrize("size", [1, SHORT_BYTES])
def test_an_untrusted_sender_may_send_only_the_accepted_kinds(size: int) -> None:
    message = registered(data=bytes)(bytes(size))
    assert decode(encode(message), {KIND}) == message
    with pytest.raises(WireError, match="Sample is not accepted from this sender"):
        decode(encode(message), {KIND + 1})


def test_an_untrusted_message_with_a_map_may_be_short_and_no_longer() -> None:
    sample = registered(facts=dict[str, Any])
    longest, too_long = sample({"a": bytes(SHORT_BYTES - 7)}), sample({"a": bytes(SHORT_BYTES - 6)})
    assert len(encode(longest)) == SHORT_BYTES
    assert decode(encode(longest), {KIND}) == longest
    with pytest.raises(WireError, match=f"may have at most {SHORT_BYTES} bytes, got {SHORT_BYTES + 1}"):
        decode(encode(too_long), {KIND})


def test_a_list_in_an_untrusted_message_may_have_the_maximum_length_and_no_more() -> None:
    sample = registered(name=str, numbers=list[int])
    longest = sample("a", [0] * LONGEST_LIST)
    assert decode(encode(longest), {KIND}) == longest
    with pytest.raises(WireError, match=f"a list of {LONGEST_LIST + 1} elements"):
        decode(encode(sample("a", [0] * (LONGEST_LIST + 1))), {KIND})


def test_a_long_untrusted_message_must_end_exactly_where_its_body_ends() -> None:
    body = encode(registered(numbers=list[int])([0] * SHORT_BYTES))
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
