"""Counts the members' votes and timeouts. In each round, one leader proposes a block. The votes of a quorum for it form a quorum
certificate. A timeout is a signed message that gives the round up. The timeouts of a quorum form a timeout certificate. This
module also acts on every verified certificate: it commits blocks and enters the next round."""

from __future__ import annotations

from dataclasses import dataclass

from consensus.bft.certificates import QuorumCertificate, TimeoutCertificate
from consensus.bft.committee import Committee
from consensus.bft.committing import Committing
from consensus.bft.messages import Timeout, Vote
from consensus.bft.payload import Payloads
from consensus.bft.persistent import PersistentState
from consensus.bft.placing import Placing
from consensus.bft.rounds import Rounds
from consensus.bft.tree import Tree
from consensus.bft.votes import WINDOW, CertificateVerifier
from consensus.bft.voting import Voting
from consensus.core import NodeId, Out
from consensus.marks import sometimes


@dataclass(slots=True, eq=False)
class Certifying:
    """See the module docstring. The parameter `sender` is the member whose message led to the certificate. If the certified block
    is missing here, it is requested from that member first."""

    _node: NodeId
    _committee: Committee
    _verifier: CertificateVerifier
    _state: PersistentState
    _rounds: Rounds
    _tree: Tree
    _payloads: Payloads
    _committing: Committing
    _placing: Placing
    _voting: Voting

    # ------------------------------------------------------------------------------------------ use certificates

    def use_qc(self, qc: QuorumCertificate, encoded: bytes, sender: NodeId, now: int, out: Out) -> None:
        """Use a verified quorum certificate: keep it if it is the highest so far, commit blocks, enter the next round."""
        placed = self._tree.get(qc.block)
        if self._state.see_qc(qc, encoded) and placed is None:
            self._placing.request(qc, (sender,), now)
        if placed is not None:
            self._committing.certify(placed, now, out)
        self._voting.forget_lingering()
        if qc.round >= self._rounds.round:
            if qc.round == self._state.safety.timeout_round:
                self._rounds.pacemaker.was_hasty()
            self._enter(qc.round + 1, now)

    def use_tc(self, tc: TimeoutCertificate, encoded: bytes, sender: NodeId, now: int, out: Out) -> None:
        """Use a verified timeout certificate. It contains the latest quorum certificate that its signers knew. That one is used
        first, because the parent of the next block must have this certificate or a higher one."""
        self.use_qc(self._verifier.qc(tc.high_qc), tc.high_qc, sender, now, out)
        self._state.see_tc(tc, encoded)
        if tc.round >= self._rounds.round:
            self._rounds.given_up()
            self._enter(tc.round + 1, now)

    def restart(self, now: int) -> None:
        """Enter the round after that of the latest certificate."""
        self._enter(self._state.certified_round + 1, now)

    def _enter(self, round: int, now: int) -> None:
        self._rounds.enter(round, self._tree.committed.block.round, self._busy(), now)

    def _busy(self) -> bool:
        """Whether there are batches (client commands) to propose, or certified entries to commit."""
        if self._payloads.waiting:
            return True
        tip = self._tree.get(self._state.high_qc.block)
        return tip is not None and tip.block.index > self._tree.committed.block.index

    # ----------------------------------------------------------------------------------- count votes and timeouts

    def count_own(self, now: int, out: Out) -> None:
        """Count this node's votes and timeouts that have become durable."""
        while True:
            message = self._voting.next_durable()
            if message is None:
                return
            if type(message) is Vote:
                if message.round >= self._rounds.round - WINDOW:
                    self.count_vote(self._node, message, now, out, verified=True)
            elif type(message) is Timeout and message.round == self._rounds.round:
                self.count_timeout(self._node, message, now, out)

    def count_vote(self, member: NodeId, vote: Vote, now: int, out: Out, verified: bool = False) -> None:
        """Count a vote. If it completes a quorum certificate, act on that. `verified`: the signature is known to be valid.

        Other signatures are verified only when a certificate needs the vote, or when the member sends a second, different vote in
        the round. Raises CertificateError if the signature of such a second vote is invalid."""
        qc = self._rounds.votes.add(member, vote.round, vote.block, vote.signature, verified)
        if qc is not None:
            encoded = qc.encode()
            self._verifier.cache_qc(encoded, qc)
            self.use_qc(qc, encoded, member, now, out)

    def count_timeout(self, member: NodeId, timeout: Timeout, now: int, out: Out) -> None:
        """Count a verified timeout of the current round. If it completes a timeout certificate, act on that. If so many members
        have given up the round that one of them must be honest, this node gives it up, too."""
        rounds = self._rounds
        high = self._verifier.qc(timeout.high_qc)
        if not rounds.timeouts.add(member, high.round, timeout.signature, timeout.high_qc):
            return
        one_is_honest = len(rounds.timeouts.given) >= self._committee.honest
        if one_is_honest and rounds.round > self._state.safety.timeout_round:
            sometimes("a round is given up because an honest member has done so")
            self._voting.give_up(now, out)
        tc = rounds.timeouts.certificate()
        if tc is not None:
            encoded = tc.encode()
            self._verifier.cache_tc(encoded, tc)
            self.use_tc(tc, encoded, member, now, out)
