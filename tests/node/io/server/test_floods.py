"""Tests real nodes with clients that flood them, never read, or lie: other clients are still served, and memory stays limited."""

import contextlib
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
import trio
from real_node import RealCluster, RealNode

from consensus import wire
from node.io.client.client import open_client
from node.io.net.frames import FrameStream
from node.io.security import certificates
from node.io.security.keys import SigningKey
from node.kv import get, put
from node.protocol import (
    Answer,
    Code,
    Consistency,
    Goodbye,
    Hello,
    Query,
    QueryRefused,
    Refused,
    SignedOpen,
    Status,
    StatusRequest,
)

pytestmark = pytest.mark.process

MIB = 1 << 20


@contextlib.contextmanager
def cluster(folder: Path, nodes: int, **settings: Any) -> Iterator[tuple[RealCluster, RealNode]]:
    """A cluster in which only n1 runs. It has a second client, `modest`."""
    made = RealCluster(folder, nodes, **settings)
    certificates.issue_client(made.ca, folder / "modest", made.cluster, "modest")
    try:
        node = made.start("n1")
        node.wait_for("serving")
        yield made, node
    finally:
        made.close()


@contextlib.asynccontextmanager
async def greeted(made: RealCluster, who: str = "client") -> AsyncIterator[FrameStream]:
    """A client's connection after Hello."""
    frames = await made.connect("n1", made.folder / who)
    try:
        await frames.send([wire.encode(Hello(wire.VERSION, made.cluster, "client"))])
        yield frames
    finally:
        await frames.aclose()


async def heard(frames: FrameStream, kind: type) -> Any:
    """Returns the next message of one kind."""
    with trio.fail_after(20):
        while True:
            messages = await frames.receive()
            assert messages, f"ended before a {kind.__name__}: {frames.ended}"
            for message in messages:
                if type(message) is kind:
                    return message


def most_memory(node: RealNode) -> int:
    """Returns the peak memory use of a process in bytes."""
    status = Path(f"/proc/{node.process.pid}/status").read_text(encoding="ascii")
    return int(status.split("VmHWM:")[1].split()[0]) * 1024


def query(request: int, consistency: Consistency) -> bytes:
    return wire.encode(Query(request, int(consistency), 0, 20_000_000, get(b"k")))


async def test_a_node_without_a_quorum_answers_what_it_can_while_a_thousand_reads_wait(tmp_path: Path) -> None:
    with cluster(tmp_path / "c", 3) as (made, _):
        async with greeted(made) as greedy, greeted(made) as same, greeted(made, "modest") as modest:
            await greedy.send([query(number, Consistency.LINEARIZABLE) for number in range(1000)])
            refused = await heard(greedy, QueryRefused)
            assert refused.code == Code.BUSY
            for frames in (same, modest):
                await frames.send([query(2000, Consistency.ANY)])
                assert (await heard(frames, Answer)).request == 2000


async def test_clients_that_never_read_are_dropped_before_they_fill_the_memory(tmp_path: Path) -> None:
    """24 such clients once increased a node's memory from 73 to 2,277 MiB."""
    limits = {"connection_bytes": 16 * MIB, "max_command_bytes": 2 * MIB}
    with cluster(tmp_path / "c", 1, limits=limits) as (made, node):
        async with open_client(made.members, made.tls, cluster=made.cluster) as client:
            await client.submit(put(b"k", bytes(MIB)))
            before = most_memory(node)

            async def never_read() -> None:
                async with greeted(made, "modest") as frames:
                    for number in range(24):
                        with contextlib.suppress(trio.BrokenResourceError):
                            await frames.send([query(number, Consistency.ANY)])
                        await trio.sleep(0.02)

            async with trio.open_nursery() as nursery:
                for _ in range(24):
                    nursery.start_soon(never_read)
            # The replies to all 24 would need 576 MiB.
            assert most_memory(node) - before < 256 * MIB
            assert len((await client.query(get(b"k"), patience_ms=10_000)).result) > MIB
        assert any("the most of all" in line["reason"] for line in node.events("connection_closed"))


@pytest.mark.parametrize("count", [1, 500])
async def test_a_client_that_sends_an_invalid_signature_is_refused_once_and_disconnected(tmp_path: Path, count: int) -> None:
    with cluster(tmp_path / "c", 4, protocol="bft") as (made, _):
        async with greeted(made) as liar, greeted(made) as honest:
            key = SigningKey()
            signature = key.sign(b"something else")
            forged = [wire.encode(SignedOpen(key.public, number, signature)) for number in range(count)]
            await liar.send(forged)
            said: list[Any] = []
            with trio.fail_after(20):
                while messages := await liar.receive():
                    said += messages
            assert [type(message) for message in said[-2:]] == [Refused, Goodbye]
            assert [type(message) for message in said].count(Refused) == 1
            assert "signature does not verify" in said[-1].reason
            await honest.send([wire.encode(StatusRequest(7))])
            assert (await heard(honest, Status)).request == 7
