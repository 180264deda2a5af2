"""Tests of commits that must span several power domains."""

import random

import pytest
from raft_solo import Solo

from consensus.core import RefusalCode, Role
from consensus.raft import RaftCore, Timing
from consensus.raft.membership import Membership, read_texts

TIMING = Timing(commit_domains=2)


class InDomains(Solo):
    """Server n1 of three. Server n2 is in the same power domain as n1, and n3 in another one. A write must be in both domains."""

    def __init__(self, commit: bool = True) -> None:
        super().__init__()
        self.core = RaftCore("n1", self.members, random.Random(1), TIMING, {"n1": "A", "n2": "A", "n3": "B"})
        self.core.recover([], None)
        self.core.start(self.clock, self.out)
        self.take()
        self.lead(commit)

    @property
    def commit(self) -> int:
        return self.core.state.commit_index


def test_a_majority_in_one_domain_does_not_commit() -> None:
    solo = InDomains()
    solo.propose(b"x")
    solo.sync()
    before = solo.commit
    solo.ack("n2", before + 1)
    assert solo.commit == before
    solo.ack("n3", before + 1)
    assert solo.commit == before + 1


def test_while_too_few_domains_answer_the_leader_refuses_writes_and_goes_on_leading() -> None:
    solo = InDomains()
    for _ in range(100):
        solo.later(50_000)
        solo.ack("n2", solo.commit, solo.core.leading.reads.round if solo.core.leading else 0)
    refusal = solo.propose(b"x")
    assert refusal is not None
    assert (refusal.code, refusal.reason) == (
        RefusalCode.NO_QUORUM, "each write must be on disks in 2 power domains, and fewer answer",
    )  # fmt: skip
    solo.ack("n3", solo.commit)
    assert solo.propose(b"x") is None


def test_the_log_says_the_domain_of_later_members_and_fewer_domains_need_fewer() -> None:
    wanted: Membership = read_texts(["n1 voter 10.0.0.1:7101 A", "n2 voter 10.0.0.2:7101 A"])
    assert [member.domain for member in wanted.members] == ["A", "A"]
    solo = InDomains()
    assert solo.core.observe().commit_domains == 2
    solo.core.change_members(wanted, solo.clock, solo.out)
    solo.take()
    for _ in range(4):
        solo.sync()
        for peer in ("n2", "n3"):
            solo.ack(peer, solo.core.state.log.last_index)
    assert solo.core.state.log.membership.voters == ("n1", "n2")
    assert solo.core.observe().commit_domains == 1, "all voters are in one domain now"


def lead_for(solo: Solo, duration: int, acknowledged: dict[str, int]) -> Role:
    """Let these peers answer every heartbeat with these indexes. Returns the server's role after `duration`."""
    for _ in range(duration // TIMING.heartbeat):
        for peer, index in acknowledged.items():
            solo.ack(peer, index)
        solo.later(TIMING.heartbeat)
    return solo.core.role


def with_an_uncommitted_entry() -> InDomains:
    """Returns a leader that has committed entry 1, and has entry 2 on its own disk."""
    solo = InDomains()
    assert solo.propose(b"x") is None
    solo.sync()
    return solo


def test_a_leader_whose_entry_waits_for_a_silent_domain_goes_on_leading_and_commits_it_later() -> None:
    solo = with_an_uncommitted_entry()
    assert lead_for(solo, 7 * TIMING.stall, {"n2": 2}) == Role.LEADER
    assert solo.commit == 1
    solo.ack("n3", 2)
    assert solo.commit == 2


def test_a_leader_steps_down_if_enough_domains_answer_and_still_nothing_is_committed() -> None:
    solo = with_an_uncommitted_entry()
    assert lead_for(solo, 3 * TIMING.stall, {"n2": 2, "n3": 1}) == Role.LEADER
    assert lead_for(solo, 2 * TIMING.heartbeat, {"n2": 2, "n3": 1}) == Role.FOLLOWER


def test_a_domain_that_answers_again_gets_time_to_write_the_waiting_entry() -> None:
    solo = with_an_uncommitted_entry()
    lead_for(solo, 4 * TIMING.stall, {"n2": 2})
    assert lead_for(solo, TIMING.stall, {"n2": 2, "n3": 1}) == Role.LEADER


def test_a_leader_steps_down_if_a_silent_domain_prevents_the_first_commit_of_its_term() -> None:
    """Until that commit it cannot answer reads, so nothing is gained if it stays."""
    solo = InDomains(commit=False)
    assert lead_for(solo, 3 * TIMING.stall, {"n2": 1}) == Role.LEADER
    assert lead_for(solo, 2 * TIMING.heartbeat, {"n2": 1}) == Role.FOLLOWER


def test_a_commit_needs_at_least_one_domain() -> None:
    with pytest.raises(ValueError, match="commit_domains must be at least 1, not 0"):
        Timing(commit_domains=0)
