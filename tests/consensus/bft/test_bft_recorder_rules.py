"""Tests of the recorder: when commits are recorded, which writes are durable, and how much disk space is left."""

from __future__ import annotations

from bft_solo import Solo

from consensus.bft import records
from consensus.bft.block import genesis
from consensus.bft.committee import Committee
from consensus.bft.recorder import Recorder
from consensus.bft.tree import Tree
from consensus.core import UNLIMITED_SPACE, Out

RECORD = records.batch("n1", 1, b"x")


def new_recorder() -> Recorder:
    return Recorder(Tree(genesis(Committee.usual("solo", 1, ("n1", "n2", "n3", "n4")))))


def test_each_commit_is_recorded_once_and_nothing_is_written_without_a_new_one() -> None:
    solo = Solo()
    tree, out = Tree(solo.genesis), Out()
    recorder = Recorder(tree)
    recorder.record(out, 0, RECORD)
    recorder.record(out, 0, RECORD)
    recorder.record_commit(out, 0)
    assert (out.records, out.ticket) == ([RECORD, (records.COMMIT, solo.genesis.digest), RECORD], 2)
    out.records.clear()
    block = solo.block(solo.genesis, 1)
    tree.commit(tree.add(block, tree.root, (), 0))
    recorder.record_commit(out, 0)
    assert (out.records, out.ticket) == ([(records.COMMIT, block.digest)], 3)


def test_only_a_higher_ticket_is_news_and_durable_records_stay_durable() -> None:
    recorder, out = new_recorder(), Out()
    for _ in range(3):
        recorder.record(out, 0, RECORD)
    assert [recorder.persisted(ticket) for ticket in (2, 2, 1)] == [True, False, False]
    assert recorder.durable == 2


def test_the_disk_is_stalled_while_the_oldest_unfinished_write_is_older_than_the_limit() -> None:
    recorder, out = new_recorder(), Out()
    for now in (10, 20, 30):
        recorder.record(out, now, RECORD)
    assert (recorder.stalled(110, 100), recorder.stalled(111, 100)) == (False, True)
    recorder.persisted(2)
    assert (recorder.stalled(130, 100), recorder.stalled(131, 100)) == (False, True)
    recorder.persisted(3)
    assert not recorder.stalled(10_000, 100)


def test_the_space_can_be_used_up_to_the_last_byte() -> None:
    recorder = new_recorder()
    recorder.set_room(10)
    assert recorder.take_room(9)
    assert not recorder.full
    assert recorder.take_room(1)
    assert recorder.full


def test_after_a_batch_that_does_not_fit_smaller_ones_are_refused_until_space_is_reported() -> None:
    recorder = new_recorder()
    recorder.set_room(10)
    assert not recorder.take_room(11)
    assert not recorder.take_room(1)
    recorder.set_room(10)
    assert recorder.take_room(1)


def test_unlimited_space_is_never_used_up() -> None:
    recorder = new_recorder()
    assert all(recorder.take_room(UNLIMITED_SPACE // 2) for _ in range(3))
