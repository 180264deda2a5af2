"""The fault that cuts the leader off from its clients, so that they write through followers."""

from random import Random
from typing import Final

from sim.faults.catalogue import REACHES
from sim.faults.fault import Params, Topology
from sim.virtual.base_world import BaseWorld
from sim.virtual.clients.client import Client
from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.kind import UNTIL_THE_END, built_in
from sim.virtual.net.network import OUTSIDE

OUT_OF_REACH: Final = "out of reach"


def _out_of_reach(world: BaseWorld, running: ActiveFault) -> Course:
    """The links between the clients and the present leader are cut. Meanwhile, simulated clients write through followers,
    whoever leads, so that tunnels also meet changes of the leader. The project's own clients decide for themselves."""
    variant = running.fault.params["variant"]
    leader = world.leader() or running.rng.choice(world.names)
    requests = world.network.between(OUTSIDE, leader) if variant != "replies" else []
    replies = world.network.between(leader, OUTSIDE) if variant != "requests" else []
    clients = [client for client in world.clients if isinstance(client, Client)]
    try:
        for link in requests + replies:
            link.cut(running)
        for client in clients:
            client.detoured_by.append(running)
        yield UNTIL_THE_END
    finally:
        for link in requests + replies:
            link.mend(running)
        for client in clients:
            client.detoured_by.remove(running)


def _draw(rng: Random, topology: Topology) -> Params:
    return {"variant": rng.choice(REACHES)}


KINDS: Final = (built_in(OUT_OF_REACH, _out_of_reach, _draw),)
