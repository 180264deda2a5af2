"""The command `random-mutants`."""

import json
import sys
from typing import Final

import click

from node.io.terminal import echo
from sim.cli.command_line import INTERRUPTED, TimeLimit
from sim.engine import cores
from sim.selfcheck.mutants.catalogue import PROTOCOLS, MutantError
from sim.selfcheck.mutants.runner import SCOPE_S
from tests.tools.output import EXIT_BAD_INPUT, EXIT_FAILED, EXIT_PASSED, EXIT_VOID, fail
from tests.tools.random_mutants.random_changes import Draw, Results, campaign

VERDICTS: Final = {
    EXIT_PASSED: "PASSED: no mutant was missed, and the control passed",
    EXIT_FAILED: "FAILED: a mutant was missed, or the control did not pass",
    EXIT_VOID: "VOID: no mutant was tested",
}
"""Exit code -> the last line of a campaign."""


@click.command("random-mutants")
@click.argument("count", type=click.IntRange(1, 1000), help="How many conditions to change, one at a time.")
@click.option("--protocol", type=click.Choice(PROTOCOLS), default="raft", show_default=True, help="Protocol to change.")
@click.option("--draw", type=click.IntRange(min=0), default=0, show_default=True, help="Seed that chooses the conditions.")
@click.option("--first", type=click.IntRange(min=0), default=0, show_default=True, help="The first seed of the runs.")
@click.option("--seeds", type=click.IntRange(1, 10_000_000), default=200, show_default=True, help="Number of seeds per mutant.")
@click.option("--budget", type=TimeLimit(min=1), default=120.0, show_default=True, help="Maximum number of seconds per mutant.")
@click.option(
    "--exhaust",
    "scope_s",
    type=TimeLimit(min=0),
    default=SCOPE_S,
    show_default=True,
    help="If no seed catches a mutant of Raft, search each scope of `exhaust` for this many seconds. 0 skips that.",
)
@click.option("--jobs", type=click.IntRange(1, 256), help="How many mutants to run at once.  [default: one per core]")
@click.option("--json", "as_json", is_flag=True, help="Print only one JSON object on standard output.")
def random_mutants(
    count: int, protocol: str, draw: int, first: int, seeds: int, budget: float, scope_s: float, jobs: int | None, as_json: bool
) -> None:
    """Negate or remove randomly chosen conditions in the protocol and the node, and test whether anything notices.

    Any failed run or unit test counts as a catch. A mutant that behaves like the original code in all runs is listed, but does
    not count as missed. As a control, the unchanged source must pass the same seeds.

    The exit code is 0 if no mutant was missed and the control passed, and otherwise 1. It is 2 if the input was invalid, 4 if no
    mutant was tested, and 130 after an interruption."""
    jobs = jobs or cores()
    echo(f"random mutants of {protocol}: draw {draw}, at most {seeds} seeds each, {jobs} jobs", err=True)
    drawn = Draw(protocol=protocol, draw=draw, count=count, first=first, seeds=seeds, budget=budget, scope_s=scope_s)
    try:
        results = campaign(drawn, jobs, lambda line: echo(line, err=True))
    except MutantError as error:
        fail(str(error), as_json)

    code = _exit_code(results)
    if as_json:
        reason = {"error": results.error} if results.error else {}
        echo(json.dumps({**results.as_json(), **reason, "exit_code": code}))
    else:
        echo("\n".join(results.text()))
    if code in VERDICTS:
        echo(VERDICTS[code], err=as_json)
    if results.error:
        echo(f"error: {results.error}", err=True)
    sys.exit(code)


def _exit_code(results: Results) -> int:
    if results.interrupted and not results.failed:
        return EXIT_BAD_INPUT if results.error else INTERRUPTED
    if not results.green:
        return EXIT_FAILED
    return EXIT_VOID if results.void else EXIT_PASSED
