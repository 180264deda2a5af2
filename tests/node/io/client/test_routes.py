"""Tests of the routes on which the real client reaches the leader of simulated nodes."""

import itertools
from collections.abc import Awaitable, Callable
from random import Random

import pytest
import trio

from node.io.client.client import Client, Event, PendingCommand
from node.io.client.tunnel import WINDOW_BYTES
from node.kv import put
from node.protocol import FromClient, ToClient
from node.replica.tunnels import IDLE_US
from sim.faults.fault import Fault
from sim.faults.shaping import Shaper
from sim.virtual.context import ActiveFault
from sim.virtual.determinism.trio_clock import TimelineClock
from sim.virtual.net.network import Condition
from sim.virtual.plan import Plan
from sim.virtual.world import World

pytestmark = pytest.mark.simulation


class Scene:
    """Three nodes with a leader, and one client that connects in `play`."""

    client: Client

    def __init__(self) -> None:
        self.world = World(Plan(1, nodes=3, clients=1, project_client=True), [])
        self.world.begin()
        self.world.timeline.run(1_000_000)
        self.leader = self.world.leader()
        self.followers = [name for name in self.world.names if name != self.leader]
        self.events: list[Event] = []
        self.writes: list[PendingCommand] = []
        self._fault = ActiveFault(self.world, Fault(0, "delay", 0, 0, {}))

    def cut(self, source: str, dest: str) -> None:
        self.world.network.links[source, dest].cut(self._fault)

    def delay(self, node: str, ms: int) -> None:
        self.world.network.links[node, "c1"].lay(Condition("delay", self._fault, Random(0), 1.0, ms * 1000, ms * 1000))

    def narrow(self, source: str, dest: str) -> None:
        """Limit a link to 2 Mbit/s."""
        shaper = Shaper(lambda label, size: None)
        shaper.limit("narrow", 250_000)
        self.world.network.links[source, dest].shape(shaper, back=shaper)

    def routes(self) -> list[str | None]:
        return [event.node for event in self.events if event.kind == "route"]

    async def write_for(self, seconds: float) -> None:
        for _ in range(round(seconds * 20)):
            self.writes.append(self.client.begin(put(b"key", b"value"), deadline_s=1.5))
            await trio.sleep(0.05)

    def play(self, script: Callable[[], Awaitable[None]]) -> None:
        """Run the script, and check that its writes took effect in time, once and in order."""
        (dialler,) = self.world.clients
        dialler.clock = TimelineClock(self.world.timeline, self.world.verdicts)

        async def main() -> None:
            async with dialler.open_client("c1", 1, self.events.append) as self.client:
                await script()
                for write in self.writes:
                    await write.wait()

        dialler.clock.run(main, 1)
        places = [(write.index, write.place) for write in self.writes]
        assert places == sorted(places)
        assert self.world.hosts[self.world.leader()].replica.state.commands_applied == len(places)


@pytest.fixture
def scene() -> Scene:
    return Scene()


def test_a_new_client_writes_through_the_only_node_in_reach_and_later_returns_to_the_leader(scene: Scene) -> None:
    scene.cut("c1", scene.leader)
    scene.cut(scene.followers[0], "c1")

    async def script() -> None:
        await scene.write_for(2)
        scene.world.network.clear()
        await scene.write_for(3)

    scene.play(script)

    assert scene.routes() == [scene.followers[1], scene.leader]


def test_the_client_leaves_a_follower_that_loses_its_link_to_the_leader(scene: Scene) -> None:
    scene.cut("c1", scene.leader)

    async def script() -> None:
        await scene.write_for(0.5)
        scene.cut(scene.routes()[0], scene.leader)
        await scene.write_for(1)

    scene.play(script)

    assert sorted(scene.routes()) == scene.followers


@pytest.mark.parametrize("kind", [FromClient, ToClient])
def test_writes_keep_their_order_when_messages_are_lost_between_the_nodes(scene: Scene, kind: type) -> None:
    scene.cut("c1", scene.leader)
    numbers = itertools.count(1)
    for host in scene.world.hosts.values():
        host.hears_only = lambda sender, message: type(message) is not kind or next(numbers) % 11 > 0

    scene.play(lambda: scene.write_for(3))

    assert any(write.attempts > 1 for write in scene.writes)


def test_a_late_link_to_the_leader_is_avoided(scene: Scene) -> None:
    scene.delay(scene.leader, 100)

    scene.play(lambda: scene.write_for(3))

    assert [route in scene.followers for route in scene.routes()] == [True]


def test_distance_from_all_nodes_changes_no_route(scene: Scene) -> None:
    for node in scene.world.names:
        scene.delay(node, 200)

    scene.play(lambda: scene.write_for(3))

    assert (scene.routes(), {write.attempts for write in scene.writes}) == ([], {1})


def test_a_link_that_fails_again_and_again_is_trusted_less(scene: Scene) -> None:
    async def script() -> None:
        for _ in range(3):
            scene.cut("c1", scene.leader)
            await scene.write_for(0.5)
            scene.world.network.clear()
            await scene.write_for(3)

    scene.play(script)

    assert scene.routes().count(scene.leader) == 1


def test_more_than_a_window_of_commands_passes_without_a_second_copy(scene: Scene) -> None:
    scene.cut("c1", scene.leader)

    async def script() -> None:
        scene.writes = [scene.client.begin(put(b"key", bytes(WINDOW_BYTES // 32))) for _ in range(100)]

    scene.play(script)

    assert {write.attempts for write in scene.writes} == {1}


@pytest.mark.parametrize("is_mended", [True, False])
def test_the_first_write_after_a_quiet_time_is_not_sent_into_a_forgotten_tunnel(scene: Scene, is_mended: bool) -> None:
    scene.cut("c1", scene.leader)

    async def script() -> None:
        await scene.write_for(0.2)
        if is_mended:
            scene.world.network.clear()
        await trio.sleep(IDLE_US / 1e6 + 2)
        await scene.write_for(0.05)

    scene.play(script)

    assert scene.writes[-1].attempts == 1


def test_a_backlog_that_delays_the_pings_of_a_narrow_link_is_not_moved_to_an_equally_narrow_one(scene: Scene) -> None:
    for node in scene.world.names:
        scene.narrow("c1", node)

    async def script() -> None:
        await scene.client.wait_connected()
        await trio.sleep(0.2)  # until the round trips are known
        scene.writes = [scene.client.begin(put(b"key", bytes(50_000))) for _ in range(20)]
        for _ in range(70):  # two fifths of the link
            await trio.sleep(0.1)
            scene.writes.append(scene.client.begin(put(b"key", bytes(10_000))))

    scene.play(script)

    assert scene.routes() == []
    assert {write.attempts for write in scene.writes} == {1}


def test_a_tunnel_does_not_fill_a_narrow_link_between_the_nodes(scene: Scene) -> None:
    follower = scene.followers[0]
    scene.cut("c1", scene.leader)
    scene.cut("c1", scene.followers[1])
    scene.narrow(follower, scene.leader)
    flying_bytes = []

    async def script() -> None:
        for _ in range(100):  # four times as much as the link carries
            scene.writes.append(scene.client.begin(put(b"key", bytes(10_000))))
            await trio.sleep(0.01)
            flying_bytes.extend(tunnel._flying_bytes for tunnel in scene.client.writes._routes.tunnels.values())

    scene.play(script)

    assert max(flying_bytes) < 100_000, "the link carries this in 0.4 s"
