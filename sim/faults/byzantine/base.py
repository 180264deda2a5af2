"""`ByzantineStrategy`, the base class of Byzantine behaviour. A Byzantine node runs the same code as a correct one, but its
strategy changes the messages that the node exchanges with others.

A strategy sees every message that its node sends or receives, and may replace it. It holds the key of its own node only, so the
only signatures of other members that it has are those from messages that it has seen. It works the same way in the simulator and
on a real node, and all its random choices come from `rng`.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any, ClassVar

from consensus.bft.committee import Committee
from consensus.bft.signing import Keyring
from consensus.bft.timing import Timing
from consensus.core import NodeId
from consensus.seat import OnSign, Seat

type Send = tuple[NodeId, Any]
"""(receiver, message), or (sender, message) for incoming messages."""

Statement = Callable[[Committee], bytes]
"""Returns the bytes to sign for a given committee (the nodes that vote on the log, under one cluster name and epoch)."""


@dataclass(slots=True)
class ByzantineContext:
    """What a Byzantine node can use. `rng` is the source of its random choices."""

    node: NodeId
    committee: Committee
    keyring: Keyring
    rng: Random
    timing: Timing = field(default_factory=Timing)
    """The time-outs of the built-in protocol."""
    elsewhere: Callable[[NodeId, Statement], bytes] | None = None
    """(node, statement) -> a signature that a correct member has made with the same key in another cluster or epoch. None if
    there are no such signatures."""
    new_request: Callable[[], tuple[int, bytes]] | None = None
    """See `ByzantineStrategy.new_request`. None if the nodes run without clients."""
    on_sign: OnSign | None = None
    blank_signature: Callable[[], bytes] | None = None
    """Returns the node's signature of a statement that it does not know yet (`keys.Notary.blank_signature`). None on real
    nodes."""

    @property
    def peers(self) -> list[NodeId]:
        """All other members."""
        return [member for member in self.committee.members if member != self.node]

    def sign(self, statement: bytes) -> bytes:
        """Sign with the node's own key, as the built-in protocol does."""
        return self.keyring.sign(statement)


class ByzantineStrategy:
    """Behaves correctly unless you override `outgoing`, `incoming`, `replying` or `tick`. Give a subclass a `name`, under which
    campaigns and scenarios know it. `seat` signs with the node's own key, and `rng` makes random choices. In all methods, `now`
    is the time in microseconds."""

    name: ClassVar[str] = "honest"
    every: ClassVar[int] = 20_000
    """Microseconds between two calls of `tick`."""

    def __init__(self, own: ByzantineContext) -> None:
        self.own = own
        self.rng = own.rng
        self.seat = Seat(own.node, own.committee, own.keyring, on_sign=own.on_sign)
        self._late: list[tuple[int, NodeId, Any]] = []
        """Delayed messages: (time when due, receiver, message)."""
        self._ready: list[Send] = []
        self.lies = 0
        """How many outgoing messages it has changed, delayed, dropped or added."""

    # ------------------------------------------------------------------------------------ overridden by strategies

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        """Returns the (receiver, message) pairs to send in place of a message to a peer."""
        return [(dest, message)]

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        """Returns the (sender, message) pairs that its node receives in place of an incoming message."""
        return [(sender, message)]

    def replying(self, message: Any, now: int) -> list[Any]:
        """Returns what to send in place of a reply to a client."""
        return [message]

    def tick(self, now: int) -> list[Send]:
        """Returns additional messages to send."""
        return []

    # ------------------------------------------------------------------------------------------ used by strategies

    def send(self, dest: NodeId, message: Any) -> None:
        """Send an additional message at once. This is how `incoming` reacts to what it hears."""
        self._ready.append((dest, message))

    def later(self, delay: int, dest: NodeId, message: Any, now: int) -> list[Send]:
        """Send a message after at least `delay` microseconds. Returns an empty list, so that `outgoing` can end with
        `return self.later(...)`."""
        self._late.append((now + delay, dest, message))
        return []

    def new_request(self) -> tuple[int, bytes]:
        """Returns the kind and payload of a valid entry that no other member has seen, signed by a client that the attacker
        controls. With it, a leader can make a second valid block."""
        assert self.own.new_request is not None, "these nodes run without clients"
        return self.own.new_request()

    # ---------------------------------------------------------------------- called by the simulator or a real node

    def say(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        """Returns the messages to send in place of one that its own node sends."""
        sent = self.outgoing(dest, message, now)
        if len(sent) != 1 or sent[0][0] != dest or sent[0][1] is not message:
            self.lies += 1
        return sent

    def hear(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        """Returns the (sender, message) pairs that its own node receives in place of an incoming message."""
        return self.incoming(sender, message, now)

    def answer(self, message: Any, now: int) -> list[Any]:
        """Returns the messages that a client receives in place of a reply."""
        sent = self.replying(message, now)
        if len(sent) != 1 or sent[0] is not message:
            self.lies += 1
        return sent

    def take_ready(self) -> list[Send]:
        """Returns the messages that were passed to `send`. To be called after `say` and `hear`."""
        ready, self._ready = self._ready, []
        self.lies += len(ready)
        return ready

    def take_due(self, now: int) -> list[Send]:
        """Returns the delayed messages whose time has come."""
        due = [(dest, message) for at, dest, message in self._late if at <= now]
        self._late = [item for item in self._late if item[0] > now]
        return due

    def pass_time(self, now: int) -> list[Send]:
        """Returns delayed messages that are now due, and new ones from `tick`."""
        due = self.take_due(now)
        more = self.tick(now)
        self.lies += len(more)
        return due + more + self.take_ready()
