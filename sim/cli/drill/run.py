"""The commands that run drills: `list`, `run` and `incidents`."""

import contextlib
import json
import sys
from pathlib import Path
from typing import NoReturn

import click
from rich.live import Live as RichLive

from node.admin.errors import ClusterError
from node.io.terminal import echo
from sim.check.history import HistoryError
from sim.check.verdict import exit_code
from sim.cli.drill.output import console, fail
from sim.cli.drill.progress import CHANCE, figures_table, panel
from sim.cli.drill.summary import changes, summary, wrapped
from sim.cli.system_option import system_option
from sim.drill import run as drills
from sim.drill.live import Live
from sim.drill.run import LANES, LOCAL, MAX_SEED, DrillOptions, DrillResult, PreparedDrill, event_lines, make_folder, prepare
from sim.incidents.incident import load as load_incident
from sim.incidents.incident import names as incident_names
from sim.linux import require_linux
from sim.local.folder.layout import NETWORKS, RELAY
from sim.local.network.links import LinksError
from sim.report import difference
from sim.report.run_folder import read_verdict
from sim.scenario import scenario as scenarios
from sim.systems.system import SystemUnavailable
from sim.workload.stream import DataError
lazy from sim.cli.drill import incidents as command


@click.command("list")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def list_(as_json: bool) -> None:
    """List the scenarios and incidents that ship with the project."""
    known = {name: scenarios.load(name).title for name in scenarios.names()}
    known |= {name: load_incident(name).title for name in incident_names()}
    echo(json.dumps(known) if as_json else "\n".join(f"{name:16} {title}" for name, title in known.items()))


@click.command()
@click.argument(
    "scenario", required=False, help="A name from `drill list`, or a TOML file.  [default: `default`; with --system `durability`]"
)
@click.option(
    "--protocol",
    help="Use this protocol instead of the scenario's: raft, bft, or your own as module:Class. If you name no scenario, bft "
    "runs the scenario `bft`.",
)
@click.option("--machine", help="Use this state machine instead of the scenario's: kv, or your own as module:Class.")
@system_option
@click.option(
    "--kill-only", is_flag=True, help="With --system, cuts only kill the nodes and drop no unsynced data. Use it as a control."
)
@click.option(
    "--allow-stale-reads", is_flag=True, help="With --system, do not fail the run for a stale read. A lost write still fails it."
)
@click.option(
    "--seed",
    type=click.IntRange(0, MAX_SEED),
    help="Seed for all random choices, such as the requests and the unsynced bytes that a cut loses.  [default: random]",
)
@click.option(
    "--world",
    type=click.Choice(drills.WORLDS),
    default=drills.LOCAL,
    show_default=True,
    help="Run real processes (local), or run the same nodes with simulated time, network and disks (virtual).",
)
@click.option(
    "--links",
    type=click.Choice(NETWORKS),
    default=RELAY,
    show_default=True,
    help="Connect real processes through a relay, or through network namespaces, which need root.",
)
@click.option(
    "--against",
    type=click.Path(path_type=Path),
    metavar="FOLDER",
    help="Use the running cluster in this folder (see `ridethrough cluster up`). A model that has data stays as it is. An "
    "empty one keeps what it learns from the load, and so does a state machine of your own.",
)
@click.option("--train", is_flag=True, help="With --against, let the load train the model for good, even if it has your data.")
@click.option(
    "--before",
    type=click.Path(path_type=Path),
    metavar="FOLDER",
    help="Start the nodes from this checkout of another version, until the scenario upgrades them. If it has a .venv, they "
    "use its Python. Needs --world local.",
)
@click.option("--out", type=click.Path(path_type=Path), help="Folder for the results.  [default: runs/<time>-<scenario>-<seed>]")
@click.option("--ratings", type=click.Path(path_type=Path), help="Train with this table of ratings or other interactions.")
@click.option("--synthetic", "use_synthetic", is_flag=True, help="Train with random data instead of MovieLens.")
@click.option("--checks", "all_checks", is_flag=True, help="List every check, and the figures that differ from the previous run.")
@click.option("--json", "as_json", is_flag=True, help="Print the verdict as JSON on standard output.")
def run(
    scenario: str | None,
    protocol: str | None,
    machine: str | None,
    system: str | None,
    kill_only: bool,
    allow_stale_reads: bool,
    seed: int | None,
    world: str,
    links: str,
    against: Path | None,
    train: bool,
    before: Path | None,
    out: Path | None,
    ratings: Path | None,
    use_synthetic: bool,
    all_checks: bool,
    as_json: bool,
) -> None:
    """Run a scenario and check the result.

    A scenario describes a cluster, its load, and the power cuts and faults that it must survive. Try `ridethrough drill run
    quick`, which takes less than a minute."""
    if scenario in incident_names():
        if (
            protocol
            or machine
            or system
            or kill_only
            or allow_stale_reads
            or against
            or train
            or ratings
            or use_synthetic
            or before
            or all_checks
            or links != RELAY
        ):
            fail(2, f"{scenario} is an incident; only --seed, --world, --out and --json can be used with it", as_json)
        replay((scenario,), 1 if seed is None else seed, world, None, out, as_json)
    options = DrillOptions(
        protocol=protocol,
        machine=machine,
        world=world,
        links=links,
        against=against,
        train=train,
        before=before,
        ratings=ratings,
        synthetic=use_synthetic,
        system=system,
        kill_only=kill_only,
        allow_stale_reads=allow_stale_reads,
    )
    try:
        with contextlib.redirect_stdout(sys.stderr):  # what a user's class prints must not end up in the JSON
            drill = prepare(scenario, options, seed, out)
    except (scenarios.ScenarioError, DataError, LinksError, ClusterError, SystemUnavailable) as error:
        fail(2, str(error), as_json)
    console.print(drill.command, style="bold", soft_wrap=True)
    console.print(f"Scenario: {drill.scenario.title}", soft_wrap=True)
    if drill.stream:
        console.print(f"Training data: {drill.stream.report}", soft_wrap=True)
    console.print(f"The results go to {drill.folder}", soft_wrap=True)
    for warning in drill.warnings:
        console.print(warning, style="yellow", soft_wrap=True)
    try:
        with contextlib.redirect_stdout(sys.stderr):
            result = carry_out(drill)
    except scenarios.ScenarioError as error:
        fail(2, str(error), as_json)
    except (ClusterError, LinksError) as error:
        fail(3, str(error), as_json)
    except OSError as error:
        fail(3, f"{error.filename or drill.folder}: {(error.strerror or str(error)).lower()}", as_json)
    except KeyboardInterrupt:
        fail(3, "interrupted; a cluster that the run started was taken down", as_json)
    except HistoryError as error:
        fail(1, str(error), as_json)
    show_result(result, as_json, all_checks)
    sys.exit(exit_code(result.verdict))


def carry_out(drill: PreparedDrill) -> DrillResult:
    """Run a drill and show its progress."""
    with RichLive(console=console, refresh_per_second=4, transient=True) as live:

        def print_event(line: str) -> None:
            time, unit, text = line.partition(" s  ")
            live.console.print(wrapped(text, console.width, f"  {time}{unit}"), soft_wrap=True)

        print_events = event_lines(print_event)

        def watch(state: Live) -> None:
            print_events(state)
            live.update(panel(state))

        return drill.run(watch, lambda message: live.update(f"checking the run: {message}"))


def show_result(result: DrillResult, as_json: bool, all_checks: bool = False) -> None:
    """Print the verdict of a run and where its report is."""
    verdict, folder, report = result.verdict, result.folder, result.report
    lanes = folder / LANES
    if as_json:
        paths = {"folder": str(folder), "report": str(report), **({"lanes": str(lanes)} if lanes.exists() else {})}
        echo(json.dumps({**verdict, **paths}))
        console.print(result.summary, soft_wrap=True)
    else:
        console.print()
        for paragraph in summary(verdict, console.width, all_checks):
            console.print(paragraph, soft_wrap=True)
        show_changes(result, all_checks)
    console.print(f"Report: {report}", soft_wrap=True)
    if lanes.exists():
        console.print(f"Diagram of all messages: {lanes}", soft_wrap=True)


def show_changes(result: DrillResult, as_table: bool) -> None:
    """Print how a run differs from the previous run of its scenario, if there is one."""
    earlier = difference.earlier_run(result.folder, result.verdict)
    if earlier is None:
        return
    figures = difference.compare_figures([read_verdict(earlier), result.verdict])
    if as_table:
        console.print(figures_table([earlier.name, "this run"], [row for row in figures if len(set(row.values)) > 1]))
        console.print(wrapped(CHANCE, console.width), soft_wrap=True)
    else:
        console.print(wrapped(changes(earlier.name, figures), console.width), soft_wrap=True)


@click.command()
@click.argument("names", nargs=-1, help="Incidents from `drill list`, or TOML files.  [default: all]")
@click.option(
    "--seed",
    type=click.IntRange(0, MAX_SEED),
    default=1,
    show_default=True,
    help="Seed for the load and all other random choices.",
)
@click.option(
    "--world",
    type=click.Choice(drills.WORLDS),
    default=drills.VIRTUAL,
    show_default=True,
    help="Run on simulated time (virtual), or run real processes (local), which takes 4 minutes and only one incident.",
)
@click.option("--jobs", type=click.IntRange(1, 64), help="Number of simulations to run at once.  [default: one per core]")
@click.option("--out", type=click.Path(path_type=Path), help="Folder for the results.  [default: runs/<time>-incidents-<seed>]")
@click.option("--json", "as_json", is_flag=True, help="Print the comparison as JSON on standard output.")
def incidents(names: tuple[str, ...], seed: int, world: str, jobs: int | None, out: Path | None, as_json: bool) -> None:
    """Run models of real outages.

    Each incident runs four times under the same load: with all nodes on one power feed or on separate feeds, and with or without
    protection against overload. The run with separate feeds and protection must pass. The exit code is 1 if it fails or if any
    run loses an acknowledged write, and 4 if it is void."""
    replay(names, seed, world, jobs, out, as_json)


def replay(names: tuple[str, ...], seed: int, world: str, jobs: int | None, out: Path | None, as_json: bool) -> NoReturn:
    """Run incidents and exit. See the command `incidents`."""
    try:
        if world == LOCAL:
            require_linux("--world local", scenarios.ScenarioError)
        folder = make_folder(out, f"incidents-{seed}", {})
        code = command.replay(chosen=names, seed=seed, world=world, jobs=jobs, folder=folder, as_json=as_json, console=console)
    except scenarios.ScenarioError as error:
        fail(2, str(error), as_json)
    except OSError as error:
        fail(2, f"{folder}: {(error.strerror or str(error)).lower()}; give another --out", as_json)
    except (ClusterError, LinksError) as error:
        fail(3, str(error), as_json)
    except KeyboardInterrupt:
        fail(3, "interrupted; the cluster was taken down", as_json)
    sys.exit(code)
