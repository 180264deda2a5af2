"""Measures clusters whose disks or links are all slow, beside the same clusters with time-outs that were set by hand."""

import contextlib
import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final, cast

import trio

from node import kv
from node.admin.errors import ClusterError
from node.io.client.client import Client
from node.io.client.commands import PendingCommand
from node.io.client.sync import SyncClient
from node.io.client.types import ClientError, NotDone
from node.io.config.config import BFT, Limits
from node.replica.status import StatusFields
from sim.bench.systems.system import BenchError
from sim.report import plots
from sim.scenario.tables import ALL
from sim.script.local_cluster import LocalCluster
from sim.script.virtual_cluster import VirtualCluster

WRITES_PER_S: Final = 25
LINK_SHARE: Final = 0.2
"""The writes fill this share of a link."""
USUAL_BYTES: Final = 1000
"""The size of a write if the links have no limit."""
KEYS: Final = 50
ADAPT_S: Final = 30.0
ADAPT_WRITES: Final = 10
"""A cluster has `ADAPT_S` to adapt, or the time of this many writes in a row if that is longer."""
DEADLINE_S: Final = 30.0
DEADLINE_WRITES: Final = 3
"""The client gives a write up after `DEADLINE_S`, or the time of this many writes. One that meets the target must not be lost."""
RECOVER_S: Final = 60.0
BLACKOUT_S: Final = 10.0
PHASES: Final = ("adapted", "domain dark", "after blackout")
BY_HAND_STEPS: Final = 5
"""A time-out that is set by hand covers this many round trips and syncs, and at least a second."""

MIN_ACKNOWLEDGED: Final = 0.99
MAX_RATIO: Final = 2.0
MAX_ELECTIONS_A_MINUTE: Final = 1.0
COLUMNS: Final = (
    "protocol", "slowness", "phase", "acknowledged %", "median ms", "by hand ms", "ratio", "elections/min", "target",
)  # fmt: skip


@dataclass(slots=True, frozen=True)
class Slowness:
    """What all disks and all links between nodes suffer from. 0: nothing."""

    sync_ms: int
    round_trip_ms: int
    mbit_per_s: int

    def __str__(self) -> str:
        parts = {"sync {} ms": self.sync_ms, "round trip {} ms": self.round_trip_ms, "{} Mbit/s": self.mbit_per_s}
        return ", ".join(text.format(value) for text, value in parts.items() if value) or "none"

    @property
    def bytes_per_s(self) -> int:
        return self.mbit_per_s * 1_000_000 // 8

    @property
    def write_bytes(self) -> int:
        return round(self.bytes_per_s * LINK_SHARE / WRITES_PER_S) or USUAL_BYTES

    @property
    def by_hand_ms(self) -> int:
        return max(1000, BY_HAND_STEPS * (self.sync_ms + self.round_trip_ms))


GRID: Final = (Slowness(1000, 0, 0), Slowness(0, 1000, 0), Slowness(0, 0, 2), Slowness(1000, 1000, 2))
"""The corners: each slowness alone, and all together."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Case:
    """One protocol with one slowness."""

    protocol: str
    slowness: Slowness
    is_virtual: bool
    seconds: float
    """How long each phase is measured."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Phase:
    """What the writes of one phase of one run got."""

    acknowledged: float
    median_ms: float | None
    """None if half of the writes were not acknowledged."""
    elections: int
    """New terms, or with BFT failed rounds."""
    seconds: float
    """For how long these were counted: until the last write had its outcome."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Row:
    """One phase of a case. The share and the median are the worst of all seeds, and the elections are those of all together."""

    case: Case
    phase: str
    acknowledged: float
    median_ms: float | None
    by_hand_ms: float | None
    elections_a_minute: float
    runs: Sequence[Phase]

    @property
    def ratio(self) -> float:
        return self.median_ms / self.by_hand_ms if self.median_ms and self.by_hand_ms else math.inf

    @property
    def meets_target(self) -> bool:
        is_served = self.acknowledged >= MIN_ACKNOWLEDGED and self.ratio <= MAX_RATIO
        return is_served and self.elections_a_minute <= MAX_ELECTIONS_A_MINUTE

    def cells(self) -> tuple[str, ...]:
        """Return its `COLUMNS`. The share is rounded down, so that one which misses the target does not seem to meet it."""
        return (
            self.case.protocol,
            str(self.case.slowness),
            self.phase,
            f"{math.floor(round(1000 * self.acknowledged, 6)) / 10:.1f}",
            *("-" if took_ms is None else f"{took_ms:,.0f}" for took_ms in (self.median_ms, self.by_hand_ms)),
            f"{self.ratio:.2f}" if math.isfinite(self.ratio) else "-",
            f"{self.elections_a_minute:.1f}",
            "met" if self.meets_target else "MISSED",
        )


def rows_of(case: Case, by_hand: Phase, runs: Sequence[Sequence[Phase]]) -> Iterator[Row]:
    """`runs`: the result of `measure` for each seed."""
    for name, phases in zip(PHASES, zip(*runs, strict=True), strict=True):
        medians = [phase.median_ms for phase in phases]
        yield Row(
            case=case,
            phase=name,
            acknowledged=min(phase.acknowledged for phase in phases),
            median_ms=None if None in medians else max(medians),
            by_hand_ms=by_hand.median_ms,
            elections_a_minute=60 * sum(phase.elections for phase in phases) / sum(phase.seconds for phase in phases),
            runs=phases,
        )


def measure_by_hand(case: Case) -> Phase:
    """Measure a cluster with a generous, fixed time-out, and no other fault. Raises BenchError."""
    key = "round_ms" if case.protocol == BFT else "election_ms"
    timeout_s = case.slowness.by_hand_ms / 1000
    timing = {key: case.slowness.by_hand_ms, "longest_ms": 0}
    with _slow_cluster(case, seed=1, timing=timing, deadline_s=DEADLINE_S + DEADLINE_WRITES * timeout_s) as run:
        return run.measure(after_s=2 * timeout_s)


def measure(case: Case, by_hand: Phase, seed: int) -> list[Phase]:
    """Measure the `PHASES` of a cluster with the default settings. Raises BenchError."""
    write_s = (by_hand.median_ms or 0) / 1000
    with _slow_cluster(case, seed, timing={}, deadline_s=max(DEADLINE_S, DEADLINE_WRITES * write_s)) as run:
        cluster = run.cluster
        phases = [run.measure(after_s=max(ADAPT_S, ADAPT_WRITES * write_s))]

        # A cluster that has no leader at this moment loses another domain instead.
        first = cluster.domain_of(cluster.status().leader or cluster.nodes[0])
        cluster.cut(first)
        phases.append(run.measure(after_s=RECOVER_S))

        for domain in cluster.domains:
            if domain != first:
                cluster.cut(domain)
        run.write_for(BLACKOUT_S)
        cluster.restore(ALL)
        run.slow_disks()  # this fault has ended with the processes
        return [*phases, run.measure(after_s=RECOVER_S)]


@contextlib.contextmanager
def _slow_cluster(case: Case, seed: int, timing: dict[str, int], deadline_s: float) -> Iterator[_Run]:
    slowness, nodes = case.slowness, 4 if case.protocol == BFT else 3
    settings = {"timing": timing, "limits": {"max_command_bytes": Limits().max_command_bytes + slowness.write_bytes}}
    kind = VirtualCluster if case.is_virtual else LocalCluster
    cluster = kind(nodes=nodes, domains=nodes, protocol=case.protocol, machine="kv", settings=settings, seed=seed, record=False)
    try:
        with cluster, cluster.client() as client:
            client.submit(kv.put(b"first", b""))
            run = _Run(case, cluster, client, deadline_s)
            run.slow_disks()
            if slowness.round_trip_ms:
                cluster.delay(delay_ms=slowness.round_trip_ms / 2)
            if slowness.mbit_per_s:
                cluster.rate(kbytes_per_s=slowness.bytes_per_s / 1000)
            yield run
    except (ClusterError, ClientError, OSError) as error:
        raise BenchError(f"seed {seed}: {error}") from error


class _Run:
    """A cluster, and a client that writes at a fixed rate whether or not it gets answers."""

    def __init__(self, case: Case, cluster: VirtualCluster | LocalCluster, client: SyncClient, deadline_s: float) -> None:
        self.cluster = cluster
        self._case = case
        self._client = client
        self._deadline_s = deadline_s
        self._value = bytes(case.slowness.write_bytes)

    def slow_disks(self) -> None:
        if self._case.slowness.sync_ms:
            self.cluster.slow_disk(ALL, delay_ms=self._case.slowness.sync_ms)

    def write_for(self, seconds: float) -> None:
        self._client.run(partial(self._write, seconds, counted=0))

    def measure(self, after_s: float) -> Phase:
        """Write for `after_s`, and then measure."""
        self.write_for(after_s)
        before, begin_s = self._elections(), self.cluster.now()
        counted = round(self._case.seconds * WRITES_PER_S)
        times_ms = self._client.run(partial(self._write, self._case.seconds, counted=counted))
        after, median_ms = self._elections(), median(times_ms)
        return Phase(
            acknowledged=sum(map(math.isfinite, times_ms)) / counted,
            median_ms=median_ms if math.isfinite(median_ms) else None,
            elections=max((after[node] - before[node] for node in before if node in after), default=0),
            seconds=self.cluster.now() - begin_s,
        )

    def _elections(self) -> dict[str, int]:
        """Return node -> its term, or with BFT its failed rounds."""
        statuses = {name: node.status for name, node in self.cluster.status().nodes.items() if node.status}
        if self._case.protocol == BFT:
            return {name: cast(StatusFields, status.fields)["facts"]["view_changes"] for name, status in statuses.items()}
        return {name: status.term for name, status in statuses.items()}

    async def _write(self, seconds: float, client: Client, *, counted: int) -> list[float]:
        """Return how long each of the first `counted` writes took, in ms; infinity if it failed. The load goes on until these
        have an outcome, so that neither a lull nor the next fault affects them."""
        times_ms: list[float] = []

        def settled(due_s: float, pending: PendingCommand) -> None:
            times_ms.append(1000 * (trio.current_time() - due_s) if pending.error is None else math.inf)

        begin_s, number = trio.current_time(), 0
        while number < seconds * WRITES_PER_S or len(times_ms) < counted:
            due_s = begin_s + number / WRITES_PER_S
            await trio.sleep_until(due_s)
            callback = partial(settled, due_s) if number < counted else None
            try:
                client.begin(kv.put(b"key-%d" % (number % KEYS), self._value), deadline_s=self._deadline_s, callback=callback)
            except NotDone:  # too many writes wait already
                if callback is not None:
                    times_ms.append(math.inf)
            number += 1
        return times_ms


def plot(rows: Sequence[Row], path: Path, caption: str) -> None:
    """Draw the three figures of each row beside their targets. Raises OSError, and ValueError if the file's type is unknown."""
    panels: Sequence[tuple[str, float, Callable[[Row], float]]] = (
        ("writes that were not\nacknowledged, %", 100 * (1 - MIN_ACKNOWLEDGED), lambda row: 100 * (1 - row.acknowledged)),
        ("median latency over that\nwith time-outs set by hand", MAX_RATIO, lambda row: row.ratio),
        ("elections or failed\nrounds a minute", MAX_ELECTIONS_A_MINUTE, lambda row: row.elections_a_minute),
    )
    cases = list(dict.fromkeys(row.case for row in rows))
    with plots.plotting(path, 8, 1.3 + 0.3 * len(cases), caption) as canvas:
        all_axes = canvas.subplots(1, len(panels), sharey=True)
        for axes, (title, limit, figure_of) in zip(all_axes, panels, strict=True):
            # A median that does not exist is drawn at the right edge.
            edge = 1.1 * max(limit, *(figure_of(row) for row in rows if math.isfinite(figure_of(row))), 0)
            for number, (phase, marker) in enumerate(zip(PHASES, "osv", strict=True)):
                shown = [row for row in rows if row.phase == phase]
                places = [cases.index(row.case) + 0.22 * (number - 1) for row in shown]
                axes.scatter(
                    [min(figure_of(row), edge) for row in shown], places, marker=marker, s=12, label=phase, clip_on=False
                )
            axes.axvline(limit, color="grey", linestyle="--", label="target: at most")
            axes.set_xlim(-edge / 25, edge)
            axes.set_xlabel(title)
            axes.grid(axis="y")
        all_axes[0].set_yticks(range(len(cases)), [f"{case.protocol}: {case.slowness}" for case in cases])
        all_axes[0].set_ylim(len(cases) - 0.5, -0.5)
        plots.legend(canvas, all_axes[0], len(PHASES) + 1)
