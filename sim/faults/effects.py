"""What a world reports to a drill about the cuts and faults that it has carried out (`sim.drill.world`)."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

DirectionCounts = Mapping[str, str | int]
"""`sender`, `receiver` and the counts of one direction of a link."""


@dataclass(slots=True, frozen=True)
class CutEffects:
    """What a power cut did to the disks of its nodes. The defaults describe a cut that left them alone."""

    at_us: int
    between_write_and_fsync: bool = False
    """Whether a node had written data and was waiting for its sync."""
    unsynced_bytes_dropped: int | None = 0
    """None if a real file system has dropped them, which does not count them."""
    torn: int = 0
    """Number of nodes with a torn write."""


@dataclass(slots=True, frozen=True)
class LinkEffects:
    """What a fault on links has dropped and delayed. Each world counts in its own units, such as `dropped_bytes` or
    `delayed_messages`, and leaves out counts that are 0."""

    counts: Mapping[str, int]
    by_direction: Sequence[DirectionCounts]
    """Each direction that has any counts."""


@dataclass(slots=True, frozen=True)
class AttackEffects:
    """What a hostile client or a busy program has done."""

    counts: dict[str, int]
    """Kind of attack -> how often it reached a node."""
    cpu_s: float


@dataclass(slots=True, frozen=True)
class MemoryUse:
    """The resident memory of a node, in bytes."""

    now: int
    peak: int
    budget: int
    """How much its clients may make it use."""
