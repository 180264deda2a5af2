"""Which members have failed as far as one node knows, and which further failures would stop writes."""

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass

from consensus import quorum
from consensus.core import CoreView, NodeId
from node.replica.status import SILENT_US, SLOW_SILENT_US


@dataclass(slots=True, frozen=True, kw_only=True)
class Tolerance:
    """`node.replica.status.StatusFields` explains the fields."""

    heard: list[NodeId]
    """Other members that should send regularly and do."""
    silent: list[NodeId]
    slow: Sequence[NodeId] = ()
    behind: Sequence[NodeId] = ()
    failed: list[NodeId] | None = None
    spare: int | None = None
    critical_domains: list[str] | None = None
    newly_critical_domains: list[str] | None = None


def with_leader(
    view: CoreView, now: int, is_behind: Mapping[NodeId, bool | None], slow: Sequence[NodeId] = (), election_us: int = 0
) -> Tolerance:
    """Judge a cluster in which the leader exchanges heartbeats with each member. Only the leader can count the failures.
    `is_behind`: see `node.replica.lag.LagWatch.look`. `election_us`: the configured time-out, for a core that does not tell its
    present one."""
    timeout_us = max(election_us, view.timeout)
    if 0 < election_us < view.timeout:
        timeout_us += SILENT_US  # links that have just stood still may do so again, and that must not make the alarms flap
    silent = []
    for peer, heard_at in view.heard.items():
        allowed_us = SLOW_SILENT_US if peer in slow or view.node in slow else SILENT_US
        if now - heard_at > max(allowed_us, timeout_us):
            silent.append(peer)
    heard = [peer for peer in view.heard if peer not in silent]
    if not view.match_index:
        return Tolerance(heard=heard, silent=silent, slow=slow)

    is_behind = {voter: voter in view.rejoining or is_behind[voter] for voter in is_behind}
    behind = [voter for voter in is_behind if is_behind[voter] and voter not in silent]
    if any(is_behind[voter] is None and voter not in silent for voter in is_behind):
        # To count such a voter might be wrong, and not to count it would raise an alarm at each change of the leader.
        return Tolerance(heard=heard, silent=silent, slow=slow, behind=behind, failed=silent)
    groups = view.quorums or (view.members,)
    critical, newly_critical = _critical_domains(view.domains, silent + behind, lambda running: can_commit(view, running))
    return Tolerance(
        heard=heard,
        silent=silent,
        slow=slow,
        behind=behind,
        failed=silent,
        spare=_spare(view, groups, silent + behind),
        critical_domains=critical,
        newly_critical_domains=newly_critical,
    )


def of_committee(
    view: CoreView, absent: list[NodeId] | None, quorum_size: int, domains: Mapping[NodeId, str], slow: Sequence[NodeId] = ()
) -> Tolerance:
    """Judge a cluster in which every member watches all others. `absent`: see `consensus.core.TakesAttendance`. `slow`: those
    of them that are only slow, and still count for a quorum."""
    if absent is None:
        return Tolerance(heard=[], silent=[], slow=slow)
    absent = [member for member in absent if member not in slow]
    peers = [member for member in view.members if member != view.node]
    critical, newly_critical = _critical_domains(domains, absent, lambda running: len(running) >= quorum_size)
    spare = len(view.members) - len(absent) - quorum_size
    if view.facts.get("handover_hangs"):
        spare = min(spare, -1)  # the members still vote, but writes have stopped
    return Tolerance(
        heard=[peer for peer in peers if peer not in absent],
        silent=[peer for peer in peers if peer in absent],
        slow=slow,
        failed=absent,
        spare=spare,
        critical_domains=critical,
        newly_critical_domains=newly_critical,
    )


def can_commit(view: CoreView, voters: Sequence[NodeId]) -> bool:
    """Return whether these voters are a quorum, in as many power domains as a commit needs. `view`: that of a Raft leader."""
    covered = {view.domains[voter] for voter in voters}
    return quorum.is_quorum(view.quorums or (view.members,), voters) and len(covered) >= view.commit_domains


def _spare(view: CoreView, groups: Sequence[quorum.Group], failed: Collection[NodeId]) -> int:
    """Return how many more voters may fail, so that a quorum is left in as many power domains as a commit needs."""
    spare = quorum.spare(groups, failed)
    if view.commit_domains <= 1:
        return spare
    running = Counter(domain for member, domain in view.domains.items() if member not in failed)
    # The worst case: the domains with the fewest running voters fail first.
    fatal = sorted(running.values())[: max(len(running) - view.commit_domains + 1, 0)]
    return min(spare, sum(fatal) - 1)


def _critical_domains(
    domains: Mapping[NodeId, str], failed: Collection[NodeId], can_write: Callable[[Sequence[NodeId]], bool]
) -> tuple[list[str] | None, list[str] | None]:
    """Return the domains without which nothing can be written, and those of them that the cluster could lose if no member had
    failed. Both are None if the domains are not known. `domains`: voter -> its power domain."""
    if not domains:
        return None, None
    critical, newly_critical = [], []
    for domain in sorted(set(domains.values())):
        elsewhere = [member for member in domains if domains[member] != domain]
        if not can_write([member for member in elsewhere if member not in failed]):
            critical.append(domain)
            if can_write(elsewhere):
                newly_critical.append(domain)
    return critical, newly_critical
