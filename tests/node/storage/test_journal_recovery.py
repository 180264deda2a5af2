"""Tests of journal recovery: what it restores, when it refuses, and what it reports."""

import struct
from collections.abc import Sequence
from random import Random
from zlib import crc32

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus.core import Record
from node.disk import Append, Create, Op, Remove, Rename, Sync, SyncDirectory, Truncate
from node.storage.journal import (
    SPARE,
    Identity,
    Journal,
    JournalCorrupt,
    JournalForeign,
    JournalMissing,
    JournalVersion,
    RecoveredJournal,
    merge,
    read_segments,
)
from node.storage.segment import parse_segment
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

ME = Identity("feed", "n1")
FIRST = "journal-0000000000000001.seg"
SECOND = "journal-0000000000000002.seg"


def fresh(reserve: int = 4096) -> MemoryDisk:
    disk = MemoryDisk()
    disk.perform(Journal.create_ops(ME, reserve))
    return disk


def restart(disk: MemoryDisk, archive: bool = False, reserve: int = 4096) -> tuple[Journal, RecoveredJournal]:
    disk.restart()
    return Journal.open(disk, ME, archive, reserve)


def write(disk: MemoryDisk, journal: Journal, *records: bytes) -> None:
    ops, mark = journal.append([(7, record) for record in records])
    disk.perform(ops)
    journal.note_synced(mark)


def with_files(files: dict[str, bytes]) -> MemoryDisk:
    disk = MemoryDisk()
    for name, data in files.items():
        disk.perform([Create(name), Append(name, data), Sync(name)])
    disk.perform([SyncDirectory()])
    return disk


def files_of(disk: MemoryDisk) -> dict[str, bytes]:
    return {name: disk.read(name) for name in disk.names()}


def data_of(recovered: RecoveredJournal) -> list[bytes]:
    return [data for _, data in recovered.records]


@given(st.binary(max_size=40), st.integers(0, 2000), st.binary(max_size=3))
@settings(max_examples=100, derandomize=True, deadline=None)
def test_torn_bytes_are_counted_up_to_the_last_one_that_is_not_zero(head: bytes, gap: int, tail: bytes) -> None:
    for data in (head + bytes(gap) + tail, bytes(gap), head + bytes(gap)):
        assert parse_segment(FIRST, 1, data, None).torn_bytes == len(data.rstrip(b"\0"))


def test_records_come_back_in_order_with_their_kinds() -> None:
    disk = fresh()
    journal, recovered = restart(disk)
    assert recovered == RecoveredJournal([], [], 0, 1)
    disk.perform(journal.append([(1, b"a"), (255, b""), (0, b"c" * 70000)])[0])
    disk.perform(journal.append([(2, b"d")])[0])
    assert restart(disk)[1] == RecoveredJournal([(1, b"a"), (255, b""), (0, b"c" * 70000), (2, b"d")], [], 0, 2)


def test_an_empty_folder_is_refused_as_a_wiped_disk_and_not_used_as_an_empty_journal() -> None:
    with pytest.raises(JournalMissing, match=r"data folder of node 'n1'.*wiped"):
        Journal.open(MemoryDisk(), ME)
    archived = with_files({"archive-0000000000000004.seg": b"x"})
    with pytest.raises(JournalMissing, match="archive-0000000000000004"):
        Journal.open(archived, ME)


@pytest.mark.parametrize("other", [Identity("feed", "n2"), Identity("food", "n1")])
def test_a_folder_of_another_node_or_cluster_is_refused_with_both_names(other: Identity) -> None:
    disk = fresh()
    before = files_of(disk)
    with pytest.raises(JournalForeign) as caught:
        Journal.open(disk, other)
    for word in ("feed", "n1", other.cluster, other.node):
        assert repr(word) in str(caught.value)
    assert files_of(disk) == before


def test_a_newer_format_is_distinguished_from_a_damaged_header() -> None:
    data = bytearray(files_of(fresh(0))[FIRST])
    size = struct.unpack_from("<H", data, 10)[0]
    struct.pack_into("<H", data, 8, 4)
    with pytest.raises(JournalCorrupt, match="header"):
        Journal.open(with_files({FIRST: bytes(data)}), ME)
    struct.pack_into("<I", data, size - 4, crc32(data[: size - 4]))
    with pytest.raises(JournalVersion, match=r"version 4; this program reads up to version 3"):
        Journal.open(with_files({FIRST: bytes(data)}), ME)


def test_a_segment_begins_with_the_state_and_replaces_all_older_ones() -> None:
    disk = fresh()
    journal, _ = restart(disk)
    write(disk, journal, b"old")
    ops, mark = journal.rotate([(1, b"term"), (2, b"vote")])
    assert journal.size == 0
    disk.perform(ops)
    journal.note_synced(mark)
    write(disk, journal, b"new")
    assert journal.size > 0
    assert disk.names() == [SECOND]
    assert restart(disk)[1].records == [(1, b"term"), (2, b"vote"), (7, b"new")]


def test_archived_segments_keep_all_records_and_are_not_used_for_recovery() -> None:
    disk = fresh()
    journal, _ = restart(disk, archive=True)
    for number in range(3):
        write(disk, journal, b"%d" % number)
        disk.perform(journal.rotate([(1, b"s%d" % number)])[0])
    assert [name[:8] for name in disk.names()] == ["archive-"] * 3 + ["journal-"]
    views = list(read_segments(disk))
    assert [(view.number, view.archived, view.end, view.message) for view in views] == [
        (1, True, "clean", ""),
        (2, True, "clean", ""),
        (3, True, "clean", ""),
        (4, False, "clean", ""),
    ]
    assert [batch.records for batch in views[1].batches] == [[(1, b"s0")], [(7, b"1")]]
    assert views[0].identity == ME
    assert restart(disk, archive=True)[1].records == [(1, b"s2")]
    disk.perform([Remove("journal-0000000000000004.seg"), SyncDirectory()])
    with pytest.raises(JournalMissing):
        restart(disk, archive=True)


def test_an_archived_segment_gives_its_reserved_space_back() -> None:
    disk = fresh()
    journal, _ = restart(disk, archive=True)
    write(disk, journal, b"vote")
    written = disk.read(FIRST).rstrip(b"\0")
    assert disk.size(FIRST) > len(written) + 4000

    disk.perform(journal.rotate([(1, b"state")])[0])

    assert disk.read("archive-0000000000000001.seg") == written


def test_an_archived_segment_proves_that_a_newer_one_is_missing() -> None:
    disk = fresh()
    journal, _ = restart(disk, archive=True)
    old = files_of(disk)[FIRST]
    disk.perform(journal.rotate([(1, b"state")])[0])
    back = with_files({FIRST: old, "archive-0000000000000001.seg": old})
    with pytest.raises(JournalCorrupt, match="segment 2 was durable once"):
        Journal.open(back, ME)


@pytest.mark.parametrize("archive", [False, True])
def test_a_replaced_segment_that_reappears_is_archived_or_removed(archive: bool) -> None:
    disk = fresh()
    journal, _ = restart(disk)
    write(disk, journal, b"old vote")
    old = files_of(disk)[FIRST]
    disk.perform(journal.rotate([(1, b"new vote")])[0])
    both = with_files({**files_of(disk), FIRST: old})
    recovered = Journal.open(both, ME, archive)[1]
    assert recovered.records == [(1, b"new vote")]
    assert recovered.notes == [f"{FIRST}: replaced by {SECOND}; {'archived' if archive else 'removed'}"]
    assert both.names() == [*(["archive-0000000000000001.seg"] if archive else []), SPARE, SECOND]


def test_a_replaced_segment_is_never_used_instead_of_a_damaged_newer_one() -> None:
    disk = fresh()
    journal, _ = restart(disk)
    write(disk, journal, b"old vote")
    old = files_of(disk)[FIRST]
    disk.perform(journal.rotate([(1, b"new vote")])[0])
    write(disk, journal, b"newer vote")
    new = files_of(disk)[SECOND]
    assert b"newer vote" in new
    for place in range(new.index(b"new vote") + 8):  # anywhere in the header or the state batch
        rotten = bytearray(new)
        rotten[place] ^= 0x10
        with pytest.raises(JournalCorrupt, match=SECOND):
            Journal.open(with_files({FIRST: old, SECOND: bytes(rotten)}), ME)


def test_damage_to_a_finished_segment_is_corruption_even_while_its_successor_is_unfinished() -> None:
    disk = fresh()
    journal, _ = restart(disk)
    ops, _ = journal.append([(7, b"last batch")])
    disk.perform(ops)  # synced, but no later record in this file confirms it
    old = files_of(disk)[FIRST].rstrip(b"\0")
    disk.perform(journal.rotate([(1, b"state")])[0])
    header_only = files_of(disk)[SECOND][:64]
    rotten = bytearray(old)
    rotten[old.index(b"last batch")] ^= 1
    cases = {
        "rotten": ({FIRST: bytes(rotten), SECOND: b""}, "was complete before"),
        "cut short": ({FIRST: old[: old.index(b"last") - 41], SECOND: header_only}, "complete up to"),
        "missing": ({SECOND: header_only}, "no older segment is left"),
    }
    for files, words in cases.values():
        with pytest.raises(JournalCorrupt, match=words):
            Journal.open(with_files(files), ME)
    good = Journal.open(with_files({FIRST: old, SECOND: header_only}), ME)[1]
    assert data_of(good) == [b"last batch"]
    assert "A crash had interrupted the write of its first batch" in good.notes[0]


def test_a_torn_tail_is_reported_and_removed_durably() -> None:
    disk = fresh()
    journal, _ = restart(disk)
    write(disk, journal, b"kept")
    disk.perform(journal.append([(7, b"t" * 700)])[0][:1])
    disk.perform(journal.append([(7, b"behind it")])[0])
    torn = bytearray(files_of(disk)[FIRST])
    torn[torn.index(b"ttt") + 5] = 0
    disk = with_files({FIRST: bytes(torn)})
    journal, recovered = Journal.open(disk, ME)
    assert data_of(recovered) == [b"kept"]
    assert recovered.torn_bytes == len(torn.rstrip(b"\0")) - torn.index(b"ttt") + 41
    assert "torn tail" in recovered.notes[0]
    assert b"behind it" not in disk.read(FIRST)
    # Even if a new batch is exactly as long as the torn one, old data after it is not read as its continuation.
    write(disk, journal, b"n" * 700)
    assert data_of(restart(disk)[1]) == [b"kept", b"n" * 700]


def test_an_intact_batch_of_an_earlier_start_after_the_end_is_not_read() -> None:
    """The journal need not tolerate a disk that reports a truncation as synced and then loses it. The incarnation
    number protects against it anyway."""
    disk = fresh()
    journal, _ = restart(disk)
    write(disk, journal, b"kept")
    ops_a, _ = journal.append([(7, b"")])
    ops_b, _ = journal.append([(7, b"stale")])
    disk.perform(ops_a + ops_b)
    stale = files_of(disk)[FIRST].rstrip(b"\0")
    start = stale.index(b"kept") + 4  # batch A (empty data, 41 bytes) begins here, then the batch with `stale`
    disk = with_files({FIRST: stale[:start] + bytes(41)})
    _, recovered = Journal.open(disk, ME)  # writes its opening batch of 36 bytes
    assert data_of(recovered) == [b"kept"]
    now = disk.read(FIRST).rstrip(b"\0")
    assert len(now) <= start + 36
    reappeared = with_files({FIRST: now.ljust(start + 36, b"\0") + stale[start + 41 :]})
    assert data_of(Journal.open(reappeared, ME)[1]) == [b"kept"]


def _used_journal() -> tuple[MemoryDisk, list[Record]]:
    """Returns the disk of a journal after a rotation and a restart, and the records in its newest segment. All its batches are
    synced, but no later batch says so of the last one."""
    disk = fresh(1024)
    journal, _ = restart(disk)
    write(disk, journal, b"before")
    disk.perform(journal.rotate([(1, b"state" * 9)])[0])
    write(disk, journal, b"one", b"two")
    journal, _ = restart(disk)
    write(disk, journal, b"three")
    write(disk, journal, b"four" * 8)
    write(disk, journal, b"five")
    return disk, [(1, b"state" * 9), *((7, data) for data in (b"one", b"two", b"three", b"four" * 8, b"five"))]


@pytest.mark.medium
@pytest.mark.simulation
def test_every_changed_byte_below_the_last_mark_is_reported_as_corruption() -> None:
    disk, records = _used_journal()
    data = files_of(disk)[SECOND]
    segment = parse_segment(SECOND, 2, data, ME)
    mark = segment.batches[-1].synced_upto
    assert mark == data.index(b"five") - 41
    refusals = set()
    for place in range(len(data)):
        for flip in (0x01, 0x80, data[place] or 0xFF):
            rotten = bytearray(data)
            rotten[place] ^= flip
            try:
                found = Journal.open(with_files({SECOND: bytes(rotten)}), ME)[1]
            except JournalCorrupt as error:
                refusals.add(str(error))
                assert place < mark
            else:
                assert place >= mark, f"damage at byte {place}, below the mark {mark}, was treated as a torn tail"
                # A documented limit: the last synced batch that no mark covers looks the same as a batch that was never synced.
                assert found.records in (records, records[:-1])
    assert all(f"{SECOND}, offset" in text and "must not vote" in text for text in refusals)
    assert len(refusals) >= 3


def test_a_lost_sector_below_the_last_mark_is_corruption() -> None:
    disk = fresh()
    journal, _ = restart(disk)
    for number in range(40):
        write(disk, journal, b"%03d" % number * 40)
    data = files_of(disk)[FIRST]
    mark = parse_segment(FIRST, 1, data, ME).batches[-1].synced_upto
    for start in range(0, mark - 512, 512):
        for sector in (bytes(512), Random(start).randbytes(512)):
            rotten = data[:start] + sector + data[start + 512 :]
            with pytest.raises(JournalCorrupt):
                Journal.open(with_files({FIRST: rotten}), ME)


def test_a_refused_open_changes_nothing() -> None:
    disk, _ = _used_journal()
    data = bytearray(files_of(disk)[SECOND])
    data[data.index(b"one")] ^= 1
    disk = with_files({SECOND: bytes(data)})
    with pytest.raises(JournalCorrupt):
        Journal.open(disk, ME)
    assert files_of(disk) == {SECOND: bytes(data)}


def test_data_that_looks_like_later_batches_does_not_turn_a_torn_tail_into_corruption() -> None:
    disk = fresh()
    journal, _ = restart(disk)
    probe = fresh()
    other, _ = restart(probe)
    for _ in range(40):
        write(probe, other, b"x" * 100)
    forged = files_of(probe)[FIRST][-4096:]  # batches that claim that everything before them was synced
    disk.perform([journal.append([(7, b"mine" + files_of(probe)[FIRST] + forged)])[0][0]])
    torn = bytearray(files_of(disk)[FIRST])
    torn[torn.index(b"mine")] ^= 1
    assert Journal.open(with_files({FIRST: bytes(torn)}), ME)[1].records == []


def test_marks_only_grow_and_marks_of_older_segments_are_ignored() -> None:
    disk = fresh()
    journal, _ = restart(disk)
    _, first = journal.append([(7, b"a")])
    _, second = journal.append([(7, b"b")])
    _, third = journal.rotate([])
    _, fourth = journal.append([(7, b"c")])
    assert first < second < third < fourth == journal.position
    assert journal.append([]) == ([], fourth)
    journal.note_synced(second)
    with pytest.raises(ValueError, match="never given out"):
        journal.note_synced(fourth + 1)


def test_a_batch_records_as_durable_only_what_was_reported_as_synced() -> None:
    disk = fresh()
    journal, _ = restart(disk)
    first, mark = journal.append([(7, b"synced")])
    second, _ = journal.append([(7, b"in flight")])
    disk.perform(first)
    journal.note_synced(mark)
    third, _ = journal.append([(7, b"behind it")])
    disk.perform(merge([second, third])[:1])
    batches = parse_segment(FIRST, 1, disk.read(FIRST), ME).batches
    assert batches[-1].synced_upto == mark & ((1 << 48) - 1) == batches[-2].offset
    torn = bytearray(disk.read(FIRST))
    torn[torn.index(b"in flight")] ^= 1
    assert data_of(Journal.open(with_files({FIRST: bytes(torn)}), ME)[1]) == [b"synced"]


def test_a_rotation_syncs_the_old_segment_first_and_retires_it_last() -> None:
    disk = fresh()
    journal, _ = restart(disk)
    (append, *_), _ = journal.append([(7, b"x")])
    ops = merge([[append], journal.rotate([(1, b"s")])[0]])
    assert isinstance(append, Append)
    state = ops[3]
    assert ops == [
        append,
        Sync(FIRST),
        Create(SECOND, 4096, SPARE),
        state,
        Sync(SECOND),
        SyncDirectory(),
        Remove(FIRST),
        SyncDirectory(),
    ]


def test_a_record_of_an_invalid_kind_is_refused_and_nothing_is_appended() -> None:
    disk = fresh()
    journal, _ = restart(disk)
    before = journal.position
    for kind in (-1, 256):
        with pytest.raises(ValueError, match=f"kind {kind}"):
            journal.append([(1, b""), (kind, b"x")])
    assert journal.position == before


@pytest.mark.parametrize("name", ["", "x" * 256])
def test_an_identity_with_an_empty_or_too_long_name_is_refused(name: str) -> None:
    with pytest.raises(ValueError, match="1 to 255 bytes"):
        Identity("feed", name)


def test_merge_joins_consecutive_appends_to_a_file_and_keeps_the_order_of_all_other_operations() -> None:
    a, b = Append("f", b"a"), Append("f", b"b")
    assert merge([[a, Sync("f")], [b, Sync("f")]]) == [Append("f", b"ab"), Sync("f")]
    barrier: list[Op] = [Sync("f"), Create("g"), Append("g", b"s"), Sync("g"), SyncDirectory(), Remove("f")]
    assert merge([[a, Sync("f")], barrier, [Append("g", b"t"), Sync("g")]]) == [
        Append("f", b"a"),
        *barrier,
        Append("g", b"t"),
        Sync("g"),
    ]
    assert merge([[a], [Append("g", b"x"), b, Sync("f")]]) == [a, Append("g", b"x"), b, Sync("f")]
    assert merge([]) == merge([[], []]) == []


OPS = st.one_of(
    st.builds(Append, st.sampled_from("fg"), st.binary(max_size=3)),
    st.builds(Sync, st.sampled_from("fg")),
    st.builds(SyncDirectory),
    st.builds(Rename, st.just("f"), st.just("g")),
    st.builds(Truncate, st.just("f"), st.just(0)),
)


@pytest.mark.medium
@settings(max_examples=100, deadline=None)
@given(lists=st.lists(st.lists(OPS, max_size=6), max_size=4))
def test_merged_operations_write_and_sync_the_same_bytes_before_each_other_operation(lists: list[list[Op]]) -> None:
    def trace(ops: Sequence[Op]) -> tuple[list[Op], list[dict[str, bytes]], list[int]]:
        """Returns all operations except appends and syncs. Also returns, at each of these points, the contents and the synced
        lengths of the files f and g."""
        barriers: list[Op] = []
        bytes_seen, lengths, written, synced = [], [], {"f": b"", "g": b""}, {"f": 0, "g": 0}
        for op in [*ops, SyncDirectory()]:
            if isinstance(op, Append):
                written[op.name] += op.data
            elif isinstance(op, Sync):
                synced[op.name] = len(written[op.name])
            else:
                barriers.append(op)
                bytes_seen.append(dict(written))
                lengths += [synced["f"], synced["g"]]
        return barriers, bytes_seen, lengths

    flat = [op for ops in lists for op in ops]
    *asked, least = trace(flat)
    *got, lengths = trace(merge(lists))
    assert got == asked
    assert all(length >= wanted for length, wanted in zip(lengths, least, strict=True))
