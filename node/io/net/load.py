"""Measures how busy a node's main loop is, and how fast it works. Peers need both to tell a busy node from a slow one
(`consensus.core.WeighsLoad`)."""

import time
from collections import deque
from collections.abc import Callable
from typing import Final

SHORTEST_BREAK_S: Final = 0.0002
"""A wait for sockets that is shorter than this has found work at once."""
SAMPLES: Final = 9
"""Each figure is the median of this many samples."""


def time_fixed_work() -> float:
    """Return the seconds that a small, fixed piece of work takes. It shows a processor that has lowered its clock rate."""
    attempts = []
    for _ in range(3):  # the first finds the caches cold, and any may be interrupted
        began = time.perf_counter()
        sum(range(500))  # built-in functions, so that it makes no difference whether the node is compiled
        attempts.append(time.perf_counter() - began)
    return min(attempts)


class LoadMeter:
    """Watches the waits of one main loop. Times are in seconds."""

    def __init__(
        self, cpu_time: Callable[[], float] = time.process_time, fixed_work: Callable[[], float] = time_fixed_work
    ) -> None:
        self._cpu_time, self._fixed_work = cpu_time, fixed_work
        self._cpu_used = cpu_time()
        self._woke_at: float | None = None
        self._longest = 0.0  # the longest stretch of work since the last sample
        self._sampled_at: float | None = None
        self._idle = 0.0  # the sum of the waits since then
        self._stretches: deque[float] = deque(maxlen=SAMPLES)
        self._paces: deque[float] = deque(maxlen=SAMPLES)

    def waited(self, began: float, ended: float) -> None:
        """Note that the loop had nothing to do for at least `SHORTEST_BREAK_S`."""
        if self._woke_at is not None and began - self._woke_at > self._longest:
            self._longest = began - self._woke_at
        self._woke_at = ended
        self._idle += ended - began

    def sample(self, now: float) -> tuple[int, int]:
        """Take a sample, and return the arguments of `WeighsLoad.set_load`. Call it at regular intervals."""
        cpu_used = self._cpu_time()
        at_work = 0.0 if self._sampled_at is None else now - self._sampled_at - self._idle
        # The loop is also at work while it is kept from its processor. Other threads of the process count as its own work.
        slowdown = max(at_work / max(cpu_used - self._cpu_used, SHORTEST_BREAK_S), 1.0)
        self._paces.append(self._fixed_work() * slowdown)
        self._stretches.append(at_work if self._woke_at is None else max(self._longest, now - self._woke_at))
        self._sampled_at, self._cpu_used, self._longest, self._idle = now, cpu_used, 0.0, 0.0
        return round(_median(self._stretches) * 1e6), round(_median(self._paces) * 1e9)


def _median(samples: deque[float]) -> float:
    return sorted(samples)[len(samples) // 2]
