"""Alarms: conditions that an operator should learn of.

Each alarm compares one metric of a node with a bound. Three programs use this list: drills, which report
how early each alarm was raised; `ridethrough cluster status`; and Prometheus, whose rules are generated from it
(docs/monitoring/alerts.yml).
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from node.io.monitoring.metrics import PREFIX, samples

UP: Final = "up"
"""The metric in which Prometheus records whether a node answers: 1 or 0."""
SURGE: Final = "ItemsSurge"
_COMPARE: Final[Mapping[str, Callable[[float, float], bool]]] = {"<": operator.lt, ">": operator.gt}


@dataclass(slots=True, frozen=True)
class Alarm:
    """An alarm is raised when the metric has been beyond the bound for `lasts_ms`, and cleared when it no longer is. If the
    metric has several values, one of them beyond the bound is enough."""

    name: str
    metric: str
    comparison: str
    """Which values are beyond `bound`: with `<` those below it, with `>` those above it."""
    bound: float
    lasts_ms: int
    urgent: bool
    """Whether somebody should be woken up for it."""
    means: str
    """What is wrong, for the operator."""
    todo: str
    """What the operator should do."""

    def holds(self, values: Sequence[float]) -> bool:
        """Whether any of the metric's values is beyond the bound."""
        compare = _COMPARE[self.comparison]
        return any(compare(value, self.bound) for value in values)

    @property
    def full_metric(self) -> str:
        """The metric's name at `/metrics`."""
        return self.metric if self.metric == UP else f"{PREFIX}_{self.metric}"


ALARMS: Final = (
    Alarm(
        "NodeUnreachable", UP, "<", 1, 0, True,
        "A node does not answer.",
        "Check the power and the network of its power domain. The cluster keeps working while a majority of the members runs.",
    ),
    Alarm(
        "OnBattery", "server_on_battery", ">", 0, 0, True,
        "A node runs on battery power. It will stop when the battery is empty.",
        "Check whether the generator has started. If not, move services that must not stop to another power domain.",
    ),
    Alarm(
        "MemberSilent", "server_silent_members", ">", 0, 0, True,
        "A node has stopped receiving messages from another member.",
        "If other nodes still receive messages from the member, check the network between the two. If not, check the member.",
    ),
    Alarm(
        "ClientsMissMember", "server_members_missed_by_clients", ">", 0, 5_000, True,
        "Clients cannot reach a member, although other nodes can.",
        "Check the network between the clients and that member, and its certificate.",
    ),
    Alarm(
        "NoSpareMember", "server_spare_members", "<", 1, 0, True,
        "If one more member fails, nothing can be written.",
        "Repair a failed member before you do any maintenance.",
    ),
    Alarm(
        "NoLeader", "server_has_leader", "<", 1, 500, True,
        "A node knows no leader. Nothing can be written. Queries are still answered, from a state that is no longer updated.",
        "Repair failed members until a majority runs.",
    ),
    Alarm(
        "StateGrowsOld", "server_state_age_seconds", ">", 0.75, 0, False,
        "A node could not confirm for a while that its state is up to date. Its answers will soon be marked as stale.",
        "Look for a slow leader, an overloaded node or a faulty network.",
    ),
    Alarm(
        "StateIsStale", "server_fresh", "<", 1, 2_000, True,
        "For some seconds, a node could not confirm that its state is up to date. Its answers are marked as stale.",
        "Look for failed members and network faults. If all nodes raise this alarm, nothing can be written.",
    ),
    Alarm(
        "DiskHangs", "server_storage_stalled", ">", 0, 0, True,
        "A disk has not finished a write for half a second or more.",
        "Replace the disk, or stop the node if it leads.",
    ),
    Alarm(
        "Diverged", "server_quarantined", ">", 0, 0, True,
        "A node's state differs from the majority's. It serves no requests until it has fetched a correct state.",
        "Look for faulty memory or a faulty disk. Keep a copy of the node's data folder.",
    ),
    Alarm(
        "DiskRolledBack", "server_rolled_back_from_index", ">", 0, 0, True,
        "A node was started on an older copy of its disk. It fetches what it lacks, and cannot lead until it has that.",
        "Find out what restored the copy: this can lose writes. When the node has caught up, restart it to clear the alarm.",
    ),
    Alarm(
        "CommittedEntriesLost", "server_conflict_index", ">", 0, 0, True,
        "The leader lacks committed entries of this node, because a voter ran on an older copy of its disk.",
        "Keep a copy of this node's data folder: it may have the only copy of acknowledged writes. Then replace the node.",
    ),
    Alarm(
        "DiskNearlyFull", "disk_scarce", ">", 0, 0, False,
        "A node will soon have no disk space for new log entries.",
        "Free disk space, or give the node a larger disk.",
    ),
    Alarm(
        SURGE, "model_surge_percent", ">", 30, 0, False,
        "Suddenly, many interactions go to items that hardly had any. The model learns to recommend them.",
        "Look at the most popular items. If the interactions are fake, stop their source, then roll back with reset.",
    ),
    Alarm(
        "CertificateEnds", "server_certificate_days_left", "<", 14, 0, False,
        "A certificate expires within two weeks.",
        "Run `ridethrough cluster certificates renew`.",
    ),
)  # fmt: skip


class Watch:
    """Tracks which alarms are raised, for several nodes."""

    def __init__(self, alarms: Sequence[Alarm] = ALARMS) -> None:
        self._alarms = alarms
        self._since: dict[tuple[str, str], int] = {}
        self.raised: dict[tuple[str, str], Alarm] = {}
        """The alarms that are raised now: (node, alarm's name) -> alarm."""

    def is_raised(self, name: str) -> bool:
        """Whether any node has raised the alarm with this name."""
        return any(alarm.name == name for alarm in self.raised.values())

    def look(self, node: str, status: Mapping[str, Any] | None, now: int) -> list[tuple[Alarm, bool]]:
        """Evaluate the alarms with a node's latest status (None: it does not answer). Returns the changes since the last call, as
        pairs of an alarm and whether it was raised (True) or cleared (False). `now` is in microseconds."""
        values = {} if status is None else samples(status)
        values[UP] = [float(status is not None)]
        changes = []
        for alarm in self._alarms:
            key = node, alarm.name
            if not alarm.holds(values.get(alarm.full_metric, ())):
                self._since.pop(key, None)
                if self.raised.pop(key, None):
                    changes.append((alarm, False))
            elif now - self._since.setdefault(key, now) >= alarm.lasts_ms * 1000 and key not in self.raised:
                self.raised[key] = alarm
                changes.append((alarm, True))
        return changes

    def forget(self, node: str) -> list[tuple[Alarm, bool]]:
        """Clear all alarms of a node that is not watched any more. Returns the changes, like `look`."""
        changes = []
        for alarm in self._alarms:
            self._since.pop((node, alarm.name), None)
            if self.raised.pop((node, alarm.name), None):
                changes.append((alarm, False))
        return changes
