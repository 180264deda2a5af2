"""Tests random mutants, in which one condition is changed (`tests.tools.random_mutants.conditions`).

The control comes first: the unchanged source runs a series of seeds (the *general campaign*), and then some seeds with each
focus. It also reports which values each drawn condition had in each run. So a mutant repeats only the runs in which its change
can have an effect. All others would be the same as the control's.

Unlike the mutants of the catalogue, a random mutant counts as caught by every kind of failed run, also by a crash. `run_mutant`
lists the other ways to catch it.
"""

import threading
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from sim import invocation
from sim.selfcheck.mutants.catalogue import EXPLORE, Mutant, MutantError, focuses, instrument_of, show
from sim.selfcheck.mutants.findings import CAUGHT, NOT_TESTED, TESTED
from sim.selfcheck.mutants.runner import SCOPE_S, TESTS, failing_test, in_parallel, pursue
from sim.selfcheck.mutants.worker import HANGS, Order, Row, run_order
from tests.tools.random_mutants import equivalent
from tests.tools.random_mutants.conditions import Change, Span
from tests.tools.random_mutants.mutants import RANDOM, random_change, random_mutant, save
from tests.tools.random_mutants.watching import run_watched

Run = tuple[str, int]
"""(focus, seed). An empty focus stands for the general campaign."""
SURVIVED, EQUIVALENT = "survived", "equivalent"
SAME, NOT_RUN = "same behaviour", "never evaluated"
RESULTS: Final = (CAUGHT, TESTED, SURVIVED, EQUIVALENT, SAME, NOT_RUN, NOT_TESTED)
"""The results of a random mutant. `only by a test`: no run failed, but a unit test did. `survived`: some runs differ from the
control's, but no check failed. `equivalent`: no run failed, and it is known why the change is no bug
(`equivalent.py`). `same behaviour`: on all seeds, every message and answer was the same as in the control.
`never evaluated`: no seed evaluated the condition. `not tested`: no run differed, but the time was up before the last one."""
LONGEST_S: Final = 6.0
"""Limit on the CPU time of each run of the control, in seconds. Slower runs are left out. After `MAX_HANGS` slower runs
(`sim.selfcheck.mutants.worker`), a worker process also leaves out the rest of its runs."""
MAX_MISSING: Final = 0.5
"""A campaign fails if more runs of the control took too long than this share of those that ended."""
SLOWER: Final = 4
"""Limit on the CPU time of each run of a mutant, as a multiple of that of the control's slowest run. If that run took less
than a second, it counts as a second."""


@dataclass(slots=True, kw_only=True)
class Fate:
    """The result of one random mutant."""

    mutant: Mutant
    result: str = NOT_RUN
    by: str = ""
    """What caught it: an oracle, a final check, `crash`, `hangs`, a scope of `ridethrough partition exhaust`, or a unit test."""
    text: str = ""
    """The error that was reported, or why the mutant is equivalent."""
    replay: str = ""
    """The command for the run that caught it, or for the first one that differs from the control's."""
    evaluated: int = 0
    """In how many runs of the control the condition was evaluated."""
    runs: int = 0
    """How many runs of the control the mutant has repeated. It skips those in which its change can have no effect."""
    different: int = 0
    """How many of these runs differed from the control's."""
    cpu_s: float = 0.0
    """CPU time of the mutant's runs, in seconds."""
    truncated: bool = False
    """Whether the time ran out before all runs were repeated, or before the unit tests ended."""

    @property
    def found(self) -> bool:
        """Whether the result is final."""
        return self.result in (CAUGHT, TESTED, EQUIVALENT)

    def catch(self, row: Row, replay: str) -> None:
        """Note the run or search that has caught the mutant."""
        self.result, self.by, self.text = CAUGHT, row["oracle"] or row["outcome"], row["text"]
        self.replay, self.truncated = replay, False

    def as_json(self) -> dict[str, Any]:
        names = ("result", "by", "text", "replay", "evaluated", "runs", "different", "truncated")
        row = {name: getattr(self, name) for name in names}
        return {"name": self.mutant.name, **row, "cpu_s": round(self.cpu_s, 1), "change": show(self.mutant)}


@dataclass(slots=True)
class Control:
    """The runs of the unchanged source."""

    hashes: dict[Run, str] = field(default_factory=dict)
    """Run -> hash of all messages and answers."""
    values: dict[Run, set[tuple[str, Span, bool]]] = field(default_factory=dict)
    """Run -> (file, position, value) for each value of a drawn condition."""
    slowest_s: float = 0.0
    red: list[str] = field(default_factory=list)
    """Runs that did not pass, with the reported error."""

    def take(self, row: Row) -> None:
        """Add the result of a run."""
        if row["outcome"] == HANGS:
            return
        run = row["focus"], row["seed"]
        self.hashes[run] = row["trace_hash"]
        self.slowest_s = max(self.slowest_s, row["cpu_s"])
        if row["outcome"] == "ok":
            self.values[run] = {(file, (start, end), value) for file, (start, end), value in row["values"]}
        else:  # no mutant repeats this run, because it would count as caught whatever it changes
            self.red.append(f"{row['focus']} seed {row['seed']}: {row['outcome']} {row['oracle']}: {row['text'][:200]}")

    def relevant(self, change: Change) -> tuple[dict[str, list[int]], int]:
        """Returns the runs in which a change may have an effect, as focus -> seeds, and the number of runs in which its condition
        is evaluated."""
        relevant: dict[str, list[int]] = {}
        evaluated = 0
        for (focus, seed), values in sorted(self.values.items()):
            had = {value for value in (True, False) if (change.file, change.span, value) in values}
            evaluated += bool(had)
            if had and change.only_if in (None, *had):
                relevant.setdefault(focus, []).append(seed)
        return relevant, evaluated


@dataclass(slots=True, frozen=True, kw_only=True)
class Draw:
    """Which random mutants are tested, and how. `draw`: the number of the draw, which determines the order of all possible
    changes (`tests.tools.random_mutants.conditions`). `count`: how many changes are tested, from the first on. `first`: the first
    seed. `budget`: time limit in seconds for the seeds of a mutant. Its unit tests may take three times as long."""

    protocol: str
    draw: int
    count: int
    first: int = 0
    seeds: int = 200
    """Seeds of the general campaign. Each focus runs a twentieth of this number."""
    budget: float = 120.0
    scope_s: float = SCOPE_S
    """Seconds for each scope of `ridethrough partition exhaust`; 0: do not search."""

    @property
    def names(self) -> list[str]:
        return [f"{RANDOM}{self.protocol}:{self.draw}:{number}" for number in range(1, self.count + 1)]

    @property
    def runs(self) -> dict[str, range]:
        """Focus -> its seeds. An empty name stands for the general campaign."""
        found = {"": range(self.first, self.first + self.seeds)}
        for name, focus in focuses(self.protocol).items():
            if instrument_of(focus) == EXPLORE:
                found[name] = range(self.first, self.first + self.seeds // 20)
        return found


def run_control(draw: Draw, jobs: int, control: Control) -> None:
    """Run the unchanged source. Adds the results to `control` as they come, with the values of the drawn conditions."""
    adding = threading.Lock()

    def run(part: int) -> None:
        runs = {focus: seeds[part::jobs] for focus, seeds in draw.runs.items()}
        for row in run_watched(Order(protocol=draw.protocol, runs=runs, timeout_s=LONGEST_S), draw.names):
            with adding:
                control.take(row)

    in_parallel(run, range(jobs), jobs)
    control.red.sort()


def run_mutant(mutant: Mutant, draw: Draw, control: Control) -> Fate:
    """Try every way to catch a random mutant, the cheapest first."""
    return pursue(Fate(mutant=mutant), (partial(_by_seeds, control), _by_scopes, _as_equivalent, _by_unit_tests), draw)


def _by_seeds(control: Control, fate: Fate, draw: Draw) -> None:
    """Repeat runs of the control until one catches the mutant or the time is up."""
    relevant, fate.evaluated = control.relevant(random_change(fate.mutant.name))
    fate.result = SAME if fate.evaluated else NOT_RUN
    if not relevant:
        return

    timeout_s = SLOWER * max(1.0, control.slowest_s)
    order = Order(protocol=draw.protocol, mutants=[save(fate.mutant)], runs=relevant, budget=draw.budget, timeout_s=timeout_s)
    with closing(run_order(order)) as rows:  # ends the worker at the first catch
        for row in rows:
            fate.cpu_s += row["cpu_s"]
            fate.runs += 1
            if row["outcome"] != "ok":
                fate.catch(row, _replay(fate.mutant, row))
                return
            if row["trace_hash"] != control.hashes[row["focus"], row["seed"]]:
                fate.result = SURVIVED
                fate.different += 1
                fate.replay = fate.replay or _replay(fate.mutant, row)

    fate.truncated = fate.runs < sum(map(len, relevant.values()))
    if fate.truncated and fate.result == SAME:
        fate.result = NOT_TESTED


def _replay(mutant: Mutant, row: Row) -> str:
    """Returns the command that repeats a run."""
    return invocation.line("partition", "replay", row["seed"], "--mutant", save(mutant, row["focus"]))


def _by_scopes(fate: Fate, draw: Draw) -> None:
    """Search the scopes of `ridethrough partition exhaust`, if the change is in the protocol itself. Each scope has its own time
    limit, so that of the seeds does not apply."""
    if not (draw.scope_s and fate.mutant.files[0].startswith("consensus/")):
        return
    file = save(fate.mutant)
    for row in run_order(Order(protocol=draw.protocol, mutants=[file], scope_s=draw.scope_s)):
        fate.cpu_s += row["cpu_s"]
        # Other failures do not count: the mutant may prevent the election that the scope begins with, which need not be a bug.
        if row["outcome"] == "violation":
            fate.catch(row, invocation.line("partition", "exhaust", row["seed"], "--mutant", file))
            return


def _as_equivalent(fate: Fate, draw: Draw) -> None:
    if argument := equivalent.reason(random_change(fate.mutant.name)):
        fate.result, fate.text = EQUIVALENT, argument


def tests_of(protocol: str) -> tuple[str, ...]:
    """Returns the arguments of pytest for the tests that may notice a change of a protocol or of a node."""
    return (*TESTS, f"--ignore=tests/consensus/{'bft' if protocol == 'raft' else 'raft'}")


def _by_unit_tests(fate: Fate, draw: Draw) -> None:
    test = failing_test(save(fate.mutant), 3 * draw.budget, tests_of(draw.protocol))
    if test:
        fate.result, fate.by = TESTED, test
    fate.truncated = fate.truncated or test is None


@dataclass(slots=True)
class Results:
    """The results of a draw."""

    draw: Draw
    control: Control
    fates: list[Fate] = field(default_factory=list)
    interrupted: bool = False
    """Whether Ctrl-C or `error` ended the campaign. `fates` then lacks the mutants that had no result yet."""
    error: str = ""

    @property
    def failed(self) -> bool:
        """Whether a mutant has survived, or a run of the control has failed."""
        return bool(self.control.red) or any(fate.result == SURVIVED for fate in self.fates)

    @property
    def void(self) -> bool:
        """Whether no mutant had a chance to be caught."""
        return all(fate.result in (NOT_RUN, NOT_TESTED) for fate in self.fates)

    @property
    def missing(self) -> int:
        """How many runs of the control took too long. No mutant repeats them."""
        return sum(map(len, self.draw.runs.values())) - len(self.control.hashes)

    @property
    def green(self) -> bool:
        """Whether enough runs of the control ended and all of these passed, and no mutant has the result `survived`."""
        enough = self.missing <= MAX_MISSING * len(self.control.hashes)
        return enough and not (self.failed or self.interrupted)

    @property
    def counts(self) -> dict[str, int]:
        """Result -> number of mutants."""
        return {result: sum(fate.result == result for fate in self.fates) for result in RESULTS}

    def as_json(self) -> dict[str, Any]:
        draw = {"protocol": self.draw.protocol, "draw": self.draw.draw, "seeds": self.draw.seeds}
        control = {"red": self.control.red, "missing": self.missing, "void": self.void, "interrupted": self.interrupted}
        return {**draw, "mutants": [fate.as_json() for fate in self.fates], "counts": self.counts, **control}

    def text(self) -> list[str]:
        """Returns the table for a terminal: a line for each mutant, the changes that no check noticed, and a summary."""
        lines = [line(fate) for fate in self.fates]
        for result in RESULTS[2:]:
            for fate in self.fates:
                if fate.result == result:
                    lines += ["", f"{fate.mutant.name}: {result}", *filter(None, (fate.text, fate.replay))]
                    lines += show(fate.mutant).splitlines()
        counts = ", ".join(f"{count} {result}" for result, count in self.counts.items())
        seconds = sum(fate.cpu_s for fate in self.fates)
        red = [f"control: FAILED: {message}" for message in self.control.red]
        if self.missing and not self.interrupted:
            red.append(f"control: {self.missing} runs took too long, so no mutant was tested with them")
        lines += ["", *red, f"{len(self.fates)} random mutants: {counts}; {seconds:.0f} s of CPU time"]
        if self.interrupted:
            lines.append(f"Interrupted: {self.draw.count - len(self.fates)} of the mutants have no result.")
        elif self.void:
            lines.append("No run has tested any of these changes. Try more --seeds, a larger --budget or more mutants.")
        return lines


def campaign(draw: Draw, jobs: int, on_result: Callable[[str], None]) -> Results:
    """Run the control and all mutants of a draw. `on_result` is called with a line of text for each result. Raises
    MutantError."""
    mutants = [random_mutant(name) for name in draw.names]
    began = time.monotonic()
    control = Control()
    results = Results(draw, control)

    def keep(fate: Fate) -> None:
        results.fates.append(fate)
        on_result(line(fate))

    try:
        run_control(draw, jobs, control)
        on_result(f"control: {len(control.hashes)} runs in {time.monotonic() - began:.0f} s, {len(control.red) or 'none'} red")
        in_parallel(partial(run_mutant, draw=draw, control=control), mutants, jobs, keep)
    except (KeyboardInterrupt, MutantError) as error:
        results.interrupted, results.error = True, str(error)
    results.fates.sort(key=lambda fate: mutants.index(fate.mutant))
    return results


def line(fate: Fate) -> str:
    """Returns a line with the result of a mutant."""
    change = random_change(fate.mutant.name)
    if fate.result == CAUGHT:
        message = f"by {fate.by}, after {fate.runs} runs"
    elif fate.result == TESTED:
        message = f"{fate.by}; {fate.different} of {fate.runs} runs differ"
    elif fate.result == NOT_RUN:
        message = "in all runs"
    else:
        message = f"{fate.different} of {fate.runs} runs differ; evaluated in {fate.evaluated}"
    late = "; its time was up" if fate.truncated else ""
    return f"{fate.mutant.name:20} {fate.result:15} {message}{late}; {fate.cpu_s:.1f} s  {change.file}:{change.line}"
