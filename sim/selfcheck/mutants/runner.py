"""Runs mutants. A *way* tries to catch a mutant, and notes what it finds; `WAYS` lists them for each family of mutants. `pursue`
tries one way after another, and `in_parallel` does so for many mutants. Every way starts a new process for the mutant.

Then the control runs: the unchanged source repeats every run of any mutant, and must pass all of them.
"""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import as_completed
from pathlib import Path
from typing import Final, Protocol

from sim import installation
from sim.engine import threads
from sim.installation import ROOT
from sim.selfcheck.mutants.catalogue import CORE, HARNESS, Mutant, MutantError, focus_of, load, mutate, pick
from sim.selfcheck.mutants.findings import Control, Finding, Table, Terms, seed_factor
from sim.selfcheck.mutants.worker import ERROR, HANGS, MAX_HANGS, NO_LIMIT_S, TIMEOUT_S, Order, Row, is_caught, run_order

SCOPE_S: Final = 10.0
"""Maximum number of seconds for the search of one scope of `ridethrough partition exhaust`."""
ENOUGH: Final = 3
"""With fewer relevant seeds, a mutant of the harness does not count as caught."""
MAX_SEEDS: Final = 60
"""The largest number of seeds that the intact harness runs to find relevant ones. A focus may multiply it (`times`)."""
TESTS: Final = (
    "tests/node", "--ignore=tests/node/io", "--ignore=tests/node/ranking", "--ignore=tests/node/admin", "tests/consensus",
    "tests/sim/virtual/test_cost_of_an_update.py",
)  # fmt: skip
"""The tests of protocols and nodes that need no sockets, threads and real disks."""


class MutantStatus(Protocol):
    """What is known about a mutant so far."""

    @property
    def found(self) -> bool:
        """Whether no other way need be tried."""


type Way = Callable[[Finding, Terms], None]


def pursue[Known: MutantStatus, Limits](known: Known, ways: Iterable[Callable[[Known, Limits], None]], limits: Limits) -> Known:
    """Try these ways in their order, until one has found the mutant. Raises MutantError."""
    for way in ways:
        if not known.found:
            way(known, limits)
    return known


def in_parallel[Item, Outcome](
    work: Callable[[Item], Outcome], items: Iterable[Item], jobs: int, on_result: Callable[[Outcome], None] = lambda _: None
) -> list[Outcome]:
    """Call `work` with each item, `jobs` at a time, and `on_result` with each result as soon as it is known. Returns the results
    in the order of the items."""
    with threads(jobs) as pool:
        tasks = [pool.submit(work, item) for item in items]
        for done in as_completed(tasks):
            on_result(done.result())
    return [task.result() for task in tasks]


def campaign(
    names: Sequence[str], protocol: str, terms: Terms, jobs: int, on_result: Callable[[Finding | Control], None] = lambda _: None
) -> Table:
    """Run mutants and the control on the same seeds, and return the results. Raises MutantError for an unknown or invalid mutant.

    `names`: the mutants to run, or empty for all of the protocol. `jobs`, `on_result`: see `in_parallel`. After Ctrl-C or an
    error in a run, the table has what was known by then."""
    chosen = pick(names, protocol) if names else list(load(protocol).values())
    for mutant in chosen:
        _check_source(mutant)
    began = time.monotonic()
    findings = [Finding(mutant=mutant) for mutant in chosen]
    table = Table(terms, findings, [], 0.0, protocol)
    finished: set[str] = set()

    def run(finding: Finding) -> Finding:
        pursue(finding, WAYS[finding.mutant.family], terms)
        finished.add(finding.mutant.name)
        return finding

    try:
        in_parallel(run, findings, jobs, on_result)
        _run_controls(table, jobs, on_result)
    except (KeyboardInterrupt, MutantError) as error:
        table.interrupted, table.error = True, str(error)
        table.findings = [finding for finding in findings if finding.found or finding.mutant.name in finished]
        table.unfinished = [finding.mutant.name for finding in findings if finding not in table.findings]
        table.controls = [control for control in table.controls if control.seeds]
    table.seconds = time.monotonic() - began
    return table


def _check_source(mutant: Mutant) -> None:
    """Raises MutantError if a mutant does not fit the source, or is no valid Python. Every test would fail for such a one."""
    for file, text in mutate([mutant]).items():
        try:
            compile(text, file, "exec", dont_inherit=True)
        except SyntaxError as error:
            raise MutantError(f"{mutant.name}: with its change, {file} is not valid Python: {error}; correct `new`") from None


def _run_controls(table: Table, jobs: int, on_result: Callable[[Control], None]) -> None:
    """Run the unchanged source. Its results go into the table as they come, so that an interruption loses none."""
    counts = _seeds_by_focus(table.findings)
    table.controls = [Control(focus) for focus in counts]
    in_parallel(lambda one: _fill(one, table.terms.first, counts[one.focus], table.protocol), table.controls, jobs, on_result)


# ------------------------------------------------------------------------------------------------------------- seeds and scopes


def seeds(protocol: str, names: Sequence[str], focus: str, first: int, count: int, budget: float = NO_LIMIT_S) -> Iterator[Row]:
    """Run `count` seeds from `first` on with the mutants `names`. See `Order` and `run_order`."""
    return run_order(Order(protocol=protocol, mutants=names, runs={focus: range(first, first + count)}, budget=budget))


def by_seeds(finding: Finding, terms: Terms) -> None:
    """Run a mutant until it has been caught `terms.stop` times or its seeds or time run out."""
    mutant, most = finding.mutant, terms.most(finding.mutant)
    runs = {mutant.focus: range(terms.first, terms.first + most)}
    for row in run_order(
        Order(
            protocol=mutant.protocol,
            mutants=[mutant.name],
            runs=runs,
            stop=terms.stop,
            purpose=mutant.purpose,
            budget=terms.budget,
            timeout_s=TIMEOUT_S,
        )
    ):
        finding.take(row)
    enough = finding.seeds >= most or finding.hangs >= MAX_HANGS or (terms.stop and finding.detections >= terms.stop)
    finding.truncated = not enough


def by_scopes(finding: Finding, terms: Terms) -> None:
    """Search the scopes of `ridethrough partition exhaust`, if the safeguard is in the protocol itself."""
    mutant = finding.mutant
    if not mutant.files[0].startswith(f"consensus/{mutant.protocol}/"):
        return
    for row in run_order(Order(protocol=mutant.protocol, mutants=[mutant.name], scope_s=SCOPE_S)):
        finding.note_reach(row)
        if row["outcome"] == "violation":
            finding.caught, finding.scope, finding.example = True, row["seed"], row["text"]
            finding.by[row["oracle"]] += 1
            return


def run_control(focus: str, first: int, count: int, protocol: str = "raft") -> Control:
    """Run the unchanged source on the seeds that mutants have run with this focus, and return the results."""
    return _fill(Control(focus), first, count, protocol)


def _fill(control: Control, first: int, count: int, protocol: str) -> Control:
    for row in seeds(protocol, [], control.focus, first, count):
        control.seeds += 1
        control.details.update(row["details"])
        if row["outcome"] != "ok":
            control.red.append(f"seed {row['seed']}: {row['outcome']} {row['oracle']}: {row['text'][:200]}")
    return control


def _seeds_by_focus(findings: Sequence[Finding]) -> dict[str, int]:
    """Returns focus -> how many seeds the control must repeat. The focus with most seeds takes longest, and comes first."""
    most: dict[str, int] = {}
    for finding in findings:
        mutant = finding.mutant
        focus = pick([mutant.witness])[0].focus if mutant.witness else mutant.focus
        most[focus] = max(most.get(focus, 0), finding.seeds)
    return {focus: count for focus, count in sorted(most.items(), key=lambda item: -item[1]) if count}


# ------------------------------------------------------------------------------------------------------------------- unit tests


def by_unit_tests(finding: Finding, terms: Terms) -> None:
    """Run the unit tests. They set up rare cases, and check some rules that no simulated run checks, such as how many messages an
    update may cost."""
    mutant = finding.mutant
    # All tests take longer than the usual budget, so those of the changed package come first. The tests of a
    # subpackage may be in its parent's folder.
    nearest = next(folder for folder in Path("tests", mutant.files[0]).parents if (ROOT / folder).is_dir())
    if nearest != Path("tests"):
        finding.test = failing_test(mutant.name, terms.budget, [nearest.as_posix()]) or ""
    if not finding.test:
        test = failing_test(mutant.name, terms.budget)
        finding.test, finding.tests_truncated = test or "", test is None


def failing_test(mutant: str, seconds: float, tests: Sequence[str] = TESTS) -> str | None:
    """Returns the first test that fails because of a mutant, or an empty string if all pass. Returns None if the tests did not
    end in time. Raises MutantError if the test fails with the unchanged source, too."""
    if not installation.IS_CHECKOUT:
        raise MutantError(f"{mutant}: no run has caught it, and {installation.needs_checkout('going on')}")
    try:
        failed = _run_tests(mutant, tests, seconds)
    except subprocess.TimeoutExpired:
        return None
    if failed and _run_tests("", [failed], None):
        raise MutantError(f"{failed} fails although nothing is changed")
    return failed


def _run_tests(mutant: str, tests: Sequence[str], seconds: float | None) -> str:
    """Run tests until one fails, and return its name. Returns an empty string if all pass."""
    command = [sys.executable, "-m", "sim.selfcheck.mutants.unit_tests", mutant, "-x", "-q", "-p", "no:cacheprovider", *tests]
    with tempfile.TemporaryDirectory() as folder:  # otherwise Hypothesis would replay a mutant's failures in later test runs
        settings = {**os.environ, "HYPOTHESIS_STORAGE_DIRECTORY": folder}
        done = subprocess.run(command, cwd=ROOT, env=settings, capture_output=True, text=True, timeout=seconds, check=False)
    if done.returncode == 0:
        return ""
    for line in done.stdout.splitlines():
        word, _, rest = line.partition(" ")
        if word in ("FAILED", "ERROR") and rest:
            return rest.split(" - ")[0]
    raise MutantError(f"{mutant or 'the control'}: the tests did not run:\n{(done.stdout + done.stderr)[-2000:]}")


# ------------------------------------------------------------------------------------------------------- mutants of the harness


def by_lost_ability(finding: Finding, terms: Terms) -> None:
    """Test the harness itself: does it notice if one of its own abilities is removed? The key `check` of the mutant says how:

    - `bite`: without the mutant, the fault named by `label` has an effect in some seeds. With the mutant, it has none in any
      seed. A campaign then proves nothing, although its runs pass. Without a label, any fault counts. A label `run: ...` names a
      counter of the run instead.
    - `caught`: the *witness* is a mutant of the protocol or the node that the intact harness catches. With this mutant of the
      harness, the witness is no longer caught, and the mutation table shows that.
    - `by`: like `caught`, but for the oracle `label` alone. Without the mutant, this oracle is the first to detect the witness;
      with the mutant, it never is. Other oracles may still catch the witness; the table shows which oracle detected nothing.

    The intact harness and the mutant run the same seeds, with the focus of the witness. A seed is relevant if the intact harness
    shows the effect there, and the run with the mutant ends with a verdict. The mutant is caught if there are at least `ENOUGH`
    relevant seeds and it shows the effect in no seed."""
    mutant = finding.mutant
    witness = pick([mutant.witness])[0] if mutant.witness else None
    names = [witness.name] if witness else []
    focus = witness.focus if witness else mutant.focus
    most = min(MAX_SEEDS, terms.seeds) * seed_factor(focus_of(mutant.protocol, focus))
    intact: list[bool] = []
    for row in seeds(mutant.protocol, names, focus, terms.first, most, budget=terms.budget / 2):
        intact.append(_shows(mutant, witness, row))
        if sum(intact) >= ENOUGH and len(intact) >= 10:
            break
    mutated: list[bool] = []
    for place, row in enumerate(seeds(mutant.protocol, [mutant.name, *names], focus, terms.first, len(intact))):
        mutated.append(_shows(mutant, witness, row))
        finding.note_reach(row)
        if row["outcome"] in (ERROR, HANGS):
            intact[place] = False  # a run without a verdict does not show that the harness has lost an ability
            finding.odd[row["oracle"] or row["outcome"]] += 1
    del intact[len(mutated) :]  # the mutant's process may have ended early
    finding.seeds = len(mutated)
    lost = [place for place, seen in enumerate(intact) if seen and not mutated[place]]
    finding.detections = len(lost)
    if lost:
        finding.first, finding.first_after = terms.first + lost[0], lost[0] + 1
    finding.judged = sum(intact) >= ENOUGH or any(mutated)
    finding.caught = finding.judged and not any(mutated)
    what = {
        "bite": f"{mutant.label or 'some fault'} has an effect",
        "caught": f"{mutant.witness} is caught",
        "by": f"{mutant.label} detects {mutant.witness}",
    }[mutant.check]
    finding.message = f"{what}: on {sum(intact)} of {len(intact)} seeds, with the mutant on {sum(mutated)}"
    if finding.caught:
        failed = {"bite": "void: no fault had an effect", "caught": "mutation table", "by": "mutation table: oracle"}
        finding.by[failed[mutant.check]] += len(lost)


def _shows(mutant: Mutant, witness: Mutant | None, row: Row) -> bool:
    """Whether the expected effect shows in a seed: a fault's effect, a caught witness, or a violation reported by the oracle."""
    if mutant.check == "bite":
        return any(
            count and mutant.label in name and name.startswith("run: ") == mutant.label.startswith("run: ")
            for name, count in row["details"].items()
        )
    assert witness is not None
    if not is_caught(row, witness.purpose):
        return False
    return mutant.check == "caught" or bool(row["oracle"].startswith(mutant.label))


WAYS: Final[dict[str, tuple[Way, ...]]] = {CORE: (by_seeds, by_scopes, by_unit_tests), HARNESS: (by_lost_ability,)}
"""`Mutant.family` -> the ways in which its mutants may be caught, in the order in which they are tried."""
