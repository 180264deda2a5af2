"""A strategy that forges timeout messages, with which a member gives up a round, and timeout certificates (the timeout messages
of a quorum)."""

from __future__ import annotations

from typing import Any

from consensus.bft.block import decode_block, genesis_qc
from consensus.bft.certificates import CertificateError, TimeoutCertificate, decode_qc, decode_tc
from consensus.bft.messages import Certificates, Proposal, Timeout
from consensus.bft.signing import timeout_statement
from consensus.core import NodeId
from sim.faults.byzantine import forging
from sim.faults.byzantine.keys import SIGNATURE_SIZE
from sim.faults.byzantine.strategy import Own, Send, Strategy, trim

_KEPT = 32
"""How many timeout messages and timeout certificates are remembered."""


class ForgeTimeouts(Strategy):
    """Sends timeout messages with wrong signatures. A correct signature covers the round of the certificate (signed votes of a
    quorum for a block) that the message names. Some of the wrong ones are random, others cover an earlier round. Also sends
    timeout certificates that nodes must reject, and blocks that rely on them; `_bad_tc` lists the kinds."""

    name = "forge timeouts"
    every = 40_000

    def __init__(self, own: Own) -> None:
        super().__init__(own)
        self._beginning = genesis_qc(own.committee).encode()
        """The certificate of the first block, which is valid without votes."""
        self._tcs: dict[bytes, TimeoutCertificate] = {}
        """Encoded -> decoded timeout certificates that it has seen."""
        self._timeouts: dict[tuple[int, NodeId], tuple[int, bytes]] = {}
        """(round that timed out, member) -> (round of its highest certificate, its signature)."""

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        self._remember(sender, message)
        return [(sender, message)]

    def _remember(self, sender: NodeId, message: Any) -> None:
        kind = type(message)
        if kind is Timeout:
            try:
                high = decode_qc(message.high_qc).round
            except CertificateError:
                return
            self._timeouts[message.round, sender] = high, message.signature
            trim(self._timeouts, _KEPT)
        encoded = message.high_tc if kind is Certificates else message.tc if kind in (Proposal, Timeout) else b""
        if encoded and encoded not in self._tcs:
            try:
                self._tcs[encoded] = decode_tc(encoded)
            except CertificateError:
                return
            trim(self._tcs, _KEPT)

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        self._remember(self.own.node, message)
        kind, rng, own = type(message), self.rng, self.own
        if kind is Timeout and rng.random() < 0.5:
            high = decode_qc(message.high_qc).round
            forged = (
                Timeout(message.epoch, message.round, message.high_qc, message.tc, rng.randbytes(SIGNATURE_SIZE)),
                forging.timeout(own, message.round, message.high_qc, message.tc, claimed=max(0, high - 1)),
                Timeout(message.epoch, message.round, message.high_qc, self._bad_tc(message.round - 1), message.signature),
            )
            return [(dest, rng.choice(forged))]
        if kind is Proposal and rng.random() < 0.5:
            block = decode_block(message.block)
            made = forging.other_parent(own, self.known, block) or block
            return [(dest, forging.proposal(own, made, self._bad_tc(made.round - 1)))]
        if kind is Certificates:
            return [(dest, Certificates(message.epoch, message.high_qc, self._bad_tc(self._highest_round()), b""))]
        return [(dest, message)]

    def tick(self, now: int) -> list[Send]:
        forged = self._bad_tc(self._highest_round() + self.rng.randrange(3))
        return [(self.rng.choice(self.own.peers), Certificates(self.own.committee.epoch, b"", forged, b""))]

    def _highest_round(self) -> int:
        return max((found.round for found in self.known.qcs.values()), default=1)

    def _bad_tc(self, round: int) -> bytes:
        """Returns a forged timeout certificate that a careless check would accept. `round`: its round, unless it is made from a
        real certificate."""
        own, rng = self.own, self.rng
        committee = own.committee
        known = sorted(self.known.qcs, key=lambda data: self.known.qcs[data].round)
        low = next((data for data in known if 0 < self.known.qcs[data].round < round), self._beginning)
        high = decode_qc(low).round
        mine = (own.node, high, own.sign(timeout_statement(committee, round, high)))
        real = [(who, *said) for (at, who), said in self._timeouts.items() if at == round and who != own.node]
        how = rng.randrange(7)
        if how == 0:  # too few signers
            rows = [mine, *real][: committee.quorum - 1]
        elif how == 1:  # the same signer many times
            rows = [mine] * committee.quorum
        elif how == 2:  # invented signatures of all members
            rows = [mine, *((peer, high, rng.randbytes(SIGNATURE_SIZE)) for peer in own.peers)]
        elif how == 3:  # its own signature under every name
            rows = [(member, high, mine[2]) for member in committee.members]
        elif how == 4:  # real signatures, but of other rounds
            others = {who: (at_high, signature) for (_, who), (at_high, signature) in self._timeouts.items()}
            rows = [mine, *((who, *said) for who, said in others.items() if who != own.node)]
        elif how == 5:  # real signatures of this round, but with a lower certificate round than was signed
            rows = [mine, *((who, high, signature) for who, _, signature in real)]
        elif self._tcs:  # real signatures, but with an older block certificate than the newest that they cover
            found = rng.choice(list(self._tcs.values()))
            return TimeoutCertificate(found.round, found.timeouts, low).encode()
        else:
            rows = []
        return TimeoutCertificate(max(0, round), tuple(rows), low).encode()
