"""The supervisor of a local cluster. It starts and stops the nodes' processes, runs the network links, and cuts power.

Power is cut for a whole domain, that is, for all nodes with a common power supply. A cut has three steps, in this order:

1. All links of the domain fall silent (`sim.local.network.relay`). This is the time `cut_at`.
2. Every process of the domain gets SIGKILL. The supervisor waits until all of them have ended.
3. Data that was not durable at that moment may be lost or torn. A seed decides what happens to it (`sim.local.power_loss`).

With a trap, the supervisor first waits (at most `TRAP_SECONDS`) until a node of the domain is between a write and its
fsync, and cuts the power then.

Times are microseconds of CLOCK_MONOTONIC (`sim.local.process.now_us`), so they can be compared between processes of one
machine."""

import contextlib
import json
import random
import secrets
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, TextIO

import trio

from node.admin.errors import FAILED, ClusterError
from node.admin.folder import BATTERY
from node.disk import DiskError
from node.io.schema import Reader, shown
from sim.faults import node_faults
from sim.faults.catalogue import IN_SCENARIOS, cuts_links
from sim.faults.fault_keys import FaultKeys
from sim.local import results
from sim.local.folder.layout import LocalClusterFolder, load
from sim.local.network.links import Links, LinksError, Pair, total
from sim.local.network.relay import Relay
from sim.local.power_loss import Disks, damage_journal, declare_disk_lost, erase_disk
from sim.local.process import now_us
from sim.local.results import Phase
from sim.local.supervisor.node_faults import BEGIN, Victim
from sim.local.supervisor.node_processes import Command, Node, NodeProcesses
from sim.scenario.scenario import ALL
from sim.virtual.hosts.disk.unsynced_bytes import PowerLoss

TRAP_SECONDS: Final = 0.3
_ELECTION_SECONDS: Final = 0.5
_TRAP_POLL_SECONDS: Final = 0.001

PARTITION: Final = "partition"
"""Cause of silence for a domain that is cut off from the network but still has power."""
_BACKLOG: Final = 4096
"""Number of unread events after which a watcher is disconnected."""


class EventLog:
    """Writes each event as a line of JSON."""

    def __init__(self, file: TextIO | None) -> None:
        """`file`: where to write the events. With None, only watchers get them."""
        self._file = file
        self._watchers: dict[trio.MemorySendChannel[dict[str, Any]], None] = {}

    def emit(self, event: str, at: int | None = None, **fields: Any) -> None:
        """Record an event that happened now, or at the time `at` in microseconds (`now_us`)."""
        record = {"event": event, "at_us": now_us() if at is None else at, **fields}
        if self._file is not None:
            with contextlib.suppress(OSError):  # on a full disk, lose events but keep the cluster running
                self._file.write(json.dumps(record) + "\n")
                self._file.flush()
        for channel in list(self._watchers):
            try:
                channel.send_nowait(record)
            except trio.WouldBlock, trio.BrokenResourceError:
                channel.close()
                del self._watchers[channel]

    def subscribe(self) -> trio.MemoryReceiveChannel[dict[str, Any]]:
        """Returns a channel of all events from now on. It is closed if the reader is `_BACKLOG` events behind."""
        send, receive = trio.open_memory_channel[dict[str, Any]](_BACKLOG)
        self._watchers[send] = None
        return receive


class LinkFaults:
    """Starts and ends faults on the links of one cluster. The caller gives each fault a label, and ends it with this label.
    Effects are counted by label. Each operation raises ClusterError if it fails."""

    def __init__(self, links: Links, emit: Callable[..., None]) -> None:
        """`emit` is called with every event; see `EventLog`."""
        self._links = links
        self._emit = emit
        self.active: dict[str, results.LinkFault] = {}
        """The active faults, by their labels."""

    async def begin_on_links(
        self, label: str, pairs: Sequence[Sequence[str]], kind: str, keys: Mapping[str, Any], seed: int = 0
    ) -> results.LinkFaultBegun:
        """Begin a fault in the directions (sender, receiver), until `heal`. `keys`: those of `FaultKeys` that it has."""
        if kind not in IN_SCENARIOS or not IN_SCENARIOS[kind].hits_links:
            raise ClusterError(f"this supervisor knows no fault of links {shown(kind)}")
        if label in self.active:
            raise ClusterError(f"fault {label!r} is already active; `heal` it first")
        if not pairs:
            raise ClusterError(f"fault {label!r} names no direction")
        try:
            if cuts_links(kind):
                at = self._links.block(label, _pairs(pairs))
            else:
                at = self._links.slow_down(label, _pairs(pairs), kind, _read_keys(keys), seed)
        except (ValueError, LinksError) as error:
            raise ClusterError(str(error)) from None
        self.active[label] = results.LinkFault(kind, _pairs(pairs))
        self._emit(kind, at, label=label, pairs=[list(pair) for pair in pairs])
        return results.LinkFaultBegun(label=label, laid_at=at)

    async def partition(self, label: str, pairs: Sequence[Sequence[str]]) -> results.LinkFaultBegun:
        """Block the directions (sender, receiver) until `heal`."""
        return await self.begin_on_links(label, pairs, "partition", {})

    async def heal(self, label: str) -> results.LinkFaultEnded:
        """End a fault and return its effects."""
        if label not in self.active:
            raise ClusterError(f"no fault {label!r} is active; active faults: {', '.join(self.active) or 'none'}")
        kind = self.active.pop(label).kind
        try:
            at = self._links.lift(label)
        except LinksError as error:
            raise ClusterError(str(error), FAILED) from None
        result = results.LinkFaultEnded(label=label, kind=kind, healed_at=at, **vars(self._counts(label)))
        self._emit("heal", at, **result.as_json())
        return result

    async def faults(self, labels: Sequence[str]) -> dict[str, results.LinkFaultCounts]:
        """Return the effects of active or ended faults. They can still grow after the end of a fault, because the connections
        that it broke go on losing bytes."""
        return {label: self._counts(label) for label in labels}

    def _counts(self, label: str) -> results.LinkFaultCounts:
        by_direction = self._links.fault_counters(label)
        return results.LinkFaultCounts(
            counts=total(by_direction).as_json(),
            by_direction=[
                {"sender": a, "receiver": b, **counters.as_json()}
                for (a, b), counters in sorted(by_direction.items())
                if counters.as_json()
            ],
        )


def _pairs(pairs: Sequence[Sequence[str]]) -> list[Pair]:
    for pair in pairs:
        if len(pair) != 2 or not all(isinstance(end, str) for end in pair):
            raise ValueError(f"{pair!r} is not a direction; write [sender, receiver]")
    return [(pair[0], pair[1]) for pair in pairs]


def _read_keys(keys: Mapping[str, Any]) -> FaultKeys:
    """Raises ClusterError if a request has keys that a scenario could not have."""
    reader = Reader(json=True)
    found = reader.read(FaultKeys, keys)
    if reader.problems:
        raise ClusterError(reader.summary())
    return found


class Supervisor:
    """Operations on a running cluster. Each raises ClusterError if it fails."""

    def __init__(
        self, cluster: LocalClusterFolder, command: Command, disks: Disks, events: TextIO | None = None,
        links: Links | None = None, newest: Command | None = None,
    ) -> None:  # fmt: skip
        """`command`: returns a node's command line. `disks`: simulates what a power cut does to disks. `events`: file for the
        events. `links`: the links between the nodes; None creates a relay. `newest`: returns the command line of a node after
        `upgrade`; None: as before."""
        self.cluster = cluster
        self.links: Links = links or Relay(
            cluster.relay_links(), {place.id: place.domain for place in cluster.nodes}, further_accounts=cluster.http_accounts
        )
        self.events = EventLog(events)
        self._emit = self.events.emit
        self.faults = LinkFaults(self.links, self._emit)
        self.stopping = trio.Event()
        self._processes = NodeProcesses(cluster, self.links, command, self._emit, newest)
        self.nodes = self._processes.nodes
        self._disks = disks
        self._started_at = now_us()
        self._dark: dict[str, int] = {}
        """Domain without power -> when it was cut."""
        self._locks = {domain: trio.Lock() for domain in cluster.domains}

    # Running the cluster

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the links and watch the processes until cancelled. Nodes run only after `start_all`. All are killed before
        this returns."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self.links.run)
            await nursery.start(self._processes.run)
            task_status.started()

    def start_all(self) -> None:
        """Start every node."""
        for node in self.nodes.values():
            self._processes.start(node)

    def _node(self, name: str) -> Node:
        return self.nodes[self.cluster.node(name).id]

    def _nodes_of(self, domain: str) -> list[Node]:
        return [self.nodes[place.id] for place in self.cluster.of_domain(domain)]

    @contextlib.asynccontextmanager
    async def _locked(self, domain: str) -> AsyncIterator[None]:
        """Hold the lock of a domain, or, with `ALL`, of all domains. List nodes only inside the `async with` block: while this
        waits, `reload` may change them. Raises ClusterError if there is no such domain."""
        if domain != ALL:
            self._nodes_of(domain)
        async with contextlib.AsyncExitStack() as held:
            for name in sorted(self._locks) if domain == ALL else [domain]:  # always in this order, to avoid deadlocks
                await held.enter_async_context(self._locks[name])
            if domain != ALL:
                self._nodes_of(domain)  # `reload` may have removed it meanwhile
            yield

    async def start(self, node: str, wait: float = 0.0) -> results.NodeStarted:
        """Start a stopped node, and wait up to `wait` seconds until it serves. Raises ClusterError if it ends instead."""
        async with self._locks[self._node(node).place.domain]:
            self._refuse_if_stopping()
            state = self._node(node)  # `reload` may have removed it meanwhile
            if state.process is not None:
                raise ClusterError(f"node {node} is already running (pid {state.process.pid})")
            if state.place.domain in self._dark:
                raise ClusterError(f"node {node}: domain {state.place.domain} has no power; `restore {state.place.domain}` first")
            process = self._processes.start(state)
        await self._processes.settled([state], wait)
        if state.phase is Phase.EXITED and state.last_exit is not None:
            raise ClusterError(f"node {node} {state.last_exit.describe()}", FAILED)
        return results.NodeStarted(node=node, pid=process.pid, started_at=process.started_at, ready_at=state.ready_at)

    async def stop(self, node: str) -> results.NodeStopped:
        """Stop a node with SIGTERM, or with SIGKILL if it does not stop in time."""
        state = self._node(node)
        async with self._locks[state.place.domain]:
            killed = await self._processes.stop([state])
            return results.NodeStopped(node=node, killed=bool(killed), exit=state.last_exit)

    async def upgrade(self, node: str) -> results.NodeStarted:
        """Stop a node with SIGTERM, and start it with the newest program."""
        await self.stop(node)
        self._processes.upgraded.add(node)
        return await self.start(node)

    async def kill(self, node: str) -> results.NodeKilled:
        """Kill a node's process with SIGKILL. This is a crash, not a power cut: the kernel closes its connections and keeps
        its writes."""
        state = self._node(node)
        async with self._locks[state.place.domain]:
            pid, at = state.running().pid, now_us()
            await self._processes.kill([state])
            return results.NodeKilled(node=node, pid=pid, killed_at=at)

    # Faults of running nodes

    async def begin_on_node(
        self, node: str, kind: str, keys: Mapping[str, Any], quiet: bool = False
    ) -> results.NodeFaultSwitched:
        """Begin a fault of a running node. `keys`: those of `FaultKeys` that it has. `quiet`: emit no event."""
        _require_node_fault(kind)
        state, fault_keys = self._node(node), _read_keys(keys)
        async with self._locks[state.place.domain]:
            self._refuse_if_stopping()
            state.running()
            node_faults.require_inactive(node, kind, state.faults)
            marks_folder = self._durability_record(state)
            victim = Victim(node=state, disks=self._disks, marks_folder=marks_folder, nursery=self._processes.nursery)
            state.faults[kind] = await BEGIN[kind](victim, fault_keys)
            event, fields = node_faults.first_event(kind, fault_keys)
            return self._switched(state, event, fields, quiet)

    async def end_on_node(self, node: str, kind: str, quiet: bool = False) -> results.NodeFaultSwitched:
        """End a fault of a running node. `quiet`: emit no event."""
        _require_node_fault(kind)
        state = self._node(node)
        async with self._locks[state.place.domain]:
            node_faults.require_active(node, kind, state.faults, running=state.process is not None)
            state.faults.pop(kind).end()
            return self._switched(state, node_faults.last_event(kind), {}, quiet)

    def _switched(self, node: Node, event: str, fields: Mapping[str, Any], quiet: bool) -> results.NodeFaultSwitched:
        at = now_us()
        if not quiet:
            self._emit(event, at, node=node.place.id, domain=node.place.domain, **fields)
        return results.NodeFaultSwitched(node=node.place.id, at=at)

    async def pause(self, node: str, quiet: bool = False) -> results.NodePaused:
        """Stop a node's process with SIGSTOP. Its connections stay open but silent, and its clock continues."""
        begun = await self.begin_on_node(node, "pause", {}, quiet)
        return results.NodePaused(node=node, pid=self._node(node).running().pid, paused_at=begun.at)

    async def resume(self, node: str, quiet: bool = False) -> results.NodeResumed:
        """Continue a paused node."""
        return results.NodeResumed(node=node, resumed_at=(await self.end_on_node(node, "pause", quiet)).at)

    async def throttled(self, node: str) -> results.TimeTaken:
        """Return for how long the latest `throttle` has stopped a node."""
        throttle = self._node(node).throttle
        return results.TimeTaken(node=node, taken_us=0 if throttle is None else throttle.taken_us)

    # Disks

    async def damage(self, node: str, seed: int) -> results.DiskDamaged:
        """Change a bit in the journal of a stopped node. `seed` decides which one."""
        data = self._stopped(node)
        try:
            name, offset = await trio.to_thread.run_sync(damage_journal, data, random.Random(f"{seed}/{node}"))
        except ValueError as error:
            raise ClusterError(str(error), FAILED) from None
        self._emit("damage", node=node, file=name, offset=offset)
        return results.DiskDamaged(node=node, file=name, offset=offset)

    async def erase(self, node: str, seed: int = 0) -> results.DiskGivenUp:
        """Delete all files in the data folder of a stopped node, which then refuses to start. `seed` is ignored."""
        erase_disk(self._stopped(node), self._durability_record(self._node(node)))
        self._emit("erase", node=node)
        return results.DiskGivenUp(node=node)

    async def declare_lost(self, node: str) -> results.DiskGivenUp:
        """Note in the data folder of a stopped BFT member that its disk was lost or restored. It rejoins at its next start."""
        state = self._node(node)
        async with self._locks[state.place.domain]:  # so that neither a start nor a power cut uses the folder meanwhile
            try:
                await trio.to_thread.run_sync(declare_disk_lost, self._stopped(node), self._durability_record(state))
            except DiskError as error:
                raise ClusterError(f"node {node}: {error}", FAILED) from None
        self._emit("declare_lost", node=node)
        return results.DiskGivenUp(node=node)

    def _stopped(self, node: str) -> Path:
        """Return the data folder of a node. Raises ClusterError if its process runs."""
        state = self._node(node)
        if state.process is not None:
            raise ClusterError(f"node {node} is running; `kill {node}` first")
        return self.cluster.node_folder(node) / "data"

    def _refuse_if_stopping(self) -> None:
        if self.stopping.is_set():
            raise ClusterError("the cluster is being stopped", FAILED)

    # Power

    async def cut(self, domain: str, trap: bool = False, seed: int | None = None, at_once: bool = False) -> results.PowerCut:
        """Cut the power of one domain, or, with `ALL`, of all domains at once. `trap`: see the module docstring. `seed` decides
        what happens to unsynced bytes; None: a random seed. `at_once`: do not wait for an election before the disks are changed.
        Returns the losses and other counts."""
        async with self._locked(domain):
            self._refuse_if_stopping()
            named = self.cluster.domains if domain == ALL else (domain,)
            domains = [name for name in named if name not in self._dark]
            if not domains:
                raise ClusterError(f"domain {named[0]} already has no power; `restore {domain}` first")
            nodes = [*self._nodes_of(name) for name in domains]
            seed = secrets.randbits(32) if seed is None else seed
            running = [node for node in nodes if node.process is not None]
            if trap:
                await self._await_trap(running)
            dropped_before = sum(map(self.links.dropped, domains))
            for name in domains:
                self._dark[name] = self.links.silence(name)
            for node in nodes:
                node.enter(Phase.DARK)
                node.cuts += 1
            pids = await self._processes.kill(running)
            dead_at = now_us()
            # The other nodes now elect a leader over links that run in this process. Do no heavy work in the meantime.
            await trio.sleep(0 if at_once else _ELECTION_SECONDS)
            # Check again after the processes have ended: a node may have entered the trap at the last moment.
            held = self._held(running) if trap else []
            losses = {}
            for node in nodes:
                if node.place.id in pids:
                    _require_no_process(node)
                # The first node that was in the trap certainly loses its unsynced bytes. For the others it is random.
                losses[node.place.id] = await self._lose_power(node, seed, sure=node.place.id in held[:1])
            result = results.PowerCut(
                domain=domain,
                cut_at=self._dark[domains[0]],
                dead_at=dead_at,
                seed=seed,
                pids=pids,
                trap=trap,
                held=held,
                losses=losses,
                relay_bytes_dropped=sum(map(self.links.dropped, domains)) - dropped_before,
            )
            self._emit("cut", result.cut_at, **result.as_json())
            return result

    async def _await_trap(self, nodes: Sequence[Node]) -> None:
        """Wait until a node is between a write and its fsync, for at most `TRAP_SECONDS`."""
        for node in nodes:
            self._disks.arm_trap(self._durability_record(node))
        with trio.move_on_after(TRAP_SECONDS):
            while not self._held(nodes):
                await trio.sleep(_TRAP_POLL_SECONDS)

    def _held(self, nodes: Sequence[Node]) -> list[str]:
        return [node.place.id for node in nodes if self._disks.is_held(self._durability_record(node))]

    def _durability_record(self, node: Node) -> Path:
        return self.cluster.node_folder(node.place.id) / "platter"

    async def _lose_power(self, node: Node, seed: int, sure: bool) -> PowerLoss:
        data = self.cluster.node_folder(node.place.id) / "data"
        rng = random.Random(f"{seed}/{node.place.id}/{node.cuts}")
        return await trio.to_thread.run_sync(self._disks.cut_power, data, self._durability_record(node), rng, sure)

    async def restore(self, domain: str, wait: float = 0.0) -> results.PowerRestored:
        """Restore the power of one domain, or, with `ALL`, of all domains without power, and start their nodes.
        With `wait`, waits up to that many seconds until each node serves or has ended. In the result, `ended` says how
        nodes ended, and `dark_us` is the longest time without power."""
        domains = [name for name in self.cluster.domains if name in self._dark] if domain == ALL else [domain]
        if not domains:
            raise ClusterError("every domain has power; nothing to restore")
        nodes = [*self._nodes_of(name) for name in domains]
        pids: dict[str, int] = {}
        restore_times: list[int] = []
        dark_times: list[int] = []
        for name in domains:
            async with self._locks[name]:
                self._refuse_if_stopping()
                if name not in self._dark:
                    hint = f"; its network is cut: `unsilence {name}`" if self._partitioned(name) else ""
                    raise ClusterError(f"domain {name} has power; nothing to restore{hint}")
                restore_times.append(self.links.restore(name))
                dark_times.append(restore_times[-1] - self._dark.pop(name))
                for node in self._nodes_of(name):
                    node.enter(Phase.STOPPED)
                self._emit("restore", restore_times[-1], domain=name, dark_us=dark_times[-1])
                pids |= {node.place.id: self._processes.start(node).pid for node in self._nodes_of(name)}
        await self._processes.settled(nodes, wait)
        return results.PowerRestored(
            domain=domain,
            restored_at=restore_times[0],
            dark_us=max(dark_times),
            pids=pids,
            ready_at={node.place.id: node.ready_at for node in nodes},
            ended={
                node.place.id: node.last_exit.describe()
                for node in nodes
                if node.phase is Phase.EXITED and node.last_exit is not None
            },
        )

    async def reload(self, wait: float = 0.0) -> results.FolderReloaded:
        """Read the cluster's folder again. Start the nodes that are new there, and stop those that are gone. The links must be a
        `Relay`. With `wait`, waits up to that many seconds until the new nodes serve. If some have ended instead, `ended` in the
        result says how. Raises ClusterError if the domain of a new node has no power or no network; nothing has changed then."""
        assert isinstance(self.links, Relay)
        cluster = load(self.cluster.folder)
        for domain in cluster.domains:  # before waiting, so that whoever waits for all locks behind this gets the new ones, too
            self._locks.setdefault(domain, trio.Lock())
        async with self._locked(ALL):
            self._refuse_if_stopping()
            for place in cluster.nodes:
                if place.id not in self.nodes:
                    self._refuse_if_unreachable(place.domain)
            places = {place.id: place.domain for place in cluster.nodes}
            gone = [node for name, node in self.nodes.items() if name not in places]
            await self._processes.stop([node for node in gone if node.process is not None])
            self.links.change(cluster.relay_links(), places)
            for domain in set(self.cluster.domains) - set(cluster.domains):  # a later domain of this name begins without faults
                self._dark.pop(domain, None)
                self.links.restore(domain)
                self.links.restore(domain, PARTITION)
            self.cluster = cluster
            new = self._processes.change(cluster)
            for node in new:
                self._processes.start(node)
        await self._processes.settled(new, wait)
        added, removed = [node.place.id for node in new], [node.place.id for node in gone]
        self._emit("members", added=added, removed=removed)
        failed = {node.place.id: node.last_exit.describe() for node in new if node.last_exit is not None}
        return results.FolderReloaded(added=added, removed=removed, ended=failed)

    def _refuse_if_unreachable(self, domain: str) -> None:
        if domain in self._dark:
            raise ClusterError(f"domain {domain} has no power; `restore {domain}` first, or give another --domain")
        if domain in self.cluster.domains and self._partitioned(domain):
            raise ClusterError(f"domain {domain} has no network; `unsilence {domain}` first, or give another --domain")

    async def battery(self, domain: str, on: bool) -> results.BatterySwitched:
        """Tell the nodes of a domain, or of all with `ALL`, whether they run on battery."""
        nodes = list(self.nodes.values()) if domain == ALL else self._nodes_of(domain)
        for node in nodes:
            flag = self.cluster.node_folder(node.place.id) / BATTERY
            if on:
                flag.touch()
            else:
                flag.unlink(missing_ok=True)
        at = now_us()
        self._emit("battery", at, domain=domain, on=on)
        return results.BatterySwitched(at=at)

    async def silence(self, domain: str) -> results.SilenceResult:
        """Cut a domain's network: its nodes can reach neither other domains, nor clients, nor each other. They keep their
        power."""
        async with self._locked(domain):
            if self._partitioned(domain):
                raise ClusterError(f"domain {domain} is already cut off from the network; `unsilence {domain}` first")
            at = self.links.silence(domain, PARTITION)
            self._emit("silence", at, domain=domain)
            return results.SilenceResult(domain=domain, silenced_at=at)

    async def unsilence(self, domain: str) -> results.UnsilenceResult:
        """Undo `silence`. Old connections stay dead."""
        async with self._locked(domain):
            if not self._partitioned(domain):
                hint = f"; it has no power: `restore {domain}`" if domain in self._dark else ""
                raise ClusterError(f"domain {domain} is not cut off from the network{hint}")
            at = self.links.restore(domain, PARTITION)
            self._emit("unsilence", at, domain=domain)
            return results.UnsilenceResult(domain=domain, unsilenced_at=at)

    def _partitioned(self, domain: str) -> bool:
        return self.links.is_silent(domain, PARTITION)

    # The whole cluster

    async def status(self, links: bool = False) -> results.ClusterStatus:
        """Return the state of all domains and nodes. With `links`, the result also contains the counts of the links."""
        return results.ClusterStatus(
            cluster=self.cluster.cluster,
            machine=self.cluster.machine,
            started_at=self._started_at,
            now=now_us(),
            domains={domain: self._describe_domain(domain) for domain in self.cluster.domains},
            nodes={name: self._describe(node) for name, node in self.nodes.items()},
            faults=dict(self.faults.active),
            links=self.links.describe() if links else None,
        )

    def _describe_domain(self, domain: str) -> results.DomainStatus:
        return results.DomainStatus(
            power="dark" if domain in self._dark else "lit",
            since=self._dark.get(domain),
            silenced=self._partitioned(domain),
            nodes=[place.id for place in self.cluster.of_domain(domain)],
        )

    def _describe(self, node: Node) -> results.NodeStatus:
        process = node.process
        return results.NodeStatus(
            domain=node.place.domain,
            power="dark" if node.place.domain in self._dark else "lit",
            phase=node.phase,
            pid=None if process is None else process.pid,
            started_at=None if process is None else process.started_at,
            ready_at=node.ready_at,
            cuts=node.cuts,
            last_exit=node.last_exit,
            faults=node_faults.in_order(node.faults),
        )

    async def down(self) -> results.ClusterStopped:
        """Stop all nodes for good. Nodes that do not stop in time are killed. Afterwards, the caller ends the supervisor."""
        self._refuse_if_stopping()
        self.stopping.set()
        pids = [node.process.pid for node in self.nodes.values() if node.process is not None]
        async with self._locked(ALL):  # waits for a running cut or restore; no other one can begin
            killed = await self._processes.stop([node for node in self.nodes.values() if node.process is not None])
        exits = {name: node.last_exit.code for name, node in self.nodes.items() if node.last_exit}
        self._emit("down", killed=killed)
        return results.ClusterStopped(pids=pids, killed=killed, exit_codes=exits)


def _require_node_fault(kind: str) -> None:
    if kind not in BEGIN:
        raise ClusterError(f"this supervisor knows no fault of a running node {shown(kind)}")


def _require_no_process(node: Node) -> None:
    """Raises ClusterError if a process of a killed node is still there."""
    if node.last_exit is not None and not node.last_exit.all_gone:
        raise ClusterError(
            f"domain {node.place.domain} has no power, but a process of node {node.place.id} could not be killed; "
            "its disk was not changed",
            FAILED,
        )
