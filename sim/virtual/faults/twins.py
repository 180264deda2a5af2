"""Twins (Bano et al., "Twins: BFT Systems Made Robust", OPODIS 2021): one member runs twice, with the same name and key.

Neither instance knows of the other, and both follow the protocol. Together they are a Byzantine member that proposes two blocks,
votes twice, and forgets what it has promised, whatever the protocol is. The first instance is the node itself. The second is a
bare core that starts from a copy of the node's disk, and has no disk or clients of its own.
"""

from itertools import cycle, permutations
from typing import Any

from consensus.core import NodeId
from consensus.sendable import as_received
from sim.faults.byzantine.base import ByzantineContext, ByzantineStrategy, Send
from sim.faults.twins import KIND, PRIME, are_connected, read
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.second_core import SecondCore
from sim.virtual.hosts.host import Host


class Twin(ByzantineStrategy):
    """Runs the second instance of a node, and lets each instance talk only to its side of the partition."""

    name = KIND
    every = 4_000

    def __init__(self, own: ByzantineContext, host: Host, core: SecondCore) -> None:
        super().__init__(own)
        self.sides: dict[str, int] = {}
        self._host = host
        self._core = core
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
        if self._core.deadline <= self._host.clock.read(now):
            self._give("timeout")
        view = self._core.observe()
        if view is not None and view.facts.get("leader") == self.own.node and view.term > self._led_round:
            self._led_round = view.term
            self.diverge()  # the request from the beginning of the partition may be committed by now
        return []

    def _give(self, method: str, *arguments: Any) -> None:
        for dest, message in self._core.give(method, *arguments):
            if are_connected(self.sides, self.own.node + PRIME, dest):
                self.send(dest, message)


def run_twice(world: BaseWorld, running: ActiveFault, host: Host, own: ByzantineContext) -> Course:
    """Let a node run twice. The parameter `partitions` lists partitions (`sim.faults.twins`), which take turns. Each lasts
    `pace` microseconds."""
    params = running.fault.params
    members = world.names if world.lineage is None else world.founders
    core = SecondCore(host, world.protocol.core(host.name, members, running.rng, world.plan, host.has_signed), running.rng)
    if not core.is_running:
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
