"""Linearizable reads from a Raft cluster, with little processor time in the client.

`Client.query` runs a task for each read. It chooses a node, retries, and asks a second node if the answer is late. Under full
load this takes twice the processor time that the leader needs for the answer, and the benchmark would measure the client. Here
the leader is asked over one connection, without retries. etcd's load client works in the same way.
"""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from typing import Any, Final

import trio

from consensus import wire
from node.io.config.config import Member, TlsFiles
from node.io.net.frames import FrameError, FrameStream, HandshakeError, connect
from node.io.net.listen import listen
from node.io.net.outbox import Outbox
from node.io.net.reactor import HOST
from node.io.security.credentials import Credentials
from node.protocol import Answer, Consistency, Hello, Ping, Pong, Query, QueryRefused
from sim.bench.loads import Recorder
from sim.bench.systems import DRAIN_S, BenchError
from sim.exception_groups import first

_PATIENCE_US: Final = int(DRAIN_S * 1e6)
_LINEARIZABLE: Final = int(Consistency.LINEARIZABLE)
_OVER: Final = "the load is over"


async def drive_reads(leader: Member, tls: TlsFiles, cluster: str, recorder: Recorder, queries: Sequence[bytes]) -> None:
    """Put a closed loop of reads on the leader: each answer starts the next read. `queries` are used in turn. Must run within
    `node.io.net.reactor.run_hosted`. Raises BenchError if the connection is lost."""
    failure = None
    try:
        frames = await connect(leader.address.host, leader.address.port, Credentials(tls), cluster=cluster, expect_node=leader.id)
        try:
            with trio.move_on_at(trio.current_time() + recorder.end - time.perf_counter() + DRAIN_S):
                await frames.send([wire.encode(Hello(wire.VERSION, cluster, "client"))])
                await _run_load(frames, recorder, queries)
        finally:
            await frames.aclose()
    except* (HandshakeError, FrameError, trio.BrokenResourceError) as errors:
        failure = first(errors)  # not raised here: Python before 3.11.4 would wrap it in a group
    if failure is not None:
        raise BenchError(f"the connection to the leader failed: {failure}") from failure
    recorder.give_up()


async def _run_load(frames: FrameStream, recorder: Recorder, queries: Sequence[bytes]) -> None:
    """Send reads and receive answers until the load is over."""
    clock = time.perf_counter
    intended: dict[int, float] = {}
    outbox = Outbox(frames, flush_soon=lambda outbox: None)
    number = 0

    def begin(at: float) -> None:
        nonlocal number
        number += 1
        intended[number] = at
        outbox.put(wire.encode(Query(number, _LINEARIZABLE, 0, _PATIENCE_US, queries[number % len(queries)])))

    def handle(messages: list[Any]) -> str | None:
        now = clock()
        for message in messages:
            kind = type(message)
            if kind is Answer or kind is QueryRefused:
                if recorder.finish(intended.pop(message.request), now, "" if kind is Answer else message.reason):
                    begin(now)
            elif kind is Ping:
                outbox.put(wire.encode(Pong(message.stamp)))
        outbox.flush()
        return None if recorder.open else _OVER

    async with trio.open_nursery() as nursery:
        nursery.start_soon(outbox.run)
        for at in recorder.due(clock()):
            begin(at)
        over = await listen(frames, HOST.get(), handle, math.inf) == _OVER
        nursery.cancel_scope.cancel()
    if not over:
        raise BenchError(f"the connection to the leader was lost: {frames.ended}")
