"""Cuts the power of several disks at the same time, each in a process of its own."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from concurrent.futures import as_completed
from pathlib import Path
from typing import Final

from sim.engine import processes
from sim.local.recorded_disk.device import device
from sim.local.recorded_disk.system_calls import end_with_parent
from sim.selfcheck.real_disk.experiment import Experiment, Result

ROUND: Final = 100
"""Power cuts of one disk. Then a new disk is made."""


def run(cuts: int, seed: int, jobs: int, syncs: bool) -> Iterator[Result]:
    """Cut the power `cuts` times, in rounds of up to `ROUND` cuts of one disk. `seed`: the seed of the first round; each further
    round has the next number. `syncs`: if false, the node does not call fdatasync. Yields the result so far after each round.
    Raises Unsupported or OSError if this machine cannot mount such disks, and BrokenProcessPool if a worker process was killed.

    No mount and no loop device is left, even if a process is killed: see `system_calls.private_mounts`."""
    total = Result()
    rounds = [(seed + number, min(ROUND, cuts - done)) for number, done in enumerate(range(0, cuts, ROUND))]
    with (
        tempfile.TemporaryDirectory(prefix="ridethrough-disk-") as folder,
        processes(min(jobs, len(rounds)), end_with_parent) as engine,
    ):
        for task in as_completed([engine.executor.submit(_round, folder, number, count, syncs) for number, count in rounds]):
            total.add(task.result())
            yield total


def _round(folder: str, seed: int, cuts: int, syncs: bool) -> Result:
    with tempfile.TemporaryDirectory(dir=folder) as own, device(Path(own)) as disk:
        result = Experiment(disk, seed, cuts, syncs).run()
    result.broken = [f"seed {seed}, {text}" for text in result.broken]
    return result
