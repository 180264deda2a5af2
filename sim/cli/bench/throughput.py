"""The commands `throughput` and `compare` of `ridethrough bench`."""

import json
import sys
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path

import click

from consensus.raft.membership import MAX_MEMBERS
from node.io.config.config import RAFT
from node.io.terminal import echo
from sim.bench import page
from sim.bench.loads import MANY, READ, WRITE, Load
from sim.bench.plugins import tolerates_byzantine
from sim.bench.results import FORMAT, Run, compare, parse_runs
from sim.bench.scale import Scale, measure_scale
from sim.bench.systems.system import BenchError
from sim.bench.throughput import PEERS, Contender, check_bytes, nodes_of, with_batches
from sim.cli.bench.measurement import Measurement, measurement_options
from sim.cli.bench.output import fail, read_result, say, show_table
from sim.cli.bench.protocol_option import protocols_option
from sim.cli.command_line import Finite, Names
from sim.report.simulated import NOTE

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
    "--simulated-nodes",
    multiple=True,
    type=click.IntRange(3, 201),
    help=f"Also simulate this many nodes, with Raft at most {MAX_MEMBERS}. May be repeated.",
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
    simulated_nodes: tuple[int, ...],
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
    transactions) of the size that is fastest in a short trial.

    Real nodes share this machine's processors. For larger clusters, --simulated-nodes gives each node a processor of its own, and
    shows the messages and the time that an entry needs. It skips the protocols that tolerate Byzantine nodes."""
    loads = chosen_loads(in_flight, reads, rate)
    sizes = sizes or (256,)
    try:
        check_bytes(max(load.in_flight for load in loads) or 1, max(sizes))
    except BenchError as error:
        fail(2, str(error), measurement.as_json)
    crash_tolerant = [protocol for protocol in protocols if not tolerates_byzantine(protocol)]
    if simulated_nodes and not crash_tolerant:
        fail(2, "--simulated-nodes needs a --protocol that tolerates only crashes, such as raft", measurement.as_json)

    contenders = [
        contender(system, count, size, loads, per_signature or (MANY,), dark)
        for count in nodes or (None,)
        for size in sizes
        for system in (*protocols, *peers)
    ]
    result, runs = measurement.run(with_batches(contenders))

    if simulated_nodes:
        simulated = _simulate(crash_tolerant, simulated_nodes, result["problems"])
        result["simulated"] = [asdict(one) for one in simulated]
        if not measurement.as_json:
            _show_simulated(simulated)
    measurement.finish(result, runs)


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


def _simulate(protocols: Sequence[str], counts: Sequence[int], problems: list[str]) -> list[Scale]:
    """Simulate ever larger clusters of each protocol. If one fails, that is added to `problems`, and no larger one is tried."""
    found = []
    for protocol in protocols:
        for count in sorted({min(count, MAX_MEMBERS) if protocol == RAFT else count for count in counts}):
            say(f"{count} simulated nodes of {protocol}")
            try:
                found.append(measure_scale(count, protocol=protocol))
            except Exception as error:  # a user's protocol may raise anything, which must not cost the other results
                problems.append(f"{protocol}, {count} simulated nodes: {type(error).__name__}: {error}")
                break
    return found


def _show_simulated(simulated: Sequence[Scale]) -> None:
    rows = [
        (one.protocol, str(one.nodes), f"{one.election_ms:.0f}", f"{one.commit_ms:.2f}", f"{one.messages_per_entry:.0f}")
        for one in simulated
    ]
    show_table(("protocol", "simulated nodes", "first election ms", "commit ms", "messages/entry"), rows)
    echo(NOTE)


@click.command("compare")
@click.argument("old", type=click.Path(path_type=Path), help="The earlier result, a JSON file that --out has written.")
@click.argument("new", type=click.Path(path_type=Path), help="The later result.")
@click.option(
    "--threshold", default=5.0, type=Finite(0, 1000), show_default=True, help="Tolerate a slowdown of this many percent."
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def compare_(old: Path, new: Path, threshold: float, as_json: bool) -> None:
    """Compare two JSON results of `throughput`.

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
