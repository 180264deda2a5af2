"""Tests of the results that one session remembers (`node.state.sessions`), and of their hash."""

import pytest
from session_table import CHAIN

from node.state.sessions import SHORT_BYTES, Session

NUMBER = 7
"""The number of the session, which is a part of its hash. Any will do."""
PAGE = 256
"""The results of this many consecutive commands are hashed together."""


def remember(session: Session, *seqs: int) -> None:
    session.remember(list(seqs), 2, list(range(len(seqs))), CHAIN, [b"result"] * len(seqs))


def restored(session: Session) -> Session:
    """Returns the session as a node has it that was started from a snapshot."""
    copy = Session(session.last_index)
    copy.restore(session.low, session.high, [list(row) for row in session.done.values()])
    return copy


def test_the_hash_of_a_session_does_not_depend_on_pages_that_were_hashed_and_then_settled() -> None:
    session = Session(1)
    remember(session, 1, PAGE + 44, 2 * PAGE + 88)  # each on a page of its own
    session.hash(NUMBER)

    session.settle(PAGE + 43)  # the first page goes, and the second keeps its result

    assert session.hash(NUMBER) == restored(session).hash(NUMBER)


def test_only_the_pages_with_results_are_hashed_if_command_numbers_are_far_apart() -> None:
    session = Session(1)
    remember(session, 1, 1000 * PAGE)

    assert list(session.changed_pages) == [0, 1000]
    assert session.hash(NUMBER) == restored(session).hash(NUMBER)


@pytest.mark.parametrize("results", [1, 3])
def test_nothing_is_remembered_unless_there_is_one_result_for_each_command(results: int) -> None:
    session = Session(1)
    with pytest.raises(ValueError, match=f"{results} results of 2 commands"):
        session.remember([1, 2], 2, [0, 1], CHAIN, [b""] * results)

    assert (session.done, session.high) == ({}, 0)


def session_with(*groups: list[int], result: bytes = b"result") -> Session:
    session = Session(1)
    for seqs in groups:
        session.remember(seqs, 2, [0] * len(seqs), CHAIN, [result] * len(seqs))
    return session


@pytest.mark.parametrize("seq", [1, 600])
def test_the_hash_of_a_session_covers_its_results(seq: int) -> None:
    assert session_with([seq], result=b"one").hash(NUMBER) != session_with([seq], result=b"two").hash(NUMBER)


def test_a_page_without_results_does_not_change_the_hash_of_a_session() -> None:
    # Only the group of three numbers spans the empty page between 2 and 600.
    assert session_with([1, 2, 600]).hash(NUMBER) == session_with([1, 2], [600]).hash(NUMBER)


@pytest.mark.parametrize(("length", "excess"), [(0, 0), (SHORT_BYTES, 0), (SHORT_BYTES + 1, 1)])
def test_only_the_bytes_of_a_result_above_the_short_length_are_excess(length: int, excess: int) -> None:
    assert session_with([1], result=bytes(length)).excess == excess


def test_a_restored_session_has_the_same_excess() -> None:
    session = session_with([1, 2], result=bytes(SHORT_BYTES + 500))

    assert restored(session).excess == session.excess == 1000


@pytest.mark.parametrize(
    ("groups", "low", "left"),
    [([[5], [2]], 2, [5]), ([[1], [2], [3], [4]], 3, [4]), ([[1, 2]], 1, [2]), ([[8, 10, 11]], 10, [11])],
)
def test_settling_forgets_exactly_the_results_up_to_that_number(groups: list[list[int]], low: int, left: list[int]) -> None:
    session = session_with(*groups)
    session.settle(low)

    assert (session.rows, sorted(session.done)) == (len(left), left)
