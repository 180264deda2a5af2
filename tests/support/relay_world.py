"""A relay, which forwards the connections between nodes in three power domains, and connections through it."""

import contextlib
import socket
from collections.abc import AsyncIterator

import trio

from sim.local.network.links import OUTSIDE
from sim.local.network.relay import Link, Relay


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        ends = [stack.enter_context(socket.socket()) for _ in range(count)]
        for end in ends:
            end.bind(("127.0.0.1", 0))
        return [int(end.getsockname()[1]) for end in ends]


class RelayWorld:
    """A relay for n1 in domain A, n2 in B and n3 in C. The links n1>n2, n3>n2 and outside>n2 all lead to the port of n2."""

    def __init__(self) -> None:
        self.target, *self.ports = free_ports(4)
        sources = ("n1", "n3", OUTSIDE)
        links = [Link(f"{source}>n2", source, "n2", port, self.target) for source, port in zip(sources, self.ports, strict=True)]
        self.relay = Relay(links, {"n1": "A", "n2": "B", "n3": "C"})
        self.streams: list[trio.SocketStream] = []

    async def dial(self, source: str = "n1") -> trio.SocketStream:
        """Connect to n2 through the relay, as `source`."""
        port = self.ports[("n1", "n3", OUTSIDE).index(source)]
        self.streams.append(await trio.open_tcp_stream("127.0.0.1", port))
        return self.streams[-1]

    async def accept(self, listener: trio.SocketListener) -> trio.SocketStream:
        self.streams.append(await listener.accept())
        return self.streams[-1]


@contextlib.asynccontextmanager
async def listening(port: int) -> AsyncIterator[trio.SocketListener]:
    listener = (await trio.open_tcp_listeners(port, host="127.0.0.1"))[0]
    async with listener:
        yield listener


async def pair(
    world: RelayWorld, listener: trio.SocketListener, source: str = "n1"
) -> tuple[trio.SocketStream, trio.SocketStream]:
    """Open a connection through the relay, and send `hi` over it. Returns the ends of `source` and of n2."""
    with trio.fail_after(5):
        dialled = await world.dial(source)
        accepted = await world.accept(listener)
        await dialled.send_all(b"hi")
        assert await accepted.receive_some() == b"hi"
        return dialled, accepted


async def hears_nothing(stream: trio.SocketStream, seconds: float = 0.1) -> bool:
    """Returns whether neither data nor an end of the stream arrives within this time."""
    with trio.move_on_after(seconds) as scope:
        with contextlib.suppress(trio.BrokenResourceError):
            await stream.receive_some()
        return False
    return scope.cancelled_caught


async def until(condition: object, seconds: float = 5) -> None:
    """Wait until a function returns a true value."""
    assert callable(condition)
    with trio.fail_after(seconds):
        while not condition():
            await trio.sleep(0.005)
