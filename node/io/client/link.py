"""A client's connections. A `Link` keeps it connected to one node: it reconnects, sends heartbeats, and passes messages to their
handlers. `Links` follows the members, which can change. `Sender` decides when messages are sent."""

import math
import random
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import trio

from consensus import wire
from node.io.client.types import Event, EventHook, ProtocolViolation, Settings, backoff
from node.io.config.addresses import listed
from node.io.config.config import Member
from node.io.net.frames import FrameError, Frames, FrameStream, OtherNode
from node.io.net.link_timeouts import FIRST_ANSWER_DIALS, LinkTimeouts
from node.io.net.listen import listen
from node.io.net.outbox import LONG_FLUSH_BYTES, Outbox
from node.io.net.reactor import HOST, run_timer
from node.io.security.tls import CertificateRefused
from node.protocol import CERTIFICATE_REFUSED, Goodbye, Hello, Leader, Ping, Pong

type Dial = Callable[[Member], Awaitable[Frames]]
"""Opens a connection to a member. Raises HandshakeError or OSError."""

type Handlers = Mapping[type, Callable[["Channel", Any], None]]
"""Type of a message -> function that handles it."""


class Sender:
    """Sends the new commands and the queued messages of a client. It does so right after messages from a node were handled, and
    otherwise in the next pass of trio's loop. So commands that are started without an `await` in between are sent together."""

    def __init__(self, collect: Callable[[], None]) -> None:
        """`collect` puts messages for all new commands into outboxes, the queues of the connections."""
        self._handling = False
        self._began = 0.0
        self._clock: Callable[[], float] = trio.lowlevel.current_clock().current_time
        self._collect = collect
        self._outboxes: list[Outbox] = []
        self._due = False
        self._event: trio.Event | None = None

    def now(self) -> float:
        """Returns the time by trio's clock. The clock is read only once for messages that are handled together, and for
        the commands that their callbacks start. Reading it takes longer than starting a command."""
        return self._began if self._handling else self._clock()

    def begin_handling(self) -> float:
        """Called before messages from a node are handled. Returns the time."""
        self._handling, self._began = True, self._clock()
        return self._began

    def end_handling(self) -> None:
        """Called after messages from a node were handled. Sends what they have caused."""
        try:
            self.flush()
        finally:
            self._handling = False

    def wake(self) -> None:
        """Called when there are new commands: send them soon."""
        self._due = True
        if self._event is not None and not self._handling:
            self._event.set()
            self._event = None

    def flush_soon(self, outbox: Outbox) -> None:
        """Called when there are new messages in `outbox`: send them soon."""
        self._outboxes.append(outbox)
        self.wake()

    def flush(self) -> None:
        """Send everything now, as far as the sockets take it."""
        self._collect()
        self._due = False
        for outbox in self._outboxes:
            outbox.flush()
        self._outboxes.clear()

    async def run(self) -> None:
        """Flush whenever there is something to send. Runs until cancelled."""
        while True:
            if self._due:
                await trio.lowlevel.checkpoint()
            else:
                self._event = event = trio.Event()
                await event.wait()
            self.flush()


class _NodeTooOld(Exception):
    """The node speaks no version of the wire format that this client speaks."""


class Channel:
    """One connection to a node. After a reconnection there is a new `Channel`."""

    __slots__ = ("announced", "end_reason", "is_barred", "link", "node", "outbox")

    def __init__(self, link: Link, outbox: Outbox) -> None:
        self.link = link
        self.node = link.member.id
        self.outbox = outbox
        self.end_reason = ""
        """Why the connection has ended or is about to end; empty if this is not known."""
        self.is_barred = False
        """Whether the node has said in a `Goodbye` that it refuses the client's certificate."""
        self.announced: Leader | None = None
        """What the node has last said about the leader and the members, if the client follows the members."""

    def put(self, message: Any) -> bool:
        """Queue a message. Returns False if it was dropped, because too much is waiting to be sent or the connection is
        closed."""
        return self.outbox.put(wire.encode(message))


def _smoothed(average: float, sample: float) -> float:
    return sample if average == 0.0 else average + 0.2 * (sample - average)


class Link:
    """Keeps a connection to one node. `channel` is None while the node is not connected.

    `up` is called after a connection was opened, `down` after it was lost, with the reason. `other` is called when another
    node of the cluster answers at the member's address, with that node."""

    def __init__(
        self,
        member: Member,
        dial: Dial,
        cluster: str,
        settings: Settings,
        rng: random.Random,
        handlers: Handlers,
        *,
        up: Callable[[Channel], None],
        down: Callable[[Channel, str], None],
        other: Callable[[Member], None],
        events: EventHook,
        sender: Sender,
        role: str = "client",
    ) -> None:
        self.member = member
        self.channel: Channel | None = None
        self.heard = -1e9
        """When something last arrived from this node, in seconds by trio's clock. An incomplete message is noticed only at
        the next heartbeat."""
        self.slow = False
        """Whether data is on its way to this node, or waits there to be read, so that heartbeats wait behind it."""
        self.timeouts = LinkTimeouts(silence_s=settings.silence_ms / 1000, dial_s=settings.dial_ms / 1000)
        self.latency = 0.0
        """Recent time for an answer to a query or heartbeat, in seconds, smoothed."""
        self.round_trip = 0.0
        """The same for heartbeats alone, which wait for no quorum."""
        self.last_error = "not connected yet"
        self.is_unanswered = True
        """Whether `last_error` only says that the node has not answered. It may then be far away, and not down."""
        self.highest_term = -1
        """The highest term that this node has announced, over any connection."""
        self._greeted_at = 0.0
        """When the client sent its last `Hello`."""
        self._is_barred = False
        self._is_dismissed = False
        self._failures = 0
        """Number of attempts since the last connection that worked."""
        self._was_pinged = False
        """Whether the node has sent a ping since the last heartbeat. It does so while it cannot read this client's pings."""
        self._dial = dial
        self._cluster = cluster
        self._settings = settings
        self._rng = rng
        self._handlers = handlers
        self._up = up
        self._down = down
        self._other = other
        self._events = events
        self._sender = sender
        self._role = role
        self._version = wire.VERSION
        """The version of the wire format for the next connection. If the node states another one in its `Hello`, that is used."""

    def suspect(self, now: float) -> bool:
        """Whether the node is not connected or has not answered the last heartbeat. The client then prefers other nodes. It keeps
        the connection until `timeouts.silence_s` has passed."""
        ping = self._settings.ping_ms / 1000
        jitter = min(self.round_trip, ping)  # answers from far away come less evenly
        return self.channel is None or (now - self.heard > 1.6 * ping + jitter and not self.slow)

    @property
    def is_barred(self) -> bool:
        """Whether the node is not connected for a reason that waiting does not mend: one side refuses the other's certificate, or
        the node is too old. `last_error` says why."""
        return self.channel is None and self._is_barred

    def note_latency(self, seconds: float) -> None:
        """Add a measured round-trip time to the average."""
        self.latency = _smoothed(self.latency, seconds)

    def dismiss(self) -> None:
        """Use nothing more that this node sends, not even what has arrived already. The caller cancels `run`."""
        self._is_dismissed = True
        channel, self.channel = self.channel, None
        if channel is not None:
            self._down(channel, "it is no longer a member")

    async def run(self) -> None:
        """Connect, and use the connection until it ends. Then wait and connect again. The wait is random, and its upper limit
        doubles with each failure. Runs until cancelled."""
        while True:
            frames, dial_s = await self.timeouts.connect(partial(self._dial, self.member), self._dial_failed)
            if await self._serve(frames, dial_s):
                self._failures = 0
            await trio.sleep(self._next_pause_s())

    def _dial_failed(self, error: Exception) -> float:
        self._note("dial_failed", str(error), is_barred=isinstance(error, CertificateRefused))
        self.is_unanswered = isinstance(error, TimeoutError)
        if isinstance(error, OtherNode):
            self._other(Member(error.name, self.member.domain, self.member.address))
        return self._next_pause_s()

    def _next_pause_s(self) -> float:
        self._failures += 1
        return backoff(self._rng, self._settings.reconnect_min_ms, self._settings.reconnect_max_ms, self._failures - 1)

    def _note(self, kind: str, detail: str, *, is_barred: bool = False) -> None:
        self.last_error, self.is_unanswered = detail, False
        self._is_barred = is_barred
        self._events(Event(trio.current_time(), kind, self.member.id, detail))

    async def _serve(self, frames: Frames, dial_s: float) -> bool:
        """Use one connection until it ends. Returns whether the node has sent a valid `Hello` and no invalid message after it. If
        so, the wait before the next connection is short. `dial_s`: how long it took to open the connection."""
        outbox = Outbox(frames, self._settings.outbox_bytes, flush_soon=self._sender.flush_soon, flush_bytes=LONG_FLUSH_BYTES)
        channel = Channel(self, outbox)
        channel.put(Hello(self._version, self._cluster, self._role))
        self.heard = self._greeted_at = trio.current_time()
        valid = True
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(outbox.run)
                nursery.start_soon(run_timer, self._heartbeat(channel, frames, nursery.cancel_scope, dial_s))
                try:
                    await self._read(channel, frames)
                    channel.end_reason = channel.end_reason or frames.ended or ""
                except _NodeTooOld as too_old:
                    channel.end_reason, channel.is_barred = str(too_old), True
                except (FrameError, ProtocolViolation) as error:
                    channel.end_reason = f"sent an invalid message: {error}"
                    valid = False
                nursery.cancel_scope.cancel()
        finally:
            self.slow = False
            reason = channel.end_reason or "closed"
            greeted = self.channel is channel
            if greeted:
                self.channel = None
                self._down(channel, reason)
            refused_by_tls = isinstance(frames, FrameStream) and frames.lacks_trust
            self._note("disconnected", reason, is_barred=channel.is_barred or refused_by_tls)
            await frames.aclose()
        return valid and greeted

    async def _read(self, channel: Channel, frames: Frames) -> None:
        """Handle the node's messages until the connection has ended. Raises FrameError, ProtocolViolation, _NodeTooOld."""
        reactor = HOST.get()
        if reactor is not None and isinstance(frames, FrameStream):
            await listen(frames, reactor, lambda messages: self._handle_all(channel, messages), math.inf)
        else:
            while messages := await frames.receive():
                self._handle_all(channel, messages)

    def _handle_all(self, channel: Channel, messages: list[Any]) -> str | None:
        """Handle messages that have arrived together, then send what they have caused. Returns None, which tells `listen` to go
        on."""
        self.heard = self._sender.begin_handling()
        try:
            for message in messages:
                if self._is_dismissed:
                    break
                self._handle(channel, message)
        finally:
            self._sender.end_handling()
        return None

    def _handle(self, channel: Channel, message: Any) -> None:
        kind = type(message)
        handler = self._handlers.get(kind)
        if handler is not None and self.channel is channel:
            handler(channel, message)
        elif kind is Pong:
            took = max(1e-6, trio.current_time() - message.stamp / 1e6)
            self.round_trip = _smoothed(self.round_trip, took)
            self.note_latency(took)
            self.timeouts.note_round_trip(took, self.heard)
        elif kind is Ping:
            self._was_pinged = True
            channel.put(Pong(message.stamp))
        elif kind is Goodbye:
            channel.end_reason = f"closed by the node: {message.reason}"
            channel.is_barred = message.reason.startswith(CERTIFICATE_REFUSED)
        elif kind is Hello and self.channel is None:
            if message.version < wire.OLDEST:
                raise _NodeTooOld(wire.too_old_text("the node", message.version))
            if message.version > wire.VERSION:
                raise ProtocolViolation(f"the node uses version {message.version} of the wire format, not {wire.VERSION}")
            if message.cluster != self._cluster:
                raise ProtocolViolation(f"the node belongs to cluster {message.cluster}, not to {self._cluster}")
            if message.version != self._version:
                self._version = message.version  # an older node closes this connection, and accepts the next one
                return
            self.channel = channel
            self.round_trip = self.round_trip or self.heard - self._greeted_at  # a request may be sent before a pong has come
            self._events(Event(trio.current_time(), "connected", self.member.id, ""))
            self._up(channel)
        elif kind is not Leader or self.channel is not None:
            # A `Leader` message that arrives before the node's `Hello` is ignored. The node sends another one after its `Hello`.
            raise ProtocolViolation(f"unexpected {kind.__name__}")

    def _heartbeat(self, channel: Channel, frames: Frames, scope: trio.CancelScope, dial_s: float) -> Iterator[float]:
        """Send heartbeats. Yields when to continue (`run_timer`). If nothing arrives for `timeouts.silence_s`, although the link
        is not `slow`, cancel `scope`, which ends the connection."""
        ping, grace = self._settings.ping_ms / 1000, self._settings.silence_ms / 4000
        alive = self.heard + FIRST_ANSWER_DIALS * dial_s
        while True:
            now = trio.current_time()
            channel.put(Ping(int(now * 1e6)))
            wake = min(now + ping, max(alive + self.timeouts.silence_s, now + 0.001))
            yield wake
            if trio.current_time() - wake > grace:
                # This process did not run for a while, so messages from the node may be waiting unread. And the node may
                # have had nothing to answer.
                channel.put(Ping(int(trio.current_time() * 1e6)))
                yield trio.current_time() + grace
            self.heard = max(self.heard, frames.read_at)
            is_sending = frames.is_slow()
            self.slow, self._was_pinged = is_sending or self._was_pinged, False
            if self.channel is channel:
                alive = min(alive, trio.current_time())  # the first answer has come
            alive = max(alive, trio.current_time() if is_sending else self.heard)
            silence = self.timeouts.silence_s
            if trio.current_time() - alive >= silence:
                channel.end_reason = f"silent for {silence * 1000:.0f} ms"
                scope.cancel()
                return


def outdated_members(links: Sequence[Link]) -> str:
    """Returns the continuation of an error message for a client that reaches no member. It cannot tell an outage from
    a list whose members have all been replaced. Empty if a node is connected, or one is barred (`Link.is_barred`)."""
    if any(link.channel is not None or link.is_barred for link in links):
        return ""
    names = ", ".join([link.member.id for link in links])
    return (
        f"; none of the members that this client knows ({names}) answers. If they have been replaced, the client needs the"
        " cluster's current client.toml"
    )


def time_for(times: list[float], nodes: int) -> float:
    """Returns the shortest time that suffices for this many nodes. If there are fewer, they may all be Byzantine: returns 0."""
    return sorted(times)[nodes - 1] if len(times) >= nodes else 0.0


class Links:
    """One link for each member. `all`: the current links, in a list that is changed and never replaced. `by_name`: the same links
    by the name of the node."""

    def __init__(self, make: Callable[[Member], Link], members: Sequence[Member]) -> None:
        """`make` creates a link. `members`: those that are known at first."""
        self._make = make
        self.all = [make(member) for member in members]
        self.by_name = {link.member.id: link for link in self.all}
        self._addresses = {member.id: member for member in members}
        self._scopes: dict[str, trio.CancelScope] = {}
        self._nursery: trio.Nursery | None = None
        self._term = -1
        """The latest term whose leader has said who the members are."""

    def channel_of(self, node: str) -> Channel | None:
        """Returns the connection to a node, or None if it is not connected or not a member."""
        link = self.by_name.get(node)
        return None if link is None else link.channel

    def channels(self) -> list[Channel]:
        """Returns all open connections."""
        return [link.channel for link in self.all if link.channel is not None]

    def round_trip_s(self, nodes: int) -> float:
        """Returns the round-trip time within which this many connected nodes answer. The nearest ones count, so that neither a
        sick node nor Byzantine ones can prolong it."""
        return time_for([link.round_trip for link in self.all if link.channel is not None], nodes)

    def silence_s(self, nodes: int) -> float:
        """The same for the silence that their links tolerate. It exceeds the configured one if all links or nodes are slow."""
        return time_for([link.timeouts.silence_s for link in self.all if link.channel is not None], nodes)

    def run(self, nursery: trio.Nursery) -> None:
        """Connect to all members, including those that are added later."""
        self._nursery = nursery
        for link in self.all:
            self._start(link)

    def set_members(self, members: Mapping[str, Member | None]) -> None:
        """Keep links to exactly these members of a BFT cluster. An address from the client's configuration has priority. A member
        without any address is left out."""
        gone = [link for link in self.all if link.member.id not in members]
        for link in gone:
            self.all.remove(self.by_name.pop(link.member.id))
        for link in gone:  # only now, so that nothing is sent to one of them in place of another
            link.dismiss()
            if link.member.id in self._scopes:
                self._scopes.pop(link.member.id).cancel()
        for name, listed_member in members.items():
            member = self._addresses.get(name) or listed_member
            if name not in self.by_name and member is not None:
                self._add(member)

    def follow(self, found: Member) -> None:
        """Connect to a node that answers at the address of a member. It has probably replaced that member on the same host, and
        can name the others. Does nothing if the node is known, perhaps as a removed one, or a leader is there to ask."""
        if found.id not in self._addresses and not self._is_led():
            self._add(found)

    def on_leader(self, channel: Channel, message: Leader) -> None:
        """A node announces the leader and the members. Raises ValueError if the members cannot be read."""
        listed(message.members)  # also those of a lower term, which `_forget_term` may need later
        self._update(message.members, message.term, from_leader=message.leader == channel.node)
        channel.announced = message
        channel.link.highest_term = max(channel.link.highest_term, message.term)
        if message.term < self._term and self._is_forgotten():
            self._forget_term()

    def on_commit(self, channel: Channel) -> None:
        """A node has committed a command. So it really leads, even if its term is lower than one that was announced before."""
        said = channel.announced
        if said is not None and said.term < self._term and said.leader == channel.node and not self._is_led():
            self._forget_term()

    def _announcements(self) -> list[tuple[Channel, Leader]]:
        return [(channel, channel.announced) for channel in self.channels() if channel.announced is not None]

    def _is_led(self) -> bool:
        """Whether a connected node knows a leader whose list of members would count."""
        return any(said.leader is not None and said.term >= self._term for _, said in self._announcements())

    def _is_forgotten(self) -> bool:
        """Whether the cluster goes on in a lower term than `_term`, because its disks were set back. A node that is merely behind
        has never reached that term. So only those count that have announced it before, and now know a leader in a lower one. They
        must outnumber the nodes that still remember it."""
        forgetful = remembering = 0
        for channel, said in self._announcements():
            if said.term >= self._term:
                remembering += 1
            elif said.leader is not None and channel.link.highest_term >= self._term:
                forgetful += 1
        return forgetful > remembering and not self._is_led()

    def _forget_term(self) -> None:
        """Take the members from what the connected nodes say now, as a new client would."""
        self._term = -1
        for link in self.all:
            link.highest_term = -1
        for channel, said in self._announcements():
            channel.link.highest_term = said.term
            self._update(said.members, said.term, from_leader=said.leader == channel.node)

    def _update(self, texts: Sequence[str], term: int, *, from_leader: bool) -> None:
        """Connect to new members, and disconnect from removed ones. `texts` and `term`: as in `node.protocol.Leader`. Members
        whose address is not known are ignored. If no address is known, nothing changes.

        `from_leader`: whether the leader itself says this. The log of any other node may be far behind: a new node knows only the
        members with which the cluster began. So other nodes can only add members, and only until the leader of this term has
        sent its own list."""
        if term < self._term or (term == self._term and not from_leader):
            return
        members = {name: self._addresses.get(name) or member for name, member in listed(texts).items()}
        if from_leader:
            self._term = term
        else:
            members |= {name: link.member for name, link in self.by_name.items()}
        if members.keys() == self.by_name.keys() or not any(members.values()):
            return
        for name, member in members.items():
            if name not in self.by_name and member is not None:
                self._add(member)
        for name in [name for name in self.by_name if name not in members]:
            self.all.remove(self.by_name.pop(name))
            self._scopes.pop(name).cancel()

    def _add(self, member: Member) -> None:
        self._addresses[member.id] = member
        link = self.by_name[member.id] = self._make(member)
        self.all.append(link)
        if self._nursery is not None:
            self._start(link)

    def _start(self, link: Link) -> None:
        assert self._nursery is not None
        self._scopes[link.member.id] = trio.CancelScope()
        self._nursery.start_soon(self._run, link, self._scopes[link.member.id])

    async def _run(self, link: Link, scope: trio.CancelScope) -> None:
        with scope:
            await link.run()
