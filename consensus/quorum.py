"""Majority quorums as pure functions: whether a majority has agreed, and which value a majority has reached.

While the members of a Raft cluster change, a decision needs two majorities: one of the old members, and one of the new ones. So a
quorum is defined by one or more groups, and must contain a majority of each. A member with several votes is in its group several
times."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from consensus.core import NEVER, NodeId

Group = tuple[NodeId, ...]


def majority(members: Sequence[NodeId]) -> int:
    """Return how many votes are a majority. `members` contains each member once for each of its votes. Any two majorities share a
    member (Raft paper, section 5.4.3)."""
    return len(members) // 2 + 1


def max_witnesses(members: int) -> int:
    """Return how many members of a cluster of this size may be witnesses, which vote but have no state machine. If each member
    has one vote, every majority then includes a member that can lead."""
    return members // 2


def has_majority(members: Sequence[NodeId], yes: Iterable[NodeId]) -> bool:
    """Return whether the members in `yes` have a majority of the votes. Duplicates in `yes` and names outside `members` do not
    count."""
    agreeing, votes = set(yes), 0
    for member in members:  # a comprehension would cost a call, and this runs often
        votes += member in agreeing
    return votes >= majority(members)


def reached_by_majority(values: Sequence[int]) -> int:
    """Return the highest value that a majority has reached. `values` has one value for each vote, in any order."""
    # In ascending order, a majority of the values are at this position or later.
    return sorted(values)[(len(values) - 1) // 2]


def is_quorum(groups: Sequence[Group], yes: Iterable[NodeId]) -> bool:
    """Return whether the members in `yes` have a majority of the votes in every group."""
    agreeing = set(yes)
    for group in groups:  # noqa: SIM110 (a generator would cost a call for each group)
        if not has_majority(group, agreeing):
            return False
    return True


def reached_by_quorum(groups: Sequence[Group], values: Mapping[NodeId, int]) -> int:
    """Return the highest value that a majority of every group has reached. `values` has a value for each member of a group."""
    reached = reached_by_majority([*map(values.__getitem__, groups[0])])
    for group in groups[1:]:
        reached = min(reached, reached_by_majority([*map(values.__getitem__, group)]))
    return reached


def time_of_quickest(groups: Sequence[Group], times: Mapping[NodeId, int]) -> int:
    """Return the shortest time within which a quorum answers, or NEVER if the members in `times` are no quorum."""
    # `reached_by_quorum` finds the highest value that a quorum has reached, so the times are negated.
    return -reached_by_quorum(groups, {member: -times.get(member, NEVER) for group in groups for member in group})


def reached_in_domains(values: Mapping[NodeId, int], domains: Mapping[NodeId, str], count: int) -> int:
    """Return the highest value that at least one member in each of `count` power domains has reached. `domains`: member -> its
    domain; only these members count, and they must be in at least `count` domains."""
    best: dict[str, int] = {}
    for member, domain in domains.items():
        best[domain] = max(best.get(domain, 0), values[member])
    return sorted(best.values(), reverse=True)[count - 1]


def spare(groups: Sequence[Group], failed: Iterable[NodeId]) -> int:
    """Return how many more members may fail, whichever they are, so that a quorum is still left. Negative if too many have failed
    already."""
    down = set(failed)
    found = []
    for group in groups:
        left = Counter(member for member in group if member not in down)
        votes = left.total() - majority(group)
        count = votes if votes < 0 else 0
        for _, lost in left.most_common():  # the worst case: those with the most votes fail first
            votes -= lost
            if votes < 0:
                break
            count += 1
        found.append(count)
    return min(found)
