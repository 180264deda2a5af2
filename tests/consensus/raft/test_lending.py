"""Tests of elections that only one server can win, because it alone reaches a majority, although it lacks entries."""

import pytest
from raft_solo import FIVE, Solo, entries, snapshot

from consensus.core import UNLIMITED_SPACE, EntryKind, Role, encode_entry
from consensus.raft import records
from consensus.raft.extensions.log_lending import LentEntries
from consensus.raft.messages import AppendEntriesReply, InstallSnapshot, PreVote
from sim.bench.reproduce.comparison import Tolerance
from sim.bench.reproduce.partitions import Case, Experiment


def lonely(*terms: int, commit: int = 0, term: int = 2) -> Solo:
    """Returns a server that has followed n2 in `term`, has entries with these terms, and hears nobody any more."""
    solo = Solo(FIVE)
    solo.follow(term, entries(*terms), commit=commit)
    solo.sync()
    solo.later(2_000_000)
    solo.quiet()
    return solo


def lent_by(solo: Solo) -> list[LentEntries]:
    return [message for _, message in solo.said(LentEntries)]


def test_a_server_lends_the_missing_entries_when_it_refuses_a_pre_vote_and_nobody_has_led_for_long() -> None:
    log = entries(1, 1, 2)
    solo = lonely(1, 1, 2, commit=1)
    solo.give("n3", PreVote(3, 2, 1, 1))
    assert lent_by(solo) == [LentEntries(solo.core.term, 2, 1, log[2:])]
    solo = lonely(1, 1, 3, commit=1, term=3)
    solo.give("n3", PreVote(4, 9, 2, 1))  # this log has other entries after the committed one
    assert lent_by(solo) == [LentEntries(solo.core.term, 1, 1, entries(1, 1, 3)[1:])]


def test_a_server_lends_only_what_follows_the_last_common_entry() -> None:
    """Otherwise the entries that are new might not fit into the message, and nobody could ever be elected."""
    solo = lonely(1, 1, 2, commit=0)
    solo.give("n3", PreVote(3, 9, 1, 0))  # entries 3 to 9 of term 1 exist only on n3
    assert lent_by(solo) == [LentEntries(solo.core.term, 2, 1, entries(1, 1, 2)[2:])]


def test_a_server_lends_nothing_while_it_has_just_heard_a_leader() -> None:
    solo = Solo(FIVE)
    solo.follow(2, entries(1, 1, 2), commit=1)
    solo.later(180_000)
    solo.give("n3", PreVote(3, 2, 1, 1))
    assert lent_by(solo) == []


def test_a_server_takes_a_log_that_ends_later_than_its_own() -> None:
    solo = lonely(1, 2, commit=1)
    solo.give("n3", LentEntries(2, 1, 1, entries(2, 2, 2, first=2)))
    assert solo.terms() == [1, 2, 2, 2]


@pytest.mark.parametrize("terms", [(2,), (2, 2)])
def test_a_server_refuses_a_log_that_does_not_end_later_than_its_own(terms: tuple[int, ...]) -> None:
    solo = lonely(1, 2, 2, commit=1)
    solo.give("n3", LentEntries(2, 1, 1, entries(*terms, first=2)))
    assert solo.terms() == [1, 2, 2]


def test_a_server_refuses_a_log_of_an_earlier_term_than_the_last_one_in_which_it_followed_a_leader() -> None:
    """It may have confirmed its entries to the leader of term 5, which can still commit them."""
    solo = lonely(1, 2, commit=1, term=5)
    solo.give("n3", LentEntries(5, 1, 1, entries(3, 3, first=2)))
    assert solo.terms() == [1, 2]


def test_a_server_takes_entries_of_an_earlier_term_if_they_only_extend_its_log() -> None:
    """Otherwise a server that lacks more than fits into one message could never be elected."""
    solo = lonely(1, 2, commit=1, term=5)
    solo.give("n3", LentEntries(5, 2, 2, entries(2, 2, first=3)))
    assert solo.terms() == [1, 2, 2, 2]


def test_a_server_that_hears_a_leader_or_leads_takes_no_lent_entries() -> None:
    solo = Solo(FIVE)
    solo.follow(2, entries(1, 2), commit=1)
    solo.give("n3", LentEntries(9, 1, 1, entries(9, 9, first=2)))
    assert (solo.terms(), solo.core.term, solo.core.role) == ([1, 2], 2, Role.FOLLOWER)


@pytest.mark.parametrize(
    "message", [LentEntries(2, 1, 1, []), LentEntries(2, 1, 1, [b"?"]), LentEntries(2, 9, 2, entries(2, first=10))]
)
def test_malformed_or_unconnected_entries_are_ignored(message: LentEntries) -> None:
    solo = lonely(1, 2, commit=1)
    solo.give("n3", message)
    assert solo.terms() == [1, 2]


@pytest.mark.medium
@pytest.mark.parametrize("name", ["quorum loss", "constrained election", "chain"])
def test_writes_resume_within_four_election_timeouts_while_one_server_reaches_a_majority(name: str) -> None:
    """The longest election time-out is 240 ms. Without lending, a constrained election lasts until the links are repaired."""
    for seed in range(3):
        case = Case(
            name=name, servers=3 if name == "chain" else 5, seconds=5, published="", downtime_s=Tolerance(0, 1), lending=True
        )
        assert Experiment(case, seed).downtime_s() < 4 * 0.24


def test_a_server_enters_the_later_term_of_a_lender() -> None:
    solo = lonely(1, 2, commit=1)
    solo.give("n3", LentEntries(4, 2, 2, entries(4, first=3)))
    assert (solo.terms(), solo.core.term, solo.core.role) == ([1, 2, 4], 4, Role.FOLLOWER)


@pytest.mark.parametrize(("previous", "lender"), [(1, None), (2, None), (3, "n3")])
def test_a_server_asks_for_the_lenders_snapshot_only_if_the_unconnected_entries_begin_after_its_commit_index(
    previous: int, lender: str | None
) -> None:
    solo = lonely(1, 1, commit=2)
    solo.core.receive("n3", LentEntries(2, previous, 2, entries(2, first=previous + 1)), solo.clock, solo.out)
    assert solo.out.lender == lender


def test_borrowed_entries_are_not_replaced_by_a_longer_log_of_an_earlier_term() -> None:
    solo = Solo()
    solo.give("n2", LentEntries(3, 0, 0, entries(1, 3)))
    solo.give("n3", LentEntries(3, 0, 0, entries(1, 2, 2)))
    assert solo.terms() == [1, 3]


@pytest.mark.parametrize(
    ("previous", "lent", "terms"),
    [(1, (2,), [1, 2]), (1, (2, 2), [1, 2, 2]), (1, (3,), [1]), (1, (4,), [1, 4]), (0, (2, 2), [1]), (0, (4,), [4])],
)
def test_a_server_that_has_lost_entries_borrows_no_log_that_could_take_their_place_for_a_leader_that_counts_on_them(
    previous: int, lent: tuple[int, ...], terms: list[int]
) -> None:
    solo = Solo(journal=[records.hard_state(4, None), (records.ENTRY, entries(1)[0]), records.promise(4, None, (2, 3))])
    solo.give("n2", LentEntries(4, previous, previous, entries(*lent, first=previous + 1)))
    assert solo.terms() == terms


@pytest.mark.parametrize(("room", "terms"), [(UNLIMITED_SPACE, [1]), (1000, []), (0, [])])
def test_a_server_borrows_entries_only_if_its_disk_has_plenty_of_space(room: int, terms: list[int]) -> None:
    solo = Solo()
    solo.core.disk_space(room, solo.clock, solo.out)
    solo.give("n2", LentEntries(1, 0, 0, entries(1)))
    assert solo.terms() == terms


def test_a_lent_snapshot_is_not_acknowledged_to_a_leader_that_may_lack_its_entries() -> None:
    solo = Solo(FIVE)
    solo.follow(3, entries(1, 3))
    solo.core.snapshot_installed(snapshot(4, 2, FIVE), solo.clock, solo.out)  # committed in term 4, of which n2 has not heard
    solo.take()
    assert solo.said(AppendEntriesReply) == []
    solo.give("n2", InstallSnapshot(3, 0, 1, 1, bytes(32), list(FIVE), bytes(32), 1))
    assert [reply.index for _, reply in solo.said(AppendEntriesReply)] == [1]


def lender_of_long_log() -> Solo:
    solo = Solo(FIVE)
    solo.follow(1, [encode_entry(index, 1, EntryKind.BLOCK, bytes(10_000)) for index in range(1, 301)])
    solo.later(2_000_000)
    solo.quiet()
    return solo


def test_repeated_pre_votes_are_not_answered_with_more_entries_than_a_narrow_link_carries() -> None:
    solo = lender_of_long_log()

    for _ in range(40):
        solo.give("n3", PreVote(2, 0, 0))
        solo.later(50_000)

    loans = lent_by(solo)
    assert len(loans) > 1, "a loan may get lost"
    assert sum(len(entry) for loan in loans for entry in loan.entries) < 2_500_000  # a mebibyte each would be 40 MiB


def test_a_borrower_that_keeps_up_gets_longer_loans_without_a_wait() -> None:
    solo = lender_of_long_log()

    lengths = []
    while sum(lengths) < 300:
        solo.give("n3", PreVote(2, sum(lengths), 1 if lengths else 0))
        (loan,) = lent_by(solo)
        lengths.append(len(loan.entries))

    assert lengths[:4] == [6, 13, 26, 52]
