"""All messages except those of Raft and BFT. Kinds 40-59 are sent on every connection or between replicas, and kinds 60-99
between clients and nodes. For a backup, the operator also sends `StateWanted` and `ChunkRequest` (`node.replica.backups`).

Three terms are used throughout:

- The *chain value* at an index is a hash over the whole log up to there (`node.state`).
- A *read barrier* asks a quorum how far the log is committed (`node.requests.queries`).
- A client numbers the commands of its *session*, so that a retried command is not applied twice (`node.state.sessions`). A number
  is *settled* when the client has its outcome and will not retry it."""

from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, Final

from consensus.wire import register


class Code(IntEnum):
    """Why a node refused a request. A refused request has had no effect, unless stated otherwise."""

    NOT_LEADER = 1
    """This node is not the leader. The field `leader` names the leader, if it is known."""
    NO_QUORUM = 2
    """This node cannot reach a quorum, so it can neither commit entries nor confirm that its state is up to date."""
    BUSY = 3
    """A limit on work in progress is reached, or another change of the members came first. Wait and try again."""
    UNKNOWN_SESSION = 4
    """The session was never opened, has expired, or belongs to another client. If it has expired, the outcomes of its unanswered
    requests cannot be found out any more."""
    BAD_COMMAND = 5
    """The command is malformed or not allowed. Retrying will not help."""
    BAD_QUERY = 6
    """The query is malformed or names something unknown. Retrying will not help."""
    TOO_OLD = 7
    """The state of this node is older than the query allows, or lacks the log entry that the query needs (`Query.min_index`)."""
    QUARANTINED = 8
    """This node's state differs from the majority's, so it does not serve requests."""
    STOPPING = 9
    """The node is shutting down. Ask another one."""
    FORGOTTEN = 10
    """The client has declared this sequence number settled before, or the number is too far above the settled ones."""
    LOST = 11
    """The node lost its leadership before the request was answered. The outcome is unknown: retry with the same sequence
    number. Nodes do not send this code at present: they announce the new leader, and the client sends its commands again."""
    FULL = 12
    """There is no room for another result, because this session, or all sessions together, remember too many. Declare received
    results settled, then retry with the same sequence number."""
    NO_SPACE = 13
    """Fewer than a majority of the nodes have disk space for another entry, or this node has none. Queries and votes still work.
    Retry when there is space."""
    WITNESS = 14
    """This node is a witness: it votes and stores the log, but does not apply it. Ask another one."""


# These words are part of the wire format. The messages have no code for these cases, so the receiver looks for them.
CERTIFICATE_REFUSED: Final = "the certificate"
"""The reason of a `Goodbye` begins with this if the sender refuses the receiver's certificate."""
NOT_ALL_UPGRADED: Final = "every member must run a release that knows this command"
"""The reason of a refusal with BAD_COMMAND begins with this if the command is valid, but too new (`node.requests.formats`)."""
NOT_PERMITTED: Final = "not permitted"
"""The reason of a refusal with BAD_COMMAND or BAD_QUERY begins with this if the client lacks the `Rights` for its request."""


class Rights(IntEnum):
    """What a client may do. Each includes those before it. A certificate names one of the last three."""

    PROBE = 0
    """Health checks and metrics. All that another account of the machine gets over plain HTTP."""
    MONITORING = 1
    """The status, and the model's counts and settings. Nothing about single users or items."""
    APPLICATION = 2
    """Rank, record, and manage single items and users. With another machine than the ranking model, all commands and queries."""
    OPERATOR = 3
    """Export, configure, and change the model as a whole. Backups and changes of the members also need the certificate that the
    node's configuration names."""


_ALL_RIGHTS: Final = int(Rights.OPERATOR)


class Consistency(IntEnum):
    """How up to date the answer to a query must be.

    `LINEARIZABLE`: it includes every write that was acknowledged before the call, which needs a majority of the nodes.
    `BOUNDED`: it includes every write that was acknowledged more than `max_age_ms` ago.
    `ANY`: it comes from whatever state a node has, also without a majority."""

    ANY = 0
    """From any state. The answer does not wait for a read barrier."""
    BOUNDED = 1
    """From a state that is at most `max_age` microseconds old. The age is the time since this node requested its last successful
    read barrier."""
    LINEARIZABLE = 2
    """Linearizable: the node answers after a read barrier that it requested after the query arrived."""


# ------------------------------------------------------------------------------------------------ connections


SPEAKS_FOR: Final = "client for "
"""Prefix of the role in the `Hello` of a node that passes on the requests of a client."""


@register(40)
@dataclass(slots=True)
class Hello:
    """The first message in both directions. It states the protocol version and the sender's role. Who the sender is follows from
    its certificate."""

    version: int
    cluster: str
    role: str
    """`peer`, `bulk` (a peer's connection for snapshot chunks), `client`, or `client for ROLE/NAME`. A node uses the last one to
    pass on requests that it received over HTTP. In the answer of the node that accepts the connection: `node`."""


@register(41)
@dataclass(slots=True)
class Ping:
    """Heartbeat of a connection. A TCP connection may look open although the other side is gone."""

    stamp: int


@register(42)
@dataclass(slots=True)
class Pong:
    """Answer to `Ping`, with the same stamp."""

    stamp: int


@register(43)
@dataclass(slots=True)
class Goodbye:
    """The sender closes the connection. `reason` says why: a malformed message, a bad certificate, shutdown."""

    reason: str


@register(44)
@dataclass(slots=True)
class SharedSettings:
    """Settings that must be equal on all members, as `key=value`. Members exchange them right after `Hello`. `contact`: where the
    sender can be reached (`node.io.config.addresses.contact`). `newest_format`: the newest format of commands that the sender
    knows (`node.machine.HasFormats`); 0 if that is the one in `settings`."""

    settings: list[str]
    contact: str = ""
    newest_format: int = 0


# --------------------------------------------------------------------------------------------- replica to replica


@register(45, added={"without_texts": 11, "code": 11, "has_acknowledged": 11})
@dataclass(slots=True)
class DigestReport:
    """The hash of the sender's state (the digest) and the chain value, after exactly the entries up to `index` were applied.

    The other fields are set only with a user's machine (`node.replica.replay`). `without_texts`: see
    `node.state.meaning.digest_without_texts`. `code`: see `node.settings.Settings`. `has_acknowledged`: whether the sender has
    given clients results since a majority last confirmed its state."""

    index: int
    digest: bytes
    chain: bytes
    without_texts: bytes = b""
    code: bytes = b""
    has_acknowledged: bool = False


@register(56, since=11)
@dataclass(slots=True)
class ChecksWanted:
    """Request for the checks of the entries after `index` (`node.replica.peer_checks`)."""

    index: int


@register(57, since=11)
@dataclass(slots=True)
class Checks:
    """Answer to `ChecksWanted`. `checks`: each an encoded `node.storage.replay_checks.Check`. `reached_index`: the sender has
    applied the entries up to there, and has no other checks of them. `complete`: whether it has no later checks either.
    `last_index`: where its log ended at its start. `leaders`: those that it has known, each from `encode_leader`."""

    checks: list[bytes]
    reached_index: int
    complete: bool
    last_index: int
    leaders: list[bytes]


@register(52, since=11)
@dataclass(slots=True)
class Obstacle:
    """The sender cannot help with writes at present (`node.replica.readiness`), and repeats this while that lasts. `reason`: why,
    in words. Empty if the obstacle is gone."""

    reason: str


@register(53, since=11)
@dataclass(slots=True)
class TrialWanted:
    """Asks the leader of `term` for an entry even if nobody writes, to find disks that hang (`node.replica.readiness`)."""

    term: int


@register(54, since=11)
@dataclass(slots=True)
class ErasureDue:
    """The entry at `index` has removed data that must also leave the disks, and the sender knows of no later one that has. Nodes
    repeat this for ever (`node.replica.erasure`)."""

    index: int


@register(46)
@dataclass(slots=True)
class ChunkRequest:
    """Request one piece of the snapshot at `index`: piece 0 is the manifest, which contains the hash of every chunk; piece i is
    chunk i-1. Each piece is requested separately, so an interrupted transfer continues where it stopped."""

    index: int
    piece: int


@register(47)
@dataclass(slots=True)
class Chunk:
    """One piece of a snapshot. `pieces` is the number of all pieces, including the manifest. If it is 0, the sender does not have
    this snapshot (any more)."""

    index: int
    piece: int
    pieces: int
    data: bytes


@register(48)
@dataclass(slots=True)
class StateWanted:
    """Request for a snapshot at `index` or later (`node.replica.snapshots`). A replica that has replaced a wrong state
    sends this message with `index` 0, which only asks for a new comparison of all states."""

    index: int


@register(49)
@dataclass(slots=True)
class StateOffer:
    """Answer to `StateWanted`: a snapshot that may be fetched. The fields are those of `consensus.core.SnapshotMeta`."""

    index: int
    term: int
    chain: bytes
    members: list[str]
    root: bytes
    size: int


# ------------------------------------------------------------------------------------------------ client to node


@register(60)
@dataclass(slots=True)
class OpenSession:
    """Open a session through the log. The answer is `SessionOpened` or `Refused` with the same `request`."""

    request: int


@register(61)
@dataclass(slots=True)
class Submit:
    """Commands of one session. `seqs[i]` is the sequence number of `commands[i]`. The client counts from 1 and uses each number
    for one command only. Every number up to `low` is settled."""

    session: int
    low: int
    seqs: list[int]
    commands: list[bytes]


@register(62)
@dataclass(slots=True)
class Query:
    """A read-only query. `max_age` (microseconds) is only used with `Consistency.BOUNDED`. The node answers or refuses within
    `timeout_us` microseconds. If `entry` is not 0, the node waits a moment and answers from the state right after that log entry
    (`node.requests.pinned_queries`). If its state is already past the entry, or does not reach it in time, it answers from the
    current state. The answer comes from a state that contains log entry `min_index`, or the query is refused."""

    request: int
    consistency: int
    max_age: int
    timeout_us: int
    query: bytes
    entry: int = 0
    min_index: int = 0


@register(63)
@dataclass(slots=True)
class StatusRequest:
    """Ask a node for its status."""

    request: int


@register(64)
@dataclass(slots=True)
class Introduce:
    """Only in clusters with signed requests (BFT): subscribe this connection to the outcomes of all requests of one client,
    whichever node accepted them. `key`: the client's public key, 32 bytes. Outcomes are not secret: every client that may connect
    can subscribe."""

    key: bytes


@register(65)
@dataclass(slots=True)
class SignedOpen:
    """Open a session that belongs to the public key `key`, through the log. `signature` is over
    `node.state.signed_requests.open_statement`. A new session needs a higher `nonce` than the last one of this key. A retry with
    the same nonce returns the same session. In the answer, `request` is the nonce."""

    key: bytes
    nonce: int
    signature: bytes


@register(66)
@dataclass(slots=True)
class SignedSubmit:
    """Commands of a session of `key`, as in `Submit`, with one signature over `node.state.signed_requests.submit_statement`."""

    session: int
    low: int
    seqs: list[int]
    commands: list[bytes]
    key: bytes
    signature: bytes


@register(67)
@dataclass(slots=True)
class UnreachableMembers:
    """Members that the client has not been able to reach for a while. A node that receives this raises an alarm."""

    members: list[str]


@register(68)
@dataclass(slots=True)
class ChangeMembers:
    """Change the members of the cluster (Raft only). `members`: the voters and learners that it will have, in the text form of
    `consensus.raft.membership`. `seen`: the members that the cluster has now, as far as the sender knows, in the same form. If
    the cluster has others, the request is refused, because another change came first. Only the operator may send this."""

    request: int
    members: list[str]
    seen: list[str]


@register(99)
@dataclass(slots=True)
class MoveLeadership:
    """Ask the leader to hand over to `successor` (Raft only). Only the operator may send this."""

    request: int
    successor: str


@register(96)
@dataclass(slots=True)
class ChangeCommittee:
    """Ask a member of a BFT cluster to consent to the next committee, as soon as that is ready (`consensus.bft.epochs.change`).
    `roster`: its encoded `consensus.bft.roster.Roster`, or nothing to withdraw the request. The request holds for `seconds`, or
    until the node restarts. Only the member's operator may send this."""

    request: int
    roster: bytes
    seconds: int


@register(95)
@dataclass(slots=True)
class CommitteeRequest:
    """Ask a node of a BFT cluster which committees have followed that of `epoch`. A client that knows no roster yet sends epoch
    0, and the names of the `members` in its configuration. The node answers with `Committees`, and again after each change."""

    request: int
    epoch: int
    members: list[str]


@register(69)
@dataclass(slots=True)
class HistoryRequest:
    """BFT only, for a backup: request the committed blocks from `height` on. Only the operator may do that. With `height` 0, any
    client gets the certificates alone."""

    height: int


# ------------------------------------------------------------------------------------------------ node to client


@register(70)
@dataclass(slots=True)
class SessionOpened:
    """A session was opened by log entry `index`. `session` is its number, which all further requests must contain."""

    request: int
    session: int
    index: int
    chain: bytes


@register(71)
@dataclass(slots=True)
class Outcome:
    """Commands were committed and applied. `results[i]` is the result of command `seqs[i]`, which is at position `places[i]` in
    log entry `index`. All commands take effect in the order of (index, place). `chain` is the chain value at `index`."""

    session: int
    index: int
    chain: bytes
    seqs: list[int]
    places: list[int]
    results: list[bytes]


@register(72)
@dataclass(slots=True)
class Refused:
    """The commands `seqs` were refused. If `seqs` is empty, an `OpenSession` or `SignedOpen` was refused; `request` says which.
    `code` is a `Code`."""

    request: int
    session: int
    seqs: list[int]
    code: int
    reason: str
    leader: str | None


@register(73)
@dataclass(slots=True)
class Answer:
    """Answer to a query, from the state after entry `index` (chain value `chain`). `age`: microseconds since this node requested
    its last successful read barrier, None if there has been none since it started. `tier` is `fresh` or `stale`, depending on the
    age."""

    request: int
    index: int
    chain: bytes
    age: int | None
    tier: str
    result: bytes


@register(74)
@dataclass(slots=True)
class QueryRefused:
    """A query was refused; `code` is a `Code`."""

    request: int
    code: int
    reason: str
    leader: str | None


@register(75)
@dataclass(slots=True)
class Leader:
    """Sent to every client when it connects, and when this node learns of a new leader or of other members. So clients need not
    poll. A BFT member names itself, or nobody while it is slow."""

    leader: str | None
    term: int
    members: list[str] = field(default_factory=list)
    """All members, in the text form of `consensus.raft.membership`. Empty if they cannot change."""


@register(76)
@dataclass(slots=True)
class Status:
    """Answer to `StatusRequest`."""

    request: int
    status: dict[str, Any]


@register(77)
@dataclass(slots=True)
class MembersAnswer:
    """Answer to `ChangeMembers`, `ChangeCommittee` and `MoveLeadership`. `code` is 0 if the change has begun, and otherwise a
    `Code`. `Status` shows how far it is."""

    request: int
    code: int
    reason: str
    leader: str | None


@register(79)
@dataclass(slots=True)
class Committees:
    """Answer to `CommitteeRequest`. `request` is 0 if the node sends it unasked, because it has entered another epoch.

    `epoch`: the newest one that the node knows. `handovers`: the first few of those that lead there from `first_epoch`
    (`consensus.bft.epochs.lineage`). `roster`: only for a client that knows none, the newest roster that has all the members
    which the client has named. It is that of `first_epoch`. Nothing proves it, so enough nodes must send the same."""

    request: int
    epoch: int
    first_epoch: int
    roster: bytes
    handovers: list[bytes]


@register(78)
@dataclass(slots=True)
class HistoryPart:
    """Answer to `HistoryRequest`. `high_qc`, `checkpoint`: the sender's highest quorum certificate and its newest checkpoint
    certificate, which may be empty. `blocks`: the first of the requested blocks, oldest first. `batches`: those of all these
    blocks in order, each as its kind (one byte) and its payload."""

    high_qc: bytes
    checkpoint: bytes
    blocks: list[bytes]
    batches: list[bytes]


# ------------------------------------------------------------------------- writes through a follower (`node.replica.tunnels`)


@register(97)
@dataclass(slots=True)
class ToLeader:
    """A client asks a follower to pass `body` to `leader`: an encoded `OpenSession`, `Submit` or `Ping`. `number` counts the
    client's messages in this `tunnel`. Number 0 opens the tunnel, and ends an earlier one on the same connection."""

    leader: str
    tunnel: int
    number: int
    body: bytes


@register(50, added={"rights": 11})
@dataclass(slots=True)
class FromClient:
    """A follower passes on a `ToLeader` that `owner` has sent on its `connection`. `certificate`, `valid_from`: the name in that
    connection's certificate and the start of its validity in Unix seconds, by which the leader recognises a revoked one.
    `rights`: the `Rights` of that certificate. A follower of 0.8.0 knows none, and lets every client do everything."""

    connection: int
    owner: str
    certificate: str
    valid_from: int
    tunnel: int
    number: int
    body: bytes
    rights: int = _ALL_RIGHTS


@register(51)
@dataclass(slots=True)
class ToClient:
    """The leader asks a follower to send a `FromLeader` on the `connection` of `owner`."""

    connection: int
    owner: str
    tunnel: int
    number: int
    body: bytes
    mistake: bool


@register(98)
@dataclass(slots=True)
class FromLeader:
    """`body` is an encoded reply of the leader, or a `Goodbye` that ends the tunnel. `number` counts the replies in this `tunnel`
    from 0. `mistake`: whether the request was wrong. The follower slows down a client that sends many such requests."""

    tunnel: int
    number: int
    body: bytes
    mistake: bool
