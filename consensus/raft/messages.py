"""Raft's messages (kinds 1-19). No message names its sender: the receiver knows it from the connection's TLS certificate."""

from __future__ import annotations

from dataclasses import dataclass, field

from consensus.wire import register


@register(1)
@dataclass(slots=True)
class PreVote:
    """Asks whether the receiver would vote for the sender in `term`, which the sender has not entered yet (thesis 9.6).
    `last_index` and `last_term` are those of its last log entry, `commit` is its commit index. A server also sends it
    just to announce that index (`consensus.raft.rollback`)."""

    term: int
    last_index: int
    last_term: int
    commit: int = 0


@register(2)
@dataclass(slots=True)
class PreVoteReply:
    """`term` is the requested term if the pre-vote is granted, and the voter's own term if not."""

    term: int
    granted: bool


@register(3)
@dataclass(slots=True)
class RequestVote:
    """A candidate requests a vote in `term`. `last_index` and `last_term` are those of its last log entry. `planned`: the leader
    has asked the candidate to take over (`TimeoutNow`), so the receiver may vote although it still hears that leader."""

    term: int
    last_index: int
    last_term: int
    planned: bool = False


@register(4)
@dataclass(slots=True)
class RequestVoteReply:
    """The voter's term, and whether it votes for the candidate in that term."""

    term: int
    granted: bool


@register(5)
@dataclass(slots=True)
class AppendEntries:
    """The entries after `prev_index`; none in a heartbeat. `commit` is the leader's commit index. `round` is the number of its
    latest read round, in which it confirms that it still leads (thesis 6.4)."""

    term: int
    prev_index: int
    prev_term: int
    commit: int
    round: int
    entries: list[bytes]


@register(6, added={"lost": 5})
@dataclass(slots=True)
class AppendEntriesReply:
    """On success, the follower's log agrees with the leader's up to `index` and is durable up to there. On failure, `index` is
    the `prev_index` that did not match, and (hint_index, hint_term) is the last entry up to which the logs may still agree.
    `round` is copied from the leader's message. `full`: the follower's disk has no space for entries, so `index` may be below the
    last entry that was sent. `priority`: the follower's priority as a leader (`consensus.raft.handover`). `lost`: the follower's
    disk has lost entries that it may have acknowledged to this leader, so the leader must send them again."""

    term: int
    success: bool
    index: int
    hint_index: int
    hint_term: int
    round: int
    full: bool = False
    priority: int = 1
    lost: bool = False


@register(7)
@dataclass(slots=True)
class InstallSnapshot:
    """Tells a follower to fetch this snapshot from the leader, because the leader has dropped the entries that the follower needs
    (paper, section 7). The message also counts as a heartbeat. `round` is as in AppendEntries; the fields after it are those of
    `SnapshotMeta`."""

    term: int
    round: int
    index: int
    index_term: int
    chain: bytes
    members: list[str]
    root: bytes
    size: int


@register(8)
@dataclass(slots=True)
class ReadRequest:
    """A follower asks its leader for a read barrier: an index up to which the follower must apply the log before it answers a
    read. `lazy`: no client is waiting, so the barrier can wait until the leader sends the next message to all peers."""

    term: int
    token: int
    lazy: bool = False


@register(9)
@dataclass(slots=True)
class ReadReply:
    """Answer to a ReadRequest. If granted, the follower may answer the read once it has applied `index`. If not, the sender
    does not lead."""

    term: int
    token: int
    granted: bool
    index: int


@register(10, added={"pinned": 8})
@dataclass(slots=True)
class TimeoutNow:
    """The leader of `term` asks a follower to take over (thesis 3.10). `last_index` is that of the leader's last log entry. A
    follower that lacks this entry could not win, so it ignores the message. `pinned`: an operator has chosen the follower, so it
    keeps the leadership although another member has a higher priority."""

    term: int
    last_index: int
    pinned: bool = False


@register(11)
@dataclass(slots=True)
class LentEntries:
    """Entries that a server needs to be elected, from another server that does not lead (`consensus.raft.lending`). `term` is
    that of the sender. The entries follow the one at `prev_index`; a receiver that lacks that one needs a snapshot first."""

    term: int
    prev_index: int
    prev_term: int
    entries: list[bytes]


@register(12, since=6)
@dataclass(slots=True)
class Ping:
    """Asks for a `Pong` (`consensus.raft.reach`). With `survey`, the sender leads `term`, and the receiver also pings the other
    voters."""

    term: int
    survey: bool


@register(13, since=6)
@dataclass(slots=True)
class Pong:
    """The answer to a `Ping` of `term`. `able`: the sender could be elected, and could commit."""

    term: int
    able: bool


@register(14, since=6)
@dataclass(slots=True)
class CanLead:
    """Tells the leader of `term` that `node` could be elected, and could commit. It is the sender, or has told the sender so."""

    term: int
    node: str


@register(15, since=6)
@dataclass(slots=True)
class Confirmed:
    """Reminds the receiver that it has acknowledged the entry at `index`, of `index_term` (`consensus.raft.rollback`). `term` is
    that of the sender. Unless the entry is `committed`, the acknowledgement was given in `term`, and binds only in that term."""

    term: int
    index: int
    index_term: int
    committed: bool


@register(16, since=8, added={"distances": 9, "received_bytes": 9})
@dataclass(slots=True)
class Pulse:
    """Asks another voter for an `Echo`, and tells it what the sender has measured (`consensus.raft.pulses`) and concluded
    (`consensus.raft.health`). Times are in microseconds."""

    term: int
    sent_at: int
    peers: list[str]
    round_trips: list[int]
    """The latest round trip to each of `peers`."""
    sync: int
    """How long a write to the sender's disk takes at present, or 0 if it writes nothing."""
    busy: int
    pace: int
    """This field and the one before are those of `consensus.core.WeighsLoad`."""
    slow: list[str]
    """The voters that the sender calls slow."""
    replaces: str
    """The leader of `term`, if the sender offers to take over from it. Otherwise empty."""
    padding: bytes
    """See `consensus.raft.rehearsal`."""
    distances: list[int] = field(default_factory=list)
    """The shortest round trip that the link to each of `peers` has had."""
    received_bytes: int = 0
    """The most that the sender has lately received from a leader between two pulses."""


@register(17, since=8, added={"sync": 9})
@dataclass(slots=True)
class Echo:
    """The answer to the `Pulse` that was sent at `sent_at`, by the receiver's clock."""

    sent_at: int
    sync: int = 0
    """How long the sender's latest write has taken, or the one in progress so far (`consensus.raft.timeouts`)."""


@register(18, since=9)
@dataclass(slots=True)
class Alive:
    """A sign of life from a follower of the leader of `term`, whose replies wait for its disk or for the end of a long message.
    It promises nothing."""

    term: int
    received: int
    """Up to which entry the leader's log has arrived, durable or not. 0 if the sender does not say."""
    is_receiving: bool
    """Whether a long message of the leader is still arriving."""
