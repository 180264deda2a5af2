"""The commands `throughput`, `payload`, `scale`, `targets` and `compare` of `ridethrough bench`."""

import json
import sys
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Final, cast

import click

from consensus.raft.membership import MAX_MEMBERS
from node.io.config.config import BFT, RAFT
from node.io.config.plugins import is_plugin
from node.io.terminal import echo
from sim.bench import page, targets_section
from sim.bench.loads import MANY, READ, WRITE, Load
from sim.bench.page import plot
from sim.bench.plugins import tolerates_byzantine
from sim.bench.results import FORMAT, BenchResult, Run, compare, parse_runs
from sim.bench.scale import Scale, measure_scale
from sim.bench.systems.system import BenchError
from sim.bench.targets import LARGE_VALUE_BYTES, MANY_UPDATES, SHARED, SIGNED, UPDATES, bft_costs
from sim.bench.throughput import PEERS, Contender, check_bytes, nodes_of, with_batches
from sim.cli.bench.measurement import Measurement, check_files, from_option, measurement_options
from sim.cli.bench.output import check_output, check_page, console, fail, read_result, say, show_table
from sim.cli.bench.protocol_option import protocols_option
from sim.cli.command_line import Finite, Names
from sim.report.simulated import NOTE

SIZES: Final = (16, 256, 4096, 16_384)
"""Bytes of a value, for `payload`."""
NODES: Final = (3, 5, 7, 9)
"""Numbers of real nodes, for `scale`."""
SIMULATED: Final = (3, 9, 25, 51, 101, 201)
"""Numbers of simulated nodes, for `scale`."""
SECTION: Final = "ridethrough bench targets"
"""The name in the markers around the part of a page that `targets` writes."""

protocol_option = protocols_option(RAFT)
peer_option = click.option(
    "--peer",
    "peers",
    default="",
    type=Names(tuple(PEERS)),
    help=f"Also measure these competitors, separated by commas: {', '.join(PEERS)}.",
)


@click.command()
@protocol_option
@peer_option
@click.option(
    "--nodes", multiple=True, type=click.IntRange(1, 10), help="Number of nodes. May be repeated.  [default: 3, or 4 with bft]"
)
@click.option(
    "--size",
    "sizes",
    multiple=True,
    type=click.IntRange(1, 60_000),
    help="Size of a value in bytes. May be repeated.  [default: 256]",
)
@click.option(
    "--in-flight", multiple=True, type=click.IntRange(1, 4096), help="Keep this many updates in flight. May be repeated."
)
@click.option(
    "--reads", multiple=True, type=click.IntRange(1, 4096), help="Keep this many linearizable reads in flight. May be repeated."
)
@click.option(
    "--rate", multiple=True, type=Finite(1, 1_000_000), help="Send this many updates a second, at fixed times. May be repeated."
)
@click.option(
    "--per-signature",
    multiple=True,
    type=click.IntRange(1, MANY),
    help="Let a BFT client sign up to this many updates together. May be repeated.",
)
@click.option("--dark", is_flag=True, help="Repeat the loads with one node stopped, in our own clusters of at least four nodes.")
@measurement_options
def throughput(
    measurement: Measurement,
    protocols: tuple[str, ...],
    peers: tuple[str, ...],
    nodes: tuple[int, ...],
    sizes: tuple[int, ...],
    in_flight: tuple[int, ...],
    reads: tuple[int, ...],
    rate: tuple[float, ...],
    per_signature: tuple[int, ...],
    dark: bool,
) -> None:
    """Measure throughput and latency of our clusters, and optionally of competitors in the same run.

    The nodes are real processes on this machine, and each update is on the disks of a majority before it is acknowledged. If you
    give none of --in-flight, --reads and --rate, the loads are 1 and 1000 updates in flight.

    With several updates in flight, a competitor is measured twice: with a request for each update, and with batches (for etcd,
    transactions) of the size that is fastest in a short trial."""
    loads = chosen_loads(in_flight, reads, rate)
    sizes = sizes or (256,)
    try:
        check_bytes(max(load.in_flight for load in loads) or 1, max(sizes))
    except BenchError as error:
        fail(2, str(error), measurement.as_json)
    contenders = [
        contender(system, count, size, loads, per_signature or (MANY,), dark)
        for count in nodes or (None,)
        for size in sizes
        for system in (*protocols, *peers)
    ]
    measurement.finish(*measurement.run(with_batches(contenders)))


def chosen_loads(in_flight: Sequence[int], reads: Sequence[int], rates: Sequence[float]) -> list[Load]:
    """Returns the loads that the options ask for. Without any, these are 1 and 1000 updates in flight."""
    if not (in_flight or reads or rates):
        in_flight = (1, 1000)
    return [
        *(Load(count) for count in in_flight),
        *(Load(rate=rate) for rate in rates),
        *(Load(count, operation=READ) for count in reads),
    ]


def contender(
    system: str, nodes: int | None, size: int, loads: Sequence[Load], per_signature: Sequence[int], dark: bool
) -> Contender:
    """Returns a system with those loads that make sense for it. `per_signature`: how many updates to sign together; used for BFT
    only. With `dark`, the loads are repeated with one node stopped, but only in our own clusters, and only if they have at
    least four nodes."""
    count = nodes_of(system, nodes)
    if tolerates_byzantine(system):
        loads = [
            replace(load, bundle=bundle) for load in loads for bundle in (per_signature if load.operation == WRITE else (MANY,))
        ]
    if dark and system not in PEERS and count >= 4:
        loads = [*loads, *(replace(load, dark=True) for load in loads)]
    return Contender(system, count, size, tuple(loads))


@click.command()
@protocol_option
@peer_option
@measurement_options
def payload(measurement: Measurement, protocols: tuple[str, ...], peers: tuple[str, ...]) -> None:
    """Measure throughput and latency for values of 16 to 16,384 bytes, with 1000 updates in flight."""
    loads = chosen_loads((1000,), (), ())
    systems = (*protocols, *peers)
    contenders = [contender(system, None, size, loads, (MANY,), False) for size in SIZES for system in systems]
    measurement.finish(*measurement.run(with_batches(contenders)))


@click.command()
@protocol_option
@peer_option
@measurement_options
def scale(measurement: Measurement, protocols: tuple[str, ...], peers: tuple[str, ...]) -> None:
    """Measure clusters of 3 to 9 real nodes, and larger simulated ones.

    The real nodes share this machine's processors, while each simulated node has its own. Raft is simulated with up to 31 nodes,
    which is its limit, and your own protocols with up to 201, unless they tolerate Byzantine nodes."""
    loads = chosen_loads((1, 1000), (), ())
    systems = (*protocols, *peers)
    contenders = [contender(system, count, 256, loads, (MANY,), False) for count in NODES for system in systems]
    result, runs = measurement.run(with_batches(contenders))
    simulated = _simulate(
        [RAFT, *(one for one in protocols if is_plugin(one) and not tolerates_byzantine(one))], result["problems"]
    )
    result["simulated"] = [asdict(one) for one in simulated]
    if not measurement.as_json:
        rows = [
            (one.protocol, str(one.nodes), f"{one.election_ms:.0f}", f"{one.commit_ms:.2f}", f"{one.messages_per_entry:.0f}")
            for one in simulated
        ]
        show_table(("protocol", "simulated nodes", "first election ms", "commit ms", "messages/entry"), rows)
        echo(NOTE)
    measurement.finish(result, runs)


def _simulate(protocols: Sequence[str], problems: list[str]) -> list[Scale]:
    """Simulate ever larger clusters of each protocol. If one fails, that is added to `problems`, and no larger one is tried."""
    found = []
    for protocol in protocols:
        for count in dict.fromkeys(min(count, MAX_MEMBERS) if protocol == RAFT else count for count in SIMULATED):
            say(f"{count} simulated nodes of {protocol}")
            try:
                found.append(measure_scale(count, protocol=protocol))
            except Exception as error:  # a user's protocol may raise anything, which must not cost the other results
                problems.append(f"{protocol}, {count} simulated nodes: {type(error).__name__}: {error}")
                break
    return found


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
        check_page(to, SECTION, measurement.as_json)
        for image in images_of(to):
            check_output(image, measurement.as_json)
    result, runs = measurement.run(plan(long)) if source is None else read_measured(source, measurement)
    rows, costs = page.target_rows(runs), list(bft_costs(runs, result["machines"]))
    result["targets"] = [dict(zip(page.TARGET_COLUMNS, row, strict=True)) for row in rows]
    result["bft"] = [page.bft_json(cost) for cost in costs]
    if not measurement.as_json:
        show_table(page.TARGET_COLUMNS, rows)
        for line in page.limits(runs, result["environment"]):
            console.print(line, soft_wrap=True)
        show_table(page.BFT_COLUMNS, [page.bft_row(cost) for cost in costs], spare=("system", "limit/s"))
    try:
        measurement.finish(result, runs)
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
    path.write_text(page.with_section(path, SECTION, targets_section.render(result, runs, images)), encoding="utf-8")


@click.command("compare")
@click.argument("old", type=click.Path(path_type=Path), help="The earlier result, a JSON file that --out has written.")
@click.argument("new", type=click.Path(path_type=Path), help="The later result.")
@click.option(
    "--threshold", default=5.0, type=Finite(0, 1000), show_default=True, help="Tolerate a slowdown of this many percent."
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def compare_(old: Path, new: Path, threshold: float, as_json: bool) -> None:
    """Compare two JSON results of `throughput` or `targets`.

    The exit code is 1 if a figure is slower by more than the threshold, even at the better end of its 95 % confidence
    interval."""
    changes = compare(read_runs(old, as_json), read_runs(new, as_json), threshold / 100)
    if not changes:
        fail(2, "the two results have no load in common", as_json)
    if as_json:
        echo(json.dumps([asdict(change) for change in changes], indent=2))
    else:
        show_table(page.CHANGE_COLUMNS, page.change_rows(changes))
    sys.exit(1 if any(change.slower for change in changes) else 0)


def read_runs(path: Path, as_json: bool) -> list[Run]:
    """Returns the runs of a result. Exits with 2 if the file has none."""
    try:
        return parse_runs(read_result(path, as_json, FORMAT)["runs"])
    except KeyError as error:
        fail(2, f"{path} is not a result of this benchmark: it lacks the key {error}", as_json)
    except ValueError as error:
        fail(2, f"{path} is not a result of this benchmark: {error}", as_json)
