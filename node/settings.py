"""Settings of a replica."""

from dataclasses import dataclass, replace
from typing import Final

from consensus.hashing import SHA256
from node.limits import DEFAULT, Limits

COLD: Final = 4
"""On a node that has just started (`Settings.cold`), a query keeps the simulated ranking model (`Settings.model`) busy for this
many times as long."""

SNAPSHOT_BYTES_A_COMMAND: Final = 1000
"""Writing this many bytes of a snapshot takes about as long as applying one command."""


@dataclass(slots=True, frozen=True)
class Settings:
    """Limits and intervals of a replica. Times are in microseconds."""

    barrier: int = 250_000
    """Interval of the read barriers that a node requests to find out how old its state is (`node.requests.queries`)."""
    fresh: int = 1_000_000
    """Answers from a state up to this age are marked `fresh`."""
    election: int = 0
    round: int = 0
    """The configured time-outs of a Raft election and of a BFT round. The replica needs them only for its status. 0: unknown."""
    digest: int = 1_000_000
    """Interval at which all replicas compare hashes of their states while there are writes (Raft only; with BFT, see
    `consensus.bft.timing.Timing.mark_heights`)."""
    digest_parts: int = 128
    """The hash of a large state is computed in several turns. In each, this many changed parts are hashed, which takes about
    half a millisecond. The portions grow if there are very many parts."""
    session_ttl: int = 600_000_000
    """A session that has not been used for this long is forgotten (Raft only)."""
    max_command_bytes: int = 65_536
    max_sessions: int = 4096
    max_result_bytes: int = 256 << 20
    max_state_bytes: int = 1 << 30
    limits_revision: int = 1
    """Revision of `max_sessions`, `max_result_bytes` and `max_state_bytes`. The node proposes these limits to the log, where they
    replace limits of a lower revision (`node.limits`)."""
    first_command: bytes = b""
    """The command with which the log of a new cluster begins (`node.requests.formats`). Empty: none."""
    hash: str = SHA256
    """The hash function for the entries that this node proposes (`consensus.hashing`)."""
    code: bytes = b"\0" * 6
    """Identifies the code of a user's machine: Python's major and minor version, and four bytes of a hash of the source. Zeros if
    that is not known. A difference alone stops nothing (`node.replica.replay`)."""
    priority: int = 1
    """This node's priority as a leader, at least 1. With Raft, a leader hands over to a member with a higher priority."""
    witness: bool = False
    """Whether this node is a witness (Raft only): it votes and stores the log, but does not apply it. So it never leads and
    answers no queries. It gets its snapshots from the other members."""
    operator: str = "client/default"
    """`role/name` of the client that may change the members of the cluster."""
    queries_in_queue: int = 512
    """Maximum number of queries that wait to be answered. The same number again may wait for a quorum or a log entry."""
    snapshot_bytes: int = 8 << 20
    """A snapshot is taken when the journal has grown by this many bytes."""
    snapshot_commands: int = 5_000
    """A snapshot is also taken after this many commands, because a node that starts must apply all commands since the last
    snapshot again. That takes 0.2 s for 5,000. For large states the number is higher, by one for each `SNAPSHOT_BYTES_A_COMMAND`
    bytes of the last snapshot. A costly command counts for several (`node.machine.HasCostlyCommands`)."""
    snapshot_rest: int = 5_000_000
    """Minimum time between two snapshots that are taken because of `snapshot_commands`. Without it, they would reduce throughput
    under full load."""
    snapshot_bytes_at_most: int = 0
    """During `snapshot_rest`, a snapshot of a large state also waits although the journal has grown by `snapshot_bytes`, but not
    beyond this many bytes (`node.replica.snapshots.JOURNAL_A_SNAPSHOT`). 0: it never waits."""
    snapshot_growth: int = 0
    """Disk space is reserved for the next snapshot: the size of the newest one, plus a quarter of it, plus this many bytes. 0: no
    space is reserved."""

    # For drills (rehearsals of failures): a simulated capacity for queries that is the same on every machine.
    model: int = 0
    """The node answers one query in this time, as if a ranking model were busy with it. 0: nothing is simulated."""
    cold: int = 0
    """For this time after the start of a node, each query keeps the simulated model busy for `COLD` times as long."""

    # Behaviour under overload. Drills can switch these off, to show the effect of each.
    refuse_late: bool = True
    """Refuse a query whose time limit has passed, because its client no longer waits for the answer."""
    cheaper: bool = True
    """Give a cheaper answer (for a ranking: popular items) after half of a query's time limit."""

    def first_limits(self, *, signed: bool) -> Limits:
        """Return the limits that apply at the beginning of the log. If requests are signed (BFT), no single node may change the
        limits through the log. They then come from the configuration, which must be the same on all nodes."""
        return replace(self.proposed_limits(), revision=0) if signed else DEFAULT

    def proposed_limits(self) -> Limits:
        """Return the limits that this node proposes for the replicated state."""
        return Limits(self.limits_revision, self.max_sessions, self.max_result_bytes, self.max_state_bytes)
