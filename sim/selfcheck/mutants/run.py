"""Runs mutants, copies of the source with one safeguard removed (`sim.selfcheck.mutants.catalogue`). Each mutant runs one seed
after another (one simulated run each) until it has been caught often enough. Then the control runs.

The control is the unmutated source. It repeats every simulated run of any mutant and must pass all of them. A run is determined
by its seed and its focus (limits on the clusters, loads and faults that the seed chooses).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Executor, Future, ThreadPoolExecutor, as_completed

from sim.selfcheck.mutants.catalogue import CORE, HARNESS, LIVENESS, LOCAL, Mutant, load, pick
from sim.selfcheck.mutants.check import run_harness_mutant
from sim.selfcheck.mutants.findings import Control, Finding, Table, Terms
from sim.selfcheck.mutants.probe import run_local_mutant, run_probe_controls
from sim.selfcheck.mutants.seeds import run_control, run_mutant, search_scopes
from sim.selfcheck.mutants.tests import failing_test


def campaign(
    names: Sequence[str], protocol: str, terms: Terms, jobs: int, on_result: Callable[[Finding | Control], None] = lambda _: None
) -> Table:
    """Run mutants and the control on the same seeds, and return the results. Raises MutantError for an unknown or invalid mutant.

    `names`: the mutants to run, or empty for all of the protocol. `terms`: limits on seeds and time. `jobs`: how many run at
    once. `on_result` is called with each result as soon as it is known."""
    run: dict[str, Callable[[Mutant, Terms], Finding]] = {
        CORE: _run_core_mutant,
        HARNESS: run_harness_mutant,
        LOCAL: run_local_mutant,
    }
    chosen = pick(names, protocol) if names else list(load(protocol).values())
    began = time.monotonic()
    findings: dict[str, Finding] = {}
    controls: list[Control] = []
    pool = ThreadPoolExecutor(max(1, jobs))
    try:
        work: list[Future[Finding]] = [pool.submit(run[mutant.family], mutant, terms) for mutant in chosen]
        for done in as_completed(work):
            finding = done.result()
            findings[finding.mutant.name] = finding
            on_result(finding)
        local = protocol == LOCAL
        found = list(findings.values())
        for control in run_probe_controls(pool, chosen) if local else _run_controls(pool, found, terms, protocol):
            controls.append(control)
            on_result(control)
    finally:
        pool.shutdown(cancel_futures=True)  # after Ctrl-C, no other mutant begins
    ordered = [findings[mutant.name] for mutant in chosen]
    return Table(terms, ordered, controls, time.monotonic() - began, protocol)


def _run_core_mutant(mutant: Mutant, terms: Terms) -> Finding:
    """Run a mutant of a protocol or a node. If no run shows anything, search the scopes of `ridethrough partition exhaust`: small
    clusters in which every order of events is tried. This is only done for safeguards of safety in the protocol itself. If
    nothing has shown the mutant yet, run the unit tests, because some of them set up rare cases."""
    finding = run_mutant(mutant, terms)
    if not finding.found and mutant.purpose != LIVENESS and mutant.files[0].startswith(f"consensus/{mutant.protocol}/"):
        search_scopes(finding)
    if not finding.found:
        finding.test = failing_test(mutant.name, terms.budget) or ""
    return finding


def _run_controls(pool: Executor, findings: Sequence[Finding], terms: Terms, protocol: str) -> Iterator[Control]:
    """Repeat the runs of all mutants with the control. There is one task for each focus; the one with most seeds begins first."""
    most: dict[str, int] = {}
    for finding in findings:
        mutant = finding.mutant
        # A mutant of the test harness runs with the focus of its witness: a normal mutant that the changed harness
        # no longer catches.
        focus = pick([mutant.witness])[0].focus if mutant.witness else mutant.focus
        most[focus] = max(most.get(focus, 0), finding.seeds)
    work = [
        pool.submit(run_control, focus, terms.first, count, protocol)
        for focus, count in sorted(most.items(), key=lambda item: -item[1])
        if count
    ]
    for done in as_completed(work):
        yield done.result()
