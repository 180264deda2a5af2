"""A server's persistent state (term, vote, log, snapshot), and how much of it is on disk already."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from consensus.core import (
    ENTRY_HEADER_SIZE,
    UNLIMITED_SPACE,
    EntryKind,
    NodeId,
    Out,
    Record,
    SnapshotMeta,
    encode_entry,
    entry_kind,
    entry_payload,
    entry_position,
)
from consensus.marks import sometimes
from consensus.raft import records
from consensus.raft.log import Log
from consensus.raft.membership import Membership, decode, read_texts
from consensus.raft.records import Position
from consensus.raft.timing import SafetyViolation


@dataclass(slots=True)
class _UnfinishedWrite:
    """Records that are not durable yet."""

    ticket: int
    last_index: int
    """The log is durable up to this entry when the write has finished."""
    began_at: int


class PersistentState:
    """A server's persistent state (paper, figure 2) and its commit index. The state in memory may be ahead of the disk.

    Every change adds journal records to an `Out` and gives them a ticket, a number that only grows. The caller reports with
    `persisted` up to which ticket the records are durable. Records are written in the order of the changes, so the disk always
    has a state that this server once had. Invariants (I3 is in `consensus.raft.progress`):

    I1  delivered index <= commit index <= last index, and delivered index <= durable index <= last index. (Entries up to the
        delivered index were handed out to be applied; those up to the durable index are on this server's disk.)
    I2  The term never decreases. A vote never changes within its term.
    I4  Entries at or below the commit index are never truncated.
    """

    __slots__ = (
        "_durable_ticket",
        "_recorded_commit",
        "_sync_took",
        "_synced_at",
        "_unfinished_writes",
        "_unwritten",
        "_vote_ticket",
        "bound_term",
        "commit_index",
        "conflict_index",
        "delivered_index",
        "durable_index",
        "full",
        "full_since",
        "log",
        "lost",
        "node",
        "priority",
        "rolled_back_from",
        "room",
        "snapshot",
        "term",
        "voted_for",
    )

    def __init__(self, node: NodeId, membership: Membership) -> None:
        """`membership`: the members before the first entry of the log."""
        self.node = node
        self.term = 0
        self.voted_for: NodeId | None = None
        self.log = Log(membership)
        self.snapshot: SnapshotMeta | None = None
        self.commit_index = 0
        self.bound_term = 0
        """The latest term in which this server may have confirmed entries to a leader, or led."""
        self.lost: Position = (0, 0)
        """If a damaged disk has lost entries that this server may have confirmed: position of the last one. Until the log is at
        least as up-to-date again, the server may not lead. (0, 0): nothing is missing."""
        self.rolled_back_from = 0
        self.conflict_index = 0
        """For these two, see `consensus.core.CoreView` and `consensus.raft.rollback`."""
        self.durable_index = 0
        """Index up to which this server's log is on its disk."""
        self.delivered_index = 0
        """Index of the last entry that was handed out to be applied."""
        self.room = UNLIMITED_SPACE
        """Bytes of entries for which the disk has space. Terms, votes and entries without a payload do not count."""
        self.full = False
        """Whether the disk has no space for entries."""
        self.full_since = 0
        """When `full` last became true (microseconds)."""
        self.priority = 1
        """This server's priority as a leader (`consensus.raft.handover`)."""
        self._unfinished_writes: deque[_UnfinishedWrite] = deque()
        """Unfinished writes: [ticket, index up to which the write makes the log durable, start time]."""
        self._synced_at = self._sync_took = 0  # of the latest write that has finished
        self._durable_ticket = 0
        self._vote_ticket = 0
        self._recorded_commit = 0  # commit index in the latest COMMIT record
        self._unwritten: list[Record] = []  # records that recovery found missing in the journal

    # ---------------------------------------------------------------------------------------------- recovery

    def recover(
        self, journal: Iterable[Record], snapshot: SnapshotMeta | None, after_damage: Sequence[Record] | None = None
    ) -> None:
        """Rebuild the state from the journal and the newest snapshot. Raises ValueError if they contradict each other.
        `after_damage`: the intact records after a damaged part of the journal (all records if only the snapshot is damaged); None
        if nothing is damaged. They show how long the log was and how this server has voted. The leader will send the lost entries
        again."""
        replayed = records.replay(journal)
        before: list[bytes] = []
        if after_damage is not None:
            before = [*replayed.entries, *(record[1] for record in after_damage if record[0] == records.ENTRY)]
        if after_damage is not None and replayed.base_index > (snapshot.index if snapshot else 0):
            sometimes("recovery: the log is dropped, because the snapshot before it is damaged")
            start = (snapshot.index, snapshot.term) if snapshot else (0, 0)
            replayed.restart(*start)
            self._unwritten.append(records.dropped(*start))  # the next entries in the journal follow this one
        end = (replayed.last_term, replayed.last_index)
        if replayed.last_term > replayed.term:
            raise ValueError(f"the log ends in term {replayed.last_term}, but the latest term in the journal is {replayed.term}")
        self.term, self.voted_for = replayed.term, replayed.voted_for
        if snapshot is None:
            if replayed.base_index:
                raise ValueError(
                    f"the journal starts after entry {replayed.base_index}, and no snapshot covers the entries before"
                )
        else:
            if snapshot.index < replayed.base_index:
                raise ValueError(
                    f"the journal starts after entry {replayed.base_index}, but the newest snapshot ends at {snapshot.index}"
                )
            # The snapshot and the journal are written independently. After a power failure, the snapshot may be on disk although
            # the journal lacks the record of it, or even the record of the term in which it was fetched.
            if snapshot.term > self.term:
                sometimes("recovery: the snapshot is of a later term than the journal knows")
                self.term, self.voted_for = snapshot.term, None
                self._unwritten.append(records.hard_state(self.term, None))
            if snapshot.index > replayed.base_index:
                sometimes("recovery: the snapshot is ahead of the journal's base")
                self._unwritten.append(records.base(snapshot.index, snapshot.term))
            replayed.rebase(snapshot.index, snapshot.term)
            self.snapshot = snapshot
        members = read_texts(snapshot.members) if snapshot is not None and snapshot.members else self.log.membership
        self.log.restart(replayed.base_index, replayed.base_term, members)
        for entry, term in zip(replayed.entries, replayed.terms, strict=True):
            self.log.append(entry, term)
        if after_damage is not None:
            self._remember(*records.last_promise(after_damage), replayed.term, before)
        elif replayed.confirmed > max(end, self.position):
            # A snapshot was damaged earlier, and has been removed since. The leader has not sent all lost entries yet.
            self.lost = replayed.confirmed
        self.durable_index = self.log.last_index
        self.bound_term = self.term
        # Keep the commit index within the log (I1), even if the recorded one is beyond its end.
        self.commit_index = max(min(replayed.commit, self.log.last_index), self.log.base_index)
        self._recorded_commit = self.commit_index
        self.delivered_index = self.log.base_index
        self.conflict_index = replayed.conflict_index or records.conflict_in(after_damage or ())
        if self.conflict_index:
            # The other records would drop entries. The verdict is repeated, so that no single damaged batch takes it away.
            self._unwritten = [records.conflict(self.conflict_index)]

    def _remember(self, term: int, voted_for: NodeId | None, last: Position, journal_term: int, entries: Sequence[bytes]) -> None:
        """Restore what this server had promised before a part of its journal was damaged: its term, its vote, and the last entry
        that it had confirmed (`last`). `entries`: all that are still readable, also those that were dropped. Raises ValueError
        if the intact part of the journal is of a later term (`journal_term`), or if no other member has the lost entries."""
        if term < journal_term:
            raise ValueError(f"the journal has term {journal_term}, but the records after its damage say {term}")
        if term >= self.term:  # otherwise the term of a fetched snapshot is later, and this server has not voted in it
            self.term, self.voted_for = term, voted_for
            self._unwritten.append(records.hard_state(term, voted_for))
        if last > self.position:
            # A cluster may have begun with one server, and an entry that the log lacks now may have added the others. Entries
            # that the snapshot covers are older than its membership.
            found = [
                decode(entry_payload(entry))
                for entry in entries
                if entry_kind(entry) == EntryKind.MEMBERS and entry_position(entry)[0] > self.log.base_index
            ]
            if [self.log.membership, *found][-1].voters == (self.node,):
                raise ValueError(f"entries up to {last[1]} are damaged, and no other member has them")
            sometimes("recovery: this server has lost entries that it had confirmed")
            self.lost = last

    def start(self, now: int, out: Out) -> None:
        """Write the records that recovery found missing, and hand out the entries that are known to be committed."""
        if self._unwritten:
            out.records += self._unwritten
            self._unwritten = []
            self._vote_ticket = self._ticket(now, out)
        self.deliver(out)

    def state_records(self) -> list[Record]:
        """Return the records with which a new file of the journal starts: term and vote, the snapshot's index and term, all
        entries after the snapshot, the commit index, a conflict if there is one, and the record from `promise`, which also covers
        entries that are still `lost`."""
        meta = self.snapshot
        index, term = (meta.index, meta.term) if meta else (0, 0)
        kept = self.log.slice(max(index, self.log.base_index) + 1, self.log.last_index)
        return [
            records.hard_state(self.term, self.voted_for),
            records.base(index, term),
            *((records.ENTRY, entry) for entry in kept),
            records.commit(self.commit_index),
            *([records.conflict(self.conflict_index)] if self.conflict_index else []),
            self.promise(),
        ]

    @property
    def position(self) -> Position:
        """Position of the last entry in the log, or of the last confirmed entry that a damaged disk has lost (`lost`), if that is
        higher. The server votes only for candidates whose log ends at this position or a higher one."""
        return max(self.lost, (self.log.last_term, self.log.last_index))

    def promise(self) -> Record:
        """Return the record that ends every batch of journal records (`records.PROMISE`)."""
        return records.promise(self.term, self.voted_for, self.position)

    def rolled_back(self, entry: Position, leader: NodeId | None, now: int, out: Out) -> None:
        """Note that this server had confirmed `entry`, which its disk lacks. `leader`: that of the current term, if known."""
        self.rolled_back_from = entry[1]
        if entry > self.position:
            self.lost = entry
        # A vote in this term may be forgotten, too. So give it to a server that makes no use of it.
        if self.voted_for is None:
            self.vote(leader or self.node, now, out)
        out.records.append(self.promise())  # so that `lost` outlasts a restart
        self._ticket(now, out)
        out.changed = True

    def record_conflict(self, index: int, now: int, out: Out) -> None:
        """Note for good that another server has committed another entry at `index`."""
        sometimes("a server finds that entries which it has committed are lost")
        self.conflict_index = index
        self._add_commit_hint(out)
        out.records.append(records.conflict(index))
        self._ticket(now, out)
        out.changed = True

    def _regain(self, out: Out) -> None:
        """Note that this log has grown. If it is as up-to-date as before the damage, this server may lead again."""
        if (self.log.last_term, self.log.last_index) >= self.lost:
            sometimes("a server has all entries again that a damaged disk had lost")
            self.lost = (0, 0)
            out.changed = True

    # ----------------------------------------------------------------------------------------- term and vote

    def enter_term(self, term: int, vote: NodeId | None, now: int, out: Out) -> None:
        """Enter a later term and vote in it; `vote` is None if this server does not vote yet. Raises SafetyViolation if the term
        is not a later one."""
        if term <= self.term:
            raise SafetyViolation(f"{self.node}: term {term} does not come after {self.term}")
        self.term, self.voted_for = term, vote
        self._record_vote(now, out)

    def vote(self, candidate: NodeId, now: int, out: Out) -> None:
        """Vote for `candidate` in the current term. Does nothing if this server has voted for it already. Raises SafetyViolation
        if it has voted for another candidate."""
        if self.voted_for == candidate:
            return
        if self.voted_for is not None:
            raise SafetyViolation(f"{self.node}: voted for {self.voted_for} in term {self.term}, not {candidate}")
        self.voted_for = candidate
        self._record_vote(now, out)

    @property
    def vote_durable(self) -> bool:
        """Whether the current term and vote are durable."""
        return self._vote_ticket <= self._durable_ticket

    def _record_vote(self, now: int, out: Out) -> None:
        out.records.append(records.hard_state(self.term, self.voted_for))
        self._vote_ticket = self._ticket(now, out)

    def may_lead(self) -> bool:
        """Return whether this server may ask for votes. A server that has lost entries may not. A voter may. So may a server
        whose log contains its removal, if that entry is not committed yet. If none of the remaining voters has the entry, the
        removed server may be the only one that can be elected (thesis 4.2.2)."""
        log = self.log
        if self.lost != (0, 0):
            return False
        if self.node in log.membership.voters:
            return True
        return log.membership_index > self.commit_index and self.node in log.membership_at(log.membership_index - 1).voters

    # ---------------------------------------------------------------------------------------------- entries

    def append(self, payloads: Sequence[tuple[int, bytes]], now: int, out: Out) -> None:
        """Append a leader's new entries (kind, payload) in the current term."""
        before = self.log.membership
        for kind, payload in payloads:
            entry = encode_entry(self.log.last_index + 1, self.term, kind, payload)
            self.log.append(entry, self.term)
            out.records.append((records.ENTRY, entry))
        if self.log.membership is not before:
            out.changed = True
        self._add_commit_hint(out)
        self._ticket(now, out)

    def set_room(self, room: int, now: int) -> None:
        """Set the number of bytes of entries for which the disk has space."""
        if room <= 0 and not self.full:
            self.full_since = now
        self.room, self.full = room, room <= 0

    def take_room(self, size: int, now: int) -> bool:
        """Reserve disk space for `size` bytes of entries. Returns False if there is not enough; the disk then counts as
        full until the next `set_room`."""
        if size > self.room:
            self.set_room(0, now)
            return False
        self.room -= size
        return True

    def last_fitting(self, previous: int, entries: Sequence[bytes], terms: Sequence[int], now: int) -> int:
        """Reserve disk space for as many of these entries as possible, in order. Return the index of the last one that fits, or
        `previous` if none does. Entries that are in the log already and entries without a payload need no space."""
        last = previous
        for entry, term in zip(entries, terms, strict=True):
            needs = len(entry) > ENTRY_HEADER_SIZE and not self.log.agrees(last + 1, term)
            if needs and not self.take_room(len(entry), now):
                sometimes("a follower takes no more entries: its disk is full")
                break
            last += 1
        return last

    def accept(self, previous: int, entries: Sequence[bytes], terms: Sequence[int], now: int, out: Out) -> None:
        """Add a leader's entries after `previous`; the logs agree up to there. Existing entries are truncated only if they
        conflict with the new ones. A duplicate or reordered message must not truncate the log (a bug of raftos, issue #26)."""
        if not entries:
            return
        log, before = self.log, self.log.membership
        known = 0  # how many of the entries are in the log already
        while known < len(entries) and log.agrees(previous + 1 + known, terms[known]):
            known += 1
        if known == len(entries):
            sometimes("an append contains only entries that are in the log already")
            return
        if known:
            sometimes("an append begins with entries that are in the log already")
        if previous + known < log.last_index:
            sometimes("a conflicting tail is cut off")
            self._truncate(previous + known)
        for entry, term in zip(entries[known:], terms[known:], strict=True):
            log.append(entry, term)
            out.records.append((records.ENTRY, entry))
        if log.membership is not before:
            out.changed = True
        if self.lost != (0, 0):
            self._regain(out)
        self._add_commit_hint(out)
        self._ticket(now, out)

    def _truncate(self, last: int) -> None:
        if last < self.commit_index:  # I4
            raise SafetyViolation(
                f"{self.node}: the log would be truncated after {last}, but is committed up to {self.commit_index}"
            )
        self.log.truncate(last)
        self._forget_durable(last)

    def _forget_durable(self, last: int) -> None:
        """Note that the entries after `last` have been dropped. Unfinished writes may contain them. When these writes finish, the
        new entries at the same indexes must not count as durable."""
        if self.durable_index > last:
            sometimes("durable entries are dropped from the log")
            self.durable_index = last
        for write in self._unfinished_writes:
            if write.last_index > last:
                sometimes("an unfinished write contains entries that are dropped from the log")
                write.last_index = last

    def commit_to(self, index: int, out: Out) -> None:
        """Raise the commit index to `index` and hand out what is newly committed. Does nothing if `index` is committed
        already."""
        if index > self.commit_index:
            self.commit_index = index
            self.deliver(out)

    def deliver(self, out: Out) -> None:
        """Hand out the entries that are committed *and* durable on this node."""
        last = self.commit_index
        if last > self.durable_index:
            sometimes("committed entries wait until they are durable on this node")
            last = self.durable_index
        if last > self.delivered_index:
            out.committed += self.log.slice(self.delivered_index + 1, last)
            self.delivered_index = last

    # ------------------------------------------------------------------------------------------------- disk

    def persisted(self, ticket: int, out: Out) -> bool:
        """Mark everything up to `ticket` as durable, and hand out the entries that may be applied now. Returns False if
        it was known to be durable already."""
        if ticket <= self._durable_ticket:
            return False
        self._durable_ticket = ticket
        writes = self._unfinished_writes
        while writes and writes[0].ticket <= ticket:
            self.durable_index = max(self.durable_index, writes.popleft().last_index)
        self.deliver(out)
        return True

    def note_write_finished(self, now: int) -> None:
        """Note that the oldest write in progress has finished. Call it before `persisted`."""
        if self._unfinished_writes:
            self._synced_at, self._sync_took = now, now - self._unfinished_writes[0].began_at

    def sync_time(self, since: int, now: int) -> int:
        """Return how long the latest write took if it finished after `since`, or the one in progress if that is longer."""
        finished = self._sync_took if self._synced_at > since else 0
        return max(finished, now - self._unfinished_writes[0].began_at) if self._unfinished_writes else finished

    def is_slow_to_write(self, now: int, limit: int) -> bool:
        """Return whether a write is in progress, and it or the one before has taken more than `limit` microseconds."""
        return bool(self._unfinished_writes) and (self._sync_took > limit or self.stalled(now, limit))

    def stalled(self, now: int, limit: int) -> bool:
        """Return whether a write has taken more than `limit` microseconds and is still not finished."""
        return bool(self._unfinished_writes) and now - self._unfinished_writes[0].began_at > limit

    def record_commit(self, now: int, out: Out) -> None:
        """Write the commit index to the journal, unless it is there already."""
        if self._add_commit_hint(out):
            self._ticket(now, out)

    def _add_commit_hint(self, out: Out) -> bool:
        """Add a record of the commit index, if the index has changed since the last such record. Returns whether a record was
        added. Raft does not need this record. After a restart it saves waiting, and lets `consensus.raft.rollback` detect lost
        entries. To spare a sync, it is usually written together with other records."""
        if self.commit_index == self._recorded_commit:
            return False
        self._recorded_commit = self.commit_index
        out.records.append(records.commit(self.commit_index))
        return True

    def _ticket(self, now: int, out: Out) -> int:
        """Give a ticket to the records that were added to `out`, and return it."""
        out.ticket += 1
        self._unfinished_writes.append(_UnfinishedWrite(out.ticket, self.log.last_index, now))
        return out.ticket

    # -------------------------------------------------------------------------------------------- snapshots

    def snapshot_taken(self, meta: SnapshotMeta, drop_up_to: int) -> None:
        """Store the description of a durable local snapshot. Drop the entries up to `drop_up_to` that it covers."""
        self.snapshot = meta
        self.log.compact(min(drop_up_to, meta.index))

    def snapshot_installed(self, meta: SnapshotMeta, now: int, out: Out) -> bool:
        """Continue the log after a snapshot that was fetched from a peer and is durable and restored. Returns False if the
        entries that it covers have been handed out in the meantime."""
        if meta.index <= self.delivered_index:
            return False
        if self.log.agrees(meta.index, meta.term):
            sometimes("a snapshot is installed, and the log keeps the entries after it")
            self.log.compact(meta.index)
        else:
            if meta.index < self.log.last_index:
                sometimes("a snapshot is installed, and a conflicting tail is dropped")
            before = self.log.membership
            # This also drops a conflicting tail (issue #697 of hashicorp/raft).
            self.log.restart(meta.index, meta.term, read_texts(meta.members) if meta.members else before)
            out.changed = out.changed or self.log.membership.texts != before.texts
            self._forget_durable(meta.index)
        self.snapshot = meta
        self.durable_index = max(self.durable_index, meta.index)
        self.commit_index = max(self.commit_index, meta.index)
        self.delivered_index = meta.index
        if self.lost != (0, 0):
            self._regain(out)
        out.records.append(records.base(meta.index, meta.term))
        self._ticket(now, out)
        self.deliver(out)
        return True

    def check(self) -> None:
        """Raise SafetyViolation if I1 is violated (for simulated runs). I2 and I4 are checked where the state changes."""
        if not self.delivered_index <= min(self.commit_index, self.durable_index) or not (
            max(self.commit_index, self.durable_index) <= self.log.last_index
        ):
            raise SafetyViolation(
                f"{self.node}: delivered {self.delivered_index}, commit {self.commit_index}, "
                f"durable {self.durable_index}, last {self.log.last_index}"
            )
