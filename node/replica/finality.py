"""Finality proofs: each shows that an entry of a BFT log is final. Anybody who knows the members' public keys can check one,
without trusting a node.

The BFT log is a chain of blocks. In each round, one member may propose a block. A quorum signs each block that joins the chain;
the signatures are the block's quorum certificate. Jolteon's commit rule: if two certified blocks are in consecutive rounds, and
one is the parent of the other, then the parent and all its ancestors are final (Gelashvili et al., "Jolteon and Ditto", section
3). So a proof contains the entry and a chain of blocks. The chain begins with the block that contains the entry, and ends as soon
as two blocks are in consecutive rounds. The proof also contains the certificate of the last block. The other certificates are in
the blocks: each contains that of its parent.

If the committee has changed, the proof also contains the handovers, which lead from any earlier committee to the one that has
signed the blocks (`consensus.bft.epochs.lineage`).

No function does I/O. A proof is transferred as JSON (`to_json`, `from_json`), with bytes in hexadecimal."""

import itertools
import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from consensus.bft.block import Block, batch_digest, decode_block, genesis
from consensus.bft.certificates import decode_qc
from consensus.bft.committee import Committee
from consensus.bft.signing import Keyring
lazy from consensus.bft.epochs.lineage import Lineage

VERSION: Final = 2
"""The format of a proof with handovers."""
FIRST_EPOCH_VERSION: Final = 1
"""The format of a proof without handovers."""
MAX_BLOCKS: Final = 1024
"""Maximum number of blocks in a proof. Without faults, a proof has two."""


class NoProof(Exception):
    """A proof cannot be made, or is not valid. The text says why."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Proof:
    """The claim that entry `index` of the log has this kind and payload and will never change, and the evidence for it."""

    cluster: str
    epoch: int
    """Identifies the committee, that is, the members that sign the blocks."""
    index: int
    kind: int
    payload: bytes
    blocks: tuple[bytes, ...]
    """Encoded blocks. The first contains the entry, and each one is the parent of the next. The last two are in consecutive
    rounds."""
    certificate: bytes
    """The quorum certificate of the last block."""
    handovers: tuple[bytes, ...] = ()
    """The encoded handovers of the epochs before `epoch`, oldest first."""


@dataclass(slots=True, frozen=True, kw_only=True)
class ProofResult:
    """The result of a valid proof."""

    index: int
    round: int
    """Round of the block that contains the entry."""
    kind: int
    payload: bytes
    block: bytes
    """Digest of that block."""
    committed_round: int
    """Round of the last block but one, whose commit made the entry final."""
    signers: tuple[str, ...]
    """Signers of the last certificate."""
    epoch: int = 1
    """The epoch of the committee to which they belong."""
    ended_at: int | None = None
    """The last entry of that epoch, if the verifier knows that it has ended. Members that have left may have turned Byzantine
    since, so the proof then counts only if it was obtained before."""


def first_index(block: Block) -> int:
    """Return the index of the block's first log entry. For a block without entries: the index of the next entry in the log."""
    return block.index - len(block.payload) - bool(block.mark) + 1


def entry_of(block: Block, index: int) -> tuple[int, bytes | None]:
    """Return (kind, digest) of log entry `index`, which is in this block. The entry is a batch of requests, or the mark at the
    end of the block, at which the replicas compare their states. For a batch, `digest` is that of the batch, and `kind` is 0,
    because the true kind is stored with the batch. For a mark, `digest` is None, because it has no payload. Raises ValueError if
    the entry is not in the block."""
    place = index - first_index(block)
    if not 0 <= place < len(block.payload) + bool(block.mark):
        raise ValueError(f"entry {index} is not in the block of round {block.round}")
    return (block.mark, None) if place == len(block.payload) else (0, block.payload[place])


def prove(
    committee: Committee,
    path: Sequence[Block],
    certificate: bytes,
    batch: Callable[[bytes], tuple[int, bytes] | None],
    index: int,
    handovers: Sequence[bytes] = (),
) -> Proof:
    """Make the proof for entry `index`. `path`: consecutive blocks, each the parent of the next. `certificate`: the encoded
    quorum certificate of the last one. `batch`: takes a digest, and returns the (kind, payload) of that batch, or None if it is
    no longer stored. `handovers`: those before the committee's epoch. Raises NoProof if the path does not contain the entry or
    does not commit it, if the batch is missing, or if the proof would be too long."""
    place = next((place for place, block in enumerate(path) if first_index(block) <= index <= block.index), None)
    if place is None:
        raise NoProof(f"none of the given blocks contains entry {index}")
    for at in range(place, len(path) - 1):
        if path[at + 1].round == path[at].round + 1:
            break
    else:
        raise NoProof(f"entry {index} is not committed yet")
    last_certificate = path[at + 2].justify if at + 2 < len(path) else certificate
    kind, digest = entry_of(path[place], index)
    payload = b""
    if digest is not None:
        found = batch(digest)
        if found is None:
            raise NoProof(f"the payload of entry {index} is no longer stored on this node")
        kind, payload = found
    blocks = tuple(block.encoded for block in path[place : at + 2])
    if len(blocks) > MAX_BLOCKS:
        raise NoProof(f"entry {index} became final only {len(blocks)} blocks later; a proof holds {MAX_BLOCKS}")
    return Proof(
        cluster=committee.cluster,
        epoch=committee.epoch,
        index=index,
        kind=kind,
        payload=payload,
        blocks=blocks,
        certificate=last_certificate,
        handovers=tuple(handovers),
    )


def verify(proof: Proof, committee: Committee, keyring: Keyring) -> ProofResult:
    """Check a proof and return what it shows. `committee`: the members of the cluster. `keyring`: contains their public keys.
    Neither may come from the node that gave the proof. Raises NoProof if the proof is not valid."""
    if (proof.cluster, proof.epoch) != (committee.cluster, committee.epoch):
        raise NoProof(
            f"the proof is for epoch {proof.epoch} of cluster {proof.cluster}, not epoch {committee.epoch} of {committee.cluster}"
        )
    if proof.index <= committee.start_index:
        raise NoProof(f"epoch {committee.epoch} begins after entry {committee.start_index}, so it cannot prove {proof.index}")
    if not 2 <= len(proof.blocks) <= MAX_BLOCKS:
        raise NoProof(f"a proof has 2 to {MAX_BLOCKS} blocks, not {len(proof.blocks)}")
    origin = genesis(committee).digest
    try:
        blocks = [decode_block(data) for data in proof.blocks]
        for parent, child in itertools.pairwise(blocks):
            if child.parent.block != parent.digest or child.parent.round != parent.round:
                raise NoProof(f"the block of round {parent.round} is not the parent of that of round {child.round}")
        committed, last = blocks[-2], blocks[-1]
        if any(block.epoch != committee.epoch for block in blocks):
            raise NoProof(f"a block belongs to another epoch than {committee.epoch}")
        if last.round != committed.round + 1:
            raise NoProof(f"rounds {committed.round} and {last.round} are not consecutive, so the blocks commit nothing")
        # The certificate of the last block covers all blocks, because each block contains the digest of its parent. The commit
        # rule also needs the certificate of the parent (`last.parent`).
        certificate = decode_qc(proof.certificate)
        if (certificate.round, certificate.block) != (last.round, last.digest):
            raise NoProof(f"the certificate does not belong to the last block, of round {last.round}")
        certificate.verify(committee, keyring, origin)
        last.parent.verify(committee, keyring, origin)
        kind, digest = entry_of(blocks[0], proof.index)
    except ValueError as error:  # from decoding or verifying a block or certificate, or from `entry_of`
        raise NoProof(str(error)) from None
    if digest is None:
        if (proof.kind, proof.payload) != (kind, b""):
            raise NoProof(f"entry {proof.index} is a mark of kind {kind} without payload; the proof claims something else")
    elif not 0 <= proof.kind <= 255 or batch_digest(proof.kind, proof.payload) != digest:
        raise NoProof(f"entry {proof.index} has another payload or kind than the proof claims")
    signers = tuple(signer for signer, _ in certificate.votes)
    block = blocks[0]
    return ProofResult(
        index=proof.index,
        round=block.round,
        kind=proof.kind,
        payload=proof.payload,
        block=block.digest,
        committed_round=committed.round,
        signers=signers,
        epoch=committee.epoch,
    )


def verify_across_epochs(proof: Proof, lineage: Lineage) -> ProofResult:
    """Like `verify`, for a cluster whose committee may have changed. `lineage`: the committees that the verifier trusts. It is
    extended by the proof's handovers of later epochs. The others are ignored, so those who have left cannot replace them."""
    if proof.cluster != lineage.cluster:
        return verify(proof, lineage.committee(lineage.epoch), lineage.keyring(lineage.epoch))  # which names both clusters
    missing = proof.epoch - lineage.epoch
    if missing > len(proof.handovers):
        raise NoProof(f"the proof is for epoch {proof.epoch}, but lacks the handovers that lead there from epoch {lineage.epoch}")
    if proof.epoch < lineage.rosters[0].epoch:
        raise NoProof(f"the proof is for epoch {proof.epoch}, but the first known committee is of {lineage.rosters[0].epoch}")
    for handover in proof.handovers[len(proof.handovers) - missing :]:
        try:
            lineage.extend(handover)
        except ValueError as error:
            raise NoProof(f"the handover of epoch {lineage.epoch} is invalid: {error}") from None
    ended_at = lineage.committee(proof.epoch + 1).start_index if proof.epoch < lineage.epoch else None
    if ended_at is not None and proof.index > ended_at:
        raise NoProof(f"the committee of epoch {proof.epoch} has ended at entry {ended_at}, so it cannot prove {proof.index}")
    return replace(verify(proof, lineage.committee(proof.epoch), lineage.keyring(proof.epoch)), ended_at=ended_at)


def to_json(proof: Proof) -> dict[str, Any]:
    """Return the proof as JSON-compatible values."""
    values = {
        "version": FIRST_EPOCH_VERSION,
        "cluster": proof.cluster,
        "epoch": proof.epoch,
        "index": proof.index,
        "kind": proof.kind,
        "payload": proof.payload.hex(),
        "blocks": [block.hex() for block in proof.blocks],
        "certificate": proof.certificate.hex(),
    }
    if proof.handovers:
        values |= {"version": VERSION, "handovers": [handover.hex() for handover in proof.handovers]}
    return values


def from_json(text: str | bytes) -> Proof:
    """Decode a proof. Unknown keys are ignored. Raises NoProof if it is malformed."""
    try:
        value = json.loads(text)
        if value["version"] not in (FIRST_EPOCH_VERSION, VERSION):
            raise NoProof(f"the proof has format version {value['version']!r:.20}; this program reads versions up to {VERSION}")
        epoch, index, kind = value["epoch"], value["index"], value["kind"]
        if any(type(number) is not int for number in (epoch, index, kind)) or type(value["cluster"]) is not str:
            raise TypeError
        blocks = tuple(bytes.fromhex(block) for block in value["blocks"])
        handovers = tuple(bytes.fromhex(handover) for handover in value.get("handovers", ()))
        payload, certificate = bytes.fromhex(value["payload"]), bytes.fromhex(value["certificate"])
    except ValueError, KeyError, TypeError, RecursionError:
        raise NoProof("not a proof: JSON with version, cluster, epoch, index, kind, payload, blocks and certificate") from None
    return Proof(
        cluster=value["cluster"], epoch=epoch, index=index, kind=kind, payload=payload, blocks=blocks, certificate=certificate,
        handovers=handovers,
    )  # fmt: skip
