"""The command `grid`: many drills of one scenario, with other values of its keys."""

import contextlib
import json
import sys
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures.process import BrokenProcessPool
from pathlib import Path
from typing import Final

import click

from node.admin.errors import ClusterError
from node.admin.tables.table_files import CSV, TableError
from node.io.terminal import echo
from sim import invocation
from sim.cli import command_line, tables
from sim.cli.drill.output import console, fail
from sim.cli.system_option import system_option
from sim.drill.run import WORLDS
from sim.engine import EngineError, why_died
from sim.grid import axes
from sim.grid.cells import MAX_RUNS
from sim.grid.phases import DURING, LOAD, SHARES
from sim.grid.plot import PANELS
from sim.grid.results import FAILED, FORMATS, PASSED, GridResult, GridRun, Mean
from sim.grid.run import RESULTS, SEEDS, prepare_grid
from sim.local.network.links import LinksError
from sim.report import simulated
from sim.scenario.scenario import ScenarioError
from sim.systems.system import SystemUnavailable
from sim.workload.stream import DataError

MAX_LISTED: Final = 10
"""Every run that failed is printed. Of the other runs with something to say, this many of each kind are."""


@click.command()
@click.argument("scenario", help="A name from `drill list`, or a TOML file.")
@click.option(
    "--vary",
    multiple=True,
    required=True,
    metavar="KEY=A,B,...",
    help="A key of the scenario, and the values to try. May be repeated. The first key is the horizontal axis of the plots.",
)
@click.option(
    "--seeds",
    type=click.IntRange(1, MAX_RUNS),
    default=SEEDS,
    show_default=True,
    help=f"Number of seeds for each combination. A grid may have {MAX_RUNS} runs in all.",
)
@click.option(
    "--world",
    type=click.Choice(WORLDS),
    help="Simulate the drills on all cores (virtual), or run real processes, one drill at a time (local).  "
    "[default: virtual; with --system local]",
)
@system_option
@click.option(
    "--allow-stale-reads", is_flag=True, help="With --system, do not fail a run for a stale read. A lost write still fails it."
)
@click.option("--jobs", type=click.IntRange(1, 256), help="Number of simulations to run at once.  [default: one per core]")
@click.option("--engine", metavar="ADDRESS", help="Simulate on the dask.distributed cluster with this scheduler.")
@click.option(
    "--format",
    "formats",
    type=command_line.Names(FORMATS),
    default=CSV,
    show_default=True,
    help=f"Formats of the tables, separated by commas: {', '.join(FORMATS)}.",
)
@click.option(
    "--plot",
    "plots",
    multiple=True,
    metavar="FIGURE[:EVENT[:PHASE]]",
    help="Also draw a plot of this figure alone, such as write_p99_ms:cut-1:during, as SVG and PDF. Figures joined with + "
    "share a plot. May be repeated.",
)
@click.option(
    "--out",
    type=click.Path(path_type=Path),
    help="Folder for the results. Runs that are already finished there are not repeated.  [default: runs/<time>-grid-<scenario>]",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def grid(
    *,
    scenario: str,
    vary: tuple[str, ...],
    seeds: int,
    world: str | None,
    system: str | None,
    allow_stale_reads: bool,
    jobs: int | None,
    engine: str | None,
    formats: tuple[str, ...],
    plots: tuple[str, ...],
    out: Path | None,
    as_json: bool,
) -> None:
    """Run a scenario with every combination of some values, and compare availability, goodput, latency and outages.

    \b
    Name a key by its path:    --vary cluster.nodes=4,7 --vary cuts.1.dark_s=1,5
    Change two keys together:  --vary cluster.nodes+cluster.domains=3+3,5+3
    Leave out a liar or fault: --vary liars.1.strategy=none,equivocate

    The means include only the runs that passed. A run fails only if it violates safety or a limit that you have stated yourself.
    The exit code is 0 if all runs passed, and 1 if a run failed. If none failed, it is 3 if a run was not possible or the grid
    was interrupted, and 4 if a run is void."""
    command_line.interrupt_on_sigterm()
    try:
        with contextlib.redirect_stdout(sys.stderr):  # what a user's class prints must not end up in the JSON
            prepared = prepare_grid(
                scenario, axes.parse(vary), seeds=seeds, world=world, system=system, allow_stale_reads=allow_stale_reads,
                jobs=jobs, engine=engine, formats=formats, plots=plots, out=out,
            )  # fmt: skip
    except (ScenarioError, TableError, DataError, LinksError, ClusterError, SystemUnavailable) as error:
        fail(2, str(error), as_json)
    stopped = ""
    try:
        with contextlib.redirect_stdout(sys.stderr):
            prepared.run(lambda line: console.print(line, soft_wrap=True))
    except KeyboardInterrupt:
        stopped = "interrupted"
    except BrokenProcessPool as error:
        stopped = why_died(error)
    except EngineError as error:
        stopped = str(error)
    except OSError as error:
        stopped = f"{error.filename or prepared.folder}: {(error.strerror or str(error)).lower()}"
    result = prepared.result
    code = result.exit_code
    if stopped:
        stopped += f"; to continue, repeat the command with --out {invocation.quote(str(result.folder))}"
        code = 1 if code == 1 else 3
    if as_json:
        echo(json.dumps(_as_json(result, code) | ({"error": stopped} if stopped else {})))
    elif result.runs:
        _show(result)
    if stopped:
        echo(f"drill: {stopped}", err=True)
    sys.exit(code)


def _files(result: GridResult) -> list[Path]:
    return sorted((result.folder / RESULTS).glob("*"))


def _as_json(result: GridResult, exit_code: int) -> dict[str, object]:
    return {
        "passed": result.passed,
        "exit_code": exit_code,
        "scenario": result.scenario,
        "world": result.world,
        "seeds": result.seeds,
        "runs": {**result.counts, "missing": result.missing},
        "warnings": list(result.warnings),
        "not_tested": result.not_tested,
        "beyond_promise": result.beyond_promise,
        "folder": str(result.folder),
        "files": [str(path) for path in _files(result)],
        "results": result.rows,
        "summary": result.summary,
    }


def _show(result: GridResult) -> None:
    tables.show(_service_table(result))
    # The whole load mixes all phases. It matters only for a run that has no others, or whose outage is in several.
    divided = [run for run in result.runs if run.has_divided_outage]
    show_load = bool(divided) or any(len(run.phases) == 1 for run in result.runs)
    for event in result.events:
        if event != LOAD or show_load:
            tables.show(_writes_table(result, event))
    if result.is_simulated:
        echo(simulated.NOTE)
    if divided:
        echo(f"In {_runs(divided)}, the longest outage spans several phases. The table `load` shows its whole length.")
    if unfinished := [run for run in result.runs if run.ends_in_outage]:
        echo(f"In {_runs(unfinished)}, the load ended before writes resumed; to measure the whole outage, raise `seconds`.")
    shown = [mean for mean in _all_means(result) if mean.figure in PANELS]
    if any(mean.at_deadline for mean in shown):
        echo("A latency marked with > is too low: it leaves out so many writes that were given up that it would be the deadline.")
    if any(mean.mean and mean.high is not None and mean.high - mean.mean > mean.mean for mean in shown):
        echo(f"Some intervals are wider than their means. To narrow them, repeat with more --seeds and --out {result.folder}")
    for line in (*result.beyond_promise, *result.warnings, *result.not_tested):
        echo(line)
    if missed := [run for run in result.runs if run.missed]:
        echo(f"{_runs(missed)} missed a limit that was not applied, because you have not stated it:")
        _list(missed, lambda run: f"  {run.cell.label} seed {run.seed}: {'; '.join(run.missed)}", "missed")
    _list([run for run in result.not_passed if run.verdict != FAILED], _why_not_passed, "verdict")
    for run in result.not_passed:
        if run.verdict == FAILED:
            echo(_why_not_passed(run))
    counts = {**result.counts, "not run": result.missing}
    left_out = "; only those that passed are in the means" if result.not_passed else ""
    echo(f"runs: {', '.join(f'{count} {verdict}' for verdict, count in counts.items() if count)}{left_out}")
    echo(f"The tables and plots are in {result.folder / RESULTS}: {', '.join(path.name for path in _files(result))}")


def _all_means(result: GridResult) -> list[Mean]:
    return [mean for cell in result.cells for runs in result.kinds_of(cell) for mean in result.means_of(runs).values()]


def _runs(runs: Sequence[GridRun]) -> str:
    return "1 run" if len(runs) == 1 else f"{len(runs)} runs"


def _list(runs: Sequence[GridRun], describe: Callable[[GridRun], str], column: str) -> None:
    for run in runs[:MAX_LISTED]:
        echo(describe(run))
    if len(runs) > MAX_LISTED:
        echo(f"and {len(runs) - MAX_LISTED} more; see the column `{column}` of the results")


def _why_not_passed(run: GridRun) -> str:
    return f"{run.verdict.upper()}  {run.cell.label} seed {run.seed}: {run.reason}\n  {run.command}"


def _service_table(result: GridResult) -> tables.Grid:
    periods = {"whole run" if event == LOAD else event: (event, DURING) for event in result.events}
    headings = {figure: f"{PANELS[figure]}\n({'%' if figure == 'fresh_share' else '% of time'})" for figure in SHARES}
    return _table(result, "What users got", "period", periods, headings)


def _writes_table(result: GridResult, event: str) -> tables.Grid:
    phases = {phase: (event, phase) for phase in result.events[event]}
    headings = {figure: title.replace(", ", "\n(") + ")" for figure, title in PANELS.items() if figure not in SHARES}
    table = _table(result, f"Writes {'during the whole' if event == LOAD else 'around'} {event}", "phase", phases, headings)
    table.spare = (headings["goodput_per_s"], headings["write_p99_ms"])
    return table


def _table(
    result: GridResult, title: str, first: str, periods: Mapping[str, tuple[str, str]], headings: Mapping[str, str]
) -> tables.Grid:
    """`periods`: the text in the column `first` -> an event and a phase. `headings`: a figure -> the name of its column."""
    has_beyond = bool(result.beyond_promise)
    groups = [(cell, runs, result.means_of(runs)) for cell in result.cells for runs in result.kinds_of(cell)]
    rows = []
    for name, period in periods.items():
        for cell, runs, means in groups:
            if (*period, "goodput_per_s") not in means:
                continue  # none of these runs had the event
            passed = sum(run.verdict == PASSED for run in runs)
            promise = [f"{len(runs)} {'beyond' if runs[0].beyond_promise else 'within'}"] if has_beyond else []
            figures = [_interval(means[*period, figure], passed) for figure in headings]
            rows.append([name, *map(axes.label_of, cell.steps), *promise, f"{passed}/{len(runs)}", *figures])

    numbers = [*(["promise"] if has_beyond else []), "passed", *headings.values()]
    columns = [first, *("+\n".join(axis.keys) for axis in result.axes), *numbers]
    title = simulated.titled(title, result.is_simulated)
    title += ": means over the seeds, with 95 % intervals" if result.seeds > 1 else ": one seed"
    return tables.Grid(title, columns, rows, right=frozenset(numbers), spare=numbers[-1:], framed=False)


def _interval(mean: Mean, passed: int) -> str:
    if mean.mean is None:
        return "> deadline" if mean.at_deadline else "-"

    scale = 100 if mean.figure in SHARES else 1
    text = f"{'> ' if mean.at_deadline else ''}{mean.mean * scale:,.1f}"
    if mean.low is not None and mean.high is not None:
        above, below = (f"{distance * scale:,.1f}" for distance in (mean.high - mean.mean, mean.mean - mean.low))
        low, high = (f"{end * scale:,.1f}".removesuffix(".0") for end in (mean.low, mean.high))
        # An interval that ends at what is possible is not symmetric.
        text += f" ({low}-{high})" if above != below and (low == "0" or high == "100") else f" ± {above}"
    return text if mean.runs == passed else f"{text} (of {mean.runs})"
