"""Runs the simulations of one repetition, and turns all runs into figures with confidence intervals, a table and a plot."""

import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from time import strftime
from typing import Any, Final

from node.io.config.plugins import is_plugin
from sim.bench.machine import HostDescription, environment
from sim.bench.page import shown
from sim.bench.statistics import Interval, mean_interval, percentile
from sim.bench.systems.system import BenchError
from sim.bench.wan.simulation import Setup, Simulation
from sim.bench.workers import machine_name
from sim.report import plots

SHARES: Final = {"p50_ms": 0.5, "p90_ms": 0.9, "p99_ms": 0.99, "max_ms": 1.0}
"""Field of `WanRun` -> the percentile of the latencies that it contains, as a share."""
SHOWN: Final = ("p50_ms", "p99_ms")
"""The fields that the table and the plot show."""


@dataclass(slots=True, kw_only=True)
class WanRun:
    """One simulation. All fields are plain values, so that a run is a row of a table."""

    protocol: str
    regions: str
    """The region of each member, separated by `;`."""
    client: str
    """The client's region."""
    seed: int
    acknowledged: int
    failed: int
    p50_ms: float
    p90_ms: float
    p99_ms: float
    max_ms: float
    machine: str


@dataclass(slots=True)
class Repetition:
    """The results of one seed, with the name and the description of the machine that simulated it."""

    machine: str
    environment: HostDescription
    runs: list[WanRun] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)


def simulate(setup: Setup, protocols: Sequence[str], clients: Sequence[str], first_seed: int, repetition: int) -> Repetition:
    """Simulate each protocol with a client in each of the regions `clients`. Repetition 1 has the seed `first_seed`."""
    found = Repetition(machine_name(), {**environment(), "cores": os.cpu_count() or 1, "date": strftime("%Y-%m-%d")})
    seed = first_seed + repetition - 1
    for client in clients:
        for protocol in protocols:
            problem = ""
            try:
                latencies, failed = Simulation(setup, protocol, client, seed).run()
            except BenchError as error:
                latencies, failed, problem = [], 0, str(error)
            except Exception as error:
                if not is_plugin(protocol):
                    raise
                found.problems.append(f"{protocol}, client in {client}, seed {seed}: it raised {type(error).__name__}: {error}")
                continue
            if failed:
                problem = f"{failed} updates were never acknowledged"
            if problem:
                found.problems.append(f"{protocol}, client in {client}, seed {seed}: {problem}; try a longer --timeout-ms")
            if latencies:
                latencies.sort()
                times = {name: percentile(latencies, share) / 1000 for name, share in SHARES.items()}
                regions = ";".join(setup.regions)
                found.runs.append(
                    WanRun(
                        protocol=protocol,
                        regions=regions,
                        client=client,
                        seed=seed,
                        acknowledged=len(latencies),
                        failed=failed,
                        machine=found.machine,
                        **times,
                    )
                )
    return found


class Figures:
    """The means of the runs with their confidence intervals, for each protocol and each region of the client."""

    def __init__(self, runs: Sequence[WanRun]) -> None:
        self._groups: dict[tuple[str, str], list[WanRun]] = {}
        for run in runs:
            self._groups.setdefault((run.protocol, run.client), []).append(run)
        self._protocols = list(dict.fromkeys(run.protocol for run in runs))
        self._clients = list(dict.fromkeys(run.client for run in runs))

    def _interval(self, protocol: str, client: str, name: str) -> Interval:
        return mean_interval([getattr(run, name) for run in self._groups[protocol, client]])

    def as_json(self) -> list[dict[str, Any]]:
        """Returns the figures for JSON. After a single repetition, the ends of the intervals are null."""
        found = []
        for (protocol, client), runs in self._groups.items():
            intervals = {name: self._interval(protocol, client, name).as_json() for name in SHARES}
            found.append({"protocol": protocol, "client": client, "repetitions": len(runs), **intervals})
        return found

    def table(self) -> tuple[list[str], list[list[str]]]:
        """Returns the titles of the columns, and one row for each region of the client."""
        columns = [(protocol, name) for protocol in self._protocols for name in SHOWN]
        rows = []
        for client in self._clients:
            cells = [shown(self._interval(one, client, name)) if (one, client) in self._groups else "-" for one, name in columns]
            rows.append([client, *cells])
        return ["client in", *(f"{protocol} {name.replace('_', ' ')}" for protocol, name in columns)], rows

    def plot(self, path: Path, caption: str) -> None:
        """Draw the median and the 99th percentile with their confidence intervals, as SVG or PDF. Raises OSError."""
        with plots.plotting(path, 6.5, 1.6 + 0.2 * len(self._groups), caption) as canvas:
            charts = canvas.subplots(1, len(SHOWN), sharex=True, sharey=True, squeeze=False)[0]
            for axes, name in zip(charts, SHOWN, strict=True):
                self._draw_bars(axes, name)
            charts[0].set_yticks(range(len(self._clients)), self._clients)
            charts[0].set_ylabel("client's region")
            charts[0].invert_yaxis()
            plots.legend(canvas, charts[0], 2)

    def _draw_bars(self, axes: Any, name: str) -> None:
        height = 0.8 / len(self._protocols)
        for protocol, client in self._groups:
            number, interval = self._protocols.index(protocol), self._interval(protocol, client, name)
            place = self._clients.index(client) - 0.4 + (number + 0.5) * height
            plots.bar(axes, place, interval.middle, interval.high, height=height, color=plots.colour(number), label=protocol)
        axes.set_xlim(left=0, auto=None)
        axes.set_xlabel(f"latency, {name.replace('_', ', ')}")
