"""Tests of when a leader takes each step of a change of the members, and of what the steps are."""

from __future__ import annotations

import pytest

from consensus.core import EntryKind, Out, Refusal, RefusalCode
from consensus.quorum import is_quorum
from consensus.raft.handover import Backoff, Handover
from consensus.raft.member_change import FAREWELL, MemberChange
from consensus.raft.membership import MOST_MEMBERS, of_names, read_texts
from consensus.raft.persistent import PersistentState
from consensus.raft.progress import REPLICATE, Progress
from consensus.raft.timing import Timing

NOW = 1_000_000
TIMING = Timing()


class Leader:
    """Leader n1. Its log has one entry, with these members, and all peers have acknowledged it."""

    def __init__(self, *members: str, commit: int = 1) -> None:
        self.state = PersistentState("n1", of_names(["n1", "n2", "n3"]))
        self.append(*members)
        self.state.commit_to(commit, Out())
        self.backoff = Backoff(TIMING)
        self.handover = Handover(self.state, TIMING, self.backoff)
        self.change = MemberChange(self.state, TIMING, self.handover)
        names = self.state.log.membership.names
        self.peers = {name: Progress(2, NOW, match_index=1, mode=REPLICATE, priority=1) for name in names if name != "n1"}

    def append(self, *members: str) -> None:
        self.state.append([(EntryKind.MEMBERS, read_texts(members).encode())], NOW, Out())

    def next_step(self, term_start: int = 1, now: int = NOW) -> tuple[str, ...] | None:
        step = self.change.next_step(self.peers, term_start, now)
        return None if step is None else step.texts


def test_no_change_begins_while_the_membership_is_joint_even_if_it_is_committed() -> None:
    refusal = Leader("n1", "n2", "n3 leaving").change.first_step(of_names(["n1"]), 1)
    assert isinstance(refusal, Refusal)
    assert refusal.code == RefusalCode.BUSY


@pytest.mark.parametrize(("commit", "term_start", "step"), [(0, 1, None), (1, 2, None), (1, 1, ("n1", "n2"))])
def test_the_next_step_waits_until_the_last_one_and_an_entry_of_this_leader_are_committed(
    commit: int, term_start: int, step: tuple[str, ...] | None
) -> None:
    assert Leader("n1", "n2", "n3 leaving", commit=commit).next_step(term_start) == step


def test_a_leader_that_will_be_removed_goes_on_with_the_change_only_while_it_cannot_hand_over() -> None:
    leader = Leader("n1 old", "n2", "n3")
    leader.backoff.until = NOW + 1  # as after an attempt that failed
    assert leader.next_step(now=NOW) == ("n1 leaving", "n2", "n3")
    assert leader.next_step(now=NOW + 1) is None


def test_a_change_adds_new_peers_and_keeps_what_is_known_about_the_others() -> None:
    leader = Leader("n1", "n2")
    leader.append("n1", "n2", "n3 new")
    leader.change.update_peers(leader.peers, NOW)
    assert {name: peer.match_index for name, peer in leader.peers.items()} == {"n2": 1, "n3": 0}


def test_a_removed_member_gets_the_log_for_a_fixed_time_from_its_removal() -> None:
    leader = Leader("n1", "n2", "n3 leaving")
    leader.change.update_peers(leader.peers, NOW)
    leader.append("n1", "n2")
    removed_at = NOW + TIMING.election
    end = removed_at + FAREWELL * TIMING.election
    for now, peers in [(removed_at, ["n2", "n3"]), (end, ["n2", "n3"]), (end + 1, ["n2"])]:
        leader.change.update_peers(leader.peers, now)
        assert list(leader.peers) == peers


@pytest.mark.parametrize(
    ("members", "commit", "over"),
    [(["n2", "n3"], 1, True), (["n2", "n3"], 0, False), (["n2", "n3 new"], 1, False), (["n1", "n2"], 1, False)],
)
def test_a_leader_is_removed_only_by_a_finished_and_committed_change_without_it(
    members: list[str], commit: int, over: bool
) -> None:
    assert Leader(*members, commit=commit).change.is_over_for("n1") == over


def test_a_membership_may_have_exactly_the_maximum_number_of_members() -> None:
    names = [f"n{number}" for number in range(MOST_MEMBERS + 1)]
    assert len(of_names(names[1:]).voters) == MOST_MEMBERS
    with pytest.raises(ValueError, match=f"at most {MOST_MEMBERS}"):
        of_names(names)


def test_a_joint_membership_needs_a_majority_of_the_old_voters_and_one_of_the_new_voters() -> None:
    quorums = read_texts(["n1", "n2", "n3 leaving", "n4 joining"]).quorums
    assert is_quorum(quorums, ["n1", "n3", "n4"])
    assert not is_quorum(quorums, ["n1", "n3"])
    assert not is_quorum(quorums, ["n1", "n4"])


@pytest.mark.parametrize(
    ("before", "wanted", "first"),
    [
        (["n1"], "n2 learner", "n2 learner"),
        (["n1", "n2 learner"], "n2 learner", "n2 learner"),
        (["n1", "n2 learner"], "n2", "n2 new"),
        (["n1", "n2 learner"], "n2 voter*2", "n2 new*2"),
        (["n1", "n2 new*3"], "n2", "n2 new"),
    ],
)
def test_a_member_that_does_not_vote_yet_may_become_a_learner_or_a_new_member_with_any_votes(
    before: list[str], wanted: str, first: str
) -> None:
    assert read_texts(before).towards(read_texts(["n1", wanted])).texts == ("n1", first)


def test_a_learner_is_still_a_learner_after_a_change_of_the_voters() -> None:
    last = read_texts(["n1", "n2 joining", "n3 learner"]).following([])
    assert last is not None
    assert last.texts == ("n1", "n2", "n3 learner")


def test_a_change_does_not_wait_for_a_learner_or_for_a_minority_of_the_voters() -> None:
    joint = read_texts(["n1", "n2", "n3 new", "n4 learner"]).following(["n1", "n3"])
    assert joint is not None
    assert joint.texts == ("n1", "n2", "n3 joining", "n4 learner")
