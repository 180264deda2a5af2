"""Checks what honest BFT nodes sign."""

from typing import Any

from consensus import wire
from consensus.bft.block import decode_block, genesis
from consensus.bft.certificates import decode_qc, decode_tc
from consensus.bft.committee import Committee
from consensus.bft.messages import Proposal, Timeout, Vote
from consensus.bft.signing import Keyring


class SignedStatements:
    """All votes, timeouts and proposals that the nodes have sent. `check` raises an AssertionError if one of these rules is
    violated:

    - A node signs at most one vote, one timeout and one proposal per round, also across restarts.
    - It does not vote in a round after it has signed a timeout for that round or a later one.
    - All certificates in its messages are valid."""

    def __init__(self, committee: Committee, keyring: Keyring) -> None:
        self._committee, self._keyring = committee, keyring
        self._genesis = genesis(committee).digest
        self._signed: dict[tuple[str, str, int], bytes] = {}
        """(node, kind, round) -> what was signed"""
        self._given_up: dict[str, int] = {}
        """Node -> the highest round for which it has signed a timeout"""
        self._verified: set[bytes] = set()

    def check(self, node: str, message: Any) -> None:
        """Check a message that this node sends."""
        kind = type(message)
        if kind is Vote:
            if (node, "vote", message.round) not in self._signed:
                given_up = self._given_up.get(node, 0)
                assert message.round > given_up, f"{node} votes in round {message.round} after its timeout for round {given_up}"
            self._once(node, "vote", message.round, message.block)
        elif kind is Timeout:
            self._verify(message.high_qc, message.tc)
            self._once(node, "timeout", message.round, wire.encode(message))
            self._given_up[node] = max(self._given_up.get(node, 0), message.round)
        elif kind is Proposal:
            block = decode_block(message.block)
            self._verify(block.justify, message.tc)
            self._once(node, "proposal", block.round, message.block)

    def _once(self, node: str, kind: str, round: int, what: bytes) -> None:
        before = self._signed.setdefault((node, kind, round), what)
        assert before == what, f"{node} signs two different {kind}s in round {round}"

    def _verify(self, qc: bytes, tc: bytes) -> None:
        if qc not in self._verified:
            decode_qc(qc).verify(self._committee, self._keyring, self._genesis)
            self._verified.add(qc)
        if tc and tc not in self._verified:
            decode_tc(tc).verify(self._committee, self._keyring, self._genesis)
            self._verified.add(tc)
