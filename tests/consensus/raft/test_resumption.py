"""A leader that has stepped down for lack of replies takes up its term again if its followers were only late."""

import pytest
from raft_solo import FIVE, THREE, Solo, snapshot

from consensus.core import EntryKind, RefusalCode, Role
from consensus.raft import Timing
from consensus.raft.extensions.probes import Pulse
from consensus.raft.messages import AppendEntries, AppendEntriesReply, PreVote, PreVoteReply, RequestVote

MS = 1000
TIMING = Timing(pulse=150 * MS)
WRITE = [(EntryKind.BLOCK, b"write")]


def probe(sent_at):
    return Pulse(term=1, sent_at=sent_at, peers=[], round_trips=[], sync=0, busy=0, pace=1, slow=[], replaces="", padding=b"")


def unheard_leader(members=THREE, silence=400 * MS):
    """Returns a server that has led term 1, and has heard nothing since its last write, the entry with index 2."""
    solo = Solo(members, timing=TIMING)
    solo.later(2 * TIMING.election)  # the first deadline is that of the probes, and not of the election timer
    solo.lead()
    solo.give("n2", probe(sent_at=0))
    solo.core.propose(WRITE, solo.clock, solo.out)
    solo.take()
    solo.sync()

    solo.later(silence)
    assert solo.core.role != Role.LEADER
    solo.quiet()
    return solo


def test_meanwhile_it_refuses_writes_and_reads_and_helps_to_elect_another_leader():
    solo = unheard_leader()

    refusal = solo.core.propose(WRITE, solo.clock, solo.out)
    solo.core.read(7, solo.clock, solo.out)
    solo.give("n2", PreVote(2, 2, 1))

    assert refusal.code == RefusalCode.NO_QUORUM
    assert [token for token, _ in solo.refused] == [7]
    assert solo.said(PreVoteReply) == [("n2", PreVoteReply(2, True))]
    assert solo.said(AppendEntries) == []


@pytest.mark.parametrize("silence", [400 * MS, 5000 * MS], ids=["briefly", "for longer than a commit may take"])
def test_a_late_reply_lets_it_lead_the_same_term_and_commit(silence):
    solo = unheard_leader(silence=silence)

    solo.ack("n2", 2)

    assert (solo.core.role, solo.core.term) == (Role.LEADER, 1)
    assert solo.core.state.commit_index == 2
    assert {peer for peer, _ in solo.said(AppendEntries)} == {"n2", "n3"}


def test_it_needs_the_replies_of_a_majority():
    solo = unheard_leader(FIVE)

    solo.ack("n2", 2)
    assert solo.core.role != Role.LEADER

    solo.ack("n3", 2)
    assert solo.core.role == Role.LEADER


def test_a_probe_that_was_long_under_way_lets_it_resume_half_a_round_trip_before_the_replies():
    solo = unheard_leader(silence=950 * MS)

    solo.give("n2", probe(sent_at=150 * MS))

    assert (solo.core.role, solo.core.term) == (Role.LEADER, 1)


def test_a_punctual_probe_does_not_because_the_peer_may_be_unable_to_hear_the_leader():
    solo = unheard_leader(silence=950 * MS)

    solo.give("n2", probe(sent_at=950 * MS))

    assert solo.core.role != Role.LEADER


def test_it_steps_down_again_if_the_replies_never_come():
    solo = unheard_leader(silence=950 * MS)
    solo.give("n2", probe(sent_at=150 * MS))

    solo.later(2000 * MS)

    assert solo.core.role != Role.LEADER


def test_a_read_from_before_the_pause_confirms_no_read_after_it():
    solo = unheard_leader()
    solo.ack("n2", 2)
    old_round = solo.core.leading.reads.round

    solo.core.read(7, solo.clock, solo.out)
    solo.ack("n3", 2, read_round=old_round)

    assert solo.reads == []


def votes_for_another(solo):
    solo.give("n3", RequestVote(2, 2, 1))


def installs_another_log(solo):
    solo.core.snapshot_installed(snapshot(5, 1), solo.clock, solo.out)


def shuts_down(solo):
    solo.core.resign(solo.clock, solo.out)


@pytest.mark.parametrize("event", [votes_for_another, installs_another_log, shuts_down])
def test_the_leadership_is_over_for_good_once_the_server_has_moved_on(event):
    solo = unheard_leader()

    event(solo)
    solo.give("n2", AppendEntriesReply(1, True, 2, 0, 0, 0))
    solo.give("n2", probe(sent_at=MS))

    assert solo.core.role != Role.LEADER


def test_a_restart_ends_it_too():
    solo = unheard_leader().restart()

    solo.ack("n2", 2)

    assert solo.core.role == Role.FOLLOWER
