"""The command `check`."""

import json
import sys

import click

from node.admin.console import Console
from node.io.terminal import echo
from sim.cli.bench.output import console, show_environment, show_table
from sim.cli.command_line import Finite
from tests.tools.benchmarks import check as check_bench


@click.command()
@click.option(
    "--operations",
    default=1_000_000,
    type=click.IntRange(10_000, 4_000_000),
    show_default=True,
    help="Length of the history that is checked by log index.",
)
@click.option("--seed", default=1, type=click.IntRange(0), show_default=True, help="Seed for the generated histories.")
@click.option(
    "--budget",
    default=10.0,
    type=Finite(0.1, 600),
    show_default=True,
    help="Time limit in seconds for each history that is checked by search.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def check(operations: int, seed: int, budget: float, as_json: bool) -> None:
    """Measure how long the linearizability checkers take.

    The first checker uses the log index in each reply, and gets one long history. The second has to search for an order of the
    operations, and gets several short histories."""
    result = check_bench.run(operations, seed, budget, Console(stderr=True).print)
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
