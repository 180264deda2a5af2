"""Planned changes of leadership: a leader hands over to a member with a higher priority, and nothing is lost if that fails."""

from collections.abc import Sequence

import pytest
from raft_solo import Solo, entries

from consensus.core import Out, RefusalCode, Role
from consensus.raft import Timing
from consensus.raft.extensions.leadership_transfer import TimeoutNow
from consensus.raft.extensions.survey import Ping, Pong
from consensus.raft.messages import AppendEntriesReply, PreVote, RequestVote, RequestVoteReply
from consensus.raft.progress import REPLICATE, Progress

TIMING = Timing(settle=1_000_000)


def leader(*, on_battery: bool = False) -> Solo:
    """Returns a leader that has committed its first entry."""
    solo = Solo(timing=TIMING)
    solo.lead()
    if on_battery:
        solo.core.set_priority(0)
    return solo


def beat(solo: Solo, priorities: dict[str, int], full: bool = False) -> None:
    """Let the peers answer heartbeats with these priorities, and let the leader handle its next timeout. They answer its survey,
    too."""
    for peer, priority in priorities.items():
        last = solo.core.state.log.last_index
        solo.give(peer, AppendEntriesReply(solo.core.term, True, last, 0, 0, 0, full, priority))
    solo.expire()
    for peer, ping in solo.said(Ping):
        solo.give(peer, Pong(ping.term, True))


def test_a_leader_on_battery_power_hands_over_at_its_next_heartbeat() -> None:
    solo = leader(on_battery=True)
    beat(solo, {"n2": 0, "n3": 1})
    assert solo.said(TimeoutNow) == [("n3", TimeoutNow(1, 1))]


def test_a_leader_stays_if_no_member_is_better_or_able_to_lead() -> None:
    for priorities, full in (({"n2": 0, "n3": 0}, False), ({"n2": 1, "n3": 1}, True)):
        solo = leader(on_battery=True)
        for _ in range(9):
            beat(solo, priorities, full)
        assert solo.said(TimeoutNow) == []
        assert solo.core.role == Role.LEADER


def test_a_member_with_a_higher_priority_must_first_be_available_for_some_time() -> None:
    solo = leader()
    began = solo.clock
    while not solo.said(TimeoutNow):
        beat(solo, {"n2": 1, "n3": 5})
    assert solo.clock - began >= TIMING.settle
    # A member that was gone for a moment has to wait again.
    solo = leader()
    began = solo.clock
    for _ in range(10):
        beat(solo, {"n2": 1, "n3": 5})
    for _ in range(4):
        beat(solo, {"n2": 1})
    back = solo.clock
    while not solo.said(TimeoutNow):
        beat(solo, {"n2": 1, "n3": 5})
    assert solo.clock - back >= TIMING.settle


def test_proposals_are_refused_during_a_handover_and_accepted_again_if_it_fails() -> None:
    solo = leader(on_battery=True)
    beat(solo, {"n2": 1, "n3": 0})
    refusal = solo.propose(b"x")
    assert refusal is not None
    assert refusal.code == RefusalCode.NO_QUORUM
    began = solo.clock
    while solo.propose(b"x") is not None:
        beat(solo, {"n2": 1, "n3": 0})
    assert solo.clock - began <= TIMING.election + TIMING.heartbeat
    solo.said(TimeoutNow)
    for _ in range(5):
        beat(solo, {"n2": 1, "n3": 0})
    assert solo.said(TimeoutNow) == []  # no other attempt soon


def test_a_follower_takes_over_at_once_when_its_leader_asks() -> None:
    solo = Solo()
    solo.follow(1, entries(1, 1))
    solo.read(7)
    solo.give("n2", TimeoutNow(1, 2))
    assert solo.core.role == Role.CANDIDATE
    assert [token for token, _ in solo.refused] == [7]  # its leader will not answer any more
    assert solo.said(PreVote) == []
    assert solo.said(RequestVote, "wait") == [("n2", RequestVote(2, 2, 1, True)), ("n3", RequestVote(2, 2, 1, True))]


@pytest.mark.parametrize(
    ("sender", "message"),
    [("n3", TimeoutNow(1, 2)), ("n2", TimeoutNow(0, 2)), ("n2", TimeoutNow(1, 3))],
    ids=["sender", "term", "log"],
)
def test_a_follower_ignores_a_request_that_is_not_from_its_leader_or_came_before_the_last_entries(
    sender: str, message: TimeoutNow
) -> None:
    solo = Solo()
    solo.follow(1, entries(1, 1))
    solo.give(sender, message)
    assert (solo.core.role, solo.core.term) == (Role.FOLLOWER, 1)


def test_a_follower_on_battery_power_does_not_take_over() -> None:
    solo = Solo()
    solo.follow(1, entries(1))
    solo.core.set_priority(0)
    solo.give("n2", TimeoutNow(1, 1))
    assert solo.core.role == Role.FOLLOWER


def test_voters_that_still_hear_the_leader_vote_only_in_a_planned_election() -> None:
    for planned in (False, True):
        solo = Solo()
        solo.follow(1, entries(1))
        solo.give("n3", RequestVote(2, 1, 1, planned))
        assert [message.granted for _, message in solo.said(RequestVoteReply)] == [True] * planned


def test_a_leader_that_is_shut_down_asks_a_member_to_take_over() -> None:
    solo = leader()
    solo.give("n3", AppendEntriesReply(1, True, 1, 0, 0, 0, False, 1))
    solo.core.resign(solo.clock, solo.out)
    solo.take()
    assert [message for _, message in solo.said(TimeoutNow)] == [TimeoutNow(1, 1)]
    assert solo.core.role == Role.FOLLOWER


def test_a_leader_that_is_shut_down_asks_nobody_if_no_member_would_take_over() -> None:
    solo = leader()
    beat(solo, {"n2": 0, "n3": 0})
    solo.core.resign(solo.clock, solo.out)
    solo.take()
    assert (solo.said(TimeoutNow), solo.core.role) == ([], Role.FOLLOWER)


def test_a_server_that_has_resigned_reports_a_new_priority_only_after_it_rejoins() -> None:
    solo = Solo()
    solo.follow(1)
    solo.core.resign(solo.clock, solo.out)
    solo.core.set_priority(5)
    assert solo.append("n2", 1, 0, 0) == AppendEntriesReply(1, True, 0, 0, 0, 0, priority=0)
    solo.core.rejoin(solo.clock, solo.out)
    assert solo.append("n2", 1, 0, 0) == AppendEntriesReply(1, True, 0, 0, 0, 0, priority=5)


# ------------------------------------------------------------------------ whom a leader asks to take over, and when

DEFAULTS = Timing()


class Search:
    """The search of leader n1, which has priority 2. Its peers n2 and n3 always answer with the whole log, and could lead."""

    def __init__(self, priorities: Sequence[int], stage: str = "voter") -> None:
        core = Solo([f"n1 {stage}", "n2", "n3"]).core
        core.state.enter_term(1, "n1", 0, Out())
        core.set_priority(2)
        named = dict(zip(("n2", "n3"), priorities, strict=True))
        self.peers = {name: Progress(1, 0, mode=REPLICATE, priority=priority) for name, priority in named.items()}
        core.transfer.begin_term(self.peers)
        self.search = core.transfer.search

    def asked(self, now: int) -> list[str]:
        """Returns the peers that are asked to take over at this time."""
        out = Out()
        for progress in self.peers.values():
            progress.heard = now
        self.search.tick(False, now, out)
        for peer in [peer for peer, message in out.now if type(message) is Ping]:
            self.search.answered(peer)
            self.search.able(peer, now, out)
        return [peer for peer, message in out.now if type(message) is TimeoutNow]


@pytest.mark.parametrize(
    ("priorities", "asked"), [((3, 4), ["n3"]), ((4, 3), ["n2"]), ((3, 3), ["n2"]), ((2, 2), []), ((1, 1), [])]
)
def test_the_first_of_the_best_peers_is_asked_once_it_has_been_better_than_the_leader_for_the_settle_time(
    priorities: tuple[int, int], asked: list[str]
) -> None:
    search = Search(priorities)
    assert search.asked(7) == []
    assert search.asked(7 + DEFAULTS.settle - 1) == []
    assert search.asked(7 + DEFAULTS.settle) == asked


def test_a_leader_that_will_be_removed_asks_even_a_peer_with_a_lower_priority_at_once() -> None:
    assert Search((1, 0), "old").asked(0) == ["n2"]


def test_the_request_is_repeated_for_one_election_timeout_and_then_the_leader_rests() -> None:
    search = Search((1, 0), "old")
    assert search.asked(0) == ["n2"]
    assert search.asked(DEFAULTS.election - 1) == ["n2"]
    assert search.asked(DEFAULTS.election) == []
    assert search.search.successor is None
    assert search.asked(DEFAULTS.election + DEFAULTS.stall - 1) == []
    assert search.asked(DEFAULTS.election + DEFAULTS.stall) == ["n2"]


def test_a_leader_on_battery_power_does_not_wait_for_the_pause_after_earlier_attempts() -> None:
    solo = leader()
    while solo.core.transfer.backoff.until < solo.clock + 4_000_000 or solo.core.transfer.search.successor:
        beat(solo, {"n2": 1, "n3": 5})
    solo.quiet()
    solo.core.set_priority(0)
    beat(solo, {"n2": 1, "n3": 5})
    assert solo.said(TimeoutNow) == [("n3", TimeoutNow(1, 1))]
    # The node checks its power supply again and again. That must not end the pause after an attempt on battery.
    until = solo.core.transfer.backoff.until
    solo.core.set_priority(0)
    assert solo.core.transfer.backoff.until == until > solo.clock
