"""How a member finds out by itself that it runs on an older copy of its disk, or on a fresh one under its old key.

The members need no further records for this, because certificates remember who has signed them. A vote or a timeout leaves a
member only when it is durable. So if a certificate has this member's signature for a round in which its journal has none, the
journal has gone back in time, and the member must rejoin (`rejoining`). A Byzantine peer cannot make up that evidence.

The evidence comes before it is too late. A member enters a later round only through a certificate, so a quorum cannot commit
anything before all of its members have seen the highest certificate that one of them has. Suppose that this one is newer than
the copies. Its signers that were restored fall silent, and only the members outside of it remain, with its intact signers. If
these are a quorum, one of them is intact and has voted for each block that was committed, as in the proof in `rules`.
"""

from consensus.bft.certificates import QuorumCertificate, TimeoutCertificate
from consensus.bft.storage.ledger import Ledger


def has_forgotten_vote(ledger: Ledger, qc: QuorumCertificate) -> bool:
    """Return whether a verified certificate has a vote of this member of which its journal knows nothing."""
    if qc.round <= max(ledger.state.safety.voted_round, _accounted_for(ledger)):
        return False
    return any(signer == ledger.node for signer, _ in qc.votes)


def has_forgotten_timeout(ledger: Ledger, tc: TimeoutCertificate) -> bool:
    """Like `has_forgotten_vote`, for a timeout."""
    if tc.round <= max(ledger.state.safety.timeout_round, _accounted_for(ledger)):
        return False
    return any(signer == ledger.node for signer, _, _ in tc.timeouts)


def _accounted_for(ledger: Ledger) -> int:
    """Return the round up to which the member may have forgotten signatures, and has rejoined since. A new file of the journal
    leaves out `rejoined_round` once it begins with a later block."""
    return max(ledger.state.rejoined_round, ledger.tree.committed.block.round)
