"""The records that Raft writes to its journal (the server's write-ahead log), and how the state is rebuilt from them."""

import struct
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgpack

from consensus import wire
from consensus.core import NodeId, Record, entry_position
from consensus.formats import NewerFormat, unknown_record
from consensus.marks import sometimes

HARD_STATE: Final = 1
"""Term and vote: term (u64), then the name of the node that this server voted for in that term; empty if it has not voted."""
ENTRY: Final = 2
"""An encoded entry. It replaces the entry at its index and all later ones."""
BASE: Final = 3
"""A durable snapshot covers all entries up to this one: index, term (u64 each)."""
COMMIT: Final = 4
"""All entries up to this one are committed: index (u64). After a restart, the server can apply them without waiting for the
leader."""
PROMISE: Final = 5
"""All that the server has promised so far: its term, the term and the index of its last entry (u64 each), and its vote as in
HARD_STATE. Written last in every batch of records. Needed only after a part of the journal or a snapshot was damaged: this record
still tells how the server has voted, and up to which entry it has confirmed the log."""
DROPPED: Final = 6
"""All earlier entries are void, because the snapshot before them is damaged. The log begins again after the last entry of an
older snapshot: index and term of that entry (u64 each); both 0 if there is no older snapshot."""
CONFLICT: Final = 7
"""Another server has committed another entry than this one at this index (u64). This log may be the only copy of acknowledged
writes, so the server never changes it again (`consensus.raft.extensions.log_conflicts`)."""
HISTORY: Final = 8
"""The server's latest starts (`consensus.raft.extensions.stamps.DiskHistory`), as the msgpack array [id of the latest start, a
stamp for the end of each earlier one, first index that is judged, whether the server has forgotten]. The last record counts."""
STAMPS: Final = 9
"""What the server remembers of its peers' disks: a msgpack array of stamps, each [member, start, term, index]. The last record
counts."""
LAST_KIND: Final = STAMPS

_U64: Final = struct.Struct("<Q")
_PLACE: Final = struct.Struct("<QQ")
_PROMISE: Final = struct.Struct("<QQQ")

Position = tuple[int, int]
"""(term, index) of a log entry. Of two logs, the one whose last entry has the higher position is more up-to-date (paper,
5.4.1)."""


@dataclass(slots=True)
class Stamp:
    """During its start with the id `start`, `member` had this term on its disk, and the committed entries up to `index`."""

    member: str
    start: int
    term: int
    index: int


def hard_state(term: int, voted_for: NodeId | None) -> Record:
    """Return a record of term and vote. Both are in one record, so a crash cannot separate them."""
    return HARD_STATE, _U64.pack(term) + (voted_for or "").encode()


def base(index: int, term: int) -> Record:
    """Return the record which says that a snapshot covers the log up to entry `index`. `term`: the term of that entry."""
    return BASE, _PLACE.pack(index, term)


def dropped(index: int, term: int) -> Record:
    """Return the record which says that the log begins again after entry `index`. `term`: the term of that entry."""
    return DROPPED, _PLACE.pack(index, term)


def commit(index: int) -> Record:
    """Return the record which says that the log is committed up to `index`."""
    return COMMIT, _U64.pack(index)


def conflict(index: int) -> Record:
    """Return the record which says that another server has committed another entry at `index`."""
    return CONFLICT, _U64.pack(index)


def conflict_in(records: Sequence[Record]) -> int:
    """Return the index in the first CONFLICT record, or 0 if there is none."""
    return next((_U64.unpack(data)[0] for kind, data in records if kind == CONFLICT), 0)


def history(start: int, earlier: Sequence[Stamp], first_index: int, forgot: bool) -> Record:
    return HISTORY, wire.pack([start, _as_arrays(earlier), first_index, forgot])


def last_history(records: Sequence[Record]) -> tuple[int, list[Stamp], int, bool]:
    """Return the arguments of the last record from `history`, or those of a server that has never started."""
    data = _last(records, HISTORY)
    if data is None:
        return 0, [], 0, False
    start, earlier, first_index, forgot = msgpack.unpackb(data)
    return start, [Stamp(*fields) for fields in earlier], first_index, forgot


def stamps(of_peers: Sequence[Stamp]) -> Record:
    return STAMPS, wire.pack(_as_arrays(of_peers))


def last_stamps(records: Sequence[Record]) -> list[Stamp]:
    data = _last(records, STAMPS)
    return [] if data is None else [Stamp(*fields) for fields in msgpack.unpackb(data)]


def _as_arrays(all_stamps: Sequence[Stamp]) -> list[tuple[str, int, int, int]]:
    return [(stamp.member, stamp.start, stamp.term, stamp.index) for stamp in all_stamps]


def _last(records: Sequence[Record], wanted: int) -> bytes | None:
    return next((data for kind, data in reversed(records) if kind == wanted), None)


def promise(term: int, voted_for: NodeId | None, last: Position) -> Record:
    """Return a record of everything that the server has promised. `last`: position of the last entry that it has confirmed."""
    return PROMISE, _PROMISE.pack(term, *last) + (voted_for or "").encode()


def last_promise(records: Sequence[Record]) -> tuple[int, NodeId | None, Position]:
    """Return (term, vote, position of the last confirmed entry) from the last PROMISE record. Raises ValueError if there is
    none."""
    data = _last(records, PROMISE)
    if data is None:
        raise ValueError("no intact record says what this server has promised")
    term, *last = _PROMISE.unpack_from(data)
    return term, data[_PROMISE.size :].decode() or None, (last[0], last[1])


@dataclass(slots=True)
class JournalState:
    """The state that a sequence of journal records describes. `entries[i]` has index `base_index + 1 + i`."""

    term: int = 0
    voted_for: NodeId | None = None
    base_index: int = 0
    base_term: int = 0
    entries: list[bytes] = field(default_factory=list)
    terms: list[int] = field(default_factory=list)
    """`terms[i]` is the term of `entries[i]`."""
    commit: int = 0
    confirmed: Position = (0, 0)
    """Position of the last entry that the server had confirmed, from the latest PROMISE record."""
    conflict_index: int = 0

    @property
    def last_index(self) -> int:
        """Index of the last entry, or `base_index` if there are no entries."""
        return self.base_index + len(self.entries)

    @property
    def last_term(self) -> int:
        """Term of the last entry, or `base_term` if there are no entries."""
        return self.terms[-1] if self.terms else self.base_term

    def rebase(self, index: int, term: int) -> None:
        """Drop the entries up to `index`, because a snapshot covers them. Later entries stay only if the entry at
        `index` has the term `term`. Raises ValueError if the log starts after the snapshot."""
        place = index - self.base_index
        if place < 0:
            raise ValueError(f"the log starts at {self.base_index + 1}, but the snapshot ends at {index}")
        if place == 0:
            return
        agrees = place <= len(self.entries) and self.terms[place - 1] == term
        self.entries = self.entries[place:] if agrees else []
        self.terms = self.terms[place:] if agrees else []
        self.base_index, self.base_term = index, term

    def restart(self, index: int, term: int) -> None:
        """Drop all entries. The log then starts after entry `index`, which has this term."""
        self.entries, self.terms = [], []
        self.base_index, self.base_term = index, term

    def add(self, record: Record) -> None:
        """Apply the next record. Raises ValueError if it contradicts the earlier ones."""
        kind, data = record
        if kind == ENTRY:
            index, term, _ = entry_position(data)
            place = index - self.base_index - 1
            if place < 0:
                raise ValueError(f"entry {index} is written again, though a snapshot covers everything up to {self.base_index}")
            if place > len(self.entries):
                raise ValueError(f"entry {index} follows entry {self.last_index}: the entries between them are missing")
            if place < len(self.entries) and index <= self.commit and self.entries[place] != data:
                raise ValueError(f"entry {index} is replaced, though everything up to {self.commit} is committed")
            if place < len(self.entries):
                sometimes("recovery: an entry of the journal was replaced later")
                del self.entries[place:], self.terms[place:]
            if term < self.last_term:
                raise ValueError(f"entry {index} has term {term}, but the entry before it has the later term {self.last_term}")
            self.entries.append(data)
            self.terms.append(term)
        elif kind == HARD_STATE:
            (term,) = _U64.unpack_from(data)
            vote = data[_U64.size :].decode() or None
            if term < self.term:
                raise ValueError(f"the term goes back from {self.term} to {term}")
            if term == self.term and self.voted_for not in (None, vote):
                raise ValueError(f"the vote of term {term} changes from {self.voted_for} to {vote}")
            self.term, self.voted_for = term, vote
        elif kind == BASE:
            index, term = _PLACE.unpack(data)
            if index >= self.base_index:
                self.rebase(index, term)
        elif kind == DROPPED:
            self.restart(*_PLACE.unpack(data))
        elif kind == COMMIT:
            self.commit = max(self.commit, _U64.unpack(data)[0])
        elif kind == CONFLICT:
            (self.conflict_index,) = _U64.unpack(data)
        elif kind == PROMISE:
            _, *last = _PROMISE.unpack_from(data)
            self.confirmed = last[0], last[1]
        elif kind not in (HISTORY, STAMPS):
            raise unknown_kind(kind)


def unknown_kind(kind: int) -> NewerFormat:
    """Return the error for a record whose kind Raft does not have."""
    return NewerFormat(unknown_record("Raft", kind, LAST_KIND))


def replay(records: Iterable[Record]) -> JournalState:
    """Read a sequence of records, oldest first. Raises ValueError with the reason if they contradict each other, and
    NewerFormat for an unknown kind."""
    replayed = JournalState()
    for number, record in enumerate(records):
        try:
            replayed.add(record)
        except NewerFormat as later:
            raise NewerFormat(f"journal record {number}: {later}") from None
        except (ValueError, struct.error) as error:
            raise ValueError(f"journal record {number}: {error}") from None
    return replayed
