"""Signs this node's proposals, votes and timeouts, as far as `rules` allows. Each is durable in the journal before it is sent.

Most votes go to all members, so that each of them can commit as early as possible. But if a block has entries and all earlier
entries are committed, its votes commit nothing. Only the next leader needs them, and it shows them to all in its proposal. So the
other members get such a vote only if the next round has not ended after `Timing.linger`: the next leader may have failed."""

from collections import deque

from consensus.bft import rules
from consensus.bft.block import Block
from consensus.bft.certificates import TimeoutCertificate
from consensus.bft.chain import Leader
from consensus.bft.messages import Proposal, Timeout, Vote
from consensus.bft.pacemaker import Pacemaker
from consensus.bft.signing import Keyring, proposal_statement, timeout_statement, vote_statement
from consensus.bft.storage.ledger import Ledger
from consensus.bft.storage.tree import TreeBlock
from consensus.core import NEVER, NodeId, Out
from consensus.marks import sometimes


class Voter:
    """See the module docstring. This node counts its own votes and timeouts, too, but only when they are durable. `next_durable`
    returns them then."""

    def __init__(self, ledger: Ledger, keyring: Keyring, pacemaker: Pacemaker, leader: Leader) -> None:
        self._committee = ledger.committee
        self._peers = ledger.peers
        self._is_member = ledger.is_member
        self._linger = ledger.timing.linger
        self._state = ledger.state
        self._tree = ledger.tree
        self._journal = ledger.journal
        self._keyring = keyring
        self._pacemaker = pacemaker
        self._leader = leader
        self.deadline = NEVER
        """When to call `spread`."""
        self._lingering: tuple[Vote, NodeId] | None = None
        """A vote that only the next leader has got so far, and that leader."""
        self._uncounted: deque[tuple[int, Vote | Timeout]] = deque()
        """(ticket, message) for each vote and timeout of this node that `next_durable` has not returned yet."""

    def vote_if_allowed(self, placed: TreeBlock, tc: TimeoutCertificate | None, now: int, out: Out) -> None:
        """Vote for a block in the tree of verified blocks, if it is of the current round and the safety rules allow it. `tc`: the
        timeout certificate of the previous round, from the proposal; None if the block's parent is of the previous round."""
        if self._state.forgot:
            return
        block = placed.block
        parent = placed.parent
        if block.round != self._pacemaker.round or parent is None:
            return
        if rules.why_no_vote(self._state.safety, block.round, parent.block.round, tc):
            return
        vote = self._sign_vote(block, parent.block.round, tc)
        self._journal.record(out, now, self._state.last_signed.record())
        if self._linger and block.index > parent.block.index == self._tree.committed.block.index:
            sometimes("a vote goes only to the next leader")
            self.spread(out)
            leader = self._leader(block, block.round + 1)
            self._lingering, self.deadline = (vote, leader), now + self._linger
            self._send(vote, out, only=leader)
        else:
            self._send(vote, out)

    def spread(self, out: Out) -> None:
        """Send the vote that only the next leader has got to the other members, if there is such a vote."""
        if self._lingering is not None:
            sometimes("a vote goes to all members after all: the next round has not ended")
            vote, leader = self._lingering
            out.wait += [(peer, vote) for peer in self._peers if peer != leader]
            self._lingering, self.deadline = None, NEVER

    def forget_lingering(self) -> None:
        """Cancel `spread` if a later block is certified. A quorum has then seen a certificate that ends the vote's round."""
        if self._lingering is not None and self._lingering[0].round < self._state.high_qc.round:
            self._lingering, self.deadline = None, NEVER

    def drop_unsent(self) -> None:
        """Neither spread nor count what this node has signed so far."""
        self._lingering, self.deadline = None, NEVER
        self._uncounted.clear()

    def propose(self, block: Block, parent_round: int, tc: TimeoutCertificate | None, now: int, out: Out) -> None:
        """Sign and send a proposal, and vote for it. `block` is in the tree. `tc`: the timeout certificate of the previous round;
        None if the block's parent is of the previous round. Raises SafetyViolation if the safety rules forbid the proposal or the
        vote."""
        signed = self._state.last_signed
        rules.propose(signed.safety, block.round)
        signature = self._keyring.sign(proposal_statement(self._committee, block.round, block.digest))
        encoded_tc = signed.high_tc if tc is not None else b""
        signed.proposal = (block.round, block.digest, encoded_tc, signature)
        self._sign_vote(block, parent_round, tc)
        # One record contains both the proposal and the vote.
        self._journal.record(out, now, signed.record())
        proposal = Proposal(block.encoded, encoded_tc, signature)
        out.wait += [(peer, proposal) for peer in self._peers]
        self._send(signed.vote, out)

    def _sign_vote(self, block: Block, parent_round: int, tc: TimeoutCertificate | None) -> Vote:
        rules.vote(self._state.safety, block.round, parent_round, tc)
        self._pacemaker.voted()
        signature = self._keyring.sign(vote_statement(self._committee, block.round, block.digest))
        vote = self._state.last_signed.vote = Vote(self._committee.epoch, block.round, block.digest, signature)
        return vote

    def give_up(self, now: int, out: Out) -> None:
        """Give up the current round: sign and send a timeout. Signs nothing if this node has already given up the round, has
        forgotten what it signed, or is a follower."""
        round, state = self._pacemaker.round, self._state
        high, signed = state.high_qc, state.last_signed
        self._pacemaker.gave_up()
        if state.forgot or not self._is_member:
            return
        self.spread(out)  # with this vote, the others may still certify the block
        if round <= state.safety.timeout_round:
            return
        rules.give_up(state.safety, round, high.round)
        signature = self._keyring.sign(timeout_statement(self._committee, round, high.round))
        tc = signed.high_tc if high.round + 1 != round else b""
        signed.timeout = Timeout(self._committee.epoch, round, signed.high_qc, tc, signature)
        self._journal.record(out, now, signed.record())
        self._send(signed.timeout, out)

    def _send(self, message: Vote | Timeout | None, out: Out, only: NodeId | None = None) -> None:
        """Send a vote or timeout that has just been recorded, to all peers or `only` to one member. The message leaves this node,
        and is counted here, when the record is durable."""
        if message is not None:
            out.wait += [(peer, message) for peer in self._peers if only is None or peer == only]
            self._uncounted.append((self._journal.ticket, message))

    def next_durable(self) -> Vote | Timeout | None:
        """Return this node's next vote or timeout that is durable and not counted yet, or None."""
        if self._uncounted and self._uncounted[0][0] <= self._journal.durable:
            return self._uncounted.popleft()[1]
        return None

    def restart(self, committed_round: int) -> None:
        """After a restart, let the last vote and timeout be counted again. Otherwise a round could not end if all nodes crashed
        right after signing. `committed_round`: the round of the last committed block; votes up to there are not needed."""
        signed = self._state.last_signed
        if signed.vote is not None and signed.vote.round > committed_round:
            self._uncounted.append((0, signed.vote))
        if signed.timeout is not None and signed.timeout.round == self._pacemaker.round:
            self._pacemaker.gave_up()
            self._uncounted.append((0, signed.timeout))

    def resend(self, out: Out) -> None:
        """Resend this node's messages of the current round, and its vote of the previous one, unchanged. Votes and timeouts are
        short, and are this node's signs of life (`attendance`). A block may be long, so each copy waits twice as long."""
        signed, round, resends = self._state.last_signed, self._pacemaker.round, self._pacemaker.resends
        is_block_due = resends & (resends + 1) == 0  # at the start of the node, and at resends 1, 3, 7 and so on
        if is_block_due and signed.proposal is not None and signed.proposal[0] == round:
            placed = self._tree.get(signed.proposal[1])
            if placed is not None:
                again = Proposal(placed.block.encoded, signed.proposal[2], signed.proposal[3])
                out.wait += [(peer, again) for peer in self._peers]
        # Other members may still be in the previous round because this vote is missing there.
        if signed.vote is not None and signed.vote.round + 1 >= round:
            out.wait += [(peer, signed.vote) for peer in self._peers]
        if signed.timeout is not None and signed.timeout.round == round:
            sometimes("a timeout is sent again")
            out.wait += [(peer, signed.timeout) for peer in self._peers]
