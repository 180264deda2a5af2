"""The command `ridethrough drill explore`."""

import contextlib
import json
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import click
from rich.live import Live as RichLive
from rich.text import Text

from node.admin.errors import ClusterError
from node.io.terminal import echo
from node.wording import counted, plural
from sim import invocation
from sim.check.history import HistoryError
from sim.check.verdict import PASSED
from sim.cli import command_line
from sim.cli.drill.output import console, fail
from sim.cli.drill.summary import wrapped
from sim.cli.system_option import system_option
from sim.drill import run as drills
from sim.drill.explore.campaign import MAX_SEEDS, SHRINKING_S, Campaign, Progress
from sim.drill.explore.exploration import Exploration, Finding
from sim.drill.explore.runs import NOT_POSSIBLE, Outcome
from sim.drill.explore.schedules import DRAWN, Event
from sim.drill.run import MAX_SEED, DrillOptions
from sim.local.network.links import LinksError
from sim.scenario.scenario import ScenarioError
from sim.systems.system import SystemUnavailable
from sim.workload.stream import DataError

_STYLES = {"passed": "green", "failed": "bold red", "void": "yellow", NOT_POSSIBLE: "yellow"}


@click.command()
@click.argument(
    "scenario", required=False, help="Take the cluster and the load from this scenario.  [default: each seed draws them]"
)
@click.option("--seeds", type=click.IntRange(1, MAX_SEEDS), default=10, show_default=True, help="Number of seeds.")
@click.option("--first", type=click.IntRange(0, MAX_SEED), default=1, show_default=True, help="The first seed.")
@click.option("--protocol", help="Protocol to run: raft, bft, or your own as module:Class.  [default: the scenario's, or raft]")
@click.option("--machine", help="State machine: ranking, kv, or your own as module:Class.  [default: ranking and kv in turn]")
@system_option
@click.option(
    "--allow-stale-reads", is_flag=True, help="With --system, do not fail a run for a stale read. A lost write still fails it."
)
@click.option(
    "--fault",
    "kinds",
    multiple=True,
    metavar="KIND",
    help=f"Draw only faults of this kind: {', '.join(DRAWN)}. May be repeated.  [default: all, but no damage with --system]",
)
@click.option(
    "--world",
    type=click.Choice(drills.WORLDS),
    default=drills.LOCAL,
    show_default=True,
    help="Run real processes (local), or simulate time, network and disks (virtual).",
)
@click.option("--stop-after", type=click.IntRange(0), default=0, help="Stop after this many failures.  [default: run all seeds]")
@click.option("--shrink/--no-shrink", default=True, help="Remove the faults that a failure does not need.  [default: shrink]")
@click.option(
    "--budget",
    type=command_line.Finite(0),
    default=SHRINKING_S,
    metavar="SECONDS",
    help=f"Time for shrinking. No new run begins after it.  [default: {SHRINKING_S:g}]",
)
@click.option(
    "--repeat",
    type=click.IntRange(0, 100),
    default=3,
    show_default=True,
    help="How often to rerun each shrunk scenario, to see how reliably it fails.",
)
@click.option(
    "--out",
    type=click.Path(path_type=Path),
    help="Folder for the results. If it already holds a campaign, that one is resumed.  [default: runs/<time>-explore]",
)
@click.option("--json", "as_json", is_flag=True, help="Print the summary as JSON on standard output.")
def explore(
    scenario: str | None,
    seeds: int,
    first: int,
    protocol: str | None,
    machine: str | None,
    system: str | None,
    allow_stale_reads: bool,
    kinds: tuple[str, ...],
    world: str,
    stop_after: int,
    shrink: bool,
    budget: float,
    repeat: int,
    out: Path | None,
    as_json: bool,
) -> None:
    """Run drills with random faults, and shrink those that fail.

    Each seed draws cuts and faults that overlap, and takes about half a minute, or a minute with --system. A failure is saved as
    a scenario that `drill run` can repeat. Ctrl-C lists the failures found so far, and exits with 1 if there are any."""
    options = DrillOptions(protocol=protocol, machine=machine, world=world, system=system, allow_stale_reads=allow_stale_reads)
    display = _Display()
    show = Progress(starts=display.starts, event=display.event, ends=display.ends, found=display.found)
    command_line.interrupt_on_sigterm()
    campaign, problem, code = None, "", 3
    try:
        with contextlib.redirect_stdout(sys.stderr):  # what a user's class prints must not end up in the JSON
            campaign = Campaign(scenario, options, seeds=range(first, first + seeds), kinds=kinds, out=out, show=show)
            console.print(Text(f"The results go to {campaign.result.folder}"), soft_wrap=True)
            with display.line:
                campaign.run(stop_after=stop_after, shrinks=shrink, repeats=repeat, budget_s=budget)
    except (ScenarioError, DataError, SystemUnavailable) as error:
        problem, code = str(error), 2
    except (ClusterError, LinksError, HistoryError) as error:
        problem = str(error)
    except OSError as error:
        problem = f"{error.filename or 'a run'}: {(error.strerror or str(error)).lower()}{_how_to_resume(campaign)}"
    except KeyboardInterrupt:
        problem = f"interrupted{_how_to_resume(campaign)}"
    if campaign is None or not campaign.result.runs or (code == 2 and not campaign.result.findings):
        fail(code, problem, as_json)
    result = campaign.result
    result.stopped = problem
    if as_json:
        echo(json.dumps(result.as_json()))
    console.print()
    for line in _summary(result):
        console.print(line, soft_wrap=True)
    if problem:
        echo(f"drill: {problem}", err=True)
    sys.exit(result.exit_code)


def _how_to_resume(campaign: Campaign | None) -> str:
    if campaign is None:
        return ""
    return f"; to resume, repeat the command with --out {invocation.quote(str(campaign.result.folder))}"


class _Display:
    """Two lines for each run, and below them what happens now."""

    def __init__(self) -> None:
        # A thread that redraws could hold a lock at the moment when a run is forked.
        self.line = RichLive(console=console, auto_refresh=False, transient=True, redirect_stdout=False, redirect_stderr=False)

    def starts(self, what: str, events: Sequence[Event]) -> None:
        console.print(wrapped(f"{what}: {'; '.join(map(str, events))}", console.width), soft_wrap=True)

    def event(self, line: str) -> None:
        self.line.update(Text(line, style="dim", no_wrap=True, overflow="ellipsis"), refresh=True)

    def ends(self, run: Outcome) -> None:
        self.event("")
        usual = f"{run.acknowledged_writes:,} writes were acknowledged"
        if run.beyond_promise:
            usual += "; at times the faults were so severe that only safety was checked"
        elif run.worst_period:
            usual += f". {run.worst_period}"
        line = wrapped(", ".join(run.failed) or "; ".join(run.reasons) or usual, console.width, f"  {run.outcome}: ")
        line.stylize(_STYLES[run.outcome], 2, 2 + len(run.outcome))
        console.print(line, soft_wrap=True)

    def found(self, finding: Finding) -> None:
        console.print(Text(f"  the smallest scenario so far: {finding.command}"), soft_wrap=True)


def _summary(result: Exploration) -> Iterator[Text]:
    width = console.width
    effects = ", ".join(f"{kind} ({result.effective[kind]} of {count})" for kind, count in result.drawn.most_common())
    yield wrapped(f"Faults that took effect: {effects}.", width)
    for finding in result.findings:
        yield from _described(finding, width)
    yield from (wrapped(sentence, width) for sentence in result.not_tested)
    counts = " and ".join(_counted(result.outcomes[outcome], outcome) for outcome in _STYLES if result.outcomes[outcome])
    if result.exit_code == PASSED:
        mark = "PASSED"
        counts += "; see above for what was not tested" * bool(result.not_tested)
    elif result.findings:
        mark = "FAILED"
    elif result.stopped:
        mark = "NOT FINISHED"
    else:
        mark = "NOT POSSIBLE" if result.outcomes[NOT_POSSIBLE] else "VOID"
        counts = "; ".join([counts, *result.void_reasons])
    yield wrapped(f"{mark}: {counted(len(result.runs), 'seed')} ran, of which {counts}", width)
    if result.outcomes["passed"] < len(result.runs):
        yield Text(f"The runs that did not pass are in {result.folder / 'runs'}")


def _counted(seeds: int, outcome: str) -> str:
    verb = "" if outcome in ("passed", "failed") else "was " if seeds == 1 else "were "
    return f"{seeds} {verb}{outcome}"


def _described(finding: Finding, width: int) -> Iterator[Text]:
    seeds = ", ".join(map(str, finding.seeds))
    where = "while shrinking seed" if finding.while_shrinking else f"in {plural('seed', len(finding.seeds))}"
    yield wrapped(f"{finding.check} failed {where} {seeds}: {finding.detail}", width)
    yield wrapped("; ".join(finding.faults), width, "  Faults: ")
    if len(finding.faults) > 1 and not finding.is_smallest:
        yield Text("  Fewer faults may be enough, because shrinking has not finished.")
    if finding.repeats:
        yield Text(f"  This scenario failed in {finding.repeats_failed} of {finding.repeats} further runs.")
    yield Text(f"  {finding.command}")
