"""Chooses the alarms that a drill prints: the first of each incident, and those that name its cause.
All alarms are in metrics.jsonl and in the report."""

from collections.abc import Sequence
from typing import Final

from node.io.monitoring.alarms import Alarm

UNREACHABLE: Final = "NodeUnreachable"
BEHIND: Final = ("StateGrowsOld", "StateIsStale")
"""Alarms that a node may raise while it catches up."""
CATCH_UP_US: Final = 3_000_000
"""For this long after a node has returned, these belong to the incident that took it away."""
AGREEMENT_US: Final = 10_000_000
"""All nodes raise an alarm of the whole cluster within this time, and one of them is enough."""


class ShownAlarms:
    """Remembers when nodes have returned, and when the whole cluster was called slow."""

    def __init__(self) -> None:
        self._returned_us: dict[str, int] = {}
        self._quiet_until_us: dict[str, int] = {}

    def choose(self, node: str, changes: Sequence[tuple[Alarm, bool]], active: int, now_us: int) -> Alarm | None:
        """Return the alarm to print, if any. `changes`: its alarms that were raised or cleared. `active`: how many alarms
        are raised now, on all nodes."""
        if any(alarm.name == UNREACHABLE and not raised for alarm, raised in changes):
            self._returned_us[node] = now_us
        new = [alarm for alarm, raised in changes if raised]
        if culprit := next((alarm for alarm in new if alarm.blames_members), None):
            return culprit
        for alarm in new:
            if alarm.is_of_whole_cluster and now_us >= self._quiet_until_us.get(alarm.name, 0):
                self._quiet_until_us[alarm.name] = now_us + AGREEMENT_US
                return alarm
        if len(new) < active:  # an older one is still active
            return None
        if node in self._returned_us and now_us - self._returned_us[node] < CATCH_UP_US:
            new = [alarm for alarm in new if alarm.name not in BEHIND]
        return new[0] if new else None
