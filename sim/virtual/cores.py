"""Runs protocol cores without replicas, on virtual time. It works with any `consensus.core.Core`.

`CoreHost` is one core with its disk. `Driver` gives hosts their inputs and carries out their `Out` in the order that
`consensus.core` requires; a subclass supplies the network and the speed of the disks. `FaultlessDriver` is the driver for
experiments. It is smaller and faster than `sim.virtual.world.World`, and an experiment decides the delay of every single message.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final, Literal

from consensus.core import NEVER, Core, NodeId, Out, Record, SnapshotMeta
from sim.virtual.determinism.timeline import Timeline

type Input = Literal[
    "start", "receive", "timeout", "propose", "read", "persisted", "applied", "snapshot_taken", "snapshot_installed", "resign",
    "rejoin", "disk_space", "change_members",
]  # fmt: skip
"""The methods of a core whose arguments end with the time and an `Out`."""
type Route = Callable[[NodeId, NodeId, Any], int | None]
"""Returns how many microseconds a message takes from its sender to its receiver, or None if it is lost."""


@dataclass(slots=True, eq=False)
class Write:
    """Records on their way to a disk."""

    ticket: int
    records: list[Record]
    replaces: bool
    """Whether they replace the journal, as the records of `Core.state_records` do."""


class CoreHost[C: Core]:
    """A core, its disk, and the messages that wait for the disk. `core` is None while the host is down."""

    def __init__(self, name: NodeId) -> None:
        self.name: Final = name
        self.core: C | None = None
        self.out = Out()
        self.life = 0
        """How often the host was started."""
        self.disk: list[Record] = []
        """The durable records."""
        self.snapshot: SnapshotMeta | None = None
        self.writes: deque[Write] = deque()
        """The writes in progress, oldest first."""
        self.synced = 0
        """The latest ticket that is durable."""
        self.gate: deque[tuple[int, NodeId, Any]] = deque()
        """(ticket, receiver, message): sent when the ticket is durable."""
        self.alarm = NEVER
        """When to check next whether the core's deadline has passed."""

    @property
    def up(self) -> C:
        assert self.core is not None, f"{self.name} is down"
        return self.core

    @property
    def unsynced_bytes(self) -> int:
        return sum(len(data) for write in self.writes for _, data in write.records)

    def boot(self, core: C) -> None:
        """Begin a new life with a core that has recovered, and is not started yet."""
        self.life += 1
        self.core, self.out, self.synced = core, Out(), 0

    def crash(self, kept: int = 0) -> None:
        """Cut the power. The oldest `kept` of the writes in progress survive."""
        for _ in range(kept):
            self.store(self.writes.popleft())
        self.writes.clear()
        self.gate.clear()
        self.core, self.alarm = None, NEVER

    def write(self, records: Iterable[Record], replaces: bool = False) -> Write:
        """Begin a write, under the core's latest ticket."""
        write = Write(self.out.ticket, list(records), replaces)
        self.writes.append(write)
        return write

    def hold(self) -> bool:
        """Keep the messages of `Out.wait` until the latest ticket is durable. Returns False if it is already: they may leave."""
        out = self.out
        if out.ticket <= self.synced:
            return False
        self.gate.extend((out.ticket, receiver, message) for receiver, message in out.wait)
        return True

    def sync(self, write: Write) -> list[tuple[NodeId, Any]]:
        """Make a write in progress durable, and all earlier ones. Returns the messages that have waited for them."""
        while write in self.writes:
            self.store(self.writes.popleft())
        self.synced = write.ticket
        released = []
        while self.gate and self.gate[0][0] <= write.ticket:
            released.append(self.gate.popleft()[1:])
        return released

    def store(self, write: Write) -> None:
        """Put the records of a write on the disk."""
        if write.replaces:
            self.disk = []
        self.disk += write.records


class Driver[H: CoreHost[Any]](ABC):
    """Hosts on a common timeline. Times are in microseconds."""

    def __init__(self, hosts: Iterable[H], timeline: Timeline | None = None) -> None:
        self.hosts = {host.name: host for host in hosts}
        self.timeline = timeline or Timeline()

    @abstractmethod
    def send(self, sender: NodeId, receiver: NodeId, message: Any) -> None:
        """The network. It gives the receiver the input `receive`, later or never."""

    @abstractmethod
    def write_us(self) -> int:
        """Returns how long the next write to a disk takes."""

    @abstractmethod
    def serve(self, host: H) -> None:
        """Handle what `host.out` contains besides records and messages. This must not give the host another input."""

    @property
    def now(self) -> int:
        return self.timeline.now

    def give(self, host: H, method: Input, *arguments: Any) -> Any:
        """Call a method of a host's core, and carry out its output. Returns what the method returns."""
        answer = getattr(host.up, method)(*arguments, self.now, host.out)
        self.carry_out(host)
        return answer

    def carry_out(self, host: H) -> None:
        """Do what a replica does with the output of a core."""
        out = host.out
        if out.records:
            self.write(host, out.records)
        for receiver, message in out.now if host.hold() else (*out.now, *out.wait):
            self.send(host.name, receiver, message)
        self.serve(host)
        out.clear()
        self.set_alarm(host, host.up.deadline)

    def write(self, host: H, records: Iterable[Record], replaces: bool = False) -> None:
        """Write records to a host's disk, after all writes that are in progress."""
        self.timeline.after(self.write_us(), self.finish_write, (host, host.write(records, replaces)))

    def finish_write(self, event: tuple[H, Write]) -> None:
        host, write = event
        if write in host.writes:  # otherwise the power was cut, or a later write was faster
            for receiver, message in host.sync(write):
                self.send(host.name, receiver, message)
            self.give(host, "persisted", write.ticket)

    def set_alarm(self, host: H, when: int) -> None:
        """A later alarm does not replace an earlier one, because a core postpones its deadline with nearly every message."""
        if when < host.alarm:
            host.alarm = when
            self.timeline.at(max(when, self.now), self._ring, (host, when))

    def _ring(self, event: tuple[H, int]) -> None:
        host, alarm = event
        if alarm != host.alarm:
            return  # replaced by an earlier one
        host.alarm = NEVER
        due = self.due(host)
        if due <= self.now:
            self.give(host, "timeout")
        else:
            self.set_alarm(host, due)

    def due(self, host: H) -> int:
        """Returns when a host gets its next timeout."""
        deadline: int = host.up.deadline
        return deadline


class FaultlessDriver(Driver[CoreHost[Core]]):
    """Starts and runs cores that never crash. `sync_us`: how long a write to disk takes.

    `on_commit` is called with the node's name and each committed entry that the node's core hands out. `timeline`: the
    virtual time, if `route` needs it while the cores start.
    """

    def __init__(
        self,
        cores: Mapping[NodeId, Core],
        route: Route,
        sync_us: int,
        on_commit: Callable[[NodeId, bytes], None] = lambda node, entry: None,
        timeline: Timeline | None = None,
    ) -> None:
        super().__init__(map(CoreHost, cores), timeline)
        self._route = route
        self._sync_us = sync_us
        self._on_commit = on_commit
        for name, core in cores.items():
            self.hosts[name].boot(core)
            self.give(self.hosts[name], "start")

    def leader(self) -> NodeId | None:
        """Returns the node that leads in the highest term, if there is one."""
        views = [host.up.observe() for host in self.hosts.values()]
        return max(((view.term, view.node) for view in views if view.role == "leader"), default=(0, None))[1]

    def is_leaderless(self) -> bool:
        """Whether the protocol has no leader, so that every node accepts proposals."""
        return all(host.up.observe().role == "replica" for host in self.hosts.values())

    def propose(self, name: NodeId, payload: tuple[int, bytes]) -> bool:
        """Propose a log entry (kind, payload) at a node. Returns whether its core accepts it."""
        return self.give(self.hosts[name], "propose", [payload]) is None

    def send(self, sender: NodeId, receiver: NodeId, message: Any) -> None:
        """Send a message over the network. `sender` need not have a core in this cluster."""
        delay = self._route(sender, receiver, message)
        if delay is not None and receiver in self.hosts:
            self.deliver_after(delay, sender, receiver, message)

    def deliver_after(self, delay: int, sender: NodeId, receiver: NodeId, message: Any) -> None:
        """Deliver a message in `delay` microseconds, whatever the network does."""
        self.timeline.after(delay, self._deliver, (sender, self.hosts[receiver], message))

    def _deliver(self, event: tuple[NodeId, CoreHost[Core], Any]) -> None:
        sender, host, message = event
        self.give(host, "receive", sender, message)

    def write_us(self) -> int:
        return self._sync_us

    def serve(self, host: CoreHost[Core]) -> None:
        for entry in host.out.committed:
            self._on_commit(host.name, entry)
