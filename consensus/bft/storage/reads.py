"""Read barriers. With a read barrier, a node waits until its committed log contains every entry that was acknowledged before the
barrier was requested. Then it can answer a linearizable read.

For a barrier, this node asks a quorum for the highest certificate that each member knows. Then it waits until it has committed
the log up to the block of the highest of these certificates. That part of the log contains every entry that was acknowledged
before the request.

Proof: An acknowledged entry is in a block B0 (round k) or in one of its ancestors, and B0 was committed by the certificate of its
child B1. The quorum that voted for B1 and the quorum that answers share an honest member. B0's certificate was durable there
before that member voted for B1, so it answers with a certificate of round k or higher. Every certified block of such a round is
B0 or extends it (see `rules`). So a node that has committed the log up to that block has the entry.

A member omits its certificate if the request names the same block. This node then has that certificate or a higher one.

A member that has forgotten its certificates (`rejoining`) does not answer, and does not count itself. `lineage` extends the
proof to changes of the committee. A member on an older copy of its disk may not know that yet (`rollback`). Its answer gives it
away if it has voted for a block whose parent is newer than the certificate that it now calls its highest.
"""

from dataclasses import dataclass

from consensus.bft.messages import ReadRequest
from consensus.bft.storage.ledger import Ledger
from consensus.core import NEVER, NodeId, Out, Refusal, RefusalCode, Token
from consensus.marks import sometimes


@dataclass(slots=True)
class _Barriers:
    """Barriers that are answered together, or refused at time `until`."""

    tokens: list[Token]
    until: int


@dataclass(slots=True)
class _Target:
    """Barriers that wait until this node has committed the log up to a certified block."""

    round: int
    block: bytes
    barriers: _Barriers


class Reads:
    """The read barriers of one node. An *exchange* is a request to all members and their answers. It serves any number of
    barriers; those that are requested while it is running wait for the next one. Times in microseconds."""

    def __init__(self, ledger: Ledger, nonce: int) -> None:
        self._node = ledger.node
        self._peers = ledger.peers
        self._committee = ledger.committee
        self._state = ledger.state
        self._tree = ledger.tree
        self._waits = ledger.waits
        self._time_limit = 4 * ledger.timing.resend + ledger.timing.round
        """How long a barrier may take before it is refused, in a quick cluster."""
        self.nonce = nonce
        """Number of the current or last exchange. The first number is random, so that answers to requests from before a restart
        do not match."""
        self.deadline = NEVER
        """When to call `timeout`."""
        self._waiting: list[_Barriers] = []
        self._running: _Barriers | None = None
        self._answers: dict[NodeId, None] = {}
        self._known = self._state.high_qc
        """This node's highest certificate when the current exchange began."""
        self._targets: list[_Target] = []
        self._resend_at = NEVER
        self._resends = 0
        """How often the request of the current exchange was repeated. Each time doubles the wait."""

    @property
    def idle(self) -> bool:
        """Whether no exchange is running and no barrier waits for a block."""
        return self._running is None and not self._targets

    def read(self, token: Token, now: int, out: Out) -> None:
        """Begin a read barrier. `token` identifies it in the answer."""
        self._waiting.append(_Barriers([token], now + self._waits.stretched(self._time_limit)))
        self._update_deadline()
        if self._begin(now):
            self._ask(out)

    def _begin(self, now: int) -> bool:
        """Begin an exchange if barriers wait and none is running. Return whether one has begun."""
        if self._running is not None or not self._waiting:
            return False
        tokens = [token for barriers in self._waiting for token in barriers.tokens]
        self._running = _Barriers(tokens, self._waiting[0].until)
        self._waiting = []
        self._answers = {self._node: None}
        if self._state.forgot:
            self._answers.clear()
        self._known = self._state.high_qc
        self.nonce += 1
        self._resend_at, self._resends = now + self._waits.resend, 0
        self._update_deadline()
        return True

    def _ask(self, out: Out) -> None:
        """Send the request of the current exchange to the members that have not answered."""
        request = ReadRequest(self.nonce, self._state.high_qc.block)
        out.now += [(member, request) for member in self._peers if member not in self._answers]

    def wants(self, sender: NodeId, nonce: int) -> bool:
        """Whether an answer with this nonce belongs to the current exchange and is the sender's first one."""
        return self._running is not None and nonce == self.nonce and sender not in self._answers

    def drop_own_answer(self) -> None:
        """Called when this member finds that it has forgotten its certificates."""
        self._answers.pop(self._node, None)

    def is_outdated(self, sender: NodeId, round: int) -> bool:
        """Whether a member whose answer has a certificate of `round` knew a higher one before the request."""
        tip = self._tree.get(self._known.block)
        if tip is None or round >= tip.block.parent.round:
            return False
        return any(signer == sender for signer, _ in self._known.votes)

    def answered(self, sender: NodeId) -> None:
        """Count a member's answer. If its certificate was higher than this node's, the caller has already adopted it."""
        self._answers[sender] = None

    def answer(self, now: int, out: Out) -> None:
        """Answer the barriers that the committed log has reached."""
        while self._settle(now):
            self._ask(out)
        if not self._targets or self._tree.committed.block.ending is not None:
            return  # after the end of the epoch, the next committee may have acknowledged later writes
        done: list[Token] = []
        left = []
        for target in self._targets:
            if self._is_safe(target.round, target.block):
                done += target.barriers.tokens
            else:
                left.append(target)
        if done:
            self._targets = left
            self._update_deadline()
            index = self._tree.committed.block.index
            out.reads += [(token, index) for token in done]

    def _settle(self, now: int) -> bool:
        """End the exchange if a quorum has answered. Its barriers then wait for the block of this node's highest certificate.
        Returns True if the next exchange has begun and its requests must be sent."""
        if self._running is None or not self._committee.is_quorum(self._answers):
            return False
        high = self._state.high_qc
        self._targets.append(_Target(high.round, high.block, self._running))
        self._running = None
        self._resend_at = NEVER
        self._update_deadline()
        return self._begin(now)

    def _is_safe(self, round: int, block: bytes) -> bool:
        """Whether this node has committed all entries up to the certified block with digest `block`, or that block can never be
        committed."""
        committed = self._tree.committed.block
        if committed.round >= round:
            return True
        placed = self._tree.get(block)
        return placed is not None and placed.block.index <= committed.index

    def timeout(self, now: int, out: Out) -> None:
        """Refuse the barriers that took too long, and repeat the request to the members that have not answered."""
        if now < self.deadline:
            return
        late: list[Token] = []
        if self._running is not None and self._running.until <= now:
            sometimes("a read barrier is refused: no quorum answers")
            late += self._running.tokens
            self._running, self._resend_at = None, NEVER
        for target in [target for target in self._targets if target.barriers.until <= now]:
            sometimes("a read barrier is refused: the log is not committed far enough in time")
            late += target.barriers.tokens
            self._targets.remove(target)
        for token in late:
            reason = f"{self._node} cannot confirm with a quorum how far the log is committed"
            out.refused_reads.append((token, Refusal(RefusalCode.NO_QUORUM, reason)))
        again = now >= self._resend_at
        if again:
            self._resends += 1
            self._resend_at = now + (self._waits.resend << self._resends)
        if self._begin(now) or again:
            self._ask(out)
        self._update_deadline()

    def shorten_waits(self, now: int) -> None:
        """Let no barrier wait for longer than a new one would. Those that come later would be stuck behind it."""
        for barriers in self._open_barriers():
            barriers.until = min(barriers.until, now + self._waits.stretched(self._time_limit))
        if self._running is not None:
            self._resend_at = min(self._resend_at, now + (self._waits.resend << self._resends))
        self._update_deadline()

    def refuse_all(self, out: Out) -> None:
        """Refuse every open barrier, because the epoch has ended. The caller does not use this object again."""
        refusal = Refusal(RefusalCode.NO_QUORUM, f"the committee has changed, and {self._node} must ask the new one")
        out.refused_reads += [(token, refusal) for barriers in self._open_barriers() for token in barriers.tokens]

    def _open_barriers(self) -> list[_Barriers]:
        running = [] if self._running is None else [self._running]
        return [*running, *self._waiting, *[target.barriers for target in self._targets]]

    def _update_deadline(self) -> None:
        due = self._resend_at
        for barriers in self._open_barriers():
            if barriers.until < due:
                due = barriers.until
        self.deadline = due
