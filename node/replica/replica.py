"""A replica: combines the protocol core, the journal, the replicated state and the client requests into one pure state machine,
without I/O.

Start reading at `Replica.turn`.

The *shell* is the I/O code around the replica: `node/io/server/server.py`, or the simulator. It passes in everything that has
arrived (`receive_peer`, `receive_client`, `job_done`). Then it calls `turn` once and carries out the returned `Effects`: it sends
the messages, performs the disk jobs, and reports each finished job. Everything that arrived before a turn is proposed, written
and synced together. This gives group commit without a timer.

The protocol core (`consensus.core.Core`) decides what to send, write and commit. `Replica` drives it, and carries out its
output. Of the other parts, `committees` and `dry_runs` call the methods with which a committee changes, `erasure` asks for
checkpoints, and `backups` reads the blocks and certificates of `BftCore`. The rest know nothing of the core:

node.storage.durability_gate   journal writes and the ordering rules
node.storage.compaction        snapshots on the disk, and their transfer
node.storage.space             a full disk
node.storage.archive           replaced segments that are kept for checks
backlog                        committed entries that are not applied yet
backups                        snapshots for the operator
clients                        requests and replies
committees                     requests about the committee of a BFT cluster
dry_runs                       hashes of snapshots before that committee changes
erasure                        removing forgotten users from the disk
tunnels                        writes that reach the leader through a follower
snapshots                      when to take a snapshot, and whom to ask for one
readiness                      whether writes succeed
digests, repair                finding and replacing a diverged state
replay                         a user's machine whose code may have changed since the last start
output_check                   the messages and records of a plugin's core
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from consensus.core import Core, CoreAbilities, CoreView, EntryKind, NodeId, Out, SnapshotMeta
from consensus.hashing import BLOCK_KINDS
from consensus.marks import sometimes
from consensus.raft.membership import read_texts
from node.disk import SNAPSHOT, Disk
from node.effects import Connection, Effects
from node.methods.machine import attribute_digests
from node.protocol import (
    Answer,
    ChangeCommittee,
    ChangeMembers,
    Checks,
    ChecksWanted,
    Chunk,
    ChunkRequest,
    Code,
    CommitteeRequest,
    DigestReport,
    ErasureDue,
    FromClient,
    HistoryRequest,
    MembersAnswer,
    MoveLeadership,
    Obstacle,
    StateOffer,
    StateWanted,
    Status,
    StatusRequest,
    ToClient,
    ToLeader,
    TrialWanted,
)
from node.replica import tolerance
from node.replica.backlog import Backlog
from node.replica.backups import Backups
from node.replica.clients import Clients
from node.replica.committees import NOT_THE_OPERATOR, CommitteeDesk
from node.replica.digests import PORTION_PAUSE, ByzantineDigestWatch, DigestSchedule, DigestWatch
from node.replica.distance import DistanceWatch
from node.replica.dry_runs import DryRunner
from node.replica.erasure import Erasure
from node.replica.lag import LagWatch
from node.replica.output_check import NO_STATE_TRANSFER, MessageCheck, ProtocolError, check_pairs, check_records
from node.replica.readiness import Readiness
from node.replica.repair import Repair
from node.replica.replay import Replay, ReplayDiffers, restore_own
from node.replica.snapshots import SnapshotSchedule, SnapshotSearch
from node.replica.status import MISSED_US, OptionalFields, StatusFields
from node.replica.tunnels import Forwarder, TunnelEnds
from node.requests.queries import QueryScheduler, Read
from node.requests.signed import SignedWrites
from node.requests.writes import CODES, IdleWatch, WriteBatcher
from node.settings import Settings
from node.state.meaning import is_users_machine
from node.state.signed_requests import RequestCheck
from node.state.state import Applied, DigestDue, PreparedSnapshot, ReplicatedState
from node.storage.archive import Archive, ArchiveSettings
from node.storage.compaction import Compaction
from node.storage.durability_gate import Gate
from node.storage.journal import Recorder, RecoveredJournal
from node.storage.replay_checks import CheckTable
from node.storage.segment import Identity
from node.storage.space import Space

__all__ = ["Connection", "Effects", "Replica", "Settings"]

APPLY_BYTES_A_TURN: Final = 32 << 10
"""When a turn has applied this many bytes of committed entries, it leaves the others to the next turn. The limit keeps heartbeats
on time. It is lower for a machine that needs long for so many (`node.machine.LargeMachine.block_bytes`)."""
DIGEST_HASTE: Final = 4
"""While the log waits for a digest, each turn hashes this many portions, and there are no pauses."""
BULK_PAUSE_US: Final = 250_000
"""While a snapshot or a digest keeps too many old copies (`node.machine.KeepsOldCopies`), a leader proposes the commands of a
bulk load only this often. They wait before they enter the log, because other writes and reads would have to wait behind an entry.
The pause is much shorter than the time after which a client sends a command again."""

ROLLED_BACK: Final = (
    "this node runs on an older copy of its disk, or on a new one. It counts for no quorum until it has rejoined, which it does "
    "by itself once a quorum of the others runs. If too few of them are intact, use `ridethrough cluster recover`"
)
LOG_CONFLICT: Final = (
    "the leader has committed another entry than this node: a node that voted for it ran on an older copy of its disk, and "
    "acknowledged writes may be lost. This node takes no further part, and keeps its log"
)

_HANDLED_HERE: Final = frozenset(
    (
        DigestReport,
        ChecksWanted,
        Checks,
        ChunkRequest,
        Chunk,
        StateWanted,
        StateOffer,
        FromClient,
        ToClient,
        Obstacle,
        TrialWanted,
        ErasureDue,
    )
)
"""Messages between replicas that this module handles. All others go to the core."""
_NOTHING: Final = Effects()
"""Returned by every turn without effects. Never modified."""
_COUNTER_BITS: Final = 32
"""The numbers of read barriers and of requests to open a session consist of the node's incarnation (the number of its starts) and
a counter of this many bits. So new ones differ from those of an earlier incarnation, which may still be in transit or in the
log."""


class Replica:
    """One member of the cluster."""

    def __init__(
        self, *, node: NodeId, identity: Identity, core: Core, journal: Recorder, recovered: RecoveredJournal,
        state: ReplicatedState, disk: Disk, newest: tuple[SnapshotMeta, list[bytes]] | None = None,
        settings: Settings | None = None, requests: RequestCheck | None = None, domains: Mapping[NodeId, str] | None = None,
        plugin_check: MessageCheck | None = None, archive: ArchiveSettings | None = None,
    ) -> None:  # fmt: skip
        """`recovered`: what was read from the journal. `newest`: (description, chunks) of the newest snapshot, if there is one.
        `disk`: only used to read file names, snapshots and the free space. `requests`: checks signed requests; if it is given,
        only signed requests are accepted. `domains`: member -> its power domain, for the status of a core that does not know
        them. `plugin_check`: given for the core of a plugin; `turn` then raises ProtocolError for a message that cannot be sent
        or a record that cannot be stored. `archive`: None if `journal` keeps no replaced segments. Raises ValueError if journal
        and snapshot do not fit together."""
        self.node = node
        self.core = core
        self._plugin_check = plugin_check
        self._domains = domains or {}
        self.abilities = abilities = CoreAbilities(core)
        self.state = state
        self.settings = settings = settings or Settings()
        state.digest_parts = settings.digest_parts
        self.stopping, self.started_at = False, 0
        self.on_battery = False
        """Whether this node runs on battery power."""
        self.process_status: OptionalFields = {}
        """Fields that the surrounding process adds to `status`."""
        self.holds_bulk_load = False
        """Whether the last turn has held back a bulk load for a snapshot or a digest. Any thread may read this."""
        self._bulk_load_resumes_at = 0  # from this time on, it is not held back
        self._effects = Effects()
        self._returned = Effects()  # what the last turn returned; cleared and reused after the next one
        if state.checked is not None:
            state.checked.report = self._report_mistake
            if requests is not None:
                requests.check_commands_with(state.checked.check)
        meta = newest[0] if newest else None
        beginning = [] if newest else state.snapshot()
        self._damaged = bool(recovered.after_damage)
        """Whether the journal or the newest snapshot has a damaged part."""
        if newest is not None:
            restore_own(state, newest[1])
        if recovered.after_damage:
            assert abilities.healing is not None  # `read_disk` accepts damage only for such a core
            abilities.healing.recover_damaged(recovered.records, meta, recovered.after_damage)
        else:
            core.recover(recovered.records, meta)
        view = core.observe()
        self.view: CoreView = view
        """The core's view of the cluster, as of the last change of role, term, leader or members."""
        self._leads = False
        self._out = Out()
        self._core_deadline = core.deadline  # a copy, because in compiled code it is much faster to read
        first = recovered.incarnation << _COUNTER_BITS
        signed = requests is not None
        # Clients of a BFT cluster need equal answers from several nodes, so one node's cheaper answer would be useless.
        answering = replace(settings, cheaper=False) if signed else settings
        self.queries = QueryScheduler(settings.queries_in_queue, settings.barrier, settings.fresh, first, answering)
        self.queries.may_overlap = plugin_check is None  # in a plugin, each new barrier may postpone the earlier ones
        self.writes = WriteBatcher(node, state, settings.max_command_bytes, first, settings.first_command)
        self.signed = SignedWrites(requests, self.writes, state)
        self.digests = digests = (ByzantineDigestWatch if signed else DigestWatch)(node, view.members)
        digests.set_members(view.members, view.quorums)
        self._gate = gate = Gate(journal, disk)
        large = state if state.abilities.lazy_snapshots is not None else None
        self._compaction = compaction = Compaction(
            identity=identity,
            disk=disk,
            newest=meta,
            growth=settings.snapshot_growth,
            distrust=signed,
            commands=settings.snapshot_commands,
            large=large,
        )
        compaction.rotate = recovered.outdated
        self.space = Space(disk, gate, compaction, settings.snapshot_bytes)
        # A snapshot that a replica takes by itself is of no use to peers that cannot trust it.
        at_checkpoints = abilities.snapshots_at_checkpoints or signed
        # A leader's chores are digests, limits and the expiry of sessions. Without a leader, all do them, if they are trusted.
        self._shares_chores = view.role == "replica" and not at_checkpoints
        self._does_chores = self._shares_chores
        self._backlog = backlog = Backlog(state, beginning, digests, view.last_index, at_checkpoints)
        self._to_apply = backlog.entries
        sized = state.abilities.block_size
        self._apply_bytes = APPLY_BYTES_A_TURN if sized is None else min(APPLY_BYTES_A_TURN, sized.block_bytes // 2 + 1)
        self._distance = DistanceWatch(settings, None if abilities.attendance is None else abilities.attendance.quorum_size)
        self._search = search = SnapshotSearch(digests, backlog, compaction, self._distance)
        self._repair = repair = Repair(disk, digests, backlog, compaction, search)
        members_at = abilities.past_members.members_at if abilities.past_members is not None else lambda index: view.members
        self._snapshots = SnapshotSchedule(
            settings=settings,
            members_at=members_at,
            backlog=backlog,
            gate=gate,
            space=self.space,
            compaction=compaction,
            search=search,
            at_checkpoints=at_checkpoints,
        )
        self._archive = Archive(disk, compaction, gate, archive or ArchiveSettings())
        self.erasure = Erasure(
            disk=disk,
            state=state,
            abilities=abilities,
            gate=gate,
            compaction=compaction,
            snapshots=self._snapshots,
            archive=self._archive,
            at_checkpoints=at_checkpoints,
            byzantine=signed,
        )
        compaction.before_snapshot = self.erasure.record
        self._replay: Replay | None = None
        if is_users_machine(state):
            self._replay = Replay(
                checks=CheckTable(recovered.own), code=settings.code, disk=disk, backlog=backlog, digests=digests,
                compaction=compaction, snapshots=self._snapshots, at_checkpoints=at_checkpoints,
            )  # fmt: skip
        self._backups = Backups(settings, compaction, self._snapshots, repair, witness=state.witness, byzantine=signed, core=core)
        self._clients = clients = Clients(node, self.writes, self.signed, self.queries, repair, state.witness)
        clients.set_leader(view, self._effects)
        self._committees = CommitteeDesk(abilities.committee_changes, settings.operator)
        self._dry_runs: DryRunner | None = None
        if abilities.committee_changes is not None:
            self._dry_runs = DryRunner(abilities.committee_changes, identity, state, compaction)
        self.forwarder = Forwarder(first)
        self.tunnel_ends = TunnelEnds(clients)
        self._digest_schedule = DigestSchedule(settings.digest)
        self._idle = IdleWatch(settings.session_ttl)
        self._lag = LagWatch()
        self.readiness = Readiness(settings, self.queries, self._digest_schedule, abilities)
        self._limits = settings.proposed_limits()
        self._pass_view_to_batcher(view)
        self.set_battery(False)

    # ----------------------------------------------------------------------------------------------- inputs

    def start(self, now: int) -> None:
        """Begin to take part in the cluster. The caller must call `turn` next."""
        self.started_at = now
        self.queries.warm_at = now + self.settings.cold
        self._idle.sweep(self.state.sessions.last_used(), now)
        if self.view.role == "leader":
            # Such a core leads from its recovery on, and has no change to report. But the node begins to lead only now.
            self.view = replace(self.view, role="follower")
        self.core.start(now, self._out)
        if self._plugin_check is not None:
            self._out.changed = True
        if self.quarantined or self.state.witness:
            self.core.resign(now, self._out)
        if self.view.conflict_index:
            self._keep_evidence()
        if self.abilities.promises is not None:
            self._out.records.append(self.abilities.promises.promise())  # so that the first turn writes a batch with it
        self._carry_out(now)
        if self.abilities.member_changes is None:
            self.writes.propose_first_command()  # every member may propose
        self._archive.start(self.view.last_index, self._effects)
        self.erasure.start(self._effects)
        self._compaction.start(self.view.certified_snapshot, self._effects)
        self._update_space(now)
        self._report_final_snapshot(now)
        if self._replay is not None:
            self._replay.start(self.view, self.signed.required, self._effects)

    def _report_final_snapshot(self, now: int) -> None:
        """If this node starts from the snapshot that ends an epoch, its vote for it may have been lost with the power."""
        newest = self._compaction.newest
        if newest is not None and self._is_final(newest.index) and not self.quarantined:
            sometimes("a node starts from the snapshot that ends its epoch")
            self.core.applied(newest.index, self.state.digest(), now, self._out)
            self.core.snapshot_taken(newest, now, self._out)
            self._carry_out(now)

    def _is_final(self, index: int) -> bool:
        changes = self.abilities.committee_changes
        return changes is not None and changes.final_index == index

    @property
    def writes_await_snapshot(self) -> bool:
        """Whether writes wait until a snapshot is done: those of a bulk load, or all of them at the end of an epoch."""
        changes = self.abilities.committee_changes
        return self.holds_bulk_load or (changes is not None and changes.final_index > 0)

    def receive_peer(self, sender: NodeId, message: Any, now: int) -> None:
        """Handle a message from another member. Raises SnapshotError for a piece of a snapshot that does not match the announced
        hash."""
        kind = type(message)
        if kind not in _HANDLED_HERE:
            self.core.receive(sender, message, now, self._out)
            self._carry_out(now)
        elif kind is ErasureDue:
            self.erasure.receive(sender, message, self.view)
        elif self.view.conflict_index:
            # The others have another history. Their states must not replace this one, nor this one theirs.
            if kind is ChunkRequest:
                self._compaction.serve(sender, message, now, self._effects, distrusted=True)
        elif kind is FromClient:
            if self.shares_tunnels_with(sender):
                self.tunnel_ends.receive(sender, message, now, self._effects)
        elif kind is ToClient:
            if self.shares_tunnels_with(sender):
                self.forwarder.to_client(message, self._effects)
        elif kind is Obstacle or kind is TrialWanted:
            self.readiness.receive(sender, message, self.view, now)
        elif kind is ChecksWanted or kind is Checks:
            if self._replay is not None:
                self._replay.receive(sender, message, self._effects, bool(self.quarantined))
        elif kind is DigestReport:
            if self._replay is not None:
                self._replay.note_report(sender, message)
            self._compare_digest(sender, message, now)
        elif kind is ChunkRequest:
            self._compaction.serve(sender, message, now, self._effects, distrusted=bool(self.quarantined))
            self.receiving(sender, now)
        elif kind is StateWanted:
            if not (self.quarantined or self.stopping):
                self._digest_schedule.hasten(now)  # that member waits for a comparison of the states
                self._snapshots.offer(sender, message.index, self._effects)
        elif kind is StateOffer:
            self._consider_offer(sender, message, now)
        else:
            self._compaction.receive(sender, message, now, self._effects)
            if self._repair.halted and self._compaction.fetched_pieces:
                self._repair.record(self._effects)
            if self._repair.halted and not self._compaction.fetched_pieces:
                # The transfer has ended, because the peer no longer has this snapshot. Ask for another one.
                self._repair.deadline = now
                self._search.failed()
            self._compaction.install(self._repair.reached, self._effects)

    @property
    def hears_long_messages(self) -> bool:
        """Whether `receiving` has any effect now."""
        return self.abilities.long_messages is not None or self._compaction.fetched_pieces > 0

    def receiving(self, sender: NodeId, now: int) -> None:
        """Note that a long message from another member is still arriving (`consensus.core.HearsLongMessages`)."""
        if self._compaction.fetched_pieces:  # the first piece, the manifest, is short
            self._compaction.receiving(sender, now)
        if self.abilities.long_messages is not None:
            self.abilities.long_messages.ridethrough_receiving(sender, now, self._out)
            self._carry_out(now)

    def shares_tunnels_with(self, peer: NodeId) -> bool:
        """Return whether `peer` is a member of this Raft cluster. Only such a node is trusted to say who a client is."""
        return self.abilities.member_changes is not None and peer in self.view.members

    def _consider_offer(self, sender: NodeId, offer: StateOffer, now: int) -> None:
        if self.abilities.offers is not None:
            self.abilities.offers.snapshot_offered(offer.index, offer.term, now, self._out)
            self._carry_out(now)
        if not self.view.conflict_index:
            self._search.offered(sender, offer, now, self._effects)

    def client_connected(self, connection: Connection) -> None:
        """Register a client's connection. The client is told who leads, now and after every change."""
        self._clients.connected(connection, self._effects)

    def client_gone(self, connection: Connection) -> None:
        """Forget a client's connection. Its queries are dropped. Its commands are still carried out, but not answered."""
        self._clients.gone(connection, self._effects)
        self.forwarder.forget(connection)
        self._committees.forget(connection)

    def receive_client(self, connection: Connection, message: Any, now: int, owner: str = "") -> None:
        """Handle a request from a client. `owner`: the client's `role/name` from its certificate. Session ownership and the
        limits for each client depend on it."""
        kind = type(message)
        if kind is StateWanted or kind is ChunkRequest or kind is HistoryRequest:
            self._effects.clients.append((connection, self._backups.answer(message, owner, now, self._effects)))
        elif kind is ToLeader:
            if message.leader == self._clients.other_leader and self.shares_tunnels_with(message.leader):
                self.forwarder.to_leader(connection, message, owner, self._effects)
        elif kind is CommitteeRequest:
            self._committees.answer(connection, message, self._effects)
        elif kind is ChangeCommittee:
            self._effects.clients.append((connection, self._committees.change(message, owner, now, self._out)))
            self._carry_out(now)
        elif kind is not StatusRequest and kind is not ChangeMembers and kind is not MoveLeadership:
            self._clients.receive(connection, message, now, owner, self._effects)
        elif connection not in self._clients.dropped:
            if kind is StatusRequest:
                answer: Status | MembersAnswer = Status(message.request, dict(self.status(now)))
            elif kind is MoveLeadership:
                answer = self._move_leadership(message, owner, now)
                self._carry_out(now)  # the core may have moved its deadline
            else:
                answer = self._change_members(message, owner, now)
                self._carry_out(now)
            self._effects.clients.append((connection, answer))

    def read_now[T](self, read: Read[T], now: int) -> tuple[Answer, list[T]] | None:
        """Answer queries with `Consistency.ANY` outside of a turn (`QueryScheduler.read_now`). Returns None if they must go
        through `receive_client`, which knows how to refuse them or to let them wait."""
        if self.stopping or self._repair.reason or self.state.witness:
            return None
        return self.queries.read_now(read, self.state, now)

    def _change_members(self, message: ChangeMembers, owner: str, now: int) -> MembersAnswer:
        """Ask the core to change the members, and return the answer for the client `owner`."""
        number = message.request
        if owner != self.settings.operator:
            return MembersAnswer(number, Code.BAD_COMMAND, NOT_THE_OPERATOR, None)
        changes = self.abilities.member_changes
        if changes is None:
            return MembersAnswer(number, Code.BAD_COMMAND, "only the members of a Raft cluster can change in this way", None)
        view = self.core.observe()
        if view.role == "leader" and sorted(view.membership) != sorted(message.seen):
            reason = f"the cluster has other members than you have seen: {', '.join(view.membership)}"
            return MembersAnswer(number, Code.BUSY, reason, view.leader)
        try:
            refusal = changes.change_members(read_texts(message.members), now, self._out)
        except ValueError as error:
            return MembersAnswer(number, Code.BAD_COMMAND, str(error), view.leader)
        if refusal is not None:
            return MembersAnswer(number, CODES[refusal.code], refusal.reason, refusal.leader)
        return MembersAnswer(number, 0, "", view.leader)

    def _move_leadership(self, message: MoveLeadership, owner: str, now: int) -> MembersAnswer:
        """Ask the core to hand over, and return the answer for the client `owner`."""
        number = message.request
        if owner != self.settings.operator:
            reason = "only the operator may move the leadership; `operator` in the node's configuration names the certificate"
            return MembersAnswer(number, Code.BAD_COMMAND, reason, None)
        if self.abilities.leadership is None:
            return MembersAnswer(number, Code.BAD_COMMAND, "the protocol has no method `move_leadership`", None)
        try:
            refusal = self.abilities.leadership.move_leadership(message.successor, now)
        except ValueError as error:
            return MembersAnswer(number, Code.BAD_COMMAND, str(error), self.node)
        if refusal is not None:
            return MembersAnswer(number, CODES[refusal.code], refusal.reason, refusal.leader)
        return MembersAnswer(number, 0, "", self.node)

    def job_done(self, lane: int, number: int, now: int) -> None:
        """Handle the end of disk job `number`. All earlier jobs of the same lane (queue) must also be done."""
        if lane == SNAPSHOT:
            if self._replay is not None:
                self._replay.job_done(number)
            if self._dry_runs is not None:
                self._dry_runs.job_done(number, now, self._effects)
            self.erasure.job_done(number, self._effects)
            if self._compaction.reserved(number):
                self._update_space(now)
            else:
                self._snapshot_job_done(number, now)
            return
        ticket = self._gate.done(number, self._effects)
        if self._gate.space_changed:
            self._update_space(now)
        if ticket:
            self.core.persisted(ticket, now, self._out)
            self._carry_out(now)

    def set_battery(self, on: bool) -> None:
        """Note whether this node runs on battery power. If so, it hands over leadership and takes a snapshot, because the power
        may end at any moment."""
        if on and not self.on_battery:
            self._snapshots.request()
        self.on_battery = on
        if self.abilities.priority is not None:
            self.abilities.priority.set_priority(0 if on else self.settings.priority)

    def leave(self, now: int) -> None:
        """Refuse further requests and give up leadership. The caller then calls `turn` until `busy` is False, and exits."""
        self.stopping = self._clients.stopping = True
        self.core.resign(now, self._out)
        self._carry_out(now)
        self._clients.refuse_waiting(Code.STOPPING, f"{self.node} is shutting down", self._effects)

    # ------------------------------------------------------------------------------------------------- turn

    def turn(self, now: int) -> Effects:
        """Do all work that is due: run timers, propose the requests that have arrived, apply committed entries, answer queries,
        and write the journal. Returns what the shell must carry out before the next turn. The returned object is reused
        afterwards.

        Returns immediately if `idle_until` finds no work. So each new kind of work must be added there, or to `deadline` if it is
        due at a certain time. Snapshots and the search for idle sessions are checked here: they can wait until a turn happens
        anyway."""
        if now >= self.writes.limit.due:
            self.writes.limit.follow(now)
        if self._replay is not None:
            self._replay.note_time(now, self.stopping)
        if self.idle_until(now) and now < self._idle.due and not self._snapshots.is_due(now, self._repair.reason):
            return _NOTHING
        core, queries = self.core, self.queries
        self._run_timers(now)
        self.holds_bulk_load = bool(self.writes.unproposed) and self._bulk_must_wait(now)
        if self.writes.unproposed and not self.holds_bulk_load:
            self._bulk_load_resumes_at = now + BULK_PAUSE_US
            blocks = [(BLOCK_KINDS[self.settings.hash], block) for block in self.writes.blocks()]
            refusal = core.propose(blocks, now, self._out)
            self._effects.clients += self.writes.finish_proposal(refusal)
            self._carry_out(now)
        queries_due = queries.due or queries.deadline()  # it is seldom unknown, and this saves a call in each turn
        if now >= queries_due and not self.stopping:
            token = queries.wants_barrier(now)
            if token is not None:
                core.read(token, now, self._out, queries.lazy)
                self._carry_out(now)
        if self.state.digest_unfinished and now >= self._digest_schedule.portion_at:
            self._digest_schedule.portion_at = now + PORTION_PAUSE * self.settings.digest_parts
            self._handle(self.state.continue_digest(), now)
        if self._to_apply and self._may_apply():
            self._apply(now)
        if self._replay is not None:
            self._tick_replay(self._replay, now)
        if self._dry_runs is not None:
            self._dry_runs.advance(bool(self._repair.reason), now, self._effects)
        if queries.returned:
            queries.caught_up(self.state.applied_index, now)
        if queries.early_index <= self.state.applied_index:
            queries.reached(self.state.applied_index)
        if queries.pinned.items:
            queries.release(self.state.applied_index, now)
        if self._snapshots.is_due(now, self._repair.reason):
            self._snapshots.take(now, self._clients.other_leader, self._effects)
        if now >= queries_due or (queries.answerable and queries.can_answer(now)):
            queries.answer(self.state, self.node, now, self._effects)
        if self._replay is not None and self._replay.checks.unwritten and not self._gate.full:
            self._gate.write_unsynced(self._replay.checks.take_records(), self._effects)  # first, to share the next sync
        if self._out.records or self._compaction.rotate:
            self._write()
        effects = self._effects
        if self.tunnel_ends.open:
            self.tunnel_ends.send_replies(now, effects)
        applies = self._to_apply and self._may_apply()
        again = bool(applies or (queries.answerable and queries.can_answer(now)))
        if not (again or effects.peers or effects.jobs or effects.clients or effects.bulk or effects.events):
            return _NOTHING
        if self._plugin_check is not None:
            self._plugin_check.check(effects)  # only now: a core may change a message while it waits for the disk
        # Use two objects alternately. Creating a new one in each turn took 2.5% of a simulation's run time.
        self._effects, self._returned = self._returned, effects
        self._effects.clear()
        effects.again = again
        return effects

    def idle_until(self, now: int) -> int:
        """Return 0 if a turn has work to do now, else the time of the next work (`deadline`). The shell can use this to skip
        turns: most acknowledgements that a leader receives need none."""
        effects, queries = self._effects, self.queries
        if (
            effects.peers
            or effects.clients
            or effects.jobs
            or effects.events
            or effects.bulk
            or self._out.records
            or (self._to_apply and self._may_apply())
            or (self.writes.unproposed and not (self.holds_bulk_load and self._bulk_must_wait(now)))
            or queries.returned
            or (queries.answerable and queries.can_answer(now))
            or self._compaction.rotate
        ):
            return 0
        due = self.deadline
        return due if now < due else 0

    @property
    def deadline(self) -> int:
        """When the next turn is due even if nothing arrives."""
        # This runs after every turn, so it does without `min`, which takes five times as long.
        due = self._core_deadline
        other = self._compaction.deadline
        if other < due:
            due = other
        if self.state.digest_unfinished and self._digest_schedule.portion_at < due:
            due = self._digest_schedule.portion_at
        if self.holds_bulk_load and self._bulk_load_resumes_at < due:
            due = self._bulk_load_resumes_at
        if self._replay is not None and self._replay.deadline < due:
            due = self._replay.deadline
        if not self.stopping:
            other = self._repair.deadline
            if other < due:
                due = other
            other = self._idle.deadline
            if other < due:
                due = other
            other = self.queries.due or self.queries.deadline()
            if other < due:
                due = other
        if self._does_chores and self._digest_schedule.deadline < due and self._may_propose_digest():
            due = self._digest_schedule.deadline
        return due

    def _may_apply(self) -> bool:
        return not (self._repair.halted or self.queries.blocking or self._backlog.waits)

    def _bulk_must_wait(self, now: int) -> bool:
        """Return whether the unproposed writes should wait, so that a snapshot or a digest can finish first (`BULK_PAUSE_US`)."""
        copies = self.state.abilities.old_copies
        if copies is None or not self._leads or now >= self._bulk_load_resumes_at:
            return False
        return (self._compaction.busy or self.state.digest_unfinished) and self.writes.can_wait() and copies.keeps_too_much()

    def _may_propose_digest(self) -> bool:
        """Return whether a leader should propose a digest entry when its time has come."""
        return (
            not (self.stopping or self.state.digest_unfinished)
            and self._digest_schedule.compared_index != self.state.applied_index
        )

    def _run_timers(self, now: int) -> None:
        """Do the work whose time has come, except for queries."""
        if now >= self._core_deadline:
            self.core.timeout(now, self._out)
            self._carry_out(now)
        if now >= self._compaction.deadline:
            self._compaction.timeout(now, self._effects)
            if self._compaction.must_retry_space(now):
                self.space.ask(now, self._effects)
        if now >= self._repair.deadline:
            self._repair.seek(now, self._clients.other_leader, self._effects)
        if now >= self._distance.due:  # not part of `deadline`, because read barriers cause enough turns
            self._distance.look(self.core.observe(), self.node in self._slow_members(now), now, self._effects)
        if self._leads and now >= self._lag.due:  # heartbeats cause enough turns
            self._lag.look(self.core.observe(), now)
        if now >= self.readiness.due:  # heartbeats and rounds cause enough turns
            view = self.core.observe()
            self.readiness.look(view, now, self._effects)
            self._tidy_disk(view, now)
        if now >= self._idle.due:
            idle = self._idle.sweep(self.state.sessions.last_used(), now)
            for session, last_index in idle if self._does_chores else ():
                sometimes("a leader proposes to forget an idle session")
                self.writes.expire(session, last_index)
        if self._does_chores and now >= self._digest_schedule.deadline and self._may_propose_digest():
            self._digest_schedule.postpone(now)
            if self.state.limits.revision < self._limits.revision:
                self.writes.set_limits(self._limits)
            # A refusal needs no handling: the next digest entry is proposed later.
            self.core.propose([(EntryKind.DIGEST, b"")], now, self._out)
            self._carry_out(now)

    # ----------------------------------------------------------------------------------------------- status

    def status(self, now: int) -> StatusFields:
        """Return the status for operators."""
        core, state, queries, digests = self.core.observe(), self.state, self.queries, self.digests
        own = digests.own
        health = self._tolerance(core, now)
        missed = [peer for peer in health.heard if now - self.missed.get(peer, -MISSED_US) < MISSED_US]
        fields: StatusFields = {
            "node": self.node,
            "role": core.role,
            "term": core.term,
            "leader": core.leader,
            "commit_index": core.commit_index,
            "applied_index": state.applied_index,
            "durable_index": core.durable_index,
            "first_index": core.first_index,
            "last_index": core.last_index,
            "lost_up_to_index": core.lost_up_to,
            "rolled_back_from_index": core.rolled_back_from,
            "conflict_index": core.conflict_index,
            "rejoining": list(core.rejoining),
            "chain": state.chain.hex(),
            "digest": own.digest.hex() if own else None,
            "digest_index": own.index if own else None,
            "digest_agreed_index": digests.agreed_index,
            "age_us": queries.age(now),
            "tier": queries.tier(now),
            "fresh_us": queries.fresh,
            "round_trip_us": self._distance.round_trip_us,
            "sync_us": core.sync_time or None,
            "timeout_us": core.timeout or None,
            "slow_disks": self._distance.slow_disks,
            "slow_links": self._distance.slow_links,
            "timing_advice": dict(self._distance.advice),
            "quarantined": self.quarantined or None,
            "witness": state.witness,
            "sessions": len(state.sessions),
            "result_bytes": state.sessions.remembered_bytes(),
            "limits": state.limits.named(),
            "commands_applied": state.commands_applied,
            "commands_refused": dict(self.writes.refused_commands),
            "snapshot_index": self.snapshot_index,
            "journal_bytes": self.journal_bytes,
            "queries_waiting": len(queries),
            "queries_answered": queries.answered,
            "match_index": core.match_index,
            "silent": health.silent,
            "slow": list(health.slow),
            "behind": list(health.behind),
            "missed": missed,
            "members": list(core.membership or core.members),
            "members_settled": core.members_settled,
            "failed": health.failed,
            "spare": health.spare,
            "critical_domains": health.critical_domains,
            "newly_critical_domains": health.newly_critical_domains,
            "storage_stalled": core.storage_stalled,
            "disk_free_bytes": self.space.free_bytes,
            "disk_reserved_bytes": self.space.reserved_bytes,
            "disk_full": self.space.full,
            "disk_scarce": self.space.scarce,
            "full_members": list(core.full),
            "writes_refused_for_space": core.lacks_space,
            "write_obstacle": self.readiness.obstacle(core, now) or None,
            "uptime_us": now - self.started_at,
            "stopping": self.stopping,
            "on_battery": self.on_battery,
            **self.process_status,
        }
        if state.abilities.surges is not None and not state.witness:
            fields["surge_percent"] = state.abilities.surges.surge_percent(now)
        if state.checked is not None and state.checked.mistakes:
            fields["machine_mistake"] = "; ".join(state.checked.mistakes.values())
        if self._replay is not None:
            fields["replay_finished"] = self._replay.is_finished
            fields["replay_problem"] = self._replay.problem(now) or None
        if not state.witness and (attributes := attribute_digests(state.machine)):
            fields["attribute_digests"] = attributes
        if state.abilities.fading is not None and not state.witness:
            fields["faded_votes"], fields["votes"] = state.abilities.fading.faded_votes()
        if state.abilities.usage is not None and not state.witness:
            fields["usage"] = {
                what: {"used": one.used, "limit": one.limit, "makes_room": one.makes_room, "expired": one.expired}
                for what, one in state.abilities.usage.usage_of_limits().items()
            }
        if state.abilities.formats is not None and not state.witness:
            fields["command_format"] = self.writes.formats.needed()
        if state.abilities.models is not None and not state.witness and not self.writes.formats.founding:
            fields["model_format"] = state.abilities.models.model_format
        if (erasure := self.erasure.status()) is not None:
            fields["erasure"] = erasure
        if core.facts:
            fields["facts"] = core.facts
        return fields

    def _slow_members(self, now: int) -> list[NodeId]:
        return [] if self.abilities.slowness is None else self.abilities.slowness.slow_members(now)

    def _tolerance(self, view: CoreView, now: int) -> tolerance.Tolerance:
        attendance = self.abilities.attendance
        slow = self._slow_members(now)
        if attendance is None:
            return tolerance.with_leader(view, now, self._lag.look(view, now), slow, self.settings.election)
        domains = self._committees.domains(self._domains)
        return tolerance.of_committee(view, attendance.absent_members(now), attendance.quorum_size, domains, slow)

    @property
    def missed(self) -> dict[NodeId, int]:
        """Member -> when a client last reported that it cannot reach that member."""
        return self._clients.missed

    @property
    def quarantined(self) -> str:
        """Why this replica does not serve requests. Empty if it does."""
        return self._repair.reason

    @property
    def snapshot_index(self) -> int:
        """Index of the newest durable snapshot, 0 if there is none."""
        return self._compaction.index

    @property
    def journal_bytes(self) -> int:
        """Size of the current journal segment (file) in bytes, without the core's state at its beginning."""
        return self._gate.journal_bytes

    @property
    def busy(self) -> bool:
        """Whether a job of the journal is unfinished, or a snapshot is being written."""
        return self._gate.busy or self._compaction.busy or (self._replay is not None and self._replay.busy)

    # ---------------------------------------------------------------------------------------- the core's output

    def _carry_out(self, now: int) -> None:
        """Process and empty the core's output. Must follow every call of the core. The journal records stay until the end of the
        turn, so that everything that arrived together is written together."""
        self._core_deadline = self.core.deadline
        out = self._out
        if out.now:
            self._effects.peers += out.now
            out.now.clear()
        if out.wait:
            if self._plugin_check is not None:
                check_pairs(out.wait)
            # Ordering rule 2 (`consensus.core`): these messages wait for all unfinished journal writes. If there are none, they
            # are sent now.
            self._gate.send_when_durable(out.ticket, out.wait, self._effects)
            out.wait.clear()
        if out.committed:
            self._backlog.entries.extend(out.committed)
            self._backlog.last_index += len(out.committed)
            out.committed.clear()
        if out.reads:
            for token, index in out.reads:
                self.queries.passed(token, index)
            out.reads.clear()
        if out.refused_reads:
            for token, refusal in out.refused_reads:
                self.queries.refused(token, refusal, now)
            out.refused_reads.clear()
        if self._plugin_check is not None and self.signed.required and (out.install or out.lender):
            raise ProtocolError(NO_STATE_TRANSFER)
        if out.install is not None:
            peer, meta = out.install
            out.install = None
            if meta.index > self._backlog.last_index:
                self._compaction.offered(peer, meta, now, self._effects)
        if out.lender is not None:
            self._search.ask(out.lender, now, self._effects)
            out.lender = None
        if out.certified:
            self._compaction.signed(out.certified)
            out.certified = 0
        if out.changed:
            out.changed = False
            self._view_changed()
            self._lag.look(self.view, now)
            self.readiness.look(self.view, now, self._effects)

    def _pass_view_to_batcher(self, view: CoreView) -> None:
        self.writes.leader = view.leader
        self.writes.formats.members = view.members
        if self.abilities.member_changes is not None:  # Raft
            self.writes.formats.term = view.term if view.role == "leader" else -1

    def _view_changed(self) -> None:
        old, self.view = self.view, self.core.observe()
        new = self.view
        self._leads = new.role == "leader"
        self._does_chores = self._leads or self._shares_chores
        self.writes.term = new.term
        self._pass_view_to_batcher(new)
        if self._replay is not None and new.leader is not None and self.abilities.member_changes is not None:  # Raft
            self._replay.checks.note_leader(new.leader, new.term)
        if self._leads and old.role != "leader":
            self.writes.propose_first_command()
        has_news = (old.leader, old.term, old.membership) != (new.leader, new.term, new.membership)
        if has_news or old.stands_aside != new.stands_aside:
            self._clients.set_leader(new, self._effects)
        if old.membership != new.membership:
            self.digests.set_members(new.members, new.quorums)
            self._effects.events.append(("members", {"members": list(new.membership)}))
        if old.epoch != new.epoch:
            self._epoch_changed()
        if old.rolled_back_from != new.rolled_back_from:
            self._effects.events.append(("rolled_back", {"index": new.rolled_back_from, "reason": ROLLED_BACK}))
        if self.node in old.rejoining and self.node not in new.rejoining:
            self._effects.events.append(("rejoined", {"index": new.commit_index}))
        if old.conflict_index != new.conflict_index:
            self._keep_evidence()
        if (old.role, old.term, old.leader) != (new.role, new.term, new.leader):
            self._effects.events.append(("role", {"role": new.role, "term": new.term, "leader": new.leader}))

    def _epoch_changed(self) -> None:
        view, attendance = self.view, self.abilities.attendance
        self.digests.set_members(view.members, view.quorums)
        if attendance is not None:
            self._distance.quorum_size = attendance.quorum_size
        self._committees.announce(self._effects)
        self._effects.events.append(("committee", {"epoch": view.epoch, "members": list(view.members)}))

    def _keep_evidence(self) -> None:
        """Stop all work that replaces the log or the state, because this disk may have the only copy of acknowledged writes."""
        self._effects.events.append(("log_conflict", {"index": self.view.conflict_index, "reason": LOG_CONFLICT}))
        self._compaction.freeze(self._effects)
        self._snapshots.stop()
        self._repair.abandon(self._effects)

    def _report_mistake(self, text: str) -> None:
        self._effects.events.append(("machine_mistake", {"reason": text}))

    # ------------------------------------------------------------------------------------------------ apply

    def _apply(self, now: int) -> None:
        backlog, queue, state = self._backlog, self._to_apply, self.state
        if (self._effects.peers or self._out.records) and backlog.gives_way():
            sometimes("a long entry is applied after messages and records are on their way")
            return
        # If a query must be answered from the state after one particular entry, apply no later entry before that is done.
        last = self.queries.pinned.entry
        if self._dry_runs is not None:
            last = min(last, self._dry_runs.last_entry)
        budget = self._apply_bytes
        # Applying a digest entry may reveal that this state has diverged. `halted` is then set, and nothing more is applied.
        while queue and budget > 0 and state.applied_index < last and not self._repair.halted:
            if state.waits_for_digest(queue[0]):
                sometimes("a digest mark waits for the digest of an earlier one")
                self._handle(state.continue_digest(DIGEST_HASTE), now)
                break
            if self._replay is not None and self._replay.must_wait(queue[0], now):
                break
            entry = queue.popleft()
            self._digest_schedule.note_entry(now)
            extra_before = state.extra_bytes_applied
            if self._replay is None:
                self._handle(state.apply(entry, backlog.note_next(entry)), now)
            else:
                self._apply_and_check(self._replay, entry, now)
            self.writes.limit.applied += len(entry)
            budget -= len(entry) + state.extra_bytes_applied - extra_before
        if budget <= 0 and queue:
            sometimes("more is committed than one turn applies")
        if self.abilities.committee_changes is not None:
            self.abilities.committee_changes.set_backlog(len(queue))

    def _apply_and_check(self, replay: Replay, entry: bytes, now: int) -> None:
        try:
            applied = replay.apply(entry, self._backlog.note_next(entry), self._leads)
        except ReplayDiffers as error:
            self._quarantine_after_replay(replay, error, now)
        else:
            self._handle(applied, now)

    def _tick_replay(self, replay: Replay, now: int) -> None:
        try:
            replay.tick(now, self._clients.other_leader, self._effects, self.stopping, bool(self.quarantined))
        except ReplayDiffers as error:
            self._quarantine_after_replay(replay, error, now)

    def _handle(self, applied: list[Applied], now: int) -> None:
        """Tell the clients, the other members and the log what has resulted from entries."""
        for item in self._clients.tell(applied, self._effects):
            if isinstance(item, DigestDue):
                self._report_digest(item, now)
            else:
                self._effects.events.append(("limits", self._limits.compare_with_log(item.limits)))

    # ---------------------------------------------------------------------------------------------- digests

    def _report_digest(self, item: DigestDue, now: int) -> None:
        """Report this replica's digest to all members, because it has applied the digest entry `item`. If it is a checkpoint,
        also take a snapshot."""
        if self._repair.halted:
            return  # it was computed in portions, and meanwhile another one has shown that the state is wrong
        if self.view.conflict_index:
            return  # nobody else has this history
        if item.snapshot is not None and not self._repair.reason:
            self._snapshots.take_at_checkpoint(item.snapshot, self._effects, final=self._is_final(item.index))
        self._digest_schedule.compared_index = item.index
        self._digest_schedule.postpone(now, item.parts, self._snapshots.is_loading())
        report = DigestReport(item.index, item.digest, item.chain)
        if self._replay is not None:
            self._replay.complete(report)
        node = self.node
        self._effects.peers += [(peer, report) for peer in self.digests.members if peer != node]
        if self._repair.reason:
            self._repair.report = report
        else:
            self.core.applied(item.index, item.digest, now, self._out)
            self._carry_out(now)
        self._compare_digest(node, report, now)

    def _compare_digest(self, sender: NodeId, report: DigestReport, now: int) -> None:
        """Add the digest reported by `sender` (which may be this node), and compare it with those of the others. This may begin
        or end a quarantine of this replica. A replica in quarantine serves nobody."""
        node = self.node
        for finding in self.digests.add(sender, report):
            if finding.node == node and finding.index <= self._repair.stale_to:
                continue  # the finding is about an old state, which has been replaced since
            fields = {"node": finding.node, "index": finding.index, "forked": finding.forked}
            self._effects.events.append(("diverged", fields))
            if finding.node == node and not self._repair.halted:
                self._quarantine(f"quarantined: {finding}", now)
                self._repair.forked = finding.forked
        self._end_repair(now)

    def _quarantine(self, reason: str, now: int) -> None:
        """Stop serving and leading until the state has been replaced. Only the state is wrong, not the log, so this node
        continues to vote and to append entries."""
        sometimes("a replica has diverged and serves no more")
        self._repair.begin(reason, now, self._effects)
        if self._replay is not None:
            self._replay.diverged(self._effects)
        self._stop_serving(reason, now)

    def _quarantine_after_replay(self, replay: Replay, error: ReplayDiffers, now: int) -> None:
        reason = f"quarantined: {error}"
        self._repair.begin_after_replay(reason, replay.differs(error, self._effects), now)
        self._stop_serving(reason, now)

    def _stop_serving(self, reason: str, now: int) -> None:
        self.core.resign(now, self._out)
        self._carry_out(now)
        self._clients.refuse_waiting(Code.QUARANTINED, reason, self._effects)
        self._clients.forget_outcomes()

    def _end_repair(self, now: int) -> None:
        """Serve again if a majority has confirmed the digest of the new state. Else do nothing."""
        if self._repair.end_if_confirmed(self._effects):
            self._clients.forget_age()
            if self._replay is not None:
                self._replay.difference = ""
            if not self.stopping:
                self.core.rejoin(now, self._out)
                self._carry_out(now)

    # ------------------------------------------------------------------------------------------------- disk

    def _write(self) -> None:
        """Write the records of this turn to the journal as one batch. Then start a new segment if one is due."""
        out = self._out
        if self._damaged and not self.core.observe().lost_up_to:
            self._damaged = False
            self._compaction.rotate = True  # the new segment replaces the damaged one
            self._effects.events.append(("healed", {"index": self.state.applied_index}))
        if out.records:
            if self.abilities.promises is not None:
                out.records.append(self.abilities.promises.promise())
            if self._plugin_check is not None:
                check_records(out.records, "`out.records`")
            self._gate.write(out.records, out.ticket, self._effects)
            out.records.clear()
        if self._compaction.rotate:
            self._compaction.rotate = False
            # While entries are missing, the damaged segment stays: it may contain the only copy of later ones.
            if not (self._damaged or self.view.conflict_index):
                records = self.core.state_records()
                if self._plugin_check is not None:
                    check_records(records, "`state_records()`")
                if self._replay is not None:
                    records = [*records, *self._replay.checks.state_records(self._compaction.index)]
                self._gate.rotate(records, out.ticket, self._effects)

    def _tidy_disk(self, view: CoreView, now: int) -> None:
        """Delete files that exceed the archive's limit, or that have what was forgotten."""
        if self.stopping:
            return
        self._archive.limit(self._effects)
        if self.erasure.was_ever_asked():
            self.erasure.look(view, bool(self.quarantined), now, self._out, self._effects)
            self._carry_out(now)

    def _snapshot_job_done(self, number: int, now: int) -> None:
        """Handle the end of disk job `number`, if it wrote a snapshot: tell the core, and restore the state from it if it was
        fetched from a peer."""
        written = self._compaction.done(number)
        if written is None:
            return
        core, out = self.core, self._out
        meta = written.meta
        diverged = self._repair.halted
        fetched = () if diverged else self._compaction.fetched_by_peers(now)
        if self.abilities.transfers is not None:
            self.abilities.transfers.snapshots_in_transfer(fetched)
        if written.chunks is not None and meta.index > self._repair.reached:
            try:
                delivered = self._repair.restore(meta.index, written.chunks, meta.chain)
            except ValueError as error:
                # The peer may be Byzantine. With this file on its disk, the node could not start any more.
                unreadable = isinstance(written.chunks, PreparedSnapshot) and written.chunks.unreadable
                fields = {"index": meta.index, "reason": str(error), "unreadable": unreadable}
                self._effects.events.append(("bad_snapshot", fields))
                self._compaction.remove(meta.index, self._effects)
                return
            if self._replay is not None:
                self._replay.state_replaced()
            if delivered:
                core.snapshot_taken(meta, now, out)
            else:
                core.snapshot_installed(meta, now, out)
            if diverged:
                self._end_repair(now)
            self._effects.events.append(("installed", {"index": meta.index, "bytes": meta.size}))
        else:
            if written.chunks is not None:
                sometimes("a fetched snapshot is overtaken by the log while it is written")
            # The state needs no change: this node took the snapshot itself, or it has meanwhile received all entries that a
            # fetched snapshot covers, and applies them itself.
            core.snapshot_taken(meta, now, out)
        self._carry_out(now)
        certified = core.observe().certified_snapshot
        self._compaction.settle(meta, certified, fetched, self._effects, distrusted=diverged and not self._repair.halted)
        # Another snapshot may have been fetched completely while this one was being written.
        self._compaction.install(self._repair.reached, self._effects)

    def _update_space(self, now: int) -> None:
        """Tell the core how many bytes of entries still fit on the disk, if that has changed."""
        if self._plugin_check is not None:
            check_records(self._out.records, "`out.records`")
        room = self.space.look(self._out.records, now, self._effects)
        if room is not None:
            self.core.disk_space(room, now, self._out)
            self._carry_out(now)
