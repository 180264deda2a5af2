"""Signs of life, which wait neither for a disk nor for the end of a long message, and promise nothing."""

from raft_solo import Solo, entries

from consensus.core import RECEIVING_US, Role
from consensus.patience import LONGEST_US
from consensus.raft import Timing
from consensus.raft.extensions.signs_of_life import Alive
from consensus.raft.messages import PreVote

MS, SECOND = 1000, 1_000_000
DEFAULT = Timing()


def follower_that_has_written_for(duration):
    solo = Solo()
    solo.follow(1)
    solo.append("n2", 1, 0, 0, entries(1))
    solo.clock += duration
    return solo


def receive_long_message(solo, sender, duration):
    for _ in range(duration // RECEIVING_US):
        solo.later(RECEIVING_US)
        solo.core.ridethrough_receiving(sender, solo.clock, solo.out)
        solo.take()


def test_a_follower_whose_reply_waits_for_a_slow_disk_says_at_once_that_it_is_alive():
    solo = follower_that_has_written_for(DEFAULT.heartbeat)

    solo.append("n2", 1, 1, 1)

    assert solo.said(Alive, "now") == [("n2", Alive(1, received=1, is_receiving=False))]


def test_a_quick_disk_needs_no_sign_of_life():
    solo = follower_that_has_written_for(MS)

    solo.append("n2", 1, 1, 1)

    assert solo.said(Alive) == []


def test_a_follower_with_a_stalled_disk_falls_silent():
    solo = follower_that_has_written_for(DEFAULT.stall + 1)

    solo.append("n2", 1, 1, 1)

    assert solo.said(Alive) == []


def test_signs_of_life_keep_a_leader_but_commit_nothing_and_confirm_no_read():
    solo = Solo()
    solo.lead()
    solo.propose(b"write")
    solo.sync()
    solo.core.read(7, solo.clock, solo.out)

    for _ in range(20):
        solo.later(DEFAULT.heartbeat)
        solo.give("n2", Alive(1, received=2, is_receiving=False))

    assert solo.core.role == Role.LEADER
    assert solo.core.state.commit_index == 1
    assert solo.reads == []


def test_a_sign_of_life_of_another_term_keeps_no_leader():
    solo = Solo()
    solo.lead()

    for _ in range(20):
        solo.later(DEFAULT.heartbeat)
        solo.give("n2", Alive(0, received=0, is_receiving=False))

    assert solo.core.role != Role.LEADER


def test_a_follower_stays_while_a_long_message_of_its_leader_arrives_and_tells_it_so():
    solo = Solo()
    solo.follow(1)

    receive_long_message(solo, "n2", 3 * SECOND)

    assert solo.said(PreVote) == []
    signs = solo.said(Alive, "now")
    assert {(peer, sign.is_receiving) for peer, sign in signs} == {("n2", True)}
    assert 3 * SECOND // DEFAULT.election < len(signs) <= 3 * SECOND // DEFAULT.heartbeat


def test_a_long_message_of_another_peer_is_no_heartbeat():
    solo = Solo()
    solo.follow(1)

    receive_long_message(solo, "n3", SECOND)

    assert solo.said(PreVote) != []


def test_data_without_end_does_not_replace_heartbeats_for_ever():
    solo = Solo()
    solo.follow(1)

    receive_long_message(solo, "n2", LONGEST_US + SECOND)

    assert solo.said(PreVote) != []


def wait_for_commit(sign):
    solo = Solo()
    solo.lead()
    solo.propose(b"write")
    solo.sync()
    for _ in range(5 * SECOND // DEFAULT.heartbeat):
        solo.later(DEFAULT.heartbeat)
        solo.give("n2", sign)
    return solo.core.role


def test_a_leader_waits_for_a_commit_while_its_entry_is_still_arriving():
    assert wait_for_commit(Alive(1, received=0, is_receiving=True)) == Role.LEADER


def test_a_leader_does_not_wait_for_ever_for_a_follower_that_is_only_alive():
    assert wait_for_commit(Alive(1, received=0, is_receiving=False)) != Role.LEADER


def test_a_leader_hears_a_follower_whose_replies_wait_behind_forwarded_writes():
    solo = Solo()
    solo.lead()

    receive_long_message(solo, "n2", SECOND)

    assert solo.core.role == Role.LEADER
