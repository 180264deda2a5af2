"""What the benchmarks measure: a running cluster with a load client (`System`). `cluster`, `etcd` and `pysyncobj` implement
it."""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol

from sim.bench.loads import Load, Recorder, Usage
from sim.local.process import NodeProcess

DRAIN_S: Final = 10.0
"""How long the client waits for answers after the end of a load."""
START_S: Final = 30.0
"""How long a cluster may take to start."""
KEYS: Final = 10_000
"""Updates write this many different keys, or fewer if the values are large (`keys_for`)."""
READ_KEYS: Final = 1_000
"""Number of keys that reads use. These are the first keys, and they are written before the load begins."""
MOST_READY: Final = 64 << 20
"""Highest total size of the values under all keys, in bytes. The client prepares them in advance, and every node keeps them in
memory."""


class BenchError(Exception):
    """A load or a benchmark could not be measured. The text says why."""


class Missing(BenchError):
    """A competitor is not installed. The text names the package that provides it."""


@dataclass(slots=True)
class Measured:
    """The raw results of one load."""

    recorder: Recorder
    usage: Usage
    more: dict[str, float] = field(default_factory=dict)
    """Figures that only this system has, such as `updates_per_signature`."""
    stopped: str = ""
    """The node that was stopped during the load, if any."""


class Servers:
    """The processes of a cluster. They run during `with`, and are killed at its end, also after an error."""

    def __init__(self, folder: Path, commands: dict[str, list[str]]) -> None:
        """`commands`: node -> its command line. Logs are written to `folder`."""
        self._folder = folder
        self._commands = commands
        self.processes: dict[str, NodeProcess] = {}

    def __enter__(self) -> Servers:
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        self.kill()

    def start(self) -> None:
        """Start all nodes. Raises OSError."""
        for name, command in self._commands.items():
            self.processes[name] = NodeProcess(command, self._folder / f"{name}.log")

    def kill(self) -> None:
        """Kill all nodes at the same time, and wait until they are gone."""
        for process in self.processes.values():
            process.signal_group(signal.SIGKILL)
        for process in self.processes.values():
            process.kill_and_reap()

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self.processes.values()]

    def logs(self) -> str:
        """Returns the last lines that each node has logged."""
        tails = {name: " ".join(process.tail(3)) for name, process in self.processes.items()}
        return "; ".join(f"{name}: {tail or 'nothing'}" for name, tail in tails.items())


class System(Protocol):
    """A running cluster."""

    servers: Servers
    version: str
    cores_per_server: int
    """How many processor cores one server process can use."""

    def measure(self, load: Load, warm_up: float, seconds: float) -> Measured:
        """Put a load on the cluster. The first `warm_up` seconds are not measured, the next `seconds` are. Raises BenchError."""
        ...

    def first_write(self) -> None:
        """Write an update while the nodes are starting, and return as soon as it is acknowledged. Raises BenchError."""
        ...


@contextmanager
def killed(find: Callable[[], NodeProcess | None], recorder: Recorder) -> Iterator[None]:
    """Kill a process in the middle of the measured time, while the load of the `with` block runs. `find` returns the process. It
    is called at that moment, from another thread, and again while it returns None."""

    def kill() -> None:
        while (process := find()) is None and time.perf_counter() < recorder.end:
            time.sleep(0.001)
        if process is not None:
            process.signal_group(signal.SIGKILL)

    middle = (recorder.measure_from + recorder.end) / 2
    timer = threading.Timer(middle - time.perf_counter(), kill)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def keys_for(size: int) -> int:
    """Returns how many keys are written: `KEYS`, or fewer if all values together would exceed `MOST_READY`. `size`: bytes of a
    value."""
    return min(KEYS, MOST_READY // size)


def key(number: int) -> bytes:
    return b"key-%010d" % number


def fill(in_flight: int = READ_KEYS) -> Recorder:
    """Returns a recorder for the load that writes the keys before they are read. This load starts `in_flight` writes together,
    each to a different key. (A recorder tells the client when to start operations.)"""
    return Recorder(Load(in_flight), time.perf_counter(), 0, 0)


def addresses(host: str, ports: Sequence[int]) -> list[str]:
    """Returns one URL for each port."""
    return [f"http://{host}:{port}" for port in ports]
