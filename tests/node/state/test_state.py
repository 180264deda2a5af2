"""Tests of the replicated state: chain value, sessions and state machine together."""

from collections.abc import Callable, Sequence
from hashlib import sha256

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus.core import EntryKind, encode_entry
from node.kv import KvMachine, append, cas, get, put
from node.limits import Limits
from node.machine import ApplyFailed
from node.protocol import Code, Outcome, Refused
from node.state.blocks import PLACES, Group, commands_group, encode_block, expire_group, open_group
from node.state.state import CHUNK_BYTES, GENESIS, VERSION, DigestDue, OpenedSession, ReplicatedState, WatchedState, extend_chain

OPEN = open_group("a", 1)
COMMANDS = commands_group(PLACES, 0, [1], [put(b"key", b"value")])


def entry(index: int, *groups: Group, kind: int = EntryKind.BLOCK, term: int = 1) -> bytes:
    return encode_entry(index, term, kind, encode_block(groups) if kind == EntryKind.BLOCK else b"")


def fresh() -> ReplicatedState:
    return ReplicatedState(KvMachine(), Limits(sessions=4))


def test_the_chain_value_is_the_hash_of_the_one_before_and_the_encoded_entry() -> None:
    state = fresh()
    assert state.chain == GENESIS == bytes(32)
    first, second = entry(1, kind=EntryKind.NOOP), entry(2, open_group("a", 1))
    state.apply(first)
    state.apply(second)
    by_hand = sha256(sha256(bytes(32) + first).digest() + second).digest()
    assert state.chain == by_hand == extend_chain(extend_chain(GENESIS, first), second)
    assert (state.applied_index, state.applied_term) == (2, 1)


@pytest.mark.parametrize("index", [0, 1, 3])
def test_only_the_next_entry_is_applied(index: int) -> None:
    state = fresh()
    state.apply(entry(1, kind=EntryKind.NOOP))
    before = state.chain
    with pytest.raises(ValueError, match=f"entry {index} cannot follow entry 1"):
        state.apply(entry(index, kind=EntryKind.NOOP))
    assert (state.chain, state.applied_index) == (before, 1)


def test_places_are_numbered_over_all_groups_of_a_block_and_determine_the_names_of_sessions() -> None:
    state = fresh()
    applied = state.apply(
        entry(
            1,
            open_group("a", 5),
            commands_group(PLACES, 0, [1, 2], [put(b"a", b"1"), put(b"b", b"2")]),
            open_group("b", 6),
            commands_group(PLACES, 0, [2, 3], [put(b"a", b"1"), put(b"c", b"2")]),
        )
    )
    opened, outcome, other, repeated, new = applied
    assert isinstance(opened, OpenedSession)
    assert isinstance(other, OpenedSession)
    assert (opened.origin, opened.message.session, opened.message.chain) == ("a", PLACES, state.chain)
    assert (other.origin, other.message.session) == ("b", PLACES + 3)
    assert [one.places for one in (outcome, repeated, new) if isinstance(one, Outcome)] == [[1, 2], [2], [5]]
    assert state.commands_applied == 3


def test_a_digest_entry_returns_the_digest_and_changes_only_the_chain_value() -> None:
    state = fresh()
    state.apply(entry(1, open_group("a", 1)))
    before = state.digest()
    (due,) = state.apply(entry(2, kind=EntryKind.DIGEST))
    assert isinstance(due, DigestDue)
    assert (due.index, due.digest, due.chain) == (2, before, state.chain)


@pytest.mark.parametrize("kind", [EntryKind.DIGEST, EntryKind.CHECKPOINT])
def test_a_state_that_is_not_compared_is_neither_hashed_nor_copied(kind: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for method in ("digest", "begin_digest", "freeze"):
        monkeypatch.setattr(KvMachine, method, lambda _, method=method: pytest.fail(f"{method} was called"))
    assert fresh().apply(entry(1, kind=kind), compare=False) == []


def test_the_digest_of_a_large_state_is_computed_in_steps_and_ignores_entries_applied_in_between() -> None:
    state, twin = fresh(), fresh()
    twin.digest_parts = state.digest_parts = 2
    for one in (state, twin):
        one.apply(entry(1, open_group("a", 1)))
        one.apply(entry(2, commands_group(PLACES, 0, [1, 2, 3, 4, 5], [put(b"%d" % key, b"old") for key in range(5)])))
    expected, chain = twin.digest(), extend_chain(state.chain, entry(3, kind=EntryKind.DIGEST))
    assert state.apply(entry(3, kind=EntryKind.DIGEST)) == []
    state.apply(entry(4, commands_group(PLACES, 0, [6, 7], [put(b"1", b"new"), put(b"9", b"new")])))
    assert state.continue_digest() == []
    (due,) = state.continue_digest()
    assert isinstance(due, DigestDue)
    assert (due.index, due.digest, due.chain, due.parts) == (3, expected, chain, 5)
    assert not state.digest_unfinished
    assert state.digest() != expected


def test_a_digest_that_is_unfinished_at_the_next_digest_entry_is_completed_first() -> None:
    state = fresh()
    state.digest_parts = 2
    state.apply(entry(1, open_group("a", 1)))
    state.apply(entry(2, commands_group(PLACES, 0, [1, 2, 3], [put(b"%d" % key, b"old") for key in range(3)])))
    assert state.apply(entry(3, kind=EntryKind.DIGEST)) == []
    first, second = state.apply(entry(4, kind=EntryKind.DIGEST))
    assert isinstance(first, DigestDue)
    assert isinstance(second, DigestDue)
    assert (first.index, second.index) == (3, 4)
    assert first.digest == second.digest


def test_a_snapshot_that_replaces_the_state_ends_its_unfinished_digest() -> None:
    state = fresh()
    state.digest_parts = 1
    state.apply(entry(1, open_group("a", 1)))
    state.apply(entry(2, commands_group(PLACES, 0, [1, 2], [put(b"1", b""), put(b"2", b"")])))
    state.apply(entry(3, kind=EntryKind.DIGEST))
    assert state.digest_unfinished
    state.restore(state.snapshot())
    assert not state.digest_unfinished


def test_an_expired_session_is_refused_from_that_entry_on() -> None:
    state = fresh()
    state.apply(entry(1, open_group("a", 1)))
    group = commands_group(PLACES, 0, [1], [put(b"a", b"1")])
    (refused,) = state.apply(entry(2, expire_group(PLACES, 1), group))
    assert isinstance(refused, Refused)
    assert refused.code == Code.UNKNOWN_SESSION
    assert state.query(get(b"a")).endswith(b"\xc0")


def test_sessions_are_part_of_the_digest() -> None:
    one, other = fresh(), fresh()
    one.apply(entry(1, open_group("a", 1)))
    other.apply(entry(1, kind=EntryKind.NOOP))
    assert one.machine.digest() == other.machine.digest()
    assert one.digest() != other.digest()


_command = st.one_of(
    st.builds(put, st.sampled_from([b"a", b"b"]), st.binary(max_size=30)),
    st.builds(append, st.sampled_from([b"a", b"b"]), st.binary(max_size=30)),
    st.builds(cas, st.sampled_from([b"a", b"b"]), st.none() | st.binary(max_size=2), st.binary(max_size=2)),
    st.binary(max_size=6),
)
_group = st.one_of(
    st.builds(open_group, st.just("x"), st.integers(1, 9)),
    st.tuples(st.integers(1, 6), st.integers(0, 4), st.lists(st.tuples(st.integers(1, 9), _command), max_size=4)).map(
        lambda drawn: commands_group(
            drawn[0] * PLACES, drawn[1], [seq for seq, _ in drawn[2]], [command for _, command in drawn[2]]
        )
    ),
    st.builds(expire_group, st.integers(1, 6).map(lambda index: index * PLACES), st.integers(1, 20)),
)
_log = st.lists(st.lists(_group, max_size=4), max_size=12)


def said(applied: list) -> list:
    return [one.message if isinstance(one, OpenedSession) else one for one in applied]


@pytest.mark.medium
@settings(max_examples=120, deadline=None)
@given(_log, _log)
def test_a_restored_state_gives_the_same_answers_as_the_original_also_to_repeated_commands(first: list, then: list) -> None:
    state = fresh()
    for index, groups in enumerate(first, 1):
        state.apply(entry(index, *groups, term=3))
    chunks = state.snapshot()
    other = fresh()
    other.apply(entry(1, open_group("somebody", 9)))
    other.restore(chunks)
    assert (other.applied_index, other.applied_term) == (state.applied_index, state.applied_term)
    assert (other.chain, other.digest()) == (state.chain, state.digest())
    assert other.snapshot() == chunks
    for index, groups in enumerate(then, len(first) + 1):
        step = entry(index, *groups, term=4)
        assert said(other.apply(step)) == said(state.apply(step))
    assert (other.chain, other.digest()) == (state.chain, state.digest())


def test_a_snapshot_in_the_old_format_without_limits_gets_the_initial_limits() -> None:
    limits = Limits(sessions=4, results=5000, state=6000)
    state = ReplicatedState(KvMachine(), limits)
    state.apply(entry(1, open_group("a", 1)))
    head, *rest = state.snapshot()
    old = msgpack.packb([1, *msgpack.unpackb(head)[1:5]])
    other = ReplicatedState(KvMachine(), limits)
    other.restore([old, *rest])
    assert other.limits == limits
    assert other.digest() == state.digest()


def test_a_large_session_table_is_divided_into_chunks() -> None:
    state = fresh()
    state.apply(entry(1, open_group("a", 1)))
    state.apply(entry(2, commands_group(PLACES, 0, [1], [put(b"k", bytes(4_000))])))
    misses = [cas(b"k", b"something else", b"x")] * 600  # the session table stores 600 answers of 4 kB each
    state.apply(entry(3, commands_group(PLACES, 0, range(2, 602), misses)))
    chunks = state.snapshot()
    assert len(state.sessions.dump()) > 2 * CHUNK_BYTES
    assert all(len(chunk) <= CHUNK_BYTES for chunk in chunks)
    other = fresh()
    other.restore(chunks)
    assert other.digest() == state.digest()


def broken() -> list[list[bytes]]:
    """Returns nine invalid snapshots."""
    state = fresh()
    state.apply(entry(1, open_group("a", 1)))
    head, table, machine = state.snapshot()
    return [
        [],
        [b"\xc1"],
        [b"\x01", table, machine],
        [b"\x95\x02" + head[2:], table, machine],
        [b"\x95\x01\x01\x01\xc4\x00\xa1x", table, machine],
        [b"\x95\x01\x01\x01\xc4\x00\xff", table, machine],
        [b"\x95\x01\x01\x01\xc4\x00\x07", table, machine],
        [head, b"\xc1", machine],
        [head, table, b"\xc1"],
    ]


@pytest.mark.parametrize("number", range(9))
def test_an_invalid_snapshot_is_refused_and_the_old_state_stays(number: int) -> None:
    state = fresh()
    state.apply(entry(1, open_group("a", 1)))
    state.apply(entry(2, commands_group(PLACES, 0, [1], [put(b"a", b"1")])))
    before = (state.digest(), state.chain, state.applied_index, state.snapshot())
    with pytest.raises(ValueError, match=r"snapshot|table"):
        state.restore(broken()[number])
    assert (state.digest(), state.chain, state.applied_index, state.snapshot()) == before


class PlainMachine:
    """A machine that remembers its commands. It has none of the optional methods of `node.machine`."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []

    def check(self, command: bytes) -> str | None:
        return None

    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        self.commands += commands
        return list(commands)

    def query(self, query: bytes) -> bytes:
        return b"".join(self.commands)

    def digest(self) -> bytes:
        return sha256(repr(self.commands).encode()).digest()

    def snapshot(self) -> list[bytes]:
        return list(self.commands)

    def restore(self, chunks: Sequence[bytes]) -> None:
        self.commands = list(chunks)


def test_a_machine_without_a_gradual_digest_is_hashed_at_once() -> None:
    state = ReplicatedState(PlainMachine())
    (due,) = state.apply(entry(1, kind=EntryKind.DIGEST))
    assert isinstance(due, DigestDue)
    assert (due.index, due.digest, due.chain, due.snapshot) == (1, state.digest(), state.chain, None)


def test_a_machine_that_cannot_freeze_is_copied_when_the_state_is_frozen() -> None:
    state, other = ReplicatedState(PlainMachine()), ReplicatedState(PlainMachine())
    state.apply(entry(1, open_group("a", 1), commands_group(PLACES, 0, [1], [b"before"])))
    write = state.freeze()
    state.apply(entry(2, commands_group(PLACES, 0, [2], [b"after"])))
    other.restore(write())
    assert other.query(b"") == b"before"


def test_there_is_a_cheaper_query_only_if_the_machine_offers_one() -> None:
    class Thrifty(PlainMachine):
        def cheaper(self, query: bytes) -> bytes:
            return b"cheap " + query

    assert ReplicatedState(PlainMachine()).cheaper(b"query") is None
    assert ReplicatedState(Thrifty()).cheaper(b"query") == b"cheap query"


def test_a_group_of_an_unknown_kind_is_skipped() -> None:
    state = fresh()
    (opened,) = state.apply(entry(1, (99, 1, 2, 3, 4), open_group("a", 1)))
    assert isinstance(opened, OpenedSession)
    assert (opened.message.session, state.limits) == (PLACES, fresh().limits)


@pytest.mark.parametrize("fields", [[1, 2, 3], [1, 2, 3, 4, 5], [1, 2, "3", 4], [1, 2, 3, -1], [1, 0, 3, 4]])
def test_limits_are_four_integers_that_are_not_negative_and_allow_a_session(fields: list[object]) -> None:
    assert Limits.read([0, 1, 0, 0]) == Limits(0, 1, 0, 0)
    with pytest.raises(ValueError, match="limits are four integers"):
        Limits.read(fields)


def test_a_snapshot_in_a_later_format_is_refused_with_both_versions() -> None:
    head, *rest = fresh().snapshot()
    later = msgpack.packb([VERSION + 1, *msgpack.unpackb(head)[1:]])
    with pytest.raises(ValueError, match=f"format version {VERSION + 1}; this program reads up to version {VERSION}"):
        fresh().restore([later, *rest])


def test_a_witness_follows_the_position_in_the_log_and_executes_nothing() -> None:
    state, witness = fresh(), ReplicatedState(KvMachine(), witness=True)
    empty = witness.digest()
    first = entry(1, open_group("a", 1), commands_group(PLACES, 0, [1], [put(b"a", b"1")]))
    state.apply(first)
    assert witness.apply(first) == []
    assert (witness.applied_index, witness.chain, witness.digest()) == (1, state.chain, empty)


def test_a_witness_takes_only_the_position_from_a_snapshot_and_never_goes_back() -> None:
    state, witness = fresh(), ReplicatedState(KvMachine(), witness=True)
    empty = witness.digest()
    state.apply(entry(1, open_group("a", 1)))
    older = state.snapshot()
    state.apply(entry(2, kind=EntryKind.NOOP, term=3))
    for chunks in (state.snapshot(), older):
        witness.restore(chunks)
        assert (witness.applied_index, witness.applied_term, witness.chain, witness.digest()) == (2, 3, state.chain, empty)


def test_a_watched_state_shows_each_entry_to_its_hooks_before_it_applies_it() -> None:
    seen: list[tuple[bytes, int]] = []
    state: WatchedState = WatchedState(KvMachine(), Limits(), [lambda shown: seen.append((shown, state.applied_index))])
    first, second = entry(1, kind=EntryKind.DIGEST), entry(2, kind=EntryKind.DIGEST)
    assert len(state.apply(first)) == 1
    assert state.apply(second, compare=False) == []
    assert seen == [(first, 0), (second, 1)]


def first_entry(*groups: Group) -> bytes:
    return encode_entry(1, 1, EntryKind.BLOCK, encode_block(groups))


def test_groups_from_before_sessions_had_owners_belong_to_the_empty_name() -> None:
    opened, outcome = ReplicatedState(KvMachine()).apply(first_entry(OPEN[:-1], COMMANDS[:-1]))
    assert isinstance(opened, OpenedSession)
    assert opened.owner == ""
    assert isinstance(outcome, Outcome)


@pytest.mark.parametrize(("error", "shown"), [(RuntimeError("broken"), "RuntimeError: broken"), (MemoryError(), "MemoryError")])
def test_a_failure_of_the_machine_is_reported_with_its_type_and_its_text_if_it_has_one(error: Exception, shown: str) -> None:
    class Failing(KvMachine):
        def apply(self, commands: Sequence[bytes]) -> list[bytes]:
            raise error

    with pytest.raises(ApplyFailed) as failure:
        ReplicatedState(Failing()).apply(first_entry(OPEN, COMMANDS))
    assert str(failure.value) == f"entry 1 could not be applied ({shown})"


def test_a_machine_that_can_freeze_is_encoded_only_when_the_snapshot_is_written() -> None:
    encoded: list[bool] = []

    class Lazy(KvMachine):
        def snapshot(self) -> list[bytes]:
            encoded.append(True)
            return [b"machine"]

        def freeze(self) -> Callable[[], list[bytes]]:
            return self.snapshot

    write = ReplicatedState(Lazy()).freeze()
    assert not encoded
    assert write()[-1] == b"machine"


@pytest.mark.parametrize("witness", [False, True])
@pytest.mark.parametrize("pieces", [-1, 2])
def test_a_snapshot_is_refused_if_it_cannot_have_as_many_chunks_of_sessions_as_it_says(pieces: int, witness: bool) -> None:
    head, table, *_ = ReplicatedState(KvMachine()).snapshot()
    fields = msgpack.unpackb(head)
    fields[4] = pieces
    with pytest.raises(ValueError, match="its first chunk is malformed"):
        ReplicatedState(KvMachine(), witness=witness).restore([msgpack.packb(fields), table])
