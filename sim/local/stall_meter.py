"""Measures for how long the processes of a drill could not run. `sim.check.run.stalls` judges the samples.

A process that is suspended, blocked or computing does not wait for a CPU. So an outage of the nodes alone leaves no trace here.
What a kernel does not report counts as no stall.
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final

import trio

from sim.check.run.stalls import SAMPLE_US, STALLS_FILE, STANDSTILL_US, Sample
from sim.local.process import now_us

PROC: Final = Path("/proc")
SAMPLES_PER_SEARCH: Final = 10
"""New threads are looked for only this often, because that costs more than a sample."""
MAX_THREADS: Final = 256
"""Each watched thread takes a file descriptor. Further threads are left out."""
_STEAL_COLUMN: Final = 8
"""In a line of /proc/stat about a core."""


class RunQueueWaits:
    """How long some threads were ready to run and got no CPU. Linux counts that in the second field of their `schedstat`."""

    def __init__(self) -> None:
        self._files: dict[str, int] = {}
        """Folder of a thread in /proc -> descriptor of its `schedstat`."""
        self._waited_ns: dict[str, int] = {}

    def watch(self, threads: Iterable[str]) -> None:
        """Also watch these threads, from now on. They are given by their folders in /proc."""
        for thread in threads:
            if thread not in self._files and len(self._files) < MAX_THREADS:
                with contextlib.suppress(OSError):
                    self._files[thread] = os.open(f"{thread}/schedstat", os.O_RDONLY)
                    self._new_wait_ns(thread)

    def longest_us(self) -> int:
        """Return the most that one thread has waited since the last call."""
        return max(map(self._new_wait_ns, list(self._files)), default=0) // 1000

    def _new_wait_ns(self, thread: str) -> int:
        try:
            total_ns = int(os.pread(self._files[thread], 128, 0).split()[1])
        except (OSError, IndexError, ValueError):  # the thread has ended
            os.close(self._files.pop(thread))
            self._waited_ns.pop(thread, None)
            return 0
        before_ns = self._waited_ns.get(thread, total_ns)
        self._waited_ns[thread] = total_ns
        return max(0, total_ns - before_ns)

    def close(self) -> None:
        """Stop watching."""
        while self._files:
            os.close(self._files.popitem()[1])


class StallMeter:
    """Writes `stalls.jsonl`. It must run in the event loop of the drill's clients, whose delays it measures."""

    def __init__(self, parents: Callable[[], Iterable[int]], now: Callable[[], int] = now_us, proc: Path = PROC) -> None:
        """`parents` returns the ids of the processes whose descendants are the nodes."""
        self.stood_still_s = 0.0
        """Total length of the standstills of the event loop so far."""
        self._parents = parents
        self._now = now
        self._proc = proc
        self._nodes = RunQueueWaits()
        self._relay = RunQueueWaits()
        self._stolen_us: dict[bytes, int] = {}
        """Core -> its total at the last sample."""

    async def run(self, folder: Path) -> None:
        """Take samples until cancelled, and write them to the run's folder. Raises OSError."""
        with (
            (folder / STALLS_FILE).open("w", encoding="utf-8") as file,
            contextlib.closing(self._nodes),
            contextlib.closing(self._relay),
        ):
            due_us = self._now()
            while True:
                self._find_threads()
                for _ in range(SAMPLES_PER_SEARCH):
                    sample = self._sample(due_us)
                    file.write(json.dumps(sample._asdict(), separators=(",", ":")) + "\n")
                    # The next sample is due by the time of this one, so a stall in the middle of this code is seen too.
                    due_us = sample.t + SAMPLE_US
                    await trio.sleep(max(0, due_us - self._now()) / 1e6)

    def _sample(self, due_us: int) -> Sample:
        at_us = self._now()
        late_us = max(0, at_us - due_us)
        if late_us >= STANDSTILL_US:
            self.stood_still_s += late_us / 1e6
        return Sample(at_us, late_us, self._nodes.longest_us(), self._relay.longest_us(), self._longest_steal_us())

    def _find_threads(self) -> None:
        for parent in self._parents():
            threads = self._threads_of(parent)
            self._relay.watch(threads)
            self._nodes.watch(self._threads_below(threads))

    def _threads_of(self, pid: int) -> list[str]:
        tasks = f"{self._proc}/{pid}/task"
        try:
            return [f"{tasks}/{thread}" for thread in os.listdir(tasks)]
        except OSError:
            return []

    def _threads_below(self, threads: Iterable[str]) -> Iterator[str]:
        """Yield the threads of all processes that descend from these threads."""
        for thread in threads:
            for child in _read(f"{thread}/children").split():
                found = self._threads_of(int(child))
                yield from found
                yield from self._threads_below(found)

    def _longest_steal_us(self) -> int:
        longest_us = 0
        tick_us = 1_000_000 // os.sysconf("SC_CLK_TCK")
        for line in _read(f"{self._proc}/stat").splitlines()[1:]:  # the first line has the sum of all cores
            if not line.startswith(b"cpu"):
                break
            columns = line.split()
            core, total_us = columns[0], int(columns[_STEAL_COLUMN]) * tick_us
            longest_us = max(longest_us, total_us - self._stolen_us.get(core, total_us))
            self._stolen_us[core] = total_us
        return longest_us


def _read(path: str) -> bytes:
    """Return the content of a file in /proc, or nothing if it is gone."""
    try:
        with open(path, "rb", buffering=0) as file:
            return file.read()
    except OSError:
        return b""
