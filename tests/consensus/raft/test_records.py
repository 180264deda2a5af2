"""Tests of how Raft reads its journal when it restarts, and which journals it must reject."""

from collections.abc import Sequence

import pytest
from raft_solo import Solo, entries

from consensus.core import Record
from consensus.raft import records
from consensus.raft.records import BASE, COMMIT, ENTRY, HARD_STATE, replay


def log(*terms: int, first: int = 1) -> list[Record]:
    return [(ENTRY, entry) for entry in entries(*terms, first=first)]


def test_an_empty_journal_gives_the_state_of_a_new_server() -> None:
    replayed = replay([])
    assert (replayed.term, replayed.voted_for, replayed.last_index, replayed.last_term) == (0, None, 0, 0)


def test_the_last_hard_state_counts() -> None:
    replayed = replay([records.hard_state(1, None), records.hard_state(1, "n2"), records.hard_state(4, None)])
    assert (replayed.term, replayed.voted_for) == (4, None)


def test_an_entry_replaces_the_one_at_its_index_and_all_later_ones() -> None:
    replayed = replay([*log(1, 1, 1), *log(2, first=2)])
    assert replayed.terms == [1, 2]
    assert replayed.entries == [entries(1)[0], entries(2, first=2)[0]]


def test_entries_after_a_base_record_stay_only_if_they_continue_its_snapshot() -> None:
    assert replay([*log(1, 1, 2), records.base(2, 1)]).terms == [2]
    assert replay([*log(1, 1, 2), records.base(2, 2)]).terms == []
    assert replay([*log(1, 1, 2), records.base(7, 2)]).last_index == 7
    assert replay([records.base(7, 2), records.base(3, 1)]).base_index == 7


def test_the_highest_recorded_commit_index_counts() -> None:
    assert replay([*log(1, 1), records.commit(2), records.commit(1)]).commit == 2


@pytest.mark.parametrize(
    ("journal", "reason"),
    [
        ([records.hard_state(3, None), records.hard_state(2, None)], "goes back from 3 to 2"),
        ([records.hard_state(3, "n1"), records.hard_state(3, "n2")], "vote of term 3 changes from n1 to n2"),
        ([records.hard_state(3, "n1"), records.hard_state(3, None)], "vote of term 3 changes from n1 to None"),
        (log(1, first=2), "entry 2 follows entry 0: the entries between them are missing"),
        ([records.base(5, 1), *log(1, first=5)], "entry 5 is written again, though a snapshot covers everything up to 5"),
        ([*log(2), *log(1, first=2)], "entry 2 has term 1, but the entry before it has the later term 2"),
        ([records.base(5, 3), *log(2, first=6)], "entry 6 has term 2, but the entry before it has the later term 3"),
        ([*log(1, 1), records.commit(2), *log(2, first=2)], "entry 2 is replaced"),
        ([(99, b"")], "unknown record kind 99"),
        ([(ENTRY, b"short")], "an entry has a header"),
        ([(HARD_STATE, b"x")], "record 0"),
        ([(BASE, b"x")], "record 0"),
        ([(COMMIT, b"")], "record 0"),
        ([(HARD_STATE, bytes(8) + b"\xff")], "record 0"),
    ],
)
def test_a_journal_that_contradicts_itself_is_refused_with_the_record_and_the_reason(journal: list[Record], reason: str) -> None:
    with pytest.raises(ValueError, match=f"journal record.*{reason}|{reason}"):
        replay(journal)


def test_a_restarted_server_has_its_term_its_log_and_the_recorded_commit_index() -> None:
    solo = Solo()
    solo.follow(3, entries(1, 3, 3), commit=2)
    solo.append("n2", 3, 3, 3, entries(3, first=4), commit=2)  # records the commit index in the journal
    solo.sync()
    again = solo.restart()
    assert (again.core.term, again.terms()) == (3, [1, 3, 3, 3])
    assert again.core.state.commit_index == 2
    assert again.committed == entries(1, 3)


def test_entries_that_were_not_synced_are_lost_in_a_power_cut() -> None:
    solo = Solo()
    solo.follow(1, entries(1))
    solo.append("n2", 1, 1, 1, entries(1, first=2))
    assert solo.restart().terms() == [1]


def test_a_recorded_commit_index_beyond_the_log_is_lowered_to_its_end() -> None:
    journal = [records.hard_state(1, None), *((records.ENTRY, entry) for entry in entries(1, 1)), records.commit(9)]
    solo = Solo(journal=journal)
    assert solo.core.state.commit_index == 2
    assert len(solo.committed) == 2


def test_a_journal_with_an_entry_of_a_later_term_than_the_recorded_one_is_refused() -> None:
    with pytest.raises(ValueError, match="ends in term 4"):
        Solo(journal=[records.hard_state(3, None), (records.ENTRY, entries(4)[0])])


def test_a_replayed_log_cannot_continue_a_snapshot_that_ends_before_its_start() -> None:
    with pytest.raises(ValueError, match="the log starts at 6, but the snapshot ends at 4"):
        replay([records.base(5, 1)]).rebase(4, 1)


def written(log: Sequence[bytes]) -> list[Record]:
    return [(records.ENTRY, entry) for entry in log]


def test_committed_entries_may_be_written_again_after_the_log_was_dropped() -> None:
    log = entries(1, 1)
    assert records.replay([*written(log), records.commit(2), records.dropped(0, 0), *written(log)]).entries == log


def test_a_committed_entry_may_be_repeated_in_the_journal_but_not_changed() -> None:
    journal = [*written(entries(1, 1)), records.commit(2)]
    assert records.replay([*journal, *written(entries(1, first=2))]).entries == entries(1, 1)
    with pytest.raises(ValueError, match="entry 2 is replaced"):
        records.replay([*journal, *written(entries(2, first=2))])
