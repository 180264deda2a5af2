"""A simulated computer: its clock, disk, power and CPU time, and the process with the node's replica that runs on it.

The replica works in turns, as on a real node. Messages that arrive while the CPU is busy or paused wait for the next turn. A
fault can end the process before, between and after the writes and messages of a turn (`sim.faults.catalogue.TRAPS`).
Its parts are the other modules of this package.
"""

from collections.abc import Callable
from random import Random
from typing import Any, Final

from consensus import marks
from consensus.bft.core import BftCore
from node.disk import DiskError
from node.io.config.plugins import is_plugin
from node.protocol import ChangeCommittee
from node.replica.replica import Replica
from node.storage import forgetting
from node.storage.journal import Journal, JournalError
from node.storage.snapshot import SnapshotError
from sim.virtual.context import ActiveFault, CoreFailed, RunContext, RunFailed
from sim.virtual.determinism.timeline import Clock
from sim.virtual.hosts.base import CLUSTER as CLUSTER
from sim.virtual.hosts.base import TURN_US as TURN_US
from sim.virtual.hosts.base import BaseHost, Input
from sim.virtual.hosts.disk.memory_disk import Image, MemoryDisk
from sim.virtual.hosts.disk.unsynced_bytes import PowerLoss
from sim.virtual.hosts.disk_lanes import DiskLanes
from sim.virtual.hosts.lies import Lies
from sim.virtual.hosts.recovery import RESERVE_BYTES, recover
from sim.virtual.hosts.sender import WatchedSender
from sim.virtual.hosts.turn_queue import FROM_CLIENT, FROM_PEER, JOB_DONE, PART_FROM_PEER, TurnQueue
from sim.virtual.net.network import Network
from sim.virtual.records.description import leader_in
from sim.virtual.records.lineage import ChangeRequest
from sim.virtual.records.observers import Forgotten
from sim.virtual.records.result import describe_exception
from sim.virtual.records.trace import Trace

RESTART_DELAY_US: Final = 400_000
"""Microseconds until a process that stopped because of a disk error is started again."""

_BAD_PIECE: Final = "a snapshot's piece was not what had been announced"


class Host(BaseHost):
    """One host. `replica` is None while its process does not run. `lost` says why the node can never start again; it is empty
    if the node can start. All times are virtual, in microseconds.

    These members are public, for faults, oracles and tests of your own. All others belong to the simulator and may change,
    although they have no underscore.

    - To read: `name`, `running`, `lost`, `view`, `applied`, `replica`, `disk`.
    - To change its speed: `turn_cost`, `slowness`, `clock`, `rearm`.
    - To act on it: `boot`, `kill`, `cut_power`, `leave`, `pause`, `resume`, `wipe`, `restore`, `declare_lost`, `lie`, `listen`,
      `handle`.
    """

    def __init__(self, world: RunContext, name: str, clock: Clock) -> None:
        super().__init__(world, name, clock)
        self.disk.perform(Journal.create_ops(self.identity, reserve=RESERVE_BYTES))
        self._power_rng: Random = world.streams.of(f"power/{name}")
        self.turn_queue = TurnQueue(self)
        self.queue_or_handle = self.turn_queue.queue_or_handle
        self.sender = WatchedSender(self)
        self.lanes = DiskLanes(self)
        self._timeline = world.timeline
        self._heard = world.observers.heard
        self._skew = clock.skew
        self.hears_only: Callable[[str, Any], bool] | None = None
        """If set: (sender, message) -> whether a message from another node reaches the replica."""
        self._traced_round = -1

    # ---------------------------------------------------------------------------------- start and end of the process

    @property
    def lies(self) -> Lies | None:
        """What makes the node Byzantine at present. None for an honest node."""
        return self.sender.lies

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
            replica, records, notes = recover(self, self.sender)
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
        if self.lied and self.name not in world.damage.restored:
            self.turn_byzantine()
        replica.set_battery(self.on_battery)
        self.sender.asserted.clear()
        self.crashed = ""
        self.turn_queue.restart()
        self.lanes.restart()
        self.view = None
        self.applied = replica.state.applied_index
        if self.applied < world.damage.diverged.get(self.name, 0):
            # The node has loaded a snapshot from before its state diverged, and replaying the log gives the correct state.
            del world.damage.diverged[self.name]
        self.turn_queue.free_at = self.paused_until = now = world.timeline.now
        local = self.clock.read(now)
        try:
            replica.start(local)
        except RunFailed:
            raise  # a violation, found by an oracle
        except Exception as error:
            self.core_failed(error)
            return
        self._turn(now, local)

    def restart_after_disk_error(self) -> None:
        """End the process, and start it again a little later. The host reboots meanwhile, unless `no_reboot` is set."""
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
        text, exception = describe_exception(self.name, error)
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
        self.turn_queue.inbox = []
        world = self.world
        if world.trace is not None:
            world.trace.tell(world.timeline.now, "down", self.name, why=why, unsynced=lost_bytes)
        for hook in world.observers.went_down:
            hook(self)

    def cut_power(self, by: ActiveFault | None = None) -> PowerLoss:
        """Cut the power. Memory is lost. Unsynced bytes and file names may be lost or damaged
        (`sim.virtual.hosts.disk.unsynced_bytes`), even if the process was killed before. Returns what was lost. `by`: the fault
        that cuts the power, if any. The effects are counted for this fault."""
        loss = self.disk.cut(self._power_rng)
        self.network.lose_backlogs(self.name)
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
        self.paused_until = self.turn_queue.free_at = max(self.turn_queue.free_at, until)
        if self.world.trace is not None:
            self.world.trace.tell(self.world.timeline.now, "pause", self.name, until=until)

    def resume(self) -> None:
        """End a pause at once."""
        now = self.world.timeline.now
        if self.turn_queue.free_at > now:
            self.paused_until = now
            self.turn_queue.free()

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

    def fresh_image(self) -> Image:
        """Returns the disk of a new installation of this node."""
        fresh = MemoryDisk()  # apart from the node's own disk, which other faults may have filled or broken
        fresh.perform(Journal.create_ops(self.identity, reserve=RESERVE_BYTES))
        return fresh.image()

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
        """Register this host as the receiver of all links that lead to it."""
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
        lies = self.sender.lies
        if lies is None:
            self.pass_to_replica(sender, message)
        else:
            lies.hear(sender, message)

    def hear_part(self, sender: str, message: Any) -> None:
        """Tell the replica that a message from another node is still arriving. A paused process reads nothing."""
        if self.replica is None or not self.replica.hears_long_messages or self.paused_until > self._timeline.now:
            return
        if self.hears_only is None or self.hears_only(sender, message):
            self.queue_or_handle((PART_FROM_PEER, sender, None))

    def pass_to_replica(self, sender: str, message: Any) -> None:
        """Let the replica handle a message from `sender`, at once or in its next turn."""
        replica = self.replica
        if replica is None:
            return
        now = self._timeline.now
        turns = self.turn_queue
        if now < turns.free_at or turns.inbox:
            turns.queue((FROM_PEER, sender, message))
            return
        local = now + self._skew if self._skew is not None else self.clock.read(now)
        try:
            replica.receive_peer(sender, message, local)
        except SnapshotError:
            self.world.count(_BAD_PIECE)
        except RunFailed:
            raise  # a violation, found by an oracle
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
        if due < turns.timer_at:
            turns.arm(due)

    def hear_client(self, carried: tuple[Any, Any]) -> None:
        """Receive a (connection, message) pair from a client."""
        connection, message = carried
        if self.replica is not None and connection.life == self.life:
            # Client messages wait until the sockets are polled again, so that commands that arrive together share a log entry.
            self.turn_queue.queue((FROM_CLIENT, connection, message), self._timeline.now + TURN_US)

    def due(self) -> int:
        """The virtual time at which the replica needs its next turn."""
        assert self.replica is not None
        deadline = self.replica.deadline
        return deadline - self._skew if self._skew is not None else self.clock.when(deadline)

    def rearm(self) -> None:
        """Set the timer again after the clock has been changed."""
        self._skew = self.clock.skew
        if self.replica is not None:
            self.turn_queue.arm(max(self.due(), self.turn_queue.free_at, self._timeline.now))

    # --------------------------------------------------------------------------------------------------------- turns

    def handle(self, inputs: list[Input]) -> None:
        """Run a turn of the replica with these inputs."""
        replica = self.replica
        assert replica is not None
        now = self._timeline.now
        local = now + self._skew if self._skew is not None else self.clock.read(now)
        heard = self._heard
        try:
            for kind, source, payload in inputs:
                if kind == FROM_PEER:
                    try:
                        replica.receive_peer(source, payload, local)
                    except SnapshotError:
                        self.world.count(_BAD_PIECE)
                    for hook in heard.get(type(payload), ()):
                        hook(self, source, payload)
                elif kind == JOB_DONE:
                    lane, job_number = source, payload
                    replica.job_done(lane, job_number, local)
                elif kind == PART_FROM_PEER:
                    replica.receiving(source, local)
                else:  # the source is a client's connection
                    source.pass_on(payload, replica, local)
                    if type(payload) is ChangeCommittee and source.life == self.life:
                        self._note_request(payload, replica, local)
        except RunFailed:
            raise  # a violation, found by an oracle
        except Exception as error:
            self.core_failed(error)
            return
        self._turn(now, local, had_input=bool(inputs))

    def _note_request(self, message: ChangeCommittee, replica: Replica, local: int) -> None:
        """Note for the oracles what an operator has asked for, unless the member has refused it."""
        wanted = getattr(replica.core, "wanted_roster", None)
        if self.world.lineage is None:
            return
        if not message.roster:
            wanted = None
        elif wanted is None or wanted.encode() != message.roster:
            return
        request = ChangeRequest(self.life, replica.core.observe().commit_index, local + message.seconds * 1_000_000)
        self.world.lineage.note_request(self.name, wanted, request, local)

    def _turn(self, now: int, local: int, had_input: bool = True) -> None:
        """Let the replica act on the inputs that it has received, and perform what it returns: disk jobs, messages, replies.
        `now`: virtual time. `local`: the same moment on this host's clock."""
        replica = self.replica
        assert replica is not None
        world = self.world
        try:
            effects = replica.turn(local)
        except RunFailed:
            raise  # a violation, found by an oracle
        except Exception as error:
            self.core_failed(error)
            return
        world.turns += 1
        turns = self.turn_queue
        turns.free_at = now + self.turn_cost
        if replica.view is not self.view:
            self.view = replica.view
            self._changed()
        if effects.events and world.damage.harmed:
            for name, fields in effects.events:
                if name != "installed":
                    continue
                # Before any message is sent that depends on the new state.
                if world.plan.protocol == "bft" and not world.plan.over_budget:
                    world.damage.diverged.pop(self.name, None)  # a quorum has signed this state, so it must be right
                else:
                    world.damage.state_replaced(self.name, fields["index"])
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
            turns.wake()
            return
        deadline = replica.deadline
        turns.set_timer(deadline - self._skew if self._skew is not None else self.clock.when(deadline), had_input)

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
            self.world.damage.divergence_noticed = True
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

    def turn_byzantine(self) -> None:
        """Note that faults sign with this node's key from now on. Its core would otherwise fall silent at each such signature."""
        self.lied = True
        if self.replica is not None and isinstance(self.replica.core, BftCore):
            self.replica.core.notices_rollback = False

    def lie(self, strategy: Any, by: ActiveFault) -> None:
        """Make the node Byzantine: from now on `strategy` decides what it sends."""
        self.sender.lies = Lies(self, self.sender.links, strategy, by)
        self.turn_byzantine()
        self.world.byzantine[self.name] = strategy.name
        if is_plugin(self.world.plan.protocol):
            self.judged = False

    def stop_lying(self) -> None:
        if self.sender.lies is not None:
            self.sender.lies.end()
            self.sender.lies = None


def leader_among(hosts: dict[str, Host], world: RunContext) -> str | None:
    """Returns the node that leads in the highest term, according to the nodes themselves, or None."""
    if world.protocol.leader is not None:
        return world.protocol.leader(world)
    best, found = -1, None
    for host in hosts.values():
        if host.view is not None and host.view.role == "leader" and host.view.term > best:
            best, found = host.view.term, host.name
    return found
