"""The command `size` of `ridethrough bench`."""

import json
import sys
from dataclasses import asdict
from pathlib import Path

import click

from node.io.terminal import echo
from sim.bench import workers
from sim.bench.machine import describe_machine
from sim.cli.bench.measurement import folder_option, json_option
from sim.cli.bench.output import console, fail, say, show_environment, show_table
from sim.cli.command_line import Finite
lazy from node.admin.errors import ClusterError
lazy from node.admin.model.importing import ImportStopped
lazy from node.io.client.types import ClientError
lazy from sim.bench.size import SMALL, measure

_ROWS = click.IntRange(1000, 1 << 24)


@click.command()
@click.option("--users", default=1_000_000, type=_ROWS, show_default=True, help="Number of users in the large model.")
@click.option("--items", default=200_000, type=_ROWS, show_default=True, help="Number of items in the large model.")
@click.option("--seconds", default=8.0, type=Finite(0.5, 600), show_default=True, help="How long to write after each step.")
@folder_option
@json_option
def size(users: int, items: int, seconds: float, folder: Path | None, as_json: bool) -> None:
    """Measure elections, latency of writes and memory with a small and a large ranking model.

    With each model, three nodes import the same number of rows, publish the model and replace a follower, while a client sends
    100 writes a second. This takes about six minutes, 4 GB of memory and 10 GB of disk space. The exit code is 1 if a write
    failed."""
    try:
        with workers.machine_reserved(workers.LOCK, say):
            machine = describe_machine(folder)
            shapes = ((min(users, SMALL[0]), min(items, SMALL[1])), (users, items))
            models = [measure(*shape, max(users, items), seconds, folder, say) for shape in shapes]
    except (ClusterError, ClientError, ImportStopped, OSError) as error:
        fail(1, str(error), as_json)
    if as_json:
        echo(json.dumps({"environment": machine, "models": [asdict(model) for model in models]}, indent=2))
    else:
        show_environment(machine)
        for model in models:
            console.print(
                f"{model.users:,} users, {model.items:,} items: state {model.state_bytes / 1e6:,.0f} MB, "
                f"peak memory of a node {model.peak_bytes / 1e6:,.0f} MB",
                highlight=False,
            )
            columns = ("step", "seconds", "elections", "p50 ms", "p99 ms", "longest pause ms", "failed")
            show_table(columns, [[str(value) for value in asdict(phase).values()] for phase in model.phases])
    sys.exit(1 if any(phase.failed for model in models for phase in model.phases) else 0)
