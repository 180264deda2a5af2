"""Tests of which voters a leader finds too far behind to help it commit."""

from dataclasses import replace
from typing import Any

import pytest

from consensus.core import CoreView
from node.replica.lag import LAP_US, LONGEST_LAP_US, LOOK_US, STOPPED_US, LagWatch

SECOND = 1_000_000


class Leader:
    """n1 leads, and commits with n2. n3 has the whole log at first."""

    def __init__(self, **fields: Any) -> None:
        self.watch, self.now = LagWatch(), 0
        members = ("n1", "n2", "n3")
        self.view = CoreView("n1", "leader", 1, "n1", "n1", 10, 10, 1, 10, members, {"n2": 10, "n3": 10}, False, **fields)
        self.look()

    def look(self, after_us: int = LOOK_US, *, commit: int | None = None, n3: int | None = None) -> bool | None:
        """Let time pass, and return whether n3 is behind."""
        self.now += after_us
        view = self.view
        if commit is not None:
            view.commit_index = view.durable_index = view.last_index = view.match_index["n2"] = commit
        if n3 is not None:
            view.match_index["n3"] = n3
        return self.watch.look(view, self.now).get("n3")


def test_a_single_entry_that_a_voter_lacks_for_long_makes_it_behind() -> None:
    leader = Leader()
    leader.look(commit=11)

    assert leader.look(LAP_US) is False
    assert leader.look(1) is True


def test_a_voter_that_gets_millions_of_entries_in_time_is_not_behind() -> None:
    leader = Leader()

    for millions in range(1, 10):
        assert leader.look(SECOND, commit=(millions + 1) * 1_000_000, n3=millions * 1_000_000) is False


def test_a_voter_counts_again_when_it_finishes_a_lap_in_half_the_time() -> None:
    leader = Leader()
    leader.look(commit=100)
    leader.look(2 * LAP_US, commit=200)

    assert leader.look(commit=300, n3=100) is True
    assert leader.look(LAP_US - 1, commit=400, n3=300) is True
    assert leader.look(LAP_US // 2, commit=500, n3=400) is False


def test_a_voter_counts_at_once_when_it_has_all_that_is_committed() -> None:
    leader = Leader()
    leader.look(commit=100)

    assert leader.look(60 * SECOND) is True
    assert leader.look(1, n3=100) is False


def test_a_lap_that_ends_too_late_between_two_looks_makes_a_voter_behind() -> None:
    leader = Leader()
    leader.look(commit=100)

    assert leader.look(LAP_US + 1, commit=200, n3=100) is True


def test_a_new_leader_counts_a_voter_that_lacks_entries_only_after_a_lap_under_load() -> None:
    leader = Leader()
    leader.view.term, leader.view.match_index["n3"] = 2, 0
    leader.look()

    assert leader.look(commit=20, n3=10) is None
    assert leader.look(commit=30, n3=20) is False


def longest_counted_backlog_us(leader: Leader, percent: int) -> int:
    """Let n3 receive this share of a steady load. Return the most time that it would have needed to catch up while it counted."""
    longest_us = 0
    for look in range(1, 200):
        commit, stored = 10 + 100 * look, 10 + percent * look
        if leader.look(commit=commit, n3=stored) is False:
            longest_us = max(longest_us, (commit - stored) * LOOK_US // percent)
    return longest_us


@pytest.mark.parametrize("percent", [40, 50, 70, 90])
def test_a_voter_that_receives_less_than_the_load_stops_counting_before_its_backlog_is_much_longer_than_a_lap(percent) -> None:
    assert longest_counted_backlog_us(Leader(), percent) < 2 * LAP_US


@pytest.mark.parametrize("percent", [5, 20, 40, 50, 70])
def test_a_new_leader_never_counts_a_voter_that_receives_much_less_than_the_load(percent) -> None:
    leader = Leader()
    leader.view.term = 2  # n3 may have led so far, and so begins with the whole log

    assert longest_counted_backlog_us(leader, percent) == 0


def test_a_burst_that_a_quick_voter_has_yet_to_get_does_not_make_it_behind() -> None:
    leader = Leader()
    leader.look(commit=11)

    assert leader.look(commit=10_000, n3=11) is False


def test_a_voter_that_has_lost_entries_is_behind_at_once() -> None:
    assert Leader().look(1, n3=0) is True


def test_a_voter_with_a_full_disk_is_behind_although_it_lacks_nothing() -> None:
    assert Leader(full=("n3",)).look() is True


def test_a_leader_whose_own_disk_lags_is_behind() -> None:
    leader = Leader()
    leader.view = replace(leader.view, commit_index=11, last_index=11, match_index={"n2": 11, "n3": 11})
    leader.look()

    assert leader.watch.look(leader.view, leader.now + 2 * LAP_US) == {"n1": True, "n2": False, "n3": False}


def test_a_learner_is_not_judged() -> None:
    assert Leader(quorums=(("n1", "n2"),)).look(n3=0) is None


def test_a_new_leader_has_no_verdict_until_the_voter_has_its_log_or_is_late() -> None:
    leader = Leader()
    # The leader does not know yet that entries after 10 are committed.
    leader.view = replace(leader.view, term=2, last_index=100)

    assert leader.look() is None
    assert leader.look(commit=100) is None
    assert leader.look(LAP_US) is True


def test_a_distance_excuses_a_long_lap_but_a_queue_that_grows_with_the_lag_does_not() -> None:
    far, narrow = Leader(round_trips={"n3": 400_000}), Leader(round_trips={"n3": 1_000})
    for leader in (far, narrow):
        leader.look(commit=100)
        leader.view.round_trips["n3"] = 400_000
        leader.look(LAP_US, commit=200, n3=100)

    assert far.look(2 * LAP_US) is False
    assert narrow.look(2 * LAP_US) is True


def test_no_round_trip_excuses_more_than_some_seconds() -> None:
    leader = Leader(round_trips={"n3": 3 * SECOND})
    leader.look(commit=11)

    assert leader.look(LONGEST_LAP_US + 1) is True


def test_disks_that_are_all_slow_excuse_a_long_lap() -> None:
    leader = Leader(sync_time=3 * SECOND)
    leader.look(commit=11)

    assert leader.look(6 * SECOND) is False


def test_the_voters_that_keep_an_entry_from_being_committed_are_behind_however_long_their_syncs_take() -> None:
    leader = Leader(sync_time=60 * SECOND)
    leader.look(60 * SECOND)  # the time in which nothing was written does not count
    leader.view.last_index = leader.view.durable_index = 11
    leader.look()

    assert leader.look(STOPPED_US) is False
    assert leader.watch.look(leader.view, leader.now + 1) == {"n1": False, "n2": True, "n3": True}
    assert leader.look(commit=11, n3=11) is False


def test_the_writes_have_not_stopped_while_each_entry_is_committed_in_time() -> None:
    leader = Leader(sync_time=STOPPED_US)

    for index in range(11, 20):
        leader.view.commit_index = leader.view.durable_index = index
        leader.view.last_index = index + 5
        assert leader.look(1, n3=index) is False
        assert leader.look(STOPPED_US) is False


def test_the_wait_for_an_entry_begins_anew_in_a_new_term() -> None:
    leader = Leader()
    leader.view.last_index = 11
    leader.look()
    leader.view.term = 2

    assert leader.look(2 * STOPPED_US) is None
