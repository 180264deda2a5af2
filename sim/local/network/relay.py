"""The relay forwards every connection of a local cluster, so that all links of a power domain can fall silent at the same moment.

A machine that loses power sends nothing: no FIN, no RST, no refusal. When only a process is killed, the kernel still sends these.
So killing processes alone tests a different and easier fault, because the peers notice it within microseconds. The relay forwards
bytes unchanged, including TLS. Once a domain is silenced, events on its side of a link are invisible on the other side.

Rules, numbered for the tests:

1. After `Relay.silence` returns, no byte is passed to the kernel in a silent direction. Bytes that were read but not yet
   forwarded are dropped and counted. (Bytes that the kernel had already accepted for the receiver count as delivered.)
2. The end of a connection, by FIN or reset, is treated like a byte: it is forwarded only in an open direction.
3. When a direction falls silent, its connections are permanently dead in that direction, even after power is restored. The
   other side keeps an open, silent socket until it closes this socket itself.
4. A connection opened while its link is silent is accepted by the kernel but never answered. This simulates a lost SYN:
   the client learns nothing, but it times out in its handshake instead of in `connect`. The connection is never joined to
   the other side, even after power is restored.
5. From a dead connection, the relay reads `DARK_WINDOW_BYTES` bytes per direction and then no more. So the sender's buffers fill
up, as
   they do when acknowledgements stop.
6. If a node refuses a connection on an open link, the relay resets the client's connection: a machine with power answers
   for a closed port.
7. A slow direction (one with a delay, a rate limit or loss) holds back every piece of a connection as `sim.faults.shaping` says.
   It keeps the order of all bytes and of the connection's end. It buffers `DELAY_WINDOW_BYTES` bytes per connection and then
   stops reading. When a delay ends, buffered data is still sent at its planned time, and new data waits behind it. When a rate
   limit or a loss ends, its backlog is sent as fast as the remaining faults allow. Opening a connection is not delayed, because
   the kernel does it before the relay is involved.
8. A node sees only the relay's account. So on a link for plain HTTP, the relay asks the kernel whose each connection is, and
   passes that of a stranger on from an address by which the node knows it (`node.io.security.accounts`).

If only one direction is silent, this stops the data that programs send in it. The sender still gets TCP acknowledgements, because
they come from the relay's kernel. A connection opened while one of its directions is silent is dead in both (rule 4), because no
handshake succeeds without an answer.

A direction is a pair (sender, receiver) of endpoints. Its `Direction` stores the labels of the faults that silence it now.
Silencing a domain adds a label to every direction that starts or ends in it, so restoring one domain does not open its links
to another silent domain. Dropped bytes are counted for the fault that broke their connection. A connection opened during
several faults counts for the oldest one.
"""

import errno
import socket
import struct
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

import trio

from node.io.security.accounts import STRANGERS_HOST, Accounts
from sim.faults import shaping
from sim.faults.fault_keys import FaultKeys
from sim.faults.shaping import ShapedDirection, Shaper, Stalls
from sim.local.network.links import OUTSIDE, Ledger, LinkFaultCounters, Pair
from sim.local.process import now_us

# The faults of a direction


SLICES_PER_S: Final = 50
"""With a rate limit, data is sent in pieces that take at most 1/50 second each at this rate, so that it flows evenly."""
MIN_PIECE_BYTES: Final = 64
"""Bytes. Data is not divided into smaller pieces, however low the limit is."""


class Direction:
    """Controls all bytes that `sender` sends to `receiver`, on all connections between them. Each fault has a label, and several
    faults can affect a direction at the same time. `ledger` counts the effects of each fault."""

    __slots__ = ("_causes", "_flows", "ledger", "pair", "receiver", "sender", "shaper")

    def __init__(self, sender: str, receiver: str, ledger: Ledger) -> None:
        self.sender = sender
        self.receiver = receiver
        self.pair: Pair = (sender, receiver)
        self.ledger = ledger
        self._causes: dict[str, None] = {}
        self.shaper = Shaper(self._count_delayed, counts_only_queued=True)
        self._flows: dict[Flow, None] = {}

    # Silence

    @property
    def silent(self) -> bool:
        """True while at least one fault silences this direction."""
        return bool(self._causes)

    @property
    def cause(self) -> str | None:
        """Label of the oldest fault that silences this direction, or None. New connections that fail are counted for this
        fault."""
        return next(iter(self._causes), None)

    def silence(self, cause: str) -> None:
        """Silence this direction because of the fault `cause`. Existing connections never transmit in this direction again."""
        self._causes[cause] = None
        counters = self.ledger.counters(cause, self.pair)
        for flow in list(self._flows):
            counters.connections_killed += flow.die(cause)
        self.shaper.forget_backlog()  # all data that was waiting for its turn is lost

    def restore(self, cause: str) -> None:
        """Remove one cause of silence. New connections work again when no cause is left."""
        self._causes.pop(cause, None)

    def silenced_by(self, cause: str) -> bool:
        """Return whether the fault `cause` silences this direction."""
        return cause in self._causes

    def enter(self, flow: Flow) -> None:
        """Add a connection that sends in this direction."""
        self._flows[flow] = None

    def leave(self, flow: Flow) -> None:
        """Remove a connection that has ended in this direction."""
        self._flows.pop(flow, None)

    # Delay, rate limit and loss

    def remove_shaping(self, label: str) -> None:
        """Remove the delay, rate limit or loss of a label (see rule 7)."""
        if self.shaper.lift(label):
            for flow in self._flows:
                flow.plan_again()

    def piece_size(self) -> int | None:
        """Return the largest size of a piece in bytes. Without a rate limit, any size is allowed, and the result is None."""
        bytes_per_s = self.shaper.bytes_per_s
        return None if bytes_per_s is None else max(MIN_PIECE_BYTES, bytes_per_s // SLICES_PER_S)

    def _count_delayed(self, label: str, size: int) -> None:
        self.ledger.counters(label, self.pair).delayed_bytes += size


# One direction of one connection


CHUNK_BYTES: Final = 64 * 1024
"""Maximum number of bytes read from a socket at once."""

DARK_WINDOW_BYTES: Final = 256 * 1024
"""Number of bytes that a dead direction reads before it stops reading (rule 5)."""

DELAY_WINDOW_BYTES: Final = 4 << 20
"""Number of bytes per connection that a slow direction buffers before it stops reading (rule 7)."""

_LINGER_RESET: Final = struct.pack("ii", 1, 0)
_TCP_ESTABLISHED: Final = 1
_CLOSE_POLL_SECONDS: Final = 0.1


@dataclass(slots=True)
class LinkCounts:
    """Statistics of a link since the relay started, for both directions together."""

    connections: int = 0
    forwarded: int = 0
    """Bytes that the relay has sent on."""
    dropped: int = 0
    """Bytes that were read but not forwarded."""
    dials_refused: int = 0
    """Connections that the relay could not open to the node."""
    swallowed_ends: int = 0
    """Ends of connections (FIN or reset) that the relay did not forward."""
    born_dead: int = 0
    """Connections opened while the link was silent (rule 4)."""


@dataclass(slots=True)
class _DelayedItem:
    """An item that waits in a slow direction: bytes, or the end of the connection."""

    due: int
    """When to forward it (`now_us`)."""
    data: bytes
    end: bool = False
    reset: bool = False


class Flow:
    """Forwards bytes from `reader` to `writer` while this direction of the connection is alive. Once a fault silences the
    direction, it is *dead*: it never forwards anything again (rule 3)."""

    __slots__ = (
        "_delayed", "_delayed_bytes", "_last_due", "_nursery", "_pump_running", "_room", "_scope", "_stalls", "alive", "cause",
        "counts", "direction", "discarded", "opposite", "reader", "writer",
    )  # fmt: skip

    def __init__(self, direction: Direction, counts: LinkCounts, cause: str | None) -> None:
        """`cause`: label of the fault because of which this direction is dead from the start, or None."""
        self.direction = direction
        self.counts = counts
        self.alive = cause is None
        self.cause = cause
        self.reader: socket.socket | None = None
        self.writer: socket.socket | None = None
        self.opposite: Flow = self
        """The other direction of the same connection. Set by the relay."""
        self.discarded = 0
        """Bytes that were read but not forwarded."""
        self._scope: trio.CancelScope | None = None
        self._nursery: trio.Nursery | None = None
        self._delayed: deque[_DelayedItem] = deque()
        self._delayed_bytes = 0
        self._last_due = 0
        self._stalls: Stalls = {}
        self._room = trio.Event()
        self._pump_running = False
        direction.enter(self)

    def die(self, cause: str) -> bool:
        """Stop forwarding because of fault `cause`. Returns whether the direction was alive.

        Takes effect before this returns, because `alive` is checked before each send.
        """
        if not self.alive:
            return False
        self.alive, self.cause = False, cause
        lost, self._delayed, self._delayed_bytes = self._delayed, deque(), 0
        for item in lost:
            if item.end:
                self._ended(item.reset)
            else:
                self._lost(len(item.data))
        if self._scope is not None:
            self._scope.cancel()
        self._room.set()
        return True

    def _lost(self, size: int) -> None:
        self.discarded += size
        self.counts.dropped += size
        if self.cause is not None and size:
            self.direction.ledger.counters(self.cause, self.direction.pair).dropped_bytes += size

    async def run(self, buffer: memoryview, nursery: trio.Nursery) -> None:
        """Forward until the sender closes or the connection is gone. All flows share `buffer`. `nursery` runs the task that
        forwards delayed data."""
        self._nursery = nursery
        reset = False
        while self.reader is not None:
            if not self.alive and self.discarded >= DARK_WINDOW_BYTES:
                await self._await_close(self.reader)
                break
            try:
                await trio.lowlevel.wait_readable(self.reader)
                reader: socket.socket | None = self.reader
                if reader is None:
                    return  # the opposite flow closed it after this one was woken
                size = reader.recv_into(buffer)
            except BlockingIOError:
                continue
            except trio.ClosedResourceError:
                return
            except OSError:
                reset, size = True, 0
            if size == 0:
                break
            if self.alive and (self._pump_running or self.direction.shaper.active):
                await self._delay(bytes(buffer[:size]))
            else:
                await self._forward(buffer[:size])
        if self.reader is not None:
            if self.alive and self._pump_running:
                self._push(_DelayedItem(self._last_due, b"", True, reset))
            else:
                self._ended(reset)

    # Delayed data

    async def _delay(self, data: bytes) -> None:
        """Add bytes to the delayed data. Waits while there is more of it than `DELAY_WINDOW_BYTES`."""
        piece = self.direction.piece_size() or len(data)
        now = now_us()
        for start in range(0, len(data), piece):
            part = data[start : start + piece]
            if not self.alive:
                self._lost(len(part))
                continue
            due = self.direction.shaper.due(len(part), now, self._stalls, self.opposite.direction.shaper)
            # Jitter must not change the order within a connection.
            self._last_due = max(self._last_due, due)
            self._push(_DelayedItem(self._last_due, part))
        while self.alive and self._delayed_bytes > DELAY_WINDOW_BYTES:
            self._room = trio.Event()
            await self._room.wait()

    def plan_again(self) -> None:
        """Bring forward the buffered items, because a fault that held them back has ended."""
        shaper, now = self.direction.shaper, now_us()
        self._last_due = 0
        for item in self._delayed:
            self._last_due = item.due = min(item.due, shaper.due_again(len(item.data), now, self._stalls))
        if self._delayed and self._scope is not None:
            self._scope.cancel()

    def _push(self, item: _DelayedItem) -> None:
        self._delayed.append(item)
        self._delayed_bytes += len(item.data)
        if not self._pump_running:
            assert self._nursery is not None
            self._pump_running = True
            self._nursery.start_soon(self._pump)

    async def _pump(self) -> None:
        """Forward buffered items at their planned times."""
        try:
            while self._delayed:
                late = self._delayed[0].due - now_us()
                if late > 0:
                    with trio.CancelScope() as self._scope:
                        await trio.sleep(late / 1e6)
                    self._scope = None
                    continue  # the connection may have died in the meantime
                item = self._delayed.popleft()
                self._delayed_bytes -= len(item.data)
                if item.end:
                    self._ended(item.reset)
                else:
                    await self._forward(memoryview(item.data))
                self._room.set()
        finally:
            self._pump_running = False
            self._room.set()

    # Immediate forwarding

    async def _forward(self, data: memoryview) -> None:
        """Send `data`. Its buffer is shared and may be overwritten as soon as this function waits, so the rest is copied
        first."""
        rest: memoryview = data
        while rest and self.alive and self.writer is not None:
            try:
                sent = self.writer.send(rest)
                self.counts.forwarded += sent
                rest = rest[sent:]
            except BlockingIOError:
                if rest.obj is data.obj:
                    rest = memoryview(bytes(rest))
                with trio.CancelScope() as self._scope:
                    try:
                        await trio.lowlevel.wait_writable(self.writer)
                    except trio.ClosedResourceError:
                        break
            except OSError:
                # The receiver is gone. The sender learns this through the opposite direction.
                self.opposite._ended(reset=True)
                break
        self._scope = None
        self._lost(len(rest))

    def _ended(self, reset: bool) -> None:
        """Handle the FIN or, with `reset`, the RST of the sender: forward it if this direction is alive (rule 2), else count it
        as swallowed."""
        if self.alive and reset:
            self._close_both(abort=True)
        elif self.alive and self.writer is not None:
            try:
                self.writer.shutdown(socket.SHUT_WR)
            except OSError:
                self._close_both(abort=True)
        elif not self.alive:
            self.counts.swallowed_ends += 1
            if self.cause is not None:
                self.direction.ledger.counters(self.cause, self.direction.pair).ends_swallowed += 1
            if reset or not self.opposite.alive:
                # The sender has closed its own side and will never get data again. So it does not notice that the relay closes.
                self._close_reader()

    def _close_reader(self) -> None:
        if self.reader is not None:
            close(self.reader, abort=False)
        self.reader = self.opposite.writer = None

    def _close_both(self, abort: bool) -> None:
        for sock in (self.reader, self.writer):
            if sock is not None:
                close(sock, abort)
        self.reader = self.writer = self.opposite.reader = self.opposite.writer = None

    async def _await_close(self, sock: socket.socket) -> None:
        """Wait until the peer has closed a socket that is no longer read."""
        while sock.fileno() >= 0 and _is_established(sock):
            await trio.sleep(_CLOSE_POLL_SECONDS)


def _is_established(sock: socket.socket) -> bool:
    return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] == _TCP_ESTABLISHED


def close(sock: socket.socket, abort: bool) -> None:
    """Close a socket. With `abort`, the peer gets a reset instead of a FIN. Tasks that wait for the socket are woken."""
    if sock.fileno() < 0:
        return
    if abort:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_RESET)
    trio.lowlevel.notify_closing(sock)
    sock.close()


def prepare(sock: socket.socket) -> None:
    """Configure a socket for the relay: non-blocking, and without Nagle's algorithm, so that small pieces do not wait."""
    sock.setblocking(False)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


async def dial(address: tuple[str, int], source_host: str = "") -> socket.socket | None:
    """Connect to an address, from `source_host` if that is given. Returns None if that fails, for example because the connection
    is refused."""
    try:
        dialled = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    except OSError:
        return None
    try:
        prepare(dialled)
        if source_host:
            dialled.bind((source_host, 0))
        code = dialled.connect_ex(address)
        if code == errno.EINPROGRESS and _is_established(dialled):
            code = 0  # as usual on loopback; waiting would cost a pass of trio's loop
        elif code == errno.EINPROGRESS:
            await trio.lowlevel.wait_writable(dialled)
            code = dialled.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
    except OSError:
        code = errno.EADDRNOTAVAIL
    except BaseException:
        dialled.close()
        raise
    if code:
        dialled.close()
        return None
    return dialled


# All links


BACKLOG: Final = 64
"""Length of the kernel's queue of new connections. A long queue would prolong an overload of the nodes: the relay would
still connect for clients that have given up."""
_HALF_CLOSED_SECONDS: Final = 60
"""How long to keep a connection open if its client closed the sending side before the link fell silent. The relay cannot see
whether the client still listens, and closing would reveal the fault."""


@dataclass(slots=True, frozen=True)
class Link:
    """One listening port of the relay (`listen`), and the port to which it forwards (`forward`). Both are on the relay's host."""

    name: str
    source: str
    """Endpoint that connects to this port: a node or `OUTSIDE`."""
    target: str
    """Node to which the connection is forwarded."""
    listen: int
    forward: int
    is_plain: bool = False
    """Whether it carries plain HTTP, which has no certificates (rule 8)."""


class Relay:
    """Forwards the connections of all links. `domains`: endpoint -> power domain, or None if it is in no domain.
    `further_accounts`: those that are no strangers, besides the relay's own (rule 8)."""

    def __init__(
        self,
        links: Iterable[Link],
        domains: Mapping[str, str | None],
        host: str = "127.0.0.1",
        further_accounts: Sequence[str] = (),
    ) -> None:
        self._accounts = Accounts(further_accounts)
        self.links = list(links)
        self.host = host
        self._domains: dict[str, str | None] = {OUTSIDE: None, **domains}
        self.counts: dict[str, LinkCounts] = {link.name: LinkCounts() for link in self.links}
        self._directions: dict[Pair, Direction] = {}
        self._listeners: dict[str, tuple[Link, socket.socket]] = {}
        """Name of a link -> the link, and the socket that listens on its port."""
        self._accepting: dict[str, trio.CancelScope] = {}
        self._nursery: trio.Nursery | None = None
        self._buffer = memoryview(bytearray(CHUNK_BYTES))
        self._ledger = Ledger()
        self._silenced: dict[str, dict[str, None]] = {}
        """Power domain -> labels of the faults that silence it now."""
        for link in self.links:
            self._add_directions(link)

    def _add_directions(self, link: Link) -> None:
        for pair in ((link.source, link.target), (link.target, link.source)):
            for endpoint in pair:
                if endpoint not in self._domains:
                    raise ValueError(f"link {link.name}: no domain is given for endpoint {endpoint!r}")
            if pair not in self._directions:
                direction = self._directions[pair] = Direction(*pair, self._ledger)
                for label in {label: None for end in pair for label in self._silenced.get(self._domains[end] or "", ())}:
                    direction.silence(label)  # the new link must not connect a silent domain

    def change(self, links: Iterable[Link], domains: Mapping[str, str | None]) -> None:
        """Replace the links while the relay runs. Links that stay keep their connections and faults. Raises OSError if a port is
        in use; nothing has changed then."""
        wanted = {link.name: link for link in links}
        known = {link.name for link in self.links}
        new = [link for name, link in wanted.items() if name not in known]
        self._bind(new)
        self._domains |= domains
        for link in new:
            self._add_directions(link)
            self.counts[link.name] = LinkCounts()
            self._start(link)
        for name in known - wanted.keys():
            self._accepting.pop(name).cancel()
            del self._listeners[name]
        self.links = list(wanted.values())

    # Faults

    def silence(self, domain: str, cause: str = "power") -> int:
        """Silence every direction that starts or ends in `domain`. Returns the time from which this is in effect (`now_us`), as
        the other methods for faults do.

        A domain can have several causes of silence. Adding the same cause twice has no effect. Raises ValueError if there is no
        such domain; the text lists the known ones.
        """
        for direction in self._of_domain(domain):
            direction.silence(f"{cause} {domain}")
        self._silenced.setdefault(domain, {})[f"{cause} {domain}"] = None
        return now_us()

    def restore(self, domain: str, cause: str = "power") -> int:
        """Remove one cause of silence. After the last one, new connections work again, while old ones stay dead (rule 3)."""
        for direction in self._of_domain(domain):
            direction.restore(f"{cause} {domain}")
        self._silenced.get(domain, {}).pop(f"{cause} {domain}", None)
        return now_us()

    def is_silent(self, domain: str, cause: str = "power") -> bool:
        """True between `silence` and `restore` of this domain for this cause."""
        return any(direction.silenced_by(f"{cause} {domain}") for direction in self._of_domain(domain))

    def direction(self, sender: str, receiver: str) -> Direction:
        """Return the direction between two endpoints. Raises KeyError if there is no link between them."""
        return self._directions[sender, receiver]

    def dropped(self, domain: str) -> int:
        """Return the number of bytes dropped so far on links that start or end in `domain`."""
        return sum(
            self.counts[link.name].dropped
            for link in self.links
            if domain in (self._domains[link.source], self._domains[link.target])
        )

    def block(self, label: str, pairs: Iterable[Pair]) -> int:
        """Silence single directions. Raises ValueError for a pair without a link."""
        for direction in self._of_pairs(pairs):
            direction.silence(label)
        return now_us()

    def slow_down(self, label: str, pairs: Iterable[Pair], kind: str, keys: FaultKeys, seed: int = 0) -> int:
        """Begin a fault of `sim.faults.shaping` in these directions (rule 7). Raises ValueError."""
        for direction in self._of_pairs(pairs):
            rng = Random(f"{seed}/{label}/{direction.sender}>{direction.receiver}")
            shaping.BEGIN[kind](ShapedDirection(shaper=direction.shaper, label=label, rng=rng, now_us=now_us()), keys)
        return now_us()

    def lift(self, label: str) -> int:
        """End the faults with this label. Dead connections stay dead (rule 3)."""
        for direction in self._directions.values():
            direction.restore(label)
            direction.remove_shaping(label)
        return now_us()

    def fault_counters(self, label: str) -> dict[Pair, LinkFaultCounters]:
        """Return the effects of a fault so far, by direction."""
        return dict(self._ledger.of(label))

    def prefix(self, node: str) -> Sequence[str]:
        """Return an empty prefix: a node behind the relay needs no special command line."""
        return ()

    def _of_pairs(self, pairs: Iterable[Pair]) -> list[Direction]:
        found = []
        for pair in pairs:
            direction = self._directions.get(pair)
            if direction is None:
                known = sorted({*both for both in self._directions})
                raise ValueError(f"no link joins {pair[0]} to {pair[1]}; endpoints are: {', '.join(known)}")
            found.append(direction)
        return found

    def _of_domain(self, domain: str) -> list[Direction]:
        found = [
            direction
            for direction in self._directions.values()
            if domain in (self._domains[direction.sender], self._domains[direction.receiver])
        ]
        if not found:
            known = sorted({name for name in self._domains.values() if name is not None})
            raise ValueError(f"no link has an end in a domain {domain!r}; there are: {', '.join(known)}")
        return found

    # Running the relay

    def bind(self) -> None:
        """Open every listening port. If one is in use, closes the others and raises OSError that names it."""
        self._bind(self.links)

    def _bind(self, links: Sequence[Link]) -> None:
        opened: dict[str, tuple[Link, socket.socket]] = {}
        try:
            for link in links:
                listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
                opened[link.name] = link, listener
                listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                listener.setblocking(False)
                try:
                    listener.bind((self.host, link.listen))
                except OSError as error:
                    text = f"port {link.listen} (link {link.name}) cannot be opened: {error.strerror}"
                    raise OSError(error.errno, text) from None
                listener.listen(BACKLOG)
        except BaseException:
            for _, listener in opened.values():
                listener.close()
            raise
        self._listeners |= opened

    def close(self) -> None:
        """Close the listening ports."""
        for _, listener in self._listeners.values():
            listener.close()
        self._listeners.clear()
        self._accounts.close()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Forward connections until cancelled. Opens the ports first unless `bind` was called."""
        if not self._listeners:
            self.bind()
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                for link in self.links:
                    self._start(link)
                task_status.started()
        finally:
            self.close()

    def _start(self, link: Link) -> None:
        """Accept connections on the port of a link."""
        assert self._nursery is not None
        scope = self._accepting[link.name] = trio.CancelScope()
        self._nursery.start_soon(self._accept, link, self._listeners[link.name][1], scope, self._nursery)

    async def _accept(self, link: Link, listener: socket.socket, scope: trio.CancelScope, nursery: trio.Nursery) -> None:
        # Only this task may close the listener. If a new connection wakes the task just before it is cancelled, the task still
        # uses the listener once.
        with scope, listener:
            await self._accept_all(link, listener, nursery)

    async def _accept_all(self, link: Link, listener: socket.socket, nursery: trio.Nursery) -> None:
        while True:
            await trio.lowlevel.wait_readable(listener)
            try:
                accepted, peer = listener.accept()
            except BlockingIOError, ConnectionAbortedError:
                continue
            except OSError as error:
                if error.errno not in (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM):
                    raise
                await trio.sleep(0.05)
                continue
            prepare(accepted)
            is_stranger = link.is_plain and not self._accounts.admit(accepted, peer)
            nursery.start_soon(self._connection, link, accepted, STRANGERS_HOST if is_stranger else "")

    async def _connection(self, link: Link, accepted: socket.socket, source_host: str) -> None:
        counts = self.counts[link.name]
        counts.connections += 1
        there, back = self._directions[link.source, link.target], self._directions[link.target, link.source]
        cause = there.cause or back.cause
        outward, inward = Flow(there, counts, cause), Flow(back, counts, cause)
        outward.opposite, inward.opposite = inward, outward
        outward.reader = inward.writer = accepted
        try:
            if cause is not None:
                counts.born_dead += 1
                self._ledger.counters(cause, there.pair).dials_swallowed += 1
            else:
                # If the link falls silent during this dial, complete it anyway: the node would notice if it were aborted.
                dialled = await dial((self.host, link.forward), source_host)
                counts.dials_refused += dialled is None
                if dialled is None and outward.alive and inward.alive:
                    close(accepted, abort=True)
                    return
                outward.writer = inward.reader = dialled
            async with trio.open_nursery() as nursery:
                nursery.start_soon(outward.run, self._buffer, nursery)
                nursery.start_soon(inward.run, self._buffer, nursery)
            if any(flow.writer is not None and not flow.alive for flow in (outward, inward)):
                await trio.sleep(_HALF_CLOSED_SECONDS)
        finally:
            for flow in (outward, inward):
                flow.direction.leave(flow)
            for sock in (outward.reader, inward.reader, inward.writer, outward.writer):
                if sock is not None:
                    close(sock, abort=False)

    def describe(self) -> list[dict[str, str | int]]:
        """Return the counts of every link as plain data."""
        return [
            {
                "link": link.name,
                "source": link.source,
                "target": link.target,
                "silent": self._directions[link.source, link.target].silent or self._directions[link.target, link.source].silent,
                **{name: getattr(self.counts[link.name], name) for name in LinkCounts.__slots__},
            }
            for link in self.links
        ]
