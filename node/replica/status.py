"""The status of a replica. Fields `..._index` are indexes of log entries; fields `..._us` are microseconds. Fields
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

from __future__ import annotations

from typing import Final

SILENT_US: Final = 200_000
"""A member counts as silent if it has sent nothing for this many microseconds, although it should send regularly. (Four
heartbeats.)"""
MISSED_US: Final = 3_000_000
"""A client's report that it cannot reach a member is valid for this many microseconds. Clients repeat it once a second."""
