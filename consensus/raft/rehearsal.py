"""A follower's test whether its own links could carry what its leader sends.

Only a leader's links carry entries. If all links are too narrow for the load, the leader therefore looks slow beside its idle
followers, and so would its successor. So before a follower calls its leader slow, it pads one pulse to the other followers with
as many bytes as it has lately received, and sees how long they take.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from consensus.core import NEVER, NodeId
from consensus.raft.pulses import WINDOW, Estimates, Link, remember

MESSAGE_BYTES: Final = 64
"""About what a message needs on the wire besides its entries."""
PADDED_PULSES: Final = 3
"""The padding is what the leader has sent in the time of this many pulses."""
MAX_PADDING_BYTES: Final = 1 << 20
HEADROOM: Final = 4
"""The links must be able to carry this many times the load. On a link that is any busier, pulses often wait behind entries."""
LONGEST_PAUSE: Final = 64
"""After each failure, the next attempt waits for twice as many pulses, up to this many."""


class Rehearsal:
    """The attempts of one follower. `passed` holds until `reset`."""

    __slots__ = ("_allowed", "_awaited", "_pause", "_received", "_sent_at", "_unloaded", "_wait", "passed", "received_bytes")

    def __init__(self) -> None:
        self.received_bytes = 0
        """What the leader has sent since the last pulse. The caller adds to it."""
        self._received: list[int] = []
        self._allowed = 0  # by how many microseconds the padding may lengthen a round trip
        self.passed = False
        self._sent_at = NEVER
        self._unloaded: dict[NodeId, int] = {}  # follower -> the shortest round trip since `reset`
        self._awaited = 0  # for how many more pulses the echoes of the latest attempt are awaited
        self._wait = 0
        self._pause = PADDED_PULSES

    def reset(self) -> None:
        """Forget all attempts, because the leader is no longer slow, or is another one."""
        self.passed, self._sent_at, self._wait, self._pause = False, NEVER, 0, PADDED_PULSES
        self._unloaded = {}

    def tick(self, node: NodeId, followers: Mapping[NodeId, Link], estimates: Estimates) -> None:
        """Look at the echoes of the latest attempt. Called before each pulse."""
        remember(self._received, self.received_bytes)
        self.received_bytes = 0
        if self._sent_at == NEVER or self.passed:
            return
        delays = {}
        for peer, link in followers.items():
            # The latest round trips may all have waited behind the padding.
            self._unloaded[peer] = min(link.shortest(), self._unloaded.get(peer, NEVER))
            took = link.round_trip_of(self._sent_at)
            if took != NEVER:
                delays[peer] = took - self._unloaded[peer]
        delay = estimates.quorum_time(node, delays)
        self.passed = delay <= self._allowed
        if delay != NEVER:
            self._awaited = 0
        elif self._awaited:
            # The padding holds up the pulses behind it. Without a rest, the attempts would make this server look slow itself.
            self._awaited -= 1
            self._wait += WINDOW

    def padding(self, interval: int, round_trip: int, now: int) -> bytes:
        """Begin an attempt if one is due, and return the padding for the pulse at `now`. `interval`: between two pulses.
        `round_trip`: to a quorum."""
        self._wait -= 1
        if self.passed or self._wait > 0:
            return b""
        self._wait = self._pause + round_trip // interval
        self._pause = min(2 * self._pause, LONGEST_PAUSE)
        bytes_a_pulse = max(sum(self._received) // len(self._received), 1)
        size = min(PADDED_PULSES * bytes_a_pulse, MAX_PADDING_BYTES)
        self._sent_at, self._awaited = now, WINDOW
        self._allowed = interval * size // bytes_a_pulse // HEADROOM
        return bytes(size)
