"""`ridethrough bench slowness`."""

import json
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures.process import BrokenProcessPool
from dataclasses import asdict
from functools import partial
from pathlib import Path

import click

from node.io.config.config import BFT, RAFT
from node.io.terminal import echo
from sim import engine
from sim.bench import slowness
from sim.bench.machine import environment
from sim.bench.page import settings_text
from sim.bench.slowness import Case, Phase, Row, Slowness
from sim.bench.systems.system import BenchError
from sim.cli.bench.measurement import json_option
from sim.cli.bench.outages import check_image, plot_option
from sim.cli.bench.output import fail, say, show_environment, show_table
from sim.cli.command_line import Finite
from sim.drill.run import VIRTUAL, WORLDS
from sim.report import simulated


@click.command("slowness")
@click.option(
    "--slow", "rows", multiple=True, metavar="SYNC TRIP MBIT",
    type=(click.IntRange(0, 2000), click.IntRange(0, 2000), click.IntRange(0, 100)),
    help="Measure this instead of the usual grid: ms of a sync, ms of a round trip, and Mbit/s. 0: not slow. May be repeated.",
)  # fmt: skip
@click.option("--protocol", type=click.Choice((RAFT, BFT)), help="Measure only this protocol.")
@click.option("--world", default=VIRTUAL, type=click.Choice(WORLDS), show_default=True, help="Real processes, or virtual time.")
@click.option("--seeds", type=click.IntRange(1, 1000), help="Runs for each figure.  [default: 10, or 1 with real processes]")
@click.option("--seconds", default=20.0, type=Finite(1, 3600), show_default=True, help="How long each phase is measured.")
@click.option("--jobs", type=click.IntRange(1, 1024), help="Runs at a time.  [default: all cores, or 1 with real processes]")
@plot_option
@json_option
def slowness_(
    *,
    rows: tuple[tuple[int, int, int], ...],
    protocol: str | None,
    world: str,
    seeds: int | None,
    seconds: float,
    jobs: int | None,
    image: Path | None,
    as_json: bool,
) -> None:
    """Make all disks or all links slow, and compare the writes with those of a cluster whose time-outs were set by hand.

    Each run measures three phases: when the cluster has adapted, while the leader's domain has no power, and after a blackout.
    The exit code is 1 if a target was missed, and 3 if a run could not go on."""
    check_image(image, as_json)
    is_virtual = world == VIRTUAL
    seeds = seeds or (10 if is_virtual else 1)
    cases = [
        Case(protocol=name, slowness=slow, is_virtual=is_virtual, seconds=seconds)
        for name in ([protocol] if protocol else [RAFT, BFT])
        for slow in dict.fromkeys([Slowness(*row) for row in rows] or slowness.GRID)
    ]
    try:
        found = _measure_all(cases, seeds, jobs or (engine.cores() if is_virtual else 1))
    except BrokenProcessPool as error:
        fail(3, engine.why_died(error), as_json)

    conditions = {"world": world, "seeds": seeds, "seconds": seconds, **environment()}
    if as_json:
        listed = [{**asdict(row), "meets_target": row.meets_target} for row in found]
        echo(json.dumps({"environment": conditions, "rows": listed}, indent=2))
    else:
        show_environment(conditions)
        show_table(slowness.COLUMNS, [row.cells() for row in found])
        if is_virtual:
            echo(simulated.NOTE)
    if image is not None and found:
        method = "The first two figures are the worst of all seeds, and the third is their mean."
        if is_virtual:
            method += f" {simulated.NOTE}"
        slowness.plot(found, image, f"{method} Measured with: {settings_text(conditions)}.")
    if not all(row.meets_target for row in found):
        sys.exit(1)
    if len(found) < len(cases) * len(slowness.PHASES):
        sys.exit(3)


def _measure_all(cases: Sequence[Case], seeds: int, jobs: int) -> list[Row]:
    """Return the rows of the cases whose runs have all come to their end."""
    rows: list[Row] = []
    with engine.processes(jobs) as workers:
        baselines = {case: workers.executor.submit(slowness.measure_by_hand, case) for case in cases}

        # All runs are queued before the first is awaited, because one case may have fewer seeds than there are workers.
        runs: dict[Case, Iterator[list[Phase]]] = {}
        for case, baseline in baselines.items():
            if baseline.exception() is None:
                runs[case] = workers.executor.map(partial(slowness.measure, case, baseline.result()), range(1, seeds + 1))

        for case, baseline in baselines.items():
            try:
                by_hand = baseline.result()
                of_case = list(slowness.rows_of(case, by_hand, list(runs[case])))
            except BenchError as error:
                say(f"{case.protocol}, {case.slowness}: not measured: {error}")
                continue
            rows += of_case
            missed = [row.phase for row in of_case if not row.meets_target]
            say(f"{case.protocol}, {case.slowness}: {'missed the target: ' + ', '.join(missed) if missed else 'met the target'}")
    return rows
