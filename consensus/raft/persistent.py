"""A server's persistent state (term, vote, log, snapshot), and how much of it is on disk already.

The paper's servers stand still until a write has finished. Ours go on, so the state in memory may be ahead of the disk:

- Records are written in the order of the changes, so after a power cut the disk contains a state that the server once had.
- A write that is still in progress when the log is truncated counts only up to the truncation. It must not confirm the entries
  that have replaced the removed ones.
- A node applies an entry only when it is on its own disk, even if the other nodes have already committed it.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from consensus.core import NodeId, Out, Record, SnapshotMeta, encode_entry
from consensus.marks import sometimes
from consensus.raft import records
from consensus.raft.log import Log
from consensus.raft.membership import Membership, read_texts
from consensus.raft.records import Position
from consensus.raft.timing import SafetyViolation


@dataclass(slots=True)
class UnfinishedWrite:
    """Records that are not durable yet."""

    ticket: int
    last_index: int
    """The log is durable up to this entry when the write has finished."""
    began_at: int


class PersistentState:
    """Figure 2, State: what all servers have. `consensus.raft.recovery` fills it at a start.

    Every change adds journal records to an `Out` and gives them a ticket, a number that only grows. The caller reports with
    `persisted` up to which ticket the records are durable. Invariants (I3 is in `consensus.raft.progress`):

    I1  delivered index <= commit index <= last index, and delivered index <= durable index <= last index.
    I2  The term never decreases. A vote never changes within its term.
    I4  Entries at or below the commit index are never truncated.
    """

    __slots__ = (
        "_deferred",
        "_durable_ticket",
        "_recorded_commit",
        "_vote_ticket",
        "commit_index",
        "conflict_index",
        "delivered_index",
        "durable_index",
        "forgot",
        "log",
        "lost",
        "node",
        "snapshot",
        "term",
        "unfinished_writes",
        "unwritten",
        "voted_for",
    )

    def __init__(self, node: NodeId, membership: Membership) -> None:
        """`membership`: the members before the first entry of the log."""
        self.node = node

        # Figure 2, persistent state on all servers: currentTerm, votedFor and log[], whose start a snapshot may have replaced.
        self.term = 0
        self.voted_for: NodeId | None = None
        self.log = Log(membership)
        self.snapshot: SnapshotMeta | None = None

        # Figure 2, volatile state on all servers: commitIndex and lastApplied. Unlike in the paper, the journal also has an
        # earlier value of commitIndex, so that a server can apply entries after a restart, before it hears of a leader.
        self.commit_index = 0
        self.delivered_index = 0
        """The paper's lastApplied: the last entry that was handed out to the state machine."""

        # How far the disk is behind the memory.
        self.durable_index = 0
        """Index up to which this server's log is on its disk."""
        self.unfinished_writes: deque[UnfinishedWrite] = deque()
        self.unwritten: list[Record] = []
        """Records that recovery has found missing in the journal. `start` writes them."""
        self._deferred: Record | None = None  # see `record_soon`
        self._durable_ticket = 0
        self._vote_ticket = 0
        self._recorded_commit = 0  # commit index in the latest COMMIT record

        # The paper's disks never forget. For real ones, the journal holds three more facts.
        self.lost: Position = (0, 0)
        """The last entry that this server may have acknowledged, if its disk has lost that entry since. Otherwise (0, 0)."""
        self.forgot = False
        """Whether this server runs on an older copy of its disk, and cannot tell what it has promised since that was made."""
        self.conflict_index = 0
        """An index at which this server and another one have committed different entries. It then never takes part again."""

    # ------------------------------------------------------------------------------------------------- start

    def set_recovered_indexes(self, recorded_commit: int) -> None:
        """Set the indexes for a log that was just read from the disk."""
        self.durable_index = self.log.last_index
        self.delivered_index = self.log.base_index
        # Keep the commit index within the log (I1), even if the recorded one is beyond its end.
        self.commit_index = max(min(recorded_commit, self.log.last_index), self.log.base_index)
        self._recorded_commit = self.commit_index

    def start(self, now: int, out: Out) -> None:
        """Write the records that recovery found missing, and hand out the entries that are known to be committed."""
        if self.unwritten:
            out.records += self.unwritten
            self.unwritten = []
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

    # ------------------------------------------------------------------------------------------ lost entries

    @property
    def position(self) -> Position:
        """Position of the last entry in the log, or of the last confirmed entry that a damaged disk has lost (`lost`), if that is
        higher. The server votes only for candidates whose log ends at this position or a higher one."""
        return max(self.lost, (self.log.last_term, self.log.last_index))

    def promise(self) -> Record:
        """Return the record that ends every batch of journal records (`records.PROMISE`)."""
        return records.promise(self.term, self.voted_for, self.position)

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
        """Return whether this server may ask for votes. A server that has lost or forgotten entries may not. A voter may.
        So may a server whose log contains its removal, if that entry is not committed yet. If none of the remaining voters has
        the entry, the removed server may be the only one that can be elected (thesis 4.2.2)."""
        log = self.log
        if self.lost != (0, 0) or self.forgot:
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

    def extend(self, entries: list[bytes], terms: list[int], now: int, out: Out) -> None:
        """Append entries that another server has sent."""
        log, before = self.log, self.log.membership
        for entry, term in zip(entries, terms, strict=True):
            log.append(entry, term)
            out.records.append((records.ENTRY, entry))
        if log.membership is not before:
            out.changed = True

        if self.lost != (0, 0):
            self._regain(out)
        self._add_commit_hint(out)
        self._ticket(now, out)

    def truncate(self, last: int, out: Out) -> None:
        """Delete the entries after `last`. This needs no record, because the record of the next entry replaces them."""
        if last < self.commit_index:  # I4
            raise SafetyViolation(
                f"{self.node}: the log would be truncated after {last}, but is committed up to {self.commit_index}"
            )
        if self.log.membership_index > last:
            out.changed = True
        self.log.truncate(last)
        self._forget_durable(last)

    def _forget_durable(self, last: int) -> None:
        """Note that the entries after `last` have been dropped. Unfinished writes may contain them. When these writes finish, the
        new entries at the same indexes must not count as durable."""
        if self.durable_index > last:
            sometimes("durable entries are dropped from the log")
            self.durable_index = last
        for write in self.unfinished_writes:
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
        """Figure 2, all servers: if commitIndex > lastApplied, hand the entries between them to the state machine. They must
        also be durable on this node."""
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
        writes = self.unfinished_writes
        while writes and writes[0].ticket <= ticket:
            self.durable_index = max(self.durable_index, writes.popleft().last_index)
        self.deliver(out)
        return True

    def is_durable(self, ticket: int) -> bool:
        return ticket <= self._durable_ticket

    def record(self, record: Record, now: int, out: Out) -> None:
        """Write a record of an extension."""
        out.records.append(record)
        self._ticket(now, out)

    def record_soon(self, record: Record) -> None:
        """Leave a record to the next write, so that it costs no sync. It replaces the one that is still waiting."""
        self._deferred = record

    def record_deferred(self, now: int, out: Out) -> None:
        """Write the record from `record_soon`, if no other write has taken it along."""
        if self._deferred is not None:
            self._ticket(now, out)

    def record_commit(self, now: int, out: Out) -> None:
        """Write the commit index to the journal, unless it is there already."""
        if self._add_commit_hint(out):
            self._ticket(now, out)

    def _add_commit_hint(self, out: Out) -> bool:
        """Add a record of the commit index, if the index has changed since the last such record. Returns whether a record was
        added. Raft does not need this record. After a restart it saves waiting, and shows which entries a leader must have.
        To spare a sync, it is usually written together with other records."""
        if self.commit_index == self._recorded_commit:
            return False
        self._recorded_commit = self.commit_index
        out.records.append(records.commit(self.commit_index))
        return True

    def _ticket(self, now: int, out: Out) -> int:
        """Give a ticket to the records that were added to `out`, and return it."""
        if self._deferred is not None:
            out.records.append(self._deferred)
            self._deferred = None
        out.ticket += 1
        self.unfinished_writes.append(UnfinishedWrite(out.ticket, self.log.last_index, now))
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

        # Figure 13, steps 6 and 7: keep the entries after the snapshot if the log agrees with it, or else discard the whole log.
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
