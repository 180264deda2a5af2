"""One node of `replica_world.World`: a complete replica on a virtual disk."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any

from consensus.raft import RaftCore
from consensus.raft.messages import AppendEntriesReply, RequestVote, RequestVoteReply
from node.disk import JOURNAL, SNAPSHOT, Job, Op, Sync, SyncDirectory
from node.replica.replica import Replica
from node.state.state import ReplicatedState
from node.storage import snapshot
from node.storage.journal import Journal, merge
from node.storage.segment import Identity
from sim.virtual.disk.memory_disk import MemoryDisk

if TYPE_CHECKING:
    from replica_world import World

TURN = 40
"""Microseconds between the arrival of a message and the turn that handles it. The turn also handles everything that arrives
meanwhile."""


class Host:
    """A node: its disk, and the replica that runs on it while the node has power."""

    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.name = name
        self.disk = MemoryDisk()
        self.identity = Identity("world", name)
        self.disk.perform(Journal.create_ops(self.identity, reserve=16384))
        self.replica: Replica | None = None
        self.life = 0
        self.slow = 1
        """How many times slower than usual the disk is."""
        self.lanes: dict[int, deque[Job]] = {}
        """Lane (`JOURNAL` or `SNAPSHOT`) -> disk jobs that wait. The lanes work in parallel."""
        self.working: dict[int, bool] = {}
        self.turn_at = -1
        self.timer_at = -1
        """Time of the next scheduled turn, and of the next deadline. -1: none."""
        self.role = ""
        self.sessions = 0
        # The strongest promises in the messages sent so far. The replica must keep them after every restart.
        self.term_said = 0
        self.voted_said: dict[int, str] = {}
        self.held_said: dict[int, int] = {}  # term -> highest index acknowledged in it

    def boot(self) -> None:
        world = self.world
        self.life += 1
        self.disk.restart()
        journal, recovered = Journal.open(self.disk, self.identity, archive=True, reserve=16384)
        notes: list[str] = []
        newest = snapshot.newest(self.disk, self.identity, notes)
        assert not notes, notes
        world.bites["torn tails"] += recovered.torn_bytes > 0
        rng = world.rng(f"core/{self.name}/{self.life}")
        core = RaftCore(self.name, world.names, rng, world.timing)
        state = ReplicatedState(world.machine_of(self.name))
        self.replica = Replica(
            node=self.name,
            identity=self.identity,
            core=core,
            journal=journal,
            recovered=recovered,
            state=state,
            disk=self.disk,
            newest=newest,
            settings=world.settings,
        )
        self._check_promises()
        self.lanes = {JOURNAL: deque(), SNAPSHOT: deque()}
        self.working = {JOURNAL: False, SNAPSHOT: False}
        self.turn_at = self.timer_at = -1
        self.role = ""
        self.replica.start(world.now)
        self.poke()

    def _check_promises(self) -> None:
        assert self.replica is not None
        view = self.replica.core.observe()
        assert view.term >= self.term_said, f"{self.name} has sent term {self.term_said}, but restarts in term {view.term}"
        voted = self.voted_said.get(view.term)
        assert voted is None or voted == view.voted_for, f"{self.name} forgot its vote in term {view.term}"
        held = self.held_said.get(view.term, 0)
        assert view.last_index >= held, f"{self.name} has acknowledged entry {held}, but restarts with {view.last_index}"

    def note_said(self, dest: str, message: Any) -> None:
        """Record the promises in a message that is sent. By rule 1, a power cut at this moment must not lose them."""
        kind = type(message)
        if kind not in (AppendEntriesReply, RequestVote, RequestVoteReply):
            return
        self.term_said = max(self.term_said, message.term)
        if kind is RequestVote:
            self.voted_said[message.term] = self.name
        elif kind is RequestVoteReply and message.granted:
            self.voted_said[message.term] = dest
        elif kind is AppendEntriesReply and message.success:
            self.held_said[message.term] = max(self.held_said.get(message.term, 0), message.index)

    def poke(self) -> None:
        """Schedule a turn, because something has arrived."""
        if self.turn_at < 0 and self.replica is not None:
            self.turn_at = self.world.now + TURN
            life = self.life
            self.world.at(TURN, lambda: self.turn(life))

    def turn(self, life: int) -> None:
        replica = self.replica
        if replica is None or life != self.life:
            return
        self.turn_at = -1
        world = self.world
        before = replica.state.applied_index
        effects = replica.turn(world.now)
        world.saw_turn(self, before)
        for job in effects.jobs:
            self.lanes[job.lane].append(job)
            self.work(job.lane)
        for dest, message in effects.peers:
            self.note_said(dest, message)
            world.send(self.name, dest, message, "peer")
        for dest, message in effects.bulk:
            world.send(self.name, dest, message, "bulk")
        for connection, message in effects.clients:
            world.saw_reply(self, message, before)
            connection.deliver(message)  # type: ignore[attr-defined]
        for name, fields in effects.events:
            world.events.append((world.now, self.name, name, fields))
            world.bites[name] += 1
        if effects.again:
            self.poke()
        due = max(replica.deadline, world.now + TURN)
        if self.timer_at <= world.now or due < self.timer_at:
            self.timer_at = due
            world.at(due - world.now, lambda: self.ring(life, due))

    def ring(self, life: int, due: int) -> None:
        if life == self.life and self.timer_at == due:
            self.timer_at = -1
            self.poke()

    # -- disk

    def work(self, lane: int) -> None:
        """Start the waiting jobs of a lane: all journal jobs as one write and one sync, snapshot jobs one by one. A sync takes
        time, and the power can fail meanwhile."""
        queue = self.lanes[lane]
        if self.working[lane] or not queue:
            return
        self.working[lane] = True
        jobs = list(queue) if lane == JOURNAL else [queue[0]]
        for _ in jobs:
            queue.popleft()
        ops = merge([job.ops for job in jobs]) if len(jobs) > 1 else jobs[0].ops
        self.go_on(self.life, lane, deque(ops), jobs[-1].number)

    def go_on(self, life: int, lane: int, ops: deque[Op], number: int) -> None:
        if life != self.life or self.replica is None:
            return
        if ops and isinstance(ops[0], Sync | SyncDirectory):
            self.disk.perform([ops.popleft()])  # the time that the sync takes has passed
        while ops and not isinstance(ops[0], Sync | SyncDirectory):
            self.disk.perform([ops.popleft()])
        if ops:
            low, high = (100, 3000) if lane == JOURNAL else (500, 12_000)
            took = self.world.rng_of("disk/" + self.name).randint(low, high) * self.slow
            self.world.at(took, lambda: self.go_on(life, lane, ops, number))
            return
        self.working[lane] = False
        self.replica.job_done(lane, number, self.world.now)
        self.poke()
        self.work(lane)

    # -- power

    def cut(self) -> None:
        """Cut the power. Memory is lost, and some of the unsynced bytes and names, as `MemoryDisk.cut` decides."""
        if self.replica is None:
            return
        self.replica = None
        self.life += 1
        loss = self.disk.cut(self.world.rng_of("power/" + self.name))
        self.world.bites["cuts"] += 1
        self.world.bites["cuts with unsynced bytes"] += loss.unsynced_bytes > 0
        self.world.bites["names undone"] += loss.entries_undone > 0
