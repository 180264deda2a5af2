"""A leader has no more bytes on their way to a follower than the link carries."""

import pytest
from raft_solo import Solo

from consensus.raft.extensions.flow_control import MAX_WINDOW_BYTES, MIN_WINDOW_BYTES, AdaptiveWindow
from consensus.raft.extensions.signs_of_life import Alive
from consensus.raft.messages import AppendEntries, AppendEntriesReply

MS, SECOND = 1000, 1_000_000


def fill(window, *, bytes_per_s, round_trip, rounds):
    """Keeps the window full. Returns how long the last message took."""
    for _ in range(rounds):
        took = max(round_trip, window.bytes * SECOND // bytes_per_s)
        window.sent(1, window.bytes, 0)
        window.arrived(1, took)
    return took


def test_the_window_of_a_wide_link_opens_at_once():
    window = AdaptiveWindow()

    fill(window, bytes_per_s=10**9, round_trip=200, rounds=2)

    assert window.bytes == MAX_WINDOW_BYTES


@pytest.mark.parametrize(("bytes_per_s", "round_trip"), [(250_000, MS), (250_000, SECOND), (2_500_000, MS), (10**7, 100 * MS)])
def test_a_link_is_kept_busy_with_a_short_queue(bytes_per_s, round_trip):
    window = AdaptiveWindow()

    took = fill(window, bytes_per_s=bytes_per_s, round_trip=round_trip, rounds=50)

    assert window.bytes >= bytes_per_s * round_trip // SECOND
    assert took <= 2 * round_trip + 600 * MS  # two of the smallest windows take half a second at 2 Mbit/s


def test_the_window_closes_when_the_link_becomes_narrow():
    window = AdaptiveWindow()
    fill(window, bytes_per_s=10**9, round_trip=200, rounds=2)

    fill(window, bytes_per_s=250_000, round_trip=200, rounds=1)

    assert window.bytes == MIN_WINDOW_BYTES


def test_the_window_opens_again_when_the_link_has_only_become_late():
    window = AdaptiveWindow()
    fill(window, bytes_per_s=10**7, round_trip=200, rounds=5)

    fill(window, bytes_per_s=10**7, round_trip=SECOND, rounds=12)

    assert window.bytes >= 10**7


def leader_with_backlog():
    solo = Solo()
    solo.lead()
    solo.propose(*[bytes(MIN_WINDOW_BYTES // 4)] * 100)
    return solo


def entries_sent_to(solo, peer):
    return sum(len(message.entries) for dest, message in solo.said(AppendEntries) if dest == peer)


def test_a_backlog_waits_at_the_leader():
    solo = leader_with_backlog()

    solo.later(100 * MS)

    assert entries_sent_to(solo, "n2") == 4


def test_entries_that_have_arrived_make_room_although_they_are_not_durable():
    solo = leader_with_backlog()
    solo.quiet()

    solo.later(MS)
    solo.give("n2", Alive(1, received=5, is_receiving=False))

    assert entries_sent_to(solo, "n2") == 96


def test_entries_that_a_restart_has_lost_are_sent_again_although_they_had_arrived():
    solo = leader_with_backlog()
    solo.later(MS)
    solo.give("n2", Alive(1, received=5, is_receiving=False))
    solo.quiet()

    solo.give("n2", AppendEntriesReply(1, False, index=101, hint_index=1, hint_term=1, round=0))

    assert [message.prev_index for dest, message in solo.said(AppendEntries) if dest == "n2"] == [1]
