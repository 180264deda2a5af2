"""The simulated network: one `Link` for each direction between two nodes, or between a client and a node.

Messages are passed as objects, without encoding. Two exceptions: with `Plan.coded` every message is encoded and decoded, and
corrupted messages always are. A fault cuts links or adds a `Condition` to them, and undoes this at its end. Each effect is
reported to the fault. A link without faults can use a fast path.

The conditions of plans act on single messages. Drills and scripts instead slow down a link as the relay of a real cluster does,
with a `Shaper`. Behind a rate limit a message arrives bit by bit, and its receiver is told so, as a real one is by its socket.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final

from consensus import wire
from consensus.core import RECEIVING_US
from node.protocol import Chunk
from sim.faults.shaping import Shaper, Stalls
from sim.virtual.context import ActiveFault, RunContext
from sim.virtual.determinism.streams import between
from sim.virtual.net.uplink import Uplink
from sim.virtual.plan import LinkProperties

LINK_BITS: Final = 13
"""A link's number has at most this many bits: 31 nodes and 64 clients have fewer than 5,000 links."""
OUTSIDE: Final = "outside"
"""Stands for all clients where a sender or receiver is expected."""
MAX_COPIES: Final = 1000
"""A fault copies at most this many messages of a link. If a protocol answers each reply at once, as a simple Raft does after a
rejection, the copies would otherwise multiply until the run hangs."""
STORM_MESSAGES: Final = 10_000
STORM_US: Final = 250_000
"""If a run hangs after `STORM_MESSAGES` have arrived within this time, they are the likely cause."""

type Deliver = Callable[[Any], None]


@dataclass(slots=True)
class Condition:
    """What a fault does to the messages of a link. `by`: the fault; it counts every effect. `rate`: share of messages that are
    affected. `low`, `high`: range of the delay in microseconds (if `kind` is `capacity`: time per message, and longest wait)."""

    kind: str
    """`clog` (messages wait until the fault ends), `loss`, `corrupt`, `capacity` (limited throughput), `delay`, `duplicate` or
    `reorder`."""
    by: ActiveFault
    rng: Random
    rate: float = 1.0
    low: int = 0
    high: int = 0
    free_at: int = 0
    """For `capacity`: virtual time at which all earlier messages have been sent."""
    copies: int = 0
    """For `duplicate`: how many messages were chosen to be copied."""


@dataclass(slots=True)
class Transfer:
    """A message on a link with a rate limit or a loss. Its `size` bytes arrive evenly between the virtual times `begin` and
    `due`. `bulk`: see `Link.send`."""

    message: Any
    bulk: int
    size: int
    begin: int
    due: int

    def missing_bytes(self, now: int) -> int:
        """Returns how many bytes have yet to arrive."""
        if now <= self.begin:
            return self.size
        return self.size * max(0, self.due - now) // max(1, self.due - self.begin)


class Receiver:
    """The node at the end of a link. This is a base class and no callable, because compiled code calls methods much faster."""

    def hear_peer(self, sender: str, message: Any) -> None:
        """Receive a message from another node."""
        raise NotImplementedError

    def hear_part(self, sender: str, message: Any) -> None:
        """Note that a part of a message from another node has arrived."""


class Link:
    """One direction of a connection, from `source` to `dest`. `number` identifies it in `RunContext.ledger`, the list of all
    delivered messages.

    Messages between two nodes are delivered to `host`, all others to `deliver`. Messages from and to clients are (connection,
    message) pairs."""

    __slots__ = (
        "_arrived",
        "_back",
        "_backlog",
        "_bulk_stalls",
        "_last",
        "_last_bulk",
        "_last_unqueued",
        "_log_arrival",
        "_low",
        "_ordered",
        "_random",
        "_shaper",
        "_spread",
        "_stalls",
        "_tail",
        "_timeline",
        "_told_at",
        "conditions",
        "cuts",
        "delayed",
        "deliver",
        "deliver_part",
        "dest",
        "dropped",
        "gate",
        "host",
        "intercept",
        "loss",
        "number",
        "plain",
        "source",
        "uplink",
        "world",
    )

    def __init__(self, world: RunContext, source: str, dest: str, number: int, properties: LinkProperties) -> None:
        self.world = world
        self.source, self.dest, self.number = source, dest, number
        self.host: Receiver | None = None
        self.deliver: Deliver = _ignore
        self.deliver_part: Deliver = _ignore
        """Like `Receiver.hear_part`, for a link without a `host`."""
        self._told_at = -RECEIVING_US
        """When the receiver was last told of a part of a message."""
        self._timeline = world.timeline
        self._log_arrival = world.ledger.append
        self._arrived = self._arrive  # bound once, not for every message
        self._random: Callable[[], float] = self._first_draw
        self._low, self._spread = properties.low, properties.spread
        self._tail = 1.0 - properties.tail
        self._ordered = properties.ordered
        self.loss = properties.loss
        self._last = 0
        """Arrival time of the latest message, if messages arrive in order."""
        self._last_bulk = 0
        """The same for the parts of snapshots that a shaper has held back."""
        self._shaper: Shaper | None = None
        self._back: Shaper | None = None
        self.uplink: Uplink | None = None
        """A narrow line that messages pass before the shaper, which must be set, too."""
        self._stalls: Stalls = {}
        self._bulk_stalls: Stalls = {}
        self._backlog: dict[int, Transfer] | None = None
        """During a rate limit or a loss: the messages that are under way, by their numbers."""
        self._last_unqueued = (0, 0)
        """What `_last` and `_last_bulk` were when that began."""
        self.cuts: list[ActiveFault] = []
        """The faults that cut the link at present."""
        self.conditions: list[Condition] = []
        self.dropped = 0
        """How many messages it has not delivered."""
        self.delayed: list[Any] = []
        """Messages that wait until a clog ends."""
        self.gate: Callable[[Link, Any, int], None] | None = None
        self.intercept: Callable[[Link, Any, int], None] | None = None
        """Like a gate, but only for traced runs, in which it also gets the messages that are under way or in a backlog."""
        self.plain = False
        """Whether `send` can use the fast path: the link has no fault or shaper, and the run is neither traced nor `coded`."""
        self._update_plain()

    def _first_draw(self) -> float:
        # Create the random stream at the first use: half of the links to clients are never used, and creating a stream takes
        # longer than creating the rest of a link.
        self._random = self.world.streams.fresh(f"link/{self.source}>{self.dest}").random
        return self._random()

    # ---------------------------------------------------------------------------------------------------- faults

    @property
    def has_fault(self) -> bool:
        """Whether a fault cuts the link, or acts on its messages."""
        return bool(self.cuts or self.conditions) or self._shaper is not None or self.gate is not None

    def cut(self, by: ActiveFault) -> None:
        """From now until `mend`, drop every message that is sent or would arrive. `by`: the fault that cuts the link. Several
        faults may cut it at the same time."""
        self.cuts.append(by)
        self.plain = False

    def mend(self, by: ActiveFault) -> None:
        """Remove the cut by this fault, if there is one."""
        if by in self.cuts:
            self.cuts.remove(by)
        self._update_plain()

    def set_gate(self, gate: Callable[[Link, Any, int], None] | None) -> None:
        """From now on, call `gate(link, message, number)` in place of delivering a message. The gate then calls `admit` or
        `refuse`, at once or later."""
        self.gate = gate
        self._update_plain()

    def admit(self, message: Any, number: int) -> None:
        """Deliver a message that has arrived, unless the link is cut."""
        if self.cuts:
            self._drop(message, number, "cut", self.cuts[-1], "dropped")
            return
        if self.world.trace is not None:
            self.world.trace.tell(self._timeline.now, "deliver", self.source, self.dest, id=number)
        self._arrive(message)

    def refuse(self, message: Any, number: int, by: ActiveFault) -> None:
        self._drop(message, number, "cut", by, "dropped")

    def lay(self, condition: Condition) -> None:
        """Add a condition to the link."""
        self.conditions.append(condition)
        self.plain = False

    def lift(self, by: ActiveFault) -> None:
        """Remove every condition of a fault. If the link is no longer clogged, its delayed messages are sent."""
        self.conditions = [condition for condition in self.conditions if condition.by is not by]
        self._update_plain()
        if self.delayed and not any(condition.kind == "clog" for condition in self.conditions):
            self._release()

    def clear(self) -> None:
        """Remove every fault from the link, and stop the random loss of messages (`LinkProperties.loss`)."""
        self.cuts.clear()
        self.conditions.clear()
        self.loss = 0.0
        self._update_plain()
        self._release()

    def shape(self, shaper: Shaper, back: Shaper, plan_again: bool = False) -> None:
        """Let a shaper decide when messages arrive. Call this after each change of it. `back`: that of the opposite direction.
        `plan_again`: what `Shaper.lift` has returned."""
        waiting = self._backlog
        self._shaper, self._back = shaper, back
        if not shaper.queues:
            self._backlog = None
        elif waiting is None:
            self._backlog, self._last_unqueued = {}, (self._last, self._last_bulk)
        if plan_again and waiting is not None:
            # A message that stays in the backlog arrives at the earlier of its two times, which keeps the order.
            now = self._timeline.now
            self._last, self._last_bulk = self._last_unqueued
            for number, transfer in list(waiting.items()):
                due = shaper.due_again(transfer.size, now, self._bulk_stalls if transfer.bulk else self._stalls)
                self._carry(transfer.message, number, due - now, transfer.bulk, transfer.size)
        self._update_plain()

    def unshape(self) -> None:
        """Remove the uplink, and a shaper that has no faults any more. Messages that wait in the uplink go on at once."""
        if self.uplink is not None:
            self.uplink.flush()
        self.uplink = self._shaper = self._back = None
        self._update_plain()

    def lose_backlog(self) -> None:
        """Drop the messages that a rate limit, a loss or an uplink holds back, because one end of the link has lost power."""
        if self.uplink is not None:
            for is_bulk in (False, True):
                self.uplink.drop((self.number, is_bulk))
        if not self._backlog or self._shaper is None:
            return
        for number, transfer in self._backlog.items():
            self._drop(transfer.message, number, "lost", None, "")
        self._backlog.clear()
        self._shaper.forget_backlog()
        self._stalls.clear()
        self._bulk_stalls.clear()
        self._last, self._last_bulk = self._last_unqueued

    def bytes_under_way(self, connection: Any) -> int:
        """Returns how many bytes of a client's connection a rate limit or a loss still holds back."""
        if not self._backlog:
            return 0
        now = self._timeline.now
        return sum([transfer.missing_bytes(now) for transfer in self._backlog.values() if transfer.message[0] is connection])

    def _held_back_us(self, size: int, bulk: int) -> int:
        shaper, now = self._shaper, self._timeline.now
        if shaper is None or not shaper.active:
            return 0
        return shaper.due(size, now, self._bulk_stalls if bulk else self._stalls, self._back) - now

    def _leave_backlog(self, number: int) -> None:
        if self._backlog is not None and number in self._backlog:
            self._arrive_traced((self._backlog.pop(number).message, number))

    def _watch_transfer(self, number: int, size: int, ahead_until: int) -> None:
        """Work out when the first bytes of a message in the backlog arrive. If the rate limit makes it slow, begin to tell the
        receiver then. `ahead_until`: when the previous message of its stream arrives, perhaps after a stall."""
        shaper, now = self._shaper, self._timeline.now
        if self._backlog is None or shaper is None:
            return
        transfer = self._backlog[number]
        transfer.size = size
        transfer.begin = min(transfer.due, max(now, ahead_until, transfer.due - shaper.takes_us(size)))
        if shaper.busy_us(now) > RECEIVING_US and transfer.begin < transfer.due:
            self._timeline.at(transfer.begin, self._tell_of_part, number)

    def _tell_of_part(self, number: int) -> None:
        if self._backlog is None or number not in self._backlog:
            return
        transfer, now = self._backlog[number], self._timeline.now
        if now + RECEIVING_US < transfer.due:
            self._timeline.at(now + RECEIVING_US, self._tell_of_part, number)
        self._tell(transfer.message)

    def _tell(self, message: Any) -> None:
        """Tell the receiver that a part of a message has arrived, unless it was told a moment ago."""
        now = self._timeline.now
        is_clogged = any(condition.kind == "clog" for condition in self.conditions)
        if self.cuts or is_clogged or now < self._told_at + RECEIVING_US:
            return
        self._told_at = now
        if self.host is not None:
            self.host.hear_part(self.source, message)
        else:
            self.deliver_part(message)

    def _passed_uplink(self, message: Any, number: int, bulk: int, sent_at: int, is_complete: bool) -> None:
        """Carry on after a packet of a message has left the uplink."""
        now = self._timeline.now
        if now - sent_at > RECEIVING_US and self._shaper is not None:
            self._timeline.after(self._low + self._shaper.delay_us(now), self._tell, message)
        if is_complete:
            self._carry(message, number, self._held_back_us(0, bulk), bulk)

    def _release(self) -> None:
        delayed, self.delayed = self.delayed, []
        for message in delayed:
            self.send(message)

    def _update_plain(self) -> None:
        world = self.world
        is_controlled = self._shaper is not None or self.gate is not None
        self.plain = not (self.cuts or self.conditions or is_controlled or world.coded or world.trace is not None)

    # -------------------------------------------------------------------------------------------------- messages

    def send(self, message: Any, bulk: int = 0) -> None:
        """Send a message. `bulk`: additional microseconds for a part of a snapshot. Such messages have their own connection, so
        they do not delay others."""
        timeline = self._timeline
        if self.plain:
            draw = self._random()
            if draw < self.loss:
                self._drop(message, 0, "lost", None, "")
                return
            delay = self._low + int(self._spread * draw)
            if draw > self._tail:
                delay *= 10
            due = timeline.now + delay + bulk
            if self._ordered and not bulk:
                if due <= self._last:
                    due = self._last + 1
                self._last = due
            timeline.at(due, self._arrived, message)
            return
        world = self.world
        world.sent = number = world.sent + 1
        if world.trace is not None:
            world.trace.tell_sent(timeline.now, self.source, self.dest, number, message)
        if not self._passes(message, number, bulk):
            return
        if self.uplink is None:
            size = 0 if self._backlog is None else size_of(message)  # encoding takes time
            self._carry(message, number, self._held_back_us(size, bulk), bulk, size)
        elif world.power.powered(self.dest):
            passed = partial(self._passed_uplink, message, number, bulk, timeline.now)
            self.uplink.send((self.number, bulk > 0), size_of(message), passed)
        else:  # without acknowledgements, TCP takes nothing from the other connections
            self._drop(message, number, "lost", None, "")

    def _carry(self, message: Any, number: int, late: int, bulk: int, size: int = 0) -> None:
        """Deliver a message after a random delay, or lose it. `number`: of the message, for the trace. `late`: additional delay
        caused by faults. `bulk`: see `send`. `size`: its bytes, if they have passed a rate limit or a loss."""
        draw = self._random()
        if draw < self.loss:
            self._drop(message, number, "lost", None, "")
            return
        delay = self._low + int(self._spread * draw)
        if draw > self._tail:
            delay *= 10
        due = self._timeline.now + delay + late + bulk
        ahead_until = self._last_bulk if bulk else self._last
        if self._ordered and not bulk:
            if due <= self._last:
                due = self._last + 1
            self._last = due
        elif bulk and self._shaper is not None:
            due = self._last_bulk = max(due, self._last_bulk + 1)
        self._deliver_at(message, number, due, bulk)
        if size:
            self._watch_transfer(number, size, ahead_until)

    def _deliver_at(self, message: Any, number: int, due: int, bulk: int = 0) -> None:
        if self.world.coded:
            message = recoded(message)
        if self._backlog is not None:
            self._backlog[number] = Transfer(message, bulk, size=0, begin=due, due=due)
            self._timeline.at(due, self._leave_backlog, number)
        elif self.gate is not None:
            self._timeline.at(due, self._reach_gate, (message, number))
        elif self.world.trace is None:
            self._timeline.at(due, self._arrived, message)
        else:
            self._timeline.at(due, self._arrive_traced, (message, number))

    def _arrive(self, message: Any) -> None:
        if self.cuts:
            self._drop(message, 0, "cut", self.cuts[-1], "dropped")
            return
        self._log_arrival(self._timeline.now << LINK_BITS | self.number)
        if self.host is not None:
            self.host.hear_peer(self.source, message)
        else:
            self.deliver(message)

    def _arrive_traced(self, carried: tuple[Any, int]) -> None:
        if self.intercept is None:
            self.admit(carried[0], carried[1])
        else:
            self.intercept(self, carried[0], carried[1])

    def _reach_gate(self, carried: tuple[Any, int]) -> None:
        if self.gate is None:
            self.admit(carried[0], carried[1])
        else:
            self.gate(self, carried[0], carried[1])

    def _passes(self, message: Any, number: int, bulk: int) -> bool:
        """Apply the conditions to a message. Returns True if the caller must deliver it. Otherwise it was dropped, is delayed, or
        its delivery is already scheduled."""
        if self.cuts:
            self._drop(message, number, "cut", self.cuts[-1], "dropped")
            return False
        late, reordered = 0, False
        for condition in self.conditions:
            if condition.rate < 1.0 and condition.rng.random() >= condition.rate:
                continue
            kind, by = condition.kind, condition.by
            if kind == "clog":
                by.took_effect("held")
                self.delayed.append(message)
                return False
            if kind == "loss":
                self._drop(message, number, "lost", by, "lost")
                return False
            if kind == "corrupt" and type(message) is Chunk and message.data:
                # As if the bit had flipped before TLS protected it. The snapshot's own hashes must reject the piece.
                data = bytearray(message.data)
                data[condition.rng.randrange(len(data))] ^= 1 << condition.rng.randrange(8)
                by.took_effect("corrupted")
                self._carry(Chunk(message.index, message.piece, message.pieces, bytes(data)), number, late, bulk)
                return False
            if kind == "corrupt":
                self._corrupt(message, number, condition)
                return False
            if kind == "capacity":
                waits = self._queue(condition)
                if waits < 0:
                    self._drop(message, number, "queue full", by, "overflowed")
                    return False
                late += waits
                continue
            if kind == "duplicate":
                condition.copies += 1
                if condition.copies > MAX_COPIES:
                    continue
            by.took_effect(_EFFECTS[kind])
            drawn = between(condition.rng, (condition.low, condition.high))
            if kind == "duplicate":
                self._deliver_at(message, number, self._timeline.now + self._low + drawn)
            else:
                late += drawn
                reordered = reordered or kind == "reorder"
        if not late:
            return True
        if reordered:  # `_carry` would keep the order
            self._deliver_at(message, number, self._timeline.now + self._low + late + bulk)
        else:
            self._carry(message, number, late, bulk)
        return False

    def _queue(self, condition: Condition) -> int:
        """Returns how many microseconds a message waits on a link of limited capacity, or -1 if the queue is full."""
        now = self._timeline.now
        waits = max(0, condition.free_at - now)
        if waits > condition.high:
            return -1
        condition.free_at = now + waits + condition.low
        if waits:
            condition.by.took_effect("queued")
        return waits

    def _corrupt(self, message: Any, number: int, condition: Condition) -> None:
        """Flip bits of a message and drop it. On a real connection TLS rejects a corrupt message, so it never reaches the
        protocol. Its bytes are decoded nevertheless, to test that decoding raises no exception other than `WireError`."""
        body = message[1] if type(message) is tuple else message
        if hasattr(body, "__dataclass_fields__"):
            data = bytearray(wire.encode(body))
            for _ in range(condition.rng.randint(1, 3)):
                data[condition.rng.randrange(len(data))] ^= 1 << condition.rng.randrange(8)
            try:
                wire.decode(bytes(data))
            except wire.WireError:
                condition.by.took_effect("corrupted, unreadable")
        self._drop(message, number, "corrupt", condition.by, "corrupted")

    def _drop(self, message: Any, number: int, why: str, by: ActiveFault | None, effect: str) -> None:
        """Count a message that is not delivered. `why`: the reason, for the trace. `by`: the fault that caused the loss, if any.
        It counts the effect under the name `effect`."""
        if by is not None:
            by.took_effect(effect)
        world = self.world
        world.dropped += 1
        self.dropped += 1
        if world.trace is not None:
            fault = by.fault.number if by else None
            name = type(message[1] if type(message) is tuple else message).__name__
            now = self._timeline.now
            world.trace.tell(now, "drop", self.source, self.dest, id=number, message=name, why=why, fault=fault)


def _ignore(message: Any) -> None:
    """Ignore a message: the link has no receiver."""


_EFFECTS: Final = {"delay": "delayed", "duplicate": "duplicated", "reorder": "reordered"}


def size_of(message: Any) -> int:
    """Returns the encoded size of a message in bytes, without framing."""
    body = message[1] if type(message) is tuple else message
    return len(wire.encode(body)) if hasattr(body, "__dataclass_fields__") else 0


def recoded(message: Any) -> Any:
    """Encode a message and return the decoded copy. `CONNECT` and `HANG_UP`, which open and close a connection, are returned
    unchanged."""
    if type(message) is tuple:
        return message[0], recoded(message[1])
    return wire.round_trip(message) if hasattr(message, "__dataclass_fields__") else message


class Network:
    """All links: between any two nodes, and between each client and each node."""

    def __init__(self, world: RunContext, nodes: Iterable[str], clients: Iterable[str], properties: LinkProperties) -> None:
        self.links: dict[tuple[str, str], Link] = {}
        self.nodes, self.clients = list(nodes), list(clients)
        self.beside: dict[str, str] = {}
        """Node -> a client that stands beside it, and so shares the faults of its links."""
        self._world, self._properties = world, properties
        for a in self.nodes:
            for b in self.nodes:
                if a != b:
                    self._lay(a, b)
        for client in self.clients:
            self.admit(client)

    def _lay(self, source: str, dest: str) -> None:
        self.links[source, dest] = Link(self._world, source, dest, len(self.links), self._properties)

    def admit(self, client: str) -> None:
        """Create the links of a client. A client that is added during a run is not in `clients`, so a fault on the links of
        `OUTSIDE` does not affect it."""
        for node in self.nodes:
            self._lay(client, node)
            self._lay(node, client)

    def between(self, source: str, dest: str) -> list[Link]:
        """Returns the links from `source` to `dest`; `OUTSIDE` stands for every client."""
        sources = self.clients if source == OUTSIDE else [source]
        dests = self.clients if dest == OUTSIDE else [dest]
        links = [self.links[a, b] for a in sources for b in dests]
        if source in self.beside and dest in self.beside:
            links += [self.links[self.beside[source], dest], self.links[source, self.beside[dest]]]
        return links

    def peer_links(self) -> list[Link]:
        """Returns the links between nodes."""
        return [link for link in self.links.values() if link.source in self.nodes and link.dest in self.nodes]

    def describe_storm(self) -> str:
        """Returns a sentence about the latest messages if they are a storm, and else an empty text."""
        latest = self._world.ledger[-STORM_MESSAGES:]
        if len(latest) < STORM_MESSAGES:
            return ""
        elapsed_us = self._world.timeline.now - (latest[0] >> LINK_BITS)
        if elapsed_us > STORM_US:
            return ""
        number, count = Counter(arrival % (1 << LINK_BITS) for arrival in latest).most_common(1)[0]
        link = next(link for link in self.links.values() if link.number == number)
        return (
            f"Its last {len(latest):,} messages arrived within {elapsed_us / 1e6:.3f} s, and {link.source} sent {count:,} of "
            f"them to {link.dest}. Look for replies that cause further replies."
        )

    def lose_backlogs(self, node: str) -> None:
        """Drop what waits on the links from and to a node that has lost power, as the relay of a real cluster does."""
        for link in self.links.values():
            if link.source == node or link.dest == node:
                link.lose_backlog()

    def clear(self) -> None:
        """Remove every fault from every link, see `Link.clear`."""
        for link in self.links.values():
            link.clear()
