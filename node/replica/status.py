"""The status of a replica, as shown to operators."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from consensus.core import CoreView
from consensus.quorum import spare

if TYPE_CHECKING:
    from node.replica.replica import Replica

SILENT_US: Final = 200_000
"""A member counts as silent if it has sent nothing for this many microseconds, although it should send regularly. (Four
heartbeats.)"""
MISSED_US: Final = 3_000_000
"""A client's report that it cannot reach a member is valid for this many microseconds. Clients repeat it once a second."""


def status(replica: Replica, now: int) -> dict[str, Any]:
    """Return the status of a replica. Fields `..._index` are indexes of log entries; fields `..._us` are microseconds. Fields
    that need an explanation:

    - `lost_up_to_index`: a damaged disk has lost entries up to there, which the leader sends again. 0 if nothing is missing.
    - `commands_refused`: reason -> how many commands this node has refused instead of proposing them.
    - `rolled_back_from_index`, `conflict_index`: signs of an older copy of a disk, see `CoreView`. 0 if there is none.
    - `age_us`, `tier`: how old the state is, and whether it counts as `fresh` or `stale`.
    - `witness`: whether this node votes and stores the log, but does not apply it. `applied_index` is then the last entry that is
      committed and on its disk.
    - `silent`: members that should send regularly and do not.
    - `missed`: members that clients cannot reach although this node hears them.
    - `members`: with Raft in the text form of `consensus.raft.membership`, which shows how far a change of the members is.
    - `members_settled`: whether no change of the members is under way.
    - `spare`: on a leader, how many more members may fail before writes stop.
    - `digest_agreed_index`: the newest index at which a majority, including this node, had the same hash of the state.
    - `facts`: fields that only exist for the protocol in use (Raft or BFT).
    """
    core, state, desk, digests = replica.core.observe(), replica.state, replica.desk, replica.digests
    own = digests.own
    silent = [peer for peer, heard in core.heard.items() if now - heard > SILENT_US]
    fields = {
        "node": replica.node,
        "role": core.role,
        "term": core.term,
        "leader": core.leader,
        "commit_index": core.commit_index,
        "applied_index": state.applied_index,
        "durable_index": core.durable_index,
        "first_index": core.first_index,
        "last_index": core.last_index,
        "lost_up_to_index": core.lost_up_to,
        "rolled_back_from_index": core.rolled_back_from,
        "conflict_index": core.conflict_index,
        "chain": state.chain.hex(),
        "digest": own.digest.hex() if own else None,
        "digest_index": own.index if own else None,
        "digest_agreed_index": digests.agreed_index,
        "age_us": desk.age(now),
        "tier": desk.tier(now),
        "quarantined": replica.quarantined or None,
        "witness": state.witness,
        "sessions": len(state.sessions),
        "result_bytes": state.sessions.remembered_bytes(),
        "limits": state.limits.named(),
        "commands_applied": state.commands_applied,
        "commands_refused": dict(replica.writes.refused_commands),
        "snapshot_index": replica.snapshot_index,
        "journal_bytes": replica.journal_bytes,
        "queries_waiting": len(desk),
        "queries_answered": desk.answered,
        "match_index": core.match_index,
        "silent": silent,
        "missed": [peer for peer in core.heard if peer not in silent and now - replica.missed.get(peer, -MISSED_US) < MISSED_US],
        "members": list(core.membership or core.members),
        "members_settled": core.members_settled,
        "spare": spare(core.quorums or (core.members,), silent) if core.match_index else None,
        **_storage(replica, core),
        "uptime_us": now - replica.started_at,
        "stopping": replica.stopping,
        "on_battery": replica.on_battery,
        **replica.process_status,
    }
    if core.facts:
        fields["facts"] = core.facts
    return fields


def _storage(replica: Replica, core: CoreView) -> dict[str, Any]:
    """Return the fields about disks. `full_members` and `writes_refused_for_space` are known to a leader only."""
    return {
        "storage_stalled": core.storage_stalled,
        "disk_free_bytes": replica.space.free_bytes,
        "disk_reserved_bytes": replica.space.reserved_bytes,
        "disk_full": replica.space.full,
        "disk_scarce": replica.space.scarce,
        "full_members": list(core.full),
        "writes_refused_for_space": core.lacks_space,
    }
