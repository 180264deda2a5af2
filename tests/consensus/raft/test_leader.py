"""Tests of when a Raft leader refuses writes or steps down, and of which messages it sends and which it saves."""

from collections.abc import Sequence

import pytest
from raft_solo import FIVE, THREE, Solo, snapshot

from consensus.core import ENTRY_HEADER_SIZE, EntryKind, RefusalCode, Role, encode_entry
from consensus.raft import Timing
from consensus.raft.extensions.leadership_transfer import TimeoutNow
from consensus.raft.extensions.survey import Ping, Pong
from consensus.raft.member_change import FAREWELL
from consensus.raft.membership import of_names, read_texts
from consensus.raft.messages import AppendEntries, AppendEntriesReply, InstallSnapshot
from consensus.raft.progress import MAX_APPEND_BYTES
from consensus.raft.reads import FREQUENT

TIMING = Timing(retain_bytes=0)
TWO_DOMAINS = Timing(commit_domains=2)
SILENCE = 2 * TIMING.election
"""A peer counts as answering for this long after its last reply."""


def leader(members: Sequence[str] = THREE, timing: Timing = TIMING, commit: bool = True) -> Solo:
    """Returns a leader whose log has one entry. `members` are in text form."""
    solo = Solo(members, timing=timing)
    solo.members = read_texts(members).names
    solo.lead(commit)
    return solo


def reply(solo: Solo, peers: str, index: int, full: bool = False, priority: int = 1) -> None:
    for peer in peers.split():
        solo.give(peer, AppendEntriesReply(solo.core.term, True, index, 0, 0, 0, full, priority))


def write(solo: Solo) -> None:
    assert solo.propose(b"x") is None
    solo.sync()


def change(solo: Solo, *members: str) -> None:
    assert solo.core.change_members(read_texts(members), solo.clock, solo.out) is None
    solo.sync()


def refusal(solo: Solo) -> RefusalCode | None:
    """Proposes an entry. Returns why it is refused, or None."""
    refused = solo.propose(b"x")
    return None if refused is None else refused.code


def goes_on(solo: Solo) -> bool:
    """Handles a timeout that is due. Returns whether the server still leads."""
    assert solo.core.deadline <= solo.clock
    solo.later(0)
    return solo.core.role is Role.LEADER


def receivers(solo: Solo, kind: type = AppendEntries) -> list[str]:
    return sorted(peer for peer, _ in solo.said(kind))


# ------------------------------------------------------------------------------------------------- refusals


@pytest.mark.parametrize(("excess", "code"), [(0, None), (1, RefusalCode.BUSY)])
def test_writes_are_refused_only_while_more_than_the_limit_is_not_committed(excess: int, code: RefusalCode | None) -> None:
    solo = leader(timing=Timing(uncommitted_bytes=100))
    solo.propose(bytes(100 - ENTRY_HEADER_SIZE + excess))
    assert refusal(solo) == code


def test_exactly_the_members_with_full_disks_are_reported() -> None:
    solo = leader()
    reply(solo, "n3", 1, full=True)
    assert solo.core.observe().full == ("n3",)
    solo.core.disk_space(0, solo.clock, solo.out)
    assert solo.core.observe().full == ("n1", "n3")


@pytest.mark.parametrize(("silence", "code"), [(SILENCE, None), (SILENCE + 1, RefusalCode.NO_SPACE)])
def test_the_disk_space_of_a_peer_counts_only_while_it_answers(silence: int, code: RefusalCode | None) -> None:
    solo = leader()
    solo.clock += silence
    reply(solo, "n2", 1, full=True)
    assert refusal(solo) == code


def test_silent_peers_are_not_reported_as_a_lack_of_space_once_no_disk_is_full_any_more() -> None:
    solo = leader()
    reply(solo, "n2", 1, full=True)
    reply(solo, "n2", 1)
    solo.clock += SILENCE + 1
    assert refusal(solo) is None


def test_disks_that_fill_up_before_and_after_a_change_of_the_members_both_count() -> None:
    solo = leader()
    reply(solo, "n2", 1, full=True)
    change(solo, *THREE, "n4 learner")
    reply(solo, "n3", 1, full=True)
    assert refusal(solo) == RefusalCode.NO_SPACE


@pytest.mark.parametrize(
    ("members", "commit"), [(("n1 voter a:1 A", "n2 voter b:1 A", "n3 voter c:1 B"), 1), (THREE, 2)], ids=["in the log", "none"]
)
def test_a_member_is_in_the_power_domain_that_the_log_names_or_else_in_one_of_its_own(
    members: Sequence[str], commit: int
) -> None:
    solo = leader(members, TWO_DOMAINS)
    write(solo)
    solo.ack("n2", 2)
    assert solo.core.state.commit_index == commit


def test_members_without_a_power_domain_do_not_share_one() -> None:
    solo = leader(THREE, Timing(commit_domains=3))
    write(solo)
    solo.ack("n2", 2)
    assert solo.core.state.commit_index == 1
    solo.ack("n3", 2)
    assert solo.core.state.commit_index == 2


@pytest.mark.parametrize(("silence", "code"), [(SILENCE, None), (SILENCE + 1, RefusalCode.NO_QUORUM)])
def test_a_power_domain_counts_only_while_a_voter_in_it_answers(silence: int, code: RefusalCode | None) -> None:
    solo = leader(("n1 voter a:1 A", "n2 voter b:1 A", "n3 voter c:1 B", "n4 learner d:1 B"), TWO_DOMAINS)
    solo.clock += silence
    reply(solo, "n2 n4", 1)
    assert refusal(solo) == code


# -------------------------------------------------------------------------------------------- stepping down


@pytest.mark.parametrize(("silence", "leads"), [(SILENCE, True), (SILENCE + 1, False)])
def test_a_leader_steps_down_after_more_than_two_election_timeouts_without_a_majority(silence: int, leads: bool) -> None:
    solo = leader()
    solo.clock += silence
    assert goes_on(solo) is leads


@pytest.mark.parametrize(("waited", "leads"), [(TIMING.stall, True), (TIMING.stall + 1, False)])
def test_a_leader_steps_down_when_its_disk_stalls_although_its_peers_commit(waited: int, leads: bool) -> None:
    solo = leader()
    solo.propose(b"x")
    solo.clock += waited
    reply(solo, "n2 n3", 2)
    assert goes_on(solo) is leads


def test_a_leader_that_always_has_uncommitted_entries_goes_on_while_it_commits_others() -> None:
    solo = leader()
    write(solo)
    for index in range(2, 8):
        write(solo)
        solo.clock += TIMING.stall
        reply(solo, "n2 n3", index)
        assert goes_on(solo)


@pytest.mark.parametrize(
    ("waited", "full_peers", "complete_peers", "leads"),
    [
        pytest.param(SILENCE, "n5", "n2", False, id="a successor is ready"),
        pytest.param(SILENCE - 1, "n5", "n2", True, id="others may not have reported their disks yet"),
        pytest.param(SILENCE, "n5", "", True, id="no peer has the whole log"),
        pytest.param(SILENCE, "n5", "n5", True, id="only a full peer has the whole log"),
        pytest.param(SILENCE, "n4 n5", "n2", True, id="no majority has space"),
    ],
)
def test_a_leader_with_a_full_disk_steps_down_only_if_another_server_can_take_over(
    waited: int, full_peers: str, complete_peers: str, leads: bool
) -> None:
    solo = leader(FIVE)
    write(solo)
    solo.core.disk_space(0, solo.clock, solo.out)
    solo.clock += waited
    for peer in FIVE[1:]:
        reply(solo, peer, 2 if peer in complete_peers else 1, full=peer in full_peers)
    assert goes_on(solo) is leads


def test_a_leader_hands_over_only_after_it_has_committed_an_entry_of_its_term() -> None:
    solo = leader(FIVE, commit=False)
    solo.core.set_priority(0)
    solo.ack("n2", 1)
    solo.expire()
    assert receivers(solo, Ping) == []
    solo.ack("n3", 1)
    solo.expire()
    solo.give("n2", Pong(1, True))
    assert receivers(solo, TimeoutNow) == ["n2"]


# ----------------------------------------------------------------------------------- changes of the members


def test_a_leader_that_will_be_removed_hands_over_first_although_its_peers_lag_between_two_ticks() -> None:
    solo = leader()
    change(solo, "n2", "n3")
    reply(solo, "n2 n3", 2)
    assert solo.propose(bytes(MAX_APPEND_BYTES)) is None
    solo.sync()
    reply(solo, "n2 n3", 3)
    solo.expire()
    solo.give("n2", Pong(1, True))
    assert receivers(solo, TimeoutNow) == ["n2"]
    assert solo.core.observe().membership == ("n2", "n3", "n1 old")


def leaving_leader() -> Solo:
    """Returns a leader that no longer votes. Entries 4, a write, and 5, its removal, are not committed. Its peers have
    priority 0, so it could not hand over first."""
    solo = leader()
    reply(solo, "n2 n3", 1, priority=0)
    change(solo, "n2", "n3")
    reply(solo, "n2 n3", 2, priority=0)
    solo.later(TIMING.heartbeat)  # n3 has stored the first step only after its commit, so the next one comes with a heartbeat
    write(solo)
    reply(solo, "n2 n3", 3, priority=0)
    solo.sync()
    assert (solo.core.observe().membership, solo.core.state.log.last_index) == (("n2", "n3"), 5)
    return solo


def test_a_leader_goes_on_until_its_removal_is_committed_and_then_steps_down_at_once() -> None:
    solo = leaving_leader()
    reply(solo, "n2 n3", 4, priority=0)
    assert solo.core.deadline > solo.clock
    solo.clock += TIMING.heartbeat
    assert goes_on(solo)
    reply(solo, "n2 n3", 5, priority=0)
    assert not goes_on(solo)


def test_a_read_does_not_delay_the_end_of_a_leader_whose_removal_is_committed() -> None:
    solo = leaving_leader()
    reply(solo, "n2 n3", 5, priority=0)
    solo.read(7)
    assert solo.core.deadline <= solo.clock


def test_power_domains_are_no_reason_for_a_refusal_unless_several_are_needed() -> None:
    solo = leaving_leader()
    solo.clock += SILENCE + 1
    assert refusal(solo) is None


@pytest.mark.parametrize(("commit", "peers"), [(0, ["n2", "n3"]), (1, ["n2"])])
def test_a_new_leader_sends_to_a_removed_member_only_if_the_removal_is_not_committed(commit: int, peers: list[str]) -> None:
    solo = Solo()
    solo.follow(1, [encode_entry(1, 1, EntryKind.MEMBERS, of_names(["n1", "n2"]).encode())], commit=commit)
    solo.lead(commit=False)
    solo.expire()
    assert receivers(solo) == peers


@pytest.mark.parametrize(("excess", "peers"), [(0, ["n2", "n3", "n4"]), (1, ["n2", "n3"])])
def test_a_removed_member_gets_the_log_only_for_a_limited_time(excess: int, peers: list[str]) -> None:
    solo = leader((*THREE, "n4 learner"))
    change(solo, *THREE)
    solo.clock += FAREWELL * TIMING.election + excess
    reply(solo, "n2 n3", 2)
    assert goes_on(solo)
    solo.quiet()
    write(solo)
    assert receivers(solo) == peers


# ---------------------------------------------------------------------------------------------- replication


@pytest.mark.parametrize(("refused", "match_index"), [(1, 0), (2, 1)])
def test_a_peer_that_has_lost_entries_keeps_its_acknowledgements_until_it_refuses_one_of_them(
    refused: int, match_index: int
) -> None:
    solo = leader()
    write(solo)
    write(solo)
    solo.give("n2", AppendEntriesReply(solo.core.term, False, refused, refused - 1, refused - 1, 0, lost=True))
    assert solo.core.observe().match_index["n2"] == match_index


def leader_with_snapshot(index: int) -> Solo:
    """Returns a leader that has dropped its whole log, up to `index`. Peer n2 has never answered; its next entry is 1."""
    solo = leader(commit=False)
    for _ in range(index - 1):
        write(solo)
    solo.ack("n3", index)
    solo.core.snapshot_taken(snapshot(index, solo.core.term), solo.clock, solo.out)
    solo.quiet()
    return solo


@pytest.mark.parametrize("dropped", [1, 2])
def test_a_peer_whose_next_entry_is_dropped_is_offered_a_snapshot_with_the_first_write_only(dropped: int) -> None:
    solo = leader_with_snapshot(dropped)
    write(solo)
    assert receivers(solo, InstallSnapshot) == ["n2"]
    write(solo)
    assert receivers(solo, InstallSnapshot) == []


@pytest.mark.parametrize("fetches", [False, True], ids=["probed", "fetching a snapshot"])
def test_writes_that_do_not_go_to_every_peer_do_not_delay_the_heartbeat(fetches: bool) -> None:
    solo = leader_with_snapshot(2) if fetches else leader(commit=False)
    solo.ack("n3", 1)
    solo.later(TIMING.heartbeat - 1)
    write(solo)
    solo.quiet()
    solo.later(1)
    assert "n2" in receivers(solo, InstallSnapshot if fetches else AppendEntries)


def test_a_peer_that_fetches_a_snapshot_gets_no_entries_even_if_those_it_lacks_are_in_memory() -> None:
    solo = leader(timing=Timing(retain_bytes=ENTRY_HEADER_SIZE + 1), commit=False)
    write(solo)
    write(solo)
    solo.ack("n3", 3)
    solo.core.snapshot_taken(snapshot(3, solo.core.term), solo.clock, solo.out)
    solo.expire()
    assert (receivers(solo, InstallSnapshot), solo.core.observe().first_index) == (["n2"], 3)
    solo.quiet()
    solo.ack("n2", 2)
    write(solo)
    assert receivers(solo) == ["n3"]
    solo.ack("n2", 3)
    assert receivers(solo) == ["n2"]


# ---------------------------------------------------------------------------------------------------- reads


def test_a_read_causes_no_messages_before_the_first_commit_of_the_term() -> None:
    solo = leader(commit=False)
    solo.read(1)
    assert solo.now == []


@pytest.mark.parametrize(("lazy", "peers"), [(False, ["n2", "n3"]), (True, [])])
def test_a_read_during_a_round_waits_for_its_end_and_then_starts_another_unless_it_is_lazy(lazy: bool, peers: list[str]) -> None:
    solo = leader()
    solo.read(1)
    solo.quiet()
    solo.read(2, lazy)
    assert solo.now == []
    solo.ack("n2", 1, read_round=1)
    assert (solo.reads, receivers(solo)) == ([(1, 1)], peers)


def test_a_late_reply_does_not_take_back_the_answer_to_a_read_round() -> None:
    solo = leader(FIVE)
    solo.read(1)
    solo.ack("n2", 1, read_round=1)
    solo.ack("n2", 1, read_round=0)
    solo.ack("n3", 1, read_round=1)
    assert solo.reads == [(1, 1)]


def test_frequent_rounds_go_only_to_the_quickest_peer_even_with_writes_between_them() -> None:
    solo = leader()
    for number in range(1, FREQUENT + 1):
        solo.read(number)
        solo.ack("n3", 1, read_round=number)
    write(solo)
    solo.quiet()
    solo.read(FREQUENT + 1)
    assert receivers(solo) == ["n3"]
