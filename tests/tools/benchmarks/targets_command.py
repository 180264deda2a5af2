"""The command `targets`."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, cast

import click

from node.io.config.config import BFT, RAFT
from sim.bench import page
from sim.bench.machine import HostDescription
from sim.bench.page import plot
from sim.bench.ratios import ratio_text
from sim.bench.results import FORMAT, BenchResult, Run, name_of, parse_runs
from sim.bench.throughput import PEERS, Contender, with_batches
from sim.cli.bench.measurement import Measurement, check_files, from_option, measurement_options
from sim.cli.bench.output import check_output, check_page, console, fail, read_result, show_table
from tests.tools.benchmarks import targets_section
from tests.tools.benchmarks.targets import LARGE_VALUE_BYTES, MANY_UPDATES, SHARED, SIGNED, TARGETS, UPDATES, BftCost, bft_costs

TARGET_COLUMNS: Final = ("target", "measured", "wanted", "result")
BFT_COLUMNS: Final = (
    "system", "load", "throughput / Raft's", "median / Raft's", "verifications an update", "limit/s", "throughput / limit",
)  # fmt: skip


class TargetsResult(BenchResult):
    """What the command prints as JSON."""

    targets: list[dict[str, str]]
    bft: list[dict[str, Any]]
    """BFT beside Raft, and beside its signature verifications."""


@click.command()
@click.option("--long", is_flag=True, help="Also measure 5 and 7 nodes, and more sizes of values. This can take hours.")
@click.option(
    "--page",
    "to",
    type=click.Path(path_type=Path),
    help="Write the results into a marked section of this Markdown page, and the plots into ../images.",
)
@from_option
@measurement_options
def targets(measurement: Measurement, long: bool, to: Path | None, source: Path | None) -> None:
    """Compare our Raft with its competitors and our BFT with our Raft, and say which performance targets are met."""
    if to is not None:
        check_page(to, page.SPEED_SECTION, measurement.as_json)
        for image in images_of(to):
            check_output(image, measurement.as_json)
    result, runs = measurement.run(plan(long)) if source is None else read_measured(source, measurement)
    rows, costs = target_rows(runs), list(bft_costs(runs, result["machines"]))
    verdicts = [dict(zip(TARGET_COLUMNS, row, strict=True)) for row in rows]
    with_targets = TargetsResult(**result, targets=verdicts, bft=[bft_json(cost) for cost in costs])
    if not measurement.as_json:
        show_table(TARGET_COLUMNS, rows)
        for line in limits(runs, result["environment"]):
            console.print(line, soft_wrap=True)
        show_table(BFT_COLUMNS, [bft_row(cost) for cost in costs], spare=("system", "limit/s"))
    try:
        measurement.finish(with_targets, runs)
    finally:  # the page comes last, so that the files of --out exist whatever happens to it
        if to is not None and runs:
            write_page(to, result, runs)


def plan(long: bool) -> list[Contender]:
    """Returns the systems and loads that the targets need, and with `long` more nodes and small values."""
    shared = (RAFT, *PEERS)
    contenders = [Contender(system, 3, 256, UPDATES if system == "nats" else SHARED) for system in shared]
    contenders.append(Contender(BFT, 4, 256, SIGNED))
    contenders += [Contender(system, 3, LARGE_VALUE_BYTES, UPDATES) for system in shared]
    if long:
        contenders += [Contender(system, nodes, 256, UPDATES) for nodes in (5, 7) for system in shared]
        contenders += [Contender(system, 3, 16, (MANY_UPDATES,)) for system in shared]
        contenders.append(Contender(BFT, 7, 256, SIGNED[:2]))
    return with_batches(contenders)


def read_measured(path: Path, measurement: Measurement) -> tuple[BenchResult, list[Run]]:
    """Returns what `Measurement.run` returned when `path` was written. Exits with 2 if the file has anything else."""
    check_files(measurement.files, measurement.as_json)
    result = cast(BenchResult, read_result(path, measurement.as_json, FORMAT))
    try:
        runs = parse_runs(result["runs"])
        targets_section.render(result, runs, ())  # reads every field that is needed later
    except KeyError as error:
        fail(2, f"{path} is not a result of this benchmark: it lacks the key {error}", measurement.as_json)
    except (ValueError, TypeError, AttributeError, ArithmeticError) as error:
        fail(2, f"{path} is not a result of this benchmark: {error}", measurement.as_json)
    return result, runs


def images_of(page: Path) -> list[Path]:
    """Returns the files of a page's plots: Raft beside its competitors, BFT, and large values."""
    folder = page.absolute().parent.parent / "images"
    return [folder / "benchmarks.svg", folder / "benchmarks-bft.svg", folder / "benchmarks-large.svg"]


def write_page(path: Path, result: BenchResult, runs: Sequence[Run]) -> None:
    """Write the section, with the plots of `images_of`."""
    images = []
    shared = [run for run in runs if (run.nodes, run.value_bytes) == (3, 256)]
    signed = [run for run in runs if (run.system, run.nodes) == (BFT, 4)]
    large = [run for run in runs if (run.nodes, run.value_bytes) == (3, LARGE_VALUE_BYTES)]
    for image, chosen in zip(images_of(path), (shared, signed, large), strict=True):
        if any(not run.void for run in chosen):
            plot(chosen, image, page.caption(result, chosen))
            images.append(f"../images/{image.name}")
    path.write_text(page.with_section(path, page.SPEED_SECTION, targets_section.render(result, runs, images)), encoding="utf-8")


def limits(runs: Sequence[Run], machine: HostDescription) -> list[str]:
    """Returns one line for each missed target: what limits the figure. `machine`: see `sim.bench.machine.describe_machine`."""
    return [f"{target.text}: {limit}" for target in TARGETS if (limit := target.limit(runs, machine["cores"]))]


def bft_row(cost: BftCost) -> tuple[str, ...]:
    """Returns a row of `BFT_COLUMNS`."""
    raft = (ratio_text(cost.raft.per_s), ratio_text(cost.raft.p50_ms)) if cost.raft else ("-", "-")
    return (
        name_of(cost.group),
        cost.group[3],
        *raft,
        f"{cost.verifications:.3g}",
        f"{cost.limit_per_s:,.0f}",
        ratio_text(cost.share),
    )


def bft_json(cost: BftCost) -> dict[str, Any]:
    return {
        **page.group_json(cost.group),
        "raft": {name: getattr(cost.raft, name).as_json() for name in page.RATIOS} if cost.raft else None,
        "verifications_per_update": round(cost.verifications, 4),
        "limit_per_s": round(cost.limit_per_s),
        "share_of_limit": cost.share.as_json(),
    }


def target_rows(runs: Sequence[Run]) -> list[tuple[str, ...]]:
    """Returns one row of `TARGET_COLUMNS` for each target."""
    return [(target.text, *target.verdict(runs)) for target in TARGETS]
