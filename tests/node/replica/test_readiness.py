"""Tests of one node's decision whether writes succeed. `tests/sim/script/test_ready_for_writes.py` has whole clusters."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from consensus.core import CoreAbilities, CoreView
from node.effects import Effects
from node.protocol import Obstacle, TrialWanted
from node.replica.digests import DigestSchedule
from node.replica.readiness import LOOK_US, SILENCE_US, STOPPED_US, Readiness
from node.requests.queries import QueryScheduler
from node.settings import Settings

SECOND = 1_000_000
MEMBERS = ("n1", "n2", "n3")
FOLLOWER = CoreView("n2", "follower", 1, "n1", "n1", 10, 10, 1, 10, MEMBERS, {}, False)
LEADER = replace(FOLLOWER, node="n1", role="leader", domains={"n1": "A", "n2": "B", "n3": "C"})
BFT_MEMBER = replace(FOLLOWER, role="replica", leader="n2", members=(*MEMBERS, "n4"), idle_interval=150_000)


class Node:
    """A node that is ready at first. While time passes, its barriers succeed and its peers answer, unless a test says not."""

    def __init__(self, view: CoreView, **fields: Any) -> None:
        self.view, self.now = replace(view, **fields), 0
        self.absent: list[str] = []
        self.queries, self.digests, self.effects = QueryScheduler(1, LOOK_US, SECOND, 0), DigestSchedule(SECOND), Effects()
        core: Any = SimpleNamespace(change_members=True)
        if view.role == "replica":
            core = SimpleNamespace(absent_members=lambda now: self.absent, quorum_size=3)
        self.readiness = Readiness(Settings(), self.queries, self.digests, CoreAbilities(core))
        assert not self.wait(LOOK_US)

    def wait(self, duration_us: int, *, barriers: bool = True, commits: bool = False) -> str:
        """Let time pass, and return the obstacle."""
        for _ in range(duration_us // LOOK_US):
            self.now += LOOK_US
            self.view.commit_height += commits
            self.view.heard |= {peer: self.now for peer in MEMBERS if peer not in self.absent}
            if barriers:
                self.queries.fresh_at = self.now
            self.readiness.look(self.view, self.now, self.effects)
        return self.readiness.obstacle(self.view, self.now)

    def hear(self, sender: str, message: Obstacle | TrialWanted) -> None:
        self.readiness.receive(sender, message, self.view, self.now)


def test_a_leader_whose_entry_waits_is_not_ready_however_long_the_unfinished_sync_takes() -> None:
    leader = Node(LEADER)
    leader.view.last_index, leader.view.sync_time = 11, 60 * SECOND

    assert not leader.wait(STOPPED_US)
    assert "committed" in leader.wait(LOOK_US)


def test_the_end_of_a_long_hang_hardly_excuses_the_next_one() -> None:
    leader = Node(LEADER)
    leader.view = replace(leader.view, commit_index=11, last_index=12, sync_time=60 * SECOND)

    assert leader.wait(2 * STOPPED_US + SECOND)


def test_a_leader_that_keeps_its_role_without_a_majority_names_the_silent_members() -> None:
    leader = Node(LEADER)
    leader.absent = ["n2", "n3"]

    assert not leader.wait(SILENCE_US, barriers=False)
    assert "n2, n3" in leader.wait(LOOK_US, barriers=False)


@pytest.mark.parametrize("trouble", [{"full": ("n3",)}, {"rejoining": ("n3",)}])
@pytest.mark.parametrize(("commit_domains", "is_ready"), [(2, True), (3, False)])
def test_a_member_that_stores_nothing_is_an_obstacle_at_once_if_its_domain_is_needed(trouble, commit_domains, is_ready) -> None:
    leader = Node(LEADER, commit_domains=commit_domains)
    leader.view = replace(leader.view, **trouble)

    assert (leader.wait(0) == "") is is_ready


def test_a_leader_tells_its_followers_of_an_obstacle_and_once_of_its_end() -> None:
    leader = Node(LEADER)
    leader.view.lacks_space = True
    reason = leader.wait(LOOK_US)
    leader.view.lacks_space = False
    leader.wait(SECOND)

    assert leader.effects.peers == [(peer, Obstacle(text)) for text in (reason, "") for peer in ("n2", "n3")]


def test_a_follower_believes_only_its_leader_and_not_for_ever() -> None:
    follower = Node(FOLLOWER)
    follower.hear("n3", Obstacle("a deposed leader hears nobody"))
    assert not follower.wait(0)

    follower.hear("n1", Obstacle("no space"))
    assert "no space" in follower.wait(0)
    assert not follower.wait(SILENCE_US + LOOK_US)


def test_a_short_election_changes_nothing_and_after_a_long_one_the_leader_must_prove_itself() -> None:
    follower = Node(FOLLOWER)
    follower.view.leader = None
    assert not follower.wait(SILENCE_US, barriers=False)
    assert "no leader" in follower.wait(SECOND, barriers=False)

    follower.view.leader = "n3"
    assert follower.wait(LOOK_US, barriers=False)
    assert not follower.wait(LOOK_US)


@pytest.mark.parametrize("cause", [{"sync_time": 2_200_000}, {"round_trips": {"n1": 2_200_000}}])
@pytest.mark.parametrize(("age_s", "is_ready"), [(3, True), (11, True), (30, False)])
def test_a_node_of_a_slow_cluster_is_ready_between_two_barriers(cause, age_s, is_ready) -> None:
    follower = Node(FOLLOWER, **cause)
    follower.wait(SECOND, commits=True)

    assert (follower.wait(age_s * SECOND, barriers=False) == "") is is_ready


def test_a_slowness_that_is_over_excuses_nothing() -> None:
    follower = Node(FOLLOWER, sync_time=2 * SECOND)
    follower.wait(SECOND, commits=True)
    follower.view.sync_time = 1_000
    follower.wait(LOOK_US)

    assert "barrier" in follower.wait(STOPPED_US + LOOK_US, barriers=False)


def test_a_question_at_a_follower_makes_an_idle_leader_propose_a_digest_entry() -> None:
    follower, leader = Node(FOLLOWER), Node(LEADER)
    leader.digests.compared_index = 10

    follower.readiness.request_trial()
    follower.wait(SECOND)
    ((dest, request),) = follower.effects.peers
    leader.hear("n2", request)
    leader.wait(LOOK_US)

    assert (dest, leader.digests.compared_index) == ("n1", -1)


def test_full_and_failed_bft_members_add_up_although_empty_blocks_are_committed() -> None:
    member = Node(BFT_MEMBER)
    member.hear("n3", Obstacle("words of a liar"))
    member.hear("stranger", Obstacle("the disk is full"))
    assert not member.wait(LOOK_US, commits=True)

    member.absent = ["n4"]
    reason = member.wait(LOOK_US, commits=True)
    assert "n3" in reason
    assert "liar" not in reason


def test_a_bft_member_that_misses_votes_is_ready_while_blocks_are_committed() -> None:
    member = Node(BFT_MEMBER)
    member.absent = ["n3", "n4"]

    assert not member.wait(10 * SECOND, commits=True)
    assert "n3, n4" in member.wait(SILENCE_US + LOOK_US)


def test_a_bft_member_waits_for_the_next_empty_block_as_long_as_is_configured() -> None:
    assert not Node(BFT_MEMBER, idle_interval=60 * SECOND).wait(60 * SECOND)
