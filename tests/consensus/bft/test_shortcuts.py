"""Tests of the two ways in which a BFT node saves work: votes that go only to the next leader, and short batches that share a
disk write with the next record."""

from dataclasses import replace

from bft_solo import BLOCK, NO_MARKS, Solo

from consensus.bft.block import Block
from consensus.bft.messages import Batch, Timeout, Vote
from consensus.bft.storage import records

LINGER = 20_000
TIMING = replace(NO_MARKS, linger=LINGER, deferred_bytes=100)
ALL = ["n2", "n3", "n4"]


def receivers(solo: Solo, block: Block) -> list[str]:
    assert not [message for _, message in solo.now if type(message) is Vote], "a vote waits for the disk"
    return [dest for dest, message in solo.wait if type(message) is Vote and message.block == block.digest]


def after_first_entry() -> tuple[Solo, Block]:
    """n1 has voted for a block with an entry. n2 has proposed it, and n3 leads the next round."""
    solo = Solo("n1", timing=TIMING)
    first = solo.block(solo.genesis, 1, [b"first"])
    solo.show(first, payloads=[b"first"])
    solo.sync()
    return solo, first


def test_a_vote_that_commits_nothing_reaches_the_others_if_the_next_leader_is_silent() -> None:
    solo, first = after_first_entry()
    solo.pass_time(LINGER - 1)
    assert receivers(solo, first) == ["n3"]
    solo.pass_time(1)
    assert receivers(solo, first) == ["n3", "n2", "n4"]
    solo.pass_time(3 * LINGER)
    assert len(receivers(solo, first)) == 3


def test_the_others_never_get_that_vote_if_the_next_round_ends_in_time() -> None:
    solo, first = after_first_entry()
    second = solo.block(first, 2)
    solo.show(second)
    solo.sync()
    for name in ("n2", "n3"):
        solo.give(name, solo.vote(name, second))
    assert solo.committed
    assert solo.core.deadline > solo.clock + LINGER, "the node need not wake up for the vote"
    solo.pass_time(2 * LINGER)
    assert receivers(solo, first) == ["n3"]


def test_a_proposal_of_the_next_leader_is_not_enough_because_it_may_have_gone_to_this_node_only() -> None:
    solo, first = after_first_entry()
    solo.show(solo.block(first, 2))
    solo.pass_time(LINGER)
    assert sorted(receivers(solo, first)) == ALL


def test_a_node_that_gives_up_a_round_first_sends_its_vote_to_all() -> None:
    solo, first = after_first_entry()
    for name in ("n3", "n4"):
        solo.give(name, solo.timeout(name, 1, solo.genesis_qc))
    assert [type(message) for dest, message in solo.wait if dest == "n2"] == [Vote, Timeout]
    assert sorted(receivers(solo, first)) == ALL


def test_a_vote_is_not_lost_if_the_next_one_lingers_too() -> None:
    solo, first = after_first_entry()
    rival = solo.block(solo.genesis, 2, [b"first"])
    solo.show(rival, solo.tc(1, solo.genesis_qc))
    assert (sorted(receivers(solo, first)), receivers(solo, rival)) == (ALL, [])  # n1 itself leads the next round


def test_a_vote_that_may_commit_entries_goes_to_all_members_at_once() -> None:
    for payloads in ([], [b"second"]):
        solo, first = after_first_entry()
        second = solo.block(first, 2, payloads)
        solo.show(second, payloads=payloads)
        assert receivers(solo, second) == ALL


def test_a_vote_for_an_empty_block_goes_to_all_members_because_the_next_leader_will_wait() -> None:
    solo = Solo("n1", timing=TIMING)
    (empty,) = solo.chain(1)
    assert receivers(solo, empty) == ALL


def test_the_next_leader_counts_its_own_vote_without_sending_it() -> None:
    solo = Solo("n3", timing=TIMING)
    first = solo.block(solo.genesis, 1, [b"first"])
    solo.show(first, payloads=[b"first"])
    solo.sync()
    for name in ("n1", "n2"):
        solo.give(name, solo.vote(name, first))
    assert (solo.core.round, receivers(solo, first)) == (2, [])


def test_a_short_batch_is_written_with_its_block_and_before_it() -> None:
    solo = Solo("n1", timing=TIMING)
    solo.sync()
    solo.give("n4", Batch("n4", BLOCK, b"short"))
    assert not solo.records
    solo.show(solo.block(solo.genesis, 1, [b"short"]))
    assert [kind for kind, _ in solo.records if kind != records.COMMIT] == [records.BATCH, records.BLOCK, records.SAFETY]


def test_batches_are_written_at_once_when_they_are_too_long_together() -> None:
    solo = Solo("n1", timing=TIMING)
    solo.sync()
    empty = records.batch("n1", BLOCK, b"")
    filling = bytes(TIMING.deferred_bytes - 2 * len(empty[1]) - 1)
    solo.propose(filling, b"x")
    assert not solo.records
    solo.propose(b"")
    written = [record for record in solo.records if record[0] == records.BATCH]
    assert written == [records.batch("n1", BLOCK, payload) for payload in (filling, b"x", b"")]
