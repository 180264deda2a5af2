"""Describes the machine and the versions that a result was measured with."""

import os
import platform
import statistics
import sys
import sysconfig
import tempfile
import time
import timeit
from importlib import metadata
from pathlib import Path
from typing import NotRequired, TypedDict

from node.io.security import keys
from node.version import VERSION
from sim.native import kind_of_nodes


class HostDescription(TypedDict):
    """A computer, as results describe it in JSON. Each benchmark adds the keys that matter for its figures."""

    cpu: str
    system: str
    python: str
    numpy: str
    numba: str
    llvmlite: str
    msgpack: str
    ridethrough: NotRequired[str]
    python_build: NotRequired[str]
    trio: NotRequired[str]
    nodes: NotRequired[str]
    """Whether the nodes are `compiled` or `interpreted`."""
    modules: NotRequired[str]
    """Whether the modules of this process are `native` or `interpreted`."""
    cores: NotRequired[int]
    load_average: NotRequired[float]
    fdatasync_us: NotRequired[float]
    verify_us: NotRequired[float]
    date: NotRequired[str]


def environment() -> HostDescription:
    """Returns the processor, the operating system, and the versions of this program, of Python and of the libraries."""
    return {
        "cpu": _cpu(),
        "system": platform.platform(),
        "ridethrough": VERSION,
        "python": platform.python_version(),
        "numpy": metadata.version("numpy"),
        "numba": metadata.version("numba"),
        "llvmlite": metadata.version("llvmlite"),
        "msgpack": metadata.version("msgpack"),
    }


def _cpu() -> str:
    try:
        lines = Path("/proc/cpuinfo").read_text().splitlines()
    except OSError:
        lines = []
    for line in lines:
        if line.startswith("model name"):
            return line.split(":", 1)[1].strip()
    return platform.processor() or platform.machine()


def describe_machine(folder: Path | None) -> HostDescription:
    """Returns the machine, the versions, the processor load before the measurement, and how long a write to disk takes in
    `folder` (None: the temp folder)."""
    return {
        **environment(),
        "python_build": _python_build(),
        "trio": metadata.version("trio"),
        "nodes": kind_of_nodes(),
        "cores": os.cpu_count() or 1,
        "load_average": round(os.getloadavg()[0], 2),
        "fdatasync_us": sync_cost_us(folder),
        "verify_us": _verify_cost_us(),
        "date": time.strftime("%Y-%m-%d"),
    }


def _python_build() -> str:
    """Returns how this Python was built. Without optimisation, nodes are slower (`scripts/fastest_python.py`)."""
    if "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or ""):
        return "optimised"
    return "by the distribution" if sys.base_prefix == "/usr" else "not optimised"


def _verify_cost_us() -> float:
    """Returns the median time in microseconds that a node needs to verify a signature."""
    key = keys.SigningKey()
    signature = key.sign(b"")
    times = timeit.repeat(lambda: keys.verify(key.public, b"", signature), number=1, repeat=500)
    return round(1e6 * statistics.median(times), 1)


def sync_cost_us(folder: Path | None, count: int = 50) -> float:
    """Returns the median time in microseconds of `count` writes of 4 KiB, each with fdatasync, in the folder of the nodes'
    data."""
    times = []
    with tempfile.TemporaryFile(dir=folder) as file:
        for _ in range(count):
            began = time.perf_counter()
            os.write(file.fileno(), bytes(4096))
            os.fdatasync(file.fileno())
            times.append((time.perf_counter() - began) * 1e6)
    return round(statistics.median(times), 1)
