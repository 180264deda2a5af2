"""A hostile client with a valid TLS certificate. It attacks real or simulated nodes in several ways at once (`WAYS`)."""

import struct
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import Any, Final

import trio

from consensus import wire
from node import kv
from node.io.client.link import Dial
from node.io.config.config import Member
from node.io.net.frames import FrameError, Frames, HandshakeError
from node.protocol import Consistency, Hello, OpenSession, Query, Status, StatusRequest, Submit
from node.state.blocks import PLACES

CLOSED: Final = (OSError, HandshakeError, FrameError, trio.BrokenResourceError, trio.ClosedResourceError)
"""Errors that are raised when a node refuses or closes a connection."""
QUERY_TIMEOUT_US: Final = 5_000_000
"""How long the client claims to wait for the answer to a query."""
EMPTY_MAPS: Final = 200_000
"""Number of empty maps in the invalid message of `Attacker.invalid_bytes`."""
KV_COMMAND: Final = kv.put(b"hostile", b"stolen")
"""The attacker may guess a session of its own, and then its write takes effect. No history has that write, so it must not change
a key that other clients read."""


class Attacker:
    """Runs all attacks at the same time until it is cancelled. `counts`: attack -> how often it reached a node."""

    def __init__(self, members: Sequence[Member], dial: Dial, cluster: str, query: bytes, command: bytes, rng: Random) -> None:
        """`dial` opens a connection to a member. `query` and `command` must be valid for the nodes' state machine."""
        self.counts: Counter[str] = Counter()
        self._members = members
        self._dial = dial
        self._cluster = cluster
        self._query = query
        self._command = command
        self._rng = rng

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            for attack in WAYS:
                nursery.start_soon(self._repeat, attack)

    async def _repeat(self, attack: Attack) -> None:
        name = attack.__name__.replace("_", " ")
        while True:
            try:
                with trio.fail_after(2):
                    stream = await self._dial(self._rng.choice(self._members))
                try:
                    await self._send(stream, [Hello(wire.VERSION, self._cluster, "client")])
                    await attack(self, stream, name)
                finally:
                    await stream.aclose()
            except (trio.TooSlowError, *CLOSED):
                pass  # the node refuses or closes the connection, as it should
            await trio.sleep(self._rng.uniform(0.02, 0.1))

    async def _send(self, stream: Frames, messages: Sequence[Any]) -> None:
        await stream.send([wire.encode(message) for message in messages])

    async def greedy(self, stream: Frames, name: str) -> None:
        """Open many sessions (numbered series of commands) and send many queries that wait for a quorum: far more of both than a
        node allows one client."""
        for number in range(20):
            queries = [
                Query(number * 100 + n, int(Consistency.LINEARIZABLE), 0, QUERY_TIMEOUT_US, self._query) for n in range(60)
            ]
            await self._send(stream, [*queries, *(OpenSession(1_000_000 + number * 10 + n) for n in range(5))])
            self.counts[name] += 1
            if not await _read_answers(stream, 0.05):
                return

    async def flooding(self, stream: Frames, name: str) -> None:
        """Send commands that must be refused, as fast as the node reads them."""
        for _ in range(50):
            bad = [Submit(self._rng.getrandbits(40), 0, [1], [b"nonsense"]) for _ in range(100)]
            await self._send(stream, bad)
            self.counts[name] += 1
            if not await _read_answers(stream, 0.02):
                return

    async def never_reading(self, stream: Frames, name: str) -> None:
        """Send hundreds of queries and read no answers."""
        await self._send(stream, [Query(n, 0, 0, QUERY_TIMEOUT_US, self._query) for n in range(400)])
        self.counts[name] += 1
        await trio.sleep(3)

    async def guessing(self, stream: Frames, name: str) -> None:
        """Write in the sessions of other clients, also in those that are yet to be opened. If a node accepted this, it would
        take the owner's later writes for duplicates. A session's number can be guessed from the length of the log."""
        for _ in range(20):
            await self._send(stream, [StatusRequest(1)])
            status: dict[str, Any] = {}
            while not status:
                messages = await stream.receive()
                if not messages:
                    return
                status = next((m.status for m in messages if type(m) is Status), {})
            if status["role"] != "leader":
                return  # only the leader accepts writes
            last = int(status["last_index"])
            places = [*range(1, 40), *range(max(1, last - 20), last + 20)]
            # Sequence numbers that are probably higher than those that the owners have used.
            first = self._rng.randrange(1, 10 ** self._rng.randint(1, 4))
            numbers = list(range(first, first + 6))
            await self._send(stream, [Submit(index * PLACES, 0, numbers, [self._command] * 6) for index in places])
            self.counts[name] += 1
            await trio.sleep(0.2)

    async def invalid_bytes(self, stream: Frames, name: str) -> None:
        """Send a frame that is not a valid message but takes long to decode."""
        body = b"\xdd" + struct.pack(">I", EMPTY_MAPS) + b"\x80" * EMPTY_MAPS
        await stream.stream.send_all(struct.pack(">I", len(body)) + body)
        self.counts[name] += 1
        while await stream.receive():
            pass

    async def crowding(self, stream: Frames, name: str) -> None:
        """Keep many connections open."""
        held: list[Frames] = []
        try:
            for _ in range(30):
                with trio.move_on_after(1):
                    held.append(await self._dial(self._rng.choice(self._members)))
                    self.counts[name] += 1
            await trio.sleep(1)
        finally:
            for other in held:
                await other.aclose()


async def _read_answers(stream: Frames, seconds: float) -> bool:
    """Read for at most `seconds`. Returns whether the connection is still open."""
    with trio.move_on_after(seconds):
        while await stream.receive():
            pass
        return False
    return True


Attack = Callable[[Attacker, Frames, str], Awaitable[None]]
WAYS: Final[tuple[Attack, ...]] = (
    Attacker.greedy,
    Attacker.flooding,
    Attacker.never_reading,
    Attacker.guessing,
    Attacker.invalid_bytes,
    Attacker.crowding,
)
"""All attacks. The name of the method, with spaces, is the name of the attack in `Attacker.counts`."""


def idle_ways(counts: Counter[str] | dict[str, int]) -> list[str]:
    """Return the attacks that did not reach any node."""
    return [name for way in WAYS if not counts.get(name := way.__name__.replace("_", " "))]
