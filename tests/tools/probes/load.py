"""Probes: attacks on a node's limited resources (time, memory, connections, disk space). The docstring of each attack says how
the nodes must behave. The attack returns what they did wrong, or an empty text."""

import contextlib
import errno
import json
import socket
from collections import deque
from typing import Final

import trio

from consensus import wire
from node.io.client.client import Client, open_client
from node.io.client.types import ClientError
from node.io.http.limits import Limits
from node.kv import get, put
from node.protocol import Query
from sim.local.folder.ports import HOST
from tests.tools.probes.connections import ENOUGH_S, QUERY_TIMEOUT_US, answered
from tests.tools.probes.probe import Probe, ProbeError, Target


async def _ask(target: Target, method: str, path: str, body: str = "") -> trio.SocketStream:
    """Send a request to n1 over a new connection. Returns the connection without waiting for the response."""
    with trio.fail_after(ENOUGH_S):
        while True:
            try:
                stream = await trio.open_tcp_stream(HOST, target.cluster.node("n1").http)
                break
            except OSError:  # an overloaded node stops listening for some milliseconds
                await trio.sleep(0.005)
    head = f"{method} {path} HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n"
    await stream.send_all((head + body).encode())
    return stream


RANK_PATH: Final = "/v2/models/feed/infer"
RANK_BODY: Final = json.dumps(
    {"inputs": [{"name": "user", "shape": [1], "datatype": "INT64", "data": [1]}], "parameters": {"patience_ms": 10_000}}
)


async def _rank_once(target: Target) -> None:
    """Send one rank request to an idle node. Raises ProbeError if it fails."""
    status, body = await target.request("POST", RANK_PATH, RANK_BODY)
    if status != 200:
        raise ProbeError(f"a rank request is answered with {status}: {body!r:.200}")


async def callers_that_have_left(target: Target) -> str:
    """A node does not compute rankings for callers that have disconnected."""
    callers = 20
    await _rank_once(target)
    await target.supervisor.pause("n1")
    for _ in range(callers):
        await trio.aclose_forcefully(await _ask(target, "POST", RANK_PATH, RANK_BODY))
    await target.supervisor.resume("n1")
    while await target.metric("http_connections") > 1:
        await trio.sleep(0.05)
    ranked = await target.metric("http_requests_total", path="/v2/models/{name}/infer", status="200") - 1
    return f"{ranked:g} of {callers} rankings are computed for clients that have disconnected" if ranked else ""


async def more_than_a_node_can_rank(target: Target) -> str:
    """Rank requests that a node has no time for are answered with popular items instead of being refused."""
    callers = 200
    await _rank_once(target)
    await target.supervisor.pause("n1")  # so that all requests arrive at the same moment
    streams = [await _ask(target, "POST", RANK_PATH, RANK_BODY) for _ in range(callers)]
    await target.supervisor.resume("n1")
    first_lines = [(await stream.receive_some(1000)).partition(b"\r\n")[0] for stream in streams]
    for stream in streams:
        await stream.aclose()
    refused = sum(b" 200 " not in line for line in first_lines)
    return f"{refused} of {callers} simultaneous rank requests get no items" if refused else ""


async def storm_of_newcomers(target: Target) -> str:
    """A client that has connected can send its request, however many others connect after it."""
    place = (HOST, target.cluster.node("n1").http)
    # A busy client sends its request some time after it has connected. By then, its connection must be older than all those of
    # the storm, because the node lets some hundred of them wait (`node.io.http.listen.Burst`).
    pause, attempts_s = 0.17, 5.0

    async def storm() -> None:
        """Open about 3,000 connections a second. Each is closed after 0.1 s."""
        open_sockets: deque[socket.socket] = deque()
        while True:
            for _ in range(30):
                newcomer = socket.socket()
                newcomer.setblocking(False)
                newcomer.connect_ex(place)
                open_sockets.append(newcomer)
                if len(open_sockets) > 300:
                    open_sockets.popleft().close()
            await trio.sleep(0.01)

    answered_once = False
    async with trio.open_nursery() as nursery:
        nursery.start_soon(storm)
        await trio.sleep(0.5)  # until the storm has reached its full rate
        with trio.move_on_after(attempts_s):
            while not answered_once:
                with contextlib.suppress(OSError, trio.BrokenResourceError):
                    async with await trio.open_tcp_stream(*place) as stream:
                        await trio.sleep(pause)
                        await stream.send_all(b"GET /livez HTTP/1.1\r\nHost: a\r\n\r\n")
                        answered_once = (await stream.receive_some(1000)).startswith(b"HTTP/1.1 200 ")
        nursery.cancel_scope.cancel()
    return "" if answered_once else f"for {attempts_s:g} s, every connection is closed before its client can send a request"


async def requests_without_a_quorum(target: Target) -> str:
    """Requests that wait for a quorum do not block requests that one node can answer alone."""
    await target.supervisor.kill("n2")
    reads = Limits().waiting_queries + 16  # more than may wait
    waiting = [await _ask(target, "GET", "/v1/kv/key?patience_ms=10000") for _ in range(reads)]
    refused = ""
    for _ in range(3):
        for what, path in (("a health check", "/livez"), ("a local read", "/v1/kv/key?consistency=any")):
            status, _ = await target.request("GET", path)
            if status == 503:
                refused = f"{what} is refused while {len(waiting)} reads wait for a quorum"
    for stream in waiting:
        await trio.aclose_forcefully(stream)
    return refused


async def answers_that_nobody_reads(target: Target) -> str:
    """Clients that read no answers cannot make a node use much more memory than its budget for connections."""
    clients, answers, size = 16, 24, 1_000_000
    budget, most = 16, 250  # in MiB; answers that a node makes at the same time may exceed the budget for a moment
    async with open_client(target.members, target.tls, cluster=target.cluster.cluster) as client:
        await client.submit(put(b"long", bytes(size)), deadline_s=10)
    before = target.most_memory()
    streams = [await target.connect() for _ in range(clients)]
    for stream in streams:
        await stream.send([wire.encode(Query(n, 0, 0, QUERY_TIMEOUT_US, get(b"long"))) for n in range(answers)])
    await answered(target)  # returns after the node has handled all queries above
    more = (target.most_memory() - before) >> 20
    for stream in streams:
        await stream.aclose()
    if more <= most:
        return ""
    return f"{clients} clients that read nothing use {more} MiB of memory; the limit is {budget} MiB"


async def _written(client: Client, seconds: float) -> bool:
    """Returns whether a write succeeds within `seconds`."""
    with trio.move_on_after(seconds):
        while True:
            try:
                await client.submit(put(b"key", bytes(10_000)), deadline_s=1)
                return True
            except ClientError:
                await trio.sleep(0.1)
    return False


async def full_disk(target: Target) -> str:
    """A node whose disk is full answers reads, and accepts writes again when there is space."""
    most = 10  # writes that fit into the space that the journal has reserved
    ballast = target.disk() / "ballast"
    async with open_client(target.members, target.tls, cluster=target.cluster.cluster) as client:
        if not await _written(client, 10):
            raise ProbeError("no write succeeds even before the disk is full")
        with ballast.open("wb", buffering=0) as file:
            for size in (1 << 20, 4096):
                try:
                    while True:
                        file.write(bytes(size))
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
        written = 0
        while await _written(client, 1):
            written += 1
            if written > most:
                return f"{written} writes of 10 KB are acknowledged, but the disk has no space for them"
        if not await answered(target):
            return "a node with a full disk answers no reads"
        ballast.unlink()
        return "" if await _written(client, 5) else "no write succeeds within 5 s after the disk has space again"


PROBES: Final = (
    Probe(callers_that_have_left, mutants=["ranks-for-nobody"], machine="ranking"),
    Probe(more_than_a_node_can_rank, mutants=["refuses-when-busy"], machine="ranking"),
    Probe(storm_of_newcomers, mutants=["newcomers-displace-each-other"], nodes=1),
    Probe(requests_without_a_quorum, mutants=["health-checks-stand-in-line", "waiting-requests-keep-their-places"], nodes=2),
    Probe(
        answers_that_nobody_reads,
        mutants=["connections-hold-what-they-like"],
        settings={"limits": {"connection_bytes": 16 << 20, "max_command_bytes": 2 << 20}},
    ),
    Probe(full_disk, mutants=["full-disk-is-a-broken-disk", "write-without-space-is-left-out"], disk_mb=60),
)
