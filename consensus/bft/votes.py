"""Collects what the members sign in the current round and in nearby ones: votes and timeouts, until those of a quorum form a
certificate, and proposals. Keeps evidence of members that signed two contradicting statements. Rules:

V1  In each round, one vote and one timeout of each member count: the first ones with a valid signature.
V2  A later vote or timeout that contradicts the first one is not counted. Both are kept as evidence that the member is Byzantine.
V3  Only votes and timeouts with a verified signature get into a certificate.
"""

from dataclasses import dataclass, field
from typing import Any, Final

from consensus.bft.certificates import CertificateError, QuorumCertificate, Signatures, TimeoutCertificate
from consensus.bft.committee import Committee
from consensus.bft.signing import Keyring, vote_statement
from consensus.core import NodeId
from consensus.marks import sometimes

WINDOW_ROUNDS: Final = 8
"""Votes and proposals are kept for this many rounds before and after the current one."""
MAX_EVIDENCE: Final = 8
"""Pieces of evidence that are kept per member."""


class Evidence:
    """Pairs of contradicting statements that one member signed in one round. They prove that it is Byzantine. The caller has
    verified both signatures."""

    def __init__(self) -> None:
        self._found: dict[tuple[NodeId, int, str], tuple[str, str]] = {}

    def add(self, node: NodeId, round: int, kind: str, first: bytes, second: bytes) -> None:
        """Keep two contradicting statements, each with its signature. `kind`: `proposal`, `vote` or `timeout`. Only the first
        MAX_EVIDENCE pairs of a member are kept."""
        key = (node, round, kind)
        if key in self._found or sum(who == node for who, _, _ in self._found) >= MAX_EVIDENCE:
            return
        self._found[key] = (first.hex(), second.hex())

    def show(self) -> list[dict[str, Any]]:
        """Return all evidence, oldest first."""
        return [
            {"node": node, "round": round, "kind": kind, "first": first, "second": second}
            for (node, round, kind), (first, second) in self._found.items()
        ]


@dataclass(slots=True)
class _Ballot:
    block: bytes
    signature: bytes
    verified: bool


class Votes:
    """Votes by round and member.

    The signature of a vote is verified only when the vote is needed for a certificate, or when its sender sends another one.
    Until then an invalid vote does no harm: members send only their own votes, so it takes the place of no other member's vote.
    """

    def __init__(self, committee: Committee, keyring: Keyring, evidence: Evidence) -> None:
        self._committee = committee
        self._keyring = keyring
        self._evidence = evidence
        self._rounds: dict[int, dict[NodeId, _Ballot]] = {}
        self._made: dict[int, bytes] = {}
        """Round -> digest of the block for which this node made a certificate."""

    def __len__(self) -> int:
        return sum(map(len, self._rounds.values()))

    def add(self, member: NodeId, round: int, block: bytes, signature: bytes, verified: bool = False) -> QuorumCertificate | None:
        """Count a member's vote. Return a certificate if this vote completes it and the round has none yet, else None.
        `verified`: the signature is known to be valid. Raises CertificateError if the member has sent a different vote in this
        round before, and the signature of this one is invalid."""
        ballots = self._rounds.get(round)
        if ballots is None:
            ballots = self._rounds[round] = {}
        before = ballots.get(member)
        if before is not None:
            if before.block == block and (before.verified or before.signature == signature):
                return None
            if not self._replace(member, round, before, _Ballot(block, signature, verified)):
                return None
        else:
            ballots[member] = _Ballot(block, signature, verified)
        if round in self._made or len(ballots) < self._committee.quorum:
            return None
        return self._certificate(round, block)

    def _replace(self, member: NodeId, round: int, before: _Ballot, after: _Ballot) -> bool:
        """Handle a second, different vote of a member in a round. If the signature of the first vote is invalid, replace that
        vote and return True. Raises CertificateError if the signature of the second vote is invalid."""
        if not self._verify(member, round, after):
            raise CertificateError("a second vote in the same round, with an invalid signature")
        if self._verify(member, round, before):
            if before.block != after.block:
                sometimes("a member votes for two blocks in one round")
                pair = [ballot.block + ballot.signature for ballot in (before, after)]
                self._evidence.add(member, round, "vote", pair[0], pair[1])
            return False
        sometimes("an invalid vote is replaced by a valid one of the same member")
        self._rounds[round][member] = after
        return True

    def _verify(self, member: NodeId, round: int, ballot: _Ballot) -> bool:
        if not ballot.verified:
            statement = vote_statement(self._committee, round, ballot.block)
            ballot.verified = self._keyring.verify(member, statement, ballot.signature)
        return ballot.verified

    def _certificate(self, round: int, block: bytes) -> QuorumCertificate | None:
        ballots = self._rounds[round]
        quorum = self._committee.quorum
        if sum(ballot.block == block for ballot in ballots.values()) < quorum:
            sometimes("a quorum has voted in a round, but not for the same block")
            return None
        votes = self._valid_votes(round, block)
        if len(votes) < quorum:
            return None
        self._made[round] = block
        return QuorumCertificate(round, block, votes)

    def _valid_votes(self, round: int, block: bytes) -> Signatures:
        """Return the valid votes for a block, in the order of the members. Delete the invalid ones."""
        ballots = self._rounds.get(round, {})
        valid = []
        for member in self._committee.members:
            ballot = ballots.get(member)
            if ballot is None or ballot.block != block:
                continue
            if self._verify(member, round, ballot):
                valid.append((member, ballot.signature))
            else:
                sometimes("a vote is dropped when it is needed: it does not verify")
                del ballots[member]
        return tuple(valid)

    def voters(self, round: int, block: bytes, least: int) -> list[NodeId]:
        """Return the members with a valid vote for a block, or nothing if they are fewer than `least`."""
        if len(self._rounds.get(round, ())) < least:
            return []
        voters = [member for member, _ in self._valid_votes(round, block)]
        return voters if len(voters) >= least else []

    def with_late_votes(self, qc: QuorumCertificate) -> QuorumCertificate:
        """Return a certificate of the same block that also contains the votes which arrived after `qc` was made. They show that
        their signers are alive, and only such members become leaders (see `chain`)."""
        if qc.round not in self._rounds:
            return qc
        votes = dict(qc.votes)
        votes.update(self._valid_votes(qc.round, qc.block))
        if len(votes) == len(qc.votes):
            return qc
        sometimes("a leader adds late votes to a certificate")
        ordered = tuple((member, votes[member]) for member in self._committee.members if member in votes)
        return QuorumCertificate(qc.round, qc.block, ordered)

    def keep(self, lowest: int, highest: int) -> None:
        """Delete the votes of all rounds outside `lowest` to `highest`."""
        for round in [round for round in self._rounds if not lowest <= round <= highest]:
            del self._rounds[round]
            self._made.pop(round, None)


@dataclass(slots=True)
class Timeouts:
    """The timeouts of one round. The caller has verified them and the quorum certificates that came with them."""

    committee: Committee
    evidence: Evidence
    round: int = 0
    given: dict[NodeId, tuple[int, bytes, bytes]] = field(default_factory=dict)
    """Member -> (round of its highest quorum certificate, signature of the timeout, that certificate)."""

    def enter(self, round: int) -> None:
        """Delete all timeouts, and start to collect those of another round."""
        self.round = round
        self.given = {}

    def add(self, member: NodeId, high_round: int, signature: bytes, high_qc: bytes) -> bool:
        """Count a timeout of the current round. `high_qc`: the member's highest quorum certificate, which is of round
        `high_round`. Return False if a timeout of this member is counted already."""
        before = self.given.get(member)
        if before is not None:
            if before[0] != high_round:
                sometimes("a member gives a round up with two different certificates")
                pair = [b"%d/" % before[0] + before[1], b"%d/" % high_round + signature]
                self.evidence.add(member, self.round, "timeout", pair[0], pair[1])
            return False
        self.given[member] = (high_round, signature, high_qc)
        return True

    def has(self, member: NodeId, signature: bytes) -> bool:
        """Whether exactly this timeout is counted already."""
        before = self.given.get(member)
        return before is not None and before[1] == signature

    def certificate(self) -> TimeoutCertificate | None:
        """Return the timeout certificate, or None if fewer than a quorum of members have given up the round."""
        if len(self.given) < self.committee.quorum:
            return None
        rows = [
            (member, self.given[member][0], self.given[member][1]) for member in self.committee.members if member in self.given
        ]
        _, _, high_qc = max(self.given.values(), key=lambda timeout: timeout[0])
        return TimeoutCertificate(self.round, tuple(rows), high_qc)


class Proposals:
    """The first proposal of each author in the recent rounds. The caller has verified the signatures."""

    def __init__(self, evidence: Evidence) -> None:
        self._evidence = evidence
        self._rounds: dict[int, dict[NodeId, tuple[bytes, bytes]]] = {}
        """Round -> author -> (digest, signature)."""

    def add(self, author: NodeId, round: int, digest: bytes, signature: bytes) -> bool:
        """Store a proposal whose signature is valid. Return False if its author has proposed another block in that round; both
        proposals are then kept as evidence."""
        first = self._rounds.setdefault(round, {}).setdefault(author, (digest, signature))
        if first[0] == digest:
            return True
        sometimes("a leader proposes two blocks in one round")
        self._evidence.add(author, round, "proposal", first[0] + first[1], digest + signature)
        return False

    def enter(self, round: int) -> None:
        """Delete the proposals of rounds that ended long before this one."""
        if len(self._rounds) > WINDOW_ROUNDS:
            for old in [old for old in self._rounds if old < round - WINDOW_ROUNDS]:
                del self._rounds[old]
