"""What a benchmark asks of a cluster (`RunningCluster`), and what all clusters use: their processes, the keys of the loads, a
meter of CPU time, and a timer that is exact to some microseconds. Linux only."""

import ctypes
import os
import signal
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol

from sim.bench.loads import Load, LoadRecorder, Usage
from sim.local.process import NodeProcess

DRAIN_S: Final = 10.0
"""How long the client waits for answers after the end of a load."""
START_S: Final = 30.0
"""How long a cluster may take to start."""
KEYS: Final = 10_000
"""Updates write this many different keys, or fewer if the values are large (`keys_for`)."""
READ_KEYS: Final = 1_000
"""Number of keys that reads use. These are the first keys, and they are written before the load begins."""
MAX_READY_BYTES: Final = 64 << 20
"""Highest total size of the values under all keys, in bytes. The client prepares them in advance, and every node keeps them in
memory."""


class BenchError(Exception):
    """A load or a benchmark could not be measured. The text says why."""


class Missing(BenchError):
    """A competitor is not installed. The text names the package that provides it."""


class NotOffered(BenchError):
    """A competitor cannot do what a load or a size of cluster asks for. The text says what it lacks."""


@dataclass(slots=True)
class LoadResults:
    """The raw results of one load."""

    recorder: LoadRecorder
    usage: Usage
    more: dict[str, float] = field(default_factory=dict)
    """Figures that only this system has, such as `updates_per_signature`."""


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


class RunningCluster(Protocol):
    """A cluster that is up, with its load client."""

    servers: Servers
    version: str
    cores_per_server: int
    """How many CPU cores one server process can use."""

    def measure(self, load: Load, warm_up: float, seconds: float) -> LoadResults:
        """Put a load on the cluster. The first `warm_up` seconds are not measured, the next `seconds` are. Raises BenchError."""
        ...

    def first_write(self) -> None:
        """Write an update while the nodes are starting, and return as soon as it is acknowledged. Raises BenchError."""
        ...


@contextmanager
def killed(find: Callable[[], NodeProcess | None], recorder: LoadRecorder) -> Iterator[None]:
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


@contextmanager
def data_folder(parent: Path | None) -> Iterator[Path]:
    """Provide a new folder for a cluster's data during `with`. `parent`: where it is created; None: in the temp folder."""
    with tempfile.TemporaryDirectory(prefix="ridethrough-bench-", dir=parent, ignore_cleanup_errors=True) as folder:
        yield Path(folder)


def keys_for(size: int) -> int:
    """Returns how many keys are written: `KEYS`, or fewer if all values together would exceed `MAX_READY_BYTES`. `size`: bytes of
    a value."""
    return min(KEYS, MAX_READY_BYTES // size)


def key(number: int) -> bytes:
    return b"key-%010d" % number


def batches_of_keys(keys: int, batch: int) -> list[list[int]]:
    """Returns the numbers of the keys for each of some batches, which together write all `keys`. No batch names a key twice,
    because etcd refuses such a transaction. `batch`: updates in a batch, at most `keys`."""
    return [[number % keys for number in range(first, first + batch)] for first in range(0, keys, batch)]


def fill(in_flight: int = READ_KEYS) -> LoadRecorder:
    """Returns a recorder for the load that writes the keys before they are read. This load starts `in_flight` writes together,
    each to a different key."""
    return LoadRecorder(Load(in_flight), time.perf_counter(), 0, 0)


_TICKS: Final = os.sysconf("SC_CLK_TCK")
_MONOTONIC: Final = 1
_ABSOLUTE: Final = 1
_libc: Final = ctypes.CDLL(None, use_errno=True)


def _used(pid: int) -> float:
    """Returns the CPU seconds of a process with all its threads; 0 if it has ended."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace").rpartition(")")[2].split()
    except OSError:
        return 0.0
    return (int(fields[11]) + int(fields[12])) / _TICKS


def _idle() -> float:
    """Returns the seconds since the start of this machine in which a core had nothing to do or waited for a disk, summed over all
    cores."""
    fields = Path("/proc/stat").read_text(encoding="ascii").split(maxsplit=6)
    return (int(fields[4]) + int(fields[5])) / _TICKS


def _kernel_threads() -> list[int]:
    """Returns the ids of the kernel's own threads, which are the children of kthreadd. A container does not see them."""
    try:
        if Path("/proc/2/comm").read_bytes() != b"kthreadd\n":
            return []
        return [int(pid) for pid in Path("/proc/2/task/2/children").read_bytes().split()]
    except OSError:
        return []


class Meter:
    """Measures the use of processors between two moments."""

    def __init__(self, client: int, servers: Sequence[int]) -> None:
        """Begin to measure. `client` and `servers` are process ids."""
        self._client = client
        self._servers = servers
        self._kernel = _kernel_threads()
        self._used = {pid: _used(pid) for pid in (client, *servers, *self._kernel)}
        self._idle = _idle()
        self._began = time.perf_counter()

    def read(self) -> Usage:
        """Returns the use of processors since this object was created."""
        seconds = max(time.perf_counter() - self._began, 1e-3)
        idle = (_idle() - self._idle) / seconds
        cores = {pid: max(0.0, _used(pid) - before) / seconds for pid, before in self._used.items()}
        return Usage(
            client=cores[self._client],
            servers=tuple(cores[pid] for pid in self._servers),
            idle=idle,
            kernel=sum(cores[pid] for pid in self._kernel),
        )


class Timer:
    """A file descriptor that becomes readable at a given time. epoll's own time-outs are whole milliseconds, too coarse to start
    operations at planned times."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor

    def set(self, at: float) -> None:
        """Make the descriptor readable at the time `at` (`time.perf_counter`)."""
        nanoseconds = max(1, int(at * 1e9))
        spec = (ctypes.c_long * 4)(0, 0, *divmod(nanoseconds, 10**9))
        if _libc.timerfd_settime(self.descriptor, _ABSOLUTE, ctypes.byref(spec), None):
            raise OSError(ctypes.get_errno(), "timerfd_settime")


@contextmanager
def timer() -> Iterator[Timer]:
    """Provide a timer for the duration of a `with` block."""
    descriptor = _libc.timerfd_create(_MONOTONIC, os.O_NONBLOCK | os.O_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "timerfd_create")
    try:
        yield Timer(descriptor)
    finally:
        os.close(descriptor)
