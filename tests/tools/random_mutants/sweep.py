"""The command `sweep`: tries every change of a condition that `random-mutants` can draw, with the unit tests.

Twenty random mutants are a sample. A sweep shows whether any other sample could have a survivor.
"""

import json
import sys
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import click

from node.io.documents import read_json
from node.io.terminal import echo
from sim.cli.command_line import TimeLimit
from sim.engine import cores
from sim.installation import ROOT
from sim.selfcheck.mutants.catalogue import MutantError
from tests.tools.output import fail
from tests.tools.random_mutants import conditions, equivalent, unit_tests
from tests.tools.random_mutants.conditions import Change
from tests.tools.random_mutants.random_changes import tests_of
from tests.tools.random_mutants.unit_tests import Verdict

NOTICED, EQUIVALENT, SURVIVED, REFUTED = RESULTS = ("noticed", "equivalent", "survived", "wrongly called equivalent")
LEFT_OUT: Final = (
    "--ignore=tests/node/replica/test_world.py",
    "--deselect=tests/sim/virtual/test_cost_of_an_update.py::test_simulated_runs_make_a_bounded_number_of_function_calls",
)
"""The tests in `replica/test_world.py` share 20 s of simulated runs, which would be repeated for each of them. The test that
counts function calls would fail, because recording the values of conditions adds calls."""
_NAMING: Final = ("file", "function", "before", "nth", "after")
"""The fields that identify a change, even if lines have moved."""
REPORT_EVERY: Final = 200
"""Progress is reported after this many changes."""


def result_of(verdict: Verdict) -> str:
    """Returns one of `RESULTS`."""
    if equivalent.reason(verdict.change):
        return REFUTED if verdict.test else EQUIVALENT
    return NOTICED if verdict.test else SURVIVED


def _chosen(protocol: str, files: Sequence[str], again: Path | None) -> list[Change]:
    """Returns the changes to try. Raises MutantError."""
    changes = conditions.changes(ROOT, protocol)
    for file in files:
        if all(change.file != file for change in changes):
            raise MutantError(f"{file} has no conditions that are changed; these have: {', '.join(conditions.SOURCES[protocol])}")
    changes = [change for change in changes if not files or change.file in files]
    if again is None:
        return changes
    try:
        rows = read_json(again, pipe=True)["changes"]
        open_ = {tuple(row[name] for name in _NAMING) for row in rows if row["result"] == SURVIVED}
    except (ValueError, KeyError, TypeError) as error:
        raise MutantError(f"{again} is not the output of `sweep --json`: {error}") from None
    chosen = [change for change in changes if tuple(getattr(change, name) for name in _NAMING) in open_]
    if not files and len(chosen) < len(open_):
        raise MutantError(f"{len(open_) - len(chosen)} survivors in {again} are not among the changes; is --protocol the same?")
    return chosen


def _row(verdict: Verdict) -> dict[str, Any]:
    where = {name: getattr(verdict.change, name) for name in (*_NAMING, "line")}
    return {**where, "result": result_of(verdict), "test": verdict.test, "reaching": verdict.reaching, "tried": verdict.tried}


def _line(verdict: Verdict) -> str:
    change = verdict.change
    tests = verdict.test or (f"{verdict.tried} of {verdict.reaching} tests tried" if verdict.reaching else "no test reaches it")
    condition = f"`{change.before}`" + (f" (nth = {change.nth})" if change.nth > 1 else "")
    text = f"{change.file}:{change.line} {change.function}: {condition} -> `{change.after}`: {result_of(verdict)} ({tests})"
    return " ".join(text.split())


@click.command("sweep")
@click.argument(
    "files", nargs=-1, metavar="[FILE]...", help="Source files whose conditions are changed.  [default: all of the protocol]"
)
@click.option(
    "--protocol", type=click.Choice(sorted(conditions.SOURCES)), default="raft", show_default=True, help="Protocol to change."
)
@click.option("--tests", multiple=True, metavar="PATH", help="Run only these tests. May be repeated.")
@click.option("--budget", type=TimeLimit(min=0), default=3.0, show_default=True, help="Test each change for this many seconds.")
@click.option(
    "--again", type=click.Path(path_type=Path), metavar="JSON", help="Retry the survivors in this saved output of --json."
)
@click.option("--jobs", type=click.IntRange(1, 256), help="How many changes to try at once.  [default: one per core]")
@click.option("--json", "as_json", is_flag=True, help="Print only one JSON object on standard output.")
def sweep(
    files: tuple[str, ...], protocol: str, tests: tuple[str, ...], budget: float, again: Path | None, jobs: int | None,
    as_json: bool,
) -> None:  # fmt: skip
    """Change every condition in turn, and list the changes that no unit test notices.

    This covers the protocol and the part of a node that does no I/O, which is also where `random-mutants` makes its changes.
    If you name a FILE, such as node/requests/queries.py, only its conditions are changed. The changes that are listed in
    tests/mutants/equivalent/ are known to be harmless, and no test may fail because of them.

    The exit code is 0 if every change was noticed or is harmless, 1 if not, and 2 if the input was invalid."""
    verdicts: list[Verdict] = []

    def found(verdict: Verdict) -> None:
        verdicts.append(verdict)
        if len(verdicts) % REPORT_EVERY == 0:
            survived = sum(result_of(one) == SURVIVED for one in verdicts)
            echo(f"{len(verdicts):,} of {len(changes):,} changes, {survived} survived", err=True)

    try:
        changes = _chosen(protocol, files, again)
        echo(f"{len(changes):,} changes; first all tests run once, to find out which conditions they reach", err=True)
        unit_tests.sweep(changes, tests or (*tests_of(protocol), *LEFT_OUT), budget, jobs or cores(), found)
    except MutantError as error:
        fail(str(error), as_json)
    verdicts.sort(key=lambda verdict: (verdict.change.file, verdict.change.span, verdict.change.after))
    counts = Counter(map(result_of, verdicts))
    failed = bool(counts[SURVIVED] or counts[REFUTED])
    if as_json:
        echo(json.dumps({"changes": [*map(_row, verdicts)], "counts": {result: counts[result] for result in RESULTS}}))
    else:
        for verdict in verdicts:
            if result_of(verdict) in (SURVIVED, REFUTED):
                echo(_line(verdict))
        word = "FAILED" if failed else "PASSED"
        echo(f"{word}: {len(verdicts):,} changes: " + ", ".join(f"{counts[result]:,} {result}" for result in RESULTS))
    sys.exit(int(failed))
