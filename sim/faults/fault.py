"""`Fault`: one fault of a simulated run. A schedule is a list of faults. It can be saved as JSON and edited by hand."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from sim.json_checks import read_json, shown

MOST_NUMBER: Final = 1 << 62
"""Highest allowed value of `Fault.number`."""

Params = dict[str, Any]


class FaultError(ValueError):
    """The kind of fault does not exist, or a parameter is invalid."""


@dataclass(slots=True, frozen=True)
class Topology:
    """The cluster for which a fault's parameters are drawn."""

    nodes: Sequence[str]
    places: Sequence[str]
    """Places where power can be cut, such as `site/A` (see `sim.virtual.power`). The one that supplies all nodes comes first."""
    damageable: Sequence[str]
    """Nodes whose disks may be damaged permanently. They are a minority, unless a run deliberately damages more nodes than the
    protocol tolerates."""
    liars: Sequence[str] = ()
    """Nodes of `damageable` that may be Byzantine, if the protocol tolerates Byzantine nodes. They count as damaged."""


@dataclass(slots=True, frozen=True)
class Fault:
    """One fault of a schedule. `kind`: a name in `sim.virtual.faults.catalogue`. `at`, `until`: begin and end in virtual
    microseconds from the start of the run; equal for a fault that takes no time. `params`: the parameters that this kind of fault
    needs, as JSON values. They are fixed when the schedule is made. For random choices during the run, each fault has a random
    number generator of its own, which depends on its number."""

    number: int
    """Identifies the fault. It stays the same when other faults are removed from the schedule, so this fault then still makes the
    same random choices."""
    kind: str
    at: int
    until: int
    params: Params = field(default_factory=dict)

    def __str__(self) -> str:
        words = " ".join(f"{key}={_as_text(value)}" for key, value in self.params.items())
        return f"#{self.number} {self.kind} {self.at / 1e6:.3f}-{self.until / 1e6:.3f} s {words}".rstrip()


def label(fault: Fault) -> str:
    """Returns the label under which a fault is counted: its kind, with its variant or the shape of a partition if it has one."""
    variant = fault.params.get("shape") or fault.params.get("variant")
    return f"{fault.kind} {variant}" if variant else fault.kind


def _as_text(value: Any) -> str:
    return ",".join(map(_as_text, value)) if isinstance(value, list) else str(value)


class ScheduleError(ValueError):
    """A schedule is invalid. The text says where and why."""


def encode(schedule: Sequence[Fault]) -> list[dict[str, Any]]:
    """Returns the schedule as plain data for JSON."""
    return [{"number": f.number, "kind": f.kind, "at": f.at, "until": f.until, "params": dict(f.params)} for f in schedule]


def decode(rows: Any, where: str = "schedule") -> list[Fault]:
    """Convert what `encode` returned, possibly edited by hand, to faults. `where`: the beginning of error texts. Raises
    ScheduleError."""
    if not isinstance(rows, list):
        raise ScheduleError(f"{where}: expected a list of faults")
    faults = []
    for place, row in enumerate(rows):
        here = f"{where}[{place}]"
        if not isinstance(row, dict):
            raise ScheduleError(f"{here}: expected an object with number, kind, at, until, params")
        unknown = sorted(set(row) - {"number", "kind", "at", "until", "params"})
        if unknown:
            raise ScheduleError(f"{here}: unknown key {shown(unknown[0])}")
        at, until = row.get("at"), row.get("until", row.get("at"))
        number, kind, params = row.get("number", place), row.get("kind"), row.get("params", {})
        if type(at) is not int or type(until) is not int or not 0 <= at <= until:
            raise ScheduleError(
                f"{here}: at and until must be microseconds with 0 <= at <= until, not {shown(at)} and {shown(until)}"
            )
        if type(number) is not int or type(kind) is not str or not isinstance(params, dict):
            raise ScheduleError(f"{here}: number is an integer, kind is a text, params is an object")
        faults.append(Fault(number, kind, at, until, params))
    seen: set[int] = set()
    for place, fault in enumerate(faults):
        if fault.number in seen:
            raise ScheduleError(f"{where}[{place}]: two faults have the same number, {shown(fault.number)}")
        seen.add(fault.number)
    return faults


def loads(text: str, where: str = "schedule") -> list[Fault]:
    """Read a schedule from JSON text. `where`: the beginning of error texts. Raises ScheduleError."""
    try:
        return decode(read_json(text), where)
    except ScheduleError:
        raise
    except ValueError as error:
        raise ScheduleError(f"{where}: the JSON cannot be read: {error}") from None
