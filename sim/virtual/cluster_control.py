"""The operations that a drill, a rehearsal of failures, performs on a simulated cluster: on its power, processes, network links
and clients. They have the same names and results as those of `sim.local.supervisor.supervisor.Supervisor` for real processes.
"""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Any, Final

import trio

from consensus.core import NEVER
from sim.faults.fault import Fault
from sim.faults.journal_damage import place_to_damage
from sim.scenario.planned_faults import OUTSIDE
from sim.scenario.targets import ALL, Undrawable
from sim.virtual.clients.dialling import Dialler
from sim.virtual.disk.faults import overwrite
from sim.virtual.disk.unsynced_bytes import FATES, LOST
from sim.virtual.faults.running import Running
from sim.virtual.host import CLUSTER, Host
from sim.virtual.network import Condition, Link
from sim.virtual.trio_clock import WorldClock
from sim.virtual.world import World
from sim.workload.hostile import Attacker

ATTACK: Final = "attack"
"""Key in `ClusterControl._under_way` for an attack: a hostile client, or a program that only uses CPU time."""
SHUTDOWN_S: Final = 0.1
"""Time that an orderly shutdown takes."""
UNSYNCED_WAIT: Final = 2_000_000
"""Maximum microseconds to wait until a node has unsynced bytes."""
UNSYNCED_POLL: Final = 50
"""Microseconds between two checks for unsynced bytes. Shorter than any sync."""


class PairFault(Running):
    """Counts the effects of a link fault on the messages from node `pair[0]` to node `pair[1]`."""

    def __init__(self, world: World, fault: Fault, pair: tuple[str, str]) -> None:
        super().__init__(world, fault)
        self.pair = pair

    def counts(self) -> dict[str, int]:
        """Returns the numbers of `dropped_messages` and `delayed_messages`, without those that are 0."""
        found = {
            "dropped_messages": self.effects["dropped"],
            "delayed_messages": self.effects["delayed"] + self.effects["queued"],
        }
        return {name: count for name, count in found.items() if count}


@dataclasses.dataclass(slots=True)
class LinkFault:
    """An active fault on links."""

    fault: Fault
    pair_faults: list[PairFault]


class ClusterControl:
    """Performs operations on a running cluster: `act(name, ...)` calls the method of that name. All faults are recorded for
    reports."""

    def __init__(
        self, world: World, clock: WorldClock, domains: Mapping[str, str], shapes: Mapping[str, str], diallers: Sequence[Dialler]
    ) -> None:
        """`domains`: node -> its power domain (the nodes with a common power supply). `shapes`: label of a link fault -> the
        affected links in words, for reports. `diallers`: the network endpoints of all clients."""
        self.schedule: list[Fault] = []
        """All faults so far, in order."""
        self.bites: dict[int, int] = {}
        """Number in `schedule` -> how often the fault had an effect."""
        self.note: Callable[..., None] = lambda event, **fields: None
        """Called with the name and fields of each operation that `VirtualCluster.watching` reports."""
        self._world = world
        self._timeline = world.timeline
        self._clock = clock
        self._domains = domains
        self._shapes = shapes
        self._diallers = diallers
        self._attacker: Attacker | None = None
        self._attack_scope = trio.CancelScope()
        self._link_faults: dict[str, LinkFault] = {}
        self._under_way: dict[str, Fault] = {}
        """Power cuts, pauses, kills, disk hangs and attacks that have not ended, by domain, node or `ATTACK`."""

    async def act(self, operation: str, **arguments: Any) -> dict[str, Any]:
        """Perform the operation with this name. Returns its result; times in it are virtual microseconds."""
        done: dict[str, Any] = await getattr(self, operation)(**arguments)
        return done

    # ----------------------------------------------------------------------------------------- records for reports

    def begin(self, kind: str, params: dict[str, Any]) -> Fault:
        """Record that a fault begins now. Returns the record, which `end` needs."""
        now = self._timeline.now
        fault = Fault(len(self.schedule) + 1, kind, now, NEVER, params)
        self.schedule.append(fault)
        if self._world.trace is not None:
            words = " ".join(f"{key}={value}" for key, value in params.items())
            self._world.trace.tell(now, "fault", number=fault.number, name=kind, text=f"{kind} {words}")
        return fault

    def end(self, fault: Fault, bites: int) -> None:
        """Record that a fault ends now. `bites`: how often it had an effect."""
        now = self._timeline.now
        self.schedule[fault.number - 1] = dataclasses.replace(fault, until=now)
        self.bites[fault.number] = bites
        if self._world.trace is not None:
            self._world.trace.tell(now, "calm", number=fault.number)

    # ------------------------------------------------------------------------------------------------------- power

    async def cut(self, domain: str, trap: bool = False, seed: int = 0) -> dict[str, Any]:
        """Cut the power of a domain, or of all with `ALL`. `trap`: first wait until a node has unsynced bytes, but at most
        `UNSYNCED_WAIT`. `seed` is ignored; the seed of the run decides what happens to unsynced bytes. Raises Undrawable if a
        domain already has no power."""
        domains = list(dict.fromkeys(self._domains.values())) if domain == ALL else [domain]
        for name in domains:
            if name in self._under_way:
                raise Undrawable(f"domain {name} has no power already, so it cannot be cut")
        hosts = [host for host in self._world.hosts.values() if self._domains[host.name] in domains]
        if trap:
            await self._wait_for_unsynced_bytes(hosts)
        now = self._timeline.now
        fault = self.begin("outage", {"place": domain})
        with_unsynced = [host.name for host in hosts if host.running and host.disk.unsynced_bytes]
        for name in domains:
            self._under_way[name] = fault
            self._world.power.cut(f"site/{name}")
        losses = {}
        for host in hosts:
            # With `trap` the power fails right after the first node with unsynced bytes has passed them to the kernel. The kernel
            # has not started to write them to the disk, so they cannot be torn. Bytes of the other nodes may survive, be lost or
            # be torn.
            host.disk.fates = LOST if trap and with_unsynced[:1] == [host.name] else FATES
            loss = host.cut_power()
            losses[host.name] = {"dropped_bytes": loss.dropped_bytes, "torn_bytes": loss.torn_bytes}
            host.disk.fates = FATES
        for name in domains:
            self.note("cut", domain=name)
        return {"cut_at": now, "held": with_unsynced, "losses": losses}

    async def _wait_for_unsynced_bytes(self, hosts: Sequence[Host]) -> None:
        """Wait until one of the nodes has unsynced bytes, but at most `UNSYNCED_WAIT` microseconds."""
        found, until = trio.Event(), self._timeline.now + UNSYNCED_WAIT

        def look(_: Any) -> None:
            if self._timeline.now >= until or any(host.running and host.disk.unsynced_bytes for host in hosts):
                found.set()
                self._clock.wake()
            else:
                self._timeline.after(UNSYNCED_POLL, look)

        self._timeline.after(0, look)
        await found.wait()

    async def restore(self, domain: str) -> dict[str, Any]:
        """Restore the power of a domain and start its nodes."""
        fault = self._under_way.pop(domain)
        for node in self._world.power.restore(f"site/{domain}"):
            self._world.hosts[node].boot()
        self.note("restore", domain=domain)
        if fault not in self._under_way.values():
            self.end(fault, 1)
        return {"restored_at": self._timeline.now}

    async def battery(self, domain: str, on: bool) -> dict[str, Any]:
        """Tell the nodes of a domain (or of `ALL`) whether they run on battery power."""
        for host in self._world.hosts.values():
            if domain in (ALL, self._domains[host.name]):
                host.set_battery(on)
        self.note("battery", domain=domain, on=on)
        return {"at": self._timeline.now}

    async def silence(self, domain: str) -> dict[str, Any]:
        """Disconnect the nodes of a domain from each other, all other nodes and all clients. They keep running."""
        nodes = [node for node, at in self._domains.items() if at == domain]
        others = [OUTSIDE, *self._domains]
        pairs = [(a, b) for node in nodes for other in others if other != node for a, b in ((node, other), (other, node))]
        return {"silenced_at": (await self.partition(f"network {domain}", pairs))["laid_at"]}

    async def unsilence(self, domain: str) -> dict[str, Any]:
        """Reconnect a domain."""
        return {"unsilenced_at": (await self.heal(f"network {domain}"))["healed_at"]}

    # --------------------------------------------------------------------------------------------------- processes

    async def pause(self, node: str, quiet: bool = False) -> dict[str, Any]:
        """Pause a node's process. `quiet`: do not record this as a fault."""
        self._world.hosts[node].pause(NEVER)
        if quiet:
            return {"node": node, "paused_at": self._timeline.now}
        return self._begin_on_node(node, "pause", "paused_at")

    async def resume(self, node: str, quiet: bool = False) -> dict[str, Any]:
        """Resume a paused process. `quiet`: as for `pause`."""
        self._world.hosts[node].resume()
        if quiet:
            return {"node": node, "resumed_at": self._timeline.now}
        return self._end_on_node(node, "resume", "resumed_at")

    async def kill(self, node: str) -> dict[str, Any]:
        """Kill a node's process. Its machine still runs: it keeps the written data and resets the client connections."""
        self._world.hosts[node].kill()
        for dialler in self._diallers:
            dialler.reset(node)
        return self._begin_on_node(node, "kill", "killed_at")

    async def upgrade(self, node: str) -> dict[str, Any]:
        """Shut down a node in an orderly way, and start it again. On virtual time there is only one version of the program."""
        host = self._world.hosts[node]
        host.leave()
        await trio.sleep(SHUTDOWN_S)
        host.kill()
        for dialler in self._diallers:
            dialler.reset(node)
        host.boot()
        fault = self.begin("restart", {"node": node})
        self.end(fault, 1)
        return {"node": node, "started_at": self._timeline.now}

    async def start(self, node: str) -> dict[str, Any]:
        """Start a process that was killed, or that has ended because the node was removed from the cluster."""
        self._world.hosts[node].boot()
        if node not in self._under_way:
            return {"node": node, "started_at": self._timeline.now}
        return self._end_on_node(node, "start", "started_at")

    # ------------------------------------------------------------------------------------------------------- disks

    async def hang(self, node: str) -> dict[str, Any]:
        """Let a node's disk hang: no sync returns until `unhang`."""
        done = self._begin_on_node(node, "hang", "hung_at")
        self._world.hosts[node].stall = Running(self._world, self._under_way[node])
        return done

    async def unhang(self, node: str) -> dict[str, Any]:
        """End `hang`."""
        self._world.hosts[node].unstall()
        return self._end_on_node(node, "unhang", "released_at")

    async def damage(self, node: str, seed: int) -> dict[str, Any]:
        """Change a bit in the journal of a node that does not run. `seed` decides which bit."""
        disk, rng = self._world.hosts[node].disk, Random(f"{seed}/{node}")
        place = place_to_damage(disk.listing(), disk.contents, rng)
        if place is None:
            raise Undrawable(f"the journal of {node} is too short to be damaged")
        name, offset = place
        self._world.excused[node] = "its journal was damaged"
        overwrite(disk, name, offset, bytes([disk.contents(name)[offset] ^ 1 << rng.randrange(8)]), "damage")
        return {"node": node, "file": name, "offset": offset}

    async def erase(self, node: str, seed: int = 0) -> dict[str, Any]:
        """Delete all files of a node that does not run. `seed` is ignored."""
        self._world.excused[node] = "its disk was erased"
        self._world.hosts[node].wipe()
        return {"node": node}

    def _begin_on_node(self, node: str, kind: str, time_key: str) -> dict[str, Any]:
        self._under_way[node] = self.begin(kind, {"node": node})
        self.note(kind, node=node, domain=self._domains[node])
        return {"node": node, time_key: self._timeline.now}

    def _end_on_node(self, node: str, kind: str, time_key: str) -> dict[str, Any]:
        self.end(self._under_way.pop(node), 1)
        self.note(kind, node=node, domain=self._domains[node])
        return {"node": node, time_key: self._timeline.now}

    # ----------------------------------------------------------------------------------------------------- clients

    async def attack(self, seed: int) -> dict[str, Any]:
        """Start a hostile client."""
        world = self._world
        name = f"x{len(self.schedule) + 1}"
        world.connect(name)
        dialler = Dialler(world, name)
        dialler.clock = self._clock
        workload = world.machine.workload(name, world.streams.of(f"client/{name}"))
        attacker = self._attacker = Attacker(
            dialler.members(), dialler.dial, CLUSTER, workload.query(), workload.command(0, 0), Random(seed)
        )
        self._under_way[ATTACK] = self.begin("hostile client", {"client": name})
        self.note("attack", client=name)

        async def attack() -> None:
            with self._attack_scope:
                await attacker.run()

        self._attack_scope = trio.CancelScope()
        self._clock.nursery.start_soon(attack)
        return {}

    async def burn(self, share: float) -> dict[str, Any]:
        """Record a busy program, which has no effect: on virtual time it takes no CPU time from the nodes."""
        self._attacker = None
        self._under_way[ATTACK] = self.begin("busy program", {})
        return {}

    async def relent(self) -> dict[str, Any]:
        """End the attack or the busy program. Returns how often each kind of attack reached a node."""
        self._attack_scope.cancel()
        counts = dict(self._attacker.counts) if self._attacker is not None else {}
        self.end(self._under_way.pop(ATTACK), sum(counts.values()))
        return {"counts": counts, "cpu_s": 0.0}

    # ------------------------------------------------------------------------------------------------------- links

    async def partition(self, label: str, pairs: Sequence[Sequence[str]]) -> dict[str, Any]:
        """Cut links. `pairs`: (sender, receiver). `label`: the name under which `heal` ends the fault."""
        return self._lay("partition", label, pairs, lambda link, pair_fault: link.cut(pair_fault))

    async def delay(self, label: str, pairs: Sequence[Sequence[str]], delay_us: int, jitter_us: int, seed: int) -> dict[str, Any]:
        """Delay every message from the sender to the receiver of a pair by `delay_us` plus at most `jitter_us`. `seed` is
        ignored; the seed of the run decides how long."""

        def lay(link: Link, pair_fault: PairFault) -> None:
            link.lay(Condition("delay", pair_fault, pair_fault.rng, low=delay_us, high=delay_us + jitter_us))

        return self._lay("delay", label, pairs, lay)

    async def rate(self, label: str, pairs: Sequence[Sequence[str]], bytes_per_s: int) -> dict[str, Any]:
        """Limit the bandwidth from the sender to the receiver of each pair. Messages that exceed it wait. `OUTSIDE` in a pair
        stands for all clients; they share the limit."""
        shared: dict[tuple[str, str], Condition] = {}

        def lay(link: Link, pair_fault: PairFault) -> None:
            if pair_fault.pair not in shared:
                shared[pair_fault.pair] = Condition("capacity", pair_fault, pair_fault.rng, high=NEVER, bytes_per_s=bytes_per_s)
            link.lay(shared[pair_fault.pair])

        return self._lay("rate", label, pairs, lay)

    def _lay(
        self, kind: str, label: str, pairs: Sequence[Sequence[str]], add: Callable[[Link, PairFault], None]
    ) -> dict[str, Any]:
        """Add a fault to the links of all pairs. `add(link, pair_fault)` adds it to one link."""
        fault = self.begin(kind, {"links": self._shapes.get(label, label)})
        link_fault = self._link_faults[label] = LinkFault(fault, [])
        for source, dest in pairs:
            pair_fault = PairFault(self._world, fault, (source, dest))
            link_fault.pair_faults.append(pair_fault)
            for link in self._world.network.between(source, dest):
                add(link, pair_fault)
        self.note(kind, label=label, pairs=[list(pair) for pair in pairs])
        return {"laid_at": self._timeline.now}

    async def heal(self, label: str) -> dict[str, Any]:
        """End the link fault with this label. Returns its effects, see `_effects`."""
        link_fault = self._link_faults[label]
        for pair_fault in link_fault.pair_faults:
            for link in self._world.network.between(*pair_fault.pair):
                link.mend(pair_fault)
                link.lift(pair_fault)
        self.end(link_fault.fault, sum(sum(pair_fault.effects.values()) for pair_fault in link_fault.pair_faults))
        done = self._effects(label)
        self.note("heal", label=label, **done)
        return {"healed_at": self._timeline.now, **done}

    async def faults(self, labels: Sequence[str]) -> dict[str, Any]:
        """Returns the effects of link faults so far, by label."""
        return {label: self._effects(label) for label in labels}

    def _effects(self, label: str) -> dict[str, Any]:
        """Returns the numbers of dropped and delayed messages of a link fault: `counts` in total, `by_direction` for each
        pair."""
        total: Counter[str] = Counter()
        rows: list[dict[str, Any]] = []
        for pair_fault in self._link_faults[label].pair_faults:
            found = pair_fault.counts()
            if found:
                rows.append({"sender": pair_fault.pair[0], "receiver": pair_fault.pair[1], **found})
            total.update(found)
        return {"counts": dict(total), "by_direction": rows}
