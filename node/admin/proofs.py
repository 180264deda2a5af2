"""Checks a proof that an entry of a BFT cluster's log is final, without contacting a node."""

from pathlib import Path
from typing import Final

from consensus.bft.committee import Committee
from node.admin.deployment.files import Deployment
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import ClusterFolder
from node.admin.known_committees import known_lineage
from node.io.config.abilities import abilities_of
from node.io.config.config import EPOCH
from node.io.documents import UnreadableFile, read_bytes
from node.replica import finality
from node.replica.finality import ProofResult

MAX_PROOF_BYTES: Final = 64 << 20


def verify(proof: Path, committee: Committee, public_keys: dict[str, bytes], cluster: ClusterFolder | None = None) -> ProofResult:
    """Check the proof in a file against the first committee and the public keys of its members, or against the committees in the
    folder of the `cluster`, if they have ever changed. Raises ClusterError."""
    lineage = known_lineage(cluster, committee, public_keys)
    try:
        return finality.verify_across_epochs(finality.from_json(read_bytes(proof, MAX_PROOF_BYTES, pipe=True)), lineage)
    except UnreadableFile as error:
        raise ClusterError(f"{proof}: {error}") from None
    except finality.NoProof as error:
        raise ClusterError(f"{proof}: {error}", FAILED) from None


def verify_for_deployed(proof: Path, deployed: Deployment) -> ProofResult:
    """Like `verify`, with the committee in the operator's folder."""
    require_proofs(deployed.folder, deployed.protocol)
    public_keys = {member.id: member.key for member in deployed.members}
    committee = Committee(deployed.cluster, EPOCH, tuple(sorted(public_keys)), deployed.stop, deployed.lie)
    return verify(proof, committee, public_keys, deployed)


def require_proofs(folder: Path, protocol: str) -> None:
    """Raises ClusterError if the protocol of the cluster in `folder` makes no such proofs."""
    if not abilities_of(protocol).has_finality_proofs:
        raise ClusterError(
            f"{folder}: the protocol of this cluster is {protocol}, and only bft makes finality proofs; to compare the logs of "
            "the nodes, run `verify` without a file"
        )
