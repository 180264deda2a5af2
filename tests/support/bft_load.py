"""Bare BFT cores under a load of writes, on virtual time, with instant disks and a fixed delay for every message."""

import heapq
import random
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from statistics import median
from typing import Any

from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.timing import Timing
from consensus.core import EntryKind, Out
from sim.faults.byzantine.keys import Notary

NODE = Timing(linger=20_000, deferred_bytes=4096)
"""The timing of a real node."""


class LoadedCores:
    """One core for each of `timings`. Times in microseconds. A write ends when the node that took it has committed it."""

    def __init__(self, timings: Sequence[Timing] = (NODE,) * 4, delay: int = 1000) -> None:
        self.names = [f"n{number + 1}" for number in range(len(timings))]
        self.now = 0
        self.latencies: list[int] = []
        self._delay = delay
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._numbers = count()
        self._open: dict[tuple[str, bytes], tuple[int, Callable[[], None]]] = {}
        committee, notary = Committee.usual("load", 1, self.names, domains=self.names), Notary(tuple(self.names))
        self.cores = {
            name: BftCore(name, committee, notary.keyring(name), random.Random(name), timing)
            for name, timing in zip(self.names, timings, strict=True)
        }
        self._outs = {name: Out() for name in self.names}
        for name, core in self.cores.items():
            core.recover([], None)
            self._call(name, "start")

    def _after(self, delay: int, action: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self.now + delay, next(self._numbers), action))

    def _call(self, name: str, method: str, *values: Any) -> None:
        core, out = self.cores[name], self._outs[name]
        getattr(core, method)(*values, self.now, out)
        wrote = bool(out.records)
        for messages, delay in ((out.now, self._delay), (out.wait, self._delay + self._until_durable(name, wrote))):
            for receiver, message in messages:
                self._after(delay, partial(self._call, receiver, "receive", name, message))
        for entry in out.committed:
            if (write := self._open.pop((name, entry[17:]), None)) is not None:
                self.latencies.append(self.now - write[0])
                write[1]()
        out.clear()
        if wrote:
            self._call(name, "persisted", out.ticket)

    def _until_durable(self, name: str, wrote: bool) -> int:
        return 0

    def _write(self, name: str, size: int, then: Callable[[], None] = lambda: None) -> None:
        payload = (b"%d" % next(self._numbers)).ljust(size)
        self._open[name, payload] = (self.now, then)
        self._call(name, "propose", [(int(EntryKind.BLOCK), payload)])

    def stream(self, gap: Callable[[], int], nodes: int = 1, size: int = 0) -> LoadedCores:
        """Add an open loop: writes arrive at the first `nodes` nodes in turn, whether or not earlier ones have ended."""

        def write(number: int) -> None:
            self._write(self.names[number % nodes], size)
            self._after(gap(), partial(write, number + 1))

        self._after(0, partial(write, 0))
        return self

    def clients(self, clients: int, think: int = 2000) -> LoadedCores:
        """Add a closed loop: each client's next write arrives `think` after its last one has ended."""

        def write(name: str) -> None:
            self._write(name, 0, partial(self._after, think, partial(write, name)))

        for number in range(clients):
            self._after(1700 * number, partial(write, self.names[number % len(self.names)]))
        return self

    def run(self, duration: int) -> tuple[int, int, float]:
        """Returns the blocks and the writes that were committed in this time, and the median latency of the writes."""
        end, tree = self.now + duration, self.cores[self.names[0]].tree
        height, self.latencies = tree.committed.block.height, []
        self._run_until(end)
        return tree.committed.block.height - height, len(self.latencies), median(self.latencies)

    def _next_timer(self) -> tuple[int, str]:
        return min((core.deadline, name) for name, core in self.cores.items())

    def _run_until(self, end: int) -> None:
        while self.now < end:
            due, name = self._next_timer()
            if self._events and self._events[0][0] <= due:
                self.now, _, action = heapq.heappop(self._events)
                action()
            else:
                self.now = max(self.now, due)
                self._call(name, "timeout")
