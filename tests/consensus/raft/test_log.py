"""Tests of the in-memory log. It is compared with a plain list of (term, bytes) under random operations, and checked after it
has dropped entries."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from raft_solo import FIVE, THREE, entries

from consensus.core import EntryKind, encode_entry
from consensus.raft.log import Log
from consensus.raft.membership import of_names

steps = st.lists(
    st.one_of(
        st.tuples(st.just("append"), st.integers(0, 3), st.integers(0, 20)),
        st.tuples(st.just("truncate"), st.integers(0, 30), st.just(0)),
        st.tuples(st.just("compact"), st.integers(0, 30), st.just(0)),
        st.tuples(st.just("restart"), st.integers(0, 30), st.integers(0, 3)),
    ),
    max_size=40,
)


class Naive:
    """The model: a plain list that is searched from the beginning for every question."""

    def __init__(self) -> None:
        self.base, self.base_term = 0, 0
        self.items: list[tuple[int, bytes]] = []

    @property
    def last(self) -> int:
        return self.base + len(self.items)

    def term(self, index: int) -> int:
        return self.base_term if index == self.base else self.items[index - self.base - 1][0]

    def size(self, after: int, last: int) -> int:
        return sum(len(data) for _, data in self.items[after - self.base : last - self.base])


def play(moves: list[Any]) -> tuple[Log, Naive]:
    log, naive = Log(of_names([])), Naive()
    for what, a, b in moves:
        if what == "append":
            term = naive.term(naive.last) + a
            entry = encode_entry(naive.last + 1, term, 1, bytes(b))
            log.append(entry, term)
            naive.items.append((term, entry))
        elif what == "truncate":
            last = naive.base + a % (len(naive.items) + 1)
            log.truncate(last)
            del naive.items[last - naive.base :]
        elif what == "compact":
            index = naive.base + a % (len(naive.items) + 1)
            term = naive.term(index)
            log.compact(index)
            del naive.items[: index - naive.base]
            naive.base, naive.base_term = index, term
        else:
            log.restart(a, b, log.membership)
            naive.base, naive.base_term, naive.items = a, b, []
    return log, naive


@given(steps)
@settings(max_examples=80, deadline=None)
def test_a_log_behaves_like_a_list(moves: list[Any]) -> None:
    log, naive = play(moves)
    places = range(naive.base, naive.last + 1)
    assert (log.base_index, log.last_index, log.last_term) == (naive.base, naive.last, naive.term(naive.last))
    assert log.slice(naive.base + 1, naive.last) == [entry for _, entry in naive.items]
    for index in places:
        assert log.term_at(index) == naive.term(index)
        assert log.agrees(index, naive.term(index))
        assert not log.agrees(index, naive.term(index) + 1)
        for last in range(index, naive.last + 1):
            assert log.bytes_between(index, last) == naive.size(index, last)
    assert not log.agrees(naive.last + 1, naive.term(naive.last))
    assert not log.agrees(naive.base - 1, naive.base_term)


@given(steps, st.integers(0, 120))
@settings(max_examples=60, deadline=None)
def test_limits_in_bytes_give_the_longest_ranges_that_fit(moves: list[Any], size: int) -> None:
    log, naive = play(moves)
    for index in range(naive.base, naive.last + 1):
        fits = [last for last in range(index, naive.last + 1) if naive.size(index, last) <= size]
        assert log.last_within(index, size) == min(max(fits[-1], index + 1), naive.last)
        tails = [first for first in range(naive.base, index + 1) if naive.size(first, index) <= size]
        assert log.first_with_tail(index, size) == tails[0]


@given(steps, st.integers(0, 60), st.integers(0, 40))
@settings(max_examples=60, deadline=None)
def test_highest_with_term_at_most_returns_the_last_such_index(moves: list[Any], above: int, term: int) -> None:
    log, naive = play(moves)
    index = naive.base + above
    found = [place for place in range(naive.base + 1, min(index, naive.last) + 1) if naive.term(place) <= term]
    assert log.highest_with_term_at_most(index, term) == (found[-1] if found else naive.base)


@pytest.mark.parametrize("index", [-1, 3])
def test_asking_for_the_term_of_an_entry_that_is_not_in_memory_is_an_error(index: int) -> None:
    log = Log(of_names([]))
    log.append(encode_entry(1, 1, 0, b""), 1)
    with pytest.raises(IndexError, match=r"not in memory \(1..1\)"):
        log.term_at(index)


def compacted(*terms: int, up_to: int) -> Log:
    log = Log(of_names(THREE))
    for entry, term in zip(entries(*terms), terms, strict=True):
        log.append(entry, term)
    log.compact(up_to)
    return log


def test_dropped_entries_do_not_count_towards_the_size_of_those_in_memory() -> None:
    assert compacted(1, 1, 2, 2, up_to=2).bytes_between(2, 4) == sum(map(len, entries(2, 2, first=3)))


def test_dropping_entries_that_are_gone_already_changes_nothing() -> None:
    log = compacted(1, 1, 2, 2, up_to=2)
    log.compact(1)
    assert (log.base_index, log.base_term, log.slice(3, 4)) == (2, 1, entries(2, 2, first=3))


@pytest.mark.parametrize(("up_to", "membership_index"), [(1, 2), (2, 2), (3, 3)])
def test_the_latest_membership_stays_at_its_entry_until_that_is_dropped(up_to: int, membership_index: int) -> None:
    log = Log(of_names(THREE))
    for entry in [*entries(1), encode_entry(2, 1, EntryKind.MEMBERS, of_names(FIVE).encode()), *entries(1, first=3)]:
        log.append(entry, 1)
    log.compact(up_to)
    assert (log.membership_index, log.membership_at(3).names) == (membership_index, FIVE)


def test_after_a_restart_from_a_snapshot_a_truncated_change_gives_way_to_the_members_of_that_snapshot() -> None:
    log = Log(of_names(THREE))
    log.restart(7, 1, of_names(FIVE))
    log.append(encode_entry(8, 1, EntryKind.MEMBERS, of_names(FIVE[:4]).encode()), 1)

    log.truncate(7)

    assert log.membership.names == FIVE
    assert log.membership_at(7).names == FIVE
