"""A host as its parts see it."""

from collections.abc import Callable, Hashable
from dataclasses import replace
from typing import Any, Final

from consensus.core import CoreView
from node.replica.replica import Replica
from node.storage.segment import Identity
from sim.virtual.context import ActiveFault, RunContext
from sim.virtual.determinism.timeline import Clock
from sim.virtual.hosts.disk.memory_disk import MemoryDisk
from sim.virtual.net.network import Network, Receiver

CLUSTER: Final = "virtual"
TURN_US: Final = 200
"""Microseconds from the start of a turn until the next one can start. A real node needs this time to handle the messages that
have arrived, to send its own, and to poll its sockets again."""

type Input = tuple[int, Any, Any]
"""An input of a turn; see `sim.virtual.hosts.turn_queue`."""


class BaseHost(Receiver):
    """The state of a host, and the actions that its parts can ask for. `sim.virtual.hosts.host.Host` implements these."""

    def __init__(self, world: RunContext, name: str, clock: Clock) -> None:
        self.world = world
        self.name = name
        self.clock = clock
        self.network: Network
        """Set by `listen`."""
        self.queue_or_handle: Callable[[Input], None]
        """Gives the replica an input, at once or in its next turn. Set by `Host`."""
        self.identity = Identity(CLUSTER, name)
        self.replica: Replica | None = None
        self.life = 0
        """A number that changes whenever the process starts or ends. Timers, disk jobs and connections store it, and are ignored
        after it has changed."""
        self.lost = ""
        self.started_with_damage = False
        """Whether a part of the journal or the newest snapshot was damaged when the process started."""
        self.forgot = False
        """Whether this BFT member has lost or damaged its disk, and has not voted since. It counts as failed meanwhile."""
        self.view: CoreView | None = None
        """The core's view at its last change of role, term, leader or members. None while the process does not run. For current
        indexes, call `world.core(name).observe()`."""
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
        self.lied = False
        """Whether the node has ever been Byzantine. Oracles accept whatever such a node sends."""
        self.judged = True
        """False if the node was Byzantine in a way that may have confused its own core. It may then crash, stall or have any
        state. The strategies against the built-in protocol leave the replica correct, so there it is still judged."""

    @property
    def running(self) -> bool:
        return self.replica is not None

    def has_signed(self, slot: Hashable, statement: bytes, signature: bytes) -> None:
        """Tell the oracles that the node's core or its strategy has signed a statement."""
        for hook in self.world.observers.signed:
            hook(self, slot, statement, signature)

    def handle(self, inputs: list[Input]) -> None:
        raise NotImplementedError

    def pass_to_replica(self, sender: str, message: Any) -> None:
        raise NotImplementedError

    def due(self) -> int:
        raise NotImplementedError

    def die_if_trapped(self, moment: str) -> bool:
        raise NotImplementedError

    def restart_after_disk_error(self) -> None:
        raise NotImplementedError
