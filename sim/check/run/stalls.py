"""Decides whether the machine, and not the cluster, is to blame for a failed check of real time.

A drill on real processes records in `stalls.jsonl` for how long its processes could not run (`sim.local.stall_meter`). A check of
real time fails because of certain *delays*, such as a gap between two acknowledged writes. If stalls during these delays explain
them, the check has neither passed nor failed, and the run is void. `Stalls.explain` has the rule.
"""

import json
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

import numpy as np

from node.io.file_lookup import is_file
from sim.check.delay import Delay
from sim.check.history import HistoryError
from sim.check.reasons import BUSY_MACHINE

STALLS_FILE: Final = "stalls.jsonl"
SAMPLE_US: Final = 25_000
"""Planned time between two samples. A shorter stall cannot be placed in time, and explains nothing."""
STANDSTILL_US: Final = 100_000
"""An unbroken stall of this length lets timers expire and requests pile up. The cluster then needs time to recover: as long as
the stall lasted, but at most `MAX_AFTERMATH_US`."""
MAX_AFTERMATH_US: Final = 1_000_000
BUSY_SHARE: Final = 0.25
"""The machine is called busy during a time of which stalls took this share."""
OTHERS_SHARE: Final = 0.2
"""Other programs are blamed for a busy machine if they used this share of all CPU time. The kernel's own threads use less."""
OTHER_PROGRAMS: Final = "Other programs competed for the CPU"
OWN_PROCESSES: Final = "The drill's own processes took the CPU"
MIN_CPU_WINDOW_US: Final = 500_000
"""The use of the CPU is averaged over at least this time, because Linux counts idle time in steps of 10 ms."""
BEFORE_ABORT_US: Final = 10_000_000
"""If a run could not go on, stalls within this time before its end may be the cause."""
_STEP_US: Final = 5_000
"""Resolution of the time axis of `Stalls`."""
_MAX_RUN_US: Final = 7 * 86_400 * 1_000_000
"""A damaged time must not make this axis endless."""


class Sample(NamedTuple):
    """A line of `stalls.jsonl`. The durations are those that became known since the previous sample."""

    t: int
    harness_us: int = 0
    """How much later than planned the drill's event loop took this sample. The loop also runs the clients."""
    nodes_us: int = 0
    """The longest time that one thread of a node was ready to run and got no CPU."""
    relay_us: int = 0
    """The same for the processes that start the nodes and carry their messages."""
    steal_us: int = 0
    """The longest time for which the host of this virtual machine withheld one core."""
    nodes_cpu_us: int = 0
    """The CPU time of all nodes together."""
    harness_cpu_us: int = 0
    """The CPU time of the drill, with its clients, and of the relay."""
    all_cpu_us: int = 0
    """The time in which the drill's cores were not idle, summed over these cores. It includes the two figures above."""

    @property
    def longest_stall_us(self) -> int:
        """The longest of the durations in which something could not run."""
        return max(self.harness_us, self.nodes_us, self.relay_us, self.steal_us)


_CAUSES: Final = {
    "harness_us": "the drill stood still for",
    "nodes_us": "nodes waited for a CPU for",
    "relay_us": "their relay waited for a CPU for",
    "steal_us": "the host withheld a CPU for",
}
"""Field of a `Sample` -> its description, which a duration follows."""


class Stalls:
    """The stalls of a run on a time axis."""

    def __init__(self, samples: Sequence[Sample]) -> None:
        """`samples`: at least one, in the order of time."""
        self._samples = samples
        self.last_us = samples[-1].t
        """The time of the last sample."""
        self._begin_us = samples[0].t - max(SAMPLE_US, samples[0].longest_stall_us)
        steps = self._step(samples[-1].t + MAX_AFTERMATH_US) + 1
        self._by_cause = {cause: np.zeros(steps) for cause in _CAUSES}
        """Cause -> the share of each step that it took."""
        self._lost = np.zeros(steps)
        """The share of each step that was lost: to a standstill and its aftermath, or to short waits."""
        previous_us = samples[0].t - SAMPLE_US
        for sample in samples:
            for cause in _CAUSES:
                self._add(cause, getattr(sample, cause), previous_us, sample.t)
            previous_us = sample.t
        # A request passes the drill, the relay and the nodes, and is held up if any of them waits. Their short waits may overlap,
        # so they are not added, but taken as independent.
        moving = np.prod([1.0 - shares for shares in self._by_cause.values()], axis=0)
        # A node that runs at all waits a little. If none does, they are suspended or blocked, and would not have answered sooner.
        moving[self._by_cause["nodes_us"] == 0] = 1.0
        np.maximum(self._lost, 1.0 - moving, out=self._lost)

    def _add(self, cause: str, stall_us: int, previous_us: int, at_us: int) -> None:
        if stall_us <= 0:
            return
        # The kernel reports a wait when it is over, so it may have begun before the previous sample.
        begin_us = min(previous_us, at_us - stall_us)
        shares = self._by_cause[cause][self._steps(begin_us, at_us)]
        shares[:] = np.minimum(1.0, shares + stall_us / (at_us - begin_us))
        if stall_us >= STANDSTILL_US:
            self._lost[self._steps(at_us - stall_us, at_us + min(stall_us, MAX_AFTERMATH_US))] = 1.0

    def _step(self, at_us: int) -> int:
        return max(0, (at_us - self._begin_us) // _STEP_US)

    def _steps(self, begin_us: int, end_us: int) -> slice:
        return slice(self._step(begin_us), self._step(end_us))

    def lost_us(self, begin_us: int, end_us: int) -> int:
        """Return how much of this time was lost to stalls."""
        lost_steps = float(self._lost[self._steps(begin_us, end_us)].sum())
        return min(round(lost_steps * _STEP_US), end_us - begin_us)

    def were_frequent(self, begin_us: int, end_us: int) -> bool:
        """Return whether the machine was busy in this time."""
        return self.lost_us(begin_us, end_us) >= max(SAMPLE_US, BUSY_SHARE * (end_us - begin_us))

    def explain(self, delay: Delay) -> bool:
        """Return whether the stalls during a delay are long enough to be its cause."""
        length_us = delay.end_us - delay.since_us
        # Every machine has some short waits. They must not excuse each result that is just above its limit.
        least_us = delay.limit_us // 10 if delay.ended else length_us // 2
        return self.lost_us(delay.since_us, delay.end_us) >= max(length_us - delay.limit_us, least_us, SAMPLE_US)

    def describe(self, begin_us: int, end_us: int, origin_us: int) -> str:
        """Say what was measured in this time. `origin_us`: the beginning of the run."""
        steps = self._steps(begin_us, end_us)
        took_ms = {cause: round(shares[steps].sum() * _STEP_US / 1000) for cause, shares in self._by_cause.items()}
        longest = max(took_ms, key=took_ms.__getitem__)
        message = (
            f"it stalled for {self.lost_us(begin_us, end_us) // 1000:,} ms of the {(end_us - begin_us) // 1000:,} ms "
            f"that began at {(begin_us - origin_us) / 1e6:.1f} s"
        )
        return f"{message} ({_CAUSES[longest]} {took_ms[longest]:,} ms)" if took_ms[longest] else message

    def blame(self, begin_us: int, end_us: int, origin_us: int) -> str:
        """Like `describe`, and add who used the CPU. A node that has become more expensive makes a machine busy, too."""
        return ". ".join(filter(None, (self.describe(begin_us, end_us, origin_us), self._users_of_cpu(begin_us, end_us))))

    def _users_of_cpu(self, begin_us: int, end_us: int) -> str:
        """Say who used the CPU in this time. Empty if the samples do not tell."""
        begin_us = min(begin_us, end_us - MIN_CPU_WINDOW_US)
        spans = [
            (sample.t - previous.t, sample)
            for previous, sample in pairwise(self._samples)
            if sample.t > begin_us and previous.t < end_us
        ]
        total_us = sum(sample.all_cpu_us for _, sample in spans)
        nodes_us = sum(sample.nodes_cpu_us for _, sample in spans)
        harness_us = sum(sample.harness_cpu_us for _, sample in spans)
        if not total_us or not nodes_us + harness_us:
            return ""
        others_us = max(0, total_us - nodes_us - harness_us)
        length_us = sum(span_us for span_us, _ in spans)
        culprit = OTHER_PROGRAMS if others_us >= OTHERS_SHARE * total_us else OWN_PROCESSES
        return (
            f"{culprit}: the nodes used {nodes_us / length_us:.1f} cores, the drill and its relay {harness_us / length_us:.1f}, "
            f"and other programs {others_us / length_us:.1f}"
        )


def read_stalls(folder: Path) -> Stalls | None:
    """Return the stalls of the run in `folder`. None if it has no samples: it ran on virtual time, or its stored folder lacks
    them. Raises OSError, or HistoryError if the file is damaged."""
    path = folder / STALLS_FILE
    if not is_file(path):
        return None
    samples: list[Sample] = []
    with path.open("rb") as file:
        for number, line in enumerate(file, 1):
            try:
                sample = Sample(**json.loads(line))
                if any(type(value) is not int or value < 0 for value in sample):
                    raise ValueError("expected whole numbers of microseconds")
                if samples and sample.t <= samples[-1].t:
                    raise ValueError("the time does not advance")
                if max(sample.t - (samples[0] if samples else sample).t, *sample[1:]) > _MAX_RUN_US:
                    raise ValueError("the samples span more than a week")
            except (TypeError, ValueError, RecursionError) as error:
                raise HistoryError(f"{path}, line {number}: {error}; remove the file to judge the run without it") from None
            samples.append(sample)
    return Stalls(samples) if samples else None


def longest_span(delays: Sequence[Delay]) -> tuple[int, int]:
    """Return the beginning and the end of the time in which stalls count for the longest of these delays."""
    longest = max(delays, key=lambda delay: delay.end_us - delay.since_us)
    return longest.since_us, longest.end_us


def stalls_before_abort(folder: Path, begin_us: int) -> list[str]:
    """Return a text for the error of a run that could not go on, if the machine was busy then. `begin_us`: when the run began."""
    try:
        stalls = read_stalls(folder)
    except OSError, HistoryError:  # the run may have ended because its disk is full
        return []
    if stalls is None:
        return []
    since_us = max(begin_us, stalls.last_us - BEFORE_ABORT_US)
    if not stalls.were_frequent(since_us, stalls.last_us):
        return []
    return [f"{BUSY_MACHINE}: {stalls.blame(since_us, stalls.last_us, begin_us)}"]
