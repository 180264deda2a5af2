"""Raft's five safety properties (paper, figure 3) as functions of logs and histories, and the invariants of one server.

Each property's function returns None if it holds, and otherwise a description of the counterexample. These functions never use a
core's own helper methods, so a bug in those cannot hide a violation.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from consensus.core import NodeId, Role, entry_position
from consensus.raft import RaftCore


@dataclass(slots=True, frozen=True)
class LogView:
    """A node's encoded log entries, from index `base_index + 1` on."""

    node: NodeId
    base_index: int
    entries: Sequence[bytes]

    @property
    def last_index(self) -> int:
        """Index of the last entry, or `base_index` if there are no entries."""
        return self.base_index + len(self.entries)

    def at(self, index: int) -> bytes | None:
        """Return the entry at `index`, or None if this view does not include it."""
        place = index - self.base_index - 1
        return self.entries[place] if 0 <= place < len(self.entries) else None


def election_safety(elected: Iterable[tuple[int, NodeId]]) -> str | None:
    """Check that at most one leader is elected in a term. `elected`: (term, node) of every election that was won."""
    leaders: dict[int, NodeId] = {}
    for term, node in elected:
        first = leaders.setdefault(term, node)
        if first != node:
            return f"term {term} has two leaders: {first} and {node}"
    return None


def leader_append_only(before: LogView, after: LogView) -> str | None:
    """Check that a leader never overwrites or deletes entries in its log. `before` and `after` show its log at two
    moments of the same term."""
    if after.last_index < before.last_index:
        return f"leader {after.node}: its log shrank from {before.last_index} to {after.last_index}"
    for index in range(max(before.base_index, after.base_index) + 1, before.last_index + 1):
        if before.at(index) != after.at(index):
            return f"leader {after.node}: entry {index} was overwritten"
    return None


def log_matching(one: LogView, other: LogView) -> str | None:
    """Check that two logs are identical up to every entry that has the same index and term in both."""
    first = max(one.base_index, other.base_index) + 1
    last = min(one.last_index, other.last_index)
    agree = False
    for index in range(last, first - 1, -1):
        a, b = one.at(index), other.at(index)
        assert a is not None
        assert b is not None
        same_place = entry_position(a)[:2] == entry_position(b)[:2]
        if (agree or same_place) and a != b:
            return f"{one.node} and {other.node} differ in entry {index}, but agree in index and term there or later"
        agree = agree or same_place
    return None


def leader_completeness(committed: Mapping[int, bytes], leader: LogView) -> str | None:
    """Check that an entry committed in some term is in the logs of the leaders of all later terms. `committed`: the
    entries committed in terms before this leader's term.

    Do not pass all entries committed before the leader won. Late votes can elect a leader for a term that is long
    over. Later terms may then have committed entries that this leader never received.
    """
    for index, entry in committed.items():
        if index > leader.base_index and leader.at(index) != entry:
            return f"leader {leader.node} lacks committed entry {index} (its log ends at {leader.last_index})"
    return None


def state_machine_safety(applied: Mapping[NodeId, Mapping[int, bytes]]) -> str | None:
    """Check that no two nodes ever apply different entries at the same index."""
    seen: dict[int, tuple[NodeId, bytes]] = {}
    for node, entries in applied.items():
        for index, entry in entries.items():
            other, first = seen.setdefault(index, (node, entry))
            if first != entry:
                return f"{other} and {node} applied different entries at index {index}"
    return None


def check_invariants(core: RaftCore) -> None:
    """Raise SafetyViolation if invariant I1 or I3 of a server is broken (`consensus.raft.persistent`, `progress`), and
    AssertionError if `leading` does not fit its role. I2 and I4 are checked where the state changes."""
    core.state.check()
    assert (core.leading is not None) == (core.role is Role.LEADER), (core.node, core.role)
    if core.leading is not None:
        core.leading.check()
