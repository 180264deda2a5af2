"""How a follower handles its leader's entries and snapshots. The functions work on the follower's `PersistentState`."""

from collections.abc import Callable, Sequence
from typing import Final

from consensus.core import EntryKind, NodeId, Out, SnapshotMeta, entry_payload, entry_position
from consensus.marks import sometimes
from consensus.raft import membership
from consensus.raft.messages import AppendEntries, AppendEntriesReply, InstallSnapshot
from consensus.raft.persistent import PersistentState

_MEMBERS: Final = EntryKind.MEMBERS  # looking it up for each entry would be slow

type SpaceLimit = Callable[[int, Sequence[bytes], Sequence[int], int], int]
"""(index before the entries, entries, their terms, time) -> the index of the last entry for which the disk has space."""


def append_entries(
    state: PersistentState, message: AppendEntries, terms: list[int], last_fitting: SpaceLimit | None, now: int, out: Out
) -> AppendEntriesReply:
    """Figure 2, AppendEntries. The caller has done step 1, the comparison of terms. `terms`: those of the message's entries.
    `last_fitting` is None if the disk has plenty of space."""
    log, previous, entries = state.log, message.prev_index, message.entries
    last_new = previous + len(entries)

    # The message has nothing new: this server has applied all of its entries, and may have dropped them from memory.
    if last_new <= state.delivered_index:
        if entries:
            sometimes("entries come that are committed here already")
        return acknowledgement(state, last_new, message.round)

    # Step 2, the consistency check (5.3). Entries that a snapshot has replaced are committed, so they match the leader's.
    if previous < log.base_index:
        sometimes("an append begins below what is in memory")
        compacted = log.base_index - previous
        previous, entries, terms = log.base_index, entries[compacted:], terms[compacted:]
    elif not log.agrees(previous, message.prev_term):
        return _rejection(state, message)

    # Not in the paper: a disk that is nearly full takes only the entries that fit.
    if entries and last_fitting is not None:
        last_new = last_fitting(previous, entries, terms, now)
        entries, terms = entries[: last_new - previous], terms[: last_new - previous]

    # Steps 3 and 4.
    if entries:
        store_entries(state, previous, entries, terms, now, out)

    # Step 5: follow the leader's commit index, but only up to the last new entry. The leader may not have the ones after it.
    commit = message.commit
    if commit > last_new:
        sometimes("a leader's commit index is beyond the last entry of its message")
        commit = last_new
    state.commit_to(commit, out)
    return acknowledgement(state, last_new, message.round)


def store_entries(state: PersistentState, previous: int, entries: list[bytes], terms: list[int], now: int, out: Out) -> None:
    """Figure 2, AppendEntries, steps 3 and 4. The entries follow index `previous`, up to which the logs agree."""
    log = state.log

    # A duplicate or reordered message must not truncate the log (a bug of raftos, issue #26). So skip what the log has already.
    known = 0
    while known < len(entries) and log.agrees(previous + 1 + known, terms[known]):
        known += 1
    if known == len(entries):
        sometimes("an append contains only entries that are in the log already")
        return
    if known:
        sometimes("an append begins with entries that are in the log already")

    # Step 3: if an existing entry conflicts with a new one, delete it and all that follow it.
    if previous + known < log.last_index:
        sometimes("a conflicting tail is cut off")
        state.truncate(previous + known, out)

    # Step 4: append the new entries.
    state.extend(entries[known:], terms[known:], now, out)


def acknowledgement(state: PersistentState, index: int, read_round: int) -> AppendEntriesReply:
    """Return the reply that says that this log agrees with the leader's up to `index`."""
    return AppendEntriesReply(state.term, True, index, 0, 0, read_round)


def _rejection(state: PersistentState, message: AppendEntries) -> AppendEntriesReply:
    """Return the reply to a message that has failed the consistency check. Its hint lets the leader skip whole terms of
    conflicting entries, instead of going back one entry at a time (end of 5.3)."""
    log, previous = state.log, message.prev_index
    if previous > log.last_index:
        sometimes("an append is refused: earlier entries are missing here")
    else:
        sometimes("an append is refused: the entry before it is a different one here")

    hint = min(log.highest_with_term_at_most(previous, message.prev_term), previous - 1)
    hint = max(hint, state.commit_index)  # the logs agree on everything committed
    return AppendEntriesReply(
        state.term, success=False, index=previous, hint_index=hint, hint_term=log.term_at(hint), round=message.round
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
            if kind == _MEMBERS:
                membership.decode(entry_payload(entry))
            term = entry_term
            terms.append(term)
    except ValueError:
        return None
    return terms


def install_snapshot(state: PersistentState, sender: NodeId, message: InstallSnapshot, out: Out) -> AppendEntriesReply | None:
    """Handle the leader's offer of a snapshot (section 7). Unlike in the paper, the message only describes the snapshot, and this
    node fetches it (`Out.install`). Returns the reply, or None if the message is malformed."""
    try:
        membership.read_texts(message.members)
    except ValueError:
        return None

    if message.index > state.delivered_index:
        sometimes("a follower is told to fetch a snapshot")
        meta = SnapshotMeta(message.index, message.index_term, message.chain, tuple(message.members), message.root, message.size)
        out.install = (sender, meta)
    else:
        sometimes("a snapshot is offered that the log has overtaken")

    # Acknowledge only delivered entries, which are committed and durable. An outdated leader may lack those after its snapshot.
    agreed = min(state.delivered_index, message.index)
    return acknowledgement(state, agreed, message.round)
