"""Reads the journal's files, called segments: chooses the valid one when a node starts, and lists all of them for an audit.

If a segment contains damaged bytes, the question is whether they had been durable before:

- Nothing shows that they were. They are then a *torn tail*: a crash interrupted the write. `Journal.open` removes it.
- A later batch (records that were written together) or a newer file shows that they were. This node may have acknowledged them.
  With Raft, a later batch tells what the node had promised (`consensus.raft.records.PROMISE`); the node can then start and get
  the lost entries from its peers. Otherwise `JournalCorrupt` is raised, and the node does not start.

Nothing in this module changes the disk."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from consensus.marks import sometimes
from node.disk import Disk
from node.storage.segment import MOST_OF_INIT, Batch, Header, Identity, Segment, SegmentVersionError, decode_header, parse_segment

_NAME: Final = re.compile(r"(journal|archive)-(\d{16})\.seg")


class JournalError(Exception):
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


def _load(disk: Disk, number: int, identity: Identity) -> Segment:
    name = segment_name(number)
    try:
        segment = parse_segment(name, number, disk.read(name), identity)
    except SegmentVersionError as error:
        raise JournalVersion(f"{name}: {error}. Nothing was changed; start the program version that wrote it") from None
    header = segment.header
    if header is not None and header.identity != identity:
        raise JournalForeign(
            f"{name} belongs to node {header.identity.node!r} of cluster {header.identity.cluster!r}, this is node "
            f"{identity.node!r} of cluster {identity.cluster!r}; give this node its own data folder"
        )
    return segment


_ADVICE: Final = (
    "This node must not vote with what is left. Keep the folder for inspection; replace the node by a new one (`replace NODE`)"
)


def _corrupt(name: str, offset: int, what: str) -> JournalCorrupt:
    sometimes("recovery: data that was durable is damaged, and the node does not start")
    return JournalCorrupt(f"{name}, offset {offset}: {what}. {_ADVICE}.")


def choose_segment(disk: Disk, names: list[str], identity: Identity, heal: bool = False) -> tuple[Segment, int, Segment | None]:
    """Return (valid segment, its number, newer). `newer` is a later segment that is incomplete and must be removed, or None.
    `heal`: whether to accept a valid segment that has intact batches after a damaged part (`Segment.later`). Raises
    JournalMissing, JournalCorrupt, JournalForeign, JournalVersion, DiskError."""
    numbers, archived = segment_numbers(names, "journal"), segment_numbers(names, "archive")
    if not numbers:
        sometimes("recovery: there is no journal, and the node does not start")
        what = f"there are only archived segments, up to {archive_name(archived[-1])}" if archived else "none is there"
        raise JournalMissing(
            f"no journal segment (journal-*.seg) in the data folder of node {identity.node!r}: {what}. If its disk was wiped, it "
            f"must come back as a new member (`replace {identity.node}`), because an empty journal would forget its votes"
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
        only_init = previous == 0 and newer.torn_bytes <= MOST_OF_INIT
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
    words: str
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
        end, words = "clean", ""
        following = headers.get(number + 1)
        short = following is not None and segment.end < following.previous_end
        if segment.damage or not segment.batches or short:
            what = segment.damage or ("it ends early" if segment.batches else "no state batch")
            words = f"{name}, offset {segment.end}: {what}"
            reason = segment.proof
            if not reason and number < last:
                reason = "it was complete before the next segment was made"
            if reason:
                end, words = "corrupt", f"{words}, although {reason}"
            else:
                end, words = "torn", f"{words} ({segment.torn_bytes} bytes)"
        yield SegmentView(
            name,
            number,
            kind == "archive",
            header.identity if header else None,
            segment.batches[-1].incarnation if segment.batches else (header.incarnation if header else 0),
            segment.batches,
            end,
            words,
        )


def _peek(disk: Disk, number: int, name: str) -> Header | None:
    """Return the header of a segment, or None if it is damaged."""
    try:
        found = decode_header(disk.read(name, 0, 4096))
    except SegmentVersionError as error:
        raise JournalVersion(f"{name}: {error}") from None
    return found[0] if found is not None and found[0].number == number else None
