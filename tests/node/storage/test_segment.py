"""Tests with segments that are built byte by byte: limits of the format, what counts as damage, how it is reported, and what a
start does."""

import struct
from collections.abc import Sequence
from zlib import crc32

import pytest

from node.disk import Append, Create, Op, Reserve, SyncDirectory
from node.storage import segment
from node.storage.journal import SPARE, Journal, JournalCorrupt, JournalVersion, choose_segment, read_segments, segment_name
from node.storage.segment import (
    BATCH_HEADER_SIZE,
    BATCH_MAGIC,
    MAGIC,
    MAX_INIT_BYTES,
    MAX_PAYLOAD_BYTES,
    VERSION,
    Header,
    Identity,
    Segment,
    SegmentVersionError,
    decode_header,
    encode_batch,
    parse_segment,
)
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

ME = Identity("feed", "n1")
HEADER = Header(ME, 1, 1, 0, 0).encode()
SEED = crc32(HEADER[:-4])
RESERVE = 4096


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


def disk_with(*segments: bytes, first: int = 1) -> MemoryDisk:
    disk = MemoryDisk()
    for number, data in enumerate(segments, first):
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
    monkeypatch.setattr(segment, "MAX_PAYLOAD_BYTES", 30)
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
    assert view.message.endswith("although it was complete before the next segment was made")


def test_an_audit_names_the_batch_that_proves_corruption_even_if_a_newer_segment_exists() -> None:
    damaged = segment_of(b"state", b"entry", b"promise").replace(b"entry", b"entrx")
    view, _ = read_segments(disk_with(damaged, successor(len(damaged))))
    assert view.end == "corrupt"
    assert "although the batch at offset" in view.message


@pytest.mark.parametrize("size", [64, 5000])
def test_an_audit_refuses_a_newer_format_however_long_its_header_is(size: int) -> None:
    header = with_crc((MAGIC + struct.pack("<HH", VERSION + 1, size)).ljust(size - 4, b"x"))
    with pytest.raises(JournalVersion, match=f"{segment_name(1)}: format version {VERSION + 1}"):
        list(read_segments(disk_with(header)))


def header(number: int = 1, incarnation: int = 1, previous_end: int = 0, version: int = VERSION) -> bytes:
    return Header(ME, number, incarnation, previous_end, 0, version).encode()


def pieces(*records: bytes, incarnations: Sequence[int] = (), number: int = 1, version: int = VERSION) -> list[bytes]:
    """Returns a header and one batch for each record; for b"", a batch without records. Each batch says that everything before it
    was synced."""
    result = [header(number, version=version)]
    chain = crc32(result[0][:-4])
    seed = ME.seed(number) if version == 1 else chain
    for record, incarnation in zip(records, incarnations or [1] * len(records), strict=True):
        batch, chain = encode_batch([(7, record)] if record else [], incarnation, sum(map(len, result)), chain, seed)
        result.append(batch)
    return result


def joined(parts: Sequence[bytes], *damaged: int) -> bytes:
    """Returns the file, with a wrong last byte in the parts at the places `damaged`."""
    return b"".join(part[:-1] + bytes([part[-1] ^ 1]) if place in damaged else part for place, part in enumerate(parts))


def parsed(data: bytes) -> Segment:
    return parse_segment("name", 1, data, ME)


def refusal(disk: MemoryDisk, heal: bool = False) -> str:
    with pytest.raises(JournalCorrupt) as caught:
        choose_segment(disk, disk.names(), ME, heal)
    return str(caught.value)


# ------------------------------------------------------------------------------------------------------ the format


def test_a_name_may_have_255_bytes_and_no_more() -> None:
    assert Identity("c" * 255, "n" * 255).node == "n" * 255
    with pytest.raises(ValueError, match="1 to 255 bytes"):
        Identity("feed", "n" * 256)


def test_a_header_with_another_magic_is_not_intact_although_its_crc_is_correct() -> None:
    assert decode_header(with_crc(b"RTsnapsh" + header()[8:-4])) is None


@pytest.mark.parametrize("version", [0, VERSION + 1])
def test_an_unknown_version_is_recognised_from_the_first_three_fields_and_the_crc_alone(version: int) -> None:
    with pytest.raises(SegmentVersionError, match=f"format version {version};"):
        decode_header(with_crc(MAGIC + struct.pack("<HH", version, 16)))


def test_the_error_names_the_record_whose_kind_is_out_of_range() -> None:
    with pytest.raises(ValueError, match="a record of kind 256 does not fit"):
        encode_batch([(0, b""), (255, b""), (256, b"")], 1, 0, 0, 0)


def test_the_error_names_the_record_that_has_4_gib() -> None:
    def pretending(size: int) -> bytes:
        class Long(bytes):
            def __len__(self) -> int:
                return size

        return Long()

    with pytest.raises(ValueError, match="a record of kind 2 does not fit"):
        encode_batch([(1, pretending(MAX_PAYLOAD_BYTES)), (2, pretending(MAX_PAYLOAD_BYTES + 1))], 1, 0, 0, 0)


@pytest.mark.parametrize(("magic", "seed", "count"), [(BATCH_MAGIC, SEED, 1), (b"else", SEED, 0), (BATCH_MAGIC, SEED ^ 1, 0)])
def test_a_batch_counts_only_with_the_right_magic_and_the_header_crc_of_its_segment(magic: bytes, seed: int, count: int) -> None:
    fields = struct.pack("<4sIIQQ", magic, 0, 0, 1, 0)
    assert len(parsed(header() + with_crc(with_crc(fields, SEED), seed)).batches) == count


def test_a_segment_of_version_1_is_read_but_not_beyond_damage() -> None:
    found = parsed(joined(pieces(b"a", b"b", b"c", version=1), 2))
    assert [batch.records for batch in found.batches] == [[(7, b"a")]]
    assert found.proof
    assert found.later == []


# ---------------------------------------------------------------------------------------------------------- damage


def test_a_batch_that_the_end_of_the_file_cuts_short_is_reported_as_such() -> None:
    assert parsed(joined(pieces(b"abc"))[:-1]).damage == "a batch of 8 bytes, of which the file contains only 7"


def test_a_header_that_is_overwritten_with_the_beginning_of_a_batch_is_still_known_to_have_been_durable() -> None:
    assert parsed(BATCH_MAGIC + joined(pieces(b"a"))[len(BATCH_MAGIC) :]).proof


def test_a_batch_of_an_earlier_incarnation_ends_the_intact_part() -> None:
    found = parsed(joined(pieces(b"a", b"b", incarnations=[3, 2])))
    assert (len(found.batches), found.damage) == (1, "a batch of incarnation 2 after one of 3")


@pytest.mark.parametrize(("incarnation", "proves"), [(2, False), (3, True)])
def test_a_batch_of_an_earlier_incarnation_does_not_show_that_damaged_bytes_were_durable(incarnation: int, proves: bool) -> None:
    assert bool(parsed(joined(pieces(b"a", b"b", b"c", incarnations=[3, 3, incarnation]), 2)).proof) is proves


def test_a_batch_header_of_an_earlier_incarnation_does_not_hide_the_intact_batches_after_it() -> None:
    parts = pieces(b"a", bytes(100), b"c", b"d", incarnations=[2, 2, 2, 2])
    stale = encode_batch([(7, bytes(1000))], 1, 0, 0, SEED)[0][:BATCH_HEADER_SIZE]
    parts[2] = stale.rjust(len(parts[2]), b"x")
    assert [batch.records for batch in parsed(joined(parts)).later] == [[(7, b"d")]]


def test_batches_after_damage_are_not_used_if_durable_ones_after_them_cannot_be_checked() -> None:
    # They would tell an outdated promise. The last batch cannot be checked without the header of the one before it.
    parts = pieces(b"a", b"b", b"c", b"d", b"e")
    assert len(parsed(joined(parts, 2)).later) == 3
    parts[4] = b"x" * len(parts[4])
    assert parsed(joined(parts, 2)).later == []


@pytest.mark.parametrize(("number", "size", "hint"), [(1, MAX_INIT_BYTES, True), (1, MAX_INIT_BYTES + 1, False), (2, 10, False)])
def test_emptying_the_folder_is_advised_only_if_init_can_have_written_all_of_it(number: int, size: int, hint: bool) -> None:
    assert ("empty the folder" in refusal(disk_with(b"x" * size, first=number))) is hint


def test_damage_before_a_torn_rotation_is_accepted_only_for_healing_and_with_records_after_it() -> None:
    def disk(last: bytes) -> MemoryDisk:
        older = joined(pieces(b"a", b"b", last), 2)
        return disk_with(older, header(2, previous_end=len(older)))

    healable = disk(b"promise")
    assert choose_segment(healable, healable.names(), ME, heal=True)[1] == 1
    assert "do not match its chained CRC, although it was complete" in refusal(healable)
    assert "do not match its chained CRC, although it was complete" in refusal(disk(b""), heal=True)


def test_a_segment_without_batches_before_a_torn_rotation_is_corrupt() -> None:
    assert "no state batch, although it was complete" in refusal(disk_with(header(), header(2)))


# ----------------------------------------------------------------------------------------------------------- audits


@pytest.mark.parametrize(
    ("data", "what"),
    [(header(), "no state batch"), (joined(pieces(b"a"), 1), "a batch whose bytes do not match its chained CRC")],
    ids=["no batch", "damaged batch"],
)
def test_an_audit_says_what_is_wrong_with_a_torn_segment(data: bytes, what: str) -> None:
    (view,) = read_segments(disk_with(data))
    assert view.end == "torn"
    assert f"offset {len(header())}: {what} (" in view.message


@pytest.mark.parametrize(("number", "missing", "end"), [(2, 0, "clean"), (2, 1, "corrupt"), (3, 1, "clean")])
def test_an_audit_compares_the_end_of_a_segment_with_the_header_of_its_true_successor(
    number: int, missing: int, end: str
) -> None:
    data = joined(pieces(b"a"))
    view = next(read_segments(disk_with(data, header(number, previous_end=len(data) + missing))))
    assert view.end == end
    assert ("it ends early" in view.message) is (end == "corrupt")


def test_an_audit_takes_the_owner_from_another_segment_to_see_that_a_damaged_header_was_durable() -> None:
    views = read_segments(disk_with(joined(pieces(b"a")), joined(pieces(b"b", number=2), 0)))
    assert [view.end for view in views] == ["clean", "corrupt"]


def test_an_audit_shows_the_incarnation_of_the_last_batch_or_else_of_the_header() -> None:
    views = read_segments(disk_with(joined(pieces(b"a", b"b", incarnations=[2, 3])), header(2, incarnation=4), b"x"))
    assert [view.incarnation for view in views] == [3, 4, 0]


# ----------------------------------------------------------------------------------------------- the journal's start


@pytest.mark.parametrize("reserve", [0, RESERVE])
def test_set_up_and_start_make_a_file_for_the_next_segment_only_if_there_is_a_reserve(reserve: int) -> None:
    disk = MemoryDisk()
    disk.perform(Journal.create_ops(ME, reserve))
    assert (SPARE in disk.names(), disk.size(SPARE)) == (reserve > 0, reserve)
    Journal.open(disk, ME, reserve=reserve)
    assert (SPARE in disk.names(), disk.size(SPARE)) == (reserve > 0, reserve)


def test_a_start_erases_old_batches_in_the_file_for_the_next_segment() -> None:
    disk = disk_with(joined(pieces(b"a")))
    disk.perform([Create(SPARE), Append(SPARE, joined(pieces(b"old", number=2)))])
    Journal.open(disk, ME, reserve=RESERVE)
    assert disk.read(SPARE) == bytes(RESERVE)


@pytest.mark.parametrize("next_segment", [False, True])
def test_space_for_the_next_segment_is_reserved_only_on_request(next_segment: bool) -> None:
    journal, _ = Journal.open(disk_with(joined(pieces(b"a"))), ME, reserve=RESERVE)
    assert (Reserve(SPARE, RESERVE) in journal.reserve(next_segment)) is next_segment


def test_a_start_with_nothing_to_remove_syncs_the_folder_once(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = disk_with(joined(pieces(b"a")))
    performed: list[Op] = []
    monkeypatch.setattr(disk, "perform", performed.extend)
    Journal.open(disk, ME, reserve=RESERVE)
    assert performed.count(SyncDirectory()) == 1


def test_the_incarnation_in_the_header_of_a_torn_segment_is_not_used_again() -> None:
    _, recovered = Journal.open(disk_with(joined(pieces(b"a")), header(2, incarnation=5)), ME, reserve=RESERVE)
    assert recovered.incarnation == 6


def test_a_journal_with_a_damaged_first_batch_can_be_opened_for_healing() -> None:
    data = joined(pieces(b"state", b"promise"), 1)
    journal, recovered = Journal.open(disk_with(data), ME, reserve=RESERVE, heal=True)
    assert (recovered.records, recovered.after_damage) == ([], [(7, b"promise")])
    assert journal.size == len(data) - len(header()) + BATCH_HEADER_SIZE


def test_a_header_that_is_too_short_for_its_fields_is_not_intact_although_its_checksum_is_right() -> None:
    data = MAGIC + struct.pack("<HH", VERSION, len(MAGIC) + 8)
    assert decode_header(data + struct.pack("<I", crc32(data))) is None
