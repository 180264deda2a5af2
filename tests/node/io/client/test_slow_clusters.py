"""Tests of a client whose scripted nodes are slow: its waits grow and shrink, and it makes few copies of what is merely slow."""

from typing import Any

import pytest
import signed_peers
import trio
from client_peer import Peer, PeerWorld, client_of
from signed_peers import SignedWorld, first_of
from trio.testing import MockClock

from node.io.client.client import Client, Event, PendingCommand, QueryFailed
from node.io.client.commands import AnswerTimeout
from node.io.config.config import Member
from node.io.net.frames import FrameStream
from node.protocol import Hello, OpenSession, Ping, Query, SignedOpen, SignedSubmit, Submit


def delay(peer: Peer, seconds: float, *kinds: type) -> None:
    """Let a node handle these kinds of messages late."""

    async def answer(message: Any) -> None:
        await trio.sleep(seconds)
        for reply in peer.usual(message):
            peer.push(reply)

    def script(peer: Peer, message: Any) -> list[Any]:
        assert peer.world.nursery is not None
        peer.world.nursery.start_soon(answer, message)
        return []

    peer.scripts.update(dict.fromkeys(kinds, script))


def delay_all(world: PeerWorld, seconds: float, *kinds: type) -> None:
    for peer in world.peers.values():
        delay(peer, seconds, *kinds)


async def write_for(client: Client, seconds: int) -> list[PendingCommand]:
    """Begin two commands a second."""
    writes = []
    for _ in range(2 * seconds):
        writes.append(client.begin(b"x"))
        await trio.sleep(0.5)
    return writes


def count(events: list[Event], kind: str) -> int:
    return sum(event.kind == kind for event in events)


async def test_connections_recover_from_sudden_round_trips_of_a_second_and_later_notice_silence_as_before(
    autojump_clock: MockClock, world: PeerWorld
) -> None:
    events: list[Event] = []
    quick_dial = world.dial
    handshake_s = 0.0

    async def dial(member: Member) -> FrameStream:
        await trio.sleep(handshake_s)
        return await quick_dial(member)

    world.dial = dial  # type: ignore[method-assign]
    async with client_of(world, events) as client:
        handshake_s = 2.0
        delay_all(world, 1.0, Hello, Ping)
        await trio.sleep(4)
        assert client.connected == ("n1", "n2", "n3")

        # With such round trips, a pause of this length means nothing.
        await trio.sleep(1)
        delay_all(world, 1.8, Ping)
        await trio.sleep(3)
        assert count(events, "disconnected") == 3

        delay_all(world, 0, Ping)
        await trio.sleep(43)
        world.peers["n1"].silent = True
        await trio.sleep(0.41)
        assert client.connected == ("n2", "n3")


async def test_attempts_to_connect_that_hang_do_not_delay_the_one_after_an_outage(
    autojump_clock: MockClock, world: PeerWorld
) -> None:
    peer = world.peers["n3"]
    peer.reachable, peer.silent = False, True
    async with client_of(world, reconnect_max_ms=20) as client:
        await trio.sleep(10)

        peer.reachable, peer.silent = True, False

        await client.wait_connected(timeout_s=1.05)


async def test_a_raft_client_learns_how_long_writes_take_and_forgets_it_again(
    autojump_clock: MockClock, world: PeerWorld
) -> None:
    async with client_of(world) as client:
        delay_all(world, 3.0, OpenSession, Submit)
        await write_for(client, 12)
        adapted = await write_for(client, 5)
        assert {(await write.wait()).attempts for write in adapted} == {1}

        world.peers["n1"].scripts.clear()
        await trio.sleep(40)
        world.peers["n1"].scripts[Submit] = lambda peer, message: []
        lost = client.begin(b"lost")
        await trio.sleep(1.1)
        assert lost.attempts == 2


async def test_a_backlog_that_the_leader_works_off_is_not_sent_again(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        await client.submit(b"first")
        backlog = []
        for place in range(1, 30):
            delay(world.peers["n1"], 0.4 * place, Submit)
            backlog.append(client.begin(b"x"))
            await trio.sleep(0.001)

        assert {(await write.wait()).attempts for write in backlog} == {1}


async def test_a_leader_that_stalls_gets_few_copies_of_long_commands(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        await client.submit(b"first")
        delay_all(world, 3.5, Submit)

        results = await client.submit_many([bytes(100_000)] * 20)

        assert sum(result.attempts - 1 for result in results) == 3, "one for each time-out"


def test_the_late_outcomes_of_one_stall_double_the_time_out_only_once() -> None:
    timeout = AnswerTimeout(1000)

    for _ in range(100):
        timeout.note(10.0, now=50.0)

    assert timeout.seconds(0.0, now=50.0) == 2.0


@pytest.mark.medium
async def test_a_bft_client_stays_with_its_node_when_every_write_takes_ten_seconds(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    events: list[Event] = []
    async with signed_peers.client_of(signed_world, events) as client:
        delay_all(signed_world, 10.0, SignedOpen, SignedSubmit)
        await write_for(client, 30)
        events.clear()

        writes = await write_for(client, 45)  # longer than the client's memory

        assert count(events, "leader") == 0
        assert count(events, "resend") <= 12, "one command in eight is timed"
        await writes[-1].wait()


@pytest.mark.medium
async def test_a_bft_client_keeps_its_long_time_out_during_an_outage_of_a_slow_cluster(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    events: list[Event] = []
    async with signed_peers.client_of(signed_world, events) as client:
        delay_all(signed_world, 10.0, SignedOpen, SignedSubmit)
        await write_for(client, 60)
        delay_all(signed_world, 1000.0, SignedSubmit)
        events.clear()

        await write_for(client, 70)  # longer than the client's memory

        assert count(events, "leader") == 1, "each switch sends the whole backlog again"


def stretched_to_eight_seconds() -> AnswerTimeout:
    timeout = AnswerTimeout(1000)
    for now in (40.0, 45.0, 50.0):
        timeout.seconds(0.0, now)
        timeout.note(4.0, now)
    assert timeout.seconds(0.0, now=50.0) == 8.0
    return timeout


def test_waiting_for_an_outcome_neither_stretches_nor_shrinks_the_time_out() -> None:
    timeout = stretched_to_eight_seconds()

    seen = {timeout.seconds(0.0, now=50.0 + waited_s) for waited_s in range(60)}

    assert seen == {8.0}


def test_quick_outcomes_shrink_the_time_out_within_seconds() -> None:
    timeout = stretched_to_eight_seconds()

    for tenth in range(30):
        timeout.note(0.01, now=50.0 + tenth / 10)

    assert timeout.seconds(0.0, now=53.0) == 2.0


def test_a_client_that_seldom_writes_remembers_its_last_write_for_twenty_seconds() -> None:
    assert stretched_to_eight_seconds().seconds(0.0, now=69.0) == 8.0
    assert stretched_to_eight_seconds().seconds(0.0, now=71.0) == 1.0


async def test_a_raft_client_learns_from_an_outcome_that_arrives_just_after_its_copy(
    autojump_clock: MockClock, world: PeerWorld
) -> None:
    async with client_of(world) as client:
        await client.submit(b"x")
        delay_all(world, 1.3, Submit)
        attempts = []
        for _ in range(10):
            attempts.append((await client.submit(b"x")).attempts)
            await trio.sleep(3)

    assert attempts == [2] + 9 * [1]


@pytest.mark.medium
async def test_a_bft_client_sends_few_of_its_rare_slow_writes_twice(autojump_clock: MockClock, signed_world: SignedWorld) -> None:
    async with signed_peers.client_of(signed_world) as client:
        delay_all(signed_world, 1.5, SignedOpen, SignedSubmit)  # longer than the configured time-out
        copies = []
        for _ in range(12):
            copies.append((await client.submit(b"x")).attempts)
            await trio.sleep(6)  # eight such writes take longer than the client's memory

        assert sum(copies[4:]) == 8 + 1


async def test_a_bft_client_switches_less_and_less_often_while_no_node_brings_an_outcome(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    events: list[Event] = []
    async with signed_peers.client_of(signed_world, events) as client:
        await client.submit(b"first")
        delay_all(signed_world, 100.0, SignedSubmit)
        events.clear()

        await write_for(client, 20)

        assert count(events, "leader") == 4, "after 1, 2, 4 and 8 seconds"


async def test_a_byzantine_node_cannot_stretch_the_time_out_by_holding_back_bundles(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with signed_peers.client_of(signed_world) as client:
        await client.submit(b"first")
        byzantine = first_of(client, signed_world)
        delay(byzantine, 0.9, SignedSubmit)
        await write_for(client, 10)
        assert client.leader == byzantine.name

        delay(byzantine, 1.3, SignedSubmit)
        await write_for(client, 2)

        assert client.leader != byzantine.name


@pytest.mark.parametrize(("slow_nodes", "hedges"), [(["n1"], 5), (["n1", "n2", "n3"], 0)])
async def test_queries_are_hedged_against_one_slow_node_and_not_if_all_are_slow(
    autojump_clock: MockClock, world: PeerWorld, slow_nodes: list[str], hedges: int
) -> None:
    events: list[Event] = []
    for name in slow_nodes:
        delay(world.peers[name], 0.2, Query)
    async with client_of(world, events) as client:
        for name in world.peers:
            await client.query(b"q", prefer=name, hedge_ms=None)

        for _ in range(5):
            await client.query(b"q", prefer="n1")

    assert count(events, "hedge") == hedges


async def test_the_patience_of_a_query_does_not_stretch(autojump_clock: MockClock, world: PeerWorld) -> None:
    delay_all(world, 2.0, Query)
    async with client_of(world) as client:
        for name in world.peers:
            await client.query(b"q", prefer=name, hedge_ms=None, patience_ms=3000)
        began = trio.current_time()

        with pytest.raises(QueryFailed):
            await client.query(b"q", patience_ms=500)

        assert trio.current_time() - began == pytest.approx(0.5)
