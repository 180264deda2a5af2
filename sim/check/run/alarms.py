"""Compares the alarms that nodes raised during a run with its disturbances (power cuts and faults). Finds disturbances without an
alarm, false alarms, and how long before the first affected user the first alarm was raised."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from sim.check.delay import is_in_time
from sim.check.history import Operation
from sim.check.verdict import AlarmsJson

AFTERMATH_US: Final = 10_000_000
"""An alarm up to this many microseconds after the end of a disturbance may still belong to it: nodes restart and catch up."""


@dataclass(slots=True, frozen=True)
class RaisedAlarm:
    """An alarm that a node raised."""

    at: int
    node: str
    name: str


@dataclass(slots=True)
class Warnings:
    """Summary of the alarms of a run. Times are microseconds of the run."""

    raised: int = 0
    first: RaisedAlarm | None = None
    """First alarm for a disturbance. If several disturbances have alarms, the one for the earliest disturbance."""
    affected: int | None = None
    """The earliest time at which a request passed its deadline without an answer; None if all were answered in time."""
    missed: list[str] = field(default_factory=list)
    """Disturbances without an alarm."""
    false: list[RaisedAlarm] = field(default_factory=list)
    """Alarms that belong to no disturbance."""
    begin_us: int = 0
    """When the load began. On real processes, the times are those of the machine's clock, which mean nothing to a reader."""

    @property
    def lead_us(self) -> int | None:
        """Time from the first alarm to the first affected user. Negative if the user came first; None without an alarm or
        such a user."""
        return None if self.first is None or self.affected is None else self.affected - self.first.at


def warnings(
    rows: Iterable[dict[str, Any]],
    operations: Sequence[Operation],
    disturbed: Sequence[tuple[str, int, int]],
    timeout_us: int,
    begin_us: int,
    end_us: int,
) -> Warnings:
    """Compare the alarms with the disturbances.

    `rows`: the rows of metrics.jsonl. `disturbed`: (description, begin, end) of each disturbance; the time on battery
    power before a cut belongs to that cut. `timeout_us`: how long users wait for an answer. `begin_us`, `end_us`: the time of
    the load. Requests whose deadline lies after `end_us` are ignored.
    """
    raised = [RaisedAlarm(row["t"], row["node"], row["alarm"]) for row in rows if row.get("event") == "alarm" and row["raised"]]
    found = Warnings(len(raised), begin_us=begin_us)
    gave_up = [
        operation.invoke + timeout_us
        for operation in operations
        if operation.op == "query"
        and begin_us <= operation.invoke <= end_us - timeout_us
        and not is_in_time(operation, timeout_us)
    ]
    found.affected = min(gave_up, default=None)
    for what, begin, end in disturbed:
        about = [alarm for alarm in raised if begin <= alarm.at <= end + AFTERMATH_US]
        if not about:
            found.missed.append(what)
        elif found.first is None:
            found.first = about[0]
    found.false = [alarm for alarm in raised if not any(begin <= alarm.at <= end + AFTERMATH_US for _, begin, end in disturbed)]
    return found


def as_json(found: Warnings) -> AlarmsJson:
    """Return the summary as plain data for verdict.json."""
    return {
        "raised": found.raised,
        "first": None if found.first is None else f"{found.first.name} ({found.first.node})",
        "first_us": None if found.first is None else found.first.at,
        "affected_us": found.affected,
        "lead_ms": None if found.lead_us is None else round(found.lead_us / 1000),
        "users_affected": found.affected is not None,
        "missed": found.missed,
        "false": [
            f"{alarm.name} ({alarm.node}) after {(alarm.at - found.begin_us) / 1e6:.1f} s of load" for alarm in found.false
        ],
    }
