"""Tests of what `BftCore` itself decides: whose messages it reads, when it must be woken, and which inputs have no effect."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import replace

import pytest
from bft_solo import NO_MARKS, Solo

from consensus.bft import records
from consensus.bft.certificates import Checkpoint, CheckpointCertificate
from consensus.bft.core import INVALID_AT_ONCE, INVALID_EVERY, BftCore
from consensus.bft.messages import Batch, BatchRequest, Certificates, ReadReply, ReadRequest, Vote
from consensus.bft.signing import checkpoint_statement
from consensus.bft.timing import Timing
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
    solo.pass_time(INVALID_EVERY - 1)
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
