"""Finds the conditions under which a cluster does not recover from an outage by itself. Varies the load and the length of the
outage, and compares the result with a simple formula. Start with `play`."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from node.settings import Settings
from sim.engine import processes
from sim.incidents.overload.crowd import MILLION, Crowd, Trigger
from sim.workload.retries import RETRY_RATIO, UNLIMITED, Users

NODES: Final = 3
NODE_PER_S: Final = 100
"""Requests per second that a node can answer."""
BEFORE_S: Final = 5
"""Seconds of normal load before the outage."""
AFTER_S: Final = 30
"""The measurement begins about this many seconds after the end of the outage."""
LOOK_S: Final = 5
"""Length of the measurement in seconds."""
RECOVERED: Final = 0.9
"""A cluster has recovered if at least this share of requests is answered in time."""
LOADS: Final = (20, 25, 30, 40, 50, 60, 70, 80, 90)
"""Loads in percent of the cluster's capacity."""
LENGTHS: Final = (1, 2, 5, 10, 20)
"""Lengths of the outage in seconds. One of three nodes has no power during that time."""


@dataclass(slots=True, frozen=True)
class Point:
    """The result of one run."""

    load: int
    """In percent of the cluster's capacity."""
    length: int
    """Length of the outage in seconds."""
    protected: bool
    """Whether the nodes refuse late queries and give cheaper answers under load, and users may retry only a little."""
    share: float
    """Share of requests answered in time, measured for `LOOK_S` seconds, beginning about `AFTER_S` seconds after the end of the
    outage."""

    @property
    def recovered(self) -> bool:
        """Whether users are served again."""
        return self.share >= RECOVERED


def settings_of(protected: bool) -> Settings:
    """Returns the settings of a node that answers `NODE_PER_S` requests per second. Unprotected nodes have the defaults of common
    systems: a long queue, served in order of arrival, even if the user has already given up."""
    model = MILLION // NODE_PER_S
    if protected:
        return Settings(model=model)
    return Settings(model=model, refuse_late=False, cheaper=False, queries_in_queue=4096)


PATTERN: Final = ((50, 2, 50), (50, 2, 60), (50, 1, 60), (40, 2, 60))
"""Four outages: (load in percent of the capacity, length in seconds, percent of its capacity that every node loses). Compared
with the second, the first has a smaller loss, the third is half as long, and the fourth has a fifth less load. Huang et al. (OSDI
2022) found that only the second never ends by itself."""


def play(load: int, length: int, protected: bool, retries: int = 3, seed: int = 1, loss: int = 0) -> Point:
    """Simulate one outage at a load of `load` percent of the capacity. For `length` seconds, one of three nodes has no power, or,
    if `loss` is given, all nodes lose `loss` percent of their capacity. Returns how well users are served afterwards.
    `protected`: see `Point`. `retries`: how often a user retries at most."""
    users = Users(load * NODES * NODE_PER_S / 100, retries=retries, retry_ratio=RETRY_RATIO if protected else UNLIMITED)
    trigger = Trigger(BEFORE_S * MILLION, length * MILLION, dark=0 if loss else 1, loss=loss / 100)
    seconds = BEFORE_S + length + AFTER_S + LOOK_S
    # Without the last second, because some of its requests have no answer yet when the simulation ends.
    last = Crowd(users=users, settings=settings_of(protected), nodes=NODES, trigger=trigger, seed=seed).run(seconds)[
        -LOOK_S - 1 : -1
    ]
    share = sum(one.in_time for one in last) / max(1, sum(one.asked for one in last))
    return Point(load, length, protected, round(share, 3))


def stable_below(retries: int = 3) -> float:
    """Returns the load, in percent of the capacity, below which a cluster recovers from any outage. If every user retries as
    often as possible, the load is (1 + retries) times as high."""
    return 100 / (1 + retries)


def _play(task: tuple[int, int, bool]) -> Point:
    return play(*task)


def sweep(jobs: int, report: Callable[[int, int], None]) -> list[Point]:
    """Simulate all loads and lengths, with and without protections, in `jobs` processes. `report(done, all)` is called after each
    run."""
    tasks = [(load, length, protected) for protected in (False, True) for load in LOADS for length in LENGTHS]
    found = []
    with processes(jobs, method="spawn") as engine:
        for point in engine.executor.map(_play, tasks):
            found.append(point)
            report(len(found), len(tasks))
    return found


def pattern() -> list[str]:
    """Simulate the outages of `PATTERN` without protections. Returns the results as lines of text."""
    lines = []
    for load, length, loss in PATTERN:
        end = "recovers" if play(load, length, False, loss=loss).recovered else "stays down"
        lines.append(f"{loss} % of the capacity gone for {length} s at a load of {load} %: {end}")
    return lines


def table(points: Sequence[Point], protected: bool) -> list[str]:
    """Returns a table as lines of text: the share of requests answered in time, for each load and length of the outage."""
    by_place = {(one.load, one.length): one for one in points if one.protected == protected}
    lines = ["outage   " + "".join(f"{load:>6} %" for load in LOADS)]
    for length in LENGTHS:
        cells = "".join(f"{by_place[load, length].share:>8.0%}" for load in LOADS)
        lines.append(f"{length:>4} s   {cells}")
    return lines
