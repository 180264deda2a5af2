"""Tests of the steps by which a replica recovers from a damaged journal or from a wrong state."""

from __future__ import annotations

from functools import partial

import pytest
from replica_bench import Bench

from consensus.core import EntryKind
from node.protocol import DigestReport, StateWanted
from node.replica.snapshots import PACE
from node.storage import journal
from node.storage.journal import segment_numbers
from node.storage.segment import VERSION, Header


def damaged() -> Bench:
    """Returns a replica whose journal has lost the entries up to index 5."""
    bench = Bench()
    bench.replica._damaged, bench.core.view.lost_up_to = True, 5
    return bench


def segments(bench: Bench) -> list[int]:
    bench.finish_all()
    return segment_numbers(bench.disk.names(), "journal")


def replaced() -> tuple[Bench, DigestReport]:
    """Returns a replica in quarantine whose state a snapshot of entry 1 has replaced, and the digest of that state."""
    bench = Bench()
    _, report = bench.commit(kind=EntryKind.DIGEST).peers[0]
    bench.replica._repair.begin("diverged", bench.now, bench.replica._effects)
    bench.replica._repair.restore(1, bench.state.snapshot(), bench.state.chain)
    bench.turn()
    return bench, report


def test_a_damaged_segment_is_replaced_once_when_the_lost_entries_are_back() -> None:
    bench = damaged()
    assert bench.record(1).events == []
    assert segments(bench) == [1]
    bench.core.view.lost_up_to = 0
    assert bench.record(2).events == [("healed", {"index": 0})]
    assert segments(bench) == [2]
    assert bench.record(3).events == []
    assert segments(bench) == [2]


@pytest.mark.parametrize(("version", "left"), [(VERSION - 1, [2]), (VERSION, [1])])
def test_a_segment_that_older_programs_can_read_is_replaced_at_the_start(
    version: int, left: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(journal, "Header", partial(Header, version=version))
    assert segments(Bench()) == left


def test_a_damaged_segment_stays_after_a_snapshot_while_entries_are_missing() -> None:
    bench = damaged()
    bench.commit(kind=EntryKind.DIGEST)
    bench.replica.receive_peer("n2", StateWanted(1), bench.now)
    bench.turn()
    assert segments(bench) == [1]
    assert bench.replica.snapshot_index == 1


def test_a_replica_with_a_new_state_asks_the_leader_for_a_comparison_if_it_knows_one() -> None:
    bench, _ = replaced()
    bench.now += PACE
    assert bench.turn().peers == []
    bench.follow("n3")
    bench.now += PACE
    assert bench.turn().peers == [("n3", StateWanted(0))]


def test_a_replica_in_quarantine_takes_no_snapshot_for_a_peer() -> None:
    bench, _ = replaced()
    bench.finish_all()
    bench.replica.receive_peer("n2", StateWanted(1), bench.now)
    assert bench.turn().jobs == []


def test_late_reports_about_a_state_that_has_been_replaced_cause_no_new_quarantine() -> None:
    bench, report = replaced()
    for peer in ("n2", "n3"):
        bench.replica.receive_peer(peer, DigestReport(report.index, bytes(32), report.chain), bench.now)
    assert "n1" not in [fields["node"] for name, fields in bench.turn().events if name == "diverged"]
    assert bench.replica.quarantined == "diverged"


@pytest.mark.parametrize("stopping", [False, True])
def test_a_repaired_replica_stands_for_election_again_unless_it_is_shutting_down(stopping: bool) -> None:
    bench, report = replaced()
    if stopping:
        bench.replica.leave(bench.now)
    bench.replica.receive_peer("n2", report, bench.now)
    assert not bench.replica.quarantined
    assert (("rejoin",) in bench.core.heard) is not stopping
