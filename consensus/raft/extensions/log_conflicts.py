"""Notices that a leader lacks an entry which this server has committed, and keeps the only copy of that entry.

A server on an older copy of its disk can help to elect such a leader, if none of the voters remembers a later state of that disk
(`disk_rollback`). A server that has the entry notices the *conflict* when it returns, and never takes part again:

- It records the conflict in its journal, because after a restart the other nodes may have dropped the entries that show it.
- It accepts no entries, snapshots or repairs, because each of these would replace its history by that of the majority. If it
  crashes just while it is storing a fetched snapshot, it may load that file at its next start, but it keeps its journal even
  then.
- It takes no snapshot and begins no new segment, because both remove files.
- It does not vote, and sends no digests or snapshots, so that its history does not spread to a part of the cluster.
"""

from collections.abc import Sequence

from consensus.core import Out
from consensus.raft.log import Log
from consensus.raft.messages import AppendEntries
from consensus.raft.persistent import PersistentState


class LogConflicts:
    """Compares a server's committed entries with the entries and snapshots of others."""

    __slots__ = ("_state",)

    def __init__(self, state: PersistentState) -> None:
        self._state = state

    def contradicts_commit(self, message: AppendEntries, terms: Sequence[int], now: int, out: Out) -> bool:
        """Return whether the leader's log differs from this one in an entry that is committed here. If the leader has committed
        its entry too, record the conflict. `terms`: those of the message's entries."""
        state = self._state
        place = min(len(terms), state.commit_index - message.prev_index)
        if place < 0:
            return False
        index = message.prev_index + place
        term = terms[place - 1] if place else message.prev_term
        if index == 0 or not _differs(state.log, index, term):
            return False

        # A leader that has not committed its entry may only be out of date: an entry of a lent snapshot can have been committed
        # in a term that neither server has heard of.
        if index <= message.commit:
            state.record_conflict(index, now, out)
        return True

    def snapshot_conflict(self, index: int, term: int) -> int:
        """Return the index of an entry that is committed here and contradicts another server's snapshot, or 0 if none is known.
        The snapshot ends with the entry at `index`, of `term`."""
        state = self._state
        if index <= state.commit_index:
            return index if _differs(state.log, index, term) else 0
        # Terms never decrease along a log. A later term shows nothing.
        return state.commit_index if term < state.log.term_at(state.commit_index) else 0


def _differs(log: Log, index: int, term: int) -> bool:
    if index < log.base_index:
        return term > log.base_term  # of an entry that is no longer in memory, only a bound of its term is known
    return term != log.term_at(index)
