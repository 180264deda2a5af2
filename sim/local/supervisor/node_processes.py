"""Starts the processes of a cluster's nodes, watches them, and stops them.

A process that ends by itself is reported and not restarted: a silent restart would hide a bug.
"""

import contextlib
import math
import signal
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import trio

from node.admin.errors import FAILED, ClusterError
from node.system import cores
from sim.faults.throttle import Throttle
from sim.local.folder.layout import LocalClusterFolder, LocalNode, upgrade_config
from sim.local.network.links import Links
from sim.local.process import NodeProcess, now_us
from sim.local.results import Phase, ProcessExit

_ENDS: Final = frozenset({Phase.STOPPED, Phase.EXITED, Phase.DARK})
NEXT: Final[Mapping[Phase, frozenset[Phase]]] = {
    Phase.STOPPED: frozenset({Phase.STARTING, Phase.DARK}),
    Phase.STARTING: _ENDS | {Phase.SERVING, Phase.PAUSED},
    Phase.SERVING: _ENDS | {Phase.PAUSED},
    Phase.PAUSED: _ENDS | {Phase.STARTING, Phase.SERVING},
    Phase.EXITED: frozenset({Phase.STARTING, Phase.DARK}),
    Phase.DARK: frozenset({Phase.STOPPED}),
}
"""Phase -> the phases that may follow it."""


def follows(phase: Phase, now: Phase) -> bool:
    """Whether a node may change from the phase `now` to `phase`. Staying in the same phase is allowed."""
    return phase is now or phase in NEXT[now]


STOP_SECONDS: Final = 5.0
"""How long a node may take to stop after SIGTERM before it is killed."""
READY_SECONDS: Final = 60.0
"""After this time, a node that does not serve yet is reported once."""
TURN_SECONDS: Final = 2.0
"""Longest time that a process waits for other nodes to start first."""
CORES: Final = cores()
_POLL_SECONDS: Final = 0.01
LOG_CHECK_SECONDS: Final = 10.0
"""How often the sizes of the nodes' logs are looked at."""

Command = Callable[[LocalNode], Sequence[str]]
"""Returns the command line of a node's process."""


@dataclass(slots=True, frozen=True)
class NodeFault:
    """An active fault of a process or its disk (`sim.faults.node_faults`)."""

    end: Callable[[], object]
    renew: Callable[[], object] | None = None
    """Called when the process begins to serve, because it resets the faults of its disk while it starts."""


@dataclass(slots=True, kw_only=True)
class Node:
    """A node, and the state of its process if it has one."""

    place: LocalNode
    phase: Phase = Phase.STOPPED
    """Changed by `enter` only."""
    process: NodeProcess | None = None
    ready_at: int | None = None
    """When the process began to serve (`now_us`). None while it does not serve."""
    last_exit: ProcessExit | None = None
    """How the last process ended: exit code, time, last lines of its log and so on. None if none has ended yet."""
    expected: bool = False
    """Whether the supervisor has ended the process on purpose, or is doing so."""
    cuts: int = 0
    """Number of power cuts so far."""
    gone: trio.Event = field(default_factory=trio.Event)
    """Set when the process that was started last has ended."""
    faults: dict[str, NodeFault] = field(default_factory=dict)
    """The active faults of the process, by kind."""
    stopped_by: set[str] = field(default_factory=set)
    """The kinds of faults that keep the process stopped at this moment."""
    throttle: Throttle | None = None
    """The latest one, which may have ended."""

    def end_faults(self) -> None:
        """End all faults, because the process has ended or is about to."""
        while self.faults:
            with contextlib.suppress(OSError):  # its folder may have been removed
                self.faults.popitem()[1].end()

    def stop_for(self, kind: str) -> None:
        """Stop the process on behalf of a fault, until `release`."""
        if self.process is not None:
            self.stopped_by.add(kind)
            self.process.signal_group(signal.SIGSTOP)

    def release(self, kind: str) -> None:
        """End a fault's stop. The process goes on when the stops of all other faults have ended, too."""
        self.stopped_by.discard(kind)
        self.go_on()

    def go_on(self) -> None:
        """Let the process run, unless a fault keeps it stopped."""
        if self.process is not None and not self.stopped_by:
            self.process.signal_group(signal.SIGCONT)

    def enter(self, phase: Phase) -> None:
        """Change the phase. The table `NEXT` contains the allowed changes."""
        assert follows(phase, self.phase), f"{self.place.id} cannot go from {self.phase} to {phase}"
        self.phase = phase

    def running(self) -> NodeProcess:
        """Returns the node's process. Raises ClusterError if it has none."""
        if self.process is None:
            raise ClusterError(f"node {self.place.id} is not running ({self.phase})")
        return self.process


class NodeProcesses:
    """The processes of all nodes. `run` must be running in the background before any other method is called."""

    def __init__(
        self,
        cluster: LocalClusterFolder,
        links: Links,
        command: Command,
        emit: Callable[..., None],
        newest: Command | None = None,
    ) -> None:
        """`emit` is called with every event; see `sim.local.supervisor.supervisor.EventLog`. `command` returns a node's command
        line, and `newest` that of an upgraded node (None: the same)."""
        self.nodes = {place.id: Node(place=place) for place in cluster.nodes}
        self._cluster = cluster
        self._links = links
        self._command = command
        self._newest = newest or command
        self.upgraded: set[str] = set()
        """Nodes that run the newest program."""
        self._emit = emit
        self._nursery: trio.Nursery | None = None
        self._waiting = 0  # number of new processes that are suspended until a core is free

    @property
    def nursery(self) -> trio.Nursery:
        """For tasks that end when the processes are no longer watched."""
        assert self._nursery is not None
        return self._nursery

    def change(self, cluster: LocalClusterFolder) -> list[Node]:
        """Replace the nodes by those of `cluster`. The processes of removed nodes must have ended. Returns the new nodes, which
        do not run yet."""
        self._cluster = cluster
        new = [Node(place=place) for place in cluster.nodes if place.id not in self.nodes]
        for name in [name for name in self.nodes if name not in {place.id for place in cluster.nodes}]:
            del self.nodes[name]
        self.nodes |= {node.place.id: node for node in new}
        return new

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Watch the processes until cancelled. All are killed before this returns."""
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                task_status.started()
                await self._limit_logs()
        finally:
            for node in self.nodes.values():
                if node.process is not None:
                    node.process.kill_and_reap()

    async def _limit_logs(self) -> None:
        while True:
            await trio.sleep(LOG_CHECK_SECONDS)
            for node in self.nodes.values():
                # Until a node is ready, `_await_ready` must see each of its lines.
                if node.process is not None and node.ready_at is not None:
                    with contextlib.suppress(OSError):  # the disk is full, or the user has removed the log
                        node.process.rotate_log()

    def start(self, node: Node) -> NodeProcess:
        """Start the process of a node, without waiting until it serves. Raises ClusterError if the operating system refuses."""
        log = self._cluster.node_folder(node.place.id) / "log.jsonl"
        command = self._newest if node.place.id in self.upgraded else self._command
        try:
            if command is self._newest:
                upgrade_config(self._cluster, node.place.id)
            process = NodeProcess([*self._links.prefix(node.place.id), *command(node.place)], log)
        except OSError as error:
            raise ClusterError(f"node {node.place.id} cannot be started: {error}", FAILED) from None
        node.process, node.ready_at, node.expected = process, None, False
        node.enter(Phase.STARTING)
        node.gone = trio.Event()
        self._emit("spawn", node=node.place.id, domain=node.place.domain, pid=process.pid)
        self.nursery.start_soon(self._watch, node, process)
        self.nursery.start_soon(self._await_ready, node, process)
        if self._starting() > CORES:
            process.signal_group(signal.SIGSTOP)
            self.nursery.start_soon(self._await_turn, node, process)
        return process

    def _starting(self) -> int:
        return sum(node.phase is Phase.STARTING for node in self.nodes.values()) - self._waiting

    async def _await_turn(self, node: Node, process: NodeProcess) -> None:
        """Continue a process that `start` has suspended. Waits until a CPU core is free, but at most `TURN_SECONDS`.

        On separate machines, all nodes would start at the same time. On one machine, a majority is ready earlier if they
        start one after the other.
        """
        self._waiting += 1
        with trio.move_on_after(TURN_SECONDS):
            while self._starting() >= CORES and node.process is process:
                await trio.sleep(_POLL_SECONDS)
        self._waiting -= 1
        if node.process is process and node.phase is Phase.STARTING:
            node.go_on()

    async def _watch(self, node: Node, process: NodeProcess) -> None:
        code = await process.wait()
        at = now_us()
        gone = await process.kill_group()
        node.process, node.ready_at = None, None
        node.end_faults()
        tail = [] if node.expected else process.tail()
        node.last_exit = ProcessExit(code=code, at_us=at, expected=node.expected, tail=tail, all_gone=gone)
        if node.phase is not Phase.DARK:
            node.enter(Phase.STOPPED if node.expected else Phase.EXITED)
        self._emit("exit", node=node.place.id, domain=node.place.domain, pid=process.pid, **node.last_exit.as_json())
        node.gone.set()

    async def _await_ready(self, node: Node, process: NodeProcess) -> None:
        report_at = trio.current_time() + READY_SECONDS
        while not any(line.get("event") == "serving" for line in process.new_lines()):
            await trio.sleep(_POLL_SECONDS)
            if not process.alive:
                return
            if trio.current_time() >= report_at:
                self._emit("not_ready", node=node.place.id, seconds=READY_SECONDS, tail=process.tail())
                report_at = math.inf
        if process.alive:
            node.ready_at = now_us()
            for fault in node.faults.values():
                if fault.renew is not None:
                    with contextlib.suppress(OSError):  # its folder may have been removed
                        fault.renew()
            if node.phase is Phase.STARTING:
                node.enter(Phase.SERVING)
            self._emit("ready", node.ready_at, node=node.place.id, domain=node.place.domain)

    async def settled(self, nodes: Sequence[Node], wait: float) -> None:
        """Wait up to `wait` seconds until none of the nodes is starting."""
        with trio.move_on_after(wait):
            while any(node.phase is Phase.STARTING for node in nodes):
                await trio.sleep(_POLL_SECONDS)

    async def stop(self, nodes: Sequence[Node]) -> list[str]:
        """Send SIGTERM to all of these nodes, then SIGKILL to those still running. Returns the names of the killed ones."""
        for node in nodes:
            node.expected = True
            node.running().signal_group(signal.SIGTERM)
            node.end_faults()  # they would keep it from shutting down in time
            node.go_on()  # it may still wait for its turn to start
        with trio.move_on_after(STOP_SECONDS):
            for node in nodes:
                await node.gone.wait()
        late = [node for node in nodes if node.process is not None]
        await self.kill(late)
        return [node.place.id for node in late]

    async def kill(self, nodes: Sequence[Node]) -> dict[str, int]:
        """Kill the processes of these nodes with SIGKILL, and wait until they have ended. Returns node -> process id."""
        pids = {}
        for node in nodes:
            node.expected = True
            if node.process is not None:
                pids[node.place.id] = node.process.pid
                node.process.signal_group(signal.SIGKILL)
        for node in nodes:
            await node.gone.wait()
        return pids
