"""The command `ridethrough partition explore`."""

import json
import sys
import time
from pathlib import Path
from typing import Any, Final, NoReturn

import click

from node.admin.console import Console
from node.admin.tables.table_files import CSV, FORMATS, TableError, check_formats
from node.io import private_files
from node.io.config.plugins import PluginError
from node.io.durable_file import is_vacant
from node.io.terminal import echo
from sim import native
from sim.cli.command_line import Finite, Names
from sim.cli.partition import native_choice, output
from sim.cli.partition import options as shared
from sim.cli.partition.mutants import exit_as_mutant
from sim.cli.partition.output import fail, say
from sim.engine import EngineError
from sim.engine.sources import OtherSources, fingerprint
from sim.explore import campaign as campaigns
from sim.explore import worker
from sim.explore.failure_kinds import examples
from sim.explore.guided.corpus import load, save
from sim.explore.replay import plan_line, replay, replay_line, write
from sim.explore.request import Request, check
from sim.explore.seed_table import seed_table
from sim.explore.summary import EXIT_BAD_INPUT, Summary
from sim.explore.time_limit import HANGS
from sim.faults.fault import FaultError, ScheduleError
from sim.virtual import plan as plans
from sim.virtual.plan import Plan

REPORTED: Final = 3
"""How many failing seeds of a campaign get a report. With more kinds of failure than this, the first seed of each gets one."""
BAD_INPUT: Final = (ScheduleError, FaultError, PluginError, TableError, EngineError, OtherSources)
"""Exceptions that invalid options or an unsuitable environment cause. Their text is shown to the user."""


@click.command()
@click.option("--seeds", type=click.IntRange(min=1), help="How many seeds to run.  [default: 100, or no limit with --minutes]")
@click.option("--first", type=click.IntRange(0, 1 << 63), default=0, show_default=True, help="The first seed.")
@click.option("--jobs", type=click.IntRange(1, 1024), help="Number of worker processes.  [default: one per core]")
@click.option("--minutes", type=Finite(min=0, min_open=True), help="Start no more seeds after this many minutes.")
@click.option(
    "--stop-after",
    type=click.IntRange(min=0),
    default=0,
    show_default=True,
    help="Stop after this many failures of any kind. With 0, all seeds are run.",
)
@click.option(
    "--complete/--no-complete",
    default=None,
    help="Call the campaign void unless every kind of fault had an effect and every mark (a rare branch of the code) was "
    f"reached.  [default: on for raft with all kinds of faults and at least {campaigns.COMPLETE_FROM:,} seeds]",
)
@click.option("--guided", is_flag=True, help="Derive new runs from earlier ones that reached rare branches of the code.")
@click.option(
    "--corpus",
    type=click.Path(path_type=Path, file_okay=False),
    metavar="FOLDER",
    help="Like --guided, but begin with the plans in this folder, and add those that reach something new.",
)
@click.option("--engine", metavar="ADDRESS", help="Run the seeds on the Dask cluster whose scheduler has this address.")
@click.option(
    "--out",
    type=click.Path(path_type=Path),
    help="Write the summary, a table of the seeds, their trace hashes and the reports of failures to this empty folder.",
)
@click.option(
    "--format",
    "formats",
    type=Names(FORMATS),
    default=CSV,
    show_default=True,
    help=f"File formats for the table of the seeds, separated by commas: {', '.join(FORMATS)}.",
)
@click.option("--json", "as_json", is_flag=True, help="Print only one JSON object on standard output.")
@click.option(
    "--mutant",
    "as_mutants",
    multiple=True,
    metavar="NAME|FILE",
    help="Test the code with a deliberate bug: one of the command `mutants`, or your own in FILE.toml. May be repeated.",
)
@shared.plan_options
def explore(
    seeds: int | None, first: int, jobs: int | None, minutes: float | None, stop_after: int, complete: bool | None,
    guided: bool, corpus: Path | None, engine: str | None, out: Path | None, formats: tuple[str, ...], as_json: bool,
    as_mutants: tuple[str, ...], **asked: Any,
) -> None:  # fmt: skip
    """Simulate a cluster many times with random faults, and check every run.

    Each run is determined by a number, its seed, so a failure can be repeated exactly with `replay`. The checks that watch a run
    are called oracles, and all runs together are a campaign."""
    if as_mutants:
        if engine:
            fail("--engine cannot be used with --mutant, because its workers run the unchanged code", as_json)
        exit_as_mutant(as_mutants, as_json)
    request = shared.request(**asked)
    if seeds is None:
        seeds = campaigns.FOR_EVER if minutes else 100
    if complete is None:
        complete = campaigns.usually_complete(request, seeds)
    known: list[Plan] = []
    console = Console(stderr=True)
    try:
        if out is not None and not is_vacant(out):
            fail(f"{out} is not an empty folder; give another --out", as_json)
        check(request)
        check_formats(formats)
        if corpus is not None:
            known = load(corpus, request)
        if out is not None:
            private_files.make_folder(out)
    except BAD_INPUT as error:
        fail(str(error), as_json)
    except OSError as error:
        fail(f"--out {out}: {error}", as_json)
    guided = guided or corpus is not None
    campaign = campaigns.Campaign(
        request=request,
        seeds=seeds,
        first=first,
        minutes=minutes or 0.0,
        stop_after=stop_after,
        complete=complete,
        guided=guided,
        corpus=tuple(known),
    )
    try:
        with worker.start(request, seeds, jobs, engine) as running:
            lines = output.beginning(campaign, running.description, fingerprint(request.modules()), native_choice.chosen())
            say(lines, as_json)
            with seed_table(out, formats, lambda message: say([message], True)) as record, output.progress(console) as watch:
                summary = campaigns.run(campaign, running, watch, record)
    except BAD_INPUT as error:
        fail(str(error), as_json)
    if corpus is not None:
        try:
            say([f"Added {save(corpus, summary.kept)} new plans to {corpus}"], as_json)
        except OSError as error:
            echo(f"partition: cannot write to --corpus {corpus}: {error}", err=True)
    finish(summary, out, as_json)


def finish(summary: Summary, out: Path | None, as_json: bool) -> NoReturn:
    """Print the results of a campaign, write its reports, and exit."""
    request = summary.request
    if summary.failures and out is None:
        gravest = examples(summary.kinds(), 1)[0]
        out = Path("runs") / f"{time.strftime('%Y%m%d-%H%M%S')}-explore-{gravest.plan.seed}"
    replays = {result.plan.seed: replay_line(request, result.plan.seed) for result in summary.failures}
    if summary.guided and out is not None:
        # A plan of a guided campaign cannot be drawn again from its seed.
        replays = {result.plan.seed: _saved(request, out, result.plan) for result in summary.failures}
    # Print the results first, in case the reports cannot be written.
    say(output.ending(summary, replays), as_json)
    code = summary.exit_code()
    folders: dict[int, str] = {}
    try:
        found = write_results(summary, replays, folders, out, as_json)
    except OSError as error:
        if isinstance(error, BrokenPipeError):
            raise
        echo(f"partition: cannot write the results: {error}", err=True)
        found = {**summary.as_json(replays, folders), "native": native.active()}
        code = code or EXIT_BAD_INPUT
    if as_json:
        echo(json.dumps({**found, "exit_code": code}))
    sys.exit(code)


def _saved(request: Request, out: Path, plan: Plan) -> str:
    """Save a failing plan. Returns the command that replays it. If the plan cannot be written, a message is printed."""
    path = out / "plans" / f"{plan.seed}.json"
    try:
        private_files.make_folder(path.parent)
        private_files.write_text(path, plans.dumps(plan) + "\n")
    except OSError as error:
        echo(f"partition: cannot write the plan of seed {plan.seed}: {error}", err=True)
    return plan_line(request, path)


def write_results(
    summary: Summary, replays: dict[int, str], folders: dict[int, str], folder: Path | None, as_json: bool
) -> dict[str, Any]:
    """Write the hash of each run, the summary and the reports to `folder`, and add the path of each report to `folders` (seed ->
    path). Returns the summary for JSON output. Raises OSError."""
    request = summary.request
    for result in examples(summary.kinds(), REPORTED):
        assert folder is not None
        seed = result.plan.seed
        if result.oracle == HANGS:
            say([f"Running seed {seed} again for its report, until it hangs"], as_json)
        report = write(folder / f"seed-{seed}", replay(request, result.plan, replays[seed]))
        folders[seed] = str(report)
        say([f"The report of seed {seed} is {report}"], as_json)
    found = {**summary.as_json(replays, folders), "native": native.active()}
    if folder is not None:
        private_files.make_folder(folder)
        rows = "".join(f"{seed} {trace_hash}\n" for seed, trace_hash in summary.hashes)
        private_files.write_bytes(folder / "hashes.txt", rows.encode())  # the same bytes on every system
        private_files.write_text(folder / "summary.json", json.dumps({"format": 1, **found}, indent=1) + "\n")
        say([f"All results are in {folder}"], as_json)
    return found
