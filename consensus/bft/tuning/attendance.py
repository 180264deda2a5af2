"""Finds the members that take no part in the rounds, for alarms. The protocol itself never uses the result.

An open connection proves nothing: a member that is rejoining, or whose disk hangs, answers requests but signs nothing.
Certificates prove too little: they need only a quorum's votes, and a Byzantine leader chooses whose. So a node judges each member
by the votes and timeouts that it gets from that member itself, and judges itself by those that are on its disk.

A1  While rounds are certified, a member must vote. Timeouts are no substitute, because they commit nothing.
A2  While rounds are given up, a member must vote or time out.
A3  If a round does not end, a member must keep sending its timeout of that round.

A1 and A2 apply only to rounds that ended a while ago and were followed by two more. A correct member misses single rounds, and
some votes go only to the next leader, but never two in a row (`voter`).
"""

from collections import deque
from typing import Final

from consensus.bft.certificates import CertificateError, decode_qc
from consensus.bft.committee import Committee
from consensus.bft.messages import Timeout, Vote
from consensus.bft.signing import Keyring, timeout_statement, vote_statement
from consensus.bft.timing import Timing
from consensus.bft.votes import WINDOW_ROUNDS
from consensus.core import NEVER, NodeId

MIN_GRACE_US: Final = 1_000_000
"""A member's vote or timeout may be this late, or twice the present duration of a round if that is longer."""
LATER_ROUNDS: Final = 2
"""A member has this many further rounds to make up for one that it has missed."""


class _EndedRounds:
    """Recently ended rounds, of which `due` finds the latest that a member must have reached."""

    def __init__(self, grace_us: int) -> None:
        self.grace_us = grace_us
        self._recent: deque[tuple[int, int]] = deque()
        """(round, when it ended), oldest first."""
        self._due = 0

    def add(self, round: int, now: int) -> None:
        self._recent.append((round, now))
        self.due(now)  # keeps the queue short if nobody asks

    def demand(self, round: int) -> None:
        """Make a round due at once."""
        self._due = max(self._due, round)

    def due(self, now: int) -> int:
        """Return the latest round whose grace is over; 0 if there is none."""
        recent = self._recent
        while len(recent) > LATER_ROUNDS and now - recent[0][1] > self.grace_us:
            self.demand(recent.popleft()[0])
        return self._due


class Attendance:
    """See the module docstring. Signatures are verified only by `absent`, so the rounds take no longer."""

    def __init__(self, node: NodeId, committee: Committee, keyring: Keyring, timing: Timing) -> None:
        self._node = node
        self._committee = committee
        self._keyring = keyring
        self._grace_us = max(MIN_GRACE_US, 2 * timing.round)
        self._round = 0
        self._stuck_at = NEVER
        """From this time on, the current round counts as one that does not end."""
        self._certified = _EndedRounds(self._grace_us)
        self._ended = _EndedRounds(self._grace_us)
        self._votes: dict[NodeId, Vote] = {}
        """Member -> its vote of the highest round."""
        self._timeouts: dict[NodeId, tuple[Timeout, int]] = {}
        """Member -> its timeout of the highest round, and when that last arrived."""

    def follow(self, round_us: int) -> None:
        """Adapt the grace to the present duration of a round (`waits`)."""
        grace_us = max(MIN_GRACE_US, 2 * round_us)
        if grace_us > self._grace_us:
            # The current round has become longer, too, by at most as much as the grace.
            self._stuck_at += 2 * (grace_us - self._grace_us)
        self._grace_us = self._certified.grace_us = self._ended.grace_us = grace_us

    def enter(self, round: int, certified: bool, deadline: int, now: int) -> None:
        """Begin a round, which this node will give up at `deadline`. `certified`: a quorum has voted in the round before."""
        if self._round:
            self._ended.add(round - 1, now)
            if certified:
                self._certified.add(round - 1, now)
        if now > self._stuck_at:
            # Otherwise the members that failed when the round began would count as present again.
            self._ended.demand(self._round)
        self._round = round
        self._stuck_at = deadline + self._grace_us

    def move_deadline(self, deadline: int) -> None:
        """Note that this node will give up the current round at another time than `enter` has said."""
        self._stuck_at = deadline + self._grace_us

    def saw_vote(self, member: NodeId, vote: Vote) -> None:
        """Note a vote that came from the member itself."""
        before = self._votes.get(member)
        if self._is_news(vote.round, before.round if before is not None else 0):
            self._votes[member] = vote

    def saw_timeout(self, member: NodeId, timeout: Timeout, now: int) -> None:
        """Note a timeout that came from the member itself."""
        before = self._timeouts.get(member)
        if self._is_news(timeout.round, before[0].round if before is not None else 0):
            self._timeouts[member] = (timeout, now)

    def saw_own(self, message: Vote | Timeout, now: int) -> None:
        """Note a vote or timeout of this node that has become durable."""
        if isinstance(message, Vote):
            self.saw_vote(self._node, message)
        else:
            self.saw_timeout(self._node, message, now)

    def _is_news(self, round: int, known_round: int) -> bool:
        # One signature for a round of the far future must not excuse a member until then.
        return known_round <= round <= self._round + WINDOW_ROUNDS

    def absent(self, now: int) -> list[NodeId] | None:
        """Return the members that break A1, A2 or A3, which may include this node. Returns None just after the start, while
        some member has not been heard and is not late yet."""
        members = self._committee.members
        if now > self._stuck_at:
            return [member for member in members if not self._keeps_timing_out(member, now)]
        certified, ended = self._certified.due(now), self._ended.due(now)
        if not ended and any(member not in self._votes for member in members):
            return None
        return [member for member in members if not self._keeps_up(member, certified, ended)]

    def _keeps_up(self, member: NodeId, certified: int, ended: int) -> bool:
        voted = self._voted_round(member)
        if voted < certified:
            return False
        return voted >= ended or self._timeout_round(member) >= ended

    def _keeps_timing_out(self, member: NodeId, now: int) -> bool:
        if self._timeout_round(member) < self._round:
            return False
        # A node does not resend to itself.
        return member == self._node or now - self._timeouts[member][1] <= self._grace_us

    def _voted_round(self, member: NodeId) -> int:
        """Return the round of the member's latest vote; 0 if there is none, or its signature is invalid."""
        vote = self._votes.get(member)
        if vote is None:
            return 0
        statement = vote_statement(self._committee, vote.round, vote.block)
        return vote.round if self._keyring.verify(member, statement, vote.signature) else 0

    def _timeout_round(self, member: NodeId) -> int:
        """Like `_voted_round`, for the latest timeout."""
        if member not in self._timeouts:
            return 0
        timeout = self._timeouts[member][0]
        try:
            high_round = decode_qc(timeout.high_qc).round
        except CertificateError:
            return 0
        statement = timeout_statement(self._committee, timeout.round, high_round)
        return timeout.round if self._keyring.verify(member, statement, timeout.signature) else 0
