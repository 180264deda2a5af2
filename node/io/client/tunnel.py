"""The client's end of a tunnel: a connection to the leader that runs through a follower (`node.replica.tunnels`)."""

import math
from collections import deque
from typing import Any, Final

from consensus import wire
from node.io.client.link import Channel, Sender
from node.io.client.types import ProtocolViolation, Settings
from node.protocol import FromLeader, Goodbye, Ping, Pong, ToLeader

SMALLEST_WINDOW_BYTES: Final = 32 << 10
WINDOW_BYTES: Final = 1 << 20
"""Messages wait in the client while a *window* of bytes is not known to have reached the leader. TCP cannot slow the client down
here, because the follower reads on however busy the leader is. The window stays between these two sizes."""
QUEUEING_S: Final = 0.1
"""The window grows while a ping takes at most twice as long as the quickest one, plus this. Otherwise it shrinks, so that the
messages between the two nodes do not wait long behind those of the tunnel."""
MESSAGE_BYTES: Final = 256
"""Each message counts as this much longer, so that the window also limits their number."""
SLOWEST_BYTES_PER_S: Final = 250_000
"""A ping that follows long messages may be late by the time that they take at this rate."""
MAX_PINGS: Final = 300
"""A tunnel with this many unanswered pings is given up."""


class Tunnel(Channel):
    """A connection to the leader `node`. `carrier`: the connection to the follower. `end_reason` is set when it has ended."""

    def __init__(self, carrier: Channel, leader: str, number: int, settings: Settings, sender: Sender) -> None:
        super().__init__(carrier.link, carrier.outbox)
        self.node = leader
        self.carrier = carrier
        self.number = number
        self._settings = settings
        self._sender = sender
        self._sent = 0
        self._received = 0
        self._held: deque[bytes] = deque()
        """Encoded messages that wait for room in the window."""
        self._held_bytes = 0
        self._flying_bytes = 0
        self._window_bytes = SMALLEST_WINDOW_BYTES
        self._quickest_s = math.inf
        self._bytes_since_ping = 0
        self._pings: deque[tuple[float, int]] = deque()
        """For each unanswered ping: when it was sent, and the bytes between it and the ping before."""
        self._pinged_at = -math.inf
        self._heard_at = -math.inf
        self._round_trip_s = math.inf

    def put(self, message: Any) -> bool:
        body = wire.encode(message)
        if self._held_bytes + len(body) > self._settings.outbox_bytes:
            return False
        self._held.append(body)
        self._held_bytes += len(body)
        self._send_held()
        return True

    def receive(self, message: FromLeader) -> Any:
        """Return the leader's reply to a write, or None if the message has none. Raises ProtocolViolation."""
        try:
            reply = wire.decode(message.body)
        except wire.WireError as error:
            raise ProtocolViolation(f"a reply of the leader that cannot be read: {error}") from None
        if type(reply) is Goodbye:
            self.end_reason = reply.reason
        elif message.number != self._received:
            self.end_reason = "a reply was lost between the nodes"
        if self.end_reason:
            return None
        self._received += 1
        self._heard_at = self._sender.now()
        if type(reply) is not Pong:
            return reply
        if self._pings:
            self._on_pong()
        return None

    def keep_alive(self, now: float) -> None:
        """Send a ping if one is due."""
        if len(self._pings) >= MAX_PINGS:
            self.end_reason = "the leader does not answer"
        elif now - self._pinged_at >= self._settings.ping_ms / 1000:
            self._ping()

    def delay_s(self, now: float) -> float:
        """Return the recent round-trip time to the leader. It is infinite if the leader has not answered yet, or has stopped."""
        if not self._pings:
            return self._round_trip_s
        sent_at, bytes_ahead = self._pings[0]
        allowed_s = self.link.timeouts.silence_s + 2 * self._round_trip_s + bytes_ahead / SLOWEST_BYTES_PER_S
        if now - max(sent_at, self._heard_at) > allowed_s and not self.link.slow:
            return math.inf
        return max(self._round_trip_s, now - sent_at)

    def _on_pong(self) -> None:
        sent_at, arrived_bytes = self._pings.popleft()
        took_s = self._heard_at - sent_at
        before_s = took_s if self._round_trip_s == math.inf else self._round_trip_s
        self._round_trip_s = before_s + 0.2 * (took_s - before_s)
        self._quickest_s = min(self._quickest_s, took_s)
        if took_s <= 2 * self._quickest_s + QUEUEING_S:
            # A window that was not used up has not shown that the link takes more.
            if self._held:
                self._window_bytes = min(self._window_bytes + arrived_bytes, WINDOW_BYTES)
        else:
            self._window_bytes = max(self._window_bytes - arrived_bytes // 2, SMALLEST_WINDOW_BYTES)
        self._flying_bytes -= arrived_bytes
        self._send_held()

    def _send_held(self) -> None:
        while self._held and self._flying_bytes < self._window_bytes:
            body = self._held.popleft()
            self._held_bytes -= len(body)
            self._flying_bytes += len(body) + MESSAGE_BYTES
            self._bytes_since_ping += len(body) + MESSAGE_BYTES
            self._send(body)
            if self._bytes_since_ping >= self._window_bytes // 4:
                self._ping()  # its answer makes room in the window

    def _ping(self) -> None:
        self._pinged_at = self._sender.now()
        self._pings.append((self._pinged_at, self._bytes_since_ping))
        self._bytes_since_ping = 0
        self._send(wire.encode(Ping(0)))

    def _send(self, body: bytes) -> None:
        # If the carrier drops the message, the leader notices the gap.
        self.carrier.put(ToLeader(self.node, self.number, self._sent, body))
        self._sent += 1
