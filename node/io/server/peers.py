"""Outgoing connections to the other members (peers). A node sends messages on the connections that it opens, and receives them on
those that its peers open (`node.io.server.incoming`).

There are two connections per peer: one for the consensus protocol, and one for snapshots and tunnels, so that heartbeats need
not wait behind them. The second is opened when first needed. If a peer does not answer pings, the node opens a new
connection, because a peer that loses power does not close its connections.

A slow peer is not taken for a dead one. The protocol goes on using a silent connection until the new one is open. If the link has
only become slow, the old connection answers first, and no message is lost. The time-outs follow the round trips
(`node.io.net.link_timeouts`), and pings may wait while a long message is on its way in either direction.

If a node was delayed itself, it does not blame its peers for the silence. It gives them the time of two more pings.
"""

import math
import random
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import trio

from consensus import wire
from consensus.patience import LONGEST_US
from node.io.config.config import Member
from node.io.logs import RateLimitedLog
from node.io.net.frames import FrameError, FrameStream
from node.io.net.link_timeouts import FIRST_ANSWER_DIALS, LinkTimeouts
from node.io.net.listen import listen
from node.io.net.memory import Account
from node.io.net.outbox import LONG_FLUSH_BYTES, WRITE_SIZE, Outbox
from node.io.net.reactor import Reactor, run_timer
from node.protocol import Goodbye, Hello, Ping, Pong, SharedSettings

PING_S: Final = 0.1
"""Time between two pings."""
SILENCE_S: Final = 0.4
"""A connection on which nothing was received for this long is replaced, unless it `is_slow` (`node.io.net.frames`). The time
grows with the round trips."""
GIVE_UP_S: Final = 6.0
"""A silent connection is closed after this much more time, even if no new one is open. If its link were only that slow, the peer
would have closed it, because nothing arrives there for half of the time (`node.io.server.incoming.PEER_SILENCE_S`)."""
DIAL_S: Final = 1.0
"""If opening a connection takes longer, another attempt begins (`node.io.net.link_timeouts`)."""
FIRST_BACKOFF_S: Final = 0.02
LONGEST_BACKOFF_S: Final = 0.5
"""Longest pause between two attempts to connect. The pauses are random, and their limit doubles from `FIRST_BACKOFF_S` up to
this."""
STABLE_S: Final = 1.0
"""If a connection lasted for longer than this, the pauses start from the shortest again."""
QUEUE_BYTES: Final = 64 << 20
"""Limit of the queue of outgoing messages of one connection."""
STILL_READING: Final = 0
"""A `Pong` with this stamp answers no ping. It says that a long message is still arriving, behind which the pings wait."""

type DialPeer = Callable[[Member], Any]
"""Opens a connection to a member. Returns an awaitable `FrameStream`. Raises HandshakeError or OSError."""
Opened = tuple[FrameStream, float]
"""A new connection, and how many seconds it took to open it."""
type Note = Callable[..., None]
"""Writes a line to the log: `note(event, **fields)`."""


@dataclass(slots=True)
class _Ending:
    """How a connection has ended. The task that ends it says so here."""

    reason: str = "closed"
    replacement: Opened | None = None


def _ping(outbox: Outbox) -> float:
    """Send a ping, and return when the next is due. All links ping at the same moments, so that the node wakes up only once."""
    now = trio.current_time()
    outbox.put(wire.encode(Ping(int(now * 1e6))))
    return (round(now / PING_S) + 1) * PING_S


class PeerLink:
    """Sends messages to one peer, and reconnects when the connection ends. Sending never waits: if there is no connection, or the
    queue is full, messages are dropped (rule 5 of `consensus.core`). Only the last message of role `bulk` is kept until there is
    a connection. Usually it is the one for which the connection is opened, and its sender would repeat it only after a second."""

    def __init__(
        self,
        *,
        member: Member,
        role: str,
        cluster: str,
        dial: DialPeer,
        rng: random.Random,
        note: Note,
        round_trip: Callable[[str, float], None],
        changed: Callable[[str, bool | None], None],
        reactor: Reactor,
        account: Account | None = None,
        agreed: Callable[[], SharedSettings] | None = None,
    ) -> None:
        """`role`: `peer` for the connection of the consensus protocol, `bulk` for that of snapshot pieces. `round_trip(peer,
        seconds)` and `changed(peer, connected)` update the metrics. `changed` is called for role `peer` only; `connected` is None
        when the peer was removed, and this node does not connect to it any more. `account`: counts the memory of the queue.
        `agreed` returns this node's values of the settings that must be equal on all members, and its own address. The peer
        checks the settings."""
        self.member = member
        self.role = role
        self.connected = False
        self.version = wire.VERSION
        """The version of the wire format in which messages are sent."""
        self.used_at = 0.0
        """Time when `put` was last called."""
        self._cluster = cluster
        self._dial = dial
        self._rng = rng
        self._note = note
        self._round_trip = round_trip
        self._changed = changed
        self._account = account
        self._agreed = agreed
        self._reactor = reactor
        self._clock: Callable[[], float] = trio.lowlevel.current_clock().current_time
        self._outbox: Outbox | None = None
        self._kept = b""
        """The message that is sent as soon as there is a connection. Empty if there is none."""
        self._heard = 0.0
        """Time when something was last received from the peer."""
        self._excused_at = 0.0
        """Time of the last call of `excuse_silence`."""
        self._up_since = 0.0
        """Time when the peer accepted the connection, or answered again after a silence."""
        self._timeouts = LinkTimeouts(silence_s=SILENCE_S, dial_s=DIAL_S)
        self._failures = 0
        """Number of attempts since the last stable connection."""
        self._rate_limited = RateLimitedLog(self._clock)

    def put(self, body: bytes) -> bool:
        """Queue an encoded message. Returns False if it was dropped."""
        self.used_at = self._clock()
        if self._outbox is not None:
            return self._outbox.put(body)
        if self.role == "bulk":
            self._kept = body
        return bool(self._kept)

    def excuse_silence(self) -> None:
        """Note that the peer's answers to pings may be waiting behind a long message on another connection."""
        self._excused_at = self._clock()

    def report(self) -> None:
        """Set the metric that says whether this node is connected to the peer."""
        if self.role == "peer":
            self._changed(self.member.id, self.connected)

    def close(self) -> None:
        """Close the memory account, and remove the metrics of this peer. `run` must have ended."""
        if self._account is not None:
            self._account.close()
        if self.role == "peer":
            self._changed(self.member.id, None)

    async def run(self) -> None:
        """Connect, and reconnect whenever the connection ends, until cancelled."""
        replacement = None
        while True:
            frames, dial_s = replacement or await self._connect()
            offered = self.version
            replacement = await self._serve(frames, dial_s)
            if self.version == offered:
                self._offer_newest_version()
            if replacement is None:
                await trio.sleep(self._pause_s())

    async def _connect(self, *, is_urgent: bool = False) -> Opened:
        return await self._timeouts.connect(partial(self._dial, self.member), self._dial_failed, is_urgent=is_urgent)

    def _dial_failed(self, error: Exception) -> float:
        if self._outbox is None:  # or else a silent connection is still in use, with its version
            self._offer_newest_version()
        self._note_failure("peer_unreachable", str(error))
        return self._pause_s()

    def _offer_newest_version(self) -> None:
        """The peer may have been upgraded, and would take this node for an old one."""
        if self.version != wire.VERSION:
            self.version, self._kept = wire.VERSION, b""

    def _note_failure(self, event: str, reason: str) -> None:
        # While a peer is down, this node tries to connect several times a second. It does not log each failed attempt.
        self._rate_limited(self._note, event, "", peer=self.member.id, connection=self.role, reason=reason)
        self._failures += 1

    def _pause_s(self) -> float:
        return self._rng.uniform(0, min(FIRST_BACKOFF_S * 2.0 ** min(self._failures, 8), LONGEST_BACKOFF_S))

    async def _serve(self, frames: FrameStream, dial_s: float) -> Opened | None:
        """Send on one connection until it ends. `dial_s`: how long it took to open. Returns the connection that replaces it, if
        one has been opened meanwhile."""
        flush_bytes = LONG_FLUSH_BYTES if self.role == "peer" else WRITE_SIZE
        outbox = Outbox(frames, QUEUE_BYTES, self._account, self._reactor.flush_soon, flush_bytes)
        outbox.put(wire.encode(Hello(self.version, self._cluster, self.role)))
        if self._agreed is not None:
            outbox.put(wire.encode_for(self._agreed(), self.version))
        self._heard = trio.current_time() + FIRST_ANSWER_DIALS * dial_s
        ending = _Ending()
        try:
            async with trio.open_nursery() as nursery:

                async def run_and_cancel_others(task: Callable[..., Any], *args: Any) -> None:
                    await task(*args)
                    nursery.cancel_scope.cancel()

                nursery.start_soon(run_and_cancel_others, outbox.run)
                nursery.start_soon(run_and_cancel_others, self._watch, frames, outbox, ending)
                nursery.start_soon(run_and_cancel_others, self._listen, frames, outbox, ending)
        except Exception as error:
            # An error on one connection must not affect the others.
            ending.reason = f"failed: {error!r}"
        finally:
            was_up, was_accepted = self.connected, self._outbox is not None
            self._outbox = None
            self._set_connected(False)
            await frames.aclose()

        if was_up:
            self._note_loss(ending.reason)
        elif not was_accepted:
            self._note_failure("peer_unreachable", ending.reason)
        return ending.replacement

    def _note_connection(self) -> None:
        self._up_since = self._clock()
        self._set_connected(True)
        self._note("peer_connected", peer=self.member.id, connection=self.role)

    def _note_loss(self, reason: str) -> None:
        # A peer may accept each connection and close it at once. So only a stable connection resets the pause.
        if self._clock() - self._up_since > STABLE_S:
            self._note("peer_lost", peer=self.member.id, connection=self.role, reason=reason)
            self._kept, self._failures = b"", 0
        else:
            self._note_failure("peer_lost", reason)

    def _set_connected(self, connected: bool) -> None:
        if connected != self.connected:
            self.connected = connected
            self.report()

    async def _watch(self, frames: FrameStream, outbox: Outbox, ending: _Ending) -> None:
        """Send pings. Returns when the peer is silent, and the connection is replaced or given up."""
        while True:
            await run_timer(self._ping_until_silence(frames, outbox))
            reason = f"silent for {round(self._timeouts.silence_s, 2):g} s"
            if self.role == "bulk" or not self.connected:
                ending.reason = reason
                return

            self._set_connected(False)
            self._note_loss(reason)
            silent_since = self._heard
            await self._race_a_new_connection(outbox, ending)
            if ending.replacement is not None or self._heard == silent_since:
                return
            self._note_connection()

    async def _race_a_new_connection(self, outbox: Outbox, ending: _Ending) -> None:
        """Wait until a new connection is open, or the silent one answers again, but no longer than `GIVE_UP_S`."""

        async def connect() -> None:
            ending.replacement = await self._connect(is_urgent=True)
            nursery.cancel_scope.cancel()

        with trio.move_on_after(GIVE_UP_S):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(connect)
                await run_timer(self._ping_until_answer(outbox))
                nursery.cancel_scope.cancel()

    def _ping_until_answer(self, outbox: Outbox) -> Iterator[float]:
        silent_since = self._heard
        while self._heard == silent_since:
            yield _ping(outbox)

    def _ping_until_silence(self, frames: FrameStream, outbox: Outbox) -> Iterator[float]:
        """Yields when to continue (`run_timer`)."""
        while True:
            now = trio.current_time()
            yield _ping(outbox)
            silence_s = self._timeouts.silence_s
            if trio.current_time() - now > PING_S + SILENCE_S / 4:
                # This process was delayed itself and may not have read the peer's answers yet. Allow the time of two more pings.
                self._heard = max(self._heard, trio.current_time() + 2 * PING_S - silence_s)
            if frames.is_slow():
                self._heard = max(self._heard, trio.current_time())
            # The excuse has a limit, because this connection may be dead while the other one carries long messages forever.
            excused_at = min(self._excused_at, self._heard + LONGEST_US / 1e6)
            if trio.current_time() - max(self._heard, excused_at) > silence_s:
                return

    def _on_pong(self, pong: Pong) -> None:
        if pong.stamp != STILL_READING:
            took_s = self._heard - pong.stamp / 1e6
            self._timeouts.note_round_trip(took_s, self._heard)
            self._round_trip(self.member.id, took_s)

    async def _listen(self, frames: FrameStream, outbox: Outbox, ending: _Ending) -> None:
        def handle(messages: list[Any]) -> str | None:
            self._heard = trio.current_time()
            for message in messages:
                kind = type(message)
                if kind is Pong:
                    self._on_pong(message)
                elif kind is Hello:
                    if message.version < wire.OLDEST:
                        return wire.too_old_text(self.member.id, message.version)
                    if message.cluster != self._cluster or not wire.speaks(message.version):
                        return f"speaks version {message.version} of cluster {message.cluster}"
                    if message.version != self.version:
                        self.version, self._kept = message.version, b""
                        return f"speaks version {message.version}, which this node will use from now on"
                    self._outbox = outbox
                    if self._kept:
                        outbox.put(self._kept)
                        self._kept = b""
                    self._note_connection()
                elif kind is Goodbye:
                    return f"refused: {message.reason}"
                else:
                    return f"unexpected {kind.__name__}, which peers must not send on this connection"
            return None

        try:
            # No time limit here, because `_watch` detects silence.
            ending.reason = await listen(frames, self._reactor, handle, math.inf) or frames.ended or "closed"
        except FrameError as error:
            ending.reason = str(error)


class Peers:
    """The links to all peers. A message to several peers is encoded once."""

    def __init__(self, open_link: Callable[[str, str], PeerLink | None], nursery: trio.Nursery) -> None:
        """`open_link(peer, role)` returns a new link, or None if the address of the peer is not known."""
        self._open_link = open_link
        self._nursery = nursery
        self._links: dict[tuple[str, str], PeerLink] = {}
        """(peer, role) -> link."""
        self._scopes: dict[tuple[str, str], trio.CancelScope] = {}
        self.dropped = 0
        """Number of messages dropped so far."""

    def connect(self, peers: Iterable[str]) -> None:
        """Start the protocol's connections to these peers, unless they exist."""
        for peer in peers:
            self._link(peer, "peer")

    def keep(self, peers: Collection[str], unused_s: float) -> None:
        """Close the connections to nodes that are not in `peers`, if there was no message for them in the last `unused_s`
        seconds."""
        since = trio.current_time() - unused_s
        for peer, role in [key for key, link in self._links.items() if key[0] not in peers and link.used_at <= since]:
            del self._links[peer, role]
            self._scopes.pop((peer, role)).cancel()

    def excuse_silence(self, peer: str) -> None:
        """Note that a long message from this peer is still arriving. Its answers to pings may be waiting behind it."""
        for role in ("peer", "bulk"):
            if (peer, role) in self._links:
                self._links[peer, role].excuse_silence()

    def report(self) -> None:
        """Set the metrics that say which peers this node is connected to."""
        for link in self._links.values():
            link.report()

    def send(self, messages: list[tuple[str, Any]]) -> None:
        """Send (peer, message) pairs. Consecutive pairs with the same message object are encoded once."""
        last: Any = None
        body = b""
        for dest, message in messages:
            if message is not last:
                body, last = wire.encode(message), message
            self._put(dest, "peer", message, body)

    def send_bulk(self, messages: list[tuple[str, Any]]) -> None:
        """Send (peer, message) pairs on the connections for snapshots and tunnels."""
        for dest, message in messages:
            self._put(dest, "bulk", message, wire.encode(message))

    def _put(self, peer: str, role: str, message: Any, body: bytes) -> None:
        """Send a message. `body`: its encoding in the current version of the wire format."""
        # Until the connection is open, messages are dropped. Whoever needs an answer repeats its message.
        link = self._links.get((peer, role)) or self._link(peer, role)
        if link is not None and link.version != wire.VERSION:
            if not wire.is_known(message, link.version):
                return
            body = wire.encode_for(message, link.version)
        if link is None or not link.put(body):
            self.dropped += 1

    def _link(self, peer: str, role: str) -> PeerLink | None:
        """Return the link to a peer, which is created if necessary. Return None if the peer's address is not known."""
        key = (peer, role)
        if key not in self._links:
            link = self._open_link(peer, role)
            if link is None:
                return None
            self._links[key], self._scopes[key] = link, trio.CancelScope()
            self._nursery.start_soon(self._run, link, self._scopes[key])
        return self._links[key]

    async def _run(self, link: PeerLink, scope: trio.CancelScope) -> None:
        with scope:
            await link.run()
        link.close()
