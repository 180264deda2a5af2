"""Tests of how a replica restores its core, and carries out the core's output."""

from __future__ import annotations

import random

from raft_solo import THREE, entries
from replica_bench import Bench, replica_around

from consensus.raft import RaftCore, records
from node.protocol import StateWanted
from node.replica.snapshots import PACE
from node.storage.journal import Recovered


def test_a_core_is_restored_with_the_promises_after_the_damaged_part_of_its_journal() -> None:
    before = [records.hard_state(1, None), (records.ENTRY, entries(1)[0])]
    recovered = Recovered(before, after_damage=[records.promise(3, "n2", (3, 4))])
    view = replica_around(RaftCore("n1", THREE, random.Random(1)), recovered).view
    assert (view.term, view.voted_for, view.last_index, view.lost_up_to) == (3, "n2", 1, 4)


def test_the_lender_that_the_core_names_is_asked_for_its_snapshot_once() -> None:
    bench = Bench()
    assert bench.core_says(lambda out: setattr(out, "lender", "n3")).peers == [("n3", StateWanted(1))]
    bench.now += PACE  # by now, another request would be sent
    assert bench.core_says(lambda out: None).peers == []
