"""`VirtualCluster`: a simulated cluster for scripts, notebooks and tests. docs/tutorial/from-python.md shows its use."""

import dataclasses
import itertools
import math
import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from types import TracebackType
from typing import Any, Final, NoReturn, Self, overload

import trio

from node.admin.errors import FAILED, NOT_RUNNING, ClusterError
from node.admin.members import leadership
from node.admin.members.changes import WAIT_SECONDS as CHANGE_SECONDS
from node.admin.members.member_changes import Progress
from node.io import private_files
from node.io.client.sync import SyncClient
from node.io.client.sync_feed import SyncFeed
from node.io.client.types import Settings
from node.io.config.plugins import is_plugin
from node.io.file_lookup import exists
from sim.check.history import HistoryWriter
from sim.check.verdict import Check
from sim.drill.drawing import draw_messages
from sim.faults.shapes import Pair
from sim.local import results
from sim.local.folder.layout import CLUSTER_FILE, UP_SECONDS
from sim.local.results import ClusterStatus, DomainStatus
from sim.report.logs.view import ENTRIES, ClusterView
from sim.scenario.tables import ALL, OUTSIDE
from sim.script import groups, verification, virtual_members
from sim.script.cluster import START_SECONDS, ScriptedCluster, quiet, require_ranking
from sim.script.groups import Group
from sim.script.guards import GuardLimits, LoopGuard, StormGuard
from sim.script.message_choice import HeldMessage, HeldMessages, When, are_held_messages, choice_of
from sim.script.message_faults import Kind, MessageFault, MessageFaults
from sim.script.options import (
    ClusterOptions,
    require_count,
    require_folder,
    require_number,
    require_seconds,
    require_seed,
    require_votes,
)
from sim.script.quorums import check_quorums
from sim.script.recording import Recording
from sim.script.stepping import Stepper
from sim.script.verification import Evidence, Verification
from sim.script.virtual_client import VirtualClient
from sim.script.virtual_members import MemberChange
from sim.script.virtual_world import FIRST_PID, Blueprint, VirtualScriptWorld
from sim.values import plain
from sim.virtual.hosts.host import CLUSTER
from sim.virtual.records.result import trace_hash

type Held = results.LinksAffected | HeldMessage | list[HeldMessage]
"""A hold, or some of its messages."""

DEFAULT_SEED: Final = 1
PICTURE: Final = "lanes.html"
HISTORY: Final = "history.jsonl"
FREE_LOOKS: Final = 100
"""`status` takes no virtual time, so a loop that polls it without sleeping would never end. After this many calls in a row,
each further one therefore lets a little time pass."""
LATE_MS: Final = 50
"""By default, a copy or a reordered message is up to this late. The next heartbeat can then overtake it."""
MAX_LATE_MS: Final = 3_600_000
_WITH_TRIO: Final = "use client() or feed(); client.begin() starts a write without waiting, and client.run() runs trio code"


class VirtualCluster(ScriptedCluster):
    """A cluster on virtual time, with the arguments and methods of `LocalCluster`.

        with VirtualCluster(nodes=3, machine="kv", seed=7) as cluster, cluster.client() as client:
            cluster.partition(cluster.leader())
            client.submit(kv.put("colour", "green"))
            assert cluster.verify()

    The replicas and the clients are the real ones. Disks, links, power and time are simulated. Time passes only inside calls that
    wait, such as `sleep`, `leader` and a client's `submit`. The same calls with the same seed give the same run in any process.

    The simulator's oracles watch every step. If one finds a violation, the call raises InvariantViolated.
    """

    _poll_seconds = 0.01

    def __init__(
        self,
        folder: str | os.PathLike[str] | None = None,
        *,
        nodes: int | None = None,
        domains: int | None = None,
        machine: str | type | None = None,
        protocol: str | type | None = None,
        stop: int | None = None,
        lie: int | None = None,
        byzantine: Mapping[str, str] | str | None = None,
        witnesses: int | None = None,
        base_port: int | None = None,
        settings: Mapping[str, Mapping[str, object]] | None = None,
        leaders: str | None = None,
        placement: Sequence[int] | str | None = None,
        seed: int | None = None,
        record: bool = True,
    ) -> None:
        """Check the arguments, which `LocalCluster` explains. These differ:

        - `seed`: determines the run; by default 1.
        - `folder`: where `close` writes the picture of the run and the history. The cluster always begins empty.
        - `base_port` has no effect.
        """
        seed = DEFAULT_SEED if seed is None else require_seed(seed)
        self._given_folder = require_folder(folder)
        if self._given_folder is not None and exists(self._given_folder / CLUSTER_FILE):
            raise ClusterError(
                f"{self._given_folder} has a real cluster, whose files only LocalCluster can use; give another folder"
            )
        options = ClusterOptions.read(
            other_processes=False,
            nodes=nodes,
            domains=domains,
            placement=placement,
            machine=machine,
            protocol=protocol,
            stop=stop,
            lie=lie,
            byzantine=byzantine,
            leaders=leaders,
            witnesses=witnesses,
            base_port=base_port,
            settings=settings,
        )
        self._blueprint = Blueprint.of(options, seed)
        self._machine, self._protocol = self._blueprint.plan.machine, self._blueprint.plan.protocol
        super().__init__(seed, Recording(lambda: self._world.now(), enabled=record))
        self._guard_limits = GuardLimits()
        self._start_afresh()

    def _start_afresh(self) -> None:
        self._world = VirtualScriptWorld(self._blueprint, self._given_folder or Path())
        self._recording.clear()
        self._recording.oracles = self._world
        self._stepper: Stepper | None = None
        self._running = self._closed = False
        self._labels = itertools.count(1)
        self._looks = (0, 0)
        """(virtual time of the latest `status`, number of calls at that time)"""

    def __repr__(self) -> str:
        state = "running" if self._running else "not running"
        return f"<VirtualCluster with seed={self.seed} at {self.now():.6f} s, {state}>"

    # Starting and stopping

    def __enter__(self) -> Self:
        try:
            if not self._running:
                self.up()
        except BaseException as error:
            self.__exit__(type(error), error, None)
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if error is not None:
            error.add_note(f"The VirtualCluster had seed={self.seed}, and was at {self.now():.6f} s of virtual time.")
        self.close()

    def up(
        self, *, wait: float = UP_SECONDS, detach: bool = False, parent: int | None = None,
        node_command: Sequence[str] | None = None,
    ) -> results.ClusterStarted:  # fmt: skip
        """Start all nodes, and wait up to `wait` seconds until there is a leader; 0: do not wait. After `down`, the nodes keep
        their disks. After `close`, the run begins anew."""
        if detach or parent is not None or node_command is not None:
            _refuse("processes, which detach, parent and node_command are about")
        require_seconds("wait", wait)
        if self._running:
            raise ClusterError("the cluster is already running")
        if self._closed:
            self._start_afresh()
        is_new = self._stepper is None
        self._stepper = self._stepper or self._new_stepper()
        self._running = True

        async def start(world: VirtualScriptWorld) -> None:
            if is_new:
                world.begin()
                return
            for domain, state in world.state().domains.items():
                if state.power == "dark":
                    await world.restore(domain)
                else:
                    for node in state.nodes:
                        await world.start(node)

        self._act(start)
        if wait:
            self._wait_until_led(wait)
        if wait and is_new:
            self.wait_for(lambda _: self._world.has_model(), timeout=wait, what="the first command of the log")
        return results.ClusterStarted(
            folder=self._given_folder or Path(),
            cluster=CLUSTER,
            machine=self._machine,
            protocol=self._protocol,
            made=is_new,
            supervisor=FIRST_PID,
            warnings=[],
            ended=self._refusals_to_start(self.nodes),
            nodes=[results.NodeAddress(node.id, node.domain, "", node.lies or None) for node in self._world.nodes],
        )

    def _new_stepper(self) -> Stepper:
        world, loop_guard = self._world, None
        if is_plugin(self._protocol):
            loop_guard = LoopGuard(world.simulation, self._guard_limits)
            storm_guard = StormGuard(world.simulation, world.message_faults, self._guard_limits)
            world.simulation.observers.acted.append(storm_guard.after_turn)
        stepper = Stepper(world.clock, self.seed, loop_guard)
        world.message_faults.report = stepper.fail_call
        return stepper

    def set_guards(self, *, core_seconds: float | None = None, messages: float | None = None) -> None:
        """Change the limits at which a protocol of your own is stopped. `math.inf` turns one off. May be called before `up`.

        - `core_seconds`: the CPU time that one call of a core may take.
        - `messages`: how many a node may send to others within a virtual second, while the cluster gets no work done.
        """
        if core_seconds is not None:
            self._guard_limits.core_seconds = require_number("core_seconds", core_seconds, math.inf)
        if messages is not None:
            self._guard_limits.messages = require_number("messages", messages, math.inf)

    def down(self) -> results.ClusterStopped:
        """Stop all nodes, and end the faults. The disks stay, so `verify` and `up` work."""
        self.heal()
        for domain, state in self._state().domains.items():
            if state.silenced:
                self.unsilence(domain)
        pids = self._world.pids(self.nodes)

        async def stop_all(world: VirtualScriptWorld) -> None:
            async with trio.open_nursery() as nursery:
                for node in pids:
                    nursery.start_soon(world.stop, node)

        self._act(stop_all)
        self._running = False
        return results.ClusterStopped(pids=list(pids.values()), killed=[], exit_codes=dict.fromkeys(pids, 0))

    def close(self) -> None:
        """End the simulation and its clients. `verify`, `view`, `draw` and `history` still work. May be called again."""
        if self._closed or self._stepper is None:
            return
        self._running, self._closed = False, True
        self._stepper.close()
        if self._given_folder is not None:
            private_files.make_folder(self._given_folder)
            self.draw(self._given_folder / PICTURE)
            with HistoryWriter(self._given_folder / HISTORY) as writer:
                for operation in self.history:
                    writer.add(operation)

    def _require_running(self) -> Stepper:
        if self._stepper is None or not self._running:
            raise ClusterError("this VirtualCluster is not running; use it in a `with` block, or call up()", NOT_RUNNING)
        return self._stepper

    def _act[T](self, action: Callable[[VirtualScriptWorld], Awaitable[T]]) -> T:
        return self._require_running().call(lambda: action(self._world))

    def _state(self) -> ClusterStatus:
        return self._require_running().look(self._world.state)

    def _new_label(self, kind: str) -> str:
        return f"{kind}-{next(self._labels)}"

    # What the cluster consists of

    @property
    def folder(self) -> Path:
        """The folder that was given for the picture and the history."""
        if self._given_folder is None:
            _refuse("folder", "give it one for its picture and its history, or call draw()")
        return self._given_folder

    @property
    def exists(self) -> bool:
        """Whether the nodes have been started."""
        return self._stepper is not None

    @property
    def running(self) -> bool:
        """Whether the cluster is up. Its nodes may be without power."""
        return self._running

    @property
    def nodes(self) -> list[str]:
        """The names of the nodes."""
        return [node.id for node in self._world.nodes]

    @property
    def domains(self) -> dict[str, list[str]]:
        """Power domain -> its nodes."""
        return self._world.domains

    def _domain(self, domain: str) -> DomainStatus:
        states = self._state().domains
        if domain not in list(states):  # unlike a dict, a list can be asked for a wrong argument that has no hash
            raise ClusterError(f"there is no domain {domain!r}; there are: {', '.join(states)}")
        return states[domain]

    def _domains_or_all(self, domain: str) -> dict[str, DomainStatus]:
        if domain == ALL:
            return self._state().domains
        return {str(domain): self._domain(domain)}

    def _refusals_to_start(self, nodes: Sequence[str]) -> dict[str, str]:
        """Return node -> why, for those that have refused to start."""
        hosts = self._world.simulation.hosts
        return {node: f"refuses to start: {hosts[node].lost or hosts[node].crashed}" for node in nodes if not hosts[node].running}

    # Clients

    def feed(self, *, read_own_writes: bool | None = None, at: str | None = None) -> SyncFeed:
        """Return a blocking client of the ranking model. It is closed with the cluster at the latest."""
        require_ranking(self._machine)
        return SyncFeed.over(self.client(name="feed", at=at), read_own_writes=read_own_writes)

    def client(self, *, name: str = "client", settings: Settings | None = None, at: str | None = None) -> SyncClient:
        """Return a blocking client that sends any command and query. It is closed with the cluster at the latest.

        `at`: a node, or a domain for its first node. The client then uses that node's links, with all their faults, instead of
        those of `clients`. It reaches nobody while that node has no power."""
        node = None if at is None else groups.nodes_in(self.domains, at)[0]
        stepper, name = self._require_running(), self._recording.unique_name(name)
        made = VirtualClient(stepper, self._world.clock, self._world.open_script_client(name, settings, node))
        self._recording.attach(made.inner, name, self._machine)
        return made

    # Power and processes. A simulated node starts in no time, so there is nothing to `wait` for.

    def cut(self, domain: str, *, trap: bool = False, seed: int | None = None, at_once: bool = False) -> results.PowerCut:
        """Cut the power of a domain, or of `all` at once. Data that was not synced may be lost or torn, as the cluster's seed
        decides; `seed` has no effect. `trap`: wait up to two seconds for a node to be between a write and its fsync. The call
        always returns at the moment of the cut, also without `at_once`."""
        named = self._domains_or_all(domain)
        states = {name: state for name, state in named.items() if state.power != "dark"}
        if not states:
            raise ClusterError(f"domain {next(iter(named))} already has no power; `restore {domain}` first")
        nodes = [*state.nodes for state in states.values()]
        pids = self._world.pids(nodes)
        first, *others = [domain] if states == named else states

        async def cut_together(world: VirtualScriptWorld) -> int:
            effects = await world.cut(first, trap, self.seed)
            for name in others:
                await world.cut(name, False, self.seed)
            return effects.at_us

        cut_at = self._act(cut_together)
        losses = {node: self._world.losses[node] for node in nodes}
        return results.PowerCut(
            domain=domain,
            cut_at=cut_at,
            dead_at=cut_at,
            seed=self.seed,
            pids=pids,
            trap=trap,
            held=[node for node in pids if trap and losses[node].unsynced_bytes],
            losses=losses,
            relay_bytes_dropped=0,
        )

    def restore(self, domain: str, *, wait: float = START_SECONDS) -> results.PowerRestored:
        """Restore the power of a domain, or of `all` without power, and start its nodes."""
        require_seconds("wait", wait)
        dark = {name: state for name, state in self._domains_or_all(domain).items() if state.power == "dark"}
        if not dark:
            which = "every domain" if domain == ALL else f"domain {domain}"
            raise ClusterError(f"{which} has power; nothing to restore")

        async def restore(world: VirtualScriptWorld) -> int:
            for name in dark:
                await world.restore(name)
            return world.now()

        now = self._act(restore)
        nodes = [*state.nodes for state in dark.values()]
        pids = self._world.pids(nodes)
        return results.PowerRestored(
            domain=domain,
            restored_at=now,
            dark_us=now - min(state.since or 0 for state in dark.values()),
            pids=pids,
            ready_at={node: now if node in pids else None for node in nodes},
            ended=self._refusals_to_start(nodes),
        )

    def battery(self, domain: str, on: bool = True) -> results.BatterySwitched:
        """Tell a domain, or `all`, whether it runs on battery. A Raft leader on battery hands over its leadership."""
        self._domains_or_all(domain)  # for its error: there may be no such domain
        self._act(lambda world: world.battery(domain, on))
        return results.BatterySwitched(self._world.now())

    def kill(self, node: str) -> results.NodeKilled:
        """Kill a node's process. Unlike a power cut, this closes its connections and keeps what it has written."""
        pids = self._world.pids([self._known(node)])
        killed_at = self._act(lambda world: world.kill(node))
        return results.NodeKilled(node, pids[node], killed_at)

    def stop(self, node: str) -> results.NodeStopped:
        """Shut a node down in an orderly way."""
        self._known(node)
        self._act(lambda world: world.stop(node))
        # The world notes every end of a process as a kill.
        ended = self._world.exits[node] = dataclasses.replace(self._world.exits[node], code=0)
        return results.NodeStopped(node, killed=False, exit=ended)

    def start(self, node: str, *, wait: float = START_SECONDS) -> results.NodeStarted:
        """Start a node that does not run. Raises ClusterError if it refuses."""
        require_seconds("wait", wait)
        self._known(node)
        started_at = self._act(lambda world: world.start(node))
        if ended := self._refusals_to_start([node]):
            raise ClusterError(f"node {node} {ended[node]}", FAILED)
        return results.NodeStarted(node, self._world.pids([node])[node], started_at, ready_at=started_at)

    def _known(self, node: str) -> str:
        """Return the argument. Raises ClusterError if there is no such node."""
        self.domain_of(node)
        return node

    # The network

    def silence(self, domain: str) -> results.SilenceResult:
        """Cut a domain off from all nodes and all clients. Its power stays on."""
        if self._domain(domain).silenced:
            raise ClusterError(f"domain {domain} is already cut off from the network; `unsilence {domain}` first")
        return results.SilenceResult(domain, self._act(lambda world: world.silence(domain)))

    def unsilence(self, domain: str) -> results.UnsilenceResult:
        """End `silence`."""
        if not self._domain(domain).silenced:
            raise ClusterError(f"domain {domain} is not cut off from the network")
        return results.UnsilenceResult(domain, self._act(lambda world: world.unsilence(domain)))

    # Single messages

    @overload
    def drop(self, a: Held, *, when: When = None) -> HeldMessages: ...  # type: ignore[overload-overlap]  # a message is a tuple

    @overload
    def drop(
        self, a: Group | None = None, b: Group | None = None, *, when: When = None, share: float = 1, one_way: bool = False
    ) -> results.LinksAffected: ...

    def drop(
        self, a: Any = None, b: Group | None = None, *, when: When = None, share: float = 1, one_way: bool = False
    ) -> results.LinksAffected | HeldMessages:
        """Lose messages between nodes, until `heal`. The links are named as for `delay`.

        `when` chooses the messages: a class, its name, a list of these, or a function of (sender, receiver, message). `share`:
        how likely it is that a chosen message is affected.

        Given the arguments of `release` instead, this loses only those held messages, and returns them."""
        if b is None and (isinstance(a, results.LinksAffected) or are_held_messages(a)):
            return self._end_holding(a, when, MessageFaults.discard)
        return self._begin_on_messages("drop", groups.between(self.domains, a, b, one_way), when, share)

    def duplicate(
        self, a: Group | None = None, b: Group | None = None, *, when: When = None, share: float = 1, delay_ms: float = LATE_MS,
        one_way: bool = False,
    ) -> results.LinksAffected:  # fmt: skip
        """Deliver messages a second time, up to `delay_ms` later, until `heal`. They are chosen as for `drop`."""
        return self._begin_on_messages("duplicate", groups.between(self.domains, a, b, one_way), when, share, delay_ms)

    def reorder(
        self, a: Group | None = None, b: Group | None = None, *, when: When = None, share: float = 1, delay_ms: float = LATE_MS,
        one_way: bool = False,
    ) -> results.LinksAffected:  # fmt: skip
        """Delay each message by up to `delay_ms` and let later ones overtake it, until `heal`. They are chosen as for `drop`."""
        return self._begin_on_messages("reorder", groups.between(self.domains, a, b, one_way), when, share, delay_ms)

    def hold(
        self, a: Group | None = None, b: Group | None = None, *, when: When = None, share: float = 1, one_way: bool = False
    ) -> results.LinksAffected:
        """Keep messages back until `release` or `heal` delivers them. They are chosen as for `drop`."""
        return self._begin_on_messages("hold", groups.between(self.domains, a, b, one_way), when, share)

    def held(self, hold: results.LinksAffected | None = None, *, when: When = None) -> HeldMessages:
        """Return the messages that are kept back, oldest first. `hold`: what that method has returned; by default all holds.
        `when` chooses among the messages."""
        return self._require_running().look(lambda: self._chosen(hold, when))

    def release(self, hold: Held | None = None, *, when: When | Held = None) -> HeldMessages:
        """Deliver what `held` returns for these arguments, and return it. Later messages are still held.

        In place of the hold, you can give one of the messages that `held` has returned, or a list of them in any order."""
        return self._end_holding(hold, when, MessageFaults.release)

    def _end_holding(self, hold: object, when: object, end: Callable[[MessageFaults, HeldMessages], None]) -> HeldMessages:
        async def end_them(world: VirtualScriptWorld) -> HeldMessages:
            messages = self._chosen(hold, when)
            end(world.message_faults, messages)
            return messages

        return self._act(end_them)

    def _chosen(self, hold: Any, when: Any) -> HeldMessages:
        if are_held_messages(when):
            hold, when = when, None
        choice, faults = choice_of(when, self._protocol), self._world.message_faults
        if are_held_messages(hold):
            given = [hold] if isinstance(hold, HeldMessage) else hold
            return HeldMessages([one for one in given if choice.chooses(*one)], folds=getattr(hold, "folds", False))
        holds = list(faults.active.values()) if hold is None else [self._active_hold(hold)]
        return faults.held([one for one in holds if one.kind == "hold"], choice)

    def _active_hold(self, hold: object) -> MessageFault:
        fault = self._world.message_faults.active.get(getattr(hold, "label", ""))
        if fault is None or fault.kind != "hold":
            raise ClusterError(f"{getattr(hold, 'label', hold)!r} is no active hold; give what hold() has returned")
        return fault

    def _begin_on_messages(
        self, kind: Kind, pairs: list[Pair], when: When, share: float, delay_ms: float = 0
    ) -> results.LinksAffected:
        if any(OUTSIDE in pair for pair in pairs):
            raise ClusterError(f"{kind}() is for messages between nodes; for clients, use disconnect(), delay() or loss()")
        delay_us = round(1000 * require_number("delay_ms", delay_ms, MAX_LATE_MS))
        share = require_number("share", share, 1)
        fault = MessageFault(kind=kind, pairs=pairs, choice=choice_of(when, self._protocol), share=share, delay_us=delay_us)
        label = self._new_label(kind)

        async def begin(world: VirtualScriptWorld) -> results.LinksAffected:
            world.message_faults.begin(label, fault)
            return results.LinksAffected(label, world.now(), pairs)

        return self._act(begin)

    def _end_on_links(self, label: str) -> results.HealedFault:
        if label not in self._world.message_faults.active:
            return super()._end_on_links(label)

        async def heal(world: VirtualScriptWorld) -> results.HealedFault:
            return results.HealedFault(label, world.now(), dropped_bytes=0, counts=world.message_faults.heal(label))

        return self._act(heal)

    # Looking and waiting

    def now(self) -> float:
        """Return the virtual time in seconds. Results and `history` have it in microseconds."""
        return self._world.now() / 1e6

    def sleep(self, seconds: float) -> None:
        """Let this much virtual time pass."""
        seconds = require_seconds("seconds", seconds)
        self._act(lambda _: trio.sleep(seconds))

    def status(self, *, links: bool = False) -> ClusterStatus:
        """Return the power, role and progress of each node. This takes no virtual time."""
        if links:
            _refuse("counts of bytes on its links", "heal() returns the messages that a fault has dropped or delayed")
        moment, looks = self._looks
        looks = looks + 1 if moment == self._world.now() else 1
        if looks > FREE_LOOKS:
            self.sleep(self._poll_seconds)
        self._looks = self._world.now(), looks
        return self._require_running().look(self._world.status)

    def view(self, entries: int = ENTRIES) -> ClusterView:
        """Return the role, term, vote and log of each node, and the messages that are held. The result prints as a table with up
        to so many `entries`, and a notebook shows it as a picture. This takes no virtual time, and does not change the run."""
        require_count("entries", entries)
        stepper = self._stepper or self._require_running()  # the cluster may have stopped, but it must have run
        return stepper.look(lambda: self._view(plain(entries)))

    def _view(self, entries: int) -> ClusterView:
        world = self._world
        nodes = {node: world.log_watch.node(node) for node in self.nodes}
        held = [f"held: {line}" for line in self._chosen(None, None).lines()]
        at_us = world.now() if world.clock.stopped_at is None else world.clock.stopped_at
        return ClusterView(at_us, nodes, world.simulation.protocol.byzantine, entries, held)

    def logs(self, node: str, lines: int = 20) -> list[str]:
        """Return the last events of a node's process, as lines of JSON. `view` shows the replicated log."""
        require_count("lines", lines)
        if not lines:  # the slice from -0 would have all of them
            return []
        return list(self._world.logs[self._known(node)])[-lines:]

    @property
    def trace_hash(self) -> str:
        """A hash of the times of all messages, and of all recorded operations. Runs that have the same one went the same way."""
        return trace_hash(self._world.simulation.ledger, self.history)

    def draw(self, path: str | os.PathLike[str] = PICTURE) -> Path:
        """Write a web page with the messages, faults and operations of the run so far, and return its path. Of a long run, only
        the last part has its messages. Raises OSError."""
        world, page = self._world, Path(path).absolute()
        page.parent.mkdir(parents=True, exist_ok=True)
        history = [replace(operation, client=world.endpoints[operation.client]) for operation in self.history]
        clients = ", ".join(f"{endpoint}: {name}" for name, endpoint in world.endpoints.items())
        options = {"protocol": self._protocol, "machine": self._machine, "clients": clients}
        return draw_messages(page, world, history, f"VirtualCluster(..., seed={self.seed})", options)

    def verify(self, *, live: bool | None = None) -> Verification:
        """Make the checks of `LocalCluster.verify`, and add what the oracles have found. This takes no virtual time, and does not
        change the run."""
        if live is False and self._running:
            raise ClusterError("the cluster is running; call down() first, or leave out live=False")
        stepper = self._stepper or self._require_running()  # the cluster may have stopped, but it must have run
        return stepper.look(self._verify)

    def _verify(self) -> Verification:
        world = self._world
        turns = world.simulation.turns
        detail = world.violation or f"{turns:,} turns kept the rules"
        evidence = Evidence(
            log=world.archived_log(),
            operations=self.history,
            unrecorded=self._recording.unrecorded,
            status=world.status(),
            digests=world.digests(),
            protocol=self._protocol,
            machine=self._machine,
            limits=self._blueprint.tables.limits,
            oracles=Check("oracles_silent", passed=not world.violation, detail=detail, counted=turns),
            quorums=list(check_quorums(self.history, world.simulation)),
        )
        return verification.verify(evidence)

    # Members. `LocalCluster` explains these methods.

    def members(self) -> results.Members:
        """Return the members, and how many more of them may fail."""
        return results.Members(**self._act(virtual_members.show))

    def add(
        self, domain: str | None = None, *, learner: bool = False, witness: bool = False, votes: int = 1, count: int = 1,
        wait: float = CHANGE_SECONDS, progress: Progress = quiet,
    ) -> results.MemberAdded:  # fmt: skip
        """Add a node, in the domain that a `LocalCluster` would choose. BFT adds `count` nodes in one change."""
        change, votes, count = self._change(wait, progress), require_votes(votes), plain(count)
        if type(count) is not int or count < 1:
            raise ClusterError(f"count={count!r}: give an integer, at least 1")
        added = self._act(lambda _: change.add(domain, learner=learner, witness=witness, votes=votes, count=count))
        return results.MemberAdded(**added)

    def remove(self, node: str, *more: str, wait: float = CHANGE_SECONDS, progress: Progress = quiet) -> results.MemberRemoved:
        """Remove nodes, which may have failed already. BFT removes them in one change."""
        change = self._change(wait, progress)
        first, *others = [self._known_or_former(one) for one in (node, *more)]
        return results.MemberRemoved(**self._act(lambda _: change.remove(first, others)))

    def replace(
        self, node: str, domain: str | None = None, *, new_key: bool = False, wait: float = CHANGE_SECONDS,
        progress: Progress = quiet,
    ) -> results.MemberReplaced:  # fmt: skip
        """Replace a node by a new one. Without `new_key`, a BFT member sets its files aside and rejoins instead."""
        change = self._change(wait, progress)
        node = self._known_or_former(node) if new_key else self._known(node)
        return results.MemberReplaced(**self._act(lambda _: change.replace(node, domain, new_key)))

    def move_leader(self, node: str, *, wait: float = leadership.WAIT_SECONDS) -> results.LeaderMoved:
        """Make a node the leader, with Raft or a core that has `move_leadership`."""
        require_seconds("wait", wait)
        return self._act(lambda world: leadership.move(world.open_operator(), world.shape.protocol, str(node), wait))

    def promote(self, node: str, *, wait: float = CHANGE_SECONDS, progress: Progress = quiet) -> results.Members:
        """Let a learner vote."""
        return results.Members(**self._act(lambda _: self._change(wait, progress).promote(self._known(node))))

    def _known_or_former(self, node: str) -> str:
        """Like `_known`, but also accept a member that has left a BFT committee, so that a command can be repeated."""
        lineage = self._world.simulation.lineage
        has_been_member = lineage is not None and any(node in roster.names for roster in lineage.rosters)
        return node if has_been_member else self._known(node)

    def _change(self, wait: float, progress: Progress) -> MemberChange:
        return MemberChange(self._world, require_seconds("wait", wait), progress)

    # What only real processes have. These raise ClusterError.

    def http_url(self, node: str) -> NoReturn:
        _refuse("HTTP interface")

    @property
    def address(self) -> NoReturn:
        _refuse("addresses that other clients could use")

    def open_feed(self, *, read_own_writes: bool | None = None) -> NoReturn:
        """Raises ClusterError, because your event loop runs on real time. Use a `LocalCluster`, or the blocking clients."""
        _refuse("clients for your own event loop, which runs on real time", _WITH_TRIO)

    def open_client(self, *, name: str = "client", settings: Settings | None = None) -> NoReturn:
        """Raises ClusterError, because your event loop runs on real time. Use a `LocalCluster`, or the blocking clients."""
        _refuse("clients for your own event loop, which runs on real time", _WITH_TRIO)

    def init(self) -> NoReturn:
        _refuse("configuration files")

    def backup(self, target: str | os.PathLike[str]) -> NoReturn:
        _refuse("backups")

    @classmethod
    def recover(
        cls, backup: str | os.PathLike[str], folder: str | os.PathLike[str], *, trust: str | os.PathLike[str] | None = None
    ) -> NoReturn:
        _refuse("backups")

    @classmethod
    def attach(cls, folder: str | os.PathLike[str]) -> NoReturn:
        _refuse("processes that another program could use")


def _refuse(what: str, advice: str = "use LocalCluster for that") -> NoReturn:
    raise ClusterError(f"a VirtualCluster has no {what}; {advice}")
