"""Tests of the limits for incoming connections: how many there may be, and how much memory each may take."""

from typing import Any

import pytest
import trio
import trio.testing
from incoming_bench import CLIENT, CLUSTER, PEER, IncomingBench
from trio.testing import MockClock

from consensus import wire
from consensus.raft.messages import PreVote
from node.io.net.client_connection import CLIENT_FRAME_BYTES, CLIENT_QUEUE_BYTES, CLIENT_STUCK_S
from node.io.net.frames import FrameStream
from node.io.net.intake import WAITING_BYTES
from node.io.security.certificates import Identity
from node.io.server import incoming as module
from node.io.server.incoming import GREETING_S, MAX_GREETING, NODE_CONNECTIONS
from node.protocol import SPEAKS_FOR, Answer, Code, Leader, Outcome, Query, QueryRefused


async def test_connections_that_send_nothing_do_not_keep_others_out(autojump_clock: MockClock, bench: IncomingBench) -> None:
    silent = []
    for _ in range(MAX_GREETING + 10):
        silent.append(bench.connect(None))
        await trio.sleep(0.001)
    assert len(bench.incoming._greeting) == MAX_GREETING
    remote = bench.connect(CLIENT)
    await remote.greet()
    await trio.sleep(0.01)
    assert len(bench.incoming.clients) == 1
    assert [one.closed for one in silent[:12]] == [True] * 11 + [False]
    await trio.sleep(GREETING_S)
    assert all(one.closed for one in silent)
    assert bench.lines[0] == "too_many_greetings: "
    assert len(bench.lines) == 3  # one line per kind of event, not one per connection
    assert len(bench.incoming.clients) == 1


async def test_silent_connections_from_other_hosts_replace_each_other_and_not_that_of_a_peer(
    autojump_clock: MockClock, bench: IncomingBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "_remote_host", lambda stream: "127.0.0.1" if stream.who is PEER else "192.0.2.1")
    peer = bench.connect(PEER)
    await trio.sleep(0.001)
    for _ in range(MAX_GREETING + 10):
        bench.connect(None)
        await trio.sleep(0.001)
    await peer.greet("peer")
    await peer.say(PreVote(1, 1, 1))
    await trio.sleep(0.001)
    assert bench.from_peers == [("n2", [PreVote(1, 1, 1)])]


@pytest.mark.parametrize("round_trip_s", [2.2, 6, 10])
async def test_a_flood_of_silent_connections_does_not_close_a_slow_handshake(
    autojump_clock: MockClock, bench: IncomingBench, round_trip_s: float
) -> None:
    client = bench.connect(CLIENT)
    for _ in range(4 * MAX_GREETING):
        await trio.sleep(round_trip_s / (4 * MAX_GREETING))
        bench.connect(None)

    await client.greet()
    await trio.sleep(0.01)

    assert len(bench.incoming.clients) == 1


async def test_of_a_crowd_of_slow_handshakes_the_first_ones_finish(autojump_clock: MockClock, bench: IncomingBench) -> None:
    crowd = []
    for _ in range(4 * MAX_GREETING):
        crowd.append(bench.connect(CLIENT))
        await trio.sleep(0.01)

    assert not any(one.closed for one in crowd[: MAX_GREETING // 2 - 1])


async def test_handshakes_that_never_finish_leave_new_connections_time_for_their_first_byte(
    autojump_clock: MockClock, bench: IncomingBench
) -> None:
    for _ in range(MAX_GREETING):
        bench.connect(CLIENT)
    await trio.sleep(0.01)

    new = [bench.connect(None) for _ in range(MAX_GREETING // 2)]
    await trio.sleep(0.01)

    assert not any(one.closed for one in new)


async def test_a_socket_counts_as_silent_until_a_byte_has_arrived() -> None:
    near, far = trio.socket.socketpair()
    arrived = trio.Event()

    async def wait() -> None:
        await module._await_first_byte(trio.SocketStream(far))
        arrived.set()

    with near, far, trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait)
            await trio.testing.wait_all_tasks_blocked()
            assert not arrived.is_set()
            await near.send(b"x")

        assert await far.recv(1) == b"x", "the handshake still finds it"


async def test_a_peer_whose_greeting_was_slow_may_be_silent_while_a_lost_packet_is_repeated(
    autojump_clock: MockClock, bench: IncomingBench
) -> None:
    peer = bench.connect(PEER)
    await trio.sleep(6)
    await peer.greet("peer")

    await trio.sleep(12)
    assert not peer.closed
    await trio.sleep(5)
    assert peer.closed


async def test_clients_beyond_the_limit_are_refused_until_another_one_leaves(
    autojump_clock: MockClock, bench: IncomingBench
) -> None:
    remotes = [bench.connect(CLIENT) for _ in range(3)]
    for remote in remotes:
        await remote.greet()
    await trio.sleep(0.1)
    late = bench.connect(CLIENT)
    await late.greet()
    assert await late.refused() == "3 clients are connected, which is the limit; try another node"
    await remotes[0].frames.aclose()
    await trio.sleep(0.1)
    again = bench.connect(CLIENT)
    await again.greet()
    await trio.sleep(0.1)
    assert len(bench.incoming.clients) == 3


async def test_a_client_that_does_not_read_is_disconnected_before_it_fills_the_memory(
    autojump_clock: MockClock, bench: IncomingBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def stuck(self: FrameStream, bodies: Any) -> None:
        await trio.sleep_forever()

    remote = bench.connect(CLIENT)
    await remote.greet()
    await trio.sleep(0.1)
    (connection,) = bench.connections
    monkeypatch.setattr(FrameStream, "send", stuck)
    connection.deliver(Leader("n1", 1))
    await trio.sleep(CLIENT_STUCK_S + 2)
    assert not bench.incoming.clients
    assert bench.lines == [f"connection_closed: has read nothing for {CLIENT_STUCK_S:g} s, with 7 bytes waiting"]

    other = bench.connect(CLIENT)
    monkeypatch.undo()
    monkeypatch.setattr(module, "accept", bench._accept)
    await other.greet()
    await trio.sleep(0.1)
    monkeypatch.setattr(FrameStream, "send", stuck)
    for _ in range(20):
        bench.connections[1].deliver(Answer(1, 1, b"", None, "stale", bytes(4 << 20)))
    assert bench.connections[1].outbox.queued <= module.CLIENT_QUEUE_BYTES
    assert bench.connections[1].reason == "does not read what it is sent"
    await trio.sleep(0.01)
    assert not bench.incoming.clients


async def test_replies_that_do_not_fit_into_a_frame_are_split_or_refused(autojump_clock: MockClock, bench: IncomingBench) -> None:
    remote = bench.connect(CLIENT)
    await remote.greet()
    await trio.sleep(0.1)
    (connection,) = bench.connections
    long = bytes(3 << 20)
    connection.deliver(Outcome(5, 9, b"chain", [1, 2, 3], [4, 5, 6], [long, b"x", long]))
    connection.deliver(Answer(8, 1, b"", None, "stale", long * 2))
    heard: list[Any] = []
    with trio.fail_after(5):
        while len(heard) < 5:
            heard += await remote.frames.receive()
    assert [(m.seqs, m.places, [len(r) for r in m.results]) for m in heard[1:4]] == [
        ([1], [4], [3 << 20]), ([2], [5], [1]), ([3], [6], [3 << 20]),
    ]  # fmt: skip
    assert type(heard[4]) is QueryRefused
    assert (heard[4].request, heard[4].code) == (8, Code.BAD_QUERY)


async def test_at_the_limit_the_client_with_the_most_connections_loses_one_to_another_client(
    autojump_clock: MockClock, bench: IncomingBench
) -> None:
    """Otherwise one certificate could take all connections of a node."""
    greedy = [bench.connect(CLIENT) for _ in range(3)]
    for remote in greedy:
        await remote.greet()
        await trio.sleep(0.01)
    modest = bench.connect(Identity("client", CLUSTER, "c2"))
    await modest.greet()
    assert "3 connections of client/c1, the most of all" in await greedy[2].refused()
    await trio.sleep(0.6)
    assert sorted(one.owner for one in bench.incoming.clients) == ["client/c1", "client/c1", "client/c2"]
    again = bench.connect(CLIENT)
    await again.greet()
    assert "which is the limit" in await again.refused()


async def test_a_member_can_connect_as_a_client_even_if_the_limit_is_reached(
    autojump_clock: MockClock, bench: IncomingBench
) -> None:
    for number in range(3):
        await bench.connect(Identity("client", CLUSTER, f"c{number}")).greet()
    await trio.sleep(0.01)
    member = bench.connect(PEER)
    await member.greet()
    await trio.sleep(0.01)
    assert [one.owner for one in bench.incoming.clients][-1] == "node/n2"


async def test_a_member_gets_no_more_connections_by_inventing_clients(autojump_clock: MockClock, bench: IncomingBench) -> None:
    """Otherwise one Byzantine member could keep all clients away from an honest node."""
    for number in range(NODE_CONNECTIONS + 5):
        await bench.connect(PEER).greet(f"{SPEAKS_FOR}client/invented-{number}")
        await trio.sleep(0.01)
    assert len(bench.incoming.clients) == NODE_CONNECTIONS
    await bench.connect(CLIENT).greet()
    await trio.sleep(1)
    assert [one.owner for one in bench.incoming.clients][-1] == "client/c1"
    assert len(bench.incoming.clients) == NODE_CONNECTIONS


async def test_a_long_outcome_is_never_encoded_as_a_whole(
    autojump_clock: MockClock, bench: IncomingBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    remote = bench.connect(CLIENT)
    await remote.greet()
    await trio.sleep(0.01)
    lengths: list[int] = []
    encode = wire.encode

    def measured(message: Any) -> bytes:
        body = encode(message)
        lengths.append(len(body))
        return body

    monkeypatch.setattr(wire, "encode", measured)
    count = 65_536
    bench.connections[0].deliver(Outcome(5, 9, b"", [1] * count, [2] * count, [bytes(60_000)] * count))
    assert bench.connections[0].reason == "does not read what it is sent"
    assert max(lengths) <= CLIENT_FRAME_BYTES
    assert sum(lengths) < 2 * CLIENT_QUEUE_BYTES, "the whole outcome has four gigabytes"


async def test_nothing_more_is_read_from_a_client_whose_requests_wait(autojump_clock: MockClock, bench: IncomingBench) -> None:
    taken: list[int] = []
    bench.incoming._from_client = lambda who, batch, size: taken.append(size)
    remote = bench.connect(CLIENT)
    await remote.greet()
    frame = Query(1, 0, 0, 1, bytes(WAITING_BYTES))

    async def flood() -> None:
        for _ in range(5):
            await remote.say(frame)

    bench.nursery.start_soon(flood)
    await trio.sleep(1)
    (connection,) = bench.connections
    assert len(taken) == 1
    assert connection.account.held > 4 * WAITING_BYTES
    connection.taken(taken[0])
    await trio.sleep(1)
    assert len(taken) == 2


async def test_when_memory_runs_out_one_client_is_dropped_and_new_ones_are_accepted(
    autojump_clock: MockClock, bench: IncomingBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def stuck(self: FrameStream, bodies: Any) -> None:
        await trio.sleep_forever()

    for _ in range(3):
        await bench.connect(CLIENT).greet()
    await trio.sleep(0.01)
    monkeypatch.setattr(FrameStream, "send", stuck)
    bench.memory.limit = 10 << 20
    for _ in range(4):
        for connection in bench.connections:
            connection.deliver(Answer(1, 1, b"", None, "stale", bytes(1 << 20)))
    monkeypatch.undo()
    monkeypatch.setattr(module, "accept", bench._accept)
    assert bench.memory.peak <= 10 << 20
    assert ["the most of all" in one.reason for one in bench.connections].count(True) == 1
    late = bench.connect(CLIENT)
    await late.greet()
    await trio.sleep(0.1)
    assert bench.connections[-1] in bench.incoming.clients


async def test_frames_of_clients_are_limited_so_that_they_fit_into_messages_between_peers(
    autojump_clock: MockClock, bench: IncomingBench
) -> None:
    remote = bench.connect(CLIENT)
    await remote.greet()
    await remote.say(Query(1, 0, 0, 1, bytes(module.CLIENT_FRAME_BYTES)))
    assert (await remote.refused()).endswith("bytes is announced; the limit is 4259840")
    assert bench.from_clients == []
