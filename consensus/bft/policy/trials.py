"""Finds out how long a long batch holds up a member's links. Its proposals and votes wait behind it, so a round must last longer.

The probes (`health`) miss this while long batches are rare, or all have the same author. The others then see just one peer that
is late now and then, and cannot tell it from a liar that sends slowly. So they try it themselves. After a long batch and a late
reply, a member sends each peer a fraction of that many bytes, followed by a probe. It believes the lateness only as far as this
*trial* shows that it would need as long itself to reach the quickest quorum.

The trial begins after the late reply has arrived, so a single pause or partition cannot delay both. A cluster whose replies are
all in time makes no trials. One that has stretched the time-outs is repeated, so that they shrink when the links recover. The
result also keeps a member from being called slow merely because the clients write to it.
"""

from typing import Final

from consensus.bft.messages import ProbeReply
from consensus.core import NEVER, NodeId, Out

LONG_BYTES: Final = 4096
"""A shorter batch is a few packets, whose time is lost in the variation of the round trips."""
FRACTION: Final = 4
"""A batch is this many times as long as its trial. A shorter trial would cost less, but magnify that variation more."""
INTERVAL_US: Final = 4_000_000
"""The shortest time between two trials. It is twice the result if that is longer, so that trials take an eighth of a link."""
BATCH_US: Final = 20_000_000
"""For this long after a long batch, another one is expected."""


class Trials:
    """See the module docstring. Times in microseconds."""

    def __init__(self, quorum: int) -> None:
        self._quorum = quorum
        self._batch_bytes = 0
        """The length of the longest recent batch."""
        self._batch_at = 0
        self._began_at = -NEVER
        self._lateness = 0
        """The delay that the latest trial is to confirm."""
        self._round_trips: dict[NodeId, int] = {}
        """Peer -> the usual round trip to it, if it has yet to answer in the latest trial."""
        self._delays: list[int] = []
        """By how much the trial has delayed each answer. This node is part of the quorum, with no delay."""
        self._result = 0
        self._ended_at = 0

    def saw_batch(self, size: int, now: int) -> None:
        """Note a valid batch of `size` bytes, which may be this node's own."""
        if size >= LONG_BYTES and (size >= self._batch_bytes or now >= self._batch_at + BATCH_US // 2):
            self._batch_bytes, self._batch_at = size, now

    def is_due(self, now: int) -> bool:
        """Whether a late reply would be a reason for a trial."""
        has_recent_batch = self._batch_bytes > 0 and now < self._batch_at + BATCH_US
        return has_recent_batch and now >= self._began_at + self._interval()

    def _interval(self) -> int:
        return min(max(INTERVAL_US, 2 * self._result), BATCH_US // 2)

    def begin(self, lateness: int, round_trips: dict[NodeId, int], now: int, out: Out) -> None:
        """Begin a trial with the peers in `round_trips`. The caller must send them a probe next."""
        ballast = ProbeReply(NEVER, 0, bytes(self._batch_bytes // FRACTION))  # a member ignores a reply from the future
        out.now += [(peer, ballast) for peer in round_trips]
        self._began_at = now
        self._lateness = lateness
        self._round_trips = round_trips
        self._delays = [0]

    def echoed(self, peer: NodeId, sent_at: int, now: int) -> None:
        """Note that a peer has answered the probe that was sent at `sent_at`."""
        if sent_at != self._began_at or peer not in self._round_trips:
            return
        self._delays.append(now - sent_at - self._round_trips.pop(peer))
        if len(self._delays) >= self._quorum:
            # The others count with their delay so far. Or a liar that is near could pass off a far peer's distance as a delay.
            so_far = [now - sent_at - usual for usual in self._round_trips.values()]
            delay = sorted(self._delays + so_far)[self._quorum - 1]
            self._result = min(FRACTION * delay, self._lateness)
            self._ended_at = now
            self._round_trips = {}  # a late answer must not make the result valid again

    def transfer_time(self, now: int) -> int:
        """Return how long a batch holds up the links, or 0 if no recent trial has shown that."""
        return self._result if now < self._ended_at + 2 * self._interval() else 0
