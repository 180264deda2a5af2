"""Connects to a dask.distributed cluster, for the option `--engine` of campaigns (`sim.explore`) and benchmarks (`sim.bench`).
Both accept results only from workers that run the same sources (`LOADED`)."""

from __future__ import annotations

import contextlib
import hashlib
import platform
from collections.abc import Iterator
from concurrent.futures import Executor
from typing import Final

from sim.installation import ROOT

PACKAGES: Final = ("consensus", "node", "sim")
PATIENCE: Final = "10s"
"""How long to wait for an answer of the dask scheduler."""


class EngineError(Exception):
    """The engine does not exist or cannot be used. The text says what to do."""


def _of_packages() -> str:
    digest = hashlib.sha256(platform.python_version().encode())
    for package in PACKAGES:
        for path in sorted((ROOT / package).rglob("*.py")):
            digest.update(path.relative_to(ROOT).as_posix().encode() + b"\0" + path.read_bytes() + b"\0")
    return digest.hexdigest()


LOADED: Final = _of_packages()
"""Hash of the Python version and the project's packages. It is computed on import, because files that change later do not affect
this process."""


@contextlib.contextmanager
def connected(address: str, one_per_machine: bool = False) -> Iterator[tuple[Executor, int]]:
    """Provide an executor of the cluster whose scheduler is at `address`, and the number of all its workers' threads.
    `one_per_machine`: give the tasks to only one worker of each machine, as long as these workers live. Raises EngineError."""
    try:
        from distributed import Client
    except ImportError:
        raise EngineError("--engine needs dask.distributed, the optional extra `cluster`: pip install distributed") from None
    try:
        client = Client(address, timeout=PATIENCE)
    except (OSError, ValueError, TimeoutError) as error:
        raise EngineError(f"--engine {address}: no scheduler answers there: {error}") from None
    try:
        workers = client.scheduler_info(n_workers=-1)["workers"]
        threads = sum(worker["nthreads"] for worker in workers.values())
        if not threads:
            raise EngineError(
                f"--engine {address}: the scheduler has no workers; where this version is installed, run: dask worker {address}"
            )
        by_machine = {worker["host"]: name for name, worker in workers.items()}
        preferred = {"workers": list(by_machine.values()), "allow_other_workers": True} if one_per_machine else {}
        executor = client.get_executor(pure=False, retries=2, **preferred)
        try:
            yield executor, threads
        finally:
            executor.shutdown(wait=False)
    finally:
        client.close()
