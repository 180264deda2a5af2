"""Elections when the only server that reaches a majority has an older log than the others (an addition to Raft).

Suppose that most links fail, and only server C still reaches a majority. If C lacks entries that the others have, they refuse to
vote for it, and nobody else can win. Raft then writes nothing until a link is repaired (the *constrained election* of Omni-Paxos,
EuroSys 2023). Here, a server that refuses a pre-vote for this reason also sends the missing entries, if it has heard no leader
for a while or must not lead itself (such as a witness). With them, C can be elected.

The *lent log* is the sender's log up to the last entry that it sends. C replaces its own log by the lent log only if

1. the lent log ends later than C's own log: in a later term, or in the same term and at a higher index; and
2. the lent log only extends C's log, or the term of its last entry is not below the latest term in which C has confirmed entries
   to a leader, or led.

Why this is safe: Let T be the term of the last lent entry. Then the lent log is a prefix of the log of T's leader. So it contains
everything that was committed in terms before T, and all that this leader had appended up to the last lent entry. Now suppose that
an entry was committed in term S, and that C was counted for it. A leader commits only together with an entry of its own term, so
C's log ended in term S or a later one. By rule 1, the lent log ends later than C's log, so it contains the committed entry.

Rule 2 is needed because C may have confirmed entries of earlier terms to a leader that is still alive. That leader counts on
them, and never sends them again in its term. So C must not drop any of them. `partition.py exhaust lent-entries` checks all runs
of a small cluster.

If some of the missing entries are no longer in the sender's memory, it sends only those after them, and C cannot add these to its
log yet. So C first fetches the sender's newest snapshot. Then it asks for pre-votes again, and gets the rest. Installing the
snapshot is always safe, because it contains only committed entries.

C may not even know that it could be elected, or by whom: it has missed the entry that made it, or the lender, a voter. Or it has
lost entries by damage. It then sends no pre-votes to the lender by itself. So it sends one in return for a pre-vote that shows a
later log. And a server that must not lead sends pre-votes for this purpose alone, without counting the answers.

One case remains in which this does not help: C's last entries are of a term of which the sender has none, and the entries between
the last one that C knows to be committed and the first one that C lacks do not fit into one message."""

from __future__ import annotations

from dataclasses import dataclass

from consensus.core import UNLIMITED_SPACE, NodeId, Out
from consensus.marks import sometimes
from consensus.raft.follower import entry_terms
from consensus.raft.messages import AppendEntries, LentEntries, PreVote
from consensus.raft.persistent import PersistentState
from consensus.raft.progress import MAX_APPEND_BYTES
from consensus.raft.records import Position
from consensus.raft.timeouts import Timeouts
from consensus.raft.window import MIN_WINDOW_BYTES


@dataclass(slots=True)
class _Loan:
    """The latest entries that were lent to a peer, whose log then ended at `borrower_end`."""

    borrower_end: Position
    size: int
    repeat_at: int


class Lender:
    """Lends entries no faster than the link takes them. Pre-votes are repeated far more often than a narrow link can carry a long
    answer, and the votes that would end the outage would wait behind the copies."""

    __slots__ = ("_state", "_timeouts", "loans")

    def __init__(self, state: PersistentState, timeouts: Timeouts) -> None:
        self._state = state
        self._timeouts = timeouts
        self.loans: dict[NodeId, _Loan] = {}
        """The loans since this server last knew a leader."""

    def offer(self, peer: NodeId, request: PreVote, now: int, out: Out) -> None:
        """Answer a refused pre-vote with entries, unless the same ones may still be on their way."""
        end = (request.last_term, request.last_index)
        earlier = self.loans.get(peer)
        if earlier is not None and earlier.borrower_end == end and now < earlier.repeat_at:
            return
        # Either the last loan has arrived, so the link can take more, or it may have been too short to be accepted.
        size = MIN_WINDOW_BYTES if earlier is None else min(2 * earlier.size, MAX_APPEND_BYTES)
        message = lend(self._state, request, size)
        wait = self._timeouts.election * sum(map(len, message.entries)) // MIN_WINDOW_BYTES
        self.loans[peer] = _Loan(end, size, repeat_at=now + wait)
        out.now.append((peer, message))


def lend(state: PersistentState, request: PreVote, size: int) -> LentEntries:
    """Return about `size` bytes of the entries that the sender of a refused pre-vote lacks. Entries that are not in memory any
    more are left out."""
    log, after = state.log, request.last_index
    if not log.agrees(after, request.last_term):
        # The logs agree on everything that is committed. If this log has entries of the term in which the other one ends, they
        # also agree up to the last of these, because all entries of a term come from one leader.
        common = log.highest_with_term_at_most(after, request.last_term)
        after = max(request.commit, common if log.term_at(common) == request.last_term else 0)
    if after < log.base_index:
        sometimes("some of the entries to lend are only in a snapshot")
        after = log.base_index
    after = min(after, log.last_index)
    entries = log.slice(after + 1, log.last_within(after, size))
    return LentEntries(state.term, after, log.term_at(after), entries)


def borrow(state: PersistentState, lender: NodeId, message: LentEntries, now: int, out: Out) -> None:
    """Replace the end of the log by lent entries, if that is safe and the disk has plenty of space. If entries before them are
    missing here, ask for the lender's snapshot instead."""
    previous, log = message.prev_index, state.log
    terms = entry_terms(AppendEntries(message.term, previous, message.prev_term, 0, 0, message.entries))
    if terms is None:
        return
    if not log.agrees(previous, message.prev_term):
        if previous > state.commit_index:
            sometimes("a server needs a snapshot to be elected")
            out.lender = lender
        return
    last = previous + len(terms)
    end_term = terms[-1] if terms else 0
    end = (end_term, last)
    lost_term, _ = state.lost
    replaces = previous < log.last_index
    # Entries that a damaged disk has lost may be missing in a log that ends in a later term than they do.
    drops_confirmed = replaces or 0 < lost_term < end_term
    if (
        not terms
        or end <= (log.last_term, log.last_index)
        or (replaces and end < state.lost)
        or (drops_confirmed and end_term < state.bound_term)
        or state.room < UNLIMITED_SPACE
    ):
        sometimes("lent entries are refused: not newer, unsafe, or no space for them")
        return
    sometimes("a server borrows the entries that it needs to be elected")
    state.accept(previous, message.entries, terms, now, out)
