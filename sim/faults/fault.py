"""`Fault`: one fault of a simulated run. A schedule is a list of faults. It can be saved as JSON and edited by hand."""

from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from typing import Annotated, Any, Final

from node.io.documents import parse_json
from node.io.schema import Reader, Whole, shown
from node.plain import make_fields_plain

MAX_US: Final = 10**10
"""The longest time in the plan of a simulated run, in microseconds: almost three hours."""
MAX_NUMBER: Final = 1 << 62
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
    strategies: Sequence[str] = ()
    """The names of the strategies that a Byzantine node can have. Empty: those against the built-in protocol."""


@dataclass(slots=True, frozen=True)
class Fault:
    """One fault of a schedule. `kind`: a name in `sim.virtual.faults.catalogue`. `at`, `until`: begin and end in virtual
    microseconds from the start of the run; equal for a fault that takes no time. `params`: the parameters that this kind of fault
    needs, as JSON values. They are fixed when the schedule is made. For random choices during the run, each fault has a random
    number generator of its own, which depends on its number."""

    number: Annotated[int, Whole(-MAX_NUMBER, MAX_NUMBER)]
    """Identifies the fault. It stays the same when other faults are removed from the schedule, so this fault then still makes the
    same random choices."""
    kind: str
    at: int
    until: int
    params: Params = field(default_factory=dict)

    def __post_init__(self) -> None:
        make_fields_plain(self)

    def __str__(self) -> str:
        text = " ".join(f"{key}={_as_text(value)}" for key, value in self.params.items())
        return f"#{self.number} {self.kind} {self.at / 1e6:.3f}-{self.until / 1e6:.3f} s {text}".rstrip()


def label(fault: Fault) -> str:
    """Returns the label under which a fault is counted: its kind, with its variant or the shape of a partition if it has one."""
    variant = fault.params.get("shape") or fault.params.get("variant")
    return f"{fault.kind} {variant}" if variant else fault.kind


def _as_text(value: Any) -> str:
    if isinstance(value, list) and value and isinstance(value[0], dict):
        return str(len(value))  # the attacks of the fault `aimed` would fill a page
    return ",".join(map(_as_text, value)) if isinstance(value, list) else str(value)


class ScheduleError(ValueError):
    """A schedule is invalid. The text says where and why."""


def encode(schedule: Sequence[Fault]) -> list[dict[str, Any]]:
    """Returns the schedule as plain data for JSON."""
    return [asdict(fault) for fault in schedule]


def decode(rows: Any, where: str = "schedule") -> list[Fault]:
    """Convert what `encode` returned, possibly edited by hand, to faults. `where`: the beginning of error texts. Raises
    ScheduleError."""
    reader = Reader(json=True)
    faults = read_schedule(rows, reader)
    if reader.problems:
        raise ScheduleError(f"{where}: {reader.summary()}")
    return list(faults)


def read_schedule(rows: Any, reader: Reader) -> tuple[Fault, ...]:
    """Convert the key `schedule` of a file. By default a fault's number is its position, and it takes no time. Returns no faults
    if `reader` has found a problem."""
    if isinstance(rows, list):
        rows = [
            {"number": place, "until": row.get("at", 0), **row} if isinstance(row, dict) else row
            for place, row in enumerate(rows)
        ]
    faults: tuple[Fault, ...] = reader.value(tuple[Fault, ...], rows, "schedule")
    if reader.problems:
        return ()
    seen: set[int] = set()
    for place, fault in enumerate(faults):
        if not 0 <= fault.at <= fault.until:
            times = f"{shown(fault.at)} and {shown(fault.until)}"
            reader.problem(f"schedule[{place}]", f"at and until must be microseconds with 0 <= at <= until, not {times}")
        if fault.number in seen:
            reader.problem(f"schedule[{place}]", f"two faults have the same number, {fault.number}")
        seen.add(fault.number)
    return faults


def loads(text: str, where: str = "schedule") -> list[Fault]:
    """Read a schedule from JSON text. `where`: the beginning of error texts. Raises ScheduleError."""
    try:
        rows = parse_json(text)
    except ValueError as error:
        raise ScheduleError(f"{where}: {error}") from None
    return decode(rows, where)
