"""Checks writes through a follower, by what clients see. A run with the fault `out of reach` has this round once it is healed.

The clients write while the leader is cut off from them. Then they write again while a message is lost between the nodes, and
after one has tried to use up the numbers of another's session. The final checks of the history show that each write took effect
once, and was its client's own."""

from dataclasses import replace
from functools import partial
from typing import Any, Final

from consensus import wire
from node.protocol import FromClient, FromLeader, Outcome
from sim.faults.fault import MAX_NUMBER, Fault
from sim.virtual.base_world import BaseWorld
from sim.virtual.clients.client import Client
from sim.virtual.faults.out_of_reach import OUT_OF_REACH
from sim.virtual.oracles.oracle import Violation
from sim.virtual.phases.healing import Healing, Stuck

IN_FLIGHT: Final = 3
"""A client sends this many requests without waiting for a reply."""
THEFT_US: Final = 50_000
"""The head start of a client that writes in another's session."""


class ForwardingRound:
    """`run` raises Stuck or Violation if a check fails."""

    def __init__(self, world: BaseWorld) -> None:
        self._world = world
        self._has_lost_one = False

    def is_due(self) -> bool:
        """Whether the plan asks for this round, and the cluster has a correct leader and a follower."""
        world = self._world
        if not any(fault.kind == OUT_OF_REACH for fault in world.plan.schedule):
            return False
        return world.protocol.changes_members and not world.damage.diverged and len(world.names) - len(world.lost()) > 1

    def run(self) -> None:
        world = self._world
        world.enter_phase("faults", "clients reach the leader only through followers")
        fault = world.inject(Fault(MAX_NUMBER - 3, OUT_OF_REACH, 0, 0, {"variant": "both"}))
        for client in world.clients:
            for node in world.names:
                world.network.links[node, client.name].deliver = partial(self._check_receiver, client)
        self._check_progress()
        self._check_order()
        if len(world.clients) > 1:
            world.clients[1].write_in_session_of(world.clients[0], fault.rng)
            world.timeline.run(world.timeline.now + THEFT_US)
            self._check_progress()
        world.end_fault(fault)

    def _check_receiver(self, client: Client, carried: tuple[Any, Any]) -> None:
        """Deliver a message to a client, unless it has the results of another one."""
        _, message = carried
        reply = wire.decode(message.body) if type(message) is FromLeader else None
        for other in self._world.clients:
            if type(reply) is Outcome and reply.session == other.session and other is not client:
                raise Violation("forwarded replies", f"a follower has sent results of {other.name} to {client.name}")
        client.hear(carried)

    def _check_progress(self) -> None:
        world = self._world
        before = {client.name: client.done for client in world.clients}
        for client in world.clients:
            client.load = replace(client.load, sleep=0.0, wander=0.0, pause=(20_000, 40_000), beat=0)
            client.active = True
            client.act_once()

        def all_have_written() -> bool:
            for client in world.clients:
                client.active = client.done == before[client.name]
            return not any(client.active or client.open for client in world.clients)

        if not Healing(world).wait(all_have_written):
            raise self._stuck()

    def _check_order(self) -> None:
        world = self._world
        client = world.clients[0]
        for host in world.hosts.values():
            host.hears_only = self._lose_one
        client.refusal = ""
        for _ in range(IN_FLIGHT):
            client.write_once()
        writes = list(client.open.values())
        if not Healing(world).wait(lambda: not client.open):
            raise self._stuck()
        for host in world.hosts.values():
            host.hears_only = None
        if client.refusal or not writes:
            return  # a refused write may be overtaken on the direct route, too
        world.count("forwarded writes whose order was checked")
        places = [(write.index or 0, write.place or 0) for write in writes]
        if places != sorted(places):
            raise Violation("forwarded order", f"{client.name} wrote through a follower, and the log has the order {places}")

    def _lose_one(self, sender: str, message: Any) -> bool:
        """Returns False for the first message that continues a tunnel."""
        if self._has_lost_one or type(message) is not FromClient or not message.number:
            return True
        self._has_lost_one = True
        return False

    def _stuck(self) -> Stuck:
        return Stuck(f"writes do not get through, although the clients reach followers of the leader\n{self._world.explain()}")
