"""Run benchmarks. All except `compare` and `reproduce` also print the machine and the versions."""

from __future__ import annotations

import json
import sys

import click

from node.admin.console import Console
from node.io.terminal import echo
from sim.bench import apply as apply_bench
from sim.bench import check as check_bench
from sim.cli.bench.cluster import cluster
from sim.cli.bench.outages import failover, recovery, soak_, staleness, timeouts_
from sim.cli.bench.output import console, show_environment, show_table
from sim.cli.bench.protocols import protocols_
from sim.cli.bench.reproduce import reproduce
from sim.cli.bench.serve import serve
from sim.cli.bench.size import size
from sim.cli.bench.systems import systems_
from sim.cli.bench.throughput import compare_, payload, scale, targets, throughput
from sim.cli.bench.wan import wan
from sim.cli.command_line import HELP, Finite


@click.group(help=__doc__, context_settings=HELP)
def main() -> None:
    pass


for command in (
    throughput, cluster, payload, scale, wan, targets, compare_, failover, timeouts_, recovery, staleness, soak_, reproduce,
    serve, size, systems_, protocols_,
):  # fmt: skip
    main.add_command(command)


@main.command("apply")
@click.option(
    "--interactions", default=100_000, type=click.IntRange(1000, 10_000_000), show_default=True, help="how many to apply"
)
@click.option("--batch", "batches", multiple=True, type=click.IntRange(1, 256), help="interactions per command; may be repeated")
@click.option("--seed", default=1, type=click.IntRange(0, 2**31 - 2), show_default=True)
@click.option("--model", default=2, type=click.IntRange(1, 2), show_default=True, help="The number of the ranking model.")
@click.option("--json", "as_json", is_flag=True, help="print JSON instead of text")
def apply_(interactions: int, batches: tuple[int, ...], seed: int, model: int, as_json: bool) -> None:
    """Measure how many interactions (a user took an item) per second the ranking model applies on one core."""
    result = apply_bench.run(interactions, batches or (1, 4, 16, 64, 256), seed, model)
    if as_json:
        echo(json.dumps(result, indent=2))
        return
    show_environment(result["environment"])
    columns = (
        "batch", "interactions/s", "commands/s", "bytes/interaction", "rank all us", "digest ms", "snapshot ms", "restore ms",
    )  # fmt: skip
    rows = [
        (
            str(row["batch"]), f"{row['interactions_per_second']:,.0f}", f"{row['commands_per_second']:,.0f}",
            f"{row['bytes_per_interaction']:.1f}", f"{row['rank_all_us']:.0f}", f"{row['digest_ms']:.1f}",
            f"{row['snapshot_ms']:.1f}", f"{row['restore_ms']:.1f}",
        )
        for row in result["apply"]
    ]  # fmt: skip
    show_table(columns, rows, spare=("commands/s", "restore ms", "snapshot ms", "digest ms"))


@main.command()
@click.option("--operations", default=1_000_000, type=click.IntRange(10_000, 4_000_000), show_default=True)
@click.option("--seed", default=1, type=click.IntRange(0), show_default=True)
@click.option(
    "--budget",
    default=10.0,
    type=Finite(0.1, 600),
    show_default=True,
    help="time limit in seconds for each history that is checked by search",
)
@click.option("--json", "as_json", is_flag=True, help="print JSON instead of text")
def check(operations: int, seed: int, budget: float, as_json: bool) -> None:
    """Measure how long the linearizability checkers take.

    One uses the log index in the replies and checks a long history. The other searches for an order and checks short ones."""
    try:
        result = check_bench.run(operations, seed, budget, Console(stderr=True).print)
    except KeyboardInterrupt:
        echo("bench: interrupted", err=True)
        sys.exit(130)
    problems = check_bench.failures(result)
    if as_json:
        echo(json.dumps({**result, "problems": problems}, indent=2))
    else:
        show_check(result)
        for problem in problems:
            console.print(problem, style="bold red")
    sys.exit(1 if problems else 0)


def show_check(result: check_bench.CheckResult) -> None:
    show_environment(result["environment"])
    long = result["by_index"]
    console.print(
        f"checked by log index: {long['operations']:,} operations in {long['entries']:,} entries in {long['check_s']:.2f} s "
        f"({long['check_cpu_s']:.2f} s of CPU time; {long['operations_per_second']:,.0f} operations per second), "
        f"peak memory {long['peak_rss_bytes'] / 1e6:,.0f} MB; "
        f"the history was generated in {long['generate_s']:.2f} s",
        soft_wrap=True,
    )
    show_table(
        ("corruption", "found", "by"),
        [
            (row["corruption"].replace("_", " "), "yes" if row["found"] else "NO", ", ".join(row["by"]))
            for row in long["corruptions"]
        ],
    )
    console.print("checked by search:")
    columns = ("history", "clients", "operations", "cells", "verdict", "seconds", "configurations", "method")
    rows = [
        (
            row["history"], str(row["clients"]), f"{row['operations']:,}", str(row["cells"]), row["verdict"],
            f"{row['seconds']:.3f}", f"{row['configurations']:,}", ", ".join(row["methods"]),
        )
        for row in result["general"]
    ]  # fmt: skip
    show_table(columns, rows, spare=("configurations", "cells", "clients"))
    both = result["agreement"]
    console.print(
        f"the same {both['operations']:,} operations by index in {both['by_index_s']:.3f} s, by search in "
        f"{both['general_s']:.3f} s: {'the same answer' if both['agree'] else 'DIFFERENT ANSWERS'}",
        soft_wrap=True,
    )
