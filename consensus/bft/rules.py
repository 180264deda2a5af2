"""The safety rules of Jolteon (Gelashvili et al., "Jolteon and Ditto", FC 2022, section 3).

In each round, one member may propose a block. The block extends an earlier block, its parent, and all ancestors of the parent. A
block is certified when a quorum has voted for it. The signed votes are its certificate. Of two certificates, the one of the later
round is the higher one. If no block comes in time, a member gives up the round by signing a timeout. The timeout states the round
of the highest certificate that the member knows. Any two quorums share an honest member (`Committee.quorum`).

S1  A member votes at most once per round, in increasing rounds. Once it has given up a round, it votes neither in that
    round nor in an earlier one.
S2  A member votes for a block only if the block's parent is certified in the previous round. The parent may be older if a
    quorum has given up the previous round, and no timeout of that quorum states a higher certificate than the parent's.
S3  A timeout states a certificate at least as high as every one that its signer has seen.
S4  A member makes at most one proposal per round.
S5  A block is committed, together with its ancestors, when it has a certified child in the next round.

Proof of safety: By S1, at most one block per round is certified, since two quorums share an honest member. Let B0 (round
k) and its child B1 (round k + 1) be certified, so that B0 is committed. A quorum has voted for B1, so its honest members
knew B0's certificate. By S3, every timeout that they sign after that states round k or a later one.

Suppose that some certified block of a later round does not extend B0, and take the one of the lowest round. Its parent is
certified and does not extend B0 either, so the parent's round is below k. So by S2 a quorum has given up a round of at
least k + 1 with timeouts that all state rounds below k. This quorum and the one that voted for B1 share an honest member.
By S1 it voted for B1 before it gave up that round, so its timeout states round k or a later one: a contradiction.

The proof requires that `Safety` is durable before any message that depends on it is sent. `rejoining` shows how a member
keeps the rules after it has lost its disk.
"""

from dataclasses import dataclass

from consensus.bft.certificates import TimeoutCertificate
from consensus.bft.timing import SafetyViolation


@dataclass(slots=True)
class Safety:
    """The state of the safety rules. It must survive restarts. All four rounds only increase."""

    voted_round: int = 0
    """The last round in which this node voted."""
    preferred_round: int = 0
    """Round of the highest certificate that this node has seen."""
    timeout_round: int = 0
    """The last round that this node gave up."""
    proposed_round: int = 0
    """The last round in which this node proposed a block."""


def why_no_vote(safety: Safety, round: int, parent_round: int, tc: TimeoutCertificate | None) -> str:
    """Return the reason why S1 or S2 forbids a vote in `round` for a block whose parent is certified in `parent_round`. Return an
    empty string if the vote is allowed. `tc` is the timeout certificate that came with the block: timeouts of a quorum for one
    round. The caller has verified it and the parent's certificate."""
    if round <= safety.voted_round:
        return "this node has voted in that round or a later one"
    if round <= safety.timeout_round:
        return "this node has given up that round or a later one"
    if round == parent_round + 1:
        return ""
    if tc is None or round != tc.round + 1:
        return "neither the block's parent nor a timeout certificate is of the previous round"
    if parent_round < tc.high_round:
        return "a member that gave up the previous round knows a higher certificate than that of the block's parent"
    return ""


def vote(safety: Safety, round: int, parent_round: int, tc: TimeoutCertificate | None) -> None:
    """Update `safety` before a vote is signed. Raises SafetyViolation if S1 or S2 forbids the vote."""
    reason = why_no_vote(safety, round, parent_round, tc)
    if reason:
        raise SafetyViolation(f"a vote in round {round}: {reason}")
    safety.voted_round = round
    see(safety, parent_round)


def see(safety: Safety, certified_round: int) -> None:
    """Update `safety` after a certificate of that round has been verified."""
    if certified_round > safety.preferred_round:
        safety.preferred_round = certified_round


def give_up(safety: Safety, round: int, high_round: int) -> None:
    """Update `safety` before a timeout of `round` is signed. `high_round`: round of the certificate that the timeout states.
    Raises SafetyViolation if this node has already given up the round or voted in a later one, or if S3 forbids the timeout."""
    if round <= safety.timeout_round or round < safety.voted_round:
        raise SafetyViolation(f"a timeout of round {round}: this node has given up that round already, or voted in a later one")
    if high_round < safety.preferred_round:
        raise SafetyViolation(
            f"a timeout of round {round} with a certificate of round {high_round}: this node has seen one of round "
            f"{safety.preferred_round}"
        )
    safety.timeout_round = round


def may_propose(safety: Safety, round: int) -> bool:
    """Whether S4 allows a proposal in `round`. A node that has voted in a round or given it up does not propose in it
    either."""
    return round > max(safety.proposed_round, safety.voted_round, safety.timeout_round)


def propose(safety: Safety, round: int) -> None:
    """Update `safety` before a proposal is signed. Raises SafetyViolation if `may_propose` is false."""
    if not may_propose(safety, round):
        raise SafetyViolation(
            f"a proposal in round {round}: this node has proposed, voted or given up in that round or a later one"
        )
    safety.proposed_round = round


def commits(parent_round: int, child_round: int) -> bool:
    """Whether the certificate of a block of `child_round` commits its parent of `parent_round` (S5)."""
    return child_round == parent_round + 1
