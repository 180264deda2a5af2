"""Tests of a client's connections to scripted nodes: silent nodes, malformed messages, and closing."""

import pytest
import trio
from client_peer import CLUSTER, PeerWorld, client_of, gather
from trio.testing import MockClock

from consensus import wire
from node.io.client.client import BadCommand, ClientError, Event, NotDone, OutcomeUnknown, open_client
from node.io.client.commands import LONGEST_COMMAND
from node.io.config.config import Member
from node.io.net.frames import FrameStream
from node.protocol import Goodbye, Hello, Outcome, Ping, Query, Submit, UnreachableMembers


async def test_a_node_that_falls_silent_is_dropped_and_dialled_again(autojump_clock: MockClock, world: PeerWorld) -> None:
    events: list[Event] = []
    async with client_of(world, events) as client:
        await client.submit(b"x")
        peer = world.peers["n1"]
        await trio.sleep(0.5)
        start, dials = trio.current_time(), peer.dials
        peer.silent = True
        peer.reachable = False
        pending = client.begin(b"y")
        await trio.sleep(0.42)
        gone = [event for event in events if event.kind == "disconnected"]
        assert [event.node for event in gone] == ["n1"]
        assert gone[0].detail == "silent for 300 ms"
        assert 0.2 <= gone[0].at - start <= 0.41
        peer.silent = False
        peer.reachable = True
        with trio.fail_after(3):
            assert (await pending.wait()).attempts > 1
        assert peer.dials > dials
    assert [command for _, _, command in world.log] == [b"x", b"y"]


async def test_every_error_says_how_to_upgrade_nodes_that_are_too_old(autojump_clock: MockClock, world: PeerWorld) -> None:
    advice = "Upgrade through 0.8.0, or stop all nodes"
    for peer in world.peers.values():
        peer.scripts[Hello] = lambda *_: [Hello(wire.OLDEST - 1, CLUSTER, "node"), Goodbye("unknown wire version")]

    async with open_client(world.members, cluster=CLUSTER, dial=world.dial, seed=1) as client:
        with pytest.raises(NotDone, match=advice):
            await client.submit(b"x", deadline_s=1)
        with pytest.raises(ClientError, match=advice):
            await client.query(b"q")
        with pytest.raises(ClientError, match=advice):
            await client.status("n1")


async def test_a_connection_stays_open_while_a_long_request_is_on_its_way_although_no_answer_can_arrive(
    autojump_clock: MockClock, world: PeerWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    def sent(frames: FrameStream) -> tuple[int, int]:
        """A request of 3 MB over a link with 1 MB a second. Later, a proxy accepts everything, although the node is gone."""
        acknowledged = int((trio.current_time() - began) * 1_000_000)
        return acknowledged, max(0, 3_000_000 - acknowledged)

    events: list[Event] = []
    async with client_of(world, events) as client:
        began = trio.current_time()
        monkeypatch.setattr(FrameStream, "sent", sent)
        world.peers["n1"].silent = True
        await trio.sleep(2.9)
        assert client.connected == ("n1", "n2", "n3")
        assert not any(type(message) is UnreachableMembers for message in world.peers["n2"].heard), (
            "no alarm: the node is reachable"
        )
        await trio.sleep(0.6)
        gone = [(event.node, event.detail) for event in events if event.kind == "disconnected"]
        assert gone == [("n1", "silent for 300 ms")]


async def test_a_node_that_answers_heartbeats_stays_connected(autojump_clock: MockClock, world: PeerWorld) -> None:
    events: list[Event] = []
    async with client_of(world, events) as client:
        await trio.sleep(30)
        assert client.connected == ("n1", "n2", "n3")
    assert sum(event.kind == "disconnected" for event in events[:-3]) == 0
    pings = [message for message in world.peers["n2"].heard if type(message) is Ping]
    assert 290 <= len(pings) <= 310


async def test_garbage_from_a_node_ends_its_connection_only(autojump_clock: MockClock, world: PeerWorld) -> None:
    events: list[Event] = []
    async with client_of(world, events) as client:
        world.peers["n2"].push_raw(b"\xc1\xc1\xc1")
        await trio.sleep(0.001)
        assert client.connected == ("n1", "n3")
        world.peers["n3"].push(Query(1, 0, 0, 1, b""))
        await trio.sleep(0.001)
        assert client.connected == ("n1",)
        world.peers["n1"].push(Outcome(101, 1, b"", [1], [], []))
        await client.submit(b"x")
        world.peers["n1"].push(Outcome(101, 1, b"", [1], [], []))
        await trio.sleep(0.001)
        assert client.connected == ()
        await client.wait_connected()
    told = {event.node: event.detail for event in events if "sent an invalid message" in event.detail}
    assert "not msgpack" in told["n2"]
    assert "unexpected Query" in told["n3"]
    assert "1 numbers, 0 places and 0 results" in told["n1"]


async def test_a_dead_node_is_dialled_less_and_less_often(autojump_clock: MockClock, world: PeerWorld) -> None:
    world.peers["n3"].reachable = False
    async with client_of(world):
        await trio.sleep(60)
    # With full jitter and a maximum of 1 s there are about two attempts per second. With a fixed delay of 20 ms there would be
    # 3000 in total.
    assert 60 < world.peers["n3"].dials < 250


async def test_a_node_that_hangs_in_the_handshake_is_given_up_and_named(autojump_clock: MockClock, world: PeerWorld) -> None:
    world.peers["n3"].reachable = False
    world.peers["n3"].silent = True
    async with client_of(world) as client:
        await trio.sleep(1.5)
        text = "connected to 2 of 3 nodes within 1 s (n3: no connection within 1000 ms)"
        with pytest.raises(ClientError) as caught:
            await client.wait_connected(timeout_s=1)
        assert str(caught.value) == text


async def test_a_missing_leader_is_named_even_if_a_node_is_not_connected(autojump_clock: MockClock, world: PeerWorld) -> None:
    world.peers["n3"].reachable = False
    world.lead(None)
    async with client_of(world) as client:
        with pytest.raises(ClientError, match="no leader is known after 1 s"):
            await client.wait_connected(2, leader=True, timeout_s=1)


async def test_a_command_that_no_node_would_accept_is_refused_at_once(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        with pytest.raises(BadCommand, match="max_command_bytes"):
            await client.submit(bytes(LONGEST_COMMAND + 1))


async def test_closing_the_client_settles_all_commands(autojump_clock: MockClock, world: PeerWorld) -> None:
    world.peers["n1"].scripts[Submit] = lambda peer, m: []
    async with client_of(world) as client:
        sent = client.begin(b"x")
        await trio.sleep(0.1)
        world.lead(None)
        await trio.sleep(0.1)
        fresh = client.begin(b"y")
    assert await gather([sent, fresh]) == [OutcomeUnknown, NotDone]
    with pytest.raises(NotDone, match="closed"):
        client.begin(b"z")


async def test_an_exception_in_the_async_with_block_is_raised_unchanged(autojump_clock: MockClock, world: PeerWorld) -> None:
    with pytest.raises(KeyError, match="mine"):
        async with client_of(world):
            raise KeyError("mine")


async def test_an_empty_list_of_members_and_duplicate_members_are_refused(autojump_clock: MockClock, world: PeerWorld) -> None:
    for members in ([], [world.members[0]] * 2):
        with pytest.raises(ValueError, match="different ids"):
            async with open_client(members, cluster=CLUSTER, dial=world.dial):
                pass


@pytest.mark.parametrize("round_trip_s", [2.2, 6])
async def test_a_new_client_connects_once_and_asks_for_a_status_over_slow_links(
    autojump_clock: MockClock, world: PeerWorld, round_trip_s: float
) -> None:
    events: list[Event] = []
    for peer in world.peers.values():
        peer.round_trip_s = round_trip_s

    async with open_client(world.members, cluster=CLUSTER, dial=world.dial, events=events.append) as client:
        await client.wait_connected(timeout_s=3 * round_trip_s + 0.1)
        assert await client.status("n1") == {"node": "n1"}
        await client.submit(b"x")

        assert not [event for event in events if event.kind == "disconnected"]


async def test_a_slow_handshake_does_not_delay_noticing_the_next_power_cut(autojump_clock: MockClock, world: PeerWorld) -> None:
    async def dial_paused_node(member: Member) -> FrameStream:
        await trio.sleep(10)
        return await world.dial(member)

    async with open_client(world.members, cluster=CLUSTER, dial=dial_paused_node) as client:
        await client.wait_connected(timeout_s=11)
        world.peers["n1"].silent = True
        await trio.sleep(0.5)

        assert "n1" not in client.connected
