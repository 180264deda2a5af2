"""The command `wan` of `ridethrough bench`."""

import json
import sys
from collections.abc import Callable, Sequence
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any, Final, NoReturn

import click

from consensus.bft.committee import MAX_MEMBERS
from node.io.config.config import PROTOCOLS
from node.io.config.plugins import is_plugin
from node.io.terminal import echo
from sim.bench.loads import LATENCY
from sim.bench.page import settings_text
from sim.bench.plugins import has_own_timeouts
from sim.bench.reproduce import geography
from sim.bench.wan import network
from sim.bench.wan.results import Figures, Repetition, WanRun, simulate
from sim.bench.wan.simulation import Setup
from sim.bench.workers import on_workers
from sim.cli.bench.measurement import check_files, engine_option, json_option, out_option, write_files
from sim.cli.bench.output import console, fail, say, show_machines, show_table
from sim.cli.bench.protocol_option import check_protocol, protocols_option
from sim.cli.command_line import Finite
from sim.engine import EngineError
from sim.report import simulated
from sim.scenario.regions import ROUND_TRIPS_MS, SOURCE

REGIONS: Final = "us-east-1,us-west-1,eu-west-1,eu-central-1,ap-northeast-1"
_option = partial(click.option, show_default=True)


@click.command()
@protocols_option(*PROTOCOLS)
@_option("--regions", default=REGIONS, help="The region of each member, separated by commas. The leader is in the first.")
@_option(
    "--client", "clients", multiple=True, help="The client's region. May be repeated.  [default: each member's region in turn]"
)
@_option(
    "--latencies",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help=f"JSON file with the round trips between the regions.  [default: {SOURCE}]",
)
@_option("--jitter", default=2.0, type=Finite(0, 100), help="Mean additional delay of a message, in percent.")
@_option("--asymmetry", default=0.0, type=Finite(0, 90), help="Percent by which one direction is slower and the other faster.")
@_option("--outliers", default=0.1, type=Finite(0, 100), help="Percent of the messages that are late by --outlier-ms.")
@_option("--outlier-ms", default=200.0, type=Finite(0, 60_000), help="Additional delay of an outlier.")
@_option("--sync-ms", default=1.0, type=Finite(0.001, 1000), help="How long a write to disk takes.")
@_option("--timeout-ms", default=1000, type=click.IntRange(10, 60_000), help="Timeout of a Raft election and of a BFT round.")
@_option("--rate", default=20.0, type=Finite(0.1, 10_000), help="Updates to send each second.")
@_option("--seconds", default=20.0, type=Finite(0.5, 600), help="Simulated length of each run.")
@_option("--repeat", default=5, type=click.IntRange(1, 1000), help="Number of repetitions, each with another seed.")
@_option("--seed", default=1, type=click.IntRange(0, 2**31), help="Seed of the first repetition.")
@engine_option
@out_option
@json_option
def wan(
    protocols: tuple[str, ...], regions: str, clients: tuple[str, ...], latencies: Path | None, engine: str | None,
    files: tuple[Path, ...], as_json: bool, **numbers: Any,
) -> None:  # fmt: skip
    """Measure the latency of updates in clusters that span regions.

    The real protocol code runs in the simulator, with round trips that were measured between the regions."""
    check_files(files, as_json)
    members = tuple(region.strip() for region in regions.split(",") if region.strip())
    if not 1 <= len(members) <= MAX_MEMBERS:
        fail(2, f"--regions must name 1 to {MAX_MEMBERS} regions, one for each member, not {len(members)}", as_json)
    if not protocols:
        fail(2, f"--protocol must name at least one of {', '.join(PROTOCOLS)}", as_json)
    for protocol in protocols:
        check_protocol(protocol, len(members), as_json)
        if has_own_timeouts(protocol, len(members)):
            say(f"{protocol} has no method set_timeouts, so it keeps its own time-outs, whatever --timeout-ms is")
    clients = tuple(dict.fromkeys(clients or members))
    source = str(latencies or SOURCE)
    try:
        table = geography.read_table(latencies) if latencies else ROUND_TRIPS_MS
        times = geography.round_trips_between(table, {*members, *clients}, source if latencies else "the built-in table")
    except (OSError, geography.LatencyError) as error:
        fail(2, str(error), as_json)
    measure = partial(simulate, _setup(members, times, numbers), protocols, clients, numbers["seed"])
    modules = [protocol.partition(":")[0] for protocol in protocols if is_plugin(protocol)]
    repetitions, problems = _repeat(measure, numbers["repeat"], engine, modules, as_json)
    settings = {
        "regions": ",".join(members), "round_trips": source,
        **{f"{name}_percent": numbers[name] for name in ("jitter", "asymmetry", "outliers")},
        **{name: numbers[name] for name in ("outlier_ms", "sync_ms", "timeout_ms", "rate", "seconds")},
        "repetitions": numbers["repeat"], "first_seed": numbers["seed"], "time": "virtual",
    }  # fmt: skip
    _finish(repetitions, problems, settings, files, as_json)


def usual_setup(seconds: float) -> Setup:
    """Returns the setup that `wan` has without options, with runs of this virtual length."""
    members = tuple(REGIONS.split(","))
    times = geography.round_trips_between(ROUND_TRIPS_MS, set(members), "the built-in table")
    return _setup(members, times, {option.name or "": option.default for option in wan.params} | {"seconds": seconds})


def _setup(members: tuple[str, ...], times: geography.RoundTrips, numbers: dict[str, Any]) -> Setup:
    """Returns the setup that the options describe. `numbers`: the numeric options, in the units of the command line."""
    conditions = network.Conditions(
        times,
        jitter=numbers["jitter"] / 100,
        asymmetry=numbers["asymmetry"] / 100,
        outliers=numbers["outliers"] / 100,
        outlier_us=round(numbers["outlier_ms"] * 1000),
    )
    return Setup(
        members,
        conditions,
        rate=numbers["rate"],
        duration_us=round(numbers["seconds"] * 1_000_000),
        sync_us=round(numbers["sync_ms"] * 1000),
        timeout_us=numbers["timeout_ms"] * 1000,
    )


def _repeat(
    measure: Callable[[int], Repetition], repeat: int, engine: str | None, modules: Sequence[str], as_json: bool
) -> tuple[list[Repetition], list[str]]:
    """Returns the results of all repetitions, and a text for each that failed on a worker. Exits with 2 if the engine cannot be
    used."""
    if engine:
        try:
            return on_workers(engine, measure, repeat, None, say, modules)
        except EngineError as error:
            fail(2, str(error), as_json)
    repetitions = []
    for number in range(1, repeat + 1):
        say(f"repetition {number} of {repeat}")
        repetitions.append(measure(number))
    return repetitions, []


def _finish(
    repetitions: Sequence[Repetition], problems: list[str], settings: dict[str, Any], files: Sequence[Path], as_json: bool
) -> NoReturn:
    """Write the files, print the result, and exit: with 1 if there is a problem, otherwise with 0."""
    runs = [*one.runs for one in repetitions]
    problems = [*problems, *(problem for one in repetitions for problem in one.problems)]
    machines = {one.machine: one.environment for one in repetitions}
    figures = Figures(runs)
    result = {
        "latency": LATENCY, "machines": machines, "settings": settings, "runs": [asdict(run) for run in runs],
        "figures": figures.as_json(), "problems": problems,
    }  # fmt: skip
    text = json.dumps(result, indent=2)
    caption = f"{settings_text(settings)}. {simulated.NOTE} {LATENCY} Means with 95 % confidence intervals."
    cited = " ".join([caption, *dict.fromkeys(f"{settings_text(one)}." for one in machines.values())])
    write_files(files, text, WanRun, runs, partial(figures.plot, caption=cited) if runs else None)
    if as_json:
        echo(text)
    elif runs:
        show_machines(machines)
        console.print(caption, soft_wrap=True)
        show_table(*figures.table())
    for line in problems:
        echo(f"bench: {line}", err=True)
    sys.exit(1 if problems else 0)
