"""The status that a node reports about itself, to operators and their programs."""

from collections.abc import Mapping
from typing import Any, Final, TypedDict

SILENT_US: Final = 200_000
"""A member counts as silent if it has sent nothing for this many microseconds, although it should send regularly. (Four
heartbeats.) It has at least the configured election time-out. While that has grown, it has both times together."""
SLOW_SILENT_US: Final = 3_000_000
"""The same if either of the two members is slow. Gaps are to be expected then, and the slow one has an alarm already."""
MISSED_US: Final = 3_000_000
"""A client's report that it cannot reach a member is valid for this many microseconds. Clients repeat it once a second."""
LIMIT_NAMES: Final = {"users": "max_users", "items": "max_items", "bytes": "max_state_bytes"}
"""What is limited -> the name of the setting that limits it."""


class UsageFields(TypedDict):
    """A `node.machine.Usage` as plain data."""

    used: int
    limit: int
    makes_room: bool
    expired: int


class ErasureFields(TypedDict):
    """How far a node has removed forgotten users from its disk (`node.replica.erasure`)."""

    due_index: int
    """The latest entry that has forgotten a user, as far as this node knows."""
    done_index: int
    """The users that were forgotten up to this entry are in none of the files that the node can do without."""
    obstacle: str | None
    """What keeps the node from erasing. None if it is done, or only needs time."""
    files: list[str]
    """The files that may still have a forgotten user."""


class OptionalFields(TypedDict, total=False):
    """The fields that a status may lack. The first six come from a real node's process, so a simulated node has none."""

    version: str
    """The version of Ridethrough that the node runs."""
    compiled: bool
    """Whether the node's hot modules are compiled to machine code (`make native`)."""
    machine: str
    hash: str
    """These two are `machine` and `storage.hash` of the node's configuration. Nodes of 0.8.0 do not say."""
    certificates: dict[str, int]
    """Certificate -> whole days until it expires."""
    not_a_member: str | None
    """Why this node knows that it is not a member of the cluster; None if it is one."""
    committee_unsaved: str
    """Why a BFT node cannot keep its committee beside its configuration (`node.io.config.committees`). Absent if it can."""
    facts: dict[str, Any]
    """Fields that only exist for the protocol in use."""
    machine_mistake: str
    """What a user's machine has returned against its contract, if anything (`node.state.checked_machine`)."""
    replay_finished: bool
    """With a user's machine: whether the node has applied all entries that it may have acknowledged before its start."""
    replay_problem: str | None
    """Why it cannot (`node.replica.replay`), with what to do. None if nothing is wrong."""
    attribute_digests: dict[str, str]
    """For a `StateMachine`: attribute -> a hash of its value at `applied_index`."""
    surge_percent: int
    """From a machine that learns (`node.machine.WatchesSurges`)."""
    votes: int
    faded_votes: int
    """These two are from such a machine as well (`node.machine.FadesVotes`)."""
    usage: dict[str, UsageFields]
    """What is limited (a key of `LIMIT_NAMES`) -> its usage, from a machine that can become full (`node.machine.ReportsUsage`).
    Witnesses do not say."""
    erasure: ErasureFields
    """Absent if no user was ever forgotten. Nodes of 0.8.0 do not say, and do not erase."""
    command_format: int
    """The format of commands that the state needs (`node.machine.HasFormats`). Witnesses and nodes of 0.8.0 do not say."""
    model_format: int
    """The oldest format that has the state's model (`node.machine.HasModels`). A new cluster says it after its first command."""


class StatusFields(OptionalFields):
    """The status of a replica. Fields `..._index` are indexes of log entries; fields `..._us` are microseconds."""

    node: str
    role: str
    term: int
    leader: str | None
    commit_index: int
    applied_index: int
    durable_index: int
    first_index: int
    last_index: int
    lost_up_to_index: int
    """A damaged disk has lost entries up to there, which the leader sends again. 0 if nothing is missing."""
    rolled_back_from_index: int
    conflict_index: int
    """This field and the one before are signs of an older copy of a disk, see `CoreView`. 0 if there is none."""
    rejoining: list[str]
    """Members that count for no quorum, because their disks have lost promises. A Raft leader knows that of its followers, and
    any other node only of itself. Nodes of 0.8.0 do not say."""
    chain: str
    digest: str | None
    digest_index: int | None
    digest_agreed_index: int
    """The newest index at which a majority, including this node, had the same hash of the state."""
    age_us: int | None
    """How old the state is; None if that is not known."""
    tier: str
    """Whether the state counts as `fresh` or `stale`."""
    fresh_us: int
    """Up to which age it counts as fresh."""
    round_trip_us: int | None
    """The shortest recent round trip to a quorum; None if that is not known."""
    sync_us: int | None
    """How long the disks of the quickest quorum take for a write; None if that is not known."""
    timeout_us: int | None
    """The present time-out for a leader (`CoreView.timeout`); None if the protocol does not say."""
    slow_disks: bool | None
    slow_links: bool | None
    """Whether `sync_us` and `round_trip_us` have been too long for some seconds (`node.replica.distance`); None if that is not
    known. A node that is far from the others has slow links, so it takes most nodes to tell that all links are slow."""
    timing_advice: dict[str, int]
    """Key of [timing] that is too low for this round trip -> the value to set (`node.replica.distance`)."""
    quarantined: str | None
    witness: bool
    """Whether this node votes and stores the log, but does not apply it. `applied_index` is then the last entry that is committed
    and on its disk."""
    sessions: int
    result_bytes: int
    limits: dict[str, int]
    commands_applied: int
    commands_refused: dict[str, int]
    """Reason -> how many commands this node has refused instead of proposing them."""
    snapshot_index: int
    journal_bytes: int
    queries_waiting: int
    queries_answered: int
    match_index: dict[str, int]
    silent: list[str]
    """Other members that should send regularly and do not. With BFT only votes and timeouts count."""
    slow: list[str]
    """Members that are much slower than the others. This node may be among them."""
    behind: list[str]
    """Voters that have not failed, but could not soon help to commit (`node.replica.lag`). This node may be among them."""
    missed: list[str]
    """Members that clients cannot reach although this node hears them."""
    members: list[str]
    """With Raft in the text form of `consensus.raft.membership`, which shows how far a change of the members is."""
    members_settled: bool
    """Whether no change of the members is under way."""
    failed: list[str] | None
    """The silent members, and with BFT this node if it signs nothing. This field and the next three are None on a Raft node that
    does not lead, and on a BFT node that has just started, or that misses votes while it is slow itself."""
    spare: int | None
    """How many more members may fail before writes stop. Negative if they have stopped. Members that are `behind` count as little
    as failed ones, here and in the next two fields. All three are None until a new leader knows which members are behind."""
    critical_domains: list[str] | None
    """Power domains without which nothing can be written."""
    newly_critical_domains: list[str] | None
    """Those of them that the cluster could lose if no member had failed or were behind."""
    storage_stalled: bool
    disk_free_bytes: int
    disk_reserved_bytes: int
    disk_full: bool
    disk_scarce: bool
    full_members: list[str]
    writes_refused_for_space: bool
    """With Raft, this field and the one before are known to a leader only."""
    write_obstacle: str | None
    """Why writes do not succeed, as far as this node can tell (`node.replica.readiness`). None if they do. Nodes of 0.8.0 do
    not say."""
    uptime_us: int
    stopping: bool
    on_battery: bool


def epoch_of(status: Mapping[str, Any]) -> int:
    """Return the epoch of a BFT node with this status. It is 1 for all other nodes."""
    epoch = (status.get("facts") or {}).get("epoch")
    return epoch if type(epoch) is int else 1


def is_follower(status: Mapping[str, Any]) -> bool:
    """Return whether this is the status of a BFT node outside the committee: it is about to join, or has left."""
    return "epoch" in (status.get("facts") or {}) and status["node"] not in status["members"]


def is_rejoining(status: Mapping[str, Any]) -> bool:
    """Return whether this is the status of a member whose disk was lost or set back, and that does not vote yet."""
    # A BFT member of 0.8.0 says it only in its facts.
    return status.get("node") in status.get("rejoining", ()) or bool(status.get("facts", {}).get("rejoining"))


def known_usage(status: Mapping[str, Any]) -> dict[str, UsageFields]:
    """Return the field `usage` of a status, without limits that this program does not know. Empty if the field is missing."""
    usage = status.get("usage") or {}
    return {what: one for what in LIMIT_NAMES if (one := usage.get(what)) is not None}


def full_ratios(status: Mapping[str, Any]) -> dict[str, float]:
    """Return the name of a limit -> the share of it that is used. Leaves out the limits at which the machine makes room, because
    it is normal to reach those."""
    return {
        LIMIT_NAMES[what]: usage["used"] / usage["limit"] if usage["limit"] else 1.0
        for what, usage in known_usage(status).items()
        if not usage["makes_room"]
    }
