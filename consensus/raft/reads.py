"""Linearizable reads without log entries (thesis 6.4). `ReadRounds` is the leader's part, and `FollowerReads` the follower's.

A *read index* is a commit index of a leader that has confirmed that it still leads. A server that has applied the log up to there
can answer the read. Only the leader can give a read index, so a follower asks its leader for one.

Reads that arrive during a round wait for the next one. If reads are frequent, the leader sends each round only to the fastest
majority, and the next heartbeat completes a round whose messages were lost. A new leader serves no read until it has committed an
entry of its own term, because it does not know before then which entries are committed.

An idle node also asks the leader for its commit index, to learn how old its own state is. No client waits for such a *lazy*
request, so it starts no round of its own, and is answered with the next one.
"""

from typing import Final

from consensus.core import NEVER, NodeId, Out, Refusal, RefusalCode, Token
from consensus.marks import sometimes
from consensus.raft.messages import ReadRequest
from consensus.raft.timing import Timeouts

type Asker = NodeId | None
"""The follower that has asked for a read index, or None for the leader itself."""

FREQUENT: Final = 3
"""Rounds count as frequent when this many have been completed within one heartbeat interval."""
READ_INDEX_TIMEOUTS: Final = 4
"""A follower waits for a read index for this many vote time-outs, each of which covers a round trip. A read index needs up to
three: one to the leader, one for the round that is already under way, and one for its own round."""


class ReadRounds:
    """The reads that wait at a leader for a read index. They get it in rounds.

    When a round starts, the leader notes its commit index. The round is complete when a quorum has answered a message that was
    sent after the start. This proves that no later leader had committed anything before the start. If messages of a round are
    lost, replies to a later heartbeat complete it, because heartbeats contain the number of the current round.

    Reads that arrive during a round wait for the next one, so any number of reads costs one exchange of messages.
    Reads for which no client waits (`lazy`) are not urgent: their round starts with the next message to all peers.

    While rounds are frequent, they go only to the peers that answered first, which form a bare quorum with the leader. Nobody
    would need the answers of the others. The peers are chosen again in each heartbeat interval.

    A leader creates a new object in each term, because rounds of an earlier term prove nothing (issue #340 of ra).
    """

    __slots__ = ("_completed", "_index", "quickest", "round", "running", "urgent", "waiting")

    def __init__(self) -> None:
        self.round = 0
        self.waiting: list[tuple[Asker, Token]] = []
        self.urgent = False
        """Whether a waiting read needs a round at once, instead of with the next message to all peers."""
        self.running: list[tuple[Asker, Token]] = []
        """The reads of the current round. Empty if there is no round."""
        self.quickest: list[NodeId] = []
        """The peers to which the next round is sent. Empty: to all."""
        self._completed = 0  # rounds since the last call of `ask_everybody`
        self._index = 0  # commit index at the start of the current round

    def ask(self, peer: Asker, token: Token, lazy: bool = False) -> None:
        """Add a read for the follower `peer`, or for this node if `peer` is None."""
        self.waiting.append((peer, token))
        if not lazy:
            self.urgent = True
            if self.running:
                sometimes("a barrier waits for the next round")

    def begin(self, commit_index: int) -> bool:
        """Start a round if reads are waiting and there is no current round. Returns True if one was started; the caller must
        then send the round's number to the peers."""
        if self.running or not self.waiting:
            return False
        self.running, self.waiting = self.waiting, []
        self.urgent = False
        self._index = commit_index
        self.round += 1
        return True

    def finish(self, agreed_round: int) -> list[tuple[Asker, Token, int]]:
        """End the current round if a quorum has answered it, and return its reads as (asker, token, read index).
        `agreed_round` is the highest round that a quorum has answered. Returns an empty list if the round is not
        complete."""
        if not self.running or agreed_round < self.round:
            return []
        done = [(peer, token, self._index) for peer, token in self.running]
        self.running = []
        return done

    def confirmed_by(self, peers: list[NodeId]) -> None:
        """Note whose answers have completed a round."""
        self._completed += 1
        if self._completed == FREQUENT:
            self.quickest = peers

    def ask_everybody(self) -> None:
        """Send rounds to all peers again, until they turn out to be frequent."""
        self.quickest, self._completed = [], 0

    def drain(self) -> list[tuple[Asker, Token]]:
        """Remove and return all reads."""
        given_up = self.running + self.waiting
        self.running, self.waiting, self.urgent = [], [], False
        return given_up


class FollowerReads:
    """The reads for which a follower has asked its leader for a read index, each with a deadline. Tokens are never reused, so a
    late answer cannot be taken for the answer to another request."""

    __slots__ = ("_timeouts", "_waits_since", "deadline")

    def __init__(self, timeouts: Timeouts) -> None:
        self._timeouts = timeouts
        self._waits_since: dict[Token, int] = {}
        self.deadline = NEVER
        """The earliest deadline."""

    def ask(self, leader: NodeId, request: ReadRequest, now: int, out: Out) -> None:
        # The leader may delay the round of a lazy request until the next heartbeat.
        self._waits_since[request.token] = now + (self._timeouts.timing.heartbeat if request.lazy else 0)
        self._update_deadline()
        out.now.append((leader, request))

    def answered(self, token: Token) -> bool:
        """Remove a request that has been answered. Returns False if there is no such request, for example because it was
        given up."""
        known = self._waits_since.pop(token, None) is not None
        self._update_deadline()
        return known

    def refuse_late(self, leader: NodeId | None, now: int, out: Out) -> None:
        """Refuse the reads that have waited too long by the present time-outs. So call it also when those have changed."""
        for token in [token for token, since in self._waits_since.items() if since + self._timeout_us() <= now]:
            sometimes("a read barrier is given up: the leader does not answer")
            del self._waits_since[token]
            out.refused_reads.append((token, Refusal(RefusalCode.NO_QUORUM, "the leader did not answer a read barrier", leader)))
        self._update_deadline()

    def refuse_all(self, refusal: Refusal, out: Out) -> None:
        out.refused_reads.extend((token, refusal) for token in self._waits_since)
        self._waits_since = {}
        self._update_deadline()

    def _update_deadline(self) -> None:
        self.deadline = min(self._waits_since.values()) + self._timeout_us() if self._waits_since else NEVER

    def _timeout_us(self) -> int:
        return READ_INDEX_TIMEOUTS * self._timeouts.vote
