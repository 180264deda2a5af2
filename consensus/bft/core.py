"""The Jolteon protocol as a state machine that implements `consensus.core.Core`. Start reading here.

A member collects the commands of its clients in *batches*, each the payload of one log entry, and sends them to all members. In
each *round*, one member, the leader, proposes a *block*. The block puts some of these batches in order, and extends an earlier
block, its parent. The signed votes of a quorum are the block's *certificate*. A block is committed when it has a certified child
in the next round. If the leader takes too long, the members give up the round by signing *timeouts*. At a *checkpoint*, a log
entry of kind CHECKPOINT, the members sign the hash of their common state. `rules` has the safety rules and their proof.

`BftCore` creates the parts listed here and passes every input on to them. A part uses only parts that come later in this list:

recovery       rebuilds a core from its journal (`records`)
receiving      verifies proposals, votes, timeouts and certificates of other members
reading        read barriers
proposing      makes a new block when this node leads the round
certifying     counts votes and timeouts, uses certificates, enters the next round
batching       accepts batches from clients and members
placing        verifies blocks and adds them to the tree, requests what is missing
voting         signs and sends this node's own proposals, votes and timeouts
committing     commits blocks, hands out their entries to be applied
checkpointing  certifies checkpoints, deletes old blocks and batches
serving        answers requests of other members

The parts share this state:

persistent      last signed messages and highest certificates. `rules` decides what may be signed and what is committed.
rounds          the current round: `pacemaker` has the timers, `votes` the votes and timeouts
tree            verified blocks. `chain` computes what the fields of a block must be, and who leads a round.
payload         batches (the payloads of log entries)
sync            pending blocks (which need something that is missing), and requests for missing blocks and batches
state_transfer  checkpoints. Fetches the state at a checkpoint if peers have deleted the blocks that this node needs.
recorder        writes records, and knows which of them are durable
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from consensus.bft import chain
from consensus.bft.batching import Batching, Check, accept_all
from consensus.bft.block import Block, BlockError, genesis
from consensus.bft.certificates import CertificateError, QuorumCertificate
from consensus.bft.certifying import Certifying
from consensus.bft.checkpointing import Checkpointing
from consensus.bft.committee import Committee
from consensus.bft.committing import Committing
from consensus.bft.messages import (
    Batch,
    BatchRequest,
    BlockRequest,
    Blocks,
    Certificates,
    CheckpointVote,
    Proposal,
    ReadReply,
    ReadRequest,
    Rejected,
    Timeout,
    Vote,
)
from consensus.bft.payload import Payloads
from consensus.bft.persistent import PersistentState
from consensus.bft.placing import Placing
from consensus.bft.proposing import Proposing
from consensus.bft.reading import Reading
from consensus.bft.reads import Reads
from consensus.bft.receiving import Receiving
from consensus.bft.recorder import Recorder
from consensus.bft.recovery import Recovery
from consensus.bft.rounds import Rounds
from consensus.bft.serving import Serving
from consensus.bft.signing import Keyring
from consensus.bft.state_transfer import StateTransfer
from consensus.bft.sync import Sync
from consensus.bft.timing import Timing
from consensus.bft.tree import Tree
from consensus.bft.votes import CachingKeyring, CertificateVerifier
from consensus.bft.voting import Voting
from consensus.core import NEVER, CoreView, NodeId, Out, Record, Refusal, SnapshotMeta, Token
from consensus.marks import sometimes

INVALID_EVERY: Final = 20_000
"""After INVALID_AT_ONCE invalid messages in quick succession, all messages of their sender are ignored for this many
microseconds. Each further invalid message has the same effect. Detecting an invalid message takes up to a millisecond."""
INVALID_AT_ONCE: Final = 16
"""Number of invalid messages that a member may send in quick succession before it is ignored."""

Handler = Callable[[NodeId, Any, int, Out], None]
"""Handles a message: sender, message, time, output."""


def _handlers(
    receiving: Receiving, batching: Batching, serving: Serving, placing: Placing, reading: Reading, checkpointing: Checkpointing
) -> dict[type, Handler]:
    """Return the handler of each type of message."""
    return {
        Vote: receiving.on_vote,
        Proposal: receiving.on_proposal,
        Batch: batching.on_batch,
        Timeout: receiving.on_timeout,
        Certificates: receiving.on_certificates,
        BatchRequest: serving.on_batch_request,
        BlockRequest: serving.on_block_request,
        Blocks: placing.on_blocks,
        ReadRequest: serving.on_read_request,
        ReadReply: reading.on_reply,
        CheckpointVote: checkpointing.on_vote,
    }


class BftCore:
    """A member of `committee`. The methods are documented in `consensus.core.Core`.

    `check` validates the payload of a batch. All members must get the same result, because votes depend on it. So the result must
    depend only on the arguments of `check`. Invariants:

    C1  This node's proposals, votes, timeouts and checkpoint votes are recorded first and go to `Out.wait`, the messages that
        are sent when the records are durable. Its votes and timeouts are counted here only when they are durable.
    C2  Received data is used only after it has been verified.
    C3  `receive` raises only SafetyViolation, whatever bytes it gets, and only if more members are Byzantine than the
        committee tolerates.
    """

    snapshots_at_marks = True
    """Whether snapshots are taken only at entries of kind CHECKPOINT."""

    def __init__(
        self, node: NodeId, committee: Committee, keyring: Keyring, rng: random.Random, timing: Timing | None = None,
        check: Check = accept_all,
    ) -> None:  # fmt: skip
        if node not in committee.members:
            raise ValueError(f"node {node!r} is not among the members {list(committee.members)!r}")
        self.node = node
        self.committee = committee
        self.timing = timing = timing or Timing()
        self.deadline = NEVER
        self.rejected: Counter[str] = Counter()
        """Number of messages and blocks that were not used, by reason."""
        self._peers = peers = tuple(member for member in committee.members if member != node)
        self._ignored: dict[NodeId, int] = {}
        """Member -> time until which all its messages are ignored."""
        self._now = 0
        self._missing_records: list[Record] = []
        """Records that `recover` found to be missing in the journal."""

        # The state that the parts share
        self._keyring = keys = CachingKeyring(keyring, node)
        first = genesis(committee)
        verifier = CertificateVerifier(committee, keys, first.digest)
        self.state = state = PersistentState(committee)
        self.rounds = rounds = Rounds(committee, keys, timing)
        self.tree = tree = Tree(first)
        self.payloads = payloads = Payloads(committee, node, timing.author_bytes)
        self.sync = sync = Sync(node, committee.members, timing.resend, timing.served_bytes)
        self.state_transfer = transfer = StateTransfer(node, committee, keys, timing.resend)
        self._recorder = recorder = Recorder(tree, timing.deferred_bytes)
        reads = Reads(committee, node, timing.resend, 4 * timing.resend + timing.round, rng.getrandbits(60))

        # The parts, each after those that it uses
        serving = Serving(committee, state, tree, payloads, sync, transfer)
        self._checkpointing = Checkpointing(peers, tree, payloads, sync, transfer, recorder, serving)
        self._committing = committing = Committing(node, timing.resend, tree, payloads, sync, transfer, recorder, rounds)
        self._recovery = Recovery(committee, state, tree, payloads, transfer, committing)
        self._voting = voting = Voting(
            committee, peers, keys, state, rounds.pacemaker, tree, recorder, self.leader, timing.linger
        )
        self._placing = placing = Placing(
            committee, timing, self.leader, verifier, state, tree, payloads, sync, recorder, committing, voting,
            self.rejected,
        )  # fmt: skip
        self._batching = batching = Batching(node, peers, timing, check, payloads, sync, recorder, rounds.pacemaker, placing)
        self._certifying = certifying = Certifying(
            node, committee, verifier, state, rounds, tree, payloads, committing, placing, voting
        )
        self._proposing = Proposing(
            node, committee, timing, self.leader, verifier, state, rounds, tree, payloads, recorder, placing, voting
        )  # fmt: skip
        self._reading = reading = Reading(node, reads, verifier, state, tree, certifying)
        receiving = Receiving(
            committee, keys, verifier, state, rounds, tree, sync, placing, voting, certifying, serving,
            self._checkpointing,
        )  # fmt: skip
        self._handlers = _handlers(receiving, batching, serving, placing, reading, self._checkpointing)

    @property
    def round(self) -> int:
        """The current round."""
        return self.rounds.round

    @property
    def high_qc(self) -> QuorumCertificate:
        """The highest quorum certificate that this node knows."""
        return self.state.high_qc

    def leader(self, parent: Block, round: int) -> NodeId:
        """Return the member that may propose a child of `parent` in `round`."""
        return chain.leader_of(parent, round, self.committee)

    # ------------------------------------------------------------------------------------------ life cycle

    def recover(self, journal: Iterable[Record], snapshot: SnapshotMeta | None) -> None:
        """Rebuild the core from the journal and the newest snapshot. Raises ValueError if they do not fit together."""
        self._missing_records = self._recovery.recover(journal, snapshot)

    def start(self, now: int, out: Out) -> None:
        out.changed = True
        if self._missing_records:
            self._recorder.record(out, now, *self._missing_records)
            self._missing_records = []
        self._committing.deliver(now, out)
        self._certifying.restart(now)
        self._placing.request_highest(now)
        self._voting.restart(self.tree.committed.block.round)
        self._voting.resend(out)
        self._certifying.count_own(now, out)
        self._batching.set_deadline(now)
        self.state_transfer.update_deadline(now)
        self._after(now, out)

    def resign(self, now: int, out: Out) -> None:
        if not self._proposing.resigned:
            self._proposing.resigned = True
            self._recorder.record_commit(out, now)
        self._after(now, out)

    def rejoin(self, now: int, out: Out) -> None:
        self._proposing.resigned = False
        self._after(now, out)

    # ---------------------------------------------------------------------------------------------- inputs

    def receive(self, sender: NodeId, message: Any, now: int, out: Out) -> None:
        handler = self._handlers.get(type(message))
        if handler is None or sender not in self._peers:
            return
        if self._ignored and now < self._ignored.get(sender, 0):
            self.rejected["the sender has sent too many invalid messages"] += 1
            return
        failures = self._keyring.failures
        try:
            handler(sender, message, now, out)
        except Rejected as error:
            self.rejected[str(error)] += 1
            if self._keyring.failures > failures:
                self._ignore(sender, now)
        except BlockError:
            self.rejected["malformed block"] += 1
            self._ignore(sender, now)
        except CertificateError:
            self.rejected["invalid certificate"] += 1
            self._ignore(sender, now)
        self._after(now, out)

    def _ignore(self, sender: NodeId, now: int) -> None:
        """Count an invalid message of `sender`, and ignore the sender for a while if there were too many. Otherwise a Byzantine
        member could make this node spend all its time on detecting invalid messages. Honest members send none."""
        earliest = now - (INVALID_AT_ONCE - 1) * INVALID_EVERY
        until = self._ignored[sender] = max(self._ignored.get(sender, 0), earliest) + INVALID_EVERY
        if until > now:
            sometimes("a member that sends many invalid messages is ignored for a while")

    def timeout(self, now: int, out: Out) -> None:
        if now < self.deadline:
            return
        pacemaker = self.rounds.pacemaker
        if now >= pacemaker.deadline:
            self._voting.give_up(now, out)
        if now >= pacemaker.resend_at:
            pacemaker.resent(now)
            self._voting.resend(out)
        if now >= self._voting.deadline:
            self._voting.spread(out)
        if now >= self._batching.deadline:
            self._batching.resend(now, out)
        if now >= self.state_transfer.deadline:
            self.state_transfer.timeout(now, self._peers, out)
        self._reading.timeout(now, out)
        self._after(now, out)

    def propose(self, payloads: Sequence[tuple[int, bytes]], now: int, out: Out) -> Refusal | None:
        self._now = now
        refusal = self._batching.propose(payloads, now, out)
        if refusal is None:
            self._after(now, out)
        return refusal

    def read(self, token: Token, now: int, out: Out, lazy: bool = False) -> None:
        self._reading.read(token, now, out)
        self._after(now, out)

    def persisted(self, ticket: int, now: int, out: Out) -> None:
        if not self._recorder.persisted(ticket):
            return
        self._certifying.count_own(now, out)
        self._committing.deliver(now, out)
        self.state_transfer.persisted(ticket, now, out)
        self._after(now, out)

    def applied(self, index: int, digest: bytes, now: int, out: Out) -> None:
        self.state_transfer.applied(index, digest)
        self._checkpointing.prune(now, out)

    def snapshot_taken(self, meta: SnapshotMeta, now: int, out: Out) -> None:
        self._checkpointing.snapshot_taken(meta, now, out)
        self._after(now, out)

    def snapshot_installed(self, meta: SnapshotMeta, now: int, out: Out) -> None:
        if meta.index <= self._committing.delivered_index:
            return
        block = self._committing.install(meta, now, out)
        for digest in self.sync.children(block):
            self._placing.place(digest, now, out)
        self._checkpointing.prune(now, out)
        self._committing.deliver(now, out)
        self._after(now, out)

    def disk_space(self, room: int, now: int, out: Out) -> None:
        was_full = self._recorder.full
        self._recorder.set_room(room)
        if was_full and room > 0:
            self._placing.resume(now, out)
        self._after(now, out)

    # ------------------------------------------------------------------------------------ state and status

    def state_records(self) -> list[Record]:
        return self._recovery.all_records()

    def observe(self) -> CoreView:
        tree, high, safety, full = self.tree, self.high_qc, self.state.safety, self._recorder.full
        committed, tip = tree.committed.block, tree.get(high.block)
        checkpoint_index = self.state_transfer.checkpoints.index
        return CoreView(
            node=self.node,
            role="replica",
            term=self.round,
            voted_for=None,
            leader=self.node,
            commit_index=committed.index,
            durable_index=self._committing.delivered_index,
            first_index=tree.root.block.index + 1,
            last_index=max(tree.last_index, self._committing.delivered_index),
            members=self.committee.members,
            match_index={},
            storage_stalled=self._recorder.stalled(self._now, self.timing.stall),
            lacks_space=full,
            full=(self.node,) if full else (),
            certified_snapshot=checkpoint_index,
            facts={
                "round": self.round,
                "leader": self.leader(tip.block, self.round) if tip is not None else None,
                "high_qc_round": high.round,
                "committed_height": committed.height,
                "committed_round": committed.round,
                "voted_round": safety.voted_round,
                "timeout_round": safety.timeout_round,
                "proposed_round": safety.proposed_round,
                "view_changes": self.rounds.view_changes,
                "schedule": [self.committee.members[number] for number in committed.schedule],
                "checkpoint_index": checkpoint_index,
                "evidence": self.rounds.evidence.show() + self.state_transfer.evidence(),
                "rejected": dict(sorted(self.rejected.items())),
            },
        )

    # ----------------------------------------------------------------------------------- after every input

    def _after(self, now: int, out: Out) -> None:
        """Run the steps that may follow from any input: propose, answer reads, send requests, update `deadline`."""
        self._now = now
        self._proposing.propose(now, out)
        reads, sync, pacemaker = self._reading.reads, self.sync, self.rounds.pacemaker
        if not reads.idle:
            self._reading.answer(now, out)
        if now >= sync.deadline:
            out.now += sync.requests(self.tree.committed.block.height, now)
        due = pacemaker.deadline
        # The earliest deadline. `min` of all of them would take five times as long.
        other = pacemaker.resend_at
        if other < due:
            due = other
        other = self._proposing.deadline
        if other < due:
            due = other
        other = self._voting.deadline
        if other < due:
            due = other
        other = self._batching.deadline
        if other < due:
            due = other
        other = sync.deadline
        if other < due:
            due = other
        other = self.state_transfer.deadline
        if other < due:
            due = other
        other = reads.deadline
        self.deadline = other if other < due else due
