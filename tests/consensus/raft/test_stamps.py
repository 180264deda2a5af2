"""Servers remember each other's disks, and tell an older copy from the real one."""

import random
from collections.abc import Sequence
from dataclasses import replace
from itertools import count

import pytest
from raft_solo import FIVE, THREE, Solo, entries

from consensus.core import Record, Role
from consensus.raft import RaftCore, Timing
from consensus.raft.extensions.disk_rollback import Readmitted
from consensus.raft.extensions.probes import Echo, Pulse
from consensus.raft.extensions.stamps import KEPT_STARTS
from consensus.raft.messages import PreVoteReply, RequestVote, RequestVoteReply
from consensus.raft.records import HISTORY, Stamp

PULSE_US = 20_000
TIMING = Timing(pulse=PULSE_US)
_seeds = count()


def started(journal: Sequence[Record] = (), members: Sequence[str] = THREE) -> Solo:
    """Returns n1 after a start on this journal. Like a real process, each start has other random numbers."""
    solo = Solo(members, journal, timing=TIMING, seed=next(_seeds))
    solo.sync()
    return solo


def probe(solo: Solo, *stamps: Stamp) -> Stamp | None:
    """Let n2 show these stamps. Returns the stamp in the answer."""
    solo.give("n2", Pulse(0, 0, [], [], 0, 0, 1, [], "", b"", stamps=list(stamps)))
    ((_, echo),) = solo.said(Echo)
    return echo.stamp


def has_forgotten(solo: Solo) -> bool:
    return "n1" in solo.core.observe().rejoining


def with_a_copy() -> tuple[Solo, list[Record]]:
    """Returns a follower with two committed entries, and a copy of its journal."""
    solo = started()
    solo.follow(1, entries(1, 1), commit=2)
    return solo, list(solo.journal)


def get_an_entry(solo: Solo) -> Solo:
    solo.append("n2", 1, 2, 1, entries(1, first=3), commit=3)
    solo.sync()
    return solo


def enter_a_term(solo: Solo) -> Solo:
    solo.append("n3", 2, 2, 1)
    solo.sync()
    return solo


def restart(solo: Solo) -> Solo:
    return started(solo.journal)


@pytest.mark.parametrize("later", [get_an_entry, enter_a_term, restart])
def test_a_copy_lacks_the_stamp_of_a_later_disk(later) -> None:
    solo, copy = with_a_copy()
    stamp = probe(later(solo))

    restored = started(copy)
    answer = probe(restored, stamp)

    assert has_forgotten(restored)
    assert answer is None  # so that the peer keeps its evidence


@pytest.mark.parametrize("later", [get_an_entry, enter_a_term, restart])
def test_an_intact_disk_includes_all_its_stamps(later) -> None:
    solo, _ = with_a_copy()
    first = probe(solo)
    solo = later(solo)
    second = probe(solo)

    again = restart(solo)
    probe(again, first, second)

    assert first != second
    assert not has_forgotten(again)


def test_a_new_installation_lacks_even_a_stamp_from_before_the_first_election() -> None:
    stamp = probe(started())

    fresh = started()
    probe(fresh, stamp)

    assert (stamp.term, stamp.index) == (0, 0)
    assert has_forgotten(fresh)


def test_a_machine_that_is_set_back_with_its_memory_lacks_a_stamp_of_the_same_start() -> None:
    solo, _ = with_a_copy()

    probe(solo, replace(probe(solo), index=3))

    assert has_forgotten(solo)


def test_a_power_cut_that_drops_unsynced_records_takes_back_no_stamp() -> None:
    solo, _ = with_a_copy()
    probe(solo)
    solo.append("n3", 2, 2, 1, entries(2, first=3), commit=3)
    stamps = [probe(solo), probe(solo)]

    again = restart(solo)
    probe(again, *stamps)

    assert again.core.term == 1
    assert not has_forgotten(again)


def test_a_start_gives_out_no_stamp_before_it_is_on_the_disk() -> None:
    assert probe(Solo(timing=TIMING)) is None


def test_after_more_starts_than_are_listed_an_old_stamp_is_judged_by_its_index() -> None:
    solo, _ = with_a_copy()
    stamp = probe(solo)
    for _ in range(KEPT_STARTS + 2):
        solo = restart(solo)

    probe(solo, stamp)
    assert not has_forgotten(solo)

    probe(solo, replace(stamp, index=3))
    assert has_forgotten(solo)


def test_damage_to_the_record_of_a_start_is_no_rollback() -> None:
    solo, before = with_a_copy()
    solo = restart(solo)
    stamp = probe(solo)
    assert solo.journal[len(before)][0] == HISTORY

    core = RaftCore("n1", THREE, random.Random(1), TIMING)
    core.recover_damaged(before, None, [solo.core.promise()])

    assert core.rollback.history.includes(stamp)


def test_a_peer_that_was_down_during_the_rejoining_does_not_cause_another() -> None:
    solo, copy = with_a_copy()
    seen_by_n2 = probe(get_an_entry(solo))
    seen_by_n3 = probe(restart(solo))
    restored = started(copy)
    probe(restored, seen_by_n2)
    nonce = restored.append("n2", 1, 2, 1, entries(1, 1, first=3), commit=4).nonce
    restored.sync()
    restored.give("n2", Readmitted(nonce, 4))

    probe(restored, seen_by_n3)

    assert not has_forgotten(restored)


def test_evidence_that_comes_after_the_election_raises_the_alarm_but_stops_nothing() -> None:
    solo, copy = with_a_copy()
    stamp = probe(get_an_entry(solo))
    restored = started(copy)
    restored.give("n3", RequestVote(2, 2, 1))
    restored.append("n3", 2, 2, 1, entries(2, first=3), commit=3)
    restored.sync()

    probe(restored, stamp)

    assert restored.core.observe().rolled_back_from == 3
    assert not has_forgotten(restored)


# ------------------------------------------------------------------------------------------------------- what peers remember

OF_N2 = Stamp("n2", start=5, term=1, index=9)


def shown(solo: Solo) -> list[Stamp]:
    """Returns the stamps in the server's next probe."""
    solo.quiet()
    solo.later(2 * PULSE_US)
    return solo.said(Pulse)[-1][1].stamps


@pytest.mark.parametrize("journal", ["as written", "rotated"])
def test_an_idle_server_remembers_a_stamp_after_a_power_cut(journal: str) -> None:
    solo = started()
    solo.give("n2", Echo(solo.clock, stamp=OF_N2))
    solo.later(2 * PULSE_US)
    solo.sync()

    again = started(solo.journal if journal == "as written" else solo.core.state_records())

    assert shown(again) == [OF_N2]


def test_a_stamp_is_stored_with_the_next_entry_and_costs_no_write_of_its_own() -> None:
    solo = started()
    solo.follow(1, entries(1))
    ticket = solo.out.ticket

    solo.give("n2", Echo(solo.clock, stamp=OF_N2))
    solo.append("n2", 1, 1, 1, entries(1, first=2))
    solo.sync()
    solo.later(2 * PULSE_US)

    assert solo.out.ticket == ticket + 1
    assert shown(restart(solo)) == [OF_N2]


def test_a_stamp_is_not_replaced_by_the_answer_to_a_probe_that_did_not_show_it() -> None:
    solo = started()
    asked_at = solo.clock
    solo.later(1_000)
    solo.give("n2", Echo(asked_at, stamp=OF_N2))

    solo.give("n2", Echo(asked_at + 500, stamp=Stamp("n2", start=6, term=1, index=2)))

    assert shown(solo) == [OF_N2]


# ------------------------------------------------------------------------------------------------------------- in an election


def test_a_candidate_passes_on_what_its_voters_remember() -> None:
    solo = started(members=FIVE)
    while solo.core.role != Role.PRECANDIDATE:
        solo.expire()

    solo.give("n3", PreVoteReply(1, True, [OF_N2]))
    solo.give("n2", PreVoteReply(1, True))

    assert dict(solo.said(RequestVote))["n2"].stamps == [OF_N2]


def test_a_request_for_votes_with_evidence_gets_no_vote() -> None:
    solo = started()

    solo.give("n3", RequestVote(2, 9, 1, stamps=[replace(OF_N2, member="n1")]))

    assert [reply.granted for _, reply in solo.said(RequestVoteReply)] == [False]


def test_a_pre_vote_with_evidence_ends_the_campaign() -> None:
    solo = started()
    while solo.core.role != Role.PRECANDIDATE:
        solo.expire()

    solo.give("n3", PreVoteReply(1, True, [replace(OF_N2, member="n1")]))

    assert solo.core.role == Role.FOLLOWER
    assert solo.said(RequestVote) == []
