"""The relay forwards every connection of a local cluster, so that all links of a power domain (the nodes with a common power
supply) can fall silent at the same moment.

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
5. From a dead connection, the relay reads `DARK_WINDOW` bytes per direction and then no more. So the sender's buffers fill up, as
   they do when acknowledgements stop.
6. If a node refuses a connection on an open link, the relay resets the client's connection: a machine with power answers
   for a closed port.
7. A slow direction (one with a delay or a rate limit) delays every piece of a connection by at least its delay. It keeps the
   order of all bytes and of the connection's end. It buffers `DELAY_WINDOW` bytes per connection and then stops reading.
   When the fault ends, buffered data is still sent at its planned time, and new data waits behind it. Opening a connection
   is not delayed, because the kernel does it before the relay is involved.

If only one direction is silent, this stops the data that programs send in it. The sender still gets TCP acknowledgements, because
they come from the relay's kernel. A connection opened while one of its directions is silent is dead in both (rule 4), because no
handshake succeeds without an answer.

A direction is a pair (sender, receiver) of endpoints. Its `Direction` stores the labels of the faults that silence it now.
Silencing a domain adds a label to every direction that starts or ends in it, so restoring one domain does not open its links
to another silent domain. Dropped bytes are counted for the fault that broke their connection. A connection opened during
several faults counts for the oldest one.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import trio

from sim.local.network.direction import Direction
from sim.local.network.flow import CHUNK, DARK_WINDOW, DELAY_WINDOW, Flow, LinkCounts, close, dial, prepare
from sim.local.network.links import OUTSIDE, Ledger, Pair, Toll, now_us

__all__ = ["CHUNK", "DARK_WINDOW", "DELAY_WINDOW", "OUTSIDE", "Direction", "Link", "LinkCounts", "Relay"]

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


class Relay:
    """Forwards the connections of all links. `domains`: endpoint -> power domain, or None if it is in no domain."""

    def __init__(self, links: Iterable[Link], domains: Mapping[str, str | None], host: str = "127.0.0.1") -> None:
        self.links = list(links)
        self.host = host
        self._domains: dict[str, str | None] = {OUTSIDE: None, **domains}
        self.counts: dict[str, LinkCounts] = {link.name: LinkCounts() for link in self.links}
        self._directions: dict[Pair, Direction] = {}
        self._listeners: dict[str, tuple[Link, socket.socket]] = {}
        """Name of a link -> the link, and the socket that listens on its port."""
        self._accepting: dict[str, trio.CancelScope] = {}
        self._nursery: trio.Nursery | None = None
        self._buffer = memoryview(bytearray(CHUNK))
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

    def delay(self, label: str, pairs: Iterable[Pair], delay_us: int, jitter_us: int = 0, seed: int = 0) -> int:
        """Delay everything sent in these directions (rule 7); see `Links.delay`. Raises ValueError."""
        if delay_us < 0 or jitter_us < 0:
            raise ValueError(f"delay {delay_us} us, jitter {jitter_us} us: neither can be below 0")
        for direction in self._of_pairs(pairs):
            direction.delay(label, delay_us, jitter_us, seed)
        return now_us()

    def limit(self, label: str, pairs: Iterable[Pair], bytes_per_s: int) -> int:
        """Limit each of these directions to `bytes_per_s` (rule 7). Raises ValueError."""
        if bytes_per_s < 1:
            raise ValueError(f"{bytes_per_s} bytes a second: at least 1 is needed; `block` stops all data")
        for direction in self._of_pairs(pairs):
            direction.limit(label, bytes_per_s)
        return now_us()

    def lift(self, label: str) -> int:
        """End the faults with this label. Dead connections stay dead (rule 3)."""
        for direction in self._directions.values():
            direction.restore(label)
            direction.remove_shaping(label)
        return now_us()

    def tolls(self, label: str) -> dict[Pair, Toll]:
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
                known = sorted({end for both in self._directions for end in both})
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
                accepted, _ = listener.accept()
            except (BlockingIOError, ConnectionAbortedError):
                continue
            except OSError as error:
                if error.errno not in (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM):
                    raise
                await trio.sleep(0.05)
                continue
            prepare(accepted)
            nursery.start_soon(self._connection, link, accepted)

    async def _connection(self, link: Link, accepted: socket.socket) -> None:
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
                self._ledger.toll(cause, there.pair).dials_swallowed += 1
            else:
                # If the link falls silent during this dial, complete it anyway: the node would notice if it were aborted.
                dialled = await dial((self.host, link.forward))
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

    def describe(self) -> list[dict[str, Any]]:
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
