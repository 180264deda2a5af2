"""The commands `ridethrough partition replay`, `shrink` and `debug`. Each runs one plan, which is drawn from a seed or read from
a file."""

import contextlib
import json
import math
import shlex
import signal
import sys
import time
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import click

from node.io import private_files
from node.io.config.plugins import PluginError, is_plugin
from node.io.documents import UnreadableFile
from node.io.schema import shown
from node.io.terminal import echo
from node.wording import counted
from sim.cli.command_line import Finite
from sim.cli.partition import options as shared
from sim.cli.partition import output
from sim.cli.partition.mutants import with_mutant_option
from sim.cli.partition.output import fail, say
from sim.explore.debug import language
from sim.explore.debug.language import CommandError
from sim.explore.failure_kinds import signature
from sim.explore.replay import TracedRun, as_command, describe_plan, plan_line, replay, replay_line, verdict_lines, write
from sim.explore.request import Request, check, check_plan
from sim.explore.shrink import HarnessFailed, Neighbour, NotFailing, Reduction, Shrinker, Shrunk, nearest_passing, size
from sim.explore.summary import EXIT_CRASH, EXIT_OK, EXITS
from sim.explore.worker import plan_of_seed, run_plan
from sim.faults.fault import FaultError, ScheduleError
from sim.report import terminal
from sim.report.divergence import lines as divergence_lines
from sim.virtual import plan as plans
from sim.virtual.plan import MAX_SEED, Plan
from sim.virtual.records.result import RunResult

# Its classes inherit from the simulator's, which other commands may use compiled. An interpreted class cannot inherit from those.
lazy from sim.explore.debug.session import Answer, Session


@contextlib.contextmanager
def exit_on_error(as_json: bool) -> Iterator[None]:
    """Print the error and exit if the input is invalid, a file cannot be written, or the test harness fails."""
    try:
        yield
    except (ScheduleError, FaultError, PluginError, terminal.TerminalError, NotFailing) as error:
        fail(str(error), as_json)
    except HarnessFailed as error:
        fail(str(error), as_json, EXIT_CRASH)
    except BrokenPipeError:
        raise
    except OSError as error:
        fail(f"cannot write: {error}", as_json)


def load_plan(what: str, request: Request) -> tuple[Plan, str]:
    """Returns the plan for a seed or a plan file, and the command that replays it. Raises ScheduleError, FaultError or
    PluginError."""
    check(request)
    if what.isdecimal():
        if len(what) > len(str(MAX_SEED)) or int(what) > MAX_SEED:
            raise ScheduleError(f"{shown(what)} is not a seed; seeds are numbers from 0 to {MAX_SEED}")
        return plan_of_seed(request, int(what)), replay_line(request, int(what))
    path = Path(what)
    try:
        plan = plans.read(path)
    except ScheduleError as error:
        if isinstance(error.__cause__, UnreadableFile):
            raise ScheduleError(
                f"{shown(what)} is neither a seed nor a file that can be read: {error.__cause__.reason}"
            ) from None
        raise
    line = plan_line(request, path)
    if is_plugin(plan.protocol) and is_plugin(request.options.protocol):  # this is how an author checks a repair
        plan = replace(plan, protocol=request.options.protocol)
        line += f" --protocol {shlex.quote(plan.protocol)}"
    try:
        check_plan(request, plan)
    except (PluginError, FaultError) as error:
        raise ScheduleError(f"{what}: {error}") from error
    return request.suited(plan), line


@click.command("replay")
@click.argument("what", metavar="SEED|PLAN.json", help="A seed, or a file with a saved plan.")
@click.option("--trace", "show_trace", is_flag=True, help="Print every event of the run, with a column for each node.")
@click.option("--around", type=Finite(min=0), metavar="MS", help="Limit --trace to this many ms before and after the failure.")
@click.option("--at", type=Finite(min=0), metavar="S", help="Centre --around on this second instead of the failure.")
@click.option("--kind", "moments", multiple=True, help="Limit --trace to events of this kind. May be repeated.")
@click.option("--node", "at_nodes", multiple=True, help="Limit --trace to events of this node. May be repeated.")
@click.option(
    "--report", type=click.Path(path_type=Path), metavar="DIR", help="Write report.html and the run's other files to this folder."
)
@click.option(
    "--save",
    type=click.Path(path_type=Path),
    metavar="PLAN.json",
    help="Write the plan to a file that can be edited and replayed.",
)
@click.option("--hash-only", is_flag=True, help="Print only the hash of the run's trace.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object on standard output.")
@shared.plan_options
@with_mutant_option
def replay_(
    what: str, show_trace: bool, around: float | None, at: float | None, moments: tuple[str, ...], at_nodes: tuple[str, ...],
    report: Path | None, save: Path | None, hash_only: bool, as_json: bool, **asked: Any,
) -> None:  # fmt: skip
    """Run one seed, or a saved plan, and show the run in detail.

    A plan describes one run: the cluster, its load and its faults. A seed gives the same plan as in `explore` only with the same
    options, so copy the command that `explore` has printed. A saved plan ignores these options, except that --protocol runs it
    with another protocol of your own."""
    if math.isinf((at or 0) * 1e6 + (around or 0) * 1000):
        raise click.UsageError("--at or --around is too large; leave out both to see the whole run")
    if at is not None and around is None:
        raise click.UsageError("--at needs --around MS: how long before and after this time events are shown")
    if hash_only and report is not None:
        raise click.UsageError("--hash-only records nothing, so it cannot write a --report")
    request = shared.request(**asked)
    with exit_on_error(as_json):
        plan, line = load_plan(what, request)
        if save is not None:
            save.write_text(plans.dumps(plan) + "\n", encoding="utf-8")
        if report is not None:
            private_files.make_folder(report)
        if hash_only:
            result, _ = run_plan(request, plan)
            found = {"seed": plan.seed, "outcome": result.outcome, "trace_hash": result.trace_hash}
            echo(json.dumps(found) if as_json else result.trace_hash)
            sys.exit(EXITS[result.outcome])
        run = replay(request, plan, line)
        if show_trace:
            rows = terminal.lines(
                run.trace, run.facts(), kinds=moments or None, nodes=at_nodes or None,
                around_us=None if around is None else int(around * 1000), at_us=None if at is None else int(at * 1e6),
            )  # fmt: skip
            say(list(rows), as_json)
            if around is not None:
                say([output.window(run.result, around, at)], as_json)
        place = write(report, run) if report is not None else None
    _print_result(run, place, as_json)
    sys.exit(EXITS[run.result.outcome])


def _print_result(run: TracedRun, report: Path | None, as_json: bool) -> None:
    result = run.result
    effects = ", ".join(f"{name} ({count:,})" for name, count in result.bites.items() if count)
    activity = [
        f"These faults had an effect (how often): {effects}." if effects else "No fault had an effect.",
        f"Clients started {result.operations:,} operations, and {result.acknowledged:,} were acknowledged. The network dropped "
        f"{result.dropped:,} of {result.messages:,} messages.",
    ]
    lines = [
        *describe_plan(result.plan),
        "",
        *(activity if result.plan.walk is None else []),
        f"The trace has {len(run.trace.moments):,} events, and its hash is {result.trace_hash}.",
        *verdict_lines(result),
        f"To replay it: {run.command}",
    ]
    if report is not None:
        lines.append(f"The report is {report}")
    say(lines, as_json)
    if as_json:
        echo(json.dumps({**run.as_json(), "report": str(report) if report else None}))


@click.command()
@click.argument("what", metavar="SEED|PLAN.json", help="A seed, or a file with a saved plan.")
@click.option("--out", type=click.Path(path_type=Path), help="Folder for the results.  [default: runs/<time>-shrunk-<seed>]")
@click.option("--budget", type=Finite(min=0), default=120.0, show_default=True, help="Stop shrinking after this many seconds.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object on standard output.")
@shared.plan_options
@with_mutant_option
def shrink(what: str, out: Path | None, budget: float, as_json: bool, **asked: Any) -> None:
    """Find a smaller plan that still fails in the same way, and a similar plan that passes.

    A plan describes one run: the cluster, its load and its faults. The output ends with the point at which the failing run and
    the passing run begin to differ."""
    request = shared.request(**asked)
    began = time.perf_counter()

    def watch(step: Reduction) -> None:
        if step.plan.walk is not None:
            echo(f"{time.perf_counter() - began:7.1f}  {step.tried:5}  {len(step.plan.walk):6}", err=True)
            return
        faults, parties, us, odd = size(step.plan)
        echo(
            f"{time.perf_counter() - began:7.1f}  {step.tried:5}  {faults:6}  {parties:17}  {us / 1e6:10.3f} s  {odd:16}",
            err=True,
        )

    with exit_on_error(as_json):
        plan, line = load_plan(what, request)
        say([as_command(line, "shrink"), *describe_plan(plan)], as_json)
        if out is not None:
            private_files.make_folder(out)
        echo(f"\nLooking for smaller plans that still fail, for at most {budget:g} s. Each one found gets a row.", err=True)
        columns = "faults  nodes and clients        length  unusual settings" if plan.walk is None else " steps"
        echo(f"seconds   runs  {columns}", err=True)
        shrunk = Shrinker(request, budget, watch).shrink(plan)
        shrunk.neighbour = nearest_passing(request, shrunk.result)
        folder = out or Path("runs") / f"{time.strftime('%Y%m%d-%H%M%S')}-shrunk-{plan.seed}"
        command = plan_line(request, folder / "plan.json")
        run = replay(request, shrunk.result.plan, command)
        report = write(folder, run, [f"shrunk from: {line}"])
    near = shrunk.neighbour
    if near is not None:
        private_files.write_text(folder / "divergence.txt", "\n".join(_neighbour_lines(near)) + "\n")
        private_files.write_text(folder / "passing-plan.json", plans.dumps(near.plan) + "\n")
    lines = _shrunk_lines(shrunk, run.result, time.perf_counter() - began)
    say([*lines, "", f"The report is {report}", f"To replay the smallest plan: {command}"], as_json)
    if as_json:
        found = {
            **run.as_json(), "signature": list(signature(run.result)), "tried": shrunk.tried, "exhausted": shrunk.exhausted,
            "faults": len(run.result.plan.schedule), "faults_before": len(plan.schedule),
            "steps": [step.description for step in shrunk.steps], "plan": json.loads(plans.dumps(run.result.plan)),
            "report": str(report), "nearest_passing": None if near is None else {
                "words": near.description, "at": near.divergence.at, "common": near.divergence.common,
                "differs": list(near.divergence.differs),
            },
        }  # fmt: skip
        echo(json.dumps(found))
    sys.exit(EXIT_OK)


def _shrunk_lines(shrunk: Shrunk, result: RunResult, seconds: float) -> list[str]:
    """Describe how far a plan was shrunk, the run of the smallest plan, and the nearest plan that passes."""
    original, near = shrunk.original, shrunk.neighbour
    cut_short = " The time ran out, so a larger --budget may give a smaller plan." if shrunk.exhausted else ""
    before, after = size(original.plan), size(result.plan)
    rows = {
        "": ("before", "after"),
        "faults": (before[0], after[0]),
        "nodes and clients": (before[1], after[1]),
        "time until the failure": (f"{original.at / 1e6:.3f} s", f"{result.at / 1e6:.3f} s"),
        "client operations": (original.operations, result.operations),
        "unusual settings": (before[3], after[3]),
    }
    comparison = _neighbour_lines(near) if near else ["No single change that was tried makes this plan pass."]
    if result.plan.walk is not None:
        rows = {"": ("before", "after"), "steps": (original.turns, result.turns)}
        comparison = [] if shrunk.exhausted else ["The failure needs each of these steps."]
    return [
        "",
        f"Shrinking took {counted(shrunk.tried, 'run')} and {seconds:.1f} s.{cut_short}",
        *(f"  {name:22}  {old:>9}  {new:>9}" for name, (old, new) in rows.items()),
        "",
        *describe_plan(result.plan),
        *verdict_lines(result),
        f"The hash of its trace is {result.trace_hash}.",
        "",
        *comparison,
    ]


def _neighbour_lines(near: Neighbour) -> list[str]:
    return [f"The most similar plan that passes has one change: {near.description}.", *divergence_lines(near.divergence)]


# ----------------------------------------------------------------------------------------------------------------- the debugger


PROMPT: Final = "(debug) "
REPEATED: Final = ("step", "next")
"""Commands that an empty line repeats."""


@click.command()
@click.argument("what", metavar="SEED|PLAN.json", help="A seed, or a file with a saved plan.")
@click.option(
    "--command",
    "commands",
    multiple=True,
    metavar="TEXT",
    help="Run these debugger commands, separated by semicolons, and exit. May be repeated.",
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object for each command, each on a line of its own.")
@shared.plan_options
@with_mutant_option
def debug(what: str, commands: tuple[str, ...], as_json: bool, **asked: Any) -> None:
    """Stop a run at any moment or condition, look at every node, and step forwards or backwards.

    Type `help` in the debugger to see its commands. Without --command, it reads them from standard input. An invalid command
    ends the debugger with exit code 2, unless you typed it at a terminal.

    Example: debug 17 --command "until leader; show; back 3; messages" """
    request = shared.request(**asked)
    # Other commands handle SIGTERM like Ctrl-C. Here, Ctrl-C only returns to the prompt, but SIGTERM must end the process.
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    with exit_on_error(as_json):
        plan, line = load_plan(what, request)
        session = Session(request, plan)
    say([as_command(line, "debug"), *describe_plan(plan)], as_json)
    try:
        if commands:
            _run_script(session, commands, as_json)
        elif sys.stdin.isatty():
            _run_interactively(session, as_json)
        else:
            _run_script(session, sys.stdin, as_json)
    finally:
        session.close()


def _run_script(session: Session, lines: Iterable[str], as_json: bool) -> None:
    """Carry out commands until one fails or leaves the debugger."""
    try:
        for line in lines:
            for text, answer in _carry_out(session, line):
                if not as_json:
                    echo(f"{PROMPT}{text}")
                _print(text, answer, as_json)
            if session.ended:
                return
    except CommandError as error:
        fail(str(error), as_json)


def _run_interactively(session: Session, as_json: bool) -> None:
    """Read commands from a terminal, with a history and completion by the Tab key."""
    with contextlib.suppress(ImportError):  # Python has no readline on Windows, and can be built without it elsewhere
        import readline

        readline.set_completer(
            lambda text, number: dict(enumerate(language.completions(readline.get_line_buffer(), session.names))).get(number)
        )
        readline.set_completer_delims(" ;")
        readline.parse_and_bind("tab: complete")
    echo("`help` lists all commands.", err=as_json)
    last = ""
    while not session.ended:
        try:
            last = input(PROMPT).strip() or (last if last.startswith(REPEATED) else "")
            for text, answer in _carry_out(session, last):
                _print(text, answer, as_json)
        except CommandError as error:
            echo(str(error), err=True)
        except KeyboardInterrupt:
            echo("\n" + "\n".join(session.where().lines), err=as_json)
        except EOFError:
            echo()
            return


def _carry_out(session: Session, line: str) -> Iterator[tuple[str, Answer]]:
    """Carry out the commands of a line. Yields the text of each with its answer. Raises CommandError."""
    for command in language.parse(line, session.names):
        if session.ended:
            return
        yield command.text, session.execute(command)


def _print(text: str, answer: Answer, as_json: bool) -> None:
    if as_json:
        echo(json.dumps({"command": text, **answer.data}))
    else:
        for line in answer.lines:
            echo(line)
