"""Tests of what `BftCore` itself decides: whose messages it reads and which it rejects, what it does with certificates, when it
proposes, and when it must be woken. n2 leads round 1, and n3 leads round 2."""

import random
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from bft_solo import BLOCK, NO_MARKS, Solo

from consensus.bft.block import Block, decode_block, make_block
from consensus.bft.certificates import Checkpoint, CheckpointCertificate, QuorumCertificate, TimeoutCertificate
from consensus.bft.core import INVALID_AT_ONCE, INVALID_EVERY_US, BftCore
from consensus.bft.messages import (
    Batch,
    BatchRequest,
    BlockRequest,
    Blocks,
    Certificates,
    Proposal,
    ReadReply,
    ReadRequest,
    Timeout,
    Vote,
)
from consensus.bft.signing import checkpoint_statement
from consensus.bft.storage import records
from consensus.bft.timing import Timing
from consensus.bft.votes import WINDOW_ROUNDS
from consensus.core import SnapshotMeta

RESEND = NO_MARKS.resend
ASIDE = 7_000
"""An event this long after the start of a round has timers that do not coincide with those of the round."""


def is_heard(solo: Solo, sender: str) -> bool:
    """Whether the core answers a request of `sender`."""
    solo.now.clear()
    solo.give(sender, ReadRequest(1))
    return [dest for dest, message in solo.now if type(message) is ReadReply] == [sender]


def grows_after(solo: Solo, delay: int, count: Callable[[], int]) -> bool:
    """Whether `count` stays the same until exactly `delay` microseconds have passed, and then grows."""
    before = count()
    solo.pass_time(delay - 1)
    early = count()
    solo.pass_time(1)
    return before == early < count()


def fetching_a_state() -> tuple[Solo, SnapshotMeta]:
    """Returns a core that has just requested the state at a checkpoint, and the description of that state."""
    solo = Solo(timing=replace(NO_MARKS, snapshot_bytes=200))
    block = solo.block(solo.genesis, 1, [bytes(300)])
    checkpoint = Checkpoint(block.height, block.round, block.digest, block.index, bytes(32), b"d" * 32, b"r" * 32, 50)
    statement = checkpoint_statement(solo.committee, checkpoint.body())
    signatures = tuple((name, solo.notary.keyring(name).sign(statement)) for name in ("n2", "n3", "n4"))
    solo.give("n2", Certificates(1, solo.qc(block).encode(), b"", b""))
    solo.pass_time(ASIDE)
    solo.give("n2", Certificates(1, b"", b"", CheckpointCertificate(checkpoint, block.encoded, signatures).encode()))
    solo.sync()
    ((_, meta),) = solo.installs
    return solo, meta


def test_only_a_member_of_the_committee_can_have_a_core() -> None:
    solo = Solo()
    with pytest.raises(ValueError, match="'n9' is not among the members"):
        BftCore("n9", solo.committee, solo.keys, random.Random(1))


def test_a_core_has_the_usual_timing_unless_it_is_given_another() -> None:
    solo = Solo()
    assert BftCore("n1", solo.committee, solo.keys, random.Random(1)).timing == Timing()


# ------------------------------------------------------------------------------------------------ whose messages count


@pytest.mark.parametrize(("sender", "heard"), [("n2", True), ("n1", False), ("n9", False)])
def test_only_messages_of_other_members_are_read(sender: str, heard: bool) -> None:
    assert is_heard(Solo(), sender) == heard


def test_a_message_of_an_unknown_type_is_dropped() -> None:
    solo = Solo()
    solo.give("n2", "not a message of this protocol")
    assert solo.now == solo.wait == solo.records == []


def test_a_member_that_sends_too_many_invalid_signatures_is_ignored_for_a_while() -> None:
    solo = Solo()
    forged = replace(solo.timeout("n2", 1, solo.genesis_qc), signature=bytes(64))
    for _ in range(INVALID_AT_ONCE):
        assert is_heard(solo, "n2")
        solo.give("n2", forged)
    solo.pass_time(INVALID_EVERY_US - 1)
    assert not is_heard(solo, "n2")
    assert is_heard(solo, "n3")
    solo.pass_time(1)
    assert is_heard(solo, "n2")


def test_messages_that_are_rejected_without_a_failed_signature_check_do_not_get_their_sender_ignored() -> None:
    solo = Solo()
    for _ in range(2 * INVALID_AT_ONCE):
        solo.give("n2", Vote(solo.committee.epoch + 1, 1, bytes(32), bytes(64)))
    assert solo.core.rejected == {"a vote of another epoch": 2 * INVALID_AT_ONCE}
    assert is_heard(solo, "n2")


# -------------------------------------------------------------------------------------------------------------- timers


def test_a_vote_is_resent_on_time_although_the_round_lasts_longer() -> None:
    solo = Solo()
    solo.chain(1)
    solo.sync()
    assert grows_after(solo, RESEND, lambda: len(solo.said(Vote)))


def test_an_own_batch_is_resent_on_time_whatever_other_timers_expire_before() -> None:
    solo = Solo()
    solo.pass_time(ASIDE)
    solo.propose(b"command")
    assert grows_after(solo, 2 * RESEND, lambda: len(solo.said(Batch, "now")))


def test_the_request_for_a_state_is_repeated_on_time() -> None:
    solo, _ = fetching_a_state()
    assert grows_after(solo, RESEND, lambda: len(solo.installs))


def test_the_request_of_a_read_barrier_is_repeated_on_time() -> None:
    solo = Solo()
    solo.pass_time(ASIDE)
    solo.core.read(1, solo.clock, solo.out)
    solo.take()
    assert grows_after(solo, RESEND, lambda: len(solo.said(ReadRequest, "now")))


# ----------------------------------------------------------------------------------------------- inputs without effect


def test_calling_timeout_before_the_deadline_does_nothing() -> None:
    solo = Solo(timing=replace(NO_MARKS, stall=1000))
    solo.propose(b"its record is not durable yet")
    view, deadline = solo.core.observe(), solo.core.deadline
    solo.core.timeout(deadline - 1, solo.out)
    assert (solo.core.observe(), solo.core.deadline) == (view, deadline)
    assert solo.out.now == solo.out.wait == solo.out.records == []


def test_a_refused_proposal_sends_and_writes_nothing_even_if_a_block_is_due() -> None:
    solo = Solo("n2", timing=replace(NO_MARKS, batch_bytes=10))  # the leader of round 1
    solo.clock += NO_MARKS.idle
    assert solo.propose(bytes(11)) is not None
    assert solo.now == solo.wait == solo.records == []
    assert solo.propose(bytes(10)) is None
    assert solo.wait


def test_resigning_records_the_last_commit_and_resigning_again_writes_nothing() -> None:
    solo = Solo()
    one, two = solo.chain(1, 2)
    solo.give("n2", Certificates(1, solo.qc(two).encode(), b"", b""))
    solo.sync()
    solo.core.resign(solo.clock, solo.out)
    assert solo.out.records == [(records.COMMIT, one.digest)]
    (three,) = solo.chain(3, parent=two)
    solo.give("n2", Certificates(1, solo.qc(three).encode(), b"", b""))
    assert solo.core.observe().facts["committed_round"] == 2
    solo.core.resign(solo.clock, solo.out)
    assert solo.out.records == []


def test_a_snapshot_that_ends_at_the_last_delivered_entry_is_not_installed() -> None:
    solo, meta = fetching_a_state()
    solo.core.snapshot_installed(meta, solo.clock, solo.out)
    solo.take()
    assert solo.core.observe().durable_index == meta.index
    solo.core.snapshot_installed(meta, solo.clock, solo.out)
    assert solo.out.records == []


# ----------------------------------------------------------------------------------------------------------- full disk


@pytest.mark.parametrize(("room", "full"), [(0, ("n1",)), (1, ())])
def test_the_status_names_the_node_as_full_exactly_if_its_disk_has_no_room(room: int, full: tuple[str, ...]) -> None:
    solo = Solo()
    solo.core.disk_space(room, solo.clock, solo.out)
    assert solo.core.observe().full == full


def test_the_batches_of_a_pending_block_are_requested_when_the_disk_has_room_again() -> None:
    solo = Solo()
    solo.core.disk_space(0, solo.clock, solo.out)
    block = solo.block(solo.genesis, 1, [b"command"])
    solo.show(block)
    solo.pass_time(RESEND // 2)
    assert solo.now == []
    solo.core.disk_space(1000, solo.clock, solo.out)
    solo.pass_time(RESEND // 2)
    assert solo.now == [(block.author, BatchRequest(list(block.payload)))]


def test_a_report_of_disk_space_causes_no_requests_if_the_disk_was_not_full() -> None:
    solo = Solo()
    block = solo.genesis
    for round in (1, 2, 3):
        block = solo.block(block, round, [b"still on its way %d" % round])
        solo.show(block)
    solo.core.disk_space(1000, solo.clock, solo.out)
    solo.take()
    assert solo.now == []


# ------------------------------------------------------------------------------------------- checks of received messages


def altered(block: Block, epoch: int, round: int) -> Block:
    """Returns a block like `block`, with an epoch and a round that an honest leader may never choose."""
    return make_block(
        epoch, round, block.height, block.author, block.justify, block.payload,
        block.index, block.weight, block.mark, block.marked, block.standing, block.schedule,
    )  # fmt: skip


def in_round(round: int) -> Solo:
    """Returns a core that has entered `round` because the round before was given up. It has no blocks."""
    solo = Solo()
    solo.give("n2", Certificates(1, b"", solo.tc(round - 1, solo.genesis_qc).encode(), b""))
    assert solo.core.round == round
    return solo


def helped(solo: Solo) -> list[str]:
    """Returns the members to which the core has sent its certificates."""
    return [dest for dest, message in solo.now if type(message) is Certificates]


def assert_rejected(solo: Solo, sender: str, message: Any, reason: str) -> None:
    """Check that a message is rejected for this reason and has no other effect."""
    round = solo.core.round
    solo.give(sender, message)
    assert solo.core.rejected == {reason: 1}
    assert solo.core.round == round
    assert solo.now == solo.wait == solo.records == []


# ----------------------------------------------------------------------------------------------------------- proposals


def test_a_member_cannot_propose_a_block_in_the_name_of_the_leader() -> None:
    solo = Solo()
    block = solo.block(solo.genesis, 1)
    signed_by_n3 = solo.proposal(replace(block, author="n3"))  # the encoded block still names the leader
    assert_rejected(solo, "n3", signed_by_n3, "a proposal whose sender is not the block's author")


def test_a_proposal_of_another_epoch_is_rejected() -> None:
    solo = Solo()
    block = altered(solo.block(solo.genesis, 1), epoch=2, round=1)
    assert_rejected(solo, block.author, solo.proposal(block), "a proposal of another epoch")


@pytest.mark.parametrize("round", [1, 2])
def test_a_proposal_must_be_of_a_later_round_than_its_parent(round: int) -> None:
    solo = Solo()
    block = altered(solo.block(solo.block(solo.genesis, 2), 3, author="n4"), epoch=1, round=round)
    assert_rejected(solo, "n4", solo.proposal(block), "a proposal whose round is not above its parent's")


@pytest.mark.parametrize("given_up", [None, 1, 3])
def test_a_proposal_that_skips_rounds_needs_the_timeout_certificate_of_the_previous_round(given_up: int | None) -> None:
    solo = Solo()
    block = solo.block(solo.genesis, 3)
    tc = solo.tc(given_up, solo.genesis_qc) if given_up else None
    assert_rejected(solo, block.author, solo.proposal(block, tc), "a proposal without a certificate of the previous round")


@pytest.mark.parametrize(
    ("age", "kept", "helps"), [(0, True, False), (1, True, True), (WINDOW_ROUNDS, True, True), (WINDOW_ROUNDS + 1, False, True)]
)
def test_a_late_leader_is_sent_certificates_and_its_block_is_kept_only_within_the_window(
    age: int, kept: bool, helps: bool
) -> None:
    solo = in_round(2 + age)
    block = solo.block(solo.genesis, 2)
    solo.show(block, solo.tc(1, solo.genesis_qc))
    assert (solo.core.tree.get(block.digest) is not None) == kept
    assert helped(solo) == ([block.author] if helps else [])


def test_a_block_that_is_proposed_again_is_not_recorded_again() -> None:
    solo = in_round(2)  # too late to vote for the block
    block = solo.block(solo.genesis, 1)
    solo.show(block)
    assert solo.records
    solo.sync()
    solo.show(block)
    assert solo.records == []


@pytest.mark.parametrize(("room", "kept"), [(0, False), (1000, True)])
def test_a_node_with_many_pending_blocks_keeps_another_proposal_only_if_its_disk_has_room(room: int, kept: bool) -> None:
    solo = Solo()
    blocks = [solo.block(solo.genesis, 1, [b"this batch never arrives"])]
    for round in range(2, 257):
        blocks.append(solo.block(blocks[-1], round))
    solo.give("n2", Certificates(1, solo.qc(blocks[-1]).encode(), b"", b""))
    solo.give("n2", Blocks([block.encoded for block in reversed(blocks)]))
    solo.core.disk_space(room, solo.clock, solo.out)
    proposed = solo.block(blocks[-1], 257)
    solo.show(proposed)
    assert len(solo.core.sync.pending) == len(blocks) + kept


# --------------------------------------------------------------------------------------------------------------- votes


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"epoch": 2}, "a vote of another epoch"),
        ({"block": bytes(31)}, "a vote whose digest or signature has the wrong length"),
        ({"block": bytes(33)}, "a vote whose digest or signature has the wrong length"),
        ({"signature": bytes(63)}, "a vote whose digest or signature has the wrong length"),
        ({"signature": bytes(65)}, "a vote whose digest or signature has the wrong length"),
    ],
)
def test_a_vote_of_another_epoch_or_with_a_field_of_the_wrong_length_is_rejected(change: dict[str, Any], reason: str) -> None:
    solo = Solo()
    vote = solo.vote("n2", solo.block(solo.genesis, 1))
    assert_rejected(solo, "n2", replace(vote, **change), reason)


@pytest.mark.parametrize(("ahead", "counted"), [(WINDOW_ROUNDS, True), (WINDOW_ROUNDS + 1, False)])
def test_votes_for_later_rounds_count_up_to_the_end_of_the_window(ahead: int, counted: bool) -> None:
    solo = Solo()
    block = solo.block(solo.genesis, solo.core.round + ahead)
    for name in ("n2", "n3", "n4"):
        solo.give(name, solo.vote(name, block))
    assert (solo.core.high_qc.block == block.digest) == counted


# ------------------------------------------------------------------------------------------------------------ timeouts


def test_a_timeout_of_another_epoch_is_rejected() -> None:
    solo = Solo()
    assert_rejected(solo, "n2", replace(solo.timeout("n2", 1, solo.genesis_qc), epoch=2), "a timeout of another epoch")


@pytest.mark.parametrize("certified", [1, 2])
def test_the_quorum_certificate_in_a_timeout_must_be_of_an_earlier_round(certified: int) -> None:
    solo = Solo()
    timeout = solo.timeout("n2", 1, solo.qc(solo.block(solo.genesis, certified)))
    assert_rejected(solo, "n2", timeout, "a timeout whose quorum certificate is not of an earlier round")


def test_a_timeout_of_a_later_round_needs_a_certificate_of_the_round_before_it() -> None:
    solo = Solo()
    timeout = solo.timeout("n2", 2, solo.genesis_qc)
    assert_rejected(solo, "n2", timeout, "a timeout without a certificate of the previous round")


def test_timeouts_of_the_current_round_count_without_a_certificate_of_the_round_before() -> None:
    solo = in_round(2)
    for name in ("n2", "n3"):
        solo.give(name, solo.timeout(name, 2, solo.genesis_qc))
    assert [timeout.round for timeout in solo.said(Timeout)] == [2]


def test_the_certificate_in_a_timeout_that_is_counted_already_is_not_verified() -> None:
    solo = in_round(2)
    timeout = solo.timeout("n2", 2, solo.genesis_qc)
    solo.give("n2", timeout)
    verified = solo.keys.verified
    solo.give("n2", replace(timeout, high_qc=solo.qc(solo.block(solo.genesis, 1)).encode()))
    assert solo.keys.verified == verified
    assert not solo.core.rejected


def test_the_signature_of_a_counted_timeout_is_invalid_for_a_later_round() -> None:
    solo = Solo()
    timeout = solo.timeout("n2", 1, solo.genesis_qc)
    solo.give("n2", timeout)
    assert_rejected(solo, "n2", replace(timeout, round=2), "a timeout with an invalid signature")


# -------------------------------------------------------------------------------------------------------- certificates


def test_certificates_of_another_epoch_are_rejected() -> None:
    solo = Solo()
    message = Certificates(2, b"", solo.tc(1, solo.genesis_qc).encode(), b"")
    assert_rejected(solo, "n2", message, "certificates of another epoch")


def test_a_message_with_certificates_need_not_contain_a_checkpoint_even_if_this_node_has_one() -> None:
    solo = Solo(timing=replace(NO_MARKS, snapshot_bytes=200))
    block = solo.block(solo.genesis, 1, [bytes(300)])
    checkpoint = Checkpoint(block.height, block.round, block.digest, block.index, bytes(32), b"d" * 32, b"r" * 32, 50)
    statement = checkpoint_statement(solo.committee, checkpoint.body())
    signatures = tuple((name, solo.notary.keyring(name).sign(statement)) for name in ("n2", "n3", "n4"))
    solo.give("n2", Certificates(1, b"", b"", CheckpointCertificate(checkpoint, block.encoded, signatures).encode()))
    solo.give("n3", Certificates(1, solo.qc(block).encode(), b"", b""))
    assert (solo.core.round, solo.core.observe().certified_snapshot) == (2, block.index)
    assert not solo.core.rejected


# ------------------------------------------------------------------------------------------- acting on certificates

ROUND, IDLE = NO_MARKS.round, NO_MARKS.idle


def tell(solo: Solo, qc: QuorumCertificate | None = None, tc: TimeoutCertificate | None = None) -> None:
    solo.give("n2", Certificates(solo.committee.epoch, qc.encode() if qc else b"", tc.encode() if tc else b"", b""))


def time_left(solo: Solo) -> int:
    """Returns the time until the node gives up its round."""
    return solo.core.pacemaker.deadline - solo.clock


@pytest.mark.parametrize("known", [False, True])
def test_a_certified_block_is_requested_only_if_it_is_missing(known: bool) -> None:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1)
    if known:
        solo.show(one)
    tell(solo, solo.qc(one))
    solo.pass_time(NO_MARKS.resend)
    assert any(type(message) is BlockRequest for _, message in solo.now) == (not known)


@pytest.mark.parametrize(("gave_up", "duration"), [(False, ROUND), (True, 2 * ROUND)])
def test_a_node_waits_longer_after_it_gave_up_a_round_whose_block_was_certified(gave_up: bool, duration: int) -> None:
    solo = Solo("n1")
    if gave_up:
        solo.pass_time(ROUND + IDLE)
    tell(solo, solo.qc(solo.block(solo.genesis, 1)))
    assert (solo.core.round, time_left(solo)) == (2, duration + IDLE)


@pytest.mark.parametrize("old", [1, 2])
def test_a_timeout_certificate_of_a_past_round_changes_neither_the_round_nor_its_deadline(old: int) -> None:
    solo = Solo("n1")
    tell(solo, tc=solo.tc(2, solo.genesis_qc))
    left = time_left(solo)
    tell(solo, tc=solo.tc(old, solo.genesis_qc))
    assert (solo.core.round, time_left(solo), solo.core.pacemaker.view_changes) == (3, left, 1)


@pytest.mark.parametrize(("waiting", "left"), [(False, ROUND + IDLE), (True, ROUND)])
def test_the_next_leader_gets_no_idle_time_while_a_batch_waits(waiting: bool, left: int) -> None:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1)
    solo.show(one)
    if waiting:
        solo.give("n2", Batch("n2", BLOCK, b"a"))
    tell(solo, solo.qc(one))
    assert (solo.core.round, time_left(solo)) == (2, left)


def test_the_next_leader_gets_no_idle_time_while_a_certified_mark_is_not_committed() -> None:
    # A mark is an entry without a batch, so no waiting batch can be the reason for the hurry.
    solo = Solo("n1", timing=replace(NO_MARKS, idle_heights=1))
    (one,) = solo.chain(1)
    assert (one.index, one.payload) == (1, ())
    tell(solo, solo.qc(one))
    assert (solo.core.round, time_left(solo)) == (2, ROUND)


@pytest.mark.parametrize(("rounds_later", "kept"), [(WINDOW_ROUNDS, 1), (WINDOW_ROUNDS + 1, 0)])
def test_an_own_vote_that_becomes_durable_late_counts_only_within_the_window(rounds_later: int, kept: int) -> None:
    solo = Solo("n1")
    solo.chain(1)
    tell(solo, tc=solo.tc(rounds_later, solo.genesis_qc))
    assert solo.core.round == 1 + rounds_later
    solo.sync()
    assert len(solo.core.votes) == kept


# -------------------------------------------------------------------------------------------------- leading a round


def test_a_leader_does_not_propose_in_a_round_that_it_has_given_up() -> None:
    solo = Solo("n2")
    for name in ("n3", "n4"):
        solo.give(name, solo.timeout(name, 1, solo.genesis_qc))
    # Its own timeout is not durable yet, so the round goes on.
    assert (solo.core.round, solo.core.state.safety.timeout_round) == (1, 1)
    assert solo.propose(b"x") is None
    assert solo.said(Proposal) == []


def test_a_proposal_after_a_round_that_was_given_up_contains_the_timeout_certificate() -> None:
    solo = Solo("n3")
    solo.propose(b"x")
    tc = solo.tc(1, solo.genesis_qc).encode()
    solo.give("n1", Certificates(solo.committee.epoch, b"", tc, b""))
    assert [(decode_block(proposal.block).round, proposal.tc) for proposal in solo.said(Proposal)] == [(2, tc)]


def test_a_leader_with_a_full_disk_pauses_and_then_proposes_an_empty_block() -> None:
    solo = Solo("n2")
    solo.core.disk_space(1, solo.clock, solo.out)
    solo.give("n3", Batch("n3", BLOCK, b"x"))
    assert solo.core.ledger.payloads.waiting
    solo.pass_time(solo.timing.idle - 1)
    assert solo.said(Proposal) == []
    solo.pass_time(1)
    assert [decode_block(proposal.block).payload for proposal in solo.said(Proposal)] == [()]


def test_a_leader_with_a_full_disk_does_not_pause_while_entries_wait_to_be_committed() -> None:
    solo = Solo("n3")
    first = solo.block(solo.genesis, 1, [b"x"])
    solo.show(first, payloads=[b"x"])
    solo.core.disk_space(0, solo.clock, solo.out)
    for name in ("n1", "n2", "n4"):
        solo.give(name, solo.vote(name, first))
    assert [decode_block(proposal.block).round for proposal in solo.said(Proposal)] == [2]
