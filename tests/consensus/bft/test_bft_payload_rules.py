"""Tests of stored batches: which of them get into a queue, which count as ordered, and when the store is crowded."""

from __future__ import annotations

from bft_chain import committee_of

from consensus.bft.block import batch_digest
from consensus.bft.payload import OVERHEAD, Payloads

BOUND = 1000
DIGEST = batch_digest(1, b"x")


def payloads() -> Payloads:
    return Payloads(committee_of(4), "a", BOUND)


def test_the_store_is_crowded_when_queued_and_fetched_batches_reach_the_bound_of_all_queues() -> None:
    held = payloads()
    held.add("b", 1, bytes(BOUND - OVERHEAD), 0)
    held.add("c", 1, bytes(3 * BOUND - 1), 0, fetched=True)
    assert not held.crowded
    held.add("c", 1, b"x", 0, fetched=True)
    assert held.crowded


def test_a_batch_that_is_fetched_again_gets_into_no_queue() -> None:
    held = payloads()
    for _ in range(2):
        held.add("b", 1, b"x", 0, fetched=True)
    assert not held.waiting


def test_a_late_copy_of_an_ordered_batch_gets_into_no_queue() -> None:
    held = payloads()
    held.add("b", 1, b"x", 0)
    assert not held.is_ordered(DIGEST)
    held.ordered([DIGEST], 1)
    assert held.is_ordered(DIGEST)
    held.add("c", 1, b"x", 0)
    assert not held.waiting


def test_a_batch_that_is_not_stored_is_only_remembered_when_it_is_ordered() -> None:
    held = payloads()
    held.ordered([DIGEST], 1)
    assert held.known(DIGEST)
    assert not held.is_ordered(DIGEST)


def test_a_batch_that_is_twice_in_the_journal_counts_against_one_member_only() -> None:
    held = payloads()
    assert held.restore("b", 1, b"x", 0) == held.restore("c", 1, b"x", 0) == DIGEST
    assert held.charged("b") + held.charged("c") == 1 + OVERHEAD


def test_a_restored_batch_that_was_ordered_and_deleted_is_stored_again_but_not_proposed() -> None:
    held = payloads()
    held.add("b", 1, b"x", 0)
    held.ordered([DIGEST], 1)
    held.forget(1)
    held.restore("b", 1, b"x", 0)
    assert held.get(DIGEST) == ("b", 1, b"x")
    assert not held.waiting
