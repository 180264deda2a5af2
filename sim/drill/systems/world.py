"""The world of a drill whose nodes run another program. Where the machine allows it, each node has a network namespace and an
ext4 of its own."""

import contextlib
import math
import os
import socket
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final

import trio

from node import escape
from node.admin.errors import ClusterError
from node.io import private_files
from sim import system_calls
from sim.check.records import FailoverRecord, WorldRecord
from sim.check.verdict import SystemJson
from sim.drill.systems.file_damage import damage_file
from sim.drill.systems.plan import Subject
from sim.faults.catalogue import cuts_links
from sim.faults.effects import CutEffects, LinkEffects
from sim.faults.fault_keys import FaultKeys
from sim.faults.node_faults import first_event, last_event
from sim.faults.throttle import Throttle
from sim.foreign import sandbox
from sim.foreign.cut_disk import CutDisk, cut_power
from sim.foreign.sandbox import Program
from sim.local.folder import ports
from sim.local.folder.layout import NAMESPACES
from sim.local.network import namespaces
from sim.local.network.links import OUTSIDE, Pair, total
from sim.local.process import now_us
from sim.scenario.scenario import ALL, Scenario, ScenarioError
from sim.systems.system import PORTS, Command, Node, declares_own_copy, offers

LOOPBACK: Final = "loopback"
"""`World.links` of nodes that share the machine's network."""
INSTALL_S: Final = 120.0
"""Time limit of each command of `System.install` and `System.follow`."""
_HOSTS: Final = Path("/etc/hosts")


@dataclass(slots=True, frozen=True)
class SystemMember:
    """Implements `sim.drill.world.DrillNode`."""

    id: str
    domain: str
    lies: str = ""


class SystemDrillWorld:
    """Implements `sim.drill.world.DrillWorld` and some of the abilities there. It runs within a `with` block, which leaves
    nothing behind but the nodes' logs in the run's folder. Entering raises ClusterError, LinksError or OSError."""

    def __init__(self, subject: Subject, scenario: Scenario, folder: Path) -> None:
        self.subject = subject
        self.links = LOOPBACK if subject.no_network else NAMESPACES
        self.now = now_us
        self.begin_us = now_us()
        self.nodes = [SystemMember(name, domain) for name, domain in scenario.cluster.domain_of.items()]
        self.places: Sequence[Node] = ()
        """The nodes, as the system knows them."""
        self.started_us: dict[str, int] = {}
        """Node that has a process -> when that was started."""
        self.ended: dict[str, str] = {}
        """Node whose latest process has ended by itself -> how."""
        self.damaged: set[str] = set()
        """Nodes whose files were damaged. They may end or stop serving, which is better than to serve wrong data."""
        self.to_follow: dict[str, Node] = {}
        """Node that is not started before `follow` has made it a replica -> its leader."""
        self.failovers: list[FailoverRecord] = []
        """Filled by `SystemFailovers`, for run.json."""
        self._logs = folder.absolute() / "logs"
        self._domains = scenario.cluster.domain_of
        self._slowable = any(fault.entry.holds_up_syncs for fault in scenario.faults)
        self._network = None if subject.no_network else namespaces.NamespaceLinks(self._domains)
        self._disks: dict[str, CutDisk] = {}
        self._programs: dict[str, Program] = {}
        self._dark: dict[str, list[str]] = {}
        """Domain without power -> all domains of the same cut."""
        self._restored_us: dict[str, int] = {}
        self._throttles: dict[str, Throttle] = {}
        """The latest one of each node."""
        self._prepared = False
        self._events, self._received = trio.open_memory_channel[dict[str, Any]](math.inf)

    def __enter__(self) -> SystemDrillWorld:
        system = self.subject.system
        self._version = str(self._ask("version", system.version))
        private_files.make_folder(self._logs, exist_ok=False)
        with contextlib.ExitStack() as stack:
            scratch = stack.enter_context(sandbox.scratch())
            if self._network is not None:
                stack.callback(self._network.remove)
                self._network.build()
                for member in self.nodes:
                    self._network.keep_no_closed_connections(member.id)
                stack.enter_context(_known_by_name([member.id for member in self.nodes], scratch))
            first = ports.find_row(PORTS * len(self.nodes))
            self.places = tuple(self._place(number, first, scratch, stack) for number in range(1, len(self.nodes) + 1))
            stack.callback(lambda: cut_power(self._programs.values(), self._disks.values()))
            # Not trio's threads, which may be older than this process's namespaces. A single one keeps the operations in order.
            self._worker = stack.enter_context(ThreadPoolExecutor(1))
            for node in self.places:
                self._install(node)
            self.begin_us = now_us()
            if offers(system, "follow"):
                self.to_follow = {node.name: self.places[0] for node in self.places[1:]}
            for node in self.places:
                if node.name not in self.to_follow:
                    self._launch(node)
                    self.started_us[node.name] = self.begin_us
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def _place(self, number: int, first_port: int, scratch: Path, stack: contextlib.ExitStack) -> Node:
        home, port = scratch / f"n{number}", first_port + (number - 1) * PORTS
        host = ports.HOST if self._network is None else namespaces.address(number)
        node = Node(number, host, tuple(range(port, port + PORTS)), home / "disk" / "data", home / "config")
        home.mkdir(private_files.FOLDER_MODE)  # others may be able to enter `scratch`
        node.config.mkdir()
        if not self.subject.no_loss or self._slowable:
            self._disks[node.name] = stack.enter_context(CutDisk(node.data.parent, self._slowable))
        node.data.mkdir(0o700, parents=True)
        sandbox.give(home)
        return node

    def _ask[T](self, method: str, call: Callable[[], T]) -> T:
        try:
            return call()
        except (Exception, SystemExit) as error:
            raise ClusterError(f"{type(self.subject.system).__name__}.{method}: {type(error).__name__}: {error}") from error

    def _options(self, node: Node) -> dict[str, Any]:
        sandbox.give(node.config)  # the system may have written files there
        network = None if self._network is None else self._network.path(node.name)
        return {"log": self._logs / f"{node.name}.log", "network": network, "reach": [node.data, node.config]}

    def _install(self, node: Node) -> None:
        self._run_step("install", node, partial(self.subject.system.install, node, self.places))

    def _run_step(self, method: str, node: Node, step: Callable[[], Sequence[Command]]) -> None:
        """Run the commands that a method of the system returns for a node. Raises ClusterError."""
        commands = self._ask(method, lambda: [_words(one) for one in step()])
        sandbox.give(node.data)
        for command in commands:
            code, tail = sandbox.run_to_end(command, seconds=INSTALL_S, **self._options(node))
            if code != 0:
                how = f"did not end within {INSTALL_S:g} s" if code is None else f"ended with code {code}"
                output = _one_line(tail) or "it printed nothing"
                raise ClusterError(f"{self.subject.name}: `{method}` of {node.name}: {command[0]} {how}: {output}")

    def _launch(self, node: Node) -> None:
        command = self._ask("command", lambda: _words(self.subject.system.command(node, self.places)))
        self._programs[node.name] = Program(command, **self._options(node))

    async def _do[T](self, action: Callable[[], T]) -> T:
        """Carry out a blocking action, while the clients go on."""
        return await trio.to_thread.run_sync(self._worker.submit(action).result)

    def _emit(self, event: str, at: int, **values: object) -> int:
        self._events.send_nowait({"t": at, "event": event, **values})
        return at

    def run(self, program: Callable[[], Awaitable[None]]) -> None:
        """Run a trio program. It and the threads that it starts are in the clients' network."""
        with contextlib.ExitStack() as inside:
            if self._network is not None:
                inside.enter_context(namespaces.entered(self._network.path(OUTSIDE)))
            inside.enter_context(_without_proxies())
            trio.run(program)

    @contextlib.asynccontextmanager
    async def watching(self) -> AsyncIterator[AsyncIterable[dict[str, Any]]]:
        """Provide the events of nodes and links."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self._watch_processes)
            yield self._received
            nursery.cancel_scope.cancel()

    async def _watch_processes(self) -> None:
        while True:
            for node in list(self.started_us):
                # A node that was started while a cut waited for its turn is ended by that cut.
                if self._domains[node] not in self._dark and (code := self._programs[node].poll()) is not None:
                    del self.started_us[node]
                    self.ended[node] = f"ended with code {code}"
                    expected = not self._prepared or node in self.damaged
                    self._emit("exit", now_us(), node=node, code=code, expected=expected, tail=self._tail(node, 2))
            await trio.sleep(0.05)

    def _tail(self, node: str, lines: int) -> list[str]:
        return [escape.one_line(line[:300]) for line in self._programs[node].tail(lines)]

    @property
    def will_not_recover(self) -> bool:
        """Whether waiting is in vain: a process with intact files has ended by itself, or no majority has a process."""
        return bool(self.ended.keys() - self.damaged) or 2 * len(self.ended) >= len(self.nodes)

    def log_end(self, node: str) -> str:
        """Describe the end of a node's log."""
        if node not in self._programs:
            return "it was not started"
        tail, log = self._tail(node, 5), self._programs[node].log
        return f"{log} ends with: {_one_line(tail)}" if tail else f"it wrote nothing to {log}"

    async def sync(self) -> None:
        """Make durable what the nodes have written before the load."""
        for disk in self._disks.values():
            await self._do(disk.sync)
        self._prepared = True

    def parent_pids(self) -> Sequence[int]:
        """Return the ids of the keepers of the nodes that run."""
        return [self._programs[node].keeper_pid for node in self.started_us]

    def data_folders(self) -> Mapping[str, str]:
        """Return an empty path for each node: the disks are not kept."""
        return dict.fromkeys(self._domains, "")

    def facts(self) -> WorldRecord:
        """Return what was tested, for run.json."""
        subject, system = self.subject, self.subject.system
        about = SystemJson(
            name=subject.name, version=self._version, settings=system.settings, promise=system.promise,
            durable=bool(system.durable), linearizable=bool(system.linearizable), no_loss=subject.no_loss,
            time_limits=list(subject.time_limits), reads_own_copy=declares_own_copy(system),
            recovery_s=system.recovery_s, stale_reads_allowed=subject.allow_stale_reads,
        )  # fmt: skip
        return {"system": about, "protocol": subject.name, "failovers": self.failovers}

    # Power

    async def cut(self, domain: str, trap: bool, seed: int) -> CutEffects:
        """The links fall silent first: a machine without power cannot close its connections."""
        names = [node for node, at in self._domains.items() if domain in (at, ALL) and at not in self._dark]
        if not names:
            raise ClusterError(f"domain {domain} has no power already")
        domains = list(dict.fromkeys(self._domains[node] for node in names))
        self._dark |= dict.fromkeys(domains, domains)
        for node in names:
            self.started_us.pop(node, None)
            self._end_throttle(node)

        def cut() -> int:
            # With all domains, no node is left to notice. Silence would only give the last ones time to sync.
            if self._network is not None and domain != ALL:
                self._network.silence(domain)
            at, drop = now_us(), not self.subject.no_loss
            programs = [self._programs[node] for node in names]
            if self._slowable and not drop:  # a process that waits for a hung disk cannot end
                sandbox.kill_together(programs)
                for node in names:
                    self._disks[node].delay(0)
            cut_power(programs, [self._disks[node] for node in names if drop])
            if self._network is not None:
                for node in names:
                    self._network.forget_connections(node)
            return at

        at = self._emit("cut", await self._do(cut), domain=domain)
        for node in names:
            self.started_us.pop(node, None)  # `follow` may have started it while the cut waited for its turn
        return CutEffects(at, unsynced_bytes_dropped=0 if self.subject.no_loss else None)

    async def restore(self, domain: str) -> int:
        """Domains that were cut together come back together, so that the time to recover has one beginning."""
        if domain in self._dark:
            at, domains = now_us(), self._dark[domain]
            names = [node for node, of in self._domains.items() if of in domains]
            if self._network is not None:
                await self._do(partial(self._network.restore, domain))
            for node in filter(self._disks.__contains__, names):
                await self._do(self._disks[node].mount)
            for node in names:
                await self._start(node)
            for name in domains:
                del self._dark[name]
                self._restored_us[name] = self._emit("restore", at, domain=name)
        return self._restored_us[domain]

    async def silence(self, domain: str) -> int:
        return self._emit("silence", await self._do(partial(self._links.silence, domain, "network")), domain=domain)

    async def unsilence(self, domain: str) -> int:
        return self._emit("unsilence", await self._do(partial(self._links.restore, domain, "network")), domain=domain)

    # Processes

    def _with_power(self, node: str) -> str:
        if self._domains[node] in self._dark:
            raise ClusterError(f"node {node} has no power")
        return node

    async def kill(self, node: str) -> int:
        self.started_us.pop(self._with_power(node), None)
        self._end_throttle(node)
        at = now_us()
        await self._do(self._programs[node].kill)
        return self._emit("kill", at, node=node)

    async def start(self, node: str) -> int:
        if self._with_power(node) in self.started_us:
            raise ClusterError(f"node {node} is already running")
        return await self._start(node)

    async def _start(self, node: str) -> int:
        if node in self.to_follow:
            return now_us()  # an operator keeps a replaced leader from starting as a second one
        await self._do(partial(self._launch, self.place_of(node)))
        return self._started(node)

    async def follow(self, node: str) -> int:
        """Stop a node of `to_follow`, make it a replica of its leader, and start it. Raises ClusterError."""
        place, leader = self.place_of(node), self.to_follow[node]
        if node in self.started_us:
            await self.kill(node)

        def follow() -> None:
            self._run_step("follow", place, partial(self.subject.system.follow, place, leader, self.places))
            if node in self._disks:
                self._disks[node].sync()
            self._launch(place)

        await self._do(follow)
        del self.to_follow[node]
        return self._started(node)

    def place_of(self, node: str) -> Node:
        """Return the node with this name, as the system knows it."""
        return next(place for place in self.places if place.name == node)

    def _started(self, node: str) -> int:
        self.ended.pop(node, None)
        self.started_us[node] = now_us()
        return self._emit("start", self.started_us[node], node=node)

    async def damage_file(self, node: str, pattern: str, truncate: bool, rng: Random) -> str:
        """Implements `sim.drill.world.FileDamage`."""
        done = await self._do(partial(damage_file, self.place_of(self._with_power(node)).data, pattern, truncate, rng))
        self.damaged.add(node)
        self._emit("damage", now_us(), node=node, detail=done)
        return done

    # Faults of running nodes

    async def begin_on_node(self, node: str, kind: str, keys: FaultKeys) -> int:
        """Only possible while `watching`, and for the kinds whose entries say `any_program`."""
        begin, _ = self.NODE_FAULTS[kind]
        await begin(self, self._with_power(node), keys)
        event, fields = first_event(kind, keys)
        return self._emit(event, now_us(), node=node, **fields)

    async def end_on_node(self, node: str, kind: str) -> int:
        _, end = self.NODE_FAULTS[kind]
        await end(self, node)
        return self._emit(last_event(kind), now_us(), node=node)

    async def _pause(self, node: str, keys: FaultKeys) -> None:
        await self._do(self._programs[node].pause)

    async def _resume(self, node: str) -> None:
        await self._do(self._programs[self._with_power(node)].resume)

    async def _throttle(self, node: str, keys: FaultKeys) -> None:
        async def signal(send: Callable[[], object]) -> int:
            await self._do(send)
            return now_us()

        program = self._programs[node]
        throttle = self._throttles[node] = Throttle(keys.share)
        self._nursery.start_soon(throttle.run, partial(signal, program.pause), partial(signal, program.resume))

    async def _unthrottle(self, node: str) -> None:
        self._end_throttle(node)
        await self._resume(node)

    async def _hang(self, node: str, keys: FaultKeys) -> None:
        await self._do(self._disks[node].hang)

    async def _slow_disk(self, node: str, keys: FaultKeys) -> None:
        await self._do(partial(self._disks[node].delay, keys.sync_delay_us / 1e6))

    async def _release_disk(self, node: str) -> None:
        await self._do(partial(self._disks[node].delay, 0))

    NODE_FAULTS: Final = {
        "pause": (_pause, _resume),
        "throttle": (_throttle, _unthrottle),
        "hang": (_hang, _release_disk),
        "slow_disk": (_slow_disk, _release_disk),
    }
    """Kind -> the methods that begin and end it."""

    async def throttled_us(self, node: str) -> int:
        return self._throttles[node].taken_us

    def _end_throttle(self, node: str) -> None:
        if node in self._throttles:
            self._throttles[node].ended = True

    # Links

    @property
    def _links(self) -> namespaces.NamespaceLinks:
        if self._network is None:
            raise ScenarioError(f"faults of links need network namespaces: {self.subject.no_network}")
        return self._network

    async def begin_on_links(self, label: str, pairs: Sequence[Pair], kind: str, keys: FaultKeys, seed: int) -> int:
        if cuts_links(kind):
            at = await self._do(partial(self._links.block, label, pairs))
        else:
            at = await self._do(partial(self._links.slow_down, label, pairs, kind, keys))
        return self._emit(kind, at, label=label, pairs=pairs)

    async def heal(self, label: str) -> int:
        return self._emit("heal", await self._do(partial(self._links.lift, label)), label=label)

    async def effects(self, label: str) -> LinkEffects:
        by_direction = await self._do(partial(self._links.fault_counters, label))
        counted = {pair: counters.as_json() for pair, counters in sorted(by_direction.items())}
        rows: list[dict[str, str | int]] = [
            {"sender": a, "receiver": b, **counts} for (a, b), counts in counted.items() if counts
        ]
        return LinkEffects(total(by_direction).as_json(), rows)


def _words(command: Command) -> list[str | int | Path]:
    if isinstance(command, str | bytes) or not isinstance(command, Sequence) or not command:
        raise TypeError(f"a command line must be a list of words, not {command!r:.80}")
    return list(command)


def _one_line(lines: Sequence[str]) -> str:
    return escape.one_line(" | ".join(lines))


@contextlib.contextmanager
def _known_by_name(nodes: Sequence[str], scratch: Path) -> Iterator[None]:
    """No name server can be reached, so this process's own mounts get a list of hosts with the nodes and the machine's name."""
    lines = [f"{namespaces.address(number)} {node}" for number, node in enumerate(nodes, 1)]
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):  # names that are missing are then refused at once
            known = _HOSTS.read_bytes()
            if os.fsencode(socket.gethostname()) not in known.split():
                lines.append(f"127.0.1.1 {socket.gethostname()}")
            (scratch / "hosts").write_bytes(known + os.fsencode("\n".join(["", *lines, ""])))
            (scratch / "hosts").chmod(0o644)
            system_calls.bind(str(scratch / "hosts"), str(_HOSTS))
            stack.callback(system_calls.unmount, str(_HOSTS), lazily=True)
        yield


@contextlib.contextmanager
def _without_proxies() -> Iterator[None]:
    """HTTP clients would send requests for the nodes' addresses to a proxy, which cannot reach them."""
    removed = {name: os.environ.pop(name) for name in list(os.environ) if name.lower().endswith("_proxy")}
    try:
        yield
    finally:
        os.environ.update(removed)
