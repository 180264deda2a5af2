"""Tests of segments that are built byte by byte: malformed ones with correct checksums, and damage before a newer segment."""

from __future__ import annotations

import struct
from zlib import crc32

import pytest

from node.disk import Append, Create
from node.storage import segment
from node.storage.journal import JournalCorrupt, JournalVersion, choose_segment, read_segments, segment_name
from node.storage.segment import BATCH_MAGIC, MAGIC, VERSION, Header, Identity, decode_header, encode_batch, parse_segment
from sim.virtual.disk.memory_disk import MemoryDisk

ME = Identity("feed", "n1")
HEADER = Header(ME, 1, 1, 0, 0).encode()
SEED = crc32(HEADER[:-4])


def with_crc(data: bytes, seed: int = 0) -> bytes:
    return data + struct.pack("<I", crc32(data, seed))


def segment_of(*records: bytes) -> bytes:
    """Returns segment 1 with one batch for each record. Each batch says that everything before it was synced."""
    data, chain = HEADER, SEED
    for record in records:
        batch, chain = encode_batch([(7, record)], 1, len(data), chain, SEED)
        data += batch
    return data


def successor(previous_end: int) -> bytes:
    """Returns segment 2 as a crash leaves it before its first batch is written."""
    return Header(ME, 2, 1, previous_end, 0).encode()


def disk_with(*segments: bytes) -> MemoryDisk:
    disk = MemoryDisk()
    for number, data in enumerate(segments, 1):
        disk.perform([Create(segment_name(number)), Append(segment_name(number), data)])
    return disk


@pytest.mark.parametrize("names", [b"feedn1x", b"feedn", b"fee\xffn1"], ids=["too long", "too short", "not UTF-8"])
def test_a_header_with_malformed_names_is_not_intact_although_its_crc_is_correct(names: bytes) -> None:
    def header(names: bytes) -> bytes:
        fixed = HEADER[12 : HEADER.index(b"feedn1")]
        return with_crc(MAGIC + struct.pack("<HH", VERSION, 12 + len(fixed) + len(names) + 4) + fixed + names)

    assert header(b"feedn1") == HEADER
    assert decode_header(header(names)) is None


def test_a_batch_is_refused_if_its_records_together_exceed_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segment, "MAX_PAYLOAD", 30)
    encode_batch([(7, bytes(10)), (7, bytes(10))], 1, 0, 0, 0)
    with pytest.raises(ValueError, match="a batch of 31 bytes does not fit"):
        encode_batch([(7, bytes(10)), (7, bytes(11))], 1, 0, 0, 0)


@pytest.mark.parametrize(("count", "size"), [(2, 3), (1, 2), (1, 4)], ids=["too many", "too short", "too long"])
def test_a_last_batch_with_a_correct_crc_and_wrong_record_lengths_is_corrupt_and_not_torn(count: int, size: int) -> None:
    payload = struct.pack("<BI", 7, size) + b"abc"
    fields = struct.pack("<4sIIQQ", BATCH_MAGIC, len(payload), count, 1, 0)
    batch = with_crc(fields + struct.pack("<I", crc32(fields + payload, SEED)), SEED) + payload
    found = parse_segment("name", 1, HEADER + batch, ME)
    assert found.batches == []
    assert "record lengths do not match" in found.proof


@pytest.mark.parametrize(("beyond", "batches"), [(0, 1), (1, 0)])
def test_a_batch_can_confirm_only_bytes_before_itself(beyond: int, batches: int) -> None:
    batch, _ = encode_batch([(7, b"vote")], 1, len(HEADER) + beyond, SEED, SEED)
    found = parse_segment("name", 1, HEADER + batch, ME)
    assert (len(found.batches), found.proof) == (batches, "")


def test_a_segment_under_the_name_of_another_number_is_corrupt() -> None:
    found = parse_segment("name", 2, segment_of(b"state"), ME)
    assert found.batches == []
    assert found.proof == "the header says that this is segment 1, not 2"


def test_a_damaged_segment_before_a_torn_rotation_is_healed_only_if_it_ends_where_the_newer_header_says() -> None:
    damaged = segment_of(b"state", b"entry", b"promise").replace(b"entry", b"entrx")
    disk = disk_with(damaged, successor(len(damaged)))
    found, number, newer = choose_segment(disk, disk.names(), ME, heal=True)
    assert (number, found.last.records) == (1, [(7, b"promise")])
    assert newer is not None
    disk = disk_with(damaged, successor(len(damaged) + 50))  # a later promise has vanished without a trace
    with pytest.raises(JournalCorrupt, match="although it was complete before"):
        choose_segment(disk, disk.names(), ME, heal=True)


def test_an_audit_calls_a_damaged_last_batch_torn_unless_a_newer_segment_exists() -> None:
    damaged = segment_of(b"state", b"entry").replace(b"entry", b"entrx")
    (view,) = read_segments(disk_with(damaged))
    assert view.end == "torn"
    view, _ = read_segments(disk_with(damaged, successor(len(damaged))))
    assert view.end == "corrupt"
    assert view.words.endswith("although it was complete before the next segment was made")


def test_an_audit_names_the_batch_that_proves_corruption_even_if_a_newer_segment_exists() -> None:
    damaged = segment_of(b"state", b"entry", b"promise").replace(b"entry", b"entrx")
    view, _ = read_segments(disk_with(damaged, successor(len(damaged))))
    assert view.end == "corrupt"
    assert "although the batch at offset" in view.words


@pytest.mark.parametrize("size", [64, 5000])
def test_an_audit_refuses_a_newer_format_however_long_its_header_is(size: int) -> None:
    header = with_crc((MAGIC + struct.pack("<HH", VERSION + 1, size)).ljust(size - 4, b"x"))
    with pytest.raises(JournalVersion, match=f"{segment_name(1)}: format version {VERSION + 1}"):
        list(read_segments(disk_with(header)))
