"""What a leader knows about one peer, and how the peer's replies change it."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final

from consensus.core import SnapshotMeta
from consensus.marks import sometimes
from consensus.raft.log import Log

MAX_APPEND_BYTES: Final = 1 << 20
"""Maximum bytes of entries in one message. A single entry may be larger."""
MAX_INFLIGHT_BYTES: Final = 32 << 20
"""No more entries are sent to a peer while it has this many bytes of entries still to acknowledge. This limits what waits for its
disk, as `Progress.window` limits what waits for its link."""
BURST_BYTES: Final = 2 << 20
"""After this many bytes at once, further entries wait for a reply or a broadcast. Encoding and encrypting `MAX_INFLIGHT_BYTES` in
one turn would delay the heartbeats of the other peers for longer than an election timeout."""


class Mode(IntEnum):
    """How entries are sent to a peer."""

    PROBE = 0
    """It is not known where the logs agree. To find out, the leader sends a probe: a single message with entries."""
    REPLICATE = 1
    """The logs agree. Entries are sent without waiting for replies."""
    SNAPSHOT = 2
    """The peer needs entries that the leader has dropped from memory, so it must fetch a snapshot."""


PROBE: Final = Mode.PROBE
REPLICATE: Final = Mode.REPLICATE
SNAPSHOT: Final = Mode.SNAPSHOT

Span = tuple[int, int]
"""(previous, last): a message with the entries after `previous`, up to and including `last`. If both are equal, it is a
heartbeat."""


class Window:
    """How many bytes of entries may be on their way to one peer. This window is fixed. A subclass can adapt it to the link."""

    __slots__ = ("bytes",)

    def __init__(self) -> None:
        self.bytes = MAX_INFLIGHT_BYTES

    def sent(self, last_index: int, flight: int, now: int) -> None:
        """Called when the entries up to `last_index` are sent, so that `flight` bytes are on their way."""

    def arrived(self, index: int, now: int) -> None:
        """Called when the entries up to `index` have reached the peer."""

    def lost(self) -> None:
        """Called when the entries that were on their way must be sent again."""


@dataclass(slots=True)
class Progress:
    """Figure 2, volatile state on leaders: a leader's view of one peer. Invariant I3 (the others are in `persistent`):
    match_index < next_index."""

    next_index: int
    """The paper's nextIndex: the next entry to send. It grows when entries are sent, and not only when they are acknowledged."""
    heard: int
    """When the last reply or sign of life of this term arrived. Before the first: when this object was created (microseconds)."""
    match_index: int = 0
    """The paper's matchIndex: up to here, the peer's log is known to agree with the leader's, and to be durable. It only grows,
    unless the peer reports that its disk has lost entries."""
    mode: Mode = PROBE
    probing: bool = False
    """A probe has been sent and not been answered. The next one is sent with the next heartbeat."""
    round_acked: int = 0
    """Number of the latest read round that the peer has answered in this term. In a read round, the leader confirms with
    heartbeats that it still leads, before it answers reads."""
    commit_sent: int = 0
    """The highest commit index that was sent to the peer."""
    snapshot: SnapshotMeta | None = None
    """The snapshot that the peer was told to fetch, in mode SNAPSHOT."""
    fetched: SnapshotMeta | None = None
    """The snapshot that the peer has installed, until it has also caught up with the entries after it."""
    full: bool = False
    """Whether the peer has reported that its disk has no space for entries."""
    counts: bool = True
    """Whether the peer's replies count for quorums. They do not while it runs on an older copy of its disk."""
    priority: int = 0
    """The peer's priority as a leader; 0 until it is known."""
    received: int = field(default=0, compare=False)
    """Up to which entry the peer has received the log, durable or not. This only frees room in `window`, and commits nothing."""
    window: Window = field(default_factory=Window, compare=False, repr=False)

    def spans(self, log: Log, heartbeat: bool, now: int) -> list[Span]:
        """Return which entries to send in which messages now, and count them as sent. With `heartbeat` there is at least one
        message. Must not be called in mode SNAPSHOT."""
        previous = self.next_index - 1

        if self.mode is PROBE:
            if self.probing:
                # The first probe carried entries. Repeating it without them is enough to find out where the logs agree.
                if heartbeat:
                    sometimes("a probe is repeated with a heartbeat")
                return [(previous, previous)] if heartbeat else []
            last = log.last_within(previous, min(self.window.bytes, MAX_APPEND_BYTES))
            if last == previous and not heartbeat:
                return []
            self.probing = True
            return [(previous, last)]

        if previous == log.last_index:  # the most common case
            return [(previous, previous)] if heartbeat else []

        # If the log in memory begins after the acknowledged entries, many are on their way already.
        found = self._next_spans(log, now) if self.match_index >= log.base_index else []
        if heartbeat and not found:
            found.append((previous, previous))
        return found

    def _next_spans(self, log: Log, now: int) -> list[Span]:
        """Return the messages with new entries for which the peer's link and disk have room, and count them as sent."""
        found: list[Span] = []
        window = self.window
        previous = self.next_index - 1
        unacknowledged = log.bytes_between(self.match_index, previous)
        flight = unacknowledged if self.received <= self.match_index else log.bytes_between(self.received, previous)
        room = min(window.bytes - flight, MAX_INFLIGHT_BYTES - unacknowledged, BURST_BYTES)

        sent = 0
        while previous < log.last_index and sent < room:
            last = log.last_within(previous, min(room - sent, MAX_APPEND_BYTES))
            found.append((previous, last))
            sent += log.bytes_between(previous, last)
            previous = last

        if found:
            window.sent(previous, flight + sent, now)
        self.next_index = previous + 1
        return found

    def arrived(self, index: int, now: int) -> None:
        """Note that the entries up to `index` have reached the peer."""
        # A late message may speak of entries that the peer has lost since, and is about to get again.
        if self.received < index < self.next_index:
            self.received = index
        self.window.arrived(index, now)

    def is_near(self, log: Log, index: int, since: int) -> bool:
        """Return whether the peer counts, has answered after `since`, has disk space, and lacks few entries up to `index`."""
        return (
            self.mode is REPLICATE
            and self.counts
            and not self.full
            and self.heard >= since
            and (self.match_index >= index or log.bytes_between(max(self.match_index, log.base_index), index) <= MAX_APPEND_BYTES)
        )

    def matched(self, index: int) -> bool:
        """Update matchIndex and nextIndex, because the peer's log agrees up to `index` and is durable up to there. Returns
        whether `match_index` has grown."""
        advanced = index > self.match_index
        if advanced:
            self.match_index = index
            self.next_index = max(self.next_index, index + 1)
        elif index < self.match_index:
            sometimes("an acknowledgement is overtaken by a later one")

        if self.mode is REPLICATE:
            return advanced
        if self.mode is SNAPSHOT:
            if self.snapshot is not None and self.match_index < self.snapshot.index:
                return advanced
            sometimes("a peer has its snapshot and gets entries again")
            self.fetched, self.snapshot = self.snapshot, None
            self.mode = PROBE
        if index >= self.next_index - 1:
            self.mode = REPLICATE
            self.probing = False
        return advanced

    def pause(self) -> None:
        """Send only heartbeats, because the peer's disk is full. Entries are sent again once the peer reports that it
        has space."""
        if self.mode is not SNAPSHOT:
            self._go_back_to(self.match_index)
            self.probing = True

    def _go_back_to(self, previous: int) -> None:
        """Count the entries after `previous` as not sent, and find out with a probe whether the logs agree there."""
        self.next_index = previous + 1
        self.mode = PROBE
        self.received = 0
        self.window.lost()

    def mismatched(self, log: Log, index: int, hint_index: int, hint_term: int) -> bool:
        """Decrement nextIndex, because the peer's log does not match at `index`. The peer's hint (`hint_index`, `hint_term`) is
        the last entry of its log up to which the logs may still agree. Returns False if the reply is outdated."""
        if self.mode is SNAPSHOT or index <= self.match_index:
            sometimes("an outdated mismatch is ignored: the peer has acknowledged that entry since")
            return False
        if self.mode is PROBE and index != self.next_index - 1:
            sometimes("an outdated mismatch is ignored: it answers an earlier probe")
            return False

        # The highest index at which the logs may agree: not above the hint, and of no later term than the hint.
        may_agree = log.highest_with_term_at_most(hint_index, hint_term)
        if hint_index < log.base_index:
            sometimes("a hint points below what is in memory")
            may_agree = hint_index  # not in memory; with this `next_index` the leader will offer a snapshot
        if may_agree < index - 1:
            sometimes("a hint saves probes")

        self._go_back_to(max(min(may_agree, index - 1), self.match_index))
        self.probing = False
        return True


def keep_for_fetchers(
    peers: Iterable[Progress], log: Log, keep: int, meta: SnapshotMeta, previous: SnapshotMeta | None, max_bytes: int,
    in_transfer: Collection[int] = (),
) -> int:  # fmt: skip
    """Return the index up to which a leader may drop entries after it has taken snapshot `meta`. This is `keep`, or a lower index
    if a peer is fetching a snapshot or has just fetched one: the peer needs the entries after it. Without them it would have to
    fetch another one, again and again.

    The entries are dropped nevertheless if they have more than `max_bytes` plus twice the size of the snapshot. A link that can
    carry the log at all carries a snapshot before the log has grown by the same size.

    The files of `meta`, of `previous` (the snapshot before it) and of the snapshots `in_transfer` stay. A peer that was told to
    fetch another one is offered `meta` instead. So is one whose snapshot is more than twice as large as `meta`."""
    limit = keep
    for progress in peers:
        fetching = progress.snapshot
        if fetching is not None:
            if previous is not None and fetching.index < previous.index and fetching.index not in in_transfer:
                sometimes("a peer is told of a newer snapshot than the one it fetches")
                fetching = progress.snapshot = meta
            elif 2 * meta.size < fetching.size:
                fetching = progress.snapshot = meta
            needed_after, size = max(fetching.index, log.base_index), fetching.size
        elif progress.fetched is not None and log.base_index <= progress.match_index < limit:
            needed_after, size = progress.match_index, progress.fetched.size
        else:
            progress.fetched = None
            continue

        if log.bytes_between(needed_after, log.last_index) > max_bytes + 2 * size:
            sometimes("a peer fetches a snapshot for so long that the entries after it are dropped")
        elif needed_after < keep:
            sometimes("the log keeps the entries that a peer needs after its snapshot")
            keep = needed_after
    return keep
