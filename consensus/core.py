"""What every protocol core implements (`Core`), what it may offer in addition (`CoreAbilities`), its ordering rules, and the
types that cores share.

A core is the state machine of a consensus protocol on one node. Its methods tell it what happened: a message arrived, a
deadline passed, a write became durable. It answers by filling an `Out`. It never reads a clock, does no I/O, and takes random
numbers only from the sources that it is given. The same code runs in the simulator and on a real node.

A core writes everything that must survive a restart to the journal, the node's write-ahead log. It numbers these writes. The
numbers are called *tickets*.

Ordering rules. Comments, tests and documents refer to them by number.

1. A message that others rely on as a promise about the sender's disk goes to `Out.wait`: it is sent only when everything that it
   asserts is durable. All others go to `Out.now`. `tests/consensus/test_sync_rule.py` compares these lists with both cores.

   - Raft waits with `RequestVote`, `RequestVoteReply` and `AppendEntriesReply`.
   - Raft sends at once: `AppendEntries` and `InstallSnapshot`, because a leader's term is durable already, and it does not count
     its own copy of an entry too early (rule 3); `PreVote` and `PreVoteReply`, which bind nobody; `LentEntries`, which the
     borrower checks; `Confirmed`, which repeats what its receiver has promised; `Readmitted`, which reports a commit;
     `ReadRequest` and `ReadReply`; `Alive`, which acknowledges nothing; and `TimeoutNow`, `CanLead`, `Ping`, `Pong`, `Pulse` and
     `Echo`, which only decide who tries to lead, or carry stamps of what is durable already.
   - BFT waits with `Proposal`, `Vote`, `Timeout` and `CheckpointVote`.
   - BFT sends at once: `Certificates` and `Blocks`, which the receiver verifies; `Batch`, whose storage only a vote promises;
     `Handover`, which is a certificate, too; `Consent`, `ChangeConsent`, `Presence` and `Needs`, which are signed, but promise
     nothing about the disk; `ReadRequest` and `ReadReply`; and `BatchRequest`, `BlockRequest`, `NewsRequest`, `RollCall`, `Probe`
     and `ProbeReply`, which only ask or measure.

   It is easy to overlook that a candidate's vote request must wait. Suppose that it did not, and the candidate lost power just
   after sending it. The new term and the last log entry would be lost, because they were not synced yet. After the restart, the
   candidate would ask for votes in the same term again. A late vote for its first request would then count, and could elect a
   leader that lacks a committed entry.
2. A message in `Out.wait` that needs no new records waits for the latest ticket, too: the records that it depends on may not be
   durable yet.
3. A node counts its own vote, timeout or copy of an entry only after `Core.persisted` has reported it as durable. A core hands
   out committed entries only once they are durable on this node. For pre-votes, read barriers, consents and check-quorum, a node
   counts itself at once. It counts its own vote for a checkpoint as soon as that snapshot is durable, so a certificate with this
   vote can leave before the vote's record is synced. That is safe, because a restart resumes from the snapshot.
4. `node.storage.durability_gate.Gate`, a part of the replica, delays the messages in `Out.wait`. It neither writes, syncs nor
   sends; the I/O layer does only that. So the simulator tests the code that runs on real nodes.
5. Committed entries stay in memory at least until a snapshot covers them, and with BFT until a certified checkpoint does. A peer
   that needs older ones gets a snapshot. Any message may be dropped, duplicated or reordered, also one in `Out.wait`, so
   protocols must resend.
"""

import struct
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, Final, Protocol

NodeId = str
"""A member's name, as in its TLS certificate."""

Record = tuple[int, bytes]
"""A journal record: (kind, data). Each protocol has its own kinds (`consensus.raft.records`, `consensus.bft.storage.records`)."""

Token = int
"""Identifies one read barrier (see `Core.read`). The caller chooses it and never uses it twice, unless the node is started on an
older copy of its disk."""

NEVER: Final = 1 << 61
"""A deadline that never comes (microseconds). The number is small enough for compiled code to keep it in a machine word."""

UNLIMITED_SPACE: Final = 1 << 61
"""Passed to `Core.disk_space` if there is no limit: more bytes than entries can ever use."""

RECEIVING_US: Final = 20_000
"""How often a core is told that a long message is still arriving (`HearsLongMessages`). This is well below a heartbeat."""


class EntryKind(IntEnum):
    """What the payload of a log entry contains."""

    NOOP = 0
    """No payload. A leader's first entry in its term is of this kind."""
    BLOCK = 1
    """Client commands, grouped by client session (`node.state.blocks`). Not a block of the BFT protocol, which can contain
    several such entries."""
    DIGEST = 2
    """No payload. At this entry, the replicas compare hashes (digests) of their states."""
    CHECKPOINT = 3
    """Like DIGEST. In addition, every replica takes a snapshot of its state after exactly this entry."""
    MEMBERS = 4
    """The members of the cluster from this entry on (Raft's are those of `consensus.raft.membership`)."""
    BLAKE3_BLOCK = 5
    """Like BLOCK, but hashed with BLAKE3 instead of SHA-256 (`consensus.hashing`)."""


_ENTRY: Final = struct.Struct("<QQB")
ENTRY_HEADER_SIZE: Final = _ENTRY.size


def encode_entry(index: int, term: int, kind: int, payload: bytes) -> bytes:
    """Encode a log entry. In Raft only the leader does this: the same bytes are then sent to the followers, written to every
    journal, and kept in memory."""
    return _ENTRY.pack(index, term, kind) + payload


def entry_position(entry: bytes) -> tuple[int, int, int]:
    """Return (index, term, kind) of an encoded entry. Raises ValueError if the bytes are too short."""
    if len(entry) < ENTRY_HEADER_SIZE:
        raise ValueError(f"an entry has a header of {ENTRY_HEADER_SIZE} bytes; these are {len(entry)}")
    return _ENTRY.unpack_from(entry)


def entry_kind(entry: bytes) -> int:
    """Return the kind of an encoded entry, which must be complete."""
    return entry[ENTRY_HEADER_SIZE - 1]


def entry_payload(entry: bytes) -> bytes:
    return entry[ENTRY_HEADER_SIZE:]


@dataclass(slots=True, frozen=True)
class SnapshotMeta:
    """Describes a snapshot of the replicated state after entry `index`."""

    index: int
    term: int
    """Term of the entry at `index`. In a BFT log: its round."""
    chain: bytes
    """Hash of all entries up to `index` (32 bytes). The hash of each entry includes that of the entry before it."""
    members: tuple[str, ...]
    """The members of the cluster at `index`: names, or with Raft their text form (`consensus.raft.membership`)."""
    root: bytes
    """Hash of the snapshot's manifest (32 bytes). The snapshot is sent in chunks, and the manifest has the hash of each."""
    size: int
    """Total size of all chunks, in bytes."""


class RefusalCode(IntEnum):
    """Why a core refused a proposal or a read."""

    NOT_LEADER = 1
    """This node does not lead. `Refusal.leader` names the leader. If none is known, Raft refuses with NO_QUORUM instead."""
    NO_QUORUM = 2
    """This node cannot confirm that a quorum agrees: it knows no leader, got no answer in time, hears from too few power domains
    (if a commit needs several), or is handing over its leadership."""
    BUSY = 3
    """A limit on pending work is reached, an earlier change of the members is not finished, or a chosen successor is not ready.
    Try again later. The BFT core also uses this code for a payload of a wrong kind or size."""
    NO_SPACE = 4
    """No majority has disk space for another entry, or this node has none."""


@dataclass(slots=True, frozen=True)
class Refusal:
    """A refused proposal or read. A refused call of `Core.propose` has added nothing to the log. `leader` is None if the leader
    is not known."""

    code: RefusalCode
    reason: str
    leader: NodeId | None = None


class Role(IntEnum):
    """Roles of Raft (paper section 5.1; PRECANDIDATE from thesis section 9.6)."""

    FOLLOWER = 0
    PRECANDIDATE = 1
    """Asks whether a majority would vote for it, before it becomes a candidate."""
    CANDIDATE = 2
    LEADER = 3


@dataclass(slots=True)
class CoreView:
    """A read-only view of a core's state, for status pages and for the simulator's oracles (checks that watch a simulated run).
    Times in microseconds."""

    node: NodeId
    role: str
    """A `Role` in lower case. With BFT always "replica"."""
    term: int
    """With BFT: the current round."""
    voted_for: NodeId | None
    """Whom this node has voted for in `term`; None if it has not voted. With BFT always None."""
    leader: NodeId | None
    """The member that accepts proposals; None if it is not known. With BFT every member accepts them, so it is this node."""
    commit_index: int
    durable_index: int
    """Up to which index this node has the log on disk. With BFT: the last entry that is also committed."""
    first_index: int
    """First entry still in memory. Earlier entries, if there are any, are covered by a snapshot."""
    last_index: int
    """The last entry that this node holds, committed or not. A restart may lose it if it is not durable yet. On a follower it may
    stay beyond the end of the leader's log, in a protocol that overwrites entries and never truncates them."""
    members: tuple[NodeId, ...]
    """All members, also those that do not vote."""
    match_index: dict[NodeId, int]
    """On a leader: up to which index each peer is known to have the log on disk."""
    storage_stalled: bool
    """Whether a write to this node's disk has taken too long and is still not finished."""
    heard: dict[NodeId, int] = field(default_factory=dict)
    """When this node last heard from others: a leader from each follower, a follower from its leader. With BFT: empty."""
    quorums: tuple[tuple[NodeId, ...], ...] = ()
    """With Raft: groups of members. Each decision needs a majority of every group (`consensus.quorum`). With BFT: empty."""
    membership: tuple[str, ...] = ()
    """In a core with `ChangesMembers`: the members in text form (`consensus.raft.membership`), or just their names."""
    members_settled: bool = True
    """Whether `members` are committed, and no change of them is under way."""
    facts: dict[str, Any] = field(default_factory=dict)
    """Values that only this protocol has, by name, for status pages."""
    full: tuple[NodeId, ...] = ()
    """Members whose disks have no space for entries, as far as this node knows."""
    lacks_space: bool = False
    """Whether this node refuses proposals for lack of disk space: on a Raft leader, because no majority has space; with BFT,
    because this node has none."""
    lost_up_to: int = 0
    """If a damaged or older disk has lost entries that this node had confirmed: index of the last one. 0 if nothing is
    missing."""
    certified_snapshot: int = 0
    """Index of the newest snapshot whose hash a quorum has signed (BFT only); 0 if there is none. Peers are told to fetch this
    snapshot, so if this node has it, it must keep it even when it has newer ones."""
    rolled_back_from: int = 0
    """If this node has found that it runs on an older copy of its disk, and has not both rejoined and restarted since: an index
    that the newer disk had reached (at least 1), or with BFT the first one that was not committed here. Otherwise 0."""
    conflict_index: int = 0
    """Index of an entry that is committed here, while a leader has committed another one. This node then takes no part any more,
    also after a restart, and neither its log nor its state is replaced. 0 if there is none."""
    domains: dict[NodeId, str] = field(default_factory=dict)
    """On a Raft leader: voter -> its power domain."""
    commit_domains: int = 1
    """On a Raft leader: in how many of these domains an entry must be on disk to be committed."""
    round_trips: dict[NodeId, int] = field(default_factory=dict)
    """Peer that answers -> the shortest recent round trip to it, in microseconds. Empty if the core does not measure them."""
    stands_aside: bool = False
    """In a protocol in which every member accepts writes: this node is so slow that clients should prefer another."""
    timeout: int = 0
    """The present time-out for a leader, in microseconds: Raft's shortest election time-out, or the duration of a BFT round. It
    is above the configured one while the cluster is slow. 0 if the core does not say."""
    sync_time: int = 0
    """How long the disks of the quickest quorum take for a write at present, in microseconds. 0 if that is not known."""
    narrow_links: bool = False
    """On a Raft follower: its leader's links are full, and its own would be too if it led."""
    epoch: int = 0
    """With BFT: the number of the committee. Rounds begin at 1 again in each epoch."""
    rejoining: tuple[NodeId, ...] = ()
    """Members that count for no quorum, because their disks have lost promises, as far as this node knows."""
    commit_height: int = 0
    """With BFT: the height of the last committed block. Unlike `commit_index`, it also grows while nobody writes."""
    idle_interval: int = 0
    """With BFT: how long a leader waits before it proposes an empty block. 0 if an idle cluster commits nothing, or rests."""
    response_time: int = 0
    """How long the quickest quorum takes at least to store a message and answer it, by the very latest measurements. It can be 0
    in a quick cluster."""
    checkpoint_obstacle: str = ""
    """In a core with `CheckpointsOnRequest`: why no checkpoint can be requested at present, as a short phrase for the operator.
    Empty if one can."""


class Out:
    """What a core asks the node to do. The object is reused: `node.replica.replica.Replica`, which runs the core, empties each
    field after it has processed it.

    records, ticket  records to persist, in this order. The core must increase `ticket` whenever it adds records. The replica
                     calls `Core.persisted(ticket)` once they and all earlier records are durable, and may skip tickets.
    now              (destination, message) pairs to send at once.
    wait             (destination, message) pairs to send once the latest ticket is durable (rules 1 and 2).
    committed        encoded entries to apply, with consecutive indexes, beginning after the recovered or installed snapshot.
                     Between two starts of the node, no entry is handed out twice.
    reads            (token, index): the read may be answered once this replica has applied `index`.
    refused_reads    (token, refusal): the read cannot be answered.
    install          (peer, meta): fetch this snapshot from the peer, install it, then call `Core.snapshot_installed`.
    lender           a peer or None: ask it for its newest snapshot, install that, then call `Core.snapshot_installed`.
                     This request and `install` may have no effect, so the core repeats them until it has the entries.
    certified        0, or the index of a snapshot that a quorum has signed; `Core.state_records` now begins later than before.
    changed          the role, Raft's term, the leader, the members or another value that the replica acts on has changed; it
                     then calls `Core.observe`. A new BFT round does not count.
    """

    __slots__ = (
        "certified", "changed", "committed", "install", "lender", "now", "reads", "records", "refused_reads", "ticket", "wait",
    )  # fmt: skip

    def __init__(self) -> None:
        self.records: list[Record] = []
        self.ticket = 0
        self.now: list[tuple[NodeId, Any]] = []
        self.wait: list[tuple[NodeId, Any]] = []
        self.committed: list[bytes] = []
        self.reads: list[tuple[Token, int]] = []
        self.refused_reads: list[tuple[Token, Refusal]] = []
        self.install: tuple[NodeId, SnapshotMeta] | None = None
        self.lender: NodeId | None = None
        self.certified = 0
        self.changed = False

    def clear(self) -> None:
        """Reset everything except `ticket`, which only grows."""
        self.records.clear()
        self.now.clear()
        self.wait.clear()
        self.committed.clear()
        self.reads.clear()
        self.refused_reads.clear()
        self.install = None
        self.lender = None
        self.certified = 0
        self.changed = False


class Core(Protocol):
    """The interface of a protocol core. `now` is in integer microseconds of a clock that never goes back."""

    deadline: int
    """When to call `timeout`; `NEVER` if no call is needed. It changes only while a method of the core runs."""

    def recover(self, records: Iterable[Record], snapshot: SnapshotMeta | None) -> None:
        """Rebuild the state from this node's journal records and its newest snapshot. Called once, before `start`.
        Raises ValueError if the records contradict each other."""

    def start(self, now: int, out: Out) -> None:
        """Begin to take part in the protocol."""

    def receive(self, sender: NodeId, message: Any, now: int, out: Out) -> None:
        """Handle a message. `sender` is the name in the connection's TLS certificate."""

    def timeout(self, now: int, out: Out) -> None:
        """Handle the expiry of `deadline`. Calling it early does nothing."""

    def propose(self, payloads: Sequence[tuple[int, bytes]], now: int, out: Out) -> Refusal | None:
        """Offer entries (kind, payload) for the log. Returns None if they were accepted, after which they may still be lost. Raft
        appends them in order. BFT may reorder them, merge equal payloads, or commit one twice. If a refusal is returned, this
        call has added nothing."""

    def read(self, token: Token, now: int, out: Out, lazy: bool = False) -> None:
        """Request a read barrier: a log index that covers every write acknowledged before this call. A read that is
        answered after this node has applied that index is linearizable. The answer arrives in `Out.reads` or
        `Out.refused_reads`. `lazy`: no client is waiting, so the core may delay the barrier until it sends other messages
        anyway. Followers must serve barriers, too, usually by asking the leader; only a protocol with `vital` members
        (`node.io.config.plugins.ProtocolDescription`) may always refuse them there."""

    def persisted(self, ticket: int, now: int, out: Out) -> None:
        """Called when all records up to `ticket` are durable."""

    def applied(self, index: int, digest: bytes, now: int, out: Out) -> None:
        """Called when the digest for a DIGEST or CHECKPOINT entry is ready. `digest` is the hash of the replica's state after
        this entry. Later entries may have been applied already, and a busy or quarantined replica skips some digests. A BFT
        member signs the hash of a CHECKPOINT once it has written that snapshot."""

    def snapshot_taken(self, meta: SnapshotMeta, now: int, out: Out) -> None:
        """Called when a snapshot is durable whose entries the core has already handed out. It may be this node's own, or one that
        the replica has fetched to repair its state. The core may drop the entries that it covers. Peers can fetch this snapshot
        and `CoreView.certified_snapshot`, and normally also the previous one and those that are in transfer."""

    def snapshot_installed(self, meta: SnapshotMeta, now: int, out: Out) -> None:
        """Called when a snapshot that `Out.install`, `Out.lender` or a repair of the state has requested is durable and restored,
        if it ends after the last entry that was handed out. From now on, hand out only the entries after it."""

    def resign(self, now: int, out: Out) -> None:
        """Stop leading, and do not try to lead again until `rejoin`. The node still votes and follows. Safe to call at any
        time."""

    def rejoin(self, now: int, out: Out) -> None:
        """Undo `resign`: this node may lead again."""

    def disk_space(self, room: int, now: int, out: Out) -> None:
        """Tell the core that this node's disk has space for `room` bytes of entries from now on. `UNLIMITED_SPACE`: no limit
        until the next call. Terms, votes and other short records have reserved space. If the core records more than
        fits, that write waits for disk space, and so do all later writes."""

    def state_records(self) -> list[Record]:
        """Return the records with which a new file of the journal (a segment) starts. From them and the newest snapshot,
        `recover` can rebuild the whole state."""

    def observe(self) -> CoreView:
        """Return a read-only view of the state."""


# ------------------------------------------------------------------------------------------------ optional abilities
# A core may implement any of the following protocols. It only needs the member; it does not have to inherit from them.
# The name of a new member must begin with `ridethrough_`, or an attribute in somebody's existing core could be taken for it.


class RecordsPromises(Protocol):
    """With this, every batch in the journal repeats what the node has promised, so that damage to earlier batches does not make
    it forget. It is of use together with `RecoversFromDamage`."""

    def promise(self) -> Record:
        """Return a record of what this node has promised to others, such as its term and vote. The node appends it to every
        batch of records, and writes one when it starts. `Core.recover` gets these records, too. `Core.state_records` must include
        one itself."""


class RecoversFromDamage(Protocol):
    """With this, a node starts although a durable part of its journal, or its snapshot, is damaged. Otherwise it refuses to,
    unless its core can give up its files and rejoin, as that of BFT can."""

    def recover_damaged(
        self, records: Iterable[Record], snapshot: SnapshotMeta | None, after_damage: Sequence[Record], /
    ) -> None:
        """Called instead of `Core.recover`. `after_damage`: the intact records after the damaged part; all records if only the
        snapshot is damaged. The node keeps the damaged segment as long as `CoreView.lost_up_to` is not 0. Raises ValueError if it
        is not safe to take part."""


class ChangesMembers(Protocol):
    """With this, an operator can add and remove members. Otherwise the node refuses such requests. The node also treats such a
    core as one with a single leader and members that it can trust."""

    def change_members(self, wanted: Any, now: int, out: Out, /) -> Refusal | None:
        """Begin to change the members to `wanted`, a `consensus.raft.membership.Membership`. Returns None if the change has
        begun. Raises ValueError if it is not possible."""


class ChangesCommittee(Protocol):
    """With this, the operators of a quorum can replace a BFT committee (`consensus.bft.epochs.lineage`). Such a core also
    implements `KnowsPastMembers` and `TakesAttendance`."""

    lineage: Any
    """A `consensus.bft.epochs.lineage.Lineage`: the committees so far."""

    @property
    def final_index(self) -> int:
        """The checkpoint that ends the epoch, once it is committed; else 0. The cluster waits until a quorum has signed it. So a
        replica never skips this snapshot, and if it starts from it, it calls `Core.applied` and `Core.snapshot_taken` again."""

    @property
    def dry_run_index(self) -> int:
        """The entry after which the replica is to hash a snapshot without storing it (`consensus.bft.epochs.dry_run`). NEVER if
        the core wants no such result, or no longer."""

    def dry_run_done(self, index: int, hashes: tuple[bytes, bytes] | None, now: int, /) -> None:
        """Called with the result, a `consensus.bft.disagreement.Hashes`. None: the replica has missed that entry."""

    def change_committee(self, wanted: Any, until: int, now: int, out: Out, /) -> None:
        """Consent to `wanted`, a `consensus.bft.roster.Roster`, as soon as its members are ready, but not after the time `until`.
        None withdraws the request. Raises ValueError if this roster cannot be the next one."""

    def set_backlog(self, entries: int, /) -> None:
        """Called after entries were applied. `entries`: how many of those that the core has handed out are still waiting."""


class KnowsPastMembers(Protocol):
    """With this, a snapshot names the members at its entry. Otherwise it names those with which the node has started. A core
    that implements `ChangesMembers` needs it."""

    def members_at(self, index: int, /) -> Sequence[str]:
        """Return the members after the entry at `index`, as in `SnapshotMeta.members`."""


class HasPriority(Protocol):
    """With this, a core learns how well its node is suited to lead, and can hand over before a battery is empty."""

    def set_priority(self, priority: int, /) -> None:
        """Called before `Core.start`, and whenever the node has checked its power supply. `priority`: 0 while it runs on battery,
        else the configured one."""


class MovesLeadership(Protocol):
    """With this, an operator can choose the leader. Otherwise the node refuses such requests."""

    def move_leadership(self, successor: NodeId, now: int, /) -> Refusal | None:
        """Begin to hand over to `successor`, which may be this node. Returns None if this node leads and will try. Raises
        ValueError if that member cannot lead."""


class WeighsLoad(Protocol):
    """With this, a core can tell a busy node from a slow one. Simulated nodes need no CPU time, so only real ones call it."""

    def set_load(self, busy: int, pace: int, /) -> None:
        """Called several times a second. `busy`: for how many microseconds the node typically works without a break. `pace`: how
        many nanoseconds it takes for a fixed piece of work, including its waits for a processor."""


class HasTimeouts(Protocol):
    """With this, a core gets the times of a node's configuration, or of a benchmark. Otherwise it keeps its own."""

    def set_timeouts(self, heartbeat: int, election: int, /) -> None:
        """Called for a plugin before `Core.recover`, but not in simulated campaigns. In microseconds: the time between two
        heartbeats, and the shortest silence of a leader after which another node may take over."""


class TracksTransfers(Protocol):
    """With this, a core learns which older snapshots peers are still fetching, and can keep the entries that follow them.
    Otherwise a slow peer may need one snapshot after the other."""

    def snapshots_in_transfer(self, indexes: Collection[int], /) -> None:
        """Called before `Core.snapshot_taken` and `Core.snapshot_installed`. The files of these snapshots stay."""


class ChecksOffers(Protocol):
    """With this, a core can keep a snapshot of another history from replacing the state. Otherwise every snapshot that the node
    has asked for is fetched."""

    def snapshot_offered(self, index: int, term: int, now: int, out: Out, /) -> None:
        """A peer offers a snapshot that ends with the entry at `index`, of `term`. If that contradicts a committed entry, the
        core sets `CoreView.conflict_index` and `Out.changed`. It must itself check the snapshots that it requests with
        `Out.install`."""


class TakesAttendance(Protocol):
    """With this, every node tells which members have failed, and how many more may. Otherwise only a leader does, from
    `CoreView.heard`."""

    @property
    def quorum_size(self) -> int:
        """How many members a commit needs."""

    def absent_members(self, now: int, /) -> list[NodeId] | None:
        """Return the members that take no part in the protocol, which may include this node, and those that
        `FindsSlowMembers` names. None: this node cannot tell, for example just after its start."""


class FindsSlowMembers(Protocol):
    """With this, a node reports slow members. Otherwise it reports none."""

    def slow_members(self, now: int, /) -> list[NodeId]:
        """Return the members that take part, but are much slower than the others. They do not count as failed."""


class HearsLongMessages(Protocol):
    """With this, a core can tell a narrow link from a silent peer. Otherwise it learns only of complete messages."""

    def ridethrough_receiving(self, sender: NodeId, now: int, out: Out, /) -> None:
        """Called every `RECEIVING_US` or so while data from `sender` arrives, on any connection, but is slow to complete a
        message. Its heartbeats and replies may be waiting behind that data. Also called when `sender` asks for a piece of a
        snapshot."""


class SnapshotsAtCheckpoints(Protocol):
    """With this, all replicas take the same snapshots, so that a quorum can sign them. Otherwise each decides by itself when."""

    snapshots_at_marks: bool
    """If True, snapshots are taken only at entries of kind CHECKPOINT, which the core must put into the log."""


class CheckpointsOnRequest(Protocol):
    """With this, a core with `SnapshotsAtCheckpoints` puts a checkpoint into the log when the replicas need a snapshot, for
    example to erase what was forgotten. Otherwise they wait for its next regular one."""

    ridethrough_checkpoint_requests: bool
    """True. It announces the method below, whose name an existing core may use for something else."""

    def request_checkpoint(self, index: int, now: int, out: Out, /) -> None:
        """The replica has applied the entry at `index`, and wants a later CHECKPOINT entry to be committed soon, also if nobody
        writes. Every honest replica calls this at about the same time, and all these calls lead to one checkpoint. A call may be
        repeated, and does nothing if that checkpoint exists. The core does not remember it across a restart or a change of the
        epoch. See also `CoreView.checkpoint_obstacle`."""


def offering(part: object, member: str) -> Any:
    """Return `part` if it has this optional member, else None. `isinstance` with a runtime protocol is no substitute: it
    misses the members that a wrapper passes on with `__getattr__`."""
    return None if getattr(part, member, None) is None else part


class CoreAbilities:
    """Which of the optional protocols a core implements. Each field is the core itself, or None if it lacks that member."""

    def __init__(self, core: Core) -> None:
        self.promises: RecordsPromises | None = offering(core, "promise")
        self.healing: RecoversFromDamage | None = offering(core, "recover_damaged")
        self.member_changes: ChangesMembers | None = offering(core, "change_members")
        self.committee_changes: ChangesCommittee | None = None
        if offering(core, "change_committee") is not None:
            self.committee_changes = offering(core, "lineage")
        self.past_members: KnowsPastMembers | None = offering(core, "members_at")
        self.priority: HasPriority | None = offering(core, "set_priority")
        self.leadership: MovesLeadership | None = offering(core, "move_leadership")
        self.load: WeighsLoad | None = offering(core, "set_load")
        self.timeouts: HasTimeouts | None = offering(core, "set_timeouts")
        self.transfers: TracksTransfers | None = offering(core, "snapshots_in_transfer")
        self.offers: ChecksOffers | None = offering(core, "snapshot_offered")
        self.attendance: TakesAttendance | None = offering(core, "absent_members")
        self.slowness: FindsSlowMembers | None = offering(core, "slow_members")
        self.long_messages: HearsLongMessages | None = offering(core, "ridethrough_receiving")
        self.checkpoint_requests: CheckpointsOnRequest | None = offering(core, "ridethrough_checkpoint_requests")
        checkpoints: SnapshotsAtCheckpoints | None = offering(core, "snapshots_at_marks")
        self.snapshots_at_checkpoints = checkpoints is not None and bool(checkpoints.snapshots_at_marks)
        """Whether snapshots are taken only at entries of kind CHECKPOINT."""
