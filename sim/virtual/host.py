"""A simulated machine: its clock, disk, power and CPU time, and the process that runs on it. The process contains the node's
*replica*, which combines the protocol, the journal and the replicated state.

The replica works in *turns*, as on a real node: it handles all messages that have arrived, then writes and sends what follows
from them. Messages that arrive while the CPU is busy or paused wait for the next turn. A fault can end the process before,
between and after these steps (`TRAPS`).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import TYPE_CHECKING, Any, Final

from consensus import marks
from consensus.core import CoreView
from node.disk import DiskError
from node.replica.replica import Replica
from node.storage.journal import Journal, JournalError
from node.storage.segment import Identity
from node.storage.snapshot import SnapshotError
from sim.virtual.clock import Clock
from sim.virtual.disk.lanes import DiskLanes
from sim.virtual.disk.memory_disk import Image, MemoryDisk
from sim.virtual.disk.unsynced_bytes import PowerLoss
from sim.virtual.lying_host import Lies
from sim.virtual.recovery import RESERVE, recover
from sim.virtual.turn_schedule import Input, TurnSchedule
from sim.virtual.watched_sender import WatchedSender

if TYPE_CHECKING:
    from sim.virtual.faults.running import Running
    from sim.virtual.oracles.oracle import Forgotten
    from sim.virtual.trace import Trace
    from sim.virtual.world import World

CLUSTER: Final = "virtual"
TURN: Final = 200
"""Microseconds from the start of a turn until the next one can start. A real node needs this time to handle the messages that
have arrived, to send its own, and to poll its sockets again."""
RESTART_DELAY: Final = 400_000
"""Microseconds until a process that stopped because of a disk error is started again."""

# An input of a turn has three parts: one of these kinds, and the two values that are named beside it.
_PEER: Final = 0  # sender, message
_CLIENT: Final = 1  # connection, message
_DONE: Final = 2  # queue of the disk, number of the job that is done
_BAD_PIECE: Final = "a snapshot's piece was not what had been announced"
AMID_THE_START: Final = "amid the start"
TRAPS: Final = (
    "before the sync", "after the sync", "before the messages", "amid the messages", AMID_THE_START,
)  # fmt: skip
"""Moments at which a fault can end a process: before and after a sync of the journal, before a turn writes and sends, after it
has sent its first message, and while a starting process reads and repairs its disk."""


class Host:
    """One machine. `replica` is None while its process does not run. `lost` says why the node can never start again; it is empty
    if the node can start. All times are virtual, in microseconds."""

    def __init__(self, world: World, name: str, clock: Clock) -> None:
        self.world = world
        self.name = name
        self.clock = clock
        self.identity = Identity(CLUSTER, name)
        self.replica: Replica | None = None
        self.life = 0
        """A number that changes whenever the process starts or ends. Timers, disk jobs and connections store it, and are ignored
        after it has changed."""
        self.lost = ""
        self.healing = False
        """Whether a part of the journal or the newest snapshot was damaged when the process started."""
        self.view: CoreView | None = None
        """Role, term and other facts of the protocol after the latest turn. None while the process does not run."""
        self.applied = 0
        """Index of the last log entry that the replica has applied."""
        self.turn_cost = TURN
        """Time that a turn takes."""
        self.paused_until = 0
        """End of the latest pause."""
        self.trap: tuple[str, Running, str] | None = None
        """(moment of `TRAPS`, the fault that set the trap, `power` or `kill`): the process ends when it reaches this moment."""
        self.crashed = ""
        """The exception or disk error that ended the last process, if there was one."""
        self.no_reboot: Running | None = None
        """The fault during which only the process is restarted after a disk error, as systemd and Kubernetes do it."""
        self.on_battery = False
        self.settings = replace(world.settings, witness=True) if name in world.witnesses else world.settings
        """The settings with which the next process starts."""
        if (place := world.names.index(name)) < len(world.plan.priorities):
            self.settings = replace(self.settings, priority=world.plan.priorities[place])
        self.disk = MemoryDisk()
        self.disk.perform(Journal.create_ops(self.identity, reserve=RESERVE))
        self._power_rng: Random = world.streams.of(f"power/{name}")
        self.stall: Running | None = None
        """The fault that blocks every sync at present, if there is one."""
        self.stall_journal_only = False
        """Whether `stall` only blocks syncs of the journal."""
        self.slowness = 1
        """Factor by which a sync takes longer than usual."""
        self.slowed_by: Running | None = None
        """The fault that has set `slowness` last."""
        self.schedule = TurnSchedule(self)
        self.sender = WatchedSender(self)
        self.lanes = DiskLanes(self)
        self._timeline = world.timeline
        self._heard = world.observers.heard
        self._skew = clock.skew
        self.lies: Lies | None = None
        """Changes what the replica sends and receives while the node is Byzantine. None for an honest node."""
        self.hears_only: Callable[[str, Any], bool] | None = None
        """If set: (sender, message) -> whether a message from another node reaches the replica."""
        self.lied = False
        """Whether the node has ever been Byzantine. Oracles (the checks of the run) accept whatever such a node sends."""

    # ---------------------------------------------------------------------------------- start and end of the process

    @property
    def running(self) -> bool:
        return self.replica is not None

    def set_battery(self, on: bool) -> None:
        """Tell the node whether it runs on battery power."""
        self.on_battery = on
        if self.replica is not None:
            self.replica.set_battery(on)

    def boot(self) -> None:
        """Start the process: read the disk, recover the state, join the cluster. Does nothing if the process runs, or if the node
        is lost or has no power. If files are missing, or damaged so badly that the node cannot start, it becomes lost."""
        if self.replica is not None or self.lost or not self.world.power.powered(self.name):
            return
        world = self.world
        self.life += 1
        self.disk.restart()
        try:
            replica, records, notes = recover(self)
        except DiskError as refusal:  # temporary: a later attempt may succeed
            self.crashed = f"could not start: {refusal}"
            world.count("starts that the disk refused")
            self.restart_after_disk_error()
            return
        except (JournalError, SnapshotError, ValueError) as damage:
            self._refuse_start(f"{type(damage).__name__}: {damage}")
            return
        if world.trace is not None:
            world.trace.tell(world.timeline.now, "boot", self.name, life=self.life, notes=notes)
        for hook in world.observers.recovered:
            hook(self, records)
        self.replica = replica
        replica.set_battery(self.on_battery)
        self.sender.asserted.clear()
        self.crashed = ""
        self.schedule.restart()
        self.lanes.restart()
        self.view = None
        self.applied = replica.state.applied_index
        if self.applied < world.diverged.get(self.name, 0):
            # The node has loaded a snapshot from before its state diverged, and replaying the log gives the correct state.
            del world.diverged[self.name]
        self.schedule.free_at = self.paused_until = now = world.timeline.now
        local = self.clock.read(now)
        try:
            replica.start(local)
        except Exception as error:
            world.core_failed(self, error)
            return
        self._turn(now, local)

    def restart_after_disk_error(self) -> None:
        """End the process, and start it again a little later. The machine reboots meanwhile, unless `no_reboot` is set."""
        if self.no_reboot is None:
            self.cut_power()
        else:
            self.no_reboot.took_effect("restarts without a reboot")
            self.kill()
        self.world.timeline.after(RESTART_DELAY, lambda host: host.boot(), self)

    def _refuse_start(self, why: str) -> None:
        """Mark the node as lost: because of damaged or missing files, it can never start again."""
        self.lost = why
        world = self.world
        if world.trace is not None:
            world.trace.tell(world.timeline.now, "event", self.name, name="refuses to start", fields={"why": why})
        for hook in world.observers.lost:
            hook(self, why)

    def _process_ended(self, why: str, lost_bytes: int = 0) -> None:
        """Reset everything that ended with the process, and report its end. `why`: `power` or `kill`. `lost_bytes`: unsynced
        bytes at that moment, for the trace."""
        self.replica = None
        self.view = None
        self.life += 1
        self.trap = None
        self.schedule.inbox = []
        world = self.world
        if world.trace is not None:
            world.trace.tell(world.timeline.now, "down", self.name, why=why, unsynced=lost_bytes)
        for hook in world.observers.went_down:
            hook(self)

    def cut_power(self, by: Running | None = None) -> PowerLoss:
        """Cut the power. Memory is lost. Unsynced bytes and file names may be lost or damaged
        (`sim.virtual.disk.unsynced_bytes`), even if the process was killed before. Returns what was lost. `by`: the fault that
        cuts the power, if any. The effects are counted for this fault."""
        loss = self.disk.cut(self._power_rng)
        if by is not None:
            if self.replica is not None:
                by.took_effect("nodes without power")
            for what, count in (
                ("cut with unsynced bytes", loss.unsynced_bytes),
                ("cut that dropped bytes", loss.dropped_bytes),
                ("cut that tore bytes", loss.torn_bytes),
                ("cut that undid names", loss.entries_undone),
            ):
                if count:
                    by.took_effect(what)
        if self.replica is not None:
            self._process_ended("power", loss.unsynced_bytes)
        return loss

    def kill(self, by: Running | None = None) -> None:
        """End the process at once, like SIGKILL. What it had written survives in the kernel's page cache. `by`: the fault that
        kills the process, if any. The kill is counted for this fault."""
        if self.replica is None:
            return
        if by is not None:
            by.took_effect("killed")
        self._process_ended("kill")

    def leave(self) -> None:
        """Begin an orderly shutdown: the replica accepts no more requests and gives up leadership. The process keeps running."""
        if self.replica is not None:
            now = self._timeline.now
            local = self.clock.read(now)
            self.replica.leave(local)
            self._turn(now, local)

    def pause(self, until: int) -> None:
        """Handle nothing until virtual time `until`. Messages that arrive are queued."""
        self.paused_until = self.schedule.free_at = max(self.schedule.free_at, until)
        if self.world.trace is not None:
            self.world.trace.tell(self.world.timeline.now, "pause", self.name, until=until)

    def resume(self) -> None:
        """End a pause at once."""
        now = self.world.timeline.now
        if self.schedule.free_at > now:
            self.paused_until = now
            self.schedule.free()

    def wipe(self) -> None:
        """Replace the disk by an empty one. Only allowed while the process does not run."""
        self.disk.wipe()
        for hook in self.world.observers.formatted:
            hook(self)

    def restore(self, image: Image, forgotten: Forgotten | None) -> None:
        """Replace the disk by a copy. Only allowed while the process does not run. `forgotten`: see `Oracle.restored`."""
        self.disk.restore(image)
        for hook in self.world.observers.restored:
            hook(self, forgotten)

    def spring_trap(self, moment: str) -> bool:
        """End the process if a fault has set a trap for `moment` (one of `TRAPS`). Returns whether the process has ended."""
        if self.trap is None or self.trap[0] != moment:
            return False
        _, by, how = self.trap
        by.took_effect(f"died {moment}")
        if how == "power":
            self.cut_power(by)
        else:
            self.kill(by)
        return True

    # ----------------------------------------------------------------------------------- incoming messages and timer

    def listen(self) -> None:
        """Register this machine as the receiver of all links that lead to it."""
        links = self.world.network.links
        for other in self.world.names:
            if other != self.name:
                links[other, self.name].host = self
                self.sender.links[other] = links[self.name, other]
        for client in self.world.network.clients:
            links[client, self.name].deliver = self.hear_client

    def hear_peer(self, sender: str, message: Any) -> None:
        """Receive a message from another node. If this node is Byzantine, its strategy may change the message."""
        if self.replica is None or (self.hears_only is not None and not self.hears_only(sender, message)):
            return
        if self.lies is None:
            self.pass_to_replica(sender, message)
        else:
            self.lies.hear(sender, message)

    def pass_to_replica(self, sender: str, message: Any) -> None:
        """Let the replica handle a message from `sender`, at once or in its next turn."""
        replica = self.replica
        if replica is None:
            return
        now = self._timeline.now
        schedule = self.schedule
        if now < schedule.free_at or schedule.inbox:
            schedule.queue((_PEER, sender, message))
            return
        local = now + self._skew if self._skew is not None else self.clock.read(now)
        try:
            replica.receive_peer(sender, message, local)
        except SnapshotError:
            self.world.count(_BAD_PIECE)
        except Exception as error:
            self.world.core_failed(self, error)
            return
        hooks = self._heard.get(type(message))
        if hooks is not None:
            for hook in hooks:
                hook(self, sender, message)
        deadline = replica.idle_until(local)  # 0 if the message needs a turn; most replies to a leader need none
        if not deadline:
            self._turn(now, local)
            return
        due = deadline - self._skew if self._skew is not None else self.clock.when(deadline)
        if due < schedule.timer_at:
            schedule.arm(due)

    def hear_client(self, carried: tuple[Any, Any]) -> None:
        """Receive a (connection, message) pair from a client."""
        connection, message = carried
        if self.replica is not None and connection.life == self.life:
            # Client messages wait until the sockets are polled again, so that commands that arrive together share a log entry.
            self.schedule.queue((_CLIENT, connection, message), self._timeline.now + TURN)

    def due(self) -> int:
        """The virtual time at which the replica needs its next turn."""
        assert self.replica is not None
        deadline = self.replica.deadline
        return deadline - self._skew if self._skew is not None else self.clock.when(deadline)

    def rearm(self) -> None:
        """Set the timer again after the clock has been changed."""
        self._skew = self.clock.skew
        if self.replica is not None:
            self.schedule.arm(max(self.due(), self.schedule.free_at, self._timeline.now))

    # --------------------------------------------------------------------------------------------------------- turns

    def handle(self, inputs: list[Input]) -> None:
        """Run a turn of the replica with these inputs."""
        replica = self.replica
        assert replica is not None
        now = self._timeline.now
        local = now + self._skew if self._skew is not None else self.clock.read(now)
        heard = self._heard
        try:
            for kind, whom, what in inputs:
                if kind == _PEER:
                    try:
                        replica.receive_peer(whom, what, local)
                    except SnapshotError:
                        self.world.count(_BAD_PIECE)
                    for hook in heard.get(type(what), ()):
                        hook(self, whom, what)
                elif kind == _DONE:
                    replica.job_done(whom, what, local)
                else:
                    whom.pass_on(what, replica, local)
        except self.world.verdicts:
            raise  # a violation, found by an oracle
        except Exception as error:
            self.world.core_failed(self, error)
            return
        self._turn(now, local)

    def _turn(self, now: int, local: int) -> None:
        """Let the replica act on the inputs that it has received, and perform what it returns: disk jobs, messages, replies.
        `now`: virtual time. `local`: the same moment on this machine's clock."""
        replica = self.replica
        assert replica is not None
        world = self.world
        try:
            effects = replica.turn(local)
        except world.verdicts:
            raise  # a violation, found by an oracle
        except Exception as error:
            world.core_failed(self, error)
            return
        world.turns += 1
        schedule = self.schedule
        schedule.free_at = now + self.turn_cost
        if replica.view is not self.view:
            self.view = replica.view
            self._changed()
        if effects.events and world.harmed:
            for name, fields in effects.events:
                if name == "installed":  # before any message is sent that depends on the new state
                    world.state_replaced(self, fields["index"])
        applied = replica.state.applied_index
        moved = applied != self.applied
        if moved:
            self.applied = applied
            if not self.lied:
                for hook in world.observers.applied:
                    hook(self, applied, replica.state.chain)
        if world.trace is not None:
            self._tell_turn(world.trace, replica)
        if effects.jobs or effects.peers:
            if self.trap is not None and self.spring_trap("before the messages"):
                return
            if effects.jobs:
                self.lanes.take(effects.jobs)
            if effects.peers and self.replica is not None:
                self.sender.to_peers(effects.peers)
            if self.replica is None:  # a trap has ended the process
                return
        for name, fields in effects.events:  # before the replies: a repaired replica may answer in the same turn
            world.replica_event(self, name, fields)
        if effects.clients:
            self.sender.to_clients(effects.clients)
            for connection, _ in effects.dropped:
                connection.end()  # type: ignore[attr-defined]
                replica.client_gone(connection)
        if effects.bulk:
            self.sender.bulk_to_peers(effects.bulk)
        if effects.again or moved:  # not after every turn, because that would take time
            for hook in world.observers.turned:
                hook(self, local, effects.again)
        if effects.again:
            schedule.wake()
            return
        deadline = replica.deadline
        schedule.set_timer(deadline - self._skew if self._skew is not None else self.clock.when(deadline))

    def _tell_turn(self, trace: Trace, replica: Replica) -> None:
        """Add the log indexes to the trace if they have changed, and the rarely taken branches reached since the last turn."""
        view, now = replica.core.observe(), self._timeline.now
        reach = (view.last_index, view.durable_index, view.commit_index, replica.state.applied_index)
        trace.tell_log(now, self.name, reach)
        trace.tell_marks(now, self.name, marks.reached())

    def _changed(self) -> None:
        """Report a change of `view`, such as a new role, term or leader, to the trace and the oracles."""
        world, view = self.world, self.view
        assert view is not None
        if world.trace is not None:
            world.trace.tell(world.timeline.now, "role", self.name, role=view.role, term=view.term, leader=view.leader)
        for hook in world.observers.changed:
            hook(self, view)

    def lie(self, strategy: Any, by: Running) -> None:
        """Make the node Byzantine: from now on `strategy` decides what it sends."""
        self.lies, self.lied = Lies(self, strategy, by), True
        self.world.liars[self.name] = strategy.name

    def stop_lying(self) -> None:
        if self.lies is not None:
            self.lies.end()
            self.lies = None

    # ---------------------------------------------------------------------------------------------------------- disk

    def disk_done(self, lane: int, number: int) -> None:
        """Called when the disk has finished job `number` of a queue (lane)."""
        self.schedule.queue_or_handle((_DONE, lane, number))

    def unstall(self) -> None:
        """End a stall: blocked syncs finish after their usual time."""
        self.stall = None
        self.stall_journal_only = False
        self.lanes.unstall()
