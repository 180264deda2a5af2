"""The Jolteon protocol as a state machine that implements `consensus.core.Core`. Start reading here.

A member collects the commands of its clients in *batches*, each the payload of one log entry, and sends them to all members. In
each *round*, one member, the leader, proposes a *block*. The block puts some of these batches in order, and extends an earlier
block, its parent. The signed votes of a quorum are the block's *certificate*. A block is committed when it has a certified child
in the next round. If the leader takes too long, the members give up the round by signing *timeouts*. At a *checkpoint*, a log
entry of kind CHECKPOINT, the members sign the hash of their common state. `rules` has the safety rules and their proof.

`BftCore` runs the rounds: it verifies and counts what the members sign, acts on certificates, and proposes blocks. It leaves the
rest to its parts, which the package's docstring lists. All parts belong to one committee. When it hands over to the next one
(`epochs.transition`), the core makes them anew.

No part calls the core. They only ask it who leads a round (`BftCore.leader`).
"""

import random
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any, Final

from consensus.bft import chain, rules, status
from consensus.bft.block import MAX_BATCHES, Block, BlockError, Ending, decode_block
from consensus.bft.certificates import CertificateError, CertificateVerifier, QuorumCertificate, TimeoutCertificate
from consensus.bft.committee import Committee
from consensus.bft.demand.part import Demand
from consensus.bft.disagreement import Hashes
from consensus.bft.epochs.lineage import Lineage
from consensus.bft.epochs.transition import (
    FOR_FOLLOWERS,
    FROM_ANY_NODE,
    NAME_THEIR_EPOCH,
    Readiness,
    Transition,
    settings_of_newest_epoch,
)
from consensus.bft.messages import (
    Batch,
    BatchRequest,
    BlockRequest,
    Blocks,
    Certificates,
    CheckpointVote,
    Consent,
    Handler,
    Handover,
    Needs,
    Probe,
    ProbeReply,
    Proposal,
    ReadReply,
    ReadRequest,
    Rejected,
    Timeout,
    Vote,
)
from consensus.bft.pacemaker import Pacemaker
from consensus.bft.policy.trials import Trials
from consensus.bft.roster import Roster
from consensus.bft.signing import CachingKeyring, Keyring, proposal_statement, timeout_statement
from consensus.bft.storage import rollback
from consensus.bft.storage.ledger import Ledger
from consensus.bft.storage.mempool import Check, Mempool, accept_all
from consensus.bft.storage.reads import Reads
from consensus.bft.storage.rejoining import Nonces, Rejoining
from consensus.bft.storage.sync import PendingBlock, Responder, Synchronizer
from consensus.bft.storage.tree import TreeBlock
from consensus.bft.storage.withheld import Withheld
from consensus.bft.timing import Timing
from consensus.bft.tuning.attendance import Attendance
from consensus.bft.tuning.health import Health
from consensus.bft.tuning.pacing import Pacing
from consensus.bft.tuning.slowness import Slowness
from consensus.bft.tuning.switch import Switch
from consensus.bft.voter import Voter
from consensus.bft.votes import WINDOW_ROUNDS, Evidence, Proposals, Timeouts, Votes
from consensus.core import NEVER, CoreView, NodeId, Out, Record, Refusal, SnapshotMeta, Token
from consensus.marks import sometimes

INVALID_EVERY_US: Final = 20_000
"""After INVALID_AT_ONCE invalid messages in quick succession, all messages of their sender are ignored for this many
microseconds. Each further invalid message has the same effect. Detecting an invalid message takes up to a millisecond."""
INVALID_AT_ONCE: Final = 16
"""Number of invalid messages that a member may send in quick succession before it is ignored."""
_SIGNATURE: Final = 64
_DIGEST: Final = 32


class BftCore:
    """A member of `committee`. The methods are documented in `consensus.core.Core`.

    `check` validates the payload of a batch. All members must get the same result, because votes depend on it. So the result must
    depend only on the arguments of `check`. `nonces` is needed only to rejoin after `forget`.

    With a `lineage`, the committee can change. `committee` and `keyring` are then those of its first epoch, the core begins in
    its newest one, and `node` may be a follower. The core extends the lineage. Invariants:

    C1  This node's proposals, votes, timeouts and checkpoint votes are recorded first and go to `Out.wait`, the messages that
        are sent when the records are durable. Its votes and timeouts are counted here only when they are durable.
    C2  Received data is used only after it has been verified.
    C3  `receive` raises only SafetyViolation, whatever bytes it gets, and only if more members are Byzantine than the
        committee tolerates.
    """

    snapshots_at_marks = True
    """Whether snapshots are taken only at entries of kind CHECKPOINT."""
    ridethrough_checkpoint_requests = True
    """Announces `request_checkpoint`."""

    def __init__(
        self, node: NodeId, committee: Committee, keyring: Keyring, rng: random.Random, timing: Timing | None = None,
        check: Check = accept_all, nonces: Nonces | None = None, lineage: Lineage | None = None,
    ) -> None:  # fmt: skip
        if node not in committee.members and lineage is None:
            raise ValueError(f"node {node!r} is not among the members {list(committee.members)!r}")
        self.node = node
        self.lineage = lineage
        self._own_keyring = keyring
        self._rng = rng
        self._check = check
        self._nonces = nonces
        self.notices_rollback = nonces is not None
        """Whether a signature that this member does not remember makes it rejoin (`storage.rollback`). A test that also signs
        with this member's key switches it off."""
        self._rolled_back_from = 0
        self.deadline = NEVER
        self.rejected: Counter[str] = Counter()
        """Number of messages and blocks that were not used, by reason."""
        self._ignored: dict[NodeId, int] = {}
        """Member -> time until which all its messages are ignored."""
        self._now = 0
        self._missing_records: list[Record] = []
        """Records that `recover` found to be missing in the journal."""
        self._readiness = Readiness()
        self._propose_at = NEVER
        """When to propose, if this node leads the round and waits."""
        self.evidence = Evidence()
        self._make_parts(committee, keyring, timing or Timing())
        self._make_parts_of_newest_epoch()

    def _make_parts(self, committee: Committee, keyring: Keyring, timing: Timing) -> None:
        node, rng, check, nonces = self.node, self._rng, self._check, self._nonces
        self.committee = committee
        self.timing = timing
        self._keyring = keys = CachingKeyring(keyring, node)
        self.ledger = ledger = Ledger(node, committee, keys, timing)
        self.state = ledger.state
        self.tree = ledger.tree

        self._verifier = CertificateVerifier(committee, keys, ledger.tree.root.block.digest)
        self.pacemaker = Pacemaker(ledger.waits)
        self.proposals = Proposals(self.evidence)
        self.votes = Votes(committee, keys, self.evidence)
        self.timeouts = Timeouts(committee, self.evidence)
        self._voter = Voter(ledger, keys, self.pacemaker, self.leader)

        self.sync = Synchronizer(ledger, self._verifier, self.leader, self.rejected)
        self._responder = responder = Responder(ledger)
        trials = Trials(committee.quorum)
        self._mempool = Mempool(ledger, self.sync, self.pacemaker, trials, check)
        self._reads = Reads(ledger, rng.getrandbits(60))
        self._rejoining = Rejoining(ledger, self._mempool, nonces)
        self._withheld = Withheld(ledger, self.sync, self.leader)

        self._pacing = Pacing(ledger, self.pacemaker)
        self.attendance = Attendance(node, committee, keys, timing)
        self._slowness = Slowness(node, committee, timing, self.pacemaker, self._pacing)
        self._health = Health(ledger, trials)
        self._switch = Switch(node, committee, keys, timing)
        self._transition = Transition(ledger, keys, self.lineage, self._readiness, responder)
        self._demand = Demand(
            ledger=ledger,
            pacemaker=self.pacemaker,
            attendance=self.attendance,
            health=self._health,
            change=self._transition.change,
            readiness=self._readiness,
            responder=responder,
            leader=self.leader,
        )

        self._handlers: dict[type, Handler] = {
            Vote: self._on_vote,
            Proposal: self._on_proposal,
            Batch: self._on_batch,
            Timeout: self._on_timeout,
            Certificates: self._on_certificates,
            BatchRequest: responder.on_batch_request,
            BlockRequest: responder.on_block_request,
            Blocks: self._on_blocks,
            ReadRequest: responder.on_read_request,
            ReadReply: self._on_read_reply,
            CheckpointVote: self._on_checkpoint_vote,
            Handover: self._on_handover,
            Consent: self._switch.on_consent,
            Probe: self._health.on_probe,
            ProbeReply: self._health.on_reply,
            Needs: self._demand.on_needs,
        }
        self._handlers.update(self._transition.handlers())

    @property
    def round(self) -> int:
        """The current round."""
        return self.pacemaker.round

    @property
    def high_qc(self) -> QuorumCertificate:
        """The highest quorum certificate that this node knows."""
        return self.state.high_qc

    @property
    def rejoining(self) -> bool:
        """Whether this member has forgotten what it signed, and has not durably rejoined yet. It counts as faulty until then."""
        return self._rejoining.unfinished

    def leader(self, parent: Block, round: int) -> NodeId:
        """Return the member that may propose a child of `parent` in `round`."""
        return chain.leader_of(parent, round, self.committee)

    # ------------------------------------------------------------------------------------------- life cycle

    def recover(self, journal: Iterable[Record], snapshot: SnapshotMeta | None) -> None:
        """Rebuild the core from the journal and the newest snapshot. Raises ValueError if they do not fit together."""
        unrecorded: list[Record] = []
        if self.lineage is not None:
            journal, unrecorded = self.lineage.replay(list(journal))
            self._make_parts_of_newest_epoch()
        self._missing_records = unrecorded + self.ledger.recover(journal, snapshot)

    def forget(self) -> None:
        """Declare that the journal may lack messages that this member has signed: its disk was lost, damaged or restored. Call
        this between `recover` and `start`, which records it. Until that record is durable, the caller must call it again after
        every restart. The member signs nothing until it has rejoined (`consensus.bft.storage.rejoining`)."""
        self._missing_records.insert(0, self.ledger.forget())

    def start(self, now: int, out: Out) -> None:
        out.changed = True
        if self._missing_records:
            self.ledger.journal.record(out, now, *self._missing_records)
            self._missing_records = []
        self._transition.start(now, out)
        self.ledger.deliver(now, out)

        self._enter(self.state.certified_round + 1, now)
        self.sync.request_highest(now)
        self._voter.restart(self.tree.committed.block.round)
        self._voter.resend(out)
        self._count_own(now, out)

        self._mempool.set_deadline(now)
        if self.ledger.is_member:
            self._health.start(now)
        self._transition.news.ask(now, out)
        self.ledger.transfer.update_deadline(now)
        self._demand.start(now, out)
        self._after(now, out)

    def resign(self, now: int, out: Out) -> None:
        if not self._readiness.resigned:
            self._readiness.resigned = True
            self.ledger.journal.record_commit(out, now)
        self._after(now, out)

    def rejoin(self, now: int, out: Out) -> None:
        self._readiness.resigned = False
        self._after(now, out)

    # ----------------------------------------------------------------------------------------------- inputs

    def receive(self, sender: NodeId, message: Any, now: int, out: Out) -> None:
        kind = type(message)
        handler = self._handlers.get(kind)
        if handler is None:
            return

        if self.lineage is not None and kind in NAME_THEIR_EPOCH and message.epoch != self.committee.epoch:
            self._transition.news.on_other_epoch(sender, message.epoch, now, out)
            return
        if sender not in self.ledger.peers and (self.lineage is None or kind not in FROM_ANY_NODE):
            return
        if not self.ledger.is_member and kind not in FOR_FOLLOWERS:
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
        member could make this node spend all its time on detecting invalid messages. Honest members send none, except that
        a `ReadReply` from another epoch looks invalid."""
        earliest = now - (INVALID_AT_ONCE - 1) * INVALID_EVERY_US
        until = self._ignored[sender] = max(self._ignored.get(sender, 0), earliest) + INVALID_EVERY_US
        if until > now:
            sometimes("a member that sends many invalid messages is ignored for a while")

    def timeout(self, now: int, out: Out) -> None:
        if now < self.deadline:
            return
        pacemaker = self.pacemaker
        if now >= pacemaker.deadline:
            self._voter.give_up(now, out)
        if now >= pacemaker.resend_at:
            pacemaker.resent(now)
            self._voter.resend(out)
            self._prompt_leader(now, out)
        if now >= self._withheld.deadline:
            self._withheld.request(now)
        if now >= self._voter.deadline:
            self._voter.spread(out)
        if now >= self._mempool.deadline:
            self._mempool.resend(now, out)
        if now >= self.ledger.transfer.deadline:
            self.ledger.transfer.timeout(now, self.ledger.peers, out)
        if now >= self._health.deadline:
            self._probe(now, out)
        if now >= self._transition.news.deadline:
            self._transition.news.ask(now, out)
        if now >= self._transition.change.deadline:
            self._transition.call_roll(now, out)
        self._reads.timeout(now, out)
        self._after(now, out)

    def _probe(self, now: int, out: Out) -> None:
        """Send the next probes, and act on what the earlier ones have shown."""
        waits = self.ledger.waits
        before = waits.round
        self._health.tick(now, out)
        self._slowness.forget(self._health.slow)
        self.attendance.follow(waits.round)
        if waits.round != before:
            self.pacemaker.follow_waits(now)
        if waits.round < before:
            # A wait that has begun during a trouble must not outlast it.
            self.sync.shorten_waits(now)
            self._reads.shorten_waits(now)
            self._mempool.deadline = min(self._mempool.deadline, now + waits.resend)
            change = self._transition.change
            change.deadline = min(change.deadline, now + waits.resend)

    def propose(self, payloads: Sequence[tuple[int, bytes]], now: int, out: Out) -> Refusal | None:
        self._now = now
        if not self.ledger.is_member or self.ledger.has_ended:
            return self._transition.refusal()
        self._pacing.saw_own_writes()
        refusal = self._mempool.propose(payloads, now, out)
        if refusal is None:
            self._after(now, out)
        return refusal

    def read(self, token: Token, now: int, out: Out, lazy: bool = False) -> None:
        self._reads.read(token, now, out)
        self._after(now, out)

    def request_checkpoint(self, index: int, now: int, out: Out) -> None:
        self._demand.request_checkpoint(index, now)
        self._after(now, out)

    def persisted(self, ticket: int, now: int, out: Out) -> None:
        if not self.ledger.journal.persisted(ticket, now):
            return
        self._rejoining.persisted(out)
        self._count_own(now, out)
        self.ledger.deliver(now, out)
        self.ledger.transfer.persisted(ticket, now, out)
        self._after(now, out)

    def applied(self, index: int, digest: bytes, now: int, out: Out) -> None:
        self.ledger.transfer.applied(index, digest)
        self.ledger.prune(now, out)

    def snapshot_taken(self, meta: SnapshotMeta, now: int, out: Out) -> None:
        self.ledger.snapshot_taken(meta, now, out)
        self._after(now, out)

    def snapshot_installed(self, meta: SnapshotMeta, now: int, out: Out) -> None:
        if meta.index <= self.ledger.delivered_index:
            return
        if meta.index < self.committee.start_index:
            sometimes("a state that was requested in an earlier epoch is installed")
            self.ledger.delivered_index = self.ledger.transfer.snapshot_index = meta.index
            return
        block = self.ledger.install(meta, now, out)
        self._committed(now, out)
        for digest in self.sync.children(block):
            self._place(digest, now, out)
        self.ledger.prune(now, out)
        self.ledger.deliver(now, out)
        self._after(now, out)

    def disk_space(self, room: int, now: int, out: Out) -> None:
        was_full = self.ledger.journal.full
        self.ledger.journal.set_room(room)
        if was_full and room > 0:
            # Request the batches and blocks that were not fetched while the disk was full.
            for digest in list(self.sync.pending):
                self._place(digest, now, out)
            self.sync.request_highest(now)
        self._after(now, out)

    def _after(self, now: int, out: Out) -> None:
        """Run the steps that may follow from any input: propose, answer reads, send requests, update `deadline`."""
        self._now = now
        last_blocks = self._transition.last_blocks
        if last_blocks.deadline != NEVER:
            last_blocks.finish(now)
        if self.ledger.transfer.checkpoints.is_final and self.lineage is not None:
            self._enter_next_epoch(now, out)
            return
        if self.state.forgot and self.ledger.is_member:
            self._try_to_rejoin(now, out)
        demand = self._demand
        if demand.is_watchful or now >= demand.deadline:
            demand.update(now, out)
        self._lead(now, out)
        reads, sync, pacemaker = self._reads, self.sync, self.pacemaker
        if not reads.idle:
            reads.answer(now, out)
        if now >= sync.deadline:
            out.now += sync.requests(self.tree.committed.block.height, now)

        # The earliest deadline. `min` of all of them would take five times as long.
        due = pacemaker.deadline
        other = pacemaker.resend_at
        if other < due:
            due = other
        other = self._propose_at
        if other < due:
            due = other
        other = self._voter.deadline
        if other < due:
            due = other
        other = self._withheld.deadline
        if other < due:
            due = other
        other = self._mempool.deadline
        if other < due:
            due = other
        other = sync.deadline
        if other < due:
            due = other
        other = self.ledger.transfer.deadline
        if other < due:
            due = other
        other = self._health.deadline
        if other < due:
            due = other
        other = self._transition.news.deadline
        if other < due:
            due = other
        other = self._transition.change.deadline
        if other < due:
            due = other
        other = demand.deadline
        if other < due:
            due = other
        other = last_blocks.deadline
        if other < due:
            due = other
        other = reads.deadline
        self.deadline = other if other < due else due

    def _prompt_leader(self, now: int, out: Out) -> None:
        """Show the certificates that began this round to its leader, if no block has come. Byzantine members may have kept their
        votes from it, so that it is still in the round before and would lose its turn."""
        round, safety, tip = self.pacemaker.round, self.state.safety, self.tree.get(self.state.high_qc.block)
        if tip is not None and round > max(safety.voted_round, safety.timeout_round, 1):  # a timeout has the certificates, too
            leader = self.leader(tip.block, round)
            if leader != self.node:
                self._responder.help(leader, now, out)

    def _notice_rollback(self, now: int, out: Out) -> None:
        """Sign nothing more, because a certificate has shown that this member runs on an older copy of its disk."""
        if self.state.forgot or not self.notices_rollback:
            return
        sometimes("a member finds its own signature in a certificate, and does not remember it")
        self.ledger.journal.record(out, now, self.ledger.forget())
        self._voter.drop_unsent()
        self._reads.drop_own_answer()
        self._rejoining.begin_again()
        self._rolled_back_from = self.tree.committed.block.index + 1
        out.changed = True

    def _try_to_rejoin(self, now: int, out: Out) -> None:
        if self._rejoining.advance(now, out):
            self.ledger.rejoined(now, out)
            # The round's timer may have run out while this node was silent. The others may need its timeout to end the round.
            self.pacemaker.enter(self.pacemaker.round, self._busy(), now)

    # ----------------------------------------------------------------------------- changes of the committee

    def change_committee(self, wanted: Roster | None, until: int, now: int, out: Out) -> None:
        self._transition.request(wanted, until, now)
        self._after(now, out)

    @property
    def wanted_roster(self) -> Roster | None:
        """The next committee that this member's operator has asked for, or None."""
        return self._transition.change.wanted

    @property
    def final_index(self) -> int:
        return self.tree.committed.block.index if self.ledger.has_ended else 0

    @property
    def dry_run_index(self) -> int:
        return self._transition.change.dry_runs.index

    def dry_run_done(self, index: int, hashes: Hashes | None, now: int) -> None:
        self._transition.change.dry_runs.finished(index, hashes, now)

    def set_backlog(self, entries: int) -> None:
        self._readiness.backlog = entries

    def members_at(self, index: int) -> Sequence[str]:
        return self._transition.members_at(index)

    def _enter_next_epoch(self, now: int, out: Out) -> None:
        """Start again with the next committee, now that this node has the handover."""
        ended = self.ledger
        handover = self._transition.leave()
        self._reads.refuse_all(out)

        self._make_parts_of_newest_epoch()
        self._missing_records = self._transition.take_over(ended, handover, now, out)
        self.start(now, out)

    def _make_parts_of_newest_epoch(self) -> None:
        lineage = self.lineage
        if lineage is None or lineage.epoch == self.committee.epoch:
            return
        committee, keyring, timing = settings_of_newest_epoch(lineage, self._own_keyring, self.timing)
        self._make_parts(committee, keyring, timing)
        # Only the first epoch can switch its schedule of leaders. A late consent to that names no epoch, and would look invalid.
        del self._handlers[Consent]

    # --------------------------------------------------------------------------------------------- messages

    # If a message is invalid, its handler raises Rejected, BlockError or CertificateError.

    def _on_proposal(self, sender: NodeId, message: Proposal, now: int, out: Out) -> None:
        """Handle a proposed block: use its certificates, and vote for it as soon as its parent and its batches are available."""
        block = decode_block(message.block)
        if block.author != sender:
            raise Rejected("a proposal whose sender is not the block's author")
        if block.epoch != self.committee.epoch:
            raise Rejected("a proposal of another epoch")

        vote = self.state.last_signed.vote
        if vote is not None and vote.block == block.digest:
            sometimes("a proposal comes again, and its sender gets the same vote again")
            out.wait.append((sender, vote))
            return
        if block.round < max(self.pacemaker.round - WINDOW_ROUNDS, self.tree.committed.block.round + 1):
            sometimes("a proposal comes for a round that is decided or long over")
            self._responder.help(sender, now, out)
            return

        justify, tc = self._verify_proposal(sender, message, block)
        self._use_qc(justify, block.justify, sender, now, out)
        if tc is not None:
            self._use_tc(tc, message.tc, sender, now, out)
        # With these certificates, this node has entered the round of the block, unless it was already in a later one.
        if block.round < self.pacemaker.round:
            self._responder.help(sender, now, out)

        if not self.proposals.add(sender, block.round, block.digest, message.signature):
            raise Rejected("a second proposal in one round")
        placed = self.tree.get(block.digest)
        if placed is not None:
            self._voter.vote_if_allowed(placed, tc, now, out)
            return
        if justify.round < self.tree.committed.block.round:
            # The parent is older than the last committed block. An honest leader may send this if the previous round has a
            # quorum certificate and a timeout certificate, and it knows only the latter. The two lead to different parent blocks,
            # and so to two leaders of this round. The other leader's block was certified first.
            self._responder.help(sender, now, out)
            return
        if self.sync.left_behind():
            return
        self.sync.add_pending(PendingBlock(block, justify, sender, True, tc))
        self._place(block.digest, now, out)

    def _verify_proposal(
        self, sender: NodeId, message: Proposal, block: Block
    ) -> tuple[QuorumCertificate, TimeoutCertificate | None]:
        """Return the certificate of the block's parent, and the timeout certificate if the parent is not of the previous
        round. Raises Rejected or CertificateError if the signature or a certificate is invalid."""
        statement = proposal_statement(self.committee, block.round, block.digest)
        if not self._keyring.verify(sender, statement, message.signature):
            raise Rejected("a proposal with an invalid signature")
        self._switch.verify(block)
        justify = self._verifier.qc(block.justify)
        tc = None
        if justify.round >= block.round:
            raise Rejected("a proposal whose round is not above its parent's")
        if justify.round + 1 != block.round:
            tc = self._verifier.tc(message.tc) if message.tc else None
            if tc is None or tc.round + 1 != block.round:
                raise Rejected("a proposal without a certificate of the previous round")
        return justify, tc

    def _on_vote(self, sender: NodeId, message: Vote, now: int, out: Out) -> None:
        """Count a vote, unless its round is far from the current one."""
        if message.epoch != self.committee.epoch:
            raise Rejected("a vote of another epoch")
        if len(message.block) != _DIGEST or len(message.signature) != _SIGNATURE:
            raise Rejected("a vote whose digest or signature has the wrong length")
        self.attendance.saw_vote(sender, message)
        round = self.pacemaker.round
        # The first block (round 0) needs no votes, and a certificate with some would be invalid.
        if not max(1, self.tree.committed.block.round, round - WINDOW_ROUNDS) <= message.round <= round + WINDOW_ROUNDS:
            sometimes("a vote comes for a round far from this one")
            return
        self._count_vote(sender, message, now, out)

    def _on_timeout(self, sender: NodeId, message: Timeout, now: int, out: Out) -> None:
        """Use the certificates in a timeout, and count the timeout if it is of the current round."""
        if message.epoch != self.committee.epoch:
            raise Rejected("a timeout of another epoch")
        self.attendance.saw_timeout(sender, message, now)
        round = message.round
        if round < self.pacemaker.round:
            self._responder.help(sender, now, out)
            return
        if round == self.pacemaker.round and self.timeouts.has(sender, message.signature):
            return
        qc = self._verifier.qc(message.high_qc)
        if qc.round >= round:
            raise Rejected("a timeout whose quorum certificate is not of an earlier round")
        statement = timeout_statement(self.committee, round, qc.round)
        if not self._keyring.verify(sender, statement, message.signature):
            raise Rejected("a timeout with an invalid signature")
        tc = None
        if qc.round + 1 != round and round > self.pacemaker.round:
            tc = self._verifier.tc(message.tc) if message.tc else None
            if tc is None or tc.round + 1 != round:
                raise Rejected("a timeout without a certificate of the previous round")
        self._use_qc(qc, message.high_qc, sender, now, out)
        if tc is not None:
            self._use_tc(tc, message.tc, sender, now, out)
        if round == self.pacemaker.round:
            self._count_timeout(sender, message, now, out)

    def _on_certificates(self, sender: NodeId, message: Certificates, now: int, out: Out) -> None:
        """Use the certificates that a member has sent because it is ahead of this node."""
        if message.epoch != self.committee.epoch:
            raise Rejected("certificates of another epoch")
        if message.high_qc:
            qc = self._verifier.qc(message.high_qc)
            self._use_qc(qc, message.high_qc, sender, now, out)
        if message.high_tc:
            tc = self._verifier.tc(message.high_tc)
            self._use_tc(tc, message.high_tc, sender, now, out)
        if message.checkpoint:
            self.ledger.transfer.checkpoints.offer(message.checkpoint)
            self.ledger.prune(now, out)
            self.sync.fetch_state(sender, now, out)

    def _on_batch(self, sender: NodeId, message: Batch, now: int, out: Out) -> None:
        for digest in self._mempool.on_batch(sender, message, now, out):
            self._place(digest, now, out)

    def _on_blocks(self, sender: NodeId, message: Blocks, now: int, out: Out) -> None:
        for digest in self.sync.on_blocks(sender, message, now):
            self._place(digest, now, out)

    def _on_read_reply(self, sender: NodeId, message: ReadReply, now: int, out: Out) -> None:
        """Use the certificate that a member has sent, and count its answer."""
        if not self._reads.wants(sender, message.nonce):
            return
        if message.high_qc and message.high_qc != self.state.last_signed.high_qc:
            highest = self._verifier.qc(message.high_qc)
            if self._reads.is_outdated(sender, highest.round):
                sometimes("an answer to a read barrier comes from an older copy of a disk")
                self._responder.help(sender, now, out)
                return
            self._use_qc(highest, message.high_qc, sender, now, out)
        self._reads.answered(sender)

    def _on_checkpoint_vote(self, sender: NodeId, message: CheckpointVote, now: int, out: Out) -> None:
        """Count a member's vote for a checkpoint. If that checkpoint or a later one is certified already, send the member the
        newest certificate."""
        if self.ledger.transfer.checkpoints.vote(sender, message) is not None:
            self.ledger.prune(now, out)
        elif self.ledger.transfer.certified(message):
            self._responder.show_checkpoint(sender, now, out)

    def _on_handover(self, sender: NodeId, message: Handover, now: int, out: Out) -> None:
        """Use the handover that ends this epoch. First fetch the epoch's last blocks, if the sender has them."""
        if message.epoch == self.committee.epoch and self._transition.last_blocks.on_handover(message, now):
            self._use_qc(self._verifier.qc(message.high_qc), message.high_qc, sender, now, out)

    # ----------------------------------------------------------------------------- count votes and timeouts

    def _count_own(self, now: int, out: Out) -> None:
        """Count this node's votes and timeouts that have become durable."""
        while True:
            message = self._voter.next_durable()
            if message is None:
                return
            self.attendance.saw_own(message, now)
            if type(message) is Vote:
                if message.round >= self.pacemaker.round - WINDOW_ROUNDS:
                    self._count_vote(self.node, message, now, out, verified=True)
            elif type(message) is Timeout and message.round == self.pacemaker.round:
                self._count_timeout(self.node, message, now, out)

    def _count_vote(self, member: NodeId, vote: Vote, now: int, out: Out, verified: bool = False) -> None:
        """Count a vote. If it completes a quorum certificate, act on that. `verified`: the signature is known to be valid.

        Other signatures are verified only when a certificate needs the vote, or when the member sends a second, different vote in
        the round. Raises CertificateError if the signature of such a second vote is invalid."""
        qc = self.votes.add(member, vote.round, vote.block, vote.signature, verified)
        if vote.round >= self.pacemaker.round:
            self._withheld.saw_vote(vote, self.votes, now)
        if qc is not None:
            if self._withheld.deadline != NEVER:
                self._withheld.request(now)  # or else `member` is asked first, which may be the one that withholds the block
            encoded = qc.encode()
            self._verifier.cache_qc(encoded, qc)
            self._use_qc(qc, encoded, member, now, out)

    def _count_timeout(self, member: NodeId, timeout: Timeout, now: int, out: Out) -> None:
        """Count a verified timeout of the current round. If it completes a timeout certificate, act on that. If so many members
        have given up the round that one of them must be honest, this node gives it up, too."""
        high = self._verifier.qc(timeout.high_qc)
        if not self.timeouts.add(member, high.round, timeout.signature, timeout.high_qc):
            return
        one_is_honest = len(self.timeouts.given) >= self.committee.honest
        if one_is_honest and self.pacemaker.round > self.state.safety.timeout_round:
            sometimes("a round is given up because an honest member has done so")
            self._voter.give_up(now, out)
        tc = self.timeouts.certificate()
        if tc is not None:
            encoded = tc.encode()
            self._verifier.cache_tc(encoded, tc)
            self._use_tc(tc, encoded, member, now, out)

    # ------------------------------------------------------------------------------------- use certificates

    def _use_qc(self, qc: QuorumCertificate, encoded: bytes, sender: NodeId, now: int, out: Out) -> None:
        """Use a verified quorum certificate: keep it if it is the highest so far, commit blocks, enter the next round. `sender`
        is the member whose message led to it. If the certified block is missing here, it is requested from that member first."""
        if qc.round > self.state.safety.voted_round and rollback.has_forgotten_vote(self.ledger, qc):
            self._notice_rollback(now, out)
        placed = self.tree.get(qc.block)
        if self.state.see_qc(qc, encoded) and placed is None:
            self.sync.request(qc, (sender,), now)
        if placed is not None:
            self._certify(placed, now, out)
        self._voter.forget_lingering()
        if qc.round >= self.pacemaker.round:
            if qc.round == self.state.safety.timeout_round:
                self.pacemaker.was_hasty()
            self._enter(qc.round + 1, now)

    def _use_tc(self, tc: TimeoutCertificate, encoded: bytes, sender: NodeId, now: int, out: Out) -> None:
        """Use a verified timeout certificate. It contains the latest quorum certificate that its signers knew. That one is used
        first, because the parent of the next block must have this certificate or a higher one."""
        if rollback.has_forgotten_timeout(self.ledger, tc):
            self._notice_rollback(now, out)
        self._use_qc(self._verifier.qc(tc.high_qc), tc.high_qc, sender, now, out)
        self.state.see_tc(tc, encoded)
        if tc.round >= self.pacemaker.round:
            self.pacemaker.failed()
            self._enter(tc.round + 1, now)

    def _enter(self, round: int, now: int) -> None:
        """Begin a round, and delete the votes and proposals of rounds that ended long ago."""
        self.pacemaker.enter(round, self._busy(), now)
        self.timeouts.enter(round)
        self.proposals.enter(round)
        self._keep_votes()
        self.attendance.enter(round, self.high_qc.round + 1 == round, self.pacemaker.deadline, now)

    def _busy(self) -> bool:
        """Whether there are batches to propose, or certified entries to commit."""
        if self.ledger.payloads.waiting and not self.ledger.has_ended:
            return True
        tip = self.tree.get(self.state.high_qc.block)
        return tip is not None and tip.block.index > self.tree.committed.block.index

    def _keep_votes(self) -> None:
        round = self.pacemaker.round
        self.votes.keep(max(self.tree.committed.block.round, round - WINDOW_ROUNDS), round + WINDOW_ROUNDS)

    # ----------------------------------------------------------------------------------------------- blocks

    def _place(self, digest: bytes, now: int, out: Out) -> None:
        """Move a pending block into the ledger if it is valid and lacks nothing. Then do the same for its pending descendants.
        Vote for blocks that were received as proposals, and for one that was withheld, but not for other requested ones."""
        todo = [digest]
        while todo:
            digest = todo.pop()
            pending = self.sync.pending.get(digest)
            if pending is None:
                continue
            parent = self.sync.admit(pending, now)
            if parent is None:
                continue
            if not pending.proposed and rollback.has_forgotten_vote(self.ledger, pending.justify):
                self._notice_rollback(now, out)
            placed = self.ledger.add(pending.block, parent, now, out)
            self._certify(parent, now, out)
            if digest == self.state.high_qc.block:
                self._certify(placed, now, out)
            if pending.proposed:
                self._pacing.saw_block(pending.block, parent.block, now)
                self._voter.vote_if_allowed(placed, pending.tc, now, out)
            elif digest == self._withheld.block and placed.block.height > 1:  # `Switch.verify` must see a first block
                self._use_qc(pending.justify, pending.block.justify, pending.sender, now, out)
                self._voter.vote_if_allowed(placed, self.state.high_tc, now, out)
            self._slowness.saw_block(placed.block, parent.block, self.tree.committed.block, now)
            todo += self.sync.children(digest)

    def _certify(self, placed: TreeBlock, now: int, out: Out) -> None:
        before = self.tree.committed
        self.ledger.certify(placed, now, out)
        if self.tree.committed is not before:
            self._committed(now, out)
            self._switch.remind(self.tree.committed.block, now, out)

    def _committed(self, now: int, out: Out) -> None:
        """Delete what is not needed after a commit, and reset the count of rounds given up."""
        self._demand.committed(self.sync.is_catching_up, now, out)
        self.sync.clean_up(now)
        self.pacemaker.committed()
        self._pacing.committed(self.tree.committed.block.round, now)
        self._transition.committed(now, out)
        self._keep_votes()

    def _lead(self, now: int, out: Out) -> None:
        """Propose a block if this node leads the current round and may propose in it. If no batches wait for a block and all
        entries are committed, an empty block is proposed later, at `_propose_at`. `pacing` may ask for a short wait, too."""
        self._propose_at = NEVER
        # This method runs after every input. Usually this node has already voted in this round, so check that first.
        state, tree = self.state, self.tree
        round, safety = self.pacemaker.round, state.safety
        if round <= safety.voted_round or self._readiness.resigned or not rules.may_propose(safety, round):
            return
        if state.forgot:
            return

        high = state.high_qc
        parent = tree.get(high.block)
        if parent is None or self.leader(parent.block, round) != self.node:
            return
        if parent.block.round < tree.committed.block.round:
            return  # another member's state was installed, and no later block with votes of a quorum is known yet
        if self._gives_up_turn(parent.block):
            sometimes("a slow member gives up its turn")
            return
        tc = None
        if high.round + 1 != round:
            tc = state.high_tc
            if tc is None or tc.round + 1 != round:
                return

        # With a full disk, the block will be empty. Without a pause, empty blocks would soon use up the space reserved for votes.
        nothing_to_propose = self.ledger.journal.full or not self.ledger.payloads.waiting or parent.block.ending is not None
        ending = self._transition.change.ending(parent.block)
        if ending is not None:
            due = now
        elif nothing_to_propose and parent.block.index <= tree.committed.block.index:
            usual_wait = self._transition.change.idle_wait(self.timing.idle)
            due = self.pacemaker.entered + self._demand.idle_wait(parent.block, usual_wait)
        else:
            due = self._pacing.propose_at(parent.block, now)
        if now < due:
            self._propose_at = due
            return
        self._make_proposal(parent, tc, ending, now, out)

    def _gives_up_turn(self, parent: Block) -> bool:
        """Whether this node, which leads the round, lets it time out because it is slow."""
        if self.pacemaker.given_up:
            return False  # nothing was committed since the last time-out, and a slow leader is better than none
        if parent.rotation is None:
            return False  # exiles do not grow in the schedule by names, so the time-outs could cost more than they save
        return self._health.stands_aside

    def _make_proposal(self, parent: TreeBlock, tc: TimeoutCertificate | None, ending: Ending | None, now: int, out: Out) -> None:
        used = {batch for placed in self.tree.uncommitted(parent) for batch in placed.block.payload}
        # If this node's disk is full, the disks of others may be full, too. An empty block keeps the chain going.
        batches = []
        if not self.ledger.journal.full and ending is None and parent.block.ending is None:
            batches = self._pacing.choose(parent.block, self.ledger.payloads.pick(self.timing.block_bytes, MAX_BATCHES, used))
        state, round = self.state, self.pacemaker.round
        qc = self.votes.with_late_votes(state.high_qc)
        justify = state.last_signed.high_qc if qc is state.high_qc else qc.encode()
        self._verifier.cache_qc(justify, qc)
        consents = self._switch.consents(parent.block)
        signatures = self._demand.signatures(parent.block)
        block = chain.extend(
            parent.block, justify, round, self.node, batches, self.committee, self.timing, consents, ending, signatures
        )
        self.ledger.add(block, parent, now, out)
        self._pacing.saw_block(block, parent.block, now)
        self._slowness.saw_block(block, parent.block, self.tree.committed.block, now)
        self._voter.propose(block, parent.block.round, tc, now, out)

    # ------------------------------------------------------------------------------------- state and status

    def state_records(self) -> list[Record]:
        return self._transition.all_records() + self.ledger.all_records()

    @property
    def quorum_size(self) -> int:
        return self.committee.quorum

    def absent_members(self, now: int) -> list[NodeId] | None:
        return status.absent_members(self.ledger, self.attendance, self._health, self._slowness, now)

    def slow_members(self, now: int) -> list[NodeId]:
        return status.slow_members(self.ledger, self.attendance, self._health, self._slowness, now)

    def observe(self) -> CoreView:
        return status.view(
            ledger=self.ledger,
            pacemaker=self.pacemaker,
            leader=self.leader,
            health=self._health,
            switch=self._switch,
            transition=self._transition,
            demand=self._demand,
            evidence=self.evidence,
            rejected=self.rejected,
            rejoining=self.rejoining,
            rolled_back_from=self._rolled_back_from,
            now=self._now,
        )
