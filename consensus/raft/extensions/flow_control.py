"""Keeps a leader from sending a follower more than the link can carry.

Whatever a link cannot carry at once waits in a queue, and read rounds, votes and probes wait behind it. A leader that sends its
whole backlog after an outage therefore makes the next outage. So the window holds only what the link carries in a round trip and
a short wait. As in TCP Vegas, the leader finds that out by timing its messages: `flight` bytes that took `took` show the rate.

The window ends where entries have *arrived*, not where they are durable, because a slow disk needs many entries for each sync.
"""

from typing import Final

from consensus.core import NEVER
from consensus.raft.progress import Window

MIN_WINDOW_BYTES: Final = 64 << 10
"""The window of a new leader, and the smallest one. A link of 2 Mbit/s carries it in a quarter of a second."""
MAX_WINDOW_BYTES: Final = 32 << 20
QUEUE_US: Final = 50_000
"""Entries may wait in a link's queue for this long, or for a round trip if that is longer. So the window of a distant follower
can double with each round trip, and a busy follower always finds work."""


class AdaptiveWindow(Window):
    """The window for one follower. One message at a time is timed. Times are in microseconds."""

    __slots__ = ("_flight", "_round_trip", "_sent_at", "timed_index")

    def __init__(self) -> None:
        super().__init__()
        self.bytes = MIN_WINDOW_BYTES
        self.timed_index = NEVER
        """The last entry of the message that is being timed; NEVER if there is none."""
        self._sent_at = 0
        self._flight = 0  # the bytes of that message, and of those ahead of it
        self._round_trip = NEVER  # without a queue

    def sent(self, last_index: int, flight: int, now: int) -> None:
        """Begin to time this message, unless another one is being timed."""
        # A few bytes say nothing about the rate of a link, only about its delay.
        if self.timed_index == NEVER and 2 * flight >= MIN_WINDOW_BYTES:
            self.timed_index, self._sent_at, self._flight = last_index, now, flight

    def arrived(self, index: int, now: int) -> None:
        """Adjust the window if the timed message has arrived."""
        if index < self.timed_index:
            return
        took = max(now - self._sent_at, 1)
        self.timed_index = NEVER

        # The smallest window leaves hardly any queue. If a message is late even then, the link itself has become slower.
        if took < self._round_trip or self.bytes == MIN_WINDOW_BYTES:
            self._round_trip = took
        allowed = self._round_trip + max(self._round_trip, QUEUE_US)
        carried = self._flight * allowed // took

        # A message that was in time may only have found the link half empty, so it is no reason to shrink.
        if took > allowed or carried > self.bytes:
            self.bytes = min(max(carried, MIN_WINDOW_BYTES), MAX_WINDOW_BYTES)

    def lost(self) -> None:
        """Stop timing, because no reply will tell how long the timed message took."""
        self.timed_index = NEVER
