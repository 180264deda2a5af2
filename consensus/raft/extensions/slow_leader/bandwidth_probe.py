"""A follower's test whether its own links could carry what its leader sends.

Only a leader's links carry entries. If all links are too narrow for the load, the leader therefore looks slow beside its idle
followers, and so would its successor. So before a follower calls its leader slow, it pads one probe to the other followers with
the most that the leader has lately sent to anybody between two probes, and sees how much longer that probe takes.
"""

from collections import deque
from collections.abc import Iterable
from typing import Final

from consensus.core import NEVER, NodeId
from consensus.raft.extensions.probes import SILENT_PROBES, Pulse

MESSAGE_BYTES: Final = 64
"""About what a message needs on the wire besides its entries."""
UNSEEN_BYTES: Final = 64 << 10
"""The least padding if the leader's probes are stuck. They may be behind a long message, which is counted only when it ends."""
MAX_PADDING_BYTES: Final = 1 << 20


class BandwidthProbe:
    """The latest test of one follower. Times are in microseconds."""

    __slots__ = ("_allowed", "_received", "leader", "quick", "received_bytes", "sent_at")

    def __init__(self) -> None:
        self.received_bytes = 0
        """What the leader has sent since the last probe. The caller adds to it."""
        self._received: deque[int] = deque(maxlen=SILENT_PROBES)
        self.leader = ""  # whose load is tested
        self.sent_at = NEVER
        self.quick: dict[NodeId, int] = {}
        """Follower that has answered in time -> by how much the padding has lengthened the round trip."""
        self._allowed = 0

    def peak_bytes(self) -> int:
        """Return the most that the leader has lately sent between two probes. Called once for each probe."""
        self._received.append(self.received_bytes)
        self.received_bytes = 0
        return max(self._received)

    def begin(self, leader: NodeId, commit_time: int, probes: Iterable[Pulse], interval: int, now: int) -> bytes:
        """Begin a test against a leader with this commit time, and return the padding for the probe at `now`."""
        least = UNSEEN_BYTES if commit_time == NEVER else MESSAGE_BYTES
        load = max([least] + [probe.received_bytes for probe in probes])
        size = min(load, MAX_PADDING_BYTES)

        # With that load, this server must still be twice as quick as the leader, and its links at most half full.
        self._allowed = min(commit_time, interval) // 2 * size // load
        self.leader, self.sent_at, self.quick = leader, now, {}
        return bytes(size)

    def echoed(self, follower: NodeId, delay: int) -> None:
        """Note that the padded probe has taken this much longer than a plain one."""
        if delay <= self._allowed:
            self.quick[follower] = delay
