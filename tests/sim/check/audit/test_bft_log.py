"""Tests how the log is read from BFT journals: all entries that certificates commit, and no others."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from bft_chain import Growing, committee_of, seal

from consensus.bft.block import Block, batch_digest
from consensus.bft.rules import Safety
from consensus.bft.storage import records as bft
from consensus.bft.timing import Timing
from consensus.core import EntryKind, Record, encode_entry
from consensus.formats import NewerFormat
from consensus.raft import records as raft
from node.state.state import GENESIS, extend_chain
from sim.check.audit import bft_log
from sim.check.audit.audit import ArchivedLog, audit_folders
from sim.check.audit.bft_log import translate
from sim.check.audit.folders import Damage, Item

COMMITTEE = committee_of(4)
TIMING = Timing(snapshot_bytes=8_000, mark_heights=3)


class Chain:
    """A chain, and the journal records of a node that has it."""

    def __init__(self) -> None:
        self.growing = Growing(COMMITTEE, TIMING)
        self.records: list[Record] = []
        self.entries: list[bytes] = []
        self.ends: list[int] = [0]
        """Height -> number of entries up to that block."""

    def grow(self, *payloads: bytes, mute: tuple[str, ...] = ()) -> Block:
        rows = [(batch_digest(EntryKind.BLOCK, payload), len(payload)) for payload in payloads]
        block = self.growing.grow(rows, mute=mute)
        self.records += [bft.batch("a", EntryKind.BLOCK, payload) for payload in payloads]
        self.records.append((bft.BLOCK, block.encoded))
        for payload in payloads:
            self._entry(block, EntryKind.BLOCK, payload)
        if block.mark:
            self._entry(block, block.mark, b"")
        assert len(self.entries) == block.index
        self.ends.append(block.index)
        return block

    def _entry(self, block: Block, kind: int, payload: bytes) -> None:
        self.entries.append(encode_entry(len(self.entries) + 1, block.round, kind, payload))

    def says(self, block: Block) -> None:
        """Record that the node has signed a message with a certificate for `block`."""
        qc = seal(COMMITTEE, block, "abc").encode()
        self.records.append(bft.LastSigned(1, Safety(), high_qc=qc).record())


def items(records: list[Record]) -> Iterator[Item]:
    return iter([("segment", record) for record in records])


def read(records: list[Record]) -> tuple[list[bytes], int, list[Damage]]:
    """Returns (entries, index of the last committed entry, damage)."""
    entries: list[bytes] = []
    committed = 0
    damage = []
    for item in translate(items(records)):
        if isinstance(item, Damage):
            damage.append(item)
        elif item[1][0] == raft.ENTRY:
            entries.append(item[1][1])
        else:
            committed = raft.replay([item[1]]).commit
            assert damage or committed == len(entries)
    return entries, committed, damage


def test_a_certified_child_in_the_next_round_commits_a_block_with_its_ancestors() -> None:
    chain = Chain()
    for number in range(6):
        chain.grow(b"%d" % number, b"and %d" % number)
    entries, committed, damage = read(chain.records)
    # The block at height 6 certifies height 5, which commits height 4.
    assert committed == chain.ends[4]
    assert entries == chain.entries[: chain.ends[5]], "the certified block is read, too, but does not count as committed"
    assert not damage
    chain.says(chain.growing.top)
    entries, committed, _ = read(chain.records)
    assert (entries, committed) == (chain.entries, chain.ends[5])
    assert {entry[16] for entry in entries} == {EntryKind.BLOCK, EntryKind.DIGEST}


def test_a_block_is_not_committed_if_the_next_round_has_no_block() -> None:
    chain = Chain()
    chain.grow(b"1")
    chain.grow(b"2")
    due = chain.growing.top.schedule
    leader = COMMITTEE.members[due[(chain.growing.top.round + 1) % len(due)]]
    chain.grow(b"3", mute=(leader,))
    chain.says(chain.growing.top)
    assert read(chain.records)[1] == chain.ends[1], "height 3 is certified, but not in the round after that of height 2"
    chain.grow(b"4")
    chain.says(chain.growing.top)
    assert read(chain.records)[1] == chain.ends[3]


def test_a_record_that_a_block_was_committed_counts_as_well() -> None:
    chain = Chain()
    first = chain.grow(b"1")
    chain.grow(b"2")
    assert read(chain.records)[1] == 0
    chain.records.append((bft.COMMIT, first.digest))
    assert read(chain.records)[1] == 1


def test_a_block_that_is_not_in_the_chain_has_no_entries() -> None:
    chain = Chain()
    chain.grow(b"1")
    fork = Growing(COMMITTEE, TIMING)
    beside = fork.grow([(batch_digest(EntryKind.BLOCK, b"no"), 2)], mute=("b",))
    chain.records += [bft.batch("c", EntryKind.BLOCK, b"no"), (bft.BLOCK, beside.encoded)]
    for number in range(3):
        chain.grow(b"%d" % (2 + number))
    chain.says(chain.growing.top)
    assert read(chain.records) == (chain.entries, chain.ends[3], [])


def test_checkpoint_marks_are_entries_and_a_new_segment_repeats_nothing() -> None:
    chain = Chain()
    for number in range(3):
        chain.grow(bytes([number]) * 4_800)
    base = chain.growing.blocks[2]
    assert base.mark == EntryKind.CHECKPOINT
    again = [(bft.BASE, base.encoded), *chain.records[-2:]]
    chain.records += again
    chain.grow(b"4")
    chain.grow(b"5")
    entries, committed, damage = read(chain.records)
    assert entries == chain.entries[: chain.ends[4]]
    assert committed == chain.ends[3]
    assert not damage
    assert EntryKind.CHECKPOINT in {entry[16] for entry in entries}


def test_entries_that_a_fetched_snapshot_covers_are_read_from_the_other_nodes() -> None:
    chain = Chain()
    for number in range(8):
        chain.grow(b"%d" % number)
    chain.says(chain.growing.top)
    base = chain.growing.blocks[5]
    place = chain.records.index((bft.BLOCK, base.encoded)) + 1
    behind = [*chain.records[:4], (bft.BASE, base.encoded), *chain.records[place:]]
    held = {"a": chain.records, "b": chain.records, "c": behind}
    folders = {name: Path(name) for name in held}

    def source(folder: Path) -> Iterator[Item]:
        return translate(items(held[folder.name]))

    report = audit_folders(folders, source, members=4)
    assert report.passed
    assert report.agreed_index == chain.ends[8], "the certified tip is held by a majority"
    assert report.nodes["c"].gaps
    log = ArchivedLog(folders, source, members=4)
    assert list(log) == chain.entries
    value = GENESIS
    for entry in chain.entries:
        value = extend_chain(value, entry)
    assert report.chain == value.hex()


def test_two_nodes_with_different_committed_blocks_are_a_fork() -> None:
    one, other = Chain(), Chain()
    for number in range(4):
        one.grow(b"%d" % number)
        other.grow(b"%d" % (number if number < 1 else number + 5))
    for chain in (one, other):
        chain.says(chain.growing.top)
    held = {"a": one.records, "b": other.records}
    report = audit_folders({name: Path(name) for name in held}, lambda folder: translate(items(held[folder.name])), members=4)
    assert [fork.index for fork in report.forks] == [2]


def test_a_batch_that_is_in_two_blocks_has_two_entries() -> None:
    chain = Chain()
    chain.grow(b"same")
    chain.grow(b"same")
    chain.grow()
    chain.says(chain.growing.top)
    entries, _, damage = read(chain.records)
    assert entries == chain.entries
    assert [entry[17:] for entry in entries[:2]] == [b"same", b"same"]
    assert not damage


def test_a_batch_is_kept_for_a_second_block_even_if_its_first_one_is_long_ago(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bft_log, "KEPT_BYTES", 100)
    chain = Chain()
    for payload in (b"same", *[b"%d" % number * 20 for number in range(6)], b"same", b"a", b"b"):
        chain.grow(payload)
    chain.says(chain.growing.top)
    assert read(chain.records) == (chain.entries, chain.ends[9], [])


def test_missing_batches_and_invalid_records_are_reported_as_damage() -> None:
    chain = Chain()
    chain.grow(b"1", b"2")
    chain.grow(b"3")
    chain.says(chain.growing.top)
    without = [record for record in chain.records if record != bft.batch("a", EntryKind.BLOCK, b"2")]
    (damage,) = read(without)[2]
    assert (damage.kind, "entry 2" in damage.detail) == ("corrupt", True)
    for record in ((bft.BLOCK, b"junk"), (bft.SAFETY, b"junk"), (bft.BATCH, b"")):
        (damage,) = read([record, *chain.records])[2]
        assert damage.kind == "corrupt"


def test_a_record_of_an_unknown_kind_is_refused_and_not_reported_as_damage() -> None:
    with pytest.raises(NewerFormat, match="kind 99"):
        read([(99, b"")])
