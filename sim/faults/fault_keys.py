"""The keys that only some kinds of [[faults]] have, such as the length of a delay. Each kind lists its own in the catalogue."""

from dataclasses import dataclass, fields
from typing import Annotated, Any, Final

from node.io.schema import Number, Whole, one_of

TRUNCATE: Final = "truncate"


@dataclass(slots=True, frozen=True, kw_only=True)
class FaultKeys:
    """What a world needs to know of a fault, besides its kind and its target. `sim.scenario.tables.ScenarioFault` adds the
    rest of a table. A key that is left out is zero or empty."""

    delay_ms: Annotated[float, Number(0, 60_000)] = 0.0
    """How much later data arrives, or how much longer a sync takes."""
    jitter_ms: Annotated[float, Number(0, 60_000)] = 0.0
    """The upper limit of a random additional delay, which is drawn for each piece of data."""
    rise_s: Annotated[float, Number(0, 3_600)] = 0.0
    """The delay grows evenly from 0 to `delay_ms` in this time."""
    kbytes_per_s: Annotated[float, Number(0, 1_000_000_000)] = 0.0
    """Thousands of bytes per second in each direction."""
    share: Annotated[float, Number(0, 0.95)] = 0.0
    """The share of its CPU time that a throttled process loses, or the share of packets that a link loses."""
    members: tuple[str, ...] = ()
    """The nodes that will be the members of the cluster."""
    users: Annotated[int, Whole(0, 100_000)] = 0
    """The number of fake users."""
    rollback: str = ""
    """`reset` (the default) also resets the learning model and popularity; `plain` does not."""
    variant: Annotated[str, one_of("", "flip", TRUNCATE)] = ""
    """`flip` (the default) changes a bit. `truncate` cuts off the end of a file, and needs another program."""
    files: str = ""
    """A pattern such as `*.wal` for the paths of another program's files, from which one is chosen."""

    @property
    def bytes_per_s(self) -> int:
        """The limit of a rate. Only a partition stops all data, so it is at least 1."""
        return max(1, int(self.kbytes_per_s * 1000))

    @property
    def sync_delay_us(self) -> int:
        """How much longer a sync takes on a slow disk. It is at least 1, because disks take 0 for the end of the fault."""
        return max(1, int(self.delay_ms * 1000))

    def given_keys(self) -> dict[str, Any]:
        """Returns the keys of this class that differ from their defaults, as they travel in requests and events."""
        return {key.name: getattr(self, key.name) for key in fields(FaultKeys) if getattr(self, key.name) != key.default}
