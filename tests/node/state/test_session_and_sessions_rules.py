"""Tests of what a session remembers (`node.state.sessions`), and of the exact limits of the session table
(`node.state.sessions`). These belong to the replicated state: every version of the program must get the same result from the same
log."""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256

import pytest
from session_table import CHAIN, Tally, apply

from node.limits import Limits
from node.protocol import Code, Outcome, Refused
from node.state.sessions import ROW, SHORT, SLICE, Session, Sessions

SMALL = Limits(sessions=8, results=16 * ROW)
"""Room for 16 results. A session may always have 2, and is full with 4."""


def session_with(*groups: list[int], result: bytes = b"result") -> Session:
    session = Session(1)
    for seqs in groups:
        session.remember(seqs, 2, [0] * len(seqs), CHAIN, [result] * len(seqs))
    return session


def opened(table: Sessions, index: int, seqs: Sequence[int] = ()) -> int:
    """Open a session and apply these commands in it. Returns its name."""
    name = table.open(index, 0, CHAIN, index).session
    apply(table, Tally(), index, name, seqs)
    return name


def answered(table: Sessions, name: int, seqs: Sequence[int], low: int = 0) -> list[tuple[int | None, list[int]]]:
    """Apply commands. Returns (code of the refusal or None, numbers) for each answer."""
    answers: list[Outcome | Refused] = apply(table, Tally(), 9, name, seqs, low)
    return [(one.code if isinstance(one, Refused) else None, one.seqs) for one in answers]


@pytest.mark.parametrize("seq", [1, 600])
def test_the_hash_of_a_session_covers_its_results(seq: int) -> None:
    assert session_with([seq], result=b"one").hash(7) != session_with([seq], result=b"two").hash(7)


def test_a_page_without_results_does_not_change_the_hash_of_a_session() -> None:
    # Only the group of three numbers spans the empty page between 2 and 600.
    assert session_with([1, 2, 600]).hash(7) == session_with([1, 2], [600]).hash(7)


@pytest.mark.parametrize(("length", "excess"), [(0, 0), (SHORT, 0), (SHORT + 1, 1)])
def test_only_the_bytes_of_a_result_above_the_short_length_are_excess(length: int, excess: int) -> None:
    assert session_with([1], result=bytes(length)).excess == excess


@pytest.mark.parametrize(
    ("groups", "low", "left"),
    [([[5], [2]], 2, [5]), ([[1], [2], [3], [4]], 3, [4]), ([[1, 2]], 1, [2]), ([[8, 10, 11]], 10, [11])],
)
def test_settling_forgets_exactly_the_results_up_to_that_number(groups: list[list[int]], low: int, left: list[int]) -> None:
    session = session_with(*groups)
    session.settle(low)
    assert (session.rows, sorted(session.done)) == (len(left), left)


@pytest.mark.parametrize(
    ("own", "others", "code"), [(3, 0, None), (4, 0, Code.FULL), (3, 12, None), (3, 13, Code.FULL), (2, 16, None)]
)
def test_a_session_above_its_equal_share_is_full_at_a_quarter_or_with_the_table(own: int, others: int, code: Code | None) -> None:
    table = Sessions(SMALL)
    name = opened(table, 1, range(1, own + 1))
    opened(table, 2, range(1, others + 1))
    assert answered(table, name, [own + 1]) == [(code, [own + 1])]


def test_a_full_session_fills_no_gap_except_its_lowest_unsettled_number() -> None:
    table = Sessions(SMALL)
    name = opened(table, 1, [3, 4, 5, 6])
    assert answered(table, name, [2, 1]) == [(Code.FULL, [2]), (None, [1])]


@pytest.mark.parametrize(("last", "code"), [([9], Code.FULL), ([9, 10], None)])
def test_a_request_settles_before_its_commands_only_if_the_session_is_full(last: list[int], code: Code | None) -> None:
    table = Sessions(SMALL)
    name = opened(table, 1, [1, 2, *last])
    assert answered(table, name, [4, 5], low=2) == [(None, [4]), (code, [5])]


@pytest.mark.parametrize("remembered", [1, 4], ids=["with room", "full"])
def test_a_late_request_does_not_unsettle_numbers(remembered: int) -> None:
    table = Sessions(SMALL)
    name = opened(table, 1, [1, 2])
    answered(table, name, range(3, 3 + remembered), low=2)
    for _ in range(2):
        assert answered(table, name, [1], low=0) == [(Code.FORGOTTEN, [1])]


def test_a_long_request_is_refused_from_the_slice_on_at_which_the_session_is_full() -> None:
    seqs = list(range(1, SLICE + 2))
    small, large = Sessions(SMALL), Sessions(Limits())
    assert answered(small, opened(small, 1), seqs) == [(None, seqs[:SLICE]), (Code.FULL, seqs[SLICE:])]
    assert answered(large, opened(large, 1), seqs) == [(None, seqs)]


@pytest.mark.parametrize(("results", "whole"), [(63, True), (64, False)])
def test_a_table_of_up_to_64_sessions_and_results_is_hashed_as_a_whole(results: int, whole: bool) -> None:
    table = Sessions(Limits())
    opened(table, 1, range(1, results + 1))
    assert (table.digest() == sha256(table.dump()).digest()) == whole


def test_expired_sessions_and_their_owners_do_not_pile_up_in_memory() -> None:
    table = Sessions(Limits())
    names = [table.open(1, place, CHAIN, place, f"client/{place}").session for place in range(100)]
    for name in names:
        table.expire(name, 1)
    table.open(2, 0, CHAIN, 0, "client/last")
    # No public method shows the size of the indexes.
    assert (len(table._idle), list(table._of_owner)) == (1, ["client/last"])
