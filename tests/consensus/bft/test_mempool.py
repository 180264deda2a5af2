"""Tests of which batches a node accepts from clients and members, what it writes for them, and when it resends its own.

The node is n1, which leads none of the first three rounds."""

from dataclasses import replace

import pytest
from bft_solo import BLOCK, NO_MARKS, Solo

from consensus.bft.block import batch_digest
from consensus.bft.messages import Batch, Timeout, Vote
from consensus.bft.storage import records
from consensus.bft.storage.payload import OVERHEAD_BYTES
from consensus.core import Refusal, RefusalCode

QUEUE = 2 * (OVERHEAD_BYTES + 100)
LONGEST = 1000
SMALL = replace(NO_MARKS, author_bytes=QUEUE, batch_bytes=LONGEST)


class Checked(Solo):
    """A core with small limits. `checked`: the payloads that it has validated. Only b"bad" is invalid."""

    def __init__(self) -> None:
        self.checked: list[bytes] = []
        super().__init__(timing=SMALL, check=self.check)

    def check(self, kind: int, payload: bytes) -> str | None:
        self.checked.append(payload)
        return "invalid" if payload == b"bad" else None


def send(solo: Solo, sender: str, payload: bytes, author: str | None = None) -> None:
    solo.give(sender, Batch(author or sender, BLOCK, payload))


def stored(solo: Solo, payload: bytes) -> bool:
    return solo.core.ledger.payloads.get(batch_digest(BLOCK, payload)) is not None


def test_a_client_batch_may_have_the_maximum_length_even_if_that_is_more_than_a_queue_holds() -> None:
    solo = Checked()
    assert solo.propose(bytes(LONGEST + 1)) == Refusal(RefusalCode.BUSY, "a payload of 1001 bytes; at most 1000 are allowed")
    assert solo.propose(bytes(LONGEST)) is None
    assert stored(solo, bytes(LONGEST))


@pytest.mark.parametrize("together", [True, False])
@pytest.mark.parametrize(("size", "code"), [(100, None), (101, RefusalCode.BUSY)])
def test_client_batches_may_fill_the_queue_exactly(together: bool, size: int, code: RefusalCode | None) -> None:
    solo, first, second = Checked(), b"a" * 100, b"b" * size
    refusal = solo.propose(first, second) if together else solo.propose(first) or solo.propose(second)
    assert (refusal.code if refusal else None) == code
    assert stored(solo, second) == (code is None)


def test_client_batches_are_refused_if_the_disk_has_no_space_for_all_of_them() -> None:
    solo = Solo()
    solo.core.disk_space(3, solo.clock, solo.out)
    assert solo.propose(b"aa", b"bb") == Refusal(RefusalCode.NO_SPACE, "the disk of n1 has no space for another entry")
    assert solo.records == []


def test_a_client_batch_that_is_stored_already_causes_no_write() -> None:
    solo = Solo()
    solo.propose(b"x")
    ticket = solo.out.ticket
    assert solo.propose(b"x") is None
    assert solo.out.ticket == ticket


@pytest.mark.parametrize("payloads", [(), (b"x",)])
def test_the_leader_loses_its_idle_time_only_if_a_client_batch_waits(payloads: tuple[bytes, ...]) -> None:
    solo = Solo()
    solo.propose(*payloads)
    solo.pass_time(solo.timing.round)
    assert bool(solo.said(Timeout)) == bool(payloads)


def test_an_own_batch_is_resent_when_it_has_waited_for_twice_the_resend_time() -> None:
    solo = Solo()
    solo.propose(b"x")
    solo.pass_time(2 * solo.timing.resend - 1)
    assert len(solo.said(Batch, "now")) == 1
    solo.pass_time(1)
    assert len(solo.said(Batch, "now")) == 2


def test_a_node_without_own_batches_does_not_wake_up_to_resend_them() -> None:
    solo = Solo()
    solo.pass_time(1000)
    solo.chain(1, 2)
    assert solo.core.deadline == solo.clock + solo.timing.resend, "the timer of the new round is the first"


@pytest.mark.parametrize(("size", "accepted"), [(LONGEST, True), (LONGEST + 1, False)])
def test_a_batch_of_a_member_may_have_the_maximum_length(size: int, accepted: bool) -> None:
    solo = Checked()
    send(solo, "n2", bytes(size))
    assert stored(solo, bytes(size)) == accepted
    assert solo.core.rejected == ({} if accepted else {"a batch whose kind or size is not allowed": 1})


@pytest.mark.parametrize(("author", "charged"), [("n3", 1 + OVERHEAD_BYTES), ("n2", 0)])
def test_a_known_batch_is_not_checked_again_and_is_queued_only_for_a_sender_that_is_its_author(author: str, charged: int) -> None:
    solo = Checked()
    send(solo, "n2", b"x")
    send(solo, "n3", b"x", author)
    assert solo.checked == [b"x"]
    assert solo.core.ledger.payloads.charged("n3") == charged


@pytest.mark.parametrize(("sender", "author"), [("n3", "n4"), ("n2", "n2")], ids=["not from its author", "queue is full"])
def test_a_batch_that_is_refused_costs_neither_a_check_nor_disk_space(sender: str, author: str) -> None:
    solo = Checked()
    send(solo, "n2", bytes(QUEUE))
    solo.core.disk_space(1, solo.clock, solo.out)
    send(solo, sender, b"x", author)
    assert solo.checked == [bytes(QUEUE)]
    assert not solo.core.observe().lacks_space


@pytest.mark.parametrize(("later", "accepted"), [(9_999_999, False), (10_000_000, True)])
def test_after_an_invalid_batch_those_of_its_sender_are_ignored_for_ten_seconds(later: int, accepted: bool) -> None:
    solo = Checked()
    send(solo, "n2", b"bad")
    solo.clock += later
    send(solo, "n2", b"x")
    assert stored(solo, b"x") == accepted


@pytest.mark.parametrize(("room", "accepted"), [(1, False), (2, True)])
def test_a_batch_of_a_member_is_stored_only_if_the_disk_has_space_for_it(room: int, accepted: bool) -> None:
    solo = Solo()
    solo.core.disk_space(room, solo.clock, solo.out)
    send(solo, "n2", b"xx")
    assert stored(solo, b"xx") == accepted


def test_a_requested_batch_that_another_member_passes_on_gets_into_no_queue() -> None:
    solo = Solo()
    solo.show(solo.block(solo.genesis, 1, [b"x"]))
    send(solo, "n3", b"x", "n2")
    assert len(solo.said(Vote)) == 1
    assert not solo.core.ledger.payloads.waiting


def test_a_requested_batch_that_a_client_has_sent_meanwhile_brings_the_vote_and_is_written_once() -> None:
    solo = Solo()
    solo.show(solo.block(solo.genesis, 1, [b"x"]))
    solo.propose(b"x")
    send(solo, "n2", b"x")
    assert len(solo.said(Vote)) == 1
    assert [record for record in solo.records if record[0] == records.BATCH] == [records.batch("n1", BLOCK, b"x")]
