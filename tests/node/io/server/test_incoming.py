"""Tests of incoming connections: how they are accepted and closed, and that none of them can harm the node."""

from typing import Any

import pytest
import trio
import trio.testing
from incoming_bench import CLIENT, CLUSTER, CONFIG, PEER, IncomingBench, RemoteEnd
from trio.testing import MockClock

from consensus import wire
from consensus.raft.messages import PreVote
from node.io.net.frames import pack
from node.io.security.certificates import Identity
from node.io.server import incoming as module
from node.io.server.incoming import PEER_SILENCE_S
from node.io.server.peers import STILL_READING
from node.protocol import (
    CERTIFICATE_REFUSED,
    SPEAKS_FOR,
    ChangeMembers,
    Chunk,
    ChunkRequest,
    FromClient,
    Goodbye,
    Hello,
    Leader,
    Ping,
    Pong,
    SharedSettings,
    StateWanted,
    StatusRequest,
    Submit,
)


@pytest.mark.parametrize(
    ("who", "message", "reason"),
    [
        (CLIENT, Ping(1), "the first message must be Hello, not Ping"),
        (CLIENT, Hello(99, CLUSTER, "client"), "wire version 99; this node speaks versions 10 to 11"),
        (CLIENT, Hello(wire.VERSION, "aaaaaa", "client"), "cluster aaaaaa; this node belongs to 3f2a9c01"),
        (CLIENT, Hello(wire.VERSION, CLUSTER, "boss"), "unknown role 'boss'; known: peer, bulk, client"),
        (CLIENT, Hello(wire.VERSION, CLUSTER, "peer"), "client 'c1' is not a peer of n1"),
        (CLIENT, Hello(wire.VERSION, CLUSTER, "bulk"), "client 'c1' is not a peer of n1"),
        (Identity("node", CLUSTER, "n1"), Hello(wire.VERSION, CLUSTER, "peer"), "node 'n1' is not a peer of n1"),
        (
            CLIENT,
            Hello(wire.VERSION, CLUSTER, f"{SPEAKS_FOR}client/c2"),
            f"client 'c1' must not speak as '{SPEAKS_FOR}client/c2'",
        ),
        (PEER, Hello(wire.VERSION, CLUSTER, f"{SPEAKS_FOR}http/n9"), f"node 'n2' must not speak as '{SPEAKS_FOR}http/n9'"),
        (PEER, Hello(wire.VERSION, CLUSTER, f"{SPEAKS_FOR}node/n3"), f"node 'n2' must not speak as '{SPEAKS_FOR}node/n3'"),
    ],
)
async def test_a_refused_connection_is_told_the_reason(
    autojump_clock: MockClock, bench: IncomingBench, who: Identity, message: Any, reason: str
) -> None:
    remote = bench.connect(who)
    await remote.say(message, PreVote(1, 1, 1))
    assert await remote.refused() == reason
    assert bench.lines == [f"connection_closed: {reason}"]
    assert not bench.from_peers
    assert not bench.visits


@pytest.mark.parametrize(("who", "role"), [(CLIENT, "client"), (PEER, "peer")])
async def test_a_program_that_is_too_old_is_told_how_to_upgrade_before_anything_else(
    autojump_clock: MockClock, bench: IncomingBench, who: Identity, role: str
) -> None:
    remote = bench.connect(who)

    await remote.say(Hello(wire.OLDEST - 1, CLUSTER, role))

    [goodbye] = await remote.frames.receive()
    assert "Upgrade through 0.8.0, or stop all nodes" in goodbye.reason
    assert goodbye.reason.startswith(CERTIFICATE_REFUSED), "or the errors of its writes would not show the reason"
    assert bench.lines == [f"connection_closed: {goodbye.reason}"]


async def test_a_node_passes_on_requests_in_the_name_of_whoever_asked_it(autojump_clock: MockClock, bench: IncomingBench) -> None:
    for role in ("client", f"{SPEAKS_FOR}client/c7", f"{SPEAKS_FOR}http/n2"):
        await bench.connect(PEER).greet(role)
        await trio.testing.wait_all_tasks_blocked()
    assert [connection.owner for connection in bench.connections] == ["node/n2", "client/c7", "http/n2"]


async def test_a_malformed_frame_closes_its_connection_with_a_reason(autojump_clock: MockClock, bench: IncomingBench) -> None:
    frames = [b"\xff\xff\xff\xff", b"\0\0\0\1\xc1", b"\0\0\0\3\x92\x3d\x01", b"GET / HTTP/1.1\r\n\r\n"]
    for who, role in ((CLIENT, "client"), (PEER, "peer")):
        for raw in frames:
            for greeted in (True, False):
                remote = bench.connect(who)
                if greeted:
                    await remote.greet(role)
                await remote.frames.stream.send_all(raw)
                assert (await remote.refused()).startswith("bad frame: a frame of ")
    assert bench.visits == ["came", "gone"] * len(frames)
    assert not bench.incoming.clients


async def test_messages_of_the_wrong_kind_end_a_connection(autojump_clock: MockClock, bench: IncomingBench) -> None:
    remote = bench.connect(CLIENT)
    await remote.greet()
    await remote.say(PreVote(1, 1, 1))
    assert (await remote.refused()).endswith("PreVote is not accepted from this sender")
    remote = bench.connect(PEER)
    await remote.greet("peer")
    await remote.say(PreVote(1, 1, 1), StatusRequest(1))
    assert await remote.refused() == "a peer does not send StatusRequest"
    assert bench.from_peers == []


async def test_connections_that_break_at_any_point_leave_nothing_behind(autojump_clock: MockClock, bench: IncomingBench) -> None:
    for role, who in (("client", CLIENT), ("peer", PEER)):
        for steps in range(4):
            remote = bench.connect(who)
            if steps == 1:
                await remote.frames.stream.send_all(b"\0\0")
            if steps > 1:
                await remote.greet(role)
            if steps > 2:
                await remote.say(Ping(1))
            await remote.frames.aclose()
    await trio.sleep(1)
    assert bench.lines == []
    assert not bench.incoming.clients
    assert not bench.incoming._greeting


async def test_a_bug_in_the_node_closes_only_one_connection(autojump_clock: MockClock, bench: IncomingBench) -> None:
    def fail(who: Any, batch: list[Any], size: int) -> None:
        raise KeyError("unforeseen")

    bench.incoming._from_client = fail
    bad, good = bench.connect(CLIENT), bench.connect(CLIENT)
    await good.greet()
    await bad.greet()
    await bad.say(StatusRequest(1))
    await bad.hears()
    assert len(bench.lines) == 1
    assert "unforeseen" in bench.lines[0]
    await good.say(Ping(7))
    with trio.fail_after(1):
        assert [type(m) for m in [*await good.frames.receive(), *await good.frames.receive()]] == [Hello, Pong]


async def test_refused_handshakes_are_logged_once_in_a_while(autojump_clock: MockClock, bench: IncomingBench) -> None:
    for _ in range(50):
        bench.connect("the other side showed no certificate")
        await trio.sleep(0.1)
    assert bench.lines == ["connection_refused: the other side showed no certificate"]


async def test_a_peer_that_is_configured_otherwise_is_refused_and_told_both_values(
    autojump_clock: MockClock, bench: IncomingBench
) -> None:
    alike, other = bench.connect(PEER), bench.connect(Identity("node", CLUSTER, "n3"))
    await alike.greet("peer")
    await alike.say(SharedSettings(CONFIG.agreed()), PreVote(1, 1, 1))
    await other.greet("peer")
    await other.say(SharedSettings(["protocol=raft", "machine=kv"]), PreVote(1, 1, 1))
    assert (
        await other.refused() == "all members must be configured alike: machine=ranking, machine.format=2 at n1, machine=kv at n3"
    )
    assert [peer for peer, _ in bench.from_peers] == ["n2"]


async def test_a_silent_peer_is_disconnected_and_a_newer_connection_replaces_the_older(
    autojump_clock: MockClock, bench: IncomingBench
) -> None:
    first, second = bench.connect(PEER), bench.connect(PEER)
    await first.greet("peer")
    await trio.sleep(0.1)
    await second.greet("peer")
    await trio.sleep(0.1)
    assert (first.closed, second.closed) == (True, False)
    bulk = bench.connect(PEER)
    await bulk.greet("bulk")
    await bulk.say(Chunk(1, 1, 2, b"x"))
    for _ in range(10):
        await second.say(Ping(1), PreVote(1, 1, 1))
        await trio.sleep(0.5)
    assert not second.closed  # a connection with pings stays open
    assert ("n2", [Chunk(1, 1, 2, b"x")]) in bench.from_peers
    assert len(bench.from_peers) == 11
    await trio.sleep(PEER_SILENCE_S + 2)
    assert second.closed
    assert not bench.incoming._peer_connections
    assert f"connection_closed: silent for {PEER_SILENCE_S:g} s" in bench.lines


async def test_a_leaving_node_says_goodbye_to_clients_after_their_queued_replies(
    autojump_clock: MockClock, bench: IncomingBench
) -> None:
    remotes = []
    for _ in range(2):
        remotes.append(remote := bench.connect(CLIENT))
        await remote.greet()
        await trio.sleep(0.1)
    bench.connections[0].deliver(Leader("n1", 1))
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(bench.incoming.say_goodbye, "n1 is leaving", 0.3)
        heard = await remotes[0].hears()
        await remotes[0].frames.aclose()
        nursery.start_soon(remotes[1].hears)  # reads, but does not close
    assert [type(message) for message in heard] == [Hello, Leader, Goodbye]
    assert trio.current_time() - began < 0.31
    late = bench.connect(CLIENT)
    await late.greet()
    assert await late.refused() == "n1 is leaving"


def test_log_lines_that_repeat_too_often_are_counted_instead() -> None:
    now = 0.0
    lines: list[dict[str, Any]] = []
    quiet = module.RateLimitedLog(lambda: now, every_s=10)
    for step in range(25):
        now = float(step)
        quiet(lambda event, **fields: lines.append({"event": event, **fields}), "noise", "same", n=step)
        quiet(lambda event, **fields: None, "noise", f"other {step}")
    assert lines == [
        {"event": "noise", "n": 0}, {"event": "noise", "n": 10, "held_back": 9}, {"event": "noise", "n": 20, "held_back": 9},
    ]  # fmt: skip
    for step in range(2000):
        quiet(lambda event, **fields: None, "noise", f"other {step}")
    assert len(quiet._logged) <= quiet.MAX_KEYS


async def test_a_node_cannot_change_the_members_in_the_operators_name(autojump_clock: MockClock, bench: IncomingBench) -> None:
    remote = bench.connect(PEER)
    await remote.greet(f"{SPEAKS_FOR}client/default")
    await remote.say(ChangeMembers(1, ["n2"], ["n1", "n2"]))
    assert await remote.refused() == "a client does not send ChangeMembers"


@pytest.mark.parametrize("message", [StateWanted(1), ChunkRequest(1, 0)])
async def test_a_node_cannot_fetch_a_backup_in_the_operators_name(
    autojump_clock: MockClock, bench: IncomingBench, message: object
) -> None:
    remote = bench.connect(PEER)
    await remote.greet(f"{SPEAKS_FOR}client/default")
    await remote.say(message)
    assert await remote.refused() == f"a client does not send {type(message).__name__}"


@pytest.mark.parametrize("who", [CLIENT, PEER])
async def test_a_client_cannot_pose_as_a_member_that_forwards(autojump_clock: MockClock, bench: IncomingBench, who) -> None:
    remote = bench.connect(who)
    await remote.greet()

    await remote.say(FromClient(1, "client/default", "client/default", 0, 1, 0, b""))

    assert "FromClient" in await remote.refused()
    assert bench.from_peers == []


async def trickle(remote: RemoteEnd, message: Any, seconds: float) -> None:
    """Send a message in 100 parts."""
    data = pack([wire.encode(message)], wire.MAX_FRAME_BYTES)
    for part in range(100):
        await remote.frames.stream.send_all(data[len(data) * part // 100 : len(data) * (part + 1) // 100])
        await trio.sleep(seconds / 100)


@pytest.mark.parametrize("role", ["peer", "bulk"])
async def test_only_a_message_that_is_slow_to_arrive_is_reported_as_a_sign_of_life(
    autojump_clock: MockClock, bench: IncomingBench, role: str
) -> None:
    remote = bench.connect(PEER)
    await remote.greet(role)
    piece = Chunk(1, 1, 2, bytes(10_000))

    await trickle(remote, piece, seconds=0.01)
    assert bench.receiving == []

    await trickle(remote, piece, seconds=0.7)
    assert set(bench.receiving) == {"n2"}
    assert 30 <= len(bench.receiving) <= 35, "about once in 20 ms"


@pytest.mark.parametrize("version", [wire.OLDEST, wire.VERSION])
async def test_a_peer_is_told_on_its_other_connection_too_that_a_long_message_is_still_being_read(
    autojump_clock: MockClock, bench: IncomingBench, version: int
) -> None:
    protocol, bulk = bench.connect(PEER), bench.connect(PEER)
    await protocol.say(Hello(version, CLUSTER, "peer"))
    await bulk.say(Hello(version, CLUSTER, "bulk"))
    await trio.testing.wait_all_tasks_blocked()

    await trickle(bulk, Chunk(1, 1, 2, bytes(10_000)), seconds=0.7)

    await protocol.say(Goodbye(""))
    assert Pong(STILL_READING) in await protocol.hears()


async def test_a_client_is_pinged_while_its_long_request_is_still_being_read(
    autojump_clock: MockClock, bench: IncomingBench
) -> None:
    remote = bench.connect(CLIENT)
    await remote.greet()

    await trickle(remote, Submit(1, 0, [1], [bytes(10_000)]), seconds=0.7)

    assert Ping(0) in await remote.frames.receive()
