"""How a follower handles its leader's entries and snapshots. The functions work on the follower's `PersistentState`."""

from __future__ import annotations

from consensus.core import UNLIMITED_SPACE, EntryKind, NodeId, Out, SnapshotMeta, entry_payload, entry_position
from consensus.marks import sometimes
from consensus.raft import membership
from consensus.raft.messages import AppendEntries, AppendEntriesReply, InstallSnapshot
from consensus.raft.persistent import PersistentState
from consensus.raft.rollback import conflict


def append_entries(state: PersistentState, message: AppendEntries, now: int, out: Out) -> AppendEntriesReply | None:
    """Add the entries of the current term's leader to the log. Returns the reply, or None if the message is malformed or
    contradicts a committed entry; no reply is sent then."""
    previous, entries = message.prev_index, message.entries
    last = previous + len(entries)
    terms = entry_terms(message) if entries else []
    if terms is None:
        return None
    if previous <= state.commit_index and (index := conflict(state, message, terms)):
        # If that leader has not committed its entry, it may only be out of date: an entry of a lent snapshot can have been
        # committed in a term that neither server has heard of.
        if index <= message.commit:
            state.record_conflict(index, now, out)
        return None
    if last <= state.delivered_index:
        # All these entries are committed and durable on this server, and may have been dropped from memory.
        if entries:
            sometimes("entries come that are committed here already")
        return AppendEntriesReply(
            state.term, True, last, hint_index=0, hint_term=0, round=message.round, full=state.full, priority=state.priority
        )
    log = state.log
    if previous < log.base_index:
        # All entries up to `base_index` are committed and were dropped from memory. If the logs agree there, they agree before.
        sometimes("an append begins below what is in memory")
        skip = log.base_index - previous
        previous, entries, terms = log.base_index, entries[skip:], terms[skip:]
    elif not log.agrees(previous, message.prev_term):
        hint = min(log.highest_with_term_at_most(previous, message.prev_term), previous - 1)
        hint = max(hint, state.commit_index)  # the logs agree on everything committed
        if previous > log.last_index:
            sometimes("an append is refused: earlier entries are missing here")
        else:
            sometimes("an append is refused: the entry before it is a different one here")
        lost = state.lost != (0, 0) or state.rolled_back_from > 0
        return AppendEntriesReply(
            term=state.term,
            success=False,
            index=previous,
            hint_index=hint,
            hint_term=log.term_at(hint),
            round=message.round,
            full=state.full,
            priority=state.priority,
            lost=lost,
        )
    if entries and state.room < UNLIMITED_SPACE:
        last = state.last_fitting(previous, entries, terms, now)
        entries, terms = entries[: last - previous], terms[: last - previous]
    state.accept(previous, entries, terms, now, out)
    commit = message.commit
    if commit > last:
        # Commit up to `last`, not to the end of this log: the leader may not have the entries after `last`.
        sometimes("a leader's commit index is beyond the last entry of its message")
        commit = last
    state.commit_to(commit, out)
    return AppendEntriesReply(
        state.term, True, last, hint_index=0, hint_term=0, round=message.round, full=state.full, priority=state.priority
    )


def acknowledgement(state: PersistentState, index: int, read_round: int) -> AppendEntriesReply:
    """Return the reply that says that this log agrees with the leader's up to `index`. `append_entries` makes the same reply
    itself, to spare a call for each heartbeat."""
    return AppendEntriesReply(
        state.term,
        success=True,
        index=index,
        hint_index=0,
        hint_term=0,
        round=read_round,
        full=state.full,
        priority=state.priority,
    )


def later_term_reply(term: int) -> AppendEntriesReply:
    """Return the reply that tells an outdated leader of `term`, and nothing about this log."""
    return AppendEntriesReply(term, success=False, index=0, hint_index=0, hint_term=0, round=0)


def entry_terms(message: AppendEntries) -> list[int] | None:
    """Return the terms of the entries in a message, or None if an entry is malformed or its index or term does not fit
    the message."""
    terms = []
    term = message.prev_term
    try:
        for index, entry in enumerate(message.entries, message.prev_index + 1):
            position, entry_term, kind = entry_position(entry)
            if position != index or not term <= entry_term <= message.term:
                return None
            if kind == EntryKind.MEMBERS:
                membership.decode(entry_payload(entry))
            term = entry_term
            terms.append(term)
    except ValueError:
        return None
    return terms


def install_snapshot(state: PersistentState, sender: NodeId, message: InstallSnapshot, out: Out) -> AppendEntriesReply | None:
    """Request the offered snapshot (`Out.install`), unless its entries were already delivered (handed out to be applied). Returns
    the reply, or None if the message is malformed."""
    try:
        membership.read_texts(message.members)
    except ValueError:
        return None
    if message.index > state.delivered_index:
        meta = SnapshotMeta(message.index, message.index_term, message.chain, tuple(message.members), message.root, message.size)
        out.install = (sender, meta)
        sometimes("a follower is told to fetch a snapshot")
    else:
        sometimes("a snapshot is offered that the log has overtaken")
    # Acknowledge only delivered entries, which are committed and durable. An outdated leader may lack those after its snapshot.
    agreed = min(state.delivered_index, message.index)
    return acknowledgement(state, agreed, message.round)
