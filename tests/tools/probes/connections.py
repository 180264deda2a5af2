"""Probes: attacks over connections to a node's port. The docstring of each attack says how the nodes must behave. The attack
returns what they did wrong, or an empty text."""

import contextlib
import struct
from pathlib import Path
from typing import Final

import trio

from consensus import wire
from node.admin.folder import DEFAULT_CLIENT
from node.io.client.client import open_client
from node.io.net.frames import FrameStream, HandshakeError
from node.kv import get, put
from node.protocol import SPEAKS_FOR, Answer, Goodbye, Ping, Pong, Query
from sim.local.folder.ports import HOST
from tests.tools.probes.probe import Probe, Target, until_idle

ENOUGH_S: Final = 2.0
"""Time in which a node answers a simple query, even on a busy machine."""
QUERY_TIMEOUT_US: Final = int(ENOUGH_S * 1e6)


async def hears(stream: FrameStream, wanted: type, seconds: float = ENOUGH_S) -> bool:
    """Returns whether a message of this type arrives before the connection ends or the time is over."""
    with trio.move_on_after(seconds):
        while messages := await stream.receive():
            if any(type(message) is wanted for message in messages):
                return True
    return False


async def answered(target: Target, who: Path | None = None, role: str = "client") -> bool:
    """Returns whether a node answers a query from a client. `who`: the folder with the client's TLS certificate; None stands for
    the legitimate client. `role`: the role in its `Hello`, the first message on a connection."""
    try:
        stream = await target.connect(who, role)
        await stream.send([wire.encode(Query(1, 0, 0, QUERY_TIMEOUT_US, get(b"key")))])
    except HandshakeError, trio.BrokenResourceError:
        return False
    served = await hears(stream, Answer)
    await stream.aclose()
    return served


async def peer_with_a_clients_certificate(target: Target) -> str:
    """A client's certificate does not allow anybody to act as a node."""
    stream = await target.connect(role="peer")
    await stream.send([wire.encode(Ping(7))])
    answered_ping = await hears(stream, Pong)
    await stream.aclose()
    return "a client's certificate is accepted as a peer's: the client could send votes and entries" if answered_ping else ""


async def client_for_another(target: Target) -> str:
    """No client can act in the name of another one. Only nodes may do that, for clients that use HTTP."""
    served = await answered(target, target.issue("thief"), f"{SPEAKS_FOR}client/{DEFAULT_CLIENT}")
    return "a client can send requests in another client's name, and use up its command numbers" if served else ""


async def silent_strangers(target: Target) -> str:
    """Connections on which nothing is sent take up only a part of a node's connection limit."""
    opened, most, seconds = 100, 70, 2.0
    ended = 0

    async def read(stream: trio.SocketStream) -> None:
        nonlocal ended
        async with stream:
            with contextlib.suppress(trio.BrokenResourceError):
                await stream.receive_some()
            ended += 1

    while True:
        began, ended = trio.current_time(), 0
        async with trio.open_nursery() as nursery:
            for _ in range(opened):
                stream = await trio.open_tcp_stream(HOST, target.port())
                nursery.start_soon(read, stream)
                # The kernel's queue for this port is short, and a client that finds it full waits for seconds.
                await trio.sleep(0.003)
            # After 20 s a node closes silent connections in any case. If it took long to open them, measure again.
            late = trio.current_time() - began > seconds
            with trio.move_on_after(seconds):
                while opened - ended > most:
                    await trio.sleep(0.05)
            kept = opened - ended
            nursery.cancel_scope.cancel()
        if late:
            continue
        return f"{kept} silent connections stay open; at most {most} should" if kept > most else ""


async def client_that_never_reads(target: Target) -> str:
    """A client that reads nothing loses its connection."""
    asked, seconds = 400, 14
    async with open_client(target.members, target.tls, cluster=target.cluster.cluster) as client:
        await client.submit(put(b"long", bytes(60_000)), deadline_s=10)
    stream = await target.connect()
    await stream.send([wire.encode(Query(number, 0, 0, QUERY_TIMEOUT_US, get(b"long"))) for number in range(asked)])
    await trio.sleep(seconds)
    answers = 0
    with trio.move_on_after(ENOUGH_S):
        while answers < asked and (messages := await stream.receive()):
            answers += sum(type(message) is Answer for message in messages)
    await stream.aclose()
    kept = answers == asked
    return f"after {seconds} s, the node still keeps all {asked} answers for a client that reads nothing" if kept else ""


async def client_with_many_connections(target: Target) -> str:
    """One client cannot use up the connections that a node accepts from all clients."""
    greedy = target.issue("greedy")
    streams = [await target.connect(greedy) for _ in range(40)]
    served = await answered(target)
    for stream in streams:
        await stream.aclose()
    return "" if served else "a client is refused while another one has 40 connections"


async def frames_of_empty_maps(target: Target) -> str:
    """Rejecting an invalid frame costs a node little CPU time."""
    frames, count, max_s = 3, 4_000_000, 0.15
    bad = struct.pack(">I", count + 5) + b"\xdd" + struct.pack(">I", count) + b"\x80" * count
    hostile = target.issue("hostile")
    pid = target.pid()
    before = await until_idle(pid)
    for _ in range(frames):
        with contextlib.suppress(HandshakeError, trio.BrokenResourceError):  # the refusal may come early
            stream = await target.connect(hostile)
            await stream.stream.send_all(bad)
            await hears(stream, Goodbye)
            await stream.aclose()
    used = (await until_idle(pid) - before) / frames
    return f"rejecting a frame of {count:,} empty maps takes {used:.1f} s of CPU time" if used > max_s else ""


PROBES: Final = (
    Probe(peer_with_a_clients_certificate, mutants=["client-speaks-as-a-peer"]),
    Probe(client_for_another, mutants=["client-speaks-for-another"]),
    Probe(silent_strangers, mutants=["strangers-keep-their-places"]),
    Probe(client_that_never_reads, mutants=["client-may-leave-all-unread"]),
    Probe(client_with_many_connections, mutants=["one-client-takes-all-places"], settings={"limits": {"max_clients": 20}}),
    Probe(frames_of_empty_maps, mutants=["nonsense-is-decoded"]),
)
