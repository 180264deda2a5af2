"""Tests of what a Raft leader sends to one peer: the limits, and how slow and late replies change its view of the peer."""

from dataclasses import replace

import pytest
from raft_solo import entries, snapshot

from consensus.core import ENTRY_HEADER_SIZE, EntryKind, encode_entry
from consensus.raft.log import Log
from consensus.raft.membership import of_names
from consensus.raft.progress import (
    MAX_APPEND_BYTES,
    MAX_INFLIGHT_BYTES,
    PROBE,
    REPLICATE,
    SNAPSHOT,
    Mode,
    Progress,
    keep_for_fetchers,
)


def test_a_peer_gets_no_more_entries_while_it_has_not_acknowledged_the_last_ones_that_are_not_in_memory() -> None:
    """Otherwise a peer with a hanging disk would get entries without limit, because the leader drops old ones from memory."""
    log = Log(of_names(["n1", "n2"]))
    for entry in entries(*[1] * 20):
        log.append(entry, 1)
    peer = Progress(11, 0, match_index=5, mode=REPLICATE)
    log.compact(8)
    assert peer.spans(log, heartbeat=False, now=0) == []
    assert peer.spans(log, heartbeat=True, now=0) == [(10, 10)]
    peer.matched(8)
    assert peer.spans(log, heartbeat=False, now=0) == [(10, 20)]


def test_a_probe_without_entries_is_sent_only_as_a_heartbeat() -> None:
    log = Log(of_names(["n1", "n2"]))
    peer = Progress(1, 0)
    assert peer.spans(log, heartbeat=False, now=0) == []
    assert not peer.probing
    assert peer.spans(log, heartbeat=True, now=0) == [(0, 0)]
    assert peer.probing


def test_a_peer_that_fetches_a_snapshot_goes_on_with_it_when_its_disk_is_full() -> None:
    peer = Progress(11, 0, match_index=5, mode=SNAPSHOT)
    peer.pause()
    assert peer == Progress(11, 0, match_index=5, mode=SNAPSHOT)


def log_of(count: int, size: int = 100) -> Log:
    """Returns a log with `count` entries of `size` bytes. They are all the same object, which saves memory."""
    log = Log(of_names(["n1", "n2"]))
    entry = encode_entry(1, 1, EntryKind.BLOCK, bytes(size - ENTRY_HEADER_SIZE))
    for _ in range(count):
        log.append(entry, 1)
    return log


@pytest.mark.parametrize(
    ("last", "heartbeat", "spans"), [(5, False, []), (5, True, [(5, 5)]), (7, False, [(5, 7)]), (7, True, [(5, 7)])]
)
def test_an_empty_message_is_sent_only_as_a_heartbeat_and_only_if_there_are_no_entries_to_send(
    last: int, heartbeat: bool, spans: list[tuple[int, int]]
) -> None:
    assert Progress(6, 0, 5, REPLICATE).spans(log_of(last), heartbeat, now=0) == spans


def test_sending_stops_when_exactly_the_maximum_of_bytes_is_not_acknowledged() -> None:
    most = MAX_INFLIGHT_BYTES // MAX_APPEND_BYTES
    peer, log = Progress(1, 0, 0, REPLICATE), log_of(most + 2, MAX_APPEND_BYTES)
    peer.window.bytes = 2 * MAX_INFLIGHT_BYTES
    spans = [span for _ in range(most) for span in peer.spans(log, heartbeat=False, now=0)]
    assert spans == [(index, index + 1) for index in range(most)]


def test_a_peer_that_is_far_behind_gets_its_entries_in_bursts() -> None:
    peer, log = Progress(1, 0, 0, REPLICATE), log_of(5, MAX_APPEND_BYTES)
    assert [peer.spans(log, heartbeat=False, now=0) for _ in range(4)] == [[(0, 1), (1, 2)], [(2, 3), (3, 4)], [(4, 5)], []]


@pytest.mark.parametrize(("lacks", "near"), [(MAX_APPEND_BYTES, True), (MAX_APPEND_BYTES + 1, False)])
def test_a_peer_is_near_if_what_it_lacks_fits_into_one_message(lacks: int, near: bool) -> None:
    assert Progress(2, 0, 1, REPLICATE).is_near(log_of(2, lacks), 2, since=0) is near


@pytest.mark.parametrize(("heard", "full", "near"), [(50, False, True), (49, False, False), (50, True, False)])
def test_a_peer_is_near_only_if_it_has_answered_recently_and_has_disk_space(heard: int, full: bool, near: bool) -> None:
    assert Progress(3, heard, 2, REPLICATE, full=full).is_near(log_of(2), 2, since=50) is near


@pytest.mark.parametrize(("index", "grown", "match_index"), [(4, False, 5), (5, False, 5), (6, True, 6)])
def test_only_a_higher_acknowledgement_changes_the_match_index(index: int, grown: bool, match_index: int) -> None:
    peer = Progress(9, 0, 5, REPLICATE)
    assert peer.matched(index) is grown
    assert peer.match_index == match_index


def test_a_peer_stays_with_its_snapshot_until_it_acknowledges_the_last_entry_of_that() -> None:
    peer = Progress(3, 0, 2, SNAPSHOT, snapshot=snapshot(8, 1))
    assert not peer.matched(2)
    assert peer.matched(7)
    assert (peer.mode, peer.snapshot) == (SNAPSHOT, snapshot(8, 1))
    assert peer.matched(8)
    assert peer == Progress(9, 0, 8, REPLICATE, fetched=snapshot(8, 1))


def test_an_acknowledgement_of_less_than_the_probe_asks_for_does_not_end_the_probing() -> None:
    peer = Progress(9, 0, probing=True)
    peer.matched(7)
    assert (peer.mode, peer.probing) == (PROBE, True)
    peer.matched(8)
    assert (peer.mode, peer.probing) == (REPLICATE, False)


@pytest.mark.parametrize(
    ("mode", "index", "counts"), [(PROBE, 8, True), (PROBE, 7, False), (REPLICATE, 7, True), (SNAPSHOT, 8, False)]
)
def test_a_mismatch_is_ignored_if_it_answers_an_earlier_probe_or_the_peer_fetches_a_snapshot(
    mode: Mode, index: int, counts: bool
) -> None:
    before = Progress(9, 0, 2, mode, snapshot=snapshot(10, 1) if mode is SNAPSHOT else None)
    peer = replace(before)
    assert peer.mismatched(log_of(10), index, 4, 1) is counts
    assert peer == (Progress(5, 0, 2, PROBE) if counts else before)


@pytest.mark.parametrize(("keep", "most_bytes", "dropped"), [(8, 600, 4), (8, 599, 8), (3, 600, 3)])
def test_the_entries_after_a_fetched_snapshot_are_kept_as_well_unless_they_are_too_many(
    keep: int, most_bytes: int, dropped: int
) -> None:
    peer = Progress(1, 0, mode=SNAPSHOT, snapshot=snapshot(4, 1))
    assert keep_for_fetchers([peer], log_of(10), keep, snapshot(9, 1), None, most_bytes) == dropped


@pytest.mark.parametrize(("in_transfer", "offered"), [((2,), 2), ((), 9)])
def test_an_old_snapshot_stays_on_offer_as_long_as_its_file_stays(in_transfer: tuple[int, ...], offered: int) -> None:
    peer = Progress(1, 0, mode=SNAPSHOT, snapshot=snapshot(2, 1))
    assert keep_for_fetchers([peer], log_of(10), 8, snapshot(9, 1), snapshot(6, 1), 1000, in_transfer) == min(offered, 8)
    assert peer.snapshot == snapshot(offered, 1)


@pytest.mark.parametrize(("size", "dropped"), [(250, 5), (249, 8)])
def test_a_peer_that_has_fetched_a_snapshot_gets_time_to_catch_up_and_more_after_a_large_one(size: int, dropped: int) -> None:
    peer = Progress(6, 0, 5, REPLICATE, fetched=replace(snapshot(4, 1), size=size))
    assert keep_for_fetchers([peer], log_of(10), 8, snapshot(9, 1), None, 0) == dropped


@pytest.mark.parametrize(("size", "offered"), [(200, 6), (201, 9)])
def test_a_much_smaller_snapshot_replaces_the_one_on_offer(size: int, offered: int) -> None:
    old, new = replace(snapshot(6, 1), size=size), replace(snapshot(9, 1), size=100)
    peer = Progress(1, 0, mode=SNAPSHOT, snapshot=old)
    keep_for_fetchers([peer], log_of(10), 8, new, old, 1000, (6,))
    assert peer.snapshot.index == offered
