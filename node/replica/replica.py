"""A replica: combines the protocol core, the journal, the replicated state and the client requests into one pure state machine,
without I/O.

Start reading at `Replica.turn`.

The *shell* is the I/O code around the replica: `node/io/server/server.py`, or the simulator. It passes in everything that has
arrived (`receive_peer`, `receive_client`, `job_done`). Then it calls `turn` once and carries out the returned `Effects`: it sends
the messages, performs the disk jobs, and reports each finished job. Everything that arrived before a turn is proposed, written
and synced together. This gives group commit without a timer.

The protocol core (`consensus.core.Core`) decides what to send, write and commit; `node.replica.core_driver` carries that out. The
other parts are: `node.storage.durability_gate` (journal writes and the ordering rules), `node.replica.unapplied` (committed
entries that are not applied yet), `node.replica.clients` (requests and replies), `node.replica.snapshot_schedule`,
`node.storage.compaction` and `node.replica.installing` (snapshots), `node.replica.digest_marks` and `node.replica.repair`
(finding and replacing a diverged state) and `node.storage.space` (a full disk)."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from consensus.core import Core, CoreAbilities, CoreView, EntryKind, NodeId, SnapshotMeta
from consensus.hashing import BLOCK_KINDS
from consensus.marks import sometimes
from node.disk import SNAPSHOT, Disk
from node.effects import Connection, Effects
from node.protocol import (
    ChangeMembers,
    Chunk,
    ChunkRequest,
    Code,
    DigestReport,
    MembersAnswer,
    StateOffer,
    StateWanted,
    Status,
    StatusRequest,
)
from node.replica.answers import answer_queries
from node.replica.clients import Clients
from node.replica.core_driver import CoreDriver, restore
from node.replica.digest_marks import PORTION_PAUSE, DigestMarks
from node.replica.digests import ByzantineDigestWatch, DigestWatch
from node.replica.installing import Installer
from node.replica.members import change_members
from node.replica.repair import Repair
from node.replica.snapshot_schedule import SnapshotSchedule
from node.replica.snapshot_search import SnapshotSearch
from node.replica.status import status
from node.replica.unapplied import Backlog
from node.requests.queries import QueryDesk
from node.requests.signed import SignedDesk
from node.requests.writes import IdleWatch, WriteDesk
from node.settings import Settings
from node.state.signed_requests import RequestCheck
from node.state.state import Applied, DigestDue, ReplicatedState
from node.storage.compaction import Compaction
from node.storage.durability_gate import Gate
from node.storage.journal import Recorder, Recovered
from node.storage.segment import Identity
from node.storage.space import Space

__all__ = ["Connection", "Effects", "Replica", "Settings"]

APPLY_BYTES_A_TURN: Final = 32 << 10
"""When a turn has applied this many bytes of committed entries, it leaves the others to the next turn. The limit keeps heartbeats
on time."""

_HANDLED_HERE: Final = frozenset((DigestReport, ChunkRequest, Chunk, StateWanted, StateOffer))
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
        self, node: NodeId, identity: Identity, core: Core, journal: Recorder, recovered: Recovered, state: ReplicatedState,
        disk: Disk, newest: tuple[SnapshotMeta, list[bytes]] | None = None, settings: Settings | None = None,
        requests: RequestCheck | None = None,
    ) -> None:  # fmt: skip
        """`recovered`: what was read from the journal. `newest`: (description, chunks) of the newest snapshot, if there is one.
        `disk`: only used to read file names, snapshots and the free space. `requests`: checks signed requests; if it is given,
        only signed requests are accepted. Raises ValueError if journal and snapshot do not fit together."""
        self.node = node
        self.core = core
        self.abilities = abilities = CoreAbilities(core)
        self.state = state
        self.settings = settings = settings or Settings()
        state.digest_parts = settings.digest_parts
        self.stopping, self.started_at = False, 0
        self.on_battery = False
        """Whether this node runs on battery power."""
        self.process_status: dict[str, Any] = {}
        """Fields that the surrounding process adds to `status`."""
        self._effects = Effects()
        self._returned = Effects()  # what the last turn returned; cleared and reused after the next one
        meta = newest[0] if newest else None
        beginning = [] if newest else state.snapshot()
        self._damaged = bool(recovered.after_damage)
        """Whether the journal or the newest snapshot has a damaged part."""
        view = restore(core, state, recovered, newest)
        first = recovered.incarnation << _COUNTER_BITS
        signed = requests is not None
        # Clients of a BFT cluster need equal answers from several nodes, so one node's cheaper answer would be useless.
        answering = replace(settings, cheaper=False) if signed else settings
        self.desk = QueryDesk(settings.queries_in_queue, settings.barrier, settings.fresh, first, answering)
        self.writes = WriteDesk(node, state, settings.max_command_bytes, first)
        self.signed = SignedDesk(requests, self.writes, state)
        self.digests = digests = (ByzantineDigestWatch if signed else DigestWatch)(node, view.members)
        digests.set_members(view.members, view.quorums)
        self._gate = gate = Gate(journal, disk)
        self._compaction = compaction = Compaction(
            identity, disk, meta, settings.snapshot_growth, signed, settings.snapshot_commands
        )
        compaction.rotate = recovered.outdated
        self.space = Space(disk, gate, compaction, settings.snapshot_bytes)
        self._backlog = backlog = Backlog(state, beginning, digests, view.last_index, abilities.snapshots_at_checkpoints)
        self._to_apply = backlog.entries
        self._search = search = SnapshotSearch(digests, backlog, compaction)
        self._repair = repair = Repair(disk, digests, backlog, compaction, search)
        members_at = abilities.past_members.members_at if abilities.past_members is not None else lambda index: view.members
        self._snapshots = snapshots = SnapshotSchedule(
            settings, members_at, backlog, gate, self.space, compaction, repair, search, abilities.snapshots_at_checkpoints
        )
        self._clients = clients = Clients(node, self.writes, self.signed, self.desk, repair, state.witness)
        clients.set_leader(view, self._effects)
        self._driver = driver = CoreDriver(core, gate, backlog, compaction, self.desk, self.writes, clients, digests, search)
        self._out = driver.out
        self._marks = marks = DigestMarks(settings.digest, driver, digests, repair, snapshots, clients)
        self._installer = Installer(driver, compaction, repair, marks)
        self._idle = IdleWatch(settings.session_ttl)
        self._limits = settings.proposed_limits()
        self.set_battery(False)

    # ----------------------------------------------------------------------------------------------- inputs

    def start(self, now: int) -> None:
        """Begin to take part in the cluster. The caller must call `turn` next."""
        self.started_at = now
        self.desk.warm_at = now + self.settings.cold
        self._idle.sweep(self.state.sessions.last_used(), now)
        self.core.start(now, self._out)
        if self.quarantined or self.state.witness:
            self.core.resign(now, self._out)
        if self.abilities.promises is not None:
            self._out.records.append(self.abilities.promises.promise())  # so that the first turn writes a batch with it
        self._driver.carry_out(now, self._effects)
        self._compaction.start(self.view.certified_snapshot, self._effects)
        self._update_space(now)

    def receive_peer(self, sender: NodeId, message: Any, now: int) -> None:
        """Handle a message from another member. Raises SnapshotError for a piece of a snapshot that does not match the announced
        hash."""
        kind = type(message)
        if kind not in _HANDLED_HERE:
            self.core.receive(sender, message, now, self._out)
            self._driver.carry_out(now, self._effects)
        elif kind is DigestReport:
            self._marks.compare(sender, message, now, self._effects)
        elif kind is ChunkRequest:
            self._compaction.serve(sender, message, now, self._effects, distrusted=bool(self.quarantined))
        elif kind is StateWanted:
            if not (self.quarantined or self.stopping):
                self._marks.hasten(now)  # that member waits for a comparison of the states
                self._snapshots.offer(sender, message.index, self._effects)
        elif kind is StateOffer:
            self._search.offered(sender, message, now, self._effects)
        else:
            self._compaction.receive(sender, message, now, self._effects)
            if self._repair.halted and not self._compaction.fetched_pieces:
                # The transfer has ended, because the peer no longer has this snapshot. Ask for another one.
                self._repair.deadline = now
                self._search.failed()
            self._compaction.install(self._repair.reached, self._effects)

    def client_connected(self, connection: Connection) -> None:
        """Register a client's connection. The client is told who leads, now and after every change."""
        self._clients.connected(connection, self._effects)

    def client_gone(self, connection: Connection) -> None:
        """Forget a client's connection. Its queries are dropped. Its commands are still carried out, but not answered."""
        self._clients.gone(connection, self._effects)

    def receive_client(self, connection: Connection, message: Any, now: int, owner: str = "") -> None:
        """Handle a request from a client. `owner`: the client's `role/name` from its certificate. Session ownership and the
        limits for each client depend on it."""
        kind = type(message)
        if kind is not StatusRequest and kind is not ChangeMembers:
            self._clients.receive(connection, message, now, owner, self._effects)
        elif connection not in self._clients.dropped:
            if kind is StatusRequest:
                answer: Status | MembersAnswer = Status(message.request, self.status(now))
            else:
                answer = change_members(self.core, message, owner == self.settings.operator, now, self._out)
                self._driver.carry_out(now, self._effects)
            self._effects.clients.append((connection, answer))

    def job_done(self, lane: int, number: int, now: int) -> None:
        """Handle the end of disk job `number`. All earlier jobs of the same lane (queue) must also be done."""
        if lane == SNAPSHOT:
            if self._compaction.reserved(number):
                self._update_space(now)
            else:
                self._installer.job_done(number, now, self._effects)
            return
        ticket = self._gate.done(number, self._effects)
        if self._gate.space_changed:
            self._update_space(now)
        if ticket:
            self.core.persisted(ticket, now, self._out)
            self._driver.carry_out(now, self._effects)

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
        self._driver.carry_out(now, self._effects)
        self._clients.refuse_waiting(Code.STOPPING, f"{self.node} is shutting down", self._effects)

    # ------------------------------------------------------------------------------------------------- turn

    def turn(self, now: int) -> Effects:
        """Do all work that is due: run timers, propose the requests that have arrived, apply committed entries, answer queries,
        and write the journal. Returns what the shell must carry out before the next turn. The returned object is reused
        afterwards.

        Returns immediately if `idle_until` finds no work. So each new kind of work must be added there, or to `deadline` if it is
        due at a certain time. Snapshots and the search for idle sessions are checked here: they can wait until a turn happens
        anyway."""
        if self.idle_until(now) and now < self._idle.due and not self._snapshots.is_due(now):
            return _NOTHING
        core, desk = self.core, self.desk
        self._run_timers(now)
        if self.writes.unproposed:
            blocks = [(BLOCK_KINDS[self.settings.hash], block) for block in self.writes.blocks()]
            self._effects.clients += self.writes.proposed(core.propose(blocks, now, self._out))
            self._driver.carry_out(now, self._effects)
        desk_due = desk.deadline()
        if now >= desk_due and not self.stopping:
            token = desk.wants_barrier(now)
            if token is not None:
                core.read(token, now, self._out, desk.lazy)
                self._driver.carry_out(now, self._effects)
        if self.state.digest_unfinished and now >= self._marks.portion_at:
            self._marks.portion_at = now + PORTION_PAUSE * self.settings.digest_parts
            self._handle(self.state.continue_digest(), now)
        if self._to_apply and not self._repair.halted and not desk.blocking:
            self._apply(now)
        if desk.returned:
            desk.caught_up(self.state.applied_index, now)
        if desk.early_index <= self.state.applied_index:
            desk.reached(self.state.applied_index)
        if desk.pinned.items:
            desk.release(self.state.applied_index, now)
        if self._snapshots.is_due(now):
            self._snapshots.take(now, self._clients.other_leader, self._effects)
        if now >= desk_due or (desk.answerable and desk.can_answer(now)):
            answer_queries(desk, self.state, self.node, now, self._effects)
        if self._out.records or self._compaction.rotate:
            self._write()
        effects = self._effects
        applies = self._to_apply and not self._repair.halted and not desk.blocking
        again = bool(applies or (desk.answerable and desk.can_answer(now)))
        if not (again or effects.peers or effects.jobs or effects.clients or effects.bulk or effects.events):
            return _NOTHING
        # Use two objects alternately. Creating a new one in each turn took 2.5% of a simulation's run time.
        self._effects, self._returned = self._returned, effects
        self._effects.clear()
        effects.again = again
        return effects

    def idle_until(self, now: int) -> int:
        """Return 0 if a turn has work to do now, else the time of the next work (`deadline`). The shell can use this to skip
        turns: most acknowledgements that a leader receives need none."""
        effects, desk = self._effects, self.desk
        if (
            effects.peers
            or effects.clients
            or effects.jobs
            or effects.events
            or effects.bulk
            or self._out.records
            or (self._to_apply and not self._repair.halted and not desk.blocking)
            or self.writes.unproposed
            or desk.returned
            or (desk.answerable and desk.can_answer(now))
            or self._compaction.rotate
        ):
            return 0
        due = self.deadline
        return due if now < due else 0

    @property
    def deadline(self) -> int:
        """When the next turn is due even if nothing arrives."""
        # This runs after every turn, so it does without `min`, which takes five times as long.
        due = self._driver.deadline
        other = self._compaction.deadline
        if other < due:
            due = other
        if self.state.digest_unfinished and self._marks.portion_at < due:
            due = self._marks.portion_at
        if not self.stopping:
            other = self._repair.deadline
            if other < due:
                due = other
            other = self._idle.deadline
            if other < due:
                due = other
            known = self.desk.due
            other = known if known is not None else self.desk.deadline()
            if other < due:
                due = other
        if self._driver.leads and self._marks.deadline < due and self._may_mark():
            due = self._marks.deadline
        return due

    def _may_mark(self) -> bool:
        """Return whether a leader should propose a digest mark when its time has come."""
        return not (self.stopping or self.state.digest_unfinished) and self._marks.compared_index != self.state.applied_index

    def _run_timers(self, now: int) -> None:
        """Do the work whose time has come, except for queries."""
        if now >= self._driver.deadline:
            self.core.timeout(now, self._out)
            self._driver.carry_out(now, self._effects)
        if now >= self._compaction.deadline:
            self._compaction.timeout(now, self._effects)
            if self._compaction.must_retry_space(now):
                self.space.ask(now, self._effects)
        if now >= self._repair.deadline:
            self._repair.seek(now, self._clients.other_leader, self._effects)
        if now >= self._idle.due:
            idle = self._idle.sweep(self.state.sessions.last_used(), now)
            for session, last_index in idle if self._driver.leads else ():
                sometimes("a leader proposes to forget an idle session")
                self.writes.expire(session, last_index)
        if self._driver.leads and now >= self._marks.deadline and self._may_mark():
            self._marks.postpone(now)
            if self.state.limits.revision < self._limits.revision:
                self.writes.set_limits(self._limits)
            # A refusal needs no handling: the next digest mark is proposed later.
            self.core.propose([(EntryKind.DIGEST, b"")], now, self._out)
            self._driver.carry_out(now, self._effects)

    def status(self, now: int) -> dict[str, Any]:
        """The status for operators: see `node.replica.status`."""
        return status(self, now)

    @property
    def view(self) -> CoreView:
        """The core's view of the cluster, as of the last change of role, term, leader or members."""
        return self._driver.view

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
        return self._gate.busy or self._compaction.busy

    # ------------------------------------------------------------------------------------------------ apply

    def _apply(self, now: int) -> None:
        backlog, queue, state = self._backlog, self._to_apply, self.state
        if (self._effects.peers or self._out.records) and backlog.gives_way():
            sometimes("a long entry is applied after messages and records are on their way")
            return
        # If a query must be answered from the state after one particular entry, apply no later entry before that is done.
        last = self.desk.pinned.entry
        budget = APPLY_BYTES_A_TURN
        # Applying a digest mark may reveal that this state has diverged. `halted` is then set, and nothing more is applied.
        while queue and budget > 0 and state.applied_index < last and not self._repair.halted:
            entry = queue.popleft()
            budget -= len(entry)
            self._handle(state.apply(entry, backlog.note_next(entry)), now)
        if budget <= 0 and queue:
            sometimes("more is committed than one turn applies")

    def _handle(self, applied: list[Applied], now: int) -> None:
        """Tell the clients, the other members and the log what has resulted from entries."""
        for item in self._clients.tell(applied, self._effects):
            if isinstance(item, DigestDue):
                self._marks.applied(item, now, self._effects)
            else:
                self._effects.events.append(("limits", self._limits.compare_with_log(item.limits)))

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
            self._gate.write(out.records, out.ticket, self._effects)
            out.records.clear()
        if self._compaction.rotate:
            self._compaction.rotate = False
            # While entries are missing, the damaged segment stays: it may contain the only copy of later ones.
            if not self._damaged:
                self._gate.rotate(self.core.state_records(), out.ticket, self._effects)

    def _update_space(self, now: int) -> None:
        """Tell the core how many bytes of entries still fit on the disk, if that has changed."""
        room = self.space.look(self._out.records, now, self._effects)
        if room is not None:
            self.core.disk_space(room, now, self._out)
            self._driver.carry_out(now, self._effects)
