"""Fetches the state of a running Raft cluster over the network, for a backup. `node.replica.backups` is the node's side.

One node is enough, and it need not lead. There are three steps:

1. Wait until the node has passed a read barrier that it requested after the backup began. Its state then has every write that was
   acknowledged before. Nodes request barriers all the time, and their status tells when.
2. Ask for a snapshot that is at least as recent. The node takes one if it has none.
3. Fetch the pieces, and check each against the snapshot's root.

If a node fails in any step, the next one is asked. So it is if a node sends slowly; the fastest of such nodes is asked again at
the end. Nodes are not tried side by side, as in `bft_download`, because each of them would have to write a snapshot."""

import contextlib
import math
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Any, Final

import trio

from consensus import wire
from consensus.core import SnapshotMeta
from node.admin.errors import FAILED, ClusterError
from node.admin.progress import Watch
from node.io.client.file import ClusterAddress
from node.io.config.config import EPOCH, Member
from node.io.net import frames as framing
from node.io.net.frames import FrameError, Frames, HandshakeError
from node.io.security.certificates import CertificateError
from node.io.security.credentials import Credentials
from node.protocol import (
    Chunk,
    ChunkRequest,
    Code,
    CommitteeRequest,
    Committees,
    Goodbye,
    Hello,
    HistoryRequest,
    QueryRefused,
    StateOffer,
    StateWanted,
    Status,
    StatusRequest,
)
from node.requests.queries import barrier_delay_us
from node.storage.segment import Identity
from node.storage.snapshot import Assembly, SnapshotError

CONNECT_S: Final = 5.0
"""A node that takes longer to connect is probably down. It gets more time when the others have been asked."""
ANSWER_S: Final = 30.0
"""Longest wait for one answer, which may be a piece of 1 MiB."""
BARRIER_S: Final = 10.0
"""How long a node may need to pass a read barrier, in addition to the time between two of them."""
BUSY_S: Final = 1800.0
"""How long a node may answer that it is busy. A snapshot of a large state takes minutes on a slow disk."""
POLL_S: Final = 0.05
SLOW_AFTER_S: Final = 10.0
SLOW_BYTES_A_SECOND: Final = 1_000_000
"""A node is slow if it has sent pieces for SLOW_AFTER_S or longer, and on average at less than this rate."""
OFFERS: Final = 5
"""How often a node is asked for a snapshot, if it removes each before it is fetched. It keeps one whose transfer has begun."""

type Dial = Callable[[Member], Awaitable[Frames]]


class NodeUnusable(Exception):
    """This node cannot send the backup. The text says why."""


class Overtaken(NodeUnusable):
    """The node does not have what it has named, as when it has just compacted its journal. It is worth asking it again."""


class _Slow(NodeUnusable):
    """The node sends so slowly that the others are worth a try."""

    def __init__(self, bytes_a_second: float) -> None:
        super().__init__(f"it sends only {bytes_a_second:,.0f} bytes a second")
        self.bytes_a_second = bytes_a_second


FAILURES: Final = (NodeUnusable, HandshakeError, FrameError, SnapshotError, trio.BrokenResourceError)
"""The errors after which the next node is asked."""


async def fetch(where: ClusterAddress, barrier_ms: int, progress: Watch) -> Assembly:
    """Return a complete snapshot with every write that was acknowledged before this call. `where`: with the operator's
    certificate. `barrier_ms`: the nodes' setting `timing.barrier_ms`. `progress` is called with the percentage that has arrived.

    Raises ClusterError, with the reason of each node."""
    return await fetch_with(dialer(where), where.members, where.cluster, BARRIER_S + barrier_ms / 1000, progress)


def dialer(where: ClusterAddress, authorities: Iterable[str] = ()) -> Dial:
    """Return a function that connects to a node. `authorities`: those of operators who have joined, in PEM form. Raises
    ClusterError if the client's certificate cannot be used."""
    try:
        tls = Credentials(where.tls)
    except CertificateError as error:
        raise ClusterError(str(error), FAILED) from None
    tls.set_further_authorities(authorities)

    async def dial(member: Member) -> Frames:
        host, port = member.address.host, member.address.port
        return await framing.connect(host, port, tls, cluster=where.cluster, expect_node=member.id)

    return dial


async def fetch_with(dial: Dial, members: tuple[Member, ...], cluster: str, barrier_s: float, progress: Watch) -> Assembly:
    """Like `fetch`, on the connections that `dial` opens. `barrier_s`: how long to wait for the read barrier of one node."""
    candidates = deque(members)
    postponed: set[str] = set()
    reasons: dict[str, str] = {}
    slow: dict[Member, float] = {}
    while candidates or slow:
        patient = not candidates or (len(candidates) == 1 and not slow)
        member = candidates.popleft() if candidates else max(slow, key=slow.__getitem__)
        slow.pop(member, None)
        connect_s = CONNECT_S if candidates and member.id not in postponed else math.inf
        try:
            async with open_source(dial, member, cluster, progress, connect_s) as (source, status):
                await source.check_permission()
                if status["role"] == "leader" and candidates and member.id not in postponed:
                    # The leader has the most work, so it is asked last.
                    postponed.add(member.id)
                    candidates.append(member)
                    continue
                index = await source.confirmed_index(status["uptime_us"], barrier_s + barrier_delay_us(status) / 1e6)
                return await source.snapshot(index, patient=patient)
        except trio.TooSlowError:
            postponed.add(member.id)
            candidates.append(member)
        except _Slow as error:
            slow[member] = error.bytes_a_second
        except FAILURES as error:
            reasons[member.id] = str(error) or "the connection broke"
    listed = ". ".join(f"{node}: {reason}" for node, reason in sorted(reasons.items()))
    raise ClusterError(f"there is no backup, because no node could send one. {listed}", FAILED)


@contextlib.asynccontextmanager
async def open_source(
    dial: Dial, member: Member, cluster: str, progress: Watch, connect_s: float = math.inf
) -> AsyncIterator[tuple[Source, dict[str, Any]]]:
    """Connect to a node, in the newest version of the wire format that both sides speak. Provides the connection and the node's
    status. Raises one of `FAILURES`, or TooSlowError if a connection takes longer than `connect_s`."""
    version = wire.VERSION
    while True:
        with trio.fail_after(connect_s):
            frames = await dial(member)
        async with contextlib.aclosing(frames):
            source = Source(member.id, frames, cluster, progress, version)
            spoken = await source.greet()
            if spoken == version:
                yield source, await source.usable_status()
                return
        # An older node closes the connection, and accepts the next one if that begins with its own version.
        version = spoken


class Source:
    """The connection to one node. All methods raise NodeUnusable, or the errors of `Frames`."""

    def __init__(self, node: str, frames: Frames, cluster: str, progress: Watch, version: int) -> None:
        self._node = node
        self._version = version
        self._frames = frames
        self._cluster = cluster
        self._progress = progress
        self._percent = 0

    async def greet(self) -> int:
        """Exchange `Hello`. Returns this connection's version of the wire format, or the node's own if that is older."""
        await self._frames.send([wire.encode(Hello(self._version, self._cluster, "client"))])
        messages = await self._receive()
        hello = messages[0]
        if type(hello) is Hello and hello.version < self._version:
            if hello.version < wire.OLDEST:
                raise NodeUnusable(wire.too_old_text("it", hello.version))
            return hello.version
        _raise_goodbye(messages)
        return self._version

    async def usable_status(self) -> dict[str, Any]:
        """Return the node's status, unless that shows that the node cannot send a backup."""
        status = await self._status()
        if status.get("conflict_index"):
            raise NodeUnusable("it has raised CommittedEntriesLost, and no longer follows the others")
        return status

    async def check_permission(self) -> None:
        """Fail now, not after the barrier, if this client may not fetch a snapshot."""
        await self._ask(StateWanted(0), (StateOffer, QueryRefused))

    async def confirmed_index(self, began_us: int, barrier_s: float) -> int:
        """Return a log index that covers every write that was acknowledged before the node's uptime was `began_us`."""
        deadline = trio.current_time() + barrier_s
        while trio.current_time() < deadline:
            status = await self._status()
            if status["age_us"] is not None and status["uptime_us"] - status["age_us"] > began_us:
                return int(status["applied_index"])
            self._progress(0, f"{self._node} asks a majority whether its state is up to date")
            await trio.sleep(POLL_S)
        raise NodeUnusable(f"no majority has confirmed within {barrier_s:.0f} s that its state is up to date")

    async def snapshot(self, index: int, *, patient: bool = True) -> Assembly:
        """Fetch a snapshot of entry `index` or later. Raises SnapshotError if a piece does not match its hash. Unless `patient`,
        a slow node counts as unusable."""
        for _ in range(OFFERS - 1):
            with contextlib.suppress(Overtaken):
                return await self._offered_snapshot(index, patient)
        return await self._offered_snapshot(index, patient)

    async def _offered_snapshot(self, index: int, patient: bool) -> Assembly:
        offer = await self.ask_until_done(StateWanted(index), StateOffer)
        if offer.index < index:
            raise NodeUnusable(f"it offers the state after entry {offer.index}, but entry {index} is needed")
        began_s, received_bytes = trio.current_time(), 0

        def arrived(size_bytes: int) -> None:
            nonlocal received_bytes
            received_bytes += size_bytes
            took_s = trio.current_time() - began_s
            if not patient and took_s >= SLOW_AFTER_S and received_bytes < min(offer.size, took_s * SLOW_BYTES_A_SECOND):
                raise _Slow(received_bytes / took_s)

        meta = SnapshotMeta(offer.index, offer.term, offer.chain, tuple(offer.members), offer.root, offer.size)
        return await self.pieces(meta, arrived)

    async def pieces(self, meta: SnapshotMeta, arrived: Callable[[int], None]) -> Assembly:
        """Fetch the snapshot with this description. `arrived` is called with the size of each new chunk. Raises SnapshotError."""
        assembly = Assembly(meta, Identity(self._cluster, self._node), lazy=True)
        received_bytes = 0
        while (piece := assembly.wanted) is not None:
            chunk = await self.ask_until_done(ChunkRequest(meta.index, piece), Chunk)
            if not chunk.pieces:
                raise Overtaken(f"its snapshot of entry {meta.index} is damaged, or was removed for lack of space")
            if assembly.add(chunk.piece, chunk.data) and piece > 0:  # piece 0 is the manifest
                received_bytes += len(chunk.data)
                arrived(len(chunk.data))
            self._percent = 100 * received_bytes // max(1, meta.size)
            self._progress(self._percent, "")
        return assembly

    async def epoch(self) -> int:
        """Return the epoch in which a BFT node says it is, or the first one if its answer is malformed."""
        facts = (await self._status()).get("facts")
        epoch = facts.get("epoch") if isinstance(facts, dict) else None
        return epoch if type(epoch) is int else EPOCH

    async def handovers_from(self, epoch: int) -> list[bytes]:
        """Return the first few handovers that a BFT node has, beginning with that of `epoch`. They are not verified."""
        answer: Committees = await self._ask(CommitteeRequest(1, epoch, []), (Committees,))
        return answer.handovers

    async def _status(self) -> dict[str, Any]:
        answer: Status = await self._ask(StatusRequest(0), (Status,))
        return answer.status

    async def ask_until_done[Reply](self, request: object, expected: type[Reply]) -> Reply:
        """Repeat a request for as long as the node is busy."""
        deadline = trio.current_time() + BUSY_S
        while True:
            answer = await self._ask(request, (expected, QueryRefused))
            if isinstance(answer, expected):
                return answer
            if trio.current_time() >= deadline:
                raise NodeUnusable(f"after {BUSY_S:g} s, {answer.reason}")
            self._progress(self._percent, f"{self._node}: {answer.reason}")
            await trio.sleep(POLL_S)

    async def _ask(self, request: object, expected: tuple[type, ...]) -> Any:
        """Send a request, and return the first message of an `expected` type. A refusal is returned only if the node is busy."""
        await self._frames.send([wire.encode_for(request, self._version)])
        while True:
            messages = await self._receive()
            _raise_goodbye(messages)
            for message in messages:
                if type(message) is QueryRefused and message.code != Code.BUSY:
                    deleted = message.code == Code.TOO_OLD and type(request) is HistoryRequest and request.height > 0
                    raise (Overtaken if deleted else NodeUnusable)(message.reason)
                if type(message) in expected:
                    return message

    async def _receive(self) -> list[Any]:
        with trio.move_on_after(ANSWER_S):
            if messages := await self._frames.receive():
                return messages
            raise NodeUnusable(f"the connection has ended: {self._frames.ended}")
        raise NodeUnusable(f"no answer within {ANSWER_S:g} s")


def _raise_goodbye(messages: list[Any]) -> None:
    for message in messages:
        if type(message) is Goodbye:
            raise NodeUnusable(f"it has closed the connection: {message.reason}")
