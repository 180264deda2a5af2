"""Measures for how long the processes of a drill could not run, and who used the CPU. `sim.check.run.stalls` judges the samples.

A process that is suspended, blocked or computing does not wait for a CPU. So an outage of the nodes alone leaves no trace here.
What a kernel does not report counts as no stall.
"""

import contextlib
import json
import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

import trio

from node.io import private_files
from sim.check.run.stalls import SAMPLE_US, STALLS_FILE, STANDSTILL_US, Sample
from sim.local.process import now_us

PROC: Final = Path("/proc")
SAMPLES_PER_SEARCH: Final = 10
"""New threads are looked for only this often, because that costs more than a sample."""
MAX_THREADS: Final = 256
"""Each watched thread takes a file descriptor. Further threads are left out."""
_IDLE_COLUMN, _DISK_WAIT_COLUMN, _STEAL_COLUMN = 4, 5, 8
"""In a line of /proc/stat about a core."""


class Usage(NamedTuple):
    """What some threads have done since they were last asked."""

    longest_wait_us: int
    """The most that one of them was ready to run and got no CPU."""
    cpu_us: int
    """How long they ran, all together."""


class Threads:
    """How long some threads ran, and how long they waited for a CPU. These are the first two fields of their `schedstat`."""

    def __init__(self) -> None:
        self._files: dict[str, int] = {}
        """Folder of a thread in /proc -> descriptor of its `schedstat`."""
        self._totals_ns: dict[str, tuple[int, int]] = {}
        """Folder of a thread -> how long it had run and waited when it was last asked."""

    def watch(self, threads: Iterable[str], are_new: bool = False) -> None:
        """Also watch these threads, from now on. They are given by their folders in /proc. `are_new`: those that are not
        watched yet began a moment ago, so the CPU time that they have used so far counts, too."""
        for thread in threads:
            if thread not in self._files and len(self._files) < MAX_THREADS:
                with contextlib.suppress(OSError):
                    self._files[thread] = os.open(f"{thread}/schedstat", os.O_RDONLY)
                    self._growth_ns(thread)
                if are_new and thread in self._totals_ns:
                    _, waited_ns = self._totals_ns[thread]
                    self._totals_ns[thread] = 0, waited_ns

    def usage(self) -> Usage:
        """Return what the threads have done since the last call."""
        growths = [self._growth_ns(thread) for thread in list(self._files)]
        longest_wait_ns = max((waited_ns for _, waited_ns in growths), default=0)
        return Usage(longest_wait_ns // 1000, sum(ran_ns for ran_ns, _ in growths) // 1000)

    def _growth_ns(self, thread: str) -> tuple[int, int]:
        """Return how long a thread has run and waited since it was last asked."""
        try:
            ran_ns, waited_ns = map(int, os.pread(self._files[thread], 128, 0).split()[:2])
        except OSError, ValueError:  # the thread has ended
            os.close(self._files.pop(thread))
            self._totals_ns.pop(thread, None)
            return 0, 0
        ran_before_ns, waited_before_ns = self._totals_ns.get(thread, (ran_ns, waited_ns))
        self._totals_ns[thread] = ran_ns, waited_ns
        return max(0, ran_ns - ran_before_ns), max(0, waited_ns - waited_before_ns)

    def close(self) -> None:
        """Stop watching."""
        while self._files:
            os.close(self._files.popitem()[1])


class Cores:
    """How long the cores on which this process may run were in use, by anybody."""

    def __init__(self, proc: Path) -> None:
        self._file = f"{proc}/stat"
        self._names = {f"cpu{core}".encode() for core in os.sched_getaffinity(0)}
        self._tick_us = 1_000_000 // os.sysconf("SC_CLK_TCK")
        self._stolen_us: dict[bytes, int] = {}
        """Core -> its total at the last sample."""
        self._used_us: int | None = None
        """The part of the sum over all cores that was reported so far, from an arbitrary beginning."""

    def usage(self, now_us: int) -> Usage:
        """Return the most that the host of this virtual machine withheld one core since the last call, and the use of all."""
        longest_steal_us = used_us = 0
        for line in _read(self._file).splitlines():
            if not line.startswith(b"cpu"):
                break
            columns = line.split()
            if (core := columns[0]) not in self._names:
                continue
            stolen_us = int(columns[_STEAL_COLUMN]) * self._tick_us
            longest_steal_us = max(longest_steal_us, stolen_us - self._stolen_us.get(core, stolen_us))
            self._stolen_us[core] = stolen_us
            # Linux measures idle time, but only samples the other columns, and would miss threads that run in short bursts.
            used_us += now_us - (int(columns[_IDLE_COLUMN]) + int(columns[_DISK_WAIT_COLUMN])) * self._tick_us
        before_us = used_us if self._used_us is None else self._used_us
        self._used_us = max(before_us, used_us)  # the rounding to ticks can make the sum fall
        return Usage(longest_steal_us, self._used_us - before_us)


class StallMeter:
    """Writes `stalls.jsonl`. It must run in the event loop of the drill's clients, whose delays it measures."""

    def __init__(self, parents: Callable[[], Iterable[int]], now: Callable[[], int] = now_us, proc: Path = PROC) -> None:
        """`parents` returns the ids of the processes whose descendants are the nodes."""
        self.stood_still_s = 0.0
        """Total length of the standstills of the event loop so far."""
        self._parents = parents
        self._now = now
        self._proc = proc
        self._nodes = Threads()
        self._relay = Threads()
        self._drill = Threads()
        self._cores = Cores(proc)

    async def run(self, folder: Path) -> None:
        """Take samples until cancelled, and write them to the run's folder. Raises OSError."""
        with (
            open(folder / STALLS_FILE, "w", encoding="utf-8", opener=private_files.opener) as file,
            contextlib.closing(self._nodes),
            contextlib.closing(self._relay),
            contextlib.closing(self._drill),
        ):
            self._find_threads(are_new=False)
            due_us = self._now()
            while True:
                for _ in range(SAMPLES_PER_SEARCH):
                    sample = self._sample(due_us)
                    file.write(json.dumps(sample._asdict(), separators=(",", ":")) + "\n")
                    # The next sample is due by the time of this one, so a stall in the middle of this code is seen too.
                    due_us = sample.t + SAMPLE_US
                    await trio.sleep(max(0, due_us - self._now()) / 1e6)
                self._find_threads(are_new=True)

    def _sample(self, due_us: int) -> Sample:
        at_us = self._now()
        late_us = max(0, at_us - due_us)
        if late_us >= STANDSTILL_US:
            self.stood_still_s += late_us / 1e6
        nodes, relay, cores = self._nodes.usage(), self._relay.usage(), self._cores.usage(at_us)
        return Sample(
            t=at_us,
            harness_us=late_us,
            nodes_us=nodes.longest_wait_us,
            relay_us=relay.longest_wait_us,
            steal_us=cores.longest_wait_us,
            nodes_cpu_us=nodes.cpu_us,
            harness_cpu_us=self._drill.usage().cpu_us + relay.cpu_us,
            all_cpu_us=cores.cpu_us,
        )

    def _find_threads(self, are_new: bool) -> None:
        self._drill.watch(self._threads_of(os.getpid()), are_new)
        for parent in self._parents():
            threads = self._threads_of(parent)
            self._relay.watch(threads, are_new)
            self._nodes.watch(self._threads_below(threads), are_new)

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


def _read(path: str) -> bytes:
    """Return the content of a file in /proc, or nothing if it is gone."""
    try:
        with open(path, "rb", buffering=0) as file:
            return file.read()
    except OSError:
        return b""
