"""Tests a node as a process with real sockets, disks and signals, and that no client can stop it."""

import contextlib
import http.client
import signal
import socket
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from real_node import RealCluster, RealNode, ask, wait_until

from consensus import wire
from consensus.raft.messages import RequestVote
from node.io.client.client import open_client
from node.io.config.config import Address
from node.io.security import certificates
from node.kv import get, put
from node.protocol import Consistency, Goodbye, Hello, Leader, Ping, Pong, Query, Submit
from node.version import VERSION
from sim.local.folder.ports import HOST

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[RealCluster, RealNode]]:
    with contextlib.closing(RealCluster(tmp_path_factory.mktemp("alone") / "c", 1, limits={"max_clients": 40})) as made:
        node = made.start("n1", shutdown_deadline=False)
        node.wait_for("role", role="leader")
        yield made, node


async def _goodbye(frames: Any) -> str:
    """Returns the reason that the node gives when it closes a connection."""
    last: Any = None
    with trio.fail_after(10):
        while messages := await frames.receive():
            last = messages[-1]
    await frames.aclose()
    assert type(last) is Goodbye
    return last.reason


async def _works(made: RealCluster, key: bytes) -> None:
    async with open_client(made.members, made.tls, cluster=made.cluster) as client:
        await client.submit(put(key, b"here"), deadline_s=10)
        answer = await client.query(get(key), Consistency.LINEARIZABLE, patience_ms=5000)
        assert b"here" in answer.result


async def test_http_requests_are_answered_as_soon_as_the_node_serves(alone: tuple[RealCluster, RealNode]) -> None:
    made, node = alone
    assert node.events("serving")[0]["http"] == f"{HOST}:{made.http['n1']}"
    status, body = await trio.to_thread.run_sync(ask, made.http["n1"], "/readyz/serve")
    assert (status, body["ready"], body["role"]) == (200, True, "leader")
    _, body = await trio.to_thread.run_sync(ask, made.http["n1"], "/status")
    assert body["version"] == node.events("serving")[0]["version"] == VERSION


async def test_connections_that_break_the_protocol_are_closed_and_the_node_goes_on(alone: tuple[RealCluster, RealNode]) -> None:
    made, node = alone
    hello = wire.encode(Hello(wire.VERSION, made.cluster, "client"))

    frames = await made.connect("n1")
    await frames.send([hello])
    await frames.stream.send_all(b"\xff\xff\xff\xff and more")
    assert "a frame of 4294967295 bytes is announced" in await _goodbye(frames)

    frames = await made.connect("n1")
    await frames.send([hello, b"\xc1 is no msgpack"])
    assert "holds no message" in await _goodbye(frames)

    frames = await made.connect("n1")
    await frames.send([hello, wire.encode(RequestVote(9, 9, 9))])
    assert (await _goodbye(frames)).endswith("RequestVote is not accepted from this sender")

    # Connections with a client's certificate cannot send peer messages. No vote is cast.
    frames = await made.connect("n1")
    vote = wire.encode(RequestVote(99, 99, 99))
    await frames.send([wire.encode(Hello(wire.VERSION, made.cluster, "peer")), vote])
    assert await _goodbye(frames) == "client 'test' is not a peer of n1"

    # Connections that are reset at different moments.
    for said in ([], [hello], [hello, wire.encode(Ping(1))]):
        frames = await made.connect("n1")
        if said:
            await frames.send(said)
        tcp = frames.stream.transport.socket  # type: ignore[attr-defined]
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
        tcp.close()

    # A connection without TLS, and one with a certificate of another authority.
    with socket.create_connection((HOST, made.ports["n1"])) as plain:
        plain.sendall(b"GET / HTTP/1.1\r\n\r\n")
    certificates.create_authority(made.folder / "ca9", made.cluster)
    certificates.issue_client(made.folder / "ca9", made.folder / "stranger", made.cluster, "test")
    for file in ("cert.pem", "key.pem"):
        assert (made.folder / "stranger" / file).exists()
    frames = await made.connect("n1", made.folder / "stranger")
    with trio.fail_after(10):
        assert await frames.receive() == []
    assert "authority" in (frames.ended or "")
    await frames.aclose()

    await _works(made, b"rude")
    refusals = wait_until(lambda: node.events("connection_refused"), "refusals in the log")
    assert any("does not speak TLS" in line["reason"] or "plain HTTP" in line["reason"] for line in refusals)
    assert node.process.poll() is None
    assert "Traceback" not in node.words
    assert [line["term"] for line in node.events("role")][-1] < 99


async def test_connections_that_send_nothing_do_not_keep_clients_out(alone: tuple[RealCluster, RealNode]) -> None:
    made, node = alone
    silent = [socket.create_connection((HOST, made.ports["n1"])) for _ in range(100)]
    try:
        await _works(made, b"crowd")
        assert node.wait_for("too_many_greetings")["most"] == 64
    finally:
        for one in silent:
            one.close()


async def test_a_client_beyond_the_limit_is_refused_with_the_reason(alone: tuple[RealCluster, RealNode]) -> None:
    made, _ = alone
    hello = wire.encode(Hello(wire.VERSION, made.cluster, "client"))
    inside = [await made.connect("n1") for _ in range(40)]
    for frames in inside:
        await frames.send([hello])
        assert type((await frames.receive())[0]) is Hello
    late = await made.connect("n1")
    await late.send([hello])
    assert await _goodbye(late) == "40 clients are connected, which is the limit; try another node"
    for frames in inside:
        await frames.aclose()


async def test_no_command_or_query_of_random_bytes_stops_a_node(alone: tuple[RealCluster, RealNode]) -> None:
    import random

    import msgpack

    made, node = alone
    rng = random.Random(7)
    shapes = [None, True, -1, 1 << 63, 1.5, b"k", "k", [], {}, [[]], [1, 2, 3], float("nan")]
    frames = await made.connect("n1")
    await frames.send([wire.encode(Hello(wire.VERSION, made.cluster, "client"))])
    bodies = [rng.randbytes(rng.randrange(40)) for _ in range(150)]
    bodies += [msgpack.packb([rng.randrange(7), *rng.choices(shapes, k=rng.randrange(5))]) for _ in range(300)]
    said = [wire.encode(Query(n + 1, n % 4, 0, 1000, body)) for n, body in enumerate(bodies)]
    said += [wire.encode(Submit(n, rng.choice([0, 1 << 62]), [rng.randrange(1 << 62)], [body])) for n, body in enumerate(bodies)]
    said += [wire.encode(Submit(1, 0, [1, 2], [b""])), wire.encode(Submit(1, 0, [], [])), wire.encode(Ping(77))]
    for start in range(0, len(said), 50):
        await frames.send(said[start : start + 50])
    with trio.fail_after(20):
        while not any(type(message) is Pong for message in await frames.receive()):
            pass
    await frames.aclose()
    await _works(made, b"fuzz")
    assert node.process.poll() is None
    assert "Traceback" not in node.words


async def test_sigterm_ends_a_node_with_exit_code_0_while_all_sorts_of_clients_are_connected(
    alone: tuple[RealCluster, RealNode],
) -> None:
    """Must stay the last test with the shared node, because it ends this node."""
    made, node = alone
    hello = wire.encode(Hello(wire.VERSION, made.cluster, "client"))
    # Idle connections, one during the TLS handshake, one that never reads, an open HTTP connection, and an incomplete request.
    idle = [await made.connect("n1") for _ in range(20)]
    for frames in idle:
        await frames.send([hello])
        assert type((await frames.receive())[0]) is Hello
    quiet = socket.create_connection((HOST, made.ports["n1"]))
    deaf = await made.connect("n1")
    await deaf.send([hello, *[wire.encode(Query(n, 0, 0, 1000, get(b"k"))) for n in range(1, 400)]])
    kept = http.client.HTTPConnection(HOST, made.http["n1"], timeout=10)
    kept.request("GET", "/livez")
    assert kept.getresponse().read()
    half = socket.create_connection((HOST, made.http["n1"]))
    half.sendall(b"POST /v1/kv/a HTTP/1.1\r\nContent-Le")

    node.process.send_signal(signal.SIGTERM)
    heard: list[Any] = []
    with trio.fail_after(10):
        while messages := await idle[0].receive():
            heard += messages
    assert [type(m) for m in heard if type(m) is not Leader] == [Goodbye]
    assert heard[-1].reason == "n1 is shutting down"
    code = await trio.to_thread.run_sync(node.wait)
    assert code == 0, node.words
    assert node.events("left")[0]["flushed"] is True
    assert node.words.splitlines()[-1].startswith("{")  # no error output after the last log line
    for frames in [*idle, deaf]:
        await frames.aclose()
    for one in (quiet, half, kept):
        one.close()

    again = made.start("n1", shutdown_deadline=False)
    again.wait_for("serving")
    await _works(made, b"again")
    code, _ = await trio.to_thread.run_sync(again.stop)
    assert code == 0


def test_a_signal_before_the_node_serves_ends_it_with_exit_code_0(tmp_path: Path) -> None:
    with contextlib.closing(RealCluster(tmp_path / "c", 1)) as made:
        node = made.start("n1")
        port = made.ports["n1"]
        time.sleep(0.35)
        early = not node.events("serving")
        code, _ = node.stop()
        # A signal that arrives before the node's first line of code ends Python itself.
        assert code in ((0, -signal.SIGTERM) if early else (0,))
        with pytest.raises(OSError, match="refused"):
            socket.create_connection((HOST, port), timeout=1)


async def test_a_node_whose_disk_fails_stops_and_loses_no_acknowledged_write(tmp_path: Path) -> None:
    with contextlib.closing(RealCluster(tmp_path / "c", 1)) as made:
        node = made.start("n1", most_file_bytes=96 << 10)
        acknowledged = []

        async def write() -> None:
            for number in range(1000):
                await client.submit(put(b"key%d" % number, bytes(1000)), deadline_s=120)
                acknowledged.append(number)

        async with open_client(made.members, made.tls, cluster=made.cluster) as client, trio.open_nursery() as nursery:
            nursery.start_soon(write)
            code = await trio.to_thread.run_sync(node.wait)
            with trio.fail_after(20):
                while client.connected:  # then it has read all that the node has sent
                    await trio.sleep(0.01)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        assert 10 < len(acknowledged) < 100
        assert code == 1
        assert "the disk failed" in node.words
        assert "pwrite failed: EFBIG (File too large)" in node.words
        assert "Nothing more is acknowledged" in node.words
        assert "Traceback" not in node.words
        node = made.start("n1")
        await trio.to_thread.run_sync(node.wait_for, "serving")
        async with open_client(made.members, made.tls, cluster=made.cluster) as client:
            for number in acknowledged:
                answer = await client.query(get(b"key%d" % number), Consistency.LINEARIZABLE, patience_ms=9000)
                assert len(answer.result) > 1000
        assert (await trio.to_thread.run_sync(node.stop))[0] == 0


async def test_three_nodes_lose_no_write_while_each_in_turn_is_stopped_and_started(tmp_path: Path) -> None:
    with contextlib.closing(RealCluster(tmp_path / "c", 3)) as made:
        nodes = {name: made.start(name, shutdown_deadline=False) for name in made.names}
        async with open_client(made.members, made.tls, cluster=made.cluster) as client:
            await client.wait_connected(leader=True, timeout_s=20)
            written = 0
            done = trio.Event()

            async def write() -> None:
                nonlocal written
                while not done.is_set():
                    await client.submit(put(b"key%d" % written, b"v"), deadline_s=20)
                    written += 1
                    await trio.sleep(0.002)

            async with trio.open_nursery() as nursery:
                nursery.start_soon(write)
                for _ in range(2):
                    first = client.leader or "n1"
                    code, _ = await trio.to_thread.run_sync(nodes[first].stop)
                    assert code == 0, nodes[first].words
                    before = written
                    with trio.fail_after(10):
                        while client.leader == first or written < before + 20:
                            await trio.sleep(0.01)
                    nodes[first] = made.start(first, shutdown_deadline=False)
                    await trio.to_thread.run_sync(nodes[first].wait_for, "serving")
                    with trio.fail_after(10):  # wait until it has caught up
                        while (await client.status(first, timeout_s=10))["applied_index"] < before:
                            await trio.sleep(0.05)
                done.set()
            for number in range(0, written, max(1, written // 50)):
                answer = await client.query(get(b"key%d" % number), Consistency.LINEARIZABLE, patience_ms=5000)
                assert answer.result == await _value_of(b"v")
        for node in nodes.values():
            assert (await trio.to_thread.run_sync(node.stop))[0] == 0
            assert "Traceback" not in node.words


async def _value_of(value: bytes) -> bytes:
    import msgpack

    await trio.lowlevel.checkpoint()
    packed: bytes = msgpack.packb([value])
    return packed


def test_the_nodes_of_a_test_cluster_have_different_ports(tmp_path: Path) -> None:
    with contextlib.closing(RealCluster(tmp_path / "c", 3)) as made:
        assert made.load("n2").listen == Address(HOST, made.ports["n2"])
        assert len({*made.ports.values(), *made.http.values()}) == 6
