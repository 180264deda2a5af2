"""The messages of the paper and the thesis (kinds 1-9). The extensions define their own (kinds 10-19).

No message names its sender: the receiver knows it from the connection's TLS certificate.
"""

from dataclasses import dataclass, field

from consensus.raft.records import Stamp
from consensus.wire import register


@register(1)
@dataclass(slots=True)
class PreVote:
    """Asks whether the receiver would vote for the sender in `term`, which the sender has not entered yet (thesis 9.6).
    `last_index` and `last_term` are those of its last log entry, `commit` is its commit index. With term 0, the message
    asks for nothing, and only shows the sender's log."""

    term: int
    last_index: int
    last_term: int
    commit: int = 0


@register(2, added={"stamps": 11})
@dataclass(slots=True)
class PreVoteReply:
    """`term` is the requested term if the pre-vote is granted, and the voter's own term if not."""

    term: int
    granted: bool
    stamps: list[Stamp] = field(default_factory=list, repr=False)
    """See `Election.stamps`."""


@register(3, added={"stamps": 11})
@dataclass(slots=True)
class RequestVote:
    """A candidate requests a vote in `term`. `last_index` and `last_term` are those of its last log entry. `planned`: the leader
    has asked the candidate to take over (`TimeoutNow`), so the receiver may vote although it still hears that leader."""

    term: int
    last_index: int
    last_term: int
    planned: bool = False
    stamps: list[Stamp] = field(default_factory=list, repr=False)
    """See `Election.stamps`."""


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


@register(6, added={"nonce": 11})
@dataclass(slots=True)
class AppendEntriesReply:
    """On success, the follower's log agrees with the leader's up to `index` and is durable up to there. On failure, `index` is
    the `prev_index` that did not match, and (hint_index, hint_term) is the last entry up to which the logs may still agree.
    `round` is copied from the leader's message. The fields after it are filled in for the extensions."""

    term: int
    success: bool
    index: int
    hint_index: int
    hint_term: int
    round: int
    full: bool = False
    """The follower's disk has no space for entries, so `index` may be below the last entry that was sent."""
    priority: int = 1
    """The follower's priority as a leader."""
    lost: bool = False
    """The follower's disk has lost entries that it may have acknowledged to this leader, so the leader must send them again."""
    nonce: int = field(default=0, repr=False)
    """Not 0 if the follower runs on an older copy of its disk, and must count for no quorum until it has rejoined."""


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
    """A follower asks its leader for a read index: the index up to which the follower must apply the log before it answers a
    read. `lazy`: no client is waiting, so the request can wait until the leader sends the next message to all peers."""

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
