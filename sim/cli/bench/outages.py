"""The commands `failover`, `timeouts`, `soak`, `recovery` and `staleness` of `ridethrough bench`."""

import json
import sys
from dataclasses import asdict
from pathlib import Path
from typing import Final

import click

from node.admin.errors import ClusterError
from node.io.client.types import ClientError
from node.io.terminal import echo
from sim.bench import soak, timeouts
from sim.bench.loads import Load
from sim.bench.machine import describe_machine
from sim.bench.outages import measure_recovery, measure_staleness
from sim.bench.page import settings_text, shown
from sim.bench.statistics import mean_interval, percentile
from sim.bench.systems.system import BenchError
from sim.bench.throughput import Contender, nodes_of
from sim.cli.bench.measurement import PLOTS, Measurement, folder_option, json_option, measurement_options
from sim.cli.bench.output import check_output, console, fail, say, show_environment, show_table
from sim.cli.bench.protocol_option import check_protocol
from sim.cli.bench.throughput import protocol_option
from sim.cli.command_line import Finite, Names

ELECTIONS: Final = (20, 40, 60, 90, 120, 180, 300)
PEERS = ("etcd", "nats")
"""Competitors that these commands can measure. PySyncObj is not one of them: its load runs inside the leader's process, which the
commands kill."""

peer_option = click.option(
    "--peer", "peers", default="", type=Names(PEERS), help="Also measure these competitors: etcd, nats, or etcd,nats."
)
plot_option = click.option(
    "--plot", "image", type=click.Path(path_type=Path), help="Draw the result into this .svg or .pdf file."
)
nodes_option = click.option("--nodes", type=click.IntRange(3, 10), help="Number of nodes.  [default: 3, or 4 with bft]")


@click.command()
@protocol_option
@peer_option
@nodes_option
@click.option("--rate", default=200.0, type=Finite(1, 100_000), show_default=True, help="Updates to send each second.")
@measurement_options
def failover(
    measurement: Measurement, protocols: tuple[str, ...], peers: tuple[str, ...], nodes: int | None, rate: float
) -> None:
    """Kill the leader of a cluster under load, and measure the outage.

    The column `gap ms` says for how long no update was acknowledged."""
    loads = (Load(rate=rate, failover=True),)
    contenders = [Contender(one, nodes_of(one, nodes), 256, loads) for one in (*protocols, *peers)]
    measurement.finish(*measurement.run(contenders))


def check_image(image: Path | None, as_json: bool) -> None:
    """Exit with 2 if a plot cannot be written to this file."""
    if image is not None:
        if image.suffix not in PLOTS:
            fail(2, f"{image} must end in {' or '.join(PLOTS)}", as_json)
        check_output(image, as_json)


@click.command("timeouts")
@click.option(
    "--election",
    "elections",
    multiple=True,
    type=click.IntRange(3, 10_000),
    help="Election timeout to try, in ms. May be repeated.",
)
@click.option(
    "--seconds", default=8.0, type=Finite(0.5, 3600), show_default=True, help="How long the load runs before a leader is killed."
)
@click.option("--repeat", default=5, type=click.IntRange(1, 1000), show_default=True, help="Leaders to kill for each timeout.")
@plot_option
@folder_option
@json_option
def timeouts_(
    elections: tuple[int, ...], seconds: float, repeat: int, image: Path | None, folder: Path | None, as_json: bool
) -> None:
    """Measure how the election timeout affects three Raft nodes under full load.

    A short timeout ends the outage after a leader's death sooner, but it also starts elections while the leader is alive. The
    table shows both effects for each timeout."""
    check_image(image, as_json)
    try:
        environment = describe_machine(folder)
        found = timeouts.measure(elections or ELECTIONS, seconds, repeat, folder, say)
        if image is not None:
            done = f"Three Raft nodes; for each time-out {repeat} killed leaders and {seconds * repeat:g} s of full load."
            timeouts.plot(found, image, f"{done} Machine: {settings_text(environment)}.")
    except (BenchError, ClientError, OSError) as error:
        fail(1, str(error), as_json)
    if as_json:
        echo(json.dumps({"environment": environment, "timeouts": [one.as_json() for one in found]}, indent=2))
        return
    show_environment(environment)
    show_table(timeouts.COLUMNS, [one.row() for one in found])


@click.command("soak")
@click.option("--minutes", default=60.0, type=Finite(0.2, 10_080), show_default=True, help="How long the test runs.")
@click.option(
    "--cut-every", "every_s", default=20.0, type=Finite(3, 3600), show_default=True, help="Seconds with power between two cuts."
)
@plot_option
@folder_option
@json_option
def soak_(minutes: float, every_s: float, image: Path | None, folder: Path | None, as_json: bool) -> None:
    """Put a cluster under full load for a long time, with regular power cuts.

    The exit code is 1 if memory, open files or disk use kept growing, if updates failed or stalled, or if the nodes differ at
    the end."""
    check_image(image, as_json)
    if every_s + 2 * soak.DARK_S >= 60 * minutes:
        fail(2, f"a test of {60 * minutes:g} s would end before its first power cut; lower --cut-every", as_json)
    try:
        environment = describe_machine(folder)
        result = soak.run(60 * minutes, every_s, folder, say)
        growth, problems = result.growth(), result.problems()
        done = (
            f"{result.acknowledged:,} updates acknowledged, {sum(result.errors.values()):,} failed, {result.power_cuts} power "
            f"cuts, {result.network_cuts} network cuts; longest time without an acknowledgement: {result.longest_gap_s:.2f} s"
        )
        if image is not None:
            soak.plot(result, image, f"Highest values. {done}. Machine: {settings_text(environment)}.")
    except (BenchError, ClusterError, ClientError, OSError) as error:
        fail(1, str(error), as_json)
    if as_json:
        found = {"environment": environment, **asdict(result), "growth": [asdict(one) for one in growth], "problems": problems}
        echo(json.dumps(found, indent=2))
    else:
        show_environment(environment)
        console.print(done, soft_wrap=True)
        show_table(("use", "second quarter", "last quarter"), [(one.what, f"{one.second:,}", f"{one.last:,}") for one in growth])
        for problem in problems:
            console.print(problem, style="bold red")
    sys.exit(1 if problems else 0)


@click.command()
@protocol_option
@peer_option
@nodes_option
@click.option("--repeat", default=3, type=click.IntRange(1, 100), show_default=True, help="Number of repetitions.")
@folder_option
@json_option
def recovery(
    protocols: tuple[str, ...], peers: tuple[str, ...], nodes: int | None, repeat: int, folder: Path | None, as_json: bool
) -> None:
    """Kill all nodes, start them again, and measure the time until the first update is acknowledged."""
    for protocol in protocols:
        check_protocol(protocol, nodes_of(protocol, nodes), as_json)
    try:
        environment = describe_machine(folder)
        found = measure_recovery((*protocols, *peers), nodes, repeat, folder, say)
    except (BenchError, OSError) as error:
        fail(1, str(error), as_json)
    if as_json:
        echo(json.dumps({"environment": environment, "first_update_ms": found}, indent=2))
        return
    show_environment(environment)
    rows = [(system, shown(mean_interval(times)), str(len(times))) for system, times in found.items()]
    show_table(("system", "first update after ms", "runs"), rows)


@click.command()
@click.option("--nodes", default=3, type=click.IntRange(1, 10), show_default=True, help="Number of nodes.")
@click.option("--seconds", default=8.0, type=Finite(0.5, 600), show_default=True, help="How long to measure.")
@folder_option
@json_option
def staleness(nodes: int, seconds: float, folder: Path | None, as_json: bool) -> None:
    """Measure how old the answers of each replica are, if a client reads without a consistency guarantee.

    The age of an answer is the time since the oldest update that it lacks was acknowledged."""
    try:
        environment = describe_machine(folder)
        found = measure_staleness(nodes, seconds, folder)
    except (BenchError, ClientError, OSError) as error:
        fail(1, str(error), as_json)
    shares = (0.5, 0.99, 1.0)
    ages = {node: [percentile(times, share) for share in shares] for node, times in found.items() if times}
    if as_json:
        named = {node: dict(zip(("p50_ms", "p99_ms", "max_ms"), values, strict=True)) for node, values in ages.items()}
        echo(json.dumps({"environment": environment, "nodes": named}, indent=2))
        return
    show_environment(environment)
    console.print("age of the answers of each replica; 0 is up to date")
    rows = [(node, *(f"{age:.2f}" for age in values), str(len(found[node]))) for node, values in ages.items()]
    show_table(("node", "p50 ms", "p99 ms", "max ms", "reads"), rows)
