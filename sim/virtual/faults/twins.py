"""Twins (Bano et al., "Twins: BFT Systems Made Robust", OPODIS 2021): one member runs twice, with the same name and key.

Neither instance knows of the other, and both follow the protocol. Together they are a Byzantine member that proposes two blocks,
votes twice, and forgets what it has promised, whatever the protocol is. The first instance is the node itself. The second is a
bare core that starts from a copy of the node's disk, and has no disk or clients of its own.
"""

from __future__ import annotations

from itertools import cycle, permutations
from typing import Any

from consensus.core import Core, NodeId, Out
from consensus.sendable import as_received
from node.disk import DiskError
from node.storage.disk_contents import read_disk
from node.storage.journal import JournalError
from node.storage.snapshot import SnapshotError
from sim.faults.byzantine.base import ByzantineContext, ByzantineStrategy, Send
from sim.faults.twins import KIND, PRIME, are_connected, read
from sim.virtual.base_world import BaseWorld
from sim.virtual.disk.memory_disk import MemoryDisk
from sim.virtual.environment import ActiveFault, Course, Verdict
from sim.virtual.host import RESERVE_BYTES, Host


class Twin(ByzantineStrategy):
    """Runs the second instance of a node, and lets each instance talk only to its side of the partition."""

    name = KIND
    every = 4_000

    def __init__(self, own: ByzantineContext, host: Host, core: Core) -> None:
        super().__init__(own)
        self.sides: dict[str, int] = {}
        self._host = host
        self._core: Core | None = core
        self._out = Out()
        self._led_round = -1
        self._give("start")

    def diverge(self) -> None:
        """Give the second instance a request that the first does not have, so that their next blocks differ."""
        self._give("propose", [self.new_request()])

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        return [(dest, message)] if are_connected(self.sides, self.own.node, dest) else []

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        if are_connected(self.sides, self.own.node + PRIME, sender):
            self._give("receive", sender, as_received(message))
        return [(sender, message)] if are_connected(self.sides, self.own.node, sender) else []

    def tick(self, now: int) -> list[Send]:
        if self._core is not None and self._core.deadline <= self._host.clock.read(now):
            self._give("timeout")
        view = self._core.observe() if self._core is not None else None
        if view is not None and view.facts.get("leader") == self.own.node and view.term > self._led_round:
            self._led_round = view.term
            self.diverge()  # the request from the beginning of the partition may be committed by now
        return []

    def _give(self, method: str, *arguments: Any) -> None:
        """Call a method of the second core, and carry out its output. Its records count as durable at once."""
        core, out = self._core, self._out
        if core is None:
            return
        local = self._host.clock.read(self._host.world.timeline.now)
        try:
            getattr(core, method)(*arguments, local, out)
            while out.records:
                out.records.clear()
                core.persisted(out.ticket, local, out)
        except Verdict:
            raise
        except Exception as error:
            # A protocol may rightly raise when it meets its own signature on something that it has never signed. That is no
            # failure, but the node has no twin from then on, so the run's notes say it.
            self._host.world.count(f"twins that stopped with {type(error).__name__}")
            self._core = None
            return
        for dest, message in (*out.now, *out.wait):
            if are_connected(self.sides, self.own.node + PRIME, dest):
                self.send(dest, message)
        out.clear()


def _second_core(world: BaseWorld, running: ActiveFault, host: Host) -> Core | None:
    """Returns a core that has recovered from a copy of the node's disk, or None if that disk is damaged."""
    core = world.protocol.core(host.name, world.names, running.rng, world.plan, host.has_signed)
    copy = MemoryDisk()
    copy.restore(host.disk.image())
    try:
        found = read_disk(copy, host.identity, core, archive=False, reserve=RESERVE_BYTES, entropy=running.rng.randbytes)
        core.recover(found.recovered.records, found.newest[0] if found.newest else None)
    except (DiskError, JournalError, SnapshotError, ValueError):
        return None
    return core


def run_twice(world: BaseWorld, running: ActiveFault, host: Host, own: ByzantineContext) -> Course:
    """Let a node run twice. The parameter `partitions` lists partitions (`sim.faults.twins`), which take turns. Each lasts
    `pace` microseconds."""
    params = running.fault.params
    core = _second_core(world, running, host)
    if core is None:
        return
    twin = Twin(own, host, core)
    host.lie(twin, running)
    host.judged = False
    pairs = list(permutations([name for name in world.names if name != host.name], 2))
    try:
        for partition in cycle(params["partitions"]):
            twin.sides = read(partition)
            if world.trace is not None:
                world.trace.tell(world.timeline.now, "event", host.name, name=KIND, fields={"partition": partition or "none"})
            for pair in pairs:
                world.network.links[pair].mend(running)
                if not are_connected(twin.sides, *pair):
                    world.network.links[pair].cut(running)
            twin.diverge()
            yield params["pace"]
    finally:
        host.stop_lying()
        for pair in pairs:
            world.network.links[pair].mend(running)
