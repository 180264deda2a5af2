"""A server keeps committed entries that the others have lost."""

import random

import pytest
from raft_solo import Solo, entries, snapshot

from consensus.raft import RaftCore
from consensus.raft.extensions.log_lending import LentEntries
from consensus.raft.messages import InstallSnapshot, PreVoteReply


@pytest.mark.parametrize("kept_from", [0, 3], ids=["in memory", "in a snapshot"])
def test_a_server_keeps_its_log_and_stands_aside_if_a_leader_commits_other_entries(kept_from: int) -> None:
    solo = Solo()
    solo.follow(1, entries(1, 1, 1), commit=3)
    solo.core.state.snapshot_taken(snapshot(3, 1), kept_from)
    assert solo.append("n3", 2, 1, 1, entries(2, first=2), commit=1) is None
    assert solo.core.observe().conflict_index == 0  # that leader may be out of date, and never commit its entry
    assert solo.append("n3", 2, 2, 2, commit=2) is None
    assert (solo.core.observe().conflict_index, solo.core.observe().leader) == (2, None)
    solo.quiet()
    solo.give("n3", InstallSnapshot(2, 0, 9, 2, bytes(32), ["n1", "n2", "n3"], bytes(32), 1))
    solo.give("n2", PreVoteReply(3, True))
    solo.later(1_000_000)
    solo.read(7)
    assert (solo.install, solo.now, solo.wait, [token for token, _ in solo.refused]) == (None, [], [], [7])
    assert (solo.core.state.log.last_term, solo.core.state.log.last_index) == (1, 3)


def in_conflict() -> Solo:
    solo = Solo()
    solo.follow(1, entries(1, 1, 1), commit=3)
    solo.append("n3", 2, 2, 2, commit=2)
    solo.sync()
    return solo


@pytest.mark.parametrize("journal", ["as written", "rotated"])
def test_a_conflict_outlasts_a_restart_so_that_no_snapshot_replaces_the_log(journal: str) -> None:
    before = in_conflict()
    solo = before.restart() if journal == "as written" else Solo(journal=before.core.state_records())
    solo.give("n3", InstallSnapshot(2, 0, 9, 2, bytes(32), ["n1", "n2", "n3"], bytes(32), 1))
    solo.give("n3", LentEntries(2, 3, 1, entries(2, first=4)))
    solo.later(1_000_000)
    assert (solo.core.observe().conflict_index, solo.core.observe().commit_index) == (2, 3)
    assert (solo.install, solo.now, solo.wait, solo.terms()) == (None, [], [], [1, 1, 1])


def test_a_conflict_outlasts_damage_to_the_journal_before_it() -> None:
    solo = in_conflict()
    core = RaftCore("n1", solo.members, random.Random(1))
    core.recover_damaged(solo.journal[:2], None, [solo.journal[-1], solo.core.promise()])
    assert core.observe().conflict_index == 2


@pytest.mark.parametrize(("index", "term", "conflict"), [(2, 3, 2), (3, 2, 0), (9, 1, 3), (9, 2, 0), (9, 3, 0)])
def test_an_offered_snapshot_is_compared_with_the_committed_entries(index: int, term: int, conflict: int) -> None:
    solo = Solo()
    solo.follow(2, entries(1, 2, 2), commit=3)
    solo.give("n3", InstallSnapshot(3, 0, index, term, bytes(32), ["n1", "n2", "n3"], bytes(32), 1))
    solo.sync()
    assert solo.restart().core.observe().conflict_index == conflict
    assert bool(solo.install or solo.wait) is not bool(conflict)
