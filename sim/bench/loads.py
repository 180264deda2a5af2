"""Loads: when operations start, and how their latency is recorded. This module reads no clock and does no I/O.

One definition of latency holds for all systems and loads: the time from an operation's intended start until its acknowledgement
has arrived at the client. In a closed loop an operation is meant to start when the acknowledgement of an earlier one arrives. In
an open loop it is meant to start at its time in a fixed schedule. If the client or the system is late, the delay counts, so
there is no coordinated omission.
"""

from array import array
from collections import Counter
from dataclasses import dataclass
from math import inf
from typing import Final

from node.wording import counted

LATENCY: Final = "Latency is the time from the intended start of an operation until its acknowledgement arrived at the client."
WRITE: Final = "write"
READ: Final = "read"
MANY: Final = 4096
"""Default of `Load.bundle`, the maximum number of updates that a client signs together."""


@dataclass(frozen=True, slots=True)
class Load:
    """One load: a closed loop with `in_flight` operations, or an open loop with `rate` operations a second."""

    in_flight: int = 0
    rate: float = 0.0
    operation: str = WRITE
    """`WRITE`, or `READ` for a linearizable read."""
    bundle: int = MANY
    """BFT only: maximum number of updates that the client signs together, with one signature."""
    dark: bool = False
    """Whether one node is stopped during the load. Its connections stay open."""
    failover: bool = False
    """Whether the leader is killed in the middle of the measured time. It stays dead."""
    batch: int = 1
    """Competitors in a closed loop only: updates in one request. As many whole requests are in flight as `in_flight` allows. The
    load's words do not name the batch, so that it is compared with the same load on our nodes, which batch by themselves."""

    def __str__(self) -> str:
        noun = "update" if self.operation == WRITE else "linearizable read"
        text = f"{self.rate:,g} {noun}s/s" if self.rate else f"{counted(self.in_flight, noun)} in flight"
        if self.bundle != MANY:
            text += f", {self.bundle:,} per signature"
        text += ", one node stopped" if self.dark else ""
        return text + (", leader killed" if self.failover else "")


class LoadRecorder:
    """Tells a client when to start operations, and records their latencies. All times are in seconds, from any one clock.

    A batch (`Load.batch`) is started and finished as one operation, but `acknowledged` and `errors` count each of its updates."""

    def __init__(self, load: Load, began: float, warm_up: float, seconds: float) -> None:
        """`began`: when the load begins. The first `warm_up` seconds are not measured, the next `seconds` are. If both are 0, a
        closed loop starts only its first `in_flight` operations."""
        self.load = load
        self.measure_from = began + warm_up
        self.end = self.measure_from + seconds
        self.latencies = array("d")
        """Latencies of the operations that were meant to start in the measured time, whenever they were acknowledged."""
        self.acknowledged = 0
        """Operations that were acknowledged in the measured time."""
        self.errors: Counter[str] = Counter()
        self.open = 0
        """Operations that were started and not finished."""
        self.late = array("d")
        """Open loop: for each operation of the measured time, the delay from its intended start until the client started it."""
        self._gap = 0.0
        self._last = self.measure_from
        self._began = began
        self._started = 0
        self._over = False

    @property
    def next_at(self) -> float:
        """When `due` has to be called next. Infinite for a closed loop, and if all operations of the schedule were started."""
        if not self.load.rate:
            return inf
        at = self._began + self._started / self.load.rate
        return at if at < self.end else inf

    @property
    def gap_is_open(self) -> bool:
        """Whether the longest gap had not ended when the measured time did."""
        return self.end - self._last > self._gap

    @property
    def longest_gap(self) -> float:
        """The longest time without an acknowledgement within the measured time."""
        return max(self._gap, self.end - self._last)

    def due(self, now: float) -> list[float]:
        """Returns the intended start times of the operations to start now. Call it once for a closed loop."""
        if not self.load.rate:
            times = [now] * (self.load.in_flight // self.load.batch)
        else:
            until = min(now, self.end)
            count = int((until - self._began) * self.load.rate) + 1
            times = [self._began + number / self.load.rate for number in range(self._started, count)]
            times = [at for at in times if at < self.end]
            self.late.extend([now - at for at in times if at >= self.measure_from])
        self._started += len(times)
        self.open += len(times)
        return times

    def finish(self, intended: float, now: float, error: str = "") -> bool:
        """Record an operation's acknowledgement or error. Returns whether the client must start the next one at once, with `now`
        as its intended start."""
        if self._over:
            return False
        if error:
            self.errors[error] += self.load.batch
        else:
            if self.measure_from <= now < self.end:
                self.acknowledged += self.load.batch
                if now - self._last > self._gap:
                    self._gap = now - self._last
                self._last = now
            if self.measure_from <= intended < self.end:
                self.latencies.append(now - intended)
        if now < self.end and not self.load.rate:
            return True
        self.open -= 1
        return False

    def refuse(self, error: str) -> None:
        """Record that an operation could not be started."""
        self.errors[error] += self.load.batch
        self.open -= 1

    def give_up(self) -> None:
        """Count the operations that are still open as errors, and ignore what happens to them later."""
        if self.open:
            self.errors["no answer"] += self.open * self.load.batch
        self._over = True


@dataclass(slots=True)
class Usage:
    """CPU time used during a load, in cores (1.0 is one core all the time)."""

    client: float
    servers: tuple[float, ...]
    """One per process."""
    idle: float
    """Cores of the machine that had nothing to do."""
    kernel: float = 0.0
    """The kernel's own threads. They finish the syncs of the load, and no process is charged for that."""

    def others(self, cores: int) -> float:
        """Returns the cores that other programs used, on a machine with this many."""
        return max(0.0, cores - self.idle - self.kernel - self.client - sum(self.servers))


BUSY: Final = 0.9
"""A process that uses more than this share of the cores that it can use is a bottleneck."""
LATE_S: Final = 0.005
"""A client that starts operations this many seconds behind its schedule is a bottleneck, too."""


def why_void(usage: Usage, cores_per_server: int, late_p99: float = 0.0) -> str:
    """Returns why the load client was the bottleneck, or an empty text if it was not. If it was, the figures say nothing about
    the system.

    `cores_per_server`: how many cores one server process can use. `late_p99`: 99th percentile of the client's delay behind its
    schedule, in seconds."""
    slack = usage.idle > 0.1 and all(cores < BUSY * cores_per_server for cores in usage.servers)
    if not slack:
        return ""
    if usage.client > BUSY:
        return f"the load client used {usage.client:.0%} of a core while the servers had slack"
    if late_p99 > LATE_S:
        return f"the load client fell {late_p99 * 1000:.0f} ms behind its schedule while the servers had slack"
    return ""
