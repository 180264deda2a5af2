"""Tests of how a replica reserves disk space (`node.storage.space`, `node.storage.durability_gate`)."""

from __future__ import annotations

import pytest

from node.disk import JOURNAL
from node.effects import Effects
from node.storage.compaction import Compaction
from node.storage.durability_gate import Gate
from node.storage.journal import Journal
from node.storage.segment import Identity
from node.storage.space import Space
from sim.virtual.disk.memory_disk import MemoryDisk

ME = Identity("feed", "n1")


def parts(reserve: int = 4096) -> tuple[Space, Gate, Compaction]:
    disk = MemoryDisk()
    disk.perform(Journal.create_ops(ME, reserve))
    journal, _ = Journal.open(disk, ME, reserve=reserve)
    gate, compaction = Gate(journal, disk), Compaction(ME, disk, None, 0)
    return Space(disk, gate, compaction, 1 << 20), gate, compaction


@pytest.mark.parametrize(("full", "written", "rotates"), [(True, 1024, True), (True, 10, False), (False, 1024, False)])
def test_a_long_journal_is_rotated_if_there_is_no_space_for_a_snapshot(full: bool, written: int, rotates: bool) -> None:
    space, gate, compaction = parts()
    gate.write([(7, bytes(written))], 1, Effects())
    compaction.full = full
    space.ask(0, Effects())
    assert compaction.rotate is rotates


def test_space_for_the_journal_is_not_requested_again_while_a_request_is_in_progress() -> None:
    space, _, _ = parts()
    effects = Effects()
    space.ask(0, effects)
    space.ask(0, effects)
    assert [job.lane for job in effects.jobs] == [JOURNAL]


def test_the_core_is_told_nothing_about_space_until_a_reservation_is_finished() -> None:
    space, gate, compaction = parts()
    effects = Effects()
    compaction.full = True
    gate.reserve(effects)
    assert space.look([], 0, effects) is None
    gate.done(effects.jobs[0].number, effects)
    assert space.look([], 0, effects) == 0


def test_a_journal_without_a_reserve_is_written_and_rotated_without_jobs_that_reserve_space() -> None:
    _, gate, _ = parts(reserve=0)
    effects = Effects()
    gate.reserve(effects)
    assert effects.jobs == []
    gate.write([(7, b"entry")], 1, effects)
    gate.rotate([(7, b"state")], 1, effects)
    assert len(effects.jobs) == 2
    assert not gate.reserving
