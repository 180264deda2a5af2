"""The command `cluster` of `scripts/bench.py`: one repetition of fixed loads, with a result that has one row for each load."""

import json
import os
import sys
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click

from node.io.config.abilities import abilities_of
from node.io.config.config import BFT, PROTOCOLS, RAFT, Timing
from node.io.terminal import echo
from sim.bench import page, workers
from sim.bench.apply import apply_cost_us
from sim.bench.loads import Load
from sim.bench.results import Run
from sim.bench.systems.system import BenchError, keys_for
from sim.bench.throughput import Contender, Results, check_bytes, measure_all, nodes_of
from sim.cli.bench.measurement import folder_option, json_option
from sim.cli.bench.output import console, fail, say, show_machines, show_table
from sim.cli.command_line import Finite
from sim.local.folder.ports import NoPorts


@click.command()
@click.option("--protocol", default=RAFT, type=click.Choice(PROTOCOLS), show_default=True, help="Protocol to measure.")
@click.option("--nodes", type=click.IntRange(1, 10), help="Number of nodes.  [default: 3, or 4 with bft]")
@click.option("--size", default=256, type=click.IntRange(1, 60_000), show_default=True, help="Size of a value in bytes.")
@click.option("--seconds", default=8.0, type=Finite(0.5, 120), show_default=True, help="How long each load runs.")
@click.option(
    "--in-flight",
    multiple=True,
    type=click.IntRange(1, 4096),
    help="Keep this many updates in flight. May be repeated.  [default: 1 and 1000]",
)
@folder_option
@json_option
def cluster(
    protocol: str, nodes: int | None, size: int, seconds: float, in_flight: tuple[int, ...], folder: Path | None, as_json: bool
) -> None:
    """Measure throughput and latency of one cluster, without repetitions.

    A BFT cluster is also measured with one node stopped, and with a separate signature for each update. It is compared with a
    Raft cluster that tolerates as many stopped nodes. For more loads, competitors and repetitions, use `throughput`."""
    in_flight = in_flight or (1, 1000)
    contenders = plan(protocol, nodes_of(protocol, nodes), size, in_flight)
    try:
        check_bytes(max(in_flight), size)
    except BenchError as error:
        fail(2, str(error), as_json)
    try:
        with workers.machine_reserved(workers.LOCK, say):
            results = measure_all(contenders, repeat=1, seconds=seconds, folder=folder, say=say)
    except (BenchError, NoPorts, OSError) as error:
        fail(1, str(error), as_json)
    if not results.runs:
        fail(1, "; ".join(results.problems), as_json)
    result = describe(contenders, results)
    if as_json:
        echo(json.dumps(result, indent=2))
    else:
        show_machines(results.machines)
        console.print(f"applying an update takes {result['apply_us_per_update']} us")
        show_table(page.COLUMNS, page.rows(results.runs), spare=page.SPARE)
        for line in page.warnings(results.runs):
            console.print(line, style="bold red", soft_wrap=True)
    for problem in results.problems:
        echo(f"bench: {problem}", err=True)
    sys.exit(1 if results.problems else 0)


def plan(protocol: str, nodes: int, size: int, in_flight: tuple[int, ...]) -> list[Contender]:
    """Returns the clusters to measure, with their loads."""
    loads = tuple(Load(count) for count in in_flight)
    if protocol == RAFT:
        return [Contender(RAFT, nodes, size, loads)]
    tolerated = (nodes - 1) // 3
    if tolerated:
        loads += (Load(max(in_flight), dark=True),)
    return [
        Contender(BFT, nodes, size, (*loads, Load(max(in_flight), bundle=1))),
        Contender(RAFT, 2 * tolerated + 1, size, loads),
    ]


def describe(contenders: list[Contender], results: Results) -> dict[str, Any]:
    """Returns the result as it is printed in JSON."""
    first = contenders[0]
    machine = next(iter(results.machines.values()))
    loads = {(one.system, str(load)): load for one in contenders for load in one.loads}
    # Each node verifies each signature, and the nodes share this machine's cores.
    limit = round((os.cpu_count() or 1) * 1e6 / (first.nodes * machine["verify_us"]))
    signs = abilities_of(first.system).byzantine
    return {
        "environment": {**machine, "load": [round(load, 2) for load in os.getloadavg()], "node": "loopback"},
        "settings": {
            "nodes": first.nodes, "protocol": first.system, "value_bytes": first.value_bytes, "durable": True, "tls": True,
            "sessions": 1, "machine": "kv", "keys": keys_for(first.value_bytes), "timing": asdict(Timing()),
            "storage": "archive on, no power marks",
        },
        "apply_us_per_update": apply_cost_us(first.value_bytes),
        **({"verify_us": machine["verify_us"], "limit_at_one_signature_per_s": limit} if signs else {}),
        "loads": [_row(run, loads[run.system, run.load], results.stopped.get(run.group, "")) for run in results.runs],
        "problems": results.problems,
    }  # fmt: skip


def _row(run: Run, load: Load, stopped: str) -> dict[str, Any]:
    same = (
        "nodes", "seconds", "p50_ms", "p99_ms", "p999_ms", "max_ms", "failed", "void",
        "updates_per_signature", "journal_bytes_per_update", "updates_per_entry",
    )  # fmt: skip
    return {
        "protocol": run.system,
        "in_flight": load.in_flight,
        "updates": run.acknowledged,
        "updates_per_s": run.per_s,
        "dark": stopped,
        "bundle": load.bundle if abilities_of(run.system).byzantine else 0,
        **{name: getattr(run, name) for name in same},
    }
