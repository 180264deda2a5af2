"""Tests of the results that one session remembers (`node.state.sessions`), and of their hash."""

from __future__ import annotations

import pytest
from session_table import CHAIN

from node.state.sessions import Session


def remember(session: Session, *seqs: int) -> None:
    session.remember(list(seqs), 2, list(range(len(seqs))), CHAIN, [b"result"] * len(seqs))


def restored(session: Session) -> Session:
    """Returns the session as a node has it that was started from a snapshot."""
    copy = Session(session.last_index)
    copy.restore(session.low, session.high, [list(row) for row in session.done.values()])
    return copy


def test_the_hash_of_a_session_does_not_depend_on_pages_that_were_hashed_and_then_settled() -> None:
    session = Session(1)
    remember(session, 1, 300, 600)
    session.hash(7)
    session.settle(299)
    assert session.hash(7) == restored(session).hash(7)


def test_only_the_pages_with_results_are_hashed_if_command_numbers_are_far_apart() -> None:
    session = Session(1)
    remember(session, 1, 1000 << 8)
    assert list(session.changed_pages) == [0, 1000]
    assert session.hash(7) == restored(session).hash(7)


@pytest.mark.parametrize("results", [1, 3])
def test_nothing_is_remembered_unless_there_is_one_result_for_each_command(results: int) -> None:
    session = Session(1)
    with pytest.raises(ValueError, match=f"{results} results of 2 commands"):
        session.remember([1, 2], 2, [0, 1], CHAIN, [b""] * results)
    assert (session.done, session.high) == ({}, 0)
