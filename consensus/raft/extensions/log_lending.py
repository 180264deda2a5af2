"""Makes an election possible when the only server that reaches a majority has an older log than the others.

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

from dataclasses import dataclass

from consensus.core import NodeId, Out
from consensus.marks import sometimes
from consensus.raft.election import CANDIDATE, Election
from consensus.raft.extensions.disk_space import DiskSpace
from consensus.raft.extensions.eligibility import Eligibility
from consensus.raft.extensions.flow_control import MIN_WINDOW_BYTES
from consensus.raft.follower import entry_terms, store_entries
from consensus.raft.messages import AppendEntries, PreVote
from consensus.raft.persistent import PersistentState
from consensus.raft.progress import MAX_APPEND_BYTES
from consensus.raft.records import Position
from consensus.wire import register


@register(11)
@dataclass(slots=True)
class LentEntries:
    """Entries that a server needs to be elected, from another server that does not lead. `term` is that of the sender.
    The entries follow the one at `prev_index`; a receiver that lacks that one needs a snapshot first."""

    term: int
    prev_index: int
    prev_term: int
    entries: list[bytes]


@dataclass(slots=True)
class _Loan:
    """The latest entries that were lent to a peer, whose log then ended at `borrower_end`."""

    borrower_end: Position
    size: int
    repeat_at: int


class LogLending:
    """Lends entries to other servers, and borrows from them."""

    __slots__ = ("_disk_space", "_election", "_eligibility", "_started_at", "_state", "_timeouts", "bound_term", "loans")

    def __init__(self, state: PersistentState, election: Election, eligibility: Eligibility, disk_space: DiskSpace) -> None:
        self._state = state
        self._election = election
        self._timeouts = election.timeouts
        self._eligibility = eligibility
        self._disk_space = disk_space
        self._started_at = 0
        self.loans: dict[NodeId, _Loan] = {}
        """The loans since this server last knew a leader."""
        self.bound_term = 0
        """For rule 2: the latest term in which this server may have confirmed entries to a leader, or led. The caller sets it."""

    def start(self, now: int) -> None:
        self._started_at = now
        self.bound_term = self._state.term  # the journal does not say whether it has done so in this term

    # ------------------------------------------------------------------------------------------------- lending

    def offer(self, peer: NodeId, request: PreVote, now: int, out: Out) -> None:
        """Send entries to a peer whose pre-vote request was refused because its log is behind."""
        # Usually another server is elected soon. But a server that has resigned, such as a witness, does not wait for that: it
        # cannot be elected, and may be the only one with the latest entries.
        without_leader_us = now - max(self._election.heard_leader_at, self._started_at)
        if not self._eligibility.resigned and without_leader_us <= 3 * self._timeouts.vote:
            return

        # Pre-votes are repeated far more often than a narrow link can carry a long answer, and the votes that would end the
        # outage would wait behind the copies. So the same entries are not sent again while they may still be on their way.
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

    # ----------------------------------------------------------------------------------------------- borrowing

    def ask_for_entries(self, sender: NodeId, message: PreVote, now: int, out: Out) -> bool:
        """Send a pre-vote request in return for one that shows a later log, if this server would send none to its sender by
        itself. Returns whether it has done so."""
        state, log = self._state, self._state.log
        if self._eligibility.resigned or self._election.hears_leader(now):
            return False
        if (message.last_term, message.last_index) <= (log.last_term, log.last_index):
            return False
        if state.may_lead() and sender in log.membership.voters:
            return False

        sometimes("a server that does not campaign asks for the entries that it lacks")
        self._election.send_pre_votes([sender], state.term + 1, out)
        return True

    def wants_entries(self, now: int) -> bool:
        """Return whether lent entries are still of use, because neither an election nor a leader has come first."""
        return self._election.role != CANDIDATE and not self._election.hears_leader(now)

    def on_lent_entries(self, lender: NodeId, message: LentEntries, now: int, out: Out) -> None:
        """Replace the end of the log by lent entries, if that is safe and the disk has plenty of space."""
        state, previous = self._state, message.prev_index
        if not self.wants_entries(now):
            sometimes("lent entries are ignored: an election or a leader has come first")
            return
        terms = entry_terms(AppendEntries(message.term, previous, message.prev_term, 0, 0, message.entries))
        if terms is None:
            return

        if not state.log.agrees(previous, message.prev_term):
            if previous > state.commit_index:
                sometimes("a server needs a snapshot to be elected")
                out.lender = lender
            return

        if not terms or not self._is_safe(previous, (terms[-1], previous + len(terms))) or self._disk_space.is_limited:
            sometimes("lent entries are refused: not newer, unsafe, or no space for them")
            return
        sometimes("a server borrows the entries that it needs to be elected")
        store_entries(state, previous, message.entries, terms, now, out)

    def _is_safe(self, previous: int, lent_end: Position) -> bool:
        """Return whether the two rules allow a lent log that agrees with this one up to `previous`."""
        state, log = self._state, self._state.log
        replaces = previous < log.last_index

        # Rule 1. A log that is replaced counts with the entries that a damaged disk has lost.
        if lent_end <= (log.last_term, log.last_index):
            return False
        if replaces and lent_end < state.lost:
            return False

        # Rule 2. Lost entries may be missing even in a log that only extends this one, if it ends in a later term than they do.
        lent_term, lost_term = lent_end[0], state.lost[0]
        drops_confirmed = replaces or 0 < lost_term < lent_term
        return not drops_confirmed or lent_term >= self.bound_term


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
