"""Tests of the oracle (a checker of simulated runs) that compares a Raft node's log after a restart with what was on its disk."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from consensus.core import EntryKind, Record, encode_entry
from consensus.raft import records as raft
from sim.virtual.oracles.oracle import Violation
from sim.virtual.oracles.raft import RaftLog


def log(*terms: int, first: int = 1) -> list[Record]:
    """Returns entries of these terms, from index `first` on."""
    return [(raft.ENTRY, encode_entry(index, term, EntryKind.NOOP, b"")) for index, term in enumerate(terms, first)]


def restart(durable: list[Record], unsynced: list[Record], found: list[Record]) -> None:
    """Let a node lose its power after it has synced some records and only written others, and come back with the log `found`."""
    host: Any = SimpleNamespace(name="n1", healing=False)
    oracle = RaftLog(SimpleNamespace(names=["n1"], first_members=["n1"]))  # type: ignore[arg-type]
    oracle.formatted(host)
    for job, records in enumerate((durable, unsynced)):
        oracle.recorded(host, records)
        oracle.written(host, job)
    oracle.synced(host, 0)
    oracle.went_down(host)
    oracle.recovered(host, found)


def test_a_log_may_have_become_shorter_by_an_unsynced_entry_of_an_earlier_term() -> None:
    """The paper's figure 8: the leader of term 4 replaces entries of term 3 by one of term 2. The disk has no space for more."""
    replacement = log(2, first=2)
    restart(log(1, 3, 3), replacement, [*log(1), *replacement])
    restart(log(1, 3, 3), replacement, log(1, 3, 3))
    restart(log(1, 2, 2), [*log(3, first=2), *log(2, first=2)], log(1, 2))


@pytest.mark.parametrize("unsynced", [[], log(2, first=2), log(3, first=2)], ids=["nothing", "replacement", "repetition"])
def test_a_log_that_lacks_durable_entries_without_a_replacement_is_a_violation(unsynced: list[Record]) -> None:
    with pytest.raises(Violation, match="n1 had entries up to 3 on its disk and comes back with 2"):
        restart(log(1, 3, 3), unsynced, log(1, 3))


def test_an_entry_that_was_replaced_durably_must_not_come_back() -> None:
    with pytest.raises(Violation, match="n1 comes back with another log up to 3 than it had"):
        restart([*log(1, 2, 2), *log(3, 3, first=2)], [], log(1, 2, 2))
