"""Lets a client of a Raft cluster write through a follower.

A *tunnel* is a client's connection to the leader that runs through a follower:

    client --ToLeader--> follower --FromClient--> leader
    client <-FromLeader- follower <--ToClient---- leader

The follower (`Forwarder`) adds who the client is, and neither reads nor keeps the messages. The leader (`TunnelEnds`) handles
them like those of any connection, so all rules for sessions and commands apply unchanged.

Links between nodes may lose messages, and a later command must not overtake a lost one. So both ends number their messages, and
a gap ends the tunnel. The client then sends its unanswered commands again, as after any lost connection.

Between nodes, tunnels use the connections for snapshots (`Effects.bulk`), so that heartbeats never queue behind them."""

from collections.abc import Callable
from typing import Any, Final

from consensus import wire
from consensus.core import NodeId
from consensus.marks import sometimes
from node.effects import Connection, Effects
from node.protocol import FromClient, FromLeader, Goodbye, OpenSession, Ping, Pong, Rights, Submit, ToClient, ToLeader
from node.replica.clients import Clients
from node.requests.replies import in_frames, is_mistake
from node.shares import Shares

MAX_TUNNELS: Final = 4096
"""Maximum number of tunnels that end at one node. For one more, the client with the most loses its least recently used one."""
IDLE_US: Final = 30_000_000
"""A tunnel that was not used for this long may be forgotten."""
REPLY_BYTES_A_TURN: Final = 8 << 20
"""A client's tunnel ends when one turn has more replies than this for that client. Results can be far longer than their commands,
and encoding them all would delay heartbeats."""
STRAY_BYTES: Final = 4096
"""A longer message for a tunnel that has ended counts as a mistake of the client. An honest client has few of them in flight."""
_REQUEST_KINDS: Final = frozenset([wire.kind_of_class(kind) for kind in (Ping, OpenSession, Submit)])


class Forwarder:
    """The follower's part: passes messages between its clients and the leader."""

    def __init__(self, first_number: int) -> None:
        """`first_number`: connections are numbered from here on. It must be higher than the numbers before the last restart."""
        self.certificate_of: Callable[[Any], tuple[str, int, int]] = lambda connection: ("", 0, int(Rights.OPERATOR))
        """Returns the name in the certificate of a connection, when its validity began, and its `Rights`. A shell with TLS
        replaces it."""
        self._last_number = first_number
        self._keys: dict[Connection, tuple[int, str]] = {}
        self._connections: dict[tuple[int, str], Connection] = {}
        """(number, owner) -> connection. The owner counts, because a node on an older copy of its disk repeats numbers."""

    def to_leader(self, connection: Connection, message: ToLeader, owner: str, effects: Effects) -> None:
        """Pass on a message of the client `owner`."""
        if connection not in self._keys:
            self._last_number += 1
            self._keys[connection] = (self._last_number, owner)
            self._connections[self._last_number, owner] = connection
        number, _ = self._keys[connection]
        certificate, valid_from, rights = self.certificate_of(connection)
        passed = FromClient(
            connection=number,
            owner=owner,
            certificate=certificate,
            valid_from=valid_from,
            tunnel=message.tunnel,
            number=message.number,
            body=message.body,
            rights=rights,
        )
        effects.bulk.append((message.leader, passed))

    def to_client(self, message: ToClient, effects: Effects) -> None:
        """Pass on a reply of the leader, unless its client has gone."""
        connection = self._connections.get((message.connection, message.owner))
        if connection is not None:
            effects.clients.append((connection, FromLeader(message.tunnel, message.number, message.body, message.mistake)))

    def forget(self, connection: Connection) -> None:
        """Forget a closed connection."""
        if connection in self._keys:
            del self._connections[self._keys.pop(connection)]


class TunnelEnd:
    """The leader's end of one tunnel. To the rest of the replica, it is a `Connection`."""

    def __init__(self, follower: NodeId, message: FromClient) -> None:
        self.follower = follower
        self.connection = message.connection
        self.owner = message.owner
        self.tunnel = message.tunnel
        self.received = 0
        self.sent = 0
        self.used_at = 0
        self.ended = False

    def send(self, reply: Any, effects: Effects, mistake: bool) -> int:
        """Send a reply to the client. Returns its length in bytes."""
        body = wire.encode(reply)
        effects.bulk.append((self.follower, ToClient(self.connection, self.owner, self.tunnel, self.sent, body, mistake)))
        self.sent += 1
        return len(body)


class TunnelEnds:
    """The leader's part: hands the requests from tunnels to `clients`, and sends the replies back."""

    def __init__(self, clients: Clients) -> None:
        self.is_revoked: Callable[[str, int], bool] = lambda certificate, valid_from: False
        """Whether this node knows that a certificate is revoked. A shell with TLS replaces it."""
        self.screen: Callable[[Any, int], tuple[Any, Any]] = lambda request, rights: (request, None)
        """Returns what a client with these `Rights` may have done of a request, and the reply that refuses the rest. Either may
        be None. A shell with TLS replaces it."""
        self.open: dict[tuple[NodeId, int, str], TunnelEnd] = {}
        """(follower, its number for the connection, owner) -> the tunnel on that connection; least recently used first."""
        self._clients = clients
        self._shares = Shares()

    def receive(self, follower: NodeId, message: FromClient, now: int, effects: Effects) -> None:
        """Handle a message that the member `follower` has passed on."""
        key = (follower, message.connection, message.owner)
        if self.is_revoked(message.certificate, message.valid_from):
            self._reject(follower, message, f"the certificate of {message.certificate} is revoked", effects)
            return
        if message.number == 0:
            self._make_room(key, now, effects)
            self.open[key] = TunnelEnd(follower, message)
            self._shares.take(message.owner)
        end = self.open.get(key)
        if end is None or end.tunnel != message.tunnel or end.received != message.number:
            sometimes("a tunnel ends: a message to the leader was lost")
            self._reject(follower, message, "a message was lost between the nodes", effects)
            return
        try:
            request = wire.decode(message.body, _REQUEST_KINDS)
        except wire.WireError as error:
            end.send(Goodbye(f"bad frame: {error}"), effects, mistake=True)
            self._close(end, effects)
            return
        end.received += 1
        end.used_at = now
        self.open[key] = self.open.pop(key)
        if type(request) is Ping:
            effects.clients.append((end, Pong(request.stamp)))
        else:
            sometimes("a write arrives through a follower")
            permitted, refusal = self.screen(request, message.rights)
            if refusal is not None:
                effects.clients.append((end, refusal))
            if permitted is not None:
                self._clients.receive(end, permitted, now, end.owner, effects)

    def send_replies(self, now: int, effects: Effects) -> None:
        """Turn the replies in `effects` that are for tunnels into messages to their followers."""
        replies, effects.clients = effects.clients, []
        sent_bytes: dict[str, int] = {}
        for connection, reply in replies:
            if isinstance(connection, TunnelEnd):
                self._send_reply(connection, reply, sent_bytes, effects)
            else:
                effects.clients.append((connection, reply))
        self._close_idle(now, effects)

    def _send_reply(self, end: TunnelEnd, reply: Any, sent_bytes: dict[str, int], effects: Effects) -> None:
        for part in in_frames(reply):
            if end.ended:
                return
            so_far = sent_bytes.get(end.owner, 0)
            if so_far > REPLY_BYTES_A_TURN:
                end.send(Goodbye("too many results at once"), effects, mistake=True)
                self._close(end, effects)
            else:
                sent_bytes[end.owner] = so_far + end.send(part, effects, is_mistake(part))

    def _reject(self, follower: NodeId, message: FromClient, reason: str, effects: Effects) -> None:
        """Tell the client that its tunnel has ended. Each of its messages gets this answer, because answers can be lost, too."""
        TunnelEnd(follower, message).send(Goodbye(reason), effects, mistake=len(message.body) > STRAY_BYTES)

    def _make_room(self, key: tuple[NodeId, int, str], now: int, effects: Effects) -> None:
        if key in self.open:
            self._close(self.open[key], effects)
        self._close_idle(now, effects)
        if len(self.open) >= MAX_TUNNELS:
            greediest = self._shares.greediest()
            self._close(next(end for end in self.open.values() if end.owner == greediest), effects)

    def _close_idle(self, now: int, effects: Effects) -> None:
        """Close at most one idle tunnel, so that no turn takes long."""
        oldest = next(iter(self.open.values()), None)
        if oldest is not None and now - oldest.used_at > IDLE_US:
            self._close(oldest, effects)

    def _close(self, end: TunnelEnd, effects: Effects) -> None:
        end.ended = True
        del self.open[end.follower, end.connection, end.owner]
        self._shares.give(end.owner)
        self._clients.gone(end, effects)
