"""Tests of what the ends of a simulated link learn while a long message passes a rate limit."""

from itertools import pairwise
from random import Random
from typing import Any

import pytest

from consensus import wire
from consensus.core import RECEIVING_US
from node.protocol import Chunk
from sim.faults.fault import Fault
from sim.faults.shaping import MIN_RTO_US, Loss, Shaper
from sim.virtual.clients.connection import SimulatedConnection
from sim.virtual.clients.dialling import Dialler, Frames
from sim.virtual.context import ActiveFault
from sim.virtual.hosts.host import TURN_US
from sim.virtual.net.network import Link
from sim.virtual.plan import LinkProperties, Plan
from sim.virtual.world import World, observed

DELAY_US = 100_000
LONG = Chunk(1, 1, 2, bytes(50_000))
"""It takes half a second on a link of `narrowed`."""


class Listener:
    """Takes the place of a core's ability to hear long messages."""

    def __init__(self, world: World) -> None:
        self.times: list[int] = []
        self._world = world

    def ridethrough_receiving(self, sender: str, now: int, out: Any) -> None:
        if sender == "n1":
            self.times.append(self._world.timeline.now)


@pytest.fixture
def world() -> World:
    """A cluster whose nodes start no election, so that only the test sends messages."""
    timing = {"election": 60_000_000}
    started = observed(Plan(3, nodes=3, clients=1, timing=timing, weather=LinkProperties(low=DELAY_US, spread=1)))
    started.clients[0].active = False
    started.begin()
    return started


def narrowed(link: Link, loss: Loss | None = None) -> Link:
    shaper = Shaper(lambda label, size: None)
    shaper.limit("narrow", 100_000)
    if loss is not None:
        shaper.lose("lossy", loss)
    link.shape(shaper, shaper)
    return link


def listening(world: World) -> Listener:
    listener = world.hosts["n2"].replica.abilities.long_messages = Listener(world)
    return listener


def test_a_node_is_told_of_a_long_message_from_its_first_bytes_to_its_last(world: World) -> None:
    listener = listening(world)

    narrowed(world.network.links["n1", "n2"]).send(LONG)
    world.timeline.run(2_000_000)

    assert listener.times == pytest.approx(range(DELAY_US, DELAY_US + 500_001, RECEIVING_US), abs=TURN_US)


def test_a_short_message_on_a_free_link_is_not_announced(world: World) -> None:
    listener = listening(world)

    narrowed(world.network.links["n1", "n2"]).send(Chunk(1, 1, 2, bytes(1000)))
    world.timeline.run(2_000_000)

    assert listener.times == []


@pytest.mark.parametrize("what", ["cut", "pause", "sender's power"])
def test_a_long_message_is_no_sign_of_life_once_its_bytes_are_not_read(world: World, what: str) -> None:
    listener, link = listening(world), narrowed(world.network.links["n1", "n2"])
    link.send(LONG)
    world.timeline.run(210_000)

    if what == "cut":
        link.cut(ActiveFault(world, Fault(9, "loss", 0, 0)))
    elif what == "pause":
        world.hosts["n2"].pause(1_000_000)
    else:
        world.hosts["n1"].cut_power()
    world.timeline.run(2_000_000)

    assert listener.times[-1] == 200_000


def test_a_stream_that_a_lost_packet_has_stalled_is_silent(world: World) -> None:
    listener, link = listening(world), narrowed(world.network.links["n1", "n2"], Loss(0.5, Random(1)))

    link.send(LONG)
    world.timeline.run(60_000_000)

    assert listener.times[0] >= DELAY_US + MIN_RTO_US


def test_a_client_knows_that_its_long_message_is_getting_through(world: World) -> None:
    frames = Frames(Dialler(world, world.hosts, "c1"), SimulatedConnection("c1", world.hosts["n1"]))
    narrowed(world.network.links["c1", "n1"])
    with pytest.raises(StopIteration):  # `send` never waits
        frames.send([wire.encode(LONG)]).send(None)

    world.timeline.run(DELAY_US)
    assert not frames.is_slow()
    world.timeline.run(300_000)
    assert frames.is_slow()
    world.hosts["n1"].kill()
    world.timeline.run(400_000)
    assert not frames.is_slow()


def test_a_client_reads_the_parts_of_a_long_answer(world: World) -> None:
    dialler, connection = Dialler(world, world.hosts, "c1"), SimulatedConnection("c1", world.hosts["n1"])
    frames = dialler._open[connection] = Frames(dialler, connection)
    narrowed(world.network.links["n1", "c1"])

    connection.to_client(LONG)
    world.timeline.run(310_000)

    assert frames.read_at == pytest.approx(0.3)


def test_long_messages_to_two_nodes_share_an_uplink_and_are_heard_all_the_time(world: World) -> None:
    listener = listening(world)
    world.inject(Fault(1, "slowdown", 0, 0, {"bytes_per_s": 100_000, "uplink": True}))

    for node in ("n3", "n2"):
        world.network.links["n1", node].send(LONG)
    world.timeline.run(2_000_000)

    assert listener.times[0] < DELAY_US + 3 * RECEIVING_US
    assert listener.times[-1] == pytest.approx(DELAY_US + 1_000_000, abs=2 * RECEIVING_US)
    assert max(later - earlier for earlier, later in pairwise(listener.times)) < 2 * RECEIVING_US
