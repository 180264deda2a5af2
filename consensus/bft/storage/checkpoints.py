"""Checkpoints and state transfer. A checkpoint is a log entry of kind CHECKPOINT. It is *certified* when a quorum has signed the
hash of the state after it; the signatures are its certificate.

A member votes for a checkpoint when it has applied the log up to it and its snapshot of the state there is durable. A member that
is too far behind starts from the state at a certified checkpoint.

Blocks and their batches may be deleted up to the newest *certified* checkpoint, not up to the node's own newest snapshot. Suppose
that nodes deleted them up to their own snapshots. While fewer than a quorum of members have a snapshot, there is no certificate.
A member that is behind could then neither fetch the deleted blocks nor start from the state. If that member is needed for a
quorum, nothing could be committed any more.

Votes are stored when they arrive, separately for each member, so a Byzantine member can displace only its own votes. To save
work, they are verified only when a quorum of them agree, or when a member sends a second, different vote for the same index.

A *target* is a certified checkpoint whose state this node is fetching. Its certificate, which contains the checkpoint's block, is
recorded before the snapshot is fetched. So after a power loss, the journal always contains the block from which to continue,
whether the snapshot was stored or not. A new target is always ahead of the earlier ones. Otherwise a Byzantine peer could offer
older and older states, and the node might never catch up (compare CVE-2025-24371 of CometBFT).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from consensus.bft import disagreement
from consensus.bft.block import Block, BlockError, decode_block
from consensus.bft.certificates import CertificateError, Checkpoint, CheckpointCertificate, decode_checkpoint, read_checkpoint
from consensus.bft.committee import Committee
from consensus.bft.messages import CheckpointVote
from consensus.bft.signing import Keyring, checkpoint_statement
from consensus.core import NEVER, EntryKind, NodeId, Out, SnapshotMeta
from consensus.marks import sometimes

MAX_EARLY: Final = 4
"""For each member, votes for at most this many checkpoints that this node has not applied yet are kept. If there are more, the
vote for the oldest of these checkpoints is dropped."""
_VOTE_RESEND_FACTOR: Final = 4
"""This node's votes for uncertified checkpoints are resent after `resend` times this factor."""
_CHECKPOINT: Final = int(EntryKind.CHECKPOINT)


@dataclass(slots=True, frozen=True)
class CheckpointConflict:
    """A member has signed two different states for the same index. Either it is Byzantine, or its state machine is not
    deterministic."""

    node: NodeId
    index: int
    first: CheckpointVote
    second: CheckpointVote


@dataclass(slots=True)
class _Vote:
    body: bytes
    signature: bytes
    verified: bool = False


@dataclass(slots=True, frozen=True)
class _Target:
    """A state to fetch, and the block from which to continue then. `certificate` is empty for the state with which the epoch
    began, because the journal has its certificate as a handover."""

    meta: SnapshotMeta
    block: Block
    certificate: bytes


class Checkpoints:
    """The votes for checkpoints that one node knows, and the newest certificate. Any method that adds a vote, a state or a
    certificate may replace the newest certificate."""

    def __init__(self, committee: Committee, keyring: Keyring, node: NodeId) -> None:
        self._committee = committee
        self._keyring = keyring
        self._node = node
        self._newest: CheckpointCertificate | None = None
        self._newest_encoded = b""
        self.is_final = False
        """Whether the newest certificate is the handover that ends the epoch (`lineage`)."""
        self._applied: dict[int, tuple[bytes, Block]] = {}
        """Index -> (state digest, block) of the checkpoints that this node has applied."""
        self._votes: dict[NodeId, dict[int, _Vote]] = {member: {} for member in (*committee.members, node)}
        self.conflicts: list[CheckpointConflict] = []
        """Proofs that a member has signed two states for one index: the first such pair of each member, with both signatures
        verified."""
        self._own_snapshot: SnapshotMeta | None = None
        """The newest snapshot that this process has written."""

    @property
    def index(self) -> int:
        """Log index of the newest certified checkpoint; 0 if there is none."""
        return 0 if self._newest is None else self._newest.checkpoint.index

    def certificate(self) -> CheckpointCertificate | None:
        """Return the newest certificate, whether made here or received and verified. Its index never decreases."""
        return self._newest

    def encoded(self) -> bytes:
        """Return the newest certificate as bytes; empty if there is none."""
        return self._newest_encoded

    def own_votes(self) -> list[CheckpointVote]:
        """Return this node's votes for checkpoints after the newest certified one, ordered by index. The caller resends them to
        all members until those checkpoints are certified."""
        epoch = self._committee.epoch
        return [CheckpointVote(epoch, vote.body, vote.signature) for _, vote in sorted(self._votes[self._node].items())]

    def applied(self, index: int, digest: bytes, block: Block) -> None:
        """Note the digest of this node's state after entry `index`, the last entry of `block`. Does nothing unless the entry is a
        CHECKPOINT after the newest certified one. Raises ValueError if `block` ends at another entry."""
        if index != block.index:
            raise ValueError(f"the block at height {block.height} ends at entry {block.index}, not at entry {index}")
        if block.mark != _CHECKPOINT or index <= self.index:
            return
        self._applied[index] = (digest, block)
        # The other members' votes may have arrived earlier. The certificate needs the block as its header.
        for body in sorted({votes[index].body for votes in self._votes.values() if index in votes}):
            self._certify(index, body)

    def taken(self, meta: SnapshotMeta) -> CheckpointVote | None:
        """Called when this node's snapshot at `meta.index` is durable. Sign the checkpoint there, count the vote and return it.
        It is in `own_votes` until this checkpoint or a later one is certified. Sign nothing and return None if that has happened
        already, if this node has applied no checkpoint at that index, or if it has signed it before."""
        self._own_snapshot = meta
        found = self._applied.get(meta.index)
        if found is None or meta.index in self._votes[self._node]:
            return None
        digest, block = found
        body = Checkpoint(
            height=block.height,
            round=block.round,
            block=block.digest,
            index=meta.index,
            chain=meta.chain,
            digest=digest,
            root=meta.root,
            size=meta.size,
        ).body()
        signature = self._keyring.sign(checkpoint_statement(self._committee, body))
        self._keep(self._node, meta.index, _Vote(body, signature, verified=True))
        self._certify(meta.index, body)
        return CheckpointVote(self._committee.epoch, body, signature)

    def vote(self, sender: NodeId, vote: CheckpointVote) -> CheckpointCertificate | None:
        """Count a member's vote. Return the certificate if this vote completes it, else None. Raises CertificateError if the
        sender is not a member, the epoch (the committee's number) is wrong, or the vote is malformed. The signature is verified
        later, when the vote is needed for a certificate; an invalid vote is dropped then."""
        if sender not in self._votes:
            raise CertificateError(f"a checkpoint vote of {sender}, which is not a member")
        if vote.epoch != self._committee.epoch:
            raise CertificateError(f"a checkpoint vote of epoch {vote.epoch}; this is epoch {self._committee.epoch}")
        if type(vote.signature) is not bytes or len(vote.signature) != 64:
            raise CertificateError("a checkpoint vote without a signature")
        if type(vote.checkpoint) is not bytes:
            raise CertificateError("a checkpoint vote without a checkpoint")
        index = read_checkpoint(vote.checkpoint).index
        if index <= self.index:
            return None
        before = self._votes[sender].get(index)
        if before is not None:
            if before.body != vote.checkpoint:
                self._record_conflict(sender, index, before, vote)
            elif not before.verified:
                before.signature = vote.signature
        else:
            self._keep(sender, index, _Vote(vote.checkpoint, vote.signature))
        return self._certify(index, vote.checkpoint)

    def offer(self, encoded: bytes) -> CheckpointCertificate | None:
        """Handle a certificate from a peer or from this node's journal. Return it if it is newer than the newest one so far, else
        None. Raises CertificateError if it is malformed, or newer but invalid."""
        if encoded == self._newest_encoded:
            return None
        certificate = decode_checkpoint(encoded)
        if certificate.checkpoint.index <= self.index:
            # A node that is behind fetches the state of the newest certificate. If that could become an older one, the node might
            # never catch up.
            return None
        self.verify(certificate)
        self._adopt(certificate)
        return certificate

    def verify(self, certificate: CheckpointCertificate) -> None:
        """Raise CertificateError unless a quorum of this committee has signed the certificate and its header is the block of the
        checkpoint."""
        if read_header(certificate).epoch != self._committee.epoch:
            raise CertificateError("the header of a checkpoint is a block of another epoch")
        certificate.verify(self._committee, self._keyring)

    def resume(self, vote: CheckpointVote, block: Block) -> None:
        """Restore this node's own vote for `block` from the journal, so that it is counted and sent again. Otherwise there might
        never be a certificate, if all members lost power before one was made. Raises CertificateError if the vote is malformed or
        is about another block."""
        checkpoint = read_checkpoint(vote.checkpoint)
        _same_block(checkpoint, block)
        if checkpoint.index > self.index:
            self._applied[checkpoint.index] = (checkpoint.digest, block)
            self._keep(self._node, checkpoint.index, _Vote(vote.checkpoint, vote.signature))
            self._certify(checkpoint.index, vote.checkpoint)

    def drop_own_votes(self) -> None:
        """Neither count nor resend the votes that this node has signed so far."""
        self._votes[self._node].clear()

    def hashes_at(self, index: int) -> dict[NodeId, disagreement.Hashes]:
        """Return what each member has voted for at a checkpoint that is not certified."""
        voted = {member: read_checkpoint(votes[index].body) for member, votes in self._votes.items() if index in votes}
        return {member: (checkpoint.digest, checkpoint.root) for member, checkpoint in voted.items()}

    def why_snapshots_differ(self) -> str:
        """Return a sentence for the operator if a quorum has voted for a recent checkpoint without agreeing, or if this node's
        snapshot is not the certified one."""
        quorum = self._committee.quorum
        for index in sorted(self._votes[self._node], reverse=True)[:MAX_EARLY]:
            hashes = self.hashes_at(index)
            if len(disagreement.largest_group(hashes)) < quorum <= len(hashes):
                return disagreement.explain(index, hashes, quorum)

        own, newest = self._own_snapshot, self._newest
        if own is not None and newest is not None and own.index == self.index and own.root != newest.checkpoint.root:
            return f"the snapshot of entry {own.index} on {self._node} is not the one that a quorum has signed"
        return ""

    def _keep(self, member: NodeId, index: int, vote: _Vote) -> None:
        votes = self._votes[member]
        votes[index] = vote
        # On a slow disk, the log may reach many checkpoints while one snapshot is written. So the votes for checkpoints that this
        # node has applied are all kept. They take much less memory than the log entries of that time.
        early = [other for other in votes if other not in self._applied]
        if len(early) > MAX_EARLY:
            sometimes("a member votes for more checkpoints than are kept")
            del votes[min(early)]

    def _certify(self, index: int, body: bytes) -> CheckpointCertificate | None:
        """Make a certificate of `body`, the checkpoint at `index`, if a quorum has voted for it and this node has applied that
        entry. Return None if not."""
        found = self._applied.get(index)
        if found is None or index <= self.index:
            return None
        same = {member: votes[index] for member, votes in self._votes.items() if index in votes and votes[index].body == body}
        if len(same) < self._committee.quorum:
            return None
        statement = checkpoint_statement(self._committee, body)
        for member, vote in list(same.items()):
            if not vote.verified and not self._keyring.verify(member, statement, vote.signature):
                sometimes("a vote for a checkpoint does not verify")
                del same[member], self._votes[member][index]
                continue
            vote.verified = True
        if len(same) < self._committee.quorum:
            return None
        signatures = tuple((member, vote.signature) for member, vote in same.items())
        checkpoint, block = read_checkpoint(body), found[1]
        # If these differ, a quorum has signed another block than the committed one. That takes more Byzantine members than the
        # committee tolerates.
        if checkpoint.block != block.digest:
            return None
        certificate = CheckpointCertificate(checkpoint, block.encoded, signatures)
        self._adopt(certificate)
        return certificate

    def _adopt(self, certificate: CheckpointCertificate) -> None:
        """Make this the newest certificate, and delete the votes for its checkpoint and earlier ones."""
        checkpoint = certificate.checkpoint
        self._newest = certificate
        self._newest_encoded = certificate.encode()
        self.is_final = read_header(certificate).successor is not None
        for votes in self._votes.values():
            for index in [index for index in votes if index <= checkpoint.index]:
                del votes[index]
        for index in [index for index in self._applied if index <= checkpoint.index]:
            del self._applied[index]

    def _record_conflict(self, sender: NodeId, index: int, before: _Vote, vote: CheckpointVote) -> None:
        """Handle a member's second, different vote for a checkpoint. If both signatures are valid, keep the votes as evidence. If
        only the second signature is valid, the second vote replaces the first one."""
        # One conflict per member is enough as evidence. This also limits how many signatures are verified for nothing.
        if any(conflict.node == sender for conflict in self.conflicts):
            return
        statements = [checkpoint_statement(self._committee, body) for body in (before.body, vote.checkpoint)]
        verify = self._keyring.verify
        if not verify(sender, statements[1], vote.signature):
            return
        if not before.verified and not verify(sender, statements[0], before.signature):
            before.body, before.signature, before.verified = vote.checkpoint, vote.signature, True
            return
        sometimes("a member signs two states of the same checkpoint")
        first = CheckpointVote(vote.epoch, before.body, before.signature)
        self.conflicts.append(CheckpointConflict(sender, index, first, vote))


class StateTransfer:
    """Both ends of a state transfer. Follows this node's own checkpoints from their delivery to their snapshots, so that others
    can fetch a certified state, and fetches the states of targets (see the module docstring). Times in microseconds."""

    def __init__(self, node: NodeId, committee: Committee, keyring: Keyring, resend: int) -> None:
        self.checkpoints = Checkpoints(committee, keyring, node)
        self.snapshot_index = 0
        """Log index of this node's newest snapshot; 0 if there is none."""
        self.deadline = NEVER
        """When to call `timeout`."""
        self._node = node
        self._members = committee.members
        self._resend = resend
        self._marks: dict[int, Block] = {}
        """Index -> block of the marks (DIGEST and CHECKPOINT entries) that were delivered but not applied yet."""
        self._digests: dict[int, bytes] = {}
        """Index -> digest of the block, for the marks that were applied after the entry at `snapshot_index`."""
        self._snapshot_block = b""
        """Digest of the block at this node's newest snapshot. Empty if there is none since the start."""
        self._targets: dict[int, _Target] = {}
        """The targets, by their log indexes."""
        self._sources: list[NodeId] = []
        """The peers from which the newest target's state is requested in turn."""
        self._source: NodeId = ""
        """The peer whose turn it is. Each turn takes the time `resend`, so a slow peer wastes only its own share of the time."""
        self._turn_ends = NEVER
        """NEVER until the first turn has begun."""
        self._ticket = 0
        """Number of the journal write (`Out.ticket`) that contains the newest target's certificate; 0 once it is durable."""
        self._vote_at = NEVER
        self._fetch_at = NEVER

    @property
    def target(self) -> int:
        """Log index of the checkpoint whose state is being fetched; 0 if there is none."""
        return max(self._targets, default=0)

    def open_certificates(self) -> list[bytes]:
        """Return the encoded certificates of all targets, the newest last."""
        return [target.certificate for _, target in sorted(self._targets.items()) if target.certificate]

    # ------------------------------------------------------------------------------------------- own checkpoints

    def delivered(self, block: Block) -> None:
        """Called when the entries of a block were handed out to be applied."""
        if block.mark:
            self._marks[block.index] = block

    def applied(self, index: int, digest: bytes) -> None:
        """Called when entry `index` was applied. `digest` is the hash of the state after it. Does nothing unless the entry is a
        mark."""
        block = self._marks.pop(index, None)
        for older in [older for older in self._marks if older < index]:
            del self._marks[older]
        if block is not None:
            self._digests[index] = block.digest
            self.checkpoints.applied(index, digest, block)

    def taken(self, meta: SnapshotMeta, now: int, may_sign: bool = True) -> CheckpointVote | None:
        """Called when a snapshot is durable. If it was taken at a checkpoint, vote for that checkpoint and return the vote.
        Return None without `may_sign`, or if no new vote is needed (`Checkpoints.taken`)."""
        self.snapshot_index = max(self.snapshot_index, meta.index)
        self._snapshot_block = self._digests.get(meta.index, self._snapshot_block)
        self._digests = {index: digest for index, digest in self._digests.items() if index > meta.index}
        vote = self.checkpoints.taken(meta) if may_sign else None
        self.update_deadline(now)
        return vote

    def update_deadline(self, now: int) -> None:
        """Update `deadline` after the votes or the targets have changed."""
        if not self.checkpoints.own_votes():
            self._vote_at = NEVER
        elif self._vote_at == NEVER:
            self._vote_at = now + _VOTE_RESEND_FACTOR * self._resend
        self.deadline = min(self._vote_at, self._fetch_at)

    def timeout(self, now: int, peers: Sequence[NodeId], out: Out) -> None:
        """Do what is due: resend this node's votes for checkpoints to `peers`, request the target's state again."""
        if now >= self._vote_at:
            self._vote_at = NEVER
            for vote in self.checkpoints.own_votes():
                sometimes("a vote for a checkpoint is sent again")
                out.wait += [(peer, vote) for peer in peers]
        if now >= self._fetch_at:
            self._fetch(now, out)
        self.update_deadline(now)

    def certified(self, vote: CheckpointVote) -> bool:
        """Whether the checkpoint of this vote, or a later one, is certified already. The sender of the vote may then lack the
        newest certificate."""
        return read_checkpoint(vote.checkpoint).index <= self.checkpoints.index

    def evidence(self) -> list[dict[str, Any]]:
        """Return the members that have signed two states of one checkpoint, in the format of `votes.Evidence.show`."""
        return [
            {
                "node": conflict.node,
                "round": read_checkpoint(conflict.first.checkpoint).round,
                "kind": "checkpoint",
                "first": (conflict.first.checkpoint + conflict.first.signature).hex(),
                "second": (conflict.second.checkpoint + conflict.second.signature).hex(),
            }
            for conflict in self.checkpoints.conflicts
        ]

    def covered_block(self) -> bytes:
        """Return the digest of the newest block that both a certified checkpoint and a snapshot of this node cover; empty if none
        is known."""
        certificate = self.checkpoints.certificate()
        if certificate is None:
            return b""
        # If this node's disk is slow, the newest certified checkpoint may always be after its newest snapshot.
        certified = certificate.checkpoint
        return certified.block if certified.index <= self.snapshot_index else self._snapshot_block

    def has_checkpoint_above(self, height: int) -> bool:
        """Whether there is a certified checkpoint above `height`."""
        certificate = self.checkpoints.certificate()
        return certificate is not None and certificate.checkpoint.height > height

    # --------------------------------------------------------------------------------------------- state transfer

    def add_target(self, sender: NodeId, delivered: int) -> bytes:
        """Make the newest certified checkpoint a target, because `sender` has deleted the blocks that this node needs. Return its
        certificate; the caller records it and then calls `recorded`. Return empty bytes if the checkpoint is not ahead of all
        targets and of this node's log. `delivered`: index of the last committed log entry, even if it is not delivered yet."""
        certificate = self.checkpoints.certificate()
        if certificate is None or certificate.checkpoint.index <= max(delivered, self.target):
            return b""
        sometimes("a node is so far behind that it fetches the state of others")
        # This node may be among the signers, if it has lost its disk since.
        signers = [signer for signer, _ in certificate.signatures if signer != self._node]
        self._sources = [peer for peer in self._members if peer == sender or peer in signers]
        # A newer target does not change whose turn it is. Otherwise a Byzantine peer could take the first place again and again.
        if not self._targets:
            self._source = sender if sender in self._sources else self._sources[0]
            self._turn_ends = NEVER
        meta = certificate.checkpoint.meta(self._members)
        self._targets[meta.index] = _Target(meta, read_header(certificate), self.checkpoints.encoded())
        return self.checkpoints.encoded()

    def add_first_target(self, meta: SnapshotMeta, genesis: Block, signers: Sequence[NodeId]) -> None:
        """Make the state with which the epoch began a target. Its `signers` have it, and soon the members will, too. The caller
        then calls `recorded`."""
        sometimes("a node enters an epoch without the state at which it begins")
        self._sources = [peer for peer in dict.fromkeys((*signers, *self._members)) if peer != self._node]
        if self._sources:
            self._source = self._sources[0]
            self._targets[meta.index] = _Target(meta, genesis, b"")

    def recorded(self, ticket: int) -> None:
        """Note the ticket (number) of the journal record that contains the newest target's certificate."""
        self._ticket = ticket
        self._fetch_at = NEVER

    def persisted(self, ticket: int, now: int, out: Out) -> None:
        """Start to fetch the target's state once its certificate is durable."""
        if self._targets and self._ticket and ticket >= self._ticket:
            self._ticket = 0
            self._fetch(now, out)
            self.update_deadline(now)

    def _fetch(self, now: int, out: Out) -> None:
        if not self._targets:
            self._fetch_at = NEVER
            return
        if now >= self._turn_ends:
            sometimes("a state is requested again, from another peer")
            turns = list(dict.fromkeys((*self._members, *self._sources, self._source)))  # a source may have left the committee
            later = turns[turns.index(self._source) + 1 :]
            self._source = next(peer for peer in (*later, *turns) if peer in self._sources)
            self._turn_ends = NEVER
        self._turn_ends = min(self._turn_ends, now + self._resend)
        out.install = (self._source, self._targets[self.target].meta)
        self._fetch_at = self._turn_ends

    def reached(self, index: int, now: int) -> None:
        """Drop the targets that are not needed any more, because entries up to `index` were delivered."""
        if self._targets:
            for target in [target for target in self._targets if target <= index]:
                del self._targets[target]
            if not self._targets:
                self._fetch_at = NEVER
                self._ticket = 0
                self.update_deadline(now)

    def installed(self, meta: SnapshotMeta) -> Block | None:
        """Called when a fetched snapshot is durable and restored. Return the block from which to continue, or None if the
        snapshot is not of a target."""
        self.snapshot_index = max(self.snapshot_index, meta.index)
        if meta.index not in self._targets:
            return None
        block = self._targets[meta.index].block
        self._snapshot_block = block.digest
        return block


def read_header(certificate: CheckpointCertificate) -> Block:
    """Return the block of a checkpoint. Raises CertificateError if the certificate's header is not that block."""
    try:
        block = decode_block(certificate.header)
    except BlockError as error:
        raise CertificateError(f"the header of a checkpoint is not a block: {error}") from None
    _same_block(certificate.checkpoint, block)
    return block


def _same_block(checkpoint: Checkpoint, block: Block) -> None:
    stated = (checkpoint.block, checkpoint.height, checkpoint.round, checkpoint.index)
    if (block.digest, block.height, block.round, block.index) != stated or block.mark != _CHECKPOINT:
        raise CertificateError(f"the checkpoint at {checkpoint.index} does not match the block that ends at {block.index}")
