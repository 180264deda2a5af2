"""Bare BFT cores that are mostly idle, and whose power, links and disks a test controls."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from bft_load import NODE, LoadedCores

from consensus.bft.timing import Timing

SECOND = 1_000_000
RESTING = replace(NODE, on_demand_height=1, probation_from_start=1)
"""The timing of a real node."""
NEVER_RESTING = replace(RESTING, on_demand_height=0)


class IdleCores(LoadedCores):
    """`dark`: the members that do nothing. `write_times`: member -> how long its disk takes. `tamper`: (sender, receiver,
    message) -> what arrives instead, or None."""

    def __init__(self, timings: Sequence[Timing] = (RESTING,) * 4, delay: int = 1000) -> None:
        self.dark: set[str] = set()
        self.write_times: dict[str, int] = {}
        self.tamper: Callable[[str, str, Any], Any] = lambda sender, receiver, message: message
        self._durable_at: dict[str, int] = {}
        super().__init__(timings, delay)

    def _call(self, name: str, method: str, *values: Any) -> None:
        if name in self.dark:
            return
        if method == "persisted" and name in self.write_times:
            self._after(self.write_times[name], lambda: LoadedCores._call(self, name, method, *values))
        elif method != "receive":
            super()._call(name, method, *values)
        elif (message := self.tamper(values[0], name, values[1])) is not None:
            super()._call(name, method, values[0], message)

    def _until_durable(self, name: str, wrote: bool) -> int:
        if wrote:
            self._durable_at[name] = self.now + self.write_times.get(name, 0)
        return max(self._durable_at.get(name, 0) - self.now, 0)

    def _next_timer(self) -> tuple[int, str]:
        return min((core.deadline, name) for name, core in self.cores.items() if name not in self.dark)

    def wait(self, duration: int) -> int:
        """Returns the blocks that n1 has committed in this time."""
        tree = self.cores["n1"].tree
        height = tree.committed.block.height
        self._after(duration, lambda: None)
        self._run_until(self.now + duration)
        return tree.committed.block.height - height

    def write(self, name: str = "n1") -> int:
        """Returns the latency of one write."""
        self.latencies = []
        self._write(name, 0)
        until = self.now + 5 * SECOND
        while not self.latencies:
            assert self.now < until, "the write is not committed"
            self.wait(1000)
        return self.latencies[0]

    def tell(self, name: str, method: str, *values: Any) -> None:
        self._call(name, method, *values)

    def facts(self, name: str = "n1") -> dict[str, Any]:
        return self.cores[name].observe().facts
