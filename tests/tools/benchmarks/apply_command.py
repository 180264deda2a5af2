"""The command `apply`."""

import json

import click

from node.io.terminal import echo
from sim.cli.bench.output import show_environment, show_table
from tests.tools.benchmarks import apply as apply_bench


@click.command("apply")
@click.option(
    "--interactions", default=100_000, type=click.IntRange(1000, 10_000_000), show_default=True, help="Interactions to apply."
)
@click.option("--batch", "batches", multiple=True, type=click.IntRange(1, 256), help="Interactions per command. May be repeated.")
@click.option("--seed", default=1, type=click.IntRange(0, 2**31 - 2), show_default=True, help="Seed for the interactions.")
@click.option("--model", default=3, type=click.IntRange(1, 3), show_default=True, help="Version of the ranking model.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def apply_(interactions: int, batches: tuple[int, ...], seed: int, model: int, as_json: bool) -> None:
    """Measure how many interactions a second the ranking model can learn from on one core.

    An interaction says that a user took an item. No log, network or disk is involved."""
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
