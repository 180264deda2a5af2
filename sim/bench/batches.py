"""Gives a competitor its updates in batches, and finds the size of batch with which it is fastest.

Our client and leader pack many updates into one log entry without the caller's help. A competitor does so only if the application
groups its updates, as in a transaction of etcd. A fair comparison therefore measures the competitor in both ways.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from statistics import fmean
from typing import Final

from sim.bench.loads import WRITE, Load
from sim.bench.results import Group
from sim.bench.systems.system import BenchError, NotOffered, RunningCluster

BATCHED: Final = "-batched"
"""In results, the name of a competitor ends in this if it got its updates in batches."""
REQUESTS: Final = (100, 40, 20, 8, 4, 2, 1)
"""A trial divides the updates in flight among so many requests."""
TRIAL_S: Final = 2.0
"""The longest time for which a trial measures one size at a time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Trial:
    """The search for the best size of batch. The first four fields are those of the runs that it was made for."""

    system: str
    nodes: int
    value_bytes: int
    load: str
    machine: str
    per_s: dict[int, float]
    """Updates in a batch -> updates a second."""
    chosen: int

    @property
    def group(self) -> Group:
        return (self.system, self.nodes, self.value_bytes, self.load)


def can_be_batched(load: Load) -> bool:
    """Returns whether the load is a closed loop of several updates. In an open loop, updates would have to wait for their batch
    to fill, and the result would depend on how long the client lets them wait."""
    return load.operation == WRITE and load.in_flight > 1


def sizes_to_try(in_flight: int) -> list[int]:
    """Returns sizes of batches in ascending order. The largest has all updates that are in flight."""
    return sorted({max(2, in_flight // requests) for requests in REQUESTS})


def try_sizes(system: RunningCluster, load: Load, seconds: float) -> dict[int, float]:
    """Returns size of a batch -> updates a second, for the sizes that the system accepts. `seconds`: the length of the load for
    which the trial is made. Raises BenchError if no size got an acknowledgement."""
    sizes, trial_s = sizes_to_try(load.in_flight), min(TRIAL_S, seconds / 3)
    speeds: dict[int, list[float]] = {}
    # A system may become slower as its data grows. Going up and then down again treats all sizes alike.
    for size in (*sizes, *reversed(sizes)):
        try:
            recorder = system.measure(replace(load, batch=size), trial_s / 4, trial_s).recorder
        except NotOffered:
            continue
        except BenchError:
            if not any(map(any, speeds.values())):
                raise
            speeds[size] = [0.0]  # a size that breaks the cluster does not suit it, and nothing more can be tried
            break
        speeds.setdefault(size, []).append(recorder.acknowledged / trial_s)
    if not any(map(any, speeds.values())):
        raise BenchError(f"in trials of {trial_s:.2g} s, no batch of any size was acknowledged; use more --seconds")
    return {size: round(fmean(found), 1) for size, found in speeds.items()}


def describe(system: str, sizes: Sequence[int]) -> str:
    """Returns a competitor with the sizes of its batches, such as `etcd, transactions of 125`. `system`: its name in results."""
    competitor = system.removesuffix(BATCHED)
    noun = "transactions" if competitor == "etcd" else "batches"
    return f"{competitor}, {noun} of {' or '.join(f'{size:,}' for size in sizes)}"
