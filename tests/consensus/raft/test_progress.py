"""Tests of what a Raft leader sends to a peer that answers slowly."""

from __future__ import annotations

from raft_solo import entries

from consensus.raft.log import Log
from consensus.raft.membership import of_names
from consensus.raft.progress import REPLICATE, SNAPSHOT, Progress


def test_a_peer_gets_no_more_entries_while_it_has_not_acknowledged_the_last_ones_that_are_not_in_memory() -> None:
    """Otherwise a peer with a hanging disk would get entries without limit, because the leader drops old ones from memory."""
    log = Log(of_names(["n1", "n2"]))
    for entry in entries(*[1] * 20):
        log.append(entry, 1)
    peer = Progress(11, 0, match_index=5, mode=REPLICATE)
    log.compact(8)
    assert peer.spans(log, heartbeat=False) == []
    assert peer.spans(log, heartbeat=True) == [(10, 10)]
    peer.matched(8)
    assert peer.spans(log, heartbeat=False) == [(10, 20)]


def test_a_probe_without_entries_is_sent_only_as_a_heartbeat() -> None:
    log = Log(of_names(["n1", "n2"]))
    peer = Progress(1, 0)
    assert peer.spans(log, heartbeat=False) == []
    assert not peer.probing
    assert peer.spans(log, heartbeat=True) == [(0, 0)]
    assert peer.probing


def test_a_peer_that_fetches_a_snapshot_goes_on_with_it_when_its_disk_is_full() -> None:
    peer = Progress(11, 0, match_index=5, mode=SNAPSHOT)
    peer.pause()
    assert peer == Progress(11, 0, match_index=5, mode=SNAPSHOT)
