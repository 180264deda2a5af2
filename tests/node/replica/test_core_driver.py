"""Tests of how a node restores its protocol core, and passes on the core's output."""

from __future__ import annotations

import random
from unittest.mock import Mock

from raft_solo import THREE, entries

from consensus.raft import RaftCore, records
from node.effects import Effects
from node.kv import KvMachine
from node.replica.core_driver import CoreDriver, restore
from node.replica.snapshot_search import SnapshotSearch
from node.state.state import ReplicatedState
from node.storage.journal import Recovered


def new_core() -> RaftCore:
    return RaftCore("n1", THREE, random.Random(1))


def test_a_core_is_restored_with_the_promises_after_the_damaged_part_of_its_journal() -> None:
    before = [records.hard_state(1, None), (records.ENTRY, entries(1)[0])]
    recovered = Recovered(before, after_damage=[records.promise(3, "n2", (3, 4))])
    view = restore(new_core(), ReplicatedState(KvMachine()), recovered, None)
    assert (view.term, view.voted_for, view.last_index, view.lost_up_to) == (3, "n2", 1, 4)


def test_the_lender_that_the_core_names_is_asked_for_its_snapshot_once() -> None:
    search, other, effects = Mock(spec=SnapshotSearch), Mock(), Effects()
    driver = CoreDriver(new_core(), other, other, other, other, other, other, other, search)
    driver.out.lender = "n3"
    driver.carry_out(5, effects)
    driver.carry_out(6, effects)
    search.ask.assert_called_once_with("n3", 5, effects)
