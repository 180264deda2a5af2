"""Tests of signed requests: what members check before they vote for a batch (`node.state.signed_requests`)."""

from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from signers import Ring, Signer

from consensus.core import EntryKind
from consensus.hashing import BLAKE3
from node.io.security import keys
from node.io.server.protocols import draw_nonce
from node.kv import KvMachine, append
from node.ranking import commands
from node.ranking.machine import RankingMachine
from node.state import signed_requests
from node.state.blocks import (
    MAX_GROUPS,
    PLACES,
    SIGNED_COMMANDS,
    SIGNED_OPEN,
    WINDOW,
    commands_group,
    encode_block,
    expire_group,
    open_group,
    signed_commands_group,
    signed_open_group,
)
from node.state.signed_requests import SIGNATURE_BYTES, RequestCheck, open_statement, submit_statement

SESSION = 3 * PLACES
RING = Ring()
ANN = RING.signer("ann")
COMMAND = bytes(append(b"k", b"v"))


def new_check(ring: Ring, cluster: str = "bench") -> RequestCheck:
    return RequestCheck(cluster, ring.verify, KvMachine().check, 4096)


def block(*groups: Any) -> bytes:
    return encode_block(groups)


def refusal(check: RequestCheck, *groups: Any) -> str:
    """Returns why a block with these groups is refused, or "" if it is accepted."""
    return check.check(EntryKind.BLOCK, block(*groups)) or ""


def test_a_block_of_requests_with_valid_signatures_is_accepted() -> None:
    ring = Ring()
    ann, bob = ring.signer("ann"), ring.signer("bob")
    groups = [ann.open_group(7), bob.group(SESSION, 2, [3, 5], [append(b"k", b"1"), append(b"k", b"2")])]
    assert new_check(ring).check(EntryKind.BLOCK, block(*groups)) is None


def test_the_nonces_of_a_real_node_differ_and_are_valid_batches_of_its_cluster_only() -> None:
    first, second = draw_nonce("bench"), draw_nonce("bench")
    assert first != second
    assert RequestCheck("bench", keys.verify, KvMachine().check).check(*first) is None
    assert RequestCheck("bench", keys.verify, KvMachine().check, _hash=BLAKE3).check(*first) is None
    assert RequestCheck("other", keys.verify, KvMachine().check).check(*first) == f"group 0: {signed_requests.FORGED}"


def test_a_signature_that_is_in_several_blocks_is_verified_once() -> None:
    ring = Ring()
    ann = ring.signer("ann")
    check = new_check(ring)
    bundle, opening = ann.group(SESSION, 0, [1], [append(b"k", b"1")]), ann.open_group(1)
    for groups in ([bundle], [opening, bundle], [bundle, opening, bundle]):
        assert check.check(EntryKind.BLOCK, block(*groups)) is None
    assert ring.verified == 2


def test_only_a_limited_number_of_verified_signatures_is_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signed_requests, "REMEMBERED", 2)
    ring = Ring()
    ann = ring.signer("ann")
    check = new_check(ring)
    for nonce in (1, 2, 3, 1):
        assert check.check_group(ann.open_group(nonce)) is None
    assert ring.verified == 4


def test_a_block_with_too_many_signatures_is_refused_before_one_is_verified() -> None:
    ring = Ring()
    ann = ring.signer("ann")
    groups = [ann.open_group(nonce) for nonce in range(MAX_GROUPS + 1)]
    assert f"{MAX_GROUPS + 1} signed requests in a batch" in refusal(new_check(ring), *groups)
    assert ring.verified == 0
    assert refusal(new_check(ring), *groups[1:]) == ""


def test_a_command_that_triggers_a_bug_in_the_machines_check_is_refused() -> None:
    """An id with a thousand levels of nesting can cause a RecursionError in the `repr` for an error message, at every node that
    reads the batch."""
    ring = Ring()
    ann = ring.signer("ann")

    def fail(command: bytes) -> str | None:
        raise RecursionError

    check = RequestCheck("bench", ring.verify, fail, 4096)
    problem = refusal(check, ann.group(SESSION, 0, [1], [b"x"]))
    assert "command 1: the state machine failed to check it (RecursionError)" in problem
    deep: object = []
    for _ in range(1000):
        deep = [deep]
    machine = RankingMachine()
    good = [commands.observe([(1, 2, 3)]), commands.delta("bias", [1], [[2]]), commands.upsert_item(1, 2, "title")]
    shapes = [msgpack.unpackb(command) for command in good]
    bad = [deep, *([*shape[:at], [deep], *shape[at + 1 :]] for shape in shapes for at in range(len(shape)))]
    bad += [[*shape[:at], deep, *shape[at + 1 :]] for shape in shapes for at in range(len(shape))]
    for command in bad:
        bundle = ann.group(SESSION, 0, [1], [msgpack.packb(command)])
        found = refusal(RequestCheck("bench", ring.verify, machine.check, 4096), bundle)
        assert "command 1: " in found
        assert "failed to check it" not in found, "the machine finds the mistake itself"
        assert machine.apply([msgpack.packb(command)])


def test_a_forged_signature_is_detected_even_if_a_valid_one_of_the_same_request_is_remembered() -> None:
    ring = Ring()
    ann, eve = ring.signer("ann"), ring.signer("eve")
    check = new_check(ring)
    commands = [append(b"k", b"1")]
    good = ann.group(SESSION, 0, [1], commands)
    assert refusal(check, good) == ""
    statement = submit_statement("bench", SESSION, 0, [1], commands)
    forged = signed_commands_group(SESSION, 0, [1], commands, ann.key, eve.sign(statement))
    assert "group 1: the signature does not verify" in refusal(check, good, forged)
    assert "does not verify" in refusal(check, signed_open_group(ann.key, 1, eve.sign(open_statement("bench", ann.key, 1))))


@pytest.mark.medium
@settings(max_examples=300, deadline=None, derandomize=True)
@given(st.data())
def test_a_block_with_any_changed_bit_is_refused(data: st.DataObject) -> None:
    ring = Ring()
    ann = ring.signer("ann")
    payload = block(ann.open_group(300), ann.group(SESSION, 2, [3, 70_000], [append(b"k", b"1"), b"\x93" * 9]))
    check = RequestCheck("bench", ring.verify, lambda command: None)
    assert check.check(EntryKind.BLOCK, block(ann.open_group(300))) is None
    bit = data.draw(st.integers(0, 8 * len(payload) - 1))
    changed = bytearray(payload)
    changed[bit // 8] ^= 1 << bit % 8
    assert check.check(EntryKind.BLOCK, bytes(changed)) is not None


def test_a_signature_is_valid_only_for_exactly_what_was_signed() -> None:
    """A signature is invalid for another cluster, session, key, sequence number, command, nonce or kind of statement."""
    ring = Ring()
    ann, bob = ring.signer("ann"), ring.signer("bob")
    there = Signer("ann", "another")
    commands = [append(b"k", b"1")]
    signature = ann.submit(SESSION, 1, [2], commands).signature
    for session, low, seqs, said, key in [
        (SESSION + 1, 1, [2], commands, ann.key),
        (SESSION, 0, [2], commands, ann.key),
        (SESSION, 1, [3], commands, ann.key),
        (SESSION, 1, [2], [append(b"k", b"2")], ann.key),
        (SESSION, 1, [2], commands, bob.key),
    ]:
        group = signed_commands_group(session, low, seqs, said, key, signature)
        assert "does not verify" in refusal(new_check(ring), group)
    assert "does not verify" in refusal(new_check(ring), there.group(SESSION, 1, [2], commands))
    assert "does not verify" in refusal(new_check(ring), there.open_group(1))
    opening = ann.open(4).signature
    assert "does not verify" in refusal(new_check(ring), signed_open_group(ann.key, 5, opening))
    assert "does not verify" in refusal(new_check(ring), signed_open_group(bob.key, 4, opening))
    both = {open_statement("bench", ann.key, 4), submit_statement("bench", 4, 0, [], [])}
    both |= {open_statement("another", ann.key, 4), submit_statement("another", 4, 0, [], [])}
    assert len(both) == 4


def test_unsigned_groups_are_refused_although_the_log_of_a_raft_cluster_may_contain_them() -> None:
    ring = Ring()
    for group in (
        commands_group(SESSION, 0, [1], [append(b"k", b"1")]),
        open_group("n1", 1),
        expire_group(SESSION, 3),
        [5, SESSION],
        [True, b"", 0, b""],
        [[3], 1],
    ):
        assert "only signed commands and signed openings" in refusal(new_check(ring), group)


def test_only_entries_of_the_kind_block_are_accepted() -> None:
    ring = Ring()
    for kind in (EntryKind.NOOP, EntryKind.DIGEST, EntryKind.CHECKPOINT, 9):
        assert "kind" in (new_check(ring).check(kind, block(ring.signer("ann").open_group(1))) or "")
        assert new_check(ring).check(kind, b"") is not None


KEY, SIGNATURE = bytes(32), bytes(64)
MALFORMED = [
    ([4, KEY, 1], "3 fields"),
    ([4, KEY[1:], 1, SIGNATURE], "key"),
    ([4, "k" * 32, 1, SIGNATURE], "key"),
    ([4, KEY, 1, SIGNATURE[1:]], "signature"),
    ([4, KEY, -1, SIGNATURE], "number"),
    ([4, KEY, True, SIGNATURE], "number"),
    ([4, KEY, 1 << 63, SIGNATURE], "number"),
    ([3, 1, 0, [1], [b""], KEY], "6 fields"),
    ([3, 1, 0, [1], [], KEY, SIGNATURE], "one sequence number for each"),
    ([3, 1, 0, 1, [b""], KEY, SIGNATURE], "one sequence number for each"),
    ([3, 1, 0, [1], ["text"], KEY, SIGNATURE], "not bytes"),
    ([3, 1, 0, [1.0], [b""], KEY, SIGNATURE], "number"),
    ([3, 1, 0, [0], [b""], KEY, SIGNATURE], "between 1 and"),
    ([3, 1, 0, [WINDOW + 1], [b""], KEY, SIGNATURE], "between 1 and"),
    ([3, 1, 0, [], [], KEY, SIGNATURE], "without commands"),
    ([3, 1, 0, [1], [bytes(4097)], KEY, SIGNATURE], "4097 bytes"),
    ([3, 1, 0, [*range(1, WINDOW + 1), 1], [b""] * (WINDOW + 1), KEY, SIGNATURE], "commands at once"),
]


@pytest.mark.parametrize(("group", "words"), MALFORMED)
def test_a_malformed_group_is_refused_before_its_signature_is_verified(group: list[Any], words: str) -> None:
    ring = Ring()
    assert words in refusal(new_check(ring), group)
    assert ring.verified == 0


def test_the_machine_checks_commands_only_after_their_signature_was_verified() -> None:
    ring = Ring()
    read: list[bytes] = []

    def machine_check(command: bytes) -> str | None:
        read.append(command)
        return "nonsense"

    check = RequestCheck("bench", ring.verify, machine_check)
    good = ring.signer("ann").group(SESSION, 0, [1, 2], [b"x", b"y"])
    assert "does not verify" in refusal(check, [*good[:6], SIGNATURE])
    assert read == []
    assert refusal(check, good) == "group 0: command 1: nonsense"
    assert read == [b"x"]


def test_a_deeply_nested_group_is_refused_without_an_exception() -> None:
    """To format such a value can raise RecursionError."""
    payload = b"\x91\x91" + b"\x91" * 1021 + b"\xc0"
    assert "a group of kind list" in (new_check(Ring()).check(EntryKind.BLOCK, payload) or "")


def test_a_block_with_a_million_empty_arrays_or_maps_is_refused_before_it_is_unpacked() -> None:
    ring = Ring()
    for filling in (b"\x80", b"\x90"):
        payload = b"\xdd" + (1 << 20).to_bytes(4, "big") + filling * (1 << 20)
        assert "not valid msgpack" in (new_check(ring).check(EntryKind.BLOCK, payload) or "")


def test_a_block_with_more_commands_and_openings_than_there_are_places_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signed_requests, "PLACES", 3)
    ring = Ring()
    ann = ring.signer("ann")
    two = ann.group(SESSION, 0, [1, 2], [append(b"k", b"1")] * 2)
    assert refusal(new_check(ring), two, ann.open_group(1)) == ""
    assert "4 commands and new sessions" in refusal(new_check(ring), two, two)


def test_the_size_of_a_signed_request_is_limited_because_it_cannot_be_divided() -> None:
    ring = Ring()
    check = RequestCheck("bench", ring.verify, lambda command: None, signed_requests.BUNDLE_BYTES)
    half = bytes(signed_requests.BUNDLE_BYTES // 2)
    ann = ring.signer("ann")
    assert check.check_group(ann.group(SESSION, 0, [1, 2], [half, half])) is None
    assert "sign fewer commands at once" in (check.check_group(ann.group(SESSION, 0, [1, 2, 3], [half, half, b"x"])) or "")


def test_a_single_command_may_be_longer_than_a_bundle_if_the_cluster_allows_it() -> None:
    ring = Ring()
    check = RequestCheck("bench", ring.verify, lambda command: None, 4 << 20)
    assert check.check_group(ring.signer("ann").group(SESSION, 0, [1], [bytes(4 << 20)])) is None


_value = st.recursive(
    st.none() | st.booleans() | st.integers(-(1 << 63), (1 << 64) - 1) | st.floats() | st.binary(max_size=70)
    | st.text(max_size=5) | st.sampled_from([3, 4, KEY, SIGNATURE]),
    lambda inner: st.lists(inner, max_size=7) | st.dictionaries(st.text(max_size=3), inner, max_size=2),
    max_leaves=12,
)  # fmt: skip


@pytest.mark.medium
@pytest.mark.simulation
@settings(max_examples=300, deadline=None, derandomize=True)
@given(st.one_of(st.binary(max_size=60), _value.map(msgpack.packb), st.lists(_value, max_size=3).map(msgpack.packb)))
def test_random_bytes_are_refused_without_an_exception(payload: bytes) -> None:
    ring = Ring()
    assert new_check(ring).check(EntryKind.BLOCK, payload) is not None


@pytest.mark.parametrize(
    ("group", "problem"),
    [
        ([float(SIGNED_OPEN), *ANN.open_group(1)[1:]], "a group of kind float;"),
        ([99], "a group of kind 99;"),
        ([SIGNED_COMMANDS, PLACES, 0, [1], 7, ANN.key, bytes(SIGNATURE_BYTES)], "there must be one sequence number"),
        ([SIGNED_OPEN, ANN.key, 1, "s" * SIGNATURE_BYTES], "a signature that is not"),
    ],
)
def test_the_refusal_of_a_malformed_group_says_what_is_wrong(group: list[Any], problem: str) -> None:
    assert (new_check(RING).check_group(group) or "").startswith(problem)


def test_a_bundle_may_fill_the_window_exactly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signed_requests, "WINDOW", 4)

    def problem(*seqs: int) -> str:
        return new_check(RING).check_group(ANN.group(PLACES, 10, seqs, [COMMAND] * len(seqs))) or ""

    assert problem(11, 12, 13, 14) == ""
    assert "5 commands at once" in problem(10, 11, 12, 13, 14)
    assert "between 1 and 14" in problem(15)
