"""A simulated machine: its clock, disk, power and CPU time, and the process with the node's replica that runs on it.

The replica works in turns, as on a real node. Messages that arrive while the CPU is busy or paused wait for the next turn. A
fault can end the process before, between and after the writes and messages of a turn (`sim.faults.catalogue.TRAPS`).
"""

from __future__ import annotations

import traceback
from collections import Counter, deque
from collections.abc import Callable, Hashable, Sequence
from dataclasses import replace
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Final

from consensus import marks, wire
from consensus.bft.messages import Vote
from consensus.core import NEVER, CoreView, Record
from consensus.raft.messages import AppendEntriesReply
from consensus.sendable import Unsendable, as_received
from node.disk import JOURNAL, SNAPSHOT, Append, DiskError, Job, NoSpace, Op, Sync, SyncDirectory
from node.io.config.plugins import is_plugin
from node.protocol import Answer, Outcome, QueryRefused, ToClient
from node.replica.output_check import MessageCheck, ProtocolError
from node.replica.replica import Replica
from node.state.state import ReplicatedState, WatchedState
from node.storage import forgetting
from node.storage.disk_contents import read_disk
from node.storage.journal import Journal, JournalError, merge
from node.storage.segment import Identity
from node.storage.snapshot import SnapshotError
from sim.virtual.disk.memory_disk import Image, MemoryDisk
from sim.virtual.disk.unsynced_bytes import PowerLoss
from sim.virtual.environment import ActiveFault, CoreFailed, Environment, Verdict
from sim.virtual.network import Link, Network, Receiver
from sim.virtual.observers import Forgotten
from sim.virtual.timeline import Clock
from sim.virtual.trace import Trace

if TYPE_CHECKING:
    from sim.faults.byzantine.base import ByzantineStrategy


CLUSTER: Final = "virtual"
TURN_US: Final = 200
"""Microseconds from the start of a turn until the next one can start. A real node needs this time to handle the messages that
have arrived, to send its own, and to poll its sockets again."""
RESTART_DELAY_US: Final = 400_000
"""Microseconds until a process that stopped because of a disk error is started again."""

# An input of a turn has three parts: one of these kinds, and the two values that are named beside it.
_PEER: Final = 0  # sender, message
_CLIENT: Final = 1  # connection, message
_DONE: Final = 2  # lane, number of the job that is done
Input = tuple[int, Any, Any]
_BAD_PIECE: Final = "a snapshot's piece was not what had been announced"

BY_ITSELF: Final = "of its own accord"
"""Key in `Lies.counts` for messages that replace no message of the replica."""

JobPosition = tuple[int, int, Sequence[Op], int, int, int]
"""Where a job continues: (number of the process, lane, operations, index of the next operation, number of the job, time at which
the last operation began)."""

JOURNAL_SYNC_US: Final = (120, 500)
"""Duration of a journal sync in microseconds: the first number, plus a random share of the second."""
SLOW_JOURNAL_SYNC_US: Final = 6_000
"""Duration of one in a hundred journal syncs, in microseconds."""
SNAPSHOT_SYNC_US: Final = (500, 8_000)
"""Duration of a sync of a snapshot in microseconds: the first number, plus a random share of the second."""
RETRY_DELAY_US: Final = 250_000
"""Microseconds until an operation that failed for lack of disk space is retried."""

RESERVE_BYTES: Final = 16384
"""Bytes of disk space that are reserved for each segment."""


class Host(Receiver):
    """One machine. `replica` is None while its process does not run. `lost` says why the node can never start again; it is empty
    if the node can start. All times are virtual, in microseconds.

    These members are public, for faults, oracles and tests of your own. All others belong to the simulator and may change,
    although they have no underscore.

    - To read: `name`, `running`, `lost`, `view`, `applied`, `replica`, `disk`.
    - To change its speed: `turn_cost`, `slowness`, `clock`, `rearm`.
    - To act on it: `boot`, `kill`, `cut_power`, `leave`, `pause`, `resume`, `wipe`, `restore`, `declare_lost`, `lie`, `listen`,
      `handle`.
    """

    def __init__(self, world: Environment, name: str, clock: Clock) -> None:
        self.world = world
        self.name = name
        self.clock = clock
        self.network: Network
        """Set by `listen`."""
        self.identity = Identity(CLUSTER, name)
        self.replica: Replica | None = None
        self.life = 0
        """A number that changes whenever the process starts or ends. Timers, disk jobs and connections store it, and are ignored
        after it has changed."""
        self.lost = ""
        self.healing = False
        """Whether a part of the journal or the newest snapshot was damaged when the process started."""
        self.forgot = False
        """Whether this BFT member has lost or damaged its disk, and has not voted since. It counts as failed meanwhile."""
        self.view: CoreView | None = None
        """Role, term and other facts of the protocol after the latest turn. None while the process does not run."""
        self.applied = 0
        """Index of the last log entry that the replica has applied."""
        self.turn_cost = TURN_US
        """Time that a turn takes."""
        self.paused_until = 0
        """End of the latest pause."""
        self.trap: tuple[str, ActiveFault, str] | None = None
        """(moment of `TRAPS`, the fault that set the trap, `power` or `kill`): the process ends when it reaches this moment."""
        self.crashed = ""
        """The exception or disk error that ended the last process, if there was one."""
        self.no_reboot: ActiveFault | None = None
        """The fault during which only the process is restarted after a disk error, as systemd and Kubernetes do it."""
        self.on_battery = False
        self.settings = replace(world.settings, witness=True) if name in world.witnesses else world.settings
        """The settings with which the next process starts."""
        if (place := world.names.index(name)) < len(world.plan.priorities):
            self.settings = replace(self.settings, priority=world.plan.priorities[place])
        self.disk = MemoryDisk()
        self.disk.perform(Journal.create_ops(self.identity, reserve=RESERVE_BYTES))
        self._power_rng: Random = world.streams.of(f"power/{name}")
        self.stall: ActiveFault | None = None
        """The fault that blocks every sync at present, if there is one."""
        self.stall_journal_only = False
        """Whether `stall` only blocks syncs of the journal."""
        self.slowness = 1
        """Factor by which a sync takes longer than usual."""
        self.slowed_by: ActiveFault | None = None
        """The fault that has set `slowness` last."""
        self.sync_delay_us = 0
        """Time that is added to each sync. `DiskLanes.end_delay` resets it."""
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
        """Whether the node has ever been Byzantine. Oracles accept whatever such a node sends."""
        self._traced_round = -1
        self.judged = True
        """False if the node was Byzantine in a way that may have confused its own core. It may then crash, stall or have any
        state. The strategies against the built-in protocol leave the replica correct, so there it is still judged."""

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
        if world.protocol.rejoins and getattr(replica.core, "rejoining", False):
            for hook in world.observers.forgot:
                hook(self)
            self.forgot = True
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
            self.core_failed(error)
            return
        self._turn(now, local)

    def restart_after_disk_error(self) -> None:
        """End the process, and start it again a little later. The machine reboots meanwhile, unless `no_reboot` is set."""
        if self.no_reboot is None:
            self.cut_power()
        else:
            self.no_reboot.took_effect("restarts without a reboot")
            self.kill()
        self.world.timeline.after(RESTART_DELAY_US, lambda host: host.boot(), self)

    def core_failed(self, error: Exception) -> None:
        """Handle an exception of a core, replica or state machine: end the run or only the process (see `World`)."""
        if not self.judged:
            self.crashed = self.lost = f"it was Byzantine, and raised {type(error).__name__}: {error}"
            self.kill()
            return
        frames = traceback.extract_tb((error.__cause__ or error).__traceback__)
        exception = type(error).__name__
        text = f"{self.name}: {exception}: {error}"
        if frames and not isinstance(error, ProtocolError):  # its place is that of the check, not that of the mistake
            file = frames[-1].filename.rsplit("/", 1)[-1]
            text += f" ({file}:{frames[-1].lineno})"
            exception += f" {file}"
        if self.world.on_crash == "stop":
            raise CoreFailed(text, exception) from error
        if not self.world.core_error:
            self.world.core_error, self.world.core_exception = text, exception
        for hook in self.world.observers.crashed:
            hook(self, text)
        self.crashed = text
        self.kill()

    def _refuse_start(self, why: str) -> None:
        """Mark the node as lost: because of damaged or missing files, it can never start again."""
        self.lost = why
        world = self.world
        if world.trace is not None:
            world.trace.tell(world.timeline.now, "event", self.name, name="refuses to start", fields={"why": why})
        for hook in world.observers.lost if self.judged else ():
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

    def cut_power(self, by: ActiveFault | None = None) -> PowerLoss:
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

    def kill(self, by: ActiveFault | None = None) -> None:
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

    def unstall(self) -> None:
        """End a stall: blocked syncs finish after their usual time."""
        self.stall = None
        self.stall_journal_only = False
        self.lanes.unstall()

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

    def declare_lost(self) -> None:
        """Tell a BFT member, as its operator, not to rely on its disk. Only allowed while the process does not run."""
        # An operator repeats the command until it succeeds, so it runs without the faults of this disk.
        copy = MemoryDisk()
        copy.restore(self.disk.image())
        forgetting.declare_lost(copy)
        self.disk.restore(copy.image())
        self.lost, self.forgot = "", True
        for hook in self.world.observers.forgot:
            hook(self)

    def die_if_trapped(self, moment: str) -> bool:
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

    def listen(self, network: Network) -> None:
        """Register this machine as the receiver of all links that lead to it."""
        self.network = network
        links = network.links
        for other in self.world.names:
            if other != self.name:
                links[other, self.name].host = self
                self.sender.links[other] = links[self.name, other]
        for client in network.clients:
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
            self.core_failed(error)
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
            self.schedule.queue((_CLIENT, connection, message), self._timeline.now + TURN_US)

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
        except Verdict:
            raise  # a violation, found by an oracle
        except Exception as error:
            self.core_failed(error)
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
        except Verdict:
            raise  # a violation, found by an oracle
        except Exception as error:
            self.core_failed(error)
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
                    world.state_replaced(self.name, fields["index"])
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
            if self.trap is not None and self.die_if_trapped("before the messages"):
                return
            if effects.jobs:
                self.lanes.take(effects.jobs)
            if effects.peers and self.replica is not None:
                self.sender.to_peers(effects.peers)
            if self.replica is None:  # a trap has ended the process
                return
        for name, fields in effects.events:  # before the replies: a repaired replica may answer in the same turn
            self.replica_event(name, fields)
        if effects.clients:
            self.sender.to_clients(effects.clients)
            for connection, _ in effects.dropped:
                connection.end()  # type: ignore[attr-defined]
                replica.client_gone(connection)
        if effects.bulk:
            self.sender.bulk_to_peers(effects.bulk)
        for hook in world.observers.acted:
            hook(self)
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
        if view.term != self._traced_round and self.world.protocol.byzantine and is_plugin(self.world.plan.protocol):
            self._traced_round = view.term  # such a core does not report its rounds with `Out.changed`
            trace.tell(now, "role", self.name, role=view.role, term=view.term, leader=leader_in(view))
        trace.tell_log(now, self.name, reach)
        trace.tell_marks(now, self.name, marks.reached())

    def replica_event(self, name: str, fields: dict[str, Any]) -> None:
        """Count an event that the replica has reported, and pass it on to the oracles and the trace. A change of role is not
        passed on, and is only counted if the node became the leader."""
        if name == "role":
            if fields["role"] == "leader":
                self.world.notes["leaders"] += 1
            return
        self.world.notes[name] += 1
        if name == "machine_mistake":
            raise CoreFailed(f"{self.name}: {fields['reason']}", "MachineMistake")
        if name == "diverged":
            self.world.divergence_noticed = True
        if name == "snapshot" and self.replica is not None:
            self.world.snapshots[self.name] = self.replica.core.observe().last_index
        for hook in self.world.observers.event:
            hook(self, name, fields)
        if self.world.trace is not None:
            self.world.trace.tell(self.world.timeline.now, "event", self.name, name=name, fields=fields)

    def _changed(self) -> None:
        """Report a change of `view`, such as a new role, term or leader, to the trace and the oracles."""
        world, view = self.world, self.view
        assert view is not None
        if world.trace is not None:
            self._traced_round = view.term
            world.trace.tell(world.timeline.now, "role", self.name, role=view.role, term=view.term, leader=leader_in(view))
        for hook in world.observers.changed:
            hook(self, view)

    def lie(self, strategy: Any, by: ActiveFault) -> None:
        """Make the node Byzantine: from now on `strategy` decides what it sends."""
        self.lies, self.lied = Lies(self, strategy, by), True
        self.world.byzantine[self.name] = strategy.name
        if is_plugin(self.world.plan.protocol):
            self.judged = False

    def has_signed(self, slot: Hashable, statement: bytes, signature: bytes) -> None:
        """Tell the oracles that the node's core or its strategy has signed a statement."""
        for hook in self.world.observers.signed:
            hook(self, slot, statement, signature)

    def stop_lying(self) -> None:
        if self.lies is not None:
            self.lies.end()
            self.lies = None


class TurnSchedule:
    """The queue and the timer of a host. Inputs that arrive while its CPU is busy or paused are queued, and
    the next turn handles all of them. A turn also starts when a timeout of the protocol has passed."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._timeline = host.world.timeline
        self.free_at = 0
        """Virtual time at which the next turn can start."""
        self.inbox: list[Input] = []
        self.timer_at = NEVER
        """Virtual time at which the timer will fire, or NEVER."""
        self._waking = False
        """Whether a turn for the queued inputs is scheduled."""
        self._overdue = 0
        """Number of turns in a row that each ended with the next deadline already due."""

    def restart(self) -> None:
        """Drop the inputs and the timer of the previous process."""
        self.inbox = []
        self._waking = False
        self.timer_at = NEVER

    def queue(self, item: Input, earliest: int = 0) -> None:
        """Handle an input in the next turn. If none is scheduled, schedule one, but not before time `earliest`."""
        self.inbox.append(item)
        self.wake(earliest)

    def queue_or_handle(self, item: Input) -> None:
        """Handle an input in a turn of its own if the CPU is free, else queue it."""
        if self._timeline.now >= self.free_at and not self._waking:
            self.inbox.append(item)
            self._handle_inbox()
        else:
            self.queue(item)

    def wake(self, earliest: int = 0) -> None:
        """Schedule a turn as soon as the CPU is free, but not before time `earliest`. Does nothing if one is scheduled
        already."""
        if not self._waking:
            self._wake_at(max(self.free_at, earliest))

    def free(self) -> None:
        """End a pause: the next turn can start now."""
        now = self._timeline.now
        self.free_at = now
        # `_waking`: the turn was postponed to the end of the pause, which may have been planned for much later.
        if self.inbox or self._waking or self.timer_at <= now:
            self._wake_at(now)

    def _wake_at(self, when: int) -> None:
        self._waking = True
        self._timeline.at(when, self._wake, self._host.life)

    def _wake(self, life: int) -> None:
        if life != self._host.life or self._host.replica is None:
            return
        if self._timeline.now < self.free_at:  # paused meanwhile
            self._wake_at(self.free_at)
            return
        self._waking = False
        self._handle_inbox()

    def _handle_inbox(self) -> None:
        inputs, self.inbox = self.inbox, []
        self._host.handle(inputs)

    def set_timer(self, due: int) -> None:
        """Called after a turn. `due`: virtual time of the replica's next deadline."""
        if due > self._timeline.now:
            self._overdue = 0
        else:
            self._overdue += 1
            for hook in self._host.world.observers.overdue:
                hook(self._host, self._overdue)
        if due < self.timer_at:
            self.arm(due if due > self.free_at else self.free_at)

    def arm(self, due: int) -> None:
        """Set the timer to virtual time `due`. This replaces an earlier setting."""
        self.timer_at = due
        self._timeline.at(due, self._timer_fired, (self._host.life, due))

    def _timer_fired(self, armed: tuple[int, int]) -> None:
        life, when = armed
        host = self._host
        if life != host.life or when != self.timer_at or host.replica is None:
            return
        now = self._timeline.now
        due = host.due()
        if due > now:  # the deadline has moved, as a follower's election timeout does at every heartbeat
            self.arm(due)
            return
        self.timer_at = NEVER
        if now < self.free_at:
            self.wake()
        else:
            self._handle_inbox()


class WatchedSender:
    """Sends the messages of a host. The oracles see them first, except repeated replies and parts of snapshots. While the node is
    Byzantine, `host.lies` changes and sends them."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self.links: dict[str, Link] = {}
        """Other node -> the link to it."""
        self.asserted: dict[str, tuple[int, bool, int]] = {}
        """Other node -> the last AppendEntriesReply sent to it (term, success, index), unless the journal has recorded something
        since."""

    def to_peers(self, messages: Sequence[tuple[str, Any]]) -> None:
        """Send (receiver, message) pairs to other nodes. A fault can end the process after the first one."""
        host, links = self._host, self.links
        if host.forgot and any(type(message) is Vote for _, message in messages):
            host.forgot = False
        if host.lies is not None:
            host.lies.to_peers(messages)
            return
        observers = host.world.observers
        said = observers.overheard if host.lied else observers.said
        if host.trap is not None and len(messages) > 1:
            (dest, message), *messages = messages
            for hook in said.get(type(message), ()):
                hook(host, dest, message)
            links[dest].send(message)
            if host.die_if_trapped("amid the messages"):
                return
        asserted = self.asserted
        for dest, message in messages:
            kind = type(message)
            hooks = said.get(kind)
            if hooks:
                # Most replies repeat the previous one. If nothing was recorded since, the oracles need not check them again.
                if kind is AppendEntriesReply:
                    assertion = (message.term, message.success, message.index)
                    if asserted.get(dest) == assertion:
                        links[dest].send(message)
                        continue
                    asserted[dest] = assertion
                for hook in hooks:
                    hook(host, dest, message)
            links[dest].send(message)

    def to_clients(self, replies: Sequence[tuple[Any, Any]]) -> None:
        """Send (connection, message) pairs to clients."""
        host = self._host
        if host.lies is not None:
            host.lies.to_clients(replies)
            return
        observers = host.world.observers
        for connection, message in replies:
            kind = type(message)
            if (kind is Outcome or kind is Answer) and not host.lied:
                for hook in observers.replied:
                    hook(host, message)
            if kind is Answer or kind is QueryRefused:
                for hook in observers.queried:
                    hook(host, connection, message)
            if connection.forgotten:
                for hook in observers.sent_in_vain:
                    hook(host, message)
            connection.to_client(message)

    def bulk_to_peers(self, messages: Sequence[tuple[str, Any]]) -> None:
        """Send parts of snapshots and the messages of tunnels to other nodes, on separate connections."""
        host = self._host
        for dest, message in messages:
            if type(message) is ToClient and not self._watch_reply(wire.decode(message.body)):
                continue
            size = len(getattr(message, "data", b""))
            if size:
                host.world.count("snapshot pieces")
            if host.lies is not None:
                host.lies.to_peers([(dest, message)])
                continue
            takes_us = size * host.world.bulk // 1024
            host.world.bulk_until = max(host.world.bulk_until, host.world.timeline.now + takes_us)
            self.links[dest].send(message, takes_us)

    def _watch_reply(self, reply: Any) -> bool:
        """Show the oracles a reply that goes through a follower. Returns whether to send it (`SimulatedConnection.to_client`)."""
        if type(reply) is not Outcome:
            return True
        host = self._host
        for hook in host.world.observers.replied:
            hook(host, reply)
        return host.name not in host.world.diverged


class Lies:
    """Makes a node Byzantine, and counts the lies. Its replica stays correct, but a strategy changes the messages that the
    replica sends and receives. `by`: the fault that made the node Byzantine."""

    def __init__(self, host: Host, strategy: ByzantineStrategy, by: ActiveFault) -> None:
        self._host = host
        self.strategy = strategy
        self._by = by
        self._over = False
        self._is_plugin = is_plugin(host.world.plan.protocol)
        self.counts: Counter[str] = Counter()
        """Type of a message of the replica -> how often the node sent something other than that message."""
        host.world.timeline.after(strategy.every, self._prompt, None)

    def end(self) -> None:
        """Stop. Messages that the strategy has delayed are never sent."""
        self._over = True

    def hear(self, sender: str, message: Any) -> None:
        """Let the strategy change an incoming message, and pass the result to the replica."""
        for who, heard in self.strategy.hear(sender, message, self._host.world.timeline.now):
            self._host.pass_to_replica(who, heard)
        self._send_ready()

    def _send_ready(self) -> None:
        ready = self.strategy.take_ready()
        if ready:
            self._by.took_effect(f"lies {BY_ITSELF}")
            self.counts[BY_ITSELF] += len(ready)
            self._send(ready)

    def to_peers(self, messages: Sequence[tuple[str, Any]]) -> None:
        """Let the strategy change the replica's messages to other nodes, and send the result."""
        now, strategy = self._host.world.timeline.now, self.strategy
        for dest, message in messages:
            before = strategy.lies
            sent = strategy.say(dest, message, now)
            if strategy.lies != before:
                self._by.took_effect("lies to nodes")
                self.counts[type(message).__name__] += strategy.lies - before
            self._send(sent)
            self._send_ready()

    def to_clients(self, replies: Sequence[tuple[Any, Any]]) -> None:
        """Let the strategy change the replica's replies to clients, and send the result."""
        now, strategy = self._host.world.timeline.now, self.strategy
        for connection, message in replies:
            before = strategy.lies
            for sent in strategy.answer(message, now):
                connection.to_client(sent)
            if strategy.lies != before:
                self._by.took_effect("lies to clients")
                self.counts[type(message).__name__] += strategy.lies - before

    def _prompt(self, _nothing: None) -> None:
        """Called regularly: send what the strategy sends by itself."""
        if self._over:
            return
        host, strategy = self._host, self.strategy
        now = host.world.timeline.now
        before = strategy.lies
        sent = strategy.pass_time(now)
        if host.running and now >= host.paused_until:
            self._send(sent)
            if strategy.lies != before:
                self._by.took_effect(f"lies {BY_ITSELF}")
                self.counts[BY_ITSELF] += strategy.lies - before
        host.world.timeline.after(strategy.every, self._prompt, None)

    def _send(self, sent: Sequence[tuple[str, Any]]) -> None:
        host = self._host
        for dest, message in sent:
            link = host.sender.links.get(dest)
            if link is None:
                continue
            if self._is_plugin:
                message = self._as_received(message)
            for hook in host.world.observers.overheard.get(type(message), ()):
                hook(host, dest, message)
            link.send(message)

    def _as_received(self, message: Any) -> Any:
        """Returns a copy, because a real attacker could neither share an object with its victim nor send one of a wrong type."""
        try:
            return as_received(message, untrusted=True)
        except Unsendable as error:
            text = f"{self._host.name}: the strategy {self.strategy.name!r} cannot send a message: {error}"
            raise CoreFailed(text, type(error).__name__) from None


class DiskLanes:
    """The lanes of a host's disk. Each performs its jobs, which are lists of writes and syncs, one after the other. A sync takes
    virtual time, and faults can happen meanwhile."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._draw = host.world.streams.of(f"disk/{host.name}").random
        self._queues: dict[int, deque[Job]] = {}
        self._working: dict[int, bool] = {}
        self._blocked: list[JobPosition] = []
        """Jobs whose sync does not return, because a fault has stalled the disk."""
        self._delayed: dict[int, JobPosition] = {}
        """Jobs whose sync waits for `Host.sync_delay_us`, by a number of their own."""
        self._delays = 0
        self.restart()

    def restart(self) -> None:
        """Drop the jobs of the previous process."""
        self._queues = {JOURNAL: deque(), SNAPSHOT: deque()}
        self._working = {JOURNAL: False, SNAPSHOT: False}

    def take(self, jobs: list[Job]) -> None:
        """Queue jobs, and start those whose lane is idle."""
        host = self._host
        for job in jobs:
            if job.lane == JOURNAL:
                for hook in host.world.observers.written:
                    hook(host, job.number)
            self._queues[job.lane].append(job)
            if not self._working[job.lane]:
                self._work(job.lane)
                if host.replica is None:  # a fault has ended the process at this moment
                    return

    def unstall(self) -> None:
        """End a stall: blocked syncs finish after their usual time."""
        blocked, self._blocked = self._blocked, []
        for step in blocked:
            self._host.world.timeline.after(self._sync_time(step[1]), self._continue, step)

    def end_delay(self) -> None:
        """Let syncs take their usual time again, also those that have begun."""
        self._host.sync_delay_us = 0
        for number in list(self._delayed):
            self._sync_after_delay(number)

    def _sync_after_delay(self, number: int) -> None:
        if number not in self._delayed:
            return
        step = self._delayed.pop(number)
        if self._host.stall is not None:
            self._blocked.append(step)
        else:
            self._host.world.timeline.after(self._sync_time(step[1]), self._continue, step)

    def _work(self, lane: int) -> None:
        """Begin the next job of a lane. For the journal, first merge all queued jobs into one, so that they share a sync."""
        queue = self._queues[lane]
        self._working[lane] = True
        ops: Sequence[Op]
        if lane == JOURNAL and len(queue) > 1:
            ops = merge([job.ops for job in queue])
            number = queue[-1].number
            queue.clear()
        else:
            job = queue.popleft()
            ops, number = job.ops, job.number
        self._continue((self._host.life, lane, ops, 0, number, 0))

    def _continue(self, step: JobPosition) -> None:
        """Continue a job until its next sync begins or the job is done."""
        life, lane, ops, place, number, began = step
        host = self._host
        if life != host.life:
            return
        world, disk = host.world, host.disk
        try:
            if place:
                # Either a sync whose duration has passed, or an operation that is retried after a lack of space.
                disk.perform(ops[place - 1 : place])
                if world.trace is not None and type(ops[place - 1]) is not Append:
                    file = getattr(ops[place - 1], "name", "")
                    now = world.timeline.now
                    world.trace.tell(now, "sync", host.name, file=file, took=now - began)
            end = len(ops)
            while place < end:
                op = ops[place]
                place += 1
                if type(op) is Sync or type(op) is SyncDirectory:
                    if host.trap is not None and lane == JOURNAL and host.die_if_trapped("before the sync"):
                        return
                    after = (life, lane, ops, place, number, world.timeline.now)
                    if host.stall is not None and (lane == JOURNAL or not host.stall_journal_only):
                        host.stall.took_effect("stalled syncs")
                        self._blocked.append(after)
                    elif host.sync_delay_us:
                        self._delays += 1
                        self._delayed[self._delays] = after
                        world.timeline.after(host.sync_delay_us, self._sync_after_delay, self._delays)
                    else:
                        world.timeline.after(self._sync_time(lane), self._continue, after)
                    return
                disk.perform([op])
                if world.trace is not None and type(op) is Append:
                    world.trace.tell(world.timeline.now, "write", host.name, bytes=len(op.data), file=op.name)
        except NoSpace:
            world.count("writes that waited for disk space")
            world.timeline.after(RETRY_DELAY_US, self._continue, (life, lane, ops, place, number, world.timeline.now))
            return
        except DiskError as error:
            world.count("nodes stopped by their disk")
            host.crashed = f"stopped: {error}"
            host.restart_after_disk_error()
            return
        self._working[lane] = False
        if lane == JOURNAL:
            for hook in world.observers.synced:
                hook(host, number)
            if host.trap is not None and host.die_if_trapped("after the sync"):
                return
        host.schedule.queue_or_handle((_DONE, lane, number))
        if host.life == life and self._queues[lane] and not self._working[lane]:
            self._work(lane)

    def is_idle(self) -> bool:
        """Whether no job is being performed."""
        return not any(self._working.values())

    def _sync_time(self, lane: int) -> int:
        draw, slowness = self._draw(), self._host.slowness
        if lane != JOURNAL:
            return (SNAPSHOT_SYNC_US[0] + int(SNAPSHOT_SYNC_US[1] * draw)) * slowness
        return (JOURNAL_SYNC_US[0] + int(JOURNAL_SYNC_US[1] * draw) if draw < 0.99 else SLOW_JOURNAL_SYNC_US) * slowness


class WatchedJournal:
    """A journal that shows records to the oracles before they are written."""

    def __init__(self, host: Host, journal: Journal) -> None:
        self._host = host
        self._journal = journal
        self.rotate = journal.rotate
        self.mark_synced = journal.mark_synced
        self.reserve = journal.reserve
        self.room = journal.room

    @property
    def size(self) -> int:
        """Bytes in the current file of the journal, without the copy of the core's state that it begins with."""
        return self._journal.size

    def append(self, records: Sequence[Record]) -> tuple[list[Op], int]:
        """Show `records` to the oracles. Returns what `Journal.append` returns."""
        self._host.sender.asserted.clear()
        for hook in self._host.world.observers.recorded:
            hook(self._host, records)
        return self._journal.append(records)


def recover(host: Host) -> tuple[Replica, list[Record], list[str]]:
    """Returns the new replica, the records in its journal, and notes about what was repaired. If a part of the journal or the
    newest snapshot is damaged, the records describe the state that the protocol could recover. Raises DiskError if the disk
    fails, and JournalError, SnapshotError or ValueError if files are missing, or damaged in such a way that the node cannot
    start."""
    world = host.world
    rng = world.streams.fresh(f"core/{host.name}/{host.life}")
    core = world.protocol.core(host.name, world.first_members, rng, world.plan, host.has_signed)
    found = read_disk(host.disk, host.identity, core, archive=True, reserve=RESERVE_BYTES, entropy=rng.randbytes)
    machine = world.machine.make()
    if world.observers.entered:
        hooks = [partial(hook, host) for hook in world.observers.entered]
        state: ReplicatedState = WatchedState(machine, world.first_limits, hooks, host.settings.witness)
    else:
        state = ReplicatedState(machine, world.first_limits, host.settings.witness)
    requests = None if world.protocol.requests is None else world.protocol.requests(world.plan)
    message_check = MessageCheck(host.name, world.names, byzantine=world.protocol.byzantine)
    replica = Replica(
        node=host.name,
        identity=host.identity,
        core=core,
        journal=WatchedJournal(host, found.journal),
        recovered=found.recovered,
        state=state,
        disk=host.disk,
        newest=found.newest,
        settings=host.settings,
        requests=requests,
        domains=world.plan.power_domains,
        plugin_check=message_check if is_plugin(world.plan.protocol) else None,
    )
    host.healing = bool(found.recovered.after_damage)
    return replica, core.state_records() if host.healing else found.recovered.records, found.notes


def leader_in(view: CoreView) -> str | None:
    """Returns who leads. With BFT, `CoreView.leader` is always the node itself, because every member accepts requests."""
    leader: str | None = view.facts.get("leader", view.leader)
    return leader


def of_host(host: Host) -> str:
    """Returns one line: what a node is doing, and what blocks it."""
    if host.replica is None:
        return f"{host.name}: {'; '.join(obstacles(host))}"
    view = host.replica.core.observe()
    facts = [
        f"{host.name}: {view.role}, term {view.term}, vote {view.voted_for}, leader {leader_in(view)}",
        f"log {view.first_index}..{view.last_index}, durable {view.durable_index}, commit {view.commit_index}",
        f"applied {host.replica.state.applied_index}",
    ]
    return "; ".join(facts + obstacles(host))


def obstacles(host: Host) -> list[str]:
    """Returns the reasons why a node does not work normally. Empty if there are none."""
    world = host.world
    if host.lost:
        return [f"lost: {host.lost}"]
    if host.replica is None:
        return [(host.crashed or "not running") if world.power.powered(host.name) else "without power"]
    found: list[str] = []
    now = world.timeline.now
    if host.paused_until > now:
        found.append(f"paused for another {host.paused_until - now} us")
    view = host.replica.core.observe()
    if view.storage_stalled or host.stall is not None:
        found.append("its disk is stalled")
    if view.lost_up_to:
        found.append(f"a damaged disk has lost entries that it had confirmed, up to {view.lost_up_to}")
    if host.forgot:
        found.append("has not voted since it forgot what it signed")
    if host.replica.quarantined:
        found.append(host.replica.quarantined)
    cut_off = [link.source for link in host.network.peer_links() if link.dest == host.name and link.cuts]
    if cut_off:
        found.append(f"receives nothing from {', '.join(cut_off)}")
    return found
