"""Rebuilds a server's persistent state at a start, from its journal (`consensus.raft.records`) and its newest snapshot.

Snapshots and the journal are written in parallel. So a power cut can leave a snapshot that the journal does not mention yet, and
recovery then has the missing records written. It refuses the reverse case, a journal that starts after entries that no snapshot
covers.

If a part of the disk is damaged, the server starts without the entries in it, and its leader sends them again. But it must not
forget that it had acknowledged them, or how it has voted. Every batch of records repeats both (`records.PROMISE`).
"""

from collections.abc import Iterable, Sequence

from consensus.core import EntryKind, Record, SnapshotMeta, entry_kind, entry_payload, entry_position
from consensus.marks import sometimes
from consensus.raft import records
from consensus.raft.membership import decode, read_texts
from consensus.raft.persistent import PersistentState
from consensus.raft.records import JournalState


def recover(
    state: PersistentState, journal: Iterable[Record], snapshot: SnapshotMeta | None, after_damage: Sequence[Record] | None = None
) -> None:
    """Fill a new `state`. Raises ValueError if the journal and the snapshot contradict each other.

    `after_damage`: the intact records after a damaged part of the journal, or all records if only the snapshot is damaged. It is
    None if nothing is damaged."""
    replayed = records.replay(journal)
    readable: list[bytes] = []
    if after_damage is not None:
        readable = [*replayed.entries, *(record[1] for record in after_damage if record[0] == records.ENTRY)]
        _drop_log_without_snapshot(state, replayed, snapshot)
    journal_end = (replayed.last_term, replayed.last_index)

    # The term and the vote.
    if replayed.last_term > replayed.term:
        raise ValueError(f"the log ends in term {replayed.last_term}, but the latest term in the journal is {replayed.term}")
    state.term, state.voted_for = replayed.term, replayed.voted_for

    # The snapshot, and the log after it.
    if snapshot is not None:
        _begin_with_snapshot(state, replayed, snapshot)
    elif replayed.base_index:
        raise ValueError(f"the journal starts after entry {replayed.base_index}, and no snapshot covers the entries before")
    members = read_texts(snapshot.members) if snapshot is not None and snapshot.members else state.log.membership
    state.log.restart(replayed.base_index, replayed.base_term, members)
    for entry, term in zip(replayed.entries, replayed.terms, strict=True):
        state.log.append(entry, term)

    # What damage has taken away, now or at an earlier start.
    if after_damage is not None:
        _keep_promises(state, after_damage, replayed.term, readable)
    elif replayed.confirmed > max(journal_end, state.position):
        # A snapshot was damaged earlier, and has been removed since. The leader has not sent all lost entries yet.
        state.lost = replayed.confirmed

    state.set_recovered_indexes(replayed.commit)
    state.conflict_index = replayed.conflict_index or records.conflict_in(after_damage or ())
    if state.conflict_index:
        # The other records would drop entries. The conflict is recorded again, so that no single damaged batch takes it away.
        state.unwritten = [records.conflict(state.conflict_index)]


def _drop_log_without_snapshot(state: PersistentState, replayed: JournalState, snapshot: SnapshotMeta | None) -> None:
    """If the log follows a snapshot that is damaged, let it begin again after the older `snapshot`."""
    index, term = (snapshot.index, snapshot.term) if snapshot else (0, 0)
    if replayed.base_index > index:
        sometimes("recovery: the log is dropped, because the snapshot before it is damaged")
        replayed.restart(index, term)
        state.unwritten.append(records.dropped(index, term))  # the next entries in the journal follow this one


def _begin_with_snapshot(state: PersistentState, replayed: JournalState, snapshot: SnapshotMeta) -> None:
    if snapshot.index < replayed.base_index:
        raise ValueError(
            f"the journal starts after entry {replayed.base_index}, but the newest snapshot ends at {snapshot.index}"
        )

    # The journal may lack the record of the snapshot, or even the record of the term in which it was fetched.
    if snapshot.term > state.term:
        sometimes("recovery: the snapshot is of a later term than the journal knows")
        state.term, state.voted_for = snapshot.term, None
        state.unwritten.append(records.hard_state(state.term, None))
    if snapshot.index > replayed.base_index:
        sometimes("recovery: the snapshot is ahead of the journal's base")
        state.unwritten.append(records.base(snapshot.index, snapshot.term))

    replayed.rebase(snapshot.index, snapshot.term)
    state.snapshot = snapshot


def _keep_promises(state: PersistentState, after_damage: Sequence[Record], journal_term: int, readable: Sequence[bytes]) -> None:
    """Restore the term, the vote and the last acknowledged entry from the records after the damage. `readable`: all entries that
    are still intact, also those that were dropped. Raises ValueError if the records before the damage are of a later term
    (`journal_term`), or if no other member has the lost entries."""
    term, voted_for, last = records.last_promise(after_damage)
    if term < journal_term:
        raise ValueError(f"the journal has term {journal_term}, but the records after its damage say {term}")
    if term >= state.term:  # otherwise the term of a fetched snapshot is later, and this server has not voted in it
        state.term, state.voted_for = term, voted_for
        state.unwritten.append(records.hard_state(term, voted_for))
    if last <= state.position:
        return

    # A cluster may have begun with one server, and an entry that the log lacks now may have added the others. Entries that the
    # snapshot covers are older than its membership.
    members = state.log.membership
    for entry in readable:
        if entry_kind(entry) == EntryKind.MEMBERS and entry_position(entry)[0] > state.log.base_index:
            members = decode(entry_payload(entry))
    if members.voters == (state.node,):
        raise ValueError(f"entries up to {last[1]} are damaged, and no other member has them")

    sometimes("recovery: this server has lost entries that it had confirmed")
    state.lost = last
