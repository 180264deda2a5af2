"""Tests of the session table: each command takes effect exactly once, and repeated commands get the original answer.
A command is *settled* when its client has the outcome and will not repeat it."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from session_table import Tally, apply, chain

from node.limits import Limits
from node.protocol import Code, Outcome, Refused
from node.state.blocks import PLACES, commands_group, decode_block, encode_block, expire_group, open_group
from node.state.sessions import SHORT_BYTES, Session, Sessions, excess_of


def test_new_commands_take_effect_in_the_order_of_the_group_whatever_their_numbers() -> None:
    table, tally = Sessions(Limits(sessions=9)), Tally()
    name = table.open(1, 0, chain(1), 5).session
    (outcome,) = apply(table, tally, 2, name, [1, 2, 5], place=7)
    assert outcome == Outcome(name, 2, chain(2), [1, 2, 5], [7, 8, 9], [b"1", b"2", b"3"])
    apply(table, tally, 3, name, [4, 3])
    assert tally.taken == [b"1", b"2", b"5", b"4", b"3"]


def test_a_repeated_command_is_answered_from_memory_with_its_original_place_and_chain_value() -> None:
    table, tally = Sessions(Limits(sessions=9)), Tally()
    name = table.open(1, 0, chain(1), 5).session
    apply(table, tally, 2, name, [2], place=3)
    again = apply(table, tally, 4, name, [1, 2, 3], place=10)
    assert again == [
        Outcome(name, 4, chain(4), [1], [10], [b"2"]),
        Outcome(name, 2, chain(2), [2], [3], [b"1"]),
        Outcome(name, 4, chain(4), [3], [12], [b"3"]),
    ]
    assert tally.taken == [b"2", b"1", b"3"]


def test_a_number_that_is_twice_in_a_group_takes_effect_once() -> None:
    table, tally = Sessions(Limits(sessions=9)), Tally()
    name = table.open(1, 0, chain(1), 5).session
    answers = apply(table, tally, 2, name, [1, 1])
    assert tally.taken == [b"1"]
    assert [answer.places for answer in answers] == [[0], [0]]  # type: ignore[union-attr]


def test_settled_commands_are_forgotten_and_never_applied_again() -> None:
    table, tally = Sessions(Limits(sessions=9)), Tally()
    name = table.open(1, 0, chain(1), 5).session
    apply(table, tally, 2, name, [1, 2, 3])
    apply(table, tally, 3, name, [4], low=3)
    (refused,) = apply(table, tally, 4, name, [2, 3], low=0)
    assert isinstance(refused, Refused)
    assert (refused.code, refused.seqs) == (Code.FORGOTTEN, [2, 3])
    assert tally.taken == [b"1", b"2", b"3", b"4"]
    (known,) = apply(table, tally, 5, name, [4], low=1)
    assert isinstance(known, Outcome)
    assert known.index == 3


def test_a_number_below_the_settled_ones_is_refused_even_if_it_has_never_taken_effect() -> None:
    table, tally = Sessions(Limits(sessions=9)), Tally()
    name = table.open(1, 0, chain(1), 5).session
    apply(table, tally, 2, name, [9], low=8)
    (refused,) = apply(table, tally, 3, name, [5], low=0)
    assert isinstance(refused, Refused)
    assert tally.taken == [b"9"]
    apply(table, tally, 4, name, [10], low=20)
    (refused,) = apply(table, tally, 5, name, [15, 16], low=0)
    assert isinstance(refused, Refused)
    assert tally.taken == [b"9", b"10"]


def test_settling_a_very_high_number_takes_little_time_and_memory() -> None:
    table, tally = Sessions(Limits(sessions=9)), Tally()
    name = table.open(1, 0, chain(1), 5).session
    apply(table, tally, 2, name, [1, 2])
    apply(table, tally, 3, name, [(1 << 62) + 1], low=1 << 62)
    (known,) = apply(table, tally, 4, name, [(1 << 62) + 1])
    assert isinstance(known, Outcome)
    assert len(table.dump()) < 200


def test_commands_for_an_unknown_session_take_no_effect_and_create_no_session() -> None:
    table, tally = Sessions(Limits(sessions=9)), Tally()
    (refused,) = apply(table, tally, 2, 77, [1, 2])
    assert isinstance(refused, Refused)
    assert (refused.code, refused.seqs, refused.session) == (Code.UNKNOWN_SESSION, [1, 2], 77)
    assert not tally.taken
    assert len(table) == 0


def test_a_full_table_forgets_the_session_that_has_been_idle_for_the_most_entries() -> None:
    table, tally = Sessions(Limits(sessions=3)), Tally()
    first, second, third = (table.open(index, 0, chain(index), 0).session for index in (1, 2, 3))
    apply(table, tally, 4, first, [1])
    apply(table, tally, 5, second, [1])
    fourth = table.open(6, 0, chain(6), 0).session
    assert list(table.last_used()) == [first, second, fourth]
    (refused,) = apply(table, tally, 7, third, [1])
    assert isinstance(refused, Refused)


def test_a_repeated_command_also_keeps_a_session_from_expiring() -> None:
    table, tally = Sessions(Limits(sessions=3)), Tally()
    name = table.open(1, 0, chain(1), 0).session
    apply(table, tally, 2, name, [1])
    apply(table, tally, 3, name, [1])
    table.expire(name, 2)
    assert len(table) == 1
    table.expire(name, 3)
    assert len(table) == 0
    table.expire(name, 3)


def test_sessions_that_are_opened_by_one_entry_have_different_names() -> None:
    table = Sessions(Limits(sessions=9))
    names = [table.open(4, place, chain(4), place).session for place in (0, 1, 2)]
    assert names == [4 * PLACES, 4 * PLACES + 1, 4 * PLACES + 2]


class Client:
    """A client that sends sequence numbers in any order and repeatedly. It settles those whose outcome it knows."""

    def __init__(self, name: int) -> None:
        self.name = name
        self.known: dict[int, tuple[Any, ...]] = {}
        self.low = 0

    def hear(self, answers: list[Outcome | Refused]) -> None:
        for answer in answers:
            if isinstance(answer, Refused):
                assert answer.code == Code.FORGOTTEN
                assert all(seq <= self.low for seq in answer.seqs)
                continue
            for seq, place, result in zip(answer.seqs, answer.places, answer.results, strict=True):
                said = (answer.index, place, answer.chain, result)
                assert self.known.setdefault(seq, said) == said

    def settle(self) -> None:
        while self.low + 1 in self.known:
            self.low += 1


_batch = st.tuples(
    st.integers(0, 2),  # which client
    st.lists(st.integers(1, 14), min_size=1, max_size=6),  # numbers, in any order, repeated
    st.booleans(),  # does the answer get through?
    st.booleans(),  # does the client settle first, or is this an old message with an old `low`?
    st.booleans(),  # is the table stored and loaded in between?
)


@pytest.mark.medium
@settings(max_examples=200, deadline=None)
@given(st.lists(_batch, max_size=30))
def test_commands_take_effect_once_and_get_the_same_answer_however_often_and_in_whatever_order_they_arrive(batches: list) -> None:
    table, tally = Sessions(Limits(sessions=9)), Tally()
    clients = [Client(table.open(1, place, chain(1), place).session) for place in range(3)]
    effects: list[tuple[int, int]] = []
    for index, (who, seqs, heard, settles, stored) in enumerate(batches, 2):
        client = clients[who]
        if settles:
            client.settle()
        before = len(tally.taken)
        answers = apply(table, tally, index, client.name, seqs, low=client.low if settles else 0)
        effects += [(who, int(command)) for command in tally.taken[before:]]
        settled = client.low
        answered = [seq for answer in answers for seq in answer.seqs]
        assert sorted(answered) == sorted(seqs), "every number is answered"
        if heard:
            client.hear(answers)
        assert client.low == settled
        if stored:
            dump = table.dump()
            table = Sessions(Limits(sessions=9))
            table.load(dump)
            assert table.dump() == dump
    assert len(effects) == len(set(effects)), "a number took effect twice"
    for who, client in enumerate(clients):
        assert set(client.known) <= {seq for one, seq in effects if one == who}


@pytest.mark.medium
@settings(max_examples=100, deadline=None)
@given(st.lists(_batch, max_size=20))
def test_how_numbers_are_grouped_makes_no_difference_to_what_takes_effect(batches: list) -> None:
    """Several numbers are usually processed in one step. The result must be the same as one by one."""
    together, apart = Sessions(Limits(sessions=9)), Sessions(Limits(sessions=9))
    tallies = Tally(), Tally()
    names = [together.open(1, place, chain(1), 0).session for place in range(3)]
    for place in range(3):
        apart.open(1, place, chain(1), 0)
    for index, (who, seqs, _, _, _) in enumerate(batches, 2):
        numbered = sorted(seqs) if index % 2 else seqs
        apply(together, tallies[0], index, names[who], numbered)
        for place, seq in enumerate(numbered):
            apply(apart, tallies[1], index, names[who], [seq], place=place)
    assert tallies[0].taken == tallies[1].taken
    assert together.dump() == apart.dump()


_int = st.integers(0, (1 << 63) - 1)
_group = st.one_of(
    st.integers(0, 5).flatmap(
        lambda size: st.builds(
            commands_group,
            _int,
            _int,
            st.lists(_int, min_size=size, max_size=size),
            st.lists(st.binary(max_size=40), min_size=size, max_size=size),
        )
    ),
    st.builds(open_group, st.text(max_size=10), _int),
    st.builds(expire_group, _int, _int),
)


@pytest.mark.simulation
@given(st.lists(_group, max_size=8))
def test_a_block_reads_back_as_it_was_written(groups: list) -> None:
    assert [tuple(group) for group in decode_block(encode_block(groups))] == groups


@pytest.mark.parametrize("payload", [b"", b"\xc1", b"\x01", b"\x91\x01", b"\x91\x90", encode_block([])[:-1] + b"\x91"])
def test_decoding_an_invalid_block_raises_a_value_error(payload: bytes) -> None:
    with pytest.raises(ValueError, match="block"):
        decode_block(payload)


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\x91\x01", b"\x91\x95\x01\x02\x03\x04\x05"])
def test_an_invalid_session_table_is_refused_and_the_old_one_stays(data: bytes) -> None:
    table = Sessions(Limits(sessions=9))
    table.open(1, 0, chain(1), 0)
    before = table.dump()
    with pytest.raises(ValueError, match="malformed session table"):
        table.load(data)
    assert table.dump() == before


@pytest.mark.medium
def test_the_digest_hashes_only_sessions_and_results_that_have_changed() -> None:
    table, tally = Sessions(Limits()), Tally()
    names = [table.open(1, place, chain(1), 0).session for place in range(500)]
    for name in names:
        apply(table, tally, 2, name, range(1, 600))
    table.digest()
    hashed: list[int] = []
    hash_of = table._hash_of

    def counted(name: int) -> bytes | None:
        hashed.append(name)
        hashed.extend(table._table[name].changed_pages)
        return hash_of(name)

    table._hash_of = counted
    apply(table, tally, 3, names[7], [700])
    table.digest()
    assert hashed == [names[7], 700 >> 8]


def test_settled_results_are_no_longer_part_of_the_digest() -> None:
    table, fresh, tally = Sessions(Limits()), Sessions(Limits()), Tally()
    name = table.open(1, 0, chain(1), 0).session
    apply(table, tally, 2, name, range(1, 600))
    table.digest()
    apply(table, tally, 3, name, [600], low=100)
    fresh.load(table.dump())
    assert table.digest() == fresh.digest()


_step = st.tuples(
    st.sampled_from(["open", "use", "use many", "settle", "digest", "reload"]),
    st.integers(0, 3),
    st.lists(st.integers(1, 700), max_size=6, unique=True),
)


@pytest.mark.medium
@settings(max_examples=150, deadline=None)
@given(st.lists(_step, max_size=30))
def test_the_digest_depends_only_on_the_table_and_not_on_earlier_digests(steps: list) -> None:
    table, fresh, tally = Sessions(Limits(sessions=3)), Sessions(Limits(sessions=3)), Tally()
    for index, (what, which, seqs) in enumerate(steps, 1):
        names = list(table.last_used())
        if what == "open":
            table.open(index, 0, chain(index), index, f"client/{which}")
        elif what == "digest":
            table.digest()
        elif what == "reload":
            data, table = table.dump(), Sessions(Limits(sessions=3))
            table.load(data)
        elif names:
            name = names[which % len(names)]
            low = max(seqs, default=0) if what == "settle" else 0
            if what == "use many":
                seqs = [seq + more for seq in seqs[:1] for more in range(100)]
            group = commands_group(name, low, seqs, [b"%d" % seq * 60 for seq in seqs])
            table.apply(group, index, 0, chain(index), tally, table.owner_of(name) or "")
    fresh.load(table.dump())
    assert fresh.digest() == table.digest()
    assert fresh.remembered_bytes() == table.remembered_bytes()
    if len(table):
        fresh.expire(*next(iter(table.last_used().items())))
        assert fresh.digest() != table.digest()


@pytest.mark.medium
@pytest.mark.simulation
@settings(max_examples=300, deadline=None)
@given(
    st.lists(st.tuples(st.sampled_from(["remember", "settle", "look"]), st.sets(st.integers(1, 12), min_size=1), st.booleans()))
)
def test_a_session_remembers_the_same_whether_or_not_somebody_looks_at_its_results(steps: list[Any]) -> None:
    session, model = Session(0), dict[int, Any]()
    for index, (step, numbers, long) in enumerate(steps):
        seqs = [seq for seq in sorted(session.low + number for number in numbers) if seq not in model]
        if step == "remember" and seqs:
            result = bytes(100 if long and index % 4 == 0 else 1)
            session.remember(seqs, index, seqs, b"chain", [result] * len(seqs))
            model |= {seq: (seq, index, seq, b"chain", result) for seq in seqs}
        elif step == "settle":
            session.settle(session.low + min(numbers))
            model = {seq: row for seq, row in model.items() if seq > session.low}
        elif step == "look":
            assert session.done == model
        assert (session.rows, session.excess) == (len(model), sum(excess_of(row[4]) for row in model.values()))
    assert session.done == model


def test_a_loaded_table_counts_the_same_bytes_for_long_results() -> None:
    # Otherwise a restored node would apply commands that the others refuse for lack of memory.
    table, loaded = Sessions(Limits()), Sessions(Limits())
    name = table.open(1, 0, chain(1), 0).session
    table.apply(commands_group(name, 0, [1], [b"read"]), 2, 0, chain(2), lambda commands: [bytes(SHORT_BYTES + 5000)])

    loaded.load(table.dump())

    assert table.remembered_bytes() > 5000
    assert loaded.remembered_bytes() == table.remembered_bytes()
