"""The journal: stores the records of the core durably, in append-only files called segments. Only the
newest segment is needed. Records that are written together form a *batch*, which survives a crash completely or not at all.

A segment begins with the core's whole state (`Core.state_records`), so it replaces all older ones. Deleting those never loses a
vote. At a start, `choose_segment` decides which one is valid.

If a segment contains damaged bytes, the question is whether they had been durable before:

- Nothing shows that they were. They are then a *torn tail*: a crash interrupted the write. `Journal.open` removes it.
- A later batch or a newer file shows that they were. This node may have acknowledged them.
  With Raft, a later batch tells what the node had promised (`consensus.raft.records.PROMISE`); the node can then start and get
  the lost entries from its peers. Otherwise `JournalCorrupt` is raised. A BFT member then begins a new journal
  (`node.storage.forgetting`); any other node does not start.

docs/explanation/durability.md says what the journal must survive. The layout is described in docs/reference/journal-format.md and
`node.storage.segment`. This module only makes lists of `node.disk` operations. The exception is `Journal.open`, which performs
some itself, because the journal must be repaired durably before the node uses its content.

Space is reserved in advance: after the end of the segment, so that votes and terms can be written on a full disk, and for the
next segment (`SPARE`). The journal frees space only when it replaces a segment.

A torn write that was removed must not reappear after a second power cut. So opening a journal takes these steps, each durable
before the next:

1. If there is a newer, unfinished segment: remove it, fsync the folder.
2. Overwrite everything after the intact end of the newest complete segment with zeros; fdatasync. Without this step, a later cut
   could show old bytes after new ones.
3. Append an empty batch that begins a new *incarnation* (the number of this start of the node); fdatasync; fsync the folder. This
   also makes durable what was read back but perhaps never synced. The protocol core is about to rely on it.
4. Remove older segments (or rename them to `archive-`); fsync the folder.

Only then does the core get the records. Old batches are rejected even if the disk loses the zeros of step 2 although fdatasync
returned: each batch continues a checksum over all batches before it, including the one from step 3, and a batch of an older
incarnation is not accepted after one of a newer incarnation. Beginning a new segment at every start would also be safe, but it
would have to copy the core's whole state before the core exists.

A *rotation* replaces the current segment by a new one that begins with the core's complete state. So recovery never has to
combine segments, at the price of writing that state again, at most once a snapshot. The steps are Sync(old), Create(new),
Append(new: header and state), Sync(new), SyncDirectory, Remove(old), and SyncDirectory. If old is to be archived, its reserved
space is cut off (Truncate, Sync), and it is renamed instead of removed. The power may fail between any two steps:

- Before Create, the node continues with old.
- Before the first SyncDirectory returns, new may be missing, empty, torn or complete. If it is complete, it is used. Otherwise it
  is removed and old is used. Any damage in old is then corruption, because Sync(old) returned before new existed. The header of
  new also says how long old must be.
- After that, new is used. If old is still there, it is removed or renamed again. It is complete with or without its zeros.

Going back to the old segment is safe only if nothing was promised in the new one. Batches are written to it only after the
rotation is complete, so the first of them says that the state was synced, and recovery never goes back if it finds one. By then,
the removal of the old file is durable, too. An archived segment proves that the next one was durable, so the node refuses to
start if no later segment is left.

The argument depends on the order of the steps. So when the journal joins several jobs under one fsync, it joins only consecutive
appends to the same file.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, Protocol

from consensus.core import Record
from consensus.marks import sometimes
from node.disk import Append, Create, Disk, Op, Remove, Rename, Reserve, Sync, SyncDirectory, Truncate, UnusableData
from node.storage.segment import (
    MAX_INIT_BYTES,
    VERSION,
    Batch,
    Header,
    Identity,
    Segment,
    SegmentVersionError,
    decode_header,
    encode_batch,
    parse_segment,
)

RESERVE_BYTES: Final = 8 << 20
"""Bytes reserved after a segment's end. If an append stays within this space, its fsync has no metadata to write."""

SPARE: Final = "for-next-segment"
"""The file that reserves the space of the next segment."""

_OFFSET_BITS: Final = 48
"""A position (see `Journal`) is the segment's number followed by this many bits for the offset in the segment."""
_NAME: Final = re.compile(r"(journal|archive)-(\d{16})\.seg")


class JournalError(UnusableData):
    """The journal cannot be used. The text says which file and offset, what is wrong, and what to do."""


class JournalMissing(JournalError):
    """There is no segment: the disk was wiped, or the node was never set up with `init`. With an empty journal, a node that has
    voted could vote again."""


class JournalCorrupt(JournalError):
    """Data that was durable is damaged or missing. The node must not vote."""


class JournalForeign(JournalError):
    """The folder belongs to another node or another cluster."""


class JournalVersion(JournalError):
    """The journal has a format that this program cannot read."""


def segment_name(number: int) -> str:
    """File name of a segment."""
    return f"journal-{number:016d}.seg"


def archive_name(number: int) -> str:
    """File name of a replaced segment that is kept."""
    return f"archive-{number:016d}.seg"


def segment_numbers(names: Iterable[str], kind: str) -> list[int]:
    """Return the sorted numbers of the segments among these files. `kind`: `journal` or `archive`."""
    found = (_NAME.fullmatch(name) for name in names)
    return sorted(int(match[2]) for match in found if match and match[1] == kind)


@dataclass(slots=True)
class RecoveredJournal:
    """What `Journal.open` found on the disk. All of it is durable."""

    records: list[Record]
    notes: list[str] = field(default_factory=list)
    """What was dropped or removed, as sentences for the log: how many bytes, where and why."""
    torn_bytes: int = 0
    """Bytes that were dropped from the end of files, because a crash had interrupted their write."""
    incarnation: int = 0
    """Number of this start of the node, counted from 1."""
    after_damage: list[Record] = field(default_factory=list)
    """The intact records after a damaged part that had been durable. `records` are then those before it. Empty if there is no
    such damage."""
    outdated: bool = False
    """Whether the segment has an older format version. Older programs can read it until it is replaced by a new one."""
    own: list[bytes] = field(default_factory=list)
    """The node's own records (`Batch.own`), also those after a damaged part."""


def merge(lists: Iterable[Sequence[Op]]) -> list[Op]:
    """Join lists of operations in order. Consecutive appends to a file become one, with one sync after them.

    This is safe because only consecutive `Append` and `Sync` operations on the same file are merged. The file's bytes reach the
    disk in the same order, and the sync returns before any other operation begins. Callers wait until the whole list is done, not
    for single syncs."""
    merged: list[Op] = []
    name, sync = "", False
    parts: list[bytes] = []

    def flush() -> None:
        nonlocal sync
        if parts:
            merged.append(Append(name, parts[0] if len(parts) == 1 else b"".join(parts)))
            parts.clear()
        if sync:
            merged.append(Sync(name))
            sync = False

    for ops in lists:
        for op in ops:
            kind = type(op)
            if kind is not Append and kind is not Sync:
                flush()
                merged.append(op)
                continue
            assert isinstance(op, Append | Sync)
            if op.name != name:
                flush()
                name = op.name
            if isinstance(op, Append):
                parts.append(op.data)
            else:
                sync = True
    flush()
    return merged


def is_unsynced(ops: Sequence[Op]) -> bool:
    """Whether operations of the journal only append, as those of `Journal.append_unsynced` do."""
    return len(ops) == 1 and type(ops[0]) is Append


class Recorder(Protocol):
    """The journal's interface to a replica. Tests and the simulator can wrap a `Journal` in another class with this interface, to
    observe its records."""

    @property
    def size(self) -> int:
        """As `Journal.size`."""

    def append(self, records: Sequence[Record]) -> tuple[list[Op], int]:
        """As `Journal.append`."""

    def append_unsynced(self, records: Sequence[Record]) -> list[Op]:
        """As `Journal.append_unsynced`."""

    def rotate(self, state_records: Sequence[Record]) -> tuple[list[Op], int]:
        """As `Journal.rotate`."""

    def note_synced(self, position: int) -> None:
        """As `Journal.note_synced`."""

    def reserve(self, next_segment: bool) -> list[Op]:
        """As `Journal.reserve`."""

    def room(self, disk: Disk) -> tuple[int, int]:
        """As `Journal.room`."""


class Journal:
    """Makes the operations that write the current segment. The caller must pass them on to the disk in the same order.

    A *position* in the journal is one number, which includes that of the segment. Later positions are higher. Everything
    before a position is durable once the operations that were returned with it are done."""

    __slots__ = (
        "_archive",
        "_base",
        "_chain",
        "_end",
        "_identity",
        "_incarnation",
        "_name",
        "_number",
        "_reserve",
        "_seed",
        "_synced",
    )

    def __init__(
        self, *, identity: Identity, number: int, incarnation: int, base: int, end: int, chain: int, seed: int, archive: bool,
        reserve: int,
    ) -> None:  # fmt: skip
        """Use `Journal.open` instead. `base`: offset of the end of the segment's first batch, the core's state. `end`: offset of
        the end of the segment; everything before it is durable. `chain`: CRC over all batches of the segment. `seed`: see
        `Segment.seed`. For `archive` and `reserve`, see `open`."""
        self._identity = identity
        self._incarnation = incarnation
        self._archive = archive
        self._reserve = reserve
        self._begin(number, base, end, chain, seed)

    def _begin(self, number: int, base: int, end: int, chain: int, seed: int) -> None:
        self._number = number
        self._name = segment_name(number)
        self._seed = seed
        self._base = base
        self._end = end
        self._synced = end
        self._chain = chain

    @property
    def size(self) -> int:
        """Size of the current segment in bytes, without the core's state at its beginning."""
        return self._end - self._base

    @property
    def position(self) -> int:
        """The position after everything appended so far."""
        return self._number << _OFFSET_BITS | self._end

    @staticmethod
    def create_ops(identity: Identity, reserve: int = RESERVE_BYTES, salt: int = 0) -> list[Op]:
        """Return the operations that create the first segment, without records, in an empty folder. Only for the set-up of a new
        node (`init`): a node that has voted must never start with an empty journal, because it could vote again. `salt`: a random
        number of 32 bits that nobody else knows (`Segment.seed`)."""
        data = first_segment(identity, salt, [])
        name = segment_name(1)
        ops: list[Op] = [Create(name, reserve), Append(name, data), Sync(name), SyncDirectory()]
        return [*ops, Reserve(SPARE, reserve)] if reserve else ops

    @staticmethod
    def open(
        disk: Disk, identity: Identity, archive: bool = False, reserve: int = RESERVE_BYTES, heal: bool = False
    ) -> tuple[Journal, RecoveredJournal]:
        """Read the journal, remove an incomplete write at the end (a *torn tail*), and record a new incarnation (start of the
        node). All of it is durable on return. `archive`: keep old segments instead of removing them. `reserve`: bytes to reserve
        after the end of a segment. `heal`: whether to open a journal that has intact records after a damaged part.
        `RecoveredJournal.after_damage` then contains them. New records are appended after them, and the damaged part stays until
        the next `rotate`.

        Raises JournalMissing, JournalCorrupt, JournalForeign and JournalVersion, which leave the disk unchanged, and
        DiskError."""
        names = disk.names()
        segment, number, newer = choose_segment(disk, names, identity, heal)
        recovered = RecoveredJournal([record for batch in segment.batches for record in batch.records])
        recovered.own = [data for batch in (*segment.batches, *segment.later) for data in batch.own]
        last = segment.last
        incarnation = last.incarnation
        name = segment_name(number)
        if newer is not None:
            sometimes("recovery: a segment without its first batch is removed")
            # Remove it durably before the older segment is changed. As long as it exists, it says that the older one is complete.
            disk.perform([Remove(newer.name), SyncDirectory()])
            recovered.torn_bytes += newer.torn_bytes
            recovered.notes.append(
                f"{newer.name}: dropped ({newer.torn_bytes} bytes). A crash had interrupted the write of its first batch; "
                f"{name} still holds all records"
            )
            if newer.header is not None:
                incarnation = max(incarnation, newer.header.incarnation)
        if segment.later:
            sometimes("recovery: records that were durable are damaged, and later ones are intact")
            recovered.after_damage = [record for batch in segment.later for record in batch.records]
            recovered.notes.append(
                f"{name}: damaged from offset {segment.end} to {segment.later[0].offset} ({segment.damage}); only other nodes "
                "can have the lost log entries"
            )
        elif segment.damage:
            sometimes("recovery: a torn tail is dropped")
            recovered.torn_bytes += segment.torn_bytes
            recovered.notes.append(
                f"{name}: dropped a torn tail of {segment.torn_bytes} bytes at offset {segment.end} "
                f"({segment.damage}); nothing shows that these bytes had ever been synced"
            )
        # Remove the torn tail durably before anything is appended. Otherwise its bytes could reappear after new batches when the
        # power fails again.
        disk.perform([Truncate(name, last.end, reserve), Sync(name)])
        incarnation += 1
        data, chain = encode_batch([], incarnation, last.end, last.chain, segment.seed)
        # The syncs above and below also make the batches durable that were read from the file but may not have been synced
        # before. From now on the node relies on them.
        disk.perform([Append(name, data), Sync(name), *_open_spare(SPARE in names, reserve), SyncDirectory()])
        older = [other for other in segment_numbers(names, "journal") if other < number]
        if older:
            sometimes("recovery: a segment that was replaced is still there and is removed")
            disk.perform([*(_retire(other, archive) for other in older), SyncDirectory()])
            done = "archived" if archive else "removed"
            recovered.notes.extend(f"{segment_name(other)}: replaced by {name}; {done}" for other in older)
        recovered.incarnation = incarnation
        recovered.outdated = segment.header is not None and segment.header.version < VERSION
        base = segment.batches[0].end if segment.batches else segment.header_size
        end = last.end + len(data)
        return Journal(
            identity=identity,
            number=number,
            incarnation=incarnation,
            base=base,
            end=end,
            chain=chain,
            seed=segment.seed,
            archive=archive,
            reserve=reserve,
        ), recovered

    def append(self, records: Sequence[Record]) -> tuple[list[Op], int]:
        """Return (operations that make `records` durable, position after them). The records form one batch. Without records, the
        list is empty, and the position has not changed."""
        if not records:
            return [], self.position
        data, self._chain = encode_batch(records, self._incarnation, self._synced, self._chain, self._seed)
        self._end += len(data)
        return [Append(self._name, data), Sync(self._name)], self.position

    def append_unsynced(self, records: Sequence[Record]) -> list[Op]:
        """Return the operations that append a batch for which nothing waits. It becomes durable with the next one."""
        data, self._chain = encode_batch(records, self._incarnation, self._synced, self._chain, self._seed)
        self._end += len(data)
        return [Append(self._name, data)]

    def note_synced(self, position: int) -> None:
        """Note that the operations returned with `position` are done. Later batches record this, so that recovery can distinguish
        corruption from a torn tail. Positions of older segments are ignored. Raises ValueError for a position after the journal's
        end."""
        if position > self.position:
            raise ValueError(f"position {position} lies after the end of the journal ({self.position}); it was never given out")
        if position >> _OFFSET_BITS != self._number:
            sometimes("a write is done to a segment that has been replaced since")
        else:
            self._synced = max(self._synced, position & ((1 << _OFFSET_BITS) - 1))

    def reserve(self, next_segment: bool) -> list[Op]:
        """Return the operations that reserve space after the segment's end and, with `next_segment`, for the next segment. If the
        disk has too little space, less or nothing is reserved. Half of the space is requested first, because that is enough to
        continue."""
        if not self._reserve:
            return []
        sizes = (self._reserve // 2, self._reserve)
        ops: list[Op] = [Reserve(self._name, self._end + size) for size in sizes]
        if next_segment:
            ops += [*(Reserve(SPARE, size) for size in sizes), Sync(SPARE), SyncDirectory()]
        return ops

    def room(self, disk: Disk) -> tuple[int, int]:
        """Return (bytes that fit into the reserved space after the end of the segment, bytes that should be reserved there). The
        first number assumes that all operations returned so far will be done."""
        return disk.size(self._name) - self._end, self._reserve

    def rotate(self, state_records: Sequence[Record]) -> tuple[list[Op], int]:
        """Return (operations that start a new segment and then remove or archive the old one, position after them).
        `state_records` is the core's whole state. It must include the effect of everything appended before."""
        old, old_end, number = self._number, self._end, self._number + 1
        data, base, chain, seed = _new_segment(self._identity, number, self._incarnation, self._end, self._chain, state_records)
        ops: list[Op] = [Sync(self._name)]  # first, because the new file's existence says that this one is complete
        self._begin(number, base, len(data), chain, seed)
        # `_begin` treats the state as synced already, and the next batch will say so. That is safe, because the next batch is
        # written only after the sync below has returned: `merge` never moves a batch to before a SyncDirectory.
        ops += [Create(self._name, self._reserve, SPARE), Append(self._name, data), Sync(self._name), SyncDirectory()]
        if self._archive:
            # Not earlier: until the new segment is durable, a restart may need the space that the old one has reserved.
            ops += [Truncate(segment_name(old), old_end), Sync(segment_name(old))]
        ops += [_retire(old, self._archive), SyncDirectory()]
        return ops, self.position


def _open_spare(exists: bool, reserve: int) -> list[Op]:
    """Return the operations that reserve space for the next segment when the node starts. `exists`: whether the file SPARE
    exists. It may then contain an old segment, because a power failure can undo the renaming of a file. So it is overwritten with
    zeros. Otherwise the next segment would have old batches after its end."""
    if not reserve:
        return []
    return [Truncate(SPARE, 0, reserve) if exists else Reserve(SPARE, reserve), Sync(SPARE)]


def _retire(number: int, archive: bool) -> Op:
    if archive:
        return Rename(segment_name(number), archive_name(number))
    return Remove(segment_name(number))


def first_segment(identity: Identity, salt: int, records: Sequence[Record]) -> bytes:
    """Return the bytes of the segment with which a journal begins. `salt`: see `Journal.create_ops`."""
    data, _, _, _ = _new_segment(identity, 1, 0, 0, salt, records)
    return data


def _new_segment(
    identity: Identity, number: int, incarnation: int, previous_end: int, previous_chain: int, records: Sequence[Record]
) -> tuple[bytes, int, int, int]:
    """Return a new segment as (its bytes, end of its first batch, CRC from which the next batch continues, `Segment.seed`).
    `records`: the content of that batch, the core's state."""
    header = Header(identity, number, incarnation, previous_end, previous_chain).encode()
    start = int.from_bytes(header[-4:], "little")
    data, chain = encode_batch(records, incarnation, 0, start, start)
    return header + data, len(header) + len(data), chain, start


# ------------------------------------------------------------------------- reading, which never changes the disk


def _load(disk: Disk, number: int, identity: Identity) -> Segment:
    name = segment_name(number)
    try:
        segment = parse_segment(name, number, disk.read(name), identity)
    except SegmentVersionError as error:
        raise JournalVersion(f"{name}: {error}", "Nothing was changed; start the program version that wrote it") from None
    header = segment.header
    if header is not None and header.identity != identity:
        raise JournalForeign(
            f"{name} belongs to node {header.identity.node!r} of cluster {header.identity.cluster!r}, this is node "
            f"{identity.node!r} of cluster {identity.cluster!r}; give this node its own data folder"
        )
    return segment


ADVICE: Final = (
    "This node must not vote with what is left. Keep the folder for inspection; replace the node by a new one (`replace NODE`)."
)
"""The advice of `JournalCorrupt`."""


def _corrupt(name: str, offset: int, what: str) -> JournalCorrupt:
    sometimes("recovery: data that was durable is damaged, and the node does not start")
    return JournalCorrupt(f"{name}, offset {offset}: {what}", ADVICE)


def choose_segment(disk: Disk, names: list[str], identity: Identity, heal: bool = False) -> tuple[Segment, int, Segment | None]:
    """Return (valid segment, its number, newer). `newer` is a later segment that is incomplete and must be removed, or None.
    `heal`: whether to accept a valid segment that has intact batches after a damaged part (`Segment.later`). Raises
    JournalMissing, JournalCorrupt, JournalForeign, JournalVersion, DiskError."""
    numbers, archived = segment_numbers(names, "journal"), segment_numbers(names, "archive")
    if not numbers:
        sometimes("recovery: there is no journal, and the node does not start")
        what = f"there are only archived segments, up to {archive_name(archived[-1])}" if archived else "none is there"
        raise JournalMissing(
            f"no journal segment (journal-*.seg) in the data folder of node {identity.node!r}: {what}",
            f"If its disk was wiped, it must come back as a new member (`replace {identity.node}`), because an empty journal "
            "would forget its votes",
        )
    number, newer = numbers[-1], None
    segment = _load(disk, number, identity)
    healable = heal and _tells_promises(segment)
    if not segment.batches and not healable:
        newer = segment
        segment = _before_torn_rotation(disk, numbers, newer, identity, heal)
        number -= 1
    elif segment.damage and segment.proof and not healable:
        raise _corrupt(segment.name, segment.end, f"{segment.damage}, although {segment.proof}")
    if archived and archived[-1] >= number:
        raise _corrupt(
            segment.name,
            0,
            f"{archive_name(archived[-1])} shows that segment {archived[-1] + 1} was durable once, but it is missing",
        )
    return segment, number, newer


def _tells_promises(segment: Segment) -> bool:
    """Whether a batch after the damage tells what the node had promised. The empty ones, with which each start begins, do not."""
    return any(batch.records for batch in segment.later)


def _before_torn_rotation(disk: Disk, numbers: list[int], newer: Segment, identity: Identity, heal: bool) -> Segment:
    """Return the segment before `newer`. The first batch of `newer` is incomplete, probably because a crash interrupted the
    switch from the old segment to the new one. Raises JournalCorrupt if a crash alone cannot explain the files. `heal`: as for
    `choose_segment`."""
    if newer.proof:
        raise _corrupt(newer.name, newer.end, f"{newer.damage}, although {newer.proof}")
    previous = numbers[-1] - 1
    if previous not in numbers:
        # An old segment is removed only after the new one is durable. So the new one had been durable, and is damaged now.
        only_init = previous == 0 and newer.torn_bytes <= MAX_INIT_BYTES
        hint = ", or this node's `init` was interrupted: then empty the folder and repeat it" if only_init else ""
        raise _corrupt(newer.name, newer.end, f"{newer.damage or 'no state batch'}, and no older segment is left{hint}")
    segment = _load(disk, previous, identity)
    if heal and _tells_promises(segment):
        if newer.header is not None:
            complete = segment.last.end == newer.header.previous_end
        else:  # nothing says where the old segment ended, so no damaged bytes may follow its last intact batch
            complete = segment.end + segment.torn_bytes <= segment.last.end
        if complete:
            return segment
    if segment.damage or not segment.batches:
        what = segment.damage or "no state batch"
        raise _corrupt(segment.name, segment.end, f"{what}, although it was complete before {newer.name} was made")
    if newer.header is not None and segment.end < newer.header.previous_end:
        raise _corrupt(
            segment.name,
            segment.end,
            f"it ends here, although {newer.name} says that it was complete up to {newer.header.previous_end}",
        )
    return segment


@dataclass(slots=True)
class SegmentView:
    """A segment as shown in an audit. `batches[0]` holds the core's state, with which the segment begins. A batch without records
    was written at a start of the node."""

    name: str
    number: int
    archived: bool
    identity: Identity | None
    """None if the header is damaged."""
    incarnation: int
    """How often the node had been started when the last of `batches` was written."""
    batches: list[Batch]
    end: str
    """`clean`, `torn` (a crash interrupted the last write) or `corrupt` (data that had been durable is damaged)."""
    message: str
    """What is wrong and where. Empty if `end` is `clean`."""


def read_segments(disk: Disk) -> Iterator[SegmentView]:
    """Yield all segments, including archived ones, sorted by number. A segment that exists both as `journal` and as `archive`
    file is yielded twice. Raises JournalVersion, DiskError."""
    names = disk.names()
    found = sorted((int(match[2]), match[1], name) for name in names if (match := _NAME.fullmatch(name)))
    last = max((number for number, _, _ in found), default=0)
    headers = {number: _peek(disk, number, name) for number, _, name in found}
    known = next((header.identity for header in headers.values() if header is not None), None)
    for number, kind, name in found:
        try:
            segment = parse_segment(name, number, disk.read(name), known)
        except SegmentVersionError as error:
            raise JournalVersion(f"{name}: {error}") from None
        header = segment.header
        end, message = "clean", ""
        following = headers.get(number + 1)
        short = following is not None and segment.end < following.previous_end
        if segment.damage or not segment.batches or short:
            what = segment.damage or ("it ends early" if segment.batches else "no state batch")
            message = f"{name}, offset {segment.end}: {what}"
            reason = segment.proof
            if not reason and number < last:
                reason = "it was complete before the next segment was made"
            if reason:
                end, message = "corrupt", f"{message}, although {reason}"
            else:
                end, message = "torn", f"{message} ({segment.torn_bytes} bytes)"
        if segment.batches:
            incarnation = segment.batches[-1].incarnation
        elif header:
            incarnation = header.incarnation
        else:
            incarnation = 0
        yield SegmentView(
            name=name,
            number=number,
            archived=kind == "archive",
            identity=header.identity if header else None,
            incarnation=incarnation,
            batches=segment.batches,
            end=end,
            message=message,
        )


def _peek(disk: Disk, number: int, name: str) -> Header | None:
    """Return the header of a segment, or None if it is damaged."""
    try:
        found = decode_header(disk.read(name, 0, 4096))
    except SegmentVersionError as error:
        raise JournalVersion(f"{name}: {error}") from None
    return found[0] if found is not None and found[0].number == number else None
