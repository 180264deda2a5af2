"""A leader hands over only to a member that could lead, and does so if it cannot reach enough power domains itself."""

import pytest
from core_world import CoreWorld
from raft_solo import Solo

from consensus.core import Role
from consensus.raft import Timing
from consensus.raft.extensions.leadership_transfer import TimeoutNow
from consensus.raft.extensions.survey import Ping, Pong
from consensus.raft.messages import AppendEntriesReply, RequestVote

SECOND = 1_000_000


def led_by_n1(size: int, domains: str = "", **timing: int) -> CoreWorld:
    world = CoreWorld(1, size, Timing(**timing), loss=0, domains=domains)
    world.hold, world.fsync_us, world.delay_us = 0, (100, 500), (100, 500)
    world.hosts["n1"].core.election.deadline = world.hosts["n1"].core.deadline = 0
    world.run(100_000)
    assert world.leader().name == "n1"
    return world


def cut(world: CoreWorld, *links: str) -> None:
    world.cut_links("cut", lambda a, b: f"{a}-{b}" not in links and f"{b}-{a}" not in links)


def committed_of_100(world: CoreWorld) -> int:
    """Try a write every 50 ms."""
    tag = b"load %d" % world.now
    for _ in range(100):
        world.propose(tag)
        world.run(50_000)
    return sum(entry.endswith(tag) for entry in world.committed)


@pytest.mark.parametrize("why", ["battery", "removal", "priority"])
def test_a_hub_keeps_its_term_although_it_would_rather_not_lead(why: str) -> None:
    world = led_by_n1(5, settle=SECOND)
    world.cut_links("hub", lambda a, b: "n1" in (a, b))
    if why == "removal":
        assert world.change_members(["n2", "n3", "n4", "n5"]) is None
    else:
        world.hosts["n1" if why == "battery" else "n2"].core.set_priority(0 if why == "battery" else 2)
    assert committed_of_100(world) == 100
    assert world.elected == [(1, "n1")]
    world.heal()
    world.run(SECOND)
    assert world.leader().name != "n1"


def test_the_best_member_is_passed_over_for_one_that_reaches_a_majority() -> None:
    world = led_by_n1(5, settle=0)
    cut(world, "n2-n3", "n2-n4", "n2-n5")
    world.hosts["n2"].core.set_priority(3)
    world.hosts["n3"].core.set_priority(2)
    assert committed_of_100(world) >= 98
    assert world.elected == [(1, "n1"), (2, "n3")]


def test_a_member_that_becomes_better_during_the_surveys_of_another_is_surveyed_too() -> None:
    world = led_by_n1(5, settle=0)
    world.cut_links("hub", lambda a, b: "n1" in (a, b))
    world.hosts["n2"].core.set_priority(2)
    world.run(SECOND)

    world.hosts["n3"].core.set_priority(3)

    assert committed_of_100(world) == 100
    assert world.elected == [(1, "n1")]


@pytest.mark.parametrize(("domains", "needed"), [("AAB", 2), ("AABBC", 3)])
def test_a_leader_that_is_cut_off_from_a_needed_domain_hands_over_and_is_not_asked_back(domains: str, needed: int) -> None:
    world = led_by_n1(len(domains), domains, commit_domains=needed, settle=SECOND)
    world.hosts["n1"].core.set_priority(2)
    cut(world, f"n1-n{len(domains)}")
    assert committed_of_100(world) >= 90
    assert len(world.elected) == 2


def test_a_leader_makes_way_if_only_the_member_that_it_cannot_reach_could_commit() -> None:
    world = led_by_n1(3, "AAB", commit_domains=2)
    witness = world.hosts["n2"]
    witness.core.resign(world.now, witness.out)
    cut(world, "n1-n3")
    assert committed_of_100(world) >= 80
    assert [name for _, name in world.elected] == ["n1", "n3"]


def test_a_leader_stays_for_the_sake_of_reads_if_a_needed_domain_is_dark() -> None:
    world = led_by_n1(3, "AAB", commit_domains=2)
    world.crash("n3")
    assert committed_of_100(world) == 0
    world.read("n2", 1)
    world.run(100_000)
    assert (world.elected, world.stats["reads"]) == ([(1, "n1")], 1)


def until_asked(solo: Solo, answer: Pong | None) -> int:
    """Let n2 follow the leader until it is asked to take over. Returns how long that took."""
    began = solo.clock
    while not solo.said(TimeoutNow):
        assert solo.core.role == Role.LEADER
        assert solo.clock - began < 20 * SECOND
        solo.give("n2", AppendEntriesReply(solo.core.term, True, solo.core.state.log.last_index, 0, 0, 0))
        solo.expire()
        if solo.said(Ping) and answer is not None:
            solo.give("n2", answer)
    return solo.clock - began


def test_a_member_whose_answers_to_surveys_never_arrive_is_asked_all_the_same() -> None:
    solo = Solo()
    solo.lead()
    solo.core.set_priority(0)
    assert until_asked(solo, None) < 3 * Timing().election


def test_the_pause_after_a_failed_handover_grows_although_the_leader_is_elected_again_each_time() -> None:
    solo, waited = Solo(), []
    solo.core.set_priority(0)
    for _ in range(4):
        solo.lead()
        waited.append(until_asked(solo, Pong(solo.core.term, True)))
        solo.give("n2", RequestVote(solo.core.term + 1, solo.core.state.log.last_index, solo.core.term, True))
        solo.sync()
    assert waited[0] < Timing().election
    assert Timing().stall < waited[2] < waited[3] / 1.5
